//! The timer thread. On each 100 ms tick it wakes the cores whose [alarm](crate::runtime::alarm) is due,
//! and has the election check the groups that are [due](crate::election::agenda). It sleeps through the
//! ticks at which nothing is.
//!
//! A health tick checks the groups that have changed since the last one, and those that lack
//! something. Time alone changes little in the others, so a fleet's take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crate::base::limits::{
    SENDER_BACKLOG_MAX, STALL_THRESHOLD, TICK_100MS, UNCONNECTED_STANDBY_TTL,
};
use crate::base::time::Millis;
use crate::election::agenda::{Agenda, Duty};
use crate::election::group_state::{GroupMap, GroupRegistry, GroupState};
use crate::election::group_view::{Event, NodeRole};
use crate::election::io::publish::publish;
use crate::election::io::state_file::StateFileThread;
use crate::election::promotion::{Candidate, WantedSource};
use crate::election::source::{GroupId, TargetsFate};
use crate::election::thread_settings::{SharedThreadSettings, ThreadSettings};
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::ledger::io::registry::LedgerRegistry;
use crate::proxy::core::CoreHandle;
use crate::proxy::disproofs::withdraw_disproved;
use crate::proxy::group_monitor::{GroupMonitor, MovedSources};
use crate::proxy::silence_watch;
use crate::proxy::tick_schedule::{TickSchedule, Turn};
use crate::runtime::alarm::Alarm;
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::runtime::metrics::{Counter, Counters};
use crate::runtime::process::return_free_memory;

/// Each group is checked on at least one of so many health ticks.
const CHECKED_ONCE_IN: usize = 15;
/// For this long before a source can be lost, all cores show on each tick that they read their requests.
const CORES_WATCHED_FOR: Millis = Millis(STALL_THRESHOLD.0 + 3 * TICK_100MS.0);

/// The longest sleep, after which new settings apply.
const SLEEP_MAX: Millis = Millis(1_000);

/// The timer thread's state. The thread wakes the cores and runs the election for every group.
pub struct Ticker {
    pub cores: Vec<Arc<CoreHandle>>,
    pub groups: Arc<GroupRegistry>,
    pub clock: Clock,
    pub log: Log,
    pub counters: Arc<Counters>,
    pub shared_settings: SharedThreadSettings,
    /// The settings as of the latest 100 ms tick.
    pub settings: Arc<ThreadSettings>,
    pub ledgers: Arc<LedgerRegistry>,
    pub state_file: Option<StateFileThread>,
}

/// The monitors of all groups, and when each group is next checked.
#[derive(Debug)]
pub struct Monitors {
    /// The groups and the settings that the agenda was made for.
    groups: Arc<GroupMap>,
    settings: Option<Arc<ThreadSettings>>,
    agenda: Agenda<Vec<MonitoredSeat>>,
    /// The groups that the next health tick checks out of turn.
    unsettled: BTreeSet<GroupId>,
}

/// A group's seats are checked together, because their sources move between them.
type MonitoredSeat = (Arc<GroupState>, GroupMonitor);

impl Monitors {
    pub fn new(registry: &GroupRegistry) -> Monitors {
        let (groups, settings, unsettled) = Default::default();
        let agenda = Agenda::new(Duty::Election, registry.alarm.clone());
        Monitors { groups, settings, agenda, unsettled }
    }

    /// Returns from when on all cores must take each tick, as far as the next sleep may last.
    fn cores_watched_from(&self, now: Millis) -> Millis {
        let soon = self.agenda.due_until(now.after(SLEEP_MAX).after(CORES_WATCHED_FOR)).flatten();
        soon.map(|it| it.1.next_loss.since(CORES_WATCHED_FOR)).min().unwrap_or(Millis::NEVER)
    }

    /// Adds the monitors of new seats, and drops those of forgotten ones.
    fn follow(&mut self, groups: &Arc<GroupMap>) {
        if Arc::ptr_eq(&self.groups, groups) {
            return;
        }
        self.groups = groups.clone();
        let mut seats = BTreeMap::<GroupId, (_, Vec<_>)>::new();
        for seat in groups.values() {
            let new = || (seat.bell.clone(), Vec::new());
            seats.entry(seat.bell.group).or_insert_with(new).1.push(seat);
        }
        self.agenda.follow(seats.into_values(), |before, seats| {
            let before = before.into_iter().flatten();
            let mut before = BTreeMap::from_iter(before.map(|it: MonitoredSeat| (it.0.id, it)));
            let monitored = seats.into_iter().map(|seat| {
                before.remove(&seat.id).unwrap_or_else(|| (seat.clone(), Default::default()))
            });
            monitored.collect()
        });
    }
}

/// A handle to stop the running timer thread.
pub struct TickerThread {
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl TickerThread {
    /// Stops the thread. The cores rely on its wake-ups, so they must have exited first.
    pub fn stop(self) {
        // Relaxed: the flag guards no other data, and the thread is unparked after it is set.
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.thread().unpark();
        // The thread does not panic, and if it did, nothing would be left to clean up.
        let _ = self.thread.join();
    }
}

impl Ticker {
    pub fn start(self) -> io::Result<TickerThread> {
        let is_stopped = Arc::<AtomicBool>::default();
        let own = is_stopped.clone();
        let thread = thread::Builder::new().name("control".into()).spawn(move || self.run(&own))?;
        Ok(TickerThread { is_stopped, thread })
    }

    fn alarms(&self) -> impl Iterator<Item = &Arc<Alarm>> {
        self.cores.iter().map(|it| &it.alarm).chain([&self.groups.alarm])
    }

    /// Sleeps for a tick, and on until an alarm is due.
    fn sleep(&self, is_stopped: &AtomicBool) {
        let tick = TICK_100MS.min(self.settings.tick);
        let first_due = || self.alarms().map(|it| it.due()).min().unwrap_or_default();
        let mut earliest = self.clock.now().after(tick);
        loop {
            // An alarm that is set for the next tick unparks nobody.
            let until = first_due().max(earliest);
            let unparked_for = if until > earliest { until } else { Millis(0) };
            self.alarms().for_each(|it| it.on_timer_sleeps(unparked_for));
            let (until, now) = (until.min(first_due().max(earliest)), self.clock.now());
            if now >= until || is_stopped.load(Ordering::Relaxed) {
                return self.alarms().for_each(|it| it.on_timer_sleeps(Millis(0)));
            }
            thread::park_timeout(until.since(now).into());
            // The request that has ended the sleep gets the time to finish, so that one tick serves it.
            if self.clock.now() < until {
                earliest = earliest.max(until.min(self.clock.now().after(Millis(tick.0 / 2))));
            }
        }
    }

    fn run(mut self, is_stopped: &AtomicBool) {
        let (mut monitors, mut ledgers) = (Monitors::new(&self.groups), self.ledgers.all());
        let mut schedule = TickSchedule::new(self.clock.now(), self.settings.tick);
        self.alarms().for_each(|it| it.watch(self.clock));
        loop {
            self.sleep(is_stopped);
            if is_stopped.load(Ordering::Relaxed) {
                break;
            }
            let now = self.clock.now();
            self.settings = self.shared_settings.load_full();
            schedule.on_rested(self.groups.alarm.last_tick());
            let cores = self.cores.iter().map(|it| it.alarm.last_tick());
            let Turn { may_elect, is_tick } =
                schedule.on_wake(now, cores.min(), self.settings.tick);
            self.tick_100ms(&mut monitors, now, may_elect, is_tick);
            // A new ledger has no agenda yet that could set an alarm.
            let before = std::mem::replace(&mut ledgers, self.ledgers.all());
            let watched_from = monitors.cores_watched_from(now);
            let wakes_all = !Arc::ptr_eq(&before, &ledgers) || watched_from <= now;
            for core in self.cores.iter().filter(|it| wakes_all || it.alarm.due() <= now) {
                core.alarm.set_next();
                core.wake();
            }
            self.groups.alarm.set(schedule.next_tick().min(watched_from));
            let LedgerContext { label_table, memory, .. } = &*self.ledgers.context;
            label_table.on_tick(memory.budget().saturating_sub(memory.taken()), now);
            if is_tick {
                self.state_file.iter_mut().for_each(StateFileThread::request_update);
            }
        }
        self.state_file.into_iter().for_each(StateFileThread::stop);
    }

    /// Checks the groups that are due. A health tick (`is_tick`) also marks silent
    /// sources as lost, and forgets old ones.
    pub fn tick_100ms(&self, monitors: &mut Monitors, now: Millis, may_elect: bool, is_tick: bool) {
        let last_round = monitors.agenda.last_round();
        let is_nearly_full = self.ledgers.context.memory.is_nearly_full();
        self.counters.add(Counter::WindowShrunk, u64::from(is_nearly_full));
        self.groups.alarm.reset(if is_nearly_full { now } else { now.after(SLEEP_MAX) });
        monitors.follow(&self.groups.all());
        let before = monitors.settings.replace(self.settings.clone());
        if before.is_some_and(|it| !Arc::ptr_eq(&it, &self.settings)) {
            monitors.groups.values().for_each(|group| group.bell.ring());
        }
        let at = Moment { now, unix_now: self.clock.unix_now() };
        let Monitors { agenda, unsettled, .. } = monitors;
        let mut others = Vec::new();
        if is_tick {
            others = agenda.next_in_turn(CHECKED_ONCE_IN);
            others.extend(std::mem::take(unsettled));
        }
        agenda.visit_due_and(others, now, |seats| {
            seats.iter_mut().for_each(|(seat, monitor)| monitor.on_unchanged(seat, last_round));
            let due = self.check(seats, at, may_elect, is_tick);
            let is_settled = |(seat, monitor): &MonitoredSeat| monitor.is_settled(seat);
            if !(is_tick && may_elect && seats.iter().all(is_settled)) {
                unsettled.extend(seats.first().map(|(seat, _)| seat.bell.group));
                seats
                    .iter()
                    .take(is_tick.into())
                    .for_each(|(seat, _)| seat.bell.ring_for(Duty::Status));
            }
            due
        });
        if is_tick {
            silence_watch::forget_retired(&self.ledgers.context, at);
            silence_watch::note_returns(&self.ledgers.context, at);
            withdraw_disproved(&self.ledgers.context, at);
            silence_watch::free_memory(&self.ledgers);
            self.groups.forget_unused();
            self.ledgers.forget_unused();
            return_free_memory();
        }
    }

    /// Checks the seats of one group, and returns when they are next due.
    fn check(
        &self,
        seats: &mut [MonitoredSeat],
        at: Moment,
        may_elect: bool,
        is_tick: bool,
    ) -> Millis {
        let (now, mut moved) = (at.now, MovedSources::default());
        if seats.len() > 1 {
            seats.iter_mut().for_each(|(seat, monitor)| monitor.export_moved(seat, &mut moved));
        }
        let mut due = if may_elect { Millis::NEVER } else { now };
        for (group, monitor) in seats {
            monitor.import_moved(group, &mut moved);
            monitor.update(group, &self.settings, now);
            if is_tick {
                monitor.publish_silence_limits(group, &self.settings.expiry);
                // A stop closes the sources' connections, and the next process must not miss them for that.
                if may_elect && self.cores.iter().all(|it| it.stops_at().is_none()) {
                    monitor.update_roster(group, &self.ledgers.context, at);
                }
            }
            monitor.discards.update(group, &monitor.candidates, &self.ledgers.context, at);
            if may_elect {
                self.elect(group, monitor, now, is_tick);
            }
            monitor.publish_starts(group);
            if is_tick {
                if group.parent_group.is_none() {
                    monitor.silence.update(group, &self.ledgers, at);
                }
                self.forget(group, monitor, now);
            }
            due = due.min(monitor.next_check(group, &self.settings, at));
        }
        due
    }

    /// Replaces the promoted source if another should take over or, on a health tick, if it is
    /// silent.
    fn elect(&self, group: &Arc<GroupState>, monitor: &GroupMonitor, now: Millis, is_tick: bool) {
        self.publish(group, group.promoted_bystander().map(|it| (Event::Left(it), Millis(0))));
        let wanted = self.wanted_source(group, now);
        let snapshot = |view| monitor.snapshot(view, wanted, now, self.clock.unix_now());
        let event = snapshot(**group.view())
            .check_replacement(&self.settings.expiry, self.settings.lag_max);
        self.publish(group, event.map(|event| (event, Millis(0))));
        // This call clears an operator's promotion request, if the event above has fulfilled it.
        self.wanted_source(group, now);
        if is_tick {
            // This comes before the failover, or a ledger could see a change between two live sources,
            // and would not count the scrapes that the successor saves.
            monitor.publish_lost(group, &self.settings.expiry, now);
            let view = **group.view();
            if monitor.knows_promoted(&view) {
                self.publish(group, snapshot(view).check_silence(&self.settings.expiry));
            }
        }
    }

    /// Returns the source that an operator wants promoted. Clears the request once it is fulfilled
    /// or abandoned.
    fn wanted_source(&self, group: &GroupState, now: Millis) -> Option<WantedSource> {
        let request = group.operator_request()?;
        let (wanted, view) = (request.wanted, **group.view());
        let is_promoted = view.promoted.is_some_and(|promoted| promoted.source == wanted.source);
        if is_promoted && view.pin == wanted.pin {
            group.end_operator_request(&request);
            return None;
        }
        if now >= request.until || view.role != NodeRole::Leader {
            group.end_operator_request(&request);
            let name =
                group.source_name(wanted.source).map_or_else(String::new, |name| name.to_string());
            let group = String::from_utf8_lossy(&group.name.group);
            let group = group.escape_debug();
            self.log.warn(&format!(
                "an operator's command has timed out (source '{name}', group '{group}')"
            ));
            return None;
        }
        Some(wanted)
    }

    /// Applies an election event, if any, to the group's view. The `Millis` is how long the
    /// promoted source was silent.
    fn publish(&self, group: &Arc<GroupState>, event: Option<(Event, Millis)>) {
        let Some((event, silence)) = event else { return };
        publish(&self.groups, &self.log, group, event, silence);
    }

    /// Forgets standbys that have been silent for longer than any expiry, to make room for others.
    /// The time in which the whole group, or a source's shard, is silent does not count.
    fn forget(&self, group: &Arc<GroupState>, monitor: &mut GroupMonitor, now: Millis) {
        let promoted = group.view().promoted.map(|promoted| promoted.source);
        let span = self.settings.expiry.longest();
        let has_room = self.groups.is_at_most_half_full(group);
        if group.view().role == NodeRole::Leader && self.groups.first_seat(group).is_kept() {
            monitor.kept_at = Some(now);
        }
        let are_expected = has_room && monitor.kept_at.is_some_and(|it| now.since(it) < span);
        let candidates =
            BTreeMap::from_iter(monitor.candidates.iter().map(|it| (it.heard.source, it)));
        let is_over = |candidate: &Candidate, fate| {
            // If the source were forgotten between two scrapes, its push interval could never be
            // learned.
            let keeps_none = candidate.presence.connected || candidate.presence.ends_connections;
            let span =
                if keeps_none && has_room { span.max(UNCONNECTED_STANDBY_TTL) } else { span };
            let is_expected = are_expected
                || has_room && matches!(fate, TargetsFate::Watched | TargetsFate::Unsent);
            candidate.silence(now) >= if is_expected { span.max(SENDER_BACKLOG_MAX) } else { span }
        };
        group.forget(|source| {
            let candidate = candidates.get(&source.id);
            let is_no_candidate =
                || source.presence().last_heard == Millis(0) || group.is_bystander(source);
            // `forget` keeps a connected source regardless of this result.
            Some(source.id) != promoted
                && !source.was_inherited_within(span, now)
                && candidate.map_or_else(is_no_candidate, |it| is_over(it, source.targets_fate()))
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::election::source_state::{SenderReaction, SourceState};
    use crate::runtime::log::{Format, Level};
    use crate::wire::remote_write::announcement::Intent;

    fn ticker() -> Ticker {
        let context = LedgerContext::for_test(GroupRegistry::new(1, 10));
        Ticker {
            cores: Vec::new(),
            groups: context.groups.clone(),
            clock: Clock::start(),
            log: Log::start(Level::Error, Format::Text).expect("a thread"),
            counters: Arc::default(),
            shared_settings: context.settings.clone(),
            settings: context.settings.load_full(),
            ledgers: Arc::new(LedgerRegistry::new(context)),
            state_file: None,
        }
    }

    fn attach_source(ticker: &Ticker) -> (Arc<GroupState>, Arc<SourceState>) {
        attach_source_of(ticker, "")
    }

    fn attach_source_of(ticker: &Ticker, group: &str) -> (Arc<GroupState>, Arc<SourceState>) {
        let group = GroupName { group: group.as_bytes().into(), ..GroupName::default() };
        let (name, address) = (SourceName::Named((*b"a").into()), ([10, 0, 0, 1], 1).into());
        let attached = ticker.groups.attach(&group, &name, Weight(0), address);
        attached.expect("there is room")
    }

    #[test]
    fn a_source_that_is_promoted_during_a_tick_is_not_lost_in_it() {
        let (ticker, mut monitor) = (ticker(), GroupMonitor::default());
        let (group, source) = attach_source(&ticker);
        let hour = Millis(3_600_000);
        // The source is new at first, and then returns from a silence.
        for now in [hour, hour.times(3)] {
            monitor.update(&group, &ticker.settings, now);
            source.on_heard(0, now);
            ticker.publish(&group, Some((Event::Heard(source.heard()), Millis(0))));
            ticker.elect(&group, &monitor, now, true);
            assert!(group.view().promoted.is_some());

            monitor.update(&group, &ticker.settings, now.after(hour));
            ticker.elect(&group, &monitor, now.after(hour), true);
            assert!(group.view().promoted.is_none());
        }
    }

    #[test]
    fn in_a_fleet_each_silent_source_is_lost_on_the_first_health_tick_after_its_time() {
        let ticker = ticker();
        let mut monitors = Monitors::new(&ticker.groups);
        let fleet = Vec::from_iter((0..300).map(|it| attach_source_of(&ticker, &it.to_string())));
        let mut lost_at = vec![None; fleet.len()];
        for now in (1_000..200_000).step_by(100).map(Millis) {
            for (index, (group, source)) in fleet.iter().enumerate() {
                if now.0 % 5_000 == 0 && now.0 <= 120_000 {
                    source.on_heard(0, now);
                    ticker.publish(group, Some((Event::Heard(source.heard()), Millis(0))));
                }
                if now.0 > 120_000 && group.silence().is_some() {
                    lost_at[index].get_or_insert(now);
                }
                source.on_intent(Intent::Metrics);
            }
            ticker.tick_100ms(&mut monitors, now, true, now.0 % 1_000 == 0);
            if now.0 == 119_000 {
                assert!(monitors.unsettled.is_empty(), "nothing has changed for seconds");
            }
        }
        let due = Millis(120_000).after(fleet[0].1.lost_after().expect("it is learned"));
        let is_in_time = |it: Millis| (due..=due.after(Millis(1_100))).contains(&it);
        assert!(lost_at.iter().all(|it| it.is_some_and(is_in_time)), "{due:?}: {lost_at:?}");
    }

    #[test]
    fn the_next_process_waits_for_an_agent_that_backs_off() {
        let (ticker, mut monitor) = (ticker(), GroupMonitor::default());
        let (group, source) = attach_source(&ticker);
        source.set_agent(true);
        source.set_interval(Millis(15_000));
        source.on_heard(0, Millis(1_000));
        let timeouts = [SenderReaction::Done, SenderReaction::Retry].map(|reaction| {
            source.on_answered(0, Millis(1_000), reaction);
            monitor.update(&group, &ticker.settings, Millis(1_000));
            monitor.publish_silence_limits(&group, &ticker.settings.expiry);
            source.failover_timeout()
        });
        assert_eq!(timeouts, [Millis(35_000), Millis(90_000)]);
    }

    #[test]
    fn no_core_sees_a_silent_source_replaced_and_still_live() {
        let (ticker, mut monitor) = (ticker(), GroupMonitor::default());
        let (group, source) = attach_source(&ticker);
        let hour = Millis(3_600_000);
        for now in (0..200).map(|round| hour.times(2 * round + 1)) {
            source.on_heard(0, now);
            ticker.publish(&group, Some((Event::Heard(source.heard()), Millis(0))));
            monitor.update(&group, &ticker.settings, now);
            monitor.update(&group, &ticker.settings, now.after(hour));
            let (begin, is_over) = (Barrier::new(2), AtomicBool::new(false));
            std::thread::scope(|threads| {
                let core = threads.spawn(|| {
                    begin.wait();
                    while group.view().promoted.is_some() && !is_over.load(Ordering::SeqCst) {
                        std::hint::spin_loop();
                    }
                    source.is_live()
                });
                begin.wait();
                ticker.elect(&group, &monitor, now.after(hour), true);
                is_over.store(true, Ordering::SeqCst);
                assert!(!core.join().expect("it only reads"));
            });
        }
    }
}
