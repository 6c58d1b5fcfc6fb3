//! Replica labels, counted and taken out of a request.
//!
//! Replicas of one Prometheus give each of their series an external label such as
//! `prometheus_replica`, with another value in each replica. Without it they send the same series;
//! its value tells them apart. A scraped series may have a label of that name too, which must stay.
//! So one walk takes out all values and counts them, and only a request with a value that is not
//! its sender's is walked again. Everything else of a request stays byte for byte, only a symbol
//! that no series refers to any more may be left in version 2.

use std::collections::HashMap;
use std::sync::Arc;

use super::error::BodyError;
use super::labels::{SERIES_LABELS, Symbols, pair, take_reference};
use super::protobuf::{FieldValue, Fields, put_bytes, put_varint};
use super::protocol::Protocol;
use super::series::{TAG_LABEL, TAG_NAME};

/// Tag of a series in a request of version 1, as senders write it.
const TAG_SERIES: u8 = 1 << 3 | 2;

/// The label `__name__="up"` as a field of a series of version 1.
const UP_LABEL: &[u8] = b"\x0a\x0e\x0a\x08__name__\x12\x02up";

/// Replicas in one request. An agent that gathers the data of so many is none that anybody runs.
const REPLICAS_MAX: usize = 256;

/// Values that are counted in one request, twice the series of a Prometheus' batch. Further values
/// name no sender.
const TALLIES_MAX: usize = 4096;

/// Names of the labels that only tell replicas apart, `--replica-labels`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaLabels {
    names: Vec<Box<[u8]>>,
    /// The [`length_bit`] of each name.
    lengths: u64,
}

/// The values of a series' replica labels, in the order of their names. A missing label has an
/// empty value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ReplicaValue(Arc<[Box<[u8]>]>);

/// The series of one request that have the same replica labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    pub value: ReplicaValue,
    pub series: usize,
    /// One of the series is named `up`. Prometheus writes that series itself, exporters don't.
    pub has_up: bool,
}

/// A request without any replica label, and the values that it had.
#[derive(Debug, PartialEq, Eq)]
pub struct Stripped {
    pub message: Vec<u8>,
    /// In order of appearance, the series without replica labels too. Empty if the request has no
    /// series.
    pub tallies: Vec<Tally>,
}

impl ReplicaLabels {
    pub fn new(names: &[String]) -> ReplicaLabels {
        ReplicaLabels {
            names: names.iter().map(|name| name.as_bytes().into()).collect(),
            lengths: names.iter().fold(0, |bits, name| bits | length_bit(name.len())),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Takes all replica labels out of a decoded request, and counts their values.
    pub fn strip(&self, protocol: Protocol, message: &[u8]) -> Result<Stripped, BodyError> {
        self.strip_values(protocol, message, Taken::All)
    }

    /// Takes all replica labels out of a decoded request.
    pub fn take_out(&self, protocol: Protocol, message: &[u8]) -> Result<Vec<u8>, BodyError> {
        Ok(self.strip(protocol, message)?.message)
    }

    /// Makes a message for each of the `senders`, without the labels that have this sender's
    /// values. A series belongs to the sender with exactly its values, or else to the first. Series
    /// keep their order.
    pub fn part(
        &self,
        protocol: Protocol,
        message: &[u8],
        senders: &[ReplicaValue],
    ) -> Result<Vec<Vec<u8>>, BodyError> {
        match senders {
            [] => Ok(Vec::new()),
            [only] => Ok(vec![self.strip_values(protocol, message, Taken::Of(only))?.message]),
            _ if senders.len() > REPLICAS_MAX => Err(BodyError::TooManyReplicas),
            _ => self.part_each(protocol, message, senders),
        }
    }

    /// The name of the first label that a series with `value` keeps in a request of `sender`.
    pub fn kept_name(&self, value: &ReplicaValue, sender: &ReplicaValue) -> Option<&[u8]> {
        let is_kept = |place: &usize| !Taken::Of(sender).has(*place, value.at(*place));
        (0..self.names.len()).find(is_kept).map(|place| &*self.names[place])
    }

    fn strip_values(
        &self,
        protocol: Protocol,
        message: &[u8],
        taken: Taken<'_>,
    ) -> Result<Stripped, BodyError> {
        let quick = (protocol == Protocol::V1).then(|| self.strip_usual_v1(message, taken));
        quick.flatten().map_or_else(|| self.strip_each(protocol, message, taken), Ok)
    }

    fn strip_each(
        &self,
        protocol: Protocol,
        message: &[u8],
        taken: Taken<'_>,
    ) -> Result<Stripped, BodyError> {
        let mut copier = SeriesCopier::new(self, protocol, message)?;
        let (mut out, mut tallies) = (Vec::with_capacity(message.len()), Tallies::default());
        let mut fields = Fields::of(message);
        while let Some(field) = fields.next_whole() {
            let (number, bytes) = field?;
            if number != protocol.series_field() {
                out.extend_from_slice(bytes);
                continue;
            }
            copier.copy(bytes, taken)?;
            tallies.turn_to(&copier.values);
            tallies.add(copier.is_up);
            put_bytes(&mut out, number, &copier.series);
        }
        Ok(Stripped { message: out, tallies: tallies.all })
    }

    fn part_each(
        &self,
        protocol: Protocol,
        message: &[u8],
        senders: &[ReplicaValue],
    ) -> Result<Vec<Vec<u8>>, BodyError> {
        let mut copier = SeriesCopier::new(self, protocol, message)?;
        let mut parts = vec![Vec::new(); senders.len()];
        let mut fields = Fields::of(message);
        while let Some(field) = fields.next_whole() {
            let (number, bytes) = field?;
            if number != protocol.series_field() {
                // Each part needs the symbols; metadata is said once.
                let takers = if protocol == Protocol::V2 { parts.len() } else { 1 };
                parts[..takers].iter_mut().for_each(|part| part.extend_from_slice(bytes));
                continue;
            }
            copier.copy(bytes, Taken::All)?;
            let place = senders.iter().position(|sender| sender.is(&copier.values));
            if place.is_none() {
                copier.copy(bytes, Taken::Of(&senders[0]))?;
            }
            put_bytes(&mut parts[place.unwrap_or(0)], number, &copier.series);
        }
        Ok(parts)
    }

    /// Does the work of [`ReplicaLabels::strip_each`] for nearly all requests of version 1. `None`:
    /// the series are written in a way that no sender uses.
    fn strip_usual_v1(&self, message: &[u8], taken: Taken<'_>) -> Option<Stripped> {
        let (mut out, mut tallies) = (Vec::with_capacity(message.len()), Tallies::default());
        let (mut values, mut cuts) = (vec![&b""[..]; self.names.len()], Vec::new());
        let mut last = LastCuts::default();
        // Up to here the message is copied.
        let mut copied = 0;
        let mut fields = Fields::of(message);
        loop {
            let field_at = message.len() - fields.rest().len();
            let Some(field) = fields.next() else { break };
            let (number, value) = field.ok()?;
            if number != Protocol::V1.series_field() {
                continue;
            }
            let series = value.bytes().ok()?;
            let end = message.len() - fields.rest().len();
            let behind = behind_name(series);
            cuts.clear();
            if last.is_same(behind) {
                last.put_cuts(end - behind.len(), &mut cuts);
                tallies.add(series.starts_with(UP_LABEL));
            } else {
                let (rest, is_up) = self.find_cuts(series, end, taken, &mut values, &mut cuts)?;
                let labels = &behind[..behind.len().saturating_sub(rest)];
                last.note(labels, end - behind.len(), &cuts);
                tallies.turn_to(&values);
                tallies.add(is_up);
            }
            if cuts.is_empty() {
                continue;
            }
            // The length in the field's head changes, its tag does not.
            if message.get(field_at) != Some(&TAG_SERIES) {
                return None;
            }
            out.extend_from_slice(message.get(copied..=field_at)?);
            let cut: usize = cuts.iter().map(|(from, to)| to - from).sum();
            put_varint(&mut out, (series.len() - cut) as u64);
            copied = end - series.len();
            for (from, to) in &cuts {
                out.extend_from_slice(message.get(copied..*from)?);
                copied = *to;
            }
        }
        out.extend_from_slice(message.get(copied..)?);
        Some(Stripped { message: out, tallies: tallies.all })
    }

    /// Notes the values of a series that ends at `end` in its message, and the places of the labels
    /// to take out. Returns the number of bytes behind its labels, and true for `up`.
    #[inline]
    fn find_cuts<'m>(
        &self,
        series: &'m [u8],
        end: usize,
        taken: Taken<'_>,
        values: &mut [&'m [u8]],
        cuts: &mut Vec<(usize, usize)>,
    ) -> Option<(usize, bool)> {
        values.fill(b"");
        let (mut rest, mut is_up) = (series, false);
        while let Some((head_bytes, label_bytes)) = label_bytes(rest) {
            let (label, after) = rest.split_at_checked(label_bytes)?;
            is_up |= label == UP_LABEL;
            let label = &label[head_bytes..];
            let [TAG_NAME, name_bytes @ 0..0x80, text @ ..] = label else { return None };
            if let Some(place) = self.place(text.get(..usize::from(*name_bytes))?) {
                // `LastCuts` has no room for a cut in the name.
                if label.starts_with(b"\x0a\x08__name__") {
                    return None;
                }
                values[place] = pair(label).ok()?.1;
                if taken.has(place, values[place]) {
                    cuts.push((end - rest.len(), end - after.len()));
                }
            }
            rest = after;
        }
        // Behind the labels there is one sample, or more than that, but no other label.
        let is_later = |field: Result<(u32, _), _>| field.is_ok_and(|it| it.0 > SERIES_LABELS);
        (is_one_sample(rest) || Fields::of(rest).all(is_later)).then_some((rest.len(), is_up))
    }

    #[inline]
    fn place(&self, name: &[u8]) -> Option<usize> {
        if self.lengths & length_bit(name.len()) == 0 {
            return None;
        }
        self.names.iter().position(|own| **own == *name)
    }
}

impl ReplicaValue {
    pub fn new(values: &[&[u8]]) -> ReplicaValue {
        ReplicaValue(values.iter().map(|value| (*value).into()).collect())
    }

    /// True for a series without replica labels.
    pub fn is_empty(&self) -> bool {
        self.present().next().is_none()
    }

    /// The name of a replica: its values, with slashes between.
    pub fn name(&self) -> Vec<u8> {
        self.present().map(|(_, value)| value).collect::<Vec<_>>().join(&b'/')
    }

    /// True if at least one label has the same value in both.
    pub fn agrees_with(&self, other: &ReplicaValue) -> bool {
        self.present().any(|(place, value)| other.at(place) == value)
    }

    /// True if `other` has all of these labels with the same values.
    pub fn is_within(&self, other: &ReplicaValue) -> bool {
        self.present().all(|(place, value)| other.at(place) == value)
    }

    /// Memory of the values.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|value| size_of::<Box<[u8]>>() + value.len()).sum()
    }

    fn is(&self, values: &[&[u8]]) -> bool {
        values.iter().enumerate().all(|(place, value)| self.at(place) == *value)
    }

    fn at(&self, place: usize) -> &[u8] {
        self.0.get(place).map_or(&[], |value| value)
    }

    fn present(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.0.iter().map(|value| &**value).enumerate().filter(|(_, value)| !value.is_empty())
    }
}

/// The replica labels that are taken out of a series.
#[derive(Clone, Copy)]
enum Taken<'v> {
    All,
    /// Labels with this sender's value, and empty ones, which mean nothing to a storage.
    Of(&'v ReplicaValue),
}

impl Taken<'_> {
    #[inline]
    fn has(self, place: usize, value: &[u8]) -> bool {
        match self {
            Taken::All => true,
            Taken::Of(sender) => value.is_empty() || sender.at(place) == value,
        }
    }
}

/// Counts series by their values. A run of series with the same values needs no lookup.
#[derive(Default)]
struct Tallies<'m> {
    all: Vec<Tally>,
    places: HashMap<Vec<&'m [u8]>, usize>,
    /// The place of the last series' values. It lies behind the end if they are not counted.
    current: usize,
}

impl<'m> Tallies<'m> {
    #[inline]
    fn turn_to(&mut self, values: &[&'m [u8]]) {
        if self.all.get(self.current).is_some_and(|tally| tally.value.is(values)) {
            return;
        }
        self.current = self.places.get(values).copied().unwrap_or(self.all.len());
        if self.current == self.all.len() && self.all.len() < TALLIES_MAX {
            self.places.insert(values.to_vec(), self.current);
            self.all.push(Tally { value: ReplicaValue::new(values), series: 0, has_up: false });
        }
    }

    #[inline]
    fn add(&mut self, is_up: bool) {
        if let Some(tally) = self.all.get_mut(self.current) {
            tally.series += 1;
            tally.has_up |= is_up;
        }
    }
}

/// Copies one series at a time without replica labels, however it is written.
struct SeriesCopier<'m> {
    labels: &'m ReplicaLabels,
    protocol: Protocol,
    message: &'m [u8],
    symbols: Symbols,
    /// The copy of the last series, the values of its replica labels, and true if its name is `up`.
    series: Vec<u8>,
    values: Vec<&'m [u8]>,
    is_up: bool,
    /// Scratch memory for version 2: the references that stay, and the other fields.
    references: Vec<u8>,
    rest: Vec<u8>,
}

impl<'m> SeriesCopier<'m> {
    fn new(
        labels: &'m ReplicaLabels,
        protocol: Protocol,
        message: &'m [u8],
    ) -> Result<SeriesCopier<'m>, BodyError> {
        let mut symbols = Symbols::default();
        if protocol == Protocol::V2 {
            symbols.read(message, message.len())?;
        }
        Ok(SeriesCopier {
            labels,
            protocol,
            message,
            symbols,
            series: Vec::new(),
            values: vec![&b""[..]; labels.names.len()],
            is_up: false,
            references: Vec::new(),
            rest: Vec::new(),
        })
    }

    /// `field` is a series with its tag and length.
    fn copy(&mut self, field: &'m [u8], taken: Taken<'_>) -> Result<(), BodyError> {
        let series = Fields::of(field).next().ok_or(BodyError::NoSuchSymbol)??.1.bytes()?;
        self.series.clear();
        self.values.fill(b"");
        self.is_up = false;
        match self.protocol {
            Protocol::V1 => self.copy_v1(series, taken),
            Protocol::V2 => self.copy_v2(series, taken),
        }
    }

    fn copy_v1(&mut self, series: &'m [u8], taken: Taken<'_>) -> Result<(), BodyError> {
        let mut fields = Fields::of(series);
        while let Some(field) = fields.next_whole() {
            let (number, bytes) = field?;
            if number == SERIES_LABELS {
                let label = Fields::of(bytes).next().ok_or(BodyError::OddReferences)??.1.bytes()?;
                let (name, value) = pair(label)?;
                if self.on_label(name, value, taken) {
                    continue;
                }
            }
            self.series.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn copy_v2(&mut self, series: &[u8], taken: Taken<'_>) -> Result<(), BodyError> {
        self.references.clear();
        self.rest.clear();
        let mut name = None;
        let mut fields = Fields::of(series);
        while let Some(field) = fields.next_whole() {
            let (number, bytes) = field?;
            if number != SERIES_LABELS {
                self.rest.extend_from_slice(bytes);
                continue;
            }
            // Protobuf allows a list one by one, or in several pieces.
            match Fields::of(bytes).next().ok_or(BodyError::OddReferences)??.1 {
                FieldValue::Varint(reference) => self.on_reference(&mut name, reference, taken)?,
                value => {
                    let mut references = value.bytes()?;
                    while !references.is_empty() {
                        self.on_reference(&mut name, take_reference(&mut references)?, taken)?;
                    }
                }
            }
        }
        if name.is_some() {
            return Err(BodyError::OddReferences);
        }
        put_bytes(&mut self.series, SERIES_LABELS, &self.references);
        self.series.extend_from_slice(&self.rest);
        Ok(())
    }

    /// `pending` holds the reference to a name until that to its value comes.
    #[inline]
    fn on_reference(
        &mut self,
        pending: &mut Option<u64>,
        reference: u64,
        taken: Taken<'_>,
    ) -> Result<(), BodyError> {
        let Some(first) = pending.take() else {
            *pending = Some(reference);
            return Ok(());
        };
        let name = self.symbols.symbol(self.message, first)?.bytes();
        let value = self.symbols.symbol(self.message, reference)?.bytes();
        if !self.on_label(name, value, taken) {
            put_varint(&mut self.references, first);
            put_varint(&mut self.references, reference);
        }
        Ok(())
    }

    /// Notes a label of the series. True if it is taken out.
    #[inline]
    fn on_label(&mut self, name: &[u8], value: &'m [u8], taken: Taken<'_>) -> bool {
        self.is_up |= value == b"up" && name == b"__name__";
        let Some(place) = self.labels.place(name) else { return false };
        self.values[place] = value;
        taken.has(place, value)
    }
}

/// The labels behind the name of the last series, and what is cut of them. The series of a target
/// have most of them in common, and to compare them is quicker than to read them.
#[derive(Default)]
struct LastCuts<'m> {
    labels: &'m [u8],
    /// Places within the labels.
    cuts: Vec<(usize, usize)>,
}

impl<'m> LastCuts<'m> {
    /// True if another series has the same behind its name, and then one sample.
    #[inline]
    fn is_same(&self, behind_name: &[u8]) -> bool {
        !self.labels.is_empty() && behind_name.strip_prefix(self.labels).is_some_and(is_one_sample)
    }

    /// Adds the places in the message, where these labels lie at `labels_at`.
    #[inline]
    fn put_cuts(&self, labels_at: usize, cuts: &mut Vec<(usize, usize)>) {
        cuts.extend(self.cuts.iter().map(|(from, to)| (labels_at + from, labels_at + to)));
    }

    /// A name is never cut, so all cuts lie in the labels, unless there are none.
    fn note(&mut self, labels: &'m [u8], labels_at: usize, cuts: &[(usize, usize)]) {
        self.labels = labels;
        self.cuts.clear();
        if !labels.is_empty() {
            self.cuts.extend(cuts.iter().map(|(from, to)| (from - labels_at, to - labels_at)));
        }
    }
}

/// Tells most names from others without a look at their text.
#[inline]
fn length_bit(length: usize) -> u64 {
    1 << (length % 64)
}

#[inline]
fn is_one_sample(rest: &[u8]) -> bool {
    const TAG_SAMPLE: u8 = 2 << 3 | 2;
    matches!(rest, [TAG_SAMPLE, length @ 0..0x80, sample @ ..] if sample.len() == usize::from(*length))
}

/// Returns all that follows the name of a series; nothing if its first label is no name.
#[inline]
fn behind_name(series: &[u8]) -> &[u8] {
    let Some((head_bytes, bytes)) = label_bytes(series) else { return &[] };
    let label = series.get(head_bytes..).unwrap_or_default();
    match label.starts_with(b"\x0a\x08__name__") {
        true => series.get(bytes..).unwrap_or_default(),
        false => &[],
    }
}

/// Lengths of a label's head, and of the whole label, if a series goes on with one of up to 16 KiB.
#[inline]
fn label_bytes(series: &[u8]) -> Option<(usize, usize)> {
    match series {
        [TAG_LABEL, length @ 0..0x80, ..] => Some((2, 2 + usize::from(*length))),
        [TAG_LABEL, low, high @ 0..0x80, ..] => {
            Some((3, 3 + (usize::from(*low) & 0x7f | usize::from(*high) << 7)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::reference::{self, Labels};
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};
    use crate::wire::remote_write::v2::RequestBuilder;

    type Series<'s> = &'s [(&'s str, &'s str)];

    const PROTOCOLS: [Protocol; 2] = [Protocol::V1, Protocol::V2];

    fn message(protocol: Protocol, all: &[Series<'_>]) -> Vec<u8> {
        let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
        for labels in all {
            let sample = [Sample { value: 1.5, timestamp_ms: 7 }];
            one.push(labels, &sample);
            two.push(labels, &sample);
        }
        match protocol {
            Protocol::V1 => one.finish(),
            Protocol::V2 => two.finish(),
        }
    }

    fn series(protocol: Protocol, message: &[u8]) -> Vec<Labels> {
        let parts = reference::decode(protocol, message).expect("it can be read");
        parts.into_iter().filter_map(|(_, series)| Some(series?.labels)).collect()
    }

    fn labels(names: &[&str]) -> ReplicaLabels {
        ReplicaLabels::new(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
    }

    fn value(values: &[&str]) -> ReplicaValue {
        ReplicaValue::new(&values.iter().map(|value| value.as_bytes()).collect::<Vec<_>>())
    }

    #[test]
    fn one_walk_takes_the_labels_out_and_counts_their_values() {
        let with: [Series<'_>; 5] = [
            &[("__name__", "go"), ("r", "k8s-0"), ("z", "k8s-0")],
            &[("__name__", "up"), ("r", "k8s-0"), ("z", "k8s-0")],
            &[("__name__", "upper"), ("r", "db"), ("z", "up")],
            &[("__name__", "info")],
            &[("__name__", "go"), ("r", "k8s-0")],
        ];
        let without: [Series<'_>; 5] = [
            &[("__name__", "go"), ("z", "k8s-0")],
            &[("__name__", "up"), ("z", "k8s-0")],
            &[("__name__", "upper"), ("z", "up")],
            &[("__name__", "info")],
            &[("__name__", "go")],
        ];
        let tallies = [("k8s-0", 3, true), ("db", 1, false), ("", 1, false)]
            .map(|(name, series, has_up)| Tally { value: value(&[name]), series, has_up });
        for protocol in PROTOCOLS {
            let found = labels(&["r"]).strip(protocol, &message(protocol, &with)).expect("whole");
            assert_eq!(found.tallies, tallies);
            let expected = message(protocol, &without);
            assert_eq!(series(protocol, &found.message), series(protocol, &expected));
            assert!(protocol == Protocol::V2 || found.message == expected);
        }
    }

    #[test]
    fn labels_are_taken_out_however_they_are_written() {
        let long = "x".repeat(200);
        let (plain, odd) = (b"\x0a\x06\x0a\x01r\x12\x01b", b"\x0a\x06\x12\x01b\x0a\x01r");
        let kept = b"\x0a\x06\x0a\x01a\x12\x01x";
        let mut with_long = Vec::new();
        put_bytes(&mut with_long, 1, &[b"\x0a\x01l\x12\xc8\x01", long.as_bytes()].concat());
        let labels = ReplicaLabels::new(&["r".to_owned()]);
        let orders: [&[&[u8]]; 4] = [
            &[kept, plain, &with_long],
            &[plain, kept, &with_long],
            &[&with_long, kept, plain],
            &[kept, odd, &with_long],
        ];
        for series in orders {
            let is_kept = |label: &&&[u8]| **label != plain && **label != odd;
            let kept: Vec<&[u8]> = series.iter().filter(is_kept).copied().collect();
            let (mut with, mut without) = (Vec::new(), Vec::new());
            // A second series, which has no other form, and what is no series.
            for (out, labels) in [(&mut with, series.concat()), (&mut without, kept.concat())] {
                put_bytes(out, 1, &[&labels[..], b"\x12\x02\x10\x07"].concat());
                put_bytes(out, 3, b"metadata");
            }
            assert_eq!(labels.take_out(Protocol::V1, &with), Ok(without));
        }
    }

    #[test]
    fn the_quick_way_and_the_thorough_one_agree() {
        let long = "x".repeat(20_000);
        let all: [Series<'_>; 6] = [
            &[("__name__", "up"), ("id", &long[..300]), ("r", "k8s-0"), ("z", &long)],
            &[("__name__", "up_2"), ("a", ""), ("r", "k8s-0"), ("s", "k8s-0")],
            &[("__name__", "up"), ("a", ""), ("r", "k8s-0"), ("s", "k8s-0")],
            &[("A", "b"), ("__name__", "up"), ("r", "db")],
            &[("__name__", "go"), ("a", ""), ("r", "k8s-0"), ("replica_2", "db")],
            &[("r", "k8s-0")],
        ];
        let (labels, sender) = (labels(&["r", "replica_2"]), value(&["k8s-0", ""]));
        for taken in [Taken::All, Taken::Of(&sender)] {
            for some in [&all[1..], &all[1..3], &all[1..2], &all[5..], &[]] {
                let message = message(Protocol::V1, some);
                let thorough = labels.strip_each(Protocol::V1, &message, taken).expect("whole");
                assert_eq!(labels.strip_usual_v1(&message, taken), Some(thorough));
            }
            assert_eq!(labels.strip_usual_v1(&message(Protocol::V1, &all), taken), None);
        }
    }

    #[test]
    fn each_sender_gets_its_series_and_only_its_values_are_taken_out() {
        let all: [Series<'_>; 5] = [
            &[("__name__", "a"), ("r", "1")],
            &[("__name__", "b"), ("r", "2")],
            &[("__name__", "c"), ("r", "db")],
            &[("__name__", "d")],
            &[("__name__", "e"), ("c", "x"), ("r", "1")],
        ];
        let first: [Series<'_>; 4] =
            [&[("__name__", "a")], all[2], all[3], &[("__name__", "e"), ("c", "x")]];
        let (labels, senders) = (labels(&["c", "r"]), [value(&["", "1"]), value(&["", "2"])]);
        for protocol in PROTOCOLS {
            let parts = |senders| {
                let parts = labels.part(protocol, &message(protocol, &all), senders);
                parts.expect("whole").iter().map(|part| series(protocol, part)).collect::<Vec<_>>()
            };
            let expected = |all: &[Series<'_>]| series(protocol, &message(protocol, all));
            assert_eq!(parts(&senders), [expected(&first), expected(&[&[("__name__", "b")]])]);
            let alone = [first[0], all[1], first[1], first[2], first[3]];
            assert_eq!(parts(&senders[..1]), [expected(&alone)]);
        }
        assert_eq!(labels.kept_name(&value(&["x", "1"]), &senders[0]), Some(&b"c"[..]));
        assert_eq!(value(&["x", "1"]).name(), b"x/1");
    }

    #[test]
    fn a_request_without_such_labels_stays_as_it_is_and_a_torn_one_is_an_error() {
        for protocol in PROTOCOLS {
            let message = message(protocol, &[&[("__name__", "up"), ("job", "a")]]);
            let labels = labels(&["r"]);
            assert_eq!(labels.take_out(protocol, &message).as_ref(), Ok(&message));
            assert!(labels.strip(protocol, &message[..message.len() - 1]).is_err());
            assert_eq!(labels.strip(protocol, b"").expect("it is a message").tallies, []);
        }
    }
}
