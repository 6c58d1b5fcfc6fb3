//! A storage that judges each sample as it arrives. Each of its tenants can be down, or slow.

use std::cell::{Cell, RefCell};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use monoio::io::sink::SinkExt;
use monoio::io::stream::Stream as _;
use monoio::io::{AsyncReadRent, AsyncWriteRent};
use monoio::net::{ListenerOpts, TcpListener, TcpStream};
use monoio_http::common::body::{BodyExt, HttpBody};
use monoio_http::h1::codec::decoder::{FillPayload, RequestDecoder};
use monoio_http::h1::codec::encoder::GenericEncoder;
use monoio_rustls::TlsAcceptor;

use crate::event_loop::Task;
use crate::fault::{During, Fault};
use crate::judge::{Judge, Rounds};
use crate::message;

/// Its value is the tenant's place in the storage. Without it, a request is the first tenant's.
pub const TENANT_HEADER: &str = "x-scope-orgid";

/// Listens until it is dropped.
pub struct Storage {
    pub address: SocketAddr,
    pub tenants: Rc<[Tenant]>,
    _listener: Task,
}

#[derive(Default)]
pub struct Tenant {
    /// `None`: bodies are not read.
    judge: RefCell<Option<Judge>>,
    speed: Speed,
    /// The moment at which all samples so far are worked off.
    busy_until: Cell<Option<Instant>>,
    /// The storage answers 503.
    pub is_down: Cell<bool>,
    /// The number of accepted requests.
    pub requests: Cell<u64>,
}

/// The time that a tenant's requests take. The default is none.
#[derive(Clone, Copy, Default)]
pub struct Speed {
    /// All requests share this time.
    pub per_sample: Duration,
    /// Each request takes this time by itself.
    pub latency: Duration,
}

impl Storage {
    pub fn start(tenants: Vec<Tenant>, tls: Option<TlsAcceptor>) -> Result<Storage, Fault> {
        // A port that may be shared could be another storage's.
        let options = ListenerOpts::new().reuse_port(false).backlog(4096);
        let listener = TcpListener::bind_with_config((Ipv4Addr::LOCALHOST, 0), &options);
        let (listener, tenants) = (listener.during("the storage")?, Rc::<[_]>::from(tenants));
        let (address, serving) = (listener.local_addr()?, tenants.clone());
        let accept = async move {
            while let Ok((stream, _)) = listener.accept().await {
                // The task ends with its connection, which the client may close at any time.
                monoio::spawn(serve(stream, tls.clone(), serving.clone()));
            }
        };
        Ok(Storage { address, tenants, _listener: Task::spawn(accept) })
    }
}

impl Tenant {
    pub fn new(speed: Speed) -> Tenant {
        Tenant { speed, ..Tenant::default() }
    }

    /// Reads all bodies from now on.
    pub fn judge_by(&self, judge: Judge) {
        self.judge.replace(Some(judge));
    }

    /// Returns the time that all series have reached.
    pub fn watermark_ms(&self) -> i64 {
        self.judge.borrow().as_ref().map_or(i64::MAX, Judge::watermark_ms)
    }

    pub fn rounds_until(&self, due_ms: i64) -> Rounds {
        self.judge.borrow().as_ref().map(|judge| judge.rounds_until(due_ms)).unwrap_or_default()
    }

    /// Returns the number of samples that it has read.
    async fn store(&self, body: &[u8]) -> Result<usize, StatusCode> {
        if self.is_down.get() {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        self.requests.update(|requests| requests + 1);
        let (now, mut samples) = (Instant::now(), Vec::new());
        if let Some(judge) = self.judge.borrow_mut().as_mut() {
            // The samples of an unreadable body show as missing.
            samples = message::read(body).map_err(|_| StatusCode::BAD_REQUEST)?;
            samples.iter().for_each(|&(series, sample)| judge.add(series, sample));
        }
        let began = self.busy_until.get().map_or(now, |busy_until| busy_until.max(now));
        let done = began + self.speed.per_sample * samples.len() as u32;
        self.busy_until.set(Some(done));
        if let Some(left) = (done + self.speed.latency).checked_duration_since(Instant::now()) {
            monoio::time::sleep(left).await;
        }
        Ok(samples.len())
    }
}

async fn serve(stream: TcpStream, tls: Option<TlsAcceptor>, tenants: Rc<[Tenant]>) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    match tls {
        Some(tls) => answer_all(tls.accept(stream).await.ok()?, &tenants).await,
        None => answer_all(stream, &tenants).await,
    }
}

/// No client sends a request before the last answer, so a decoder can end with its request.
async fn answer_all(
    mut stream: impl AsyncReadRent + AsyncWriteRent,
    tenants: &[Tenant],
) -> Option<()> {
    loop {
        let mut decoder = RequestDecoder::new(&mut stream);
        let (head, body) = decoder.next().await?.ok()?.into_parts();
        decoder.fill_payload().await.ok()?;
        let answer = answer(tenants, &head.headers, body.bytes().await.ok()?).await?;
        GenericEncoder::new(&mut stream).send_and_flush(answer).await.ok()?;
    }
}

async fn answer(tenants: &[Tenant], head: &HeaderMap, body: Bytes) -> Option<Response<HttpBody>> {
    let place = head.get(TENANT_HEADER).map_or(Some(0), |it| it.to_str().ok()?.parse().ok())?;
    let answer = match tenants.get::<usize>(place)?.store(&body).await {
        // A sender of 2.0 takes an answer without this count for that of a storage of 1.0.
        Ok(samples) => Response::builder()
            .status(StatusCode::NO_CONTENT)
            .header("x-prometheus-remote-write-samples-written", samples),
        Err(status) => Response::builder().status(status),
    };
    answer.body(HttpBody::Ready(None)).ok()
}
