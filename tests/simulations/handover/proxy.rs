//! Cores and coordinator as messages in time, with the production decisions.

use std::collections::BTreeMap;

use highlander::base::limits::PARK_MAX;
use highlander::base::time::{Millis, Nanos, UnixMillis};
use highlander::election::group_view::{
    Event, GroupView, HandoverPlan, HandoverSide, HandoverStage, PinState, ReplayFrom,
    RouteDecision,
};
use highlander::election::promotion::WantedSource;
use highlander::election::source::{Payload, SourceId, Weight};
use highlander::handover::kept_requests::{
    DeliveryOutcome, GatheredRequests, GroupRequests, KeptRequest, SentRequest,
};
use highlander::handover::low_mark::MemoryPressure;
use highlander::handover::procedure::{
    FilterVerdict, Handover, HandoverCost, HandoverEffect, LiveRequestId,
};
use highlander::handover::replay_dispatch::ReplayId;
use highlander::handover::sample_filter::BodyReader;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::handover::message::{Message, describe};
use crate::handover::mutation::{Mutation, without_replayed};
use crate::handover::plan::Plan;
use crate::handover::ticker::{Ticker, Traces};
use crate::handover::world::is_traced;
use crate::times::{first_of, first_sample_of, span_of};

pub type Job = u64;
/// Replica, shard, number of the attempt.
pub type Who = (usize, usize, u64);

/// The reason for a request to the endpoint.
#[derive(Debug)]
enum Why {
    Forward { core: usize, who: Who, first: Option<UnixMillis>, is_thin: bool },
    Filtered { live_id: LiveRequestId, who: Who },
    Replay(ReplayId),
}

/// A request whose last byte has been read.
#[derive(Clone, Debug)]
struct Received {
    push: WriteRequest,
    first: Option<UnixMillis>,
    is_held: bool,
}

pub struct Proxy {
    pub mutation: Mutation,
    pub hold_bytes_max: usize,
    pub alone_bytes_max: usize,
    pub ends_connections: bool,
    pub view: GroupView,
    pub kept: Vec<GroupRequests>,
    pub handover: Handover,
    pub traces: Vec<Traces>,
    pub ticker: Ticker,
    body_reader: BodyReader,
    received: BTreeMap<u64, Received>,
    parked: Vec<(Who, u64)>,
    live_requests: BTreeMap<LiveRequestId, (Who, u64)>,
    jobs: BTreeMap<Job, (Why, WriteRequest)>,
    next: u64,
    folding: usize,
    /// The last time at which a delivered request was not kept.
    pub thin: UnixMillis,
    /// The last published change of the promoted source.
    pub changed: u64,
    /// Begin of each promotion.
    pub terms: Vec<(u64, Option<SourceId>)>,
    /// Each event that has changed the view, with its time.
    pub events: Vec<(u64, Event)>,
    /// The number of times that a series may have changed its replica.
    pub changes_max: usize,
    pub costs: Vec<(HandoverPlan, HandoverCost)>,
    pub jobs_out: Vec<Job>,
    pub answers_out: Vec<(Who, u16)>,
    pub messages_out: Vec<Message>,
    /// Gathered requests, for the mutation `NoteNothing`.
    all_gathered: Vec<(usize, GatheredRequests)>,
    /// The largest request.
    batch_bytes: usize,
}

impl Proxy {
    pub fn new(plan: &Plan) -> Proxy {
        Proxy {
            mutation: plan.mutation,
            hold_bytes_max: plan.hold_bytes_max,
            alone_bytes_max: plan.alone_bytes_max,
            ends_connections: plan.ends_connections,
            view: GroupView::EMPTY,
            kept: (0..plan.cores).map(|_| GroupRequests::default()).collect(),
            handover: Handover::new(Millis(plan.window)),
            traces: plan.sources.iter().map(Traces::of).collect(),
            ticker: Ticker::new(plan),
            body_reader: BodyReader::new(SeriesHasher::new(plan.seed), 1 << 20),
            received: BTreeMap::new(),
            parked: Vec::new(),
            live_requests: BTreeMap::new(),
            jobs: BTreeMap::new(),
            next: 0,
            folding: 0,
            thin: UnixMillis::MIN,
            changed: 0,
            terms: Vec::new(),
            events: Vec::new(),
            changes_max: 0,
            costs: Vec::new(),
            jobs_out: Vec::new(),
            answers_out: Vec::new(),
            messages_out: Vec::new(),
            all_gathered: Vec::new(),
            batch_bytes: 0,
        }
    }

    pub fn has_job(&self, job: Job) -> bool {
        self.jobs.contains_key(&job)
    }

    pub fn push_of(&self, job: Job) -> Option<WriteRequest> {
        self.jobs.get(&job).map(|(_, push)| push.clone())
    }

    /// The attempt behind a live request.
    pub fn who_of(&self, job: Job) -> Option<Who> {
        match self.jobs.get(&job)? {
            (Why::Forward { who, .. } | Why::Filtered { who, .. }, _) => Some(*who),
            (Why::Replay(_), _) => None,
        }
    }

    /// The job's text in a trace.
    pub fn describe(&self, job: Job) -> String {
        self.jobs.get(&job).map_or_else(String::new, |(why, push)| {
            let points = crate::endpoint::read(push);
            let points = points.iter().map(|it| (it.series, it.at, it.replica()));
            format!("{why:?}: {:?}", points.collect::<Vec<_>>())
        })
    }

    /// Takes a request that has been read whole.
    pub fn on_request(&mut self, who: Who, push: WriteRequest, now: u64) {
        let (replica, shard, ticket) = who;
        self.traces[replica].last_heard = now;
        self.batch_bytes = self.batch_bytes.max(push.bytes_allocated());
        let heard = self.traces[replica].heard(replica);
        if self.judge(replica) == RouteDecision::Elect {
            self.publish(Event::Heard(heard), Millis(0), now);
        }
        let first = self.sample_first(replica, shard, &push, now);
        self.received.insert(ticket, Received { push, first, is_held: false });
        if let Some(promoted) = self.view.promoted
            && self.mutation == Mutation::ClaimAtOnce
            && promoted.weight < heard.weight
        {
            let at = promoted.source;
            self.publish(Event::Outweighed { at, by: heard }, Millis(0), now);
        }
        self.decide(who, now, now);
    }

    /// Applies an operator's choice of a source.
    pub fn on_wanted(&mut self, replica: usize, pin: PinState, now: u64) {
        let source = SourceId(replica as u64);
        self.ticker.wanted = Some(WantedSource { source, pin });
        if let Some(promoted) = self.view.promoted
            && self.mutation == Mutation::ObeyAtOnce
        {
            let (at, by) = (promoted.source, self.traces[replica].heard(replica));
            self.publish(Event::OperatorChose { at, by, pin }, Millis(0), now);
        }
    }

    fn sample_first(
        &mut self,
        replica: usize,
        shard: usize,
        push: &WriteRequest,
        now: u64,
    ) -> Option<UnixMillis> {
        let others = self.traces.iter().filter(|traces| traces.last_heard > 0).count() > 1;
        let traces = &mut self.traces[replica];
        let behind_max = traces.behind_max;
        let sampler = traces.samplers.entry(shard).or_default();
        if !sampler.is_due(Millis(now)) {
            return None;
        }
        let Some((first, series)) = first_sample_of(push) else {
            sampler.on_undated(Millis(now));
            return None;
        };
        let unix_now = UnixMillis(now as i64);
        let depth = sampler.on_first(first, behind_max, Millis(now), unix_now);
        let span = span_of(push, depth);
        let newest = span.as_ref().map_or(first, |span| UnixMillis(span.newest_ms));
        traces.on_clock_reading(newest, unix_now);
        series.into_iter().for_each(|it| traces.on_first_series(it, first));
        let is_jump = match span {
            None => traces.on_seen(first, first, None),
            Some(span) => {
                let gap = (Millis(span.gap_ms), UnixMillis(span.gap_to_ms));
                let (oldest, newest) = (UnixMillis(span.oldest_ms), UnixMillis(span.newest_ms));
                traces.on_seen(oldest, newest, Some(gap))
            }
        };
        let source = SourceId(replica as u64);
        if is_jump && others && self.view.forwards_from(source) {
            self.publish(Event::HoleSuspected(source), Millis(0), now);
        }
        Some(first)
    }

    fn judge(&self, replica: usize) -> RouteDecision {
        let weight = Weight(self.traces[replica].weight);
        self.view.judge(SourceId(replica as u64), weight, Payload::RemoteWrite)
    }

    fn decide(&mut self, who: Who, since: u64, now: u64) {
        let (replica, shard, ticket) = who;
        let Some(received) = self.received.get(&ticket).cloned() else { return };
        let core = (replica * 7 + shard) % self.kept.len();
        let decision = self.judge(replica);
        match decision {
            RouteDecision::Elect => {
                // The source's weight has changed meanwhile.
                let heard = self.traces[replica].heard(replica);
                self.publish(Event::Heard(heard), Millis(0), now);
                match self.judge(replica) {
                    RouteDecision::Elect => self.answer(who, 503, now),
                    _ => self.decide(who, since, now),
                }
            }
            RouteDecision::Forward => self.forward(core, who, received, now),
            RouteDecision::Park if self.mutation == Mutation::DoNotPark => {
                self.forward(core, who, received, now);
            }
            RouteDecision::Hold => {
                let held = self.hold(core, who);
                self.answer(who, if held { 204 } else { 503 }, now);
            }
            RouteDecision::Park if now - since >= PARK_MAX.0 => self.answer(who, 503, now),
            RouteDecision::Park => self.parked.push((who, since)),
            RouteDecision::Relay(_) => unreachable!("there is one node"),
            RouteDecision::Filter(HandoverSide::New) => {
                self.ask_coordinator(core, who, HandoverSide::New, since, now)
            }
            RouteDecision::Filter(HandoverSide::Old) if self.mutation == Mutation::LetOldTalk => {
                self.forward(core, who, received, now);
            }
            // The whole request is held too: the new source may die before it has delivered anything.
            RouteDecision::Filter(HandoverSide::Old) => match self.hold(core, who) {
                true => self.ask_coordinator(core, who, HandoverSide::Old, since, now),
                false => self.answer(who, 503, now),
            },
            RouteDecision::AnswerOnly => self.answer(who, 503, now),
        }
    }

    pub fn taken(&self) -> usize {
        let kept: usize = self.kept.iter().map(GroupRequests::bytes).sum();
        kept + self.handover.bytes() + self.folding
    }

    /// The memory's limit: requests being sent always get a place.
    pub fn taken_max(&self) -> usize {
        let shards = self.traces.iter().map(|traces| traces.samplers.len()).max().unwrap_or(0);
        // The smallest table of a filter, which counts here.
        let table_bytes = 4096;
        self.hold_bytes_max * 13 / 10 + (self.batch_bytes + 100) * shards.max(1) + table_bytes
    }

    pub fn pressure(&self) -> MemoryPressure {
        MemoryPressure::of(self.taken(), self.hold_bytes_max)
    }

    fn hold(&mut self, core: usize, (replica, _, ticket): Who) -> bool {
        if self.mutation == Mutation::AcknowledgeBeforeHolding {
            return true;
        }
        let is_full = self.pressure() >= MemoryPressure::Full || !self.ticker.reaches_back();
        let arrived = self.nanos();
        let Some(received) = self.received.get_mut(&ticket) else { return false };
        if received.is_held {
            return true;
        }
        if is_full {
            return false;
        }
        received.is_held = true;
        self.kept[core].hold(
            SourceId(replica as u64),
            KeptRequest { arrived, request: received.push.clone() },
        );
        true
    }

    /// A number for the order of arrival.
    fn nanos(&mut self) -> Nanos {
        self.next += 1;
        Nanos(self.ticker.now * 1_000_000 + self.next % 1_000_000)
    }

    fn forward(&mut self, core: usize, who: Who, received: Received, now: u64) {
        if self.pressure() >= MemoryPressure::Over && !self.kept[core].is_in_doubt(&received.push) {
            return self.answer(who, 503, now);
        }
        let Received { push, first, .. } = received;
        if self.mutation != Mutation::ForgetInFlight {
            self.kept[core].on_sent(SourceId(who.0 as u64), first);
        }
        self.traces[who.0].in_flight += 1;
        let is_thin = self.kept[core].keeps_nothing();
        self.start(Why::Forward { core, who, first, is_thin }, push);
    }

    fn ask_coordinator(&mut self, core: usize, who: Who, side: HandoverSide, since: u64, now: u64) {
        let Some(push) = self.received.get(&who.2).map(|received| received.push.clone()) else {
            return;
        };
        self.next += 1;
        let id = LiveRequestId { core, number: self.next };
        self.live_requests.insert(id, (who, since));
        self.handover.on_live_request(id, side, push);
        self.poll_handover(now);
    }

    fn start(&mut self, why: Why, push: WriteRequest) {
        self.next += 1;
        self.jobs.insert(self.next, (why, push));
        self.jobs_out.push(self.next);
    }

    fn answer(&mut self, who: Who, status: u16, now: u64) {
        let traces = &mut self.traces[who.0];
        traces.last_answered = now;
        traces.refused = status >= 500;
        self.received.remove(&who.2);
        self.answers_out.push((who, status));
    }

    /// Handles the endpoint's answer, or its absence.
    pub fn on_returned(&mut self, job: Job, outcome: DeliveryOutcome, now: u64) {
        let Some((why, push)) = self.jobs.remove(&job) else { return };
        let status = match outcome {
            DeliveryOutcome::Acknowledged => 204,
            DeliveryOutcome::Rejected => 400,
            DeliveryOutcome::Doubtful | DeliveryOutcome::Unsent => 503,
        };
        match why {
            Why::Forward { core, who, first, is_thin } => {
                match is_thin && self.kept[core].may_forget(outcome) {
                    true => self.on_unkept(core, who, first, push.bytes_allocated(), now),
                    false => self.on_forwarded(core, who, first, push, outcome, now),
                }
                self.answer(who, status, now);
            }
            Why::Filtered { live_id, who } => {
                self.traces[who.0].in_flight -= 1;
                self.handover.on_live_done(&mut self.body_reader, live_id, outcome);
                if self.mutation == Mutation::DropOvertaken && status == 204 {
                    let arrived = self.nanos();
                    self.handover.on_folded(vec![KeptRequest { arrived, request: push }]);
                }
                self.answer(who, status, now);
            }
            Why::Replay(id) => self.handover.on_sent(id, outcome, Millis(now)),
        }
        self.poll_handover(now);
    }

    fn on_unkept(
        &mut self,
        core: usize,
        who: Who,
        first: Option<UnixMillis>,
        bytes: usize,
        now: u64,
    ) {
        self.traces[who.0].in_flight -= 1;
        if self.mutation == Mutation::ForgetInFlight {
            self.kept[core].on_sent(SourceId(who.0 as u64), first);
        }
        self.kept[core].on_unkept(first, bytes, Millis(now));
        let dropped = self.nanos();
        self.thin = UnixMillis(now as i64);
        self.on_dropped(dropped);
        self.gather(core);
    }

    pub fn on_dropped(&mut self, dropped: Nanos) {
        if self.mutation != Mutation::ForgetReach {
            self.ticker.on_dropped(dropped);
        }
    }

    fn on_forwarded(
        &mut self,
        core: usize,
        who: Who,
        first: Option<UnixMillis>,
        push: WriteRequest,
        outcome: DeliveryOutcome,
        now: u64,
    ) {
        self.traces[who.0].in_flight -= 1;
        if self.mutation == Mutation::ForgetInFlight {
            self.kept[core].on_sent(SourceId(who.0 as u64), first);
        }
        let kept = KeptRequest { arrived: self.nanos(), request: push };
        let sent = SentRequest { first_sample: first, kept };
        match !outcome.is_certain() {
            true => drop(self.kept[core].on_doubtful(sent, Millis(now), first_of)),
            false => self.kept[core].on_acknowledged(sent, Millis(now)),
        }
        self.drop_delivered(core, now);
        if self.pressure() >= MemoryPressure::Fold {
            let folded = self.kept[core].take_older_delivered();
            self.folding += folded.iter().map(|kept| kept.request.bytes_allocated()).sum::<usize>();
            self.messages_out.push(Message::Fold(core, folded));
        }
        self.gather(core);
    }

    pub fn on_message(&mut self, message: Message, now: u64) {
        match message {
            Message::Gather(core, epoch, wanted) => {
                self.kept[core].on_gather(epoch, wanted);
                self.gather(core);
            }
            Message::Gathered(core, epoch, gathered) => {
                if self.mutation == Mutation::NoteNothing {
                    self.all_gathered.push((core, gathered.clone()));
                }
                let covered = self.covered();
                self.handover.on_gathered(epoch, core, gathered, covered);
            }
            Message::Replayed(core, to) => self.kept[core].on_replayed(to),
            Message::Fold(_, folded) => {
                self.folding -= folded.iter().map(|k| k.request.bytes_allocated()).sum::<usize>();
                if self.mutation != Mutation::ForgetFolded {
                    self.handover.on_folded(folded);
                }
            }
        }
        self.poll_handover(now);
    }

    fn gather(&mut self, core: usize) {
        let Some((epoch, mut gathered)) = self.kept[core].poll_gathered() else { return };
        if is_traced() {
            println!("core {core} gives {epoch:?}: {}", describe(&gathered));
        }
        match self.mutation {
            Mutation::SkipFilter => gathered.delivered.clear(),
            Mutation::ForgetDoubtful => gathered.doubts.clear(),
            Mutation::SendOutOfOrder => {
                let all = gathered.held.iter_mut().flat_map(|(_, kept)| kept);
                all.for_each(|kept| kept.arrived = Nanos(u64::MAX - kept.arrived.0));
            }
            _ => {}
        }
        self.messages_out.push(Message::Gathered(core, epoch, gathered));
    }

    /// Carries out the hand-over's effects.
    pub fn poll_handover(&mut self, now: u64) {
        if let HandoverStage::Closed(plan) = self.view.stage {
            let covered = self.covered();
            let before = self.handover.plan().map(|plan| plan.epoch);
            self.handover.on_plan(plan, covered, self.kept.len(), Millis(now));
            if self.handover.plan().map(|plan| plan.epoch) != before {
                self.tell_clocks();
            }
        }
        while let Some(effect) = self.handover.poll(&mut self.body_reader, Millis(now)) {
            self.carry_out(effect, now);
        }
        for (who, since) in std::mem::take(&mut self.parked) {
            self.decide(who, since, now);
        }
    }

    fn tell_clocks(&mut self) {
        if self.mutation == Mutation::TrustClocks {
            return;
        }
        let offset_ms = |(replica, traces): (usize, &Traces)| {
            (SourceId(replica as u64), traces.clock.offset_ms())
        };
        self.handover.on_clocks(self.traces.iter().enumerate().map(offset_ms).collect());
    }

    fn carry_out(&mut self, effect: HandoverEffect, now: u64) {
        match effect {
            HandoverEffect::Gather(epoch, wanted) => {
                for core in 0..self.kept.len() {
                    self.messages_out.push(Message::Gather(core, epoch, wanted.clone()));
                }
            }
            HandoverEffect::Send(id, push) => self.start(Why::Replay(id), push),
            HandoverEffect::Answer(id, verdict) => self.on_verdict(id, verdict, now),
            HandoverEffect::Open(plan, cost) => {
                self.costs.push((plan, cost));
                for core in 0..self.kept.len() {
                    self.messages_out.push(Message::Replayed(core, plan.to));
                }
                if self.mutation == Mutation::NoteNothing {
                    let all_gathered = std::mem::take(&mut self.all_gathered);
                    let covered = self.covered();
                    self.handover =
                        without_replayed(plan, covered, all_gathered, &mut self.body_reader, now);
                }
                self.publish(Event::HandoverOpened(plan.epoch), Millis(0), now);
                if self.mutation == Mutation::SettleAtOnce {
                    self.publish(Event::HandoverEnded(plan.epoch), Millis(0), now);
                }
            }
            HandoverEffect::End(plan) => {
                self.publish(Event::HandoverEnded(plan.epoch), Millis(0), now);
            }
            HandoverEffect::Continue => {}
        }
    }

    fn on_verdict(&mut self, id: LiveRequestId, verdict: FilterVerdict, now: u64) {
        let waits = self.live_requests.remove(&id);
        let Some(((who, since), received)) =
            waits.and_then(|it| Some((it, self.received.get(&it.0.2)?.clone())))
        else {
            return self.handover.on_live_done(&mut self.body_reader, id, DeliveryOutcome::Unsent);
        };
        let is_sent = matches!(verdict, FilterVerdict::Unchanged | FilterVerdict::Changed(_));
        self.traces[who.0].in_flight += usize::from(is_sent);
        match verdict {
            FilterVerdict::Covered => self.answer(who, 204, now),
            FilterVerdict::Unchanged => {
                self.start(Why::Filtered { live_id: id, who }, received.push)
            }
            FilterVerdict::Changed(push) => self.start(Why::Filtered { live_id: id, who }, push),
            FilterVerdict::NotOpen => self.decide(who, since, now),
        }
    }

    /// Refuses requests that have waited too long.
    pub fn refuse_late(&mut self, now: u64) {
        let late = self.live_requests.iter().filter(|(_, (_, since))| now - since >= PARK_MAX.0);
        let late: Vec<(LiveRequestId, Who)> = late.map(|(id, (who, _))| (*id, *who)).collect();
        for (id, who) in late {
            self.live_requests.remove(&id);
            self.answer(who, 503, now);
        }
    }

    pub fn publish(&mut self, event: Event, silence: Millis, now: u64) {
        if self.mutation == Mutation::IgnoreSuspicion && matches!(event, Event::HoleSuspected(_)) {
            return;
        }
        let Some(next) = self.view.step(event, silence) else { return };
        let source_of = |view: GroupView| view.promoted.map(|promoted| promoted.source);
        if source_of(self.view) != source_of(next) {
            self.terms.push((now, source_of(next)));
        }
        self.view = next;
        self.events.push((now, event));
        if let (Mutation::SilenceOld, HandoverStage::Open(plan)) = (self.mutation, next.stage) {
            self.view.stage = HandoverStage::Open(HandoverPlan { fallback: None, ..plan });
        }
        if is_traced() {
            println!("{now}: {event:?} -> {next:?}");
        }
        if let HandoverStage::Closed(plan) = next.stage
            && plan.epoch == next.epoch
        {
            self.changed = now;
            // A chain of sources may each fill a hole; any other change counts once.
            self.changes_max += match plan.replay_from {
                ReplayFrom::Successor => 1,
                ReplayFrom::All => self.traces.len(),
            };
            self.poll_handover(now);
        }
    }

    /// A request of the replica is parked, or waits to be filtered.
    pub fn is_waiting(&self, replica: usize) -> bool {
        self.parked.iter().any(|(who, _)| who.0 == replica)
            || self.live_requests.values().any(|(who, _)| who.0 == replica)
    }
}
