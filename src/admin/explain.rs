//! `/api/v1/explain`: who sends a series, at what interval, whose sample was stored last, and what waits.
//!
//! The first query starts a [search](crate::ledger::io::searches), so a client polls while the
//! response says `searching`. The response includes finished sentences, so that the page and the
//! terminal agree.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::admin::state::{AdminState, json_text, lossy_text, source_name};
use crate::base::limits::SERIES_SEARCH_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::diagnosis::losses::words;
use crate::election::group_state::GroupState;
use crate::election::group_view::NodeRole;
use crate::election::source::SourceId;
use crate::incidents::loss::{Loss, LossCause};
use crate::ledger::group_ledger::inspection::{SampleFacts, SeriesFacts};
use crate::ledger::io::registry::LedgerHandle;
use crate::ledger::io::searches::{FOUND_MAX, Found, Question};
use crate::ledger::rule::reason::Reason;
use crate::wire::http::head::query_pairs;
use crate::wire::http::page::{Page, PageStatus};
use crate::wire::remote_write::labels::LabelSet;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::samples::SampleReader;
use crate::wire::remote_write::selection::stale_markers;
use crate::wire::remote_write::selector::Selector;

/// Total number of 1 ms sleeps to wait for the ledgers' locks. A hung core must not hang this
/// thread.
const LOCK_RETRIES_MAX: u32 = 200;

/// Serves `/api/v1/explain` for the request URL `target`.
pub fn page(target: &[u8], state: &AdminState) -> Page {
    let (status, document) = match read_question(target).map(|question| answer(&question, state)) {
        Ok(Some(document)) => (PageStatus::Ok, document),
        Ok(None) => {
            (PageStatus::Unavailable, json!({ "error": "too many series are searched for" }))
        }
        Err(error) => (PageStatus::BadRequest, json!({ "error": error })),
    };
    Page { status, ..Page::ok("application/json", json_text(&document)) }
}

/// Parses the series selector, tenant and group from the URL's query.
fn read_question(target: &[u8]) -> Result<Question, String> {
    let (mut series, mut tenant, mut group) = (None, None, None);
    for (key, value) in query_pairs(target) {
        match &*key {
            b"series" => series = Some(value),
            b"tenant" => tenant = Some(value.into()),
            b"group" => group = Some(value.into()),
            _ => return Err("the query may have only series, tenant and group".into()),
        }
    }
    let selector = Selector::parse(&lossy_text(&series.unwrap_or_default()));
    Ok(Question {
        selector: selector.map_err(|error| format!("bad selector: {error}"))?,
        tenant,
        group,
    })
}

/// Builds the JSON response: one explanation for each matching series. Returns `None` if too many
/// searches are running.
fn answer(question: &Question, state: &AdminState) -> Option<Value> {
    let (now, context) = (state.clock.now(), &state.ledgers.context);
    let (found, goes_on) = context.searches.ask(question, now)?;
    let (mut reader, mut pauses) = (SampleReader::new(context.hasher.clone()), 0);
    let mut series_of = |ledger: &LedgerHandle, labels: &LabelSet| {
        // Decode the labels like a request, so that the ledger's aliases apply.
        let message = stale_markers([(labels, UnixMillis(0))].into_iter());
        let bytes_max = context.settings.load().decoded_bytes_max;
        let reading = reader.read(Protocol::V1, &message, &ledger.aliases(), bytes_max).ok()?;
        Some(reading.samples.first()?.series)
    };
    let mut facts_of = |shared: &LedgerHandle, labels: &LabelSet| loop {
        let series = series_of(shared, labels)?;
        match shared.ledger.try_lock() {
            Some(mut ledger) => break ledger.explain(series, now),
            None if pauses == LOCK_RETRIES_MAX => break None,
            None => thread::sleep(Duration::from_millis(1)),
        }
        pauses += 1;
    };
    let (ledgers, groups, mut all) = (state.ledgers.all(), state.groups.all(), Vec::new());
    for it in &found {
        let Some(group) = groups.get(&it.group) else { continue };
        let facts = ledgers.get(&group.id).and_then(|ledger| facts_of(ledger, &it.labels));
        all.push(SeriesExplainer { state, group }.json(&it.labels, facts, Some(it)));
    }
    // Also look the selector up as a complete label set. That finds its series at once, even if no
    // source sends it any more.
    let whole = question.selector.as_series();
    for ledger in ledgers.values().filter(|it| question.matches_group(&it.group.name)) {
        let is_new = found.iter().all(|it| it.labels != whole || it.group != ledger.group.name);
        if let Some(facts) =
            (is_new && all.len() < FOUND_MAX).then(|| facts_of(ledger, &whole)).flatten()
        {
            all.push(SeriesExplainer { state, group: &ledger.group }.json(
                &whole,
                Some(facts),
                None,
            ));
        }
    }
    let message = match (all.len(), goes_on) {
        (0, true) => Some(
            "waiting for a request with such a series; that takes up to a scrape interval".into(),
        ),
        (0, false) => {
            Some(format!("no source has sent such a series to this node in {SERIES_SEARCH_MAX}"))
        }
        (FOUND_MAX.., _) => {
            Some(format!("these are the first {FOUND_MAX}; name more labels to see others"))
        }
        _ => None,
    };
    Some(json!({ "searching": goes_on, "message": message, "series": all }))
}

/// Describes for an operator who sends a series of one group, and what is stored or held.
struct SeriesExplainer<'e> {
    state: &'e AdminState,
    group: &'e Arc<GroupState>,
}

impl SeriesExplainer<'_> {
    fn json(&self, labels: &LabelSet, facts: Option<SeriesFacts>, seen: Option<&Found>) -> Value {
        let sample = |it: &SampleFacts| json!({ "source": self.name(it.source), "time": it.time.0, "stale": it.is_marker });
        let is_led = self.group.view().role == NodeRole::Leader;
        let facts = facts.filter(|_| is_led);
        let lines = match (&facts, seen) {
            (Some(facts), _) => self.lines(facts),
            (None, seen) => {
                let sent =
                    seen.map(|it| format!("'{}' sends it, last {}", it.source, self.ago(it.time)));
                let reason = match is_led {
                    true => {
                        "it is not tracked: a group with only one replica is forwarded without decoding"
                    }
                    false => "another node leads its group, and knows what is stored",
                };
                sent.into_iter().chain([reason.to_owned()]).collect()
            }
        };
        let facts = facts.as_ref();
        json!({
            "tenant": lossy_text(&self.group.name.tenant),
            "group": lossy_text(&self.group.name.group),
            "labels": labels.describe(),
            "interval": facts.and_then(|it| Some(it.interval_ms?.0)),
            "sent": facts.map(|it| it.sent.iter().map(sample).collect::<Value>()),
            "stored": facts.and_then(|it| it.stored.as_ref().filter(|it| self.loss_of(it).is_none()).map(sample)),
            "waiting": facts.map(|it| it.waiting.len()),
            "reason": facts.and_then(|it| Some(it.next?.1)),
            "lines": lines,
        })
    }

    /// Turns the ledger's facts about a series into sentences for the operator.
    fn lines(
        &self,
        SeriesFacts { interval_ms, sent, stored, waiting, next, awaited, decisions }: &SeriesFacts,
    ) -> Vec<String> {
        let sends = |it: &SampleFacts| match it.is_marker {
            true => format!("{} has ended it {}", self.name(it.source), self.ago(it.time)),
            false => format!("{} sends it, last {}", self.name(it.source), self.ago(it.time)),
        };
        let mut lines: Vec<String> = sent.iter().map(sends).collect();
        lines.push(match interval_ms {
            // Round, because the ledger's estimate of the interval is a few milliseconds off.
            Some(interval_ms) => {
                format!("its interval is {}", Millis((interval_ms.0 + 50) / 100 * 100))
            }
            None => "its interval is not known yet".into(),
        });
        lines.push(stored.map_or("nothing of it is stored yet".into(), |it| {
            match (self.loss_of(&it), self.has_queued_requests()) {
                (Some(loss), _) => format!(
                    "sent last: {}. It may be missing, because samples of that time are lost: {}",
                    self.sample(&it),
                    words(&loss)
                ),
                (None, true) => format!("stored or queued last: {}", self.sample(&it)),
                (None, false) => format!("stored last: {}", self.sample(&it)),
            }
        }));
        let decision = |(it, reason): &(SampleFacts, Reason)| {
            format!("{} {}", self.sample(it), reason.words())
        };
        lines.extend(
            decisions
                .iter()
                .filter(|it| Some(**it) != *next)
                .map(|it| format!("earlier: {}", decision(it))),
        );
        let mut line = next.as_ref().map_or("nothing waits".into(), decision);
        line.extend(awaited.map(|(source, due)| {
            format!(
                ". Highlander waits for {}, and checks again within {}",
                self.name(source),
                Millis(due.since(self.state.clock.now()).0.next_multiple_of(1000))
            )
        }));
        lines.push(line);
        lines.extend((waiting.len() > 1).then(|| format!("{} samples wait in all", waiting.len())));
        lines
    }

    /// Returns the loss that may include a sample. A ledger settles a rejected round like a stored one.
    fn loss_of(&self, sample: &SampleFacts) -> Option<Loss> {
        use LossCause::{Denied, Dropped, Rejected, Throttled};
        let (group, now) = (self.group.name.labels(), self.state.clock.unix_now());
        self.state.ledgers.context.losses.all().into_iter().find(|it| {
            // A loss reaches no further than the time of its listing, although its samples may.
            let is_cut_off = Some(it.to) == it.noted && sample.time > now;
            it.from <= sample.time
                && (sample.time <= it.to || is_cut_off)
                && matches!(it.cause, Rejected | Denied | Throttled | Dropped)
                && it.group.as_ref().is_none_or(|it| *it == group)
        })
    }

    fn has_queued_requests(&self) -> bool {
        self.state.upstreams.load().queues.iter().any(|it| !it.queue.depth().is_empty())
    }

    fn sample(&self, sample: &SampleFacts) -> String {
        let kind = if sample.is_marker { "a stale marker" } else { "a sample" };
        format!("{kind} of {} from {}", self.name(sample.source), self.ago(sample.time))
    }

    fn name(&self, source: SourceId) -> String {
        let seats = self.state.groups.seats_of(self.group);
        let name = seats.iter().find_map(|seat| seat.source_name(source));
        name.map_or("a former replica".into(), |name| format!("'{}'", source_name(&name)))
    }

    /// Formats a timestamp relative to now, as in "5s ago".
    fn ago(&self, time: UnixMillis) -> String {
        let now = self.state.clock.unix_now();
        let span = Millis(now.0.abs_diff(time.0) / 100 * 100);
        if time > now {
            format!("{span} ahead of this node's clock")
        } else {
            format!("{span} ago")
        }
    }
}
