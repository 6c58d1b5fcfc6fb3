//! Storages side by side, each behind a queue of its own. One dies or hangs and comes back, one
//! rejects everything, the disk of one is full, or the proxy dies.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crate::endpoint::Endpoint;
use crate::program::free_port;
use crate::prometheus::{Batches, Prometheus, Setup};
use crate::proxy::{Place, Proxy};
use crate::stage::{SERIES, Stage, watch_or};
use crate::storage::{Kind, Storage};
use crate::target::now_ms;
use crate::wait::{WAIT_MAX, arrived, await_that};

/// Settings of the queues.
#[derive(Clone, Copy, Debug)]
struct Queues<'a> {
    sync: &'a str,
    /// Another endpoint, besides the two storages.
    third: Option<u16>,
    /// The queue of the first storage has a disk of its own in memory, of so many KiB.
    disk_kib: Option<u64>,
}

impl Queues<'_> {
    fn synced(sync: &str) -> Queues<'_> {
        Queues { sync, third: None, disk_kib: None }
    }
}

struct TwoStorages {
    stage: Stage,
    victoria: Storage,
    sender: Prometheus,
}

impl TwoStorages {
    /// One Prometheus with 8 shards that writes to a Prometheus and a VictoriaMetrics.
    fn start(name: &'static str, queues: Queues) -> TwoStorages {
        let mut victoria = None;
        let stage = Stage::set_with(name, SERIES, Kind::Prometheus, |dir, port| {
            let other = dir.join("victoria");
            fs::create_dir(&other).expect("a new folder");
            let storage = victoria.insert(Storage::start(&other, Kind::OldVictoria));
            start_proxy(dir, [port, storage.port()], queues)
        });
        let setup = Setup {
            shards: 8,
            batches: Batches::EachScrape,
            ..Setup::new(1, "highlander_weight=50")
        };
        let sender = stage.replica(&setup);
        stage.proxy.await_election(1, WAIT_MAX);
        TwoStorages { victoria: victoria.expect("it was started"), stage, sender }
    }

    /// Asserts that both storages have every sample of the sender once; `resent` allows repeats.
    fn assert_whole(&self, resent: bool) {
        let to_ms = now_ms();
        for (name, storage) in [("prometheus", &self.stage.storage), ("victoria", &self.victoria)] {
            storage.await_fresh();
            let look = || {
                let stored = storage.samples();
                let stored = if resent { stored.once().0 } else { stored };
                let own = self.sender.samples();
                stored.against(&own, own.oldest_ms(), to_ms)
            };
            let arrival_max = Batches::EachScrape.arrival_max();
            let tally = arrived(arrival_max, look, |tally| tally.missing > 0);
            self.stage.note(&format_args!("{name}: {tally}"));
            tally.assert_exactly_once();
        }
        self.sender.assert_nothing_failed();
        self.stage.signals.explain(&["HighlanderNoStandby"]);
        self.stage.signals.assert_quiet();
    }
}

fn start_proxy(dir: &Path, storages: [u16; 2], queues: Queues) -> Proxy {
    let address = ([127, 0, 0, 1], free_port()).into();
    let mut config = String::new();
    if queues.disk_kib.is_some() {
        // The limit of a body is below the queue's size, which is below its disk's.
        config.push_str("max_body: 128KiB\n");
    }
    config.push_str("remote_write:\n");
    for port in storages.into_iter().chain(queues.third) {
        let _ = write!(
            config,
            "  - url: http://127.0.0.1:{port}/api/v1/write\n    remote_timeout: 5s\n    \
             delivery: queued\n    queue:\n      dir: {}\n      sync: {}\n",
            queue_of(dir, port).display(),
            queues.sync
        );
        if queues.disk_kib.is_some() {
            // A segment is an eighth of the queue.
            config.push_str("      max_size: 512KiB\n");
        }
    }
    let path = dir.join("highlander.yml");
    fs::write(&path, config).expect("a new file");
    let args =
        ["--listen".into(), format!("{address}"), "--config".into(), path.display().to_string()];
    let own_disk = queues.disk_kib.map(|kib| {
        let queue = queue_of(dir, storages[0]);
        fs::create_dir(&queue).expect("a new folder");
        let mount = format!("mount -t tmpfs -o size={kib}k queue '{}'", queue.display());
        // The disk vanishes with the process.
        let by = ["/usr/bin/unshare", "--mount", "--", "/bin/sh", "-c"].map(str::to_owned);
        [&by[..], &[format!("{mount} && exec \"$0\" \"$@\"")]].concat()
    });
    Proxy::start_at(Place {
        dir: dir.to_owned(),
        name: "proxy".to_owned(),
        address,
        by: own_disk.unwrap_or_default(),
        args: args.into(),
    })
}

fn queue_of(dir: &Path, port: u16) -> PathBuf {
    dir.join(format!("queue-{port}"))
}

#[test]
fn a_storage_that_is_down_costs_the_other_nothing_and_gets_all_of_it_when_it_is_back() {
    let mut both = TwoStorages::start("endpoint-down", Queues::synced("200ms"));
    both.stage.storage.kill();
    let down = watch_or(Duration::from_secs(20));
    thread::sleep(down);
    both.victoria.await_fresh();
    both.stage.storage.start_again();
    both.assert_whole(false);
}

#[test]
fn after_kills_of_the_proxy_everything_acknowledged_is_at_both_storages() {
    let mut both = TwoStorages::start("endpoint-kill-9", Queues::synced("always"));
    let kills = watch_or(Duration::from_secs(15)).as_secs() / 3;
    for _ in 0..kills {
        both.victoria.await_fresh();
        both.stage.proxy.kill();
        both.stage.proxy.start_again();
    }
    both.stage.note(&format_args!("killed {kills} times"));
    both.assert_whole(true);
}

#[test]
fn a_storage_that_hangs_and_one_that_rejects_everything_cost_the_other_nothing() {
    const REJECTED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 14\r\n\r\nno such tenant";
    let unwilling = Endpoint::start(|_| REJECTED.to_vec());
    let third = Some(unwilling.address.port());
    let both = TwoStorages::start("endpoint-hangs", Queues { third, ..Queues::synced("200ms") });
    both.stage.storage.freeze();
    thread::sleep(watch_or(Duration::from_secs(20)));
    both.victoria.await_fresh();
    let (rejected, log) = (unwilling.got().len(), both.stage.proxy.log());
    let log_lines = log.lines().filter(|line| line.contains("400: no such tenant")).count();
    both.stage
        .note(&format_args!("{rejected} requests were rejected, and {log_lines} lines say so"));
    // The storage's fault and the loss have one line each, with the endpoint's own words.
    assert!(
        rejected > 10 && (1..=3).contains(&log_lines),
        "{rejected} rejected, {log_lines} lines"
    );
    assert!(log.contains("400: no such tenant"));
    both.stage.signals.assert_loss_said(&both.stage.proxy, "rejected", "400: no such tenant");
    both.stage.signals.explain(&[
        "samples_lost",
        "endpoint",
        "HighlanderLosses",
        "HighlanderLosingSamples",
    ]);
    both.stage.storage.thaw();
    // The storage has read the requests that came while it hung, and requests that timed out are
    // sent again.
    both.assert_whole(true);
}

#[test]
fn a_full_disk_refuses_what_it_cannot_keep_and_all_of_it_comes_later() {
    let queues = Queues { disk_kib: Some(128), ..Queues::synced("200ms") };
    let mut both = TwoStorages::start("endpoint-full-disk", queues);
    both.stage.storage.kill();
    await_that("the disk is full", || both.stage.proxy.log().contains("the disk is full"));
    // The sources keep refused requests, and try again.
    thread::sleep(watch_or(Duration::from_secs(10)));
    await_that("a request is refused", || both.sender.samples_retried() > 0.0);
    both.stage.storage.start_again();
    both.assert_whole(false);
}
