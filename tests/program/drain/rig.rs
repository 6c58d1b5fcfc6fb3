//! A queue and its sender.

use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::Receiver;
use highlander::base::limits::TICK_100MS;
use highlander::base::source_key::SourceKey;
use highlander::base::time::{Millis, UnixMillis};
use highlander::config;
use highlander::config::queue::Delivery;
use highlander::queue::format::Salt;
use highlander::queue::io::handle::RunningQueue;
use highlander::queue::io::inbox::{Append, AppendOutcome, AppendTicket, OutcomeSender};
use highlander::queue::io::sender::{
    QueueSenderHandle, SenderHandle, SenderSetup, UnstartedSender,
};
use highlander::queue::io::waker::SenderWaker;
use highlander::runtime::clock::Clock;
use highlander::runtime::driver::{self, DriverChoice, DriverKind};
use highlander::runtime::log::{Format, Level, Log};
use highlander::runtime::metrics::{Counter, Counters};
use highlander::runtime::resolver::ResolvedAddresses;
use highlander::upstream::conn::{ConfigVersion, EndpointId};
use highlander::upstream::endpoint::{AnswerHistory, Endpoint, LastError};
use highlander::upstream::redirect_servers::Redirects;
use highlander::wire::http::rewrite::Route;
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::write_request::WriteRequest;
use highlander::wire::remote_write::{snappy, v1};
use monoio::io::AsyncReadRent as _;

use crate::append::append_of;
use crate::drain::sink::Id;
use crate::support::PATIENCE;

/// How long a stop waits for requests in flight.
const STOP_MAX: Millis = Millis(10_000);

/// Makes a sender check its timeouts, as a core does at each tick.
async fn last_tick(near: SenderHandle, kind: DriverKind) {
    let (mut waker, heard) = UnixStream::pair().expect("a pair of sockets");
    std::thread::spawn(move || {
        while waker.write_all(&[1]).is_ok() {
            std::thread::sleep(TICK_100MS.into());
        }
    });
    heard.set_nonblocking(kind.wants_nonblocking()).expect("it is open");
    let mut heard = monoio::net::UnixStream::from_std(heard).expect("a loop takes it");
    let mut beats = vec![0; 1];
    while let (Ok(1), back) = heard.read(beats).await {
        beats = back;
        near.on_tick_100ms();
    }
}

/// Settings of the only endpoint.
#[derive(Clone)]
pub struct Plan {
    pub url: String,
    /// Further lines of its configuration, and of its queue's.
    pub stanza: &'static str,
    pub queue: &'static str,
    pub driver: DriverChoice,
    pub level: Level,
}

impl Plan {
    pub fn before(sink: SocketAddr) -> Plan {
        Plan {
            url: format!("http://{sink}/own/path"),
            stanza: "",
            queue: "min_backoff: 20ms, max_backoff: 200ms",
            driver: DriverChoice::Auto,
            level: Level::Error,
        }
    }
}

pub struct Rig {
    pub queue: RunningQueue,
    sender: QueueSenderHandle,
    counters: Arc<Counters>,
    pub clock: Clock,
    waiting: Arc<OutcomeSender>,
    heard: Receiver<(u64, AppendOutcome)>,
    /// The sender's loop goes on as long as this stream is open.
    pub looping: UnixStream,
    log: Log,
}

impl Rig {
    pub fn start(dir: &Path, plan: &Plan) -> Rig {
        let (rig, work, end) = Rig::prepare(dir, plan);
        let driver = plan.driver;
        let send = |kind: DriverKind| async move {
            let sender = work.begin(kind, Default::default()).expect("a loop takes it");
            monoio::spawn(last_tick(sender.handle(), kind));
            sender.run().await;
            // The core's loop goes on until the other end closes.
            end.set_nonblocking(kind.wants_nonblocking()).expect("it is open");
            let mut end = monoio::net::UnixStream::from_std(end).expect("a loop takes it");
            let _ = end.read(vec![0; 1]).await;
        };
        std::thread::spawn(move || driver::run(driver, send).expect("the driver is there"));
        rig
    }

    /// Opens the queue without running its sender, and returns the other end of `looping`.
    pub fn prepare(dir: &Path, plan: &Plan) -> (Rig, UnstartedSender, UnixStream) {
        let endpoint = &planned(dir, plan);
        let Delivery::Queued(queue) = &endpoint.delivery else { panic!("it is queued") };
        let log = Log::start(plan.level, Format::Text).expect("a thread");
        let clock = Clock::start();
        let counters: Arc<Counters> = Arc::default();
        let (waker, heard) = SenderWaker::new().expect("a pair of sockets");
        let setting = queue.store_settings(endpoint.out_of_order);
        let running = RunningQueue::start(
            &queue.dir,
            setting,
            Salt(7),
            Arc::new(move || waker.wake_if_wanted()),
        );
        let running = running.expect("the directory is ours");
        let start = SenderSetup {
            endpoint: Arc::new(outside(endpoint, &log)),
            send: queue.send_settings(endpoint.out_of_order),
            sources: Arc::default(),
            losses: Arc::default(),
            decoded_bytes_max: 32 << 20,
            seed: 5,
            clock,
            log: log.clone(),
            counters: counters.clone(),
        };
        let (sender, work) = QueueSenderHandle::new(&running, heard, start).expect("a thread");
        let (looping, end) = UnixStream::pair().expect("a pair of sockets");
        let (waiting, heard) = OutcomeSender::new(Box::new(|| {}));
        let rig = Rig { queue: running, sender, counters, clock, waiting, heard, looping, log };
        (rig, work, end)
    }

    /// Appends requests, at most a thousand at once, and waits until all are stored.
    pub fn append(&self, source: u64, ids: &[Id], body_bytes: usize) {
        self.append_all(ids.iter().map(|id| append(source, *id, body_bytes)));
    }

    pub fn append_all(&self, all: impl Iterator<Item = Append>) {
        let mut waiting = 0;
        for append in all {
            let ticket = AppendTicket { id: 0, outcomes: self.waiting.clone() };
            self.queue.queue.append(append, ticket).expect("there is room");
            waiting += 1;
            if waiting == 100 {
                self.await_stored();
                waiting -= 1;
            }
        }
        (0..waiting).for_each(|_| self.await_stored());
    }

    fn await_stored(&self) {
        let (_, outcome) = self.heard.recv_timeout(PATIENCE).expect("each is told of");
        assert!(
            matches!(outcome, AppendOutcome::Stored(_) | AppendOutcome::AlreadyStored(_)),
            "{outcome:?}"
        );
    }

    /// Changes the endpoint's settings to this plan, as a reload does.
    pub fn change(&self, dir: &Path, plan: &Plan) {
        let log = Log::start(plan.level, Format::Text).expect("a thread");
        let endpoint = outside(&planned(dir, plan), &log);
        self.sender.change(Arc::new(Endpoint { config_version: ConfigVersion(1), ..endpoint }), 0);
    }

    pub fn count(&self, counter: Counter) -> u64 {
        self.counters.value(counter)
    }

    pub fn oldest(&self) -> Option<UnixMillis> {
        self.queue.queue.depth().oldest()
    }

    /// Waits until the queue is empty.
    pub fn await_drained(&self) {
        let start = Instant::now();
        let depth = self.queue.queue.depth();
        while depth.records() > 0 {
            let (left, sent, now) = (depth.records(), self.count(Counter::QueueSent), depth.sent());
            let tried = self.count(Counter::QueueRetried);
            assert!(
                start.elapsed() < PATIENCE,
                "{left} are left, {sent} sent, {tried} tried again, up to {now}; {:?}",
                self.oldest()
            );
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Lets the sender begin no further request.
    pub fn begin_stop(&self) {
        self.sender.begin_stop(self.clock.now().after(STOP_MAX));
    }

    pub fn stop(self) {
        let deadline = self.clock.now().after(STOP_MAX);
        self.sender.stop(deadline).expect("it ends well");
        self.queue.stop();
        self.log.flush();
    }

    /// Stops without waiting for requests that are being sent.
    pub fn stop_at_once(self) {
        self.sender.stop(Millis(0)).expect("it ends well");
        self.queue.stop();
    }
}

/// The endpoint's settings, read from a configuration file.
fn planned(dir: &Path, plan: &Plan) -> config::endpoint::EndpointSetting {
    let text = format!(
        "remote_write:\n- url: {}\n  name: storage\n  delivery: queued\n  {}\n  queue: \
         {{dir: '{}', {}}}\n",
        plan.url,
        plan.stanza,
        dir.join("queue").display(),
        plan.queue
    );
    let read = |path: &Path| std::fs::read_to_string(path);
    crate::config_file::parse(text.as_bytes(), read).expect("the plan is good").swap_remove(0)
}

fn outside(setting: &config::endpoint::EndpointSetting, log: &Log) -> Endpoint {
    Endpoint {
        is_trial: false,
        has_login: false,
        queues_in_outage: false,
        retries_rate_limits: true,
        id: EndpointId(0),
        config_version: ConfigVersion::default(),
        name: setting.name.clone(),
        route: Arc::new(setting.route(&format!("test-{}", std::process::id()))),
        addresses: ResolvedAddresses::start("endpoint", &setting.host, setting.port, log)
            .expect("an address"),
        tls: setting.tls.as_ref().map(|tls| tls.client(&setting.host).expect("good files")),
        remote_timeout: setting.remote_timeout,
        history: AnswerHistory::default(),
        credentials: None,
        loan_rules: None,
        lent_paths: Vec::new(),
        tenant_headers: Default::default(),
        relabelling: Default::default(),
        secret_files: Default::default(),
        way_out: Default::default(),
        redirects: Redirects::default(),
        last_error: LastError::default(),
    }
}

/// A request of a source, written for all endpoints, with one sample of a series of its shard.
pub fn append(source: u64, id: Id, body_bytes: usize) -> Append {
    let (shard, number) = id;
    let sample = v1::Sample { value: 1.0, timestamp_ms: number as i64 };
    let mut request = v1::WriteRequestBuilder::new();
    let shard_name = shard.to_string();
    // The bytes are random, so that a compressor finds nothing.
    let mut dice = number;
    let padding: String = (0..body_bytes)
        .map(|_| {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(b'a' + (dice >> 33) as u8 % 26)
        })
        .collect();
    request.push(&[("__name__", "up"), ("shard", &shard_name)], &[sample]);
    if body_bytes > 0 {
        let labels = [("__name__", "more"), ("shard", &shard_name), ("text", &padding)];
        request.push(&labels, &[sample]);
    }
    let body = snappy::encode(&request.finish()).expect("it is short");
    // The process id shows at the sink whether the source or the queue has repeated a request.
    let life = std::process::id();
    let push = written(&format!("X-Id: {shard}/{number}\r\nX-Life: {life}\r\n"), &body);
    append_of(push, SourceKey(source), UnixMillis(now_ms()), None)
}

/// A request as it is written for all endpoints.
pub fn written(lines: &str, body: &[u8]) -> WriteRequest {
    let common = String::from_utf8(Route::common().host).expect("text");
    let head = format!(
        "POST /api/v1/write HTTP/1.1\r\nHost: {common}\r\nUser-Agent: Prometheus/3.5.0\r\n\
         Content-Encoding: snappy\r\nContent-Type: application/x-protobuf\r\n{lines}\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    WriteRequest::new([head.as_bytes(), body].concat(), head.len(), Protocol::V1)
}

pub fn now_ms() -> i64 {
    Clock::start().unix_now().0
}
