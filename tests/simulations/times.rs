//! Timestamps of a request, read as a core reads them.

use std::cell::RefCell;

use highlander::base::time::UnixMillis;
use highlander::election::timestamp_sampler::SampleDepth;
use highlander::proxy::core::BodyScratch;
use highlander::wire::remote_write::first_series::first_series;
use highlander::wire::remote_write::points::{Span, first_timestamp};
use highlander::wire::remote_write::write_request::WriteRequest;

thread_local! {
    pub static SCRATCH: RefCell<BodyScratch> = RefCell::default();
}

/// `None` as well if only the first timestamp is to be read.
pub fn span_of(push: &WriteRequest, depth: SampleDepth) -> Option<Span> {
    if depth == SampleDepth::First {
        return None;
    }
    SCRATCH.with_borrow_mut(|BodyScratch { decoder, times, .. }| {
        Span::of_block(push.protocol(), push.body(), 1 << 20, decoder, times).ok()?
    })
}

/// The first timestamp, and its series, see [`first_series`].
pub fn first_sample_of(push: &WriteRequest) -> Option<(UnixMillis, Option<u64>)> {
    let first = first_of(push)?;
    Some((first, SCRATCH.with_borrow(|scratch| first_series(push.protocol(), &scratch.front))))
}

pub fn first_of(push: &WriteRequest) -> Option<UnixMillis> {
    SCRATCH.with_borrow_mut(|scratch| {
        first_timestamp(push.protocol(), push.body(), 1 << 20, &mut scratch.front).map(UnixMillis)
    })
}
