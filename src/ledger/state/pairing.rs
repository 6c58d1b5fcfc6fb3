//! Compares a standby's targets with the promoted source's.
//!
//! A changed configuration reaches two replicas up to a minute apart. Meanwhile one has a target
//! under its old `instance` and the other under its new one, and storing both would double each sum.
//! Nothing links the two. But the replicas then *differ both ways*: each has an `up` that the other
//! lacks. If only the standby has more, the promoted source has simply lost a target.
//!
//! Agents that divide their targets differ both ways for good. They share too few to be a *pair*.
//!
//! In a reshard the replicas differ both ways too. But another shard has had that very target, or is
//! getting it, so it has replaced none: it is *between shards*, and perhaps only standbys scrape it.

use crate::base::limits::RESHARD_MAX;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::scrapes::{DEFAULT_INTERVAL_MS, ScrapeLog, Scrapes};
use crate::ledger::state::sources::{Pairing, Slot, Sources, required_watermark};
use crate::ledger::state::targets::Target;
use crate::wire::remote_write::samples::Kind;

/// A target that has left one shard reaches the next within this time, even if both reloads are late.
pub const MOVE_MS_MAX: i64 = 2 * RESHARD_MAX.0 as i64;

/// A time in which only a standby has had an `up` series.
#[derive(Clone, Copy, Debug)]
pub struct StandbyOnly {
    pub since: i64,
    /// The standby's last scrape of that time, as far as it is known.
    pub until: i64,
    /// The promoted source has got the target too, or the standby has dropped it.
    pub is_over: bool,
    /// The promoted source has ended the target with a stale marker. Mere silence may be a pause.
    pub is_dropped: bool,
    pub interval: Interval,
}

/// How the targets that a standby scrapes now compare with the promoted source's.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommonTargets {
    /// The number of targets of each, and of both.
    counts: [usize; 2],
    shared: usize,
    /// The shared ones that are at a loopback address, and those elsewhere that only one source has.
    loopback: usize,
    own: [usize; 2],
    has_common_up: bool,
    /// The promoted source has an `up` that the standby lacks.
    differs: bool,
}

impl CommonTargets {
    pub fn count<'t>(
        targets: impl Iterator<Item = &'t Target>,
        sources: &Sources,
        [standby, promoted]: [Slot; 2],
    ) -> CommonTargets {
        let mut all = CommonTargets::default();
        for target in targets.filter(|it| it.has_up()) {
            let mut any = [false; 2];
            for up in &target.scrapes {
                let both = [standby, promoted].map(|it| scrapes(up, sources, it));
                any = [0, 1].map(|it| any[it] || both[it]);
                all.has_common_up |= both == [true; 2];
                all.differs |= both[1] && lacks(up, sources, standby);
            }
            all.counts = [0, 1].map(|it| all.counts[it] + usize::from(any[it]));
            all.shared += usize::from(any == [true; 2]);
            all.loopback += usize::from(any == [true; 2] && target.is_loopback);
            let is_own = |side: usize| any[side] && !any[1 - side] && !target.is_loopback;
            all.own = [0, 1].map(|it| all.own[it] + usize::from(is_own(it)));
        }
        all
    }

    /// Returns whether the two share only loopback targets, and each has as many targets of its own. Any
    /// two servers may scrape themselves as `localhost:9090`, and that can be most of their series.
    ///
    /// Replicas can look so in their first round. That loses nothing, and the next count joins them.
    pub fn are_only_loopback(self) -> bool {
        self.shared > 0
            && self.loopback == self.shared
            && self.own.iter().all(|it| *it >= self.shared)
    }

    /// Returns the percentage of the smaller source's targets that both scrape, under any labels.
    pub fn percent(self) -> usize {
        let shared = if self.are_only_loopback() { 0 } else { self.shared };
        100 * shared / self.counts[0].min(self.counts[1]).max(1)
    }
}

impl Pairing {
    /// Returns the result after one more comparison.
    pub fn compare<'t>(
        self,
        targets: impl Iterator<Item = &'t Target>,
        sources: &Sources,
        [standby, promoted]: [Slot; 2],
        coverage_percent_min: usize,
    ) -> Pairing {
        let CommonTargets { counts, shared, has_common_up, differs, .. } =
            CommonTargets::count(targets, sources, [standby, promoted]);
        let is_pair = shared > 0 && 100 * shared >= coverage_percent_min * counts[0].max(counts[1]);
        let time = sources[standby].reached;
        Pairing {
            paired_at: self.paired_at.max(is_pair.then_some(time)),
            differed_at: self.differed_at.max(differs.then_some(time)),
            relabelled_at: self.relabelled_at.max((shared > 0 && !has_common_up).then_some(time)),
            compared_until: sources[standby]
                .scrapes_watermark()
                .min(sources[promoted].scrapes_watermark()),
        }
    }
}

impl StandbyOnly {
    /// Returns the time around a standby's sample in which the promoted source has lacked this `up`.
    pub fn find(
        up: &Scrapes,
        sources: &Sources,
        [standby, promoted]: [Slot; 2],
        time: i64,
    ) -> Option<StandbyOnly> {
        let (own, interval) = (up.log(standby)?, up.interval()?);
        // A scrape may contain samples with older timestamps of their own.
        let known = own.began - 2 * interval.gap..=own.newest().0 + interval.gap;
        known.contains(&time).then_some(())?;
        let (had_until, got_at) = match up.log(promoted).map(|it| (it, it.newest())) {
            None => (None, None),
            Some((log, _)) if time < log.began => (log.last_good_up_to(time), Some(log.began)),
            Some((_, (marker, Kind::StaleMarker))) => (Some(marker - interval.ms), None),
            Some((_, (last, _))) if last + interval.gap < time => (Some(last), None),
            Some(_) => return None,
        };
        (had_until < Some(time)).then(|| StandbyOnly {
            since: had_until.map_or(own.began, |it| it.max(own.began)),
            until: got_at.unwrap_or(own.newest().0),
            is_over: got_at.is_some() || !scrapes(up, sources, standby),
            is_dropped: up.log(promoted).is_some_and(|it| it.newest().1 == Kind::StaleMarker),
            interval,
        })
    }

    /// Returns whether the target of this `up` is between shards at `time`. `ups` are all of its `up`
    /// series, since each shard may have a label of its own.
    pub fn is_between_shards<'t>(
        self,
        (up, ups): (&Scrapes, impl Iterator<Item = &'t Scrapes>),
        sources: &Sources,
        promoted: Slot,
        time: i64,
    ) -> bool {
        let has_round = |log: &ScrapeLog| {
            let last = log.last_good_up_to(time + self.interval.half());
            let goes_on = sources[log.source].is_live && last == Some(log.newest().0);
            last >= Some(time - if goes_on { self.interval.gap } else { self.interval.half() })
        };
        let mut has_moved = false;
        for log in ups.flat_map(Scrapes::logs) {
            let is_foreign = sources[log.source].seat != sources[promoted].seat;
            // Under other labels the round would be stored twice. Of two standbys, the old shard's counts.
            let is_rival = is_foreign
                && up.log(log.source).is_none()
                && (sources.is_promoted(log.source) || !self.is_dropped);
            if (is_rival || log.source == promoted) && has_round(log) {
                return false;
            }
            has_moved |= is_foreign && log.newest().0 >= self.since - MOVE_MS_MAX;
        }
        has_moved
    }
}

/// Returns whether a source has had this `up` around `time`, or may still send that round.
pub fn has_up_at(up: &Scrapes, sources: &Sources, source: Slot, time: i64) -> bool {
    let Some(log) = up.log(source) else { return false };
    let gap = up.interval().map_or(DEFAULT_INTERVAL_MS, |it| it.gap);
    let has_ended = match log.newest() {
        (marker, Kind::StaleMarker) => marker <= time,
        // A marker that is still to come will have the time of the next scrape.
        (last, _) => {
            last + up.interval_ms_or_default() <= time && has_left_out(up, sources, source, last)
        }
    };
    let has_begun = log.began <= time + gap || log.last_good_up_to(time) >= Some(time - gap);
    has_begun && !has_ended
}

/// Returns whether a source has this `up` now.
fn scrapes(up: &Scrapes, sources: &Sources, source: Slot) -> bool {
    let goes_on = |log: &ScrapeLog| {
        let (time, kind) = log.newest();
        kind != Kind::StaleMarker && !has_left_out(up, sources, source, time)
    };
    up.log(source).is_some_and(goes_on)
}

/// Returns whether a source does without this `up`, although it has had a round to scrape it.
fn lacks(up: &Scrapes, sources: &Sources, source: Slot) -> bool {
    let has_started = |since| has_left_out(up, sources, source, since);
    !scrapes(up, sources, source) && sources[source].back_since.is_some_and(has_started)
}

/// Returns whether a source would have sent the scrape that follows this time.
fn has_left_out(up: &Scrapes, sources: &Sources, source: Slot, time: i64) -> bool {
    let interval_ms = up.interval_ms_or_default();
    sources[source].scrapes_watermark() > Some(required_watermark(time + interval_ms, interval_ms))
}
