//! Users of a listener and their passwords.
//!
//! A bcrypt hash is slow on purpose, so each password is checked against it once. Afterwards it is
//! recognised by a keyed tag, which is compared in constant time and without a lock, because cores
//! do it too.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use aws_lc_rs::{digest, hmac, rand};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bcrypt::HashParts;

use crate::base::limits::{WRONG_PASSWORD_REMEMBERED, WRONG_PASSWORDS_MAX};

/// Users by name. Without any, everybody is let in.
pub struct Users {
    hashes: HashMap<String, String>,
    /// Dummy hash for unknown names, so that response time does not reveal whether a user exists.
    unknown_user_hash: String,
    /// A random key for the HMAC tags by which passwords that were already checked are recognised.
    key: hmac::Key,
    /// Tag of each user's right password.
    right_passwords: ArcSwap<HashMap<String, hmac::Tag>>,
    /// Tags of recent wrong passwords, the oldest first.
    wrong_passwords: Mutex<VecDeque<(Instant, hmac::Tag)>>,
    /// Held while hashing, so that password guessing occupies at most one CPU.
    check_lock: Mutex<()>,
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Users").field("count", &self.hashes.len()).finish_non_exhaustive()
    }
}

/// The lowest cost that bcrypt allows.
const COST_MIN: u32 = 4;
/// Salt and hash of a random string: the part of the dummy hash after the cost.
const UNKNOWN_USER_HASH_TAIL: &str = "QOauhQNbBCuQDKes6eFzPeMqBSjb7Mr5DUmpZ/VcEd00UAV/LDeSi";

impl Users {
    /// Takes a bcrypt hash for each name. It fails if the system has no random numbers.
    pub fn new(hashes: HashMap<String, String>) -> Result<Users, aws_lc_rs::error::Unspecified> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &rand::SystemRandom::new())?;
        let cost = |hash: &String| hash.parse().map_or(0, |parts: HashParts| parts.get_cost());
        let cost = hashes.values().map(cost).max().unwrap_or(0).max(COST_MIN);
        let nobody = format!("$2y${cost:02}${UNKNOWN_USER_HASH_TAIL}");
        Ok(Users {
            hashes,
            unknown_user_hash: nobody,
            key,
            right_passwords: ArcSwap::default(),
            wrong_passwords: Mutex::default(),
            check_lock: Mutex::default(),
        })
    }

    /// Keeps the tags of users whose hash is the same as before, so that they need not be checked
    /// again.
    pub fn with_known_passwords(self, before: &Users) -> Users {
        let known = before.right_passwords.load_full();
        let is_same = |name: &String| self.hashes.get(name) == before.hashes.get(name);
        let known = known.iter().filter(|(name, _)| is_same(name));
        let known: HashMap<_, _> = known.map(|(name, tag)| (name.clone(), *tag)).collect();
        Users { key: before.key.clone(), right_passwords: ArcSwap::from_pointee(known), ..self }
    }

    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Identifies a client by its `Authorization` without the slow hash. `Err` holds the login for
    /// [`Users::check`], if it has a name and a password.
    pub fn recognize(
        &self,
        authorization: Option<&[u8]>,
    ) -> Result<Login, Option<UnverifiedLogin>> {
        if self.is_empty() {
            return Ok(Login::Anonymous);
        }
        let (name, password) = authorization.and_then(decode_basic).ok_or(None)?;
        // Hash the name's length too, so that no other name and password give the same input.
        let digest = [&name.len().to_le_bytes()[..], name.as_bytes(), password.as_bytes()].concat();
        let digest = digest::digest(&digest::SHA256, &digest);
        match self.was_right(&name, &digest) {
            true => Ok(Login::User(name)),
            false => Err(Some(UnverifiedLogin { name, password, digest: Box::new(digest) })),
        }
    }

    /// Returns whether this user's password has passed the bcrypt check before.
    fn was_right(&self, name: &str, digest: &digest::Digest) -> bool {
        let is_right =
            |tag: &hmac::Tag| hmac::verify(&self.key, digest.as_ref(), tag.as_ref()).is_ok();
        self.right_passwords.load().get(name).is_some_and(is_right)
    }

    /// Checks a password against its hash, slowly. `None` means that it is wrong.
    pub fn check(
        &self,
        UnverifiedLogin { name, password, digest }: UnverifiedLogin,
    ) -> Option<Login> {
        let _lock = self.check_lock.lock().unwrap_or_else(PoisonError::into_inner);
        // A user's connections often arrive together, so another one may have verified this
        // password while we waited for the lock.
        if self.was_right(&name, &digest) {
            return Some(Login::User(name));
        }
        let tag = hmac::sign(&self.key, (*digest).as_ref());
        if self.was_wrong(&tag) {
            return None;
        }
        let hash = self.hashes.get(&name);
        let is_right =
            bcrypt::verify(&password, hash.unwrap_or(&self.unknown_user_hash)).unwrap_or(false);
        if hash.is_none() || !is_right {
            let mut wrong = self.wrong_passwords.lock().unwrap_or_else(PoisonError::into_inner);
            if wrong.len() == WRONG_PASSWORDS_MAX {
                wrong.pop_front();
            }
            wrong.push_back((Instant::now(), tag));
            return None;
        }
        self.right_passwords.rcu(|right| {
            let mut right = HashMap::clone(right);
            right.insert(name.clone(), tag);
            Arc::new(right)
        });
        Some(Login::User(name))
    }

    /// Returns whether this name and password have recently failed the bcrypt check.
    fn was_wrong(&self, tag: &hmac::Tag) -> bool {
        let mut wrong = self.wrong_passwords.lock().unwrap_or_else(PoisonError::into_inner);
        let lasts = Duration::from(WRONG_PASSWORD_REMEMBERED);
        while wrong.front().is_some_and(|(since, _)| since.elapsed() >= lasts) {
            wrong.pop_front();
        }
        // The tags are keyed, so the timing of this comparison reveals nothing.
        wrong.iter().any(|(_, known)| known.as_ref() == tag.as_ref())
    }

    /// Identifies a client by its `Authorization`, with the slow hash if necessary. Returns `None`
    /// if authentication fails.
    pub fn authenticate(&self, authorization: Option<&[u8]>) -> Option<Login> {
        match self.recognize(authorization) {
            Ok(login) => Some(login),
            Err(unverified) => self.check(unverified?),
        }
    }
}

/// A name and a password that have to be checked.
pub struct UnverifiedLogin {
    name: String,
    password: String,
    digest: Box<digest::Digest>,
}

impl fmt::Debug for UnverifiedLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnverifiedLogin").field("name", &self.name).finish_non_exhaustive()
    }
}

/// An accepted client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    /// The listener has no users.
    Anonymous,
    User(String),
}

impl Login {
    /// Describes the client for the log.
    pub fn describe(&self, from: SocketAddr) -> String {
        match self {
            Login::Anonymous => format!("an operator at {from}"),
            Login::User(name) => format!("user '{}' at {from}", name.escape_debug()),
        }
    }
}

/// Decodes the name and password of `Basic …`.
fn decode_basic(authorization: &[u8]) -> Option<(String, String)> {
    let (scheme, rest) = authorization.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let plain = BASE64_STANDARD.decode(rest.trim_ascii()).ok()?;
    let plain = String::from_utf8(plain).ok()?;
    let (name, password) = plain.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authorization(text: &str) -> Vec<u8> {
        format!("Basic {}", BASE64_STANDARD.encode(text)).into_bytes()
    }

    #[test]
    fn only_who_has_the_password_may_ask_and_again_without_the_hash() {
        let hash = bcrypt::hash("a:secret", 4).expect("a hash");
        let users = Users::new([("ann".to_owned(), hash)].into()).expect("random numbers");
        let judge = |text: &str| users.authenticate(Some(&authorization(text)));
        for wrong in ["ann:a:Secret", "ann:", "bob:a:secret", "ann", ":", "anna::secret"] {
            assert_eq!(judge(wrong), None, "{wrong}");
        }
        assert!(users.right_passwords.load().is_empty());
        for _ in 0..2 {
            assert_eq!(judge("ann:a:secret"), Some(Login::User("ann".into())));
            assert_eq!(users.right_passwords.load().len(), 1);
            assert_eq!(judge("ann:a:Secret"), None, "another one is checked as before");
        }
        for other in [&b"Bearer x"[..], b"Basic", b"Basic ", b"Basic \xff", b""] {
            assert_eq!(users.authenticate(Some(other)), None);
        }
        assert_eq!(users.authenticate(None), None);
        assert_eq!(
            users.authenticate(Some(b"basic YW5uOmE6c2VjcmV0")),
            Some(Login::User("ann".into()))
        );
    }

    #[test]
    fn without_users_everybody_may_ask() {
        let users = Users::new(HashMap::new()).expect("random numbers");
        assert_eq!(users.authenticate(None), Some(Login::Anonymous));
    }

    #[test]
    fn nobody_takes_as_long_as_the_slowest_user() {
        let hash = |cost| bcrypt::hash("x", cost).expect("a hash");
        let hashes = [("ann".to_owned(), hash(4)), ("bob".to_owned(), hash(6))];
        let users = Users::new(hashes.into()).expect("random numbers");
        let cost = users.unknown_user_hash.parse::<HashParts>().map(|parts| parts.get_cost());
        assert_eq!(cost.ok(), Some(6));
        assert_eq!(bcrypt::verify("x", &users.unknown_user_hash).ok(), Some(false));
    }

    #[test]
    fn who_has_the_same_hash_as_before_is_still_known_and_nobody_else() {
        let hash = |password| bcrypt::hash(password, 4).expect("a hash");
        let (ann, bob) = (hash("a"), hash("b"));
        let of = |ann: &str, bob: &str| {
            let hashes = [("ann".to_owned(), ann.to_owned()), ("bob".to_owned(), bob.to_owned())];
            Users::new(hashes.into()).expect("random numbers")
        };
        let users = of(&ann, &bob);
        for login in ["ann:a", "bob:b"] {
            assert!(users.authenticate(Some(&authorization(login))).is_some());
        }
        let users = of(&ann, &hash("c")).with_known_passwords(&users);
        assert!(users.right_passwords.load().keys().eq(["ann"]));
        assert_eq!(
            users.authenticate(Some(&authorization("ann:a"))),
            Some(Login::User("ann".into()))
        );
        assert_eq!(users.authenticate(Some(&authorization("bob:b"))), None);
        assert_eq!(
            users.authenticate(Some(&authorization("bob:c"))),
            Some(Login::User("bob".into()))
        );
    }
}
