//! Client for one of several etcds, with a login and TLS if configured.
//!
//! The etcd that answered last is asked first: a lease needs no other balance. Each etcd may take
//! its time, but only so long that the last one is still asked before a lease has ended.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PemItem, PrivateKey, RootCerts, TlsConfig, parse_pem};

use crate::base::limits::{LEASE_ANSWER_BYTES_MAX, LEASE_REQUEST_MAX};
use crate::base::time::Millis;
use crate::cluster::etcd_api::{EtcdAnswer, EtcdAnswerError, LOGIN_PATH, login_request};
use crate::runtime::clock::Clock;
use crate::runtime::named_file;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdConfig {
    /// `host:port` of each etcd, at least one, in the order in which they are tried.
    pub hosts: Vec<String>,
    /// Without TLS everything is readable on the way, the password too.
    pub tls: Option<EtcdTls>,
    pub login: Option<EtcdLogin>,
}

/// PEM files for TLS, read once at the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdTls {
    /// Trusted certificates; those of the system if absent.
    pub ca_file: Option<PathBuf>,
    /// Client certificate with its chain, and the file of its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct EtcdLogin {
    pub user: String,
    /// Never shown, not even by `Debug`.
    pub password: String,
}

impl fmt::Debug for EtcdLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdLogin").field("user", &self.user).field("password", &"***").finish()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EtcdError {
    LeaseGone,
    /// No etcd did the request. Holds a reason for each.
    Failed(String),
}

impl fmt::Display for EtcdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EtcdError::LeaseGone => f.write_str("the lease is gone"),
            EtcdError::Failed(reasons) => f.write_str(reasons),
        }
    }
}

impl std::error::Error for EtcdError {}

impl From<EtcdAnswerError> for EtcdError {
    fn from(error: EtcdAnswerError) -> EtcdError {
        match error {
            EtcdAnswerError::LeaseGone => EtcdError::LeaseGone,
            other => EtcdError::Failed(other.to_string()),
        }
    }
}

enum EtcdSession {
    Token(String),
    /// etcd asks for no login. Its own clients go on without one, too.
    Open,
}

pub struct EtcdClient {
    agent: Agent,
    scheme: &'static str,
    hosts: Vec<String>,
    /// Index of the etcd that answered last.
    last_answered: usize,
    login: Option<EtcdLogin>,
    /// Result of the last login, `None` before it. Every member of etcd accepts it.
    session: Option<EtcdSession>,
    clock: Clock,
}

impl EtcdClient {
    /// Reads the files of `config`. The first connection is opened by the first request.
    pub fn new(config: &EtcdConfig, clock: Clock) -> io::Result<EtcdClient> {
        if config.hosts.is_empty() {
            return Err(io::Error::other("no etcd is named"));
        }
        let mut agent = Agent::config_builder()
            .timeout_global(Some(LEASE_REQUEST_MAX.into()))
            .http_status_as_error(false)
            .max_redirects(0)
            // Ignores proxies from the environment: they are meant for web pages.
            .proxy(None)
            .user_agent("highlander");
        if let Some(tls) = &config.tls {
            agent = agent.tls_config(tls_config(tls)?);
        }
        Ok(EtcdClient {
            agent: agent.build().new_agent(),
            scheme: if config.tls.is_some() { "https" } else { "http" },
            hosts: config.hosts.clone(),
            last_answered: 0,
            login: config.login.clone(),
            session: None,
            clock,
        })
    }

    /// Posts `body` to one etcd after the other, while `go_on` says so, until one does the request.
    /// Returns its answer and a moment before it was asked. After an error the request may have
    /// been done all the same, even later.
    pub fn ask(
        &mut self,
        path: &str,
        body: &[u8],
        go_on: &dyn Fn() -> bool,
    ) -> Result<(Millis, EtcdAnswer), EtcdError> {
        let mut reasons = Vec::new();
        for step in 0..self.hosts.len() {
            if !go_on() {
                break;
            }
            let host = (self.last_answered + step) % self.hosts.len();
            match self.ask_host(host, path, body) {
                Ok(answered) => {
                    self.last_answered = host;
                    return Ok(answered);
                }
                Err(HostError::Answer(EtcdAnswerError::LeaseGone)) => {
                    return Err(EtcdError::LeaseGone);
                }
                Err(error) => reasons.push(format!("{}: {error}", self.hosts[host])),
            }
        }
        Err(EtcdError::Failed(reasons.join("; ")))
    }

    /// Asks one etcd, with a new login if the old one has expired.
    fn ask_host(
        &mut self,
        host: usize,
        path: &str,
        body: &[u8],
    ) -> Result<(Millis, EtcdAnswer), HostError> {
        let had_session = self.session.is_some();
        self.log_in(host)?;
        let sent = self.clock.now();
        match self.post(host, path, body, self.token()) {
            Err(HostError::Answer(EtcdAnswerError::LoginNeeded)) if had_session => {}
            Err(HostError::Answer(EtcdAnswerError::LoginNeeded)) => {
                self.session = None;
                return Err(HostError::Answer(EtcdAnswerError::LoginNeeded));
            }
            done => return Ok((sent, done?)),
        }
        self.session = None;
        self.log_in(host)?;
        let sent = self.clock.now();
        Ok((sent, self.post(host, path, body, self.token())?))
    }

    fn token(&self) -> Option<&str> {
        match &self.session {
            Some(EtcdSession::Token(token)) => Some(token),
            Some(EtcdSession::Open) | None => None,
        }
    }

    /// Logs in if there is a user and no session.
    fn log_in(&mut self, host: usize) -> Result<(), HostError> {
        let (None, Some(login)) = (&self.session, &self.login) else { return Ok(()) };
        let request = login_request(&login.user, &login.password);
        self.session = Some(match self.post(host, LOGIN_PATH, &request, None) {
            Ok(answer) => EtcdSession::Token(answer.token()?.to_owned()),
            Err(HostError::Answer(EtcdAnswerError::LoginOff)) => EtcdSession::Open,
            Err(error) => return Err(error),
        });
        Ok(())
    }

    fn post(
        &self,
        host: usize,
        path: &str,
        body: &[u8],
        token: Option<&str>,
    ) -> Result<EtcdAnswer, HostError> {
        let url = format!("{}://{}{path}", self.scheme, self.hosts[host]);
        let mut request = self.agent.post(url).content_type("application/json");
        if let Some(token) = token {
            request = request.header("Authorization", token);
        }
        let mut answer = request.send(body)?;
        let status = answer.status().as_u16();
        let limit = LEASE_ANSWER_BYTES_MAX as u64;
        let body = answer.body_mut().with_config().limit(limit).read_to_vec()?;
        Ok(EtcdAnswer::read(status, &body)?)
    }
}

enum HostError {
    Transport(ureq::Error),
    Answer(EtcdAnswerError),
}

impl fmt::Display for HostError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HostError::Transport(error) => error.fmt(f),
            HostError::Answer(error) => error.fmt(f),
        }
    }
}

impl From<ureq::Error> for HostError {
    fn from(error: ureq::Error) -> HostError {
        HostError::Transport(error)
    }
}

impl From<EtcdAnswerError> for HostError {
    fn from(error: EtcdAnswerError) -> HostError {
        HostError::Answer(error)
    }
}

pub fn tls_config(tls: &EtcdTls) -> io::Result<TlsConfig> {
    let roots = match &tls.ca_file {
        Some(file) => certificates(file)?,
        None => system_certificates()?,
    };
    let ours = match &tls.certificate {
        Some((chain, key)) => {
            let key = PrivateKey::from_pem(&read(key)?).map_err(|error| file_error(key, &error))?;
            Some(ClientCert::new_with_certs(&certificates(chain)?, key))
        }
        None => None,
    };
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(roots)))
        .client_cert(ours)
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .build())
}

/// Reads all certificates of a file, at least one.
fn certificates(file: &Path) -> io::Result<Vec<Certificate<'static>>> {
    let mut found = Vec::new();
    for item in parse_pem(&read(file)?) {
        if let PemItem::Certificate(certificate) = item.map_err(|error| file_error(file, &error))? {
            found.push(certificate);
        }
    }
    if found.is_empty() {
        return Err(file_error(file, &"holds no certificate"));
    }
    Ok(found)
}

fn system_certificates() -> io::Result<Vec<Certificate<'static>>> {
    let found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        return Err(io::Error::other("the system has no certificates that it trusts"));
    }
    Ok(found.certs.iter().map(|found| Certificate::from_der(found).to_owned()).collect())
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    named_file::read(file).map_err(|error| file_error(file, &error))
}

fn file_error(file: &Path, what: &dyn fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {what}", file.display()))
}
