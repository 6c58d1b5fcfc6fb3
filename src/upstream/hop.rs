//! Sends one request to one server, adding the current credential and adapting it for an outbound
//! proxy.
//!
//! Both changes go into a copy of the head that lives for this attempt only. Most endpoints need
//! neither, and their requests pass unchanged.

use std::future::pending;
use std::sync::Arc;

use crate::base::time::Millis;
use crate::credentials::io::renewer::{CredentialRenewer, Lease};
use crate::runtime::clock::{BusyOrIdleWait, DeadlineSlot};
use crate::upstream::conn::{Destination, EndpointId};
use crate::upstream::endpoint::SendContext;
use crate::upstream::exchange::{self, OutgoingRequest, SendError, SendResult};
use crate::wire::http::forward_proxy::{ForwardProxy, PROXY_AUTHENTICATION_REQUIRED};

/// How long a request waits for the first credential after startup.
const FIRST_CREDENTIAL_MAX: Millis = Millis(2_000);

/// The server of one attempt.
#[derive(Clone, Copy)]
pub(super) struct Hop<'h> {
    pub endpoint: EndpointId,
    pub to: Destination,
    pub credentials: Option<&'h CredentialRenewer>,
    /// The outbound proxy for plain HTTP. A tunnel needs no change to the head.
    pub proxy: Option<&'h ForwardProxy>,
}

/// Sends any request to an endpoint and waits for the head of its answer.
pub async fn send(
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
    id: EndpointId,
    may_send: impl Fn() -> bool,
    outgoing: &OutgoingRequest,
) -> SendResult {
    let endpoint = context.endpoints.of(id);
    let to = Destination::Endpoint(id, endpoint.config_version);
    let hop = Hop {
        endpoint: id,
        to,
        credentials: endpoint.credentials.as_ref(),
        proxy: endpoint.way_out.plain_proxy(),
    };
    if hop.credentials.is_none() && hop.proxy.is_none() {
        return exchange::send_to(context, slot, (to, id), may_send, outgoing).await;
    }
    // Boxed to keep the future of the common case small.
    Box::pin(hop.send(context, slot, may_send, outgoing)).await
}

impl Hop<'_> {
    pub async fn send(
        self,
        context: &SendContext<'_>,
        slot: &DeadlineSlot,
        may_send: impl Fn() -> bool,
        outgoing: &OutgoingRequest,
    ) -> SendResult {
        let lease = match self.credentials {
            Some(renewer) => {
                Some(lease_of(renewer, context, slot).await.ok_or(SendError::NoCredentials)?)
            }
            None => None,
        };
        if !may_send() {
            return Err(SendError::NotLeading);
        }
        let head = match &lease {
            Some(lease) => lease.credential.head_for(
                outgoing.head(),
                outgoing.body(),
                context.clock.unix_now(),
            ),
            None => outgoing.head().to_vec(),
        };
        let outgoing =
            outgoing.with_other_head(self.proxy.map(|it| it.plain_head(&head)).unwrap_or(head));
        let (mut conn, answer) =
            exchange::send_to(context, slot, (self.to, self.endpoint), may_send, &outgoing).await?;
        let last_error = &context.endpoints.of(self.endpoint).last_error;
        // Report the proxy's 407 as an error: passed on as a 4xx, it would make the source drop the
        // data.
        if self.proxy.is_some() && answer.status == PROXY_AUTHENTICATION_REQUIRED {
            let error = SendError::Proxy(answer.status);
            last_error.note(context.now(), || error.to_string());
            return Err(error);
        }
        if let Some(renewer) = self.credentials.filter(|_| answer.status < 300) {
            renewer.on_taken(outgoing.head());
        }
        if let Some((renewer, lease)) = self.credentials.zip(lease).filter(|_| answer.status >= 400)
        {
            exchange::await_error_message(context, slot, &mut conn, &answer).await;
            lease.credential.redact_in(&mut conn.reader.bytes[answer.bytes..]);
            if matches!(answer.status, 401 | 403)
                && !renewer.is_denial_final(outgoing.head(), &lease, context.now())
            {
                last_error.note(context.now(), || exchange::error_message(&conn, &answer));
                exchange::log_answer(context, self.endpoint, &conn, &answer);
                exchange::discard(context, conn, &answer);
                return Err(SendError::NoCredentials);
            }
        }
        Ok((conn, answer))
    }
}

async fn lease_of(
    renewer: &CredentialRenewer,
    context: &SendContext<'_>,
    slot: &DeadlineSlot,
) -> Option<Arc<Lease>> {
    let due = context.now().after(FIRST_CREDENTIAL_MAX);
    while renewer.is_starting() && context.now() < due {
        let _ = slot
            .within(context.now().after(Millis(10)), BusyOrIdleWait::Busy, pending::<()>())
            .await;
    }
    renewer.lease(context.now())
}
