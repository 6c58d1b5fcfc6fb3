//! A real Prometheus is the oracle for relabelling: it writes directly with each of many seeded lists
//! of rules, and without rules to proxies whose endpoints have those lists.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use crate::dice::Dice;
use crate::endpoint::Endpoint;
use crate::program::{free_port, fresh_dir};
use crate::prometheus::Prometheus;
use crate::proxy::{Place, Proxy};
use crate::recorder::{Labels, samples_of};
use crate::wait::{arrived, await_that};

const LISTS: u64 = 320;
/// The most endpoints of one proxy.
const LISTS_OF_PROXY: usize = 32;

const NAMES: [&str; 8] = ["__name__", "a", "b", "a_1", "b_1", "Zone", "job", "absent"];
const VALUES: [&str; 14] = [
    "a",
    "b",
    "A",
    "12",
    "a;b",
    "Straße",
    "İΣ",
    r"two\nlines",
    "/{id}",
    "a.b",
    "a-b_1",
    "٣",
    "$1",
    "a b",
];
const REGEXES: [&str; 24] = [
    "(.*)",
    ".+",
    "",
    "a|b",
    "(a|b)(.*)",
    "(.*)_(1)",
    "(.*);(.*)",
    "(.*?)(b?)",
    r"(\w+)",
    r"(\d+)|(\D)",
    r"[\w-.]+",
    "(?i)(a|zone)",
    "(?P<x>.)(.*)",
    "/{id}",
    r"\Qa.b\E",
    r"(\pL+)",
    "[^_]{1,3}",
    r"(.+)\s(.+)",
    r"(.*)\b(.+)",
    "m[0-2].*",
    "^(.)$",
    "[[:upper:]].*",
    "__.*|a.*",
    "a)|(?:1",
];
const TEMPLATES: [&str; 14] = [
    "$1", "a", "b_1", "new", "${1}_x", "x$1_x", "x$2$1", "x$x", "x${x}y", "x$0", "$$1", "x$",
    "a.b", "x${1",
];
const ACTIONS: [&str; 14] = [
    "replace",
    "Replace",
    "",
    "",
    "keep",
    "drop",
    "keepequal",
    "dropequal",
    "hashmod",
    "labelmap",
    "labeldrop",
    "labelkeep",
    "lowercase",
    "uppercase",
];

/// The series that have come to each path, with the number of their samples.
type Stored = BTreeMap<String, BTreeMap<Labels, usize>>;

#[test]
fn seeded_lists_of_rules_give_the_same_series_as_in_prometheus() {
    let (dir, page, stored) = (fresh_dir("relabel"), page(), Arc::<Mutex<Stored>>::default());
    let target = serve(move |_, _| {
        format!(
            "200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\n\r\n{page}",
            page.len()
        )
    });
    let storage = storage(stored.clone());
    let entry = |way: &str, seed: u64| json!({ "url": format!("http://{}/{way}/{seed}", storage.address), "write_relabel_configs": rules(seed) });

    let mut entries = Vec::from_iter((0..LISTS).map(|seed| entry("direct", seed)));
    let mut proxies = Vec::new();
    for (number, seeds) in Vec::from_iter(0..LISTS).chunks(LISTS_OF_PROXY).enumerate() {
        let (name, address) =
            (format!("proxy-{number}"), SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let (file, endpoints) = (
            dir.join(format!("{name}.yml")),
            Vec::from_iter(seeds.iter().map(|it| entry("through", *it))),
        );
        std::fs::write(
            &file,
            json!({ "listen": address.to_string(), "cores": 1, "remote_write": endpoints })
                .to_string(),
        )
        .expect("the folder is ours");
        let args = vec!["--config".into(), file.display().to_string()];
        proxies.push(Proxy::start_at(Place {
            dir: dir.clone(),
            name,
            address,
            by: Vec::new(),
            args,
        }));
        let message = ["prometheus.WriteRequest", "io.prometheus.write.v2.Request"][number % 2];
        entries.push(
            json!({ "url": format!("http://{address}/api/v1/write"), "protobuf_message": message }),
        );
    }
    entries.iter_mut().for_each(|it| {
        it["queue_config"] =
            json!({ "capacity": 100, "max_samples_per_send": 100, "max_shards": 1 })
    });
    let job = json!({ "job_name": "a", "scrape_interval": "5s", "static_configs": [{ "targets": [target.address.to_string()] }] });
    let _prometheus = Prometheus::start_with(
        &dir,
        "oracle",
        &json!({ "scrape_configs": [job], "remote_write": entries }).to_string(),
    );

    let at = |way: &str, seed: u64| {
        stored.lock().expect("no panic").get(&format!("/{way}/{seed}")).cloned().unwrap_or_default()
    };
    await_that("three scrapes are stored", || at("direct", 0).values().any(|it| *it >= 3));
    let both =
        |seed| ["direct", "through"].map(|way| BTreeSet::from_iter(at(way, seed).into_keys()));
    let differences = || {
        Vec::from_iter((0..LISTS).filter_map(|seed| {
            let [direct, through] = both(seed);
            let (lacking, surplus) =
                (direct.difference(&through).next(), through.difference(&direct).next());
            (direct != through).then(|| {
                format!("seed {seed}: {}: lacks {lacking:?}, has {surplus:?}", rules(seed))
            })
        }))
    };
    let differences = arrived(Duration::ZERO, differences, |it| !it.is_empty());
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let results = BTreeSet::from_iter((0..LISTS).map(both)).len();
    assert!(results as u64 > LISTS / 2, "only {results} lists have a result of their own");
}

fn page() -> String {
    let dice = &mut Dice::new(1);
    String::from_iter((0..40).map(|number| {
        let labels = NAMES[1..6].iter().map(|name| match dice.chance(70) {
            true => format!("{name}=\"{}\",", dice.one_of(&VALUES)),
            false => String::new(),
        });
        format!("m{number}{{{}}} 1\n", String::from_iter(labels))
    }))
}

/// The list of seed 0 is empty.
fn rules(seed: u64) -> Value {
    let dice = &mut Dice::new(seed);
    (0..dice.between(1, 4).min(seed)).map(|_| rule(dice)).collect()
}

fn rule(dice: &mut Dice) -> Value {
    let action = dice.one_of(&ACTIONS);
    let (needed, optional): (&[&str], &[&str]) = match action {
        "keep" | "drop" => (&["source_labels"], &["regex", "separator"]),
        "keepequal" | "dropequal" => (&["target_label"], &["source_labels"]),
        "hashmod" => (&["target_label", "modulus"], &["source_labels", "separator"]),
        "lowercase" | "uppercase" => (&["target_label"], &["source_labels", "separator", "regex"]),
        "labelmap" => (&[], &["regex", "replacement"]),
        "labeldrop" | "labelkeep" => (&["regex"], &[]),
        _ => (&["target_label"], &["source_labels", "separator", "regex", "replacement"]),
    };
    let mut rule = if action.is_empty() { json!({}) } else { json!({ "action": action }) };
    for key in Vec::from_iter(needed.iter().chain(optional.iter().filter(|_| dice.chance(75)))) {
        rule[key] = match *key {
            "source_labels" => {
                (0..dice.one_of(&[1, 1, 2, 3])).map(|_| dice.one_of(&NAMES)).collect()
            }
            "modulus" => dice.one_of(&[1, 7, 1000, u64::MAX]).into(),
            "target_label" if dice.chance(60) => dice.one_of(&NAMES).into(),
            "separator" | "regex" | "replacement" if action != "labelmap" && dice.chance(8) => {
                Value::Null
            }
            "separator" => dice.one_of(&[";", "", "_", " "]).into(),
            "regex" => dice.one_of(&REGEXES).into(),
            _ => dice.one_of(&TEMPLATES).into(),
        };
    }
    rule
}

/// Starts a storage that takes only 1.0, so a proxy converts 2.0 after its rules.
fn storage(stored: Arc<Mutex<Stored>>) -> Endpoint {
    serve(move |head, body| {
        if head.contains("write.v2") {
            return "415 No\r\nContent-Length: 0\r\n\r\n".into();
        }
        let mut stored = stored.lock().expect("no panic");
        let series = stored.entry(head.split(' ').nth(1).unwrap_or_default().into()).or_default();
        for (mut labels, _) in samples_of(body) {
            // Prometheus sends a label without a name and a series without labels, which no storage takes.
            labels.remove("");
            if !labels.is_empty() {
                *series.entry(labels).or_default() += 1;
            }
        }
        "204 No Content\r\n\r\n".into()
    })
}

fn serve(answer: impl Fn(&str, &[u8]) -> String + Send + Sync + 'static) -> Endpoint {
    Endpoint::start(move |got| format!("HTTP/1.1 {}", answer(&got.head, &got.body)).into_bytes())
}
