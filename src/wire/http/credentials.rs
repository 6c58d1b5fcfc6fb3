//! The credentials of a request: their header lines, and their owner as a user's name or a token's digest.
//!
//! Nothing here verifies them. A password is never part of an owner, so a user with a new password
//! stays the same owner.

use std::fmt::{self, Write as _};

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use twox_hash::XxHash3_64;

use crate::wire::http::head::Head;

/// Headers whose values are secrets, by which a storage or its gateway may tell tenants apart.
pub const CREDENTIAL_HEADERS: [&str; 4] = ["Authorization", "Api-Key", "X-Api-Key", "X-Auth-Token"];

/// Bytes of a token's SHA-256 that `owner_name` keeps. 128 bits do not collide by chance, and fit a
/// column of the status page.
const DIGEST_BYTES: usize = 16;

/// Hash of a credential's owner, for comparisons only. It is not cryptographic, so it is never
/// shown, stored or sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fingerprint {
    #[default]
    Absent,
    User(u64),
    Token(u64),
}

/// One fingerprint for each of [`CREDENTIAL_HEADERS`].
pub type Fingerprints = [Fingerprint; CREDENTIAL_HEADERS.len()];

/// Reads the credentials of one connection. A value is decoded only if it differs from the last one.
#[derive(Debug, Default)]
pub struct CredentialReader {
    /// Hash of each credential header's raw value in the last request, to detect a change.
    hashes: [Option<u64>; CREDENTIAL_HEADERS.len()],
    fingerprints: Fingerprints,
}

impl CredentialReader {
    /// Updates the fingerprints from the credential headers that a new request passes on.
    pub fn on_head(&mut self, head: &Head<'_>) {
        let mut values = [None; CREDENTIAL_HEADERS.len()];
        for header in head.headers {
            if let Some(place) = place_of(header.name) {
                values[place].get_or_insert(header.value);
            }
        }
        values[0].take_if(|_| head.has_own_login);
        for (place, value) in values.into_iter().enumerate() {
            let hash = value.map(XxHash3_64::oneshot);
            if std::mem::replace(&mut self.hashes[place], hash) != hash {
                self.fingerprints[place] = match value.map(Owner::of) {
                    None => Fingerprint::Absent,
                    Some(Owner::User(name)) => Fingerprint::User(XxHash3_64::oneshot(&name)),
                    Some(Owner::Token(token)) => Fingerprint::Token(XxHash3_64::oneshot(&token)),
                };
            }
        }
    }

    /// Returns the fingerprint of the last head's [`forwarded_user`].
    pub fn user(&self) -> Option<u64> {
        match self.fingerprints[0] {
            Fingerprint::User(user) => Some(user),
            Fingerprint::Absent | Fingerprint::Token(_) => None,
        }
    }

    /// The fingerprints of the last head.
    pub fn fingerprints(&self) -> &Fingerprints {
        &self.fingerprints
    }
}

/// Returns the basic auth user that a request passes on.
pub fn forwarded_user(head: &Head<'_>) -> Option<Vec<u8>> {
    let header = head.headers.iter().find(|it| it.name.eq_ignore_ascii_case("authorization"));
    match Owner::of(header.filter(|_| !head.has_own_login)?.value) {
        Owner::User(name) => Some(name),
        Owner::Token(_) => None,
    }
}

pub fn is_credential(header: &str) -> bool {
    place_of(header).is_some()
}

/// Names the owner of a credential without its secret: `user:ann`, or `sha256:` and a digest. The
/// digest has no key, because every node must make the same name, and again after a restart.
pub fn owner_name(value: &[u8]) -> Vec<u8> {
    match Owner::of(value) {
        Owner::User(name) => [b"user:", &name[..]].concat(),
        Owner::Token(token) => {
            let mut name = String::from("sha256:");
            for byte in &digest::digest(&digest::SHA256, &token).as_ref()[..DIGEST_BYTES] {
                write!(name, "{byte:02x}").expect("a string takes all");
            }
            name.into_bytes()
        }
    }
}

/// Returns the index of a header name in `CREDENTIAL_HEADERS`.
fn place_of(header: &str) -> Option<usize> {
    CREDENTIAL_HEADERS.iter().position(|name| name.eq_ignore_ascii_case(header))
}

/// The part of a credential that identifies its owner.
enum Owner {
    User(Vec<u8>),
    /// The secret itself, preceded by its lower-case scheme and a space if it has a scheme.
    Token(Vec<u8>),
}

impl Owner {
    fn of(value: &[u8]) -> Owner {
        let Some(space) = memchr::memchr(b' ', value) else { return Owner::Token(value.to_vec()) };
        let (scheme, rest) = (value[..space].to_ascii_lowercase(), value[space..].trim_ascii());
        match (scheme == b"basic").then(|| basic_user(rest)).flatten() {
            Some(name) => Owner::User(name),
            None => Owner::Token([&scheme[..], b" ", rest].concat()),
        }
    }
}

/// Returns the user name of Basic credentials. Returns `None` if the password is empty, because
/// some services take a token as the user name, or if the name is empty, because then only the
/// password identifies the owner.
fn basic_user(encoded: &[u8]) -> Option<Vec<u8>> {
    let plain = BASE64_STANDARD.decode(encoded).ok()?;
    let colon = memchr::memchr(b':', &plain)?;
    (colon > 0 && colon + 1 < plain.len()).then(|| plain[..colon].to_vec())
}

/// A request's credential headers as raw lines, with their line ends. Empty if it has none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials(Vec<u8>);

impl Credentials {
    /// Copies the credentials out of a head that this program has written.
    pub fn of(head: &[u8]) -> Credentials {
        let mut found = Vec::new();
        lines(head).filter(|line| is_credential_line(line)).for_each(|line| found.extend(line));
        Credentials(found)
    }

    /// Returns the user's name if the scheme is Basic.
    pub fn user(&self) -> Option<Vec<u8>> {
        lines(&self.0).find_map(|line| match Owner::of(split(line)?.1.trim_ascii()) {
            Owner::User(name) => Some(name),
            Owner::Token(_) => None,
        })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Copies a complete head with these credentials in place of its own.
    pub fn put_into(&self, head: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(head.len() + self.0.len());
        for line in lines(head).filter(|line| !is_credential_line(line)) {
            if line == b"\r\n" {
                out.extend_from_slice(&self.0);
            }
            out.extend_from_slice(line);
        }
        out
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

fn lines(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memchr::memchr_iter(b'\n', head)
        .map(move |end| &head[std::mem::replace(&mut start, end + 1)..=end])
}

/// Returns the name and the value of a header line.
fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    memchr::memchr(b':', line).map(|colon| (&line[..colon], &line[colon + 1..]))
}

/// Returns whether a header line holds a secret of its sender.
pub fn is_credential_line(line: &[u8]) -> bool {
    let is_it =
        |name: &[u8]| CREDENTIAL_HEADERS.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    split(line).is_some_and(|(name, _)| is_it(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::wire::http::head::header_room;

    fn name(value: &str) -> String {
        String::from_utf8(owner_name(value.as_bytes())).expect("text")
    }

    fn basic(plain: &str) -> String {
        format!("Basic {}", BASE64_STANDARD.encode(plain))
    }

    #[test]
    fn a_user_is_named_whatever_the_password_and_all_else_by_a_digest_that_never_changes() {
        assert_eq!(name(&basic("ann:one")), "user:ann");
        assert_eq!(name(&basic("ann:t:wo").replace("Basic", "bASIC ")), "user:ann");
        assert_eq!(name("abc"), "sha256:ba7816bf8f01cfea414140de5dae2223");
        assert_eq!(name("Bearer abc"), name("bearer   abc"));
        let secrets = [basic("abc:"), basic(":abc"), basic(":abd"), basic("abc")];
        let others = ["Basic abc!", "Bearer abc", "Bearer Abc", "Token abc", ""];
        let values = secrets.iter().map(String::as_str).chain(others);
        let names: std::collections::BTreeSet<String> = values.map(name).collect();
        assert_eq!(names.len(), secrets.len() + others.len());
        assert!(names.iter().all(|name| name.starts_with("sha256:")), "{names:?}");
    }

    #[test]
    fn fingerprints_follow_the_last_head_and_leave_out_the_password() {
        let mut reader = CredentialReader::default();
        let mut read = |lines: &str| {
            let text = format!("POST /w HTTP/1.1\r\nHost: a\r\n{lines}\r\n\r\n");
            let mut room = header_room();
            reader.on_head(&Head::parse(text.as_bytes(), &mut room).expect("good").expect("whole"));
            *reader.fingerprints()
        };
        let ann = read(&format!("authorization: {}", basic("ann:one")));
        assert_eq!(read(&format!("Authorization: {}", basic("ann:two"))), ann);
        assert_ne!(read(&format!("Authorization: {}", basic("bob:two"))), ann);
        let key = read("X-API-Key: k");
        assert!(matches!(key, [Fingerprint::Absent, _, Fingerprint::Token(_), _]), "{key:?}");
        assert_eq!(read("A: b"), Fingerprints::default());
    }

    fn head(lines: &str) -> Vec<u8> {
        format!("POST /w HTTP/1.1\r\nHost: a\r\n{lines}\r\n").into_bytes()
    }

    #[test]
    fn other_credentials_replace_all_of_the_old_ones_and_nothing_else() {
        let old = head("authorization: Bearer old\r\nX-Scope-OrgID: t\r\nApi-Key: k\r\n");
        let new = Credentials::of(&head("X-Scope-OrgID: other\r\nAuthorization: Bearer new\r\n"));
        assert_eq!(new.put_into(&old), head("X-Scope-OrgID: t\r\nAuthorization: Bearer new\r\n"));
        assert_eq!(Credentials::default().put_into(&old), head("X-Scope-OrgID: t\r\n"));
        assert_eq!(format!("{new:?}"), "***");
    }

    #[test]
    fn only_basic_credentials_have_a_user() {
        let user = |lines| Credentials::of(&head(lines)).user();
        assert_eq!(user("Authorization: basic dGVhbTpzOmVj\r\n"), Some(b"team".to_vec()));
        for lines in
            ["", "Authorization: Bearer dGVhbTpzOmVj\r\n", "Authorization: Basic dGVhbQ==\r\n"]
        {
            assert_eq!(user(lines), None, "{lines}");
        }
    }
}
