//! The ticker's memory of one group from beat to beat: pauses and holes of its sources, and the low
//! mark.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::limits::{LOW_MARK_SPAN_MAX, PROMOTION_RESERVED};
use crate::base::time::{Millis, UnixMillis};
use crate::election::clock_offset::{ClockAhead, ClockOffset, clock_fault};
use crate::election::continuity::Continuity;
use crate::election::expiry::{Expiry, PauseHistory, Presence};
use crate::election::group_state::GroupState;
use crate::election::group_view::{Cause, GroupView, NodeRole};
use crate::election::lost_standby::Companions;
use crate::election::progress::GroupProgress;
use crate::election::progress_watch::ProgressWatch;
use crate::election::promotion::{Candidate, GroupSnapshot, WantedSource};
use crate::election::seat_history::{Promotion, SeatHistory};
use crate::election::source::SourceId;
use crate::handover::low_mark::{HoldWindow, LowMarkProgress, MemoryPressure, low_mark_span};

#[derive(Debug, Default)]
pub struct GroupMonitor {
    histories: BTreeMap<SourceId, Box<SourceHistory>>,
    candidates: Vec<Candidate>,
    low_mark: LowMarkProgress,
    progress: Option<GroupProgress>,
    progress_watch: ProgressWatch,
    /// Requests go to another node, or wait for one.
    is_relayed: bool,
    is_lead_certain: bool,
    resumed_at: Option<UnixMillis>,
    /// The promoted source at the last beat.
    promoted: Option<SourceId>,
    companions: Companions,
}

/// Memory of one source.
#[derive(Clone, Copy, Debug)]
struct SourceHistory {
    pauses: PauseHistory,
    continuity: Continuity,
    clock: ClockOffset,
    /// The log has named its clock as wrong.
    is_clock_named: bool,
}

impl SourceHistory {
    fn new(last_heard: Millis, unix_now: UnixMillis) -> SourceHistory {
        SourceHistory {
            pauses: PauseHistory::new(last_heard),
            continuity: Continuity::new(last_heard, unix_now),
            clock: ClockOffset::default(),
            is_clock_named: false,
        }
    }
}

/// Memory of sources that have left one group, and may have their seat in another.
#[derive(Debug, Default)]
pub struct MovedSources(BTreeMap<SourceId, Box<SourceHistory>>);

impl GroupMonitor {
    /// Passes on the memory of sources that have gone.
    pub fn give_up_moved(&mut self, group: &GroupState, moved: &mut MovedSources) {
        let sources = group.sources();
        let is_there = |id: SourceId| sources.all.iter().any(|source| source.id == id);
        let gone: Vec<SourceId> =
            self.histories.keys().copied().filter(|id| !is_there(*id)).collect();
        moved.0.extend(gone.iter().filter_map(|id| self.histories.remove_entry(id)));
    }

    /// Takes over the memory of sources that have come.
    pub fn take_in_moved(&mut self, group: &GroupState, moved: &mut MovedSources) {
        if moved.0.is_empty() {
            return;
        }
        for source in &group.sources().all {
            let Some(mut history) = moved.0.remove(&source.id) else { continue };
            history.continuity.on_moved();
            source.go_on_from(group.progress());
            self.histories.insert(source.id, history);
        }
    }

    /// Looks at all sources, and at the progress of the promoted one.
    pub fn update(&mut self, group: &GroupState, now: Millis, unix_now: UnixMillis) {
        // Relayed requests are neither sampled nor kept here. Their source counts as new at the
        // moment when this node takes the lead.
        self.is_relayed = match group.view().role {
            NodeRole::Relay(_) => true,
            NodeRole::LeaderUnknown => self.is_relayed,
            NodeRole::Leader | NodeRole::Mirror | NodeRole::LeaderGone => false,
        };
        self.is_lead_certain = group.is_lead_certain(now);
        self.resumed_at = group.resumed_at();

        self.candidates.clear();
        let may_reconnect = group.reconnects(now);
        for source in &group.sources().all {
            let mut presence = Presence { may_reconnect, ..source.presence() };
            // A source that has not sent a whole request yet has not been heard.
            if presence.last_heard == Millis(0) {
                continue;
            }
            let new = || Box::new(SourceHistory::new(presence.last_heard, unix_now));
            let SourceHistory { pauses, continuity, clock, .. } =
                &mut **self.histories.entry(source.id).or_insert_with(new);
            if self.is_relayed {
                source.forget_samples();
                *continuity = Continuity::new(presence.last_heard, unix_now);
            } else if let Some(since) = source.take_granted_whole_since() {
                continuity.grant_whole_since(since);
            }
            if let Some(interval) = source.take_in_time() {
                pauses.on_in_time(interval);
                continuity.on_in_time(interval);
            }
            presence = pauses.on_presence(now, presence);
            if let Some((step, first)) = source.take_step() {
                // The very first step may be a hole. Held requests can fill it only if the delivered ones are known.
                if self.resumed_at.is_some() {
                    continuity.grant_step(source.step_granted());
                }
                continuity.on_step(step, first);
            }
            continuity.grant_step(source.step_granted());
            continuity.on_look(now, unix_now, &presence);
            source.take_oldest().into_iter().for_each(|oldest| continuity.on_oldest(oldest));
            if clock.is_due(now)
                && let Some(ahead_ms) = source.take_clock_reading(now.0)
            {
                clock.on_reading(ahead_ms, now);
                source.set_clock_offset_ms(clock.offset_ms());
            }
            source.set_steps_max(continuity.jump_max(), continuity.behind_max());

            source.set_whole_since(continuity.whole_since());
            source.set_just_heard(pauses.is_just_heard(now));
            self.candidates.push(Candidate {
                heard: source.heard(),
                presence,
                pauses: *pauses,
                continuity: *continuity,
                newest_sample: source.newest_sample().map(|newest| newest.min(unix_now)),
                must_retry: presence.refused || source.has_doubts(),
                late: clock.behind(),
                is_clock_unsettled: clock.is_unsettled(now),
                lacks_series: source.lacks_series(),
                may_lack_series: source.may_lack_series(),
                awaits_place: source.awaits_place(!group.seats.is_empty()),
                is_being_placed: !source.is_placed() && source.will_be_placed(),
            });
        }
        if self.histories.len() > self.candidates.len() {
            let known: BTreeSet<SourceId> =
                self.candidates.iter().map(|it| it.heard.source).collect();
            self.histories.retain(|source, _| known.contains(source));
        }
        self.update_low_mark(group, now, unix_now);
        self.update_seat_history(group, now);
    }

    /// Notes a promotion. An operator's is wanted, and a new leader knows none: then it begins anew.
    fn update_seat_history(&mut self, group: &GroupState, now: Millis) {
        let view = **group.view();
        let promoted = view.promoted.map(|promoted| promoted.source);
        let before = std::mem::replace(&mut self.promoted, promoted);
        if view.role != NodeRole::Leader {
            return group.set_seat_history(SeatHistory::default());
        }
        let Some(source) = promoted.filter(|_| promoted != before) else { return };
        let Some(name) = group.source_name(source) else { return };
        let cause = view.plan().map(|plan| plan.cause);
        let promotion = Promotion { source: name.without_port(), at: now, cause };
        group.set_seat_history(match cause {
            Some(Cause::Order | Cause::Lead) => SeatHistory::default().with(promotion),
            Some(_) | None => group.seat_history().with(promotion),
        });
    }

    /// Publishes whether the group has lost its last standby. Only the leader hears of all sources.
    pub fn publish_lost_standby(&mut self, group: &GroupState, expiry: &Expiry, now: Millis) {
        if group.view().role != NodeRole::Leader {
            self.companions = Companions::default();
            return group.set_lost_standby(None);
        }
        let (mut live, mut known, may_reconnect) = (BTreeSet::new(), 0, group.reconnects(now));
        for source in &group.sources().all {
            let Some(history) = self.histories.get(&source.id) else { continue };
            let presence = Presence { may_reconnect, ..source.presence() };
            let presence = history.pauses.judge_connections(presence);
            let lost_after = history.pauses.lost_after(&presence, expiry);
            let is_live = lost_after.is_none_or(|after| presence.silence(now) < after);
            if is_live && live.insert(source.name_without_port.clone()) {
                known += usize::from(history.continuity.is_known());
            }
        }
        if self.companions.has_others(&live) {
            self.companions.forget(&group.seats.moved());
        }
        group.set_lost_standby(self.companions.on_tick(live, known, now));
    }

    /// Notes how far the data has come, for sources that this node, or the next leader, has not
    /// heard. To be called at every beat, after [`GroupMonitor::update`].
    pub fn update_progress(&mut self, group: &GroupState, expiry: &Expiry, now: Millis) {
        let view = **group.view();
        let progress = self.progress_watch.on_look(&view, &self.candidates, expiry, now);
        if progress.is_some() {
            group.set_progress(progress);
        }
        self.progress = group.progress();
    }

    fn update_low_mark(&mut self, group: &GroupState, now: Millis, unix_now: UnixMillis) {
        let view = **group.view();
        let of = view.promoted.and_then(|promoted| self.histories.get(&promoted.source));
        let pause = of.map_or(Millis(0), |history| history.continuity.pause());
        let span = low_mark_span(pause);
        group.marks.set_low_mark_span(span);
        // If a source's clock is ahead, its samples are older than they say.
        let ahead = ClockAhead::of(of.and_then(|history| history.clock.offset_ms()), 0).most();
        let of_cores = group.marks.cores_low_mark().map(|low| low.before(ahead));
        self.low_mark.on_look(&view, (now, unix_now), span, of_cores);
        // Other nodes hold requests until they are told a mark. That bodies are unreadable is known
        // late: at first there are none.
        let is_unreadable =
            self.low_mark.steady_for(now) >= LOW_MARK_SPAN_MAX && self.is_unreadable();
        let unreadable = || is_unreadable.then(|| unix_now.before(LOW_MARK_SPAN_MAX));
        group.marks.set_low_mark(self.low_mark.low_mark().or_else(unreadable));
    }

    /// Sources whose clock has gone wrong since the last call, with the fault, or is right again.
    pub fn take_clock_news(&mut self) -> Vec<(SourceId, Option<String>)> {
        let mut news = Vec::new();
        for (source, history) in &mut self.histories {
            let fault = history.clock.offset_ms().and_then(clock_fault);
            if std::mem::replace(&mut history.is_clock_named, fault.is_some()) != fault.is_some() {
                news.push((*source, fault));
            }
        }
        news
    }

    /// Publishes the silence after which each source is lost, here and on a next leader.
    pub fn publish_silence_limits(&self, group: &GroupState, expiry: &Expiry) {
        let connected = Presence { connected: true, ..Presence::default() };
        for source in &group.sources().all {
            let Some(pauses) = self.histories.get(&source.id).map(|it| &it.pauses) else {
                continue;
            };
            let silence_max = pauses.lost_after(&connected, expiry).unwrap_or(expiry.expiry_max);
            source.set_silence_max_elsewhere(silence_max.max(PROMOTION_RESERVED));
            let presence = pauses.judge_connections(source.presence());
            source.set_lost_after(pauses.lost_after(&presence, expiry));
        }
    }

    /// The group as the election sees it.
    pub fn snapshot(
        &self,
        view: GroupView,
        wanted: Option<WantedSource>,
        now: Millis,
        unix_now: UnixMillis,
    ) -> GroupSnapshot<'_> {
        GroupSnapshot {
            view,
            wanted,
            candidates: &self.candidates,
            low_mark: self.low_mark.low_mark(),
            progress: self.progress,
            resumed_at: self.resumed_at,
            suspect_for: self.progress_watch.suspect_for(now),
            is_lead_certain: self.is_lead_certain,
            now,
            unix_now,
        }
    }

    /// Requests that may be released now, see [`LowMarkProgress::release`].
    pub fn release(
        &self,
        view: GroupView,
        window: Millis,
        pressure: MemoryPressure,
        unix_now: UnixMillis,
    ) -> Option<(UnixMillis, HoldWindow)> {
        let unreadable_now = self.is_unreadable().then_some(unix_now);
        self.low_mark.release(&view, window, pressure, unreadable_now)
    }

    /// The promoted source sends bodies without readable timestamps.
    fn is_unreadable(&self) -> bool {
        let source = self.low_mark.source();
        let promoted = self.candidates.iter().find(|it| Some(it.heard.source) == source);
        promoted.is_some_and(|promoted| promoted.newest_sample.is_none())
    }

    pub fn candidates(&self) -> &[Candidate] {
        &self.candidates
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, SocketAddr};
    use std::sync::Arc;

    use super::*;
    use crate::base::limits::SOURCES_MAX;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::{Event, PinState, PriorLead, ReplayFrom, Successor};
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::election::source_state::SourceState;

    const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), 1);

    fn attach(groups: &GroupRegistry) -> (Arc<GroupState>, Arc<SourceState>) {
        let name = SourceName::Named((*b"a").into());
        let attached = groups.attach(&GroupName::default(), &name, Weight(0), ADDRESS);
        attached.expect("there is room")
    }

    #[test]
    fn a_source_that_was_relayed_has_no_hole_when_this_node_takes_the_lead() {
        let groups = GroupRegistry::new(1, SOURCES_MAX).without_leader();
        let (group, source) = attach(&groups);
        let mut monitor = GroupMonitor::default();
        let mut beat = |now: u64| {
            monitor.update(&group, Millis(now), UnixMillis(now as i64));
            monitor.candidates()[0].continuity
        };
        // Before the leader was known, a request waited here and was sampled.
        source.on_heard(0, Millis(1000));
        source.on_samples(0, (UnixMillis(900), UnixMillis(900)), None);
        beat(1000);
        group.on_event(Event::LeadLost(NodeRole::Relay(ADDRESS)), Millis(0)).expect("a change");
        for now in (1100..30_000).step_by(100) {
            source.on_heard(0, Millis(now));
            beat(now);
        }
        group.on_event(Event::LeadTaken(PriorLead::None), Millis(0)).expect("a change");
        let first = UnixMillis(29_900);
        assert!(!source.on_samples(0, (first, first), None), "a jump of 29 s, all of it delivered");
        let continuity = beat(30_000);
        assert_eq!(continuity.hole_from(), None);
        assert_eq!(continuity.whole_since(), UnixMillis(29_900), "nothing before is held here");
    }

    #[test]
    fn progress_counts_from_the_next_beat_on_unless_a_hole_is_suspected() {
        let groups = GroupRegistry::new(1, 10);
        let (group, source) = attach(&groups);
        source.on_remote_write();
        let mut monitor = GroupMonitor::default();
        let mut beat = |now: u64| {
            source.on_heard(0, Millis(now));
            source.on_samples(0, (UnixMillis(now as i64), UnixMillis(now as i64)), None);
            monitor.update(&group, Millis(now), UnixMillis(now as i64));
            let expiry = Expiry { expiry: Millis(5000), expiry_max: Millis(90_000) };
            monitor.update_progress(&group, &expiry, Millis(now));
            group.progress().map(|progress| progress.newest)
        };
        assert_eq!((beat(1000), beat(1100)), (None, None), "nobody is promoted");
        group.on_event(Event::Heard(source.heard()), Millis(0)).expect("it is promoted");
        assert_eq!((beat(1200), beat(1300)), (None, Some(UnixMillis(1200))));
        group.on_event(Event::HoleSuspected(source.id), Millis(0)).expect("it is promoted");
        assert_eq!((beat(5000), beat(5100)), (Some(UnixMillis(1200)), Some(UnixMillis(1200))));
        group.on_event(Event::SuspicionCleared(source.id), Millis(0)).expect("it was suspected");
        assert_eq!((beat(5200), beat(5300)), (Some(UnixMillis(5100)), Some(UnixMillis(5200))));
    }

    #[test]
    fn a_source_that_fell_silent_together_with_the_promoted_one_counts_when_that_is_lost() {
        let groups = GroupRegistry::new(1, 10);
        let (group, first) = attach(&groups);
        let name = SourceName::Named((*b"b").into());
        let attached = groups.attach(&GroupName::default(), &name, Weight(0), ADDRESS);
        let (_, second) = attached.expect("there is room");
        let mut monitor = GroupMonitor::default();
        let expiry = Expiry { expiry: Millis(5000), expiry_max: Millis(10_000) };
        for now in (1_000..40_000).step_by(100) {
            let unix_now = UnixMillis(now as i64);
            // Every five seconds, the second one later than the first, until both fall silent.
            let due = [&first, &second].into_iter().zip([0, 2_400]);
            for (source, _) in due.filter(|(_, late)| now < 25_000 && now % 5_000 == *late) {
                source.on_remote_write();
                source.on_heard(0, Millis(now));
                source.on_samples(0, (unix_now, unix_now), None);
            }
            if now == 5_000 {
                group.on_event(Event::Heard(first.heard()), Millis(0)).expect("it is promoted");
            }
            if now == 31_000 {
                let successor = Some(Successor::without_hole(second.heard()));
                let event =
                    Event::SilenceChecked { at: first.id, lost_after: Millis(5_000), successor };
                let change = group.on_event(event, Millis(11_000)).expect("it is silent");
                group
                    .on_event(Event::HandoverOpened(change.after().epoch), Millis(0))
                    .expect("it is closed");
            }
            monitor.update(&group, Millis(now), unix_now);
            monitor.update_progress(&group, &expiry, Millis(now));
        }
        let progress = group.progress().expect("both have sent samples");
        assert_eq!((progress.newest, progress.sources), (UnixMillis(22_400), 2));
    }

    #[test]
    fn a_source_that_is_silent_between_its_scrape_rounds_has_no_hole() {
        let groups = GroupRegistry::new(1, 10);
        let (group, source) = attach(&groups);
        let mut monitor = GroupMonitor::default();
        for now in (20_000..140_000).step_by(100) {
            let (round, within) = (now / 20_000 * 20_000, now % 20_000);
            // Six targets follow each other, then nothing comes for 7.5 s.
            if within % 2_500 == 0 && within <= 12_500 {
                let at = UnixMillis((round + within) as i64);
                source.on_first_series(within, at);
                source.on_samples(0, (at, at), None);
                source.on_heard(0, Millis(now));
            }
            monitor.update(&group, Millis(now), UnixMillis(now as i64));
            let Candidate { pauses, continuity, .. } = monitor.candidates()[0];
            assert_eq!(continuity.hole_from(), None, "at {now}");
            let longest = if now < 40_000 { 0 } else { 7_500 };
            assert!(pauses.rhythm().usual() >= Millis(longest), "at {now}");
        }
    }

    #[test]
    fn the_offset_of_a_clock_is_published_after_two_scrapes() {
        let groups = GroupRegistry::new(2, 10);
        let (group, source) = attach(&groups);
        let mut monitor = GroupMonitor::default();
        for now in (1_000..32_000).step_by(100) {
            if now % 15_000 == 1_000 {
                source.on_heard(1, Millis(now));
                source.on_clock_reading(1, UnixMillis(now as i64 + 60_000), UnixMillis(now as i64));
            }
            monitor.update(&group, Millis(now), UnixMillis(now as i64));
            let known = (now >= 16_000).then_some(60_000);
            assert_eq!(source.clock_offset_ms(), known, "{now}");
        }
        let fault = Some("is 1m0s ahead of ours".to_owned());
        assert_eq!(monitor.take_clock_news(), [(source.id, fault)]);
        assert_eq!(monitor.take_clock_news(), []);
    }

    #[test]
    fn a_source_whose_connections_went_with_the_node_that_relayed_them_is_not_missed() {
        for (reconnects_until, is_missed) in [(Millis(0), true), (Millis(23_000), false)] {
            let groups = GroupRegistry::new(1, 10);
            let (group, source) = attach(&groups);
            let mut monitor = GroupMonitor::default();
            for now in (1_000..20_000).step_by(100) {
                source.on_heard(0, Millis(now / 500 * 500));
                monitor.update(&group, Millis(now), UnixMillis(now as i64));
            }
            source.detach();
            group.set_reconnects_until(reconnects_until);
            monitor.update(&group, Millis(20_000), UnixMillis(20_000));
            assert_eq!(monitor.candidates()[0].continuity.is_missed(), is_missed);
            // Silence says as much as ever.
            monitor.update(&group, Millis(22_900), UnixMillis(22_900));
            assert!(monitor.candidates()[0].continuity.is_missed());
        }
    }

    #[test]
    fn who_has_not_come_yet_while_sources_reconnect_does_not_keep_its_connections() {
        let groups = GroupRegistry::new(1, 10);
        let (group, source) = attach(&groups);
        source.expect(Millis(1_000), Millis(10_000));
        source.detach();
        group.set_reconnects_until(Millis(3_000));
        let mut monitor = GroupMonitor::default();
        for now in (1_000..8_000).step_by(100) {
            monitor.update(&group, Millis(now), UnixMillis(now as i64));
            assert!(!monitor.candidates()[0].continuity.is_missed(), "{now}");
        }
    }

    #[test]
    fn other_nodes_are_told_a_mark_also_where_nothing_can_be_read() {
        let groups = GroupRegistry::new(1, 10);
        let (group, source) = attach(&groups);
        source.on_heard(0, Millis(1_000));
        group.on_event(Event::Heard(source.heard()), Millis(0)).expect("it is promoted");
        let mut monitor = GroupMonitor::default();
        monitor.update(&group, Millis(1_000), UnixMillis(1_000));
        assert_eq!(group.marks.low_mark(), None);
        let now = LOW_MARK_SPAN_MAX.0 + 5_000;
        monitor.update(&group, Millis(now), UnixMillis(now as i64));
        assert_eq!(group.marks.low_mark(), Some(UnixMillis(5_000)));
        // From then on its deliveries are known.
        source.on_samples(0, (UnixMillis(900), UnixMillis(900)), None);
        monitor.update(&group, Millis(now + 100), UnixMillis(now as i64 + 100));
        assert_eq!(group.marks.low_mark(), None);
    }

    const EXPIRY: Expiry = Expiry { expiry: Millis(5000), expiry_max: Millis(90_000) };

    #[test]
    fn a_group_misses_a_standby_that_it_had_and_only_the_leader_knows() {
        let groups = GroupRegistry::new(1, 10);
        let (group, one) = attach(&groups);
        let other = SourceName::Address(ADDRESS.ip(), Weight(1));
        let other = || groups.attach(&group.name, &other, Weight(1), ADDRESS).expect("room").1;
        let standby = other();
        let mut monitor = GroupMonitor::default();
        let mut look = |from: u64, to: u64, heard: &[&SourceState]| {
            for now in (from..to).step_by(100) {
                heard.iter().for_each(|source| source.on_heard(0, Millis(now)));
                monitor.update(&group, Millis(now), UnixMillis(now as i64));
                monitor.publish_lost_standby(&group, &EXPIRY, Millis(now));
            }
            group.lost_standby().map(|lost| (lost.names.join(" "), lost.since))
        };
        assert_eq!(look(1_000, 10_000, &[&one]), None, "it never had one");
        assert_eq!(look(10_000, 20_000, &[&one, &standby]), None);
        standby.detach();
        assert_eq!(look(20_000, 24_000, &[&one]), None, "it may come back over a new connection");
        let lost = look(24_000, 30_000, &[&one]).expect("it is missed");
        assert_eq!(lost, ("10.0.0.1/1".to_owned(), Millis(24_800)));
        assert_eq!(look(30_000, 31_000, &[&one, &other()]), None, "it is back");
        group.on_event(Event::LeadLost(NodeRole::Relay(ADDRESS)), Millis(0)).expect("a change");
        assert_eq!(look(31_000, 200_000, &[&one]), None, "it comes over another node");
    }

    #[test]
    fn promotions_are_counted_but_for_those_that_an_operator_wanted() {
        let groups = GroupRegistry::new(1, 10);
        let (group, one) = attach(&groups);
        let name = SourceName::Named((*b"b").into());
        let (_, other) = groups.attach(&group.name, &name, Weight(0), ADDRESS).expect("room");
        // Without remote write there is no hand-over, whose plan tells the cause.
        [&one, &other].iter().for_each(|source| source.on_remote_write());
        let mut monitor = GroupMonitor::default();
        let mut now = 0;
        let mut promote = |event: Event| {
            group.on_event(event, Millis(5000)).expect("a change");
            now += 1000;
            monitor.update(&group, Millis(now), UnixMillis(now as i64));
            group.seat_history().unrest(Millis(now)).is_some()
        };
        let lost = |at: &SourceState, to: &SourceState| {
            let (heard, replay_from) = (to.heard(), ReplayFrom::Successor);
            let successor = Some(Successor { heard, replay_from, fallback: None });
            Event::SilenceChecked { at: at.id, lost_after: Millis(5000), successor }
        };
        assert!(!promote(Event::Heard(one.heard())));
        for round in 1..=3 {
            assert!(!promote(lost(&one, &other)));
            assert_eq!(promote(lost(&other, &one)), round == 3, "the sixth change");
        }
        let epoch = group.view().epoch;
        group.on_event(Event::HandoverEnded(epoch), Millis(0)).expect("it was under way");
        let pin = PinState::Unpinned;
        assert!(!promote(Event::OperatorChose { at: one.id, by: other.heard(), pin }));
    }

    /// Time since which a source counts as whole. It was heard for 20 s by a node that did not
    /// lead, and then does.
    fn whole_since(lead: NodeRole) -> UnixMillis {
        let groups = GroupRegistry::new(1, 10).without_leader();
        let (group, source) = attach(&groups);
        group.on_event(Event::LeadLost(lead), Millis(0));
        let mut monitor = GroupMonitor::default();
        for now in (1_000..=20_000).step_by(100) {
            source.on_heard(0, Millis(now / 1000 * 1000));
            monitor.update(&group, Millis(now), UnixMillis(now as i64));
        }
        group.on_event(Event::LeadLost(NodeRole::LeaderUnknown), Millis(0));
        monitor.update(&group, Millis(20_100), UnixMillis(20_100));
        group.on_event(Event::LeadTaken(PriorLead::None), Millis(0));
        monitor.update(&group, Millis(20_200), UnixMillis(20_200));
        monitor.update(&group, Millis(20_300), UnixMillis(20_300));
        monitor.candidates()[0].continuity.whole_since()
    }

    #[test]
    fn who_was_relayed_until_now_is_whole_since_now_and_who_was_held_since_before() {
        let address = SocketAddr::from(([10, 0, 0, 2], 1));
        assert_eq!(whole_since(NodeRole::Relay(address)), UnixMillis(20_100));
        assert_eq!(whole_since(NodeRole::Mirror), UnixMillis(1_000));
    }
}
