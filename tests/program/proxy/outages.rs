//! A property: whatever a storage answers for a while, it has every valid sample once it is well again,
//! and has got at most three times the requests that a Prometheus would have sent it.
//!
//! A seed makes the storage's troubles. Three storages go through them side by side: one gets a Prometheus'
//! requests directly, one through the proxy, one through its queue. The proxy passes a direct endpoint's
//! 401 and 429 on, so its sender tries these again, as a vmagent does. `SEED=7` runs one seed, and
//! `SEEDS=200` more of them.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use crate::dice::Dice;
use crate::proxy::storage::*;
use crate::support::*;

const SCRAPES: i64 = 20;
const SCRAPE_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(1);
const SERIES: usize = 12;

#[derive(Clone, Copy, Debug)]
enum Trouble {
    None,
    /// Nothing is stored.
    Status(u16),
    /// A third of the series has no receiver, and the rest is stored.
    PartlyDown(u16),
    Throttles {
        retry_after: bool,
    },
    /// Only the token of the newest scrapes is valid.
    TokensExpire,
    Hangs {
        stores: bool,
    },
    Closes {
        stores: bool,
    },
}

#[derive(Clone, Debug)]
struct Plan {
    /// Each trouble lasts until so long after the first request.
    troubles: Vec<(Duration, Trouble)>,
    /// The sender writes its labels as a vmagent does.
    is_unsorted: bool,
    in_flight_max: u64,
}

impl Plan {
    fn of(seed: u64) -> Plan {
        let (mut dice, mut end) = (Dice::new(seed), Duration::ZERO);
        let troubles = (0..dice.between(2, 6)).map(|_| {
            let (status, either) = (dice.one_of(&[500, 502, 503, 504]), dice.chance(50));
            let trouble = dice.one_of(&[
                Trouble::None,
                Trouble::Status(status),
                Trouble::Status(401),
                Trouble::PartlyDown(status),
                Trouble::Throttles { retry_after: either },
                Trouble::TokensExpire,
                Trouble::Hangs { stores: either },
                Trouble::Closes { stores: either },
            ]);
            end += Duration::from_millis(dice.between(100, 2000));
            (end, trouble)
        });
        let troubles = troubles.collect();
        Plan { troubles, is_unsorted: dice.chance(25), in_flight_max: dice.one_of(&[1, 4]) }
    }

    fn storage(&self) -> Storage {
        let (troubles, began) = (self.troubles.clone(), Arc::new(OnceLock::new()));
        Storage::start(move |got| {
            let passed = began.get_or_init(Instant::now).elapsed();
            let trouble = troubles.iter().find(|(end, _)| passed < *end).map(|it| it.1);
            let storing = |stores, verdict| match stores {
                true => Verdict { stores: |_| true, ..verdict },
                false => verdict,
            };
            let is_away = |point: &Point| point.0.ends_with(['1', '4', '7']);
            let token: u32 = got.header("Authorization")["Bearer ".len()..].parse().expect("ours");
            match trouble.unwrap_or(Trouble::None) {
                Trouble::Status(status) => Verdict::refuse(status, "trouble"),
                Trouble::PartlyDown(status) if got.points.iter().any(is_away) => Verdict {
                    stores: |point| !point.0.ends_with(['1', '4', '7']),
                    ..Verdict::refuse(status, "target not available")
                },
                Trouble::Throttles { retry_after: true } => {
                    Verdict::refuse_with(429, "Retry-After: 1\r\n", "")
                }
                Trouble::Throttles { retry_after: false } => Verdict::refuse(429, "slow down"),
                Trouble::TokensExpire if SCRAPE_INTERVAL * (token + 3) < passed => {
                    Verdict::refuse(401, "expired")
                }
                Trouble::Hangs { stores } => {
                    sleep(TIMEOUT * 2);
                    storing(stores, Verdict::close())
                }
                Trouble::Closes { stores } => storing(stores, Verdict::close()),
                Trouble::None | Trouble::PartlyDown(_) | Trouble::TokensExpire => Verdict::take(),
            }
        })
    }

    /// Sends all scrapes with Prometheus' backoff, and a current token at each try.
    fn send(&self, to: SocketAddr, timeout: Duration, is_retried: fn(u16) -> bool) {
        let began = Instant::now();
        for at in 1..=SCRAPES {
            sleep((SCRAPE_INTERVAL * (at as u32 - 1)).saturating_sub(began.elapsed()));
            let one = |name: &String| match self.is_unsorted {
                true => series(&[("job", "a"), ("__name__", name)], at),
                false => series(&[("__name__", name), ("job", "a")], at),
            };
            let message: Vec<u8> = names(SERIES).iter().flat_map(one).collect();
            let mut pause = Duration::from_millis(30);
            loop {
                let token = began.elapsed().as_millis() / SCRAPE_INTERVAL.as_millis();
                let push = request("a", 1, &format!("Authorization: Bearer {token}\r\n"), &message);
                if status_of(to, &push, timeout).is_some_and(|status| !is_retried(status)) {
                    break;
                }
                assert!(
                    began.elapsed() < PATIENCE * 3,
                    "the storage is well, and the sender refused"
                );
                sleep(pause);
                pause = (pause * 2).min(Duration::from_secs(5));
            }
        }
    }

    /// Returns the number of requests that the storage has got from the proxy.
    fn run_through_proxy(&self, way: Way, seed: u64) -> usize {
        let (storage, keys) = (self.storage(), format!(", max_in_flight: {}", self.in_flight_max));
        let rig = Rig::with(&storage, way, Folder::new(), &keys, |cli| {
            cli.remote_timeout = Some(format!("{}ms", TIMEOUT.as_millis()));
        });
        self.send(rig.proxy.address, PATIENCE, |status| {
            status >= 500 || matches!(status, 401 | 429)
        });
        until(&format!("SEED={seed}: the queue is empty"), || {
            sleep(Duration::from_millis(50));
            rig.status()["endpoints"][0]["queue"]["requests"].as_u64().unwrap_or(0) == 0
        });
        let of_series = |name: String| (1..=SCRAPES).map(move |at| (name.clone(), at));
        let all: BTreeSet<Point> = names(SERIES).into_iter().flat_map(of_series).collect();
        // A retry that meets the proxy's own attempt is acknowledged and held, and so is what follows it.
        until(&format!("SEED={seed} {way:?}: all is stored\n{self:?}"), || {
            sleep(Duration::from_millis(50));
            storage.points().len() >= all.len()
        });
        let stored = storage.points();
        let wrong: Vec<_> = all.symmetric_difference(&stored).collect();
        assert!(wrong.is_empty(), "SEED={seed} {way:?}: missing or foreign: {wrong:?}\n{self:?}");
        rig.stop();
        storage.requests()
    }
}

/// Returns `None` if the connection is closed, or the time is up.
fn status_of(to: SocketAddr, request: &[u8], timeout: Duration) -> Option<u16> {
    let mut stream = TcpStream::connect(to).ok()?;
    stream.set_read_timeout(Some(timeout)).and_then(|()| stream.write_all(request)).ok()?;
    let mut line = [0; 12];
    std::io::Read::read_exact(&mut stream, &mut line).ok()?;
    str::from_utf8(&line[9..]).ok()?.parse().ok()
}

fn check(seed: u64) {
    let plan = &Plan::of(seed);
    scope(|scope| {
        let ways = [Way::Direct, Way::Queued];
        let runs = ways.map(|way| (way, scope.spawn(move || plan.run_through_proxy(way, seed))));
        let storage = plan.storage();
        plan.send(storage.endpoint.address, TIMEOUT, |status| status >= 500);
        for (way, run) in runs {
            let (requests, directly) = (run.join().expect("the run passes"), storage.requests());
            assert!(
                requests <= 3 * directly,
                "SEED={seed} {way:?}: {requests} for {directly}\n{plan:?}"
            );
        }
    });
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_storage_that_is_well_again_has_every_sample_and_was_not_flooded() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().expect("a number"));
    let seeds = match number("SEED") {
        Some(seed) => vec![seed],
        None => (0..number("SEEDS").unwrap_or(32)).collect(),
    };
    for some in seeds.chunks(8) {
        scope(|scope| some.iter().for_each(|seed| _ = scope.spawn(|| check(*seed))));
    }
}
