//! This test program as a second process, to be killed or to be measured.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use highlander::queue::io::inbox::{AppendOutcome, AppendTicket, OutcomeSender};
use highlander::runtime::log::Level;
use highlander::runtime::metrics::Counter;

use crate::drain::rig::{Plan, Rig, append};
use crate::guard::Guard;
use crate::support::PATIENCE;

/// The process ends with the test.
pub struct Process {
    child: Guard,
    /// Lines of both outputs.
    pub lines: Receiver<String>,
}

#[derive(Clone, Copy, Debug)]
pub struct Task<'t> {
    pub name: &'t str,
    pub dir: &'t Path,
    pub sink: SocketAddr,
    pub in_flight: usize,
    /// The first number of each shard.
    pub from: &'t [u64],
}

impl Process {
    pub fn start(task: &Task<'_>) -> Process {
        let from: Vec<String> = task.from.iter().map(u64::to_string).collect();
        let program = std::env::current_exe().expect("this one");
        let mut command = Command::new(program);
        command
            .args(["drain::child::the_child", "--exact", "--ignored", "--nocapture"])
            .env("DRAIN_TASK", task.name)
            .env("DRAIN_DIR", task.dir)
            .env("DRAIN_SINK", task.sink.to_string())
            .env("DRAIN_IN_FLIGHT", task.in_flight.to_string())
            .env("DRAIN_FROM", from.join(","))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = Guard::spawn(&mut command);
        let (sender, lines) = channel();
        let stdout = BufReader::new(child.stdout.take().expect("it is piped"));
        let stderr = BufReader::new(child.stderr.take().expect("it is piped"));
        let other = sender.clone();
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).for_each(|line| drop(sender.send(line)));
        });
        std::thread::spawn(move || {
            stderr.lines().map_while(Result::ok).for_each(|line| drop(other.send(line)));
        });
        Process { child, lines }
    }

    /// Kills the process with `kill -9` and returns its output.
    pub fn kill(mut self) -> Vec<String> {
        self.child.kill().expect("it runs");
        self.end()
    }

    /// Waits for the end of the process and returns its output.
    pub fn end(mut self) -> Vec<String> {
        self.child.wait().expect("it is ours");
        self.lines.iter().collect()
    }
}

fn variable(name: &str) -> String {
    std::env::var(name).expect("the parent says")
}

#[test]
#[ignore = "a tool, and no test: other tests start it as a child process, with a task"]
fn the_child() {
    let task = variable("DRAIN_TASK");
    let began = Instant::now();
    let sink = variable("DRAIN_SINK").parse().expect("an address");
    let in_flight = variable("DRAIN_IN_FLIGHT");
    let queue = format!(
        "sync: {}, max_size: 20GiB, max_in_flight: {in_flight}, min_backoff: 5ms, max_backoff: 50ms",
        if task == "append" { "always" } else { "200ms" }
    );
    let plan = Plan { queue: queue.leak(), level: Level::Warn, ..Plan::before(sink) };
    let rig = Rig::start(Path::new(&variable("DRAIN_DIR")), &plan);
    match task.as_str() {
        "append" => append_for_ever(&rig),
        "reject" => {
            let ids: Vec<_> = (1..=30).map(|number| (1, number)).collect();
            rig.append(1, &ids, 0);
            rig.await_drained();
            let [sent, rejected] =
                [Counter::QueueSent, Counter::QueueRejected].map(|it| rig.count(it));
            say(&format!("sent {sent} rejected {rejected}"));
            rig.stop();
        }
        "drain" => {
            let (started, records) = (began.elapsed(), rig.queue.queue.depth().records());
            say(&format!("started {} {records}", started.as_millis()));
            while rig.queue.queue.depth().records() > 0 {
                std::thread::sleep(Duration::from_millis(5));
            }
            say(&format!("drained {} {}", began.elapsed().as_millis(), peak_kb()));
            rig.stop();
        }
        other => panic!("{other}?"),
    }
}

/// Appends one request of each shard at a time, as its source would, until the process is killed.
fn append_for_ever(rig: &Rig) {
    let from = variable("DRAIN_FROM");
    std::thread::scope(|scope| {
        for (shard, first) in (0..).zip(from.split(',')) {
            let first: u64 = first.parse().expect("a number");
            scope.spawn(move || {
                let (waiting, heard) = OutcomeSender::new(Box::new(|| {}));
                for number in first.. {
                    let ticket = AppendTicket { id: number, outcomes: Arc::clone(&waiting) };
                    let append = append(1, (shard, number), 200);
                    rig.queue.queue.append(append, ticket).expect("there is room");
                    let (_, outcome) = heard.recv_timeout(PATIENCE).expect("it is told of");
                    assert!(matches!(outcome, AppendOutcome::Stored(_)), "{outcome:?}");
                    say(&format!("stored {shard} {number}"));
                    // The pause keeps a fast disk from taking far more than the sink.
                    std::thread::sleep(Duration::from_millis(3));
                }
            });
        }
    });
}

/// Writes the line at once: a process may be killed between two writes.
fn say(line: &str) {
    let _ = std::io::stdout().write_all(format!("{line}\n").as_bytes());
}

fn peak_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse().unwrap_or(0)
}
