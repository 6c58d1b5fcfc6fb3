//! Records that the queue has handed to its sender, and how far all of them have been sent.
//!
//! [`Cursor`] tracks records handed out in order. They may finish in any order, but the mark (the
//! persisted send position) advances only over consecutive sent records. After a crash, everything
//! from the first unsent record on is sent again, so nothing is lost.
//!
//! [`OutOfTurn`] tracks fresh records that overtook a backlog. It is not persisted, which would
//! cost a write and a sync per record. After a restart these records are sent again, and an
//! endpoint that accepts out-of-order samples deduplicates them.

use std::collections::{BTreeMap, VecDeque};

use crate::base::limits::{
    QUEUE_FRESH_BYTES_MAX, QUEUE_FRESH_IN_FLIGHT_MAX, QUEUE_FRESH_RANGES_MAX,
    QUEUE_IN_FLIGHT_BYTES_MAX,
};
use crate::queue::format::Sequence;

/// A queue record that was passed to the sender, and that the send position has not passed yet.
#[derive(Debug)]
struct HandedOutRecord {
    sequence: Sequence,
    segment: Sequence,
    bytes: usize,
    is_sent: bool,
}

/// The queue's send position, and the up to `in_flight_max` records after it that the sender has.
#[derive(Debug)]
pub struct Cursor {
    /// Begins with the first unsent record.
    in_flight: VecDeque<HandedOutRecord>,
    unsent_bytes: usize,
    /// All records up to this one have been sent or dropped.
    sent: Sequence,
    in_flight_max: usize,
}

impl Cursor {
    /// Starts after `sent`, the last record that was sent.
    pub fn new(sent: Sequence, in_flight_max: usize) -> Cursor {
        let in_flight_max = in_flight_max.max(1);
        Cursor { in_flight: VecDeque::new(), unsent_bytes: 0, sent, in_flight_max }
    }

    /// Returns whether another record may be handed to the sender.
    pub fn has_room(&self) -> bool {
        self.in_flight.len() < self.in_flight_max && self.unsent_bytes < QUEUE_IN_FLIGHT_BYTES_MAX
    }

    /// Returns whether at least half of the room is free, so that reading more is worth a wake-up.
    pub fn is_at_most_half_full(&self) -> bool {
        self.in_flight.len() <= self.in_flight_max / 2
            && self.unsent_bytes <= QUEUE_IN_FLIGHT_BYTES_MAX / 2
    }

    /// Starts tracking a record that was handed to the sender. Records must come in order.
    pub fn on_handed_out(&mut self, sequence: Sequence, segment: Sequence, bytes: usize) {
        let last = self.in_flight.back().map_or(self.sent, |record| record.sequence);
        assert!(sequence > last, "records are given in order: {sequence} after {last}");
        self.in_flight.push_back(HandedOutRecord { sequence, segment, bytes, is_sent: false });
        self.unsent_bytes += bytes;
    }

    /// Marks a record as sent, or as dropped for good. Unknown and already dropped records are
    /// ignored.
    pub fn on_sent(&mut self, sequence: Sequence) {
        let Ok(place) = self.in_flight.binary_search_by_key(&sequence, |record| record.sequence)
        else {
            return;
        };
        let record = &mut self.in_flight[place];
        if !record.is_sent {
            record.is_sent = true;
            self.unsent_bytes -= record.bytes;
        }
        self.advance();
    }

    /// Drops all records up to `sequence`. Requests already in flight may still arrive.
    pub fn on_dropped(&mut self, sequence: Sequence) {
        for record in self.in_flight.iter_mut().filter(|it| it.sequence <= sequence && !it.is_sent)
        {
            record.is_sent = true;
            self.unsent_bytes -= record.bytes;
        }
        self.advance();
        self.sent = self.sent.max(sequence);
    }

    /// Moves the send position past the leading records that have been sent.
    fn advance(&mut self) {
        while let Some(record) = self.in_flight.pop_front_if(|record| record.is_sent) {
            self.sent = record.sequence;
        }
    }

    /// Returns the record up to which all have been sent or dropped.
    pub fn sent(&self) -> Sequence {
        self.sent
    }

    /// Counts the records from `first` to `last` that were handed to the sender and are not sent
    /// yet.
    pub fn unsent_among(&self, first: Sequence, last: Sequence) -> u64 {
        let among = |record: &&HandedOutRecord| {
            (first..=last).contains(&record.sequence) && !record.is_sent
        };
        self.in_flight.iter().filter(among).count() as u64
    }

    /// Returns the newest record that was handed to the sender in queue order.
    pub fn last_handed_out(&self) -> Sequence {
        self.in_flight.back().map_or(self.sent, |record| record.sequence)
    }

    /// Returns the segment of the first unsent record, if any is in flight.
    pub fn segment(&self) -> Option<Sequence> {
        self.in_flight.front().map(|record| record.segment)
    }
}

/// State of a record when the reader reaches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendState {
    Unsent,
    InFlight,
    Sent,
}

/// A new record that is being sent ahead of the queue's backlog.
#[derive(Debug)]
struct EarlyRecord {
    bytes: usize,
    /// The reader has reached this record, so the cursor tracks it too.
    is_in_cursor: bool,
}

/// Tracks new ("fresh") records that overtake the backlog, so that the reader does not send them
/// again when it reaches them.
#[derive(Debug, Default)]
pub struct OutOfTurn {
    in_flight: BTreeMap<Sequence, EarlyRecord>,
    in_flight_bytes: usize,
    /// First and last record of each run of consecutive sent records.
    sent_ranges: BTreeMap<Sequence, Sequence>,
}

impl OutOfTurn {
    /// Returns whether another record may overtake the backlog.
    pub fn has_room(&self) -> bool {
        self.in_flight.len() < QUEUE_FRESH_IN_FLIGHT_MAX
            && self.in_flight_bytes < QUEUE_FRESH_BYTES_MAX
    }

    /// Starts tracking a record that was handed to the sender ahead of the backlog.
    pub fn on_handed_out(&mut self, sequence: Sequence, bytes: usize) {
        if self.in_flight.insert(sequence, EarlyRecord { bytes, is_in_cursor: false }).is_none() {
            self.in_flight_bytes += bytes;
        }
    }

    /// Marks a record as sent. Returns `false` if the caller has to mark it in the cursor instead.
    pub fn on_sent(&mut self, sequence: Sequence) -> bool {
        let Some(record) = self.in_flight.remove(&sequence) else { return false };
        self.in_flight_bytes -= record.bytes;
        if !record.is_in_cursor {
            self.remember_sent(sequence);
        }
        !record.is_in_cursor
    }

    /// Adds a record to `sent_ranges`, merging it with adjacent ranges.
    fn remember_sent(&mut self, sequence: Sequence) {
        let end = self.sent_ranges.remove(&sequence.next()).unwrap_or(sequence);
        let before = self.sent_ranges.range(..sequence).next_back();
        let first = match before {
            Some((first, last)) if last.next() == sequence => *first,
            _ => sequence,
        };
        // At the limit no new range is added, and the record is later sent a second time.
        if first != sequence || self.sent_ranges.len() < QUEUE_FRESH_RANGES_MAX {
            self.sent_ranges.insert(first, end);
        }
    }

    /// Counts the records from `first` to `last` that were sent before the reader reached them.
    pub fn sent_among(&self, first: Sequence, last: Sequence) -> u64 {
        let rows = self.sent_ranges.range(..=last);
        rows.map(|(from, to)| (last.0.min(to.0) + 1).saturating_sub(first.0.max(from.0))).sum()
    }

    /// Reports that the reader has reached this record.
    pub fn on_reader_reached(&mut self, sequence: Sequence) -> SendState {
        if let Some(record) = self.in_flight.get_mut(&sequence) {
            record.is_in_cursor = true;
            return SendState::InFlight;
        }
        self.forget(sequence);
        let row = self.sent_ranges.first_key_value();
        let is_sent = row.is_some_and(|(first, _)| *first <= sequence);
        if is_sent { SendState::Sent } else { SendState::Unsent }
    }

    /// Forgets everything before `sequence`.
    pub fn forget(&mut self, sequence: Sequence) {
        while let Some(row) = self.sent_ranges.first_entry()
            && *row.get() < sequence
        {
            row.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(count: u64) -> Cursor {
        let mut cursor = Cursor::new(Sequence(10), 4);
        for number in 11..11 + count {
            cursor.on_handed_out(Sequence(number), Sequence(1), 100);
        }
        cursor
    }

    #[test]
    fn the_mark_does_not_move_over_a_hole() {
        let mut cursor = cursor(3);
        cursor.on_sent(Sequence(13));
        cursor.on_sent(Sequence(12));
        assert_eq!((cursor.sent(), cursor.last_handed_out()), (Sequence(10), Sequence(13)));
        assert_eq!(cursor.segment(), Some(Sequence(1)));
        cursor.on_sent(Sequence(11));
        assert_eq!((cursor.sent(), cursor.segment()), (Sequence(13), None));
    }

    #[test]
    fn no_more_are_given_out_than_are_to_be_repeated_after_a_crash() {
        let mut cursor = cursor(4);
        assert!(!cursor.has_room());
        for number in [12, 13, 14] {
            cursor.on_sent(Sequence(number));
        }
        assert!(!cursor.has_room(), "the first holds the mark");
        cursor.on_sent(Sequence(11));
        cursor.on_handed_out(Sequence(15), Sequence(1), QUEUE_IN_FLIGHT_BYTES_MAX);
        assert!(!cursor.has_room(), "a large one is out");
        cursor.on_sent(Sequence(15));
        assert!(cursor.has_room());
    }

    #[test]
    fn there_is_much_room_when_half_of_it_has_been_sent() {
        let mut cursor = cursor(4);
        cursor.on_sent(Sequence(11));
        assert!(cursor.has_room() && !cursor.is_at_most_half_full());
        cursor.on_sent(Sequence(12));
        assert!(cursor.is_at_most_half_full());
        cursor.on_handed_out(Sequence(15), Sequence(1), QUEUE_IN_FLIGHT_BYTES_MAX);
        cursor.on_sent(Sequence(13));
        assert!(!cursor.is_at_most_half_full(), "a large one is out");
    }

    #[test]
    fn what_is_dropped_or_said_twice_counts_once() {
        let mut cursor = cursor(3);
        cursor.on_sent(Sequence(12));
        cursor.on_sent(Sequence(12));
        cursor.on_sent(Sequence(99));
        let among = |first, last| cursor.unsent_among(Sequence(first), Sequence(last));
        assert_eq!([among(1, 99), among(12, 13), among(11, 12), among(12, 12)], [2, 1, 1, 0]);
        cursor.on_dropped(Sequence(12));
        assert_eq!(cursor.sent(), Sequence(12));
        cursor.on_sent(Sequence(11));
        cursor.on_sent(Sequence(13));
        assert_eq!((cursor.sent(), cursor.unsent_bytes), (Sequence(13), 0));
        cursor.on_dropped(Sequence(20));
        assert_eq!(cursor.last_handed_out(), Sequence(20));
    }

    fn turns(ahead: &mut OutOfTurn, range: std::ops::Range<u64>) -> Vec<SendState> {
        range.map(|number| ahead.on_reader_reached(Sequence(number))).collect()
    }

    #[test]
    fn what_was_sent_before_its_turn_is_known_then() {
        use SendState::*;
        let mut ahead = OutOfTurn::default();
        for number in [7, 5, 6, 9, 8, 3, 12] {
            ahead.on_handed_out(Sequence(number), 10);
        }
        for number in [7, 5, 6, 9, 3] {
            assert!(ahead.on_sent(Sequence(number)));
        }
        assert_eq!(ahead.sent_ranges.len(), 3);
        let among = |first, last| ahead.sent_among(Sequence(first), Sequence(last));
        assert_eq!([among(1, 12), among(4, 6), among(6, 6), among(8, 8)], [5, 2, 1, 0]);
        assert_eq!(
            turns(&mut ahead, 2..10),
            [Unsent, Sent, Unsent, Sent, Sent, Sent, InFlight, Sent]
        );
        assert!(!ahead.on_sent(Sequence(8)), "the cursor knows of it");
        assert!(!ahead.on_sent(Sequence(1)), "it never was one of these");
        assert_eq!(turns(&mut ahead, 10..13), [Unsent, Unsent, InFlight]);
        assert_eq!((ahead.sent_ranges.len(), ahead.in_flight_bytes), (0, 10));
    }

    #[test]
    fn rows_grow_together_and_there_are_not_too_many() {
        let mut ahead = OutOfTurn::default();
        let mut send = |number| {
            ahead.on_handed_out(Sequence(number), 1);
            assert!(ahead.on_sent(Sequence(number)));
            ahead.sent_ranges.len()
        };
        assert_eq!([1, 3, 2, 5, 4].map(&mut send), [1, 2, 1, 2, 1]);
        for number in 0..QUEUE_FRESH_RANGES_MAX as u64 + 9 {
            assert!(send(10 + 2 * number) <= QUEUE_FRESH_RANGES_MAX);
        }
    }

    #[test]
    fn no_more_is_out_than_there_is_room_for() {
        let mut ahead = OutOfTurn::default();
        for number in 0..QUEUE_FRESH_IN_FLIGHT_MAX as u64 {
            assert!(ahead.has_room());
            ahead.on_handed_out(Sequence(number), 1);
        }
        assert!(!ahead.has_room() && ahead.on_sent(Sequence(0)) && ahead.has_room());
        ahead.on_handed_out(Sequence(0), QUEUE_FRESH_BYTES_MAX);
        assert!(ahead.on_sent(Sequence(1)) && !ahead.has_room());
    }
}
