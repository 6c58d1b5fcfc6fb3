//! TLS in both directions, and the configuration that all connections to one endpoint share.
//!
//! rustls is driven directly by [`session`], with bytes in and bytes out, and no socket. The
//! process has one client configuration per endpoint, and with it one store of tickets: a core can
//! resume the session that another core began.

pub mod fault;
pub mod files;
pub mod node_certificate;
pub mod server;
pub mod session;
pub mod verify;
pub mod versions;

use std::fmt;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;

use crate::tls::fault::TlsFault;
use crate::tls::session::TlsSession;

/// Builds the TLS client of one `tls_config` for a host. Reads files, so it may block.
pub type TlsForHost = Arc<dyn Fn(&str) -> Result<ClientTls, String> + Send + Sync>;

/// TLS to one server. Cheap to clone.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").field("name", &self.name).finish_non_exhaustive()
    }
}

impl ClientTls {
    pub fn new(config: ClientConfig, name: ServerName<'static>) -> ClientTls {
        ClientTls { config: Arc::new(config), name }
    }

    /// Starts TLS for a thread that may block.
    pub fn blocking(&self) -> Result<rustls::ClientConnection, rustls::Error> {
        rustls::ClientConnection::new(self.config.clone(), self.name.clone())
    }

    /// Starts the TLS session of a new connection.
    pub fn session(&self) -> Result<TlsSession, TlsFault> {
        TlsSession::start(&self.config, &self.name)
    }
}

/// Returns the cryptography of all TLS connections.
pub fn crypto_provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

/// Parses the name that a certificate must be made out to: a DNS name, or an address with or
/// without brackets.
pub fn server_name(host: &str) -> Option<ServerName<'static>> {
    let bare = host.strip_circumfix('[', ']').unwrap_or(host);
    ServerName::try_from(bare.to_owned()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_are_what_a_certificate_may_be_made_out_to() {
        for host in ["storage", "a.example.org", "127.0.0.1", "::1", "[::1]"] {
            assert!(server_name(host).is_some(), "{host}");
        }
        assert!(matches!(server_name("[::1]"), Some(ServerName::IpAddress(_))));
        for host in ["", "a b", "[a", "a/b", "ä"] {
            assert!(server_name(host).is_none(), "{host}");
        }
    }
}
