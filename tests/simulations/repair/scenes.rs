//! Single scenes that the random worlds lack. Replica `a` is the stored one, and seconds 1200 to
//! 1500 are lost.

use std::ops::Range;

use highlander::cli::DEFAULT_RATE;
use highlander::relabel::rule::{Action, Rule};
use highlander::verify::job::{Entry, Job, Mode, Replica, ReplicaConfig};
use highlander::verify::report::Report;
use highlander::verify::run::run;
use highlander::verify::selector::Selector;
use highlander::verify::series::{Labels, Sample};
use highlander::verify::servers::Servers as _;
use highlander::verify::tally::Reason;

use super::limits::Limits;
use super::rules::Effect;
use super::servers::Simulated;
use super::world::{NOW, START, labels};

const ALWAYS: Range<i64> = 0..3600;
const HOLE: Range<i64> = 1200..1500;

struct Scene {
    job: Job,
    servers: Simulated,
    /// The seconds in which `a` is down.
    a_down: Range<i64>,
}

impl Scene {
    fn new(a_down: Range<i64>) -> Scene {
        let replica = |name: &str| {
            let external_labels = labels(&format!("replica={name}"));
            let config = Some(ReplicaConfig { external_labels, entries: vec![Entry::default()] });
            Replica { name: name.into(), config }
        };
        let (span, replicas) =
            (START + 600_000..START + 2_400_000, vec![replica("a"), replica("b")]);
        let job = Job {
            mode: Mode::Repair,
            span,
            replicas,
            samples_per_second: DEFAULT_RATE,
            ..Job::default()
        };
        let mut scene = Scene { job, servers: Simulated::with_replicas(2), a_down };
        scene.add("up job=job0 instance=x", |_, _| Some(1.0));
        scene
    }

    /// `value` gets the replica and the second.
    fn add(&mut self, series: &str, value: impl Fn(usize, i64) -> Option<f64>) {
        let name = labels(&format!("__name__={series}"));
        for (replica, phase) in [2, 9].into_iter().enumerate() {
            let seconds = ALWAYS
                .skip(phase)
                .step_by(15)
                .filter(|it| replica == 1 || !self.a_down.contains(it));
            let samples = seconds.filter_map(|it| {
                Some(Sample { time: START + it * 1000, value: value(replica, it)? })
            });
            self.servers.replicas[replica].insert(name.clone(), samples.collect());
        }
        let mut stored = self.servers.replicas[0][&name].clone();
        stored.retain(|it| !HOLE.contains(&((it.time - START) / 1000)));
        self.servers.storage.insert(name, stored);
    }

    /// Removes these seconds of a selector's series from the storage.
    fn lose(&mut self, selector: &str, seconds: Range<i64>) {
        let selector = Selector::parse(selector).expect("it is good");
        for (_, stored) in self.servers.storage.iter_mut().filter(|it| selector.matches(it.0)) {
            stored.retain(|it| !seconds.contains(&((it.time - START) / 1000)));
        }
    }

    /// Gives the pair the external label `cluster=eu`, and stores a second pair's intact series with
    /// `cluster=us`. Those are scraped at the same times. Call this after the last `add`.
    fn share_storage(&mut self, of_other_pair: &[&str]) {
        for config in self.job.replicas.iter_mut().flat_map(|it| &mut it.config) {
            config.external_labels.set("cluster", "eu");
        }
        let in_cluster = |mut name: Labels, cluster: &str| {
            name.supplement(&labels(&format!("cluster={cluster}")));
            name
        };
        let stored = std::mem::take(&mut self.servers.storage).into_iter();
        self.servers.storage = stored.map(|it| (in_cluster(it.0, "eu"), it.1)).collect();
        let samples =
            ALWAYS.skip(2).step_by(15).map(|it| Sample { time: START + it * 1000, value: 1.0 });
        for series in of_other_pair {
            let name = in_cluster(labels(&format!("__name__={series}")), "us");
            self.servers.storage.insert(name, samples.clone().collect());
        }
    }

    fn entries(&mut self, replica: usize) -> &mut Vec<Entry> {
        &mut self.job.replicas[replica].config.as_mut().expect("it has one").entries
    }

    fn run(&mut self) -> Report {
        run(&self.job, Vec::new(), &mut self.servers)
    }

    /// Returns the seconds of the written samples of a selector.
    fn written(&self, selector: &str) -> Vec<i64> {
        let selector = Selector::parse(selector).expect("it is good");
        let written = self.servers.written.iter().filter(|it| selector.matches(&it.0));
        written.map(|it| (it.1.time - START) / 1000).collect()
    }
}

#[test]
fn a_histogram_gets_all_its_buckets_or_none() {
    let mut scene = Scene::new(HOLE);
    scene.add("wait_bucket job=job0 instance=x le=1", |_, _| Some(0.0));
    scene.add("wait_bucket job=job0 instance=x le=+Inf", |_, second| Some((second % 1300) as f64));
    assert!(!scene.run().is_ok(&scene.job));
    assert_eq!((scene.written("wait_bucket").len(), scene.written("up").len()), (0, 19));
}

#[test]
fn an_alert_is_not_pending_and_firing_at_once() {
    let mut scene = Scene::new(1290..1350);
    let is_firing = |replica, second| second > [1250, 2000][replica];
    scene.add("ALERTS alertstate=firing", |replica, second| {
        is_firing(replica, second).then_some(1.0)
    });
    scene.add("ALERTS alertstate=pending", |replica, second| {
        (!is_firing(replica, second)).then_some(1.0)
    });
    scene.run();
    let [firing, pending] =
        ["firing", "pending"].map(|it| scene.written(&format!("{{alertstate='{it}'}}")));
    assert!(firing.len() > 10 && pending.len() > 3, "{firing:?} {pending:?}");
    assert!(
        firing.iter().all(|one| pending.iter().all(|other| (one - other).abs() >= 7)),
        "{firing:?} {pending:?}"
    );
}

/// One scrape has failed for the standby alone. Five minutes later, after a failover, both replicas
/// have the result again, and the former promoted one has it two rounds earlier.
#[test]
fn a_break_in_a_rules_result_is_no_interval_that_makes_the_standbys_sample_missing() {
    for metric in ["ALERTS", "instance:down"] {
        let mut scene = Scene::new(0..0);
        scene.add("up job=job0 instance=y", |replica, second| {
            Some(f64::from((replica, second) != (1, 1809)))
        });
        scene.add(&format!("{metric} job=job0 instance=y"), |replica, second| {
            let is_failing = ([2100, 2120][replica]..2150).contains(&second);
            ((replica, second) == (1, 1809) || is_failing).then_some(1.0)
        });
        let series = labels(&format!("__name__={metric} job=job0 instance=y"));
        let evaluations = scene.servers.replicas.iter_mut().flat_map(|it| it.get_mut(&series));
        evaluations.flatten().for_each(|it| it.time += 3000);
        let failover = START + 2_090_000;
        for (name, stored) in &mut scene.servers.storage {
            stored.retain(|it| it.time < failover);
            stored.extend(scene.servers.replicas[1][name].iter().filter(|it| it.time >= failover));
        }
        scene.job.span = START + 1_600_000..START + 2_000_000;
        (scene.job.mode, scene.job.selection) = (Mode::Verify, Selector::of_metric(metric));
        assert_eq!(scene.run().tally.findings(), 0, "{metric}");
    }
}

#[test]
fn a_name_that_only_the_standbys_rules_give_is_not_written() {
    let mut scene = Scene::new(HOLE);
    scene.add("memory_bytes job=job0 instance=x id=1", |_, _| Some(5.0));
    scene.entries(1)[0].rules.push(Effect::DropId.rule());
    assert!(scene.run().tally.left_out(Reason::OtherName) > 0);
    assert_eq!(scene.written("memory_bytes"), [0; 0]);
}

#[test]
fn failed_scrapes_beside_a_hole_do_not_hide_a_rule_that_dropped_the_series() {
    // In the last two, a single good scrape lies between the failed ones and the hole.
    let cases = [
        (300..1200, 0..1500),
        (1500..2900, 1200..3600),
        (300..1185, 0..1500),
        (1515..2900, 1200..3600),
    ];
    for (failed, dropped) in cases {
        let mut scene = Scene::new(0..0);
        let is_good = |second| !failed.contains(&second);
        scene.add("up job=job0 instance=y", |_, second| Some(f64::from(is_good(second))));
        scene.add("work job=job0 instance=y", |_, second| is_good(second).then_some(5.0));
        scene.add("load job=job0 instance=y", |_, second| is_good(second).then_some(5.0));
        scene.lose("work", dropped);
        scene.job.span = START + 1_190_000..START + 1_510_000;
        scene.run();
        assert_eq!(
            [scene.written("work").len(), scene.written("load").len()],
            [0, 20],
            "{failed:?}"
        );
    }
}

#[test]
fn the_standbys_failed_scrapes_do_not_hide_a_rule_that_dropped_the_series() {
    for has_a_lost_its_disk in [false, true] {
        let mut scene = Scene::new(0..0);
        let is_good = |replica, second| replica == 0 || !(300..1200).contains(&second);
        scene.add("up job=job0 instance=y", |it, second| Some(f64::from(is_good(it, second))));
        scene.add("work job=job0 instance=y", |it, second| is_good(it, second).then_some(5.0));
        scene.lose("work", 0..1500);
        for own in scene.servers.replicas[0].values_mut().filter(|_| has_a_lost_its_disk) {
            own.retain(|it| it.time > START + 1_400_000);
        }
        scene.job.span = START + 1_190_000..START + 1_510_000;
        scene.run();
        assert_eq!(scene.written("work"), [0; 0], "{has_a_lost_its_disk}");
        assert!(scene.written("up{instance='y'}").len() >= 19);
    }
}

#[test]
fn the_edge_of_a_long_hole_is_found_between_two_probes() {
    let mut scene = Scene::new(0..0);
    scene.add("work job=job0 instance=x", |_, second| (second > 900).then_some(5.0));
    scene.add("load job=job0 instance=x", |_, second| (second > 2000).then_some(5.0));
    scene.lose("{}", 1200..3300);
    // A rule has dropped it from its start, which only the last five minutes before the hole show.
    scene.lose("work", 0..3300);
    scene.job.span = START + 3_000_000..START + 3_300_000;
    scene.run();
    assert_eq!([scene.written("work").len(), scene.written("load").len()], [0, 20]);
}

#[test]
fn the_only_edge_of_a_targets_own_hole_shows_a_rule_that_dropped_the_series() {
    // The target begins in its hole, or ends there. The rule's trace lies between two probes.
    let cases =
        [(1600..3600, 0..2600, 0..2800, 1600..1705), (0..3305, 2300..3600, 2100..3600, 3200..3305)];
    for (lives, lost, dropped, span) in cases {
        let mut scene = Scene::new(0..0);
        for metric in ["up", "work", "load"] {
            let value = |_, second| lives.contains(&second).then_some(1.0);
            scene.add(&format!("{metric} job=job0 instance=y"), value);
        }
        scene.lose("{instance='y'}", lost);
        scene.lose("work", dropped);
        scene.job.span = START + span.start * 1000..START + span.end * 1000;
        scene.job.new_series = Some(Labels::default());
        scene.run();
        let written = [scene.written("work").len(), scene.written("load").len()];
        assert_eq!(written, [0, 7], "{lives:?}");
    }
}

#[test]
fn another_targets_stored_scrapes_show_a_rule_that_dropped_a_pods_series_meanwhile() {
    // The pod outlives its hole or not. The last lack is a loss, as it is stored on both sides.
    for (lacks, expected) in [(0..1900, 0), (1550..3600, 0), (0..0, 7), (1550..1900, 7)] {
        for lives in [1600..1750, 1600..3600] {
            let mut scene = Scene::new(0..0);
            scene.add("work job=job0 instance=x", |_, _| Some(1.0));
            for metric in ["up", "work", "load"] {
                let value = |_, second| lives.contains(&second).then_some(1.0);
                scene.add(&format!("{metric} job=job0 instance=y"), value);
            }
            scene.lose("{instance='y'}", 0..2000);
            scene.lose("work", lacks.clone());
            scene.job.span = START + 1_600_000..START + 1_705_000;
            scene.job.new_series = Some(Labels::default());
            scene.run();
            let written = ["work{instance='y'}", "load"].map(|it| scene.written(it).len());
            assert_eq!(written, [expected, 7], "{lacks:?} {lives:?}");
        }
    }
}

#[test]
fn a_pod_that_the_standby_has_dropped_later_ends_with_the_stored_replica() {
    let mut scene = Scene::new(0..0);
    scene.add("up job=job0 instance=old", |replica, second| {
        (second < [1300, 1345][replica]).then_some(1.0)
    });
    assert!(scene.run().is_ok(&scene.job));
    assert_eq!(scene.written("{instance='old'}").iter().max(), Some(&1292));
}

#[test]
fn a_standbys_up_just_before_the_first_stored_sample_of_a_series_is_no_hole() {
    let mut scene = Scene::new(0..0);
    let has_begun = |replica, second| (second > [1810, 1800][replica]).then_some(1.0);
    scene.add("up job=job0 instance=new", has_begun);
    scene.add("work job=job0 instance=new", has_begun);
    let up = labels("__name__=up job=job0 instance=new");
    scene
        .servers
        .storage
        .entry(up)
        .or_default()
        .insert(0, Sample { time: START + 1_809_000, value: 1.0 });
    scene
        .servers
        .storage
        .values_mut()
        .flatten()
        .chain(scene.servers.replicas[0].values_mut().flatten())
        .filter(|it| it.time > START + 1_810_000)
        .for_each(|it| it.time += 3000);
    (scene.job.mode, scene.job.selection) = (Mode::Verify, Selector::of_metric("work"));
    assert_eq!(scene.run().tally.findings(), 0);
}

#[test]
fn a_label_that_the_storage_does_not_add_after_all_costs_one_sample() {
    let mut scene = Scene::new(0..0);
    let stored = std::mem::take(&mut scene.servers.storage).into_iter();
    scene.servers.storage = stored.map(|it| (it.0.with("team", "x"), it.1)).collect();
    scene.job.storage.free_labels.push("team".into());
    assert!(scene.run().stopped_at.is_some() && scene.servers.written.len() == 1);
}

#[test]
fn entries_that_differ_need_a_flag_only_for_series_that_are_not_stored() {
    let mut scene = Scene::new(0..0);
    scene.add("threads_count job=job0 instance=x", |_, _| Some(5.0));
    scene.servers.storage.retain(|name, _| name.metric() == "up");
    let main =
        Entry { name: "main".into(), rules: vec![Effect::DropMetric.rule()], ..Entry::default() };
    (0..2).for_each(|it| scene.entries(it).push(main.clone()));
    assert!(
        scene.run().tally.left_out(Reason::EntriesDiffer) > 0 && scene.written("up").len() == 20
    );
    scene.job.entries.push("main".into());
    assert!(scene.run().is_ok(&scene.job) && scene.written("threads_count").is_empty());
}

#[test]
fn the_advice_for_a_metric_that_lived_in_the_hole_can_be_followed_after_a_first_run() {
    let mut scene = Scene::new(0..0);
    scene.add("oom job=job0 instance=x", |_, second| (1260..1410).contains(&second).then_some(1.0));
    assert_eq!(scene.run().tally.left_out(Reason::NewSeries), 10);
    (scene.job.selection, scene.job.new_series) =
        (Selector::of_metric("oom"), Some(Labels::default()));
    assert!(scene.run().is_ok(&scene.job) && scene.written("oom").len() == 10);
}

#[test]
fn a_storage_that_deduplicates_gets_one_sample_for_each_of_its_intervals() {
    let mut scene = Scene::new(0..0);
    scene.job.storage.dedup_interval = Some(60_000);
    let report = scene.run();
    assert!(report.is_ok(&scene.job) && report.text(&scene.job).contains("deduplication"));
    assert_eq!(scene.written("up").len(), 5);
}

#[test]
fn verify_is_no_success_if_the_rules_drop_all_that_it_compares() {
    let mut scene = Scene::new(0..0);
    scene.add("threads_count job=job0 instance=x", |_, _| Some(5.0));
    scene.servers.storage.retain(|name, _| name.metric() == "up");
    scene.job.endpoint_rules.push(Effect::DropMetric.rule());
    (scene.job.mode, scene.job.selection) = (Mode::Verify, Selector::of_metric("threads_count"));
    assert!(scene.run().error(&scene.job).is_some_and(|it| it.starts_with("nothing was compared")));
}

#[test]
fn a_targets_own_cluster_label_does_not_make_another_pairs_series_ours() {
    for has_plain_target in [true, false] {
        let mut scene = Scene::new(0..0);
        if !has_plain_target {
            scene.servers = Simulated::with_replicas(2);
            scene.add("up job=job0 instance=x cluster=eu", |_, _| Some(1.0));
        }
        scene.add("up job=job0 instance=db cluster=pg", |_, _| Some(1.0));
        scene.share_storage(&["up job=job0 instance=x", "up job=job1 instance=far cluster=pg"]);
        assert!(scene.run().is_ok(&scene.job), "{has_plain_target}");
        assert_eq!(scene.written("up").len(), 40, "{has_plain_target}");
        scene.job.mode = Mode::Verify;
        assert_eq!(scene.run().tally.findings(), 0, "{has_plain_target}");
    }
}

#[test]
fn a_former_name_is_noticed_in_a_series_with_its_own_cluster_label() {
    // The label is on the target, or only on the exporter's series.
    for up in ["up job=job0 instance=db cluster=pg", "up job=job0 instance=db"] {
        let (mut scene, series) = (Scene::new(0..0), "locks job=job0 instance=db cluster=pg");
        scene.add(up, |_, _| Some(1.0));
        scene.add(series, |_, _| Some(5.0));
        let name = labels(&format!("__name__={series}"));
        let own = &scene.servers.replicas[0][&name];
        let renamed = own.iter().filter(|it| HOLE.contains(&((it.time - START) / 1000)));
        scene.servers.storage.insert(name.with("team", "red"), renamed.copied().collect());
        scene.share_storage(&[]);
        let tally = scene.run().tally;
        assert_eq!(
            (scene.written("locks").len(), tally.left_out(Reason::OtherName)),
            (0, 20),
            "{up}"
        );
    }
}

#[test]
fn a_targets_own_replica_label_does_not_hide_the_servers() {
    let mut scene = Scene::new(0..0);
    scene.add("up job=job0 instance=db replica=db9", |_, _| Some(1.0));
    assert!(scene.run().is_ok(&scene.job));
    assert_eq!(["up{replica=''}", "up{replica='db9'}"].map(|it| scene.written(it).len()), [20, 20]);
}

#[test]
fn an_entry_that_sends_only_targets_with_their_own_cluster_label_leads_to_the_storage_too() {
    let mut scene = Scene::new(0..0);
    scene.add("up job=job0 instance=db cluster=pg path=/1", |_, _| Some(1.0));
    scene.share_storage(&[]);
    let rules = [Effect::DropPath.rule(), Rule { action: Action::Keep, ..Effect::DropPath.rule() }];
    let entries = rules.map(|rule| Entry { rules: vec![rule], ..Entry::default() });
    (0..2).for_each(|it| *scene.entries(it) = entries.to_vec());
    scene.run();
    assert_eq!(scene.written("up{cluster='pg'}").len(), 20);
}

impl Scene {
    /// Adds a series that both replicas have until this second, and then end with a marker.
    fn add_ending(&mut self, series: &str, end: i64) {
        self.add(series, |_, second| (second < end).then_some(1.0));
        let name = labels(&format!("__name__={series}"));
        for (samples, markers) in
            self.servers.replicas.iter().zip(&mut self.servers.replica_markers)
        {
            let last = samples[&name].last().expect("it has samples");
            markers.insert(name.clone(), vec![last.time + 15_000]);
        }
    }

    fn markers(&self) -> Vec<i64> {
        self.servers.written_markers.iter().map(|it| (it.1 - START) / 1000).collect()
    }
}

#[test]
fn a_hole_that_was_filled_without_markers_gets_them_once() {
    let mut scene = Scene::new(0..0);
    scene.add_ending("pod_info job=job0 instance=x pod=p", 1300);
    scene.add_ending("ALERTS alertname=Slow", 1400);
    scene.servers.storage = scene.servers.replicas[0].clone();
    scene.job.mode = Mode::DryRun;
    let report = scene.run();
    assert!(report.tally.markers == 2 && !report.is_ok(&scene.job));
    scene.job.mode = Mode::Repair;
    let text = scene.run().text(&scene.job);
    assert!(text.starts_with("Wrote 0 samples and 2 stale markers"), "{text}");
    assert!(scene.run().is_ok(&scene.job));
    assert_eq!(scene.markers(), [1412, 1307]);
}

/// The storage takes only the samples of the series that have ended in the hole.
fn scene_without_out_of_order_window() -> Scene {
    let mut scene = Scene::new(0..0);
    for number in 0..300 {
        let series = format!("work job=job0 instance=x n={number}");
        scene.add_ending(&series, if number % 30 == 0 { 3500 } else { 1230 + number % 200 });
    }
    scene.servers.limits = Limits::in_order(&scene.servers.storage);
    scene
}

#[test]
fn a_storage_without_an_out_of_order_window_gets_the_marker_of_each_series_that_it_continues() {
    let mut scene = scene_without_out_of_order_window();
    assert!(scene.run().tally.left_out(Reason::Rejected) > 0);
    let Simulated { written, written_markers, .. } = &scene.servers;
    let lingering = written.iter().find(|it| written_markers.iter().all(|end| end.0 != it.0));
    assert_eq!((written.is_empty(), lingering), (false, None));
}

#[test]
fn a_series_that_turns_to_nan_ends_after_its_last_nan() {
    // In the last case, the storage has the first of them.
    for (first_nan, nans) in [(1232, 1), (1232, 3), (1232, 6), (1232, 9), (1232, 15), (1007, 25)] {
        let (mut scene, series) = (Scene::new(0..0), "work job=job0 instance=x n=2");
        let (name, end) = (labels(&format!("__name__={series}")), first_nan + 15 * nans);
        scene.add("work job=job0 instance=x n=1", |_, _| Some(1.0));
        scene.add_ending(series, end);
        for database in scene.servers.replicas.iter_mut().chain([&mut scene.servers.storage]) {
            let samples = database.get_mut(&name).into_iter().flatten();
            samples
                .filter(|it| it.time >= START + first_nan * 1000)
                .for_each(|it| it.value = f64::NAN);
        }
        assert!(scene.run().is_ok(&scene.job));
        assert_eq!(scene.markers(), [end], "{nans} from {first_nan}");
    }
}

/// Since second 1200, the sender's shard with one series has delivered nothing.
fn scene_with_lagging_shard() -> Scene {
    let mut scene = Scene::new(0..0);
    scene.add_ending("job_running job=job0 instance=x", 1400);
    scene.servers.storage = scene.servers.replicas[0].clone();
    scene.lose("job_running", 1200..3600);
    scene
}

#[test]
fn a_marker_does_not_overtake_samples_that_a_lagging_shard_may_still_deliver() {
    let mut scene = scene_with_lagging_shard();
    assert!(!scene.run().is_ok(&scene.job));
    assert_eq!((scene.written("job_running"), scene.markers()), (vec![], vec![]));
    scene.servers.sleep(3 * 3_600_000);
    scene.run();
    assert_eq!(scene.markers(), [1412]);
}

#[test]
fn the_headline_does_not_call_a_sample_written_that_the_storage_has_dropped() {
    let mut scene = Scene::new(0..0);
    scene.servers.is_black_hole = true;
    let text = scene.run().text(&scene.job);
    let headline = text.lines().next().unwrap_or_default();
    assert!(
        headline.starts_with("Sent 1 sample,") && headline.ends_with("show 1 of them."),
        "{text}"
    );
}

#[test]
fn a_refused_marker_is_not_counted_as_a_sample() {
    let mut scene = Scene::new(0..0);
    // It is back after the hole, so the storage rejects its marker too.
    scene.add("work job=job0 instance=x", |_, it| (!(1300..1600).contains(&it)).then_some(1.0));
    scene.servers.replica_markers[0]
        .insert(labels("__name__=work job=job0 instance=x"), vec![START + 1_307_000]);
    scene.add_ending("work job=job0 instance=x n=2", 1300);
    scene.job.selection = Selector::of_metric("work");
    scene.servers.limits = Limits::in_order(&scene.servers.storage);
    let report = scene.run();
    let text = report.text(&scene.job);
    assert_eq!(report.tally.left_out(Reason::Rejected), 14 - report.tally.written, "{text}");
    assert!(text.contains("Left out 1 stale marker that the storage has rejected"), "{text}");
}

#[test]
fn a_marker_that_the_storage_keeps_of_a_refused_request_counts_as_written() {
    let mut scene = Scene::new(0..0);
    scene.add("work job=job0 instance=x", |_, _| Some(1.0));
    scene.add_ending("work job=job0 instance=x n=old", 1300);
    scene.add_ending("work job=job0 instance=x n=known", 1300);
    // At its limit the storage still knows this one, and keeps its part of the request.
    let name = labels("__name__=work job=job0 instance=x");
    let late = Sample { time: NOW - 1000, value: 1.0 };
    for name in [name.clone().with("n", "known"), name] {
        scene.servers.storage.entry(name).or_default().push(late);
    }
    scene.servers.limits = Limits::of_series();
    let report = scene.run();
    assert_eq!((report.tally.markers, scene.markers()), (1, vec![1307]));
    assert_eq!(report.tally.markers_left_out[&Reason::SeriesLimit].count, 1);
}

#[test]
fn a_series_that_is_stored_before_its_hole_is_not_said_to_be_on_neither_side() {
    let mut scene = scene_with_lagging_shard();
    let report = scene.run();
    let text = report.text(&scene.job);
    assert!(report.tally.left_out(Reason::NewSeries) > 0, "{text}");
    assert!(!text.contains("neither side") && text.contains("backlog"), "{text}");
}

#[test]
fn a_413_to_repairs_own_request_does_not_advise_a_setting_of_prometheus() {
    let mut scene = Scene::new(0..0);
    scene.servers.limits = Limits::of_request(0);
    let error = scene.run().error(&scene.job).expect("nothing is taken");
    assert!(error.contains("413") && !error.contains("max_samples_per_send"), "{error}");
}

#[test]
fn a_subquery_for_too_many_series_is_split() {
    let mut scene = Scene::new(0..0);
    for number in 0..20 {
        let series = format!("work{} job=job0 instance=x n={number}", number % 2);
        scene.add_ending(&series, 1190 + 10 * number);
        scene.add(&format!("{series} lasts=yes"), |_, _| Some(1.0));
    }
    scene.servers.subquery_series_max = Some(3);
    let report = scene.run();
    assert_eq!((report.error(&scene.job), scene.markers().len()), (None, 20));
}

#[test]
fn a_marker_that_is_sent_again_behind_rejected_samples_counts_once() {
    let mut scene = scene_without_out_of_order_window();
    assert_eq!(scene.run().tally.markers, scene.markers().len() as u64);
    assert!(!scene.run().tally.has_writes());
}

#[test]
fn a_series_that_its_replica_has_not_ended_gets_no_marker() {
    let mut scene = Scene::new(0..0);
    // Its samples have timestamps of their own.
    scene.add("work job=job0 instance=x n=1", |_, _| Some(1.0));
    scene.add("work job=job0 instance=x n=2", |_, second| (second < 1300).then_some(1.0));
    assert!(scene.run().is_ok(&scene.job));
    assert_eq!((scene.written("{n='2'}").len(), scene.markers()), (7, vec![]));
}

#[test]
fn a_series_ends_at_the_scrape_of_the_replica_that_has_taken_over() {
    let mut scene = Scene::new(1250..3600);
    scene.add("work job=job0 instance=x n=1", |_, _| Some(1.0));
    scene.add("work job=job0 instance=x n=2", |it, second| {
        (it == 0 || second < 1245).then_some(1.0)
    });
    scene.servers.replica_markers[1]
        .insert(labels("__name__=work job=job0 instance=x n=2"), vec![START + 1_254_000]);
    scene.job.span.end = START + 1_500_000;
    scene
        .servers
        .storage
        .iter_mut()
        .filter(|it| !it.0.has("n") || it.0.value("n") == "1")
        .for_each(|(name, stored)| {
            stored.extend(
                scene.servers.replicas[1][name].iter().filter(|it| it.time > START + 1_500_000),
            );
        });
    scene.run();
    assert_eq!(
        (scene.written("{n='2'}").last().copied(), scene.markers()),
        (Some(1247), vec![1269])
    );
}

#[test]
fn replicas_that_have_lost_their_data_are_named_and_a_gap_before_it_is_no_success() {
    for (has_gap, words) in
        [(true, "can't fill the storage's gap from"), (false, "can't be compared")]
    {
        let mut scene = Scene::new(0..0);
        if !has_gap {
            scene.servers.storage = scene.servers.replicas[0].clone();
        }
        for samples in scene.servers.replicas.iter_mut().flat_map(|it| it.values_mut()) {
            samples.retain(|it| it.time > START + 2_200_000);
        }
        let report = scene.run();
        let text = report.text(&scene.job);
        assert!(text.lines().nth(1).is_some_and(|it| it.contains(words)), "{text}");
        assert_eq!(report.is_ok(&scene.job), !has_gap, "{text}");
    }
}

#[test]
fn a_stored_up_is_no_proof_against_a_series_while_others_of_its_target_are_lost() {
    for (is_other_lost, expected) in [(true, 13), (false, 0)] {
        let mut scene = Scene::new(0..0);
        scene.add("pod_info job=job0 instance=x pod=old", |_, _| Some(1.0));
        scene.add("pod_info job=job0 instance=x pod=new", |_, it| (it > 1300).then_some(1.0));
        for name in ["up", "pod_info pod=old"].iter().take(if is_other_lost { 1 } else { 2 }) {
            let name = labels(&format!("__name__={name} job=job0 instance=x"));
            scene.servers.storage.insert(name.clone(), scene.servers.replicas[0][&name].clone());
        }
        scene.run();
        assert_eq!(scene.written("{pod='new'}").len(), expected);
    }
}

#[test]
fn the_default_rate_leaves_most_of_mimirs_default_limit_to_live_data() {
    let mut scene = Scene::new(0..0);
    for number in 0..600 {
        scene.add(&format!("work job=job0 instance=x n={number}"), |_, _| Some(1.0));
    }
    scene.servers.limits = Limits::of_rate(10_000 / 2);
    assert!(scene.run().is_ok(&scene.job));
    let episodes = scene.servers.limits.bucket.as_ref().map(|it| it.episodes);
    assert_eq!((scene.written("work").len(), episodes), (12_000, Some(0)));
}
