//! Keeps the evidence about all groups' replica labels within a bound. [`of_group`] has the rules.

mod known_value;
pub mod of_group;
pub mod saved;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use crate::base::time::Millis;
use crate::election::source::GroupName;
use crate::sender::attribution::{Attribution, SenderContext};
use crate::sender::doubt::Doubt;
use crate::sender::group_values::EXPIRY;
use crate::wire::remote_write::replica_labels::Tally;
use known_value::KnownValue;
use of_group::ValuesOfGroup;

/// Interval between sweeps for expired values.
const SWEEP_INTERVAL: Millis = Millis(60_000);

/// Memory limit for all values, 8000 of them with many targets. Values without `up` are evicted first.
const BYTES_MAX: usize = 24 << 20;

/// A group with more values is not copied for each request. Its requests take the lock.
const COPIED_VALUES_MAX: usize = 24;

/// The values of replica labels that each group has lately sent.
#[derive(Debug, Default)]
pub struct ReplicaValues {
    groups: HashMap<GroupName, ValuesOfGroup>,
    bytes: usize,
    swept_at: Millis,
}

impl ReplicaValues {
    /// Learns from the values in a request, and finds its senders.
    pub fn on_request(&mut self, tallies: &[Tally], context: &SenderContext<'_>) -> Attribution {
        self.sweep(context.now);
        let ReplicaValues { groups, bytes, .. } = self;
        if tallies.iter().any(|it| !it.value.is_empty()) && !groups.contains_key(context.group) {
            *bytes += group_bytes(context.group);
            groups.insert(context.group.clone(), ValuesOfGroup::default());
        }
        let Some(group) = groups.get_mut(context.group) else {
            return ValuesOfGroup::default().on_request(tallies, context);
        };
        *bytes -= group.bytes;
        let attribution = group.on_request(tallies, context);
        *bytes += group.bytes;
        attribution
    }

    /// Returns a copy of a group's values, unless they are too many.
    pub fn copy_of(&self, group: &GroupName) -> Option<ValuesOfGroup> {
        let Some(values) = self.groups.get(group) else { return Some(ValuesOfGroup::default()) };
        (values.values.len() <= COPIED_VALUES_MAX).then(|| values.clone())
    }

    /// Returns what has lately been in doubt about a group's senders.
    pub fn doubts(&self, group: &GroupName, now: Millis) -> Vec<Doubt> {
        self.groups.get(group).into_iter().flat_map(|it| it.open_doubts(now)).cloned().collect()
    }

    fn sweep(&mut self, now: Millis) {
        if self.bytes <= BYTES_MAX && now.since(self.swept_at) < SWEEP_INTERVAL {
            return;
        }
        self.swept_at = now;
        let is_full = self.bytes > BYTES_MAX;
        self.retain(|known| {
            known.targets.forget_before(now.since(EXPIRY));
            now.since(known.heard_at) < EXPIRY && (known.has_up() || !is_full)
        });
        // Half must be free, or every request would trigger a sweep. The largest tenants' largest groups begin anew.
        if is_full {
            let mut tenants = HashMap::<_, usize>::new();
            let mut sizes = Vec::from_iter(
                self.groups.iter().map(|(name, it)| (group_bytes(name) + it.bytes, name.clone())),
            );
            sizes.iter().for_each(|(bytes, name)| {
                *tenants.entry(name.tenant.clone()).or_default() += bytes
            });
            sizes.sort_by_cached_key(|(bytes, name)| (tenants[&name.tenant], *bytes));
            while self.bytes > BYTES_MAX / 2
                && let Some((bytes, name)) = sizes.pop()
            {
                self.groups.remove(&name);
                self.bytes -= bytes;
            }
        }
    }

    fn retain(&mut self, is_kept: impl Fn(&mut KnownValue) -> bool) {
        self.groups.retain(|_, group| {
            group.values.retain(|_, known| is_kept(known));
            group.values.shrink_to_fit();
            group.bytes = group.values.iter().map(|(value, known)| known.bytes(value)).sum();
            !group.values.is_empty()
        });
        self.bytes = self.groups.iter().map(|(name, group)| group_bytes(name) + group.bytes).sum();
    }
}

fn group_bytes(name: &GroupName) -> usize {
    2 * size_of::<(GroupName, ValuesOfGroup)>() + name.tenant.len() + name.group.len()
}
