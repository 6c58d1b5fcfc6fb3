//! The pages that targets serve, made from seeds in the shapes of a real Kubernetes.
//!
//! Numbers and lengths of labels, and the order of series, follow those of real pages. `perf/README.md`
//! compares the two. `perf/` uses this file too.

pub const TARGET_SERIES: usize = 500;

/// Each shape has so many different pages.
pub const VARIANTS: usize = APPLICATIONS.len();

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

pub type Labels = Vec<(&'static str, String)>;

/// A page of cAdvisor has so many containers, and one of kube-state-metrics so many pods.
const CONTAINERS: usize = 58;
const PODS: usize = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Short labels, most of them the target's.
    Application,
    /// Long labels that change from series to series, and times of their own.
    Cadvisor,
    KubeState,
    /// Classic histograms.
    ApiServer,
    /// `instance` changes from series to series.
    Rules,
    /// `instance` changes from series to series, each with the times of another server.
    Federation,
}

pub struct PageSeries {
    /// The name, and the labels that are not the target's.
    pub labels: Labels,
    /// The number of the container or instance whose times the series has. `None`: it has the scrape's.
    pub clock: Option<usize>,
}

impl Shape {
    pub const ALL: [Shape; 6] = [
        Shape::Application,
        Shape::Cadvisor,
        Shape::KubeState,
        Shape::ApiServer,
        Shape::Rules,
        Shape::Federation,
    ];

    /// Returns [`TARGET_SERIES`] series, of which the last is `up`.
    pub fn page(self, variant: usize) -> Vec<PageSeries> {
        let made = 0..TARGET_SERIES - 1;
        let labels = match self {
            Shape::Application => application(variant),
            Shape::Cadvisor => made.map(|number| cadvisor(variant, number)).collect(),
            Shape::KubeState => made.map(|number| kube_state(variant, number)).collect(),
            Shape::ApiServer => made.map(|number| api_server(variant, number)).collect(),
            Shape::Rules | Shape::Federation => {
                made.map(|it| of_instance(self, variant, it)).collect()
            }
        };
        let clock = |number: usize| match self {
            Shape::Cadvisor => Some(number % CONTAINERS),
            Shape::Federation => Some(number % PODS),
            _ => None,
        };
        let all = labels.into_iter().take(TARGET_SERIES - 1).enumerate();
        let mut page =
            Vec::from_iter(all.map(|(at, labels)| PageSeries { labels, clock: clock(at) }));
        let mut up = vec![("__name__", "up".to_owned())];
        if matches!(self, Shape::Rules | Shape::Federation) {
            up.push(("instance", "prometheus:9090".into()));
        }
        page.push(PageSeries { labels: up, clock: None });
        page
    }

    /// Returns the labels that service discovery gives a target.
    pub fn target_labels(self, target: usize) -> Labels {
        let (application, hash) = (APPLICATIONS[target % VARIANTS], random(target as u64));
        let address = format!("10.{}.{}.{}", 42 + (target >> 16), target >> 8 & 255, target & 255);
        let job = match self {
            Shape::Application => {
                return vec![
                    ("container", application.into()),
                    ("endpoint", "metrics".into()),
                    ("instance", format!("{address}:9090")),
                    ("job", application.into()),
                    ("namespace", format!("team-{}", hash % 40)),
                    ("pod", pod_name(application, hash)),
                    ("service", application.into()),
                ];
            }
            Shape::Rules | Shape::Federation => {
                return vec![("job", format!("{application}-{target}"))];
            }
            Shape::Cadvisor => "cadvisor",
            Shape::KubeState => "kube-state-metrics",
            Shape::ApiServer => "api-server",
        };
        vec![
            ("endpoint", "https-metrics".into()),
            ("instance", format!("{address}:10250")),
            ("job", job.into()),
            ("node", format!("worker-{target}")),
            ("service", format!("kube-prometheus-stack-{job}")),
        ]
    }

    /// Returns how many series in eight stay at 0, and how many at 1.
    pub fn resting_eighths(self) -> [u64; 2] {
        match self {
            Shape::Cadvisor => [5, 0],
            Shape::KubeState => [3, 3],
            Shape::ApiServer => [1, 2],
            Shape::Application | Shape::Rules | Shape::Federation => [2, 1],
        }
    }
}

/// Single values, families with a label or two, and histograms.
fn application(application: usize) -> Vec<Labels> {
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
    all
}

/// One family after the other, each for all containers. A few are the node's own, and most others a pod's sandbox.
fn cadvisor(variant: usize, number: usize) -> Labels {
    let (family, container) = (number / CONTAINERS, number % CONTAINERS);
    let end = if family % 5 < 3 { "total" } else { "bytes" };
    let mut labels = vec![("__name__", metric_name("container", variant, family, end))];
    if container < 8 {
        labels.push(("id", format!("/system.slice/{}.service", WORDS[container])));
        return labels;
    }
    let (pod, mut id) = (variant * PODS + container / 3, String::from("/kubepods/burstable/pod"));
    id += &uid(pod);
    labels.extend(pod_labels(pod));
    if container % 4 > 0 {
        let name: String = (0..4).map(|part| hex(variant << 16 | container << 2 | part)).collect();
        id = format!("{id}/{name}");
        let application = APPLICATIONS[pod % VARIANTS];
        labels.push(("image", format!("registry.example/{application}:v1.{}", pod % 14)));
        labels.extend((container % 4 == 1).then(|| ("container", application.into())));
        labels.push(("name", name));
    }
    labels.push(("id", id));
    labels.extend((family % 3 == 0).then(|| ("interface", format!("tunl{family}"))));
    labels.extend((family % 4 == 1).then(|| ("device", "/dev/mapper/data".into())));
    labels
}

/// Families with one series for each pod, and some with one for each state of a pod.
fn kube_state(variant: usize, number: usize) -> Labels {
    const STATES: [&str; 5] = ["Pending", "Succeeded", "Failed", "Unknown", "Running"];
    let (block, place) = (number / (PODS * STATES.len()), number % (PODS * STATES.len()));
    let (family, pod, detail) = match block % 2 {
        0 => (number / PODS, place % PODS, ("container", APPLICATIONS[place % PODS % VARIANTS])),
        _ => (block * STATES.len(), place / STATES.len(), ("phase", STATES[place % STATES.len()])),
    };
    let name = format!("kube_pod_{}_{}{family}", WORDS[variant], WORDS[family]);
    let mut labels = vec![("__name__", name), (detail.0, detail.1.into())];
    labels.extend(pod_labels(variant * PODS + pod));
    labels.extend((family % 4 < 3).then(|| ("uid", uid(variant * PODS + pod))));
    labels
}

fn api_server(variant: usize, number: usize) -> Labels {
    let (histogram, place) = (number / (BOUNDS.len() + 2), number % (BOUNDS.len() + 2));
    let (family, dice) = (histogram / 14, random((variant << 20 | histogram) as u64) as usize);
    let end = ["bucket", "sum", "count"][(place + 1).saturating_sub(BOUNDS.len())];
    let mut labels = vec![
        ("__name__", metric_name("apiserver_request", variant, family, end)),
        ("resource", format!("{}{}{histogram}", WORDS[dice % 24], WORDS[dice / 24 % 24])),
        ("verb", ["GET", "LIST", "WATCH", "PUT"][dice >> 20 & 3].into()),
    ];
    labels.extend(BOUNDS.get(place).map(|le| ("le", (*le).into())));
    if dice >> 24 & 1 == 0 {
        labels.push(("group", format!("{}.k8s.io", WORDS[dice / 576 % 24])));
        labels.extend([("scope", "namespace".into()), ("version", "v1".into())]);
    }
    labels
}

/// One family after the other, each for all instances.
fn of_instance(shape: Shape, variant: usize, number: usize) -> Labels {
    let (family, pod) = (number / PODS, variant * PODS + number % PODS);
    let name = match shape {
        Shape::Rules => metric_name("instance:node", variant, family, "sum:rate5m"),
        _ => metric_name("process", variant, family, "total"),
    };
    let instance = format!("10.244.{}.{}:8080", pod % 7, pod);
    [("__name__", name), ("instance", instance)].into_iter().chain(pod_labels(pod)).collect()
}

fn metric_name(prefix: &str, variant: usize, family: usize, end: &str) -> String {
    let dice = random((variant << 20 | family) as u64) as usize;
    format!("{prefix}_{}_{}{family}_{end}", WORDS[dice % 24], WORDS[dice / 24 % 24])
}

fn pod_labels(pod: usize) -> [(&'static str, String); 2] {
    let name = pod_name(APPLICATIONS[pod % VARIANTS], random(pod as u64));
    [("namespace", ["kube-system", "default"][pod / 8 % 2].into()), ("pod", name)]
}

fn pod_name(application: &str, hash: u64) -> String {
    format!("{application}-{:09x}-{:05x}", hash >> 28, hash >> 8 & 0xfffff)
}

fn uid(pod: usize) -> String {
    let text = hex(!pod) + &hex(pod << 32);
    [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]].join("-")
}

fn hex(seed: usize) -> String {
    format!("{:016x}", random(seed as u64))
}

/// SplitMix64.
pub fn random(number: u64) -> u64 {
    let mut state = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    state = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ state >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ state >> 31
}
