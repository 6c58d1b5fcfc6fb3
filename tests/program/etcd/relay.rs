//! A relay to an etcd that can be cut: connections hang then, as behind a dead network.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::listener::Listener;
use crate::program::LOCAL;

pub struct Relay {
    listener: Listener,
    cut: Arc<AtomicBool>,
}

impl Relay {
    /// Passes connections on to `to`, until it is dropped.
    pub fn start(to: &str) -> Relay {
        let cut = Arc::new(AtomicBool::new(false));
        let (to, is_cut) = (to.to_owned(), cut.clone());
        let listener = Listener::open(LOCAL, move |near| {
            let far = TcpStream::connect(&to)?;
            let (back_to, back_from, is_cut) = (near.try_clone()?, far.try_clone()?, &*is_cut);
            thread::scope(|scope| {
                scope.spawn(|| pass(near, far, is_cut));
                pass(back_from, back_to, is_cut);
            });
            Ok(())
        });
        Relay { listener, cut }
    }

    pub fn host(&self) -> String {
        self.listener.address().to_string()
    }

    /// From now on no byte gets through.
    pub fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
    }

    /// All bytes get through again, delayed ones too.
    pub fn heal(&self) {
        self.cut.store(false, Ordering::SeqCst);
    }
}

fn pass(mut from: TcpStream, mut to: TcpStream, cut: &AtomicBool) {
    let mut bytes = [0; 4096];
    while let Ok(count @ 1..) = io::Read::read(&mut from, &mut bytes) {
        while cut.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(1));
        }
        if io::Write::write_all(&mut to, &bytes[..count]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(std::net::Shutdown::Write);
}
