//! The part of leader election that deals with leases: requesting them, yielding, and losing them.

use crate::base::limits::{CLAIM_TIMEOUT, LEASE, LEASE_OVERDUE};
use crate::base::time::Millis;
use crate::cluster::group_status::{GroupKey, GroupLeader, GroupStatus, Term};
use crate::cluster::leadership::{KnownGroup, Leadership, LeadershipEffect};
use crate::cluster::node::Node;

impl Leadership {
    /// This node has the lease of a group until `until`.
    pub fn on_lease(&mut self, key: GroupKey, until: Millis, now: Millis) {
        // A lease that arrives late must not bring back a group that was offered to another node.
        if let Some(group) = self.groups.get_mut(&key).filter(|group| group.offered_to.is_none()) {
            group.lease_until = until;
            // A lease may last much longer than the time between two renewals.
            let renewed = until.min(now.after(LEASE));
            group.lead_certain_until = Millis(renewed.0.saturating_sub(LEASE_OVERDUE.0));
            self.decide(key, now);
        }
    }

    /// Groups that this node leads or wants to lead, and so needs the leases of, each with its last
    /// known term.
    pub fn leases_wanted(&self, now: Millis) -> Vec<(GroupKey, Term)> {
        let is_wanted = |(key, group): &(&GroupKey, &KnownGroup)| {
            self.is_settled
                && group.offered_to.is_none()
                && (group.is_led_by(self.me) || self.may_claim(**key, group, now))
        };
        let term = |group: &KnownGroup| group.status.as_ref().map_or(Term(0), |it| it.term);
        self.groups.iter().filter(is_wanted).map(|(key, group)| (*key, term(group))).collect()
    }

    /// Gives up claims whose lease requests have long failed, perhaps because replies are lost. The
    /// caller must return the promises that did arrive, or their givers could not promise these
    /// groups to another node.
    pub fn give_up_claims(&mut self, now: Millis) -> Vec<GroupKey> {
        let is_hopeless = |group: &KnownGroup| {
            group.claiming_since.is_some_and(|since| now.since(since) >= LEASE.times(2))
        };
        let hopeless = self.groups.iter_mut().filter(|(_, group)| is_hopeless(group));
        let given_up = hopeless.map(|(key, group)| {
            group.claiming_since = None;
            // Wait until unreturned promises have expired, and another node has had time to ask.
            group.yields_until = now.after(LEASE).after(CLAIM_TIMEOUT);
            *key
        });
        given_up.collect()
    }

    /// Returns the newer status if `asker` knows the group only up to an outdated `term`. The asker
    /// must learn that status before it gets a lease.
    pub fn newer_status(&self, key: GroupKey, asker: Node, term: Term) -> Option<&GroupStatus> {
        let status = self.groups.get(&key)?.status.as_ref()?;
        (status.term > term && status.leader != asker).then_some(status)
    }

    /// Yields to a higher-ranked node that requests the same lease while this node is still trying
    /// to get it. Otherwise simultaneous requests could split the vote. Returns true if this node
    /// must return the promises that it has collected.
    pub fn yields_to(&mut self, key: GroupKey, asker: Node, now: Millis) -> bool {
        let Some(group) = self.groups.get(&key) else { return false };
        let candidates = self.candidates(key);
        let place = |node: Node| candidates.iter().position(|other| *other == node);
        let is_contending = group.status.as_ref().is_none_or(|it| it.leader != self.me)
            && group.vacant_since.is_some()
            && self.may_claim(key, group, now)
            && now >= group.may_take_over_until;
        if !is_contending || place(asker).is_none_or(|asker| place(self.me) <= Some(asker)) {
            return false;
        }
        if let Some(group) = self.groups.get_mut(&key) {
            group.yields_until = now.after(LEASE.times(2));
        }
        true
    }

    /// Continues leading in a new generation after this node was declared dead. Its leases are
    /// still valid, so no other node can have taken these groups.
    pub(super) fn renew_leads(&mut self, before: Node, now: Millis) {
        let me = self.me;
        let led =
            self.groups.values_mut().filter(|it| it.is_led_by(before) && now < it.lease_until);
        for status in led.filter_map(|group| group.status.as_mut()) {
            status.leader = me;
            status.term = status.term.renewed();
            self.effects.push(LeadershipEffect::Broadcast(status.clone()));
        }
    }

    /// Offers a group to another node if this leader has long lacked its lease. Otherwise the
    /// others would wait for as long as this node is alive.
    pub(super) fn decide_unleased(&mut self, key: GroupKey, now: Millis) {
        let Some(group) = self.groups.get_mut(&key) else { return };
        let since = *group.unleased_since.get_or_insert(now);
        let unleased_for = now.since(since);
        if unleased_for >= CLAIM_TIMEOUT.times(3) {
            // The other node seems unable to get the lease too, so this node retries.
            (group.offered_to, group.unleased_since) = (None, Some(now));
        }
        match group.unleased_since == Some(since) && unleased_for >= CLAIM_TIMEOUT {
            true => self.offer_lead(key, now),
            false => self.report_leader(key, GroupLeader::Nobody),
        }
    }
}
