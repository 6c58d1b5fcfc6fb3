//! Sources that have missed no scrape, as their held series tell it.
//!
//! With a few rounds of a few targets, the pause between two rounds looks like a hole. Parted there, the
//! requests of two replicas would go out in turns, and each of those rounds be stored twice.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::base::limits::{REGULAR_BYTES_MAX, REGULAR_BYTES_WHOLE};
use crate::election::source::SourceId;
use crate::handover::spells::Spell;
use crate::wire::remote_write::write_request::WriteRequest;

/// The times of one series at each source.
type SeriesTimes = BTreeMap<SourceId, BTreeSet<i64>>;

/// Joins the spells of each source that has missed no scrape. `each_series` tells hash and time of a request's series.
pub fn join_regular(
    mut spells: Vec<Spell>,
    mut each_series: impl FnMut(&WriteRequest, &mut dyn FnMut(u64, i64)),
) -> Vec<Spell> {
    let requests = || {
        spells.iter().flat_map(|spell| spell.requests.iter().map(|it| (spell.source, &it.request)))
    };
    let bytes: usize = requests().map(|(_, request)| request.body().len()).sum();
    if bytes > REGULAR_BYTES_MAX || spells.windows(2).all(|two| two[0].source != two[1].source) {
        return spells;
    }
    let one_in = (1 + bytes / REGULAR_BYTES_WHOLE) as u64;
    let mut all: HashMap<u64, SeriesTimes> = HashMap::new();
    for (source, request) in requests() {
        each_series(request, &mut |series, at_ms| {
            if series.is_multiple_of(one_in) {
                all.entry(series).or_default().entry(source).or_default().insert(at_ms);
            }
        });
    }
    spells.dedup_by(|next, first| {
        let is_joined = next.source == first.source && is_regular(first, &all);
        if is_joined {
            first.requests.append(&mut next.requests);
        }
        is_joined
    });
    spells
}

/// True if each series of a source has come within an interval of its begin, and in each interval from then on.
fn is_regular(first: &Spell, all: &HashMap<u64, SeriesTimes>) -> bool {
    let is_in_time = |series: &SeriesTimes| {
        let (own, interval_ms) = (series.get(&first.source)?, interval_ms(series)?);
        let mut steps_ms = steps_ms(own).chain([own.first()?.abs_diff(first.since_ms)]);
        Some(steps_ms.all(|step_ms| step_ms.saturating_sub(interval_ms) <= interval_ms / 2))
    };
    all.values().filter_map(is_in_time).min() == Some(true)
}

/// The shortest step at any source. A single one tells nothing: it may be a hole.
fn interval_ms(series: &SeriesTimes) -> Option<u64> {
    let steps_ms = || series.values().flat_map(steps_ms);
    steps_ms().nth(1).and(steps_ms().min())
}

fn steps_ms(times: &BTreeSet<i64>) -> impl Iterator<Item = u64> {
    times.iter().zip(times.iter().skip(1)).map(|(from, to)| to.abs_diff(*from))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Nanos;
    use crate::handover::kept_requests::KeptRequest;
    use crate::wire::remote_write::protocol::Protocol;

    /// A spell with one request for each series and second.
    fn spell(source: u64, samples: &[[u8; 2]]) -> Spell {
        let kept = |sample: &[u8; 2]| KeptRequest {
            arrived: Nanos(0),
            request: WriteRequest::new(sample.to_vec(), 0, Protocol::V1),
        };
        Spell {
            source: SourceId(source),
            since_ms: i64::from(samples[0][1]) * 1000,
            requests: samples.iter().map(kept).collect(),
        }
    }

    /// The number of requests in each spell.
    fn joined<const N: usize>(spells: [Spell; N]) -> Vec<usize> {
        let joined = join_regular(spells.into(), |request, on| {
            on(request.body()[0].into(), i64::from(request.body()[1]) * 1000)
        });
        joined.iter().map(|spell| spell.requests.len()).collect()
    }

    #[test]
    fn two_rounds_of_two_replicas_do_not_go_out_in_turns() {
        let round = |source, second| spell(source, &[[1, second], [2, second + 1]]);
        assert_eq!(joined([round(1, 0), round(1, 15), round(2, 7), round(2, 22)]), [4, 4]);
    }

    #[test]
    fn a_source_that_has_missed_a_scrape_stays_parted() {
        let other = || spell(2, &[[1, 7], [2, 8], [1, 22], [2, 23], [1, 37], [2, 38]]);
        assert_eq!(joined([spell(1, &[[1, 0]]), spell(1, &[[1, 30]]), other()]), [1, 1, 6]);
        // Its hole is shorter than the interval, and only the second series was due in it.
        let (before, after) = (spell(1, &[[1, 0], [2, 5], [1, 15]]), spell(1, &[[1, 30], [2, 35]]));
        assert_eq!(joined([before, after, other()]), [3, 2, 6]);
        // It had not sent the second series before.
        assert_eq!(joined([spell(1, &[[1, 0]]), spell(1, &[[2, 31]]), other()]), [1, 1, 6]);
        // Nobody knows the interval.
        assert_eq!(
            joined([spell(1, &[[1, 0]]), spell(1, &[[1, 30]]), spell(2, &[[1, 15]])]),
            [1, 1, 1]
        );
    }
}
