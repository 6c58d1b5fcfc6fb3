//! Falls back to snappy or to remote write 1.0 for endpoints that refuse zstd or 2.0.
//!
//! An endpoint refuses zstd with 415, or with 400 if it ignores `Content-Encoding`. It refuses 2.0
//! with 415, or with a 400 or 2xx that has no written counts: such a storage reads the request as
//! an empty 1.0 request. The request is then resent in snappy or in 1.0, and later requests are
//! converted straight away.
//!
//! The source never sees the refusal. Most senders would drop the data; a queued request was
//! acknowledged long ago; and a retry would send duplicates to the endpoints that do accept the
//! format.

use std::cell::OnceCell;

use crate::runtime::metrics::{AnswerClass, Counter};
use crate::upstream::conn::UpstreamConn;
use crate::upstream::endpoint::Endpoint;
use crate::upstream::exchange::{self, SendError, SendResult, write_status};
use crate::upstream::recipient::Recipient;
use crate::wire::http::answer::{AnswerHead, WriteStatus, has_written_counts};
use crate::wire::remote_write::encoding::Encoding;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::WriteRequest;

const BAD_REQUEST: u16 = 400;
const UNSUPPORTED_MEDIA_TYPE: u16 = 415;

/// An endpoint's response for the source. `None` means that the endpoint accepted a converted
/// request, and its response would mislead the source.
pub type WriteResult = Result<Option<(UpstreamConn, AnswerHead)>, SendError>;

/// A request and its cached conversions, each made when an endpoint first needs it.
#[derive(Debug)]
pub struct RequestFormats<'r> {
    pub request: &'r WriteRequest,
    /// Holds `None` if the body can't be decoded.
    in_snappy: OnceCell<Option<WriteRequest>>,
    in_version_1: OnceCell<Option<WriteRequest>>,
}

impl<'r> RequestFormats<'r> {
    pub fn of(request: &'r WriteRequest) -> RequestFormats<'r> {
        RequestFormats { request, in_snappy: OnceCell::new(), in_version_1: OnceCell::new() }
    }

    /// Sends the request in a format that the endpoint takes.
    pub async fn send(&self, to: Recipient<'_>) -> WriteResult {
        if to.endpoint().is_trial {
            to.context.counters.add_endpoint_answer(to.id.0, AnswerClass::of_status(204), None);
            return Ok(None);
        }
        let refusal = &to.endpoint().history.version_2_unsupported;
        if self.request.protocol() == Protocol::V2 && refusal.is_on(to.context.now()) {
            match self.send_version_1(to).await? {
                // A different server, which refuses 1.0, now has this address.
                Some((conn, answer)) if answer.status == UNSUPPORTED_MEDIA_TYPE => {
                    exchange::discard(to.context, conn, &answer);
                    refusal.end();
                }
                answered => return Ok(answered),
            }
        }
        let (conn, answer) = match self.request.encoding() {
            Encoding::Snappy => to.send(self.request).await?,
            Encoding::Zstd => Box::pin(self.send_zstd(to)).await?,
        };
        self.after_answer(to, conn, answer).await
    }

    /// Sends the request again in 1.0 if this answer refuses 2.0.
    pub async fn after_answer(
        &self,
        to: Recipient<'_>,
        conn: UpstreamConn,
        answer: AnswerHead,
    ) -> WriteResult {
        // A 400 may instead be about the samples, in which case 1.0 won't help.
        let is_certain = answer.status != BAD_REQUEST;
        if !refuses_version(self.request.protocol(), &conn, &answer)
            || !is_certain && self.version_1(to).is_none()
        {
            return Ok(Some((conn, answer)));
        }
        exchange::discard(to.context, conn, &answer);
        let sent = self.send_version_1(to).await;
        let Endpoint { name, history, .. } = to.endpoint();
        if (is_certain || matches!(sent, Ok(None)))
            && history.version_2_unsupported.begin(to.context.now())
        {
            let line = format!("endpoint '{name}' does not take remote write 2.0, and gets 1.0");
            to.context.log.info(&line);
        }
        sent
    }

    fn version_1(&self, to: Recipient<'_>) -> Option<&WriteRequest> {
        let write = || self.request.in_version_1(to.context.decoded_bytes_max).ok();
        self.in_version_1.get_or_init(write).as_ref()
    }

    async fn send_version_1(&self, to: Recipient<'_>) -> WriteResult {
        let request = self.version_1(to).ok_or(SendError::NotConvertible)?;
        let (conn, answer) = to.send_again(request, Counter::Downgraded).await?;
        if write_status(&conn, &answer) != WriteStatus::Taken {
            return Ok(Some((conn, answer)));
        }
        // A 1.0 response has no written counts, so a 2.0 sender would assume that everything
        // failed.
        exchange::discard(to.context, conn, &answer);
        Ok(None)
    }

    async fn send_zstd(&self, to: Recipient<'_>) -> SendResult {
        let (context, Endpoint { name, history, .. }) = (to.context, to.endpoint());
        let write = || self.request.in_snappy(context.decoded_bytes_max).ok();
        let in_snappy = || self.in_snappy.get_or_init(write).as_ref();
        if history.zstd_unsupported.is_on(context.now())
            && let Some(in_snappy) = in_snappy()
        {
            return to.send_again(in_snappy, Counter::Reencoded).await;
        }
        let (conn, answer) = to.send(self.request).await?;
        if !matches!(answer.status, BAD_REQUEST | UNSUPPORTED_MEDIA_TYPE) {
            return Ok((conn, answer));
        }
        let Some(in_snappy) = in_snappy() else { return Ok((conn, answer)) };
        exchange::discard(context, conn, &answer);
        let sent = to.send_again(in_snappy, Counter::Reencoded).await;
        // The 400 may have been about the samples, in which case snappy has not helped.
        let is_taken = sent.as_ref().is_ok_and(|(_, answer)| (200..300).contains(&answer.status));
        if (is_taken || answer.status == UNSUPPORTED_MEDIA_TYPE)
            && history.zstd_unsupported.begin(context.now())
        {
            context.log.info(&format!("endpoint '{name}' does not take zstd, and gets snappy"));
        }
        sent
    }
}

/// Returns whether an answer may mean that the endpoint does not know the request's version.
#[inline]
pub fn refuses_version(protocol: Protocol, conn: &UpstreamConn, answer: &AnswerHead) -> bool {
    protocol == Protocol::V2
        && match (answer.status, write_status(conn, answer)) {
            (BAD_REQUEST, _) | (_, WriteStatus::Taken) => !has_written_counts(conn.head_of(answer)),
            (status, _) => status == UNSUPPORTED_MEDIA_TYPE,
        }
}
