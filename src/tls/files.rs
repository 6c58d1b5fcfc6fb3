//! Certificates and keys, read from PEM.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

use crate::base::secret::Secret;
use crate::runtime::named_file;
use crate::tls::crypto_provider;
use crate::tls::verify::{InsecureVerifier, TrustedVerifier};
use crate::tls::versions::TlsVersions;

/// Files for connections to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTlsFiles {
    /// Trusted certificates, by default those of the system.
    pub authority: Option<Pem>,
    /// Our certificate chain, and its key.
    pub certificate: Option<(Pem, Pem)>,
    pub verification: ServerVerification,
    pub versions: TlsVersions,
}

/// The place of certificates or of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pem {
    File(PathBuf),
    /// The text stands in the configuration.
    Inline(Secret),
}

impl Pem {
    pub fn files((certificate, key): (PathBuf, PathBuf)) -> (Pem, Pem) {
        (Pem::File(certificate), Pem::File(key))
    }

    fn read(&self) -> std::io::Result<Vec<u8>> {
        match self {
            Pem::File(path) => named_file::read(path),
            Pem::Inline(text) => Ok(text.0.clone().into()),
        }
    }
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
    pub fn new(file: TlsFile, pem: &Pem, what: &dyn fmt::Display) -> TlsFileFault {
        let problem = match pem {
            Pem::File(file) => format!("'{}': {what}", file.display()),
            Pem::Inline(_) => what.to_string(),
        };
        TlsFileFault { file, problem }
    }
}

/// Reads all files, or returns everything that is wrong with them.
pub fn client_config(files: &ClientTlsFiles) -> Result<ClientConfig, Vec<TlsFileFault>> {
    let provider = Arc::new(crypto_provider());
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
        .expect("AWS-LC has ciphers for both versions")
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
        Some(pem) => Some((pem, read_certificates(TlsFile::Authority, pem)?)),
        None => None,
    };
    if files.verification == ServerVerification::Skipped {
        return Ok(Arc::new(InsecureVerifier(provider.clone())));
    }
    let mut roots = RootCertStore::empty();
    let given = match given {
        Some((pem, given)) => {
            for certificate in &given {
                let bad = |_| TlsFileFault::new(TlsFile::Authority, pem, &NOT_X509);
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
    chain_pem: &Pem,
    key_pem: &Pem,
    provider: &CryptoProvider,
) -> Result<SingleCertAndKey, Vec<TlsFileFault>> {
    let chain = read_certificates(TlsFile::Certificate, chain_pem);
    let (chain, key) = match (chain, read_key(key_pem)) {
        (Ok(chain), Ok(key)) => (chain, key),
        (chain, key) => return Err([chain.err(), key.err()].into_iter().flatten().collect()),
    };
    let of_key = |what: &str| vec![TlsFileFault::new(TlsFile::Key, key_pem, &what)];
    let key = provider.key_provider.load_private_key(key);
    let key = key.map_err(|_| {
        of_key("is no key of a supported kind: RSA of 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519")
    })?;
    let both = CertifiedKey::new(chain, key);
    let is_match = match both.keys_match() {
        // rustls reads only version 3, and `openssl x509 -req` has long made version 1.
        Err(rustls::Error::InvalidCertificate(_)) => {
            let public = Certificate::from_der(&both.cert[0])
                .and_then(|it| it.tbs_certificate().subject_public_key_info().to_der());
            let public = public
                .map_err(|_| vec![TlsFileFault::new(TlsFile::Certificate, chain_pem, &NOT_X509)])?;
            both.key.public_key().is_some_and(|it| *it == *public)
        }
        matched => matched.is_ok(),
    };
    if is_match { Ok(both.into()) } else { Err(of_key("is not the key of the certificate")) }
}

/// Reads all certificates of a file, at least one.
pub fn read_certificates(
    file: TlsFile,
    pem: &Pem,
) -> Result<Vec<CertificateDer<'static>>, TlsFileFault> {
    let bytes = pem.read().map_err(|error| TlsFileFault::new(file, pem, &error))?;
    match CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(TlsFileFault::new(file, pem, &"holds no certificate")),
        Ok(found) => Ok(found),
        Err(_) => Err(TlsFileFault::new(file, pem, &NOT_PEM)),
    }
}

/// Reads the first key of a file.
pub fn read_key(pem: &Pem) -> Result<PrivateKeyDer<'static>, TlsFileFault> {
    let fault = |what: &dyn fmt::Display| TlsFileFault::new(TlsFile::Key, pem, what);
    let bytes = pem.read().map_err(|error| fault(&error))?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| match error {
        pem::Error::NoItemsFound => fault(&"holds no key, or an encrypted one"),
        _ => fault(&NOT_PEM),
    })
}

/// Error message for a malformed file. It never quotes the file, which may hold a private key.
const NOT_PEM: &str = "is not PEM";
const NOT_X509: &str = "holds a damaged certificate";

#[cfg(test)]
mod tests {
    use super::*;

    use base64::Engine;
    use base64::prelude::BASE64_STANDARD;
    use x509_cert::der::Any;

    #[test]
    fn a_certificate_of_version_1_is_taken_with_its_own_key_only() {
        let [own, other] = [(); 2]
            .map(|()| rcgen::generate_simple_self_signed(["a".into()]).expect("a certificate"));
        // Version 1 lacks the first field and the extensions. Only the peer checks the signature.
        let mut parts = Vec::<Any>::from_der(own.cert.der()).expect("a sequence");
        let fields = parts[0].decode_as::<Vec<Any>>().expect("a sequence");
        parts[0] = Any::encode_from(&fields[1..7].to_vec()).expect("it is short");
        let text = BASE64_STANDARD.encode(parts.to_der().expect("it is short"));
        let certificate = Pem::Inline(Secret(format!(
            "-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"
        )));
        let [own, other] = [own, other].map(|it| {
            let key = Pem::Inline(Secret(it.signing_key.serialize_pem()));
            read_certified_key(&certificate, &key, &crypto_provider())
                .err()
                .map(|it| it[0].problem.clone())
        });
        assert_eq!((own, other.as_deref()), (None, Some("is not the key of the certificate")));
    }
}
