//! Settings of the etcd that grants leases.

use super::faults::Faults;
use super::named_files::read_password;
use super::settings::{Cli, Settings};
use super::tls::TlsSettingFault;
use crate::base::word::split_list;
use crate::cluster::io::etcd_client::{EtcdConfig, EtcdLogin, EtcdTls};
use crate::tls::files::{ClientTlsFiles, Pem, ServerVerification, client_config};
use crate::tls::versions::TlsVersions;
use crate::wire::http::url::redacted;

/// URL schemes, and whether each means TLS. The last two are those of etcd's own tools.
const SCHEMES: [(&str, bool); 4] =
    [("etcd://", false), ("etcds://", true), ("http://", false), ("https://", true)];

/// Validates the `--cluster-lease*` flags. Returns `None` if no etcd is configured.
pub fn etcd(cli: &Cli, settings: &Settings, faults: &mut Faults) -> Option<EtcdConfig> {
    if settings.cluster_lease.is_empty() {
        cli.reject(|flag| flag.starts_with("--cluster-lease-"), "needs --cluster-lease", faults);
        return None;
    }
    let urls = settings.cluster_lease.join(",");
    let Some((is_tls, hosts)) = without_scheme(urls.trim_start()) else {
        faults.add("--cluster-lease", "does not begin with etcd:// or etcds://");
        return None;
    };
    Some(EtcdConfig {
        hosts: hosts_of(hosts, is_tls, faults),
        tls: tls(settings, is_tls, faults),
        login: login(settings, faults),
    })
}

/// Returns whether a URL asks for TLS, and the rest of it.
fn without_scheme(url: &str) -> Option<(bool, &str)> {
    SCHEMES.iter().find_map(|(scheme, is_tls)| {
        let (start, rest) = url.split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme).then_some((*is_tls, rest))
    })
}

/// Parses the host list after the first scheme. Later hosts may repeat the scheme.
fn hosts_of(text: &str, is_tls: bool, faults: &mut Faults) -> Vec<String> {
    // Redact before splitting at commas, because a password may contain one.
    let may_be_shown = redacted(text);
    if may_be_shown != text {
        let what = "is no list of host:port: a user goes into --cluster-lease-user";
        faults.add("--cluster-lease", format_args!("'{may_be_shown}' {what}"));
        return Vec::new();
    }
    let mut hosts = Vec::new();
    for url in split_list(text) {
        let (is_also_tls, host) = without_scheme(url).unwrap_or((is_tls, url));
        if is_also_tls != is_tls {
            let what = "names hosts with and without TLS: write etcd:// or etcds:// for all";
            faults.add("--cluster-lease", what);
            break;
        }
        let host = host.trim_end_matches('/');
        let has_port = host.rsplit_once(':').is_some_and(|(name, port)| {
            !name.is_empty()
                && (!name.contains(':') || name.ends_with(']'))
                && port.parse::<u16>().is_ok()
        });
        let is_host = host.bytes().all(|byte| byte.is_ascii_graphic() && !b"/@?#".contains(&byte));
        if has_port && is_host {
            hosts.push(host.to_owned());
        } else {
            faults.add("--cluster-lease", format_args!("'{host}' is no host:port"));
        }
    }
    if hosts.is_empty() {
        faults.add("--cluster-lease", "names no host");
    }
    hosts
}

/// Returns the TLS files for the etcd, or `None` if it is reached without TLS.
fn tls(settings: &Settings, is_tls: bool, faults: &mut Faults) -> Option<EtcdTls> {
    let pair = (settings.cluster_lease_cert_file.clone(), settings.cluster_lease_key_file.clone());
    let ca_file = settings.cluster_lease_ca_file.clone();
    if !is_tls && (ca_file.is_some() || pair.0.is_some() || pair.1.is_some()) {
        faults.add("--cluster-lease", "is etcd://, but files for TLS are given: use etcds://");
    }
    let certificate = match pair {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        (Some(_), None) => {
            faults.add("--cluster-lease-cert-file", "needs --cluster-lease-key-file beside it");
            None
        }
        (None, Some(_)) => {
            faults.add("--cluster-lease-key-file", "needs --cluster-lease-cert-file beside it");
            None
        }
    };
    let tls = is_tls.then_some(EtcdTls { ca_file, certificate })?;
    check_tls_files(&tls, faults);
    Some(tls)
}

/// Returns the etcd user and password, if they are configured.
fn login(settings: &Settings, faults: &mut Faults) -> Option<EtcdLogin> {
    match (&settings.cluster_lease_user, &settings.cluster_lease_password_file) {
        (None, None) => None,
        (Some(user), Some(path)) => {
            let password = read_password("--cluster-lease-password-file", path, faults)?;
            Some(EtcdLogin { user: user.clone(), password })
        }
        (Some(_), None) => {
            faults.add("--cluster-lease-user", "needs --cluster-lease-password-file beside it");
            None
        }
        (None, Some(_)) => {
            faults.add("--cluster-lease-password-file", "needs --cluster-lease-user beside it");
            None
        }
    }
}

/// Reads the TLS files only to report errors. They are read again at startup.
fn check_tls_files(tls: &EtcdTls, faults: &mut Faults) {
    let files = ClientTlsFiles {
        authority: tls.ca_file.clone().map(Pem::File),
        certificate: tls.certificate.clone().map(Pem::files),
        verification: ServerVerification::Required,
        versions: TlsVersions::default(),
    };
    for fault in client_config(&files).err().unwrap_or_default() {
        let TlsSettingFault { key, what } = fault.into();
        faults.add(&format!("--cluster-lease-{}", key.replace('_', "-")), what);
    }
}
