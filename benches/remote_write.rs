//! Costs of one body: decoding and reading it, writing it without a label or without some series, and signing it.
//!
//! Reading and writing include the decoding. Times are those of a request of some 1950 samples of a Kubernetes.

mod bodies;

use std::sync::Arc;

use bodies::fleet::{Fleet, KUBERNETES, Replica};
use bodies::{DECODED_BYTES_MAX, PROTOCOLS, Request, round};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use highlander::base::secret::Secret;
use highlander::base::time::{Millis, UnixMillis};
use highlander::credentials::credential::Credential;
use highlander::credentials::issued;
use highlander::credentials::sigv4::Signer;
use highlander::ledger::io::body_reader::{BodyReader, OutgoingContent};
use highlander::ledger::io::label_table::LabelTable;
use highlander::wire::remote_write::points::{Counts, first_timestamp};
use highlander::wire::remote_write::replica_labels::ReplicaLabels;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::write_request::WriteRequest;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Requests are read in turn, and are so many that no body is in the fastest caches any more. Unoptimised
/// builds only check that the benchmarks run.
const SERIES: usize = if cfg!(debug_assertions) { 8_000 } else { 200_000 };

const HEAD_OF_PROMETHEUS: &[u8] =
    b"POST /workspaces/ws-1/api/v1/remote_write HTTP/1.1\r\nHost: storage\r\n\
    User-Agent: Prometheus/3.5.0\r\nContent-Length: 82000\r\nContent-Encoding: snappy\r\n\
    Content-Type: application/x-protobuf\r\nX-Prometheus-Remote-Write-Version: 0.1.0\r\n\r\n";

/// With tokens of the usual lengths.
fn credentials() -> [(&'static str, Credential); 2] {
    let keys = issued::keys(&"A".repeat(20), &"s".repeat(40), Some(&"t".repeat(1000)))
        .expect("plain words");
    let signer = Signer { keys, region: "eu-west-1".into(), service: "aps".into() };
    [
        ("sign", Credential::Aws(signer)),
        ("add a token", Credential::Token(Secret("t".repeat(1500)))),
    ]
}

fn one_body(criterion: &mut Criterion) {
    let labels = Arc::new(ReplicaLabels::new(&["prometheus_replica".to_owned()]));
    for (version, protocol) in PROTOCOLS {
        let replica = Replica { number: 0, shards: 4, is_labelled: true };
        let made = round(protocol, &Fleet::new(&KUBERNETES, SERIES), replica, 0);
        let samples = made.iter().map(|it| it.samples).sum::<usize>() / made.len();
        let both = |Request { request, .. }| {
            [request.clone(), request.with_replica_labels(labels.clone())]
        };
        let requests = Vec::from_iter(made.into_iter().map(both));
        let mut group = criterion.benchmark_group(version);
        group.throughput(Throughput::Elements(samples as u64));
        let table = Arc::<LabelTable>::default();
        let mut reader =
            BodyReader::new(SeriesHasher::new(42), DECODED_BYTES_MAX).with_cache(table.clone());
        // The table grows to its size.
        requests.iter().flatten().for_each(|request| _ = reader.read(request, None, &[]));
        table.on_tick(usize::MAX, Millis(0));
        let mut time = |name: &str,
                        work: &mut dyn FnMut(
            &mut BodyReader,
            &[WriteRequest; 2],
        ) -> Option<usize>| {
            let mut all = requests.iter().cycle();
            group.bench_function(name, |bencher| {
                bencher.iter(|| work(&mut reader, all.next()?).or_else(|| panic!("{name} fails")));
            });
        };
        let (mut room, mut front) = (vec![0; 4 << 20], Vec::new());
        time("snap", &mut |_, [plain, _]| {
            snap::raw::Decoder::new().decompress(plain.body(), &mut room).ok()
        });
        time("decode", &mut |reader, [plain, _]| {
            reader.decoder.decode(plain.body(), DECODED_BYTES_MAX).map(<[u8]>::len).ok()
        });
        time("count", &mut |reader, [plain, _]| {
            let counts =
                Counts::of_block(protocol, plain.body(), DECODED_BYTES_MAX, &mut reader.decoder);
            Some(counts.ok()?.samples as usize)
        });
        for (name, place) in [("read", 0), ("read without a label", 1)] {
            time(name, &mut |reader, both| {
                Some(reader.read(&both[place], None, &[]).ok()?.reading?.samples.len())
            });
        }
        for (name, place) in [("write without a label", 1), ("write half", 0)] {
            time(name, &mut |reader, both| {
                let opened = reader.read(&both[place], None, &[]).ok()?;
                let half = (0..opened.reading?.samples.len() as u32).step_by(2);
                let content = if place == 1 {
                    OutgoingContent::Whole
                } else {
                    OutgoingContent::samples(half.collect())
                };
                Some(reader.write(&both[place], Some(&opened.message), &content).ok()?.body().len())
            });
        }
        // The hash of the body is the least that a signature can cost.
        time("sha256", &mut |_, [plain, _]| {
            Some(
                aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, plain.body()).as_ref()[0]
                    .into(),
            )
        });
        for (name, credential) in credentials() {
            time(name, &mut |_, [plain, _]| {
                Some(credential.head_for(HEAD_OF_PROMETHEUS, plain.body(), UnixMillis(0)).len())
            });
        }
        time("first timestamp", &mut |_, [plain, _]| {
            first_timestamp(protocol, plain.body(), 64 << 10, &mut front).map(|it| it as usize)
        });
        group.finish();
    }
}

criterion_group!(benches, one_body);
criterion_main!(benches);
