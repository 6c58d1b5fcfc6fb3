//! The target that the Prometheus servers scrape: many series, in the test's own process.
//!
//! The target answers `/replica/N`, and every value contains N and the number of N's scrapes (see
//! [`crate::series`]). The address is the same for all, so the series of all replicas are the same.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::TcpStream;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use crate::endpoint::answer_each;
use crate::judge::Sample;
use crate::listener::Listener;
use crate::program::LOCAL;
use crate::series::{LOAD, REPLICA_STEP};
use crate::wait::await_that;

/// The target serves until it is dropped.
pub struct Target {
    listener: Listener,
    shared: Arc<Shared>,
}

struct Shared {
    /// Each series up to its value.
    lines: Vec<String>,
    /// Times of each replica's scrapes, in milliseconds since 1970.
    scrapes: Mutex<BTreeMap<u64, Vec<i64>>>,
    /// The replica whose scrapes fail.
    refused: Mutex<Option<u64>>,
}

impl Target {
    /// Serves this number of series on a free port of the loopback.
    pub fn start(series: usize) -> Target {
        // The labels are as long as real ones: a request of 2000 samples is then 187 KB decoded.
        let lines = (0..series)
            .map(|n| {
                let zone = n % 3;
                format!("{LOAD}{{handler=\"/api/v1/part/{n:05}\",zone=\"eu-west-1{zone}\"}} ")
            })
            .collect();
        let shared =
            Arc::new(Shared { lines, scrapes: Mutex::default(), refused: Mutex::default() });
        let serving = Arc::clone(&shared);
        Target { listener: Listener::open(LOCAL, move |stream| serving.serve(stream)), shared }
    }

    pub fn port(&self) -> u16 {
        self.listener.address().port()
    }

    /// Lets the scrapes of this replica fail from now on, or of none. A failed scrape is not counted.
    pub fn refuse(&self, replica: Option<u64>) {
        *self.shared.refused.lock().unwrap_or_else(PoisonError::into_inner) = replica;
    }

    /// The scrapes of all replicas, by time.
    pub fn scrapes(&self) -> Vec<Sample> {
        let scrapes = self.shared.scrapes.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all = Vec::new();
        for (replica, times) in scrapes.iter() {
            let replica = *replica as usize;
            all.extend(times.iter().map(|&time| Sample { time, replica, is_marker: false }));
        }
        all.sort_unstable();
        all
    }

    /// Waits until a replica has scraped this often from now on.
    #[track_caller]
    pub fn await_scrapes(&self, replica: u64, count: usize) {
        let wanted = self.scrapes_ms(replica).len() + count;
        await_that("the replica scrapes", || self.scrapes_ms(replica).len() >= wanted);
    }

    /// Times of this replica's scrapes, in milliseconds since 1970.
    pub fn scrapes_ms(&self, replica: u64) -> Vec<i64> {
        let scrapes = self.shared.scrapes.lock().unwrap_or_else(PoisonError::into_inner);
        scrapes.get(&replica).cloned().unwrap_or_default()
    }
}

impl Shared {
    fn serve(&self, mut stream: TcpStream) -> std::io::Result<()> {
        stream.set_nodelay(true)?;
        answer_each(&mut stream, 0, |got| self.answer(&got.head).into_bytes());
        Ok(())
    }

    /// The answer to a request with this head, e.g. `GET /replica/1?salt=3 HTTP/1.1`.
    fn answer(&self, head: &str) -> String {
        let replica = head
            .strip_prefix("GET /replica/")
            .and_then(|rest| rest.split(['?', ' ']).next())
            .and_then(|number| number.parse::<u64>().ok());
        let Some(replica) = replica else {
            return "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_owned();
        };
        if *self.refused.lock().unwrap_or_else(PoisonError::into_inner) == Some(replica) {
            return "HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n".to_owned();
        }
        let body = self.body(replica * REPLICA_STEP + self.count(replica));
        format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    /// Counts a scrape, and returns the number of scrapes before it.
    fn count(&self, replica: u64) -> u64 {
        let mut scrapes = self.scrapes.lock().unwrap_or_else(PoisonError::into_inner);
        let times = scrapes.entry(replica).or_default();
        times.push(now_ms());
        times.len() as u64 - 1
    }

    fn body(&self, value: u64) -> String {
        let value = value.to_string();
        let mut body = format!("# TYPE {LOAD} gauge\n");
        for line in &self.lines {
            body.push_str(line);
            body.push_str(&value);
            body.push('\n');
        }
        writeln!(body, "# EOF").expect("a string takes everything");
        body
    }
}

/// The wall clock, in milliseconds since 1970: the clock of timestamps.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    since.as_millis() as i64
}
