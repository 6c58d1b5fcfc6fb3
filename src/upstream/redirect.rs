//! Follows the redirects of an endpoint.
//!
//! As in Prometheus, every request goes to the endpoint first and then to the redirect's target,
//! since an endpoint may name a different server each time. The log and the status show the final
//! URL, so that an operator can configure it and avoid the detour.

use crate::upstream::conn::{Destination, UpstreamConn};
use crate::upstream::endpoint::Recipient;
use crate::upstream::exchange::{self, OutgoingRequest, SendError, SendResult};
use crate::upstream::hop::Hop;
use crate::upstream::renewal;
use crate::wire::http::answer::AnswerHead;
use crate::wire::http::redirect::{
    CredentialPolicy, HOPS_MAX, location, may_send_credentials, next_url, redirected_head,
};
use crate::wire::http::url::{Scheme, Url, redacted};

/// Follows redirects, starting with `answer`. A redirect that can't be followed becomes an error,
/// so that the source retries: it must neither drop the data nor bypass this proxy.
pub(super) async fn follow(
    to: Recipient<'_>,
    outgoing: &OutgoingRequest,
    (mut conn, mut answer): (UpstreamConn, AnswerHead),
) -> SendResult {
    let (Recipient { context, id, may_send, .. }, endpoint) = (to, to.endpoint());
    let give_up = |status: u16, location: Option<&str>, why: &str| {
        let to = location.map_or(String::new(), |it| format!(" to {}", redacted(it)));
        let text = format!("redirects{to} ({status}), which is not followed: {why}");
        endpoint.last_error.note(context.now(), || text);
        SendError::Redirected
    };
    let head = outgoing.head();
    let scheme = if endpoint.tls.is_some() { Scheme::Https } else { Scheme::Http };
    let Some(mut url) = url_of(scheme, &endpoint.route.host, head) else {
        return Err(give_up(answer.status, None, "its own url can't be read"));
    };
    let first_host = url.host.clone();
    let mut credentials = CredentialPolicy::Kept;
    for _ in 0..HOPS_MAX {
        let location = location(conn.head_of(&answer)).map(str::to_owned);
        exchange::discard(context, conn, &answer);
        let give_up = |why: &str| give_up(answer.status, location.as_deref(), why);
        url = next_url(answer.status, location.as_deref(), &url)
            .map_err(|fault| give_up(&fault.to_string()))?;
        let Some(tls_for_host) = &endpoint.redirects.tls else {
            return Err(give_up("follow_redirects is false"));
        };
        if endpoint.credentials.is_some() && scheme == Scheme::Https && url.scheme == Scheme::Http {
            return Err(give_up("the credentials would go without TLS"));
        }
        // As in Go, credentials stay removed once the request has left their host.
        if !may_send_credentials(&first_host, &url.host) {
            credentials = CredentialPolicy::Removed;
        }
        let server = endpoint
            .redirects
            .server_of(&url, (tls_for_host, endpoint.secret_files.tls_since()), context.log)
            .map_err(|error| give_up(&error.to_string()))?;
        let advice = || {
            let url = redacted(&url.to_string());
            format!("redirects to {url}, so each request goes out twice")
        };
        // Other threads resolve a new server's name and load its TLS files.
        let is_known = || server.tls.get().is_some() && !server.addresses.now().is_empty();
        to.wait_until(endpoint.remote_timeout, is_known).await;
        if let Some(Err(fault)) = server.tls.get() {
            return Err(give_up(fault));
        }
        if !may_send() {
            return Err(SendError::NotLeading);
        }
        let destination = Destination::Redirected(id, endpoint.config_version, server.number);
        let (added, tenants) = (&endpoint.route.added, &endpoint.tenant_headers);
        let mut outgoing =
            outgoing.with_other_head(redirected_head(head, &url, credentials, added, tenants));
        // Otherwise the present content of the secret files would be put back in.
        if credentials == CredentialPolicy::Removed {
            outgoing.credentials = credentials;
        }
        let credentials = endpoint
            .credentials
            .as_ref()
            .filter(|_| outgoing.credentials == CredentialPolicy::Kept);
        let hop = Hop { destination, credentials, proxy: server.way_out.plain_proxy() };
        (conn, answer) = renewal::send(to, hop, &outgoing).await?;
        if answer.status < 300 {
            endpoint.last_error.note(context.now(), advice);
        }
        if !(300..=399).contains(&answer.status) {
            return Ok((conn, answer));
        }
    }
    Err(give_up(answer.status, None, "there are too many redirects"))
}

/// The URL of a request, from its head.
fn url_of(scheme: Scheme, host: &[u8], head: &[u8]) -> Option<Url> {
    let target = head.split(|byte| *byte == b' ').nth(1)?;
    let (host, target) = (str::from_utf8(host).ok()?, str::from_utf8(target).ok()?);
    Url::parse(&format!("{}://{host}{target}", scheme.text())).ok()
}
