//! Twenty relabelling rules of the kinds that lower a storage's bill, and the series that they leave.

use std::collections::{BTreeMap, HashMap};

use regex_lite::Regex;

use crate::message::SeriesKey;

#[derive(Clone, Copy)]
enum Action {
    Drop,
    Keep,
    Replace { target: &'static str, replacement: &'static str },
    LabelDrop,
    LabelMap,
}

/// Each rule's action, source labels and pattern.
const RULES: [(Action, &[&str], &str); 20] = [
    (Action::Drop, NAME, "container_cache_(read|write|sync|retries|errors)[0-9]+_total"),
    (Action::Drop, NAME, "container_(wal|compaction)_(duration|size|queue|inflight|open).*"),
    (Action::Drop, NAME, "container_memory_(alloc|heap)[0-9]+_bytes"),
    (Action::Drop, NAME, "container_(pool|retries|inflight)_.*_bytes"),
    (Action::Drop, NAME, "container_grpc.*"),
    (Action::Drop, NAME, "process_(alloc|heap|sync)_.*"),
    (Action::Drop, NAME, "etcd_(lease|disk|network).*"),
    (Action::Drop, NAME, "apiserver_request_(client|server)_(cache|queue)[0-9]+_.*"),
    (Action::Drop, &["__name__", "le"], r"apiserver_request_.*_bucket;(0\.025|0\.25|2\.5|15|30)"),
    (Action::Drop, &["__name__", "interface"], "container_.*;(veth|cali|lxc|tunl6).*"),
    (Action::Drop, &["namespace"], "(ci|preview|sandbox)-.*"),
    (Action::Drop, &["id", "pod"], ".+;"),
    (Action::Keep, &["job"], "cadvisor|api-server|kube-state-metrics|[a-z-]+-[0-9]+"),
    (copy_to("workload"), &["pod"], "(.+)-[a-f0-9]{8,10}-[a-z0-9]{5}"),
    (copy_to("host"), &["instance"], r"([^:]+):\d+"),
    (copy_to("image_name"), &["image"], ".*/([^/:]+):.*"),
    (copy_to("team"), &["namespace"], "kube-(.+)"),
    (Action::Replace { target: "region", replacement: "eu-west-1" }, &[], "(.*)"),
    (Action::LabelDrop, &[], "endpoint|service|metrics_path"),
    (Action::LabelMap, &[], "label_(.+)"),
];
const NAME: &[&str] = &["__name__"];

const fn copy_to(target: &'static str) -> Action {
    Action::Replace { target, replacement: "$1" }
}

/// Returns the rules as a list of YAML, on one line.
pub fn yaml() -> String {
    let rule = |(action, sources, pattern): (Action, &[&str], &str)| {
        let action = match action {
            Action::Drop => "drop".into(),
            Action::Keep => "keep".into(),
            Action::Replace { target, replacement } => {
                format!("replace, target_label: {target}, replacement: '{replacement}'")
            }
            Action::LabelDrop => "labeldrop".into(),
            Action::LabelMap => "labelmap".into(),
        };
        let sources = match sources {
            [] => String::new(),
            _ => format!(", source_labels: [{}]", sources.join(", ")),
        };
        format!("{{action: {action}, regex: '{pattern}'{sources}}}")
    };
    format!("[{}]", RULES.map(rule).join(", "))
}

/// Applies the rules, so that the judge knows what a storage must get.
pub struct Relabeller([Pattern; RULES.len()]);

struct Pattern {
    regex: Regex,
    replacement: &'static str,
    /// The texts seen so far, since the engine is slow and most come again.
    known: HashMap<String, Option<String>>,
}

impl Relabeller {
    pub fn new() -> Relabeller {
        Relabeller(RULES.map(|(action, _, pattern)| Pattern {
            regex: Regex::new(&format!("^(?:{pattern})$")).expect("the patterns are constants"),
            replacement: match action {
                Action::Replace { replacement, .. } => replacement,
                _ => "$1",
            },
            known: HashMap::new(),
        }))
    }

    /// Returns the series that these labels become. `None`: it is dropped.
    pub fn apply<'a>(
        &mut self,
        labels: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Option<SeriesKey> {
        let mut labels: BTreeMap<String, String> =
            labels.map(|(name, value)| (name.into(), value.into())).collect();
        for ((action, sources, _), pattern) in RULES.into_iter().zip(&mut self.0) {
            let values = sources.iter().map(|name| labels.get(*name).map_or("", String::as_str));
            let source = Vec::from_iter(values).join(";");
            match (action, pattern.replace(&source)) {
                (Action::Drop, Some(_)) | (Action::Keep, None) => return None,
                (Action::Replace { target, .. }, Some(value)) => {
                    labels.insert(target.into(), value);
                }
                (Action::LabelDrop, _) => labels.retain(|name, _| pattern.replace(name).is_none()),
                (Action::LabelMap, _) => {
                    let mapped = |(name, value): (&String, &String)| {
                        Some((pattern.replace(name)?, value.clone()))
                    };
                    labels.extend(Vec::from_iter(labels.iter().filter_map(mapped)));
                }
                (Action::Drop | Action::Keep | Action::Replace { .. }, _) => {}
            }
        }
        Some(SeriesKey::of(labels.iter().map(|(name, value)| (name.as_str(), value.as_str()))))
    }
}

impl Pattern {
    /// Returns the replacement for a text that matches.
    fn replace(&mut self, text: &str) -> Option<String> {
        if let Some(known) = self.known.get(text) {
            return known.clone();
        }
        let is_match = self.regex.is_match(text);
        let replaced = is_match.then(|| self.regex.replace(text, self.replacement).into_owned());
        self.known.insert(text.into(), replaced.clone());
        replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_drop_one_series_and_rewrite_another() {
        let mut relabeller = Relabeller::new();
        let mut apply = |name| {
            let (instance, job) = (("instance", "10.0.0.1:80"), ("job", "cadvisor"));
            let labels = [("__name__", name), ("endpoint", "web"), instance, job];
            relabeller.apply(labels.into_iter().chain([("label_tier", "db")]))
        };
        assert_eq!(apply("container_grpc_total"), None);
        let expected = [
            ("__name__", "up"),
            ("host", "10.0.0.1"),
            ("instance", "10.0.0.1:80"),
            ("job", "cadvisor"),
            ("label_tier", "db"),
            ("region", "eu-west-1"),
            ("tier", "db"),
        ];
        assert_eq!(apply("up"), Some(SeriesKey::of(expected)));
    }
}
