//! An endpoint's `write_relabel_configs`, with Prometheus' defaults and its checks.

use crate::base::amount::whole_number;
use crate::config::faults::Faults;
use crate::config::section::{Section, texts};
use crate::config::yaml::YamlValue;
use crate::relabel::pattern::Pattern;
use crate::relabel::rule::{Action, Rule};

pub const KEY: &str = "write_relabel_configs";

/// Generated allow-lists have a few hundred rules.
const RULES_MAX: usize = 2_000;
/// The keys of a rule that take one text, with their defaults.
const DEFAULTS: [(&str, &str); 6] = [
    ("action", "replace"),
    ("separator", ";"),
    ("regex", "(.*)"),
    ("modulus", "0"),
    ("target_label", ""),
    ("replacement", "$1"),
];
const ACTIONS: [(&str, Action); 11] = [
    ("replace", Action::Replace),
    ("keep", Action::Keep),
    ("drop", Action::Drop),
    ("keepequal", Action::KeepEqual),
    ("dropequal", Action::DropEqual),
    ("hashmod", Action::HashMod),
    ("labelmap", Action::LabelMap),
    ("labeldrop", Action::LabelDrop),
    ("labelkeep", Action::LabelKeep),
    ("lowercase", Action::Lowercase),
    ("uppercase", Action::Uppercase),
];

/// The reason for which a configuration is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    Start,
    /// `check` or a reload, whose refusal stops no data.
    Check,
}

pub fn rules(endpoint: &Section<'_>, faults: &mut Faults) -> Vec<Rule> {
    let Some(node) = endpoint.node(KEY).filter(|_| endpoint.has(KEY)) else { return Vec::new() };
    let Some(items) = node.maps().filter(|it| it.len() <= RULES_MAX) else {
        endpoint.fault(KEY, format_args!("is no list of at most {RULES_MAX} rules"), faults);
        return Vec::new();
    };
    let read = |(index, item)| {
        rule(&Section::open(item, format!("{}[{index}]", endpoint.path(KEY)), faults)?, faults)
    };
    items.iter().enumerate().filter_map(read).collect()
}

/// Checks an endpoint's rules for the replica labels, which Highlander removes before it applies
/// them, and returns the warnings.
///
/// A rule that would then drop every series is a fault. But earlier releases took it, so at a start it
/// is removed instead: it was meant to pick a replica, and the election does that.
pub fn check_replica_labels(
    (path, rules): (&str, &mut Vec<Rule>),
    replica_labels: &[String],
    (occasion, faults): (Occasion, &mut Faults),
) -> Vec<String> {
    let (mut warnings, mut removed) = (Vec::new(), Vec::new());
    for (index, rule) in rules.iter().enumerate() {
        let is_gone = |name: &&String| {
            replica_labels.contains(name) && !rules[..index].iter().any(|it| it.may_set(name))
        };
        let is_named = |name: &&String| names_label(rule, name);
        let Some(label) = replica_labels.iter().filter(is_named).find(is_gone) else { continue };
        let sees_nothing = rule.source_labels.iter().all(|it| is_gone(&it));
        let input = rule.separator.repeat(rule.source_labels.len().saturating_sub(1));
        let drops_all = sees_nothing
            && match rule.action {
                Action::Keep => !rule.regex.is_match(input.as_bytes()),
                Action::Drop => rule.regex.is_match(input.as_bytes()),
                Action::KeepEqual => is_gone(&&rule.target_label) && !input.is_empty(),
                Action::DropEqual => is_gone(&&rule.target_label) && input.is_empty(),
                _ => false,
            };
        let path = format!("{path}.{KEY}[{index}]");
        let why = format!("Highlander removes the replica label '{label}' before the rules run");
        let fatal = format!(
            "would drop every series, because {why}. Delete the rule: Highlander picks the replica"
        );
        match (drops_all, occasion) {
            (true, Occasion::Check) => faults.add(&path, fatal),
            (true, Occasion::Start) => {
                warnings.push(format!("{path} is ignored: it {fatal}"));
                removed.push(index);
            }
            (false, _) => warnings.push(format!("{path} never sees its label, because {why}. Delete the rule, or take that label out of it")),
        }
    }
    removed.into_iter().rev().for_each(|index| _ = rules.remove(index));
    warnings
}

/// Returns whether the rules would give another result if the sender's label `name` were removed first.
pub fn needs_label(rules: &[Rule], name: &str) -> bool {
    let first = rules.iter().find(|it| names_label(it, name) || it.may_set(name));
    first.is_some_and(|it| names_label(it, name) && it.action != Action::LabelDrop)
}

fn names_label(rule: &Rule, name: &str) -> bool {
    match rule.action {
        Action::LabelDrop | Action::LabelMap => rule.regex.is_only(name),
        Action::KeepEqual | Action::DropEqual if rule.target_label == name => true,
        _ => rule.source_labels.iter().any(|it| it == name),
    }
}

fn rule(section: &Section<'_>, faults: &mut Faults) -> Option<Rule> {
    section.reject_unknown_keys(
        &[&DEFAULTS.map(|it| it.0)[..], &["source_labels"]].concat(),
        &[],
        faults,
    );
    // In Prometheus a key without a value is empty, and does not have its default.
    let values = DEFAULTS.map(|(key, default)| match section.node(key) {
        Some(_) => section.optional(key, faults).unwrap_or_default(),
        None => default.to_owned(),
    });
    let [name, separator, regex, modulus, target_label, replacement] = values.clone();
    let source_labels = source_labels(section, faults);
    let regex = Pattern::within(&regex, &mut faults.pattern_budget);
    let regex = regex.map_err(|why| section.fault("regex", why, faults));
    let modulus = if modulus.is_empty() { Some(0) } else { whole_number(&modulus) };
    let Some((name, action)) =
        ACTIONS.into_iter().find(|it| it.0.eq_ignore_ascii_case(name.trim()))
    else {
        section.fault(
            "action",
            format_args!("'{name}' is none of {}", ACTIONS.map(|it| it.0).join(", ")),
            faults,
        );
        return None;
    };
    if modulus.is_none_or(|it| it == 0 && action == Action::HashMod) {
        section.fault("modulus", "must be a whole number of at least 1", faults);
    }
    let (needed, refused) = keys_of(action);
    for ((key, default), value) in DEFAULTS.iter().zip(&values) {
        if needed == Some(key) && value.is_empty() {
            section.fault(key, format_args!("is needed for the action {name}"), faults);
        }
        if refused.contains(key) && value != default && (*key, modulus) != ("modulus", Some(0)) {
            section.fault(key, format_args!("can't be set for the action {name}"), faults);
        }
    }
    if refused.contains(&"source_labels") && !source_labels.is_empty() {
        section.fault(
            "source_labels",
            format_args!("can't be set for the action {name}, whose regex is for names"),
            faults,
        );
    }
    Some(Rule {
        action,
        source_labels,
        separator,
        regex: regex.ok()?,
        modulus: modulus?,
        target_label,
        replacement,
    })
}

/// Returns the key that an action needs, and the keys that must keep their defaults.
fn keys_of(action: Action) -> (Option<&'static str>, &'static [&'static str]) {
    match action {
        Action::Keep | Action::Drop => (None, &[]),
        Action::Replace | Action::HashMod => (Some("target_label"), &[]),
        Action::Lowercase | Action::Uppercase => (Some("target_label"), &["replacement"]),
        Action::KeepEqual | Action::DropEqual => {
            (Some("target_label"), &["regex", "modulus", "separator", "replacement"])
        }
        Action::LabelMap => (Some("replacement"), &[]),
        Action::LabelDrop | Action::LabelKeep => {
            (None, &["source_labels", "target_label", "modulus", "separator", "replacement"])
        }
    }
}

fn source_labels(section: &Section<'_>, faults: &mut Faults) -> Vec<String> {
    let Some(node) = section.node("source_labels") else { return Vec::new() };
    let names = texts(node, &section.path("source_labels"), faults);
    // Taken as one name, `a, b` would match no series, and a `keep` would drop them all.
    let is_joined =
        matches!(&node.value, YamlValue::Text(text) if text.contains([',', ';', ' ', '[']));
    if is_joined || names.iter().any(String::is_empty) {
        section.fault("source_labels", "is no list of names, such as [job, instance]", faults);
    }
    names
}
