//! Keys of the configuration file that are flags, too.

use super::declaration::{Form, Reload};
use super::faults::{Faults, key_of};
use super::named_files::{NamedFiles, expand_home};
use super::section::{RefusedKey, Section, text, text_of};
use super::settings::{Cli, SETTINGS, Setting};
use super::values::{boolean, is_none, split};
use super::yaml::{YamlNode, YamlValue};
use crate::base::secret::Secret;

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
    let keyed = || SETTINGS.iter().filter(|it| it.reload != Reload::FlagOnly);
    let known = Vec::from_iter(keyed().map(|it| it.key).chain([REMOTE_WRITE, SOURCES]));
    root.reject_unknown_keys(&known, REFUSED, faults);
    for setting in keyed() {
        if let Some((name, node)) = root.pair(setting.key).filter(|_| !(setting.is_given)(cli)) {
            faults.note_item_lines(&setting.flag, lines(&setting.form, name.line, node));
            put(cli, setting, node, named, faults);
        }
    }
}

/// Expands a leading `~` in each path of the command line.
pub fn expand_paths(cli: &mut Cli, faults: &mut Faults) {
    for setting in SETTINGS.iter() {
        if let Form::Path(field) = setting.form
            && let Some(text) = field(cli)
        {
            *text = expand_home(text, &setting.flag, faults).to_string_lossy().into_owned();
        }
    }
}

/// Unsets each switch that is off. It has overruled the file, and clashes with no other setting.
pub fn clear_switches(cli: &mut Cli) {
    for setting in SETTINGS.iter() {
        if let Form::Switch(field) = setting.form {
            field(cli).take_if(|is_on| !*is_on);
        }
    }
}

/// Returns the list index and the line number of each value of a key, for error messages.
fn lines(form: &Form<Cli>, line: usize, node: &YamlNode) -> Vec<(usize, usize)> {
    let lines: Vec<(usize, usize)> = match (form, &node.value) {
        (Form::List(_) | Form::ListOrNone(_), YamlValue::List(items)) => {
            // A list item may hold several values, and each value needs a line number for errors.
            let values = items.iter().enumerate().flat_map(|(index, item)| {
                let count = text_of(item).map_or(0, |text| split(text).len());
                std::iter::repeat_n((index, item.line), count)
            });
            values.collect()
        }
        _ => Vec::new(),
    };
    if lines.is_empty() { vec![(0, line)] } else { lines }
}

/// Stores a key's YAML value in its field of `cli`.
fn put(cli: &mut Cli, setting: &Setting, node: &YamlNode, named: &NamedFiles, faults: &mut Faults) {
    let flag = &setting.flag;
    match setting.form {
        Form::Text(field) => *field(cli) = text(node, flag, faults),
        Form::Path(field) => {
            let path = text(node, flag, faults).map(|text| match is_none(&text) {
                true => text.into(),
                false => named.path(&text, flag, faults),
            });
            // Lossless: both parts of the path came from strings.
            *field(cli) = path.map(|path| path.to_string_lossy().into_owned());
        }
        Form::Hidden(field) => *field(cli) = text(node, flag, faults).map(Secret),
        Form::ListOrNone(field) if matches!(&node.value, YamlValue::List(it) if it.is_empty()) => {
            *field(cli) = vec!["none".to_owned()];
        }
        Form::List(field) | Form::ListOrNone(field) | Form::Urls(field) => {
            *field(cli) = texts(node, flag, faults);
        }
        Form::Switch(field) => {
            let text = text(node, flag, faults);
            *field(cli) = faults.parse(flag, text.as_deref(), boolean);
        }
    }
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
