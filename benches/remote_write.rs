//! Costs of one body: decoding and reading it, writing it without a label or without some series, and signing it.
//!
//! Reading and writing include the decoding. Throughput is in samples, but for the first timestamp, which is read once
//! a request.

mod bodies;

use bodies::fleet::{Batch, Fleet, Replica, SAMPLES};
use bodies::{DECODED_BYTES_MAX, PROTOCOLS, round};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use highlander::base::secret::Secret;
use highlander::base::time::UnixMillis;
use highlander::credentials::credential::Credential;
use highlander::credentials::issued;
use highlander::credentials::sigv4::Signer;
use highlander::ledger::io::body_reader::{BodyReader, Part};
use highlander::wire::remote_write::points::{Counts, first_timestamp};
use highlander::wire::remote_write::replica_labels::ReplicaLabels;
use highlander::wire::remote_write::series::SeriesHasher;
use highlander::wire::remote_write::write_request::WriteRequest;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Requests are read in turn, and are so many that no body is in the fastest caches any more. Unoptimised
/// builds only check that the benchmarks run.
const SERIES: usize = if cfg!(debug_assertions) { 8_000 } else { 200_000 };

const HEAD: &[u8] = b"POST / HTTP/1.1\r\nContent-Length: 0\r\n\r\n";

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
    let labels = std::sync::Arc::new(ReplicaLabels::new(&["prometheus_replica".to_owned()]));
    let half = Part { samples: (0..SAMPLES as u32).step_by(2).collect(), ..Part::default() };
    for (version, protocol) in PROTOCOLS {
        let replica = Replica { number: 0, shards: 4, is_labelled: true };
        let request = |(batch, body): (Batch, Vec<u8>)| {
            assert!(batch.series.len() == SAMPLES && batch.due() < 1.0);
            let plain = WriteRequest::new([HEAD, &body].concat(), HEAD.len(), protocol);
            [plain.clone(), plain.with_replica_labels(labels.clone())]
        };
        let requests =
            Vec::from_iter(round(protocol, &Fleet::new(SERIES), replica).into_iter().map(request));
        let mut group = criterion.benchmark_group(version);
        group.throughput(Throughput::Elements(SAMPLES as u64));
        let mut reader = BodyReader::new(SeriesHasher::new(42), DECODED_BYTES_MAX);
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
        let (mut room, mut front) = (vec![0; 1 << 20], Vec::new());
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
        for (name, place, part) in
            [("write without a label", 1, None), ("write half", 0, Some(&half))]
        {
            time(name, &mut |reader, both| {
                let opened = reader.read(&both[place], None, &[]).ok()?;
                Some(reader.write(&both[place], Some(&opened.message), part).ok()?.body().len())
            });
        }
        // The hash of the body is the least that a signature can cost.
        time("sha256", &mut |_, [plain, _]| {
            Some(ring::digest::digest(&ring::digest::SHA256, plain.body()).as_ref()[0].into())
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
