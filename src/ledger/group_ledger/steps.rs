//! Adds a sample to its series as an earlier sample of the same request was added.
//!
//! The series of one scrape have the same history, and at most one held sample each, from one request
//! of the other replica. So the [fast path](super::fast_path) does the same to all of them. That is a
//! *step*. It is computed for the first series, and repeated for the others, which costs a comparison
//! and three stores. Samples with the same step number also share their first decision.
//!
//! A [`Case`] has all that a step depends on and that can differ within a request. An input that is
//! missing there gives wrong decisions. The simulation finds those, by comparing with a ledger
//! [without the fast path](super::LedgerSettings::uses_fast_path).

use super::GroupLedger;
use crate::ledger::state::held::{HeldSample, State};
use crate::ledger::state::intervals::PackedInterval;
use crate::ledger::state::link::{Link, RequestIndex};
use crate::ledger::state::series::{History, Senders, Stamp};
use crate::ledger::state::targets::Scope;
use crate::wire::remote_write::samples::Kind;

/// A scrape of cAdvisor has a step for each container, and a node has a few hundred containers.
const SLOT_BITS: u32 = 9;
/// A request with more steps has next to no repeats.
const STEPS_MAX: usize = 4096;

/// The steps of one request.
pub(super) struct Steps {
    all: Vec<Step>,
    /// A direct-mapped index, by the hash of the case.
    slots: [StepNumber; 1 << SLOT_BITS],
}

/// The place of a step among those of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StepNumber(pub u16);

/// A series and its new value, before a step.
#[derive(Clone, Copy)]
pub(super) struct Case {
    history: History,
    time: i64,
    scope: Scope,
    /// The number of `up` samples before it in the request. Each changes its target.
    ups: u32,
    /// The request, time and interval of the series' only held sample, which is a waiting value.
    held: Option<(RequestIndex, i64, PackedInterval)>,
}

struct Step {
    case: Case,
    senders: Senders,
    interval: PackedInterval,
    place: Place,
    /// False if the series needs `drop_covered`.
    is_usual: bool,
}

/// Where a step has put its sample.
#[derive(Clone, Copy)]
enum Place {
    Covered,
    First,
    Second,
}

impl StepNumber {
    pub const NONE: StepNumber = StepNumber(u16::MAX);
}

impl Steps {
    pub fn new() -> Steps {
        Steps { all: Vec::new(), slots: [StepNumber::NONE; 1 << SLOT_BITS] }
    }
}

impl Case {
    #[inline(always)]
    fn slot(&self) -> usize {
        // Multiplying by the golden ratio in 64 bits moves all differences into the highest bits.
        let held = self.held.map_or(0, |it| it.1);
        let mixed = (self.time ^ held << 20) as u64 ^ self.history.digest();
        (mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_BITS)) as usize
    }

    #[inline(always)]
    fn is_same(&self, other: &Case) -> bool {
        self.history == other.history
            && (self.time, self.scope, self.ups) == (other.time, other.scope, other.ups)
            && self.held == other.held
    }
}

impl GroupLedger {
    /// Returns the case of a value that is not linked yet, and is its series' only one in the
    /// request. `None`: its step depends on more than a case has.
    #[inline(always)]
    pub(super) fn case_of(&self, sample: &HeldSample, ups: u32) -> Option<Case> {
        let (index, series) = (sample.series, &self.table[sample.series]);
        let held = match series.held.some() {
            Some(link) => {
                let HeldSample { time, next, state, kind, interval, .. } = self.held[link];
                let is_plain = next == Link::NONE && state == State::Waiting && kind == Kind::Value;
                Some(is_plain.then_some((link.request, time, interval))?)
            }
            None => None,
        };
        let oldest = held.map_or(sample.time, |it| it.1.min(sample.time));
        let is_special = self.held.has_long_chain(index)
            || self.counters.is_per_replica(index)
            || series.has_stored_after(oldest) && self.gaps.has_any_after(index, oldest);
        let (history, time, scope) = (series.history(), sample.time, sample.scope);
        (!is_special).then_some(Case { history, time, scope, ups, held })
    }

    /// Repeats the step of this case, if there is one. Returns its number, and whether the series is
    /// in a usual state afterwards.
    #[inline(always)]
    pub(super) fn repeat_step(
        &mut self,
        steps: &Steps,
        case: &Case,
        (link, stamp): (Link, Stamp),
    ) -> Option<(StepNumber, bool)> {
        let number = steps.slots[case.slot()];
        let step = steps.all.get(usize::from(number.0)).filter(|it| it.case.is_same(case))?;
        let own = &mut self.held[link];
        let series = &mut self.table[own.series];
        self.targets.on_known_sample(case.scope, stamp, series);
        series.set_senders(step.senders);
        own.interval = step.interval;
        match step.place {
            Place::Covered => {
                self.sources[stamp.source()].counts.covered += 1;
                self.held.settle(link);
            }
            Place::First => own.next = std::mem::replace(&mut series.held, link),
            Place::Second => self.held[series.held].next = link,
        }
        Some((number, step.is_usual))
    }

    /// Remembers what the fast path has just done in this case.
    pub(super) fn keep_step(
        &self,
        steps: &mut Steps,
        case: Case,
        (link, is_usual): (Link, bool),
    ) -> StepNumber {
        if steps.all.len() >= STEPS_MAX {
            return StepNumber::NONE;
        }
        let HeldSample { series, state, interval, .. } = self.held[link];
        let (series, number) = (&self.table[series], StepNumber(steps.all.len() as u16));
        let place = match state {
            State::Settled => Place::Covered,
            _ if series.held == link => Place::First,
            _ => Place::Second,
        };
        steps.slots[case.slot()] = number;
        steps.all.push(Step { case, senders: series.senders(), interval, place, is_usual });
        number
    }
}
