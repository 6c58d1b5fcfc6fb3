//! Goes on with a group from where another process has left it, when this one takes the lead.
//!
//! The promoted source stays, and no held request goes out at once: after an ordinary restart that would add
//! a standby's sample to half of all series. The election decides as if it had heard the standbys all along.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::limits::UNCONNECTED_REMEMBERED;
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::group_view::{Epoch, NodeRole, PriorLead};
use crate::election::inherited::InheritedSource;
use crate::election::progress::GroupProgress;
use crate::election::source_state::SourceState;
use crate::handover::io::messages::{self, CoreMailbox};

/// The sources of a group of which another process has told.
pub struct Inheritance(Vec<(Arc<SourceState>, Arc<InheritedSource>)>);

impl Inheritance {
    /// Gives the sources time to come to this process, but for those that it has heard within a silence. They
    /// forget what was told of them: it counts for one change of the lead.
    pub fn take(
        group: &GroupState,
        now: Millis,
        has_heard: impl Fn(&SourceState, Millis) -> bool,
    ) -> Inheritance {
        let sources = group.sources();
        let told = sources.all.iter().filter_map(|it| Some((it.clone(), it.inherited()?)));
        let inheritance = Inheritance(
            told.filter(|(_, it)| now.since(it.taken_in) < UNCONNECTED_REMEMBERED).collect(),
        );
        inheritance.expect_sources(now, has_heard);
        // Not before: the ticker forgets a source that is neither told of nor expected.
        sources.all.iter().for_each(|source| source.forget_inherited());
        inheritance
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn expect_sources(&self, now: Millis, has_heard: impl Fn(&SourceState, Millis) -> bool) {
        for (source, told) in &self.0 {
            if told.summary.seat.as_ref().is_some_and(|seat| seat.is_placed && seat.number == 1) {
                source.on_placed();
            }
            let all = self.0.iter().map(|(_, it)| it);
            let mut of_seat = all.filter(|it| it.seat_number() == told.seat_number());
            // No standby is lost before the promoted source has had its time: it may have to fill a hole.
            let promoted = told.summary.seat.as_ref().and_then(|seat| seat.promoted.as_ref());
            let awaited =
                self.0.iter().filter(|(it, _)| promoted.is_none_or(|name| it.name == *name));
            let longest = awaited
                .map(|(_, it)| it.summary.silence_max)
                .fold(told.summary.silence_max, Millis::max);
            if has_heard(source, longest) {
                continue;
            }
            let was_live = of_seat.all(|it| it.time <= told.time.after(told.summary.silence_max));
            if let Some(since) = told.held_since.filter(|_| was_live) {
                source.grant_whole_since(since.max(told.summary.whole_since));
            }
            source.set_clock_offset_ms(told.summary.clock_offset_ms);
            source.expect(now, longest);
        }
    }

    /// Opens the further seats of a group, and moves their sources there.
    pub fn open_seats(
        &self,
        groups: &GroupRegistry,
        cores: &[Arc<CoreMailbox>],
        group: &Arc<GroupState>,
    ) -> Vec<Arc<GroupState>> {
        let numbers: BTreeSet<u16> = self.0.iter().map(|(_, told)| told.seat_number()).collect();
        let open = |number: &u16| {
            // Records of this process and of the last one may be read together, so numbers stay.
            let seat =
                groups.open_seat_from(group, NodeRole::LeaderUnknown, (*number).into()).ok()?;
            for (source, told) in self.0.iter().filter(|(_, it)| it.seat_number() == *number) {
                messages::move_source(groups, cores, source, [group, &seat]);
                if told.summary.seat.as_ref().is_some_and(|seat| seat.is_placed) {
                    source.on_placed();
                }
            }
            Some(seat)
        };
        numbers.range(2..).filter_map(open).collect()
    }

    /// Tells a seat how far its data had come, and returns who was promoted there. Its sources are in it.
    pub fn restore(&self, seat: &GroupState, unix_now: UnixMillis) -> PriorLead {
        let sources = seat.sources();
        let of_seat = self.0.iter().filter(|(source, told)| {
            (told.seat_number() > 1) == seat.seat_of.is_some()
                && sources.all.iter().any(|it| it.id == source.id)
        });
        of_seat.clone().for_each(|(_, told)| seat.marks.raise_held_floor(told.summary.floor));
        let summaries =
            of_seat.clone().filter_map(|(_, it)| Some((it.time, it.summary.seat.as_ref()?)));
        seat.set_resumed_at(summaries.clone().next().map(|_| unix_now));
        let Some((_, newest)) = summaries.max_by_key(|(time, it)| (*time, it.epoch)) else {
            return PriorLead::Known(Epoch::FIRST, None);
        };
        if newest.progress.map(|it| it.newest) >= seat.progress().map(|it| it.newest) {
            // A leader that is cut off goes on without copies for a moment: the allowance for that stays.
            let allowed = seat.progress().map_or(Millis(0), |told| told.step_max);
            seat.set_progress(
                newest
                    .progress
                    .map(|it| GroupProgress { step_max: it.step_max.max(allowed), ..it }),
            );
        }
        // The promoted source goes on from the progress: its newest sample may have waited behind a hole.
        for (standby, told) in of_seat.filter(|(it, _)| Some(&it.name) != newest.promoted.as_ref())
        {
            if let Some(sample) = told.summary.newest_sample {
                standby.resume_from(sample, seat.progress());
            }
        }
        let promoted = sources.all.iter().find(|it| Some(&it.name) == newest.promoted.as_ref());
        PriorLead::Known(newest.epoch, promoted.map(|source| source.heard()))
    }
}
