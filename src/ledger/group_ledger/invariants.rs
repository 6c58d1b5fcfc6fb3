//! Invariants that hold between calls to a ledger. Debug builds, simulations and fuzzers check them.

use std::collections::{BTreeMap, BTreeSet};

use super::GroupLedger;
use crate::ledger::state::held::State;
use crate::ledger::state::link::SeriesIndex;

impl GroupLedger {
    /// Panics if the held samples, their series and the counts disagree. Visits each held sample.
    pub fn assert_invariants(&self) {
        let (mut unsettled, mut refused) = (0, 0);
        let (mut series, mut requests) = (BTreeSet::new(), BTreeMap::new());
        for (_, request) in self.held.iter() {
            *requests.entry(request.source).or_insert(0) += 1;
            for sample in request.samples.iter().filter(|it| it.state != State::Settled) {
                series.insert(sample.series);
                unsettled += 1;
                refused += usize::from(sample.state.is_refused());
            }
        }
        assert_eq!(refused, self.refused, "each refused sample is counted");
        let linked: usize = series.into_iter().map(|it| self.assert_chain(it)).sum();
        assert_eq!(linked, unsettled, "each sample that has not ended is linked in its series");
        for (source, count) in requests {
            assert!(count <= self.sources[source].held_requests, "a held request keeps its slot");
        }
    }

    /// Checks a series' chain of held samples, and returns its length.
    fn assert_chain(&self, index: SeriesIndex) -> usize {
        let series = &self.table[index];
        // Unlike `HeldRequests::chain`, this does not add to `work_done`.
        let links = std::iter::successors(series.held.some(), |link| self.held[*link].next.some());
        let samples = Vec::from_iter(links.map(|link| self.held[link]));
        assert!(samples.is_sorted_by_key(|it| it.time), "a series holds its samples in order");
        for sample in &samples {
            assert_eq!(sample.series, index, "a chain has the samples of one series");
            match sample.state {
                State::Waiting => {}
                State::InFlight => {
                    assert!(series.flight.is_in_flight(), "nothing overtakes a batch")
                }
                State::Refused(_) => {
                    assert!(series.flight.has_refused(), "a refused sample goes first")
                }
                State::Settled => panic!("a sample that has ended is still linked"),
            }
        }
        samples.len()
    }
}
