//! A real program, run on a port and in a directory of its own.
//!
//! Its drop kills it by its process id, so a failed assertion leaves nothing behind. If the whole
//! test process is killed, the kernel does the same (`setpriv --pdeathsig`). Its output is kept in
//! a file, and the end of it is shown when the test fails, for the reason of a failure is nearly
//! always in the log of another program.

use std::cell::RefCell;
use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::guard::Guard;

/// The longest time until a program answers: they start in under a second, but the machine may be
/// busy with compilers and other tests. Only a test that fails waits so long.
pub const START_MAX: Duration = Duration::from_secs(120);

pub const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Longer lines of a log are cut.
const LINE_SIGNS: usize = 200;

/// The number of lines that a failed test shows of each log.
const TAIL_LINES: usize = 20;

pub struct Program {
    name: String,
    log: PathBuf,
    child: Guard,
}

impl Program {
    /// Starts `binary` with `args`; its output is appended to NAME.log in `dir`.
    pub fn start(dir: &Path, name: &str, binary: &Path, args: &[String]) -> Program {
        assert!(
            binary.is_file(),
            "{} is missing: .ci/install brings what these tests need",
            binary.display()
        );
        let log = dir.join(format!("{name}.log"));
        let out = File::options().create(true).append(true).open(&log).expect("a log file");
        let err = out.try_clone().expect("a second handle of the log file");
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "--"])
            .arg(binary)
            .args(args)
            .current_dir(dir)
            .env("STATE_DIRECTORY", dir)
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err);
        Program { name: name.to_owned(), log, child: Guard::spawn(&mut command) }
    }

    /// Waits until `ready` holds; a program that ends or stays silent fails the test.
    pub fn await_ready(&mut self, mut ready: impl FnMut() -> bool) {
        let deadline = Instant::now() + START_MAX;
        while !ready() {
            if let Some(status) = self.child.status() {
                panic!("{} ended at its start: {status}", self.name);
            }
            assert!(Instant::now() < deadline, "{} does not get ready", self.name);
            thread::sleep(Duration::from_millis(50));
        }
    }

    pub fn log_file(&self) -> PathBuf {
        self.log.clone()
    }

    pub fn log(&self) -> String {
        let bytes = fs::read(&self.log).expect("the log file");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }

    /// Kills the program and waits for its end.
    pub fn kill(&mut self) {
        self.child.kill().expect("our own child");
        self.child.wait().expect("our own child");
    }

    /// Asks the program to end, and returns its status; the test fails if it is still there after
    /// `wait_max`.
    pub fn stop(&mut self, wait_max: Duration) -> ExitStatus {
        self.signal(Signal::TERM);
        let status = self.child.await_end(wait_max);
        status.unwrap_or_else(|| panic!("{} does not end after SIGTERM", self.name))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- the end of {}:", self.log.display());
            for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
                eprintln!("{line:.LINE_SIGNS$}");
            }
        }
    }
}

/// An empty directory of this name below cargo's own place for the files of tests. It stays after
/// the test, to be read.
pub fn fresh_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("real").join(name);
    if dir.exists() {
        fs::remove_dir_all(&dir).expect("the directory of an earlier run goes");
    }
    fs::create_dir_all(&dir).expect("a directory for the test");
    dir
}

/// Returns a port of the loopback that is free for TCP and UDP, and reserves it until the calling
/// thread ends. It lies below the range from which the kernel picks ports for outgoing connections and
/// for `bind` with port 0, so it stays free until its test uses it.
pub fn free_port() -> u16 {
    const FIRST: u16 = 15_000;
    const COUNT: u16 = 15_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Another test process starts elsewhere, so that a port rests after its test.
    let own = (std::process::id() % u32::from(COUNT)) as u16;
    // Relaxed: a counter that guards nothing.
    let steps = (0..COUNT).map(|_| NEXT.fetch_add(1, Ordering::Relaxed));
    let mut ports = steps.map(|step| FIRST + own.wrapping_mul(997).wrapping_add(step) % COUNT);
    ports.find(|port| reserve(*port) && is_unused(*port)).expect("a free port")
}

/// Returns false if a test in any process has reserved this port. The reservation is the name of an
/// abstract socket: it has the scope of a port, and a killed process leaves nothing behind.
pub fn reserve(port: u16) -> bool {
    thread_local!(static RESERVED: RefCell<Vec<UnixDatagram>> = RefCell::default());
    let name = net::SocketAddr::from_abstract_name(format!("highlander-test-port-{port}"));
    let socket = UnixDatagram::bind_addr(&name.expect("a short name"));
    socket.map(|it| RESERVED.with_borrow_mut(|all| all.push(it))).is_ok()
}

/// A trial `bind` won't do: a child that another test is just starting would keep that socket open.
fn is_unused(port: u16) -> bool {
    let tables =
        ["udp", "udp6"].map(|it| fs::read_to_string(format!("/proc/thread-self/net/{it}")));
    TcpStream::connect((LOCAL, port)).is_err()
        && !tables.iter().flatten().any(|table| table.contains(&format!(":{port:04X} ")))
}
