//! The program's `--hold-dir` on a simulated disk, written at the moments at which a core writes it.

use std::sync::Arc;

use highlander::election::group_state::{GroupRegistry, GroupState};
use highlander::election::source_state::SourceState;
use highlander::handover::io::messages::CoordinatorToCore;
use highlander::journal::io::hold_dir::HoldDir;
use highlander::journal::io::recovery::{self, HoldDirSettings};
use highlander::journal::io::summaries::{has_lone_source, record_of, sender_of};
use highlander::journal::record::{RecordContent, RecordKind};
use highlander::runtime::clock::Clock;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::queue::disk::SimDisk;
use crate::seats::mutation::Mutation;
use crate::seats::world::is_traced;

pub struct Journal {
    dirs: Vec<HoldDir<SimDisk>>,
    clock: Clock,
    mutation: Mutation,
}

/// The record that is due when the storage has answered for good.
pub struct DueAnswer {
    core: usize,
    seat: Arc<GroupState>,
    source: Arc<SourceState>,
    content: RecordContent<'static>,
}

impl Journal {
    /// Also returns the requests of earlier processes.
    pub fn open(
        disk: &SimDisk,
        settings: &HoldDirSettings,
        groups: &GroupRegistry,
        clock: Clock,
        mutation: Mutation,
    ) -> (Journal, Vec<CoordinatorToCore>) {
        let opened = recovery::open(disk.clone(), settings, groups, clock).expect("the disk works");
        if is_traced() {
            println!("{} held requests found, {:?}", opened.held, opened.warnings);
        }
        (Journal { dirs: opened.dirs, clock, mutation }, opened.messages)
    }

    /// False: the source must keep the request.
    pub fn on_held(
        &mut self,
        core: usize,
        seat: &Arc<GroupState>,
        source: &Arc<SourceState>,
        request: &WriteRequest,
    ) -> bool {
        self.append(core, seat, source, RecordContent::held(request, request.head()))
    }

    pub fn on_sent(
        &mut self,
        core: usize,
        seat: &Arc<GroupState>,
        request: &WriteRequest,
    ) -> Option<DueAnswer> {
        let source = sender_of(seat).filter(|_| !has_lone_source(seat))?;
        let content = RecordContent::sent(request, request.head());
        self.append(core, seat, &source, content);
        if self.mutation == Mutation::RecordAnswerAtOnce {
            self.append(core, seat, &source, content.answered());
        }
        Some(DueAnswer { core, seat: seat.clone(), source, content: content.answered() })
    }

    pub fn on_answered(&mut self, due: &DueAnswer) {
        self.append(due.core, &due.seat, &due.source, due.content);
    }

    pub fn on_beat(&mut self, groups: &GroupRegistry) {
        // A full directory refuses the next standby.
        self.dirs.iter_mut().for_each(|dir| _ = dir.on_beat(groups));
    }

    fn append(
        &mut self,
        core: usize,
        seat: &Arc<GroupState>,
        source: &Arc<SourceState>,
        content: RecordContent<'_>,
    ) -> bool {
        let mut record = record_of(seat, source, content, self.clock.unix_now());
        let summary = &mut record.source.summary;
        match (self.mutation, content.kind) {
            (Mutation::RecordNoHeld, RecordKind::Held)
            | (Mutation::RecordNoSent, RecordKind::Sent) => return true,
            (Mutation::RecordNoLabels, RecordKind::HeldWithLabels) => {
                record.content.kind = RecordKind::Held
            }
            (Mutation::RecordOneSeat, _) => summary.seat.iter_mut().for_each(|it| it.number = 1),
            (Mutation::RecordNoProgress, _) => {
                summary.seat.iter_mut().for_each(|it| it.progress = None)
            }
            (Mutation::RecordAllDelivered, _) => summary.floor = record.time,
            _ => {}
        }
        self.dirs[core].append(&mut record, seat, source).is_ok()
    }
}
