//! Identifies the source behind a connection, and caches the result while its requests agree.
//!
//! A Prometheus always sends the same request target, so identifying a request usually costs only a
//! comparison of two short strings.

mod grouping;

use std::cell::{OnceCell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use twox_hash::XxHash3_128;

use crate::access::password_checker::VerifiedIdentity;
use crate::base::limits::NAME_BYTES_MAX;
use crate::base::source_key::SourceKey;
use crate::base::time::{Millis, UnixMillis};
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::cluster::relay_token::{self, RelayToken, RelayTokenError};
use crate::election::group_state::{GroupState, RegistryFull};
use crate::election::group_view::{Event, HeardSource, NodeRole, RouteDecision};
use crate::election::identity::{IdentityConfig, IdentityMode, SenderInfo, SourceIdentity};
use crate::election::replica_values::{Sender, SenderContext};
use crate::election::source::{GroupName, Payload, SourceName, Weight};
use crate::election::source_state::{SenderReaction, SourceState};
use crate::incidents::loss_list::GroupLabels;
use crate::ledger::io::driver::Path;
use crate::ledger::io::registry::LedgerHandle;
use crate::proxy::core::{Core, LastRelayToken};
use crate::runtime::metrics::Counter;
use crate::upstream::known_sources::SourceNames;
use crate::wire::http::credentials::{CredentialReader, Credentials};
use crate::wire::http::head::{Head, Parameters, Persistence};
use crate::wire::http::reply::Refusal;
use crate::wire::http::{forwarded, odd_parameter};
use crate::wire::remote_write::announcement::{BodyKind, Intent};
use crate::wire::remote_write::replica_labels::{ReplicaValue, Tally};

/// A relaying node reads a connection's requests for a usual scrape interval, to see whether any
/// series has a replica label of its own. It has to know that if it comes to lead.
const RELAYED_READ_FOR: Millis = Millis(30_000);
/// Afterwards it reads one request this often, for its source's name and newest credentials.
const RELAYED_READ_EVERY: Millis = Millis(60_000);

/// The source behind one connection.
pub struct SourceResolver {
    core: Rc<Core>,
    /// The peer's address, or the client that a trusted proxy has named in its PROXY header.
    peer: SocketAddr,
    /// The connection's serial number within this process.
    connection: u64,
    /// The previous request's URL path and query, to detect whether the next request names the same
    /// source.
    target: Vec<u8>,
    /// The previous head's tenant header lines, concatenated.
    tenant_lines: Vec<u8>,
    relay_token: Vec<u8>,
    /// The client address that a trusted proxy named in the previous request's headers.
    forwarded: Option<SocketAddr>,
    /// A trusted proxy has sent a PROXY header without a client.
    is_unnamed: bool,
    /// The peer is a trusted proxy, whose headers may name the client.
    is_trusted_proxy: bool,
    /// When the previous request's relay token was created. `None` if it had no valid token.
    relay_token_made: Option<UnixMillis>,
    /// The 100 ms tick at which the relay token's age was last checked.
    token_checked_at: Millis,
    /// The identity rules from which `claimed` was derived.
    identity_config: Arc<IdentityConfig>,
    /// A node of an earlier release is in the cluster, so `claimed` uses that release's tenant
    /// names.
    has_earlier_node: bool,
    /// The group and source that the current request claims to be from.
    claimed: Option<ClaimedIdentity>,
    /// The identity derived from the request head alone. Set only if labels are read. With
    /// `is_grouped_by_labels`, it has the group of the last body.
    identity_from_head: Option<ClaimedIdentity>,
    /// The head names no group, so `--group-labels` does.
    is_grouped_by_labels: bool,
    /// The group has been found in a body of the current client.
    has_group_of_client: bool,
    /// The replica labels on the last `up` of the current client.
    replica_of_up: Option<ReplicaValue>,
    /// The connection carries several senders under one address, as far as that has shown.
    is_pooled: bool,
    /// The replica that sent the previous request, as identified by its replica labels.
    replica: Option<Sender>,
    /// The replica label value of the previous request's sender. Cleared when the head names
    /// another client.
    sender_value: Option<ReplicaValue>,
    /// When a request's replica labels were first and last read.
    labels_read: Option<[Millis; 2]>,
    /// Not all series of this connection have had the same replica labels. Never reset: if both kinds
    /// of relay token took turns, the leader would take the connection for a balancer's.
    has_mixed_labels: bool,
    /// The identity rules have changed since the replica was last identified.
    has_new_rules: bool,
    login: VerifiedIdentity,
    credentials: CredentialReader,
    /// The connection has carried requests of several sources, so it belongs to a load balancer.
    is_shared_connection: bool,
    /// This node runs with `--cluster-mode mirror`.
    is_mirror: bool,
    /// The registered group and source for `claimed`, set once a request is complete.
    resolved: Option<ResolvedSource>,
    /// The current request is a bystander's, such as a health check. It is no source's sign of life.
    is_passing: bool,
    /// The source is known to have asked for the end of this connection.
    has_asked_to_close: bool,
    /// The token for requests that this node relays.
    own_relay_token: LastRelayToken,
    /// The slip in the parameters of the last head, if it has one.
    odd_parameter: RefCell<Option<String>>,
}

/// Where a request came from directly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hop {
    FromSource,
    /// Another node has relayed a source's request.
    FromNode,
    /// Another node sends journal copies.
    CopiesOfNode,
}

/// The identity that a head claims. The source is registered only once a request is complete.
#[derive(Clone, PartialEq, Eq)]
struct ClaimedIdentity {
    group: GroupName,
    name: SourceName,
    /// Set if the source has no name of its own, so that replica labels may name it. See
    /// [`SourceIdentity::login_of_unnamed`].
    login_of_unnamed: Option<String>,
    weight: Weight,
    address: SocketAddr,
    /// Whether the request came from the source itself or from another node.
    hop: Hop,
}

impl ClaimedIdentity {
    /// Names the source after its replica labels, if it would otherwise be known only by address.
    fn of_replica(
        &self,
        sender: Option<&Sender>,
        peer: SocketAddr,
        connection: u64,
    ) -> ClaimedIdentity {
        let name = match (sender, self.login_of_unnamed.as_deref()) {
            (Some(Sender::Labelled(value)), Some(login)) => {
                let name = match login {
                    "" => value.name(),
                    login => [login.as_bytes(), b"@", &value.name()].concat(),
                };
                SourceName::Named(match name.len() {
                    ..=NAME_BYTES_MAX => name.into(),
                    _ => format!("{:032x}", XxHash3_128::oneshot(&name)).into_bytes().into(),
                })
            }
            // The client's port may change with each request that a balancer forwards.
            (Some(Sender::ByConnection), Some(_)) => {
                SourceName::Connection(SocketAddr::new(self.address.ip(), peer.port()), connection)
            }
            (Some(Sender::ByHead) | None, _) | (_, None) => self.name.clone(),
        };
        ClaimedIdentity { name, ..self.clone() }
    }

    fn differs_in_port_only(&self, other: &ClaimedIdentity) -> bool {
        let without_port = |claimed: &ClaimedIdentity| {
            let ClaimedIdentity { weight, address, hop, .. } = claimed;
            (*weight, address.ip(), *hop)
        };
        (&self.group, &self.name) == (&other.group, &other.name)
            && without_port(self) == without_port(other)
    }
}

/// The registered source, available after the first complete request.
struct ResolvedSource {
    group: Arc<GroupState>,
    source: Arc<SourceState>,
    weight: Weight,
    /// Created by the first remote write request; other payloads need no ledger.
    ledger: OnceCell<Arc<LedgerHandle>>,
}

impl Drop for SourceResolver {
    fn drop(&mut self) {
        if self.core.config().relay.is_some() {
            self.core.conn_pool.on_closed(self.connection);
        }
    }
}

impl Drop for ResolvedSource {
    fn drop(&mut self) {
        self.source.detach();
        self.group.tenant.on_disconnected();
        if let SourceName::Connection(..) = self.source.name {
            // A source named after its connection can never return. If it is promoted, keep it
            // until the health tick finds it lost.
            let promoted = self.group.view().promoted.map(|promoted| promoted.source);
            let id = self.source.id;
            self.group.forget(|source| source.id == id && promoted != Some(id));
        }
    }
}

/// Counts a request as in flight to the endpoint until this guard is dropped.
pub struct InFlightGuard {
    source: Arc<SourceState>,
    core: Rc<Core>,
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.source.on_returned(self.core.handle.index, self.core.cached_now());
    }
}

impl SourceResolver {
    pub fn new(core: Rc<Core>, peer: SocketAddr, connection: u64) -> SourceResolver {
        let (target, tenant_lines, relay_token) = (Vec::new(), Vec::new(), Vec::new());
        let identity_config = core.config().identity_config.clone();
        SourceResolver {
            is_unnamed: false,
            is_trusted_proxy: identity_config.trusts(peer.ip()),
            identity_config,
            is_mirror: core
                .config()
                .relay
                .as_ref()
                .is_some_and(|it| it.mode == ClusterMode::Mirror),
            core,
            peer,
            connection,
            target,
            tenant_lines,
            relay_token,
            forwarded: None,
            relay_token_made: None,
            token_checked_at: Millis(0),
            has_earlier_node: false,
            claimed: None,
            identity_from_head: None,
            is_grouped_by_labels: false,
            has_group_of_client: false,
            replica_of_up: None,
            is_pooled: false,
            replica: None,
            sender_value: None,
            labels_read: None,
            has_mixed_labels: false,
            has_new_rules: false,
            login: VerifiedIdentity::default(),
            credentials: CredentialReader::default(),
            is_shared_connection: false,
            resolved: None,
            is_passing: false,
            has_asked_to_close: false,
            own_relay_token: RefCell::default(),
            odd_parameter: RefCell::default(),
        }
    }

    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    pub fn connection(&self) -> u64 {
        self.connection
    }

    /// Records the connection's authenticated user and certificate name.
    pub fn on_login(&mut self, login: &VerifiedIdentity) {
        if self.login != *login {
            self.login = login.clone();
            // Invalidate the cache, so that the next head is identified again.
            self.target.clear();
        }
    }

    /// Records a trusted proxy's PROXY header. If it names no client, the proxy's HTTP headers are
    /// not trusted to name one either.
    pub fn on_proxy_header(&mut self, client: Option<SocketAddr>) {
        match client {
            Some(client) => {
                self.peer = SocketAddr::new(client.ip().to_canonical(), client.port());
            }
            None => self.is_unnamed = true,
        }
        self.is_trusted_proxy = !self.is_unnamed && self.identity_config.trusts(self.peer.ip());
    }

    /// Returns whether a node of this cluster has sealed the relay token. That includes an expired
    /// or unreadable token, which [`SourceResolver::identify`] then refuses with the right status.
    pub fn has_valid_relay_token(&self, head: &Head<'_>) -> bool {
        let config = self.core.config();
        let Some((token, relay)) = head.relay_token.zip(config.relay.as_ref()) else {
            return false;
        };
        if self.relay_token_made.is_some() && self.relay_token == token {
            // This token was verified for an earlier request, and `identify` checks its age.
            return true;
        }
        match RelayToken::open(&relay.seal, token, self.core.clock.unix_now()) {
            Ok(_) | Err(RelayTokenError::Stale | RelayTokenError::Unreadable) => true,
            Err(RelayTokenError::Foreign) => false,
        }
    }

    /// True if the head bears a relay token, valid or not.
    pub fn has_relay_token(&self, head: &Head<'_>) -> bool {
        head.relay_token.is_some() && self.core.config().relay.is_some()
    }

    /// Finds the source that a head names.
    pub fn identify(&mut self, head: &Head<'_>) -> Result<(), Refusal> {
        self.is_passing = false;
        let config = self.core.config();
        let tenant_lines = || head.lines_named(&config.identity_config.tenant_headers.names);
        let token = head.relay_token.filter(|_| config.relay.is_some()).unwrap_or_default();
        let has_earlier_node = self.core.groups.has_earlier_node();
        let has_new_rules = !Arc::ptr_eq(&self.identity_config, &config.identity_config)
            || self.has_earlier_node != has_earlier_node;
        if has_new_rules {
            self.has_earlier_node = has_earlier_node;
            self.identity_config = config.identity_config.clone();
            self.is_trusted_proxy = !self.is_unnamed && self.identity_config.trusts(self.peer.ip());
        }
        // Track the source's credentials, except in `User` mode, where different users are
        // different sources of one tenant.
        if self.identity_config.identity != IdentityMode::User {
            self.credentials.on_head(head);
        }
        let forwarded = self.forwarded_client(head);
        let is_same_head = self.target == head.target
            && is_concatenation(&self.tenant_lines, tenant_lines())
            && self.relay_token == token
            && self.forwarded == forwarded
            && !has_new_rules;
        if self.claimed.is_some() && is_same_head && self.is_token_fresh() {
            return Ok(());
        }
        let (mut claimed, made) = match self.claimed_by_node(token)? {
            // Journal copies whose token is missing or sealed with an unknown key must not be
            // forwarded to the endpoint like a source's request.
            None if head.expects_copies() => return Err(Refusal::RelayTokenForeign),
            Some((claimed, made)) => (claimed, Some(made)),
            None => (self.claimed_by_head(head, forwarded.unwrap_or(self.peer))?, None),
        };
        self.relay_token_made = made;
        self.keep_group_of_labels(head, &mut claimed);
        if !self.identity_config.reads_labels() {
            self.claim(claimed, has_new_rules);
        } else {
            if self.identity_from_head.as_ref().is_some_and(|before| before.group != claimed.group)
            {
                // A gateway has sent the request of another tenant.
                self.replica = None;
            }
            let is_same_client = |before: &ClaimedIdentity| {
                (&before.group, &before.name) == (&claimed.group, &claimed.name)
            };
            let is_same_client = self.identity_from_head.as_ref().is_some_and(is_same_client);
            if has_new_rules || !is_same_client {
                self.sender_value = None;
                self.own_relay_token.take();
            }
            self.has_new_rules |= has_new_rules;
            // Until its body is read, a request comes from the same replica as the last one.
            let named = claimed.of_replica(self.replica.as_ref(), self.peer, self.connection);
            // A connection that has carried only metadata has borrowed a replica's name.
            self.claim(named, has_new_rules || is_same_client && self.replica.is_none());
            self.identity_from_head = Some(claimed);
        }
        self.forwarded = forwarded;
        for (last, now) in [(&mut self.target, head.target), (&mut self.relay_token, token)] {
            last.clear();
            last.extend_from_slice(now);
        }
        self.tenant_lines.clear();
        tenant_lines().for_each(|line| self.tenant_lines.extend_from_slice(line));
        Ok(())
    }

    /// Returns whether the relaying node has already named the source and removed its replica
    /// labels.
    pub fn has_labels_removed(&self) -> bool {
        let is_named = |it: &ClaimedIdentity| it.login_of_unnamed.is_none();
        self.identity_from_head.as_ref().is_some_and(|it| it.hop == Hop::FromNode && is_named(it))
    }

    /// Returns whether relayed requests keep their replica labels, for the leader to name the source.
    /// Leaders of all releases do that if the relay token has only an address.
    pub fn leaves_labels_to_leader(&self) -> bool {
        let has_only_address = |it: &ClaimedIdentity| {
            matches!(it.name, SourceName::Address(..))
                && it.login_of_unnamed.as_deref() == Some("")
                && it.hop == Hop::FromSource
        };
        !(self.has_mixed_labels || self.is_mirror || self.identity_config.replica_labels.is_empty())
            && self.identity_from_head.as_ref().is_some_and(has_only_address)
    }

    /// Returns whether the connection's replica is known well enough to relay a request unread.
    pub fn knows_replica(&self) -> bool {
        let is_known = |[first, last]: [Millis; 2]| {
            last.since(first) >= RELAYED_READ_FOR
                && self.core.cached_now().since(last) < RELAYED_READ_EVERY
        };
        !self.is_grouped_by_labels
            && self.sender_value.is_some()
            && self.labels_read.is_some_and(is_known)
    }

    /// Finds the senders of a request with these replica labels, the main one first. A request without series
    /// has none.
    pub async fn find_senders(&mut self, tallies: &[Tally]) -> Vec<Sender> {
        let has_labels = !self.identity_config.replica_labels.is_empty();
        let Some(identity_from_head) = self.identity_from_head.as_ref().filter(|_| has_labels)
        else {
            return vec![Sender::ByHead];
        };
        if tallies.is_empty() {
            return Vec::new();
        }
        let context = SenderContext {
            labels: &self.identity_config.replica_labels,
            group: &identity_from_head.group,
            client: &identity_from_head.name,
            is_named: identity_from_head.login_of_unnamed.is_none(),
            connection: self.sender_value.as_ref(),
            now: self.core.now(),
        };
        let values = &self.core.groups.replica_values;
        let found = match values.find(tallies, &context) {
            Some(found) => found,
            None => values.learn(&mut *self.core.lock(&values.all).await, tallies, &context),
        };
        self.labels_read = Some([self.labels_read.map_or(context.now, |it| it[0]), context.now]);
        let sender = found.senders.first().and_then(Sender::value);
        let mut values = tallies.iter().map(|it| &it.value).chain(context.connection);
        if !self.has_mixed_labels && values.any(|it| Some(it) != sender) {
            self.has_mixed_labels = true;
            self.own_relay_token.take();
        }
        if found.was_misnamed {
            self.replica = None;
        }
        self.sender_value = sender.cloned();
        found.senders
    }

    /// Names the source after the replica labels of its samples, unless it already has a name.
    /// `sender` is `None` for a request without samples, such as Prometheus' metadata, which is
    /// attributed to the previous request's replica, or else to one of its group's. Returns false if
    /// the group has none.
    pub fn on_replica(&mut self, sender: Option<Sender>) -> bool {
        let Some(identity_from_head) = &self.identity_from_head else { return true };
        if sender.is_none() {
            return self.replica.is_some()
                || identity_from_head.login_of_unnamed.is_none()
                || self.claim_any_replica().is_some();
        }
        let has_new_rules = std::mem::take(&mut self.has_new_rules);
        if has_new_rules || self.replica != sender {
            let had_no_name = self.replica.as_ref().and_then(Sender::value).is_none();
            let named = identity_from_head.of_replica(sender.as_ref(), self.peer, self.connection);
            self.replica = sender;
            self.claim(named, has_new_rules || had_no_name);
        }
        true
    }

    /// Adopts the identity of a named source of the group. One with the request's
    /// address and weight comes first.
    fn claim_any_replica(&mut self) -> Option<()> {
        let own = self.identity_from_head.clone()?;
        let group = self.core.groups.all().get(&own.group)?.clone();
        let sources = group.sources();
        let named = sources.all.iter().filter(|it| matches!(it.name, SourceName::Named(_)));
        let source = named.max_by_key(|it| {
            let HeardSource { address, weight, .. } = it.heard();
            (it.is_live(), address.ip() == own.address.ip(), weight == own.weight)
        })?;
        let (name, weight) = (source.name.clone(), source.heard().weight);
        self.claim(ClaimedIdentity { name, weight, login_of_unnamed: None, ..own }, true);
        Some(())
    }

    /// Adopts an identity. `is_renamed` means that a new name still denotes the same sender, and is
    /// no sign of a shared connection.
    fn claim(&mut self, claimed: ClaimedIdentity, is_renamed: bool) {
        if let Some(same) =
            self.claimed.as_mut().filter(|before| before.differs_in_port_only(&claimed))
        {
            // A load balancer also reports the client's port, which may vary for the same source.
            *same = claimed;
        } else if self.claimed.as_ref() != Some(&claimed) {
            let is_other = |resolved: &&ResolvedSource| {
                let group = resolved.group.parent_group.as_ref().unwrap_or(&resolved.group.name);
                resolved.source.name != claimed.name || *group != claimed.group
            };
            if let Some(other) = self.resolved.as_ref().filter(is_other).filter(|_| !is_renamed) {
                self.is_shared_connection = true;
                other.source.on_shared_connection();
            }
            self.claimed = Some(claimed);
            self.resolved = None;
            self.own_relay_token.take();
        }
    }

    /// Returns the client that trusted proxies name in their headers. It may differ for each
    /// request, since a load balancer sends several clients' requests on one connection.
    fn forwarded_client(&self, head: &Head<'_>) -> Option<SocketAddr> {
        let is_trusted = |ip| self.identity_config.trusts(ip);
        self.is_trusted_proxy.then(|| forwarded::client(head.headers, self.peer, is_trusted))
    }

    /// Checks the age of the cached relay token once per 100 ms tick, to save a clock read per
    /// request.
    fn is_token_fresh(&mut self) -> bool {
        // Relaxed: only this thread writes `last_tick`.
        let last_tick = Millis(self.core.handle.load.last_tick.load(Ordering::Relaxed));
        match self.relay_token_made {
            Some(made) if self.token_checked_at != last_tick => {
                let is_fresh = relay_token::is_fresh(made, self.core.clock.unix_now());
                if is_fresh {
                    self.token_checked_at = last_tick;
                }
                is_fresh
            }
            Some(_) | None => true,
        }
    }

    /// The identity in another node's relay token, and when the token was made.
    fn claimed_by_node(
        &self,
        token: &[u8],
    ) -> Result<Option<(ClaimedIdentity, UnixMillis)>, Refusal> {
        let config = self.core.config();
        let Some(relay) = config.relay.as_ref().filter(|_| !token.is_empty()) else {
            return Ok(None);
        };
        let error = match RelayToken::open(&relay.seal, token, self.core.clock.unix_now()) {
            Ok((token, made)) => {
                let hop = if token.is_for_copies() { Hop::CopiesOfNode } else { Hop::FromNode };
                let RelayToken { client, group, source, weight, .. } = token;
                let claimed = ClaimedIdentity {
                    group,
                    // The node has left the replica labels in the samples.
                    login_of_unnamed: matches!(source, SourceName::Address(..)).then(String::new),
                    name: source,
                    weight,
                    address: client,
                    hop,
                };
                return Ok(Some((claimed, made)));
            }
            Err(error) => error,
        };
        self.core.handle.counters.add(Counter::RelayTokensForged, 1);
        match error {
            // Anybody can send this header, so ignore a token that is not from our cluster.
            RelayTokenError::Foreign => Ok(None),
            // A node with a skewed clock has relayed the request, and has removed the parameters
            // that name its source.
            RelayTokenError::Stale | RelayTokenError::Unreadable => Err(Refusal::RelayTokenStale),
        }
    }

    /// Derives the identity from the head, using the configured identity rules.
    fn claimed_by_head(
        &self,
        head: &Head<'_>,
        address: SocketAddr,
    ) -> Result<ClaimedIdentity, Refusal> {
        let tenant = match self.has_earlier_node {
            true => self.identity_config.tenant_headers.legacy_tenant_name(head),
            false => self.identity_config.tenant_headers.tenant(head),
        };
        let parameters = Parameters::read(head.target);
        let sender = SenderInfo {
            user: self.login.user.as_deref(),
            cert: self.login.certificate.as_deref(),
            source: parameters.source.as_deref(),
            address,
            connection: self.connection,
        };
        let identity = self.identity_config.identify(&sender, &parameters);
        let SourceIdentity { group, name, login_of_unnamed, weight, has_bad_weight } = identity;
        let source_name = match &name {
            SourceName::Named(name) => name,
            SourceName::Address(..) | SourceName::Connection(..) => &b""[..],
        };
        if [&*tenant, &group, source_name].iter().any(|name| name.len() > NAME_BYTES_MAX) {
            return Err(Refusal::NameTooLong);
        }
        if has_bad_weight {
            self.core.handle.counters.add(Counter::WeightsUnreadable, 1);
        }
        let bad_weight = || {
            has_bad_weight.then(|| {
                "'highlander_weight' is not a whole number of at least 0, and counts as 0".into()
            })
        };
        self.odd_parameter.replace(odd_parameter::find(head.target).or_else(bad_weight));
        let group = GroupName { tenant: tenant.into(), group };
        let hop = Hop::FromSource;
        Ok(ClaimedIdentity { group, name, login_of_unnamed, weight, address, hop })
    }

    /// Returns the token for requests that this node relays, or `None` outside a cluster.
    pub fn own_relay_token(&self) -> Option<Rc<[u8]>> {
        self.core.relay_token(&self.own_relay_token, |node| {
            let named = if self.leaves_labels_to_leader() {
                &self.identity_from_head
            } else {
                &self.claimed
            };
            let ClaimedIdentity { group, name, weight, address, .. } = named.clone()?;
            Some(RelayToken { node, client: address, group, source: name, weight })
        })
    }

    /// Returns whether the request carries journal copies from the leader, not a source's data.
    pub fn carries_journal_copies(&self) -> bool {
        self.claimed.as_ref().is_some_and(|claimed| claimed.hop == Hop::CopiesOfNode)
    }

    /// Returns the route that the current view gives a request, without side effects.
    pub fn judge(&self, payload: Payload) -> RouteDecision {
        let Some(resolved) = &self.resolved else { return RouteDecision::Elect };
        resolved.group.judge((&resolved.source, resolved.weight), payload, || self.core.now())
    }

    fn is_relayed(&self) -> bool {
        self.claimed.as_ref().is_some_and(|claimed| claimed.hop == Hop::FromNode)
    }

    /// Returns whether the request came through a mirror. This is not the path of its URL.
    pub fn path(&self) -> Path {
        if self.is_relayed() && self.is_mirror { Path::ThroughMirror } else { Path::Usual }
    }

    /// Handles a complete request: registers its source if it is new, then decides the route.
    pub fn on_request(
        &mut self,
        payload: Payload,
        (kind, intent): (BodyKind, Intent),
        persistence: Persistence,
    ) -> Result<RouteDecision, Refusal> {
        let has_writers = |it: &ClaimedIdentity| self.core.groups.has_writers(&it.group);
        if intent == Intent::Read && self.claimed.as_ref().is_some_and(has_writers) {
            return self.on_passing_read();
        }
        self.attach()?;
        self.has_asked_to_close = persistence == Persistence::Close;
        let source = self.source();
        // Not after the response: another core may have the source's next request by then.
        source.on_connection(persistence);
        if intent != Intent::Read {
            source.on_body(kind);
        }
        if source.on_intent(intent)
            && let Some(bystander) = self.group().promoted_bystander()
        {
            self.core.publish(self.group(), Event::Left(bystander));
        }
        if self.is_shared_connection {
            source.on_shared_connection();
        }
        let now = self.core.now();
        source.on_heard(self.core.handle.index, now);
        if let Some(slip) =
            self.odd_parameter.borrow().as_ref().filter(|_| intent == Intent::Metrics)
        {
            let name = source.name_without_port.escape_debug();
            self.core
                .handle
                .parameter_error
                .note(now, || format!("in the URL of source '{name}', {slip}"));
        }
        if self.is_mirror && !self.is_relayed() {
            source.mirror.on_direct_request(now);
        }
        if payload == Payload::RemoteWrite {
            source.on_remote_write();
            source.destinations.on_request(&self.target, now);
            source.credentials.on_request(self.credentials.fingerprints(), now);
        }
        self.decide(payload)
    }

    /// Returns whether data that is not remote write bypasses the election, because nothing suggests
    /// that its sender is a replica. It makes no source, so any number of applications can push.
    pub fn lets_pass(&mut self) -> bool {
        // On a balancer's connection, `claimed` has the name of the previous request's replica.
        let has_labels = self.identity_config.reads_labels();
        let own = if has_labels { &self.identity_from_head } else { &self.claimed };
        let Some(ClaimedIdentity { group, name, weight: Weight(0), hop, login_of_unnamed, .. }) =
            own
        else {
            return false;
        };
        let groups = &self.core.groups;
        let is_relaying = || {
            groups.all().get(group).is_some_and(|it| matches!(it.view().role, NodeRole::Relay(_)))
        };
        let is_decided_here = match hop {
            // Only the leader knows the names of all sources.
            Hop::FromSource => login_of_unnamed.is_some() || !is_relaying(),
            Hop::FromNode => true,
            Hop::CopiesOfNode => false,
        };
        // Labels have moved the senders of remote write to groups of their own.
        let is_beside_fleet = self.is_grouped_by_labels && login_of_unnamed.is_some();
        self.is_passing =
            is_decided_here && (is_beside_fleet || groups.is_beside_remote_write(group, name));
        self.resolved.take_if(|it| self.is_passing && it.source.name == *name);
        self.is_passing
    }

    /// Notes that the current request is a query. It has no source or group, and is no sign of life
    /// of the source that has used the connection before.
    pub fn on_query(&mut self) {
        self.is_passing = true;
    }

    /// Routes a read in a group that has writers. It makes no source, keeps none alive and promotes
    /// none: a balancer's health check would otherwise pass for a standby.
    fn on_passing_read(&mut self) -> Result<RouteDecision, Refusal> {
        self.is_passing = true;
        let ClaimedIdentity { group, name, .. } =
            self.claimed.as_ref().expect("a head came before");
        if !self.core.groups.is_writer(group, name) {
            let role = self.core.groups.all().get(group).map(|it| it.view().role);
            self.resolved = None;
            return match role.is_some_and(NodeRole::is_leaderless) {
                true => Err(Refusal::NoLeader),
                false => Ok(RouteDecision::AnswerOnly),
            };
        }
        self.attach()?;
        match self.judge(Payload::Other) {
            RouteDecision::Elect => Ok(RouteDecision::AnswerOnly),
            RouteDecision::Relay(_) if self.is_relayed() => Err(Refusal::NotLeader),
            route => Ok(route),
        }
    }

    /// Returns whether the head's tenant may open no further connection.
    pub fn has_too_many_connections(&self) -> bool {
        let Some(claimed) = self.claimed.as_ref().filter(|it| it.hop != Hop::CopiesOfNode) else {
            return false;
        };
        let connections_max = self.core.ledgers.context.settings.load().connections_max;
        self.core
            .groups
            .tenant(&claimed.group.tenant)
            .is_some_and(|it| it.has_too_many_connections(connections_max))
    }

    /// Looks up or registers the source, and finds its current seat.
    pub fn attach(&mut self) -> Result<(), Refusal> {
        let is_current = |resolved: &ResolvedSource| resolved.source.is_in_seat(resolved.group.id);
        if !self.resolved.as_ref().is_some_and(is_current) {
            let claimed = self.claimed.as_ref().expect("a head came before");
            let ClaimedIdentity { group, name, weight, address, .. } = claimed;
            let attached = self.core.groups.attach(group, name, *weight, *address);
            let (group, source) = attached.map_err(|full| self.on_registry_full(full))?;
            let (weight, ledger) = (*weight, OnceCell::new());
            group.tenant.on_connected();
            self.resolved = Some(ResolvedSource { group, source, weight, ledger });
        }
        Ok(())
    }

    fn on_registry_full(&self, full: RegistryFull) -> Refusal {
        let (counter, refusal) = match full {
            RegistryFull::Groups => (Counter::GroupsRefused, Refusal::TooManyGroups),
            RegistryFull::Sources => (Counter::SourcesRefused, Refusal::TooManySources),
        };
        self.core.handle.counters.add(counter, 1);
        refusal
    }

    /// Decides the route of a complete request. A source that could be promoted is reported to the
    /// election.
    pub fn decide(&self, payload: Payload) -> Result<RouteDecision, Refusal> {
        // A follower neither relays a request a second time, nor holds it as a mirror. The node
        // that relayed it will soon learn who leads.
        let follows =
            || !matches!(self.group().view().role, NodeRole::Leader | NodeRole::LeaderUnknown);
        match self.judge(payload) {
            RouteDecision::Elect => self.elect(payload),
            _ if self.is_relayed() && follows() => Err(Refusal::NotLeader),
            route => Ok(route),
        }
    }

    /// Reports this source to the group's election as a candidate, then returns the request's
    /// route.
    fn elect(&self, payload: Payload) -> Result<RouteDecision, Refusal> {
        let ResolvedSource { group, source, weight, .. } = self.resolved();
        if payload == Payload::RemoteWrite
            && self.core.groups.is_reserved(group, &source.name, self.core.now())
        {
            return Err(Refusal::PromotionReserved);
        }
        let delay = self.core.ledgers.context.settings.load().failback_delay;
        if group.view().promoted.is_some_and(|it| it.source != source.id)
            && source.awaits_failback(delay, self.core.now())
        {
            return Ok(RouteDecision::of_standby(payload));
        }
        let address = self.claimed.as_ref().map_or(self.peer, |claimed| claimed.address);
        let heard = HeardSource { source: source.id, weight: *weight, address, payload };
        self.core.publish(group, Event::Heard(heard));
        Ok(self.judge(payload))
    }

    /// Remembers the credentials in an endpoint-independent request head as the source's newest,
    /// and returns the source's [key](source_key).
    pub fn on_common_head(&self, head: &[u8]) -> SourceKey {
        let (seat, source, credentials) =
            (self.group(), &self.source().name, Credentials::of(head));
        let key = source_key(seat, source, head, &credentials);
        self.core.known_sources.on_request(key, credentials, self.core.cached_now(), || {
            let group = seat.parent_group.as_ref().unwrap_or(&seat.name).clone();
            SourceNames { tenant: group.tenant, group: group.group, source: source.without_port() }
        });
        key
    }

    /// Returns the source's current seat. Like `source`, it needs a complete request first.
    pub fn group(&self) -> &Arc<GroupState> {
        &self.resolved().group
    }

    pub fn source(&self) -> &Arc<SourceState> {
        &self.resolved().source
    }

    /// Returns the group that the last head names, if this node knows that group.
    pub fn group_labels(&self) -> Option<GroupLabels> {
        let name = &self.claimed.as_ref()?.group;

        self.core.groups.all().contains_key(name).then(|| name.labels())
    }

    /// Returns the name of the standby that has probably sent a head without a valid login, if its
    /// promoted source is live. The body is not read, so the address stands in for replica labels.
    pub fn likely_standby(&self, head: &Head<'_>) -> Option<String> {
        let address = self.forwarded_client(head).unwrap_or(self.peer);
        let claimed = self.claimed_by_head(head, address).ok()?;
        let (groups, now) = (&self.core.groups, self.core.now());
        let group = groups.all().get(&claimed.group)?.clone();
        let is_likely = |it: &&Arc<SourceState>| match claimed.login_of_unnamed {
            None => it.name == claimed.name,
            Some(_) => {
                (it.heard().address.ip(), it.heard().weight) == (address.ip(), claimed.weight)
            }
        };
        let mut standby = None;
        for seat in groups.seats_of(&group) {
            let (view, sources) = (seat.view(), seat.sources());
            let promoted =
                sources.all.iter().find(|it| view.is_promoted(it.id) && !it.is_lost(now));
            promoted.filter(|it| !is_likely(it))?;
            let known = sources.all.iter().find(is_likely).map(|it| it.name.without_port());
            // A source that is refused for long is forgotten, but for its name.
            let mut lost = seat.lost_standby().into_iter().flat_map(|it| it.names.clone());
            let lost = lost.find(|it| {
                claimed.login_of_unnamed.is_some() || *it == claimed.name.without_port()
            });
            standby = standby.or(known).or(lost);
        }
        standby
    }

    /// Returns the newest sample timestamp of the last request's source.
    pub fn newest_sample(&self) -> Option<UnixMillis> {
        self.resolved.as_ref()?.source.newest_sample()
    }

    pub fn is_promoted(&self) -> bool {
        let ResolvedSource { group, source, .. } = self.resolved();
        group.view().is_promoted(source.id)
    }

    pub fn ledger(&self) -> &Arc<LedgerHandle> {
        let ResolvedSource { group, ledger, .. } = self.resolved();
        ledger.get_or_init(|| self.core.ledgers.of(group))
    }

    /// Returns whether the source is alone in its group, so that its requests need no decoding.
    pub fn is_unread(&self) -> bool {
        self.resolved.is_some() && self.ledger().is_unread() && self.is_promoted()
    }

    /// Marks a request as in flight. Its source is waiting for us, so it does not count as silent.
    /// A passing request, such as a health check, says nothing about a source.
    pub fn in_flight(&self) -> Option<InFlightGuard> {
        if self.is_passing {
            return None;
        }
        let (source, core) = (self.source().clone(), self.core.clone());
        source.on_sent(core.handle.index);
        Some(InFlightGuard { source, core })
    }

    /// Records that the source got a response, and how it is expected to react, for example by
    /// retrying.
    pub fn on_answered(&self, effect: SenderReaction) {
        if let Some(resolved) = self.resolved.as_ref().filter(|_| !self.is_passing) {
            resolved.source.on_answered(self.core.handle.index, self.core.now(), effect);
        }
    }

    /// Records a 503 for the source, or for its group or this node if the source is unknown.
    pub fn on_refused(&self, refusal: Refusal) {
        let now = self.core.now();
        let groups = self.core.groups.all();
        let group = || groups.get(&self.claimed.as_ref()?.group);
        match (&self.resolved, refusal) {
            (Some(resolved), _) => resolved.source.refusals.on_refused(refusal, now),
            // Not recorded: anybody can open a connection and stall.
            (None, Refusal::HeadTimedOut) => {}
            (None, _) => match group() {
                Some(group) => group.refusals.on_refused(refusal, now),
                None => self.core.groups.refusals.on_refused(refusal, now),
            },
        }
    }

    /// Records that a response has ended the connection, unless its request has said so already.
    pub fn on_closing(&self) {
        let is_news = !self.is_passing && !self.has_asked_to_close;
        if let Some(resolved) = self.resolved.as_ref().filter(|_| is_news) {
            resolved.source.on_connection(Persistence::Close);
        }
    }

    /// Records that a request was refused before it was fully read. The source counts as alive, but
    /// is not reported to the election, since it may never have sent a complete request.
    pub fn on_refused_unread(&self) {
        if let Some(resolved) = &self.resolved {
            let (core, now) = (self.core.handle.index, self.core.now());
            resolved.source.on_heard(core, now);
            resolved.source.on_answered(core, now, SenderReaction::Retry);
        }
    }

    fn resolved(&self) -> &ResolvedSource {
        self.resolved.as_ref().expect("a whole request was heard before")
    }
}

/// Returns the key that ties a queued or held request to its source, and so to that source's newest
/// credentials.
///
/// The key covers the URL path and the user, besides tenant, group and source. A different user may
/// be a different tenant, whose credentials must never be borrowed. Also, once a source's path or
/// user is corrected, its new requests do not queue behind its own misconfigured ones.
///
/// Queues store the key, so it must stay the same from release to release.
pub fn source_key(
    seat: &GroupState,
    source: &SourceName,
    head: &[u8],
    shown: &Credentials,
) -> SourceKey {
    let group = seat.parent_group.as_ref().unwrap_or(&seat.name);
    let path = head.split(|byte| matches!(byte, b' ' | b'?')).nth(1).unwrap_or_default();
    let user = shown.user().unwrap_or_default();
    let of = |kind: &[u8], name: &[u8]| {
        SourceKey::of(&[&group.tenant, &group.group, kind, name, path, &user])
    };
    match source {
        SourceName::Named(name) => of(b"name", name),
        SourceName::Address(..) | SourceName::Connection(..) => {
            of(b"address", source.without_port().as_bytes())
        }
    }
}

/// Returns whether `whole` is the concatenation of `parts`.
fn is_concatenation<'p>(whole: &[u8], mut parts: impl Iterator<Item = &'p [u8]>) -> bool {
    parts.try_fold(whole, |rest, part| rest.strip_prefix(part)).is_some_and(<[u8]>::is_empty)
}
