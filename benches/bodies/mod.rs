//! Requests of a [`fleet`], as a Prometheus sends them.

pub mod fleet;

use fleet::{Batch, Fleet, Replica, value};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::snappy;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use highlander::wire::remote_write::v2::RequestBuilder;

/// The limit of a decoded body.
pub const DECODED_BYTES_MAX: usize = 64 << 20;

pub const TIME_MS: i64 = 1_770_000_000_000;
pub const INTERVAL_MS: i64 = 15_000;

/// Both versions, with their names in a report.
pub const PROTOCOLS: [(&str, Protocol); 2] = [("v1", Protocol::V1), ("v2", Protocol::V2)];

/// Returns each request of a replica's first round, with its body.
pub fn round(protocol: Protocol, fleet: &Fleet, replica: Replica) -> Vec<(Batch, Vec<u8>)> {
    let with_body = |batch: Batch| {
        assert!(batch.shard < replica.shards);
        let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
        for (series, phase) in &batch.series {
            let timestamp_ms = TIME_MS + (phase * INTERVAL_MS as f64) as i64;
            let sample = [Sample { value: value(*series, timestamp_ms), timestamp_ms }];
            match protocol {
                Protocol::V1 => one.push(&fleet.labels(*series, replica), &sample),
                Protocol::V2 => two.push(&fleet.labels(*series, replica), &sample),
            }
        }
        let message = if protocol == Protocol::V1 { one.finish() } else { two.finish() };
        (batch, snappy::encode(&message).expect("a body is far below 4 GiB"))
    };
    fleet.batches(replica).into_iter().map(with_body).collect()
}
