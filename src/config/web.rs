//! Access rules of a listener: TLS and users, in the format of `--web.config.file` of Prometheus'
//! exporters.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use super::faults::Faults;
use super::file::ConfigFile;
use super::named_files::NamedFiles;
use super::section::{RefusedKey, Section, missing_separator, text};
use super::tls::{MAX_VERSION, MIN_VERSION, versions};
use super::values::boolean;
use super::yaml::YamlValue;
use crate::access::rules::AccessRules;
use crate::access::users::Users;
use crate::base::limits::BCRYPT_COST_MAX;
use crate::base::time::{Millis, parse_duration};
use crate::tls::files::{TlsFile, TlsFileFault};
use crate::tls::node_certificate::NodeCertificate;
use crate::tls::server::{ClientAuth, ServerTls, ServerTlsFiles, server_tls};

const KEYS: &[&str] =
    &["tls_server_config", "http_server_config", "rate_limit", "basic_auth_users"];

const TLS_KEYS: &[&str] = &[
    "cert_file",
    "key_file",
    "client_ca_file",
    "client_auth_type",
    MIN_VERSION,
    MAX_VERSION,
    // Accepted and ignored, as in Go.
    "prefer_server_cipher_suites",
];

/// Keys under `tls_server_config` that are not supported, with their error messages.
const TLS_REFUSED: &[RefusedKey] = &[
    ("cert", "is not read from here: put it into a file, and use cert_file"),
    ("key", "is not read from here: put it into a file, and use key_file"),
    ("client_ca", "is not read from here: put it into a file, and use client_ca_file"),
    ("client_allowed_sans", "is not supported: give the allowed clients a CA of their own"),
    ("cipher_suites", "can't be set: Highlander offers only secure ones"),
    ("curve_preferences", "can't be set: Highlander offers only secure ones"),
];

/// Reads the file at `path`, and those that it names. Nodes with `node_certificate` have access, too.
/// On failure, returns every fault with its line.
pub fn rules(
    path: &str,
    node_certificate: Option<&Arc<NodeCertificate>>,
) -> Result<AccessRules, Vec<String>> {
    let mut faults = Faults::of_file(path);
    match read_rules(path, node_certificate, &mut faults) {
        Some(rules) if faults.are_none() => Ok(rules),
        Some(_) | None => Err(faults.into_all()),
    }
}

fn read_rules(
    path: &str,
    node_certificate: Option<&Arc<NodeCertificate>>,
    faults: &mut Faults,
) -> Option<AccessRules> {
    let file = ConfigFile::open(path, faults)?;
    let (root, named) = file.parts();
    let root = Section::open(root, String::new(), faults)?;
    root.reject_unknown_keys(KEYS, &[], faults);
    check_http_server_config(&root, faults);
    reject_enabled_rate_limit(&root, faults);
    let mut files = vec![PathBuf::from(path)];
    let tls = root.section("tls_server_config", faults);
    let tls =
        tls.and_then(|section| tls_server(&section, (named, node_certificate), &mut files, faults));
    let (tls, client_auth) = tls.unzip();
    let users = root.section("basic_auth_users", faults);
    let hashes = users.map(|section| hashes(&section, faults)).unwrap_or_default();
    let requires_identity = !hashes.is_empty() || client_auth == Some(ClientAuth::Required);
    let users = Users::new(hashes).map_err(|error| faults.add_of_file(None, error)).ok()?;
    Some(AccessRules { tls, users, requires_identity, files })
}

/// Checks `http_server_config`. Only settings without effect are accepted: `http2`, and headers
/// that the status page sends anyway.
fn check_http_server_config(root: &Section<'_>, faults: &mut Faults) {
    let Some(section) = root.section("http_server_config", faults) else { return };
    section.reject_unknown_keys(&["http2", "headers"], &[], faults);
    // Clients that speak HTTP/2 speak HTTP/1.1 too.
    section.value("http2", boolean, faults);
    let Some(headers) = section.section("headers", faults) else { return };
    for (name, node) in headers.pairs() {
        let is_sent = match &node.value {
            YamlValue::Null => true,
            YamlValue::Text(text) => {
                let header = (name.text.to_ascii_lowercase(), text.to_ascii_lowercase());
                text.is_empty() || SENT_ANYWAY.contains(&(&*header.0, &*header.1))
            }
            YamlValue::List(_) | YamlValue::Map(_) => false,
        };
        if !is_sent {
            let what = "can't be added: sources get the headers of the endpoint, and the status \
                        page has its own";
            headers.fault(&name.text, what, faults);
        }
    }
}

/// Headers that the status page sends anyway, itself or through its `Content-Security-Policy`.
const SENT_ANYWAY: &[(&str, &str)] =
    &[("x-content-type-options", "nosniff"), ("x-frame-options", "deny")];

/// Accepts `rate_limit` only if it is disabled.
fn reject_enabled_rate_limit(root: &Section<'_>, faults: &mut Faults) {
    let Some(section) = root.section("rate_limit", faults) else { return };
    section.reject_unknown_keys(&["interval", "burst"], &[], faults);
    let interval = section.text("interval", faults);
    if interval.is_some_and(|text| parse_duration(&text) != Ok(Millis(0))) {
        let what = "is not supported: it would answer 429, on which a Prometheus drops its data";
        section.fault("interval", what, faults);
    }
}

/// Builds a listener's TLS from `tls_server_config`, and adds the files that it names to `files`.
fn tls_server(
    section: &Section<'_>,
    (named, node_certificate): (&NamedFiles, Option<&Arc<NodeCertificate>>),
    files: &mut Vec<PathBuf>,
    faults: &mut Faults,
) -> Option<(ServerTls, ClientAuth)> {
    section.reject_unknown_keys(TLS_KEYS, TLS_REFUSED, faults);
    let mut file = |key: &str| {
        let path = named.path(&section.text(key, faults)?, &section.path(key), faults);
        files.push(path.clone());
        Some(path)
    };
    let (cert, key, authority) = (file("cert_file"), file("key_file"), file("client_ca_file"));
    let proof = section.choice(
        "client_auth_type",
        &[
            ("NoClientCert", ClientAuth::None),
            ("VerifyClientCertIfGiven", ClientAuth::IfGiven),
            ("RequireAndVerifyClientCert", ClientAuth::Required),
        ],
        faults,
    );
    if authority.is_none() && proof != ClientAuth::None {
        section.fault("client_auth_type", "needs a client_ca_file to verify by", faults);
        return None;
    }
    if authority.is_some() && proof == ClientAuth::None {
        let what = "is for a client_auth_type that verifies: RequireAndVerifyClientCert";
        section.fault("client_ca_file", what, faults);
        return None;
    }
    for (file, name) in [(&cert, "cert_file"), (&key, "key_file")] {
        if file.is_none() {
            section.fault(name, "is needed", faults);
        }
    }
    let versions = versions(section, faults);
    let (certificate, key) = cert.zip(key)?;
    match server_tls(
        &ServerTlsFiles { certificate, key, authority, client_auth: proof, versions },
        node_certificate,
    ) {
        Ok(tls) => Some((tls, proof)),
        Err(found) => {
            found.into_iter().for_each(|fault| of_file(section, fault, faults));
            None
        }
    }
}

/// Reports an error in a certificate or key file under the key that names the file.
fn of_file(
    section: &Section<'_>,
    TlsFileFault { file, problem: what }: TlsFileFault,
    faults: &mut Faults,
) {
    let key = match file {
        TlsFile::Authority => "client_ca_file",
        TlsFile::Certificate => "cert_file",
        TlsFile::Key => "key_file",
    };
    section.fault(key, what, faults);
}

/// Reads `basic_auth_users`, and returns the bcrypt hash of each user's password.
fn hashes(section: &Section<'_>, faults: &mut Faults) -> HashMap<String, String> {
    let mut hashes = HashMap::new();
    for (name, node) in section.pairs() {
        let path = section.path(&name.text);
        if let (YamlValue::Null, Some(slip)) = (&node.value, missing_separator(&name.text)) {
            faults.add(&path, slip);
            continue;
        }
        let Some(hash) = text(node, &path, faults) else { continue };
        // The value may be a password, so the fault does not show it.
        match hash.parse::<bcrypt::HashParts>() {
            Ok(parts) if parts.get_cost() > BCRYPT_COST_MAX => {
                let what =
                    format!("costs more than {BCRYPT_COST_MAX}: each login would take too long");
                faults.add(&path, what);
            }
            Ok(_) if !name.text.contains(':') => _ = hashes.insert(name.text.clone(), hash),
            Ok(_) => faults.add(&path, "basic auth does not allow a colon in a user name"),
            Err(_) => faults.add(&path, "is no bcrypt hash, as htpasswd -nB makes them"),
        }
    }
    hashes
}
