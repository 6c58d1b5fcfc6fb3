//! Holes in a source's data, as far as its pauses and its timestamps show them.
//!
//! A Prometheus that dies or stands still, and comes back before it is lost, has not scraped
//! meanwhile. It does not say so. The signs are a pause longer than its others, a jump of its
//! timestamps, or the loss of all connections, if it keeps some otherwise.

use crate::base::limits::{
    DISCONNECTED_LOOKS_PERCENT_MAX, HOLES_UNUSUAL_MAX, LOOKS_MIN, LOW_MARK_SPAN_MIN,
    RHYTHM_KNOWN_MIN, RHYTHM_SPAN, SENDER_BACKOFF_MAX, UNUSUAL_PAUSE_MIN, WAITING_LOOKS_MAX,
};
use crate::base::time::{Millis, UnixMillis};
use crate::election::expiry::{PauseHistory, Presence};
use crate::election::rhythm::Rhythm;
use crate::election::scrape_rounds::is_within_round;

/// The longest step within a scrape interval is at least this part of it.
const STEPS_IN_INTERVAL_MAX: u64 = 8;

/// Longer steps are those from scrape to scrape.
const STEP_WITHIN_SCRAPE_MAX: Millis = Millis(500);

/// Pauses, steps and holes of one source.
#[derive(Clone, Copy, Debug)]
pub struct Continuity {
    began: UnixMillis,
    whole_since: UnixMillis,
    hole_from: Option<UnixMillis>,
    back_from: Option<UnixMillis>,
    /// It has come, or come back from an unusual pause, and no sample of it was read since.
    is_back: bool,
    /// The largest jump that is no hole, until the source's own steps are known.
    step_granted: Millis,
    pauses: PauseHistory,
    last_heard: Millis,
    /// The time of the last check.
    checked: UnixMillis,
    is_missed: bool,
    /// See [`Continuity::on_in_time`]. It counts for the next request.
    in_time: Millis,
    /// It has come back in time when it was missed last.
    was_in_time: bool,
    /// Number of holes that followed soon on one another, and the end of the last.
    holes: u32,
    hole_ended: Millis,
    /// Steps from one first sample to the next.
    steps: Rhythm,
    /// The sample behind the longest step that was learned.
    longest_step_ended: UnixMillis,
    /// A longer step, and the number of steps of about that length.
    step_unusual: Millis,
    steps_unusual: u32,
    /// The sample behind the last unusual step.
    last_unusual_step: UnixMillis,
    checks: u32,
    checks_disconnected: u32,
    /// Checks since the source was last heard that found it waiting for an answer.
    checks_waiting: u32,
    /// Until then it may be silent because a request of it was refused, and another that was
    /// answered well since changes nothing: the rest of its data waits behind the refused one.
    retries_until: Millis,
    /// End of the last pause in which it waited for the endpoint or for us, unless it was missed since.
    waited_until: Option<Millis>,
}

impl Continuity {
    /// `last_heard` is when the source was heard before its first check.
    pub fn new(last_heard: Millis, unix_now: UnixMillis) -> Continuity {
        Continuity {
            began: unix_now,
            whole_since: unix_now,
            hole_from: None,
            back_from: None,
            is_back: true,
            step_granted: Millis(u64::MAX),
            pauses: PauseHistory::new(last_heard),
            last_heard,
            checked: unix_now,
            is_missed: false,
            in_time: Millis(0),
            was_in_time: false,
            holes: 0,
            hole_ended: Millis(0),
            steps: Rhythm::default(),
            longest_step_ended: UnixMillis(0),
            step_unusual: Millis(0),
            steps_unusual: 0,
            last_unusual_step: UnixMillis(0),
            checks: 0,
            checks_disconnected: 0,
            checks_waiting: 0,
            retries_until: Millis(0),
            waited_until: None,
        }
    }

    /// To be called at every beat.
    pub fn on_look(&mut self, now: Millis, unix_now: UnixMillis, presence: &Presence) {
        self.checked = unix_now;
        // A jump is timed by the source's clock, which may be ahead: no hole ends later than now.
        let ahead = self.whole_since.0.saturating_sub(unix_now.0);
        if let Ok(ahead) = u64::try_from(ahead) {
            self.whole_since = unix_now;
            self.hole_from = self.hole_from.map(|from| from.before(Millis(ahead)));
        }
        if presence.last_heard > self.last_heard {
            self.on_heard(now, unix_now, presence.last_heard);
        }
        self.checks_waiting += u32::from(presence.in_flight);
        if presence.refused {
            let refused = presence.last_heard.max(presence.last_answered);
            self.retries_until = refused.after(SENDER_BACKOFF_MAX).after(UNUSUAL_PAUSE_MIN);
        }
        if presence.refused || now < self.retries_until {
            self.checks_waiting = WAITING_LOOKS_MAX + 1;
        }
        let is_missed = self.is_missed || self.is_overdue(now, presence);
        if !is_missed && !presence.in_flight && !presence.may_reconnect {
            self.checks += 1;
            self.checks_disconnected += u32::from(!presence.connected);
            if self.checks >= 1000 {
                self.checks /= 2;
                self.checks_disconnected /= 2;
            }
        }
        self.is_missed = is_missed;
    }

    /// Takes in the oldest sample that was read since the last check. To be called after
    /// [`Continuity::on_look`].
    pub fn on_oldest(&mut self, oldest: UnixMillis) {
        self.began = self.began.min(oldest);
        if std::mem::take(&mut self.is_back) {
            self.back_from = Some(oldest.min(self.checked));
        }
    }

    /// Another process has heard the source since then.
    pub fn grant_whole_since(&mut self, since: UnixMillis) {
        self.began = self.began.min(since);
        self.whole_since = self.whole_since.min(since);
    }

    /// Sets the largest jump that is no hole, until the source's own steps are known.
    pub fn grant_step(&mut self, step_max: Millis) {
        self.step_granted = step_max;
    }

    /// The source has moved to another seat. The step that it was granted was that of other series, so a longer
    /// one of its own was no hole.
    pub fn on_moved(&mut self) {
        if self.own_jump_max() != Millis(u64::MAX) || self.step_unusual <= self.step_granted {
            return;
        }
        self.steps.add(std::mem::take(&mut self.step_unusual));
        self.steps_unusual = 0;
        if self.holes == 0 {
            (self.whole_since, self.hole_from) = (self.began, None);
        }
    }

    /// The request that comes now begins with a series that has come in time, as it does once in this
    /// interval; 0: it is late, or new. To be called before its step and its presence are taken in.
    pub fn on_in_time(&mut self, interval: Millis) {
        self.in_time = interval;
        self.pauses.on_in_time(interval);
    }

    /// It was missed, but no scrape of it was: that was a pause between two rounds.
    pub fn was_in_time(&self) -> bool {
        self.was_in_time
    }

    /// Takes in the longest step of the samples since the last check, from the newest known sample
    /// to the first of a request, or within one. A jump is a hole that ends at `first`.
    pub fn on_step(&mut self, step: Millis, first: UnixMillis) {
        let jump_max = self.jump_max();
        if step > jump_max && is_within_round(step, self.in_time) {
            self.steps.add_usual(step);
            return;
        }
        if step > jump_max {
            self.on_in_time(Millis(0));
            self.was_in_time = false;
            self.whole_since = self.whole_since.max(first);
            self.hole_from = Some(first.before(step));
        }
        // One or two failed scrapes are no new interval: else one jump would allow the next.
        let usual = self.steps.usual().0;
        let is_learned = self.own_jump_max() == Millis(u64::MAX) && step <= jump_max;
        if step.0 <= usual + usual / 2 || is_learned {
            if step > self.steps.longest {
                self.longest_step_ended = first;
            }
            self.steps.add(step);
            return;
        }
        self.on_unusual_step(step, first);
        if self.steps_unusual > HOLES_UNUSUAL_MAX {
            self.steps.add_usual(step);
        }
    }

    /// Holes are rare and of any length. A step that comes again and again is the way in which the
    /// targets are now spread over the interval.
    fn on_unusual_step(&mut self, step: Millis, first: UnixMillis) {
        let known = self.step_unusual.0;
        let is_alike = step.0 >= known - known / 3 && step.0 <= known + known / 2;
        let is_soon = first <= self.last_unusual_step.after(step.times(STEPS_IN_INTERVAL_MAX));
        if !is_alike || !is_soon {
            (self.step_unusual, self.steps_unusual) = (step, 0);
        }
        self.last_unusual_step = first;
        self.steps_unusual += 1;
    }

    fn on_heard(&mut self, now: Millis, unix_now: UnixMillis, last_heard: Millis) {
        let silence = now.since(self.last_heard);
        self.last_heard = last_heard;
        let was_waiting = std::mem::take(&mut self.checks_waiting) > WAITING_LOOKS_MAX;
        self.waited_until =
            was_waiting.then_some(last_heard).or(self.waited_until).filter(|_| !self.is_missed);
        // A pause that was the endpoint's fault, or ours, says nothing about its rounds.
        let in_time = std::mem::take(&mut self.in_time);
        let is_in_time = is_within_round(silence, in_time) && !was_waiting;
        if self.is_missed {
            self.was_in_time = is_in_time;
        }
        if is_in_time {
            self.is_missed = false;
            return self.pauses.on_look(now, last_heard);
        }
        let pauses = self.pauses.rhythm();
        let is_unusual = silence >= self.unless_new(pauses.usual(), pauses.longest);
        // One that was refused is missed once it should have tried again.
        self.is_back |= self.is_missed || is_unusual && !was_waiting;
        if !std::mem::take(&mut self.is_missed) {
            // A pause that was the endpoint's fault, or ours, says nothing about the source.
            return match was_waiting {
                true => self.pauses.skip(last_heard),
                false => self.pauses.on_look(now, last_heard),
            };
        }
        self.whole_since = self.whole_since.max(unix_now);
        self.hole_from = Some(unix_now.before(silence));
        if now.since(self.hole_ended) > RHYTHM_SPAN {
            self.holes = 0;
        }
        self.hole_ended = now;
        self.holes += 1;
        if self.holes > HOLES_UNUSUAL_MAX {
            // The pauses have another length from now on.
            self.holes = 0;
            (self.checks, self.checks_disconnected) = (0, 0);
            return self.pauses.relearn(now, last_heard);
        }
        // A proxy in front may close the connections in each pause, and this one be the first.
        match was_waiting || self.is_known() || self.steps.second > STEP_WITHIN_SCRAPE_MAX {
            true => self.pauses.skip(last_heard),
            false => self.pauses.on_look(now, last_heard),
        }
    }

    fn is_overdue(&self, now: Millis, presence: &Presence) -> bool {
        let pauses = self.pauses.rhythm();
        let longest = self.unless_new(pauses.usual(), pauses.longest);
        // A refused source has something to send, and tries again soon.
        let is_silent =
            now >= self.retries_until && (presence.refused || presence.silence(now) >= longest);
        let is_cut_off = self.keeps_connections()
            && !(presence.connected || presence.may_reconnect || presence.ends_connections);
        !presence.in_flight && (is_cut_off || is_silent)
    }

    fn keeps_connections(&self) -> bool {
        self.checks >= LOOKS_MIN
            && self.checks_disconnected * 100 <= self.checks * DISCONNECTED_LOOKS_PERCENT_MAX
    }

    /// The source should have been heard by now, and was not.
    pub fn is_missed(&self) -> bool {
        self.is_missed
    }

    /// Its oldest known sample, or the time when it was first heard.
    pub fn began(&self) -> UnixMillis {
        self.began
    }

    /// True if it had to wait a moment ago, and has kept the samples of that time.
    pub fn has_backlog(&self) -> bool {
        self.waited_until.is_some_and(|until| self.last_heard.since(until) < SENDER_BACKOFF_MAX)
    }

    /// Time since which the data has no hole.
    pub fn whole_since(&self) -> UnixMillis {
        self.whole_since
    }

    /// The first sample with which it came, or came back from its last unusual pause. What it was to
    /// send meanwhile it may have kept, or lost. `None`: none was read.
    pub fn back_from(&self) -> Option<UnixMillis> {
        self.back_from
    }

    /// The longest of the usual pauses.
    pub fn pause(&self) -> Millis {
        self.pauses.longest()
    }

    /// The longest step of its samples that has not counted as a hole.
    pub fn step(&self) -> Millis {
        self.steps.longest
    }

    /// The sample behind [`Continuity::step`].
    pub fn step_ended(&self) -> UnixMillis {
        self.longest_step_ended
    }

    /// The largest jump of the timestamps that is no hole. A longer pause may be the endpoint's
    /// fault; a jump is the source's own.
    pub fn jump_max(&self) -> Millis {
        match self.own_jump_max() {
            Millis(u64::MAX) => self.step_granted,
            known => known,
        }
    }

    fn own_jump_max(&self) -> Millis {
        if self.steps.longest == Millis(0) {
            // The first step tells the interval.
            return Millis(u64::MAX);
        }
        // A step longer than twice any pause is no interval.
        let longest = self.steps.longest.min(self.pauses.rhythm().longest.times(2));
        self.unless_new(self.steps.usual(), longest)
    }

    /// A request whose first sample is older than this is behind. It may span so much time that the
    /// first samples seem to jump: then all of its timestamps are to be read.
    pub fn behind_max(&self) -> Millis {
        let jump_max = if self.is_known() { self.jump_max() } else { UNUSUAL_PAUSE_MIN };
        Millis(jump_max.0 / 2).min(LOW_MARK_SPAN_MIN)
    }

    /// Begin of the last hole: the last sample before it, or the time when the source was last
    /// heard.
    pub fn hole_from(&self) -> Option<UnixMillis> {
        self.hole_from
    }

    /// The source has been known for long enough to call a pause unusual.
    pub fn is_known(&self) -> bool {
        self.is_known_by(self.pauses.rhythm().longest)
    }

    fn is_known_by(&self, longest: Millis) -> bool {
        self.pauses.known_for() >= RHYTHM_KNOWN_MIN.max(longest.times(4))
    }

    /// Twice the usual length, or no limit as long as the source is new.
    fn unless_new(&self, usual: Millis, longest: Millis) -> Millis {
        match self.is_known_by(longest) {
            true => UNUSUAL_PAUSE_MIN.max(usual.times(2)),
            false => Millis(u64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Watched(Continuity, Presence);

    impl Watched {
        fn at(mut self, now: u64, heard: bool, connected: bool) -> Watched {
            if heard {
                self.1.last_heard = Millis(now);
            }
            self.1.connected = connected;
            self.0.on_look(Millis(now), UnixMillis(now as i64), &self.1);
            self
        }

        /// Heard every `pause`, checked ten times a second.
        fn heard_every(mut self, pause: u64, from: u64, to: u64) -> Watched {
            for now in (from..to).step_by(100) {
                self = self.at(now, (now - from).is_multiple_of(pause), true);
            }
            self
        }
    }

    fn watched(pause: u64, until: u64) -> Watched {
        let first = Watched(Continuity::new(Millis(0), UnixMillis(0)), Presence::default());
        first.heard_every(pause, 0, until)
    }

    #[test]
    fn a_pause_within_the_usual_leaves_a_source_whole() {
        for pause in [100, 1000, 15_000, 60_000] {
            let Watched(continuity, _) = watched(pause, 400_000);
            assert!(!continuity.is_missed());
            assert_eq!(continuity.whole_since(), UnixMillis(0), "{pause}");
            assert_eq!(continuity.pause(), Millis(pause));
        }
    }

    #[test]
    fn a_pause_of_more_than_twice_the_usual_is_a_hole_whenever_it_happens() {
        let mut source = watched(1000, 20_000);
        for hole in 0..2 {
            let from = 19_000 + hole * 40_000;
            source = source.at(from + 1900, false, true);
            assert!(!source.0.is_missed());
            source = source.at(from + 2100, false, true);
            assert!(source.0.is_missed());
            source = source.at(from + 25_000, true, true);
            assert!(!source.0.is_missed());
            assert_eq!(source.0.whole_since(), UnixMillis(from as i64 + 25_000));
            assert_eq!(source.0.hole_from(), Some(UnixMillis(from as i64)));
            source = source.heard_every(1000, from + 26_000, from + 40_100);
        }
    }

    #[test]
    fn a_hole_ends_now_at_the_latest_though_the_clock_is_ahead() {
        let mut source = watched(1000, 20_000);
        source.0.on_step(Millis(1000), UnixMillis(79_000));
        source.0.on_step(Millis(7000), UnixMillis(86_000));
        source = source.at(26_100, true, true);
        assert_eq!(source.0.whole_since(), UnixMillis(26_100));
        assert_eq!(source.0.hole_from(), Some(UnixMillis(19_100)));
        source.0.on_oldest(UnixMillis(86_000));
        assert_eq!(source.0.back_from(), Some(UnixMillis(26_100)));
    }

    #[test]
    fn a_source_that_keeps_connections_is_missed_once_they_are_gone_and_others_are_not() {
        let source = watched(15_000, 60_000).at(60_100, false, false);
        assert!(source.0.is_missed());
        let mut source = watched(15_000, 60_000);
        source.1.ends_connections = true;
        assert!(!source.at(60_100, false, false).0.is_missed(), "a proxy in front has closed it");
        let mut closing = Watched(Continuity::new(Millis(0), UnixMillis(0)), Presence::default());
        for now in (0..100_000).step_by(100) {
            closing = closing.at(now, now.is_multiple_of(15_000), false);
        }
        assert!(!closing.0.is_missed());
    }

    #[test]
    fn a_proxy_that_closes_the_connections_in_each_pause_lets_a_source_be_missed_only_once() {
        let mut source = Watched(Continuity::new(Millis(0), UnixMillis(0)), Presence::default());
        for now in (0..200_000).step_by(100) {
            let silence = now % 15_000;
            // That is known from the second pause on.
            source.1.ends_connections = now >= 15_000;
            source = source.at(now, silence == 0, silence < 7_000);
            assert_eq!(source.0.is_missed(), (7_000..15_000).contains(&now), "{now}");
        }
    }

    #[test]
    fn a_source_that_dies_after_a_few_scrapes_does_not_seem_slow_for_it() {
        let mut source = watched(1000, 3_000);
        source.0.on_step(Millis(1000), UnixMillis(2000));
        source.0.on_step(Millis(1000), UnixMillis(3000));
        source = source.at(6_000, false, false).at(9_000, true, true);
        assert_eq!(source.0.pause(), Millis(1000));
    }

    #[test]
    fn a_hole_in_its_first_seconds_is_not_its_rhythm() {
        let mut source = watched(1000, 3_100).heard_every(1000, 12_000, 60_000);
        for _ in 0..20 {
            source.0.on_step(Millis(1000), UnixMillis(3_000));
        }
        source.0.on_step(Millis(9000), UnixMillis(12_000));
        assert_eq!(source.0.jump_max(), Millis(2000));
        source = source.at(60_900, false, true);
        assert!(!source.0.is_missed());
        source = source.at(61_100, false, true);
        assert!(source.0.is_missed());
    }

    #[test]
    fn a_pause_that_comes_again_and_again_is_the_new_rhythm() {
        let mut source = watched(1000, 20_000);
        for now in (20_000..400_000).step_by(100) {
            source = source.at(now, now.is_multiple_of(10_000), true);
        }
        assert!(!source.0.is_missed());
        assert!(source.0.whole_since() < UnixMillis(100_000), "{:?}", source.0);
    }

    #[test]
    fn a_jump_of_its_samples_is_a_hole_until_it_is_the_new_interval() {
        let mut source = watched(1000, 20_000);
        for _ in 0..20 {
            source.0.on_step(Millis(1000), UnixMillis(19_000));
        }
        assert_eq!((source.0.jump_max(), source.0.behind_max()), (Millis(2000), Millis(1000)));
        source.0.on_step(Millis(7000), UnixMillis(26_000));
        assert_eq!(source.0.whole_since(), UnixMillis(26_000));
        assert_eq!(source.0.hole_from(), Some(UnixMillis(19_000)));
        for _ in 0..HOLES_UNUSUAL_MAX {
            source.0.on_step(Millis(7000), UnixMillis(33_000));
        }
        assert_eq!(source.0.jump_max(), Millis(14_000));
    }

    #[test]
    fn the_first_step_is_the_interval_however_long_the_source_is_known() {
        let mut source = watched(8000, 8_100);
        assert_eq!(source.0.jump_max(), Millis(u64::MAX));
        source.0.on_step(Millis(8000), UnixMillis(16_000));
        assert_eq!(source.0.hole_from(), None);
    }

    #[test]
    fn until_its_steps_are_known_a_source_may_jump_as_far_as_it_is_granted() {
        let mut source = watched(1000, 1_100);
        source.0.grant_step(Millis(4000));
        assert_eq!(source.0.jump_max(), Millis(4000));
        source.0.on_step(Millis(1000), UnixMillis(1_000));
        assert_eq!(source.0.hole_from(), None);
        source.0.on_step(Millis(4001), UnixMillis(5_001));
        assert_eq!(source.0.hole_from(), Some(UnixMillis(1_000)));
        let known = source.heard_every(1000, 2_000, 10_000);
        assert_eq!(known.0.jump_max(), Millis(2000));
    }

    #[test]
    fn the_first_sample_after_each_unusual_pause_tells_what_a_source_has_kept() {
        let mut source = watched(1000, 20_000);
        source.0.on_oldest(UnixMillis(500));
        source.0.on_oldest(UnixMillis(1500));
        assert_eq!(source.0.back_from(), Some(UnixMillis(500)));
        source = source.at(30_000, false, true).at(40_000, true, true);
        assert_eq!(source.0.back_from(), Some(UnixMillis(500)), "nothing was read yet");
        source.0.on_oldest(UnixMillis(19_500));
        source.0.on_oldest(UnixMillis(39_500));
        assert_eq!(source.0.back_from(), Some(UnixMillis(19_500)));
        // We stood still, and the source may have done so too.
        source = source.heard_every(1000, 41_000, 50_000).at(70_000, true, true);
        source.0.on_oldest(UnixMillis(69_500));
        assert_eq!(source.0.back_from(), Some(UnixMillis(69_500)));
    }

    #[test]
    fn a_long_step_between_short_ones_is_not_a_hole_for_ever() {
        let mut source = watched(1000, 20_000);
        for _ in 0..20 {
            source.0.on_step(Millis(1000), UnixMillis(19_000));
        }
        // Half of the targets are gone: now there is nothing for three seconds of each five.
        for cycle in 0..=i64::from(HOLES_UNUSUAL_MAX) {
            let first = UnixMillis(24_000 + 5_000 * cycle);
            source.0.on_step(Millis(3000), first);
            assert_eq!(source.0.whole_since(), first);
            source.0.on_step(Millis(1000), UnixMillis(first.0 + 1000));
        }
        let whole_since = source.0.whole_since();
        source.0.on_step(Millis(3000), UnixMillis(60_000));
        assert_eq!(source.0.whole_since(), whole_since);
    }

    #[test]
    fn holes_of_a_lifetime_are_no_rhythm() {
        let mut source = watched(1000, 20_000);
        for _ in 0..20 {
            source.0.on_step(Millis(1000), UnixMillis(19_000));
        }
        for day in 1..=10 {
            let (from, first) = (day * 86_400_000, UnixMillis(day as i64 * 86_400_000));
            // The source was off at night.
            source = source.at(from - 31_000, false, true);
            source = source.heard_every(1000, from - 30_000, from);
            source.0.on_step(Millis(20_000), first);
            assert_eq!(source.0.whole_since(), first, "{day}");
            let after = from + 3_000;
            source = source.at(after, false, true);
            assert!(source.0.is_missed(), "{day}");
            source = source.at(after + 100, true, true);
        }
    }

    #[test]
    fn one_that_was_refused_is_back_after_it_was_missed() {
        let mut source = watched(1000, 20_000);
        source.0.on_oldest(UnixMillis(500));
        source.1.refused = true;
        source = source.at(28_000, false, true);
        source.1.refused = false;
        source = source.at(40_000, true, true);
        source.0.on_oldest(UnixMillis(20_500));
        assert_eq!(source.0.back_from(), Some(UnixMillis(20_500)));
    }

    #[test]
    fn one_that_was_refused_and_does_not_try_again_has_a_hole_whatever_its_rhythm() {
        for known in [0, 400_000] {
            let source = watched(60_000, known);
            let mut source = Watched(source.0, Presence { refused: true, ..source.1 });
            let from = source.1.last_heard.0;
            source = source.at(from + 6900, false, true);
            assert!(!source.0.is_missed(), "{known}");
            source = source.at(from + 7000, false, true);
            assert!(source.0.is_missed(), "{known}");
        }
    }

    #[test]
    fn one_shard_that_tries_again_later_holds_up_the_others_and_makes_no_hole() {
        let mut source = watched(1000, 20_000);
        source.1.refused = true;
        source = source.at(20_000, true, true);
        // The endpoint is back, and another shard was quicker.
        source.1.refused = false;
        source = source.at(21_000, true, true);
        for now in (21_100..25_000).step_by(100) {
            source = source.at(now, false, true);
            assert!(!source.0.is_missed(), "{now}");
        }
        source = source.at(25_000, true, true);
        assert_eq!((source.0.hole_from(), source.0.pause()), (None, Millis(1000)));
        // A source that has died meanwhile is missed as soon as all of it should have tried.
        source = source.at(27_100, false, true);
        assert!(source.0.is_missed());
    }

    #[test]
    fn of_a_source_that_is_new_all_that_is_not_fresh_is_looked_at_whole() {
        let new = Continuity::new(Millis(0), UnixMillis(0));
        assert_eq!((new.is_known(), new.jump_max()), (false, Millis(u64::MAX)));
        assert_eq!(new.behind_max(), Millis(1000));
    }
}
