//! `highlander verify` before stand-ins: its logins, its bounds and its errors. `real/verify.rs` has real servers.

use std::collections::BTreeMap;
use std::process::Command;

use highlander::wire::http::form;
use serde_json::{Value, json};

use crate::support::{Endpoint, Folder, Got};

const BEGIN: i64 = 1_700_000_000;

fn field(got: &Got, name: &str) -> String {
    let query = got.head.split([' ', '?']).nth(2).unwrap_or_default();
    let value = form::decode(query).find(|[own, _]| own == name.as_bytes()).map(|[_, value]| value);
    String::from_utf8(value.unwrap_or_default()).expect("a text")
}

type Labels = BTreeMap<&'static str, &'static str>;

fn up_with(labels: &[(&'static str, &'static str)]) -> Labels {
    [("__name__", "up"), ("job", "j")].iter().chain(labels).copied().collect()
}

/// Has `up` of two instances.
fn server(hole: i64) -> Endpoint {
    server_of(["a", "b"].map(|it| up_with(&[("instance", it)])).into(), hole)
}

/// Has a sample of each series every 15 s, except at `hole`. Refuses a query for more than ten
/// minutes, or for more than one series.
fn server_of(series: Vec<Labels>, hole: i64) -> Endpoint {
    Endpoint::start(move |got| {
        let query = field(got, "query") + &field(got, "match[]");
        let matchers = query.split(['{', '}']).nth(1).unwrap_or_default().replace('"', "");
        let is_selected = |labels: &&Labels| {
            let mut matchers = matchers.split(',').filter_map(|it| it.split_once('='));
            matchers.all(|(name, value)| labels.get(name).unwrap_or(&"") == &value)
        };
        let selected = Vec::from_iter(series.iter().filter(is_selected));
        let span = query.split(['[', 's']).filter_map(|it| it.parse::<i64>().ok()).next_back();
        let success = |data: Value| (200, json!({ "status": "success", "data": data }));
        let path = got.head.split([' ', '?']).nth(1).unwrap_or_default();
        let (status, body) = match (&Vec::from_iter(path.split('/').skip(4))[..], span) {
            (["series"], _) => success(json!(selected)),
            _ if query.starts_with("topk") => success(json!({})),
            (["labels"], _) => success(selected.iter().flat_map(|it| it.keys()).copied().collect()),
            (["label", name, "values"], _) => {
                success(selected.iter().filter_map(|it| it.get(*name)).copied().collect())
            }
            (_, Some(span @ ..=600)) if selected.len() <= 1 => {
                let end = field(got, "time").parse::<f64>().unwrap_or_default() as i64;
                let times = (end - span..=end).filter(|it| it % 15 == 0 && *it != hole);
                let values: Value = times.map(|time| json!([time, "1"])).collect();
                let result = selected.iter().map(|it| json!({ "metric": it, "values": values }));
                success(json!({ "result": result.collect::<Value>() }))
            }
            _ if selected.len() > 1 => (413, json!("response larger than the max message size")),
            _ => (422, json!({ "error": "too many samples" })),
        };
        format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.to_string().len())
            .into_bytes()
    })
}

fn verify(storage: &Endpoint, replica: &Endpoint, more: &[&str]) -> (Option<i32>, String, String) {
    let [storage, replica] =
        [storage, replica].map(|it| format!("http://{}/prometheus/", it.address));
    let [from, to] = [BEGIN, BEGIN + 3600].map(|it| it.to_string());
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
    assert!(progress.contains("3 of 3 parts"), "{progress}");
    let has = |got: &Got| {
        ["x-scope-orgid: team", "basic bwu6z2vozwlt"].map(|it| got.head.to_lowercase().contains(it))
    };
    assert!(
        storage
            .got()
            .iter()
            .all(|it| has(it) == [true; 2] && it.head.starts_with("GET /prometheus/api/v1/"))
    );
    assert!(replica.got().iter().all(|it| has(it) == [false; 2]));
    let (code, out, _) = verify(&replica, &replica, &[]);
    assert!(code == Some(0) && out.starts_with("The storage has each round once."), "{out}");
}

/// Returns the exit code, and the number of stored samples or else the error.
fn verify_series(stored: Vec<Labels>, scraped: Vec<Labels>, more: &[&str]) -> (Option<i32>, Value) {
    let (storage, replica) = (server_of(stored, 0), server_of(scraped, 0));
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
    assert_eq!(verify_series(series.clone(), series, &[]), (Some(0), json!(6 * 240)));
}

#[test]
fn it_splits_by_no_label_that_differs_between_replica_and_storage() {
    let series = |label, values: [&'static str; 3]| {
        let mut all = Vec::new();
        for (path, value) in ["/a", "/b", "/c"].into_iter().zip(values) {
            all.push(up_with(&[("instance", "a"), ("path", path), (label, value)]));
        }
        all.iter_mut().for_each(|labels| labels.retain(|_, value| !value.is_empty()));
        all
    };
    // The replica adds `namespace="x"` to a series that has no namespace.
    let [stored, scraped] = [["x", "y", "x"], ["x", "y", ""]].map(|it| series("namespace", it));
    assert_eq!(verify_series(stored, scraped, &[]), (Some(0), json!(3 * 240)));
    let [stored, scraped] = [["", "", ""], ["x", "y", "x"]].map(|it| series("namespace", it));
    let ignored = ["--ignore-label", "namespace"];
    assert_eq!(verify_series(stored, scraped, &ignored), (Some(0), json!(3 * 240)));
}

#[test]
fn it_splits_by_a_label_with_dots() {
    let series = Vec::from(["a", "b"].map(|it| up_with(&[("host.name", it)])));
    assert_eq!(verify_series(series.clone(), series, &[]), (Some(0), json!(2 * 240)));
}

/// Answers each query with the series of the metric that it names, and a sample every 15 s.
fn server_with(series: Vec<(Value, Value)>, warnings: Value) -> Endpoint {
    Endpoint::start(move |got| {
        let (query, end) =
            (field(got, "query"), field(got, "time").parse::<f64>().unwrap_or_default() as i64);
        let named =
            series.iter().filter(|(labels, _)| query.contains(&labels["__name__"].to_string()));
        let result = named.map(|(labels, point)| {
            let points: Value = (end - 2000..end).filter(|it| it % 15 == 0).map(|time| json!([time, point])).collect();
            json!({ "metric": labels, if point.is_object() { "histograms" } else { "values" }: points })
        });
        let data = match query.is_empty() {
            true => series.iter().map(|(labels, _)| labels["__name__"].clone()).collect(),
            false => json!({ "result": result.collect::<Value>() }),
        };
        let body = json!({ "status": "success", "data": data, "warnings": warnings }).to_string();
        format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
    })
}

#[test]
fn a_native_histogram_is_compared_with_the_classic_series_that_it_was_converted_to() {
    let histogram = json!({ "count": "7", "sum": "2.5", "buckets": [[0, "-Inf", "0.1", "3"], [0, "0.1", "1", "2"]] });
    let replica = server_with(vec![(json!({ "__name__": "h", "job": "j" }), histogram)], json!([]));
    let foreign = |at_most_one: &str| {
        let parts = [
            ("h_sum", "", "2.5"),
            ("h_count", "", "7"),
            ("h_bucket", "0.1", "3"),
            ("h_bucket", "1.0", at_most_one),
            ("h_bucket", "+Inf", "7"),
        ];
        let series = parts.map(|(name, bound, value)| {
            let mut labels = json!({ "__name__": name, "job": "j", "site": "eu" });
            if !bound.is_empty() {
                labels["le"] = bound.into();
            }
            (labels, json!(value))
        });
        let (_, out, error) = verify(
            &server_with(series.into(), json!([])),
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
    let (code, error) = verify_series(series.clone(), series, &[]);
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
        (&server_with(Vec::new(), json!(["a store is down"])), &[], "only a part: a store is down"),
        (&good, &["--match", "up{instance=\"c\"}"], "the replicas have no sample"),
        (&good, &["--header", "geheim"], "a --header is not written as Name: value"),
    ] {
        let (code, out, error) = verify(storage, &good, more);
        assert!(code == Some(2) && out.is_empty() && error.contains(words), "{error}");
    }
}

#[test]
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
        "repair --config h.yml --header Key:private --tenant team --storage http://{}/p --replica http://{}/p --from {BEGIN} --to {}",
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
    for part in ["POST /push ", "Bearer t\r", "X-Scope-OrgID: team"] {
        assert!(got.iter().all(|it| it.head.contains(part) && it.body == got[0].body), "{got:?}");
    }
}

#[test]
fn a_query_is_repeated_after_429_and_5xx_and_not_after_a_denial() {
    let statuses = std::sync::Mutex::new(vec![503, 429]);
    let storage = Endpoint::start(move |_| {
        let status = statuses.lock().expect("no panic").pop().unwrap_or(403);
        format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").into()
    });
    let (code, _, error) = verify(&storage, &server(0), &[]);
    assert!(
        code == Some(2) && error.contains("answers 403") && storage.got().len() == 3,
        "{error}"
    );
}
