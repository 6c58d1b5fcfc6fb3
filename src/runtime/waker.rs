//! Wakes a core from another thread.

use std::io::Write as _;
use std::os::unix::net::UnixStream;

/// Wakes a core's event loop from another thread, by writing a byte to a socket.
#[derive(Debug)]
pub struct CoreWaker(UnixStream);

impl CoreWaker {
    /// The core reads the other end of `socket`, which must not block.
    pub fn new(socket: UnixStream) -> CoreWaker {
        CoreWaker(socket)
    }

    pub fn wake(&self) {
        // A full socket means that the core will wake anyway.
        let _ = (&self.0).write(&[1]);
    }
}
