//! Each test has the answers of one program. Addresses, times and long tails are shortened.

use super::Kept::{All, MaybePart, Nothing};
use super::Meaning::*;
use super::*;

fn assert_writes(cases: &[(u16, &str, Meaning, Kept)]) {
    assert!(!cases.is_empty());
    for &(status, text, meaning, kept) in cases {
        let answer = WriteAnswer::of(status, text);
        assert_eq!((answer.meaning, answer.kept), (meaning, kept), "{status} {text}");
    }
}

fn assert_queries(cases: &[(u16, &str, Meaning)]) {
    assert!(!cases.is_empty());
    for &(status, text, meaning) in cases {
        assert_eq!(Meaning::of_query(status, text), meaning, "{status} {text}");
    }
}

#[test]
#[rustfmt::skip]
fn the_answers_that_prometheus_3_5_3_gave() {
    assert_writes(&[
        (204, "", Taken, All),
        (400, "out of order sample", Conflict, Nothing),
        (400, r#"out of order sample for series {__name__="a"}"#, Conflict, MaybePart),
        (400, "duplicate sample for timestamp 1799122780464; overrides not allowed: existing 1, new value 2", Conflict, Nothing),
        (400, "out of bounds", TooOld, MaybePart),
        (400, "too old sample", TooOld, MaybePart),
        (400, "out of bounds: timestamp is too far in the future", TooNew, MaybePart),
    ]);
    assert_queries(&[
        (422, "query processing would load too many samples into memory in query execution", ResultTooLarge),
        (400, "exceeded maximum resolution of 11,000 points per timeseries.", RangeTooLong),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_answers_that_victoria_metrics_1_145_gave() {
    assert_writes(&[
        (400, "cannot read prometheus remote_write data from client in 0 seconds: too big data size exceeding -maxInsertRequestSize=100000 bytes", TooLarge, Nothing),
    ]);
    assert_queries(&[
        (422, "cannot select more than -search.maxSamplesPerQuery=10 samples; possible solutions: increase the -search.maxSamplesPerQuery; reduce time range for the query", ResultTooLarge),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_answers_that_cortex_1_21_1_gave() {
    let of_ingester = |text| format!("maxFailure (quorum) on a given error family, addr=127.0.0.1:9095 state=ACTIVE zone=, rpc error: code = {text}");
    assert_writes(&[
        (400, &of_ingester(r#"Code(400) desc = user=t: err: out of order sample. timestamp=2027-01-05T04:23:02.518Z, series={__name__="a"}"#), Conflict, MaybePart),
        (400, &of_ingester(r#"Code(400) desc = user=t: err: duplicate sample for timestamp 1799122987518; overrides not allowed: existing 1, new value 2. series={__name__="a"}"#), Conflict, MaybePart),
        (400, &of_ingester("Code(400) desc = user=t: err: out of bounds. timestamp=2027-01-05T01:23:07.518Z"), TooOld, MaybePart),
        (400, &of_ingester("Code(400) desc = user=t: err: too old sample. timestamp=2027-01-05T01:23:14.866Z"), TooOld, MaybePart),
        (400, &of_ingester("Code(400) desc = user=t: per-user series limit of 200 exceeded, please contact administrator to raise it"), SeriesLimit, MaybePart),
        (500, &of_ingester("ResourceExhausted desc = grpc: received message larger than max (15025 vs. 3000)"), TooLarge, MaybePart),
        (500, &of_ingester("ResourceExhausted desc = grpc: received message after decompression larger than max 3000"), TooLarge, MaybePart),
        (400, "received message larger than max (209498 vs 100000)", TooLarge, Nothing),
        (400, r#"timestamp too old: 1796530987518 metric: "b""#, BeyondMaxAge, MaybePart),
        (400, r#"timestamp too new: 1799554987518 metric: "c""#, TooNew, MaybePart),
        (415, "io.prometheus.write.v2.Request protobuf message is not accepted by this server; only accepts prometheus.WriteRequest", UnknownVersion, Nothing),
        (429, "ingestion rate limit (1000) exceeded while adding 3000 samples and 0 metadata", RateLimit, Nothing),
    ]);
    assert_queries(&[
        (422, "expanding series: the query hit the max number of series limit (limit: 10 series)", ResultTooLarge),
        (400, "the query time range exceeds the limit (query length: 720h0m0s, limit: 1h0m0s)", RangeTooLong),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_answers_in_the_source_of_cortex_1_21_1() {
    assert_writes(&[
        (202, "replicas did not mach, rejecting sample: replica=b, elected=a", NotElected, Nothing),
        (400, r#"TimeSeries must contain at least one sample or histogram for series {__name__="a"}"#, Rejected, MaybePart),
        (400, r#"duplicate label name: "a" metric "b""#, Rejected, MaybePart),
        (429, "native histogram ingestion rate limit (10) exceeded while adding 20 native histogram samples", RateLimit, MaybePart),
        (503, "too many inflight push requests in distributor", Failed, MaybePart),
    ]);
    assert_queries(&[
        (500, "rpc error: code = ResourceExhausted desc = grpc: received message larger than max (5000000 vs. 4194304)", ResultTooLarge),
        (413, "response larger than the max (20000000 vs 16777216)", ResultTooLarge),
        (422, "expanding series: the query time range exceeds the limit (query length: 2h0m0s, limit: 1h0m0s)", RangeTooLong),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_answers_that_thanos_0_41_gave() {
    let down = r#"forwarding request to endpoint {127.0.0.1:43905 127.0.0.1:19391 }: rpc error: code = Unavailable desc = connection error: desc = "transport: Error while dialing""#;
    assert_writes(&[
        (409, "add 1 samples: out of order sample", Conflict, MaybePart),
        (409, "add 1 samples: duplicate sample for timestamp", Conflict, MaybePart),
        (409, "add 100 samples: out of bounds", TooOld, MaybePart),
        (409, "add 1 samples: too old sample", TooOld, MaybePart),
        (413, "too many timeseries", TooLarge, Nothing),
        (413, "too many samples", TooLarge, Nothing),
        (413, "write request too large", TooLarge, Nothing),
        (500, &format!("2 errors: add 1 samples: out of order sample; {down}"), Conflict, MaybePart),
        (503, &format!("3 errors: add 1 samples: out of order sample; {down}; {down}"), Conflict, MaybePart),
        (503, down, Failed, MaybePart),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_answers_in_the_source_of_thanos_0_41() {
    assert_writes(&[
        (429, "tenant is above active series limit", SeriesLimit, Nothing),
        (409, "2 errors: add 1 series: out of order labels; add 1 samples: out of order sample", Rejected, MaybePart),
        (409, "2 errors: add 1 samples: out of order sample; add 1 samples: too old sample", TooOld, MaybePart),
    ]);
    assert_queries(&[
        (422, "failed to send series: limit 10 violated (got 11)", ResultTooLarge),
        (500, "failed to send samples: limit 1000 violated (got 1080)", ResultTooLarge),
        (422, "rpc error: code = ResourceExhausted desc = exceeded chunks limit: limit 1 violated (got 2)", ResultTooLarge),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_answers_in_the_sources_of_thanos_0_42_and_cortex_1_22() {
    assert_writes(&[
        (503, "2 errors: add 1 samples: out of order sample; rpc error: code = Unavailable", Conflict, MaybePart),
    ]);
    assert_queries(&[
        (422, "query timed out: query spent too long in evaluation", ResultTooLarge),
    ]);
}

#[test]
#[rustfmt::skip]
fn the_answers_in_the_source_of_mimir() {
    assert_writes(&[
        (202, "replicas did not match, rejecting sample: replica=b, elected=a", NotElected, Nothing),
        (400, "out-of-order samples are not allowed (err-mimir-sample-out-of-order)", Conflict, MaybePart),
        (400, "but a different value, has already been ingested (err-mimir-sample-duplicate-timestamp)", Conflict, MaybePart),
        (400, "this sample is beyond the out-of-order time window of 10m (err-mimir-sample-timestamp-too-old)", TooOld, MaybePart),
        (400, "its timestamp is too old (err-mimir-sample-timestamp-too-old)", TooOld, MaybePart),
        (400, "received a sample whose timestamp is too far in the past, timestamp: 1 series: 'a' (err-mimir-too-far-in-past)", BeyondMaxAge, MaybePart),
        (400, "received a sample whose timestamp is too far in the future (err-mimir-too-far-in-future)", TooNew, MaybePart),
        (400, "per-user series limit of 5 exceeded (err-mimir-max-series-per-user)", SeriesLimit, MaybePart),
        (413, "is larger than the allowed limit of 50 bytes (err-mimir-distributor-max-write-message-size)", TooLarge, Nothing),
        (429, "the tenant exceeded the active series limit, set to 10. 2 series were rejected", SeriesLimit, MaybePart),
        (429, "the tenant exceeded the ingestion rate limit, set to 10 items/s with a maximum allowed burst of 20", RateLimit, Nothing),
        (429, "the tenant exceeded the ingestion burst size limit, set to 20, with 30 items", OverBurst, Nothing),
        (529, "the tenant exceeded the ingestion burst size limit, set to 20, with 30 items", OverBurst, Nothing),
        (529, "the tenant exceeded the request rate limit, set to 1 requests/s", RateLimit, Nothing),
    ]);
    assert_queries(&[
        (400, "the total query time range exceeds the limit (query length: 1h0m0s, limit: 1m0s) (err-mimir-max-total-query-length)", RangeTooLong),
        (422, "the query exceeded the maximum number of series (limit: 3 series) (err-mimir-max-series-per-query)", ResultTooLarge),
    ]);
}

#[test]
fn an_unknown_text_leaves_the_meaning_to_the_status() {
    let statuses = [202, 301, 400, 401, 403, 404, 409, 418, 429, 500, 503];
    let of_write = statuses.map(|it| WriteAnswer::of(it, "no").meaning);
    let (no, limit) = (Rejected, RateLimit);
    assert_eq!(
        of_write,
        [Taken, Failed, no, Denied, Denied, NotFound, Conflict, Intercepted, limit, Failed, Failed]
    );
    let of_query = statuses.map(|it| Meaning::of_query(it, "no"));
    assert_eq!(of_query, [Taken, no, no, Denied, Denied, NotFound, no, no, limit, Failed, Failed]);
}

#[test]
fn a_sender_retries_a_5xx_whatever_it_means() {
    for text in ["out of order sample", "larger than max", "max series limit reached"] {
        assert_eq!(WriteAnswer::of(500, text).status, WriteStatus::Failed, "{text}");
    }
    assert_eq!(WriteAnswer::of(202, "replicas did not match").status, WriteStatus::Rejected);
}

#[test]
fn a_retry_is_worth_it_if_the_cause_can_pass_and_holds_up_no_stored_series() {
    let is_worth = |(status, text)| WriteAnswer::of(status, text).is_worth_a_retry();
    let passing = [401, 404, 405, 408, 421, 429, 499, 500, 503].map(|it| (it, ""));
    assert!(passing.into_iter().all(is_worth) && WriteAnswer::WEB_PAGE.is_worth_a_retry());
    assert!(![204, 400, 409, 413, 415, 422].map(|it| (it, "")).into_iter().any(is_worth));
    assert!(is_worth((429, "tenant is above active series limit")));
    assert!(!is_worth((429, "the tenant exceeded the active series limit, set to 10")));
}

#[test]
fn the_labels_that_an_answer_quotes_do_not_change_its_meaning() {
    assert_writes(&[
        (400, r#"bad: {a="out of order sample", b="\" too old"}"#, Rejected, MaybePart),
        (400, r#"{a="\\"} too old sample"#, TooOld, MaybePart),
        (400, r#"out of order sample {a="cut off, and too old"#, Conflict, MaybePart),
    ]);
}

#[test]
fn a_kept_message_is_read_again() {
    let meaning = |message| WriteAnswer::of_message(message).map(|it| it.meaning);
    assert_eq!(meaning("answers 429: tenant is above active series limit"), Some(SeriesLimit));
    assert_eq!(meaning("answers 413"), Some(TooLarge));
    for other in ["can't be reached", "answers 200 with an HTML page", "answers \u{fc}\u{fc}", ""] {
        assert_eq!(meaning(other), None, "{other}");
    }
}

#[test]
fn a_request_may_be_over_the_burst_only_if_it_has_more_samples_than_a_second_allows() {
    let of = |rate, samples| {
        may_be_over_burst(&format!(
            "ingestion rate limit ({rate}) exceeded while adding {samples} samples and 0 metadata"
        ))
    };
    assert_eq!([of("1000", 3000), of("25000", 2000), of("1e+06", 2000)], [true, false, false]);
    assert!(!may_be_over_burst("rate limit"));
}
