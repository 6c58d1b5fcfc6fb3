//! Requests that another process has sent to the endpoints. A hand-over reads them like its own.

use std::collections::{BTreeSet, VecDeque};

use crate::base::time::Nanos;
use crate::election::source::SourceId;
use crate::handover::kept_requests::{GatheredRequests, KeptRequest, bytes_of};
use crate::wire::remote_write::write_request::WriteRequest;

/// One thing that another process has done with a request.
#[derive(Clone, Debug)]
pub enum Inherited {
    Held(WriteRequest),
    Sent(WriteRequest),
    /// The endpoints have answered the request with this [`WriteRequest::received_digest`] for good.
    Answered(u64),
}

/// The party that sends unanswered requests again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resender {
    /// Their source is still promoted. It does so itself, unless it has got the answer.
    Source,
    Handover,
}

#[derive(Debug, Default)]
pub struct InheritedRequests {
    all: VecDeque<InheritedRequest>,
    /// The digests of those without an answer.
    unanswered: BTreeSet<u64>,
    bytes: usize,
}

#[derive(Debug)]
struct InheritedRequest {
    /// The request goes with this source to another seat.
    source: SourceId,
    kept: KeptRequest,
    is_answered: bool,
    is_gathered: bool,
}

impl InheritedRequests {
    /// Further tries of a request are not kept: there is no end to them while an endpoint is down.
    pub fn on_sent(&mut self, source: SourceId, kept: KeptRequest) {
        if !self.unanswered.insert(kept.request.received_digest()) {
            return;
        }
        self.bytes += bytes_of(&kept);
        self.all.push_back(InheritedRequest {
            source,
            kept,
            is_answered: false,
            is_gathered: false,
        });
    }

    pub fn on_answered(&mut self, digest: u64) {
        if self.unanswered.remove(&digest)
            && let Some(sent) =
                self.all.iter_mut().rfind(|it| it.kept.request.received_digest() == digest)
        {
            sent.is_answered = true;
        }
    }

    pub fn gather(&mut self, resender: Resender, gathered: &mut GatheredRequests) {
        for it in &mut self.all {
            it.is_gathered = it.is_answered || resender == Resender::Handover;
            if it.is_answered {
                gathered.delivered.push(it.kept.clone());
            } else if it.is_gathered {
                gathered.doubts.push(it.kept.clone());
            }
        }
    }

    /// The watermark has all gathered requests now.
    pub fn on_replayed(&mut self) {
        self.all.retain(|it| !it.is_gathered);
        self.all.shrink_to_fit();
        self.recount();
    }

    /// Releases the requests that came before `mark`.
    pub fn release(&mut self, mark: Nanos) {
        let old = self.all.iter().take_while(|it| it.kept.arrived < mark).count();
        for it in self.all.drain(..old) {
            self.bytes -= bytes_of(&it.kept);
            if !it.is_answered {
                self.unanswered.remove(&it.kept.request.received_digest());
            }
        }
    }

    pub fn move_to(&mut self, source: SourceId, other: &mut InheritedRequests) {
        let (moved, left): (VecDeque<_>, _) =
            self.all.drain(..).partition(|it| it.source == source);
        self.all = left;
        other.all.extend(moved);
        other.all.make_contiguous().sort_by_key(|it| it.kept.arrived);
        self.recount();
        other.recount();
    }

    /// Allocated bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn recount(&mut self) {
        let unanswered = self.all.iter().filter(|it| !it.is_answered);
        self.unanswered = unanswered.map(|it| it.kept.request.received_digest()).collect();
        self.bytes = self.all.iter().map(|it| bytes_of(&it.kept)).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::remote_write::protocol::Protocol;

    #[test]
    fn an_unanswered_request_waits_for_its_source_and_goes_out_when_that_is_replaced() {
        let mut inherited = InheritedRequests::default();
        for number in [1, 2, 3, 2, 1, 2] {
            let request = WriteRequest::new(vec![0], 0, Protocol::V1).with_received_digest(number);
            inherited.on_sent(SourceId(1), KeptRequest { arrived: Nanos(number), request });
        }
        let mut hand_over = |answered, resender| {
            let mut gathered = GatheredRequests::default();
            inherited.on_answered(answered);
            inherited.gather(resender, &mut gathered);
            inherited.on_replayed();
            let numbers = |all: Vec<KeptRequest>| all.iter().map(|it| it.arrived.0).collect();
            (numbers(gathered.delivered), numbers(gathered.doubts))
        };
        assert_eq!(hand_over(1, Resender::Source), (vec![1], vec![]));
        assert_eq!(hand_over(3, Resender::Handover), (vec![3], vec![2]));
        assert_eq!(inherited.bytes(), 0);
    }
}
