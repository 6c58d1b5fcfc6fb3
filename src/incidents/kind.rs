//! The kinds of incidents, each with its name in metrics, its headline and its usual remedy.
//!
//! `dist/RUNBOOK.md` has a section for each name.

use serde::{Deserialize, Serialize};

/// How serious an incident is, from least to most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", rename_all = "lowercase")]
pub enum Severity {
    Well,
    /// Worth knowing, and no fault.
    Note,
    /// A fault that needs attention. A severity of a later release counts as this.
    #[default]
    Wrong,
    /// Samples do not reach the storage.
    Missing,
}

impl From<String> for Severity {
    fn from(name: String) -> Severity {
        let all = [Severity::Well, Severity::Note, Severity::Wrong, Severity::Missing];
        all.into_iter().find(|it| it.name() == name).unwrap_or_default()
    }
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Well => "well",
            Severity::Note => "note",
            Severity::Wrong => "wrong",
            Severity::Missing => "missing",
        }
    }
}

/// The words of a kind. A finding may have more exact ones.
pub struct Wording {
    /// The label in metrics.
    pub name: &'static str,
    pub subject: &'static str,
    /// Completes the headline. It begins with "is" or "are", so that it has a past tense.
    pub predicate: &'static str,
    pub remedy: &'static str,
}

macro_rules! kinds {
    ($($kind:ident: $name:literal, $subject:literal $predicate:literal, $remedy:literal;)*) => {
        /// Causes stand before their effects: among equally severe incidents, the first makes the headline.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Kind {
            $(#[serde(rename = $name)] $kind,)*
        }

        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$kind,)*];

            pub fn wording(self) -> Wording {
                match self {
                    $(Kind::$kind => Wording {
                        name: $name, subject: $subject, predicate: $predicate, remedy: $remedy,
                    },)*
                }
            }
        }
    };
}

kinds! {
    CoreStuck: "core_stuck", "a worker thread" "is stuck",
        "Restart Highlander, and report this as a bug.";
    Ending: "ending", "this node" "is shutting down",
        "No action is needed.";
    Unsettled: "unsettled", "this node" "is joining its cluster",
        "This takes seconds. If it lasts, check the network between the nodes.";
    SamplesLost: "samples_lost", "samples" "are being lost",
        "Fix the cause, then run the repair command that the status shows for this loss.";
    NoAddress: "no_address", "a storage" "is not found in DNS",
        "Check the host name in the storage's URL, and this machine's DNS.";
    Endpoint: "endpoint", "a storage" "is failing",
        "Check the storage, and its settings in Highlander.";
    NoLeader: "no_leader", "the cluster" "is without a leader",
        "Check that most nodes are up and reach each other, and etcd if you use it. Until then \
         Prometheus keeps its data and retries.";
    NothingPromoted: "nothing_promoted", "all replicas" "are silent",
        "Check that the Prometheus servers are up and can reach Highlander.";
    QueueBehind: "queue_behind", "a disk queue" "is behind",
        "Check whether the storage is down or too slow. Once the queue is full, it refuses or drops requests.";
    HoldDir: "hold_dir", "the hold directory" "is failing",
        "Check the disk of --hold-dir, or raise --hold-dir-size. Until then a restart can lose \
         buffered samples.";
    TooManySeries: "too_many_series", "the memory for series" "is full",
        "Raise --hold-memory, or drop series at the largest targets.";
    SlowHandover: "slow_handover", "a failover" "is slow",
        "Check the storage. Prometheus keeps its data meanwhile.";
    RefusedSamples: "refused_samples", "some samples" "are being refused by the storage",
        "Drop these series in Prometheus, or let the storage accept them.";
    Refusals: "refusals", "senders" "are being told to retry later",
        "This usually ends by itself. Prometheus keeps its data meanwhile.";
    NodeGone: "node_gone", "a node" "is down",
        "Start the node again. If you removed it on purpose, this clears in 24 h.";
    LostStandby: "lost_standby", "a replica" "is down",
        "Check that it is running and can reach Highlander.";
    NoCopies: "no_copies", "copying to another node" "is failing",
        "Check that the nodes can reach each other's data port.";
    ConfigRefused: "config_refused", "the new configuration" "is invalid",
        "Correct the file, then send SIGHUP.";
    LoginFailed: "login_failed", "a sender" "is using a wrong password",
        "Give that sender a password that is listed in --web-config.";
    FlappingSeat: "restless_seat", "the promoted replica" "is changing again and again",
        "Find out why the replicas restart or pause, or raise --health-expiry.";
    NoCommonSeries: "no_common_series", "the senders" "are not replicas of each other",
        "If their external labels differ, list the differing labels in --replica-labels. If they scrape different \
         targets, give each its own highlander_group.";
    OddReplica: "odd_replica", "the replicas" "are not sending the same series",
        "Compare the replicas' configurations and remote_write URLs.";
    OtherCredentials: "other_credentials", "the replicas" "are using different credentials",
        "If they are different tenants, set --tenant-headers. If they are replicas, give them the \
         same highlander_group.";
    OtherDestination: "other_destination", "the replicas" "are writing to different URLs",
        "If they mean different databases, give each its own highlander_group. If they are \
         replicas, give them the same URL, or the same highlander_group.";
    UnknownGroup: "unknown_group", "the group of some requests" "is unknown",
        "If that address is a load balancer, list it in --trusted-proxies. Otherwise give each \
         cluster its own highlander_group.";
    ClockOff: "clock_off", "a replica's clock" "is off",
        "Check NTP on that machine. If all replicas are off, check it on Highlander's machine.";
    LackingTargets: "lacking_targets", "a replica" "is missing targets",
        "Look at that replica's /targets page.";
    OddParameter: "odd_parameter", "a parameter in a sender's URL" "is wrong",
        "Correct the remote_write URL of that Prometheus.";
}

impl Kind {
    pub fn name(self) -> &'static str {
        self.wording().name
    }

    /// Returns whether the node is not ready meanwhile. The metrics count these even as a note.
    pub fn makes_unready(self) -> bool {
        matches!(self, Kind::Ending | Kind::Unsettled | Kind::NoLeader)
    }
}

/// The kind of an incident that another node may have found. Known kinds sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub enum AnyKind {
    Known(Kind),
    /// The name that a later release has given it.
    Later(String),
}

impl Default for AnyKind {
    fn default() -> AnyKind {
        AnyKind::Later(String::new())
    }
}

impl PartialEq<Kind> for AnyKind {
    fn eq(&self, kind: &Kind) -> bool {
        *self == AnyKind::Known(*kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_has_a_name_of_its_own_and_a_past_tense() {
        for kind in Kind::ALL {
            let Wording { name, predicate, .. } = kind.wording();
            assert_eq!(serde_json::from_value(name.into()).ok(), Some(AnyKind::Known(*kind)));
            assert!(predicate.starts_with("is ") || predicate.starts_with("are "), "{name}");
        }
    }

    #[test]
    fn a_later_releases_kind_keeps_its_name_and_its_severity_is_a_fault() {
        let read: (AnyKind, Severity) = serde_json::from_str(r#"["new", "dire"]"#).expect("words");
        assert_eq!(serde_json::json!(read), serde_json::json!(["new", "wrong"]));
    }
}
