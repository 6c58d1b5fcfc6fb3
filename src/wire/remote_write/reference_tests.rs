//! The fast decoder agrees with the reference.

use std::collections::BTreeMap;

use super::encoding::Decoder;
use super::points::{Counts, first_timestamp};
use super::protocol::{Point, Protocol};
use super::replica_labels::ReplicaLabels;
use super::samples::{Alias, SampleReader};
use super::series::{SeriesHasher, SeriesId};
use super::snappy;
use super::v1::{Sample, WriteRequestBuilder};
use highlander::support::bodies::{MadeSeries, Random, Style, in_zstd, make_series, write};
use highlander::support::reference::{
    Labels, PlainCache, check, check_cached, check_without, decode, identity,
};
use highlander::support::v2::RequestBuilder;

const PROTOCOLS: [Protocol; 2] = [Protocol::V1, Protocol::V2];

/// Makes up to three aliases for labels of these series.
fn aliases(all: &[MadeSeries], random: &mut Random) -> Vec<Alias> {
    let labels: Vec<_> =
        all.iter().flat_map(|it| &it.labels).filter(|it| !it.1.is_empty()).collect();
    let count = if labels.is_empty() { 0 } else { random.below(4) };
    let alias = |_| {
        let (name, from) = random.one_of(&labels);
        let to = random.one_of(&[&[][..], b"a", b"zz", &[b'v'; 130]]);
        Alias { name: name[..].into(), from: from[..].into(), to: to.into() }
    };
    (0..count).map(alias).collect()
}

#[test]
fn a_body_of_any_kind_is_read_and_selected_from_as_the_reference_does() {
    let mut shortened = 0;
    for seed in 0..1500 {
        let random = &mut Random(seed);
        let all = make_series(random, 8);
        let aliases = aliases(&all, random);
        for protocol in PROTOCOLS {
            let style = if seed % 3 == 0 { Style::Plain } else { Style::Strange };
            let body = write(protocol, &all, style, random);
            let part = check(protocol, &body, &aliases, || random.once_in(2)).expect("well-formed");
            shortened += usize::from(part.len() < body.len());
        }
    }
    assert!(shortened > 2000, "{shortened}");
}

#[test]
fn reading_without_replica_labels_is_taking_them_out_and_reading() {
    for seed in 0..1500 {
        let random = &mut Random(seed);
        let all = make_series(random, 8);
        let names =
            aliases(&all, random).into_iter().map(|it| String::from_utf8_lossy(&it.name).into());
        let labels = ReplicaLabels::new(
            &names
                .chain(["pod".to_owned()])
                .collect::<std::collections::BTreeSet<_>>()
                .into_iter()
                .collect::<Vec<_>>(),
        );
        let aliases = aliases(&all, random);
        for protocol in PROTOCOLS {
            let style = if seed % 2 == 0 { Style::Plain } else { Style::Strange };
            let mut body = write(protocol, &all, style, random);
            check_without(protocol, &body, &labels, &aliases);
            if let Some(last) = body.len().checked_sub(1) {
                body[random.below(last as u64 + 1) as usize] = random.draw() as u8;
                check_without(protocol, &body, &labels, &aliases);
            }
        }
    }
}

#[test]
fn one_cache_serves_all_bodies_replica_labels_and_aliases() {
    let mut cache = PlainCache::default();
    let names: [&[&str]; 4] = [&[], &["pod"], &["a", "prometheus"], &["__name__", "job"]];
    let names =
        names.map(|it| ReplicaLabels::new(&Vec::from_iter(it.iter().map(|it| (*it).into()))));
    for seed in 0..1500 {
        let random = &mut Random(seed);
        let all = make_series(random, 30);
        let aliases = if seed % 3 == 0 { aliases(&all, random) } else { Vec::new() };
        let style = if seed % 5 == 0 { Style::Strange } else { Style::Plain };
        let body = write(Protocol::V1, &all, style, random);
        let mut spoiled = body.clone();
        if let Some(last) = body.len().checked_sub(1) {
            spoiled[random.below(last as u64 + 1) as usize] = random.draw() as u8;
        }
        let labels = &names[seed as usize % names.len()];
        check_cached(Protocol::V1, &[&body, &spoiled, &body], labels, &aliases, &mut cache);
    }
    assert!(cache.0.len() > 5000, "{}", cache.0.len());
}

/// Writes a message of version 1 with one sample for each of these series.
fn message_of(all: &[&[(&str, &str)]], value: f64) -> Vec<u8> {
    let mut message = WriteRequestBuilder::new();
    all.iter().for_each(|it| message.push(it, &[Sample { value, timestamp_ms: 1 << 40 }]));
    message.finish()
}

#[test]
fn each_replica_has_one_entry_for_a_series_whatever_the_samples_are() {
    let (mut cache, labels) = (PlainCache::default(), ReplicaLabels::new(&["replica".into()]));
    for (replica, value, entries) in [("a", 1.0, 3), ("a", 0.0, 3), ("longer", 0.0, 6)] {
        let of = |name, zone| [("__name__", name), ("replica", replica), ("zone", zone)];
        let body = message_of(&[&of("up", "z"), &of("other", "z"), &of("up", "longer")], value);
        check_cached(Protocol::V1, &[&body], &labels, &[], &mut cache);
        assert_eq!(cache.0.len(), entries);
    }
}

#[test]
fn a_value_that_reads_like_a_replica_label_or_a_sample_misleads_no_cache() {
    let (mut cache, labels) = (PlainCache::default(), ReplicaLabels::new(&["r".into()]));
    let (like_label, like_sample) = ("\n\x06\n\x01r\x12\x01a", "\x12\x10\x09value.");
    let all: [&[(&str, &str)]; 7] = [
        &[("b", "v"), ("r", "a")],
        &[("b", like_label), ("r", "a")],
        &[("b", like_label), ("r", "a"), ("z", like_label)],
        &[("b", like_label)],
        &[("b", ""), ("r", "a"), ("r", "a")],
        &[("r", "a"), ("z", like_sample)],
        &[("b", "v"), ("r", "b")],
    ];
    for (one, other) in all.iter().flat_map(|one| all.map(|other| (*one, other))) {
        let bodies = [0.0, 1.0].map(|value| message_of(&[one, other, other, one], value));
        check_cached(Protocol::V1, &[&bodies[0], &bodies[1]], &labels, &[], &mut cache);
    }
}

#[test]
fn a_series_that_repeats_a_replica_label_again_and_again_stays_out_of_the_cache() {
    let (mut cache, labels) = (PlainCache::default(), ReplicaLabels::new(&["r".into()]));
    let (usual, odd) = ([("b", "v"), ("r", "a")], [("r", "b"); 100]);
    check_cached(
        Protocol::V1,
        &[&message_of(&[&usual, &odd, &usual], 1.0)],
        &labels,
        &[],
        &mut cache,
    );
    assert_eq!(cache.0.len(), 1);
}

#[test]
fn references_of_one_to_three_bytes_are_read_as_the_reference_does() {
    let mut message = RequestBuilder::new();
    for number in (0..20_000).chain(0..300).map(|number| number.to_string()) {
        let labels = [("__name__", "up"), (&number[..], "v"), ("job", &number), ("pod", "p")];
        message.push(&labels, &[Sample { value: 1.0, timestamp_ms: 1 }]);
    }
    let body = message.finish();
    check(Protocol::V2, &body, &[], || true).expect("well-formed");
    check_without(Protocol::V2, &body, &ReplicaLabels::new(&["pod".into()]), &[]);
}

#[test]
fn selecting_everything_gives_the_body_byte_for_byte() {
    for seed in 0..200 {
        let random = &mut Random(seed);
        let all = make_series(random, 8);
        for protocol in PROTOCOLS {
            let body = write(protocol, &all, Style::Strange, random);
            assert_eq!(check(protocol, &body, &[], || true), Some(body), "SEED={seed}");
        }
    }
}

#[test]
fn the_first_time_is_found_in_any_prefix_of_a_block_or_not_at_all() {
    for seed in 0..100 {
        let random = &mut Random(seed);
        let all = make_series(random, 8);
        for protocol in PROTOCOLS {
            let body = write(protocol, &all, Style::Strange, random);
            let parts = decode(protocol, &body).expect("well-formed");
            let points = parts.iter().filter_map(|(_, it)| it.as_ref()).flat_map(|it| &it.points);
            let mut dated = points.filter(|it| it.point != Point::Exemplar);
            let expected = dated.next().map(|it| it.timestamp_ms);
            let block = snappy::encode(&body).expect("a small message");
            let mut memory = Vec::new();
            let mut found_since = None;
            for end in 0..=block.len() {
                let found = first_timestamp(protocol, &block[..end], 1 << 16, &mut memory);
                match found {
                    Some(_) => assert_eq!(found, expected, "SEED={seed} cut at {end}"),
                    None => assert_eq!(found_since, None, "SEED={seed} cut at {end}"),
                }
                found_since = found_since.or(found.map(|_| end));
            }
            assert_eq!(found_since.is_some(), expected.is_some(), "SEED={seed}");
        }
    }
}

#[test]
fn a_request_says_the_same_in_zstd_as_in_snappy_and_cut_off_nothing() {
    for seed in 0..100 {
        let random = &mut Random(seed);
        let all = make_series(random, 30);
        for protocol in PROTOCOLS {
            let body = write(protocol, &all, Style::Strange, random);
            let read = |body: &[u8]| {
                let counts = Counts::of_block(protocol, body, 1 << 20, &mut Decoder::default());
                (counts.ok(), first_timestamp(protocol, body, 1 << 20, &mut Vec::new()))
            };
            let frame = in_zstd(&body, &[]);
            let block = snappy::encode(&body).expect("a small message");
            assert_eq!(read(&frame), read(&block), "SEED={seed}");
            for end in (1..frame.len()).step_by(1 + frame.len() / 64) {
                assert_eq!(read(&frame[..end]), (None, None), "SEED={seed} cut at {end}");
            }
        }
    }
}

#[test]
fn a_body_cut_at_any_byte_is_read_as_the_reference_reads_it() {
    for seed in 0..30 {
        let random = &mut Random(seed);
        let all = make_series(random, 6);
        let aliases = aliases(&all, random);
        for protocol in PROTOCOLS {
            let body = write(protocol, &all, Style::Strange, random);
            for end in 0..body.len() {
                check(protocol, &body[..end], &aliases, || random.once_in(2));
            }
        }
    }
}

#[test]
fn a_body_with_bytes_changed_is_read_as_the_reference_reads_it() {
    let mut read = 0;
    for seed in 0..1200 {
        let random = &mut Random(seed);
        let all = make_series(random, 4);
        let aliases = aliases(&all, random);
        for protocol in PROTOCOLS {
            let mut body = write(protocol, &all, Style::Strange, random);
            for _ in 0..=random.below(3) {
                let at = random.below(body.len() as u64 + 1) as usize;
                if let Some(byte) = body.get_mut(at) {
                    *byte = random.draw() as u8;
                }
            }
            read += usize::from(check(protocol, &body, &aliases, || random.once_in(2)).is_some());
        }
    }
    assert!((100..2300).contains(&read), "{read} of 2400 were well-formed");
}

#[test]
fn a_series_has_one_identity_in_both_versions_and_in_any_order_and_no_other_has_it() {
    let hasher = SeriesHasher::new(7);
    let mut reader = SampleReader::new(hasher.clone());
    let mut ids = |protocol, body: &[u8]| -> Vec<SeriesId> {
        let reading = reader.read(protocol, body, &[], 1 << 20).expect("well-formed");
        reading.samples.iter().map(|sample| sample.series).collect()
    };
    let mut owners: BTreeMap<SeriesId, Labels> = BTreeMap::new();
    for seed in 0..1000 {
        let random = &mut Random(seed);
        let mut all = make_series(random, 8);
        all.iter_mut().for_each(|series| series.points = vec![(Point::Sample, 1, 1)]);
        let sorted = |series: &MadeSeries| {
            let mut labels = series.labels.clone();
            labels.sort();
            labels
        };
        let expected: Vec<SeriesId> =
            all.iter().map(|series| identity(&hasher, &sorted(series))).collect();
        for (style, protocol) in [
            (Style::Plain, Protocol::V1),
            (Style::Plain, Protocol::V2),
            (Style::Strange, Protocol::V1),
            (Style::Strange, Protocol::V2),
        ] {
            let body = write(protocol, &all, style, random);
            assert_eq!(ids(protocol, &body), expected, "SEED={seed} {style:?} {protocol:?}");
        }
        for (series, id) in all.iter().zip(expected) {
            let owner = owners.entry(id).or_insert_with(|| sorted(series));
            assert_eq!(*owner, sorted(series));
        }
    }
    assert!(owners.len() > 500, "only {} series", owners.len());
}

#[test]
fn the_bytes_of_the_builder_for_version_2_are_those_of_a_prometheus() {
    let mut builder = RequestBuilder::new();
    let sample = |timestamp_ms| Sample { value: 1.0, timestamp_ms };
    builder.push(&[("job", "a"), ("__name__", "up")], &[sample(1000)]);
    builder.push(&[("__name__", "up"), ("job", "up")], &[sample(0), sample(1)]);
    let expected = b"\x22\x00\x22\x08__name__\x22\x02up\x22\x03job\x22\x01a\
            \x2a\x14\x0a\x04\x01\x02\x03\x04\
            \x12\x0c\x09\0\0\0\0\0\0\xf0\x3f\x10\xe8\x07\
            \x2a\x1e\x0a\x04\x01\x02\x03\x02\
            \x12\x09\x09\0\0\0\0\0\0\xf0\x3f\
            \x12\x0b\x09\0\0\0\0\0\0\xf0\x3f\x10\x01";
    assert_eq!(builder.finish(), expected);
}
