//! A Prometheus. Each shard has one connection, and sends its scrapes in order, late if it was held up.
//!
//! After a 5xx or a broken connection a shard waits for `Retry-After` or its backoff, and tries
//! again. After any other error it drops the request, as a Prometheus does by default.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use http::{Request, Response};
use monoio_rustls::TlsConnector;

use crate::event_loop::{Task, sleep_until};
use crate::fleet::INTERVAL_MS;
use crate::link::Link;
use crate::message::Format;
use crate::scrapes::{Batch, External, Scrapes};
use crate::storage::TENANT_HEADER;
use crate::tls;

/// Prometheus' `min_backoff` and `max_backoff`.
const BACKOFF_MIN: Duration = Duration::from_millis(30);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

pub const WRITE_PATH: &str = "/api/v1/write";

/// The paths of two replicas with names, of which the first is preferred.
pub const NAMED_PATHS: [&str; 2] = [
    "/api/v1/write?highlander_source=a&highlander_weight=50",
    "/api/v1/write?highlander_source=b&highlander_weight=10",
];

/// A sender's entry of `remote_write`.
#[derive(Clone)]
pub struct Remote {
    pub address: SocketAddr,
    pub path: &'static str,
    pub format: Format,
    /// With TLS, the sender also logs in.
    pub tls: Option<TlsConnector>,
    pub tenant: Option<usize>,
    pub answers: Rc<RefCell<Answers>>,
}

/// The answers to any number of senders.
#[derive(Default)]
pub struct Answers {
    /// Samples of accepted requests.
    pub samples: u64,
    /// Tries that were not accepted.
    pub refused: u64,
    pub last_refusal: Option<String>,
    /// The time of each try.
    pub times: Vec<Duration>,
}

pub struct Sender {
    pub remote: Remote,
    pub scrapes: Rc<Scrapes>,
    /// By shard.
    pub batches: Rc<[Vec<Batch>]>,
    pub external: External,
    /// The begin of the first round.
    pub start_ms: i64,
    /// From the third round on, each target fails in every second round.
    pub is_flaky: bool,
}

/// The moment at which a sender begins to send.
#[derive(Clone, Copy)]
pub enum Begin {
    /// It then sends all earlier scrapes too.
    WithBacklog(i64),
    /// It never sends the requests that were due before, as after a restart.
    WithoutBacklog(i64),
}

impl Sender {
    /// Pushes until the returned shards are dropped.
    pub fn start(self, begin: Begin) -> Vec<Task> {
        let sender = Rc::new(self);
        let start = |shard| Task::spawn(sender.clone().run_shard(shard, begin));
        (0..sender.batches.len()).map(start).collect()
    }

    async fn run_shard(self: Rc<Self>, shard: usize, begin: Begin) {
        let mut link = self.remote.link();
        for round in 0..usize::MAX {
            let round_ms = self.start_ms + round as i64 * INTERVAL_MS;
            for batch in &self.batches[shard] {
                let due_ms = round_ms + batch.due_ms();
                match begin {
                    Begin::WithBacklog(begin_ms) => sleep_until(due_ms.max(begin_ms)).await,
                    Begin::WithoutBacklog(begin_ms) if due_ms < begin_ms => continue,
                    Begin::WithoutBacklog(_) => sleep_until(due_ms).await,
                }
                let has_failed = |target| self.is_flaky && round > 1 && (target + round) % 2 == 1;
                let format = self.remote.format;
                let body = self.scrapes.body(batch, round_ms, &self.external, format, has_failed);
                self.remote.deliver(&mut link, body.into(), batch.samples()).await;
            }
        }
    }
}

impl Remote {
    /// Returns an entry with remote write 1.0, and neither TLS nor a name or a tenant.
    pub fn plain(address: SocketAddr) -> Remote {
        let (path, format) = (WRITE_PATH, Format::V1);
        Remote { address, path, format, tls: None, tenant: None, answers: Rc::default() }
    }

    pub fn link(&self) -> Link {
        Link::new(self.address, self.tls.clone())
    }

    /// Sends a body until it is accepted, or refused for good.
    pub async fn deliver(&self, link: &mut Link, body: Bytes, samples: usize) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let began = Instant::now();
            let answer = link.send(self.request(body.clone())).await;
            self.answers.borrow_mut().times.push(began.elapsed());
            let (refusal, pause) = match answer {
                Ok(answer) if answer.status().is_success() => {
                    return self.answers.borrow_mut().samples += samples as u64;
                }
                Ok(answer) => {
                    let text = String::from_utf8_lossy(answer.body());
                    let pause = retry_after(&answer).unwrap_or(backoff);
                    let status = answer.status();
                    (format!("{status}: {text:.200}"), status.is_server_error().then_some(pause))
                }
                Err(fault) => (fault.0, Some(backoff)),
            };
            self.answers.borrow_mut().refused += 1;
            self.answers.borrow_mut().last_refusal = Some(refusal);
            let Some(pause) = pause else { return };
            monoio::time::sleep(pause).await;
            backoff = (pause * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        }
    }

    fn request(&self, body: Bytes) -> Request<Bytes> {
        const PROTOBUF: &str = "application/x-protobuf";
        let prometheus = |content_type: &str, version: &str| {
            Request::post(self.path)
                .header(USER_AGENT, "Prometheus/3.5.0")
                .header(CONTENT_ENCODING, "snappy")
                .header(CONTENT_TYPE, content_type)
                .header("x-prometheus-remote-write-version", version)
        };
        let mut head = match self.format {
            Format::V1 => prometheus(PROTOBUF, "0.1.0"),
            Format::V2 => {
                prometheus(&format!("{PROTOBUF};proto=io.prometheus.write.v2.Request"), "2.0.0")
            }
            Format::Zstd => Request::post(self.path)
                .header(USER_AGENT, "vmagent")
                .header(CONTENT_ENCODING, "zstd")
                .header(CONTENT_TYPE, PROTOBUF)
                .header("x-victoriametrics-remote-write-version", "1"),
        };
        if self.tls.is_some() {
            head = head.header(AUTHORIZATION, tls::AUTHORIZATION);
        }
        if let Some(tenant) = self.tenant {
            head = head.header(TENANT_HEADER, tenant);
        }
        head.body(body).expect("path and headers are this program's own")
    }
}

fn retry_after(answer: &Response<Bytes>) -> Option<Duration> {
    answer.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event_loop::{block_on, now_ms, poll_until};
    use crate::judge::{Judge, Rounds};
    use crate::message::SeriesKey;
    use crate::scrapes::Layout;
    use crate::storage::{Storage, Tenant};
    use crate::tls::Tls;

    const SERIES: usize = 500;

    /// Sends three rounds of each replica straight to a storage, over TLS. The storage is down at first.
    fn store(replicas: usize) -> Rounds {
        let layout = Layout { series: SERIES, is_bunched: true, ..Layout::DEFAULT };
        let (scrapes, mut judge) = (Rc::new(Scrapes::new(layout)), Judge::default());
        // The third round is due, and the fourth will not be for six seconds.
        let start_ms = now_ms() - 2 * INTERVAL_MS - 9_000;
        for series in 0..SERIES {
            judge.expect(SeriesKey::of(scrapes.labels(series, &External::default())), start_ms);
        }
        let run = block_on(async {
            let tls = Tls::generate()?;
            let storage = Storage::start(vec![Tenant::default()], Some(tls.acceptor))?;
            storage.tenants[0].judge_by(judge);
            for replica in 0..replicas {
                let tls = Some(tls.connector.clone());
                let remote = Remote { tls, ..Remote::plain(storage.address) };
                let (answers, batches) = (remote.answers.clone(), scrapes.batches(replica).into());
                let (scrapes, external) = (scrapes.clone(), External::default());
                let sender =
                    Sender { remote, scrapes, batches, external, start_ms, is_flaky: false };
                storage.tenants[0].is_down.set(true);
                let _shards = sender.start(Begin::WithBacklog(start_ms));
                let end_ms = now_ms() + 30_000;
                assert!(poll_until(end_ms, async || Ok(answers.borrow().refused > 0)).await?);
                storage.tenants[0].is_down.set(false);
                let is_sent = async || Ok(answers.borrow().samples >= 3 * SERIES as u64);
                assert!(poll_until(end_ms, is_sent).await?);
            }
            Ok(storage.tenants[0].rounds_until(start_ms + 3 * INTERVAL_MS))
        });
        run.expect("a run")
    }

    #[test]
    fn one_replica_is_stored_whole_after_an_outage_and_a_pair_without_a_proxy_is_not() {
        let (one, pair) = (store(1), store(2));
        assert!(one.is_whole() && one.stored >= 3 * SERIES as u64, "{one}");
        assert!(pair.doubled + pair.out_of_order >= 3 * SERIES as u64, "{pair}");
    }
}
