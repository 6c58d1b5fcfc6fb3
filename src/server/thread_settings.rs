//! Derives the settings of all threads other than the cores, and how many connections the open
//! files allow.

use crate::base::out_of_order::OutOfOrder;
use crate::cluster::io::cluster_sync::ClusterMode;
use crate::config::Config;
use crate::config::queue::Delivery;
use crate::election::thread_settings::ThreadSettings;
use crate::runtime::process;
use crate::sender::identity::IdentityMode;

/// Extracts from the configuration the settings that the threads other than the cores use.
pub fn of(config: &Config) -> ThreadSettings {
    ThreadSettings {
        tick: config.settings.health_tick,
        expiry: config.expiry(),
        lag_max: config.settings.max_lag,
        coverage_min: config.settings.min_coverage,
        merge: config.settings.merge,
        is_mirror: config.cluster.as_ref().is_some_and(|it| it.mode == ClusterMode::Mirror),
        takes_late_samples: config
            .endpoints
            .iter()
            .all(|it| it.out_of_order == OutOfOrder::Allowed),
        hold_window: config.settings.hold_window,
        gap_wait: config.settings.gap_wait,
        failback_delay: config.settings.failback_delay,
        grouped_pair_labels: config.recognition.group_labels.pair_labels(),
        has_group_labels: !config.recognition.group_labels.is_empty(),
        has_replica_labels: !config.recognition.replica_labels.is_empty(),
        decoded_bytes_max: config.settings.max_decoded,
        connections_max: config.settings.max_connections.min(connections_that_fit(config)),
        shutdown_timeout: config.settings.shutdown_timeout,
    }
}

/// Returns a warning if the limit of open files allows fewer connections than configured.
pub fn descriptor_warning(config: &Config) -> Option<String> {
    let (fit, wanted) = (connections_that_fit(config), config.settings.max_connections);
    let warning =
        || format!("max connections lowered from {wanted} to {fit}; raise ulimit -n to allow more");
    (fit < wanted).then(warning)
}

/// Returns how many source connections the limit on open files allows.
fn connections_that_fit(config: &Config) -> usize {
    let (connections, others) = descriptors_of(config);
    process::connections_that_fit(connections, others)
}

/// Returns the descriptors that each connection may need besides its own, and those that are needed
/// anyway.
fn descriptors_of(config: &Config) -> (usize, usize) {
    let queues = config.endpoints.iter().filter_map(|endpoint| match &endpoint.delivery {
        Delivery::Direct => None,
        Delivery::Queued(queue) => Some(process::queue_descriptors(queue.in_flight_max)),
    });
    // Count one upstream connection for each direct endpoint, and at least one for relaying. Each
    // may need two descriptors, because of the duplicate handle used for connecting and for
    // vectored writes.
    let connections = (config.endpoints.len() - queues.clone().count()).max(1);
    // An outage queue's connections take the place of its endpoint's direct ones.
    let for_outages = config.endpoints.iter().filter(|it| {
        it.delivery == Delivery::Direct && it.queues_in_outage && config.endpoints.len() > 1
    });
    let for_outages = for_outages.map(|_| process::queue_descriptors(0));
    (
        2 * connections,
        queues.chain(for_outages).sum::<usize>()
            + process::admin_descriptors(config.settings.admin.is_some()),
    )
}

/// Returns the most sources that a group may have. With `--source-identity connection`, each
/// connection is one.
pub fn sources_max(config: &Config) -> usize {
    match config.recognition.identity {
        IdentityMode::Auto | IdentityMode::User => config.settings.max_sources,
        IdentityMode::Connection => {
            config.settings.max_sources.max(config.settings.max_connections)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::{ADMIN_DESCRIPTORS, QUEUE_BACKOFF, QUEUE_DESCRIPTORS};
    use crate::cli::Cli;
    use crate::config::endpoint::EndpointSetting;
    use crate::config::queue::{OnFull, OnRemoved, QueueSetting, Sync};

    fn queued(in_flight_max: usize) -> Delivery {
        Delivery::Queued(QueueSetting {
            dir: "q".into(),
            bytes_max: 1,
            sync: Sync::Never,
            in_flight_max,
            backoff_min: QUEUE_BACKOFF.0,
            backoff_max: QUEUE_BACKOFF.1,
            on_full: OnFull::Refuse,
            on_removed: OnRemoved::Keep,
        })
    }

    #[test]
    fn links_have_two_handles_and_queues_have_links_of_their_own() {
        let needed = |deliveries: Vec<Delivery>, has_admin: bool| {
            let admin = has_admin.then(|| "127.0.0.1:1".to_owned());
            let cli = Cli { admin, ..Cli::default() };
            let mut config = Config::from_cli(&cli).expect("good flags");
            let one = config.endpoints.swap_remove(0);
            let all = deliveries.into_iter();
            config.endpoints =
                all.map(|delivery| EndpointSetting { delivery, ..one.clone() }).collect();
            descriptors_of(&config)
        };
        let direct = || Delivery::Direct;
        assert_eq!(needed(vec![direct()], false), (2, 0));
        assert_eq!(needed(vec![direct()], true), (2, ADMIN_DESCRIPTORS));
        assert_eq!(needed(vec![direct(), direct()], false), (4, 2 * QUEUE_DESCRIPTORS));
        let (one, all) = (QUEUE_DESCRIPTORS + 2, 3 * QUEUE_DESCRIPTORS + 2 + 16);
        assert_eq!(needed(vec![queued(1)], false), (2, one));
        assert_eq!(needed(vec![direct(), queued(1), queued(8)], false), (2, all));
    }
}
