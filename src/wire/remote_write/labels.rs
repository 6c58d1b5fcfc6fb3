//! Labels as they arrive: pairs in version 1, references to symbols in version 2.
//!
//! Sorted references, which real senders write, are written out as canonical text in one go. All
//! other labels are collected as pairs.

use super::error::BodyError;
use super::protobuf::{FieldValue, Fields, ProtobufError, take_varint};
use super::protocol::Protocol;
use super::series::{LABEL_NAME, LABEL_VALUE, TAG_LABEL, TAG_NAME, TAG_VALUE};
use super::series::{LabelName, put_label};

/// Name and value.
pub type Label<'m> = (&'m [u8], &'m [u8]);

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

    /// Returns the text that [`LabelText::write_sorted`] has just written, by its length.
    #[inline]
    pub fn written(&self, length: usize) -> &[u8] {
        self.buffer.get(..length).unwrap_or_default()
    }

    /// Writes out the referenced labels and returns their length, or `None` if they are not sorted.
    #[inline]
    pub fn write_sorted(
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
        self.spend(at)?;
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

    /// Counts written-out bytes against the bound of the request.
    #[inline]
    pub fn spend(&mut self, bytes: usize) -> Result<(), BodyError> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(BodyError::LabelsTooLong)?;
        Ok(())
    }
}

/// Collects the labels of a series, however they are written. `symbols` were read from `body`.
pub(super) fn label_pairs<'b>(
    protocol: Protocol,
    series: &'b [u8],
    body: &'b [u8],
    symbols: &Symbols,
) -> Result<Vec<Label<'b>>, BodyError> {
    let mut labels = Vec::new();
    let mut name = None;
    let mut take = |labels: &mut Vec<_>, reference: u64| {
        let symbol = symbols.symbol(body, reference)?.bytes();
        match name.take() {
            None => name = Some(symbol),
            Some(name) => push(labels, name, symbol)?,
        }
        Ok::<(), BodyError>(())
    };
    for field in Fields::of(series) {
        let (SERIES_LABELS, value) = field? else { continue };
        match (protocol, value) {
            (Protocol::V1, label) => {
                let (name, value) = pair(label.bytes()?)?;
                push(&mut labels, name, value)?;
            }
            // Protobuf allows a list one by one, or in several pieces.
            (Protocol::V2, FieldValue::Varint(reference)) => take(&mut labels, reference)?,
            (Protocol::V2, packed) => {
                let mut references = packed.bytes()?;
                while !references.is_empty() {
                    take(&mut labels, take_reference(&mut references)?)?;
                }
            }
        }
    }
    match name {
        None => Ok(labels),
        Some(_) => Err(BodyError::OddReferences),
    }
}

/// Returns an upper bound on the length of these labels as canonical text.
pub(super) fn text_bytes(labels: &[Label<'_>]) -> usize {
    labels.iter().map(|(name, value)| name.len() + value.len() + LABEL_OVERHEAD_BYTES).sum()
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
}
