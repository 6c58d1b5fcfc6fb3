//! A source that pushes like a Prometheus, at a steady rate, until it is stopped.
//!
//! Each shard has its own series and its own connection with one request in flight, and tries a
//! refused request again before it goes on, as a Prometheus does. A shard that was held up does not
//! skip scrapes but sends them late.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::body::now_ms;
use crate::fault::Fault;
use crate::runner::http::Client;
use crate::scrape::Sheet;

/// A Prometheus waits so long for an answer (`remote_timeout`).
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The pauses of a Prometheus before it tries again (`min_backoff`, `max_backoff`).
const BACKOFF_MIN: Duration = Duration::from_millis(30);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The series of a source, and its rate.
#[derive(Clone, Copy)]
pub struct Rate {
    /// The number of series; a multiple of `body_samples`.
    pub series: usize,
    pub body_samples: usize,
    /// Samples a second, over all its connections.
    pub samples_per_s: usize,
    /// The number of shards.
    pub connections: usize,
}

/// A running source. Dropping it ends it and closes its connections.
pub struct Source {
    pub counts: Arc<Counts>,
    stop: Arc<AtomicBool>,
    shards: Vec<JoinHandle<()>>,
}

/// Counts of the answers to a source. Relaxed throughout: numbers that guard nothing.
#[derive(Default)]
pub struct Counts {
    bodies: AtomicU64,
    errors: AtomicU64,
    late_ms_max: AtomicU64,
    answer_ms_max: AtomicU64,
    statuses: Mutex<BTreeMap<u16, u64>>,
}

/// The bodies of a source. Sources of several groups share them: else few would fit on a machine.
pub struct Scrapes {
    rate: Rate,
    /// Each body with its place in the scrape interval.
    bodies: Vec<(Duration, Mutex<SharedBody>)>,
    /// The start of the first source, also in Unix milliseconds.
    began: Mutex<Option<(Instant, i64)>>,
}

struct SharedBody {
    sheet: Sheet,
    time_ms: i64,
    bytes: Arc<[u8]>,
}

struct Shard {
    address: SocketAddr,
    path: String,
    scrapes: Arc<Scrapes>,
    /// Its bodies among those of `scrapes`, in the order in which they are due.
    bodies: Vec<usize>,
    client: Option<Client>,
    counts: Arc<Counts>,
    stop: Arc<AtomicBool>,
}

impl Rate {
    /// The time between two scrapes of a series.
    pub fn interval(&self) -> Duration {
        Duration::from_secs_f64(self.series as f64 / self.samples_per_s as f64)
    }
}

impl Scrapes {
    /// Each scrape is late by `phase` of an interval, so that two sources do not have the same times.
    pub fn new(rate: Rate, phase: f64, labels: fn(usize) -> Vec<u8>) -> Arc<Self> {
        let (each, count) = (rate.body_samples, rate.series / rate.body_samples);
        let body = |number: usize| {
            let offset = rate.interval().mul_f64((number as f64 / count as f64 + phase).fract());
            let sheet = Sheet::with_labels(number * each..(number + 1) * each, 1, labels);
            (offset, Mutex::new(SharedBody { sheet, time_ms: 0, bytes: Arc::default() }))
        };
        Arc::new(Self { rate, bodies: (0..count).map(body).collect(), began: Mutex::new(None) })
    }

    /// Lets the next source begin at the current time, and not with a backlog.
    pub fn rewind(&self) {
        *self.began.lock().expect("nobody panics with it") = None;
    }

    fn body(&self, number: usize, time_ms: i64) -> Arc<[u8]> {
        let mut body = self.bodies[number].1.lock().expect("nobody panics with it");
        if std::mem::replace(&mut body.time_ms, time_ms) != time_ms {
            body.bytes = body
                .sheet
                .body(&[time_ms])
                .expect("a body of some hundred kilobytes can be compressed")
                .into();
        }
        Arc::clone(&body.bytes)
    }
}

impl Source {
    /// Starts to push to `path`.
    pub fn start(address: SocketAddr, path: &str, scrapes: &Arc<Scrapes>) -> Result<Self, Fault> {
        let (counts, stop) = (Arc::new(Counts::default()), Arc::new(AtomicBool::new(false)));
        let now = (Instant::now(), now_ms()?.cast_signed());
        let (began, began_ms) =
            *scrapes.began.lock().expect("nobody panics with it").get_or_insert(now);
        let start = |first: usize| {
            let mut bodies: Vec<_> =
                (first..scrapes.bodies.len()).step_by(scrapes.rate.connections).collect();
            bodies.sort_by_key(|number| scrapes.bodies[*number].0);
            let shard = Shard {
                address,
                path: path.to_owned(),
                scrapes: Arc::clone(scrapes),
                bodies,
                client: None,
                counts: Arc::clone(&counts),
                stop: Arc::clone(&stop),
            };
            thread::spawn(move || shard.run(began, began_ms))
        };
        let shards = (0..scrapes.rate.connections).map(start).collect();
        Ok(Self { counts, stop, shards })
    }

    /// Ends the source after the requests in flight.
    pub fn stop(mut self) {
        self.end();
    }

    fn end(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for shard in self.shards.drain(..) {
            // A thread that panicked has printed why on stderr.
            let _ = shard.join();
        }
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.end();
    }
}

impl Shard {
    fn run(mut self, began: Instant, began_ms: i64) {
        for scrape in 0.. {
            for number in self.bodies.clone() {
                let due = self.scrapes.rate.interval() * scrape + self.scrapes.bodies[number].0;
                while let Some(left) = due.checked_sub(began.elapsed()) {
                    if self.is_over() {
                        return;
                    }
                    thread::sleep(left.min(Duration::from_millis(100)));
                }
                let body = self.scrapes.body(number, began_ms + due.as_millis() as i64);
                if !self.push(&body) {
                    return;
                }
                let late = began.elapsed().saturating_sub(due);
                self.counts.late_ms_max.fetch_max(late.as_millis() as u64, Ordering::Relaxed);
            }
        }
    }

    /// Pushes until the body is accepted, or refused for good. False when the source must end.
    fn push(&mut self, body: &[u8]) -> bool {
        let mut backoff = BACKOFF_MIN;
        loop {
            if self.is_over() {
                return false;
            }
            let began = Instant::now();
            let status = self.try_push(body);
            let answer_ms = began.elapsed().as_millis() as u64;
            self.counts.answer_ms_max.fetch_max(answer_ms, Ordering::Relaxed);
            match status {
                Ok(status) => {
                    self.counts.on_answer(status);
                    if status / 100 != 5 && status != 429 {
                        return true;
                    }
                }
                Err(Fault(why)) => {
                    self.client = None;
                    self.counts.errors.fetch_add(1, Ordering::Relaxed);
                    eprintln!("{}: {why}", self.path);
                }
            }
            thread::sleep(backoff);
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    fn try_push(&mut self, body: &[u8]) -> Result<u16, Fault> {
        let client = match &mut self.client {
            Some(client) => client,
            None => self.client.insert(Client::open_with_timeout(self.address, ANSWER_TIMEOUT)?),
        };
        client.push_body(&self.path, body)
    }

    fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

impl Counts {
    fn on_answer(&self, status: u16) {
        if (200..300).contains(&status) {
            self.bodies.fetch_add(1, Ordering::Relaxed);
        }
        *self.statuses.lock().expect("nobody panics with it").entry(status).or_default() += 1;
    }

    /// Accepted bodies.
    pub fn bodies(&self) -> u64 {
        self.bodies.load(Ordering::Relaxed)
    }

    /// The longest time from a due scrape to its answer since the last call.
    pub fn take_late_ms_max(&self) -> u64 {
        self.late_ms_max.swap(0, Ordering::Relaxed)
    }

    /// The slowest answer since the last call.
    pub fn take_answer_ms_max(&self) -> u64 {
        self.answer_ms_max.swap(0, Ordering::Relaxed)
    }

    /// Tries that were not accepted.
    pub fn failures(&self) -> u64 {
        let statuses = self.statuses.lock().expect("nobody panics with it");
        self.errors.load(Ordering::Relaxed)
            + statuses.range(300..).map(|(_, count)| count).sum::<u64>()
    }

    /// Answers by status, and requests without one.
    pub fn words(&self) -> String {
        let errors = self.errors.load(Ordering::Relaxed);
        let statuses = self.statuses.lock().expect("nobody panics with it");
        format!("{:?}, {errors} without an answer", *statuses)
    }
}
