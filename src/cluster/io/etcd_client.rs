//! Client for one of several etcds, with a login and TLS if configured.
//!
//! The member that responded last is tried first. The timeout for each is short enough that all of
//! three members can be tried before a lease expires. A login and a new lease get longer: they are
//! slow on a sound etcd too, and nothing else can be done without them.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::base::limits::{
    LEASE_ANSWER_BYTES_MAX, LEASE_GRANT_TIMEOUT, LEASE_LOGIN_TIMEOUT, LEASE_REQUEST_TIMEOUT,
};
use crate::base::time::Millis;
use crate::cluster::etcd_api::{EtcdError, EtcdResponse, GRANT_PATH, LOGIN_PATH, login_request};
use crate::credentials::io::watched::read_again;
use crate::credentials::secret_source::SecretSource;
use crate::http_client::{Connection, request_head, tls_to};
use crate::runtime::clock::Clock;
use crate::tls::ClientTls;
use crate::wire::http::head::Persistence;

/// A firewall may have dropped a connection that was idle for longer, without telling either end.
const IDLE_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdConfig {
    /// `host:port` of each etcd, at least one, in the order in which they are tried.
    pub hosts: Vec<String>,
    /// Without TLS everything is readable on the way, the password too.
    pub tls: Option<EtcdTls>,
    pub login: Option<EtcdLogin>,
}

/// PEM files for TLS, read again for each connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdTls {
    /// Trusted certificates; those of the system if absent.
    pub ca_file: Option<PathBuf>,
    /// Client certificate with its chain, and the file of its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EtcdLogin {
    pub user: String,
    /// Read again for each login.
    pub password: SecretSource,
}

/// The result of logging in to etcd.
enum EtcdSession {
    Token(String),
    /// etcd asks for no login. Its own clients go on without one, too.
    Open,
}

/// One etcd member's address, with a connection kept for reuse.
struct EtcdHost {
    address: String,
    tls: Option<ClientTls>,
    tls_files: Option<EtcdTls>,
    /// The last connection, and when it was used.
    idle: Option<(Connection, Instant)>,
}

pub struct EtcdClient {
    hosts: Vec<EtcdHost>,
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
        let host = |address: &String| {
            let tls = config.tls.clone().map(|it| tls_to(address, it.ca_file, it.certificate));
            Ok(EtcdHost {
                address: address.clone(),
                tls: tls.transpose()?,
                tls_files: config.tls.clone(),
                idle: None,
            })
        };
        Ok(EtcdClient {
            hosts: config.hosts.iter().map(host).collect::<io::Result<_>>()?,
            last_answered: 0,
            login: config.login.clone(),
            session: None,
            clock,
        })
    }

    /// Posts `body` to each member in turn until one succeeds, or `go_on` returns false. Returns the
    /// response and the time just before the request was sent. A request that failed may still
    /// take effect, even later.
    pub fn ask(
        &mut self,
        path: &str,
        body: &[u8],
        go_on: &dyn Fn() -> bool,
    ) -> Result<(Millis, EtcdResponse), EtcdError> {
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
                Err(EtcdError::LeaseGone) => return Err(EtcdError::LeaseGone),
                Err(error) => reasons.push(format!("{}: {error}", self.hosts[host].address)),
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
    ) -> Result<(Millis, EtcdResponse), EtcdError> {
        let had_session = self.session.is_some();
        self.log_in(host)?;
        let sent = self.clock.now();
        match self.hosts[host].post(path, body, self.session.as_ref()) {
            Err(EtcdError::LoginNeeded) if had_session => {}
            Err(EtcdError::LoginNeeded) => {
                self.session = None;
                return Err(EtcdError::LoginNeeded);
            }
            done => return Ok((sent, done?)),
        }
        self.session = None;
        self.log_in(host)?;
        let sent = self.clock.now();
        Ok((sent, self.hosts[host].post(path, body, self.session.as_ref())?))
    }

    /// Logs in if there is a user and no session.
    fn log_in(&mut self, host: usize) -> Result<(), EtcdError> {
        let (None, Some(login)) = (&self.session, &mut self.login) else { return Ok(()) };
        let mut ask = |password: &SecretSource| {
            self.hosts[host].post(LOGIN_PATH, &login_request(&login.user, password.text()), None)
        };
        // The file may be half written, so its content replaces the old password only once it works.
        let mut renewed = login.password.clone();
        let is_new = renewed.renew(read_again).is_ok() && renewed.value != login.password.value;
        let answer = match is_new.then(|| ask(&renewed)) {
            Some(Ok(answer)) => {
                login.password = renewed;
                Ok(answer)
            }
            Some(Err(_)) | None => ask(&login.password),
        };
        self.session = Some(match answer {
            Ok(answer) => EtcdSession::Token(answer.token()?.to_owned()),
            Err(EtcdError::AuthDisabled) => EtcdSession::Open,
            Err(error) => return Err(error),
        });
        Ok(())
    }
}

impl EtcdHost {
    fn post(
        &mut self,
        path: &str,
        body: &[u8],
        session: Option<&EtcdSession>,
    ) -> Result<EtcdResponse, EtcdError> {
        let timeout = Duration::from(match path {
            LOGIN_PATH => LEASE_LOGIN_TIMEOUT,
            GRANT_PATH => LEASE_GRANT_TIMEOUT,
            _ => LEASE_REQUEST_TIMEOUT,
        });
        let (deadline, mut headers) =
            (Instant::now() + timeout, vec![("Content-Type", "application/json")]);
        if let Some(EtcdSession::Token(token)) = session {
            headers.push(("Authorization", token));
        }
        let head = request_head(("POST", path), &self.address, &headers, body.len())?;
        let idle =
            self.idle.take().filter(|(it, used)| used.elapsed() < IDLE_MAX && it.is_reusable());
        let mut connection = match idle {
            Some((connection, _)) => connection,
            None => {
                let renewed = self
                    .tls_files
                    .clone()
                    .and_then(|it| tls_to(&self.address, it.ca_file, it.certificate).ok());
                // The old files stay in use while the new ones are incomplete.
                self.tls = renewed.or(self.tls.take());
                // A member that is down is passed over quickly, whatever the request.
                Connection::open(&self.address, LEASE_REQUEST_TIMEOUT.into())?
                    .with_tls(self.tls.as_ref())?
            }
        };
        let response =
            connection.send(&[&head, body].concat(), deadline, LEASE_ANSWER_BYTES_MAX)?;
        self.idle =
            (response.persistence == Persistence::KeepAlive).then(|| (connection, Instant::now()));
        EtcdResponse::read(response.status, &response.body)
    }
}

impl From<io::Error> for EtcdError {
    fn from(error: io::Error) -> EtcdError {
        EtcdError::Failed(error.to_string())
    }
}
