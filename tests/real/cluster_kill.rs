//! The leader is killed again and again without a shutdown: the other node goes on.

use std::thread;
use std::time::Duration;

use crate::balancer::Balancer;
use crate::cluster::{Cluster, LEADERLESS_MAX, Site};
use crate::pair::{EXPIRY, HEAVY, LIGHT, ROUND_OF_KILLS, SETTLED_SCRAPES, SHORT_PATIENCE};
use crate::program::LOCAL;
use crate::stage::watch_or;

/// About the time between two kills.
const EVERY: Duration = Duration::from_secs(20);
/// The time until a killed node starts again.
const DOWN: Duration = Duration::from_secs(5);

/// Kills and restarts the leader repeatedly, and returns how often. Prints the time without a
/// leader after each kill.
fn kill_leaders(cluster: &mut Cluster) -> usize {
    let rounds = watch_or(EVERY * 3).as_secs() / EVERY.as_secs();
    let mut leaderless = Vec::new();
    for _ in 0..rounds {
        let leader = cluster.leader();
        cluster.nodes[leader].proxy.kill();
        let (_, without) = cluster.await_leader(&cluster.others(leader), LEADERLESS_MAX);
        leaderless.push(without);
        thread::sleep(DOWN.saturating_sub(without));
        cluster.nodes[leader].proxy.start_again();
        cluster.await_recovery();
    }
    leaderless.sort_unstable();
    let (median, last) = (leaderless[leaderless.len() / 2], leaderless[leaderless.len() - 1]);
    cluster.note(&format_args!("{rounds} kills, no leader for {median:?}, {last:?} at most"));
    leaderless.len()
}

#[test]
fn the_leader_is_killed_again_and_again_behind_a_balancer_and_nothing_is_missing() {
    let mut cluster = Cluster::start("cluster-kill-relay", &Site::local(2), LOCAL, &[]);
    let balancer = Balancer::start(cluster.dir(), &cluster.addresses());
    let write = [balancer.address()];
    cluster.start_sources([&write, &write]);
    let kills = kill_leaders(&mut cluster);
    cluster.note(&format_args!("answers at the balancer {:?}", balancer.answers()));
    cluster.assert_whole(1 + kills);
}

#[test]
fn the_leader_is_killed_again_and_again_under_sources_that_push_to_both_and_nothing_is_missing() {
    let flags = ["--cluster-mode", "mirror"];
    let mut cluster = Cluster::start("cluster-kill-mirror", &Site::local(2), LOCAL, &flags);
    let writes = cluster.addresses();
    cluster.start_sources([&writes, &writes]);
    let kills = kill_leaders(&mut cluster);
    cluster.assert_whole(1 + kills);
}

#[test]
fn the_leader_and_the_promoted_source_die_at_once_under_sources_that_push_to_both() {
    let flags = ["--cluster-mode", "mirror"];
    let mut cluster = Cluster::start("cluster-kill-both", &Site::local(2), LOCAL, &flags);
    let writes = cluster.addresses();
    cluster.start_sources([&writes, &writes]);
    let leader = cluster.leader();
    let promoted = cluster.take_source(HEAVY);
    cluster.nodes[leader].proxy.kill();
    promoted.kill();
    let (_, without) = cluster.await_leader(&cluster.others(leader), LEADERLESS_MAX);
    cluster.note(&format_args!("no leader for {without:?}"));
    cluster.storage.await_run_of(LIGHT);
    cluster.assert_whole(2);
}

#[test]
fn the_leader_and_the_promoted_source_die_at_once_behind_a_balancer_and_nothing_is_missing() {
    let mut cluster =
        Cluster::start("cluster-kill-both-relay", &Site::local(2), LOCAL, &SHORT_PATIENCE);
    let balancer = Balancer::start(cluster.dir(), &cluster.addresses());
    let write = [balancer.address()];
    cluster.start_sources([&write, &write]);
    let rounds = watch_or(ROUND_OF_KILLS).as_secs().div_ceil(ROUND_OF_KILLS.as_secs());
    for round in 0..rounds {
        if round > 0 {
            let promotions = cluster.promotions();
            cluster.start_source_again(HEAVY, &write);
            // The new leader takes its absence for a pause, and watches it for four of them.
            cluster.await_promotions(promotions + 1, ROUND_OF_KILLS * 3);
            cluster.target.await_scrapes(HEAVY, SETTLED_SCRAPES);
        }
        let (leader, promotions) = (cluster.leader(), cluster.promotions());
        let promoted = cluster.take_source(HEAVY);
        // It dies with seconds that only the nodes have, of the standby.
        promoted.freeze();
        thread::sleep(EXPIRY / 2);
        cluster.nodes[leader].proxy.kill();
        promoted.kill();
        cluster.await_promotions(promotions + 1, ROUND_OF_KILLS);
        cluster.nodes[leader].proxy.start_again();
    }
    cluster.assert_whole(1 + rounds as usize);
}
