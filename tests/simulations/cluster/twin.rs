//! The twin of a replica: the same scrapes, written directly to a storage of its own under the same faults.
//!
//! A twin has no batches and no round trips, so it is the best that a sender could do.

use crate::cluster::endpoint::Mood;
use crate::cluster::group::Group;
use crate::cluster::world::World;

impl World {
    /// Sends all that a replica's twin has queued, as far as the faults of the moment allow it.
    pub fn write_directly(&mut self, replica: usize) {
        let is_reached = self.queues_of(replica).any(|it| !self.queues[it].cut);
        if !is_reached || !self.queues[self.queues_of(replica).start].is_running() {
            return;
        }
        let group = self.group_of(replica);
        let mood = self.mood_of(group);
        let queued = &mut self.twin_queues[replica];
        if group == Group::Main && queued.iter().any(|it| self.plan.is_poison(it)) {
            return;
        }
        self.records[group as usize].twins.extend(queued.iter().filter(|it| mood.stores(it)));
        let is_repeated = match mood {
            Mood::Well | Mood::Slow | Mood::Rejecting => false,
            Mood::Failing | Mood::Mute | Mood::Gone => true,
            Mood::Throttling | Mood::ThrottlingPart => self.plan.sources[replica].retries_throttled,
        };
        queued.retain(|it| is_repeated && !mood.stores(it));
    }
}
