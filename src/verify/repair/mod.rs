//! The command `highlander repair`: writes the rounds that `verify` calls missing, and checks again.
//!
//! It keeps no state but the storage's, so it can be stopped and repeated. A window is finished, and visible in the
//! storage, before the next begins. `fills.rs` chooses the samples, `places.rs` their series, and `writer.rs` sends them.

mod fills;
mod histograms;
mod outcome;
mod places;
mod writer;

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use self::fills::Fills;
use self::outcome::Outcome;
use self::places::{SenderLabels, dropped_since, of_replicas, stored_labels};
use self::writer::Writer;
use super::api::{Labels, QueryError};
use super::rounds::Compared;
use super::{
    Comparison, NAME, NOT_COMPARED, Progress, SideBySide, WINDOW_MS, selector_of_series, span_of,
};
use crate::admin::state::json_text;
use crate::base::text::{grouped, plain};
use crate::cli::Repair;
use crate::wire::remote_write::selector::Selector;

/// The pauses before each check of what was written. VictoriaMetrics shows a sample after some seconds.
const CHECK_PAUSES_S: [u64; 6] = [0, 2, 4, 8, 16, 32];

struct Mender<'o> {
    options: &'o Repair,
    fills: Fills,
    writer: Writer,
    sender_labels: SenderLabels,
}

pub fn run(options: &Repair) -> ExitCode {
    let mut outcome = Outcome { dry_run: options.dry_run, ..Outcome::default() };
    if let Err(error) = repair(options, &mut outcome) {
        eprintln!("highlander: {}", plain(&error.message()));
        return ExitCode::from(NOT_COMPARED);
    }
    outcome.ok = outcome.is_whole();
    let text = if options.json { json_text(&outcome) } else { outcome.text() };
    if std::io::stdout().write_all(text.as_bytes()).is_ok() && outcome.ok {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn repair(options: &Repair, outcome: &mut Outcome) -> Result<(), QueryError> {
    let flags = options.comparison();
    let (span, mut comparison) = (span_of(&flags)?, Comparison::new(&flags)?);
    // An endpoint of a configuration has credentials of its own, and may be on another host.
    let mut headers = comparison.storage.headers.clone();
    headers
        .retain(|(name, _)| options.config.is_none() || name.eq_ignore_ascii_case("X-Scope-OrgID"));
    let (writer, rules) = Writer::new(options, &headers)?;
    (comparison.naming.rules, comparison.naming.external) = (rules, external_labels(options)?);
    (outcome.from, outcome.to) = (span.start, span.end);
    let (metrics, starts) = (comparison.metrics(&span)?, span.clone().step_by(WINDOW_MS as usize));
    let mut progress = Progress::of(starts.clone().count() * metrics.len());
    let mut mender = Mender {
        options,
        fills: Fills::new(&comparison)?,
        writer,
        sender_labels: SenderLabels::default(),
    };
    for start in starts {
        comparison.window = start..span.end.min(start + WINDOW_MS);
        comparison.scrapes.clear();
        mender.fills.on_next_window();
        mender.sender_labels = SenderLabels::default();
        let mut written = Vec::new();
        for metric in &metrics {
            let before = outcome.written;
            mender.mend(&mut comparison, metric, outcome)?;
            written.extend((outcome.written > before && !options.dry_run).then_some(metric));
            progress.advance(|| format!("{} samples", grouped(outcome.written)));
        }
        mender.writer.flush()?;
        outcome.still_missing += mender.check(&mut comparison, written)?;
    }
    match outcome.replica_samples {
        0 => {
            Err(format!("the replicas have no sample of {} in that time", options.selector).into())
        }
        _ => Ok(()),
    }
}

fn external_labels(options: &Repair) -> Result<Labels, String> {
    let text = options.new_series.as_deref().unwrap_or_default().trim().trim_matches(['{', '}']);
    if matches!(text, "" | "none") {
        return Ok(Labels::new());
    }
    let labels = Selector::parse(&format!("{{{text}}}"))
        .map_err(|error| format!("--new-series: {error}"))?
        .as_series();
    Ok(labels
        .iter()
        .map(|it| (String::from_utf8_lossy(it.0).into(), String::from_utf8_lossy(it.1).into()))
        .collect())
}

impl Mender<'_> {
    /// Repairs one metric in the current window.
    fn mend(
        &mut self,
        comparison: &mut Comparison<'_>,
        metric: &str,
        outcome: &mut Outcome,
    ) -> Result<(), QueryError> {
        comparison.compare_in_parts(
            metric,
            comparison.window.clone(),
            &[NAME],
            &mut |it, selector, all, window| self.mend_part(it, (selector, window), &all, outcome),
        )
    }

    /// Returns the number of samples that were written, and that the storage does not come to show.
    fn check(
        &mut self,
        comparison: &mut Comparison<'_>,
        mut metrics: Vec<&String>,
    ) -> Result<u64, QueryError> {
        let mut missing = 0;
        for pause in CHECK_PAUSES_S {
            if metrics.is_empty() {
                break;
            }
            std::thread::sleep(Duration::from_secs(pause));
            let mut again = Outcome { dry_run: true, ..Outcome::default() };
            for metric in std::mem::take(&mut metrics) {
                let before = again.written;
                self.mend(comparison, metric, &mut again)?;
                metrics.extend((again.written > before).then_some(metric));
            }
            missing = again.written;
        }
        Ok(missing)
    }

    fn mend_part(
        &mut self,
        comparison: &mut Comparison<'_>,
        (selector, window): (&str, &Range<i64>),
        all: &SideBySide,
        outcome: &mut Outcome,
    ) -> Result<(), QueryError> {
        let mut differing = Vec::new();
        for (own, (stored, replicas)) in of_replicas(all) {
            let compared = Compared { stored, replicas };
            if !comparison.findings(own, &compared, window)?.is_empty() {
                differing.push((own, compared));
            }
        }
        let known = if differing.is_empty() {
            BTreeMap::new()
        } else {
            stored_labels(comparison, selector, all)?
        };
        let has_open_end =
            |compared: &Compared<'_>| compared.stored.last().is_none_or(|it| it.time < window.end);
        let dropped =
            match differing.iter().any(|(own, it)| known.contains_key(*own) && has_open_end(it)) {
                true => dropped_since(comparison, selector)?,
                false => Default::default(),
            };
        outcome.replica_samples += all
            .values()
            .flat_map(|it| &it.1)
            .flatten()
            .filter(|it| window.contains(&it.time))
            .count() as u64;
        // A metric of which the storage has nothing is probably dropped by its sender.
        let may_be_new = self.options.new_series.is_some()
            && !(known.is_empty() && self.options.selector.trim().starts_with('{'));
        for (own, compared) in differing {
            let labels =
                match known.get(own).map(Vec::as_slice) {
                    Some([one, other, ..]) => return Err(format!(
                        "both {} and {} in the storage may be meant: choose with --storage-match",
                        selector_of_series(one),
                        selector_of_series(other)
                    )
                    .into()),
                    Some([one]) if !compared.is_all_foreign() => Some(one.clone()),
                    _ => comparison
                        .naming
                        .stored(own)
                        .filter(|_| may_be_new && compared.stored.is_empty()),
                };
            let mut chosen = self
                .fills
                .choose(comparison, own, &compared, window)
                .map_err(QueryError::message)?;
            // A sample just outside would be counted again with the next window, unless it is written.
            chosen.retain(|it| {
                window.contains(&it.1.time) || labels.is_some() && !self.options.dry_run
            });
            let Some(labels) = labels else {
                *if compared.stored.is_empty() {
                    &mut outcome.unknown_series
                } else {
                    &mut outcome.inexact
                } += chosen.len() as u64;
                continue;
            };
            outcome.may_still_come += chosen
                .extract_if(.., |it| self.fills.may_still_come(&compared, it.1.time))
                .count() as u64;
            if dropped.contains(own) && has_open_end(&compared) && !may_be_new {
                let last = compared.stored.last().map(|it| it.time);
                outcome.unknown_series +=
                    chosen.extract_if(.., |it| Some(it.1.time) > last).count() as u64;
            }
            if compared.stored.is_empty() && !chosen.is_empty() {
                self.sender_labels.check(comparison, own, &labels)?;
            }
            let points = histograms::exact_points(&comparison.replicas, own, &chosen);
            outcome.inexact += (chosen.len() - points.len()) as u64;
            outcome.written += points.len() as u64;
            if !outcome.dry_run {
                self.writer.add(&labels, &points)?;
            }
        }
        Ok(())
    }
}
