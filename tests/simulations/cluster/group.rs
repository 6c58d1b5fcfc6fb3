//! The groups of a run. They share nodes, network and memory, and each is judged alone.
//!
//! Only the tenant tells them apart: the names of group, sources and series are equal.

use highlander::election::source::GroupName;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Faults of sources and of the storage hit this group.
    Main,
    /// A healthy pair of another tenant, with a healthy storage.
    Neighbour,
}

impl Group {
    pub const ALL: [Group; 2] = [Group::Main, Group::Neighbour];

    pub fn of(name: &GroupName) -> Group {
        if name.tenant.is_empty() { Group::Main } else { Group::Neighbour }
    }

    pub fn name(self) -> GroupName {
        let tenant = match self {
            Group::Main => "",
            Group::Neighbour => "neighbour",
        };
        GroupName { tenant: tenant.as_bytes().into(), group: (*b"g").into() }
    }
}
