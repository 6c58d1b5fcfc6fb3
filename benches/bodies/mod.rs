//! Requests of a [`fleet`], as a Prometheus sends them.

#![allow(dead_code, reason = "each benchmark uses a part")]

pub mod fleet;
pub mod pages;
#[path = "../../tests/support/v2.rs"]
mod v2;

use fleet::{Batch, Fleet, INTERVAL_MS, Replica};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use highlander::wire::remote_write::write_request::WriteRequest;
use v2::RequestBuilder;

/// The limit of a decoded body.
pub const DECODED_BYTES_MAX: usize = 64 << 20;

pub const TIME_MS: i64 = 1_770_000_000_000;

/// Both versions, with their names in a report.
pub const PROTOCOLS: [(&str, Protocol); 2] = [("v1", Protocol::V1), ("v2", Protocol::V2)];

const HEAD: &[u8] = b"POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n";

pub struct Request {
    pub request: WriteRequest,
    pub samples: usize,
    /// The time from [`TIME_MS`] until it is sent.
    pub due_ms: i64,
}

/// Returns the requests of one round of a replica.
pub fn round(protocol: Protocol, fleet: &Fleet, replica: Replica, number: i64) -> Vec<Request> {
    let after_ms = |phase: f64| number * INTERVAL_MS + (phase * INTERVAL_MS as f64) as i64;
    let request = |batch: Batch| {
        let (mut one, mut two, mut samples) =
            (WriteRequestBuilder::new(), RequestBuilder::new(), 0);
        for (series, phase) in &batch.series {
            let Some(timestamp_ms) = fleet.time(*series, TIME_MS + after_ms(*phase)) else {
                continue;
            };
            let sample = [Sample { value: fleet.value(*series, timestamp_ms), timestamp_ms }];
            match protocol {
                Protocol::V1 => one.push(&fleet.labels(*series, replica), &sample),
                Protocol::V2 => two.push(&fleet.labels(*series, replica), &sample),
            }
            samples += 1;
        }
        let message = if protocol == Protocol::V1 { one.finish() } else { two.finish() };
        let body = snappy::encode(&message).expect("a body is far below 4 GiB");
        let request = WriteRequest::new([HEAD, &body].concat(), HEAD.len(), protocol);
        Request { request, samples, due_ms: after_ms(batch.due()) }
    };
    fleet.batches(replica).into_iter().map(request).collect()
}

/// Times `work`, which returns its number of samples, so that an iteration is one sample.
pub fn per_sample(bencher: &mut criterion::Bencher<'_>, mut work: impl FnMut() -> usize) {
    bencher.iter_custom(|iterations| {
        let (began, mut samples) = (std::time::Instant::now(), 0);
        while samples < iterations {
            samples += work() as u64;
        }
        began.elapsed().mul_f64(iterations as f64 / samples as f64)
    });
}
