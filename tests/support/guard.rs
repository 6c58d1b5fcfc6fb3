//! A child process that ends with its test, also if an assertion fails.

use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// Its drop kills the process by its id, and waits for its end.
pub struct Guard(Child);

impl Guard {
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Guard {
        match command.spawn() {
            Ok(child) => Guard(child),
            Err(error) => panic!("{command:?}: {error}. .ci/install brings what the tests need"),
        }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).expect("our own child");
    }

    /// Returns `None` while the process runs.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("our own child")
    }

    /// Returns `None` if the process still runs after `wait_max`.
    pub fn await_end(&mut self, wait_max: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + wait_max;
        while self.status().is_none() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        self.status()
    }
}

impl Deref for Guard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Guard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // The process may have ended already; a failure here changes nothing.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
