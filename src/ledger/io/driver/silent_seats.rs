//! Lists [silent seats](crate::ledger::reports::silent_seats) as losses, and tells the election and
//! the next leader of them.

use std::collections::BTreeMap;

use crate::base::time::{Millis, UnixMillis};
use crate::election::source::{Certainty, GroupId, GroupName, TargetsFate};
use crate::ledger::io::context::Moment;
use crate::ledger::io::driver::LedgerDriver;
use crate::ledger::reports::silent_seats::{SilenceEvent, SilentSeat, SilentSeats};
use crate::ledger::rule::LedgerRole;
use crate::sender::facts::ScraperList;
use crate::sender::group_values::TARGETS_SHOWN_AFTER;

/// A list of scrapers expires after a day, so an unchanged one is renewed this often.
const LISTED_AGAIN_AFTER: Millis = Millis(3_600_000);

impl LedgerDriver {
    /// Call this once a second.
    pub(super) fn report_silent_seats(&mut self, at: Moment) {
        if self.ledger.role() == LedgerRole::Follows {
            return self.leave_silent_seats(at.unix_now);
        }
        self.resume_silent_seats(at);
        let Some(mut watch) = self.reports.silent_seats.take() else { return };
        let (context, seats) = (&self.context, self.context.groups.seats_of(&self.group));
        if watch.has_silences() {
            let own = context
                .losses
                .retirements()
                .into_iter()
                .filter(|(it, _)| it.0.as_bytes() == &*self.group.name.tenant);
            own.for_each(|((_, seat), retired_at)| watch.retire(&seat, retired_at));
        }
        let has_several = seats.len() > 1 || watch.has_silences();
        let names = BTreeMap::from_iter(seats.iter().map(|it| (it.id, &it.name)));
        let seat_name = |id: GroupId| Some(names.get(&id).filter(|_| has_several)?.labels().1);
        for event in watch.review(&self.ranking.seated, seat_name, (at.now, at.unix_now)) {
            match event {
                SilenceEvent::Ended(seat) => {
                    context.losses.end_silence(&self.labels_of(seat), at.unix_now)
                }
                SilenceEvent::Settled(seat, gaps) => {
                    let seat = self.labels_of(seat);
                    gaps.into_iter()
                        .for_each(|gap| self.list_undelivered(seat.clone(), gap, at.unix_now));
                    let began = self.reports.seat_silences_began.remove(&seat.1);
                    began
                        .into_iter()
                        .for_each(|it| context.losses.withdraw_silence(&seat, it, at.unix_now));
                }
            }
        }
        self.list_silences(&watch, at.unix_now);
        for (seated, (_, source)) in self.ranking.seated.iter().zip(&self.ranking.sources) {
            // A source that has pushed only briefly, and without `up`, was probably an exporter's label.
            let is_ruler = !self.ledger.scrapes(source.id)
                && seated.certainty != Some(Certainty::Guessed)
                && self.ledger.span_of(source.id) >= TARGETS_SHOWN_AFTER;
            source.set_targets_fate(match has_several && !is_ruler {
                true => watch.fate(seated, at.unix_now),
                false => TargetsFate::Unwatched,
            });
        }
        self.publish_scrapers(&watch, at.unix_now);
        self.reports.silent_seats = Some(watch);
    }

    /// Puts the silences that have not ended into the status and the list of losses.
    fn list_silences(&mut self, watch: &SilentSeats, now: UnixMillis) {
        self.reports.silent = watch.silent();
        for SilentSeat { seat, since, .. } in &self.reports.silent {
            let labels = self.labels_of(seat.clone());
            let name = GroupName::of_labels(&labels);
            self.context.groups.forget_lost(|it| it.name == name);
            self.reports
                .seat_silences_began
                .insert(seat.clone(), self.context.losses.begin_silence(labels, *since, now));
        }
    }

    /// Continues where the last leader or process has stopped, unless this one has begun already.
    pub(super) fn resume_silent_seats(&mut self, at: Moment) {
        if self.reports.silent_seats.is_some() {
            return;
        }
        // A request that waited for this lock would hold up its core, and the next one tries again.
        let Some(values) = self.context.values.all.try_lock() else { return };
        let (group, retired) = (self.group.name.labels(), self.context.losses.retirements());
        let is_valid = |list: &&ScraperList| {
            retired.iter().all(|(name, at)| *name != group || at.0 < list.listed_at)
        };
        let listed = values.scrapers.get(&group).filter(is_valid).map_or(&[][..], |it| &it.all);
        // The group's progress is its first seat's, and says nothing of the others once that has stopped.
        let is_current = listed.iter().any(|it| it.seat == group.1 && it.newest.is_none());
        let progress = self
            .group
            .progress()
            .filter(|_| is_current)
            .map_or(at.unix_now, |it| it.newest.min(at.unix_now));
        let is_listed = |name: &GroupName| {
            listed.iter().any(|it| name.labels() == self.labels_of(it.seat.clone()))
        };
        self.context.groups.forget_lost(|it| is_listed(&it.name));
        self.placement.twins.resume(listed, at.now);
        let watch = SilentSeats::resumed(listed, &self.context.hasher, progress, at.now);
        drop(values);
        // A silence may end before the first review. Only its entry outlasts this leader until it is settled.
        self.list_silences(&watch, at.unix_now);
        self.reports.silent_seats = Some(watch);
    }

    /// Withdraws this node's open silences, which the next leader lists again.
    pub(super) fn leave_silent_seats(&mut self, now: UnixMillis) {
        if self.reports.silent_seats.take().is_none() {
            return;
        }
        for SilentSeat { seat, .. } in std::mem::take(&mut self.reports.silent) {
            let (began, seat) =
                (self.reports.seat_silences_began.remove(&seat), self.labels_of(seat));
            self.context.losses.end_silence(&seat, now);
            began.into_iter().for_each(|it| self.context.losses.withdraw_silence(&seat, it, now));
        }
        self.ranking.sources.iter().for_each(|(_, it)| it.set_targets_fate(TargetsFate::Unwatched));
    }

    fn publish_scrapers(&mut self, watch: &SilentSeats, now: UnixMillis) {
        let (mut all, group) = (watch.list(now), self.group.name.labels());
        let twins = self.placement.twins.names(&self.ranking.seated);
        for scraper in &mut all {
            scraper.twin = twins.get(&*scraper.source).copied().map(String::from);
        }
        if all.is_empty() && self.reports.has_listed_no_scrapers {
            return;
        }
        let Some(mut values) = self.context.values.all.try_lock() else { return };
        self.reports.has_listed_no_scrapers = all.is_empty();
        let listed_at = match values.scrapers.get(&group) {
            None if all.is_empty() => return,
            Some(known)
                if known.all == all && known.listed_at > now.before(LISTED_AGAIN_AFTER).0 =>
            {
                return;
            }
            // The last leader's clock may be ahead.
            known => now.0.max(known.map_or(0, |it| it.listed_at + 1)),
        };
        values.on_scrapers(group, ScraperList { listed_at, all });
    }

    fn labels_of(&self, seat: String) -> (String, String) {
        (self.group.name.labels().0, seat)
    }
}
