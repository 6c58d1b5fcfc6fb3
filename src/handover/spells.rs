//! The time in which a source was there, as its held requests tell it.
//!
//! Samples that a source has sent after it was away must not cover those that another source has of
//! that time. So its requests are parted there, and each part has its own place in a replay.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::election::source::SourceId;
use crate::handover::kept_requests::KeptRequest;
use crate::wire::remote_write::write_request::WriteRequest;

/// The range of the samples in a request.
#[derive(Clone, Copy, Debug)]
pub struct SampleTimes {
    pub oldest_ms: i64,
    pub newest_ms: i64,
}

/// Requests of one source in the order of their arrival, without a jump of the samples' times.
#[derive(Debug)]
pub struct Spell {
    pub source: SourceId,
    /// Time of the first sample.
    pub since_ms: i64,
    pub requests: Vec<KeptRequest>,
}

/// Samples that are nearer are of the same scrape round, or of the next.
const JUMP_MIN_MS: i64 = 2_000;

/// So often a source may have been away in the time that is held.
const JUMPS_MAX: usize = 2;

/// The spells of each source come in a row. `times_of` reads a request. A single source is not parted, and
/// no request of it is read.
pub fn spells(
    mut held: Vec<(SourceId, Vec<KeptRequest>)>,
    mut times_of: impl FnMut(&WriteRequest) -> Option<SampleTimes>,
) -> Vec<Spell> {
    held.sort_by_key(|(source, _)| *source);
    let mut sources = held.chunk_by(|one, other| one.0 == other.0);
    let is_whole = sources.clone().nth(1).is_none();
    let of_source = |parts: &[(SourceId, Vec<KeptRequest>)]| {
        let source = parts[0].0;
        let mut all: Vec<KeptRequest> = parts.iter().flat_map(|(_, kept)| kept).cloned().collect();
        all.sort_by_key(|kept| kept.arrived);
        // A source that has not got its answer has sent the same again.
        let mut seen = BTreeSet::new();
        all.retain(|kept| seen.insert(kept.request.received_digest()));
        match is_whole {
            true => vec![Spell { source, since_ms: i64::MIN, requests: all }],
            false => part(source, all, &mut times_of),
        }
    };
    sources.by_ref().flat_map(of_source).collect()
}

fn part(
    source: SourceId,
    all: Vec<KeptRequest>,
    mut times_of: impl FnMut(&WriteRequest) -> Option<SampleTimes>,
) -> Vec<Spell> {
    let mut newest_ms = None;
    // The step from the newest sample before to the first of each request.
    let step = |kept: KeptRequest| {
        let times = times_of(&kept.request);
        let before_ms = newest_ms;
        newest_ms = newest_ms.max(times.map(|times| times.newest_ms));
        let since_ms = times.map(|times| times.oldest_ms).or(before_ms);
        let step_ms = since_ms.zip(before_ms).map_or(0, |(to, from)| to.saturating_sub(from));
        (kept, since_ms.unwrap_or(i64::MIN), step_ms)
    };
    let steps: Vec<(KeptRequest, i64, i64)> = all.into_iter().map(step).collect();
    let jump_min_ms = jump_min_ms(steps.iter().skip(1).map(|(.., step_ms)| *step_ms).collect());
    let mut spells: Vec<Spell> = Vec::new();
    for (kept, since_ms, step_ms) in steps {
        match spells.last_mut().filter(|_| step_ms < jump_min_ms) {
            Some(spell) => {
                // Another shard may have waited longer with its first samples.
                spell.since_ms = spell.since_ms.min(since_ms);
                spell.requests.push(kept);
            }
            None => spells.push(Spell { source, since_ms, requests: vec![kept] }),
        }
    }
    // A shard may be far behind. Its requests must not make a spell overtake those before it.
    for place in (1..spells.len()).rev() {
        spells[place - 1].since_ms = spells[place - 1].since_ms.min(spells[place].since_ms);
    }
    spells
}

/// A longer step is none of the usual ones: those come again and again.
fn jump_min_ms(mut steps_ms: Vec<i64>) -> i64 {
    steps_ms.sort_unstable_by_key(|step| Reverse(*step));
    let usual = steps_ms.get(JUMPS_MAX.min(steps_ms.len() / 2)).filter(|_| steps_ms.len() > 1);
    (usual.copied().unwrap_or_default() / 2 * 3).max(JUMP_MIN_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Nanos;
    use crate::wire::remote_write::protocol::Protocol;

    /// Requests with samples of these seconds, of one series.
    fn held(source: u64, seconds: &[(u64, u64)]) -> (SourceId, Vec<KeptRequest>) {
        let kept = |(from, to): &(u64, u64)| {
            let body = format!("{source} {from} {to}").into_bytes();
            let request = WriteRequest::new(body, 0, Protocol::V1);
            KeptRequest { arrived: Nanos(to * 1_000_000_000), request }
        };
        (SourceId(source), seconds.iter().map(kept).collect())
    }

    fn times_of(request: &WriteRequest) -> Option<SampleTimes> {
        let text = String::from_utf8_lossy(request.body()).into_owned();
        let mut numbers = text.split(' ').skip(1).filter_map(|number| number.parse::<i64>().ok());
        let (oldest_ms, newest_ms) = (numbers.next()? * 1000, numbers.next()? * 1000);
        Some(SampleTimes { oldest_ms, newest_ms })
    }

    /// Source, first second and number of requests of each spell.
    fn parted(held: Vec<(SourceId, Vec<KeptRequest>)>) -> Vec<(u64, i64, usize)> {
        let spells = spells(held, times_of);
        let tell = |it: &Spell| (it.source.0, it.since_ms / 1000, it.requests.len());
        spells.iter().map(tell).collect()
    }

    #[test]
    fn requests_are_parted_where_a_source_was_away_and_not_between_scrapes() {
        let slow = held(1, &[(0, 0), (60, 60), (120, 120)]);
        let back = held(2, &[(0, 4), (5, 9), (10, 14), (40, 44), (45, 49), (50, 54)]);
        assert_eq!(parted(vec![slow.clone(), back]), [(1, 0, 3), (2, 0, 3), (2, 40, 3)]);
        // Each scrape comes in two requests, and one of them is late.
        let shards = held(2, &[(5, 9), (0, 9), (10, 14), (10, 19)]);
        assert_eq!(parted(vec![slow, shards]), [(1, 0, 3), (2, 0, 4)]);
    }

    #[test]
    fn what_a_source_has_sent_again_goes_out_once_though_it_is_held_in_two_forms() {
        let (source, mut all) = held(1, &[(0, 4), (5, 9)]);
        let first = all[0].request.clone();
        // The replica labels were taken out of one, and not yet of the other.
        let changed = first.with_body(b"1 0 4 ").with_received_digest(first.received_digest());
        all.push(KeptRequest { arrived: Nanos(10_000_000_000), request: changed });
        assert_eq!(parted(vec![(source, all)]), [(1, i64::MIN / 1000, 2)]);
    }

    #[test]
    fn a_source_alone_is_not_read() {
        let away = held(1, &[(0, 4), (5, 9), (100, 104)]);
        let all = spells(vec![away], |_| unreachable!("nobody else has that time"));
        assert_eq!(all.len(), 1);
    }
}
