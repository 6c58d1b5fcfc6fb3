//! A numeric key for a source that is stable across restarts.

use std::fmt;

use twox_hash::XxHash3_64;

/// A hash of a source's tenant, group and name, which is the same in every process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceKey(pub u64);

impl SourceKey {
    /// Hashes the names that identify a source together.
    pub fn of(names: &[&[u8]]) -> SourceKey {
        let mut all = Vec::with_capacity(names.iter().map(|name| 8 + name.len()).sum());
        for name in names {
            all.extend_from_slice(&(name.len() as u64).to_le_bytes());
            all.extend_from_slice(name);
        }
        SourceKey(XxHash3_64::oneshot(&all))
    }
}

impl fmt::Display for SourceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
