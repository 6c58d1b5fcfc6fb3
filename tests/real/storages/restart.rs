//! The storage, or a part of it, ends and comes back while a pair writes.

use std::thread;
use std::time::Duration;

use serde_json::json;

use super::command;
use super::cortex::Cortex;
use super::live::{A, B, Live, Setup};
use super::tenant::Tenant;
use super::thanos::{Ring, Thanos};
use crate::program::fresh_dir;
use crate::series::JOB;
use crate::target::now_ms;

/// Longer than two batches of a replica, and than the expiry of a silent source.
const DOWN: Duration = Duration::from_secs(12);

/// Asserts that the tenant is whole by the judge, by `verify`, and by the proxy's status.
fn assert_nothing_lost(live: &Live, tenant: &Tenant, changes_max: usize) {
    let period = live.from_ms / 1000..now_ms() / 1000;
    live.assert_whole(changes_max);
    let replicas = [A, B].map(|it| live.replica(it));
    let outcome = command::run(&["verify", "--match", JOB], tenant, replicas, &period);
    assert!(
        outcome.code == Some(0) && outcome.result["stored_samples"].as_u64() > Some(0),
        "{outcome}"
    );
    live.assert_no_loss_listed();
}

#[test]
#[ignore = "needs Cortex: .ci/long storages"]
fn cortex_is_restarted_and_then_killed_with_the_promoted_replica_and_nothing_is_lost() {
    let dir = fresh_dir("cortex-restart");
    // For these seconds Cortex answers, although its ingester is not in the ring.
    let mut cortex = Cortex::start(&dir, &["-ingester.final-sleep=5s", "-ingester.join-after=8s"]);
    let tenant = cortex.tenant("team");
    let mut live = Live::start(&dir, Setup::new(&tenant));
    cortex.stop();
    cortex.start_again();
    live.await_run_of(A);
    cortex.kill();
    thread::sleep(DOWN);
    // A Prometheus does not send after its start what it had not sent before.
    live.kill(A);
    live.start_replica(A);
    thread::sleep(DOWN);
    cortex.start_again();
    assert_nothing_lost(&live, &tenant, 2);
}

/// The other Receives keep their part of a request that gets 503, and answer its retry with 409.
#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_without_replication_restarts_a_receive_and_no_loss_is_listed() {
    let dir = fresh_dir("thanos-restart");
    let mut thanos = Thanos::start(&dir, Ring { receives: 3, copies: 1 }, &json!({}), &[]);
    let tenant = thanos.tenant("team");
    let live = Live::start(&dir, Setup::new(&tenant));
    thanos.receives[1].stop();
    thread::sleep(DOWN);
    thanos.receives[1].start_again();
    thanos.await_stores(&tenant);
    assert_nothing_lost(&live, &tenant, 2);
}

/// Query's deduplication skips samples where it changes to another Receive's copy.
#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_with_replication_restarts_its_receives_in_turn_and_verify_finds_nothing() {
    let dir = fresh_dir("thanos-rollout");
    let mut thanos = Thanos::start(&dir, Ring { receives: 3, copies: 3 }, &json!({}), &[]);
    let tenant = thanos.tenant("team");
    let live = Live::start(&dir, Setup::new(&tenant));
    for number in (0..3).rev() {
        thanos.receives[number].stop();
        thread::sleep(DOWN);
        thanos.receives[number].start_again();
        thanos.await_stores(&tenant);
        live.await_run_of(A);
    }
    assert_nothing_lost(&live, &tenant, 2);
}

/// The last Receive keeps the promoted replica's samples in spite of its 503. While another Receive is
/// down, a standby's sample that is older than those gets 500, and no retry can change that.
#[test]
#[ignore = "needs Thanos: .ci/long storages"]
fn thanos_gets_new_samples_again_after_a_failover_without_a_quorum() {
    let dir = fresh_dir("thanos-quorum");
    let mut thanos = Thanos::start(&dir, Ring { receives: 3, copies: 3 }, &json!({}), &[]);
    let tenant = thanos.tenant("team");
    let mut live = Live::start(&dir, Setup::new(&tenant));
    thanos.receives[2].kill();
    live.await_run_of(A);
    thanos.receives[1].kill();
    thread::sleep(DOWN);
    live.kill(A);
    thread::sleep(DOWN);
    thanos.receives[1].start_again();
    let back_ms = now_ms();
    live.await_run_of(B);
    let period = back_ms..now_ms();
    let gaps = live.gaps(&live.await_load(&tenant, period.end), &period);
    assert_eq!((gaps.missing_ms, gaps.doubled), (0, 0), "since the quorum is back: {gaps}");
}
