//! Reports each change of the promoted source (a hand-over) in one log line, with its cost.
//!
//! The ledger needs no special handling for a failover, and nothing here affects its decisions. A
//! hand-over lasts until no request that was held at its start has anything left to send.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::election::group_view::{Epoch, Handover};
use crate::election::source::{GroupId, GroupName, SourceId};
use crate::ledger::group_ledger::{Answer, GroupLedger};
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::ledger::io::history::{HandoverCost, HandoverRecord};
use crate::ledger::reports::status::HandoverUnderWay;
use crate::ledger::state::held::RequestId;
use crate::runtime::metrics::{Counter, Counters};

/// A hand-over in progress, with the starting values from which its cost is computed.
#[derive(Debug)]
struct TrackedHandover {
    under_way: HandoverUnderWay,
    group: GroupName,
    handover: Handover,
    /// The newest request that was held when the hand-over started.
    last_held_request: RequestId,
    /// The timestamp of the newest stored sample when the hand-over started.
    stored_before: Option<UnixMillis>,
    /// The new source's count of covered samples when the hand-over started.
    covered_before: u64,
    cost: HandoverCost,
    /// It will not finish here, and is logged at the next tick with its cost so far.
    is_cut_short: bool,
}

/// Tracks a group's hand-overs in progress, to log and count each when it ends.
#[derive(Debug, Default)]
pub struct Handovers {
    /// The epoch of the latest hand-over that was noticed in each seat.
    seen: BTreeMap<GroupId, Epoch>,
    watched: Vec<TrackedHandover>,
}

impl Handovers {
    /// Starts tracking any new hand-overs in the views of these seats.
    pub fn on_seats(
        &mut self,
        seats: &[Arc<GroupState>],
        ledger: &GroupLedger,
        have_common_series: impl Fn(SourceId, SourceId) -> Option<bool>,
        now: Millis,
    ) {
        let ids = BTreeSet::from_iter(seats.iter().map(|it| it.id));
        self.seen.retain(|id, _| ids.contains(id));
        for seat in seats {
            let Some(handover @ Handover { epoch, from, to, .. }) = seat.view().handover else {
                continue;
            };
            if self.seen.insert(seat.id, epoch) == Some(epoch) {
                continue;
            }
            let name = |source: Option<SourceId>| {
                let name = source.and_then(|source| seat.source_name(source));
                name.map_or_else(|| "-".to_owned(), |name| name.to_string())
            };
            let has_common_series =
                from.zip(to).and_then(|(from, to)| have_common_series(from, to));
            // No hand-over finishes while an endpoint is down, so the next one of its seat ends it.
            let earlier = self.watched.iter_mut().filter(|it| it.under_way.seat == seat.id);
            earlier.for_each(|it| it.is_cut_short |= ledger.is_failing());
            self.watched.push(TrackedHandover {
                under_way: HandoverUnderWay {
                    seat: seat.id,
                    from: name(from),
                    to: name(to),
                    began: now,
                },
                group: seat.name.clone(),
                handover,
                last_held_request: ledger.last_request(),
                stored_before: ledger.newest_stored(),
                covered_before: covered(ledger, to),
                cost: HandoverCost { has_common_series, ..HandoverCost::default() },
                is_cut_short: false,
            });
        }
    }

    /// Records the response to `samples` samples of a held request. `None`: an unparsable request.
    pub fn on_answer(&mut self, request: Option<RequestId>, samples: u64, answer: Answer) {
        let is_its = |it: &&mut TrackedHandover| {
            request.is_none_or(|request| request <= it.last_held_request)
        };
        let Some(TrackedHandover { cost, .. }) = self.watched.iter_mut().find(is_its) else {
            return;
        };
        match answer {
            Answer::Stored => cost.replayed += samples,
            Answer::Rejected | Answer::Denied => cost.lost += samples,
            Answer::Throttled { .. } | Answer::Failed { .. } => return,
        }
        cost.bodies += 1;
        cost.unreadable += u64::from(request.is_none());
    }

    /// Logs and counts the hand-overs for whose last request `is_done` returns true.
    pub fn on_tick(
        &mut self,
        is_done: impl Fn(RequestId) -> bool,
        (ledger, bytes): (&GroupLedger, usize),
        (context, counters): (&LedgerContext, &Counters),
        at: Moment,
    ) {
        self.watched.iter_mut().for_each(|it| it.cost.peak_bytes = it.cost.peak_bytes.max(bytes));
        for watched in
            self.watched.extract_if(.., |it| it.is_cut_short || is_done(it.last_held_request))
        {
            let TrackedHandover { under_way, group, handover, mut cost, .. } = watched;
            let ends = watched.stored_before.zip(ledger.newest_stored());
            cost.bridged = Millis(ends.map_or(0, |(before, after)| after.0.abs_diff(before.0)));
            cost.skipped = covered(ledger, handover.to).saturating_sub(watched.covered_before);
            cost.duration = at.now.since(under_way.began);
            let (HandoverUnderWay { from, to, .. }, cause) = (under_way, handover.cause);
            record(
                HandoverRecord { group, from, to, cause, at: at.unix_now, cost },
                context,
                counters,
            );
        }
    }

    /// Ends all hand-overs: another node leads now, and tracks its own.
    pub fn on_lead_lost(&mut self) {
        self.watched.iter_mut().for_each(|it| it.is_cut_short = true);
    }

    pub fn is_idle(&self) -> bool {
        self.watched.is_empty()
    }

    pub fn under_way(&self) -> Vec<HandoverUnderWay> {
        self.watched.iter().map(|it| it.under_way.clone()).collect()
    }
}

/// Returns how many of a source's samples have been discarded as covered.
fn covered(ledger: &GroupLedger, source: Option<SourceId>) -> u64 {
    source.and_then(|source| ledger.counts(source)).map_or(0, |counts| counts.covered)
}

/// Logs a finished hand-over, and adds it to the history and the metrics.
fn record(record: HandoverRecord, context: &LedgerContext, counters: &Counters) {
    context.log.info(&record.to_string());
    let cost = record.cost;
    if let bodies @ 1.. = cost.unreadable {
        context.log.warn(&format!(
            "{bodies} buffered requests could not be decoded, and were sent unchanged"
        ));
    }
    context.history.add(record);
    for (counter, amount) in [
        (Counter::SamplesReplayed, cost.replayed),
        (Counter::SamplesSkipped, cost.skipped),
        (Counter::SamplesLost, cost.lost),
        (Counter::BridgedMillis, cost.bridged.0),
        (Counter::HandOverMillis, cost.duration.0),
        (Counter::HandOvers, 1),
    ] {
        counters.add(counter, amount);
    }
}
