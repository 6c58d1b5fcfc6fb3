//! Adds one label to some series of a request. Everything else stays byte for byte.

use super::error::BodyError;
use super::labels::{
    Label, REQUEST_SYMBOL, SERIES_LABELS, Symbols, each_reference_pair, label_pairs,
    put_all_but_labels, put_label,
};
use super::protobuf::{Fields, put_bytes, put_varint};
use super::protocol::Protocol;
use super::selection::count_points;

/// Adds `label` to the series of a decoded request that hold the samples with the ascending indices
/// `places`. A series that already has a label of this name is left unchanged.
pub fn with_label(
    protocol: Protocol,
    message: &[u8],
    mut places: &[u32],
    label: Label<'_>,
) -> Result<Vec<u8>, BodyError> {
    let symbols = Symbols::of(protocol, message)?;
    let symbol_count = symbols.iter(message).len();
    let (mut out, mut fields) = (Vec::with_capacity(message.len()), Fields::of(message));
    let (mut samples_passed, mut symbols_passed) = (0, 0);
    while let Some(field) = fields.next_with_bytes() {
        let (number, value, whole) = field?;
        if number != protocol.series_field() {
            out.extend_from_slice(whole);
            let is_symbol = protocol == Protocol::V2 && number == REQUEST_SYMBOL;
            symbols_passed += usize::from(is_symbol);
            // A receiver may expect all symbols before the first series.
            if is_symbol && symbols_passed == symbol_count {
                [label.0, label.1].iter().for_each(|text| put_bytes(&mut out, number, text));
            }
            continue;
        }
        let series = value.bytes()?;
        samples_passed += count_points(protocol, series)?.0;
        let (own, later) =
            places.split_at(places.partition_point(|it| (*it as usize) < samples_passed));
        places = later;
        let labels = match own {
            [] => Vec::new(),
            _ => label_pairs(protocol, series, message, &symbols)?,
        };
        if labels.is_empty() || labels.iter().any(|(name, _)| *name == label.0) {
            out.extend_from_slice(whole);
            continue;
        }
        let at = labels.iter().take_while(|(name, _)| *name < label.0).count();
        let mut copy = Vec::with_capacity(series.len());
        match protocol {
            Protocol::V1 => {
                let all = labels[..at].iter().chain([&label]).chain(&labels[at..]);
                all.for_each(|(name, value)| put_label(&mut copy, name, value));
            }
            Protocol::V2 => {
                let (mut references, mut packed) = (Vec::new(), Vec::new());
                each_reference_pair(series, |pair| {
                    references.extend(pair);
                    Ok(())
                })?;
                references.splice(2 * at..2 * at, [0, 1].map(|it| symbol_count as u64 + it));
                references.into_iter().for_each(|it| put_varint(&mut packed, it));
                put_bytes(&mut copy, SERIES_LABELS, &packed);
            }
        }
        put_all_but_labels(&mut copy, series)?;
        put_bytes(&mut out, number, &copy);
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::labels::{describe, each_series};
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};
    use highlander::support::v2::RequestBuilder;

    #[test]
    fn the_named_series_get_the_label_in_its_place_in_both_versions() {
        let series: [(&[(&str, &str)], usize); 5] = [
            (&[("a", "0"), ("z", "0")], 2),
            (&[("a", "1"), ("z", "1")], 2),
            (&[("a", "2")], 0),
            (&[("a", "3"), ("m", "own")], 1),
            (&[("a", "4")], 1),
        ];
        let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
        for (labels, count) in series {
            let samples = [7, 9].map(|timestamp_ms| Sample { value: 1.0, timestamp_ms });
            one.push(labels, &samples[..count]);
            two.push(labels, &samples[..count]);
        }
        let expected = [
            (r#"{a="0", z="0"}"#, Some(9)),
            (r#"{a="1", m="new", z="1"}"#, Some(9)),
            (r#"{a="2"}"#, None),
            (r#"{a="3", m="own"}"#, Some(7)),
            (r#"{a="4", m="new"}"#, Some(7)),
        ];
        for (protocol, message) in [(Protocol::V1, one.finish()), (Protocol::V2, two.finish())] {
            let add = |message: &[u8]| with_label(protocol, message, &[3, 4, 5], (b"m", b"new"));
            let (labelled, mut found) = (add(&message).expect("it can be read"), Vec::new());
            each_series(protocol, &labelled, |labels, newest| {
                found.push((describe(labels), newest.map(|it| it.at_ms)));
            })
            .expect("it can be read");
            assert_eq!(found, expected.map(|(text, time)| (text.to_owned(), time)));
            assert!(add(&message[..message.len() - 1]).is_err());
        }
    }
}
