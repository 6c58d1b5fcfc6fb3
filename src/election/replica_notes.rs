//! Warnings about replicas that differ, such as an extra label or series that only one of them
//! sends.

use std::fmt;

/// The text of a warning, as the status shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaNote {
    text: String,
    /// False if the note describes a limit of a usual set-up, which nobody has to mend.
    pub is_fault: bool,
}

impl ReplicaNote {
    fn fault(text: String) -> ReplicaNote {
        ReplicaNote { text, is_fault: true }
    }

    /// Warns that two sources send the same series except for the labels in `names`.
    pub fn labels(standby: &str, promoted: &str, names: Vec<String>) -> ReplicaNote {
        let (standby, promoted) = (standby.escape_debug(), promoted.escape_debug());
        let (names, flag) = (names.join("', '"), names.join(","));
        ReplicaNote::fault(format!(
            "sources '{promoted}' and '{standby}' send the same series but for the label \
             '{names}': after a failover the storage has each series twice. If they are replicas, set \
             --replica-labels {flag}. If they are servers of two sites, give each a highlander_group"
        ))
    }

    /// Warns that the promoted source lacks `tenths` tenths of the standby's series. `example` may
    /// be empty.
    pub fn missing(standby: &str, promoted: &str, tenths: usize, example: String) -> ReplicaNote {
        let (standby, promoted) = (standby.escape_debug(), promoted.escape_debug());
        ReplicaNote::fault(format!(
            "the promoted source '{promoted}' lacks {tenths} of 10 series that '{standby}' \
             sends{}. They are stored where '{promoted}' misses their target, and not where it \
             scrapes that well",
            example_clause(&example)
        ))
    }

    /// Warns that a source sends each series twice in a scrape interval.
    pub fn twice(source: &str) -> ReplicaNote {
        let source = source.escape_debug();
        ReplicaNote::fault(format!(
            "source '{source}' sends each series twice in a scrape interval, as two servers that \
             share an address do, and both are stored. Give each a name with highlander_source in its \
             URL. If it is an agent that gathers two replicas, name their label in --replica-labels, and take \
             highlander_source out of its URL"
        ))
    }

    /// Warns that a source sends each series under several values of `label`.
    pub fn shared(source: &str, label: String) -> ReplicaNote {
        let source = source.escape_debug();
        ReplicaNote::fault(format!(
            "source '{source}' sends each series under several values of the label '{label}'. If \
             these are replicas that share an address, set --replica-labels {label}: the storage has each \
             series several times. If they are hosts or sites, give each a highlander_group"
        ))
    }

    /// Warns that servers of several HA pairs seem to share one source name: whole requests differ
    /// in `label`, which identifies a pair.
    pub fn pairs(source: &str, label: &str) -> ReplicaNote {
        let source = source.escape_debug();
        ReplicaNote::fault(format!(
            "source '{source}' sends whole requests under one value of the label '{label}', and others \
             under another, as servers of several clusters or namespaces do that have one name. While one of \
             them is down, the others hide it, and its data is missing. Give each a highlander_group"
        ))
    }

    /// Warns that two Prometheus shards send some of the same series, on which the shard `labelled`
    /// therefore keeps its replica label.
    pub fn shards(labelled: &str, other: &str, example: String) -> ReplicaNote {
        let (labelled, other) = (labelled.escape_debug(), other.escape_debug());
        ReplicaNote::fault(format!(
            "sources '{other}' and '{labelled}' scrape different targets, as shards do, and have series \
             in common{}. Both are stored: the shard of '{labelled}' keeps its replica label in these \
             series. Give each shard an external label of its own",
            example_clause(&example)
        ))
    }

    /// Some counters of the source are local to that replica. `example` may be empty.
    pub fn replica_local_counters(source: &str, example: String) -> ReplicaNote {
        let source = source.escape_debug();
        let text = format!(
            "source '{source}' has other totals than its replica in some counters{}, as servers do that \
             scrape themselves. Gaps in these series are not filled, or increase() would jump",
            example_clause(&example)
        );
        ReplicaNote { text, is_fault: false }
    }
}

impl fmt::Display for ReplicaNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn example_clause(example: &str) -> String {
    if example.is_empty() { String::new() } else { format!(", such as {example}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_that_differs_is_named_with_the_flag_and_missing_series_are_reported() {
        let labels =
            ReplicaNote::labels("b", "a", vec!["replica".into(), "zone".into()]).to_string();
        assert!(labels.contains("set --replica-labels replica,zone. If"), "{labels}");
        let missing = ReplicaNote::missing("b", "a", 5, "{n=\"1\"}".into()).to_string();
        let expected =
            "'a' lacks 5 of 10 series that 'b' sends, such as {n=\"1\"}. They are stored";
        assert!(missing.contains(expected), "{missing}");
    }
}
