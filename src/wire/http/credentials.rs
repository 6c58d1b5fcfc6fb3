//! The credentials of a request, reduced to their owner: a user's name, or a digest of a token.
//!
//! Nothing here verifies them. A password is never part of a result, so a user with a new password
//! stays the same owner.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::digest;

/// Headers whose values are secrets, by which a storage or its gateway may tell tenants apart.
pub const CREDENTIAL_HEADERS: [&str; 4] = ["Authorization", "Api-Key", "X-Api-Key", "X-Auth-Token"];

/// Bytes of SHA-256 in a name: 128 bits do not collide by chance, and fit a column of the status.
const DIGEST_BYTES: usize = 16;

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

fn place_of(header: &str) -> Option<usize> {
    CREDENTIAL_HEADERS.iter().position(|name| name.eq_ignore_ascii_case(header))
}

/// The part of a credential that tells its owner.
enum Owner {
    User(Vec<u8>),
    /// The secret itself, behind its scheme in lower case and one space if it has a scheme.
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

/// `None` without a password: some services take a token in place of the user's name. `None` without
/// a name too: only the password tells the owner then.
fn basic_user(encoded: &[u8]) -> Option<Vec<u8>> {
    let plain = BASE64_STANDARD.decode(encoded).ok()?;
    let colon = memchr::memchr(b':', &plain)?;
    (colon > 0 && colon + 1 < plain.len()).then(|| plain[..colon].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
