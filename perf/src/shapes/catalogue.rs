//! The shapes of load. Each differs from a plain pair in one respect.

use crate::fleet::{INTERVAL_MS, KUBERNETES};
use crate::message::Format;
use crate::scrapes::Layout;

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub layout: Layout,
    /// The number of clusters, which only a label tells apart.
    pub groups: usize,
    pub replicas: usize,
    pub identity: Identity,
    pub format: Format,
    pub nodes: usize,
    pub storages: usize,
    pub feature: Option<Feature>,
    /// The time in which the programs learn the series.
    pub warmup_ms: i64,
    pub measured_ms: i64,
}

/// The mark by which a replica is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    Label,
    /// A name and a weight in its URL.
    Name,
    /// Only its address.
    Address,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// TLS and basic auth, from the senders and to the storage.
    Tls,
    /// The storage has `delivery: queued`.
    Queue,
    Relabelling,
    /// Half of the promoted replica's scrapes fail.
    Fills,
    /// Both replicas begin with [`BACKLOG_MS`] of scrapes.
    Backlog,
    /// The last storage is down during the measurement, but for its last [`RECOVERY_MS`].
    StorageDown,
    /// A status page is open.
    Page,
    /// `--merge off`, beside haproxy.
    Unread,
}

pub const BACKLOG_MS: i64 = 20 * INTERVAL_MS;
pub const RECOVERY_MS: i64 = 2 * INTERVAL_MS;

const LARGE: Layout = Layout { pages: &KUBERNETES, ..Layout::DEFAULT };

const PLAIN: Shape = Shape {
    layout: LARGE,
    groups: 1,
    replicas: 2,
    identity: Identity::Label,
    format: Format::V1,
    nodes: 1,
    storages: 1,
    feature: None,
    warmup_ms: 3 * INTERVAL_MS,
    measured_ms: 2 * INTERVAL_MS,
};

/// The warm-up outlasts `--hold-window`, in which a second replica might still come.
const LONE: Shape = Shape { replicas: 1, warmup_ms: 9 * INTERVAL_MS, ..PLAIN };

const FLEET: Shape = Shape {
    layout: Layout {
        series: 300,
        target_series: 100,
        is_bunched: true,
        shards: 1,
        ..Layout::DEFAULT
    },
    groups: 1000,
    warmup_ms: 4 * INTERVAL_MS,
    ..PLAIN
};

impl Shape {
    pub fn has(&self, feature: Feature) -> bool {
        self.feature == Some(feature)
    }

    fn with(self, feature: Feature) -> Shape {
        Shape { feature: Some(feature), ..self }
    }

    /// Returns the small form. It is measured for longer, since it has so few requests.
    fn small(self) -> Shape {
        let layout = Layout { series: 2000, target_series: 200, shards: 1, ..self.layout };
        Shape { layout, measured_ms: self.measured_ms.max(3 * INTERVAL_MS), ..self }
    }
}

pub fn all() -> Vec<(String, Shape)> {
    let of = |layout| Shape { layout, ..PLAIN };
    let (named, v2) =
        (Shape { identity: Identity::Name, ..PLAIN }, Shape { format: Format::V2, ..PLAIN });
    // The batches of a vmagent.
    let zstd = of(Layout { batch_samples: 10_000, deadline_ms: 1_000, ..LARGE });
    let down = Shape { storages: 2, measured_ms: 4 * INTERVAL_MS + RECOVERY_MS, ..PLAIN };
    let pairs = [
        ("plain", PLAIN),
        ("names", named),
        ("v2", v2),
        ("zstd", Shape { format: Format::Zstd, ..zstd }),
        ("tls", PLAIN.with(Feature::Tls)),
        ("queued", PLAIN.with(Feature::Queue)),
        ("storages-2", Shape { storages: 2, ..PLAIN }),
        ("storages-3", Shape { storages: 3, ..PLAIN }),
        ("relabel", PLAIN.with(Feature::Relabelling)),
        ("relabel-v2", v2.with(Feature::Relabelling)),
        ("long-labels", of(Layout { series: 20_000, has_long_labels: true, ..LARGE })),
        ("fills", PLAIN.with(Feature::Fills)),
        ("tiny", of(Layout { series: 10_000, batch_samples: 10, ..LARGE })),
        ("lone", LONE),
        ("lone-unlabelled", Shape { identity: Identity::Address, ..LONE }),
        ("two-nodes", Shape { nodes: 2, ..PLAIN }),
        ("backlog", PLAIN.with(Feature::Backlog)),
        ("storage-down", down.with(Feature::StorageDown)),
    ];
    // Forwarding is so cheap that a smaller pair would only show the cost of being idle.
    let unread = Shape { layout: Layout { series: 500_000, ..LARGE }, ..named };
    let others = [
        ("fleet", FLEET),
        ("fleet-two-nodes", Shape { nodes: 2, ..FLEET }),
        ("fleet-page", FLEET.with(Feature::Page)),
        ("unread", unread.with(Feature::Unread)),
    ];
    let owned = |(name, shape): (&str, Shape)| (name.to_owned(), shape);
    let small = pairs.map(|(name, shape)| (format!("{name}-small"), shape.small()));
    pairs.map(owned).into_iter().chain(small).chain(others.map(owned)).collect()
}
