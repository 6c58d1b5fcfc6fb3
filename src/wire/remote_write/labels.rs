//! Labels as they arrive: pairs in version 1, references to symbols in version 2.

use super::canonical::{LABEL_NAME, LABEL_VALUE};
use super::error::BodyError;
use super::protobuf::{FieldValue, Fields, ProtobufError, take_varint};
use super::protocol::Protocol;

/// Name and value.
pub type Label<'m> = (&'m [u8], &'m [u8]);

/// Field of a series that holds a label, or the references in version 2.
pub(super) const SERIES_LABELS: u32 = 1;

/// Limit on the labels of a series on the slow path. Even a hundred would be unusual.
pub(super) const LABELS_MAX: usize = 4096;

/// Most bytes of a label in canonical text besides its name and value.
const LABEL_OVERHEAD_BYTES: usize = 18;

/// Collects the labels of a series, however they are written. `symbols` were read from `body`.
pub(super) fn label_pairs<'b>(
    protocol: Protocol,
    series: &'b [u8],
    body: &'b [u8],
    symbols: &Symbols,
) -> Result<Vec<Label<'b>>, BodyError> {
    let mut labels = Vec::new();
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

/// Returns an upper bound on the length of these labels as canonical text.
pub(super) fn text_bytes(labels: &[Label<'_>]) -> usize {
    labels.iter().map(|(name, value)| name.len() + value.len() + LABEL_OVERHEAD_BYTES).sum()
}

/// Reads the message of a version 1 label.
pub(super) fn pair(label: &[u8]) -> Result<Label<'_>, ProtobufError> {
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

pub(super) const REQUEST_SYMBOL: u32 = 4;

/// Symbols that the table may keep room for between two requests. A request of 2000 samples has
/// some thousands.
pub(super) const SYMBOLS_KEPT_MAX: usize = 1 << 15;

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

/// A symbol and the bytes behind it: a load of fixed size costs less than one of the right size.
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
        let symbol = |it: &SymbolRange| Symbol {
            text: &body[it.start as usize..],
            length: it.length as usize,
        };
        self.places.iter().map(symbol)
    }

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
