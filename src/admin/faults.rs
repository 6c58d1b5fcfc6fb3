//! Describes the current faults of the node and its groups, for `/status`, `/-/ready` and alerts.
//!
//! A message says what is wrong, why, and which setting helps, if any. Its times are rounded, so
//! that the text stays stable for a while.

use std::collections::HashMap;
use std::sync::Arc;

use crate::admin::state::{AdminState, EndpointQueue, GroupsByName, core_tick_age, describe_group};
use crate::admin::{completeness, culprits, discards, flow, group_faults, losses, waiting};
use crate::base::limits::{
    CORE_STUCK, FAULTS_SHOWN_MAX, QUEUE_BEHIND_AFTER, REFUSALS_REPORTED_AFTER,
};
use crate::base::text::plain;
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::election::group_view::NodeRole;
use crate::election::source::GroupName;
use crate::ledger::io::context::Moment;
use crate::ledger::io::history::HandoverRecord;
use crate::ledger::state::flow::EndpointHealth;
use crate::proxy::core::CoreHandle;
use crate::upstream::endpoint::{Endpoint, LastError};
use crate::upstream::loss_list::GroupLabels;
use crate::wire::http::reply::Refusal;
use crate::wire::http::rewrite::EndpointPath;

/// A current problem of the node or a group, as the status reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    pub text: String,
    /// The group whose row gets a badge for this fault.
    pub group: Option<GroupLabels>,
}

/// Kinds of faults, which alerts can select by label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// A core's event loop has stopped making progress.
    CoreStuck,
    /// The node is shutting down.
    Ending,
    /// The node does not know its cluster yet.
    Unsettled,
    /// An endpoint has no known address.
    NoAddress,
    /// An endpoint refuses requests, redirects them, or does not answer.
    Endpoint,
    /// The queue of an endpoint is behind.
    QueueBehind,
    /// `--hold-dir` is full, or can't be written.
    HoldDir,
    /// The node that would lead next gets no copies of requests.
    NoCopies,
    /// The last reload has failed, so the previous configuration still applies.
    ConfigRefused,
    NoLeader,
    /// No source of a group pushes any more.
    NothingPromoted,
    /// A hand-over takes too long.
    SlowHandover,
    /// Requests are answered 503 again and again, or the ledger refuses a promoted source.
    Refusals,
    /// An endpoint refuses some acknowledged samples, and accepts others.
    RefusedSamples,
    /// The group has lost its last standby, so failover is no longer possible.
    LostStandby,
    /// The promoted source changes again and again.
    FlappingSeat,
    /// The sources of a group are no replicas of each other.
    NoCommonSeries,
    /// A replica has a label or series that the others lack.
    OddReplica,
    /// A standby has other credentials than the promoted source: it may be another tenant.
    OtherCredentials,
    /// A source's clock is skewed.
    ClockOff,
    /// The list of losses has just grown.
    SamplesLost,
    /// A replica lacks targets that another has.
    LackingTargets,
    /// Sources of one group write to different paths or parameters, which may be two databases.
    OtherDestination,
    /// A node of the cluster is dead, or has never joined.
    NodeGone,
    /// A sender has a wrong password, and nothing is lost so far.
    LoginFailed,
    /// A `highlander_*` parameter is plainly not what was meant.
    OddParameter,
    /// A group's series take its share of `--hold-memory`.
    TooManySeries,
    /// Senders share an address, and `--group-labels` can't tell the group of some requests.
    UnknownGroup,
}

impl FaultKind {
    pub const ALL: &[FaultKind] = &[
        FaultKind::CoreStuck,
        FaultKind::Ending,
        FaultKind::Unsettled,
        FaultKind::NoAddress,
        FaultKind::Endpoint,
        FaultKind::QueueBehind,
        FaultKind::HoldDir,
        FaultKind::NoCopies,
        FaultKind::ConfigRefused,
        FaultKind::NoLeader,
        FaultKind::NothingPromoted,
        FaultKind::SlowHandover,
        FaultKind::Refusals,
        FaultKind::RefusedSamples,
        FaultKind::LostStandby,
        FaultKind::FlappingSeat,
        FaultKind::NoCommonSeries,
        FaultKind::OddReplica,
        FaultKind::OtherCredentials,
        FaultKind::ClockOff,
        FaultKind::SamplesLost,
        FaultKind::LackingTargets,
        FaultKind::OtherDestination,
        FaultKind::NodeGone,
        FaultKind::LoginFailed,
        FaultKind::OddParameter,
        FaultKind::TooManySeries,
        FaultKind::UnknownGroup,
    ];

    /// Label of the metric.
    pub fn name(self) -> &'static str {
        match self {
            FaultKind::CoreStuck => "core_stuck",
            FaultKind::Ending => "ending",
            FaultKind::Unsettled => "unsettled",
            FaultKind::NoAddress => "no_address",
            FaultKind::Endpoint => "endpoint",
            FaultKind::QueueBehind => "queue_behind",
            FaultKind::HoldDir => "hold_dir",
            FaultKind::NoCopies => "no_copies",
            FaultKind::ConfigRefused => "config_refused",
            FaultKind::NoLeader => "no_leader",
            FaultKind::NothingPromoted => "nothing_promoted",
            FaultKind::SlowHandover => "slow_handover",
            FaultKind::Refusals => "refusals",
            FaultKind::RefusedSamples => "refused_samples",
            FaultKind::LostStandby => "lost_standby",
            FaultKind::FlappingSeat => "restless_seat",
            FaultKind::NoCommonSeries => "no_common_series",
            FaultKind::OddReplica => "odd_replica",
            FaultKind::OtherCredentials => "other_credentials",
            FaultKind::ClockOff => "clock_off",
            FaultKind::SamplesLost => "samples_lost",
            FaultKind::LackingTargets => "lacking_targets",
            FaultKind::OtherDestination => "other_destination",
            FaultKind::NodeGone => "node_gone",
            FaultKind::OddParameter => "odd_parameter",
            FaultKind::LoginFailed => "login_failed",
            FaultKind::TooManySeries => "too_many_series",
            FaultKind::UnknownGroup => "unknown_group",
        }
    }

    fn fault(self, text: impl Into<String>) -> Fault {
        Fault { kind: self, text: text.into(), group: None }
    }

    /// Creates a fault of this kind that concerns `group`.
    fn fault_in(self, group: &GroupState, text: String) -> Fault {
        Fault { group: Some(group.name.labels()), ..self.fault(text) }
    }
}

impl AdminState {
    /// Lists the faults of the process itself. Empty if it is healthy.
    pub fn unhealthy_reasons(&self) -> Vec<Fault> {
        // Cores that have shut down no longer tick.
        if self.is_ending() {
            return Vec::new();
        }
        stuck_cores(&self.cores, self.clock.now())
    }

    /// Lists the reasons why this node is not ready. One faulty group among several is not a
    /// reason: a load balancer would divert the healthy groups too.
    pub fn unready_reasons(&self) -> Vec<Fault> {
        let mut reasons = self.unhealthy_reasons();
        if self.is_ending() {
            reasons.push(FaultKind::Ending.fault("it is about to end"));
        }
        if self.cluster.as_ref().is_some_and(|cluster| !cluster.is_settled()) {
            let text = "it does not know yet how the groups of the cluster stand";
            reasons.push(FaultKind::Unsettled.fault(text));
        }
        let upstreams = self.upstreams.load();
        // An endpoint with a queue needs no address yet: its requests are stored anyway.
        let is_queued =
            |it: &&Arc<Endpoint>| upstreams.queues.iter().any(|queue| queue.endpoint == it.name);
        let direct = upstreams.endpoints.iter().filter(|it| !is_queued(it));
        reasons.extend(direct.filter_map(|it| missing_address(it)));
        let groups = self.groups.all();
        if !groups.is_empty() && groups.values().all(|group| is_leaderless(group)) {
            let text = "nobody leads any group, as far as is known here";
            reasons.push(FaultKind::NoLeader.fault(text));
        } else if !groups.is_empty() && groups.values().all(|group| self.is_delivery_stopped(group))
        {
            reasons.extend(self.slow_handovers());
        }
        // Only some groups' senders need to have found out. If this node led any, all nodes might drop out together.
        let unreached =
            Vec::from_iter(groups.values().filter_map(|it| it.unreached_leader(self.clock.now())));
        if groups
            .values()
            .all(|it| is_leaderless(it) || unreached.iter().any(|to| it.is_leader_at(*to)))
        {
            reasons.extend(self.unreached_leader());
        }
        reasons
    }

    fn unreached_leader(&self) -> Option<Fault> {
        let leader =
            self.groups.all().values().find_map(|it| it.unreached_leader(self.clock.now()))?;
        Some(FaultKind::NoLeader.fault(format!(
            "the leader at {leader} sends datagrams, but takes no relayed requests (let the nodes \
             connect to each other's data port: a mesh needs it in the headless Service)"
        )))
    }

    /// Returns whether a group's sources get 503 because it has no leader, or because a hand-over
    /// is stuck.
    fn is_delivery_stopped(&self, group: &Arc<GroupState>) -> bool {
        let is_slow = || self.slow_handover(group).is_some();
        let is_down = self.ledgers.status(group).endpoint_health == EndpointHealth::Down;
        is_leaderless(group) || is_down && is_slow()
    }

    fn slow_handover(&self, group: &Arc<GroupState>) -> Option<String> {
        let (under_way, health) =
            (self.handover_under_way(group), self.ledgers.status(group).endpoint_health);
        group_faults::slow_handover(group, under_way, health, self.clock.now())
    }

    fn slow_handovers(&self) -> Vec<Fault> {
        let groups = self.groups.all();
        faults_of_kind(&groups, FaultKind::SlowHandover, |it| self.slow_handover(it)).collect()
    }

    /// Lists all current faults, including those that leave the node ready.
    pub fn faults(&self) -> Vec<Fault> {
        let mut faults = self.unready_reasons();
        let (losses, at) = (self.ledgers.context.losses.all(), self.clock.unix_now());
        let own = losses.iter().filter(|it| it.node.is_none());
        let lost = own.filter_map(|loss| losses::fault(loss, at));
        faults.extend(lost.map(|text| FaultKind::SamplesLost.fault(text)));
        let upstreams = self.upstreams.load();
        let queued = upstreams.endpoints.iter().filter_map(|it| missing_address(it));
        let further: Vec<Fault> =
            queued.chain(self.unreached_leader()).filter(|it| !faults.contains(it)).collect();
        faults.extend(further);
        faults.extend(upstreams.endpoints.iter().flat_map(|it| self.endpoint_faults(it)));
        faults.extend(upstreams.queues.iter().filter_map(removed_queue_fault));
        faults.extend(upstreams.queues.iter().filter_map(|queue| queue_lag_fault(queue, at)));
        let of_cores = |last_error: fn(&CoreHandle) -> &LastError| {
            self.cores.iter().find_map(|core| last_error(core).recent(self.clock.now()))
        };
        faults.extend(of_cores(|it| &it.hold_dir_error).map(|it| FaultKind::HoldDir.fault(it)));
        faults.extend(of_cores(|it| &it.copies_error).map(|it| FaultKind::NoCopies.fault(it)));
        faults.extend(of_cores(|it| &it.login_error).map(|it| FaultKind::LoginFailed.fault(it)));
        faults
            .extend(of_cores(|it| &it.parameter_error).map(|it| FaultKind::OddParameter.fault(it)));
        faults
            .extend(of_cores(|it| &it.grouping_error).map(|it| FaultKind::UnknownGroup.fault(it)));
        let gone = self.peers.load().faults(self.clock.now());
        faults.extend(gone.into_iter().map(|text| FaultKind::NodeGone.fault(text)));
        faults.extend(self.reloads.load().fault().map(|text| FaultKind::ConfigRefused.fault(text)));
        if !faults.iter().any(|fault| fault.kind == FaultKind::SlowHandover) {
            faults.extend(self.slow_handovers());
        }
        let refusals = self.groups.refusals.reportable_reasons(self.clock.now()).into_iter();
        faults.extend(refusals.map(|reason| {
            let response = group_faults::describe_refusal(reason, EndpointHealth::Well);
            let culprit = culprits::largest_tenant(self)
                .filter(|_| reason == Refusal::TooManyGroups)
                .unwrap_or_default();
            FaultKind::Refusals.fault(format!("some senders are answered {response}{culprit}"))
        }));
        faults.extend(self.group_faults());
        faults
    }

    /// Describes the requests that wait for an endpoint, and its latest error if that is a
    /// different one.
    fn endpoint_faults(&self, endpoint: &Endpoint) -> Vec<Fault> {
        let (name, all) = (&endpoint.name, waiting::waiting_for_endpoint(self, endpoint));
        let last_error = endpoint.last_error.recent(self.clock.now());
        let last_error = last_error.filter(|message| all.iter().all(|it| it.message != *message));
        let of_issuer =
            endpoint.credentials.as_ref().and_then(|it| it.last_error(self.clock.now()));
        // A certificate and its key may be replaced some seconds apart.
        let of_files = endpoint
            .secret_files
            .fault()
            .filter(|it| self.clock.now().since(it.0) >= REFUSALS_REPORTED_AFTER);
        let texts = of_issuer
            .into_iter()
            .chain(of_files.map(|it| format!("keeps its old secrets: {}", it.1)))
            .chain(last_error)
            .map(|message| format!("endpoint '{name}' {message}"));
        let texts = texts.chain(all.iter().map(|it| waiting::sentence(self, name, it)));
        texts.map(|text| FaultKind::Endpoint.fault(text)).collect()
    }

    fn group_faults(&self) -> Vec<Fault> {
        use FaultKind::*;
        let (groups, now) = (self.groups.all(), self.clock.now());
        let records = self.ledgers.context.history.all();
        let last: HashMap<&GroupName, &HandoverRecord> =
            records.iter().map(|record| (&record.group, record)).collect();
        let mut faults: Vec<Fault> = leaderless(&groups).into_iter().collect();
        // After a start, the groups of the last process get time to return.
        let are_due = now >= self.ledgers.context.settings.load().expiry.longest();
        let lost = if are_due { self.groups.lost_groups() } else { Vec::new() };
        let lost = lost.iter().filter_map(|group| group_faults::lost_group(group, now));
        faults.extend(lost.map(|text| NothingPromoted.fault(text)));
        faults.extend(faults_of_kind(&groups, NothingPromoted, |it| {
            group_faults::nothing_promoted(it, now)
        }));
        faults.extend(faults_of_kind(&groups, TooManySeries, |it| {
            culprits::too_many_series(self, it)
                .map(|text| culprits::with_largest_group(self, it, text))
        }));
        // The promoted sources come first, because only the first few faults of a kind are shown.
        let at = Moment { now, unix_now: self.clock.unix_now() };
        let gap_wait = self.ledgers.context.settings.load().gap_wait;
        faults.extend(faults_of_kind(&groups, Refusals, |it| {
            flow::promoted_refusal(it, &self.ledgers.status(it), gap_wait, at)
                .map(|text| culprits::with_largest_group(self, it, text))
        }));
        faults.extend(faults_of_kind(&groups, Refusals, |it| {
            let texts = group_faults::refusals(it, &self.ledgers.status(it), now).into_iter();
            Vec::from_iter(texts.map(|text| culprits::with_largest_group(self, it, text)))
        }));
        faults.extend(faults_of_kind(&groups, RefusedSamples, |it| {
            flow::refused_samples(it, &self.ledgers.status(it))
        }));
        faults
            .extend(faults_of_kind(&groups, LostStandby, |it| group_faults::lost_standby(it, now)));
        faults.extend(faults_of_kind(&groups, FlappingSeat, |it| {
            group_faults::flapping_seat_fault(it, now)
        }));
        faults.extend(faults_of_kind(&groups, NoCommonSeries, |it| {
            group_faults::non_replica_sources_fault(it, last.get(&it.name)?)
        }));
        faults.extend(faults_of_kind(&groups, LackingTargets, |it| {
            completeness::faults(it, &self.ledgers.status(it))
        }));
        faults.extend(faults_of_kind(&groups, OddReplica, |it| {
            group_faults::replica_mismatch_faults(it)
        }));
        faults.extend(faults_of_kind(&groups, OddReplica, |it| {
            self.groups.replica_values.lock_blocking().kept_label_note(&it.name, now)
        }));
        faults.extend(faults_of_kind(&groups, OddReplica, |it| discards::fault(it, now)));
        let upstreams = self.upstreams.load();
        let is_passed_on = |name: &str| upstreams.endpoints.iter().any(|it| !it.replaces(name));
        faults.extend(faults_of_kind(&groups, OtherCredentials, |it| {
            group_faults::credential_mismatch_fault(it, is_passed_on, now)
        }));
        let mut paths = upstreams.endpoints.iter().map(|it| &it.route.target.path);
        let is_path_passed_on = paths.any(|it| matches!(it, EndpointPath::Prefix(_)));
        faults.extend(faults_of_kind(&groups, OtherDestination, |it| {
            let is_merged =
                self.ledgers.status(it).parses_bodies_since.is_some() || it.sources().all.len() > 1;
            is_merged
                .then(|| group_faults::destination_mismatch_fault(it, is_path_passed_on, now))?
        }));
        faults.extend(faults_of_kind(&groups, ClockOff, |it| group_faults::clock_skew_fault(it)));
        faults
    }
}

/// Collects the faults of one kind from all groups.
fn faults_of_kind<T: IntoIterator<Item = String>>(
    groups: &GroupsByName,
    kind: FaultKind,
    texts_of: impl Fn(&Arc<GroupState>) -> T,
) -> impl Iterator<Item = Fault> {
    groups.values().flat_map(move |group| {
        texts_of(group).into_iter().map(move |text| kind.fault_in(group, text))
    })
}

/// Shortens the list for display: the first few faults of each kind, and a count of the rest.
pub fn shown(faults: &[Fault]) -> Vec<Fault> {
    let mut all = Vec::new();
    for of_kind in faults.chunk_by(|one, next| one.kind == next.kind) {
        let (shown, others) = of_kind.split_at(of_kind.len().min(FAULTS_SHOWN_MAX));
        all.extend(
            shown.iter().map(|it| Fault { text: plain(&it.text).into_owned(), ..it.clone() }),
        );
        let text = || format!("faults like the one before in other places: {}", others.len());
        all.extend(others.first().map(|it| it.kind.fault(text())));
    }
    all
}

/// Returns the faults' messages for display, with only the first few of each kind.
pub fn texts(faults: &[Fault]) -> Vec<String> {
    shown(faults).into_iter().map(|fault| fault.text).collect()
}

/// Returns a fault if the endpoint's host name has not been resolved.
fn missing_address(endpoint: &Endpoint) -> Option<Fault> {
    let is_known = !endpoint.addresses.now().is_empty();
    let text = || format!("no address of endpoint '{}' is known", endpoint.name);
    (!is_known).then(|| FaultKind::NoAddress.fault(text()))
}

fn removed_queue_fault(EndpointQueue { endpoint, queue, .. }: &EndpointQueue) -> Option<Fault> {
    queue.is_dir_removed().then(|| {
        FaultKind::Endpoint.fault(format!(
            "the files of the queue of endpoint '{endpoint}' were removed: restart when it is empty"
        ))
    })
}

fn queue_lag_fault(
    EndpointQueue { endpoint, queue, .. }: &EndpointQueue,
    at: UnixMillis,
) -> Option<Fault> {
    let oldest = queue.depth().oldest()?;
    let age = Millis(u64::try_from(at.0.saturating_sub(oldest.0)).ok()?);
    let minutes = age.0 / 60_000;
    let text = || format!("the queue of endpoint '{endpoint}' is {minutes}m behind");
    (age >= QUEUE_BEHIND_AFTER).then(|| FaultKind::QueueBehind.fault(text()))
}

fn is_leaderless(group: &GroupState) -> bool {
    matches!(group.view().role, NodeRole::LeaderUnknown | NodeRole::LeaderGone)
}

/// Returns one fault for all groups that have no leader, if there are any.
fn leaderless(groups: &GroupsByName) -> Option<Fault> {
    let leaderless: Vec<_> = groups.values().filter(|group| is_leaderless(group)).collect();
    let first = describe_group(&leaderless.first()?.name);
    Some(FaultKind::NoLeader.fault(match leaderless.len() {
        1 => format!("nobody leads {first}"),
        more => format!("nobody leads {more} groups, {first} first"),
    }))
}

fn stuck_cores(cores: &[Arc<CoreHandle>], now: Millis) -> Vec<Fault> {
    let stuck = cores.iter().filter_map(|core| {
        let age = core_tick_age(core, now);
        let text = || format!("core {} has not moved for {age}", core.index);
        (age >= CORE_STUCK).then(|| FaultKind::CoreStuck.fault(text()))
    });
    stuck.collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::sync::atomic::Ordering;

    use super::*;

    #[test]
    fn a_core_that_does_not_tick_is_no_healthy_one() {
        let core = |index, last_tick| {
            let handle = CoreHandle::new(index, UnixStream::pair().expect("two descriptors").0);
            handle.load.last_tick.store(last_tick, Ordering::Relaxed);
            Arc::new(handle)
        };
        let cores = [core(0, 10_000), core(1, 6_000)];
        assert!(stuck_cores(&cores, Millis(10_999)).is_empty());
        assert_eq!(texts(&stuck_cores(&cores, Millis(11_000))), ["core 1 has not moved for 5s"]);
    }

    #[test]
    fn a_fault_of_a_thousand_groups_is_reported_in_a_few_lines() {
        let clocks = (0..1000).map(|group| FaultKind::ClockOff.fault(format!("clock {group}")));
        let all: Vec<Fault> = [FaultKind::NoLeader.fault("x")].into_iter().chain(clocks).collect();
        let texts = texts(&all);
        assert_eq!(texts.len(), 1 + FAULTS_SHOWN_MAX + 1);
        assert_eq!((texts[0].as_str(), texts[1].as_str()), ("x", "clock 0"));
        let others = format!("other places: {}", 1000 - FAULTS_SHOWN_MAX);
        assert!(texts.last().is_some_and(|last| last.ends_with(&others)), "{texts:?}");
    }

    #[test]
    fn each_kind_has_a_label_of_its_own() {
        let names: std::collections::BTreeSet<_> =
            FaultKind::ALL.iter().map(|kind| kind.name()).collect();
        assert_eq!(names.len(), FaultKind::ALL.len());
    }
}
