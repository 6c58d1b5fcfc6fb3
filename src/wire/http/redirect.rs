//! Redirects of an endpoint: the URL that an answer names, and the head for it.
//!
//! The rules are those of Go's HTTP client, which Prometheus uses. After 307 and 308 the same
//! request goes to the new URL. After 301, 302 and 303 it would become a GET without the data, so
//! these are not followed. Unlike Go, we also keep API keys and the endpoint's own headers from
//! another host.

use std::fmt;

use crate::wire::http::answer::header_values;
use crate::wire::http::credentials::CREDENTIAL_HEADERS;
use crate::wire::http::loan::is_secret_parameter;
use crate::wire::http::rewrite::AddedHeaders;
use crate::wire::http::tenant::TenantHeaders;
use crate::wire::http::url::{Url, UrlFault};

/// Limit on the redirects followed for one request, as in Go.
pub const HOPS_MAX: usize = 10;

/// Reasons not to follow a redirect.
#[derive(Debug, PartialEq, Eq)]
pub enum RedirectFault {
    /// This status would turn the request into a GET, or is no redirect to follow.
    Status(u16),
    /// The answer names no URL.
    NoLocation,
    Location(UrlFault),
}

impl fmt::Display for RedirectFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RedirectFault::Status(status) => {
                write!(f, "data is not sent on after {status}, only after 307 and 308")
            }
            RedirectFault::NoLocation => f.write_str("it names no url"),
            RedirectFault::Location(fault) => write!(f, "that url {fault}"),
        }
    }
}

/// Value of `Location` in the head of an answer.
pub fn location(head: &[u8]) -> Option<&str> {
    let line = header_values(head, b"location").next()?;
    str::from_utf8(line).ok().filter(|location| !location.is_empty())
}

/// The URL to which an answer with this status sends the request that went to `from`.
pub fn next_url(status: u16, location: Option<&str>, from: &Url) -> Result<Url, RedirectFault> {
    if !matches!(status, 307 | 308) {
        return Err(RedirectFault::Status(status));
    }
    let location = location.ok_or(RedirectFault::NoLocation)?;
    // Fragments are never sent to a server.
    let location = location.split('#').next().unwrap_or_default();
    let (scheme, authority) = (from.scheme.text(), &from.authority);
    let has_scheme = location.split(['/', '?']).next().is_some_and(|first| first.ends_with(':'));
    let whole = if has_scheme {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else {
        let folder = match location.starts_with('?') {
            true => from.path.as_str(),
            false => from.path.rfind('/').map_or("/", |end| &from.path[..=end]),
        };
        format!("{scheme}://{authority}{folder}{location}")
    };
    Url::parse(&whole).map_err(RedirectFault::Location)
}

/// Returns whether credentials for the first host may be sent to the second: the same host, or one
/// of its subdomains. Ports are ignored.
pub fn may_send_credentials(first: &str, second: &str) -> bool {
    let (first, second) = (first.to_ascii_lowercase(), second.to_ascii_lowercase());
    let is_name = second.contains(|c: char| c.is_ascii_alphabetic()) && !second.starts_with('[');
    let is_below = || second.strip_suffix(&first).is_some_and(|rest| rest.ends_with('.'));
    first == second || (is_name && is_below())
}

/// Whether a redirected request keeps its credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialPolicy {
    Kept,
    /// The redirect leads to a host that the credentials are not meant for.
    Removed,
}

/// Headers that Go removes for another host, whoever has set them.
const SENSITIVE_HEADERS: [&str; 4] = ["authorization", "cookie", "cookie2", "www-authenticate"];

/// Rewrites a request head for the redirect's URL. `added` are the endpoint's configured headers. Any
/// of them may be a secret, so they count as credentials. Only one that names the tenant does not:
/// without it, the samples would reach another tenant.
pub fn redirected_head(
    head: &[u8],
    to: &Url,
    credentials: CredentialPolicy,
    added: &AddedHeaders,
    tenants: &TenantHeaders,
) -> Vec<u8> {
    let mut lines = head.split_inclusive(|byte| *byte == b'\n');
    let method = lines.next().and_then(|first| first.split(|byte| *byte == b' ').next());
    let mut out = Vec::with_capacity(head.len() + to.authority.len() + to.path.len());
    out.extend_from_slice(method.unwrap_or_default());
    let path = if to.path.is_empty() { "/" } else { &to.path };
    let mark = if to.query.is_empty() { "" } else { "?" };
    for part in [" ", path, mark, &to.query, " HTTP/1.1\r\nHost: ", &to.authority, "\r\n"] {
        out.extend_from_slice(part.as_bytes());
    }
    let is_dropped = |line: &[u8]| {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
        let is_own_secret = |own: &str| {
            added.replaces(own) && (is_secret_parameter(name) || !tenants.may_contain(own))
        };
        let is_credential = || {
            SENSITIVE_HEADERS.into_iter().chain(CREDENTIAL_HEADERS).any(is)
                || str::from_utf8(name).is_ok_and(is_own_secret)
        };
        is("host") || (credentials == CredentialPolicy::Removed && is_credential())
    };
    lines.filter(|line| !is_dropped(line)).for_each(|line| out.extend_from_slice(line));
    out
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::wire::http::url::Scheme;

    fn url(text: &str) -> Url {
        Url::parse(text).expect(text)
    }

    #[test]
    fn a_location_is_read_against_the_url_that_was_asked() {
        let from = url("https://a:8443/api/v1/write?x=1");
        let cases = [
            ("http://b/w?y=2", "http://b/w?y=2"),
            ("HTTPS://b", "https://b"),
            ("//b:1/w#top", "https://b:1/w"),
            ("/push", "https://a:8443/push"),
            ("push?z", "https://a:8443/api/v1/push?z"),
            ("?z", "https://a:8443/api/v1/write?z"),
            ("/w?next=http://b", "https://a:8443/w?next=http://b"),
        ];
        for (location, expected) in cases {
            assert_eq!(next_url(308, Some(location), &from), Ok(url(expected)), "{location}");
        }
        assert_eq!(
            next_url(307, Some("/w"), &url("http://a")).map(|it| it.scheme),
            Ok(Scheme::Http)
        );
    }

    #[test]
    fn what_would_lose_the_data_is_not_followed() {
        let from = url("http://a/w");
        for status in [300, 301, 302, 303, 304] {
            let next = next_url(status, Some("http://b/w"), &from);
            assert_eq!(next, Err(RedirectFault::Status(status)));
        }
        assert_eq!(next_url(308, None, &from), Err(RedirectFault::NoLocation));
        let ftp = next_url(308, Some("ftp://b/w"), &from);
        assert_eq!(ftp, Err(RedirectFault::Location(UrlFault::Scheme)));
        let secret = next_url(308, Some("http://me:secret@b/w"), &from);
        assert_eq!(secret, Err(RedirectFault::Location(UrlFault::Credentials)));
    }

    #[test]
    fn a_location_is_found_however_it_is_written() {
        let of = |lines: &str| {
            let head = format!("HTTP/1.1 308 Moved\r\n{lines}\r\n\r\n");
            location(head.as_bytes()).map(str::to_owned)
        };
        assert_eq!(of("A: b\r\nLOCATION:  /w \r\nC: d").as_deref(), Some("/w"));
        assert_eq!((of("Location:"), of("X-Location: /w")), (None, None));
    }

    #[test]
    fn credentials_stay_with_their_host_and_its_subdomains() {
        for second in ["a.org", "A.ORG", "sub.a.org"] {
            assert!(may_send_credentials("a.org", second), "{second}");
        }
        for second in ["b.org", "ba.org", "org", "a.org.evil"] {
            assert!(!may_send_credentials("a.org", second), "{second}");
        }
        assert!(may_send_credentials("10.0.0.1", "10.0.0.1"));
        assert!(!may_send_credentials("0.0.1", "10.0.0.1"), "an address has no subdomains");
    }

    #[test]
    fn a_head_goes_on_with_another_target_and_without_credentials_of_another_host() {
        let head = b"POST /w?k=v HTTP/1.1\r\nHost: a\r\nAUTHORIZATION: Basic eA==\r\n\
                     X-Scope-OrgID: t\r\nContent-Length: 3\r\n\r\n";
        let written = |to: &str, credentials| {
            let (added, tenants) = Default::default();
            let head = redirected_head(head, &url(to), credentials, &added, &tenants);
            String::from_utf8(head).expect("text")
        };
        let expected = "POST /x?y HTTP/1.1\r\nHost: b:1\r\nAUTHORIZATION: Basic eA==\r\n\
                        X-Scope-OrgID: t\r\nContent-Length: 3\r\n\r\n";
        assert_eq!(written("http://b:1/x?y", CredentialPolicy::Kept), expected);
        let expected =
            "POST / HTTP/1.1\r\nHost: b\r\nX-Scope-OrgID: t\r\nContent-Length: 3\r\n\r\n";
        assert_eq!(written("http://b", CredentialPolicy::Removed), expected);
    }

    #[test]
    fn of_api_keys_and_the_endpoints_own_headers_only_the_tenant_goes_to_another_host() {
        let all = "api-key: 1\r\nX-Own: 2\r\nX-Tenant-Token: 3\r\nX-Scope-OrgID: 4\r\nX-A: 5\r\n";
        let head = |lines: &str| format!("POST /w HTTP/1.1\r\nHost: b\r\n{lines}\r\n").into_bytes();
        let own =
            AddedHeaders::new(["X-Own", "X-Tenant-Token", "X-Scope-OrgID"].map(|it| (it, "")));
        let written = |credentials| {
            let tenants = TenantHeaders::default();
            redirected_head(&head(all), &url("http://b/w"), credentials, &own, &tenants)
        };
        assert_eq!(written(CredentialPolicy::Kept), head(all));
        assert_eq!(written(CredentialPolicy::Removed), head("X-Scope-OrgID: 4\r\nX-A: 5\r\n"));
    }
}
