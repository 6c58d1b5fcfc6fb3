//! The key that ties a queued or held request to its source, and so to that source's newest credentials.
//!
//! The key covers the URL path and the user, besides tenant, group and source. A different user may
//! be a different tenant, whose credentials must never be borrowed. Also, once a source's path or
//! user is corrected, its new requests do not queue behind its own misconfigured ones.

use crate::base::source_key::SourceKey;
use crate::election::group_state::GroupState;
use crate::election::source::SourceName;
use crate::proxy::core::Core;
use crate::upstream::known_sources::SourceNames;
use crate::wire::http::credentials::Credentials;
use crate::wire::remote_write::write_request::WriteRequest;

/// Returns the request with its source's key, and remembers its credentials as the newest.
pub fn on_request(
    core: &Core,
    seat: &GroupState,
    source: &SourceName,
    request: WriteRequest,
) -> WriteRequest {
    let key = core.config().common_head(&request).map(|head| on_head(core, seat, source, &head));
    request.with_source(key.unwrap_or_default())
}

/// Remembers the credentials in a common head as its source's newest, and returns the source's key.
fn on_head(core: &Core, seat: &GroupState, source: &SourceName, head: &[u8]) -> SourceKey {
    let credentials = Credentials::of(head);
    let key = compute_source_key(seat, source, head, &credentials);
    core.known_sources.on_request(key, credentials, core.cached_now(), || {
        let group = seat.parent_group.as_ref().unwrap_or(&seat.name).clone();
        SourceNames { tenant: group.tenant, group: group.group, source: source.without_port() }
    });
    key
}

/// Returns a request that an earlier process has held, with its source's key.
pub fn key_inherited_request(
    seat: &GroupState,
    source: &SourceName,
    request: WriteRequest,
) -> WriteRequest {
    let key = compute_source_key(seat, source, request.head(), &Credentials::of(request.head()));
    request.with_source(key)
}

/// Queues store the key, so it must stay the same from release to release.
fn compute_source_key(
    seat: &GroupState,
    source: &SourceName,
    head: &[u8],
    shown: &Credentials,
) -> SourceKey {
    let group = seat.parent_group.as_ref().unwrap_or(&seat.name);
    let path = head.split(|byte| matches!(byte, b' ' | b'?')).nth(1).unwrap_or_default();
    let user = shown.user().unwrap_or_default();
    let of = |kind: &[u8], name: &[u8]| {
        SourceKey::of(&[&group.tenant, &group.group, kind, name, path, &user])
    };
    match source {
        SourceName::Named(name) => of(b"name", name),
        SourceName::Address(..) | SourceName::Connection(..) => {
            of(b"address", source.without_port().as_bytes())
        }
    }
}
