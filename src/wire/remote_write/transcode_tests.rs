use super::*;
use crate::wire::remote_write::converted::ConvertedHistograms;
use crate::wire::remote_write::labels::LABELS_MAX;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::protocol::STALE_MARKER;
use crate::wire::remote_write::v1::{self, Sample, WriteRequestBuilder};
use highlander::support::v2::RequestBuilder;

fn message(protocol: Protocol, bytes: &[u8]) -> Message<'_> {
    Message { protocol, bytes, decoded_bytes_max: 1 << 20 }
}

fn in_version_1(bytes: &[u8]) -> Result<Vec<u8>, BodyError> {
    message(Protocol::V2, bytes).in_version_1(ConvertedHistograms::default().of_tenant(0))
}

/// A field that holds a string or a message.
fn field(number: u32, parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    put_bytes(&mut out, number, &parts.concat());
    out
}

fn label(name: &str, value: &str) -> Vec<u8> {
    field(1, &[&field(1, &[name.as_bytes()]), &field(2, &[value.as_bytes()])])
}

const SAMPLE: &[u8] = b"\x09\x02\0\0\0\0\0\xf0\x7f\x10\x07";
/// A count, a schema and a timestamp.
const NATIVE: &[u8] = b"\x08\x05\x20\x06\x78\x07";
/// The value and the timestamp of an exemplar.
const EXEMPLAR: &[u8] = b"\x11\0\0\0\0\0\0\xf0\x3f\x18\x06";

/// Two series of a classic histogram, the first with an exemplar, a native one, and one without metadata.
fn everything_in_version_2() -> Vec<u8> {
    let symbols = ["", "__name__", "t_bucket", "le", "1", "trace", "abc", "Time.", "seconds"];
    let symbols = symbols.into_iter().chain(["t_count", "n_sum", "up"]);
    let symbols: Vec<u8> = symbols.flat_map(|it| field(4, &[it.as_bytes()])).collect();
    let (sample, metadata) = (field(2, &[SAMPLE]), field(5, &[b"\x08\x03\x18\x07\x20\x08"]));
    let exemplar = field(4, &[&field(1, &[&[5, 6]]), EXEMPLAR]);
    let created = b"\x30\x01";
    [
        symbols,
        field(5, &[&field(1, &[&[1, 2, 3, 4]]), &sample, &exemplar, created, &metadata]),
        field(5, &[&field(1, &[&[1, 9]]), &sample, &metadata]),
        field(5, &[&field(1, &[&[1, 10]]), &field(3, &[NATIVE]), &metadata]),
        field(5, &[&field(1, &[&[1, 11]]), &sample, &field(5, &[])]),
    ]
    .concat()
}

#[test]
fn version_1_gets_samples_histograms_exemplars_and_the_metadata_of_each_family() {
    let sample = field(2, &[SAMPLE]);
    let exemplar = field(3, &[&label("trace", "abc"), EXEMPLAR]);
    let family = |name: &[u8]| {
        field(
            3,
            &[b"\x08\x03", &field(2, &[name]), &field(4, &[b"Time."]), &field(5, &[b"seconds"])],
        )
    };
    let expected = [
        field(1, &[&label("__name__", "t_bucket"), &label("le", "1"), &sample, &exemplar]),
        field(1, &[&label("__name__", "t_count"), &sample]),
        field(1, &[&label("__name__", "n_sum"), &field(4, &[NATIVE])]),
        field(1, &[&label("__name__", "up"), &sample]),
        family(b"t"),
        family(b"n_sum"),
    ];
    let two = everything_in_version_2();
    assert_eq!(in_version_1(&two), Ok(expected.concat()));
}

#[test]
fn a_message_that_is_written_whole_stays_as_it_was() {
    let two = everything_in_version_2();
    let one = in_version_1(&two).expect("it is well-formed");
    for (protocol, bytes) in [(Protocol::V1, one), (Protocol::V2, two)] {
        assert_eq!(message(protocol, &bytes).part(ALL_ITEMS), Ok(bytes.clone()), "{protocol:?}");
    }
}

#[test]
fn two_parts_hold_each_point_once_wherever_they_meet() {
    let two = everything_in_version_2();
    let one = in_version_1(&two).expect("it is well-formed");
    for (protocol, bytes, items) in [(Protocol::V1, one, 6), (Protocol::V2, two, 4)] {
        let whole = message(protocol, &bytes);
        assert_eq!(whole.items(), Ok(items));
        for middle in 0..=items {
            let parts = [0..middle, middle..items].map(|it| whole.part(it).expect("it was read"));
            let mut counts = Counts::of(protocol, &parts[0]).expect("it is well-formed");
            let second = Counts::of(protocol, &parts[1]).expect("it is well-formed");
            counts.samples += second.samples;
            counts.histograms += second.histograms;
            counts.exemplars += second.exemplars;
            assert_eq!(counts, Counts { samples: 3, histograms: 1, exemplars: 1 });
            assert_eq!(message(protocol, &parts[0]).items(), Ok(middle));
            if protocol == Protocol::V1 {
                assert_eq!(parts.concat(), bytes);
            }
        }
    }
}

#[test]
fn a_part_is_what_its_sender_would_have_written_for_those_samples() {
    let value = f64::from_bits(STALE_MARKER);
    let samples: Vec<Sample> = (1..6).map(|timestamp_ms| Sample { value, timestamp_ms }).collect();
    let both = |series: &[(&str, &[Sample])]| {
        let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
        for (name, samples) in series {
            one.push(&[("__name__", name)], samples);
            two.push(&[("__name__", name)], samples);
        }
        [(Protocol::V1, one.finish()), (Protocol::V2, two.finish())]
    };
    let whole = both(&[("a", &samples[..1]), ("b", &samples), ("c", &[]), ("d", &samples)]);
    let expected = both(&[("b", &samples[3..]), ("c", &[]), ("d", &samples[..1])]);
    for ((protocol, whole), (_, expected)) in whole.into_iter().zip(expected) {
        assert_eq!(message(protocol, &whole).part(4..8), Ok(expected), "{protocol:?}");
    }
}

#[test]
fn a_long_symbol_that_is_named_again_and_again_meets_the_bound() {
    let series = field(5, &[&field(1, &[&[1, 1]]), &field(2, &[SAMPLE])]);
    let bytes = [field(4, &[]), field(4, &[&[b'a'; 10_000]]), series.repeat(100)].concat();
    assert_eq!(in_version_1(&bytes), Err(BodyError::LabelsTooLong));
}

#[test]
fn references_that_lead_nowhere_are_errors() {
    let of = |references: &[u8]| [field(4, &[]), field(5, &[&field(1, &[references])])].concat();
    let error = |bytes: Vec<u8>| in_version_1(&bytes).err();
    assert_eq!(error(of(&[0, 1])), Some(BodyError::NoSuchSymbol));
    assert_eq!(error(of(&[0])), Some(BodyError::OddReferences));
    assert_eq!(error(of(&[0; 2 * LABELS_MAX + 2])), Some(BodyError::TooManyLabels));
}

#[test]
fn custom_buckets_become_classic_series_in_version_1_and_start_timestamps_stay_behind() {
    let doubles = |all: &[f64]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    // Count 6, sum 4, schema -53, time 7, start 5; the buckets 0, 2 and 3 have 2, 3 and 1.
    let custom = [
        &b"\x08\x06\x19"[..],
        &doubles(&[4.0]),
        b"\x20\x69\x78\x07\x88\x01\x05",
        &field(11, &[b"\x10\x01"]),
        &field(11, &[b"\x08\x02\x10\x02"]),
        &field(12, &[&[4, 2, 3]]),
        &field(16, &[&doubles(&[0.1, 0.5, 5.0])]),
    ];
    let symbols = ["", "__name__", "t", "zone", "a", "up"].map(|it| field(4, &[it.as_bytes()]));
    let request = [
        symbols.concat(),
        field(5, &[&field(1, &[&[1, 2, 3, 4]]), &field(3, &custom), &field(4, &[EXEMPLAR])]),
        field(
            5,
            &[
                &field(1, &[&[1, 5]]),
                &field(2, &[SAMPLE, b"\x18\x05"]),
                &field(3, &[NATIVE, b"\x88\x01\x05"]),
            ],
        ),
    ];
    let series = |name, le: Option<&str>, value: f64, more: &[u8]| {
        let le = le.map(|it| label("le", it)).unwrap_or_default();
        let sample = field(2, &[b"\x09", &doubles(&[value]), b"\x10\x07"]);
        field(1, &[&label("__name__", name), &le, &label("zone", "a"), &sample, more])
    };
    let expected = [
        series("t_bucket", Some("0.1"), 2.0, b""),
        series("t_bucket", Some("0.5"), 2.0, b""),
        series("t_bucket", Some("5.0"), 5.0, &field(3, &[EXEMPLAR])),
        series("t_bucket", Some("+Inf"), 6.0, b""),
        series("t_sum", None, 4.0, b""),
        series("t_count", None, 6.0, b""),
        field(1, &[&label("__name__", "up"), &field(2, &[SAMPLE]), &field(4, &[NATIVE])]),
    ];
    assert_eq!(in_version_1(&request.concat()), Ok(expected.concat()));
}

#[test]
fn a_histogram_that_would_take_many_times_its_size_is_refused() {
    let histogram = field(3, &[b"\x20\x69", &field(12, &[&vec![0; 1 << 20]])]);
    let bytes = [field(4, &[]), field(5, &[&histogram])].concat();
    assert_eq!(in_version_1(&bytes), Err(BodyError::TooManySamples));
}

/// Returns a request of these series, in which the symbols 2 and 3 are `t` and `t_count`.
fn request_of(series: &[(u8, &[u8])]) -> Vec<u8> {
    let symbols = ["", "__name__", "t", "t_count"].map(|it| field(4, &[it.as_bytes()]));
    let series = series.iter().map(|(name, point)| field(5, &[&field(1, &[&[1, *name]]), point]));
    symbols.into_iter().chain(series).flatten().collect()
}

/// Returns a histogram with the one custom bound 0.5, and a count of 6.
fn custom_at(time: u8) -> Vec<u8> {
    field(3, &[b"\x08\x06\x20\x69\x78", &[time], &field(16, &[&0.5_f64.to_le_bytes()])])
}

/// Converts a request, and returns each series' label values and samples, with "!" for a stale marker.
fn convert(histograms: TenantHistograms<'_>, series: &[(u8, &[u8])]) -> String {
    let converted = message(Protocol::V2, &request_of(series)).in_version_1(histograms);
    let mut words = Vec::new();
    v1::walk(&converted.expect("it is well-formed"), &mut |series| {
        let values = Vec::from_iter(series.labels().map(|it| String::from_utf8_lossy(it.1)));
        let samples = series.samples().map(|it| match it.value.to_bits() {
            STALE_MARKER => format!("@{}!", it.timestamp_ms),
            _ => format!("@{}", it.timestamp_ms),
        });
        words.push(values.join(":") + &String::from_iter(samples));
    })
    .expect("it is well-formed");
    words.join(" ")
}

#[test]
fn the_marker_of_a_native_histogram_has_no_count_and_ends_the_classic_series_that_it_has_become() {
    let mut known = ConvertedHistograms::default();
    let marker = field(3, &[b"\x19", &STALE_MARKER.to_le_bytes(), b"\x78\x08"]);
    convert(known.of_tenant(1), &[(2, &custom_at(7))]);
    let ended = "t_bucket:0.5@8! t_bucket:+Inf@8! t_sum@8! t_count@8! t@8!";
    assert_eq!(convert(known.of_tenant(1), &[(2, &marker)]), ended);
    assert_eq!(convert(known.of_tenant(2), &[(2, &marker)]), "t@8!");
}

#[test]
fn an_exemplar_that_travels_apart_from_its_custom_buckets_goes_to_its_bucket() {
    let mut known = ConvertedHistograms::default();
    convert(known.of_tenant(1), &[(2, &custom_at(7))]);
    assert_eq!(convert(known.of_tenant(1), &[(2, &field(4, &[EXEMPLAR]))]), "t_bucket:+Inf");
}

#[test]
fn of_two_forms_of_a_histogram_each_sample_is_written_once_and_again_at_a_retry() {
    let (mut known, classic_at) =
        (ConvertedHistograms::default(), |time| field(2, &[b"\x10", &[time]]));
    let mut counts = |tenant, series: &[(u8, &[u8])]| {
        let all = convert(known.of_tenant(tenant), series);
        Vec::from_iter(all.split(' ').filter(|it| it.starts_with("t_count"))).join(" ")
    };
    assert_eq!(counts(1, &[(3, &classic_at(1)), (2, &custom_at(1))]), "t_count@1");
    for _ in 0..2 {
        assert_eq!(counts(1, &[(2, &custom_at(2))]), "t_count@2");
        assert_eq!(counts(1, &[(3, &classic_at(2))]), "");
    }
    assert_eq!(counts(2, &[(3, &classic_at(2))]), "t_count@2");
    // Either form may be turned off.
    assert_eq!(counts(1, &[(3, &classic_at(3)), (2, &custom_at(4))]), "t_count@3 t_count@4");
}
