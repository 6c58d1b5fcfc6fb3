//! Sends a request with the present content of an endpoint's secret files.
//!
//! The endpoint's route keeps the values of the start, and each attempt replaces them. Prometheus reads
//! the files for each request. An event loop must not, so a 401 or 403 has them read at once.

use crate::base::time::Millis;
use crate::credentials::credential::hide;
use crate::credentials::io::watched::Watched;
use crate::credentials::secret_source::with_values;
use crate::upstream::endpoint::{HeaderValues, Recipient, SecretFiles};
use crate::upstream::exchange::{self, OutgoingRequest, SendError, SendResult};
use crate::upstream::hop::Hop;
use crate::wire::http::redirect::CredentialPolicy;

/// The longest wait for the files.
const LOOK_TIMEOUT: Millis = Millis(2_000);

pub(super) async fn send(
    to: Recipient<'_>,
    hop: Hop<'_>,
    outgoing: &OutgoingRequest,
) -> SendResult {
    let files @ SecretFiles { headers, tls } = &to.endpoint().secret_files;
    if files.is_empty() || outgoing.credentials == CredentialPolicy::Removed {
        return hop.send(to, outgoing).await;
    }
    let (used, tls_since) = (headers.as_ref().map(Watched::current), files.tls_since());
    let mut sent = attempt(to, hop, outgoing, used.as_ref().map(|it| &it.value)).await;
    if !is_denied(&sent) {
        used.filter(|_| is_accepted(&sent)).inspect(|it| it.on_accepted());
        return sent;
    }
    let looks = (headers.as_ref().map(Watched::look), tls.as_ref().map(Watched::look));
    let has_looked = || looks.0.iter().all(|it| it()) && looks.1.iter().all(|it| it());
    to.wait_until(LOOK_TIMEOUT, has_looked).await;

    let current = headers.as_ref().map(Watched::current);
    let has_changed = files.tls_since() != tls_since
        || current.as_ref().map(|it| it.since) != used.map(|it| it.since);
    if has_changed {
        discard(to, sent);
        sent = attempt(to, hop, outgoing, current.as_ref().map(|it| &it.value)).await;
        current.as_ref().filter(|_| is_accepted(&sent)).inspect(|it| it.on_accepted());
    }
    if let Some(current) = current.filter(|_| is_denied(&sent))
        && let Some(fallback) = current.fallback()
    {
        discard(to, sent);
        sent = attempt(to, hop, outgoing, Some(fallback)).await;
        if is_accepted(&sent) {
            to.endpoint().last_error.note(to.context.now(), || {
                "denies the new credentials from its secret files, so the old ones are still sent".into()
            });
        }
    }
    sent
}

async fn attempt(
    to: Recipient<'_>,
    hop: Hop<'_>,
    outgoing: &OutgoingRequest,
    values: Option<&HeaderValues>,
) -> SendResult {
    if !(to.may_send)() {
        return Err(SendError::NotLeading);
    }
    let head = values.map(|it| with_values(outgoing.head(), it)).filter(|it| it != outgoing.head());
    let renewed = head.map(|it| outgoing.with_other_head(it));
    let (mut conn, answer) = hop.send(to, renewed.as_ref().unwrap_or(outgoing)).await?;
    if is_denial(answer.status) {
        // A gateway may quote the secret that it denies.
        exchange::await_error_message(to.context, to.slot, &mut conn, &answer).await;
        for (_, value) in values.into_iter().flatten() {
            hide(
                value.0.rsplit(' ').next().unwrap_or_default(),
                &mut conn.reader.bytes[answer.bytes..],
            );
        }
    }
    Ok((conn, answer))
}

fn discard(to: Recipient<'_>, sent: SendResult) {
    sent.into_iter().for_each(|(conn, answer)| exchange::discard(to.context, conn, &answer));
}

fn is_denial(status: u16) -> bool {
    matches!(status, 401 | 403)
}

fn is_denied(sent: &SendResult) -> bool {
    sent.as_ref().is_ok_and(|(_, it)| is_denial(it.status))
}

fn is_accepted(sent: &SendResult) -> bool {
    sent.as_ref().is_ok_and(|(_, it)| it.status < 300)
}
