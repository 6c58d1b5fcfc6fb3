//! Passes a group's [absences](crate::sender::absences) on from each leader to the next.

use crate::base::limits::CLOCKS_DRIFT_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::election::group_view::NodeRole;
use crate::election::lost_standby::LostStandby;
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::sender::absences::{Absence, Absent};

/// Returns since when a group has been silent, under its leader and those before. `own` is what
/// this node has found, and `last_request` the last one that has reached this process.
///
/// A follower knows that time too, because it reports the silence from the moment that it leads.
pub fn continue_silence(
    group: &GroupState,
    (own, last_request): (Option<UnixMillis>, Option<UnixMillis>),
    context: &LedgerContext,
    now: UnixMillis,
) -> Option<UnixMillis> {
    let is_unbroken = |since: &UnixMillis| last_request <= Some(since.after(CLOCKS_DRIFT_MAX));
    // The next tick tries again.
    let Some(mut values) = context.values.all.try_lock() else {
        return group.silence_began().filter(is_unbroken);
    };
    let key = (group.name.labels(), Absent::Group);
    let is_retired = |since: UnixMillis| {
        context.losses.retirements().iter().any(|(name, at)| *name == key.0 && *at >= since)
    };
    let noted = values.absences.get(&key, now).and_then(|it| it.absence.as_ref());
    let leads = group.view().role == NodeRole::Leader;
    let began = noted.map(|it| UnixMillis(it.since)).filter(is_unbroken).or(own.filter(|_| leads));
    let began = began.filter(|it| !is_retired(*it) && values.dropped.dropped_at(&key.0).is_none());
    if leads {
        let absence = began.map(|it| Absence { since: it.0, ..Absence::default() });
        values.absences.note(key, absence, now);
    }
    began
}

/// Exchanges the lost standbys of one seat with the other leaders.
#[derive(Debug, Default)]
pub struct StandbyExchange {
    /// The time of the entry that this leader has last read or written.
    noted_at: Option<i64>,
    /// The standbys that were lost before this process began.
    cleared: Vec<String>,
}

impl StandbyExchange {
    /// Returns the standbys that another leader has lost, once.
    ///
    /// A loss from before this process is left out: a restart of all nodes is the way to stop the
    /// reports about a standby that was removed on purpose.
    pub fn inherit(
        &mut self,
        seat: &GroupState,
        context: &LedgerContext,
        at: Moment,
    ) -> Option<LostStandby> {
        let values = context.values.all.try_lock()?;
        let entry = values.absences.get(&(seat.name.labels(), Absent::Standbys), at.unix_now)?;
        (self.noted_at.replace(entry.noted_at) != Some(entry.noted_at)).then_some(())?;
        let Absence { since, last_heard } = entry.absence.as_ref()?;
        let monotonic = |time: i64| {
            at.now.since(Millis(at.unix_now.0.saturating_sub(time).max(0).unsigned_abs()))
        };
        let last_heard = last_heard.iter().map(|(name, time)| (name.clone(), monotonic(*time)));
        let names = last_heard.clone().map(|it| it.0).collect();
        let lost =
            LostStandby { names, since: monotonic(*since), last_heard: last_heard.collect() };
        if lost.since == Millis(0) {
            self.cleared = lost.names;
            return None;
        }
        Some(lost)
    }

    /// Returns whether a standby's loss was left out. The journal may still name it.
    pub fn has_cleared(&self, name: &str) -> bool {
        self.cleared.iter().any(|it| it == name)
    }

    /// Notes the seat's lost standbys for the next leader.
    pub fn publish(&mut self, seat: &GroupState, context: &LedgerContext, at: Moment) {
        let Some(mut values) = context.values.all.try_lock() else { return };
        let key = (seat.name.labels(), Absent::Standbys);
        // An entry that has yet to be inherited must not be overwritten.
        if values
            .absences
            .get(&key, at.unix_now)
            .is_some_and(|it| Some(it.noted_at) != self.noted_at)
        {
            return;
        }
        let absence = seat.lost_standby().map(|lost| {
            let heard = |name: &String| lost.last_heard.get(name).copied().unwrap_or(lost.since);
            let last_heard = lost.names.iter().map(|it| (it.clone(), at.unix_at(heard(it)).0));
            Absence { since: at.unix_at(lost.since).0, last_heard: last_heard.collect() }
        });
        values.absences.note(key.clone(), absence, at.unix_now);
        self.noted_at = values.absences.get(&key, at.unix_now).map(|it| it.noted_at);
    }
}
