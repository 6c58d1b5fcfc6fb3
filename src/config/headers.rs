//! Further headers for an endpoint.

use super::faults::Faults;
use super::section::{Section, missing_separator, text};
use crate::base::limits::ADDED_HEADER_BYTES_MAX;
use crate::config::named_files::NamedFiles;
use crate::config::section::texts;
use crate::credentials::secret_source::HeaderSource;
use crate::wire::http::rewrite::{RELAY_TOKEN_HEADER, is_hop_by_hop};

/// Headers that the request needs unchanged, or that have a setting of their own. Prometheus
/// reserves them, too.
const RESERVED: &[(&str, &str)] = &[
    ("authorization", "can't be set here: use authorization or basic_auth"),
    ("host", "can't be set: it is the host of the url"),
    ("content-encoding", FRAMING),
    ("content-length", FRAMING),
    ("content-type", FRAMING),
    ("expect", FRAMING),
    ("user-agent", "can't be set: the sender's own is passed on"),
    ("accept-encoding", "can't be set: the sender must be able to read the response"),
    ("www-authenticate", "can't be set: it is a response header"),
    ("x-prometheus-remote-write-version", "can't be set: it depends on the sender's protocol"),
    ("x-prometheus-remote-read-version", "can't be set: remote write defines it"),
    ("x-highlander-instance", "can't be set here: use --instance-id"),
];
/// Error message for an attempt to configure a header that describes the request body.
const FRAMING: &str = "can't be set: it describes the body that the source sends";

/// Reads an endpoint's `headers` and `http_headers`. The length of `credentials` counts towards their size limit.
pub fn headers(
    section: &Section<'_>,
    credentials: Option<&HeaderSource>,
    named: &NamedFiles,
    faults: &mut Faults,
) -> Vec<(String, HeaderSource)> {
    let mut found: Vec<(String, HeaderSource)> = Vec::new();
    let mut bytes = credentials.map_or(0, |secret| secret.value().0.len());
    let pairs = section.section("headers", faults);
    for (name, node) in pairs.iter().flat_map(|pairs| pairs.pairs()) {
        let path = section.path(&format!("headers.{}", name.text));
        if found.iter().any(|(before, _)| before.eq_ignore_ascii_case(&name.text)) {
            // An identical spelling has already been reported as a duplicate key.
            if !found.iter().any(|(before, _)| *before == name.text) {
                faults.add(&path, "is already listed, in another spelling");
            }
            continue;
        }
        if let Some(why) = why_header_is_reserved(&name.text) {
            faults.add(&path, why);
            continue;
        }
        let Some(value) = text(node, &path, faults) else { continue };
        if !is_value(&value) {
            // The value may be a secret, so the fault does not show it.
            faults.add(&path, "is empty, or contains characters that are not allowed in a header");
        }
        bytes += name.text.len() + value.len() + b": \r\n".len();
        found.push((name.text.clone(), HeaderSource::plain(value.as_str().into())));
        if bytes > ADDED_HEADER_BYTES_MAX {
            break;
        }
    }
    for (name, value) in http_headers(section, named, faults) {
        bytes += name.len() + value.value().0.len() + b": \r\n".len();
        found.push((name, value));
    }
    if bytes > ADDED_HEADER_BYTES_MAX {
        let what = format!("take more than {ADDED_HEADER_BYTES_MAX} bytes, with the credentials");
        section.fault("headers", what, faults);
    }
    found
}

/// Reads `http_headers`. As in Prometheus, each value makes a line of its own.
fn http_headers(
    endpoint: &Section<'_>,
    named: &NamedFiles,
    faults: &mut Faults,
) -> Vec<(String, HeaderSource)> {
    const KEYS: [&str; 3] = ["values", "secrets", "files"];
    let Some(all) = endpoint.section("http_headers", faults) else { return Vec::new() };
    let mut found = Vec::new();
    for (name, node) in all.pairs() {
        if let Some(why) = why_header_is_reserved(&name.text) {
            all.fault(&name.text, why, faults);
            continue;
        }
        let Some(header) = Section::open(node, all.path(&name.text), faults) else { continue };
        header.reject_unknown_keys(&KEYS, &[], faults);
        for (key, path) in KEYS.map(|key| (key, header.path(key))) {
            for text in header.node(key).map(|it| texts(it, &path, faults)).unwrap_or_default() {
                let value = if key == "files" {
                    named.secret_in(&text, &path, faults)
                } else {
                    Some(text.as_str().into())
                };
                if value.as_ref().is_some_and(|it| !is_value(it.text())) {
                    faults.add(
                        &path,
                        "is empty, or contains characters that are not allowed in a header",
                    );
                }
                found.extend(value.map(|it| (name.text.clone(), HeaderSource::plain(it))));
            }
        }
    }
    found
}

fn why_header_is_reserved(name: &str) -> Option<&'static str> {
    if !is_name(name) {
        let slip = missing_separator(name).filter(|_| name.contains(':'));
        return slip.or(Some("is not a valid header name"));
    }
    if is_hop_by_hop(name) || name.eq_ignore_ascii_case(RELAY_TOKEN_HEADER) {
        return Some("can't be set: it applies to a single connection");
    }
    let reserved = RESERVED.iter().find(|(reserved, _)| reserved.eq_ignore_ascii_case(name));
    reserved.map(|(_, why)| *why)
}

/// Returns why a header can't name a tenant.
pub fn why_not_tenant_header(name: &str) -> Option<&'static str> {
    match name {
        _ if !is_name(name) => Some("is not a valid header name"),
        _ if name.eq_ignore_ascii_case("cookie") => {
            Some("holds a secret, and tenant names appear in metrics and in the log")
        }
        _ if is_hop_by_hop(name) || name.eq_ignore_ascii_case("host") => {
            Some("is not passed on, so the storage can't identify tenants by it")
        }
        _ => None,
    }
}

/// Returns whether `text` is a token of HTTP.
pub fn is_name(text: &str) -> bool {
    let is_sign = |byte: u8| b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || is_sign(byte))
}

/// Returns whether `text` is a header's value on one line, without white space around it, which
/// servers would cut off.
pub fn is_value(text: &str) -> bool {
    let is_visible = |byte: u8| byte.is_ascii_graphic() || byte == b' ' || byte == b'\t';
    !text.is_empty() && text.trim() == text && text.bytes().all(is_visible)
}
