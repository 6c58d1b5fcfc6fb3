//! Tenants whose series have the same names, and that the storage tells apart by the URL or by
//! credentials: each is stored.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use highlander::cli::Cli;
use highlander::wire::remote_write::protocol::Protocol;

use crate::proxy::admin::*;
use crate::proxy::cluster::{ask, node, ports};
use crate::proxy::encodings::{LEADS, OVER, lead};
use crate::proxy::handover::{now_ms, stored, write};
use crate::support::*;

/// A sender whose samples all have its `number` as their value.
struct Sender {
    number: u8,
    target: String,
    line: String,
}

impl Sender {
    fn at(number: u8, target: &str) -> Sender {
        Sender { number, target: target.to_owned(), line: "A: b".to_owned() }
    }

    fn with(number: u8, line: &str) -> Sender {
        Sender { line: line.to_owned(), ..Sender::at(number, "/api/v1/write") }
    }

    fn request(&self) -> Vec<u8> {
        let Sender { number, target, line } = self;
        let plain = write("-", 0, Protocol::V1, now_ms(), f64::from(*number));
        let behind_first_line = &plain[find(&plain, b"\r\n").expect("a line ends")..];
        let mark = if target.contains('?') { '&' } else { '?' };
        let front = format!("POST {target}{mark}highlander_source=s{number} HTTP/1.1\r\n{line}");
        [front.as_bytes(), behind_first_line].concat()
    }
}

fn basic(login: &str) -> String {
    format!("Authorization: Basic {}", BASE64_STANDARD.encode(login))
}

fn values(endpoint: &Endpoint) -> Vec<u8> {
    stored(endpoint).iter().map(|(_, value)| *value as u8).collect()
}

/// Lets each sender push once, all over one connection as behind a gateway. Returns the numbers of
/// the stored senders, and the status and metrics as one text.
fn push_once(senders: &[Sender], change: impl FnOnce(&mut Cli)) -> (Vec<u8>, String) {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, change);
    let mut client = proxy.connect();
    for sender in senders {
        assert_eq!(client.ask(&sender.request()).status, 204);
    }
    let shown = ["/api/v1/status", "/metrics"].map(|path| text(&get(&mut admin(&proxy), path)));
    let values = values(&endpoint);
    proxy.running.stop();
    (values, shown.concat())
}

#[test]
fn senders_with_different_extra_labels_are_both_stored_and_their_replicas_are_not() {
    let senders = [
        Sender::at(1, "/api/v1/write?extra_label=cluster=c1&extra_label=env=prod"),
        Sender::at(2, "/api/v1/write?extra_label=cluster=c2&extra_label=env=prod"),
        Sender::at(3, "/api/v1/write?extra_label=env%3Dprod&extra_label=cluster%3Dc2"),
    ];
    let (stored, shown) = push_once(&senders, |_| {});
    assert_eq!(stored, [1, 2]);
    assert!(shown.contains("tenant=\"extra_label=cluster=c2&extra_label=env=prod\""), "{shown}");
}

#[test]
fn an_extra_label_that_is_a_replica_label_makes_no_tenant() {
    let senders = [1, 2].map(|it| Sender::at(it, &format!("/w?extra_label=replica={it}")));
    assert_eq!(push_once(&senders, |_| {}).0, [1, 2]);
    assert_eq!(push_once(&senders, |cli| cli.replica_labels = vec!["replica".into()]).0, [1]);
}

#[test]
fn tenants_in_a_path_behind_a_prefix_are_both_stored() {
    let senders = [(1, "1"), (2, "2"), (3, "2:0")].map(|(number, tenant)| {
        Sender::at(number, &format!("/vm/insert/{tenant}/prometheus/api/v1/write"))
    });
    let (stored, shown) = push_once(&senders, |_| {});
    assert_eq!(stored, [1, 2]);
    assert!(shown.contains("tenant=\"/vm/insert/2\""), "{shown}");
}

#[test]
fn users_and_tokens_are_tenants_on_request_and_no_secret_is_shown() {
    let senders = [
        Sender::with(1, &basic("team1:hush")),
        Sender::with(2, &basic("team2:hush")),
        Sender::with(3, &basic("team2:hush-anew")),
        Sender::with(4, "Authorization: Bearer hush-4"),
        Sender::with(5, "Authorization: Bearer hush-5"),
        Sender::with(6, "X-Api-Key: hush-6"),
    ];
    assert_eq!(push_once(&senders, |_| {}).0, [1], "replicas with credentials of their own");
    let folder = Folder::new();
    let state = folder.0.join("state");
    let (stored, shown) = push_once(&senders, |cli| {
        cli.tenant_headers = vec!["Authorization,X-Api-Key".into()];
        cli.state = Some(state.display().to_string());
    });
    assert_eq!(stored, [1, 2, 4, 5, 6]);
    assert!(shown.contains("tenant=\"authorization=user:team2\""), "{shown}");
    let state = std::fs::read_to_string(state).expect("it is written at the end");
    assert!(state.contains("team2"), "{state}");
    for secret in ["hush", &BASE64_STANDARD.encode("team2:hush")] {
        assert!(!shown.contains(secret) && !state.contains(secret), "{shown}{state}");
    }
}

#[test]
fn a_tenant_is_the_same_at_every_node() {
    let endpoint = Endpoint::storage();
    let ports = ports(2);
    let nodes = [0, 1].map(|place| {
        Proxy::with("epoll", endpoint.address, |cli| {
            node(&ports, place)(cli);
            cli.health_expiry = Some("20s".into());
            cli.tenant_headers = vec!["Authorization".into()];
        })
    });
    for (number, token, place) in [(1, "a", 0), (2, "b", 1), (3, "a", 1), (4, "b", 0)] {
        let sender = Sender::with(number, &format!("Authorization: Bearer {token}"));
        assert_eq!(ask(&nodes[place], &sender.request()).status, 204);
    }
    for (number, site, place) in [(5, "eu", 0), (6, "us", 1), (7, "eu", 1), (8, "us", 0)] {
        let sender = Sender::at(number, &format!("/w?extra_label=site={site}"));
        assert_eq!(ask(&nodes[place], &sender.request()).status, 204);
    }
    assert_eq!(values(&endpoint), [1, 2, 5, 6]);
    for node in nodes {
        node.running.stop();
    }
}

#[test]
fn a_sender_stays_in_the_group_of_an_earlier_node_for_as_long_as_that_lives() {
    let (earlier, endpoint) = (Endpoint::storage(), Endpoint::storage());
    let (ports, state) = (ports(2), AtomicUsize::new(0));
    let senders = [1, 2].map(|it| Sender::at(it, &format!("/w?extra_label=cluster=c{it}")));
    std::thread::scope(|scope| {
        scope.spawn(|| lead(ports[1], ports[0], earlier.address, &state));
        until("it leads", || state.load(Ordering::Relaxed) == LEADS);
        let proxy = with_admin_and(&endpoint, node(&ports, 0));
        until("it is ready", || get(&mut admin(&proxy), "/-/ready").status == 200);
        let mut clients = [proxy.connect(), proxy.connect()];
        let mut push = || {
            let pushes = senders.iter().zip(&mut clients);
            pushes.map(|(sender, client)| client.ask(&sender.request()).status).collect::<Vec<_>>()
        };
        assert_eq!(push(), [204, 204]);
        assert_eq!((values(&earlier), values(&endpoint)), (vec![1, 2], vec![]));
        state.store(OVER, Ordering::Relaxed);
        until("both are tenants, on the connections that they had", || {
            push();
            std::thread::sleep(Duration::from_millis(100));
            [1, 2].iter().all(|number| values(&endpoint).contains(number))
        });
        let metrics = text(&get(&mut admin(&proxy), "/metrics"));
        assert!(metrics.contains("tenant=\"extra_label=cluster=c2\""), "{metrics}");
        proxy.running.stop();
    });
}
