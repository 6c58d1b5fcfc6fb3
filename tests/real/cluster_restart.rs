//! The nodes are restarted one after the other, as for a new version: no source is refused.

use crate::balancer::Balancer;
use crate::cluster::{Cluster, Site};
use crate::pair::{HEAVY, ROUND_OF_KILLS, SHORT_PATIENCE};
use crate::program::LOCAL;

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
