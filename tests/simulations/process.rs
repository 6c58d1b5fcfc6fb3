//! The parts of the program that each simulated node starts, as `server.rs` does, but without threads.

use std::sync::Arc;

use highlander::base::time::Millis;
use highlander::cluster::io::cluster_sync::{ClusterMode, ClusterSync};
use highlander::election::agenda::{Agenda, Duty};
use highlander::election::group_state::GroupRegistry;
use highlander::election::thread_settings::ThreadSettings;
use highlander::ledger::io::context::LedgerContext;
use highlander::ledger::io::memory::HoldMemory;
use highlander::ledger::io::registry::{LedgerAgenda, LedgerHandle, LedgerRegistry};
use highlander::proxy::ticker::Ticker;
use highlander::runtime::clock::Clock;
use highlander::wire::remote_write::series::SeriesHasher;

use crate::cluster::node::log;

pub fn ledgers(
    groups: &Arc<GroupRegistry>,
    settings: ThreadSettings,
    hold_bytes_max: usize,
    hasher: SeriesHasher,
) -> Arc<LedgerRegistry> {
    Arc::new(LedgerRegistry::new(LedgerContext {
        groups: groups.clone(),
        settings: settings.shared(),
        memory: Arc::new(HoldMemory::new(hold_bytes_max)),
        history: Arc::default(),
        losses: Arc::default(),
        values: Arc::default(),
        known_sources: Arc::default(),
        searches: Default::default(),
        hasher,
        label_table: Arc::default(),
        log: log(),
    }))
}

pub fn cluster_sync(ledgers: &Arc<LedgerRegistry>, mode: ClusterMode, clock: Clock) -> ClusterSync {
    ClusterSync::new(ledgers, mode, Vec::new(), clock, Arc::default())
}

pub fn ticker(ledgers: &Arc<LedgerRegistry>, clock: Clock) -> Ticker {
    Ticker {
        cores: Vec::new(),
        groups: ledgers.context.groups.clone(),
        clock,
        log: log(),
        counters: Arc::default(),
        shared_settings: ledgers.context.settings.clone(),
        settings: ledgers.context.settings.load_full(),
        ledgers: ledgers.clone(),
        state_file: None,
    }
}

/// The ledgers that the cores tick.
pub struct LedgerTicks {
    agenda: LedgerAgenda,
    /// Each ledger gets every tick, whether it is due or not.
    ticks_all: bool,
}

impl Default for LedgerTicks {
    fn default() -> LedgerTicks {
        LedgerTicks { agenda: LedgerAgenda::new(Arc::default()), ticks_all: false }
    }
}

impl LedgerTicks {
    /// Has each thread visit all groups in its next round, as if there were no deadlines. A ledger's
    /// bell stays silent, so that it can assert that such a tick has no work.
    pub fn visit_all(&mut self, groups: &GroupRegistry) {
        self.ticks_all = true;
        for group in groups.all().values() {
            [Duty::Election, Duty::Gossip].into_iter().for_each(|it| group.bell.ring_for(it));
        }
    }

    /// Calls `tick` for each ledger that is due.
    pub fn run(
        &mut self,
        ledgers: &LedgerRegistry,
        now: Millis,
        mut tick: impl FnMut(&Arc<LedgerHandle>),
    ) {
        let visit = if self.ticks_all { Agenda::visit_all } else { Agenda::visit_due };
        visit(self.agenda.updated(ledgers, |_| true), now, |shared: &mut Arc<LedgerHandle>| {
            if !self.ticks_all
                && let Some(due) = shared.ledger.lock_blocking().pass_if_idle(now)
            {
                return due;
            }
            tick(shared);
            shared.ledger.lock_blocking().rest(now)
        });
    }
}
