//! Costs of a request's way through the ledger: decoding, reading, deciding, and selecting a part.
//!
//! Throughput is in samples received. Requests of 2000 samples come in turn, so that each series is
//! met after a million others and no entry of the ledger is still in a cache.

mod bodies;

use std::hint::black_box;

use bodies::{DECODED_BYTES_MAX, PROTOCOLS, SAMPLES, blocks};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::source::SourceId;
use highlander::ledger::group_ledger::{Admission, Answer, Ledger, LedgerSettings};
use highlander::ledger::sources::RankedSource;
use highlander::queue::settings::OutOfOrder;
use highlander::wire::remote_write::encoding::Decoder;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::samples::{Alias, Reading, SampleReader};
use highlander::wire::remote_write::selection::{Selection, select};
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::snappy::BlockEncoder;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Unoptimised builds only check that the benchmarks run.
const SERIES: usize = if cfg!(debug_assertions) { 10_000 } else { 1_000_000 };
const TIME_MS: i64 = 1_700_000_000_000;
const SCRAPE_INTERVAL_MS: u64 = 15_000;

/// The standby scrapes this much later than the promoted source.
const STANDBY_LAG_MS: u64 = 4000;

/// Rounds before the measurement, in which the ledger grows and learns the interval.
const WARM_UP_ROUNDS: usize = 5;

const PROMOTED: SourceId = SourceId(1);
const STANDBY: SourceId = SourceId(2);

fn way_of_a_request(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("ledger");
    let [name, from, to] =
        ["prometheus", "monitoring/main", "other"].map(|it| it.as_bytes().into());
    let aliases = [Alias { name, from, to }];
    for (version, protocol) in PROTOCOLS {
        let mut requests = Requests::new(protocol);
        group.throughput(Throughput::Elements(SAMPLES as u64));
        group.bench_function(format!("decode, {version}"), |bencher| {
            bencher.iter(|| black_box(requests.decode_next().len()));
        });
        for (label, aliases) in [("read", &[][..]), ("read with an alias", &aliases)] {
            group.bench_function(format!("decode and {label}, {version}"), |bencher| {
                bencher.iter(|| requests.read(requests.next, aliases));
            });
        }
        let half: Vec<u32> = (0..SAMPLES as u32).step_by(2).collect();
        let selection = Selection { samples: &half, exemplar_series: &[], has_metadata: false };
        let mut encoder = BlockEncoder::default();
        group.bench_function(format!("decode and select half, {version}"), |bencher| {
            bencher
                .iter(|| select(protocol, requests.decode_next(), selection).expect("well-formed"));
        });
        group.bench_function(format!("decode, select half and encode, {version}"), |bencher| {
            bencher.iter(|| {
                let part =
                    select(protocol, requests.decode_next(), selection).expect("well-formed");
                black_box(encoder.encode(&part).expect("a small message").len())
            });
        });
        let mut pair = None;
        group.throughput(Throughput::Elements(2 * SAMPLES as u64));
        group.bench_function(format!("decode, read and decide for a pair, {version}"), |bencher| {
            let pair = pair.get_or_insert_with(|| Pair::warmed_up(&mut requests));
            bencher.iter(|| pair.push_both(&mut requests));
        });
    }
    group.finish();
}

/// One round of compressed requests, which is repeated for ever.
struct Requests {
    protocol: Protocol,
    blocks: Vec<Vec<u8>>,
    next: usize,
    decoder: Decoder,
    reader: SampleReader,
}

impl Requests {
    fn new(protocol: Protocol) -> Requests {
        Requests {
            protocol,
            blocks: blocks(protocol, SERIES, |_| TIME_MS),
            next: 0,
            decoder: Decoder::default(),
            reader: SampleReader::new(SeriesHasher::new(42)),
        }
    }

    fn decode_next(&mut self) -> &[u8] {
        let block = &self.blocks[self.next % self.blocks.len()];
        self.next += 1;
        self.decoder.decode(block, DECODED_BYTES_MAX).expect("well-formed")
    }

    fn read(&mut self, number: usize, aliases: &[Alias]) -> Reading {
        let block = &self.blocks[number % self.blocks.len()];
        self.next = number + 1;
        let message = self.decoder.decode(block, DECODED_BYTES_MAX).expect("well-formed");
        self.reader.read(self.protocol, message, aliases, DECODED_BYTES_MAX).expect("well-formed")
    }
}

/// Two healthy replicas, and an endpoint that stores each batch at once.
struct Pair {
    ledger: Ledger,
    /// Requests that each replica has pushed.
    pushed: usize,
}

impl Pair {
    fn warmed_up(requests: &mut Requests) -> Pair {
        let settings =
            LedgerSettings { hold_window: Millis(60_000), out_of_order: OutOfOrder::Refused };
        let mut pair = Pair { ledger: Ledger::new(settings), pushed: 0 };
        let ranked = |id| RankedSource { id, seat: 0, is_live: true, is_word_final: false };
        pair.ledger.on_election(&[PROMOTED, STANDBY].map(ranked));
        for _ in 0..WARM_UP_ROUNDS * requests.blocks.len() {
            pair.push_both(requests);
        }
        assert_eq!(pair.push_both(requests), [SAMPLES, 0], "the pair is not healthy");
        pair
    }

    /// Pushes the next request of each replica, and returns how many samples of each went at once.
    fn push_both(&mut self, requests: &mut Requests) -> [usize; 2] {
        let round = requests.blocks.len();
        let now =
            Millis(self.pushed as u64 * SCRAPE_INTERVAL_MS / round as u64 + SCRAPE_INTERVAL_MS);
        // The standby's requests trail, so that it does not find the ledger's entries in a cache.
        let trailing =
            self.pushed + round - round * STANDBY_LAG_MS as usize / SCRAPE_INTERVAL_MS as usize;
        let sent =
            [(PROMOTED, self.pushed + round), (STANDBY, trailing)].map(|(source, number)| {
                let mut reading = requests.read(number, &[]);
                let time = UnixMillis(TIME_MS + now.0 as i64);
                reading.samples.iter_mut().for_each(|sample| sample.time = time);
                self.push(source, &reading, now)
            });
        self.pushed += 1;
        sent
    }

    fn push(&mut self, source: SourceId, reading: &Reading, now: Millis) -> usize {
        let Admission::Taken { batch, .. } = self.ledger.on_request(source, &reading.samples, now)
        else {
            panic!("nothing was refused");
        };
        let sent = batch.as_ref().map_or(0, |batch| batch.places.len());
        if let Some(batch) = batch {
            self.ledger.on_answer(batch, Answer::Stored, now);
        }
        self.ledger.on_tick(now);
        while let Some(batch) = self.ledger.poll_batch(now) {
            self.ledger.on_answer(batch, Answer::Stored, now);
        }
        while self.ledger.poll_released().is_some() {}
        sent
    }
}

criterion_group!(benches, way_of_a_request);
criterion_main!(benches);
