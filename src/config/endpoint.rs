//! Settings of one endpoint.

use super::issuer::IssuerSetting;
use super::queue::{Delivery, OutOfOrder};
use super::tls::TlsSetting;
use super::values::Parsed;
use crate::base::time::Millis;
use crate::base::word::split_list;
use crate::config::faults::Faults;
use crate::credentials::secret_source::HeaderSource;
use crate::relabel::rule::Rule;
use crate::wire::http::credentials::is_credential;
use crate::wire::http::forward_proxy::ProxyRules;
use crate::wire::http::loan::{LoanRules, is_secret_parameter};
use crate::wire::http::rewrite::{AddedHeaders, EndpointPath, Route, TargetMapping};
use crate::wire::http::storage_path::is_named_as_write;
use crate::wire::http::url::{Scheme, Url, UrlFault, redacted};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointSetting {
    /// Unique name, for logs and metrics.
    pub name: String,
    /// URL without its secrets, for logs.
    pub url: String,
    /// This is the dummy endpoint of `--remote none`, a trial run that stores nothing.
    pub is_trial: bool,
    /// Without the port.
    pub host: String,
    pub port: u16,
    /// Host and port as they go into `Host`.
    pub authority: String,
    /// How the URL's path and query combine with those of a request.
    pub mount: TargetMapping,
    pub authorization: Option<HeaderSource>,
    /// The issuer of credentials that take the place of `authorization`.
    pub issuer: Option<IssuerSetting>,
    /// Paths other than write paths whose requests get the credentials, `lend_credentials_to`.
    pub lent_paths: Vec<String>,
    pub proxies: ProxyRules,
    /// Further headers, which replace the source's own.
    pub headers: Vec<(String, HeaderSource)>,
    /// `Some` if and only if the URL is https.
    pub tls: Option<TlsSetting>,
    /// TLS after a redirect to https, if the URL itself is not https.
    pub redirect_tls: TlsSetting,
    pub follow_redirects: bool,
    pub relabel_rules: Vec<Rule>,
    /// A source gets 503 for this endpoint's 429, while its samples are fresh.
    pub retries_rate_limits: bool,
    /// Timeout that applies separately to connecting, sending a request and awaiting the response.
    pub remote_timeout: Millis,
    /// Whether requests are sent directly or through a queue on disk.
    pub delivery: Delivery,
    /// The entry has no `delivery` key, so a queue takes its requests while it alone is down.
    pub queues_in_outage: bool,
    /// Whether the storage accepts samples that are older than a series' newest.
    pub out_of_order: OutOfOrder,
}

impl EndpointSetting {
    /// Returns whether the endpoint has a password or a token that no issuer renews.
    pub fn has_password(&self) -> bool {
        self.authorization.is_some() || self.headers.iter().any(|it| is_credential(&it.0))
    }

    /// Returns whether Highlander logs in to the storage in any way.
    pub fn has_login(&self) -> bool {
        self.has_password()
            || self.issuer.is_some()
            || self.has_client_certificate()
            || self.mount.query.split(|it| *it == b'&').any(is_secret_parameter)
    }

    fn has_client_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|it| it.pems()[1].is_some())
    }

    /// Makes an endpoint with default settings.
    pub fn at(text: &str, url: Url, place: EndpointPath) -> EndpointSetting {
        EndpointSetting {
            name: url.authority.clone(),
            url: redacted(text),
            tls: (url.scheme == Scheme::Https).then(TlsSetting::default),
            host: url.host,
            port: url.port,
            authority: url.authority,
            mount: TargetMapping { path: place, query: url.query.into_bytes() },
            ..EndpointSetting::placeholder()
        }
    }

    /// Parses `--remote` into an endpoint with default settings.
    pub fn of_remote(text: &str) -> Parsed<EndpointSetting> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("none") {
            return Ok(EndpointSetting::trial());
        }
        let url = Url::parse(text).map_err(|why| match why {
            UrlFault::Credentials => {
                format!("'{}' {why}: use --remote-user and --remote-password-file", redacted(text))
            }
            _ => format!("'{}' {why}", redacted(text)),
        })?;
        let path = url.path.trim_end_matches('/');
        // A whole write path is copied from a `remote_write` entry, and gets no sender's path.
        let path = match is_named_as_write(path) {
            true => EndpointPath::Fixed(path.into()),
            false => EndpointPath::Prefix(path.into()),
        };
        Ok(EndpointSetting::at(text, url, path))
    }

    /// Makes the endpoint of a trial run (`--remote none`). Its address is never used or resolved.
    fn trial() -> EndpointSetting {
        let (name, url, host) =
            ("none".into(), "none (a trial: nothing is stored)".into(), "0.0.0.0".into());
        EndpointSetting {
            name,
            url,
            is_trial: true,
            host,
            authority: "none".into(),
            ..EndpointSetting::placeholder()
        }
    }

    /// Returns a placeholder for an endpoint whose configuration is invalid.
    pub fn placeholder() -> EndpointSetting {
        EndpointSetting {
            name: String::new(),
            url: String::new(),
            is_trial: false,
            host: String::new(),
            port: 0,
            authority: String::new(),
            mount: TargetMapping::default(),
            authorization: None,
            issuer: None,
            lent_paths: Vec::new(),
            proxies: ProxyRules::default(),
            headers: Vec::new(),
            tls: None,
            redirect_tls: TlsSetting::default(),
            follow_redirects: true,
            relabel_rules: Vec::new(),
            retries_rate_limits: true,
            remote_timeout: TIMEOUT,
            delivery: Delivery::Direct,
            queues_in_outage: true,
            out_of_order: OutOfOrder::Refused,
        }
    }

    /// Returns `None` if there is nothing to lend, or senders can't choose the path.
    pub fn loan_rules(&self) -> Option<LoanRules> {
        let EndpointPath::Prefix(prefix) = &self.mount.path else { return None };
        let has_credentials = self.has_login() || !self.headers.is_empty();
        has_credentials.then(|| LoanRules {
            prefix: prefix.clone(),
            further_paths: self.lent_paths.clone(),
            has_client_certificate: self.has_client_certificate(),
        })
    }

    /// Returns all values of each header that has a value in a file.
    pub fn headers_with_files(&self) -> Vec<(String, HeaderSource)> {
        let authorization = self.authorization.clone().map(|it| ("Authorization".to_owned(), it));
        let all = Vec::from_iter(authorization.iter().chain(&self.headers));
        let has_file =
            |name: &str| all.iter().any(|it| it.0 == name && it.1.files().next().is_some());
        all.iter().filter(|it| has_file(&it.0)).map(|it| (*it).clone()).collect()
    }

    /// Returns how requests are rewritten for this endpoint.
    pub fn route(&self, instance: &str) -> Route {
        let headers = Vec::from_iter(self.headers.iter().map(|(name, it)| (name, it.value())));
        Route {
            target: self.mount.clone(),
            host: self.authority.clone().into_bytes(),
            instance: instance.as_bytes().to_vec(),
            authorization: self.authorization.as_ref().map(|it| it.value().0.into_bytes()),
            added: AddedHeaders::new(
                headers.iter().map(|(name, value)| (name.as_str(), value.0.as_str())),
            ),
        }
    }
}

/// Default of `remote_timeout`, as in Prometheus.
pub const TIMEOUT: Millis = Millis(30_000);

/// Checks the paths of `lend_credentials_to` or `--allow-paths`, which stand at this flag or key.
pub fn listed_paths(flag: &str, texts: &[String], faults: &mut Faults) -> Vec<String> {
    let paths = Vec::from_iter(texts.iter().flat_map(|it| split_list(it)).map(str::to_owned));
    for path in &paths {
        if !path.starts_with('/') || path.trim_end_matches('*').contains(['*', '?', '%']) {
            faults.add(
                flag,
                format_args!(
                    "'{}' is no path such as /api/v1/query or /api/v1/label/*",
                    redacted(path)
                ),
            );
        }
    }
    paths
}
