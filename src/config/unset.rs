//! Removes the empty keys that templates leave in a `remote_write` entry. Prometheus takes them as unset.
//!
//! An empty password or token is not among them: it is more likely lost than meant.

use crate::config::faults::plain_key;
use crate::config::yaml::{YamlNode, YamlValue};

/// Sections whose empty keys are removed too.
const SECTIONS: [&str; 4] = ["basic_auth", "authorization", "tls_config", "oauth2"];
const OTHERS: [&str; 13] = [
    "name",
    "headers",
    "http_headers",
    "google_iam",
    "enable_http2",
    "round_robin_dns",
    "convert_nhcb_to_classic",
    "type",
    "server_name",
    "insecure_skip_verify",
    "min_version",
    "max_version",
    "remote_timeout",
];

pub fn without_unset(node: &YamlNode) -> YamlNode {
    let mut node = node.clone();
    if let YamlValue::Map(pairs) = &mut node.value {
        pairs.retain_mut(|(key, value)| {
            let key = plain_key(&key.text);
            let is_section = SECTIONS.contains(&&*key);
            if is_section {
                *value = without_unset(value);
            }
            let is_empty = match &value.value {
                YamlValue::Null => true,
                YamlValue::Text(text) => text.is_empty(),
                YamlValue::Map(pairs) => is_section && pairs.is_empty(),
                YamlValue::List(_) => false,
            };
            !(is_empty
                && (is_section
                    || OTHERS.contains(&&*key)
                    || key.ends_with("_file")
                    || key.ends_with("_ref")))
        });
    }
    node
}
