//! The identity, target and role of each series in a request, and its replica labels.
//!
//! All are derived from the [hashes](super::series) of the labels, in one pass, which is skipped
//! for series in the [cache](super::label_cache). A fast path handles labels in the encoding that
//! real senders use. The general parser gives the same result for any other encoding.

use std::ops::Range;

use super::edits::Edit;
use super::error::BodyError;
use super::label_cache::{
    Cached, KnownPairs, LabelCache, LabelSetKey, LabelSetKeys, PREFETCHED_MAX,
};
use super::labels::{
    Label, SERIES_LABELS, SYMBOLS_KEPT_MAX, Symbols, TAG_LABEL, TAG_NAME, TAG_VALUE,
    each_reference_pair, label_pairs, pair, take_reference,
};
use super::points::guess_label_bytes;
use super::protobuf::{FieldValue, Fields};
use super::protocol::Protocol;
use super::replica_labels::ReplicaLabels;
use super::series::{Identity, LabelSum, Role, SeriesHasher, TextHash, is_loopback, short};

/// Memory needed for each symbol of a version 2 request: its position and its hash.
pub const SYMBOL_BYTES: usize = 8 + size_of::<TextHash>();

/// The label that holds the metric name.
const METRIC: &str = "__name__";

/// Bytes of protobuf tag and length prefix before a series of typical size.
const SERIES_HEAD_BYTES_MAX: usize = 3;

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

/// A label in the usual encoding, which the fast path reads.
struct FastPathLabel {
    /// The hashes of its name and its value.
    hashes: [TextHash; 2],
    value: Range<usize>,
    end_offset: usize,
}

/// The result of reading a series' labels.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identified {
    pub identity: Identity,
    /// Sum of the hashes of the replica labels.
    pub replica: u64,
}

/// Whether a series has been looked up in the cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lookup {
    Due,
    Missed,
}

/// Memory that an [`Identifier`] reuses from one request to the next.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    symbols: Symbols,
    /// The hash of each symbol of a version 2 request.
    hashes: Vec<TextHash>,
    pairs: KnownPairs,
}

/// Identifies the series of one request. All offsets refer to its decoded message.
pub(super) struct Identifier<'r, 'b> {
    protocol: Protocol,
    body: &'b [u8],
    scratch: &'r mut Scratch,
    hasher: &'r SeriesHasher,
    /// Hashes of the label names `__name__`, `instance` and `job`, the last two
    /// [short](TextHash::short).
    metric: TextHash,
    instance: u64,
    job: u64,
    /// Bit filter of the label names that are replica labels or have an alias.
    marked: u64,
    /// Hashes of the names in `--replica-labels`.
    replica_names: Vec<TextHash>,
    /// The name and the value of each alias, with its replacement.
    aliases: Vec<([TextHash; 2], &'r [u8], TextHash)>,
    cache: Option<&'r mut dyn LabelCache>,
    keys: LabelSetKeys<'r, 'b>,
    /// Sum of the hashes of the replica labels that the cache keys expect.
    expected_replica: u64,
    /// The end offset of the last series that the cache failed to guess.
    missed_end: usize,
    /// The next series, the first one last, if they have been looked up together.
    ahead: Vec<(LabelSetKey, Option<Cached>)>,
    /// The key of the last series that the cache lacked.
    missed_key: Option<LabelSetKey>,
    /// The edits that remove the replica labels. `None` if a series has them in references that are
    /// not one packed field.
    pub edits: Option<Vec<Edit>>,
}

impl<'r, 'b> Identifier<'r, 'b> {
    /// Begins a request, whose symbols may take `bytes_max` bytes.
    pub fn open(
        (protocol, body): (Protocol, &'b [u8]),
        (hasher, cache): (&'r SeriesHasher, Option<&'r mut dyn LabelCache>),
        (aliases, replica_labels): (&'r [Alias], &ReplicaLabels),
        scratch: &'r mut Scratch,
        (series_expected, bytes_max): (usize, usize),
    ) -> Result<Identifier<'r, 'b>, BodyError> {
        if protocol == Protocol::V2 {
            let Scratch { symbols, hashes, .. } = scratch;
            symbols.read(body, bytes_max / SYMBOL_BYTES * 8)?;
            hashes.clear();
            hashes.shrink_to(SYMBOLS_KEPT_MAX);
            hashes.extend(symbols.iter(body).map(|it| hasher.text_prefix(it.text, it.length)));
            scratch.pairs.clear();
        }
        let replica_names: Vec<_> = replica_labels.names().map(|it| hasher.text(it)).collect();
        let alias = |Alias { name, from, to }: &'r Alias| {
            ([hasher.text(name), hasher.text(from)], &**to, hasher.text(to))
        };
        let aliases: Vec<_> = aliases.iter().map(alias).collect();
        let marked = replica_names.iter().chain(aliases.iter().map(|([name, _], ..)| name));
        let [metric, instance, job] =
            [METRIC, "instance", "job"].map(|name| hasher.text(name.as_bytes()));
        let alias_texts = aliases.iter().flat_map(|([name, from], _, to)| [*name, *from, *to]);
        let count = hasher.text(&replica_names.len().to_le_bytes());
        let settings = replica_names.iter().copied().chain(alias_texts).fold(count, TextHash::then);
        // Each series needs one edit to cut the label, one to fix the series' length, and in
        // version 2 one to fix the length of its references.
        let edits_of_series = 2 + usize::from(protocol == Protocol::V2);
        let edits_expected = series_expected * edits_of_series * replica_names.len().min(1);
        Ok(Identifier {
            protocol,
            body,
            scratch,
            hasher,
            metric,
            instance: instance.short(),
            job: job.short(),
            marked: marked.fold(0, |bits, name| bits | name_filter_bit(*name)),
            replica_names,
            aliases,
            cache: cache.filter(|_| protocol == Protocol::V1),
            keys: LabelSetKeys::new(body, hasher, settings),
            expected_replica: 0,
            missed_end: 0,
            ahead: Vec::new(),
            missed_key: None,
            edits: Some(Vec::with_capacity(edits_expected)),
        })
    }

    pub fn has_cache(&self) -> bool {
        self.cache.is_some()
    }

    /// Reads the leading labels of a series, as long as they have the usual encoding. Also returns
    /// the offset after them.
    #[inline(always)]
    pub fn identify(&mut self, series: Range<usize>, lookup: Lookup) -> (Identified, usize) {
        if self.cache.is_none() {
            return self.parse(series);
        }
        let labels_end = series.start + guess_label_bytes(&self.body[series.clone()]);
        if lookup == Lookup::Due
            && let Some(cached) = self.look_up(series.clone(), labels_end)
        {
            self.edits.iter_mut().for_each(|it| self.keys.push_cuts(series.start, &cached, it));
            return (
                Identified { identity: cached.identity, replica: self.expected_replica },
                labels_end,
            );
        }
        self.parse_and_add(series, labels_end)
    }

    /// Identifies a series by the cache alone, and records all its edits. `length` is the place of its
    /// length prefix. After `None`, the series needs [`Identifier::identify`] with [`Lookup::Missed`].
    #[inline(always)]
    pub fn identify_cached(
        &mut self,
        (length, series): (Range<usize>, Range<usize>),
        labels_end: usize,
    ) -> Option<Identified> {
        let cached = self.look_up(series.clone(), labels_end)?;
        if let (Some(edits), cut_bytes @ 1..) = (&mut self.edits, self.keys.cut_bytes()) {
            edits.push(Edit::length(length, series.len() - cut_bytes));
            self.keys.push_cuts(series.start, &cached, edits);
        }
        Some(Identified { identity: cached.identity, replica: self.expected_replica })
    }

    /// Must be called once for each series, in their order.
    #[inline(always)]
    fn look_up(&mut self, series: Range<usize>, labels_end: usize) -> Option<Cached> {
        let (key, found) = match self.ahead.pop() {
            Some(ahead) => {
                self.missed_end = if ahead.1.is_some() { series.end } else { self.missed_end };
                ahead
            }
            None => {
                self.missed_key = None;
                let key = self.keys.key(series.start..labels_end)?;
                (key, self.cache.as_mut()?.guess(key))
            }
        };
        found.or_else(|| self.find(series, key))
    }

    /// Looks a series up in the whole cache, after its guess has failed.
    #[inline(never)]
    fn find(&mut self, series: Range<usize>, key: LabelSetKey) -> Option<Cached> {
        let found = self.cache.as_mut()?.find(key);
        self.missed_key = Some(key);
        // One wrong guess usually means that the next target begins. Two in a row mean new series,
        // or a sender that has resharded, so look the following ones up together.
        let follows_miss = series.start - self.missed_end <= SERIES_HEAD_BYTES_MAX;
        self.missed_end = series.end;
        if follows_miss && self.ahead.is_empty() {
            self.look_ahead(series.end);
        }
        found
    }

    /// Parses a series that the cache has lacked, and adds it.
    #[inline(never)]
    fn parse_and_add(&mut self, series: Range<usize>, labels_end: usize) -> (Identified, usize) {
        let first_edit = self.edit_count();
        let parsed @ (Identified { identity, replica }, end_offset) = self.parse(series.clone());
        let edits = self.edits.as_ref().map_or(&[][..], |it| &it[first_edit..]);
        let Some(was_expected) = self.keys.expect(edits) else { return parsed };
        self.expected_replica = replica;
        let mut key = self.missed_key.take();
        if !was_expected {
            self.ahead.clear();
            key = self.keys.key(series.start..labels_end);
        }
        if let Some((key, cache)) = key.zip(self.cache.as_mut())
            && end_offset == labels_end
            && (was_expected || cache.find(key).is_none())
        {
            // Labels that have a key are shorter than 8 KiB.
            let offset = |edit: &Edit| (edit.place().start - series.start) as u16;
            let first_cut = edits.first().map_or(0, offset);
            let cut_distance = edits.get(1).map_or(0, |it| offset(it) - first_cut);
            cache.add(key, Cached { identity, first_cut, cut_distance });
        }
        parsed
    }

    /// Looks up the next series, starting at offset `from`.
    fn look_ahead(&mut self, from: usize) {
        let Some(cache) = &mut self.cache else { return };
        let (mut keys, mut fields, mut count) =
            ([LabelSetKey::default(); PREFETCHED_MAX], Fields::of(&self.body[from..]), 0);
        while count < PREFETCHED_MAX
            && let Some(Ok((number, FieldValue::Bytes(series)))) = fields.next()
            && number == self.protocol.series_field()
            && let start = self.body.len() - fields.rest().len() - series.len()
            && let Some(key) = self.keys.key(start..start + guess_label_bytes(series))
        {
            (keys[count], count) = (key, count + 1);
        }
        self.ahead.extend(keys.into_iter().zip(cache.find_most(&keys)).take(count).rev());
    }

    #[inline(always)]
    fn parse(&mut self, Range { start, end }: Range<usize>) -> (Identified, usize) {
        let mut sum = LabelSum::EMPTY;
        let end_offset = match self.protocol {
            Protocol::V1 => self.add_fast_path_labels(&mut sum, start..end),
            Protocol::V2 => self.add_references(&mut sum, start, end),
        };
        (Identified::of(&sum), end_offset)
    }

    /// Adds the labels of a version 2 series to `sum`, and returns the offset after them. Returns
    /// `at` if they are not in the usual encoding.
    #[inline(always)]
    fn add_references(&mut self, sum: &mut LabelSum, at: usize, end: usize) -> usize {
        let mut fields = Fields::of(&self.body[at..end]);
        let Some(Ok((_, FieldValue::Bytes(references)))) =
            fields.next().filter(|_| self.body[at] == TAG_LABEL)
        else {
            return at;
        };
        let (end_offset, first_edit) = (end - fields.rest().len(), self.edit_count());
        let from = end_offset - references.len();
        if self.add_pairs(sum, from..end_offset) < end_offset {
            // The general parser reads all references again, and reports the error.
            return at;
        }
        self.shorten(first_edit, at + 1..from, references.len());
        end_offset
    }

    /// Like [`Identifier::add_fast_path_labels`] for version 2. Each pair of references is read once a request.
    #[inline(always)]
    fn add_pairs(
        &mut self,
        sum: &mut LabelSum,
        Range { start: mut at, end }: Range<usize>,
    ) -> usize {
        loop {
            let missed;
            (at, missed) = self.scratch.pairs.add_known(sum, self.body, at..end, &mut self.edits);
            let Some(FastPathLabel { hashes, value, end_offset }) = self.usual_references(at, end)
            else {
                return at;
            };
            let mut one = LabelSum::EMPTY;
            let is_replica = !self.add(&mut one, hashes, !value.is_empty(), || &self.body[value]);
            if is_replica {
                self.cut(at, end_offset);
            }
            sum.add(&one);
            missed.into_iter().for_each(|pair| self.scratch.pairs.insert(pair, one, is_replica));
            at = end_offset;
        }
    }

    /// Adds version 1 labels to `sum` while they have the usual encoding, and returns the offset
    /// after them.
    #[inline(always)]
    fn add_fast_path_labels(
        &mut self,
        sum: &mut LabelSum,
        Range { start: mut at, end }: Range<usize>,
    ) -> usize {
        while let Some(FastPathLabel { hashes, value, end_offset }) = self.usual_pair(at, end) {
            if !self.add(sum, hashes, !value.is_empty(), || &self.body[value]) {
                self.cut(at, end_offset);
            }
            at = end_offset;
        }
        at
    }

    /// Reads the version 1 label at offset `at`. Returns `None` if no label in the usual encoding
    /// is there.
    #[inline(always)]
    fn usual_pair(&self, at: usize, end: usize) -> Option<FastPathLabel> {
        // The slices extend past each string, possibly into the next series, so that hashing can
        // use fixed-size loads.
        let [TAG_LABEL, both @ ..0x80, TAG_NAME, name_bytes, name @ ..] = self.body.get(at..)?
        else {
            return (self.body.get(at) == Some(&TAG_LABEL)).then(|| self.long_pair(at, end))?;
        };
        let (both, name_bytes) = (usize::from(*both), usize::from(*name_bytes));
        let [TAG_VALUE, value_bytes, value @ ..] = name.get(name_bytes..)? else { return None };
        let (value_bytes, end_offset) = (usize::from(*value_bytes), at + 2 + both);
        // If the sum is below 128, so is each length, and each took one byte.
        if both != name_bytes + value_bytes + 4 || end_offset > end {
            return None;
        }
        let is_metric = name_bytes == METRIC.len() && name.starts_with(METRIC.as_bytes());
        let name = if is_metric { self.metric } else { self.hasher.text_prefix(name, name_bytes) };
        let hashes = [name, self.hasher.text_prefix(value, value_bytes)];
        Some(FastPathLabel { hashes, value: end_offset - value_bytes..end_offset, end_offset })
    }

    /// Reads a label of 128 bytes or more, as cAdvisor has them.
    #[cold]
    fn long_pair(&self, at: usize, end: usize) -> Option<FastPathLabel> {
        let mut fields = Fields::of(self.body.get(at..end)?);
        let label = fields.next()?.ok()?.1.bytes().ok()?;
        let ((name, value), end_offset) = (pair(label).ok()?, end - fields.rest().len());
        let hashes = [name, value].map(|text| self.hasher.text(text));
        label.ends_with(value).then_some(FastPathLabel {
            hashes,
            value: end_offset - value.len()..end_offset,
            end_offset,
        })
    }

    /// Reads the version 2 label at offset `at`, which is a pair of symbol references.
    #[inline(always)]
    fn usual_references(&self, at: usize, end: usize) -> Option<FastPathLabel> {
        let (mut references, Scratch { symbols, hashes, .. }) =
            (&self.body[at..end], &*self.scratch);
        references.first()?;
        let name = take_reference(&mut references).ok()? as usize;
        let value = take_reference(&mut references).ok()? as usize;
        let hashes = [*hashes.get(name)?, *hashes.get(value)?];
        Some(FastPathLabel {
            hashes,
            value: symbols.place(value)?,
            end_offset: end - references.len(),
        })
    }

    /// Slow path: reads all labels of a series again, wherever they are. Discards the edits from
    /// `first_edit` on, which belong to this series.
    #[cold]
    pub fn identify_slow_path(
        &mut self,
        series: Range<usize>,
        first_edit: usize,
    ) -> Result<Identified, BodyError> {
        self.edits.iter_mut().for_each(|edits| edits.truncate(first_edit));
        let sum = match self.protocol {
            Protocol::V1 => self.sum_of_pairs(series)?,
            Protocol::V2 => self.sum_of_references(&self.body[series])?,
        };
        Ok(Identified::of(&sum))
    }

    /// Slow path for version 1: hashes all labels of a series, in any encoding.
    fn sum_of_pairs(&mut self, series: Range<usize>) -> Result<LabelSum, BodyError> {
        let (mut sum, mut fields) = (LabelSum::EMPTY, Fields::of(&self.body[series.clone()]));
        while let Some(field) = fields.next_with_bytes() {
            let ((number, value, whole), end_offset) = (field?, series.end - fields.rest().len());
            if number == SERIES_LABELS && !self.add_pair(&mut sum, pair(value.bytes()?)?) {
                self.cut(end_offset - whole.len(), end_offset);
            }
        }
        Ok(sum)
    }

    /// Slow path for version 2: hashes all labels of a series, in any encoding.
    fn sum_of_references(&mut self, series: &'b [u8]) -> Result<LabelSum, BodyError> {
        let (body, Scratch { symbols, hashes, .. }) = (self.body, &*self.scratch);
        let (mut sum, mut has_replica) = (LabelSum::EMPTY, false);
        each_reference_pair(series, |pair| {
            let [_, text] = [symbols.symbol(body, pair[0])?, symbols.symbol(body, pair[1])?];
            let (hashes, text) = (pair.map(|number| hashes[number as usize]), text.bytes());
            has_replica |= !self.add(&mut sum, hashes, !text.is_empty(), || text);
            Ok(())
        })?;
        self.edits.take_if(|_| has_replica);
        Ok(sum)
    }

    /// Hashes a label and adds it to `sum`. Returns `false` for a replica label.
    fn add_pair(&self, sum: &mut LabelSum, (name, value): Label<'b>) -> bool {
        self.add(sum, [name, value].map(|it| self.hasher.text(it)), !value.is_empty(), || value)
    }

    /// Adds a label to `sum`. Returns `false` for a replica label.
    #[inline(always)]
    fn add<'t>(
        &self,
        sum: &mut LabelSum,
        [name, mut value]: [TextHash; 2],
        has_value: bool,
        text: impl FnOnce() -> &'t [u8],
    ) -> bool {
        let mut replaced = None;
        if self.marked & name_filter_bit(name) != 0 {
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
            sum.is_loopback |= is_loopback(replaced.unwrap_or_else(|| text()));
        } else if name.short() == self.job && has_value {
            sum.job = sum.job.wrapping_add(short(label));
        } else if name == self.metric {
            sum.role = sum.role.max(replaced.map_or_else(|| Role::of(text()), Role::of));
        }
        true
    }

    /// Records an edit that removes these bytes, which hold a replica label, from the message.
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

    /// Adds an edit that corrects the length prefix at `place`, if the edits from `first` on have
    /// shortened that field.
    #[inline(always)]
    pub fn shorten(&mut self, first: usize, place: Range<usize>, length: usize) {
        if let Some(edits) = self.edits.as_mut().filter(|edits| edits.len() > first) {
            // Insert the length edit before the field's other edits, usually one or two, and sum up
            // the bytes that they save.
            let (mut moved, mut saved) = (edits[first], 0);
            for edit in &mut edits[first + 1..] {
                saved += moved.bytes_saved();
                moved = std::mem::replace(edit, moved);
            }
            edits.push(moved);
            edits[first] = Edit::length(place, length - saved - moved.bytes_saved());
        }
    }

    /// Returns the symbols of a version 2 request.
    pub fn symbols(&self) -> &Symbols {
        &self.scratch.symbols
    }

    /// Collects the real labels of a series with its replica labels, in the order of the body.
    pub fn labels(&self, series: &'b [u8]) -> Result<Vec<Label<'b>>, BodyError> {
        label_pairs(self.protocol, series, self.body, &self.scratch.symbols)
    }
}

impl Identified {
    #[inline(always)]
    fn of(sum: &LabelSum) -> Identified {
        Identified { identity: sum.identity(), replica: sum.replica }
    }
}

/// Returns the bit that stands for a label name in the `Identifier::marked` filter.
#[inline(always)]
fn name_filter_bit(name: TextHash) -> u64 {
    1 << (name.short() % 64)
}
