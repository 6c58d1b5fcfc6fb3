//! Encryption and authentication of cluster datagrams.
//!
//! A datagram is a version, a nonce, and the result of XChaCha20-Poly1305
//! (draft-irtf-cfrg-xchacha-03) over a stamp and a payload. The version and the cluster's name are
//! authenticated too, so that a datagram of another cluster with the same key, or of a later
//! version, does not open. The stamp identifies the datagram: a repeated one is recognised by it,
//! see [`cluster::replay_protection`](crate::cluster::replay_protection).

use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};

const VERSION: u8 = 1;
const VERSION_BYTES: usize = 1;
const KEY_BYTES: usize = 32;
/// Length of the Poly1305 authentication tag.
const TAG_BYTES: usize = 16;
/// Length of an encoded `Stamp`: the process ID and the sequence number.
const STAMP_BYTES: usize = 16;
/// Difference in length between a datagram and its payload.
pub const SEAL_BYTES: usize = VERSION_BYTES + size_of::<Nonce>() + STAMP_BYTES + TAG_BYTES;
/// Longest datagram: it fits into a packet of any network (1280 bytes of IPv6 less its headers).
pub const DATAGRAM_BYTES_MAX: usize = 1232;
pub const PAYLOAD_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - SEAL_BYTES;
/// Limit on the keys in a key file; a rotation needs fewer. It bounds the work for a datagram that
/// no key decrypts.
const KEYS_MAX: usize = 4;

/// Random number that is used once. With 24 bytes, none comes twice by chance.
pub type Nonce = [u8; 24];

/// Identity of a datagram. It is never used twice under one key, and rises within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Random number of the sending process.
    pub process: u64,
    /// Position among all datagrams of the process.
    pub sequence: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    Empty,
    /// The line with this number, from 1 on, is not 32 bytes in base64.
    Malformed(usize),
    TooMany,
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyError::Empty => f.write_str("holds no key"),
            KeyError::Malformed(line) => write!(f, "line {line} is not 32 bytes in base64"),
            KeyError::TooMany => write!(f, "holds more than {KEYS_MAX} keys"),
        }
    }
}

impl std::error::Error for KeyError {}

/// Reasons why a datagram can't be decrypted and authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealError {
    /// The datagram is shorter or longer than any of ours.
    Size,
    Version,
    /// The datagram has another key or cluster, or was changed on the way.
    Seal,
}

/// The keys of a cluster's key file.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKeys(Vec<[u8; KEY_BYTES]>);

impl fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl ClusterKeys {
    /// Reads a key file: one key a line, 32 bytes in base64, the one to encrypt with first. Empty
    /// lines and those that begin with `#` are skipped.
    pub fn parse(text: &str) -> Result<ClusterKeys, KeyError> {
        let mut keys = Vec::new();
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let key = BASE64_STANDARD.decode(line).ok().and_then(|key| key.try_into().ok());
            keys.push(key.ok_or(KeyError::Malformed(number + 1))?);
        }
        match keys.len() {
            0 => Err(KeyError::Empty),
            1..=KEYS_MAX => Ok(ClusterKeys(keys)),
            _ => Err(KeyError::TooMany),
        }
    }
}

/// Encrypts and authenticates the datagrams of one cluster, with its keys and its name.
pub struct Seal {
    /// The first key encrypts and all of them decrypt, so that keys can be changed while the
    /// cluster runs.
    keys: Vec<XChaCha20Poly1305>,
    /// Version and cluster name, which are authenticated with each datagram.
    context: Vec<u8>,
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seal").field("keys", &self.keys.len()).finish_non_exhaustive()
    }
}

impl Seal {
    /// Makes the seal of the cluster `name` from its keys.
    pub fn with_keys(ClusterKeys(keys): &ClusterKeys, name: &str) -> Seal {
        let keys = keys.iter().map(|key| XChaCha20Poly1305::new(key.into())).collect();
        Seal { keys, context: context(name) }
    }

    /// Makes the seal of a cluster without a key. It separates clusters of other names and
    /// versions, but keeps nobody out: for loopback, or where the operator allows it.
    pub fn without_key(name: &str) -> Seal {
        let key = XChaCha20Poly1305::new(&[0; KEY_BYTES].into());
        Seal { keys: vec![key], context: context(name) }
    }

    /// Makes a seal with the same keys for relay tokens. A token is never accepted as a datagram,
    /// nor the other way round.
    pub fn for_relay_tokens(&self) -> Seal {
        Seal { keys: self.keys.clone(), context: [b"pass of ", &self.context[..]].concat() }
    }

    /// Derives a secret from each key for the purpose `label`. A label must serve one purpose only.
    pub fn derived_secrets(&self, label: &Nonce) -> Vec<Vec<u8>> {
        let context = [b"secret for ", &label[..], &self.context[..]].concat();
        let text = || Payload { msg: &[0; KEY_BYTES], aad: &context };
        let of_key = |key: &XChaCha20Poly1305| key.encrypt(&(*label).into(), text()).ok();
        self.keys.iter().filter_map(of_key).collect()
    }

    /// Encrypts `payload` into a datagram. `None` means that it is longer than
    /// [`PAYLOAD_BYTES_MAX`].
    pub fn seal(&self, nonce: Nonce, stamp: Stamp, payload: &[u8]) -> Option<Vec<u8>> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return None;
        }
        let process = stamp.process.to_le_bytes();
        let text = [&process[..], &stamp.sequence.to_le_bytes(), payload].concat();
        let text = Payload { msg: &text, aad: &self.context };
        let sealed = self.keys.first()?.encrypt(&nonce.into(), text).ok()?;
        Some([&[VERSION][..], &nonce, &sealed].concat())
    }

    /// Decrypts a datagram of this cluster with any of the keys.
    pub fn open(&self, datagram: &[u8]) -> Result<(Stamp, Vec<u8>), SealError> {
        if !(SEAL_BYTES..=DATAGRAM_BYTES_MAX).contains(&datagram.len()) {
            return Err(SealError::Size);
        }
        let (version, rest) = datagram.split_first().ok_or(SealError::Size)?;
        if *version != VERSION {
            return Err(SealError::Version);
        }
        let (nonce, sealed) =
            rest.split_first_chunk::<{ size_of::<Nonce>() }>().ok_or(SealError::Size)?;
        let nonce = (*nonce).into();
        let text = || Payload { msg: sealed, aad: &self.context };
        let mut text = self
            .keys
            .iter()
            .find_map(|key| key.decrypt(&nonce, text()).ok())
            .ok_or(SealError::Seal)?;
        let payload = text.split_off(STAMP_BYTES);
        let number = |at: usize| {
            text[at..].first_chunk().map_or(0, |bytes: &[u8; 8]| u64::from_le_bytes(*bytes))
        };
        Ok((Stamp { process: number(0), sequence: number(8) }, payload))
    }
}

/// Returns the associated data that binds a datagram to the format version and the cluster's name.
fn context(name: &str) -> Vec<u8> {
    [b"highlander cluster ", &[VERSION][..], b" ", name.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp { process: 7 << 60, sequence: 9 };

    fn file(keys: &[u8]) -> String {
        let line = |key: &u8| BASE64_STANDARD.encode([*key; KEY_BYTES]) + "\n";
        keys.iter().map(line).collect()
    }

    fn seal(keys: &[u8], name: &str) -> Seal {
        Seal::with_keys(&ClusterKeys::parse(&file(keys)).expect("good keys"), name)
    }

    #[test]
    fn what_was_sealed_opens_with_the_same_key_and_name() {
        for payload in [&b""[..], b"abc", &[7; PAYLOAD_BYTES_MAX]] {
            let datagram = seal(&[1], "a").seal([3; 24], STAMP, payload).expect("not too long");
            assert_eq!(datagram.len(), payload.len() + SEAL_BYTES);
            assert_eq!(seal(&[1], "a").open(&datagram), Ok((STAMP, payload.to_vec())));
        }
        assert_eq!(seal(&[1], "a").seal([3; 24], STAMP, &[7; PAYLOAD_BYTES_MAX + 1]), None);
    }

    #[test]
    fn another_key_another_name_and_any_changed_bit_do_not_open() {
        let ours = seal(&[1], "a");
        let datagram = ours.seal([3; 24], STAMP, b"abc").expect("not too long");
        for other in [seal(&[2], "a"), seal(&[1], "b"), seal(&[1], ""), Seal::without_key("a")] {
            assert_eq!(other.open(&datagram), Err(SealError::Seal));
        }
        for bit in 0..datagram.len() * 8 {
            let mut changed = datagram.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let expected = if bit < 8 { SealError::Version } else { SealError::Seal };
            assert_eq!(ours.open(&changed), Err(expected), "bit {bit}");
        }
        for length in 0..datagram.len() {
            assert!(ours.open(&datagram[..length]).is_err(), "{length}");
        }
        assert_eq!(ours.open(&[VERSION; DATAGRAM_BYTES_MAX + 1]), Err(SealError::Size));
    }

    #[test]
    fn a_relay_token_is_no_datagram_and_the_other_way_round() {
        let seal = seal(&[1], "a");
        let datagram = seal.seal([3; 24], STAMP, b"abc").expect("not too long");
        let token = seal.for_relay_tokens().seal([3; 24], STAMP, b"abc").expect("not too long");
        assert_eq!(seal.for_relay_tokens().open(&datagram), Err(SealError::Seal));
        assert_eq!(seal.open(&token), Err(SealError::Seal));
        assert!(seal.for_relay_tokens().open(&token).is_ok());
    }

    #[test]
    fn a_key_is_changed_while_old_and_new_nodes_run() {
        let (old, both, new) = (seal(&[1], "a"), seal(&[2, 1], "a"), seal(&[2], "a"));
        let from = |seal: &Seal| seal.seal([3; 24], STAMP, b"abc").expect("not too long");
        assert!(both.open(&from(&old)).is_ok());
        assert!(new.open(&from(&both)).is_ok() && both.open(&from(&new)).is_ok());
        assert_eq!(old.open(&from(&both)), Err(SealError::Seal));
    }

    #[test]
    fn a_key_file_says_which_line_is_wrong() {
        let read = |text: &str| ClusterKeys::parse(text).map(|keys| keys.0.len());
        assert_eq!(read(&format!("# ours\n\n  {}\r\n", file(&[1]).trim())), Ok(1));
        assert_eq!(read("# none\n"), Err(KeyError::Empty));
        assert_eq!(read(&(file(&[1]) + "c2hvcnQ=\n")), Err(KeyError::Malformed(2)));
        assert_eq!(read("not base64!"), Err(KeyError::Malformed(1)));
        assert_eq!(read(&file(&[1, 2, 3, 4])), Ok(4));
        assert_eq!(read(&file(&[1, 2, 3, 4, 5])), Err(KeyError::TooMany));
    }

    #[test]
    fn no_key_is_shown() {
        assert_eq!(format!("{:?}", seal(&[1], "a")), "Seal { keys: 1, .. }");
    }
}
