//! Planned stops and mirrors, seen from outside: each round is stored once, whichever node had it.
//! `a` is promoted. Both scrape once a second, and push that faster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use highlander::base::limits::COPIES_BATCH_BYTES;
use highlander::cluster::spreading::STEADY_AFTER;
use highlander::election::mirror_state::MirrorReach;
use highlander::runtime::metrics::Counter;

use crate::proxy::cluster::{ask, first_to_lead, node, ports};
use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::*;
use crate::support::*;

const MODES: [&str; 2] = ["relay", "mirror"];
const A: usize = 0;
const B: usize = 1;
/// The rounds that both have delivered before anything happens.
const HEALTHY: i64 = 5;

struct Scene {
    storage: Storage,
    is_down: Arc<AtomicBool>,
    ports: Vec<u16>,
    mode: &'static str,
    names: Vec<String>,
    start: i64,
}

impl Scene {
    fn new(mode: &'static str, series: usize) -> Scene {
        let is_down = Arc::new(AtomicBool::new(false));
        let asked = is_down.clone();
        let storage = Storage::start(move |got| match asked.load(Ordering::SeqCst) {
            true if !got.points.is_empty() => Verdict::refuse(503, "down"),
            _ => Verdict::take(),
        });
        let (names, start) = (names(series), long_ago_ms());
        Scene { storage, is_down, ports: ports(2), mode, names, start }
    }

    /// Starts a node without copies, so that only a transfer can tell it anything.
    fn node(&self, place: usize) -> Proxy {
        let proxy = Proxy::with("epoll", self.storage.endpoint.address, |cli| {
            node(&self.ports, place)(cli);
            cli.cluster_mode = Some(self.mode.into());
            cli.health_expiry_max = Some("10s".into());
            cli.cluster_copies = Some("false".into());
        });
        // A request without samples, of another group: it is taken once the node has heard its peer.
        let other = request("a", 1, "X-Scope-OrgID: other\r\n", &[]);
        assert_eq!(ask(&proxy, &other).status, 204);
        proxy
    }

    fn round(&self, replica: usize, round: i64) -> Vec<u8> {
        let (name, weight) = [("a", 5), ("b", 1)][replica];
        let time = self.start + 1000 * round + 300 * replica as i64;
        request(name, weight, "", &scrape(&self.names, time))
    }

    fn push(&self, node: &Proxy, replica: usize, round: i64) {
        assert_eq!(ask(node, &self.round(replica, round)).status, 204);
    }

    fn push_healthy(&self, node: &Proxy) {
        (0..HEALTHY).for_each(|round| [A, B].into_iter().for_each(|it| self.push(node, it, round)));
    }

    /// Restarts both nodes, of which the first leads. The group moves twice, each time to a new process.
    fn restart_in_turn(&self, leader: Proxy) -> Proxy {
        let other = self.node(1);
        leader.running.stop();
        let first = self.node(0);
        other.running.stop();
        first
    }

    fn assert_each_round_once(&self, end: i64) {
        for name in [&self.names[0], &self.names[self.names.len() - 1]] {
            let rounds = || self.storage.times(name).into_iter().map(|it| (it - self.start) / 1000);
            until("the last round is stored", || {
                sleep(Duration::from_millis(50));
                rounds().next_back() >= Some(end - 1)
            });
            assert_eq!(Vec::from_iter(rounds()), Vec::from_iter(0..end), "{}", self.mode);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "is slow unoptimised")]
fn after_a_rolling_restart_the_standbys_late_rounds_are_covered_by_a_table_of_several_chunks() {
    for mode in MODES {
        // An entry has more than 50 bytes.
        let scene = Scene::new(mode, COPIES_BATCH_BYTES / 50);
        let leader = scene.node(0);
        scene.push_healthy(&leader);
        (HEALTHY..7).for_each(|round| scene.push(&leader, A, round));
        let leader = scene.restart_in_turn(leader);
        // The promoted source has died meanwhile.
        (HEALTHY..9).for_each(|round| scene.push(&leader, B, round));
        scene.assert_each_round_once(9);
        leader.running.stop();
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_group_moves_to_its_node_once_that_has_been_well_for_a_minute() {
    let mut scene = Scene { start: now_ms(), ..Scene::new("relay", 10) };
    if first_to_lead(&scene.ports) == 0 {
        scene.ports.reverse();
    }
    let first = scene.node(0);
    let mut round = 0;
    let mut push_in_time = || {
        sleep(Duration::from_millis((scene.start + 1000 * round - now_ms()).max(0) as u64));
        [A, B].into_iter().for_each(|replica| scene.push(&first, replica, round));
        round += 1;
    };
    push_in_time();
    let (began, joined) = (Instant::now(), scene.node(1));
    while first.count(Counter::Relayed) < 10 {
        assert!(began.elapsed() < Duration::from_secs(240), "the group stays");
        push_in_time();
    }
    assert!(began.elapsed() >= Duration::from(STEADY_AFTER));
    scene.assert_each_round_once(round);
    [first, joined].into_iter().for_each(|it| it.running.stop());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_rolling_restart_in_an_outage_with_a_dead_promoted_source_keeps_the_standbys_rounds() {
    for mode in MODES {
        let scene = Scene::new(mode, 10);
        let leader = scene.node(0);
        let mut open = leader.connect();
        for round in 0..HEALTHY {
            until("it is taken", || open.ask(&scene.round(A, round)).status == 204);
            scene.push(&leader, B, round);
        }
        scene.is_down.store(true, Ordering::SeqCst);
        assert_eq!(open.ask(&scene.round(A, HEALTHY)).status, 503);
        (HEALTHY..20).for_each(|round| scene.push(&leader, B, round));
        drop(open);
        let leader = scene.restart_in_turn(leader);
        scene.is_down.store(false, Ordering::SeqCst);
        scene.assert_each_round_once(20);
        leader.running.stop();
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_lost_source_is_not_promoted_again_because_a_node_has_left() {
    let scene = Scene::new("relay", 10);
    let leader = scene.node(0);
    scene.push_healthy(&leader);
    let (other, mut standby, mut round) = (scene.node(1), leader.connect(), HEALTHY);
    let mut push_standby = || {
        assert_eq!(standby.ask(&scene.round(B, round)).status, 204);
        sleep(Duration::from_millis(200));
        round += 1;
    };
    // The tenant "other" loses its only source at about the same time, which is a hand-over too.
    let promoted = || -> Vec<String> {
        let own = leader.history().into_iter().filter(|it| it.group.tenant.is_empty());
        own.map(|it| it.to).collect()
    };
    until("the standby takes over", || {
        push_standby();
        promoted().last().is_some_and(|it| it == "b")
    });
    let before = promoted();
    other.running.stop();
    (0..15).for_each(|_| push_standby());
    scene.assert_each_round_once(round);
    assert_eq!(promoted(), before);
    leader.running.stop();
}

#[test]
fn a_mirror_that_alone_is_pushed_to_gets_all_that_it_has_acknowledged_stored() {
    let scene = Scene::new("mirror", 10);
    let nodes = [0, 1].map(|place| scene.node(place));
    let first = first_to_lead(&scene.ports);
    scene.push(&nodes[first], A, 0);
    let mut clients = [A, B].map(|_| nodes[1 - first].connect());
    let mut round = 1;
    while scene.storage.times("s0").len() < 5 {
        assert!(round < 120, "nothing is stored");
        for replica in [A, B] {
            let request = scene.round(replica, round);
            until("it is taken", || clients[replica].ask(&request).status == 204);
        }
        sleep(Duration::from_millis(500));
        round += 1;
    }
    scene.assert_each_round_once(round);
    nodes.into_iter().for_each(|node| node.running.stop());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_source_that_waits_at_the_leader_for_a_hanging_storage_is_not_said_to_miss_it() {
    static HANGS: AtomicBool = AtomicBool::new(false);
    let storage = Storage::start(|_| {
        while HANGS.load(Ordering::SeqCst) {
            sleep(Duration::from_millis(20));
        }
        Verdict::take()
    });
    let scene = Scene { storage, ..Scene::new("mirror", 10) };
    let nodes = [0, 1].map(|place| scene.node(place));
    let (leader, mirror) =
        (&nodes[first_to_lead(&scene.ports)], &nodes[1 - first_to_lead(&scene.ports)]);
    [leader, mirror].into_iter().for_each(|node| scene.push(node, A, 0));
    HANGS.store(true, Ordering::SeqCst);
    let mut waiting = leader.connect();
    waiting.send(&scene.round(A, 1));
    let mut reach = MirrorReach::Both;
    for round in 1..20 {
        scene.push(mirror, A, round);
        sleep(Duration::from_secs(1));
        for group in mirror.running.admin_state.groups.all().values() {
            reach = group.sources().all.iter().map(|it| it.mirror.reach()).fold(reach, Ord::max);
        }
    }
    HANGS.store(false, Ordering::SeqCst);
    assert!(reach < MirrorReach::OnlyHere);
}

#[test]
fn a_failover_that_the_next_one_cuts_short_in_an_outage_is_listed() {
    let scene = Scene::new("relay", 10);
    let rig = Rig::with(&scene.storage, Way::Direct, Folder::new(), "", |cli| {
        cli.health_expiry = Some("60s".into());
    });
    scene.push_healthy(&rig.proxy);
    scene.is_down.store(true, Ordering::SeqCst);
    let mut round = HEALTHY;
    for source in ["b", "a"] {
        assert_eq!(rig.proxy.connect().ask(&scene.round(A, HEALTHY)).status, 503);
        scene.push(&rig.proxy, B, round);
        assert_eq!(rig.ctl(&["pin", "--source", source, "--no-wait"]).0, Some(0));
        until("it is promoted", || {
            round += 1;
            sleep(Duration::from_millis(200));
            for (replica, round) in [(A, HEALTHY), (B, round)] {
                rig.proxy.connect().ask(&scene.round(replica, round));
            }
            rig.status()["groups"][0]["promoted"] == source
        });
    }
    until("the first is listed", || rig.proxy.history().iter().any(|it| it.to == "b"));
}
