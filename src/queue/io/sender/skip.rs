//! `highlander ctl skip`: an operator drops what an endpoint will never take.
//!
//! Only a request that has already failed can be dropped, so a skip that arrives just after the
//! endpoint recovers loses nothing.

use crate::base::source_key::SourceKey;
use crate::base::text::counted;
use crate::base::time::Millis;
use crate::incidents::loss_list::Loss;
use crate::queue::format::RecordMeta;
use crate::queue::io::handle::{SkipRequest, SkipScope};
use crate::queue::io::sender::QueueSenderState;
use crate::queue::set_aside::SourceBacklog;
use crate::runtime::log::local_time;
use crate::runtime::metrics::Counter;
use crate::upstream::endpoint::WaitingPlace;
use crate::wire::remote_write::encoding;
use crate::wire::remote_write::labels::{describe, each_series};
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::write_request::WriteRequest;

/// Number of series listed by name. The rest are only counted.
const NAMED_MAX: usize = 3;
/// Reason in the list of losses for a skipped request; follows the endpoint's name.
const SKIPPED: &str = "did not take a request, and an operator has skipped it";

impl QueueSenderState {
    /// Drops what the operator asks for, and replies with what that was.
    pub(super) async fn skip(&self, SkipRequest { source, scope, due, reply }: SkipRequest) {
        let is_meant = |key: SourceKey| {
            let is_it = |name: &String| *name == key.to_string() || *name == self.name_of(key);
            source.as_ref().is_none_or(is_it)
        };
        let blocking = match scope {
            SkipScope::First => self.skip_blocking(is_meant),
            SkipScope::All => None,
        };
        let denied: Vec<SourceKey> = self.aside.borrow().backlogs().keys().copied().collect();
        let meant: Vec<SourceKey> = denied.iter().copied().filter(|key| is_meant(*key)).collect();
        let choices = |keys: &[SourceKey]| {
            let named = keys.iter().map(|key| format!("'{}' ({key})", self.name_of(*key)));
            named.collect::<Vec<_>>().join(", ")
        };
        let skipped = match (blocking, &meant[..], &source) {
            (Some(skipped), ..) => Ok(skipped),
            (None, [key], Some(_)) => self.skip_aside(*key, scope, due).await,
            (None, [_, _, ..], Some(_)) => {
                Err(format!("several sources have that name, so give the key: {}", choices(&meant)))
            }
            (None, ..) if denied.is_empty() => {
                Err("no such request is blocking the queue".to_owned())
            }
            (None, ..) => {
                Err(format!("name one of the sources that are set aside: {}", choices(&denied)))
            }
        };
        self.publish_aside();
        self.publish_waiting();
        // The operator may have stopped waiting.
        let _ = reply.send(skipped);
    }

    /// Drops the oldest record that the queue waits for.
    fn skip_blocking(&self, is_meant: impl Fn(SourceKey) -> bool) -> Option<String> {
        let first =
            self.failed.borrow().values().map(|it| it.meta).find(|it| is_meant(it.source))?;
        let record = self.failed.borrow_mut().remove(&first.sequence)?;
        // An attempt in flight may still succeed, so later records must not overtake it.
        match record.place {
            WaitingPlace::SetAside => {
                self.drop_aside(first);
                self.aside.borrow_mut().end_pause();
            }
            _ if self.dispatch.borrow().is_in_flight(first.sequence) => {
                self.skipped_in_flight.borrow_mut().insert(first.sequence);
            }
            _ => self.on_ended(first.sequence),
        }
        Some(self.on_skipped_one(first, record.redelivery.unsent(), Some(&record.message)))
    }

    /// Drops the first or all set-aside requests of a source, and describes what was dropped.
    async fn skip_aside(
        &self,
        source: SourceKey,
        scope: SkipScope,
        due: Millis,
    ) -> Result<String, String> {
        let backlog = |it: &SourceBacklog| (it.records.clone(), it.message.clone());
        let (records, message) =
            self.aside.borrow().backlogs().get(&source).map(backlog).unwrap_or_default();
        let (Some(&first), Some(last)) = (records.front(), records.back()) else {
            return Err("the requests have just been sent".to_owned());
        };
        if scope == SkipScope::First {
            let request =
                self.run_on_aside_thread(move |files| files.load(first)).await.ok().flatten();
            if self.now() >= due {
                return Err("the disk is too slow to say what the request holds".to_owned());
            }
            return match self.drop_aside(first.meta) {
                true => Ok(self.on_skipped_one(first.meta, request.iter(), message.as_deref())),
                false => Err("the request has just been sent".to_owned()),
            };
        }
        records.iter().for_each(|record| _ = self.drop_aside(record.meta));
        self.setup.counters.add(Counter::QueueSkipped, records.len() as u64);
        let (to, requests) = (last.meta.time, records.len() as u64);
        self.setup.losses.add(Loss { to, requests, ..self.loss_of(first.meta, SKIPPED) });
        let bytes: u64 = records.iter().map(|record| record.file_bytes).sum();
        Ok(format!(
            "dropped {} of source '{}' with {bytes} bytes, received from {} to {}{}",
            counted(records.len() as u64, "request"),
            self.name_of(source),
            local_time(first.meta.time),
            local_time(last.meta.time),
            last_message(message.as_deref())
        ))
    }

    /// Counts a dropped record, and describes the pieces of it that the endpoint lacks.
    fn on_skipped_one<'r>(
        &self,
        meta: RecordMeta,
        pieces: impl Iterator<Item = &'r WriteRequest>,
        message: Option<&str>,
    ) -> String {
        self.setup.counters.add(Counter::QueueSkipped, 1);
        let (mut series, mut samples, mut named) = (0, 0, Vec::new());
        let decoded_bytes_max = self.decoded_bytes_max.get();
        for piece in pieces {
            let bytes = encoding::decode(piece.body(), decoded_bytes_max).unwrap_or_default();
            // A malformed body is described as far as it can be read.
            let _ = each_series(piece.protocol(), &bytes, |labels, _| {
                series += 1;
                named.extend((named.len() < NAMED_MAX).then(|| describe(labels)));
            });
            samples += Counts::of(piece.protocol(), &bytes).map_or(0, |it| u64::from(it.dated()));
        }
        let (examples, requests) = (named.clone(), u64::from(series == 0));
        let loss = Loss { samples, requests, examples, ..self.loss_of(meta, SKIPPED) };
        self.setup.losses.add(loss);
        let content = match series {
            0 => "no series that can be read".to_owned(),
            _ => format!(
                "{} of {series} series, such as {}",
                counted(samples, "sample"),
                named.join(", ")
            ),
        };
        format!(
            "dropped a request of source '{}', received {}, with {content}{}",
            self.name_of(meta.source),
            local_time(meta.time),
            last_message(message)
        )
    }

    fn name_of(&self, source: SourceKey) -> String {
        self.setup.sources.source_name(source)
    }
}

/// Formats the endpoint's last error as the end of the reply to the operator.
fn last_message(message: Option<&str>) -> String {
    message.map_or(String::new(), |message| format!("; the endpoint {message}"))
}
