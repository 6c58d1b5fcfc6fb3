//! Leases from real etcds: one node holds a key, and never two at once.
//!
//! All nodes of a test share one clock, so that their promises can be compared. `.ci/install`
//! installs etcd and openssl; if one is missing the test fails.

mod cluster;
mod node;
mod relay;
mod server;

use std::thread::sleep;
use std::time::Duration;

use highlander::base::limits::{LEASE_ENTRIES_PER_PAGE, LEASE_REQUEST_TIMEOUT, LEASE_TTL};
use highlander::cluster::etcd_api::GRANT_PATH;
use highlander::cluster::etcd_lease::LeaseEvent;
use highlander::cluster::group_status::GroupKey;
use highlander::cluster::io::etcd_client::{EtcdClient, EtcdLogin, EtcdTls};
use highlander::cluster::io::etcd_thread::LeaseCommand;
use highlander::credentials::secret_source::Trimmed;
use highlander::runtime::clock::Clock;
use rustix::process::Signal;

use node::{Node, config, never_two};
use relay::Relay;
use server::Server;

use crate::support::{Endpoint, until};

const KEY: GroupKey = GroupKey(0xfeed);

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn of_two_nodes_that_want_the_same_keys_each_key_goes_to_one() {
    let server = Server::start_with_long_leases("same-keys");
    let clock = Clock::start();
    // The keys do not fit into one request.
    let keys: Vec<GroupKey> = (0..150).map(GroupKey).collect();
    let hosts = [server.host()];
    let mut a = Node::start(&config(&hosts), "a", clock);
    let mut b = Node::start(&config(&hosts), "b", clock);
    for part in keys.chunks(10) {
        a.want(part);
        b.want(part);
    }
    a.wait("a key or a holder of each", |node| keys.iter().all(|key| node.knows(*key)));
    b.wait("a key or a holder of each", |node| keys.iter().all(|key| node.knows(*key)));
    for key in &keys {
        let (a_has, b_has) = (a.until(*key).is_some(), b.until(*key).is_some());
        assert!(a_has != b_has, "{key:?}: a {a_has}, b {b_has}");
        let (loser, winner) = if a_has { (&b, "a") } else { (&a, "b") };
        assert!(loser.had_event(&LeaseEvent::HeldByOther { key: *key, holder: winner.into() }));
    }
    // A quick node may have got all of them.
    let (holder, other) =
        if a.until(keys[0]).is_some() { (&mut a, &mut b) } else { (&mut b, &mut a) };
    let more = holder.renewals() + 3;
    holder.wait("renewals", |node| node.renewals() >= more);
    other.take_in();
    never_two(&a, &b);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn holders_of_many_keys_are_read_in_pages() {
    let server = Server::start_with_long_leases("pages");
    let others: Vec<GroupKey> =
        (0..2 * LEASE_ENTRIES_PER_PAGE as u64 + 100).map(|place| GroupKey(2 * place)).collect();
    server.hold(&others, "other");
    let last = others[others.len() - 1];
    let (free, held) =
        ([GroupKey(1), GroupKey(last.0 + 1)], [others[0], others[others.len() / 2], last]);
    let mut node = Node::start(&config(&[server.host()]), "a", Clock::start());
    node.want(&[&free[..], &held].concat());
    node.wait("its keys, and the holder of the others", |node| {
        free.iter().all(|key| node.until(*key).is_some())
            && held.iter().all(|key| node.knows_holder(*key, "other"))
    });
    let more = node.renewals() + 2 * free.len();
    node.wait("renewals, and a round without a failure", |node| {
        node.renewals() >= more && !node.is_unreachable()
    });
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_key_that_is_given_back_goes_to_the_other_at_once() {
    let server = Server::start_with_long_leases("give-back");
    let clock = Clock::start();
    let hosts = ["127.0.0.1:1".to_owned(), server.host()];
    let mut a = Node::start(&config(&hosts), "a", clock);
    let mut b = Node::start(&config(&hosts), "b", clock);
    let other = GroupKey(1);
    a.want(&[KEY, other]);
    a.wait("both keys", |node| node.until(KEY).is_some() && node.until(other).is_some());
    b.want(&[KEY, other]);
    b.wait("both holders", |node| node.knows(KEY) && node.knows(other));

    a.ask(LeaseCommand::Release(vec![other]));
    b.wait("the released key", |node| node.until(other).is_some());
    assert_eq!(b.until(KEY), None);

    a.stop();
    b.wait("the key of the one that stopped", |node| node.until(KEY).is_some());
    assert_eq!(server.expired_leases(), 0, "it did not wait for the lease to end");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_node_that_is_cut_off_is_followed_only_after_its_promise_has_ended() {
    let server = Server::start("cut-off");
    let relay = Relay::start(&server.host());
    let clock = Clock::start();
    let mut a = Node::start(&config(&[relay.host()]), "a", clock);
    let mut b = Node::start(&config(&[server.host()]), "b", clock);
    a.want(&[KEY]);
    a.wait("the key", |node| node.until(KEY).is_some());
    b.want(&[KEY]);
    b.wait("the holder", |node| node.knows(KEY));
    let renewals = a.renewals();
    a.wait("a renewal", |node| node.renewals() > renewals);

    relay.cut();
    a.wait("the loss of etcd", Node::is_unreachable);
    b.wait("the key", |node| node.until(KEY).is_some());
    a.take_in();
    never_two(&a, &b);
    assert!(server.expired_leases() > 0, "the lease has run out");

    relay.heal();
    a.wait("its loss", |node| node.had_event(&LeaseEvent::Lost { key: KEY }));
    a.wait("its successor", |node| node.knows_holder(KEY, "b"));
    a.wait("the way to etcd", |node| !node.is_unreachable());
    never_two(&a, &b);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn an_etcd_that_dies_prolongs_nothing_and_serves_again_once_it_is_back() {
    let mut server = Server::start("restart");
    let clock = Clock::start();
    let mut a = Node::start(&config(&[server.host()]), "a", clock);
    a.want(&[KEY]);
    a.wait("the key", |node| node.until(KEY).is_some());
    server.kill();
    let died = clock.now();
    a.wait("the loss of etcd", Node::is_unreachable);
    sleep(seconds(1.0));
    a.take_in();
    let end = a.until(KEY);
    assert!(end <= Some(died.after(LEASE_TTL)), "{end:?}");
    server.start_again();
    a.wait("the way to etcd", |node| !node.is_unreachable());
    a.wait("a promise", |node| node.until(KEY) > end);
    let mut b = Node::start(&config(&[server.host()]), "b", clock);
    b.want(&[KEY]);
    b.wait("the holder", |node| node.knows_holder(KEY, "a"));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn an_etcd_that_hangs_for_longer_than_a_lease_makes_no_two_holders() {
    let server = Server::start("hang");
    let clock = Clock::start();
    let mut a = Node::start(&config(&[server.host()]), "a", clock);
    let mut b = Node::start(&config(&[server.host()]), "b", clock);
    a.want(&[KEY]);
    a.wait("the key", |node| node.until(KEY).is_some());
    b.want(&[KEY]);
    b.wait("the holder", |node| node.knows(KEY));
    server.signal(Signal::STOP);
    let hung = clock.now();
    a.wait("the loss of etcd", Node::is_unreachable);
    b.wait("the loss of etcd", Node::is_unreachable);
    sleep(Duration::from(LEASE_TTL) + seconds(1.0));
    a.take_in();
    assert!(a.until(KEY) <= Some(hung.after(LEASE_TTL)));
    server.signal(Signal::CONT);
    a.wait("the way to etcd", |node| !node.is_unreachable());
    b.wait("the way to etcd", |node| !node.is_unreachable());
    let back = clock.now();
    while a.until(KEY).max(b.until(KEY)) < Some(back) {
        a.take_in();
        b.take_in();
        sleep(seconds(0.05));
        assert!(clock.now() < back.after(LEASE_TTL.times(5)), "nobody has it");
    }
    sleep(seconds(1.5));
    a.take_in();
    b.take_in();
    never_two(&a, &b);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn of_three_etcds_one_may_hang() {
    let servers = Server::start_cluster("three", 3);
    let clock = Clock::start();
    let hosts: Vec<String> = servers.iter().map(Server::host).collect();
    let mut a = Node::start(&config(&hosts), "a", clock);
    let mut b = Node::start(&config(&hosts), "b", clock);
    a.want(&[KEY]);
    a.wait("the key", |node| node.until(KEY).is_some());
    b.want(&[KEY]);
    b.wait("the holder", |node| node.knows(KEY));
    // Both nodes ask this server first, whether it leads or not.
    servers[0].signal(Signal::STOP);
    let hung = clock.now();
    a.wait("a later promise", |node| node.until(KEY) > Some(hung.after(LEASE_TTL)));
    b.take_in();
    assert_eq!(b.until(KEY), None);
    assert!(!a.had_event(&LeaseEvent::Lost { key: KEY }));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_user_logs_in_and_again_when_its_token_is_not_known_any_more() {
    let mut server = Server::start("login");
    server.enable_login("lessee", "s3cret", "highlander/cluster/");
    let clock = Clock::start();
    let mut with_login = config(&[server.host()]);
    let mut nobody = Node::start(&with_login, "nobody", clock);
    let login = |password: &str| EtcdLogin { user: "lessee".into(), password: password.into() };
    with_login.login = Some(login("wrong"));
    let mut wrong = Node::start(&with_login, "wrong", clock);
    // The file has been renewed since the configuration was read.
    let (file, mut renewed) = (crate::support::temp_file("s3cret\n"), login("s3cret of before"));
    renewed.password.file = Some((file.to_path_buf(), Trimmed::LineEnd));
    with_login.login = Some(renewed);
    assert!(!format!("{with_login:?}").contains("s3cret"));
    let mut a = Node::start(&with_login, "a", clock);
    for node in [&mut nobody, &mut wrong, &mut a] {
        node.want(&[KEY]);
    }
    a.wait("the key", |node| node.until(KEY).is_some());
    nobody.wait("a refusal", Node::is_unreachable);
    wrong.wait("a refusal", Node::is_unreachable);

    server.kill();
    a.wait("the loss of etcd", Node::is_unreachable);
    server.start_again();
    let back = clock.now();
    a.wait("a promise with a new token", |node| node.until(KEY) > Some(back.after(LEASE_TTL)));
    nobody.take_in();
    wrong.take_in();
    assert!(!nobody.knows(KEY) && !wrong.knows(KEY));
}

#[test]
fn a_login_and_a_new_lease_may_take_longer_than_a_renewal() {
    let etcd = Endpoint::start(|_| {
        // This stands for bcrypt, and for a slow disk.
        sleep(Duration::from(LEASE_REQUEST_TIMEOUT) + seconds(0.1));
        b"HTTP/1.1 200 OK\r\nContent-Length: 13\r\n\r\n{\"token\":\"t\"}".to_vec()
    });
    let mut with_login = config(&[etcd.address.to_string()]);
    with_login.login = Some(EtcdLogin { user: "lessee".into(), password: "s3cret".into() });
    let mut client = EtcdClient::new(&with_login, Clock::start()).expect("it has no files");
    until("both are answered in time", || client.ask(GRANT_PATH, b"{}", &|| true).is_ok());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_user_is_no_fault_while_logins_are_off() {
    let server = Server::start("login-off");
    let mut with_login = config(&[server.host()]);
    with_login.login = Some(EtcdLogin { user: "lessee".into(), password: "s3cret".into() });
    let mut node = Node::start(&with_login, "a", Clock::start());
    node.want(&[KEY]);
    node.wait("the key", |node| node.until(KEY).is_some());
    server.enable_login("lessee", "s3cret", "highlander/cluster/");
    let more = node.renewals() + 2;
    node.wait("renewals with a login", |node| node.renewals() >= more);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn a_certificate_with_a_name_is_reported_as_refused_once_logins_are_on() {
    let (server, files) = Server::start_with_tls("named");
    let clock = Clock::start();
    let pair = |name| (files.certificate(name), files.key(name));
    let mut with_tls = config(&[server.host()]);
    let mut use_certificate = |name| {
        let ca_file = Some(files.certificate("ca"));
        with_tls.tls = Some(EtcdTls { ca_file, certificate: Some(pair(name)) });
        with_tls.clone()
    };
    let named = use_certificate("client");
    let mut client = EtcdClient::new(&named, clock).expect("good files");
    for (path, body) in Server::login_requests("lessee", "s3cret", "highlander/cluster/") {
        // A request that was given up may have been done: then etcd refuses the next one.
        let mut is_done = || match client.ask(&path, body.to_string().as_bytes(), &|| true) {
            Ok(_) => true,
            Err(error) => !error.to_string().contains("timeout"),
        };
        assert!((0..60).any(|_| is_done()), "{path}");
    }
    let mut nameless = use_certificate("nameless");
    nameless.login = Some(EtcdLogin { user: "lessee".into(), password: "s3cret".into() });
    for (config, is_good) in [(named, false), (nameless, true)] {
        let mut node = Node::start(&config, "a", clock);
        node.want(&[KEY]);
        node.wait("the key, or why not", |node| match is_good {
            true => node.until(KEY).is_some(),
            false => node.trouble().is_some_and(|it| it.contains("without a common name")),
        });
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs etcd")]
fn tls_needs_the_right_authority_and_the_right_certificate() {
    let (server, files) = Server::start_with_tls("tls");
    let clock = Clock::start();
    let mut with_tls = config(&[server.host()]);
    let mut start = |name: &str, ca: Option<&str>, certificate: Option<&str>| {
        let pair = |name| (files.certificate(name), files.key(name));
        let ca_file = ca.map(|name| files.certificate(name));
        with_tls.tls = Some(EtcdTls { ca_file, certificate: certificate.map(pair) });
        let node = Node::start(&with_tls, name, clock);
        node.want(&[KEY]);
        node
    };
    // Once the server works, a refusal has no other reason.
    let mut a = start("a", Some("ca"), Some("client"));
    a.wait("the key", |node| node.until(KEY).is_some());
    for (name, ca, certificate, reason) in [
        // The server closes at once: its reason comes through only by chance.
        ("stranger", Some("ca"), None, "127.0.0.1:"),
        ("forger", Some("ca"), Some("forged"), "127.0.0.1:"),
        ("doubter", Some("other"), Some("client"), "UnknownIssuer"),
        ("system", None, Some("client"), "UnknownIssuer"),
    ] {
        let mut node = start(name, ca, certificate);
        node.wait(reason, |node| node.trouble().is_some_and(|trouble| trouble.contains(reason)));
        assert!(!node.knows(KEY));
    }
}
