//! The promoted source flows, seen from outside: what holds it up is shown, and comes to an end.
//! `a` is promoted. Both scrape once a second, and push minutes of that within moments.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use highlander::cli::Cli;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use serde_json::{Value, json};

use crate::proxy::admin::{admin, get, text, value};
use crate::proxy::cluster::{ask, first_to_lead, node, ports};
use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::*;
use crate::support::*;

const A: usize = 0;
const B: usize = 1;
/// The rounds that both have delivered before anything fails.
const HEALTHY: i64 = 5;
/// The standby scrapes so much later.
const LATER_MS: i64 = 300;
/// The storage responds with 500 to a request that has this series.
const BAD: &str = "bad";
/// Like [`BAD`], but without a target. No `up` shows that a hole in this series is intentional.
const BAD_RULE: &str = "bad:sum";
const GOOD: &[&str] = &["up", "work"];
const DELAY: &str = r#"highlander_promoted_delay_seconds{tenant="",group=""}"#;

struct Pair {
    clients: [Client; 2],
    start: i64,
}

impl Pair {
    fn connect(rig: &Rig, start: i64) -> Pair {
        Pair { clients: [rig.proxy.connect(), rig.proxy.connect()], start }
    }

    /// Returns a pair that has delivered the healthy rounds of these series.
    fn start(rig: &Rig, names: &[&str]) -> Pair {
        let mut pair = Pair::connect(rig, long_ago_ms() / 1000 * 1000);
        for round in 0..HEALTHY {
            assert_eq!([A, B].map(|it| pair.push(it, round, names)), [204; 2]);
        }
        pair
    }

    /// Pushes a successful scrape of one target.
    fn push(&mut self, replica: usize, round: i64, names: &[&str]) -> u16 {
        let (source, weight) = [("a", 5), ("b", 1)][replica];
        let timestamp_ms = self.start + 1000 * round + LATER_MS * replica as i64;
        let mut message = WriteRequestBuilder::new();
        for name in names {
            let labels = [("__name__", *name), ("instance", "i"), ("job", "j")];
            let labels = if *name == BAD_RULE { &labels[..1] } else { &labels };
            message.push(labels, &[Sample { value: 1.0, timestamp_ms }]);
        }
        self.clients[replica].ask(&request(source, weight, "", &message.finish())).status
    }

    fn rounds(&self, storage: &Storage, name: &str) -> Vec<i64> {
        storage.times(name).into_iter().map(|time| (time - self.start) / 1000).collect()
    }

    /// Pushes rounds of both from `first` on, until `is_over`. Returns the next round. The promoted
    /// source must never be refused.
    fn play(&mut self, first: i64, what: &str, mut is_over: impl FnMut(&Pair) -> bool) -> i64 {
        let mut round = first;
        until_slowly(what, || {
            assert_eq!(self.push(A, round, GOOD), 204, "round {round}");
            self.push(B, round, GOOD);
            round += 1;
            is_over(self)
        });
        round
    }
}

/// Like [`until`], for conditions that need the ledger's fixed waits to pass.
fn until_slowly(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < 3 * PATIENCE, "never: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns a storage that gives `refusal` to requests with a bad series while the flag is set.
fn picky_storage(refusal: fn() -> Verdict) -> (Storage, Arc<AtomicBool>) {
    let is_picky = Arc::new(AtomicBool::new(false));
    let asked = is_picky.clone();
    let is_bad = |got: &Received| got.has(BAD) || got.has(BAD_RULE);
    let storage = Storage::start(move |got| match is_bad(got) && asked.load(Ordering::SeqCst) {
        true => refusal(),
        false => Verdict::take(),
    });
    (storage, is_picky)
}

fn error_500() -> Verdict {
    Verdict::refuse(500, "native histograms are disabled")
}

fn start_rig(storage: &Storage, change: impl FnOnce(&mut Cli)) -> Rig {
    Rig::with(storage, Way::Direct, Folder::new(), "", |cli| {
        change(cli);
        // A busy machine must not lose a source.
        (cli.health_expiry, cli.health_expiry_max) = (Some("80s".into()), Some("90s".into()));
    })
}

fn metric(rig: &Rig, name: &str) -> f64 {
    let metrics = text(&get(&mut admin(&rig.proxy), "/metrics"));
    value(&metrics, name).unwrap_or_else(|| panic!("no {name}"))
}

fn missed(rig: &Rig, source: &str, cause: &str) -> f64 {
    let labels = format!(r#"tenant="",group="",source="{source}",cause="{cause}""#);
    metric(rig, &format!("highlander_source_samples_missed_total{{{labels}}}"))
}

fn says(rig: &Rig, part: &str) -> bool {
    rig.status()["wrong"].to_string().contains(part)
}

fn loss(rig: &Rig, cause: &str) -> Option<Value> {
    rig.status()["losses"].as_array()?.iter().find(|it| it["cause"] == cause).cloned()
}

#[test]
fn a_gap_that_a_slow_standby_fills_is_shown_and_gap_wait_ends_it() {
    const BACK: i64 = 3_000;
    let storage = Storage::start(|_| Verdict::take());
    let rig = start_rig(&storage, |cli| {
        (cli.hold_window, cli.gap_wait) = (Some("2s".into()), Some("10s".into()));
    });
    let mut pair = Pair::start(&rig, GOOD);
    until("nothing waits", || metric(&rig, DELAY) == 0.0);
    let mut next = [BACK, HEALTHY];
    let mut step = |pair: &mut Pair| {
        while next[A] < BACK + 60 && pair.push(A, next[A], GOOD) == 204 {
            next[A] += 1;
        }
        next[B] += i64::from(pair.push(B, next[B], GOOD) == 204);
        next
    };
    until_slowly("the delay exceeds the window", || {
        step(&mut pair);
        metric(&rig, DELAY) > 3.0 && says(&rig, "getting 503")
    });
    let parts =
        ["the promoted replica 'a'", "503 since", "standby replica 'b' to fill", "--gap-wait"];
    let sentence = rig.await_wrong(&parts);
    assert!(sentence.contains("The storage is accepting requests"), "{sentence}");
    assert!(rig.status()["groups"][0]["promoted_delay"].as_u64() > Some(3_000));
    assert!(rig.ctl(&["status"]).1.contains("standby replica 'b' to fill"));
    assert!(!says(&rig, "see what"));

    // The standby keeps filling, and would need five minutes.
    until_slowly("the promoted source flows", || step(&mut pair)[A] == BACK + 60);
    until("it is stored", || pair.rounds(&storage, "work").contains(&(BACK + 59)));
    until("nothing waits", || metric(&rig, DELAY) == 0.0 && !says(&rig, "to fill that gap"));
    assert!(pair.rounds(&storage, "work").contains(&HEALTHY), "a part of the gap is filled");
}

/// The standby has one round, with these series, that the promoted source lacks. Plays on until
/// at least `count` samples are given up, and returns whether that round of `work` is stored.
fn give_up_a_fill(storage: &Storage, window: &str, names: &[&str], count: f64) -> bool {
    let rig = start_rig(storage, |cli| cli.hold_window = Some(window.into()));
    let mut pair = Pair::start(&rig, GOOD);
    assert_eq!(pair.push(B, HEALTHY, names), 204);
    let next = pair.play(HEALTHY + 1, "they are given up", |_| loss(&rig, "refused").is_some());
    until("the rest is stored", || pair.rounds(storage, "work").last() == Some(&(next - 1)));
    let mut stored = pair.rounds(storage, "work");
    let is_filled = stored.extract_if(.., |it| *it == HEALTHY).count() == 1;
    assert_eq!(stored, Vec::from_iter((0..next).filter(|it| *it != HEALTHY)));
    let listed = r#"highlander_loss_samples{tenant="",group="",cause="refused"}"#;
    until("it is counted", || {
        let counted = missed(&rig, "b", "refused");
        counted >= count && counted == metric(&rig, listed)
    });
    assert!(loss(&rig, "refused").is_some_and(|it| it["examples"][0].is_string()));
    until("nothing is said to wait", || !says(&rig, "have been buffered"));
    is_filled
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_standbys_series_that_the_storage_refuses_is_given_up_and_the_promoted_source_flows() {
    let (storage, is_picky) = picky_storage(error_500);
    is_picky.store(true, Ordering::SeqCst);
    assert!(give_up_a_fill(&storage, "5s", &["up", "work", BAD], 1.0));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_fill_that_the_storage_refuses_is_overtaken_by_the_promoted_source_and_given_up() {
    let storage = Storage::start(|got| match got.points[0].1 % 1000 {
        LATER_MS => error_500(),
        _ => Verdict::take(),
    });
    // The rounds come faster than in real time, and must not get a window ahead meanwhile.
    assert!(!give_up_a_fill(&storage, "15m", GOOD, 2.0));
}

#[test]
fn in_an_outage_the_status_names_the_standby_whose_samples_hold_up_the_promoted_source() {
    let is_down = Arc::new(AtomicBool::new(false));
    let asked = is_down.clone();
    let storage = Storage::start(move |_| match asked.load(Ordering::SeqCst) {
        true => Verdict::refuse(502, "no ingester"),
        false => Verdict::take(),
    });
    let rig = start_rig(&storage, |cli| cli.hold_window = Some("2s".into()));
    let mut pair = Pair::start(&rig, GOOD);
    is_down.store(true, Ordering::SeqCst);
    assert_eq!(pair.push(B, HEALTHY, GOOD), 204);
    let mut next = HEALTHY + 1;
    until_slowly("the status says why", || {
        next += i64::from(pair.push(A, next, GOOD) == 204);
        says(
            &rig,
            "earlier samples of standby replica 'b'. The latest requests to the storage have all",
        )
    });
    is_down.store(false, Ordering::SeqCst);
    until("nothing waits", || metric(&rig, DELAY) == 0.0 && !says(&rig, "earlier samples of"));
    assert_eq!(pair.rounds(&storage, "work"), Vec::from_iter(0..next));
}

/// Makes the promoted source's samples of [`BAD_RULE`] wait for the standby, so that they are
/// acknowledged before the storage refuses them. Returns the next round.
fn block_a_series(rig: &Rig, pair: &mut Pair, is_picky: &AtomicBool) -> i64 {
    is_picky.store(true, Ordering::SeqCst);
    for round in HEALTHY..HEALTHY + 3 {
        assert_eq!([A, B].map(|it| pair.push(it, round, GOOD)), [204; 2]);
    }
    // The standby may yet fill the hole before this sample.
    assert_eq!(pair.push(A, HEALTHY + 3, &["up", "work", BAD_RULE]), 204);
    pair.play(HEALTHY + 4, "the status names them", |_| says(rig, "such as"))
}

/// Runs `then` while the storage refuses acknowledged samples of the promoted source.
pub fn with_a_blocked_series(change: impl FnOnce(&mut Cli), then: impl FnOnce(&Rig)) {
    let (storage, is_picky) = picky_storage(error_500);
    let rig = start_rig(&storage, |cli| {
        cli.hold_window = Some("2s".into());
        change(cli);
    });
    let mut pair = Pair::start(&rig, &["up", "work", BAD_RULE]);
    block_a_series(&rig, &mut pair, &is_picky);
    then(&rig);
}

#[test]
fn the_promoted_sources_refused_samples_block_only_their_series_until_they_are_skipped() {
    let (storage, is_picky) = picky_storage(error_500);
    let rig = start_rig(&storage, |cli| cli.hold_window = Some("2s".into()));
    let mut pair = Pair::start(&rig, &["up", "work", BAD_RULE]);
    let (code, said) = rig.ctl(&["skip"]);
    assert!(code == Some(1) && said.contains("no held sample"), "{said}");
    let next = block_a_series(&rig, &mut pair, &is_picky);
    let parts = [
        "1 buffered sample of the promoted replica 'a'",
        "__name__=\"bad:sum\"",
        "ctl skip --group ''",
    ];
    rig.await_wrong(&parts);
    for round in next..next + 30 {
        assert_eq!(pair.push(A, round, &["up", "work", BAD_RULE]), 204);
    }
    assert_eq!(pair.rounds(&storage, "work"), Vec::from_iter(0..next + 30));
    assert!(metric(&rig, DELAY) > 0.0 && rig.status()["ready"] == true);

    for wrong in [["--group", "", "--all"], ["--group", "other", "--no-wait"]] {
        assert_eq!(rig.ctl(&[&["skip"], &wrong[..]].concat()).0, Some(1));
    }
    let (code, said) = rig.ctl(&["skip", "--group", ""]);
    assert!(code == Some(0) && said.contains("__name__=\"bad:sum\""), "{said}");
    until("it is listed", || loss(&rig, "dropped").is_some_and(|it| it["samples"] == 31));
    until("it is over", || metric(&rig, DELAY) == 0.0 && !says(&rig, "held"));
    assert_eq!(missed(&rig, "a", "skipped"), 31.0);
}

#[test]
fn samples_that_are_in_flight_at_a_skip_are_given_up_when_that_attempt_fails() {
    static HANGS: AtomicBool = AtomicBool::new(false);
    static IS_HANGING: AtomicBool = AtomicBool::new(false);
    let (storage, is_picky) = picky_storage(|| {
        until("it may respond", || {
            let hangs = HANGS.load(Ordering::SeqCst);
            IS_HANGING.store(hangs, Ordering::SeqCst);
            !hangs
        });
        error_500()
    });
    let rig = start_rig(&storage, |cli| cli.hold_window = Some("2s".into()));
    let mut pair = Pair::start(&rig, &["up", "work", BAD_RULE]);
    block_a_series(&rig, &mut pair, &is_picky);
    HANGS.store(true, Ordering::SeqCst);
    until("a retry hangs", || IS_HANGING.load(Ordering::SeqCst));
    let (code, said) = rig.ctl(&["skip"]);
    assert!(code == Some(0) && said.contains("unless the current attempt succeeds"), "{said}");
    HANGS.store(false, Ordering::SeqCst);
    until("it is given up", || missed(&rig, "a", "skipped") == 1.0 && metric(&rig, DELAY) == 0.0);
}

#[test]
fn in_a_cluster_each_node_names_refused_samples_and_the_leader_skips_them() {
    let ((storage, is_picky), ports) = (picky_storage(error_500), ports(2));
    let rigs = [0, 1].map(|place| {
        start_rig(&storage, |cli| {
            node(&ports, place)(cli);
            cli.hold_window = Some("2s".into());
        })
    });
    let knows_other = |rig: &Rig| rig.status()["cluster"]["others"] != json!([]);
    until("the nodes have met", || rigs.iter().all(knows_other));
    let (leader, other) = (&rigs[first_to_lead(&ports)], &rigs[1 - first_to_lead(&ports)]);
    let first = request("a", 5, "", &scrape(&["first"], long_ago_ms() - 100_000));
    assert_eq!(ask(&leader.proxy, &first).status, 204);
    let mut pair = Pair::start(other, &["up", "work", BAD_RULE]);
    block_a_series(other, &mut pair, &is_picky);
    other.await_wrong(&["on node", "of the promoted replica 'a'", "ctl skip"]);
    let (code, said) = other.ctl(&["skip"]);
    assert!(code == Some(1) && said.contains("another node leads"), "{said}");
    assert_eq!(leader.ctl(&["skip"]).0, Some(0));
    until("both list it", || rigs.iter().all(|rig| loss(rig, "dropped").is_some()));
}

#[test]
fn a_ruler_that_pushes_first_and_is_stuck_on_a_500_does_not_stop_a_pair() {
    let (storage, is_picky) = picky_storage(error_500);
    is_picky.store(true, Ordering::SeqCst);
    let rig = start_rig(&storage, |_| {});
    let (start, mut ruler) = (now_ms(), rig.proxy.connect());
    let stuck = request("ruler", 9, "", &scrape(&[BAD_RULE], start));
    assert_eq!(ruler.ask(&stuck).status, 500);
    let (mut pair, mut next) = (Pair::connect(&rig, start), 0);
    // Sources are given their seats after some rounds of the clock, so these come in real time.
    until_slowly("the pair is stored without delay", || {
        assert_eq!(ruler.ask(&stuck).status, 500);
        let is_due = start + 1000 * next + LATER_MS <= now_ms();
        if is_due {
            assert_eq!([A, B].map(|it| pair.push(it, next, GOOD)), [204; 2], "round {next}");
            next += 1;
        }
        is_due && next > 3 && pair.rounds(&storage, "work").last() == Some(&(next - 1))
    });
    assert_eq!(pair.rounds(&storage, "work"), Vec::from_iter(0..next));
}

#[test]
fn a_request_that_got_a_500_does_not_outlive_the_repair_of_its_sender() {
    for restarts in [false, true] {
        let ((storage, is_picky), folder) = (picky_storage(error_500), Folder::new());
        is_picky.store(true, Ordering::SeqCst);
        let holding = |cli: &mut Cli| {
            cli.hold_window = Some("2s".into());
            cli.hold_dir = Some(folder.path().display().to_string());
        };
        let mut rig = start_rig(&storage, holding);
        let mut pair = Pair::start(&rig, GOOD);
        for _ in 0..3 {
            assert_eq!(pair.push(A, HEALTHY, &["up", "work", BAD]), 500);
        }
        assert_eq!(pair.push(B, HEALTHY, GOOD), 204);
        if restarts {
            let start = pair.start;
            drop(pair);
            rig.stop();
            rig = start_rig(&storage, holding);
            pair = Pair::connect(&rig, start);
        }
        let next = pair.play(HEALTHY + 1, "fresh data is stored", |pair| {
            pair.rounds(&storage, "work").last() > Some(&(HEALTHY + 3))
        });
        until("nothing is left", || metric(&rig, DELAY) == 0.0);
        let stored = pair.rounds(&storage, "work");
        assert_eq!(stored, Vec::from_iter(0..next), "the standby fills the round; {restarts}");
        assert_eq!(rig.status()["losses"], json!([]), "{restarts}");
    }
}
