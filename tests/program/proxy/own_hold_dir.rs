//! The hold directory that the program chooses without `--hold-dir`.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use highlander::queue::io::disk::LockedDir;
use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use rustix::process::Signal;

use crate::process::Program;
use crate::proxy::admin::{get, text};
use crate::proxy::fleet::labelled;
use crate::proxy::handover::{now_ms, stored};
use crate::proxy::hold_dir::*;
use crate::support::*;

/// One machine, on which the program is started again and again.
struct Host {
    folder: Folder,
    listen: SocketAddr,
    admin: SocketAddr,
}

impl Host {
    fn new() -> Host {
        Host { folder: Folder::new(), listen: unused_address(), admin: unused_address() }
    }

    fn configure(&self, endpoint: &Endpoint) -> PathBuf {
        let file = self.folder.path().join("h.yml");
        let text = format!("remote_write: [{{url: 'http://{}'}}]", endpoint.address);
        fs::write(&file, text).expect("a new file");
        file
    }

    fn start(&self, endpoint: &Endpoint, flags: &str) -> Program {
        let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
        command.env_clear().env("HOME", self.folder.path());
        command.arg("--config").arg(self.configure(endpoint));
        let own = format!("-l {} --admin {} --cores 1 -t 200ms -e 1s", self.listen, self.admin);
        command.args(own.split(' ').chain(flags.split_whitespace()));
        let program = Program::run(command.args(["--health-expiry-max", "10s"]));
        until("it listens", || TcpStream::connect(self.admin).is_ok());
        until("it is ready", || get(&mut Client::connect(self.admin), "/-/ready").status == 200);
        program
    }

    fn directories(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.folder.path().join(".local/state/highlander"));
        entries.into_iter().flatten().flatten().map(|it| it.path()).collect()
    }

    fn status(&self) -> String {
        text(&get(&mut Client::connect(self.admin), "/status"))
    }
}

fn stop(mut program: Program) {
    program.signal(Signal::TERM);
    assert_eq!(program.exit_code(), Some(0));
}

/// Makes the files of a directory look as if nobody had used them for years.
fn age(directory: &Path) {
    for entry in fs::read_dir(directory).expect("it is there").flatten() {
        let file = File::open(entry.path()).expect("it is ours");
        file.set_modified(SystemTime::UNIX_EPOCH).expect("it is ours");
    }
}

/// Leaves a standby's last scrapes in the directory. Returns the time of the first scrape.
fn hold_and_stop(host: &Host, endpoint: &Endpoint) -> i64 {
    let (program, start) = (host.start(endpoint, ""), now_ms() - 10_000);
    let _open = push_to_with_standby_ahead(host.listen, start);
    stop(program);
    start
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("a new folder");
    for entry in fs::read_dir(from).expect("it is there").flatten() {
        fs::copy(entry.path(), to.join(entry.file_name())).expect("it is ours");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn held_samples_follow_their_senders_to_a_storage_that_has_moved_and_to_more_addresses() {
    for is_moved in [true, false] {
        let (host, [old, new]) = (Host::new(), [(); 2].map(|()| Endpoint::storage()));
        let start = hold_and_stop(&host, &old);
        let more = format!("-l {}", unused_address());
        let _next = if is_moved { host.start(&new, "") } else { host.start(&old, &more) };
        assert_eq!(Client::connect(host.listen).ask(&of_standby(start, OF_STANDBY)).status, 204);
        let all = || [stored(&old), stored(&new)].concat();
        until("each round is stored once", || all().len() as i64 == OF_STANDBY + 1);
        assert_eq!(host.directories().len(), 1);
        until("the note goes", || !host.status().contains("have changed since the last start"));
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn held_samples_do_not_reach_the_storage_of_other_senders_on_the_same_port() {
    let (host, [meant, other]) = (Host::new(), [(); 2].map(|()| Endpoint::storage()));
    hold_and_stop(&host, &meant);
    // Two replicas with the first pair's names, so that their requests are recorded too.
    let push_of_strangers = || {
        for (name, weight) in [("a", 5), ("b", 1)] {
            let mut message = WriteRequestBuilder::new();
            message.push(
                &[("__name__", "stranger"), ("instance", "a")],
                &[Sample { value: 3.0, timestamp_ms: now_ms() }],
            );
            let body = snappy::encode(&message.finish()).expect("it is small");
            let request = remote_write(name, weight, "prometheus.WriteRequest", &body);
            assert_eq!(Client::connect(host.listen).ask(&request).status, 204);
        }
    };
    // Their records must not claim the first pair's at the next start.
    let between = host.start(&other, "");
    until("the status says why they wait", || {
        host.status().contains("have changed since the last start")
    });
    push_of_strangers();
    stop(between);
    // That is longer than the recovered sources count as live.
    let last = host.start(&other, "--gap-wait 15s");
    push_of_strangers();
    until("they are listed", || host.status().contains("were buffered for other endpoints"));
    let aside = host.directories()[0].join("set-aside");
    assert!(fs::read_dir(aside).expect("it is made").count() > 0);
    stop(last);
    let values = Vec::from_iter(stored(&other).into_iter().map(|it| it.1));
    assert!(!values.is_empty() && values.iter().all(|it| *it == 3.0), "{values:?}");
}

#[test]
fn of_several_directories_the_last_is_taken_and_the_others_are_listed_and_never_sent() {
    let (host, endpoint) = (Host::new(), Endpoint::storage());
    let start = hold_and_stop(&host, &endpoint);
    let own = host.directories().remove(0);
    // As 1.2.0 has left them.
    fs::remove_file(own.join("listen")).expect("it is there");
    let earlier = own.with_file_name(format!("hold-{}-2", host.listen.port()));
    copy(&own, &earlier);
    age(&earlier);
    let second = host.start(&endpoint, "");
    assert_each_round_once(&endpoint, start, OF_STANDBY);
    until("it is listed", || host.status().contains("these buffered samples were left in"));
    stop(second);
    fs::remove_dir_all(own).expect("it is ours");
    let third = host.start(&endpoint, "");
    third.line_with("0 held requests found");
    third.line_with("of an earlier process, which this one does not send");
    assert!(!host.status().contains("these buffered samples were left in"));
}

#[test]
fn a_process_on_the_same_port_of_another_address_has_a_directory_of_its_own() {
    let (host, endpoint) = (Host::new(), Endpoint::storage());
    let _first = host.start(&endpoint, "");
    let listen = SocketAddr::new([127, 0, 0, 2].into(), host.listen.port());
    let host = Host { listen, admin: unused_address(), ..host };
    let second = host.start(&endpoint, "");
    assert!(host.directories().len() == 2 && !host.status().contains("only in memory"));
    // A third has other endpoints, so it leaves the directory of a stopped one alone too.
    drop(second);
    let listen = SocketAddr::new([127, 0, 0, 3].into(), host.listen.port());
    let (host, other) = (Host { listen, ..host }, Endpoint::storage());
    host.start(&other, "").line_with("-3: 0 held requests found");
}

#[test]
fn the_directory_follows_a_reload_to_another_storage() {
    let (host, [old, new]) = (Host::new(), [(); 2].map(|()| Endpoint::storage()));
    let first = host.start(&old, "");
    let before = host.directories();
    let owner = || fs::read(before[0].join("owner")).expect("it is there");
    let first_owner = owner();
    host.configure(&new);
    first.signal(Signal::HUP);
    until("the directory has the new owner", || owner() != first_owner);
    first.line_with("read again");
    let start = now_ms() - 10_000;
    let _open = push_to_with_standby_ahead(host.listen, start);
    drop(first);
    let _second = host.start(&new, "");
    assert_each_round_once(&new, start, OF_STANDBY);
    assert_eq!((host.directories(), stored(&old).len()), (before, 0));
}

#[test]
fn a_directory_that_holds_nothing_goes_at_the_stop_or_at_another_start() {
    let (host, [one, other]) = (Host::new(), [(); 2].map(|()| Endpoint::storage()));
    stop(host.start(&one, ""));
    assert_eq!(host.directories().len(), 0);
    drop(host.start(&one, ""));
    let [killed] = &host.directories()[..] else { panic!("a killed process leaves its own") };
    fs::write(killed.join("losses.json"), "{}").expect("it is ours");
    age(killed);
    let host = Host { listen: unused_address(), ..host };
    let running = host.start(&other, "");
    until("it is deleted", || !killed.exists());
    stop(running);
    let _without = host.start(&one, "--hold-dir none");
    assert!(host.directories().is_empty() && !host.status().contains("only in memory"));
}

#[test]
fn without_a_writable_home_it_starts_and_takes_its_directory_as_soon_as_it_can() {
    let (host, endpoint) = (Host::new(), Endpoint::storage());
    let obstacle = host.folder.path().join(".local");
    fs::write(&obstacle, "").expect("a new file");
    let first = host.start(&endpoint, "");
    assert!(host.status().contains("buffered samples are only in memory"));
    fs::remove_file(obstacle).expect("it is ours");
    until("the note goes", || !host.status().contains("only in memory"));
    let start = now_ms() - 10_000;
    let _open = push_to_with_standby_ahead(host.listen, start);
    stop(first);
    let _second = host.start(&endpoint, "");
    assert_each_round_once(&endpoint, start, OF_STANDBY);
}

#[test]
fn the_note_stays_while_samples_from_before_the_directory_are_buffered() {
    let (host, endpoint) = (Host::new(), Endpoint::storage());
    let obstacle = host.folder.path().join(".local");
    fs::write(&obstacle, "").expect("a new file");
    let _running = host.start(&endpoint, "");
    let open = push_to_with_standby_ahead(host.listen, now_ms() - 10_000);
    fs::remove_file(obstacle).expect("it is ours");
    until("the note changes", || host.status().contains("there was no hold directory until then"));
    drop(open);
    until("it goes once they are sent", || !host.status().contains("only in memory"));
}

#[test]
fn a_directory_that_is_taken_late_is_not_replayed_and_its_held_samples_are_listed() {
    let (host, endpoint) = (Host::new(), Endpoint::storage());
    hold_and_stop(&host, &endpoint);
    let own = host.directories().remove(0);
    let lock = LockedDir::open(&own).expect("nobody has it");
    let running = host.start(&endpoint, "--shutdown-timeout 100ms");
    assert!(host.status().contains("another Highlander process is using it"));
    drop(lock);
    let message = "had to start without its hold directory";
    until("they are set aside", || own.join("set-aside").exists());
    assert!(fs::read_to_string(own.join("losses.json")).is_ok_and(|it| it.contains(message)));
    until("they are listed", || host.status().contains(message));
    stop(running);
    assert_eq!(stored(&endpoint).len() as i64, OF_PROMOTED);
    assert_eq!(fs::read_dir(own.join("set-aside")).expect("it is made").count(), 1);
}

#[test]
fn a_senders_group_survives_a_restart() {
    let (host, endpoint) = (Host::new(), Endpoint::storage());
    let flags = "--group-labels cluster --replica-labels __replica__";
    let push = |all: &[(&str, &str)]| {
        assert_eq!(Client::connect(host.listen).ask(&labelled("0", all, now_ms())).status, 204);
    };
    let first = host.start(&endpoint, flags);
    push(&[("up", "east"), ("up", "east"), ("up", "disks")]);
    stop(first);
    let _second = host.start(&endpoint, flags);
    push(&[("up", "disks")]);
    let status = host.status();
    assert!(status.contains("\"east\"") && !status.contains("\"disks\""), "{status}");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_replica_that_ends_during_a_restart_is_missed_after_each_restart_until_it_is_retired() {
    let (host, endpoint) = (Host::new(), Endpoint::storage());
    let push = |name: &str| {
        Client::connect(host.listen).ask(&labelled(name, &[("up", "eu")], now_ms()));
        std::thread::sleep(std::time::Duration::from_millis(100));
    };
    let mut program = host.start(&endpoint, "");
    until("the roster is saved", || {
        ["a", "b"].into_iter().for_each(push);
        let saved = fs::read_to_string(host.directories()[0].join("groups.json"));
        saved.is_ok_and(|it| it.contains(r#""live":{"a""#))
    });
    for _ in 0..2 {
        program.signal(Signal::TERM);
        program.exit_code();
        program = host.start(&endpoint, "");
        until("b is missed", || {
            push("a");
            host.status().contains("replica 'b' has sent nothing")
        });
    }
    let retire =
        b"POST /-/retire?source=b HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n";
    assert_eq!(Client::connect(host.admin).ask(retire).status, 200);
    stop(program);
    let saved = fs::read_to_string(host.directories()[0].join("groups.json")).expect("it stays");
    assert!(!saved.contains("last_heard"), "{saved}");
}
