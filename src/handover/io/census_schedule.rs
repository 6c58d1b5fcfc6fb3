//! When the series of a group's sources are listed again: now and then, and when a source begins to
//! send much less or much more than before.

use std::collections::BTreeMap;

use crate::base::limits::{
    LIST_SPAN_MIN, LISTED_EVERY_MAX, LISTED_PATIENCE_MAX, RATE_SPAN_LONG, RATE_SPAN_MIN,
};
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::rate_watch::RateWatch;
use crate::election::source::SourceId;

/// The outcome of a census.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Nothing,
    /// Some source has a place that it did not have before, lacks series, or has them back.
    Something,
    /// The next census is to confirm it, at once.
    Unconfirmed,
}

/// After so many censuses, the next one comes within an hour.
const SOON: u32 = 6;

#[derive(Default)]
pub struct CensusSchedule {
    /// `None`: there was no census yet.
    ended: Option<Millis>,
    censuses: u32,
    sources: BTreeMap<SourceId, SourceRates>,
    is_to_repeat: bool,
}

/// The rates of one source, and the censuses that it has asked for.
#[derive(Default)]
struct SourceRates {
    /// Over a short span.
    short: RateWatch,
    /// Over a long one.
    long: RateWatch,
    has_changed: bool,
    /// The look under way has found the source.
    is_there: bool,
    /// The census under way is for a change of this source.
    has_asked: bool,
    /// The shortest pause before a census that a change asks for. It grows with each that finds nothing, so
    /// that a source that never sends the same costs no more than others.
    patience: Millis,
}

impl CensusSchedule {
    /// Looks at what the sources of these seats send. To be called at each tick.
    pub fn look<'s>(&mut self, seats: impl Iterator<Item = &'s GroupState>, now: Millis) {
        for seat in seats {
            for source in &seat.sources().all {
                let is_lost = source.is_lost(now);
                // One that has lost most of its targets may be lost between any two scrapes. Of one that
                // is gone for longer, the rate is measured anew when it is back.
                if is_lost && source.presence().silence(now) >= RATE_SPAN_MIN {
                    continue;
                }
                let rates = self.sources.entry(source.id).or_default();
                rates.is_there = true;
                if is_lost {
                    continue;
                }
                let (bytes, span) =
                    (source.body_bytes(), source.silence_max_elsewhere().max(RATE_SPAN_MIN));
                // A scrape more or less may be a quarter of the short span.
                rates.has_changed |= rates.short.has_changed(bytes, now, span, 30);
                rates.has_changed |=
                    rates.long.has_changed(bytes, now, span.max(RATE_SPAN_LONG), 10);
            }
        }
        self.sources.retain(|_, rates| std::mem::take(&mut rates.is_there));
    }

    pub fn is_due(&self, now: Millis) -> bool {
        let pause = self.ended.map_or(Millis(u64::MAX), |ended| now.since(ended));
        let doubled = 1 << self.censuses.saturating_sub(1).min(16);
        let is_asking = |rates: &SourceRates| match rates.short.is_known() {
            true => rates.has_changed && pause >= rates.patience,
            // A change shows only when the rate before it is known.
            false => pause >= RATE_SPAN_MIN.max(rates.patience),
        };
        self.is_to_repeat
            || pause >= RATE_SPAN_MIN.times(doubled).min(LISTED_EVERY_MAX)
            || self.sources.values().any(is_asking)
    }

    pub fn on_begin(&mut self) {
        self.is_to_repeat = false;
        for rates in self.sources.values_mut() {
            // A source that never sends the same is unknown again and again.
            rates.has_asked |= std::mem::take(&mut rates.has_changed) || !rates.short.is_known();
        }
    }

    /// A census could not go on: the next one begins at once.
    pub fn repeat(&mut self) {
        self.is_to_repeat = true;
    }

    /// `has_notes`: the status page says what is wrong with a pair.
    pub fn on_end(&mut self, now: Millis, finding: Finding, has_notes: bool) {
        if finding == Finding::Unconfirmed {
            return self.repeat();
        }
        self.ended = Some(now);
        self.censuses = self.censuses.saturating_add(1);
        if has_notes {
            // Somebody may have mended it.
            self.censuses = self.censuses.min(SOON);
        }
        if finding == Finding::Something {
            // The rates are measured anew, and tell nothing for a while.
            self.censuses = self.censuses.min(1);
        }
        let was_asked = self.sources.values().any(|rates| rates.has_asked);
        for rates in self.sources.values_mut() {
            let has_asked = std::mem::take(&mut rates.has_asked);
            if finding == Finding::Something || !was_asked {
                rates.patience = Millis(0);
            } else if has_asked {
                let longer = rates.patience.times(2).max(LIST_SPAN_MIN);
                rates.patience = longer.min(LISTED_PATIENCE_MAX);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::election::source_state::SourceState;

    fn group_of_one() -> (Arc<GroupState>, Arc<SourceState>) {
        let address = SocketAddr::from(([10, 0, 0, 1], 1));
        let name = SourceName::Named((*b"a").into());
        let groups = GroupRegistry::new(1, 10);
        let attached = groups.attach(&GroupName::default(), &name, Weight(0), address);
        attached.expect("there is room")
    }

    #[test]
    fn a_source_that_has_lost_most_of_its_targets_is_listed_though_it_seems_lost_between_scrapes() {
        let (group, source) = group_of_one();
        let mut schedule = CensusSchedule::default();
        let mut look = |second: u64| {
            let now = Millis(second * 1_000);
            // After ten minutes there is one target in place of thirty, so pauses are longer than before.
            source.set_lost_after(Some(Millis(if second < 600 { 30_000 } else { 5_000 })));
            if second.is_multiple_of(15) {
                source.on_heard(0, now);
                source.on_body(0, if second < 600 { 3_000 } else { 100 });
            }
            schedule.look([&*group].into_iter(), now);
            schedule.sources.values().any(|rates| rates.has_changed)
        };
        assert!((1..600).all(|second| !look(second)), "nothing has changed yet");
        assert!((600..720).any(look));
    }

    #[test]
    fn a_source_whose_rounds_are_uneven_is_not_listed_again_and_again() {
        let (group, source) = group_of_one();
        source.set_silence_max_elsewhere(Millis(90_000));
        let (mut schedule, mut censuses) = (CensusSchedule::default(), 0);
        for second in 1..14_400 {
            let now = Millis(second * 1_000);
            if second % 60 == 7 {
                source.on_heard(0, now);
                source.on_body(0, 10_000);
            }
            schedule.look([&*group].into_iter(), now);
            if schedule.is_due(now) {
                schedule.on_begin();
                schedule.on_end(now, Finding::Nothing, false);
                censuses += usize::from(second >= 7_200);
            }
        }
        assert!(censuses <= 24, "{censuses} in two hours");
    }

    #[test]
    fn a_source_that_never_sends_the_same_does_not_delay_the_census_for_another() {
        let mut schedule = CensusSchedule::default();
        let rates = |has_changed| {
            let mut short = RateWatch::default();
            (1..600).for_each(|second| {
                short.has_changed(second, Millis(second * 1000), RATE_SPAN_MIN, 30);
            });
            SourceRates { short, has_changed, ..SourceRates::default() }
        };
        schedule.sources = [(SourceId(1), rates(true)), (SourceId(2), rates(false))].into();
        for _ in 0..6 {
            schedule.on_begin();
            schedule.on_end(Millis(600_000), Finding::Nothing, false);
            schedule.sources.get_mut(&SourceId(1)).expect("it is known").has_changed = true;
        }
        let now = Millis(601_000);
        assert!(!schedule.is_due(now));
        schedule.sources.get_mut(&SourceId(2)).expect("it is known").has_changed = true;
        assert!(schedule.is_due(now));
    }

    #[test]
    fn the_next_census_comes_soon_while_a_change_could_not_be_told() {
        let minutes = |is_known: bool| {
            let mut schedule = CensusSchedule::default();
            let mut watch = RateWatch::default();
            let seconds = if is_known { 0..600 } else { 599..600 };
            for second in seconds {
                watch.has_changed(second, Millis(second * 1000), RATE_SPAN_MIN, 30);
            }
            let rates = SourceRates { short: watch, ..SourceRates::default() };
            schedule.sources.insert(SourceId(1), rates);
            (0..4).for_each(|_| schedule.on_end(Millis(600_000), Finding::Nothing, false));
            (0..60).find(|minute| schedule.is_due(Millis(600_000 + minute * 60_000)))
        };
        assert_eq!((minutes(false), minutes(true)), (Some(1), Some(8)));
    }
}
