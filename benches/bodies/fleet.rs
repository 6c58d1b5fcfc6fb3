//! Targets as the prometheus-operator labels them, and the requests in which a Prometheus sends them.
//!
//! Everything follows from the number of a series, so each run has the same bodies. `perf/` uses this file too.
//! The shape is that of a Prometheus 3.5 with four shards; `docs/performance.md` compares the two.

/// The most samples that a Prometheus sends in one request.
pub const SAMPLES: usize = 2000;

pub const TARGET_SERIES: usize = 500;

/// Targets of one application have the same metrics.
const APPLICATIONS: [&str; 8] =
    ["checkout", "ingress", "node-exporter", "kubelet", "search", "postgres", "coredns", "billing"];
const WORDS: [&str; 24] = [
    "http",
    "grpc",
    "request",
    "response",
    "duration",
    "size",
    "cache",
    "queue",
    "memory",
    "alloc",
    "storage",
    "wal",
    "compaction",
    "errors",
    "inflight",
    "client",
    "server",
    "read",
    "write",
    "heap",
    "sync",
    "retries",
    "pool",
    "open",
];
const BOUNDS: [&str; 10] = ["0.005", "0.025", "0.1", "0.25", "0.5", "1", "2.5", "10", "60", "+Inf"];

type Labels = Vec<(&'static str, String)>;

pub struct Fleet {
    /// The name and the own labels of each series of each application.
    metrics: Vec<Vec<Labels>>,
    /// The labels that service discovery gives each target.
    targets: Vec<Labels>,
}

/// One Prometheus.
#[derive(Clone, Copy, Debug)]
pub struct Replica {
    pub number: u64,
    pub shards: usize,
    /// It gives each series the label `prometheus_replica`.
    pub is_labelled: bool,
}

/// One request of a round.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub shard: usize,
    /// Each series, with the part of the interval that has passed when it is scraped. Ascending in that.
    pub series: Vec<(usize, f64)>,
}

impl Batch {
    /// Returns the part of the interval after which the batch is full.
    pub fn due(&self) -> f64 {
        self.series.last().map_or(0.0, |(_, phase)| *phase)
    }
}

impl Fleet {
    /// Rounds up to whole targets.
    pub fn new(series: usize) -> Fleet {
        Fleet {
            metrics: (0..APPLICATIONS.len()).map(metrics_of).collect(),
            targets: (0..series.div_ceil(TARGET_SERIES)).map(target_labels).collect(),
        }
    }

    /// Returns the labels of a series, sorted by name.
    pub fn labels(&self, series: usize, replica: Replica) -> Vec<(&str, &str)> {
        let target = series / TARGET_SERIES;
        let metric = &self.metrics[target % APPLICATIONS.len()][series % TARGET_SERIES];
        let own = metric.iter().chain(&self.targets[target]);
        let mut labels: Vec<_> = own.map(|(name, value)| (*name, value.as_str())).collect();
        labels.push(("prometheus", "monitoring/k8s"));
        let name = ["prometheus-k8s-0", "prometheus-k8s-1"][replica.number as usize % 2];
        labels.extend(replica.is_labelled.then_some(("prometheus_replica", name)));
        labels.sort_unstable();
        labels
    }

    /// Returns the requests of one round in their order. Each replica scrapes the targets in an order of its
    /// own, and deals the series out to its shards in turn.
    pub fn batches(&self, replica: Replica) -> Vec<Batch> {
        let phase = |target: usize| {
            (random(target as u64 ^ (replica.number + 1) << 40) >> 11) as f64 / (1_u64 << 53) as f64
        };
        let mut targets: Vec<_> = (0..self.targets.len()).map(|it| (it, phase(it))).collect();
        targets.sort_by(|one, other| one.1.total_cmp(&other.1));
        let empty = |shard| Batch { shard, series: Vec::new() };
        let (mut open, mut full): (Vec<Batch>, _) =
            ((0..replica.shards).map(empty).collect(), Vec::new());
        for (target, phase) in targets {
            for series in target * TARGET_SERIES..(target + 1) * TARGET_SERIES {
                let shard = (series + replica.number as usize) % replica.shards;
                open[shard].series.push((series, phase));
                if open[shard].series.len() == SAMPLES {
                    full.push(std::mem::replace(&mut open[shard], empty(shard)));
                }
            }
        }
        full.extend(open.into_iter().filter(|batch| !batch.series.is_empty()));
        full
    }
}

/// The value of a series at a time: counters that rise, sums of seconds, gauges of bytes, and the many that
/// stay at 0 or 1.
pub fn value(series: usize, time_ms: i64) -> f64 {
    let random = random(series as u64);
    let (start, rate) = ((random >> 40) as f64, (random >> 8 & 0xff) as f64);
    let elapsed_s = (time_ms % 1_000_000_000 / 1000) as f64;
    match random & 7 {
        // Every target is up.
        _ if series % TARGET_SERIES == TARGET_SERIES - 1 => 1.0,
        0 | 1 => 0.0,
        2 => 1.0,
        3 | 4 => start + rate * elapsed_s,
        5 | 6 => (start + rate * elapsed_s) * 0.001_37,
        _ => 4096.0 * (start + rate * elapsed_s % 97.0).floor(),
    }
}

/// Single values, families with a label or two, and histograms; and `up` at the end.
fn metrics_of(application: usize) -> Vec<Labels> {
    let mut all = Vec::new();
    for family in 0.. {
        let dice = random((application << 20 | family) as u64);
        let word = |place: u64| WORDS[(dice >> (8 * place)) as usize % WORDS.len()];
        let prefix = APPLICATIONS[application].replace('-', "_");
        let name = format!("{prefix}_{}_{}_{}{family}", word(1), word(2), word(3));
        let named = |end: &str| ("__name__", format!("{name}_{end}"));
        let path = |number: u64| format!("/api/v1/{}/{}{number}", word(4), word(5 + number % 3));
        match dice % 16 {
            0 => {
                for handler in (0..2).map(|number| ("handler", path(number))) {
                    let bucket =
                        |le: &str| vec![named("bucket"), handler.clone(), ("le", le.into())];
                    all.extend(BOUNDS.map(bucket));
                    all.extend(["sum", "count"].map(|end| vec![named(end), handler.clone()]));
                }
            }
            1 | 2 => all.extend((0..6).map(|number| {
                let code = ("code", ["200", "404", "503"][number as usize % 3].into());
                vec![named("total"), code, ("path", path(number / 3))]
            })),
            3..6 => all.extend((0..4).map(|number| {
                vec![named("bytes"), ("type", format!("{}{number}", word(4 + number)))]
            })),
            _ => all.push(vec![named("total")]),
        }
        if all.len() >= TARGET_SERIES {
            break;
        }
    }
    all.truncate(TARGET_SERIES - 1);
    all.push(vec![("__name__", "up".into())]);
    all
}

fn target_labels(target: usize) -> Labels {
    let (application, hash) = (APPLICATIONS[target % APPLICATIONS.len()], random(target as u64));
    vec![
        ("container", application.into()),
        ("endpoint", "metrics".into()),
        (
            "instance",
            format!("10.{}.{}.{}:9090", 42 + (target >> 16), target >> 8 & 255, target & 255),
        ),
        ("job", application.into()),
        ("namespace", format!("team-{}", hash % 40)),
        ("pod", format!("{application}-{:09x}-{:05x}", hash >> 28, hash >> 8 & 0xfffff)),
        ("service", application.into()),
    ]
}

/// SplitMix64.
fn random(number: u64) -> u64 {
    let mut state = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    state = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ state >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ state >> 31
}
