//! Two vmalerts with the same recording rule: they read from the storage, and write the results
//! through the proxy.
//!
//! A vmalert rounds the time of a sample down to the rule's interval, and evaluates half a minute late
//! (`-rule.evalDelay`). So both send the same timestamps, and never a recent one. Each reads an input
//! of its own, and its values tell who has sent them, as those of the target do.

use std::fs;
use std::time::Duration;

use crate::http;
use crate::judge::Sample;
use crate::pair::{BIGGER, EXPIRY, HEAVY, LIGHT, LOST, VACANT};
use crate::program::{Program, free_port};
use crate::prometheus::peer;
use crate::series::{LOAD, REPLICA_STEP};
use crate::stage::Stage;
use crate::storage::Kind;
use crate::target::now_ms;
use crate::verdict::{Expected, Replicas, Verdict};
use crate::wait::{WAIT_MAX, arrived, await_that};

/// A result for each is more than one request of a vmalert, which spreads them over its writers.
const SERIES: usize = 300;
/// The rule's interval. It is longer than a vmalert waits before it writes, so its requests do not
/// overtake each other.
const INTERVAL: Duration = Duration::from_secs(5);
/// The default of `-rule.evalDelay`.
const DELAY: Duration = Duration::from_secs(30);
/// The longest time from an evaluation into the storage, on a busy machine.
const ARRIVAL_MAX: Duration = Duration::from_secs(6);

/// Writes the rule, and one sample of each input: a query finds it for five minutes.
fn prepare(stage: &Stage) {
    let seconds = INTERVAL.as_secs();
    let rule = format!(
        "groups:\n- name: load\n  interval: {seconds}s\n  rules:\n  - record: {LOAD}\n    \
         labels: {{job: load}}\n    \
         expr: sum without (replica) (input) + time() / {seconds} % {REPLICA_STEP}\n"
    );
    fs::write(stage.dir.join("rules.yml"), rule).expect("a file for the rule");
    let at_ms = now_ms() - 2 * DELAY.as_millis() as i64;
    let inputs = [HEAVY, LIGHT].into_iter().flat_map(|replica| {
        let value = replica * REPLICA_STEP;
        (0..SERIES).map(move |part| {
            format!(
                r#"{{"metric":{{"__name__":"input","replica":"{replica}","part":"{part}"}},"values":[{value}],"timestamps":[{at_ms}]}}"#
            )
        })
    });
    stage.storage.import(&inputs.collect::<Vec<String>>().join("\n"));
}

fn start(stage: &Stage, replica: u64, parameters: &str) -> Program {
    let (port, storage, proxy) = (free_port(), stage.storage.port(), stage.proxy.address());
    let args = [
        "-rule=rules.yml".to_owned(),
        format!("-datasource.url=http://127.0.0.1:{storage}/?extra_label=replica={replica}"),
        format!("-remoteWrite.url=http://{proxy}/?{parameters}"),
        format!("-httpListenAddr=127.0.0.1:{port}"),
        "-loggerLevel=WARN".to_owned(),
    ];
    let name = format!("vmalert-{replica}");
    let mut program = Program::start(&stage.dir, &name, &peer("vmalert"), &args);
    program.await_ready(|| http::get(port, "/health").is_ok());
    program
}

/// Waits until the storage has the results of so many evaluations from now on.
fn await_evaluations(stage: &Stage, count: u32) {
    let due_ms = now_ms() - (DELAY - INTERVAL * (count - 1)).as_millis() as i64;
    await_that("the results are stored", || stage.storage.samples().newest_ms() > due_ms);
}

fn assert_whole(stage: &Stage, replicas: &[u64], promoted_ms: i64) {
    let delay_ms = DELAY.as_millis() as i64;
    let (scrape_ms, from_ms) = (INTERVAL.as_millis() as i64, promoted_ms - delay_ms);
    let to_ms = now_ms() - delay_ms;
    // One of the two has evaluated the rule at each multiple of the interval.
    let evaluation = |round| Sample { time: round * scrape_ms, replica: 0, is_marker: false };
    let expected = Expected {
        series: SERIES,
        replicas: Replicas::Exactly(replicas),
        scrapes: (from_ms / scrape_ms..=to_ms / scrape_ms).map(evaluation).collect(),
        scrape_ms,
        from_ms,
        to_ms,
    };
    let look = || Verdict::of(&stage.storage.samples(), &expected);
    let verdict = arrived(ARRIVAL_MAX, look, |verdict| verdict.missing() > 0);
    stage.note(&verdict);
    verdict.assert_whole();
}

#[test]
fn a_pair_of_vmalerts_fails_over_and_no_series_of_their_rule_has_a_hole_or_anything_twice() {
    let stage = Stage::set("vmalerts", 0, Kind::NewVictoria, &[]);
    prepare(&stage);
    let mut heavy = start(&stage, HEAVY, "highlander_weight=50&highlander_source=a");
    let (_, promoted_ms) = stage.proxy.await_election(1, WAIT_MAX);
    let _light = start(&stage, LIGHT, "highlander_source=b");
    await_evaluations(&stage, 4);
    heavy.kill();
    stage.proxy.await_election(3, INTERVAL + EXPIRY * 2);
    await_evaluations(&stage, 2);
    assert_whole(&stage, &[HEAVY, LIGHT], promoted_ms);
    let told = stage.proxy.election();
    let parts = [BIGGER, LOST, VACANT];
    assert!(told.len() == 3 && told.iter().zip(parts).all(|(l, p)| l.contains(p)), "{told:#?}");
    stage.proxy.assert_handed_over(1);
    stage.signals.explain(&["lost_standby"]);
    stage.signals.assert_quiet();
}
