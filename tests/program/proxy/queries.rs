//! Dashboards whose storage's host name leads to the proxy.

use std::io::{Read as _, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highlander::runtime::metrics::Counter;

use crate::proxy::cluster::{ask, node, ports};
use crate::proxy::fan::stanza;
use crate::proxy::relabel::rig_of;
use crate::support::*;

const GET: &[u8] = b"GET /prometheus/api/v1/query?query=up HTTP/1.1\r\nHost: h\r\n\
    Authorization: Bearer own\r\n\r\n";
const POST: &[u8] = b"POST /api/v1/query_range HTTP/1.1\r\nHost: h\r\n\
    Authorization: Bearer own\r\nContent-Length: 8\r\n\r\nquery=up";

fn answering() -> Endpoint {
    Endpoint::start(|got| match got.head.contains("/query") {
        true => b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nresult".to_vec(),
        false => taken(got),
    })
}

#[test]
fn each_node_passes_on_a_query_with_its_own_credentials_and_makes_no_source_of_it() {
    let (endpoint, ports) = (answering(), ports(2));
    let nodes = [0, 1].map(|place| {
        Proxy::with("epoll", endpoint.address, |cli| {
            node(&ports, place)(cli);
            (cli.remote_user, cli.remote_password) = (Some("me".into()), "secret".parse().ok());
        })
    });
    let query_all = || {
        for (node, query) in nodes.iter().flat_map(|it| [(it, GET), (it, POST)]) {
            assert_eq!(node.connect().ask(query).body, b"result");
        }
    };
    query_all();
    assert!(nodes.iter().all(|it| it.running.admin_state.groups.all().is_empty()));
    assert_eq!(ask(&nodes[0], &push(5, b"data")).status, 204);
    query_all();
    let queries = endpoint.got().into_iter().filter(|it| it.head.contains("/query"));
    assert_eq!(queries.filter(|it| it.head.contains("Authorization: Bearer own")).count(), 8);
    assert_eq!(nodes.each_ref().map(|it| it.count(Counter::Queries)), [4, 4]);
}

#[test]
fn a_slow_answer_outlasts_the_timeout_of_writes_and_is_streamed() {
    on_each_driver(|driver| {
        let (go_on, asked) = channel();
        let asked = Mutex::new(asked);
        let endpoint = Endpoint::raw(move |mut stream, number| {
            read_request(&mut stream, &mut Vec::new(), number);
            for piece in ["HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nab", "cd"] {
                std::thread::sleep(Duration::from_millis(1_500));
                stream.write_all(piece.as_bytes()).expect("the proxy waits");
                let _ = asked.lock().expect("no test panics in here").recv();
            }
        });
        let proxy =
            Proxy::with(driver, endpoint.address, |it| it.remote_timeout = Some("1s".into()));
        let mut client = proxy.connect();
        client.send(GET);
        client.stream.peek(&mut [0]).expect("the first piece comes before the last is written");
        go_on.send(()).expect("the endpoint waits");
        assert_eq!(client.answer().body, b"abcd");
    });
}

#[test]
fn a_query_gets_a_404_that_says_why_if_the_url_has_the_whole_write_path() {
    let endpoint = answering();
    let rig = rig_of(&[stanza(&endpoint, "/api/v1/write", &[])]);
    let answer = rig.proxy.connect().ask(GET);
    assert!(answer.status == 404 && find(&answer.body, b"write path").is_some(), "{answer:?}");
    assert_eq!((endpoint.got().len(), rig.status()["wrong"].to_string()), (0, "[]".into()));
}

#[test]
fn a_health_check_that_the_storage_does_not_get_is_answered_with_200() {
    let (endpoint, folder) = (answering(), Folder::new());
    let check = |proxy: &Proxy, line: &str| {
        proxy.connect().ask(format!("{line} HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes()).status
    };
    let beside_a_writer = Proxy::start("epoll", endpoint.address);
    let mut writer = beside_a_writer.connect();
    assert_eq!(writer.ask(&push(5, b"data")).status, 204);
    for (line, status) in [
        ("GET /-/healthy?highlander_source=b", 200),
        ("HEAD /?highlander_source=b", 200),
        ("GET /ping?highlander_source=b", 204),
        ("GET /api/v1/query?highlander_source=b", 204),
    ] {
        assert_eq!(check(&beside_a_writer, line), status, "{line}");
    }
    let queue = format!("queue: {{dir: '{}'}}", folder.path().display());
    for (path, keys) in [("/api/v1/write", &[][..]), ("", &["delivery: queued", &queue])] {
        let rig = rig_of(&[stanza(&endpoint, path, keys)]);
        assert_eq!(check(&rig.proxy, "GET /-/healthy"), 200, "{path} {keys:?}");
    }
    assert_eq!(endpoint.got().len(), 1);
}

#[test]
fn a_query_passes_a_queue_by_and_its_failure_is_no_fault() {
    let folder = Folder::new();
    let queue = format!("queue: {{dir: '{}'}}", folder.path().display());
    let queued = rig_of(&[stanza(&answering(), "", &["delivery: queued", &queue])]);
    assert_eq!(queued.proxy.connect().ask(POST).body, b"result");
    let down = rig_of(&[stanza(&Endpoint::nowhere(), "", &[])]);
    assert_eq!(down.proxy.connect().ask(POST).status, 502);
    assert_eq!(down.status()["wrong"].to_string(), "[]");
}

/// A storage that begins its answer to a query with `beginning`, and works on it until its connection
/// closes. Also returns the number of running queries.
fn working(beginning: &'static str) -> (Endpoint, impl Fn() -> usize) {
    let running = Arc::new(AtomicUsize::new(0));
    let count = running.clone();
    let endpoint = Endpoint::raw(move |mut stream, number| {
        let Some(got) = read_request(&mut stream, &mut Vec::new(), number) else { return };
        if !got.head.contains("/query") {
            return stream.write_all(&taken(&got)).expect("the proxy waits");
        }
        stream.write_all(beginning.as_bytes()).expect("the proxy waits");
        running.fetch_add(1, Ordering::Relaxed);
        let _ = stream.read(&mut [0]);
        running.fetch_sub(1, Ordering::Relaxed);
    });
    (endpoint, move || count.load(Ordering::Relaxed))
}

#[test]
fn a_query_ends_at_the_storage_when_its_client_closes_before_or_during_the_answer() {
    on_each_driver(|driver| {
        for beginning in
            ["", "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nab", "HTTP/1.1 200 OK\r\n\r\nab"]
        {
            let (endpoint, running) = working(beginning);
            let proxy = Proxy::start(driver, endpoint.address);
            let mut client = proxy.connect();
            client.send(GET);
            until("the query runs", || running() == 1);
            drop(client);
            until("it ends", || running() == 0);
        }
    });
}

#[test]
fn a_request_that_arrives_while_a_query_runs_is_served_after_it() {
    on_each_driver(|driver| {
        let (go_on, asked) = channel::<()>();
        let asked = Mutex::new(asked);
        let endpoint = Endpoint::start(move |_| {
            let _ = asked.lock().expect("no test panics in here").recv();
            b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nresult".to_vec()
        });
        let proxy = Proxy::with(driver, endpoint.address, |cli| cli.cores = "1".parse().ok());
        let mut client = proxy.connect();
        for query in [GET, POST] {
            client.send(query);
            proxy.await_turn();
            proxy.await_turn();
        }
        drop(go_on);
        assert_eq!([(); 2].map(|()| client.answer().body), [b"result"; 2]);
    });
}

#[test]
fn queries_leave_half_of_the_connections_to_senders_and_do_not_hold_up_a_stop() {
    let (endpoint, running) = working("");
    let proxy = Proxy::with("epoll", endpoint.address, |cli| {
        (cli.max_connections, cli.shutdown_timeout) = ("8".parse().ok(), Some("1h".into()));
    });
    let mut dashboards = [(); 4].map(|()| proxy.connect());
    dashboards.iter_mut().for_each(|it| it.send(GET));
    until("the queries run", || running() == 4);
    assert_eq!(proxy.connect().ask(GET).status, 503);
    assert_eq!(proxy.count(Counter::QueriesRefused), 1);
    assert_eq!(proxy.connect().ask(&push(5, b"data")).status, 204);
    proxy.running.stop();
    until("they end", || running() == 0);
}

#[test]
fn a_querys_url_may_fill_most_of_a_head() {
    let endpoint = answering();
    let proxy = Proxy::start("epoll", endpoint.address);
    let query =
        format!("GET /api/v1/query?query={} HTTP/1.1\r\nHost: h\r\n\r\n", "a".repeat(60_000));
    assert_eq!(proxy.connect().ask(query.as_bytes()).body, b"result");
}

#[test]
fn the_idle_connections_of_dashboards_leave_room_for_more_queries() {
    let endpoint = answering();
    let proxy =
        Proxy::with("epoll", endpoint.address, |cli| cli.max_connections = "8".parse().ok());
    let mut kept = Vec::new();
    for _ in 0..10 {
        let mut client = proxy.connect();
        let answer = client.ask(GET);
        assert_eq!(answer.body, b"result");
        kept.extend((!answer.head.contains("Connection: close")).then_some(client));
        until("the other connections are closed", || {
            proxy.connections().iter().sum::<u64>() == kept.len() as u64
        });
    }
    assert_eq!(kept.len(), 2);
}
