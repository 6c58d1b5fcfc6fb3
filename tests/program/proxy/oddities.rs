//! Oddities of endpoints and replicas as they are reported: in the log, and in the status.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use rustix::process::Signal;

use crate::process::Program;
use crate::proxy::admin::{get, text, value};
use crate::proxy::handover::now_ms;
use crate::proxy::storage;
use crate::support::*;

struct Node {
    program: Program,
    address: SocketAddr,
    admin: SocketAddr,
}

impl Node {
    fn start(endpoint: &Endpoint) -> Node {
        let admin = unused_address();
        let remote = format!("http://{}", endpoint.address);
        let args = ["--admin", &admin.to_string(), "--cores", "1", "-t", "200ms"];
        let (program, address) = Program::start(&remote, &args);
        Node { program, address, admin }
    }

    fn page(&self, path: &str) -> String {
        text(&get(&mut Client::connect(self.admin), path))
    }

    /// The faults that the status names.
    fn wrong(&self) -> Vec<String> {
        let status: serde_json::Value =
            serde_json::from_str(&self.page("/api/v1/status")).expect("it is JSON");
        let texts = status["wrong"].as_array().expect("a list").iter();
        texts.map(|text| text.as_str().expect("a text").to_owned()).collect()
    }

    /// Ends the process, and returns the lines of its log that contain `what`.
    fn logged(mut self, what: &str) -> Vec<String> {
        self.program.signal(Signal::TERM);
        assert_eq!(self.program.exit_code(), Some(0));
        self.program.lines.iter().filter(|line| line.contains(what)).collect()
    }
}

/// A request with a sample of each of these series, which have a label of their source.
fn request(source: &str, weight: u64, series: &[&str]) -> Vec<u8> {
    let mut message = WriteRequestBuilder::new();
    for name in series {
        let sample = [Sample { value: 1.0, timestamp_ms: now_ms() }];
        message.push(&[("__name__", name), ("replica", source)], &sample);
    }
    let body = snappy::encode(&message.finish()).expect("it is small");
    remote_write(source, weight, "prometheus.WriteRequest", &body)
}

#[test]
fn a_redirect_that_is_followed_is_reported_once() {
    let storage = Endpoint::storage();
    let location = format!("http://{}/w", storage.address);
    let answer = format!("HTTP/1.1 308 X\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n");
    let first = Endpoint::start(move |_| answer.clone().into_bytes());
    let node = Node::start(&first);
    let mut source = Client::connect(node.address);
    for _ in 0..3 {
        assert_eq!(source.ask(&request("a", 1, &["up"])).status, 204);
    }
    assert_eq!(storage.got().len(), 3);
    let told = format!(
        "storage '{}' redirects to {location}, so each request goes out twice. Configure the URL that it redirects to.",
        first.address
    );
    assert!(node.wrong().contains(&told), "{:?}", node.wrong());
    let lines = node.logged("redirects");
    assert!(lines.len() == 1 && lines[0].ends_with(&told), "{lines:?}");
}

#[test]
fn an_invalid_series_is_reported_with_its_labels_and_the_endpoints_error_message() {
    let endpoint = Endpoint::start(|got| {
        let message = snappy::decode(&got.body, 1 << 20).expect("it can be read");
        match find(&message, b"bad") {
            Some(_) => b"HTTP/1.1 500 X\r\nContent-Length: 9\r\n\r\nnot twice".to_vec(),
            None => b"HTTP/1.1 204 No Content\r\n\r\n".to_vec(),
        }
    });
    let node = Node::start(&endpoint);
    let mut source = Client::connect(node.address);
    for at in [1, 2] {
        let twice = storage::series(&[("__name__", "bad"), ("zone", "a"), ("zone", "b")], at);
        let batch = [storage::scrape(&["first"], at), twice].concat();
        assert_eq!(source.ask(&storage::request("a", 1, "", &batch)).status, 204);
    }
    let refused = value(&node.page("/metrics"), "highlander_samples_refused_total");
    assert_eq!(refused, Some(2.0));
    let told = format!(
        "endpoint '{}' answered 500 (not twice) and took all but 1 series of a request, 1 sample \
         dropped: {{__name__=\"bad\", zone=\"a\", zone=\"b\"}}",
        endpoint.address
    );
    let lines = node.logged("took all but");
    assert!(lines.len() == 1 && lines[0].ends_with(&told), "{lines:?}");
}

#[test]
fn replicas_that_differ_in_a_label_are_reported_with_the_flag_that_takes_it_out() {
    let endpoint = Endpoint::storage();
    let node = Node::start(&endpoint);
    let mut sources = [("a", 5), ("b", 1)].map(|it| (it, Client::connect(node.address)));
    let told = "'a' and 'b' send the same series except for the label 'replica', so only the promoted one is stored, \
                and after a failover \
                the storage has each series twice. If they are replicas, set --replica-labels replica. If they are \
                servers of two sites, give each its own highlander_group. That flag replaces the default list, so \
                add any other replica label that you use.";
    // To list the series takes ten seconds at least.
    let deadline = Instant::now() + 3 * PATIENCE;
    while !node.wrong().iter().any(|text| text == told) {
        assert!(Instant::now() < deadline, "it is not in {:?}", node.wrong());
        for ((name, weight), client) in &mut sources {
            let series = ["one", "two", "three", "four", "five"];
            assert_eq!(client.ask(&request(name, *weight, &series)).status, 204);
        }
        std::thread::sleep(Duration::from_millis(300));
    }
    let lines = node.logged("--replica-labels");
    assert!(lines.len() == 1 && lines[0].ends_with(told), "{lines:?}");
}

#[test]
fn the_log_reports_when_an_endpoint_begins_and_stops_to_refuse() {
    let statuses = [("bad", 400), ("denied", 401), ("down", 503)];
    let storage =
        storage::Storage::start(move |got| match statuses.iter().find(|it| got.has(it.0)) {
            Some((words, status)) => storage::Verdict::refuse(*status, words),
            None => storage::Verdict::take(),
        });
    let (program, address) =
        Program::start(&format!("http://{}", storage.endpoint.address), &["--merge", "off"]);
    let mut source = Client::connect(address);
    for (name, status) in [statuses, statuses].concat() {
        assert_eq!(source.ask(&request("a", 1, &[name])).status, status);
    }
    let count = |lines: &[String], parts: [&str; 2]| {
        lines.iter().filter(|line| parts.iter().all(|it| line.contains(it))).count()
    };
    let (mut lines, name) = (Vec::new(), format!("storage '{}'", storage.endpoint.address));
    until("each start has its end", || {
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(source.ask(&request("a", 1, &["good"])).status, 204);
        lines.extend(program.lines.try_iter());
        let begun = count(&lines, ["incident: ", ""]);
        begun > 0 && count(&lines, ["resolved: ", ""]) == begun
    });
    for (words, status) in [statuses[0], statuses[2]] {
        let line = format!("incident: {name} answers {status}: {words}");
        assert_eq!(count(&lines, [&line, ""]), 1, "{lines:?}");
    }
    assert_eq!(count(&lines, [" denied: storage", "401: denied"]), 1, "{lines:?}");
    assert_eq!(count(&lines, ["resolved: ", &name]), 2, "{lines:?}");
}
