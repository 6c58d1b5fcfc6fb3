//! A Prometheus that pushes the series of a [fleet](crate::fleet), each once in 15 s, until it is dropped.
//!
//! Each shard has its own connection with one request in flight, and tries a refused request again before it
//! goes on. A shard that was held up does not skip scrapes, but sends them late.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::body::now_ms;
use crate::fault::Fault;
pub use crate::fleet::INTERVAL_MS;
use crate::fleet::{Batch, Fleet, Replica};
use crate::histogram::Histogram;
use crate::runner::http::Client;

/// A Prometheus waits so long for an answer (`remote_timeout`).
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The pauses of a Prometheus before it tries again (`min_backoff`, `max_backoff`).
pub const BACKOFF_MIN: Duration = Duration::from_millis(30);
pub const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The answers to any number of replicas.
pub struct Answers {
    /// Samples of accepted requests.
    pub samples: u64,
    /// Tries that were not accepted.
    pub refused: u64,
    pub times: Histogram,
    /// The longest time that one request has taken, with all its tries.
    pub longest_wait: Duration,
}

pub type SharedAnswers = Arc<Mutex<Answers>>;

/// The requests of one replica. Replicas of several groups may share them.
pub struct Round {
    pub fleet: Arc<Fleet>,
    pub replica: Replica,
    pub batches: Vec<Batch>,
}

/// Threads that are unparked and joined when this is dropped.
pub struct Pushing {
    pub stop: Arc<AtomicBool>,
    pub shards: Vec<JoinHandle<()>>,
}

impl Answers {
    pub fn new() -> Answers {
        Answers { samples: 0, refused: 0, times: Histogram::new(), longest_wait: Duration::ZERO }
    }

    pub fn shared() -> SharedAnswers {
        Arc::new(Mutex::new(Answers::new()))
    }

    pub fn on_waited(&mut self, wait: Duration) {
        self.longest_wait = self.longest_wait.max(wait);
    }

    /// Counts a try that has just ended.
    pub fn add(&mut self, began: Instant, is_accepted: bool, samples: usize) {
        self.times.record(began.elapsed());
        self.samples += if is_accepted { samples as u64 } else { 0 };
        self.refused += u64::from(!is_accepted);
    }
}

impl Round {
    pub fn of(fleet: &Arc<Fleet>, replica: Replica) -> Arc<Round> {
        Arc::new(Round { fleet: fleet.clone(), replica, batches: fleet.batches(replica) })
    }

    /// Returns the target of its requests in a group.
    pub fn path(&self, group: usize) -> String {
        let name = ["&highlander_source=a", "&highlander_source=b"][self.replica.number as usize];
        let name = if self.replica.is_labelled { "" } else { name };
        format!("/api/v1/write?highlander_group={group}{name}")
    }
}

impl Pushing {
    /// Begins the first round after `delay`.
    pub fn start(
        (address, group): (SocketAddr, usize),
        round: &Arc<Round>,
        delay: Duration,
        answers: &SharedAnswers,
    ) -> Result<Pushing, Fault> {
        let stop = Arc::new(AtomicBool::new(false));
        let began = (Instant::now() + delay, (now_ms()? + delay.as_millis() as u64).cast_signed());
        let start = |number: usize| {
            let shard =
                Shard { address, path: round.path(group), client: None, answers: answers.clone() };
            let (round, stop) = (round.clone(), stop.clone());
            thread::spawn(move || _ = shard.run(&round, number, began, &stop))
        };
        Ok(Pushing { shards: (0..round.replica.shards).map(start).collect(), stop })
    }
}

impl Drop for Pushing {
    fn drop(&mut self) {
        // Relaxed: a lone flag.
        self.stop.store(true, Ordering::Relaxed);
        self.shards.iter().for_each(|shard| shard.thread().unpark());
        // A thread that panicked has printed why.
        self.shards.drain(..).for_each(|shard| _ = shard.join());
    }
}

struct Shard {
    address: SocketAddr,
    path: String,
    client: Option<Client>,
    answers: SharedAnswers,
}

impl Shard {
    fn run(
        mut self,
        round: &Round,
        number: usize,
        (began, began_ms): (Instant, i64),
        stop: &AtomicBool,
    ) -> Option<()> {
        let sleep_until = |due: Instant| loop {
            match due.checked_duration_since(Instant::now()) {
                _ if stop.load(Ordering::Relaxed) => return None,
                Some(left) => thread::park_timeout(left),
                None => return Some(()),
            }
        };
        for round_ms in (0..).map(|rounds| rounds * INTERVAL_MS) {
            for batch in round.batches.iter().filter(|batch| batch.shard == number) {
                let due_ms = round_ms + (batch.due() * INTERVAL_MS as f64) as i64;
                sleep_until(began + Duration::from_millis(due_ms as u64))?;
                let body = body_of(&round.fleet, round.replica, batch, began_ms + round_ms);
                let samples = samples_of(&round.fleet, batch, began_ms + round_ms).count();
                let mut backoff = BACKOFF_MIN;
                while !self.push(&body, samples) {
                    sleep_until(Instant::now() + backoff)?;
                    backoff = (backoff * 2).min(BACKOFF_MAX);
                }
            }
        }
        None
    }

    /// Returns whether the body was accepted.
    fn push(&mut self, body: &[u8], samples: usize) -> bool {
        let began = Instant::now();
        let client = self
            .client
            .take()
            .map_or_else(|| Client::open_with_timeout(self.address, ANSWER_TIMEOUT), Ok);
        let answer =
            client.and_then(|mut client| Ok((client.push_body(&self.path, body)?, client)));
        let is_accepted = matches!(answer, Ok((200..300, _)));
        self.client = answer.ok().map(|(_, client)| client);
        self.answers.lock().expect("nobody panics with it").add(began, is_accepted, samples);
        is_accepted
    }
}

/// Returns the series and the time of each sample of a request, in the round that begins at this time.
pub fn samples_of(
    fleet: &Fleet,
    batch: &Batch,
    round_ms: i64,
) -> impl Iterator<Item = (usize, i64)> {
    batch.series.iter().filter_map(move |&(series, phase)| {
        Some((series, fleet.time(series, round_ms + (phase * INTERVAL_MS as f64) as i64)?))
    })
}

/// Returns the body of a request, in the round that begins at this time.
pub fn body_of(fleet: &Fleet, replica: Replica, batch: &Batch, round_ms: i64) -> Vec<u8> {
    body_with(|series, time_ms| fleet.value(series, time_ms), (fleet, replica), batch, round_ms)
}

/// Like [`body_of`], with another value for each series and time.
pub fn body_with(
    value: impl Fn(usize, i64) -> f64,
    (fleet, replica): (&Fleet, Replica),
    batch: &Batch,
    round_ms: i64,
) -> Vec<u8> {
    let (mut message, mut entry, mut sample) = (Vec::new(), Vec::new(), Vec::new());
    for (series, time_ms) in samples_of(fleet, batch, round_ms) {
        sample.clear();
        if let bits @ 1.. = value(series, time_ms).to_bits() {
            sample.push(1 << 3 | 1);
            sample.extend(bits.to_le_bytes());
        }
        sample.push(2 << 3);
        put_varint(&mut sample, time_ms as usize);
        entry.clear();
        put_labels(&mut entry, &fleet.labels(series, replica));
        put_field(&mut entry, 2, &sample);
        put_field(&mut message, 1, &entry);
    }
    let mut body = snap::raw::Encoder::new().compress_vec(&message).expect("it is far below 4 GiB");
    // The encoder makes room for the whole message, eight times as much.
    body.shrink_to_fit();
    body
}

pub fn put_labels(out: &mut Vec<u8>, labels: &[(&str, &str)]) {
    for (name, value) in labels {
        out.push(1 << 3 | 2);
        // A name's length takes one byte, and a value's two at most.
        put_varint(out, name.len() + value.len() + 4 + usize::from(value.len() >= 0x80));
        put_field(out, 1, name.as_bytes());
        put_field(out, 2, value.as_bytes());
    }
}

fn put_field(out: &mut Vec<u8>, number: u8, content: &[u8]) {
    out.push(number << 3 | 2);
    put_varint(out, content.len());
    out.extend_from_slice(content);
}

fn put_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::KUBERNETES;

    /// A sample of a Prometheus 3.5 had 54 bytes on the pages of a real Kubernetes, and 460 decoded.
    #[test]
    fn a_sample_has_the_size_of_a_real_one() {
        let (fleet, replica) =
            (Fleet::new(&KUBERNETES, 84_000), Replica { number: 0, shards: 4, is_labelled: true });
        let (batches, round_ms) = (fleet.batches(replica), 1_770_000_000_000);
        let bodies =
            Vec::from_iter(batches.iter().map(|it| body_of(&fleet, replica, it, round_ms)));
        let samples: usize =
            batches.iter().map(|it| samples_of(&fleet, it, round_ms).count()).sum();
        let decoded: usize =
            bodies.iter().map(|it| snap::raw::decompress_len(it).expect("a block")).sum();
        let sizes = [bodies.concat().len(), decoded].map(|bytes| bytes / samples);
        assert!((48..=66).contains(&sizes[0]) && (430..=490).contains(&sizes[1]), "{sizes:?}");
    }
}
