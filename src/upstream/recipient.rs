//! The endpoint that one remote write request is sent to.

use crate::base::time::Millis;
use crate::runtime::clock::DeadlineSlot;
use crate::runtime::metrics::Counter;
use crate::upstream::conn::EndpointId;
use crate::upstream::endpoint::{Endpoint, SendContext, Waiting, WaitingPlace};
use crate::upstream::exchange::{OutgoingRequest, SendError, SendResult};
use crate::upstream::loss_list::{Loss, LossCause};
use crate::upstream::redirect;
use crate::wire::http::answer::RequestMethod;
use crate::wire::http::rewrite::HeadForm;
use crate::wire::remote_write::write_request::WriteRequest;

/// One endpoint, with the context and the deadline for a request to it.
#[derive(Clone, Copy)]
pub struct Recipient<'r> {
    pub context: &'r SendContext<'r>,
    pub slot: &'r DeadlineSlot,
    pub id: EndpointId,
    /// Returns whether this node still leads the request's group.
    pub may_send: &'r dyn Fn() -> bool,
}

impl Recipient<'_> {
    pub fn endpoint(&self) -> &Endpoint {
        self.context.endpoints.of(self.id)
    }

    /// Sends a request unchanged. Its head must be in the common form, or written for this
    /// endpoint.
    pub(super) async fn send(self, request: &WriteRequest) -> SendResult {
        let outgoing = match request.form() {
            HeadForm::Own(_) => {
                let (bytes, range) = request.bytes();
                OutgoingRequest::whole(bytes, range, RequestMethod::Other)
            }
            HeadForm::Common => OutgoingRequest::with_head_of(&self.endpoint().route, request)
                .map_err(SendError::Head)?,
        };
        redirect::send_write(self.context, self.slot, self.id, self.may_send, outgoing).await
    }

    /// Resends a request in another format. Checks the lead again, since the refused attempt may
    /// have taken long.
    pub(super) async fn send_again(self, request: &WriteRequest, counter: Counter) -> SendResult {
        if !(self.may_send)() {
            return Err(SendError::NotLeading);
        }
        self.context.counters.add(counter, 1);
        // Boxed to keep the future of the common case small.
        Box::pin(self.send(request)).await
    }

    /// Records for the status that a request has failed and will be retried.
    pub fn on_failed(
        self,
        request: &WriteRequest,
        place: WaitingPlace,
        message: String,
        retry_after: Option<Millis>,
    ) {
        let (now, since) = (self.context.now(), self.context.clock.unix_now());
        let Endpoint { history, remote_timeout, .. } = self.endpoint();
        let waiting = Waiting { place, source: request.source(), requests: 1, since, message };
        let next_answer = now.after(retry_after.unwrap_or_default()).after(*remote_timeout);
        history.waiting.on_failed(request.digest(), waiting, next_answer, now);
    }

    /// Lists the samples of a request as lost.
    #[cold]
    pub fn on_lost(self, request: &WriteRequest, cause: LossCause, message: String) {
        let loss = self.loss_in(request, cause, message);
        self.context.losses.add(loss.of_request(request, self.context.decoded_bytes_max));
    }

    /// Records a 429 for samples that the ledger continues to hold.
    #[cold]
    pub fn on_throttling(self, request: &WriteRequest, message: String) {
        self.context.losses.on_throttling(self.loss_in(request, LossCause::Throttled, message));
    }

    /// Returns an empty loss of a request's group at this endpoint.
    pub(super) fn loss_in(self, request: &WriteRequest, cause: LossCause, message: String) -> Loss {
        Loss {
            group: self.context.sources.group_of(request.source()),
            endpoint: Some(self.endpoint().name.clone()),
            ..Loss::new(cause, message, self.context.clock.unix_now())
        }
    }

    /// Records for the status that a request no longer awaits a retry.
    #[inline]
    pub fn on_ended(self, request: &WriteRequest) {
        self.endpoint().history.waiting.on_ended(|| request.digest(), || self.context.now());
    }
}
