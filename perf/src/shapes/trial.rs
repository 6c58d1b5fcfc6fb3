//! One run of a shape. All programs run at once, and each gets the same samples at the same moments.

use std::rc::Rc;

use super::catalogue::{BACKLOG_MS, Feature, Identity, RECOVERY_MS, Shape};
use super::receiver::{Programs, Receiver, Role};
use super::rules::Relabeller;
use crate::event_loop::{Task, now_ms, poll_until, sleep_until};
use crate::fault::Fault;
use crate::fleet::INTERVAL_MS;
use crate::judge::Judge;
use crate::link::Link;
use crate::message::{Format, SeriesKey};
use crate::pages::random;
use crate::process::Process;
use crate::scrapes::{Batch, External, Scrapes};
use crate::sender::{Begin, NAMED_PATHS, Remote, Sender, WRITE_PATH};
use crate::tls::Tls;

/// The request that an open status page repeats, and the pause after each answer.
const PAGE_POLL: &str = "/status?groups=50&losses=4&filter=";
const PAGE_HEADERS: [(&str, &str); 2] =
    [("accept", "application/json"), ("accept-encoding", "gzip, deflate")];
const PAGE_PAUSE_MS: i64 = 1_000;

/// A standby begins so long after the first replica's first request, which is therefore promoted.
const HEAD_START_MS: i64 = 1_000;

/// The longest wait for a backlog to be taken, and for the last rounds to be stored.
const CATCH_UP_MS_MAX: i64 = 10 * INTERVAL_MS;

/// A program that takes more or fewer samples than were due, by this part, has not kept up.
const LAG_MAX: f64 = 0.15;

/// The figures of one program in one run.
pub struct Figures {
    pub role: Role,
    pub ns_per_sample: f64,
    pub cpu_ms_per_s: f64,
    pub peak_mib: f64,
    pub written_per_sample: f64,
    pub has_lagged: bool,
    /// Why the run has failed for this program.
    pub fault: Option<String>,
}

struct Trial<'a> {
    shape: &'a Shape,
    scrapes: Rc<Scrapes>,
    tls: Option<Tls>,
    receivers: Vec<Receiver>,
    /// The begin of the first round.
    start_ms: i64,
}

/// The totals of a receiver at a moment.
struct Usage {
    time_ms: i64,
    cpu_s: f64,
    written_bytes: f64,
    samples: f64,
}

/// Returns the figures of Highlander, of its peer, and then of any further build.
pub async fn run(shape: &Shape, programs: &Programs) -> Result<Vec<Figures>, Fault> {
    let mut trial = Trial::prepare(shape, programs).await?;
    let _shards = trial.start_senders();
    if !shape.has(Feature::Backlog) {
        trial.play_until(trial.start_ms + shape.warmup_ms).await?;
    }
    let before = trial.usage()?;
    match shape.feature {
        Some(Feature::Backlog) => trial.play_backlog().await?,
        Some(Feature::StorageDown) => trial.play_outage().await?,
        _ => trial.play_until(now_ms() + shape.measured_ms).await?,
    }
    let (after, end_ms) = (trial.usage()?, now_ms());
    let figures = trial.receivers.iter().zip(before.iter().zip(&after));
    let figures = figures.map(|(receiver, (before, after))| trial.figures(receiver, before, after));
    let mut figures = figures.collect::<Result<Vec<_>, Fault>>()?;

    trial.await_rounds(end_ms).await?;
    for (figures, receiver) in figures.iter_mut().zip(&trial.receivers) {
        figures.fault = fault(receiver, end_ms);
    }
    Ok(figures)
}

impl<'a> Trial<'a> {
    async fn prepare(shape: &'a Shape, programs: &Programs) -> Result<Trial<'a>, Fault> {
        let scrapes = Rc::new(Scrapes::new(shape.layout));
        let tls = shape.has(Feature::Tls).then(Tls::generate).transpose()?;
        let peer = if shape.has(Feature::Unread) { Role::Haproxy } else { Role::Vmagent };
        let mut roles = vec![Role::Highlander, peer];
        roles.extend(programs.beside.as_ref().map(|_| Role::Beside));
        roles.extend(shape.has(Feature::Page).then_some(Role::WithoutPage));
        let mut receivers = Vec::new();
        for role in roles {
            receivers.push(Receiver::start(role, shape, programs, tls.as_ref()).await?);
        }
        let stored = stored_series(shape, &scrapes);
        let start_ms = now_ms() - if shape.has(Feature::Backlog) { BACKLOG_MS } else { 0 };
        let mut judge = Judge::default();
        for (group, series) in stored {
            judge.expect(series, start_ms + shift_ms(shape, group));
        }
        // vmagent keeps one sample in each 15 s by its own clock, so its rounds can't be judged.
        for receiver in receivers.iter().filter(|it| !it.role.is_peer()) {
            receiver.storages.iter().for_each(|it| it.tenants[0].judge_by(judge.clone()));
        }
        Ok(Trial { shape, scrapes, tls, receivers, start_ms })
    }

    fn start_senders(&self) -> Vec<Task> {
        let shape = self.shape;
        let batches: [Rc<[Vec<Batch>]>; 2] = [0, 1].map(|it| self.scrapes.batches(it).into());
        let first_due_ms = batches[0].iter().map(|shard| shard[0].due_ms()).min().unwrap_or(0);
        let (now_ms, mut shards) = (now_ms(), Vec::new());
        for (group, replica) in (0..shape.groups).flat_map(|it| [(it, 0), (it, 1)]) {
            let start_ms = self.start_ms + shift_ms(shape, group);
            let begin_ms = now_ms.max(start_ms + first_due_ms) + replica as i64 * HEAD_START_MS;
            let name = format!("prometheus-k8s-{replica}");
            let external = External {
                replica: (shape.identity == Identity::Label).then_some(name),
                ..external(shape, group)
            };
            for receiver in self.receivers.iter().filter(|_| replica < shape.replicas) {
                let sender = Sender {
                    remote: self.remote(receiver, replica),
                    scrapes: self.scrapes.clone(),
                    batches: batches[replica].clone(),
                    external: external.clone(),
                    start_ms,
                    is_flaky: shape.has(Feature::Fills) && replica == 0,
                };
                shards.extend(sender.start(Begin::WithBacklog(begin_ms)));
            }
        }
        shards
    }

    fn remote(&self, receiver: &Receiver, replica: usize) -> Remote {
        let is_named = self.shape.identity == Identity::Name;
        Remote {
            address: receiver.addresses[replica % receiver.addresses.len()],
            path: if is_named { NAMED_PATHS[replica] } else { WRITE_PATH },
            format: match (receiver.role, self.shape.format) {
                // vmagent does not take 2.0.
                (Role::Vmagent, Format::V2) => Format::V1,
                (_, format) => format,
            },
            tls: self.tls.as_ref().map(|it| it.connector.clone()),
            tenant: None,
            answers: receiver.answers.clone(),
        }
    }

    /// Lets the senders push, with the status pages open if the shape has them.
    async fn play_until(&mut self, end_ms: i64) -> Result<(), Fault> {
        let has_page =
            |it: &&Receiver| self.shape.has(Feature::Page) && it.role != Role::WithoutPage;
        let admins = self.receivers.iter().filter(has_page).filter_map(|it| it.admin);
        let pages = Vec::from_iter(admins.map(|admin| {
            monoio::spawn(async move {
                let mut link = Link::new(admin, None);
                while now_ms() < end_ms {
                    link.get(PAGE_POLL, &PAGE_HEADERS).await?;
                    sleep_until(end_ms.min(now_ms() + PAGE_PAUSE_MS)).await;
                }
                Ok::<(), Fault>(())
            })
        }));
        poll_until(end_ms, async || self.check().map(|()| false)).await?;
        for page in pages {
            page.await?;
        }
        Ok(())
    }

    /// Waits until all programs have taken the backlog, and for the interval in which vmagent sends its last samples.
    async fn play_backlog(&mut self) -> Result<(), Fault> {
        let backlog = self.samples_due(BACKLOG_MS);
        let is_taken = async || {
            self.check()?;
            Ok(self.receivers.iter().all(|it| it.answers.borrow().samples as f64 >= backlog))
        };
        if !poll_until(now_ms() + CATCH_UP_MS_MAX, is_taken).await? {
            return Err(Fault("the backlog was not taken in time".into()));
        }
        self.play_until(now_ms() + INTERVAL_MS).await
    }

    async fn play_outage(&mut self) -> Result<(), Fault> {
        let (end_ms, last) = (now_ms() + self.shape.measured_ms, self.shape.storages - 1);
        for (is_down, until_ms) in [(true, end_ms - RECOVERY_MS), (false, end_ms)] {
            self.receivers.iter().for_each(|it| it.storages[last].tenants[0].is_down.set(is_down));
            self.play_until(until_ms).await?;
        }
        Ok(())
    }

    /// Waits until each storage has the rounds before `end_ms`, or until it is too late for them.
    async fn await_rounds(&mut self, end_ms: i64) -> Result<(), Fault> {
        let are_stored = async || {
            self.check()?;
            let mut storages = self.receivers.iter().flat_map(|it| &it.storages);
            Ok(storages.all(|it| it.tenants[0].rounds_until(end_ms).overdue == 0))
        };
        poll_until(end_ms + CATCH_UP_MS_MAX, are_stored).await.map(drop)
    }

    fn check(&mut self) -> Result<(), Fault> {
        self.receivers.iter_mut().flat_map(|it| &mut it.processes).try_for_each(Process::check)
    }

    fn usage(&self) -> Result<Vec<Usage>, Fault> {
        let usage = |receiver: &Receiver| {
            Ok(Usage {
                time_ms: now_ms(),
                cpu_s: receiver.total(Process::cpu_s)?,
                written_bytes: receiver.total(Process::written_bytes)?,
                samples: receiver.answers.borrow().samples as f64,
            })
        };
        self.receivers.iter().map(usage).collect()
    }

    fn figures(&self, of: &Receiver, before: &Usage, after: &Usage) -> Result<Figures, Fault> {
        let (cpu_s, samples) = (after.cpu_s - before.cpu_s, after.samples - before.samples);
        let span_ms = after.time_ms - before.time_ms;
        let lag = (samples / self.samples_due(span_ms) - 1.0).abs();
        Ok(Figures {
            role: of.role,
            ns_per_sample: cpu_s * 1e9 / samples,
            cpu_ms_per_s: cpu_s * 1e6 / span_ms as f64,
            peak_mib: of.total(Process::peak_mib)?,
            written_per_sample: (after.written_bytes - before.written_bytes) / samples,
            has_lagged: lag > LAG_MAX && !self.shape.has(Feature::Backlog),
            fault: None,
        })
    }

    /// Returns the samples that all replicas scrape in this time.
    fn samples_due(&self, span_ms: i64) -> f64 {
        let round = self.scrapes.count() * self.shape.replicas * self.shape.groups;
        round as f64 * span_ms as f64 / INTERVAL_MS as f64
    }
}

/// Returns the series that a storage must get, each with its group.
fn stored_series(shape: &Shape, scrapes: &Scrapes) -> Vec<(usize, SeriesKey)> {
    let mut relabeller = shape.has(Feature::Relabelling).then(Relabeller::new);
    let mut stored = Vec::new();
    for group in 0..shape.groups {
        let external = external(shape, group);
        for labels in (0..scrapes.count()).map(|series| scrapes.labels(series, &external)) {
            let series = match &mut relabeller {
                Some(relabeller) => relabeller.apply(labels),
                None => Some(SeriesKey::of(labels)),
            };
            stored.extend(series.map(|series| (group, series)));
        }
    }
    stored
}

/// Returns the external labels of a group that reach the storage.
fn external(shape: &Shape, group: usize) -> External {
    External { cluster: (shape.groups > 1).then(|| format!("cluster-{group:05}")), replica: None }
}

/// Returns the delay of a group's rounds: the clusters of a fleet are not in step.
fn shift_ms(shape: &Shape, group: usize) -> i64 {
    if shape.groups > 1 { (random(group as u64) >> 1) as i64 % INTERVAL_MS } else { 0 }
}

/// Describes the first storage that lacks a round before `end_ms`, has one twice, or has got nothing.
fn fault(receiver: &Receiver, end_ms: i64) -> Option<String> {
    let mut text = (1..).zip(&receiver.storages).find_map(|(number, storage)| {
        let (tenant, name) = (&storage.tenants[0], receiver.role.name());
        match tenant.rounds_until(end_ms) {
            _ if tenant.requests.get() == 0 => Some(format!("{name}, storage {number}: nothing")),
            rounds if !rounds.is_whole() => Some(format!("{name}, storage {number}: {rounds}")),
            _ => None,
        }
    })?;
    if let Some(refusal) = &receiver.answers.borrow().last_refusal {
        text += &format!(" (last refusal: {refusal:?})");
    }
    Some(text)
}
