//! Dashboards whose storage's host name leads to the proxy.

use std::io::Write as _;
use std::sync::Mutex;
use std::sync::mpsc::channel;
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
fn a_query_passes_a_queue_by_and_its_failure_is_no_fault() {
    let folder = Folder::new();
    let queue = format!("queue: {{dir: '{}'}}", folder.path().display());
    let queued = rig_of(&[stanza(&answering(), "", &["delivery: queued", &queue])]);
    assert_eq!(queued.proxy.connect().ask(POST).body, b"result");
    let down = rig_of(&[stanza(&Endpoint::nowhere(), "", &[])]);
    assert_eq!(down.proxy.connect().ask(POST).status, 502);
    assert_eq!(down.status()["wrong"].to_string(), "[]");
}
