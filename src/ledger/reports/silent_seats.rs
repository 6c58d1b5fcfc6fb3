//! Finds the shards whose targets nobody sends any more, while the rest of their group goes on.
//!
//! # The problem
//!
//! A seat that has lost all its sources may be a shard that has died, or one that a reshard has
//! ended, or a pair whose pods now have other names. Seats have no lasting identity either: `#2` may
//! be another shard an hour later, or on the next leader.
//!
//! # The approach
//!
//! Only targets count. Each source has a sample of eight, and this watches who sends their `up`. A
//! lost source whose targets go on is *replaced*, whether by its standby or by another shard, and is
//! forgotten without a word. Otherwise its seat is silent until those targets come again.
//!
//! A reshard removes some servers at once, and reaches the others a minute or two later. So the pods
//! of lost sources do not count as targets, and a short silence that another shard ends is no loss.
//!
//! # Limits
//!
//! If a shard is removed or returns under new names, and two thirds of its targets have gone meanwhile,
//! its silence lasts for a day, or until it is retired.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::base::limits::{
    RESHARD_MAX, SCRAPE_INTERVAL_MAX, SENDER_BACKLOG_MAX, SENDER_BATCH_WAIT_MAX,
    SENDER_RETRIES_WITHIN, STANDBY_REMEMBERED,
};
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::{GroupId, TargetsFate};
use crate::ledger::reports::undelivered::{Undelivered, distance_max};
use crate::sender::facts::ListedScraper;
use crate::sender::seating::Seated;
use crate::wire::remote_write::samples::{Kind, Sample, TargetId};
use crate::wire::remote_write::series::SeriesHasher;

/// The targets that are watched for each source: those with the smallest hashes.
const SAMPLED_MAX: usize = 8;
/// The names of one source's targets have to fit into a datagram.
const LISTED_BYTES_MAX: usize = 600;
/// Prometheus' default, for a target that has been scraped only once.
const USUAL_INTERVAL: Millis = Millis(60_000);

#[derive(Debug, Default)]
pub struct SilentSeats {
    /// By the name of their source.
    scrapers: BTreeMap<Arc<str>, Scraper>,
    watched: HashMap<TargetId, Watched>,
    silences: Vec<Silence>,
}

#[derive(Debug, Default)]
struct Scraper {
    /// The name of its seat, if the group had several when the source was last live.
    seat: Option<String>,
    /// In the order of their hashes.
    targets: Vec<Sampled>,
    /// Its first scrape; 0 if that was before this process watched.
    oldest: i64,
    newest: i64,
    /// The source is known from another process, and has until then to reach this one.
    expected_until: Millis,
}

#[derive(Clone, Copy, Debug)]
struct Sampled {
    target: TargetId,
    newest: i64,
    interval: Option<Millis>,
    /// `newest` is an estimate from another process's list, so no distance to it is an interval.
    is_listed: bool,
}

#[derive(Debug, Default)]
struct Watched {
    /// The newest scrape of any source.
    newest: i64,
    /// Its `job` and `instance`.
    name: Option<[String; 2]>,
    /// Its `pod`, which is empty if it has none. Another process's list does not have it.
    pod: Option<String>,
    /// A source has had the name of that pod, as the prometheus-operator's replicas do.
    is_source: bool,
}

#[derive(Debug)]
struct Silence {
    seat: String,
    sources: Vec<Arc<str>>,
    targets: Vec<TargetId>,
    /// The last scrape before the silence.
    since: i64,
    interval: Millis,
    /// When the targets came again.
    ended_at: Option<UnixMillis>,
    /// A source that was in another seat before the silence has sent one of the targets.
    is_taken_over: bool,
    scrapes: Undelivered,
}

/// A silence that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SilentSeat {
    pub seat: String,
    pub since: UnixMillis,
    /// The `job` and `instance` of one of its targets.
    pub example: Option<[String; 2]>,
}

/// The news for the list of losses, each with the name of its seat.
#[derive(Debug, PartialEq, Eq)]
pub enum SilenceEvent {
    Ended(String),
    /// The silence has left these gaps. There are none if a backlog has closed it.
    Settled(String, Vec<[i64; 2]>),
}

impl SilentSeats {
    /// Continues from the list of another process. `progress` is the time up to which that process
    /// had the group's scrapes.
    pub fn resumed(
        listed: &[ListedScraper],
        hasher: &SeriesHasher,
        progress: UnixMillis,
        now: Millis,
    ) -> SilentSeats {
        let mut all = SilentSeats::default();
        for ListedScraper { source, seat, targets, interval_ms, newest, is_missed, .. } in listed {
            let (newest, interval) =
                (newest.unwrap_or(progress.0), Millis(*interval_ms).min(SCRAPE_INTERVAL_MAX));
            let targets = targets.iter().take(SAMPLED_MAX).map(|name| {
                let target = hasher.target(name[0].as_bytes(), name[1].as_bytes());
                all.watched.entry(target).or_default().name = Some(name.clone());
                Sampled { target, newest, interval: Some(interval), is_listed: true }
            });
            let mut targets = Vec::from_iter(targets);
            targets.sort_unstable_by_key(|it| it.target);
            let expected_until = now.after(SENDER_RETRIES_WITHIN).after(interval.times(2));
            let scraper =
                Scraper { seat: Some(seat.clone()), targets, oldest: 0, newest, expected_until };
            match is_missed {
                true => all.begin_silence((**source).into(), scraper),
                false => _ = all.scrapers.insert((**source).into(), scraper),
            }
        }
        all
    }

    /// Records a sample of `up`. Returns whether its target still needs [a name](Self::set_name).
    pub fn on_up(&mut self, source: &Arc<str>, up: &Sample) -> bool {
        // Without `job` or `instance`, the series stands for its target, and has no name.
        let has_name = up.target != TargetId::NONE;
        let target = if has_name { up.target } else { TargetId(up.series.0 as u64) };
        let (time, is_marker) = (up.time.0, up.kind == Kind::StaleMarker);
        // A shard may return before it is missed, as just after a change of leader.
        let has_gap = |it: &Scraper| {
            it.seat.is_some()
                && time > it.newest + SENDER_BATCH_WAIT_MAX.0 as i64
                && time - it.newest > distance_max(it.interval())
                && !it.is_replaced(&self.watched)
        };
        if self.scrapers.get(source).is_some_and(has_gap)
            && let Some(scraper) = self.scrapers.remove(source)
        {
            self.begin_silence(source.clone(), scraper);
        }
        let new = || Scraper { oldest: time, ..Scraper::default() };
        let scraper = match self.scrapers.get_mut(source) {
            Some(scraper) => scraper,
            None => self.scrapers.entry(source.clone()).or_insert_with(new),
        };
        for silence in self.silences.iter_mut().filter(|it| it.targets.contains(&target)) {
            silence.scrapes.on_scrape((time, is_marker), distance_max(silence.interval));
            silence.is_taken_over |= !is_marker
                && scraper.oldest < silence.since
                && scraper.seat.as_ref().is_some_and(|it| *it != silence.seat);
        }
        scraper.newest = scraper.newest.max(time);
        match scraper.targets.binary_search_by_key(&target, |it| it.target) {
            Ok(place) if is_marker => _ = scraper.targets.remove(place),
            Ok(place) => {
                let known = &mut scraper.targets[place];
                if time > known.newest {
                    // A longer distance is more likely a gap than a new interval.
                    let distance = Millis(time.abs_diff(known.newest));
                    let longest = known.interval.map_or(SCRAPE_INTERVAL_MAX, |it| it.times(2));
                    if !std::mem::take(&mut known.is_listed) {
                        known.interval = Some(distance.min(longest));
                    }
                    known.newest = time;
                }
            }
            Err(place @ ..SAMPLED_MAX) if !is_marker => {
                scraper.targets.truncate(SAMPLED_MAX - 1);
                let new = Sampled { target, newest: time, interval: None, is_listed: false };
                scraper.targets.insert(place, new);
                self.watched.entry(target).or_default();
            }
            Err(_) => {}
        }
        let Some(watched) = self.watched.get_mut(&target).filter(|_| !is_marker) else {
            return false;
        };
        watched.newest = watched.newest.max(time);
        has_name && watched.pod.is_none() && scraper.seat.is_some()
    }

    pub fn set_name(&mut self, target: TargetId, name: [String; 2], pod: String) {
        self.watched.entry(target).and_modify(|it| (it.name, it.pod) = (Some(name), Some(pod)));
    }

    /// Compares the lost sources' targets with what has come since. Call this once a second, on the
    /// leader. `seat_name` returns `None` if the group has only one seat.
    pub fn review(
        &mut self,
        seated: &[Seated],
        seat_name: impl Fn(GroupId) -> Option<String>,
        (now, unix_now): (Millis, UnixMillis),
    ) -> Vec<SilenceEvent> {
        let known: HashSet<&str> = seated.iter().map(|it| &*it.name).collect();
        // The best source of a name comes last, and so stays.
        let live = seated.iter().rev().filter(|it| it.is_live);
        let live: HashMap<&str, &Seated> = live.map(|it| (&*it.name, it)).collect();
        let live = |name: &str| live.get(name).copied();
        let mut lost = Vec::new();
        for (name, scraper) in &mut self.scrapers {
            match live(name) {
                // A source that is only expected may be in any seat.
                Some(source) if source.certainty.is_some() && scraper.is_heard() => {
                    scraper.on_live(seat_name(source.seat))
                }
                Some(_) => {}
                None => lost.push(name.clone()),
            }
        }
        for watched in self.watched.values_mut() {
            watched.is_source |= watched.pod.as_deref().is_some_and(|it| live(it).is_some());
        }
        let mut newest_of_seats = HashMap::new();
        for (_, scraper) in
            self.scrapers.iter().filter(|it| !lost.is_empty() && live(it.0).is_some())
        {
            let newest = newest_of_seats.entry(scraper.seat.clone()).or_insert(scraper.newest);
            *newest = scraper.newest.max(*newest);
        }
        for name in lost {
            let is_gone = |it: &Watched| it.is_source && it.pod.as_deref().and_then(live).is_none();
            self.scrapers.entry(name.clone()).and_modify(|scraper| {
                scraper.targets.retain(|it| !self.watched.get(&it.target).is_some_and(is_gone))
            });
            let scraper = &self.scrapers[&name];
            // In an outage a replica repeats its oldest request, and shows its targets only afterwards.
            let reached = newest_of_seats.get(&scraper.seat).copied().unwrap_or(unix_now.0);
            // A shard that dies before it has a seat of its own gets one afterwards.
            let awaits_seat = known.contains(&*name);
            if scraper.seat.is_none() && !awaits_seat || scraper.is_replaced(&self.watched) {
                self.scrapers.remove(&name);
            } else if scraper.seat.is_some()
                && now >= scraper.expected_until
                && reached - scraper.newest > distance_max(scraper.interval())
                && let Some(scraper) = self.scrapers.remove(&name)
            {
                self.begin_silence(name, scraper);
            }
        }
        let mut events = Vec::new();
        self.silences.retain_mut(|silence| {
            let is_over = silence.sources.iter().any(|it| self.scrapers.contains_key(it))
                || are_sent(&self.watched, &silence.targets, silence.since)
                || silence.since < unix_now.before(STANDBY_REMEMBERED).0;
            if is_over && silence.ended_at.is_none() {
                silence.ended_at = Some(unix_now);
                events.push(SilenceEvent::Ended(silence.seat.clone()));
                if silence.is_taken_over && unix_now.before(RESHARD_MAX).0 < silence.since {
                    events.push(SilenceEvent::Settled(silence.seat.clone(), Vec::new()));
                    return false;
                }
            }
            let Some(ended_at) =
                silence.ended_at.filter(|it| it.after(SENDER_RETRIES_WITHIN) < unix_now)
            else {
                return true;
            };
            let senders = self
                .scrapers
                .values()
                .filter(|it| it.targets.iter().any(|it| silence.targets.contains(&it.target)));
            let passed = senders.map(|it| it.newest).min().unwrap_or(unix_now.0);
            let gaps = silence.scrapes.poll(passed, distance_max(silence.interval));
            let is_settled =
                !gaps.is_empty() || silence.scrapes.has_all([silence.since, ended_at.0]);
            events.extend(is_settled.then(|| SilenceEvent::Settled(silence.seat.clone(), gaps)));
            !is_settled && unix_now < ended_at.after(SENDER_BACKLOG_MAX)
        });
        let sampled = || self.scrapers.values().flat_map(|it| &it.targets).map(|it| &it.target);
        if self.watched.len() > 2 * SAMPLED_MAX * (self.scrapers.len() + self.silences.len()) {
            let kept: HashSet<_> =
                sampled().chain(self.silences.iter().flat_map(|it| &it.targets)).collect();
            self.watched.retain(|target, _| kept.contains(target));
        }
        events
    }

    fn begin_silence(&mut self, source: Arc<str>, scraper: Scraper) {
        let (interval, Scraper { seat, targets, newest, .. }) = (scraper.interval(), scraper);
        let seat = seat.unwrap_or_default();
        // Another shard may have got the number of a silent one.
        let is_same = |it: &Silence| {
            let has_same_targets = targets.iter().any(|own| it.targets.contains(&own.target));
            it.seat == seat && it.ended_at.is_none() && has_same_targets
        };
        let known = self.silences.iter().position(is_same);
        let (mut sources, since) = known
            .map(|it| self.silences.remove(it))
            .map_or((Vec::new(), newest), |it| (it.sources, it.since.max(newest)));
        sources.push(source);
        // A target that all shards have, such as `localhost`, would hide the gap.
        let is_unsent = |it: &TargetId| {
            self.watched.get(it).is_none_or(|it| it.newest <= since + interval.0 as i64)
        };
        let targets = targets.iter().map(|it| it.target).filter(is_unsent).collect();
        let mut scrapes = Undelivered::default();
        scrapes.resume(Some(since));
        self.silences.push(Silence {
            seat,
            sources,
            targets,
            since,
            interval,
            ended_at: None,
            is_taken_over: false,
            scrapes,
        });
    }

    /// Forgets the silences of a seat that had begun when an operator retired it.
    pub fn retire(&mut self, seat: &str, at: UnixMillis) {
        self.silences.retain(|it| it.seat != seat || it.since > at.0 || it.ended_at.is_some());
    }

    /// Returns whether any source is missed, or was so lately.
    pub fn has_silences(&self) -> bool {
        !self.silences.is_empty()
    }

    /// Returns whether the fate of some targets is open, so that all requests have to be read.
    pub fn is_waiting(&self) -> bool {
        self.has_silences() || self.scrapers.len() > 1
    }

    pub fn silent(&self) -> Vec<SilentSeat> {
        let open = self.silences.iter().filter(|it| it.ended_at.is_none());
        let silent = |it: &Silence| SilentSeat {
            seat: it.seat.clone(),
            since: UnixMillis(it.since),
            example: self.names(it.targets.iter().copied()).into_iter().next(),
        };
        open.map(silent).collect()
    }

    /// Returns what has become of the targets of a source that scrapes, in a group with several seats.
    pub fn fate(&self, source: &Seated, now: UnixMillis) -> TargetsFate {
        let is_recent =
            |it: &&Silence| it.ended_at.is_none_or(|it| now < it.after(SENDER_RETRIES_WITHIN));
        match self.scrapers.get(&source.name) {
            Some(Scraper { seat: Some(_), .. }) => TargetsFate::Watched,
            _ if source.is_live => TargetsFate::Unwatched,
            _ if self
                .silences
                .iter()
                .filter(is_recent)
                .any(|it| it.sources.contains(&source.name)) =>
            {
                TargetsFate::Unsent
            }
            _ => TargetsFate::TakenOver,
        }
    }

    /// Lists the scrapers for another process.
    pub fn list(&self, now: UnixMillis) -> Vec<ListedScraper> {
        let scrapers = self.scrapers.iter().filter_map(|(source, it)| {
            let interval = it.interval();
            let is_overdue =
                it.newest < now.before(interval.after(SENDER_BATCH_WAIT_MAX.times(2))).0;
            Some(ListedScraper {
                source: source.to_string(),
                seat: it.seat.clone()?,
                targets: self.names(it.targets.iter().map(|it| it.target)),
                // The list would otherwise change with each scrape.
                interval_ms: (interval.0 + 500).max(1_000) / 1_000 * 1_000,
                newest: is_overdue.then_some(it.newest),
                is_missed: false,
                twin: None,
            })
        });
        let missed = self.silences.iter().filter(|it| it.ended_at.is_none()).flat_map(|it| {
            it.sources.iter().map(|source| ListedScraper {
                source: source.to_string(),
                seat: it.seat.clone(),
                targets: self.names(it.targets.iter().copied()),
                interval_ms: it.interval.0,
                newest: Some(it.since),
                is_missed: true,
                twin: None,
            })
        });
        scrapers.chain(missed).filter(|it| !it.targets.is_empty()).collect()
    }

    fn names(&self, targets: impl Iterator<Item = TargetId>) -> Vec<[String; 2]> {
        let (names, mut bytes) = (targets.filter_map(|it| self.watched.get(&it)?.name.clone()), 0);
        let fits = |[job, instance]: &[String; 2]| {
            bytes += job.len() + instance.len();
            bytes <= LISTED_BYTES_MAX
        };
        names.take_while(fits).collect()
    }
}

impl Scraper {
    fn is_heard(&self) -> bool {
        self.targets.is_empty() || self.targets.iter().any(|it| !it.is_listed)
    }

    fn on_live(&mut self, seat: Option<String>) {
        self.seat = seat;
        // A server that restarts with other targets sends no stale markers for the former ones.
        let is_current = |it: &Sampled| {
            self.newest - it.newest <= distance_max(it.interval.unwrap_or(SCRAPE_INTERVAL_MAX))
        };
        self.targets = self.targets.iter().copied().filter(is_current).collect();
    }

    fn is_replaced(&self, watched: &HashMap<TargetId, Watched>) -> bool {
        // A target that has come only once may have been another sender's, in a relay's first round.
        let has_repeats = self.targets.iter().any(|it| it.interval.is_some());
        let own = self.targets.iter().filter(|it| it.interval.is_some() || !has_repeats);
        are_sent(watched, &Vec::from_iter(own.map(|it| it.target)), self.newest)
    }

    /// Returns the interval within which enough of its targets are scraped to show a replacement.
    fn interval(&self) -> Millis {
        let mut all = Vec::from_iter(self.targets.iter().filter_map(|it| it.interval));
        all.sort_unstable();
        all.get((all.len() / 3).max(1)).or(all.last()).copied().unwrap_or(USUAL_INTERVAL)
    }
}

/// Returns whether over a third of these targets have been scraped after `time`. One of several is not
/// enough: all shards may scrape `localhost`.
fn are_sent(watched: &HashMap<TargetId, Watched>, targets: &[TargetId], time: i64) -> bool {
    let sent =
        targets.iter().filter(|it| watched.get(it).is_some_and(|it| it.newest > time)).count();
    sent >= (targets.len() / 3 + 1).max(2).min(targets.len())
}

#[cfg(test)]
mod tests;
