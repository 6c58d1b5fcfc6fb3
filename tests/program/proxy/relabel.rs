//! An endpoint's `write_relabel_configs` on each way to it. `tests/real/relabel.rs` checks the actions.

use std::sync::atomic::Ordering;

use highlander::base::time::Millis;
use highlander::wire::remote_write::protocol::Protocol;

use crate::proxy::admin::{admin, get, text, value};
use crate::proxy::evidence::*;
use crate::proxy::fan::{config, stanza};
use crate::proxy::handover::{long_ago_ms, now_ms, write};
use crate::proxy::reload;
use crate::proxy::storage::*;
use crate::support::*;

const RULES: &str = "write_relabel_configs: [{source_labels: [__name__], regex: work, action: keep}, \
    {source_labels: [__name__], target_label: __name__, replacement: '${1}_paid'}]";

pub fn rig_of(stanzas: &[String]) -> Rig {
    let config = config("epoll", stanzas, |cli| {
        never_lost(cli);
        cli.admin = Some("127.0.0.1:0".into());
    });
    Rig { proxy: Proxy::run(config), folder: Folder::new() }
}

fn dropped(proxy: &Proxy) -> Option<f64> {
    value(
        &text(&get(&mut admin(proxy), "/metrics")),
        r#"highlander_endpoint_relabel_dropped_samples_total{endpoint="paid"}"#,
    )
}

#[test]
fn each_endpoint_gets_its_own_part_of_forwarded_and_filled_scrapes() {
    let ([own, paid, queued], folder) =
        ([(); 3].map(|()| Storage::start(|_| Verdict::take())), Folder::new());
    let queue = format!("queue: {{dir: '{}'}}", folder.path().display());
    let rig = rig_of(&[
        stanza(&own.endpoint, "", &[]),
        stanza(&paid.endpoint, "", &["name: paid", RULES]),
        stanza(&queued.endpoint, "", &["delivery: queued", &queue, RULES]),
    ]);
    let mut pair = Server::pair(&rig, long_ago_ms());
    play(&mut pair, 0..5);
    play(&mut pair[1..], 5..6);
    play(&mut pair, 6..10);
    until("all is stored", || [&own, &paid, &queued].map(|it| it.points().len()) == [20, 10, 10]);
    assert_eq!(
        [paid.times("work_paid"), queued.times("work_paid")],
        [own.times("work"), own.times("work")]
    );
    until("each up is counted", || dropped(&rig.proxy) == Some(10.0));
    until("the count does not call them stored", || {
        rig.status().to_string().contains("20 stored, queued or dropped by write_relabel_configs")
    });
    assert_eq!(losses(&rig), [""; 0]);
}

#[test]
fn a_request_of_which_nothing_is_left_is_acknowledged_whole_and_not_sent() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_of(&[stanza(&storage.endpoint, "", &[RULES])]);
    let answer = rig.proxy.connect().ask(&write("a", 1, Protocol::V2, now_ms(), 1.0));
    assert!(answer.status == 204 && answer.head.contains("Samples-Written: 3"), "{answer:?}");
    assert_eq!(rig.proxy.connect().ask(&request("a", 1, "", b"\x0a\xff")).status, 400);
    assert_eq!(storage.requests(), 0);
}

#[test]
fn dropped_series_are_acknowledged_in_an_outage_and_never_count_as_lost() {
    let (storage, status) = switched_storage("no");
    let rig = rig_of(&[stanza(&storage.endpoint, "", &[RULES])]);
    let (mut client, at) = (rig.proxy.connect(), now_ms());
    let mut push = |names: &[&str]| client.ask(&request("a", 1, "", &scrape(names, at))).status;
    status.store(503, Ordering::Relaxed);
    assert_eq!(([push(&["work", "x"]), push(&["other"])], storage.requests()), ([503, 204], 1));
    let has_answered = || {
        let upstreams = rig.proxy.running.admin_state.upstreams.load();
        upstreams.endpoints.iter().any(|it| it.history.waiting.is_answered_since(Millis(0)))
    };
    assert!(!has_answered(), "an unsent request does not end the outage");
    status.store(400, Ordering::Relaxed);
    assert_eq!([push(&["other"]), push(&["work", "x"])], [204, 400]);
    assert!(has_answered());
    assert_eq!(rig.status()["losses"][0]["samples"], 1);
}

#[test]
fn the_timeline_shows_a_replica_as_stored_only_once_a_storage_has_taken_its_samples() {
    // A lone replica is forwarded unread, and a pair goes through the ledger.
    for replicas in [&[("a", 5)][..], &[("a", 5), ("b", 1)]] {
        let storage = Storage::start(|_| Verdict::take());
        let (rig, start) = (rig_of(&[stanza(&storage.endpoint, "", &[RULES])]), long_ago_ms());
        let mut times = (start..).step_by(10_000);
        let mut cells_after = |series: &str| {
            let body = scrape(&[series], times.next().expect("it is endless"));
            for (name, weight) in replicas {
                assert_eq!(rig.proxy.connect().ask(&request(name, *weight, "", &body)).status, 204);
            }
            let cells = &rig.status()["groups"][0]["last_hour"]["sources"][0]["cells"];
            cells.as_str().unwrap_or_default().trim().to_owned()
        };
        // The ledger reports once a second.
        for _ in 0..15 {
            assert!(!cells_after("other").contains('='), "{replicas:?}");
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        until("it is shown as sent", || cells_after("other").ends_with('.'));
        until("it is shown as stored", || cells_after("work").ends_with('='));
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_fill_outlasts_a_rate_limit_although_filtered_requests_succeed_meanwhile() {
    let ((storage, status), start) = (switched_storage("rate limit"), long_ago_ms());
    let rig = rig_of(&[stanza(&storage.endpoint, "", &[RULES])]);
    let mut pair = Server::pair(&rig, start);
    play(&mut pair, 0..5);
    play(&mut pair[1..], 5..7);
    status.store(429, Ordering::Relaxed);
    play(&mut pair[..1], 6..7);
    // The ledger gives up a fill after 7 s in which other requests are stored.
    for noise in 0..45 {
        let filtered = request("a", 5, "", &scrape(&[format!("noise{noise}")], start + 60_000));
        assert_eq!(rig.proxy.connect().ask(&filtered).status, 204);
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    status.store(0, Ordering::Relaxed);
    until("the limit has passed", || storage.times("work_paid").contains(&(start + 60_000)));
    assert_eq!((storage.times("work_paid").len(), losses(&rig).len()), (7, 0));
}

#[test]
fn a_start_ignores_a_rule_that_keeps_one_replica_by_its_label_and_a_reload_refuses_it() {
    let storage = Storage::start(|_| Verdict::take());
    let rule = "write_relabel_configs: [{source_labels: [replica], regex: a, action: keep}]";
    let file = format!(
        "replica_labels: [replica]\nremote_write:\n{}",
        stanza(&storage.endpoint, "", &[rule])
    );
    let rig = reload::Rig::start("epoll", &file, never_lost);
    let work = series(&[("__name__", "up"), ("replica", "a")], 1);
    assert_eq!(rig.proxy.connect().ask(&request("", 0, "", &work)).status, 204);
    assert_eq!(storage.times("up"), [1]);
    assert!(rig.proxy.running.admin_state.odd_settings.load()[0].contains("is ignored"));
    assert!(rig.reload(&file).is_err_and(|it| it[0].contains("would drop every series")));
}

#[test]
fn rules_that_overgrow_a_series_are_named_and_its_sender_keeps_the_request() {
    let storage = Storage::start(|_| Verdict::take());
    let rule = "{source_labels: [__name__], target_label: __name__, replacement: '$1$1'},";
    let rules = format!("write_relabel_configs: [{}]", rule.repeat(40));
    let rig = rig_of(&[stanza(&storage.endpoint, "", &[&rules])]);
    let answer = rig.proxy.connect().ask(&request("a", 1, "", &scrape(&["work"], now_ms())));
    assert_eq!((answer.status, storage.requests()), (503, 0));
    rig.await_wrong(&["write_relabel_configs[14]", "too large"]);
}

#[test]
fn a_reload_changes_the_rules_also_for_a_source_that_is_forwarded_unread() {
    let storage = Storage::start(|_| Verdict::take());
    let file = |lines: &[&str]| {
        format!("merge: off\nremote_write:\n{}", stanza(&storage.endpoint, "", lines))
    };
    let rig = reload::Rig::start("epoll", &file(&["name: paid"]), never_lost);
    let mut client = rig.proxy.connect();
    for (at, lines) in [(1, &["name: paid"][..]), (2, &["name: paid", RULES]), (3, &["name: paid"])]
    {
        rig.reload(&file(lines)).expect("the file is good");
        assert_eq!(client.ask(&request("a", 1, "", &scrape(&["work", "up"], at))).status, 204);
    }
    assert_eq!([storage.times("up"), storage.times("work_paid")], [vec![1, 3], vec![2]]);
    assert_eq!(dropped(&rig.proxy), Some(1.0));
}

#[test]
fn another_protocol_gets_415_and_does_not_pass_the_rules_by() {
    let endpoint = Endpoint::storage();
    let rig = rig_of(&[stanza(&endpoint, "", &[RULES])]);
    let answer = rig.proxy.connect().ask(&push(1, b"up 1"));
    assert!(answer.status == 415 && find(&answer.body, b"write_relabel_configs").is_some());
    assert!(endpoint.got().is_empty());
}
