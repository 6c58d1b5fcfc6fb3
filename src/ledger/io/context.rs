//! Everything that the ledgers of a process share.

use std::sync::Arc;

use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::GroupRegistry;
use crate::election::thread_settings::SharedThreadSettings;
use crate::ledger::io::history::HandoverHistory;
use crate::ledger::io::memory::HoldMemory;
use crate::ledger::io::searches::Searches;
use crate::runtime::log::Log;
use crate::upstream::loss_list::LossList;
use crate::wire::remote_write::series::SeriesHasher;

pub struct LedgerContext {
    pub groups: Arc<GroupRegistry>,
    pub settings: SharedThreadSettings,
    pub memory: Arc<HoldMemory>,
    pub history: Arc<HandoverHistory>,
    pub losses: Arc<LossList>,
    pub searches: Searches,
    pub hasher: SeriesHasher,
    pub log: Log,
}

#[cfg(test)]
impl LedgerContext {
    pub fn for_test(groups: GroupRegistry) -> LedgerContext {
        use crate::runtime::log::{Format, Level};
        LedgerContext {
            groups: Arc::new(groups),
            settings: crate::election::thread_settings::ThreadSettings::default().shared(),
            memory: Arc::new(HoldMemory::new(1 << 30)),
            history: Arc::default(),
            losses: Arc::default(),
            searches: Searches::default(),
            hasher: SeriesHasher::new(1),
            log: Log::start(Level::Error, Format::Text).expect("a thread"),
        }
    }
}

/// One reading of both clocks. A ledger reads none itself, so that a simulation can drive it.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub now: Millis,
    pub unix_now: UnixMillis,
}

impl Moment {
    /// Returns an earlier moment on the wall clock.
    pub fn unix_at(self, then: Millis) -> UnixMillis {
        self.unix_now.before(self.now.since(then))
    }
}
