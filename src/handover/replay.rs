//! The replay of a hand-over: the order of the gathered requests.
//!
//! Requests that the endpoint may have stored come first. The held ones follow source by source,
//! the live sources last: they go on from where their held requests end.
//!
//! A source that was away has a hole. What it has sent after that must not cover what another source
//! has of that time: it comes in its own place, like a source that has joined then.

use std::collections::{BTreeMap, VecDeque};

use crate::base::time::Nanos;
use crate::election::group_view::{HandoverPlan, HandoverSide};
use crate::election::source::SourceId;
use crate::handover::kept_requests::{GatheredRequests, KeptRequest};
use crate::handover::regular_sources::join_regular;
use crate::handover::sample_filter::BodyReader;
use crate::handover::spells::{Spell, spells};

/// Sources that were replaced before their hand-over was done, and when.
pub type FormerSources = BTreeMap<SourceId, Nanos>;

/// The source of the doubtful requests. After an overtaken hand-over, they may be of any.
pub fn doubted(plan: Option<HandoverPlan>, former_sources: &FormerSources) -> Option<SourceId> {
    plan?.from.filter(|_| former_sources.is_empty())
}

/// Parts the held requests of each source where it was away.
pub fn read_spells(held: Vec<(SourceId, Vec<KeptRequest>)>, reader: &mut BodyReader) -> Vec<Spell> {
    let spells = spells(held, |request| reader.times_of(request));
    join_regular(spells, |request, on| {
        // An unreadable body belongs to no series.
        let _ = reader.each_series(request, |series, newest| on(series.sum, newest.at_ms));
    })
}

/// Puts the gathered requests into the order in which they are replayed, with their sources.
pub fn replay_order(
    gathered: GatheredRequests,
    plan: Option<HandoverPlan>,
    former_sources: &FormerSources,
    spells_of: impl FnOnce(Vec<(SourceId, Vec<KeptRequest>)>) -> Vec<Spell>,
) -> VecDeque<(HandoverSide, Option<SourceId>, KeptRequest)> {
    let GatheredRequests { mut doubts, mut held, .. } = gathered;
    let (to, fallback) = plan.map_or((None, None), |plan| (plan.to, plan.fallback));
    // The source before may be back, with a hole in its later requests.
    let from = plan.and_then(|plan| plan.from);
    for (source, kept) in held.iter_mut().filter(|(source, _)| Some(*source) != to) {
        match former_sources.get(source) {
            Some(until) => kept.retain(|kept| kept.arrived < *until),
            None if Some(*source) == from => kept.clear(),
            None => {}
        }
    }
    doubts.sort_by_key(|kept| kept.arrived);
    let doubted = doubted(plan, former_sources);
    let mut ordered: VecDeque<_> =
        doubts.into_iter().map(|kept| (HandoverSide::Old, doubted, kept)).collect();
    held.retain(|(_, kept)| !kept.is_empty());
    let mut spells = spells_of(held);
    let new = to.and_then(|to| spells.iter().rposition(|spell| spell.source == to));
    let new = new.map(|place| spells.remove(place));
    // A former source goes on where it was: another leader may have delivered more of it than is known here.
    for of_source in spells.chunk_by_mut(|one, other| one.source == other.source) {
        if former_sources.contains_key(&of_source[0].source) {
            of_source[0].since_ms = i64::MIN;
        }
    }
    spells.sort_by_key(|spell| {
        let is_former = former_sources.contains_key(&spell.source);
        (Some(spell.source) == fallback, !is_former, spell.since_ms, spell.source)
    });
    let new_since_ms = new.as_ref().map_or(i64::MAX, |new| new.since_ms);
    let (before, after): (Vec<Spell>, Vec<Spell>) =
        spells.into_iter().partition(|spell| spell.since_ms <= new_since_ms);
    let before = before.into_iter().map(|spell| (HandoverSide::Old, spell));
    let new = new.into_iter().map(|spell| (HandoverSide::New, spell));
    let after = after.into_iter().map(|spell| (HandoverSide::Old, spell));
    for (side, Spell { source, requests, .. }) in before.chain(new).chain(after) {
        ordered.extend(requests.into_iter().map(|kept| (side, Some(source), kept)));
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_view::{Cause, Epoch, ReplayFrom};
    use crate::handover::spells::SampleTimes;
    use crate::wire::remote_write::protocol::Protocol;
    use crate::wire::remote_write::write_request::WriteRequest;

    const A: SourceId = SourceId(1);
    const B: SourceId = SourceId(2);
    const C: SourceId = SourceId(3);
    const PLAN: HandoverPlan = HandoverPlan {
        epoch: Epoch(9),
        from: Some(A),
        to: Some(B),
        fallback: None,
        cause: Cause::Return,
        replay_from: ReplayFrom::All,
    };

    fn kept(arrived: u64) -> KeptRequest {
        let body = arrived.to_string().into_bytes();
        KeptRequest { arrived: Nanos(arrived), request: WriteRequest::new(body, 0, Protocol::V1) }
    }

    fn order(
        held: &[(SourceId, &[u64])],
        plan: HandoverPlan,
        former_sources: &FormerSources,
    ) -> Vec<(HandoverSide, u64)> {
        let held = held.iter().map(|(source, all)| (*source, all.iter().copied().map(kept)));
        let held = held.map(|(source, all)| (source, all.collect())).collect();
        let gathered = GatheredRequests {
            doubts: vec![kept(99), kept(98)],
            held,
            ..GatheredRequests::default()
        };
        // All bring a sample of each series at the same time.
        let times_of = |_: &WriteRequest| Some(SampleTimes { oldest_ms: 0, newest_ms: 0 });
        let ordered =
            replay_order(gathered, Some(plan), former_sources, |held| spells(held, times_of));
        ordered.into_iter().map(|(side, _, kept)| (side, kept.arrived.0)).collect()
    }

    #[test]
    fn doubts_come_first_then_the_others_then_the_fallback_then_the_new_one_across_cores() {
        let held: &[(SourceId, &[u64])] = &[(B, &[5]), (C, &[7]), (SourceId(4), &[8]), (B, &[2])];
        let plan = HandoverPlan { fallback: Some(C), ..PLAN };
        let (old, new) = (HandoverSide::Old, HandoverSide::New);
        let expected = [(old, 98), (old, 99), (old, 8), (old, 7), (new, 2), (new, 5)];
        assert_eq!(order(held, plan, &FormerSources::new()), expected);
    }

    #[test]
    fn requests_that_a_source_pushed_after_it_was_replaced_are_not_replayed() {
        let held: &[(SourceId, &[u64])] = &[(A, &[1, 20]), (B, &[3])];
        let doubts = [(HandoverSide::Old, 98), (HandoverSide::Old, 99)];
        let gone = [&doubts[..], &[(HandoverSide::New, 3)]].concat();
        assert_eq!(order(held, PLAN, &FormerSources::new()), gone);
        // The hand-over of that source was overtaken: its requests from before were never replayed.
        let overtaken = [&doubts[..], &[(HandoverSide::Old, 1), (HandoverSide::New, 3)]].concat();
        assert_eq!(order(held, PLAN, &FormerSources::from([(A, Nanos(10))])), overtaken);
    }

    #[test]
    fn a_standby_that_was_away_does_not_cover_that_time_for_the_new_source() {
        let held = [(B, &[1, 2, 3, 4, 5, 6, 7, 8, 9][..]), (C, &[0, 1, 2, 8, 9])];
        let held = held.map(|(source, all)| (source, all.iter().copied().map(kept).collect()));
        let gathered = GatheredRequests { held: held.into(), ..GatheredRequests::default() };
        let times_of = |request: &WriteRequest| {
            let at_ms = i64::from(request.body()[0] - b'0') * 1000;
            Some(SampleTimes { oldest_ms: at_ms, newest_ms: at_ms })
        };
        let ordered = replay_order(gathered, Some(PLAN), &FormerSources::new(), |held| {
            spells(held, times_of)
        });
        let seconds: Vec<u64> = ordered.iter().map(|(.., kept)| kept.arrived.0).collect();
        assert_eq!(seconds, [0, 1, 2, 1, 2, 3, 4, 5, 6, 7, 8, 9, 8, 9]);
    }
}
