//! The labels of each series in a request.

use std::fmt::Write as _;

use super::error::BodyError;
pub use super::labels::Label;
use super::labels::{Symbols, each_label};
use super::points::{after_labels, all_series, has_stale_marker, timestamp_ms};
use super::protobuf::Fields;
use super::protocol::{Point, Protocol};
use crate::base::text::is_hidden;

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
    let symbols = Symbols::of(protocol, message)?;
    let mut labels = Vec::new();
    for series in all_series(protocol, message) {
        let (series, mut newest_ms) = (series?, None);
        labels.clear();
        each_label(protocol, series, (message, &symbols), |label| {
            labels.push(label);
            Ok(())
        })?;
        for field in Fields::of(after_labels(series)) {
            let (number, value) = field?;
            if let Some(point) = protocol.point(number).filter(|it| *it != Point::Exemplar) {
                newest_ms = newest_ms.max(Some(timestamp_ms(value.bytes()?, point)?));
            }
        }
        let newest = |at_ms| NewestPoint { at_ms, is_stale: has_stale_marker(protocol, series) };
        on(&labels, newest_ms.map(newest));
    }
    Ok(())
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
