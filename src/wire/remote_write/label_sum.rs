//! The sum of the hashes of a series' labels, which gives its identity, its target and its role.

use super::series::SeriesId;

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
    /// The name ends in `_total`, `_count`, `_bucket` or `_sum`.
    Counter,
    /// The metric `up`.
    Up,
    /// The metrics `ALERTS` and `ALERTS_FOR_STATE`.
    Alert,
}

impl Role {
    #[inline]
    pub(super) fn of(metric: &[u8]) -> Role {
        match metric {
            b"up" => Role::Up,
            b"ALERTS" | b"ALERTS_FOR_STATE" => Role::Alert,
            [.., b'_', b't', b'o', b't', b'a', b'l']
            | [.., b'_', b'c', b'o', b'u', b'n', b't']
            | [.., b'_', b'b', b'u', b'c', b'k', b'e', b't']
            | [.., b'_', b's', b'u', b'm'] => Role::Counter,
            _ => Role::Plain,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub series: SeriesId,
    pub target: TargetId,
    pub role: Role,
}

/// The labels of one series that have been read so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct LabelSum {
    pub series: u128,
    /// Hash sums of the non-empty `instance` and `job` labels.
    pub instance: u64,
    pub job: u64,
    pub role: Role,
    /// Hash sum of the replica labels, which are part of no other sum.
    pub replica: u64,
}

impl LabelSum {
    pub const EMPTY: LabelSum =
        LabelSum { series: 0, instance: 0, job: 0, role: Role::Plain, replica: 0 };

    #[inline(always)]
    pub fn add(&mut self, other: &LabelSum) {
        self.series = self.series.wrapping_add(other.series);
        self.instance = self.instance.wrapping_add(other.instance);
        self.job = self.job.wrapping_add(other.job);
        self.replica = self.replica.wrapping_add(other.replica);
        self.role = self.role.max(other.role);
    }

    #[inline(always)]
    pub fn identity(&self) -> Identity {
        let has_target = (self.instance != 0) & (self.job != 0);
        let target = if has_target { self.instance.wrapping_add(self.job).max(1) } else { 0 };
        Identity { series: SeriesId(self.series), target: TargetId(target), role: self.role }
    }
}
