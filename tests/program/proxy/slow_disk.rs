//! `--hold-dir` on a disk that is slow or hangs. `strace` delays the writes of the real program.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use highlander::wire::remote_write::protocol::Protocol;
use rustix::process::Signal;

use crate::process::Program;
use crate::program::free_port;
use crate::proxy::admin::{get, text, value};
use crate::proxy::handover::{now_ms, stored, write};
use crate::proxy::hold_dir::{
    OF_PROMOTED, OF_STANDBY, assert_each_round_once, holding, of_promoted, of_standby,
};
use crate::support::*;

struct Node {
    program: Program,
    address: SocketAddr,
    admin: SocketAddr,
}

impl Node {
    /// Starts the program with one core. Each write to a file takes `delay`.
    fn start(endpoint: &Endpoint, folder: &Folder, delay: &str) -> Node {
        Node::delaying("pwritev", endpoint, folder, delay)
    }

    /// Delays each system call of this name, and lists it with its file's path in `calls`.
    fn delaying(call: &str, endpoint: &Endpoint, folder: &Folder, delay: &str) -> Node {
        let mut strace = Command::new("strace");
        // With -D the program itself is our child, and gets the signals.
        strace
            .args(["-D", "-f", "--seccomp-bpf", "-qq", "-y", "-o"])
            .arg(folder.path().join("calls"));
        strace.args(["-e", &format!("trace={call}")]);
        strace.args(["-e", &format!("inject={call}:delay_enter={delay}")]);
        strace.arg(env!("CARGO_BIN_EXE_highlander"));
        let (admin, hold) = (format!("127.0.0.1:{}", free_port()), folder.path().join("hold"));
        let hold = hold.to_str().expect("it is text");
        // No source is lost while the other waits for its answer, and the next process waits no longer than a test.
        let args =
            ["--cores", "1", "--admin", &admin, "--hold-dir", hold, "--health-expiry-max", "10s"];
        let (program, address) =
            Program::start_by(strace, &format!("http://{}", endpoint.address), &args);
        program.line_with("cores: ");
        Node { program, address, admin: admin.parse().expect("an address") }
    }

    fn page(&self, path: &str) -> String {
        text(&get(&mut Client::connect(self.admin), path))
    }

    fn await_disk_named(&self) {
        let fault = "--hold-dir is on a disk that can't keep up";
        until("the status names the disk", || self.page("/status").contains(fault));
    }
}

impl Drop for Node {
    /// A killed program is not gone before its tracer has sat out the delay.
    fn drop(&mut self) {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.program.id()));
        let status = status.unwrap_or_default();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:\t"));
        if let Some(tracer) = tracer.filter(|id| *id != "0") {
            let _ = Command::new("kill").args(["-s", "KILL", tracer]).status();
        }
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs strace")]
fn a_disk_that_hangs_refuses_the_standby_and_holds_up_nobody_else() {
    let (endpoint, folder, start) = (Endpoint::storage(), Folder::new(), now_ms() - 10_000);
    let node = Node::start(&endpoint, &folder, "120s");
    let [mut a, mut b, mut other] = [(); 3].map(|()| Client::connect(node.address));
    assert_eq!(a.ask(&of_promoted(start, 0)).status, 204);
    b.send(&of_standby(start, OF_STANDBY));
    node.await_disk_named();
    for scrape in 1..OF_PROMOTED {
        assert_eq!(a.ask(&of_promoted(start, scrape)).status, 204);
        let request = write("c&highlander_group=other", 1, Protocol::V1, start + scrape, 3.0);
        assert_eq!(other.ask(&request).status, 204);
    }
    let of = |value: f64| stored(&endpoint).iter().filter(|it| it.1 == value).count() as i64;
    assert_eq!([of(1.0), of(3.0)], [OF_PROMOTED, OF_PROMOTED - 1]);
    // The retry is not on the disk either.
    for refused in [b.answer(), b.ask(&of_standby(start, OF_STANDBY))] {
        assert!(refused.status == 503 && text(&refused).contains("--hold-dir"), "{refused:?}");
    }
    let unwritten = value(&node.page("/metrics"), "highlander_hold_dir_records_unwritten_total");
    assert_eq!((unwritten, node.page("/-/healthy").as_str()), (Some(2.0), "healthy\n"));
    drop((a, b, other));
    node.program.signal(Signal::TERM);
    node.program.line_with("were not written to --hold-dir");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs strace")]
fn on_a_slow_disk_a_standby_is_answered_only_when_its_request_outlives_kill_9() {
    let (endpoint, folder, start) = (Endpoint::storage(), Folder::new(), now_ms() - 10_000);
    let node = Node::start(&endpoint, &folder, "200ms");
    let [mut a, mut b] = [(); 2].map(|()| Client::connect(node.address));
    assert_eq!(a.ask(&of_promoted(start, 0)).status, 204);
    for scrape in 1..OF_STANDBY {
        assert_eq!(b.ask(&of_standby(start, scrape)).status, 204);
        if scrape < OF_PROMOTED {
            assert_eq!(a.ask(&of_promoted(start, scrape)).status, 204);
        }
    }
    node.await_disk_named();
    assert_eq!(b.ask(&of_standby(start, OF_STANDBY)).status, 204);
    drop(node);
    let _proxy = Proxy::with("epoll", endpoint.address, holding(&folder));
    assert_each_round_once(&endpoint, start, OF_STANDBY + 1);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs strace")]
fn a_request_that_is_at_the_storage_has_its_record_on_a_quick_disk() {
    static IS_RECORDED: AtomicBool = AtomicBool::new(false);
    let (folder, start) = (Folder::new(), now_ms() - 10_000);
    let hold = folder.path().join("hold");
    let endpoint = Endpoint::start(move |got| {
        let files = std::fs::read_dir(&hold).expect("the proxy has made it").flatten();
        let mut contents = files.filter_map(|file| std::fs::read(file.path()).ok());
        IS_RECORDED.store(contents.any(|it| find(&it, &got.body).is_some()), Ordering::SeqCst);
        taken(got)
    });
    // Writes take longer than the way to the storage, and still count as quick.
    let node = Node::start(&endpoint, &folder, "2ms");
    let [mut a, mut b] = [(); 2].map(|()| Client::connect(node.address));
    assert_eq!(a.ask(&of_promoted(start, 0)).status, 204);
    assert_eq!(b.ask(&of_standby(start, 0)).status, 204);
    // On a busy machine the disk seems slow now and then.
    let (mut time, mut in_a_row) = (start, 0);
    until("five requests in a row are recorded first", || {
        time += 1000;
        assert_eq!(a.ask(&write("a", 5, Protocol::V1, time, 1.0)).status, 204);
        in_a_row = if IS_RECORDED.swap(false, Ordering::SeqCst) { in_a_row + 1 } else { 0 };
        in_a_row == 5
    });
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs strace")]
fn held_requests_are_flushed_to_the_disk_and_nobody_waits_for_that() {
    let (endpoint, folder, start) = (Endpoint::storage(), Folder::new(), now_ms() - 10_000);
    let node = Node::delaying("fdatasync", &endpoint, &folder, "120s");
    let [mut a, mut b] = [(); 2].map(|()| Client::connect(node.address));
    assert_eq!(a.ask(&of_promoted(start, 0)).status, 204);
    assert_eq!(b.ask(&of_standby(start, 1)).status, 204);
    until("the flush has begun", || {
        std::fs::read_to_string(folder.path().join("calls")).is_ok_and(|it| it.contains(".hold>"))
    });
    assert_eq!(b.ask(&of_standby(start, 2)).status, 204);
    assert_eq!(a.ask(&of_promoted(start, 1)).status, 204);
}

#[test]
fn a_long_start_is_healthy_and_not_ready() {
    let (endpoint, folder) = (Endpoint::storage(), Folder::new());
    // Reading a pipe lasts until the test writes to it.
    let pipe = folder.path().join("losses.json");
    make_fifo(&pipe);
    let admin = format!("127.0.0.1:{}", free_port());
    let args = ["--admin", &admin, "--hold-dir", folder.path().to_str().expect("it is text")];
    let (program, address) = Program::start(&format!("http://{}", endpoint.address), &args);
    let mut admin = Client::connect(admin.parse().expect("an address"));
    let mut statuses =
        || ["/-/healthy", "/-/ready", "/status"].map(|it| get(&mut admin, it).status);
    // Longer than the five seconds after which a core counts as stuck.
    (0..6).for_each(|_| assert_eq!(statuses(), [200, 503, 503]));
    let mut source = Client::connect(address);
    source.send(&of_promoted(now_ms(), 0));
    std::fs::write(pipe, r#"{"version":1,"losses":[]}"#).expect("the program reads it");
    program.line_with("cores: ");
    until("it is ready", || {
        let [healthy, ready, _] = statuses();
        assert_eq!(healthy, 200);
        ready == 200
    });
    assert_eq!(source.answer().status, 204);
}
