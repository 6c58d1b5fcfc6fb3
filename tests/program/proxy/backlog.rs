//! Long outages, seen from outside: the senders keep the backlog, and nothing that was acknowledged is lost.
//! `a` is promoted. Both scrape once a second, and push hours of that within moments.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use highlander::cli::Cli;

use crate::proxy::handover::long_ago_ms;
use crate::proxy::storage::*;
use crate::support::*;

const A: usize = 0;
const B: usize = 1;
/// The rounds that both have delivered before anything fails.
const HEALTHY: i64 = 5;
const SERIES: usize = 100;

/// A pair of one tenant.
struct Pair {
    clients: [Client; 2],
    tenant: &'static str,
    start: i64,
}

impl Pair {
    fn start(rig: &Rig, tenant: &'static str) -> Pair {
        let clients = [rig.proxy.connect(), rig.proxy.connect()];
        let mut pair = Pair { clients, tenant, start: long_ago_ms() };
        for round in 0..HEALTHY {
            assert_eq!([A, B].map(|it| pair.push(it, round)), [204; 2]);
        }
        pair
    }

    fn names(&self) -> Vec<String> {
        names(SERIES).iter().map(|it| format!("{}_{it}", self.tenant)).collect()
    }

    fn push(&mut self, replica: usize, round: i64) -> u16 {
        let (name, weight) = [("a", 5), ("b", 1)][replica];
        let message = scrape(&self.names(), self.start + 1000 * round + 300 * replica as i64);
        let tenant = format!("X-Scope-OrgID: {}\r\n", self.tenant);
        self.clients[replica].ask(&request(name, weight, &tenant, &message)).status
    }

    /// Pushes the standby's rounds from the outage on, and returns the first that is refused.
    fn push_until_refused(&mut self) -> i64 {
        (HEALTHY..7_000).find(|round| self.push(B, *round) == 503).expect("there is a bound")
    }

    /// Both send their rounds up to `end` in order, and try again after a refusal.
    fn catch_up(&mut self, mut next: [i64; 2], end: i64) {
        while next != [end; 2] {
            let before = next;
            until("one of them gets on", || {
                for replica in [A, B] {
                    while next[replica] < end && self.push(replica, next[replica]) == 204 {
                        next[replica] += 1;
                        // The responses to `a` may be delayed, and a real standby does not wait for those.
                        if replica == A {
                            break;
                        }
                    }
                }
                std::thread::sleep(Duration::from_millis(5));
                next != before
            });
        }
    }

    /// Waits for the round before `end`. Each series has each round then, of one replica.
    fn assert_each_round_once(&self, storage: &Storage, end: i64) {
        let rounds = |name: &String| {
            let mut times = storage.times(name);
            times.dedup();
            Vec::from_iter(times.into_iter().map(|time| (time - self.start) / 1000))
        };
        let names = self.names();
        for name in [&names[0], &names[SERIES - 1]] {
            until("the last round is stored", || {
                std::thread::sleep(Duration::from_millis(20));
                rounds(name).last() >= Some(&(end - 1))
            });
            assert_eq!(rounds(name), Vec::from_iter(0..end), "{name}");
        }
    }
}

/// Returns a storage that answers the tenant `big` with the status in the cell, unless that is 0.
fn storage() -> (Storage, Arc<AtomicU16>) {
    let status = Arc::new(AtomicU16::new(0));
    let asked = status.clone();
    let storage = Storage::start(move |got| match asked.load(Ordering::SeqCst) {
        status @ 1.. if got.header("X-Scope-OrgID") == "big" => Verdict::refuse(status, "not now"),
        _ => Verdict::take(),
    });
    (storage, status)
}

fn rig(storage: &Storage, change: impl FnOnce(&mut Cli)) -> Rig {
    Rig::with(storage, Way::Direct, Folder::new(), "", |cli| {
        // A busy machine must not lose a source that has a connection.
        (cli.health_expiry, cli.health_expiry_max) = (Some("1s".into()), Some("90s".into()));
        change(cli);
    })
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "is slow unoptimised")]
fn a_standby_is_acknowledged_for_one_window_and_fills_what_the_restarted_promoted_source_has_lost()
{
    for (memory, held) in [("512MiB", 120..=122), ("256KiB", 10..=60)] {
        let (storage, status) = storage();
        let rig = rig(&storage, |cli| cli.hold_memory = Some(memory.into()));
        let mut pair = Pair::start(&rig, "big");
        status.store(503, Ordering::SeqCst);
        assert_eq!(pair.push(A, HEALTHY), 503);
        let refused = pair.push_until_refused();
        assert!(held.contains(&(refused - HEALTHY)), "{memory}: {refused}");
        assert_eq!(rig.count("requests_not_held"), 1);
        status.store(0, Ordering::SeqCst);
        pair.catch_up([300, refused], 320);
        pair.assert_each_round_once(&storage, 320);
    }
}

#[test]
fn what_a_standby_that_leaves_has_filled_the_memory_with_is_stored() {
    let (storage, status) = storage();
    let rig = rig(&storage, |cli| cli.hold_memory = Some("256KiB".into()));
    let mut pair = Pair::start(&rig, "big");
    status.store(503, Ordering::SeqCst);
    assert_eq!(pair.push(A, HEALTHY), 503);
    let refused = pair.push_until_refused();
    pair.clients[B] = rig.proxy.connect();
    status.store(0, Ordering::SeqCst);
    pair.catch_up([refused, refused + 10], refused + 10);
    pair.assert_each_round_once(&storage, refused + 10);
}

#[test]
fn a_tenant_whose_neighbour_fills_the_memory_has_its_gaps_filled() {
    let (storage, status) = storage();
    let rig = rig(&storage, |cli| cli.hold_memory = Some("512KiB".into()));
    let [mut big, mut small] = ["big", "small"].map(|it| Pair::start(&rig, it));
    status.store(503, Ordering::SeqCst);
    assert_eq!(big.push(A, HEALTHY), 503);
    assert!(big.push_until_refused() < 100);
    for round in HEALTHY..20 {
        assert!((10..13).contains(&round) || small.push(A, round) == 204);
        assert_eq!(small.push(B, round), 204);
    }
    small.assert_each_round_once(&storage, 20);
}

#[test]
fn senders_that_repeat_a_429_lose_nothing_however_long_it_lasts() {
    let (storage, status) = storage();
    let rig = rig(&storage, |cli| cli.hold_window = Some("1s".into()));
    let mut pair = Pair::start(&rig, "big");
    assert_eq!([HEALTHY, HEALTHY + 1].map(|round| pair.push(B, round)), [204; 2]);
    status.store(429, Ordering::SeqCst);
    // The standby's rounds are due, and are throttled for several windows.
    for _ in 0..40 {
        std::thread::sleep(Duration::from_millis(100));
        pair.push(A, HEALTHY + 2);
    }
    status.store(0, Ordering::SeqCst);
    pair.catch_up([HEALTHY + 2; 2], 12);
    pair.assert_each_round_once(&storage, 12);
    assert_eq!(rig.status()["losses"], serde_json::json!([]));
}

#[test]
fn at_the_limit_of_series_the_known_ones_are_stored_at_once_and_from_one_replica() {
    let storage = Storage::start(|_| Verdict {
        stores: |point| point.0 != "big_s50",
        ..Verdict::refuse_with(
            429,
            "Retry-After: 6\r\n",
            "the tenant exceeded the active series limit",
        )
    });
    let rig = rig(&storage, |_| {});
    let clients = [rig.proxy.connect(), rig.proxy.connect()];
    let mut pair = Pair { clients, tenant: "big", start: long_ago_ms() };
    for round in 0..20 {
        assert_eq!([A, B].map(|it| pair.push(it, round)), [429, 204], "{round}");
    }
    pair.assert_each_round_once(&storage, 20);
}
