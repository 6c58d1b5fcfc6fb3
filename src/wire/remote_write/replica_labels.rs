//! Counts and removes the replica labels of a request.
//!
//! Prometheus replicas add an external label such as `prometheus_replica` to each series, with a
//! different value in each replica. A scraped series may have a label of the same name, which must
//! be kept. So the [reader](super::samples) leaves out all values and counts them. Only a request
//! with a value other than its sender's is walked a second time, here. The rest of a request is
//! unchanged.
//!
//! # Limits
//!
//! In remote write 2.0, the name and the value of a removed label may remain, unused, in the symbol
//! table.

use std::collections::HashMap;
use std::sync::Arc;

use twox_hash::XxHash3_64;

use super::encoding::Encoding;
use super::error::BodyError;
use super::labels::{Label, SERIES_LABELS, Symbols, each_reference_pair, pair, put_all_but_labels};
use super::protobuf::{Fields, put_bytes, put_varint};
use super::protocol::Protocol;
use super::{snappy, zstd};

/// Limit on the replicas in one request, far above what any real agent aggregates.
const REPLICAS_MAX: usize = 256;

/// Limit on distinct values counted per request: twice the series in a Prometheus batch. Further
/// values can't identify a sender.
const TALLIES_MAX: usize = 4096;

/// Limit on the `up` series that are listed for one value. Later requests show the other targets.
pub(super) const UPS_MAX: usize = 1024;

/// The start of a message holds the labels of its first series, or in version 2 their symbols. Those of a
/// Kubernetes container take about 1 KiB.
const START_BYTES: usize = 4096;

/// Names of the labels that only tell replicas apart, `--replica-labels`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaLabels {
    names: Vec<Box<[u8]>>,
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
    /// The target of each `up` series: a hash of its `job` and `instance`.
    pub ups: Vec<u64>,
    /// Some series has both `job` and `instance`, as all scraped ones do.
    pub has_target: bool,
}

impl Tally {
    /// Prometheus writes `up` itself, and exporters don't.
    pub fn has_up(&self) -> bool {
        !self.ups.is_empty()
    }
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
        ReplicaLabels { names: names.iter().map(|name| name.as_bytes().into()).collect() }
    }

    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.names.iter().map(|name| &**name)
    }

    /// Returns the value of each replica label among the labels of a series. Of several, the greatest counts.
    pub(super) fn values_of<'m>(&self, labels: &[Label<'m>]) -> Vec<&'m [u8]> {
        let value = |wanted| labels.iter().filter(|(name, _)| *name == wanted).map(|it| it.1).max();
        self.names().map(|name| value(name).unwrap_or_default()).collect()
    }

    /// Returns the label name to use when a series gets a replica label back. Prefers names without
    /// two leading underscores, because a storage may drop those.
    pub fn name_to_keep(&self) -> Option<&[u8]> {
        self.names().min_by_key(|name| name.starts_with(b"__"))
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns false if the start of a compressed body has the name of no replica label.
    pub fn may_be_at_start(&self, body: &[u8], decoded_bytes_max: usize) -> bool {
        let mut start = Vec::new();
        match Encoding::of(body) {
            Encoding::Snappy => _ = snappy::decode_prefix(body, START_BYTES, &mut start),
            Encoding::Zstd => _ = zstd::decode_prefix(body, decoded_bytes_max, &mut start),
        }
        start.is_empty() || self.names().any(|name| memchr::memmem::find(&start, name).is_some())
    }

    /// Takes all replica labels out of a decoded request, and counts their values.
    pub fn strip(&self, protocol: Protocol, message: &[u8]) -> Result<Stripped, BodyError> {
        self.strip_each(protocol, message, LabelsToStrip::All)
    }

    /// Splits a message into one per sender, each without that sender's replica labels. A series
    /// belongs to the sender with exactly its values. An exporter's series with a value of its own
    /// belongs to the sender of a neighbour, and any other to the first. Series keep their order.
    pub fn part(
        &self,
        protocol: Protocol,
        message: &[u8],
        senders: &[ReplicaValue],
    ) -> Result<Vec<Vec<u8>>, BodyError> {
        match senders {
            [] => Ok(Vec::new()),
            [only] => {
                Ok(vec![self.strip_each(protocol, message, LabelsToStrip::Of(only))?.message])
            }
            _ if senders.len() > REPLICAS_MAX => Err(BodyError::TooManyReplicas),
            _ => self.split_each_series(protocol, message, senders),
        }
    }

    /// Returns the name of the first replica label that a series with `value` keeps in a request of
    /// `sender`.
    pub fn kept_name(&self, value: &ReplicaValue, sender: &ReplicaValue) -> Option<&[u8]> {
        let is_kept = |place: &usize| !LabelsToStrip::Of(sender).has(*place, value.at(*place));
        (0..self.names.len()).find(is_kept).map(|place| &*self.names[place])
    }

    /// Copies a decoded request without the replica labels in `taken`, and counts their values.
    fn strip_each(
        &self,
        protocol: Protocol,
        message: &[u8],
        taken: LabelsToStrip<'_>,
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
            tallies.select_values(&copier.values);
            tallies.add(
                copier.is_up.then_some(copier.target),
                copier.target.iter().all(|it| !it.is_empty()),
            );
            put_bytes(&mut out, number, &copier.series);
        }
        Ok(Stripped { message: out, tallies: tallies.all })
    }

    /// Distributes the series over one message per sender, as `part` describes.
    fn split_each_series(
        &self,
        protocol: Protocol,
        message: &[u8],
        senders: &[ReplicaValue],
    ) -> Result<Vec<Vec<u8>>, BodyError> {
        let mut copier = SeriesCopier::new(self, protocol, message)?;
        let mut parts = vec![Vec::new(); senders.len()];
        // The series without a sender's values since the last with them, and that one's sender and target.
        let (mut unclaimed, mut previous) = (Vec::new(), None);
        let mut fields = Fields::of(message);
        loop {
            let field = fields.next_whole().transpose()?;
            let (next, series) = match field {
                Some((number, bytes)) if number != protocol.series_field() => {
                    // Each part needs the symbols, but version 1 metadata goes only into the first.
                    let takers = if protocol == Protocol::V2 { parts.len() } else { 1 };
                    parts[..takers].iter_mut().for_each(|part| part.extend_from_slice(bytes));
                    continue;
                }
                Some((_, bytes)) => {
                    copier.copy(bytes, LabelsToStrip::All)?;
                    let Some(place) = senders.iter().position(|sender| sender.is(&copier.values))
                    else {
                        unclaimed.push((bytes, copier.target));
                        continue;
                    };
                    (Some((place, copier.target)), std::mem::take(&mut copier.series))
                }
                None => (None, Vec::new()),
            };
            for (bytes, target) in unclaimed.drain(..) {
                let place = neighbouring_sender(target, [previous, next]);
                copier.copy(bytes, LabelsToStrip::Of(&senders[place]))?;
                put_bytes(&mut parts[place], protocol.series_field(), &copier.series);
            }
            let Some((place, _)) = next else { return Ok(parts) };
            put_bytes(&mut parts[place], protocol.series_field(), &series);
            (previous, copier.series) = (next, series);
        }
    }

    /// Returns the index of `name` among the replica labels, if it is one.
    #[inline]
    fn place(&self, name: &[u8]) -> Option<usize> {
        self.names.iter().position(|own| **own == *name)
    }
}

/// The index of a series' sender, and its `job` and `instance`.
type Neighbour<'m> = (usize, [&'m [u8]; 2]);

/// Returns the sender of a series of `target`, from the senders and targets of the series around it.
/// A relay keeps the order of each request, and a scrape ends with its `up`.
fn neighbouring_sender(target: [&[u8]; 2], [previous, next]: [Option<Neighbour<'_>>; 2]) -> usize {
    let neighbour = next.filter(|it| it.1 == target).or(previous).or(next);
    neighbour.filter(|_| target.iter().all(|it| !it.is_empty())).map_or(0, |it| it.0)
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

    /// Returns the value of each label as text.
    pub fn texts(&self) -> Vec<String> {
        self.0.iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect()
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

    /// Returns whether the replica labels have exactly these values.
    fn is(&self, values: &[&[u8]]) -> bool {
        values.iter().enumerate().all(|(place, value)| self.at(place) == *value)
    }

    /// Returns the value of the replica label with this index, empty if it is missing.
    fn at(&self, place: usize) -> &[u8] {
        self.0.get(place).map_or(&[], |value| value)
    }

    /// Returns the index and value of each replica label that is not empty.
    fn present(&self) -> impl Iterator<Item = (usize, &[u8])> {
        self.0.iter().map(|value| &**value).enumerate().filter(|(_, value)| !value.is_empty())
    }
}

/// The replica labels that are taken out of a series.
#[derive(Clone, Copy)]
enum LabelsToStrip<'v> {
    All,
    /// Labels with this sender's value, and empty ones, which mean nothing to a storage.
    Of(&'v ReplicaValue),
}

impl LabelsToStrip<'_> {
    /// Returns whether to strip the replica label with this index and value.
    #[inline]
    fn has(self, place: usize, value: &[u8]) -> bool {
        match self {
            LabelsToStrip::All => true,
            LabelsToStrip::Of(sender) => value.is_empty() || sender.at(place) == value,
        }
    }
}

/// Counts series by their values. A run of series with the same values needs no lookup.
#[derive(Default)]
pub(super) struct Tallies<'m> {
    pub all: Vec<Tally>,
    /// The index in `all` of each combination of values.
    places: HashMap<Vec<&'m [u8]>, usize>,
    /// Index of the last series' values in `all`. Out of bounds if they are not counted.
    current: usize,
}

impl<'m> Tallies<'m> {
    /// Selects the tally that `add` counts into, creating it if these values are new.
    #[inline]
    pub fn select_values(&mut self, values: &[&'m [u8]]) {
        if self.all.get(self.current).is_some_and(|tally| tally.value.is(values)) {
            return;
        }
        self.current = self.places.get(values).copied().unwrap_or(self.all.len());
        if self.current == self.all.len() && self.all.len() < TALLIES_MAX {
            self.places.insert(values.to_vec(), self.current);
            self.all.push(Tally {
                value: ReplicaValue::new(values),
                series: 0,
                ups: Vec::new(),
                has_target: false,
            });
        }
    }

    /// Counts one series in the selected tally. `up` has the `job` and `instance` of an `up` series.
    #[inline]
    pub fn add(&mut self, up: Option<[&[u8]; 2]>, has_target: bool) {
        if let Some(tally) = self.all.get_mut(self.current) {
            tally.series += 1;
            tally.has_target |= has_target;
            let up = up.filter(|_| tally.ups.len() < UPS_MAX);
            tally.ups.extend(up.map(|it| it.into_iter().fold(0, XxHash3_64::oneshot_with_seed)));
        }
    }
}

/// Notes a label if it is `job` or `instance`. Of several, the greatest counts.
#[inline]
pub(super) fn note_target<'m>(
    [job, instance]: &mut [&'m [u8]; 2],
    (name, value): (&[u8], &'m [u8]),
) {
    match name {
        b"job" => *job = value.max(job),
        b"instance" => *instance = value.max(instance),
        _ => {}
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
    /// Its `job` and `instance`.
    target: [&'m [u8]; 2],
    /// Scratch memory for version 2: the references that stay.
    references: Vec<u8>,
}

impl<'m> SeriesCopier<'m> {
    fn new(
        labels: &'m ReplicaLabels,
        protocol: Protocol,
        message: &'m [u8],
    ) -> Result<SeriesCopier<'m>, BodyError> {
        let symbols = Symbols::of(protocol, message)?;
        Ok(SeriesCopier {
            labels,
            protocol,
            message,
            symbols,
            series: Vec::new(),
            values: vec![&b""[..]; labels.names.len()],
            is_up: false,
            target: Default::default(),
            references: Vec::new(),
        })
    }

    /// Copies one series into `self.series`, without the labels in `taken`. `field` includes the
    /// series' tag and length.
    fn copy(&mut self, field: &'m [u8], taken: LabelsToStrip<'_>) -> Result<(), BodyError> {
        let series = Fields::of(field).next().ok_or(BodyError::NoSuchSymbol)??.1.bytes()?;
        self.series.clear();
        self.values.fill(b"");
        (self.is_up, self.target) = Default::default();
        match self.protocol {
            Protocol::V1 => self.copy_v1(series, taken),
            Protocol::V2 => self.copy_v2(series, taken),
        }
    }

    fn copy_v1(&mut self, series: &'m [u8], taken: LabelsToStrip<'_>) -> Result<(), BodyError> {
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

    fn copy_v2(&mut self, series: &[u8], taken: LabelsToStrip<'_>) -> Result<(), BodyError> {
        self.references.clear();
        each_reference_pair(series, |pair| {
            let text = |number| self.symbols.symbol(self.message, number).map(|it| it.bytes());
            if !self.on_label(text(pair[0])?, text(pair[1])?, taken) {
                pair.into_iter().for_each(|number| put_varint(&mut self.references, number));
            }
            Ok(())
        })?;
        put_bytes(&mut self.series, SERIES_LABELS, &self.references);
        put_all_but_labels(&mut self.series, series)
    }

    /// Notes a label of the series. True if it is taken out.
    #[inline]
    fn on_label(&mut self, name: &[u8], value: &'m [u8], taken: LabelsToStrip<'_>) -> bool {
        self.is_up |= value == b"up" && name == b"__name__";
        note_target(&mut self.target, (name, value));
        let Some(place) = self.labels.place(name) else { return false };
        self.values[place] = self.values[place].max(value);
        taken.has(place, value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};
    use highlander::support::bodies::in_zstd;
    use highlander::support::reference::{self, Labels};
    use highlander::support::v2::RequestBuilder;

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
        let tallies = [("k8s-0", 3, 1), ("db", 1, 0), ("", 1, 0)]
            .map(|(name, series, ups)| (value(&[name]), series, ups));
        for protocol in PROTOCOLS {
            let found = labels(&["r"]).strip(protocol, &message(protocol, &with)).expect("whole");
            assert_eq!(
                Vec::from_iter(found.tallies.into_iter().map(|it| (
                    it.value,
                    it.series,
                    it.ups.len()
                ))),
                tallies
            );
            let expected = message(protocol, &without);
            assert_eq!(series(protocol, &found.message), series(protocol, &expected));
            assert!(protocol == Protocol::V2 || found.message == expected);
        }
    }

    #[test]
    fn an_external_label_shows_at_the_start_of_a_body() {
        let labels = labels(&["prometheus_replica", "__replica__"]);
        let with: Series<'_> = &[("__name__", "up"), ("__replica__", "a"), ("job", "node")];
        let without: Series<'_> = &[("__name__", "up"), ("job", "node"), ("replica", "a")];
        for (protocol, count) in PROTOCOLS.into_iter().flat_map(|it| [(it, 1), (it, 2000)]) {
            for (series, expected) in [(with, true), (without, false)] {
                let message = message(protocol, &vec![series; count]);
                for body in [snappy::encode(&message).expect("small"), in_zstd(&message, &[])] {
                    assert_eq!(labels.may_be_at_start(&body, 1 << 20), expected, "{count}");
                }
            }
        }
        assert!(labels.may_be_at_start(&zstd::MAGIC, 1 << 20), "nothing could be decoded");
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
            assert_eq!(labels.strip(Protocol::V1, &with).map(|it| it.message), Ok(without));
        }
    }

    #[test]
    fn the_reader_leaves_out_what_is_taken_out() {
        let long = "x".repeat(20_000);
        let all: [Series<'_>; 6] = [
            &[("__name__", "up"), ("id", &long[..300]), ("r", "k8s-0"), ("z", &long)],
            &[("__name__", "up_2"), ("a", ""), ("r", "k8s-0"), ("s", "k8s-0")],
            &[("__name__", "up"), ("a", ""), ("r", "k8s-0"), ("s", "k8s-0")],
            &[("A", "b"), ("__name__", "up"), ("r", "db")],
            &[("__name__", "go"), ("a", ""), ("r", "k8s-0"), ("replica_2", "db")],
            &[("r", "k8s-0")],
        ];
        for (protocol, first) in
            PROTOCOLS.into_iter().flat_map(|it| (0..all.len()).map(move |at| (it, at)))
        {
            let message = message(protocol, &all[first..]);
            reference::check_without(protocol, &message, &labels(&["r", "replica_2"]), &[]);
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
    fn an_exporters_series_goes_to_the_sender_of_its_scrape() {
        let of = |name, value| [("__name__", name), ("instance", "db"), ("job", "j"), ("r", value)];
        let all =
            [of("lag", "db1"), of("up", "1"), of("lag", "db1"), of("up", "2"), of("size", "db1")];
        let all = all.each_ref().map(|it| &it[..]);
        for protocol in PROTOCOLS {
            let parts = labels(&["r"]).part(
                protocol,
                &message(protocol, &all),
                &[value(&["1"]), value(&["2"])],
            );
            let parts = Vec::from_iter(parts.expect("whole").iter().map(|it| series(protocol, it)));
            let expected = |all: &[Series<'_>]| series(protocol, &message(protocol, all));
            let up = &all[1][..3];
            assert_eq!(parts, [expected(&[all[0], up]), expected(&[all[2], up, all[4]])]);
        }
    }

    #[test]
    fn a_request_without_such_labels_stays_as_it_is_and_a_torn_one_is_an_error() {
        for protocol in PROTOCOLS {
            let message = message(protocol, &[&[("__name__", "up"), ("job", "a")]]);
            let labels = labels(&["r"]);
            assert_eq!(
                labels.strip(protocol, &message).map(|it| it.message).as_ref(),
                Ok(&message)
            );
            assert!(labels.strip(protocol, &message[..message.len() - 1]).is_err());
            assert_eq!(labels.strip(protocol, b"").expect("it is a message").tallies, []);
        }
    }
}
