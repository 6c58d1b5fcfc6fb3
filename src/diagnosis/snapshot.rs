//! The facts about a node at one moment, as plain values. `admin/snapshot.rs` reads them.
//!
//! Findings, status, metrics and the report for other nodes all come from these, so they can't disagree.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, Nanos, UnixMillis};
use crate::election::clock_offset::ClockBasis;
use crate::election::group_view::{Epoch, NodeRole};
use crate::election::promotion::WantedSource;
use crate::election::replica_notes::{Difference, ReplicaNote};
use crate::election::roster::{LostGroup, Roster};
use crate::election::seat_history::SeatFlapping;
use crate::election::source::{Certainty, GroupName, SourceId, TargetsFate, Weight};
use crate::incidents::finding::{Finding, GroupLabels, Reach};
use crate::incidents::kind::Kind;
use crate::incidents::loss::Loss;
use crate::ledger::reports::status::LedgerStatus;
use crate::ledger::state::flow::PromotedFlow;
use crate::sender::doubt::Doubt;
use crate::upstream::waiting::Waiting;
use crate::wire::http::reply::Refusal;

#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub time: Time,
    pub process: Process,
    /// How `ctl` reaches this node. `None` without an admin listener.
    pub reach: Option<Reach>,
    /// The latest error of each kind that the cores report.
    pub errors: Vec<(Kind, LastError)>,
    /// The errors of the last reload, if it was refused.
    pub reload_errors: Vec<String>,
    /// The refusals of senders that have no group, each with its latest time.
    pub refusals: Vec<(Refusal, Millis)>,
    /// The tenant with the most groups, and their number. Only read while senders are refused.
    pub largest_tenant: Option<(String, usize)>,
    pub cluster: Cluster,
    pub storages: Vec<Storage>,
    pub queues: Vec<Queue>,
    /// In the order of their names.
    pub seats: Arc<Vec<Seat>>,
    /// The groups that were forgotten because none of their sources pushes any more.
    pub lost_groups: Vec<LostGroup>,
    /// The groups that an operator has retired, and when. An open connection keeps one in `seats`.
    pub retirements: Vec<(GroupName, UnixMillis)>,
    /// The losses of all nodes, the withdrawn ones too. The one that has grown last comes first.
    pub losses: Vec<ListedLoss>,
    pub gap_wait: Millis,
    pub failback_delay: Option<Millis>,
}

/// The moment of a snapshot. `now` counts from the start of the process.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    pub now: Millis,
    pub unix_now: UnixMillis,
    /// Formats a time as the log does, which depends on the machine's time zone.
    pub format: fn(UnixMillis) -> String,
}

#[derive(Clone, Debug, Default)]
pub struct Process {
    pub began_at: UnixMillis,
    pub cores: Vec<Core>,
    pub is_ending: bool,
    pub is_joining: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Core {
    pub connections: u64,
    /// The time since it last reported that it is alive.
    pub tick_age: Millis,
    /// The longest recent time for which its work kept new requests waiting.
    pub longest_turn: Nanos,
}

/// The time and the message of an error.
pub type LastError = Arc<(Millis, String)>;

#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The number of nodes that `--cluster-connect` names, which may include this one.
    pub configured: usize,
    /// The number of other nodes that are up.
    pub others: usize,
    /// When another node last announced its shutdown.
    pub last_ending_at: Option<Millis>,
    /// Nodes that have left and have not been replaced, oldest first.
    pub gone: Vec<Departure>,
    /// These stay when their node is back: it has forgotten them.
    pub inherited_outages: Vec<InheritedOutage>,
    /// Another node reports an outage of a storage now.
    pub has_outage: bool,
    pub pins: Vec<ReportedPin>,
}

/// A pin that another node had while it led the group.
#[derive(Clone, Debug)]
pub struct ReportedPin {
    pub group: GroupName,
    pub replica: String,
    /// The arrival of the last report that had it.
    pub at: Millis,
}

#[derive(Clone, Debug)]
pub struct Departure {
    pub address: SocketAddr,
    pub at: Millis,
    pub unix_at: UnixMillis,
    /// The node has announced its shutdown.
    pub is_planned: bool,
}

/// A storage that was down in the last report of a node that has left.
#[derive(Clone, Debug)]
pub struct InheritedOutage {
    pub storage: String,
    pub start: UnixMillis,
    pub node_left_at: UnixMillis,
}

#[derive(Clone, Debug, Default)]
pub struct Storage {
    pub name: String,
    pub is_trial: bool,
    /// Empty until its host name is resolved.
    pub addresses: Vec<SocketAddr>,
    /// The number of its answers by the label of their class, such as `2xx` or `timeout`.
    pub answers: Vec<(&'static str, u64)>,
    /// The samples that its `write_relabel_configs` have dropped.
    pub dropped_samples: u64,
    pub timeout: Millis,
    pub last_error: Option<LastError>,
    /// Some request has got a final response after `last_error`.
    pub has_answered_since: bool,
    /// It has not accepted the latest write.
    pub is_failing: bool,
    /// Roughly the time of its last 2xx, or 0.
    pub accepted_at: Millis,
    pub last_rejection: Option<LastError>,
    pub waiting: Vec<WaitingSender>,
    /// The error of the issuer of its tokens.
    pub issuer_error: Option<String>,
    /// Since when a file with its secrets can't be used, and why.
    pub files_error: Option<LastError>,
}

#[derive(Clone, Debug)]
pub struct WaitingSender {
    pub waiting: Waiting,
    /// The sender's group and name, unless it has not pushed since the start.
    pub names: Option<(GroupName, String)>,
}

#[derive(Clone, Debug, Default)]
pub struct Queue {
    pub storage: String,
    /// Its storage has been removed from the configuration.
    pub is_removed: bool,
    pub is_dir_removed: bool,
    /// A queue for outages is not in use while it is empty.
    pub is_in_use: bool,
    pub bytes: u64,
    pub requests: u64,
    /// The arrival of its oldest request.
    pub oldest: Option<UnixMillis>,
}

#[derive(Clone, Debug)]
pub struct ListedLoss {
    pub loss: Loss,
    /// All known senders of its group are agents, which have no database to repair from.
    pub is_of_agents: bool,
    /// It has the name of a group with several seats, which is also the name of the first.
    pub is_of_first_shard: bool,
}

/// A group, or one of the further [seats](crate::election::seats) of a group.
#[derive(Clone, Debug)]
pub struct Seat {
    pub name: GroupName,
    /// The group, if this is a further seat.
    pub parent: Option<GroupName>,
    pub role: NodeRole,
    /// This node leads by a lease that has not run out.
    pub has_lease: bool,
    pub epoch: Epoch,
    /// When another node last led the group.
    pub followed_at: Option<Millis>,
    pub promoted: Option<SourceId>,
    /// The weight with which that source was promoted.
    pub promoted_weight: Weight,
    pub is_pinned: bool,
    /// An operator's pending request, and its time.
    pub wish: Option<(WantedSource, UnixMillis)>,
    /// All older samples have been delivered.
    pub low_mark: Option<UnixMillis>,
    /// In the order of their names.
    pub sources: Vec<Source>,
    /// The group's name is known to be its senders' own, and no target's.
    pub is_confirmed: bool,
    pub silent_since: Option<Millis>,
    /// The last request of a silent group, which may have reached a former leader.
    pub silence_began: Option<UnixMillis>,
    /// All seats of the group are silent, and no other seat has taken this one's targets.
    pub is_silent_with_group: bool,
    pub has_other_seats: bool,
    pub roster: Arc<Roster>,
    pub flapping: Option<SeatFlapping>,
    pub replica_notes: Arc<Vec<ReplicaNote>>,
    pub doubts: Vec<Doubt>,
    /// The refusals of senders that have not become sources.
    pub refusals: Vec<(Refusal, Millis)>,
    /// The leader's data port, if some group's requests can't be relayed to it.
    pub unreached_leader: Option<SocketAddr>,
    pub failover: Option<Failover>,
    /// The two sources of the last failover, if they have no series in common.
    pub unrelated: Option<[String; 2]>,
    /// The ledger of the whole group.
    pub ledger: Arc<LedgerStatus>,
}

/// The oldest failover of a seat that has not finished. An unknown source is named `-`.
#[derive(Clone, Debug)]
pub struct Failover {
    pub from: String,
    pub to: String,
    pub began: Millis,
}

#[derive(Clone, Debug)]
pub struct Source {
    pub id: SourceId,
    /// The name without a client's port, which changes.
    pub name: Arc<str>,
    /// False for a source that is known only by its connection.
    pub has_lasting_name: bool,
    pub weight: Weight,
    pub address: SocketAddr,
    /// Its requests to this process.
    pub requests: u64,
    pub newest_sample: Option<UnixMillis>,
    pub is_connected: bool,
    pub is_in_flight: bool,
    /// The time since its last request, or since the response to that.
    pub silence: Millis,
    /// The silence after which it is lost here, and at a node that takes over.
    pub lost_after: Option<Millis>,
    pub failover_timeout: Millis,
    /// 0 if it has pushed nothing yet.
    pub last_heard: Millis,
    /// It has not pushed since this node took over, and `last_heard` is the time of that.
    pub is_only_expected: bool,
    pub is_lost: bool,
    pub is_live: bool,
    pub live_since: Option<Millis>,
    /// Its last request must be retried.
    pub is_refused: bool,
    /// Its last response was a 429.
    pub is_throttled: bool,
    /// It has too few of a replica's series to be promoted.
    pub lacks_series: bool,
    /// It has just started, and the promoted source is older.
    pub is_held_back: bool,
    /// It has turned out to stand for no sender.
    pub is_disproved: bool,
    pub certainty: Option<Certainty>,
    pub targets_fate: TargetsFate,
    /// It may still get a seat of its own.
    pub is_unplaced: bool,
    pub refusals: Vec<(Refusal, Millis)>,
    /// How far its clock is ahead of ours, in milliseconds, and what shows that.
    pub clock_offset: Option<(i64, ClockBasis)>,
    /// Its samples may be this old when it sends them, with a right clock.
    pub batch_wait: Millis,
    pub has_sent_remote_write: bool,
    /// Its requests pass a ledger, which they don't with `--merge off`.
    pub is_merged: bool,
    /// Only known while the ledger reads its requests.
    pub has_sent_up: bool,
    /// It has sent another protocol, such as OTLP.
    pub has_sent_other: bool,
    /// Some of its requests were discarded unread lately.
    pub is_discarded: bool,
    /// The headers that reach a storage, and in which its credentials differ from the promoted source's.
    pub other_credentials: Vec<&'static str>,
    /// The parts of its URLs that reach a storage, and differ from the promoted source's.
    pub other_destination: Vec<Difference>,
}

impl Snapshot {
    pub fn has_only_default_group(&self) -> bool {
        self.seats.iter().all(|it| it.name == GroupName::default())
    }

    /// Returns whether a request waits for some storage.
    pub fn has_waiting_requests(&self) -> bool {
        self.storages.iter().any(|it| !it.waiting.is_empty())
    }

    pub fn seat_named(&self, group: &GroupLabels) -> Option<&Seat> {
        let name = GroupName::of_labels(group);
        self.seats.binary_search_by(|it| it.name.cmp(&name)).ok().map(|at| &self.seats[at])
    }

    pub fn queue_of(&self, storage: &Storage) -> Option<&Queue> {
        self.queues.iter().find(|it| it.storage == storage.name)
    }
}

impl Time {
    /// Converts an earlier monotonic time to wall-clock time.
    pub fn unix_at(self, then: Millis) -> UnixMillis {
        self.unix_now.before(self.now.since(then))
    }

    pub fn local(self, at: UnixMillis) -> String {
        (self.format)(at)
    }
}

impl Default for Time {
    fn default() -> Time {
        Time { now: Millis(0), unix_now: UnixMillis(0), format: |at| (at.0 / 1000).to_string() }
    }
}

impl Cluster {
    /// Returns the pin that a group's leader has reported just before `time`, or since.
    pub fn pin_at(&self, group: &GroupName, time: Millis) -> Option<&ReportedPin> {
        /// One report may be lost, and a leader's death takes some seconds to show.
        const REPORTED_WITHIN: Millis = Millis(8_000);
        self.pins.iter().find(|it| it.group == *group && time.since(it.at) < REPORTED_WITHIN)
    }
}

impl WaitingSender {
    pub fn key(&self) -> SourceKey {
        self.waiting.source
    }
}

impl Seat {
    pub fn is_led(&self) -> bool {
        self.role == NodeRole::Leader
    }

    /// Marks a finding that only the group's leader can make.
    pub fn as_leader(&self, found: Finding) -> Finding {
        let group = self.parent.as_ref().unwrap_or(&self.name);
        Finding { led_group: self.is_led().then(|| group.labels()), ..found }
    }

    pub fn is_leaderless(&self) -> bool {
        self.role.is_leaderless()
    }

    /// Returns whether the group has a name, which declares its sources to be replicas.
    pub fn is_named(&self) -> bool {
        !self.parent.as_ref().unwrap_or(&self.name).group.is_empty()
    }

    pub fn source(&self, id: SourceId) -> Option<&Source> {
        self.sources.iter().find(|it| it.id == id)
    }

    pub fn promoted_source(&self) -> Option<&Source> {
        self.source(self.promoted?)
    }

    /// Returns the flow of the promoted source. `None`: nothing of it is delayed.
    pub fn flow(&self) -> Option<&PromotedFlow> {
        self.ledger.flows.iter().find(|it| self.source(it.source).is_some())
    }

    /// Returns how much later than its arrival the promoted source's data is stored.
    pub fn promoted_delay(&self, now: Millis) -> Millis {
        self.flow().map_or(Millis(0), |it| now.since(it.delayed_since))
    }
}

impl Source {
    pub fn was_heard(&self) -> bool {
        self.last_heard != Millis(0)
    }
}
