//! The way of a query to its server: headers, credentials, TLS and a proxy.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::config::TlsSettingFault;
use crate::config::endpoint::EndpointSetting;
use crate::credentials::io::read_secret;
use crate::credentials::io::renewer::CredentialRenewer;
use crate::http_client::{Connection, Response, basic_auth, request_head, tls_to};
use crate::runtime::clock::{Clock, unix_now};
use crate::tls::ClientTls;
use crate::wire::http::forward_proxy::ProxyRules;
use crate::wire::http::url::{Scheme, Url};

/// An issuer's first answer takes less, or fails by its own timeouts.
const FIRST_CREDENTIAL_MAX: Duration = Duration::from_secs(60);

pub type Headers = Vec<(String, String)>;

/// Its headers may be secrets, so it has no `Debug`.
#[derive(Default)]
pub struct Access {
    pub headers: Headers,
    tls: Option<ClientTls>,
    proxies: ProxyRules,
    credentials: Option<(CredentialRenewer, Clock)>,
}

/// Returns the header for a user and a password, or for a token alone.
pub fn authorization(
    user: Option<&str>,
    file: Option<&str>,
) -> Result<Option<(String, String)>, String> {
    let secret = file.map(Path::new).map(read_secret).transpose()?;
    let value = match user {
        Some(user) => Some(basic_auth(user, &secret.unwrap_or_default())),
        None => secret.map(|token| format!("Bearer {token}")),
    };
    Ok(value.map(|value| ("Authorization".to_owned(), value)))
}

impl Access {
    pub fn new(url: &Url, headers: Headers, ca_file: Option<&str>) -> Result<Access, String> {
        let tls = || tls_to(&format!("{}:{}", url.host, url.port), ca_file.map(Into::into), None);
        let tls = (url.scheme == Scheme::Https)
            .then(tls)
            .transpose()
            .map_err(|error| error.to_string())?;
        Ok(Access { headers, tls, ..Access::default() })
    }

    /// Adds an endpoint's credentials and headers, and takes its TLS settings and its proxy.
    pub fn with_endpoint(
        mut self,
        url: &Url,
        setting: &EndpointSetting,
        credentials: Option<(CredentialRenewer, Clock)>,
    ) -> Result<Access, String> {
        let authorization = setting.authorization.iter().map(|it| ("Authorization", it));
        for (name, value) in authorization.chain(setting.headers.iter().map(|it| (&*it.0, &it.1))) {
            if self.headers.iter().all(|it| !it.0.eq_ignore_ascii_case(name)) {
                self.headers.push((name.to_owned(), value.value().0));
            }
        }
        if let Some(mut tls) =
            setting.tls.clone().filter(|it| self.tls.is_some() && *it != Default::default())
        {
            tls.server_name.take_if(|_| url.host != setting.host);
            let fault = |faults: Vec<_>| {
                faults.into_iter().map(|it: TlsSettingFault| it.what).collect::<Vec<_>>().join("; ")
            };
            self.tls = Some(tls.client(&url.host).map_err(fault)?);
        }
        Ok(Access { proxies: setting.proxies.clone(), credentials, ..self })
    }

    /// Returns a new connection to the server, and the head for one request on it.
    pub fn open(
        &self,
        url: &Url,
        line: (&str, &str),
        more: &[(&str, &str)],
        body: &[u8],
        timeout: Duration,
    ) -> io::Result<(Connection, Vec<u8>)> {
        let headers = self.headers.iter().map(|(name, value)| (&**name, &**value));
        let headers = Vec::from_iter(headers.chain(more.iter().copied()));
        let mut head = request_head(line, &url.authority, &headers, body.len())?;
        if let Some((renewer, clock)) = &self.credentials {
            let began = Instant::now();
            while renewer.is_starting() && began.elapsed() < FIRST_CREDENTIAL_MAX {
                std::thread::sleep(Duration::from_millis(20));
            }
            let lack =
                || renewer.last_error(clock.now()).unwrap_or_else(|| "has no credentials".into());
            let lease = renewer
                .lease(clock.now())
                .ok_or_else(|| io::Error::other(format!("the endpoint {}", lack())))?;
            head = lease.credential.head_for(&head, body, unix_now());
        }
        let proxy = self.proxies.of(url.scheme, &url.host, url.port);
        let (host, port) = proxy.map_or((&url.host, url.port), |it| (&it.host, it.port));
        let connection = Connection::open(&format!("{host}:{port}"), timeout)?;
        let (connection, head) = connection.through(proxy, url, head, Instant::now() + timeout)?;
        Ok((connection.with_tls(self.tls.as_ref())?, head))
    }

    /// AWS quotes the session token when it rejects a signature.
    pub fn redact_in(&self, response: &mut Response) {
        let lease =
            self.credentials.as_ref().and_then(|(renewer, clock)| renewer.lease(clock.now()));
        if let Some(lease) = lease.filter(|_| response.status >= 400) {
            lease.credential.redact_in(&mut response.body);
        }
    }
}
