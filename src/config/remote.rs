//! The one endpoint that `--remote` and the flags beside it describe.

use super::authorization;
use super::endpoint::EndpointSetting;
use super::faults::Faults;
use super::settings::{Cli, Settings};
use super::tls::TlsSetting;

/// The flags that need TLS. `--remote-insecure-skip-verify` is harmless without it.
const TLS_FLAGS: [&str; 4] =
    ["--remote-ca-file", "--remote-cert-file", "--remote-key-file", "--remote-server-name"];

pub fn endpoint(cli: &Cli, settings: &Settings, faults: &mut Faults) -> EndpointSetting {
    let tls = match &settings.remote {
        Some(at) if at.tls.is_some() => Some(tls(settings, &at.host, faults)),
        Some(_) => {
            cli.reject(|flag| TLS_FLAGS.contains(&flag), "is for an https:// --remote", faults);
            None
        }
        // The URL is faulty, so it is unknown whether it is https.
        None => None,
    };
    EndpointSetting {
        authorization: authorization::from_flags(settings, faults),
        lent_paths: settings.remote_lend_credentials_to.clone(),
        tls,
        remote_timeout: settings.remote_timeout,
        ..settings.remote.clone().unwrap_or_else(EndpointSetting::placeholder)
    }
}

/// Collects the TLS settings, and reads their files to report the faults.
fn tls(settings: &Settings, host: &str, faults: &mut Faults) -> TlsSetting {
    let setting = TlsSetting {
        ca_file: settings.remote_ca_file.clone(),
        cert_file: settings.remote_cert_file.clone(),
        key_file: settings.remote_key_file.clone(),
        server_name: settings.remote_server_name.clone(),
        insecure_skip_verify: settings.remote_insecure_skip_verify,
        ..TlsSetting::default()
    };
    for fault in setting.client(host).err().unwrap_or_default() {
        faults.add(&format!("--remote-{}", fault.key.replace('_', "-")), fault.what);
    }
    if setting.insecure_skip_verify {
        faults.warn("--remote-insecure-skip-verify: the storage's certificate is not checked, so anybody on the network can pose as the storage");
    }
    setting
}
