//! Reads the access rules of the listeners, as the flags name them.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use super::start_error::StartError;
use crate::access::password_checker::PasswordChecker;
use crate::access::rules::{AccessRules, ListenerAccess, ReadRules};
use crate::config::{Config, web};
use crate::runtime::log::Log;
use crate::tls::ClientTls;
use crate::tls::node_certificate::NodeCertificate;

/// Loads the admin listener's users and TLS settings from `--admin-web-config`. Without it,
/// everybody has access.
pub fn admin_access(config: &Config, log: &Log) -> Result<ListenerAccess, StartError> {
    let read: ReadRules = match config.settings.admin_web_config.clone() {
        Some(path) => read_rules(path, None),
        None => Box::new(|| AccessRules::open_to_all().map_err(|error| vec![error.to_string()])),
    };
    let fault = |faults| StartError::Access("--admin-web-config", faults);
    ListenerAccess::new("admin listener", read, log).map_err(fault)
}

/// Access to the listeners of sources.
#[derive(Default)]
pub struct SourceAccess {
    /// Verifies the sources' logins. `None` if everybody may push.
    pub password_checker: Option<Arc<PasswordChecker>>,
    /// The thread that verifies passwords. It ends when the last reference to `password_checker` is
    /// dropped.
    pub password_thread: Option<JoinHandle<()>>,
    /// TLS towards other nodes, whose listeners have the same rules.
    pub nodes_tls: Option<ClientTls>,
}

/// Loads the data listeners' users and TLS settings from `--web-config`, and starts the password
/// thread.
pub fn source_access(config: &Config, log: &Log) -> Result<SourceAccess, StartError> {
    let Some(path) = config.settings.web_config.clone() else { return Ok(SourceAccess::default()) };
    let node_certificate = match &config.cluster {
        Some(cluster) => {
            let fault = |error| StartError::Cluster(cluster.bind, io::Error::other(error));
            Some(NodeCertificate::new(&cluster.seal()).map_err(fault)?)
        }
        None => None,
    };
    let read = read_rules(path, node_certificate.clone());
    let fault = |faults| StartError::Access("--web-config", faults);
    let access = ListenerAccess::new("listener of sources", read, log).map_err(fault)?;
    let nodes_tls = node_certificate.map(|node_certificate| node_certificate.client());
    let (password_checker, password_thread) =
        PasswordChecker::start(access).map_err(StartError::Thread)?;
    Ok(SourceAccess {
        password_checker: Some(password_checker),
        password_thread: Some(password_thread),
        nodes_tls,
    })
}

fn read_rules(path: PathBuf, node_certificate: Option<Arc<NodeCertificate>>) -> ReadRules {
    Box::new(move || web::rules(&path.display().to_string(), node_certificate.as_ref()))
}
