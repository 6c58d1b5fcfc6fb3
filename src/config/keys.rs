//! Keys of the configuration file that are flags, too.

use super::faults::{Faults, key_of};
use super::named_files::{NamedFiles, expand_home};
use super::section::{RefusedKey, Section, text, text_of};
use super::yaml::{YamlNode, YamlValue};
use crate::base::secret::Secret;
use crate::base::word::split_list;
use crate::cli::Cli;

/// Field of [`Cli`] that a key sets.
pub enum KeyTarget {
    Text(fn(&mut Cli) -> &mut Option<String>),
    /// Path, relative to the configuration file.
    Path(fn(&mut Cli) -> &mut Option<String>),
    /// Value that is never shown.
    Secret(fn(&mut Cli) -> &mut Option<Secret>),
    /// Comma-separated values, or a list. They are split later, after redaction, because a password
    /// in a URL may contain a comma too.
    Commas(fn(&mut Cli) -> &mut Vec<String>),
    /// One value, or a list.
    List(fn(&mut Cli) -> &mut Vec<String>),
    /// Like `List`, for a flag whose default is not empty. An empty list stands for `none`.
    ListOrNone(fn(&mut Cli) -> &mut Vec<String>),
    /// `true` or `false`.
    Switch(fn(&mut Cli) -> &mut Option<bool>),
}

use KeyTarget::{Commas, List, ListOrNone, Path, Switch, Text};

/// The configuration file's keys and the `Cli` fields that they set: one for each flag that makes
/// sense in a file.
pub const KEYS: &[(&str, KeyTarget)] = &[
    ("listen", List(|cli| &mut cli.listen)),
    ("web_config", Path(|cli| &mut cli.web_config)),
    ("allow_paths", List(|cli| &mut cli.allow_paths)),
    ("admin", Text(|cli| &mut cli.admin)),
    ("admin_web_config", Path(|cli| &mut cli.admin_web_config)),
    ("remote", Text(|cli| &mut cli.remote)),
    ("remote_user", Text(|cli| &mut cli.remote_user)),
    ("remote_password", KeyTarget::Secret(|cli| &mut cli.remote_password)),
    ("remote_password_file", Path(|cli| &mut cli.remote_password_file)),
    ("remote_ca_file", Path(|cli| &mut cli.remote_ca_file)),
    ("remote_cert_file", Path(|cli| &mut cli.remote_cert_file)),
    ("remote_key_file", Path(|cli| &mut cli.remote_key_file)),
    ("remote_server_name", Text(|cli| &mut cli.remote_server_name)),
    ("remote_lend_credentials_to", List(|cli| &mut cli.remote_lend_credentials_to)),
    ("remote_insecure_skip_verify", Switch(|cli| &mut cli.remote_insecure_skip_verify)),
    ("remote_timeout", Text(|cli| &mut cli.remote_timeout)),
    ("health_tick", Text(|cli| &mut cli.health_tick)),
    ("health_expiry", Text(|cli| &mut cli.health_expiry)),
    ("health_expiry_max", Text(|cli| &mut cli.health_expiry_max)),
    ("instance_id", Text(|cli| &mut cli.instance_id)),
    ("source_identity", Text(|cli| &mut cli.source_identity)),
    ("trusted_proxies", List(|cli| &mut cli.trusted_proxies)),
    ("replica_labels", ListOrNone(|cli| &mut cli.replica_labels)),
    ("group_labels", List(|cli| &mut cli.group_labels)),
    ("tenant_headers", List(|cli| &mut cli.tenant_headers)),
    ("trust_weight", Text(|cli| &mut cli.trust_weight)),
    ("max_body", Text(|cli| &mut cli.max_body)),
    ("merge", Text(|cli| &mut cli.merge)),
    ("hold_window", Text(|cli| &mut cli.hold_window)),
    ("gap_wait", Text(|cli| &mut cli.gap_wait)),
    ("failback_delay", Text(|cli| &mut cli.failback_delay)),
    ("hold_memory", Text(|cli| &mut cli.hold_memory)),
    ("hold_dir", Path(|cli| &mut cli.hold_dir)),
    ("hold_dir_size", Text(|cli| &mut cli.hold_dir_size)),
    ("max_decoded", Text(|cli| &mut cli.max_decoded)),
    ("max_lag", Text(|cli| &mut cli.max_lag)),
    ("min_coverage", Text(|cli| &mut cli.min_coverage)),
    ("state", Path(|cli| &mut cli.state)),
    ("max_connections", Text(|cli| &mut cli.max_connections)),
    ("max_groups", Text(|cli| &mut cli.max_groups)),
    ("max_sources", Text(|cli| &mut cli.max_sources)),
    ("cores", Text(|cli| &mut cli.cores)),
    ("driver", Text(|cli| &mut cli.driver)),
    ("shutdown_timeout", Text(|cli| &mut cli.shutdown_timeout)),
    ("log_format", Text(|cli| &mut cli.log_format)),
    ("log_level", Text(|cli| &mut cli.log_level)),
    ("cluster_bind", Text(|cli| &mut cli.cluster_bind)),
    ("cluster_connect", Commas(|cli| &mut cli.cluster_connect)),
    ("cluster_advertise", Text(|cli| &mut cli.cluster_advertise)),
    ("cluster_name", Text(|cli| &mut cli.cluster_name)),
    ("cluster_key_file", Path(|cli| &mut cli.cluster_key_file)),
    ("cluster_insecure", Switch(|cli| &mut cli.cluster_insecure)),
    ("cluster_size", Text(|cli| &mut cli.cluster_size)),
    ("cluster_lease", Commas(|cli| &mut cli.cluster_lease)),
    ("cluster_lease_ca_file", Path(|cli| &mut cli.cluster_lease_ca_file)),
    ("cluster_lease_cert_file", Path(|cli| &mut cli.cluster_lease_cert_file)),
    ("cluster_lease_key_file", Path(|cli| &mut cli.cluster_lease_key_file)),
    ("cluster_lease_user", Text(|cli| &mut cli.cluster_lease_user)),
    ("cluster_lease_password_file", Path(|cli| &mut cli.cluster_lease_password_file)),
    ("cluster_mode", Text(|cli| &mut cli.cluster_mode)),
    ("cluster_copies", Text(|cli| &mut cli.cluster_copies)),
    ("cluster_settle", Text(|cli| &mut cli.cluster_settle)),
];

/// The top-level key that lists the endpoints.
pub const REMOTE_WRITE: &str = "remote_write";
/// The top-level key that lists the rules for sources' weights and groups.
pub const SOURCES: &str = "sources";

/// Error message for a `config` key inside the configuration file.
const FLAG_ONLY: &str = "is a flag only: a file can't name another one";
/// Error message for a top-level key that was copied from `prometheus.yml`.
const PROMETHEUS_KEY_REASON: &str =
    "is a section of prometheus.yml: remove it, and keep only remote_write";

/// Top-level keys that are rejected with a specific message.
const REFUSED: &[RefusedKey] = &[
    ("config", FLAG_ONLY),
    ("config_file", FLAG_ONLY),
    ("web_config_file", "can be web_config or admin_web_config: write the one you mean"),
    (
        "web_listen_address",
        "is not a key here: write `listen` for the remote write port, or `admin` for the status and metrics",
    ),
    ("global", PROMETHEUS_KEY_REASON),
    ("runtime", PROMETHEUS_KEY_REASON),
    ("scrape_configs", PROMETHEUS_KEY_REASON),
    ("scrape_config_files", PROMETHEUS_KEY_REASON),
    ("rule_files", PROMETHEUS_KEY_REASON),
    ("alerting", PROMETHEUS_KEY_REASON),
    ("remote_read", PROMETHEUS_KEY_REASON),
    ("storage", PROMETHEUS_KEY_REASON),
    ("tracing", PROMETHEUS_KEY_REASON),
    ("otlp", PROMETHEUS_KEY_REASON),
];

/// Sets all values of `cli` that no flag has set, and notes their lines. Overruled keys are not
/// checked.
pub fn fill(cli: &mut Cli, root: &Section<'_>, named: &NamedFiles, faults: &mut Faults) {
    let mut known: Vec<&str> = KEYS.iter().map(|(key, _)| *key).collect();
    known.extend([REMOTE_WRITE, SOURCES]);
    root.reject_unknown_keys(&known, REFUSED, faults);
    for (key, slot) in KEYS {
        if let Some((name, node)) = root.pair(key) {
            let flag = format!("--{}", key.replace('_', "-"));
            if !is_given(cli, slot) {
                faults.note_item_lines(&flag, lines(slot, name.line, node));
                put(cli, slot, &flag, node, named, faults);
            }
        }
    }
}

/// Expands a leading `~` in each path of the command line.
pub fn expand_paths(cli: &mut Cli, faults: &mut Faults) {
    for (key, slot) in KEYS {
        if let KeyTarget::Path(field) = slot
            && let Some(text) = field(cli)
        {
            let flag = format!("--{}", key.replace('_', "-"));
            *text = expand_home(text, &flag, faults).to_string_lossy().into_owned();
        }
    }
}

/// Returns whether a word stands in place of a path, to say that there is none.
pub fn is_none(text: &str) -> bool {
    ["none", "off"].contains(&&*text.trim().to_lowercase())
}

/// Returns whether the command line has already set this field.
fn is_given(cli: &mut Cli, slot: &KeyTarget) -> bool {
    match slot {
        KeyTarget::Text(field) | KeyTarget::Path(field) => field(cli).is_some(),
        KeyTarget::Secret(field) => field(cli).is_some(),
        KeyTarget::Commas(field) | KeyTarget::List(field) | KeyTarget::ListOrNone(field) => {
            !field(cli).is_empty()
        }
        KeyTarget::Switch(field) => field(cli).is_some(),
    }
}

/// Returns the list index and the line number of each value of a key, for error messages.
fn lines(slot: &KeyTarget, line: usize, node: &YamlNode) -> Vec<(usize, usize)> {
    let lines: Vec<(usize, usize)> = match (slot, &node.value) {
        (KeyTarget::List(_) | KeyTarget::ListOrNone(_), YamlValue::List(items)) => {
            // A list item may hold several values, and each value needs a line number for errors.
            let values = items.iter().enumerate().flat_map(|(index, item)| {
                let count = text_of(item).map_or(0, |text| values(text).len());
                std::iter::repeat_n((index, item.line), count)
            });
            values.collect()
        }
        _ => Vec::new(),
    };
    if lines.is_empty() { vec![(0, line)] } else { lines }
}

/// Stores a key's YAML value in its field of `cli`.
fn put(
    cli: &mut Cli,
    slot: &KeyTarget,
    flag: &str,
    node: &YamlNode,
    named: &NamedFiles,
    faults: &mut Faults,
) {
    match slot {
        KeyTarget::Text(field) => *field(cli) = text(node, flag, faults),
        KeyTarget::Path(field) => {
            let path = text(node, flag, faults).map(|text| match is_none(&text) {
                true => text.into(),
                false => named.path(&text, flag, faults),
            });
            // Lossless: both parts of the path came from strings.
            *field(cli) = path.map(|path| path.to_string_lossy().into_owned());
        }
        KeyTarget::Secret(field) => *field(cli) = text(node, flag, faults).map(Secret),
        KeyTarget::Commas(field) => *field(cli) = texts(node, flag, faults),
        KeyTarget::ListOrNone(field) if matches!(&node.value, YamlValue::List(it) if it.is_empty()) =>
        {
            *field(cli) = vec!["none".to_owned()];
        }
        KeyTarget::List(field) | KeyTarget::ListOrNone(field) => {
            let texts = texts(node, flag, faults);
            *field(cli) = texts.iter().flat_map(|text| values(text)).collect();
        }
        KeyTarget::Switch(field) => {
            let text = text(node, flag, faults);
            *field(cli) = Some(faults.choice(flag, &text, &[("false", false), ("true", true)]));
        }
    }
}

/// Splits the text of a multi-valued flag or key into its values.
pub fn values(text: &str) -> Vec<String> {
    let values: Vec<String> = split_list(text).map(str::to_owned).collect();
    // Keep an empty text, so that it is reported as an error instead of selecting the default.
    if values.is_empty() { vec![text.to_owned()] } else { values }
}

/// Returns the strings of a list, or a single string as a list of one. An empty list is a fault.
fn texts(node: &YamlNode, flag: &str, faults: &mut Faults) -> Vec<String> {
    match &node.value {
        YamlValue::List(items) if items.is_empty() => {
            faults.add(flag, "is an empty list: add an entry, or remove the key");
            Vec::new()
        }
        YamlValue::List(items) => {
            let mut texts = Vec::new();
            for (index, item) in items.iter().enumerate() {
                match text_of(item) {
                    Ok(text) => texts.push(text.to_owned()),
                    Err(why) => {
                        let what = format!("{}[{index}]: {why}", key_of(flag));
                        faults.add_of_file(Some(item.line), what);
                    }
                }
            }
            texts
        }
        _ => text(node, flag, faults).into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Exit;

    #[test]
    fn every_flag_has_a_key_and_every_key_a_flag() {
        let Err(Exit::Help(help)) = Cli::parse(&["--help".to_owned()]) else {
            panic!("help was asked for");
        };
        let of_line = |line: &str| {
            let mut words = line.trim_start().split([' ', ',']).take(3);
            words.find(|word| word.starts_with("--")).map(|flag| flag[2..].replace('-', "_"))
        };
        let mut flags: Vec<String> = help
            .lines()
            .filter(|line| line.trim_start().starts_with('-'))
            .filter_map(of_line)
            .filter(|flag| !["help", "version", "config"].contains(&flag.as_str()))
            .collect();
        let mut keys: Vec<&str> = KEYS.iter().map(|(key, _)| *key).collect();
        flags.sort();
        keys.sort_unstable();
        assert_eq!(flags, keys);
        assert!(keys.len() > 30, "the table was read");
    }

    #[test]
    fn every_key_goes_where_its_flag_goes() {
        for (key, slot) in KEYS {
            let flag = format!("--{}", key.replace('_', "-"));
            let (args, value) = match slot {
                KeyTarget::Switch(_) => (vec![flag], "true"),
                _ => (vec![flag, "7".to_owned()], "7"),
            };
            let by_flag = Cli::parse(&args).unwrap_or_else(|exit| panic!("{key}: {exit:?}"));
            let node = super::super::yaml::read(format!("{key}: {value}\n").as_bytes());
            let node = node.unwrap_or_else(|fault| panic!("{key}: {fault:?}"));
            let mut faults = Faults::of_file("f");
            let root = Section::open(&node, String::new(), &mut faults).expect("a map");
            let named = NamedFiles::in_file("f".as_ref(), super::super::named_files::read_text);
            let mut by_key = Cli::default();
            fill(&mut by_key, &root, &named, &mut faults);
            assert_eq!(format!("{by_key:?}"), format!("{by_flag:?}"), "{key}");
            assert_eq!(faults.into_all(), Vec::<String>::new(), "{key}");
        }
    }
}
