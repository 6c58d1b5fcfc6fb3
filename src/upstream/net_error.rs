//! Failures of the network, worded as Prometheus words them: `dial tcp 10.0.0.7:8428: connection refused`.

use std::fmt;
use std::io;
use std::net::SocketAddr;

/// Why a server was not reached, or did not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetError {
    NoAddress,
    At(Operation, SocketAddr, Reason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Dial,
    Write,
    Read,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    TimedOut,
    /// The server has closed the connection.
    Closed,
    /// The system's error number.
    System(i32),
}

impl From<&io::Error> for Reason {
    fn from(error: &io::Error) -> Reason {
        error.raw_os_error().map_or(Reason::Closed, Reason::System)
    }
}

impl fmt::Display for NetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NetError::At(operation, address, reason) = self else {
            return f.write_str("its host name has no known address");
        };
        let operation = match operation {
            Operation::Dial => "dial",
            Operation::Write => "write",
            Operation::Read => "read",
        };
        let reason = match reason {
            Reason::TimedOut => "i/o timeout".to_owned(),
            Reason::Closed => "connection closed before the response".to_owned(),
            Reason::System(number) => {
                io::Error::from_raw_os_error(*number).to_string().to_lowercase()
            }
        };
        write!(
            f,
            "{operation} tcp {address}: {}",
            reason.split(" (os error").next().unwrap_or_default()
        )
    }
}
