//! Many clusters and tenants behind one URL: labels name their groups, and none harms another.

use highlander::cli::Cli;
use highlander::runtime::metrics::Counter;

use crate::proxy::cluster::{ask, node, ports};
use crate::proxy::evidence::{Server, never_lost, play, rig_with, soon_lost};
use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::*;
use crate::support::*;

fn as_for_mimir(cli: &mut Cli) {
    (cli.group_labels, cli.replica_labels) = (vec!["cluster".into()], vec!["__replica__".into()]);
}

/// A request that only its labels identify. Each series has a name, and its value of `cluster`. A
/// repeated one is of the next target.
pub fn labelled(replica: &str, all: &[(&str, &str)], at: i64) -> Vec<u8> {
    labelled_with("", replica, all, at)
}

fn labelled_with(lines: &str, replica: &str, all: &[(&str, &str)], at: i64) -> Vec<u8> {
    let one = |(place, own @ (name, cluster)): (usize, &(&str, &str))| {
        let instance = format!("i{}", all[..place].iter().filter(|it| *it == own).count());
        let labels = [("__replica__", replica), ("cluster", cluster), ("instance", &instance)];
        series(&[&[("__name__", *name)], &labels[..], &[("job", "j")]].concat(), at)
    };
    request("", 0, lines, &Vec::from_iter(all.iter().enumerate().flat_map(one)))
}

fn groups(proxy: &Proxy) -> Vec<String> {
    proxy.running.admin_state.groups.all().keys().map(|it| it.labels().1).collect()
}

#[test]
fn clusters_that_share_a_connection_and_their_names_are_each_stored_once_through_any_node() {
    let (storage, ports, start) = (Storage::start(|_| Verdict::take()), ports(2), long_ago_ms());
    let nodes = [0, 1].map(|place| {
        Proxy::with("epoll", storage.endpoint.address, |cli| {
            node(&ports, place)(cli);
            as_for_mimir(cli);
            never_lost(cli);
        })
    });
    // The two clusters have opposite replicas promoted.
    let senders = [("east", "0", 0), ("west", "1", 0), ("east", "1", 300), ("west", "0", 300)];
    let mut clients = nodes.each_ref().map(Proxy::connect);
    for round in 0..6 {
        for (cluster, replica, phase) in senders {
            let push = labelled(
                replica,
                &[(cluster, cluster), ("up", cluster)],
                start + round * 10_000 + phase,
            );
            let answer = if round == 0 {
                ask(&nodes[0], &push)
            } else {
                clients[round as usize % 2].ask(&push)
            };
            assert_eq!(answer.status, 204);
        }
    }
    for (cluster, node) in ["east", "west"].iter().zip(&nodes) {
        until("all rounds are stored", || storage.times(cluster).len() >= 6);
        assert_eq!(storage.times(cluster), Vec::from_iter((0..6).map(|it| start + it * 10_000)));
        assert_eq!(groups(node), ["east", "west"]);
    }
    assert!(nodes.iter().any(|it| it.count(Counter::Relayed) > 0));
}

#[test]
fn rulers_over_two_clusters_have_each_result_stored_once_however_they_batch() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), long_ago_ms());
    let rig = rig_with(&storage, |cli| {
        as_for_mimir(cli);
        never_lost(cli);
    });
    let up =
        series(&[("__name__", "up"), ("cluster", "east"), ("instance", "i"), ("job", "j")], start);
    assert_eq!(ask(&rig.proxy, &request("server", 0, "", &up)).status, 204);
    let mut rulers = [(); 2].map(|()| rig.proxy.connect());
    let times = Vec::from_iter((0..6).map(|it| start + it * 10_000));
    for (round, at) in times.iter().enumerate() {
        for (place, name) in ["0", "1"].into_iter().enumerate() {
            let results = ["east", "west"].map(|cluster| {
                series(&[("__name__", cluster), ("__replica__", name), ("cluster", cluster)], *at)
            });
            let is_mixed = round > 0 && round % 2 == place;
            for body in if is_mixed { vec![results.concat()] } else { results.to_vec() } {
                assert_eq!(rulers[place].ask(&request("", 0, "", &body)).status, 204);
            }
        }
    }
    until("the last round is stored", || storage.times("west").last() == times.last());
    assert_eq!(storage.times("west"), times);
    until("the first result is stored, which had suggested the group 'east'", || {
        let mut stored = storage.times("east");
        stored.sort_unstable();
        stored == times
    });
    until("only the real replicas are listed", || {
        let replicas = rig.status()["health"]["replicas"].take();
        let all = replicas.as_array().into_iter().flatten();
        Vec::from_iter(all.map(|it| it["group"].clone())) == ["", "", "east"]
    });
}

#[test]
fn an_exporters_label_and_metadata_leave_no_group_behind_and_the_label_stays() {
    let storage = Storage::start(|got| {
        match got.label_names.iter().all(|it| it.contains(&b"cluster".to_vec())) {
            true => Verdict::take(),
            false => Verdict::refuse(400, "no cluster"),
        }
    });
    let rig = rig_with(&storage, |cli| {
        as_for_mimir(cli);
        soon_lost(cli);
    });
    let push = |all: &[(&str, &str)]| {
        assert_eq!(ask(&rig.proxy, &labelled("0", all, now_ms())).status, 204)
    };
    push(&[("early", "search")]);
    push(&[("up", "disks")]);
    push(&[("up", "east"), ("up", "east"), ("up", "disks")]);
    until("the first guesses are forgotten", || {
        std::thread::sleep(std::time::Duration::from_millis(100));
        [("up", "east"), ("shards", "search")].iter().for_each(|it| push(&[*it]));
        groups(&rig.proxy) == ["east"]
    });
    let before = storage.requests();
    assert_eq!(ask(&rig.proxy, &request("", 0, "", b"\x1a\x04\x12\x02up")).status, 204);
    assert!(storage.requests() > before && storage.times("early").len() == 1);
    let status = rig.status();
    assert!(!format!("{}{}", status["wrong"], status["losses"]).contains("search"), "{status}");
    assert_eq!(groups(&rig.proxy), ["east"]);
}

#[test]
fn a_label_on_some_targets_makes_no_group_although_their_up_has_it() {
    let (storage, start) = (Storage::start(|_| Verdict::take()), long_ago_ms());
    let rig = rig_with(&storage, |cli| {
        as_for_mimir(cli);
        never_lost(cli);
    });
    let mut clients = [(); 2].map(|()| rig.proxy.connect());
    for round in 0..4 {
        for (replica, client) in (0..).zip(&mut clients) {
            let mut requests =
                [[("up", "east"), ("up", "east")], [("work", "disks"), ("up", "disks")]];
            requests.rotate_left(replica as usize);
            for all in requests {
                let push =
                    labelled(&replica.to_string(), &all, start + round * 10_000 + replica * 300);
                assert_eq!(client.ask(&push).status, 204);
            }
        }
    }
    until("all rounds are stored", || storage.times("work").len() >= 4);
    assert_eq!(storage.times("work"), Vec::from_iter((0..4).map(|it| start + it * 10_000)));
    assert_eq!(groups(&rig.proxy), ["east"]);
}

#[test]
fn a_request_that_a_pooling_balancer_leaves_without_a_group_is_stored_and_reported() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, as_for_mimir);
    let mut balancer = rig.proxy.connect();
    let mut push = |all: &[(&str, &str)]| {
        let push = labelled_with("X-Forwarded-For: 10.0.0.1\r\n", "0", all, now_ms());
        assert_eq!(balancer.ask(&push).status, 204);
    };
    ["east", "west"].into_iter().for_each(|it| push(&[("up", it), ("rows", "db")]));
    push(&[("alone", "db")]);
    rig.await_wrong(&["127.0.0.1", "'db'", "--trusted-proxies"]);
    assert_eq!(
        (storage.times("alone").len(), groups(&rig.proxy).join(",")),
        (1, ",east,west".into())
    );
}

#[test]
fn a_scrape_in_a_group_of_a_targets_value_is_sent_at_once_and_its_rejection_is_no_loss() {
    let storage = Storage::start(|got| match got.has("late") {
        true => Verdict::refuse(400, "out of order sample"),
        false => Verdict::take(),
    });
    let (rig, at) = (rig_with(&storage, as_for_mimir), long_ago_ms());
    let mut clients = [("0", "east", "work"), ("1", "west", "late")].map(|(replica, own, name)| {
        let mut client = rig.proxy.connect();
        let first = labelled(replica, &[(name, "disks"), ("up", "disks")], at);
        assert_eq!(client.ask(&first).status, 204);
        (client, replica, own)
    });
    for (client, replica, own) in &mut clients {
        assert_eq!(client.ask(&labelled(replica, &[("up", *own); 3], at)).status, 204);
    }
    until("the group is gone", || groups(&rig.proxy) == ["east", "west"]);
    let losses = &rig.proxy.running.admin_state.ledgers.context.losses;
    let noted = losses.assumptions.recent(highlander::base::time::UnixMillis(now_ms()));
    assert_eq!(Vec::from_iter(noted.iter().map(|it| &*it.group.1)), ["disks"]);
    assert_eq!(losses.all().len(), 0);
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_silence_of_a_group_is_no_loss_once_its_name_proves_to_be_a_targets_value() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, |cli| {
        as_for_mimir(cli);
        soon_lost(cli);
    });
    let push = |all: &[(&str, &str)]| {
        assert_eq!(ask(&rig.proxy, &labelled("0", all, now_ms())).status, 204)
    };
    let is_listed = || rig.status()["losses"].to_string().contains(r#""group":"disks""#);
    // Only further scrapes, after all queues have had time to send, make the value a sender's.
    let known_at = now_ms() + 11_000;
    while now_ms() < known_at {
        push(&[("up", "disks")]);
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    until("the silence is listed", is_listed);
    until("the group is gone", || {
        push(&[("up", "east"), ("up", "east"), ("up", "east"), ("work", "disks")]);
        groups(&rig.proxy) == ["east"]
    });
    assert!(!is_listed(), "{}", rig.status());
}

#[test]
fn a_connection_whose_group_is_corrected_does_not_pass_for_a_balancers() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, as_for_mimir);
    let mut client = rig.proxy.connect();
    for all in [&[("up", "disks")][..], &[("up", "east"); 3]] {
        assert_eq!(client.ask(&labelled("0", all, now_ms())).status, 204);
    }
    let is_connected = || {
        let groups = rig.proxy.running.admin_state.groups.all();
        let (_, east) = groups.iter().find(|it| it.0.labels().1 == "east").expect("it has pushed");
        east.sources().all.iter().any(|it| it.presence().connected)
    };
    assert!(is_connected());
    drop(client);
    until("the source counts as disconnected", || !is_connected());
}

#[test]
fn group_labels_need_no_replica_labels() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, |cli| cli.group_labels = vec!["cluster,job".into()]);
    for cluster in ["east", "west"] {
        assert_eq!(ask(&rig.proxy, &labelled("0", &[("up", cluster)], now_ms())).status, 204);
    }
    assert_eq!(
        (groups(&rig.proxy).join(" "), storage.times("up").len()),
        ("east/j west/j".into(), 2)
    );
}

#[test]
fn a_tenant_that_has_used_up_the_groups_keeps_no_other_out() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, |cli| {
        as_for_mimir(cli);
        never_lost(cli);
        cli.max_groups = Some("8".into());
    });
    let noisy = |number: usize| {
        rig.proxy.connect().ask(&labelled("0", &[("up", &number.to_string())], now_ms())).status
    };
    assert_eq!((0..20).find(|it| noisy(*it) == 503), Some(8));
    let other = request("a", 1, "X-Scope-OrgID: other\r\n", &scrape(&["up"], now_ms()));
    assert_eq!([rig.proxy.connect().ask(&other).status, noisy(8), noisy(7)], [204, 503, 204]);
}

#[test]
fn a_tenant_that_opens_ever_more_connections_leaves_some_to_its_neighbour() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, |cli| {
        never_lost(cli);
        cli.max_connections = Some("40".into());
    });
    let open = |tenant: &str| {
        let mut client = rig.proxy.connect();
        let push =
            request("a", 1, &format!("X-Scope-OrgID: {tenant}\r\n"), &scrape(&[tenant], now_ms()));
        (client.ask(&push).status != 503).then_some(client)
    };
    let quiet = open("quiet");
    let noisy = Vec::from_iter(std::iter::from_fn(|| open("noisy")).take(50));
    assert_eq!((noisy.len(), rig.proxy.count(Counter::ConnectionsRefused)), (35, 1));
    assert!(quiet.is_some() && open("quiet").is_some());
    let mut reader = rig.proxy.connect();
    reader.ask(b"GET /api/v1/query?query=up HTTP/1.1\r\nHost: a\r\n\r\n");
    let push = request("a", 1, "X-Scope-OrgID: noisy\r\n", &scrape(&["noisy"], now_ms()));
    assert_eq!(reader.ask(&push).status, 503, "a query first gains no connection");
    drop(noisy);
    until("it has room again", || open("noisy").is_some());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_group_whose_series_explode_is_forwarded_and_named_and_a_new_pair_is_stored_once() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = rig_with(&storage, |cli| {
        never_lost(cli);
        cli.hold_memory = Some("1MiB".into());
    });
    let noisy = |source, weight, ids: &[String]| {
        let all = ids.iter().flat_map(|id| {
            series(
                &[("__name__", "hits"), ("id", id), ("instance", "web"), ("job", "shop")],
                now_ms(),
            )
        });
        assert_eq!(
            ask(
                &rig.proxy,
                &request(source, weight, "X-Scope-OrgID: noisy\r\n", &Vec::from_iter(all))
            )
            .status,
            204
        );
    };
    [("a", 5), ("b", 1)].iter().for_each(|it| noisy(it.0, it.1, &names(1)));
    names(20_000)[1..].chunks(500).for_each(|ids| noisy("a", 5, ids));
    rig.await_wrong(&["'noisy'", "has no room for more", "'shop / web'"]);
    let start = long_ago_ms();
    play(&mut Server::pair(&rig, start), 0..5);
    until("all is stored", || {
        storage.times("work").len() >= 5 && storage.times("hits").len() >= 20_000
    });
    assert_eq!(storage.times("work"), Vec::from_iter((0..5).map(|it| start + it * 10_000)));
}
