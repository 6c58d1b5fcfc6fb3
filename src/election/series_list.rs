//! All series that a source sends, listed for as long as it takes to have heard each once.
//!
//! Replicas send the same series, whatever else tells them apart. A label that only names the replica
//! may still be on all of them: it is left out of a comparison, if each source gives it one value of
//! its own.
//!
//! A series is the sum of the hashes of its labels. So a label that all series have can be taken off
//! later, when it has turned out to be one. Of very many series only a part is listed, the same of each
//! replica.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::OnceLock;

use crate::base::limits::{
    LIST_SPAN_MIN, LISTED_KNOWN_MAX, LISTED_SERIES_MAX, SCRAPE_INTERVAL_MAX,
};
use crate::base::time::Millis;
use crate::wire::remote_write::hashed_series::{HashedSeries, label_hash};
use crate::wire::remote_write::series_labels::{Label, NewestPoint, describe};

/// Series that are watched until they come again.
const WATCHED_MAX: usize = 256;

/// Series of a sketch, and those of them whose labels are known.
const SKETCHED_SERIES_MAX: usize = 1024;
const SKETCHED_LABELS_MAX: usize = 64;

/// Samples of a watched series that tell whether it has one sender.
const ROUNDS: usize = 6;

/// Values of a label under which a source sends the same series, if it is several replicas: more tell
/// hosts apart.
const REPLICAS_MAX: usize = 3;

/// A request that comes more often than this is no repetition: its sender says the same each time.
const SENT_AGAIN_MAX: u32 = 10;

/// Labels that tell targets apart, and never replicas: a source may have only one target.
const TARGET_LABELS: [&[u8]; 3] = [b"__name__", b"instance", b"job"];

/// External labels of servers that are one of several pairs: Mimir asks for the first one, and the
/// prometheus-operator sets the second one to namespace and name of its `Prometheus` object.
const PAIR_LABELS: [&str; 2] = ["cluster", "prometheus"];

type OwnedLabel = (Box<[u8]>, Box<[u8]>);

#[derive(Debug)]
pub struct SeriesList {
    began: Millis,
    /// By then each shard of the sender has had its turn: they wait for some seconds, each for itself.
    all_heard_at: Millis,
    /// Sorted, each once, but for the ones behind `sorted`.
    series: Vec<ListedSeries>,
    sorted: usize,
    /// Only series whose place ends in so many zeros are listed.
    thinned: u32,
    /// Series that have ended, and when.
    ended: HashMap<ListedSeries, i64>,
    /// Series with the lowest hashes: a fair part of all.
    watched: BTreeMap<u64, WatchedSeries>,
    /// See [`SeriesList::constants`]. Each tick of a census compares all lists.
    constants: OnceLock<Vec<OwnedLabel>>,
    /// Number of requests that were read.
    requests: u32,
    /// Entries that have come since the last new series.
    entries_known: usize,
    /// True if all series have come again and again.
    is_known: bool,
    is_retried: bool,
    /// The second in which requests with known series were read last, and how many.
    known_read: (u64, u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(Rust, packed(4))]
struct ListedSeries {
    sum: u64,
    /// From the labels that never name a replica.
    place: u32,
}

#[derive(Clone, Debug)]
struct WatchedSeries {
    listed: ListedSeries,
    labels: Vec<OwnedLabel>,
    first_ms: i64,
    /// The times of its first samples, in order, each once.
    times_ms: Vec<i64>,
    /// The last request that it came with.
    request: u32,
    count: u32,
    has_come_again: bool,
    has_ended: bool,
}

/// Two lists, compared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Likeness {
    pub common: usize,
    pub series: [usize; 2],
    /// Labels that were left out, because all series of one source have another value than those of
    /// the other.
    pub differing: Vec<String>,
}

impl Likeness {
    /// The part of the shorter list that is common. A replica that has lost most of its targets still
    /// is one.
    pub fn percent(&self) -> usize {
        self.common * 100 / self.series[0].min(self.series[1]).max(1)
    }

    /// The parts of the lists that each source has of the other's.
    pub fn coverage_percent(&self) -> [usize; 2] {
        let [one, other] = self.series.map(|series| self.common * 100 / series.max(1));
        [other, one]
    }
}

impl SeriesList {
    pub fn new(now: Millis) -> SeriesList {
        SeriesList {
            began: now,
            all_heard_at: now.after(LIST_SPAN_MIN),
            series: Vec::new(),
            sorted: 0,
            thinned: 0,
            ended: HashMap::new(),
            watched: BTreeMap::new(),
            constants: OnceLock::new(),
            requests: 0,
            entries_known: 0,
            is_known: false,
            is_retried: false,
            known_read: (0, 0),
        }
    }

    /// Another request has come. False: its series need not be read, for nothing new has come for long, and
    /// enough was read in this second.
    pub fn on_request(&mut self, now: Millis) -> bool {
        if self.is_known {
            let second = now.0 / 1_000;
            if self.known_read.0 != second {
                self.known_read = (second, 0);
            }
            if self.known_read.1 == LISTED_KNOWN_MAX {
                return false;
            }
            self.known_read.1 += 1;
        }
        self.requests += 1;
        true
    }

    /// Sets whether the next requests may be further tries. However often those come, they are no further rounds.
    pub fn set_retried(&mut self, is_retried: bool) {
        self.is_retried = is_retried;
    }

    pub fn on_series(&mut self, series: &HashedSeries<'_>, newest: NewestPoint) {
        let listed = ListedSeries::of(series);
        let sum = listed.sum;
        if newest.is_stale {
            if listed.is_in(self.thinned) && self.ended.len() < LISTED_SERIES_MAX {
                self.ended.insert(listed, newest.at_ms);
            }
            self.watched.entry(sum).and_modify(|watched| watched.has_ended = true);
            return;
        }
        // Requests may overtake each other.
        match self.ended.get(&listed) {
            Some(ended_ms) if *ended_ms > newest.at_ms => return,
            Some(_) => _ = self.ended.remove(&listed),
            None => {}
        }
        self.watch(listed, series.labels, newest.at_ms);
        if listed.is_in(self.thinned) {
            self.series.push(listed);
        }
        if self.series.len()
            >= (2 * self.sorted).clamp(8192, LISTED_SERIES_MAX * 5 / 4).max(self.sorted * 5 / 4)
        {
            self.sort();
        }
    }

    fn watch(&mut self, listed: ListedSeries, labels: &[Label<'_>], newest_ms: i64) {
        let sum = listed.sum;
        let is_full = self.watched.len() == WATCHED_MAX;
        if is_full && self.watched.last_key_value().is_some_and(|(last, _)| *last < sum) {
            return;
        }
        if !self.watched.contains_key(&sum) {
            (self.is_known, self.constants) = (false, OnceLock::new());
        }
        let watched = self.watched.entry(sum).or_insert_with(|| WatchedSeries {
            listed,
            labels: labels.iter().map(owned).collect(),
            first_ms: newest_ms,
            times_ms: Vec::new(),
            request: 0,
            count: 0,
            has_come_again: false,
            has_ended: false,
        });
        watched.count += u32::from(!self.is_retried);
        watched.request = self.requests;
        watched.has_ended = false;
        if watched.times_ms.len() < ROUNDS
            && let Err(place) = watched.times_ms.binary_search(&newest_ms)
        {
            watched.times_ms.insert(place, newest_ms);
        }
        // A request may be sent twice.
        watched.has_come_again |= newest_ms != watched.first_ms || watched.count > SENT_AGAIN_MAX;
        if self.watched.len() > WATCHED_MAX {
            self.watched.pop_last();
        }
    }

    fn sort(&mut self) {
        let added = self.series.len() - self.sorted;
        // This sort finds the part that is in order already.
        self.series.sort();
        self.series.dedup();
        self.entries_known =
            if self.series.len() > self.sorted { 0 } else { self.entries_known + added };
        self.is_known = self.entries_known >= self.series.len().max(1) && self.has_come_often();
        // One that has lost all its targets is known by what it had.
        if !self.ended.is_empty() && self.series.iter().any(|it| !self.ended.contains_key(it)) {
            self.series.retain(|it| !self.ended.contains_key(it));
        }
        while self.series.len() > LISTED_SERIES_MAX && self.thinned < 16 {
            self.thinned += 1;
            self.series.retain(|it| it.is_in(self.thinned));
        }
        self.sorted = self.series.len();
    }

    /// The source has to send a request again. After that, the backlog of one shard may look like several whole rounds.
    pub fn on_refused(&mut self, now: Millis) {
        if !self.has_come_again() {
            self.all_heard_at = now.after(LIST_SPAN_MIN);
        }
    }

    /// True if nearly all series have come again: then hardly any is missing.
    pub fn is_complete(&self, now: Millis) -> bool {
        now >= self.all_heard_at && self.has_come_again()
    }

    fn has_come_again(&self) -> bool {
        let watched = || self.watched.values().filter(|watched| !watched.has_ended);
        let (all, again) = (watched().count(), watched().filter(|it| it.has_come_again).count());
        all > 0 && again * 10 >= all * 9
    }

    /// True if nearly all series have come more often than is needed to tell who sends them.
    fn has_come_often(&self) -> bool {
        let often = self.watched.values().filter(|watched| watched.count > SENT_AGAIN_MAX).count();
        often * 10 >= self.watched.len() * 9
    }

    /// The longest first step of a series: a round takes no longer, however fast a backlog of it has come.
    pub fn round(&self) -> Millis {
        let steps_ms = self
            .watched
            .values()
            .filter_map(|it| Some(it.times_ms.get(1)?.abs_diff(it.times_ms[0])));
        Millis(steps_ms.max().unwrap_or(0)).min(SCRAPE_INTERVAL_MAX)
    }

    pub fn began(&self) -> Millis {
        self.began
    }

    pub fn is_empty(&self) -> bool {
        self.series.is_empty()
    }

    /// Number of entries, some of them twice.
    pub fn listed(&self) -> usize {
        self.series.len()
    }

    /// Number of series of a finished list, or nearly that.
    pub fn series(&self) -> usize {
        self.series.len() << self.thinned
    }

    /// Puts the list in order. More may come after that.
    pub fn finish(&mut self) {
        self.sort();
    }

    /// A small part of a finished list, enough to know the source's replicas by.
    pub fn sketch(&self) -> SeriesList {
        let mut series = self.series.clone();
        let mut thinned = self.thinned;
        while series.len() > SKETCHED_SERIES_MAX && thinned < 32 {
            thinned += 1;
            series.retain(|it| it.is_in(thinned));
        }
        series.shrink_to_fit();
        let watched = self.watched.iter().take(SKETCHED_LABELS_MAX);
        SeriesList {
            sorted: series.len(),
            series,
            thinned,
            watched: watched.map(|(sum, watched)| (*sum, watched.clone())).collect(),
            requests: self.requests,
            ..SeriesList::new(self.began)
        }
    }

    /// Compares two lists that are finished. With `has_replica_labels` it is known which labels tell
    /// replicas apart, and they are gone already: then all others count.
    pub fn likeness(&self, other: &SeriesList, has_replica_labels: bool) -> Likeness {
        let Comparison { names, left_out } = Comparison::of(self, other, has_replica_labels);
        let thinned = self.thinned.max(other.thinned);
        let one = self.without(left_out[0], thinned);
        let two = other.without(left_out[1], thinned);
        let series = [one.clone().count(), two.clone().count()];
        let (mut one, mut two, mut common) = (one.peekable(), two.peekable(), 0);
        while let Some((a, b)) = one.peek().copied().zip(two.peek().copied()) {
            common += usize::from(a == b);
            if a <= b {
                one.next();
            }
            if b <= a {
                two.next();
            }
        }
        Likeness {
            common: common << thinned,
            series: series.map(|count| count << thinned),
            differing: names,
        }
    }

    /// True if enough samples have come to tell whether the source is one sender.
    pub fn has_rounds(&self) -> bool {
        let watched = || self.watched.values().filter(|watched| !watched.has_ended);
        let whole = watched().filter(|watched| watched.times_ms.len() == ROUNDS);
        !self.watched.is_empty() && whole.count() * 10 >= watched().count() * 9
    }

    /// True if each series comes twice in an interval: two senders scrape it, each at its own time.
    pub fn comes_twice(&self) -> bool {
        let uneven = self.watched.values().filter(|it| is_uneven(&it.times_ms)).count();
        // The two samples of some series are nearly half an interval apart.
        uneven > 0 && uneven * 2 >= self.watched.len()
    }

    /// A label under some values of which nearly all series come again, but for it the same: of one target,
    /// several replicas tell them. The list is finished.
    pub fn repeated_in(&self) -> Option<String> {
        let mut values: BTreeMap<&[u8], (usize, BTreeSet<&[u8]>)> = BTreeMap::new();
        for (name, value) in self.watched.values().flat_map(|watched| &watched.labels) {
            let (count, values) = values.entry(name).or_default();
            *count += 1;
            values.insert(value);
        }
        let is_in_most = |count: usize| count * 10 >= self.watched.len() * 9;
        let is_listed = |watched: &WatchedSeries| watched.listed.is_in(self.thinned);
        // Without it, a label may be all that tells two targets apart.
        if !values.get(&b"instance"[..]).is_some_and(|(count, _)| is_in_most(*count)) {
            return None;
        }
        let (name, _) = values.into_iter().find(|(name, (count, values))| {
            let comes_again = |(sum, watched): &(&u64, &WatchedSeries)| {
                let own = watched.labels.iter().find(|label| *label.0 == **name);
                own.is_some_and(|(_, own)| {
                    let without = sum.wrapping_sub(label_hash(&(name, own)));
                    let mut others = values.iter().filter(|value| **value != &**own);
                    others.any(|value| self.has(without.wrapping_add(label_hash(&(name, value)))))
                })
            };
            // Whoever sends several values in one request is no replica's.
            let mut of_requests: BTreeMap<u32, &[u8]> = BTreeMap::new();
            let is_mixed = self.watched.values().any(|watched| {
                let own =
                    watched.labels().find(|label| label.0 == *name).map_or(&b""[..], |it| it.1);
                *of_requests.entry(watched.request).or_insert(own) != own
            });
            let listed = || self.watched.iter().filter(|(_, watched)| is_listed(watched));
            !is_mixed
                && is_in_most(*count)
                && (2..=REPLICAS_MAX).contains(&values.len())
                && !TARGET_LABELS.contains(name)
                && listed().filter(comes_again).count() * 10 >= listed().count().max(1) * 9
        })?;
        Some(String::from_utf8_lossy(name).into_owned())
    }

    /// A label that nearly all series have, whole requests with one value, and others with another: servers of
    /// several clusters or namespaces send them. The series of one server come mixed, also where exporters have
    /// such a label of their own.
    pub fn differs_by_request(&self) -> Option<&'static str> {
        PAIR_LABELS.into_iter().find(|label| self.has_whole_requests_of(label.as_bytes()))
    }

    fn has_whole_requests_of(&self, label: &[u8]) -> bool {
        let mut of_requests: BTreeMap<u32, &[u8]> = BTreeMap::new();
        let mut counts: BTreeMap<&[u8], usize> = BTreeMap::new();
        for watched in self.watched.values() {
            let own = watched.labels().find(|own| own.0 == label);
            let own = own.map_or(&b""[..], |label| label.1);
            *counts.entry(own).or_default() += 1;
            if *of_requests.entry(watched.request).or_insert(own) != own {
                return false;
            }
        }
        counts.remove(&b""[..]);
        let all = self.watched.len();
        // A request with one of them tells nothing.
        let can_tell = all >= 2 * of_requests.len();
        let large = counts.values().filter(|count| **count * 10 >= all).count();
        can_tell && large > 1 && counts.values().sum::<usize>() * 10 >= all * 9
    }

    /// True if a finished list has the series with this sum.
    fn has(&self, sum: u64) -> bool {
        let place = self.series.partition_point(|it| it.sum < sum);
        self.series.get(place).is_some_and(|it| it.sum == sum)
    }

    /// Labels of a series that the `other` does not send. Both lists are finished.
    pub fn example_beyond(&self, other: &SeriesList, has_replica_labels: bool) -> Option<String> {
        let Comparison { names, left_out } = Comparison::of(self, other, has_replica_labels);
        let is_missing =
            |sum: u64| !other.has(sum.wrapping_sub(left_out[0]).wrapping_add(left_out[1]));
        let (_, watched) = self.watched.iter().find(|(sum, watched)| {
            !watched.has_ended && watched.listed.is_in(other.thinned) && is_missing(**sum)
        })?;
        let is_named = |name: &[u8]| names.iter().any(|it| it.as_bytes() == name);
        Some(describe(&watched.labels().filter(|(name, _)| !is_named(name)).collect::<Vec<_>>()))
    }

    /// Labels with one value in nearly all series. A scraped series may bring such a label along, with a
    /// value of its own.
    fn constants(&self) -> Vec<Label<'_>> {
        let constants = self.constants.get_or_init(|| self.find_constants());
        constants.iter().map(|(name, value)| (&**name, &**value)).collect()
    }

    fn find_constants(&self) -> Vec<OwnedLabel> {
        let mut counts: BTreeMap<Label<'_>, usize> = BTreeMap::new();
        for (name, value) in self.watched.values().flat_map(|watched| &watched.labels) {
            *counts.entry((name, value)).or_default() += 1;
        }
        counts.retain(|(name, _), count| {
            *count * 10 >= self.watched.len() * 9 && !TARGET_LABELS.contains(name)
        });
        counts.keys().map(owned).collect()
    }

    /// Names of constant labels with another value in the other list, or that it does not have at all.
    fn differing<'l>(
        &self,
        constants: &[Label<'l>],
        other: &SeriesList,
        of_other: &[Label<'_>],
    ) -> Vec<&'l [u8]> {
        let differs = |(name, value): &Label<'l>| {
            let other_value = of_other.iter().find(|it| it.0 == *name).map(|it| it.1);
            other_value.map_or(!other.has_label(name), |it| it != *value).then_some(*name)
        };
        constants.iter().filter_map(differs).collect()
    }

    fn has_label(&self, name: &[u8]) -> bool {
        let mut labels = self.watched.values().flat_map(|watched| &watched.labels);
        labels.any(|label| *label.0 == *name)
    }

    /// A part of the series in order, as they would be without the labels that have this sum.
    fn without(&self, sum: u64, thinned: u32) -> impl Iterator<Item = u64> + Clone + use<'_> {
        // Smaller ones wrap around, and come last.
        let place = self.series.partition_point(|it| it.sum < sum);
        let (wrapped, first) = self.series.split_at(place);
        let all = first.iter().chain(wrapped).filter(move |it| it.is_in(thinned));
        all.map(move |it| it.sum.wrapping_sub(sum))
    }
}

impl WatchedSeries {
    fn labels(&self) -> impl Iterator<Item = Label<'_>> {
        self.labels.iter().map(|(name, value)| (&**name, &**value))
    }
}

/// Labels that tell two sources apart and no series.
struct Comparison {
    names: Vec<String>,
    /// The sum of their hashes in each source.
    left_out: [u64; 2],
}

impl Comparison {
    fn of(one: &SeriesList, other: &SeriesList, has_replica_labels: bool) -> Comparison {
        if has_replica_labels {
            return Comparison { names: Vec::new(), left_out: [0; 2] };
        }
        let constants = [one.constants(), other.constants()];
        let mut names = one.differing(&constants[0], other, &constants[1]);
        names.extend(other.differing(&constants[1], one, &constants[0]));
        names.sort_unstable();
        names.dedup();
        let left_out = constants.each_ref().map(|constants| {
            let left_out = constants.iter().filter(|(name, _)| names.contains(name));
            left_out.fold(0_u64, |sum, label| sum.wrapping_add(label_hash(label)))
        });
        let names = names.iter().map(|name| String::from_utf8_lossy(name).into_owned());
        Comparison { names: names.collect(), left_out }
    }
}

impl ListedSeries {
    fn of(series: &HashedSeries<'_>) -> ListedSeries {
        let target = series.name.wrapping_add(series.job).wrapping_add(series.instance);
        ListedSeries { sum: series.sum, place: (target >> 32) as u32 }
    }

    fn is_in(self, thinned: u32) -> bool {
        self.place.trailing_zeros() >= thinned
    }
}

/// True for the times of two senders with one interval: every other step is the same, and the ones between
/// are not. A federation that leaves out every other sample makes each second step twice as long.
fn is_uneven(times_ms: &[i64]) -> bool {
    let steps: Vec<i64> = times_ms.windows(2).map(|two| two[1] - two[0]).collect();
    let is_of_two = |steps: &[i64]| {
        let interval = steps[0] + steps[1];
        let longer = steps[0].max(steps[1]);
        (longer * 3 - interval * 2).abs() * 20 > interval
            && (steps[0] - steps[2]).abs() * 20 <= interval
            && (steps[0] - steps[1]).abs() * 10 >= interval
    };
    steps.len() >= 4 && steps.windows(3).all(is_of_two)
}

fn owned(label: &Label<'_>) -> OwnedLabel {
    (label.0.into(), label.1.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(at_ms: i64) -> NewestPoint {
        NewestPoint { at_ms, is_stale: false }
    }

    /// Lists series of these targets, heard every second for 20 s.
    fn list(external: &[(&str, &str)], targets: std::ops::Range<u32>) -> SeriesList {
        let mut list = SeriesList::new(Millis(0));
        for second in 0..20 {
            for target in targets.clone() {
                let (instance, zone) = (format!("node{target}"), format!("zone{}", target % 3));
                let mut labels =
                    vec![("__name__", "up"), ("instance", instance.as_str()), ("zone", &zone)];
                labels.extend(external);
                let labels: Vec<Label<'_>> = labels
                    .iter()
                    .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
                    .collect();
                list.on_series(&HashedSeries::of(&labels), at(second * 1000 + i64::from(target)));
            }
        }
        assert!(list.is_complete(Millis(20_000)));
        list.finish();
        assert_eq!(list.series(), targets.len());
        list
    }

    fn compare(one: &SeriesList, other: &SeriesList) -> (usize, String) {
        let likeness = one.likeness(other, false);
        assert_eq!(likeness.common, other.likeness(one, false).common);
        (likeness.percent(), likeness.differing.join(" "))
    }

    #[test]
    fn replicas_have_all_in_common_but_the_labels_that_name_them() {
        let one = list(&[("cluster", "eu"), ("replica", "a")], 0..1000);
        let same = (100, String::new());
        assert_eq!(compare(&one, &list(&[("cluster", "eu"), ("replica", "a")], 0..1000)), same);
        let other = list(&[("cluster", "eu"), ("replica", "b")], 0..1000);
        assert_eq!(compare(&one, &other), (100, "replica".to_owned()));
        let unnamed = list(&[("cluster", "eu")], 0..1000);
        assert_eq!(compare(&one, &unnamed), (100, "replica".to_owned()));
        assert_eq!(one.likeness(&other, true).common, 0, "the label counts");
    }

    #[test]
    fn a_few_series_with_a_replica_label_of_their_own_do_not_part_a_pair() {
        let federated = |replica: &str| {
            let mut list = list(&[("replica", replica)], 0..1000);
            (0..20).for_each(|number: u8| {
                list.on_series(
                    &HashedSeries::of(&[(b"instance", &[number]), (b"replica", b"federated")]),
                    at(0),
                );
            });
            list.finish();
            list
        };
        assert_eq!(compare(&federated("a"), &federated("b")), (98, "replica".to_owned()));
    }

    #[test]
    fn shards_have_nothing_in_common_and_a_replica_without_most_targets_has_all() {
        let shard = |replica, targets| list(&[("replica", replica)], targets);
        let one = shard("a", 0..500);
        assert_eq!(compare(&one, &shard("b", 500..1000)).0, 0);
        assert_eq!(compare(&one, &shard("b", 400..900)).0, 20);
        assert_eq!(compare(&one, &shard("b", 3..5)).0, 100);
        let one = shard("a", 0..100);
        let example = one.example_beyond(&shard("b", 1..100), false);
        let expected = r#"{__name__="up", instance="node0", zone="zone0"}"#;
        assert_eq!(example.as_deref(), Some(expected), "without the label that differs");
        assert_eq!(one.example_beyond(&shard("b", 0..600), false), None);
        // The only target is no replica's name.
        assert_eq!(compare(&shard("a", 1..2), &shard("a", 2..3)).0, 0);
    }

    /// Lists what senders with these external labels send, each at its own time in an interval of 15 s.
    fn shared(senders: &[(&[(&str, &str)], i64)], rounds: i64) -> SeriesList {
        let mut list = SeriesList::new(Millis(0));
        for round in 0..rounds {
            for (target, (external, phase_ms)) in
                (0..40).flat_map(|target| senders.iter().map(move |sender| (target, sender)))
            {
                let (instance, zone) = (format!("node{target}"), format!("zone{}", target % 2));
                let mut labels =
                    vec![("__name__", "up"), ("instance", &*instance), ("zone", &zone)];
                labels.extend(*external);
                let labels: Vec<Label<'_>> = labels
                    .iter()
                    .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
                    .collect();
                let offset_ms = (target * 3_770 + phase_ms * (target + 1)) % 15_000;
                list.on_request(Millis(0));
                list.on_series(&HashedSeries::of(&labels), at(round * 15_000 + offset_ms));
            }
        }
        list.finish();
        list
    }

    #[test]
    fn several_senders_that_look_like_one_are_told_by_their_series() {
        let one = shared(&[(&[("replica", "a")], 0)], 6);
        assert!(one.has_rounds());
        assert_eq!((one.comes_twice(), one.repeated_in()), (false, None));
        let same = shared(&[(&[], 0), (&[], 4_130)], 3);
        assert!(same.has_rounds());
        assert_eq!((same.comes_twice(), same.repeated_in()), (true, None));
        let named = shared(&[(&[("replica", "a")], 0), (&[("replica", "b")], 4_130)], 3);
        assert_eq!((named.comes_twice(), named.repeated_in()), (false, Some("replica".to_owned())));
        // One server probes each target from two regions, and tells both in one request.
        let mut probes = SeriesList::new(Millis(0));
        probes.on_request(Millis(0));
        for target in 0..80_u8 {
            let region: &[u8] = if target % 2 == 0 { b"eu" } else { b"us" };
            probes.on_series(
                &HashedSeries::of(&[(b"instance", &[target / 2]), (b"region", region)]),
                at(0),
            );
        }
        probes.finish();
        assert_eq!(probes.repeated_in(), None);
        // Each on a host of its own, with the same targets.
        let hosts = [[("host", "a")], [("host", "b")], [("host", "c")], [("host", "d")]];
        let hosts: Vec<(&[(&str, &str)], i64)> = hosts.iter().map(|host| (&host[..], 7)).collect();
        assert_eq!(shared(&hosts, 3).repeated_in(), None);
    }

    #[test]
    fn servers_of_two_clusters_with_one_name_are_told_by_whole_requests() {
        // Each request has ten targets of these clusters.
        let has_clusters = |requests: &[&[&str]], label: &'static str| {
            let mut list = SeriesList::new(Millis(0));
            for (number, clusters) in requests.iter().enumerate() {
                list.on_request(Millis(0));
                for target in 0..10 {
                    let instance = format!("{number}-{target}");
                    let cluster = clusters[target % clusters.len()];
                    let labels: [Label<'_>; 2] = [
                        (b"instance", instance.as_bytes()),
                        (label.as_bytes(), cluster.as_bytes()),
                    ];
                    list.on_series(&HashedSeries::of(&labels), at(0));
                }
            }
            list.finish();
            list.differs_by_request() == Some(label)
        };
        assert!(has_clusters(&[&["eu"], &["us"], &["eu"]], "cluster"));
        assert!(has_clusters(&[&["team/k8s"], &["monitoring/k8s"]], "prometheus"));
        assert!(!has_clusters(&[&["eu"], &["us"], &["eu"]], "zone"));
        let is_one = |requests: &[&[&str]]| !has_clusters(requests, "cluster");
        assert!(is_one(&[&["eu"], &["eu"]]));
        assert!(is_one(&[&["eu"], &["eu", "search"], &["search"]]), "an exporter's own");
        assert!(is_one(&[&[""], &["search"], &["logs"]]), "most series have none");
    }

    #[test]
    fn a_sender_that_misses_scrapes_is_no_pair() {
        assert!(is_uneven(&[0, 4, 15, 19, 30]));
        assert!(!is_uneven(&[0, 4, 15, 19]), "too few");
        assert!(!is_uneven(&[0, 15, 45, 60, 75]), "one is missing");
        assert!(!is_uneven(&[0, 15, 30, 45, 60]));
        assert!(!is_uneven(&[0, 10, 30, 40, 60]), "a federation");
    }

    #[test]
    fn of_too_many_series_the_same_part_is_being_listed_of_each_replica() {
        let all = |replica: &[u8], count: u32| {
            let mut list = SeriesList::new(Millis(0));
            for number in 0..count {
                let instance = number.to_string();
                list.on_series(
                    &HashedSeries::of(&[(b"instance", instance.as_bytes()), (b"replica", replica)]),
                    at(0),
                );
            }
            list.finish();
            list
        };
        let count = LISTED_SERIES_MAX * 3;
        let (one, half) = (all(b"a", count as u32), all(b"b", count as u32 / 6));
        assert!(one.series.len() <= LISTED_SERIES_MAX);
        let likeness = one.likeness(&half, false);
        assert_eq!(likeness.percent(), 100);
        assert!(likeness.common.abs_diff(count / 6) < count / 60, "{likeness:?}");
    }

    #[test]
    fn a_list_is_complete_when_the_series_have_come_again() {
        let mut list = SeriesList::new(Millis(0));
        let mut come = |series: u8, at_ms: i64| {
            list.on_series(&HashedSeries::of(&[(b"__name__", &[series])]), at(at_ms));
            list.is_complete(Millis(60_000))
        };
        assert!((0..100).all(|series| !come(series, 1_000)));
        assert!((0..100).all(|series| !come(series, 1_000)), "sent twice");
        assert_eq!((0..100).find(|series| come(*series, 16_000)), Some(89));
        assert!(!list.is_complete(Millis(1_000)));
    }

    #[test]
    fn of_a_source_that_sends_the_same_again_and_again_only_a_few_requests_are_read() {
        let mut list = SeriesList::new(Millis(0));
        let mut read = |rounds: std::ops::Range<u64>, series: std::ops::Range<u32>| {
            let is_read = |round: &u64| {
                let is_read = list.on_request(Millis(*round));
                for series in series.clone().filter(|_| is_read) {
                    list.on_series(
                        &HashedSeries::of(&[(b"instance", &series.to_le_bytes())]),
                        at(*round as i64),
                    );
                }
                is_read
            };
            rounds.filter(is_read).count()
        };
        assert_eq!(read(0..20, 0..1_000), 20, "each scrape of a source is read");
        let read_known = read(1_000..9_000, 0..1_000);
        assert!((8 * 20..8 * 20 + 20).contains(&read_known), "{read_known}");
        // Its other targets are back.
        assert_eq!(read(9_000..9_010, 0..9_000), 10, "there may be more");
        list.finish();
        assert_eq!(list.series(), 9_000);
    }

    #[test]
    fn series_that_have_ended_are_not_listed_and_not_waited_for() {
        let mut list = SeriesList::new(Millis(0));
        let mut come = |series: u8, newest| {
            list.on_series(&HashedSeries::of(&[(b"__name__", &[series])]), newest)
        };
        (0..100).for_each(|series| come(series, at(0)));
        (50..100).for_each(|series| come(series, NewestPoint { at_ms: 1, is_stale: true }));
        (0..50).for_each(|series| come(series, at(2)));
        assert!(list.is_complete(Millis(60_000)));
        list.finish();
        assert_eq!(list.series(), 50);
        (60..70).for_each(|series| {
            list.on_series(&HashedSeries::of(&[(b"__name__", &[series])]), at(3))
        });
        list.finish();
        assert_eq!(list.series(), 60, "they are back");
    }

    #[test]
    fn a_sketch_is_small_and_still_tells_replicas_from_shards() {
        let [one, same, half, other] =
            [("a", 0..20_000), ("b", 0..20_000), ("b", 0..10_000), ("b", 20_000..40_000)]
                .map(|(replica, targets)| list(&[("replica", replica)], targets));
        let sketch = one.sketch();
        assert!(sketch.series.len() <= SKETCHED_SERIES_MAX);
        assert_eq!(compare(&sketch, &same), (100, "replica".to_owned()));
        assert_eq!(compare(&sketch, &half).0, 100);
        assert_eq!(compare(&sketch, &other).0, 0);
        let coverage = sketch.likeness(&half, false).coverage_percent();
        assert!(coverage[1].abs_diff(50) < 10, "{coverage:?}");
    }
}
