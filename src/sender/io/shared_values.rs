//! Shares the evidence about `--replica-labels` and `--group-labels` among all cores.
//!
//! Nearly all requests teach nothing new. So a core first tries its request on a copy of the few
//! facts that concern it, which are published through arc-swap. If the copy comes out unchanged, the
//! original would have too, and would have given the same answer. Only a change takes the lock. There
//! is no second rule for the usual case that could drift from the first.
//!
//! Each request would change the times at which its values were last heard. Therefore the evidence
//! has a coarse clock, and a sender takes the lock for that about once in `PERIOD`.

use std::net::IpAddr;

use crate::base::time::Millis;
use crate::election::source::GroupName;
use crate::runtime::copy_on_write::CopyOnWrite;
use crate::runtime::core_lock::CoreLock;
use crate::runtime::snapshots::Snapshots;
use crate::sender::attribution::{Attribution, Sender, SenderContext};
use crate::sender::connection::{BodyValues, Connection};
use crate::sender::destinations::{First, FirstDestinations};
use crate::sender::facts::Values;
use crate::sender::group_values::{Client, ForeignTargets, Found, GroupValues, Origin};
use crate::sender::replica_values::ReplicaValues;
use crate::sender::replica_values::of_group::ValuesOfGroup;
use crate::wire::remote_write::group_labels::GroupTally;
use crate::wire::remote_write::replica_labels::{ReplicaValue, Tally};

/// The evidence measures spans of one to eleven minutes, so this is precise enough.
const PERIOD: Millis = Millis(10_000);

#[derive(Debug, Default)]
pub struct SharedValues {
    pub all: CoreLock<Values>,
    /// Apart from `all`, because a head is identified without waiting for a lock.
    pub destinations: CopyOnWrite<FirstDestinations>,
    replicas: Snapshots<GroupName, ValuesOfGroup>,
    clients: Snapshots<ClientKey, Client>,
    /// By tenant.
    targets: Snapshots<Box<[u8]>, ForeignTargets>,
}

/// A client's tenant, address and source name.
type ClientKey = (Box<[u8]>, IpAddr, Box<[u8]>);

/// The senders of one body.
#[derive(Debug, PartialEq, Eq)]
pub enum Senders {
    /// The body has no series, and its client has no group yet.
    Ungrouped,
    /// The main sender comes first. A body without series has none.
    Found {
        senders: Vec<Sender>,
        /// Senders share the request's address, and nothing shows which group has sent it.
        is_unattributed: bool,
        /// The values that have just turned out to name no sender.
        disproved: Vec<ReplicaValue>,
    },
}

impl SharedValues {
    /// Finds the group and the senders of a body, and tells its connection. Without `all`, which is
    /// the locked [`Self::all`], this returns `None` if there is anything to learn.
    pub fn find(
        &self,
        mut all: Option<&mut Values>,
        connection: &mut Connection,
        BodyValues { replicas, groups }: &BodyValues,
        now: Millis,
    ) -> Option<Senders> {
        let (mut group, mut of_labels) = (connection.claim_of_head()?.group.clone(), None);
        if let Some(tallies) = groups {
            let all = all.as_mut().map(|it| &mut it.groups);
            let found = self.group(all, tallies, &connection.origin(replicas), coarse(now))?;
            let Some(found) = found else { return Some(Senders::Ungrouped) };
            (group.group, of_labels) =
                (found.group, Some((found.certainty, found.is_unattributed)));
        }
        let has_labels = !connection.rules().replica_labels.is_empty();
        let found = match has_labels && !replicas.is_empty() {
            true => {
                let context = connection.context(&group, coarse(now));
                Some(self.attribution(all.map(|it| &mut it.replicas), replicas, &context)?)
            }
            false => None,
        };
        if let Some((certainty, _)) = of_labels {
            connection.on_group(
                group.group,
                certainty,
                (groups.as_deref().unwrap_or_default(), replicas),
            );
        }
        found.iter().for_each(|it| connection.on_senders(it, replicas, now));
        let without_labels = || Vec::from_iter((!has_labels).then_some(Sender::ByHead));
        let (senders, disproved) =
            found.map_or_else(|| (without_labels(), Vec::new()), |it| (it.senders, it.disproved));
        Some(Senders::Found {
            senders,
            disproved,
            is_unattributed: of_labels.is_some_and(|it| it.1),
        })
    }

    /// Takes in the first values of another node, or of the last process.
    pub fn on_destinations(&self, firsts: &[First]) {
        if firsts.iter().any(|it| self.destinations.load().is_news(it)) {
            self.destinations.update(|all| firsts.iter().for_each(|it| all.add(*it)));
        }
    }

    /// Records a sender's value unless another is known. A clock that is behind must not replace that.
    pub fn on_own_destination(&self, first: First) {
        if self.destinations.load().is_vacant(&first) {
            self.destinations.update(|all| {
                if all.is_vacant(&first) {
                    all.add(first);
                }
            });
        }
    }

    fn attribution(
        &self,
        all: Option<&mut ReplicaValues>,
        tallies: &[Tally],
        context: &SenderContext<'_>,
    ) -> Option<Attribution> {
        let Some(all) = all else {
            let copy = self.replicas.get(context.group, context.now)?;
            return copy.value.attribute_if_known(tallies, context);
        };
        let found = all.on_request(tallies, context);
        self.replicas.publish(context.group.clone(), context.now, all.copy_of(context.group));
        Some(found)
    }

    /// The inner `None` means that the client has no group yet.
    fn group(
        &self,
        all: Option<&mut GroupValues>,
        tallies: &[GroupTally],
        origin: &Origin<'_>,
        now: Millis,
    ) -> Option<Option<Found>> {
        let key = key_of(origin);
        let Some(all) = all else {
            let (client, targets) = (self.clients.get(&key, now)?, self.targets.get(&key.0, now)?);
            let copies = (&client.value, &targets.value);
            return GroupValues::find_if_known(copies, tallies, origin, now).map(Some);
        };
        let found = all.on_request(tallies, origin, now);
        let (client, targets) = all.copies_for(origin);
        self.targets.publish(origin.tenant.into(), now, targets);
        self.clients.publish(key, now, client);
        Some(found)
    }
}

fn key_of(origin: &Origin<'_>) -> ClientKey {
    (origin.tenant.into(), origin.address, origin.source.into())
}

fn coarse(now: Millis) -> Millis {
    Millis(now.0 / PERIOD.0 * PERIOD.0)
}

#[cfg(test)]
mod tests {
    use rand::rngs::Xoshiro256PlusPlus as Dice;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::election::source::SourceName;
    use crate::sender::attribution::{ClientKind, Pooling};
    use crate::wire::remote_write::replica_labels::ReplicaLabels;

    const REQUESTS: u64 = 3_000;
    const NAMES: [&str; 4] = ["a", "b", "db1", ""];

    /// Returns the values of a sender's request, each with whether it is on an `up`. `odd` is the
    /// chance of a value that is not the sender's own.
    fn values(dice: &mut Dice, sender: usize, odd: f64) -> Vec<(&'static str, bool)> {
        let chance = |it| if it == sender { 1.0 - odd } else { odd };
        let places = Vec::from_iter((0..NAMES.len()).filter(|it| dice.random_bool(chance(*it))));
        places.into_iter().map(|it| (NAMES[it], dice.random_bool(0.1))).collect()
    }

    /// Plays the seeds with a request each 100 ms, and asserts that a healthy pair needs few locks.
    /// `play` returns its number of locks.
    fn assert_seeds(play: impl Fn(&mut Dice, f64) -> u64) {
        for seed in 0..12 {
            let odd = [0.0, 0.02, 0.3][seed as usize % 3];
            let locks = play(&mut Dice::seed_from_u64(seed), odd);
            assert!(odd > 0.0 || locks < REQUESTS / 10, "seed {seed}: {locks} locks");
        }
    }

    #[test]
    fn senders_are_found_as_under_the_lock_and_mostly_without_it() {
        let (labels, group) = (ReplicaLabels::new(&["replica".into()]), GroupName::default());
        assert_seeds(|dice, odd| {
            let (shared, mut locked) = (SharedValues::default(), ReplicaValues::default());
            let (mut connections, mut locks) = ([None, None], 0);
            for now in (0..REQUESTS).map(|it| Millis(100 * it)) {
                let sender = dice.random_range(0..2);
                let tally = |(name, has_up): (&str, bool)| Tally {
                    value: ReplicaValue::new(&[name.as_bytes()]),
                    series: 5,
                    has_target: true,
                    ups: Vec::from_iter(has_up.then_some(name.len() as u64)),
                };
                let tallies = Vec::from_iter(values(dice, sender, odd).into_iter().map(tally));
                let connection: &Option<ReplicaValue> = &connections[sender];
                let context = SenderContext {
                    labels: &labels,
                    group: &group,
                    client: &SourceName::Named(NAMES[sender].as_bytes().into()),
                    kind: ClientKind::Prometheus,
                    pooling: Pooling::NotSeen,
                    connection: connection.as_ref(),
                    now: coarse(now),
                };
                let found = shared.attribution(None, &tallies, &context).or_else(|| {
                    locks += 1;
                    let all = &mut shared.all.lock_blocking().replicas;
                    shared.attribution(Some(all), &tallies, &context)
                });
                let found = found.expect("the lock was held");
                assert_eq!(found, locked.on_request(&tallies, &context));
                connections[sender] = found.senders[0].value().cloned();
            }
            locks
        });
    }

    #[test]
    fn groups_are_found_as_under_the_lock_and_mostly_without_it() {
        assert_seeds(|dice, odd| {
            let (shared, mut locked) = (SharedValues::default(), GroupValues::default());
            let (mut connections, mut locks) = ([None::<Box<[u8]>>, None], 0);
            for now in (0..REQUESTS).map(|it| Millis(100 * it)) {
                let (sender, target) = (dice.random_range(0..2), dice.random_range(1..4));
                let tally = |(name, has_up): (&str, bool)| GroupTally {
                    value: name.as_bytes().into(),
                    target,
                    ups: Vec::from_iter(has_up.then_some((target, now.0 as i64))),
                    ..GroupTally::default()
                };
                let tallies = Vec::from_iter(values(dice, sender, odd).into_iter().map(tally));
                let origin = Origin {
                    tenant: b"",
                    address: [10, 0, 0, sender as u8].into(),
                    source: b"",
                    connection: connections[sender].as_deref(),
                    replica: None,
                    is_pooled: false,
                };
                let found = shared.group(None, &tallies, &origin, coarse(now)).or_else(|| {
                    locks += 1;
                    let all = &mut shared.all.lock_blocking().groups;
                    shared.group(Some(all), &tallies, &origin, coarse(now))
                });
                let found = found.expect("the lock was held");
                assert_eq!(found, locked.on_request(&tallies, &origin, coarse(now)));
                connections[sender] = found.map(|it| it.group);
            }
            locks
        });
    }
}
