//! The labels of a series: read as pairs in version 1 and as references to symbols in version 2,
//! written as a Prometheus writes them, and owned in a [`LabelSet`] where they outlive their request.

use std::fmt;
use std::fmt::Write as _;

use super::error::BodyError;
use super::points::{after_labels, all_series, has_stale_marker, timestamp_ms};
use super::protobuf::{FieldValue, Fields, ProtobufError, put_bytes, put_varint, take_varint};
use super::protocol::{Point, Protocol};
use crate::base::text::is_hidden;

/// Name and value.
pub type Label<'m> = (&'m [u8], &'m [u8]);

/// Field of a series that holds a label, or the references in version 2.
pub(super) const SERIES_LABELS: u32 = 1;

/// Limit on the labels of a series on the slow path. Even a hundred would be unusual.
pub(super) const LABELS_MAX: usize = 4096;

/// Most bytes of a label in version 1 besides its name and value.
const LABEL_OVERHEAD_BYTES: usize = 18;

/// Collects the labels of a series, however they are written. `symbols` were read from `body`.
pub(super) fn label_pairs<'b>(
    protocol: Protocol,
    series: &'b [u8],
    body: &'b [u8],
    symbols: &Symbols,
) -> Result<Vec<Label<'b>>, BodyError> {
    let mut labels = Vec::with_capacity(16);
    each_label(protocol, series, (body, symbols), |label| push_label(&mut labels, label))?;
    Ok(labels)
}

/// Calls `on` with each label of a series or an exemplar. `symbols` were read from `body`.
pub(super) fn each_label<'b>(
    protocol: Protocol,
    series: &'b [u8],
    (body, symbols): (&'b [u8], &Symbols),
    mut on: impl FnMut(Label<'b>) -> Result<(), BodyError>,
) -> Result<(), BodyError> {
    if protocol == Protocol::V2 {
        let text = |reference| symbols.symbol(body, reference).map(|it| it.bytes());
        return each_reference_pair(series, |[name, value]| on((text(name)?, text(value)?)));
    }
    Fields::of(series).try_for_each(|field| match field? {
        (SERIES_LABELS, label) => on(pair(label.bytes()?)?),
        _ => Ok(()),
    })
}

/// Calls `on` with the references to the name and the value of each label of a version 2 series.
pub(super) fn each_reference_pair(
    series: &[u8],
    mut on: impl FnMut([u64; 2]) -> Result<(), BodyError>,
) -> Result<(), BodyError> {
    let mut name = None;
    let mut take = |reference| match name.take() {
        Some(name) => on([name, reference]),
        None => {
            name = Some(reference);
            Ok(())
        }
    };
    for field in Fields::of(series) {
        // A repeated field may be unpacked, or packed in several pieces.
        match field? {
            (SERIES_LABELS, FieldValue::Varint(reference)) => take(reference)?,
            (SERIES_LABELS, packed) => {
                let mut references = packed.bytes()?;
                while !references.is_empty() {
                    take(take_reference(&mut references)?)?;
                }
            }
            _ => {}
        }
    }
    name.map_or(Ok(()), |_| Err(BodyError::OddReferences))
}

/// Appends all fields of a series or an exemplar except its labels.
pub(super) fn put_all_but_labels(out: &mut Vec<u8>, series: &[u8]) -> Result<(), BodyError> {
    let mut fields = Fields::of(series);
    while let Some((number, bytes)) = fields.next_whole().transpose()? {
        if number != SERIES_LABELS {
            out.extend_from_slice(bytes);
        }
    }
    Ok(())
}

/// Returns an upper bound on the length of these labels in version 1.
pub(super) fn text_bytes(labels: &[Label<'_>]) -> usize {
    labels.iter().map(|(name, value)| name.len() + value.len() + LABEL_OVERHEAD_BYTES).sum()
}

/// Reads the message of a version 1 label.
#[inline]
pub(super) fn pair(label: &[u8]) -> Result<Label<'_>, ProtobufError> {
    // Nearly every label is a short name and a short value, in this order.
    if let [TAG_NAME, name_bytes @ ..0x80, rest @ ..] = label
        && let Some((name, [TAG_VALUE, value_bytes @ ..0x80, value @ ..])) =
            rest.split_at_checked(usize::from(*name_bytes))
        && value.len() == usize::from(*value_bytes)
    {
        return Ok((name, value));
    }
    let (mut name, mut content): (&[u8], &[u8]) = (&[], &[]);
    for field in Fields::of(label) {
        match field? {
            (LABEL_NAME, value) => name = value.bytes()?,
            (LABEL_VALUE, value) => content = value.bytes()?,
            _ => {}
        }
    }
    Ok((name, content))
}

/// Appends a label, or fails if the series already has `LABELS_MAX`.
pub(super) fn push_label<'b>(
    labels: &mut Vec<Label<'b>>,
    label: Label<'b>,
) -> Result<(), BodyError> {
    if labels.len() == LABELS_MAX {
        return Err(BodyError::TooManyLabels);
    }
    labels.push(label);
    Ok(())
}

/// Reads a symbol reference (a varint) off the front of `references`. Nearly all take one or two
/// bytes, in no predictable order, so both cases are decoded without a branch.
#[inline]
pub(super) fn take_reference(references: &mut &[u8]) -> Result<u64, ProtobufError> {
    if let [first, second, ..] = **references {
        let more = first >> 7;
        if more & second >> 7 == 0 {
            *references = &references[1 + usize::from(more)..];
            let high = u64::from(second) & u64::from(more).wrapping_neg();
            return Ok(u64::from(first & 0x7f) | high << 7);
        }
    }
    take_varint(references)
}

/// Field number of `symbols` in a version 2 request.
pub(super) const REQUEST_SYMBOL: u32 = 4;

/// Symbols that the table may keep room for between two requests. A request of 2000 samples has
/// some thousands.
pub(super) const SYMBOLS_KEPT_MAX: usize = 1 << 15;

/// Positions of a version 2 request's symbols. Each string is sent once, and referred to by its
/// number.
#[derive(Debug, Default)]
pub(super) struct Symbols {
    places: Vec<SymbolSpan>,
}

/// Position of a symbol in a body, which is shorter than 4 GiB.
#[derive(Clone, Copy, Debug)]
struct SymbolSpan {
    start: u32,
    length: u32,
}

/// A string of a version 2 symbol table. `text` extends past its end, so that hashing can use
/// fixed-size loads, which are faster than loads of the exact length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Symbol<'b> {
    /// The body from the symbol's first byte on.
    pub text: &'b [u8],
    pub length: usize,
}

impl<'b> Symbol<'b> {
    pub fn bytes(&self) -> &'b [u8] {
        self.text.get(..self.length).unwrap_or_default()
    }
}

impl Symbols {
    /// Finds the symbols of a decoded request, which may stand before, between and after its
    /// series. Uses up to `bytes_max` bytes of memory, because an empty symbol takes two bytes in a
    /// body and eight here.
    pub fn read(&mut self, body: &[u8], bytes_max: usize) -> Result<(), BodyError> {
        self.places.clear();
        self.places.shrink_to(SYMBOLS_KEPT_MAX);
        if u32::try_from(body.len()).is_err() {
            return Err(BodyError::TooManySymbols);
        }
        let mut fields = Fields::of(body);
        while let Some(field) = fields.next() {
            let (REQUEST_SYMBOL, value) = field? else { continue };
            let length = value.bytes()?.len();
            let start = body.len() - fields.rest().len() - length;
            if self.places.len() >= bytes_max / size_of::<SymbolSpan>() {
                return Err(BodyError::TooManySymbols);
            }
            self.places.push(SymbolSpan { start: start as u32, length: length as u32 });
        }
        Ok(())
    }

    /// Returns the symbols of a decoded request, of which version 1 has none.
    pub fn of(protocol: Protocol, body: &[u8]) -> Result<Symbols, BodyError> {
        let mut symbols = Symbols::default();
        if protocol == Protocol::V2 {
            symbols.read(body, usize::MAX)?;
        }
        Ok(symbols)
    }

    /// Returns all symbols in their order. `body` must be the one that was read.
    pub fn iter<'b>(&self, body: &'b [u8]) -> impl ExactSizeIterator<Item = Symbol<'b>> {
        let symbol = |it: &SymbolSpan| Symbol {
            text: &body[it.start as usize..],
            length: it.length as usize,
        };
        self.places.iter().map(symbol)
    }

    /// Returns the byte range in the body of the symbol with this number.
    #[inline(always)]
    pub fn place(&self, number: usize) -> Option<std::ops::Range<usize>> {
        self.places.get(number).map(|it| it.start as usize..(it.start + it.length) as usize)
    }

    /// Returns the symbol with this number. `body` must be the one that was read.
    #[inline]
    pub fn symbol<'b>(&self, body: &'b [u8], number: u64) -> Result<Symbol<'b>, BodyError> {
        let place = usize::try_from(number).ok().and_then(|number| self.places.get(number));
        let place = place.ok_or(BodyError::NoSuchSymbol)?;
        let text = body.get(place.start as usize..).ok_or(BodyError::NoSuchSymbol)?;
        Ok(Symbol { text, length: place.length as usize })
    }
}

/// Field numbers of prometheus.Label.
pub(super) const LABEL_NAME: u32 = 1;
pub(super) const LABEL_VALUE: u32 = 2;

/// Tags of a label, its name and its value. Each takes one byte.
pub(super) const TAG_LABEL: u8 = 1 << 3 | 2;
pub(super) const TAG_NAME: u8 = 1 << 3 | 2;
pub(super) const TAG_VALUE: u8 = 2 << 3 | 2;

/// Appends a label as a Prometheus writes it in version 1: name before value, shortest lengths, and no field for an
/// empty string.
pub(super) fn put_label(canonical: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    let bytes = name.len() + value.len() + 4;
    if bytes < 0x80 && !name.is_empty() && !value.is_empty() {
        canonical.reserve(bytes + 2);
        canonical.extend_from_slice(&[TAG_LABEL, bytes as u8, TAG_NAME, name.len() as u8]);
        canonical.extend_from_slice(name);
        canonical.extend_from_slice(&[TAG_VALUE, value.len() as u8]);
        return canonical.extend_from_slice(value);
    }
    canonical.push(TAG_LABEL);
    put_varint(canonical, (part_bytes(name) + part_bytes(value)) as u64);
    for (number, bytes) in [(LABEL_NAME, name), (LABEL_VALUE, value)] {
        if !bytes.is_empty() {
            put_bytes(canonical, number, bytes);
        }
    }
}

/// Returns the length of a name or value within a label.
fn part_bytes(part: &[u8]) -> usize {
    match part.len() {
        0 => 0,
        length => 1 + varint_bytes(length) + length,
    }
}

/// Returns the length of a varint.
fn varint_bytes(length: usize) -> usize {
    let bits = usize::BITS - (length | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

/// Sorted labels, encoded as in a series of version 1.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct LabelSet(Box<[u8]>);

impl LabelSet {
    /// Takes names and values in any order.
    pub fn of<'l, Text: AsRef<[u8]> + ?Sized + 'l>(
        pairs: impl IntoIterator<Item = (&'l Text, &'l Text)>,
    ) -> LabelSet {
        let mut labels: Vec<Label<'_>> =
            pairs.into_iter().map(|(name, value)| (name.as_ref(), value.as_ref())).collect();
        labels.sort_unstable();
        let mut text =
            Vec::with_capacity(labels.iter().map(|it| it.0.len() + it.1.len() + 6).sum());
        for (name, value) in labels {
            put_label(&mut text, name, value);
        }
        LabelSet(text.into())
    }

    /// Returns name and value of each label, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = Label<'_>> {
        Fields::of(&self.0).flatten().filter_map(|(_, label)| pair(label.bytes().ok()?).ok())
    }

    /// Returns `job / instance`.
    pub fn target_name(&self) -> String {
        self.job_and_instance().join(" / ")
    }

    pub fn job_and_instance(&self) -> [String; 2] {
        ["job", "instance"].map(|name| self.text_of(name))
    }

    /// Returns the value of a label, which is empty if the set lacks it.
    pub fn text_of(&self, name: &str) -> String {
        let (_, value) = self.iter().find(|it| it.0 == name.as_bytes()).unwrap_or_default();
        String::from_utf8_lossy(value).into_owned()
    }

    /// Returns the memory that the set takes.
    pub fn bytes(&self) -> usize {
        size_of::<LabelSet>() + self.0.len()
    }

    /// Returns the labels in one line, cut to a length that suits a log.
    pub fn describe(&self) -> String {
        describe(&self.iter().collect::<Vec<_>>())
    }

    /// Returns the labels in their version 1 protobuf encoding.
    pub(super) fn text(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for LabelSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe())
    }
}

/// Limit on the characters of a series' labels in a log line.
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
        let series = series?;
        labels.clear();
        each_label(protocol, series, (message, &symbols), |label| {
            labels.push(label);
            Ok(())
        })?;
        let newest = |at_ms| NewestPoint { at_ms, is_stale: has_stale_marker(protocol, series) };
        on(&labels, newest_ms(protocol, series)?.map(newest));
    }
    Ok(())
}

/// Returns the time of the newest sample or histogram of a series entry.
pub(super) fn newest_ms(protocol: Protocol, series: &[u8]) -> Result<Option<i64>, BodyError> {
    let mut newest_ms = None;
    for field in Fields::of(after_labels(series)) {
        let (number, value) = field?;
        if let Some(point) = protocol.point(number).filter(|it| *it != Point::Exemplar) {
            newest_ms = newest_ms.max(Some(timestamp_ms(value.bytes()?, point)?));
        }
    }
    Ok(newest_ms)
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
    use crate::wire::remote_write::protocol::STALE_MARKER;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};
    use highlander::support::v2::RequestBuilder;

    fn text(labels: &[(&str, &str)]) -> Vec<u8> {
        let mut canonical = Vec::new();
        labels.iter().for_each(|(name, value)| {
            put_label(&mut canonical, name.as_bytes(), value.as_bytes());
        });
        canonical
    }

    #[test]
    fn the_canonical_text_is_how_a_prometheus_writes_labels() {
        let expected = b"\x0a\x0e\x0a\x08__name__\x12\x02up\x0a\x05\x0a\x03job\x0a\x03\x12\x01v";
        assert_eq!(text(&[("__name__", "up"), ("job", ""), ("", "v")]), expected);
    }

    #[test]
    fn labels_of_any_length_come_back_sorted() {
        let long = "v".repeat(300);
        let sorted =
            [("", ""), ("", "x"), ("a", ""), ("b", &long), (&long[..124], "c"), (&long, "d")];
        let set = LabelSet::of(sorted.into_iter().rev());
        assert!(set.iter().eq(sorted.map(|(name, value)| (name.as_bytes(), value.as_bytes()))));
        assert_eq!(LabelSet::of(set.iter()), set);
        assert!(set.bytes() > 724);
        assert_eq!(LabelSet::of([("b", "2"), ("a", "1")]).describe(), r#"{a="1", b="2"}"#);
    }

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
