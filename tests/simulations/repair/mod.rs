//! `verify` and `repair` between random senders and a storage with random holes.
//!
//! A world has clusters and shards, rules that drop and rename and that change meanwhile, targets
//! that come and go, intervals from 5 s to 10 m that may change, and replicas that were paused or
//! have lost their disk. Its storage may add a label, show writes late, and limit its answers. A
//! first run may be killed, and a replica may fail during one. Further worlds have a storage with
//! [`limits`], which has dropped requests and keeps parts of those that it refuses.
//!
//! The law is that each written sample is one that its sender would have sent, under that name, and
//! that no written marker hides a series which all replicas had; `judge.rs` has one allowance. No
//! fixed seed may break these either, and unseen ones that do are printed and counted:
//!
//! * no round is doubled, no scrape or histogram is torn, and no counter jumps;
//! * no series is alive at a time at which it was alive on no replica;
//! * the counts of written samples and markers are true, and a refusal costs only what was refused;
//! * a rate limit is met once for each halving of the rate;
//! * a second run writes nothing;
//! * exit code 0 means that no hole is left.
//!
//! `REPAIR_SEED=7`, or `REPAIR_FROM` and `REPAIR_SEEDS`, choose the seeds. `REPAIR_TRACE=1` prints
//! the reports.

mod judge;
mod limits;
mod queries;
mod rules;
mod scenes;
mod servers;
mod shards;
mod world;

use highlander::cli::DEFAULT_RATE;
use highlander::verify::job::{Entry, Job, Mode, Replica, ReplicaConfig};
use highlander::verify::report::Report;
use highlander::verify::run::run;
use highlander::verify::selector::Selector;
use highlander::verify::series::{Labels, neighbours};
use highlander::verify::servers::Servers as _;
use highlander::verify::stores::{Store, StoreKind};

use self::judge::Judge;
use self::limits::Limits;
use self::rules::{Effect, Place};
use self::servers::Simulated;
use self::world::{MINUTE, NOW, Truth, World, time};
use crate::dice::Dice;
use crate::seeds::{Seeds, assert_pinned};

const SEEDS: Seeds = Seeds { prefix: "REPAIR", module: "repair" };

/// The rounds that one seed has lost, and those that stayed empty.
struct Closed {
    is_known: bool,
    holes: usize,
    left: usize,
    written: usize,
    by_shown_rules: u64,
    has_flaw: bool,
}

/// Fails for a flaw in a fixed seed. Of an unseen seed, prints it, and returns whether there is one.
fn has_flaw(seed: u64, checked: Result<(), String>) -> Result<bool, String> {
    match checked {
        Err(flaw) if SEEDS.is_unseen() => {
            println!("seed {seed} has a flaw: {}", flaw.lines().next().unwrap_or_default());
            Ok(true)
        }
        checked => checked.map(|()| false),
    }
}

fn job_of(world: &World, dice: &mut Dice) -> Job {
    if is_traced() {
        println!("{:?}", world.rules);
        world.pairs.iter().for_each(|it| println!("{it:?}"));
    }
    let rules_at = |place| {
        let rules = world.rules.iter().filter(|it| it.place == place && it.in_force.contains(&NOW));
        Vec::from_iter(rules.map(|it| it.effect.rule()))
    };
    let replica = |place: usize| {
        let external_labels =
            world.pairs[place / 2].external.clone().with("pod", &format!("prometheus-{place}"));
        let entries = vec![Entry { rules: rules_at(Place::Sender), ..Entry::default() }];
        Replica {
            name: format!("replica {place}"),
            config: Some(ReplicaConfig { external_labels, entries }),
        }
    };
    let selection =
        dice.one_of(&["{}", "{}", "{}", "{}", "{job='job0'}", "work_total", "{__name__=~'.*s.*'}"]);
    Job {
        mode: Mode::Repair,
        span: time(dice, 25..60)..time(dice, 100..140),
        selection: Selector::parse(selection).expect("it is good"),
        replicas: (0..2 * world.pairs.len()).map(replica).collect(),
        replica_labels: Vec::from_iter(dice.chance(50).then(|| "pod".into())),
        endpoint_rules: rules_at(Place::Endpoint),
        new_series: dice.chance(25).then(Labels::default),
        samples_per_second: DEFAULT_RATE,
        ..Job::default()
    }
}

fn is_traced() -> bool {
    std::env::var_os("REPAIR_TRACE").is_some()
}

fn traced(job: &Job, servers: &mut Simulated) -> Report {
    let report = run(job, Vec::new(), servers);
    if is_traced() {
        println!("{:?} {:?}\n{}", job.mode, report.error(job), report.text(job));
    }
    report
}

fn repair(seed: u64) -> Result<Closed, String> {
    repair_changed(seed, |_| {}, |_, _| {})
}

fn repair_with_limits(seed: u64) -> Result<Closed, String> {
    let change_world = |world: &mut World| {
        let dice = &mut Dice::new(!seed);
        world.add_histograms();
        if dice.chance(40) {
            world.drop_requests(dice);
        }
    };
    repair_changed(seed, change_world, |job, servers| {
        let dice = &mut Dice::new(seed.rotate_left(32));
        servers.limits = Limits::random(dice);
        if dice.chance(10) {
            servers.stores.push(unfit_store(job, dice));
        }
    })
}

/// Returns the first replica's sidecar, or a Receive that is down.
fn unfit_store(job: &Job, dice: &mut Dice) -> Store {
    let external = job.replicas[0].config.iter().map(|it| it.external_labels.clone());
    match dice.chance(50) {
        true => {
            Store { kind: StoreKind::Sidecar, label_sets: external.collect(), ..Store::default() }
        }
        false => Store { error: Some("connection refused".into()), ..Store::default() },
    }
}

fn repair_with_own_cluster_labels(seed: u64) -> Result<Closed, String> {
    let job = ["job0", "job1"][seed as usize % 2];
    repair_changed(seed, |world| world.add_own_cluster_labels(job), |_, _| {})
}

fn repair_with_intermittent_series(seed: u64) -> Result<Closed, String> {
    repair_changed(seed, |world| world.add_intermittent_series(&mut Dice::new(!seed)), |_, _| {})
}

fn repair_changed(
    seed: u64,
    change: impl Fn(&mut World),
    change_servers: impl Fn(&Job, &mut Simulated),
) -> Result<Closed, String> {
    let dice = &mut Dice::new(seed);
    let mut world = World::new(dice);
    change(&mut world);
    world.add_holes(dice);
    let (job, mut servers) = (job_of(&world, dice), Simulated::of(&world));
    servers.added = Labels::from_iter(dice.chance(30).then_some(("tenant_id", "default-tenant")));
    servers.delay = dice.one_of(&[0, 2_000, 10_000]);
    servers.answer_series_max = dice.one_of(&[15, 40, usize::MAX, usize::MAX]);
    servers.failing = dice.chance(10).then(|| (dice.between(0, 1) as usize, dice.between(0, 100)));
    change_servers(&job, &mut servers);
    if is_traced() {
        println!("{:?} {:?}", job.new_series, servers.failing);
    }
    if dice.chance(30) {
        servers.samples_left = Some(dice.between(1, 2000) as usize);
        traced(&job, &mut servers);
        servers.samples_left = None;
    }
    let written_before = [servers.written.len(), servers.written_markers.len()];
    servers.limits.bucket.iter_mut().for_each(|it| it.episodes = 0);
    let report = traced(&job, &mut servers);
    if report.tally.not_shown.count > 0 {
        return Err("the run has not seen its own writes".into());
    }
    let judge = Judge::of(&world, &servers.written)?;
    let has_all_replicas =
        servers.failing.is_none() && world.pairs.iter().all(|it| it.kept_from == [i64::MIN; 2]);
    queries::check_markers(&world, &servers)?;
    let mut checked = judge.check_writes(has_all_replicas).and(judge.check_histograms(&job));
    checked = checked.and(check_refusals(&report, &servers, written_before));
    if servers.failing.is_none() && report.failure.is_none() {
        checked = checked.and(queries::check_ends(&world, &job, &servers));
    }
    let mut left = judge.holes(&job);
    if let Some((series, time)) = left.first().filter(|_| report.is_ok(&job)) {
        let flaw = format!("exit 0, and {} of pair {} lacks {time}", series.labels, series.pair);
        checked = checked.and(Err(flaw));
    }
    let (written, markers) = (servers.written.len(), servers.written_markers.len());
    if servers.failing.is_none() {
        servers.sleep(MINUTE);
        traced(&job, &mut servers);
        if let Some((name, sample)) = servers.written.get(written) {
            Judge::of(&world, &servers.written)?;
            checked = checked.and(Err(format!("a second run writes {name} {sample:?}")));
        } else if let Some((name, time)) = servers.written_markers.get(markers) {
            checked = checked.and(Err(format!("a second run ends {name} at {time}")));
        }
    }
    let is_acceptable = |(series, time): &(&Truth, i64)| {
        let name = world.known_name(series).unwrap_or_default();
        let stored = servers.storage.get(&name).map_or(&[][..], Vec::as_slice);
        servers.stores.is_empty() && servers.limits.objection(&name, *time, stored).is_none()
    };
    left.retain(is_acceptable);
    let holes = Judge::of(&world, &[])?.holes(&job).into_iter().filter(is_acceptable).count();
    Ok(Closed {
        is_known: world.is_known(),
        holes,
        left: left.len(),
        written,
        by_shown_rules: judge.by_shown_rules,
        has_flaw: has_flaw(seed, checked)?,
    })
}

/// Fails if a run's count is wrong, if a refusal has ended it, or if it has not slowed down.
fn check_refusals(report: &Report, servers: &Simulated, before: [usize; 2]) -> Result<(), String> {
    let said = [report.tally.written, report.tally.markers].map(|it| it as usize);
    let markers = &servers.written_markers[before[1]..];
    let kept = [servers.written.len() - before[0], markers.len()];
    // A marker long after the last stored sample has no effect that a query could show.
    let has_effect = |(name, time): &&(Labels, i64)| {
        let last = servers.storage.get(name).and_then(|it| neighbours(it, *time)[0]);
        let mut others = servers.storage_markers.get(name).into_iter().flatten();
        last.is_some_and(|last| {
            time - last.time < 4 * MINUTE && !others.any(|it| (last.time..*time).contains(it))
        })
    };
    let effective = markers.iter().filter(has_effect).count();
    let halvings = |rate: u32| (DEFAULT_RATE / rate).ilog2() + 1;
    let bucket = servers.limits.bucket.as_ref();
    if said[0] != kept[0] || !(effective..=kept[1]).contains(&said[1]) {
        Err(format!("it counts {said:?} samples and markers, and the storage has kept {kept:?}"))
    } else if let Some(failure) = report.failure.as_ref().filter(|it| it.contains("answers 4")) {
        Err(format!("it has stopped: {failure}"))
    } else if let Some(bucket) = bucket.filter(|it| it.episodes > halvings(it.samples_per_second)) {
        Err(format!("it has used up the rate limit {} times", bucket.episodes))
    } else {
        Ok(())
    }
}

#[test]
fn repair_writes_only_what_a_sender_would_have_sent_and_closes_most_holes() {
    let all = SEEDS.assert_all_hold(900, repair);
    let share = |is_known: bool| {
        let worlds = || all.iter().filter(move |it| it.is_known == is_known);
        let (holes, left): (usize, usize) =
            (worlds().map(|it| it.holes).sum(), worlds().map(|it| it.left).sum());
        println!(
            "rules known: {is_known}. {} worlds lack {holes} rounds, and {left} after a repair",
            worlds().count()
        );
        1.0 - left as f64 / holes.max(1) as f64
    };
    let (written, allowed): (usize, u64) =
        (all.iter().map(|it| it.written).sum(), all.iter().map(|it| it.by_shown_rules).sum());
    println!("{written} samples written, {allowed} of them under rules that left no trace");
    println!("{} worlds have a flaw", all.iter().filter(|it| it.has_flaw).count());
    let shares = [share(true), share(false)];
    assert!(
        all.len() < 40 || shares[0] > 0.9 && shares[1] > 0.6,
        "only {shares:?} of the holes are closed"
    );
}

#[test]
fn repair_closes_as_much_where_targets_have_their_own_cluster_label() {
    let all = SEEDS.assert_all_hold(200, repair_with_own_cluster_labels);
    let known = || all.iter().filter(|it| it.is_known);
    let (holes, left): (usize, usize) =
        (known().map(|it| it.holes).sum(), known().map(|it| it.left).sum());
    println!("the worlds with known rules lack {holes} rounds, and {left} after a repair");
    assert!(all.len() < 40 || 10 * left < holes, "{left} of {holes} rounds stay empty");
}

#[test]
fn repair_fills_what_a_storage_with_limits_accepts_and_leaves_it_no_worse() {
    let all = SEEDS.assert_all_hold(300, repair_with_limits);
    let known = || all.iter().filter(|it| it.is_known);
    let (holes, left): (usize, usize) =
        (known().map(|it| it.holes).sum(), known().map(|it| it.left).sum());
    println!("with limits and known rules, {holes} acceptable rounds are missing, and then {left}");
    println!("{} worlds have a flaw", all.iter().filter(|it| it.has_flaw).count());
    assert!(all.len() < 30 || 10 * left < holes, "{left} of {holes} rounds stay empty");
}

#[test]
fn an_intermittent_series_ends_after_each_of_its_samples() {
    let all = SEEDS.assert_all_hold(100, repair_with_intermittent_series);
    println!("{} worlds have a flaw", all.iter().filter(|it| it.has_flaw).count());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "slow unoptimised")]
fn seeds_that_have_failed_hold() {
    assert_pinned(&[902, 1166, 1456, 1711, 1914, 1961, 2331], |it| repair(*it));
    // A replica fails between a scrape's samples and its `up`.
    assert_pinned(&[52_000_002], |it| repair(*it));
    // A window's margin has too few rounds of ten minutes.
    assert_pinned(&[52_001_574, 52_001_796, 53_000_252, 53_000_619], |it| repair(*it));
    // A probe finds failed scrapes, and misses the good ones that show a former rule.
    assert_pinned(&[179_902_439_400_536], |it| repair(*it));
    // A target begins in a hole of its own, and only the scrapes after it show a former rule.
    assert_pinned(&[179_905_336_701_502], |it| repair(*it));
    // A target's only scrapes lack a series, in a time in which other targets have lost samples.
    assert_pinned(&[179_921_400_001_660], |it| repair(*it));
    assert_pinned(&[179_921_400_001_660], |it| repair_with_own_cluster_labels(*it));
    // The external `cluster` has changed, and only targets with their own are stored as computed.
    let seeds = [237, 666, 738, 1698].map(|it| 179_908_049_500_000 + it);
    assert_pinned(&seeds, |it| repair_with_own_cluster_labels(*it));
    // A series begins in a hole, and the only replica with the scrapes after it is down.
    assert_pinned(&[179_948_333_500_394], |it| repair(*it));
    assert_pinned(&[179_948_333_500_394], |it| repair_with_own_cluster_labels(*it));
    // A rare series loses one sample, and a rule drops another series of its target meanwhile.
    assert_pinned(&[179_948_333_500_296], |it| repair_with_intermittent_series(*it));
    // One window writes a series' samples, and the next leaves its last one out.
    assert_pinned(&[5303], |it| repair_with_intermittent_series(*it));
    // A target is scraped only once, so nothing shows its interval.
    assert_pinned(&[5248], |it| repair_with_intermittent_series(*it));
}

#[test]
fn verify_finds_nothing_in_a_storage_without_holes_and_repair_writes_nothing() {
    let all = SEEDS.assert_all_hold(300, |seed| {
        let dice = &mut Dice::new(seed);
        let world = World::new(dice);
        let (job, mut servers) =
            (Job { new_series: None, ..job_of(&world, dice) }, Simulated::of(&world));
        traced(&job, &mut servers);
        // The last short round of one replica can lie in the first long one of the other.
        let is_at_reload =
            |time| world.series.iter().map(|it| it.intervals_near(time)).any(|it| it[0] != it[1]);
        // Where a replica has been away, nothing shows that Highlander has left these two out on
        // purpose.
        if let flaw @ Err(_) = Judge::of(&world, &servers.written)?.check_writes(false) {
            return has_flaw(seed, flaw);
        }
        if let Some((name, sample)) = servers.written.iter().find(|it| {
            !["own_requests_total", "container_load"].contains(&it.0.metric())
                && !is_at_reload(it.1.time)
        }) {
            return has_flaw(seed, Err(format!("it writes {name} {sample:?}")));
        }
        let (job, is_plain) = (
            Job { mode: Mode::Verify, ..job },
            world.pairs.iter().all(|it| it.kept_from == [i64::MIN; 2]),
        );
        let report = traced(&job, &mut servers);
        let is_plain = is_plain
            && world.is_known()
            && world.rules.iter().all(|it| it.effect != Effect::DropId);
        let is_missing =
            report.tally.missing.examples.iter().any(|it| it.0.metric() != "own_requests_total");
        // A filled sample with a timestamp of its own can lie close to a stored one.
        let is_doubled =
            report.tally.doubled.examples.iter().any(|it| it.0.metric() != "container_load");
        if is_plain && (is_missing || report.tally.foreign.count > 0 || is_doubled) {
            has_flaw(seed, Err(report.text(&job)))
        } else {
            Ok(false)
        }
    });
    println!("{} worlds have a flaw", all.iter().filter(|it| **it).count());
}

#[test]
fn a_run_whose_first_write_does_not_show_stops_after_that_sample() {
    let written = SEEDS.assert_all_hold(50, |seed| {
        let dice = &mut Dice::new(seed);
        let mut world = World::new(dice);
        world.add_holes(dice);
        let (job, mut servers) = (job_of(&world, dice), Simulated::of(&world));
        servers.is_black_hole = true;
        match (traced(&job, &mut servers).is_ok(&job), servers.written.len()) {
            (_, 0) | (false, 1) => Ok(servers.written.len()),
            (is_ok, written) => Err(format!("it wrote {written} samples, and is ok: {is_ok}")),
        }
    });
    assert!(written.len() < 5 || written.contains(&1));
}
