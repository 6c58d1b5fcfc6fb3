//! TLS of listeners: their certificate, and the certificates that clients have to show.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::asn1::{PrintableStringRef, Utf8StringRef};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::tls::crypto_provider;
use crate::tls::files::{Pem, TlsFile, TlsFileFault, read_certificates, read_certified_key};
use crate::tls::node_certificate::{NodeCertificate, ServerCertificates};
use crate::tls::verify::TrustedClientVerifier;
use crate::tls::versions::TlsVersions;

/// Files of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerTlsFiles {
    /// Our certificate chain.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Authorities that sign client certificates.
    pub authority: Option<PathBuf>,
    pub client_auth: ClientAuth,
    pub versions: TlsVersions,
}

/// Client certificates that a listener asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    #[default]
    None,
    /// A client without a certificate is accepted, one with a bad certificate is not.
    IfGiven,
    Required,
}

/// TLS of a listener. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ServerTls {
    pub config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    client_auth: ClientAuth,
}

impl ServerTls {
    pub fn requires_certificate(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    /// Returns whether a connection that was accepted under the settings `before` may stay open:
    /// `client_auth` is unchanged, and the certificate is still valid. Under a different
    /// `client_auth`, the same client would be identified as another source when it reconnects.
    pub fn admits(&self, before: &ServerTls, certificates: &[CertificateDer<'static>]) -> bool {
        match (certificates, self.client_auth) {
            (_, client_auth) if client_auth != before.client_auth => false,
            (_, ClientAuth::None) | ([], ClientAuth::IfGiven) => true,
            ([], ClientAuth::Required) => false,
            ([own, others @ ..], _) => {
                self.verifier.verify_client_cert(own, others, UnixTime::now()).is_ok()
            }
        }
    }
}

/// Reads all files, or returns everything that is wrong with them. With `nodes`, nodes of the
/// cluster are accepted too.
pub fn server_tls(
    files: &ServerTlsFiles,
    nodes: Option<&Arc<NodeCertificate>>,
) -> Result<ServerTls, Vec<TlsFileFault>> {
    let provider = Arc::new(crypto_provider());
    let verifier = verifier(files, nodes, &provider);
    let (chain, key) = Pem::files((files.certificate.clone(), files.key.clone()));
    let own = read_certified_key(&chain, &key, &provider);
    let (verifier, own) = match (verifier, own) {
        (Ok(verifier), Ok(own)) => (verifier, own),
        (verifier, own) => {
            let mut faults: Vec<TlsFileFault> = verifier.err().into_iter().collect();
            faults.extend(own.err().into_iter().flatten());
            return Err(faults);
        }
    };
    let certificates: Arc<dyn ResolvesServerCert> = match nodes.cloned() {
        Some(nodes) => Arc::new(ServerCertificates { own, node: nodes }),
        None => Arc::new(own),
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(files.versions.supported())
        .expect("AWS-LC has ciphers for both versions")
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(ServerTls { config: Arc::new(config), verifier, client_auth: files.client_auth })
}

fn verifier(
    files: &ServerTlsFiles,
    nodes: Option<&Arc<NodeCertificate>>,
    provider: &Arc<rustls::crypto::CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsFileFault> {
    let Some(path) = files.authority.as_ref().filter(|_| files.client_auth != ClientAuth::None)
    else {
        return Ok(WebPkiClientVerifier::no_client_auth());
    };
    let path = &Pem::File(path.clone());
    let bad = |error: &dyn std::fmt::Display| TlsFileFault::new(TlsFile::Authority, path, error);
    let mut roots = RootCertStore::empty();
    let listed = read_certificates(TlsFile::Authority, path)?;
    for certificate in &listed {
        roots.add(certificate.clone()).map_err(|error| bad(&error))?;
    }
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
    let builder = match files.client_auth {
        ClientAuth::IfGiven => builder.allow_unauthenticated(),
        ClientAuth::None | ClientAuth::Required => builder,
    };
    let authorities = builder.build().map_err(|error| bad(&error))?;
    Ok(Arc::new(TrustedClientVerifier { authorities, listed, nodes: nodes.cloned() }))
}

/// Returns the common name of a certificate's subject, or else the first DNS name, mail address or
/// URI that it is made out to. `None` stands for a name that is missing, empty or not text.
pub fn name_of(certificate: &CertificateDer<'_>) -> Option<Rc<str>> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let tbs = certificate.tbs_certificate();
    let mut attributes = tbs.subject().iter().filter(|attribute| attribute.oid == COMMON_NAME);
    if let Some(attribute) = attributes.next() {
        let value = &attribute.value;
        let utf8 = value.decode_as::<Utf8StringRef<'_>>().map(|text| text.as_str().into());
        let text = || value.decode_as::<PrintableStringRef<'_>>().map(|text| text.as_str().into());
        let name: Option<Rc<str>> = utf8.or_else(|_| text()).ok();
        return name.filter(|name| !name.is_empty());
    }
    let (_, names) = tbs.get_extension::<SubjectAltName>().ok()??;
    names.0.iter().find_map(|name| match name {
        GeneralName::DnsName(name) => Some(name.as_str().into()),
        GeneralName::Rfc822Name(name) => Some(name.as_str().into()),
        GeneralName::UniformResourceIdentifier(name) => Some(name.as_str().into()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa,
        KeyPair,
    };

    use super::*;

    #[test]
    fn a_client_may_show_a_certificate_that_is_listed_itself_for_as_long_and_what_it_is_for() {
        let dir = tempfile::tempdir().expect("a new folder");
        let made = |purposes: &[ExtendedKeyUsagePurpose], until: i32| {
            let mut params = CertificateParams::new(vec!["a".into()]).expect("a good name");
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.extended_key_usages = purposes.to_vec();
            params.not_after = rcgen::date_time_ymd(until, 1, 1);
            params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate")
        };
        let (client, server) =
            (ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth);
        let cases = [
            (made(&[], 2900), true),
            (made(&[server.clone(), client], 2900), true),
            (made(&[server], 2900), false),
            (made(&[], 2001), false),
        ];
        let listed: String = cases.iter().map(|(certificate, _)| certificate.pem()).collect();
        std::fs::write(dir.path().join("ca.pem"), listed).expect("a new file");
        let files = ServerTlsFiles {
            certificate: PathBuf::new(),
            key: PathBuf::new(),
            authority: Some(dir.path().join("ca.pem")),
            client_auth: ClientAuth::Required,
            versions: TlsVersions::default(),
        };
        let verifier = verifier(&files, None, &Arc::new(crypto_provider())).expect("a verifier");
        let admits = |certificate: &rcgen::Certificate| {
            verifier.verify_client_cert(certificate.der(), &[], UnixTime::now()).is_ok()
        };
        for (place, (certificate, expected)) in cases.iter().enumerate() {
            assert_eq!(admits(certificate), *expected, "{place}");
        }
        assert!(!admits(&made(&[], 2900)), "of another authority");
    }

    fn made(names: &[&str], common: Option<DnValue>) -> CertificateDer<'static> {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("good names");
        params.distinguished_name = rcgen::DistinguishedName::new();
        common
            .into_iter()
            .for_each(|name| params.distinguished_name.push(DnType::CommonName, name));
        let key = KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("a certificate").der().clone()
    }

    #[test]
    fn a_certificate_has_the_name_of_its_subject_or_else_the_first_that_it_is_made_out_to() {
        let utf8 = |text: &str| Some(DnValue::Utf8String(text.into()));
        let printable = DnValue::PrintableString("prom 1".try_into().expect("letters"));
        for (names, common, expected) in [
            (&["a.example", "b.example"][..], utf8("prom-\u{e4}"), Some("prom-\u{e4}")),
            (&["a.example"], Some(printable), Some("prom 1")),
            (&["a.example", "b.example"], None, Some("a.example")),
            (&["127.0.0.1", "b.example"], None, Some("b.example")),
            (&["127.0.0.1"], None, None),
            (&[], None, None),
            (&["a.example"], utf8(""), None),
        ] {
            assert_eq!(name_of(&made(names, common)).as_deref(), expected, "{names:?}");
        }
        assert_eq!(name_of(&CertificateDer::from(vec![0x30, 0x80, 1])), None);
    }
}
