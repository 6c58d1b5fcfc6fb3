//! Finds what is wrong with the senders of all groups: which are missing, and which are in doubt.

use crate::base::limits::{CLOCKS_DRIFT_MAX, SOURCE_MISSED_AFTER, STANDBY_REMEMBERED};
use crate::base::text::shell_word;
use crate::base::time::{Millis, UnixMillis};
use crate::diagnosis::command::ctl_command;
use crate::diagnosis::replicas;
use crate::diagnosis::snapshot::{Seat, Snapshot, Source, Time};
use crate::diagnosis::words::{OF_FIRST_SHARD, describe_group, describe_replicas};
use crate::election::roster::LostGroup;
use crate::election::source::{Certainty, GroupName, TargetsFate};
use crate::incidents::finding::Finding;
use crate::incidents::kind::{Kind, Severity};
use crate::ledger::reports::silent_seats::SilentSeat;
use crate::sender::doubt::{Doubt, shown};

pub fn faults(snapshot: &Snapshot) -> Vec<Finding> {
    let Snapshot { seats, lost_groups, time, .. } = snapshot;
    let lost = lost_groups.iter().filter_map(|it| lost_group(it, *time));
    let (mut all, mut silent) = (Vec::from_iter(lost), Vec::new());
    for seat in seats.iter() {
        let mut own = Vec::new();
        // A former leader's lists last until its next tick.
        if seat.is_confirmed && seat.is_led() {
            let is_gone = |it: &Finding| {
                it.since.is_some_and(|since| is_retired(&seat.name, since, snapshot))
            };
            own.extend(replicas_down(seat, *time).into_iter().filter(|it| !is_gone(it)));
            // While other seats go on, a shard is judged by its targets.
            if !seat.sources.iter().any(|it| may_be_shard(it, seat)) || seat.is_silent_with_group {
                own.extend(nothing_promoted(seat, snapshot));
            }
        }
        if may_be_of_rulers(seat) {
            own = Vec::from_iter(own.into_iter().map(Finding::unless_outage));
        }
        own.extend(replicas::mismatches(seat));
        own = Vec::from_iter(own.into_iter().map(|it| seat.as_leader(it)));
        for doubt in seat.doubts.iter().filter(|it| it.is_fault()) {
            let (aspect, predicate) = match doubt {
                Doubt::Kept { .. } => ("kept", "are keeping their replica label"),
                _ => ("unattributed", "are sharing an address"),
            };
            let found = Kind::OddReplica.found(doubt.text()).aspect(aspect).remedy("");
            own.push(Finding { predicate, ..found });
        }
        all.extend(own.into_iter().map(|it| it.in_group(Some(seat.name.labels()))));
        let shards = seat.ledger.silent_seats.iter().filter(|_| seat.parent.is_none());
        silent.extend(shards.map(|it| seat.as_leader(silent_seat(&seat.name, it, *time))));
    }
    silent.retain(|found| all.iter().all(|it| it.key != found.key));
    [all, silent].concat()
}

/// Describes the conclusions about senders that traffic can't prove, and that are usually right.
pub fn notes(snapshot: &Snapshot) -> impl Iterator<Item = String> {
    snapshot.seats.iter().flat_map(|seat| {
        // A replica that has to retry shows only the targets of that one request.
        let is_held_up = seat.sources.iter().any(|it| it.is_refused);
        let is_shown = move |it: &&Doubt| {
            !(it.is_fault() || is_held_up && matches!(it, Doubt::SharedAddress { .. }))
        };
        let doubts = seat.doubts.iter().filter(is_shown);
        doubts.map(|it| format!("in {} {}", describe_group(&seat.name), it.text()))
    })
}

/// Rulers query the storage, and so have nothing to send while that is down. A request does not say
/// that it is a ruler's, so any sender without `up` is missed only after the outage.
fn may_be_of_rulers(seat: &Seat) -> bool {
    let mut heard = seat.sources.iter().filter(|it| it.certainty.is_some()).peekable();
    seat.ledger.parses_bodies_since.is_some()
        && heard.peek().is_some()
        && heard.all(|it| !it.has_sent_up)
}

/// Returns whether an operator has retired a group or shard that has been silent since then.
fn is_retired(seat: &GroupName, since: UnixMillis, snapshot: &Snapshot) -> bool {
    snapshot.retirements.iter().any(|(name, at)| name == seat && *at >= since)
}

/// A source that is still expected back may have been a shard, too.
fn may_be_shard(source: &Source, seat: &Seat) -> bool {
    let is_expected = source.is_live && source.certainty.is_none();
    let is_guessed = source.certainty == Some(Certainty::Guessed);
    source.targets_fate != TargetsFate::Unwatched
        || (is_expected || is_guessed) && seat.has_other_seats
}

/// Reports that none of the group's sources pushes any more. Only the leader sees all of them.
fn nothing_promoted(seat: &Seat, snapshot @ Snapshot { time, .. }: &Snapshot) -> Option<Finding> {
    let is_awaited = |it: &Source| it.is_only_expected && seat.silence_began.is_some();
    (seat.promoted.is_none() || seat.promoted_source().is_some_and(is_awaited)).then_some(())?;
    let heard = seat.sources.iter().filter(|it| !is_awaited(it)).map(|it| it.last_heard).max();
    let heard = heard.filter(|it| *it != Millis(0));
    // As a follower, this node has seen only some of the requests.
    let of_leaders = seat.silence_began.filter(|_| heard <= seat.followed_at);
    let since = of_leaders.or_else(|| Some(time.unix_at(heard.or(seat.silent_since)?)))?;
    let group = seat.parent.as_ref().unwrap_or(&seat.name);
    (!is_retired(group, since, snapshot)).then_some(())?;
    let is_first_shard =
        seat.has_other_seats && seat.parent.is_none() && !seat.is_silent_with_group;
    let lacking = format!("anything since {}", time.local(since));
    let found = unsent(&seat.name, is_first_shard, &lacking, seat.silent_since.map(|_| &seat.name));
    Some(Finding { since: Some(since), ..found.fault_after(SOURCE_MISSED_AFTER) })
}

/// Reports a seat whose targets nobody sends, while other seats of its group go on.
fn silent_seat(group: &GroupName, shard: &SilentSeat, time: Time) -> Finding {
    let SilentSeat { seat, since, example } = shard;
    let name = GroupName { tenant: group.tenant.clone(), group: seat.as_bytes().into() };
    let mut lacking = format!("its targets since {}", time.local(*since));
    lacking.extend(example.as_ref().map(|[job, instance]| {
        let [job, instance] = [job, instance].map(|it| shown(it.as_bytes()));
        format!(", such as instance '{instance}' of job '{job}'")
    }));
    let found =
        unsent(&name, name == *group, &lacking, Some(&name)).fault_after(SOURCE_MISSED_AFTER);
    Finding { since: Some(*since), ..found }.in_group(Some(name.labels()))
}

/// Says what no replica of a seat has sent. The first shard has the name of its whole group, so the
/// words have to say that only it is meant.
fn unsent(
    seat: &GroupName,
    is_first_shard: bool,
    lacking: &str,
    retirable: Option<&GroupName>,
) -> Finding {
    let (shard, place) = (if is_first_shard { OF_FIRST_SHARD } else { "" }, describe_group(seat));
    let found = silent(format!("no replica{shard} in {place} has sent {lacking}"), retirable);
    Finding { subject: format!("{}{shard}", found.subject), ..found }
}

/// Reports that a group has been forgotten because none of its sources pushes any more.
fn lost_group(LostGroup { name, replicas, since }: &LostGroup, time: Time) -> Option<Finding> {
    (*since > time.unix_now.before(STANDBY_REMEMBERED)).then(|| {
        let mut text = format!("no replica in {} sends anything", describe_group(name));
        if !replicas.is_empty() {
            text += &format!(". It had {}", describe_replicas(replicas.iter().map(|it| &**it)));
        }
        silent(text, Some(name)).in_group(Some(name.labels()))
    })
}

/// `retirable` is the group, if an operator can retire it.
fn silent(text: String, retirable: Option<&GroupName>) -> Finding {
    let mut found = Kind::NothingPromoted.found(text);
    found.remedy.extend(retirable.map(|_| " If you removed them on purpose, run:"));
    let command = retirable.map(|it| ctl_command("retire", it));
    Finding { severity: Severity::Missing, command, ..found }
}

/// Reports the replicas that have stopped pushing. That is a fault only if it leaves the promoted
/// source without a standby, for longer than a restart takes.
fn replicas_down(seat: &Seat, time: Time) -> Vec<Finding> {
    let heard = |name: &str| {
        let named = seat.sources.iter().filter(|it| *it.name == *name && !it.is_only_expected);
        named.map(|it| it.last_heard).max().filter(|it| *it > Millis(0))
    };
    let down = |name: &str, since: UnixMillis| {
        let (place, quoted) = (describe_group(&seat.name), name.escape_debug());
        let text =
            format!("replica '{quoted}' in {place} has sent nothing since {}", time.local(since));
        let found = Kind::LostStandby.found(text).of("replica", name);
        Finding { severity: Severity::Note, since: Some(since), ..found }
    };
    let mut all = Vec::new();
    let alone_since = seat.roster.alone_since().unwrap_or(time.unix_now);
    for (name, last_heard) in seat.roster.missing() {
        // The roster is renewed only at the next tick.
        if heard(name).is_some_and(|it| {
            time.unix_at(it) > alone_since.max(last_heard).after(CLOCKS_DRIFT_MAX)
        }) {
            continue;
        }
        let mut found = down(name, last_heard);
        let left = seat.promoted_source().filter(|it| *it.name != *name);
        found.text.extend(left.map(|it| {
            format!(". Only '{}' is left, so there is no standby", it.name.escape_debug())
        }));
        // The end of the last replica resolves nothing, and its own fault takes a while.
        let others = seat.roster.missing().filter(|it| it.0 != name).map(|it| it.1);
        let alone_until = left.map(|_| time.unix_now).or(others.max());
        if alone_until >= Some(alone_since.after(SOURCE_MISSED_AFTER)) {
            found.severity = Severity::Wrong;
            found.remedy += " If you removed it on purpose, run:";
            let retire = ctl_command("retire", &seat.name);
            found.command = Some(format!("{retire} --source {}", shell_word(name)));
        }
        all.push(found);
    }
    // An unnamed source that has restarted is known under its new address.
    let live = Vec::from_iter(seat.sources.iter().filter(|it| !it.is_lost));
    let has_pushed = seat.sources.iter().filter(|it| it.certainty > Some(Certainty::Guessed));
    for Source { name, .. } in has_pushed.filter(|it| it.is_lost) {
        let is_replaced =
            |since: Millis| live.iter().any(|it| it.live_since > Some(since) || it.name == *name);
        let is_missed =
            |it: &Millis| time.now.since(*it) >= SOURCE_MISSED_AFTER && !is_replaced(*it);
        let since = heard(name).filter(|it| live.len() > 1 && is_missed(it));
        all.extend(since.map(|it| down(name, time.unix_at(it))));
    }
    all
}
