//! One endpoint's `write_relabel_configs`, applied to a request when it is sent.
//!
//! Queues and the ledger keep requests as they came, so a reload also changes what a backlog stores.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use crate::relabel::rule::{Overgrown, Relabeller, Rule};
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::error::BodyError;
use crate::wire::remote_write::relabelled::{Relabelled, relabelled};
use crate::wire::remote_write::snappy::BlockEncoder;
use crate::wire::remote_write::write_request::WriteRequest;

thread_local! {
    /// Clearing new memory for each request would cost as much as decoding it.
    static BUFFERS: RefCell<(Decoder, BlockEncoder)> = RefCell::default();
    /// One for the rules of each endpoint. It remembers their effects from request to request.
    static RELABELLERS: RefCell<Vec<(Weak<[Rule]>, Relabeller)>> = RefCell::default();
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelabelError {
    /// The request is malformed or too large.
    Unreadable,
    /// The rule with this index makes a series too large.
    Overgrown(usize),
}

/// All accesses are relaxed: the counter guards no other data.
#[derive(Debug, Default)]
pub struct Relabelling {
    pub rules: Arc<[Rule]>,
    /// Shared with the endpoint's successors after reloads.
    dropped_samples: Arc<AtomicU64>,
}

impl Relabelling {
    pub fn new(rules: Vec<Rule>, before: Option<&Relabelling>) -> Relabelling {
        let dropped_samples = before.map(|it| it.dropped_samples.clone()).unwrap_or_default();
        Relabelling { rules: rules.into(), dropped_samples }
    }

    /// Returns the request for the endpoint, unless nothing is left of it, and the number of dropped samples.
    pub fn apply(
        &self,
        request: &WriteRequest,
        bytes_max: usize,
    ) -> Result<(Option<WriteRequest>, u64), RelabelError> {
        let Relabelled { message, dropped, .. } = self.relabelled(request, bytes_max)?;
        let encode = || BUFFERS.with_borrow_mut(|(_, encoder)| encoder.encode(&message));
        let block = (!message.is_empty()).then(encode).transpose();
        let block = block.map_err(|_| RelabelError::Unreadable)?;
        Ok((block.map(|it| request.with_body(&it)), dropped.iter().map(|it| it.len() as u64).sum()))
    }

    /// Returns for each sample of a request whether the rules drop it. Empty if they drop none.
    pub fn filtered(&self, request: &WriteRequest, bytes_max: usize) -> Vec<bool> {
        let relabelled = (!self.rules.is_empty()).then(|| self.relabelled(request, bytes_max).ok());
        let Some(Relabelled { samples, dropped, .. }) = relabelled.flatten() else {
            return Vec::new();
        };
        let mut filtered = vec![false; if dropped.is_empty() { 0 } else { samples }];
        dropped.into_iter().for_each(|places| filtered[places].fill(true));
        filtered
    }

    fn relabelled(
        &self,
        request: &WriteRequest,
        bytes_max: usize,
    ) -> Result<Relabelled, RelabelError> {
        let (mut relabeller, mut error) = (self.take_relabeller(), RelabelError::Unreadable);
        let relabelled = BUFFERS.with_borrow_mut(|(decoder, _)| {
            relabelled(request.protocol(), &request.message(decoder, bytes_max)?, bytes_max, |it| {
                relabeller.apply(&self.rules, it).map_err(|Overgrown(rule)| {
                    error = RelabelError::Overgrown(rule);
                    BodyError::LabelsTooLong
                })
            })
        });
        RELABELLERS.with_borrow_mut(|all| all.push((Arc::downgrade(&self.rules), relabeller)));
        relabelled.map_err(|_| error)
    }

    /// Takes this thread's relabeller for the rules, and drops those of rules that a reload has replaced.
    fn take_relabeller(&self) -> Relabeller {
        RELABELLERS.with_borrow_mut(|all| {
            all.retain(|(rules, _)| rules.strong_count() > 0);
            let place = all.iter().position(|it| it.0.ptr_eq(&Arc::downgrade(&self.rules)));
            place.map(|it| all.swap_remove(it).1).unwrap_or_default()
        })
    }

    pub fn on_dropped(&self, samples: u64) {
        self.dropped_samples.fetch_add(samples, Ordering::Relaxed);
    }

    pub fn dropped_samples(&self) -> u64 {
        self.dropped_samples.load(Ordering::Relaxed)
    }
}
