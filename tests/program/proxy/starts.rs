//! A replica that has just started, beside an older one. Both scrape each second.

use std::time::{Duration, Instant};

use highlander::election::group_view::Cause;

use crate::proxy::evidence::{never_lost, rig_with};
use crate::proxy::handover::now_ms;
use crate::proxy::storage::*;
use crate::support::*;

/// A pair with the weights 5 and 1. The timestamps of `a` are even, and those of `b` are odd.
struct Pair {
    rig: Rig,
    clients: [Client; 2],
    /// The name of a series beside `up`.
    metric: &'static str,
    /// The time of the next round.
    next: i64,
}

impl Pair {
    fn new(storage: &Storage, metric: &'static str) -> Pair {
        let rig = rig_with(storage, never_lost);
        let clients = [(); 2].map(|()| rig.proxy.connect());
        Pair { rig, clients, metric, next: now_ms() / 2 * 2 }
    }

    fn round(&mut self) {
        std::thread::sleep(Duration::from_millis((self.next + 1 - now_ms()).max(0) as u64));
        for (place, (name, weight)) in [("a", 5), ("b", 1)].into_iter().enumerate() {
            let one = |metric| {
                let labels = [("__name__", metric), ("instance", "i"), ("job", "j")];
                series(&labels, self.next + place as i64)
            };
            let request = request(name, weight, "", &[one(self.metric), one("up")].concat());
            until("the round is taken", || self.clients[place].ask(&request).status == 204);
        }
        self.next += 1_000;
    }

    /// Plays until the two are known as replicas, and restarts `a` within a second. Returns the time of
    /// its first round after that, and plays some more.
    fn restart_promoted(&mut self) -> i64 {
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(10) {
            self.round();
        }
        self.clients[0] = self.rig.proxy.connect();
        until("the closed connection is seen", || {
            self.rig.status()["groups"][0]["sources"][0]["connected"] == false
        });
        std::thread::sleep(Duration::from_secs(1));
        let back = self.next;
        (0..10).for_each(|_| self.round());
        back
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits 20 s")]
fn no_rule_result_of_a_replica_is_stored_after_a_restart_that_is_too_quick_for_a_failover() {
    let storage = Storage::start(|_| Verdict::take());
    let mut pair = Pair::new(&storage, "instance:work:rate1m");
    let back = pair.restart_promoted();
    let stored = Vec::from_iter(storage.times(pair.metric).into_iter().filter(|it| *it >= back));
    assert!(stored.len() >= 9 && stored.iter().all(|it| it % 2 == 1), "{back}: {stored:?}");
    let causes = Vec::from_iter(pair.rig.proxy.history().iter().map(|it| it.cause));
    assert_eq!(causes, [Cause::Restart]);
    let why = pair.rig.status()["groups"][0]["sources"][0]["why_not"].to_string();
    assert!(why.contains("up for 10 minutes"), "{why}");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits 20 s")]
fn without_rules_a_quick_restart_changes_nothing() {
    let storage = Storage::start(|_| Verdict::take());
    let mut pair = Pair::new(&storage, "work");
    let back = pair.restart_promoted();
    let stored = Vec::from_iter(storage.times(pair.metric).into_iter().filter(|it| *it >= back));
    assert!(stored.len() >= 9 && stored.iter().all(|it| it % 2 == 0), "{back}: {stored:?}");
    assert_eq!(pair.rig.proxy.promotions(), 1);
}
