//! Reasons why a server did not start, or a reload could not make its endpoints and queues.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::config::TlsSettingFault;
use crate::queue::io::recovery::OpenError;

/// Why the server could not start, or a reload could not create its endpoints and queues. After one
/// of these errors, nothing is left running.
#[derive(Debug)]
pub enum StartError {
    /// A listener can't be bound, for example because its port is in use.
    Listen(SocketAddr, io::Error),
    /// The core with this index can't start: the system lacks threads, descriptors, or the
    /// requested I/O driver.
    Core(usize, io::Error),
    Thread(io::Error),
    /// The file with the promoted sources can't be read or written.
    State(PathBuf, io::Error),
    /// The cluster node can't be set up on this gossip address.
    Cluster(SocketAddr, io::Error),
    /// A file for the etcd can't be used.
    Lease(io::Error),
    /// A TLS file of an endpoint can't be used any more.
    Tls(TlsSettingFault),
    /// The process has seen too many endpoint names or routes. Only reloads get that far.
    TooManyEndpoints(String),
    /// The web config file of this flag can't be used, for these reasons.
    Access(&'static str, Vec<String>),
    Queue(PathBuf, OpenError),
    HoldDir(PathBuf, io::Error),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Listen(address, error) => write!(f, "can't listen on {address}: {error}"),
            StartError::Core(index, error) => write!(f, "can't start core {index}: {error}"),
            StartError::Thread(error) => write!(f, "can't start a thread: {error}"),
            StartError::State(path, error) => write!(f, "--state {}: {error}", path.display()),
            StartError::Cluster(address, error) => {
                write!(f, "can't bind --cluster-bind {address}: {error}")
            }
            StartError::HoldDir(dir, error) if error.kind() == io::ErrorKind::WouldBlock => {
                write!(f, "--hold-dir {}: another Highlander process is using it", dir.display())
            }
            StartError::HoldDir(dir, error) => write!(f, "--hold-dir {}: {error}", dir.display()),
            StartError::Lease(error) => write!(f, "--cluster-lease: {error}"),
            StartError::Tls(fault) => write!(f, "TLS: {} {}", fault.key, fault.what),
            StartError::TooManyEndpoints(what) => f.write_str(what),
            StartError::Access(flag, faults) => write!(f, "{flag} {}", faults.join(", ")),
            StartError::Queue(dir, OpenError::Disk(error))
                if error.kind() == io::ErrorKind::WouldBlock =>
            {
                write!(f, "queue {}: another Highlander process is using it", dir.display())
            }
            StartError::Queue(dir, error) => write!(f, "queue {}: {error}", dir.display()),
        }
    }
}

impl std::error::Error for StartError {}
