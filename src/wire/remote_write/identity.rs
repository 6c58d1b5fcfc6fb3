//! The identity, target and role of each series in a request, and its replica labels.
//!
//! All follow from the [hashes](super::series) of its labels, in one walk. Labels that the series before it had
//! [too](super::common_labels) are only compared. Labels that no sender writes in that way lead to the same
//! result through the general parser.

use std::ops::Range;

use super::canonical::{TAG_LABEL, TAG_NAME, TAG_VALUE};
use super::common_labels::CommonLabels;
use super::edits::Edit;
use super::error::BodyError;
use super::label_sum::{LabelSum, Role};
use super::labels::{Label, SERIES_LABELS, SYMBOLS_KEPT_MAX, Symbols};
use super::labels::{label_pairs, pair, take_reference};
use super::protobuf::{FieldValue, Fields};
use super::protocol::Protocol;
use super::replica_labels::ReplicaLabels;
use super::series::{SeriesHasher, TextHash};

/// Memory for a symbol of version 2: its place, and its hash.
pub const SYMBOL_BYTES: usize = 8 + size_of::<TextHash>();

const METRIC: &str = "__name__";

/// Bounds the time for a request whose series all have labels of other names.
const OWN_NAMES_MAX: usize = 128;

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

/// A label as senders write it.
struct UsualLabel {
    /// The hashes of its name and its value.
    hashes: [TextHash; 2],
    value: Range<usize>,
    behind: usize,
}

/// Memory that an [`Identifier`] reuses from one request to the next.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    symbols: Symbols,
    hashes: Vec<TextHash>,
    common: CommonLabels,
}

/// Identifies the series of one request. Places are those in its message.
#[derive(Debug)]
pub(super) struct Identifier<'r, 'b> {
    protocol: Protocol,
    body: &'b [u8],
    scratch: &'r mut Scratch,
    hasher: &'r SeriesHasher,
    /// Hashes of the names with a meaning, some of them [short](TextHash::short).
    metric: TextHash,
    instance: u64,
    job: u64,
    /// One of 64 bits for each name that is a replica label, or has an alias.
    marked: u64,
    replica_names: Vec<TextHash>,
    /// The name and the value of each alias, with its replacement.
    aliases: Vec<([TextHash; 2], &'r [u8], TextHash)>,
    /// Names of labels that have differed between the series of one target.
    own_names: Vec<u64>,
    /// The edits that take the replica labels out. `None`: the references of a series are not in one piece.
    pub edits: Option<Vec<Edit>>,
}

impl<'r, 'b> Identifier<'r, 'b> {
    /// Begins a request, whose symbols may take `bytes_max` bytes.
    pub fn open(
        (protocol, body): (Protocol, &'b [u8]),
        hasher: &'r SeriesHasher,
        (aliases, replica_labels): (&'r [Alias], &ReplicaLabels),
        scratch: &'r mut Scratch,
        bytes_max: usize,
    ) -> Result<Identifier<'r, 'b>, BodyError> {
        if protocol == Protocol::V2 {
            let Scratch { symbols, hashes, .. } = scratch;
            symbols.read(body, bytes_max / SYMBOL_BYTES * 8)?;
            hashes.clear();
            hashes.shrink_to(SYMBOLS_KEPT_MAX);
            hashes.extend(symbols.iter(body).map(|it| hasher.front(it.text, it.length)));
        }
        scratch.common.clear();
        let replica_names: Vec<_> = replica_labels.names().map(|it| hasher.text(it)).collect();
        let alias = |Alias { name, from, to }: &'r Alias| {
            ([hasher.text(name), hasher.text(from)], &**to, hasher.text(to))
        };
        let aliases: Vec<_> = aliases.iter().map(alias).collect();
        let marked = replica_names.iter().chain(aliases.iter().map(|([name, _], ..)| name));
        let [metric, instance, job] =
            [METRIC, "instance", "job"].map(|name| hasher.text(name.as_bytes()));
        Ok(Identifier {
            protocol,
            body,
            scratch,
            hasher,
            metric,
            instance: instance.short(),
            job: job.short(),
            marked: marked.fold(0, |bits, name| bits | bit_of(*name)),
            replica_names,
            aliases,
            own_names: Vec::new(),
            edits: Some(Vec::new()),
        })
    }

    /// Adds the labels from `at` on, as long as they are written as senders do. Returns the place behind them.
    #[inline(always)]
    pub fn add_usual(&mut self, sum: &mut LabelSum, at: usize, end: usize) -> usize {
        if self.protocol == Protocol::V1 {
            return self.add_run(sum, at..end, Protocol::V1);
        }
        let mut fields = Fields::of(&self.body[at..end]);
        let Some(Ok((_, FieldValue::Bytes(references)))) =
            fields.next().filter(|_| self.body[at] == TAG_LABEL)
        else {
            return at;
        };
        let (behind, first_edit) = (end - fields.rest().len(), self.edit_count());
        let from = behind - references.len();
        if self.add_run(sum, from..behind, Protocol::V2) < behind {
            // The general parser reads all references again, and tells what is wrong with them.
            return at;
        }
        self.shorten(first_edit, at + 1..from, references.len());
        behind
    }

    /// Adds labels as long as they are usual ones, and returns the place behind them.
    #[inline(always)]
    fn add_run(
        &mut self,
        sum: &mut LabelSum,
        Range { start, end }: Range<usize>,
        protocol: Protocol,
    ) -> usize {
        let (mut at, mut matched) = (start, 0);
        while let Some(UsualLabel { hashes, value, behind }) = self.usual(protocol, at, end) {
            if !self.add(sum, hashes, !value.is_empty(), || &self.body[value]) {
                self.cut(at, behind);
            }
            let (common, edits) = (&self.scratch.common, &mut self.edits);
            let labels = common.matching(matched, &self.body[behind..], end - behind);
            (at, matched) = (behind, labels.end);
            if !labels.is_empty() {
                at += common.add(labels, sum, |it| {
                    edits
                        .iter_mut()
                        .for_each(|all| all.push(Edit::cut(behind + it.start..behind + it.end)));
                });
            }
        }
        if matched < self.scratch.common.len().max(1) {
            self.learn(sum, start..at);
        }
        at
    }

    /// Makes these labels of a series the common ones, but for those that are known to be its own.
    #[cold]
    fn learn(&mut self, sum: &LabelSum, Range { start, end }: Range<usize>) {
        let mut common = std::mem::take(&mut self.scratch.common);
        let text = &self.body[start..end];
        if common.sum().identity().target == sum.identity().target {
            let lacked =
                common.iter().filter(|(_, label)| memchr::memmem::find(text, label).is_none());
            self.own_names.extend(lacked.map(|(name, _)| name));
            self.own_names.truncate(OWN_NAMES_MAX);
        }
        common.clear();
        // The first label is always read, and is the name as a rule.
        let mut at = self.usual(self.protocol, start, end).map_or(end, |first| first.behind);
        while let Some(UsualLabel { hashes: hashes @ [name, _], value, behind }) =
            self.usual(self.protocol, at, end)
        {
            if name != self.metric && !self.own_names.contains(&name.short()) {
                let mut one = LabelSum::EMPTY;
                let is_replica = !self.add(&mut one, hashes, !value.is_empty(), || &[]);
                common.push(&self.body[at..behind], name.short(), one, is_replica);
            }
            at = behind;
        }
        self.scratch.common = common;
    }

    /// The protocol is given so that each loop is compiled for one.
    #[inline(always)]
    fn usual(&self, protocol: Protocol, at: usize, end: usize) -> Option<UsualLabel> {
        match protocol {
            Protocol::V1 => self.usual_pair(at, end),
            Protocol::V2 => self.usual_references(at, end),
        }
    }

    #[inline(always)]
    fn usual_pair(&self, at: usize, end: usize) -> Option<UsualLabel> {
        // Texts are hashed with the bytes behind them, which may be of the next series.
        let [TAG_LABEL, both @ ..0x80, TAG_NAME, name_bytes, name @ ..] = self.body.get(at..)?
        else {
            return (self.body.get(at) == Some(&TAG_LABEL)).then(|| self.long_pair(at, end))?;
        };
        let (both, name_bytes) = (usize::from(*both), usize::from(*name_bytes));
        let [TAG_VALUE, value_bytes, value @ ..] = name.get(name_bytes..)? else { return None };
        let (value_bytes, behind) = (usize::from(*value_bytes), at + 2 + both);
        // If the sum is below 128, so is each length, and each took one byte.
        if both != name_bytes + value_bytes + 4 || behind > end {
            return None;
        }
        let is_metric = name_bytes == METRIC.len() && name.starts_with(METRIC.as_bytes());
        let name = if is_metric { self.metric } else { self.hasher.front(name, name_bytes) };
        let hashes = [name, self.hasher.front(value, value_bytes)];
        Some(UsualLabel { hashes, value: behind - value_bytes..behind, behind })
    }

    /// Reads a label of 128 bytes or more, as cAdvisor has them.
    #[cold]
    fn long_pair(&self, at: usize, end: usize) -> Option<UsualLabel> {
        let mut fields = Fields::of(self.body.get(at..end)?);
        let label = fields.next()?.ok()?.1.bytes().ok()?;
        let ((name, value), behind) = (pair(label).ok()?, end - fields.rest().len());
        let hashes = [name, value].map(|text| self.hasher.text(text));
        label.ends_with(value).then_some(UsualLabel {
            hashes,
            value: behind - value.len()..behind,
            behind,
        })
    }

    #[inline(always)]
    fn usual_references(&self, at: usize, end: usize) -> Option<UsualLabel> {
        let (mut references, Scratch { symbols, hashes, .. }) =
            (&self.body[at..end], &*self.scratch);
        references.first()?;
        let name = take_reference(&mut references).ok()? as usize;
        let value = take_reference(&mut references).ok()? as usize;
        let hashes = [*hashes.get(name)?, *hashes.get(value)?];
        Some(UsualLabel { hashes, value: symbols.place(value)?, behind: end - references.len() })
    }

    /// Adds a label that lies from `from` to `to`, of version 1, however it is written.
    #[cold]
    pub fn add_field(
        &mut self,
        sum: &mut LabelSum,
        (field, from, to): (FieldValue<'b>, usize, usize),
    ) -> Result<(), BodyError> {
        if !self.add_pair(sum, pair(field.bytes()?)?) {
            self.cut(from, to);
        }
        Ok(())
    }

    /// Reads all labels of a series of version 2 whose references are not in one piece at its front.
    #[cold]
    pub fn sum_of(&mut self, series: &'b [u8]) -> Result<LabelSum, BodyError> {
        let (body, Scratch { symbols, hashes, .. }) = (self.body, &*self.scratch);
        let (mut sum, mut name, mut has_replica) = (LabelSum::EMPTY, None, false);
        let mut on_reference = |number: u64| {
            let (text, hash) = (symbols.symbol(body, number)?.bytes(), hashes[number as usize]);
            match name.take() {
                None => name = Some(hash),
                Some(name) if self.add(&mut sum, [name, hash], !text.is_empty(), || text) => {}
                Some(_) => has_replica = true,
            }
            Ok::<(), BodyError>(())
        };
        for field in Fields::of(series) {
            match field? {
                (SERIES_LABELS, FieldValue::Varint(number)) => on_reference(number)?,
                (SERIES_LABELS, packed) => {
                    let mut references = packed.bytes()?;
                    while !references.is_empty() {
                        on_reference(take_reference(&mut references)?)?;
                    }
                }
                _ => {}
            }
        }
        self.edits.take_if(|_| has_replica);
        name.map_or(Ok(sum), |_| Err(BodyError::OddReferences))
    }

    fn add_pair(&self, sum: &mut LabelSum, (name, value): Label<'b>) -> bool {
        self.add(sum, [name, value].map(|it| self.hasher.text(it)), !value.is_empty(), || value)
    }

    /// Returns false for a replica label.
    #[inline(always)]
    fn add<'t>(
        &self,
        sum: &mut LabelSum,
        [name, mut value]: [TextHash; 2],
        has_value: bool,
        text: impl FnOnce() -> &'t [u8],
    ) -> bool {
        let mut replaced = None;
        if self.marked & bit_of(name) != 0 {
            if self.replica_names.contains(&name) {
                sum.replica = sum.replica.wrapping_add(short(name.with(value)));
                return false;
            }
            match self.aliases.iter().find(|(label, ..)| *label == [name, value]) {
                Some((_, [], _)) => return true,
                Some((_, to, hash)) => (replaced, value) = (Some(*to), *hash),
                None => {}
            }
        }
        let label = name.with(value);
        sum.series = sum.series.wrapping_add(label);
        if name.short() == self.instance && has_value {
            sum.instance = sum.instance.wrapping_add(short(label));
        } else if name.short() == self.job && has_value {
            sum.job = sum.job.wrapping_add(short(label));
        } else if name == self.metric {
            sum.role = sum.role.max(replaced.map_or_else(|| Role::of(text()), Role::of));
        }
        true
    }

    #[inline(always)]
    fn cut(&mut self, from: usize, to: usize) {
        if let Some(edits) = &mut self.edits {
            edits.push(Edit::cut(from..to));
        }
    }

    #[inline(always)]
    pub fn edit_count(&self) -> usize {
        self.edits.as_ref().map_or(0, Vec::len)
    }

    /// Gives a field a new length, which stands at `place`, if the edits from `first` on have made it shorter.
    #[inline(always)]
    pub fn shorten(&mut self, first: usize, place: Range<usize>, length: usize) {
        if let Some(edits) = self.edits.as_mut().filter(|edits| edits.len() > first) {
            let saved: usize = edits[first..].iter().map(Edit::bytes_saved).sum();
            edits.push(Edit::length(place, length - saved));
            (first + 1..edits.len()).rev().for_each(|at| edits.swap(at - 1, at));
        }
    }

    /// Collects the real labels of a series with its replica labels, in the order of the body.
    pub fn labels(&self, series: &'b [u8]) -> Result<Vec<Label<'b>>, BodyError> {
        label_pairs(self.protocol, series, self.body, &self.scratch.symbols)
    }
}

#[inline(always)]
fn bit_of(name: TextHash) -> u64 {
    1 << (name.short() % 64)
}

/// The middle bits of a product are its most even ones.
#[inline(always)]
fn short(label: u128) -> u64 {
    (label >> 32) as u64
}
