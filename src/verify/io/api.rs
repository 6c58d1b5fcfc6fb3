//! A client for the query API that Prometheus, VictoriaMetrics, Mimir and Thanos have in common.

use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::access::Access;
use super::answer::{Answer, Matrix, ShownConfig, Stores};
use crate::base::text::shortened;
use crate::base::time::parse_duration;
use crate::http_client::{Connection, Response};
use crate::verify::selector::Selector;
use crate::verify::series::Series;
use crate::verify::servers::AnswerSize;
use crate::wire::http::form;
use crate::wire::http::url::{Url, redacted};
use crate::wire::remote_write::snappy;

/// Well above what a part is meant to have. An answer takes about three times its bytes in memory.
const ANSWER_BYTES_MAX: usize = 32 << 20;
const LARGEST_ANSWER_BYTES_MAX: usize = 256 << 20;
/// Prometheus' default limit for a query.
const TIMEOUT: Duration = Duration::from_secs(120);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses after a 429, a 5xx or a broken connection. One busy moment must not end a long run.
const RETRY_PAUSES_S: [u64; 3] = [1, 2, 8];
const MESSAGE_BYTES_MAX: usize = 400;
/// nginx refuses a longer request line, so such a query goes into the body of a POST.
const TARGET_BYTES_MAX: usize = 7 << 10;

#[derive(Debug)]
pub enum QueryError {
    TooLarge(String),
    /// The server has answered, with an error.
    Refused(String),
    Unreachable(String),
}

/// Its headers may be secrets, so it has no `Debug`.
pub struct QueryApi {
    pub url: Url,
    pub access: Access,
    /// The server has answered before, so a failed connection is worth a retry.
    has_answered: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Retries {
    Some,
    /// For a question that a server need not understand.
    None,
}

/// Reads the URL of a query API, which may have been copied with its last segments.
pub fn api_url(text: &str) -> Result<Url, String> {
    let mut url = Url::parse(text).map_err(|fault| format!("'{}' {fault}", redacted(text)))?;
    url.path = url
        .path
        .trim_end_matches('/')
        .trim_end_matches("/query")
        .trim_end_matches("/api/v1")
        .to_owned();
    Ok(url)
}

impl QueryApi {
    pub fn new(url: Url, access: Access) -> QueryApi {
        QueryApi { url, access, has_answered: false }
    }

    /// Returns the URL without its parameters, which may be secrets.
    pub fn name(&self) -> String {
        Url { query: String::new(), ..self.url.clone() }.to_string()
    }

    pub fn samples(
        &mut self,
        selector: &Selector,
        span: &Range<i64>,
        size: AnswerSize,
    ) -> Result<Vec<Series>, QueryError> {
        let query = format!("{selector}[{}s]", (span.end - span.start) / 1000 + 1);
        let mut all =
            self.matrix("query", &[("query", &query), ("time", &seconds(span.end))], size)?;
        for series in &mut all {
            series.samples.retain(|it| span.contains(&it.time));
            series.histograms.retain(|it| span.contains(&it.time));
        }
        all.retain(|it| !it.samples.is_empty());
        Ok(all)
    }

    pub fn count(&mut self, selector: &Selector, time: i64) -> Result<u64, QueryError> {
        let (query, time) = (format!("count({selector})"), seconds(time));
        let fields = [("query", &*query), ("start", &time), ("end", &time), ("step", "60")];
        let all = match self.matrix("query_range", &fields, AnswerSize::Usual) {
            // The count only spares the server an answer that is too large.
            Err(QueryError::Refused(_)) => Vec::new(),
            all => all?,
        };
        Ok(all.iter().flat_map(|it| &it.samples).next().map_or(0, |it| it.value as u64))
    }

    fn matrix(
        &mut self,
        api: &str,
        fields: &[(&str, &str)],
        size: AnswerSize,
    ) -> Result<Vec<Series>, QueryError> {
        let matrix = self.ask::<Matrix>(api, fields, size, Retries::Some)?;
        Ok(matrix.and_then(|it| it.result).map(|it| it.0).unwrap_or_default())
    }

    /// Returns the label names of a selector's series, except those that can't be part of a path.
    pub fn label_names(
        &mut self,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<String>, QueryError> {
        let mut names = self.strings("labels", selector, span)?;
        names.retain(|name| !name.contains('/') && name.contains(|it| it != '.'));
        Ok(names)
    }

    pub fn label_values(
        &mut self,
        label: &str,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<String>, QueryError> {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.');
        self.strings(
            &format!("label/{}/values", utf8_percent_encode(label, ESCAPED)),
            selector,
            span,
        )
    }

    /// Calls a label API, and returns the names or values that it lists.
    fn strings(
        &mut self,
        api: &str,
        selector: &Selector,
        span: &Range<i64>,
    ) -> Result<Vec<String>, QueryError> {
        let (selector, start, end) = (selector.to_string(), seconds(span.start), seconds(span.end));
        let mut fields = vec![("start", &*start), ("end", &*end)];
        fields.extend(
            (selector != Selector::default().to_string()).then_some(("match[]", &*selector)),
        );
        Ok(self.ask(api, &fields, AnswerSize::Largest, Retries::Some)?.unwrap_or_default())
    }

    /// Returns the configuration that a Prometheus shows, or `None` if this server shows none.
    pub fn config(&mut self) -> Result<Option<String>, QueryError> {
        match self.ask::<ShownConfig>("status/config", &[], AnswerSize::Largest, Retries::Some) {
            Err(QueryError::Refused(_)) => Ok(None),
            config => Ok(config?.map(|it| it.yaml)),
        }
    }

    /// Returns the names of the labels that a Thanos adds to the series of its stores.
    pub fn store_labels(&mut self) -> Vec<String> {
        let stores = self.ask::<Stores>("stores", &[], AnswerSize::Usual, Retries::None);
        stores.ok().flatten().into_iter().flatten().flat_map(|it| it.1.0).flatten().collect()
    }

    /// Returns `-dedup.minScrapeInterval`, if this is a VictoriaMetrics that shows its flags.
    pub fn dedup_interval(&mut self) -> Option<i64> {
        let root = self
            .url
            .path
            .split("/select/")
            .next()
            .unwrap_or_default()
            .trim_end_matches("/prometheus");
        let flags = self
            .send(("GET", &format!("{root}/flags")), &[], &[], ANSWER_BYTES_MAX, Retries::None)
            .ok()?;
        let flags = String::from_utf8_lossy(&flags.body);
        let value = flags.lines().find_map(|it| it.strip_prefix("-dedup.minScrapeInterval="))?;
        i64::try_from(parse_duration(value.trim_matches('"')).ok()?.0).ok().filter(|it| *it > 0)
    }

    /// Exchanges messages of the remote read protocol. Returns `None` if the server does not offer
    /// that.
    pub fn remote_read(&mut self, message: &[u8]) -> Option<Vec<u8>> {
        let headers = [
            ("Content-Type", "application/x-protobuf"),
            ("Content-Encoding", "snappy"),
            ("X-Prometheus-Remote-Read-Version", "0.1.0"),
        ];
        let (target, body) =
            (format!("{}/api/v1/read", self.url.path), snappy::encode(message).ok()?);
        let answer = self.send(("POST", &target), &headers, &body, ANSWER_BYTES_MAX, Retries::Some);
        snappy::decode(&answer.ok().filter(|it| it.status == 200)?.body, LARGEST_ANSWER_BYTES_MAX)
            .ok()
    }

    fn send(
        &mut self,
        line: (&str, &str),
        headers: &[(&str, &str)],
        body: &[u8],
        bytes_max: usize,
        retries: Retries,
    ) -> io::Result<Response> {
        let mut pauses = RETRY_PAUSES_S.into_iter().filter(|_| retries == Retries::Some);
        loop {
            let exchange = |(mut connection, head): (Connection, Vec<u8>)| {
                connection.send(&[&head, body].concat(), Instant::now() + TIMEOUT, bytes_max)
            };
            let mut response = self
                .access
                .open(&self.url, line, headers, body, CONNECT_TIMEOUT)
                .and_then(exchange);
            let is_passing = match &mut response {
                Ok(response) => {
                    self.has_answered = true;
                    self.access.redact_in(response);
                    matches!(response.status, 429 | 500 | 502..=504)
                }
                Err(error) => self.has_answered && error.kind() != io::ErrorKind::FileTooLarge,
            };
            match pauses.next().filter(|_| is_passing) {
                Some(pause) => std::thread::sleep(Duration::from_secs(pause)),
                None => return response,
            }
        }
    }

    /// Calls `/api/v1/<api>` with these parameters, and returns the `data` field of the response.
    fn ask<T: DeserializeOwned>(
        &mut self,
        api: &str,
        fields: &[(&str, &str)],
        size: AnswerSize,
        retries: Retries,
    ) -> Result<Option<T>, QueryError> {
        let place = format!("{}/api/v1/{api}", self.name());
        let bytes_max =
            if size == AnswerSize::Usual { ANSWER_BYTES_MAX } else { LARGEST_ANSWER_BYTES_MAX };
        // Otherwise VictoriaMetrics would use its cache, and Thanos and Mimir would return partial
        // results while a store is down.
        let fields =
            form::encode(&[fields, &[("nocache", "1"), ("partial_response", "false")]].concat());
        let (path, query) = (format!("{}/api/v1/{api}", self.url.path), self.url.query.clone());
        let response = if fields.len() > TARGET_BYTES_MAX && !api.starts_with("label/") {
            let headers = [("Content-Type", "application/x-www-form-urlencoded")];
            let target = format!("{path}?{query}");
            self.send(
                ("POST", target.trim_end_matches('?')),
                &headers,
                fields.as_bytes(),
                bytes_max,
                retries,
            )
        } else {
            let target = format!("{path}?{fields}&{query}");
            self.send(("GET", target.trim_end_matches('&')), &[], &[], bytes_max, retries)
        };
        match response {
            Ok(response) => data_of(&response, &place),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(QueryError::TooLarge(
                format!("{place} answers more than {} MiB", bytes_max >> 20),
            )),
            Err(error) => Err(QueryError::Unreachable(format!("{place} can't be asked: {error}"))),
        }
    }
}

fn data_of<T: DeserializeOwned>(
    Response { status, body, .. }: &Response,
    place: &str,
) -> Result<Option<T>, QueryError> {
    let answer = (*status == 200).then(|| serde_json::from_slice::<Answer<T>>(body).ok()).flatten();
    if let Some(answer) = answer.filter(|it| it.status == "success") {
        return match answer.warnings.and_then(|it| it.0.into_iter().next()) {
            Some(warning) => Err(QueryError::Refused(format!(
                "{place} answers only a part: {}",
                shortened(&warning, MESSAGE_BYTES_MAX)
            ))),
            None if answer.is_partial => {
                Err(QueryError::Refused(format!("{place} answers only a part")))
            }
            None => Ok(answer.data),
        };
    }
    let error = serde_json::from_slice::<Answer<IgnoredAny>>(body).ok().and_then(|it| it.error);
    let text = error.map_or_else(|| String::from_utf8_lossy(body), Into::into);
    let message =
        format!("{place} answers {status}: {}", shortened(text.trim(), MESSAGE_BYTES_MAX));
    // All of these servers respond with 422 when a sample or series limit is exceeded. Mimir
    // responds with 413 to a result that is too large for one of its messages.
    let is_limit = ["too many", "exceed", "limit", "more than"].iter().any(|it| text.contains(it));
    Err(match status {
        413 => QueryError::TooLarge(message),
        422 if is_limit => QueryError::TooLarge(message),
        429 | 500 | 502..=504 => QueryError::Unreachable(message),
        _ => QueryError::Refused(message),
    })
}

/// Formats a timestamp in milliseconds as decimal seconds, as the query API expects.
fn seconds(millis: i64) -> String {
    format!("{}.{:03}", millis.div_euclid(1000), millis.rem_euclid(1000))
}
