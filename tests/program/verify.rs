//! `highlander verify` before stand-ins: its logins, its bounds and its errors. `real/verify.rs` has real servers.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use highlander::verify::selector::Selector;
use highlander::verify::series::Labels;
use highlander::wire::http::form;
use serde_json::{Value, json};

use crate::proxy::admin::{admin, get, with_admin_and};
use crate::proxy::offers::run_in_shell;
use crate::proxy::storage::{request, scrape};
use crate::support::{Endpoint, Folder, Got, temp_file};

const BEGIN: i64 = 1_700_000_000;

fn field(got: &Got, name: &str) -> String {
    let query = got.head.split([' ', '?']).nth(2).unwrap_or_default();
    let value = form::decode(query).find(|[own, _]| own == name.as_bytes()).map(|[_, value]| value);
    String::from_utf8(value.unwrap_or_default()).expect("a text")
}

fn up_with(labels: &[(&'static str, &'static str)]) -> Labels {
    [("__name__", "up"), ("job", "j")].iter().chain(labels).copied().collect()
}

/// A query API with a sample of each series every 15 s.
#[derive(Default)]
struct Server {
    /// Each with the value of its samples.
    series: Vec<(Labels, Value)>,
    /// The second that has no samples.
    hole: i64,
    /// It refuses a query for more series, or for more seconds.
    limits: Option<(usize, i64)>,
    /// Its answers at these two limits, if not those of Mimir and of Prometheus.
    errors: Option<[(u16, &'static str); 2]>,
    /// The `data` of `stores`. It is then a Thanos 0.41 that deduplicates by `copy`.
    stores: Option<Value>,
    warnings: Vec<&'static str>,
    config: Option<&'static str>,
}

impl Server {
    fn of(series: impl IntoIterator<Item = Labels>) -> Server {
        Server {
            series: series.into_iter().map(|it| (it, json!("1"))).collect(),
            ..Server::default()
        }
    }

    fn start(self) -> Endpoint {
        Endpoint::start(move |got| self.answer(got))
    }

    fn answer(&self, got: &Got) -> Vec<u8> {
        let (status, body) = match self.data(got) {
            Ok(data) => {
                (200, json!({ "status": "success", "data": data, "warnings": self.warnings }))
            }
            Err((status, error)) => (status, json!({ "error": error })),
        };
        format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.to_string().len())
            .into_bytes()
    }

    fn data(&self, got: &Got) -> Result<Value, (u16, &str)> {
        let query = field(got, "query") + &field(got, "match[]");
        let end = query.rfind('}').map_or(0, |it| it + 1);
        let selector = Selector::parse(&query[query.find('{').unwrap_or(0)..end]).expect(&query);
        let selected = Vec::from_iter(self.series.iter().filter(|it| selector.matches(&it.0)));
        if self.stores.is_some() && !query.is_empty() {
            if selector.0.iter().all(|it| it.label == "tenant_id") {
                return Err((422, "no matchers specified (excluding external labels)"));
            } else if field(got, "dedup") != "false" {
                return Err((400, "this stand-in can't skip samples as Query does"));
            }
        }
        let labels = || selected.iter().flat_map(|it| it.0.iter());
        let path = got.head.split([' ', '?']).nth(1).unwrap_or_default();
        Ok(match Vec::from_iter(path.split('/').skip(4))[..] {
            ["status", "config"] => json!({ "yaml": self.config.ok_or((404, "not found"))? }),
            ["stores"] => self.stores.clone().ok_or((404, "not found"))?,
            ["status", "flags"] => json!({ "query.replica-label": "copy" }),
            ["labels"] => json!(BTreeSet::from_iter(labels().map(|it| it.0))),
            ["label", name, "values"] => {
                json!(BTreeSet::from_iter(labels().filter(|it| it.0 == name).map(|it| it.1)))
            }
            ["query_range"] => {
                json!({ "result": [{ "values": [[0, selected.len().to_string()]] }] })
            }
            ["query"] => {
                let span: i64 = query[end..].trim_matches(['[', 's', ']']).parse().expect(&query);
                let [too_large, too_long] = self.errors.unwrap_or([
                    (413, "larger than the max message size"),
                    (422, "too many samples"),
                ]);
                match self.limits {
                    Some((series, _)) if selected.len() > series => return Err(too_large),
                    Some((_, seconds)) if span > seconds => return Err(too_long),
                    _ => {}
                }
                let end = field(got, "time").parse::<f64>().expect("a time") as i64;
                let series = |(labels, point): &&(Labels, Value)| {
                    // Only the first copy lacks the hole's sample.
                    let is_kept = |time| time != self.hole || labels.value("copy") == "2";
                    let times = (end - span..=end).filter(|it| it % 15 == 0 && is_kept(*it));
                    let points = Value::from_iter(times.map(|time| json!([time, point])));
                    json!({ "metric": labels, if point.is_object() { "histograms" } else { "values" }: points })
                };
                json!({ "result": Value::from_iter(selected.iter().map(series)) })
            }
            _ => return Err((404, "not found")),
        })
    }
}

/// Has `up` of two instances, and refuses a query for more than one series or ten minutes.
fn server(hole: i64) -> Endpoint {
    let series = ["a", "b"].map(|it| up_with(&[("instance", it)]));
    Server { hole, limits: Some((1, 600)), ..Server::of(series) }.start()
}

fn verify(storage: &Endpoint, replica: &Endpoint, more: &[&str]) -> (Option<i32>, String, String) {
    verify_span(storage, replica, 3600, more)
}

fn verify_span(
    storage: &Endpoint,
    replica: &Endpoint,
    seconds: i64,
    more: &[&str],
) -> (Option<i32>, String, String) {
    let [storage, replica] =
        [storage, replica].map(|it| format!("http://{}/prometheus/", it.address));
    let [from, to] = [BEGIN, BEGIN + seconds].map(|it| it.to_string());
    let mut command = Command::new(env!("CARGO_BIN_EXE_highlander"));
    command.args([
        "verify",
        "--storage",
        &storage,
        "--replica",
        &replica,
        "--from",
        &from,
        "--to",
        &to,
    ]);
    let output = command.args(more).output().expect("it was built");
    let [out, error] =
        [output.stdout, output.stderr].map(|it| String::from_utf8(it).expect("a text"));
    (output.status.code(), out, error)
}

#[test]
fn it_asks_for_less_at_a_servers_limit_and_only_the_storage_gets_tenant_and_password() {
    let (storage, replica, folder) = (server(BEGIN + 1495), server(0), Folder::new());
    let password = folder.path().join("password");
    std::fs::write(&password, "geheim\n").expect("a new file");
    let login = [
        "--tenant",
        "team",
        "--user",
        "me",
        "--password-file",
        &password.to_string_lossy(),
        "--json",
    ];
    let (code, out, progress) = verify(&storage, &replica, &login);
    let result: Value = serde_json::from_str(&out).expect(&progress);
    assert_eq!(
        (code, &result["missing"]["count"], &result["doubled"]["count"]),
        (Some(1), &json!(2), &json!(0))
    );
    assert_eq!((&result["stored_samples"], &result["replica_samples"]), (&json!(478), &json!(480)));
    assert_eq!(result["missing"]["examples"][0]["time"], (BEGIN + 1495) * 1000);
    assert!(progress.contains("6 of 6 parts"), "{progress}");
    let has = |got: &Got| {
        ["x-scope-orgid: team", "basic bwu6z2vozwlt"].map(|it| got.head.to_lowercase().contains(it))
    };
    assert!(storage.got().iter().all(|it| has(it) == [true; 2] && it.head.starts_with("GET /")));
    assert!(replica.got().iter().all(|it| has(it) == [false; 2]));
    let (code, out, _) = verify(&replica, &replica, &[]);
    assert!(
        code == Some(0) && out.starts_with("The storage has each round once. Only up was compared"),
        "{out}"
    );
}

/// Returns the exit code, and the number of stored samples or else the error. Each query may have one series.
fn verify_series(stored: Vec<Labels>, scraped: Server, more: &[&str]) -> (Option<i32>, Value) {
    let [storage, replica] = [Server::of(stored), scraped]
        .map(|it| Server { limits: Some((1, i64::MAX)), ..it }.start());
    let (code, out, error) = verify(&storage, &replica, &[more, &["--json"]].concat());
    (
        code,
        serde_json::from_str(&out).map_or(error.into(), |it: Value| it["stored_samples"].clone()),
    )
}

#[test]
fn a_large_metric_of_one_instance_is_split_by_its_own_labels() {
    let series = [&[("code", "200")][..], &[("code", "500")], &[]].into_iter().flat_map(|code| {
        ["/a", "/b"].map(|path| up_with(&[code, &[("instance", "a"), ("path", path)]].concat()))
    });
    let series = Vec::from_iter(series);
    assert_eq!(verify_series(series.clone(), Server::of(series), &[]), (Some(0), json!(6 * 240)));
}

#[test]
fn it_splits_by_no_label_that_differs_between_replica_and_storage() {
    let series = |label, values: [&'static str; 3]| {
        let mut all = Vec::new();
        for (path, value) in ["/a", "/b", "/c"].into_iter().zip(values) {
            all.push(up_with(&[("instance", "a"), ("path", path), (label, value)]));
        }

        all
    };
    // The replica adds `namespace="x"` to a series that has no namespace.
    let [stored, scraped] = [["x", "y", "x"], ["x", "y", ""]].map(|it| series("namespace", it));
    let config = Some("global:\n  external_labels: {namespace: x}\n");
    assert_eq!(
        verify_series(stored, Server { config, ..Server::of(scraped) }, &[]),
        (Some(0), json!(3 * 240))
    );
    let [stored, scraped] = [["", "", ""], ["x", "y", "x"]].map(|it| series("namespace", it));
    let ignored = ["--ignore-label", "namespace"];
    assert_eq!(verify_series(stored, Server::of(scraped), &ignored), (Some(0), json!(3 * 240)));
}

#[test]
fn it_splits_by_a_label_with_dots() {
    let series = Vec::from(["a", "b"].map(|it| up_with(&[("host.name", it)])));
    assert_eq!(verify_series(series.clone(), Server::of(series), &[]), (Some(0), json!(2 * 240)));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_queries_grow_with_the_data_and_not_with_the_values_of_a_label() {
    let series = || {
        (0..9000).map(|it| {
            up_with(&[("instance", "a")]).with("__name__", "m").with("user", &it.to_string())
        })
    };
    let [storage, replica] = [(); 2].map(|()| Server::of(series()).start());
    let (code, out, error) = verify_span(&storage, &replica, 60, &["--match", "m"]);
    assert!(code == Some(0) && out.contains("36,000 stored samples"), "{out}{error}");
    assert!(
        replica.got().len() < 40 && error.contains("2 of 2 parts"),
        "{} {error}",
        replica.got().len()
    );
}

#[test]
fn a_replica_that_is_down_is_named_and_the_other_is_used() {
    let down = Endpoint::nowhere();
    let (code, out, _) = verify(
        &server(BEGIN + 55),
        &server(0),
        &["--replica", &format!("http://{}", down.address)],
    );
    assert!(code == Some(1) && out.contains(&down.address.to_string()), "{out}");
    assert!(out.contains(&format!("rounds missing{:>22}", 2)), "{out}");
}

#[test]
fn a_native_histogram_is_compared_with_the_classic_series_that_it_was_converted_to() {
    let histogram = json!({ "count": "7", "sum": "2.5", "buckets": [[0, "-Inf", "0.1", "3"], [0, "0.1", "1", "2"]] });
    let replica = Server {
        series: vec![(up_with(&[]).with("__name__", "h"), histogram)],
        ..Server::default()
    }
    .start();
    let foreign = |at_most_one: &str| {
        let parts = [
            ("h_sum", "", "2.5"),
            ("h_count", "", "7"),
            ("h_bucket", "0.1", "3"),
            ("h_bucket", "1.0", at_most_one),
            ("h_bucket", "+Inf", "7"),
        ];
        let series = parts.map(|(name, bound, value)| {
            (up_with(&[("le", bound)]).with("__name__", name), json!(value))
        });
        let (_, out, error) = verify(
            &Server { series: series.into(), ..Server::default() }.start(),
            &replica,
            &["--json", "--match", r#"{job="j"}"#],
        );
        let result: Value = serde_json::from_str(&out).expect(&error);
        json!([result["missing"]["count"], result["foreign"]["count"]])
    };
    assert_eq!([foreign("5"), foreign("6")], [json!([0, 0]), json!([0, 240])]);
}

#[test]
fn series_that_no_label_can_split_are_an_error() {
    let series = Vec::from(["a", "b"].map(|it| up_with(&[("../ x", it)])));
    let (code, error) = verify_series(series.clone(), Server::of(series), &[]);
    assert!(code == Some(2) && error.to_string().contains("narrow --match"), "{error}");
}

#[test]
fn a_comparison_that_could_not_be_made_is_no_success() {
    let good = server(0);
    let denying =
        Endpoint::start(|_| b"HTTP/1.1 401 X\r\nContent-Length: 10\r\n\r\nno\x1b org id".to_vec());
    for (storage, more, words) in [
        (&denying, &[][..], "answers 401: no\\u{1b} org id"),
        (&Endpoint::nowhere(), &[], "can't be asked"),
        (
            &Server { warnings: vec!["a store is down"], ..Server::default() }.start(),
            &[],
            "only a part: a store is down",
        ),
        (&good, &["--match", "up{instance=\"c\"}"], "the replicas have no sample"),
        (&good, &["--header", "geheim"], "a --header is not written as Name: value"),
    ] {
        let (code, out, error) = verify(storage, &good, more);
        assert!(code == Some(2) && out.is_empty() && error.contains(words), "{error}");
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn repair_retries_after_429_and_5xx_with_the_endpoints_credentials_and_stops_at_a_denial() {
    let (storage, replica, folder) = (server(BEGIN + 55), server(0), Folder::new());
    let statuses = std::sync::Mutex::new(vec![403, 503, 429]);
    let remote = Endpoint::start(move |_| {
        format!(
            "HTTP/1.1 {} X\r\nContent-Length: 0\r\n\r\n",
            statuses.lock().expect("no panic").pop().unwrap_or(403)
        )
        .into()
    });
    std::fs::write(
        folder.path().join("h.yml"),
        format!("remote_write: [{{url: 'http://{}/push', bearer_token: t}}]", remote.address),
    )
    .expect("a new file");
    let args = format!(
        "repair --config h.yml --header Key:private --header THANOS-TENANT:t --tenant team --storage http://{}/p --replica http://{}/p --from {BEGIN} --to {}",
        storage.address,
        replica.address,
        BEGIN + 120
    );
    let output = Command::new(env!("CARGO_BIN_EXE_highlander"))
        .args(args.split(' '))
        .current_dir(folder.path())
        .output()
        .expect("it was built");
    let (error, got) = (String::from_utf8_lossy(&output.stderr), remote.got());
    assert!(
        output.status.code() == Some(2)
            && error.contains("the storage answers 403")
            && got.len() == 3,
        "{error}"
    );
    assert!(!got[0].head.contains("private"), "{got:?}");
    for part in ["POST /push ", "Bearer t\r", "X-Scope-OrgID: team", "THANOS-TENANT: t"] {
        assert!(got.iter().all(|it| it.head.contains(part) && it.body == got[0].body), "{got:?}");
    }
}

#[test]
fn a_query_is_repeated_after_429_and_5xx_and_not_after_a_denial() {
    // The first two requests ask what kind of storage this is, and are not repeated.
    let statuses = std::sync::Mutex::new(vec![503, 429, 503, 503]);
    let storage = Endpoint::start(move |_| {
        let status = statuses.lock().expect("no panic").pop().unwrap_or(403);
        format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").into()
    });
    let (code, _, error) = verify(&storage, &server(0), &[]);
    assert!(
        code == Some(2) && error.contains("answers 403") && storage.got().len() == 5,
        "{error}"
    );
}

#[test]
fn queries_get_the_endpoints_tenant_and_two_tenants_are_refused() {
    let (storage, replica) = (server(0), server(0));
    // A node takes so small a queue only with the flag --max-body.
    let config = "remote_write: [{url: 'http://storage/w', headers: {THANOS-TENANT: a, Api-Key: k}, \
                  delivery: queued, queue: {dir: /nonexistent/queue, max_size: 1MiB}}]";
    let file = temp_file(config);
    let flags = ["--config", &file.to_string_lossy(), "--header", "thanos-tenant: b"];
    assert_eq!(verify(&storage, &replica, &flags[..2]).0, Some(0));
    assert!(
        storage
            .got()
            .iter()
            .all(|it| it.head.contains("THANOS-TENANT: a") && !it.head.contains("Api-Key"))
    );
    let (code, _, error) = verify(&storage, &replica, &flags);
    assert!(code == Some(2) && error.contains("writes with another THANOS-TENANT"), "{error}");
}

#[test]
fn repair_writes_nothing_while_a_stored_label_is_unexplained_or_names_another_tenant() {
    let replica = Server::of([up_with(&[("instance", "a")])]).start();
    for (label, words) in
        [(("site", "eu"), "--storage-label site"), (("tenant_id", "a"), "THANOS-TENANT: a")]
    {
        let storage =
            Server { hole: BEGIN + 55, ..Server::of([up_with(&[("instance", "a"), label])]) }
                .start();
        let args = format!(
            "repair --storage http://{0}/p --remote http://{0}/w --replica http://{1}/p --from {BEGIN} --to {2}",
            storage.address,
            replica.address,
            BEGIN + 120
        );
        let output = Command::new(env!("CARGO_BIN_EXE_highlander"))
            .args(args.split(' '))
            .output()
            .expect("it was built");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(words), "{error}");
        assert!(storage.got().iter().all(|it| it.head.starts_with("GET")));
    }
}

#[test]
fn repair_refuses_to_select_some_buckets_of_a_histogram() {
    let bucket = |bound| up_with(&[("le", bound)]).with("__name__", "h_bucket");
    let server = Server::of([bucket("1"), bucket("+Inf")]).start();
    for (selector, code) in [("h_bucket{le='1'}", 2), ("{le!='1'}", 2), ("h_bucket{le!=''}", 0)] {
        let args = format!(
            "repair --dry-run --match {selector} --storage http://{0}/p --replica http://{0}/p --from {BEGIN} --to {1}",
            server.address,
            BEGIN + 120
        );
        let output = Command::new(env!("CARGO_BIN_EXE_highlander")).args(args.split(' ')).output();
        let output = output.expect("it was built");
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{selector}: {error}");
        assert_eq!(error.contains("only some of its buckets"), code == 2, "{error}");
    }
}

#[test]
fn it_asks_for_less_at_the_message_size_and_the_query_length_of_cortex_1_21() {
    let series = || ["a", "b"].map(|it| up_with(&[("instance", it)]));
    let errors = Some([
        (
            500,
            "rpc error: code = ResourceExhausted desc = grpc: received message larger than max (9 vs. 4)",
        ),
        (400, "the query time range exceeds the limit (query length: 35m0s, limit: 10m0s)"),
    ]);
    let storage = Server { limits: Some((1, 600)), errors, ..Server::of(series()) }.start();
    let (code, out, error) = verify(&storage, &Server::of(series()).start(), &[]);
    assert!(code == Some(0) && out.contains("480 stored samples"), "{out}{error}");
}

fn thanos(series: impl IntoIterator<Item = Labels>, more_stores: Value) -> Endpoint {
    let own = json!([{ "copy": "1", "tenant_id": "default-tenant" }]);
    let mut stores = more_stores;
    stores["receive"] = json!([{ "name": "receive:1", "labelSets": own, "lastError": null }]);
    Server { stores: Some(stores), hole: BEGIN + 55, ..Server::of(series) }.start()
}

fn on_thanos(copy: &'static str) -> Labels {
    up_with(&[("instance", "a"), ("copy", copy), ("tenant_id", "default-tenant")])
}

#[test]
fn thanos_is_compared_by_all_copies_and_never_asked_for_its_own_labels_alone() {
    let replica = Server::of([up_with(&[("instance", "a")])]).start();
    let flags = ["--match", "{}", "--storage-match", r#"tenant_id="default-tenant""#, "--json"];
    for (copies, missing) in [(&["1", "2"][..], 0), (&["1"], 1)] {
        let storage = thanos(copies.iter().copied().map(on_thanos), json!({}));
        let (_, out, error) = verify(&storage, &replica, &flags);
        let result: Value = serde_json::from_str(&out).expect(&error);
        assert_eq!(
            (&result["missing"]["count"], &result["doubled"]["count"]),
            (&json!(missing), &json!(0))
        );
    }
}

#[test]
fn a_query_with_a_store_that_is_down_or_a_replicas_sidecar_is_refused_until_the_url_excludes_it() {
    let config = Some("global:\n  external_labels: {replica: a}\n");
    let replica = Server { config, ..Server::of([up_with(&[("instance", "a")])]) }.start();
    let store =
        |labels, error: &str| json!([{ "name": "s:1", "labelSets": [labels], "lastError": error }]);
    for (stores, words) in [
        (json!({ "store": store(json!({}), "refused") }), Some("can't reach the store s:1")),
        (
            json!({ "sidecar": store(json!({ "replica": "a" }), "") }),
            Some("the replicas' own data"),
        ),
        (json!({ "sidecar": store(json!({ "replica": "other" }), "refused") }), None),
    ] {
        let storage = thanos([on_thanos("2")], stores);
        let (code, _, error) = verify(&storage, &replica, &[]);
        assert_eq!(code, Some(if words.is_some() { 2 } else { 0 }), "{error}");
        let Some(words) = words else { continue };
        assert!(error.contains(words), "{error}");
        let parameter = error.split(' ').find(|it| it.starts_with('?')).expect(&error);
        let args = format!(
            "verify --storage http://{}/p{parameter} --replica http://{}/p --from {BEGIN} --to {}",
            storage.address,
            replica.address,
            BEGIN + 120
        );
        let output = Command::new(env!("CARGO_BIN_EXE_highlander")).args(args.split(' ')).output();
        assert!(output.expect("it was built").status.success());
    }
}

#[test]
fn a_label_that_thanos_turns_into_the_tenant_is_named_by_a_flag() {
    let replica = Server::of([up_with(&[("instance", "a"), ("team", "red")])]).start();
    let storage = thanos([on_thanos("1").with("tenant_id", "red")], json!({}));
    let (code, out, _) = verify(&storage, &replica, &[]);
    assert!(code == Some(1) && out.contains("--split-tenant-label"), "{out}");
    let (_, out, error) = verify(&storage, &replica, &["--split-tenant-label", "team", "--json"]);
    let result: Value = serde_json::from_str(&out).expect(&error);
    assert_eq!((&result["missing"]["count"], &result["foreign"]["count"]), (&json!(1), &json!(0)));
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "waits long")]
fn the_offered_repair_has_the_storages_password_wherever_the_node_takes_it_from() {
    const LOGIN: &str = "Authorization: Basic YW5uOnNlY3JldA==\r\n";
    let (now, hole) = (|| highlander::runtime::clock::unix_now().0, BEGIN / 15 * 15 + 600);
    let up = || [up_with(&[("instance", "a")])];
    let (replica, password) = (Server::of(up()).start(), temp_file("secret"));
    let password_file = password.display().to_string();
    for (has_file, has_own_login) in [(false, false), (false, true), (true, false), (true, true)] {
        let [before, after] = [hole, 0].map(|hole| Server { hole, ..Server::of(up()) });
        let writes = AtomicU32::new(0);
        let storage = Endpoint::start(move |got| {
            let status = match (got.head.contains(LOGIN), got.head.contains(" /api/v1/write")) {
                (true, false) if writes.load(Ordering::SeqCst) > 1 => return after.answer(got),
                (true, false) => return before.answer(got),
                (true, true) if writes.fetch_add(1, Ordering::SeqCst) == 0 => 413,
                (true, true) => 204,
                (false, _) => 401,
            };
            format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").into_bytes()
        });
        let login =
            if has_own_login { ", basic_auth: {username: ann, password: secret}" } else { "" };
        let file = temp_file(&format!(
            "remote_write: [{{url: 'http://{}/api/v1/write'{login}}}]",
            storage.address
        ));
        let proxy = with_admin_and(&storage, |cli| match (has_file, has_own_login) {
            (true, _) => (cli.remote, cli.config) = (None, Some(file.display().to_string())),
            (false, true) => {
                (cli.remote_user, cli.remote_password_file) =
                    (Some("ann".into()), Some(password_file.clone()))
            }
            (false, false) => {}
        });
        let lines = if has_own_login { "" } else { LOGIN };
        let push = request("a", 1, lines, &scrape(&["up"], now()));
        assert_eq!(proxy.connect().ask(&push).status, 413);
        let status: Value =
            serde_json::from_slice(&get(&mut admin(&proxy), "/status").body).expect("JSON");
        let line = status["losses"][0]["repair"].as_str().expect("it is offered");
        // The loss is too recent to be repaired, so the command gets the time of an older hole.
        let flags = line.splitn(7, ' ').last().unwrap_or_default();
        let line = format!("highlander repair --from {BEGIN} --to {} {flags}", BEGIN + 1200);
        let line = (line.replace("NAME", "ann").replace("FILE", &password_file))
            .replace("--storage URL", &format!("--storage http://{}/prometheus", storage.address))
            .replacen(
                "--replica URL",
                &format!("--replica http://{}/prometheus", replica.address),
                1,
            )
            .replace(" --replica URL", "");
        let (output, got) = (run_in_shell(&line), storage.got());
        let writes = got.iter().filter(|it| it.head.contains(" /api/v1/write")).count();
        assert!(output.status.success(), "{line}: {output:?}");
        assert!(writes > 1 && got.iter().all(|it| it.head.contains(LOGIN)), "{line}: {output:?}");
    }
}
