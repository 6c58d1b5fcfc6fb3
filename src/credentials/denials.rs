//! Distinguishes a credential that has expired early from one that lacks a permission.
//!
//! Both cause 401 or 403, after which Prometheus drops the request. So the first denial is turned
//! into a 503 and triggers a renewal. The source sees the denial only if the new credential is
//! denied too. Each tenant and path is tracked separately, so that a missing permission neither
//! hides an expired credential nor causes endless renewals.

use std::collections::BTreeMap;

use twox_hash::XxHash3_64;

use crate::base::time::Millis;
use crate::wire::http::tenant::TenantHeaders;

/// Limit on tracked tenant and path pairs. An evicted pair only gets one more 503.
const DENIAL_KEYS_MAX: usize = 4096;

/// Digest of the target and the tenant of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DenialKey(u64);

impl DenialKey {
    pub fn of(head: &[u8], tenants: &TenantHeaders) -> DenialKey {
        let text = String::from_utf8_lossy(head).to_ascii_lowercase();
        let names_tenant =
            |line: &&str| tenants.may_contain(line.split(':').next().unwrap_or_default());
        let lines = text.lines().take(1).chain(text.lines().filter(names_tenant));
        DenialKey(XxHash3_64::oneshot(lines.collect::<String>().as_bytes()))
    }
}

/// How to treat a 401 or 403 from an endpoint whose credential is renewable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// A new credential is needed.
    First,
    /// The denied credential was fetched before the first denial, so the renewal may still help.
    Outdated,
    /// A credential fetched after the first denial was denied too, so renewing does not help.
    Final,
}

/// The time of the first denial for each tenant and path that has not succeeded since.
#[derive(Clone, Debug, Default)]
pub struct Denials(BTreeMap<DenialKey, Millis>);

impl Denials {
    /// Records and classifies a 401 or 403. `fetched` is the time at which the issuer was asked for
    /// the denied credential.
    pub fn on_denied(&mut self, place: DenialKey, fetched: Millis, now: Millis) -> Denial {
        match self.0.get(&place) {
            Some(first) if fetched >= *first => Denial::Final,
            Some(_) => Denial::Outdated,
            None => {
                if self.0.len() == DENIAL_KEYS_MAX {
                    self.0.pop_first();
                }
                self.0.insert(place, now);
                Denial::First
            }
        }
    }

    /// Forgets the denial for a tenant and path, because the endpoint has accepted a request there.
    pub fn on_taken(&mut self, place: DenialKey) {
        self.0.remove(&place);
    }

    pub fn contains(&self, place: DenialKey) -> bool {
        self.0.contains_key(&place)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_header_that_names_a_tenant_tells_denials_apart() {
        let tenants = TenantHeaders::with(&["X-Team".to_owned()]);
        let key = |line: &str| DenialKey::of(format!("POST /w\r\n{line}\r\n").as_bytes(), &tenants);
        for name in ["AccountID", "ProjectID", "THANOS-TENANT", "X-Team", "My-Tenant"] {
            assert_ne!(key(&format!("{name}: 1")), key(&format!("{name}: 2")), "{name}");
        }
        assert_eq!(key("Retry-Attempt: 1"), key("Retry-Attempt: 2"));
    }

    #[test]
    fn a_denial_is_final_only_for_a_credential_that_was_fetched_after_the_first_of_its_tenant() {
        let place = |tenant, length| {
            DenialKey::of(format!("POST /w HTTP/1.1\r\nX-Scope-OrgID: {tenant}\r\nContent-Length: {length}\r\n\r\n").as_bytes(), &TenantHeaders::default())
        };
        let mut denials = Denials::default();
        let mut deny = |tenant, fetched, now| {
            denials.on_denied(place(tenant, now), Millis(fetched), Millis(now))
        };
        let all = [
            deny("a", 0, 10),
            deny("a", 0, 11),
            deny("a", 12, 13),
            deny("a", 12, 999_999),
            deny("b", 12, 14),
        ];
        assert_eq!(
            all,
            [Denial::First, Denial::Outdated, Denial::Final, Denial::Final, Denial::First]
        );
        denials.on_taken(place("a", 0));
        assert_eq!(denials.on_denied(place("a", 1), Millis(12), Millis(20)), Denial::First);
    }
}
