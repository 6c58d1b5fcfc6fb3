//! Status of a node as text for a terminal.

use std::cmp::Reverse;
use std::fmt::Write as _;

use serde_json::Value;

use crate::admin::state::list;
use crate::base::text::{counted, plain};
use crate::base::time::Millis;

const HANDOVERS_SHOWN: usize = 10;
const LOSSES_SHOWN: usize = 10;
/// Symbols of the last-hour timeline, least notable first. Each column shows the more notable of
/// two cells.
const TIMELINE_SYMBOLS: &str = " .=+?x";

/// Renders the JSON of `/status` as the output of `highlander status`.
pub fn status_text(document: &Value) -> String {
    let (mut out, now) = (String::new(), &document["now"]);
    let up = seconds(&document["up"]);
    let line = |key: &str, out: &mut String| {
        // Older releases don't send these fields.
        document["missing"][key].as_str().iter().for_each(|it| _ = writeln!(out, "{}", plain(it)));
    };
    // A present fault stands above a past loss.
    let is_loss_first = document["missing"]["present"] == true
        || document["verdict"]["severity"].as_str().is_none_or(|it| it == "well");
    if is_loss_first {
        line("text", &mut out);
    }
    match (&document["verdict"]["text"], list(&document["wrong"])) {
        // A node of an earlier release has no verdict.
        (Value::Null, []) => out.push_str("all is well\n"),
        (Value::Null, _) => {}
        (verdict, _) => _ = writeln!(out, "{}", text(verdict)),
    }
    list(&document["wrong"]).iter().for_each(|it| _ = writeln!(out, "wrong: {}", text(it)));
    if !is_loss_first {
        line("text", &mut out);
    }
    line("scope", &mut out);
    list(&document["notes"]).iter().for_each(|it| _ = writeln!(out, "note: {}", text(it)));
    for node in list(&document["cluster"]["unreported"]) {
        let _ = writeln!(
            out,
            "node {} sends no report, so this does not cover the groups that it leads",
            text(node)
        );
    }
    let _ = writeln!(out, "\nhighlander {}, up for {up}", text(&document["version"]));
    samples(document, &mut out);
    losses(list(&document["losses"]), now, &mut out);
    endpoints(list(&document["endpoints"]), &mut out);
    let mut groups: Vec<&Value> = list(&document["groups"]).iter().collect();
    let severities = ["note", "wrong", "missing"];
    groups.sort_by_key(|it| {
        Reverse(severities.iter().position(|word| it["marks"][0]["severity"] == *word))
    });
    groups.iter().for_each(|it| group(it, now, &mut out));
    if groups.iter().any(|it| it["last_hour"]["sources"][0].is_object()) {
        out.push_str("\nlast hour: = stored, + filled in, . standby, x missing, ? nobody pushed\n");
    }
    handovers(list(&document["handovers"]), now, &mut out);
    if let Value::Object(cluster) = &document["cluster"] {
        let others: Vec<String> = list(&cluster["others"]).iter().map(text).collect();
        let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
        let _ = writeln!(out, "\nother nodes: {others}");
        for page in list(&document["cluster"]["pages"]) {
            let _ = writeln!(out, "  its sources: highlander status --admin {}", text(page));
        }
    }
    let hold = &document["hold"];
    let _ = writeln!(out, "\nheld: {} of {}", bytes(&hold["bytes"]), bytes(&hold["limit"]));
    out
}

/// Appends the summary of samples, and a table of the targets that standbys filled in most.
fn samples(document: &Value, out: &mut String) {
    if document["trial"] == true {
        out.push_str("This is a trial: nothing is stored.\n");
    }
    for part in ["samples", "filled"] {
        document[part]["text"].as_str().iter().for_each(|it| _ = writeln!(out, "{}", plain(it)));
    }
    let rows = list(&document["filled"]["most"]).iter().map(|it| {
        let last = since(&document["now"], &it["last"]) + " ago";
        [text(&it["name"]), describe_group(it), text(&it["scrapes"]), last]
    });
    if rows.len() > 0 {
        table(["target", "group", "scrapes", "last"], rows, out);
    }
}

/// Appends one group: its leader, a table of its sources, its findings and its timeline.
fn group(group: &Value, now: &Value, out: &mut String) {
    let lead = match (text(&group["lead"]).as_str(), &group["relayed_to"]) {
        ("us", _) => "led here".to_owned(),
        ("another", Value::String(to)) => format!("led by the node at {}", plain(to)),
        ("another", _) => "led by another node".to_owned(),
        _ => "led by nobody".to_owned(),
    };
    let _ = write!(out, "\n{}: {lead}", describe_group(group));
    match list(&group["marks"]) {
        [] => _ = write!(out, ", {}", text(&group["stage"])),
        marks => marks.iter().for_each(|mark| _ = write!(out, ", {}", text(&mark["text"]))),
    }
    if group["pinned"] == true {
        out.push_str(", pinned");
    }
    if let Value::Object(wish) = &group["wish"] {
        let what = if wish["pin"] == true { "promoted and pinned" } else { "promoted" };
        let _ = write!(out, ", '{}' is to be {what}", text(&wish["source"]));
    }
    out.push('\n');
    let rows = list(&group["sources"]).iter().map(|source| {
        let is_promoted = source["promoted"] == true;
        let why = match is_promoted {
            true => "promoted".to_owned(),
            false => text(&source["why_not"]),
        };
        [
            if is_promoted { "*" } else { "" }.to_owned(),
            text(&source["name"]),
            text(&source["weight"]),
            text(&source["address"]),
            seconds(&source["silence"]),
            since(now, &source["newest"]),
            count(&source["series"]),
            count(&source["targets"]),
            why,
        ]
    });
    let head = ["", "source", "weight", "address", "silent", "behind", "series", "targets", ""];
    table(head, rows, out);
    for finding in list(&group["findings"]) {
        let _ = writeln!(out, "  {}", text(&finding["text"]));
        for it in list(&finding["targets"]) {
            let (name, why, span) = (text(&it["name"]), text(&it["why"]), since(now, &it["since"]));
            let _ = writeln!(out, "    {name}: {why} for {span}");
        }
    }
    last_hour(&group["last_hour"], out);
}

/// Appends a group's timeline of the last hour, with one row for each source.
fn last_hour(hour: &Value, out: &mut String) {
    let strip = |cells: &Value| {
        let cells: Vec<char> = text(cells).chars().collect();
        let most = |two: &[char]| two.iter().copied().max_by_key(|it| TIMELINE_SYMBOLS.find(*it));
        format!("|{}|", cells.chunks(2).filter_map(most).collect::<String>())
    };
    let mut rows: Vec<_> =
        list(&hour["sources"]).iter().map(|it| [text(&it["name"]), strip(&it["cells"])]).collect();
    if !text(&hour["missing"]).trim().is_empty() {
        rows.push(["missing".to_owned(), strip(&hour["missing"])]);
    }
    if !rows.is_empty() {
        table(["last hour", &format!("{:<59}now", "1h ago")], rows.into_iter(), out);
    }
}

/// Appends the first `LOSSES_SHOWN` entries of the list of data losses.
fn losses(losses: &[Value], now: &Value, out: &mut String) {
    if !losses.is_empty() {
        let _ = writeln!(out, "\nlosses, {} of {}", losses.len().min(LOSSES_SHOWN), losses.len());
    }
    for it in losses.iter().take(LOSSES_SHOWN) {
        let group = if it["group"].is_null() { "any group".to_owned() } else { describe_group(it) };
        let to = if it["to"].is_null() { "now".to_owned() } else { since(now, &it["to"]) + " ago" };
        let _ = write!(
            out,
            "  {group}: {}, from {} ago to {to}",
            text(&it["cause"]),
            since(now, &it["from"])
        );
        for (key, unit) in [("samples", "sample"), ("requests", "request")] {
            let amount = it[key].as_u64().filter(|it| *it > 0);
            amount.iter().for_each(|amount| _ = write!(out, ", {}", counted(*amount, unit)));
        }
        it["node"].as_str().iter().for_each(|node| _ = write!(out, ", on node {}", plain(node)));
        it["acknowledged"].as_i64().iter().for_each(|_| out.push_str(", acknowledged"));
        let _ = writeln!(out, "\n    {}", text(&it["words"]));
        list(&it["examples"]).iter().for_each(|it| _ = writeln!(out, "    such as {}", text(it)));
    }
}

/// Formats an answer of `/api/v1/explain`.
pub fn series_text(answer: &Value) -> String {
    let mut out = String::new();
    for series in list(&answer["series"]) {
        let _ = writeln!(out, "{} in {}", text(&series["labels"]), describe_group(series));
        list(&series["lines"]).iter().for_each(|line| _ = writeln!(out, "  {}", text(line)));
    }
    answer["message"].as_str().iter().for_each(|message| _ = writeln!(out, "{}", plain(message)));
    out
}

/// Formats a number from the status, or `-` if it is null.
fn count(value: &Value) -> String {
    if value.is_null() { "-".to_owned() } else { text(value) }
}

fn endpoints(endpoints: &[Value], out: &mut String) {
    out.push_str("\nendpoints\n");
    let rows = endpoints.iter().map(|endpoint| {
        let addresses: Vec<String> = list(&endpoint["addresses"]).iter().map(text).collect();
        let queue = match &endpoint["queue"] {
            Value::Null => "direct".to_owned(),
            queue => format!(
                "{}, {}",
                counted(queue["requests"].as_u64().unwrap_or(0), "request"),
                bytes(&queue["bytes"])
            ),
        };
        let queue = if endpoint["removed"] == true { queue + ", removed" } else { queue };
        let said = endpoint["said"].as_object().into_iter().flatten();
        let said: Vec<String> = said.map(|(code, count)| format!("{count} x {code}")).collect();
        [text(&endpoint["name"]), addresses.join(", "), queue, said.join(", ")]
    });
    table(["name", "addresses", "queue", "said"], rows, out);
}

/// Appends a table of the recent failovers.
fn handovers(handovers: &[Value], now: &Value, out: &mut String) {
    if handovers.is_empty() {
        return;
    }
    out.push_str("\nlast hand-overs\n");
    let rows = handovers.iter().take(HANDOVERS_SHOWN).map(|it| {
        [
            format!("{} ago", since(now, &it["at"])),
            describe_group(it),
            format!("{} -> {}", text(&it["from"]), text(&it["to"])),
            text(&it["reason"]),
            seconds(&it["bridged"]),
            text(&it["replayed"]),
            text(&it["skipped"]),
            text(&it["lost"]),
        ]
    });
    let head = ["when", "group", "from -> to", "reason", "bridged", "replayed", "skipped", "lost"];
    table(head, rows, out);
}

pub fn describe_group(of: &Value) -> String {
    match (text(&of["tenant"]).as_str(), text(&of["group"]).as_str()) {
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

/// Formats a JSON value for a terminal, without quotes or control characters. Null becomes empty.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => plain(text).into_owned(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Formats milliseconds with tenths of a second, or from a minute on in whole seconds.
fn seconds(value: &Value) -> String {
    let Some(ms) = value.as_u64() else { return "-".to_owned() };
    match ms {
        0..60_000 => format!("{}.{}s", ms / 1000, ms % 1000 / 100),
        _ => Millis(ms / 1000 * 1000).to_string(),
    }
}

/// Formats the time from `at` to `now`, or `-` if either is missing.
fn since(now: &Value, at: &Value) -> String {
    match (now.as_i64(), at.as_i64()) {
        (Some(now), Some(at)) => seconds(&Value::from(now.saturating_sub(at).max(0))),
        _ => "-".to_owned(),
    }
}

fn bytes(value: &Value) -> String {
    const MIB: f64 = 1024.0 * 1024.0;
    value.as_f64().map_or_else(String::new, |bytes| format!("{:.1} MiB", bytes / MIB))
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
        assert_eq!(status_text(&document), expected);
    }
}
