//! The manual's page about a trial, followed with two real Prometheus servers: the trial, the switch, and the way back.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use crate::program::{free_port, fresh_dir};
use crate::prometheus::{Prometheus, SCRAPE_MS, SCRAPE_SECONDS};
use crate::proxy::{Place, Proxy};
use crate::signals::Signals;
use crate::storage::{Kind, Storage};
use crate::target::Target;
use crate::wait::{WAIT_MAX, await_that};

const PAGE: &str = include_str!("../../docs/trial.md");

/// Returns the page's block that begins with this text.
fn block(begin: &str) -> &'static str {
    let blocks = PAGE.split("```").filter_map(|it| Some(it.split_once('\n')?.1));
    blocks.into_iter().find(|it| it.starts_with(begin)).expect("the page has such a block")
}

fn proxy(dir: &Path, address: SocketAddr, line: &str) -> Proxy {
    let args = line
        .split_whitespace()
        .skip(1)
        .map(str::to_owned)
        .chain(["--listen".into(), address.to_string()]);
    Proxy::start_at(Place {
        dir: dir.into(),
        name: "proxy".into(),
        address,
        by: Vec::new(),
        args: args.collect(),
    })
}

#[test]
fn the_page_leads_through_a_trial_to_the_switch_and_back_without_a_gap() {
    let (dir, target, only_b) = (fresh_dir("trial"), Target::start(10), Target::start(10));
    let storage = Storage::start(&dir, Kind::OldVictoria);
    let (address, admin) = (
        SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())),
        format!("127.0.0.1:{}", free_port()),
    );
    let (direct, line) = (
        format!("127.0.0.1:{}", storage.port()),
        block("highlander --remote").replace("127.0.0.1:9092", &admin),
    );
    let mut running = proxy(&dir, address, &line);
    let signals = Signals::watch(&dir, [&running]);
    let entries = block("remote_write:")
        .replace("storage:8428", &direct)
        .replace("highlander:9091", &address.to_string());
    let config = |replica: u64, entries: &str| {
        // The first server can't reach the second target.
        let path = if replica == 1 { "/none" } else { "/replica/2" };
        let second = format!(
            "{{targets: ['127.0.0.1:{}'], labels: {{instance: far, __metrics_path__: {path}}}}}",
            if replica == 1 { 1 } else { only_b.port() }
        );
        format!(
            "global: {{scrape_interval: {SCRAPE_SECONDS}s, external_labels: {{prometheus_replica: p{replica}}}}}\nscrape_configs:\n\
             - {{job_name: load, metrics_path: /replica/{replica}, static_configs: [{{targets: ['127.0.0.1:{}']}}, {second}]}}\n{entries}",
            target.port()
        )
    };
    let first = Prometheus::start_with(&dir, "p1", &config(1, &entries));
    running.await_election(1, WAIT_MAX);
    let servers = [first, Prometheus::start_with(&dir, "p2", &config(2, &entries))];
    let status = || {
        let output = Command::new(env!("CARGO_BIN_EXE_highlander"))
            .args(["status", "--admin", &admin])
            .output();
        String::from_utf8_lossy(&output.expect("it was built").stdout).into_owned()
    };
    await_that("the trial names the target", || {
        let parts =
            ["This is a trial", "would be stored", "A standby has filled in", "\n  load / far "];
        Some(status()).is_some_and(|it| {
            it.contains("No loss is known\n") && parts.iter().all(|part| it.contains(part))
        })
    });
    // The times of the first target's `up`, with the replica label and without.
    let times = |is_labelled: bool| {
        let stored = storage.samples().of_target(target.port());
        let up = stored.iter().filter(|(labels, _)| {
            labels.contains("=\"up\"") && labels.contains("prometheus_replica") == is_labelled
        });
        up.flat_map(|(_, samples)| samples.iter().map(|it| it.at_ms)).collect::<Vec<i64>>()
    };
    await_that("the storage gets the data directly", || !times(true).is_empty());
    assert!(times(false).is_empty());

    let reload = |entries: &str| {
        servers.iter().zip(1..).for_each(|(it, replica)| it.reload(&config(replica, entries)))
    };
    let without = |url: &str| {
        entries.split("  - ").filter(|it| !it.contains(url)).collect::<Vec<_>>().join("  - ")
    };
    running.stop();
    let mut running = proxy(&dir, address, &line.replace("none", &format!("http://{direct}")));
    await_that("the storage gets the data both ways", || !times(false).is_empty());
    reload(&without(&direct));
    let newest = || times(false).into_iter().max().zip(times(true).into_iter().max());
    await_that("the storage gets the data only through the proxy", || {
        newest().is_some_and(|(through, directly)| through > directly + 6 * SCRAPE_MS)
    });
    let last_direct = times(true).into_iter().max();
    reload(&entries);
    await_that("the storage gets the data directly again", || {
        times(true).into_iter().max() > last_direct
    });
    storage.await_run_of(1);
    // The first server lacks one of two targets.
    signals.explain(&["lacking_targets", "odd_replica"]);
    signals.assert_quiet();
    reload(&without(&address.to_string()));
    assert!(running.stop().success());
    let mut all = [times(true), times(false)].concat();
    all.sort_unstable();
    let mut scraped = target.scrapes_ms(1);
    scraped.retain(|it| (all[0]..all[all.len() - 1]).contains(it));
    let is_stored = |at: &i64| all.iter().any(|it| (it - at).abs() < 2 * SCRAPE_MS);
    assert!(scraped.len() > 15 && scraped.iter().all(is_stored), "{scraped:?} {all:?}");
}
