//! Certificates by which the nodes of a cluster recognise each other.
//!
//! Nodes know each other only by address, for which no CA would sign a certificate. So each node
//! derives the same key pair from the cluster key, and presents its certificate when a client asks
//! for a reserved server name. Only nodes have the cluster key, so only nodes can present it.

use std::sync::Arc;

use aws_lc_rs::digest;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

use crate::tls::{ClientTls, crypto_provider};
use crate::wire::seal::Seal;

/// Server name by which a client asks for the node certificate.
const NODE_SERVER_NAME: &str = "node.highlander.internal";
/// Label of the keys derived from the cluster's keys. It is used for nothing else.
const KEY_LABEL: &[u8; 24] = b"certificates of nodes 1\0";
/// PKCS #8 of an Ed25519 key, up to the key itself (RFC 8410, section 7).
const PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// The certificate of this node, and the keys of other nodes.
#[derive(Debug)]
pub struct NodeCertificate {
    certified_key: Arc<CertifiedKey>,
    /// One public key for each of the cluster's keys.
    node_keys: Vec<SubjectPublicKeyInfoDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl NodeCertificate {
    /// Derives the certificate from the cluster's keys.
    pub fn new(seal: &Seal) -> Result<Arc<NodeCertificate>, String> {
        let provider = Arc::new(crypto_provider());
        let secrets = seal.derived_secrets(KEY_LABEL);
        let made = secrets.iter().map(|secret| make_certified_key(secret, &provider));
        let made = made.collect::<Result<Vec<_>, _>>()?;
        let known = made.iter().map(|certified| public_key(certified.end_entity_cert().ok()?));
        let known = known.collect::<Option<Vec<_>>>().ok_or("a certificate without a key")?;
        let first = made.into_iter().next().ok_or("a cluster without a key")?;
        Ok(Arc::new(NodeCertificate { certified_key: Arc::new(first), node_keys: known, provider }))
    }

    /// TLS for connections to other nodes.
    pub fn client(self: &Arc<NodeCertificate>) -> ClientTls {
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()
            .expect("AWS-LC has ciphers for both versions")
            .dangerous()
            .with_custom_certificate_verifier(self.clone())
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(
                self.certified_key.clone(),
            )));
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        ClientTls::new(config, ServerName::try_from(NODE_SERVER_NAME).expect("a name"))
    }

    /// Returns whether a certificate's public key is derived from one of this cluster's keys.
    pub(super) fn is_node(&self, certificate: &CertificateDer<'_>) -> bool {
        public_key(certificate).is_some_and(|key| self.node_keys.contains(&key))
    }
}

/// Derives an Ed25519 key from `secret`, and makes a self-signed node certificate for it.
fn make_certified_key(secret: &[u8], provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let seed = digest::digest(&digest::SHA256, secret);
    let key = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX, seed.as_ref()].concat());
    let pair = KeyPair::from_pkcs8_der_and_sign_algo(&key, &rcgen::PKCS_ED25519);
    let certificate = pair.and_then(|pair| {
        let mut params = CertificateParams::new(vec![NODE_SERVER_NAME.to_owned()])?;
        params.distinguished_name = DistinguishedName::new();
        params.self_signed(&pair)
    });
    let chain = vec![certificate.map_err(|error| error.to_string())?.der().clone()];
    CertifiedKey::from_der(chain, key.into(), provider).map_err(|error| error.to_string())
}

fn public_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    Some(ParsedCertificate::try_from(certificate).ok()?.subject_public_key_info())
}

impl ServerCertVerifier for NodeCertificate {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.is_node(certificate) {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let known = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, known)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let known = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, known)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Chooses the certificate of a listener: the node certificate for nodes, its own for everybody
/// else.
#[derive(Debug)]
pub struct ServerCertificates {
    pub own: SingleCertAndKey,
    pub node: Arc<NodeCertificate>,
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match hello.server_name() {
            Some(NODE_SERVER_NAME) => Some(self.node.certified_key.clone()),
            _ => self.own.resolve(hello),
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::server::WebPkiClientVerifier;
    use rustls::{RootCertStore, ServerConfig};

    use super::*;
    use crate::tls::fault::TlsFault;
    use crate::tls::session::TlsSession;
    use crate::tls::verify::TrustedClientVerifier;
    use crate::wire::seal::ClusterKeys;

    fn node_certificate(keys: &[u8], name: &str) -> Arc<NodeCertificate> {
        use base64::Engine as _;
        let key = |byte: &u8| base64::prelude::BASE64_STANDARD.encode([*byte; 32]) + "\n";
        let file: String = keys.iter().map(key).collect();
        NodeCertificate::new(&Seal::with_keys(&ClusterKeys::parse(&file).expect("good keys"), name))
            .expect("a certificate")
    }

    /// A listener that requires a certificate of an authority that has signed nobody.
    fn listener(node_certificate: &Arc<NodeCertificate>) -> Arc<ServerConfig> {
        let provider = node_certificate.provider.clone();
        let made = rcgen::generate_simple_self_signed(vec!["storage".into()]).expect("a name");
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let own = CertifiedKey::from_der(vec![made.cert.der().clone()], key.into(), &provider);
        let own = own.expect("they belong together").into();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).expect("a certificate");
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let clients = clients.build().expect("there is a root");
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("both versions")
            .with_client_cert_verifier(Arc::new(TrustedClientVerifier {
                authorities: clients,
                listed: Vec::new(),
                nodes: Some(node_certificate.clone()),
            }))
            .with_cert_resolver(Arc::new(ServerCertificates {
                own,
                node: node_certificate.clone(),
            }));
        Arc::new(config)
    }

    /// Returns the faults of a handshake, at the connecting node and at the listener.
    fn shake_hands(
        client: &ClientTls,
        listener_config: &Arc<ServerConfig>,
    ) -> [Option<TlsFault>; 2] {
        let mut ends =
            [client.session().expect("good"), TlsSession::accept(listener_config).expect("good")];
        for turn in 0..8 {
            let mut sent = Vec::new();
            ends[turn % 2].write_pending(&mut sent);
            ends[(turn + 1) % 2].open(&sent, &mut Vec::new());
        }
        assert!(ends.iter().all(|end| end.end().is_some() || !end.is_handshaking()));
        ends.map(|end| end.end().and_then(Result::err))
    }

    #[test]
    fn nodes_of_one_cluster_let_each_other_in_and_nobody_else() {
        let own = node_certificate(&[1], "a");
        let listener_config = listener(&own);
        assert_eq!(shake_hands(&own.client(), &listener_config), [None, None]);
        assert_eq!(
            shake_hands(&node_certificate(&[1], "a").client(), &listener_config),
            [None, None],
            "another process"
        );
        // While keys are being changed, a node accepts the next one already and the last one still.
        assert_eq!(
            shake_hands(&node_certificate(&[1, 2], "a").client(), &listener_config),
            [None, None]
        );
        let both = listener(&node_certificate(&[1, 2], "a"));
        assert_eq!(shake_hands(&node_certificate(&[2, 1], "a").client(), &both), [None, None]);
        for (other, why) in [
            (node_certificate(&[2], "a"), "another key"),
            (node_certificate(&[1], "b"), "another name"),
        ] {
            let [client, _] = shake_hands(&other.client(), &listener_config);
            assert_eq!(client, Some(TlsFault::UnknownIssuer), "{why}: it is not believed");
            // A client that accepts every server is still refused.
            let mut config = rustls::ClientConfig::builder_with_provider(own.provider.clone())
                .with_safe_default_protocol_versions()
                .expect("both versions")
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(crate::tls::verify::InsecureVerifier(
                    own.provider.clone(),
                )))
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(
                    other.certified_key.clone(),
                )));
            config.alpn_protocols = Vec::new();
            let trusting_client =
                ClientTls::new(config, ServerName::try_from(NODE_SERVER_NAME).expect("a name"));
            let [_, listener_config] = shake_hands(&trusting_client, &listener_config);
            assert!(listener_config.is_some(), "{why}: it is not let in");
        }
    }
}
