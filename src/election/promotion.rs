//! Promotion: whether the promoted source is lost, has a hole or is too light, and which source
//! follows.
//!
//! The ticker asks twice: [`GroupSnapshot::check_silence`] at every tick,
//! [`GroupSnapshot::check_replacement`] at every beat. The answer is an event for the
//! [`GroupView`].

use std::fmt;

use crate::base::limits::{
    LOW_MARK_SPAN_MIN, SENDER_LAG_MAX, SENDER_RETURN_MAX, UNUSUAL_PAUSE_MIN,
};
use crate::base::time::{Millis, UnixMillis};
use crate::election::continuity::Continuity;
use crate::election::expiry::{Expiry, PauseHistory, Presence};
use crate::election::group_view::{
    Cause, Event, GroupView, HandoverStage, HeardSource, NodeRole, PinState, ReplayFrom, Successor,
};
use crate::election::progress::GroupProgress;
use crate::election::source::{Payload, SourceId, Weight};

/// One source of a group at the moment of a check.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub heard: HeardSource,
    pub presence: Presence,
    pub pauses: PauseHistory,
    pub continuity: Continuity,
    /// The newest first sample among its requests.
    pub newest_sample: Option<UnixMillis>,
    /// A request of it has to be tried again. Then a jump may be no hole: the shard that has to try
    /// hides the steps of its series.
    pub must_retry: bool,
    /// Its samples always come so late, or its clock is behind.
    pub late: Millis,
    /// It sends a backlog, and its clock may be ahead: then that looks like news.
    pub is_clock_unsettled: bool,
    /// It lacks too many series of a replica, `--min-coverage`.
    pub lacks_series: bool,
    /// The last census has found that for the first time, and the next one tells.
    pub may_lack_series: bool,
    /// It may belong to another seat.
    pub awaits_place: bool,
    /// Its series are being listed. It may follow a lost source if it looks like a replica, but takes no
    /// seat from a live one.
    pub is_being_placed: bool,
}

impl Candidate {
    pub fn silence(&self, now: Millis) -> Millis {
        self.presence.silence(now)
    }

    /// True if the source still had old samples to send when its last hole began.
    fn was_behind(&self) -> bool {
        let from = self.continuity.hole_from();
        from.is_some_and(|from| self.is_before(from.before(self.late)))
    }

    /// True if its samples have not come near that time yet.
    fn is_before(&self, time: UnixMillis) -> bool {
        let slack = self.continuity.pause().after(LOW_MARK_SPAN_MIN);
        self.newest_sample.is_some_and(|newest| newest.after(slack) < time)
    }

    pub fn is_live(&self, now: Millis, expiry: &Expiry) -> bool {
        let lost_after = self.pauses.lost_after(&self.presence, expiry);
        lost_after.is_none_or(|lost_after| self.silence(now) < lost_after)
    }

    /// True if it sends remote write, and is not missed.
    pub fn is_there(&self, now: Millis, expiry: &Expiry) -> bool {
        sends_remote_write(self) && !self.continuity.is_missed() && self.is_live(now, expiry)
    }
}

/// Source that an operator wants promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedSource {
    /// If it is promoted already, only the pin is new.
    pub source: SourceId,
    pub pin: PinState,
}

/// A group at the moment of a check.
#[derive(Clone, Copy, Debug)]
pub struct GroupSnapshot<'c> {
    pub view: GroupView,
    /// All sources. A promoted source that is missing here was lost and forgotten.
    pub candidates: &'c [Candidate],
    /// Low mark of the promoted source: everything older is delivered.
    pub low_mark: Option<UnixMillis>,
    /// Progress of the data when samples went out last.
    pub progress: Option<GroupProgress>,
    /// The time at which this node went on from the journal of another process.
    pub resumed_at: Option<UnixMillis>,
    /// Time since the promoted source is heard and under suspicion.
    pub suspect_for: Millis,
    pub wanted: Option<WantedSource>,
    /// False on a node that may be cut off: it hears nothing of what others relay, and the next
    /// leader would not hear of its decisions.
    pub is_lead_certain: bool,
    pub now: Millis,
    pub unix_now: UnixMillis,
}

impl GroupSnapshot<'_> {
    /// Checks whether the promoted source is lost. `None`: no source is promoted, or it can't be
    /// lost now. The second value is its silence.
    pub fn check_silence(&self, expiry: &Expiry) -> Option<(Event, Millis)> {
        let at = self.view.promoted.filter(|_| self.is_lead_certain)?.source;
        let successor = self.successor(expiry);
        let Some(promoted) = self.promoted() else {
            return Some((
                Event::SilenceChecked { at, lost_after: expiry.expiry, successor },
                expiry.expiry,
            ));
        };
        let lost_after = promoted.pauses.lost_after(&promoted.presence, expiry)?;
        // One of them may turn out to be its replica. All that they send is held until then.
        if successor.is_none() && self.is_any_being_placed(expiry) {
            return None;
        }
        Some((Event::SilenceChecked { at, lost_after, successor }, promoted.silence(self.now)))
    }

    /// Checks whether the promoted source is missed, or should be replaced although it lives.
    pub fn check_replacement(
        &self,
        expiry: &Expiry,
        lag_max: Option<Millis>,
    ) -> Option<(Event, Millis)> {
        let promoted = self.promoted().filter(|_| self.is_lead_certain)?;
        let at = promoted.heard.source;
        if let Some(fallback) = self.missed_fallback() {
            return Some((Event::HoleSuspected(fallback), Millis(0)));
        }
        let event = match self.view.stage {
            // Until it is heard again it may as well be dead: `check_silence` sees to that.
            HandoverStage::Suspect { .. } if promoted.continuity.is_missed() => return None,
            HandoverStage::Suspect { silence, .. }
                if silence > Millis(0) && promoted.continuity.was_in_time() =>
            {
                Event::SuspicionCleared(at)
            }
            HandoverStage::Suspect { silence, .. } => {
                let evidence = match silence {
                    Millis(0) => HoleEvidence::Jump,
                    Millis(_) => HoleEvidence::Silence,
                };
                let successor = self.successor_without_hole(expiry, evidence);
                match successor.or_else(|| self.successor_with_backlog(expiry)) {
                    Some(to) => Event::HoleConfirmed { at, to },
                    None if self.awaits_backlog(expiry) => return None,
                    None => match self.held_may_fill_hole(promoted, expiry, evidence) {
                        true => Event::HoleConfirmed { at, to: Successor::itself(promoted.heard) },
                        false => Event::SuspicionCleared(at),
                    },
                }
            }
            _ if promoted.continuity.is_missed() => {
                // Without another source there is nothing to wait for.
                self.standbys(expiry)
                    .find(|it| sends_remote_write(it) && !it.continuity.is_missed())?;
                Event::HoleSuspected(at)
            }
            HandoverStage::Steady => {
                let by_operator = self.check_operator(promoted, expiry, lag_max);
                let by_coverage =
                    by_operator.or_else(|| self.check_coverage(promoted, expiry, lag_max));
                let by_weight =
                    by_coverage.or_else(|| self.check_weight(promoted, expiry, lag_max));
                by_weight.or_else(|| self.check_lag(promoted, expiry, lag_max?))?
            }
            HandoverStage::Closed(_) | HandoverStage::Open(_) => return None,
        };
        Some((event, promoted.silence(self.now)))
    }

    fn missed_fallback(&self) -> Option<SourceId> {
        let fallback = self.view.plan()?.fallback?;
        let of = |it: &&Candidate| it.heard.source == fallback;
        self.candidates.iter().find(of).filter(|it| it.continuity.is_missed()).map(|_| fallback)
    }

    /// The source that can fill the hole of the promoted one without making another: it was there
    /// before everything that the promoted source has not delivered yet.
    fn successor_without_hole(&self, expiry: &Expiry, evidence: HoleEvidence) -> Option<Successor> {
        let promoted = self.promoted()?;
        let hole_from = promoted.continuity.hole_from();
        let is_there = |it: &&Candidate| {
            let since = it.continuity.whole_since();
            // After one pause it had sent samples of all its series.
            let complete_since = since.after(it.continuity.pause());
            let fills = hole_from.is_some_and(|from| complete_since <= from)
                || since.after(HOLE_FILLED_MIN) <= promoted.continuity.whole_since();
            let is_enough = match evidence {
                // Samples from before the silence, if it still has some to send, will show as a
                // jump.
                HoleEvidence::Silence => fills && !promoted.was_behind(),
                HoleEvidence::Jump => fills,
            };
            // If its clock is far behind, all that it has may be older than what was delivered.
            let has_come_to_hole =
                it.late <= SENDER_LAG_MAX || hole_from.is_none_or(|from| !it.is_before(from));
            // One that only another process has heard may be dead, and have nothing of that time.
            let is_past = |at: GroupProgress| it.newest_sample > Some(at.newest.after(at.step_max));
            let has_shown =
                it.presence.granted_silence == Millis(0) || self.progress.is_some_and(is_past);
            sends_remote_write(it)
                && has_come_to_hole
                && !it.continuity.is_missed()
                && has_shown
                && !self.lacks_backlog(it, promoted)
                && (is_enough || self.has_no_hole(it))
        };
        let successor = self.standbys(expiry).filter(is_there).max_by_key(|it| {
            let source = std::cmp::Reverse(it.heard.source);
            let is_placed = !it.is_being_placed;
            (self.has_no_hole(it), self.is_up_to_date(it), is_placed, it.heard.weight, source)
        })?;
        Some(self.with_fallback(successor, expiry))
    }

    /// True if the samples of a standby would cover older ones that only the promoted source has.
    fn lacks_backlog(&self, standby: &Candidate, promoted: &Candidate) -> bool {
        self.has_joined_in_backlog(standby, promoted)
            || self.has_hole_in_backlog(standby, promoted)
            || may_have_longer_hole(standby, promoted)
    }

    /// True if a standby lacks more of the promoted source's backlog than it could fill of a hole in it. The jump may be
    /// no hole at all: shards catch up one by one, and a young source has not shown all steps of a scrape round.
    fn has_joined_in_backlog(&self, standby: &Candidate, promoted: &Candidate) -> bool {
        let (joined, of_promoted) = (standby.continuity.began(), &promoted.continuity);
        let Some(hole_from) = of_promoted.hole_from() else { return false };
        let lacked_ms = joined.0.saturating_sub(self.low_mark.unwrap_or(of_promoted.began()).0);
        let filled_ms = of_promoted.whole_since().0.saturating_sub(joined.max(hole_from).0);
        of_promoted.has_backlog() && lacked_ms > filled_ms.max(HOLE_FILLED_MIN.0 as i64)
    }

    /// True if the promoted source has come to this process with the samples of a standby's hole, and may not have
    /// delivered them yet. Its shards send that backlog one by one, which can look like a jump.
    fn has_hole_in_backlog(&self, standby: &Candidate, promoted: &Candidate) -> bool {
        let hole = standby.continuity.hole_from().zip(standby.continuity.back_from());
        let Some(((from, to), kept_from)) = hole.zip(promoted.continuity.back_from()) else {
            return false;
        };
        self.resumed_at.is_some_and(|resumed| from < resumed)
            && self.low_mark.is_none_or(|low| low < to)
            && (from.before(LOW_MARK_SPAN_MIN)..to.before(UNUSUAL_PAUSE_MIN)).contains(&kept_from)
    }

    /// True if another source has sent samples since the hole began, and none of that time is to come:
    /// what is held of it goes out, and the promoted source goes on after that. It may be dead by now,
    /// or have a hole itself.
    fn held_may_fill_hole(
        &self,
        promoted: &Candidate,
        expiry: &Expiry,
        evidence: HoleEvidence,
    ) -> bool {
        let Some(from) = promoted.continuity.hole_from() else { return false };
        let is_in_hole = |it: &Candidate| {
            let is_newer =
                it.newest_sample.is_some_and(|newest| newest > from.after(HOLE_FILLED_MIN));
            let is_other = it.heard.source != promoted.heard.source;
            let has_sent_all = !it.is_there(self.now, expiry) || self.is_up_to_date(it);
            is_other && is_newer && sends_remote_write(it) && has_sent_all
        };
        // Samples from before the silence, if it still has some to send, will show as a jump.
        let is_due = self
            .view
            .plan()
            .is_none_or(|plan| plan.cause == Cause::Lead && self.resumed_at.is_some())
            && (evidence == HoleEvidence::Jump || !promoted.was_behind());
        // The held requests of all go out, so a single one would cover the backlog.
        let would_cover = self.candidates.iter().any(|it| self.lacks_backlog(it, promoted));
        is_due && !would_cover && self.candidates.iter().any(is_in_hole)
    }

    /// The source that was not heard during the hole either, and has kept its samples: it comes back
    /// with older ones than the promoted source.
    fn successor_with_backlog(&self, expiry: &Expiry) -> Option<Successor> {
        let (progress, hole_to) = self.hole_after_progress()?;
        let from = |it: &Candidate| it.continuity.back_from();
        let fills =
            |it: &&Candidate| from(it).is_some_and(|from| from.after(HOLE_FILLED_MIN) <= hole_to);
        let promoted = self.promoted()?;
        let back = self.standbys_back(expiry, progress).filter(fills);
        let back = back.filter(|it| !may_have_longer_hole(it, promoted));
        let successor = back.max_by_key(|it| {
            (std::cmp::Reverse(from(it).map(|from| from.max(progress.newest))), rank(it))
        })?;
        Some(Successor::without_hole(successor.heard))
    }

    /// True if a source that may fill the hole has not shown yet which samples it has.
    fn awaits_backlog(&self, expiry: &Expiry) -> bool {
        self.suspect_for < SENDER_RETURN_MAX
            && self.hole_after_progress().is_some_and(|(progress, _)| {
                1 + self.standbys_back(expiry, progress).count() < progress.sources
            })
    }

    /// The progress before a hole with which the promoted source has come back, and the hole's end,
    /// as long as nothing behind it has gone out.
    fn hole_after_progress(&self) -> Option<(GroupProgress, UnixMillis)> {
        let hole_to = self.promoted()?.continuity.back_from()?;
        let progress = self.progress?;
        (hole_to > progress.newest.after(progress.step_max)).then_some((progress, hole_to))
    }

    /// Standbys that have sent samples of the time after the progress.
    fn standbys_back(
        &self,
        expiry: &Expiry,
        progress: GroupProgress,
    ) -> impl Iterator<Item = &Candidate> {
        let after = progress.newest.after(progress.step_max);
        self.standbys(expiry).filter(move |it| {
            it.is_there(self.now, expiry) && it.newest_sample.is_some_and(|newest| newest > after)
        })
    }

    /// A source that lacks many series gives way like a lighter one, whatever the weights are.
    fn check_coverage(
        &self,
        promoted: &Candidate,
        expiry: &Expiry,
        lag_max: Option<Millis>,
    ) -> Option<Event> {
        if !promoted.lacks_series || self.view.pin == PinState::Pinned {
            return None;
        }
        let is_ready = |by: &&Candidate| {
            !by.lacks_series
                && !by.is_being_placed
                && self.is_ready_to_replace(by, promoted, lag_max)
        };
        let by = self.standbys(expiry).filter(is_ready).max_by_key(rank)?;
        let to = Successor::without_hole(by.heard);
        Some(Event::Surpassed { at: promoted.heard.source, to, cause: Cause::Coverage })
    }

    /// A heavier source is promoted when the promoted one has delivered everything up to the
    /// heavier one's begin, and a pause more: by then the heavier one has sent samples of all its
    /// series. Earlier, samples that are not delivered yet would be lost. A source whose pauses are
    /// not known yet may have fallen silent unnoticed.
    fn check_weight(
        &self,
        promoted: &Candidate,
        expiry: &Expiry,
        lag_max: Option<Millis>,
    ) -> Option<Event> {
        let heavier = |by: &&Candidate| {
            self.view.pin == PinState::Unpinned
                && by.heard.weight > promoted.heard.weight
                && !by.is_being_placed
                && (!by.lacks_series && !by.may_lack_series || promoted.lacks_series)
        };
        let is_ready = |by: &&Candidate| self.is_ready_to_replace(by, promoted, lag_max);
        let by = self.standbys(expiry).filter(heavier).filter(is_ready).max_by_key(rank)?;
        Some(Event::Outweighed { at: promoted.heard.source, by: by.heard })
    }

    /// The source that an operator wants is promoted when a heavier one would be.
    fn check_operator(
        &self,
        promoted: &Candidate,
        expiry: &Expiry,
        lag_max: Option<Millis>,
    ) -> Option<Event> {
        let (WantedSource { source, pin }, at) = (self.wanted?, promoted.heard.source);
        if source == at {
            return (self.view.pin != pin).then_some(Event::PinChanged { at, pin });
        }
        let by = self.standbys(expiry).find(|it| it.heard.source == source)?;
        // Only remote write is handed over, and needs to be waited for.
        let is_switched = !sends_remote_write(promoted) && !sends_remote_write(by);
        let is_ready = is_switched || self.is_ready_to_replace(by, promoted, lag_max);
        is_ready.then_some(Event::OperatorChose { at, by: by.heard, pin })
    }

    /// True if `by` can replace a live source without losing a sample.
    fn is_ready_to_replace(
        &self,
        by: &Candidate,
        promoted: &Candidate,
        lag_max: Option<Millis>,
    ) -> bool {
        let pause = by.continuity.pause().max(promoted.continuity.pause());
        // Rules are evaluated late on purpose: no sample of theirs is ever recent.
        let age_max = by.continuity.jump_max().after(by.late.min(promoted.late));
        sends_remote_write(by)
            && by.continuity.is_known()
            && !by.continuity.is_missed()
            && !by.is_clock_unsettled
            && by.newest_sample.is_none_or(|it| it.after(age_max) >= self.unix_now)
            && self.has_delivered_until(promoted, by.continuity.whole_since().after(pause))
            && lag_max.is_none_or(|lag_max| !self.lags(by, lag_max))
    }

    /// True if the promoted source has delivered everything older than `mark`. This is never known
    /// if its bodies can't be read.
    fn has_delivered_until(&self, promoted: &Candidate, mark: UnixMillis) -> bool {
        self.low_mark.map_or(promoted.newest_sample.is_none(), |low| mark <= low)
    }

    /// A source that is too far behind is replaced by one that is not, and that has everything
    /// which is still to be delivered.
    fn check_lag(&self, promoted: &Candidate, expiry: &Expiry, lag_max: Millis) -> Option<Event> {
        if !sends_remote_write(promoted) || !self.lags(promoted, lag_max) {
            return None;
        }
        let is_fresher = |it: &&Candidate| {
            sends_remote_write(it)
                && !it.is_being_placed
                && it.newest_sample > promoted.newest_sample
                && !self.lags(it, lag_max)
                && self.has_no_hole(it)
        };
        let successor = self.standbys(expiry).filter(is_fresher).max_by_key(rank)?;
        Some(Event::Surpassed {
            at: promoted.heard.source,
            to: self.with_fallback(successor, expiry),
            cause: Cause::Lag,
        })
    }

    fn lags(&self, candidate: &Candidate, lag_max: Millis) -> bool {
        candidate.newest_sample.is_none_or(|newest| newest < self.unix_now.before(lag_max))
    }

    /// The heaviest live standby; among equals the one heard last. A source without a hole comes
    /// first: it alone has the samples that the lost one could not push. A known replica comes before a source that is
    /// being placed, which may belong to another shard.
    fn successor(&self, expiry: &Expiry) -> Option<Successor> {
        let key = |it: &&Candidate| {
            let is_placed = !it.is_being_placed;
            (self.has_no_hole(it), self.is_up_to_date(it), is_placed, !it.lacks_series, rank(it))
        };
        let successor = self.standbys(expiry).max_by_key(key)?;
        Some(self.with_fallback(successor, expiry))
    }

    /// A successor without a hole since the last delivered sample needs no fallback.
    fn with_fallback(&self, successor: &Candidate, expiry: &Expiry) -> Successor {
        if self.has_no_hole(successor) {
            return Successor {
                heard: successor.heard,
                replay_from: ReplayFrom::Successor,
                fallback: None,
            };
        }
        let others = self.standbys(expiry).filter(|it| it.heard.source != successor.heard.source);
        // If it may be nobody's replica, its samples are sent in order when its place is known.
        let fallback = others
            .filter(|it| sends_remote_write(it) && !it.is_being_placed)
            .max_by_key(rank)
            .map(|it| it.heard.source);
        Successor { heard: successor.heard, replay_from: ReplayFrom::All, fallback }
    }

    fn has_no_hole(&self, candidate: &Candidate) -> bool {
        // In the first moments after a promotion nothing is known yet of slower shards.
        let newest = || self.promoted().filter(|promoted| !promoted.must_retry)?.newest_sample;
        let delivered = self.low_mark.or_else(newest);
        !candidate.continuity.is_missed()
            && delivered.is_some_and(|low| candidate.continuity.whole_since() <= low)
    }

    /// True if the newest sample is recent. A source that is behind may have a hole in what it has
    /// still to send.
    fn is_up_to_date(&self, candidate: &Candidate) -> bool {
        let slack = candidate.continuity.pause().after(LOW_MARK_SPAN_MIN);
        candidate.newest_sample.is_some_and(|newest| newest.after(slack) >= self.unix_now)
    }

    fn promoted(&self) -> Option<&Candidate> {
        let at = self.view.promoted?.source;
        self.candidates.iter().find(|candidate| candidate.heard.source == at)
    }

    fn is_any_being_placed(&self, expiry: &Expiry) -> bool {
        let is_it = |it: &Candidate| it.awaits_place && it.is_being_placed;
        self.candidates.iter().any(|it| is_it(it) && it.is_live(self.now, expiry))
    }

    /// Live sources other than the promoted one, and not of another seat.
    fn standbys(&self, expiry: &Expiry) -> impl Iterator<Item = &Candidate> {
        self.candidates
            .iter()
            .filter(|it| self.view.promoted.is_none_or(|p| p.source != it.heard.source))
            .filter(|it| it.is_live(self.now, expiry) && !it.awaits_place)
    }
}

/// Sign of a hole in the promoted source's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HoleEvidence {
    Silence,
    Jump,
}

/// The smallest part of a hole that is worth another promotion. Two late scrapes may make a pause
/// look longer by less than that.
const HOLE_FILLED_MIN: Millis = Millis(2 * UNUSUAL_PAUSE_MIN.0);

/// True if the samples of a young standby have made a far longer step than the promoted source's hole. The first steps
/// of a source count as its interval, but this one may be a restart, during which the promoted source has sent samples.
/// A step before that hole does no harm.
fn may_have_longer_hole(standby: &Candidate, promoted: &Candidate) -> bool {
    let (of_standby, of_promoted) = (&standby.continuity, &promoted.continuity);
    let Some(hole_from) = of_promoted.hole_from() else { return false };
    let hole = Millis(of_promoted.whole_since().0.abs_diff(hole_from.0));
    !of_standby.is_known()
        && of_standby.step_ended() > hole_from
        && of_standby.step() > hole.max(of_promoted.pause()).max(of_promoted.step()).times(2)
}

fn sends_remote_write(candidate: &Candidate) -> bool {
    candidate.heard.payload == Payload::RemoteWrite
}

fn rank(candidate: &&Candidate) -> (Weight, Millis) {
    (candidate.heard.weight, candidate.presence.last_heard)
}

/// A change of a view, as the log tells it. The lines read as those of the original Highlander.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ViewChange {
    before: GroupView,
    after: GroupView,
    lost_after: Option<Millis>,
    cause: Option<Cause>,
}

impl ViewChange {
    pub fn new(before: GroupView, after: GroupView, event: Event) -> ViewChange {
        let lost_after = match (event, before.stage) {
            (Event::SilenceChecked { lost_after, .. }, _) => Some(lost_after),
            (Event::HoleConfirmed { .. }, HandoverStage::Suspect { silence, .. }) => Some(silence),
            (
                Event::HoleConfirmed { .. }
                | Event::Heard(_)
                | Event::HoleSuspected(_)
                | Event::SuspicionCleared(_)
                | Event::Outweighed { .. }
                | Event::Surpassed { .. }
                | Event::OperatorChose { .. }
                | Event::PinChanged { .. }
                | Event::LeadLost(_)
                | Event::LeadTaken(_)
                | Event::HandoverOpened(_)
                | Event::HandoverEnded(_),
                _,
            ) => None,
        };
        let cause = match event {
            Event::SilenceChecked { .. } => Some(Cause::Silence),
            Event::HoleConfirmed { .. } => Some(Cause::Return),
            Event::Heard(_) if before.promoted.is_none() => Some(Cause::Empty),
            Event::Heard(_) | Event::Outweighed { .. } => Some(Cause::Weight),
            Event::Surpassed { cause, .. } => Some(cause),
            Event::OperatorChose { .. } => Some(Cause::Order),
            Event::HoleSuspected(_)
            | Event::SuspicionCleared(_)
            | Event::PinChanged { .. }
            | Event::LeadLost(_)
            | Event::LeadTaken(_)
            | Event::HandoverOpened(_)
            | Event::HandoverEnded(_) => None,
        };
        ViewChange { before, after, lost_after, cause }
    }

    /// Why the promoted source changed, if it did.
    pub fn cause(&self) -> Option<Cause> {
        self.cause.filter(|_| !self.log_lines().is_empty())
    }

    pub fn after(&self) -> &GroupView {
        &self.after
    }

    /// The lines of the log, without time.
    pub fn log_lines(&self) -> Vec<String> {
        let after = self.after.promoted.map(|after| after.source);
        let lost = self.before.promoted.filter(|before| Some(before.source) != after);
        let lost = lost.zip(self.lost_after).map(|(source, after)| {
            format!("lost source : '{}' (no data for {after})", source.address)
        });
        lost.into_iter().chain(self.promotion_log_line()).collect()
    }

    /// A line about a pin that was set or is gone.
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
        let wanted = match self.cause {
            Some(Cause::Order) => Some("wanted by an operator"),
            Some(Cause::Coverage) => Some("sends more series"),
            _ => None,
        };
        if let Some(why) = wanted {
            let HeardSource { address, weight, .. } = promoted;
            return Some(format!("new source : '{address}' ({why}) ({old} -> {weight})"));
        }
        Some(match promoted.weight > old {
            true => format!(
                "new source : '{}' (bigger Highlander Weight) ({old} -> {})",
                promoted.address, promoted.weight
            ),
            false => {
                format!("new source : '{}' (no current promoted source) (0)", promoted.address)
            }
        })
    }
}

impl fmt::Display for ViewChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.log_lines().join("\n"))
    }
}

#[cfg(test)]
#[path = "promotion_tests.rs"]
mod tests;
