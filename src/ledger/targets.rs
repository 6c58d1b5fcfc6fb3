//! The times at which each source has scraped each target well, by its series `up`.
//!
//! A promoted source that scrapes a target well and lacks one of its series has dropped or renamed that
//! series on purpose. Filling it in from a standby would double every sum over the target.

use std::collections::HashMap;

use crate::ledger::series::Stamp;
use crate::ledger::sources::Slot;
use crate::wire::remote_write::samples::{Kind, TargetId};

/// Memory of a target with two sources, in both collections.
const TARGET_BYTES: usize = 160;

/// Says when the promoted source's word about a sample's series is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope(u32);

impl Scope {
    pub const NEVER: Scope = Scope(u32::MAX);
    /// Alerts are opinions, and a mixture of two is wrong.
    pub const ALWAYS: Scope = Scope(u32::MAX - 1);
}

/// A source's latest scrapes of a target that have all succeeded, in a row.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    source: Slot,
    pub since: i64,
    pub newest: i64,
    /// No later scrape is known to have failed.
    pub is_unbroken: bool,
}

#[derive(Debug, Default)]
struct Target {
    runs: Vec<Run>,
    /// The minute of its last sample, wrapping.
    minute: u8,
}

#[derive(Debug, Default)]
pub struct Targets {
    scopes: HashMap<TargetId, Scope>,
    all: Vec<Target>,
    free: Vec<Scope>,
    /// The samples of a target come in a row.
    last: Option<(TargetId, Scope)>,
}

impl Targets {
    pub fn scope_of(&mut self, id: TargetId, minute: u8) -> Scope {
        if id == TargetId::NONE {
            return Scope::NEVER;
        }
        let scope = match self.last {
            Some((last, scope)) if last == id => scope,
            _ => *self.scopes.entry(id).or_insert_with(|| {
                self.free.pop().unwrap_or_else(|| {
                    self.all.push(Target::default());
                    Scope(self.all.len() as u32 - 1)
                })
            }),
        };
        (self.last, self.all[scope.0 as usize].minute) = (Some((id, scope)), minute);
        scope
    }

    /// A source has sent `up`. A longer distance than `gap` to its last one ends a run.
    pub fn on_up(&mut self, scope: Scope, sample: Stamp, kind: Kind, gap: Option<i64>) {
        let Some(Target { runs, .. }) = self.all.get_mut(scope.0 as usize) else { return };
        let (source, time) = (sample.source(), sample.time());
        let begun = Run { source, since: time, newest: time, is_unbroken: true };
        match (runs.iter_mut().find(|run| run.source == source), kind) {
            (Some(run), _) if time <= run.newest => {}
            (Some(run), Kind::Value) => {
                let goes_on = run.is_unbroken && gap.is_none_or(|gap| time - run.newest <= gap);
                *run = if goes_on { Run { newest: time, ..*run } } else { begun };
            }
            (Some(run), Kind::Down | Kind::StaleMarker) => run.is_unbroken = false,
            (None, Kind::Value) => runs.push(begun),
            (None, Kind::Down | Kind::StaleMarker) => {}
        }
    }

    pub fn run(&self, scope: Scope, source: Slot) -> Option<Run> {
        self.all.get(scope.0 as usize)?.runs.iter().copied().find(|run| run.source == source)
    }

    /// Forgets the targets for whose last minute `has_ended` returns true.
    pub fn sweep(&mut self, has_ended: impl Fn(u8) -> bool) {
        self.last = None;
        self.scopes.retain(|_, scope| {
            let target = &mut self.all[scope.0 as usize];
            let has_ended = has_ended(target.minute);
            if has_ended {
                *target = Target::default();
                self.free.push(*scope);
            }
            !has_ended
        });
    }

    pub fn bytes(&self) -> usize {
        self.all.len() * TARGET_BYTES
    }
}
