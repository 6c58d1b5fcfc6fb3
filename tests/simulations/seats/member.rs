//! One simulated Prometheus: its targets, its external labels, and its queue.

use std::collections::BTreeMap;

use highlander::wire::remote_write::protobuf::put_bytes;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::v1::Sample;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::dice::Dice;
use crate::seats::plan::{MemberPlan, Naming};
use crate::sender::{Batch, Point, STALE, Shard, put_series, request};

pub struct Member {
    pub number: usize,
    pub targets: Vec<usize>,
    /// The first so many of its targets are within its reach.
    pub reached: usize,
    /// The last scrape was good, for each target.
    pub was_reached: Vec<bool>,
    pub is_alive: bool,
    pub is_cut: bool,
    pub generation: u64,
    pub shards: Vec<Shard>,
    /// The encoded labels of each target.
    labels: BTreeMap<usize, Vec<u8>>,
}

impl Member {
    pub fn new(number: usize, plan: &MemberPlan, naming: Naming) -> Member {
        Member {
            number,
            targets: plan.targets.iter().copied().collect(),
            reached: plan.targets.len(),
            was_reached: vec![false; plan.targets.len()],
            is_alive: false,
            is_cut: false,
            generation: 0,
            shards: (0..plan.shards).map(|_| Shard::default()).collect(),
            labels: plan.targets.iter().map(|it| (*it, labels_of(*it, number, naming))).collect(),
        }
    }

    /// Queues a sample, and returns its shard.
    pub fn scrape(&mut self, point: Point) -> usize {
        let shard = point.series % self.shards.len();
        self.shards[shard].queue.push_back(point);
        shard
    }

    /// The request that a shard sends next, until it is acknowledged.
    pub fn load(&mut self, shard: usize) -> Option<WriteRequest> {
        let count = self.shards[shard].queue.len().min(BATCH_MAX);
        if self.shards[shard].out.is_none() && count > 0 {
            let points: Vec<Point> = self.shards[shard].queue.drain(..count).collect();
            let push = self.encode(&points);
            self.shards[shard].out = Some(Batch { push, points });
        }
        self.shards[shard].out.as_ref().map(|batch| batch.push.clone())
    }

    fn encode(&self, points: &[Point]) -> WriteRequest {
        let mut message = Vec::with_capacity(140 * points.len());
        for point in points {
            let value = if point.is_stale { f64::from_bits(STALE) } else { self.number as f64 };
            let sample = Sample { value, timestamp_ms: point.at };
            put_series(&mut message, 1, &self.labels[&point.series], sample);
        }
        request(Protocol::V1, message)
    }

    /// It ends, and what it has not sent with it.
    pub fn crash(&mut self) {
        self.is_alive = false;
        self.generation += 1;
        self.shards.iter_mut().for_each(|shard| *shard = Shard::default());
    }
}

fn labels_of(target: usize, member: usize, naming: Naming) -> Vec<u8> {
    let mut labels = vec![
        // Half of the targets are half of the bytes, as with real labels.
        ("__name__", format!("m{:x}", Dice::new(target as u64).next() >> 16)),
        ("instance", target.to_string()),
        ("prometheus", "monitoring/k8s".to_owned()),
    ];
    if matches!(naming, Naming::ReplicaLabels | Naming::UnknownLabels) {
        labels.push(("prometheus_replica", format!("prometheus-{member}")));
    }
    let mut encoded = Vec::new();
    for (name, value) in labels {
        let mut label = Vec::new();
        put_bytes(&mut label, 1, name.as_bytes());
        put_bytes(&mut label, 2, value.as_bytes());
        put_bytes(&mut encoded, 1, &label);
    }
    encoded
}

/// Enough for all targets of a scrape round.
const BATCH_MAX: usize = 50;
