//! The JSON of `/status`, for the status page and for people with `jq`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::admin::overview::Overview;
use crate::admin::state::{
    AdminState, core_tick_age, json_text, lossy_text, source_name, without_default_group,
};
use crate::admin::summary::Summary;
use crate::admin::{completeness, document, health, losses, marks, waiting};
use crate::base::time::Millis;
use crate::cluster::node::NodeAddresses;
use crate::election::group_state::{GroupState, OperatorRequest};
use crate::election::group_view::{GroupView, HeardSource, NodeRole, PinState};
use crate::election::source::Weight;
use crate::election::source_state::SourceState;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::loss_list::{Loss, LossCause};
use crate::incidents::shown::{ShownIncident, fault_lines, shown};
use crate::incidents::verdict::{Past, verdict};
use crate::ledger::io::driver::LedgerStatus;
use crate::ledger::io::history::HandoverRecord;
use crate::ledger::state::counts::SampleCounts;
use crate::runtime::metrics::AnswerClass;

/// Renders the whole JSON document of `/status`.
pub fn document(state: &AdminState) -> String {
    let (peers, now) = (state.peers.load(), state.clock.unix_now());
    let others = peers.reports(state.clock.now());
    let overview = Overview::of(state);
    let summary = Summary { own: &overview.report(state), others: &others };
    let (open, ended) = (summary.incidents(overview.open), state.ended_incidents());
    let losses = Vec::from_iter(overview.losses.into_iter().filter(|it| !it.is_withdrawn()));
    let is_present = |loss: &Loss| losses::is_present(loss, &open, now);
    let missing = summary.missing(&losses, is_present, &open, now);
    let groups = groups_json(state, &open, &losses);
    let has_loss = missing.severity > Severity::Note;
    let past = Past::of(has_loss, !groups.is_empty(), summary.sum(|it| it.replicas_up));
    let mut notes = summary.notes();
    if state.has_only_default_group() {
        notes.iter_mut().for_each(|text| *text = without_default_group(text));
    }
    let health = document::Health {
        replicas: health::replicas(summary.reports(), &open),
        replicas_up: summary.sum(|it| it.replicas_up),
        replicas_down: summary.sum(|it| it.replicas_down),
        storages: health::storages(summary.own, &others, &open),
        nodes: health::nodes(state, &open, &others),
    };
    let cores = state.cores.iter().map(|core| {
        document::Core {
            core: core.index,
            // Relaxed: the count guards no other data.
            connections: core.load.connections.load(Ordering::Relaxed),
            beat_age: core_tick_age(core, state.clock.now()).0,
        }
    });
    let cluster = state.cluster.as_ref().map(|cluster| {
        let others: Vec<String> = cluster.other_nodes().iter().map(ToString::to_string).collect();
        let pages = cluster.addresses().iter().map(|it| it.admin.to_string()).collect();
        let unreported = peers.unreported(state.clock.now()).map(|it| it.to_string()).collect();
        document::Cluster { settled: cluster.is_settled(), others, pages, unreported }
    });
    let (last, context) = (state.reloads.load(), &state.ledgers.context);
    let status = document::Status {
        version: env!("CARGO_PKG_VERSION").into(),
        now: now.0,
        up: state.clock.now().0,
        ready: state.unready_reasons().is_empty(),
        verdict: verdict(&open, past).into(),
        wrong: fault_lines(&open),
        incidents: [shown(&open), ended].concat(),
        health,
        notes,
        missing,
        samples: summary.samples(),
        filled: summary.filled(),
        trial: summary.is_trial(),
        handovers: context.history.all().iter().rev().map(handover_json).collect::<Vec<_>>(),
        endpoints: endpoints_json(state),
        hold: document::Hold { bytes: context.memory.taken(), limit: context.memory.budget() },
        cluster,
        config: document::Config { taken_at: last.last_applied_at.0, faults: last.faults.clone() },
        cores: cores.collect::<Vec<_>>(),
        groups,
        losses: losses.iter().map(|it| losses::json(state, it, is_present(it))).collect(),
    };
    json_text(&status)
}

fn groups_json(
    state: &AdminState,
    open: &[ShownIncident],
    losses: &[Loss],
) -> Vec<document::Group> {
    let (losses_of, mut open_of) = (losses::by_group(losses), BTreeMap::<_, Vec<_>>::new());
    for incident in open {
        open_of
            .entry(incident.tenant.clone().zip(incident.group.clone()))
            .or_default()
            .push(incident);
    }
    let leaderless = open.iter().find(|it| it.kind == Kind::NoLeader);
    let leaderless = leaderless.map_or(Severity::Note, |it| it.severity);
    // A queue drops the requests of all groups together.
    let is_shared =
        |it: &&Loss| it.cause == LossCause::Dropped && it.group.is_none() && it.endpoint.is_some();
    let shared = Vec::from_iter(losses.iter().filter(is_shared));
    let one = |group: &Arc<GroupState>| {
        let own = losses_of.get(&group.name.labels()).map_or(&[][..], Vec::as_slice);
        let losses = &[own, &shared].concat();
        let open = open_of.get(&Some(group.name.labels())).map_or(&[][..], Vec::as_slice);
        let is_failing_over = state.handover_under_way(group).is_some();
        group_json(
            state,
            group,
            marks::of(group, open, leaderless, is_failing_over, state.clock.now()),
            losses,
        )
    };
    state.groups.all().values().map(one).collect()
}

fn group_json(
    state: &AdminState,
    group: &Arc<GroupState>,
    marks: Vec<document::Mark>,
    losses: &[&Loss],
) -> document::Group {
    // Read the operator's request before the view. If the request is already gone, the view then
    // shows its result.
    let request = group.operator_request();
    let view = **group.view();
    let (lead, relayed_to) = match view.role {
        NodeRole::Leader => ("us", None),
        NodeRole::Relay(to) => ("another", Some(to.to_string())),
        NodeRole::Mirror => ("another", None),
        NodeRole::LeaderGone | NodeRole::LeaderUnknown => ("nobody", None),
    };
    let stage = if state.handover_under_way(group).is_some() { "open" } else { "steady" };
    let ledger = state.ledgers.status(group);
    let promoted = view.promoted.and_then(|promoted| group.source_name(promoted.source));
    let now = state.clock.now();
    let wanted = request.as_ref().map(|request| request.wanted.source);
    let sources = group.sources();
    let mut known: Vec<&Arc<SourceState>> = sources.all.iter().collect();
    known.sort_by(|a, b| a.name.cmp(&b.name));
    let first = known.iter().copied().find(|it| view.is_promoted(it.id));
    let delay = state.ledgers.context.settings.load().failback_delay;
    let sources = known.iter().map(|it| {
        let why_not_promoted =
            why_not_promoted(it, first, &view, wanted == Some(it.id), delay, now);
        source_json(it, &view, why_not_promoted, &ledger, now)
    });
    let page = state.cluster.as_ref().and_then(|cluster| {
        let is_leader = |it: &&NodeAddresses| view.role == NodeRole::Relay(it.listen);
        cluster.addresses().iter().find(is_leader).map(|it| it.admin.to_string())
    });
    let last_hour =
        || completeness::last_hour_json(&ledger.timeline, losses, state.clock.unix_now());
    document::Group {
        tenant: lossy_text(&group.name.tenant).into(),
        group: lossy_text(&group.name.group).into(),
        lead: lead.into(),
        relayed_to,
        epoch: view.epoch.0,
        stage: stage.into(),
        promoted: promoted.map(|promoted| source_name(&promoted)),
        promoted_delay: ledger.promoted_delay(group, now).0,
        pinned: view.promoted.is_some() && view.pin == PinState::Pinned,
        wish: request.map(|request| request_json(group, &request)),
        low_mark: group.marks.low_mark.known().map(|low| low.0),
        series: group.parent_group.is_none().then_some(ledger.series),
        leader_page: page,
        marks,
        findings: completeness::findings_json(group, &ledger),
        last_hour: group.parent_group.is_none().then(last_hour),
        sources: sources.collect(),
    }
}

/// Renders an operator's pending request to promote or pin a source.
fn request_json(group: &GroupState, request: &OperatorRequest) -> document::Wish {
    document::Wish {
        source: group.source_name(request.wanted.source).map(|source| source_name(&source)),
        pin: request.wanted.pin == PinState::Pinned,
        since: request.since.0,
    }
}

fn source_json(
    source: &SourceState,
    view: &GroupView,
    why_not_promoted: Option<String>,
    ledger: &LedgerStatus,
    now: Millis,
) -> document::Source {
    let (presence, heard) = (source.presence(), source.heard());
    let survey = ledger.survey.get(&source.id);
    let was_heard = presence.last_heard != Millis(0);
    document::Source {
        name: source_name(&source.name),
        weight: heard.weight.0,
        address: heard.address.to_string(),
        promoted: view.is_promoted(source.id),
        connected: presence.connected,
        in_flight: presence.in_flight,
        refused: presence.refused,
        throttled: source.is_throttled(),
        silence: was_heard.then(|| presence.silence(now).0),
        lost_after: source.lost_after().map(|after| after.0),
        patience_elsewhere: source.failover_timeout().0,
        requests: source.requests(),
        why_not: why_not_promoted,
        newest: source.newest_sample().map(|newest| newest.0),
        clock_offset: source.clock_offset_ms(),
        lost: !was_heard || source.is_lost(now),
        samples: ledger.counts.get(&source.id).map(samples_json),
        series: survey.map(|it| it.series.all),
        own_series: survey.map(|it| it.series.own),
        targets: survey.map(|it| it.targets.reached),
    }
}

/// Renders how many of a source's samples were stored, covered, filled in or missed.
fn samples_json(counts: &SampleCounts) -> document::SourceSamples {
    let missed = counts.missed().map(|(cause, count)| (cause.to_owned(), count));
    document::SourceSamples {
        stored: counts.stored,
        covered: counts.covered,
        filled: counts.filled,
        missed: missed.into_iter().collect(),
    }
}

fn handover_json(record: &HandoverRecord) -> document::Handover {
    let cost = record.cost;
    document::Handover {
        tenant: lossy_text(&record.group.tenant).into(),
        group: lossy_text(&record.group.group).into(),
        from: record.from.clone(),
        to: record.to.clone(),
        reason: record.cause.to_string(),
        at: record.at.0,
        bridged: cost.bridged.0,
        bodies: cost.bodies,
        replayed: cost.replayed,
        skipped: cost.skipped,
        lost: cost.lost,
        unreadable: cost.unreadable,
        duration: cost.duration.0,
        peak_bytes: cost.peak_bytes,
        common_series: cost.has_common_series,
    }
}

fn endpoints_json(state: &AdminState) -> Vec<document::Endpoint> {
    let upstreams = state.upstreams.load();
    let each = upstreams.endpoints.iter().map(|endpoint| {
        let queue = upstreams.queues.iter().find(|it| it.endpoint == endpoint.name);
        let known =
            if endpoint.is_trial { Arc::default() } else { Arc::clone(&endpoint.addresses.now()) };
        let said = |class: &AnswerClass| {
            let count = state.endpoint_answers(endpoint, *class);
            (count > 0).then(|| (class.name().to_owned(), count))
        };
        let waiting = waiting::waiting_for_endpoint(state, endpoint);
        document::Endpoint {
            name: endpoint.name.clone(),
            addresses: known.iter().map(ToString::to_string).collect::<Vec<_>>(),
            queue: queue.map(|it| {
                let depth = it.queue.depth();
                document::Queue { bytes: depth.bytes(), requests: depth.records() }
            }),
            waiting: waiting.iter().map(|it| waiting::json(state, it)).collect::<Vec<_>>(),
            removed: queue.is_some_and(|it| it.is_removed),
            said: AnswerClass::ALL.iter().filter_map(said).collect(),
        }
    });
    each.collect()
}

/// Explains why a source is not promoted. Returns `None` if it is, or if another node decides.
/// `first` is the promoted source.
fn why_not_promoted(
    source: &SourceState,
    first: Option<&Arc<SourceState>>,
    view: &GroupView,
    wanted: bool,
    failback_delay: Option<Millis>,
    now: Millis,
) -> Option<String> {
    if view.role != NodeRole::Leader || view.is_promoted(source.id) {
        return None;
    }
    let (presence, weight) = (source.presence(), source.heard().weight);
    if presence.last_heard == Millis(0) {
        return Some("it has pushed nothing yet".into());
    }
    let silence = presence.silence(now);
    let is_lost = source.is_lost(now);
    // Round to whole seconds, so that the text does not change with every poll.
    let silence = Millis(silence.0 / 1000 * 1000);
    Some(match view.promoted {
        _ if source.disproof().is_some() => {
            "it is no replica here: a first request was misread".into()
        }
        _ if !presence.connected && (is_lost || silence >= source.failover_timeout()) => {
            format!("it has no connection and has been silent for {silence}")
        }
        _ if is_lost => format!("it has been silent for {silence}"),
        None => "it will be promoted with its next push".into(),
        Some(_) if wanted => {
            "an operator has asked for it, so it will be promoted in a moment".into()
        }
        Some(promoted) => {
            let is_free = view.pin == PinState::Unpinned;
            let reason = match (source.lacks_series(), first.is_some_and(|it| it.lacks_series())) {
                (true, false) if is_free && weight > promoted.weight => LACKS_SERIES,
                (false, true) if is_free => HAS_MORE_SERIES,
                _ if is_free
                    && weight > promoted.weight
                    && failback_delay.is_some_and(|it| {
                        source.start().is_held_back || source.awaits_failback(it, now)
                    }) =>
                {
                    AWAITS_FAILBACK
                }
                _ if is_free && weight > promoted.weight && source.start().is_held_back => WARMS_UP,
                _ => weight_reason(weight, &promoted, view.pin),
            };
            reason.into()
        }
    })
}

const AWAITS_FAILBACK: &str =
    "it has a higher weight, and will be promoted once it has been up for --failback-delay";
const WARMS_UP: &str = "it has a higher weight, but its rule results are incomplete after a start, \
                        so it will be promoted once it has been up for 10 minutes";
/// The status text for a standby that outweighs the promoted source, but has too few series.
const LACKS_SERIES: &str =
    "it has a higher weight, but sends too few of the other replica's series (--min-coverage)";
/// The status text for a standby while the promoted source has too few series.
const HAS_MORE_SERIES: &str =
    "the promoted replica sends too few series (--min-coverage), so a complete one will replace it";

/// Explains by its weight, or by a pin, why a standby is not promoted.
fn weight_reason(weight: Weight, promoted: &HeardSource, pin: PinState) -> &'static str {
    if weight < promoted.weight {
        return "its weight is smaller";
    }
    match (pin, weight == promoted.weight) {
        (PinState::Pinned, _) => "the promoted one is pinned",
        (PinState::Unpinned, true) => "its weight is the same, so the promoted one stays",
        (PinState::Unpinned, false) => {
            "it has a higher weight, and will be promoted once it has sent a whole scrape"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::Event;
    use crate::election::source::{GroupName, SourceName};

    #[test]
    fn each_standby_has_a_reason_and_the_promoted_source_none() {
        let groups = GroupRegistry::new(1, 10);
        let attach = |name: &str, weight| {
            let name = SourceName::Named(name.as_bytes().into());
            let address = ([10, 0, 0, 1], 1).into();
            groups.attach(&GroupName::default(), &name, Weight(weight), address).expect("room")
        };
        let (group, one) = attach("one", 10);
        one.on_heard(0, Millis(1000));
        let view =
            GroupView::EMPTY.step(Event::Heard(one.heard()), Millis(0)).expect("it was empty");
        assert_eq!(why_not_promoted(&one, Some(&one), &view, false, None, Millis(1000)), None);
        assert!(
            why_not_promoted(&one, None, &GroupView::EMPTY, false, None, Millis(1000))
                .is_some_and(|it| it.contains("next push"))
        );
        let why = |name: &str, weight, wanted, view: &GroupView| {
            let source = attach(name, weight).1;
            source.on_heard(0, Millis(1000));
            why_not_promoted(&source, Some(&one), view, wanted, None, Millis(1500))
                .expect("a reason")
        };
        assert!(why("light", 5, false, &view).contains("smaller"));
        assert!(why("same", 10, false, &view).contains("the same"));
        assert!(why("heavy", 50, false, &view).contains("higher weight"));
        assert!(why("wanted", 5, true, &view).contains("operator"));
        let pinned_event = Event::PinChanged { at: one.id, pin: PinState::Pinned };
        let pinned = view.step(pinned_event, Millis(0)).expect("it was loose");
        assert!(why("heavy", 50, false, &pinned).contains("pinned"));
        let set_lacking = |source: &SourceState, is_lacking| {
            // The second overlap count confirms the first.
            (0..2).for_each(|_| source.on_overlap_count(is_lacking));
        };
        let heavy = attach("heavy", 50).1;
        set_lacking(&heavy, true);
        assert_eq!(why("heavy", 50, false, &view), LACKS_SERIES);
        assert!(why("heavy", 50, false, &pinned).contains("pinned"));
        set_lacking(&one, true);
        assert!(why("heavy", 50, false, &view).contains("a whole scrape"));
        assert_eq!(why("light", 5, false, &view), HAS_MORE_SERIES);
        set_lacking(&one, false);
        let mute = attach("mute", 50).1;
        assert_eq!(
            why_not_promoted(&mute, Some(&one), &view, false, None, Millis(9)).as_deref(),
            Some("it has pushed nothing yet")
        );
        let gone = attach("gone", 50).1;
        gone.on_heard(0, Millis(1000));
        gone.detach();
        let reason = why_not_promoted(&gone, Some(&one), &view, false, None, Millis(901_500));
        assert_eq!(reason.as_deref(), Some("it has no connection and has been silent for 15m0s"));
        // The reason changes as soon as the source could lose its promotion here, not only when
        // another node would take it for lost.
        gone.set_lost_after(Some(Millis(5000)));
        let reason = |now| {
            why_not_promoted(&gone, Some(&one), &view, false, None, Millis(now)).expect("a reason")
        };
        assert_eq!(reason(6500), "it has no connection and has been silent for 5s");
        assert!(reason(5500).contains("higher weight"));
        let hangs = attach("hangs", 50).1;
        hangs.on_heard(0, Millis(1000));
        hangs.set_lost_after(Some(Millis(30_000)));
        let reason = why_not_promoted(&hangs, Some(&one), &view, false, None, Millis(32_000));
        assert_eq!(reason.as_deref(), Some("it has been silent for 31s"));
        assert_eq!(group.sources().all.len(), 8);
    }
}
