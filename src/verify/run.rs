//! One run of `verify` or `repair`: window by window, sender by sender, part by part.
//!
//! A run keeps no state but the storage's, so it can be stopped and repeated. VictoriaMetrics shows
//! a write only after some seconds, and keeps it twice if it comes twice. So a run
//!
//! * writes nothing on what it has read in its first seconds, which an earlier run's writes may
//!   lack;
//! * writes a single sample first, and reads again when that shows. A wrong URL or tenant ends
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

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::decision::Decider;
use super::job::{Job, Mode};
use super::parts::{Part, Splitter};
use super::reader::Reader;
use super::report::Report;
use super::scrapes::Scrapes;
use super::selector::{Matcher, Selector};
use super::senders::{Sender, identify};
use super::series::{MINUTE_MS, NAME, UP};
use super::servers::{Failure, Progress, Servers, Write};
use super::tally::{Count, Tally};
use super::view::View;
use super::written::{Written, writes_of};

/// Length of the time window that is compared at once.
const WINDOW_MS: i64 = 25 * MINUTE_MS;
/// VictoriaMetrics shows a sample within some five seconds, and a new series within ten.
const SETTLE_MS: i64 = 12_000;
/// The pauses before each check of what was written.
const CHECK_PAUSES_S: [i64; 9] = [0, 1, 1, 2, 2, 4, 8, 16, 32];
/// A second pass rarely writes anything, and a third hardly ever.
const PASSES_MAX: usize = 8;

struct Run<'r> {
    job: &'r Job,
    servers: &'r mut dyn Servers,
    /// Its tally has the counts of the present window.
    report: Report,
    began: i64,
    /// The single sample that goes first has been written.
    has_written: bool,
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
        has_written: false,
        progress: Progress::default(),
        parts: 0,
        windows_left: 0,
    };
    let mut tallies = BTreeMap::new();
    run.report.failure = run.pass_over_windows(&mut tallies).err().map(Failure::message);
    let mut tally = Tally::default();
    tallies.values().for_each(|it| tally.add(it));
    Report { tally, ..run.report }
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
                    .extend((tally.written > 0 && self.job.mode == Mode::Repair).then_some(start));
                tally.written += tallies.get(&start).map_or(0, |it| it.written);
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
            let written = if self.job.mode == Mode::Repair { self.report.tally.written } else { 0 };
            (self.report.tally, self.progress.parts_done) =
                (Tally { written, ..Tally::default() }, parts_done);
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
        let is_selected = |it: &&Sender| {
            it.labels().iter().all(|(name, value)| self.job.storage_match.allows(name, value))
        };
        let unknown = senders.iter().filter(|it| it.is_unknown).filter(is_selected);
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
        let (window, lacks_replica) = (window.clone(), !self.report.unreachable.is_empty());
        let decider = Decider { job, sender, scrapes: &scrapes, window, now, lacks_replica };
        let (mut at, mut up_writes, mut up_written) = (0, Vec::new(), Vec::new());
        while at < selected.len() {
            let parts = selected.len();
            let view = self.read(&reader, selected, at)?;
            self.parts += selected.len() - parts;
            self.progress.parts += (selected.len() - parts) * self.windows_left;
            let fills = decider.decide(&view, &selected[at].selector, &mut self.report.tally);
            if job.mode != Mode::Verify && !fills.is_empty() {
                let (up_fills, fills): (Vec<_>, Vec<_>) =
                    fills.into_iter().partition(|it| it.series.origins[0].labels.metric() == UP);
                let [writes, of_up] = [&fills, &up_fills]
                    .map(|it| writes_of(it, sender, self.servers, &mut self.report.tally));
                if self.must_read_again(sender, &writes, now, written)? {
                    return Ok(Next::ReadAgain);
                }
                let selector = reader.storage_selector(&view, &selected[at].selector);
                let only_up =
                    selector.and(Matcher::one_of(NAME, up_fills.iter().map(|it| it.name.metric())));
                written.push(Written::of(sender, selector, &fills, &writes));
                self.write(sender, &writes)?;
                up_written.push(Written::of(sender, only_up, &up_fills, &of_up));
                up_writes.extend(of_up);
            }
            at += 1;
            self.progress.parts_done += 1;
            self.servers.show(&self.progress_with(&self.report.tally));
        }
        if self.must_read_again(sender, &up_writes, now, written)? {
            return Ok(Next::ReadAgain);
        }
        written.extend(up_written);
        self.write(sender, &up_writes)?;
        Ok(Next::GoOn)
    }

    /// Takes the steps before a run's first writes, which were decided on what was read at
    /// `read_at`.
    fn must_read_again<'s>(
        &mut self,
        sender: &'s Sender,
        writes: &[Write],
        read_at: i64,
        written: &mut Vec<Written<'s>>,
    ) -> Result<bool, Failure> {
        // A hole is filled from the replica that is stored before it, so its last sample changes no
        // choice.
        let Some((labels, point)) =
            writes.iter().find_map(|it| Some((&it.labels, it.points.last()?)))
        else {
            return Ok(false);
        };
        if self.job.mode != Mode::Repair || self.has_written {
            return Ok(false);
        } else if read_at < self.began + SETTLE_MS {
            let rest = self.began + SETTLE_MS - self.servers.now();
            self.servers.sleep(rest.max(0));
        } else {
            written.push(Written::of_sample(sender, self.job, labels, point.time()));
            self.write(sender, &[Write { labels: labels.clone(), points: vec![point.clone()] }])?;
            self.has_written = true;
        }
        Ok(true)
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

    fn write(&mut self, sender: &Sender, writes: &[Write]) -> Result<(), Failure> {
        let samples: usize = writes.iter().map(|it| it.points.len()).sum();
        if samples > 0 && self.job.mode == Mode::Repair {
            self.servers.write(&sender.extra_labels(self.job), writes)?;
        }
        self.report.tally.written += samples as u64;
        Ok(())
    }

    fn await_writes(&mut self, mut written: Vec<Written<'_>>) -> Result<(), Failure> {
        for pause in CHECK_PAUSES_S {
            if written.is_empty() {
                break;
            }
            self.servers.sleep(pause * 1000);
            let mut not_shown = Count::default();
            for mut part in std::mem::take(&mut written) {
                let of_part = part.check(self.job, self.servers)?;
                not_shown.add_all(&of_part);
                written.extend((of_part.count > 0).then_some(part));
            }
            self.report.tally.not_shown = not_shown;
        }
        Ok(())
    }
}
