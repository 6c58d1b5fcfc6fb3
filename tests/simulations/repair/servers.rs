//! The replicas and the storage of a world, as `repair` sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use highlander::verify::selector::Selector;
use highlander::verify::series::{Labels, Sample, Series, within};
use highlander::verify::servers::{
    AnswerSize, Failure, HistogramQuery, Point, Progress, Server, Servers, Write,
};

use super::world::{MINUTE, NOW, World};

type Database = BTreeMap<Labels, Vec<Sample>>;

#[derive(Default)]
pub struct Simulated {
    pub replicas: Vec<Database>,
    /// Like VictoriaMetrics it keeps a sample twice if it gets it twice.
    pub storage: Database,
    /// Like Thanos it adds these labels to its answers, and its matchers don't see them.
    pub added: Labels,
    /// The time that a write takes to show.
    pub delay: i64,
    pub answer_series_max: usize,
    /// The storage acknowledges writes and keeps none.
    pub is_black_hole: bool,
    /// The run is killed after so many further samples.
    pub samples_left: Option<usize>,
    /// A replica fails after so many further queries.
    pub failing: Option<(usize, u64)>,
    pub written: Vec<(Labels, Sample)>,
    pending: Vec<(i64, Labels, Sample)>,
    now: i64,
}

impl Simulated {
    pub fn with_replicas(count: usize) -> Simulated {
        Simulated {
            replicas: vec![Database::new(); count],
            answer_series_max: usize::MAX,
            now: NOW,
            ..Simulated::default()
        }
    }

    pub fn of(world: &World) -> Simulated {
        let mut servers = Simulated::with_replicas(2 * world.pairs.len());
        let changes = world.rules.iter().flat_map(|it| [it.in_force.start, it.in_force.end]);
        let changes = Vec::from_iter(changes.chain(world.pairs.iter().map(|it| it.renamed_at)));
        let epoch = |time: i64| changes.iter().filter(|it| **it <= time).count();
        for series in &world.series {
            for (replica, own) in series.own.iter().enumerate() {
                let kept = within(own, &(world.pairs[series.pair].kept_from[replica]..NOW));
                servers.replicas[2 * series.pair + replica]
                    .insert(series.labels.clone(), kept.to_vec());
            }
            for sent in series.sent.chunk_by(|one, next| epoch(one.0.time) == epoch(next.0.time)) {
                let Some(name) = world.name_at(series, sent[0].0.time) else { continue };
                let stored = servers.storage.entry(name).or_default();
                stored.extend(sent.iter().filter(|it| it.2).map(|it| it.0));
                // Of two series with one name, the storage takes the first.
                stored.sort_by_key(|it| it.time);
                stored.dedup_by_key(|it| it.time);
            }
        }
        servers
    }

    fn select(
        &mut self,
        server: Server,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<Series>, Failure> {
        self.sleep(3);
        let (database, added) = match (server, &mut self.failing) {
            (Server::Replica(place), Some((failing, 0))) if place == *failing => {
                return Err(Failure::Replica(place, "it is down".into()));
            }
            (Server::Replica(place), failing) => {
                failing.iter_mut().for_each(|it| it.1 = it.1.saturating_sub(1));
                (&self.replicas[place], Labels::default())
            }
            (Server::Storage, _) => (&self.storage, self.added.clone()),
        };
        let selected = database.iter().map(|it| (it.0, within(it.1, span)));
        let series = |(labels, samples): (&Labels, &[Sample])| {
            let mut labels = labels.clone();
            labels.supplement(&added);
            Series { labels, samples: samples.to_vec(), histograms: Vec::new() }
        };
        Ok(selected.filter(|it| !it.1.is_empty() && selector.matches(it.0)).map(series).collect())
    }
}

impl Servers for Simulated {
    fn samples(
        &mut self,
        server: Server,
        selector: &Selector,
        span: &Range<i64>,
        size: AnswerSize,
    ) -> Result<Vec<Series>, Failure> {
        let all = self.select(server, selector, span)?;
        match size == AnswerSize::Usual && all.len() > self.answer_series_max {
            true => Err(Failure::TooLarge("too many series".into())),
            false => Ok(all),
        }
    }

    fn count(&mut self, server: Server, selector: &Selector, time: i64) -> Result<u64, Failure> {
        Ok(self.select(server, selector, &(time - 5 * MINUTE..time))?.len() as u64)
    }

    fn label_names(
        &mut self,
        server: Server,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<String>, Failure> {
        let all = self.select(server, selector, span)?;
        let names = BTreeSet::from_iter(all.iter().flat_map(|it| it.labels.iter()).map(|it| it.0));
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn label_values(
        &mut self,
        server: Server,
        label: &str,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<String>, Failure> {
        let all = self.select(server, selector, span)?;
        let values = BTreeSet::from_iter(all.iter().map(|it| it.labels.value(label)));
        Ok(values.into_iter().filter(|it| !it.is_empty()).map(str::to_owned).collect())
    }

    fn histograms(&mut self, _: usize, queries: &[HistogramQuery<'_>]) -> Vec<Vec<Point>> {
        vec![Vec::new(); queries.len()]
    }

    fn write(&mut self, _: &Labels, writes: &[Write]) -> Result<(), Failure> {
        for Write { labels, points } in writes {
            if let Some(left) = &mut self.samples_left {
                *left = left.checked_sub(points.len()).ok_or(Failure::Fatal("killed".into()))?;
            }
            for point in points {
                let Point::Float(sample) = point else { panic!("the world has no histograms") };
                self.written.push((labels.clone(), *sample));
                self.pending.extend(
                    (!self.is_black_hole).then(|| (self.now + self.delay, labels.clone(), *sample)),
                );
            }
        }
        Ok(())
    }

    fn now(&self) -> i64 {
        self.now
    }

    fn sleep(&mut self, millis: i64) {
        self.now += millis;
        for (_, labels, sample) in
            self.pending.drain(..self.pending.partition_point(|it| it.0 <= self.now))
        {
            let stored = self.storage.entry(labels).or_default();
            stored.insert(stored.partition_point(|it| it.time < sample.time), sample);
        }
    }

    fn show(&mut self, progress: &Progress) {
        assert!(progress.parts_done <= progress.parts);
    }
}
