//! The times at which each source has scraped each target well, by its series `up`.
//!
//! A promoted source that scrapes a target well and lacks one of its series has dropped or renamed that
//! series on purpose. Filling it in from a standby would double every sum over the target.
//!
//! A target also keeps what the [survey](super::survey) tells operators: failed scrapes, fills, and its name.

use std::collections::HashMap;
use std::sync::Arc;

use crate::base::text::shortened;
use crate::ledger::series::Stamp;
use crate::ledger::sources::Slot;
use crate::ledger::steps::Pace;
use crate::wire::remote_write::samples::{Kind, TargetId};

/// Memory of a target with two sources, in both collections.
const TARGET_BYTES: usize = 256;
/// Targets of a group that have a name. Only odd ones get one, and further ones are counted without.
const NAMES_MAX: usize = 10_000;
/// Memory of a name, at most.
const NAME_BYTES_MAX: usize = 200;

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
/// A single scrape may be missing: the reload that brings a relabelling can cost a scrape.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    pub source: Slot,
    pub since: i64,
    /// Each scrape from this one to the newest has succeeded.
    pub whole_since: i64,
    pub newest: i64,
    /// The newest of the later scrapes, which have all failed.
    pub failed: Option<i64>,
}

impl Run {
    /// Returns whether a scrape is known to have failed at this time or later. An earlier failure says nothing:
    /// the shard with `up` may be behind.
    pub fn has_failed_since(&self, time: i64) -> bool {
        self.failed >= Some(time)
    }
}

/// The samples of a target that a standby has filled in lately.
#[derive(Clone, Copy, Debug)]
pub struct Fills {
    /// The promoted source that lacked them.
    pub lacked_by: Slot,
    /// A bit for each minute with a fill. The lowest is the present one.
    pub minutes: u16,
    /// The time of the first.
    pub since: i64,
}

#[derive(Debug, Default)]
pub struct Target {
    pub runs: Vec<Run>,
    /// The newest failed scrape of each source that has had one.
    failures: Vec<Stamp>,
    /// The interval of its scrapes; 0 until that is known.
    pub step: i64,
    pub fills: Option<Fills>,
    pub name: Option<Arc<str>>,
    /// An operator may ask for it, so it needs a name.
    pub is_odd: bool,
    /// The minute of its last sample, wrapping.
    minute: u8,
}

impl Target {
    pub fn failed_at(&self, source: Slot) -> Option<i64> {
        self.failures.iter().find(|it| it.source() == source).map(|it| it.time())
    }

    fn on_failed(&mut self, scrape: Stamp) {
        match self.failures.iter_mut().find(|it| it.source() == scrape.source()) {
            Some(last) if scrape.time() <= last.time() => {}
            Some(last) => *last = scrape,
            None => self.failures.push(scrape),
        }
        self.is_odd = true;
    }
}

#[derive(Debug, Default)]
pub struct Targets {
    scopes: HashMap<TargetId, Scope>,
    all: Vec<Target>,
    free: Vec<Scope>,
    names: usize,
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
        let Some(target) = self.all.get_mut(scope.0 as usize) else { return };
        target.step = pace.map_or(target.step, |pace| pace.step);
        if kind == Kind::Down {
            target.on_failed(sample);
        }
        let (runs, source, time) = (&mut target.runs, sample.source(), sample.time());
        let begun = Run { source, since: time, whole_since: time, newest: time, failed: None };
        match (runs.iter_mut().find(|run| run.source == source), kind) {
            (Some(run), _) if time <= run.newest => {}
            (Some(run), Kind::Value) => {
                let distance = time - run.newest;
                *run = match pace {
                    _ if run.failed.is_none() && pace.is_none_or(|it| distance <= it.gap) => {
                        Run { newest: time, ..*run }
                    }
                    Some(pace) if distance <= pace.gap + pace.step => {
                        Run { since: run.since, ..begun }
                    }
                    Some(_) | None => begun,
                };
            }
            (Some(run), Kind::Down | Kind::StaleMarker) => run.failed = run.failed.max(Some(time)),
            (None, Kind::Value) => runs.push(begun),
            (None, Kind::Down | Kind::StaleMarker) => {}
        }
    }

    pub fn run(&self, scope: Scope, source: Slot) -> Option<Run> {
        self.all.get(scope.0 as usize)?.runs.iter().copied().find(|run| run.source == source)
    }

    /// A standby's sample of this time was stored in place of the promoted source's.
    pub fn on_filled(&mut self, scope: Scope, lacked_by: Slot, time: i64) {
        let Some(target) = self.all.get_mut(scope.0 as usize) else { return };
        let before = target.fills.filter(|it| it.lacked_by == lacked_by);
        let fills = before.unwrap_or(Fills { lacked_by, minutes: 0, since: time });
        target.fills = Some(Fills { minutes: fills.minutes | 1, ..fills });
    }

    pub fn needs_name(&self, scope: Scope) -> bool {
        let target = self.all.get(scope.0 as usize);
        target.is_some_and(|it| it.is_odd && it.name.is_none()) && self.names < NAMES_MAX
    }

    pub fn set_name(&mut self, scope: Scope, name: &str) {
        if self.needs_name(scope) {
            self.all[scope.0 as usize].name = Some(shortened(name, NAME_BYTES_MAX).into());
            self.names += 1;
        }
    }

    /// Returns all targets, and the empty places between them.
    pub fn iter_mut(&mut self) -> impl ExactSizeIterator<Item = &mut Target> {
        self.all.iter_mut()
    }

    /// Forgets the targets for whose last minute `has_ended` returns true. To be called once a minute.
    pub fn sweep(&mut self, has_ended: impl Fn(u8) -> bool) {
        self.last = None;
        self.scopes.retain(|_, scope| {
            let target = &mut self.all[scope.0 as usize];
            let has_ended = has_ended(target.minute);
            target.fills.iter_mut().for_each(|fills| fills.minutes <<= 1);
            target.fills.take_if(|fills| fills.minutes == 0);
            if has_ended {
                self.names -= usize::from(target.name.is_some());
                *target = Target::default();
                self.free.push(*scope);
            }
            !has_ended
        });
    }

    pub fn bytes(&self) -> usize {
        self.all.len() * TARGET_BYTES + self.names * NAME_BYTES_MAX
    }
}
