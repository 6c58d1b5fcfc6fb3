//! Writes a request again with other labels, and without some series.
//!
//! Points are copied byte for byte. Version 2 gets a new table of symbols: the old one would still show
//! the endpoint the names and values that were dropped. The metadata entries of version 1 have no labels, and
//! stay, as they do in Prometheus.

use std::ops::Range;

use super::error::BodyError;
use super::label_text::LabelText;
use super::labels::{
    LABELS_MAX, SERIES_LABELS, Symbols, each_label, put_all_but_labels, put_label,
};
use super::new_symbols::NewSymbols;
use super::points::after_labels;
use super::protobuf::{FieldValue, Fields, put_bytes, put_int64, put_varint};
use super::protocol::{Point, Protocol};
use super::selection::count_points;

/// The field of a version 2 series with its metadata, and the fields of that which refer to symbols.
const SERIES_METADATA: u32 = 5;
const METADATA_REFERENCES: [u32; 2] = [3, 4];
/// The labels, written out before and after the rules, may take so many times `--max-decoded`. Version 2
/// saves about a factor of ten on them.
const EXPANSION_MAX: usize = 32;

/// A label's name and value, from the message or from a rule.
pub type ChangedLabel<'m> = (LabelText<'m>, LabelText<'m>);

#[derive(Debug, PartialEq, Eq)]
pub struct Relabelled {
    /// Empty if nothing is left.
    pub message: Vec<u8>,
    /// The number of samples and histograms before the rules.
    pub samples: usize,
    /// The indices of those that are dropped.
    pub dropped: Vec<Range<usize>>,
}

/// Calls `apply` with the labels of each series. It changes them, and returns whether the series stays.
pub fn relabelled<'m>(
    protocol: Protocol,
    message: &'m [u8],
    decoded_bytes_max: usize,
    mut apply: impl FnMut(&mut Vec<ChangedLabel<'m>>) -> Result<bool, BodyError>,
) -> Result<Relabelled, BodyError> {
    let mut table = SymbolTable {
        old: (message, &Symbols::of(protocol, message)?),
        new: NewSymbols::default(),
        last: Vec::new(),
        packed: Vec::new(),
        bytes_left: decoded_bytes_max.saturating_mul(EXPANSION_MAX),
    };
    let mut out = Vec::with_capacity(message.len() + message.len() / 4);
    let (mut entry, mut labels) = (Vec::new(), Vec::new());
    let (mut samples, mut dropped) = (0, Vec::<Range<usize>>::new());
    let mut fields = Fields::of(message);
    while let Some((number, value, whole)) = fields.next_with_bytes().transpose()? {
        if number != protocol.series_field() {
            out.extend_from_slice(if protocol.is_metadata(number) { whole } else { b"" });
            continue;
        }
        let series = value.bytes()?;
        table.read_labels(protocol, series, &mut labels)?;
        let places = samples..samples + count_points(protocol, series)?.0;
        samples = places.end;
        if !apply(&mut labels)? {
            match dropped.last_mut() {
                Some(last) if last.end == places.start => last.end = places.end,
                _ => dropped.push(places),
            }
            continue;
        }
        entry.clear();
        match protocol {
            Protocol::V1 => {
                labels.iter().for_each(|(name, value)| put_label(&mut entry, name, value));
                put_all_but_labels(&mut entry, after_labels(series))?;
            }
            Protocol::V2 => table.put_series(&mut entry, &mut labels, series)?,
        }
        put_bytes(&mut out, number, &entry);
        // Rules may add labels, but must not multiply the memory that a request takes.
        if (out.len() + table.new.fields.len()) / 4 > decoded_bytes_max {
            return Err(BodyError::LabelsTooLong);
        }
    }
    out.splice(..0, table.new.fields);
    Ok(Relabelled { message: out, samples, dropped })
}

/// The symbols of the old message and of the new one. Version 1 has none.
struct SymbolTable<'m, 's> {
    old: (&'m [u8], &'s Symbols),
    new: NewSymbols<'m>,
    /// The texts of the last series with their new numbers. The next one has most at the same places.
    last: Vec<(LabelText<'m>, u64)>,
    /// A buffer for the references of one series.
    packed: Vec<u8>,
    /// Bounds the work on a message that refers to one long symbol again and again.
    bytes_left: usize,
}

impl<'m> SymbolTable<'m, '_> {
    fn read_labels(
        &mut self,
        protocol: Protocol,
        series: &'m [u8],
        labels: &mut Vec<ChangedLabel<'m>>,
    ) -> Result<(), BodyError> {
        labels.clear();
        each_label(protocol, series, self.old, |(name, value)| {
            if labels.len() == LABELS_MAX {
                return Err(BodyError::TooManyLabels);
            }
            labels.push((name.into(), value.into()));
            self.spend(name.len() + value.len())
        })
    }

    fn spend(&mut self, bytes: usize) -> Result<(), BodyError> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(BodyError::LabelsTooLong)?;
        Ok(())
    }

    fn put_series(
        &mut self,
        out: &mut Vec<u8>,
        labels: &mut Vec<ChangedLabel<'m>>,
        series: &'m [u8],
    ) -> Result<(), BodyError> {
        self.put_labels(out, labels);
        let (mut fields, mut inner) = (Fields::of(series), Vec::new());
        while let Some((number, value, whole)) = fields.next_with_bytes().transpose()? {
            inner.clear();
            if Protocol::V2.point(number) == Some(Point::Exemplar) {
                self.read_labels(Protocol::V2, value.bytes()?, labels)?;
                self.put_labels(&mut inner, labels);
                put_all_but_labels(&mut inner, value.bytes()?)?;
                put_bytes(out, number, &inner);
            } else if number == SERIES_METADATA {
                self.put_metadata(&mut inner, value.bytes()?)?;
                put_bytes(out, number, &inner);
            } else if number != SERIES_LABELS {
                out.extend_from_slice(whole);
            }
        }
        Ok(())
    }

    fn put_labels(&mut self, out: &mut Vec<u8>, labels: &mut Vec<ChangedLabel<'m>>) {
        self.packed.clear();
        for (place, text) in labels.drain(..).flat_map(<[_; 2]>::from).enumerate() {
            let last = self.last.get(place).filter(|it| std::ptr::eq(&*it.0, &*text));
            let number = last.map(|it| it.1).unwrap_or_else(|| {
                let number = self.new.number(text.clone());
                match self.last.get_mut(place) {
                    Some(last) => *last = (text, number),
                    None => self.last.push((text, number)),
                }
                number
            });
            put_varint(&mut self.packed, number);
        }
        put_bytes(out, SERIES_LABELS, &self.packed);
    }

    fn put_metadata(&mut self, out: &mut Vec<u8>, metadata: &[u8]) -> Result<(), BodyError> {
        let mut fields = Fields::of(metadata);
        while let Some((number, value, whole)) = fields.next_with_bytes().transpose()? {
            match value {
                FieldValue::Varint(reference) if METADATA_REFERENCES.contains(&number) => {
                    let text = self.old.1.symbol(self.old.0, reference)?.bytes();
                    self.spend(text.len())?;
                    put_int64(out, number, self.new.number(text.into()).cast_signed());
                }
                _ => out.extend_from_slice(whole),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::labels::REQUEST_SYMBOL;

    fn message(fields: &[(u32, &[u8])]) -> Vec<u8> {
        let mut out = Vec::new();
        fields.iter().for_each(|(number, bytes)| put_bytes(&mut out, *number, bytes));
        out
    }

    fn version_2(symbols: &[&str], series: &[Vec<u8>]) -> Vec<u8> {
        let symbols = symbols.iter().map(|it| (REQUEST_SYMBOL, it.as_bytes()));
        message(&Vec::from_iter(symbols.chain(series.iter().map(|it| (5, &it[..])))))
    }

    #[test]
    fn version_2_keeps_histograms_exemplars_and_metadata_and_shows_no_dropped_symbol() {
        let series = |labels: &[u8], trace: [u8; 2], help| {
            message(&[
                (1, labels),
                (3, &[0x78, 9]),
                (4, &[0x0a, 2, trace[0], trace[1], 0x18, 9]),
                (5, &[0x08, 1, 0x18, help]),
            ])
        };
        let old = version_2(
            &["", "secret", "help", "t", "7", "n", "kept", "gone"],
            &[series(&[5, 7], [3, 1], 1), series(&[5, 6, 1, 1], [3, 4], 2)],
        );
        let result = relabelled(Protocol::V2, &old, 1000, |labels| {
            labels.truncate(1);
            Ok(*labels[0].1 == *b"kept")
        });
        let message =
            version_2(&["", "n", "kept", "t", "7", "help"], &[series(&[1, 2], [3, 4], 5)]);
        assert_eq!(
            result,
            Ok(Relabelled { message, samples: 2, dropped: Vec::from_iter(Some(0..1)) })
        );
        assert_eq!(
            relabelled(Protocol::V2, &old, 1000, |_| Ok(false)).map(|it| it.message),
            Ok(Vec::new())
        );
    }

    #[test]
    fn version_1_keeps_each_point_and_the_metadata() {
        let series = |value: &[u8]| {
            message(&[
                (1, &message(&[(1, b"n"), (2, value)])),
                (2, &[0x10, 1]),
                (3, &[0x18, 1]),
                (4, &[0x78, 2]),
            ])
        };
        let [old, new] = [b"a", b"b"].map(|it| message(&[(1, &series(it)), (3, &[0x08, 1])]));
        let result = relabelled(Protocol::V1, &old, 1000, |labels| {
            labels[0].1 = b"b"[..].into();
            Ok(true)
        });
        assert_eq!(result.map(|it| it.message), Ok(new));
    }

    #[test]
    fn references_to_a_long_symbol_are_bounded() {
        let old = version_2(&["", &"x".repeat(500)], &vec![message(&[(1, &[1, 1])]); 40]);
        assert_eq!(
            relabelled(Protocol::V2, &old, 1000, |_| Ok(false)),
            Err(BodyError::LabelsTooLong)
        );
    }
}
