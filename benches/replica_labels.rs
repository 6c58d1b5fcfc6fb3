//! Costs of `--replica-labels`: to take the label out of each body, and to encode a promoted source's
//! anew.
//!
//! Throughput is in samples.

mod bodies;

use std::hint::black_box;

use bodies::{DECODED_BYTES_MAX, PROTOCOLS, SAMPLES, blocks};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use highlander::wire::remote_write::encoding::Decoder;
use highlander::wire::remote_write::replica_labels::ReplicaLabels;
use highlander::wire::remote_write::snappy::BlockEncoder;

const SERIES: usize = 100_000;

fn take_out(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("replica labels");
    group.throughput(Throughput::Elements(SAMPLES as u64));
    let labels = ReplicaLabels::new(&["prometheus".to_owned()]);
    for (version, protocol) in PROTOCOLS {
        let blocks = blocks(protocol, SERIES, |_| 1_700_000_000_000);
        let (mut decoder, mut encoder) = (Decoder::default(), BlockEncoder::default());
        let mut next = blocks.iter().cycle();
        let mut next = || next.next().expect("a cycle has no end");
        group.bench_function(format!("read, {version}"), |bencher| {
            bencher.iter(|| {
                let message = decoder.decode(next(), DECODED_BYTES_MAX).expect("well-formed");
                black_box(labels.strip(protocol, message).expect("well-formed"))
            });
        });
        group.bench_function(format!("taken out, {version}"), |bencher| {
            bencher.iter(|| {
                let message = decoder.decode(next(), DECODED_BYTES_MAX).expect("well-formed");
                let message = labels.take_out(protocol, message).expect("well-formed");
                black_box(encoder.encode(&message).expect("a small message"))
            });
        });
    }
    group.finish();
}

criterion_group!(benches, take_out);
criterion_main!(benches);
