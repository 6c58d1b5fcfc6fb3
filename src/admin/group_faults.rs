//! Messages that describe the faults of one group.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::admin::command::ctl_command;
use crate::admin::state::{describe_group, source_name};
use crate::base::limits::HANDOVER_SLOW;
use crate::base::limits::{SOURCE_MISSED_AFTER, STANDBY_REMEMBERED};
use crate::base::time::Millis;
use crate::election::clock_offset::{ClockBasis, describe_clock_skew};
use crate::election::group_state::{GroupState, LostGroup};
use crate::election::group_view::{Cause, NodeRole};
use crate::election::source::GroupName;
use crate::election::source_state::SourceState;
use crate::election::tenant_hints::Difference;
use crate::ledger::io::driver::LedgerStatus;
use crate::ledger::io::handovers::HandoverUnderWay;
use crate::ledger::io::history::HandoverRecord;
use crate::ledger::state::flow::EndpointHealth;
use crate::wire::http::reply::Refusal;

/// Explains how to clear a message about sources that were removed on purpose.
const FORGOTTEN: &str = "(start it again; what is to stay away is forgotten after a day, or when this \
                         node restarts)";

/// Reports that none of the group's sources pushes any more. Only the leader sees all of them.
pub fn nothing_promoted(group: &GroupState, now: Millis) -> Option<String> {
    let view = **group.view();
    if view.role != NodeRole::Leader || view.promoted.is_some() {
        return None;
    }
    let sources = group.sources();
    let heard = sources.all.iter().map(|source| source.presence());
    let heard = heard.filter(|presence| presence.last_heard != Millis(0));
    let silence = heard.map(|presence| presence.silence(now)).min();
    let silence = silence.or(group.silence().map(|it| now.since(it.since)))?;
    (silence >= SOURCE_MISSED_AFTER).then(|| {
        let (place, silence) = (describe_group(&group.name), rounded(silence));
        let remedy = group.silence().map(|_| retire_advice(&group.name)).unwrap_or_default();
        format!(
            "nothing is promoted in {place}: none of its sources has pushed for {silence}{remedy}"
        )
    })
}

/// Reports that a group has been forgotten because none of its sources pushes any more.
pub fn lost_group(LostGroup { name, sources }: &LostGroup, now: Millis) -> Option<String> {
    (now.since(sources.since) < STANDBY_REMEMBERED).then(|| {
        let (place, remedy) = (describe_group(name), retire_advice(name));
        let sources = match sources.names.is_empty() {
            true => "its sources".into(),
            false => describe_sources(sources.names.clone()),
        };
        format!("nothing is promoted in {place}: {sources} are not heard any more{remedy}")
    })
}

fn retire_advice(group: &GroupName) -> String {
    format!("; if it is gone for good, run: {}", ctl_command("retire", group))
}

/// Reports an unusually slow hand-over, and what it is waiting for.
pub fn slow_handover(
    group: &GroupState,
    under_way: Option<HandoverUnderWay>,
    health: EndpointHealth,
    now: Millis,
) -> Option<String> {
    let HandoverUnderWay { from, to, began, .. } =
        under_way.filter(|it| now.since(it.began) >= HANDOVER_SLOW)?;
    let waits_for = match health {
        EndpointHealth::Down => {
            "an endpoint that does not take what was held: see what that answers (the sources keep \
             their data)"
        }
        EndpointHealth::RefusesSome => {
            "held samples that an endpoint refuses while it takes others (only their series wait)"
        }
        EndpointHealth::Well => "the held samples to be sent, which the endpoints are taking",
    };
    let seat = |name: &str| if name == "-" { "nobody".into() } else { format!("'{name}'") };
    Some(format!(
        "the hand-over from {} to {} in {} has not ended after {}: it waits for {waits_for}",
        seat(&from),
        seat(&to),
        describe_group(&group.name),
        rounded(now.since(began))
    ))
}

/// Reports the sources that get 503, grouped by reason. The ledger's refusals of the promoted source
/// have their own message, in `admin/flow.rs`.
pub fn refusals(group: &GroupState, ledger: &LedgerStatus, now: Millis) -> Vec<String> {
    let hindered = ledger.flow_of(group).filter(|it| it.refusal.is_some()).map(|it| it.source);
    let mut refused: Vec<(Refusal, Vec<String>)> = Vec::new();
    for source in &group.sources().all {
        let mut reasons = source.refusals.reportable_reasons(now);
        reasons.retain(|it| {
            hindered != Some(source.id)
                || !matches!(it, Refusal::Behind | Refusal::Ahead | Refusal::HoldFull)
        });
        for reason in reasons {
            let name = source_name(&source.name);
            match refused.iter_mut().find(|(known, _)| *known == reason) {
                Some((_, names)) => names.push(name),
                None => refused.push((reason, vec![name])),
            }
        }
    }
    let place = || describe_group(&group.name);
    let registered = refused.into_iter().map(|(reason, names)| {
        let verb = if names.len() == 1 { "is" } else { "are" };
        format!(
            "{} in {} {verb} answered {}",
            describe_sources(names),
            place(),
            describe_refusal(reason, ledger.endpoint_health)
        )
    });
    let unregistered = group.refusals.reportable_reasons(now).into_iter();
    let unregistered = unregistered.map(|reason| {
        let response = describe_refusal(reason, ledger.endpoint_health);
        format!("further sources of {} are answered {response}", place())
    });
    registered.chain(unregistered).collect()
}

/// Reports that the group has no standby left to fail over to.
pub fn lost_standby(group: &GroupState, now: Millis) -> Option<String> {
    group.view().promoted?;
    let lost = group.lost_standby()?;
    let age = now.since(lost.since);
    (age >= SOURCE_MISSED_AFTER).then(|| {
        let verb = if lost.names.len() == 1 { "has" } else { "have" };
        format!(
            "{} has no standby any more: {} {verb} been gone for {} {FORGOTTEN}",
            describe_group(&group.name),
            describe_sources(lost.names.clone()),
            rounded(age)
        )
    })
}

/// Reports that the promoted source is flapping, and suggests a remedy.
pub fn flapping_seat_fault(group: &GroupState, now: Millis) -> Option<String> {
    let flapping = group.seat_history().flapping(now)?;
    let (place, is_one) = (describe_group(&group.name), flapping.sources.len() == 1);
    let sources = describe_sources(flapping.sources);
    let what = match is_one {
        true => format!("{sources} in {place} is lost and comes back again and again"),
        false => format!("the seat of {place} changes again and again between {sources}"),
    };
    let has = |cause| flapping.causes.contains(&cause);
    let remedy = match (has(Cause::Lag), has(Cause::Weight)) {
        (true, _) => "they fall behind in turn: raise --max-lag, or see what slows them down",
        (false, true) => {
            "one of them restarts, or is silent for too long: raise --health-expiry, keep the \
             connections of proxies in front alive, or give both the same weight"
        }
        (false, false) => {
            "it restarts, or is silent for too long: raise --health-expiry, or keep the connections \
             of proxies in front alive"
        }
    };
    Some(format!("{what} ({remedy})"))
}

/// Reports that the two sources of the last hand-over are not replicas of each other.
pub fn non_replica_sources_fault(group: &GroupState, last: &HandoverRecord) -> Option<String> {
    let is_led = group.view().role == NodeRole::Leader;
    let mismatch = last.mismatch().filter(|_| is_led)?;
    Some(format!("in {} {mismatch}", describe_group(&group.name)))
}

/// Reports differences between the series of the group's replicas.
pub fn replica_mismatch_faults(group: &GroupState) -> Vec<String> {
    let is_led = group.view().role == NodeRole::Leader;
    let notes = group.replica_notes();
    notes.iter().filter(|it| is_led && it.is_fault).map(ToString::to_string).collect()
}

/// Describes the limits that apply to the group, and are no faults.
pub fn notes(group: &GroupState) -> Option<String> {
    let (is_led, notes) = (group.view().role == NodeRole::Leader, group.replica_notes());
    let note = notes.iter().find(|it| is_led && !it.is_fault)?;
    Some(format!("in {} {note}", describe_group(&group.name)))
}

/// Reports standbys whose credentials differ from the promoted source's, in a header that
/// `is_passed_on` to an endpoint. Named groups are exempt: the name declares their sources to be
/// replicas.
pub fn credential_mismatch_fault(
    group: &GroupState,
    is_passed_on: impl Fn(&str) -> bool,
    now: Millis,
) -> Option<String> {
    let view = **group.view();
    let is_named = !group.parent_group.as_ref().unwrap_or(&group.name).group.is_empty();
    let promoted = view.promoted.filter(|_| view.role == NodeRole::Leader && !is_named)?;
    let sources = group.sources();
    let promoted = sources.all.iter().find(|source| source.id == promoted.source)?;
    let (mut names, mut headers) = (Vec::new(), BTreeSet::new());
    // A source that has not been assigned to a seat yet may still get its own.
    for standby in sources
        .all
        .iter()
        .filter(|it| !it.is_lost(now) && (it.is_placed() || it.newest_sample().is_none()))
    {
        let mut differences = standby.credentials.differences(&promoted.credentials, now);
        differences.retain(|header| is_passed_on(header));
        if !differences.is_empty() {
            names.push(source_name(&standby.name));
            headers.extend(differences);
        }
    }
    (!names.is_empty()).then(|| {
        format!(
            "in {} the credentials of standby {} differ from those of the promoted {}, and only \
             that one is stored (if they are different tenants, set --tenant-headers {}; if they \
             are replicas, give them the same highlander_group)",
            describe_group(&group.name),
            describe_sources(names),
            describe_sources(vec![source_name(&promoted.name)]),
            Vec::from_iter(headers).join(",")
        )
    })
}

/// Reports sources whose URLs differ in a part that reaches an endpoint. In a named group only the
/// path and known database parameters count: the name declares its sources to be replicas.
pub fn destination_mismatch_fault(
    group: &GroupState,
    is_path_passed_on: bool,
    now: Millis,
) -> Option<String> {
    let is_named = !group.parent_group.as_ref().unwrap_or(&group.name).group.is_empty();
    let sources = group.sources();
    let live =
        sources.all.iter().filter(|it| group.view().role == NodeRole::Leader && !it.is_lost(now));
    // A source that has not been assigned to a seat yet may still get its own.
    let placed = live.filter(|it| {
        it.is_placed() || it.newest_sample().is_none() || group.view().is_promoted(it.id)
    });
    let all: Vec<_> = placed
        .flat_map(|it| it.destinations.recent(now).into_iter().map(move |to| (it, to)))
        .collect();
    let first = all.iter().find(|(it, _)| group.view().is_promoted(it.id))?;
    let (mut names, mut parts) = (vec![source_name(&first.0.name)], BTreeSet::new());
    for (source, destination) in &all {
        for difference in first.1.differences(destination) {
            parts.insert(match difference {
                Difference::Path if is_path_passed_on => "the path".to_owned(),
                Difference::Database(name) => format!("'{name}'"),
                Difference::Parameter(name) if !is_named => format!("'{}'", name.escape_debug()),
                Difference::Path | Difference::Parameter(_) => continue,
            });
            names.push(source_name(&source.name));
        }
    }
    (!parts.is_empty()).then(|| {
        format!(
            "in {} the URLs of {} differ in {}, and a series that they have in common is stored for only one of \
             them (if these choose a database or a workspace, give each a highlander_group of its own; if they are \
             replicas, give them the same URL, or the same highlander_group where a parameter only names the sender)",
            describe_group(&group.name),
            describe_sources(names),
            Vec::from_iter(parts).join(" and ")
        )
    })
}

/// Names the source whose clock is furthest off, and how many others there are.
pub fn clock_skew_fault(group: &GroupState) -> Option<String> {
    let sources = group.sources();
    let of = |source: &Arc<SourceState>| {
        // Rulers evaluate the past on purpose: vmalert by 30 s. Only an `up` shows a slow clock.
        let is_known = |ms: &i64| *ms > 0 || source.clock_basis() == ClockBasis::Up;
        let offset_ms = source.clock_offset_ms().filter(is_known)?;
        Some((offset_ms.unsigned_abs(), describe_clock_skew(offset_ms)?, source_name(&source.name)))
    };
    let mut wrong: Vec<_> = sources.all.iter().filter_map(of).collect();
    wrong.sort();
    let (_, fault, source) = wrong.pop()?;
    let others = match wrong.len() {
        0 => String::new(),
        more => format!("; further clocks that are off: {more}"),
    };
    let source = source.escape_debug();
    Some(format!(
        "the clock of source '{source}' in {} {fault}{others}",
        describe_group(&group.name)
    ))
}

/// Names some sources within a sentence: the first two, and the number of the others.
pub fn describe_sources(mut names: Vec<String>) -> String {
    names.sort();
    // Sources identified by their connection may have the same name, so remove duplicates.
    names.dedup();
    let quoted = |name: &String| format!("'{}'", name.escape_debug());
    match &names[..] {
        [] => "no source".into(),
        [one] => format!("source {}", quoted(one)),
        [one, other] => format!("sources {} and {}", quoted(one), quoted(other)),
        [one, other, more @ ..] => {
            let more = more.len();
            format!("sources {}, {} and {more} more", quoted(one), quoted(other))
        }
    }
}

/// Describes a refusal's status and reason as the sender sees them, with a remedy if there is one.
pub fn describe_refusal(refusal: Refusal, health: EndpointHealth) -> String {
    let (status, why) = refusal.status();
    match remedy(refusal, health) {
        Some(remedy) => format!("{status}: {why} ({remedy})"),
        None => format!("{status}: {why}"),
    }
}

/// Returns advice for the operator on how to stop this kind of 503, if there is any.
fn remedy(refusal: Refusal, health: EndpointHealth) -> Option<&'static str> {
    match refusal {
        Refusal::HeadTimedOut | Refusal::BodyTimedOut => {
            Some("check the network, and what stands in front of this node")
        }
        Refusal::PasswordChecksBusy => Some("hash the passwords at a lower cost"),
        Refusal::QueueFull => Some("see what its endpoint answers, or raise max_size of the queue"),
        Refusal::QueueFailed => Some("check its disk"),
        Refusal::QueueBusy => Some("give it a faster disk"),
        Refusal::NoBodyMemory => {
            Some("let the senders send less at once, as with max_samples_per_send")
        }
        Refusal::TooManyGroups => {
            Some("raise it, or let senders keep their highlander_group at a restart")
        }
        Refusal::TooManySources => {
            Some("raise it, or let senders keep their highlander_source at a restart")
        }
        Refusal::TooManyConnections => Some("raise --max-connections"),
        Refusal::HoldFull => Some("raise --hold-memory, or shorten --hold-window"),
        Refusal::HoldDirFailed => Some("check its disk, or raise --hold-dir-size"),
        Refusal::CopiesUnreadable => Some("check the network between the nodes"),
        Refusal::NoLeader => Some("check the network between the nodes, and their leases"),
        Refusal::RelayTokenStale => Some("set the clocks of the nodes right"),
        Refusal::RelayTokenForeign => {
            Some("give all nodes the same --cluster-key-file and --cluster-name")
        }
        Refusal::Overgrown => Some("correct the rules, and reload"),
        Refusal::RateLimited(_) => Some("raise that limit, or send less"),
        Refusal::EndpointPauses(_) => Some("see what the endpoints answer"),
        Refusal::Behind | Refusal::Ahead => Some(match health {
            EndpointHealth::Down => "see what the endpoints answer",
            EndpointHealth::RefusesSome => {
                "an endpoint refuses some held samples, and takes others"
            }
            EndpointHealth::Well => {
                "the endpoints take what is sent: this ends when the other sources have caught up"
            }
        }),
        // These refusals end by themselves.
        Refusal::PromotionChanged | Refusal::PromotionReserved | Refusal::ShuttingDown => None,
        // These refusals are not 503s.
        Refusal::Head(_)
        | Refusal::EndpointTakesVersion1
        | Refusal::ProxyHeader(_)
        | Refusal::Body(_)
        | Refusal::BodyTooLarge
        | Refusal::Unauthorized
        | Refusal::NameTooLong
        | Refusal::RemoteWriteOnly
        | Refusal::WritePathOnly
        | Refusal::NoStorage
        | Refusal::UnknownWrite
        | Refusal::QueueTooSmall
        | Refusal::EndpointUnreachable
        | Refusal::EndpointUnreadable
        | Refusal::EndpointTimedOut
        | Refusal::EndpointRedirects
        | Refusal::EndpointLacksCredentials
        | Refusal::BodyMalformed
        | Refusal::NotLent
        | Refusal::NotRelabelled
        | Refusal::NotLeader => None,
    }
}

/// Rounds a duration down to ten seconds, minutes or hours, so that a message stays stable for a
/// while.
fn rounded(span: Millis) -> Millis {
    let step = match span.0 {
        0..60_000 => 10_000,
        60_000..3_600_000 => 60_000,
        _ => 3_600_000,
    };
    Millis(span.0 / step * step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::FLAPPING_PROMOTIONS_MIN;
    use crate::base::time::UnixMillis;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::Event;
    use crate::election::lost_standby::LostStandby;
    use crate::election::seat_history::Promotion;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::ledger::io::history::HandoverCost;

    fn attach(groups: &GroupRegistry, name: &str) -> (Arc<GroupState>, Arc<SourceState>) {
        let group = GroupName { group: (*b"g").into(), ..GroupName::default() };
        let (name, address) = (SourceName::Named(name.as_bytes().into()), ([10, 0, 0, 1], 1));
        groups.attach(&group, &name, Weight(0), address.into()).expect("there is room")
    }

    /// A group whose source `a` is promoted and was heard after a second.
    fn promoted() -> (Arc<GroupState>, Arc<SourceState>) {
        let (group, source) = attach(&GroupRegistry::new(1, 10), "a");
        source.on_heard(0, Millis(1000));
        source.on_remote_write();
        group.on_event(Event::Heard(source.heard()), Millis(0)).expect("it is the first");
        (group, source)
    }

    #[test]
    fn a_group_without_a_source_is_named_when_that_is_no_restart() {
        let (group, source) = promoted();
        assert_eq!(nothing_promoted(&group, Millis(900_000)), None);
        let lost =
            Event::SilenceChecked { at: source.id, lost_after: Millis(5000), successor: None };
        group.on_event(lost, Millis(5000)).expect("it is lost");
        assert_eq!(nothing_promoted(&group, Millis(30_999)), None);
        let text = "nothing is promoted in group 'g': none of its sources has pushed for 30s";
        assert_eq!(nothing_promoted(&group, Millis(31_000)).as_deref(), Some(text));
    }

    #[test]
    fn a_hand_over_is_named_when_it_is_overdue_with_what_it_waits_for() {
        let (group, _) = promoted();
        let (from, to, began) = ("a".to_owned(), "b".to_owned(), Millis(1000));
        let under_way = HandoverUnderWay { seat: group.id, from, to, began };
        let fault_for =
            |health, now| slow_handover(&group, Some(under_way.clone()), health, Millis(now));
        assert_eq!(fault_for(EndpointHealth::Down, 15_999), None);
        let text = "the hand-over from 'a' to 'b' in group 'g' has not ended after 20s: it waits for \
                    an endpoint that does not take what was held: see what that answers (the \
                    sources keep their data)";
        assert_eq!(fault_for(EndpointHealth::Down, 29_000).as_deref(), Some(text));
        for health in [EndpointHealth::Well, EndpointHealth::RefusesSome] {
            assert!(fault_for(health, 29_000).is_some_and(|text| !text.contains("does not take")));
        }
        assert_eq!(slow_handover(&group, None, EndpointHealth::Down, Millis(29_000)), None);
    }

    #[test]
    fn only_a_storage_that_is_down_is_blamed_for_a_source_that_is_ahead() {
        let healths = [EndpointHealth::Well, EndpointHealth::RefusesSome, EndpointHealth::Down];
        let is_blamed =
            |it| describe_refusal(Refusal::Ahead, it).contains("see what the endpoints");
        assert_eq!(healths.map(is_blamed), [false, false, true]);
    }

    #[test]
    fn a_lost_standby_is_named_when_that_is_no_restart() {
        let (group, _) = promoted();
        assert_eq!(lost_standby(&group, Millis(900_000)), None, "it never had one");
        group.set_lost_standby(Some(LostStandby { names: vec!["b".into()], since: Millis(1000) }));
        assert_eq!(lost_standby(&group, Millis(30_999)), None);
        let begin = "group 'g' has no standby any more: source 'b' has been gone for 2m0s (start it \
                     again;";
        assert!(lost_standby(&group, Millis(179_000)).is_some_and(|text| text.starts_with(begin)));
        let names = vec!["a".into(), "b".into()];
        let sources = Arc::new(LostStandby { names, since: Millis(1000) });
        let lost = LostGroup { name: group.name.clone(), sources };
        let begin = "nothing is promoted in group 'g': sources 'a' and 'b' are not heard any more";
        let day = STANDBY_REMEMBERED.0;
        assert!(lost_group(&lost, Millis(day)).is_some_and(|text| text.starts_with(begin)));
        assert_eq!(lost_group(&lost, Millis(day + 1000)), None);
    }

    #[test]
    fn a_restless_seat_is_named_with_what_would_end_that() {
        let (group, _) = promoted();
        for (sources, cause, begin, remedy) in [
            (["a", "b"], Cause::Weight, "the seat of group 'g' changes again and again", "weight"),
            (["a", "b"], Cause::Lag, "the seat of group 'g' changes again and again", "--max-lag"),
            (["a", "a"], Cause::Empty, "source 'a' in group 'g' is lost and", "--health-expiry"),
        ] {
            let mut history = group.seat_history().as_ref().clone();
            for number in 0..FLAPPING_PROMOTIONS_MIN {
                assert!(number == 0 || flapping_seat_fault(&group, Millis(0)).is_none());
                let (source, at) = (sources[number % 2].into(), Millis(1000 * number as u64));
                history = history.with(Promotion { source, at, cause: Some(cause) });
            }
            group.set_seat_history(history);
            let text = flapping_seat_fault(&group, Millis(6000)).expect("it is restless");
            assert!(text.starts_with(begin) && text.contains(remedy), "{text}");
            group.set_seat_history(Default::default());
        }
    }

    #[test]
    fn sources_without_a_common_series_are_named_until_another_hand_over_has_one() {
        let (group, _) = promoted();
        let fault_for = |has_common_series| {
            let record = HandoverRecord {
                group: group.name.clone(),
                from: "a".into(),
                to: "b".into(),
                cause: Cause::Silence,
                at: UnixMillis(0),
                cost: HandoverCost { has_common_series, ..HandoverCost::default() },
            };
            non_replica_sources_fault(&group, &record)
        };
        assert_eq!((fault_for(None), fault_for(Some(true))), (None, None));
        let begin = "in group 'g' sources 'a' and 'b' have no series in common";
        assert!(fault_for(Some(false)).is_some_and(|text| text.starts_with(begin)));
    }

    #[test]
    fn sources_that_get_503_are_named_with_the_reason_and_what_to_set() {
        let groups = GroupRegistry::new(1, 10);
        let refuse = |names: &[&str], reason| {
            for name in names {
                let (_, source) = attach(&groups, name);
                source.refusals.on_refused(reason, Millis(1000));
                source.refusals.on_refused(reason, Millis(20_000));
            }
            refusals(&attach(&groups, "x").0, &LedgerStatus::default(), Millis(20_000))
        };
        assert_eq!(
            refuse(&["b"], Refusal::HoldFull),
            ["source 'b' in group 'g' is answered 503: no room to hold what is not delivered yet \
              (raise --hold-memory, or shorten --hold-window)"]
        );
        let texts = refuse(&["a", "d", "c"], Refusal::PromotionChanged);
        let all = "sources 'a', 'c' and 1 more in group 'g' are answered 503: the promoted source is changing";
        assert!(texts.len() == 2 && texts[1] == all, "{texts:?}");
        let (group, _) = attach(&groups, "x");
        group.refusals.on_refused(Refusal::TooManySources, Millis(30_000));
        group.refusals.on_refused(Refusal::TooManySources, Millis(50_000));
        let texts = refusals(&group, &LedgerStatus::default(), Millis(50_000));
        let begin = "further sources of group 'g' are answered 503: more sources in the group than \
                     --max-sources (raise it";
        assert!(texts.len() == 1 && texts[0].starts_with(begin), "{texts:?}");
    }

    #[test]
    fn clocks_that_are_off_are_reported_with_the_worst_by_name() {
        let groups = GroupRegistry::new(1, 10);
        let fault_for = |name, offset_ms| {
            let (group, source) = attach(&groups, name);
            source.set_clock_offset_ms(offset_ms);
            clock_skew_fault(&group)
        };
        assert_eq!((fault_for("a", None), fault_for("b", Some(-3_000))), (None, None));
        assert_eq!(fault_for("ruler", Some(-32_000)), None);
        let text = "the clock of source 'c' in group 'g' is 1m1s ahead of ours";
        assert_eq!(fault_for("c", Some(61_200)).as_deref(), Some(text));
        let two = Some(format!("{text}; further clocks that are off: 1"));
        assert_eq!(fault_for("d", Some(7_000)), two);
    }

    #[test]
    fn a_time_stays_the_same_for_a_while() {
        let spans = [(9_999, 0), (59_999, 50_000), (119_999, 60_000), (7_199_999, 3_600_000)];
        for (span, shown) in spans {
            assert_eq!(rounded(Millis(span)), Millis(shown));
        }
    }
}
