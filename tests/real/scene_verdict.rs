//! The judge's findings in a run of scenes, less those that the world recognises as a known limit.
//!
//! Besides single series it checks what a query would show: `up`, counters, buckets and sums.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use crate::judge::{Case, Finding, Interval, Sample};
use crate::recorder::{Labels, Record, Recorded};
use crate::scenes::{BUCKET, BUCKET_BOUNDS, COUNTER, Job, Scene};

/// Prometheus aligns punctual scrapes, and the proxy knows an interval to 16 ms.
const JITTER_MIN_MS: i64 = 20;

/// Late scrapes of a busy machine can shorten the interval that the proxy knows, for at most so many rounds.
const UNEVEN_ROUNDS: i64 = 12;
/// The longest wait of a sample in a default batch.
const BATCH_WAIT_MS: i64 = 5_000;
/// Further faults are only counted. The judge looks again and again, on the machine that it judges.
const FAULTS_SHOWN: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Limit {
    /// The series begins one round after its first sample, or with a sample that has overtaken the first two in an
    /// earlier batch.
    AtBegin,
    /// The sample is of a target's first or last scrape, which the other replica has made less than a round apart.
    FirstOrLastScrape,
    /// A replica scraped the sample while it was lost: after its restart, or cut off.
    Late,
    /// The busy machine has delayed a scrape by more than a tenth of the interval.
    Uneven,
    /// A replica had delivered only some buckets of a scrape: for good, or as it began or resumed the series.
    PartOfScrape,
    /// A replica has read a value more than half an interval after the time that it has given the sample.
    ReadLate,
    /// The promoted replica has dropped its sample of that round, or its stale marker, after a 429.
    Throttled,
    /// A scrape has failed right after a standstill, less than a round from its replica's next or last one.
    AfterPause,
}

/// The records and events of a run.
pub struct World<'w> {
    pub jobs: &'w [Job],
    /// Samples between the replicas and the proxy.
    pub pushed: Record,
    /// Samples between the proxy and the storage.
    pub delivered: Record,
    /// Replica and time of each restart, and of each cut between it and the proxy.
    pub absences: &'w [(usize, i64)],
    /// Samples of this time are judged.
    pub period: Range<i64>,
}

#[derive(Debug, Default)]
pub struct SceneVerdict {
    /// Stored samples by job and replica.
    pub stored: BTreeMap<&'static str, [usize; 2]>,
    pub faults: Vec<String>,
    limits: BTreeMap<Limit, usize>,
}

/// One series, as the replicas had it and as the storage has it.
struct Witness<'w> {
    labels: &'w Labels,
    job: &'w Job,
    /// With every try, and whatever its answer was.
    pushed: Vec<Recorded>,
    acknowledged: Vec<Recorded>,
    /// In the order of arrival, each with the replica that has pushed it.
    stored: Vec<Recorded>,
    /// Time and deviation of each scrape that was not a whole number of intervals after the last.
    deviations: Vec<(i64, i64)>,
}

impl SceneVerdict {
    pub fn of(world: &World) -> SceneVerdict {
        let mut verdict = SceneVerdict::default();
        for (labels, delivered) in &world.delivered {
            // A sample may be delivered before its push is answered and recorded.
            let judged = delivered.iter().filter(|it| it.time < world.period.end);
            let is_wrong = |it: &&Recorded| {
                it.replica.is_some() || it.status == 400 || world.origin(labels, it, None).is_none()
            };
            let wrong = judged.filter(is_wrong);
            let wrong =
                wrong.map(|it| format!("{labels:?}: rejected, labelled or foreign: {it:?}"));
            verdict.faults.extend(wrong);
        }
        let all: Vec<Witness> = world.pushed.keys().map(|it| Witness::of(world, it)).collect();
        let lost = world.lost_spans();
        for series in &all {
            let counts = verdict.stored.entry(series.job.name).or_default();
            let judged = series.stored.iter().filter(|it| world.period.contains(&it.time));
            judged.for_each(|it| counts[for_judge(it).replica] += 1);
            // A relabelled series ends while a replica goes on with it: its sum is judged instead.
            if !series.is_relabelled() {
                let changes = series.job.scene.changes_targets();
                let is_replaced = |sample| changes && differ_at(&all, sample);
                verdict.judge_series(series, &world.period, &lost, is_replaced);
            }
        }
        for counter in all.iter().filter(|it| it.name() == COUNTER) {
            let of_target =
                |name| all.iter().filter(move |it| is_of_target(it.labels, counter.labels, name));
            match (counter.is_relabelled(), counter.labels.contains_key("team")) {
                (false, _) => verdict.judge_buckets(of_target(BUCKET).collect(), &world.period),
                (true, false) => verdict.judge_sum(of_target(COUNTER).collect(), &world.period),
                (true, true) => {}
            }
        }
        verdict
    }

    /// Asserts that there is no fault, and that the limits have not excused much of the run.
    ///
    /// A replica that writes directly drops all that it sends while the storage throttles. So that
    /// limit has the size which the test gives it, and the test checks the time of each 429.
    pub fn assert_whole(&self) {
        let first = &self.faults[..self.faults.len().min(FAULTS_SHOWN)];
        assert!(first.is_empty(), "{self}; the first faults:\n{}", first.join("\n"));
        let stored: usize = self.stored.values().flatten().sum();
        let excused = self.limits.iter().filter(|(limit, _)| **limit != Limit::Throttled);
        assert!(excused.map(|(_, count)| count).sum::<usize>() <= stored / 20, "{self}");
    }

    /// Returns whether a 429 has cost the storage anything.
    pub fn has_throttled_losses(&self) -> bool {
        self.limits.contains_key(&Limit::Throttled)
    }

    fn note(
        &mut self,
        series: &[&Witness],
        time: i64,
        limit: Option<Limit>,
        what: &dyn fmt::Debug,
    ) {
        match limit {
            Some(limit) => *self.limits.entry(limit).or_default() += 1,
            None => {
                let shown = series.iter().filter(|_| self.faults.len() < FAULTS_SHOWN);
                let histories: String = shown.map(|it| it.history_around(time)).collect();
                self.faults.push(format!("{what:?}, in milliseconds from {time}:{histories}"));
            }
        }
    }

    /// `is_replaced`: the series' target comes or goes, while the other replica has one that this lacks.
    fn judge_series(
        &mut self,
        series: &Witness,
        period: &Range<i64>,
        lost: &[LostSpan],
        is_replaced: impl Fn(Sample) -> bool,
    ) {
        let acknowledged: Vec<Sample> = series.acknowledged.iter().map(for_judge).collect();
        let stored: Vec<Sample> = series.stored.iter().map(for_judge).collect();
        let interval = |time| Interval::even(series.interval_ms(), series.jitter_at(time));
        let case = Case { acknowledged: &acknowledged, stored: &stored, interval: &interval };
        for finding in case.findings() {
            let (sample, limit) = match finding {
                Finding::Missing { sample, .. }
                    if series.lacks_beside(sample) && is_replaced(sample) =>
                {
                    continue;
                }
                Finding::FalseMarker { goes_on, .. } if is_replaced(goes_on) => continue,
                Finding::FalseMarker { marker, goes_on } if series.follows_too_soon(marker) => {
                    (goes_on, Some(Limit::AfterPause))
                }
                Finding::Missing { sample, before: None, after: Some(after) }
                    if after.time - sample.time <= interval(sample.time).gap
                        || series.is_overtaken(sample, after) =>
                {
                    (sample, Some(Limit::AtBegin))
                }
                Finding::Missing { sample, before, after }
                    if series.is_first_or_last(sample, before, after) =>
                {
                    (sample, Some(Limit::FirstOrLastScrape))
                }
                Finding::Missing { sample, .. } | Finding::FalseMarker { goes_on: sample, .. } => {
                    (sample, series.limit_of(sample, lost).or(series.limit_of_round(sample)))
                }
                Finding::Doubled(_, sample) => (sample, series.limit_of(sample, &[])),
                Finding::MissingMarker(sample) => {
                    (sample, series.has_dropped_marker().then_some(Limit::Throttled))
                }
                Finding::OutOfOrder { sample, .. } => (sample, None),
            };
            if period.contains(&sample.time) {
                self.note(&[series], sample.time, limit, &finding);
            }
        }
        let values = series.stored.iter().filter(|it| period.contains(&it.time) && !it.is_marker());
        let values: Vec<&Recorded> = values.collect();
        if [COUNTER, BUCKET].contains(&series.name()) {
            for two in values.windows(2).filter(|two| two[1].value() < two[0].value()) {
                let limit = series.is_read_late(two[0]).then_some(Limit::ReadLate);
                self.note(&[series], two[1].time, limit, &("the counter falls", two));
            }
        }
        for down in values.iter().filter(|it| series.name() == "up" && it.value() == 0.0) {
            let reach = series.interval_ms() / 2 - series.jitter_at(down.time);
            let is_up = |it: &&Recorded| it.value() == 1.0 && (it.time - down.time).abs() < reach;
            if let Some(up) = series.acknowledged.iter().find(is_up) {
                let limit =
                    series.limit_of(for_judge(up), lost).or(series.limit_of_round(for_judge(up)));
                let is_off_schedule = series.follows_too_soon(for_judge(down));
                let limit = limit.or(is_off_schedule.then_some(Limit::AfterPause));
                self.note(&[series], down.time, limit, &"down, though a replica reached it");
            }
        }
    }

    fn judge_buckets(&mut self, mut buckets: Vec<&Witness>, period: &Range<i64>) {
        buckets.sort_by_key(|it| BUCKET_BOUNDS.iter().position(|bound| *bound == it.labels["le"]));
        for time in stored_times(&buckets, period) {
            let values: Vec<f64> = buckets.iter().filter_map(|it| it.value_at(time)).collect();
            if !values.is_sorted() {
                let is_part =
                    buckets.iter().any(|it| it.scrapes_near(time) != buckets[0].scrapes_near(time));
                let is_dropped = |it: &Recorded| it.time == time && it.status == 429;
                let is_throttled = buckets.iter().any(|it| it.pushed.iter().any(is_dropped));
                let limit = is_part.then_some(Limit::PartOfScrape);
                let limit = limit.or(is_throttled.then_some(Limit::Throttled));
                self.note(&buckets, time, limit, &("buckets out of order", values));
            }
        }
    }

    /// A sum over the counter before and after its relabelling must see one of the two.
    ///
    /// Even a lone Prometheus ends the old series a moment after the new one begins, or a round before.
    fn judge_sum(&mut self, versions: Vec<&Witness>, period: &Range<i64>) {
        let times = [stored_times(&versions, period), vec![period.end]].concat();
        let time_with = |count: usize| -> i64 {
            let live = |time| versions.iter().filter_map(|it| it.value_at(time)).count();
            times.windows(2).filter(|two| live(two[0]) == count).map(|two| two[1] - two[0]).sum()
        };
        let (empty_ms, doubled_ms) = (time_with(0), time_with(2));
        // The promoted replica drops a request after a 429, as it would without the proxy.
        let is_throttled = |two: &&[i64]| {
            let mut pushed = versions.iter().flat_map(|it| &it.pushed);
            pushed.any(|it| it.status == 429 && (two[0] + 1..two[1]).contains(&it.time))
        };
        let pauses = times.windows(2).filter(|two| !is_throttled(two));
        let longest_ms = pauses.map(|two| two[1] - two[0]).max().unwrap_or(i64::MAX);
        let interval = versions[0].interval_ms();
        if versions.len() != 2
            || doubled_ms > interval / 2 && !versions.iter().any(|it| it.has_dropped_marker())
            || empty_ms > interval * 3 / 2
            || longest_ms > interval * 5 / 2
        {
            let what = format!(
                "the sum of {} series is doubled for {doubled_ms} ms, empty for {empty_ms} ms, \
                 and has a pause of {longest_ms} ms",
                versions.len()
            );
            self.note(&versions, period.end, None, &what);
        }
    }
}

impl fmt::Display for SceneVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SceneVerdict { stored, faults, limits } = self;
        write!(f, "faults {}, limits {limits:?}, stored of each replica {stored:?}", faults.len())
    }
}

/// A replica, and the time from its restart or cut to its next push.
type LostSpan = (usize, Range<i64>);

impl World<'_> {
    /// Finds the push of a delivered sample. A stale marker that the proxy has made stands for a replica's good
    /// scrape without the series, less than an interval away.
    ///
    /// Two replicas may scrape a target in the same millisecond, and push the very same sample. It counts as that of
    /// `preferred`: nothing in the storage tells the two apart.
    fn origin(
        &self,
        labels: &Labels,
        delivered: &Recorded,
        preferred: Option<usize>,
    ) -> Option<Recorded> {
        let pushed = self.pushed.get(labels)?;
        let is_same = |it: &&Recorded| (it.time, it.bits) == (delivered.time, delivered.bits);
        if let found @ Some(_) =
            pushed.iter().filter(is_same).min_by_key(|it| it.replica != preferred)
        {
            return found.copied();
        }
        // It also ends a fill of a target that has turned out to be replaced.
        let ended = pushed.iter().find(|it| it.time == delivered.time && delivered.is_marker());
        if let Some(it) = ended.filter(|_| self.job(labels).scene.changes_targets()) {
            return Some(Recorded { replica: it.replica, ..*delivered });
        }
        let (_, ups) = self.pushed.iter().find(|(it, _)| is_of_target(it, labels, "up"))?;
        let lacks_series = |up: &&Recorded| {
            let is_its = |it: &Recorded| (it.replica, it.time) == (up.replica, up.time);
            up.value() == 1.0
                && (up.time - delivered.time).abs() < self.job(labels).scrape_seconds * 1000
                && !pushed.iter().any(|it| is_its(it) && !it.is_marker())
        };
        let up = ups.iter().find(lacks_series).filter(|_| delivered.is_marker())?;
        Some(Recorded { replica: up.replica, ..*delivered })
    }

    fn job(&self, labels: &Labels) -> &Job {
        self.jobs.iter().find(|job| job.name == labels["job"]).expect("a known job")
    }

    fn lost_spans(&self) -> Vec<LostSpan> {
        let span = |&(replica, start_ms): &(usize, i64)| {
            let own = self.pushed.values().flatten().filter(|it| it.replica == Some(replica));
            let answers = own
                .filter(|it| it.time > start_ms && it.is_acknowledged())
                .map(|it| it.answered_ms);
            (replica, start_ms..answers.min().unwrap_or(start_ms))
        };
        self.absences.iter().map(span).collect()
    }
}

impl<'w> Witness<'w> {
    fn of(world: &'w World, labels: &'w Labels) -> Witness<'w> {
        let job = world.job(labels);
        let mut pushed = world.pushed[labels].clone();
        pushed.sort_by_key(|it| (it.time, it.replica));
        let delivered = world.delivered.get(labels).into_iter().flatten();
        let stored = delivered.filter(|it| it.is_acknowledged());
        // A sample that both replicas have pushed counts as that of its nearest stored neighbour's replica.
        let certain = stored.clone().filter_map(|it| {
            let [a, b] = [0, 1].map(|replica| world.origin(labels, it, Some(replica)));
            a.filter(|a| Some(a.replica) == b.map(|b| b.replica))
        });
        let certain: Vec<Recorded> = certain.collect();
        let stored = stored.filter_map(|it| {
            let nearest = certain.iter().min_by_key(|other| other.time.abs_diff(it.time));
            world.origin(labels, it, nearest.map_or(Some(0), |other| other.replica))
        });
        let stored = stored.collect();
        let (interval, mut last) = (job.scrape_seconds * 1000, BTreeMap::new());
        let deviations = pushed.iter().filter_map(|it| {
            let rest = (it.time - last.insert(it.replica, it.time)?) % interval;
            Some((it.time, rest.min(interval - rest)))
        });
        let deviations = deviations.collect();
        let mut acknowledged = pushed.clone();
        acknowledged.retain(Recorded::is_acknowledged);
        acknowledged.dedup_by_key(|it| (it.time, it.replica));
        Witness { labels, job, pushed, acknowledged, stored, deviations }
    }

    /// Returns whether a replica has dropped a stale marker after a 429, and none is stored.
    fn has_dropped_marker(&self) -> bool {
        self.pushed.iter().any(|it| it.is_marker() && it.status == 429)
            && self.stored.last().is_some_and(|it| !it.is_marker())
    }

    /// Returns whether the other replica has no value in a sample's round.
    fn lacks_beside(&self, sample: Sample) -> bool {
        let mut others = self.pushed.iter().filter(|it| it.replica != Some(sample.replica));
        !others.any(|it| !it.is_marker() && (it.time - sample.time).abs() <= self.interval_ms() / 2)
    }

    /// Returns whether a sample's replica has scraped less than a round before, as it does on waking.
    fn follows_too_soon(&self, sample: Sample) -> bool {
        let soon = self.interval_ms() / 10..self.interval_ms() * 9 / 10;
        let mut own = self.pushed.iter().filter(|it| it.replica == Some(sample.replica));
        own.any(|it| !it.is_marker() && soon.contains(&(sample.time - it.time)))
    }

    /// Returns the limit that another push in the round of a missing sample shows.
    fn limit_of_round(&self, sample: Sample) -> Option<Limit> {
        let interval = self.interval_ms();
        self.pushed.iter().find_map(|it| {
            let is_stored = self.stored.iter().any(|other| for_judge(other) == for_judge(it));
            let before = sample.time - it.time;
            if it.replica == Some(sample.replica) {
                (it.is_marker() && (1..interval * 9 / 10).contains(&before))
                    .then_some(Limit::AfterPause)
            } else {
                (it.status == 429 && !is_stored && before.abs() < interval)
                    .then_some(Limit::Throttled)
            }
        })
    }

    /// Lists the pushes near a time, as `b-163!>840:204*`: replica, time, `!` for a stale marker, the time and the
    /// status of the answer, and `*` if the sample is stored.
    fn history_around(&self, time: i64) -> String {
        let near = self.pushed.iter().filter(|it| (it.time - time).abs() <= 2 * BATCH_WAIT_MS);
        let pushes = near.map(|it| {
            let is_stored = self.stored.iter().any(|other| for_judge(other) == for_judge(it));
            format!(
                " {}{:+}{}>{}:{}{}",
                ["a", "b"][for_judge(it).replica],
                it.time - time,
                if it.is_marker() { "!" } else { "" },
                it.answered_ms - time,
                it.status,
                if is_stored { "*" } else { "" },
            )
        });
        format!("\n  {:?}:{}", self.labels, pushes.collect::<String>())
    }

    fn name(&self) -> &str {
        &self.labels["__name__"]
    }

    fn interval_ms(&self) -> i64 {
        self.job.scrape_seconds * 1000
    }

    fn is_relabelled(&self) -> bool {
        matches!(self.job.scene, Scene::Relabelled(_)) && [COUNTER, BUCKET].contains(&self.name())
    }

    fn deviation_at(&self, time: i64) -> i64 {
        let recent = time - UNEVEN_ROUNDS * self.interval_ms()..=time + 2 * self.interval_ms();
        let near = self.deviations.iter().filter(|(at, _)| recent.contains(at));
        near.map(|(_, deviation)| *deviation).max().unwrap_or(0)
    }

    fn jitter_at(&self, time: i64) -> i64 {
        JITTER_MIN_MS + self.deviation_at(time).min(self.interval_ms() / 10)
    }

    /// The value of a counter is the time at which its target has answered.
    fn is_read_late(&self, sample: &Recorded) -> bool {
        sample.value() as i64 - sample.time > self.interval_ms() / 2
    }

    /// Returns whether a sample, or its replica's second one, was still in a batch when a later one was stored.
    /// Without the second one nobody knows the interval, and so whether the two are of one round.
    fn is_overtaken(&self, sample: Sample, by: Sample) -> bool {
        let mut own = self.pushed.iter().filter(|it| it.replica == Some(sample.replica));
        let first = own.clone().next().map(|it| it.time);
        let needed = own.find(|it| it.time >= sample.time && Some(it.time) > first);
        needed.is_some_and(|it| by.time - it.time <= BATCH_WAIT_MS && it.answered_ms >= by.time)
    }

    /// Returns whether a sample begins or ends its target in its replica, and the other replica's is stored beside it.
    fn is_first_or_last(
        &self,
        sample: Sample,
        before: Option<Sample>,
        after: Option<Sample>,
    ) -> bool {
        let own = self.acknowledged.iter().filter(|it| it.replica == Some(sample.replica));
        let is_first =
            own.clone().rfind(|it| it.time < sample.time).is_none_or(Recorded::is_marker);
        let is_last = own.clone().find(|it| it.time > sample.time).is_none_or(Recorded::is_marker);
        let reach = self.interval_ms() + self.jitter_at(sample.time);
        let is_near =
            |it: Sample| it.replica != sample.replica && (it.time - sample.time).abs() <= reach;
        self.job.scene == Scene::Churn
            && (is_first && after.is_some_and(is_near) || is_last && before.is_some_and(is_near))
    }

    /// Returns the acknowledged samples of the rounds about this time. Where a replica has just resumed the
    /// series, they differ from another series' also by the time of their requests.
    fn scrapes_near(&self, time: i64) -> Vec<(Sample, Option<i64>)> {
        let is_resumed = self.is_resumed_near(time);
        let near =
            self.acknowledged.iter().filter(|it| (it.time - time).abs() <= 2 * self.interval_ms());
        near.map(|it| (for_judge(it), is_resumed.then_some(it.answered_ms))).collect()
    }

    /// Returns whether a replica's first value after a pause had not been acknowledged yet at this time.
    fn is_resumed_near(&self, time: i64) -> bool {
        let (values, interval) =
            (self.acknowledged.iter().filter(|it| !it.is_marker()), self.interval_ms());
        let is_under_way =
            |it: &&Recorded| (it.time - interval..=it.answered_ms + 2 * interval).contains(&time);
        values.clone().filter(is_under_way).any(|value| {
            let round_before = value.time - interval * 3 / 2..value.time;
            !values.clone().any(|it| it.replica == value.replica && round_before.contains(&it.time))
        })
    }

    fn limit_of(&self, sample: Sample, lost: &[LostSpan]) -> Option<Limit> {
        // The round of the first push may have been decided before it.
        let is_late = |(replica, span): &LostSpan| {
            *replica == sample.replica
                && (span.start..span.end + self.interval_ms()).contains(&sample.time)
        };
        let is_uneven = self.deviation_at(sample.time) > self.interval_ms() / 10;
        lost.iter().any(is_late).then_some(Limit::Late).or(is_uneven.then_some(Limit::Uneven))
    }

    /// Returns the value that a query for this time sees.
    fn value_at(&self, time: i64) -> Option<f64> {
        let newest = self.stored.iter().filter(|it| it.time <= time).max_by_key(|it| it.time)?;
        (!newest.is_marker()).then(|| newest.value())
    }
}

/// Returns whether the other replica had a target that the sample's replica lacked, while the sample waited.
fn differ_at(all: &[Witness], sample: Sample) -> bool {
    all.iter().filter(|it| it.name() == "up").any(|up| {
        let near = up
            .pushed
            .iter()
            .map(for_judge)
            .filter(|it| (it.time - sample.time).abs() <= 4 * BATCH_WAIT_MS);
        near.filter(|it| it.replica != sample.replica && !it.is_marker)
            .any(|it| up.lacks_beside(it))
    })
}

/// Returns whether a series has this name, and the target of `other`.
fn is_of_target(series: &Labels, other: &Labels, name: &str) -> bool {
    series["__name__"] == name && ["job", "instance"].iter().all(|it| series[*it] == other[*it])
}

fn for_judge(pushed: &Recorded) -> Sample {
    let replica = pushed.replica.expect("a replica labels all its samples");
    Sample { time: pushed.time, replica, is_marker: pushed.is_marker() }
}

fn stored_times(series: &[&Witness], period: &Range<i64>) -> Vec<i64> {
    let times = series.iter().flat_map(|it| &it.stored).map(|it| it.time);
    let mut times: Vec<i64> = times.filter(|time| period.contains(time)).collect();
    times.sort_unstable();
    times.dedup();
    times
}

/// Judges an `up` that is scraped each second. `scrapes` has replica, time, value and whether the sample
/// is stored.
fn judge_up(scrapes: &[(usize, i64, f64, bool)]) -> SceneVerdict {
    let labels = [("__name__", "up"), ("job", "flaky"), ("instance", "0")];
    let labels = Labels::from(labels.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let push = |&(replica, time, value, _): &(usize, i64, f64, bool)| Recorded {
        time,
        bits: value.to_bits(),
        replica: Some(replica),
        status: 204,
        answered_ms: time,
    };
    let delivered =
        scrapes.iter().filter(|it| it.3).map(|it| Recorded { replica: None, ..push(it) });
    let world = World {
        jobs: &[Job { name: "flaky", scene: Scene::Flaky, scrape_seconds: 1, targets: 1 }],
        pushed: Record::from([(labels.clone(), scrapes.iter().map(push).collect())]),
        delivered: Record::from([(labels, delivered.collect())]),
        absences: &[],
        period: 0..10_000,
    };
    SceneVerdict::of(&world)
}

#[test]
fn a_sample_that_both_replicas_have_pushed_is_no_double_beside_the_next_one_of_either() {
    let scrapes = |time_of_a| {
        [
            (1, 1_000, 1.0, true),
            (1, 2_000, 1.0, true),
            (0, time_of_a, 1.0, false),
            (0, 2_250, 1.0, true),
            (1, 3_000, 1.0, false),
            (0, 3_250, 1.0, true),
        ]
    };
    let [same, apart] = [2_000, 2_001].map(|it| judge_up(&scrapes(it)));
    assert!(same.faults.is_empty() && same.limits.is_empty(), "{same}");
    assert_eq!(apart.limits, [(Limit::Uneven, 1)].into());
}

#[test]
fn a_failed_scrape_beside_a_good_one_is_a_fault_unless_the_machine_has_delayed_it() {
    let scrapes = |time_of_b: i64| {
        [
            (1, time_of_b - 1_000, 1.0, true),
            (1, 2_000, 0.0, true),
            (0, 2_421, 1.0, false),
            (1, time_of_b + 1_000, 1.0, true),
        ]
    };
    assert_eq!(judge_up(&scrapes(1_907)).faults, [""; 0]);
    assert!(judge_up(&scrapes(2_000)).faults[0].contains("down, though a replica reached it"));
}
