//! Identifies the source of a request, from its trusted parameters and the operator's rules.
//!
//! A rule assigns a weight or a group to matching sources, and overrides the request's parameters.
//! Only the first matching rule applies, so that the list can be read from top to bottom.
//!
//! # Limits
//!
//! If a sender logs in and sources are identified by `auto`, the user only prefixes the name, as in
//! `ann@prometheus-k8s-0`. A name from `highlander_source` gets no prefix.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::base::net::Net;
use crate::election::source::{SourceName, Weight};
use crate::wire::http::head::Parameters;
use crate::wire::http::tenant::TenantHeaders;
use crate::wire::remote_write::group_labels::GroupLabelNames;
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
    /// The operator has listed no replica labels, so it may well be that no sender has one.
    pub has_default_replica_labels: bool,
    /// Labels that name the group of a sender that has none, `--group-labels`.
    pub group_labels: GroupLabelNames,
}

/// The group, name and weight that were determined for the sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceIdentity {
    /// The `highlander_group` parameter, or the rules' group.
    pub group: Box<[u8]>,
    pub name: SourceName,
    /// The user and certificate name of a sender that is identified by its address. See
    /// [`IdentityMode::login_of_unnamed`].
    pub login_of_unnamed: Option<String>,
    pub weight: Weight,
    /// The request's weight parameter would apply, but is not a number.
    pub has_bad_weight: bool,
}

impl IdentityConfig {
    /// Returns whether a sender is known only once its body has been read.
    pub fn reads_labels(&self) -> bool {
        !self.replica_labels.is_empty() || !self.group_labels.is_empty()
    }

    /// Returns the replica labels that the operator has listed. Without any, `verify` and `repair` learn
    /// from the storage which labels are removed, also by others on the way.
    pub fn listed_replica_labels(&self) -> Vec<String> {
        let listed = self.replica_labels.names().filter(|_| !self.has_default_replica_labels);
        listed.map(|it| String::from_utf8_lossy(it).into_owned()).collect()
    }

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

/// Everything known about the sender of a request.
#[derive(Clone, Copy, Debug)]
pub struct SenderInfo<'w> {
    /// The user authenticated by password.
    pub user: Option<&'w str>,
    /// Name in the client certificate.
    pub cert: Option<&'w str>,
    /// The `highlander_source` parameter.
    pub source: Option<&'w [u8]>,
    pub address: SocketAddr,
    /// A number that distinguishes successive connections from the same port.
    pub connection: u64,
}

/// Identity of a source, `--source-identity`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IdentityMode {
    /// The `highlander_source` parameter. Without it: address, weight, and the login if any.
    /// The user alone is not enough: both servers of a pair often share a configuration, and so a
    /// user. If they counted as one source, both would be forwarded.
    #[default]
    Auto,
    /// The user, else the certificate's name, else the `highlander_source` parameter, else address
    /// and weight. A verified login overrides the parameter, so no user can impersonate another.
    User,
    /// The connection, as in the original Highlander.
    Connection,
}

impl IdentityMode {
    /// Returns the sender's source name. `own_weight` is the weight in the request, not the one
    /// from the rules: a source must keep its name when the rules change.
    pub fn name(self, sender: &SenderInfo<'_>, own_weight: Weight) -> SourceName {
        if self == IdentityMode::Connection {
            return SourceName::Connection(sender.address, sender.connection);
        }
        let ip = sender.address.ip().to_canonical();
        match (self.stable_name(sender), self.login_of_unnamed(sender)) {
            (Some(name), _) => SourceName::Named(name.into()),
            (None, Some(login)) if !login.is_empty() => {
                SourceName::Named(format!("{login}@{ip}/{own_weight}").into_bytes().into())
            }
            (None, _) => SourceName::Address(ip, own_weight),
        }
    }

    /// Returns the sender's name from its parameter or login, which does not depend on its address.
    fn stable_name<'w>(self, sender: &SenderInfo<'w>) -> Option<&'w [u8]> {
        let known = || sender.user.or(sender.cert).map(str::as_bytes);
        match self {
            IdentityMode::Connection => None,
            IdentityMode::Auto => non_empty(sender.source),
            IdentityMode::User => non_empty(known()).or_else(|| non_empty(sender.source)),
        }
    }

    /// Returns the user and certificate of a sender that is identified by its address; empty
    /// without a login. Returns `None` if the sender is identified by name or by connection.
    pub fn login_of_unnamed(self, sender: &SenderInfo<'_>) -> Option<String> {
        let is_named = self == IdentityMode::Connection || self.stable_name(sender).is_some();
        let shown = || sender.user.into_iter().chain(sender.cert).collect::<Vec<_>>().join("+");
        (!is_named).then(shown)
    }
}

fn non_empty(name: Option<&[u8]>) -> Option<&[u8]> {
    name.filter(|name| !name.is_empty())
}

/// Conditions of a rule. Every condition that is set must match.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleMatch {
    /// The user authenticated by password.
    pub user: Option<Box<str>>,
    /// Name in the client certificate.
    pub cert: Option<Box<str>>,
    /// The `highlander_source` parameter.
    pub source: Option<Box<[u8]>>,
    pub ip: Option<Net>,
}

impl RuleMatch {
    fn fits(&self, sender: &SenderInfo<'_>) -> bool {
        let is = |wanted: &Option<Box<str>>, there: Option<&str>| {
            wanted.is_none() || wanted.as_deref() == there
        };
        is(&self.user, sender.user)
            && is(&self.cert, sender.cert)
            && (self.source.is_none() || self.source.as_deref() == sender.source)
            && self.ip.is_none_or(|net| net.contains(sender.address.ip()))
    }
}

/// The weight and the group that a source rule assigns to matching senders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleResult {
    pub weight: Option<Weight>,
    /// Replaces `highlander_group`. The tenant stays.
    pub group: Option<Box<[u8]>>,
}

/// An operator's rule that assigns a weight or a group to matching senders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRule {
    pub applies_to: RuleMatch,
    pub result: RuleResult,
}

/// The operator's rules for weights and groups. Only the first matching rule applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceRules {
    /// In the operator's order.
    pub rules: Vec<SourceRule>,
}

impl SourceRules {
    /// Returns whether the sender may use the source name in its request. If rules tie a name to a
    /// user, certificate or network, other senders may not use it: they could otherwise get their
    /// samples forwarded and change the source's weight.
    pub fn may_use_name(&self, sender: &SenderInfo<'_>) -> bool {
        let asks_more = |RuleMatch { user, cert, source: _, ip }: &RuleMatch| {
            user.is_some() || cert.is_some() || ip.is_some()
        };
        let naming = || {
            let all = self.rules.iter().map(|rule| &rule.applies_to);
            all.filter(|of| of.source.is_some() && of.source.as_deref() == sender.source)
        };
        !naming().any(asks_more) || naming().any(|of| of.fits(sender))
    }

    /// Returns the result of the first matching rule. If none matches, the request's parameters
    /// apply.
    pub fn result_for(&self, sender: &SenderInfo<'_>) -> Option<&RuleResult> {
        self.rules.iter().find(|rule| rule.applies_to.fits(sender)).map(|rule| &rule.result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    const HERE: &str = "10.0.0.7:1";

    fn sender(address: &str) -> SenderInfo<'static> {
        let address = address.parse().expect("an address");
        SenderInfo { user: None, cert: None, source: None, address, connection: 0 }
    }

    #[test]
    fn fifty_ports_of_one_address_are_one_source() {
        let names: std::collections::BTreeSet<_> = (1..=50)
            .map(|port| {
                let sender = SenderInfo {
                    connection: port,
                    ..sender(&format!("10.0.0.7:{}", 40_000 + port))
                };
                IdentityMode::Auto.name(&sender, Weight(5))
            })
            .collect();
        assert_eq!(names.len(), 1);
    }

    #[test]
    fn address_weight_name_and_connection_tell_sources_apart() {
        let there = "10.0.0.8:1";
        let auto = |source: Option<&'static str>, weight, at| {
            let source = source.map(str::as_bytes);
            IdentityMode::Auto.name(&SenderInfo { source, ..sender(at) }, Weight(weight))
        };
        assert_ne!(auto(None, 1, HERE), auto(None, 1, there));
        assert_ne!(auto(None, 1, HERE), auto(None, 2, HERE));
        assert_ne!(auto(Some("a"), 1, HERE), auto(Some("b"), 1, HERE));
        assert_eq!(auto(Some("a"), 1, HERE), auto(Some("a"), 2, there));
        assert_eq!(auto(Some(""), 1, HERE), auto(None, 1, HERE));
        let of = |connection| {
            let sender = SenderInfo { source: Some(b"a"), connection, ..sender(HERE) };
            IdentityMode::Connection.name(&sender, Weight(0))
        };
        assert_ne!(of(1), of(2));
    }

    #[test]
    fn an_ipv4_client_of_a_dual_stack_listener_is_the_same_source() {
        let name = |at| IdentityMode::Auto.name(&sender(at), Weight(0));
        assert_eq!(name("[::ffff:10.0.0.7]:80"), name("10.0.0.7:80"));
    }

    #[test]
    fn a_pair_that_shares_its_user_is_two_sources_unless_the_user_is_what_makes_one() {
        let of =
            |user: &'static str, at| SenderInfo { user: Some(user), cert: Some("c"), ..sender(at) };
        let (one, other) = (of("pair", HERE), of("pair", "10.0.0.8:1"));
        let name =
            |identity: IdentityMode, sender: &SenderInfo<'_>| identity.name(sender, Weight(1));
        assert_ne!(name(IdentityMode::Auto, &one), name(IdentityMode::Auto, &other));
        assert_eq!(name(IdentityMode::User, &one), name(IdentityMode::User, &other));
        assert_ne!(name(IdentityMode::User, &one), name(IdentityMode::User, &of("ann", HERE)));
        // Unnamed sources behind one address are distinguished by their users.
        assert_ne!(name(IdentityMode::Auto, &one), name(IdentityMode::Auto, &of("ann", HERE)));
        assert_eq!(name(IdentityMode::Auto, &one).to_string(), "pair+c@10.0.0.7/1");
    }

    #[test]
    fn the_user_comes_before_the_certificate_that_before_the_parameter_and_it_before_the_address() {
        let mut sender =
            SenderInfo { user: Some("ann"), cert: Some("c"), source: Some(b"a"), ..sender(HERE) };
        let name = |sender: &SenderInfo<'_>| IdentityMode::User.name(sender, Weight(1)).to_string();
        assert_eq!(name(&sender), "ann");
        sender.user = None;
        assert_eq!(name(&sender), "c");
        sender.cert = None;
        assert_eq!(name(&sender), "a");
        sender.source = Some(b"");
        assert_eq!(name(&sender), "10.0.0.7/1");
    }

    fn ann() -> SenderInfo<'static> {
        let address = "10.0.0.7:40000".parse().expect("an address");
        SenderInfo {
            user: Some("ann"),
            cert: Some("c"),
            source: Some(b"a"),
            address,
            connection: 1,
        }
    }

    fn user(name: &str) -> RuleMatch {
        RuleMatch { user: Some(name.into()), ..RuleMatch::default() }
    }

    fn source(name: &str) -> RuleMatch {
        RuleMatch { source: Some(name.as_bytes().into()), ..RuleMatch::default() }
    }

    fn ip(text: &str) -> RuleMatch {
        RuleMatch { ip: text.parse().ok(), ..RuleMatch::default() }
    }

    /// The weight that these rules give. Each has its place as its weight.
    fn judged(all: &[RuleMatch], sender: &SenderInfo<'_>) -> Option<u64> {
        let rules = (0..).zip(all).map(|(weight, of)| {
            let result = RuleResult { weight: Some(Weight(weight)), group: None };
            SourceRule { applies_to: of.clone(), result }
        });
        let rules = SourceRules { rules: rules.collect() };
        rules.result_for(sender).and_then(|result| result.weight).map(|weight| weight.0)
    }

    #[test]
    fn the_first_rule_that_fits_counts_and_without_one_none() {
        let rules = [user("bob"), ip("10.0.0.0/8"), user("ann"), ip("0.0.0.0/0")];
        assert_eq!(judged(&rules, &ann()), Some(1));
        assert_eq!(judged(&rules[..1], &ann()), None);
        assert_eq!(judged(&[], &ann()), None);
        let elsewhere = SenderInfo { address: "192.0.2.7:1".parse().expect("an address"), ..ann() };
        assert_eq!(judged(&rules, &elsewhere), Some(2));
        let bob = SenderInfo { user: Some("bob"), ..ann() };
        assert_eq!(judged(&rules, &bob), Some(0));
    }

    #[test]
    fn a_name_that_a_rule_gives_to_some_is_nobody_elses() {
        let rule = |of| SourceRule { applies_to: of, result: RuleResult::default() };
        let here = RuleMatch { source: Some(b"a"[..].into()), ..ip("10.0.0.0/8") };
        let there = RuleMatch { source: Some(b"a"[..].into()), ..user("bob") };
        let rules =
            |rules: &[RuleMatch]| SourceRules { rules: rules.iter().cloned().map(rule).collect() };
        let elsewhere = SenderInfo { address: "192.0.2.7:1".parse().expect("an address"), ..ann() };
        assert!(rules(std::slice::from_ref(&here)).may_use_name(&ann()));
        assert!(!rules(std::slice::from_ref(&here)).may_use_name(&elsewhere));
        assert!(rules(&[there.clone(), source("a")]).may_use_name(&elsewhere), "one more for all");
        assert!(rules(&[there.clone(), here.clone()]).may_use_name(&ann()), "by any of them");
        // Other names, and names that rules mention alone, are free.
        assert!(rules(&[source("a")]).may_use_name(&elsewhere));
        assert!(rules(&[here]).may_use_name(&SenderInfo { source: Some(b"b"), ..elsewhere }));
        assert!(rules(&[there]).may_use_name(&SenderInfo { source: None, ..elsewhere }));
    }

    #[test]
    fn all_that_a_rule_names_must_be_so() {
        let all = RuleMatch {
            cert: Some("c".into()),
            source: Some(b"a"[..].into()),
            ip: "10.0.0.7".parse().ok(),
            ..user("ann")
        };
        let fits = |sender: SenderInfo<'_>| judged(std::slice::from_ref(&all), &sender).is_some();
        assert!(fits(ann()));
        assert!(!fits(SenderInfo { user: Some("bob"), ..ann() }));
        assert!(!fits(SenderInfo { user: None, ..ann() }));
        assert!(!fits(SenderInfo { cert: Some("d"), ..ann() }));
        assert!(!fits(SenderInfo { cert: None, ..ann() }));
        assert!(!fits(SenderInfo { source: Some(b"b"), ..ann() }));
        assert!(!fits(SenderInfo { source: None, ..ann() }));
        assert!(!fits(SenderInfo { address: "10.0.0.8:1".parse().expect("an address"), ..ann() }));
    }

    #[test]
    fn a_name_counts_where_it_was_shown_and_nowhere_else() {
        let says_ann = SenderInfo { user: None, cert: None, source: Some(b"ann"), ..ann() };
        assert_eq!(judged(&[user("ann")], &says_ann), None);
        assert_eq!(judged(&[source("ann")], &says_ann), Some(0));
        assert_eq!(judged(&[source("ann")], &ann()), None);
    }
}
