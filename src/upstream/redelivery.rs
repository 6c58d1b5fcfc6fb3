//! Delivers a queued or held request, which has already been acknowledged to its source.
//!
//! The source will not resend it, so retrying is our job. The [table of answers](crate::wire::http::meaning)
//! says whether that can help. After a denial we use the same source's
//! newest credentials. If it is too large, we split it in half. A failed attempt keeps only
//! the unsent pieces, so that the retry repeats nothing that was stored.

use std::fmt;

use crate::base::time::Millis;
use crate::incidents::loss_list::LossCause;
use crate::runtime::metrics::Counter;
use crate::upstream::conflicts::Retrier;
use crate::upstream::delivery::{Delivery, RequestFormats};
use crate::upstream::endpoint::Recipient;
use crate::upstream::exchange::{self, SendError};
use crate::upstream::outcome::{LimitKind, Outcome};
use crate::wire::http::credentials::Credentials;
use crate::wire::http::meaning::{Meaning, WriteStatus, may_be_over_burst};
use crate::wire::remote_write::write_request::WriteRequest;

/// Limit on consecutive single-sample requests that get 413. Beyond it the endpoint evidently
/// refuses everything, and further splitting would cost two requests per sample.
const UNSPLITTABLE_MAX: u32 = 16;
/// After so many 429s, some ten seconds at the usual backoff, a request is suspected of exceeding the burst.
const LIMITED_MAX: u32 = 8;

/// One request on its way to one endpoint.
#[derive(Clone, Debug, Default)]
pub struct Redelivery {
    /// A stack of unsent pieces; the last is sent next. All have the common head.
    pieces: Vec<WriteRequest>,
    /// The number of pieces since the last success that got 413 but could not be split further.
    unsplittable_count: u32,
    /// The number of 429s that may have been about the burst.
    limited_count: u32,
    is_late_fill: bool,
    losses: Losses,
}

/// Parts of a request that the endpoint will never store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    pub invalid_samples: u64,
    /// The reason for the last rejection.
    pub rejection: Option<UndeliverableReason>,
    /// The endpoint has given a final response to some piece.
    pub is_answered: bool,
}

/// Why a queued or held request was dropped instead of being stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndeliverableReason {
    /// Holds the endpoint's error message.
    ByEndpoint(String),
    /// The request itself can't be sent to this endpoint, so a retry would not help.
    Unsendable(SendError),
}

/// Completes a sentence that begins with the endpoint's name.
impl fmt::Display for UndeliverableReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UndeliverableReason::ByEndpoint(message) => f.write_str(message),
            UndeliverableReason::Unsendable(error) => error.fmt(f),
        }
    }
}

/// An attempt that has left something to retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedAttempt {
    pub outcome: Outcome,
    /// The class of the endpoint's response, or `None` if there was no response.
    pub status: Option<WriteStatus>,
    /// The HTTP status of that response.
    pub code: Option<u16>,
    /// See [`Delivery::is_intercepted`].
    pub is_intercepted: bool,
    /// The error text, such as "answers 503: no ingester". See [`Delivery::message`].
    pub message: String,
    pub retry_after: Option<Millis>,
}

impl FailedAttempt {
    pub fn is_denied(&self) -> bool {
        self.status == Some(WriteStatus::Denied)
    }
}

impl Redelivery {
    /// Starts the delivery of a request, whose head must not yet be rewritten for an endpoint.
    pub fn of(request: WriteRequest) -> Redelivery {
        Redelivery { pieces: vec![request], ..Redelivery::default() }
    }

    /// Says whether the samples are a standby's and out of order. Their rejection is then listed as `late`.
    pub fn set_late_fill(&mut self, is_late_fill: bool) {
        self.is_late_fill = is_late_fill;
    }

    /// Sends the remaining pieces in order, and stops at the first that must be retried later.
    pub async fn try_once(&mut self, to: Recipient<'_>) -> Result<Losses, FailedAttempt> {
        let bytes_max = to.context.decoded_bytes_max;
        while let Some(piece) = self.pieces.pop() {
            let delivery = match (to.may_send)() {
                true => send_with_newest_credentials(&piece, to).await,
                false => Delivery::of_error(SendError::NotLeading),
            };
            let delivery = delivery.with_history(&piece, Retrier::Highlander, to);
            self.losses.invalid_samples += delivery.invalid_samples;
            let (mut failed, status) = (None, delivery.status());
            let is_final = delivery.answer().is_some_and(|it| !it.is_worth_a_retry());
            let rejection = || UndeliverableReason::ByEndpoint(delivery.message());
            let outcome = match delivery.outcome {
                // A sender would drop the request, but we can wait for this limit as for that of a rate.
                Outcome::Throttled { retry_after, .. } if !is_final => {
                    Outcome::Throttled { retry_after, quota: LimitKind::Rate }
                }
                outcome => outcome,
            };
            let is_answered = delivery.is_answered();
            let halves = self.may_be_too_large(&delivery).then(|| self.halves(&piece, bytes_max));
            match (halves.flatten(), delivery.error) {
                _ if outcome.is_acknowledged() => self.unsplittable_count = 0,
                (Some([first, second]), _) => {
                    to.context.counters.add(Counter::Halved, 1);
                    self.pieces.extend([second, first]);
                }
                _ if outcome == Outcome::TooLarge => {
                    self.on_rejected(&piece, LossCause::Denied, rejection(), to)
                }
                // The caller knows whether the sender would have retried a 429.
                _ if is_final && status != Some(WriteStatus::Throttled)
                    || outcome == Outcome::GivenUp =>
                {
                    let cause =
                        if self.is_late_fill { LossCause::Late } else { LossCause::Rejected };
                    self.on_rejected(&piece, cause, rejection(), to)
                }
                (_, Some(error)) if error.is_final() => {
                    let rejection = UndeliverableReason::Unsendable(error);
                    self.on_rejected(&piece, LossCause::Rejected, rejection, to);
                }
                _ => {
                    let (message, retry_after) = (delivery.message(), outcome.retry_after());
                    let (code, is_intercepted) = (delivery.code(), delivery.is_intercepted());
                    failed = Some(FailedAttempt {
                        outcome,
                        status,
                        code,
                        is_intercepted,
                        message,
                        retry_after,
                    });
                    self.pieces.push(piece);
                }
            }
            self.losses.is_answered |= failed.is_none() && is_answered;
            if let Some((conn, answer)) = delivery.response {
                // Read a success's body to its end, so that the connection can be reused. An
                // error's body was already awaited for its message.
                match status {
                    Some(WriteStatus::Taken) => {
                        exchange::drain(to.context, to.slot, conn, &answer).await
                    }
                    _ => exchange::discard(to.context, conn, &answer),
                }
            }
            if let Some(failed) = failed {
                return Err(failed);
            }
        }
        Ok(self.losses.clone())
    }

    /// Like [`Redelivery::try_once`], but drops each piece that hits a limit of series at which
    /// the known series are stored. Its retries would block all later requests.
    pub async fn try_within_series_limit(
        &mut self,
        to: Recipient<'_>,
    ) -> Result<Losses, FailedAttempt> {
        loop {
            match self.try_once(to).await {
                Err(FailedAttempt {
                    outcome: Outcome::Throttled { quota: LimitKind::Series, .. },
                    message,
                    ..
                }) => {
                    let piece = self.pieces.pop().expect("a failed try leaves its piece");
                    self.on_rejected(
                        &piece,
                        LossCause::Throttled,
                        UndeliverableReason::ByEndpoint(message),
                        to,
                    );
                }
                result => return result,
            }
        }
    }

    /// Gives up the remaining pieces, as if the endpoint had rejected them with `message`.
    pub fn give_up(mut self, message: &str, to: Recipient<'_>) -> Losses {
        while let Some(piece) = self.pieces.pop() {
            self.on_rejected(
                &piece,
                LossCause::Denied,
                UndeliverableReason::ByEndpoint(message.to_owned()),
                to,
            );
        }
        self.losses
    }

    /// The pieces that are still to be sent, in order.
    pub fn unsent(&self) -> impl Iterator<Item = &WriteRequest> {
        self.pieces.iter().rev()
    }

    /// Returns whether smaller pieces might be taken where this one was not.
    fn may_be_too_large(&mut self, delivery: &Delivery) -> bool {
        match delivery.answer().map(|it| it.meaning) {
            Some(Meaning::TooLarge | Meaning::OverBurst) => true,
            Some(Meaning::RateLimit) if may_be_over_burst(&delivery.message()) => {
                self.limited_count = self.limited_count.saturating_add(1);
                self.limited_count > LIMITED_MAX
            }
            _ => false,
        }
    }

    /// Splits a piece in two. Returns `None` if it can't be split, or if splitting has
    /// repeatedly not helped.
    fn halves(&mut self, piece: &WriteRequest, bytes_max: usize) -> Option<[WriteRequest; 2]> {
        if self.unsplittable_count >= UNSPLITTABLE_MAX {
            return None;
        }
        let halves = piece.halves(bytes_max).ok().flatten();
        self.unsplittable_count += u32::from(halves.is_none());
        halves
    }

    fn on_rejected(
        &mut self,
        piece: &WriteRequest,
        cause: LossCause,
        rejection: UndeliverableReason,
        to: Recipient<'_>,
    ) {
        to.on_lost(piece, cause, rejection.to_string());
        self.losses.rejection = Some(rejection);
    }
}

/// Sends a request with its own credentials, and if those are denied with its source's newest.
async fn send_with_newest_credentials(request: &WriteRequest, to: Recipient<'_>) -> Delivery {
    let (sources, own) = (to.context.sources, Credentials::of(request.head()));
    let renewed_head = || {
        let known = sources.find(request.source())?;
        let head = known.successor_of(&own, to.context.now())?.put_into(request.head());
        // The endpoint's own credentials may replace those of the source.
        let shown = |head: &[u8]| {
            to.endpoint().route.head_for_endpoint(head).map(|it| Credentials::of(&it))
        };
        (shown(&head) != shown(request.head()) && (to.may_send)()).then_some(head)
    };
    let is_expired = sources.find(request.source()).is_some_and(|known| known.has_expired(&own));
    let denied = match is_expired {
        true => None,
        false => match Delivery::of(&RequestFormats::of(request), to).await {
            delivery if delivery.outcome == Outcome::Denied => Some(delivery),
            delivery => return delivery,
        },
    };
    let renewed = match (renewed_head(), denied) {
        (None, Some(denied)) => return denied,
        (None, None) => request.clone(),
        (Some(head), denied) => {
            denied.into_iter().for_each(|it| it.discard(to.context));
            to.context.counters.add(Counter::CredentialsRenewed, 1);
            request.with_common_head(&head)
        }
    };
    let delivery = Box::pin(Delivery::of(&RequestFormats::of(&renewed), to)).await;
    match (delivery.outcome, is_expired) {
        (Outcome::Stored | Outcome::StoredChanged, false) => {
            sources.set_expired(request.source(), Some(&own))
        }
        // The newer credentials were denied too, so stop treating the request's own as expired.
        (Outcome::Denied, true) => sources.set_expired(request.source(), None),
        _ => {}
    }
    delivery
}
