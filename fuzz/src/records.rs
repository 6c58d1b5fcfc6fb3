//! Records of a queue, written with the calls of the queue's own writer.

use highlander::queue::format::{Frame, RecordMeta, Salt};
use highlander::wire::remote_write::write_request::WriteRequest;

pub fn append(meta: RecordMeta, request: &WriteRequest, salt: Salt, out: &mut Vec<u8>) {
    let frame = Frame::of(meta, request, request.digest(), salt).expect("heads here are short");
    out.extend_from_slice(&frame.encode(salt));
    out.extend_from_slice(request.whole());
}
