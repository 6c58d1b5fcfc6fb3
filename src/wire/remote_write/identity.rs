//! The identity, target and role of each series in a request.
//!
//! All three follow from the canonical text of the labels. Version 1 nearly always arrives as that
//! text and is hashed in place; version 2 and unsorted labels are written out first. Neighbouring
//! series often differ only in their name, so the result for the other labels is cached.

use super::error::BodyError;
use super::labels::{LabelText, SERIES_LABELS, Symbols, label_pairs, take_reference, text_bytes};
use super::protobuf::{FieldValue, Fields};
use super::protocol::Protocol;
use super::series::{SeriesHasher, SeriesId, TAG_LABEL, put_label};
use super::series::{canonical_labels, canonical_pairs, name_label};
use super::series_labels::Label;

const NAME: &[u8] = b"__name__";

/// Bytes of a short name label before its value: three tags, three lengths and `__name__`.
const NAME_VALUE_AT: usize = 6 + NAME.len();

/// Keyed hash of the values of `job` and `instance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TargetId(pub u64);

impl TargetId {
    /// The series lacks `job` or `instance`.
    pub const NONE: TargetId = TargetId(0);
}

/// Metrics that the ledger treats specially.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Plain,
    /// The metric `up`.
    Up,
    /// The metrics `ALERTS` and `ALERTS_FOR_STATE`.
    Alert,
}

impl Role {
    #[inline]
    fn of(metric: &[u8]) -> Role {
        match metric {
            b"up" => Role::Up,
            b"ALERTS" | b"ALERTS_FOR_STATE" => Role::Alert,
            _ => Role::Plain,
        }
    }
}

/// Identifies a series with `name`=`from` as if it had `name`=`to`. The data stays unchanged.
///
/// The target follows the alias too, so that one identity never has two targets. The first alias
/// that matches a label applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alias {
    pub name: Box<[u8]>,
    /// Must not be empty: a series without the label matches no alias.
    pub from: Box<[u8]>,
    /// An empty value leaves the label out.
    pub to: Box<[u8]>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    pub series: SeriesId,
    pub target: TargetId,
    pub role: Role,
}

/// Labels at the front of a series, and the bytes behind them.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeadingLabels<'b> {
    /// The canonical text in version 1, the packed references in version 2. `None` if the labels
    /// are written in another way.
    labels: Option<&'b [u8]>,
    /// Rest of the series, with all of its points.
    pub rest: &'b [u8],
    /// Length of the name label in version 1, if the labels behind it are the cached ones.
    cached_behind: Option<usize>,
}

impl LeadingLabels<'_> {
    /// Notes that the rest of the series has more labels.
    pub fn on_more_labels(&mut self) {
        self.labels = None;
    }
}

/// The labels behind the name of the last series. Comparing them is far cheaper than reading them.
#[derive(Clone, Copy, Debug)]
struct LastLabels<'b> {
    /// The labels as they lie in the body; empty if nothing is cached.
    bytes: &'b [u8],
    /// The reference to `__name__`, in version 2.
    name_reference: u64,
    hash: u128,
    target: TargetId,
}

/// Memory that an [`Identifier`] reuses from one request to the next.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    symbols: Symbols,
    text: LabelText,
}

/// Identifies the series of one request.
#[derive(Debug)]
pub(super) struct Identifier<'r, 'b> {
    protocol: Protocol,
    body: &'b [u8],
    scratch: &'r mut Scratch,
    hasher: TextHasher<'r>,
    last: LastLabels<'b>,
}

impl<'r, 'b> Identifier<'r, 'b> {
    /// Begins a request. Its symbols, its written-out labels and the values that aliases put in may
    /// each take `bytes_max` bytes.
    pub fn open(
        protocol: Protocol,
        body: &'b [u8],
        (hasher, aliases): (&'r SeriesHasher, &'r [Alias]),
        scratch: &'r mut Scratch,
        bytes_max: usize,
    ) -> Result<Identifier<'r, 'b>, BodyError> {
        if protocol == Protocol::V2 {
            scratch.symbols.read(body, bytes_max)?;
            scratch.text.begin(bytes_max);
        }
        let hasher = TextHasher {
            hasher,
            aliases,
            has_name_alias: aliases.iter().any(|alias| *alias.name == *NAME),
            aliased: Vec::new(),
            alias_bytes_left: bytes_max,
            last_target: LastTarget { labels: Vec::new(), instance_bytes: 0, id: TargetId::NONE },
        };
        let last = LastLabels { bytes: &[], name_reference: 0, hash: 0, target: TargetId::NONE };
        Ok(Identifier { protocol, body, scratch, hasher, last })
    }

    /// Splits a series behind its leading labels.
    #[inline]
    pub fn split(&self, series: &'b [u8]) -> LeadingLabels<'b> {
        if self.protocol == Protocol::V2 {
            let mut fields = Fields::of(series);
            let (labels, rest) = match fields.next() {
                Some(Ok((SERIES_LABELS, FieldValue::Bytes(labels)))) => (labels, fields.rest()),
                _ => (&[][..], series),
            };
            return LeadingLabels { labels: Some(labels), rest, cached_behind: None };
        }
        if !self.last.bytes.is_empty()
            && let Some(name_bytes) = name_label(series)
            && let Some(behind_name) = series.get(name_bytes..)
            && let Some(rest) = behind_name.strip_prefix(self.last.bytes)
            && rest.first() != Some(&TAG_LABEL)
        {
            let labels = series.get(..series.len() - rest.len());
            return LeadingLabels { labels, rest, cached_behind: Some(name_bytes) };
        }
        let length = canonical_labels(series);
        let (labels, rest) = series.split_at(length.unwrap_or(0));
        LeadingLabels { labels: length.map(|_| labels), rest, cached_behind: None }
    }

    /// Identifies the series that was split last.
    #[inline]
    pub fn identify(
        &mut self,
        series: &'b [u8],
        front: LeadingLabels<'b>,
    ) -> Result<Identity, BodyError> {
        match (self.protocol, front.labels, front.cached_behind) {
            (_, None, _) => self.identify_unsorted(series),
            (Protocol::V1, Some(text), Some(name_bytes)) => Ok(self.cached(&text[..name_bytes])),
            (Protocol::V1, Some(text), None) => self.identify_text(text),
            (Protocol::V2, Some(references), _) => self.identify_references(series, references),
        }
    }

    /// Collects the real labels of a series, in the order of the body.
    pub fn labels(&self, series: &'b [u8]) -> Result<Vec<Label<'b>>, BodyError> {
        label_pairs(self.protocol, series, self.body, &self.scratch.symbols)
    }

    /// Identifies a series that has a short name label and the cached labels behind it.
    #[inline]
    fn cached(&self, name: &[u8]) -> Identity {
        Identity {
            series: self.hasher.hasher.id_of(name, self.last.hash),
            target: self.last.target,
            role: Role::of(name.get(NAME_VALUE_AT..).unwrap_or_default()),
        }
    }

    #[inline]
    fn identify_text(&mut self, text: &'b [u8]) -> Result<Identity, BodyError> {
        let Some((name, bytes)) = self.hasher.split_name(text) else {
            return self.hasher.identify(text);
        };
        let (hash, target) = self.hasher.hash_behind_name(bytes)?;
        self.last = LastLabels { bytes, name_reference: 0, hash, target };
        Ok(self.cached(name))
    }

    #[inline]
    fn identify_references(
        &mut self,
        series: &'b [u8],
        references: &'b [u8],
    ) -> Result<Identity, BodyError> {
        let mut bytes = references;
        let name_reference = take_reference(&mut bytes).unwrap_or_default();
        let has_value = take_reference(&mut bytes).is_ok();
        let is_cached = has_value
            && !bytes.is_empty()
            && self.last.name_reference == name_reference
            && self.last.bytes == bytes;
        let Scratch { symbols, text } = &mut *self.scratch;
        if is_cached {
            let first = &references[..references.len() - bytes.len()];
            let length = text.write_sorted(first, self.body, symbols)?.unwrap_or(0);
            if name_label(text.written(length)).is_some() {
                return Ok(self.cached(self.scratch.text.written(length)));
            }
        }
        let Some(length) = text.write_sorted(references, self.body, symbols)? else {
            return self.identify_unsorted(series);
        };
        let text = self.scratch.text.written(length);
        let Some((name, behind)) = self.hasher.split_name(text) else {
            return self.hasher.identify(text);
        };
        let (hash, target) = self.hasher.hash_behind_name(behind)?;
        self.last = LastLabels { bytes, name_reference, hash, target };
        Ok(self.cached(name))
    }

    #[cold]
    fn identify_unsorted(&mut self, series: &'b [u8]) -> Result<Identity, BodyError> {
        let labels = self.labels(series)?;
        if self.protocol == Protocol::V2 {
            self.scratch.text.spend(text_bytes(&labels))?;
        }
        self.hasher.identify_pairs(labels)
    }
}

/// Hashes canonical text after applying the aliases.
#[derive(Debug)]
struct TextHasher<'r> {
    hasher: &'r SeriesHasher,
    aliases: &'r [Alias],
    /// An alias renames metrics, so the name can't be hashed apart from the other labels.
    has_name_alias: bool,
    /// The current text with the aliases applied.
    aliased: Vec<u8>,
    /// Bounds the time for a body of tiny series whose alias has a huge value.
    alias_bytes_left: usize,
    last_target: LastTarget,
}

impl<'r> TextHasher<'r> {
    /// Splits a text behind its name label, if the rest may be cached.
    #[inline]
    fn split_name<'t>(&self, text: &'t [u8]) -> Option<(&'t [u8], &'t [u8])> {
        text.split_at_checked(name_label(text).filter(|_| !self.has_name_alias)?)
    }

    #[inline]
    fn hash_behind_name(&mut self, text: &[u8]) -> Result<(u128, TargetId), BodyError> {
        let text = if self.apply_aliases(text)? { &self.aliased } else { text };
        Ok((self.hasher.hash(text), self.last_target.find(text, self.hasher)))
    }

    /// Identifies a series by its whole text, without the cache.
    fn identify(&mut self, text: &[u8]) -> Result<Identity, BodyError> {
        let text = if self.apply_aliases(text)? { &self.aliased } else { text };
        Ok(identity_of(text, self.hasher, &mut self.last_target))
    }

    /// Applies the aliases before sorting, because labels with equal names are sorted by value.
    fn identify_pairs(&mut self, labels: Vec<Label<'_>>) -> Result<Identity, BodyError> {
        let mut aliased = Vec::with_capacity(labels.len());
        for (name, value) in labels {
            match self.replacement((name, value)) {
                None => aliased.push((name, value)),
                Some([]) => {}
                Some(to) => {
                    spend(&mut self.alias_bytes_left, to)?;
                    aliased.push((name, to));
                }
            }
        }
        aliased.sort_unstable();
        self.aliased.clear();
        for (name, value) in aliased {
            put_label(&mut self.aliased, name, value);
        }
        Ok(identity_of(&self.aliased, self.hasher, &mut self.last_target))
    }

    /// Writes the text with the aliases applied to `self.aliased`. Returns false if none matches.
    #[inline]
    fn apply_aliases(&mut self, text: &[u8]) -> Result<bool, BodyError> {
        if self.aliases.is_empty() {
            return Ok(false);
        }
        self.aliased.clear();
        let (mut copied, mut at) = (0, 0);
        for (label, field) in canonical_pairs(text) {
            if let Some(to) = self.replacement(label) {
                spend(&mut self.alias_bytes_left, to)?;
                self.aliased.extend_from_slice(&text[copied..at]);
                if !to.is_empty() {
                    put_label(&mut self.aliased, label.0, to);
                }
                copied = at + field.len();
            }
            at += field.len();
        }
        if copied > 0 {
            self.aliased.extend_from_slice(&text[copied..]);
        }
        Ok(copied > 0)
    }

    #[inline]
    fn replacement(&self, (name, value): Label<'_>) -> Option<&'r [u8]> {
        let alias = self.aliases.iter().find(|it| *it.name == *name && *it.from == *value)?;
        Some(&alias.to)
    }
}

fn spend(bytes_left: &mut usize, value: &[u8]) -> Result<(), BodyError> {
    *bytes_left = bytes_left.checked_sub(value.len()).ok_or(BodyError::LabelsTooLong)?;
    Ok(())
}

fn identity_of(text: &[u8], hasher: &SeriesHasher, last_target: &mut LastTarget) -> Identity {
    let name = canonical_pairs(text).find(|((name, _), _)| *name == NAME);
    Identity {
        series: hasher.id(text),
        target: last_target.find(text, hasher),
        role: name.map_or(Role::Plain, |((_, metric), _)| Role::of(metric)),
    }
}

/// The target of the last series. A scrape's series come in a row, so it rarely changes.
#[derive(Debug)]
struct LastTarget {
    /// The labels `instance` and `job` as canonical text.
    labels: Vec<u8>,
    instance_bytes: usize,
    id: TargetId,
}

impl LastTarget {
    #[inline]
    fn find(&mut self, text: &[u8], hasher: &SeriesHasher) -> TargetId {
        let mut instance = None;
        for (label, field) in canonical_pairs(text) {
            match (label, instance) {
                ((b"instance", [_, ..]), None) => instance = Some(field),
                ((b"job", [_, ..]), Some(instance)) => return self.id_of(instance, field, hasher),
                _ => {}
            }
        }
        TargetId::NONE
    }

    #[inline]
    fn id_of(&mut self, instance: &[u8], job: &[u8], hasher: &SeriesHasher) -> TargetId {
        if self.labels.split_at(self.instance_bytes) != (instance, job) {
            self.labels.clear();
            self.labels.extend_from_slice(instance);
            self.labels.extend_from_slice(job);
            self.instance_bytes = instance.len();
            // Zero is taken by `TargetId::NONE`.
            self.id = TargetId((hasher.hash(&self.labels) as u64).max(1));
        }
        self.id
    }
}
