//! Indices by which series, held requests and their samples refer to each other.

/// Index of an entry in the series table. May be reused once the series is forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeriesIndex(pub(in crate::ledger) u32);

/// Index of a held request. Reused once the request is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestIndex(pub(in crate::ledger) u32);

/// Identifies a held sample by its request and its index in that request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    pub request: RequestIndex,
    /// The sample's index in its request.
    pub place: u32,
}

impl Link {
    pub const NONE: Link = Link { request: RequestIndex(u32::MAX), place: 0 };

    /// Converts `Link::NONE` to `None`.
    pub fn some(self) -> Option<Link> {
        (self != Link::NONE).then_some(self)
    }
}
