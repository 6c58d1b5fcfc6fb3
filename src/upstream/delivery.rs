//! One attempt to deliver a remote write request to one endpoint.
//!
//! A 5xx never costs a valid sample: part of the storage may be down, and Prometheus would retry
//! forever. But some storages also respond 500 to every request that has an invalid series. So
//! after a 5xx we validate the request, and resend it without any invalid series.
//!
//! We never probe the storage to find the offending series. Its responses to parts of a request, or
//! to a test series, can't distinguish a series that it will never accept from one whose receiver
//! is restarting.

use crate::base::limits::RETRY_AFTER_MAX;
use crate::base::time::Millis;
use crate::upstream::conn::UpstreamConn;
use crate::upstream::exchange::{self, SendResult, answer_text, error_message, write_status};
use crate::upstream::formats::{RequestFormats, WriteResult, refuses_version};
use crate::upstream::loss_list::{Loss, LossCause};
use crate::upstream::recipient::Recipient;
use crate::wire::http::answer::{self, AnswerHead, WriteStatus};
use crate::wire::remote_write::invalid_series::{self, Repaired};
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::WriteRequest;

/// The result of one attempt.
pub struct Delivery {
    pub result: WriteResult,
    /// Number of samples dropped because their series are invalid. 0 if the request must be
    /// retried.
    pub invalid_samples: u64,
}

impl Delivery {
    pub async fn of(formats: &RequestFormats<'_>, to: Recipient<'_>) -> Delivery {
        Delivery::after(formats.request, to, formats.send(to).await).await
    }

    /// Returns whether a request that the caller has sent itself needs [`Delivery::resume`].
    #[inline]
    pub fn is_unfinished(protocol: Protocol, conn: &UpstreamConn, answer: &AnswerHead) -> bool {
        write_status(conn, answer) != WriteStatus::Taken || refuses_version(protocol, conn, answer)
    }

    /// Continues the delivery of a snappy request that the caller has already sent unchanged.
    pub async fn resume(request: &WriteRequest, to: Recipient<'_>, sent: SendResult) -> Delivery {
        let result = match sent {
            Ok((conn, answer)) => RequestFormats::of(request).after_answer(to, conn, answer).await,
            Err(error) => Err(error),
        };
        Delivery::after(request, to, result).await
    }

    async fn after(request: &WriteRequest, to: Recipient<'_>, result: WriteResult) -> Delivery {
        let delivery = match result {
            // Boxed to keep the future of the common case small.
            Ok(Some((conn, answer))) if answer.status >= 500 => {
                Box::pin(Delivery::without_invalid_series(request, to, conn, answer)).await
            }
            result => Delivery { result, invalid_samples: 0 },
        };
        match &delivery.result {
            Ok(Some((conn, answer))) => exchange::log_answer(to.context, to.id, conn, answer),
            Ok(None) => exchange::log_taken(to.context, to.id),
            Err(_) => {}
        }
        delivery
    }

    async fn without_invalid_series(
        request: &WriteRequest,
        to: Recipient<'_>,
        conn: UpstreamConn,
        answer: AnswerHead,
    ) -> Delivery {
        let repaired = invalid_series::repair(request, to.context.decoded_bytes_max).ok().flatten();
        // An endpoint that sends Retry-After is busy. Do not resend early if the repair has only
        // sorted labels.
        let pause = answer::retry_after(conn.head_of(&answer), to.context.clock.unix_now());
        let is_worth_a_try = |it: &Repaired| (it.series > 0 || pause.is_none()) && (to.may_send)();
        let Some(repaired) = repaired.filter(is_worth_a_try) else {
            return Delivery { result: Ok(Some((conn, answer))), invalid_samples: 0 };
        };
        let text = answer_text(&conn, &answer);
        exchange::discard(to.context, conn, &answer);
        let result = match &repaired.request {
            Some(valid) => RequestFormats::of(valid).send(to).await,
            None => Ok(None),
        };
        let mut delivery = Delivery { result, invalid_samples: 0 };
        if matches!(delivery.status(), Some(WriteStatus::Taken | WriteStatus::Rejected)) {
            delivery.invalid_samples = repaired.samples;
            log_invalid_series(to, (answer.status, &text), &repaired);
            let message = format!("answers {}: {text}", answer.status);
            let loss = to.loss_in(request, LossCause::Invalid, message);
            let (samples, examples) = (repaired.samples, repaired.named);
            to.context.losses.add(Loss { samples, examples, ..loss });
        }
        // Discard the 2xx, whose counts cover only a part of the request.
        if delivery.status() == Some(WriteStatus::Taken)
            && let Ok(Some((conn, answer))) = std::mem::replace(&mut delivery.result, Ok(None))
        {
            exchange::discard(to.context, conn, &answer);
        }
        delivery
    }

    /// Classifies the response. Returns `None` if there was none.
    pub fn status(&self) -> Option<WriteStatus> {
        let answer = self.result.as_ref().ok()?.as_ref();
        Some(answer.map_or(WriteStatus::Taken, |(conn, answer)| write_status(conn, answer)))
    }

    /// Describes the result, as in "answers 503: no ingester" or "can't be reached".
    pub fn message(&self) -> String {
        match &self.result {
            Ok(Some((conn, answer))) => error_message(conn, answer),
            Ok(None) => "has taken the request".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    /// Returns the Retry-After of a 429 or 5xx, capped at [`RETRY_AFTER_MAX`].
    pub fn retry_after(&self, to: Recipient<'_>) -> Option<Millis> {
        let answered = self.result.as_ref().ok()?.as_ref();
        let (conn, answer) = answered.filter(|_| self.status() >= Some(WriteStatus::Throttled))?;
        let asked = answer::retry_after(conn.head_of(answer), to.context.clock.unix_now())?;
        Some(asked.min(RETRY_AFTER_MAX))
    }
}

fn log_invalid_series(to: Recipient<'_>, (status, text): (u16, &str), repaired: &Repaired) {
    let (Repaired { series, samples, named, .. }, endpoint) = (repaired, to.endpoint());
    if *series == 0 || !endpoint.history.invalid_series_log_limit.allows(to.context.now()) {
        return;
    }
    let more = if *series > named.len() { " and more" } else { "" };
    let (name, named) = (&endpoint.name, named.join(", "));
    to.context.log.warn(&format!(
        "endpoint '{name}' answered {status} ({text}) and took all but {series} series of a request, \
         {samples} samples dropped: {named}{more}"
    ));
}
