//! Two nodes of a cluster that take their leases from an etcd: only one of them forwards.

use std::net::SocketAddr as Address;
use std::thread::sleep;
use std::time::{Duration, Instant};

use highlander::base::limits::{CLAIM_TIMEOUT, LEASE_TTL};
use highlander::base::time::Millis;
use highlander::cluster::group_status::GroupKey;
use highlander::cluster::io::etcd_thread::EtcdThread;
use highlander::cluster::io::lease_sync::LeaseSync;
use highlander::cluster::member::{ClusterMember, LeaseKind, MemberSettings};
use highlander::cluster::node::Node as Identity;
use highlander::election::source::GroupName;
use highlander::runtime::clock::Clock;
use highlander::runtime::log::{Format, Level, Log};
use highlander::runtime::metrics::Counter;

use crate::etcd::node::{Node, config};
use crate::etcd::relay::Relay;
use crate::etcd::server::Server;
use crate::support::{Endpoint, Proxy, push, until, unused_address};

/// Two nodes; each reaches the etcd through a relay of its own, which can be cut.
struct TwoNodes {
    endpoint: Endpoint,
    nodes: Vec<Proxy>,
    relays: Vec<Relay>,
}

impl TwoNodes {
    fn start(server: &Server) -> TwoNodes {
        let endpoint = Endpoint::storage();
        let addresses: Vec<String> = (0..2).map(|_| unused_address().to_string()).collect();
        let relays: Vec<Relay> = (0..2).map(|_| Relay::start(&server.host())).collect();
        let nodes = addresses.iter().zip(&relays).map(|(address, relay)| {
            Proxy::with("epoll", endpoint.address, |cli| {
                cli.cores = Some("1".into());
                cli.cluster_bind = Some(address.clone());
                cli.cluster_connect = addresses.clone();
                cli.cluster_lease = vec![format!("etcd://{}", relay.host())];
                cli.log_level = Some("info".into());
            })
        });
        let nodes = nodes.collect();
        TwoNodes { endpoint, nodes, relays }
    }

    /// Pushes to a node until it accepts the request.
    fn await_taken(&self, node: usize, wait_max: Duration) {
        let start = Instant::now();
        while self.nodes[node].connect().ask(&push(1, b"x")).status != 204 {
            assert!(start.elapsed() < wait_max, "node {node} takes nothing");
            sleep(Duration::from_millis(20));
        }
    }

    fn relayed(&self, node: usize) -> u64 {
        self.nodes[node].count(Counter::Relayed)
    }

    fn forwarded(&self, node: usize) -> u64 {
        self.nodes[node].count(Counter::Forwarded)
    }

    /// The leader: it forwards a request that is pushed to it directly.
    fn leader(&self) -> usize {
        let before = [self.forwarded(0), self.forwarded(1)];
        self.await_taken(0, Duration::from_secs(20));
        (0..2).find(|node| self.forwarded(*node) > before[*node]).expect("one of them forwards")
    }
}

const WAIT: Duration = Duration::from_secs(20);

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_leader_that_is_cut_off_from_the_etcd_gives_the_lead_to_the_other() {
    let server = Server::start("cluster-cut");
    let two = TwoNodes::start(&server);
    let leader = two.leader();
    let other = 1 - leader;
    two.await_taken(other, WAIT);
    assert!(two.relayed(other) > 0, "it relays");
    two.relays[leader].cut();
    let before = two.forwarded(leader);
    sleep(Duration::from(LEASE_TTL) + Duration::from(CLAIM_TIMEOUT));
    let alone = two.forwarded(other);
    two.await_taken(other, WAIT);
    assert!(two.forwarded(other) > alone, "it leads now");
    let after = two.forwarded(leader);
    assert_eq!(after, before, "what it has no lease for it does not send");
    two.await_taken(leader, WAIT);
    assert!(two.relayed(leader) > 0, "and it relays to the new one");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn without_an_etcd_no_node_leads_and_nothing_is_sent() {
    let mut server = Server::start("cluster-dead");
    let two = TwoNodes::start(&server);
    two.leader();
    two.await_taken(0, WAIT);
    two.await_taken(1, WAIT);
    server.kill();
    sleep(Duration::from(LEASE_TTL));
    let sent = two.endpoint.got().len();
    for node in &two.nodes {
        assert_eq!(node.connect().ask(&push(1, b"x")).status, 503);
    }
    assert_eq!(two.endpoint.got().len(), sent);
    server.start_again();
    two.await_taken(0, WAIT);
    two.await_taken(1, WAIT);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_leader_that_stops_gives_its_lease_back_at_once() {
    let server = Server::start_with_long_leases("cluster-stop");
    let mut two = TwoNodes::start(&server);
    let leader = two.leader();
    two.await_taken(1 - leader, WAIT);
    let stopped = two.nodes.remove(leader);
    let expired = server.expired_leases();
    stopped.running.stop();
    two.await_taken(0, WAIT);
    assert_eq!(server.expired_leases(), expired, "it did not wait for the lease to end");
}

/// Long enough for a node to notice that it stood still, and for a renewal to wait for it.
const STILL: Millis = Millis(1_200);

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_node_that_stood_still_does_not_lead_on_a_lease_that_it_has_given_back() {
    let server = Server::start_with_long_leases("stood-still");
    let (clock, config) = (Clock::start(), config(&[server.host()]));
    let me = Address::from(([127, 0, 0, 1], 1));
    let setting = MemberSettings {
        me: Identity { address: me, generation: 1 },
        listen: me,
        leases: LeaseKind::External,
        settle_max: STILL,
        seed: 1,
    };
    // The configured peer does not exist.
    let peers = [Address::from(([127, 0, 0, 1], 2))];
    let mut member = ClusterMember::new(setting, &peers, clock.now());
    let group = GroupName::default();
    let log = Log::start(Level::Info, Format::Text).expect("a log thread");
    let etcd =
        EtcdThread::start(&config, "cluster", "a", clock, &log).expect("a good configuration");
    let mut leases = LeaseSync::new(etcd);
    let key = GroupKey::of(&group);
    member.on_group_added(&group, clock.now());
    let mut step = |member: &mut ClusterMember| {
        sleep(Duration::from_millis(20));
        member.on_time(clock.now());
        leases.exchange(member, clock.now());
        member.led_groups().any(|led| clock.now() < led.until)
    };
    let deadline = Instant::now() + WAIT;
    while !step(&mut member) {
        assert!(Instant::now() < deadline, "it never leads");
    }
    let mut other = Node::start(&config, "b", clock);
    other.want(&[key]);
    other.wait("the holder", |other| other.knows_holder(key, "a"));
    sleep(STILL.into());
    assert!(!step(&mut member) && !member.leadership().is_settled());
    other.wait("the key", |other| other.until(key).is_some());
    assert_eq!(server.expired_leases(), 0, "the key was given back");
    until("it has settled", || {
        assert!(!step(&mut member), "two lead");
        member.leadership().is_settled()
    });
    assert!(!(0..50).any(|_| step(&mut member)), "two lead");
    leases.stop();
}
