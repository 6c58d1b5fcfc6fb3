//! The values of `--group-labels` that one address has sent, and which of them are foreign.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;

use crate::base::limits::{SENDER_BATCH_WAIT_MAX, SENDER_LAG_MAX};
use crate::base::time::Millis;
use crate::sender::group_values::ruler::Ruler;
use crate::sender::target_sample::{Scrape, TargetSample};
use crate::wire::remote_write::group_labels::GroupTally;

/// A client has shown all its targets after this time, at the usual scrape intervals.
pub const TARGETS_SHOWN_AFTER: Millis = Millis(120_000);
/// Evidence expires after this time: more than two of the longest common scrape intervals.
pub const EXPIRY: Millis = Millis(11 * 60_000);

/// An established value ends once its client has sent only other values' `up` for this long, and for
/// two rounds.
const ESTABLISHED_ENDS_AFTER: Millis = Millis(60_000);

/// A client's values are searched for ended ones this often. Behind an ingress it has a thousand.
const ENDED_SEARCHED_EVERY: Millis = Millis(1_000);

pub type Name = Box<[u8]>;

/// Where a request comes from.
#[derive(Debug)]
pub struct Origin<'o> {
    pub tenant: &'o [u8],
    pub address: IpAddr,
    pub source: &'o [u8],
    /// The group of the connection's previous request, if that came from the same sender.
    pub connection: Option<&'o [u8]>,
    /// A hash of the replica labels on the request's `up` series, if it has any.
    pub replica: Option<u64>,
    /// A balancer sends several senders' requests on this connection, and does not name them.
    pub is_pooled: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    pub values: HashMap<Name, Value>,
    /// One of its connections has carried several senders, so connections prove nothing.
    pub is_pooled: bool,
    /// The replica labels of its last `up`, and whether those have ever changed.
    replica: Option<u64>,
    has_several_replicas: bool,
    pub last_group: Name,
    first_heard_at: Option<Millis>,
    pub heard_at: Millis,
    /// The time of its first scrape, and the longest interval that its targets have shown.
    first_scrape: Option<i64>,
    round: Millis,
    last_up_at: Option<Millis>,
    /// The time that has yet to be added to each value's `unused_for`.
    uncounted: Millis,
    /// No value was [counted](Standing::Counted) before this time.
    first_counted: Option<i64>,
    /// Set while it has sent results of rules, and no `up`.
    ruler: Option<Ruler>,
}

/// Whether a value has become a sender's own for good, so that no other can outnumber it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    #[default]
    Open,
    /// It had the most targets when each had been scraped twice, at this time.
    Counted(i64),
    /// It is established at another client, on another node, or in the last process.
    Inherited,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Value {
    pub standing: Standing,
    /// An established group that has some of this value's targets.
    foreign_to: Option<Name>,
    /// For how long the client has been sending `up` series, and none with this value.
    unused_for: Millis,
    first_heard_at: Option<Millis>,
    /// The targets whose `up` has the value.
    targets: TargetSample,
    /// That number in the last process. It counts until the client has shown its targets again.
    pub targets_before: u64,
    /// Another client has this value on targets only, and so many targets with its own.
    weight_against: u64,
    /// Of the values that have come in one request with this one, that with the most targets.
    pub in_request: Option<Name>,
    /// The group of a connection that has brought this value too, or of a replica that has.
    pub on_connection: Option<Name>,
    pub heard_at: Millis,
}

impl Client {
    /// `evidence` returns what other clients have shown about a value's targets: the weight against
    /// the value, and an established group that has them.
    pub fn learn(
        &mut self,
        tallies: &[GroupTally],
        origin: &Origin<'_>,
        evidence: impl Fn(&GroupTally) -> (u64, Option<Name>),
        now: Millis,
    ) {
        self.heard_at = now;
        self.first_heard_at.get_or_insert(now);
        self.is_pooled |= origin.is_pooled;
        if let Some(replica) = origin.replica {
            self.has_several_replicas |=
                self.replica.replace(replica).is_some_and(|it| it != replica);
        }
        let is_young = self.is_young();
        for tally in tallies {
            let value = self.values.entry(tally.value.clone()).or_default();
            value.heard_at = now;
            value.first_heard_at.get_or_insert(now);
            let (weight_against, foreign_to) = evidence(tally);
            if is_young {
                value.weight_against = value.weight_against.max(weight_against);
            }
            value.foreign_to = foreign_to.or(value.foreign_to.take());
        }
        tallies.iter().for_each(|tally| self.on_ups(tally, origin.replica));
        self.count_results(tallies, origin);
        let Some(best) = tallies.iter().map(|it| &*it.value).max_by_key(|it| self.rank(it)) else {
            return;
        };
        for GroupTally { value, .. } in tallies {
            self.link(value, best, |it| &mut it.in_request);
            if let Some(group) = origin.connection.filter(|it| self.targets(it) > 0) {
                self.link(value, group, |it| &mut it.on_connection);
                self.link(group, value, |it| &mut it.on_connection);
            }
            self.adopt_link_of_replica(value);
        }
        for tally in tallies.iter().filter(|it| !it.ups.is_empty()) {
            self.review(&tally.value, tally.ups[0].1);
        }
    }

    fn count_results(&mut self, tallies: &[GroupTally], origin: &Origin<'_>) {
        if self.first_scrape.is_some() || self.groups().next().is_some() {
            self.ruler = None;
        } else if self.ruler.is_some() || tallies.iter().any(|it| it.has_results) {
            // Each count takes the lock, which a ruler with one value needs only at first.
            if self.is_young() || self.values.len() > 1 {
                self.ruler.get_or_insert_default().on_request(tallies, origin.connection);
            }
        }
    }

    /// Returns the group of a ruler whose results have several values.
    pub fn group_of_ruler(&self) -> Option<&[u8]> {
        self.ruler.as_ref()?.group(self.is_pooled)
    }

    /// Links a value to one of the client's groups if another replica has shown its targets there.
    /// Whether two values come together is chance, and replicas that disagree are stored twice.
    fn adopt_link_of_replica(&mut self, value: &[u8]) {
        let group = self.values.get(value).and_then(|it| it.foreign_to.clone());
        if let Some(group) = group.filter(|it| !self.is_shared() && self.targets(it) > 0) {
            self.link(value, &group, |it| &mut it.on_connection);
        }
    }

    /// Counts the targets of a value, and reopens the count if one of them has come too late for it.
    fn on_ups(&mut self, GroupTally { value, ups, .. }: &GroupTally, replica: Option<u64>) {
        let Some((_, first_scrape)) = ups.first() else { return };
        let (now, began) = (self.heard_at, *self.first_scrape.get_or_insert(*first_scrape));
        // A pause of the whole client counts only as one batch.
        let passed = now.since(self.last_up_at.replace(now).unwrap_or(now)).min(SENDER_LAG_MAX);
        self.uncounted = self.uncounted.after(passed);
        if self.uncounted >= ENDED_SEARCHED_EVERY {
            self.end_unused_values(value);
        }
        let Some(known) = self.values.get_mut(value) else { return };
        known.unused_for = Millis(0);
        let mut latest_founder = i64::MIN;
        for &(target, time) in ups {
            let Some(first) = known.targets.add(target, Some(Scrape { replica, time }), now) else {
                continue;
            };
            let interval = Millis(time.abs_diff(first));
            self.round = self.round.max(interval.min(EXPIRY));
            // A target that is first scraped within its interval was there from the start.
            if Millis(first.abs_diff(began)) <= interval.after(SENDER_BATCH_WAIT_MAX) {
                latest_founder = latest_founder.max(first);
            }
        }
        if self.first_counted.is_some_and(|at| at < latest_founder) {
            self.first_counted = Some(latest_founder);
            for known in self.values.values_mut() {
                if matches!(known.standing, Standing::Counted(at) if at < latest_founder) {
                    known.standing = Standing::Open;
                }
            }
        }
    }

    /// Ends the established values that have been unused for too long, but for the one in use now.
    fn end_unused_values(&mut self, used: &[u8]) {
        let passed = std::mem::take(&mut self.uncounted);
        let ends_after = ESTABLISHED_ENDS_AFTER.max(self.round.times(2));
        for (name, known) in &mut self.values {
            known.unused_for = known.unused_for.after(passed);
            if known.standing != Standing::Open && known.unused_for > ends_after && **name != *used
            {
                (known.standing, known.targets, known.targets_before) = Default::default();
            }
        }
    }

    /// Establishes a value whose `up` has come at `time`, or the group that it is foreign to.
    fn review(&mut self, value: &[u8], time: i64) {
        let Some(known) = self.values.get(value) else { return };
        let rivals = Vec::from_iter(
            [&known.in_request, &known.on_connection].into_iter().flatten().cloned(),
        );
        let foreign_to = known.foreign_to.clone().filter(|it| self.counted(it) > 0);
        // A server's discovery may still be running in its first minutes.
        for rival in &rivals {
            let is_dwarfed = self.is_young() && self.counted(value) > 2 * self.counted(rival);
            if is_dwarfed && matches!(self.standing(rival), Standing::Counted(_)) {
                self.set_standing(rival, Standing::Open);
            }
        }
        // If the value is established too, the two clients disagree, and their majority decides.
        if let Some(group) = foreign_to.filter(|it| self.standing(it) == Standing::Open) {
            self.set_standing(&group, Standing::Inherited);
        }
        let is_counted = |it: &Value| {
            !it.targets.is_in_first_round()
                || it
                    .first_heard_at
                    .is_some_and(|at| self.heard_at.since(at) >= TARGETS_SHOWN_AFTER)
        };
        // One queue's first request may already have two scrapes of its only target.
        let has_all_queues =
            self.first_heard_at.is_some_and(|at| self.heard_at.since(at) >= SENDER_BATCH_WAIT_MAX);
        if self.is_foreign(value) {
            self.set_standing(value, Standing::Open);
        } else if self.standing(value) == Standing::Open
            && has_all_queues
            && self.values.values().all(is_counted)
        {
            self.set_standing(value, Standing::Counted(time));
        }
    }

    pub fn standing(&self, value: &[u8]) -> Standing {
        self.values.get(value).map_or(Standing::Open, |it| it.standing)
    }

    fn set_standing(&mut self, value: &[u8], standing: Standing) {
        self.values.get_mut(value).into_iter().for_each(|it| it.standing = standing);
        if let Standing::Counted(at) = standing {
            self.first_counted = Some(self.first_counted.map_or(at, |first| first.min(at)));
        }
    }

    /// Returns the number of a value's targets, whatever other clients say against it.
    pub fn counted(&self, value: &[u8]) -> u64 {
        self.values.get(value).map_or(0, |it| self.count(it))
    }

    /// Notes `other` in a field of `value`, unless that has one with more targets.
    fn link(&mut self, value: &[u8], other: &[u8], field: fn(&mut Value) -> &mut Option<Name>) {
        let Some(known) = self.values.get_mut(value).filter(|_| value != other) else { return };
        let before = field(known).take().filter(|it| self.rank(it) >= self.rank(other));
        let after = before.unwrap_or_else(|| other.into());
        self.values.get_mut(value).into_iter().for_each(|it| *field(it) = Some(after.clone()));
    }

    /// Returns the request's best value that is a sender's own.
    pub fn own_value_among<'t>(&self, tallies: &'t [GroupTally]) -> Option<&'t [u8]> {
        let values = tallies.iter().map(|it| &*it.value);
        values.filter(|it| self.targets_of_own(it).is_some()).max_by_key(|it| self.rank(it))
    }

    /// Returns the number of targets with this value, if it is a sender's own. A series without the
    /// labels proves that its sender has none.
    pub fn targets_of_own(&self, value: &[u8]) -> Option<u64> {
        let targets = self.targets(value);
        let is_unlabelled = value.is_empty() && self.values.contains_key(value);
        (is_unlabelled || targets > 0 && !self.is_foreign(value)).then_some(targets)
    }

    pub fn is_foreign(&self, value: &[u8]) -> bool {
        let Some(known) = self.values.get(value).filter(|_| !value.is_empty()) else {
            return false;
        };
        let is_better = |other: &Name| {
            self.rank(other) > self.rank(value) && (other.is_empty() || self.targets(other) > 0)
        };
        // A tie is more likely a balancer that has not shown itself yet.
        let has_more =
            |other: &Name| !self.is_pooled && self.strength(other) > self.strength(value);
        self.is_outweighed(known)
            || known.in_request.as_ref().is_some_and(is_better)
            || known.on_connection.as_ref().is_some_and(has_more)
    }

    pub fn groups(&self) -> impl Iterator<Item = &[u8]> {
        self.values.keys().map(|it| &**it).filter(|it| self.targets_of_own(it).is_some())
    }

    pub fn only_group(&self) -> Option<&[u8]> {
        let mut own = self.groups();
        own.next().filter(|_| own.next().is_none())
    }

    /// Returns the targets whose `up` it has sent, each with its value. Of many, it knows only some.
    pub fn shown_targets(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.values.iter().flat_map(|(name, it)| it.targets.hashes().map(|hash| (&**name, hash)))
    }

    /// Returns whether its first requests may have gone to this group, before it showed its own.
    pub fn may_have_guessed(&self, group: &[u8]) -> bool {
        let is_alone_with_it = !self.is_shared() && self.values.contains_key(group);
        self.is_young() && (is_alone_with_it || self.is_foreign(group))
    }

    /// Returns whether several senders have this address.
    pub fn is_shared(&self) -> bool {
        self.is_pooled || self.has_several_replicas
    }

    /// Orders values by their strength, and by name on a tie, so that replicas agree.
    fn rank<'v>(&self, value: &'v [u8]) -> (bool, (bool, u64), Reverse<&'v [u8]>) {
        (value.is_empty(), self.strength(value), Reverse(value))
    }

    fn strength(&self, value: &[u8]) -> (bool, u64) {
        (self.standing(value) != Standing::Open, self.targets(value))
    }

    pub fn targets(&self, value: &[u8]) -> u64 {
        let known = self.values.get(value).filter(|it| !self.is_outweighed(it));
        known.map_or(0, |it| self.count(it))
    }

    fn count(&self, value: &Value) -> u64 {
        value.targets.count().max(if self.is_young() { value.targets_before } else { 0 })
    }

    /// One target is no evidence, unless its group is established: it may be just the first that
    /// the other client has shown.
    fn is_outweighed(&self, value: &Value) -> bool {
        let is_against = |group: &Name| self.is_young() || self.standing(group) != Standing::Open;
        value.standing == Standing::Open
            && (value.foreign_to.as_ref().is_some_and(is_against)
                || self.is_young() && value.weight_against > self.count(value).max(1))
    }

    fn is_young(&self) -> bool {
        self.first_heard_at.is_none_or(|it| self.heard_at.since(it) < TARGETS_SHOWN_AFTER)
    }

    /// Forgets what has expired, and returns whether anything is left.
    pub fn expire(&mut self, now: Millis) -> bool {
        self.values.retain(|_, value| {
            value.targets.forget_before(now.since(EXPIRY));
            now.since(value.heard_at) < EXPIRY
        });
        self.ruler.iter_mut().for_each(|it| it.retain(|value| self.values.contains_key(value)));
        now.since(self.heard_at) < EXPIRY
    }

    pub fn entries(&self) -> usize {
        1 + self.values.len()
    }
}
