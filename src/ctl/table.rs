//! Status of a node as text for a terminal.

use std::cmp::Reverse;
use std::fmt::Write as _;

use crate::admin::document::{
    Cluster, Endpoint, Group, Handover, Health, LastHour, Loss, Reply, Status,
};
use crate::base::fairness::evenly;
use crate::base::text::{counted, plain};
use crate::base::time::Millis;
use crate::incidents::finding::Reach;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::tracker::extent;

const HISTORY_SHOWN: usize = 10;
/// So many groups fit on a screen.
const GROUPS_SHOWN: usize = 4;
const LOSSES_SHOWN: usize = 10;
/// Symbols of the last-hour timeline, least notable first. Each column shows the more notable of
/// two cells.
const TIMELINE_SYMBOLS: &str = " .=+?x";

/// Renders the status as the output of `highlander status`. `login` are the flags that it was run with.
pub fn status_text(status: &Status, shows_all: bool, login: &str) -> String {
    let (mut out, Status { now, cluster, hold, .. }) = (String::new(), status);
    headline(status, &mut out);
    health(&status.health, *now, &mut out);
    losses(&status.losses, *now, &mut out);
    history(status, &mut out);
    let _ = writeln!(out, "\nhighlander {}, up for {}", text(&status.version), seconds(status.up));
    samples(status, &mut out);
    endpoints(&status.endpoints, &mut out);
    groups(&status.groups, *now, shows_all, &mut out);
    if let Some(Cluster { others, pages, .. }) = cluster {
        let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
        line("\nother nodes: ", &others, &mut out);
        for page in pages {
            let reach = Reach { admin: page.clone(), login: login.into() };
            line("  its sources: highlander status", &reach.flags(), &mut out);
        }
    }
    let _ =
        writeln!(out, "\nbuffered: {} of {}", bytes(hold.bytes as u64), bytes(hold.limit as u64));
    out
}

/// Appends the verdict, the open incidents, and whether anything is missing.
fn headline(status: &Status, out: &mut String) {
    let Status { now, missing, verdict, incidents, cluster, .. } = status;
    line("", &verdict.text, out);
    for it in incidents.iter().filter(|it| it.end.is_none()) {
        let node = it.node.as_ref().map(|node| format!("on node {node}: ")).unwrap_or_default();
        // A note of lost samples is about a time in the past, which its text names.
        let is_past = it.kind == Kind::SamplesLost && it.severity == Severity::Note;
        let age = (it.times > 0 && !is_past && now.saturating_sub(it.start) >= 1000)
            .then(|| format!(" ({})", extent(it.times, since(*now, it.start))));
        let text = format!("{node}{}{}", it.text, age.unwrap_or_default());
        line(if it.is_fault() { "wrong: " } else { "note: " }, &text, out);
        line("  to do: ", &it.remedy, out);
        it.command.iter().for_each(|it| line("    ", it, out));
    }
    line("", &missing.text, out);
    line("", &missing.scope, out);
    status.notes.iter().for_each(|it| line("note: ", it, out));
    for node in cluster.iter().flat_map(|it| &it.unreported) {
        let _ = writeln!(
            out,
            "node {} sends no report, so this does not cover the groups that it leads",
            text(node)
        );
    }
}

/// Appends the replicas, storages and nodes, each up or down.
fn health(health: &Health, now: i64, out: &mut String) {
    let all =
        [("replica", &health.replicas), ("storage", &health.storages), ("node", &health.nodes)];
    let mut rows = Vec::new();
    for (noun, it) in all.iter().flat_map(|(noun, all)| all.iter().map(move |it| (noun, it))) {
        let is_default = it.tenant.is_empty() && it.group.is_empty();
        let place = if is_default {
            String::new()
        } else {
            format!(" in {}", describe_group(&it.tenant, &it.group))
        };
        let age = or_dash(it.since.map(|at| since(now, at)));
        rows.push([
            noun.to_string(),
            text(&it.name) + &place,
            text(&it.state),
            age,
            text(&it.text),
        ]);
    }
    if !rows.is_empty() {
        out.push('\n');
        table(["", "name", "state", "for", ""], rows.into_iter(), out);
    }
    if health.replicas_up + health.replicas_down > health.replicas.len() as u64 {
        let _ = writeln!(
            out,
            "  replicas in all: {} up, {} down",
            health.replicas_up, health.replicas_down
        );
    }
}

/// Appends the incidents that have ended, and the failovers.
fn history(Status { incidents, handovers: all, now, .. }: &Status, out: &mut String) {
    let ended = incidents.iter().filter_map(|it| Some((it, it.end?)));
    let ended = evenly(ended, HISTORY_SHOWN, |it| it.0.kind.clone());
    let rows = Vec::from_iter(ended.into_iter().map(|(it, end)| {
        let times = if it.times > 1 { format!(", {} times", it.times) } else { String::new() };
        [since(*now, end) + " ago", since(end, it.start), text(&it.title) + &times]
    }));
    if !rows.is_empty() {
        out.push_str("\nresolved\n");
        table(["ended", "lasted", "what"], rows.into_iter(), out);
    }
    handovers(all, *now, out);
}

/// Appends the groups, the worst first. Of many, those without a problem or a pin are only counted.
fn groups(all: &[Group], now: i64, shows_all: bool, out: &mut String) {
    let severity = |it: &Group| it.marks.first().map(|it| it.severity);
    let mut groups = Vec::from_iter(all);
    let is_notable = |it: &Group| it.pinned || severity(it) > Some(Severity::Note);
    groups.sort_by_key(|it| Reverse((is_notable(it), severity(it))));
    let unwell = all.iter().filter(|it| severity(it) > Some(Severity::Note)).count();
    if !shows_all && all.len() > GROUPS_SHOWN {
        groups.retain(|it| is_notable(it));
        groups.truncate(GROUPS_SHOWN);
    }
    groups.iter().for_each(|it| group(it, now, out));
    if groups.iter().flat_map(|it| &it.last_hour).any(|it| !it.sources.is_empty()) {
        out.push_str("\nlast hour: = stored or queued, + filled in, . sent but not stored then, x missing, ? nobody pushed\n");
    }
    if groups.len() < all.len() {
        let (count, well) = (counted(all.len() as u64, "group"), all.len() - unwell);
        let pinned = match all.iter().filter(|it| it.pinned).count() {
            0 => String::new(),
            count => format!(", {count} pinned"),
        };
        let _ = writeln!(
            out,
            "\n{count}: {unwell} with a problem, {well} well{pinned}. Add --all to see each."
        );
    }
}

/// Appends the summary of samples, and a table of the targets that standbys filled in most.
fn samples(Status { trial, samples, filled, now, .. }: &Status, out: &mut String) {
    if *trial {
        out.push_str("This is a trial: nothing is stored.\n");
    }
    line("", &samples.text, out);
    line("", &filled.text, out);
    let rows = filled.most.iter().map(|it| {
        [
            text(&it.name),
            describe_group(&it.tenant, &it.group),
            it.scrapes.to_string(),
            since(*now, it.last) + " ago",
        ]
    });
    if rows.len() > 0 {
        table(["target", "group", "scrapes", "last"], rows, out);
    }
}

/// Appends one group: its leader, a table of its sources, its findings and its timeline.
fn group(group: &Group, now: i64, out: &mut String) {
    let lead = match (group.lead.as_str(), &group.relayed_to) {
        ("us", _) => "led here".to_owned(),
        ("another", Some(to)) => format!("led by the node at {}", plain(to)),
        ("another", None) => "led by another node".to_owned(),
        _ => "led by nobody".to_owned(),
    };
    let is_led = group.lead == "us";
    let _ = write!(out, "\n{}: {lead}", describe_group(&group.tenant, &group.group));
    match &group.marks[..] {
        // Only the leader knows how the group is doing.
        [] if is_led => _ = write!(out, ", {}", text(&group.stage)),
        marks => marks.iter().for_each(|mark| _ = write!(out, ", {}", text(&mark.text))),
    }
    if group.pinned {
        out.push_str(", pinned");
    }
    if let Some(wish) = &group.wish {
        let what = if wish.pin { "promoted and pinned" } else { "promoted" };
        let _ =
            write!(out, ", '{}' is to be {what}", text(wish.source.as_deref().unwrap_or_default()));
    }
    out.push('\n');
    // A source that pushes to the leader is not silent, although this node no longer hears it.
    let rows = group.sources.iter().map(|it| {
        [
            if it.promoted { "*" } else { "" }.to_owned(),
            text(&it.name),
            it.weight.to_string(),
            text(&it.address),
            or_dash(it.silence.filter(|_| is_led).map(seconds)),
            or_dash(it.newest.filter(|_| is_led).map(|at| since(now, at))),
            or_dash(it.series),
            or_dash(it.targets),
            text(if it.promoted { "promoted" } else { it.why_not.as_deref().unwrap_or_default() }),
        ]
    });
    let down = group.down.iter().map(|it| {
        let silence = or_dash(it.since.map(|at| since(now, at)));
        ["", &text(&it.name), "-", "-", &silence, "-", "-", "-", "down"].map(str::to_owned)
    });
    let head = ["", "source", "weight", "address", "silent", "behind", "series", "targets", ""];
    table(head, rows.chain(down), out);
    for finding in &group.findings {
        line("  ", &finding.text, out);
        for it in &finding.targets {
            line("    ", &format!("{}: {} for {}", it.name, it.why, since(now, it.since)), out);
        }
    }
    group.last_hour.iter().for_each(|it| last_hour(it, out));
}

/// Appends a group's timeline of the last hour, with one row for each source.
fn last_hour(hour: &LastHour, out: &mut String) {
    let strip = |cells: &str| {
        let cells: Vec<char> = text(cells).chars().collect();
        let most = |two: &[char]| two.iter().copied().max_by_key(|it| TIMELINE_SYMBOLS.find(*it));
        format!("|{}|", cells.chunks(2).filter_map(most).collect::<String>())
    };
    let mut rows: Vec<_> =
        hour.sources.iter().map(|it| [text(&it.name), strip(&it.cells)]).collect();
    if !hour.missing.trim().is_empty() {
        rows.push(["missing".to_owned(), strip(&hour.missing)]);
    }
    if !rows.is_empty() {
        table(["last hour", &format!("{:<59}now", "1h ago")], rows.into_iter(), out);
    }
}

/// Appends the first `LOSSES_SHOWN` entries of the list of data losses.
fn losses(losses: &[Loss], now: i64, out: &mut String) {
    if !losses.is_empty() {
        let _ = writeln!(out, "\nlosses, {} of {}", losses.len().min(LOSSES_SHOWN), losses.len());
    }
    for it in losses.iter().take(LOSSES_SHOWN) {
        let group = it
            .tenant
            .as_ref()
            .zip(it.group.as_ref())
            .map_or("any group".into(), |it| describe_group(it.0, it.1));
        let to = it.to.map_or("now".into(), |to| since(now, to) + " ago");
        let _ =
            write!(out, "  {group}: {}, from {} ago to {to}", text(&it.cause), since(now, it.from));
        for (amount, unit) in
            [(it.samples, "sample"), (it.requests, "request")].into_iter().filter(|it| it.0 > 0)
        {
            let _ = write!(out, ", {}", counted(amount, unit));
        }
        it.node.iter().for_each(|node| _ = write!(out, ", on node {}", plain(node)));
        it.acknowledged.iter().for_each(|_| out.push_str(", acknowledged"));
        let _ = writeln!(out, "\n    {}", text(&it.words));
        it.examples.iter().for_each(|it| line("    such as ", it, out));
        if let Some(command) = &it.repair {
            let needs = it.repair_needs.as_deref().unwrap_or_default();
            line(
                "    ",
                &format!("To fill it in from the replicas, run the next line. {needs}"),
                out,
            );
            line("      ", command, out);
        }
    }
}

/// Formats an answer of `/api/v1/explain`.
pub fn series_text(answer: &Reply) -> String {
    let mut out = String::new();
    for series in &answer.series {
        let _ = writeln!(
            out,
            "{} in {}",
            text(&series.labels),
            describe_group(&series.tenant, &series.group)
        );
        series.lines.iter().for_each(|it| line("  ", it, &mut out));
    }
    answer.message.iter().for_each(|it| line("", it, &mut out));
    out
}

fn endpoints(endpoints: &[Endpoint], out: &mut String) {
    out.push_str("\nendpoints\n");
    let rows = endpoints.iter().map(|endpoint| {
        let queue = endpoint.queue.as_ref().map_or("direct".into(), |it| {
            format!("{}, {}", counted(it.requests, "request"), bytes(it.bytes))
        });
        let queue = if endpoint.removed { queue + ", removed" } else { queue };
        let said =
            Vec::from_iter(endpoint.said.iter().map(|(code, count)| format!("{count} x {code}")));
        [text(&endpoint.name), text(&endpoint.addresses.join(", ")), queue, text(&said.join(", "))]
    });
    table(["name", "addresses", "queue", "responses"], rows, out);
}

/// Appends a table of the recent failovers.
fn handovers(handovers: &[Handover], now: i64, out: &mut String) {
    if handovers.is_empty() {
        return;
    }
    out.push_str("\nfailovers\n");
    let rows = handovers.iter().take(HISTORY_SHOWN).map(|it| {
        [
            since(now, it.at) + " ago",
            describe_group(&it.tenant, &it.group),
            format!("{} -> {}", text(&it.from), text(&it.to)),
            text(&it.reason),
            seconds(it.bridged),
            it.replayed.to_string(),
            it.skipped.to_string(),
            it.lost.to_string(),
        ]
    });
    let head = ["when", "group", "from -> to", "reason", "bridged", "replayed", "skipped", "lost"];
    table(head, rows, out);
}

pub fn describe_group(tenant: &str, group: &str) -> String {
    match (&*plain(tenant), &*plain(group)) {
        ("", "") => "the default group".to_owned(),
        (tenant, "") => format!("tenant '{tenant}'"),
        ("", group) => format!("group '{group}'"),
        (tenant, group) => format!("group '{group}' of tenant '{tenant}'"),
    }
}

/// Appends a table whose columns are as wide as their longest cell.
fn table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    out: &mut String,
) {
    let rows: Vec<[String; N]> = std::iter::once(head.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..N).map(|column| width(column).unwrap_or(0)).collect();
    for row in &rows {
        let mut line = String::from(" ");
        for (cell, width) in row.iter().zip(&widths) {
            let _ = write!(line, " {cell:<width$} ");
        }
        let _ = writeln!(out, "{}", line.trim_end());
    }
}

/// Appends a node's text as a line, unless it is empty.
fn line(start: &str, text: &str, out: &mut String) {
    if !text.is_empty() {
        let _ = writeln!(out, "{start}{}", plain(text));
    }
}

/// Returns a node's text without control characters.
fn text(text: &str) -> String {
    plain(text).into_owned()
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |it| it.to_string())
}

/// Formats milliseconds with tenths of a second, or from a minute on in whole seconds.
fn seconds(ms: u64) -> String {
    match ms {
        0..60_000 => format!("{}.{}s", ms / 1000, ms % 1000 / 100),
        _ => Millis(ms / 1000 * 1000).to_string(),
    }
}

fn since(now: i64, at: i64) -> String {
    seconds(now.saturating_sub(at).max(0).unsigned_abs())
}

fn bytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_is_reported_in_columns_and_nothing_in_it_moves_the_terminal() {
        let document = json!({
            "version": "1", "now": 100_000, "up": 3_600_000, "ready": true, "wrong": [],
            "verdict": { "severity": "well", "text": "all is well" }, "trial": true,
            "missing": { "text": "No loss is known" }, "samples": { "text": "8 samples received." },
            "filled": { "text": "A standby has filled in 2 scrapes.",
                "most": [{ "tenant": "", "group": "", "name": "node / h:9100", "scrapes": 2, "last": 95_000 }] },
            "losses": [{ "tenant": "", "group": "g", "cause": "rejected", "from": 10_000, "to": 20_000,
                "samples": 5, "requests": 0, "words": "endpoint 'e' answers 400: \u{202e}", "examples": ["{a=\"b\"}"] }],
            "groups": [{
                "tenant": "", "group": "g", "lead": "us", "stage": "steady", "pinned": true,
                "wish": { "source": "b", "pin": true, "since": 1 },
                "findings": [{ "text": "'b' has 1 target that 'a' lacks",
                    "targets": [{ "name": "node / h:9100", "why": "unreachable", "since": 70_000 }] }],
                "down": [{ "name": "c", "since": 10_000 }],
                "last_hour": { "sources": [{ "name": "b", "cells": "  ..+.==" }], "missing": "     x  " },
                "sources": [
                    { "name": "a\u{1b}[2J", "weight": 50, "address": "10.0.0.1:9", "promoted": true,
                      "silence": 440, "newest": 99_000, "why_not": null, "series": 900, "targets": 3 },
                    { "name": "b", "weight": 5, "address": "10.0.0.2:9", "promoted": false,
                      "silence": 61_000, "newest": null, "why_not": "its weight is smaller" },
                ],
            }],
            "endpoints": [{ "name": "e", "addresses": ["10.0.0.3:1"], "queue": null,
                "said": { "2xx": 7, "5xx": 1 } }],
            "handovers": [{ "tenant": "t", "group": "g", "from": "b", "to": "a", "reason": "weight",
                "at": 40_000, "bridged": 0, "replayed": 3, "skipped": 4, "lost": 0 }],
            "hold": { "bytes": 1_048_576, "limit": 536_870_912 },
            "cluster": { "settled": true, "others": [] },
        });
        let expected = "\
all is well
No loss is known

losses, 1 of 1
  group 'g': rejected, from 1m30s ago to 1m20s ago, 5 samples
    endpoint 'e' answers 400: \\u{202e}
    such as {a=\"b\"}

failovers
  when      group                    from -> to  reason  bridged  replayed  skipped  lost
  1m0s ago  group 'g' of tenant 't'  b -> a      weight  0.0s     3         4        0

highlander 1, up for 1h0m0s
This is a trial: nothing is stored.
8 samples received.
A standby has filled in 2 scrapes.
  target         group              scrapes  last
  node / h:9100  the default group  2        5.0s ago

endpoints
  name  addresses   queue   responses
  e     10.0.0.3:1  direct  7 x 2xx, 1 x 5xx

group 'g': led here, steady, pinned, 'b' is to be promoted and pinned
     source      weight  address     silent  behind  series  targets
  *  a\\u{1b}[2J  50      10.0.0.1:9  0.4s    1.0s    900     3        promoted
     b           5       10.0.0.2:9  1m1s    -       -       -        its weight is smaller
     c           -       -           1m30s   -       -       -        down
  'b' has 1 target that 'a' lacks
    node / h:9100: unreachable for 30.0s
  last hour  1h ago                                                     now
  b          | .+=|
  missing    |  x |

last hour: = stored or queued, + filled in, . sent but not stored then, x missing, ? nobody pushed

other nodes: none

buffered: 1.0 MiB of 512.0 MiB
";
        assert_eq!(
            status_text(
                &serde_json::from_value(document).expect("missing fields have defaults"),
                false,
                ""
            ),
            expected
        );
    }

    #[test]
    fn only_an_incident_that_has_gone_on_all_the_time_is_said_to_have_lasted() {
        let incidents = [("lost_standby", 1), ("lost_standby", 3), ("samples_lost", 1)].map(
            |(kind, times)| json!({ "kind": kind, "severity": "note", "text": "x", "times": times }),
        );
        let status = json!({ "now": 90_000, "incidents": incidents });
        let text = status_text(&serde_json::from_value(status).expect("a status"), false, "");
        let notes = Vec::from_iter(text.lines().filter_map(|it| it.strip_prefix("note: ")));
        assert_eq!(notes, ["x (for 1m30s)", "x (3 times in 1m30s)", "x"]);
    }

    #[test]
    fn only_the_leader_calls_a_group_steady() {
        let heading = |lead: &str| {
            let status = json!({ "groups": [{ "group": "g", "lead": lead, "stage": "steady" }] });
            let text = status_text(&serde_json::from_value(status).expect("a status"), false, "");
            text.lines().find_map(|it| it.strip_prefix("group 'g': ")).map(str::to_owned)
        };
        assert_eq!(heading("us").as_deref(), Some("led here, steady"));
        assert_eq!(heading("another").as_deref(), Some("led by another node"));
    }

    #[test]
    fn a_pinned_group_is_shown_among_a_hundred() {
        let mut status = Status { groups: vec![Group::default(); 100], ..Status::default() };
        (status.groups[70].group, status.groups[70].pinned) = ("held".into(), true);
        let text = status_text(&status, false, "");
        assert!(
            text.contains("'held': led by nobody, pinned") && text.contains("well, 1 pinned"),
            "{text}"
        );
    }

    #[test]
    fn of_a_hundred_groups_only_the_unwell_one_is_shown_unless_all_are_asked_for() {
        let mut status = Status { groups: vec![Group::default(); 100], ..Status::default() };
        status.groups[70] =
            serde_json::from_value(json!({ "group": "sick", "marks": [{ "severity": "wrong" }] }))
                .expect("a group");
        let [short, long] = [false, true].map(|all| status_text(&status, all, ""));
        assert!(
            short.contains("'sick'") && short.contains("100 groups: 1 with a problem, 99 well"),
            "{short}"
        );
        assert_eq!([&short, &long].map(|it| it.matches("led by").count()), [1, 100]);
    }
}
