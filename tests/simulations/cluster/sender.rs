//! A simulated Prometheus: scrapes, shards, and a queue that is kept until it is acknowledged.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;

use highlander::wire::remote_write::protobuf::{put_bytes, put_double, put_int64};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::snappy::BlockEncoder;
use highlander::wire::remote_write::v1::Sample;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::cluster::group::Group;

/// The most replicas of a group. The time of a sample modulo this is the number of its replica.
pub const REPLICAS_MAX: usize = 4;

/// A Prometheus as a node sees it.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    pub group: Group,
    /// The replica's number within its group.
    pub replica: usize,
    pub weight: u64,
}

/// Settings of one Prometheus.
#[derive(Clone, Debug)]
pub struct Source {
    pub sender: Sender,
    /// The first scrape's place within the interval.
    pub phase: u64,
    pub series: Range<usize>,
    pub shards: usize,
    pub protocol: Protocol,
    pub batch_max: usize,
    /// The longest that a sample waits for others.
    pub batch_wait: u64,
    /// Percentage of its scrapes that bring nothing.
    pub missed_percent: u64,
    /// Sends a request again after a 429, as vmagent does. Prometheus drops it.
    pub retries_throttled: bool,
}

/// Unacknowledged samples of a Prometheus that dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queue {
    Lost,
    /// Batches are sent again after the restart, unchanged.
    Kept,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub series: usize,
    pub at: i64,
}

impl Point {
    pub fn replica(&self) -> usize {
        self.at as usize % REPLICAS_MAX
    }
}

/// The time `now`, marked as a sample of `replica`.
pub fn stamp(now: u64, replica: usize) -> i64 {
    (now / REPLICAS_MAX as u64) as i64 * REPLICAS_MAX as i64 + replica as i64
}

#[derive(Clone, Debug)]
pub struct Batch {
    pub push: WriteRequest,
    pub points: Vec<Point>,
}

#[derive(Debug, Default)]
pub struct Shard {
    pub queue: VecDeque<Point>,
    /// The batch is sent until it is acknowledged, always with the same bytes.
    pub out: Option<Batch>,
    /// The number of the attempt whose answer is awaited.
    pub awaited: Option<u64>,
    pub backoff: u64,
    /// The beginning of the last attempt.
    pub tried_at: u64,
    pub paused_until: u64,
}

impl Shard {
    pub fn sending(&self) -> &[Point] {
        self.out.as_ref().map_or(&[], |batch| &batch.points)
    }

    /// Returns the samples that `status` acknowledges, and the pause before the next attempt.
    pub fn on_answer(&mut self, status: u16, source: &Source) -> (Vec<Point>, u64) {
        self.awaited = None;
        if status >= 500 || status == 429 && source.retries_throttled {
            self.backoff = (self.backoff * 2).clamp(30, 5000);
            return (Vec::new(), self.backoff);
        }
        let batch = self.out.take().expect("it was sent");
        self.backoff = 0;
        (if status < 300 { batch.points } else { Vec::new() }, 0)
    }
}

#[derive(Debug)]
pub struct Replica {
    pub alive: bool,
    pub frozen: bool,
    pub cut: bool,
    pub generation: u64,
    /// The pause after each request, as on a thin line.
    pub pause: u64,
    pub shards: Vec<Shard>,
    protocol: Protocol,
    batch_max: usize,
}

impl Replica {
    pub fn new(source: &Source) -> Replica {
        Replica {
            alive: true,
            frozen: false,
            cut: false,
            generation: 0,
            pause: 0,
            shards: shards(source.shards),
            protocol: source.protocol,
            batch_max: source.batch_max,
        }
    }

    pub fn is_running(&self) -> bool {
        self.alive && !self.frozen
    }

    /// Queues the sample at the shard of its series, and returns that shard.
    pub fn scrape(&mut self, point: Point) -> usize {
        let shard = point.series % self.shards.len();
        self.shards[shard].queue.push_back(point);
        shard
    }

    /// The batch that the shard sends next.
    pub fn load(&mut self, shard: usize) -> Option<&Batch> {
        let (protocol, batch_max) = (self.protocol, self.batch_max);
        let shard = &mut self.shards[shard];
        if shard.out.is_none() && !shard.queue.is_empty() {
            let count = shard.queue.len().min(batch_max);
            let points: Vec<Point> = shard.queue.drain(..count).collect();
            shard.out = Some(Batch { push: encode(&points, protocol), points });
        }
        shard.out.as_ref()
    }

    /// Time of the oldest sample that is not acknowledged.
    pub fn oldest_unsent(&self) -> Option<i64> {
        self.unsent().map(|point| point.at).min()
    }

    pub fn unsent(&self) -> impl Iterator<Item = &Point> {
        self.shards.iter().flat_map(|it| it.sending().iter().chain(&it.queue))
    }

    pub fn crash(&mut self, queue: Queue) {
        self.alive = false;
        self.frozen = false;
        self.generation += 1;
        for shard in &mut self.shards {
            match queue {
                Queue::Lost => *shard = Shard::default(),
                Queue::Kept => (shard.awaited, shard.backoff) = (None, 0),
            }
        }
    }

    /// Drops the connections: awaited answers never come.
    pub fn cut(&mut self) {
        self.cut = true;
        self.shards.iter_mut().for_each(|shard| shard.awaited = None);
    }

    /// Changes the number of shards. Samples that were queued or being sent make other batches.
    pub fn reshard(&mut self, count: usize) {
        let old = std::mem::replace(&mut self.shards, shards(count));
        let mut points: Vec<Point> = Vec::new();
        for shard in old {
            points.extend(shard.out.map(|batch| batch.points).unwrap_or_default());
            points.extend(shard.queue);
        }
        for point in points {
            self.scrape(point);
        }
    }
}

fn shards(count: usize) -> Vec<Shard> {
    (0..count).map(|_| Shard::default()).collect()
}

/// Each sample is a series of its own, `m{i="NUMBER"}`. A run has thousands of requests, so they are written
/// by hand: the builders would take most of its time.
pub fn encode(points: &[Point], protocol: Protocol) -> WriteRequest {
    let mut message = Vec::with_capacity(32 + 48 * points.len());
    // The symbol of each series in version 2.
    let (mut symbols, mut next) = ([0; SERIES_MAX], 4);
    if protocol == Protocol::V2 {
        message.extend_from_slice(b"\x22\x00\x22\x08__name__\x22\x01m\x22\x01i");
        for point in points {
            if symbols[point.series] == 0 {
                (symbols[point.series], next) = (next, next + 1);
                put_bytes(&mut message, 4, &[DIGITS[point.series]]);
            }
        }
    }
    for point in points {
        let sample = Sample { value: point.at as f64, timestamp_ms: point.at };
        match protocol {
            Protocol::V1 => {
                let mut labels = *b"\x0a\x0d\x0a\x08__name__\x12\x01m\x0a\x06\x0a\x01i\x12\x01?";
                labels[labels.len() - 1] = DIGITS[point.series];
                put_series(&mut message, 1, &labels, sample);
            }
            Protocol::V2 => {
                put_series(&mut message, 5, &[0x0a, 4, 1, 2, 3, symbols[point.series]], sample);
            }
        }
    }
    request(protocol, message)
}

pub const SERIES_MAX: usize = 10;
const DIGITS: [u8; SERIES_MAX] = *b"0123456789";

/// Appends a series with one sample, as the field with this number. The labels are encoded already.
fn put_series(message: &mut Vec<u8>, field: u8, labels: &[u8], sample: Sample) {
    let start = message.len();
    message.extend_from_slice(&[field << 3 | 2, 0]);
    message.extend_from_slice(labels);
    message.extend_from_slice(&[2 << 3 | 2, 0]);
    let sample_start = message.len();
    put_double(message, 1, sample.value);
    put_int64(message, 2, sample.timestamp_ms);
    message[sample_start - 1] = (message.len() - sample_start) as u8;
    let length = message.len() - start - 2;
    message[start + 1] = length as u8;
}

/// A request with this message.
fn request(protocol: Protocol, body: Vec<u8>) -> WriteRequest {
    thread_local! {
        static ENCODER: RefCell<BlockEncoder> = RefCell::default();
    }
    let body = ENCODER.with_borrow_mut(|it| it.encode(&body)).expect("it is small");
    let length = body.len().to_string();
    let parts = [b"POST /w HTTP/1.1\r\nContent-Length: ", length.as_bytes(), b"\r\n\r\n", &body];
    let bytes = parts.concat();
    let head_bytes = bytes.len() - body.len();
    WriteRequest::new(bytes, head_bytes, protocol)
}

#[test]
fn requests_are_those_of_the_builders() {
    use crate::v2::RequestBuilder;
    use highlander::wire::remote_write::v1::WriteRequestBuilder;

    let points = [(3, 0), (0, -7), (3, 70_000)].map(|(series, at)| Point { series, at });
    let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
    for Point { series, at } in points {
        let labels = [("__name__", "m"), ("i", &*series.to_string())];
        let sample = [Sample { value: at as f64, timestamp_ms: at }];
        one.push(&labels, &sample);
        two.push(&labels, &sample);
    }
    for (protocol, message) in [(Protocol::V1, one.finish()), (Protocol::V2, two.finish())] {
        assert_eq!(encode(&points, protocol).whole(), request(protocol, message).whole());
    }
}
