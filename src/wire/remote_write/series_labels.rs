//! The labels of each series in a request.

use std::fmt::Write as _;

use super::canonical::TAG_LABEL;
use super::error::BodyError;
pub use super::labels::Label;
use super::labels::{SERIES_LABELS, Symbols, pair, take_reference};
use super::points::{has_stale_marker, timestamp_ms};
use super::protobuf::{FieldValue, Fields};
use super::protocol::{Point, Protocol};
use crate::base::text::is_hidden;

/// Labels of a series that are remembered for the next one.
const LABELS_REMEMBERED_MAX: usize = 128;

/// Characters of a series in the log.
const SERIES_CHARS_MAX: usize = 500;

/// The newest sample or histogram of a series in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewestPoint {
    pub at_ms: i64,
    /// The point is a stale marker: the target is gone, or no longer exposes the series.
    pub is_stale: bool,
}

/// Calls `on` with the labels of each series in the decoded `message`, and with its newest sample
/// or histogram, if any. On an error, `on` has already been called for the earlier series.
pub fn each_series<'m>(
    protocol: Protocol,
    message: &'m [u8],
    mut on: impl FnMut(&[Label<'m>], Option<NewestPoint>),
) -> Result<(), BodyError> {
    let mut symbols = Symbols::default();
    if protocol == Protocol::V2 {
        symbols.read_all(message)?;
    }
    let (mut labels, mut references, mut last) = (Vec::new(), Vec::new(), Vec::new());
    for field in Fields::of(message) {
        let (number, value) = field?;
        if number != protocol.series_field() {
            continue;
        }
        labels.clear();
        references.clear();
        let mut newest_ms = None;
        let series = match protocol {
            Protocol::V1 => take_leading_labels(value.bytes()?, &mut last, &mut labels)?,
            Protocol::V2 => value.bytes()?,
        };
        for field in Fields::of(series) {
            let (number, value) = field?;
            match (number, protocol, value) {
                (SERIES_LABELS, Protocol::V1, label) => labels.push(pair(label.bytes()?)?),
                // A repeated field may be unpacked, or packed in several pieces.
                (SERIES_LABELS, Protocol::V2, FieldValue::Varint(reference)) => {
                    references.push(reference);
                }
                (SERIES_LABELS, Protocol::V2, packed) => {
                    let mut packed = packed.bytes()?;
                    while !packed.is_empty() {
                        references.push(take_reference(&mut packed)?);
                    }
                }
                _ => {
                    if let Some(point) = protocol.point(number).filter(|it| *it != Point::Exemplar)
                    {
                        newest_ms = newest_ms.max(Some(timestamp_ms(value.bytes()?, point)?));
                    }
                }
            }
        }
        for reference in references.chunks(2) {
            let [name, value] = reference else { return Err(BodyError::OddReferences) };
            let text = |number| symbols.symbol(message, number).map(|symbol| symbol.bytes());
            labels.push((text(*name)?, text(*value)?));
        }
        on(&labels, newest_ms.map(|at_ms| newest(protocol, series, at_ms)));
    }
    Ok(())
}

/// Adds the leading labels of a version 1 series to `labels`, and returns the rest of the series.
/// `last` caches the previous field and label at each position, because most repeat and only need a
/// comparison.
#[inline]
fn take_leading_labels<'m>(
    mut series: &'m [u8],
    last: &mut Vec<(&'m [u8], Label<'m>)>,
    labels: &mut Vec<Label<'m>>,
) -> Result<&'m [u8], BodyError> {
    while let [TAG_LABEL, length @ 0..0x80, ..] = series
        && labels.len() < LABELS_REMEMBERED_MAX
        && let Some((field, rest)) = series.split_at_checked(2 + usize::from(*length))
    {
        match last.get_mut(labels.len()) {
            Some(known) if known.0 == field => {}
            Some(known) => *known = (field, pair(&field[2..])?),
            None => last.push((field, pair(&field[2..])?)),
        }
        labels.push(last[labels.len()].1);
        series = rest;
    }
    Ok(series)
}

/// Labels of a series in one line, of a length that a log has room for.
pub fn describe(labels: &[Label<'_>]) -> String {
    let mut text = String::from("{");
    for (name, value) in labels {
        let comma = if text.len() > 1 { ", " } else { "" };
        let (name, value) = (String::from_utf8_lossy(name), String::from_utf8_lossy(value));
        // Writing to a String can't fail.
        let _ = write!(text, "{comma}{name}={value:?}");
    }
    text.push('}');
    let signs = text.chars().take(SERIES_CHARS_MAX);
    signs.map(|sign| if is_hidden(sign) { ' ' } else { sign }).collect()
}

fn newest(protocol: Protocol, series: &[u8], at_ms: i64) -> NewestPoint {
    NewestPoint { at_ms, is_stale: has_stale_marker(protocol, series) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::v1::{STALE_MARKER, Sample, WriteRequestBuilder};
    use highlander::support::v2::RequestBuilder;

    #[test]
    fn a_request_of_short_symbols_is_read() {
        let names: Vec<String> = ('a'..='z').map(String::from).collect();
        let labels: Vec<_> = names.iter().map(|name| (name.as_str(), "a")).collect();
        let mut request = RequestBuilder::new();
        request.push(&labels, &[]);
        let mut seen = 0;
        let read = each_series(Protocol::V2, &request.finish(), |labels, _| seen = labels.len());
        assert_eq!((read, seen), (Ok(()), 26));
    }

    #[test]
    fn both_versions_tell_the_same_labels_and_times() {
        let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
        for (number, instance) in ["a", "b"].into_iter().enumerate() {
            let labels = [("__name__", "up"), ("instance", instance)];
            let times = [number as i64, 10 + number as i64];
            let value = if number == 0 { 1.0 } else { f64::from_bits(STALE_MARKER) };
            let samples = times.map(|timestamp_ms| Sample { value, timestamp_ms });
            one.push(&labels, &samples);
            two.push(&labels, &samples);
        }
        one.push(&[("__name__", "none")], &[]);
        two.push(&[("__name__", "none")], &[]);
        for (protocol, message) in [(Protocol::V1, one.finish()), (Protocol::V2, two.finish())] {
            let mut seen = Vec::new();
            let mut note = |labels: &[Label<'_>], newest: Option<NewestPoint>| {
                let text = labels.iter().map(|(name, value)| [*name, *value].concat());
                let text: Vec<String> =
                    text.map(|it| String::from_utf8_lossy(&it).into_owned()).collect();
                seen.push((text.join(" "), newest.map(|it| (it.at_ms, it.is_stale))));
            };
            each_series(protocol, &message, &mut note).expect("it can be read");
            let cut = each_series(protocol, &message[..message.len() - 1], |_, _| {});
            assert!(cut.is_err());
            let expected = [
                ("__name__up instancea", Some((10, false))),
                ("__name__up instanceb", Some((11, true))),
                ("__name__none", None),
            ];
            assert_eq!(seen, expected.map(|(text, newest)| (text.to_owned(), newest)));
        }
    }
}
