//! The proxy with its own flags before an endpoint that keeps the arrived bodies, and a reader of
//! its log.
//!
//! Unlike a candidate of the runner it has all cores, as by default, and its readiness is not
//! tested with a push: the first push would be promoted.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use crate::endpoint::Endpoint;
use crate::fault::{During, Fault};
use crate::runner::bench::{Folder, free_ports, wait_until_ready};
use crate::runner::child::{Child, Pipes, Recipe};
use crate::runner::proc;

/// The pause between two reads of the log.
const POLL: Duration = Duration::from_millis(20);

/// Targets of the promoted source and the standby.
pub const PROMOTED: &str = "/api/v1/write?highlander_source=a&highlander_weight=50";
pub const STANDBY: &str = "/api/v1/write?highlander_source=b&highlander_weight=10";

/// A running proxy and its endpoint.
pub struct Rig {
    pub proxy: Child,
    /// The proxy's address.
    pub address: SocketAddr,
    pub endpoint: Endpoint,
    _folder: Folder,
}

/// Busy time of the machine at one moment.
pub struct Busy {
    at: Instant,
    machine_s: f64,
    proxy_s: f64,
    own_s: f64,
}

/// The path `named`, or the release build of the repository.
pub fn binary(named: Option<&Path>) -> Result<PathBuf, Fault> {
    let path = match named {
        // The proxy runs in a folder of its own.
        Some(path) => std::path::absolute(path).during(path.display())?,
        None => Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/release/highlander"),
    };
    match path.is_file() {
        true => Ok(path),
        false => Err(Fault(format!("{}: not there; build it first", path.display()))),
    }
}

impl Rig {
    /// Starts both; `flags` are separated by spaces.
    pub fn start(binary: &Path, flags: &str) -> Result<Self, Fault> {
        let folder = Folder::create()?;
        let endpoint = Endpoint::start()?;
        let (port, _) = free_ports()?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let (listen, remote) = (address.to_string(), format!("http://{}", endpoint.address));
        let own = ["-l", listen.as_str(), "-r", remote.as_str(), "-i", "perf"];
        let binary = binary.to_string_lossy();
        let argv = std::iter::once(&*binary).chain(own);
        let argv = argv.chain(flags.split_whitespace()).map(str::to_owned).collect();
        let cores = format!("0-{}", cores()?.saturating_sub(1));
        let recipe = Recipe { name: String::from("highlander"), argv, cores };
        let mut proxy = Child::start(&recipe, &folder.0, Pipes::None)?;
        wait_until_ready(&mut proxy, || TcpStream::connect(address).map(drop).during(address))?;
        Ok(Self { proxy, address, endpoint, _folder: folder })
    }

    /// Waits until the log has a line with this text, and returns the line from there on.
    pub fn wait_for(&mut self, text: &str, timeout: Duration) -> Result<String, Fault> {
        let since = Instant::now();
        loop {
            self.proxy.check()?;
            let log = self.proxy.log()?;
            // The last line may still be incomplete.
            let whole = log.rsplit_once('\n').map_or("", |(whole, _)| whole);
            let found =
                whole.lines().find_map(|line| line.find(text).map(|at| line[at..].to_owned()));
            match found {
                Some(line) => return Ok(line),
                None if since.elapsed() > timeout => {
                    let what = format!("has not said {text:?} in {} s", timeout.as_secs());
                    return Err(self.proxy.failure(&what));
                }
                None => thread::sleep(POLL),
            }
        }
    }

    pub fn busy(&self) -> Result<Busy, Fault> {
        Ok(Busy {
            at: Instant::now(),
            machine_s: (0..cores()?).map(proc::core_busy_s).sum::<Result<f64, Fault>>()?,
            proxy_s: proc::cpu_s(self.proxy.pid())?,
            own_s: proc::cpu_s(std::process::id())?,
        })
    }
}

impl Busy {
    /// Seconds since `before`.
    pub fn s_since(&self, before: &Busy) -> f64 {
        (self.at - before.at).as_secs_f64()
    }

    pub fn proxy_s_since(&self, before: &Busy) -> f64 {
        self.proxy_s - before.proxy_s
    }

    /// CPU seconds of all processes but this program and its proxy since `before`.
    pub fn others_s_since(&self, before: &Busy) -> f64 {
        (self.machine_s - before.machine_s - (self.own_s - before.own_s)).max(0.0)
    }
}

pub fn cores() -> Result<usize, Fault> {
    std::thread::available_parallelism().map(usize::from).during("cores")
}
