//! An endpoint that redirects: its requests arrive where it sends them, and none goes past the proxy.

use highlander::base::secret::Secret;
use highlander::wire::remote_write::protocol::Protocol;

use crate::authority::*;
use crate::proxy::admin::{admin, get, text, with_admin, with_admin_and};
use crate::proxy::fan::{config, quick, stanza};
use crate::proxy::handover::{await_hand_overs, long_ago_ms, now_ms, stored, write};
use crate::proxy::relabel::rig_of;
use crate::support::*;

/// An endpoint that answers everything with this status and `Location`.
fn redirecting(status: u16, location: String) -> Endpoint {
    Endpoint::start(move |_| {
        format!("HTTP/1.1 {status} Moved\r\nLocation: {location}\r\nContent-Length: 2\r\n\r\nhi")
            .into_bytes()
    })
}

fn one(value: f64) -> Vec<u8> {
    write("a", 1, Protocol::V1, now_ms(), value)
}

/// The faults that the status names.
fn wrong(proxy: &Proxy) -> String {
    let status = get(&mut admin(proxy), "/api/v1/status");
    let status: serde_json::Value = serde_json::from_slice(&status.body).expect("it is JSON");
    status["wrong"].to_string()
}

#[test]
fn a_request_goes_on_to_where_it_is_redirected() {
    on_each_driver(|driver| {
        let storage = Endpoint::storage();
        let second = redirecting(308, format!("http://{}/last?k=v", storage.address));
        let first = redirecting(307, format!("http://{}/second", second.address));
        let proxy = Proxy::start(driver, first.address);
        let mut source = proxy.connect();
        for number in 0..3 {
            let sent = one(f64::from(number));
            assert_eq!(source.ask(&sent).status, 204);
            let got = storage.got().pop().expect("it has arrived");
            assert!(got.head.starts_with("POST /last?k=v HTTP/1.1\r\n"), "{}", got.head);
            assert!(got.head.contains(&format!("\r\nHost: {}\r\n", storage.address)));
            assert!(sent.ends_with(&got.body) && got.connection == 0, "one connection is used");
        }
        assert_eq!((first.got().len(), storage.got().len()), (3, 3));
    });
}

#[test]
fn credentials_do_not_go_to_another_host() {
    let (near, far) = (Endpoint::storage(), Endpoint::storage());
    for (host, storage, is_known) in [("127.0.0.1", &near, true), ("localhost", &far, false)] {
        let port = storage.address.port();
        let first = redirecting(307, format!("http://{host}:{port}/w"));
        let proxy = Proxy::with("auto", first.address, |cli| {
            cli.remote_user = Some("me".into());
            cli.remote_password = Some(Secret("secret".into()));
        });
        assert_eq!(proxy.connect().ask(&one(1.0)).status, 204);
        let known = |endpoint: &Endpoint| endpoint.got()[0].head.contains("Authorization: Basic");
        assert_eq!((known(&first), known(storage)), (true, is_known), "{host}");
    }
}

#[test]
fn a_redirect_may_lead_to_https() {
    let authority = Authority::new();
    let secure = Secure::storage(authority.server(&authority.sign("127.0.0.1")));
    let first = redirecting(308, format!("https://127.0.0.1:{}/w", secure.port()));
    let skips = stanza(&first, "/w", &["tls_config: {insecure_skip_verify: true}"]);
    let proxy = Proxy::run(config("auto", &[skips], |_| {}));
    assert_eq!(proxy.connect().ask(&one(1.0)).status, 204);
    let proxy = Proxy::run(config("auto", &[stanza(&first, "/w", &[])], |_| {}));
    assert_eq!(proxy.connect().ask(&one(1.0)).status, 502, "no known authority has signed it");
}

#[test]
fn what_is_held_arrives_after_a_hand_over_too() {
    let storage = Endpoint::storage();
    let first = redirecting(308, format!("http://{}/w", storage.address));
    let proxy = Proxy::with("auto", first.address, quick);
    let (mut old, mut new) = (proxy.connect(), proxy.connect());
    let start = long_ago_ms();
    let say = |client: &mut Client, name, at: i64| {
        client
            .ask(&write(
                name,
                if name == "old" { 2 } else { 1 },
                Protocol::V1,
                start + at,
                at as f64,
            ))
            .status
    };
    assert_eq!((say(&mut old, "old", 0), say(&mut new, "new", 0)), (204, 204));
    for at in [10_000, 20_000] {
        assert_eq!(say(&mut new, "new", at), 204);
    }
    drop(old);
    await_hand_overs(&proxy, 1);
    let expected = [0, 10_000, 20_000].map(|at| (start + at, at as f64));
    assert_eq!(stored(&storage), expected);
}

#[test]
fn a_redirect_that_would_lose_the_data_is_refused_and_named() {
    let storage = Endpoint::storage();
    let moved = redirecting(301, format!("http://{}/w?key=secret", storage.address));
    let proxy = with_admin(&moved);
    let mut source = proxy.connect();
    let request = one(1.0);
    for _ in 0..2 {
        assert_eq!(source.ask(&request).status, 502, "the source has to keep it");
    }
    assert!(moved.got().iter().all(|got| got.connection == 0), "its connection is used again");
    assert!(storage.got().is_empty());
    let wrong = wrong(&proxy);
    let expected =
        format!("redirects to http://{}/w?*** (301), which is not followed", storage.address);
    assert!(wrong.contains(&expected), "{wrong}");
    let ready = get(&mut admin(&proxy), "/-/ready");
    let lines = text(&ready);
    let (first, rest) = lines.split_once('\n').expect("the fault follows");
    assert_eq!((ready.status, first), (200, "ready"), "a balancer goes on");
    assert!(rest.contains(&expected) && rest.ends_with('\n'), "{rest}");
    // A browser gets the redirect itself.
    source.send(b"GET /?highlander_source=a&highlander_weight=1 HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(source.answer().status, 301);
}

#[test]
fn redirects_are_not_followed_if_that_is_configured() {
    let storage = Endpoint::storage();
    let first = redirecting(308, format!("http://{}/w", storage.address));
    let proxy =
        Proxy::run(config("auto", &[stanza(&first, "/w", &["follow_redirects: false"])], |_| {}));
    assert_eq!(proxy.connect().ask(&one(1.0)).status, 502);
    assert!(storage.got().is_empty());
}

#[test]
fn redirects_without_end_are_given_up() {
    let circle = Endpoint::start(|_| {
        b"HTTP/1.1 307 Moved\r\nLocation: /w\r\nContent-Length: 0\r\n\r\n".to_vec()
    });
    let proxy = with_admin(&circle);
    assert_eq!(proxy.connect().ask(&one(1.0)).status, 502);
    assert_eq!(circle.got().len(), 11);
    assert!(wrong(&proxy).contains("there are too many redirects"));
}

#[test]
fn an_endpoints_refusal_is_named_with_its_error_message() {
    let strict = Endpoint::start(|_| {
        b"HTTP/1.1 400 Bad\r\nTransfer-Encoding: chunked\r\n\r\nc\r\nout of order\r\n0\r\n\r\n"
            .to_vec()
    });
    let proxy = with_admin(&strict);
    assert_eq!(proxy.connect().ask(&one(1.0)).status, 400);
    let expected = format!("storage '{}' answers 400: out of order", strict.address);
    assert!(wrong(&proxy).contains(&expected), "{}", wrong(&proxy));
}

#[test]
fn an_entrys_secret_headers_do_not_go_to_another_host() {
    let (far, file) = (Endpoint::storage(), temp_file("hush"));
    let first = redirecting(307, format!("http://localhost:{}/w", far.address.port()));
    let secrets = format!(
        "http_headers: {{X-A: {{secrets: [hush]}}, X-B: {{files: ['{}']}}}}",
        file.display()
    );
    let keys = [&secrets, "headers: {X-C: hush, X-Scope-OrgID: team}"];
    let rig = rig_of(&[stanza(&first, "/w", &keys)]);
    assert_eq!(rig.proxy.connect().ask(&one(1.0)).status, 204);
    assert_eq!(first.got()[0].head.matches("hush").count(), 3);
    let head = &far.got()[0].head;
    assert!(!head.contains("hush") && head.contains("X-Scope-OrgID: team"), "{head}");
}

#[test]
fn a_404_is_named_with_the_url_that_was_asked_for_and_without_its_query() {
    let endpoint =
        Endpoint::start(|_| b"HTTP/1.1 404 Not Found\r\nContent-Length: 2\r\n\r\nno".to_vec());
    let remote = format!("http://{}/v1", endpoint.address);
    let proxy = with_admin_and(&endpoint, |cli| cli.remote = Some(format!("{remote}?key=hush")));
    assert_eq!(proxy.connect().ask(&one(1.0)).status, 404);
    let expected = format!("answers 404 for {remote}/api/v1/write?***: no");
    until("the status names the URL", || wrong(&proxy).contains(&expected));
}
