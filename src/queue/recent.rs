//! Bodies that were stored lately, so that a repeated request is not stored twice.
//!
//! A request goes to several endpoints and is answered when all have it. If one fails, the source
//! sends the request to all of them again. So a body is remembered, even after it was sent, until
//! all endpoints have it. A restart forgets everything.

use std::collections::{HashMap, VecDeque};

use crate::base::limits::QUEUE_RECENT_BODIES_MAX;
use crate::base::source_key::SourceKey;
use crate::queue::format::Sequence;

/// The key of a request's group, and the request's hash.
type BodyKey = (SourceKey, u128);

/// Remembers recently stored requests, so that a sender's retry is not queued twice.
#[derive(Debug, Default)]
pub struct RecentBodies {
    /// The record in which each remembered request was stored.
    places: HashMap<BodyKey, Sequence>,
    /// The entries from oldest to newest, for eviction. May include forgotten ones.
    order: VecDeque<(BodyKey, Sequence)>,
}

impl RecentBodies {
    pub fn on_stored(&mut self, source: SourceKey, hash: u128, sequence: Sequence) {
        self.places.insert((source, hash), sequence);
        self.order.push_back(((source, hash), sequence));
        while self.places.len() > QUEUE_RECENT_BODIES_MAX
            && let Some((key, sequence)) = self.order.pop_front()
        {
            self.forget(key, sequence);
        }
        if self.order.len() > 2 * QUEUE_RECENT_BODIES_MAX {
            let places = &self.places;
            self.order.retain(|(key, sequence)| places.get(key) == Some(sequence));
        }
    }

    /// Forgets a body that all endpoints have. If it arrives again, that is no retry: Prometheus
    /// resends the same metadata every minute.
    pub fn on_stored_everywhere(&mut self, source: SourceKey, hash: u128) {
        self.places.remove(&(source, hash));
    }

    /// Forgets all records up to `sequence`: they were dropped before they were sent.
    pub fn on_dropped(&mut self, sequence: Sequence) {
        while let Some((key, place)) = self.order.front().copied()
            && place <= sequence
        {
            self.order.pop_front();
            self.forget(key, place);
        }
    }

    /// Forgets all records from `sequence` on: their write has failed.
    pub fn on_undone(&mut self, sequence: Sequence) {
        while let Some((key, place)) = self.order.back().copied()
            && place >= sequence
        {
            self.order.pop_back();
            self.forget(key, place);
        }
    }

    fn forget(&mut self, key: BodyKey, sequence: Sequence) {
        // The body may have been stored again since.
        if self.places.get(&key) == Some(&sequence) {
            self.places.remove(&key);
        }
    }

    /// Returns the record that holds this body, or held it.
    pub fn sequence_of(&self, source: SourceKey, hash: u128) -> Option<Sequence> {
        self.places.get(&(source, hash)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SourceKey = SourceKey(1);

    #[test]
    fn a_body_is_known_for_its_source_only() {
        let mut recent = RecentBodies::default();
        recent.on_stored(A, 7, Sequence(3));
        assert_eq!(recent.sequence_of(A, 7), Some(Sequence(3)));
        assert_eq!(recent.sequence_of(SourceKey(2), 7), None);
        assert_eq!(recent.sequence_of(A, 8), None);
    }

    #[test]
    fn what_was_dropped_or_not_stored_after_all_is_not_known() {
        let mut recent = RecentBodies::default();
        for number in 1..=5 {
            recent.on_stored(A, u128::from(number), Sequence(number));
        }
        recent.on_dropped(Sequence(2));
        recent.on_undone(Sequence(5));
        let known: Vec<u128> = (1..=5).filter(|it| recent.sequence_of(A, *it).is_some()).collect();
        assert_eq!(known, [3, 4]);
    }

    #[test]
    fn what_all_have_is_forgotten_and_leaves_room_for_what_they_have_not() {
        let mut recent = RecentBodies::default();
        recent.on_stored(A, 0, Sequence(1));
        for number in 2..=4 * QUEUE_RECENT_BODIES_MAX as u64 {
            recent.on_stored(A, 7, Sequence(number));
            recent.on_stored_everywhere(A, 7);
            assert_eq!(recent.sequence_of(A, 7), None);
        }
        assert_eq!(recent.sequence_of(A, 0), Some(Sequence(1)));
        assert!(recent.order.len() <= 2 * QUEUE_RECENT_BODIES_MAX, "{}", recent.order.len());
        // An undone record leaves nothing behind either.
        recent.on_stored(A, 7, Sequence(1 << 40));
        recent.on_undone(Sequence(1 << 40));
        assert_eq!(recent.sequence_of(A, 7), None);
    }

    #[test]
    fn no_more_are_remembered_than_there_is_room_for() {
        let mut recent = RecentBodies::default();
        let count = QUEUE_RECENT_BODIES_MAX as u64 + 10;
        for number in 1..=count {
            recent.on_stored(A, u128::from(number), Sequence(number));
        }
        assert_eq!(
            (recent.places.len(), recent.order.len()),
            (QUEUE_RECENT_BODIES_MAX, QUEUE_RECENT_BODIES_MAX)
        );
        assert_eq!(recent.sequence_of(A, 10), None);
        assert_eq!(recent.sequence_of(A, 11), Some(Sequence(11)));
    }
}
