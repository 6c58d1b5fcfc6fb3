//! Builds the requests that tests append to a queue.

use highlander::base::source_key::SourceKey;
use highlander::base::time::UnixMillis;
use highlander::queue::io::inbox::Append;
use highlander::wire::remote_write::write_request::WriteRequest;

/// The source also serves as the group.
pub fn append_of(
    request: WriteRequest,
    source: SourceKey,
    time: UnixMillis,
    hash: Option<u128>,
) -> Append {
    Append {
        digest: request.digest(),
        request,
        source,
        group: source,
        tenant: SourceKey::default(),
        time,
        hash,
    }
}
