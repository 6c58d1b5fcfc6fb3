//! The promoted source's last word: cases in which a standby does not fill in.
//!
//! A series that the promoted source lacks is usually missed, and a standby's sample is welcome. It is not
//! where the lack is meant: an alert that does not fire there, or a series that a relabelling has renamed
//! there first. So the word is final for alerts, for all series of some seats, and for the series of a target
//! in the rounds in which the promoted source has scraped that [well](super::targets).
//!
//! A gap in a series that the promoted source sends before and after is filled in any case: it was away.
//! And a source has no word where the endpoints may be the cause of its lack: they deny it, or a
//! shard that they have held up has [died with its process](super::retries).

use crate::base::time::Millis;
use crate::ledger::held::{HeldRequests, HeldSample, SHORT_CHAIN_MAX};
use crate::ledger::link::Link;
use crate::ledger::series::{Series, Stamp, Stored};
use crate::ledger::sources::{Slot, Source, Sources, horizon};
use crate::ledger::steps::Pace;
use crate::ledger::targets::{Run, Scope, Targets};

/// The part that the promoted source's word has in the fate of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// The rule decides alone.
    None,
    /// Known when this source has passed the horizon, or sooner by the target's next `up`.
    Open(Slot, i64),
    Final,
}

pub struct WordRule<'r> {
    pub series: &'r Series,
    pub stored: Stored,
    pub held: &'r HeldRequests,
    pub sources: &'r Sources,
    pub targets: &'r Targets,
}

impl WordRule<'_> {
    pub fn is_always_final(&self, link: Link) -> bool {
        is_always_final(self.held[link].scope, &self.sources[self.held[link.request].source])
    }

    /// [`Word::Final`]: the value is not stored, because the promoted source lacks its series.
    pub fn against_value(&self, link: Link, pace: Pace, now: Millis) -> Word {
        let (HeldSample { time, scope, .. }, own) =
            (self.held[link], self.held[link.request].source);
        let speaker = self.sources.speaker(own, time);
        if speaker == own || self.sources[speaker].is_denied {
            return Word::None;
        }
        let Source { retries, denied_until, .. } = &self.sources[speaker];
        let hindered_until = retries.lost_until.max(*denied_until);
        let run = match self.targets.run(scope, speaker) {
            _ if self.is_always_final(link) => None,
            _ if Some(time - pace.half()) <= hindered_until => return Word::None,
            Some(run) if run.since <= time + pace.half() => Some(run),
            Some(_) | None => return Word::None,
        };
        let said = self.series.newest_of(speaker);
        let has_spoken =
            said.is_some_and(|it| it.time() + if it.is_marker() { 0 } else { pace.half() } > time);
        if has_spoken && !self.begins_later(link, speaker, run) {
            return Word::None;
        }
        if let Some(owed) = retries
            .oldest_owed()
            .filter(|it| run.is_some() && has_spoken && *it <= time + pace.half())
        {
            return Word::Open(speaker, owed);
        }
        // A later scrape too: the samples of one alone may have died with their process.
        let is_bound = run.is_none_or(|run| run.newest >= time + pace.half());
        // A failed scrape is filled at once. But a series that begins for one round would never be marked stale.
        let is_open = self.stored.newest.is_some_and(|it| !it.is_marker());
        let has_passed = |time: i64| {
            self.sources[speaker].has_passed_with_all_shards(horizon(time, pace.step), now)
        };
        // The shard with the target's `up` may be far behind the others.
        let may_bind = run.is_some_and(|it| {
            !(it.has_failed_since(time - pace.half()) && is_open
                || has_passed(it.newest + pace.gap + pace.step))
        });
        let known_at = time + 2 * pace.step;
        if is_bound && (has_spoken || has_passed(known_at)) {
            Word::Final
        } else if !has_passed(known_at) && (is_bound || may_bind) {
            Word::Open(speaker, horizon(known_at, pace.step))
        } else {
            Word::None
        }
    }

    /// Returns whether the speaker's next sample begins the series, or begins it again after an end that was meant.
    fn begins_later(&self, link: Link, speaker: Slot, run: Option<Run>) -> bool {
        // The marker of a failed scrape says nothing about the series.
        let has_ended = |it: Stamp| {
            it.is_marker()
                && it.source() == speaker
                && run.is_none_or(|run| run.whole_since <= it.time())
        };
        // In a backlog the speaker's next sample is far away. Its newest one then stands for it.
        let near = self.held.chain(link).take(SHORT_CHAIN_MAX).map(|it| self.held.stamp(it));
        let is_long = || self.held.chain(link).nth(SHORT_CHAIN_MAX).is_some();
        let mut later = near.chain(
            std::iter::once_with(|| self.series.newest_of(speaker).filter(|_| is_long())).flatten(),
        );
        (self.stored.value_time.is_none() || self.stored.newest.is_some_and(has_ended))
            && later.find(|it| it.source() == speaker).is_some_and(|it| !it.is_marker())
    }

    /// [`Word::Final`]: the stale marker is stored although another source goes on.
    pub fn for_marker(&self, link: Link, pace: Option<Pace>) -> Word {
        let (HeldSample { time, scope, .. }, own) =
            (self.held[link], self.held[link.request].source);
        if self.sources.speaker(own, time) != own || !self.sources[own].is_live {
            return Word::None;
        }
        if self.is_always_final(link) {
            return Word::Final;
        }
        let Some(run) = self.targets.run(scope, own).filter(|run| run.since <= time) else {
            return Word::None;
        };
        if (run.whole_since..=run.newest).contains(&time) {
            return Word::Final;
        }
        // The scrape may have been left out, or its `up` may come in another shard's request. If it has failed,
        // the series comes back with the next one.
        let is_back = self.series.newest_of(own).is_some_and(|it| it.time() > time);
        let may_be_lost = Some(time) <= self.sources[own].retries.lost_until;
        let is_bound = run.newest >= time;
        let Some(pace) =
            pace.filter(|_| !is_back && !may_be_lost && (is_bound || !run.has_failed_since(time)))
        else {
            return Word::None;
        };
        let horizon = horizon(time + pace.gap, pace.step);
        match self.sources[own].has_passed(horizon) {
            false => Word::Open(own, horizon),
            true if is_bound => Word::Final,
            true => Word::None,
        }
    }
}

/// Returns whether the word about a source's series is final whatever its target does.
#[inline(always)]
pub fn is_always_final(scope: Scope, source: &Source) -> bool {
    scope == Scope::ALWAYS || source.is_word_final
}
