//! The nodes are restarted one after the other, as for a new version: no source is refused.

use std::fs;

use crate::balancer::Balancer;
use crate::cluster::{Cluster, Site};
use crate::pair::{HEAVY, LIGHT, ROUND_OF_KILLS, SETTLED_SCRAPES, SHORT_PATIENCE};
use crate::program::{LOCAL, fresh_dir};
use crate::prometheus::{Batches, SCRAPE_MS};
use crate::recorder::REPLICA_LABEL;
use crate::stage::SERIES;
use crate::target::now_ms;
use crate::verdict::{ADDED, Expected, Replicas, Verdict};
use crate::wait::{WAIT_MAX, arrived};

#[test]
fn the_nodes_are_restarted_one_after_the_other_and_no_request_is_refused() {
    let mut cluster = Cluster::start("cluster-rolling", &Site::local(2), LOCAL, &[]);
    let balancer = Balancer::start(cluster.dir(), &cluster.addresses());
    let write = [balancer.address()];
    cluster.start_sources([&write, &write]);
    let before = cluster.samples_retried();
    // Each restart hits the current leader, so the first one is restarted twice.
    for _ in 0..3 {
        let leader = cluster.leader();
        let status = cluster.nodes[leader].proxy.restart();
        assert!(status.success(), "{status}");
        cluster.await_recovery();
    }
    let answers = balancer.answers();
    cluster.note(&format_args!("answers at the balancer {answers:?}"));
    let retried = cluster.samples_retried() - before;
    cluster.assert_whole(4);
    let refused = answers.iter().filter(|(answer, _)| answer.starts_with("503"));
    assert_eq!(refused.count(), 0, "{answers:?}");
    // A connection may break at the end of a process, during a request.
    cluster.note(&format_args!("sent again {retried}"));
}

/// Restarts one node, and kills the promoted source. Under `.ci/long upgrade` the nodes are of two releases then.
fn lose_a_source_after_restarting(name: &'static str, node_of: fn(&Cluster) -> usize) {
    let mut cluster = Cluster::start(name, &Site::local(2), LOCAL, &SHORT_PATIENCE);
    let node = node_of(&cluster);
    assert!(cluster.nodes[node].proxy.restart().success());
    let balancer = Balancer::start(cluster.dir(), &cluster.addresses());
    let write = [balancer.address()];
    cluster.start_sources([&write, &write]);
    assert_eq!(cluster.leader(), cluster.first());
    let promotions = cluster.promotions();
    cluster.take_source(HEAVY).kill();
    cluster.await_promotions(promotions + 1, ROUND_OF_KILLS);
    cluster.assert_whole(1);
}

#[test]
fn a_source_dies_while_the_restarted_node_leads() {
    lose_a_source_after_restarting("cluster-mixed-leads", Cluster::first);
}

#[test]
fn a_source_dies_while_the_restarted_node_follows() {
    lose_a_source_after_restarting("cluster-mixed-follows", |cluster| 1 - cluster.first());
}

/// Follows the changelog's steps for a cluster of 1.3.0, whose default is `replica_labels: none`. The
/// promoted replica dies while the nodes are of two releases.
#[test]
fn a_cluster_without_replica_labels_lists_them_first_and_is_then_upgraded_without_a_gap() {
    let file = fresh_dir("cluster-labels-config").join("highlander.yml");
    let configure = |text: &str| fs::write(&file, text).expect("a configuration file");
    configure("replica_labels: none\n");
    let flags = [&SHORT_PATIENCE[..], &["--config", file.to_str().expect("a plain path")]].concat();
    let mut cluster = Cluster::start("cluster-labels", &Site::local(2), LOCAL, &flags);
    let balancer = Balancer::start(cluster.dir(), &cluster.addresses());
    let write = [balancer.address()];
    cluster.replica_labels = ["k8s-0", "k8s-1"];
    cluster.start_sources([&write, &write]);
    cluster.storage.await_fresh();

    configure("replica_labels: [prometheus_replica, __replica__]\n");
    cluster.nodes.iter().for_each(|it| it.proxy.reload());
    cluster.storage.await_run_of(HEAVY);
    cluster.target.await_scrapes(LIGHT, SETTLED_SCRAPES);
    let from_ms = now_ms();

    assert!(cluster.nodes[0].proxy.restart().success());
    cluster.await_recovery();
    let promotions = cluster.promotions();
    cluster.take_source(HEAVY).kill();
    cluster.await_promotions(promotions + 1, WAIT_MAX);
    cluster.storage.await_run_of(LIGHT);
    assert!(cluster.nodes[1].proxy.restart().success());
    cluster.await_members();

    configure("log_level: info\n");
    cluster.nodes.iter().for_each(|it| it.proxy.reload());
    cluster.storage.await_run_of(LIGHT);

    let expected = Expected {
        series: SERIES + ADDED.len(),
        replicas: Replicas::Changing(cluster.promotions() - 1),
        scrapes: cluster.target.scrapes(),
        scrape_ms: SCRAPE_MS,
        from_ms,
        to_ms: now_ms(),
    };
    let look = || {
        let [labelled, plain] = cluster.storage.samples().once().0.split_by(REPLICA_LABEL);
        (labelled.newest_ms(), Verdict::of(&plain, &expected))
    };
    let (labelled_ms, verdict) =
        arrived(Batches::EachScrape.arrival_max(), look, |it| it.1.missing() > 0);
    cluster.note(&verdict);
    verdict.assert_whole();
    assert!((1..from_ms).contains(&labelled_ms), "the label was last stored at {labelled_ms}");
    cluster.source(LIGHT).assert_nothing_failed();
    cluster.signals.explain(&["lost_standby", "HighlanderNoStandby"]);
    cluster.signals.assert_quiet();
}
