//! Puts a remote write request into the queues of endpoints.
//!
//! A source retries its request when any endpoint has failed. A queue recognises the retry by a
//! hash, and does not store it twice.

use std::cell::OnceCell;
use std::future::{Future, ready};
use std::hash::Hasher as _;
use std::pin::Pin;

use twox_hash::{XxHash3_64, XxHash3_128};

use crate::base::source_key::SourceKey;
use crate::election::source::GroupName;
use crate::proxy::core::{Core, CoreSettings};
use crate::queue::io::handle::{PendingAppends, QueueHandle};
use crate::queue::io::inbox::Append;
use crate::runtime::metrics::Counter;
use crate::upstream::conn::EndpointId;
use crate::wire::http::credentials::is_credential_line;
use crate::wire::http::reply::Refusal;
use crate::wire::http::tenant::TenantHeaders;
use crate::wire::remote_write::write_request::WriteRequest;

/// Completes when a queue has stored or refused the request.
pub type PendingAppend<'s> = Pin<Box<dyn Future<Output = Result<(), Refusal>> + 's>>;

/// The origin of a request that is appended to a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Appender {
    /// A live request, which its source retries if the queue refuses it.
    Source,
    /// A held request that has become due. The queue's limit for a source whose credentials are
    /// denied does not apply, because the whole group waits for this request.
    Replay,
}

/// One request on its way into the queues.
pub struct Queueing<'s> {
    core: &'s Core,
    config: &'s CoreSettings,
    request: &'s WriteRequest,
    name: &'s GroupName,
    /// Computed at the first append.
    keys: OnceCell<Keys>,
}

/// What a queue knows a request by.
#[derive(Clone, Copy)]
struct Keys {
    /// A hash of the request's tenant and group.
    group: SourceKey,
    tenant: SourceKey,
    /// The digest of the body.
    digest: u128,
    /// A hash of the body and the identifying headers, by which a queue recognises a retry.
    hash: u128,
}

impl<'s> Queueing<'s> {
    /// Prepares a request for queueing. Its head must be endpoint-independent: each queue rewrites
    /// the head when it sends the request.
    pub fn of(
        core: &'s Core,
        config: &'s CoreSettings,
        name: &'s GroupName,
        request: &'s WriteRequest,
    ) -> Queueing<'s> {
        Queueing { core, config, request, name, keys: OnceCell::new() }
    }

    fn keys(&self) -> Keys {
        *self.keys.get_or_init(|| {
            let (GroupName { tenant, group, .. }, digest) = (self.name, self.request.digest());
            let tenant_headers = &self.config.identity_config.tenant_headers;
            Keys {
                group: SourceKey::of(&[tenant, group]),
                tenant: SourceKey::of(&[tenant]),
                digest,
                hash: request_hash(self.request.head(), digest, tenant_headers),
            }
        })
    }

    /// Begins to store the request in an endpoint's queue.
    pub fn append(
        &self,
        id: EndpointId,
        queue: &'s QueueHandle,
        appender: Appender,
    ) -> PendingAppend<'s> {
        let (core, Keys { group, tenant, digest, hash }) = (self.core, self.keys());
        if appender == Appender::Source && queue.depth().refuses(self.request.source()) {
            core.handle.counters.add(Counter::QueueRefused, 1);
            return Box::pin(ready(Err(Refusal::QueueFull)));
        }
        let (request, source) = (self.request.clone(), self.request.source());
        let time = core.clock.unix_now();
        let append = Append { request, source, group, tenant, time, digest, hash: Some(hash) };
        let (sends, counters) = (|| core.senders.send_pending(id), &core.handle.counters);
        if let Some(stored) = PendingAppends::append_now(queue, &append, sends, counters) {
            return Box::pin(ready(stored));
        }
        let due = core.now().after(self.config.endpoints.of(id).remote_timeout);
        Box::pin(async move {
            core.appends.append(queue, append, &core.deadlines.slot(), due, counters).await
        })
    }

    /// Marks the request as finished at every endpoint. An identical request after this is not a
    /// retry, and is stored again.
    pub fn on_stored_everywhere(&self) {
        let Some(keys) = self.keys.get() else { return };
        let queues = self.config.queued.iter().chain(&self.config.outage_queues);
        queues.for_each(|(_, queue)| queue.stored_everywhere(keys.group, keys.hash));
    }
}

/// Hashes everything that identifies a request: its target, body, format headers, tenant and
/// credentials.
///
/// Other headers are ignored. A proxy in front of us may change tracing headers on every retry, and
/// each retry would then be stored.
fn request_hash(head: &[u8], digest: u128, tenant_headers: &TenantHeaders) -> u128 {
    let mut meaning = XxHash3_64::default();
    let mut lines = head.split_inclusive(|byte| *byte == b'\n');
    meaning.write(lines.next().unwrap_or_default());
    for line in lines {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        let is_of_body =
            HASHED_HEADERS.iter().any(|meaningful| name.eq_ignore_ascii_case(meaningful));
        if is_of_body || is_credential_line(line) || tenant_headers.contain(name) {
            meaning.write(line);
        }
    }
    XxHash3_128::oneshot_with_seed(meaning.finish(), &digest.to_le_bytes())
}

/// Headers that describe a body's format.
const HASHED_HEADERS: [&[u8]; 3] =
    [b"content-type", b"content-encoding", b"x-prometheus-remote-write-version"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;

    fn hash(target: &str, lines: &str, body: &[u8]) -> u128 {
        let head = format!("POST {target} HTTP/1.1\r\n{lines}\r\n");
        let request = WriteRequest::new([head.as_bytes(), body].concat(), head.len(), Protocol::V1);
        let headers = TenantHeaders::with(&["Team".to_owned()]);
        request_hash(request.head(), request.digest(), &headers)
    }

    #[test]
    fn a_request_is_known_by_where_it_goes_what_it_is_and_whose() {
        let one = hash("/w", "X-Scope-OrgID: 1\r\n", b"body");
        let others = [
            ("/w", "X-Scope-OrgID: 1\r\n", "other"),
            ("/w?a=b", "X-Scope-OrgID: 1\r\n", "body"),
            ("/w", "X-Scope-OrgID: 2\r\n", "body"),
            ("/w", "THANOS-TENANT: 1\r\n", "body"),
            ("/w", "team: 1\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nauthorization: Bearer a\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nAUTHORIZATION: Bearer b\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nContent-Type: a\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nContent-Encoding: a\r\n", "body"),
            ("/w", "X-Scope-OrgID: 1\r\nX-Prometheus-Remote-Write-Version: 2\r\n", "body"),
            ("/w", "", "body"),
        ];
        let mut known = vec![one];
        for (target, lines, body) in others {
            let hash = hash(target, lines, body.as_bytes());
            assert!(!known.contains(&hash), "{target} {lines} {body}");
            known.push(hash);
        }
    }

    #[test]
    fn what_is_written_anew_at_each_try_makes_no_other_request_of_it() {
        let own = "X-Scope-OrgID: 1\r\nContent-Type: a\r\n";
        let one = hash("/w", own, b"body");
        for line in [
            "Retry-Attempt: 3",
            "traceparent: 00-1",
            "X-Request-Id: 1",
            "X-Amzn-Trace-Id: Root=1",
            "X-B3-TraceId: 1",
            "uber-trace-id: 1",
            "X-Forwarded-For: 10.0.0.1",
        ] {
            assert_eq!(hash("/w", &format!("{line}\r\n{own}"), b"body"), one, "{line}");
        }
    }
}
