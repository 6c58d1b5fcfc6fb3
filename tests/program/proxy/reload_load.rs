//! A hundred reloads while sources push: every request is accepted, and the constant endpoint gets
//! each sample once and in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use highlander::runtime::metrics::Counter;
use highlander::wire::remote_write::protocol::Protocol;

use crate::proxy::fan::quick;
use crate::proxy::handover::{await_hand_overs, now_ms, stored as all_stored, write};
use crate::proxy::reload::{ANN, ANNS, BOB, Rig, heads, queued, remote_write};
use crate::support::{Endpoint, Proxy, find, on_each_driver, until};

const STEP: i64 = 32;

/// A source that pushes until it is stopped.
struct Source {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<(Vec<i64>, usize)>,
}

impl Source {
    /// Starts a source whose samples all have the value `value`.
    fn start(
        proxy: &Proxy,
        name: &'static str,
        group: &'static str,
        weight: u64,
        value: f64,
    ) -> Source {
        let (mut client, stop) = (proxy.connect(), Arc::<AtomicBool>::default());
        let stopped = stop.clone();
        let of_group = format!("highlander_source={name}&highlander_group={group} ").into_bytes();
        let named = format!("highlander_source={name} ").into_bytes();
        let thread = thread::spawn(move || {
            let (mut pushed, mut failed) = (Vec::new(), 0);
            // All sources scrape at the same times, and none misses one when the machine stalls.
            let mut at = now_ms() / STEP * STEP;
            while !stopped.load(Ordering::Relaxed) {
                let request = write(name, weight, Protocol::V1, at, value);
                let place = find(&request, &named).expect("it says its name");
                let rest = &request[place + named.len()..];
                let answer = client.ask(&[&request[..place], &of_group, rest].concat());
                failed += usize::from(!(200..300).contains(&answer.status));
                pushed.push(at);
                at += STEP;
                thread::sleep(Duration::from_millis(u64::try_from(at - now_ms()).unwrap_or(0)));
            }
            (pushed, failed)
        });
        Source { stop, thread }
    }

    /// Stops the source, and returns the times of its samples and the number of refused requests.
    fn stop(self) -> (Vec<i64>, usize) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("it is always answered")
    }
}

/// Samples of each group.
fn of_groups(stored: &[(i64, f64)]) -> [Vec<(i64, f64)>; 2] {
    [[1.0, 2.0], [3.0, 4.0]]
        .map(|values| stored.iter().filter(|(_, value)| values.contains(value)).copied().collect())
}

/// Configurations in which the constant endpoint keeps its name and address, but not its path, its
/// credentials or the other endpoints.
fn configs([constant, other, third, behind]: &[Endpoint; 4]) -> [String; 6] {
    let drain = queued("drain");
    let drain = [drain[0].as_str(), drain[1].as_str()];
    [
        remote_write(&[("a", constant, "", &[])]),
        remote_write(&[("a", constant, "/api/v1/write", ANN), ("b", other, "/x", BOB)]),
        remote_write(&[("a", constant, "", BOB)]),
        remote_write(&[("q", behind, "", &drain), ("a", constant, "/api/v1/write?k=v", ANN)]),
        remote_write(&[("a", constant, "/api/v1/write", ANN)]),
        remote_write(&[("b", third, "", &[]), ("a", constant, "", &[]), ("c", other, "", &[])]),
    ]
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "is slow unoptimised")]
fn a_hundred_reloads_under_load_fail_nothing_and_lose_nothing() {
    on_each_driver(|driver| {
        let endpoints = [(); 4].map(|()| Endpoint::storage());
        let configs = configs(&endpoints);
        let [constant, other, third, behind] = &endpoints;
        let rig = Rig::start(driver, &configs[0], quick);
        // Two groups: in the first the promoted source dies half way.
        let heavy = Source::start(&rig.proxy, "heavy", "one", 50, 1.0);
        let steady = Source::start(&rig.proxy, "steady", "two", 50, 3.0);
        until("they are promoted", || {
            let values: Vec<f64> = all_stored(constant).iter().map(|(_, value)| *value).collect();
            values.contains(&1.0) && values.contains(&3.0)
        });
        let light = Source::start(&rig.proxy, "light", "one", 5, 2.0);
        let spare = Source::start(&rig.proxy, "spare", "two", 5, 4.0);
        let mut heavy = Some(heavy);
        let mut of_heavy = (Vec::new(), 0);
        for reload in 1..=100 {
            if reload == 40 {
                of_heavy = heavy.take().map(Source::stop).unwrap_or_default();
            }
            rig.reload(&configs[reload % configs.len()])
                .unwrap_or_else(|faults| panic!("{faults:?}"));
            // Each configuration gets its share of the load, however slow the machine is.
            let before = rig.proxy.count(Counter::Forwarded);
            until("requests pass", || rig.proxy.count(Counter::Forwarded) >= before + 6);
        }
        await_hand_overs(&rig.proxy, 1);
        // The sources push without reloads for a moment, so that the last samples arrive.
        thread::sleep(Duration::from_millis(200));
        let (of_spare, of_light) = (spare.stop(), light.stop());
        // The standby must have nothing that the promoted source has not sent.
        let is_past = |got: &(i64, f64)| got.1 == 3.0 && Some(&got.0) > of_spare.0.last();
        until("the promoted source is ahead", || all_stored(constant).iter().any(is_past));
        let of_others = [of_light, steady.stop(), of_spare];
        let failed = of_heavy.1 + of_others.iter().map(|(_, failed)| failed).sum::<usize>();
        let [(of_light, _), (of_steady, _), _] = &of_others;
        let is_last = |got: &(i64, f64)| got.1 == 2.0 && Some(&got.0) == of_light.last();
        until("the held samples are sent", || all_stored(constant).iter().any(is_last));
        let last = of_heavy.0[of_heavy.0.len() - 1];
        let after = of_light.iter().filter(|at| **at > last);
        let of_one = of_heavy.0.iter().map(|at| (*at, 1.0)).chain(after.map(|at| (*at, 2.0)));
        let expected: [Vec<(i64, f64)>; 2] =
            [of_one.collect(), of_steady.iter().map(|at| (*at, 3.0)).collect()];
        let stored = all_stored(constant);
        let got = of_groups(&stored);
        let pairs = expected.iter().zip(&got);
        let missing: usize =
            pairs.map(|(all, got)| all.iter().filter(|it| !got.contains(it)).count()).sum();
        let pushed = of_heavy.0.len() + of_others.iter().map(|(all, _)| all.len()).sum::<usize>();
        eprintln!(
            "100 reloads on {driver}: {pushed} pushed, {} at the constant endpoint, failed {failed}, \
             missing {missing}",
            stored.len()
        );
        assert_eq!((failed, missing), (0, 0));
        assert_eq!(got, expected, "each of them once, and in order");
        assert_eq!(rig.metric("highlander_config_reloads_total{result=\"taken\"}"), Some(100.0));
        // Requests accepted for the endpoint that came and went, with a queue, have arrived too.
        rig.reload(&configs[0]).expect("all others are removed");
        until("the last of its queues is closed", || {
            thread::sleep(Duration::from_millis(20));
            rig.endpoints() == 1
        });
        let count = |counter| rig.proxy.count(counter);
        assert_eq!(count(Counter::QueueSent), count(Counter::QueueStored));
        let queued = all_stored(behind);
        assert!(queued.len() > 50 && queued.len() as u64 == count(Counter::QueueStored));
        for (queued, all) in of_groups(&queued).iter().zip(&expected) {
            assert!(queued.windows(2).all(|two| two[0].0 < two[1].0), "in order, and none twice");
            assert!(queued.iter().all(|it| all.contains(it)));
        }
        // No endpoint got another one's credentials.
        for (endpoint, foreign) in
            [(other, ANNS), (third, ANNS), (third, "of-bob"), (behind, "of-bob")]
        {
            let heads = heads(endpoint);
            assert!(heads.len() > 20 && !heads.concat().contains(foreign), "{foreign}");
        }
        rig.proxy.running.stop();
    });
}
