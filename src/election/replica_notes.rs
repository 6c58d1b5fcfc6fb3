//! Warnings about replicas that differ, such as an extra label or series that only one of them
//! sends.

use std::fmt;

use crate::incidents::finding::line;

/// Follows the advice to set `--replica-labels`.
const LIST_IS_REPLACED: &str =
    "That flag replaces the default list, so add any other replica label that you use.";

/// The text of a warning, as the status shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaNote {
    pub text: String,
    /// Empty if there is nothing to do.
    pub remedy: String,
    /// False if the note describes a limit of a usual set-up, which nobody has to mend.
    pub is_fault: bool,
}

/// The part in which two request targets differ. Values are omitted, because they may be secrets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    Path,
    /// A parameter that is known to choose a database.
    Database(String),
    Parameter(String),
}

impl ReplicaNote {
    fn fault(text: String, remedy: impl Into<String>) -> ReplicaNote {
        ReplicaNote { text, remedy: remedy.into(), is_fault: true }
    }

    /// Warns that two sources send the same series except for the labels in `names`.
    pub fn labels(standby: &str, promoted: &str, names: Vec<String>) -> ReplicaNote {
        let (standby, promoted) = (standby.escape_debug(), promoted.escape_debug());
        let (names, flag) = (names.join("', '"), names.join(","));
        ReplicaNote::fault(
            format!(
                "'{promoted}' and '{standby}' send the same series except for the label '{names}', \
                 so only the promoted one is stored, and after a failover the storage has each series twice"
            ),
            format!(
                "If they are replicas, set --replica-labels {flag}. If they are servers of two \
                 sites, give each its own highlander_group. {LIST_IS_REPLACED}"
            ),
        )
    }

    /// Says that two sources with the same targets are both stored, since they differ in `names`.
    pub fn lookalikes(one: &str, other: &str, names: Vec<String>) -> ReplicaNote {
        let (one, other) = (one.escape_debug(), other.escape_debug());
        let (names, flag) = (names.join("', '"), names.join(","));
        ReplicaNote {
            text: format!(
                "'{one}' and '{other}' send the same series except for the label '{names}', and \
                 both are stored"
            ),
            remedy: format!(
                "That is right for sites, hosts or shares of a stream. If they are replicas, set \
                 --replica-labels {flag}. {LIST_IS_REPLACED}"
            ),
            is_fault: false,
        }
    }

    /// Warns that the promoted source lacks `tenths` tenths of the standby's series. `example` may
    /// be empty.
    pub fn missing(standby: &str, promoted: &str, tenths: usize, example: String) -> ReplicaNote {
        let (standby, promoted) = (standby.escape_debug(), promoted.escape_debug());
        ReplicaNote::fault(
            format!(
                "the promoted replica '{promoted}' lacks {tenths} of 10 series that '{standby}' \
                 sends{}. These series are not stored for the targets that '{promoted}' scrapes \
                 successfully",
                example_clause(&example)
            ),
            "Compare the scrape and relabel configurations of the two.",
        )
    }

    /// Warns that a source sends each series twice in a scrape interval.
    pub fn twice(source: &str) -> ReplicaNote {
        let source = source.escape_debug();
        ReplicaNote::fault(
            format!(
                "each series comes twice per scrape interval under the name '{source}', and both \
                 are stored. Probably two servers have that one name"
            ),
            if source.clone().any(|it| "${%".contains(it)) {
                "The name looks like a variable that was not expanded. Give each server its own value."
            } else {
                "Give each server its own value in the replica label, or its own highlander_source \
                 in its URL. If one agent forwards both, set --replica-labels, and take \
                 highlander_source out of its URL."
            },
        )
    }

    /// Warns that a source sends each series under several values of `label`.
    pub fn shared(source: &str, label: String) -> ReplicaNote {
        let source = source.escape_debug();
        ReplicaNote::fault(
            format!(
                "'{source}' sends each series under several values of the label '{label}', and all \
                 are stored"
            ),
            format!(
                "If these are replicas that share an address, set --replica-labels {label}. If they \
                 are hosts or sites, give each its own highlander_group."
            ),
        )
    }

    /// Warns that servers of several HA pairs seem to share one source name: whole requests differ
    /// in `label`, which identifies a pair.
    pub fn pairs(source: &str, label: &str) -> ReplicaNote {
        let source = source.escape_debug();
        ReplicaNote::fault(
            format!(
                "several servers seem to use the name '{source}': their requests differ in the label \
                 '{label}'. If one of them goes down there is no failover, and its data is missing"
            ),
            format!("Give each its own highlander_group, or set --group-labels {label}."),
        )
    }

    /// Warns that two Prometheus shards send some of the same series, on which the shard `labelled`
    /// therefore keeps its replica label.
    pub fn shards(labelled: &str, other: &str, example: String) -> ReplicaNote {
        let (labelled, other) = (labelled.escape_debug(), other.escape_debug());
        ReplicaNote::fault(
            format!(
                "'{other}' and '{labelled}' look like shards, but have series in common{}. Both are \
                 stored, and those of '{labelled}' keep their replica label",
                example_clause(&example)
            ),
            "Give each shard an external label of its own.",
        )
    }

    /// Some counters of the source are local to that replica. `example` may be empty.
    pub fn replica_local_counters(source: &str, example: String) -> ReplicaNote {
        let source = source.escape_debug();
        let text = format!(
            "some counters have different values on '{source}' than on its replica{}. That is normal \
             where a server scrapes itself. Gaps in these series are not filled, because increase() would then jump. No action is needed",
            example_clause(&example)
        );
        ReplicaNote { text, remedy: String::new(), is_fault: false }
    }
}

impl fmt::Display for ReplicaNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&line(&self.text, &self.remedy, None))
    }
}

fn example_clause(example: &str) -> String {
    if example.is_empty() { String::new() } else { format!(", such as {example}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_two_servers_share_is_recognised_as_an_unexpanded_variable() {
        let is_named = |name| ReplicaNote::twice(name).remedy.contains("not expanded");
        assert_eq!(["$(POD)", "{{ .Pod }}", "10.0.0.1"].map(is_named), [true, true, false]);
    }

    #[test]
    fn a_label_that_differs_is_named_with_the_flag_and_missing_series_are_reported() {
        let labels =
            ReplicaNote::labels("b", "a", vec!["replica".into(), "zone".into()]).to_string();
        assert!(labels.contains("set --replica-labels replica,zone. If"), "{labels}");
        let missing = ReplicaNote::missing("b", "a", 5, "{n=\"1\"}".into()).to_string();
        let expected =
            "'a' lacks 5 of 10 series that 'b' sends, such as {n=\"1\"}. These series are not";
        assert!(missing.contains(expected), "{missing}");
    }
}
