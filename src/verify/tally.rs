//! The result of `highlander verify`, as text and as JSON.

use chrono::{DateTime, SecondsFormat};
use serde_json::{Value, json};

use super::api::Labels;
use super::rounds::Finding;
use crate::base::text::{counted, grouped, plain};

/// Examples of each finding. Each is of another series.
const EXAMPLES_MAX: usize = 5;

/// The findings that are errors, with their JSON keys and their descriptions.
const FAULTS: [(Finding, &str, &str); 3] = [
    (Finding::Missing, "missing", "rounds missing"),
    (Finding::Doubled, "doubled", "rounds doubled"),
    (Finding::Foreign, "foreign", "samples of no replica"),
];

/// The result of `highlander verify`: counts of samples and of findings, with examples.
#[derive(Debug, Default)]
pub struct Tally {
    pub stored_samples: u64,
    pub replica_samples: u64,
    /// The number of findings of each kind, indexed by `Finding`.
    counts: [u64; 5],
    examples: [Vec<(Labels, i64)>; 5],
}

impl Tally {
    pub fn add(&mut self, finding: Finding, series: &Labels, time: i64) {
        self.counts[finding as usize] += 1;
        let examples = &mut self.examples[finding as usize];
        if examples.len() < EXAMPLES_MAX && examples.iter().all(|(known, _)| known != series) {
            examples.push((series.clone(), time));
        }
    }

    /// Returns the number of findings that are errors: missing, doubled and foreign samples.
    pub fn faults(&self) -> u64 {
        FAULTS.iter().map(|(finding, ..)| self.counts[*finding as usize]).sum()
    }

    pub fn text(&self, from: i64, to: i64) -> String {
        let first = if self.faults() == 0 {
            "The storage has each round once."
        } else {
            "The storage differs from the replicas."
        };
        let (stored, scraped) =
            (counted(self.stored_samples, "stored sample"), grouped(self.replica_samples));
        let mut out = format!(
            "{first}\nCompared {stored} with {scraped} of the replicas, from {} to {}.\n\n",
            date(from),
            date(to)
        );
        for (finding, _, words) in FAULTS {
            out += &format!("{words:<24}{:>12}\n", grouped(self.counts[finding as usize]));
            for (series, time) in &self.examples[finding as usize] {
                let labels =
                    Vec::from_iter(series.iter().map(|(name, value)| format!("{name}={value:?}")));
                out += &format!("  {} {{{}}}\n", date(*time), plain(&labels.join(", ")));
            }
        }
        for (finding, why) in [
            (
                Finding::AbsentOnPurpose,
                "one replica had a series that another's good scrapes lacked",
            ),
            (
                Finding::PerReplica,
                "a counter that each replica counts for itself was not filled in",
            ),
        ] {
            if let count @ 1.. = self.counts[finding as usize] {
                out += &format!("\nNo fault: in {} {why}.\n", counted(count, "round"));
            }
        }
        out
    }

    pub fn json(&self, from: i64, to: i64) -> Value {
        let mut json = json!({
            "from": from, "to": to, "ok": self.faults() == 0,
            "stored_samples": self.stored_samples, "replica_samples": self.replica_samples,
            "absent_on_purpose": self.counts[Finding::AbsentOnPurpose as usize],
            "per_replica_counters": self.counts[Finding::PerReplica as usize],
        });
        for (finding, key, _) in FAULTS {
            let examples = self.examples[finding as usize].iter();
            let examples: Value =
                examples.map(|(series, time)| json!({ "series": series, "time": time })).collect();
            json[key] = json!({ "count": self.counts[finding as usize], "examples": examples });
        }
        json
    }
}

pub fn date(millis: i64) -> String {
    DateTime::from_timestamp_millis(millis)
        .unwrap_or_default()
        .to_rfc3339_opts(SecondsFormat::Secs, true)
}
