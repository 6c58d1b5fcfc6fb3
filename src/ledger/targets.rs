//! The times at which each source has scraped each target well, by its series `up`.
//!
//! A promoted source that scrapes a target well and lacks one of its series has dropped or renamed that
//! series on purpose. Filling it in from a standby would double every sum over the target.

use std::collections::HashMap;

use crate::ledger::series::Stamp;
use crate::ledger::sources::Slot;
use crate::ledger::steps::Pace;
use crate::wire::remote_write::samples::{Kind, TargetId};

/// Memory of a target with two sources, in both collections.
const TARGET_BYTES: usize = 176;

/// Says when the promoted source's word about a sample's series is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope(u32);

impl Scope {
    pub const NEVER: Scope = Scope(u32::MAX);
    /// Alerts are opinions, and a mixture of two is wrong.
    pub const ALWAYS: Scope = Scope(u32::MAX - 1);
}

/// A source's latest scrapes of a target, of which no two in a row are missing or have failed.
///
/// One may be: the reload that brings a relabelling can cost a scrape.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    source: Slot,
    pub since: i64,
    /// Each scrape from this one to the newest has succeeded.
    pub whole_since: i64,
    pub newest: i64,
    /// A later scrape has failed.
    pub is_failing: bool,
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
    last: Option<((TargetId, u8), Scope)>,
}

impl Targets {
    #[inline(always)]
    pub fn scope_of(&mut self, id: TargetId, minute: u8) -> Scope {
        match self.last {
            Some((last, scope)) if last == (id, minute) => scope,
            _ if id == TargetId::NONE => Scope::NEVER,
            _ => self.look_up(id, minute),
        }
    }

    fn look_up(&mut self, id: TargetId, minute: u8) -> Scope {
        let scope = *self.scopes.entry(id).or_insert_with(|| {
            self.free.pop().unwrap_or_else(|| {
                self.all.push(Target::default());
                Scope(self.all.len() as u32 - 1)
            })
        });
        (self.last, self.all[scope.0 as usize].minute) = (Some(((id, minute), scope)), minute);
        scope
    }

    /// A source has sent `up`, a series of this pace.
    pub fn on_up(&mut self, scope: Scope, sample: Stamp, kind: Kind, pace: Option<Pace>) {
        let Some(Target { runs, .. }) = self.all.get_mut(scope.0 as usize) else { return };
        let (source, time) = (sample.source(), sample.time());
        let begun = Run { source, since: time, whole_since: time, newest: time, is_failing: false };
        match (runs.iter_mut().find(|run| run.source == source), kind) {
            (Some(run), _) if time <= run.newest => {}
            (Some(run), Kind::Value) => {
                let distance = time - run.newest;
                *run = match pace {
                    _ if !run.is_failing && pace.is_none_or(|it| distance <= it.gap) => {
                        Run { newest: time, ..*run }
                    }
                    Some(pace) if distance <= pace.gap + pace.step => {
                        Run { since: run.since, ..begun }
                    }
                    Some(_) | None => begun,
                };
            }
            (Some(run), Kind::Down | Kind::StaleMarker) => run.is_failing = true,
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
