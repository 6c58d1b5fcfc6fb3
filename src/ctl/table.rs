//! Status of a node as text for a terminal.

use std::cmp::Reverse;
use std::fmt::Write as _;

use crate::admin::badges::Severity;
use crate::admin::document::{Cluster, Endpoint, Group, Handover, LastHour, Loss, Reply, Status};
use crate::base::text::{counted, plain};
use crate::base::time::Millis;

const HANDOVERS_SHOWN: usize = 10;
const LOSSES_SHOWN: usize = 10;
/// Symbols of the last-hour timeline, least notable first. Each column shows the more notable of
/// two cells.
const TIMELINE_SYMBOLS: &str = " .=+?x";

/// Renders the status as the output of `highlander status`.
pub fn status_text(status: &Status) -> String {
    let (mut out, Status { now, missing, verdict, wrong, cluster, hold, .. }) =
        (String::new(), status);
    // A present fault stands above a past loss.
    let is_loss_first =
        missing.present || verdict.as_ref().is_none_or(|it| it.severity == Severity::Well.name());
    if is_loss_first {
        line("", &missing.text, &mut out);
    }
    match verdict {
        Some(verdict) => line("", &verdict.text, &mut out),
        // A node of an earlier release has no verdict.
        None if wrong.is_empty() => out.push_str("all is well\n"),
        None => {}
    }
    wrong.iter().for_each(|it| line("wrong: ", it, &mut out));
    if !is_loss_first {
        line("", &missing.text, &mut out);
    }
    line("", &missing.scope, &mut out);
    status.notes.iter().for_each(|it| line("note: ", it, &mut out));
    for node in cluster.iter().flat_map(|it| &it.unreported) {
        let _ = writeln!(
            out,
            "node {} sends no report, so this does not cover the groups that it leads",
            text(node)
        );
    }
    let _ = writeln!(out, "\nhighlander {}, up for {}", text(&status.version), seconds(status.up));
    samples(status, &mut out);
    losses(&status.losses, *now, &mut out);
    endpoints(&status.endpoints, &mut out);
    let mut groups = Vec::from_iter(&status.groups);
    groups.sort_by_key(|it| {
        Reverse(
            it.marks.first().and_then(|it| Severity::named(&it.severity)).unwrap_or(Severity::Well),
        )
    });
    groups.iter().for_each(|it| group(it, *now, &mut out));
    if groups.iter().flat_map(|it| &it.last_hour).any(|it| !it.sources.is_empty()) {
        out.push_str("\nlast hour: = stored, + filled in, . standby, x missing, ? nobody pushed\n");
    }
    handovers(&status.handovers, *now, &mut out);
    if let Some(Cluster { others, pages, .. }) = cluster {
        let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
        line("\nother nodes: ", &others, &mut out);
        pages.iter().for_each(|it| line("  its sources: highlander status --admin ", it, &mut out));
    }
    let _ = writeln!(out, "\nheld: {} of {}", bytes(hold.bytes as u64), bytes(hold.limit as u64));
    out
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
    let _ = write!(out, "\n{}: {lead}", describe_group(&group.tenant, &group.group));
    match &group.marks[..] {
        [] => _ = write!(out, ", {}", text(&group.stage)),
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
    let rows = group.sources.iter().map(|it| {
        [
            if it.promoted { "*" } else { "" }.to_owned(),
            text(&it.name),
            it.weight.to_string(),
            text(&it.address),
            or_dash(it.silence.map(seconds)),
            or_dash(it.newest.map(|at| since(now, at))),
            or_dash(it.series),
            or_dash(it.targets),
            text(if it.promoted { "promoted" } else { it.why_not.as_deref().unwrap_or_default() }),
        ]
    });
    let head = ["", "source", "weight", "address", "silent", "behind", "series", "targets", ""];
    table(head, rows, out);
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
        it.repair.iter().for_each(|it| line("    to fill it in: ", it, out));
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
    table(["name", "addresses", "queue", "said"], rows, out);
}

/// Appends a table of the recent failovers.
fn handovers(handovers: &[Handover], now: i64, out: &mut String) {
    if handovers.is_empty() {
        return;
    }
    out.push_str("\nlast hand-overs\n");
    let rows = handovers.iter().take(HANDOVERS_SHOWN).map(|it| {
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

/// Appends a node's text as a line, unless it is empty, as the fields are that an earlier release lacks.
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
No loss is known
all is well

highlander 1, up for 1h0m0s
This is a trial: nothing is stored.
8 samples received.
A standby has filled in 2 scrapes.
  target         group              scrapes  last
  node / h:9100  the default group  2        5.0s ago

losses, 1 of 1
  group 'g': rejected, from 1m30s ago to 1m20s ago, 5 samples
    endpoint 'e' answers 400: \\u{202e}
    such as {a=\"b\"}

endpoints
  name  addresses   queue   said
  e     10.0.0.3:1  direct  7 x 2xx, 1 x 5xx

group 'g': led here, steady, pinned, 'b' is to be promoted and pinned
     source      weight  address     silent  behind  series  targets
  *  a\\u{1b}[2J  50      10.0.0.1:9  0.4s    1.0s    900     3        promoted
     b           5       10.0.0.2:9  1m1s    -       -       -        its weight is smaller
  'b' has 1 target that 'a' lacks
    node / h:9100: unreachable for 30.0s
  last hour  1h ago                                                     now
  b          | .+=|
  missing    |  x |

last hour: = stored, + filled in, . standby, x missing, ? nobody pushed

last hand-overs
  when      group                    from -> to  reason  bridged  replayed  skipped  lost
  1m0s ago  group 'g' of tenant 't'  b -> a      weight  0.0s     3         4        0

other nodes: none

held: 1.0 MiB of 512.0 MiB
";
        assert_eq!(
            status_text(&serde_json::from_value(document).expect("missing fields have defaults")),
            expected
        );
    }
}
