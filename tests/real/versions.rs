//! A Prometheus that speaks remote write 2.0 before VictoriaMetrics, which acknowledges that version and
//! stores nothing of it.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::program::free_port;
use crate::prometheus::{Batches, Edition, Setup};
use crate::proxy::{Place, Proxy};
use crate::stage::{SERIES, Stage, watch_or};
use crate::storage::{Kind, Storage};
use crate::target::now_ms;
use crate::wait::{WAIT_MAX, arrived};

const DOWNGRADED: &str = "does not take remote write 2.0";

/// Each endpoint is a port and further keys.
fn start_proxy(dir: &Path, endpoints: &[(u16, &str)]) -> Proxy {
    let stanza = |(port, keys): &(u16, &str)| {
        format!("- {{url: 'http://127.0.0.1:{port}/api/v1/write'{keys}}}\n")
    };
    let (path, address) = (dir.join("highlander.yml"), ([127, 0, 0, 1], free_port()).into());
    let stanzas: String = endpoints.iter().map(stanza).collect();
    fs::write(&path, format!("remote_write:\n{stanzas}")).expect("a new file");
    let args =
        ["--listen".into(), format!("{address}"), "--config".into(), path.display().to_string()];
    let (dir, name) = (dir.to_owned(), "proxy".to_owned());
    Proxy::start_at(Place { dir, name, address, by: Vec::new(), args: args.into() })
}

/// Asserts that the stage's storage and the `others` have every sample of one sender once.
fn assert_all_is_stored(stage: &Stage, others: &[Storage]) {
    let setup = Setup {
        edition: Edition::New,
        version_2: true,
        batches: Batches::EachScrape,
        ..Setup::new(1, "highlander_weight=50")
    };
    let sender = stage.replica(&setup);
    stage.proxy.await_election(1, WAIT_MAX);
    thread::sleep(watch_or(Duration::from_secs(5)));
    let to_ms = now_ms();
    for storage in others.iter().chain([&stage.storage]) {
        let look = || {
            let own = sender.samples();
            storage.samples().against(&own, own.oldest_ms(), to_ms)
        };
        let tally = arrived(Batches::EachScrape.arrival_max(), look, |tally| tally.missing > 0);
        stage.note(&tally);
        tally.assert_exactly_once();
    }
    sender.assert_nothing_failed();
    let log = stage.proxy.log();
    assert_eq!(log.matches(DOWNGRADED).count(), 1, "{log}");
    stage.signals.explain(&["HighlanderNoStandby"]);
    stage.signals.assert_quiet();
}

#[test]
fn victoria_metrics_has_everything_of_a_sender_of_version_2() {
    let start = |dir: &Path, port| start_proxy(dir, &[(port, "")]);
    assert_all_is_stored(
        &Stage::set_with("version-2-direct", SERIES, Kind::NewVictoria, start),
        &[],
    );
}

#[test]
fn victoria_metrics_has_everything_of_a_sender_of_version_2_behind_a_queue() {
    let start =
        |dir: &Path, port| start_proxy(dir, &[(port, ", delivery: queued, queue: {dir: queue}")]);
    assert_all_is_stored(
        &Stage::set_with("version-2-queued", SERIES, Kind::OldVictoria, start),
        &[],
    );
}

#[test]
fn victoria_metrics_has_everything_of_a_sender_of_version_2_beside_a_storage_of_that_version() {
    let mut others = Vec::new();
    let stage = Stage::set_with("version-2-of-two", SERIES, Kind::Prometheus, |dir, port| {
        let other = dir.join("victoria");
        fs::create_dir(&other).expect("a new folder");
        others.push(Storage::start(&other, Kind::NewVictoria));
        start_proxy(dir, &[(port, ""), (others[0].port(), "")])
    });
    assert_all_is_stored(&stage, &others);
}
