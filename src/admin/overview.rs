//! One look at the node, from which the status, the metrics and the report for other nodes are rendered.

use std::cmp::Reverse;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::admin::peers::{ITEMS_MAX, Peers};
use crate::admin::reloads::ReloadStatus;
use crate::admin::report::{Note, Report, ReportedFault};
use crate::admin::seat_cache::Extent;
use crate::admin::state::AdminState;
use crate::admin::{document, health, snapshot};
use crate::cluster::node::NodeAddresses;
use crate::diagnosis::notes;
use crate::diagnosis::snapshot::Snapshot;
use crate::diagnosis::targets::UNNAMED_TARGET;
use crate::incidents::kind::Kind;
use crate::incidents::shown::{ShownIncident, shown};
use crate::ledger::io::history::HandoverRecord;
use crate::ledger::reports::survey::FILLED_NAMED_MAX;
use crate::runtime::metrics::Counter;

/// The status lists so many incidents that have ended: those of a bad night.
const ENDED_SHOWN_MAX: usize = 50;

pub struct Overview {
    pub snapshot: Snapshot,
    /// This node's open incidents, the most severe first.
    pub open: Vec<ShownIncident>,
    /// The latest first.
    pub ended: Vec<ShownIncident>,
    pub notes: Vec<String>,
    /// Oldest first.
    pub handovers: Vec<HandoverRecord>,
    pub hold: document::Hold,
    pub reloads: ReloadStatus,
    /// The number of requests that were forwarded unread.
    pub unread: u64,
    pub peers: Arc<Peers>,
    /// The gossip addresses of the other nodes. `None` without a cluster.
    pub other_nodes: Option<Vec<SocketAddr>>,
    pub other_listeners: Vec<NodeAddresses>,
}

impl Overview {
    /// Looks at the node, and logs what is new.
    pub fn of(state: &AdminState, extent: Extent) -> Overview {
        let ((tracker, snapshot), context) = (state.look(extent), &state.ledgers.context);
        let show = |it| ShownIncident::of(it, snapshot.time.unix_now, snapshot.time.format);
        Overview {
            open: tracker.open().into_iter().map(show).collect(),
            ended: tracker.ended(ENDED_SHOWN_MAX).into_iter().map(show).collect(),
            notes: notes::all(&snapshot, snapshot::remarks(state)),
            handovers: context.history.all(),
            hold: document::Hold { bytes: context.memory.taken(), limit: context.memory.budget() },
            reloads: ReloadStatus::clone(&state.reloads.load()),
            unread: state.total(Counter::DeliveredDropped),
            peers: state.peers.load_full(),
            other_nodes: state.cluster.as_ref().map(|it| it.other_nodes().to_vec()),
            other_listeners: state.cluster.iter().flat_map(|it| it.addresses().to_vec()).collect(),
            snapshot,
        }
    }

    /// Returns this node's contribution to the summary at the top of the status page.
    pub fn report(&self) -> Report {
        let Overview { snapshot, open, ended, peers, .. } = self;
        let groups = || snapshot.seats.iter().filter(|it| it.parent.is_none());
        let targets =
            groups().flat_map(|seat| seat.ledger.filled.most.iter().map(move |it| (seat, it)));
        let targets = most_filled(targets.collect(), |(_, target)| target.scrapes);
        let targets = targets.into_iter().map(|(seat, it)| {
            let (tenant, group) = seat.name.labels();
            let name = it.name.as_deref().unwrap_or(UNNAMED_TARGET).into();
            document::FilledTarget { tenant, group, name, scrapes: it.scrapes, last: it.last }
        });
        // Another node's start or stop says nothing about the groups that are led here.
        let is_shared = |it: &&ShownIncident| it.is_fault() || it.group.is_some();
        let shared = shown(&Vec::from_iter(open.iter().filter(is_shared).cloned()));
        let (faults, news): (Vec<_>, Vec<_>) =
            shared.into_iter().take(ITEMS_MAX).partition(|it| it.is_fault());
        let (replicas_up, replicas) = health::replicas_up(snapshot, peers, open, ended);
        let of_kind = |kind: Kind| open.iter().filter(move |it| it.is_present(kind));
        Report {
            faults: faults.into_iter().map(ReportedFault::of).collect(),
            news: news.into_iter().map(ReportedFault::of).collect(),
            notes: self.notes.iter().map(|it| Note { text: it.clone() }).collect(),
            received: groups().map(|it| it.ledger.totals.received).sum(),
            stored: groups().map(|it| it.ledger.totals.stored).sum(),
            covered: groups().map(|it| it.ledger.totals.covered).sum(),
            unread: self.unread,
            filled_scrapes: groups().map(|it| it.ledger.filled.count).sum(),
            filled_targets: groups().map(|it| it.ledger.filled.targets as u64).sum(),
            targets: targets.collect(),
            waiting: snapshot.has_waiting_requests(),
            silent: of_kind(Kind::NothingPromoted).any(|it| it.is_fault()),
            trial: snapshot.storages.iter().any(|it| it.is_trial),
            queues: snapshot.queues.iter().any(|it| it.is_in_use),
            drops: snapshot.storages.iter().any(|it| it.dropped_samples > 0),
            ending: snapshot.process.is_ending,
            replicas,
            replicas_up,
            replicas_down: of_kind(Kind::LostStandby).count() as u64,
            storages: health::reported_storages(snapshot, ended),
            pins: health::pins(snapshot),
            began: Some(snapshot.process.began_at.0),
        }
    }
}

/// Keeps the targets with the most filled scrapes, in that order.
pub fn most_filled<T>(mut targets: Vec<T>, scrapes: impl Fn(&T) -> u32) -> Vec<T> {
    targets.sort_by_key(|it| Reverse(scrapes(it)));
    targets.truncate(FILLED_NAMED_MAX);
    targets
}
