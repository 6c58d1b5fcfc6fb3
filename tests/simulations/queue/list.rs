//! The list that the queue is checked against: each request of each source, and its state.

use std::collections::{BTreeMap, BTreeSet};

use highlander::base::out_of_order::OutOfOrder;
use highlander::base::source_key::SourceKey;
use highlander::queue::format::Sequence;

/// A source, and the number of its request.
pub type Id = (u64, u64);

#[derive(Clone, Copy, Debug, Default)]
struct Item {
    /// The time at which the source was answered, in this process or an earlier one.
    acknowledged: Option<u64>,
    /// No power cut may take the request.
    is_safe: bool,
    /// A power cut or a fault took the request, as the setting allows.
    is_excused: bool,
    is_given: bool,
    is_sent: bool,
    /// The time at which the mark covered the request: since then it must not be given again.
    settled: Option<u64>,
    /// The request may lie in the queue twice, so it may be given again.
    may_repeat: bool,
}

/// Requests that an outage may take or repeat.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    pub is_power_cut: bool,
    /// Requests settled after this time may be given again.
    pub repeats_from: Option<u64>,
}

#[derive(Debug, Default)]
pub struct List {
    /// Requests may come in any order, but each only once.
    is_free: bool,
    given_once: BTreeSet<Sequence>,
    items: BTreeMap<Id, Item>,
    /// Requests given out in this process, in order, from the first that was not sent on.
    given: Vec<(Sequence, Id)>,
    last_handed_out: Sequence,
    newest: BTreeMap<u64, u64>,
    pub repeated: u64,
}

impl List {
    pub fn of(out_of_order: OutOfOrder) -> List {
        List { is_free: out_of_order == OutOfOrder::Allowed, ..List::default() }
    }

    pub fn on_offered(&mut self, id: Id) {
        self.items.entry(id).or_default();
    }

    pub fn on_acknowledged(&mut self, id: Id, now: u64, is_safe: bool) {
        let item = self.items.entry(id).or_default();
        item.acknowledged.get_or_insert(now);
        item.is_safe |= is_safe;
    }

    /// The request may be missing from the queue, or lie there twice.
    pub fn on_doubt(&mut self, id: Id) {
        self.items.entry(id).or_default().may_repeat = true;
    }

    /// Everything acknowledged until then is synced.
    pub fn on_synced(&mut self, until: u64) {
        for item in self.items.values_mut().filter(|it| !it.is_excused) {
            item.is_safe |= item.acknowledged.is_some_and(|at| at <= until);
        }
    }

    /// A power cut could take an acknowledged request.
    pub fn has_unsafe(&self) -> bool {
        self.items.values().any(|it| it.acknowledged.is_some() && !it.is_safe)
    }

    /// After a failed sync, the next power cut may take the requests that waited for it.
    pub fn on_sync_failed(&mut self) {
        for item in self.items.values_mut().filter(|it| it.acknowledged.is_some() && !it.is_safe) {
            item.is_excused = true;
        }
    }

    pub fn on_handed_out(
        &mut self,
        sequence: Sequence,
        source: SourceKey,
        id: Id,
    ) -> Result<(), String> {
        if !self.given_once.insert(sequence) {
            return Err(format!("{sequence} is given twice"));
        }
        if sequence <= self.last_handed_out && !self.is_free {
            return Err(format!("out of order: {sequence} after {}", self.last_handed_out));
        }
        self.last_handed_out = sequence;
        let Some(item) = self.items.get_mut(&id) else {
            return Err(format!("{id:?} was never offered"));
        };
        if source.0 != id.0 {
            return Err(format!("{id:?} is given as of {source:?}"));
        }
        let newest = self.newest.entry(id.0).or_default();
        if id.1 < *newest && !self.is_free {
            return Err(format!("of one source, {id:?} is given after {newest}"));
        }
        *newest = id.1;
        if item.settled.is_some() && !item.may_repeat {
            return Err(format!("{id:?} had been sent, and is given again"));
        }
        self.repeated += u64::from(item.is_given);
        item.is_given = true;
        self.given.push((sequence, id));
        Ok(())
    }

    pub fn on_sent(&mut self, id: Id) {
        if let Some(item) = self.items.get_mut(&id) {
            item.is_sent = true;
        }
    }

    /// Settles all requests before the first that was not sent, once the mark has been written.
    ///
    /// Requests that were sent out of turn are settled when their turn is over: up to `mark`.
    pub fn on_settled(&mut self, sent: &dyn Fn(Sequence) -> bool, mark: Sequence, now: u64) {
        if self.is_free {
            let settled = self.given.iter().filter(|(sequence, _)| *sequence <= mark);
            for (_, id) in settled {
                if let Some(item) = self.items.get_mut(id) {
                    item.settled.get_or_insert(now);
                }
            }
            return self.given.retain(|(sequence, _)| *sequence > mark);
        }
        let unsent = self.given.iter().position(|(sequence, _)| !sent(*sequence));
        for (_, id) in self.given.drain(..unsent.unwrap_or(self.given.len())) {
            if let Some(item) = self.items.get_mut(&id) {
                item.settled.get_or_insert(now);
            }
        }
    }

    pub fn on_outage(&mut self, outage: Outage) {
        self.given.clear();
        self.given_once.clear();
        self.last_handed_out = Sequence(0);
        self.newest.clear();
        for item in self.items.values_mut() {
            if outage.is_power_cut && item.acknowledged.is_some() && !item.is_safe {
                item.is_excused = true;
            }
            if let (Some(at), Some(from)) = (item.settled, outage.repeats_from)
                && at >= from
            {
                item.settled = None;
            }
            // Requests that survived a power cut lie on the disk.
            let survived = outage.is_power_cut && !item.is_excused;
            item.is_safe |= item.acknowledged.is_some() && survived;
        }
        for (id, item) in &self.items {
            if item.settled.is_some() && !item.may_repeat {
                let newest = self.newest.entry(id.0).or_default();
                *newest = id.1.max(*newest);
            }
        }
    }

    /// Acknowledged requests that were never sent, although nothing excuses it.
    pub fn lost(&self) -> Vec<Id> {
        let lost = |it: &Item| it.acknowledged.is_some() && !it.is_excused && !it.is_sent;
        self.items.iter().filter(|(_, it)| lost(it)).map(|(id, _)| *id).collect()
    }
}
