//! The values whose first request could be misread, as they are kept over a restart and told to other nodes.

use serde::{Deserialize, Serialize};

use super::known_value::{Ground, KnownValue};
use super::{ReplicaValues, group_bytes};
use crate::base::time::Millis;
use crate::election::source::GroupName;
use crate::incidents::finding::GroupLabels;
use crate::wire::remote_write::replica_labels::ReplicaValue;

/// An exporter may have any number of values. The next process learns the others in its first round.
const SAVED_PER_GROUP_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
pub struct SavedValue {
    group: GroupLabels,
    value: Vec<String>,
    /// `None` for a replica behind a relay, whose first series may come without `up`.
    server: Option<(Vec<String>, Ground)>,
    /// The value has come with no target's series, as a ruler's does.
    is_of_rules: bool,
    /// This process has not seen the value itself.
    #[serde(skip)]
    pub is_hearsay: bool,
}

impl ReplicaValues {
    /// Returns the values that have long been known as ordinary labels, or as relayed replicas.
    pub fn save(&self, now: Millis) -> Vec<SavedValue> {
        let mut all = Vec::new();
        for (group, known) in &self.groups {
            let has_old_relayed = known.values.values().any(|it| it.is_relayed && it.is_old(now));
            let is_saved = |it: &KnownValue| match &it.server {
                Some((server, _)) => {
                    it.is_old(now) || known.values.get(server).is_some_and(|it| it.is_old(now))
                }
                // A node that relays unread sees a new replica only in a sample of the requests.
                None => it.is_relayed && (it.is_old(now) || it.has_up() && has_old_relayed),
            };
            let mut own = Vec::from_iter(known.values.iter().filter(|it| is_saved(it.1)).map(
                |(value, it)| {
                    let server =
                        it.server.as_ref().map(|(server, ground)| (server.texts(), *ground));
                    SavedValue {
                        group: group.labels(),
                        value: value.texts(),
                        server,
                        is_of_rules: !it.has_target,
                        is_hearsay: !it.is_heard(),
                    }
                },
            ));
            own.sort_by_cached_key(|it| {
                (matches!(it.server, Some((_, Ground::NoUp))), it.value.clone())
            });
            all.extend(own.into_iter().take(SAVED_PER_GROUP_MAX));
        }
        all.sort_by(|one, other| one.group.cmp(&other.group));
        all
    }

    /// Adopts a saved value, unless this process has evidence of its own.
    pub fn adopt(
        &mut self,
        SavedValue { group, value, server, is_of_rules, .. }: SavedValue,
        now: Millis,
    ) {
        self.sweep(now);
        let of_texts =
            |it: Vec<String>| ReplicaValue::new(&Vec::from_iter(it.iter().map(String::as_bytes)));
        let (value, server) =
            (of_texts(value), server.map(|(server, ground)| (of_texts(server), ground)));
        let name = GroupName::of_labels(&group);
        self.bytes += if self.groups.contains_key(&name) { 0 } else { group_bytes(&name) };
        let group = self.groups.entry(name).or_default();
        if !group.values.get(&value).is_some_and(KnownValue::is_heard) {
            let mut known = KnownValue::new(now);
            (known.is_relayed, known.has_target, known.is_inherited) =
                (server.is_none(), !is_of_rules, true);
            known.server = server;
            let bytes = known.bytes(&value);
            if group.values.insert(value, known).is_none() {
                (group.bytes, self.bytes) = (group.bytes + bytes, self.bytes + bytes);
            }
        }
    }
}
