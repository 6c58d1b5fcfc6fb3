//! The low mark, up to where the promoted source has delivered everything, and what may be released
//! by it.
//!
//! A source's shards run side by side and not all are equally far, so the newest sample says
//! nothing. The oldest first sample counts, among the requests in flight and lately acknowledged.
//! Each shard sends at least once in a span of twice the source's longest pause, so everything
//! older than the requests of that span has been delivered.
//!
//! When memory runs out, delivered requests give way first: folded into a watermark they are twenty
//! times smaller and just as exact. Covered requests go next, before their window is over. All
//! others stay. Instead a standby is told to come again, and at last the promoted source too.
//!
//! A series that is scraped every 5 or 10 minutes needs a window of more than that: else the last
//! sample delivered of it is not known any more at a hand-over, nor is the standby's next one held.
//! Such series show only to one who reads all bodies for as long. But little data costs
//! little: while hardly any memory is taken, everything is kept for long enough.

use std::collections::VecDeque;

use crate::base::limits::{
    HOLD_WINDOW_FREE, LOW_MARK_SLACK, LOW_MARK_SPAN_MIN, LOW_MARK_STEP, SCRAPE_INTERVAL_MAX,
};
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_view::{GroupView, HandoverStage};
use crate::election::source::SourceId;

/// The low mark of one source, as one core sees it.
#[derive(Debug, Default)]
pub struct LowMark {
    /// The oldest first sample that was acknowledged in each step of time.
    steps: VecDeque<(u64, UnixMillis)>,
    in_flight: Vec<UnixMillis>,
}

impl LowMark {
    pub fn on_sent(&mut self, first: UnixMillis) {
        self.in_flight.push(first);
    }

    pub fn on_acknowledged(&mut self, first: UnixMillis, now: Millis) {
        self.on_failed(first);
        let step = now.0 / LOW_MARK_STEP.0;
        match self.steps.back_mut() {
            Some((last, oldest)) if *last == step => *oldest = first.min(*oldest),
            Some(_) | None => self.steps.push_back((step, first)),
        }
    }

    /// The request failed. It is kept as a doubt, with its first sample.
    pub fn on_failed(&mut self, first: UnixMillis) {
        if let Some(place) = self.in_flight.iter().position(|other| *other == first) {
            self.in_flight.swap_remove(place);
        }
    }

    /// The oldest first sample in the span before `now`. It is the source's low mark only if the
    /// source has been forwarded for as long, on all cores: else a shard may not have sent anything
    /// yet.
    pub fn mark(&mut self, now: Millis, span: Millis) -> Option<UnixMillis> {
        let from = now.since(span).0 / LOW_MARK_STEP.0;
        while self.steps.front().is_some_and(|(step, _)| *step < from) {
            self.steps.pop_front();
        }
        let acknowledged = self.steps.iter().map(|(_, oldest)| *oldest);
        acknowledged.chain(self.in_flight.iter().copied()).min()
    }
}

/// The low mark of a group, over all cores and all its promoted sources.
#[derive(Clone, Copy, Debug, Default)]
pub struct LowMarkProgress {
    source: Option<SourceId>,
    /// After a promotion the last mark stays until the new source's is known: delivered is
    /// delivered.
    low_mark: Option<UnixMillis>,
    steady_since: Millis,
}

/// The span of a low mark, for a source with such pauses.
pub fn low_mark_span(pause: Millis) -> Millis {
    pause.times(2).clamp(LOW_MARK_SPAN_MIN, SCRAPE_INTERVAL_MAX.times(2))
}

impl LowMarkProgress {
    /// `of_cores` is the lowest mark of all cores, for this `span`. To be called at every beat.
    pub fn on_look(
        &mut self,
        view: &GroupView,
        (now, unix_now): (Millis, UnixMillis),
        span: Millis,
        of_cores: Option<UnixMillis>,
    ) {
        let promoted = view.promoted.map(|promoted| promoted.source);
        if self.source != promoted || view.stage != HandoverStage::Steady {
            (self.source, self.steady_since) = (promoted, now);
        }
        // One beat more than the span: the cores have set their marks at the last one.
        if self.steady_for(now) > span {
            // A source's clock may be ahead of ours.
            self.low_mark = of_cores.map(|low| low.min(unix_now)).max(self.low_mark);
        }
    }

    /// Everything older has been delivered.
    pub fn low_mark(&self) -> Option<UnixMillis> {
        self.low_mark
    }

    /// Time since the last promotion or suspicion.
    pub fn steady_for(&self, now: Millis) -> Millis {
        now.since(self.steady_since)
    }

    pub fn source(&self) -> Option<SourceId> {
        self.source
    }

    /// Requests that arrived before the returned time may be released, none during a hand-over. The
    /// window counts back from the low mark, and shrinks to what a slow scrape needs when memory is
    /// short. Unreadable bodies have no low mark: their source counts as having delivered until
    /// `unreadable_now`.
    pub fn release(
        &self,
        view: &GroupView,
        window: Millis,
        pressure: MemoryPressure,
        unreadable_now: Option<UnixMillis>,
    ) -> Option<(UnixMillis, HoldWindow)> {
        let is_known = view.stage == HandoverStage::Steady
            && view.promoted.map(|promoted| promoted.source) == self.source;
        let low = self.low_mark.or(unreadable_now).filter(|_| is_known)?;
        let (kept, window) = window_kept(window, pressure);
        Some((low.before(kept), window))
    }
}

/// Each step includes the measures of those before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// Hardly anything is taken: requests may stay for longer than their window.
    None,
    Low,
    /// Delivered requests are folded into the watermark.
    Fold,
    /// Covered requests are released, however young.
    Shrink,
    /// No standby's request can be held.
    Full,
    /// No request of the promoted source can be kept either.
    Over,
}

impl MemoryPressure {
    pub fn of(taken: usize, budget: usize) -> MemoryPressure {
        let eighths = taken as u128 * 8 / (budget.max(1) as u128);
        match eighths {
            0 if taken <= budget / 16 => MemoryPressure::None,
            0..5 => MemoryPressure::Low,
            5..7 => MemoryPressure::Fold,
            7 => MemoryPressure::Shrink,
            // Delivered requests are folded as fast as they can be read; that may take a while.
            8..10 => MemoryPressure::Full,
            _ => MemoryPressure::Over,
        }
    }
}

/// Time before the low mark for which covered requests are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldWindow {
    /// As configured, or longer.
    Whole,
    /// Shorter, because memory is short.
    Shrunk,
}

/// The window that is kept, for a configured one.
pub fn window_kept(window: Millis, pressure: MemoryPressure) -> (Millis, HoldWindow) {
    match pressure {
        MemoryPressure::None => (window.max(HOLD_WINDOW_FREE), HoldWindow::Whole),
        MemoryPressure::Low | MemoryPressure::Fold => (window, HoldWindow::Whole),
        MemoryPressure::Shrink | MemoryPressure::Full | MemoryPressure::Over => {
            (window.min(LOW_MARK_SLACK), HoldWindow::Shrunk)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_view::{Epoch, HeardSource};
    use crate::election::source::{Payload, Weight};

    const SPAN: Millis = Millis(6_000);

    #[test]
    fn the_mark_is_the_oldest_of_all_shards_in_the_span() {
        let mut low = LowMark::default();
        for second in 0..20 {
            let now = Millis(second * 1000);
            // Two shards, one of them four seconds behind.
            for first in [second as i64 * 1000, second as i64 * 1000 - 4000].map(UnixMillis) {
                low.on_sent(first);
                low.on_acknowledged(first, now);
            }
            let oldest = second.saturating_sub(6) as i64 * 1000 - 4000;
            assert_eq!(low.mark(now, SPAN), Some(UnixMillis(oldest)));
        }
        assert_eq!(low.mark(Millis(40_000), SPAN), None, "nothing was sent for a while");
    }

    #[test]
    fn a_request_in_flight_holds_the_mark_and_a_failed_one_is_kept_elsewhere() {
        let mut low = LowMark::default();
        let (old, new) = (UnixMillis(5), UnixMillis(9000));
        low.on_sent(old);
        low.on_sent(new);
        low.on_acknowledged(new, Millis(1000));
        assert_eq!(low.mark(Millis(7000), SPAN), Some(old));
        low.on_failed(old);
        assert_eq!(low.mark(Millis(7000), SPAN), Some(new));
    }

    const WINDOW: Millis = Millis(120_000);

    fn view(source: u64) -> GroupView {
        let promoted = HeardSource {
            source: SourceId(source),
            weight: Weight(1),
            address: ([10, 0, 0, 1], 1).into(),
            payload: Payload::RemoteWrite,
        };
        GroupView { epoch: Epoch(source), promoted: Some(promoted), ..GroupView::EMPTY }
    }

    /// Looks ten times a second, with this low mark of the cores.
    fn look(progress: &mut LowMarkProgress, source: u64, from: u64, to: u64, low: i64) {
        for now in (from..to).step_by(100) {
            let times = (Millis(now), UnixMillis(now as i64));
            progress.on_look(
                &view(source),
                times,
                low_mark_span(Millis(1000)),
                Some(UnixMillis(low)),
            );
        }
    }

    #[test]
    fn a_low_mark_is_known_when_each_shard_has_sent_and_stays_after_a_promotion() {
        let mut progress = LowMarkProgress::default();
        look(&mut progress, 1, 100_000, 106_000, 99_000);
        assert_eq!(progress.low_mark(), None);
        look(&mut progress, 1, 106_000, 107_000, 105_000);
        assert_eq!(progress.low_mark(), Some(UnixMillis(105_000)));
        // The new source is behind, and nothing is known of its shards yet.
        look(&mut progress, 2, 107_000, 113_000, 90_000);
        assert_eq!(progress.low_mark(), Some(UnixMillis(105_000)), "what was delivered stays so");
        look(&mut progress, 2, 113_000, 114_000, 110_000);
        assert_eq!(progress.low_mark(), Some(UnixMillis(110_000)));
        look(&mut progress, 2, 114_000, 115_000, 900_000);
        assert_eq!(progress.low_mark(), Some(UnixMillis(114_900)), "its clock is ahead");
    }

    #[test]
    fn nothing_is_released_during_a_hand_over_and_less_is_kept_without_room() {
        let mut progress = LowMarkProgress::default();
        look(&mut progress, 1, 300_000, 308_000, 305_000);
        let release = |progress: &LowMarkProgress, source, pressure| {
            progress.release(&view(source), WINDOW, pressure, None)
        };
        let whole = Some((UnixMillis(185_000), HoldWindow::Whole));
        assert_eq!(release(&progress, 1, MemoryPressure::Fold), whole);
        let longer = Some((UnixMillis(305_000).before(HOLD_WINDOW_FREE), HoldWindow::Whole));
        assert_eq!(release(&progress, 1, MemoryPressure::None), longer);
        let shrunk = Some((UnixMillis(295_000), HoldWindow::Shrunk));
        assert_eq!(release(&progress, 1, MemoryPressure::Full), shrunk);
        assert_eq!(release(&progress, 2, MemoryPressure::Low), None, "not looked at yet");
        let suspect = GroupView {
            stage: HandoverStage::Suspect {
                base: crate::election::group_view::BaseStage::Steady,
                silence: Millis(0),
            },
            ..view(1)
        };
        assert_eq!(progress.release(&suspect, WINDOW, MemoryPressure::Low, None), None);
        let unknown = LowMarkProgress { source: Some(SourceId(1)), ..LowMarkProgress::default() };
        let now = Some(UnixMillis(400_000));
        let by_arrival = unknown.release(&view(1), WINDOW, MemoryPressure::Low, now);
        assert_eq!(by_arrival, Some((UnixMillis(280_000), HoldWindow::Whole)));
    }

    #[test]
    fn what_can_be_folded_gives_way_first_and_the_promoted_source_last() {
        let at = |percent: usize| MemoryPressure::of(percent, 100);
        let all = [
            (6, MemoryPressure::None),
            (7, MemoryPressure::Low),
            (62, MemoryPressure::Low),
            (63, MemoryPressure::Fold),
        ];
        let more = [
            (88, MemoryPressure::Shrink),
            (100, MemoryPressure::Full),
            (124, MemoryPressure::Full),
        ];
        for (percent, pressure) in all.into_iter().chain(more) {
            assert_eq!(at(percent), pressure, "{percent}");
        }
        assert_eq!(at(125), MemoryPressure::Over);
        assert_eq!(MemoryPressure::of(usize::MAX, usize::MAX), MemoryPressure::Full);
        assert_eq!(MemoryPressure::of(1, 0), MemoryPressure::Full);
        assert_eq!(MemoryPressure::of(0, 0), MemoryPressure::None);
    }
}
