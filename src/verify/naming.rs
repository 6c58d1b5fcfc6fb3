//! Computes the name under which the storage has a replica's series.
//!
//! The labels take the way that a sample takes: the series' own, the external ones that it lacks,
//! the sender's `write_relabel_configs`, the removal of replica labels, and the endpoint's rules.

use super::job::{Entry, Job, Replica};
use super::series::Labels;
use crate::relabel::rule::{Action, Relabeller, Rule};

/// The steps from one replica's labels to the stored ones.
#[derive(Clone, Debug, Default)]
pub struct Naming {
    pub ignored: Vec<String>,
    pub external: Labels,
    /// The entries that may lead to the storage; at least one.
    pub entries: Vec<Entry>,
    /// The user has named the entries, so each of them does lead there.
    pub has_chosen_entries: bool,
    pub replica_labels: Vec<String>,
    /// The replica's answers have its external labels already, as a sidecar's do.
    pub is_without_config: bool,
    pub endpoint_rules: Vec<Rule>,
    /// Labels that something else adds on the way, and that `--storage-match` has named.
    pub supplied: Labels,
}

/// A [`Naming`] at work. It remembers recent matches of the rules.
pub struct Namer<'n> {
    naming: &'n Naming,
    entries: Vec<(&'n [Rule], Relabeller)>,
    endpoint: (&'n [Rule], Relabeller),
}

impl Naming {
    pub fn of(replica: &Replica, job: &Job) -> Result<Naming, String> {
        let config = replica.config.clone().unwrap_or_default();
        let (mut external, mut entries) = (config.external_labels, config.entries);
        job.new_series.iter().for_each(|it| external.supplement(it));
        let has_chosen_entries = !job.entries.is_empty() && !entries.is_empty();
        if has_chosen_entries {
            let names = Vec::from_iter(entries.iter().map(|it| it.name.clone())).join(", ");
            entries.retain(|it| job.entries.contains(&it.name));
            if entries.is_empty() {
                return Err(format!("--replica-entry: {} has only these: {names}", replica.name));
            }
        }
        if entries.is_empty() {
            entries.push(Entry::default());
        }
        Ok(Naming {
            ignored: job.ignored_labels.clone(),
            external,
            entries,
            has_chosen_entries,
            replica_labels: job.replica_labels.clone(),
            is_without_config: replica.config.is_none(),
            endpoint_rules: job.endpoint_rules.clone(),
            supplied: Labels::default(),
        })
    }

    pub fn namer(&self) -> Namer<'_> {
        let entries =
            self.entries.iter().map(|it| (&it.rules[..], Relabeller::default())).collect();
        Namer { naming: self, entries, endpoint: (&self.endpoint_rules, Relabeller::default()) }
    }

    pub fn without_ignored(&self, own: &Labels) -> Labels {
        own.filtered(|name, _| !self.ignored.iter().any(|it| it == name))
    }

    /// Returns whether each series is stored with the value of this label that it has on the
    /// replica. Only such a label can split a query, as both sides must get the same series.
    /// `labels` are the names of all labels of those series.
    pub fn keeps(&self, label: &str, labels: &[String]) -> bool {
        let is_named = |names: &[String]| names.iter().any(|it| it == label);
        let mut sources = labels.to_vec();
        sources.extend(self.external.iter().map(|it| it.0.to_owned()));
        sources.extend(self.rules().map(|it| it.target_label.clone()));
        !(is_named(&self.ignored)
            || is_named(&self.replica_labels)
            || self.external.has(label)
            || self.supplied.has(label)
            || self.rules().any(|rule| may_change(rule, label, &sources)))
    }

    pub fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.entries.iter().flat_map(|it| &it.rules).chain(&self.endpoint_rules)
    }
}

impl Namer<'_> {
    /// Returns the stored name of a series that is sent by one entry, or `None` if a rule drops it.
    pub fn name(&mut self, entry: usize, own: &Labels) -> Option<Labels> {
        let naming = self.naming;
        let mut labels = naming.without_ignored(own);
        labels.supplement(&naming.external);
        if !naming.entries[entry].rules.is_empty() {
            labels = relabelled(&mut self.entries[entry], &labels)?;
        }
        for name in &naming.replica_labels {
            // An exporter's own `replica="db1"` names no sender, and Highlander keeps it.
            let is_own = own.has(name) && own.value(name) != naming.external.value(name);
            if naming.is_without_config || !is_own {
                labels.set(name, "");
            }
        }
        if !naming.endpoint_rules.is_empty() {
            labels = relabelled(&mut self.endpoint, &labels)?;
        }
        labels.supplement(&naming.supplied);
        Some(labels)
    }
}

fn relabelled((rules, relabeller): &mut (&[Rule], Relabeller), labels: &Labels) -> Option<Labels> {
    let mut labels =
        Vec::from_iter(labels.iter().map(|it| (it.0.as_bytes().into(), it.1.as_bytes().into())));
    let text = |it: &[u8]| String::from_utf8_lossy(it).into_owned();
    // No storage has a series that the rules have overgrown.
    (relabeller.apply(rules, &mut labels) == Ok(true))
        .then(|| labels.iter().map(|it| (text(&it.0), text(&it.1))).collect())
}

fn may_change(rule: &Rule, label: &str, sources: &[String]) -> bool {
    let is_match = |name: &str| rule.regex.is_match(name.as_bytes());
    match rule.action {
        Action::Keep | Action::Drop | Action::KeepEqual | Action::DropEqual => false,
        Action::Replace | Action::HashMod | Action::Lowercase | Action::Uppercase => {
            rule.may_set(label)
        }
        Action::LabelDrop => is_match(label),
        Action::LabelKeep => !is_match(label),
        Action::LabelMap => sources.iter().filter(|it| *it != label && is_match(it)).any(|it| {
            rule.regex.replace_all(it.as_bytes(), &rule.replacement, label.len())
                == Ok(label.into())
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relabel::pattern::Pattern;
    use crate::verify::series::labels;

    fn rule(action: Action, source: &str, regex: &str, [target, replacement]: [&str; 2]) -> Rule {
        Rule {
            action,
            source_labels: vec![source.into()],
            separator: ";".into(),
            regex: Pattern::new(regex).expect("it is good"),
            modulus: 0,
            target_label: target.into(),
            replacement: replacement.into(),
        }
    }

    fn naming(rules: Vec<Rule>, endpoint_rules: Vec<Rule>) -> Naming {
        Naming {
            external: labels("cluster=east replica=a"),
            entries: vec![Entry { rules, ..Entry::default() }],
            replica_labels: vec!["replica".into()],
            endpoint_rules,
            ..Naming::default()
        }
    }

    #[test]
    fn a_series_own_labels_win_over_the_external_ones_and_only_the_senders_replica_label_goes() {
        let naming = naming(Vec::new(), Vec::new());
        let name = |own| naming.namer().name(0, &labels(own));
        assert_eq!(name("job=j"), Some(labels("cluster=east job=j")));
        assert_eq!(name("cluster=db replica=db1"), Some(labels("cluster=db replica=db1")));
        assert_eq!(name("replica=a"), Some(labels("cluster=east")));
    }

    #[test]
    fn the_senders_rules_see_the_replica_label_and_the_endpoints_do_not() {
        let copy = |target| vec![rule(Action::Replace, "replica", "(.*)", [target, "is$1"])];
        let name = naming(copy("first"), copy("second")).namer().name(0, &Labels::default());
        assert_eq!(name, Some(labels("cluster=east first=isa second=is")));
        let drop = vec![rule(Action::Drop, "cluster", "east", ["", ""])];
        assert_eq!(naming(Vec::new(), drop).namer().name(0, &labels("job=j")), None);
    }

    #[test]
    fn a_label_that_a_rule_may_change_is_not_kept() {
        let rules = vec![
            rule(Action::LabelDrop, "", "id", ["", ""]),
            rule(Action::LabelMap, "", "k8s_(.+)", ["", "$1"]),
            rule(Action::Replace, "a", "(.*)", ["team_$1", "x"]),
            rule(Action::Drop, "job", "x", ["", ""]),
        ];
        let all = ["cluster", "id", "job", "k8s_pod", "pod", "team_a"].map(String::from);
        let naming = naming(rules, Vec::new());
        let kept = Vec::from_iter(all.iter().filter(|it| naming.keeps(it, &all)));
        assert_eq!(kept, ["job", "k8s_pod"]);
    }
}
