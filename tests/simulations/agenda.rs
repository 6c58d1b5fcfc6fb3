//! Future events in the order of time. Of two at one time, the one that was planned first comes first.

use std::collections::VecDeque;

/// Time, order of planning, and place of the event, in one number that is quick to compare.
type When = u128;

fn when(at: u64, order: u32, place: usize) -> When {
    When::from(at) << 64 | When::from(order) << 32 | place as When
}

pub struct Agenda<H> {
    order: u32,
    /// The next event last. Most new ones come next or nearly so, which makes this quicker than a heap.
    soon: Vec<When>,
    /// Events by their places in `soon`. Places are used again.
    planned: Vec<Option<H>>,
    free: Vec<usize>,
    /// Time limits, most of which are met. Each queue has one length, so it is in order.
    limits: [VecDeque<(When, H)>; 2],
}

impl<H> Default for Agenda<H> {
    fn default() -> Agenda<H> {
        Agenda {
            order: 0,
            soon: Vec::new(),
            planned: Vec::new(),
            free: Vec::new(),
            limits: Default::default(),
        }
    }
}

impl<H> Agenda<H> {
    pub fn plan(&mut self, at: u64, happens: H) {
        self.order += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.planned.push(None);
            self.planned.len() - 1
        });
        self.planned[place] = Some(happens);
        let (new, mut slot) = (when(at, self.order, place), self.soon.len());
        self.soon.push(new);
        while slot > 0 && self.soon[slot - 1] < new {
            self.soon[slot] = self.soon[slot - 1];
            slot -= 1;
        }
        self.soon[slot] = new;
    }

    /// Plans the end of a time limit or an interval. All of a `kind` have the same length.
    pub fn plan_limit(&mut self, kind: usize, at: u64, happens: H) {
        self.order += 1;
        self.limits[kind].push_back((when(at, self.order, 0), happens));
    }

    pub fn next(&mut self) -> Option<(u64, H)> {
        let first = |kind: usize| self.limits[kind].front().map_or(When::MAX, |(when, _)| *when);
        let kind = usize::from(first(1) < first(0));
        if first(kind) < self.soon.last().copied().unwrap_or(When::MAX) {
            return self.limits[kind]
                .pop_front()
                .map(|(when, happens)| ((when >> 64) as u64, happens));
        }
        let next = self.soon.pop()?;
        let place = next as u32 as usize;
        self.free.push(place);
        self.planned[place].take().map(|happens| ((next >> 64) as u64, happens))
    }

    /// Drops the oldest limits of a kind as far as they were met.
    pub fn drop_limits(&mut self, kind: usize, is_met: impl Fn(&H) -> bool) {
        while self.limits[kind].front().is_some_and(|(_, happens)| is_met(happens)) {
            self.limits[kind].pop_front();
        }
    }
}
