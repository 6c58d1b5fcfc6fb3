//! A table of situations, each with its headline and with what its findings must and must not say.
//!
//! Each begins as a healthy pair, ten minutes after the start: `a` is promoted, and `b` is the standby.

use std::sync::Arc;

use crate::base::limits::STANDBY_REMEMBERED;
use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, UnixMillis};
use crate::diagnosis::all::{findings, unready_reasons};
use crate::diagnosis::losses::{self, is_repairable};
use crate::diagnosis::senders;
use crate::diagnosis::snapshot::*;
use crate::election::clock_offset::ClockBasis;
use crate::election::group_view::{Cause, Epoch, NodeRole};
use crate::election::replica_notes::ReplicaNote;
use crate::election::roster::{Absence, LostGroup, Roster};
use crate::election::seat_history::SeatFlapping;
use crate::election::source::{Certainty, GroupName, SourceId, SourceName, TargetsFate, Weight};
use crate::incidents::finding::Reach;
use crate::incidents::kind::Kind;
use crate::incidents::loss::{Loss, LossCause, QUEUE_FULL_MESSAGE, SKIPPED_MESSAGE};
use crate::incidents::shown::ShownIncident;
use crate::incidents::tracker::Tracker;
use crate::incidents::verdict::{Past, verdict};
use crate::ledger::reports::silent_seats::SilentSeat;
use crate::ledger::reports::status::LedgerStatus;
use crate::ledger::reports::survey::{ProblemTarget, SourceSurvey, TargetCount, TargetProblem};
use crate::ledger::state::flow::{EndpointHealth, Hindrance, PromotedFlow};
use crate::sender::doubt::Doubt;
use crate::upstream::waiting::{READ_TIMEOUT, Waiting, WaitingPlace};
use crate::wire::http::reply::Refusal;

const NOW: u64 = 600;
const A: SourceId = SourceId(1);
const B: SourceId = SourceId(2);

fn second(second: u64) -> Millis {
    Millis(1000 * second)
}

fn unix(second: u64) -> UnixMillis {
    UnixMillis(1000 * second as i64)
}

fn healthy(now: u64) -> Snapshot {
    let source = |id, name: &str| Source {
        id,
        name: name.into(),
        has_lasting_name: true,
        weight: Weight(1),
        address: ([10, 0, 0, 9], 1).into(),
        requests: 1,
        newest_sample: None,
        is_connected: true,
        is_in_flight: false,
        silence: Millis(0),
        lost_after: None,
        failover_timeout: second(30),
        last_heard: second(now),
        is_lost: false,
        is_live: true,
        is_only_expected: false,
        batch_wait: Millis(0),
        is_merged: true,
        live_since: Some(second(1)),
        is_refused: false,
        is_throttled: false,
        lacks_series: false,
        is_held_back: false,
        is_disproved: false,
        certainty: None,
        targets_fate: TargetsFate::Unwatched,
        is_unplaced: false,
        refusals: Vec::new(),
        clock_offset: None,
        has_sent_remote_write: true,
        has_sent_up: true,
        has_sent_other: false,
        is_discarded: false,
        other_credentials: Vec::new(),
        other_destination: Vec::new(),
    };
    let seat = Seat {
        name: GroupName { group: (*b"g").into(), ..GroupName::default() },
        parent: None,
        role: NodeRole::Leader,
        has_lease: false,
        epoch: Epoch::FIRST,
        followed_at: None,
        promoted: Some(A),
        promoted_weight: Weight(1),
        is_pinned: false,
        wish: None,
        low_mark: None,
        sources: vec![source(A, "a"), source(B, "b")],
        is_confirmed: true,
        silent_since: None,
        silence_began: None,
        is_silent_with_group: false,
        has_other_seats: false,
        roster: Arc::default(),
        flapping: None,
        replica_notes: Arc::default(),
        doubts: Vec::new(),
        refusals: Vec::new(),
        unreached_leader: None,
        failover: None,
        unrelated: None,
        ledger: Arc::default(),
    };
    let storage = Storage {
        name: "s".into(),
        addresses: vec![([10, 0, 0, 8], 1).into()],
        timeout: second(30),
        ..Storage::default()
    };
    Snapshot {
        time: Time { now: second(now), unix_now: unix(now), ..Time::default() },
        reach: Some(Reach { admin: "10.0.0.1:1".into(), login: String::new() }),
        storages: vec![storage],
        seats: vec![seat].into(),
        ..Snapshot::default()
    }
}

impl Snapshot {
    fn seat(&mut self) -> &mut Seat {
        &mut Arc::make_mut(&mut self.seats)[0]
    }

    fn ledger(&mut self) -> &mut LedgerStatus {
        Arc::make_mut(&mut self.seat().ledger)
    }

    fn error(&self, message: &str) -> LastError {
        Arc::new((self.time.now, message.into()))
    }

    /// Lets a request of `a` wait for the storage since this second.
    fn wait(&mut self, place: WaitingPlace, since: u64, message: &str) {
        let (source, since, names) =
            (SourceKey(1), unix(since), Some((self.seat().name.clone(), "a".into())));
        let waiting = Waiting { place, source, requests: 1, since, message: message.into() };
        self.storages[0].waiting = vec![WaitingSender { waiting, names }];
        self.storages[0].last_error = Some(self.error(message));
    }

    fn outage(&mut self) {
        self.wait(WaitingPlace::Source, NOW - 20, "answers 503: down");
        self.ledger().endpoint_health = EndpointHealth::Down;
    }

    fn lose(&mut self, cause: LossCause, message: &str) {
        let loss = Loss::new(cause, message.into(), self.time.unix_now);
        let loss = Loss { endpoint: Some("s".into()), samples: 5, ..loss };
        self.losses.push(ListedLoss { loss, is_of_agents: false, is_of_first_shard: false });
    }

    /// Lets the storage give this final answer to the last request of each group, at this second.
    fn reject(&mut self, at: u64, cause: LossCause, message: &str) {
        let (storage, error) = (&mut self.storages[0], Arc::new((second(at), message.to_owned())));
        (storage.is_failing, storage.accepted_at) = (true, second(at - 60));
        match cause {
            LossCause::Rejected => storage.last_rejection = Some(error),
            _ => storage.last_error = Some(error),
        }
        for seat in self.seats.iter() {
            let loss = Loss::new(cause, message.into(), unix(at));
            let loss = Loss { group: Some(seat.name.labels()), endpoint: Some("s".into()), ..loss };
            self.losses.push(ListedLoss { loss, is_of_agents: false, is_of_first_shard: false });
        }
    }

    /// Lets the storage accept a request of some group, and with `is_of_pair` one of `a`.
    fn accept(&mut self, is_of_pair: bool) {
        (self.storages[0].is_failing, self.storages[0].accepted_at) = (false, self.time.now);
        self.ledger().stored_at = is_of_pair.then_some(self.time.unix_now);
    }

    fn multiply_groups(&mut self, count: usize) {
        let name = |number| GroupName::of_labels(&(String::new(), format!("g{number:03}")));
        self.seats = Arc::new(
            (0..count).map(|it| Seat { name: name(it), ..self.seats[0].clone() }).collect(),
        );
    }

    fn refuse(&mut self, source: usize, refusal: Refusal) {
        let now = self.time.now;
        self.seat().sources[source].refusals.push((refusal, now));
    }

    fn hold_back(&mut self, hindrance: Hindrance) {
        let (since, awaited) = (second(NOW - 20), vec![B]);
        let flow = PromotedFlow {
            source: A,
            delayed_since: since,
            refusal: Some((hindrance, since)),
            awaited,
        };
        self.ledger().flows.push(flow);
    }

    fn fail_over(&mut self, from: &str, lasted: u64) {
        self.seat().failover =
            Some(Failover { from: from.into(), to: "a".into(), began: second(NOW - lasted) });
    }

    fn flap(&mut self, names: &[&str], cause: Cause) {
        let sources = names.iter().map(|it| (*it).to_owned()).collect();
        self.seat().flapping =
            Some(SeatFlapping { sources, causes: vec![cause, Cause::Coverage, cause] });
    }

    fn lack(&mut self, lack: TargetProblem, may_be_chance: bool) {
        let worst =
            vec![ProblemTarget { lack, may_be_chance, since: 0, name: None, healthy_source: B }];
        let mut targets = TargetCount { worst, ..TargetCount::default() };
        targets.lacking[lack as usize] = 1;
        self.ledger().survey =
            Arc::new([(A, SourceSurvey { targets, ..SourceSurvey::default() })].into());
    }

    /// Gives each source so many targets, of which the other lacks two.
    fn differ_both_ways(&mut self, reached: usize) {
        self.lack(TargetProblem::Absent, false);
        let surveys = Arc::make_mut(&mut self.ledger().survey);
        for source in [A, B] {
            let targets = &mut surveys.entry(source).or_default().targets;
            (targets.reached, targets.lacking) = (reached, [0, 2, 0, 0]);
        }
    }

    /// Loses `b` at this second, five seconds after its last request, and forgets it.
    fn lose_standby(&mut self, at: u64) {
        let absence =
            Absence { since: unix(at).0, last_heard: [("b".into(), unix(at - 5).0)].into() };
        self.seat().roster = Arc::new(Roster { absence: Some(absence), ..Roster::default() });
        self.seat().sources.pop();
    }

    /// Lets all replicas push last at second 490, and retires their group at this second.
    fn fall_silent_with_retirement(&mut self, at: u64) {
        self.seat().promoted = None;
        self.seat().sources.iter_mut().for_each(|it| it.last_heard = second(490));
        self.retirements.push((self.seats[0].name.clone(), unix(at)));
    }

    /// Loses `b` during an outage, while the ledger reads the requests of `a`.
    fn lose_standby_in_outage(&mut self, has_sent_up: bool) {
        self.outage();
        self.lose_standby(NOW - 40);
        self.ledger().parses_bodies_since = Some(second(1));
        let promoted = &mut self.seat().sources[0];
        (promoted.certainty, promoted.has_sent_up) = (Some(Certainty::Certain), has_sent_up);
    }

    fn stall(&mut self, tick_age: Millis) {
        self.process.cores.push(Core { tick_age, ..Core::default() });
    }

    fn lose_node(&mut self, at: u64) {
        let address = ([10, 0, 0, 2], 1).into();
        self.cluster.gone.push(Departure {
            address,
            at: second(at),
            unix_at: unix(at),
            is_planned: false,
        });
    }
}

/// Returns the headline, and all lines of the log.
fn look(tracker: &mut Tracker, snapshot: &Snapshot) -> (String, String) {
    let news = tracker.observe(findings(snapshot), snapshot.time.unix_now);
    let Time { unix_now, format, .. } = snapshot.time;
    let open =
        Vec::from_iter(tracker.open().iter().map(|it| ShownIncident::of(it, unix_now, format)));
    let lines = Vec::from_iter(news.into_iter().map(|it| it.line));
    (verdict(&open, Past::Clean).1, lines.join("\n"))
}

/// A name, the change of a healthy node, the headline, and parts of the log. A part behind `!` must be absent.
type Situation = (&'static str, fn(&mut Snapshot), &'static str, &'static [&'static str]);

const WELL: &str = "all is well";
const LOSING: &str = "samples in group 'g' are being lost";
const FLAPS: &str = "the promoted replica in group 'g' is changing again and again";
const SLOW: &str = "a failover in group 'g' is slow";

#[rustfmt::skip]
const SITUATIONS: &[Situation] = &[
    ("nothing", |_| {}, WELL, &["!incident"]),

    ("an outage with all that follows from it", |it| {
        it.outage();
        it.fail_over("b", 29);
        it.hold_back(Hindrance::Memory);
        it.refuse(1, Refusal::HoldFull);
        it.flap(&["a", "b"], Cause::Lag);
        it.lack(TargetProblem::Absent, false);
        it.seat().replica_notes = Arc::new(vec![ReplicaNote::twice("a")]);
    }, "storage 's' is failing", &["has not finished after 20s", "!raise", "!Raise", "!twice", "!again and again", "!lacks"]),
    ("a standby is still refused just after an outage", |it| {
        it.storages[0].last_error = Some(it.error("answers 503"));
        it.refuse(1, Refusal::Ahead);
    }, "storage 's' is failing", &[]),
    ("an outage, and a replica that dies in it", |it| { it.outage(); it.lose_standby(NOW - 40) },
        "storage 's' is failing (and 1 more problem)", &["there is no standby"]),
    ("a storage hangs", |it| it.wait(WaitingPlace::Source, NOW, READ_TIMEOUT), "storage 's' is down", &["retrying since 570"]),
    ("two storages are down", |it| {
        it.outage();
        it.storages.push(Storage { name: "t".into(), ..it.storages[0].clone() });
    }, "storage 's' is failing (and 1 more problem)", &[]),
    ("a name that does not resolve", |it| {
        it.storages[0].addresses.clear();
        it.wait(WaitingPlace::Source, NOW, "can't be reached: no address");
    }, "storage 's' is not found in DNS", &[]),
    ("a wrong password", |it| {
        it.storages[0].last_error = Some(it.error("answers 401"));
        it.lose(LossCause::Denied, "answers 401: ");
    }, "samples are being lost", &["answers 401. Check the credentials", "!401:", "!413"]),
    ("a wrong password after an outage", |it| {
        it.wait(WaitingPlace::Hold, NOW - 20, "answers 401");
        it.ledger().endpoint_health = EndpointHealth::RefusesSome;
        it.hold_back(Hindrance::Refused(B));
    }, "storage 's' is denying access", &["have all failed", "!accepts all but", "!ctl skip"]),
    ("a wrong password of only some requests", |it| {
        it.wait(WaitingPlace::Hold, NOW - 20, "answers 401");
        (it.storages[0].accepted_at, it.ledger().endpoint_health) = (second(NOW), EndpointHealth::RefusesSome);
        it.hold_back(Hindrance::Refused(B));
    }, "storage 's' is denying access", &["accepts all but", "ctl skip"]),
    ("a wrong password, and a standby that is ahead", |it| {
        it.storages[0].last_error = Some(it.error("answers 401"));
        it.refuse(1, Refusal::Ahead);
    }, "storage 's' is denying access", &["!is well"]),
    ("a new password is wrong", |it| it.storages[0].last_error = Some(it.error("denies the new credentials from its files")),
        "storage 's' is denying the new credentials", &["Correct the file"]),
    ("an outage that this ledger has not met", |it| { it.wait(WaitingPlace::Source, NOW, "answers 503"); it.hold_back(Hindrance::Gap) },
        "storage 's' is failing", &["!is accepting"]),
    ("a standby has a wrong password", |it| {
        it.lose_standby(NOW - 40);
        it.errors.push((Kind::LoginFailed, it.error("standby 'b' can't fill in")));
    }, "replica 'b' in group 'g' is using a wrong password", &["!is running", "!has sent nothing"]),
    ("an operator skips samples", |it| it.lose(LossCause::Dropped, SKIPPED_MESSAGE), WELL, &["5 samples"]),
    ("a rejection", |it| {
        it.storages[0].last_rejection = Some(it.error("answers 400: too old"));
        it.lose(LossCause::Rejected, "answers 400: too old");
    }, "samples are being lost", &["does not retry"]),
    ("a slow pair's last request was rejected", |it| it.reject(NOW - 50, LossCause::Rejected, "answers 400"), LOSING, &["does not retry"]),
    ("a pair at 5 m was denied", |it| it.reject(NOW - 290, LossCause::Denied, "answers 401"), LOSING, &["incident: storage 's' answers 401"]),
    ("metadata is rejected after the samples", |it| {
        it.reject(NOW - 50, LossCause::Rejected, "answers 400: too old");
        it.storages[0].last_rejection = Some(it.error("answers 400: long help"));
    }, LOSING, &["does not retry", "!only metadata"]),
    ("only another group is accepted", |it| { it.reject(NOW - 50, LossCause::Throttled, "answers 429"); it.accept(false) }, LOSING, &[]),
    ("the pair is accepted again", |it| { it.reject(NOW - 50, LossCause::Rejected, "answers 400"); it.accept(true) }, WELL, &["!incident"]),
    ("a queue's last request was rejected", |it| { it.accept(true); it.reject(NOW - 50, LossCause::Rejected, "answers 400") }, LOSING, &[]),
    ("an outage follows a rejection", |it| { it.reject(NOW - 50, LossCause::Rejected, "answers 400"); it.outage() },
        "storage 's' is failing", &["!rejected"]),
    ("the lead has moved since a rejection", |it| {
        it.reject(NOW - 50, LossCause::Rejected, "answers 400");
        (it.seat().role, it.seat().promoted) = (NodeRole::Mirror, None);
    }, WELL, &["!incident"]),
    ("a failure that nobody has retried", |it| {
        (it.storages[0].is_failing, it.storages[0].last_error) = (true, Some(Arc::new((second(NOW - 200), "answers 503".into()))));
    }, WELL, &["The last attempt was at 400"]),
    ("200 groups are rejected", |it| { it.multiply_groups(200); it.reject(NOW, LossCause::Rejected, "answers 400") },
        "storage 's' is rejecting samples", &[]),
    ("200 groups are denied", |it| { it.multiply_groups(200); it.reject(NOW, LossCause::Denied, "answers 401") },
        "storage 's' is denying access", &[]),
    ("a node's death refuses 200 groups", |it| { it.lose_node(NOW - 5); it.refuse(0, Refusal::NoLeader); it.multiply_groups(200) },
        "node '10.0.0.2:1' is down", &[]),
    ("a queue behind its storage", |it| {
        it.wait(WaitingPlace::Queue, 0, "answers 500: no");
        let oldest = Some(UnixMillis(-3_600_000));
        it.queues.push(Queue { storage: "s".into(), oldest, ..Queue::default() });
        it.refuse(0, Refusal::QueueFull);
    }, "storage 's' is failing", &["70m behind", "ctl skip --endpoint s --admin 10.0.0.1:1"]),
    ("a queue that overflows", |it| {
        it.wait(WaitingPlace::Queue, 0, "answers 503: down");
        it.queues.push(Queue { storage: "s".into(), oldest: Some(unix(0)), ..Queue::default() });
        it.lose(LossCause::Dropped, QUEUE_FULL_MESSAGE);
    }, "samples are being lost", &["raise the queue's max_size", "!on purpose", "!meanwhile", "!Nothing is lost"]),
    ("a command without an admin listener", |it| { it.wait(WaitingPlace::Queue, 0, "answers 500: no"); it.reach = None },
        "storage 's' is failing", &["keeps the data until it is full.", "!drop it with", "!ctl"]),

    ("a failover that is not slow yet", |it| it.fail_over("b", 14), WELL, &[]),
    ("a slow failover", |it| it.fail_over("b", 29), SLOW, &["from 'b' to 'a'", "is accepting them"]),
    ("a takeover while the storage hangs", |it| { it.fail_over("-", 29); it.ledger().endpoint_health = EndpointHealth::Hangs },
        SLOW, &["the failover to 'a' in", "does not answer", "!accepting"]),
    ("a gap is being filled", |it| it.hold_back(Hindrance::Gap),
        "the promoted replica 'a' in group 'g' is being held back", &["standby replica 'b'", "--gap-wait", "!ctl"]),
    ("samples that are never taken", |it| { it.hold_back(Hindrance::Refused(A)); it.ledger().endpoint_health = EndpointHealth::RefusesSome },
        "the promoted replica 'a' in group 'g' is being held back", &["ctl skip --group g --admin 10.0.0.1:1"]),
    ("a standby is ahead", |it| it.refuse(1, Refusal::Ahead),
        "replica 'b' in group 'g' is being told to retry later", &["the storage is well"]),
    ("a mirror is ahead", |it| { it.seat().role = NodeRole::Mirror; it.refuse(1, Refusal::Ahead) },
        "replica 'b' in group 'g' is being told to retry later", &["the leading node", "!storage is well"]),
    ("a mirror is ahead in the leader's outage", |it| {
        (it.seat().role, it.cluster.has_outage) = (NodeRole::Mirror, true);
        it.refuse(1, Refusal::Ahead);
    }, "replica 'b' in group 'g' is being told to retry later", &["when the storage is back"]),
    ("refusals for three reasons", |it| {
        it.refuse(1, Refusal::HoldFull);
        [0, 1].into_iter().for_each(|source| it.refuse(source, Refusal::PromotionChanged));
        it.seat().refusals.push((Refusal::TooManySources, second(NOW)));
    }, "replicas 'a' and 'b' in group 'g' are being told to retry later (and 2 more problems)", &[
        "replica 'b' in group 'g' gets 503 from Highlander: the buffer is full. Raise --hold-memory",
        "new senders in group 'g' get 503 from Highlander: more sources in the group than",
    ]),

    ("a standby restarts", |it| it.lose_standby(NOW - 29), WELL, &["replica 'b'"]),
    ("a standby is gone and forgotten", |it| it.lose_standby(NOW - 30),
        "replica 'b' in group 'g' is down", &["has sent nothing since 565. Only 'a' is left", "ctl retire --group g --source b --admin"]),
    ("the last replica has just followed its standby", |it| {
        let last_heard = [("a".into(), unix(NOW - 6).0), ("b".into(), unix(NOW - 105).0)].into();
        it.seat().roster = Arc::new(Roster { absence: Some(Absence { since: unix(NOW - 100).0, last_heard }), ..Roster::default() });
        (it.seat().promoted, it.seat().sources) = (None, Vec::new());
    }, "replica 'b' in group 'g' is down", &["!is left"]),
    ("a standby has just returned", |it| { it.lose_standby(NOW - 40); it.seat().sources = healthy(NOW).seat().sources.clone() },
        WELL, &["!incident"]),
    ("all replicas are silent", |it| {
        (it.seat().promoted, it.seat().silent_since) = (None, Some(second(500)));
        it.seat().sources.iter_mut().for_each(|it| it.last_heard = second(490));
    }, "all replicas in group 'g' are silent", &["since 490", "ctl retire --group g --admin 10.0.0.1:1"]),
    ("a group is retired, and a balancer keeps its connections", |it| it.fall_silent_with_retirement(NOW - 5), WELL, &["!incident"]),
    ("a retired group has returned, and is silent again", |it| it.fall_silent_with_retirement(400),
        "all replicas in group 'g' are silent", &["since 490"]),
    ("a shard is retired, and its replicas with it", |it| { it.lose_standby(490); it.fall_silent_with_retirement(NOW - 5) }, WELL, &["!incident"]),
    ("the first shard is silent", |it| {
        let shard = SilentSeat { seat: "g".into(), since: UnixMillis(490_000), example: None };
        it.ledger().silent_seats.push(shard);
    }, "all replicas of the first shard in group 'g' are silent", &["no replica of the first shard in group 'g' has sent its targets since 490"]),
    ("a group is forgotten", |it| {
        it.lost_groups.push(LostGroup { name: Arc::make_mut(&mut it.seats).remove(0).name, replicas: vec!["a".into(), "b".into()], since: unix(0) });
    }, "all replicas in group 'g' are silent", &["It had replicas 'a' and 'b'"]),
    ("a group was forgotten a day ago", |it| {
        it.lost_groups.push(LostGroup { name: Arc::make_mut(&mut it.seats).remove(0).name, replicas: Vec::new(), since: unix(0) });
        it.time.unix_now = unix(0).after(STANDBY_REMEMBERED);
    }, WELL, &[]),
    ("failovers by weight", |it| it.flap(&["a", "b"], Cause::Weight), FLAPS, &["between replicas 'a' and 'b'", "same weight"]),
    ("failovers by lag", |it| it.flap(&["a", "b"], Cause::Lag), FLAPS, &["--max-lag"]),
    ("failovers by coverage", |it| it.flap(&["a", "b"], Cause::Coverage), FLAPS, &["failing scrapes", "!restart"]),
    ("one replica comes and goes", |it| it.flap(&["a"], Cause::Empty), FLAPS, &["goes down", "--health-expiry"]),
    ("a first round had made a source of a target's value", |it| {
        (it.seat().unrelated, it.seat().sources[1].certainty) = (Some(["b".into(), "a".into()]), Some(Certainty::Guessed));
    }, WELL, &["!in common"]),
    ("a ruler falls silent in an outage", |it| it.lose_standby_in_outage(false), "storage 's' is failing", &["!no standby"]),
    ("a replica dies in an outage", |it| it.lose_standby_in_outage(true), "storage 's' is failing (and 1 more problem)", &["no standby"]),
    ("the lead has just moved", |it| { it.lose_standby(NOW - 40); it.seat().role = NodeRole::Mirror }, WELL, &["!incident"]),
    ("no common series", |it| it.seat().unrelated = Some(["b".into(), "a".into()]),
        "the senders in group 'g' are not replicas of each other", &["senders 'b' and 'a'"]),
    ("a request of an unknown replica", |it| {
        let client = SourceName::Named((*b"balancer").into());
        it.seat().doubts.push(Doubt::Unattributed { client, value: Default::default() });
    }, "the replicas in group 'g' are sharing an address", &["--trusted-proxies"]),
    ("scrapes fail by chance", |it| it.lack(TargetProblem::Unsteady, true), WELL, &["keep filling in"]),
    ("scrapes keep failing", |it| it.lack(TargetProblem::Unsteady, false), "replica 'a' in group 'g' is missing targets", &[]),
    ("only the standby has a target", |it| it.lack(TargetProblem::Absent, false),
        "replica 'a' in group 'g' is missing targets", &["fills in meanwhile"]),
    ("each replica has a target that the other lacks", |it| {
        it.lack(TargetProblem::Unreachable, false);
        let surveys = Arc::make_mut(&mut it.ledger().survey);
        surveys.entry(A).or_default().targets.lacking = [1, 1, 0, 0];
        surveys.entry(B).or_default().targets.lacking = [0, 1, 0, 0];
    }, "replica 'a' in group 'g' is missing targets", &["!fills in"]),
    ("a pair differs both ways in a few targets", |it| it.differ_both_ways(8),
        "replica 'a' in group 'g' is missing targets", &["sums count it twice"]),
    ("agents divide their targets", |it| it.differ_both_ways(4), WELL, &["!incident"]),
    ("a new shard is not counted yet", |it| { it.lack(TargetProblem::Absent, false); it.seat().sources[1].is_unplaced = true },
        WELL, &["!incident"]),
    ("a new leader has not had each replica's scrapes yet", |it| { it.lack(TargetProblem::Absent, false); it.seat().followed_at = Some(second(NOW - 2)) },
        WELL, &["!incident"]),
    ("a target is still lacking long after a takeover", |it| { it.lack(TargetProblem::Absent, false); it.seat().followed_at = Some(second(NOW - 130)) },
        "replica 'a' in group 'g' is missing targets", &["not scraped"]),
    ("a target fails before the first count", |it| { it.lack(TargetProblem::Unreachable, false); it.seat().sources[1].is_unplaced = true },
        "replica 'a' in group 'g' is missing targets", &["unreachable"]),
    ("nobody has tried a storage lately", |it| {
        it.wait(WaitingPlace::Source, NOW - 50, "answers 503: down");
        it.storages[0].last_error = Some(Arc::new((second(NOW - 40), "answers 503: down".into())));
    }, "storage 's' may still be failing", &["the storage may be back"]),
    ("a storage is tried all the time", |it| it.outage(), "storage 's' is failing", &["!may be back"]),
    ("a target fails in an outage", |it| { it.outage(); it.lack(TargetProblem::Unreachable, false) },
        "storage 's' is failing (and 1 more problem)", &["unreachable"]),
    ("a new shard passes for a third replica", |it| {
        it.lack(TargetProblem::Absent, false);
        let third = Source { id: SourceId(3), live_since: Some(second(NOW - 60)), ..it.seat().sources[1].clone() };
        it.seat().sources.push(third);
    }, WELL, &["that 'a' lacks"]),
    ("two clocks are ahead", |it| {
        it.seat().sources[0].clock_offset = Some((7_000, ClockBasis::Up));
        it.seat().sources[1].clock_offset = Some((61_200, ClockBasis::Up));
    }, "the clock of replica 'b' in group 'g' is off", &["is 1m1s ahead of ours. Further clocks that are off: 1"]),
    ("old samples are only a suspicion", |it| it.seat().sources[0].clock_offset = Some((-14_000, ClockBasis::Up)), WELL, &["!incident"]),

    ("a node dies, with what follows from it", |it| {
        it.lose_node(NOW - 5);
        it.errors.push((Kind::NoCopies, it.error("refused")));
        it.refuse(0, Refusal::NoLeader);
    }, "replica 'a' in group 'g' is being told to retry later", &["node 10.0.0.2:1 has not answered"]),
    ("the leader is gone", |it| it.seat().role = NodeRole::LeaderGone, "the cluster is without a leader", &[]),
    ("a node has just restarted", |it| { *it = healthy(3); it.seat().role = NodeRole::LeaderUnknown },
        "this node is joining its cluster", &["!no node leads"]),
    ("a reload is refused", |it| it.reload_errors = vec!["a is bad".into(), "b too".into()], "the new configuration is invalid",
        &["still applies: a is bad (1 more). Correct the file, then run: highlander ctl reload --admin 10.0.0.1:1"]),
    ("a reload is refused without an admin listener", |it| { it.reload_errors = vec!["bad".into()]; it.reach = None },
        "the new configuration is invalid", &["SIGHUP"]),
    ("the hold directory fails", |it| { it.errors.push((Kind::HoldDir, it.error("full"))); it.refuse(1, Refusal::HoldDirFailed) },
        "the hold directory is failing", &[]),
];

#[test]
fn each_situation_has_its_headline_and_its_words() {
    let mut wrong = Vec::new();
    for (name, change, headline, parts) in SITUATIONS {
        let mut snapshot = healthy(NOW);
        change(&mut snapshot);
        let (said, log) = look(&mut Tracker::default(), &snapshot);
        let is_right =
            |part: &&str| log.contains(part.trim_start_matches('!')) != part.starts_with('!');
        if said != *headline || !parts.iter().all(is_right) {
            wrong.push(format!("{name}: {said}\n{log}"));
        }
    }
    assert!(!SITUATIONS.is_empty() && wrong.is_empty(), "{}", wrong.join("\n\n"));
}

/// Looks once a second for two minutes, and returns the start and the end of each incident, in seconds from the first look.
fn spans(change: impl Fn(&mut Snapshot, u64)) -> Vec<(i64, Option<i64>)> {
    let mut tracker = Tracker::default();
    for passed in 0..120 {
        let mut snapshot = healthy(NOW + passed);
        change(&mut snapshot, passed);
        look(&mut tracker, &snapshot);
    }
    let (open, passed) = (tracker.open(), |at: UnixMillis| at.0 / 1000 - NOW as i64);
    tracker
        .ended(9)
        .into_iter()
        .chain(open)
        .map(|it| (passed(it.start), it.end.map(passed)))
        .collect()
}

#[test]
fn an_outage_ends_with_its_last_failed_attempt_if_nobody_has_tried_for_long() {
    let fails_again_at = |again: u64| {
        spans(|it, passed| {
            if passed < 90 {
                it.wait(WaitingPlace::Source, NOW, "can't be reached: refused");
            }
            if (20..again).contains(&passed) {
                it.storages[0].last_error =
                    Some(Arc::new((second(NOW + 20), "can't be reached: refused".into())));
            }
        })
    };
    assert_eq!([120, 70].map(fails_again_at), [[(0, Some(20))], [(0, Some(89))]]);
}

#[test]
fn a_rejection_and_its_loss_end_with_the_next_accepted_request() {
    let change = |it: &mut Snapshot, passed| {
        it.reject(NOW, LossCause::Rejected, "answers 400");
        if passed >= 100 {
            it.accept(true);
        }
    };
    assert_eq!(spans(change), [(0, Some(99)); 2]);
}

#[test]
fn a_full_queue_that_holds_about_a_minute_is_behind_once() {
    let with_ages = |age: fn(u64) -> u64| {
        spans(|it, passed| {
            let oldest = Some(unix(NOW + passed - age(passed)));
            it.queues.push(Queue { storage: "s".into(), oldest, ..Queue::default() });
        })
    };
    assert_eq!(with_ages(|passed| if passed < 100 { 58 + passed % 9 } else { 0 }), [(0, Some(99))]);
    assert_eq!(with_ages(|passed| 50 + passed % 9), []);
}

#[test]
fn replicas_that_have_to_retry_are_not_said_to_have_different_targets() {
    let mut snapshot = healthy(NOW);
    let client = SourceName::Named((*b"balancer").into());
    snapshot.seat().doubts.push(Doubt::SharedAddress { client, values: Default::default() });
    assert_eq!(senders::notes(&snapshot).count(), 1);
    snapshot.seat().sources[1].is_refused = true;
    assert_eq!(senders::notes(&snapshot).count(), 0);
}

#[test]
fn the_gap_of_a_first_shard_is_not_put_down_to_its_whole_group() {
    let loss = Loss::new(LossCause::Undelivered, String::new(), unix(NOW));
    let loss = Loss { group: Some((String::new(), "g".into())), ..loss };
    for (is_of_first_shard, whose) in [(false, "of"), (true, "of the first shard in")] {
        let listed = ListedLoss { loss: loss.clone(), is_of_agents: false, is_of_first_shard };
        let text = losses::finding(&listed, &healthy(NOW)).expect("it is a loss").text;
        assert!(text.starts_with(&format!("no replica {whose} group 'g' sent data")), "{text}");
    }
}

#[test]
fn a_loss_that_is_listed_in_hindsight_is_never_called_resolved() {
    for (cause, message) in [(LossCause::Undelivered, ""), (LossCause::Dropped, SKIPPED_MESSAGE)] {
        let (mut tracker, mut snapshot) = (Tracker::default(), healthy(NOW));
        snapshot.lose(cause, message);
        assert_eq!(tracker.observe(findings(&snapshot), unix(NOW)).len(), 1);
        assert_eq!(tracker.observe(Vec::new(), unix(NOW + 15)), []);
        assert_eq!((tracker.open().len(), tracker.ended(9).len()), (0, 0));
    }
}

#[test]
fn a_skip_does_not_take_over_the_incident_of_a_full_queue() {
    let change = |it: &mut Snapshot, passed| match passed {
        0..10 => it.lose(LossCause::Dropped, QUEUE_FULL_MESSAGE),
        10 => it.lose(LossCause::Dropped, SKIPPED_MESSAGE),
        _ => {}
    };
    assert_eq!(spans(change), [(0, Some(9))]);
}

#[test]
fn a_silence_without_length_needs_no_repair() {
    let loss = Loss::new(LossCause::Silence, String::new(), unix(NOW));
    let listed = |from| ListedLoss {
        loss: Loss { from, ..loss.clone() },
        is_of_agents: false,
        is_of_first_shard: false,
    };
    assert_eq!([NOW - 60, NOW].map(|it| is_repairable(&listed(unix(it)))), [true, false]);
}

#[test]
fn samples_that_have_waited_for_their_batch_show_no_slow_clock() {
    for (age_ms, batch_wait, is_suspected) in
        [(14_000, 0, true), (14_000, 60, false), (70_000, 60, true)]
    {
        let mut snapshot = healthy(NOW);
        let source = &mut snapshot.seat().sources[0];
        (source.clock_offset, source.batch_wait) =
            (Some((-age_ms, ClockBasis::Up)), second(batch_wait));
        assert_eq!(!findings(&snapshot).is_empty(), is_suspected, "{age_ms} {batch_wait}");
    }
}

#[test]
fn what_only_a_leader_finds_is_not_resolved_when_the_lead_moves() {
    let (mut tracker, mut snapshot) = (Tracker::default(), healthy(NOW));
    snapshot.lack(TargetProblem::Unreachable, false);
    let mut shard = healthy(NOW);
    shard.lose_standby(NOW - 60);
    let (name, parent) = (GroupName::default(), Some(snapshot.seat().name.clone()));
    Arc::make_mut(&mut snapshot.seats).push(Seat { name, parent, ..shard.seat().clone() });
    look(&mut tracker, &snapshot);
    assert_eq!(tracker.open().len(), 2);
    tracker.hand_over(|group| group.1 == "g");
    assert_eq!(tracker.observe(Vec::new(), unix(NOW + 1)), []);
}

#[test]
fn a_401_after_an_outage_is_another_incident_though_the_same_request_waits() {
    let change = |it: &mut Snapshot, passed| match passed {
        0..10 => it.wait(WaitingPlace::Queue, NOW, "answers 503: stopping"),
        10..30 => it.wait(WaitingPlace::Queue, NOW, "can't be reached: refused"),
        _ => it.wait(WaitingPlace::Queue, NOW, "answers 401"),
    };
    assert_eq!(spans(change), [(0, Some(29)), (29, None)]);
}

#[test]
fn a_denial_stays_one_incident_while_requests_are_set_aside_and_ends_with_them() {
    let change = |it: &mut Snapshot, passed| match passed {
        0..10 => it.wait(WaitingPlace::Queue, NOW, "answers 404"),
        10..60 => it.wait(WaitingPlace::SetAside, NOW, "answers 404"),
        _ => it.storages[0].last_error = Some(Arc::new((second(NOW + 59), "answers 404".into()))),
    };
    assert_eq!(spans(change), [(0, Some(59)); 2]);
}

#[test]
fn a_hanging_storage_is_down_since_its_first_silence_even_if_that_met_the_former_leader() {
    let hang = |it: &mut Snapshot| it.wait(WaitingPlace::Hold, NOW, READ_TIMEOUT);
    assert_eq!(spans(|it, _| hang(it)), [(-30, None)]);
    for (died, start) in [(NOW - 35, -110), (NOW - 100, -30)] {
        let mut snapshot = healthy(NOW);
        hang(&mut snapshot);
        let outage = InheritedOutage {
            storage: "s".into(),
            start: unix(NOW - 110),
            node_left_at: unix(died),
        };
        snapshot.cluster.inherited_outages.push(outage);
        assert_eq!(findings(&snapshot)[0].since, Some(unix(NOW.saturating_add_signed(start))));
    }
}

#[test]
fn an_outage_outlasts_its_leader_until_the_successor_has_an_answer_or_is_overdue() {
    let spans_with = |then: fn(&mut Snapshot)| {
        spans(|it, passed| {
            let (storage, start, node_left_at) = ("s".into(), unix(NOW - 50), unix(NOW));
            it.cluster.inherited_outages.push(InheritedOutage { storage, start, node_left_at });
            if passed >= 30 {
                then(it);
            }
        })
    };
    assert_eq!(spans_with(|it| it.wait(WaitingPlace::Hold, NOW + 30, READ_TIMEOUT)), [(-50, None)]);
    assert_eq!(spans_with(|it| it.storages[0].accepted_at = it.time.now), [(-50, Some(29))]);
    assert_eq!(spans_with(|it| it.seat().role = NodeRole::Mirror), [(-50, Some(29))]);
    assert_eq!(spans_with(|_| {}), [(-50, Some(59))]);
}

#[test]
fn a_replicas_fault_from_before_an_outage_stays_open_through_it() {
    let change = |it: &mut Snapshot, passed| {
        it.lack(TargetProblem::Absent, false);
        it.cluster.has_outage = passed > 10;
    };
    assert_eq!(spans(change), [(0, None)]);
}

#[test]
fn only_the_refusals_that_keep_no_data_from_the_storage_are_of_standbys() {
    for (role, source, refusal, expected) in [
        (NodeRole::Leader, 1, Refusal::HoldFull, true),
        (NodeRole::Leader, 0, Refusal::QueueFull, false),
        (NodeRole::Mirror, 0, Refusal::Ahead, true),
        (NodeRole::LeaderGone, 0, Refusal::NoLeader, false),
    ] {
        let mut snapshot = healthy(NOW);
        snapshot.seat().role = role;
        snapshot.refuse(source, refusal);
        assert_eq!(findings(&snapshot).last().map(|it| it.is_of_standbys), Some(expected));
    }
}

#[test]
fn a_node_is_unready_for_a_stuck_core_or_for_all_its_groups_but_not_for_one() {
    let reasons = |change: fn(&mut Snapshot)| {
        let mut snapshot = healthy(NOW);
        change(&mut snapshot);
        Vec::from_iter(unready_reasons(&snapshot).into_iter().map(|it| it.key.kind))
    };
    assert_eq!(reasons(|it| it.stall(Millis(4_999))), []);
    assert_eq!(reasons(|it| it.stall(second(5))), [Kind::CoreStuck]);
    assert_eq!(reasons(|it| it.seat().role = NodeRole::LeaderGone), [Kind::NoLeader]);
    let one_of_two = |it: &mut Snapshot| {
        let other = Seat { role: NodeRole::LeaderGone, ..it.seat().clone() };
        Arc::make_mut(&mut it.seats).push(other)
    };
    assert_eq!(reasons(one_of_two), []);
}
