//! Targets as the prometheus-operator labels them, and the requests in which a Prometheus sends them.
//!
//! Everything follows from the number of a series, so each run has the same bodies. `perf/` uses this file too.

use super::pages::{Labels, PageSeries, VARIANTS, random};
pub use super::pages::{Shape, TARGET_SERIES};

/// The most samples that a Prometheus sends in one request.
pub const SAMPLES: usize = 2000;

pub const INTERVAL_MS: i64 = 15_000;

/// cAdvisor looks at a container every 10 to 20 s. Here the distances repeat after so many rounds.
pub const PERIOD_ROUNDS: i64 = 4;
pub const LOOK_JITTER_MS: i64 = 5_000;

/// The shapes of a Kubernetes, in their shares of its series.
pub const KUBERNETES: [Shape; 21] = {
    use Shape::{ApiServer as A, Cadvisor as C, Federation as F, KubeState as K, Rules as R};
    [C, A, C, K, C, A, C, C, R, C, A, C, K, C, A, C, F, C, A, C, C]
};

pub struct Fleet {
    /// By shape and variant.
    pages: Vec<[Vec<PageSeries>; VARIANTS]>,
    targets: Vec<(Shape, Labels)>,
}

/// One Prometheus.
#[derive(Clone, Copy, Debug)]
pub struct Replica {
    pub number: u64,
    pub shards: usize,
    /// It gives each series the label `prometheus_replica`.
    pub is_labelled: bool,
}

/// One request of a round.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub shard: usize,
    /// Each series, with the part of the interval that has passed when it is scraped. Ascending in that.
    pub series: Vec<(usize, f64)>,
}

impl Batch {
    /// Returns the part of the interval after which the batch is full.
    pub fn due(&self) -> f64 {
        self.series.last().map_or(0.0, |(_, phase)| *phase)
    }
}

impl Fleet {
    /// Rounds up to whole targets, which take these shapes in turn.
    pub fn new(shapes: &[Shape], series: usize) -> Fleet {
        let targets = (0..series.div_ceil(TARGET_SERIES)).zip(shapes.iter().cycle());
        Fleet {
            pages: Shape::ALL.map(|shape| std::array::from_fn(|it| shape.page(it))).into(),
            targets: targets.map(|(number, shape)| (*shape, shape.target_labels(number))).collect(),
        }
    }

    fn on_page(&self, series: usize) -> (Shape, &PageSeries) {
        let (target, (shape, _)) = (series / TARGET_SERIES, &self.targets[series / TARGET_SERIES]);
        (*shape, &self.pages[*shape as usize][target % VARIANTS][series % TARGET_SERIES])
    }

    pub fn has_own_times(&self, series: usize) -> bool {
        self.on_page(series).1.clock.is_some()
    }

    /// Returns the time of a series' sample in a scrape. `None`: the scrape before has had the same one.
    pub fn time(&self, series: usize, scrape_ms: i64) -> Option<i64> {
        let (shape, PageSeries { clock, .. }) = self.on_page(series);
        let Some(clock) = clock else { return Some(scrape_ms) };
        let clock = random((series / TARGET_SERIES * TARGET_SERIES + clock) as u64);
        let phase = (clock % INTERVAL_MS as u64) as i64;
        let look = |round: i64| {
            let jitter = (clock >> (16 + 10 * (round % PERIOD_ROUNDS)) & 1023) as i64;
            let jitter = jitter * LOOK_JITTER_MS / 1024 * i64::from(shape == Shape::Cadvisor);
            round * INTERVAL_MS + phase + jitter
        };
        let round = (scrape_ms - phase) / INTERVAL_MS;
        let time = if look(round) <= scrape_ms { look(round) } else { look(round - 1) };
        (time > scrape_ms - INTERVAL_MS).then_some(time)
    }

    /// Returns the value of a series at a time: counters that rise, sums of seconds, gauges of bytes, and the many
    /// that stay at 0 or 1.
    pub fn value(&self, series: usize, time_ms: i64) -> f64 {
        let (shape, PageSeries { labels, .. }) = self.on_page(series);
        let (random, [zeros, ones]) = (random(series as u64), shape.resting_eighths());
        let (start, rate) = ((random >> 40) as f64, (random >> 8 & 0xff) as f64);
        let elapsed_s = (time_ms % 1_000_000_000 / 1000) as f64;
        match random & 7 {
            // Every target is up.
            _ if series % TARGET_SERIES == TARGET_SERIES - 1 => 1.0,
            eighth if eighth < zeros => 0.0,
            eighth if eighth < zeros + ones => 1.0,
            ..5 => start + rate * elapsed_s,
            5 | 6 => (start + rate * elapsed_s) * 0.001_37,
            // Only a gauge may fall. The proxy takes a falling counter for each replica's own, and fills it in no more.
            _ if labels[0].1.ends_with("_bytes") => {
                4096.0 * (start + rate * elapsed_s % 97.0).floor()
            }
            _ => 4096.0 * (start + rate * elapsed_s),
        }
    }

    /// Returns the labels of a series, sorted by name.
    pub fn labels(&self, series: usize, replica: Replica) -> Vec<(&str, &str)> {
        let own =
            self.on_page(series).1.labels.iter().chain(&self.targets[series / TARGET_SERIES].1);
        let mut labels: Vec<_> = own.map(|(name, value)| (*name, value.as_str())).collect();
        labels.push(("prometheus", "monitoring/k8s"));
        let name = ["prometheus-k8s-0", "prometheus-k8s-1"][replica.number as usize % 2];
        labels.extend(replica.is_labelled.then_some(("prometheus_replica", name)));
        labels.sort_unstable();
        labels
    }

    /// Returns the requests of one round in their order. Each replica scrapes the targets in an order of its
    /// own, and deals the series out to its shards in turn.
    pub fn batches(&self, replica: Replica) -> Vec<Batch> {
        let phase = |target: usize| {
            (random(target as u64 ^ (replica.number + 1) << 40) >> 11) as f64 / (1_u64 << 53) as f64
        };
        let mut targets: Vec<_> = (0..self.targets.len()).map(|it| (it, phase(it))).collect();
        targets.sort_by(|one, other| one.1.total_cmp(&other.1));
        let empty = |shard| Batch { shard, series: Vec::new() };
        let (mut open, mut full): (Vec<Batch>, _) =
            ((0..replica.shards).map(empty).collect(), Vec::new());
        for (target, phase) in targets {
            for series in target * TARGET_SERIES..(target + 1) * TARGET_SERIES {
                let shard = (series + replica.number as usize) % replica.shards;
                open[shard].series.push((series, phase));
                if open[shard].series.len() == SAMPLES {
                    full.push(std::mem::replace(&mut open[shard], empty(shard)));
                }
            }
        }
        full.extend(open.into_iter().filter(|batch| !batch.series.is_empty()));
        full
    }
}
