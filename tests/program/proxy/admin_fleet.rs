//! The admin listener of a node with many groups sends no more than it is asked for.

use std::io::read_to_string;

use flate2::read::GzDecoder;
use highlander::admin::document::{Counts, Status};

use crate::proxy::admin::{admin, get, text, with_admin_and};
use crate::proxy::completeness::await_status;
use crate::proxy::evidence::never_lost;
use crate::proxy::handover::now_ms;
use crate::proxy::storage::{Storage, Verdict, request, scrape};
use crate::support::*;

/// A proxy with many pairs, each of its own tenant. The last is pinned, and the storage rejects
/// six of the last ten.
pub struct Fleet {
    pub proxy: Proxy,
    // Kept so that the storage runs, and the sources stay connected.
    _storage: Storage,
    _client: Client,
}

impl Fleet {
    pub fn start(groups: usize) -> Fleet {
        let storage = Storage::start(|got| match got.has("bad") {
            true => Verdict::refuse(400, "limit of series"),
            false => Verdict::take(),
        });
        // Each source pushes once, and must outlast a browser's start on a busy machine.
        let proxy = with_admin_and(&storage.endpoint, |cli| cli.health_expiry = Some("10m".into()));
        let (mut client, at) = (proxy.connect(), now_ms());
        for number in 0..groups {
            let name = if (groups - 10..groups - 4).contains(&number) { "bad" } else { "good" };
            let tenant = format!("X-Scope-OrgID: team-{number:03}\r\n");
            for (source, weight) in [("a", 2), ("b", 1)] {
                client.ask(&request(source, weight, &tenant, &scrape(&[name], at)));
            }
        }
        let pin = format!("POST /-/pin?tenant=team-{:03}&source=a HTTP/1.1", groups - 1);
        let answer = admin(&proxy).ask(format!("{pin}\r\nHost: a\r\n\r\n").as_bytes());
        assert!(answer.status < 300, "{}", text(&answer));
        await_status(&proxy, |it| {
            it["counts"]["pinned_groups"] == 1 && it["counts"]["faulty_groups"] == 6
        });
        Fleet { proxy, _storage: storage, _client: client }
    }
}

#[test]
fn an_excerpt_of_the_status_has_the_most_urgent_groups_and_the_totals_of_all() {
    let fleet = Fleet::start(40);
    let status = |path: &str| -> Status {
        serde_json::from_slice(&get(&mut admin(&fleet.proxy), path).body).expect("it is a status")
    };
    let tenants =
        |status: &Status| Vec::from_iter(status.groups.iter().map(|it| it.tenant.clone()));
    let named =
        |numbers: &[usize]| Vec::from_iter(numbers.iter().map(|it| format!("team-{it:03}")));
    let counts = Counts {
        groups: 40,
        matching_groups: 40,
        faulty_groups: 6,
        pinned_groups: 1,
        losses: 6,
        unacknowledged_losses: 6,
    };
    for path in ["/status", "/api/v1/status"] {
        let whole = status(path);
        assert_eq!((tenants(&whole), whole.losses.len()), (named(&Vec::from_iter(0..40)), 6));
        let part = status(&format!("{path}?groups=9&losses=2&filter="));
        assert_eq!(tenants(&part), named(&[30, 31, 32, 33, 34, 35, 39, 0, 1]));
        assert_eq!((part.losses.len(), &part.counts, &whole.counts), (2, &counts, &counts));
        assert_eq!((&part.verdict, &part.missing), (&whole.verdict, &whole.missing));
        assert_eq!(part.health.replicas_up, 80);
        // A group shows its loss, even if the list of losses leaves that out.
        let losing = Vec::from_iter(part.groups.iter().filter_map(|it| it.losing.as_ref()));
        assert_eq!(losing, [&whole.losses[0].words; 6]);
    }
    let found = status("/status?groups=2&filter=TEAM-02");
    assert_eq!(tenants(&found), named(&[20, 21]));
    assert_eq!(found.counts, Counts { matching_groups: 10, ..counts });
    let refused = get(&mut admin(&fleet.proxy), "/status?groups=all");
    assert!(refused.status == 400 && text(&refused).contains("groups must be a number"));
}

#[test]
fn an_excerpt_has_only_the_waiting_senders_of_its_groups() {
    let storage = Storage::start(|_| Verdict::refuse(503, "down"));
    let proxy = with_admin_and(&storage.endpoint, never_lost);
    let mut client = proxy.connect();
    for tenant in ["east", "west"] {
        let tenant = format!("X-Scope-OrgID: {tenant}\r\n");
        assert_eq!(client.ask(&request("a", 1, &tenant, &scrape(&["s"], now_ms()))).status, 503);
    }
    await_status(&proxy, |it| it["endpoints"][0]["waiting"][1].is_object());
    let answer = get(&mut admin(&proxy), "/status?filter=west");
    let status: Status = serde_json::from_slice(&answer.body).expect("it is a status");
    let waiting = status.endpoints[0].waiting.iter().map(|it| it.tenant.as_deref());
    assert_eq!(Vec::from_iter(waiting), [Some("west")]);
}

#[test]
fn metrics_status_and_page_come_in_gzip_for_a_client_that_accepts_it() {
    let fleet = Fleet::start(100);
    let mut client = admin(&fleet.proxy);
    let mut ask = |method: &str, path: &str, encoding: &str| {
        let lines = format!("Host: a\r\nAccept: text/html\r\nAccept-Encoding: {encoding}\r\n");
        client.send(format!("{method} {path} HTTP/1.1\r\n{lines}\r\n").as_bytes());
        let answer = client.answer_to(method);
        assert!(answer.head.contains("\r\nVary: Accept-Encoding\r\n"), "{}", answer.head);
        (answer.head.contains("\r\nContent-Encoding: gzip\r\n"), answer.body)
    };
    for (path, part, ratio_min) in [
        ("/metrics", "\nhighlander_sources{tenant=\"team-099\",group=\"\"} 2\n", 10),
        ("/api/v1/status", "\"tenant\": \"team-099\"", 20),
        ("/", "</script>", 2),
    ] {
        let (is_compressed, body) = ask("GET", path, "deflate, gzip");
        let plain = read_to_string(GzDecoder::new(&body[..])).expect("it is text in gzip");
        assert!(is_compressed && plain.contains(part), "{path}");
        assert!(plain.len() > ratio_min * body.len(), "{path}: {} of {}", body.len(), plain.len());
        assert_eq!(ask("HEAD", path, "gzip"), (true, Vec::new()));
        for encoding in ["identity", "gzip;q=0, *"] {
            let (is_compressed, body) = ask("GET", path, encoding);
            assert!(!is_compressed && find(&body, part.as_bytes()).is_some(), "{path}: {encoding}");
        }
    }
    assert_eq!(ask("GET", "/-/healthy", "gzip"), (false, b"healthy\n".to_vec()));
}
