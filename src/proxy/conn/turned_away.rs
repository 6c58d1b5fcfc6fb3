//! Reports the metrics that their sender drops after a 4xx of ours.

use super::{InboundRequest, SourceConn};
use crate::incidents::loss_list::{Loss, LossCause};
use crate::wire::http::head::{Framing, Head, header_room};
use crate::wire::http::reply::Refusal;
use crate::wire::http::user_agent::is_retried;
use crate::wire::remote_write::announcement::Intent;

impl SourceConn {
    /// Lists metrics as lost if their sender drops them on this refusal. A refused head has no
    /// group: a stranger could otherwise fill the list with names.
    pub(super) fn list_if_lost(&self, refusal: Refusal, request: Option<&InboundRequest>) {
        let intent =
            || request.map_or_else(|| Intent::of_refused(self.buffer.bytes()), |it| it.intent);
        let is_empty = request.is_some_and(|it| it.framing == Framing::Length(0));
        if is_empty || !refusal.is_unlisted_loss() || intent() != Intent::Metrics {
            return;
        }
        let (core, (status, why), sender) =
            (&self.core, refusal.status(), self.resolver.sender().peer().ip());
        let message = format!("Highlander answered {status} to {sender}: {why}");
        let harmless =
            (refusal == Refusal::Unauthorized).then(|| self.why_nothing_is_lost()).flatten();
        if let Some(why) = harmless {
            return core.handle.login_error.note(core.now(), || format!("{message}; {why}"));
        }
        let loss = Loss::new(LossCause::TurnedAway, message, core.clock.unix_now());
        let group = request.and_then(|_| self.resolver.group_labels());
        core.ledgers.context.losses.add(Loss { group, requests: 1, ..loss });
    }

    /// Returns the evidence that a failed login costs the storage nothing, if there is any.
    fn why_nothing_is_lost(&self) -> Option<String> {
        let mut room = header_room();
        let head = Head::parse(self.buffer.bytes(), &mut room).ok()??;
        if is_retried(&self.buffer.bytes()[..head.bytes], Refusal::Unauthorized.status().0) {
            return Some("vmagent keeps its requests, and tries again".into());
        }
        let standby = self.resolver.likely_standby(&head)?;
        Some(format!(
            "nothing is lost while the promoted replica is up, but standby '{}' can't fill in",
            standby.escape_debug()
        ))
    }
}
