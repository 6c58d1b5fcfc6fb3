//! A follower whose leader gossips as a node should, and answers relayed requests as the test says.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Sender, TryRecvError, channel};
use std::time::{Duration, Instant};

use highlander::base::time::Millis;
use highlander::cluster::member::{ClusterMember, LeaseKind, MemberSettings};
use highlander::cluster::node::Node;
use highlander::election::source::GroupName;
use highlander::runtime::metrics::Counter;
use highlander::wire::seal::{Seal, Stamp};

use crate::proxy::admin::{admin, get, text};
use crate::proxy::cluster::{ask, node, ports};
use crate::proxy::handover::now_ms;
use crate::proxy::storage::{request, scrape};
use crate::support::*;

/// Starts a leader that names `listen` as its data port, and its follower. The leader leaves when the sender is dropped.
fn follower_of(listen: SocketAddr, storage: &Endpoint) -> (Proxy, Sender<()>) {
    let (ports, (keeps, kept), began) = (ports(2), channel(), Instant::now());
    let me = Node { address: SocketAddr::from(([127, 0, 0, 1], ports[0])), generation: 1 };
    let (socket, seal) =
        (UdpSocket::bind(me.address).expect("a free port"), Seal::without_key("highlander"));
    socket.set_read_timeout(Some(Duration::from_millis(10))).expect("it is not zero");
    let mut leader = ClusterMember::new(
        MemberSettings { me, listen, leases: LeaseKind::None, settle_max: Millis(0), seed: 1 },
        &[],
        Millis(0),
    );
    leader.on_time(Millis(0));
    leader.on_group_added(&GroupName::default(), Millis(0));
    std::thread::spawn(move || {
        let (mut buffer, mut stamp) = ([0; 2048], Stamp { process: 1, sequence: 0 });
        while kept.try_recv() == Err(TryRecvError::Empty) {
            if let Some((stamp, payload)) =
                socket.recv(&mut buffer).ok().and_then(|it| seal.open(&buffer[..it]).ok())
            {
                let _ = leader.on_datagram(stamp, &payload, began.elapsed().into());
            }
            leader.on_time(began.elapsed().into());
            for datagram in leader.take_datagrams() {
                stamp.sequence += 1;
                let _ = socket.send_to(
                    &seal.seal([0; 24], stamp, &datagram.payload).expect("it fits"),
                    datagram.to,
                );
            }
        }
    });
    let follower = Proxy::with("epoll", storage.address, |cli| {
        node(&ports, 1)(cli);
        cli.admin = Some("127.0.0.1:0".into());
    });
    until("the follower is ready", || readiness(&follower).status == 200);
    (follower, keeps)
}

fn readiness(node: &Proxy) -> Answer {
    get(&mut admin(node), "/-/ready")
}

fn sample() -> Vec<u8> {
    request("a", 1, "", &scrape(&["up"], now_ms()))
}

#[test]
fn the_421_of_a_node_that_does_not_lead_yet_is_retried_and_reaches_no_sender() {
    let (asked, storage) = (AtomicUsize::new(0), Endpoint::storage());
    let leader = Endpoint::start(move |_| match asked.fetch_add(1, Ordering::Relaxed) {
        0 => {
            b"HTTP/1.1 421 No\r\nX-Highlander-Lead: elsewhere\r\nContent-Length: 0\r\n\r\n".to_vec()
        }
        _ => b"HTTP/1.1 204 No Content\r\n\r\n".to_vec(),
    });
    let (follower, _keeps) = follower_of(leader.address, &storage);
    assert_eq!(ask(&follower, &sample()).status, 204);
    assert_eq!((leader.got().len(), follower.count(Counter::RelayRetried)), (2, 1));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_follower_that_cannot_connect_sends_its_senders_on_until_it_leads() {
    let storage = Endpoint::storage();
    let (follower, keeps) = follower_of(unused_address(), &storage);
    let mut client = follower.connect();
    assert_eq!(client.ask(&sample()).status, 503);
    client.assert_closed();
    let answer = readiness(&follower);
    assert!(
        answer.status == 503 && text(&answer).contains("can't be reached from here"),
        "{answer:?}"
    );
    drop(keeps);
    assert_eq!([ask(&follower, &sample()).status, readiness(&follower).status], [204, 200]);
}
