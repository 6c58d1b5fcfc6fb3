//! Lists the spans that [no replica has delivered](crate::ledger::reports::undelivered) as losses.

use std::collections::BTreeSet;

use crate::base::limits::{SENDER_BACKLOG_MAX, SENDER_BATCH_WAIT_MAX};
use crate::base::out_of_order::OutOfOrder;
use crate::base::time::UnixMillis;
use crate::election::group_state::GroupState;
use crate::election::source_state::SourceState;
use crate::incidents::loss_list::{GroupLabels, Loss, LossCause};
use crate::ledger::io::body_reader::OutgoingContent;
use crate::ledger::io::context::Moment;
use crate::ledger::io::driver::LedgerDriver;
use crate::ledger::io::jobs::Named;
use crate::ledger::reports::undelivered::distance_max;
use crate::ledger::rule::LedgerRole;
use crate::wire::remote_write::samples::{Kind, Role, Sample};
use crate::wire::remote_write::write_request::WriteRequest;

const MESSAGE: &str = "no replica sent data for this time";

impl LedgerDriver {
    /// Continues from the progress of the previous process or leader. After hours, the senders may
    /// have written elsewhere.
    pub(super) fn resume_scrapes(&mut self, now: UnixMillis) {
        if self.group.may_have_progressed() {
            return self.reports.undelivered.clear();
        }
        let newest = self
            .group
            .progress()
            .map(|it| it.newest)
            .filter(|it| it.after(SENDER_BACKLOG_MAX) > now);
        self.reports.undelivered.retain(|seat, _| *seat == self.group.id);
        self.reports.undelivered.entry(self.group.id).or_default().resume(newest.map(|it| it.0));
    }

    /// Records the scrapes of a request, whatever becomes of it: other losses have their own causes.
    pub(super) fn note_scrapes(
        &mut self,
        source: &SourceState,
        (request, samples): (&WriteRequest, &[Sample]),
        at: Moment,
    ) {
        let Some((own, _)) = self.ranking.find(source.id) else { return };
        self.reports.undelivered.entry(own.id).or_default();
        let distance_max = distance_max(source.interval().unwrap_or_default());
        let possible = 0..=at.unix_now.after(SENDER_BATCH_WAIT_MAX).0;
        let is_up = |(_, it): &(u32, &Sample)| it.role == Role::Up && possible.contains(&it.time.0);
        let ups = Vec::from_iter((0..).zip(samples).filter(is_up));
        // A source that has just returned may belong to any seat.
        let seats = self
            .reports
            .undelivered
            .iter_mut()
            .filter(|(id, _)| **id == own.id || !source.is_placed());
        for (_, seat) in seats {
            for (_, up) in &ups {
                seat.on_scrape((up.time.0, up.kind == Kind::StaleMarker), distance_max);
            }
        }
        if self.ledger.role() != LedgerRole::Follows {
            self.resume_silent_seats(at);
        }
        let Some(watch) = &mut self.reports.silent_seats else { return };
        let mut unnamed = ups;
        unnamed.retain(|(_, up)| watch.on_up(&source.name_without_port, up));
        // A series entry may have several samples.
        unnamed.dedup_by_key(|(_, it)| it.series);
        if !unnamed.is_empty() {
            let (places, targets) =
                unnamed.into_iter().map(|(place, it)| (place, it.target)).unzip();
            self.jobs.name(
                Named::SampledTargets(targets),
                request,
                OutgoingContent::samples(places),
            );
        }
    }

    pub(super) fn list_undelivered(
        &self,
        seat: GroupLabels,
        [from, to]: [i64; 2],
        now: UnixMillis,
    ) {
        let loss = Loss::new(LossCause::Undelivered, MESSAGE.into(), now).between(from, to);
        let loss = Loss { group: Some(seat), ..loss };
        // A shard's gap shows in its seat's scrapes, and later again in the sample of its targets.
        // Both are needed: the first misses a shard that returns in another seat or at another
        // leader, and the second sees only eight targets, and only groups with several seats.
        if !self.context.losses.covers(&loss, SENDER_BATCH_WAIT_MAX) {
            self.context.losses.add_uncounted(loss);
        }
    }

    pub(super) fn report_undelivered(&mut self, now: UnixMillis) {
        let seats = self.context.groups.seats_of(&self.group);
        let ids = BTreeSet::from_iter(seats.iter().map(|it| it.id));
        self.reports.undelivered.retain(|id, _| ids.contains(id));
        for seat in seats {
            for [from, to] in self.poll_undelivered(&seat, now).unwrap_or_default() {
                self.list_undelivered(seat.name.labels(), [from, to], now);
                // This loss says for certain what the silence has only suspected.
                let is_same = |it: &mut [UnixMillis; 2]| {
                    seat.id == self.group.id && it[0].0 < to && from < it[1].0
                };
                if let Some([began, _]) = self.reports.ended_silence.take_if(is_same) {
                    self.context.losses.withdraw_silence(&seat.name.labels(), began, now);
                }
            }
        }
        let own = self.reports.undelivered.get(&self.group.id);
        let is_whole =
            |span: &mut [UnixMillis; 2]| own.is_some_and(|it| it.has_all(span.map(|at| at.0)));
        if let Some([from, _]) = self.reports.ended_silence.take_if(is_whole) {
            self.context.losses.withdraw_silence(&self.group.name.labels(), from, now);
        }
    }

    fn poll_undelivered(&mut self, seat: &GroupState, now: UnixMillis) -> Option<Vec<[i64; 2]>> {
        let (_, promoted) = self.ranking.find(seat.view().promoted?.source)?;
        let interval = promoted.interval().filter(|_| self.ledger.scrapes(promoted.id))?;
        let mut passed = self.ledger.passed_by_seat_of(promoted.id)?;
        let settings = self.ledger.settings;
        if settings.out_of_order == OutOfOrder::Allowed && self.ledger.expects_source_backlog() {
            passed = passed.min(now.before(settings.gap_wait).0);
        }
        Some(self.reports.undelivered.get_mut(&seat.id)?.poll(passed, distance_max(interval)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::limits::LOSS_ONGOING_FOR;
    use crate::election::group_state::GroupRegistry;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::ledger::io::context::LedgerContext;

    #[test]
    fn a_gap_that_both_watches_find_is_listed_once() {
        let context = Arc::new(LedgerContext::for_test(GroupRegistry::new(1, 10)));
        let (name, address) = (SourceName::Named(b"a"[..].into()), ([10, 0, 0, 1], 1).into());
        let attached = context.groups.attach(&GroupName::default(), &name, Weight(0), address);
        let (group, _) = attached.expect("there is room");
        let ledger = LedgerDriver::new(group.clone(), context.clone(), Arc::default());
        let mut now = UnixMillis(1_000_000);
        // The sample of targets has other scrapes at its ends. The third gap is a new one.
        for gap in [[100_000, 200_000], [98_000, 203_000], [300_000, 400_000]] {
            ledger.list_undelivered(group.name.labels(), gap, now);
            now = now.after(LOSS_ONGOING_FOR.times(2));
        }
        let listed = Vec::from_iter(context.losses.all().iter().map(|it| [it.from.0, it.to.0]));
        assert_eq!(listed, [[300_000, 400_000], [100_000, 200_000]]);
    }
}
