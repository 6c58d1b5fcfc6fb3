//! `highlander verify` before stand-ins: its logins, its bounds and its errors. `real/verify.rs` has real servers.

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

/// Has `up` of two instances every 15 s, but at `hole`. Refuses a question for more than ten minutes, or for both.
fn server(hole: i64) -> Endpoint {
    Endpoint::start(move |got| {
        let query = field(got, "query");
        let span = query
            .split(['[', 's'])
            .filter_map(|it| it.parse::<i64>().ok())
            .next_back()
            .unwrap_or(0);
        let end = field(got, "time").parse::<f64>().unwrap_or_default() as i64;
        let times = (end - span..=end).filter(|it| it % 15 == 0 && *it != hole);
        let values: Value = times.map(|time| json!([time, "1"])).collect();
        let named =
            ["a", "b"].into_iter().filter(|it| query.contains(&format!("instance=\"{it}\"")));
        let series = named.map(|it| json!({ "metric": { "__name__": "up", "job": "j", "instance": it }, "values": values }));
        let (status, body) = match got.head.contains("/label/instance/values") {
            true => (200, json!({ "status": "success", "data": ["a", "b"] })),
            false if span > 600 || !query.contains("instance=") => {
                (422, json!({ "error": "too many samples" }))
            }
            false => (
                200,
                json!({ "status": "success", "data": { "result": series.collect::<Value>() } }),
            ),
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
    let password = folder.0.join("password");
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

#[test]
fn a_comparison_that_could_not_be_made_is_no_success() {
    let good = server(0);
    let denying =
        Endpoint::start(|_| b"HTTP/1.1 401 X\r\nContent-Length: 10\r\n\r\nno\x1b org id".to_vec());
    for (storage, more, words) in [
        (&denying, &[][..], "answers 401: no\\u{1b} org id"),
        (&Endpoint::nowhere(), &[], "can't be asked"),
        (&good, &["--match", "up{instance=\"c\"}"], "the replicas have no sample"),
        (&good, &["--header", "geheim"], "a --header is not written as Name: value"),
    ] {
        let (code, out, error) = verify(storage, &good, more);
        assert!(code == Some(2) && out.is_empty() && error.contains(words), "{error}");
    }
}
