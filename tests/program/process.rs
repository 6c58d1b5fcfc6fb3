//! The program as a process: its exit codes, its log, its signals, its memory.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use highlander::tls::crypto_provider;
use highlander::wire::remote_write::protocol::Protocol;
use rustix::process::Signal;

use crate::guard::Guard;
use crate::proxy::handover::{now_ms, write};
use crate::support::{Endpoint, Folder, make_fifo, temp_file, until, unused_address};

const PATIENCE: Duration = Duration::from_secs(30);

/// The process ends with the test.
pub struct Program {
    child: Guard,
    /// The log.
    pub lines: Receiver<String>,
}

impl Program {
    /// Starts the program on a free port before `remote`.
    pub fn start(remote: &str, args: &[&str]) -> (Program, SocketAddr) {
        Program::start_by(Command::new(env!("CARGO_BIN_EXE_highlander")), remote, args)
    }

    /// Like [`Program::start`], with a command that becomes the program.
    pub fn start_by(mut command: Command, remote: &str, args: &[&str]) -> (Program, SocketAddr) {
        command
            .args(["-l", "127.0.0.1:0"])
            .args(["-r", remote].iter().filter(|_| !remote.is_empty()));
        let program = Program::run(command.args(args));
        let first = program.line();
        let address = first.rsplit("binding address: ").next().expect("a last part");
        let address = address.parse().expect("the first line tells the address");
        (program, address)
    }

    pub fn run(command: &mut Command) -> Program {
        let mut child = Guard::spawn(command.stderr(Stdio::piped()));
        let stderr = child.stderr.take().expect("it is piped");
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                let _ = sender.send(line);
            }
        });
        Program { child, lines }
    }

    fn line(&self) -> String {
        self.lines.recv_timeout(PATIENCE).expect("a line comes in time")
    }

    /// Reads the log until a line contains `what`.
    pub fn line_with(&self, what: &str) -> String {
        loop {
            let line = self.line();
            if line.contains(what) {
                return line;
            }
        }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }

    pub fn exit_code(&mut self) -> Option<i32> {
        self.child.await_end(PATIENCE).expect("it ends").code()
    }

    fn memory_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id()));
        let status = status.expect("the process is there");
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("a size");
        let kib: u64 = line.split_whitespace().nth(1).expect("a number").parse().expect("digits");
        kib / 1024
    }
}

fn run(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_highlander")).args(args).output().expect("it was built")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn storage() -> SocketAddr {
    Endpoint::storage().address
}

fn push(stream: &mut TcpStream, query: &str) -> String {
    let request = format!("POST /w{query} HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\n\r\nabc");
    stream.write_all(request.as_bytes()).expect("it reads");
    stream.set_read_timeout(Some(PATIENCE)).expect("a live socket");
    let mut answer = [0; 1000];
    let bytes = stream.read(&mut answer).expect("it answers");
    String::from_utf8_lossy(&answer[..bytes]).into_owned()
}

#[test]
fn every_bad_value_is_named_at_once_and_nothing_is_bound() {
    let port = unused_address();
    let listen = port.to_string();
    let args = ["-l", &listen, "-r", "ftp://x", "-t", "0", "-e", "soon", "--driver", "kqueue"];
    let output = run(&args);
    assert_eq!(output.status.code(), Some(2));
    let text = stderr(&output);
    for flag in ["--remote", "--health-tick", "--health-expiry", "--driver"] {
        assert!(text.contains(flag), "{flag} in {text}");
    }
    assert!(TcpStream::connect(port).is_err());
    assert_eq!(run(&["--nonsense"]).status.code(), Some(2));
}

#[test]
fn sighup_has_the_configuration_read_again_and_ends_nothing() {
    let (storage, file) = (storage(), temp_file("max_body: 2B\n"));
    let path = file.display().to_string();
    let (mut program, address) =
        Program::start(&format!("http://{storage}"), &["--config", &path, "--health-tick", "2s"]);
    let mut stream = TcpStream::connect(address).expect("it listens");
    assert!(push(&mut stream, "").starts_with("HTTP/1.1 413"));
    // Flags win over the file, as at the start.
    std::fs::write(&file, "max_body: 3B\nhealth_tick: 7s\n").expect("the file is ours");
    program.signal(Signal::HUP);
    let line = program.line_with("read again");
    assert!(line.ends_with("configuration read again for SIGHUP: --max-body changed"), "{line}");
    let mut stream = TcpStream::connect(address).expect("it listens");
    assert!(push(&mut stream, "").starts_with("HTTP/1.1 204"));
    std::fs::write(&file, "max_body: 4B\ncores: many\ndriver: none\n").expect("the file is ours");
    program.signal(Signal::HUP);
    program.line_with("the reload asked for by SIGHUP has failed");
    for (line, key) in [(2, "cores"), (3, "driver")] {
        assert!(program.line().contains(&format!("{path}:{line}: {key}: ")));
    }
    std::fs::write(&file, "max_body: 4B\nlog_format: json\nlog_level: error\n")
        .expect("the file is ours");
    program.signal(Signal::HUP);
    program.line_with("--log-format can't change while it runs: restart");
    // The connection is older than all those reloads.
    assert!(push(&mut stream, "").starts_with("HTTP/1.1 204"));
    program.signal(Signal::TERM);
    assert_eq!(program.exit_code(), Some(0));
}

#[test]
fn a_file_that_does_not_come_holds_up_neither_requests_nor_the_end() {
    let (storage, file) = (storage(), temp_file("max_body: 2B\n"));
    let path = file.display().to_string();
    let flags = ["--config", &path, "--shutdown-timeout", "1s"];
    let (mut program, address) = Program::start(&format!("http://{storage}"), &flags);
    // An open for reading waits for a writer, as nothing writes to this FIFO.
    std::fs::remove_file(&file).expect("it is there");
    make_fifo(&file);
    for _ in 0..3 {
        program.signal(Signal::HUP);
        std::thread::sleep(Duration::from_millis(100));
    }
    let mut stream = TcpStream::connect(address).expect("it listens");
    assert!(push(&mut stream, "").starts_with("HTTP/1.1 413"));
    program.signal(Signal::TERM);
    assert_eq!(program.exit_code(), Some(0));
}

#[test]
fn a_cluster_without_a_key_is_refused_beyond_loopback() {
    let output = run(&["-b", "0.0.0.0:6746"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--cluster-insecure"), "{}", stderr(&output));
}

#[test]
fn a_node_that_the_others_could_not_relay_to_does_not_start() {
    let bind = ["-b", "0.0.0.0:0", "--cluster-insecure", "--cluster-advertise", "10.0.0.1"];
    let output = run(&[&["-l", "127.0.0.1:0"], &bind[..]].concat());
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("all are loopback"), "{}", stderr(&output));
}

#[test]
fn an_address_for_the_cluster_that_is_taken_is_an_error() {
    let taken = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("a bound socket").to_string();
    let output = run(&["-l", "127.0.0.1:0", "-b", &address]);
    assert_eq!(output.status.code(), Some(1));
    let fault_line = format!("can't bind --cluster-bind {address}");
    assert!(stderr(&output).contains(&fault_line), "{}", stderr(&output));
}

#[test]
fn a_taken_port_is_an_error_and_never_a_second_listener() {
    let (_first, address) = Program::start("http://127.0.0.1:1", &[]);
    let output = run(&["-l", &address.to_string(), "-r", "http://127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains(&format!("can't listen on {address}")), "{}", stderr(&output));
}

#[test]
fn version_and_help_are_answers_and_no_errors() {
    let version = run(&["--version"]);
    assert_eq!(version.status.code(), Some(0));
    let expected =
        format!("highlander {} ({})\n", env!("CARGO_PKG_VERSION"), env!("HIGHLANDER_COMMIT"));
    assert_eq!(String::from_utf8_lossy(&version.stdout), expected);
    assert_eq!(run(&["--help"]).status.code(), Some(0));
}

#[test]
fn the_log_begins_and_goes_on_as_the_originals() {
    let remote = format!("http://{}", storage());
    let args = ["-i", "1", "-t", "200ms", "-e", "1s"];
    let (program, address) = Program::start(&remote, &args);
    let mut lines: Vec<String> = (0..4).map(|_| program.line()).collect();
    let mut first = TcpStream::connect(address).expect("it listens");
    push(&mut first, "?highlander_weight=50");
    let first_address = first.local_addr().expect("a live socket");
    lines.push(program.line_with("source"));
    drop(first);
    lines.push(program.line_with("source"));
    let mut second = TcpStream::connect(address).expect("it listens");
    let second_address = second.local_addr().expect("a live socket");
    // Without a weight, only remote write makes a source.
    second.write_all(&write("b", 0, Protocol::V1, now_ms(), 1.0)).expect("it reads");
    lines.push(program.line_with("source"));

    let expected = [
        format!("remote address: {remote}"),
        "health tick: 200ms".to_owned(),
        "health expiry: 1s".to_owned(),
        "instance ID: 1".to_owned(),
        format!("new source : '{first_address}' (bigger Highlander Weight) (0 -> 50)"),
        format!("lost source : '{first_address}' (no data for 1s)"),
        format!("new source : '{second_address}' (no current promoted source) (0)"),
    ];
    for (line, expected) in lines.iter().zip(&expected) {
        let (time, text) = line.split_at("2019/08/29 17:03:43 ".len());
        let shape: String =
            time.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
        assert_eq!((shape.as_str(), text), ("0000/00/00 00:00:00 ", expected.as_str()));
    }
    assert_eq!(lines.len(), expected.len());
}

#[test]
fn a_log_in_json_is_json() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
    command.args(["-l", "127.0.0.1:0", "--log-format", "json"]).stderr(Stdio::piped());
    let mut child = Guard::spawn(&mut command);
    let mut line = String::new();
    let stderr = child.stderr.take().expect("it is piped");
    BufReader::new(stderr).read_line(&mut line).expect("a line");
    assert!(line.starts_with("{\"ts\":\"") && line.ends_with("\"}\n"), "{line}");
    assert!(line.contains("\"level\":\"info\",\"msg\":\"binding address: 127.0.0.1:"), "{line}");
}

#[test]
fn a_password_on_the_command_line_is_warned_of_and_never_logged() {
    let args = ["-u", "me", "-p", "geheim"];
    let (program, _) = Program::start("http://127.0.0.1:1", &args);
    let mut lines = Vec::new();
    while !lines.last().is_some_and(|line: &String| line.contains("cores:")) {
        lines.push(program.line());
    }
    let all = lines.concat();
    assert!(all.contains("--remote-password is visible"), "{all}");
    assert!(!all.contains("geheim") && !all.contains("bWU6Z2VoZWlt"), "{all}");
}

#[test]
fn an_endpoint_without_a_trusted_certificate_is_logged_once() {
    let made = || rcgen::generate_simple_self_signed(vec!["127.0.0.1".into()]).expect("an address");
    let (shown, trusted) = (made(), made());
    let ca_file = temp_file(&trusted.cert.pem());
    let provider = Arc::new(crypto_provider());
    let key = shown.signing_key.serialize_der();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("both versions")
        .with_no_client_auth()
        .with_single_cert(vec![shown.cert.der().clone()], key.try_into().expect("a key"));
    let config = Arc::new(config.expect("they belong together"));
    let endpoint = Endpoint::raw(move |mut stream, _| {
        let mut tls = rustls::ServerConnection::new(config.clone()).expect("it is good");
        let _ = tls.complete_io(&mut stream);
    });
    let remote = format!("https://{}", endpoint.address);
    let ca_file = ca_file.to_str().expect("a path of ASCII");
    let args = ["--remote-ca-file", ca_file, "--cores", "1"];
    let (mut program, address) = Program::start(&remote, &args);
    let mut stream = TcpStream::connect(address).expect("it listens");
    for _ in 0..3 {
        assert!(push(&mut stream, "").starts_with("HTTP/1.1 502"));
    }
    let mut lines = vec![program.line_with("endpoint")];
    program.signal(Signal::TERM);
    assert_eq!(program.exit_code(), Some(0));
    lines.extend(program.lines.iter());
    let fault_lines = lines.iter().filter(|line| line.contains("endpoint"));
    let fault_lines: Vec<&str> = fault_lines.map(String::as_str).collect();
    assert_eq!(fault_lines.len(), 1, "{lines:?}");
    let expected = "endpoint's certificate is not trusted: it is signed by an unknown CA";
    assert!(fault_lines[0].contains(expected), "{fault_lines:?}");
}

#[test]
fn a_signal_ends_it_with_0_and_a_second_one_at_once() {
    for signal in [Signal::TERM, Signal::INT] {
        let (mut program, address) = Program::start(&format!("http://{}", storage()), &[]);
        let mut stream = TcpStream::connect(address).expect("it listens");
        assert!(push(&mut stream, "").starts_with("HTTP/1.1 204"));
        program.signal(signal);
        assert_eq!(program.exit_code(), Some(0), "{signal:?}");
    }

    // An endpoint that never answers makes the first signal wait.
    let hanging = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let remote = format!("http://{}", hanging.local_addr().expect("a bound socket"));
    let (mut program, address) = Program::start(&remote, &[]);
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").expect("it reads");
    program.line_with("new source");
    program.signal(Signal::TERM);
    let start = Instant::now();
    while TcpStream::connect(address).is_ok() {
        assert!(start.elapsed() < PATIENCE, "it still listens");
    }
    assert!(program.child.status().is_none(), "it waits");
    program.signal(Signal::TERM);
    assert_eq!(program.exit_code(), Some(130));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs strace")]
fn a_core_that_hangs_is_logged_and_so_is_its_recovery() {
    let mut strace = Command::new("strace");
    // With -D the program itself is our child. Only its core waits in epoll.
    strace.args([
        "-D",
        "-f",
        "--seccomp-bpf",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "trace=/^epoll_p?wait",
    ]);
    strace.args(["-e", "inject=/^epoll_p?wait:delay_exit=10s:when=1"]);
    strace.arg(env!("CARGO_BIN_EXE_highlander"));
    let args = ["--cores", "1", "--driver", "epoll"];
    let (program, _) = Program::start_by(strace, &format!("http://{}", storage()), &args);
    program.line_with("incident: the worker thread of core 0 has not responded for");
    program.line_with("resolved: a worker thread was stuck");
}

#[test]
fn a_state_file_that_cannot_be_written_is_logged_once_and_when_it_can_again() {
    let folder = Folder::new();
    let state = folder.path().join("state");
    // The state is written to this path first, and a directory stands there.
    let beside = state.with_extension("new");
    std::fs::create_dir(&beside).expect("a new folder");
    let file = state.to_str().expect("a path of ASCII");
    let args = ["--state", file, "--health-tick", "50ms"];
    let (program, address) = Program::start(&format!("http://{}", storage()), &args);
    let mut stream = TcpStream::connect(address).expect("it listens");
    push(&mut stream, "?highlander_weight=1");
    program.line_with("can't save which replicas are promoted: ");
    std::thread::sleep(Duration::from_millis(500)); // Ten ticks more.
    std::fs::remove_dir(&beside).expect("it is empty");
    // A busy machine's disk may be logged as slow meanwhile.
    let mut lines = std::iter::repeat_with(|| program.line());
    let line = lines.find(|it| !it.ends_with("the disk takes its time")).expect("lines go on");
    assert!(line.ends_with("saving which replicas are promoted works again"), "{line}");
    assert!(std::fs::read_to_string(&state).expect("it is written").contains("127.0.0.1"));
}

#[test]
fn a_pause_of_our_own_is_not_a_silence_of_the_sources() {
    let args = ["-t", "200ms", "-e", "3s", "--health-expiry-max", "3s", "--merge", "off"];
    let (program, address) = Program::start(&format!("http://{}", storage()), &args);
    let (mut first, mut second) = (
        TcpStream::connect(address).expect("it listens"),
        TcpStream::connect(address).expect("it listens"),
    );
    push(&mut first, "?highlander_source=first");
    push(&mut second, "?highlander_source=second");
    program.line_with("new source");
    for _ in 0..3 {
        program.signal(Signal::STOP);
        std::thread::sleep(Duration::from_millis(3500));
        // The source sends this meanwhile, and it is read after the pause; the second source's
        // request comes first.
        let request = |name: &str| {
            format!("GET /?highlander_source={name} HTTP/1.1\r\nHost: a\r\n\r\n").into_bytes()
        };
        second.write_all(&request("second")).expect("the kernel takes it");
        first.write_all(&request("first")).expect("the kernel takes it");
        program.signal(Signal::CONT);
        for stream in [&mut first, &mut second] {
            let mut answer = [0; 1000];
            assert!(stream.read(&mut answer).expect("it answers") > 0);
        }
        push(&mut first, "?highlander_source=first");
        push(&mut second, "?highlander_source=second");
    }
    let lines: Vec<String> = program.lines.try_iter().collect();
    assert!(lines.iter().all(|line| !line.contains("lost source")), "{lines:?}");
}

#[test]
fn silent_connections_do_not_use_up_the_descriptors() {
    // The limit has room for the program's own descriptors and some 30 connections.
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -n 128; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_highlander")]);
    let (program, address) = Program::start_by(shell, &format!("http://{}", storage()), &[]);
    program.line_with("max connections lowered");
    let silent: Vec<TcpStream> =
        (0..100).map(|_| TcpStream::connect(address).expect("it listens")).collect();
    let mut refused = TcpStream::connect(address).expect("it listens");
    assert!(push(&mut refused, "").starts_with("HTTP/1.1 503"), "refused, but answered");
    drop(silent);
    let start = Instant::now();
    loop {
        let mut good = TcpStream::connect(address).expect("it listens");
        if push(&mut good, "").starts_with("HTTP/1.1 204") {
            break;
        }
        assert!(start.elapsed() < PATIENCE, "there is no room again");
    }
}

#[test]
fn four_hundred_half_sent_requests_cost_little_and_disturb_no_other() {
    let (program, address) = Program::start(&format!("http://{}", storage()), &[]);
    let mut good = TcpStream::connect(address).expect("it listens");
    push(&mut good, "?highlander_weight=5");
    let head =
        "POST /w?highlander_weight=99 HTTP/1.1\r\nHost: a\r\nContent-Length: 31457280\r\n\r\n";
    let half: Vec<TcpStream> = (0..400)
        .map(|number| {
            let mut stream = TcpStream::connect(address).expect("it listens");
            let text = if number % 2 == 0 { &head[..40] } else { head };
            stream.write_all(text.as_bytes()).expect("it reads");
            if number % 2 == 1 {
                stream.write_all(&vec![7; 30_000]).expect("it reads");
            }
            stream
        })
        .collect();
    for _ in 0..200 {
        assert!(push(&mut good, "?highlander_weight=5").starts_with("HTTP/1.1 204"));
    }
    assert!(program.memory_mib() < 300, "{} MiB", program.memory_mib());
    // The good source has not waited for the others to be given up: their bodies are still awaited.
    for stream in half.iter().skip(1).step_by(2) {
        stream.set_nonblocking(true).expect("a live socket");
        let answer = stream.peek(&mut [0]).map_err(|error| error.kind());
        assert_eq!(answer, Err(std::io::ErrorKind::WouldBlock));
    }
}

#[test]
fn the_memory_of_large_bodies_goes_back_to_the_system_while_the_process_is_quiet() {
    let (program, address) = Program::start(&format!("http://{}", unused_address()), &[]);
    let (idle, part) = (program.memory_mib(), vec![1; 20 << 20]);
    let head =
        format!("POST /write HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n", part.len() + 1);
    let senders = [(); 8].map(|()| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(&part)).expect("it reads");
        stream
    });
    until("the bodies are in memory", || program.memory_mib() > idle + 140);
    drop(senders);
    until("the memory is returned", || program.memory_mib() < idle + 50);
}
