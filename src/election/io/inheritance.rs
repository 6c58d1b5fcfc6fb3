//! Goes on with a group from where another process has left it, when this one takes the lead.
//!
//! The promoted source stays, and all sources get time to come here. Meanwhile the ledger holds the samples
//! of the standbys, as if it had heard them all along.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::base::limits::UNCONNECTED_REMEMBERED;
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::group_view::{Epoch, NodeRole, PriorLead};
use crate::election::inherited::InheritedSource;
use crate::election::source_state::SourceState;

/// The sources of a group of which another process has told.
pub struct Inheritance(Vec<(Arc<SourceState>, Arc<InheritedSource>)>);

impl Inheritance {
    /// Gives the sources time to come to this process, but for those that it has heard within a silence. They
    /// forget what was told of them: it counts for one change of the lead.
    pub fn take(
        group: &GroupState,
        (now, expiry): (Millis, Millis),
        has_heard: impl Fn(&SourceState, Millis) -> bool,
    ) -> Inheritance {
        let sources = group.sources();
        let told = sources.all.iter().filter_map(|it| Some((it.clone(), it.inherited()?)));
        let inheritance = Inheritance(
            told.filter(|(_, it)| now.since(it.taken_in) < UNCONNECTED_REMEMBERED).collect(),
        );
        inheritance.expect_sources(now, expiry, has_heard);
        // Not before: the ticker forgets a source that is neither told of nor expected.
        sources.all.iter().for_each(|source| source.forget_inherited());
        inheritance
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn expect_sources(
        &self,
        now: Millis,
        expiry: Millis,
        has_heard: impl Fn(&SourceState, Millis) -> bool,
    ) {
        for (source, told) in &self.0 {
            if told.summary.seat.as_ref().is_some_and(|seat| seat.is_placed && seat.number == 1) {
                source.on_placed();
            }
            let silence_max = told.summary.silence_max;
            if silence_max > Millis(0) && !has_heard(source, silence_max) {
                source.expect(now, source.silence_to_return(silence_max, expiry));
            }
        }
    }

    /// Opens the further seats of a group, and moves their sources there.
    pub fn open_seats(
        &self,
        groups: &GroupRegistry,
        group: &Arc<GroupState>,
    ) -> Vec<Arc<GroupState>> {
        let numbers: BTreeSet<u16> = self.0.iter().map(|(_, told)| told.seat_number()).collect();
        let open = |number: &u16| {
            // Records of this process and of the last one may be read together, so numbers stay.
            let seat =
                groups.open_seat_from(group, NodeRole::LeaderUnknown, (*number).into()).ok()?;
            for (source, told) in self.0.iter().filter(|(_, it)| it.seat_number() == *number) {
                groups.move_source(source, group, &seat);
                if told.summary.seat.as_ref().is_some_and(|seat| seat.is_placed) {
                    source.on_placed();
                }
            }
            Some(seat)
        };
        numbers.range(2..).filter_map(open).collect()
    }

    /// Tells a seat how far its data had come, and returns who was promoted there. Its sources are in it.
    pub fn restore(&self, seat: &GroupState) -> PriorLead {
        let sources = seat.sources();
        let of_seat = self.0.iter().filter(|(source, told)| {
            (told.seat_number() > 1) == seat.seat_of.is_some()
                && sources.all.iter().any(|it| it.id == source.id)
        });
        // An earlier release has a floor for each seat, and the ledger one for all.
        let tracked_since_of = |number| {
            let own = self.0.iter().filter(|(_, told)| told.seat_number() == number);
            own.map(|(_, told)| told.summary.tracked_since).max()
        };
        let tracked_since =
            self.0.iter().filter_map(|(_, told)| tracked_since_of(told.seat_number())).min();
        seat.marks.inherited_tracked_since.raise(tracked_since.unwrap_or(UnixMillis::MIN));
        let summaries = of_seat.filter_map(|(_, it)| Some((it.time, it.summary.seat.as_ref()?)));
        let Some((_, newest)) = summaries.max_by_key(|(time, it)| (*time, it.epoch)) else {
            return PriorLead::Known(Epoch::FIRST, None);
        };
        if newest.progress.map(|it| it.newest) >= seat.progress().map(|it| it.newest) {
            seat.set_progress(newest.progress);
        }
        let promoted = sources.all.iter().find(|it| Some(&it.name) == newest.promoted.as_ref());
        PriorLead::Known(newest.epoch, promoted.map(|source| source.heard()))
    }
}
