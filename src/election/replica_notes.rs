//! Warnings about replicas that differ, such as an extra label or series that only one of them
//! sends.

use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaNote {
    standby: String,
    promoted: String,
    oddity: NoteKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum NoteKind {
    Labels(Vec<String>),
    /// The promoted source lacks this many tenths of the standby's series; the string is an
    /// example.
    Missing(usize, String),
    /// Several senders look like one source. Holds the label in which their series differ, if any.
    Shared(Option<String>),
    /// Servers of several HA pairs share one source name, but differ in this label.
    Pairs(&'static str),
    /// Two shards have series in common; the string is an example.
    Shards(String),
    /// Some counters of the source have other totals than its replicas'; the string is an example.
    OwnCounters(String),
}

impl ReplicaNote {
    /// Two sources send the same series except for the labels in `names`.
    pub fn labels(standby: &str, promoted: &str, names: Vec<String>) -> ReplicaNote {
        ReplicaNote::new(standby, promoted, NoteKind::Labels(names))
    }

    /// The promoted source lacks `tenths` tenths of the standby's series. `example` may be empty.
    pub fn missing(standby: &str, promoted: &str, tenths: usize, example: String) -> ReplicaNote {
        ReplicaNote::new(standby, promoted, NoteKind::Missing(tenths, example))
    }

    /// The source sends each series twice in a scrape interval.
    pub fn twice(source: &str) -> ReplicaNote {
        ReplicaNote::new(source, source, NoteKind::Shared(None))
    }

    /// The source sends each series under several values of `label`.
    pub fn shared(source: &str, label: String) -> ReplicaNote {
        ReplicaNote::new(source, source, NoteKind::Shared(Some(label)))
    }

    /// Entire requests of the source differ in `label`, which identifies an HA pair.
    pub fn pairs(source: &str, label: &'static str) -> ReplicaNote {
        ReplicaNote::new(source, source, NoteKind::Pairs(label))
    }

    /// The shard `labelled` also sends series of the shard `other`, and keeps its replica label on
    /// them.
    pub fn shards(labelled: &str, other: &str, example: String) -> ReplicaNote {
        ReplicaNote::new(labelled, other, NoteKind::Shards(example))
    }

    /// Some counters of the source are local to that replica. `example` may be empty.
    pub fn replica_local_counters(source: &str, example: String) -> ReplicaNote {
        ReplicaNote::new(source, source, NoteKind::OwnCounters(example))
    }

    fn new(standby: &str, promoted: &str, oddity: NoteKind) -> ReplicaNote {
        ReplicaNote { standby: standby.to_owned(), promoted: promoted.to_owned(), oddity }
    }
}

impl fmt::Display for ReplicaNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ReplicaNote { standby, promoted, oddity } = self;
        let (standby, promoted) = (standby.escape_debug(), promoted.escape_debug());
        match oddity {
            NoteKind::Labels(labels) => {
                let (names, flag) = (labels.join("', '"), labels.join(","));
                write!(
                    f,
                    "sources '{promoted}' and '{standby}' send the same series but for the label \
                     '{names}': after a failover the storage has each series twice. If they are replicas, set \
                     --replica-labels {flag}. If they are servers of two sites, give each a highlander_group"
                )
            }
            NoteKind::Shared(Some(label)) => write!(
                f,
                "source '{promoted}' sends each series under several values of the label '{label}'. If \
                 these are replicas that share an address, set --replica-labels {label}: the storage has each \
                 series several times. If they are hosts or sites, give each a highlander_group"
            ),
            NoteKind::Shared(None) => write!(
                f,
                "source '{promoted}' sends each series twice in a scrape interval, as two servers that \
                 share an address do, and both are stored. Give each a name with highlander_source in its \
                 URL. If it is an agent that gathers two replicas, name their label in --replica-labels, and take \
                 highlander_source out of its URL"
            ),
            NoteKind::Pairs(label) => write!(
                f,
                "source '{promoted}' sends whole requests under one value of the label '{label}', and others \
                 under another, as servers of several clusters or namespaces do that have one name. While one of \
                 them is down, the others hide it, and its data is missing. Give each a highlander_group"
            ),
            NoteKind::Shards(example) => write!(
                f,
                "sources '{promoted}' and '{standby}' scrape different targets, as shards do, and have series \
                 in common{}. Both are stored: the shard of '{standby}' keeps its replica label in these \
                 series. Give each shard an external label of its own",
                example_clause(example)
            ),
            NoteKind::OwnCounters(example) => write!(
                f,
                "source '{promoted}' has other totals than its replica in some counters{}, as servers do that \
                 scrape themselves or add up counters. Their gaps are not filled, or increase() would jump. Give \
                 these series a label that differs between the replicas, and is no replica label",
                example_clause(example)
            ),
            NoteKind::Missing(tenths, example) => write!(
                f,
                "the promoted source '{promoted}' lacks {tenths} of 10 series that '{standby}' \
                 sends{}. They are stored where '{promoted}' misses their target, and not where it \
                 scrapes that well: has it lost targets, or has a relabelling reached only one of the two?",
                example_clause(example)
            ),
        }
    }
}

fn example_clause(example: &str) -> String {
    if example.is_empty() { String::new() } else { format!(", such as {example}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_that_differs_is_named_with_the_flag_and_missing_series_are_told() {
        let labels =
            ReplicaNote::labels("b", "a", vec!["replica".into(), "zone".into()]).to_string();
        assert!(labels.contains("set --replica-labels replica,zone. If"), "{labels}");
        let missing = ReplicaNote::missing("b", "a", 5, "{n=\"1\"}".into()).to_string();
        let expected =
            "'a' lacks 5 of 10 series that 'b' sends, such as {n=\"1\"}. They are stored";
        assert!(missing.contains(expected), "{missing}");
    }
}
