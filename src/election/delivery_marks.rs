//! Delivery times of one group, shared by all cores: up to where its data is delivered, and what
//! may be released.
//!
//! Each core writes its low mark to a cache line of its own. The ticker puts them together once a
//! beat and publishes what follows. Times are wall-clock milliseconds; each number stands alone.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use crossbeam::utils::CachePadded;

use crate::base::limits::{LOW_MARK_SLACK, LOW_MARK_SPAN_MAX, LOW_MARK_SPAN_MIN};
use crate::base::time::{Millis, Nanos, UnixMillis};
use crate::election::delivered_bounds::DeliveredBounds;

#[derive(Debug)]
pub struct DeliveryMarks {
    cores: Box<[CachePadded<CoreMarks>]>,
    /// Time that a core looks back for its low mark.
    low_mark_span: AtomicU64,
    /// `i64::MIN`: not known.
    low_mark: AtomicI64,
    /// Requests that arrived before this may be released.
    release_before: AtomicI64,
    /// Older samples have been delivered, and may have been released.
    floor: AtomicI64,
    /// Older held samples have been delivered by another node.
    held_floor: AtomicI64,
    /// Newest time, by the wall clock, of delivered requests that were released before they were
    /// covered.
    unlisted_floor: AtomicI64,
    /// `unlisted_floor` as an order of arrival.
    dropped_until: AtomicU64,
    /// `u64::MAX`: all of `--hold-window`.
    needed_window: AtomicU64,
    /// Requests that arrived before this may leave the memory, though their window is not over.
    unneeded_before: AtomicI64,
    is_surveyed: AtomicBool,
    has_passed_survey: AtomicBool,
}

/// One core's view of the group.
#[derive(Debug)]
struct CoreMarks {
    /// `i64::MAX`: none.
    low_mark: AtomicI64,
    /// Held and delivered requests, indexed by [`KeptKind`].
    kept: [KeptAmount; 2],
}

#[derive(Debug)]
struct KeptAmount {
    bytes: AtomicU64,
    /// Arrival of the oldest request, `u64::MAX` if there is none.
    since: AtomicU64,
}

/// Size and age of kept requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeptExtent {
    /// Bytes as allocated.
    pub bytes: usize,
    /// Arrival of the oldest request.
    pub since: Option<Nanos>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptKind {
    /// Requests of standbys.
    Held,
    /// Requests of the promoted source.
    Delivered,
}

// Relaxed everywhere: each number stands alone, and a core that sees it a beat late keeps more for
// a beat.
impl DeliveryMarks {
    pub fn new(cores: usize) -> DeliveryMarks {
        let nothing = || KeptAmount { bytes: AtomicU64::new(0), since: AtomicU64::new(u64::MAX) };
        let low = || AtomicI64::new(i64::MAX);
        let none = || CachePadded::new(CoreMarks { low_mark: low(), kept: [nothing(), nothing()] });
        DeliveryMarks {
            cores: (0..cores).map(|_| none()).collect(),
            low_mark_span: AtomicU64::new(LOW_MARK_SPAN_MIN.0),
            low_mark: AtomicI64::new(i64::MIN),
            release_before: AtomicI64::new(i64::MIN),
            floor: AtomicI64::new(i64::MIN),
            held_floor: AtomicI64::new(i64::MIN),
            unlisted_floor: AtomicI64::new(i64::MIN),
            dropped_until: AtomicU64::new(0),
            needed_window: AtomicU64::new(u64::MAX),
            unneeded_before: AtomicI64::new(i64::MIN),
            is_surveyed: AtomicBool::new(false),
            has_passed_survey: AtomicBool::new(false),
        }
    }

    pub fn set_core_low_mark(&self, core: usize, low: Option<UnixMillis>) {
        self.cores[core].low_mark.store(low.map_or(i64::MAX, |low| low.0), Ordering::Relaxed);
    }

    /// The lowest mark of all cores.
    pub fn cores_low_mark(&self) -> Option<UnixMillis> {
        let lows = self.cores.iter().map(|core| core.low_mark.load(Ordering::Relaxed));
        lows.min().filter(|low| *low != i64::MAX).map(UnixMillis)
    }

    /// To be called at every beat.
    pub fn set_kept(&self, core: usize, kind: KeptKind, extent: KeptExtent) {
        let KeptAmount { bytes, since } = &self.cores[core].kept[kind as usize];
        bytes.store(extent.bytes as u64, Ordering::Relaxed);
        since.store(extent.since.map_or(u64::MAX, |since| since.0), Ordering::Relaxed);
    }

    /// The sum over all cores.
    pub fn kept(&self, kind: KeptKind) -> KeptExtent {
        let all = || self.cores.iter().map(|core| &core.kept[kind as usize]);
        let bytes: u64 = all().map(|it| it.bytes.load(Ordering::Relaxed)).sum();
        let since = all().map(|it| it.since.load(Ordering::Relaxed)).min();
        let since = since.filter(|since| *since != u64::MAX).map(Nanos);
        KeptExtent { bytes: bytes as usize, since }
    }

    pub fn low_mark_span(&self) -> Millis {
        Millis(self.low_mark_span.load(Ordering::Relaxed))
    }

    pub fn set_low_mark_span(&self, span: Millis) {
        self.low_mark_span.store(span.0, Ordering::Relaxed);
    }

    /// The low mark of the promoted source, as the ticker last knew it.
    pub fn low_mark(&self) -> Option<UnixMillis> {
        let low = self.low_mark.load(Ordering::Relaxed);
        (low != i64::MIN).then_some(UnixMillis(low))
    }

    pub fn set_low_mark(&self, low: Option<UnixMillis>) {
        self.low_mark.store(low.map_or(i64::MIN, |low| low.0), Ordering::Relaxed);
    }

    /// The part of `--hold-window` that a failover needs, if that is known.
    pub fn needed_window(&self) -> Option<Millis> {
        Some(self.needed_window.load(Ordering::Relaxed)).filter(|it| *it != u64::MAX).map(Millis)
    }

    /// The floor stays: a series that is written late goes on from its own last sample.
    pub fn raise_unneeded(&self, mark: UnixMillis) {
        self.unneeded_before.fetch_max(mark.0, Ordering::Relaxed);
    }

    /// Like [`DeliveryMarks::release_before`], for the memory. Files keep the whole window: the next process does not
    /// know the scrape intervals.
    pub fn unneeded_before(&self) -> UnixMillis {
        UnixMillis(self.unneeded_before.load(Ordering::Relaxed)).max(self.release_before())
    }

    /// A request could not be given to the survey.
    pub fn on_passed_survey(&self) {
        self.has_passed_survey.store(true, Ordering::Relaxed);
    }

    pub fn take_passed_survey(&self) -> bool {
        self.has_passed_survey.swap(false, Ordering::Relaxed)
    }

    /// True while delivered requests are read to learn the needed window.
    pub fn is_surveyed(&self) -> bool {
        self.is_surveyed.load(Ordering::Relaxed)
    }

    pub fn set_needed_window(&self, window: Option<Millis>, is_surveyed: bool) {
        self.needed_window.store(window.map_or(u64::MAX, |it| it.0), Ordering::Relaxed);
        self.is_surveyed.store(is_surveyed, Ordering::Relaxed);
    }

    pub fn release_before(&self) -> UnixMillis {
        UnixMillis(self.release_before.load(Ordering::Relaxed))
    }

    /// Only ever raises the mark.
    pub fn raise_release(&self, mark: UnixMillis) {
        self.release_before.fetch_max(mark.0, Ordering::Relaxed);
        self.floor.fetch_max(mark.0, Ordering::Relaxed);
    }

    /// Raises the mark for requests that are held for another leader, where memory is short. The
    /// floor stays: it counts for live requests too.
    pub fn raise_release_held(&self, mark: UnixMillis) {
        self.release_before.fetch_max(mark.0, Ordering::Relaxed);
    }

    /// Only ever raises the floor.
    pub fn raise_held_floor(&self, mark: UnixMillis) {
        self.held_floor.fetch_max(mark.0, Ordering::Relaxed);
    }

    /// Held samples that are older are of no use to another process. A slow scrape bears the time of its begin.
    pub fn delivered_before(&self) -> UnixMillis {
        let DeliveredBounds { floor, held_floor, .. } = self.bounds();
        self.low_mark().map_or(floor, |low| low.before(LOW_MARK_SLACK)).max(held_floor)
    }

    pub fn bounds(&self) -> DeliveredBounds {
        let of = |mark: &AtomicI64| UnixMillis(mark.load(Ordering::Relaxed));
        let dropped = Nanos(self.dropped_until.load(Ordering::Relaxed));
        DeliveredBounds {
            floor: of(&self.floor),
            held_floor: of(&self.held_floor),
            unlisted_floor: of(&self.unlisted_floor).max(of(&self.unneeded_before)),
            dropped_until: dropped,
        }
    }

    /// Requests delivered before `dropped` were released without being covered; that moment is
    /// `reach` by the wall clock. From now on only newer samples can be told apart.
    pub fn on_dropped(&self, dropped: Nanos, reach: UnixMillis) {
        self.unlisted_floor.fetch_max(reach.0, Ordering::Relaxed);
        self.dropped_until.fetch_max(dropped.0, Ordering::Relaxed);
    }

    /// True if a standby's samples can be compared with what was delivered. After a while they
    /// count as comparable in any case: a source whose bodies can't be read never gets a low mark.
    pub fn can_tell_apart(&self, now: UnixMillis) -> bool {
        let reach = UnixMillis(self.unlisted_floor.load(Ordering::Relaxed));
        reach == UnixMillis::MIN
            || self.low_mark.load(Ordering::Relaxed) >= reach.0
            || now >= reach.after(LOW_MARK_SPAN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_low_mark_is_that_of_the_core_that_is_furthest_behind() {
        let marks = DeliveryMarks::new(3);
        assert_eq!(marks.cores_low_mark(), None);
        marks.set_core_low_mark(1, Some(UnixMillis(70)));
        marks.set_core_low_mark(2, Some(UnixMillis(50)));
        assert_eq!(marks.cores_low_mark(), Some(UnixMillis(50)));
        marks.set_core_low_mark(2, None);
        assert_eq!(marks.cores_low_mark(), Some(UnixMillis(70)));
    }

    #[test]
    fn what_the_cores_keep_is_added_up_and_as_old_as_the_oldest_of_it() {
        let marks = DeliveryMarks::new(2);
        assert_eq!(marks.kept(KeptKind::Held), KeptExtent::default());
        let extent = |bytes, since| KeptExtent { bytes, since: Some(Nanos(since)) };
        marks.set_kept(0, KeptKind::Held, extent(5, 70));
        marks.set_kept(1, KeptKind::Held, extent(7, 50));
        assert_eq!(marks.kept(KeptKind::Held), extent(12, 50));
        assert_eq!(marks.kept(KeptKind::Delivered), KeptExtent::default());
        marks.set_kept(1, KeptKind::Held, KeptExtent::default());
        assert_eq!(marks.kept(KeptKind::Held), extent(5, 70));
    }

    const NOW: UnixMillis = UnixMillis(1000);

    #[test]
    fn after_something_was_dropped_nothing_can_be_told_apart_until_the_low_mark_is_there() {
        let marks = DeliveryMarks::new(1);
        assert!(marks.can_tell_apart(NOW));
        marks.on_dropped(Nanos(1), UnixMillis(100));
        assert!(!marks.can_tell_apart(NOW));
        marks.set_low_mark(Some(UnixMillis(99)));
        assert!(!marks.can_tell_apart(NOW));
        marks.set_low_mark(Some(UnixMillis(100)));
        assert!(marks.can_tell_apart(NOW));
        assert_eq!(marks.bounds().unlisted_floor, UnixMillis(100));
        marks.set_low_mark(None);
        assert!(marks.can_tell_apart(NOW.after(LOW_MARK_SPAN_MAX)));
        marks.raise_release(UnixMillis(150));
        marks.raise_release(UnixMillis(120));
        assert_eq!(
            (marks.bounds().floor, marks.release_before()),
            (UnixMillis(150), UnixMillis(150))
        );
    }

    #[test]
    fn a_needed_window_moves_neither_files_nor_the_floor_of_known_series() {
        let marks = DeliveryMarks::new(1);
        let (whole, needed) = (UnixMillis(10), UnixMillis(90));
        marks.raise_release(whole);
        marks.raise_unneeded(needed);
        assert_eq!((marks.release_before(), marks.bounds().floor), (whole, whole));
        assert_eq!((marks.unneeded_before(), marks.bounds().unlisted_floor), (needed, needed));
    }
}
