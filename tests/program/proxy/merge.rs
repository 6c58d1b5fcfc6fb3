//! Two live replicas that differ, seen from outside: the samples, exemplars and markers that are stored in
//! each mode of `--merge`. `a` is promoted, and both scrape once a second.

use std::time::Duration;

use crate::v2::RequestBuilder;
use highlander::runtime::metrics::Counter;
use highlander::wire::remote_write::points::Counts;
use highlander::wire::remote_write::protobuf::{put_bytes, put_double, put_int64};
use highlander::wire::remote_write::protocol::{Protocol, STALE_MARKER};
use highlander::wire::remote_write::v1::{self, Sample, WriteRequestBuilder};
use highlander::wire::remote_write::{encoding, snappy};

use crate::proxy::admin::{admin, get, text, value, with_admin_and};
use crate::proxy::handover::{await_hand_overs, long_ago_ms, now_ms};
use crate::proxy::storage::{Rig, Storage, Verdict, Way, request, series};
use crate::support::*;

const STALE: f64 = f64::from_bits(STALE_MARKER);
/// The standby scrapes so much later.
const LATER_MS: i64 = 300;

struct Pair {
    endpoint: Endpoint,
    proxy: Proxy,
    clients: [Client; 2],
    start: i64,
}

impl Pair {
    fn start(merge: &str) -> Pair {
        let endpoint = Endpoint::storage();
        let proxy = with_admin_and(&endpoint, |cli| {
            // A busy machine must not lose a source.
            (cli.health_tick, cli.health_expiry) = (Some("200ms".into()), Some("4s".into()));
            cli.merge = Some(merge.into());
        });
        let clients = [proxy.connect(), proxy.connect()];
        Pair { endpoint, proxy, clients, start: long_ago_ms() }
    }

    fn time(&self, replica: usize, round: i64) -> i64 {
        self.start + 1000 * round + LATER_MS * replica as i64
    }

    /// Returns a message with these series of one target.
    fn scrape(&self, replica: usize, round: i64, series: &[(&str, f64)]) -> Vec<u8> {
        let mut message = WriteRequestBuilder::new();
        for (name, value) in series {
            let sample = Sample { value: *value, timestamp_ms: self.time(replica, round) };
            message.push(&[("__name__", name), ("job", "j"), ("instance", "i")], &[sample]);
        }
        message.finish()
    }

    fn send(&mut self, replica: usize, format: &str, message: &[u8]) -> Answer {
        let (body, (name, weight)) =
            (snappy::encode(message).expect("it is small"), [("a", 5), ("b", 1)][replica]);
        let answer = self.clients[replica].ask(&remote_write(name, weight, format, &body));
        assert_eq!(answer.status, 204, "{answer:?}");
        answer
    }

    fn push(&mut self, replica: usize, round: i64, series: &[(&str, f64)]) {
        self.send(replica, "prometheus.WriteRequest", &self.scrape(replica, round, series));
    }

    /// Returns round, replica and value of each stored sample of a series. A stale marker is -1.
    fn stored(&self, name: &str) -> Vec<(i64, usize, f64)> {
        let mut all = Vec::new();
        for message in self.messages() {
            let _ = v1::walk(&message, &mut |series| {
                let is_its = series.labels().any(|it| it == (b"__name__", name.as_bytes()));
                all.extend(series.samples().filter(|_| is_its).map(|it| {
                    let since = it.timestamp_ms - self.start;
                    let value = if it.value.is_nan() { -1.0 } else { it.value };
                    (since / 1000, usize::from(since % 1000 == LATER_MS), value)
                }));
            });
        }
        all
    }

    fn messages(&self) -> Vec<Vec<u8>> {
        let decode = |got: &Got| encoding::decode(&got.body, 1 << 20).expect("it can be read");
        self.endpoint.got().iter().map(decode).collect()
    }

    fn page(&self, path: &str) -> String {
        text(&get(&mut admin(&self.proxy), path))
    }

    /// Plays rounds from `first` on, until `is_over` says so, and returns the next one. It takes 10 s until a
    /// source counts as past a round, however fast it pushes.
    fn play(&mut self, first: i64, mut is_over: impl FnMut(&mut Pair, i64) -> bool) -> i64 {
        let last = (first..first + 80).find(|round| {
            std::thread::sleep(Duration::from_secs(1));
            is_over(self, *round)
        });
        last.expect("it comes about") + 1
    }

    /// The scrapes 5 and 6 of `a` fail.
    fn fail_twice(merge: &str) -> Pair {
        let mut pair = Pair::start(merge);
        for round in 0..30 {
            match round {
                5 => pair.push(0, round, &[("work", STALE), ("up", 0.0)]),
                6 => pair.push(0, round, &[("up", 0.0)]),
                _ => pair.push(0, round, &[("work", 1.0), ("up", 1.0)]),
            }
            pair.push(1, round, &[("work", 1.0), ("up", 1.0)]);
        }
        until("all is stored", || {
            ["work", "up"].iter().all(|it| pair.stored(it).last() == Some(&(29, 0, 1.0)))
        });
        pair
    }
}

#[test]
fn the_standby_fills_in_for_failed_scrapes_and_that_is_counted() {
    let pair = Pair::fail_twice("series");
    let due: Vec<_> =
        (0..30).map(|round| (round, usize::from((5..7).contains(&round)), 1.0)).collect();
    assert_eq!([pair.stored("work"), pair.stored("up")], [due.clone(), due]);
    let count = |what: &str, source: &str| {
        let labels = format!("{{tenant=\"\",group=\"\",source=\"{source}\"}}");
        value(&pair.page("/metrics"), &format!("highlander_source_samples_{what}_total{labels}"))
    };
    let counts = || [count("stored", "a"), count("filled", "b"), count("covered", "b")];
    until("it is counted", || counts() == [56.0, 4.0, 56.0].map(Some));
}

#[test]
fn a_counter_that_each_replica_counts_for_itself_is_not_filled_and_is_named() {
    let mut pair = Pair::start("series");
    for round in 0..30 {
        for replica in usize::from((10..12).contains(&round))..2 {
            let (common, own) = (round as f64, (round + 5_000 * replica as i64) as f64);
            pair.push(replica, round, &[("common_total", common), ("own_total", own), ("up", 1.0)]);
        }
    }
    let all = (0..30).map(|round| (round, usize::from((10..12).contains(&round)), round as f64));
    until("the gap is filled", || pair.stored("common_total") == Vec::from_iter(all.clone()));
    assert_eq!(pair.stored("own_total"), Vec::from_iter(all.filter(|it| it.1 == 0)));
    until("the status names it", || pair.page("/status").contains("own_total"));
}

#[test]
fn with_merge_source_or_off_the_failed_scrapes_of_the_promoted_source_are_stored_as_such() {
    for merge in ["source", "off"] {
        let pair = Pair::fail_twice(merge);
        let up = (0..30).map(|round| (round, 0, f64::from(!(5..7).contains(&round))));
        assert_eq!(pair.stored("up"), up.collect::<Vec<_>>(), "{merge}");
        let work =
            (0..30).filter(|round| *round != 6).map(|it| (it, 0, if it == 5 { -1.0 } else { 1.0 }));
        assert_eq!(pair.stored("work"), work.collect::<Vec<_>>(), "{merge}");
    }
}

#[test]
fn with_merge_source_the_time_in_which_the_promoted_source_was_away_is_filled() {
    let mut pair = Pair::start("source");
    for round in 0..12 {
        if !(4..8).contains(&round) {
            pair.push(0, round, &[("work", 1.0)]);
        }
        pair.push(1, round, &[("work", 1.0)]);
    }
    let due: Vec<_> =
        (0..12).map(|round| (round, usize::from((4..8).contains(&round)), 1.0)).collect();
    until("the gap is filled", || pair.stored("work") == due);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_series_that_only_the_standby_has_comes_with_a_filled_scrape_and_is_ended_after_it() {
    let mut pair = Pair::start("series");
    // Rounds from before the ledger began would wait for the present.
    pair.start = now_ms();
    pair.play(0, |pair, round| {
        match round {
            6 => pair.push(0, round, &[("old", STALE), ("up", 0.0)]),
            _ => pair.push(0, round, &[("old", 1.0), ("up", 1.0)]),
        }
        pair.push(1, round, &[("renamed", 1.0), ("up", 1.0)]);
        pair.stored("renamed").last().is_some_and(|it| it.2 == -1.0) && pair.stored("old").len() > 7
    });
    let rounds = Vec::from_iter(pair.stored("renamed").iter().map(|it| (it.0, it.2)));
    assert_eq!(rounds, [(6, 1.0), (6, -1.0)]);
    assert_eq!(pair.stored("old")[5..8], [(5, 0, 1.0), (6, 0, -1.0), (7, 0, 1.0)]);
    assert!(!pair.page("/status").contains("renamed"));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn an_alert_that_the_next_promoted_source_has_ended_gets_a_stale_marker() {
    let mut pair = Pair::start("series");
    for round in 0..20 {
        if round < 5 {
            pair.push(0, round, &[("ALERTS", 1.0), ("up", 1.0)]);
        }
        match round {
            ..2 => pair.push(1, round, &[("ALERTS", 1.0), ("up", 1.0)]),
            2 => pair.push(1, round, &[("ALERTS", STALE), ("up", 1.0)]),
            _ => pair.push(1, round, &[("up", 1.0)]),
        }
    }
    pair.clients[0] = pair.proxy.connect();
    await_hand_overs(&pair.proxy, 1);
    pair.play(20, |pair, round| {
        pair.push(1, round, &[("up", 1.0)]);
        pair.stored("ALERTS").len() > 5
    });
    assert_eq!(pair.stored("ALERTS")[4..], [(4, 0, 1.0), (4, 0, -1.0)]);
}

#[test]
fn a_source_of_version_2_of_which_a_part_goes_gets_the_counts_of_the_whole() {
    let mut pair = Pair::start("series");
    for round in 0..3 {
        (0..2).for_each(|replica| pair.push(replica, round, &[("work", 1.0), ("up", 1.0)]));
    }
    let mut message = RequestBuilder::new();
    for (name, value) in [("other", 1.0), ("work", STALE), ("up", 0.0)] {
        let sample = Sample { value, timestamp_ms: pair.time(0, 3) };
        message.push(&[("__name__", name), ("job", "j"), ("instance", "i")], &[sample]);
    }
    let answer = pair.send(0, "io.prometheus.write.v2.Request", &message.finish());
    assert!(answer.head.contains("Samples-Written: 3\r\n"), "{answer:?}");
    let part = Counts::of(Protocol::V2, &pair.messages()[3]).expect("it can be read");
    assert_eq!((part.samples, pair.proxy.count(Counter::Filtered)), (1, 1));
}

/// Returns a message with an exemplar of the series `work`, in an entry without samples.
fn exemplar(replica: usize, time: i64) -> Vec<u8> {
    let (mut series, mut point, mut message) = (Vec::new(), Vec::new(), Vec::new());
    for (name, value) in [("__name__", "work"), ("instance", "i"), ("job", "j")] {
        let mut label = Vec::new();
        put_bytes(&mut label, 1, name.as_bytes());
        put_bytes(&mut label, 2, value.as_bytes());
        put_bytes(&mut series, 1, &label);
    }
    put_double(&mut point, 2, replica as f64);
    put_int64(&mut point, 3, time);
    put_bytes(&mut series, 3, &point);
    put_bytes(&mut message, 1, &series);
    message
}

#[test]
fn a_filled_sample_has_its_exemplar_before_that_of_the_promoted_sources_next_sample() {
    for is_one_request in [true, false] {
        let (mut pair, mut all, mut due) = (Pair::start("series"), Vec::new(), Vec::new());
        // The promoted source misses round 6, and its round 7 comes before the standby's round 6.
        let pushes = (0..6).flat_map(|round| [(0, round), (1, round)]);
        for (replica, round) in pushes.chain([(0, 7), (1, 6), (1, 7)]) {
            let scrape = pair.scrape(replica, round, &[("work", 1.0)]);
            let exemplar = exemplar(replica, pair.time(replica, round));
            let messages = match is_one_request {
                true => vec![[&scrape[..], &exemplar].concat()],
                false => vec![scrape, exemplar.clone()],
            };
            messages.iter().for_each(|it| _ = pair.send(replica, "prometheus.WriteRequest", it));
            due.extend((replica == 0 || round == 6).then_some((round, replica)));
            all.push(((round, replica), exemplar));
        }
        let stored = || {
            let of_message = |message: Vec<u8>| {
                all.iter().find(|(_, it)| find(&message, it).is_some()).map(|(name, _)| *name)
            };
            Vec::from_iter(pair.messages().into_iter().filter_map(of_message))
        };
        due.sort_unstable();
        until("all exemplars are sent", || stored().len() >= due.len());
        assert_eq!(stored(), due, "{is_one_request}");
    }
}

#[test]
fn exemplars_in_a_request_of_their_own_go_with_the_samples_of_their_source() {
    let mut pair = Pair::start("series");
    let mut due = Vec::new();
    (0..2).for_each(|replica| pair.push(replica, 0, &[("work", 1.0)]));
    for round in 1..4 {
        // The last round is the standby's alone.
        for replica in usize::from(round == 3)..2 {
            pair.push(replica, round, &[("work", 1.0)]);
            let message = exemplar(replica, pair.time(replica, round));
            pair.send(replica, "prometheus.WriteRequest", &message);
            due.extend((replica == 0 || round == 3).then_some(message));
        }
    }
    pair.clients[0] = pair.proxy.connect();
    let has_exemplars =
        |it: &Vec<u8>| Counts::of(Protocol::V1, it).is_ok_and(|it| it.exemplars > 0);
    let exemplars = || pair.messages().into_iter().filter(has_exemplars).collect::<Vec<_>>();
    until("the standby's exemplar is sent", || exemplars().last() == due.last());
    assert_eq!(exemplars(), due);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn one_failed_scrape_is_no_fault_and_counters_of_each_replica_are_a_note() {
    let mut pair = Pair::start("series");
    pair.play(0, |pair, round| {
        for replica in 0..2 {
            let total = (round + 5000 * replica as i64) as f64;
            match (replica, round) {
                (0, 10 | 11) => {
                    let ended = [("own_total", STALE), ("work", STALE), ("more", STALE)];
                    pair.push(
                        0,
                        round,
                        &[&ended[..if round == 10 { 3 } else { 0 }], &[("up", 0.0)]].concat(),
                    );
                }
                _ => pair.push(
                    replica,
                    round,
                    &[("own_total", total), ("work", 1.0), ("more", 1.0), ("up", 1.0)],
                ),
            }
        }
        let status: serde_json::Value = serde_json::from_str(&pair.page("/status")).expect("JSON");
        assert!(
            !pair.page("/metrics").contains("highlander_faults{kind=\"odd_replica\"} 1"),
            "{status:#}"
        );
        round >= 24 && status["notes"][0].to_string().contains("own_total")
    });
}

#[test]
fn two_senders_that_nothing_tells_apart_are_named() {
    let mut pair = Pair::start("series");
    pair.play(0, |pair, round| {
        for replica in 0..2 {
            pair.send(0, "prometheus.WriteRequest", &pair.scrape(replica, round, &[("work", 1.0)]));
        }
        pair.page("/status").contains("each series comes twice")
    });
}

/// Such a body is read on a thread beside the core, whose decoder must never be taken for the core's.
#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "is slow unoptimised")]
fn large_requests_are_merged_like_small_ones_while_others_come_between_them() {
    const SERIES: usize = 30_000;
    let storage = Storage::start(|_| Verdict::take());
    let rig = Rig::with(&storage, Way::Direct, Folder::new(), "", |cli| {
        cli.health_expiry = Some("60s".into());
        cli.replica_labels = vec!["replica".into()];
    });
    let start = long_ago_ms();
    let scrape = |tenant: &str, replica: &str, count: usize, at: i64| -> Vec<u8> {
        let of = |number| {
            let name = format!("{tenant}_{number}_of_a_name_that_is_as_long_as_a_real_one");
            series(&[("__name__", &name), ("replica", replica)], at)
        };
        (0..count).flat_map(of).collect()
    };
    assert!(scrape("x", "a", SERIES, start).len() > 2 << 20);
    let push =
        |client: &mut Client, (tenant, source, weight): (&str, &str, u64), message: &[u8]| {
            let lines = format!("X-Scope-OrgID: {tenant}\r\n");
            assert_eq!(client.ask(&request(source, weight, &lines, message)).status, 204);
        };
    // Round 3 of `a` lacks half of the series.
    let pair = |tenant: &str, count: usize| {
        let mut clients = [rig.proxy.connect(), rig.proxy.connect()];
        for (round, at) in (0..6).map(|round| (round, start + 1000 * round)) {
            let of_a = if round == 3 { count / 2 } else { count };
            push(&mut clients[0], (tenant, "a", 5), &scrape(tenant, "a", of_a, at));
            push(&mut clients[1], (tenant, "b", 1), &scrape(tenant, "b", count, at + LATER_MS));
        }
    };
    let sizes = [("x", SERIES), ("y", SERIES), ("z", 10)];
    std::thread::scope(|scope| {
        sizes.into_iter().for_each(|(tenant, count)| _ = scope.spawn(move || pair(tenant, count)));
    });
    let all = 6 * (2 * SERIES + 10);
    until("all is stored", || storage.points().len() >= all);
    let stored = storage.stored_with_credentials();
    let filled = stored.iter().filter(|((_, at), _)| (at - start) % 1000 == LATER_MS);
    assert_eq!((stored.len(), filled.count()), (all, SERIES + 5));
    assert!(storage.endpoint.got().iter().all(|it| {
        find(&encoding::decode(&it.body, 8 << 20).expect("a block"), b"replica").is_none()
    }));
}
