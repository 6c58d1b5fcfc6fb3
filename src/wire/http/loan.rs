//! The paths to which an endpoint lends its credentials, and a request's head without them.

use crate::wire::http::head::{Head, target_path};
use crate::wire::http::rewrite::{AddedHeaders, Route, TargetMapping};
use crate::wire::http::storage_path::{PathKind, is_listed};
use crate::wire::http::tenant::TenantHeaders;

/// Parts of the names of parameters that carry a credential.
const SECRET_WORDS: [&str; 8] = ["auth", "cred", "key", "pass", "secret", "sig", "token", "user"];

/// The rules of an endpoint that has credentials, and leaves the path to its senders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoanRules {
    /// The path of the endpoint's URL.
    pub prefix: Vec<u8>,
    /// `lend_credentials_to`: senders' paths, or their beginnings before a `*`.
    pub further_paths: Vec<String>,
    /// A client certificate belongs to the connection, and can't be left out for one request.
    pub has_client_certificate: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loan {
    Granted,
    /// The path is unknown. Well-formed remote write gets the credentials, but its sender no body of a 2xx.
    IfRemoteWrite,
    Denied,
}

impl LoanRules {
    pub fn judge(&self, head: &Head<'_>) -> Loan {
        let path = target_path(head.target);
        match PathKind::of(&self.prefix, path) {
            PathKind::Write if ["POST", "PUT"].contains(&head.method) => Loan::Granted,
            _ if is_listed(&self.further_paths, path) => Loan::Granted,
            PathKind::Unknown => Loan::IfRemoteWrite,
            PathKind::Write | PathKind::Guarded => Loan::Denied,
        }
    }
}

/// Returns whether a `name=value` of an endpoint's URL looks like a credential. Influx calls them `u` and `p`.
pub fn is_secret_parameter(pair: &[u8]) -> bool {
    let name = lowercase_before(b'=', pair);
    ["u", "p"].contains(&&*name) || SECRET_WORDS.iter().any(|it| name.contains(it))
}

/// Writes a head for an endpoint, without its authorization, headers and secret parameters. If the endpoint
/// sets a tenant, the sender must not choose another in its place.
pub fn head_without_credentials(
    route: &Route,
    tenants: &TenantHeaders,
    head: &Head<'_>,
) -> Vec<u8> {
    let parameters =
        route.target.query.split(|it| *it == b'&').filter(|it| !is_secret_parameter(it));
    let target = TargetMapping {
        path: route.target.path.clone(),
        query: Vec::from_iter(parameters).join(&b'&'),
    };
    let mut whole = Vec::new();
    Route { target, authorization: None, added: AddedHeaders::default(), ..route.clone() }
        .append_head(head, &mut whole);
    let chooses_tenant = |line: &[u8]| {
        let name = lowercase_before(b':', line);
        route.added.replaces(&name) && tenants.may_contain(&name)
    };
    whole
        .split_inclusive(|it| *it == b'\n')
        .filter(|it| !chooses_tenant(it))
        .flatten()
        .copied()
        .collect()
}

fn lowercase_before(separator: u8, text: &[u8]) -> String {
    String::from_utf8_lossy(text.split(|it| *it == separator).next().unwrap_or_default())
        .to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::http::head::header_room;

    #[test]
    fn a_sender_cannot_choose_the_tenant_by_a_configured_header_that_the_endpoint_sets() {
        let added = AddedHeaders::new([("X-Team", "ours"), ("X-Tenant", "ours"), ("X-A", "ours")]);
        let text = "GET /q HTTP/1.1\r\nHost: a\r\nX-Team: b\r\nX-Tenant: b\r\nX-A: b\r\n\r\n";
        let mut room = header_room();
        let head = Head::parse_whole(text.as_bytes(), &mut room).expect("a good head");
        let tenants = TenantHeaders::with(&["x-team".to_owned()]);
        let sent = head_without_credentials(&Route { added, ..Route::common() }, &tenants, &head);
        let sent = String::from_utf8(sent).expect("text");
        assert!(sent.contains("X-A: b") && !sent.contains("X-Te"), "{sent}");
    }
}
