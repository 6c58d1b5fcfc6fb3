//! The control thread: its view of each source, and its work at each tick.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use highlander::base::limits::{LOW_MARK_SLACK, UNUSUAL_PAUSE_MIN};
use highlander::base::time::{Millis, Nanos, UnixMillis};
use highlander::election::clock_offset::{ClockAhead, ClockOffset};
use highlander::election::continuity::Continuity;
use highlander::election::delivered_bounds::DeliveredBounds;
use highlander::election::expiry::{Expiry, PauseHistory, Presence};
use highlander::election::group_view::{HandoverStage, HeardSource};
use highlander::election::progress::GroupProgress;
use highlander::election::progress_watch::ProgressWatch;
use highlander::election::promotion::{Candidate, GroupSnapshot, WantedSource};
use highlander::election::scrape_rounds::{ScrapeRounds, is_within_round};
use highlander::election::source::{Payload, SourceId, Weight};
use highlander::election::timestamp_sampler::TimestampSampler;
use highlander::handover::low_mark::{self, LowMarkProgress};

use crate::handover::mutation::Mutation;
use crate::handover::plan::Plan;
use crate::handover::proxy::Proxy;
use crate::handover::world::is_traced;
use crate::sender::Source;

const EXPIRY: Expiry = Expiry { expiry: Millis(5_000), expiry_max: Millis(12_000) };

/// Observations of the cores about one source.
#[derive(Debug)]
pub struct Traces {
    pub weight: u64,
    pub last_heard: u64,
    pub last_answered: u64,
    pub refused: bool,
    pub in_flight: usize,
    pub samplers: BTreeMap<usize, TimestampSampler>,
    oldest: Option<UnixMillis>,
    newest: Option<UnixMillis>,
    step: Option<(Millis, UnixMillis)>,
    rounds: ScrapeRounds,
    /// The interval of the last series, 0 if it was not in time.
    in_time: Option<Millis>,
    /// Limits as of the last beat, see [`Continuity`].
    pub behind_max: Millis,
    jump_max: Millis,
    pause: Millis,
    /// Each change of `jump_max`, with its time.
    pub jumps_max: Vec<(u64, Millis)>,
    /// The newest sample of the last request that was read, minus its arrival.
    clock_reading: Option<i64>,
    pub clock: ClockOffset,
}

impl Traces {
    pub fn of(source: &Source) -> Traces {
        Traces {
            weight: source.weight,
            last_heard: 0,
            last_answered: 0,
            refused: false,
            in_flight: 0,
            samplers: BTreeMap::new(),
            oldest: None,
            newest: None,
            step: None,
            rounds: ScrapeRounds::default(),
            in_time: None,
            behind_max: Millis(UNUSUAL_PAUSE_MIN.0 / 2),
            jump_max: Millis(u64::MAX),
            pause: Millis(0),
            jumps_max: Vec::new(),
            clock_reading: None,
            clock: ClockOffset::default(),
        }
    }

    pub fn on_clock_reading(&mut self, newest: UnixMillis, unix_now: UnixMillis) {
        self.clock_reading = Some(newest.0 - unix_now.0);
    }

    pub fn on_first_series(&mut self, series: u64, at: UnixMillis) {
        self.in_time = Some(self.rounds.on_first(series, at).unwrap_or(Millis(0)));
    }

    /// Notes a request with samples from `oldest` to `newest`, after this gap. True if there is a
    /// hole.
    pub fn on_seen(
        &mut self,
        oldest: UnixMillis,
        newest: UnixMillis,
        gap: Option<(Millis, UnixMillis)>,
    ) -> bool {
        let seen = self.newest.unwrap_or(oldest);
        self.oldest = Some(self.oldest.map_or(oldest, |it| it.min(oldest)));
        self.newest = Some(seen.max(newest));
        let step = Millis(u64::try_from(oldest.0 - seen.0).unwrap_or(0));
        // Another shard may have delivered the samples of this gap.
        let gap = gap.filter(|(_, to)| *to > seen);
        let gap = gap.map(|(gap, to)| {
            let beyond = Millis(u64::try_from(to.0 - seen.0).unwrap_or(0));
            (gap.min(beyond), to)
        });
        let step = Some((step, oldest)).max(gap);
        self.step = self.step.max(step);

        let in_time = self.in_time.unwrap_or(Millis(0));
        step.is_some_and(|(step, _)| step > self.jump_max && !is_within_round(step, in_time))
    }

    pub fn heard(&self, replica: usize) -> HeardSource {
        HeardSource {
            source: SourceId(replica as u64),
            weight: Weight(self.weight),
            address: SocketAddr::from(([10, 0, 0, replica as u8], 1)),
            payload: Payload::RemoteWrite,
        }
    }
}

#[derive(Debug)]
pub struct Ticker {
    pub now: u64,
    window: Millis,
    lag_max: Option<Millis>,
    progress: LowMarkProgress,
    /// How far the data has come.
    data: Option<GroupProgress>,
    progress_watch: ProgressWatch,
    floor: UnixMillis,
    /// The delivery time of the newest request that was dropped without being covered.
    reach: UnixMillis,
    /// The place of that delivery in the order of arrival.
    dropped: Nanos,
    next_tick: u64,
    /// The sources that were heard, in the order of their numbers.
    candidates: Vec<Candidate>,
    /// The source that an operator has chosen.
    pub wanted: Option<WantedSource>,
}

impl Ticker {
    pub fn new(plan: &Plan) -> Ticker {
        Ticker {
            now: 0,
            window: Millis(plan.window),
            lag_max: plan.lag_max.map(Millis),
            progress: LowMarkProgress::default(),
            data: None,
            progress_watch: ProgressWatch::default(),
            floor: UnixMillis::MIN,
            reach: UnixMillis::MIN,
            dropped: Nanos(0),
            next_tick: 1000,
            candidates: Vec::new(),
            wanted: None,
        }
    }

    fn covered(&self) -> DeliveredBounds {
        DeliveredBounds {
            floor: self.floor,
            unlisted_floor: self.reach,
            dropped_until: self.dropped,
            ..DeliveredBounds::NOTHING
        }
    }

    /// A standby's samples can be told from those that have been delivered.
    pub fn reaches_back(&self) -> bool {
        self.reach == UnixMillis::MIN
            || self.progress.low_mark().is_some_and(|low| low >= self.reach)
    }

    pub fn on_dropped(&mut self, dropped: Nanos) {
        self.reach = self.reach.max(UnixMillis((dropped.0 / 1_000_000) as i64));
        self.dropped = self.dropped.max(dropped);
    }
}

impl Proxy {
    /// `connected` holds for each source whether it reaches the proxy.
    pub fn on_beat(&mut self, now: u64, connected: &[bool]) {
        self.marks(now);
        let candidates = self.look(now, connected);
        let is_promoted =
            |wanted: &WantedSource| self.view.promoted.is_some_and(|it| it.source == wanted.source);
        // The operator's choice has come about.
        self.ticker.wanted =
            self.ticker.wanted.filter(|it| !is_promoted(it) || self.view.pin != it.pin);
        let watch = &mut self.ticker.progress_watch;
        let data = watch.on_look(&self.view, &candidates, &EXPIRY, Millis(now));
        self.ticker.data = data.or(self.ticker.data);
        let group = GroupSnapshot {
            view: self.view,
            candidates: &candidates,
            low_mark: self.ticker.progress.low_mark(),
            progress: self.ticker.data,
            resumed_at: None,
            suspect_for: self.ticker.progress_watch.suspect_for(Millis(now)),
            wanted: self.ticker.wanted,
            is_lead_certain: true,
            now: Millis(now),
            unix_now: UnixMillis(now as i64),
        };
        if is_traced() && matches!(self.view.stage, HandoverStage::Suspect { .. }) {
            println!("{now}: {:?}, suspect for {}", group.progress, group.suspect_for);
            for it in &candidates {
                let (newest, back_from) = (it.newest_sample, it.continuity.back_from());
                println!("  {:?} {newest:?} back from {back_from:?}", it.heard.source);
            }
        }
        if let Some((event, silence)) = group.check_replacement(&EXPIRY, self.ticker.lag_max) {
            self.publish(event, silence, now);
        }
        if now >= self.ticker.next_tick {
            self.ticker.next_tick = now + 1000;
            let group = GroupSnapshot { view: self.view, ..group };
            if let Some((event, silence)) = group.check_silence(&EXPIRY) {
                self.publish(event, silence, now);
            }
        }
        self.ticker.candidates = candidates;
        self.release(now);
        self.drop_alone(now);
        self.refuse_late(now);
        self.poll_handover(now);
    }

    fn look(&mut self, now: u64, connected: &[bool]) -> Vec<Candidate> {
        let mut candidates = std::mem::take(&mut self.ticker.candidates);
        let has_doubts = self.kept.iter().any(|kept| kept.has_doubts(Millis(now)));
        for (replica, connected) in connected.iter().copied().enumerate() {
            let is_waiting = self.is_waiting(replica);
            let traces = &mut self.traces[replica];
            let last_heard = Millis(traces.last_heard);
            if last_heard == Millis(0) {
                continue;
            }
            let mut presence = Presence {
                granted_silence: Millis(0),
                last_heard,
                last_answered: Millis(traces.last_answered),
                // Without any kept connection the proxy never knows.
                connected: connected || self.ends_connections,
                ends_connections: false,
                may_reconnect: false,
                in_flight: traces.in_flight > 0 || is_waiting,
                refused: traces.refused,
            };
            let unix_now = UnixMillis(now as i64);
            let heard = traces.heard(replica);
            let known = candidates.binary_search_by_key(&heard.source, |it| it.heard.source);
            let place = known.unwrap_or_else(|place| {
                candidates.insert(place, new_candidate(heard, presence, unix_now));
                place
            });
            let candidate = &mut candidates[place];
            let Candidate { pauses, continuity, .. } = candidate;
            let before = (continuity.is_missed(), continuity.whole_since());
            if let Some(interval) = traces.in_time.take() {
                pauses.on_in_time(interval);
                continuity.on_in_time(interval);
            }
            presence = pauses.on_presence(Millis(now), presence);
            if let Some((step, first)) = traces.step.take().filter(|(step, _)| *step > Millis(0)) {
                continuity.on_step(step, first);
            }
            continuity.on_look(Millis(now), unix_now, &presence);
            traces.oldest.take().into_iter().for_each(|oldest| continuity.on_oldest(oldest));
            if traces.clock.is_due(Millis(now))
                && let Some(ahead_ms) = traces.clock_reading.take()
            {
                traces.clock.on_reading(ahead_ms, Millis(now));
            }
            if is_traced() && before != (continuity.is_missed(), continuity.whole_since()) {
                let (missed, whole) = (continuity.is_missed(), continuity.whole_since());
                println!("{now}: replica {replica} missed {missed} whole {whole:?} {presence:?}");
            }
            let promoted = self.view.promoted.map(|promoted| promoted.source);
            let is_promoted = promoted == Some(SourceId(replica as u64));
            if traces.jump_max != continuity.jump_max() {
                traces.jumps_max.push((now, continuity.jump_max()));
            }
            (traces.behind_max, traces.jump_max) = (continuity.behind_max(), continuity.jump_max());
            traces.pause = continuity.pause();
            (candidate.heard, candidate.presence) = (heard, presence);
            candidate.newest_sample = traces.newest.map(|newest| newest.min(unix_now));
            candidate.must_retry = traces.refused || is_promoted && has_doubts;
            candidate.late = traces.clock.behind();
            candidate.is_clock_unsettled = traces.clock.is_unsettled(Millis(now));
        }
        candidates
    }

    /// Updates the low mark of the promoted source.
    fn marks(&mut self, now: u64) {
        self.ticker.now = now;
        let Some(promoted) = self.view.promoted else { return };
        let source = promoted.source;
        let span = low_mark::low_mark_span(self.traces[source.0 as usize].pause);
        let marks = self.kept.iter_mut();
        let of_cores = marks.filter_map(|it| it.low_mark(source, Millis(now), span)).min();
        let clock = &self.traces[source.0 as usize].clock;
        let of_cores = of_cores.map(|low| low.before(ClockAhead::of(clock.offset_ms(), 0).most()));
        let times = (Millis(now), UnixMillis(now as i64));
        self.ticker.progress.on_look(&self.view, times, span, of_cores);
    }

    /// Releases held requests that the promoted source has covered.
    fn release(&mut self, now: u64) {
        let (window, pressure) = (self.ticker.window, self.pressure());
        let released = self.ticker.progress.release(&self.view, window, pressure, None);
        let released = released.map(|(mark, _)| mark);
        let is_known = self.ticker.progress.low_mark().is_some();
        let mark = match self.mutation {
            Mutation::ReleaseEarly => released.map(|_| UnixMillis(now as i64)),
            Mutation::ReleaseUnsteady if self.view.stage != HandoverStage::Steady && is_known => {
                Some(UnixMillis(now as i64).before(LOW_MARK_SLACK))
            }
            _ => released,
        };
        let Some(mark) = mark else { return };
        let nanos = Nanos(u64::try_from(mark.0).unwrap_or(0) * 1_000_000);
        self.kept.iter_mut().for_each(|kept| kept.release(nanos, drop));
        if self.mutation == Mutation::ReleaseEarly {
            return;
        }
        self.ticker.floor = self.ticker.floor.max(mark);
        self.handover.on_released(self.covered());
    }

    /// Returns the bounds of released requests, as the hand-over is told them.
    pub fn covered(&self) -> DeliveredBounds {
        match self.mutation {
            Mutation::DropFloor => DeliveredBounds::NOTHING,
            _ => self.ticker.covered(),
        }
    }

    /// Drops delivered requests of a lone source beyond their limit.
    fn drop_alone(&mut self, now: u64) {
        let heard = self.traces.iter().filter(|traces| traces.last_heard > 0).count();
        for core in 0..self.kept.len() {
            self.kept[core].set_alone(heard <= 1, self.alone_bytes_max);
            self.drop_delivered(core, now);
        }
    }

    pub fn drop_delivered(&mut self, core: usize, now: u64) {
        let nanos = Nanos(now * 1_000_000);
        if let Some(dropped) = self.kept[core].drop_delivered(self.alone_bytes_max, nanos) {
            self.on_dropped(dropped);
        }
    }
}

fn new_candidate(heard: HeardSource, presence: Presence, unix_now: UnixMillis) -> Candidate {
    Candidate {
        heard,
        presence,
        pauses: PauseHistory::new(presence.last_heard),
        continuity: Continuity::new(presence.last_heard, unix_now),
        newest_sample: None,
        must_retry: false,
        late: Millis(0),
        is_clock_unsettled: false,
        lacks_series: false,
        may_lack_series: false,
        awaits_place: false,
        is_being_placed: false,
    }
}
