//! Series identities from labels as they arrive.
//!
//! There is a fast path for what real senders write. In version 1, canonical labels are hashed in
//! place ([`canonical_labels`]). In version 2, sorted labels are written out in one go. All others
//! are collected, sorted and written out.

use super::error::BodyError;
use super::protobuf::{FieldValue, Fields, ProtobufError, take_varint};
use super::series::{LABEL_NAME, LABEL_VALUE, TAG_LABEL, TAG_NAME, TAG_VALUE};
use super::series::{
    LabelName, SeriesHasher, SeriesId, canonical_labels, first_label_bytes, name_label, put_label,
};

/// Field of a series that holds a label, or the references in version 2.
pub(super) const SERIES_LABELS: u32 = 1;

/// Most labels of a series on the slow path. A Prometheus with a hundred of them would be a strange
/// one.
pub(super) const LABELS_MAX: usize = 4096;

/// Most bytes of a label in canonical text besides its name and value.
const LABEL_OVERHEAD_BYTES: usize = 18;

/// Memory for written-out labels that is kept from one request to the next.
const BYTES_KEPT_MAX: usize = 64 << 10;

/// Longest name that is copied with a fixed size. Values may be twice as long.
const SHORT_NAME: usize = 32;

/// Room for a label that is copied with fixed sizes.
const SHORT_LABEL_BYTES: usize = 4 + SHORT_NAME + 2 + 2 * SHORT_NAME;

/// The labels behind the first one of the last series, as they lie in the body, and their hash. Most series
/// of a target have them in common, and to compare them takes a fraction of what it takes to read them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastLabels<'b> {
    bytes: &'b [u8],
    hash: u128,
    /// The reference to the name of the first label, in version 2.
    first_name: u64,
}

/// Labels at the front of a series, and the bytes behind them.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeadingLabels<'b> {
    /// The canonical text in version 1, the packed references in version 2.
    labels: &'b [u8],
    /// Rest of the series, with all of its points.
    pub rest: &'b [u8],
    /// These are all labels, unless the rest has more.
    pub is_whole: bool,
    /// Length of the name in version 1, if that comes first.
    name_bytes: Option<usize>,
    /// The labels behind the name are those of the last series.
    has_last: bool,
}

impl<'b> LeadingLabels<'b> {
    #[inline]
    pub fn of_v1(series: &'b [u8], last: &LastLabels<'_>) -> LeadingLabels<'b> {
        let name_bytes = name_label(series);
        if let Some(name_bytes) = name_bytes.filter(|_| !last.bytes.is_empty())
            && let Some(behind_name) = series.get(name_bytes..)
            && let Some(rest) = behind_name.strip_prefix(last.bytes)
            && rest.first() != Some(&TAG_LABEL)
        {
            let labels = &series[..name_bytes + last.bytes.len()];
            let name_bytes = Some(name_bytes);
            return LeadingLabels { labels, rest, is_whole: true, name_bytes, has_last: true };
        }
        let whole = canonical_labels(series);
        let (labels, rest) = series.split_at(whole.unwrap_or(0));
        let is_whole = whole.is_some();
        LeadingLabels { labels, rest, is_whole, name_bytes, has_last: false }
    }

    #[inline]
    pub fn of_v2(series: &'b [u8]) -> LeadingLabels<'b> {
        let mut fields = Fields::of(series);
        match fields.next() {
            Some(Ok((SERIES_LABELS, FieldValue::Bytes(labels)))) => {
                LeadingLabels::of_references(labels, fields.rest())
            }
            _ => LeadingLabels::of_references(&[], series),
        }
    }

    #[inline]
    fn of_references(labels: &'b [u8], rest: &'b [u8]) -> LeadingLabels<'b> {
        LeadingLabels { labels, rest, is_whole: true, name_bytes: None, has_last: false }
    }

    /// Returns the identity of a series of version 1 that has these labels and no others.
    #[inline]
    pub fn id_v1(&self, hasher: &SeriesHasher, last: &mut LastLabels<'b>) -> SeriesId {
        let Some(name_bytes) = self.name_bytes else { return hasher.id(self.labels) };
        let (name, bytes) = self.labels.split_at(name_bytes);
        if !self.has_last {
            *last = LastLabels { bytes, hash: hasher.hash(bytes), first_name: 0 };
        }
        hasher.id_of(name, last.hash)
    }
}

/// Memory for the written-out labels of one series of version 2 at a time.
#[derive(Debug, Default)]
pub(super) struct LabelText {
    /// The text, followed by remains of earlier ones.
    buffer: Vec<u8>,
    /// A label that is too long for fixed copies, on its way into the text.
    label: Vec<u8>,
    /// Bytes that may still be written for this request.
    bytes_left: usize,
}

impl LabelText {
    /// Begins a request, for which up to `bytes_max` bytes may be written out.
    pub fn begin(&mut self, bytes_max: usize) {
        self.bytes_left = bytes_max;
        for memory in [&mut self.buffer, &mut self.label] {
            memory.truncate(BYTES_KEPT_MAX);
            memory.shrink_to(BYTES_KEPT_MAX);
        }
    }

    /// Returns the identity of a series of version 2. `front` is given if it has all the labels.
    #[inline]
    pub fn id_v2<'b>(
        &mut self,
        front: Option<LeadingLabels<'b>>,
        series: &[u8],
        body: &[u8],
        (symbols, hasher): (&Symbols, &SeriesHasher),
        last: &mut LastLabels<'b>,
    ) -> Result<SeriesId, BodyError> {
        let Some(LeadingLabels { labels, .. }) = front else {
            return self.id_of_unsorted_v2(series, body, symbols, hasher);
        };
        let mut others = labels;
        let first_name = take_reference(&mut others).unwrap_or_default();
        let has_value = take_reference(&mut others).is_ok();
        let (first, others) = labels.split_at(labels.len() - others.len());
        let is_same = has_value
            && !others.is_empty()
            && last.first_name == first_name
            && last.bytes == others;
        if is_same && let Some(bytes) = self.write_sorted(first, body, symbols)? {
            return Ok(hasher.id_of(self.buffer.get(..bytes).unwrap_or_default(), last.hash));
        }
        let Some(bytes) = self.write_sorted(labels, body, symbols)? else {
            return self.id_of_unsorted_v2(series, body, symbols, hasher);
        };
        let text = self.buffer.get(..bytes).unwrap_or_default();
        let (first, behind) = text.split_at(first_label_bytes(text));
        *last = LastLabels { bytes: others, hash: hasher.hash(behind), first_name };
        Ok(hasher.id_of(first, last.hash))
    }

    /// Writes out the referenced labels and returns their length, or `None` if they are not sorted.
    #[inline]
    fn write_sorted(
        &mut self,
        mut references: &[u8],
        body: &[u8],
        symbols: &Symbols,
    ) -> Result<Option<usize>, BodyError> {
        let mut last = LabelName::default();
        let mut at = 0;
        while !references.is_empty() {
            let name = symbols.symbol(body, take_reference(&mut references)?)?;
            if references.is_empty() {
                return Err(BodyError::OddReferences);
            }
            let value = symbols.symbol(body, take_reference(&mut references)?)?;
            let Some(order) = LabelName::front(name.text, name.length) else { return Ok(None) };
            if !last.is_before(&order) {
                return Ok(None);
            }
            last = order;
            at += match self.put_short(at, name, value) {
                Some(label_bytes) => label_bytes,
                None => self.put_long(at, name, value)?,
            };
        }
        self.bytes_left = self.bytes_left.checked_sub(at).ok_or(BodyError::LabelsTooLong)?;
        Ok(Some(at))
    }

    /// Writes a short label with copies of fixed size, which need no function call, and returns its
    /// length.
    #[inline]
    fn put_short(&mut self, at: usize, name: Symbol<'_>, value: Symbol<'_>) -> Option<usize> {
        let usual =
            (1..=SHORT_NAME).contains(&name.length) && (1..=2 * SHORT_NAME).contains(&value.length);
        let out = self.buffer.get_mut(at..)?.first_chunk_mut::<SHORT_LABEL_BYTES>()?;
        if !usual {
            return None;
        }
        let both = name.length + value.length + 4;
        out[..4].copy_from_slice(&[TAG_LABEL, both as u8, TAG_NAME, name.length as u8]);
        out[4..4 + SHORT_NAME].copy_from_slice(name.text.first_chunk::<SHORT_NAME>()?);
        let out = &mut out[4 + name.length..][..2 + 2 * SHORT_NAME];
        out[..2].copy_from_slice(&[TAG_VALUE, value.length as u8]);
        let value_text = value.text.first_chunk::<{ 2 * SHORT_NAME }>()?;
        let (first, second) = value_text.split_at(SHORT_NAME);
        out[2..2 + SHORT_NAME].copy_from_slice(first);
        if value.length > SHORT_NAME {
            out[2 + SHORT_NAME..].copy_from_slice(second);
        }
        Some(both + 2)
    }

    /// Writes any label, and makes room for the next one. Only this function grows the memory and
    /// checks its bound.
    fn put_long(
        &mut self,
        at: usize,
        name: Symbol<'_>,
        value: Symbol<'_>,
    ) -> Result<usize, BodyError> {
        let bytes = at + name.length + value.length + LABEL_OVERHEAD_BYTES;
        if bytes > self.bytes_left {
            return Err(BodyError::LabelsTooLong);
        }
        if self.buffer.len() < bytes + SHORT_LABEL_BYTES {
            self.buffer.resize(bytes + SHORT_LABEL_BYTES, 0);
        }
        self.label.clear();
        self.label.reserve_exact(bytes - at);
        put_label(&mut self.label, name.bytes(), value.bytes());
        let label_bytes = self.label.len();
        if let Some(out) = self.buffer.get_mut(at..at + label_bytes) {
            out.copy_from_slice(&self.label);
        }
        Ok(label_bytes)
    }

    /// Returns the identity of a series of version 2 with labels in any order.
    #[cold]
    fn id_of_unsorted_v2(
        &mut self,
        series: &[u8],
        body: &[u8],
        symbols: &Symbols,
        hasher: &SeriesHasher,
    ) -> Result<SeriesId, BodyError> {
        let mut labels = Vec::new();
        let mut name = None;
        let mut take = |reference: u64| {
            let symbol = symbols.symbol(body, reference)?;
            match name.take() {
                None => name = Some(symbol),
                Some(name) => {
                    self.spend(name, symbol)?;
                    push(&mut labels, name.bytes(), symbol.bytes())?;
                }
            }
            Ok::<(), BodyError>(())
        };
        for field in Fields::of(series) {
            match field? {
                // Protobuf allows a list one by one, or in several pieces.
                (SERIES_LABELS, FieldValue::Varint(reference)) => take(reference)?,
                (SERIES_LABELS, value) => {
                    let mut references = value.bytes()?;
                    while !references.is_empty() {
                        take(take_reference(&mut references)?)?;
                    }
                }
                _ => {}
            }
        }
        match name {
            None => Ok(hasher.of(&mut labels)),
            Some(_) => Err(BodyError::OddReferences),
        }
    }

    #[inline]
    fn spend(&mut self, name: Symbol<'_>, value: Symbol<'_>) -> Result<(), BodyError> {
        let bytes = name.length + value.length + LABEL_OVERHEAD_BYTES;
        let left = self.bytes_left.checked_sub(bytes).ok_or(BodyError::LabelsTooLong)?;
        self.bytes_left = left;
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        self.buffer.capacity() + self.label.capacity()
    }
}

/// Returns the identity of a series of version 1 with labels in any order.
#[cold]
pub(super) fn id_of_unsorted_v1(
    series: &[u8],
    hasher: &SeriesHasher,
) -> Result<SeriesId, BodyError> {
    let mut labels = Vec::new();
    for field in Fields::of(series) {
        if let (SERIES_LABELS, value) = field? {
            let (name, value) = pair(value.bytes()?)?;
            push(&mut labels, name, value)?;
        }
    }
    Ok(hasher.of(&mut labels))
}

pub(super) fn pair(label: &[u8]) -> Result<(&[u8], &[u8]), BodyError> {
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

fn push<'b>(
    labels: &mut Vec<(&'b [u8], &'b [u8])>,
    name: &'b [u8],
    value: &'b [u8],
) -> Result<(), BodyError> {
    if labels.len() == LABELS_MAX {
        return Err(BodyError::TooManyLabels);
    }
    labels.push((name, value));
    Ok(())
}

/// Takes a reference to a symbol. Few requests have so many symbols that one takes three bytes.
/// The choice between one and two can't be predicted, so it is computed without a branch.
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

const REQUEST_SYMBOL: u32 = 4;

/// Symbols that the table may keep room for between two requests. A request of 2000 samples has
/// some thousands.
const SYMBOLS_KEPT_MAX: usize = 1 << 15;

/// Positions of a version 2 request's symbols. Each string is sent once, and referred to by its
/// number.
#[derive(Debug, Default)]
pub(super) struct Symbols {
    places: Vec<SymbolRange>,
}

/// Position of a symbol in a body, which is shorter than 4 GiB.
#[derive(Clone, Copy, Debug)]
struct SymbolRange {
    start: u32,
    length: u32,
}

/// A symbol and the bytes behind it: a copy of fixed size costs less than one of the right size.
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
            if self.places.len() >= bytes_max / size_of::<SymbolRange>() {
                return Err(BodyError::TooManySymbols);
            }
            self.places.push(SymbolRange { start: start as u32, length: length as u32 });
        }
        Ok(())
    }

    /// Returns the symbol with this number. `body` must be the one that was read.
    #[inline]
    pub fn symbol<'b>(&self, body: &'b [u8], number: u64) -> Result<Symbol<'b>, BodyError> {
        let place = usize::try_from(number).ok().and_then(|number| self.places.get(number));
        let place = place.ok_or(BodyError::NoSuchSymbol)?;
        let text = body.get(place.start as usize..).ok_or(BodyError::NoSuchSymbol)?;
        Ok(Symbol { text, length: place.length as usize })
    }

    pub fn bytes(&self) -> usize {
        self.places.capacity() * size_of::<SymbolRange>()
    }
}
