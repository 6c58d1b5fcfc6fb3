//! TLS towards an endpoint, as in Prometheus' `tls_config`.
//!
//! The files are read together with the configuration, so that their faults are reported with all
//! others. The start reads them again.

use std::path::PathBuf;

use super::faults::Faults;
use super::named_files::NamedFiles;
use super::section::{RefusedKey, Section};
use super::values::one_of;
use crate::base::secret::Secret;
use crate::tls::files::{
    ClientTlsFiles, Pem, ServerVerification, TlsFile, TlsFileFault, client_config,
    read_certificates, read_key,
};
use crate::tls::versions::TlsVersions;
use crate::tls::{ClientTls, server_name};

/// The TLS settings for connecting to a server, as in Prometheus' `tls_config`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSetting {
    /// Trusted certificates; those of the system unless given.
    pub ca_file: Option<PathBuf>,
    /// Client certificate with its chain.
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    /// The texts of `ca`, `cert` and `key`, each in place of its file.
    pub inline: [Option<Secret>; 3],
    /// Name in the endpoint's certificate; the host of the URL unless given.
    pub server_name: Option<String>,
    /// Accepts any certificate of the endpoint.
    pub insecure_skip_verify: bool,
    pub versions: TlsVersions,
}

/// An error in one key of a `tls_config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettingFault {
    /// Name of the field.
    pub key: &'static str,
    /// The error message, worded to follow the key in a sentence.
    pub what: String,
}

impl TlsSetting {
    /// Returns the CA, the client certificate and its key.
    pub fn pems(&self) -> [Option<Pem>; 3] {
        let files = [&self.ca_file, &self.cert_file, &self.key_file];
        std::array::from_fn(|at| {
            self.inline[at].clone().map(Pem::Inline).or(files[at].clone().map(Pem::File))
        })
    }

    /// Reads the files for an endpoint with this host. On failure, returns every fault.
    pub fn client(&self, host: &str) -> Result<ClientTls, Vec<TlsSettingFault>> {
        let mut faults = Vec::new();
        let mut add = |key, what| faults.push(TlsSettingFault { key, what });
        let name = server_name(self.server_name.as_deref().unwrap_or(host));
        match (&name, &self.server_name) {
            (Some(_), _) => {}
            (None, Some(name)) => {
                add("server_name", format!("'{name}' is neither a host name nor an address"))
            }
            (None, None) => {
                add("server_name", format!("is needed: no certificate can be issued for '{host}'"));
            }
        }
        // Check a certificate without a key, or the reverse, too, so that all errors are reported.
        let [authority, certificate, key] = self.pems();
        let lone = match (&certificate, &key) {
            (Some(file), None) => {
                add("cert_file", "needs a private key too".to_owned());
                read_certificates(TlsFile::Certificate, file).err()
            }
            (None, Some(file)) => {
                add("key_file", "has no certificate beside it".to_owned());
                read_key(file).err()
            }
            (Some(_), Some(_)) | (None, None) => None,
        };
        faults.extend(lone.map(Into::into));
        let files = ClientTlsFiles {
            authority,
            certificate: certificate.zip(key),
            verification: if self.insecure_skip_verify {
                ServerVerification::Skipped
            } else {
                ServerVerification::Required
            },
            versions: self.versions,
        };
        match (client_config(&files), name) {
            (Ok(config), Some(name)) if faults.is_empty() => {
                return Ok(ClientTls::new(config, name));
            }
            (Ok(_), _) => {}
            (Err(found), _) => faults.extend(found.into_iter().map(Into::into)),
        }
        for fault in &mut faults {
            let mut inline =
                INLINE_KEYS.iter().zip(&self.inline).filter(|(_, text)| text.is_some());
            fault.key = inline
                .find(|(key, _)| fault.key.strip_suffix("_file") == Some(key))
                .map_or(fault.key, |it| it.0);
        }
        Err(faults)
    }
}

impl From<TlsFileFault> for TlsSettingFault {
    fn from(TlsFileFault { file, problem: what }: TlsFileFault) -> TlsSettingFault {
        let key = match file {
            TlsFile::Authority => "ca_file",
            TlsFile::Certificate => "cert_file",
            TlsFile::Key => "key_file",
        };
        TlsSettingFault { key, what }
    }
}

const KEYS: &[&str] = &[
    "ca_file",
    "cert_file",
    "key_file",
    "server_name",
    "insecure_skip_verify",
    MIN_VERSION,
    MAX_VERSION,
];

const INLINE_KEYS: [&str; 3] = ["ca", "cert", "key"];

pub const MIN_VERSION: &str = "min_version";
pub const MAX_VERSION: &str = "max_version";

/// Prometheus' keys under `tls_config` that are not supported, with their error messages.
const REFUSED: &[RefusedKey] = &[
    ("ca_ref", "is not supported: use ca_file"),
    ("cert_ref", "is not supported: use cert_file"),
    ("key_ref", "is not supported: use key_file"),
];

/// Reads `min_version` and `max_version`, named as in Go.
pub fn versions(section: &Section<'_>, faults: &mut Faults) -> TlsVersions {
    let mut version = |key: &str, default: u8| {
        let known = [("TLS12", 12), ("TLS13", 13), ("TLS10", 10), ("TLS11", 11)];
        let version = section.value(key, one_of(&known), faults).unwrap_or(default);
        // A lower minimum only permits what we never do.
        if version < 12 && key == MAX_VERSION {
            section.fault(key, "is too old: only TLS12 and TLS13 are supported", faults);
        }
        version
    };
    match (version(MIN_VERSION, 12), version(MAX_VERSION, 13)) {
        (13, 12) => {
            section.fault(MAX_VERSION, "is older than min_version", faults);
            TlsVersions::default()
        }
        (13, _) => TlsVersions::Only13,
        (_, 12) => TlsVersions::Only12,
        _ => TlsVersions::Both,
    }
}

/// Returns whether a setting names a file or a host, which only TLS can use.
pub fn needs_tls(setting: &TlsSetting) -> bool {
    setting.pems().iter().any(Option::is_some) || setting.server_name.is_some()
}

/// Reads a `tls_config`, but not the files that it names.
pub fn tls(section: &Section<'_>, named: &NamedFiles, faults: &mut Faults) -> TlsSetting {
    section.reject_unknown_keys(&[KEYS, &INLINE_KEYS].concat(), REFUSED, faults);
    for key in
        INLINE_KEYS.iter().filter(|key| section.has(key) && section.has(&format!("{key}_file")))
    {
        section.fault(key, format_args!("excludes {key}_file: give one of them"), faults);
    }
    let mut file = |key: &str| {
        section.text(key, faults).map(|text| named.path(&text, &section.path(key), faults))
    };
    let (ca_file, cert_file, key_file) = (file("ca_file"), file("cert_file"), file("key_file"));
    TlsSetting {
        ca_file,
        cert_file,
        key_file,
        inline: INLINE_KEYS.map(|key| section.optional(key, faults).map(Secret)),
        server_name: section.text("server_name", faults),
        insecure_skip_verify: section.is_true("insecure_skip_verify", faults),
        versions: versions(section, faults),
    }
}
