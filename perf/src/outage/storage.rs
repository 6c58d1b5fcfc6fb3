//! A storage of finite speed that is down for one tenant, and judges each sample as it arrives.
//!
//! It keeps only the newest time of each series. The distance to that tells missing and doubled rounds, for
//! the replicas scrape at different moments. An older sample is not stored, as in a Prometheus.

use std::fmt;
use std::io::{self, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use crate::endpoint::{ACCEPTED, BUFFER_BYTES, read_request_with};
use crate::fault::{During, Fault};
use crate::fleet::{Fleet, Replica};
use crate::reading::Reader;
use crate::replica::{INTERVAL_MS, put_labels};

const UNAVAILABLE: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\n\r\n";

/// The time of a request besides that of its samples: the network, and a write to the storage's WAL.
const LATENCY: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenant(pub usize);

/// Its threads end with the process.
pub struct Storage {
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

/// Counts of samples, where a round is one scrape of one series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rounds {
    stored: u64,
    /// A later sample of the series is stored, so these are lost.
    missing: u64,
    /// These are due, and may still come.
    overdue: u64,
    doubled: u64,
    out_of_order: u64,
    /// The newest sample came once more, which storages ignore.
    repeated: u64,
}

struct Shared {
    reader: Reader,
    samples_per_s: f64,
    is_down: AtomicBool,
    /// The moment at which all samples so far are worked off.
    busy_until: Mutex<Instant>,
    tenants: Vec<Mutex<Series>>,
}

#[derive(Default)]
pub struct Series {
    start_ms: i64,
    /// Zero: the series has no sample yet.
    newest_ms: Vec<i64>,
    rounds: Rounds,
    unreadable: Option<Fault>,
}

impl Tenant {
    /// The outage and the limit of speed are this tenant's.
    pub const FAILING: Tenant = Tenant(0);
    pub const HEALTHY: Tenant = Tenant(1);
}

impl Storage {
    pub fn start(fleet: &Fleet, series: &[usize], samples_per_s: f64) -> Result<Storage, Fault> {
        // A smaller fleet's series are the first ones of a larger.
        let reader = Reader::with_labels(series.iter().copied().max().unwrap_or(0), |number| {
            let (mut labels, replica) =
                (Vec::new(), Replica { number: 0, shards: 1, is_labelled: false });
            put_labels(&mut labels, &fleet.labels(number, replica));
            labels
        });
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).during("storage")?;
        let (address, busy_until) = (listener.local_addr()?, Mutex::new(Instant::now()));
        let (is_down, tenants) =
            (AtomicBool::new(false), series.iter().map(|_| Mutex::default()).collect());
        let shared = Arc::new(Shared { reader, samples_per_s, is_down, busy_until, tenants });
        let serving = shared.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let serving = serving.clone();
                // The proxy may end a connection at any time.
                thread::spawn(move || drop(serving.serve(stream)));
            }
        });
        Ok(Storage { address, shared })
    }

    /// Forgets all samples. Each tenant has so many series from `start_ms` on.
    pub fn reset(&self, series: &[usize], start_ms: i64) {
        for tenant in (0..series.len()).map(Tenant) {
            *self.shared.series(tenant) = Series::new(series[tenant.0], start_ms);
        }
    }

    pub fn set_down(&self, is_down: bool) {
        // Relaxed: a lone flag.
        self.shared.is_down.store(is_down, Ordering::Relaxed);
    }

    /// Returns the time that all series of a tenant have reached.
    pub fn watermark_ms(&self, tenant: Tenant) -> i64 {
        self.shared.series(tenant).newest_ms.iter().copied().min().unwrap_or_default()
    }

    /// Counts as overdue the rounds before `due_ms` that have not come yet.
    pub fn rounds(&self, tenant: Tenant, due_ms: i64) -> Result<Rounds, Fault> {
        let mut series = self.shared.series(tenant);
        series.unreadable.take().map_or_else(|| Ok(series.rounds_until(due_ms)), Err)
    }
}

impl Shared {
    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut requests = BufReader::with_capacity(BUFFER_BYTES, stream.try_clone()?);
        loop {
            let mut tenant = Tenant::FAILING;
            let on_header = |name: &str, value: &str| {
                if name.eq_ignore_ascii_case("x-scope-orgid") {
                    tenant = value.parse().map_or(tenant, Tenant);
                }
            };
            let Some(body) = read_request_with(&mut requests, on_header)? else { return Ok(()) };
            stream.write_all(self.answer(tenant, &body))?;
        }
    }

    fn answer(&self, tenant: Tenant, body: &[u8]) -> &'static [u8] {
        // Relaxed: a lone flag.
        if tenant == Tenant::FAILING && self.is_down.load(Ordering::Relaxed) {
            return UNAVAILABLE;
        }
        let (mut done, mut samples) = (Instant::now(), Vec::new());
        let read = self.reader.read(body, |it| samples.push((it.series, it.time_ms)));
        if tenant == Tenant::FAILING {
            let mut busy_until = self.busy_until.lock().expect("nobody panics with it");
            let work = Duration::from_secs_f64(samples.len() as f64 / self.samples_per_s);
            *busy_until = done.max(*busy_until) + work;
            done = *busy_until;
        }
        {
            let mut series = self.series(tenant);
            samples.into_iter().for_each(|(number, time_ms)| series.add(number, time_ms));
            series.unreadable = series.unreadable.take().or(read.err());
        }
        thread::sleep((done + LATENCY).saturating_duration_since(Instant::now()));
        ACCEPTED
    }

    fn series(&self, tenant: Tenant) -> MutexGuard<'_, Series> {
        self.tenants[tenant.0].lock().expect("nobody panics with it")
    }
}

impl Series {
    pub fn new(count: usize, start_ms: i64) -> Series {
        Series { start_ms, newest_ms: vec![0; count], ..Series::default() }
    }

    pub fn add(&mut self, number: usize, time_ms: i64) {
        let (Some(newest_ms), rounds) = (self.newest_ms.get_mut(number), &mut self.rounds) else {
            self.unreadable = Some(Fault("a series of another tenant has arrived".into()));
            return;
        };
        match time_ms - *newest_ms {
            _ if *newest_ms == 0 => rounds.missing += whole_rounds(time_ms - self.start_ms),
            ..0 => return rounds.out_of_order += 1,
            0 => return rounds.repeated += 1,
            distance if 2 * distance < INTERVAL_MS => rounds.doubled += 1,
            // A change of replica shifts a series by up to half an interval.
            distance => rounds.missing += whole_rounds(distance - INTERVAL_MS / 2 - 1),
        }
        rounds.stored += 1;
        *newest_ms = time_ms;
    }

    pub fn rounds_until(&self, due_ms: i64) -> Rounds {
        let overdue = self.newest_ms.iter().map(|it| whole_rounds(due_ms - self.start_ms.max(*it)));
        Rounds { overdue: overdue.sum(), ..self.rounds }
    }
}

fn whole_rounds(span_ms: i64) -> u64 {
    (span_ms / INTERVAL_MS).try_into().unwrap_or(0)
}

impl Rounds {
    pub fn is_whole(&self) -> bool {
        self.missing + self.overdue + self.doubled + self.out_of_order == 0
    }
}

impl std::ops::AddAssign for Rounds {
    fn add_assign(&mut self, other: Rounds) {
        self.stored += other.stored;
        self.missing += other.missing;
        self.overdue += other.overdue;
        self.doubled += other.doubled;
        self.out_of_order += other.out_of_order;
        self.repeated += other.repeated;
    }
}

impl fmt::Display for Rounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rounds { stored, missing, overdue, doubled, out_of_order, repeated } = self;
        write!(
            f,
            "{stored} stored, {missing} missing, {overdue} overdue, {doubled} doubled, \
             {out_of_order} out of order, {repeated} repeated"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(times_ms: &[i64], due_ms: i64) -> [u64; 5] {
        let start_ms = 1_000_000;
        let mut series = Series { start_ms, newest_ms: vec![0], ..Series::default() };
        times_ms.iter().for_each(|time_ms| series.add(0, start_ms + time_ms));
        let rounds = series.rounds_until(start_ms + due_ms);
        [rounds.missing, rounds.overdue, rounds.doubled, rounds.out_of_order, rounds.repeated]
    }

    #[test]
    fn a_change_of_replica_is_whole_and_each_fault_is_counted_as_what_it_is() {
        assert_eq!(judge(&[14_000, 29_000, 51_500, 59_000], 60_000), [0; 5]);
        assert_eq!(judge(&[0, 22_501], 0), [1, 0, 0, 0, 0]);
        assert_eq!(judge(&[0, 60_000], 0), [3, 0, 0, 0, 0]);
        assert_eq!(judge(&[31_000], 62_000), [2, 2, 0, 0, 0]);
        assert_eq!(judge(&[], 45_000), [0, 3, 0, 0, 0]);
        assert_eq!(judge(&[0, 4_000, 15_000, 15_000, 4_000], 0), [0, 0, 1, 1, 1]);
    }
}
