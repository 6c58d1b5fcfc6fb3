//! Moves a connection to the group that the labels in its bodies name, `--group-labels`.
//!
//! The node that a sender reaches decides, and a relay token carries the result.

use super::{ClaimedIdentity, Hop, SourceResolver};
use crate::election::group_values::Origin;
use crate::election::source::SourceName;
use crate::wire::remote_write::group_labels::GroupTally;

impl SourceResolver {
    pub fn is_grouped_by_labels(&self) -> bool {
        self.is_grouped_by_labels
    }

    /// Gives a new head the group of the last body, until its own body is read.
    pub(super) fn keep_group_of_labels(&mut self, claimed: &mut ClaimedIdentity) {
        let before = self
            .identity_from_head
            .as_ref()
            .filter(|it| self.is_grouped_by_labels && it.group.tenant == claimed.group.tenant);
        self.is_grouped_by_labels = !self.identity_config.group_labels.is_empty()
            && claimed.hop == Hop::FromSource
            && claimed.group.group.is_empty();
        self.has_group_of_client &= before
            .is_some_and(|it| (&it.name, it.address.ip()) == (&claimed.name, claimed.address.ip()));
        if let Some(before) = before.filter(|_| self.is_grouped_by_labels) {
            claimed.group.group = before.group.group.clone();
        }
    }

    /// Returns to the head's group, for a request whose labels are not read.
    pub fn leave_group_of_labels(&mut self) {
        if self.is_grouped_by_labels {
            self.has_group_of_client = false;
            self.move_to(Box::default());
        }
    }

    /// Moves to the group of a request with these values. Returns `None` for a request without series
    /// whose client has no group yet.
    pub async fn find_group(&mut self, tallies: &[GroupTally]) -> Option<()> {
        let ClaimedIdentity { group, name, address, .. } = self.identity_from_head.as_ref()?;
        let origin = Origin {
            tenant: &group.tenant,
            address: address.ip(),
            source: if let SourceName::Named(name) = name { name } else { b"" },
            connection: self.has_group_of_client.then_some(&group.group),
        };
        let group = self.core.lock(&self.core.groups.group_values).await.on_request(
            tallies,
            &origin,
            self.core.now(),
        )?;
        self.has_group_of_client = true;
        self.move_to(group);
        Some(())
    }

    fn move_to(&mut self, group: Box<[u8]>) {
        if let Some(identity) =
            self.identity_from_head.as_mut().filter(|it| it.group.group != group)
        {
            identity.group.group = group;
            let moved = identity.clone();
            (self.replica, self.sender_value) = (None, None);
            self.claim(moved, false);
        }
    }
}
