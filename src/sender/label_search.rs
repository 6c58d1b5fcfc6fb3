//! Decides when a connection's bodies need no full search for the default replica labels.
//!
//! A lone sender's bodies are forwarded without being decoded, and a follower relays them so. A search
//! of each body would multiply that cost, for labels that the sender does not have. An external label is
//! on every series. So once a connection has sent none for a while, a look at the start of each body
//! is enough to notice a server that has been given one.
//!
//! # Limits
//!
//! An agent may begin to mix a labelled server's series into its requests. They keep their label until
//! one of them is near the start of a body, or for a minute at most. Labels that the operator has listed
//! are always searched for in full.

use crate::base::time::Millis;

/// An agent has passed on a scrape of each of its servers within a usual scrape interval.
const SEARCHED_FOR: Millis = Millis(30_000);
/// Afterwards one body is searched this often.
const SEARCHED_EVERY: Millis = Millis(60_000);

/// The result of searching a connection's bodies for replica labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabelSearch {
    NotBegun,
    NoneFound { first: Millis, last: Millis },
    Found,
}

impl LabelSearch {
    /// Records a body that has series, none of them with a replica label.
    pub fn on_unlabelled(&mut self, now: Millis) {
        match self {
            LabelSearch::NotBegun => *self = LabelSearch::NoneFound { first: now, last: now },
            LabelSearch::NoneFound { last, .. } => *last = now,
            LabelSearch::Found => {}
        }
    }

    /// Returns whether the next body must be searched in full.
    pub fn is_due(self, now: Millis) -> bool {
        let LabelSearch::NoneFound { first, last } = self else { return true };
        last.since(first) < SEARCHED_FOR || now.since(last) >= SEARCHED_EVERY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which a body is searched, if an unlabelled one comes every 10 s.
    fn searched_at(mut search: LabelSearch) -> Vec<u64> {
        let mut searched = Vec::new();
        for second in (0..=160).step_by(10) {
            if search.is_due(Millis(1000 * second)) {
                search.on_unlabelled(Millis(1000 * second));
                searched.push(second);
            }
        }
        searched
    }

    #[test]
    fn a_sender_without_labels_is_searched_for_half_a_minute_and_then_once_a_minute() {
        assert_eq!(searched_at(LabelSearch::NotBegun), [0, 10, 20, 30, 90, 150]);
    }

    #[test]
    fn a_connection_that_has_had_a_label_is_always_searched() {
        assert_eq!(searched_at(LabelSearch::Found), Vec::from_iter((0..=160).step_by(10)));
    }
}
