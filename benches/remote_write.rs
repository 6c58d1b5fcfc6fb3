//! Costs of looking into a body that the ledger does not read: counting its points, and dating it.
//!
//! Throughput is in samples, except for the first timestamp, which is read once a request.

mod bodies;

use std::hint::black_box;

use bodies::{DECODED_BYTES_MAX, PROTOCOLS, SAMPLES, blocks};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use highlander::wire::remote_write::encoding::Decoder;
use highlander::wire::remote_write::points::{Counts, first_timestamp};

/// Requests are read in turn, and are so many that no body is in the fastest caches any more.
const SERIES: usize = 100_000;

/// The most bytes decoded in search of the first sample.
const FIRST_BYTES_MAX: usize = 64 << 10;

fn look_into(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("remote write");
    group.throughput(Throughput::Elements(SAMPLES as u64));
    for (version, protocol) in PROTOCOLS {
        let blocks = blocks(protocol, SERIES, |_| 1_700_000_000_000);
        let mut decoder = Decoder::default();
        let mut next = blocks.iter().cycle();
        let mut next = || next.next().expect("a cycle has no end");
        group.bench_function(format!("count, {version}"), |bencher| {
            bencher.iter(|| {
                let counts = Counts::of_block(protocol, next(), DECODED_BYTES_MAX, &mut decoder);
                black_box(counts.expect("well-formed"))
            });
        });
    }
    group.finish();
}

fn first(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("first timestamp");
    group.throughput(Throughput::Elements(1));
    for (version, protocol) in PROTOCOLS {
        let blocks = blocks(protocol, SERIES, |_| 1_700_000_000_000);
        let mut next = blocks.iter().cycle();
        let mut memory = Vec::new();
        group.bench_function(version, |bencher| {
            bencher.iter(|| {
                let block = next.next().expect("a cycle has no end");
                let found = first_timestamp(protocol, block, FIRST_BYTES_MAX, &mut memory);
                black_box(found.expect("there is one"))
            });
        });
    }
    group.finish();
}

criterion_group!(benches, look_into, first);
criterion_main!(benches);
