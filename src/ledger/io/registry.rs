//! The ledgers of all groups, shared between threads.
//!
//! A body is decoded, parsed and re-encoded on the core that received it. Only the list of its
//! samples enters the ledger, which has one writer at a time. A core that finds the ledger locked
//! serves other connections meanwhile; see [`CoreLock`]. Sending each list to a core that owns the
//! ledger would cost four wake-ups per request, even without contention.
//!
//! Each group has a home core, which ticks its ledger, runs its jobs and sends its held samples.
//! The admin listener reads the status of the last tick.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arc_swap::{ArcSwap, Guard};

use crate::base::time::Millis;
use crate::election::agenda::{Agenda, Duty};
use crate::election::group_state::GroupState;
use crate::election::source::GroupId;
use crate::ledger::io::body_reader::BodyReader;
use crate::ledger::io::context::{LedgerContext, Moment};
use crate::ledger::io::driver::{LedgerDriver, LedgerStatus, PublishedLedgerState};
use crate::runtime::alarm::Alarm;
use crate::runtime::core_lock::CoreLock;
use crate::runtime::metrics::Counters;
use crate::wire::remote_write::samples::Alias;

/// The ledgers of all groups that have received remote write. All seats of a group share one.
pub struct LedgerRegistry {
    pub context: Arc<LedgerContext>,
    all: ArcSwap<LedgerMap>,
}

type LedgerMap = BTreeMap<GroupId, Arc<LedgerHandle>>;

/// The ledgers of one core, and when each needs its next tick.
pub struct LedgerAgenda {
    /// The ledgers of all cores, as of the last update.
    all: Arc<LedgerMap>,
    own: Agenda<Arc<LedgerHandle>>,
}

impl LedgerAgenda {
    pub fn new(alarm: Arc<Alarm>) -> LedgerAgenda {
        LedgerAgenda { all: Arc::default(), own: Agenda::new(Duty::Ledger, alarm) }
    }

    /// Adds new ledgers and drops forgotten ones, and returns the agenda.
    pub fn updated(
        &mut self,
        ledgers: &LedgerRegistry,
        is_own: impl Fn(&LedgerHandle) -> bool,
    ) -> &mut Agenda<Arc<LedgerHandle>> {
        if !Arc::ptr_eq(&self.all, &ledgers.all.load()) {
            self.all = ledgers.all();
            let own = self.all.values().filter(|it| is_own(it));
            self.own.follow(own.map(|it| (it.group.bell.clone(), it)), |_, it| it.clone());
        }
        &mut self.own
    }
}

/// A group's ledger behind its lock, with the state that can be read without the lock.
pub struct LedgerHandle {
    /// The group's first seat.
    pub group: Arc<GroupState>,
    published: Arc<PublishedLedgerState>,
    pub ledger: CoreLock<LedgerDriver>,
}

impl LedgerRegistry {
    pub fn new(context: LedgerContext) -> LedgerRegistry {
        LedgerRegistry { context: Arc::new(context), all: ArcSwap::default() }
    }

    /// Returns the ledger of a seat's group, creating it if necessary.
    pub fn of(&self, seat: &Arc<GroupState>) -> Arc<LedgerHandle> {
        let group = self.context.groups.first_seat(seat);
        loop {
            let all = self.all.load();
            if let Some(ledger) = all.get(&group.id) {
                return ledger.clone();
            }
            let published = Arc::<PublishedLedgerState>::default();
            let ledger = LedgerDriver::new(group.clone(), self.context.clone(), published.clone());
            let shared =
                LedgerHandle { group: group.clone(), published, ledger: CoreLock::new(ledger) };
            let mut more = BTreeMap::clone(&all);
            more.insert(group.id, Arc::new(shared));
            self.all.compare_and_swap(&*all, Arc::new(more));
            self.context.groups.alarm.set_next();
        }
    }

    pub fn all(&self) -> Arc<LedgerMap> {
        self.all.load_full()
    }

    /// Returns the status of the ledger of a seat's group, as of its last tick.
    pub fn status(&self, seat: &Arc<GroupState>) -> Arc<LedgerStatus> {
        let (group, all) = (self.context.groups.first_seat(seat), self.all.load());
        all.get(&group.id).map(|it| it.published.status.load_full()).unwrap_or_default()
    }

    /// Reports the remaining losses after the cores have stopped.
    pub fn on_stopped(&self, at: Moment) {
        let mut reader = self.context.body_reader(self.context.settings.load().decoded_bytes_max);
        for shared in self.all().values() {
            shared.ledger.lock_blocking().on_stopped(at);
            shared.run_jobs(&mut reader, &Counters::default(), at.now);
        }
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

impl LedgerHandle {
    /// Runs all jobs that are due. Blocks, so it must not run on an event loop.
    pub fn run_jobs(&self, reader: &mut BodyReader, counters: &Counters, now: Millis) {
        let poll_job = || self.ledger.lock_blocking().poll_job(now);
        while let Some(job) = poll_job() {
            let done = job.run(reader);
            self.ledger.lock_blocking().on_job_done(done, counters, now);
        }
    }

    /// True while the group's only source is forwarded unread.
    pub fn is_unread(&self) -> bool {
        // Relaxed: after a stale read, the request is older than `tracked_since`, or is parsed
        // needlessly.
        self.published.is_unread.load(Ordering::Relaxed)
    }

    /// Returns the label values that count as equal in this group, because they only distinguish
    /// replicas.
    pub fn aliases(&self) -> Guard<Arc<Vec<Alias>>> {
        self.published.aliases.load()
    }

    /// Returns the core that ticks this ledger, runs its jobs and sends its held samples.
    pub fn home_core(&self, cores: usize) -> usize {
        self.group.id.0 as usize % cores
    }
}
