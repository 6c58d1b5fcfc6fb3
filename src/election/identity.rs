//! Identifies the source of a request, from its trusted parameters and the operator's rules.

use std::net::IpAddr;
use std::sync::Arc;

use crate::base::net::Net;
use crate::election::source::{IdentityMode, SenderInfo, SourceName, Weight};
use crate::election::source_rules::{RuleResult, SourceRules};
use crate::wire::http::target::Parameters;
use crate::wire::http::tenant::TenantHeaders;
use crate::wire::remote_write::replica_labels::ReplicaLabels;

/// Where weights come from, `--trust-weight`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WeightPolicy {
    /// The `highlander_weight` parameter.
    #[default]
    FromSource,
    /// Only the source rules. Without a matching rule the weight is 0.
    FromRules,
}

/// How sources are identified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentityConfig {
    pub identity: IdentityMode,
    /// Proxies that are trusted to report their clients' addresses, `--trusted-proxies`.
    pub trusted_proxies: Vec<Net>,
    pub weight_policy: WeightPolicy,
    pub source_rules: SourceRules,
    /// Headers that identify a tenant, including those of `--tenant-headers`.
    pub tenant_headers: TenantHeaders,
    /// Labels that only distinguish replicas, `--replica-labels`.
    pub replica_labels: Arc<ReplicaLabels>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceIdentity {
    /// The `highlander_group` parameter, or the rules' group.
    pub group: Box<[u8]>,
    pub name: SourceName,
    /// See [`IdentityMode::login_of_unnamed`].
    pub login_of_unnamed: Option<String>,
    pub weight: Weight,
    /// The request's weight parameter would apply, but is not a number.
    pub has_bad_weight: bool,
}

impl IdentityConfig {
    /// Returns whether the proxy at `ip` is trusted to report its clients' addresses.
    pub fn trusts(&self, ip: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|net| net.contains(ip))
    }

    pub fn identify(&self, sender: &SenderInfo<'_>, parameters: &Parameters<'_>) -> SourceIdentity {
        let parameter = match self.weight_policy {
            WeightPolicy::FromSource => parameters.weight.as_deref().map(Weight::parse),
            WeightPolicy::FromRules => None,
        };
        let own_weight = parameter.flatten().unwrap_or_default();
        let unnamed = SenderInfo { source: None, ..*sender };
        let sender = if self.source_rules.may_use_name(sender) { sender } else { &unnamed };
        let RuleResult { weight, group } =
            self.source_rules.result_for(sender).cloned().unwrap_or_default();
        let own_group = || parameters.group.as_deref().unwrap_or_default().into();
        SourceIdentity {
            login_of_unnamed: self.identity.login_of_unnamed(sender),
            group: group.unwrap_or_else(own_group),
            name: self.identity.name(sender, own_weight),
            // A rule overrides the parameter, even a malformed one.
            has_bad_weight: weight.is_none() && parameter == Some(None),
            weight: weight.unwrap_or(own_weight),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::election::source_rules::{RuleMatch, SourceRule};

    fn judge(config: &IdentityConfig, target: &str) -> SourceIdentity {
        let parameters = Parameters::read(target.as_bytes());
        let address = "10.0.0.7:40000".parse().expect("an address");
        let source = parameters.source.as_deref();
        let sender = SenderInfo { user: None, cert: None, source, address, connection: 1 };
        config.identify(&sender, &parameters)
    }

    fn rule(weight: Option<u64>, group: Option<&str>) -> IdentityConfig {
        let rule =
            RuleResult { weight: weight.map(Weight), group: group.map(|it| it.as_bytes().into()) };
        let rules = vec![SourceRule { applies_to: RuleMatch::default(), result: rule }];
        IdentityConfig { source_rules: SourceRules { rules }, ..IdentityConfig::default() }
    }

    #[test]
    fn without_rules_a_source_is_what_it_says() {
        let plain = IdentityConfig::default();
        let found = judge(&plain, "/w?highlander_weight=5&highlander_group=g&highlander_source=a");
        let expected = SourceIdentity {
            group: b"g"[..].into(),
            name: SourceName::Named(b"a"[..].into()),
            login_of_unnamed: None,
            weight: Weight(5),
            has_bad_weight: false,
        };
        assert_eq!(found, expected);
        let found = judge(&plain, "/w?highlander_weight=x");
        assert_eq!((found.weight, found.has_bad_weight), (Weight(0), true));
        assert!(!judge(&plain, "/w").has_bad_weight);
    }

    #[test]
    fn a_rule_wins_over_the_parameters_it_names_and_leaves_the_others() {
        let named = "/w?highlander_weight=5&highlander_group=g";
        let found = judge(&rule(Some(7), None), named);
        assert_eq!((found.weight, &*found.group), (Weight(7), &b"g"[..]));
        let found = judge(&rule(None, Some("ruled")), named);
        assert_eq!((found.weight, &*found.group), (Weight(5), &b"ruled"[..]));
        let found = judge(&rule(Some(0), Some("")), named);
        assert_eq!((found.weight, &*found.group), (Weight(0), &b""[..]));
    }

    #[test]
    fn a_name_that_a_rule_gives_to_others_does_not_count() {
        let mut elsewhere = rule(Some(50), None);
        let ip = "192.0.2.0/24".parse().ok();
        elsewhere.source_rules.rules[0].applies_to =
            RuleMatch { source: Some(b"a"[..].into()), ip, ..RuleMatch::default() };
        let found = judge(&elsewhere, "/w?highlander_source=a&highlander_weight=1");
        assert_eq!((found.name.to_string().as_str(), found.weight), ("10.0.0.7/1", Weight(1)));
        assert_eq!(judge(&elsewhere, "/w?highlander_source=b").name.to_string(), "b");
    }

    #[test]
    fn a_source_keeps_its_name_whatever_the_rules_say_of_its_weight() {
        for config in [rule(Some(7), None), rule(None, None), IdentityConfig::default()] {
            let found = judge(&config, "/w?highlander_weight=5");
            assert_eq!(found.name.to_string(), "10.0.0.7/5");
        }
    }

    #[test]
    fn a_weight_that_does_not_count_may_be_anything() {
        let mut config =
            IdentityConfig { weight_policy: WeightPolicy::FromRules, ..IdentityConfig::default() };
        for named in ["/w?highlander_weight=5", "/w?highlander_weight=x"] {
            let found = judge(&config, named);
            assert_eq!((found.weight, found.has_bad_weight), (Weight(0), false), "{named}");
            assert_eq!(found.name.to_string(), "10.0.0.7/0");
            assert!(!judge(&rule(Some(7), None), named).has_bad_weight);
        }
        config.source_rules = rule(Some(7), None).source_rules;
        assert_eq!(judge(&config, "/w?highlander_weight=5").weight, Weight(7));
    }

    #[test]
    fn nobody_is_trusted_who_is_not_named() {
        let mut config = IdentityConfig::default();
        let ip = "10.0.0.7".parse().expect("an address");
        assert!(!config.trusts(ip));
        let nets = ["192.0.2.0/24", "10.0.0.0/8"];
        config.trusted_proxies = nets.map(|net| net.parse().expect("a network")).into();
        assert!(config.trusts(ip));
        assert!(!config.trusts("192.0.3.7".parse().expect("an address")));
    }
}
