//! Predicts the table entry of a request's next series, given entries in the order of an earlier
//! scrape.
//!
//! A scrape repeats that order, but not exactly. Prometheus omits a cAdvisor sample whose timestamp
//! has not changed, so each scrape lacks some series, and those that the first scrape lacked form a
//! second run of entries. A guess costs a comparison in a cache line that is already loaded. An
//! index look-up costs a cache miss, and would be needed for every fifth sample.

/// Entries that a guess may skip.
const SKIPPED_MAX: usize = 3;

#[derive(Clone, Copy, Debug, Default)]
pub struct EntryPredictor {
    /// The index after the last series found (`next`), and the same for the previous run (`left`).
    next: usize,
    left: usize,
}

impl EntryPredictor {
    /// Tries the likely indices. `look` returns the entry at an index if it is the wanted one.
    #[inline(always)]
    pub fn guess<T>(&mut self, look: impl Fn(usize) -> Option<T>) -> Option<T> {
        let Some(found) = look(self.next) else { return self.guess_nearby(look) };
        self.next += 1;
        Some(found)
    }

    #[inline(never)]
    fn guess_nearby<T>(&mut self, look: impl Fn(usize) -> Option<T>) -> Option<T> {
        let first = |from: usize, skipped: usize| {
            (from + skipped..=from + SKIPPED_MAX).find_map(|place| Some((place, look(place)?)))
        };
        if let Some((place, found)) = first(self.next, 1) {
            self.next = place + 1;
            return Some(found);
        }
        let (place, found) = first(self.left, 0)?;
        self.on_found(place);
        Some(found)
    }

    /// Records that the series was found at this index, in another run.
    pub fn on_found(&mut self, place: usize) {
        (self.left, self.next) = (self.next, place + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_series_of_each_run_needs_the_index() {
        let (mut trail, mut asked) = (EntryPredictor::default(), Vec::new());
        for place in [100, 101, 103, 500, 104, 108, 502, 503, 109, 900] {
            if trail.guess(|it| (it == place).then_some(())).is_none() {
                trail.on_found(place);
                asked.push(place);
            }
        }
        assert_eq!(asked, [100, 500, 900]);
    }
}
