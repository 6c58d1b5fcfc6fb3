//! An endpoint's `write_relabel_configs` on each way to it. `tests/real/relabel.rs` checks the actions.

use std::sync::atomic::Ordering;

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
fn dropped_series_neither_end_an_outage_nor_count_as_lost() {
    let (storage, status) = switched_storage("no");
    let rig = rig_of(&[stanza(&storage.endpoint, "", &[RULES])]);
    let (mut client, at) = (rig.proxy.connect(), now_ms());
    let mut push = |names: &[&str]| client.ask(&request("a", 1, "", &scrape(names, at))).status;
    status.store(503, Ordering::Relaxed);
    assert_eq!([push(&["work", "x"]), push(&["other"])], [503, 503]);
    status.store(400, Ordering::Relaxed);
    assert_eq!([push(&["other"]), push(&["work", "x"])], [204, 400]);
    assert_eq!(rig.status()["losses"][0]["samples"], 1);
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
fn another_protocol_passes_unfiltered_with_a_note() {
    let endpoint = Endpoint::storage();
    let rig = rig_of(&[stanza(&endpoint, "", &[RULES])]);
    assert_eq!(rig.proxy.connect().ask(&push(1, b"up 1")).status, 204);
    assert_eq!(endpoint.got()[0].body, b"up 1");
    await_note(&rig, "write_relabel_configs can't filter");
}
