//! The status tells what it has seen, and does not cry wolf.

use std::sync::atomic::Ordering;

use highlander::admin::state::AdminState;
use highlander::cli::Cli;
use highlander::election::io::state_file::StateFile;

use crate::proxy::admin::{admin, get, text, value};
use crate::proxy::evidence::*;
use crate::proxy::fan::{config, stanza};
use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::*;
use crate::support::*;

#[test]
fn a_span_that_no_replica_has_delivered_is_a_loss() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), long_ago_ms());
    let rig = rig_with(&storage, never_lost);
    let mut pair = Server::pair(&rig, start);
    play(&mut pair, 0..10);
    let mut round = 20;
    until("the span is listed", || {
        play(&mut pair, round..round + 1);
        round += 1;
        losses(&rig) == ["undelivered"]
    });
    let loss = &rig.status()["losses"][0];
    assert_eq!([&loss["from"], &loss["to"]], [start + 90_300, start + 200_000]);
}

#[test]
fn a_silence_is_withdrawn_when_its_time_is_delivered_after_all() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, soon_lost);
    // The rounds from 10 on lie in the silence, and after it.
    let mut pair = Server::pair(&rig, now_ms() - 99_000);
    play(&mut pair, 0..10);
    until("the silence is listed", || rig.status()["losses"][0]["cause"] == "silence");
    let (began, mut round) = (now_ms(), 10);
    until("it is withdrawn", || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        // A repeated round keeps the sources alive until the next one is due.
        play(&mut pair, round..round + 1);
        round = 11 + (now_ms() - began) / 10_000;
        rig.status()["losses"] == serde_json::json!([])
    });
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_silence_whose_time_never_comes_is_listed_once_as_undelivered() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, soon_lost);
    let start = now_ms() - 146_000;
    let mut pair = Server::pair(&rig, start);
    play(&mut pair, 0..10);
    until("the silence is listed", || rig.status()["losses"][0]["cause"] == "silence");
    // The gap is listed when the replicas have passed it by some rounds.
    let is_listed = (0..150).any(|_| {
        std::thread::sleep(std::time::Duration::from_secs(1));
        let round = (now_ms() - start + 4_000) / 10_000;
        play(&mut pair, round..round + 1);
        losses(&rig) == ["undelivered"]
    });
    assert!(is_listed);
    until("the silence is gone", || rig.status()["losses"][1].is_null());
}

#[test]
fn rejected_metadata_is_a_note_because_no_sample_is_lost() {
    let storage = Storage::start(|_| Verdict::refuse(400, "a help text is too long"));
    let rig = rig_with(&storage, never_lost);
    // Field 3 of a write request, with a metric's name.
    let metadata = request("a", 1, "", b"\x1a\x06\x12\x04work");
    assert_eq!(rig.proxy.connect().ask(&metadata).status, 400);
    let status = rig.status();
    assert_eq!([&status["wrong"], &status["losses"]], [&serde_json::json!([]); 2]);
    assert_eq!(status["incidents"][0]["severity"], "note", "{status:#}");
    assert!(status["incidents"][0]["text"].to_string().contains("help text"), "{status:#}");
}

#[test]
fn a_group_that_does_not_return_after_a_restart_is_missed_until_it_is_retired() {
    let (storage, folder) = (Storage::start(|_| Verdict::take()), Folder::new());
    let with_state = |cli: &mut Cli| {
        soon_lost(cli);
        cli.state = Some(folder.path().join("state").display().to_string());
    };
    let rig = rig_with(&storage, with_state);
    let (mut pair, mut round) = (Server::pair(&rig, long_ago_ms()), 0);
    let groups = rig.proxy.running.admin_state.groups.clone();
    until("its interval is known", || {
        play(&mut pair, round..round + 1);
        round += 1;
        groups.all().values().filter_map(|it| it.progress()).any(|it| it.interval_max.0 < u64::MAX)
    });
    rig.stop();
    until("it is written down", || {
        StateFile::open(&folder.path().join("state")).is_ok_and(|it| it.progress().next().is_some())
    });

    let rig = rig_with(&storage, with_state);
    rig.await_wrong(&["no replica", "highlander ctl retire"]);
    let metrics = || text(&get(&mut admin(&rig.proxy), "/metrics"));
    let silent = || value(&metrics(), r#"highlander_group_silent{tenant="",group=""}"#);
    assert_eq!(silent(), Some(1.0));
    assert_eq!(rig.ctl(&["retire"]).0, Some(0));
    until("all is well", || rig.status()["wrong"] == serde_json::json!([]));
    assert_eq!(silent(), None);
}

#[test]
fn only_a_silent_group_can_be_retired() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, never_lost);
    let mut pair = Server::pair(&rig, now_ms());
    play(&mut pair, 0..1);
    assert_eq!(rig.ctl(&["retire"]).0, Some(1));

    let rig = rig_with(&storage, soon_lost);
    play(&mut Server::pair(&rig, now_ms()), 0..1);
    await_silence(&rig);
    assert_eq!(rig.ctl(&["retire"]).0, Some(0));
    until("it is gone", || rig.status()["groups"] == serde_json::json!([]));
    assert_eq!(rig.status()["wrong"], serde_json::json!([]));
}

#[test]
fn a_retired_group_does_not_return_from_the_journal() {
    let (storage, folder) = (Storage::start(|_| Verdict::take()), Folder::new());
    let with_hold_dir = |cli: &mut Cli| {
        soon_lost(cli);
        cli.hold_dir = Some(folder.path().join("hold").display().to_string());
    };
    let rig = rig_with(&storage, with_hold_dir);
    play(&mut Server::pair(&rig, now_ms()), 0..1);
    await_silence(&rig);
    assert_eq!(rig.ctl(&["retire"]).0, Some(0));
    until("it is gone", || rig.status()["groups"] == serde_json::json!([]));
    rig.stop();

    let rig = rig_with(&storage, with_hold_dir);
    until("it is gone again", || rig.status()["groups"] == serde_json::json!([]));
    until("all is well", || rig.status()["wrong"] == serde_json::json!([]));
}

#[test]
fn a_removed_hold_directory_is_reported_and_made_again() {
    let (storage, folder) = (Storage::start(|_| Verdict::take()), Folder::new());
    let dir = folder.path().join("hold");
    let rig = rig_with(&storage, |cli| cli.hold_dir = Some(dir.display().to_string()));
    let mut pair = Server::pair(&rig, long_ago_ms());
    play(&mut pair, 0..1);
    pair.reverse();
    play(&mut pair, 1..3);
    until("it is removed", || std::fs::remove_dir_all(&dir).is_ok());
    let mut round = 3;
    until("that is reported", || {
        play(&mut pair, round..round + 1);
        round += 1;
        rig.status()["wrong"].to_string().contains("has lost files")
    });
    until("it is made again", || dir.exists());
}

#[test]
fn a_removed_queue_is_reported() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = Rig::start(&storage, Way::Queued);
    until("it is removed", || std::fs::remove_dir_all(rig.folder.path()).is_ok());
    rig.await_wrong(&["queue", "were removed"]);
}

#[test]
fn a_sender_keeps_what_a_sign_in_or_maintenance_page_has_answered_but_not_a_bare_ok() {
    let page = "<!doctype html><title>Sign in</title>";
    for (status, body, expected) in [(200, page, 503), (405, page, 503), (200, "OK", 200)] {
        let html = "Content-Type: text/html\r\n";
        let storage = Storage::start(move |_| Verdict::refuse_with(status, html, body));
        let rig = rig_with(&storage, never_lost);
        assert_eq!(Server::new(&rig, "a", 5, now_ms()).push(0).status, expected);
        if expected == 503 {
            rig.await_wrong(&[&format!("answers {status}")]);
        }
        assert!(losses(&rig).is_empty());
    }
}

#[test]
fn a_404_is_a_loss_only_if_its_sender_drops_the_request() {
    for (lines, expected) in
        [("User-Agent: vmagent\r\n", &[][..]), ("User-Agent: Prometheus/3.5.0\r\n", &["denied"])]
    {
        let (storage, status) = switched_storage("no route");
        let rig = rig_with(&storage, never_lost);
        let mut server = Server::new(&rig, "a", 5, now_ms());
        server.lines = lines;
        status.store(404, Ordering::Relaxed);
        assert_eq!(server.push(0).status, 404);
        rig.await_wrong(&["404"]);
        assert_eq!(losses(&rig), expected);
    }
}

#[test]
fn a_401_that_vmagent_waits_out_is_an_outage_in_which_nothing_is_given_up() {
    for has_healthy_storage in [false, true] {
        let ((storage, status), other) =
            (switched_storage("no"), Storage::start(|_| Verdict::take()));
        let all = [&storage, &other].map(|it| stanza(&it.endpoint, "", &[]));
        let proxy = Proxy::run(config("epoll", &all[..=usize::from(has_healthy_storage)], |cli| {
            never_lost(cli);
            cli.admin = Some("127.0.0.1:0".into());
        }));
        let rig = Rig { proxy, folder: Folder::new() };
        let mut pair = Server::pair(&rig, long_ago_ms());
        pair.iter_mut().for_each(|it| it.lines = "User-Agent: vmagent\r\n");
        play(&mut pair, 0..5);
        status.store(401, Ordering::Relaxed);
        assert_eq!(pair[0].push(5).status, 401);
        play(&mut pair[1..], 5..9);
        let AdminState { groups, ledgers, .. } = &*rig.proxy.running.admin_state;
        let group = groups.all().values().next().cloned().expect("there is one");
        until("it is an outage", || ledgers.status(&group).endpoint_health.is_outage());
        assert!(group.sources().all.iter().any(|it| it.presence().refused), "it will retry");
        status.store(0, Ordering::Relaxed);
        play(&mut pair[..1], 5..9);
        until("each round is stored", || storage.times("work").len() == 9);
        assert_eq!(losses(&rig), [""; 0]);
    }
}

#[test]
fn a_wrong_password_is_a_loss_only_for_the_promoted_source() {
    let storage = Storage::start(|_| Verdict::take());
    let hash = bcrypt::hash("old", 4).expect("a valid cost");
    let web = temp_file(&format!("basic_auth_users:\n  me: {hash}\n"));
    let rig = rig_with(&storage, |cli| {
        never_lost(cli);
        cli.web_config = Some(web.display().to_string());
    });
    let mut pair = Server::pair(&rig, now_ms());
    // These are me:old and me:new.
    let [right, wrong] = ["Authorization: Basic bWU6b2xk\r\n", "Authorization: Basic bWU6bmV3\r\n"];
    pair.iter_mut().for_each(|it| it.lines = right);
    play(&mut pair, 0..1);
    pair.iter_mut().for_each(|it| it.lines = wrong);
    assert_eq!(pair[1].push(1).status, 401);
    rig.await_wrong(&["401", "standby 'b'"]);
    assert_eq!(losses(&rig), [""; 0]);
    assert_eq!(pair[0].push(1).status, 401);
    assert_eq!(losses(&rig), ["turned_away"]);
}

#[test]
fn a_misspelt_parameter_and_an_odd_setting_are_named() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, |cli| cli.replica_labels = vec!["cluster".into()]);
    assert_eq!(Server::new(&rig, "a&highlander_gruop=eu", 5, now_ms()).push(0).status, 204);
    rig.await_wrong(&["source 'a'", "'highlander_gruop' is none of"]);
    await_note(&rig, "--replica-labels has 'cluster'");
}

#[test]
fn a_skip_is_offered_only_if_the_request_may_be_at_fault() {
    for (status, is_offered) in [(503, false), (500, true)] {
        let storage = Storage::start(move |_| Verdict::refuse(status, "no"));
        let rig = Rig::start(&storage, Way::Queued);
        Server::new(&rig, "a", 5, now_ms()).push(0);
        assert_eq!(rig.await_wrong(&["front of the queue"]).contains("ctl skip"), is_offered);
    }
}
