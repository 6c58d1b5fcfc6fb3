//! Sender that behaves like a Prometheus: it scrapes by the clock, keeps samples until they are
//! acknowledged, and sends one request at a time.
//!
//! One blocking thread does both. Scrapes that fall due while it waits for an answer are made up
//! for afterwards, with the timestamps at which they were due.

use std::collections::VecDeque;
use std::io::{ErrorKind, Result};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::clock::DemoClock;
use crate::base::time::UnixMillis;
use crate::http_client::{Connection, Response};
use crate::wire::http::answer::retry_after;
use crate::wire::http::head::Persistence;
use crate::wire::remote_write::{snappy, v1};

/// Longest wait for the proxy to connect, to take a request or to answer. A Prometheus waits for 30
/// s, which is longer than the demo.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on a response, far above any error message of the proxy or the demo's endpoint.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// `instance` of the target that the sender with the highest weight cannot reach.
pub const DISTANT_TARGET: &str = "distant-target";
/// Series of the distant target, besides `up`.
pub const DISTANT_SERIES: usize = 10;

/// Scrapes that are kept while the proxy refuses them: two hours, as in a Prometheus.
const BACKLOG_MAX: usize = 7200;

/// Reason why locking cannot fail.
const NOT_POISONED: &str = "no code that holds the lock panics";

/// Settings that all senders share.
#[derive(Clone, Copy, Debug)]
pub struct SenderPlan {
    pub proxy: SocketAddr,
    pub clock: DemoClock,
    /// All intervals are counted from this moment.
    pub start_ms: i64,
    pub interval_ms: i64,
    /// Number of series that every sender scrapes.
    pub series: usize,
}

/// Counts a sender's samples by outcome, and its retries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SenderTally {
    pub sent: usize,
    pub acknowledged: usize,
    /// Dropped after an answer that a Prometheus does not retry.
    pub failed: usize,
    /// Requests, not samples.
    pub retries: usize,
}

impl SenderTally {
    /// Adds the tally of the same sender after its restart.
    pub fn plus(self, other: SenderTally) -> SenderTally {
        SenderTally {
            sent: self.sent + other.sent,
            acknowledged: self.acknowledged + other.acknowledged,
            failed: self.failed + other.failed,
            retries: self.retries + other.retries,
        }
    }
}

/// Handle to a simulated Prometheus replica that runs on its own thread.
pub struct DemoSender {
    control: Arc<SenderControl>,
    thread: JoinHandle<SenderTally>,
}

impl DemoSender {
    /// Starts with the next scrape of its phase, and nothing older.
    pub fn start(profile: SenderProfile, plan: SenderPlan) -> DemoSender {
        DemoSender::start_from(profile, plan, plan.clock.now_ms())
    }

    /// Starts with the first scrape of its phase since `from_ms`, even if that has passed.
    pub fn start_from(profile: SenderProfile, plan: SenderPlan, from_ms: i64) -> DemoSender {
        let SenderProfile { reaches_distant_target, .. } = profile;
        let state = Mutex::new(SenderState { reaches_distant_target, ..SenderState::default() });
        let control = Arc::new(SenderControl { state, changed: Condvar::new() });
        let mut sender = SenderThread::new(profile, plan, from_ms, Arc::clone(&control));
        DemoSender { control, thread: thread::spawn(move || sender.run()) }
    }

    /// Ends the sender as `kill -9` would: the connection is cut, and samples without an
    /// acknowledgement are gone.
    pub fn kill(self) -> SenderTally {
        self.end(SenderCommand::Kill)
    }

    /// Sets whether this sender can scrape the distant target, starting with its next scrape.
    pub fn set_reaches_distant_target(&self, reaches: bool) {
        self.control.state.lock().expect(NOT_POISONED).reaches_distant_target = reaches;
    }

    /// Stops scraping, and sends the rest until `deadline_ms`.
    pub fn finish(self, deadline_ms: i64) -> SenderTally {
        self.end(SenderCommand::Finish { deadline_ms })
    }

    fn end(self, command: SenderCommand) -> SenderTally {
        self.control.send(command);
        self.thread.join().unwrap_or_default()
    }
}

/// The last command to a sender, and its connection, which a kill cuts.
#[derive(Default)]
struct SenderControl {
    state: Mutex<SenderState>,
    changed: Condvar,
}

/// The part of a demo sender's state that the controlling thread can change.
#[derive(Default)]
struct SenderState {
    command: SenderCommand,
    connection: Option<TcpStream>,
    reaches_distant_target: bool,
}

/// Tells a demo sender to keep running, to send its backlog and stop, or to die at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SenderCommand {
    #[default]
    Run,
    Finish {
        deadline_ms: i64,
    },
    Kill,
}

impl SenderControl {
    fn send(&self, command: SenderCommand) {
        let mut state = self.state.lock().expect(NOT_POISONED);
        state.command = command;
        if let (SenderCommand::Kill, Some(connection)) = (command, state.connection.take()) {
            // An error means that the connection is cut already.
            let _ = connection.shutdown(Shutdown::Both);
        }
        self.changed.notify_all();
    }

    fn command(&self) -> SenderCommand {
        self.state.lock().expect(NOT_POISONED).command
    }

    /// Waits for another command, at most for `timeout`.
    fn wait(&self, command: SenderCommand, timeout: Duration) {
        let state = self.state.lock().expect(NOT_POISONED);
        let waited = self.changed.wait_timeout_while(state, timeout, |it| it.command == command);
        drop(waited.expect(NOT_POISONED));
    }

    /// Registers a connection, so that a kill cuts it. Fails after a kill.
    fn adopt(&self, connection: &TcpStream) -> Result<()> {
        let mut state = self.state.lock().expect(NOT_POISONED);
        if state.command == SenderCommand::Kill {
            return Err(ErrorKind::Interrupted.into());
        }
        state.connection = Some(connection.try_clone()?);
        Ok(())
    }
}

/// A scrape that is not acknowledged yet.
struct Batch {
    body: Vec<u8>,
    samples: usize,
    attempts: usize,
}

/// The thread of a sender.
struct SenderThread {
    profile: SenderProfile,
    plan: SenderPlan,
    control: Arc<SenderControl>,
    connection: Option<Connection>,
    /// Scrapes without an acknowledgement: a write-ahead log in memory.
    backlog: VecDeque<Batch>,
    next_scrape_ms: i64,
    next_attempt_ms: i64,
    tally: SenderTally,
}

impl SenderThread {
    fn new(
        profile: SenderProfile,
        plan: SenderPlan,
        from_ms: i64,
        control: Arc<SenderControl>,
    ) -> SenderThread {
        let next_scrape_ms = next_scrape(&profile, &plan, from_ms);
        SenderThread {
            profile,
            plan,
            control,
            connection: None,
            backlog: VecDeque::new(),
            next_scrape_ms,
            next_attempt_ms: 0,
            tally: SenderTally::default(),
        }
    }

    fn run(&mut self) -> SenderTally {
        loop {
            let command = self.control.command();
            let now_ms = self.plan.clock.now_ms();
            let wake_ms = match command {
                SenderCommand::Run => {
                    self.scrape_until(now_ms);
                    self.next_scrape_ms
                }
                SenderCommand::Finish { deadline_ms }
                    if now_ms < deadline_ms && !self.backlog.is_empty() =>
                {
                    deadline_ms
                }
                SenderCommand::Finish { .. } | SenderCommand::Kill => return self.tally,
            };
            if self.backlog.is_empty() {
                self.control.wait(command, self.plan.clock.until(wake_ms));
            } else if now_ms < self.next_attempt_ms {
                let wake_ms = wake_ms.min(self.next_attempt_ms);
                self.control.wait(command, self.plan.clock.until(wake_ms));
            } else {
                self.attempt();
            }
        }
    }

    /// Adds all scrapes that are due by `now_ms` to the backlog.
    fn scrape_until(&mut self, now_ms: i64) {
        let reaches = self.control.state.lock().expect(NOT_POISONED).reaches_distant_target;
        self.profile.reaches_distant_target = reaches;
        while self.next_scrape_ms <= now_ms {
            self.backlog.truncate(BACKLOG_MAX);
            let body = write_request_body(&self.profile, self.plan.series, self.next_scrape_ms);
            let samples = self.plan.series + 1 + self.profile.distant_series();
            self.backlog.push_back(Batch { body, samples, attempts: 0 });
            self.next_scrape_ms += self.plan.interval_ms;
        }
    }

    /// Sends the oldest batch; the later ones wait behind it.
    fn attempt(&mut self) {
        let Some(mut batch) = self.backlog.pop_front() else { return };
        if batch.attempts == 0 {
            self.tally.sent += batch.samples;
        } else {
            self.tally.retries += 1;
        }
        batch.attempts += 1;
        let answer = self.exchange(&batch);
        if !answer.as_ref().is_ok_and(|it| it.persistence == Persistence::KeepAlive) {
            self.connection = None;
        }
        match judge_answer(answer.ok().as_ref(), batch.attempts) {
            PushOutcome::Acknowledged => self.tally.acknowledged += batch.samples,
            PushOutcome::Failed => self.tally.failed += batch.samples,
            PushOutcome::RetryAfter(wait_ms) => {
                self.next_attempt_ms = self.plan.clock.now_ms() + wait_ms;
                self.backlog.push_front(batch);
            }
        }
    }

    fn exchange(&mut self, batch: &Batch) -> Result<Response> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        let connection = self.connection.insert(connection);
        let head = request_head(&self.profile, self.plan.proxy, batch.body.len(), batch.attempts);
        let request = [head.as_bytes(), &batch.body].concat();
        connection.send(&request, Instant::now() + TIMEOUT, ANSWER_BYTES_MAX)
    }

    fn connect(&self) -> Result<Connection> {
        let connection = Connection::open(&self.plan.proxy.to_string(), TIMEOUT)?;
        self.control.adopt(connection.socket())?;
        Ok(connection)
    }
}

/// The first moment at or after `now_ms` at which a sender scrapes.
fn next_scrape(profile: &SenderProfile, plan: &SenderPlan, now_ms: i64) -> i64 {
    let first_ms = plan.start_ms + profile.phase_ms;
    let late_ms = (now_ms - first_ms).max(0);
    let intervals = (late_ms + plan.interval_ms - 1) / plan.interval_ms;
    first_ms + intervals * plan.interval_ms
}

/// First wait before a batch is sent again, doubled each time, as in Prometheus by default.
const BACKOFF_MIN_MS: i64 = 30;

/// Longest such wait, unless the answer asks for more.
const BACKOFF_MAX_MS: i64 = 5000;

/// The name, weight and scrape timing of one simulated replica in the demo.
#[derive(Clone, Copy, Debug)]
pub struct SenderProfile {
    /// `highlander_source` of the sender.
    pub name: &'static str,
    /// Value of all its samples but `up`.
    pub number: u32,
    /// `highlander_weight` of the sender.
    pub weight: u64,
    /// Delay of its scrapes within each interval: replicas never scrape at the same moment.
    pub phase_ms: i64,
    /// Whether the sender can scrape the one target that the demo makes unreachable for some.
    pub reaches_distant_target: bool,
}

impl SenderProfile {
    /// Returns how many series this sender gets from the distant target: none if it can't reach it.
    fn distant_series(&self) -> usize {
        if self.reaches_distant_target { DISTANT_SERIES } else { 0 }
    }
}

/// The body of one scrape.
fn write_request_body(profile: &SenderProfile, series: usize, timestamp_ms: i64) -> Vec<u8> {
    let sample = v1::Sample { value: f64::from(profile.number), timestamp_ms };
    let mut builder = v1::WriteRequestBuilder::new();
    for number in 0..series {
        let instance = format!("target-{number}");
        let labels = [("__name__", "demo_value"), ("instance", &instance), ("job", "demo")];
        builder.push(&labels, &[sample]);
    }
    let labels = |name| [("__name__", name), ("instance", DISTANT_TARGET), ("job", "demo")];
    let up = f64::from(u8::from(profile.reaches_distant_target));
    builder.push(&labels("up"), &[v1::Sample { value: up, timestamp_ms }]);
    let names: Vec<String> = (0..profile.distant_series()).map(|it| format!("demo_{it}")).collect();
    for name in &names {
        builder.push(&labels(name), &[sample]);
    }
    snappy::encode(&builder.finish()).expect("a scrape is far below 4 GiB")
}

/// The head of a request that is sent for the `attempt`th time.
fn request_head(
    profile: &SenderProfile,
    proxy: SocketAddr,
    body_bytes: usize,
    attempt: usize,
) -> String {
    let SenderProfile { name, weight, .. } = profile;
    let retry = match attempt {
        0 | 1 => String::new(),
        later => format!("Retry-Attempt: {}\r\n", later - 1),
    };
    format!(
        "POST /api/v1/write?highlander_weight={weight}&highlander_source={name} HTTP/1.1\r\n\
        Host: {proxy}\r\n\
        User-Agent: highlander-demo\r\n\
        Content-Length: {body_bytes}\r\n\
        Content-Encoding: snappy\r\n\
        Content-Type: application/x-protobuf\r\n\
        {retry}X-Prometheus-Remote-Write-Version: 0.1.0\r\n\r\n"
    )
}

/// Decides whether to retry a request, as Prometheus would. `None` means that no response came.
fn judge_answer(answer: Option<&Response>, attempts: usize) -> PushOutcome {
    let doublings = u32::try_from(attempts.saturating_sub(1)).unwrap_or(u32::MAX).min(16);
    let backoff_ms = (BACKOFF_MIN_MS << doublings).min(BACKOFF_MAX_MS);
    match answer {
        Some(Response { status: 200..=299, .. }) => PushOutcome::Acknowledged,
        Some(Response { status: 500..=599, head, .. }) => {
            // The proxy names a number of seconds, never a date.
            let asked_ms = retry_after(head, UnixMillis(0)).map_or(0, |it| it.0.cast_signed());
            PushOutcome::RetryAfter(backoff_ms.max(asked_ms))
        }
        Some(_) => PushOutcome::Failed,
        None => PushOutcome::RetryAfter(backoff_ms),
    }
}

#[derive(Debug, PartialEq, Eq)]
enum PushOutcome {
    Acknowledged,
    /// The batch is not worth another attempt.
    Failed,
    /// Earliest time of the next attempt, in milliseconds from now.
    RetryAfter(i64),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http::answer::RequestMethod;

    #[test]
    fn scrapes_keep_their_phase_through_a_restart() {
        let proxy = SocketAddr::from(([127, 0, 0, 1], 9091));
        let clock = DemoClock::start();
        let plan = SenderPlan { proxy, clock, start_ms: 10_000, interval_ms: 1000, series: 2 };
        for (now_ms, next_ms) in
            [(0, 10_400), (10_000, 10_400), (10_400, 10_400), (10_401, 11_400), (26_250, 26_400)]
        {
            assert_eq!(next_scrape(&PROFILE, &plan, now_ms), next_ms, "{now_ms}");
        }
    }

    const PROFILE: SenderProfile = SenderProfile {
        name: "a",
        number: 3,
        weight: 50,
        phase_ms: 400,
        reaches_distant_target: false,
    };

    fn answer(text: &str) -> Option<Response> {
        Response::read(&mut text.as_bytes(), RequestMethod::Other, ANSWER_BYTES_MAX).ok()
    }

    #[test]
    fn a_scrape_carries_the_sender_as_its_value_and_up_0_for_the_distant_target() {
        let body =
            snappy::decode(&write_request_body(&PROFILE, 2, 77), 1 << 20).expect("just encoded");
        let mut seen = Vec::new();
        v1::walk(&body, &mut |series| {
            let names: Vec<_> = series.labels().map(|(name, _)| name.to_vec()).collect();
            assert_eq!(names, [&b"__name__"[..], b"instance", b"job"]);
            seen.extend(series.samples());
        })
        .expect("just encoded");
        assert_eq!(seen, [3.0, 3.0, 0.0].map(|value| v1::Sample { value, timestamp_ms: 77 }));
    }

    #[test]
    fn the_head_is_that_of_a_prometheus_with_a_weight_and_a_name() {
        let proxy = SocketAddr::from(([127, 0, 0, 1], 9091));
        let first = request_head(&PROFILE, proxy, 7, 1);
        assert!(first.starts_with(
            "POST /api/v1/write?highlander_weight=50&highlander_source=a HTTP/1.1\r\n"
        ));
        assert!(first.contains("\r\nContent-Length: 7\r\n") && first.ends_with("\r\n\r\n"));
        assert!(!first.contains("Retry-Attempt"));
        assert!(request_head(&PROFILE, proxy, 7, 3).contains("\r\nRetry-Attempt: 2\r\n"));
    }

    #[test]
    fn a_5xx_and_no_answer_are_tried_again_and_a_4xx_is_not() {
        let cases = [
            ("HTTP/1.1 204 No Content\r\n\r\n", PushOutcome::Acknowledged),
            ("HTTP/1.1 200 OK\r\n\r\n", PushOutcome::Acknowledged),
            ("HTTP/1.1 400 Bad Request\r\n\r\n", PushOutcome::Failed),
            ("HTTP/1.1 429 Too Many Requests\r\n\r\n", PushOutcome::Failed),
            ("HTTP/1.1 503 Service Unavailable\r\n\r\n", PushOutcome::RetryAfter(30)),
            (
                "HTTP/1.1 503 Service Unavailable\r\nRetry-After: 2\r\n\r\n",
                PushOutcome::RetryAfter(2000),
            ),
            ("nonsense\r\n\r\n", PushOutcome::RetryAfter(30)),
        ];
        for (text, outcome) in cases {
            assert_eq!(judge_answer(answer(text).as_ref(), 1), outcome, "{text}");
        }
        assert_eq!(judge_answer(None, 1), PushOutcome::RetryAfter(30));
    }

    #[test]
    fn the_wait_doubles_up_to_its_bound() {
        let waits = (1..12).map(|attempts| judge_answer(None, attempts));
        let expected = [30, 60, 120, 240, 480, 960, 1920, 3840, 5000, 5000, 5000];
        assert!(waits.eq(expected.map(PushOutcome::RetryAfter)));
        assert_eq!(judge_answer(None, usize::MAX), PushOutcome::RetryAfter(5000));
    }
}
