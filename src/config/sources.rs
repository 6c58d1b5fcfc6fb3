//! Settings for identifying sources, and the rules about them.

use std::sync::Arc;

use super::endpoint::EndpointSetting;
use super::faults::Faults;
use super::relabel::needs_label;
use super::section::Section;
use super::settings::{Cli, Settings};
use super::values::network;
use super::yaml::YamlNode;
use crate::base::amount::whole_number;
use crate::base::limits::{NAME_BYTES_MAX, SOURCE_RULES_MAX};
use crate::election::source::Weight;
use crate::sender::identity::{IdentityConfig, RuleMatch, RuleResult, SourceRule, SourceRules};
use crate::wire::remote_write::group_labels::GroupLabelNames;
use crate::wire::remote_write::replica_labels::ReplicaLabels;

/// The key of a source rule that selects the sources to which the rule applies.
const MATCH: &str = "match";

/// Leaves out each default replica label that names groups, or that a relabelling rule reads: the
/// operator has a use for it.
pub fn keep_needed_labels(settings: &mut Settings, endpoints: &[EndpointSetting]) {
    settings.replica_labels.retain(|name| {
        !settings.group_labels.contains(name)
            && !endpoints.iter().any(|it| needs_label(&it.relabel_rules, name))
    });
}

/// Combines the settings that identify sources with the rules of the file.
pub fn identity_config(
    cli: &Cli,
    settings: &Settings,
    source_rules: SourceRules,
    faults: &mut Faults,
) -> IdentityConfig {
    let Settings { replica_labels, group_labels, .. } = settings;
    for (index, name) in group_labels.iter().enumerate().filter(|it| replica_labels.contains(it.1))
    {
        let what = format!("'{name}' is a replica label too: each replica would be a group");
        faults.add_item("--group-labels", index, what);
    }
    IdentityConfig {
        identity: settings.source_identity,
        trusted_proxies: settings.trusted_proxies.clone(),
        weight_policy: settings.trust_weight,
        source_rules,
        tenant_headers: settings.tenant_headers.clone().with_replica_labels(replica_labels),
        replica_labels: Arc::new(ReplicaLabels::new(replica_labels)),
        has_default_replica_labels: cli.replica_labels.is_empty(),
        group_labels: GroupLabelNames::new(group_labels),
    }
}

/// Reads the rules at the key `sources`.
pub fn source_rules(node: &YamlNode, faults: &mut Faults) -> SourceRules {
    let Some(items) = node.maps() else {
        faults.add("sources", "is not a list: put '- ' before the first match");
        return SourceRules::default();
    };
    if items.is_empty() {
        faults.add("sources", "is an empty list: add an entry, or remove the key");
    }
    if items.len() > SOURCE_RULES_MAX {
        faults.add("sources", format_args!("has more than {SOURCE_RULES_MAX} rules"));
        return SourceRules::default();
    }
    let mut rules = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let Some(section) = Section::open(item, format!("sources[{index}]"), faults) else {
            continue;
        };
        section.reject_unknown_keys(&[MATCH, "weight", "group"], &[], faults);
        rules.push(SourceRule {
            applies_to: rule_match(&section, faults),
            result: rule_result(&section, faults),
        });
    }
    SourceRules { rules }
}

/// Reads a source rule's `match` section: the user, certificate, name or network to match.
fn rule_match(rule: &Section<'_>, faults: &mut Faults) -> RuleMatch {
    if rule.node(MATCH).is_none() {
        rule.fault(MATCH, "is missing", faults);
    }
    let Some(section) = rule.section(MATCH, faults) else { return RuleMatch::default() };
    section.reject_unknown_keys(&["user", "cert", "source", "ip"], &[], faults);
    if section.pairs().is_empty() {
        rule.fault(
            MATCH,
            "is empty, and would match every sender: give user, cert, source or ip",
            faults,
        );
    }
    let ip = section.value("ip", network, faults);
    RuleMatch {
        user: name(&section, "user", faults).map(Into::into),
        cert: name(&section, "cert", faults).map(Into::into),
        source: name(&section, "source", faults).map(|name| name.into_bytes().into()),
        ip,
    }
}

fn name(section: &Section<'_>, key: &str, faults: &mut Faults) -> Option<String> {
    let name = section.text(key, faults)?;
    if name.is_empty() {
        section.fault(key, "is empty", faults);
    }
    refuse_long(section, key, &name, faults);
    Some(name)
}

/// Reads the weight and the group that a source rule assigns.
fn rule_result(rule: &Section<'_>, faults: &mut Faults) -> RuleResult {
    if rule.node("weight").is_none() && rule.node("group").is_none() {
        rule.fault("weight", "is missing, and group too: give one of them", faults);
    }
    let weight = |text: &str| {
        whole_number(text)
            .map(Weight)
            .ok_or(format!("'{text}' is not a whole number of at least 0"))
    };
    let weight = rule.value("weight", weight, faults);
    // An empty string is valid: it names the default group.
    let group = rule.text("group", faults);
    if let Some(group) = &group {
        refuse_long(rule, "group", group, faults);
    }
    RuleResult { weight, group: group.map(|group| group.into_bytes().into()) }
}

/// Adds a fault if `name` is longer than `NAME_BYTES_MAX`.
fn refuse_long(section: &Section<'_>, key: &str, name: &str, faults: &mut Faults) {
    if name.len() > NAME_BYTES_MAX {
        section.fault(key, format_args!("is longer than {NAME_BYTES_MAX} bytes"), faults);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::config::yaml;

    fn read(text: &str) -> (SourceRules, Vec<String>) {
        let node = yaml::read(text.as_bytes()).unwrap_or_else(|fault| panic!("{text}: {fault:?}"));
        let mut faults = Faults::of_file("f");
        faults.note_line("sources", 1);
        let source_rules = source_rules(&node, &mut faults);
        (source_rules, faults.into_all())
    }

    #[test]
    fn a_rule_is_read_as_it_is_written() {
        let text = "- {match: {user: ann, cert: c, source: 'a b', ip: 10.0.0.0/8}, weight: 7}\n\
                    - {match: {source: a}, weight: 0, group: ''}\n";
        let (source_rules, faults) = read(text);
        assert_eq!(faults, Vec::<String>::new());
        let all = RuleMatch {
            user: Some("ann".into()),
            cert: Some("c".into()),
            source: Some(b"a b"[..].into()),
            ip: "10.0.0.0/8".parse().ok(),
        };
        let first = SourceRule {
            applies_to: all,
            result: RuleResult { weight: Some(Weight(7)), group: None },
        };
        let of = RuleMatch { source: Some(b"a"[..].into()), ..RuleMatch::default() };
        let result = RuleResult { weight: Some(Weight(0)), group: Some(b""[..].into()) };
        assert_eq!(source_rules.rules, [first, SourceRule { applies_to: of, result }]);
    }

    #[test]
    fn so_many_rules_are_read_and_no_more() {
        let rules = |count: usize| "- {match: {user: ann}, weight: 7}\n".repeat(count);
        let (source_rules, faults) = read(&rules(SOURCE_RULES_MAX));
        assert_eq!((source_rules.rules.len(), faults.len()), (SOURCE_RULES_MAX, 0));
        let (source_rules, faults) = read(&rules(SOURCE_RULES_MAX + 1));
        assert_eq!(faults, ["f:1: sources: has more than 1000 rules"]);
        assert!(source_rules.rules.is_empty());
    }
}
