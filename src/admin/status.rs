//! The JSON of `/status`, for the status page and for people with `jq`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use serde_json::json;

use crate::admin::excerpt::{Excerpt, GroupOutline};
use crate::admin::overview::Overview;
use crate::admin::seat_cache::Extent;
use crate::admin::state::{AdminState, json_line, json_text, lossy_text, without_default_group};
use crate::admin::summary::Summary;
use crate::admin::{completeness, document, health, losses, marks, repair_offer};
use crate::base::time::{Millis, UnixMillis};
use crate::diagnosis::all::unready_reasons;
use crate::diagnosis::losses::{is_repairable, words};
use crate::diagnosis::snapshot::{ListedLoss, Seat, Snapshot, Source, Storage, WaitingSender};
use crate::election::group_view::{NodeRole, PinState};
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::loss_list::{Loss, LossCause};
use crate::incidents::shown::{ShownIncident, fault_lines, shown};
use crate::incidents::verdict::{Past, verdict};
use crate::ledger::io::history::HandoverRecord;
use crate::ledger::state::counts::SampleCounts;
use crate::upstream::waiting::WaitingPlace;
use crate::wire::http::page::{Page, PageStatus};

/// Serves the JSON of `/status` for the request URL `target`.
pub fn page(target: &[u8], state: &AdminState) -> Page {
    let excerpt = match Excerpt::parse(target) {
        Ok(excerpt) => excerpt,
        Err(error) => {
            let page = Page::ok("application/json", json_text(&json!({ "error": error })));
            return Page { status: PageStatus::BadRequest, ..page };
        }
    };
    let extent = if excerpt.is_whole() { Extent::All } else { Extent::Changed };
    let status =
        status(&Overview::of(state, extent), &excerpt, |loss| repair_offer::of(state, loss));
    // An excerpt is polled, and indentation would nearly double its size.
    let text = if excerpt.is_whole() { json_text(&status) } else { json_line(&status) };
    Page::ok("application/json", text)
}

fn status(
    overview: &Overview,
    excerpt: &Excerpt,
    offer_repair: impl Fn(&Loss) -> (String, String),
) -> document::Status {
    let Overview { snapshot, peers, reloads, other_nodes, .. } = overview;
    let (time, others) = (snapshot.time, peers.reports(snapshot.time.now));
    let summary = Summary { own: &overview.report(), others: &others };
    let open = summary.incidents(overview.open.clone());
    let mut listed = Vec::from_iter(snapshot.losses.iter().filter(|it| !it.loss.is_withdrawn()));
    let losses = Vec::from_iter(listed.iter().map(|it| &it.loss));
    let is_present = |loss: &Loss| losses::is_present(loss, &open, time.unix_now);
    let loss_json = |it @ ListedLoss { loss, .. }: &ListedLoss| {
        losses::json(loss, is_present(loss), is_repairable(it).then(|| offer_repair(loss)))
    };
    let mut groups = outlines(snapshot, &open);
    let mut counts = counts(&groups, &losses);
    groups.retain(|it| excerpt.matches(it));
    counts.matching_groups = groups.len();
    excerpt.limit_groups(&mut groups);
    excerpt.limit_losses(&mut listed, is_present);
    // In an outage, every sender waits.
    let names = BTreeSet::from_iter(groups.iter().map(|it| &it.seat.name));
    let is_shown = |it: &&WaitingSender| {
        excerpt.is_whole() || it.names.as_ref().is_none_or(|(group, _)| names.contains(group))
    };
    let endpoints = snapshot.storages.iter().map(|it| endpoint_json(it, snapshot, is_shown));
    let missing = summary.missing(&losses, is_present, &open, time.unix_now);
    let replicas_up = summary.sum(|it| it.replicas_up);
    let past = Past::of(missing.severity > Severity::Note, !snapshot.seats.is_empty(), replicas_up);
    let mut notes = summary.notes();
    if snapshot.has_only_default_group() {
        notes.iter_mut().for_each(|text| *text = without_default_group(text));
    }
    let members = other_nodes.as_deref().unwrap_or_default();
    let health = document::Health {
        replicas: health::replicas(summary.reports(), &open),
        replicas_up,
        replicas_down: summary.sum(|it| it.replicas_down),
        storages: health::storages(summary.own, &others, &open),
        nodes: health::nodes(summary.own, &others, members, &open),
    };
    let cores = snapshot.process.cores.iter().enumerate().map(|(core, it)| document::Core {
        core,
        connections: it.connections,
        beat_age: it.tick_age.0,
    });
    let cluster = other_nodes.as_ref().map(|others| document::Cluster {
        settled: !snapshot.process.is_joining,
        others: others.iter().map(ToString::to_string).collect(),
        pages: overview.other_listeners.iter().map(|it| it.admin.to_string()).collect(),
        unreported: peers.unreported(time.now).map(|it| it.to_string()).collect(),
    });
    document::Status {
        version: env!("CARGO_PKG_VERSION").into(),
        now: time.unix_now.0,
        zone: zone_json(time.unix_now),
        up: time.now.0,
        ready: unready_reasons(snapshot).is_empty(),
        verdict: verdict(&open, past).into(),
        wrong: fault_lines(&open),
        incidents: [shown(&open), overview.ended.clone()].concat(),
        health,
        notes,
        missing,
        samples: summary.samples(),
        filled: summary.filled(),
        trial: summary.is_trial(),
        handovers: overview.handovers.iter().rev().map(handover_json).collect(),
        endpoints: endpoints.collect(),
        hold: overview.hold.clone(),
        cluster,
        config: document::Config {
            taken_at: reloads.last_applied_at.0,
            faults: reloads.faults.clone(),
        },
        cores: cores.collect(),
        counts,
        groups: groups_json(overview, groups, &losses, is_present),
        losses: listed.into_iter().map(loss_json).collect(),
    }
}

fn zone_json(now: UnixMillis) -> document::Zone {
    let now = now.timestamp().to_zoned_datetime(TimeZone::system());
    let offset = 1000 * i64::from(now.offset().seconds());
    document::Zone { name: now.strftime("%Z").to_string(), offset }
}

/// Outlines all groups, in the order of their names.
fn outlines<'s>(snapshot: &'s Snapshot, open: &[ShownIncident]) -> Vec<GroupOutline<'s>> {
    let mut open_of = BTreeMap::<_, Vec<_>>::new();
    for incident in open {
        let group = incident.tenant.as_deref().zip(incident.group.as_deref());
        open_of.entry(group).or_default().push(incident);
    }
    let leaderless = open.iter().find(|it| it.kind == Kind::NoLeader);
    let leaderless = leaderless.map_or(Severity::Note, |it| it.severity);
    let outline = |seat: &'s Seat| {
        let (tenant, group) = (lossy_text(&seat.name.tenant), lossy_text(&seat.name.group));
        let open = open_of.get(&Some((&*tenant, &*group))).map_or(&[][..], Vec::as_slice);
        let mut down = health::replicas_down(open.iter().copied());
        down.retain(|down| seat.sources.iter().all(|it| *it.name != down.name));
        let is_followed = !seat.is_led() && !seat.is_leaderless();
        let is_pinned = seat.is_pinned
            || is_followed && snapshot.cluster.pin_at(&seat.name, snapshot.time.now).is_some();
        GroupOutline { seat, marks: marks::of(seat, open, leaderless), down, is_pinned }
    };
    snapshot.seats.iter().map(outline).collect()
}

fn counts(groups: &[GroupOutline<'_>], losses: &[&Loss]) -> document::Counts {
    let can_be_acknowledged = |it: &&&Loss| it.noted.is_some() && it.acknowledged.is_none();
    document::Counts {
        groups: groups.len(),
        matching_groups: groups.len(),
        faulty_groups: groups.iter().filter(|it| it.worst() > Severity::Note).count(),
        pinned_groups: groups.iter().filter(|it| it.is_pinned).count(),
        losses: losses.len(),
        unacknowledged_losses: losses.iter().filter(can_be_acknowledged).count(),
    }
}

fn groups_json(
    overview: &Overview,
    groups: Vec<GroupOutline<'_>>,
    losses: &[&Loss],
    is_present: impl Fn(&Loss) -> bool,
) -> Vec<document::Group> {
    let losses_of = losses::by_group(losses);
    // A queue drops the requests of all groups together.
    let is_shared =
        |it: &&Loss| it.cause == LossCause::Dropped && it.group.is_none() && it.endpoint.is_some();
    let shared = Vec::from_iter(losses.iter().copied().filter(is_shared));
    let one = |outline: GroupOutline<'_>| {
        let own = losses_of.get(&outline.seat.name.labels()).map_or(&[][..], Vec::as_slice);
        let present = own.iter().find(|it| it.noted.is_some() && is_present(it));
        let losing = present.map(|it| words(it));
        document::Group { losing, ..group_json(overview, outline, &[own, &shared].concat()) }
    };
    groups.into_iter().map(one).collect()
}

/// Renders a group, but for its present loss.
fn group_json(
    Overview { snapshot, other_listeners, .. }: &Overview,
    GroupOutline { seat, marks, down, is_pinned }: GroupOutline<'_>,
    losses: &[&Loss],
) -> document::Group {
    let (lead, relayed_to) = match seat.role {
        NodeRole::Leader => ("us", None),
        NodeRole::Relay(to) => ("another", Some(to)),
        NodeRole::Mirror => ("another", None),
        NodeRole::LeaderGone | NodeRole::LeaderUnknown => ("nobody", None),
    };
    let leader = other_listeners.iter().find(|it| Some(it.listen) == relayed_to);
    let wish = seat.wish.map(|(wanted, since)| document::Wish {
        source: seat.source(wanted.source).map(|it| it.name.to_string()),
        pin: wanted.pin == PinState::Pinned,
        since: since.0,
    });
    let ((tenant, group), time) = (seat.name.labels(), snapshot.time);
    let last_hour = || completeness::last_hour_json(&seat.ledger.timeline, losses, time.unix_now);
    document::Group {
        tenant,
        group,
        lead: lead.into(),
        relayed_to: relayed_to.map(|it| it.to_string()),
        epoch: seat.epoch.0,
        stage: if seat.failover.is_some() { "open" } else { "steady" }.into(),
        promoted: seat.promoted_source().map(|it| it.name.to_string()),
        promoted_delay: seat.promoted_delay(time.now).0,
        pinned: is_pinned,
        wish,
        low_mark: seat.low_mark.map(|low| low.0),
        series: seat.parent.is_none().then_some(seat.ledger.series),
        leader_page: leader.map(|it| it.admin.to_string()),
        findings: completeness::findings_json(seat),
        last_hour: seat.parent.is_none().then(last_hour),
        sources: seat.sources.iter().map(|it| source_json(it, seat, snapshot)).collect(),
        marks,
        down,
        losing: None,
    }
}

fn source_json(source: &Source, seat: &Seat, snapshot: &Snapshot) -> document::Source {
    let survey = seat.ledger.survey.get(&source.id);
    document::Source {
        name: source.name.to_string(),
        weight: source.weight.0,
        address: source.address.to_string(),
        promoted: seat.promoted == Some(source.id),
        connected: source.is_connected,
        in_flight: source.is_in_flight,
        refused: source.is_refused,
        throttled: source.is_throttled,
        silence: source.was_heard().then_some(source.silence.0),
        lost_after: source.lost_after.map(|after| after.0),
        patience_elsewhere: source.failover_timeout.0,
        requests: source.requests,
        why_not: why_not_promoted(source, seat, snapshot),
        newest: source.newest_sample.map(|newest| newest.0),
        clock_offset: source.clock_offset.map(|it| it.0),
        lost: !source.was_heard() || source.is_lost,
        samples: seat.ledger.counts.get(&source.id).map(samples_json),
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

fn endpoint_json(
    storage: &Storage,
    snapshot: &Snapshot,
    is_shown: impl Fn(&&WaitingSender) -> bool,
) -> document::Endpoint {
    let queue = snapshot.queue_of(storage);
    let addresses = storage.addresses.iter().filter(|_| !storage.is_trial);
    let said = storage.answers.iter().filter(|it| it.1 > 0);
    document::Endpoint {
        name: storage.name.clone(),
        addresses: addresses.map(ToString::to_string).collect(),
        queue: queue.map(|it| document::Queue { bytes: it.bytes, requests: it.requests }),
        waiting: storage.waiting.iter().filter(is_shown).map(waiting_json).collect(),
        removed: queue.is_some_and(|it| it.is_removed),
        said: said.map(|(class, count)| (class.to_string(), *count)).collect(),
    }
}

fn waiting_json(WaitingSender { waiting, names }: &WaitingSender) -> document::Waiting {
    let (tenant, group) = names.as_ref().map(|it| it.0.labels()).unzip();
    let place = match waiting.place {
        WaitingPlace::Source => "source",
        WaitingPlace::Hold => "hold",
        WaitingPlace::Queue => "queue",
        WaitingPlace::SetAside => "set_aside",
    };
    document::Waiting {
        place: place.into(),
        tenant,
        group,
        source: names.as_ref().map(|it| it.1.clone()),
        key: waiting.source.to_string(),
        requests: waiting.requests,
        since: waiting.since.0,
        words: waiting.message.clone(),
    }
}

/// Explains why a source is not promoted. Returns `None` if it is, or if another node decides.
fn why_not_promoted(source: &Source, seat: &Seat, snapshot: &Snapshot) -> Option<String> {
    if !seat.is_led() || seat.promoted == Some(source.id) {
        return None;
    }
    // Round to whole seconds, so that the text does not change with every poll.
    let silence = Millis(source.silence.0 / 1000 * 1000);
    Some(if !source.was_heard() {
        "it has pushed nothing yet".into()
    } else if source.is_disproved {
        "it is no replica here: a first request was misread".into()
    } else if source.is_lost && !source.is_connected {
        format!("it has no connection and has been silent for {silence}")
    } else if source.is_lost {
        format!("it has been silent for {silence}")
    } else {
        why_standby(source, seat, snapshot).into()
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

/// Explains why a live source is not promoted.
fn why_standby(source: &Source, seat: &Seat, snapshot: &Snapshot) -> &'static str {
    if seat.promoted.is_none() {
        return "it will be promoted with its next push";
    } else if seat.wish.is_some_and(|it| it.0.source == source.id) {
        return "an operator has asked for it, so it will be promoted in a moment";
    }
    let promoted_lacks_series = seat.promoted_source().is_some_and(|it| it.lacks_series);
    let up_for = source.live_since.map_or(Millis(0), |it| snapshot.time.now.since(it));
    let awaits_failback =
        snapshot.failback_delay.is_some_and(|it| source.is_held_back || up_for < it);
    match source.weight.cmp(&seat.promoted_weight) {
        _ if !seat.is_pinned && promoted_lacks_series && !source.lacks_series => HAS_MORE_SERIES,
        Ordering::Less => "its weight is smaller",
        _ if seat.is_pinned => "the promoted one is pinned",
        Ordering::Equal => "its weight is the same, so the promoted one stays",
        Ordering::Greater if source.lacks_series && !promoted_lacks_series => LACKS_SERIES,
        Ordering::Greater if awaits_failback => AWAITS_FAILBACK,
        Ordering::Greater if source.is_held_back => WARMS_UP,
        Ordering::Greater => {
            "it has a higher weight, and will be promoted once it has sent a whole scrape"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::seat_reader::SeatReader;
    use crate::admin::snapshot;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::Event;
    use crate::election::promotion::WantedSource;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::election::source_state::SourceState;
    use crate::ledger::io::context::{LedgerContext, Moment};
    use crate::ledger::io::registry::LedgerRegistry;

    #[test]
    fn each_standby_has_a_reason_and_the_promoted_source_none() {
        let ledgers = LedgerRegistry::new(LedgerContext::for_test(GroupRegistry::new(1, 10)));
        let attach = |name: &str, weight| {
            let (name, address) =
                (SourceName::Named(name.as_bytes().into()), ([10, 0, 0, 1], 1).into());
            let groups = &ledgers.context.groups;
            groups.attach(&GroupName::default(), &name, Weight(weight), address).expect("room")
        };
        let heard = |name, weight| {
            let source = attach(name, weight).1;
            source.on_heard(0, Millis(1000));
            source
        };
        let reason = |name: &str, now, change: &dyn Fn(&mut Seat)| {
            let at = Moment { now: Millis(now), unix_now: UnixMillis(0) };
            let seats = SeatReader::new(&ledgers, &[], at.now).all().into();
            let snapshot = Snapshot {
                failback_delay: None,
                ..snapshot::of_seats(seats, &ledgers.context, at)
            };
            let mut seat = snapshot.seats[0].clone();
            change(&mut seat);
            let source = seat.sources.iter().find(|it| *it.name == *name).expect("it is attached");
            why_not_promoted(source, &seat, &snapshot).unwrap_or_default()
        };
        let why = |name| reason(name, 1500, &|_| {});
        let why_with_pin = |name| reason(name, 1500, &|it| it.is_pinned = true);
        let [one, light, _, heavy] =
            [("one", 10), ("light", 5), ("same", 10), ("heavy", 50)].map(|it| heard(it.0, it.1));
        assert!(why("one").contains("next push"));
        attach("mute", 50).0.on_event(Event::Heard(one.heard()), Millis(0));
        assert_eq!([why("one"), why("mute")], ["", "it has pushed nothing yet"]);
        assert!(why("light").contains("smaller"));
        assert!(why("same").contains("the same"));
        assert!(why("heavy").contains("higher weight"));
        let wish =
            Some((WantedSource { source: light.id, pin: PinState::Unpinned }, UnixMillis(0)));
        assert!(reason("light", 1500, &|it| it.wish = wish).contains("operator"));
        assert!(why_with_pin("heavy").contains("pinned"));
        let set_lacking = |source: &SourceState, is_lacking| {
            // The second overlap count confirms the first.
            (0..2).for_each(|_| source.on_overlap_count(is_lacking));
        };
        set_lacking(&heavy, true);
        assert_eq!(why("heavy"), LACKS_SERIES);
        assert!(why_with_pin("heavy").contains("pinned"));
        set_lacking(&one, true);
        assert!(why("heavy").contains("a whole scrape"));
        assert_eq!(why("light"), HAS_MORE_SERIES);
        set_lacking(&one, false);
        let (gone, why_at) = (heard("gone", 50), |name, now| reason(name, now, &|_| {}));
        gone.detach();
        gone.set_lost_after(Some(Millis(5000)));
        assert_eq!(why_at("gone", 6500), "it has no connection and has been silent for 5s");
        assert!(why_at("gone", 5500).contains("higher weight"));
        heard("hangs", 50).set_lost_after(Some(Millis(30_000)));
        assert_eq!(why_at("hangs", 32_000), "it has been silent for 31s");
    }
}
