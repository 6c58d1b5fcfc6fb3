//! The simulated storage: each series with its samples in the order in which they came.

use std::collections::BTreeMap;

use highlander::wire::remote_write::encoding::Decoder;
use highlander::wire::remote_write::v1;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::sender::STALE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub at: i64,
    /// The member that scraped it. `None`: it is a stale marker.
    pub by: Option<usize>,
}

#[derive(Default)]
pub struct Storage {
    /// By target.
    pub series: BTreeMap<usize, Vec<Stored>>,
    /// The time of the newest sample of each target.
    newest: BTreeMap<usize, i64>,
    /// A series has come with a replica label.
    pub has_replica_labels: bool,
    decoder: Decoder,
}

impl Storage {
    /// The samples of a target in a request, for a trace.
    pub fn told(target: usize, request: &WriteRequest) -> Vec<Stored> {
        let mut one = Storage::default();
        one.store(request);
        one.series.remove(&target).unwrap_or_default()
    }

    /// Stores all of a request, but for samples that are there already.
    pub fn store(&mut self, request: &WriteRequest) {
        let message =
            self.decoder.decode(request.body(), 1 << 20).expect("the simulation writes it");
        v1::walk(message, &mut |series| {
            let mut target = None;
            for (name, value) in series.labels() {
                match name {
                    b"prometheus_replica" => self.has_replica_labels = true,
                    b"instance" => target = std::str::from_utf8(value).ok(),
                    _ => {}
                }
            }
            let target = target.and_then(|text| text.parse().ok()).expect("each has one");
            let stored = self.series.entry(target).or_default();
            let newest = self.newest.entry(target).or_default();
            for sample in series.samples() {
                let by = (sample.value.to_bits() != STALE).then_some(sample.value as usize);
                let new = Stored { at: sample.timestamp_ms, by };
                if new.at > *newest || !stored.contains(&new) {
                    *newest = new.at.max(*newest);
                    stored.push(new);
                }
            }
        })
        .expect("the simulation writes it");
    }
}
