//! Costs of a healthy pair with 1.5 million series: decoding, reading and deciding, beside `snap` alone.
//!
//! Throughput is in samples received. The requests of both replicas come in their real order, round after round.

mod bodies;

use bodies::fleet::{Fleet, Replica, SAMPLES};
use bodies::{DECODED_BYTES_MAX, INTERVAL_MS, PROTOCOLS, TIME_MS, round};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use highlander::base::limits::BEAT;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::source::SourceId;
use highlander::ledger::group_ledger::{Admission, Answer, Ledger, LedgerSettings};
use highlander::ledger::sources::RankedSource;
use highlander::queue::settings::OutOfOrder;
use highlander::wire::remote_write::encoding::Decoder;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::samples::SampleReader;
use highlander::wire::remote_write::series::SeriesHasher;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Unoptimised builds only check that the benchmarks run.
const SERIES: usize = if cfg!(debug_assertions) { 8_000 } else { 1_500_000 };

/// Rounds before the measurement, in which the ledger grows and learns the interval.
const WARM_UP_ROUNDS: usize = 3;

fn pair(criterion: &mut Criterion) {
    let fleet = Fleet::new(SERIES);
    for (version, protocol) in PROTOCOLS {
        let mut group = criterion.benchmark_group(format!("pair, {version}"));
        group.throughput(Throughput::Elements(SAMPLES as u64));
        // A standby with another number of shards has its series in another order.
        for (name, shards) in [("read and decide", 4), ("read and decide, other shards", 7)] {
            let mut pair = None;
            group.bench_function(name, |bencher| {
                let pair = pair.get_or_insert_with(|| Pair::warmed_up(protocol, &fleet, shards));
                bencher.iter(|| pair.push_next());
            });
        }
        let (mut requests, mut room, mut next) = (None, vec![0; 1 << 20], 0);
        group.bench_function("snap", |bencher| {
            let requests = requests.get_or_insert_with(|| requests_of(protocol, &fleet, 4));
            bencher.iter(|| {
                next = (next + 1) % requests.len();
                snap::raw::Decoder::new()
                    .decompress(&requests[next].body, &mut room)
                    .expect("well-formed")
            });
        });
        group.finish();
    }
}

struct Request {
    source: SourceId,
    /// Its time within a round.
    due_ms: i64,
    body: Vec<u8>,
}

fn requests_of(protocol: Protocol, fleet: &Fleet, standby_shards: usize) -> Vec<Request> {
    let mut all = Vec::new();
    for (number, shards) in [(0, 4), (1, standby_shards)] {
        let bodies = round(protocol, fleet, Replica { number, shards, is_labelled: false });
        all.extend(bodies.into_iter().map(|(batch, body)| Request {
            source: SourceId(number),
            due_ms: (batch.due() * INTERVAL_MS as f64) as i64,
            body,
        }));
    }
    all.sort_by_key(|request| request.due_ms);
    all
}

/// Two healthy replicas, and an endpoint that stores each batch at once.
struct Pair {
    protocol: Protocol,
    requests: Vec<Request>,
    pushed: usize,
    next_tick: Millis,
    decoder: Decoder,
    reader: SampleReader,
    ledger: Ledger,
}

impl Pair {
    fn warmed_up(protocol: Protocol, fleet: &Fleet, standby_shards: usize) -> Pair {
        let settings =
            LedgerSettings { hold_window: Millis(60_000), out_of_order: OutOfOrder::Refused };
        let mut pair = Pair {
            protocol,
            requests: requests_of(protocol, fleet, standby_shards),
            pushed: 0,
            next_tick: Millis(0),
            decoder: Decoder::default(),
            reader: SampleReader::new(SeriesHasher::new(42)),
            ledger: Ledger::new(settings),
        };
        let ranked =
            |id| RankedSource { id: SourceId(id), seat: 0, is_live: true, is_word_final: false };
        pair.ledger.on_election(&[0, 1].map(ranked));
        let sent: usize = (0..WARM_UP_ROUNDS * pair.requests.len()).map(|_| pair.push_next()).sum();
        assert_eq!(sent, WARM_UP_ROUNDS * SERIES, "the pair is not healthy");
        pair
    }

    /// Pushes the next request, and returns how many of its samples went at once.
    fn push_next(&mut self) -> usize {
        let Request { source, due_ms, body } = &self.requests[self.pushed % self.requests.len()];
        let round_ms = (self.pushed / self.requests.len()) as i64 * INTERVAL_MS;
        let (now, ledger) = (Millis((round_ms + due_ms) as u64), &mut self.ledger);
        self.pushed += 1;
        let message = self.decoder.decode(body, DECODED_BYTES_MAX).expect("well-formed");
        let reading = self.reader.read(self.protocol, message, &[], DECODED_BYTES_MAX);
        let mut samples = reading.expect("well-formed").samples;
        samples.iter_mut().for_each(|sample| sample.time.0 += round_ms);
        ledger.set_present(UnixMillis(TIME_MS + now.0 as i64));
        let Admission::Taken { batch, .. } = ledger.on_request(*source, &samples, now) else {
            panic!("nothing was refused");
        };
        let sent = batch.as_ref().map_or(0, |batch| batch.places.len());
        batch.into_iter().for_each(|batch| ledger.on_answer(batch, Answer::Stored, now));
        if now >= self.next_tick {
            self.next_tick = now.after(BEAT);
            ledger.on_tick(now);
        }
        while ledger.has_due(now) {
            if let Some(batch) = ledger.poll_batch(now) {
                ledger.on_answer(batch, Answer::Stored, now);
            }
        }
        while ledger.poll_released().is_some() {}
        sent
    }
}

criterion_group!(benches, pair);
criterion_main!(benches);
