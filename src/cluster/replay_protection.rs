//! Rejects replayed datagrams: anybody can record a sealed datagram and send it again.
//!
//! The membership protocol tolerates old datagrams, because they carry old generations. But each
//! one costs a reply, and other messages may be less tolerant.

use std::collections::VecDeque;

use crate::base::limits::CLUSTER_PROCESSES_MAX;
use crate::wire::seal::Stamp;

/// How far out of order a datagram may arrive and still be accepted.
const WINDOW_DATAGRAMS: u64 = 64;

/// Remembers each sender's recent sequence numbers, to reject datagrams that arrive twice.
#[derive(Debug, Default)]
pub struct ReplayProtection {
    /// One window per sending process, most recently heard last.
    windows: VecDeque<SenderWindow>,
}

/// A sliding window over the sequence numbers received from one process.
#[derive(Clone, Copy, Debug)]
struct SenderWindow {
    /// The sending process's random ID.
    process: u64,
    /// The highest sequence number received.
    newest: u64,
    /// Bit `n` is set if the datagram with sequence number `newest - n` has been received.
    seen: u64,
}

impl ReplayProtection {
    /// Records the stamp and returns whether it is new. A stamp older than the window counts as a
    /// replay.
    pub fn is_new(&mut self, stamp: Stamp) -> bool {
        let place = self.windows.iter().position(|known| known.process == stamp.process);
        let known = place.and_then(|place| self.windows.remove(place));
        let new = SenderWindow { process: stamp.process, newest: stamp.sequence, seen: 0 };
        let mut known = known.unwrap_or(new);
        let is_new = known.accept(stamp.sequence);
        if self.windows.len() >= CLUSTER_PROCESSES_MAX {
            self.windows.pop_front();
        }
        self.windows.push_back(known);
        is_new
    }
}

impl SenderWindow {
    fn accept(&mut self, sequence: u64) -> bool {
        if sequence > self.newest {
            let step = sequence - self.newest;
            self.seen = if step < WINDOW_DATAGRAMS { self.seen << step } else { 0 };
            self.newest = sequence;
        }
        let age = self.newest - sequence;
        if age >= WINDOW_DATAGRAMS || self.seen & (1 << age) != 0 {
            return false;
        }
        self.seen |= 1 << age;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(replays: &mut ReplayProtection, process: u64, sequences: &[u64]) -> Vec<bool> {
        let stamp = |sequence: &u64| Stamp { process, sequence: *sequence };
        sequences.iter().map(|sequence| replays.is_new(stamp(sequence))).collect()
    }

    #[test]
    fn each_datagram_is_new_once_in_whatever_order_they_come() {
        let mut replays = ReplayProtection::default();
        assert_eq!(taken(&mut replays, 1, &[5, 3, 4, 6]), [true; 4]);
        assert_eq!(taken(&mut replays, 1, &[3, 4, 5, 6]), [false; 4]);
        assert_eq!(taken(&mut replays, 2, &[3, 4, 3]), [true, true, false]);
        assert_eq!(taken(&mut replays, 1, &[69, 6, 7, 5]), [true, false, true, false]);
        assert_eq!(taken(&mut replays, 1, &[u64::MAX, 69, u64::MAX]), [true, false, false]);
    }

    #[test]
    fn those_heard_lately_are_remembered_and_no_more_than_a_bound() {
        let mut replays = ReplayProtection::default();
        for process in 0..10 * CLUSTER_PROCESSES_MAX as u64 {
            assert_eq!(taken(&mut replays, process, &[1]), [true]);
            // Process 0 keeps talking.
            taken(&mut replays, 0, &[process + 2]);
        }
        assert_eq!(replays.windows.len(), CLUSTER_PROCESSES_MAX);
        assert_eq!(taken(&mut replays, 0, &[2]), [false]);
    }
}
