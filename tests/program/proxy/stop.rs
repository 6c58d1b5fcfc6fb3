//! Requests and samples that wait while their node stops.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use highlander::base::limits::{CORE_STUCK, STATE_WRITE_DEADLINE};
use highlander::runtime::metrics::Counter;
use rustix::process::Signal;

use crate::process::Program;
use crate::proxy::admin::{get, text};
use crate::proxy::cluster;
use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::*;
use crate::support::*;

/// Stops a proxy in the background, and returns when it takes no more connections.
fn begin_to_stop(proxy: Proxy) -> std::thread::JoinHandle<()> {
    let address = proxy.address;
    let stopping = spawn(move || proxy.running.stop());
    until("it stops listening", || std::net::TcpStream::connect(address).is_err());
    // Some beats, at each of which a waiting request looks at its route.
    sleep(Duration::from_millis(500));
    stopping
}

/// The promoted source `a` sends four scrapes. The last one follows a gap, and waits for the standby
/// `b` to fill it. Returns the times of the scrapes.
fn push_with_a_gap(a: &mut Client, b: &mut Client) -> [i64; 4] {
    let start = long_ago_ms();
    let times = [0, 1000, 2000, 9000].map(|at| start + at);
    for at in times {
        assert_eq!(a.ask(&request("a", 2, "", &scrape(&["work"], at))).status, 204);
        assert_eq!(b.ask(&request("b", 1, "", &scrape(&["work"], start))).status, 204);
    }
    times
}

#[test]
fn a_sample_of_the_promoted_source_that_waits_for_a_standby_is_sent_by_a_node_that_stops() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = Rig::start(&storage, Way::Direct);
    let (mut a, mut b) = (rig.proxy.connect(), rig.proxy.connect());
    let times = push_with_a_gap(&mut a, &mut b);
    assert_eq!(storage.times("work"), times[..3], "the standby may fill the gap");
    rig.stop();
    assert_eq!(storage.times("work"), times);
}

#[test]
fn a_request_that_still_waits_for_a_leader_at_the_end_of_the_shutdown_gets_503() {
    let (endpoint, ports) = (Endpoint::storage(), cluster::ports(3));
    let proxy = Proxy::with("epoll", endpoint.address, |cli| {
        cluster::node(&ports, 0)(cli);
        (cli.cluster_size, cli.shutdown_timeout) = (Some("3".into()), Some("2s".into()));
    });
    let mut source = proxy.connect();
    source.send(&request("a", 1, "", &scrape(&["up"], now_ms())));
    until("the request waits", || proxy.count(Counter::Parked) == 1);
    let stopping = begin_to_stop(proxy);
    let answer = source.answer();
    assert_eq!((answer.status, &answer.body[..]), (503, &b"highlander: shutting down\n"[..]));
    stopping.join().expect("it stops");
}

/// One core keeps trying to send what is held, long after the other has finished.
#[test]
fn a_core_that_has_finished_its_shutdown_is_not_reported_as_stuck() {
    static IS_DOWN: AtomicBool = AtomicBool::new(false);
    let storage = Storage::start(|_| match IS_DOWN.load(Ordering::Relaxed) {
        true => Verdict::refuse(500, "down"),
        false => Verdict::take(),
    });
    let (remote, admin) = (format!("http://{}", storage.endpoint.address), unused_address());
    let args = ["--cores", "2", "--admin", &admin.to_string(), "--shutdown-timeout", "60s"];
    let (mut program, address) = Program::start(&remote, &args);
    push_with_a_gap(&mut Client::connect(address), &mut Client::connect(address));
    IS_DOWN.store(true, Ordering::Relaxed);
    program.signal(Signal::TERM);
    sleep(Duration::from(CORE_STUCK) + Duration::from_secs(2));
    let health = get(&mut Client::connect(admin), "/-/healthy");
    assert_eq!(health.status, 200, "{}", text(&health));
    program.signal(Signal::TERM);
    assert_eq!(program.exit_code(), Some(130), "it was still shutting down");
    assert_eq!(program.lines.iter().find(|line| line.contains("has not moved")), None);
}

#[test]
fn a_request_that_waits_for_a_leader_gets_503_from_a_node_that_stood_still_past_its_deadline() {
    on_each_driver(|driver| {
        let [admin, own, peer] = [(); 3].map(|()| unused_address());
        let flags = format!(
            "--driver {driver} --admin {admin} -b {own} -c {peer} --cluster-size 3 --shutdown-timeout 1s"
        );
        let (mut program, address) = Program::start(
            &format!("http://{}", unused_address()),
            &Vec::from_iter(flags.split(' ')),
        );
        let mut source = Client::connect(address);
        source.send(&request("a", 1, "", &scrape(&["up"], now_ms())));
        until("the request waits", || {
            text(&get(&mut Client::connect(admin), "/metrics")).contains("requests_parked_total 1")
        });
        program.signal(Signal::TERM);
        until("it stops listening", || std::net::TcpStream::connect(address).is_err());
        // A beat, by which the cores have their deadline.
        sleep(Duration::from_millis(100));
        program.signal(Signal::STOP);
        sleep(Duration::from_millis(1500));
        program.signal(Signal::CONT);
        assert_eq!(source.answer().status, 503);
        assert_eq!(program.exit_code(), Some(0));
    });
}

#[test]
fn a_stop_waits_for_the_last_write_of_the_state_and_of_the_losses_until_its_deadline() {
    let storage = Storage::start(|_| Verdict::refuse(400, "bad"));
    for hanging in ["state.new", "hold/losses.new"] {
        let folder = Folder::new();
        let path = |name| folder.path().join(name);
        std::fs::create_dir(path("hold")).expect("the folder is ours");
        make_fifo(&path(hanging));
        let proxy = Proxy::with("epoll", storage.endpoint.address, |cli| {
            cli.state = Some(path("state").display().to_string());
            cli.hold_dir = Some(path("hold").display().to_string());
        });
        let push = request("a", 1, "", &scrape(&["up"], now_ms()));
        assert_eq!(proxy.connect().ask(&push).status, 400);
        let start = Instant::now();
        proxy.running.stop();
        assert!(start.elapsed() >= Duration::from(STATE_WRITE_DEADLINE), "{hanging}");
    }
}
