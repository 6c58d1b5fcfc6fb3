//! The one table from a storage's status and text to their meaning, and the remedy for each.
//!
//! A status alone says little. Cortex answers 400 to a sample that is too old, to one that is too new,
//! at its limit of series and to a body that is too large. Thanos answers 429 at its limit of series,
//! and a 5xx to a conflict while one of its Receives is down. So the text decides the [`Meaning`], and
//! what the storage has [`Kept`]. The two say whether a request [is worth a retry](WriteAnswer::is_worth_a_retry).
//!
//! Senders never read the text: Prometheus retries that 5xx for ever. So [`WriteStatus`] stands
//! beside the meaning, and says what a sender does next.

use std::ops::RangeInclusive;

/// A storage's answer to remote write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteAnswer {
    pub status: WriteStatus,
    pub meaning: Meaning,
    pub kept: Kept,
}

/// The reason for a storage's answer to remote write or to a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    Taken,
    /// The request has too many bytes, series or samples. Smaller ones may be taken.
    TooLarge,
    /// The request has more samples than the rate limit's burst, so no pause helps.
    OverBurst,
    /// The query selects too many series, samples or bytes.
    ResultTooLarge,
    /// The query's time range is too long, however few series it selects.
    RangeTooLong,
    /// A sample is older than the head block, or than the out-of-order window.
    TooOld,
    /// A sample is older than a limit of age that is separate from the out-of-order window.
    BeyondMaxAge,
    TooNew,
    /// A rate limit, or a 429 that names no limit. Cortex says this of a request over its burst too:
    /// see [`may_be_over_burst`].
    RateLimit,
    /// New series are refused, or with Thanos all series, until the tenant has fewer.
    SeriesLimit,
    /// The credentials or the tenant are refused.
    Denied,
    /// The path or the tenant is unknown.
    NotFound,
    /// Something in front of the storage has answered in its place, such as a maintenance page or a login.
    Intercepted,
    /// The storage has this sample's time, or a newer sample of its series.
    Conflict,
    /// The storage does not know this version or encoding of remote write.
    UnknownVersion,
    /// The storage's own HA tracker has elected another replica.
    NotElected,
    /// Any other final refusal.
    Rejected,
    /// The storage is not well, or redirects. A retry may succeed.
    Failed,
}

/// The share of a write that the storage has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    All,
    /// Any share, from nothing to all.
    MaybePart,
    Nothing,
}

/// A status, classified by how senders treat it. The variants are ordered by how likely a retry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteStatus {
    /// 2xx: the storage has accepted the request.
    Taken,
    /// 400, 409, 415 and 422: the storage has decided, and may have stored a part.
    Rejected,
    /// 413.
    TooLarge,
    /// Any other 4xx: the answer is about the credentials, the URL or the way there, and not about the data.
    Denied,
    /// 429.
    Throttled,
    /// 5xx, and a redirect that nobody has followed.
    Failed,
}

/// A row fits an answer with one of its statuses and, unless it has none, one of its phrases. In a
/// phrase, a line break stands for the beginning or the end of the text.
struct Row(&'static [RangeInclusive<u16>], &'static [&'static str], Meaning, Kept);

/// Thanos says 409 where the others say 400. While a Receive is down it says 500, and since 0.42 503.
const ABOUT_SAMPLES: &[RangeInclusive<u16>] = &[400..=400, 409..=409, 422..=422, 500..=599];
/// Mimir can be set to answer 529 in place of 429.
const AT_LIMIT: &[RangeInclusive<u16>] = &[429..=429, 529..=529];
/// The words of gRPC and of Cortex for a message over their limit.
const LARGER_THAN_MAX: &str = "larger than max";

/// The first row that fits decides. An answer may name several errors, so a conflict, which can be
/// harmless, comes after those that are certain losses.
#[rustfmt::skip]
#[expect(clippy::single_range_in_vec_init, reason = "a row has a list of ranges")]
const WRITES: &[Row] = {
    use {Kept::*, Meaning::*};
    &[
        // Earlier releases of Cortex misspell "match" as "mach".
        Row(&[202..=202], &["replicas did not ma"], NotElected, Nothing),
        Row(&[200..=299], &[], Taken, All),
        Row(&[401..=401, 403..=403], &[], Denied, Nothing),
        Row(&[404..=404], &[], NotFound, Nothing),
        Row(&[415..=415], &[], UnknownVersion, Nothing),
        Row(&[413..=413], &[], TooLarge, Nothing),
        Row(&[400..=400], &[LARGER_THAN_MAX, "max-write-message-size", "maxinsertrequestsize"], TooLarge, Nothing),
        // The message for one ingester was too large. Others may have got theirs.
        Row(&[500..=500], &[LARGER_THAN_MAX], TooLarge, MaybePart),
        Row(AT_LIMIT, &["burst size limit"], OverBurst, Nothing),
        // Cortex stores the floats of such a request.
        Row(&[429..=429], &["native histogram ingestion rate"], RateLimit, MaybePart),
        Row(&[429..=429], &["above active series limit"], SeriesLimit, Nothing),
        Row(&[400..=400, 429..=429, 500..=599], &["series limit", "err-mimir-ingester-max-series"], SeriesLimit, MaybePart),
        Row(AT_LIMIT, &[" rate ", "second"], RateLimit, Nothing),
        Row(&[429..=429], &[" series ", " timeseries "], SeriesLimit, MaybePart),
        Row(&[429..=429], &[], RateLimit, Nothing),
        Row(ABOUT_SAMPLES, &["too far in the future", "timestamp too new"], TooNew, MaybePart),
        Row(ABOUT_SAMPLES, &["timestamp too old", "too far in the past"], BeyondMaxAge, MaybePart),
        Row(ABOUT_SAMPLES, &["too old", "too-old", "out of bounds"], TooOld, MaybePart),
        Row(&[400..=400, 409..=409], &["out of order labels", "duplicate label", "empty name or value"], Rejected, MaybePart),
        // Prometheus' whole message in remote write 1.0, where it rolls the request back.
        Row(&[400..=400], &["\n out of order sample \n", "\n duplicate sample for timestamp"], Conflict, Nothing),
        Row(ABOUT_SAMPLES, &["out of order sample", "sample-out-of-order", "duplicate sample", "sample-duplicate-timestamp"], Conflict, MaybePart),
        Row(&[409..=409], &[], Conflict, MaybePart),
        Row(&[500..=599], &["code = alreadyexists"], Conflict, MaybePart),
        Row(&[400..=400, 422..=422], &[], Rejected, MaybePart),
        // A gateway has stopped waiting for the storage.
        Row(&[408..=408, 499..=499], &[], Intercepted, MaybePart),
        Row(&[400..=499], &[], Intercepted, Nothing),
    ]
};

#[rustfmt::skip]
#[expect(clippy::single_range_in_vec_init, reason = "a row has a list of ranges")]
const QUERIES: &[Row] = {
    use {Kept::Nothing, Meaning::*};
    &[
        Row(&[200..=299], &[], Taken, Nothing),
        Row(&[401..=401, 403..=403], &[], Denied, Nothing),
        Row(&[404..=404], &[], NotFound, Nothing),
        Row(&[400..=400, 422..=422, 500..=500], &["time range exceeds the limit", "maximum resolution", "maxpointspertimeseries"], RangeTooLong, Nothing),
        Row(&[413..=413], &[], ResultTooLarge, Nothing),
        Row(&[400..=400, 422..=422, 500..=599], &[LARGER_THAN_MAX, "larger than the max", "resourceexhausted", "violated (got"], ResultTooLarge, Nothing),
        // Prometheus and Thanos answer 422 to any error of the execution.
        Row(&[422..=422], &["deadline exceeded"], Failed, Nothing),
        Row(&[422..=422], &["too many", "exceed", "limit", "more than", "too long in evaluation"], ResultTooLarge, Nothing),
        Row(&[429..=429], &[], RateLimit, Nothing),
        Row(&[500..=500, 502..=504], &[], Failed, Nothing),
    ]
};

impl WriteAnswer {
    pub const TAKEN: WriteAnswer =
        WriteAnswer { status: WriteStatus::Taken, meaning: Meaning::Taken, kept: Kept::All };
    /// The request may have arrived, but no answer has.
    pub const MISSING: WriteAnswer = WriteAnswer {
        status: WriteStatus::Failed,
        meaning: Meaning::Failed,
        kept: Kept::MaybePart,
    };
    /// A 200 with an HTML page, as from a login in front of the storage.
    pub const WEB_PAGE: WriteAnswer = WriteAnswer {
        status: WriteStatus::Denied,
        meaning: Meaning::Intercepted,
        kept: Kept::Nothing,
    };

    /// Reads a status and the beginning of its body.
    pub fn of(status: u16, text: &str) -> WriteAnswer {
        let Some(&Row(.., meaning, kept)) = find(WRITES, status, text) else {
            return WriteAnswer::MISSING;
        };
        let status = match (status, meaning) {
            (_, Meaning::Taken) => WriteStatus::Taken,
            (_, Meaning::Denied | Meaning::NotFound | Meaning::Intercepted) => WriteStatus::Denied,
            (413, _) => WriteStatus::TooLarge,
            (429, _) => WriteStatus::Throttled,
            (500.., _) => WriteStatus::Failed,
            _ => WriteStatus::Rejected,
        };
        WriteAnswer { status, meaning, kept }
    }

    /// Returns whether the cause can pass, so that the same request may be stored later.
    pub fn is_worth_a_retry(self) -> bool {
        match (self.status, self.meaning) {
            (WriteStatus::Failed | WriteStatus::Denied, _) | (_, Meaning::RateLimit) => true,
            // Where the known series are stored, a retry for the new ones would hold them up.
            (_, Meaning::SeriesLimit) => self.kept == Kept::Nothing,
            _ => false,
        }
    }

    /// Reads an error as the status, the list of losses and other nodes keep it: "answers 400: out of
    /// order sample". Returns `None` for other errors, such as "can't be reached".
    pub fn of_message(message: &str) -> Option<WriteAnswer> {
        let (status, text) = split_message(message)?;
        Some(WriteAnswer::of(status, text)).filter(|it| it.meaning != Meaning::Taken)
    }
}

impl Meaning {
    /// Reads the status of a query, and its `error` field or else its body.
    pub fn of_query(status: u16, text: &str) -> Meaning {
        find(QUERIES, status, text).map_or(Meaning::Rejected, |row| row.2)
    }

    /// Returns whether the storage has refused a sample because it has that one, or later ones.
    pub fn is_superseded(self) -> bool {
        matches!(self, Meaning::Conflict | Meaning::TooOld)
    }

    /// Returns what an operator can do, in whole sentences.
    pub fn remedy(self) -> &'static str {
        macro_rules! window {
            () => {
                "storage.tsdb.out_of_order_time_window in Prometheus, out_of_order_time_window in \
                 Mimir's and Cortex' limits, --tsdb.out-of-order.time-window in Thanos, whose \
                 Compactor then needs --compact.enable-vertical-compaction."
            };
        }
        match self {
            Meaning::Taken => "No action is needed.",
            Meaning::TooLarge => {
                "Lower max_samples_per_send in Prometheus, or raise the storage's limit on a request's size."
            }
            Meaning::OverBurst => {
                "Raise the storage's ingestion_burst_size, or lower max_samples_per_send in Prometheus."
            }
            Meaning::ResultTooLarge => {
                "Raise the server's limit on a query's series, samples or bytes, or select fewer series."
            }
            Meaning::RangeTooLong => {
                "Raise the server's limit on a query's time range, such as max_query_length."
            }
            Meaning::TooOld => concat!("Let the storage take samples of that age: ", window!()),
            Meaning::BeyondMaxAge => {
                "Raise the storage's limit on a sample's age: reject_old_samples_max_age in Cortex, \
                 past_grace_period in Mimir."
            }
            Meaning::TooNew => "Check the clocks of the replicas and of the storage.",
            Meaning::RateLimit => "Raise the storage's rate limit, or send less.",
            Meaning::SeriesLimit => {
                "Raise the storage's limit of series, or drop series in Prometheus."
            }
            Meaning::Denied => "Check the credentials and the tenant.",
            Meaning::NotFound => "Check the path of the URL, and the tenant.",
            Meaning::Intercepted => {
                "Check the URL, and any gateway or login in front of the storage."
            }
            Meaning::Conflict => concat!(
                "The storage has these times or newer ones. Unless a second sender writes the same \
                 series, let it take older samples: ",
                window!()
            ),
            Meaning::UnknownVersion => {
                "Send a version and an encoding of remote write that the storage takes."
            }
            Meaning::NotElected => {
                "The storage elects a replica itself, and has stored nothing of this one: name its \
                 replica label, such as __replica__, in --replica-labels."
            }
            Meaning::Rejected => "Fix what the storage's message names.",
            Meaning::Failed => "Look at the log of the storage behind this endpoint.",
        }
    }
}

/// Returns the status and the text of an error such as "answers 400: out of order sample".
pub fn split_message(message: &str) -> Option<(u16, &str)> {
    let (status, text) = message.strip_prefix("answers ")?.split_at_checked(3)?;
    Some((status.parse().ok()?, text.trim_start_matches([':', ' '])))
}

/// Returns whether a [`Meaning::RateLimit`] may never pass for a request of this size. Cortex does not
/// name its burst, but it names the rate and the request's samples, and a burst is rarely below the rate.
pub fn may_be_over_burst(text: &str) -> bool {
    let number = |before, after| -> Option<f64> {
        text.split_once(before)?.1.split_once(after)?.0.parse().ok()
    };
    number("rate limit (", ')').zip(number("while adding ", ' ')).is_some_and(|it| it.1 > it.0)
}

/// Returns whether a 400 without written counts still comes from a receiver of remote write 2.0. Cortex
/// refuses the series in which Prometheus sends an exemplar alone, and takes them in 1.0.
pub fn has_read_version_2(text: &str) -> bool {
    text.contains("must contain at least one sample or histogram")
}

fn find(rows: &'static [Row], status: u16, text: &str) -> Option<&'static Row> {
    let text = format!("\n {} \n", without_label_values(text.trim()).to_ascii_lowercase());
    rows.iter().find(|Row(statuses, phrases, ..)| {
        statuses.iter().any(|it| it.contains(&status))
            && (phrases.is_empty() || phrases.iter().any(|it| text.contains(it)))
    })
}

/// Storages quote the series that they refuse, and a label's value may hold any of our phrases.
fn without_label_values(mut text: &str) -> String {
    let mut rest = String::with_capacity(text.len());
    while let Some((before, value)) = text.split_once("=\"") {
        rest += before;
        let mut is_escaped = false;
        let end = value.find(|sign| {
            let is_end = sign == '"' && !is_escaped;
            is_escaped = sign == '\\' && !is_escaped;
            is_end
        });
        text = end.map_or("", |at| &value[at..]);
    }
    rest + text
}

#[cfg(test)]
#[path = "meaning_tests.rs"]
mod tests;
