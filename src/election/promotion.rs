//! Decides whether the promoted source is lost or should be replaced, and picks its successor.
//!
//! The ticker calls [`GroupSnapshot::check_silence`] at every health tick, and
//! [`GroupSnapshot::check_replacement`] within 100 ms of any change. Both return an event for the [`GroupView`]. A
//! promotion never loses a sample, because the ledger lets the previous source fill in.

use crate::base::limits::HOLD_WINDOW;
use crate::base::time::{Millis, UnixMillis};
use crate::election::expiry::{Expiry, PauseHistory, Presence};
use crate::election::group_view::{Cause, Event, GroupView, HeardSource, NodeRole, PinState};
use crate::election::source::{Payload, SourceId, Weight};
use crate::election::start::Start;

/// One source of a group at the moment of a check.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The source's ID, weight and address, as of its latest request.
    pub heard: HeardSource,
    /// The source's connections and recent activity.
    pub presence: Presence,
    pub pauses: PauseHistory,
    pub newest_sample: Option<UnixMillis>,
    /// The source lacks too many series of a replica, `--min-coverage`.
    pub lacks_series: bool,
    /// Only the last overlap count found series missing; the next count will confirm or clear that.
    pub may_lack_series: bool,
    /// The source is known to belong to this seat.
    pub is_placed: bool,
    /// The source has been back for less than `--failback-delay`.
    pub awaits_failback: bool,
    pub start: Start,
}

impl Candidate {
    pub fn silence(&self, now: Millis) -> Millis {
        self.presence.silence(now)
    }

    pub fn is_live(&self, now: Millis, expiry: &Expiry) -> bool {
        let lost_after = self.pauses.lost_after(&self.presence, expiry);
        lost_after.is_none_or(|lost_after| self.silence(now) < lost_after)
    }
}

/// Source that an operator wants promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedSource {
    /// If this source is already promoted, only its pin changes.
    pub source: SourceId,
    pub pin: PinState,
}

/// A group at the moment of a check.
#[derive(Clone, Copy, Debug)]
pub struct GroupSnapshot<'c> {
    pub view: GroupView,
    /// All sources. A promoted source that is missing here was lost and forgotten.
    pub candidates: &'c [Candidate],
    /// The source that an operator has asked to promote or pin.
    pub wanted: Option<WantedSource>,
    /// False if this node may be partitioned: it would miss relayed requests, and the next leader
    /// would not learn of its decisions.
    pub is_lead_certain: bool,
    pub now: Millis,
    pub unix_now: UnixMillis,
}

impl GroupSnapshot<'_> {
    /// Returns the event that checks the promoted source's silence, and that silence. Returns
    /// `None` if no source is promoted or it cannot be lost now.
    pub fn check_silence(&self, expiry: &Expiry) -> Option<(Event, Millis)> {
        let at = self.view.promoted.filter(|_| self.is_lead_certain)?.source;
        let able = Vec::from_iter(self.standbys(expiry).filter(|it| self.can_relieve(it)));
        let yields = |it: &Candidate| able.iter().any(|older| it.start.yields_to(older.start));
        // A source whose seat is not known yet may belong to another shard.
        let best = self
            .standbys(expiry)
            .max_by_key(|it| (it.is_placed, !it.lacks_series, !yields(it), rank(it)));
        let (lost_after, silence) = match self.promoted() {
            Some(it) => (it.pauses.lost_after(&it.presence, expiry)?, it.silence(self.now)),
            None => (expiry.expiry, expiry.expiry),
        };
        let successor = best.map(|it| it.heard);
        Some((Event::SilenceChecked { at, lost_after, successor }, silence))
    }

    /// Checks whether the promoted source should be replaced although it is live.
    pub fn check_replacement(&self, expiry: &Expiry, lag_max: Option<Millis>) -> Option<Event> {
        let promoted = self.promoted().filter(|_| self.is_lead_certain)?;
        let at = promoted.heard.source;
        if let Some(WantedSource { source, pin }) = self.wanted {
            if source == at && self.view.pin != pin {
                return Some(Event::PinChanged { at, pin });
            }
            if let Some(by) = self.standbys(expiry).find(|it| it.heard.source == source) {
                return Some(Event::Replaced { at, by: by.heard, cause: Cause::Order, pin });
            }
        }
        let reasons = self
            .standbys(expiry)
            .filter_map(|by| Some((by, self.reason_to_replace(promoted, by, lag_max)?)));
        let (by, cause) = reasons.max_by_key(|(by, _)| rank(by))?;
        Some(Event::Replaced { at, by: by.heard, cause, pin: PinState::Unpinned })
    }

    fn reason_to_replace(
        &self,
        promoted: &Candidate,
        by: &Candidate,
        lag_max: Option<Millis>,
    ) -> Option<Cause> {
        let lags = |it: &Candidate| {
            lag_max.is_some_and(|max| it.newest_sample < Some(self.unix_now.before(max)))
        };
        // Without readable samples, it can never be verified that the sources are replicas.
        let is_replica =
            by.is_placed || by.newest_sample.is_none() || promoted.newest_sample.is_none();
        if !is_replica || lags(by) || by.heard.payload != Payload::RemoteWrite {
            return None;
        }
        let is_complete = !by.lacks_series && !by.may_lack_series;
        let is_held_back = by.awaits_failback || by.start.yields_to(promoted.start);
        let has_higher_weight =
            by.heard.weight > promoted.heard.weight && (!is_held_back || promoted.lacks_series);
        match self.view.pin {
            PinState::Unpinned if promoted.lacks_series && is_complete => Some(Cause::Coverage),
            PinState::Unpinned if has_higher_weight && (is_complete || promoted.lacks_series) => {
                Some(Cause::Weight)
            }
            PinState::Unpinned if promoted.start.yields_to(by.start) && self.can_relieve(by) => {
                Some(Cause::Restart)
            }
            PinState::Unpinned | PinState::Pinned => lags(promoted).then_some(Cause::Lag),
        }
    }

    /// Returns whether a replica has all series and no backlog, and so may relieve one that is warming up.
    fn can_relieve(&self, older: &Candidate) -> bool {
        let current = self.unix_now.before(HOLD_WINDOW.after(older.start.interval));
        older.is_placed
            && !older.lacks_series
            && !older.may_lack_series
            && older.newest_sample >= Some(current)
    }

    fn promoted(&self) -> Option<&Candidate> {
        self.candidates.iter().find(|it| self.view.is_promoted(it.heard.source))
    }

    /// Returns the live standbys. Sources known only from another node are skipped: they may be
    /// dead.
    fn standbys(&self, expiry: &Expiry) -> impl Iterator<Item = &Candidate> {
        let others = self.candidates.iter().filter(|it| !self.view.is_promoted(it.heard.source));
        others.filter(|it| it.is_live(self.now, expiry) && it.presence.grace_period == Millis(0))
    }
}

/// Ranks by highest weight, then by most recent request.
fn rank(candidate: &Candidate) -> (Weight, Millis) {
    (candidate.heard.weight, candidate.presence.last_heard)
}

/// A change of a view, for logging. The log lines match those of the original Highlander.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewChange {
    before: GroupView,
    after: GroupView,
    /// The timeout that expired, if the promoted source was lost to silence.
    lost_after: Option<Millis>,
    cause: Option<Cause>,
}

impl ViewChange {
    pub fn new(before: GroupView, after: GroupView, event: Event) -> ViewChange {
        let (lost_after, cause) = match event {
            Event::SilenceChecked { lost_after, .. } => (Some(lost_after), Some(Cause::Silence)),
            Event::Heard(_) if before.promoted.is_none() => (None, Some(Cause::Empty)),
            Event::Heard(_) => (None, Some(Cause::Weight)),
            Event::Replaced { cause, .. } => (None, Some(cause)),
            Event::Left(_)
            | Event::PinChanged { .. }
            | Event::LeadLost(_)
            | Event::LeadTaken(_) => (None, None),
        };
        ViewChange { before, after, lost_after, cause }
    }

    /// Why the promoted source changed, if it did.
    pub fn cause(&self) -> Option<Cause> {
        self.cause.filter(|_| !self.log_lines().is_empty())
    }

    /// Returns the log lines for this change, without timestamps.
    pub fn log_lines(&self) -> Vec<String> {
        let after = self.after.promoted.map(|after| after.source);
        let lost = self.before.promoted.filter(|before| Some(before.source) != after);
        let lost = lost.zip(self.lost_after).map(|(source, after)| {
            format!("lost source : '{}' (no data for {after})", source.address)
        });
        lost.into_iter().chain(self.promotion_log_line()).collect()
    }

    /// Returns the log line for a pin that was set or removed.
    pub fn pin_log_line(&self) -> Option<String> {
        let (before, after) = (self.before, self.after);
        let of = |view: GroupView| view.promoted.map(|promoted| promoted.address);
        match (before.pin, after.pin) {
            (PinState::Unpinned, PinState::Pinned) => {
                of(after).map(|at| format!("source pinned : '{at}'"))
            }
            (PinState::Pinned, PinState::Unpinned) => {
                of(before).map(|at| format!("source pinned no more : '{at}'"))
            }
            (PinState::Unpinned, PinState::Unpinned) | (PinState::Pinned, PinState::Pinned) => None,
        }
    }

    fn promotion_log_line(&self) -> Option<String> {
        let promoted = self.after.promoted?;
        if self.before.role != NodeRole::Leader {
            // The node that promoted the source has logged it.
            return None;
        }
        let old = match self.before.promoted {
            // Only its weight has changed.
            Some(before) if before.source == promoted.source => return None,
            Some(before) if self.lost_after.is_none() => before.weight,
            Some(_) | None => Weight(0),
        };
        let HeardSource { address, weight, .. } = promoted;
        let why = match self.cause {
            Some(Cause::Order) => "wanted by an operator",
            Some(Cause::Coverage) => "sends more series",
            Some(Cause::Restart) => "has been up for longer",
            _ if weight > old => "bigger Highlander Weight",
            _ => return Some(format!("new source : '{address}' (no current promoted source) (0)")),
        };
        Some(format!("new source : '{address}' ({why}) ({old} -> {weight})"))
    }
}

#[cfg(test)]
#[path = "promotion_tests.rs"]
mod tests;
