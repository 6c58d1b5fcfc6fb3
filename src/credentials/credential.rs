//! A credential, and the head of a request that carries it.

use crate::base::secret::Secret;
use crate::base::time::UnixMillis;
use crate::credentials::sigv4::Signer;

/// Any substring of a secret of this length is redacted, so that truncated or wrapped copies are
/// found too.
const PIECE_BYTES: usize = 16;
/// Shorter secrets are not redacted, because they would match everywhere.
const SECRET_BYTES_MIN: usize = 4;

/// A renewable credential for an endpoint: a token, or AWS keys that sign each request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// The value of `Authorization`.
    Token(Secret),
    Aws(Signer),
}

impl Credential {
    /// Returns a complete head with this credential in place of the source's.
    pub fn head_for(&self, head: &[u8], body: &[u8], now: UnixMillis) -> Vec<u8> {
        match self {
            Credential::Token(token) => {
                let mut out = Vec::with_capacity(head.len() + token.0.len() + 32);
                let is_kept = |line: &&[u8]| !name_of(line).eq_ignore_ascii_case(b"authorization");
                lines_of(head).filter(is_kept).for_each(|line| out.extend_from_slice(line));
                out.extend_from_slice(format!("Authorization: {}\r\n\r\n", token.0).as_bytes());
                out
            }
            Credential::Aws(signer) => signer.sign(lines_of(head), body, now),
        }
    }

    /// Redacts the credential in a response. AWS quotes the session token when it rejects a
    /// signature.
    pub fn redact_in(&self, answer: &mut [u8]) {
        let secret = match self {
            Credential::Token(token) => token.0.split_once(' ').map(|it| it.1),
            Credential::Aws(signer) => signer.keys.session_token.as_ref().map(|it| it.0.as_str()),
        };
        hide(secret.unwrap_or_default(), answer);
    }
}

/// Returns the lines of an HTTP head with their CRLF, without the final empty line.
fn lines_of(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    head.split_inclusive(|byte| *byte == b'\n').filter(|line| *line != b"\r\n")
}

/// Returns the name of a header line.
fn name_of(line: &[u8]) -> &[u8] {
    line.split(|byte| *byte == b':').next().unwrap_or_default()
}

/// Overwrites all pieces of a secret in a text with stars.
pub fn hide(secret: &str, text: &mut [u8]) {
    let length = secret.len().min(PIECE_BYTES);
    if length < SECRET_BYTES_MIN {
        return;
    }
    let pieces: std::collections::HashSet<&[u8]> = secret.as_bytes().windows(length).collect();
    let windows = text.windows(length).enumerate();
    let found: Vec<usize> = windows.filter(|(_, it)| pieces.contains(it)).map(|it| it.0).collect();
    found.into_iter().for_each(|at| text[at..at + length].fill(b'*'));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_takes_the_place_of_the_sources_credentials() {
        let head = b"POST /w HTTP/1.1\r\nHost: s\r\nAUTHORIZATION: Basic x\r\nA: 1\r\n\r\n";
        let made = Credential::Token(Secret("Bearer t".into())).head_for(head, b"", UnixMillis(0));
        assert_eq!(made, b"POST /w HTTP/1.1\r\nHost: s\r\nA: 1\r\nAuthorization: Bearer t\r\n\r\n");
    }

    #[test]
    fn a_secret_is_hidden_also_where_the_text_ends_in_its_midst() {
        let secret = "0123456789abcdefghijklmnopqrstuvwxyz";
        let mut text = format!("bad '{secret}', not {}", &secret[..20]).into_bytes();
        hide(secret, &mut text);
        assert_eq!(text, format!("bad '{}', not {}", "*".repeat(36), "*".repeat(20)).as_bytes());
    }
}
