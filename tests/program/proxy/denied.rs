//! A storage that answers 401, 403 or 404: the data stays, and nobody else waits for it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use highlander::base::limits::QUEUE_DENIED_MAX;
use highlander::cli::Cli;

use crate::proxy::handover::{await_hand_overs, long_ago_ms, now_ms};
use crate::proxy::refused::{fail_over, until_well};
use crate::proxy::storage::*;
use crate::support::*;

/// The tokens that a storage takes. While there is none, it is down.
#[derive(Clone, Default)]
struct Tokens(Arc<Mutex<Vec<&'static str>>>);

impl Tokens {
    fn set(&self, tokens: &[&'static str]) {
        *self.0.lock().expect("no test panics in here") = tokens.to_vec();
    }

    fn storage(&self) -> Storage {
        let tokens = self.clone();
        Storage::start(move |got| match &tokens.0.lock().expect("no test panics in here")[..] {
            [] => Verdict::refuse(503, "down"),
            valid if valid.contains(&got.header("Authorization")) => Verdict::take(),
            _ if got.has("first") => Verdict::take(),
            _ => Verdict::refuse(401, "token expired"),
        })
    }
}

/// A source of a tenant that is called like it, whose only series is too.
fn push(rig: &Rig, tenant: &str, credentials: &str, at: i64) -> u16 {
    let lines = format!("X-Scope-OrgID: {tenant}\r\nAuthorization: {credentials}\r\n");
    rig.proxy.connect().ask(&request(tenant, 1, &lines, &scrape(&[tenant], at))).status
}

fn start(storage: &Storage, folder: Folder) -> Rig {
    Rig::with(storage, Way::Queued, folder, ", max_backoff: 200ms", patient)
}

/// These sources pause for long, and must not be lost meanwhile.
fn patient(cli: &mut Cli) {
    cli.health_expiry = Some("80s".into());
}

fn files_set_aside(folder: &Folder) -> usize {
    let files = std::fs::read_dir(folder.path()).expect("it is ours").flatten();
    files.filter(|file| file.file_name().to_string_lossy().ends_with(".aside")).count()
}

#[test]
fn a_queue_keeps_what_gets_a_4xx_that_is_not_about_the_data_and_the_status_says_so() {
    for status in [401, 403, 404, 405, 408, 421, 499] {
        let (storage, is_well) = until_well(move |_| Verdict::refuse(status, "not you"));
        let rig = start(&storage, Folder::new());
        assert_eq!([1, 2].map(|at| push(&rig, "a", "Bearer t", at)), [204; 2]);
        rig.await_wrong(&[
            &format!("answers {status}"),
            ": not you",
            "of replica 'a'",
            "in tenant 'a'",
            "queue",
        ]);
        is_well.store(true, Ordering::SeqCst);
        until("both arrive", || storage.times("a") == [1, 2]);
        assert_eq!(rig.count("queue_requests_rejected"), 0);
        rig.stop();
    }
}

#[test]
fn acknowledged_requests_outlast_a_web_page_and_a_limit_of_series_that_keeps_nothing() {
    let page =
        || Verdict::refuse_with(200, "Content-Type: text/html\r\n", "<title>Sign in</title>");
    let limit = || Verdict::refuse(429, "tenant is above active series limit");
    let answers: [(fn() -> Verdict, _); 4] =
        [(page, Way::Queued), (page, Way::Direct), (limit, Way::Queued), (limit, Way::Direct)];
    for (answer, way) in answers {
        let (storage, is_well) =
            until_well(move |got| if got.has("held") { answer() } else { Verdict::take() });
        let (rig, at) = (Rig::start(&storage, way), now_ms());
        let _new = fail_over(&rig.proxy, "", &[scrape(&["held"], at)]);
        let before = storage.requests();
        until("it is retried", || storage.requests() >= before + 3);
        is_well.store(true, Ordering::SeqCst);
        until("it arrives", || storage.times("held") == [at]);
        rig.stop();
    }
}

#[test]
fn a_storage_is_not_asked_to_compress_its_answer_to_a_write_but_to_a_query() {
    let endpoint = Endpoint::storage();
    let proxy = Proxy::start("epoll", endpoint.address);
    let gzip = "Accept-Encoding: gzip\r\n";
    proxy.connect().ask(&request("a", 1, gzip, &scrape(&["s0"], now_ms())));
    proxy.connect().ask(format!("GET /api/v1/query HTTP/1.1\r\nHost: h\r\n{gzip}\r\n").as_bytes());
    assert_eq!(
        Vec::from_iter(endpoint.got().iter().map(|it| it.head.contains(gzip))),
        [false, true]
    );
    proxy.running.stop();
}

#[test]
fn a_token_that_expires_in_the_queue_is_replaced_by_the_newest_of_its_source_after_a_restart_too() {
    for restarts in [false, true] {
        let tokens = Tokens::default();
        let storage = tokens.storage();
        let mut rig = start(&storage, Folder::new());
        (1..=10).for_each(|at| assert_eq!(push(&rig, "a", "Bearer old", at), 204));
        if restarts {
            rig = start(&storage, rig.stop());
        }
        assert_eq!(push(&rig, "a", "Bearer new", 11), 204);
        tokens.set(&["Bearer new"]);
        until("all arrive", || storage.times("a") == Vec::from_iter(1..=11));
        assert_eq!(rig.count("requests_credentials_renewed"), 10);
        let denied = &rig.status()["endpoints"][0]["said"]["401"];
        assert_eq!(*denied, 1, "one 401 tells that the token has expired");
        rig.stop();
    }
}

#[test]
fn a_held_request_goes_with_the_newest_token_of_its_source() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer new"]);
    let (storage, at) = (tokens.storage(), now_ms());
    let rig = Rig::start(&storage, Way::Direct);
    let mut new = fail_over(&rig.proxy, "Authorization: Bearer old\r\n", &[scrape(&["held"], at)]);
    rig.await_wrong(&["401: token expired", "have been buffered"]);
    let live = request("new", 1, "Authorization: Bearer new\r\n", &scrape(&["held"], at + 1));
    until("it is behind them no more", || new.ask(&live).status == 204);
    await_hand_overs(&rig.proxy, 1);
    until("both arrive", || storage.times("held").len() >= 2);
    assert_eq!((storage.times("held"), rig.count("handover_samples_lost")), (vec![at, at + 1], 0));
    rig.stop();
}

/// `a` is promoted and `b` its standby. Each scrapes one series every second.
struct Pair {
    rig: Rig,
    start: i64,
    /// The time by which `b` scrapes later.
    offset_ms: i64,
}

impl Pair {
    /// The rounds 0 to 5 are stored with the token `good`.
    fn start(storage: &Storage, offset_ms: i64) -> Pair {
        let rig = Rig::with(storage, Way::Direct, Folder::new(), "", patient);
        let pair = Pair { rig, start: long_ago_ms(), offset_ms };
        for round in 0..6 {
            assert_eq!(["a", "b"].map(|it| pair.push(it, round, "good")), [204; 2]);
        }
        until("they arrive", || pair.rounds(storage).len() == 6);
        pair
    }

    fn push(&self, source: &str, round: i64, token: &str) -> u16 {
        let (weight, later) = if source == "a" { (2, 0) } else { (1, self.offset_ms) };
        let message = scrape(&["one"], self.start + 1000 * round + later);
        let lines = format!("Authorization: Bearer {token}\r\n");
        self.rig.proxy.connect().ask(&request(source, weight, &lines, &message)).status
    }

    /// Pushes as Prometheus does: again after a 503.
    fn deliver(&self, source: &str, round: i64, token: &str) {
        until("the source may go on", || self.push(source, round, token) != 503);
    }

    fn rounds(&self, storage: &Storage) -> Vec<i64> {
        storage.times("one").iter().map(|time| (time - self.start) / 1000).collect()
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_standby_fills_in_for_a_denied_source_whose_samples_are_held() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good"]);
    // At some offsets a sample of `a` comes to wait behind one of `b`. After a gap it does at each.
    for (offset_ms, first_denied) in (0..500).step_by(50).flat_map(|it| [(it, 6), (it, 7)]) {
        let storage = tokens.storage();
        let pair = Pair::start(&storage, offset_ms);
        let mut round = 6;
        until(&format!("b fills in, {offset_ms} ms later, and a is denied {first_denied}"), || {
            if round >= first_denied {
                pair.deliver("a", round, "expired");
            }
            pair.deliver("b", round, "good");
            std::thread::sleep(Duration::from_millis(100));
            round += 1;
            pair.rounds(&storage).len() >= 12
        });
        assert_eq!(pair.rounds(&storage)[..12], Vec::from_iter(0..12), "{offset_ms} ms");
        pair.rig.stop();
    }
}

#[test]
fn a_held_sample_of_the_promoted_source_waits_for_its_next_token_although_a_standby_lives() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good", "Bearer new"]);
    let storage = tokens.storage();
    let pair = Pair::start(&storage, 300);
    // Both have missed a round, which `a` can't know.
    assert_eq!([pair.push("a", 7, "expired"), pair.push("b", 7, "good")], [204; 2]);
    until("it is tried again and again", || storage.requests() >= 6 + 3);
    pair.deliver("a", 8, "new");
    until("both arrive", || pair.rounds(&storage).len() == 8);
    assert_eq!(storage.times("one")[6..], [pair.start + 7_000, pair.start + 8_000]);
    pair.rig.stop();
}

#[test]
fn the_last_sample_of_a_round_outlasts_a_time_in_which_all_replicas_are_denied() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good"]);
    let storage = tokens.storage();
    let pair = Pair::start(&storage, 300);
    tokens.set(&["Bearer of-nobody"]);
    assert_eq!([pair.push("b", 6, "good"), pair.push("a", 6, "good")], [204, 401]);
    until("it is tried again and again", || storage.requests() >= 7 + 3);
    assert_eq!(pair.push("a", 7, "good"), 204);
    tokens.set(&["Bearer good"]);
    until("all arrive", || pair.rounds(&storage) == Vec::from_iter(0..8));
    pair.rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_credentials_of_another_source_tenant_or_user_are_never_lent() {
    // The users `one` and `two`.
    let [one, two] = ["Basic b25lOnB3", "Basic dHdvOnB3"];
    let tokens = Tokens::default();
    let storage = tokens.storage();
    let rig = start(&storage, Folder::new());
    let send = |source, weight, tenant, credentials, name| {
        let lines = format!("X-Scope-OrgID: {tenant}\r\nAuthorization: {credentials}\r\n");
        let answer =
            rig.proxy.connect().ask(&request(source, weight, &lines, &scrape(&[name], now_ms())));
        assert_eq!(answer.status, 204);
    };
    send("a", 2, "t", "Bearer bad", "denied");
    send("b", 1, "t", "Bearer of-b", "denied");
    send("a", 2, "other", "Bearer of-other", "of-other");
    send("u", 2, "users", one, "denied");
    send("u", 2, "users", two, "of-two");
    tokens.set(&["Bearer of-b", "Bearer of-other", two]);
    until("the others arrive", || storage.times("of-two").len() == 1);
    assert_eq!(storage.times("of-other").len(), 1);
    assert_eq!(rig.count("requests_credentials_renewed"), 0);
    // The standby may have taken over, with its own request and token.
    let stored = storage.stored_with_credentials();
    assert!(stored.iter().all(|(point, shown)| point.0 != "denied" || shown == "Bearer of-b"));
    assert_eq!(files_set_aside(&rig.folder), 2);
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_denied_source_holds_up_no_other_and_its_data_arrives_in_order_after_a_restart() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good", "Bearer mended"]);
    let storage = tokens.storage();
    let rig = start(&storage, Folder::new());
    let both = |rig: &Rig, at| {
        [push(rig, "bad", "Bearer wrong", at), push(rig, "good", "Bearer good", at)]
    };
    (1..=5).for_each(|at| assert_eq!(both(&rig, at), [204; 2]));
    until("the other tenant's requests arrive", || storage.times("good") == [1, 2, 3, 4, 5]);
    rig.await_wrong(&["401: token expired", "5 requests of replica 'bad'", "has set aside"]);
    assert_eq!(rig.status()["endpoints"][0]["queue"]["requests"], 5);

    let rig = start(&storage, rig.stop());
    rig.await_wrong(&["5 requests of replica", "only this ID has outlasted the restart"]);
    assert_eq!(both(&rig, 6), [204; 2]);
    until("the other tenant goes on", || storage.times("good").len() == 6);
    assert_eq!([7, 8].map(|at| push(&rig, "bad", "Bearer mended", at)), [204; 2]);
    until("all arrive", || storage.times("bad").len() >= 8);
    assert_eq!(push(&rig, "bad", "Bearer mended", 9), 204);
    until("the source is in the queue again", || storage.times("bad").len() >= 9);
    assert_eq!(storage.times("bad"), Vec::from_iter(1..=9));
    assert_eq!(files_set_aside(&rig.stop()), 0);
}

/// Starts a queue of 1 MiB in which the tenant `bad` is set aside, and returns a large request of it.
fn small_queue(storage: &Storage, on_full: &str) -> (Rig, impl Fn(i64) -> Vec<u8> + use<>) {
    let keys = format!(", max_size: 1MiB, max_backoff: 200ms, on_full: {on_full}");
    let rig = Rig::with(storage, Way::Queued, Folder::new(), &keys, |cli| {
        patient(cli);
        cli.max_body = Some("128KiB".into());
    });
    assert_eq!(push(&rig, "bad", "Bearer wrong", 0), 204);
    assert_eq!(push(&rig, "other", "Bearer good", 0), 204);
    rig.await_wrong(&["has set aside"]);
    let large = |at| {
        let message = [scrape(&["bad"], at), ballast(50_000)].concat();
        request("bad", 1, "X-Scope-OrgID: bad\r\nAuthorization: Bearer wrong\r\n", &message)
    };
    (rig, large)
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_denied_source_gets_503_at_half_of_the_queue_and_the_others_keep_the_rest() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good"]);
    let storage = tokens.storage();
    let (rig, large) = small_queue(&storage, "refuse");
    let mut taken = 0;
    while rig.proxy.connect().ask(&large(taken + 1)).status == 204 {
        taken += 1;
        assert!(taken < 20, "the queue has a bound");
        until("it is set aside", || rig.count("queue_requests_set_aside") == 1 + taken as u64);
    }
    assert!(taken >= 9, "{taken}");
    assert_eq!(push(&rig, "good", "Bearer good", 1), 204);
    until("the other tenant's request arrives", || storage.times("good") == [1]);
    tokens.set(&["Bearer wrong"]);
    until("all that was acknowledged arrives", || {
        storage.times("bad") == Vec::from_iter(0..=taken)
    });
    until("there is room again", || rig.proxy.connect().ask(&large(99)).status == 204);
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn with_drop_oldest_a_denied_source_loses_its_own_oldest_requests_only() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good"]);
    let storage = tokens.storage();
    let (rig, large) = small_queue(&storage, "drop_oldest");
    for at in 1..=30 {
        assert_eq!(rig.proxy.connect().ask(&large(at)).status, 204);
        assert_eq!(push(&rig, "good", "Bearer good", at), 204);
        until("the other tenant's request arrives", || storage.times("good").len() == at as usize);
    }
    tokens.set(&["Bearer wrong"]);
    until("the newest arrive", || storage.times("bad").contains(&30));
    let dropped = rig.count("queue_requests_dropped") as i64;
    assert!(dropped > 10, "{dropped}");
    assert_eq!(storage.times("bad"), Vec::from_iter(dropped..=30));
    let loss = &rig.status()["losses"][0];
    assert!(loss["cause"] == "dropped" && loss["requests"] == dropped, "{loss}");
    rig.stop();
}

#[test]
fn a_full_queues_loss_has_the_time_of_the_dropped_requests_and_is_on_the_timeline() {
    let storage = Tokens::default().storage();
    let keys = ", max_size: 1MiB, on_full: drop_oldest";
    let rig = Rig::with(&storage, Way::Queued, Folder::new(), keys, |cli| {
        patient(cli);
        cli.max_body = Some("128KiB".into());
    });
    let push_large = |at| {
        let message = [scrape(&["work"], at), ballast(50_000)].concat();
        assert_eq!(rig.proxy.connect().ask(&request("a", 1, "", &message)).status, 204);
    };
    let began = now_ms();
    (0..15).for_each(push_large);
    let filled = now_ms();
    std::thread::sleep(Duration::from_millis(1_500));
    (15..22).for_each(push_large);
    until("the loss is listed", || rig.status()["losses"][0]["cause"] == "dropped");
    let status = rig.status();
    let [from, to] = ["from", "to"].map(|it| status["losses"][0][it].as_i64().unwrap_or_default());
    assert!(began - 500 <= from && from <= to && to <= filled + 500, "{began} {filled} {status:#}");
    let missing = status["groups"][0]["last_hour"]["missing"].as_str();
    assert!(missing.is_some_and(|it| it.contains('x')), "{status:#}");
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_request_that_is_set_aside_outlives_the_rest_of_its_queue_and_stays_the_first() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good"]);
    let storage = tokens.storage();
    let folder = small_queue(&storage, "refuse").0.stop();
    // A power cut takes the files that were not synced.
    for file in std::fs::read_dir(folder.path()).expect("it is ours").flatten() {
        if !file.file_name().to_string_lossy().ends_with(".aside") {
            std::fs::remove_file(file.path()).expect("it is ours");
        }
    }
    let rig = start(&storage, folder);
    assert_eq!(push(&rig, "bad", "Bearer wrong", 1), 204);
    rig.await_wrong(&["2 requests of replica 'bad'"]);
    tokens.set(&["Bearer wrong"]);
    until("both arrive", || storage.times("bad") == [0, 1]);
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_denied_source_that_holds_up_nobody_keeps_the_whole_queue() {
    let (storage, is_well) = until_well(|_| Verdict::refuse(404, "no route"));
    let rig = start(&storage, Folder::new());
    (1..=3).for_each(|at| assert_eq!(push(&rig, "a", "Bearer t", at), 204));
    std::thread::sleep(Duration::from(QUEUE_DENIED_MAX) + Duration::from_secs(1));
    assert_eq!(rig.count("queue_requests_set_aside"), 0);
    is_well.store(true, Ordering::SeqCst);
    until("all arrive", || storage.times("a") == [1, 2, 3]);
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn a_failover_goes_on_when_the_old_source_has_no_room_left_beside_the_queue() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good"]);
    let storage = tokens.storage();
    let (rig, large) = small_queue(&storage, "refuse");
    until("the source is refused", || rig.proxy.connect().ask(&large(now_ms())).status == 503);
    let lines = "X-Scope-OrgID: bad\r\nAuthorization: Bearer good\r\n";
    until("a heavier source takes over", || {
        let push = request("heavier", 2, lines, &scrape(&["heavier"], now_ms()));
        rig.proxy.connect().ask(&push).status == 204 && !storage.times("heavier").is_empty()
    });
    rig.stop();
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn an_operator_skips_one_or_all_requests_of_a_source_that_is_set_aside() {
    let tokens = Tokens::default();
    tokens.set(&["Bearer good"]);
    let storage = tokens.storage();
    let rig = start(&storage, Folder::new());
    (1..=4).for_each(|at| assert_eq!(push(&rig, "bad", "Bearer wrong", at), 204));
    assert_eq!(push(&rig, "other", "Bearer good", 1), 204);
    let wrong = rig.await_wrong(&["4 requests of replica 'bad'", "has set aside"]);
    assert!(!rig.status().to_string().contains("Bearer"), "the status shows no secret");
    let (code, said) = rig.ctl(&["skip"]);
    assert!(code == Some(1) && said.contains("set aside: 'bad'"), "{said}");
    let (code, said) = rig.ctl(&["skip", "--source", "bad"]);
    assert!(code == Some(0) && said.contains("1 sample of 1 series"), "{said}");
    let advised: Vec<&str> =
        wrong.split("highlander ctl ").last().expect("a text").split(' ').collect();
    let (code, said) = rig.ctl(&advised);
    assert!(code == Some(0) && said.contains("dropped 3 requests of source 'bad'"), "{said}");
    assert_eq!(push(&rig, "bad", "Bearer good", 5), 204);
    until("the source goes on", || storage.times("bad") == [5]);
    assert_eq!(rig.count("queue_requests_skipped"), 4);
    assert_eq!(files_set_aside(&rig.stop()), 0);
}
