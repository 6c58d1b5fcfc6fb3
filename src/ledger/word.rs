//! The promoted source's last word: cases in which a standby does not fill in.
//!
//! A series that the promoted source lacks is usually missed, and a standby's sample is welcome. It is not
//! where the lack is meant: an alert that does not fire there, or a series that a relabelling has renamed
//! there first. So the word is final for alerts, for all series of some seats, and for the series of a target
//! in the rounds in which the promoted source has scraped that [well](super::targets).
//!
//! A gap in a series that the promoted source sends before and after is filled in any case: it was away.
//! And a source has no word where the endpoints may be the cause of its lack: they deny it, or see [`Doubt`].

use crate::ledger::held::{HeldRequests, HeldSample};
use crate::ledger::link::Link;
use crate::ledger::series::{Series, Stamp, Stored};
use crate::ledger::sources::{Slot, Sources, horizon};
use crate::ledger::steps::Pace;
use crate::ledger::targets::{Scope, Targets};

/// The part that the promoted source's word has in the fate of a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// The rule decides alone.
    None,
    /// Known when this source has passed the horizon, or sooner by the target's next `up`.
    Open(Slot, i64),
    Final,
}

/// The times up to which a source's samples may have got lost before the ledger could count on them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Doubt {
    /// The last refusal. A shard that it has held up may have died with its process, while `up` came by another.
    pub refused: Option<i64>,
    /// The last time at which throttled samples were dropped.
    pub given_up: Option<i64>,
}

pub struct WordRule<'r> {
    pub doubt: Doubt,
    pub series: &'r Series,
    pub stored: Stored,
    pub held: &'r HeldRequests,
    pub sources: &'r Sources,
    pub targets: &'r Targets,
}

impl WordRule<'_> {
    /// Returns whether the word about a sample's series is final whatever its target does.
    pub fn is_always_final(&self, link: Link) -> bool {
        self.held[link].scope == Scope::ALWAYS
            || self.sources[self.held[link.request].source].is_word_final
    }

    /// [`Word::Final`]: the value is not stored, because the promoted source lacks its series.
    pub fn against_value(&self, link: Link, pace: Pace) -> Word {
        let (HeldSample { time, scope, .. }, own) =
            (self.held[link], self.held[link.request].source);
        let speaker = self.sources.speaker(own, time);
        if speaker == own || self.sources[speaker].is_denied {
            return Word::None;
        }
        let said = self.series.newest_of(speaker);
        let has_broken_off = said.is_some_and(|it| !it.is_marker() && it.time() < time);
        let in_doubt = if has_broken_off { self.doubt.refused } else { self.doubt.given_up };
        let run = match self.targets.run(scope, speaker) {
            _ if self.is_always_final(link) => None,
            _ if Some(time) <= in_doubt => return Word::None,
            Some(run) if run.since <= time + pace.half() => Some(run),
            Some(_) | None => return Word::None,
        };
        // A later scrape too: the samples of one alone may have died with their process.
        let is_bound = run.is_none_or(|run| run.newest >= time + pace.half());
        if said.is_some_and(|it| it.time() + if it.is_marker() { 0 } else { pace.half() } > time) {
            let mut later = self.held.chain(link).map(|it| self.held.stamp(it));
            // The marker of a failed scrape says nothing about the series.
            let has_ended = |it: Stamp| {
                it.is_marker()
                    && it.source() == speaker
                    && run.is_none_or(|run| run.since <= it.time())
            };
            let begins_later = self.stored.newest.is_none_or(has_ended)
                && later.find(|it| it.source() == speaker).is_some_and(|it| !it.is_marker());
            return if is_bound && begins_later { Word::Final } else { Word::None };
        }
        let may_bind = run.is_some_and(|it| it.is_unbroken && it.newest + 2 * pace.gap >= time);
        let horizon = horizon(time + 2 * pace.step, pace.step);
        match self.sources[speaker].has_passed(horizon) {
            true if is_bound => Word::Final,
            false if is_bound || may_bind => Word::Open(speaker, horizon),
            true | false => Word::None,
        }
    }

    /// [`Word::Final`]: the stale marker is stored although another source goes on.
    pub fn for_marker(&self, link: Link, pace: Option<Pace>) -> Word {
        let (HeldSample { time, scope, .. }, own) =
            (self.held[link], self.held[link.request].source);
        if self.sources.speaker(own, time) != own || !self.sources[own].is_live {
            return Word::None;
        }
        let horizon = horizon(time, 0);
        match self.targets.run(scope, own).filter(|run| run.since <= time) {
            _ if self.is_always_final(link) => Word::Final,
            Some(run) if run.newest >= time => Word::Final,
            // The `up` of this scrape may come in another shard's request.
            Some(run)
                if run.is_unbroken
                    && pace.is_some_and(|pace| run.newest + pace.gap >= time)
                    && !self.sources[own].has_passed(horizon) =>
            {
                Word::Open(own, horizon)
            }
            Some(_) | None => Word::None,
        }
    }
}
