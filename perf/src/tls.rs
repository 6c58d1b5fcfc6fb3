//! One self-signed certificate for all servers of a run, and one user for all clients.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use monoio_rustls::{TlsAcceptor, TlsConnector};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::fault::{During, Fault};

/// The user's name, and the password too.
pub const USER: &str = "shapes";
pub const AUTHORIZATION: &str = "Basic c2hhcGVzOnNoYXBlcw==";
pub const PASSWORD_HASH: &str = "$2b$10$azWO1LXPLbxj7sfEmVLNK.2OsXOjAPDubpR26y8LQ500Y13jawyAC";

pub struct Tls {
    pub acceptor: TlsAcceptor,
    pub connector: TlsConnector,
    certificate_pem: String,
    key_pem: String,
}

impl Tls {
    pub fn generate() -> Result<Tls, Fault> {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).during("TLS")?;
        let (certificate, mut roots) = (made.cert.der(), RootCertStore::empty());
        roots.add(certificate.clone()).during("TLS")?;
        let provider = Arc::new(aws_lc_rs::default_provider());
        let client = ClientConfig::builder_with_provider(provider.clone());
        let client = client.with_safe_default_protocol_versions().during("TLS")?;
        let client = client.with_root_certificates(roots).with_no_client_auth();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let server = ServerConfig::builder_with_provider(provider);
        let server =
            server.with_safe_default_protocol_versions().during("TLS")?.with_no_client_auth();
        let server = server.with_single_cert(vec![certificate.clone()], key.into());
        Ok(Tls {
            acceptor: Arc::new(server.during("TLS")?).into(),
            connector: client.into(),
            certificate_pem: made.cert.pem(),
            key_pem: made.signing_key.serialize_pem(),
        })
    }

    /// Writes `cert.pem` and `key.pem`.
    pub fn save(&self, folder: &Path) -> Result<(), Fault> {
        fs::write(folder.join("cert.pem"), &self.certificate_pem)?;
        Ok(fs::write(folder.join("key.pem"), &self.key_pem)?)
    }
}
