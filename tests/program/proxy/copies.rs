//! Copies of requests for the node that would lead next.

use highlander::runtime::metrics::Counter;
use highlander::wire::remote_write::protocol::Protocol;

use crate::proxy::cluster::{ask, first_to_lead, node, ports};
use crate::proxy::handover::{now_ms, write};
use crate::proxy::hold_dir::{assert_standby_takes_over, push_with_standby_ahead};
use crate::support::*;

/// The leader and the other node.
fn pair(driver: &str, endpoint: &Endpoint) -> [Proxy; 2] {
    let ports = ports(2);
    let first = first_to_lead(&ports);
    [first, 1 - first].map(|place| {
        Proxy::with(driver, endpoint.address, |cli| {
            node(&ports, place)(cli);
            cli.health_expiry_max = Some("10s".into());
        })
    })
}

#[test]
fn the_next_leader_sends_what_the_last_one_held_if_the_promoted_source_is_gone_too() {
    on_each_driver(|driver| {
        let (endpoint, start) = (Endpoint::storage(), now_ms() - 10_000);
        let [leader, other] = pair(driver, &endpoint);
        // Requests without samples: the nodes hear of each other within a second.
        let empty = |source, weight| remote_write(source, weight, "prometheus.WriteRequest", &[0]);
        until("copies flow", || {
            assert_eq!(
                [("a", 5), ("b", 1)].map(|it| ask(&leader, &empty(it.0, it.1)).status),
                [204; 2]
            );
            leader.count(Counter::CopiesSent) > 0
        });
        let _open = push_with_standby_ahead(&leader, start);
        assert_eq!(leader.count(Counter::CopiesUnsent), 0);
        leader.running.stop();
        assert_standby_takes_over(&other, &endpoint, start);
    });
}

#[test]
fn copies_without_a_token_are_refused_and_reach_no_endpoint() {
    let endpoint = Endpoint::storage();
    let [leader, _other] = pair("epoll", &endpoint);
    assert_eq!(ask(&leader, &write("a", 5, Protocol::V1, now_ms(), 1.0)).status, 204);
    let copies = b"POST /copies?highlander_source=a&highlander_weight=5 HTTP/1.1\r\nHost: a\r\nExpect: copies\r\nContent-Length: 1\r\n\r\nx";
    assert_eq!(leader.connect().ask(copies).status, 503);
    assert_eq!(endpoint.got().len(), 1);
}
