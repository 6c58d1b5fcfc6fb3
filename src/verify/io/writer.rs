//! Sends the requests of a repair to an endpoint, by the proxy's own way: with its credentials, TLS
//! and redirects.

use std::future::poll_fn;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::task::Poll;
use std::thread;

use monoio::io::AsyncReadRent;

use super::access::Headers;
use crate::base::limits::{DECODED_BYTES_MAX, TICK_100MS};
use crate::config::Config;
use crate::credentials::io::renewer::CredentialRenewer;
use crate::runtime::clock::Clock;
use crate::runtime::deadlines::{DeadlineSlot, Deadlines};
use crate::runtime::driver::{self, DriverChoice, DriverKind};
use crate::runtime::log::{Format, Level, Log};
use crate::runtime::metrics::Counters;
use crate::server::endpoint_registry::EndpointRegistry;
use crate::upstream::delivery::{Delivery, RequestFormats};
use crate::upstream::endpoint::{Endpoints, Recipient, SendContext, Traffic};
use crate::verify::series::{Labels, Sample};
use crate::verify::servers::{Point, Refusal, Write};
use crate::wire::http::form;
use crate::wire::http::meaning::WriteAnswer;
use crate::wire::remote_write::protobuf::{put_bytes, put_double, put_int64};
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::WriteRequest;

/// Fields of `prometheus.TimeSeries`.
const FLOAT_FIELD: u32 = 2;
pub const HISTOGRAM_FIELD: u32 = 4;
/// The NaN that Prometheus takes for a stale marker.
const STALE_BITS: u64 = 0x7ff0_0000_0000_0002;

pub struct Writer {
    endpoints: Endpoints,
    clock: Clock,
    log: Log,
    headers: Headers,
}

impl Writer {
    /// Writes go to the configuration's first endpoint, with these further headers.
    pub fn start(config: &Config, headers: Headers) -> Result<Writer, String> {
        let clock = Clock::start();
        let log = Log::start(Level::Error, Format::Text).map_err(|error| error.to_string())?;
        let registry = EndpointRegistry::default()
            .updated(config, clock, &log)
            .map_err(|error| error.to_string())?;
        let endpoints = Endpoints::new(registry.endpoints().cloned().collect());
        Ok(Writer { endpoints, clock, log, headers })
    }

    /// Returns the endpoint's expiring credentials, for the queries.
    pub fn credentials(&self) -> Option<(CredentialRenewer, Clock)> {
        Some((self.endpoints.all()[0].credentials.clone()?, self.clock))
    }

    /// Sends one request, once.
    pub fn write(&mut self, extra_labels: &Labels, writes: &[Write]) -> Result<(), Refusal> {
        let mut message = Vec::new();
        let is_float = |it: &Point| !matches!(it, Point::Histogram(..));
        for Write { labels, points } in writes {
            // VictoriaMetrics stores a second histogram of one `TimeSeries` under a wrong name, or
            // not at all.
            for points in points.chunk_by(|one, next| is_float(one) && is_float(next)) {
                put_bytes(&mut message, 1, &time_series(labels, points));
            }
        }
        let unsent = |error: &dyn std::fmt::Display| Refusal {
            answer: WriteAnswer::MISSING,
            message: format!("can't be written to: {error}"),
            retry_after: None,
        };
        let request =
            self.template(extra_labels).with_message(&message).map_err(|it| unsent(&it))?;
        let sent = driver::run(DriverChoice::Epoll, async |driver| {
            with_deadlines(self.clock, async |slot| self.send(&request, driver, slot).await).await
        });
        sent.and_then(|it| it).map_err(|it| unsent(&it))?
    }

    /// Returns a request without a body.
    fn template(&self, extra_labels: &Labels) -> WriteRequest {
        let labels = extra_labels
            .iter()
            .map(|(name, value)| form::encode(&[("extra_label", &format!("{name}={value}"))]));
        let target = format!("/api/v1/write?{}", Vec::from_iter(labels).join("&"));
        let head = format!(
            "POST {} HTTP/1.1\r\nHost: storage\r\nUser-Agent: highlander-repair\r\nContent-Type: application/x-protobuf\r\n\
             Content-Encoding: snappy\r\nX-Prometheus-Remote-Write-Version: 0.1.0\r\n{}Content-Length: 0\r\n\r\n",
            target.trim_end_matches('?'),
            String::from_iter(
                self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n"))
            )
        );
        WriteRequest::new(head.clone().into(), head.len(), Protocol::V1)
    }

    async fn send(
        &self,
        request: &WriteRequest,
        driver: DriverKind,
        slot: &DeadlineSlot,
    ) -> Result<(), Refusal> {
        let (pool, sources, losses) = &Default::default();
        let context = &SendContext {
            endpoints: &self.endpoints,
            pool,
            driver,
            clock: self.clock,
            counters: &Counters::with_endpoint_count(1),
            log: &self.log,
            nodes_tls: None,
            decoded_bytes_max: DECODED_BYTES_MAX,
            sources,
            losses,
            traffic: Traffic::Writes,
        };
        let delivery = Delivery::of(
            &RequestFormats::of(request),
            Recipient { context, slot, id: self.endpoints.all()[0].id, may_send: &|| true },
        )
        .await;
        if delivery.outcome.is_acknowledged() {
            return Ok(());
        }
        Err(Refusal {
            answer: delivery.answer().unwrap_or(WriteAnswer::MISSING),
            message: delivery.message(),
            retry_after: delivery.outcome.retry_after(),
        })
    }
}

/// Runs `work`, and enforces its deadlines as a core's tick would.
async fn with_deadlines<T>(
    clock: Clock,
    work: impl AsyncFnOnce(&DeadlineSlot) -> T,
) -> io::Result<T> {
    let (mut ticks, wakes) = UnixStream::pair()?;
    wakes.set_nonblocking(true)?;
    let (deadlines, mut wakes) = (
        Deadlines::new(ticks.try_clone()?, Default::default()),
        monoio::net::UnixStream::from_std(wakes)?,
    );
    // The thread ends when the other end is closed.
    thread::Builder::new().spawn(move || {
        while ticks.write(&[1]).is_ok() {
            thread::sleep(TICK_100MS.into());
        }
    })?;
    let slot = deadlines.slot();
    let mut work = pin!(work(&slot));
    let mut sweeps = pin!(async {
        loop {
            wakes.read(vec![0; 64]).await.0?;
            deadlines.resume_yielded();
            deadlines.sweep(clock.now(), false);
        }
    });
    poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending => sweeps.as_mut().poll(context),
    })
    .await
}

/// Encodes a `prometheus.TimeSeries`.
fn time_series(labels: &Labels, points: &[Point]) -> Vec<u8> {
    let (mut series, mut part) = (Vec::new(), Vec::new());
    for (name, value) in labels.iter() {
        part.clear();
        put_bytes(&mut part, 1, name.as_bytes());
        put_bytes(&mut part, 2, value.as_bytes());
        put_bytes(&mut series, 1, &part);
    }
    for point in points {
        let (time, value) = match point {
            Point::Float(Sample { time, value }) => (*time, *value),
            Point::Marker(time, ..) => (*time, f64::from_bits(STALE_BITS)),
            Point::Histogram(_, message) => {
                put_bytes(&mut series, HISTOGRAM_FIELD, message);
                continue;
            }
        };
        part.clear();
        put_double(&mut part, 1, value);
        put_int64(&mut part, 2, time);
        put_bytes(&mut series, FLOAT_FIELD, &part);
    }
    series
}
