//! Finds the values of `--group-labels` in a request.
//!
//! A sender puts its external labels on every series, so it is enough to look at each `up`, at the
//! first series of each metric, and at a few others. The [reader](super::samples) does that on its one
//! walk over a body. In version 1, most of those series are only searched for the bytes of the labels
//! that the series before had.

use super::error::BodyError;
use super::labels::{
    SERIES_LABELS, Symbols, TAG_LABEL, TAG_NAME, TAG_VALUE, each_label, newest_ms, pair,
};
use super::points::all_series;
use super::protobuf::Fields;
use super::protocol::Protocol;
use super::replica_labels::UPS_MAX;
use crate::base::limits::NAME_BYTES_MAX;
use twox_hash::{XxHash3_64, XxHash3_128};

/// Within one metric, one in so many series is looked at.
const SERIES_STRIDE: usize = 32;
/// A rule has few results, so from the first one on, each of a request's first series is looked at.
const RESULTS_READ_MAX: usize = 256;
/// Limit on the values of one request. Beyond it, only those with `up` are listed, up to twice as many.
const VALUES_MAX: usize = 32;
/// The external labels that usually tell HA pairs apart.
pub const PAIR_LABELS: [&str; 2] = ["cluster", "prometheus"];

/// Names of the external labels whose values name a sender's group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLabelNames(Vec<String>);

/// The series of one request that have the same values in those labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupTally {
    /// The values, with slashes between. Empty for series without any of the labels.
    pub value: Box<[u8]>,
    /// The number of runs of one metric.
    pub metrics: u64,
    /// The target of each `up` series: a hash of its `job`, its `instance` and the value. Each
    /// has the time of its scrape.
    pub ups: Vec<(u64, i64)>,
    /// The target of the first series.
    pub target: u64,
    /// Some series lacks `job` or `instance`, as most results of rules do.
    pub has_results: bool,
    /// An estimate of the number of series.
    pub series: u64,
}

impl GroupTally {
    pub fn targets(&self) -> impl Iterator<Item = u64> {
        [self.target].into_iter().chain(self.ups.iter().map(|it| it.0))
    }
}

impl GroupLabelNames {
    pub fn names(&self) -> &[String] {
        &self.0
    }

    pub fn new(names: &[String]) -> GroupLabelNames {
        GroupLabelNames(names.to_vec())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns which of the [`PAIR_LABELS`] are among the names.
    pub fn pair_labels(&self) -> [bool; PAIR_LABELS.len()] {
        PAIR_LABELS.map(|label| self.0.iter().any(|it| it == label))
    }

    /// Lists the values in a decoded request whose samples can't be read.
    pub fn tally(&self, protocol: Protocol, message: &[u8]) -> Result<Vec<GroupTally>, BodyError> {
        let (symbols, mut tallies) = (Symbols::of(protocol, message)?, GroupTallies::new(self));
        for series in all_series(protocol, message) {
            tallies.on_series(protocol, series?, (message, &symbols))?;
        }
        Ok(tallies.finish())
    }
}

/// Counts the series of one request by the values of their group labels.
pub(super) struct GroupTallies<'n, 'm> {
    names: &'n [String],
    all: Vec<(Vec<&'m [u8]>, GroupTally)>,
    series: usize,
    has_results: bool,
    last_metric: Option<&'m [u8]>,
    /// The values in the last series that was parsed, and the index of their tally. That is out of
    /// bounds if they are not counted.
    values: Vec<&'m [u8]>,
    current: usize,
    /// The encoded group labels of that series, in its order. Empty unless it has all of them.
    fields: Vec<&'m [u8]>,
}

impl<'n, 'm> GroupTallies<'n, 'm> {
    pub fn new(GroupLabelNames(names): &'n GroupLabelNames) -> Self {
        let (all, fields, values) = (Vec::new(), Vec::new(), vec![&b""[..]; names.len()]);
        let (series, has_results, last_metric, current) = Default::default();
        GroupTallies { names, all, series, has_results, last_metric, values, current, fields }
    }

    /// Counts the next series of `message`.
    #[inline]
    pub fn on_series(
        &mut self,
        protocol: Protocol,
        series: &'m [u8],
        message: (&'m [u8], &Symbols),
    ) -> Result<(), BodyError> {
        // The number of series that this one stands for.
        let weight = match self.series {
            0 => 1,
            ..RESULTS_READ_MAX if self.has_results => 1,
            place if place.is_multiple_of(SERIES_STRIDE) => SERIES_STRIDE as u64,
            _ => 0,
        };
        self.series += 1;
        if protocol == Protocol::V1
            && let Some((metric, labels)) = leading_metric(series).filter(|it| it.0 != b"up")
        {
            let is_next_metric = self.last_metric != Some(metric);
            if !is_next_metric && weight == 0 {
                return Ok(());
            }
            if self.has_same_fields(labels) {
                self.last_metric = Some(metric);
                if let Some((_, tally)) = self.all.get_mut(self.current) {
                    tally.metrics += u64::from(is_next_metric);
                    tally.series += weight;
                }
                return Ok(());
            }
        }
        self.parse(protocol, (series, weight), message)
    }

    /// Returns the tallies, in the order of their values' appearance.
    pub fn finish(self) -> Vec<GroupTally> {
        self.all.into_iter().map(|it| it.1).collect()
    }

    /// Returns whether these encoded labels include the group labels of the last parsed series.
    #[inline]
    fn has_same_fields(&self, mut labels: &[u8]) -> bool {
        let has_next = |wanted: &&[u8]| {
            while let [TAG_LABEL, length @ ..0x80, ..] = *labels
                && let Some((field, rest)) = labels.split_at_checked(2 + usize::from(length))
            {
                labels = rest;
                if field == *wanted {
                    return true;
                }
            }
            false
        };
        !self.fields.is_empty() && self.fields.iter().all(has_next)
    }

    #[inline(never)]
    fn parse(
        &mut self,
        protocol: Protocol,
        (series, weight): (&'m [u8], u64),
        message: (&'m [u8], &Symbols),
    ) -> Result<(), BodyError> {
        let [mut metric, mut job, mut instance] = [&b""[..]; 3];
        self.values.fill(b"");
        each_label(protocol, series, message, |(name, value)| {
            match name {
                b"__name__" => metric = value,
                b"job" => job = value,
                b"instance" => instance = value,
                _ => {}
            }
            if let Some(place) = self.names.iter().position(|it| it.as_bytes() == name) {
                self.values[place] = value;
            }
            Ok(())
        })?;
        let values = &self.values;
        let target = || {
            let parts = [job, instance].into_iter().chain(values.iter().copied());
            parts.fold(0, XxHash3_64::oneshot_with_seed)
        };
        let (is_up, is_next_metric) =
            (metric == b"up", self.last_metric.replace(metric) != Some(metric));
        let place =
            self.all.iter().position(|(known, _)| known == values).unwrap_or(self.all.len());
        if place == self.all.len() && place < VALUES_MAX << usize::from(is_up) {
            let (value, target) = (group_name(values), target());
            self.all.push((values.clone(), GroupTally { value, target, ..GroupTally::default() }));
        }
        if let Some((_, tally)) = self.all.get_mut(place) {
            tally.metrics += u64::from(is_next_metric);
            tally.series += weight;
            tally.has_results |= job.is_empty() || instance.is_empty();
            self.has_results |= tally.has_results;
            if is_up && tally.ups.len() < UPS_MAX {
                tally.ups.push((target(), newest_ms(protocol, series)?.unwrap_or_default()));
            }
        }
        let is_same =
            std::mem::replace(&mut self.current, place) == place && place < self.all.len();
        if protocol == Protocol::V1 && (!is_same || self.fields.is_empty()) {
            self.note_fields(series);
        }
        Ok(())
    }

    /// Notes the encoded group labels of a series of version 1 that has just been parsed.
    fn note_fields(&mut self, series: &'m [u8]) {
        self.fields.clear();
        if self.values.iter().any(|it| it.is_empty()) {
            return;
        }
        let mut fields = Fields::of(series);
        while let Some(Ok((number, value, whole))) = fields.next_with_bytes() {
            let name = value.bytes().and_then(pair).map(|it| it.0).ok();
            if number == SERIES_LABELS && self.names.iter().any(|it| Some(it.as_bytes()) == name) {
                self.fields.push(whole);
            }
        }
    }
}

/// Returns the name of a series of version 1 and the bytes after it, if that is its first label.
#[inline]
fn leading_metric(series: &[u8]) -> Option<(&[u8], &[u8])> {
    let [TAG_LABEL, both @ ..0x80, TAG_NAME, 8, rest @ ..] = series else { return None };
    let [TAG_VALUE, length, rest @ ..] = rest.strip_prefix(b"__name__")? else { return None };
    (usize::from(*both) == usize::from(*length) + 12).then_some(())?;
    rest.split_at_checked(usize::from(*length))
}

fn group_name(values: &[&[u8]]) -> Box<[u8]> {
    let name = values.join(&b'/');
    match name.len() {
        length if length < values.len() => Box::default(),
        ..=NAME_BYTES_MAX => name.into(),
        _ => format!("{:032x}", XxHash3_128::oneshot(&name)).into_bytes().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::replica_labels::ReplicaLabels;
    use crate::wire::remote_write::samples::SampleReader;
    use crate::wire::remote_write::series::SeriesHasher;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};

    #[test]
    fn the_results_of_each_rule_count_for_all_their_values() {
        let (mut request, names) =
            (WriteRequestBuilder::new(), GroupLabelNames::new(&["cluster".into()]));
        for (rule, cluster) in (0..40).flat_map(|rule| ["east", "west"].map(|it| (rule, it))) {
            let labels = [("__name__", &*format!("sum:{rule}")), ("cluster", cluster)];
            request.push(&labels, &[Sample { value: 1.0, timestamp_ms: 7 }]);
        }
        let tallies = names.tally(Protocol::V1, &request.finish()).expect("it is valid");
        let counts = Vec::from_iter(tallies.iter().map(|it| (it.series, it.has_results)));
        assert_eq!(counts, [(40, true); 2]);
    }

    #[test]
    fn the_reader_counts_each_metric_for_its_own_values() {
        let mut request = WriteRequestBuilder::new();
        let long = "x".repeat(200);
        for (metric, before, cluster, region) in [
            ("a", "1", "one", "eu"),
            ("a", "2", "one", "eu"),
            ("b", &long[..], "one", "eu"),
            ("c", "1", "one", "eu"),
            ("d", "1", "two", "eu"),
            ("e", "1", "two", ""),
            ("f", "1", "two", "eu"),
            ("up", "1", "one", "eu"),
            ("g", "1", "one", "eu"),
        ] {
            let labels =
                [("__name__", metric), ("a", before), ("cluster", cluster), ("region", region)];
            let labels = Vec::from_iter(labels.into_iter().filter(|it| !it.1.is_empty()));
            request.push(&labels, &[Sample { value: 1.0, timestamp_ms: 7 }]);
        }
        let (message, names) =
            (request.finish(), GroupLabelNames::new(&["region".into(), "cluster".into()]));
        let read = SampleReader::new(SeriesHasher::new(1)).read_without_replica_labels(
            (&ReplicaLabels::default(), Some(&names)),
            (Protocol::V1, &message),
            &[],
            None,
            1 << 20,
        );
        let groups = read.expect("well-formed").1.groups.expect("they were asked for");
        let counts = Vec::from_iter(groups.iter().map(|it| (&*it.value, it.metrics, it.ups.len())));
        assert_eq!(counts, [(&b"eu/one"[..], 5, 1), (b"eu/two", 2, 0), (b"/two", 1, 0)]);
        assert_eq!(names.tally(Protocol::V1, &message), Ok(groups));
    }
}
