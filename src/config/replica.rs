//! The configuration that a Prometheus shows at `/api/v1/status/config`, as far as it names series.
//!
//! Prometheus writes it anew from its settings, with each default filled in. A key of a rule that
//! is missing there is therefore empty, as in a rule that removes a label with `replacement: ""`.

use super::faults::Faults;
use super::relabel;
use super::section::{Section, text_of};
use super::yaml::{self, YamlNode};
use crate::relabel::rule::{Action, Rule};

#[derive(Debug, Default)]
pub struct ReplicaSettings {
    pub external_labels: Vec<(String, String)>,
    pub entries: Vec<Entry>,
}

/// One item of `remote_write`.
#[derive(Debug)]
pub struct Entry {
    pub name: Option<String>,
    /// Prometheus hides its password.
    pub url: String,
    pub rules: Vec<Rule>,
    pub sends_histograms: bool,
}

/// `origin` names the text in an error.
pub fn read(text: &str, origin: &str) -> Result<ReplicaSettings, String> {
    // The scrape configurations can be larger than a file of ours may be.
    let mut is_wanted = false;
    let wanted = text.split_inclusive('\n').filter(|line| {
        if line.starts_with(|it: char| it.is_ascii_alphabetic()) {
            is_wanted = line.starts_with("global:") || line.starts_with("remote_write:");
        }
        is_wanted
    });
    let text = String::from_iter(wanted);
    if text.is_empty() {
        return Ok(ReplicaSettings::default());
    }
    let root = yaml::read(text.as_bytes()).map_err(|fault| format!("{origin} {}", fault.what))?;
    let mut faults = Faults::of_file(origin);
    let settings = settings(&root, &mut faults);
    settings.filter(|_| faults.are_none()).ok_or_else(|| faults.into_all().join("; "))
}

fn settings(root: &YamlNode, faults: &mut Faults) -> Option<ReplicaSettings> {
    let root = Section::open(root, String::new(), faults)?;
    let global = root.optional_section("global", faults);
    let labels = global.and_then(|it| it.optional_section("external_labels", faults));
    let labels = labels.iter().flat_map(Section::pairs);
    let labels = labels
        .filter_map(|(name, value)| Some((name.text.clone(), text_of(value).ok()?.to_owned())));
    let mut settings = ReplicaSettings { external_labels: labels.collect(), entries: Vec::new() };
    for (at, node) in
        root.node("remote_write").and_then(YamlNode::maps).into_iter().flatten().enumerate()
    {
        let section = Section::open(node, format!("remote_write[{at}]"), faults)?;
        let is_version_2 =
            section.optional("protobuf_message", faults).is_some_and(|it| it.contains(".v2."));
        settings.entries.push(Entry {
            name: section.optional("name", faults),
            url: section.required("url", faults),
            rules: rules(&section, faults),
            sends_histograms: section.is_true("send_native_histograms", faults) || is_version_2,
        });
    }
    Some(settings)
}

fn rules(entry: &Section<'_>, faults: &mut Faults) -> Vec<Rule> {
    let mut rules = relabel::rules(entry, faults);
    let nodes = entry.node(relabel::KEY).and_then(YamlNode::maps).unwrap_or_default();
    for (rule, node) in rules.iter_mut().zip(nodes) {
        let Some(section) = Section::open(node, String::new(), faults) else { continue };
        if section.node("separator").is_none() {
            rule.separator.clear();
        }
        if section.node("replacement").is_none() && rule.action == Action::Replace {
            rule.replacement.clear();
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Prometheus 3.5 shows it.
    const SHOWN: &str = "global:
  external_labels:
    Cluster: \"1\"
scrape_configs:
- job_name: [not read
remote_write:
- url: http://u:xxxxx@storage/w
  write_relabel_configs:
  - separator: ;
    target_label: x
    action: replace
  - source_labels: [a, b]
    regex: null
    target_label: \"y\"
    replacement: $1
    action: replace
- url: http://other/w
  name: cloud
  protobuf_message: io.prometheus.write.v2.Request
";

    #[test]
    fn a_key_that_prometheus_does_not_show_is_empty() {
        let ReplicaSettings { external_labels, entries } = read(SHOWN, "a").expect("it is good");
        assert_eq!(external_labels, [("Cluster".into(), "1".into())]);
        let rules = &entries[0].rules;
        let texts = [0, 1].map(|at| (&*rules[at].separator, &*rules[at].replacement));
        assert_eq!(texts, [(";", ""), ("", "$1")]);
        assert!(rules[0].regex.is_match(b"x") && !rules[1].regex.is_match(b"x"));
        assert_eq!(Vec::from_iter(entries.iter().map(|it| it.sends_histograms)), [false, true]);
    }

    #[test]
    fn a_rule_that_is_not_understood_is_an_error() {
        let error = read(&SHOWN.replace("action: replace", "action: fold"), "a").expect_err("fold");
        assert!(error.contains("'fold' is none of"), "{error}");
    }
}
