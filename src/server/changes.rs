//! Compares two configurations: which changes a reload applies, and which need a restart.

use crate::config::declaration::Reload;
use crate::config::endpoint::EndpointSetting;
use crate::config::queue::{Delivery, OnRemoved, QueueSetting};
use crate::config::settings::SETTINGS;
use crate::config::{Cluster, Config};
use crate::sender::identity::{RuleMatch, SourceRules};

/// The differences between the running configuration and a newly read one.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ConfigChanges {
    /// Changes that a reload applies, as text.
    pub taken: Vec<String>,
    /// Changes that need a restart, as text.
    pub faults: Vec<String>,
}

/// Compares two configurations, and sorts the changes into those that a reload applies and those
/// that need a restart.
pub fn between(before: &Config, now: &Config) -> ConfigChanges {
    let mut changes = ConfigChanges::default();
    let (rules, new_rules) = (&before.recognition.source_rules, &now.recognition.source_rules);
    if moves_groups(rules, new_rules) {
        let what =
            "rules that set a group, and the rules before them, can't change without a restart";
        changes.faults.push(format!("sources: {what}: restart"));
    }
    diff_endpoints(&before.endpoints, &now.endpoints, &mut changes);
    if rules != new_rules {
        changes.taken.push("sources changed".to_owned());
    }
    for setting in SETTINGS.iter() {
        let flag = &setting.flag;
        let is_changed = (setting.differs)(&before.settings, &now.settings)
            || differs_in_cluster(flag, before.cluster.as_ref(), now.cluster.as_ref());
        match setting.reload {
            Reload::Yes if is_changed => changes.taken.push(format!("{flag} changed")),
            Reload::No | Reload::Content if is_changed => {
                changes.faults.push(format!("{flag} can't change while it runs: restart"));
            }
            _ => {}
        }
    }
    changes
}

/// Returns whether a source could move to another group, and leave its held requests behind. If a
/// rule gives a group, only weights may change.
fn moves_groups(before: &SourceRules, now: &SourceRules) -> bool {
    let without_weights = |source_rules: &SourceRules| -> Vec<(RuleMatch, Option<Box<[u8]>>)> {
        source_rules
            .rules
            .iter()
            .map(|rule| (rule.applies_to.clone(), rule.result.group.clone()))
            .collect()
    };
    let gives_groups =
        |source_rules: &SourceRules| source_rules.rules.iter().any(|it| it.result.group.is_some());
    (gives_groups(before) || gives_groups(now)) && without_weights(before) != without_weights(now)
}

/// Returns whether a cluster's flag has changed in a way that its value does not show: its file has
/// another content, or it begins or ends a cluster on the default address.
fn differs_in_cluster(flag: &str, before: Option<&Cluster>, now: Option<&Cluster>) -> bool {
    let (Some(before), Some(now)) = (before, now) else {
        return flag == "--cluster-bind" && before.is_some() != now.is_some();
    };
    let password = |it: &Cluster| Some(it.etcd.as_ref()?.login.as_ref()?.password.clone());
    match flag {
        "--cluster-key-file" => before.keys != now.keys,
        "--cluster-lease-password-file" => password(before) != password(now),
        _ => false,
    }
}

fn diff_endpoints(
    before: &[EndpointSetting],
    now: &[EndpointSetting],
    changes: &mut ConfigChanges,
) {
    for is in now {
        let name = &is.name;
        let Some(was) = before.iter().find(|was| was.name == *name) else {
            changes.taken.push(format!("endpoint '{name}' added"));
            changes.faults.extend(queue_conflict(is, before));
            continue;
        };
        changes.faults.extend(delivery_restart_reason(was, is));
        if was != is || was.route("") != is.route("") {
            changes.taken.push(format!("endpoint '{name}' changed"));
        } else if is.tls.is_some() {
            changes.taken.push(format!("endpoint '{name}': its TLS files read again"));
        }
    }
    for was in before.iter().filter(|was| now.iter().all(|is| is.name != was.name)) {
        let queue = match &was.delivery {
            Delivery::Direct => "",
            Delivery::Queued(QueueSetting { on_removed: OnRemoved::Keep, .. }) => {
                ", what is in its queue stays there"
            }
            Delivery::Queued(QueueSetting { on_removed: OnRemoved::Drain, .. }) => {
                ", what is in its queue is still sent"
            }
        };
        changes.taken.push(format!("endpoint '{}' removed{queue}", was.name));
    }
}

/// Returns the change of an endpoint's delivery that needs a restart, if there is one.
fn delivery_restart_reason(was: &EndpointSetting, is: &EndpointSetting) -> Option<String> {
    let name = &is.name;
    let fault = |what: &str| Some(format!("endpoint '{name}': {what}"));
    match (&was.delivery, &is.delivery) {
        (Delivery::Direct, Delivery::Direct | Delivery::Queued(_)) => None,
        // Not allowed: requests sent directly would overtake those still in the queue.
        (Delivery::Queued(_), Delivery::Direct) => fault(
            "delivery can't change from queued to direct while it runs. Restart Highlander. Or remove this endpoint, let its queue drain, and add it under another name",
        ),
        (Delivery::Queued(queue), Delivery::Queued(other)) => {
            if was.out_of_order != is.out_of_order {
                return fault("out_of_order can't change while it has a queue: restart");
            }
            let key = first_differing_queue_key(queue, other)?;
            fault(&format!("queue.{key} can't change while it runs: restart"))
        }
    }
}

/// Returns the first key in which two queues differ; `on_removed` may differ.
pub fn first_differing_queue_key(
    queue: &QueueSetting,
    other: &QueueSetting,
) -> Option<&'static str> {
    let QueueSetting {
        dir,
        bytes_max,
        sync,
        in_flight_max,
        backoff_min,
        backoff_max,
        on_full,
        on_removed: _,
    } = queue;
    let differs = [
        ("dir", *dir != other.dir),
        ("max_size", *bytes_max != other.bytes_max),
        ("sync", *sync != other.sync),
        ("max_in_flight", *in_flight_max != other.in_flight_max),
        ("min_backoff", *backoff_min != other.backoff_min),
        ("max_backoff", *backoff_max != other.backoff_max),
        ("on_full", *on_full != other.on_full),
    ];
    differs.into_iter().find_map(|(key, differs)| differs.then_some(key))
}

/// Returns an error if a new endpoint uses the queue of an existing one. An unnamed endpoint is
/// named after its URL's host and port, so changing those creates a new endpoint.
fn queue_conflict(is: &EndpointSetting, before: &[EndpointSetting]) -> Option<String> {
    let Delivery::Queued(queue) = &is.delivery else { return None };
    let has_it = |was: &&EndpointSetting| matches!(&was.delivery, Delivery::Queued(other) if other.dir == queue.dir);
    let was = before.iter().find(has_it)?;
    Some(format!(
        "endpoint '{}': the queue in {} is that of endpoint '{}': give it that name, or another queue",
        is.name,
        queue.dir.display(),
        was.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Millis;
    use crate::cli::Cli;
    use crate::config::queue::{OutOfOrder, Sync};
    use crate::sender::identity::IdentityConfig;

    fn config(change: impl FnOnce(&mut Cli)) -> Config {
        let mut cli = Cli { instance_id: Some("i".into()), ..Cli::default() };
        change(&mut cli);
        Config::from_cli(&cli).expect("good flags")
    }

    #[test]
    fn what_cannot_change_is_named_all_at_once_and_what_can_is_reported() {
        let before = config(|_| {});
        assert_eq!(between(&before, &before.clone()), ConfigChanges::default());
        let now = config(|cli| {
            cli.listen = vec!["127.0.0.1:1".into()];
            cli.admin = Some("127.0.0.1:2".into());
            cli.instance_id = Some("j".into());
            cli.source_identity = Some("connection".into());
            cli.state = Some("state".into());
            cli.cores = Some("3".into());
            cli.driver = Some("epoll".into());
            cli.log_format = Some("json".into());
            cli.cluster_bind = Some("127.0.0.1:3".into());
            cli.max_body = Some("1MiB".into());
            cli.merge = Some("off".into());
            cli.log_level = Some("warn".into());
        });
        let changes = between(&before, &now);
        let flags = [
            "--listen",
            "--admin",
            "--instance-id",
            "--source-identity",
            "--state",
            "--cluster-bind",
            "--cores",
            "--driver",
            "--log-format",
        ];
        let expected = flags.map(|flag| format!("{flag} can't change while it runs: restart"));
        assert_eq!(changes.faults, expected);
        assert_eq!(changes.taken, ["--merge changed", "--max-body changed", "--log-level changed"]);
    }

    #[test]
    fn another_spelling_of_the_same_value_is_no_change() {
        let now = config(|cli| {
            cli.listen = vec![":9091".into()];
            cli.cores = Some("auto".into());
            cli.hold_window = Some("120s".into());
            cli.cluster_insecure = Some(false);
            cli.tenant_headers = vec!["x-scope-orgid".into()];
        });
        assert_eq!(between(&config(|_| {}), &now), ConfigChanges::default());
    }

    #[test]
    fn a_cluster_needs_a_restart_to_begin_and_for_new_keys_in_the_same_file() {
        let file = tempfile::NamedTempFile::new().expect("a new file").into_temp_path();
        let with_key = |letter: &str| {
            std::fs::write(&file, letter.repeat(42) + "A=").expect("a new file");
            config(|cli| {
                cli.cluster_bind = Some("127.0.0.1".into());
                cli.cluster_key_file = Some(file.display().to_string());
            })
        };
        let faults = between(&with_key("a"), &with_key("b")).faults;
        assert_eq!(faults, ["--cluster-key-file can't change while it runs: restart"]);
        let on_default_address = config(|cli| {
            cli.cluster_bind = Some("0.0.0.0:6746".into());
            cli.cluster_advertise = Some("127.0.0.1".into());
            cli.cluster_insecure = Some(true);
        });
        let alone = Config { cluster: None, ..on_default_address.clone() };
        let faults = between(&alone, &on_default_address).faults;
        assert_eq!(faults, ["--cluster-bind can't change while it runs: restart"]);
    }

    #[test]
    fn rules_change_but_not_who_is_in_which_group() {
        use crate::election::source::Weight;
        use crate::sender::identity::{RuleResult, SourceRule};
        let rule = |source: &str, weight, group: Option<&str>| SourceRule {
            applies_to: RuleMatch {
                source: Some(source.as_bytes().into()),
                ..RuleMatch::default()
            },
            result: RuleResult {
                weight: Some(Weight(weight)),
                group: group.map(|it| it.as_bytes().into()),
            },
        };
        let with = |rules: &[SourceRule]| {
            let recognition = IdentityConfig {
                source_rules: SourceRules { rules: rules.to_vec() },
                ..IdentityConfig::default()
            };
            Config { recognition, ..config(|_| {}) }
        };
        let faults = |before: &[SourceRule], now: &[SourceRule]| {
            let changes = between(&with(before), &with(now));
            assert!(!changes.faults.is_empty() || changes.taken == ["sources changed"]);
            changes.faults.len()
        };
        let (a, g) = (rule("a", 1, None), rule("b", 1, Some("g")));
        assert_eq!(faults(std::slice::from_ref(&a), &[rule("a", 2, None), rule("c", 1, None)]), 0);
        assert_eq!(
            faults(&[a.clone(), g.clone()], &[rule("a", 2, None), rule("b", 3, Some("g"))]),
            0
        );
        for now in
            [&[a.clone()][..], &[g.clone(), a.clone()], &[a.clone(), rule("b", 1, Some("h"))]]
        {
            assert_eq!(faults(&[a.clone(), g.clone()], now), 1, "{now:?}");
        }
        assert_eq!(faults(std::slice::from_ref(&a), &[a.clone(), g]), 1);
    }

    #[test]
    fn endpoints_come_go_and_change_but_a_queue_stays_as_it_is() {
        let at = |name: &str, port: u16, delivery: Delivery| {
            let config = config(|cli| cli.remote = Some(format!("http://127.0.0.1:{port}")));
            EndpointSetting { name: name.into(), delivery, ..config.endpoints[0].clone() }
        };
        let queue = |dir: &str| QueueSetting {
            dir: dir.into(),
            bytes_max: 1,
            sync: Sync::Always,
            in_flight_max: 1,
            backoff_min: Millis(1),
            backoff_max: Millis(1),
            on_full: crate::config::queue::OnFull::Refuse,
            on_removed: OnRemoved::Drain,
        };
        let queued = |dir: &str| Delivery::Queued(queue(dir));
        let with = |endpoints: Vec<EndpointSetting>| Config { endpoints, ..config(|_| {}) };
        let before = with(vec![at("a", 1, Delivery::Direct), at("b", 2, queued("b"))]);
        let now = with(vec![at("a", 3, queued("a")), at("c", 4, Delivery::Direct)]);
        let changes = between(&before, &now);
        assert!(changes.faults.is_empty(), "{changes:?}");
        let taken = [
            "endpoint 'a' changed",
            "endpoint 'c' added",
            "endpoint 'b' removed, what is in its queue is still sent",
        ];
        assert_eq!(changes.taken, taken);
        let keep = Delivery::Queued(QueueSetting { on_removed: OnRemoved::Keep, ..queue("b") });
        let others = [
            (at("b", 2, keep), None),
            (at("b", 2, queued("x")), Some("queue.dir can't change")),
            (at("b", 2, Delivery::Direct), Some("from queued to direct")),
            (
                EndpointSetting { out_of_order: OutOfOrder::Allowed, ..at("b", 2, queued("b")) },
                Some("out_of_order can't change"),
            ),
            (at("d", 2, queued("b")), Some("is that of endpoint 'b': give it that name")),
        ];
        for (other, part) in others {
            let changes = between(&before, &with(vec![before.endpoints[0].clone(), other]));
            match part {
                None => assert!(changes.faults.is_empty(), "{changes:?}"),
                Some(part) => {
                    assert!(changes.faults.len() == 1 && changes.faults[0].contains(part));
                }
            }
        }
    }
}
