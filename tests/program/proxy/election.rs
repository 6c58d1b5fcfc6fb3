//! The promoted source, seen from outside: only its bodies reach the endpoint.

use std::time::Duration;

use highlander::runtime::metrics::Counter;

use crate::proxy::arrival::elect_all;
use crate::support::*;

fn bodies(endpoint: &Endpoint) -> Vec<String> {
    endpoint.got().iter().map(|got| String::from_utf8_lossy(&got.body).into_owned()).collect()
}

#[test]
fn only_the_promoted_sources_data_goes_out_and_the_heavier_one_takes_over() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::start(driver, endpoint.address);
        let (mut light, mut heavy) = (proxy.connect(), proxy.connect());
        assert_eq!(light.ask(&push(10, b"light 1")).status, 204);
        assert_eq!(light.ask(&push(10, b"light 2")).status, 204);
        assert_eq!(heavy.ask(&push(50, b"heavy 1")).status, 204);
        let taken = light.ask(&push(10, b"light 3"));
        assert_eq!(taken.undated(), "HTTP/1.1 204 No Content\r\n\r\n");
        assert_eq!(heavy.ask(&push(50, b"heavy 2")).status, 204);
        assert_eq!(light.ask(&push(10, &body(1_000_000))).status, 204);
        assert_eq!(light.ask(&push(10, b"light 4")).status, 204);
        assert_eq!(bodies(&endpoint), ["light 1", "light 2", "heavy 1", "heavy 2"]);
        assert_eq!(proxy.count(Counter::Standby), 3);
        assert_eq!(proxy.count(Counter::Forwarded), 4);
        assert_eq!(proxy.promotions(), 2);
    });
}

#[test]
fn of_two_tenants_behind_one_url_each_is_stored() {
    for (target, lines) in [
        ("/w", ["X-Scope-OrgID: 1", "X-Scope-OrgID: 2"]),
        ("/w", ["THANOS-TENANT: 1", "THANOS-TENANT: 2"]),
        ("/w", ["AccountID: 1\r\nProjectID: 1", "AccountID: 1"]),
        ("/w", ["Team: 1", "Team: 2"]),
        ("/insert/N/prometheus/api/v1/write", ["A: 1", "A: 1"]),
    ] {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with("auto", endpoint.address, |cli| {
            cli.tenant_headers = vec!["team".into()];
        });
        for (place, line) in lines.iter().enumerate() {
            let target = target.replace('N', &(place + 1).to_string());
            let request = format!(
                "POST {target}?highlander_source={place} HTTP/1.1\r\nHost: a\r\n{line}\r\n\
                 Content-Length: 1\r\n\r\n{place}"
            );
            assert_eq!(proxy.connect().ask(request.as_bytes()).status, 204, "{line}");
        }
        assert_eq!(bodies(&endpoint), ["0", "1"], "{target} {lines:?}");
    }
}

#[test]
fn a_prometheus_with_fifty_shards_is_one_source() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::start(driver, endpoint.address);
        let mut shards: Vec<Client> = (0..50).map(|_| proxy.connect()).collect();
        for round in 0..3 {
            for shard in &mut shards {
                assert_eq!(shard.ask(&push(5, format!("{round}").as_bytes())).status, 204);
            }
        }
        assert_eq!(endpoint.got().len(), 150);
        assert_eq!(proxy.promotions(), 1);
    });
}

#[test]
fn with_identity_by_connection_one_connection_is_one_source() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, |cli| {
            cli.source_identity = Some("connection".into());
        });
        let (mut first, mut second) = (proxy.connect(), proxy.connect());
        for _ in 0..3 {
            first.ask(&push(5, b"first"));
            second.ask(&push(5, b"second"));
        }
        assert_eq!(bodies(&endpoint), ["first", "first", "first"]);
    });
}

#[test]
fn sources_are_distinguished_by_name_and_each_group_promotes_its_own() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, elect_all);
        let mut client = proxy.connect();
        let mut say = |query: &str, tenant: &str, text: &str| {
            let request = format!(
                "POST /w?{query} HTTP/1.1\r\nHost: a\r\n{tenant}Content-Length: {}\r\n\r\n{text}",
                text.len()
            );
            let answer = client.ask(request.as_bytes());
            assert_eq!(answer.status, 204, "{request}: {answer:?}");
        };
        // All requests come over one connection: the parameters identify the source.
        say("highlander_source=a", "", "a");
        say("highlander_source=b", "", "b is standby");
        say("highlander_source=b&highlander_group=g", "", "b leads g");
        say("highlander_source=a&highlander_group=g", "", "a is standby in g");
        say("highlander_source=b", "X-Scope-OrgID: t\r\n", "b leads t");
        say("highlander_source=a", "X-Scope-OrgID: t\r\n", "a is standby in t");
        say("highlander_source=%61", "", "a again");
        assert_eq!(bodies(&endpoint), ["a", "b leads g", "b leads t", "a again"]);
        assert!(endpoint.got().iter().all(|got| got.head.starts_with("POST /w HTTP/1.1\r\n")));
    });
}

#[test]
fn a_weight_that_is_no_number_counts_as_zero_and_is_counted() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::start(driver, endpoint.address);
        let mut odd = proxy.connect();
        odd.ask(
            b"POST /w?highlander_weight=heavy HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nodd",
        );
        assert_eq!(proxy.count(Counter::WeightsUnreadable), 1);
        proxy.connect().ask(&push(1, b"one"));
        assert_eq!(bodies(&endpoint), ["odd", "one"]);
    });
}

#[test]
fn half_a_request_promotes_no_source() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::start(driver, endpoint.address);
        let mut good = proxy.connect();
        good.ask(&push(10, b"good 1"));
        let mut heavy = proxy.connect();
        let request = push(99, b"heavy");
        heavy.send(&request[..request.len() - 1]);
        assert_eq!(good.ask(&push(10, b"good 2")).status, 204);
        heavy.send(&request[request.len() - 1..]);
        assert_eq!(heavy.answer().status, 204);
        assert_eq!(bodies(&endpoint), ["good 1", "good 2", "heavy"]);
    });
}

#[test]
fn a_lost_source_is_replaced_by_the_live_standby_of_highest_weight_without_waiting_for_its_push() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, |cli| {
            cli.health_tick = Some("100ms".into());
            cli.health_expiry = Some("500ms".into());
        });
        let mut promoted = proxy.connect();
        let (mut light, mut heavy) = (proxy.connect(), proxy.connect());
        promoted.ask(&push(50, b"promoted"));
        light.ask(&push(1, b"-"));
        heavy.ask(&push(9, b"-"));
        drop(promoted);
        until("the promoted source changes", || proxy.promotions() == 2);
        // The light source pushes first, and is still only a standby.
        light.ask(&push(1, b"light"));
        heavy.ask(&push(9, b"heavy"));
        assert_eq!(bodies(&endpoint), ["promoted", "heavy"]);
    });
}

#[test]
fn an_idle_source_with_an_open_connection_is_not_lost() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, |cli| {
            cli.health_tick = Some("50ms".into());
            cli.health_expiry = Some("200ms".into());
        });
        let (mut promoted, mut standby) = (proxy.connect(), proxy.connect());
        promoted.ask(&push(50, b"promoted"));
        let start = std::time::Instant::now();
        while start.elapsed() < std::time::Duration::from_millis(1500) {
            standby.ask(&push(1, b"standby"));
        }
        promoted.ask(&push(50, b"promoted"));
        assert_eq!(bodies(&endpoint), ["promoted", "promoted"]);
    });
}

#[test]
fn idle_is_not_dead_where_a_balancer_sends_for_two_sources_on_one_connection() {
    on_each_driver(|driver| {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with(driver, endpoint.address, |cli| {
            cli.health_tick = Some("100ms".into());
            cli.health_expiry = Some("500ms".into());
        });
        let mut balancer = proxy.connect();
        for _ in 0..3 {
            for weight in [50, 10] {
                assert_eq!(balancer.ask(&push(weight, b"scrape")).status, 204);
            }
            std::thread::sleep(Duration::from_secs(1));
        }
        assert_eq!(endpoint.got().len(), 3);
        assert_eq!(proxy.promotions(), 1);
    });
}

#[test]
fn a_source_behind_a_proxy_that_closes_each_connection_keeps_its_place() {
    let request = |weight: u64, version: &str, body: &str| {
        let (close, length) =
            (if version == "1.1" { "Connection: close\r\n" } else { "" }, body.len());
        format!(
            "POST /w?highlander_weight={weight} HTTP/{version}\r\nHost: a\r\n{close}\
             Content-Length: {length}\r\n\r\n{body}"
        )
    };
    on_each_driver(|driver| {
        for version in ["1.0", "1.1"] {
            let endpoint = Endpoint::storage();
            let proxy = Proxy::with(driver, endpoint.address, |cli| {
                cli.health_tick = Some("50ms".into());
                cli.health_expiry = Some("200ms".into());
            });
            for _ in 0..3 {
                for weight in [50, 10] {
                    let mut client = proxy.connect();
                    let body = format!("from {weight}");
                    client.send(request(weight, version, &body).as_bytes());
                    assert_eq!(client.answer().status, 204);
                    client.assert_closed();
                    std::thread::sleep(Duration::from_millis(300));
                }
            }
            assert_eq!(bodies(&endpoint), ["from 50"; 3], "{version}");
            assert_eq!(proxy.promotions(), 1);
        }
    });
}

/// A core that is preempted after its answer ends two requests in this order too.
#[test]
fn the_latest_request_says_whether_a_source_closes_its_connections_whichever_ends_last() {
    let request = |connection: &str, body: &str| {
        format!(
            "POST /w?highlander_weight=50&highlander_source=a HTTP/1.1\r\nHost: a\r\n\
             Connection: {connection}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    for (earlier, latest) in [("keep-alive", "close"), ("close", "keep-alive")] {
        let (release, released) = crossbeam::channel::bounded(1);
        let endpoint = Endpoint::start(move |got| {
            if got.body == b"slow" {
                released.recv().expect("the test releases it");
            }
            taken(got)
        });
        let proxy = Proxy::with("auto", endpoint.address, |cli| {
            cli.health_tick = Some("50ms".into());
            cli.health_expiry = Some("200ms".into());
        });
        let mut slow = proxy.connect();
        slow.send(request(earlier, "slow").as_bytes());
        until("it is forwarded", || endpoint.got().len() == 1);
        assert_eq!(proxy.connect().ask(request(latest, "quick").as_bytes()).status, 204);
        release.send(()).expect("the endpoint waits");
        assert_eq!(slow.answer().status, 204);
        drop(slow);
        let mut standby = proxy.connect();
        let mut has_failed_over = || {
            assert_eq!(standby.ask(&push(10, b"standby")).status, 204);
            proxy.promotions() > 1
        };
        if latest == "close" {
            std::thread::sleep(Duration::from_secs(1));
            assert!(!has_failed_over());
        } else {
            until("the source is lost with its connection", has_failed_over);
        }
    }
}
