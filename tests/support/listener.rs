//! A listener in the test's own process, with a thread for each connection.

use std::io;
use std::mem::ManuallyDrop;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// The listener is closed when it is dropped.
pub struct Listener {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
}

impl Listener {
    /// Listens on a free port of `ip` and serves each connection. A connection that breaks off
    /// belongs to a program that the test has killed, and is no fault.
    pub fn open(
        ip: IpAddr,
        serve: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static,
    ) -> Listener {
        let socket = TcpListener::bind((ip, 0)).expect("a free port");
        Listener::on(socket, move |stream, _| serve(stream).unwrap_or(()))
    }

    /// Gives each connection of a bound socket to `serve`, with its number.
    pub fn on(
        listener: TcpListener,
        serve: impl Fn(TcpStream, usize) + Send + Sync + 'static,
    ) -> Listener {
        let address = listener.local_addr().expect("a bound socket");
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, serve) = (Arc::clone(&stop), Arc::new(serve));
        thread::spawn(move || {
            for (number, stream) in listener.incoming().flatten().enumerate() {
                if stopped.load(Ordering::SeqCst) {
                    return;
                }
                let serve = Arc::clone(&serve);
                thread::spawn(move || serve(stream, number));
            }
        });
        Listener { address, stop }
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until the test process ends, and returns the address.
    pub fn keep_open(self) -> SocketAddr {
        ManuallyDrop::new(self).address
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        // Wakes the accepting thread; if that fails, the thread has ended already.
        let _ = TcpStream::connect(self.address);
    }
}
