//! The limits of the simulated storage, with the answers of Cortex 1.21 and Thanos 0.41.

use std::collections::{BTreeMap, BTreeSet};

use highlander::verify::series::{Labels, Sample};
use highlander::verify::servers::{Point, Write};

use super::world::{MINUTE, NOW, time};
use crate::dice::Dice;

/// The storage has forgotten a series that has had no sample since, and counts it as new.
const ACTIVE_FROM: i64 = NOW - 30 * MINUTE;

/// The default has no limit.
#[derive(Default)]
pub struct Limits {
    oldest_taken: Option<i64>,
    is_at_series_limit: bool,
    /// It rejects one sample in a few hundred.
    is_fussy: bool,
    request_samples_max: Option<usize>,
    /// Like Prometheus it keeps nothing of a request with a bad sample, and else the good ones.
    rolls_back: bool,
    pub bucket: Option<Bucket>,
    /// Like a TSDB, a storage with limits ignores a sample that it has got before.
    seen: Option<BTreeSet<(Labels, i64)>>,
    /// The time of each series' newest point, if the storage has no out-of-order window.
    newest: Option<BTreeMap<Labels, i64>>,
}

/// A rate limit, less what the live senders use of it.
pub struct Bucket {
    pub samples_per_second: u32,
    samples: i64,
    filled_at: i64,
    /// The times at which it was empty after it had taken a request. Live data is lost then.
    pub episodes: u32,
    is_empty: bool,
}

type Answer = Result<(), (u16, &'static str)>;

impl Limits {
    pub fn random(dice: &mut Dice) -> Limits {
        Limits {
            oldest_taken: dice.chance(50).then(|| time(dice, 30..110)),
            is_at_series_limit: dice.chance(25),
            is_fussy: dice.chance(20),
            request_samples_max: dice.chance(30).then(|| dice.between(5, 200) as usize),
            rolls_back: dice.chance(25),
            bucket: dice.chance(30).then(|| Bucket::new(dice.one_of(&[110, 150, 300]))),
            seen: Some(BTreeSet::new()),
            newest: None,
        }
    }

    pub fn of_rate(samples_per_second: u32) -> Limits {
        let bucket = Some(Bucket::new(samples_per_second));
        Limits { bucket, seen: Some(BTreeSet::new()), ..Limits::default() }
    }

    pub fn of_request(samples_max: usize) -> Limits {
        Limits { request_samples_max: Some(samples_max), ..Limits::default() }
    }

    pub fn of_series() -> Limits {
        Limits { is_at_series_limit: true, seen: Some(BTreeSet::new()), ..Limits::default() }
    }

    /// Like Prometheus 3.5 without an out-of-order window.
    pub fn in_order(storage: &BTreeMap<Labels, Vec<Sample>>) -> Limits {
        let newest = storage.iter().filter_map(|it| Some((it.0.clone(), it.1.last()?.time)));
        let (newest, seen) = (Some(newest.collect()), Some(BTreeSet::new()));
        Limits { newest, seen, rolls_back: true, ..Limits::default() }
    }

    pub fn is_any(&self) -> bool {
        self.seen.is_some()
    }

    /// Returns the storage's error for a sample.
    pub fn objection(&self, labels: &Labels, time: i64, stored: &[Sample]) -> Option<&'static str> {
        let is_new = stored.last().is_none_or(|it| it.time < ACTIVE_FROM);
        if self.oldest_taken.is_some_and(|it| time < it) {
            Some("err: too old sample")
        } else if self.newest.as_ref().is_some_and(|it| it.get(labels) > Some(&time)) {
            Some("out of order sample")
        } else if self.is_at_series_limit && is_new {
            Some("per-user series limit of 100 exceeded")
        } else if self.is_fussy && labels.metric() == "threads_count" && time / 1000 % 97 == 0 {
            Some("err: duplicate sample for timestamp")
        } else {
            None
        }
    }

    /// Returns the points that the storage keeps of a request, and its answer.
    pub fn receive<'w>(
        &mut self,
        writes: &'w [Write],
        storage: &BTreeMap<Labels, Vec<Sample>>,
        now: i64,
    ) -> (Vec<(&'w Labels, &'w Point)>, Answer) {
        let all = writes.iter().flat_map(|it| it.points.iter().map(|point| (&it.labels, point)));
        let (mut kept, mut error) = (Vec::from_iter(all), None);
        if self.request_samples_max.is_some_and(|it| kept.len() > it) {
            return (Vec::new(), Err((413, "too many samples")));
        } else if self.bucket.as_mut().is_some_and(|it| !it.take(kept.len() as i64, now)) {
            return (Vec::new(), Err((429, "ingestion rate limit exceeded")));
        }
        kept.retain(|(labels, point)| {
            let stored = storage.get(labels).map_or(&[][..], Vec::as_slice);
            let objection = self.objection(labels, point.time(), stored);
            error = error.or(objection);
            objection.is_none()
        });
        // Prometheus has no limit of series.
        if error.is_some() && self.rolls_back && !self.is_at_series_limit {
            kept.clear();
        }
        if let Some(newest) = &mut self.newest {
            newest.extend(kept.iter().map(|it| (it.0.clone(), it.1.time())));
        }
        if let Some(seen) = &mut self.seen {
            kept.retain(|it| seen.insert((it.0.clone(), it.1.time())));
        }
        (kept, error.map_or(Ok(()), |it| Err((400, it))))
    }
}

impl Bucket {
    fn new(samples_per_second: u32) -> Bucket {
        Bucket { samples_per_second, samples: 0, filled_at: 0, episodes: 0, is_empty: false }
    }

    /// The burst is that of two seconds.
    fn take(&mut self, samples: i64, now: i64) -> bool {
        let rate = i64::from(self.samples_per_second);
        self.samples = (2 * rate).min(self.samples + (now - self.filled_at) * rate / 1000);
        self.filled_at = now;
        let is_taken = samples <= self.samples;
        self.samples -= if is_taken { samples } else { 0 };
        self.episodes += u32::from(!is_taken && !self.is_empty);
        self.is_empty = !is_taken;
        is_taken
    }
}
