//! Makes endpoints from the configuration, and keeps what has to survive a reload: the numbers of
//! endpoints, and the routes under which kept requests were written.

use std::sync::Arc;

use super::start_error::StartError;
use crate::base::limits::ENDPOINTS_EVER_MAX;
use crate::config::Config;
use crate::config::endpoint::EndpointSetting as Setting;
use crate::config::issuer::IssuerSetting;
use crate::config::queue::Delivery;
use crate::config::tls::TlsSetting;
use crate::credentials::io::renewer::CredentialRenewer;
use crate::credentials::io::watched::{Watched, read_again};
use crate::proxy::core::{CoreSettings, RelaySettings, RouteTable};
use crate::proxy::exposure::Exposure;
use crate::queue::io::handle::QueueHandle;
use crate::runtime::body_budget::LargeBodyBudget;
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::runtime::resolver::ResolvedAddresses;
use crate::tls::{ClientTls, TlsForHost};
use crate::upstream::conn::{ConfigVersion, EndpointId};
use crate::upstream::endpoint::{AnswerHistory, Endpoint, Endpoints, LastError, SecretFiles};
use crate::upstream::redirect_servers::Redirects;
use crate::upstream::relabelling::Relabelling;
use crate::wire::http::forward_proxy::WayOut;
use crate::wire::http::rewrite::Route;
use crate::wire::http::url::Scheme;

/// All endpoints since the start of the process.
#[derive(Clone, Default)]
pub struct EndpointRegistry {
    /// Indexed by [`EndpointId`].
    names_by_id: Vec<String>,
    /// The last [`ConfigVersion`] that was assigned. Each new or changed endpoint gets the next
    /// one.
    config_versions: u32,
    /// Routes of the first endpoint with direct delivery.
    routes: RouteTable,
    /// Present endpoints, in the order of the configuration.
    current: Vec<(Setting, Arc<Endpoint>)>,
}

/// Parts that all settings of one process share.
#[derive(Clone)]
pub struct SharedCoreSettings {
    /// Memory for large bodies.
    pub budget: LargeBodyBudget,
    /// The settings for relaying requests to other nodes. `None` outside a cluster.
    pub relaying: Option<Arc<RelaySettings>>,
}

impl EndpointRegistry {
    /// Returns the registry for a new configuration. Unchanged endpoints keep their connections,
    /// except with TLS, whose files may have changed.
    pub fn updated(
        &self,
        config: &Config,
        clock: Clock,
        log: &Log,
    ) -> Result<EndpointRegistry, StartError> {
        let mut next = EndpointRegistry { current: Vec::new(), ..self.clone() };
        for setting in &config.endpoints {
            let before = self.current.iter().find(|(_, it)| it.name == setting.name);
            let endpoint = match before {
                Some((was, endpoint)) if is_same(was, setting) => endpoint.clone(),
                before => Arc::new(next.make_endpoint(setting, config, before, (clock, log))?),
            };
            next.current.push((setting.clone(), endpoint));
        }
        let first = next.direct().next();
        let has_room = first.is_none_or(|it| self.routes.find(&it.route).is_some());
        match has_room || self.routes.has_free_slot() {
            true => Ok(next),
            false => Err(StartError::TooManyEndpoints(
                "the first endpoint has changed too often since the start".into(),
            )),
        }
    }

    /// Returns the endpoints in the order of the configuration.
    pub fn endpoints(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.current.iter().map(|(_, endpoint)| endpoint)
    }

    /// Returns the endpoints with their settings, in the order of the configuration.
    pub fn with_settings(&self) -> impl Iterator<Item = &(Setting, Arc<Endpoint>)> {
        self.current.iter()
    }

    /// Returns the settings for the cores. From now on, heads may be written under the route of the
    /// first endpoint with direct delivery.
    pub fn core_settings(
        &self,
        config: &Config,
        common: &SharedCoreSettings,
        queued: Vec<(EndpointId, QueueHandle)>,
    ) -> CoreSettings {
        let direct = Vec::from_iter(self.direct().map(|endpoint| endpoint.id));
        let (outage_queues, queued) = queued.into_iter().partition(|it| direct.contains(&it.0));
        let first = self.direct().next();
        CoreSettings {
            endpoints: Endpoints::new(self.endpoints().cloned().collect()),
            direct,
            queued,
            outage_queues,
            first: first.and_then(|it| Some((it.id, self.routes.add(&it.route)?))),
            routes: self.routes.clone(),
            common_route: Route::common(),
            identity_config: Arc::new(config.recognition.clone()),
            exposure: Exposure {
                allowed_paths: config.settings.allow_paths.clone(),
                is_reached_from_network: (config.settings.listen.iter())
                    .any(|it| !it.ip().to_canonical().is_loopback()),
            },
            merge: config.settings.merge,
            body_bytes_max: config.settings.max_body,
            decoded_bytes_max: config.settings.max_decoded,
            body_budget: common.budget.clone(),
            relay: common.relaying.clone(),
        }
    }

    /// Returns the endpoints that have no queue.
    fn direct(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        let direct = self.current.iter().filter(|(it, _)| it.delivery == Delivery::Direct);
        direct.map(|(_, endpoint)| endpoint)
    }

    fn make_endpoint(
        &mut self,
        setting: &Setting,
        config: &Config,
        before: Option<&(Setting, Arc<Endpoint>)>,
        (clock, log): (Clock, &Log),
    ) -> Result<Endpoint, StartError> {
        let tls = setting.tls.as_ref().map(|tls| tls.client(&setting.host)).transpose();
        // The error of `client` holds one fault at least.
        let tls = tls.map_err(|mut faults| StartError::Tls(faults.swap_remove(0)))?;
        let scheme = if tls.is_some() { Scheme::Https } else { Scheme::Http };
        let way_out = WayOut::to(scheme, &setting.host, setting.port, &setting.proxies);
        let (host, port) = way_out.first_host((&setting.host, setting.port));
        let addresses = match before {
            // Reuse the old endpoint's resolver.
            Some((was, it)) if it.way_out.first_host((&was.host, was.port)) == (host, port) => {
                Ok(it.addresses.clone())
            }
            _ => ResolvedAddresses::start("endpoint", host, port, log),
        };
        let start = |IssuerSetting { issuer, tls, proxies }| {
            CredentialRenewer::start((issuer, tls_for_host(tls), proxies), clock)
        };
        let credentials = match before {
            // Reuse the credentials, so that a reload works while the issuer is down.
            Some((was, it)) if was.issuer == setting.issuer => it.credentials.clone(),
            _ => setting.issuer.clone().map(start).transpose().map_err(StartError::Thread)?,
        };
        self.config_versions += 1;
        Ok(Endpoint {
            id: self.id_of(&setting.name)?,
            config_version: ConfigVersion(self.config_versions),
            name: setting.name.clone(),
            is_trial: setting.is_trial,
            retries_rate_limits: setting.retries_rate_limits,
            queues_in_outage: setting.queues_in_outage,
            route: Arc::new(setting.route(&config.settings.instance_id)),
            has_login: setting.has_login(),
            credentials,
            loan_rules: setting.loan_rules(),
            lent_paths: setting.lent_paths.clone(),
            tenant_headers: config.recognition.tenant_headers.clone(),
            relabelling: Relabelling::new(
                setting.relabel_rules.clone(),
                before.map(|(_, it)| &it.relabelling),
            ),
            way_out,
            addresses: addresses.map_err(StartError::Thread)?,
            secret_files: secret_files(setting, tls.clone(), (clock, log))
                .map_err(StartError::Thread)?,
            tls,
            remote_timeout: setting.remote_timeout,
            history: AnswerHistory::default(),
            redirects: redirects(setting),
            last_error: LastError::default(),
        })
    }

    /// Returns the ID for an endpoint's name, and assigns the next one if the name is new.
    fn id_of(&mut self, name: &str) -> Result<EndpointId, StartError> {
        if let Some(place) = self.names_by_id.iter().position(|known| known == name) {
            return Ok(EndpointId(place));
        }
        if self.names_by_id.len() >= ENDPOINTS_EVER_MAX {
            let what =
                format!("is the name of one too many since the start: of {ENDPOINTS_EVER_MAX}");
            return Err(StartError::TooManyEndpoints(format!(
                "endpoint '{name}' {what} the process can tell apart"
            )));
        }
        self.names_by_id.push(name.to_owned());
        Ok(EndpointId(self.names_by_id.len() - 1))
    }
}

/// Starts to watch the files of an endpoint's headers and of its TLS.
fn secret_files(
    setting: &Setting,
    client: Option<ClientTls>,
    context: (Clock, &Log),
) -> std::io::Result<SecretFiles> {
    let sources = setting.headers_with_files();
    let files = sources.iter().flat_map(|(_, it)| it.files()).collect();
    let first = sources.iter().map(|(name, it)| (name.clone(), it.value())).collect();
    let read = move || {
        sources.iter().cloned().map(|(name, it)| Ok((name, it.read(read_again)?))).collect()
    };
    let headers = Watched::start(&setting.name, (files, first), read, context)?;
    let Some((tls, first)) = setting.tls.clone().zip(client) else {
        return Ok(SecretFiles { headers, tls: None });
    };
    let files =
        [&tls.ca_file, &tls.cert_file, &tls.key_file].into_iter().flatten().cloned().collect();
    let (make, host) = (tls_for_host(tls), setting.host.clone());
    Ok(SecretFiles {
        headers,
        tls: Watched::start(&setting.name, (files, first), move || make(&host), context)?,
    })
}

fn redirects(setting: &Setting) -> Redirects {
    if !setting.follow_redirects {
        return Redirects::default();
    }
    let tls = setting.tls.clone().unwrap_or_else(|| setting.redirect_tls.clone());
    Redirects::followed(tls_for_host(tls), setting.proxies.clone())
}

/// Returns a function that builds the TLS client settings for any host name.
fn tls_for_host(tls: TlsSetting) -> TlsForHost {
    Arc::new(move |host| {
        tls.client(host).map_err(|faults| {
            let faults =
                faults.iter().map(|fault| format!("tls_config.{} {}", fault.key, fault.what));
            faults.collect::<Vec<_>>().join("; ")
        })
    })
}

/// Returns whether the existing endpoint can be reused. Never with TLS, whose files may have
/// changed.
fn is_same(was: &Setting, now: &Setting) -> bool {
    let sent = |it: &Setting| Setting { delivery: Delivery::Direct, ..it.clone() };
    now.tls.is_none() && sent(was) == sent(now) && was.route("") == now.route("")
}

/// Returns the most bytes by which rewriting for an endpoint can lengthen a request's head. If a
/// head outgrows this after a reload, it is written separately from the body.
pub fn headroom(settings: &CoreSettings) -> usize {
    let routes = settings.endpoints.all().iter().map(|endpoint| &*endpoint.route);
    let added = routes.chain([&settings.common_route]).map(Route::added_bytes_max).max();
    added.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::ROUTES_EVER_MAX;
    use crate::cli::Cli;
    use crate::runtime::log::{Format, Level};

    fn config(urls: &[(&str, &str)]) -> Config {
        let cli = Cli { instance_id: Some("i".into()), ..Cli::default() };
        let config = Config::from_cli(&cli).expect("it needs nothing");
        let endpoints = urls.iter().map(|(name, remote)| {
            let cli = Cli { remote: Some((*remote).to_owned()), ..Cli::default() };
            let one = Config::from_cli(&cli).expect("a good url").endpoints.swap_remove(0);
            Setting { name: (*name).to_owned(), ..one }
        });
        Config { endpoints: endpoints.collect(), ..config }
    }

    #[test]
    fn a_name_keeps_its_number_and_what_has_not_changed_its_connections() {
        let log = Log::start(Level::Error, Format::Text).expect("a thread");
        let of = |registry: &EndpointRegistry| -> Vec<(usize, u32)> {
            registry.endpoints().map(|it| (it.id.0, it.config_version.0)).collect()
        };
        let with = |registry: &EndpointRegistry, urls: &[(&str, &str)]| {
            registry.updated(&config(urls), Clock::start(), &log).expect("there is room")
        };
        let (one, two) = (("a", "http://127.0.0.1:1"), ("b", "http://127.0.0.1:2"));
        let start = with(&EndpointRegistry::default(), &[one, two]);
        assert_eq!(of(&start), [(0, 1), (1, 2)]);
        let moved = with(&start, &[("b", "http://127.0.0.1:3"), one]);
        assert_eq!(of(&moved), [(1, 3), (0, 1)]);
        let removed = with(&moved, &[one, ("c", "http://127.0.0.1:2")]);
        assert_eq!(of(&removed), [(0, 1), (2, 4)]);
        let back = with(&removed, &[one, two]);
        assert_eq!(
            of(&back),
            [(0, 1), (1, 5)],
            "the number of its name, and none of its connections"
        );
        let names: Vec<String> = (0..ENDPOINTS_EVER_MAX).map(|at| format!("n{at}")).collect();
        let mut registry = EndpointRegistry::default();
        for name in &names {
            registry = with(&registry, &[(name, "http://127.0.0.1:1")]);
        }
        assert!(
            registry
                .updated(&config(&[("one more", "http://127.0.0.1:1")]), Clock::start(), &log)
                .is_err()
        );
        assert_eq!(of(&with(&registry, &[(&names[7], "http://127.0.0.1:1")]))[0].0, 7);
    }

    #[test]
    fn a_route_has_one_number_and_there_is_an_end_of_them() {
        let routes = RouteTable::default();
        let of =
            |host: usize| Arc::new(Route { host: host.to_string().into(), ..Route::default() });
        assert_eq!(routes.find(&of(0)), None);
        for _ in 0..2 {
            assert_eq!(
                (0..3).map(|at| routes.add(&of(at)).map(|id| id.0)).collect::<Vec<_>>(),
                [Some(0), Some(1), Some(2)]
            );
        }
        assert!(routes.has_free_slot());
        for host in 3..ROUTES_EVER_MAX {
            routes.add(&of(host));
        }
        assert!(!routes.has_free_slot() && routes.add(&of(ROUTES_EVER_MAX)).is_none());
        assert_eq!(routes.add(&of(5)).map(|id| id.0), Some(5));
    }
}
