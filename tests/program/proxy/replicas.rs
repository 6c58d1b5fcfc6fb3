//! Replicas that differ in a label only, as those of the prometheus-operator: one URL, no names, no
//! weights.

use std::time::{Duration, Instant};

use crate::v2::RequestBuilder;
use highlander::cli::Cli;
use highlander::config::Config;
use highlander::runtime::metrics::Counter;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use highlander::wire::remote_write::write_request::digest_of;
use highlander::wire::remote_write::{encoding, snappy};

use crate::authority::Authority;
use crate::proxy::admin::{admin, get, text};
use crate::proxy::cluster;
use crate::proxy::handover::{await_hand_overs, long_ago_ms, now_ms, samples};
use crate::proxy::reload::{Rig, remote_write};
use crate::proxy::source_access::with_user;
use crate::support::*;

const PROTOCOLS: [Protocol; 2] = [Protocol::V1, Protocol::V2];

/// One sample of each of these replicas, at a time.
fn write(protocol: Protocol, replicas: &[&str], timestamp_ms: i64) -> Vec<u8> {
    write_at(protocol, replicas.iter().map(|replica| (*replica, timestamp_ms)))
}

fn write_at<'r>(protocol: Protocol, samples: impl IntoIterator<Item = (&'r str, i64)>) -> Vec<u8> {
    let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
    for (replica, timestamp_ms) in samples {
        let labels = [("__name__", "up"), ("job", "a"), ("prometheus_replica", replica)];
        let sample = [Sample { value: 1.0, timestamp_ms }];
        one.push(&labels, &sample);
        two.push(&labels, &sample);
    }
    let (message, name) = match protocol {
        Protocol::V1 => (one.finish(), "prometheus.WriteRequest"),
        Protocol::V2 => (two.finish(), "io.prometheus.write.v2.Request"),
    };
    request(&message, name)
}

fn request(message: &[u8], name: &str) -> Vec<u8> {
    let body = snappy::encode(message).expect("a small message");
    let head = format!(
        "POST /api/v1/write HTTP/1.1\r\nHost: proxy:9091\r\nContent-Length: {}\r\n\
         Content-Encoding: snappy\r\nContent-Type: application/x-protobuf;proto={name}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), &body].concat()
}

fn config(driver: &str, endpoint: &Endpoint) -> Config {
    Proxy::config(driver, endpoint.address, |cli| {
        cli.health_tick = Some("200ms".into());
        cli.health_expiry = Some("1s".into());
        cli.admin = Some("127.0.0.1:0".into());
    })
}

fn has_label(endpoint: &Endpoint) -> bool {
    endpoint.got().iter().any(|got| {
        let message = encoding::decode(&got.body, 1 << 20).expect("it can be read");
        // Version 2 keeps the symbols, which no series refers to.
        !got.head.contains("io.prometheus.write.v2") && find(&message, b"replica").is_some()
    })
}

fn times(endpoint: &Endpoint) -> Vec<i64> {
    let got = endpoint.got();
    got.iter().flat_map(|got| samples(&got.body)).map(|(time, _)| time).collect()
}

#[test]
fn a_pair_that_differs_in_its_replica_label_only_fails_over_without_a_sample_twice() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::run(config(driver, &endpoint));
        let (mut one, mut two) = (proxy.connect(), proxy.connect());
        let start = long_ago_ms();
        for scrape in 0..6 {
            let at = start + scrape * 1000;
            if scrape < 4 {
                assert_eq!(one.ask(&write(Protocol::V1, &["k8s-0"], at)).status, 204);
            }
            assert_eq!(two.ask(&write(Protocol::V1, &["k8s-1"], at + 600)).status, 204);
        }
        assert_eq!(times(&endpoint).len(), 4, "the standby is held");
        assert_eq!(status_of(&proxy)["groups"][0]["promoted"], "k8s-0", "its label names it");
        drop(one);
        await_hand_overs(&proxy, 1);
        let of_one = (0..4).map(|scrape| start + scrape * 1000);
        let of_two = (3..6).map(|scrape| start + scrape * 1000 + 600);
        assert_eq!(times(&endpoint), of_one.chain(of_two).collect::<Vec<_>>());
        assert!(!has_label(&endpoint));
    });
}

#[test]
fn an_empty_value_turns_the_default_labels_off() {
    let endpoint = Endpoint::storage();
    let config =
        Proxy::config("epoll", endpoint.address, |cli| cli.replica_labels = vec!["".into()]);
    let (proxy, request) = (Proxy::run(config), write(Protocol::V1, &["k8s-0"], long_ago_ms()));
    assert_eq!(proxy.connect().ask(&request).status, 204);
    assert!(has_label(&endpoint) && request.ends_with(&endpoint.got()[0].body));
}

#[test]
fn a_sender_without_replica_labels_has_its_samples_and_metadata_forwarded_byte_for_byte() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::run(config("epoll", &endpoint));
    let mut message = WriteRequestBuilder::new();
    let sample = Sample { value: 1.0, timestamp_ms: long_ago_ms() };
    message.push(&[("__name__", "up"), ("job", "a")], &[sample]);
    // Field 3 is the metadata of a metric, here its name alone.
    let messages = [message.finish(), b"\x1a\x04\x12\x02up".to_vec()];
    let mut connections = [proxy.connect(), proxy.connect()];
    for (index, (message, connection)) in messages.iter().zip(&mut connections).enumerate() {
        assert_eq!(connection.ask(&request(message, "prometheus.WriteRequest")).status, 204);
        assert_eq!(endpoint.got()[index].body, snappy::encode(message).expect("a small message"));
    }
    assert_eq!(status_of(&proxy)["groups"][0]["sources"].as_array().map(Vec::len), Some(1));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "takes half a minute")]
fn a_lone_sender_that_gets_a_replica_label_loses_it_from_its_first_request() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::run(Proxy::config("epoll", endpoint.address, |cli| {
        cli.hold_window = Some("1s".into());
    }));
    let mut connection = proxy.connect();
    let mut push = |labels: &[(&str, &str)]| {
        let mut message = WriteRequestBuilder::new();
        message.push(labels, &[Sample { value: 1.0, timestamp_ms: now_ms() }]);
        let request = request(&message.finish(), "prometheus.WriteRequest");
        let (path, rest) = request.split_at("POST /api/v1/write".len());
        assert_eq!(connection.ask(&[path, b"?highlander_source=a", rest].concat()).status, 204);
    };
    // Until its bodies are no longer searched in full.
    for _ in 0..33 {
        push(&[("__name__", "up"), ("job", "a")]);
        std::thread::sleep(Duration::from_secs(1));
    }
    push(&[("__name__", "up"), ("job", "a"), ("prometheus_replica", "k8s-0")]);
    assert_eq!(times(&endpoint).len(), 34);
    assert!(!has_label(&endpoint));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn shards_that_meet_at_one_ledger_from_two_cores_are_stored_once_each_without_their_label() {
    const SHARDS: usize = 6;
    const SCRAPES: i64 = 20;
    let message = |replica: Option<&str>, shard: usize, timestamp_ms: i64| {
        let mut message = WriteRequestBuilder::new();
        // The first shard's bodies go to the side reader, which has the ledger for longer.
        let long = "x".repeat(if shard == 0 { 3_000 } else { 1 });
        for name in (0..800).map(|series| format!("m{shard}_{series}")) {
            let mut labels = vec![("__name__", &name[..]), ("long", &long)];
            labels.extend(replica.map(|it| ("prometheus_replica", it)));
            message.push(&labels, &[Sample { value: 1.0, timestamp_ms }]);
        }
        message.finish()
    };
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::run(Proxy::config(driver, endpoint.address, |cli| {
            cli.replica_labels = vec!["prometheus_replica".into()];
            (cli.cores, cli.admin) = (Some("2".into()), Some("127.0.0.1:0".into()));
        }));
        let (start, mut first) = (long_ago_ms(), proxy.connect());
        assert_eq!(first.ask(&write(Protocol::V1, &["k8s-0"], start)).status, 204);
        let pushes = |shard| (0..SCRAPES).map(move |scrape| (shard, start + scrape * 1000));
        std::thread::scope(|scope| {
            for (shard, mut source) in (0..SHARDS).map(|shard| (shard, proxy.connect())) {
                scope.spawn(move || {
                    for (shard, time) in pushes(shard) {
                        let body = message(Some("k8s-0"), shard, time);
                        let answer = source.ask(&request(&body, "prometheus.WriteRequest"));
                        assert_eq!(answer.status, 204);
                    }
                });
            }
        });
        let decoded = |body: &[u8]| digest_of(&encoding::decode(body, 1 << 24).expect("a block"));
        let mut stored = Vec::from_iter(endpoint.got()[1..].iter().map(|got| decoded(&got.body)));
        let expected = (0..SHARDS).flat_map(pushes);
        let mut expected = Vec::from_iter(expected.map(|it| digest_of(&message(None, it.0, it.1))));
        stored.sort_unstable();
        expected.sort_unstable();
        assert_eq!(stored, expected);
        until("both cores show a turn", || {
            let metrics = text(&get(&mut admin(&proxy), "/metrics"));
            let turns =
                metrics.lines().filter(|it| it.starts_with("highlander_core_longest_turn_"));
            turns.filter(|it| !it.ends_with(" 0")).count() == 2
        });
    });
}

#[test]
fn a_pair_that_speaks_zstd_fails_over_through_a_queue_which_never_gets_the_label() {
    let (endpoint, folder) = (Endpoint::storage(), Folder::new());
    let queue = format!("queue: {{dir: '{}'}}", folder.path().join("queue").display());
    let lines = ["delivery: queued", queue.as_str()];
    let endpoints = remote_write(&[("a", &endpoint, "/push", &lines)]);
    let labels = "replica_labels: [prometheus_replica]\n";
    let rig = Rig::start("auto", &format!("{endpoints}{labels}"), |cli| {
        cli.health_tick = Some("200ms".into());
        cli.health_expiry = Some("1s".into());
    });
    let in_zstd = |replica: &str, timestamp_ms| {
        let mut message = WriteRequestBuilder::new();
        let labels = [("__name__", "up"), ("job", "a"), ("prometheus_replica", replica)];
        message.push(&labels, &[Sample { value: 1.0, timestamp_ms }]);
        let message = message.finish();
        let mut frame = vec![0; zstd_safe::compress_bound(message.len())];
        let bytes = zstd_safe::compress(&mut frame[..], &message, 1).expect("there is room");
        let head = format!(
            "POST /api/v1/write HTTP/1.1\r\nHost: proxy:9091\r\nContent-Length: {bytes}\r\n\
             Content-Type: application/x-protobuf\r\nContent-Encoding: zstd\r\n\r\n"
        );
        [head.as_bytes(), &frame[..bytes]].concat()
    };
    let (mut one, mut two) = (rig.proxy.connect(), rig.proxy.connect());
    let start = long_ago_ms();
    for scrape in 0..6 {
        let at = start + scrape * 1000;
        if scrape < 4 {
            assert_eq!(one.ask(&in_zstd("k8s-0", at)).status, 204);
        }
        assert_eq!(two.ask(&in_zstd("k8s-1", at + 600)).status, 204);
    }
    drop(one);
    await_hand_overs(&rig.proxy, 1);
    let of_one = (0..4).map(|scrape| start + scrape * 1000);
    let expected: Vec<i64> =
        of_one.chain((3..6).map(|scrape| start + scrape * 1000 + 600)).collect();
    until("the queue is empty", || times(&endpoint).len() >= expected.len());
    assert_eq!(times(&endpoint), expected);
    assert!(!has_label(&endpoint));
}

#[test]
fn what_a_standby_sends_again_on_another_connection_goes_out_once() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::run(config("epoll", &endpoint));
    let (mut one, mut two) = (proxy.connect(), proxy.connect());
    let start = long_ago_ms();
    assert_eq!(one.ask(&write(Protocol::V1, &["k8s-0"], start)).status, 204);
    assert_eq!(two.ask(&write(Protocol::V1, &["k8s-1"], start + 100)).status, 204);
    // The newest sample of a series never goes out twice, so there are older ones.
    let later: Vec<i64> = (2..6).map(|scrape| start + scrape * 1000).collect();
    let mut message = WriteRequestBuilder::new();
    let labels = [("__name__", "up"), ("job", "a"), ("prometheus_replica", "k8s-1")];
    let samples = later.iter().map(|time| Sample { value: 1.0, timestamp_ms: *time });
    message.push(&labels, &samples.collect::<Vec<_>>());
    let again = request(&message.finish(), "prometheus.WriteRequest");
    assert_eq!(two.ask(&again).status, 204);
    let mut other = proxy.connect();
    assert_eq!(other.ask(&again).status, 204);
    drop(one);
    await_hand_overs(&proxy, 1);
    let stored = times(&endpoint);
    assert_eq!(stored[stored.len() - 4..], later);
    assert_eq!(stored.iter().filter(|time| later.contains(time)).count(), 4, "{stored:?}");
}

/// A proxy for the user `ann` with the password `secret`.
fn asking_proxy(endpoint: &Endpoint, folder: &Authority, change: fn(&mut Cli)) -> Proxy {
    let hash = bcrypt::hash("secret", 4).expect("a hash");
    let web = folder.file("web.yml", &format!("basic_auth_users:\n  ann: {hash}\n"));
    Proxy::run(Proxy::config("auto", endpoint.address, |cli| {
        cli.replica_labels = vec!["prometheus_replica".into()];
        cli.admin = Some("127.0.0.1:0".into());
        cli.web_config = web;
        change(cli);
    }))
}

fn push_as(proxy: &Proxy, replica: &str, login: &str) -> u16 {
    proxy.connect().ask(&with_user(&write(Protocol::V1, &[replica], now_ms()), login)).status
}

fn status_of(proxy: &Proxy) -> serde_json::Value {
    serde_json::from_slice(&get(&mut admin(proxy), "/api/v1/status").body).expect("JSON")
}

#[test]
fn replicas_that_share_a_user_and_an_address_are_distinguished_by_their_label() {
    let (endpoint, folder) = (Endpoint::storage(), Authority::new());
    let proxy = asking_proxy(&endpoint, &folder, |_| {});
    assert_eq!(["k8s-0", "k8s-1"].map(|it| push_as(&proxy, it, "ann:secret")), [204; 2]);
    assert_eq!(endpoint.got().len(), 1, "the standby is held");
    assert_eq!(status_of(&proxy)["groups"][0]["promoted"], "ann@k8s-0");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_401_at_a_shared_address_is_the_lost_standbys_while_the_promoted_replica_goes_on() {
    let (endpoint, folder) = (Endpoint::storage(), Authority::new());
    let proxy = asking_proxy(&endpoint, &folder, |cli| cli.health_expiry_max = Some("5s".into()));
    // A standby is missed only if it has pushed for --health-expiry-max.
    for _ in 0..40 {
        assert_eq!(["k8s-0", "k8s-1"].map(|it| push_as(&proxy, it, "ann:secret")), [204; 2]);
        std::thread::sleep(Duration::from_millis(200));
    }
    let mut turned_away = 0;
    until("the standby is named", || {
        std::thread::sleep(Duration::from_millis(200));
        assert_eq!(push_as(&proxy, "k8s-0", "ann:secret"), 204);
        assert_eq!(push_as(&proxy, "k8s-1", "ann:old"), 401);
        turned_away += 1;
        status_of(&proxy)["incidents"].to_string().contains("standby 'ann@k8s-1' can't fill in")
    });
    let listed = status_of(&proxy)["losses"][0]["requests"].as_u64();
    assert!(listed.is_some_and(|it| it < turned_away), "{listed:?} of {turned_away}");
}

#[test]
fn metadata_alone_is_no_source_and_is_forwarded_whoever_has_used_its_connection() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::run(config("auto", &endpoint));
    // A counter of the name `up`, as a Prometheus tells it once a minute.
    let metadata = request(b"\x1a\x06\x08\x01\x12\x02up", "prometheus.WriteRequest");
    let mut one = proxy.connect();
    assert_eq!(one.ask(&metadata).status, 204);
    assert_eq!(endpoint.got().len(), 0, "nothing tells whose it is");
    let start = now_ms() - 10_000;
    assert_eq!(one.ask(&write(Protocol::V1, &["k8s-0"], start)).status, 204);
    let mut standby = proxy.connect();
    assert_eq!(standby.ask(&write(Protocol::V1, &["k8s-1"], start + 1)).status, 204);
    for mut connection in [one, standby, proxy.connect()] {
        assert_eq!(connection.ask(&metadata).status, 204);
    }
    assert_eq!(endpoint.got().len(), 1 + 3);
    let status = get(&mut admin(&proxy), "/api/v1/status");
    let status: serde_json::Value = serde_json::from_slice(&status.body).expect("JSON");
    let group = &status["groups"][0];
    let sources = group["sources"].as_array().expect("a list").len();
    assert_eq!((&group["promoted"], sources), (&"k8s-0".into(), 2));
}

#[test]
fn a_request_with_series_of_several_replicas_is_parted() {
    for protocol in PROTOCOLS {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::run(config("auto", &endpoint));
        let mut agent = proxy.connect();
        let start = long_ago_ms();
        for scrape in 0..3 {
            let both = write(protocol, &["k8s-0", "k8s-1"], start + scrape * 1000);
            let answer = agent.ask(&both);
            assert_eq!(answer.status, 204);
            let written = answer.head.contains("Samples-Written: 2\r\n");
            assert_eq!(written, protocol == Protocol::V2, "{}", answer.head);
        }
        let got = endpoint.got();
        assert_eq!(got.len(), 3, "one replica goes on");
        assert!(!has_label(&endpoint));
        if protocol == Protocol::V1 {
            assert_eq!(times(&endpoint), [0, 1000, 2000].map(|it| start + it));
        }
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn an_agent_with_both_replicas_goes_on_while_there_is_no_room_for_the_standbys() {
    let endpoint = Endpoint::storage();
    let mut config = config("auto", &endpoint);
    config.settings.hold_memory = 1 << 20;
    let proxy = Proxy::run(config);
    let mut agent = proxy.connect();
    let (mut at, deadline) = (long_ago_ms(), Instant::now() + Duration::from_secs(60));
    let (mut accepted, mut other, began) = (0, proxy.connect(), Instant::now());
    while accepted < 50 {
        // By now the standby is known to be a replica, and another one fills the memory.
        if began.elapsed() > Duration::from_secs(8) {
            other.ask(&crate::support::remote_write(
                "z",
                0,
                "prometheus.WriteRequest",
                &body(100_000),
            ));
        }
        let refused = proxy.count(Counter::HoldRefused);
        at += 100;
        // Only a source that is ahead is refused.
        let both = write_at(Protocol::V1, [("k8s-0", at), ("k8s-1", at + 30)]);
        // Until its series are known, the standby might be nobody's.
        while agent.ask(&both).status == 503 {
            assert!(Instant::now() < deadline, "its queue stands still");
            std::thread::sleep(Duration::from_millis(20));
        }
        accepted += usize::from(proxy.count(Counter::HoldRefused) == refused + 1);
        assert!(Instant::now() < deadline, "there is always room");
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut stored = times(&endpoint);
    stored.dedup();
    assert_eq!(stored.last(), Some(&at));
    assert!(stored.windows(2).all(|two| two[0] + 100 == two[1]), "{stored:?}");
}

#[test]
fn a_reload_that_names_sources_anew_makes_no_connection_a_balancers() {
    let endpoint = Endpoint::storage();
    let with = |labels: &str| {
        let endpoints = remote_write(&[("a", &endpoint, "/push", &[])]);
        format!("{endpoints}replica_labels: [{labels}]\n")
    };
    let rig = Rig::start("auto", &with("prometheus_replica, job"), |_| {});
    let mut client = rig.proxy.connect();
    let mut push =
        || assert_eq!(client.ask(&write(Protocol::V1, &["k8s-0"], now_ms())).status, 204);
    push();
    rig.reload(&with("job, prometheus_replica")).expect("it is good");
    push();
    drop(client);
    // A source behind a balancer counts as connected for good.
    let connected = || {
        let status = get(&mut admin(&rig.proxy), "/api/v1/status");
        let status: serde_json::Value = serde_json::from_slice(&status.body).expect("JSON");
        let sources = status["groups"][0]["sources"].as_array().expect("a list").clone();
        assert_eq!(sources.len(), 2, "each name is a source");
        sources.iter().any(|source| source["connected"] == true)
    };
    until("no source has a connection", || !connected());
}

/// One sample of each series, given by its name and its `prometheus_replica`, which may be empty.
fn write_series(series: &[(&str, &str)], timestamp_ms: i64) -> Vec<u8> {
    let mut message = WriteRequestBuilder::new();
    for (name, replica) in series {
        let labels = [("__name__", *name), ("job", "a"), ("prometheus_replica", *replica)];
        let labels = &labels[..if replica.is_empty() { 2 } else { 3 }];
        message.push(labels, &[Sample { value: 1.0, timestamp_ms }]);
    }
    request(&message.finish(), "prometheus.WriteRequest")
}

/// The times that are stored of the series with this name and this `prometheus_replica`.
fn times_of(endpoint: &Endpoint, name: &str, replica: &str) -> Vec<i64> {
    let mut times = Vec::new();
    for got in endpoint.got().iter() {
        let message = encoding::decode(&got.body, 1 << 20).expect("it can be read");
        let walked = highlander::wire::remote_write::v1::walk(&message, &mut |series| {
            let has = |name: &str, value: &str| {
                let found = series.labels().find(|label| label.0 == name.as_bytes());
                found.map_or(&b""[..], |label| label.1) == value.as_bytes()
            };
            if has("__name__", name) && has("prometheus_replica", replica) {
                times.extend(series.samples().map(|sample| sample.timestamp_ms));
            }
        });
        walked.expect("it is well-formed");
    }
    times
}

fn source_count(proxy: &Proxy) -> usize {
    let status = status_of(proxy);
    let groups = status["groups"].as_array().expect("a list");
    groups.iter().map(|group| group["sources"].as_array().expect("a list").len()).sum()
}

#[test]
fn an_exporters_own_replica_label_stays_and_names_no_source() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::run(config("auto", &endpoint));
    let mut pair = [("k8s-0", 0, proxy.connect()), ("k8s-1", 100, proxy.connect())];
    let start = now_ms() - 10_000;
    let rounds = [0, 1000, 2000, 3000].map(|it| start + it);
    for at in rounds {
        for (replica, offset, connection) in &mut pair {
            let mixed = [("lag", "db1"), ("lag", "db2"), ("up", *replica)];
            for series in [&mixed[..], &[("size", "db1")]] {
                assert_eq!(connection.ask(&write_series(series, at + *offset)).status, 204);
            }
        }
    }
    for (name, replica) in [("up", ""), ("lag", "db1"), ("lag", "db2"), ("size", "db1")] {
        until("each round is stored", || times_of(&endpoint, name, replica).len() >= rounds.len());
        assert_eq!(times_of(&endpoint, name, replica), rounds, "{name} {replica}");
    }
    assert!(times_of(&endpoint, "lag", "").is_empty());
    assert_eq!(source_count(&proxy), 2);
}

#[test]
fn a_new_value_without_up_is_a_replicas_only_where_a_balancer_may_share_the_connection() {
    // The last two are as haproxy 2.6 passes on Prometheus' requests, with and without `send-proxy`.
    for (opening, headers, is_replica) in [
        ("", "User-Agent: Prometheus/3.5.0\r\n", false),
        ("", "User-Agent: Prometheus/3.5.0\r\nX-Forwarded-For: 10.0.0.1\r\n", true),
        ("", "user-agent: Prometheus/3.5.0\r\n", true),
        ("PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", "user-agent: Prometheus/3.5.0\r\n", false),
    ] {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::run(Proxy::config("auto", endpoint.address, |cli| {
            cli.replica_labels = vec!["prometheus_replica".into()];
            cli.trusted_proxies.extend((!opening.is_empty()).then(|| "127.0.0.1".into()));
            cli.admin = Some("127.0.0.1:0".into());
        }));
        let (mut connection, at) = (proxy.connect(), now_ms());
        for (opening, series) in [(opening, ("up", "k8s-0")), ("", ("lag", "new"))] {
            let request = write_series(&[series], at);
            let (line, rest) = request.split_at(find(&request, b"Host:").expect("a header"));
            let request = [opening.as_bytes(), line, headers.as_bytes(), rest].concat();
            assert_eq!(connection.ask(&request).status, 204);
        }
        assert_eq!(source_count(&proxy), 1 + usize::from(is_replica), "{opening}{headers}");
        let is_labelled = || times_of(&endpoint, "lag", "new") == [at];
        until("only an exporter's label is stored", || is_labelled() != is_replica);
    }
}

#[test]
fn series_that_a_pair_federates_keep_their_origins_label_and_are_stored_once() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::run(config("auto", &endpoint));
    let mut pair = [("k8s-0", 0, proxy.connect()), ("k8s-1", 100, proxy.connect())];
    let start = now_ms() - 10_000;
    let rounds = [0, 1000, 2000, 3000].map(|it| start + it);
    for at in rounds {
        for (replica, offset, connection) in &mut pair {
            let series = [("up", *replica), ("go", *replica), ("up", "leaf-0"), ("up", "leaf-1")];
            let request = write_series(&series, at + *offset);
            // Both have one address here, so only their names make them two origins.
            let line = format!("POST /api/v1/write?highlander_source={replica}");
            let request = [line.as_bytes(), &request["POST /api/v1/write".len()..]].concat();
            assert_eq!(connection.ask(&request).status, 204);
        }
    }
    for replica in ["", "leaf-0", "leaf-1"] {
        until("each round is stored", || times_of(&endpoint, "up", replica).len() >= rounds.len());
        assert_eq!(times_of(&endpoint, "up", replica), rounds, "{replica}");
    }
    assert!(times_of(&endpoint, "up", "k8s-1").is_empty());
    until("the status names the label", || {
        let status = get(&mut admin(&proxy), "/api/v1/status");
        find(&status.body, b"label 'prometheus_replica'").is_some()
    });
}

#[test]
fn series_without_the_label_belong_to_the_sender_of_their_request_or_connection() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::run(config("auto", &endpoint));
    let mut pair = [("k8s-0", 0, proxy.connect()), ("k8s-1", 100, proxy.connect())];
    let start = now_ms() - 10_000;
    let rounds = [0, 1000, 2000, 3000].map(|it| start + it);
    for at in rounds {
        for (replica, offset, connection) in &mut pair {
            for series in [&[("target_info", ""), ("up", *replica)][..], &[("build_info", "")]] {
                assert_eq!(connection.ask(&write_series(series, at + *offset)).status, 204);
            }
        }
    }
    for name in ["up", "target_info", "build_info"] {
        until("each round is stored", || times_of(&endpoint, name, "").len() >= rounds.len());
        assert_eq!(times_of(&endpoint, name, ""), rounds, "{name}");
    }
    assert!(!has_label(&endpoint));
    assert_eq!(source_count(&proxy), 2);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_node_relays_a_labelled_pair_unread_and_reads_it_once_it_leads() {
    let (endpoint, ports) = (Endpoint::storage(), cluster::ports(2));
    let first = cluster::first_to_lead(&ports);
    let [leader, follower] = [first, 1 - first].map(|place| {
        Proxy::with("auto", endpoint.address, |cli| {
            cluster::node(&ports, place)(cli);
            cli.replica_labels = vec!["prometheus_replica".into()];
            cli.health_expiry = Some("30s".into());
            cli.admin = Some("127.0.0.1:0".into());
            // Copies would tell the follower of each source.
            cli.cluster_copies = Some("false".into());
        })
    });
    let start = now_ms() - 10_000;
    assert_eq!(cluster::ask(&leader, &write_series(&[("up", "k8s-0")], start)).status, 204);
    assert_eq!(
        cluster::ask(&follower, &write_series(&[("up", "k8s-0")], start + 1000)).status,
        204
    );
    let mut pooled = follower.connect();
    let mut push = |series: &[(&str, &str)], ms: i64| {
        assert_eq!(pooled.ask(&write_series(series, start + ms)).status, 204);
    };
    push(&[("up", "k8s-0")], 2000);
    // The follower reads all requests of a connection's first half minute.
    let first_read = Instant::now();
    while first_read.elapsed() < Duration::from_secs(32) {
        std::thread::sleep(Duration::from_secs(1));
        push(&[("load", "k8s-0")], first_read.elapsed().as_millis() as i64);
    }
    push(&[("up", "k8s-1")], 2100);
    push(&[("up", "k8s-0"), ("lag", "db1")], 3000);
    assert_eq!([&leader, &follower].map(source_count), [2, 1]);
    leader.running.stop();
    push(&[("up", "k8s-0")], 4000);
    until("each round is stored", || times_of(&endpoint, "up", "").len() >= 5);
    assert_eq!(times_of(&endpoint, "up", ""), [0, 1000, 2000, 3000, 4000].map(|it| start + it));
    assert_eq!(times_of(&endpoint, "lag", "db1"), [start + 3000]);
    assert_eq!(times(&endpoint).len(), 6 + times_of(&endpoint, "load", "").len());
}
