//! An endpoint's own credentials: which requests get them, and how they follow their files.

use std::fs;
use std::os::unix::fs::symlink;
use std::sync::{Arc, Mutex};

use highlander::wire::remote_write::snappy;

use crate::authority::*;
use crate::proxy::evidence::*;
use crate::proxy::fan::stanza;
use crate::proxy::handover::now_ms;
use crate::proxy::relabel::rig_of;
use crate::proxy::storage::*;
use crate::support::*;

const WRITE: &str = "X-Prometheus-Remote-Write-Version: 0.1.0\r\nContent-Encoding: snappy\r\n";

fn ask(proxy: &Proxy, line: &str, headers: &str, body: &[u8]) -> Answer {
    let head =
        format!("{line} HTTP/1.1\r\nHost: h\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    proxy.connect().ask(&[head.as_bytes(), body].concat())
}

fn block() -> Vec<u8> {
    snappy::encode(&scrape(&["work"], now_ms())).expect("it is small")
}

fn last_head(endpoint: &Endpoint) -> String {
    endpoint.got().pop().expect("a request came").head
}

#[test]
fn credentials_of_each_kind_go_with_writes_only() {
    for (query, key, secret) in [
        ("", "basic_auth: {username: me, password: old}", "bWU6b2xk"),
        ("", "bearer_token: ours", "ours"),
        ("", "headers: {X-Key: ours}", "ours"),
        ("", "http_headers: {X-Key: {secrets: [ours]}}", "ours"),
        ("", "sigv4: {region: r, access_key: ours, secret_key: s}", "ours"),
        ("?authKey=ours", "name: n", "ours"),
    ] {
        let endpoint =
            Endpoint::start(|_| b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndata".to_vec());
        let rig =
            rig_of(&[stanza(&endpoint, query, &[key, "lend_credentials_to: [/api/v1/label/*]"])]);
        for (number, (line, lines, body, is_lent, shown)) in [
            ("POST /api/v1/write", WRITE, block(), true, "data"),
            ("POST /otlp/v1/metrics", "", b"{}".to_vec(), true, "data"),
            ("GET /api/v1/label/job/values", "", Vec::new(), true, "data"),
            ("POST /unknown", WRITE, block(), true, ""),
            ("POST /unknown", WRITE, b"drop all".to_vec(), false, ""),
            ("POST /unknown", "", b"{}".to_vec(), false, "data"),
            ("GET /api/v1/export", "", Vec::new(), false, "data"),
            ("POST //api/v1/%65xport", WRITE, block(), false, "data"),
        ]
        .into_iter()
        .enumerate()
        {
            let answer = ask(
                &rig.proxy,
                &format!("{line}?highlander_group={number}"),
                &format!("{lines}Authorization: Bearer theirs\r\n"),
                &body,
            );
            let head = last_head(&endpoint);
            assert_eq!(
                (head.contains(secret), &answer.body[..]),
                (is_lent, shown.as_bytes()),
                "{key}: {line}: {head}"
            );
            assert!(is_lent || head.contains("Bearer theirs"), "{head}");
        }
        assert_eq!(ask(&rig.proxy, "GET /api/v1/label/../export", "", b"").status, 403);
        await_note(&rig, "lends its credentials to writes only");
        assert!(!rig.status().to_string().contains(&format!("={secret}")));
    }
}

#[test]
fn a_queue_lends_nothing_either_and_a_sender_can_choose_no_other_tenant() {
    let (endpoint, folder) = (Endpoint::storage(), Folder::new());
    let queue = format!("queue: {{dir: '{}'}}", folder.path().display());
    let rig = rig_of(&[stanza(
        &endpoint,
        "",
        &["bearer_token: ours", "headers: {X-Scope-OrgID: ours}", "delivery: queued", &queue],
    )]);
    let lines = format!("{WRITE}X-Scope-OrgID: other\r\n");
    assert_eq!(ask(&rig.proxy, "POST /api/v1/export", &lines, &block()).status, 204);
    until("it is sent", || !endpoint.got().is_empty());
    assert!(!["ours", "other"].iter().any(|it| last_head(&endpoint).contains(it)));
}

#[test]
fn with_a_client_certificate_all_but_writes_get_403() {
    let authority = Authority::new();
    let secure = Secure::storage(authority.strict_server(&authority.sign("127.0.0.1")));
    let proxy = secure.proxy_with("epoll", &authority, |cli| {
        (cli.remote_cert_file, cli.remote_key_file) = authority.sign("me").files(&authority)
    });
    assert_eq!(ask(&proxy, "GET /api/v1/export", "", b"").status, 403);
    assert_eq!(ask(&proxy, "POST /api/v1/export", WRITE, &block()).status, 403);
    assert_eq!(secure.kinds(), []);
    assert_eq!(ask(&proxy, "POST /api/v1/write", WRITE, &block()).status, 204);
}

/// Returns an endpoint that takes only a head with the text in the cell, and quotes any other.
fn guarded(text: &'static str) -> (Endpoint, Arc<Mutex<&'static str>>) {
    let valid = Arc::new(Mutex::new(text));
    let read = valid.clone();
    let answer = move |got: &Got| match got.head.contains(*read.lock().expect("no panic")) {
        true => taken(got),
        false => Verdict::refuse(401, &got.head).answer,
    };
    (Endpoint::start(answer), valid)
}

#[test]
fn a_secret_that_is_swapped_as_by_the_kubelet_costs_no_request() {
    for (key, [old, new]) in [
        ("authorization: {credentials_file: FILE}", ["Bearer old", "Bearer new"]),
        ("bearer_token_file: FILE", ["Bearer old", "Bearer new"]),
        ("basic_auth: {username: me, password_file: FILE}", ["bWU6b2xk", "bWU6bmV3"]),
        ("basic_auth: {username_file: FILE, password: me}", ["b2xkOm1l", "bmV3Om1l"]),
        ("http_headers: {K: {values: [v], files: [FILE]}}", ["K: v\r\nK: old", "K: v\r\nK: new"]),
    ] {
        let ((endpoint, valid), folder) = (guarded(old), Folder::new());
        let at = |name: &str| folder.path().join(name);
        let swap = |text: &str| {
            fs::create_dir(at(text))
                .and_then(|()| fs::write(at(text).join("key"), format!("{text}\n")))
                .and_then(|()| symlink(text, at("next")))
                .and_then(|()| fs::rename(at("next"), at("..data")))
                .expect("the folder is ours");
        };
        swap("old");
        symlink("..data/key", at("key")).expect("the folder is ours");
        let rig = rig_of(&[stanza(
            &endpoint,
            "/w",
            &[&key.replace("FILE", &at("key").display().to_string())],
        )]);
        let mut server = Server::new(&rig, "a", 1, now_ms());
        assert_eq!(server.push(0).status, 204, "{key}");
        swap("new");
        *valid.lock().expect("no panic") = new;
        play(&mut [server], 1..2);
        assert!(last_head(&endpoint).contains(new) && losses(&rig).is_empty(), "{key}");
    }
}

#[test]
fn an_empty_or_half_written_file_keeps_the_old_token_and_a_denial_shows_none() {
    let ((endpoint, valid), file) = (guarded("first-token"), temp_file("first-token"));
    let rig =
        rig_of(&[stanza(&endpoint, "/w", &[&format!("bearer_token_file: {}", file.display())])]);
    let upstreams = rig.proxy.running.admin_state.upstreams.load_full();
    let push = || ask(&rig.proxy, "POST /w", WRITE, &block());
    for (content, accepted, status) in [
        ("", "first-token", 204),
        ("second-", "first-token", 204),
        ("second-", "second-token", 503),
        ("second-token", "second-token", 204),
        ("second-token", "third-token", 503),
    ] {
        fs::write(&file, content).expect("the file is ours");
        *valid.lock().expect("no panic") = accepted;
        until(
            "the file is read",
            upstreams.endpoints[0].secret_files.headers.as_ref().expect("it has a file").look(),
        );
        let answer = push();
        assert_eq!(answer.status, status, "{content} for {accepted}");
        assert!(
            !(rig.status().to_string() + &String::from_utf8_lossy(&answer.body)).contains("-token")
        );
    }
}

#[test]
fn a_sender_keeps_what_is_denied_for_our_credentials_but_not_for_its_own() {
    for (key, lines, status) in [
        ("bearer_token: ours", "", 503),
        ("bearer_token: ours", "Authorization: Bearer replaced\r\n", 503),
        ("headers: {Api-Key: ours}", "Authorization: Bearer its-own\r\n", 401),
        ("headers: {X-Scope-OrgID: t}", "", 401),
    ] {
        let (endpoint, _) = guarded("no request has this");
        let rig = rig_of(&[stanza(&endpoint, "", &[key])]);
        let write = request("a", 1, lines, &scrape(&["s0"], now_ms()));
        assert_eq!(rig.proxy.connect().ask(&write).status, status, "{key}");
        assert_eq!(ask(&rig.proxy, "POST /v1/metrics", lines, b"otlp").status, status, "{key}");
        rig.await_wrong(&["answers 401"]);
        assert_eq!(losses(&rig).is_empty(), status == 503, "{key}");
    }
}

#[test]
fn a_new_ca_and_client_certificate_are_used_once_the_key_matches() {
    let [old, new] = [Authority::new(), Authority::new()];
    let secure = Secure::storage(new.strict_server(&new.sign("127.0.0.1")));
    let (ca, own) = (old.ca_file(), old.sign("me").files(&old));
    let proxy = secure
        .proxy_with("epoll", &old, |cli| (cli.remote_cert_file, cli.remote_key_file) = own.clone());
    let upstreams = proxy.running.admin_state.upstreams.load_full();
    let replace = |from: Option<String>, to: &Option<String>| {
        fs::copy(from.expect("a file"), to.as_ref().expect("a file")).expect("the files are ours");
        until(
            "the files are read",
            upstreams.endpoints[0].secret_files.tls.as_ref().expect("it has files").look(),
        );
        proxy.connect().ask(&push(1, b"x")).status
    };
    let (certificate, key) = new.sign("me").files(&new);
    assert_eq!(
        [replace(new.ca_file(), &ca), replace(certificate, &own.0), replace(key, &own.1)],
        [502, 502, 204]
    );
    let (certificate, key) = old.sign("me").files_called("next", &old);
    assert_eq!([replace(certificate, &own.0), replace(key, &own.1)], [204, 502]);
}

#[test]
fn entries_as_prometheus_takes_them_deliver() {
    let (endpoint, authority) = (Endpoint::storage(), Authority::new());
    let secure = Secure::storage(authority.strict_server(&authority.sign("127.0.0.1")));
    let (certificate, key) = authority.sign("me").files(&authority);
    let [ca, certificate, key] = [authority.ca_file(), certificate, key]
        .map(|it| fs::read_to_string(it.expect("a file")).expect("it was written"));
    let rig = rig_of(&[
        stanza(&endpoint, "/login", &[]).replace("//", "//me:%6Fld@"),
        stanza(
            &endpoint,
            "/empty",
            &["tls_config:", "headers: {}", "basic_auth: {}", "name: ''", "write_relabel_configs:"],
        ),
        stanza(&endpoint, "/plain", &[&format!("tls_config: {{ca: {ca:?}, min_version: TLS10}}")]),
        format!(
            "  - {{url: 'https://127.0.0.1:{}/w', tls_config: {{ca: {ca:?}, cert: {certificate:?}, key: {key:?}}}}}\n",
            secure.port()
        ),
    ]);
    assert_eq!(Server::new(&rig, "a", 1, now_ms()).push(0).status, 204);
    let with_login = endpoint.got().iter().filter(|it| it.head.contains("Basic bWU6b2xk")).count();
    assert_eq!((endpoint.got().len(), with_login, secure.kinds().len()), (3, 1, 1));
    let status = rig.status().to_string();
    assert!(status.contains(&format!("{}#3", endpoint.address)) && !status.contains("%6Fld"));
}

#[test]
fn administration_and_reads_of_a_local_storage_need_a_listed_path() {
    const DELETE: &str = "POST /api/v1/admin/tsdb/delete_series";
    for (listen, listed, expected) in [
        ("127.0.0.1:0", &[][..], [204, 204, 403, 403]),
        ("0.0.0.0:0", &[], [204, 403, 403, 403]),
        ("0.0.0.0:0", &["/api/v1/export"], [204, 204, 403, 403]),
        ("0.0.0.0:0", &["/*"], [204; 4]),
    ] {
        let endpoint = Endpoint::storage();
        let proxy = Proxy::with("epoll", endpoint.address, |cli| {
            cli.listen = vec![listen.into()];
            cli.allow_paths = Vec::from_iter(listed.iter().map(|it| (*it).to_owned()));
        });
        let answers = [
            ask(&proxy, "POST /api/v1/write", WRITE, &block()),
            ask(&proxy, "GET /api/v1/export", "", b""),
            ask(&proxy, DELETE, "", b""),
            ask(&proxy, &format!("{DELETE}?highlander_group=g"), WRITE, &block()),
        ];
        assert_eq!(answers.map(|it| it.status), expected, "{listen} {listed:?}");
        assert_eq!(endpoint.got().len(), expected.iter().filter(|it| **it == 204).count());
        assert_eq!(ask(&proxy, "GET /api/v1/status/config", "", b"").status, expected[2]);
    }
}
