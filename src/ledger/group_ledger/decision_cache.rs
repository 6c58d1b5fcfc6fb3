//! Decides once for neighbouring series that are in the same state.
//!
//! While a gap is filled, each sample takes three or four decisions outside the fast path. But the
//! series of one scrape follow each other in a request, and mostly have the same history and held
//! samples from the same requests. Comparing those costs a tenth of a decision.
//!
//! A decision also reads the group's sources, targets and requests. So a cache lasts for one pass over
//! a request, and whoever changes those in a pass clears it. Debug builds check each hit.

use super::GroupLedger;
use super::steps::StepNumber;
use crate::ledger::rule::Next;
use crate::ledger::state::held::HeldSample;
use crate::ledger::state::link::{Link, RequestIndex, SeriesIndex};
use crate::ledger::state::series::{Series, Stored};

/// A pair holds so many samples of a series in a default window. Longer chains take longer to compare
/// than to decide about.
const CHAIN_MAX: usize = 18;

#[derive(Default)]
pub(super) struct DecisionCache {
    /// The last decision about a series' first held sample, and the last about a later one.
    last: [Entry; 2],
    /// The fast path's decision for each [step](super::steps), by its number.
    of_steps: Vec<Option<Next>>,
}

#[derive(Default)]
struct Entry {
    decision: Option<Decision>,
    chain: Vec<(RequestIndex, HeldSample)>,
}

struct Decision {
    series: Series,
    question: Question,
    /// The places in the chain of the first sample in question, and of the one that `next` is about.
    first: usize,
    subject: usize,
    next: Next,
}

/// The inputs of a decision that may differ within a pass, besides the series and its chain.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Question {
    stored: Stored,
    is_per_replica: bool,
    has_refused: bool,
}

impl DecisionCache {
    pub fn clear(&mut self) {
        self.last.iter_mut().for_each(|it| it.decision = None);
        self.of_steps.clear();
    }

    /// Returns the result of `decide`, or what that was for another sample of the same step.
    #[inline(always)]
    pub fn decide_for_step(
        &mut self,
        step: Option<StepNumber>,
        link: Link,
        decide: impl Fn() -> Option<Next>,
    ) -> Option<Next> {
        let number = step.map(|it| usize::from(it.0));
        if let Some(known) = number.and_then(|it| *self.of_steps.get(it)?) {
            debug_assert_eq!(Some(known.about(link)), decide(), "a step has one decision");
            return Some(known.about(link));
        }
        let next = decide();
        if let Some(number) = number {
            self.of_steps.resize(self.of_steps.len().max(number + 1), None);
            self.of_steps[number] = next;
        }
        next
    }

    /// Returns the result of `decide`, or what that was for a series in the same state.
    #[inline(always)]
    pub fn decide(
        &mut self,
        ledger: &GroupLedger,
        index: SeriesIndex,
        (first, stored): (Link, Stored),
        decide: impl Fn() -> Next,
    ) -> Next {
        let (series, held) = (&ledger.table[index], &ledger.held);
        // A late sample depends on the gaps of its own series.
        if !ledger.settings.uses_fast_path
            || ledger.probe == Some(index)
            || stored.is_past(held.stamp(first))
        {
            return decide();
        }
        let question = Question {
            stored,
            is_per_replica: ledger.counters.is_per_replica(index),
            has_refused: ledger.refused > 0,
        };
        let entry = &mut self.last[usize::from(first != series.held)];
        if let Some(next) = entry.find(ledger, series, first, question) {
            debug_assert_eq!(next, decide(), "the cache knows all inputs of a decision");
            return next;
        }
        let next = decide();
        entry.keep(ledger, series, (first, question), next);
        next
    }
}

impl Entry {
    #[inline(always)]
    fn find(
        &self,
        ledger: &GroupLedger,
        series: &Series,
        first: Link,
        question: Question,
    ) -> Option<Next> {
        let known = self
            .decision
            .as_ref()
            .filter(|it| it.series.is_like(series) && it.question == question)?;
        let (mut link, mut subject) = (series.held, Link::NONE);
        for (place, (request, sample)) in self.chain.iter().enumerate() {
            (link.request == *request && (link == first) == (place == known.first)).then_some(())?;
            let own = Some(&ledger.held[link]).filter(|it| it.is_like(sample))?;
            (subject, link) = (if place == known.subject { link } else { subject }, own.next);
        }
        (link == Link::NONE).then(|| known.next.about(subject))
    }

    fn keep(
        &mut self,
        ledger: &GroupLedger,
        series: &Series,
        (first, question): (Link, Question),
        next: Next,
    ) {
        let mut decision =
            Decision { series: series.clone(), question, first: 0, subject: 0, next };
        let (mut link, subject) = (series.held, next.subject().map(|it| it.0));
        self.chain.clear();
        while link != Link::NONE && self.chain.len() < CHAIN_MAX {
            if link == first {
                decision.first = self.chain.len();
            }
            if Some(link) == subject {
                decision.subject = self.chain.len();
            }
            self.chain.push((link.request, ledger.held[link]));
            link = ledger.held[link].next;
        }
        self.decision = (link == Link::NONE).then_some(decision);
    }
}
