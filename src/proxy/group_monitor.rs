//! What the ticker remembers about one group: each source's request gaps and clock offset.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::limits::{PAUSE_HISTORY_MIN, RESTART_PROMOTION_GRACE};
use crate::base::time::{Millis, UnixMillis};
use crate::election::clock_offset::ClockOffset;
use crate::election::expiry::{Expiry, PauseHistory, Presence};
use crate::election::group_state::{GroupState, Naming};
use crate::election::group_view::{Cause, Epoch, GroupView, NodeRole};
use crate::election::promotion::{Candidate, GroupSnapshot, WantedSource};
use crate::election::roster::{Roster, Sighting};
use crate::election::seat_history::{Promotion, SeatHistory};
use crate::election::source::{Certainty, SourceId};
use crate::election::source_state::SourceState;
use crate::election::start::{RULES_WARM_UP, StartWatch};
use crate::election::thread_settings::ThreadSettings;
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::proxy::absence_watch::RollCall;
use crate::proxy::discard_watch::DiscardWatch;
use crate::proxy::silence_watch::SilenceWatch;

#[derive(Debug, Default)]
pub struct GroupMonitor {
    histories: BTreeMap<SourceId, Box<SourceHistory>>,
    /// The group's sources as the election sees them, as of the last update.
    pub candidates: Vec<Candidate>,
    /// The source that was promoted before the candidates were read.
    promoted_before_update: Option<SourceId>,
    is_lead_certain: bool,
    /// Another node led the group at the last check.
    follows: bool,
    updated_at: Millis,
    /// The first time after the last update at which a source's state changes without an input.
    next_change: Millis,
    /// The first of those times at which a source is lost.
    pub next_loss: Millis,
    /// The promoted source at the previous update.
    promoted: Option<SourceId>,
    /// The epoch of the last hand-over that an update has seen.
    handed_over_at: Epoch,
    /// How long a source that has started yields to an older one, as of the last update.
    warm_up: Millis,
    roll_call: RollCall,
    pub discards: DiscardWatch,
    pub silence: SilenceWatch,
    /// When this node last led the group while it was kept in silence.
    pub kept_at: Option<Millis>,
}

/// What the ticker has observed about one source: its push pattern and its clock.
#[derive(Clone, Copy, Debug)]
struct SourceHistory {
    /// The gaps between the source's requests, from which its silence timeout is learned.
    pauses: PauseHistory,
    /// How far the source's sample timestamps are ahead of this node's clock.
    clock: ClockOffset,
    /// The source's presence at the last update.
    presence: Presence,
    start: StartWatch,
}

impl SourceHistory {
    fn new(presence: Presence) -> SourceHistory {
        let pauses = PauseHistory::new(presence.last_heard);
        SourceHistory {
            pauses,
            clock: ClockOffset::default(),
            presence,
            start: StartWatch::default(),
        }
    }
}

/// Histories of sources that have left one seat, and may have moved to another.
#[derive(Debug, Default)]
pub struct MovedSources(BTreeMap<SourceId, Box<SourceHistory>>);

impl GroupMonitor {
    /// Moves the histories of sources that have left this group into `moved`.
    pub fn export_moved(&mut self, group: &GroupState, moved: &mut MovedSources) {
        let present = BTreeSet::from_iter(group.sources().all.iter().map(|it| it.id));
        moved.0.extend(self.histories.extract_if(.., |id, _| !present.contains(id)));
    }

    /// Adopts from `moved` the histories of sources that have joined this group.
    pub fn import_moved(&mut self, group: &GroupState, moved: &mut MovedSources) {
        if moved.0.is_empty() {
            return;
        }
        for source in &group.sources().all {
            self.histories.extend(moved.0.remove_entry(&source.id));
        }
    }

    /// Records that no source has changed from the last update until `until`, because the group's
    /// bell has not rung. A connection that has stayed open for so long shows its source's habit.
    pub fn on_unchanged(&mut self, seat: &GroupState, until: Millis) {
        if std::mem::replace(&mut self.follows, seat.view().role.is_following()) {
            seat.on_followed(until);
        }
        if until > self.updated_at {
            for SourceHistory { pauses, presence, .. } in
                self.histories.values_mut().map(Box::as_mut)
            {
                pauses.on_presence(until, *presence);
            }
        }
    }

    /// Updates each source's history, and rebuilds the list of candidates.
    pub fn update(&mut self, group: &GroupState, settings: &ThreadSettings, now: Millis) {
        (self.updated_at, self.next_change, self.next_loss) = (now, Millis::NEVER, Millis::NEVER);
        self.is_lead_certain = group.is_lead_certain(now);
        self.promoted_before_update = group.view().promoted.map(|it| it.source);
        self.candidates.clear();
        let has_rules = group.sources().all.iter().any(|it| it.has_rules());
        self.warm_up =
            settings.failback_delay.unwrap_or(if has_rules { RULES_WARM_UP } else { Millis(0) });
        let chosen = self.take_chosen(&group.view());
        for source in group.sources().all.iter().filter(|it| !group.is_bystander(it)) {
            let mut presence = hasten_if_foreign(source.presence(), group);
            // Skip a source that has not sent a complete request yet.
            if presence.last_heard == Millis(0) {
                continue;
            }
            let new = || Box::new(SourceHistory::new(presence));
            let history = &mut **self.histories.entry(source.id).or_insert_with(new);
            history.presence = presence;
            let SourceHistory { pauses, clock, start, .. } = history;
            if let Some(interval) =
                source.interval().filter(|_| presence.last_heard > pauses.last_heard())
            {
                pauses.set_scrape_interval(interval);
            }
            presence = pauses.on_presence(now, presence);
            start.on_presence(&presence, source.is_live(), now);
            if chosen == Some(source.id) {
                start.on_chosen();
            }
            let start = start.start(self.warm_up, source.interval().unwrap_or_default(), now);
            let basis = source.clock_basis();
            clock.on_basis(basis);
            if now >= clock.next_reading()
                && let Some(ahead_ms) = source.take_clock_reading(now.0)
            {
                clock.on_reading(ahead_ms, now);
                source.on_clock_estimate(clock.offset_ms(), basis);
            }
            let candidate = Candidate {
                heard: source.heard(),
                presence,
                pauses: *pauses,
                newest_sample: source.newest_sample(),
                lacks_series: source.lacks_series(),
                may_lack_series: source.may_lack_series(),
                is_placed: source.is_placed(),
                awaits_failback: settings
                    .failback_delay
                    .is_some_and(|it| source.awaits_failback(it, now)),
                start,
            };
            source.on_checked(candidate.is_live(now, &settings.expiry), now);
            let lost_after = pauses.lost_after(&presence, &settings.expiry);
            let lost_at =
                lost_after.map(|it| presence.last_heard.max(presence.last_answered).after(it));
            self.next_loss =
                lost_at.into_iter().filter(|it| *it > now).fold(self.next_loss, Millis::min);
            let changes = [
                lost_at,
                source.live_since().zip(settings.failback_delay).map(|(it, delay)| it.after(delay)),
                start.at.map(|it| it.after(self.warm_up)),
                // One reading is taken per update, and several cores may have one.
                source.has_clock_reading().then(|| clock.next_reading().max(now.after(Millis(1)))),
            ];
            let coming = changes.into_iter().flatten().filter(|it| *it > now);
            self.next_change = coming.fold(self.next_change, Millis::min);
            self.candidates.push(candidate);
        }
        if self.histories.len() > self.candidates.len() {
            let known: BTreeSet<SourceId> =
                self.candidates.iter().map(|it| it.heard.source).collect();
            self.histories.retain(|source, _| known.contains(source));
        }
        self.update_seat_history(group, now);
    }

    /// Returns whether health ticks have nothing urgent to do until the group's bell rings, or its
    /// [next check](Self::next_check) is due. Call this after one.
    pub fn is_settled(&self, seat: &GroupState) -> bool {
        let (view, sources) = (**seat.view(), seat.sources());
        let is_complete = || {
            let roster = seat.roster();
            view.promoted.is_some()
                && roster.absence.is_none()
                && roster.live.len() <= sources.all.len()
        };
        let is_served = match view.role {
            NodeRole::Leader => self.is_lead_certain && is_complete(),
            role => role.is_following(),
        };
        let is_heard = |it: &Arc<SourceState>| it.is_live() && !it.is_only_expected();
        is_served
            && seat.naming() == Naming::Confirmed
            && sources.all.iter().filter(|it| self.histories.contains_key(&it.id)).all(is_heard)
    }

    /// Returns the source that an operator or the former leader has chosen since the last call.
    fn take_chosen(&mut self, view: &GroupView) -> Option<SourceId> {
        let handover = view.handover?;
        let is_new = std::mem::replace(&mut self.handed_over_at, handover.epoch) != handover.epoch;
        handover.to.filter(|_| is_new && matches!(handover.cause, Cause::Order | Cause::Lead))
    }

    /// Publishes the sources' starts. Call this after the election, which a restarted source's
    /// first request waits for.
    pub fn publish_starts(&self, group: &GroupState) {
        let (view, sources) = (**group.view(), group.sources());
        let promoted = self.candidates.iter().find(|it| view.is_promoted(it.heard.source));
        for source in &sources.all {
            let published = self.histories.get(&source.id).map(|history| {
                let interval = source.interval().unwrap_or_default();
                let start = history.start.start(self.warm_up, interval, self.updated_at);
                let is_held_back = promoted.is_some_and(|it| start.yields_to(it.start));
                history.start.published(self.warm_up, is_held_back)
            });
            source.set_start(published.unwrap_or_default());
        }
    }

    /// Returns when the election next has to check the group, unless its bell rings before.
    pub fn next_check(&self, group: &GroupState, settings: &ThreadSettings, at: Moment) -> Millis {
        let view = **group.view();
        // A lease is renewed without a ring.
        let is_waiting =
            view.promoted.is_some() && !self.is_lead_certain || group.operator_request().is_some();
        if is_waiting {
            return at.now;
        }
        let promoted = self.candidates.iter().find(|it| view.is_promoted(it.heard.source));
        let lags_in = promoted.zip(settings.lag_max).and_then(|(promoted, lag_max)| {
            u64::try_from(promoted.newest_sample?.after(lag_max).0 - at.unix_now.0).ok()
        });
        lags_in.map_or(self.next_change, |it| self.next_change.min(at.now.after(Millis(it))))
    }

    /// Records a change of the promoted source. The history restarts after an operator's order,
    /// which is intentional, and after a change of leader.
    fn update_seat_history(&mut self, group: &GroupState, now: Millis) {
        let view = **group.view();
        let promoted = view.promoted.map(|promoted| promoted.source);
        let before = std::mem::replace(&mut self.promoted, promoted);
        if view.role != NodeRole::Leader {
            return group.set_seat_history(SeatHistory::default());
        }
        let Some(source) = promoted.filter(|_| promoted != before) else { return };
        let Some(name) = group.source_name(source) else { return };
        let cause = view.handover.map(|handover| handover.cause);
        let promotion = Promotion { source: name.without_port(), at: now, cause };
        group.set_seat_history(match cause {
            Some(Cause::Order | Cause::Lead) => SeatHistory::default().with(promotion),
            Some(_) | None => group.seat_history().with(promotion),
        });
    }

    /// Updates the seat's roster, and resumes the rhythms that it has. Only the leader sees all sources.
    pub fn update_roster(&mut self, seat: &Arc<GroupState>, context: &LedgerContext, at: Moment) {
        if seat.view().role != NodeRole::Leader {
            self.roll_call = RollCall::default();
            return seat.update_roster(|_| Roster::default());
        }
        let (sources, expiry) = (seat.sources(), context.settings.load().expiry);
        let mut seen = BTreeMap::new();
        for source in &sources.all {
            let Some(sighting) = self.sighting(source, seat, &expiry, at) else { continue };
            let known = seen.entry(&*source.name_without_port).or_insert(sighting);
            *known = sighting.max(*known);
        }
        self.roll_call.update(seat, &seen, context, at);
        let roster = seat.roster();
        for source in &sources.all {
            if let Some(Some(rhythm)) = roster.live.get(&*source.name_without_port)
                && let Some(history) = self.histories.get_mut(&source.id)
            {
                history.pauses.resume(*rhythm);
            }
        }
    }

    /// Returns `None` for a source that has not sent a complete request yet.
    fn sighting(
        &self,
        source: &SourceState,
        seat: &GroupState,
        expiry: &Expiry,
        at: Moment,
    ) -> Option<Sighting> {
        if source.certainty() == Some(Certainty::Guessed)
            || source.is_reader()
            || seat.is_bystander(source)
        {
            return Some(Sighting::NoReplica);
        }
        let SourceHistory { pauses, presence, .. } = &**self.histories.get(&source.id)?;
        Some(match source.is_lost(at.now) {
            true => Sighting::Lost { last_heard: at.unix_at(presence.last_heard) },
            false if source.is_only_expected() => Sighting::Awaited,
            false if pauses.observed_duration() < PAUSE_HISTORY_MIN => Sighting::New,
            false => Sighting::Live(pauses.learned_rhythm(expiry)),
        })
    }

    /// Publishes how long each source may be silent before it counts as lost, on this node and on
    /// the next leader.
    pub fn publish_silence_limits(&self, group: &GroupState, expiry: &Expiry) {
        let connected = Presence { connected: true, ..Presence::default() };
        for source in &group.sources().all {
            let Some(pauses) = self.histories.get(&source.id).map(|it| &it.pauses) else {
                continue;
            };
            source.set_usual_pause(pauses.usual());
            let silence_max = pauses.lost_after(&connected, expiry).unwrap_or(expiry.expiry_max);
            let silence_max = silence_max.max(RESTART_PROMOTION_GRACE);
            // vmagent backs off for up to a minute, whatever its interval is.
            source.set_failover_timeout(match source.is_agent() && source.presence().refused {
                true => silence_max.max(expiry.longest()),
                false => source.reconnect_grace_period(silence_max, expiry.expiry),
            });
            let presence = pauses.adjust_for_connection_habit(source.presence());
            source.set_lost_after(pauses.lost_after(&hasten_if_foreign(presence, group), expiry));
        }
    }

    /// Marks lost sources, so that the ledger stops waiting for their samples.
    pub fn publish_lost(&self, group: &GroupState, expiry: &Expiry, now: Millis) {
        let lost =
            self.candidates.iter().filter(|it| self.is_lead_certain && !it.is_live(now, expiry));
        let lost = BTreeMap::from_iter(lost.map(|it| (it.heard.source, it.presence.last_heard)));
        for source in &group.sources().all {
            lost.get(&source.id).into_iter().for_each(|last_heard| source.on_lost(*last_heard));
        }
    }

    /// Returns false if another source has been promoted since the last update began. The candidates
    /// may then lack the request that promoted it.
    pub fn knows_promoted(&self, view: &GroupView) -> bool {
        view.promoted.map(|it| it.source) == self.promoted_before_update
    }

    /// The group as the election sees it.
    pub fn snapshot(
        &self,
        view: GroupView,
        wanted: Option<WantedSource>,
        now: Millis,
        unix_now: UnixMillis,
    ) -> GroupSnapshot<'_> {
        GroupSnapshot {
            view,
            wanted,
            candidates: &self.candidates,
            is_lead_certain: self.is_lead_certain,
            now,
            unix_now,
        }
    }
}

/// Waiting for a source that has moved on would keep another cluster's held scrape until the
/// storage no longer takes it.
fn hasten_if_foreign(presence: Presence, group: &GroupState) -> Presence {
    const GRACE_PERIOD: Millis = Millis(1);
    if group.naming() == Naming::OfTargets {
        Presence { grace_period: GRACE_PERIOD, ..presence }
    } else {
        presence
    }
}
