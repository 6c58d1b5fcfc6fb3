//! The command `highlander verify`: compares the raw samples of a storage with those of the replicas.
//!
//! It knows nothing of the ledger, and needs no running Highlander. It runs one query at a time,
//! each for one metric and at most half an hour, and splits a query whose result is too large.
//! `rounds.rs` checks each series.

mod absence;
mod api;
mod converted;
mod naming;
pub mod repair;
mod rounds;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal as _, Write as _};
use std::ops::Range;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use self::absence::{Purpose, Scrapes, is_between};
use self::naming::Naming;
use self::rounds::{has_time, interval_of};

use crate::admin::state::json_text;
use crate::base::text::{grouped, plain};
use crate::base::time::parse_duration;
use crate::cli::Verify;
use crate::runtime::clock::unix_now;
use crate::wire::http::date::parse_rfc3339;
use crate::wire::remote_write::series::Role;
use api::{Labels, QueryApi, QueryError, authorization};
use rounds::{Compared, Finding, Sample};
use tally::Tally;

const NAME: &str = "__name__";
const MINUTE_MS: i64 = 60_000;
/// Length of the time window that is compared at once.
const WINDOW_MS: i64 = 25 * MINUTE_MS;
/// Samples are read this far beyond both ends of a window, so that each round in it has its
/// neighbours. That suffices for intervals of up to twice this, beyond which Prometheus itself
/// shows a series with gaps.
const MARGIN_MS: i64 = 5 * MINUTE_MS / 2;
/// Smallest window. If a result is still too large, the query is split by a label.
const WINDOW_MIN_MS: i64 = 4 * MINUTE_MS;
/// Resolution of the range query that checks whether a replica was scraping at all.
const LIVENESS_STEP_SECONDS: u64 = 5;
/// The median distance of so few samples may span a gap.
const FEW_SAMPLES: usize = 3;
/// Exit code for a comparison that could not be made.
const NOT_COMPARED: u8 = 2;

/// One run of `highlander verify`: the servers to query, and the findings so far.
struct Comparison<'o> {
    options: &'o Verify,
    storage: QueryApi,
    replicas: Vec<QueryApi>,
    /// The counts of compared samples and of findings.
    tally: Tally,
    /// A replica's `up` around the present window, by its selector. `None` stands for the scrapes of all targets.
    scrapes: BTreeMap<(usize, Option<String>), Rc<[Sample]>>,
    /// The time range that is being compared, in Unix milliseconds.
    window: Range<i64>,
    /// What happens to a replica's labels on their way into the storage.
    naming: Naming,
}

pub fn run(options: &Verify) -> ExitCode {
    let result =
        span_of(options).and_then(|span| Ok((Comparison::new(options)?.run(&span)?, span)));
    match result {
        Ok((tally, Range { start, end })) => {
            let text = if options.json {
                json_text(&tally.json(start, end))
            } else {
                tally.text(start, end)
            };
            let is_printed = std::io::stdout().write_all(text.as_bytes()).is_ok();
            if is_printed && tally.faults() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(message) => {
            eprintln!("highlander: {}", plain(&message));
            ExitCode::from(NOT_COMPARED)
        }
    }
}

/// Returns the time range that `--from` and `--to` select, in Unix milliseconds.
fn span_of(options: &Verify) -> Result<Range<i64>, String> {
    let now = unix_now();
    let time = |flag: &str, text: &str| {
        let since_1970 = text
            .parse::<f64>()
            .ok()
            .filter(|it| (1e9..1e10).contains(it))
            .map(|it| (it * 1000.0) as i64);
        let before_now =
            if text == "now" { "0" } else { text.strip_prefix("now-").unwrap_or(text) };
        let ago = || parse_duration(before_now).ok().map(|span| now.before(span).0.max(0));
        let time = since_1970.or_else(|| Some(parse_rfc3339(text)?.0)).or_else(ago);
        time.ok_or_else(|| format!("{flag} '{text}' is no duration such as 2h, no time such as 2026-12-30T08:00:00Z, and no seconds since 1970"))
    };
    let to = time("--to", options.to.as_deref().unwrap_or("3m"))?.min(now.0);
    let from =
        options.from.as_ref().map_or(Ok(to - 60 * MINUTE_MS), |text| time("--from", text))?;
    if from < to {
        Ok(from..to)
    } else {
        Err("--from is not before --to, which is 3m ago by default".into())
    }
}

impl Comparison<'_> {
    fn new(options: &Verify) -> Result<Comparison<'_>, String> {
        let mut headers = Vec::from_iter(authorization(
            options.user.as_deref(),
            options.password_file.as_deref(),
        )?);
        headers.extend(options.tenant.clone().map(|tenant| ("X-Scope-OrgID".to_owned(), tenant)));
        for header in &options.header {
            let (name, value) =
                header.0.split_once(':').ok_or("a --header is not written as Name: value")?;
            headers.push((name.trim().to_owned(), value.trim().to_owned()));
        }
        let ca_file = options.ca_file.as_deref();
        let login = authorization(
            options.replica_user.as_deref(),
            options.replica_password_file.as_deref(),
        )?;
        let replica = |url: &String| QueryApi::new(url, Vec::from_iter(login.clone()), ca_file);
        let replicas: Vec<QueryApi> =
            options.replica.iter().map(replica).collect::<Result<_, _>>()?;
        if replicas.is_empty() {
            return Err("name each replica with --replica".into());
        }
        let (tally, scrapes, window, naming) = Default::default();
        let storage = QueryApi::new(&options.storage, headers, ca_file)?;
        Ok(Comparison { options, storage, replicas, tally, scrapes, window, naming })
    }

    fn run(mut self, span: &Range<i64>) -> Result<Tally, String> {
        match self.compare_all(span) {
            Err(error) => Err(error.message()),
            // An empty comparison must not be reported as a success.
            Ok(()) if self.tally.replica_samples == 0 => Err(format!(
                "the replicas have no sample of {} in that time",
                self.options.selector
            )),
            Ok(()) => Ok(self.tally),
        }
    }

    fn compare_all(&mut self, span: &Range<i64>) -> Result<(), QueryError> {
        let metrics = self.metrics(span)?;
        let starts = span.clone().step_by(WINDOW_MS as usize);
        let mut progress = Progress::of(starts.clone().count() * metrics.len());
        for start in starts {
            self.window = start..span.end.min(start + WINDOW_MS);
            self.scrapes.clear();
            for metric in &metrics {
                self.compare_in_parts(
                    metric,
                    self.window.clone(),
                    &[NAME],
                    &mut |it, _, all, window| it.compare(all, window),
                )?;
                progress.advance(|| {
                    format!(
                        "{} samples, {} findings",
                        grouped(self.tally.stored_samples),
                        grouped(self.tally.faults())
                    )
                });
            }
        }
        Ok(())
    }

    /// Returns a selector for each metric of `--match`.
    fn metrics(&self, span: &Range<i64>) -> Result<Vec<String>, QueryError> {
        let selector = self.options.selector.trim();
        Ok(match selector.starts_with('{') {
            true => with_each(selector, NAME, &self.values(selector, NAME, span)?),
            false => vec![selector.to_owned()],
        })
    }

    /// Returns the values that a label has on any of the servers.
    fn values(
        &self,
        selector: &str,
        label: &str,
        span: &Range<i64>,
    ) -> Result<BTreeSet<String>, QueryError> {
        let stored = self.storage.label_values(label, &self.for_storage(selector), span)?;
        let mut values = BTreeSet::from_iter(stored);
        for replica in &self.replicas {
            values.extend(replica.label_values(label, selector, span)?);
        }
        Ok(values)
    }

    /// Returns the label that divides a selector's series into the fewest parts, and its values.
    fn label_to_split_by(
        &self,
        selector: &str,
        span: &Range<i64>,
        used: &[&str],
    ) -> Result<Option<(String, BTreeSet<String>)>, QueryError> {
        let mut labels = BTreeSet::new();
        for replica in &self.replicas {
            labels.extend(replica.label_names(selector, span)?);
        }
        labels.retain(|it| !used.contains(&it.as_str()) && !self.options.ignore_label.contains(it));
        let mut candidates = Vec::new();
        for label in labels {
            let values = self.values(selector, &label, span)?;
            candidates.extend((values.len() > 1).then_some((label, values)));
        }
        // Older servers can't select by a quoted name.
        candidates.sort_by_key(|(label, values)| (!is_plain_name(label), values.len()));
        for (label, mut values) in candidates {
            if !self.is_external_too(selector, &label, span)? {
                // The empty value selects the series that lack the label.
                values.insert(String::new());
                return Ok(Some((label, values)));
            }
        }
        Ok(None)
    }

    /// Returns whether some series lack a label on a replica, but none does in the storage. The
    /// replica then adds the label when it sends, and splitting by it would separate a series from
    /// its stored copy.
    fn is_external_too(
        &self,
        selector: &str,
        label: &str,
        span: &Range<i64>,
    ) -> Result<bool, QueryError> {
        let without = with_matchers(selector, &matcher(label, ""));
        for replica in &self.replicas {
            if !replica.label_values(NAME, &without, span)?.is_empty() {
                let stored = self.storage.label_values(NAME, &self.for_storage(&without), span)?;
                return Ok(stored.is_empty());
            }
        }
        Ok(false)
    }

    /// Adds the matchers of `--storage-match` to a selector.
    fn for_storage(&self, selector: &str) -> String {
        let more = self.options.storage_match.as_ref().map(|it| it.trim().trim_matches(['{', '}']));
        more.map_or_else(|| selector.to_owned(), |more| with_matchers(selector, more))
    }

    /// Compares the series of a selector, splitting the query by time or label if it is too large.
    /// `used` has the labels that the selector has been split by already.
    fn compare_in_parts(
        &mut self,
        selector: &str,
        window: Range<i64>,
        used: &[&str],
        on_part: &mut impl FnMut(&mut Self, &str, SideBySide, &Range<i64>) -> Result<(), QueryError>,
    ) -> Result<(), QueryError> {
        let span = with_margins(&window);
        let read = self.storage.samples(&self.for_storage(selector), &span).and_then(|stored| {
            let replicas = self.replicas.iter().map(|it| it.samples(selector, &span));
            let replicas = replicas.collect::<Result<_, _>>()?;
            let mut all = side_by_side(stored, replicas, &self.options.ignore_label, &self.naming);
            self.add_converted(&mut all, &span).map(|()| all)
        });
        match read.and_then(|all| on_part(self, selector, all, &window)) {
            Ok(()) => Ok(()),
            Err(QueryError::TooLarge(_)) if window.end - window.start > WINDOW_MIN_MS => {
                let middle = window.start.midpoint(window.end);
                self.compare_in_parts(selector, window.start..middle, used, on_part)?;
                self.compare_in_parts(selector, middle..window.end, used, on_part)
            }
            Err(error @ QueryError::TooLarge(_)) => {
                let (label, values) =
                    self.label_to_split_by(selector, &span, used)?.ok_or(error)?;
                let used = [used, &[&label]].concat();
                with_each(selector, &label, &values).iter().try_for_each(|part| {
                    self.compare_in_parts(part, window.clone(), &used, on_part)
                })
            }
            Err(error) => Err(error),
        }
    }

    fn compare(&mut self, all: SideBySide, window: &Range<i64>) -> Result<(), QueryError> {
        let within = |samples: &[Sample]| {
            samples.iter().filter(|it| window.contains(&it.time)).count() as u64
        };
        for (labels, (stored, replicas)) in all {
            self.tally.stored_samples += within(&stored);
            self.tally.replica_samples += replicas.iter().map(|it| within(it)).sum::<u64>();
            for (finding, time) in
                self.findings(&labels, &Compared { stored: &stored, replicas: &replicas }, window)?
            {
                self.tally.add(finding, &labels, time);
            }
        }
        Ok(())
    }

    fn findings(
        &mut self,
        labels: &Labels,
        compared: &Compared<'_>,
        window: &Range<i64>,
    ) -> Result<Vec<(Finding, i64)>, QueryError> {
        let mut interval = compared.interval();
        let is_suspect = || compared.findings((window, interval), |_, _| Err(())) != Ok(Vec::new());
        // A few samples don't show their interval.
        if compared.replicas.iter().all(|it| it.len() <= FEW_SAMPLES)
            && let Some(up) = up_of(labels).filter(|_| is_suspect())
        {
            for replica in 0..self.replicas.len() {
                interval = interval_of(self.scrapes(replica, Some(&up))?.iter().map(|it| it.time))
                    .map_or(interval, |it| it.min(interval));
            }
        }
        let mut found = compared.findings((window, interval), |replica, time| {
            self.is_absent_on_purpose((labels, compared), replica, (time, interval))
        })?;
        let is_counter = |name: &String| Role::of(name.as_bytes()) == Role::Counter;
        if !found.is_empty()
            && labels.get(NAME).is_some_and(is_counter)
            && compared.has_own_totals()
        {
            found
                .iter_mut()
                .filter(|it| it.0 == Finding::Missing)
                .for_each(|it| it.0 = Finding::PerReplica);
        }
        Ok(found)
    }

    fn is_absent_on_purpose(
        &mut self,
        (labels, compared): (&Labels, &Compared<'_>),
        replica: usize,
        (time, interval): (i64, i64),
    ) -> Result<bool, String> {
        // With more than two replicas, one that has neither the series nor its target may belong to another shard.
        let mut is_of_shard =
            compared.replicas.len() <= 2 || !compared.replicas[replica].is_empty();
        if let Some(selector) = up_of(labels) {
            let other =
                compared.replicas.iter().position(|it| has_time(it, time)).unwrap_or(replica);
            let (up, others_up) =
                (&self.scrapes(replica, Some(&selector))?, &self.scrapes(other, Some(&selector))?);
            match (Scrapes { up, others_up, interval })
                .purpose(labels.get(NAME).map_or("", |it| it), time)
            {
                Purpose::IfRunning => is_of_shard |= !up.is_empty(),
                purpose => return Ok(purpose == Purpose::Yes),
            }
        }
        let running = Vec::from_iter(self.scrapes(replica, None)?.iter().map(|it| it.time));
        Ok(is_of_shard
            && is_between(
                &running,
                time,
                interval.max(interval_of(running.iter().copied()).unwrap_or(0)),
            ))
    }

    /// Returns a replica's samples of one target's `up`, or some times at which it has scraped any target.
    fn scrapes(&mut self, replica: usize, up: Option<&String>) -> Result<Rc<[Sample]>, String> {
        let (key, span, api) =
            ((replica, up.cloned()), with_margins(&self.window), &self.replicas[replica]);
        if let Some(known) = self.scrapes.get(&key) {
            return Ok(known.clone());
        }
        // A kubelet has an `up` for each path. The one with the most failures stands for all.
        let failures = |up: &Vec<Sample>| up.iter().filter(|it| it.value != 1.0).count();
        let samples = match up {
            None => api.scrape_times(&span, LIVENESS_STEP_SECONDS),
            Some(up) => api
                .samples(up, &span)
                .map(|all| all.into_iter().map(|it| it.1).max_by_key(failures).unwrap_or_default()),
        };
        Ok(self.scrapes.entry(key).or_insert(samples.map_err(QueryError::message)?.into()).clone())
    }
}

/// For each series, its samples in the storage and its samples on each replica.
type SideBySide = BTreeMap<Labels, (Vec<Sample>, Vec<Vec<Sample>>)>;

/// Finds the replicas' series for each stored one. A stored series may have further labels: a replica adds its external
/// labels only to what it sends.
fn side_by_side(
    stored: Vec<(Labels, Vec<Sample>)>,
    replicas: Vec<Vec<(Labels, Vec<Sample>)>>,
    ignored: &[String],
    naming: &Naming,
) -> SideBySide {
    let (mut all, empty) = (SideBySide::new(), (Vec::new(), vec![Vec::new(); replicas.len()]));
    for (replica, series) in replicas.into_iter().enumerate() {
        for (mut labels, samples) in series {
            labels.retain(|name, _| !ignored.contains(name));
            all.entry(labels).or_insert_with(|| empty.clone()).1[replica] = samples;
        }
    }
    let originals = naming.originals(all.keys());
    for (labels, samples) in stored {
        let own = originals.of(&labels).cloned().unwrap_or(labels);
        let stored = &mut all.entry(own).or_insert_with(|| empty.clone()).0;
        stored.extend(samples);
        stored.sort_by_key(|it| it.time);
    }
    all
}

/// Returns the selector of the `up` of a series' target, if it has one.
fn up_of(series: &Labels) -> Option<String> {
    let of = |label| series.get(label).map(|value| matcher(label, value));
    Some(format!("up{{{},{}}}", of("job")?, of("instance")?))
}

/// Extends a time window by `MARGIN_MS` on both sides, but not into the future.
fn with_margins(window: &Range<i64>) -> Range<i64> {
    window.start - MARGIN_MS..(window.end + MARGIN_MS).min(unix_now().0)
}

fn selector_of_series(labels: &Labels) -> String {
    format!("{{{}}}", Vec::from_iter(labels.iter().map(|it| matcher(it.0, it.1))).join(","))
}

/// Formats a label matcher. JSON string escapes are valid in PromQL too.
fn matcher(label: &str, value: &str) -> String {
    let [quoted, value] = [label, value].map(serde_json::Value::from);
    if is_plain_name(label) { format!("{label}={value}") } else { format!("{quoted}={value}") }
}

/// Returns whether PromQL takes a label's name without quotes.
fn is_plain_name(label: &str) -> bool {
    !label.starts_with(|it: char| it.is_ascii_digit())
        && label.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

/// Returns a selector for each value of a label.
fn with_each(selector: &str, label: &str, values: &BTreeSet<String>) -> Vec<String> {
    values.iter().map(|value| with_matchers(selector, &matcher(label, value))).collect()
}

/// Appends the label matchers in `more` to a selector.
fn with_matchers(selector: &str, more: &str) -> String {
    match selector.strip_suffix('}').map(|it| it.trim_end().trim_end_matches(',')) {
        Some(open) if open.ends_with('{') => format!("{open}{more}}}"),
        Some(open) => format!("{open},{more}}}"),
        None => format!("{selector}{{{more}}}"),
    }
}

/// Shows on standard error how far the comparison has come: in place on a terminal, else in a line now and then.
struct Progress {
    /// The number of steps in all: one for each metric and time window.
    parts: usize,
    done: usize,
    /// When the progress was last printed.
    shown: Instant,
}

impl Progress {
    fn of(parts: usize) -> Progress {
        Progress { parts, done: 0, shown: Instant::now() }
    }

    fn advance(&mut self, counts: impl Fn() -> String) {
        self.done += 1;
        let (is_terminal, is_last) = (std::io::stderr().is_terminal(), self.done == self.parts);
        if is_last
            || self.shown.elapsed() >= Duration::from_millis(if is_terminal { 100 } else { 10_000 })
        {
            self.shown = Instant::now();
            let end = if is_terminal && !is_last { '\r' } else { '\n' };
            eprint!("{} of {} parts, {}{end}", self.done, self.parts, counts());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_matcher_is_added_to_each_form_of_a_selector() {
        let all = ["up", "up{}", r#"up{a="}", }"#, r#"{a="{"}"#]
            .map(|it| with_matchers(it, &matcher("b", "\"")));
        assert_eq!(
            all,
            [r#"up{b="\""}"#, r#"up{b="\""}"#, r#"up{a="}",b="\""}"#, r#"{a="{",b="\""}"#]
        );
    }

    #[test]
    fn a_stored_series_finds_its_own_under_the_external_labels() {
        let series = |labels: &[(&str, &str)], time| {
            let labels =
                labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            (Labels::from_iter(labels), vec![Sample { is_histogram: false, time, value: 0.0 }])
        };
        let replica = vec![series(&[("job", "a")], 1), series(&[("job", "a"), ("site", "own")], 2)];
        let stored = [("a", "eu", 1), ("a", "own", 2), ("b", "eu", 3)];
        let stored = stored.map(|(job, site, time)| series(&[("job", job), ("site", site)], time));
        let all = side_by_side(stored.into(), vec![replica], &[], &Naming::default());
        let times = all
            .values()
            .map(|(stored, replicas)| (stored[0].time, replicas[0].first().map(|it| it.time)));
        assert_eq!(Vec::from_iter(times), [(1, Some(1)), (2, Some(2)), (3, None)]);
    }
}
