//! Is anything missing? The list of losses, the targets of each source, and the state of one series, as the
//! JSON, the metrics and the terminal tell them.

use std::time::Duration;

use highlander::base::text::is_hidden;
use highlander::cli::Cli;
use highlander::config::Config;
use highlander::wire::remote_write::v1::{Sample, WriteRequestBuilder};
use serde_json::{Value, json};

use crate::proxy::admin::{admin, get, promtool, push_of, text, value, with_admin_and};
use crate::proxy::cluster::{ask, node, ports};
use crate::proxy::handover::{long_ago_ms, now_ms};
use crate::proxy::storage::{Rig, Storage, THANOS_SERIES_LIMIT, Verdict, Way, request, scrape};
use crate::support::*;

pub fn await_status(proxy: &Proxy, mut is_so: impl FnMut(&Value) -> bool) -> Value {
    let (mut status, deadline) = (Value::Null, std::time::Instant::now() + PATIENCE);
    while !is_so(&status) {
        assert!(std::time::Instant::now() < deadline, "{status:#}");
        std::thread::sleep(Duration::from_millis(50));
        status = serde_json::from_slice(&get(&mut admin(proxy), "/status").body).expect("JSON");
    }
    status
}

/// A scrape of targets of the job `node`, each with its `up`, and with one more series if that is 1.
pub fn of_targets(targets: &[(&str, f64)], timestamp_ms: i64) -> Vec<u8> {
    let mut message = WriteRequestBuilder::new();
    for (instance, up) in targets {
        for name in ["up", "load"].into_iter().take(1 + *up as usize) {
            let labels =
                [("__name__", name), ("instance", instance), ("job", "node"), ("zone", "z")];
            message.push(&labels, &[Sample { value: *up, timestamp_ms }]);
        }
    }
    message.finish()
}

/// No source is lost while the test runs.
fn patient(cli: &mut Cli) {
    cli.health_expiry = Some("60s".into());
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs promtool")]
fn refused_samples_are_listed_with_group_times_number_message_and_examples() {
    let cases = [
        (Way::Direct, "series", 400, "rejected"),
        (Way::Direct, "off", 400, "rejected"),
        (Way::Queued, "series", 409, "rejected"),
        (Way::Direct, "series", 401, "denied"),
        (Way::Direct, "off", 429, "throttled"),
        (Way::Queued, "series", 429, "throttled"),
    ];
    for (way, merge, code, cause) in cases {
        let storage = Storage::start(move |got| match got.header("X-Scope-OrgID") {
            "full" => Verdict::refuse(code, "limit of series"),
            _ => Verdict::take(),
        });
        let rig = Rig::with(&storage, way, Folder::new(), "", |cli| {
            patient(cli);
            cli.merge = Some(merge.into());
        });
        let (start, mut client) = (now_ms() - 10_000, rig.proxy.connect());
        for (tenant, round) in [("fine", 0), ("full", 0), ("full", 1), ("full", 2)] {
            let body = scrape(&["one", "two"], start + 1000 * round);
            client.ask(&request("a", 1, &format!("X-Scope-OrgID: {tenant}\r\n"), &body));
        }
        let status = await_status(&rig.proxy, |it| it["losses"][0]["samples"] == 6);
        let loss = &status["losses"][0];
        let told = ["tenant", "cause", "from", "to", "words"].map(|key| loss[key].clone());
        let words = format!("storage 'store' answers {code}: limit of series");
        assert_eq!(json!(told), json!(["full", cause, start, start + 2000, words]));
        assert!(loss["examples"][1].as_str().is_some_and(|it| it.contains("\"two\"")), "{loss}");
        assert_eq!(status["verdict"]["text"], "samples in tenant 'full' are being lost");
        assert_eq!(
            status["missing"]["text"],
            "Up to 6 samples are missing, and more are being lost"
        );
        let marked = [0, 1]
            .map(|group| status["groups"][group]["last_hour"]["missing"].to_string().contains('x'));
        assert_eq!(marked, [false, true]);
        let metrics = text(&get(&mut admin(&rig.proxy), "/metrics"));
        let sample =
            format!("highlander_loss_samples{{tenant=\"full\",group=\"\",cause=\"{cause}\"}}");
        assert_eq!((value(&metrics, &sample), promtool(&metrics).0), (Some(6.0), true));
        let (_, said) = rig.ctl(&["status"]);
        assert!(said.contains("6 samples\n    storage 'store' answers"), "{said}");
        assert!(said.find("tenant 'full': led") < said.find("tenant 'fine': led"), "{said}");
    }
}

/// A pair sends two rounds of a series beyond the limit, and drops them. Returns the first one's time.
fn be_throttled(rig: &Rig) -> i64 {
    let at = now_ms() - 10_000;
    for (name, later, status) in [("a", 0, 429), ("b", 300, 204)] {
        let rounds = [0, 1000].map(|round| scrape(&["one"], at + round + later));
        assert_eq!(rig.proxy.connect().ask(&request(name, 1, "", &rounds.concat())).status, status);
    }
    at
}

fn assert_two_rounds_throttled(rig: &Rig, at: i64) {
    let loss = |status: &Value| {
        status["losses"].as_array()?.iter().find(|it| it["cause"] == "throttled").cloned()
    };
    let loss = loss(&await_status(&rig.proxy, |it| loss(it).is_some())).expect("it is there");
    let told = json!([loss["samples"], loss["from"], loss["words"]]);
    assert_eq!(told, json!([2, at, format!("storage 'store' answers 429: {THANOS_SERIES_LIMIT}")]));
    assert!(loss["examples"][0].is_string(), "{loss}");
}

#[test]
fn samples_that_their_sender_drops_after_a_429_are_listed() {
    let storage = Storage::start(|_| Verdict::refuse(429, THANOS_SERIES_LIMIT));
    let rig = Rig::start(&storage, Way::Direct);
    assert_two_rounds_throttled(&rig, be_throttled(&rig));
}

#[test]
fn samples_that_are_throttled_just_before_a_stop_are_listed_after_the_restart() {
    let (storage, hold_dir) =
        (Storage::start(|_| Verdict::refuse(429, THANOS_SERIES_LIMIT)), Folder::new());
    let start = || {
        Rig::with(&storage, Way::Direct, Folder::new(), "", |cli| {
            (cli.health_expiry, cli.hold_window) = (Some("1s".into()), Some("3s".into()));
            cli.hold_dir = Some(hold_dir.path().display().to_string());
        })
    };
    let rig = start();
    let at = be_throttled(&rig);
    rig.stop();
    await_file(&hold_dir.path().join("losses.json"), "throttled");
    assert_two_rounds_throttled(&start(), at);
}

#[test]
fn a_silence_is_never_all_well_and_is_remembered_over_a_restart() {
    let (endpoint, folder) = (Endpoint::storage(), Folder::new());
    let start = || {
        with_admin_and(&endpoint, |cli| {
            (cli.health_tick, cli.health_expiry) = (Some("200ms".into()), Some("1s".into()));
            cli.hold_dir = Some(folder.path().display().to_string());
        })
    };
    let (proxy, push) = (start(), || request("a", 1, "", &scrape(&["one"], now_ms())));
    assert_eq!(proxy.connect().ask(&push()).status, 204);
    let status = await_status(&proxy, |it| it["losses"][0]["cause"] == "silence");
    assert_eq!(status["verdict"]["text"], "all replicas are silent");
    let began = status["losses"][0]["from"].clone();
    assert!(
        status["losses"][0]["to"].is_null() && status["groups"][0]["sources"][0]["lost"] == true
    );
    proxy.running.stop();
    await_file(&folder.path().join("losses.json"), "silence");
    let proxy = start();
    assert_eq!(await_status(&proxy, Value::is_object)["losses"][0]["from"], began);
    let status = await_status(&proxy, |it| {
        proxy.connect().ask(&push());
        it["losses"][0]["to"].is_i64()
    });
    assert_eq!(
        (&status["losses"][0]["from"], &status["losses"][0]["present"]),
        (&began, &json!(false))
    );
}

#[test]
fn a_target_that_one_replica_lacks_is_named_and_its_series_explained() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = Rig::with(&storage, Way::Direct, Folder::new(), "", patient);
    let (start, mut clients) = (long_ago_ms(), [rig.proxy.connect(), rig.proxy.connect()]);
    let mut play = |round: i64, h9: f64| {
        let of_a =
            of_targets(&[("h1", 1.0), ("h9\u{202e}", h9), ("dead", 0.0)], start + 1000 * round);
        let of_b = of_targets(
            &[("h1", 1.0), ("h9\u{202e}", 1.0), ("dead", 0.0)],
            start + 1000 * round + 300,
        );
        assert_eq!(clients[0].ask(&request("a", 5, "", &of_a)).status, 204);
        assert_eq!(clients[1].ask(&request("b", 1, "", &of_b)).status, 204);
    };
    (0..5).for_each(|round| play(round, 1.0));
    play(5, 0.0);
    let status = await_status(&rig.proxy, |it| it["groups"][0]["sources"][0]["targets"] == 1);
    assert_eq!(
        status["verdict"]["text"], "all is well",
        "one failed scrape is no lack: {status:#}"
    );
    let [a, b] = [0, 1].map(|place| &status["groups"][0]["sources"][place]);
    assert_eq!((&a["series"], &b["series"], &b["targets"]), (&json!(5), &json!(5), &json!(2)));
    play(6, 0.0);
    let status = await_status(&rig.proxy, |it| it["incidents"][0]["kind"] == "lacking_targets");
    assert_eq!(status["wrong"], json!([]), "two failed scrapes may be chance");
    play(7, 0.0);
    let wrong = rig
        .await_wrong(&["'b' has 1 target that 'a' lacks: node / h9\\u{202e}, unreachable since"]);
    let status = rig.status();
    // The ledger knows an interval to 16 ms.
    let since = status["groups"][0]["findings"][0]["targets"][0]["since"].as_i64();
    assert!(since.is_some_and(|it| it.abs_diff(start + 5000) <= 16), "{wrong}");
    assert_eq!(status["verdict"]["text"], "replica 'a' is missing targets");
    let metrics = text(&get(&mut admin(&rig.proxy), "/metrics"));
    let lacking = "highlander_source_targets_lacking{tenant=\"\",group=\"\",source=\"a\"}";
    assert_eq!(value(&metrics, lacking), Some(1.0));

    // All labels find a series at once. Fewer find it in the next request.
    let (code, said) = rig.ctl(&["explain", r#"load{job="node",instance="h1",zone="z"}"#]);
    for part in
        ["'a' sends it", "'b' sends it", "interval is 1s", "a sample of 'a' from", "nothing waits"]
    {
        assert!(code == Some(0) && said.contains(part), "{part} in {said}");
    }
    let (code, said) = rig.ctl(&["explain", "--no-wait", r#"load{instance="h1"}"#]);
    assert!(code == Some(1) && said.contains("waiting for a request"), "{said}");
    let ahead = of_targets(&[("h1", 1.0)], start + 8300);
    assert_eq!(clients[1].ask(&request("b", 1, "", &ahead)).status, 204);
    let (code, said) = rig.ctl(&["explain", r#"load{instance="h1"}"#]);
    assert!(code == Some(0) && said.contains("the one before. Highlander waits for 'a'"), "{said}");
    let (code, said) = rig.ctl(&["explain", r#"load{instance=~"h."}"#]);
    assert!(code == Some(2) && said.contains("only = is understood"), "{said}");
}

#[test]
fn a_series_of_a_source_that_is_forwarded_unread_is_found_too() {
    let storage = Storage::start(|_| Verdict::take());
    let rig =
        Rig::with(&storage, Way::Direct, Folder::new(), "", |cli| cli.merge = Some("off".into()));
    get(&mut admin(&rig.proxy), "/api/v1/explain?series=one");
    assert_eq!(
        rig.proxy.connect().ask(&request("a", 1, "", &scrape(&["one"], now_ms()))).status,
        204
    );
    let (_, said) = rig.ctl(&["explain", "one"]);
    assert!(said.contains("'a' sends it") && said.contains("without decoding"), "{said}");
}

#[test]
fn the_count_of_samples_says_when_it_leaves_out_a_lone_sender() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |cli| cli.hold_window = Some("3s".into()));
    let mut a = proxy.connect();
    await_status(&proxy, |it| {
        assert_eq!(a.ask(&request("a", 1, "", &scrape(&["one"], now_ms()))).status, 204);
        it["samples"]["text"].as_str().is_some_and(|it| it.contains("forwarded unread"))
    });
}

#[test]
fn the_page_of_a_node_leads_to_the_one_that_leads() {
    let (endpoint, ports) = (Endpoint::storage(), ports(2));
    let nodes = [0, 1].map(|place| with_admin_and(&endpoint, node(&ports, place)));
    for it in &nodes {
        assert_eq!(ask(it, &request("a", 1, "", &scrape(&["one"], now_ms()))).status, 204);
    }
    let pages = nodes.each_ref().map(|it| it.running.admin_address().expect("one").to_string());
    // A node may know the other's page before it has heard who leads.
    until("the other node's page leads to the leader's", || {
        let groups = [0, 1].map(|own| {
            let knows_page = |it: &Value| it["cluster"]["pages"][0] == pages[1 - own];
            await_status(&nodes[own], knows_page)["groups"][0].take()
        });
        let leader = groups.iter().position(|it| it["lead"] == "us");
        leader.is_some_and(|leader| groups[1 - leader]["leader_page"] == pages[leader])
    });
}

#[test]
fn each_node_reports_the_leaders_losses_which_outlive_it_and_of_its_end() {
    let (storage, ports) = (Storage::start(|_| Verdict::refuse(400, "limit of series")), ports(2));
    let mut nodes = Vec::from([0, 1].map(|place| {
        with_admin_and(&storage.endpoint, |cli| {
            node(&ports, place)(cli);
            patient(cli);
        })
    }));
    assert_eq!(
        ask(&nodes[0], &request("a", 1, "", &scrape(&["one", "two"], now_ms()))).status,
        400
    );
    let says = |status: &Value, what: &str| status["wrong"].to_string().contains(what);
    for it in &nodes {
        let status = await_status(it, |it| {
            it["missing"]["samples"] == 2 && says(it, "400: limit of series")
        });
        assert_eq!(status["verdict"]["text"], "samples are being lost");
    }
    let leader =
        usize::from(await_status(&nodes[1], Value::is_object)["losses"][0]["node"].is_null());
    nodes.remove(leader).running.stop();
    let address = format!("127.0.0.1:{}", ports[leader]);
    let is_noted = |it: &Value| {
        let gone = format!("node {address} was stopped at");
        let mut open =
            it["incidents"].as_array().into_iter().flatten().filter(|it| it["end"].is_null());
        open.any(|it| it["severity"] == "note" && it["text"].to_string().contains(&gone))
    };
    let status = await_status(&nodes[0], is_noted);
    assert_eq!(
        (&status["losses"][0]["node"], &status["missing"]["samples"]),
        (&json!(address), &json!(2))
    );
    let metrics = text(&get(&mut admin(&nodes[0]), "/metrics"));
    assert!(
        !metrics.contains("cause=\"rejected\"} 2") && metrics.contains("kind=\"node_gone\"} 0")
    );
    // The node comes back without a disk, and hears of its own loss.
    let back = with_admin_and(&storage.endpoint, node(&ports, leader));
    await_status(&back, |it| it["missing"]["samples"] == 2);
    await_status(&nodes[0], |it| it.is_object() && !is_noted(it));
}

#[test]
fn a_trial_stores_nothing_and_counts_samples_and_the_scrapes_that_only_a_standby_had() {
    let endpoint = Endpoint::storage();
    let proxy = with_admin_and(&endpoint, |cli| {
        patient(cli);
        cli.remote = Some("none".into());
    });
    let (start, mut clients) = (long_ago_ms(), [proxy.connect(), proxy.connect()]);
    let mut round = 0;
    let status = await_status(&proxy, |it| {
        let h9 = if round == 5 { 0.0 } else { 1.0 };
        for (place, (name, h9)) in
            [("a", h9), ("b", 1.0)].into_iter().enumerate().filter(|_| round < 50)
        {
            let body =
                of_targets(&[("h1", 1.0), ("h9", h9)], start + 1000 * round + 300 * place as i64);
            assert_eq!(clients[place].ask(&request(name, 5 - place as u64, "", &body)).status, 204);
        }
        round += 1;
        it["filled"]["most"][0]["name"] == "node / h9" && it["samples"]["stored"] == 200
    });
    assert_eq!(status["filled"]["text"], "A standby has filled in 1 scrape, of 1 target.");
    let counted = status["samples"]["text"].as_str().unwrap_or_default();
    let saved = status["samples"]["saved"].as_f64().unwrap_or_default();
    // The standby's last scrape may still wait.
    assert!(
        counted.contains("samples received, 200 would be stored") && (0.49..=0.5).contains(&saved),
        "{counted}"
    );
    assert_eq!(
        (&status["trial"], &status["missing"]["text"]),
        (&json!(true), &json!("No loss is known"))
    );
    assert_eq!(proxy.connect().ask(&push(9, b"no remote write")).status, 415);
    let not_snappy = remote_write("a", 5, "prometheus.WriteRequest", b"not snappy");
    assert_eq!(proxy.connect().ask(&not_snappy).status, 400);
    assert!(endpoint.got().is_empty() && status["wrong"] == json!([]), "{status:#}");
}

#[test]
fn a_202_of_a_storage_that_has_elected_another_replica_is_a_loss_and_any_other_is_none() {
    for (way, merge) in [(Way::Direct, "series"), (Way::Direct, "off"), (Way::Queued, "series")] {
        let storage = Storage::start(|got| match got.has("other") {
            true => Verdict::refuse(
                202,
                "replicas did not match, rejecting sample: replica=b, elected=a",
            ),
            false => Verdict::refuse(202, "accepted"),
        });
        let rig = Rig::with(&storage, way, Folder::new(), "", |cli| {
            patient(cli);
            cli.merge = Some(merge.into());
        });
        let mut client = rig.proxy.connect();
        for names in [&["one"][..], &["two", "other"]] {
            assert!(client.ask(&request("b", 1, "", &scrape(names, now_ms()))).status < 300);
        }
        let status = await_status(&rig.proxy, |it| it["missing"]["samples"] == 2);
        let words = status["losses"][0]["words"].to_string();
        assert!(
            words.contains("202: replicas did not match") && words.contains("--replica-labels"),
            "{words}"
        );
    }
}

#[test]
fn a_source_that_gets_429_is_not_said_to_get_5xx() {
    let storage = Storage::start(|_| Verdict::refuse(429, "slow down"));
    let rig = Rig::with(&storage, Way::Direct, Folder::new(), "", patient);
    assert_eq!(
        rig.proxy.connect().ask(&request("a", 1, "", &scrape(&["one"], long_ago_ms()))).status,
        429
    );
    let group = rig.status()["groups"][0].take();
    assert!(
        group["marks"].to_string().contains("gets 429") && group["sources"][0]["throttled"] == true,
        "{group:#}"
    );
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn senders_of_one_group_with_two_urls_are_not_merged_unseen() {
    for (urls, sources, part) in [
        (
            ["/write?highlander_group=g&db=a&", "/write?highlander_group=g&db=b&"],
            ["a", "b"],
            "replicas 'a' and 'b' differ in 'db'",
        ),
        (["/ws-1/write?", "/ws-2/write?"], ["a", "b"], "differ in the path"),
        (["/write?key=geheim&", "/write?key=other&"], ["a", "a"], "replica 'a' differ in 'key'"),
    ] {
        let endpoint = Endpoint::storage();
        let proxy = with_admin_and(&endpoint, patient);
        let mut senders = sources
            .iter()
            .zip(urls)
            .map(|(name, url)| (*name, url, proxy.connect()))
            .collect::<Vec<_>>();
        // Uneven times would look like two servers behind one name.
        let mut time = now_ms();
        let status = await_status(&proxy, |it| {
            time += 50;
            let body = scrape(&["one"], time);
            for (name, url, client) in &mut senders {
                let mut push = request(name, u64::from(*name == "a"), "", &body);
                push.splice("POST ".len().."POST /api/v1/write?".len(), url.bytes());
                assert_eq!(client.ask(&push).status, 204);
            }
            it["wrong"].to_string().contains(part)
        });
        assert!(
            !status.to_string().contains("geheim")
                && status["verdict"]["text"].to_string().contains("are writing to different URLs"),
            "{status:#}"
        );
    }
}

#[test]
fn names_move_no_terminal_and_a_huge_value_is_not_echoed_whole() {
    let storage = Storage::start(|_| Verdict::take());
    let rig = Rig::start(&storage, Way::Direct);
    let mut client = rig.proxy.connect();
    let mut push = request("%1B%0D%E2%80%AE%C2%9Bx", 1, "", &scrape(&["one"], now_ms()));
    push.extend(push_of("%E2%80%AE", "t", "%1B"));
    client.send(&push);
    let status = await_status(&rig.proxy, |it| it["groups"][1]["promoted"].is_string());
    assert_eq!(
        status["groups"][0]["promoted"], "\u{1b}\r\u{202e}\u{9b}x",
        "JSON has the name as it is"
    );
    let pages =
        ["/metrics", "/status", "/-/ready"].map(|path| text(&get(&mut admin(&rig.proxy), path)));
    for shown in pages.into_iter().chain([rig.ctl(&["status"]).1]) {
        assert!(!shown.contains(|sign| sign != '\n' && is_hidden(sign)), "{shown:?}");
    }
    let cli = Cli { hold_window: Some("\u{1b}x".repeat(450_000)), ..Cli::default() };
    let faults = Config::from_cli(&cli).expect_err("it is no duration").concat();
    assert!(
        faults.len() < 10_000 && faults.contains("--hold-window") && !faults.contains('\u{1b}')
    );
}
