//! The series that the replicas of a cluster scrape, and the requests in which each sends a round.
//!
//! Labels and values are those of the benchmarks' [`Fleet`]. Every sample has the time of its scrape,
//! also where cAdvisor would bring its own, because only then can a doubled round be told.

use std::collections::HashMap;

use crate::fleet::{self, Fleet, INTERVAL_MS, SAMPLES, TARGET_SERIES};
use crate::message::{Format, Message, STALE, Sample};
use crate::pages::{Shape as Page, random};

/// The label that tells clusters apart, and the one that tells replicas apart.
pub const CLUSTER_LABEL: &str = "cluster";
pub const REPLICA_LABEL: &str = "prometheus_replica";

/// The places of these two among all labels. Each sender has its own values for them.
const CLUSTER: u32 = 0;
const REPLICA: u32 = 1;

/// Two replicas scrape a target at most so far apart: clearly less than half an interval, at which
/// either neighbour could be called the same round.
const REPLICA_DISTANCE_MS: i64 = 6_000;

/// The size of a cluster, and the `queue_config` of its replicas.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The targets take these pages in turn.
    pub pages: &'static [Page],
    pub series: usize,
    /// At most [`TARGET_SERIES`].
    pub target_series: usize,
    /// Each series has a further label of 1 KiB.
    pub has_long_labels: bool,
    /// All targets are scraped within the first seconds of a round, so one request has them all.
    pub is_bunched: bool,
    pub shards: usize,
    /// `max_samples_per_send`.
    pub batch_samples: usize,
    /// `batch_send_deadline`.
    pub deadline_ms: i64,
}

pub struct Scrapes {
    layout: Layout,
    fleet: Fleet,
    /// Each label once, so that millions of series fit into memory.
    labels: Vec<(String, String)>,
    /// The places of each series' labels, sorted by name. Each target's last series is `up`.
    series: Vec<Box<[u32]>>,
}

/// The values of a sender's external labels. `None`: it lacks that label.
#[derive(Clone, Default)]
pub struct External {
    pub cluster: Option<String>,
    pub replica: Option<String>,
}

/// One request of each round.
#[derive(Default)]
pub struct Batch {
    /// Each series, with the time from the begin of the round to its scrape. Ascending in that.
    series: Vec<(u32, i32)>,
}

impl Layout {
    /// A cluster of applications, with Prometheus' defaults.
    pub const DEFAULT: Layout = Layout {
        pages: &[Page::Application],
        series: 100_000,
        target_series: TARGET_SERIES,
        has_long_labels: false,
        is_bunched: false,
        shards: 4,
        batch_samples: SAMPLES,
        deadline_ms: 5_000,
    };
}

impl Batch {
    pub fn samples(&self) -> usize {
        self.series.len()
    }

    /// Returns the time from the begin of a round until the request is sent.
    pub fn due_ms(&self) -> i64 {
        self.series.last().map_or(0, |(_, offset_ms)| (*offset_ms).into())
    }
}

impl Scrapes {
    /// Rounds up to whole targets.
    pub fn new(layout: Layout) -> Scrapes {
        let targets = layout.series.div_ceil(layout.target_series);
        let fleet = Fleet::new(layout.pages, targets * TARGET_SERIES);
        let mut labels =
            Vec::from([CLUSTER_LABEL, REPLICA_LABEL].map(|it| (it.to_owned(), String::new())));
        let (mut places, mut series) = (HashMap::new(), Vec::new());
        for number in 0..targets * layout.target_series {
            let unlabelled = fleet::Replica { number: 0, shards: 1, is_labelled: false };
            let mut own = vec![CLUSTER, REPLICA];
            for (name, value) in fleet.labels(in_fleet(layout, number), unlabelled) {
                own.push(*places.entry((name, value)).or_insert_with(|| {
                    labels.push((name.into(), value.into()));
                    labels.len() as u32 - 1
                }));
            }
            if layout.has_long_labels && !is_up(layout, number) {
                own.push(labels.len() as u32);
                labels.push(("query".into(), long_value(number)));
            }
            own.sort_by_key(|place| &labels[*place as usize].0);
            series.push(own.into());
        }
        Scrapes { layout, fleet, labels, series }
    }

    pub fn count(&self) -> usize {
        self.series.len()
    }

    /// Returns the labels of a series, sorted by name.
    pub fn labels<'a>(
        &'a self,
        series: usize,
        external: &'a External,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.series[series].iter().filter_map(|&place| {
            let (name, value) = &self.labels[place as usize];
            let value = match place {
                CLUSTER => external.cluster.as_ref()?,
                REPLICA => external.replica.as_ref()?,
                _ => value,
            };
            Some((name.as_str(), value.as_str()))
        })
    }

    /// Returns the requests of one round of a replica, by shard.
    pub fn batches(&self, replica: usize) -> Vec<Vec<Batch>> {
        let Layout { target_series, shards, batch_samples, deadline_ms, .. } = self.layout;
        let scrape = |target| (self.offset_ms(target, replica), target);
        let mut scrapes = Vec::from_iter((0..self.count() / target_series).map(scrape));
        scrapes.sort_unstable();
        let mut queues = Vec::from_iter((0..shards).map(|_| Vec::<Batch>::new()));
        for (offset_ms, target) in scrapes {
            let has_room = |batch: &Batch| {
                batch.samples() < batch_samples
                    && offset_ms - i64::from(batch.series[0].1) <= deadline_ms
            };
            for series in target * target_series..(target + 1) * target_series {
                let queue = &mut queues[random((series << 1 | replica) as u64) as usize % shards];
                let entry = (series as u32, offset_ms as i32);
                match queue.last_mut().filter(|batch| has_room(batch)) {
                    Some(batch) => batch.series.push(entry),
                    None => queue.push(Batch { series: vec![entry] }),
                }
            }
        }
        queues.retain(|queue| !queue.is_empty());
        queues
    }

    /// Returns the body of a batch in the round that begins at `round_ms`. `has_failed` is asked for each target.
    pub fn body(
        &self,
        batch: &Batch,
        round_ms: i64,
        external: &External,
        format: Format,
        has_failed: impl Fn(usize) -> bool,
    ) -> Vec<u8> {
        let mut message = Message::new(format);
        for &(series, offset_ms) in &batch.series {
            let (series, time_ms) = (series as usize, round_ms + i64::from(offset_ms));
            let value = match has_failed(series / self.layout.target_series) {
                false => self.fleet.value(in_fleet(self.layout, series), time_ms),
                true if is_up(self.layout, series) => 0.0,
                true => STALE,
            };
            message.push(self.labels(series, external), Sample { value, time_ms });
        }
        message.finish()
    }

    /// Returns the time from the begin of a round to a replica's scrape of a target.
    fn offset_ms(&self, target: usize, replica: usize) -> i64 {
        let dice = |salt: u64, sides: i64| (random(target as u64 | salt << 40) >> 1) as i64 % sides;
        let (first_ms, distance_ms) = match self.layout.is_bunched {
            true => (dice(1, 3_000), REPLICA_DISTANCE_MS),
            false => (dice(1, INTERVAL_MS), dice(2, 2 * REPLICA_DISTANCE_MS) - REPLICA_DISTANCE_MS),
        };
        (first_ms + replica as i64 * distance_ms).rem_euclid(INTERVAL_MS)
    }
}

fn is_up(layout: Layout, series: usize) -> bool {
    (series + 1).is_multiple_of(layout.target_series)
}

/// Returns a series' number in the fleet. A smaller target has the begin of its page, and its `up`.
fn in_fleet(layout: Layout, series: usize) -> usize {
    let (target, place) = (series / layout.target_series, series % layout.target_series);
    target * TARGET_SERIES + if is_up(layout, series) { TARGET_SERIES - 1 } else { place }
}

/// Returns 1 KiB of SQL, as an exporter of slow queries has in a label.
fn long_value(series: usize) -> String {
    let column =
        |it: usize| format!("t{}.column_{:03x}", it % 7, random((series << 8 | it) as u64) >> 52);
    format!("SELECT {}", Vec::from_iter((0..68).map(column)).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample of a Prometheus 3.5 had 54 bytes on the pages of a real Kubernetes, and 460 decoded.
    #[test]
    fn a_round_has_each_series_once_and_a_sample_the_size_of_a_real_one() {
        let layout = Layout { pages: &fleet::KUBERNETES, series: 42_000, ..Layout::DEFAULT };
        let scrapes = Scrapes::new(layout);
        let batches = Vec::from_iter(scrapes.batches(1).into_iter().flatten());
        let mut sent = Vec::from_iter(batches.iter().flat_map(|it| &it.series).map(|it| it.0));
        sent.sort_unstable();
        assert_eq!(sent, Vec::from_iter(0..42_000));

        let external = External { cluster: None, replica: Some("prometheus-k8s-1".into()) };
        let body = |it| scrapes.body(it, 1_770_000_000_000, &external, Format::V1, |_| false);
        let bodies = Vec::from_iter(batches.iter().map(body));
        let decoded = bodies.iter().map(|it| snap::raw::decompress_len(it).expect("a block"));
        let sizes = [bodies.concat().len(), decoded.sum()].map(|bytes| bytes / sent.len());
        assert!((48..=66).contains(&sizes[0]) && (430..=490).contains(&sizes[1]), "{sizes:?}");
    }

    #[test]
    fn only_gauges_fall() {
        let scrapes = Scrapes::new(Layout { series: 4000, ..Layout::DEFAULT });
        let (external, mut gauges) = (External::default(), 0);
        for series in 0..scrapes.count() {
            let value = |round| scrapes.fleet.value(series, round * INTERVAL_MS);
            if !(0..10).map(value).is_sorted() {
                let (_, name) = scrapes.labels(series, &external).next().expect("a name");
                assert!(name.ends_with("_bytes"), "{name}");
                gauges += 1;
            }
        }
        assert!(gauges > 0);
    }
}
