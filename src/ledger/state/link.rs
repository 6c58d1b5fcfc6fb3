//! Names of series, of held requests and of their samples, by which they refer to each other.

/// Place of an entry in the table. It may be used again once its series is forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SeriesIndex(pub(in crate::ledger) u32);

/// Place of a request among the held ones. It is used again once the request is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestIndex(pub(in crate::ledger) u32);

/// A sample, by its request and its place in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub request: RequestIndex,
    pub place: u32,
}

impl Link {
    pub const NONE: Link = Link { request: RequestIndex(u32::MAX), place: 0 };

    pub fn some(self) -> Option<Link> {
        (self != Link::NONE).then_some(self)
    }
}
