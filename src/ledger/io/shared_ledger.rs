//! The ledger of each group, as all threads reach it.
//!
//! A body is decoded, read and written on the core that has received it. Only the list of its samples goes
//! into the ledger, under a lock of that group alone, which is never held across a wait. Sending the list to
//! a core that owns the ledger would cost each request two wake-ups of other threads, and that core's time.
//!
//! Each group has a home core, which ticks its ledger and sends what has waited. The admin listener reads the
//! status of the last tick, and never waits for the lock.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::{ArcSwap, Guard};

use crate::election::group_state::GroupState;
use crate::election::source::GroupId;
use crate::ledger::io::context::LedgerContext;
use crate::ledger::io::request_ledger::{LedgerStatus, Published, RequestLedger};
use crate::wire::remote_write::samples::Alias;

/// The ledgers of all groups that have had remote write. All seats of a group share one.
pub struct Ledgers {
    pub context: Arc<LedgerContext>,
    all: ArcSwap<BTreeMap<GroupId, Arc<SharedLedger>>>,
}

pub struct SharedLedger {
    /// The first seat.
    pub group: Arc<GroupState>,
    published: Arc<Published>,
    ledger: Mutex<RequestLedger>,
}

impl Ledgers {
    pub fn new(context: LedgerContext) -> Ledgers {
        Ledgers { context: Arc::new(context), all: ArcSwap::default() }
    }

    /// Returns the ledger of a seat's group, which is made if it is new.
    pub fn of(&self, seat: &Arc<GroupState>) -> Arc<SharedLedger> {
        let group = self.context.groups.first_seat(seat);
        loop {
            let all = self.all.load();
            if let Some(ledger) = all.get(&group.id) {
                return ledger.clone();
            }
            let published = Arc::<Published>::default();
            let ledger = RequestLedger::new(group.clone(), self.context.clone(), published.clone());
            let shared =
                SharedLedger { group: group.clone(), published, ledger: Mutex::new(ledger) };
            let mut more = BTreeMap::clone(&all);
            more.insert(group.id, Arc::new(shared));
            self.all.compare_and_swap(&*all, Arc::new(more));
        }
    }

    pub fn all(&self) -> Arc<BTreeMap<GroupId, Arc<SharedLedger>>> {
        self.all.load_full()
    }

    /// Returns the status of the ledger of a seat's group, as of its last tick.
    pub fn status(&self, seat: &Arc<GroupState>) -> Arc<LedgerStatus> {
        let (group, all) = (self.context.groups.first_seat(seat), self.all.load());
        all.get(&group.id).map(|it| it.published.status.load_full()).unwrap_or_default()
    }

    /// Drops the ledgers of forgotten groups.
    pub fn forget_unused(&self) {
        if self.all.load().values().any(|ledger| ledger.group.is_forgotten()) {
            self.all.rcu(|all| {
                let mut kept = BTreeMap::clone(all);
                kept.retain(|_, ledger| !ledger.group.is_forgotten());
                kept
            });
        }
    }
}

impl SharedLedger {
    pub fn lock(&self) -> MutexGuard<'_, RequestLedger> {
        // A thread that panics ends the process, so the lock is never found poisoned.
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` while another thread has the ledger.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, RequestLedger>> {
        self.ledger.try_lock().ok()
    }

    /// True while the group's only source is forwarded unread.
    pub fn is_unread(&self) -> bool {
        // Relaxed: a request that sees it late lies below the floor, or is read for nothing.
        self.published.is_unread.load(Ordering::Relaxed)
    }

    /// The aliases with which the bodies of this group are read.
    pub fn aliases(&self) -> Guard<Arc<Vec<Alias>>> {
        self.published.aliases.load()
    }

    pub fn home_core(&self, cores: usize) -> usize {
        self.group.id.0 as usize % cores
    }
}
