//! A fake admin listener: it serves the page with a document of the test, and records the requests
//! that would change something.

use std::sync::{Arc, Mutex};

use highlander::admin::status_page;
use highlander::runtime::clock::unix_now;
use highlander::wire::http::date::HttpDate;
use highlander::wire::http::head::Persistence;
use highlander::wire::http::page::{Page, PageStatus};
use serde_json::{Value, json};

use crate::browser::stage::now_ms;
use crate::support::{Endpoint, Got};

/// The listener runs until the test ends.
pub struct Fake {
    listener: Endpoint,
    /// Encoded once, because the page gives up on an answer after 5 s.
    document: Arc<Mutex<String>>,
}

impl Fake {
    pub fn start(document: Value) -> Fake {
        let document = Arc::new(Mutex::new(encode(document)));
        let shown = document.clone();
        let listener = Endpoint::start(move |got| {
            let page = answer(got, &shown.lock().expect("no test panics in here"));
            [page.head(Persistence::KeepAlive, HttpDate::at(unix_now())), page.body].concat()
        });
        Fake { listener, document }
    }

    pub fn url(&self) -> String {
        format!("http://{}/", self.listener.address)
    }

    /// Replaces the document.
    pub fn show(&self, document: Value) {
        *self.document.lock().expect("no test panics in here") = encode(document);
    }

    /// The number of requests for the document.
    pub fn looks(&self) -> usize {
        self.listener.got().iter().filter(|got| got.head.starts_with("GET /status?")).count()
    }

    /// Heads of the requests that would change something.
    pub fn actions(&self) -> Vec<String> {
        let got = self.listener.got().into_iter().map(|got| got.head);
        got.filter(|head| !head.starts_with("GET ")).collect()
    }
}

/// Adds the counts. The fake ignores the query, so the document lists all, in the order of the page.
fn encode(mut document: Value) -> String {
    let [groups, losses] = ["groups", "losses"].map(|it| document[it].as_array().map(Vec::len));
    document["counts"] = json!({
        "groups": groups, "matching_groups": groups, "losses": losses, "unacknowledged_losses": losses,
    });
    document.to_string()
}

fn answer(got: &Got, document: &str) -> Page {
    let target = got.head.split(' ').nth(1).unwrap_or_default();
    let json = |body: &Value| Page::ok("application/json", body.to_string());
    match target.split('?').next().unwrap_or_default() {
        "/" => status_page::page(),
        "/status" => Page::ok("application/json", document.to_owned()),
        "/-/pin" => json(&json!({ "message": "<b>it</b> has the seat" })),
        _ => Page {
            status: PageStatus::NotFound,
            ..json(&json!({ "error": "there is no such source" }))
        },
    }
}

/// A document of a healthy node without groups.
pub fn empty() -> Value {
    json!({
        "version": env!("CARGO_PKG_VERSION"), "now": now_ms(), "up": 1000, "ready": true, "wrong": [], "groups": [],
        "verdict": mark("well", "all is well"), "losses": [], "missing": mark("well", "No loss is known"), "trial": false,
        "samples": { "received": 0, "text": "No samples are counted yet." }, "filled": { "most": [], "text": "" },
        "zone": { "name": "UTC", "offset": 0 }, "incidents": [], "health": { "replicas": [], "replicas_up": 0, "replicas_down": 0, "storages": [], "nodes": [] },
        "handovers": [], "endpoints": [], "hold": { "bytes": 0, "limit": 1 }, "cluster": null, "cores": [],
    })
}

/// A healthy group, led by this node.
pub fn group(tenant: &str, name: &str, promoted: &str, sources: Vec<Value>) -> Value {
    let row = |it: &Value| {
        let name = it["name"].as_str().unwrap_or_default();
        (name.to_owned(), if name == promoted { "=" } else { "." }.to_owned())
    };
    let rows: Vec<_> = sources.iter().map(row).collect();
    json!({
        "tenant": tenant, "group": name, "lead": "us", "relayed_to": null, "epoch": 3, "stage": "steady",
        "promoted": promoted, "low_mark": now_ms(), "sources": sources, "pinned": false, "wish": null,
        "down": [], "marks": [], "findings": [], "last_hour": last_hour(&rows, ""),
    })
}

pub fn mark(severity: &str, text: &str) -> Value {
    json!({ "severity": severity, "text": text })
}

/// An incident that began four minutes ago.
pub fn incident(severity: &str, title: &str, text: &str, remedy: &str) -> Value {
    json!({
        "kind": title, "severity": severity, "title": title, "text": text, "remedy": remedy,
        "start": now_ms() - 240_000, "times": 1,
    })
}

/// Each row is filled up to an hour with its first letter.
pub fn last_hour(rows: &[(String, String)], missing: &str) -> Value {
    let whole = |cells: &str| cells[..1].repeat(120 - cells.len()) + cells;
    let sources = rows.iter().map(|(name, cells)| json!({ "name": name, "cells": whole(cells) }));
    json!({
        "until": now_ms(), "cell": 30_000, "sources": sources.collect::<Value>(), "missing": whole(&format!(" {missing}")),
    })
}

/// A source that was heard lately; `why_not` says why it is not promoted.
pub fn source(name: &str, weight: u64, why_not: Option<&str>, silence: u64) -> Value {
    let address = format!("10.20.{weight}.7:{}", 40_000 + 37 * silence % 9000);
    json!({
        "name": name, "weight": weight, "address": address, "promoted": why_not.is_none(),
        "connected": true, "in_flight": 1, "refused": false, "silence": silence,
        "lost_after": 10_000, "patience_elsewhere": 10_000, "requests": now_ms() / 50, "newest": now_ms() - silence as i64, "why_not": why_not,
        "lost": silence > 10_000, "series": 148_200, "own_series": 0, "targets": 312,
    })
}

/// A hand-over `ago` seconds ago.
pub fn handover(group: &str, from: &str, to: &str, reason: &str, ago: i64, bridged: u64) -> Value {
    json!({
        "tenant": "", "group": group, "from": from, "to": to, "reason": reason, "at": now_ms() - ago * 1000,
        "bridged": bridged, "bodies": 6, "replayed": bridged / 2, "skipped": bridged / 3, "lost": 0,
        "unreadable": 0, "duration": 90 + bridged / 20, "peak_bytes": 1_000_000,
    })
}

/// A document with so many groups of four sources; all figures differ for each `turn`.
pub fn many(groups: usize, turn: u64) -> Value {
    let of = |number: usize| {
        let sources = (0..4).map(|at| {
            let why_not = (at > 0).then_some("the promoted one is heavier");
            let silence = 100 * (turn * 7 + number as u64 + at) % 4000;
            source(&format!("prometheus-{at}"), 50 - at, why_not, silence)
        });
        group("acme", &format!("group-{number:03}"), "prometheus-0", sources.collect())
    };
    let mut document = empty();
    document["groups"] = (0..groups).map(of).collect();
    document["up"] = (turn * 1000).into();
    document
}
