//! The dashboard is valid for Grafana, and its queries are valid for Prometheus.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use crate::dist::{metrics, promtool, read, scratch, shown, words};

const ROWS: &[&str] = &[
    "Requests",
    "Replicas",
    "Failovers and their cost",
    "Storages and queues",
    "Memory",
    "Cluster",
    "Process",
];
const FIRST_SCREEN_MAX: usize = 12;

fn dashboard() -> Value {
    serde_json::from_str(&read("dist/grafana.json")).expect("it is JSON")
}

fn list<'v>(value: &'v Value, key: &str) -> &'v [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

fn text<'v>(value: &'v Value, key: &str) -> &'v str {
    value[key].as_str().unwrap_or_default()
}

/// The panels, those in collapsed rows too.
fn panels(dashboard: &Value) -> impl Iterator<Item = &Value> {
    let outer = list(dashboard, "panels");
    outer.iter().chain(outer.iter().flat_map(|row| list(row, "panels")))
}

/// All queries of the dashboard, with Grafana's variables filled in.
fn asked(dashboard: &Value) -> Vec<String> {
    let targets = panels(dashboard).flat_map(|panel| list(panel, "targets"));
    let exprs = targets.chain(list(&dashboard["annotations"], "list")).map(|it| text(it, "expr"));
    let fill = |expr: &str| {
        let all = ["$instance", "$tenant", "$group"].iter();
        all.fold(expr.replace("$__rate_interval", "5m"), |expr, it| expr.replace(it, ".*"))
    };
    exprs.map(fill).collect()
}

#[test]
fn the_first_screen_is_short_and_each_panel_has_a_place_and_a_question() {
    let dashboard = dashboard();
    assert!(dashboard["schemaVersion"].as_u64() >= Some(39));
    let variables: Vec<_> =
        list(&dashboard["templating"], "list").iter().map(|it| text(it, "name")).collect();
    assert_eq!(variables, ["datasource", "instance", "tenant", "group"]);
    let (outer, is_row) =
        (list(&dashboard, "panels"), |panel: &&Value| text(panel, "type") == "row");
    let rows = Vec::from_iter(outer.iter().filter(is_row));
    assert_eq!(Vec::from_iter(rows.iter().map(|row| text(row, "title"))), ROWS);
    assert!(rows.iter().all(|row| row["collapsed"] == true && !list(row, "panels").is_empty()));
    assert!(outer.len() - rows.len() <= FIRST_SCREEN_MAX);

    for together in rows.iter().map(|row| list(row, "panels")).chain([outer]) {
        let mut taken = BTreeSet::new();
        for panel in together {
            let title = text(panel, "title");
            let [x, y, w, h] = ["x", "y", "w", "h"]
                .map(|key| panel["gridPos"][key].as_u64().expect("each panel has a place"));
            assert!(x + w <= 24, "{title} is out of the grid");
            for cell in (x..x + w).flat_map(|x| (y..y + h).map(move |y| (x, y))) {
                assert!(taken.insert(cell), "{title} lies over another panel");
            }
        }
    }
    let mut ids = BTreeSet::new();
    for panel in panels(&dashboard) {
        let title = text(panel, "title");
        assert!(ids.insert(panel["id"].as_u64()), "{title}: its id is another's");
        assert!(is_row(&panel) || !list(panel, "targets").is_empty(), "{title} asks nothing");
        for target in list(panel, "targets") {
            assert_eq!(target["datasource"]["uid"], "${datasource}", "{title}");
            assert!(text(target, "expr").contains("$instance"), "{title} is of all instances");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "all-tests"), ignore = "needs promtool")]
fn the_dashboard_asks_for_metrics_that_there_are_and_prometheus_understands_it() {
    let (asked, shown) = (asked(&dashboard()), shown());
    let all = asked.join("\n");
    let own = metrics(&all);
    assert!(own.len() > 40, "only {} metrics are looked at", own.len());
    for (of, begin) in [(own, "highlander_"), (words(&all, "process_"), "process_")] {
        let unknown: Vec<_> = of.difference(&words(&shown, begin)).copied().collect();
        assert!(unknown.is_empty(), "{unknown:?}");
    }
    let rule = |(number, expr)| json!({"record": format!("panel:{number}"), "expr": expr});
    let rules: Vec<Value> = asked.iter().enumerate().map(rule).collect();
    let file = scratch("dashboard").join("rules.yml");
    // JSON is YAML too.
    let text = json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string();
    fs::write(&file, text).expect("a new file");
    promtool(&["check", "rules", &file.to_string_lossy()]);
}
