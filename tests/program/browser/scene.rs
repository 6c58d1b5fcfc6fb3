//! Documents of a busy node: a group whose samples are refused, a replica that lacks a target, past hand-overs.

use highlander::base::time::UnixMillis;
use highlander::incidents::kind::Kind;
use highlander::runtime::log::local_time;
use serde_json::{Value, json};

use crate::browser::fake::{empty, group, handover, incident, last_hour, mark, source};
use crate::browser::stage::now_ms;

const LIGHTER: Option<&str> = Some("its weight is smaller");
const WORDS: &str = "storage 'mimir' answers 400: per-user series limit of 150000 exceeded";
const REPAIR: &str = "highlander repair --from 2027-01-03T03:02:00Z --to 2027-01-03T03:10:00Z --config \
    /etc/highlander.yml --endpoint mimir --tenant research --storage URL --replica URL --replica URL";
const NEEDS: &str = "Replace each URL: --storage is the storage's address for queries, and there is \
    one --replica for each Prometheus server of the group.";

/// One group has a lacking replica. From two on, another has refused samples.
pub fn document(groups: usize) -> Value {
    let mut document = empty();
    document["up"] = (3 * 86_400_000 + 4 * 3_600_000).into();
    let calm = (4..groups).map(|number| {
        let sources = vec![source("prom-0", 50, None, 300), source("prom-1", 10, LIGHTER, 700)];
        group("", &format!("site-{number:03}"), "prom-0", sources)
    });
    let notable =
        [batch(), checkout(), payments(), edge()].into_iter().skip(usize::from(groups == 1));
    document["groups"] = notable.chain(calm).take(groups).collect();
    let lacks = "in group 'checkout' of tenant 'shop', 'prom-ams' has 1 target that 'prom-fra' lacks: node / host9:9100";
    let lacks =
        format!("{lacks}, unreachable since {}", local_time(UnixMillis(now_ms() - 540_000)));
    let title = "replica 'prom-fra' in group 'checkout' of tenant 'shop' is missing targets";
    let lacking = incident("wrong", title, &lacks, Kind::LackingTargets.wording().remedy);
    let mut resolved = incident("wrong", "storage 'archive' was down", "", "");
    (resolved["start"], resolved["end"]) =
        ((now_ms() - 2_900_000).into(), (now_ms() - 2_770_000).into());
    (document["wrong"], document["verdict"]) = (json!([lacks]), mark("wrong", title));
    (document["incidents"], document["health"]) = (json!([lacking, resolved]), health(groups));
    document["samples"] = json!({
        "received": 1, "text": "2,913,460,112 samples received, 1,456,981,020 stored: 50% were duplicates.",
    });
    let filled = json!({ "tenant": "shop", "group": "checkout", "name": "node / host9:9100", "scrapes": 36, "last": now_ms() });
    document["filled"] =
        json!({ "text": "A standby has filled in 36 scrapes, of 1 target.", "most": [filled] });
    if groups > 1 {
        document["missing"] =
            mark("missing", "Up to 184,000 samples are missing, and more are being lost");
        let lost =
            format!("184,000 samples of group 'batch' of tenant 'research' were rejected: {WORDS}");
        let title = "samples in group 'batch' of tenant 'research' are being lost";
        let losing = incident("missing", title, &lost, Kind::SamplesLost.wording().remedy);
        (document["wrong"], document["incidents"]) =
            (json!([lost, lacks]), json!([losing, lacking, resolved]));
        document["verdict"] = mark("missing", &format!("{title} (and 1 more problem)"));
        (document["losses"], document["handovers"]) = (losses(), handovers());
    }
    document["endpoints"] = json!([
        { "name": "mimir", "addresses": ["10.20.4.11:8080", "10.20.4.12:8080"], "queue": null,
          "said": { "2xx": 8_123_456, "400": 92, "5xx": 12 } },
        { "name": "archive", "addresses": ["10.20.9.3:8428"],
          "queue": { "bytes": 48_300_000, "requests": 1_312 }, "said": { "2xx": 8_122_144 } },
    ]);
    document["hold"] = json!({ "bytes": 187_000_000, "limit": 536_870_912 });
    document["cluster"] =
        json!({ "settled": true, "others": ["10.20.0.2:6746"], "pages": ["10.20.0.2:9092"] });
    document["cores"] = json!([
        { "core": 0, "connections": 41, "beat_age": 12 },
        { "core": 1, "connections": 40, "beat_age": 7 },
    ]);
    document
}

fn health(groups: usize) -> Value {
    let up = |name: &str, text: &str, hours: i64| json!({ "name": name, "state": "up", "severity": "well", "text": text, "since": now_ms() - hours * 3_600_000 });
    let pairs = [
        ("shop", "checkout", ["prom-fra", "prom-ams"]),
        ("research", "batch", ["prom-0", "prom-1"]),
    ];
    let replicas = pairs.iter().take(if groups > 2 { 0 } else { groups }).flat_map(
        |(tenant, group, names)| {
            names.iter().zip(["promoted", "standby"]).map(move |(name, role)| {
                let mut replica = up(name, role, 9);
                (replica["tenant"], replica["group"]) = (json!(tenant), json!(group));
                replica
            })
        },
    );
    let mut mimir = up("mimir", "", 76);
    if groups > 1 {
        mimir = json!({ "name": "mimir", "state": "rejecting samples", "severity": "wrong", "since": now_ms() - 240_000 });
    }
    json!({
        "replicas": replicas.collect::<Value>(), "replicas_up": 2 * groups, "replicas_down": 0,
        "storages": [mimir, up("archive", "", 1)], "nodes": [up("this node", "", 76), up("10.20.0.2:6746", "", 77)],
    })
}

/// Writes out runs of letters, the oldest first.
fn row(name: &str, runs: &[(&str, usize)]) -> (String, String) {
    (name.into(), runs.iter().map(|(letter, count)| letter.repeat(*count)).collect())
}

fn checkout() -> Value {
    let mut sources = vec![source("prom-fra", 50, None, 420), source("prom-ams", 40, LIGHTER, 910)];
    (sources[0]["targets"], sources[0]["series"]) = (311.into(), 147_388.into());
    sources[1]["own_series"] = 812.into();
    let mut group = group("shop", "checkout", "prom-fra", sources);
    group["marks"] = json!([mark("wrong", "replica 'prom-fra' is missing targets")]);
    let target =
        json!({ "name": "node / host9:9100", "why": "unreachable", "since": now_ms() - 540_000 });
    group["findings"] =
        json!([{ "text": "'prom-ams' has 1 target that 'prom-fra' lacks", "targets": [target] }]);
    let rows = [
        row("prom-ams", &[(".", 1), ("=", 23), (".", 62), ("+", 18)]),
        row("prom-fra", &[("=", 1), (" ", 22), ("=", 81)]),
    ];
    group["last_hour"] = last_hour(&rows, "");
    group
}

fn batch() -> Value {
    let sources = vec![source("prom-0", 20, None, 2_300), source("prom-1", 10, LIGHTER, 4_100)];
    let mut group = group("research", "batch", "prom-0", sources);
    group["marks"] = json!([mark("missing", "samples are being lost")]);
    group["losing"] = WORDS.into();
    group["last_hour"] =
        last_hour(&[row("prom-0", &[("=", 1)]), row("prom-1", &[(".", 1)])], "xxxxxxxx");
    group
}

fn edge() -> Value {
    let sources = vec![source("vmagent-a", 20, None, 640), source("vmagent-b", 10, LIGHTER, 130)];
    let mut group = group("", "edge", "vmagent-a", sources);
    let rows = [
        row("vmagent-a", &[("=", 1), (" ", 5), ("=", 50)]),
        row("vmagent-b", &[(".", 1), (" ", 5), (".", 50)]),
    ];
    group["last_hour"] = last_hour(&rows, &format!("{:<55}", "?????"));
    group
}

fn payments() -> Value {
    let mut gone =
        source("prom-fra", 50, Some("it has no connection and has been silent for 6m12s"), 372_000);
    (gone["connected"], gone["series"], gone["targets"]) = (false.into(), Value::Null, Value::Null);
    let mut group =
        group("shop", "payments", "prom-ams", vec![gone, source("prom-ams", 40, None, 210)]);
    let rows = [row("prom-ams", &[(".", 1), ("=", 12)]), row("prom-fra", &[("=", 1), (" ", 12)])];
    (group["last_hour"], group["marks"]) =
        (last_hour(&rows, ""), json!([mark("note", "no standby")]));
    group
}

fn losses() -> Value {
    let example =
        r#"{__name__="job_runtime_seconds", instance="w17:8000", job="trainer", run="8f3a"}"#;
    json!([
        { "tenant": "research", "group": "batch", "cause": "rejected", "endpoint": "mimir", "from": now_ms() - 240_000,
          "to": now_ms(), "present": true, "samples": 184_000, "requests": 0, "words": WORDS, "examples": [example],
          "repair": REPAIR, "repair_needs": NEEDS },
        { "tenant": "", "group": "edge", "cause": "silence", "endpoint": null, "from": now_ms() - 1_650_000,
          "to": now_ms() - 1_500_000, "present": false, "samples": 0, "requests": 0,
          "words": "no replica sent anything; Prometheus may still deliver this time", "examples": [] },
    ])
}

fn handovers() -> Value {
    let mut all = [
        handover("payments", "prom-fra", "prom-ams", "silence", 372, 5_900),
        handover("checkout", "prom-ams", "prom-fra", "weight", 2_400, 0),
        handover("checkout", "prom-fra", "prom-ams", "silence", 3_100, 6_400),
    ];
    all.iter_mut().for_each(|it| it["tenant"] = "shop".into());
    json!(all)
}
