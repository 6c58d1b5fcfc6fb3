//! An haproxy before the proxy, as an operator has one. It names its clients in each supported way,
//! and two clients behind it are two sources.
//!
//! `.ci/install` brings haproxy; without it the test fails.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::guard::Guard;
use crate::proxy::arrival::{bodies, connect_from};
use crate::support::*;

/// Starts haproxy before `proxy`, with extra lines in the section of its servers, and options
/// after the server.
fn haproxy(name: &str, proxy: SocketAddr, section: &str, server: &str) -> (Guard, SocketAddr) {
    let address = unused_address();
    let config = format!(
        "defaults\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\n\
         listen sources\n  bind {address}\n  {section}\n  server one {proxy} {server}\n"
    );
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("balancer-{name}.cfg"));
    fs::write(&file, config).expect("a new file");
    let mut command = Command::new("/usr/sbin/haproxy");
    command.args(["-db", "-f"]).arg(file).stdout(Stdio::null()).stderr(Stdio::null());
    let child = Guard::spawn(&mut command);
    until("it listens", || TcpStream::connect(address).is_ok());
    (child, address)
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs haproxy")]
fn behind_an_haproxy_two_clients_are_two_sources() {
    let ways = [
        ("line", "mode tcp", "send-proxy"),
        ("block", "mode tcp", "send-proxy-v2"),
        ("block-http", "mode http", "send-proxy-v2"),
        ("forwarded", "mode http\n  option forwardfor\n  http-reuse always", ""),
        ("both", "mode http\n  option forwardfor\n  http-reuse always", "send-proxy-v2"),
    ];
    on_each_driver(|driver| {
        for (name, section, server) in ways {
            let endpoint = Endpoint::storage();
            let proxy = Proxy::with(driver, endpoint.address, |cli| {
                cli.trusted_proxies = vec!["127.0.0.1".into()];
            });
            let (_balancer, address) = haproxy(name, proxy.address, section, server);
            let mut one = connect_from("127.0.0.3", address);
            let mut other = connect_from("127.0.0.4", address);
            for _ in 0..5 {
                for (client, body) in [(&mut one, "one"), (&mut other, "other")] {
                    assert_eq!(client.ask(&push(5, body.as_bytes())).status, 204, "{name}");
                }
            }
            assert_eq!(bodies(&endpoint), ["one"; 5], "{name}");
        }
    });
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs haproxy")]
fn behind_an_haproxy_that_is_not_trusted_they_are_one() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::start("epoll", endpoint.address);
    let section = "mode http\n  option forwardfor";
    let (_balancer, address) = haproxy("untrusted", proxy.address, section, "");
    for ip in ["127.0.0.3", "127.0.0.4"] {
        assert_eq!(connect_from(ip, address).ask(&push(5, b"x")).status, 204);
    }
    assert_eq!(endpoint.got().len(), 2);
}
