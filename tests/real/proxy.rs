//! A Highlander as a process.

use std::env;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::program::{Program, free_port};
use crate::target::now_ms;
use crate::wait::WAIT_MAX;

const THIS_BUILD: &str = env!("CARGO_BIN_EXE_highlander");

pub struct Proxy {
    program: Program,
    place: Place,
}

/// Address, files and arguments of a Highlander.
#[derive(Clone, Debug)]
pub struct Place {
    pub dir: PathBuf,
    /// The name of its log.
    pub name: String,
    pub address: SocketAddr,
    /// The command that starts the program, such as one that enters a namespace; empty for none.
    pub by: Vec<String>,
    pub args: Vec<String>,
}

impl Proxy {
    /// Starts a Highlander before the storage on the loopback's port `remote`.
    pub fn start(dir: &Path, remote: u16, flags: &[&str]) -> Proxy {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let mut args: Vec<String> = vec!["--listen".into(), address.to_string()];
        args.extend(["--remote".into(), format!("http://127.0.0.1:{remote}")]);
        args.extend(flags.iter().map(|flag| (*flag).to_owned()));
        let name = "proxy".to_owned();
        Proxy::start_at(Place { dir: dir.to_owned(), name, address, by: Vec::new(), args })
    }

    /// With `HIGHLANDER_BEFORE` the first process is of that earlier build, and each restart an
    /// upgrade.
    pub fn start_at(mut place: Place) -> Proxy {
        if !place.args.iter().any(|it| it == "--admin") {
            let admin = SocketAddr::new(place.address.ip(), free_port());
            place.args.extend(["--admin".into(), admin.to_string()]);
        }
        let earlier = env::var("HIGHLANDER_BEFORE").ok();
        Proxy { program: serve(&place, earlier.as_deref().unwrap_or(THIS_BUILD)), place }
    }

    /// Ends the program and starts it again on the same port; returns the status of the old
    /// process.
    pub fn restart(&mut self) -> ExitStatus {
        let status = self.stop();
        self.start_again();
        status
    }

    /// Ends the program in good order and returns its status.
    pub fn stop(&mut self) -> ExitStatus {
        // Longer than the default `--shutdown-timeout`, and the time that it needs before that.
        self.program.stop(Duration::from_secs(50))
    }

    /// Has the program read its configuration file again.
    pub fn reload(&self) {
        self.program.signal(Signal::HUP);
    }

    pub fn kill(&mut self) {
        self.program.kill();
    }

    /// Starts the program again after its end, on the same port and with the same flags.
    pub fn start_again(&mut self) {
        self.program = serve(&self.place, THIS_BUILD);
    }

    /// Stops the process, as on an overloaded machine: its connections stay open and silent.
    pub fn freeze(&self) {
        self.program.signal(Signal::STOP);
    }

    pub fn thaw(&self) {
        self.program.signal(Signal::CONT);
    }

    pub fn address(&self) -> SocketAddr {
        self.place.address
    }

    pub fn admin(&self) -> SocketAddr {
        let given = self.place.args.iter().skip_while(|it| *it != "--admin").nth(1);
        given.and_then(|it| it.parse().ok()).expect("each node has an admin listener")
    }

    /// The log of all its processes, one after the other.
    pub fn log(&self) -> String {
        self.program.log()
    }

    pub fn log_file(&self) -> PathBuf {
        self.program.log_file()
    }

    /// The lines of its log about the election, without their times.
    pub fn election(&self) -> Vec<String> {
        let log = self.program.log();
        let lines = log.lines().filter_map(|line| {
            let at = line.find("new source : '").or_else(|| line.find("lost source : '"))?;
            Some(line[at..].to_owned())
        });
        lines.collect()
    }

    /// Waits until the log has at least `count` lines of the election, and returns the last of
    /// these with the time at which it was seen, in milliseconds since 1970.
    pub fn await_election(&self, count: usize, wait_max: Duration) -> (String, i64) {
        let deadline = Instant::now() + wait_max;
        loop {
            let lines = self.election();
            if let Some(line) = lines.get(count - 1) {
                return (line.clone(), now_ms());
            }
            let waited = wait_max.as_secs();
            assert!(Instant::now() < deadline, "no {count} lines in {waited} s, but {lines:#?}");
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Asserts that the log has the cost of at least `count_min` hand-overs, and that none of them
    /// has lost a sample.
    pub fn assert_handed_over(&self, count_min: usize) {
        const FIELDS: [&str; 10] = [
            "reason", "from", "to", "bridged", "bodies", "replayed", "skipped", "lost", "duration",
            "peak",
        ];
        let deadline = Instant::now() + WAIT_MAX;
        let lines = loop {
            let lines = self.hand_overs();
            if lines.len() >= count_min || Instant::now() >= deadline {
                break lines;
            }
            thread::sleep(Duration::from_millis(100));
        };
        assert!(lines.len() >= count_min, "{count_min} hand-overs are due, but {lines:#?}");
        for line in &lines {
            for name in FIELDS {
                assert!(field(line, name).is_some(), "no field {name} in {line}");
            }
            assert_eq!(field(line, "lost"), Some("0"), "{line}");
        }
    }

    /// The lines of its log with the cost of a hand-over.
    pub fn hand_overs(&self) -> Vec<String> {
        let log = self.program.log();
        let lines =
            log.lines().filter(|line| line.contains("hand-over") && line.contains(" lost="));
        lines.map(str::to_owned).collect()
    }
}

/// Starts the program and waits until it logs that it listens, and does. After a restart the old
/// log is still there and says so too.
fn serve(place: &Place, binary: &str) -> Program {
    let Place { dir, name, address, by, args } = place;
    let says_so = |log: &str| log.matches(&format!("binding address: {address}")).count();
    let before = says_so(&fs::read_to_string(dir.join(format!("{name}.log"))).unwrap_or_default());
    let mut program = match by.split_first() {
        None => Program::start(dir, name, Path::new(binary), args),
        Some((first, rest)) => {
            let args = [rest, &[binary.to_owned()], args].concat();
            Program::start(dir, name, Path::new(first), &args)
        }
    };
    let log = program.log_file();
    program.await_ready(|| {
        let log = fs::read_to_string(&log).unwrap_or_default();
        says_so(&log) > before && TcpStream::connect(address).is_ok()
    });
    program
}

/// The value of a field in a line of the log, up to its first space.
pub fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

#[test]
fn the_fields_of_a_line_of_the_log_are_read() {
    let line = "2026/01/31 17:03:55 hand-over reason=lost from='a b' lost=0 peak=1MiB";
    assert_eq!(field(line, "reason"), Some("lost"));
    assert_eq!(field(line, "lost"), Some("0"));
    assert_eq!(field(line, "peak"), Some("1MiB"));
    assert_eq!(field(line, "skipped"), None);
}
