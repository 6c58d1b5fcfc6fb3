//! The series and times of a request, which stand for it in `--hold-dir` once a storage has it.
//!
//! ```text
//! seed of the identities 8 | for each sample: flags 1 | series 13 | time 8? | target 8? | value 4?
//! ```
//!
//! Numbers are in little-endian order. A time or a target is left out if the sample before has the
//! same. Only a counter has a value, by which the next process compares the replicas' totals.

use std::sync::Arc;

use crate::base::time::UnixMillis;
use crate::wire::remote_write::samples::{
    Alias, Kind, Reading, Role, RoughValue, Sample, TargetId,
};
use crate::wire::remote_write::series::{SERIES_ID_BITS, SeriesId};

const SERIES_BYTES: usize = SERIES_ID_BITS as usize / 8;

/// The lowest three bits of the flags are an index of these.
const ROLES: [Role; 5] =
    [Role::Plain, Role::Recorded, Role::Counter, Role::LoopbackCounter, Role::Up];
/// And the next two of these.
const KINDS: [Kind; 3] = [Kind::Value, Kind::Down, Kind::StaleMarker];
const HAS_TIME: u8 = 1 << 5;
const HAS_TARGET: u8 = 1 << 6;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedSeries(Arc<Vec<u8>>);

impl PackedSeries {
    /// Packs a request that was read with these aliases, by the hasher with this seed. Returns `None`
    /// if the next process needs its labels: for the stale markers of alerts, or to learn the aliases again.
    pub fn of(reading: &Reading, aliases: &[Alias], seed: u64) -> Option<PackedSeries> {
        aliases.is_empty().then_some(())?;
        let mut out = Vec::with_capacity(64 + 20 * reading.samples.len());
        out.extend_from_slice(&seed.to_le_bytes());
        let (mut last_time, mut last_target) = (UnixMillis(0), TargetId::NONE);
        for &Sample { series, time, target, kind, role, value } in &reading.samples {
            let (role_index, kind_index) = (
                ROLES.iter().position(|it| *it == role)?,
                KINDS.iter().position(|it| *it == kind)?,
            );
            let has_time = std::mem::replace(&mut last_time, time) != time;
            let has_target = std::mem::replace(&mut last_target, target) != target;
            let flags = (role_index | kind_index << 3) as u8
                | (u8::from(has_time) * HAS_TIME)
                | (u8::from(has_target) * HAS_TARGET);
            out.extend_from_slice(
                &(series.0 << 8 | u128::from(flags)).to_le_bytes()[..=SERIES_BYTES],
            );
            if has_time {
                out.extend_from_slice(&time.0.to_le_bytes());
            }
            if has_target {
                out.extend_from_slice(&target.0.to_le_bytes());
            }
            if has_value(role) {
                out.extend_from_slice(&value.get().to_bits().to_le_bytes()[4..]);
            }
        }
        Some(PackedSeries(Arc::new(out)))
    }

    pub fn of_bytes(bytes: &[u8]) -> PackedSeries {
        PackedSeries(Arc::new(bytes.into()))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn seed(&self) -> Option<u64> {
        self.0.first_chunk().map(|it| u64::from_le_bytes(*it))
    }

    /// Returns `None` if the bytes are malformed, or the identities were made with another seed.
    pub fn unpack(&self, seed: u64) -> Option<Reading> {
        let rest = &mut &self.0[..];
        (u64::from_le_bytes(take(rest)?) == seed).then_some(())?;
        let (mut time, mut target, mut samples) = (UnixMillis(0), TargetId::NONE, Vec::new());
        while let Some([flags]) = take(rest) {
            let role = *ROLES.get(usize::from(flags & 0b111))?;
            let kind = *KINDS.get(usize::from(flags >> 3 & 0b11))?;
            let mut series = [0; 16];
            series[..SERIES_BYTES].copy_from_slice(&take::<SERIES_BYTES>(rest)?);
            if flags & HAS_TIME != 0 {
                time = UnixMillis(i64::from_le_bytes(take(rest)?));
            }
            if flags & HAS_TARGET != 0 {
                target = TargetId(u64::from_le_bytes(take(rest)?));
            }
            let bits = if has_value(role) { u32::from_le_bytes(take(rest)?) } else { 0 };
            let (series, value) =
                (SeriesId(u128::from_le_bytes(series)), RoughValue::of_bits(u64::from(bits) << 32));
            samples.push(Sample { series, time, target, kind, role, value });
        }
        Some(Reading { samples, ..Reading::default() })
    }
}

fn has_value(role: Role) -> bool {
    matches!(role, Role::Counter | Role::LoopbackCounter)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, left) = rest.split_first_chunk()?;
    *rest = left;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(roles: &[Role]) -> Reading {
        let sample = |at: usize| {
            let role = roles[at % roles.len()];
            Sample {
                series: SeriesId::of_sum(u128::MAX / (at as u128 + 1)),
                time: UnixMillis(at as i64 / 7 * 15_000 - 15_000),
                target: TargetId(at as u64 / 11),
                kind: KINDS[at % 3],
                role,
                value: RoughValue::of_bits(if has_value(role) { (at as f64).to_bits() } else { 0 }),
            }
        };
        Reading { samples: (0..100).map(sample).collect(), ..Reading::default() }
    }

    #[test]
    fn samples_come_back_only_for_the_seed_of_their_identities() {
        let packed = PackedSeries::of(&reading(&ROLES), &[], 7).expect("it has no alerts");
        assert_eq!((packed.seed(), packed.unpack(7)), (Some(7), Some(reading(&ROLES))));
        assert_eq!(packed.unpack(8), None);
        let cut = &packed.bytes()[..packed.bytes().len() - 1];
        assert_eq!(PackedSeries::of_bytes(cut).unpack(7), None);
    }

    #[test]
    fn a_request_with_an_alert_keeps_its_body() {
        assert_eq!(PackedSeries::of(&reading(&[Role::Plain, Role::Alert]), &[], 7), None);
    }
}
