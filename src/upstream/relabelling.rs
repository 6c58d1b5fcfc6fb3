//! One endpoint's `write_relabel_configs`, applied to a request when it is sent.
//!
//! Queues and the ledger keep requests as they came, so a reload also changes what a backlog stores.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::time::Millis;
use crate::relabel::rule::{Relabeller, Rule};
use crate::wire::http::answer::WriteStatus;
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::relabelled::{Relabelled, relabelled};
use crate::wire::remote_write::snappy::BlockEncoder;
use crate::wire::remote_write::write_request::WriteRequest;

/// A failed request is retried within this time, so an outage that lasts renews it.
const FAILURE_REMEMBERED: Millis = Millis(10_000);

thread_local! {
    /// Clearing new memory for each request would cost as much as decoding it.
    static BUFFERS: RefCell<(Decoder, BlockEncoder)> = RefCell::default();
}

/// All accesses are relaxed: the numbers guard no other data.
#[derive(Debug, Default)]
pub struct Relabelling {
    pub rules: Vec<Rule>,
    /// Shared with the endpoint's successors after reloads.
    dropped_samples: Arc<AtomicU64>,
    failing_until: AtomicU64,
}

impl Relabelling {
    pub fn new(rules: Vec<Rule>, before: Option<&Relabelling>) -> Relabelling {
        let dropped_samples = before.map(|it| it.dropped_samples.clone()).unwrap_or_default();
        Relabelling { rules, dropped_samples, failing_until: 0.into() }
    }

    /// Returns the request for the endpoint, unless nothing is left of it, and the number of dropped samples.
    pub fn apply(
        &self,
        request: &WriteRequest,
        bytes_max: usize,
    ) -> Result<(Option<WriteRequest>, u64), BodyError> {
        BUFFERS.with_borrow_mut(|(decoder, encoder)| {
            let (message, mut relabeller) =
                (request.message(decoder, bytes_max)?, Relabeller::new(&self.rules));
            let Relabelled { message, dropped_samples } =
                relabelled(request.protocol(), &message, bytes_max, |it| relabeller.apply(it))?;
            let block = (!message.is_empty()).then(|| encoder.encode(&message)).transpose()?;
            Ok((block.map(|it| request.with_body(&it)), dropped_samples))
        })
    }

    /// Records the result of a request that was sent. `None`: it got no response.
    pub fn on_sent(&self, status: Option<WriteStatus>, now: Millis) {
        let until = if status.is_none_or(|it| it == WriteStatus::Failed) {
            now.after(FAILURE_REMEMBERED).0
        } else {
            0
        };
        self.failing_until.store(until, Ordering::Relaxed);
    }

    pub fn is_failing(&self, now: Millis) -> bool {
        now.0 < self.failing_until.load(Ordering::Relaxed)
    }

    pub fn on_dropped(&self, samples: u64) {
        self.dropped_samples.fetch_add(samples, Ordering::Relaxed);
    }

    pub fn dropped_samples(&self) -> u64 {
        self.dropped_samples.load(Ordering::Relaxed)
    }
}
