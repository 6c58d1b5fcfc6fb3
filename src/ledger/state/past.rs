//! A 48-bit summary of a series' stored samples before the newest one.
//!
//! Times are offsets back from the newest sample, exact to the millisecond. Rounding would change
//! the decision about a sample that lies half an interval from a stored one.

/// Up to 34 minutes: longer than a series without samples is kept.
const VALUE_BITS: u32 = 21;
/// Up to 18 hours: longer than the backlog of most senders.
const KNOWN_BITS: u32 = 26;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredHistory {
    /// Milliseconds back to the last value before the newest sample; 0 if there is none.
    pub ms_to_previous_value: i64,
    /// Milliseconds back to the first stored value.
    pub known: i64,
    /// More than one source, or another process, has stored samples of the series.
    pub is_mixed: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct PackedStoredHistory(pub(in crate::ledger) [u8; 6]);

impl StoredHistory {
    /// Offsets that do not fit are clamped.
    #[inline(always)]
    pub fn pack(self) -> PackedStoredHistory {
        let fitted = |ms: i64, bits: u32| ms.min((1 << bits) - 1);
        let all = fitted(self.ms_to_previous_value, VALUE_BITS)
            | fitted(self.known, KNOWN_BITS) << VALUE_BITS
            | i64::from(self.is_mixed) << (VALUE_BITS + KNOWN_BITS);
        let [bytes @ .., _, _] = all.to_le_bytes();
        PackedStoredHistory(bytes)
    }
}

impl PackedStoredHistory {
    #[inline(always)]
    pub fn unpack(self) -> StoredHistory {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&self.0);
        let all = i64::from_le_bytes(bytes);
        StoredHistory {
            ms_to_previous_value: all & ((1 << VALUE_BITS) - 1),
            known: all >> VALUE_BITS & ((1 << KNOWN_BITS) - 1),
            is_mixed: all >> (VALUE_BITS + KNOWN_BITS) == 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_are_kept_exactly_and_one_that_is_too_long_spoils_no_other_field() {
        let past =
            StoredHistory { ms_to_previous_value: 600_001, known: 64_800_001, is_mixed: true };
        assert_eq!(past.pack().unpack(), past);
        let long = StoredHistory { ms_to_previous_value: i64::MAX, known: 7, is_mixed: false };
        assert_eq!(long.pack().unpack(), StoredHistory { ms_to_previous_value: 2_097_151, ..long });
        let old = StoredHistory { ms_to_previous_value: 7, known: i64::MAX, is_mixed: false };
        assert_eq!(old.pack().unpack(), StoredHistory { known: 67_108_863, ..old });
    }
}
