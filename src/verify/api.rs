//! Reads raw samples over the query API that Prometheus, VictoriaMetrics, Mimir and Thanos have in common.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use ureq::Agent;

use super::rounds::Sample;
use crate::base::text::shortened;
use crate::cluster::io::etcd_client::{EtcdTls, tls_config};
use crate::runtime::named_file;
use crate::wire::http::form;
use crate::wire::http::url::{Scheme, Url, redacted};

/// Some 700 000 samples, which take about 150 MB while they are read.
const ANSWER_BYTES_MAX: u64 = 16 << 20;
/// Prometheus' default limit for a query.
const TIMEOUT: Duration = Duration::from_secs(120);
const MESSAGE_BYTES_MAX: usize = 400;

pub type Labels = BTreeMap<String, String>;

#[derive(Debug)]
pub enum QueryError {
    /// A part of the question may still be answered.
    TooLarge(String),
    Failed(String),
}

impl From<String> for QueryError {
    fn from(message: String) -> QueryError {
        QueryError::Failed(message)
    }
}

/// One server. Its headers may be secrets, so there is no `Debug`.
pub struct QueryApi {
    agent: Agent,
    url: Url,
    headers: Vec<(String, String)>,
}

/// Returns the header for a user and a password, or for a token alone.
pub fn authorization(
    user: Option<&str>,
    file: Option<&str>,
) -> Result<Option<(String, String)>, String> {
    let read = |file: &str| {
        named_file::read(Path::new(file)).map_err(|error| format!("'{file}': {error}"))
    };
    let secret =
        file.map(read).transpose()?.map(|it| String::from_utf8_lossy(&it).trim().to_owned());
    let value = match user {
        Some(user) => Some(format!(
            "Basic {}",
            BASE64_STANDARD.encode(format!("{user}:{}", secret.unwrap_or_default()))
        )),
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
        let mut agent =
            Agent::config_builder().timeout_global(Some(TIMEOUT)).http_status_as_error(false);
        if url.scheme == Scheme::Https {
            let tls = EtcdTls { ca_file: ca_file.map(Into::into), certificate: None };
            agent = agent.tls_config(tls_config(&tls).map_err(|error| error.to_string())?);
        }
        let agent = agent.max_redirects(0).proxy(None).user_agent("highlander").build().new_agent();
        Ok(QueryApi { agent, url, headers })
    }

    /// Returns the series of a selector with their samples within `span`. NaN is left out: VictoriaMetrics shows a
    /// stale marker so, and Prometheus not at all.
    pub fn samples(
        &self,
        selector: &str,
        span: &Range<i64>,
    ) -> Result<Vec<(Labels, Vec<Sample>)>, QueryError> {
        let query = format!("{selector}[{}s]", (span.end - span.start) / 1000 + 1);
        let data = self.ask("query", &[("query", &query), ("time", &seconds(span.end))])?;
        let mut all = series_of(&data);
        all.iter_mut().for_each(|(_, samples)| samples.retain(|it| span.contains(&it.time)));
        Ok(all)
    }

    /// Returns times at which the server has scraped any target, at most one in each `step_seconds`.
    pub fn scrape_times(
        &self,
        span: &Range<i64>,
        step_seconds: u64,
    ) -> Result<Vec<i64>, QueryError> {
        let (start, end, step) = (seconds(span.start), seconds(span.end), step_seconds.to_string());
        let fields =
            [("query", "max(timestamp(up))"), ("start", &start), ("end", &end), ("step", &step)];
        let samples = series_of(&self.ask("query_range", &fields)?)
            .into_iter()
            .flat_map(|(_, samples)| samples);
        let mut times: Vec<i64> = samples.map(|it| (it.value * 1000.0).round() as i64).collect();
        times.dedup();
        Ok(times)
    }

    pub fn label_values(
        &self,
        label: &str,
        selector: &str,
        span: &Range<i64>,
    ) -> Result<Vec<String>, QueryError> {
        let fields =
            [("match[]", selector), ("start", &seconds(span.start)), ("end", &seconds(span.end))];
        let data = self.ask(&format!("label/{label}/values"), &fields)?;
        Ok(data
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect())
    }

    /// Returns the `data` of an answer.
    fn ask(&self, api: &str, fields: &[(&str, &str)]) -> Result<Value, QueryError> {
        let Url { scheme, authority, path, query, .. } = &self.url;
        let place = format!("{}://{authority}{path}/api/v1/{api}", scheme.text());
        // VictoriaMetrics would answer from its cache, and Thanos and Mimir with a part, if a store is away.
        let fields =
            form::encode(&[fields, &[("nocache", "1"), ("partial_response", "false")]].concat());
        let mut request = self
            .agent
            .get(format!("{place}?{fields}{}{query}", if query.is_empty() { "" } else { "&" }));
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let mut answer =
            request.call().map_err(|error| format!("{place} can't be asked: {error}"))?;
        let body = match answer.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec() {
            Err(ureq::Error::BodyExceedsLimit(_)) => {
                return Err(QueryError::TooLarge(format!(
                    "{place} answers more than {} MiB",
                    ANSWER_BYTES_MAX >> 20
                )));
            }
            read => read.map_err(|error| format!("the answer of {place} breaks off: {error}"))?,
        };
        let (status, mut json) =
            (answer.status().as_u16(), serde_json::from_slice(&body).unwrap_or(Value::Null));
        if json["isPartial"] == true {
            return Err(format!("{place} answers only a part").into());
        }
        if status == 200 && json["status"] == "success" {
            return Ok(json["data"].take());
        }
        let text =
            json["error"].as_str().map_or_else(|| String::from_utf8_lossy(&body), Into::into);
        let message =
            format!("{place} answers {status}: {}", shortened(text.trim(), MESSAGE_BYTES_MAX));
        // All of these servers name their limits of samples and series with 422.
        let is_limit = status == 422
            && ["too many", "exceed", "limit", "more than"].iter().any(|it| text.contains(it));
        Err(if is_limit { QueryError::TooLarge(message) } else { QueryError::Failed(message) })
    }
}

fn seconds(millis: i64) -> String {
    format!("{}.{:03}", millis.div_euclid(1000), millis.rem_euclid(1000))
}

/// A native histogram counts with its sum.
fn series_of(data: &Value) -> Vec<(Labels, Vec<Sample>)> {
    let sample = |pair: &Value| {
        let value: f64 = pair[1].as_str().or(pair[1]["sum"].as_str())?.parse().ok()?;
        Some(Sample { time: (pair[0].as_f64()? * 1000.0).round() as i64, value })
            .filter(|_| !value.is_nan())
    };
    let series = |series: &Value| {
        let labels = series["metric"].as_object().into_iter().flatten();
        let labels =
            labels.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
        let pairs =
            ["values", "histograms"].into_iter().filter_map(|key| series[key].as_array()).flatten();
        let mut samples: Vec<Sample> = pairs.filter_map(sample).collect();
        samples.sort_by_key(|it| it.time);
        (labels.collect(), samples)
    };
    data["result"].as_array().into_iter().flatten().map(series).collect()
}
