//! Tells from a request's `User-Agent` how its sender behaves.

use httparse::Header;

use crate::wire::http::answer::header_values;
use crate::wire::http::meaning::{WriteAnswer, WriteStatus};

/// Prometheus drops a request on any 4xx, but vmagent only on 400, 409 and 415. A 413 does not count
/// as retried, nor a 422, because no retry of it can succeed.
pub fn is_retried(head: &[u8], status: u16) -> bool {
    status >= 400
        && matches!(
            WriteAnswer::of(status, "").status,
            WriteStatus::Denied | WriteStatus::Throttled
        )
        && header_values(head, b"user-agent").any(|it| it.starts_with(b"vmagent"))
}

/// Returns whether the status is a denial, such as 401 or 404, that this sender waits out, as it would a 5xx.
pub fn is_denial_retried(head: &[u8], status: u16) -> bool {
    status != 429 && is_retried(head, status)
}

/// Returns whether a sender keeps no database of its own. A Prometheus in agent mode does not say so.
pub fn is_agent(headers: &[Header<'_>]) -> bool {
    const AGENTS: [&str; 6] =
        ["vmagent", "alloy", "grafanaagent", "opentelemetry", "otelcol", "telegraf"];
    let mut values = headers.iter().filter(|it| it.name.eq_ignore_ascii_case("user-agent"));
    values.any(|it| {
        let begins = |name: &&str| {
            it.value.get(..name.len()).is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
        };
        AGENTS.iter().any(begins)
    })
}

pub fn is_prometheus(headers: &[Header<'_>]) -> bool {
    headers.iter().any(|it| {
        it.value.starts_with(b"Prometheus/") && it.name.eq_ignore_ascii_case("user-agent")
    })
}
