//! Endpoints with a queue: the answer to the source, and the requests that lie in the queue after
//! the shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use highlander::cli::Cli;
use highlander::config::Config;
use highlander::config::queue::{Delivery, OnFull, OnRemoved, QueueSetting, Sync};
use highlander::queue::format::Salt;
use highlander::queue::io::handle;
use highlander::queue::settings::StoreSettings;
use highlander::runtime::metrics::Counter;
use highlander::server::{self, StartError};
use highlander::wire::remote_write::protocol::Protocol;

use crate::proxy::fan::*;
use crate::proxy::handover::{await_hand_overs, long_ago_ms, now_ms, samples, stored, write};
use crate::support::*;

/// A folder for queues.
impl Folder {
    fn setting(&self, place: usize) -> QueueSetting {
        QueueSetting {
            dir: self.path().join(place.to_string()),
            bytes_max: 100 << 20,
            sync: Sync::Always,
            in_flight_max: 1,
            backoff_min: highlander::base::time::Millis(30),
            backoff_max: highlander::base::time::Millis(5000),
            on_full: OnFull::Refuse,
            on_removed: OnRemoved::Keep,
        }
    }

    /// Heads and bodies in the queue of the endpoint at this place.
    fn records(&self, place: usize) -> Vec<(String, Vec<u8>)> {
        let setting = StoreSettings { in_flight_max: 10_000, ..StoreSettings::default() };
        let dir = self.path().join(place.to_string());
        let running = handle::RunningQueue::start(&dir, setting, Salt(1), Arc::new(|| {}));
        let running = running.expect("nobody else has it");
        let mut records = Vec::new();
        for _ in 0..running.queue.depth().records() {
            let entry = running.outputs.requests.recv_timeout(PATIENCE).expect("it is read");
            let (bytes, range) = entry.request.bytes();
            let head = &bytes[range.start..range.end - entry.request.body().len()];
            let head = String::from_utf8(head.to_vec()).expect("heads in tests are text");
            records.push((head, entry.request.body().to_vec()));
        }
        running.stop();
        records
    }

    fn bodies(&self, place: usize) -> Vec<Vec<u8>> {
        self.records(place).into_iter().map(|(_, body)| unpacked(body)).collect()
    }
}

/// A configuration in which the endpoints at these places have a queue.
fn queued(
    driver: &str,
    endpoints: &[&Endpoint],
    folder: &Folder,
    places: &[usize],
    change: impl FnOnce(&mut Cli),
) -> Config {
    let name = |place| format!("name: number {place}");
    let endpoints = endpoints.iter().enumerate();
    let stanzas: Vec<String> =
        endpoints.map(|(place, it)| stanza(it, "/own", &[&name(place)])).collect();
    let mut config = config(driver, &stanzas, change);
    for place in places {
        config.endpoints[*place].delivery = Delivery::Queued(folder.setting(*place));
    }
    config
}

#[test]
fn requests_queued_for_all_endpoints_are_accepted_and_there_after_the_shutdown() {
    on_each_driver(|driver| {
        let (folder, nowhere) = (Folder::new(), Endpoint::nowhere());
        let config = queued(driver, &[&nowhere, &nowhere], &folder, &[0, 1], |cli| {
            cli.instance_id = Some("instance".into());
        });
        let mut sent = Vec::new();
        for start in 0..2_u8 {
            let proxy = Proxy::run(config.clone());
            let mut client = proxy.connect();
            for number in 0..10_u8 {
                let body = [&[start, number][..], &body(usize::from(number) * 9000)].concat();
                let answer = client.ask(&packed(&body));
                assert_eq!(answer.undated(), "HTTP/1.1 204 No Content\r\n\r\n");
                sent.push(in_block(&body));
            }
            assert_eq!(proxy.count(Counter::QueueStored), 20);
            assert_eq!(proxy.count(Counter::Forwarded), 10);
            proxy.running.stop();
        }
        for place in [0, 1] {
            let records = folder.records(place);
            assert!(records.iter().map(|(_, body)| body).eq(&sent), "in this order");
            for (head, body) in records {
                let length = format!("\r\nContent-Length: {}\r\n", body.len());
                assert!(head.starts_with("POST /api/v1/write HTTP/1.1\r\n"), "{head}");
                assert!(head.contains(&length), "{head}");
                assert!(!head.contains("instance") && !head.contains("/own"), "{head}");
            }
        }
    });
}

#[test]
fn version_2_gets_the_written_counts_and_what_is_no_remote_write_is_not_queued() {
    on_each_driver(|driver| {
        let (folder, nowhere) = (Folder::new(), Endpoint::nowhere());
        let proxy = Proxy::run(queued(driver, &[&nowhere], &folder, &[0], |_| {}));
        let mut client = proxy.connect();
        let answer = client.ask(&write("a", 5, Protocol::V2, now_ms(), 1.0));
        assert_eq!(answer.status, 204);
        for line in
            ["Samples-Written: 3\r\n", "Histograms-Written: 0\r\n", "Exemplars-Written: 0\r\n"]
        {
            assert!(
                answer.head.contains(&format!("X-Prometheus-Remote-Write-{line}")),
                "{answer:?}"
            );
        }
        for _ in 0..2 {
            assert_eq!(client.ask(&no_write(&body(100_000))).status, 415);
        }
        assert_eq!(client.ask(&packed(b"last")).status, 204);
        proxy.running.stop();
        assert_eq!(folder.records(0).len(), 2);
    });
}

#[test]
fn a_body_that_is_not_snappy_gets_400_and_is_not_queued() {
    for merge in ["series", "off"] {
        let (folder, nowhere) = (Folder::new(), Endpoint::nowhere());
        let change = |cli: &mut Cli| cli.merge = Some(merge.into());
        let proxy = Proxy::run(queued("auto", &[&nowhere], &folder, &[0], change));
        let (mut client, cut) = (proxy.connect(), &in_block(b"cut short")[..20]);
        for body in [&b"not snappy"[..], b"\xff\xff\xff\xff\x07", b"\x28\xb5\x2f\xfdzstd", cut] {
            assert_eq!(client.ask(&opaque(body)).status, 400, "{merge}: {body:?}");
        }
        assert_eq!(client.ask(&packed(b"whole")).status, 204);
        proxy.running.stop();
        assert_eq!(folder.bodies(0), [b"whole"]);
    }
}

#[test]
fn a_queued_request_is_not_stored_again_while_another_endpoint_fails() {
    static STATUS: AtomicUsize = AtomicUsize::new(503);
    on_each_driver(|driver| {
        STATUS.store(503, Ordering::Relaxed);
        let (folder, direct, nowhere) = (Folder::new(), saying(&STATUS), Endpoint::nowhere());
        let proxy = Proxy::run(queued(driver, &[&direct, &nowhere], &folder, &[1], |_| {}));
        let mut client = proxy.connect();
        for _ in 0..20 {
            assert_eq!(client.ask(&packed(b"again")).status, 503);
        }
        assert_eq!(proxy.count(Counter::QueueStored), 1);
        assert_eq!(proxy.count(Counter::QueueDuplicates), 19);
        STATUS.store(204, Ordering::Relaxed);
        assert_eq!(client.ask(&packed(b"again")).status, 204);
        // An acknowledged body may come once more, such as metadata.
        assert_eq!(client.ask(&packed(b"other")).status, 204);
        assert_eq!(client.ask(&packed(b"again")).status, 204);
        proxy.running.stop();
        assert_eq!(folder.bodies(1), [b"again", b"other", b"again"]);
        assert_eq!(bodies(&direct).len(), 23);
    });
}

/// A balancer may give each try a number of its own. If that made another request of it, each try
/// would be queued anew.
#[test]
fn a_request_that_a_balancer_numbers_anew_at_each_try_is_recognised() {
    on_each_driver(|driver| {
        let (folder, direct, nowhere) = (Folder::new(), always(503), Endpoint::nowhere());
        let proxy = Proxy::run(queued(driver, &[&direct, &nowhere], &folder, &[1], |_| {}));
        let mut client = proxy.connect();
        for number in 0..20 {
            let request = with_line(&packed(b"again"), &format!("X-Request-Id: {number}"));
            assert_eq!(client.ask(&request).status, 503);
        }
        for tenant in 0..2 {
            let request = with_line(&packed(b"again"), &format!("THANOS-TENANT: {tenant}"));
            assert_eq!(client.ask(&request).status, 503);
        }
        assert_eq!(proxy.count(Counter::QueueStored), 3);
        assert_eq!(proxy.count(Counter::QueueDuplicates), 19);
        proxy.running.stop();
        assert_eq!(folder.records(1).len(), 3);
    });
}

/// Adds a line to the head of a request.
fn with_line(request: &[u8], line: &str) -> Vec<u8> {
    let at = find(request, b"Content-Encoding").expect("each has it");
    [&request[..at], line.as_bytes(), b"\r\n", &request[at..]].concat()
}

#[test]
fn a_full_queue_is_a_503_and_the_other_endpoints_get_the_request() {
    on_each_driver(|driver| {
        let (folder, direct, nowhere) = (Folder::new(), always(200), Endpoint::nowhere());
        let mut config = queued(driver, &[&direct, &nowhere], &folder, &[1], |_| {});
        let small = QueueSetting { bytes_max: 100_000, ..folder.setting(1) };
        config.endpoints[1].delivery = Delivery::Queued(small);
        let proxy = Proxy::run(config);
        let mut client = proxy.connect();
        let answers: Vec<Answer> = (0..20_u8)
            .map(|number| client.ask(&packed(&[&[number], &body(9000)[..]].concat())))
            .collect();
        let taken = answers.iter().filter(|answer| answer.status == 200).count();
        assert!((5..12).contains(&taken), "{taken}");
        for answer in answers.iter().skip(taken) {
            assert_eq!(answer.status, 503);
            assert!(answer.head.contains("Retry-After: "), "{answer:?}");
        }
        assert_eq!(proxy.count(Counter::QueueRefused), 20 - taken as u64);
        assert_eq!(bodies(&direct).len(), 20);
        proxy.running.stop();
        assert_eq!(folder.records(1).len(), taken);
    });
}

#[test]
fn a_tenant_that_fills_a_queue_is_refused_while_its_neighbour_has_room() {
    let (folder, nowhere) = (Folder::new(), Endpoint::nowhere());
    let mut config = queued("epoll", &[&nowhere], &folder, &[0], |_| {});
    config.endpoints[0].delivery =
        Delivery::Queued(QueueSetting { bytes_max: 500_000, ..folder.setting(0) });
    let proxy = Proxy::run(config);
    let mut clients = [proxy.connect(), proxy.connect()];
    let mut push = |tenant: usize, number: u8| {
        let request = packed(&[&[number], &body(9000)[..]].concat());
        clients[tenant].ask(&with_line(&request, &format!("X-Scope-OrgID: {tenant}"))).status
    };
    assert_eq!(push(0, 0), 204);
    let refused = (0..100).find(|it| push(1, *it) == 503);
    assert!(refused > Some(40), "{refused:?}");
    assert_eq!([push(0, 1), push(0, 2), push(1, 100)], [204, 204, 503]);
}

#[test]
fn many_connections_wait_for_one_sync() {
    on_each_driver(|driver| {
        let (folder, nowhere) = (Folder::new(), Endpoint::nowhere());
        let proxy = Proxy::run(queued(driver, &[&nowhere, &nowhere], &folder, &[0, 1], |_| {}));
        std::thread::scope(|scope| {
            for shard in 0..30_u8 {
                let proxy = &proxy;
                scope.spawn(move || {
                    let mut client = proxy.connect();
                    for number in 0..20_u8 {
                        let answer = client.ask(&packed(&[shard, number, 0, 0]));
                        assert_eq!(answer.status, 204);
                    }
                });
            }
        });
        proxy.running.stop();
        for place in [0, 1] {
            let all = folder.bodies(place);
            assert_eq!(all.len(), 600);
            for shard in 0..30 {
                let of_shard = all.iter().filter(|body| body[0] == shard).map(|body| body[1]);
                assert!(of_shard.eq(0..20), "each shard in its order");
            }
        }
    });
}

#[test]
fn a_hand_over_goes_through_the_queue_and_queues_nothing_twice() {
    static STATUS: AtomicUsize = AtomicUsize::new(204);
    on_each_driver(|driver| {
        STATUS.store(204, Ordering::Relaxed);
        let (folder, direct, nowhere) = (Folder::new(), saying(&STATUS), Endpoint::nowhere());
        let proxy = Proxy::run(queued(driver, &[&direct, &nowhere], &folder, &[1], quick));
        let (mut b, start) = leave_in_doubt(&proxy, &STATUS);
        until("it is tried again", || proxy.count(Counter::QueueDuplicates) > 2);
        STATUS.store(204, Ordering::Relaxed);
        await_hand_overs(&proxy, 1);
        assert_eq!(b.ask(&write("b", 1, Protocol::V1, start + 6600, 2.0)).status, 204);
        proxy.running.stop();
        let expected = after_doubt(start);
        let queued: Vec<_> = folder.bodies(1).iter().flat_map(|body| samples(body)).collect();
        assert_eq!(queued, expected);
        let mut direct = stored(&direct);
        direct.dedup();
        assert_eq!(direct, expected);
    });
}

#[test]
fn a_queue_in_use_by_another_process_is_refused() {
    let (folder, nowhere) = (Folder::new(), Endpoint::nowhere());
    let config = queued("epoll", &[&nowhere], &folder, &[0], |_| {});
    let first = Proxy::run(config.clone());
    let error = server::start(config.clone()).err().expect("it has a lock");
    assert!(matches!(error, StartError::Queue(..)), "{error}");
    assert!(error.to_string().ends_with("another Highlander process is using it"), "{error}");
    first.running.stop();
    Proxy::run(config).running.stop();
}

#[test]
fn a_busy_core_still_ticks_its_ledgers() {
    on_each_driver(|driver| {
        let (folder, nowhere) = (Folder::new(), Endpoint::nowhere());
        let brief = |cli: &mut highlander::cli::Cli| cli.hold_window = Some("1s".into());
        let proxy = Proxy::run(queued(driver, &[&nowhere], &folder, &[0], brief));
        let mut client = proxy.connect();
        let deadline = Instant::now() + PATIENCE;
        let mut number = 0_u64;
        while proxy.count(Counter::DeliveredDropped) == 0 {
            assert!(Instant::now() < deadline, "the lone source is read for ever");
            // The queue reports each of these requests as stored.
            let answer = client.ask(&packed(&number.to_le_bytes()));
            assert_eq!(answer.status, 204);
            number += 1;
        }
    });
}

/// The refusal is certain: a hand-over would try a doubtful request for ever.
#[test]
fn a_request_too_large_for_a_queue_does_not_stop_a_hand_over() {
    on_each_driver(|driver| {
        let (folder, direct, nowhere) = (Folder::new(), always(204), Endpoint::nowhere());
        let mut config = queued(driver, &[&direct, &nowhere], &folder, &[1], quick);
        // The configuration does not allow such a small queue.
        let small = QueueSetting { bytes_max: 30_000, ..folder.setting(1) };
        config.endpoints[1].delivery = Delivery::Queued(small);
        let proxy = Proxy::run(config);
        let (mut a, mut b) = (proxy.connect(), proxy.connect());
        assert_eq!(a.ask(&write("a", 5, Protocol::V1, long_ago_ms(), 1.0)).status, 204);
        let large = remote_write("b", 1, "prometheus.WriteRequest", &in_block(&body(40_000)));
        assert_eq!(b.ask(&large).status, 204, "it is kept for a hand-over");
        let large = remote_write("a", 5, "prometheus.WriteRequest", &in_block(&body(40_001)));
        let answer = a.ask(&large);
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(answer.status == 413 && text.contains("whole queue of an endpoint"), "{text}");
        drop(a);
        until("the other is promoted", || proxy.promotions() == 2);
        await_hand_overs(&proxy, 1);
        assert_eq!(b.ask(&write("b", 1, Protocol::V1, now_ms(), 2.0)).status, 204);
        proxy.running.stop();
    });
}
