//! A proxy in this process, a simulated endpoint, and a client that writes raw bytes.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use highlander::cli::Cli;
use highlander::config::Config;
use highlander::election::group_view::Cause;
use highlander::ledger::io::history::HandoverRecord;
use highlander::runtime::metrics::Counter;
use highlander::server::{self, RunningServer};
use highlander::wire::remote_write::encoding::Decoder;
use highlander::wire::remote_write::points::Counts;
use highlander::wire::remote_write::protocol::Protocol;
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::endpoint::content_length;
pub use crate::endpoint::{Endpoint, Got, NO_CONTENT, answer_each, read_request};
use crate::program::{LOCAL, free_port};

/// Longer than any deliberate wait of a test; shorter than a person waits for a test.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// The drivers under test. Containers often forbid io_uring, so only `all-tests` asks for it. A kernel
/// without it then fails the tests.
pub const DRIVERS: &[&str] =
    if cfg!(feature = "all-tests") { &["uring", "epoll"] } else { &["epoll"] };

pub fn on_each_driver(test: impl Fn(&str)) {
    for driver in DRIVERS {
        eprintln!("driver: {driver}");
        test(driver);
    }
}

/// Returns an address at which nothing listens, unless this test starts to. A port from `bind` with
/// port 0 won't do: once it is closed, the kernel may give it to the storage of another test.
pub fn unused_address() -> SocketAddr {
    SocketAddr::new(LOCAL, free_port())
}

/// The folder is empty at first and removed with the test.
pub struct Folder(tempfile::TempDir);

impl Folder {
    pub fn new() -> Folder {
        Folder(tempfile::tempdir().expect("a new folder"))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// Returns a file with this text, which is removed with the test.
pub fn temp_file(text: &str) -> tempfile::TempPath {
    let path = tempfile::NamedTempFile::new().expect("a new file").into_temp_path();
    std::fs::write(&path, text).expect("the file is ours");
    path
}

/// Makes a FIFO. Opening it hangs until its other end is opened, as a file on a dead disk does.
pub fn make_fifo(path: &Path) {
    mkfifoat(CWD, path, Mode::RUSR | Mode::WUSR).expect("a new file");
}

/// A proxy on a free port, before `endpoint`.
pub struct Proxy {
    pub running: Running,
    pub address: SocketAddr,
}

impl Proxy {
    pub fn start(driver: &str, endpoint: SocketAddr) -> Proxy {
        Proxy::with(driver, endpoint, |_| {})
    }

    pub fn with(driver: &str, endpoint: SocketAddr, change: impl FnOnce(&mut Cli)) -> Proxy {
        Proxy::run(Proxy::config(driver, endpoint, change))
    }

    /// The configuration that [`Proxy::with`] starts.
    pub fn config(driver: &str, endpoint: SocketAddr, change: impl FnOnce(&mut Cli)) -> Config {
        let mut cli = Cli {
            listen: vec!["127.0.0.1:0".into()],
            remote: Some(format!("http://{endpoint}")),
            instance_id: Some("test".into()),
            driver: Some(driver.into()),
            cores: Some("2".into()),
            log_level: Some("error".into()),
            ..Cli::default()
        };
        change(&mut cli);
        Config::from_cli(&cli).expect("the test's flags are good")
    }

    pub fn run(config: Config) -> Proxy {
        Proxy::of(server::start(config).expect("the driver is there and the port is free"))
    }

    pub fn of(server: RunningServer) -> Proxy {
        Proxy { address: server.addresses()[0], running: Running(Some(server)) }
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address)
    }

    /// Returns once the only core has been told of all bytes that had reached its sockets before.
    pub fn await_turn(&self) {
        assert_eq!(self.connections().len(), 1, "another core could answer");
        assert_eq!(self.connect().ask(b"GET / HTTP/1.1\r\n\r\n").status, 400);
    }

    /// Returns the sum of a counter over all threads.
    pub fn count(&self, counter: Counter) -> u64 {
        self.running.admin_state.total(counter)
    }

    /// Counts the promotions of all groups.
    pub fn promotions(&self) -> u64 {
        Cause::ALL.iter().map(|cause| self.running.admin_state.groups.promotions(*cause)).sum()
    }

    /// Returns the latest hand-overs, oldest first.
    pub fn history(&self) -> Vec<HandoverRecord> {
        self.running.admin_state.ledgers.context.history.all()
    }

    /// Returns the number of connections on each core.
    pub fn connections(&self) -> Vec<u64> {
        let cores = self.running.admin_state.cores.iter();
        cores.map(|core| core.load.connections.load(Ordering::Relaxed)).collect()
    }
}

/// A server that ends with its test. Left running, hundreds of them would take the processors from
/// the later tests.
pub struct Running(Option<RunningServer>);

impl Running {
    pub fn stop(mut self) {
        self.0.take().into_iter().for_each(RunningServer::stop);
    }
}

impl Deref for Running {
    type Target = RunningServer;

    fn deref(&self) -> &RunningServer {
        self.0.as_ref().expect("only its end takes the server")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // A stop may wait for an endpoint that hangs, and the test need not.
        if let Some(server) = self.0.take() {
            std::thread::spawn(|| server.stop());
        }
    }
}

/// A client that writes raw bytes and reads whole answers.
pub struct Client<S = TcpStream> {
    pub stream: S,
    unread: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub head: String,
    pub body: Vec<u8>,
}

impl Answer {
    /// The head of an answer of our own without its date, which it must have.
    pub fn undated(&self) -> String {
        let (before, rest) = self.head.split_once("Date: ").expect("our own answers have a date");
        let (date, after) = rest.split_once("\r\n").expect("a line ends");
        assert!(date.len() == 29 && date.ends_with(" GMT"), "{date}");
        format!("{before}{after}")
    }
}

impl Client {
    pub fn connect(address: SocketAddr) -> Client {
        Client::of(TcpStream::connect(address).expect("the proxy listens"))
    }

    pub fn of(stream: TcpStream) -> Client {
        stream.set_read_timeout(Some(PATIENCE)).expect("a live socket");
        stream.set_nodelay(true).expect("a live socket");
        Client::over(stream)
    }
}

impl<S: Read + Write> Client<S> {
    pub fn over(stream: S) -> Client<S> {
        Client { stream, unread: Vec::new() }
    }

    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the proxy reads");
    }

    /// Reads one answer: with a length, in chunks, without a body, or until the close.
    pub fn answer(&mut self) -> Answer {
        self.answer_to("POST")
    }

    pub fn answer_to(&mut self, method: &str) -> Answer {
        let head_bytes = loop {
            if let Some(at) = find(&self.unread, b"\r\n\r\n") {
                break at + 4;
            }
            assert!(
                self.fill() > 0,
                "closed in a head: {:?}",
                String::from_utf8_lossy(&self.unread)
            );
        };
        let head: Vec<u8> = self.unread.drain(..head_bytes).collect();
        let head = String::from_utf8(head).expect("heads in tests are text");
        let status: u16 = head[9..12].parse().expect("a status");
        let body = if method == "HEAD" || status == 204 || status == 304 || status < 200 {
            Vec::new()
        } else if head.to_lowercase().contains("transfer-encoding: chunked") {
            self.chunks()
        } else if let Some(length) = content_length(&head) {
            self.exactly(length)
        } else {
            while self.fill() > 0 {}
            std::mem::take(&mut self.unread)
        };
        Answer { status, head, body }
    }

    pub fn ask(&mut self, bytes: &[u8]) -> Answer {
        self.send(bytes);
        self.answer()
    }

    /// Asserts that the other end closes and sends nothing more.
    pub fn assert_closed(&mut self) {
        while self.fill() > 0 {}
        assert_eq!(String::from_utf8_lossy(&self.unread), "");
    }

    fn chunks(&mut self) -> Vec<u8> {
        let mut body = Vec::new();
        loop {
            let line = loop {
                match find(&self.unread, b"\r\n") {
                    Some(at) => break at,
                    None => assert!(self.fill() > 0, "closed in chunks"),
                }
            };
            let size: Vec<u8> = self.unread.drain(..line + 2).collect();
            let size = String::from_utf8_lossy(&size[..line]).into_owned();
            let size = usize::from_str_radix(&size, 16).expect("a chunk size");
            let data = self.exactly(size + 2);
            body.extend_from_slice(&data[..size]);
            if size == 0 {
                return body;
            }
        }
    }

    fn exactly(&mut self, bytes: usize) -> Vec<u8> {
        while self.unread.len() < bytes {
            assert!(self.fill() > 0, "closed in a body");
        }
        self.unread.drain(..bytes).collect()
    }

    fn fill(&mut self) -> usize {
        let mut piece = vec![0; 64 * 1024];
        match self.stream.read(&mut piece) {
            Ok(bytes) => {
                self.unread.extend_from_slice(&piece[..bytes]);
                bytes
            }
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => 0,
            Err(error) => panic!("no answer in time: {error}"),
        }
    }
}

pub fn find(bytes: &[u8], what: &[u8]) -> Option<usize> {
    memchr::memmem::find(bytes, what)
}

/// A request of a source with `weight`. It does not claim to be remote write, so its body may be
/// anything.
pub fn push(weight: u64, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "POST /api/v1/write?highlander_weight={weight} HTTP/1.1\r\nHost: proxy:9091\r\n\
         User-Agent: Prometheus/3.5.0\r\nContent-Length: {}\r\nContent-Type: text/plain\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

/// A remote write request of a source with `weight`, if `body` is a valid one.
pub fn remote_write(source: &str, weight: u64, message: &str, body: &[u8]) -> Vec<u8> {
    let head = format!(
        "POST /api/v1/write?highlander_weight={weight}&highlander_source={source} HTTP/1.1\r\n\
         Host: proxy:9091\r\nContent-Length: {}\r\nContent-Encoding: snappy\r\n\
         Content-Type: application/x-protobuf;proto={message}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat()
}

impl Endpoint {
    /// Takes everything, in both versions.
    pub fn storage() -> Endpoint {
        Endpoint::start(taken)
    }

    /// A port at which nothing listens.
    pub fn nowhere() -> Endpoint {
        Endpoint::at(unused_address())
    }
}

/// A storage's 204, which counts the points of a request in version 2.
pub fn taken(got: &Got) -> Vec<u8> {
    if !got.head.contains("io.prometheus.write.v2.Request") {
        return NO_CONTENT.to_vec();
    }
    let counts = Counts::of_block(Protocol::V2, &got.body, 8 << 20, &mut Decoder::default());
    let samples = counts.unwrap_or_default().samples;
    format!(
        "HTTP/1.1 204 No Content\r\nX-Prometheus-Remote-Write-Samples-Written: {samples}\r\n\r\n"
    )
    .into_bytes()
}

/// Polls until `is_so` returns true; `what` names the condition in a failure.
pub fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < PATIENCE, "never: {what}");
        // A loop without a pause would take a whole core from the other tests.
        std::thread::sleep(Duration::from_millis(1).max(start.elapsed() / 100));
    }
}

/// Waits until a file contains `part`, and returns its text. A stop does not wait long for a slow disk.
pub fn await_file(path: &Path, part: &str) -> String {
    let read = || std::fs::read_to_string(path).unwrap_or_default();
    until(&format!("{} contains {part}", path.display()), || read().contains(part));
    read()
}

/// A body that differs at each place, so that a shifted copy is noticed.
pub fn body(bytes: usize) -> Vec<u8> {
    // The bytes repeat after this many, and an unoptimised build copies faster than it computes.
    const PERIOD: usize = 1 << 21;
    let first =
        (0..bytes.min(PERIOD) as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8);
    let mut body = Vec::from_iter(first).repeat(bytes.div_ceil(PERIOD));
    body.truncate(bytes);
    body
}

#[test]
fn a_free_port_is_reserved_for_its_test() {
    let port = free_port();
    // The kernel keeps the reservation, so another process gets the same answer.
    assert!(!crate::program::reserve(port));
    assert!(TcpListener::bind((LOCAL, port)).is_ok());
}
