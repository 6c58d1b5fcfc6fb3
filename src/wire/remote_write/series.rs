//! Identity of a series, with its target and role: the sum of a keyed 128-bit hash of each of its labels.
//!
//! A sum needs no order, so labels are hashed where they lie, sorted or not. A replica label is left out by
//! not adding it, and version 2 hashes each symbol once. One hash over all labels would need them written out
//! first in each of these cases.
//!
//! A name or value is hashed by NH, the first stage of UMAC, in words of 64 bits: each pair of words is added
//! to two keys and multiplied. Two texts collide for one key in 2⁶⁴. NH is linear, so one more multiplication
//! binds a value to its name before the sum. The keys are secret, and no hash leaves the cluster. So a
//! source can't choose labels that collide, and could only harm its own group if it did.
//!
//! # Collisions
//!
//! An identity is 104 bits of the sum: among 20 million series, two collide with a chance of 1 in
//! 10^17. A label value has 64 bits, so among a million values of one label the chance is 1 in 37
//! million.

use std::net::IpAddr;

/// The low bits of the sum that make a [`SeriesId`]. The ledger and the label cache store no more.
pub const SERIES_ID_BITS: u32 = 104;

/// The names by which a program reaches its own machine. An address like `:9090` has an empty one.
const OWN_HOSTS: [&str; 4] = ["", "localhost", "localhost.localdomain", "host.docker.internal"];

/// Length of the secret of XXH3 in words of 64 bits.
const SECRET_WORDS: usize = 24;

/// Bytes hashed by one multiplication: two 64-bit words. A shorter text is padded to this length.
const PAIR_BYTES: usize = 16;
/// Longest label name or value hashed with NH. Texts over `PAIR_BYTES` are padded to this length to
/// avoid branches; texts over this length are hashed with XXH3.
const TEXT_BYTES_MAX: usize = 4 * PAIR_BYTES;

/// The most bytes of labels that are hashed in one piece: ten times those of a usual series.
const PIECE_BYTES_MAX: usize = 4096;

/// A window into this array masks out all but the first bytes of a text.
static MASKS: [u8; 2 * TEXT_BYTES_MAX] = {
    let (mut masks, mut at) = ([0; 2 * TEXT_BYTES_MAX], 0);
    while at < TEXT_BYTES_MAX {
        (masks[at], at) = (0xff, at + 1);
    }
    masks
};

/// Identity of a series. Equal sets of label pairs have the same one, in any order and in both
/// versions of remote write. It depends on the secret of the process, which the nodes of a cluster share.
/// `--hold-dir` has identities, so a change of the hash is a new version of its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeriesId(pub u128);

impl SeriesId {
    #[inline(always)]
    pub fn of_sum(sum: u128) -> SeriesId {
        SeriesId(sum % (1 << SERIES_ID_BITS))
    }
}

/// Keyed hash of a label's name or value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TextHash(u128);

/// Computes identities with the secret of the process.
#[derive(Clone)]
pub struct SeriesHasher {
    seed: u64,
    /// NH keys for a label name or value.
    keys: BlockKeys,
    /// A key for each text length, so that zero padding can't make two texts collide.
    keys_by_length: Box<[u128; TEXT_BYTES_MAX + 1]>,
    /// The XXH3 secret, for texts that are too long for NH.
    secret: [u8; SECRET_WORDS * 8],
    /// NH keys for each 64-byte block of the raw label bytes that `chain` hashes.
    piece_keys: Box<[BlockKeys; PIECE_BYTES_MAX / TEXT_BYTES_MAX]>,
}

/// The NH keys for one 64-byte block: two for each pair of words.
type BlockKeys = [[u64; 2]; TEXT_BYTES_MAX / PAIR_BYTES];

impl SeriesHasher {
    /// Derives the secret from `seed`, which must be secret. Equal
    /// seeds give equal identities.
    pub fn new(seed: u64) -> SeriesHasher {
        let mut index = 0;
        let mut key = || {
            index += 1;
            scramble(seed, index)
        };
        let mut secret = [0; SECRET_WORDS * 8];
        secret.as_chunks_mut().0.fill_with(|| key().to_le_bytes());
        SeriesHasher {
            seed,
            keys: std::array::from_fn(|_| std::array::from_fn(|_| key())),
            keys_by_length: Box::new(std::array::from_fn(|_| {
                u128::from(key()) << 64 | u128::from(key())
            })),
            secret,
            piece_keys: Box::new(std::array::from_fn(|_| std::array::from_fn(|_| [key(), key()]))),
        }
    }

    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns the identity of a series with these label pairs, in any order.
    pub fn of(&self, labels: &[(&[u8], &[u8])]) -> SeriesId {
        SeriesId::of_sum(self.sum(labels))
    }

    /// Returns the target of the series that have this `job` and this `instance`.
    pub fn target(&self, job: &[u8], instance: &[u8]) -> TargetId {
        let [job, instance] =
            [(&b"job"[..], job), (b"instance", instance)].map(|it| short(self.sum(&[it])));
        LabelSum { job, instance, ..LabelSum::EMPTY }.identity().target
    }

    /// Returns the whole sum of the hashes of these label pairs.
    pub fn sum(&self, labels: &[(&[u8], &[u8])]) -> u128 {
        let hashes = labels.iter().map(|(name, value)| self.text(name).with(self.text(value)));
        hashes.fold(0, u128::wrapping_add)
    }

    /// Hashes a label name or value.
    pub(super) fn text(&self, text: &[u8]) -> TextHash {
        let mut padded = [0; TEXT_BYTES_MAX];
        let Some(text_prefix) = padded.get_mut(..text.len()) else {
            let hash = twox_hash::XxHash3_128::oneshot_with_secret(&self.secret, text);
            return TextHash(hash.expect("the secret is longer than the 136 bytes it must have"));
        };
        text_prefix.copy_from_slice(text);
        self.padded(&padded, text.len())
    }

    /// Returns [`SeriesHasher::text`] of the first `length` of these bytes, without a copy if more follow.
    #[inline(always)]
    pub(super) fn text_prefix(&self, bytes: &[u8], length: usize) -> TextHash {
        match bytes.first_chunk() {
            Some(padded) if length <= TEXT_BYTES_MAX => self.padded(padded, length),
            _ => self.text(&bytes[..length]),
        }
    }

    /// Chains the hash of the first `length` bytes onto `before`. Returns `None` if `length` is too
    /// large.
    #[inline(always)]
    pub(super) fn chain(&self, before: TextHash, bytes: &[u8], length: usize) -> Option<TextHash> {
        let blocks = bytes[..length].as_chunks::<TEXT_BYTES_MAX>().0;
        let (keys, rest) = (self.piece_keys.get(..blocks.len())?, length % TEXT_BYTES_MAX);
        let TextHash(mut sum) = self.text_prefix(&bytes[length - rest..], rest);
        for (block, keys) in blocks.iter().zip(keys) {
            for (pair, keys) in block.as_chunks().0.iter().zip(keys) {
                sum = sum.wrapping_add(product(pair, &[0xff; PAIR_BYTES], *keys));
            }
        }
        Some(before.then(TextHash(sum)))
    }

    /// Hashes the first `length` of these bytes with NH, masking out the rest.
    #[inline(always)]
    fn padded(&self, bytes: &[u8; TEXT_BYTES_MAX], length: usize) -> TextHash {
        let mask = &MASKS[TEXT_BYTES_MAX - length..][..TEXT_BYTES_MAX];
        let (words, masks) = (bytes.as_chunks().0, mask.as_chunks().0);
        let first =
            self.keys_by_length[length].wrapping_add(product(&words[0], &masks[0], self.keys[0]));
        if length <= PAIR_BYTES {
            return TextHash(first);
        }
        let second = product(&words[1], &masks[1], self.keys[1]);
        let third = product(&words[2], &masks[2], self.keys[2]);
        let fourth = product(&words[3], &masks[3], self.keys[3]);
        TextHash(first.wrapping_add(second).wrapping_add(third).wrapping_add(fourth))
    }
}

impl TextHash {
    /// Returns the hash of the label with this name and that value.
    #[inline(always)]
    pub fn with(self, TextHash(value): TextHash) -> u128 {
        // The rotation distinguishes a=b from b=a.
        let both = value ^ self.0.rotate_left(37);
        u128::from(both as u64) * (both >> 64)
    }

    /// Returns the hash of this text and the next.
    #[inline(always)]
    pub fn then(self, next: TextHash) -> TextHash {
        TextHash(self.with(next))
    }

    #[inline(always)]
    pub fn bits(self) -> u128 {
        self.0
    }

    /// Returns enough of the hash to tell the names of labels apart.
    #[inline(always)]
    pub fn short(self) -> u64 {
        (self.0 >> 32) as u64
    }
}

/// Debug must not show the secret.
impl std::fmt::Debug for SeriesHasher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SeriesHasher(***)")
    }
}

/// One step of the NH hash: masks two words, adds a key to each, and multiplies them.
#[inline(always)]
fn product(pair: &[u8; PAIR_BYTES], mask: &[u8; PAIR_BYTES], [one, other]: [u64; 2]) -> u128 {
    let text = u128::from_le_bytes(*pair) & u128::from_le_bytes(*mask);
    u128::from((text as u64).wrapping_add(one))
        * u128::from(((text >> 64) as u64).wrapping_add(other))
}

/// Returns the `index`th number of SplitMix64 from `seed`.
fn scramble(seed: u64, index: u64) -> u64 {
    let mut state = seed.wrapping_add(index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    state = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ state >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ state >> 31
}

/// Keyed hash of the values of `job` and `instance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TargetId(pub u64);

impl TargetId {
    /// The series lacks `job` or `instance`.
    pub const NONE: TargetId = TargetId(0);
}

/// Kinds of metrics that the ledger treats specially. If a series has several names, the last
/// variant among them wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Plain,
    /// The name has a colon, which is reserved for the results of recording rules.
    Recorded,
    /// The name ends in `_total`, `_count`, `_bucket` or `_sum`.
    Counter,
    /// A counter of a target at a [loopback address](is_loopback).
    LoopbackCounter,
    /// The metric `up`.
    Up,
    /// The metrics `ALERTS` and `ALERTS_FOR_STATE`.
    Alert,
}

impl Role {
    #[inline]
    pub fn of(metric: &[u8]) -> Role {
        match metric {
            b"up" => Role::Up,
            b"ALERTS" | b"ALERTS_FOR_STATE" => Role::Alert,
            [.., b'_', b't', b'o', b't', b'a', b'l']
            | [.., b'_', b'c', b'o', b'u', b'n', b't']
            | [.., b'_', b'b', b'u', b'c', b'k', b'e', b't']
            | [.., b'_', b's', b'u', b'm'] => Role::Counter,
            _ if metric.contains(&b':') => Role::Recorded,
            _ => Role::Plain,
        }
    }
}

/// Returns whether an `instance` label names the machine that scrapes it.
pub fn is_loopback(instance: &[u8]) -> bool {
    // A probe's instance is a URL.
    let address = instance.strip_prefix(b"http://").or_else(|| instance.strip_prefix(b"https://"));
    let address = address.and_then(|it| it.split(|it| *it == b'/').next()).unwrap_or(instance);
    // Nearly all instances end here, which keeps this out of a profile.
    if !matches!(address, [b'1', b'2', b'7', ..] | [b'0' | b':' | b'[' | b'l' | b'L' | b'h', ..]) {
        return false;
    }
    let address = String::from_utf8_lossy(address);
    let is_own = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        Err(_) => OWN_HOSTS.iter().any(|it| host.eq_ignore_ascii_case(it)),
    };
    is_own(&address) || address.rsplit_once(':').is_some_and(|(host, _)| is_own(host))
}

/// The facts derived from a series' labels: its hash, its scrape target and its kind of metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub series: SeriesId,
    pub target: TargetId,
    pub role: Role,
}

/// Returns the middle 64 bits of a product, which are the most evenly distributed.
#[inline(always)]
pub(super) fn short(label: u128) -> u64 {
    (label >> 32) as u64
}

/// Running hash sums over the labels of one series, from which its `Identity` is derived.
#[derive(Clone, Copy, Debug)]
pub(super) struct LabelSum {
    pub series: u128,
    /// Hash sums of the non-empty `instance` and `job` labels.
    pub instance: u64,
    pub job: u64,
    pub role: Role,
    pub is_loopback: bool,
    /// Hash sum of the replica labels, which are part of no other sum.
    pub replica: u64,
}

impl LabelSum {
    pub const EMPTY: LabelSum = LabelSum {
        series: 0,
        instance: 0,
        job: 0,
        role: Role::Plain,
        is_loopback: false,
        replica: 0,
    };

    #[inline(always)]
    pub fn add(&mut self, other: &LabelSum) {
        self.series = self.series.wrapping_add(other.series);
        self.instance = self.instance.wrapping_add(other.instance);
        self.job = self.job.wrapping_add(other.job);
        self.replica = self.replica.wrapping_add(other.replica);
        self.role = self.role.max(other.role);
        self.is_loopback |= other.is_loopback;
    }

    #[inline(always)]
    pub fn identity(&self) -> Identity {
        let has_target = (self.instance != 0) & (self.job != 0);
        let target = if has_target { self.instance.wrapping_add(self.job).max(1) } else { 0 };
        Identity {
            series: SeriesId::of_sum(self.series),
            target: TargetId(target),
            role: match self.role {
                Role::Counter if self.is_loopback => Role::LoopbackCounter,
                role => role,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_are_those_that_hold_directories_of_version_2_have() {
        let (hasher, long) = (SeriesHasher::new(7), [b'x'; 100]);
        let labels: [(&[u8], &[u8]); 3] = [(b"a", b"b"), (b"id", &long[..40]), (b"query", &long)];
        assert_eq!(hasher.of(&labels), SeriesId(15_261_167_283_986_014_057_253_742_346_596));
        assert_eq!(hasher.target(b"j", b"i"), TargetId(3_343_464_448_267_358_969));
    }

    #[test]
    fn each_spelling_of_the_own_machine_is_a_loopback_address() {
        let local = [
            ":9100",
            "localhost",
            "LOCALHOST:9100",
            "127.0.1.1:80",
            "::1",
            "[::1]:9100",
            "0.0.0.0:9100",
            "host.docker.internal:9323",
            "http://localhost:8080/health",
        ];
        assert_eq!(local.into_iter().find(|it| !is_loopback(it.as_bytes())), None);
        let remote =
            ["db", "10.0.0.1:9100", "[fd00::1]:9100", "localhost-2:9100", "https://a.example/"];
        assert_eq!(remote.into_iter().find(|it| is_loopback(it.as_bytes())), None);
    }

    #[test]
    fn a_text_has_one_hash_whatever_follows_it_and_each_byte_counts() {
        let hasher = SeriesHasher::new(5);
        let bytes: Vec<u8> = (0..400).map(|at| scramble(1, at) as u8).collect();
        let mut all = Vec::new();
        for length in 0..200 {
            let hash = hasher.text(&bytes[..length]);
            assert!(
                (length..length + 100).all(|end| hasher.text_prefix(&bytes[..end], length) == hash)
            );
            all.extend([hash.0, hasher.text(&vec![0; length + 1]).0]);
            for at in 0..length {
                let mut changed = bytes[..length].to_vec();
                changed[at] ^= 1 << (length % 8);
                all.push(hasher.text(&changed).0);
            }
        }
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }

    #[test]
    fn each_byte_of_a_piece_counts_and_so_does_the_place_of_a_cut() {
        let (hasher, start) = (SeriesHasher::new(5), TextHash::default());
        let mut bytes = vec![0; PIECE_BYTES_MAX + 2 * TEXT_BYTES_MAX];
        let chain =
            |before, bytes: &[u8], length| hasher.chain(before, bytes, length).expect("short");
        let mut all = Vec::new();
        for length in (0..300).chain([PIECE_BYTES_MAX]) {
            let hash = chain(start, &bytes, length);
            assert_eq!(chain(start, &bytes[..length], length), hash);
            all.extend([hash.0, chain(hash, &bytes, PIECE_BYTES_MAX - length).0]);
            for at in 0..length {
                bytes[at] = 1;
                all.push(chain(start, &bytes, length).0);
                bytes[at] = 0;
            }
        }
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
        assert_eq!(hasher.chain(start, &bytes, PIECE_BYTES_MAX + TEXT_BYTES_MAX), None);
    }

    /// Numbered targets and metrics are the hard case for a sum. A million values of 32 bits collide 116 times.
    #[test]
    fn each_part_of_an_identity_that_the_table_uses_collides_as_seldom_as_chance() {
        let hasher = SeriesHasher::new(9);
        let label = |name: &str, number: u32| {
            hasher.of(&[(name.as_bytes(), format!("10.0.0.{number}").as_bytes())]).0
        };
        let [ones, others] =
            ["a", "b"].map(|name| Vec::from_iter((0..1000).map(|it| label(name, it))));
        for shift in [0, 32, 64, 72] {
            let sums = ones.iter().flat_map(|one| others.iter().map(|it| one.wrapping_add(*it)));
            let mut parts: Vec<u32> = sums.map(|id| (id >> shift) as u32).collect();
            parts.sort_unstable();
            parts.dedup();
            assert!(1_000_000 - parts.len() < 200, "bits from {shift}: {}", parts.len());
        }
    }

    #[test]
    fn labels_that_read_the_same_in_a_row_are_not_the_same_series() {
        let hasher = SeriesHasher::new(3);
        let sets: [&[(&[u8], &[u8])]; 10] = [
            &[(b"c", b"ab")],
            &[(b"a", b"1"), (b"b", b"2")],
            &[(b"a", b"2"), (b"b", b"1")],
            &[],
            &[(b"", b"")],
            &[(b"ab", b"c")],
            &[(b"a", b"bc")],
            &[(b"a", b"b"), (b"c", b"")],
            &[(b"a", b""), (b"b", b"c")],
            &[(b"a", b""), (b"a", b""), (b"b", b"c")],
        ];
        let mut ids: Vec<SeriesId> = sets.iter().map(|set| hasher.of(set)).collect();
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), sets.len());
    }

    #[test]
    fn another_secret_gives_other_identities() {
        let labels: &[(&[u8], &[u8])] = &[(b"__name__", b"up")];
        let ids = [0, 1, u64::MAX].map(|seed| SeriesHasher::new(seed).of(labels));
        assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2]);
        assert_eq!(SeriesHasher::new(1).of(labels), ids[1]);
        assert_eq!(format!("{:?}", SeriesHasher::new(1)), "SeriesHasher(***)");
    }
}
