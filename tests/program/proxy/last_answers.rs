//! A storage's state comes from its last answer, and its history outlasts other incidents.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use highlander::incidents::tracker::QUIET;
use serde_json::{Value, json};

use crate::proxy::evidence::*;
use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::*;
use crate::support::*;

/// Lets the time pass in which a failed request is news by itself, as between two scrapes at 1 m.
fn await_next_scrape() {
    std::thread::sleep(Duration::from(QUIET) + Duration::from_secs(2));
}

fn storage_row(status: &Value) -> &Value {
    &status["health"]["storages"][0]
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_storage_that_rejects_a_slow_pair_is_red_until_it_accepts_a_request() {
    let cases = [
        (Way::Direct, 400, "rejecting samples"),
        (Way::Direct, 401, "denying access"),
        (Way::Queued, 400, "rejecting samples"),
    ];
    let all = cases.map(|(way, code, state)| {
        let (storage, answer) = switched_storage("no");
        let rig = Rig::with(&storage, way, Folder::new(), "", never_lost);
        let mut pair = Server::pair(&rig, long_ago_ms());
        play(&mut pair, 0..5);
        until("all is stored", || storage.times("work").len() == 5);
        answer.store(code, Ordering::Relaxed);
        pair[0].push(5);
        (storage, answer, rig, pair, state)
    });
    await_next_scrape();
    for (_storage, answer, rig, mut pair, state) in all {
        let status = rig.status();
        let verdict = json!({ "severity": "missing", "text": "samples are being lost" });
        assert_eq!(status["verdict"], verdict, "{status:#}");
        assert_eq!(storage_row(&status)["state"], state);
        assert_eq!(status["losses"][0]["present"], true);
        answer.store(0, Ordering::Relaxed);
        play(&mut pair, 6..7);
        until("it is over", || rig.status()["verdict"]["text"] == "data is flowing again");
        assert_eq!(storage_row(&rig.status())["state"], "up");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_rejected_tenant_stays_red_while_the_storage_accepts_another() {
    let is_full = Arc::new(AtomicBool::new(true));
    let read = is_full.clone();
    let storage = Storage::start(move |got| {
        match got.header("X-Scope-OrgID") == "full" && read.load(Ordering::Relaxed) {
            true => Verdict::refuse(400, "no"),
            false => Verdict::take(),
        }
    });
    let rig = rig_with(&storage, never_lost);
    let [mut full, mut other] = Server::pair(&rig, long_ago_ms());
    full.lines = "X-Scope-OrgID: full\r\n";
    assert_eq!([full.push(0).status, other.push(0).status], [400, 204]);
    await_next_scrape();
    assert_eq!(rig.status()["verdict"]["text"], "samples in tenant 'full' are being lost");
    is_full.store(false, Ordering::Relaxed);
    assert_eq!(full.push(1).status, 204);
    until("it is over", || rig.status()["verdict"]["severity"] == "well");
}

#[test]
fn explain_calls_no_rejected_sample_stored() {
    for way in [Way::Direct, Way::Queued] {
        let (storage, answer) = switched_storage("too old");
        let rig = Rig::with(&storage, way, Folder::new(), "", never_lost);
        let mut pair = Server::pair(&rig, long_ago_ms());
        let explain = || rig.ctl(&["explain", r#"work{instance="i",job="j"}"#]).1;
        play(&mut pair, 0..5);
        until("it is stored", || explain().contains("stored last: a sample of 'a'"));
        answer.store(400, Ordering::Relaxed);
        pair[0].push(5);
        until("the loss is listed", || losses(&rig) == ["rejected"]);
        let said = explain();
        assert!(!said.contains("stored last") && said.contains("answers 400: too old"), "{said}");
        answer.store(0, Ordering::Relaxed);
        play(&mut pair, 6..7);
        until("the next is stored", || explain().contains("stored last: a sample of 'a'"));
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_storage_that_fails_200_groups_is_the_problem_and_keeps_its_history() {
    let (storage, answer) = switched_storage("no");
    let rig = rig_with(&storage, never_lost);
    let (mut client, start) = (rig.proxy.connect(), long_ago_ms());
    let mut push_all = |round: i64, code: u16| {
        answer.store(code, Ordering::Relaxed);
        for group in 0..200 {
            let name = format!("a&highlander_group=cluster-{group:03}");
            client.ask(&request(&name, 1, "", &scrape(&["work"], start + 1000 * round)));
        }
    };
    let await_verdict = |severity: &str, text: &str| {
        let verdict = json!({ "severity": severity, "text": text });
        until(text, || rig.status()["verdict"] == verdict);
    };
    push_all(0, 0);
    push_all(1, 503);
    await_verdict("wrong", "storage 'store' is failing");
    push_all(1, 400);
    await_verdict("missing", "storage 'store' is rejecting samples");
    assert_eq!(rig.status()["incidents"][0]["kind"], "endpoint");
    let recovered = now_ms();
    push_all(2, 0);
    await_verdict("well", "data is flowing again");
    let status = rig.status();
    assert!(storage_row(&status)["since"].as_i64() > Some(recovered - 5_000), "{status:#}");
    let said = rig.ctl(&["status"]).1;
    for past in ["storage 'store' was failing", "storage 'store' was rejecting samples"] {
        assert!(said.contains(past), "{past} in {said}");
    }
}
