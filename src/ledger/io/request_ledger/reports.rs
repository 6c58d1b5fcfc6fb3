//! Reports of a ledger to operators: losses, the last hour, names of targets, and the state of one series.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Reports, RequestLedger};
use crate::base::time::{Millis, UnixMillis};
use crate::election::source::SourceId;
use crate::ledger::group_ledger::inspection::SeriesFacts;
use crate::ledger::io::context::Moment;
use crate::ledger::missed::{ListedMisses, Missed};
use crate::ledger::rule::Duty;
use crate::ledger::timeline::Activity;
use crate::upstream::loss_list::{GroupLabels, Loss, LossCause};
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::samples::{LabelSet, SampleReader};
use crate::wire::remote_write::selection::{Selection, select, stale_markers};
use crate::wire::remote_write::series_labels::each_series;
use crate::wire::remote_write::write_request::WriteRequest;

const LATE_WORDS: &str = "they came after newer samples of their series were stored";
const THROTTLED_WORDS: &str = "an endpoint answered 429, and their sender does not try again";

impl RequestLedger {
    /// To be called once a second.
    pub(super) fn report(&mut self, at: Moment) {
        let is_read = self.reads_since.is_some() && self.ledger.duty() != Duty::Follows;
        let none = BTreeMap::new();
        let survey = if is_read { self.ledger.survey() } else { &none };
        if *self.reports.survey != *survey {
            self.reports.survey = Arc::new(survey.clone());
        }
        self.report_activity(at.unix_now);
        self.report_silence(at);
        self.report_losses(at.unix_now);
    }

    /// The cores have ended: lists the losses of the last second.
    pub fn on_stopped(&mut self, at: Moment) {
        self.report_losses(at.unix_now);
    }

    fn report_losses(&mut self, now: UnixMillis) {
        for loss in std::mem::take(&mut self.reports.losses).into_iter().flatten() {
            let (group, list) = (self.group_labels(), &self.context.losses);
            let said = list.last_throttling(&group).filter(|_| loss.cause == LossCause::Throttled);
            let (endpoint, words) = said.map_or((None, loss.words), |it| (it.endpoint, it.words));
            let new = Loss::new(loss.cause, words, now).between(loss.from.0, loss.to.0);
            let (group, samples) = (Some(group), loss.samples);
            list.add(Loss { group, endpoint, samples, examples: loss.examples, ..new });
        }
    }

    fn report_activity(&mut self, now: UnixMillis) {
        let Reports { timeline, last, .. } = &mut self.reports;
        let (leads, is_unread) = (self.ledger.duty() != Duty::Follows, self.reads_since.is_none());
        last.retain(|source, _| self.ranking.find(*source).is_some());
        for (seat, source) in &self.ranking.sources {
            let (requests, counts) =
                (source.requests(), self.ledger.counts(source.id).unwrap_or_default());
            let before = last.insert(source.id, (requests, counts)).unwrap_or_default();
            let activity = match requests > before.0 {
                _ if !leads => Activity::Silent,
                _ if counts.filled > before.1.filled => Activity::Filled,
                _ if counts.stored > before.1.stored => Activity::Stored,
                true if is_unread
                    && seat.view().is_promoted(source.id)
                    && !source.presence().refused =>
                {
                    Activity::Stored
                }
                true => Activity::Standby,
                false => Activity::Silent,
            };
            if !timeline.has(&source.name_without_port, activity, now) {
                Arc::make_mut(timeline).add(&source.name_without_port, activity, now);
            }
        }
    }

    /// Only the leader hears all sources of a group.
    fn report_silence(&mut self, at: Moment) {
        let sources = || self.ranking.sources.iter().map(|(_, source)| source);
        let Some(heard) =
            sources().map(|it| it.presence().last_heard).max().filter(|it| *it > Millis(0))
        else {
            return;
        };
        let is_silent =
            self.ledger.duty() != Duty::Follows && sources().all(|it| !self.ranking.is_live(it.id));
        match (self.reports.is_silent.replace(is_silent), is_silent) {
            (Some(true), true) | (Some(false), false) => {}
            (_, true) => self.context.losses.begin_silence(self.group_labels(), at.unix_at(heard)),
            (_, false) => self.context.losses.end_silence(&self.group_labels(), at.unix_now),
        }
    }

    fn group_labels(&self) -> GroupLabels {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        (text(&self.group.name.tenant), text(&self.group.name.group))
    }

    /// Notes the samples that have just been given up, while their bodies are still there.
    pub(super) fn note_missed(&mut self) {
        let ListedMisses { late, throttled } = self.ledger.take_missed();
        let listed = [
            (late, LossCause::Late, LATE_WORDS),
            (throttled, LossCause::Throttled, THROTTLED_WORDS),
        ];
        for (place, (Missed { samples, span, example }, cause, words)) in
            listed.into_iter().enumerate()
        {
            let Some(((from, to), (request, sample))) = span.zip(example) else { continue };
            let mut loss = self.reports.losses[place].take().unwrap_or_else(|| {
                let labels =
                    self.bodies.get(&request).map(|it| self.labels_at(&it.request, &[sample]));
                let examples = labels.iter().flatten().map(LabelSet::describe).collect();
                Loss { examples, ..Loss::new(cause, words.into(), UnixMillis(from)) }
            });
            (loss.from, loss.to) = (loss.from.min(UnixMillis(from)), loss.to.max(UnixMillis(to)));
            loss.samples += samples;
            self.reports.losses[place] = Some(loss);
        }
    }

    /// Names the odd targets whose `up` is in the request that has just come.
    pub(super) fn name_targets(&mut self, request: &WriteRequest) {
        let mut unnamed = self.ledger.take_unnamed();
        // A series entry may have several samples.
        unnamed.dedup_by_key(|(_, target)| *target);
        if unnamed.is_empty() {
            return;
        }
        let places: Vec<u32> = unnamed.iter().map(|(place, _)| *place).collect();
        for ((_, target), labels) in unnamed.into_iter().zip(self.labels_at(request, &places)) {
            let value = |name: &[u8]| {
                String::from_utf8_lossy(labels.iter().find(|it| it.0 == name).unwrap_or_default().1)
            };
            self.ledger
                .set_target_name(target, &format!("{} / {}", value(b"job"), value(b"instance")));
        }
    }

    /// Notes that the source of the last request counts for itself, if that shows it.
    pub(super) fn name_own_counter(
        &mut self,
        source: SourceId,
        request: &WriteRequest,
        now: Millis,
    ) {
        let Some(place) = self.ledger.take_own_counter() else { return };
        let example = match self.placement.own_counters.remove(&source) {
            Some((example, _)) => Some(example),
            None => self.labels_at(request, &[place]).pop().map(|it| it.describe()),
        };
        self.placement.own_counters.insert(source, (example.unwrap_or_default(), now));
    }

    /// Returns the labels of the samples at these places, which ascend. Two of one series entry get one.
    pub(super) fn labels_at(&self, request: &WriteRequest, samples: &[u32]) -> Vec<LabelSet> {
        let (mut decoder, mut all) = (Decoder::default(), Vec::new());
        let selection = Selection { samples, exemplar_series: &[], has_metadata: false };
        let message = request.message(&mut decoder, self.context.settings.load().decoded_bytes_max);
        // The body was read when it came. Should it fail now, a report lacks a name.
        let _ = message
            .and_then(|message| select(request.protocol(), &message, selection))
            .and_then(|series| {
                each_series(request.protocol(), &series, |labels, _| {
                    all.push(LabelSet::of(labels.iter().copied()))
                })
            });
        all
    }

    /// Returns the state of the series with exactly these labels.
    pub fn explain(
        &self,
        reader: &mut SampleReader,
        labels: &LabelSet,
        now: Millis,
    ) -> Option<SeriesFacts> {
        // Read as a request is, so that the aliases count.
        let message = stale_markers([(labels, UnixMillis(0))].into_iter());
        let bytes_max = self.context.settings.load().decoded_bytes_max;
        let reading = reader.read(Protocol::V1, &message, self.labels.aliases(), bytes_max).ok()?;
        self.ledger.explain(reading.samples.first()?.series, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::group_view::Event;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::ledger::group_ledger::Answer;
    use crate::ledger::io::body_reader::BodyReader;
    use crate::ledger::io::context::LedgerContext;
    use crate::ledger::io::request_ledger::Intake;
    use crate::ledger::io::request_ledger::Path;
    use crate::runtime::metrics::Counters;
    use crate::wire::remote_write::snappy;
    use crate::wire::remote_write::v1::{Sample, WriteRequestBuilder};

    /// Plays pushes of the sources `a` and `b`: second of arrival, source, series, and the sample's second.
    /// Returns the example series of each late loss, the newest loss first.
    fn late_examples(pushes: &[(u64, &str, &str, i64)]) -> Vec<Vec<String>> {
        let context = Arc::new(LedgerContext::for_test(GroupRegistry::new(1, 10)));
        let [a, b] = ["a", "b"].map(|name| {
            let (name, address) = (SourceName::Named(name.as_bytes().into()), ([10, 0, 0, 1], 1));
            let attached =
                context.groups.attach(&GroupName::default(), &name, Weight(0), address.into());
            let (group, source) = attached.expect("there is room");
            source.on_heard(0, Millis(1));
            source.on_remote_write();
            group.on_event(Event::Heard(source.heard()), Millis(0));
            (group, source)
        });
        let mut ledger = RequestLedger::new(a.0.clone(), context.clone(), Arc::default());
        let (mut reader, counters) =
            (BodyReader::new(context.hasher.clone(), 1_000), Counters::of_endpoints(1));
        for second in 0..2_000 {
            let at =
                Moment { now: Millis(1_000 * second), unix_now: UnixMillis(1_000 * second as i64) };
            for (_, source, name, time) in pushes.iter().filter(|it| it.0 == second) {
                let (mut message, (group, source)) =
                    (WriteRequestBuilder::new(), if *source == "a" { &a } else { &b });
                message.push(
                    &[("__name__", name)],
                    &[Sample { value: 1.0, timestamp_ms: 1_000 * time }],
                );
                let body = snappy::encode(&message.finish()).expect("it is small");
                let request = WriteRequest::new([b"\r\n\r\n", &body[..]].concat(), 4, Protocol::V1);
                let reading = reader.read(&request, None, &[]).expect("it is whole").reading;
                if let Intake::Taken { outgoing: Some(outgoing), .. } =
                    ledger.on_request((group, source), &request, reading, Path::Usual, at)
                {
                    ledger.on_answer(outgoing, Answer::Stored, at);
                }
            }
            ledger.on_tick(&mut reader, &counters, at);
            while let Some(outgoing) = ledger.poll_outgoing(at) {
                ledger.on_answer(outgoing, Answer::Stored, at);
            }
        }
        let late = context.losses.all().into_iter().filter(|it| it.cause == LossCause::Late);
        late.map(|it| it.examples).collect()
    }

    #[test]
    fn each_loss_has_an_example_of_its_own() {
        // `b` brings the round that `a` has missed long after the window.
        let first = [16, 32, 48, 64, 80, 112].map(|second| (second, "a", "first", second as i64));
        let late = [(20, "b", "first", 20), (600, "b", "first", 100)];
        let second =
            first.map(|(at, source, _, time)| (at + 1_000, source, "second", time + 1_000));
        let pushes = [&first[..], &late, &second, &[(1_600, "b", "second", 1_100)]].concat();
        assert_eq!(late_examples(&pushes), [[r#"{__name__="second"}"#], [r#"{__name__="first"}"#]]);
    }
}
