//! Registers the source that a connection claims, and reports its requests to the election.

use std::sync::Arc;

use crate::base::time::Millis;
use crate::election::expiry::Path;
use crate::election::group_state::{GroupRegistry, GroupState, RegistryFull};
use crate::election::group_view::{Event, HeardSource, RouteDecision};
use crate::election::io::publish::publish;
use crate::election::source::{Certainty, Disproof, Payload, SourceName};
use crate::election::source_state::SourceState;
use crate::runtime::log::Log;
use crate::sender::attribution::Sender;
use crate::sender::claim::{Claim, Hop};
use crate::sender::connection::Connection;
use crate::sender::group_values::TARGETS_SHOWN_AFTER;
use crate::wire::http::head::Persistence;
use crate::wire::remote_write::announcement::{BodyKind, Intent};
use crate::wire::remote_write::replica_labels::ReplicaValue;

/// A source in its current seat. The source counts as connected until this is dropped.
#[derive(Debug)]
pub struct Attachment {
    pub seat: Arc<GroupState>,
    pub source: Arc<SourceState>,
    claim: Claim,
    /// A request on this connection has counted as a sign of the source's life.
    is_own: bool,
}

/// A complete request, as far as the election needs to know it.
#[derive(Clone, Copy, Debug)]
pub struct HeardRequest {
    pub payload: Payload,
    pub kind: BodyKind,
    pub intent: Intent,
    pub persistence: Persistence,
    /// Each source pushes to every node of the cluster.
    pub is_mirror: bool,
    pub core: usize,
    pub now: Millis,
}

impl Attachment {
    pub fn new(groups: &GroupRegistry, claim: &Claim) -> Result<Attachment, RegistryFull> {
        let (seat, source) =
            groups.attach(&claim.group, &claim.name, claim.weight, claim.address)?;
        seat.tenant.on_connected();
        Ok(Attachment { seat, source, claim: claim.clone(), is_own: false })
    }

    /// Returns whether the connection still claims this source. If it has gone on to another, this
    /// source's connections say nothing about its life.
    pub fn is_claimed_by(&self, connection: &Connection) -> bool {
        let is_claimed = connection.claim().is_some_and(|it| it.differs_in_port_only(&self.claim));
        if !is_claimed && connection.is_shared() {
            self.source.on_shared_connection();
        } else if !is_claimed && connection.claim().is_some_and(|it| self.was_first_guess_of(it)) {
            self.source.on_disproved(Disproof::Group);
        }
        is_claimed
    }

    /// Returns whether a ruler has moved between the unnamed group and one that only its first
    /// results had suggested.
    fn was_first_guess_of(&self, claim: &Claim) -> bool {
        claim.group.group.is_empty() != self.claim.group.group.is_empty()
            && claim.certainty >= Certainty::Provisional
            && self.source.certainty() == Some(Certainty::Provisional)
            && self.source.heard_for() < TARGETS_SHOWN_AFTER
    }

    /// Returns false if the source has moved to another seat, and must be attached again.
    pub fn is_in_seat(&self) -> bool {
        self.source.is_in_seat(self.seat.id)
    }

    /// Returns whether another node has relayed the connection's requests.
    pub fn is_relayed(&self) -> bool {
        self.claim.hop == Hop::FromNode
    }

    /// Returns whether only guesses tie the connection to the source. It must then let go after each
    /// request, or it would keep the source alive.
    pub fn is_borrowed(&self) -> bool {
        !self.is_own
    }

    /// Records a complete request as a sign of the source's life. Returns false if it is none, because
    /// it is only guessed to be from a source that is known better.
    pub fn on_request(
        &mut self,
        connection: &mut Connection,
        request: HeardRequest,
        groups: &GroupRegistry,
        log: &Log,
    ) -> bool {
        let Attachment { seat, source, claim, is_own } = self;
        let certainty = connection.claim().map_or(Certainty::Certain, |it| it.certainty);
        // A source that only records name may be dead, too.
        let is_known = source
            .certainty()
            .map_or(source.heard().payload == Payload::RemoteWrite, |it| it > certainty);
        if certainty == Certainty::Borrowed || certainty == Certainty::Guessed && is_known {
            return false;
        }
        *is_own = true;
        source.on_certainty(certainty);
        connection.on_request();
        // Not after the response: another core may have the source's next request by then.
        source.on_connection(request.persistence);
        let is_relayed = claim.hop == Hop::FromNode;
        source.on_path(if is_relayed { Path::Relayed } else { Path::Direct });
        if request.intent != Intent::Read {
            source.on_body(request.kind);
        }
        if source.on_intent(request.intent)
            && let Some(bystander) = seat.promoted_bystander()
        {
            publish(groups, log, seat, Event::Left(bystander), Millis(0));
        }
        if connection.is_shared() {
            source.on_shared_connection();
        }
        source.on_heard(request.core, request.now);
        if request.payload == Payload::RemoteWrite {
            source.on_remote_write();
        }
        match claim.hop {
            _ if !request.is_mirror => {}
            Hop::FromSource => source.mirror.on_direct_request(request.now),
            Hop::FromNode | Hop::CopiesOfNode => source.mirror.on_relayed_request(),
        }
        true
    }

    /// Returns the route that the current view gives a request, without side effects.
    pub fn judge(&self, payload: Payload, now: impl FnOnce() -> Millis) -> RouteDecision {
        self.seat.judge((&self.source, self.claim.weight), payload, now)
    }

    /// Returns the event that reports this source to the election as a candidate.
    pub fn candidacy(&self, payload: Payload) -> Event {
        let Claim { weight, address, .. } = self.claim;
        Event::Heard(HeardSource { source: self.source.id, weight, address, payload })
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.source.detach();
        self.seat.tenant.on_disconnected();
        if let SourceName::Connection(..) = self.source.name {
            // A source named after its connection can never return. If it is promoted, keep it
            // until the health tick finds it lost.
            let promoted = self.seat.view().promoted.map(|promoted| promoted.source);
            let id = self.source.id;
            self.seat.forget(|source| source.id == id && promoted != Some(id));
        }
    }
}

/// Attributes a request without series, such as Prometheus' metadata, to the previous request's
/// replica, or else to the live source without replica labels that has its address and weight. Failing
/// that, a live source of the group lends its name, and one with the request's name, address and weight
/// comes first. A named sender gets no other name. Returns `None` if the group has none.
pub fn find_source_of_metadata(connection: &mut Connection, groups: &GroupRegistry) -> Option<()> {
    if connection.on_metadata() {
        return Some(());
    }
    let own = connection.claim_of_head()?;
    let sources = groups.all().get(&own.group)?.sources();
    let is_own = |it: &Arc<SourceState>| {
        it.name == own.name && it.is_live() && it.certainty() == Some(Certainty::Certain)
    };
    if !own.is_named() && own.certainty == Certainty::Certain && sources.all.iter().any(is_own) {
        connection.on_replica(Sender::ByHead);
        return Some(());
    }
    let named = sources.all.iter().filter(|it| {
        matches!(it.name, SourceName::Named(_))
            && it.is_live()
            && (it.name == own.name || !own.is_named() || own.hop == Hop::FromNode)
            && it.certainty() != Some(Certainty::Guessed)
    });
    let source = named.max_by_key(|it| {
        let HeardSource { address, weight, .. } = it.heard();
        (it.name == own.name, address.ip() == own.address.ip(), weight == own.weight)
    })?;
    connection.borrow_source(source.name.clone(), source.heard());
    Some(())
}

/// Has nobody miss the sources that were named after values which name no sender.
pub fn withdraw_sources(
    disproved: Vec<ReplicaValue>,
    connection: &Connection,
    groups: &GroupRegistry,
) {
    for value in disproved {
        let Some(head) = connection.claim_of_head() else { return };
        let name = head.of_replica(Some(&Sender::Labelled(value)), connection.peer(), 0).name;
        let seats = groups.all().get(&head.group).map(|it| groups.seats_of(it));
        for seat in seats.into_iter().flatten().filter(|_| !head.is_named()) {
            seat.sources()
                .all
                .iter()
                .filter(|it| it.name == name)
                .for_each(|it| it.on_disproved(Disproof::Name));
        }
    }
}
