//! Decides whether a replica label's value identifies the sender or belongs to the series itself.
//!
//! # The problem
//!
//! With `--replica-labels replica`, a request has 450 series with `replica="a"` and 50 with
//! `replica="db1"`. If `db1` is an exporter's label, it must stay, or the series of `db1` and `db2`
//! collide. If an agent has combined two replicas, both values must be removed, or each series is
//! stored twice.
//!
//! # The approach
//!
//! Prometheus writes `up` itself, so a value without `up` series comes from an exporter. A value with
//! `up` names a replica, unless one of two things shows that a server scrapes it:
//!
//! * A Prometheus' request has one sender, and so has each of a named client. Of two values in it, the
//!   lower in rank is scraped.
//! * Several clients send it, and each also has a value that no other sends. Clients without such a
//!   value are relays, and every value that they carry is a replica.
//!
//! Values with the same targets are *twins*, as replicas are. A server does not scrape its twin.
//!
//! In doubt the label stays: duplicate series can be cleaned up, but merged series cannot be
//! separated. The status names each [`Doubt`].
//!
//! # Limits
//!
//! If targets have the label on their `up`, and each replica reaches another node, their values can
//! pass for replicas. The connection then looks like a balancer's, so a failover takes up to
//! `--health-expiry-max`, and a transfer of the lead can time out. Set `highlander_source`.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::known_value::{CONCURRENT_SPAN, ClientId, Ground, KnownValue};
use crate::base::time::Millis;
use crate::election::source::{Certainty, SourceName};
use crate::sender::attribution::{Attribution, ClientKind, Pooling, Sender, SenderContext};
use crate::sender::doubt::Doubt;
use crate::wire::remote_write::replica_labels::{ReplicaValue, Tally};

/// So many values of one request are compared with all others in it, for twins.
const COMPARED_MAX: usize = 32;
/// A server has shown its own value at most this long after two servers have sent a target's.
const WITNESS_WITHIN: Millis = Millis(30_000);
/// A server has sent an `up` this long after its first series, on the evidence's coarse clock.
const FIRST_UP_WITHIN: Millis = Millis(20_000);
/// A doubt is renewed only this often, because each change takes a lock.
const DOUBT_RENEWED_EVERY: Millis = Millis(60_000);

/// The replica label values that one group has recently sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ValuesOfGroup {
    pub(super) values: HashMap<ReplicaValue, KnownValue>,
    /// Memory used by the values. It only shrinks at a sweep.
    pub(super) bytes: usize,
    /// The latest doubt of each kind, with its time.
    pub(super) doubts: Vec<(Doubt, Millis)>,
}

impl ValuesOfGroup {
    /// Answers as [`Self::on_request`] does, if that would learn nothing from the request.
    pub fn attribute_if_known(
        &self,
        tallies: &[Tally],
        context: &SenderContext<'_>,
    ) -> Option<Attribution> {
        let mut after = self.clone();
        let found = after.on_request(tallies, context);
        (after == *self).then_some(found)
    }

    /// Learns from the values in a request, and finds its senders.
    pub fn on_request(&mut self, tallies: &[Tally], context: &SenderContext<'_>) -> Attribution {
        let tallies = &Vec::from_iter(tallies.iter().filter(|it| !it.value.is_empty()))[..];
        let client = client_id(context.client);
        tallies.iter().for_each(|tally| self.learn(tally, client, context.now));
        let scraping = Vec::from_iter(
            tallies.iter().map(|it| &it.value).filter(|it| self.values[*it].has_up_from(client)),
        );
        let were_senders = tallies
            .iter()
            .map(|it| &it.value)
            .filter(|it| !self.values[*it].is_new && !self.is_series_label(it));
        let mut disproved = Vec::from_iter(were_senders.cloned());
        self.note_twins(&scraping);
        scraping.iter().for_each(|value| self.review(value, &scraping, context));
        self.review_without_up(tallies, client, context);
        let connection = context.connection.filter(|value| !self.is_series_label(value));
        let (main, certainty) = self.find_main(tallies, client, connection, context);
        let mut senders = vec![main];
        let main = senders[0].value().cloned().unwrap_or_default();
        // Only a name, or a request with both values, proves that they belong together.
        let is_named = context.kind == ClientKind::Named && certainty == Certainty::Certain;
        let server = Some(&main).filter(|main| {
            is_named && self.values.contains_key(*main)
                || tallies.iter().any(|it| it.value == **main)
        });
        for Tally { value, .. } in tallies.iter().filter(|tally| !tally.value.is_within(&main)) {
            match self.is_additional_sender(value, &main, client, context) {
                true => {
                    self.set_server(value, None);
                    senders.push(Sender::Labelled(value.clone()))
                }
                false => self.keep_label(value, (&main, server), client, context),
            }
        }
        for value in senders.iter().filter_map(Sender::value).filter(|_| senders.len() > 1) {
            self.values.entry(value.clone()).and_modify(|it| it.is_relayed = true);
        }
        if certainty == Certainty::Guessed
            && context.kind != ClientKind::Named
            && !tallies.is_empty()
            && self.senders_at(client, context.now).len() > 1
        {
            self.doubt(
                Doubt::Unattributed {
                    client: context.client.clone(),
                    value: tallies[0].value.clone(),
                },
                context.now,
            );
        } else if let Some(other) = self.unlike_sender_at(client, &main) {
            let values = [main.clone(), other.clone()];
            self.doubt(
                Doubt::SharedAddress { client: context.client.clone(), values },
                context.now,
            );
        }
        // One of the client's senders may have turned out to be a target's value.
        let is_own = |it: &(Doubt, Millis)| matches!(&it.0, Doubt::Unattributed { client, .. } if client == context.client);
        if self.doubts.iter().any(is_own) && self.senders_at(client, context.now).len() < 2 {
            self.doubts.retain(|it| !is_own(it));
        }
        let was_misnamed = context.connection.is_some_and(|value| self.is_series_label(value));
        disproved.retain(|it| self.is_series_label(it));
        Attribution { senders, was_misnamed, disproved, certainty }
    }

    /// Returns the doubts that are recent, and name no sender that has gone.
    pub fn open_doubts(&self, now: Millis) -> impl Iterator<Item = &Doubt> {
        let is_open = move |(doubt, at): &&(Doubt, Millis)| match doubt {
            _ if now.since(*at) > CONCURRENT_SPAN => false,
            // Replicas that had to retry their first requests have shown their targets only later.
            Doubt::SharedAddress { values: [one, other], .. } if self.are_twins(one, other) => {
                false
            }
            Doubt::SharedAddress { client, values } => values.iter().all(|value| {
                self.values.get(value).is_some_and(|it| it.is_sent_by(client_id(client), now))
            }),
            Doubt::Kept { .. } | Doubt::Unattributed { .. } => true,
        };
        self.doubts.iter().filter(is_open).map(|it| &it.0)
    }

    fn learn(&mut self, tally: &Tally, client: ClientId, now: Millis) {
        let before = self.values.get(&tally.value).map_or(0, |it| it.bytes(&tally.value));
        let known = self.values.entry(tally.value.clone()).or_insert_with(|| KnownValue::new(now));
        known.on_request(tally, client, now);
        self.bytes = (self.bytes + known.bytes(&tally.value)).saturating_sub(before);
    }

    /// Notes the values that come in one request with a twin: those of relayed or federated replicas.
    fn note_twins(&mut self, scraping: &[&ReplicaValue]) {
        for value in scraping.iter().take(COMPARED_MAX) {
            if !self.values[*value].has_come_with_twin
                && scraping.iter().any(|it| self.are_twins(value, it))
            {
                self.values.entry((*value).clone()).and_modify(|it| it.has_come_with_twin = true);
            }
        }
    }

    /// Decides anew whether a value with `up` names a replica. `scraping` has the request's values
    /// with which its client has sent `up`.
    fn review(
        &mut self,
        value: &ReplicaValue,
        scraping: &[&ReplicaValue],
        context: &SenderContext<'_>,
    ) {
        let is_linked = |other: &ReplicaValue| {
            scraping.contains(&other)
                || context.pooling != Pooling::Declared && context.connection == Some(other)
        };
        if let Some((server, ground)) = self.values[value].server.clone() {
            if self.still_scrapes(&server, value, ground, context) {
                return;
            }
            self.set_server(value, None);
            if ground == Ground::Request
                && context.kind != ClientKind::Named
                && self.outranks(value, &server, context.now)
            {
                self.set_server(&server, Some((value, Ground::Request)));
            }
        }
        if let Some(server) = self.witness(value, context) {
            let ground = if is_linked(server) { Ground::LinkedClients } else { Ground::Clients };
            let server = server.clone();
            if self.still_scrapes(&server, value, ground, context) {
                self.set_server(value, Some((&server, ground)));
                // Before there was a second client, the server's value may have passed for scraped.
                self.set_server(&server, None);
            }
        }
    }

    /// Finds the values of a large exporter that never share a request with their server's. If one of
    /// them came first, it has passed for a sender, and has made its connection look like a balancer's.
    fn review_without_up(
        &mut self,
        tallies: &[&Tally],
        client: ClientId,
        context: &SenderContext<'_>,
    ) {
        let is_of_exporter = |tally: &&Tally| {
            let known = &self.values[&tally.value];
            let is_overdue = context.now.since(known.first_heard_at) >= FIRST_UP_WITHIN;
            known.has_target && !known.has_up() && is_overdue
        };
        // A single value may be that of a server which sends no `up`.
        if (context.kind, context.pooling) != (ClientKind::Prometheus, Pooling::Seen)
            || tallies.len() < 2
            || !tallies.iter().all(is_of_exporter)
        {
            return;
        }
        let senders = self.senders_at(client, context.now).into_iter();
        let scraping = senders.filter(|it| self.values[*it].has_up_from(client));
        let Some(server) = scraping.min_by_key(|it| it.name()).cloned() else { return };
        for Tally { value, .. } in tallies {
            if !self.is_series_label(value) {
                self.set_server(value, Some((&server, Ground::NoUp)));
            }
        }
    }

    /// Returns whether the evidence still shows that `server` scrapes `value`, which has `up`.
    fn still_scrapes(
        &self,
        server: &ReplicaValue,
        value: &ReplicaValue,
        ground: Ground,
        context: &SenderContext<'_>,
    ) -> bool {
        let Some(known) = self.values.get(server) else { return ground != Ground::NoUp };
        let is_named = context.kind == ClientKind::Named;
        match ground {
            Ground::NoUp => false,
            Ground::Request if value.agrees_with(server) => true,
            Ground::Request if self.are_twins(value, server) => is_named,
            Ground::Request => {
                (is_named
                    || !known.has_come_with_twin
                    || self.values[value].has_come_with_twin && known.server.is_some())
                    && !self.outranks(value, server, context.now)
                    && !self.is_scraped_by_clients(server)
            }
            // A balancer with two addresses can make any pair of replicas look shared.
            Ground::Clients if self.twins(value).next().is_some() => false,
            Ground::Clients | Ground::LinkedClients => {
                known.shared_since.is_none()
                    && (context.kind != ClientKind::Agent || !self.are_twins(value, server))
            }
        }
    }

    fn is_scraped_by_clients(&self, value: &ReplicaValue) -> bool {
        matches!(self.values[value].server, Some((_, Ground::Clients | Ground::LinkedClients)))
    }

    /// Returns this client's own value, if several clients send `value`, and each has one of its own.
    fn witness(&self, value: &ReplicaValue, context: &SenderContext<'_>) -> Option<&ReplicaValue> {
        let known = &self.values[value];
        let shared_since = known.shared_since?;
        let own_values = |client| {
            let is_own = move |it: &KnownValue| {
                it.shared_since.is_none() && it.scraping_clients(context.now).eq([client])
            };
            let mut own = Vec::from_iter(self.values.iter().filter(|(_, it)| is_own(it)));
            own.sort_by_cached_key(|(value, it)| {
                (it.server.is_some(), it.first_heard_at, value.name())
            });
            own
        };
        let all = Vec::from_iter(known.scraping_clients(context.now).map(own_values));
        let servers = all
            .iter()
            .map(|it| it.first())
            .collect::<Option<Vec<_>>>()
            .filter(|it| it.len() > 1)?;
        // A new replica is for a moment the only one that some relay has carried.
        let is_in_time =
            servers.iter().any(|(_, it)| it.first_heard_at <= shared_since.after(WITNESS_WITHIN));
        // Behind a balancer, so may be any replica. Agents that scrape are pairs, one at each address.
        let has_twin = |server| servers.iter().any(|it| self.are_twins(server, it.0));
        let are_servers = context.kind != ClientKind::Agent
            || !known.is_old(context.now)
                && all.iter().all(|it| it.len() == 1)
                && servers.iter().all(|it| has_twin(it.0));
        own_values(client_id(context.client))
            .first()
            .filter(|_| is_in_time && are_servers)
            .map(|it| it.0)
    }

    /// Finds the sender of all series that belong to no other.
    fn find_main(
        &self,
        tallies: &[&Tally],
        client: ClientId,
        connection: Option<&ReplicaValue>,
        context: &SenderContext<'_>,
    ) -> (Sender, Certainty) {
        let certain = |value: &ReplicaValue| (Sender::Labelled(value.clone()), Certainty::Certain);
        let guessed = |sender| (sender, Certainty::Guessed);
        let scrapes =
            |it: &&ReplicaValue| self.values.get(*it).is_some_and(|it| it.has_up_from(client));
        let best = self.choose(tallies, client, connection, context);
        if let Some(best) = best.filter(scrapes) {
            // A name stands for one server, so all its values compete as those of a request do.
            let named =
                (context.kind == ClientKind::Named).then(|| self.senders_at(client, context.now));
            let rivals = named
                .into_iter()
                .flatten()
                .filter(|it| scrapes(it) && self.outranks(it, best, context.now));
            let best = rivals.max_by_key(|it| self.rank(it, context.now)).unwrap_or(best);
            return certain(best);
        }
        // A server's next request comes from the same server, whatever new values its exporters have.
        let is_one_server =
            context.kind != ClientKind::Agent && context.pooling == Pooling::NotSeen;
        if let Some(value) = connection.filter(|it| is_one_server && scrapes(it)).or(best) {
            return certain(value);
        }
        let senders = self.senders_at(client, context.now);
        let agreeing = tallies.iter().find_map(|it| {
            self.values[&it.value]
                .server
                .as_ref()
                .map(|it| &it.0)
                .filter(|server| it.value.agrees_with(server))
        });
        match (
            agreeing.or(connection.filter(|_| context.pooling == Pooling::NotSeen)),
            &senders[..],
        ) {
            (Some(value), _) => certain(value),
            // Series without the label may be those of a server that has none.
            (None, [only]) if connection.is_some() || !tallies.is_empty() => certain(only),
            (None, _) => match (connection, senders.is_empty(), tallies.is_empty()) {
                (Some(last), ..) => guessed(Sender::Labelled(last.clone())),
                (None, true, true) => (Sender::ByHead, Certainty::Certain),
                (None, false, true) => (Sender::ByConnection, Certainty::Certain),
                (None, true, false) if context.kind == ClientKind::Named => {
                    (Sender::ByHead, Certainty::Certain)
                }
                (None, true, false) => guessed(Sender::ByHead),
                (None, false, false) => guessed(Sender::ByConnection),
            },
        }
    }

    /// Returns the value in a request that most likely names its sender.
    fn choose<'v>(
        &self,
        tallies: &[&'v Tally],
        client: ClientId,
        connection: Option<&'v ReplicaValue>,
        context: &SenderContext<'_>,
    ) -> Option<&'v ReplicaValue> {
        let candidates = tallies.iter().filter(|it| !self.is_series_label(&it.value));
        // Reversed, so that the first value wins a tie.
        let best = candidates.rev().max_by_key(|Tally { value, series, .. }| {
            let known = &self.values[value];
            let is_contested =
                tallies.len() > 1 && context.kind != ClientKind::Agent && known.has_up_from(client);
            let rank = is_contested.then(|| self.rank(value, context.now));
            (
                known.has_up_from(client),
                rank,
                known.has_up(),
                !known.is_new,
                connection == Some(value),
                *series,
            )
        })?;
        let known = &self.values[&best.value];
        if tallies.len() > 1 && known.is_new && !known.has_up() && connection.is_some() {
            return connection;
        }
        // A sender's labels are on all of its series, so a label on only some belongs to those
        // series.
        let others = tallies.iter().map(|tally| &tally.value).chain(connection);
        Some(
            others.fold(
                &best.value,
                |least, other| if other.is_within(least) { other } else { least },
            ),
        )
    }

    /// Orders the values of one server, with its own last. A decision that has stood for two minutes
    /// comes first, so that new targets change nothing.
    fn rank(&self, value: &ReplicaValue, now: Millis) -> impl Ord + use<> {
        let known = &self.values[value];
        let is_established = |it: &KnownValue| it.is_old(now) && it.server.is_none();
        let standing = match known.is_old(now) {
            true => known.server.is_none().cmp(&known.server.is_some()),
            false => self.twins(value).any(is_established).cmp(&false),
        };
        let has_twin = self.twins(value).next().is_some();
        (
            standing,
            !known.has_come_with_twin,
            has_twin,
            known.shared_since.is_none(),
            known.targets.count(),
            Reverse(value.name()),
        )
    }

    fn outranks(&self, value: &ReplicaValue, other: &ReplicaValue, now: Millis) -> bool {
        self.values.get(other).is_some_and(KnownValue::has_up)
            && !self.are_twins(value, other)
            && self.rank(value, now) > self.rank(other, now)
    }

    fn are_twins(&self, one: &ReplicaValue, other: &ReplicaValue) -> bool {
        let both = self.values.get(one).zip(self.values.get(other));
        one != other && both.is_some_and(|(one, other)| one.targets.is_like(&other.targets))
    }

    fn twins(&self, value: &ReplicaValue) -> impl Iterator<Item = &KnownValue> {
        let own = &self.values[value].targets;
        self.values
            .iter()
            .filter(move |(other, it)| *other != value && own.is_like(&it.targets))
            .map(|it| it.1)
    }

    /// Returns whether `value` identifies another replica, whose series a relay has combined with
    /// `main`'s.
    fn is_additional_sender(
        &self,
        value: &ReplicaValue,
        main: &ReplicaValue,
        client: ClientId,
        context: &SenderContext<'_>,
    ) -> bool {
        let known = &self.values[value];
        let is_relayed = match context.kind {
            ClientKind::Named => false,
            ClientKind::Prometheus => {
                known.has_up_from(client)
                    && self.values.get(main).is_some_and(|it| it.has_come_with_twin)
            }
            // A ruler's results mostly lack `job` or `instance`, and an exporter's series never do.
            ClientKind::Agent if !known.has_target && !known.has_up() => {
                let shows_relay = |it: &KnownValue| it.has_target || it.is_relayed;
                let mut others = [main]
                    .into_iter()
                    .chain(context.connection)
                    .filter_map(|it| self.values.get(it));
                return (known.is_relayed || others.any(shows_relay)) && !value.agrees_with(main);
            }
            ClientKind::Agent => known.has_up(),
        };
        is_relayed && known.server.is_none() && !value.agrees_with(main)
    }

    /// Records that series keep the label `value` in a request of `sender`, which is empty if unknown.
    fn keep_label(
        &mut self,
        value: &ReplicaValue,
        (sender, server): (&ReplicaValue, Option<&ReplicaValue>),
        client: ClientId,
        context: &SenderContext<'_>,
    ) {
        let known = &self.values[value];
        let ground = match (known.has_up(), known.has_up_from(client)) {
            // A replica's own value stays that, although an exporter has it too.
            (true, false) => None,
            (true, true) => Some(Ground::Request),
            (false, _) => Some(Ground::NoUp),
        };
        let was_sender = known.server.is_none() && !known.is_new;
        if known.server.is_none() {
            self.set_server(value, server.zip(ground));
        }
        // Behind a relay, nothing shows whose an exporter's series are.
        let is_doubted = was_sender
            || self.values[value].has_up()
            || context.kind == ClientKind::Agent && context.pooling != Pooling::NotSeen;
        if is_doubted && self.is_due(context.now, |it| matches!(it, Doubt::Kept { .. })) {
            let name = context.labels.kept_name(value, sender).unwrap_or_default().into();
            let has_twin = self.twins(value).next().is_some();
            self.doubt(
                Doubt::Kept { name, value: value.clone(), has_twin, kind: context.kind },
                context.now,
            );
        }
    }

    fn set_server(&mut self, value: &ReplicaValue, server: Option<(&ReplicaValue, Ground)>) {
        self.values
            .get_mut(value)
            .into_iter()
            .for_each(|it| it.server = server.map(|(name, ground)| (name.clone(), ground)));
    }

    /// Returns whether a value is known to belong to the series itself, and so identifies no
    /// sender.
    fn is_series_label(&self, value: &ReplicaValue) -> bool {
        self.values.get(value).is_some_and(|it| it.server.is_some())
    }

    /// Returns the replicas that a client sends, without those that have only preceded them.
    fn senders_at(&self, client: ClientId, now: Millis) -> Vec<&ReplicaValue> {
        let is_sender = |it: &KnownValue| it.server.is_none() && it.is_sent_by(client, now);
        let began =
            self.values.values().filter(|it| is_sender(it)).map(|it| it.first_heard_at).max();
        self.values
            .iter()
            .filter(|(_, it)| is_sender(it) && Some(it.heard_at) >= began)
            .map(|it| it.0)
            .collect()
    }

    /// Returns a sender that has long shared `value`'s address, and has other targets.
    fn unlike_sender_at(&self, client: ClientId, value: &ReplicaValue) -> Option<&ReplicaValue> {
        let known = self.values.get(value).filter(|it| it.has_up_from(client))?;
        self.is_due(known.heard_at, |it| matches!(it, Doubt::SharedAddress { .. })).then_some(())?;
        let is_unlike = |(other, it): &(&ReplicaValue, &KnownValue)| {
            let is_compared =
                it.heard_at.min(known.heard_at).since(it.first_heard_at.max(known.first_heard_at))
                    >= DOUBT_RENEWED_EVERY;
            is_compared
                && *other != value
                && it.server.is_none()
                && it.has_up_from(client)
                && it.is_sent_by(client, known.heard_at)
                && !it.targets.is_like(&known.targets)
        };
        self.values.iter().filter(is_unlike).map(|it| it.0).min_by_key(|it| it.name())
    }

    fn is_due(&self, now: Millis, is_meant: impl Fn(&Doubt) -> bool) -> bool {
        self.doubts.iter().all(|(it, at)| !is_meant(it) || now.since(*at) >= DOUBT_RENEWED_EVERY)
    }

    fn doubt(&mut self, doubt: Doubt, now: Millis) {
        let is_alike = |it: &Doubt| std::mem::discriminant(it) == std::mem::discriminant(&doubt);
        if self.is_due(now, is_alike) {
            self.doubts.retain(|it| !is_alike(&it.0));
            self.doubts.push((doubt, now));
        }
    }
}

/// All connections of a client share one id.
fn client_id(name: &SourceName) -> ClientId {
    let mut hasher = DefaultHasher::new();
    match name {
        SourceName::Connection(address, _) => address.ip().hash(&mut hasher),
        SourceName::Named(_) | SourceName::Address(..) => name.hash(&mut hasher),
    }
    ClientId(hasher.finish())
}
