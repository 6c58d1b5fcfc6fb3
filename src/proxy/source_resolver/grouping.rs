//! Moves a connection to the group that the labels in its bodies name, `--group-labels`.
//!
//! The node that a sender reaches decides, and a relay token carries the result.

use std::net::IpAddr;

use twox_hash::XxHash3_64;

use super::{ClaimedIdentity, Hop, SourceResolver};
use crate::election::group_values::Origin;
use crate::election::source::SourceName;
use crate::wire::http::forwarded;
use crate::wire::http::head::Head;
use crate::wire::remote_write::group_labels::GroupTally;
use crate::wire::remote_write::replica_labels::Tally;

impl SourceResolver {
    pub fn is_grouped_by_labels(&self) -> bool {
        self.is_grouped_by_labels
    }

    /// Gives a new head the group of the last body, until its own body is read.
    pub(super) fn keep_group_of_labels(&mut self, head: &Head<'_>, claimed: &mut ClaimedIdentity) {
        let before = self
            .identity_from_head
            .as_ref()
            .filter(|it| self.is_grouped_by_labels && it.group.tenant == claimed.group.tenant);
        self.is_grouped_by_labels = !self.identity_config.group_labels.is_empty()
            && claimed.hop == Hop::FromSource
            && claimed.group.group.is_empty();
        let at_same_address = before.filter(|it| it.address.ip() == claimed.address.ip());
        let is_same_client = at_same_address.is_some_and(|it| it.name == claimed.name);
        self.has_group_of_client &= is_same_client;
        self.replica_of_up.take_if(|_| !is_same_client);
        self.is_pooled |= at_same_address.is_some() && !is_same_client
            || self.is_grouped_by_labels
                && !self.is_trusted_proxy
                && forwarded::is_proxied(head.headers);
        if let Some(before) = before.filter(|_| self.is_grouped_by_labels) {
            claimed.group.group = before.group.group.clone();
        }
    }

    /// Returns to the head's group, for a request whose labels are not read.
    pub fn leave_group_of_labels(&mut self) {
        if self.is_grouped_by_labels {
            self.has_group_of_client = false;
            self.move_to(Box::default(), false);
        }
    }

    /// Moves to the group of a request with these values. Returns `None` for a request without series
    /// whose client has no group yet.
    pub async fn find_group(&mut self, tallies: &[GroupTally], replicas: &[Tally]) -> Option<()> {
        let ClaimedIdentity { group, name, address, .. } = self.identity_from_head.as_ref()?;
        let is_same_sender = replicas.is_empty()
            || self
                .replica_of_up
                .as_ref()
                .is_none_or(|last| replicas.iter().any(|it| it.value == *last));
        // Without `up`, another value may be an exporter's own.
        let replica = replicas.iter().find(|it| it.has_up).map(|it| &it.value);
        self.is_pooled |= replica.is_some() && !is_same_sender;
        self.replica_of_up = replica.cloned().or(self.replica_of_up.take());
        let origin = Origin {
            tenant: &group.tenant,
            address: address.ip(),
            source: if let SourceName::Named(name) = name { name } else { b"" },
            connection: (self.has_group_of_client && is_same_sender).then_some(&group.group),
            replica: replica.map(|it| XxHash3_64::oneshot(&it.name())),
            is_pooled: self.is_pooled,
        };
        let (core, now) = (&self.core, self.core.now());
        let values = &core.groups.group_values;
        let found = match values.find(tallies, &origin, now) {
            Some(found) => found,
            None => values.learn(&mut *core.lock(&values.all).await, tallies, &origin, now)?,
        };
        if found.is_unattributed {
            core.handle.grouping_error.note(now, || unattributed(origin.address, &tallies[0]));
        }
        let is_correction = origin.connection.is_some() && !self.is_pooled;
        self.has_group_of_client = true;
        self.move_to(found.group, is_correction);
        Some(())
    }

    /// `is_correction` means that the sender is that of the last request, whose group was a guess.
    fn move_to(&mut self, group: Box<[u8]>, is_correction: bool) {
        if let Some(identity) =
            self.identity_from_head.as_mut().filter(|it| it.group.group != group)
        {
            identity.group.group = group;
            let moved = identity.clone();
            (self.replica, self.sender_value) = (None, None);
            self.claim(moved, is_correction);
        }
    }
}

fn unattributed(address: IpAddr, tally: &GroupTally) -> String {
    format!(
        "several senders share the address {address}, and some requests have only a target's own value '{}' \
         in --group-labels. Their cluster is unknown, so their samples may be stored twice or rejected",
        String::from_utf8_lossy(&tally.value).escape_debug()
    )
}
