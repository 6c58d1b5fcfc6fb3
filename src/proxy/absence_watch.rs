//! Passes a group's [absences](crate::sender::absences) on from each leader to the next.

use crate::base::limits::{CLOCKS_DRIFT_MAX, STANDBY_REMEMBERED};
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupState;
use crate::election::group_view::NodeRole;
use crate::election::lost_standby::LostStandby;
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::sender::absences::{Absence, Absent};
use crate::sender::facts::Values;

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
    /// The standbys that are no longer missed.
    cleared: Vec<String>,
}

impl StandbyExchange {
    /// Returns the standbys that another leader has lost, once.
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
        let age = Millis(at.unix_now.0.saturating_sub(*since).max(0).unsigned_abs());
        Some(LostStandby {
            names: last_heard.keys().cloned().collect(),
            since: at.now.since(age),
            before_start: age.since(at.now),
            last_heard: last_heard
                .iter()
                .map(|(name, it)| (name.clone(), UnixMillis(*it)))
                .collect(),
        })
    }

    /// Ends an inherited loss after a day, or once all nodes have restarted since. That is the way to
    /// stop the reports about a standby that was removed on purpose. Returns whether it has ended.
    pub fn clear_if_old(
        &mut self,
        lost: &LostStandby,
        context: &LedgerContext,
        at: Moment,
    ) -> bool {
        let since = at.unix_now.before(lost.age(at.now));
        let has_no_witness = |it: &Values| it.oldest_peer_began.is_none_or(|began| began > since);
        let is_old = lost.before_start > Millis(0)
            && (lost.age(at.now) >= STANDBY_REMEMBERED
                || context.values.all.try_lock().is_some_and(|it| has_no_witness(&it)));
        if is_old {
            self.cleared.clone_from(&lost.names);
        }
        is_old
    }

    /// Returns whether a standby's loss was ended. The journal may still name it.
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
            let since = at.unix_now.before(lost.age(at.now));
            let heard = |name: &String| lost.last_heard.get(name).unwrap_or(&since).0;
            let last_heard = lost.names.iter().map(|it| (it.clone(), heard(it)));
            Absence { since: since.0, last_heard: last_heard.collect() }
        });
        values.absences.note(key.clone(), absence, at.unix_now);
        self.noted_at = values.absences.get(&key, at.unix_now).map(|it| it.noted_at);
    }
}
