//! Costs of a healthy pair on each shape of page: decoding, reading and deciding, beside `snap` alone.
//!
//! Times are those of one sample received. The requests of both replicas come in their real order, round after
//! round, and have a replica label. A group's name tells the bytes of a sample, compressed and decoded.

mod bodies;

use std::sync::Arc;

use bodies::fleet::{Fleet, INTERVAL_MS, KUBERNETES, PERIOD_ROUNDS, Replica, Shape};
use bodies::{DECODED_BYTES_MAX, PROTOCOLS, Request, TIME_MS, per_sample, round};
use criterion::{Criterion, criterion_group, criterion_main};
use highlander::base::limits::TICK_100MS;
use highlander::base::out_of_order::OutOfOrder;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::source::SourceId;
use highlander::ledger::group_ledger::{Admission, Answer, GroupLedger, LedgerSettings};
use highlander::ledger::io::body_reader::BodyReader;
use highlander::ledger::io::label_table::LabelTable;
use highlander::ledger::state::sources::RankedSource;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::replica_labels::ReplicaLabels;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::snappy::declared_bytes;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Unoptimised builds only check that the benchmarks run.
const SERIES: usize = if cfg!(debug_assertions) { 4_000 } else { 300_000 };

type Requests = Vec<(SourceId, Request)>;

fn pair(criterion: &mut Criterion) {
    // A standby with another number of shards has its series in another order.
    let mixed = [("Kubernetes", 4), ("Kubernetes, other shards", 7)]
        .map(|(name, shards)| (name.to_owned(), KUBERNETES.to_vec(), shards));
    let single = Shape::ALL.map(|shape| (format!("{shape:?}"), vec![shape], 4));
    for (name, shapes, standby_shards) in mixed.into_iter().chain(single) {
        for (version, protocol) in PROTOCOLS {
            // The sizes are those of a small fleet, so that a benchmark that is not asked for costs little.
            let sizes = sizes(&requests_of(protocol, &Fleet::new(&shapes, 21_000), 4, 1));
            let mut group = criterion.benchmark_group(format!("{name}, {version}, {sizes}"));
            let requests = std::cell::LazyCell::new(|| {
                requests_of(protocol, &Fleet::new(&shapes, SERIES), standby_shards, PERIOD_ROUNDS)
            });
            let (mut room, mut next) = (vec![0; 4 << 20], 0);
            group.bench_function("snap", |bencher| {
                let requests = &*requests;
                per_sample(bencher, || {
                    next = (next + 1) % requests.len();
                    let Request { request, samples, .. } = &requests[next].1;
                    snap::raw::Decoder::new().decompress(request.body(), &mut room).expect("whole");
                    *samples
                });
            });
            let mut pair = None;
            group.bench_function("later scrape", |bencher| {
                let pair = pair.get_or_insert_with(|| Pair::warmed_up(&requests));
                per_sample(bencher, || pair.push_next(&requests));
            });
            let mut pair = Pair::new();
            group.bench_function("first scrape", |bencher| {
                let requests = &*requests;
                per_sample(bencher, || {
                    if pair.pushed == requests.len() / PERIOD_ROUNDS as usize {
                        pair = Pair::new();
                    }
                    pair.push_next(requests)
                });
            });
            group.finish();
        }
    }
}

fn requests_of(protocol: Protocol, fleet: &Fleet, standby_shards: usize, rounds: i64) -> Requests {
    let (mut all, labels) =
        (Vec::new(), Arc::new(ReplicaLabels::new(&["prometheus_replica".into()])));
    for (number, shards) in [(0, 4), (1, standby_shards)] {
        let replica = Replica { number, shards, is_labelled: true };
        all.extend((0..rounds).flat_map(|it| round(protocol, fleet, replica, it)).map(|it| {
            let request = it.request.with_replica_labels(labels.clone());
            (SourceId(number), Request { request, ..it })
        }));
    }
    all.sort_by_key(|(_, request)| request.due_ms);
    all
}

fn sizes(requests: &Requests) -> String {
    let sum = |of: fn(&Request) -> usize| requests.iter().map(|(_, it)| of(it)).sum::<usize>();
    let (samples, compressed) = (sum(|it| it.samples), sum(|it| it.request.body().len()));
    let decoded = sum(|it| declared_bytes(it.request.body()).expect("it is a block"));
    format!("{} and {} bytes", compressed / samples, decoded / samples)
}

/// Two healthy replicas, and an endpoint that stores each batch at once.
struct Pair {
    pushed: usize,
    next_tick: Millis,
    labels: Arc<LabelTable>,
    reader: BodyReader,
    ledger: GroupLedger,
}

impl Pair {
    fn new() -> Pair {
        let settings = LedgerSettings {
            hold_window: Millis(60_000),
            gap_wait: Millis(600_000),
            out_of_order: OutOfOrder::Refused,
            coverage_min: 80,
            uses_fast_path: true,
        };
        let (mut ledger, labels) = (GroupLedger::new(settings), Arc::<LabelTable>::default());
        let ranked = |id| RankedSource {
            id: SourceId(id),
            seat: 0,
            is_live: true,
            defers_to_preferred: false,
            sender: Default::default(),
        };
        ledger.on_election(&[0, 1].map(ranked));
        let reader =
            BodyReader::new(SeriesHasher::new(42), DECODED_BYTES_MAX).with_cache(labels.clone());
        Pair { pushed: 0, next_tick: Millis(0), labels, reader, ledger }
    }

    /// Pushes until the tables have grown, and the ledger has learned the intervals.
    fn warmed_up(requests: &Requests) -> Pair {
        let mut pair = Pair::new();
        let mut filled_after_period = || {
            (0..requests.len()).for_each(|_| _ = pair.push_next(requests));
            pair.ledger.counts(SourceId(1)).expect("the standby is known").filled
        };
        let filled = [(); 3].map(|()| filled_after_period());
        assert_eq!(filled[1], filled[2], "the pair is not healthy");
        pair
    }

    /// Pushes the next request, and returns the number of its samples.
    fn push_next(&mut self, requests: &Requests) -> usize {
        let (source, Request { request, due_ms, .. }) = &requests[self.pushed % requests.len()];
        let later_ms = (self.pushed / requests.len()) as i64 * PERIOD_ROUNDS * INTERVAL_MS;
        let (now, ledger) = (Millis((later_ms + due_ms) as u64), &mut self.ledger);
        self.pushed += 1;
        let reading = self.reader.read(request, None, &[]).ok().and_then(|it| it.reading);
        let mut samples = reading.expect("well-formed").samples;
        samples.iter_mut().for_each(|sample| sample.time.0 += later_ms);
        ledger.set_present(UnixMillis(TIME_MS + now.0 as i64));
        let Admission::Taken { batch, .. } = ledger.on_request(*source, &samples, now) else {
            panic!("nothing was refused");
        };
        batch.into_iter().for_each(|batch| ledger.on_answer(batch, Answer::Stored, now));
        if now >= self.next_tick {
            self.next_tick = now.after(TICK_100MS);
            ledger.on_tick(now);
            self.labels.on_tick(usize::MAX, now);
        }
        while ledger.has_due() {
            if let Some(batch) = ledger.poll_batch(now) {
                ledger.on_answer(batch, Answer::Stored, now);
            }
        }
        while ledger.poll_released().is_some() {}
        samples.len()
    }
}

criterion_group!(benches, pair);
criterion_main!(benches);
