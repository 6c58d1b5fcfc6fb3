//! Checks whether targets with the same name are the same targets.
//!
//! Each machine of a fleet may scrape its own `localhost:9100` or `node-exporter:9100`. Taking two
//! of them for replicas would drop one. Replicas of one target read the same counters, so their
//! values tell: roughly at first sight, and [reliably](super::counters) after a few rounds.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::wire::remote_write::samples::{Role, Sample};
use crate::wire::remote_write::series::SeriesId;

/// A counter that has run for ten rounds grows by less than this share within one.
const ROUND_SHARE_MAX: f64 = 0.1;
/// A smaller counter may be younger than that.
const COMPARED_TOTAL_MIN: f64 = 100.0;
/// The most votes that count, so that early ones are soon outweighed.
const VOTES_MAX: i32 = 16;
/// Counters that are watched for each source: enough to tell most from few.
const WATCHED_MAX: usize = 64;

/// The evidence of two sources' counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Agreement {
    votes: i32,
    /// Most counters have differed for rounds in a row. That is final.
    pub is_refuted: bool,
}

impl Agreement {
    /// Compares the two sources' latest values of one counter.
    pub fn on_totals(&mut self, one: f64, other: f64) {
        let larger = one.max(other);
        if larger >= COMPARED_TOTAL_MIN {
            let vote = if (one - other).abs() <= larger * ROUND_SHARE_MAX { 1 } else { -1 };
            self.votes = (self.votes + vote).clamp(-VOTES_MAX, VOTES_MAX);
        }
    }

    pub fn allows_pair(self) -> bool {
        self.votes >= 0 && !self.is_refuted
    }
}

/// A source's counters with the lowest hashes, which are an even sample of all its targets.
#[derive(Debug, Default)]
pub struct WatchedCounters(pub BTreeSet<SeriesId>);

impl WatchedCounters {
    pub fn on_request(&mut self, samples: &[Sample]) {
        // Counters of errors stay 0 on all machines alike.
        for sample in samples.iter().filter(|it| it.role == Role::Counter && it.value.get() > 0.0) {
            if self.0.len() < WATCHED_MAX {
                self.0.insert(sample.series);
            } else if self.0.last() > Some(&sample.series) && self.0.insert(sample.series) {
                self.0.pop_last();
            }
        }
    }
}

/// Returns whether an `instance` label can name the same target on two machines.
pub fn is_remote(instance: &[u8]) -> bool {
    let instance = String::from_utf8_lossy(instance).to_ascii_lowercase();
    // A probe's instance is a URL.
    let address = instance
        .split_once("://")
        .map_or(&*instance, |(_, rest)| rest.split('/').next().unwrap_or_default());
    let is_local = |host: &str| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        Err(_) => {
            matches!(host, "" | "localhost" | "localhost.localdomain" | "host.docker.internal")
        }
    };
    !is_local(address) && !address.rsplit_once(':').is_some_and(|(host, _)| is_local(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_the_own_machine_is_a_common_target() {
        let local = [
            "",
            ":9100",
            "localhost",
            "LOCALHOST:9100",
            "127.0.1.1:80",
            "::1",
            "[::1]:9100",
            "0.0.0.0:9100",
            "http://localhost:8080/health",
        ];
        assert_eq!(local.into_iter().find(|it| is_remote(it.as_bytes())), None);
        let remote =
            ["db", "10.0.0.1:9100", "[fd00::1]:9100", "localhost-2:9100", "https://a.example/"];
        assert_eq!(remote.into_iter().find(|it| !is_remote(it.as_bytes())), None);
    }

    #[test]
    fn young_counters_do_not_keep_replicas_apart_for_long() {
        let mut agreement = Agreement::default();
        agreement.on_totals(1.0, 20.0);
        assert!(agreement.allows_pair());
        (0..1000).for_each(|_| agreement.on_totals(100.0, 300.0));
        assert!(!agreement.allows_pair());
        (0..VOTES_MAX).for_each(|_| agreement.on_totals(5000.0, 5200.0));
        assert!(agreement.allows_pair());
    }
}
