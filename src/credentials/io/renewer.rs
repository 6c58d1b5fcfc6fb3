//! The thread that keeps one endpoint's credential fresh, and the handle by which requests read it.
//!
//! A credential is renewed at half of its life, so an issuer may be down for the other half.

use std::sync::Arc;
use std::thread;

use arc_swap::ArcSwapOption;
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::client::{IssuerClient, IssuerFault};
use super::{aws, azure, oauth2};
use crate::base::time::Millis;
use crate::credentials::credential::Credential;
use crate::credentials::denials::{Denial, DenialKey, Denials};
use crate::credentials::io::watched::read_again;
use crate::credentials::issued::Issued;
use crate::credentials::secret_source::SecretSource;
use crate::credentials::setting::{Aws, Issuer};
use crate::runtime::clock::Clock;
use crate::runtime::copy_on_write::CopyOnWrite;
use crate::tls::TlsForHost;
use crate::wire::http::forward_proxy::ProxyRules;

/// Shortest interval between two requests to an issuer.
const FETCH_INTERVAL_MIN: Millis = Millis(1_000);
/// Longest backoff after a failure. Sending resumes at most this long after the issuer recovers.
const PAUSE_MAX: Millis = Millis(8_000);
/// A credential is not used in the last fifth of its lifetime, because a request takes time. This
/// caps that margin.
const EXPIRY_MARGIN_MAX: Millis = Millis(10_000);
/// Even a credential that never expires is fetched this often, because its file may be replaced.
const RENEWED_AT_LEAST_EVERY: Millis = Millis(3_600_000);

/// Handle to an endpoint's current credential. The renewal thread ends with the last clone.
#[derive(Clone, Debug)]
pub struct CredentialRenewer {
    shared: Arc<Shared>,
    /// Asks the renewal thread to fetch a new credential early.
    renewals: Sender<()>,
}

/// The state that the renewal thread shares with the requests that use the credential.
#[derive(Debug, Default)]
struct Shared {
    current: ArcSwapOption<Lease>,
    /// The reason for which the last fetch has failed.
    fault: ArcSwapOption<String>,
    denials: CopyOnWrite<Denials>,
}

/// A credential with the time for which it is used; unrelated to a cluster's leases.
#[derive(Debug)]
pub struct Lease {
    pub credential: Credential,
    /// When the issuer was asked for this credential.
    asked: Millis,
    /// When the credential stops being used, shortly before it expires.
    used_until: Millis,
    is_usable_after_expiry: bool,
}

/// The state of the thread that fetches and renews one endpoint's credential.
struct Fetcher {
    issuer: Issuer,
    client: IssuerClient,
    secret_place: Option<oauth2::SecretPlace>,
    azure_token_url: Option<String>,
    shared: Arc<Shared>,
    clock: Clock,
}

impl CredentialRenewer {
    pub fn start(
        (issuer, tls, proxies): (Issuer, TlsForHost, ProxyRules),
        clock: Clock,
    ) -> std::io::Result<CredentialRenewer> {
        let (shared, (renewals, asked)) = (Arc::<Shared>::default(), bounded(1));
        let fetcher = Fetcher {
            issuer,
            client: IssuerClient { tls, proxies },
            secret_place: None,
            azure_token_url: None,
            shared: shared.clone(),
            clock,
        };
        thread::Builder::new().name("credentials".into()).spawn(move || fetcher.run(&asked))?;
        Ok(CredentialRenewer { shared, renewals })
    }

    /// Returns the current credential, unless there is none or it is too close to its expiry.
    pub fn lease(&self, now: Millis) -> Option<Arc<Lease>> {
        self.shared
            .current
            .load_full()
            .filter(|it| now < it.used_until || it.is_usable_after_expiry)
    }

    /// Returns whether the issuer has yet to answer for the first time.
    pub fn is_starting(&self) -> bool {
        self.shared.current.load().is_none() && self.shared.fault.load().is_none()
    }

    /// Returns the issuer's current error, worded to follow the endpoint's name in a sentence.
    pub fn last_error(&self, now: Millis) -> Option<String> {
        let lack = if self.lease(now).is_some() {
            "can't renew its credentials"
        } else {
            "has no credentials"
        };
        self.shared.fault.load().as_ref().map(|message| format!("{lack}: {message}"))
    }

    /// Handles a 401 or 403 for a tenant and path. Returns `true` if renewing the credential
    /// is not expected to help.
    pub fn is_denial_final(&self, place: DenialKey, used: &Lease, now: Millis) -> bool {
        if now >= used.used_until {
            return false;
        }
        let denial = self.shared.denials.update(|it| it.on_denied(place, used.asked, now));
        if denial == Denial::First {
            // A full channel means that the thread will renew anyway.
            let _ = self.renewals.try_send(());
        }
        denial == Denial::Final
    }

    /// Forgets an earlier denial, after the endpoint has accepted a request for that tenant and path.
    pub fn on_taken(&self, place: impl FnOnce() -> DenialKey) {
        let denials = self.shared.denials.load();
        let place = (!denials.is_empty()).then(place);
        if let Some(place) = place.filter(|it| denials.contains(*it)) {
            self.shared.denials.update(|it| it.on_taken(place));
        }
    }
}

impl Fetcher {
    fn run(mut self, renewals: &Receiver<()>) {
        let mut backoff = FETCH_INTERVAL_MIN;
        loop {
            let pause = match self.renew() {
                Some(pause) => {
                    backoff = FETCH_INTERVAL_MIN;
                    pause
                }
                None => {
                    let pause = backoff;
                    backoff = backoff.times(2).min(PAUSE_MAX);
                    pause
                }
            };
            thread::sleep(FETCH_INTERVAL_MIN.into());
            if renewals.recv_timeout(pause.since(FETCH_INTERVAL_MIN).into())
                == Err(RecvTimeoutError::Disconnected)
            {
                return;
            }
        }
    }

    /// Renews the credential. Returns the time until the next renewal, or `None` on failure.
    fn renew(&mut self) -> Option<Millis> {
        let asked = self.clock.now();
        let fetched = self.fetch().and_then(|it| match it.lifetime {
            Some(Millis(0)) if !it.is_usable_after_expiry => {
                Err("the issuer's credential has already expired: is the clock right?".into())
            }
            Some(_) | None => Ok(it),
        });
        let Issued { value: credential, lifetime, is_usable_after_expiry } = match fetched {
            Ok(issued) => issued,
            Err(IssuerFault { message, .. }) => {
                self.shared.fault.store(Some(Arc::new(message)));
                return None;
            }
        };
        let life = lifetime.unwrap_or(Millis(u64::MAX));
        let used_until = asked.after(life.since(Millis(life.0 / 5).min(EXPIRY_MARGIN_MAX)));
        self.shared.current.store(Some(Arc::new(Lease {
            credential,
            asked,
            used_until,
            is_usable_after_expiry,
        })));
        self.shared.fault.store(None);
        // Keys in files need no issuer, and are replaced without notice.
        let has_key_files = matches!(
            &self.issuer,
            Issuer::Aws(Aws {
                keys: Some((_, SecretSource { file: Some(_), .. })),
                role_arn: None,
                ..
            })
        );
        let pause = if life == Millis(0) || has_key_files { PAUSE_MAX } else { Millis(life.0 / 2) };
        Some(asked.after(pause.min(RENEWED_AT_LEAST_EVERY)).since(self.clock.now()))
    }

    fn fetch(&mut self) -> Result<Issued<Credential>, IssuerFault> {
        for secret in self.issuer.secrets() {
            // The old secret may still be good, and the issuer says so if it is not.
            let _ = secret.renew(read_again);
        }
        Ok(match &self.issuer {
            Issuer::Aws(setting) => aws::fetch(setting, &self.client)?.map(Credential::Aws),
            Issuer::Azure(setting) => {
                azure::fetch(setting, &self.client, &mut self.azure_token_url)?
                    .map(Credential::Token)
            }
            Issuer::OAuth2(setting) => {
                oauth2::fetch(setting, &self.client, &mut self.secret_place)?.map(Credential::Token)
            }
        })
    }
}
