//! Reading a request and selecting a part of it, as the ledger's batches are made.
//!
//! Claims, for made-up requests with aliases, some of them with bytes changed:
//! * The reading and the selection equal those of the slow reference, the selection byte for byte.
//! * Reading a selection gives exactly the selected samples, in their order. That also holds for a
//!   selection from a selection.
//! * Selecting everything gives the request unchanged, and no selection is longer.
//! * Stale markers for the examples of a reading end exactly those series.

use highlander::base::time::UnixMillis;
use highlander::wire::remote_write::protocol::{Protocol, STALE_MARKER};
use highlander::wire::remote_write::samples::{Alias, Kind, RoughValue, Sample, SampleReader};
use highlander::wire::remote_write::selection::stale_markers;
use highlander::wire::remote_write::series::SeriesHasher;

use crate::choices::Choices;
use crate::made::{Body, World, spoil};
use crate::support::bodies::{MadeSeries, Random};
use crate::support::reference;

pub fn on_input(bytes: &[u8]) {
    let choices = &mut Choices::of(bytes);
    let all = World::make(choices).series(choices);
    let mut body = Body::make(choices, &all);
    let aliases = aliases(choices, &all);
    let random = &mut Random(u64::from(choices.byte()));
    assert!(check_selections(&body, &aliases, random), "a made request is well-formed");
    check_stale_markers(&body, &aliases);
    spoil(choices, &mut body.bytes);
    check_selections(&body, &aliases, random);
}

/// Above the size of a made body, its labels written out included.
const DECODED_BYTES_MAX: usize = 4 << 20;

/// Makes up to three aliases for labels of these series.
fn aliases(choices: &mut Choices<'_>, all: &[MadeSeries]) -> Vec<Alias> {
    let labels = all.iter().flat_map(|series| &series.labels);
    let labels: Vec<_> = labels.filter(|(_, value)| !value.is_empty()).collect();
    let count = if labels.is_empty() { 0 } else { choices.below(4) };
    let alias = |_| {
        let (name, from) = choices.one_of(&labels);
        let to = choices.one_of(&[&[][..], b"up", b"ALERTS", &[b'v'; 130]]);
        Alias { name: name[..].into(), from: from[..].into(), to: to.into() }
    };
    (0..count).map(alias).collect()
}

/// Returns false if the body is malformed.
fn check_selections(body: &Body, aliases: &[Alias], random: &mut Random) -> bool {
    let Some(whole) = reference::check(body.protocol, &body.bytes, aliases, || true) else {
        return false;
    };
    assert_eq!(whole, body.bytes);
    (0..2).fold(whole, |message, _| {
        let part = reference::check(body.protocol, &message, aliases, || !random.once_in(3));
        let part = part.expect("a selection is well-formed");
        assert!(part.len() <= message.len());
        part
    });
    true
}

fn check_stale_markers(body: &Body, aliases: &[Alias]) {
    let mut reader = SampleReader::new(SeriesHasher::new(7));
    let mut read = |protocol, message: &[u8]| {
        reader.read(protocol, message, aliases, DECODED_BYTES_MAX).expect("well-formed")
    };
    let reading = read(body.protocol, &body.bytes);
    let time = UnixMillis(1_700_000_000_000);
    let markers = stale_markers(reading.examples.iter().map(|(_, labels)| (labels, time)));
    let expected = reading.examples.iter().map(|(place, _)| reading.samples[*place as usize]);
    let (kind, value) = (Kind::StaleMarker, RoughValue::of_bits(STALE_MARKER));
    let expected = expected.map(|sample| Sample { time, kind, value, ..sample });
    assert_eq!(read(Protocol::V1, &markers).samples, expected.collect::<Vec<_>>());
}
