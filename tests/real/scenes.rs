//! Ordinary trouble of a replica that stays alive, each kind played by a scrape job of its own.
//!
//! Many scenes share one run, because most of a run is waiting. Replicas are numbered 0 and 1, and
//! every scene has a part for both, so it does not matter which one is promoted.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};

use crate::endpoint::answer_each;
use crate::listener::Listener;
use crate::program::LOCAL;
use crate::prometheus::SCRAPE_MS;
use crate::target::now_ms;

/// Every scene is over after so many steps. A step is the shortest scrape interval.
pub const SCENES_STEPS: i64 = 36;

/// Series that each target has: a counter, and the buckets of a histogram.
pub const COUNTER: &str = "hl_requests_total";
pub const BUCKET: &str = "hl_duration_bucket";
pub const BUCKET_BOUNDS: [&str; 3] = ["0.1", "0.5", "+Inf"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scene {
    FastPath,
    /// One scrape in ten fails, for each replica by itself.
    Flaky,
    /// Each replica cannot reach another third of the targets for 20 steps.
    Thirds,
    /// Each replica never reaches one of the targets.
    Unreachable,
    DownForBoth,
    /// Targets come, go and come back, 4 steps apart for the two replicas.
    Churn,
    /// This replica gets a job 15 steps before the other.
    NewJob(usize),
    /// This replica gets a relabelling 18 steps before the other.
    Relabelled(usize),
}

impl Scene {
    /// Returns whether a replica gets or drops targets before the other.
    pub fn changes_targets(self) -> bool {
        matches!(self, Scene::Churn | Scene::NewJob(_))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Job {
    pub name: &'static str,
    pub scene: Scene,
    pub scrape_seconds: i64,
    pub targets: usize,
}

impl Job {
    /// Returns its part of a replica's `scrape_configs`, at this step of the scenes.
    pub fn config(&self, exporter: SocketAddr, replica: usize, step: i64) -> String {
        let Job { name, scene, scrape_seconds, targets } = *self;
        if matches!(scene, Scene::NewJob(first) if step < if first == replica { 2 } else { 17 }) {
            return String::new();
        }
        let mut config = format!("- job_name: {name}\n  scrape_interval: {scrape_seconds}s\n");
        if matches!(scene, Scene::Relabelled(first) if step >= if first == replica { 4 } else { 22 })
        {
            config.push_str("  metric_relabel_configs: [{target_label: team, replacement: a}]\n");
        }
        config.push_str("  static_configs:\n");
        for target in (0..targets).filter(|target| self.is_listed(*target, replica, step)) {
            let labels =
                format!("instance: '{target}', __metrics_path__: /{name}/{target}/{replica}");
            writeln!(config, "  - {{targets: ['{exporter}'], labels: {{{labels}}}}}")
                .expect("text");
        }
        config
    }

    fn is_listed(&self, target: usize, replica: usize, step: i64) -> bool {
        let step = step - if target % 2 == replica { 0 } else { 4 };
        match (self.scene, target / 2) {
            (Scene::Churn, 0) => step < 6,
            (Scene::Churn, 1) => step >= 6,
            (Scene::Churn, 2) => (0..16).contains(&step),
            (Scene::Churn, _) => !(2..20).contains(&step),
            _ => true,
        }
    }

    fn answers(&self, target: usize, replica: usize, step: i64) -> bool {
        match self.scene {
            Scene::Flaky if (0..SCENES_STEPS).contains(&step) => {
                let mut dice = DefaultHasher::new();
                (self.name, target, replica, step).hash(&mut dice);
                !dice.finish().is_multiple_of(10)
            }
            Scene::Thirds => target % 3 != replica || !(4..24).contains(&step),
            Scene::Unreachable => target != replica,
            Scene::DownForBoth => !(6..30).contains(&step),
            _ => true,
        }
    }
}

/// Serves the targets of all jobs at `/JOB/TARGET/REPLICA`, until it is dropped.
pub struct Exporter {
    listener: Listener,
    began_ms: Arc<OnceLock<i64>>,
}

impl Exporter {
    pub fn start(jobs: &[Job]) -> Exporter {
        let began_ms = Arc::<OnceLock<i64>>::default();
        let (jobs, clock) = (jobs.to_vec(), Arc::clone(&began_ms));
        let listener = Listener::open(LOCAL, move |stream| serve(stream, &jobs, &clock));
        Exporter { listener, began_ms }
    }

    pub fn address(&self) -> SocketAddr {
        self.listener.address()
    }

    /// Begins the scenes, and returns the time of their beginning.
    pub fn begin(&self) -> i64 {
        *self.began_ms.get_or_init(now_ms)
    }

    /// The step of the scenes; negative before they begin.
    pub fn step(&self) -> i64 {
        step(&self.began_ms)
    }
}

fn step(began_ms: &OnceLock<i64>) -> i64 {
    began_ms.get().map_or(-1, |began_ms| (now_ms() - began_ms) / SCRAPE_MS)
}

fn serve(stream: TcpStream, jobs: &[Job], began_ms: &OnceLock<i64>) -> io::Result<()> {
    serve_pages(stream, |path| {
        let path: Vec<&str> = path.split('/').collect();
        let job = jobs.iter().find(|job| job.name == path[1]).expect("a known job");
        let [target, replica] = [path[2], path[3]].map(|it| it.parse().expect("a number"));
        job.answers(target, replica, step(began_ms)).then(page)
    })
}

/// Answers each scrape with the page of its path, or with 503 if there is none.
pub fn serve_pages(mut stream: TcpStream, page: impl Fn(&str) -> Option<String>) -> io::Result<()> {
    answer_each(&mut stream, 0, |got| {
        let (status, body) = match page(got.head.split(' ').nth(1).expect("a path")) {
            Some(page) => ("200 OK", page),
            None => ("503 Service Unavailable", String::new()),
        };
        let answer = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        answer.into_bytes()
    });
    Ok(())
}

/// All values are the clock, so a bucket from a later scrape is above the next one from an earlier.
fn page() -> String {
    let now = now_ms();
    let buckets = BUCKET_BOUNDS.map(|bound| format!("{BUCKET}{{le=\"{bound}\"}} {now}\n"));
    format!("{COUNTER} {now}\n{}", buckets.concat())
}
