//! The route of a complete request, which follows from its group's view.
//!
//! The decision reads no socket, so the connections and the simulations share it.

use std::net::SocketAddr;

use crate::base::time::Millis;
use crate::election::group_view::{NodeRole, RouteDecision};
use crate::election::io::publish::publish;
use crate::election::source::Payload;
use crate::ledger::io::context::LedgerContext;
use crate::sender::io::attachment::Attachment;
use crate::wire::http::reply::Refusal;

/// The next thing to do with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Send it to the endpoints without decoding it.
    Forward,
    /// Let the ledger decide about each sample, and [commit](super::commit) the result.
    Merge,
    /// Acknowledge it, and keep nothing.
    Discard,
    /// Relay it to the leader at this address.
    Relay(SocketAddr),
    /// Wait until the view may have changed, then decide again.
    Park,
}

impl Route {
    /// Decides the route, and reports a source that could be promoted to the election. `is_unread`
    /// asks the group's ledger, see [`is_unread`](crate::ledger::io::registry::LedgerHandle::is_unread).
    pub fn decide(
        context: &LedgerContext,
        attachment: &Attachment,
        payload: Payload,
        is_unread: impl FnOnce() -> bool,
        now: impl Fn() -> Millis,
    ) -> Result<Route, Refusal> {
        let Attachment { seat, source, .. } = attachment;
        let follows = || !matches!(seat.view().role, NodeRole::Leader | NodeRole::LeaderUnknown);
        let decision = match attachment.judge(payload, &now) {
            RouteDecision::Elect => elect(context, attachment, payload, now())?,
            // A follower neither relays a request a second time, nor holds it as a mirror. The node
            // that relayed it will soon learn who leads.
            _ if attachment.is_relayed() && follows() => return Err(Refusal::NotLeader),
            // The first request after a restart may have rule results. The next tick decides.
            RouteDecision::Forward
                if payload == Payload::RemoteWrite && source.start().may_be_restarting =>
            {
                RouteDecision::Park
            }
            decision => decision,
        };
        match decision {
            RouteDecision::Forward if payload == Payload::Other || is_unread() => {
                Ok(Route::Forward)
            }
            RouteDecision::Forward | RouteDecision::Hold => Ok(Route::Merge),
            RouteDecision::AnswerOnly => Ok(Route::Discard),
            RouteDecision::Relay(to) => Ok(Route::Relay(to)),
            RouteDecision::Park => Ok(Route::Park),
            // The promoted source has changed again since the election saw this request.
            RouteDecision::Elect => Err(Refusal::PromotionChanged),
        }
    }
}

/// Reports a source to its group's election as a candidate, and judges its request again.
fn elect(
    LedgerContext { groups, settings, log, .. }: &LedgerContext,
    attachment @ Attachment { seat, source, .. }: &Attachment,
    payload: Payload,
    now: Millis,
) -> Result<RouteDecision, Refusal> {
    if payload == Payload::RemoteWrite && groups.is_reserved(seat, &source.name, now) {
        return Err(Refusal::PromotionReserved);
    }
    if seat.view().promoted.is_some_and(|it| it.source != source.id)
        && settings.load().failback_delay.is_some_and(|it| source.awaits_failback(it, now))
    {
        return Ok(RouteDecision::of_standby(payload));
    }
    // Only the ticker reports silence.
    publish(groups, log, seat, attachment.candidacy(payload), Millis(0));
    Ok(attachment.judge(payload, || now))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::Event;
    use crate::election::source::{Certainty, GroupName, SourceName, Weight};
    use crate::election::thread_settings::ThreadSettings;
    use crate::sender::claim::{Claim, Hop};

    const ADDRESS: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

    fn attach(context: &LedgerContext, weight: u8, hop: Hop) -> Attachment {
        let (name, weight) = (SourceName::Named([b'a' + weight].into()), Weight(weight.into()));
        let claim = Claim::relayed(GroupName::default(), name, weight, ADDRESS, Certainty::Certain);
        Attachment::new(&context.groups, &Claim { hop, ..claim }).expect("there is room")
    }

    #[test]
    fn a_higher_weight_takes_over_only_after_the_failback_delay() {
        let settings = ThreadSettings { failback_delay: Some(Millis(5_000)), ..Default::default() };
        let context = LedgerContext::for_test(GroupRegistry::new(1, 10));
        let context = LedgerContext { settings: settings.shared(), ..context };
        let [light, heavy] = [1, 2].map(|weight| attach(&context, weight, Hop::FromSource));
        let route = |of, now| Route::decide(&context, of, Payload::Other, || false, || Millis(now));
        assert_eq!(route(&light, 1_000), Ok(Route::Forward));
        heavy.source.on_heard(0, Millis(1_000));
        heavy.source.on_checked(true, Millis(1_000));
        assert_eq!(route(&heavy, 5_999), Ok(Route::Discard));
        assert_eq!(route(&heavy, 6_000), Ok(Route::Forward));
        assert_eq!(route(&light, 6_000), Ok(Route::Discard));
    }

    #[test]
    fn a_follower_takes_no_request_that_another_node_has_relayed() {
        for (role, of_source) in
            [(NodeRole::Relay(ADDRESS), Route::Relay(ADDRESS)), (NodeRole::Mirror, Route::Merge)]
        {
            let context = LedgerContext::for_test(GroupRegistry::new(1, 10));
            let both = [Hop::FromSource, Hop::FromNode].map(|hop| attach(&context, 1, hop));
            both[0].seat.on_event(Event::LeadLost(role), Millis(0)).expect("it has led");
            let route =
                |it| Route::decide(&context, it, Payload::RemoteWrite, || true, || Millis(1));
            assert_eq!(both.each_ref().map(route), [Ok(of_source), Err(Refusal::NotLeader)]);
        }
    }
}
