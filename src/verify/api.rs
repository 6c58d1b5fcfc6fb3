//! Reads raw samples over the query API that Prometheus, VictoriaMetrics, Mimir and Thanos have in common.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::rounds::Sample;
use crate::admin::state::list;
use crate::base::text::shortened;
use crate::credentials::io::read_secret;
use crate::http_client::{Connection, Response, basic_auth, request_head, tls_to};
use crate::tls::ClientTls;
use crate::wire::http::form;
use crate::wire::http::url::{Scheme, Url, redacted};
use crate::wire::remote_write::snappy;

/// The largest query response that is read: some 700 000 samples, which take about 150 MB to parse.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Prometheus' default limit for a query.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The pauses after a 429 or 5xx. A run has thousands of queries, and one busy moment must not end it.
const RETRY_PAUSES_S: [u64; 3] = [1, 2, 8];
const MESSAGE_BYTES_MAX: usize = 400;

pub type Labels = BTreeMap<String, String>;

#[derive(Debug)]
pub enum QueryError {
    /// The result is too large. A narrower query may succeed.
    TooLarge(String),
    Failed(String),
}

impl QueryError {
    /// Returns the words for a query that is not narrowed any further.
    pub fn message(self) -> String {
        match self {
            QueryError::TooLarge(message) => format!("{message}: narrow --match"),
            QueryError::Failed(message) => message,
        }
    }
}

impl From<String> for QueryError {
    fn from(message: String) -> QueryError {
        QueryError::Failed(message)
    }
}

/// A client for one server's Prometheus query API. Its headers may be secrets, so it has no
/// `Debug`.
pub struct QueryApi {
    /// `host:port`.
    address: String,
    tls: Option<ClientTls>,
    url: Url,
    pub headers: Vec<(String, String)>,
}

/// Returns the header for a user and a password, or for a token alone.
pub fn authorization(
    user: Option<&str>,
    file: Option<&str>,
) -> Result<Option<(String, String)>, String> {
    let secret = file.map(Path::new).map(read_secret).transpose()?;
    let value = match user {
        Some(user) => Some(basic_auth(user, &secret.unwrap_or_default())),
        None => secret.map(|token| format!("Bearer {token}")),
    };
    Ok(value.map(|value| ("Authorization".to_owned(), value)))
}

impl QueryApi {
    pub fn new(
        url: &str,
        headers: Vec<(String, String)>,
        ca_file: Option<&str>,
    ) -> Result<QueryApi, String> {
        let mut url = Url::parse(url).map_err(|fault| format!("'{}' {fault}", redacted(url)))?;
        url.path = url
            .path
            .trim_end_matches('/')
            .trim_end_matches("/query")
            .trim_end_matches("/api/v1")
            .to_owned();
        let address = format!("{}:{}", url.host, url.port);
        let tls =
            (url.scheme == Scheme::Https).then(|| tls_to(&address, ca_file.map(Into::into), None));
        let tls = tls.transpose().map_err(|error| error.to_string())?;
        Ok(QueryApi { address, tls, url, headers })
    }

    /// Returns the series of a selector with their samples within `span`. NaN is left out, because
    /// VictoriaMetrics returns stale markers as NaN and Prometheus omits them.
    pub fn samples(
        &self,
        selector: &str,
        span: &Range<i64>,
    ) -> Result<Vec<(Labels, Vec<Sample>)>, QueryError> {
        Ok(series_within(&self.raw(selector, span)?, span, value_or_sum))
    }

    /// Returns the unparsed result for a selector, for [`series_within`].
    pub fn raw(&self, selector: &str, span: &Range<i64>) -> Result<Value, QueryError> {
        let query = format!("{selector}[{}s]", (span.end - span.start) / 1000 + 1);
        self.ask("query", &[("query", &query), ("time", &seconds(span.end))])
    }

    /// Returns times at which the server has scraped any target, at most one in each `step_seconds`.
    pub fn scrape_times(
        &self,
        span: &Range<i64>,
        step_seconds: u64,
    ) -> Result<Vec<Sample>, QueryError> {
        let (start, end, step) = (seconds(span.start), seconds(span.end), step_seconds.to_string());
        let fields =
            [("query", "max(timestamp(up))"), ("start", &start), ("end", &end), ("step", &step)];
        let samples = series_of(&self.ask("query_range", &fields)?, value_or_sum)
            .into_iter()
            .flat_map(|(_, samples)| samples);
        let mut times: Vec<Sample> =
            samples.map(|it| Sample { time: (it.value * 1000.0).round() as i64, ..it }).collect();
        times.dedup();
        Ok(times)
    }

    /// Returns the label names of a selector's series, except those that can't be part of a path.
    pub fn label_names(
        &self,
        selector: &str,
        span: &Range<i64>,
    ) -> Result<Vec<String>, QueryError> {
        let mut names = self.strings("labels", selector, span)?;
        names.retain(|name| !name.contains('/') && name.contains(|it| it != '.'));
        Ok(names)
    }

    pub fn label_values(
        &self,
        label: &str,
        selector: &str,
        span: &Range<i64>,
    ) -> Result<Vec<String>, QueryError> {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.');
        let label = utf8_percent_encode(label, ESCAPED);
        self.strings(&format!("label/{label}/values"), selector, span)
    }

    /// Calls a label API, and returns the names or values that it lists.
    fn strings(
        &self,
        api: &str,
        selector: &str,
        span: &Range<i64>,
    ) -> Result<Vec<String>, QueryError> {
        let fields =
            [("match[]", selector), ("start", &seconds(span.start)), ("end", &seconds(span.end))];
        let data = self.ask(api, &fields)?;
        Ok(list(&data).iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    /// Returns the labels of a selector's series.
    pub fn series(&self, selector: &str, span: &Range<i64>) -> Result<Vec<Labels>, QueryError> {
        let fields =
            [("match[]", selector), ("start", &seconds(span.start)), ("end", &seconds(span.end))];
        Ok(serde_json::from_value(self.ask("series", &fields)?)
            .map_err(|error| format!("a list of series can't be read: {error}"))?)
    }

    /// Returns the labels of a few series of a selector that have recent samples.
    pub fn some_current(&self, selector: &str) -> Result<Vec<Labels>, QueryError> {
        let data = self.ask("query", &[("query", &format!("topk(5, {selector})"))])?;
        Ok(series_of(&data, value_or_sum).into_iter().map(|it| it.0).collect())
    }

    /// Exchanges messages of the remote read protocol. Returns `None` if the server does not offer that.
    pub fn remote_read(&self, message: &[u8]) -> Option<Vec<u8>> {
        let headers = [
            ("Content-Type", "application/x-protobuf"),
            ("Content-Encoding", "snappy"),
            ("X-Prometheus-Remote-Read-Version", "0.1.0"),
        ];
        let answer = self.send(
            ("POST", &format!("{}/api/v1/read", self.url.path)),
            &headers,
            &snappy::encode(message).ok()?,
        );
        snappy::decode(&answer.ok().filter(|it| it.status == 200)?.body, ANSWER_BYTES_MAX).ok()
    }

    fn send(&self, line: (&str, &str), more: &[(&str, &str)], body: &[u8]) -> io::Result<Response> {
        let headers = Vec::from_iter(
            self.headers
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .chain(more.iter().copied()),
        );
        let request =
            [&request_head(line, &self.url.authority, &headers, body.len())?, body].concat();
        let mut pauses = RETRY_PAUSES_S.into_iter();
        loop {
            let mut connection =
                Connection::open(&self.address, TIMEOUT)?.with_tls(self.tls.as_ref())?;
            let response = connection.send(&request, Instant::now() + TIMEOUT, ANSWER_BYTES_MAX)?;
            match pauses.next().filter(|_| matches!(response.status, 429 | 500 | 502..=504)) {
                Some(pause) => std::thread::sleep(Duration::from_secs(pause)),
                None => return Ok(response),
            }
        }
    }

    /// Calls `/api/v1/<api>` with these parameters, and returns the `data` field of the response.
    fn ask(&self, api: &str, fields: &[(&str, &str)]) -> Result<Value, QueryError> {
        let Url { scheme, authority, path, query, .. } = &self.url;
        let place = format!("{}://{authority}{path}/api/v1/{api}", scheme.text());
        // Otherwise VictoriaMetrics would use its cache, and Thanos and Mimir would return partial
        // results while a store is down.
        let fields =
            form::encode(&[fields, &[("nocache", "1"), ("partial_response", "false")]].concat());
        let separator = if query.is_empty() { "" } else { "&" };
        let Response { status, body, .. } = match self.send(
            ("GET", &format!("{path}/api/v1/{api}?{fields}{separator}{query}")),
            &[],
            &[],
        ) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                let message = format!("{place} answers more than {} MiB", ANSWER_BYTES_MAX >> 20);
                return Err(QueryError::TooLarge(message));
            }
            response => response.map_err(|error| format!("{place} can't be asked: {error}"))?,
        };
        let mut json = serde_json::from_slice(&body).unwrap_or(Value::Null);
        if json["isPartial"] == true {
            return Err(format!("{place} answers only a part").into());
        }
        // Prometheus 2 lists its remarks on a query's style among the warnings.
        let mut warnings = list(&json["warnings"]).iter().filter_map(Value::as_str);
        if let Some(warning) = warnings.find(|it| !it.starts_with("PromQL info")) {
            let warning = shortened(warning, MESSAGE_BYTES_MAX);
            return Err(format!("{place} answers only a part: {warning}").into());
        }
        if status == 200 && json["status"] == "success" {
            return Ok(json["data"].take());
        }
        let text =
            json["error"].as_str().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
        let message =
            format!("{place} answers {status}: {}", shortened(text.trim(), MESSAGE_BYTES_MAX));
        // All of these servers respond with 422 when a sample or series limit is exceeded. Mimir
        // responds with 413 to a result that is too large for one of its messages.
        let is_limit = status == 413
            || status == 422
                && ["too many", "exceed", "limit", "more than"].iter().any(|it| text.contains(it));
        Err(if is_limit { QueryError::TooLarge(message) } else { QueryError::Failed(message) })
    }
}

/// Formats a timestamp in milliseconds as decimal seconds, as the query API expects.
fn seconds(millis: i64) -> String {
    format!("{}.{:03}", millis.div_euclid(1000), millis.rem_euclid(1000))
}

/// Parses a number, which the query API writes as a string.
pub fn number(value: &Value) -> Option<f64> {
    value.as_str()?.parse().ok()
}

/// Reads a sample's value. A native histogram is represented by its sum.
fn value_or_sum(point: &Value) -> Option<f64> {
    number(point).or_else(|| number(&point["sum"]))
}

/// Like [`series_of`], with only the samples within `span`.
pub fn series_within(
    data: &Value,
    span: &Range<i64>,
    value_of: impl Fn(&Value) -> Option<f64>,
) -> Vec<(Labels, Vec<Sample>)> {
    let mut all = series_of(data, value_of);
    all.iter_mut().for_each(|(_, samples)| samples.retain(|it| span.contains(&it.time)));
    all
}

/// Parses the series of a query result. `value_of` reads a float or a native histogram.
fn series_of(data: &Value, value_of: impl Fn(&Value) -> Option<f64>) -> Vec<(Labels, Vec<Sample>)> {
    let sample = |pair: &Value| {
        let value = value_of(&pair[1])?;
        Some(Sample {
            time: (pair[0].as_f64()? * 1000.0).round() as i64,
            value,
            is_histogram: pair[1].is_object(),
        })
        .filter(|_| !value.is_nan())
    };
    let series = |series: &Value| {
        let labels = series["metric"].as_object().into_iter().flatten();
        let labels =
            labels.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
        let pairs =
            ["values", "histograms"].into_iter().filter_map(|key| series[key].as_array()).flatten();
        let mut samples: Vec<Sample> = pairs.filter_map(&sample).collect();
        samples.sort_by_key(|it| it.time);
        (labels.collect(), samples)
    };
    list(&data["result"]).iter().map(series).collect()
}
