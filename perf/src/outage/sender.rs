//! A Prometheus with a backlog. Each shard sends its scrapes in order, and as fast as they are taken.
//!
//! After a 5xx or a broken connection a shard waits for `Retry-After` or its backoff, and tries again. After
//! any other error it drops the request, as a Prometheus does by default.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::stencil::Stencil;
use super::storage::Tenant;
use crate::body::now_ms;
use crate::fault::Fault;
use crate::fleet::{Fleet, Replica};
use crate::replica::{
    ANSWER_TIMEOUT, BACKOFF_MAX, BACKOFF_MIN, INTERVAL_MS, Pushing, SharedAnswers,
};
use crate::runner::http::{Answer, Client};

/// The requests of any round of one replica, by shard.
pub struct Wal {
    path: &'static str,
    shards: Vec<Vec<Stencil>>,
}

/// Pushes until it is dropped.
pub struct Sender {
    _shards: Pushing,
}

struct Shard {
    to: (Service, Tenant),
    path: &'static str,
    client: Option<Client>,
    answers: SharedAnswers,
    stop: Arc<AtomicBool>,
}

/// Gives each new connection the next ready node, and moves no connection, as a Kubernetes Service does.
#[derive(Clone)]
pub struct Service(Arc<Mutex<Vec<SocketAddr>>>);

impl Service {
    pub fn of(nodes: &[SocketAddr]) -> Service {
        Service(Arc::new(Mutex::new(nodes.to_vec())))
    }

    pub fn set(&self, nodes: Vec<SocketAddr>) {
        *self.0.lock().expect("nobody panics with it") = nodes;
    }

    fn next_address(&self) -> SocketAddr {
        let mut nodes = self.0.lock().expect("nobody panics with it");
        nodes.rotate_left(1);
        nodes[0]
    }
}

impl Wal {
    pub fn of(fleet: &Fleet, replica: Replica) -> Wal {
        let mut shards: Vec<_> = (0..replica.shards).map(|_| Vec::new()).collect();
        for batch in fleet.batches(replica) {
            shards[batch.shard].push(Stencil::of(fleet, replica, &batch));
        }
        shards.retain(|stencils| !stencils.is_empty());
        let path = match replica.number {
            _ if replica.is_labelled => "/api/v1/write",
            0 => "/api/v1/write?highlander_source=a&highlander_weight=50",
            _ => "/api/v1/write?highlander_source=b&highlander_weight=10",
        };
        Wal { path, shards }
    }
}

impl Sender {
    /// Rounds count from the start of `skipped_ms`. Requests that were due within it are never sent.
    pub fn start(
        (service, tenant): (&Service, Tenant),
        wal: &Arc<Wal>,
        skipped_ms: Range<i64>,
        answers: &SharedAnswers,
    ) -> Sender {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |number: usize| {
            let (answers, stop) = (answers.clone(), stop.clone());
            let shard = Shard {
                to: (service.clone(), tenant),
                path: wal.path,
                client: None,
                answers,
                stop,
            };
            let (wal, skipped_ms) = (wal.clone(), skipped_ms.clone());
            thread::spawn(move || _ = shard.run(&wal.shards[number], skipped_ms))
        };
        let shards = (0..wal.shards.len()).map(start).collect();
        Sender { _shards: Pushing { stop, shards } }
    }
}

impl Shard {
    fn run(mut self, stencils: &[Stencil], skipped_ms: Range<i64>) -> Option<()> {
        for round_ms in (0..).map(|round| skipped_ms.start + round * INTERVAL_MS) {
            for stencil in stencils.iter().filter(|it| round_ms + it.due_ms >= skipped_ms.end) {
                let early_ms = round_ms + stencil.due_ms - clock_ms().ok()?;
                self.sleep(Duration::from_millis(early_ms.try_into().unwrap_or(0)))?;
                self.deliver(&stencil.body(round_ms), stencil.samples)?;
            }
        }
        None
    }

    fn deliver(&mut self, body: &[u8], samples: usize) -> Option<()> {
        let (began, mut backoff) = (Instant::now(), BACKOFF_MIN);
        loop {
            let answer = self.push(body, samples);
            self.answers.lock().expect("nobody panics with it").on_waited(began.elapsed());
            let pause = match answer {
                Some(Answer { status: ..500, .. }) => return Some(()),
                answer => answer.and_then(|it| it.retry_after).unwrap_or(backoff),
            };
            self.sleep(pause)?;
            backoff = (pause * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
    }

    fn push(&mut self, body: &[u8], samples: usize) -> Option<Answer> {
        let (began, (service, tenant)) = (Instant::now(), &self.to);
        let open = || Client::open_with_timeout(service.next_address(), ANSWER_TIMEOUT).ok();
        let mut client = self.client.take().or_else(open);
        let answer =
            client.as_mut().and_then(|it| it.push_as(&tenant.0.to_string(), self.path, body).ok());
        self.client = client.filter(|_| answer.as_ref().is_some_and(|it| !it.closes));
        let is_accepted = matches!(answer, Some(Answer { status: 200..300, .. }));
        self.answers.lock().expect("nobody panics with it").add(began, is_accepted, samples);
        answer
    }

    /// Returns `None` if the sender is stopped.
    fn sleep(&self, span: Duration) -> Option<()> {
        let due = Instant::now() + span;
        loop {
            match due.checked_duration_since(Instant::now()) {
                // Relaxed: a lone flag.
                _ if self.stop.load(Ordering::Relaxed) => return None,
                Some(left) => thread::park_timeout(left),
                None => return Some(()),
            }
        }
    }
}

pub fn clock_ms() -> Result<i64, Fault> {
    Ok(now_ms()?.cast_signed())
}
