//! Certificates and keys, read from PEM files once per start or reload.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use crate::runtime::named_file;
use crate::tls::verify::{InsecureVerifier, TrustedVerifier};
use crate::tls::versions::TlsVersions;

/// Files for connections to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTlsFiles {
    /// Trusted certificates, by default those of the system.
    pub authority: Option<PathBuf>,
    /// Our certificate chain, and the file of its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    pub verification: ServerVerification,
    pub versions: TlsVersions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerVerification {
    /// The server needs a trusted certificate that is made out to its name.
    Required,
    /// Any certificate is accepted. Somebody on the way can read and change everything.
    Skipped,
}

/// What a PEM file holds: trusted CAs, our certificate chain, or our private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFile {
    Authority,
    Certificate,
    Key,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFileFault {
    pub file: TlsFile,
    pub problem: String,
}

impl TlsFileFault {
    pub fn new(file: TlsFile, path: &Path, what: &dyn fmt::Display) -> TlsFileFault {
        TlsFileFault { file, problem: format!("'{}': {what}", path.display()) }
    }
}

/// Reads all files, or returns everything that is wrong with them.
pub fn client_config(files: &ClientTlsFiles) -> Result<ClientConfig, Vec<TlsFileFault>> {
    let provider = Arc::new(ring::default_provider());
    let verifier = verifier(files, &provider);
    let own = match &files.certificate {
        Some((chain, key)) => read_certified_key(chain, key, &provider).map(Some),
        None => Ok(None),
    };
    let (verifier, own) = match (verifier, own) {
        (Ok(verifier), Ok(own)) => (verifier, own),
        (verifier, own) => {
            let faults = [verifier.err().map(|fault| vec![fault]), own.err()];
            return Err(faults.into_iter().flatten().flatten().collect());
        }
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(files.versions.supported())
        .expect("ring has ciphers for both versions")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(own)),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn verifier(
    files: &ClientTlsFiles,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, TlsFileFault> {
    let given = match &files.authority {
        Some(path) => Some((path, read_certificates(TlsFile::Authority, path)?)),
        None => None,
    };
    if files.verification == ServerVerification::Skipped {
        return Ok(Arc::new(InsecureVerifier(provider.clone())));
    }
    let mut roots = RootCertStore::empty();
    let given = match given {
        Some((path, given)) => {
            for certificate in &given {
                let bad = |error| TlsFileFault::new(TlsFile::Authority, path, &error);
                roots.add(certificate.clone()).map_err(bad)?;
            }
            given
        }
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            Vec::new()
        }
    };
    let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let none = |_| {
        let what = "is needed: the system has no certificates that it trusts".to_owned();
        TlsFileFault { file: TlsFile::Authority, problem: what }
    };
    Ok(Arc::new(TrustedVerifier { authorities: chains.build().map_err(none)?, listed: given }))
}

/// Reads a certificate chain and its key, and checks that they belong together.
pub fn read_certified_key(
    chain_path: &Path,
    key_path: &Path,
    provider: &CryptoProvider,
) -> Result<SingleCertAndKey, Vec<TlsFileFault>> {
    let chain = read_certificates(TlsFile::Certificate, chain_path);
    let (chain, key) = match (chain, read_key(key_path)) {
        (Ok(chain), Ok(key)) => (chain, key),
        (chain, key) => return Err([chain.err(), key.err()].into_iter().flatten().collect()),
    };
    let fault = match CertifiedKey::from_der(chain, key, provider) {
        Ok(both) => return Ok(both.into()),
        Err(rustls::Error::InconsistentKeys(_)) => {
            let what = "is not the key of the certificate";
            TlsFileFault::new(TlsFile::Key, key_path, &what)
        }
        Err(rustls::Error::InvalidCertificate(error)) => {
            TlsFileFault::new(TlsFile::Certificate, chain_path, &error)
        }
        Err(error) => TlsFileFault::new(TlsFile::Key, key_path, &error),
    };
    Err(vec![fault])
}

/// Reads all certificates of a file, at least one.
pub fn read_certificates(
    file: TlsFile,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsFileFault> {
    let bytes = named_file::read(path).map_err(|error| TlsFileFault::new(file, path, &error))?;
    match CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => {
            Err(TlsFileFault::new(file, path, &"holds no certificate"))
        }
        Ok(found) => Ok(found),
        Err(_) => Err(TlsFileFault::new(file, path, &NOT_PEM)),
    }
}

/// Reads the first key of a file.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsFileFault> {
    let fault = |what: &dyn fmt::Display| TlsFileFault::new(TlsFile::Key, path, what);
    let bytes = named_file::read(path).map_err(|error| fault(&error))?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| match error {
        pem::Error::NoItemsFound => fault(&"holds no key, or an encrypted one"),
        _ => fault(&NOT_PEM),
    })
}

/// Error message for a malformed file. It never quotes the file, which may hold a private key.
const NOT_PEM: &str = "is not PEM";
