//! One run of `verify` or `repair`: window by window, sender by sender, part by part.
//!
//! A run keeps no state but the storage's, so it can be stopped and repeated. VictoriaMetrics shows
//! a write only after some seconds, and keeps it twice if it comes twice. So a run
//!
//! * writes nothing on what it has read in its first seconds, which an earlier run's writes may
//!   lack;
//! * writes a single round first, and reads again when that shows. A wrong URL or tenant ends
//!   here;
//! * writes `up` last, so that a window that was broken off still shows as a hole;
//! * begins the next window only when all writes of this one show;
//! * looks again at each window that it has changed or left incomplete, until it writes nothing
//!   more. A later window's writes can prove an earlier one's, and the exit code rests on what was
//!   read.
//!
//! # Limits
//!
//! `--dry-run` can be off by one sample per series for each window of 25 minutes.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;

use super::batch::{Batch, writes_of};
use super::courier::{Courier, Fate};
use super::decision::Decider;
use super::job::{Job, Mode};
use super::markers::Search;
use super::parts::{Part, Splitter};
use super::reader::Reader;
use super::report::Report;
use super::scrapes::Scrapes;
use super::selector::{Matcher, Selector};
use super::senders::{Sender, identify};
use super::series::{MINUTE_MS, NAME, UP};
use super::servers::{Failure, Progress, Servers};
use super::tally::{Count, Reason, Tally};
use super::view::View;
use super::written::{Written, hash};
use super::{markers, stores};

/// Length of the time window that is compared at once.
const WINDOW_MS: i64 = 25 * MINUTE_MS;
/// VictoriaMetrics shows a sample within some five seconds, and a new series within ten.
const SETTLE_MS: i64 = 12_000;
/// The pauses before each check of what was written.
const CHECK_PAUSES_S: [i64; 9] = [0, 1, 1, 2, 2, 4, 8, 16, 32];
/// A second pass rarely writes anything, and a third hardly ever.
const PASSES_MAX: usize = 8;
/// If the storage refuses a first round of so many series of a part, the part is left out.
const TRIALS_MAX: usize = 20;

struct Run<'r> {
    job: &'r Job,
    servers: &'r mut dyn Servers,
    /// Its tally has the counts of the present window.
    report: Report,
    began: i64,
    courier: Courier,
    /// The single round that goes first has been written.
    has_written: bool,
    /// The hashes of the series to which this run has sent a sample behind their last stored one.
    extended: HashSet<u64>,
    /// The counts before the present window.
    progress: Progress,
    /// The number of parts in a window, as far as known.
    parts: usize,
    windows_left: usize,
}

/// A sender, and the divisions of its `up` and of its selected series.
struct Division {
    sender: Sender,
    up: Vec<Part>,
    selected: Vec<Part>,
}

#[derive(PartialEq, Eq)]
enum Next {
    GoOn,
    ReadAgain,
}

/// `unreachable` has the replicas that have failed already, with their errors. A failure that ends
/// the run is returned with the report so far.
pub fn run(job: &Job, unreachable: Vec<(usize, String)>, servers: &mut dyn Servers) -> Report {
    let mut run = Run {
        job,
        began: servers.now(),
        servers,
        report: Report { unreachable, ..Report::default() },
        courier: Courier::new(job.samples_per_second),
        has_written: false,
        extended: HashSet::new(),
        progress: Progress::default(),
        parts: 0,
        windows_left: 0,
    };
    let mut tallies = BTreeMap::new();
    run.report.failure = run.pass_over_windows(&mut tallies).err().map(Failure::message);
    let mut tally = Tally::default();
    tallies.values().for_each(|it| tally.add(it));
    Report { tally, refusals: run.courier.refusals, ..run.report }
}

impl Run<'_> {
    /// Leaves the counts of each window in `tallies`, by its start.
    fn pass_over_windows(&mut self, tallies: &mut BTreeMap<i64, Tally>) -> Result<(), Failure> {
        let (mut starts, mut divisions) =
            (Vec::from_iter(self.job.span.clone().step_by(WINDOW_MS as usize)), None);
        for _ in 0..PASSES_MAX {
            let mut changed = BTreeSet::new();
            for (at, &start) in starts.iter().enumerate() {
                self.windows_left = starts.len() - at;
                let result = self.finish_window(
                    &(start..self.job.span.end.min(start + WINDOW_MS)),
                    &mut divisions,
                );
                let mut tally = std::mem::take(&mut self.report.tally);
                self.progress = self.progress_with(&tally);
                changed
                    .extend((tally.has_writes() && self.job.mode == Mode::Repair).then_some(start));
                tally.add(&tallies.get(&start).map(Tally::writes).unwrap_or_default());
                self.report.stopped_at = (tally.not_shown.count > 0).then_some(start);
                tallies.insert(start, tally);
                if result.is_err() || self.report.stopped_at.is_some() {
                    return result;
                }
            }
            if changed.is_empty() {
                break;
            }
            changed.extend(tallies.iter().filter(|it| it.1.unrepaired() > 0).map(|it| it.0));
            // The first pass has carried each proof forward in time.
            starts = changed.into_iter().rev().collect();
        }
        Ok(())
    }

    /// Works on a window until it is done, without the replicas that fail meanwhile.
    fn finish_window(
        &mut self,
        window: &Range<i64>,
        divisions: &mut Option<Vec<Division>>,
    ) -> Result<(), Failure> {
        let parts_done = self.progress.parts_done;
        loop {
            stores::check(&self.servers.stores(), self.job).map_err(Failure::Fatal)?;
            let next = match divisions {
                Some(divisions) => self.try_window(window, divisions),
                None => self.divide().map(|it| *divisions = Some(it)).map(|()| Next::ReadAgain),
            };
            match next {
                Ok(Next::GoOn) => return Ok(()),
                Ok(Next::ReadAgain) => {}
                Err(Failure::Replica(place, message)) => {
                    self.report.unreachable.push((place, message));
                    *divisions = None;
                }
                Err(failure) => return Err(failure),
            }
            if self.report.tally.not_shown.count > 0 {
                return Ok(());
            }
            let writes = (self.job.mode == Mode::Repair).then(|| self.report.tally.writes());
            (self.report.tally, self.progress.parts_done) =
                (writes.unwrap_or_default(), parts_done);
        }
    }

    fn progress_with(&self, tally: &Tally) -> Progress {
        Progress {
            stored_samples: self.progress.stored_samples + tally.stored_samples,
            findings: self.progress.findings + tally.findings(),
            written: self.progress.written + tally.written,
            ..self.progress
        }
    }

    fn divide(&mut self) -> Result<Vec<Division>, Failure> {
        let is_reachable = |place: &usize| self.report.unreachable.iter().all(|it| it.0 != *place);
        let places = Vec::from_iter((0..self.job.replicas.len()).filter(is_reachable));
        if places.is_empty() {
            let messages = Vec::from_iter(self.report.unreachable.iter().map(|it| &*it.1));
            return Err(Failure::Fatal(messages.join("; ")));
        }
        let senders = identify(self.job, &places, self.servers)?;
        let unknown = senders.iter().filter(|it| it.is_unknown && is_selected(it, self.job));
        self.report.unknown = unknown.flat_map(|it| &it.replicas).map(|it| it.0).collect();
        self.parts = senders.len();
        let division = |sender| Division {
            sender,
            up: vec![Part::of(Selector::of_metric(UP))],
            selected: vec![Part::of(self.job.selection.clone())],
        };
        Ok(senders.into_iter().map(division).collect())
    }

    fn try_window(
        &mut self,
        window: &Range<i64>,
        divisions: &mut [Division],
    ) -> Result<Next, Failure> {
        let (mut written, mut next) = (Vec::new(), Ok(Next::GoOn));
        self.progress.parts = self.progress.parts_done + self.parts * self.windows_left;
        for division in divisions {
            next = self.try_sender(window, division, &mut written);
            if !matches!(next, Ok(Next::GoOn)) {
                break;
            }
        }
        // Nothing is read again before all writes show, or they would be repeated.
        if self.job.mode == Mode::Repair && !matches!(next, Err(Failure::Fatal(_))) {
            self.await_writes(written)?;
        }
        next
    }

    fn try_sender<'s>(
        &mut self,
        window: &Range<i64>,
        Division { sender, up, selected }: &'s mut Division,
        written: &mut Vec<Written<'s>>,
    ) -> Result<Next, Failure> {
        let (job, sender, now) = (self.job, &*sender, self.servers.now());
        let (mut reader, mut views) =
            (Reader { job, sender, window: window.clone(), now, scrapes: None }, Vec::new());
        while views.len() < up.len() {
            views.push(self.read(&reader, up, views.len())?);
        }
        let scrapes = Scrapes::of(views, sender);
        reader.scrapes = Some(&scrapes);
        if is_selected(sender, job) {
            let beginning = self.report.beginnings.entry(sender.replicas[0].0).or_default();
            beginning.on_window(sender, &scrapes, window, job.span.start);
        }
        let (window, lacks_replica) = (window.clone(), !self.report.unreachable.is_empty());
        let decider = Decider { job, sender, scrapes: &scrapes, window, now, lacks_replica };
        let (mut at, mut up_batches) = (0, Vec::new());
        while at < selected.len() {
            let parts = selected.len();
            let view = self.read(&reader, selected, at)?;
            self.parts += selected.len() - parts;
            self.progress.parts += (selected.len() - parts) * self.windows_left;
            let fills = decider.decide(&view, &selected[at].selector, &mut self.report.tally);
            if job.mode != Mode::Verify {
                let writes = writes_of(&fills, sender, self.servers, &mut self.report.tally);
                let mut all = Vec::from_iter(fills.into_iter().zip(writes));
                let search = Search::of(&reader, &scrapes, &view, &self.extended);
                markers::add(&mut all, (&view, &selected[at]), &search, self.servers)?;
                let (of_up, others): (Vec<_>, Vec<_>) =
                    all.into_iter().partition(|it| it.0.series.origins[0].labels.metric() == UP);
                let selector = reader.storage_selector(&view, &selected[at].selector);
                let only_up = Matcher::one_of(NAME, of_up.iter().map(|it| it.0.name.metric()));
                up_batches.push(Batch::of(selector.and(only_up), of_up));
                if self.write(sender, Batch::of(selector, others), now, written)? == Next::ReadAgain
                {
                    return Ok(Next::ReadAgain);
                }
            }
            at += 1;
            self.progress.parts_done += 1;
            self.servers.show(&self.progress_with(&self.report.tally));
        }
        for batch in up_batches {
            if self.write(sender, batch, now, written)? == Next::ReadAgain {
                return Ok(Next::ReadAgain);
            }
        }
        Ok(Next::GoOn)
    }

    /// Writes a batch that was decided on what was read at `read_at`, unless the steps before a
    /// run's first writes are still to be taken.
    fn write<'s>(
        &mut self,
        sender: &'s Sender,
        batch: Batch,
        read_at: i64,
        written: &mut Vec<Written<'s>>,
    ) -> Result<Next, Failure> {
        if batch.writes.is_empty() {
            return Ok(Next::GoOn);
        } else if self.job.mode != Mode::Repair {
            self.count_as(Fate::Taken, sender, batch);
            return Ok(Next::GoOn);
        } else if read_at < self.began + SETTLE_MS {
            let rest = self.began + SETTLE_MS - self.servers.now();
            self.servers.sleep(rest.max(0));
            return Ok(Next::ReadAgain);
        } else if !self.has_written {
            return self.write_first_round(sender, batch, written);
        }
        let (fates, result) =
            self.courier.send(&sender.extra_labels(self.job), &batch.writes, self.servers);
        self.note_extended(&batch);
        written.push(Written::of(sender, batch, &fates, &mut self.report.tally));
        result.map(|()| Next::GoOn)
    }

    /// Writes one round of a batch. Leaves the batch out if the storage's limits let none in.
    fn write_first_round<'s>(
        &mut self,
        sender: &'s Sender,
        batch: Batch,
        written: &mut Vec<Written<'s>>,
    ) -> Result<Next, Failure> {
        let (mut reason, mut trials_left) = (Reason::TooOld, TRIALS_MAX);
        for trial in batch.trials(self.job) {
            if trials_left == 0 {
                break;
            } else if self.courier.is_too_old(trial.writes[0].points[0].time()) {
                continue;
            }
            trials_left -= 1;
            let (fates, result) =
                self.courier.send(&sender.extra_labels(self.job), &trial.writes, self.servers);
            result?;
            match fates[0][0] {
                Fate::Doubtful(refused) | Fate::Refused(refused) => reason = refused,
                Fate::Taken | Fate::Unsent => {
                    self.note_extended(&trial);
                    written.push(Written::of(sender, trial, &fates, &mut self.report.tally));
                    self.has_written = true;
                    return Ok(Next::ReadAgain);
                }
            }
        }
        if reason == Reason::Rejected && trials_left == 0 {
            return Err(Failure::Fatal(self.courier.refusals.remove(&reason).unwrap_or_default()));
        }
        self.count_as(Fate::Refused(reason), sender, batch);
        Ok(Next::GoOn)
    }

    fn note_extended(&mut self, batch: &Batch) {
        let last = batch.writes.iter().zip(&batch.stored).filter(|it| !it.1.is_continued);
        let with_samples = last.filter(|it| !it.0.span().is_empty());
        self.extended.extend(with_samples.map(|it| hash(&it.0.labels)));
    }

    /// Counts a batch that is not sent.
    fn count_as(&mut self, fate: Fate, sender: &Sender, batch: Batch) {
        let fates = Vec::from_iter(batch.writes.iter().map(|it| vec![fate; it.points.len()]));
        Written::of(sender, batch, &fates, &mut self.report.tally);
    }

    /// Reads the part at a place, which is split first if it is too large.
    fn read(
        &mut self,
        reader: &Reader<'_>,
        parts: &mut Vec<Part>,
        at: usize,
    ) -> Result<View, Failure> {
        let splitter =
            Splitter { job: self.job, sender: reader.sender, span: reader.window.clone() };
        loop {
            splitter.prepare(parts, at, self.servers)?;
            match reader.read(&parts[at], self.servers) {
                Err(Failure::TooLarge(message)) => {
                    splitter.split(parts, at, message, self.servers)?
                }
                view => return view,
            }
        }
    }

    fn await_writes(&mut self, mut written: Vec<Written<'_>>) -> Result<(), Failure> {
        let settled_at = self.servers.now() + SETTLE_MS;
        for pause in CHECK_PAUSES_S {
            self.servers.sleep(pause * 1000);
            let (mut not_shown, is_settled) = (Count::default(), self.servers.now() >= settled_at);
            for part in &mut written {
                not_shown.add_all(&part.check(self.job, self.servers)?);
            }
            self.report.tally.not_shown = not_shown;
            let is_known = is_settled || !written.iter().any(Written::is_in_doubt);
            if self.report.tally.not_shown.count == 0 && is_known {
                break;
            }
        }
        written.into_iter().for_each(|it| it.finish(&mut self.report.tally));
        Ok(())
    }
}

/// Returns whether `--storage-match` allows a sender's external labels.
fn is_selected(sender: &Sender, job: &Job) -> bool {
    sender.labels().iter().all(|(name, value)| job.storage_match.allows(name, value))
}
