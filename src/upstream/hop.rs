//! Sends one request to one server, adding the current credential and adapting it for an outbound
//! proxy.
//!
//! Both changes go into a copy of the head that lives for this attempt only. Most endpoints need
//! neither, and their requests pass unchanged.

use crate::base::time::Millis;
use crate::credentials::denials::DenialKey;
use crate::credentials::io::renewer::CredentialRenewer;
use crate::upstream::conn::Destination;
use crate::upstream::endpoint::Recipient;
use crate::upstream::exchange::{self, OutgoingRequest, SendError, SendResult};
use crate::wire::http::forward_proxy::{ForwardProxy, PROXY_AUTHENTICATION_REQUIRED};

/// How long a request waits for the first credential after startup.
const FIRST_CREDENTIAL_MAX: Millis = Millis(2_000);

/// The server of one attempt.
#[derive(Clone, Copy)]
pub(super) struct Hop<'h> {
    pub destination: Destination,
    pub credentials: Option<&'h CredentialRenewer>,
    /// The outbound proxy for plain HTTP. A tunnel needs no change to the head.
    pub proxy: Option<&'h ForwardProxy>,
}

impl Hop<'_> {
    pub async fn send(self, to: Recipient<'_>, outgoing: &OutgoingRequest) -> SendResult {
        if self.credentials.is_none() && self.proxy.is_none() {
            return exchange::send_to(to, self.destination, outgoing).await;
        }
        let Recipient { context, slot, may_send, .. } = to;
        let lease = match self.credentials {
            Some(renewer) => {
                to.wait_until(FIRST_CREDENTIAL_MAX, || !renewer.is_starting()).await;
                Some(renewer.lease(context.now()).ok_or(SendError::NoCredentials)?)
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
        let (mut conn, answer) = exchange::send_to(to, self.destination, &outgoing).await?;
        let last_error = &to.endpoint().last_error;
        // Report the proxy's 407 as an error: passed on as a 4xx, it would make the source drop the
        // data.
        if self.proxy.is_some() && answer.status == PROXY_AUTHENTICATION_REQUIRED {
            let error = SendError::Proxy(answer.status);
            last_error.note(context.now(), || error.to_string());
            return Err(error);
        }
        let place = || DenialKey::of(outgoing.head(), &to.endpoint().tenant_headers);
        if let Some(renewer) = self.credentials.filter(|_| answer.status < 300) {
            renewer.on_taken(place);
        }
        if let Some((renewer, lease)) = self.credentials.zip(lease).filter(|_| answer.status >= 400)
        {
            exchange::await_error_message(context, slot, &mut conn, &answer).await;
            lease.credential.redact_in(&mut conn.reader.bytes[answer.bytes..]);
            if matches!(answer.status, 401 | 403)
                && !renewer.is_denial_final(place(), &lease, context.now())
            {
                last_error.note(context.now(), || exchange::error_message(&conn, &answer));
                exchange::discard(context, conn, &answer);
                return Err(SendError::NoCredentials);
            }
        }
        Ok((conn, answer))
    }
}
