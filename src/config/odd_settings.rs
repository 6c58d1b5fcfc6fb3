//! Finds valid settings that are hardly what their author meant.
//!
//! They are no errors, because earlier releases took them. `check`, the log and the status name them.

use super::settings::Settings;
use crate::base::time::Millis;

/// Labels that tell targets, series or whole pairs apart.
const NO_REPLICA_LABELS: [&str; 7] =
    ["job", "instance", "cluster", "namespace", "prometheus", "le", "quantile"];
/// Below this, `ms` was probably written for `s` or `m`.
const WAIT_MIN: Millis = Millis(100);
/// Above this, `h` was probably written for `s` or `m`.
const WAIT_MAX: Millis = Millis(3_600_000);
/// One request of Prometheus may be this large, so below it a unit was probably left out.
const SIZE_BYTES_MIN: usize = 64 << 10;

pub fn find(settings: &Settings) -> Vec<String> {
    let waits = [
        ("--hold-window", settings.hold_window),
        ("--health-tick", settings.health_tick),
        ("--health-expiry", settings.health_expiry),
    ];
    let sizes = [
        ("--hold-memory", settings.hold_memory),
        ("--max-body", settings.max_body),
        ("--max-decoded", settings.max_decoded),
    ];
    let labels =
        settings.replica_labels.iter().filter(|it| NO_REPLICA_LABELS.contains(&it.as_str()));
    let labels = labels.map(|name| {
        format!("--replica-labels has '{name}', which usually tells series apart, not replicas")
    });
    let waits = waits.into_iter().filter(|(_, wait)| !(WAIT_MIN..=WAIT_MAX).contains(wait));
    let waits = waits
        .map(|(flag, wait)| format!("{flag} is {wait}, and seconds are usual: check its unit"));
    let sizes = sizes.into_iter().filter(|(_, bytes)| *bytes < SIZE_BYTES_MIN);
    let sizes = sizes.map(|(flag, bytes)| {
        format!("{flag} is {bytes} bytes, less than a usual request: check its unit")
    });
    labels.chain(waits).chain(sizes).collect()
}
