//! The operator's source rules, which assign a weight or a group to matching sources.
//!
//! A rule overrides the request's parameters. Only the first matching rule applies, so that the
//! list can be read from top to bottom.

use crate::base::net::Net;
use crate::election::source::{SenderInfo, Weight};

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

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleResult {
    pub weight: Option<Weight>,
    /// Replaces `highlander_group`. The tenant stays.
    pub group: Option<Box<[u8]>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceRule {
    pub applies_to: RuleMatch,
    pub result: RuleResult,
}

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
