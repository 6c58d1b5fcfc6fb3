//! TLS between a load and a candidate: one version and one suite, whatever the candidate prefers.
//!
//! The cost of encryption depends mostly on the suite. If each candidate chose its own, a ratio
//! would compare ciphers. So the load offers only AES-128-GCM, the first choice of a Go client such
//! as Prometheus, and checks the suite after each handshake.

use std::fmt::Debug;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use highlander::tls::crypto_provider;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{
    CipherSuite, ClientConfig, ClientConnection, ProtocolVersion, RootCertStore, version,
};

use crate::fault::{During, Fault};

/// Prometheus and the proxies speak HTTP/1.1 inside TLS.
const HTTP: &[u8] = b"http/1.1";

/// A certificate for 127.0.0.1 that is its own authority, and its key (EC P-256), as PEM.
pub struct Certificate {
    certificate: String,
    key: String,
}

/// Paths of a written certificate.
pub struct Files {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Certificate and key in one file, as HAProxy takes them.
    pub both: PathBuf,
}

impl Certificate {
    pub fn make() -> Result<Self, Fault> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).during("a key")?;
        let params = rcgen::CertificateParams::new(vec![String::from("127.0.0.1")]);
        let made = params.and_then(|params| params.self_signed(&key)).during("a certificate")?;
        Ok(Self { certificate: made.pem(), key: key.serialize_pem() })
    }

    /// Writes the files that [`Files::in_folder`] names.
    pub fn write(&self, folder: &Path) -> Result<Files, Fault> {
        let files = Files::in_folder(folder);
        let both = [self.certificate.as_str(), &self.key].concat();
        let texts = [
            (&files.certificate, &self.certificate),
            (&files.key, &self.key),
            (&files.both, &both),
        ];
        for (path, text) in texts {
            fs::write(path, text).during(path.display())?;
        }
        Ok(files)
    }
}

impl Files {
    /// Paths in this folder.
    pub fn in_folder(folder: &Path) -> Self {
        Self {
            certificate: folder.join("proxy.crt"),
            key: folder.join("proxy.key"),
            both: folder.join("proxy.pem"),
        }
    }
}

/// Client settings that trust only this certificate.
pub fn client(certificate: &Path) -> Result<Arc<ClientConfig>, Fault> {
    let shown = CertificateDer::from_pem_file(certificate).during(certificate.display())?;
    let mut roots = RootCertStore::empty();
    roots.add(shown).during(certificate.display())?;
    let suites = vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256];
    let provider = CryptoProvider { cipher_suites: suites, ..crypto_provider() };
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&version::TLS13])
        .during("the load's TLS")?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![HTTP.to_vec()];
    Ok(Arc::new(config))
}

/// A connection to this address, before its handshake.
pub fn begin(config: &Arc<ClientConfig>, address: SocketAddr) -> Result<ClientConnection, Fault> {
    let name = ServerName::from(address.ip());
    ClientConnection::new(Arc::clone(config), name).during("the load's TLS")
}

/// Checks after the handshake that version and suite are those of every measurement.
pub fn check(tls: &ClientConnection) -> Result<(), Fault> {
    let suite = tls.negotiated_cipher_suite().map(|suite| suite.suite());
    same("version", tls.protocol_version(), Some(ProtocolVersion::TLSv1_3))?;
    same("suite", suite, Some(CipherSuite::TLS13_AES_128_GCM_SHA256))?;
    same("protocol", tls.alpn_protocol(), Some(HTTP))
}

fn same<T: PartialEq + Debug>(what: &str, found: T, wanted: T) -> Result<(), Fault> {
    match found == wanted {
        true => Ok(()),
        false => Err(Fault(format!("TLS {what}: {found:?} instead of {wanted:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ServerConfig, ServerConnection, SupportedCipherSuite};

    use super::*;

    /// Shakes hands with a server that has these suites, the best first.
    fn shake(suites: &[SupportedCipherSuite], protocol: &[u8]) -> Result<(), Fault> {
        let folder = tempfile::tempdir()?;
        let files = Certificate::make()?.write(folder.path())?;
        let config = client(&files.certificate);
        let shown = CertificateDer::from_pem_file(&files.both).during("certificate")?;
        let key = PrivateKeyDer::from_pem_file(&files.both).during("key")?;

        let suites = suites.to_vec();
        let provider = CryptoProvider { cipher_suites: suites, ..crypto_provider() };
        let mut server = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .during("server")?
            .with_no_client_auth()
            .with_single_cert(vec![shown], key)
            .during("server")?;
        server.alpn_protocols = vec![protocol.to_vec()];
        let mut server = ServerConnection::new(Arc::new(server)).during("server")?;
        let mut client = begin(&config?, SocketAddr::from((Ipv4Addr::LOCALHOST, 443)))?;
        while client.is_handshaking() {
            let (mut asked, mut answered) = (Vec::new(), Vec::new());
            client.write_tls(&mut asked)?;
            server.read_tls(&mut asked.as_slice())?;
            server.process_new_packets().during("server")?;
            server.write_tls(&mut answered)?;
            client.read_tls(&mut answered.as_slice())?;
            client.process_new_packets().during("client")?;
        }
        check(&client)
    }

    #[test]
    fn a_candidate_without_the_suite_of_the_load_is_not_measured() {
        let (aes_256, aes_128) = (
            aws_lc_rs::cipher_suite::TLS13_AES_256_GCM_SHA384,
            aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256,
        );
        shake(&[aes_256, aes_128], HTTP).expect("the second is taken");
        let Fault(why) = shake(&[aes_256], HTTP).expect_err("there is none in common");
        assert!(why.contains("server: peer is incompatible"), "{why}");
        shake(&[aes_128], b"h2").expect_err("the load speaks no h2");
    }

    #[test]
    fn what_differs_is_named() {
        let Fault(why) = same("suite", Some(1), Some(2)).expect_err("they differ");
        assert_eq!(why, "TLS suite: Some(1) instead of Some(2)");
    }
}
