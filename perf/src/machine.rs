//! The machine at hand: its description, its ports and its limit of open files.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Mutex;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::fault::{During, Fault};

/// Returns the facts that belong to every quoted figure.
pub fn describe() -> Result<String, Fault> {
    let read = |path: &str| fs::read_to_string(path).during(path);
    let (cpus, kernel) = (read("/proc/cpuinfo")?, read("/proc/sys/kernel/osrelease")?);
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    Ok(format!(
        "{}, {} cores, Linux {}, load average {}",
        model.map_or("An unknown CPU", |(_, name)| name),
        std::thread::available_parallelism()?,
        kernel.trim(),
        read("/proc/loadavg")?.split(' ').next().unwrap_or_default(),
    ))
}

/// Lifts the soft limit, also for children: each replica of a fleet has a connection to each program.
pub fn raise_open_files() -> Result<(), Fault> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).during("open files")?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most).during("open files")
}

/// Returns a loopback address that was free for TCP and UDP a moment ago, and that no other run has got.
pub fn free_address() -> Result<SocketAddr, Fault> {
    static GIVEN: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());
    for _ in 0..1000 {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut given = GIVEN.lock().expect("nobody panics with it");
        if UdpSocket::bind(address).is_ok() && given.insert(address) {
            return Ok(address);
        }
    }
    Err(Fault("no port is free".into()))
}
