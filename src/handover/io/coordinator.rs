//! The thread that runs all hand-overs. It reads bodies, so that no core has to.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use crate::base::limits::{BEAT, BODIES_PER_TURN, MESSAGES_AT_ONCE_MAX};
use crate::base::time::Millis;
use crate::election::group_state::GroupState;
use crate::election::group_view::{Event, HandoverPlan, HandoverSide, HandoverStage, NodeRole};
use crate::election::source::{GroupId, SourceId};
use crate::election::source_state::SourceState;
use crate::election::thread_settings::SharedThreadSettings;
use crate::handover::delivery_clocks::ClockOffsets;
use crate::handover::history::{HandoverHistory, HandoverRecord, HandoverUnderWay};
use crate::handover::io::census_taker::CensusTaker;
use crate::handover::io::listing_backlog::{ListedRequest, ListingBacklog};
use crate::handover::io::messages::{CoordinatorToCore, CoreMailbox, CoreToCoordinator};
use crate::handover::io::window_learner::WindowLearner;
use crate::handover::kept_requests::HeldWanted;
use crate::handover::memory::MemoryShare;
use crate::handover::procedure::{Handover, HandoverCost, HandoverEffect};
use crate::handover::progress::HandoverProgress;
use crate::handover::sample_filter::BodyReader;
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::runtime::metrics::{Counter, Counters};
use crate::wire::remote_write::write_request::WriteRequest;

/// Below the cores, but still a quarter of a busy processor: sources wait for a hand-over. The thread is not pinned,
/// so the kernel moves it to a processor that idles.
const NICE: i32 = 5;

pub struct HandoverCoordinator {
    pub cores: Vec<Arc<CoreMailbox>>,
    pub settings: SharedThreadSettings,
    pub body_reader: BodyReader,
    pub census_taker: CensusTaker,
    pub window_learner: WindowLearner,
    pub memory_share: MemoryShare,
    pub history: Arc<HandoverHistory>,
    pub clock: Clock,
    pub log: Log,
    pub counters: Arc<Counters>,
}

pub struct CoordinatorThread {
    stops: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

/// The groups with a hand-over, now or lately.
#[derive(Default)]
pub struct GroupHandovers(BTreeMap<GroupId, GroupHandover>);

struct GroupHandover {
    group: Arc<GroupState>,
    handover: Handover,
    /// Names of the source before and of the new one: both may be forgotten before the hand-over is
    /// over.
    names: (String, String),
    /// As the history has it.
    progress: Option<HandoverProgress>,
    bytes: usize,
}

/// The channel to a coordinator that is started later.
pub fn channel() -> (Sender<CoreToCoordinator>, Receiver<CoreToCoordinator>) {
    // No bound is needed, see `ReplayBuffer::tell_coordinator`.
    unbounded()
}

impl CoordinatorThread {
    /// Ends the thread, whatever is left to do: the cores have ended before. It does not wait for
    /// the channel to close, for a core that had no time to finish its requests leaves them, and
    /// its sender, behind.
    pub fn stop(self) {
        // Relaxed: it guards no other data.
        self.stops.store(true, Ordering::Relaxed);
        // The thread has no panics of its own.
        let _ = self.thread.join();
    }
}

impl HandoverCoordinator {
    pub fn start(self, heard: Receiver<CoreToCoordinator>) -> io::Result<CoordinatorThread> {
        let stops = Arc::new(AtomicBool::new(false));
        let stopping = stops.clone();
        let thread = thread::Builder::new().name("handover".into());
        let thread = thread.spawn(move || self.run(&heard, &stopping))?;
        Ok(CoordinatorThread { stops, thread })
    }

    fn run(mut self, heard: &Receiver<CoreToCoordinator>, stops: &AtomicBool) {
        // Without permission the priority stays.
        let _ = rustix::process::nice(NICE);
        let mut all = GroupHandovers::default();
        let mut backlog = ListingBacklog::default();
        let mut is_busy = false;
        // Relaxed: see `CoordinatorThread::stop`.
        while !stops.load(Ordering::Relaxed) {
            let first = match heard.recv_timeout(if is_busy { Duration::ZERO } else { BEAT.into() })
            {
                Err(RecvTimeoutError::Disconnected) => return,
                first => first.ok(),
            };
            for message in first.into_iter().chain(heard.try_iter().take(MESSAGES_AT_ONCE_MAX)) {
                match message {
                    CoreToCoordinator::Listed(group, source, request) => {
                        let is_surveyed = self.window_learner.survey(group.id, source).is_some();
                        backlog.push(ListedRequest { group, source, request, is_surveyed });
                    }
                    message => self.on_message(&mut all, message),
                }
            }
            // As many as all groups fold in a turn: surveys are what ends the folding.
            let turn = BODIES_PER_TURN * all.0.len().max(1);
            for listed in std::iter::from_fn(|| backlog.pop()).take(turn) {
                self.list(&listed.group, listed.source, &listed.request);
            }
            self.window_learner.on_backlog(backlog.waiting());
            is_busy = self.work(&mut all) || backlog.waiting() > 0;
        }
    }

    /// Looks after all groups. True: there is more to do at once.
    pub fn work(&mut self, all: &mut GroupHandovers) -> bool {
        let (now, settings) = (self.clock.now(), self.settings.load_full());
        self.body_reader.raise_decoded_bytes_max(settings.decoded_bytes_max);
        self.census_taker.on_look(now, self.clock.unix_now(), &settings);
        self.window_learner.on_look(settings.hold_window, now);
        let mut is_busy = false;
        for active in all.0.values_mut() {
            is_busy |= self.advance(active);
        }
        all.0.retain(|_, active| {
            let is_over = active.handover.is_idle() || active.group.is_forgotten();
            if is_over {
                self.memory_share.change(active.bytes, 0);
                self.history.set_under_way(active.group.id, None);
            }
            !is_over
        });
        let watermarks = all.0.values().map(|it| it.handover.watermark_bytes());
        self.memory_share.set_watermark_bytes(watermarks.sum());
        is_busy
    }

    pub fn on_message(&mut self, all: &mut GroupHandovers, message: CoreToCoordinator) {
        if let CoreToCoordinator::Listed(group, source, request) = message {
            return self.list(&group, source, &request);
        }
        let active = all.0.entry(message.group().id).or_insert_with(|| GroupHandover {
            group: message.group().clone(),
            handover: Handover::new(self.settings.load().hold_window),
            names: Default::default(),
            progress: None,
            bytes: 0,
        });
        let now = self.clock.now();
        match message {
            CoreToCoordinator::ViewChanged(_) => self.on_view_changed(active, now),
            CoreToCoordinator::Listed(..) => unreachable!("it was taken in above"),
            CoreToCoordinator::Gathered(_, epoch, core, gathered) => {
                let bounds = active.group.marks.bounds();
                active.handover.on_gathered(epoch, core, gathered, bounds);
            }
            CoreToCoordinator::Folded(_, kept) => active.handover.on_folded(kept),
            CoreToCoordinator::LiveRequest(group, id, side, request) => {
                // All others are listed where they are kept.
                let promoted = group.view().promoted.filter(|_| side == HandoverSide::New);
                if let Some(promoted) = promoted {
                    self.list(&group, promoted.source, &request);
                }
                active.handover.on_live_request(id, side, request)
            }
            CoreToCoordinator::LiveRequestDone(_, id, outcome) => {
                active.handover.on_live_done(&mut self.body_reader, id, outcome)
            }
            CoreToCoordinator::ReplaySent(_, id, outcome, lost) => {
                active.handover.on_dropped(id, lost);
                active.handover.on_sent(id, outcome, now);
            }
        }
    }

    /// Reads the series of a request once, for a census and for a survey.
    fn list(&mut self, group: &GroupState, source: SourceId, request: &WriteRequest) {
        let mut list = self.census_taker.on_request(group, source);
        let mut survey = self.window_learner.survey(group.id, source);
        if list.is_none() && survey.is_none() {
            return;
        }
        self.body_reader.raise_decoded_bytes_max(self.settings.load().decoded_bytes_max);
        let read = self.body_reader.each_series(request, |series, newest| {
            list.iter_mut().for_each(|list| list.on_series(series, newest));
            survey.iter_mut().for_each(|survey| survey.on_series(series, newest));
        });
        if read.is_err() {
            survey.into_iter().for_each(|survey| survey.on_missed());
            self.census_taker.on_unreadable(group, source);
        }
    }

    fn on_view_changed(&self, active: &mut GroupHandover, now: Millis) {
        let view = **active.group.view();
        // The new source may be under suspicion already.
        if let Some(plan) = view.closed_plan() {
            let before = active.handover.plan().map(|plan| plan.epoch);
            let (bounds, cores) = (active.group.marks.bounds(), self.cores.len());
            active.handover.on_plan(plan, bounds, cores, now);
            if active.handover.plan().map(|plan| plan.epoch) != before {
                active.handover.on_clocks(clock_offsets(&active.group));
                let interval = self.window_learner.common_interval(active.group.id);
                active.handover.set_common_interval(interval);
                let name = |source: Option<SourceId>| {
                    let name = source.and_then(|source| active.group.source_name(source));
                    name.map_or_else(|| "-".to_owned(), |name| name.to_string())
                };
                let from = active.handover.plan().and_then(|plan| plan.from);
                active.names = (name(from), name(plan.to));
            }
        }
    }

    /// Does the next work for one group. True: there is more at once.
    fn advance(&mut self, active: &mut GroupHandover) -> bool {
        let now = self.clock.now();
        // The message about a change may come after its consequences.
        self.on_view_changed(active, now);
        if active.group.view().role != NodeRole::Leader {
            active.handover.on_lead_lost();
        }
        if active.group.view().stage == HandoverStage::Steady {
            let bounds = active.group.marks.bounds();
            active.handover.on_released(bounds);
            active.handover.drop_unfolded(self.clock.nanos_at(bounds.floor));
        }
        let mut is_busy = false;
        while let Some(effect) = active.handover.poll(&mut self.body_reader, now) {
            is_busy = matches!(effect, HandoverEffect::Continue);
            self.apply(active, effect);
            if is_busy {
                break;
            }
        }
        let bytes = active.handover.bytes();
        self.memory_share.change(active.bytes, bytes);
        active.bytes = bytes;
        self.publish_progress(active, now);
        is_busy
    }

    fn publish_progress(&self, active: &mut GroupHandover, now: Millis) {
        let progress = active.handover.progress(now);
        if std::mem::replace(&mut active.progress, progress) == progress {
            return;
        }
        let (from, to) = active.names.clone();
        let under_way = progress.map(|progress| HandoverUnderWay { from, to, progress });
        self.history.set_under_way(active.group.id, under_way);
    }

    fn apply(&self, active: &GroupHandover, effect: HandoverEffect) {
        let group = &active.group;
        match effect {
            HandoverEffect::Gather(epoch, wanted) => {
                let wanted = match wanted {
                    // A source without a place may be no replica, and has its samples sent elsewhere.
                    // The cores read this before they move its held requests.
                    HeldWanted::All => {
                        let newest = group.sources().all.iter().map(|source| source.id).max();
                        let newest = newest.unwrap_or(SourceId(u64::MAX));
                        HeldWanted::AllBut { sources: group.awaiting_place(), newest }
                    }
                    wanted => wanted,
                };
                for core in &self.cores {
                    core.send(CoordinatorToCore::Gather(group.clone(), epoch, wanted.clone()));
                }
            }
            HandoverEffect::Send(id, request) => {
                let place = group.id.0 as usize % self.cores.len();
                self.cores[place].send(CoordinatorToCore::Send(group.clone(), id, request));
            }
            HandoverEffect::Answer(id, verdict) => {
                self.cores[id.core].send(CoordinatorToCore::Verdict(group.clone(), id, verdict));
            }
            HandoverEffect::Open(plan, cost) => {
                for core in &self.cores {
                    core.send(CoordinatorToCore::Replayed(group.clone(), plan.to));
                }
                self.publish(group, Event::HandoverOpened(plan.epoch));
                self.record(active, plan, cost);
            }
            HandoverEffect::End(plan) => self.publish(group, Event::HandoverEnded(plan.epoch)),
            HandoverEffect::Continue => {}
        }
    }

    fn publish(&self, group: &GroupState, event: Event) {
        if group.on_event(event, Millis(0)).is_some() {
            // Parked requests read the view again.
            self.cores.iter().for_each(|core| core.wake());
        }
    }

    /// Logs and counts the cost of a hand-over.
    fn record(&self, active: &GroupHandover, plan: HandoverPlan, cost: HandoverCost) {
        let (from, to) = active.names.clone();
        let (group, at) = (active.group.name.clone(), self.clock.unix_now());
        let record = HandoverRecord { group, from, to, cause: plan.cause, at, cost };
        self.log.info(&record.to_string());
        if let Some(mismatch) = record.mismatch() {
            let group = String::from_utf8_lossy(&record.group.group);
            self.log.warn(&format!("{mismatch} (group '{}')", group.escape_debug()));
        }
        self.history.add(record);
        let counts = [
            (Counter::HandOvers, 1),
            (Counter::SamplesReplayed, cost.replayed),
            (Counter::SamplesSkipped, cost.skipped),
            (Counter::SamplesLost, cost.lost),
            (Counter::BridgedMillis, cost.bridged.0),
            (Counter::HandOverMillis, cost.duration.0),
            (Counter::Unreadable, cost.unreadable),
        ];
        for (counter, amount) in counts {
            self.counters.add(counter, amount);
        }
        if cost.unreadable > 0 {
            let bodies = cost.unreadable;
            self.log.warn(&format!("{bodies} held bodies could not be read, and were sent as is"));
        }
    }
}

fn clock_offsets(group: &GroupState) -> ClockOffsets {
    let offset_ms = |state: &Arc<SourceState>| (state.id, state.clock_offset_ms());
    group.sources().all.iter().map(offset_ms).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Nanos;
    use crate::election::group_state::GroupRegistry;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::election::thread_settings::ThreadSettings;
    use crate::handover::kept_requests::KeptRequest;
    use crate::handover::memory::HandoverMemory;
    use crate::runtime::log::{Format, Level};
    use crate::wire::remote_write::protocol::Protocol;
    use crate::wire::remote_write::series::SeriesHasher;

    fn coordinator(groups: &Arc<GroupRegistry>, clock: Clock) -> HandoverCoordinator {
        let memory = Arc::new(HandoverMemory::new(1 << 30));
        let log = Log::start(Level::Error, Format::Text).expect("a thread");
        HandoverCoordinator {
            cores: Vec::new(),
            settings: ThreadSettings::default().shared(),
            body_reader: BodyReader::new(SeriesHasher::new(1), 1 << 20),
            census_taker: CensusTaker::new(groups.clone(), Vec::new(), channel().0, log.clone()),
            window_learner: WindowLearner::new(groups.clone(), memory.clone(), log.clone()),
            memory_share: MemoryShare::new(memory),
            history: Arc::default(),
            clock,
            log,
            counters: Arc::new(Counters::of_endpoints(1)),
        }
    }

    #[test]
    fn requests_that_wait_to_be_folded_give_up_their_memory_once_they_are_released() {
        let (groups, clock) = (Arc::new(GroupRegistry::new(1, 10)), Clock::start());
        let (name, address) = (SourceName::Named((*b"a").into()), ([10, 0, 0, 1], 1).into());
        let attached = groups.attach(&GroupName::default(), &name, Weight(0), address);
        let (group, _source) = attached.expect("there is room");
        let (mut coordinator, mut all) = (coordinator(&groups, clock), GroupHandovers::default());

        const BODY_BYTES: usize = 100_000;
        let request = WriteRequest::new(vec![0; BODY_BYTES], 0, Protocol::V1);
        let kept = |_| KeptRequest { arrived: Nanos(0), request: request.clone() };
        let delivered = (0..10 * BODIES_PER_TURN).map(kept).collect();
        coordinator.on_message(&mut all, CoreToCoordinator::Folded(group.clone(), delivered));
        coordinator.work(&mut all);
        assert!(coordinator.memory_share.bytes() >= 9 * BODIES_PER_TURN * BODY_BYTES);

        group.marks.raise_release(clock.unix_now().after(Millis(1000)));
        coordinator.work(&mut all);
        assert!(coordinator.memory_share.bytes() < BODY_BYTES);
    }
}
