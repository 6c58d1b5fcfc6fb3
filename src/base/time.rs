//! Time as plain numbers, and the parsing of durations.
//!
//! Decision logic never reads a clock; it is given `Millis`. These count from the start of the
//! process, so that a jump of the wall clock can neither expire a source nor revive one.

use std::fmt;
use std::time::Duration;

use crate::base::amount::{AmountError, split_number};

/// Milliseconds: a point in time since the process started, or a span between two points.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Millis(pub u64);

impl Millis {
    /// A deadline that never comes.
    pub const NEVER: Millis = Millis(u64::MAX);

    /// The time from `earlier` to `self`. It is zero if `earlier` is later, because the clocks of
    /// two cores may be read in either order.
    pub fn since(self, earlier: Millis) -> Millis {
        Millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time `span` later, saturating.
    pub fn after(self, span: Millis) -> Millis {
        Millis(self.0.saturating_add(span.0))
    }

    /// Multiplies the duration by `factor`, saturating.
    pub fn times(self, factor: u64) -> Millis {
        Millis(self.0.saturating_mul(factor))
    }
}

/// Milliseconds since 1970 by the wall clock, as in the timestamp of a sample. They must never be
/// mixed with [`Millis`], which decide whether a source is alive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub i64);

impl UnixMillis {
    /// Converts the time for formatting. One beyond the year 9999, as a sender may claim, becomes 1970.
    pub fn timestamp(self) -> jiff::Timestamp {
        jiff::Timestamp::from_millisecond(self.0).unwrap_or_default()
    }

    pub const MIN: UnixMillis = UnixMillis(i64::MIN);
    pub const MAX: UnixMillis = UnixMillis(i64::MAX);

    pub fn before(self, span: Millis) -> UnixMillis {
        UnixMillis(self.0.saturating_sub_unsigned(span.0))
    }

    pub fn after(self, span: Millis) -> UnixMillis {
        UnixMillis(self.0.saturating_add_unsigned(span.0))
    }
}

/// Nanoseconds since the process started, or a span between two such points. Used to measure
/// durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nanos(pub u64);

impl Nanos {
    /// The time from `earlier` to `self`, zero if `earlier` is later.
    pub fn since(self, earlier: Nanos) -> Nanos {
        Nanos(self.0.saturating_sub(earlier.0))
    }
}

impl From<Millis> for Nanos {
    fn from(millis: Millis) -> Self {
        Nanos(millis.0.saturating_mul(1_000_000))
    }
}

impl From<Duration> for Millis {
    fn from(duration: Duration) -> Self {
        Millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }
}

impl From<Millis> for Duration {
    fn from(millis: Millis) -> Self {
        Duration::from_millis(millis.0)
    }
}

/// Go's notation, as in the original Highlander: `5s`, `1m30s`, `250ms`.
impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (whole, rest) = (self.0 / 1000, self.0 % 1000);
        if whole == 0 {
            return match rest {
                0 => f.write_str("0s"),
                _ => write!(f, "{rest}ms"),
            };
        }
        let (hours, minutes, seconds) = (whole / 3600, whole / 60 % 60, whole % 60);
        if hours > 0 {
            write!(f, "{hours}h")?;
        }
        if whole >= 60 {
            write!(f, "{minutes}m")?;
        }
        match rest {
            0 => write!(f, "{seconds}s"),
            _ => write!(f, "{}s", format!("{seconds}.{rest:03}").trim_end_matches('0')),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum DurationError {
    Empty,
    /// A number is missing or malformed, or the unit is unknown.
    Malformed,
    Number(AmountError),
    /// A number without a unit, which is ambiguous.
    NoUnit(String),
    /// `M` stands for minutes or months.
    Month(String),
    /// The duration has more than `u64` milliseconds.
    TooLong,
}

impl fmt::Display for DurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DurationError::Empty => f.write_str("is empty"),
            DurationError::Malformed | DurationError::Number(AmountError::Malformed) => {
                f.write_str("is not a duration such as 500ms, 5s or 1m30s")
            }
            DurationError::Number(error) => error.fmt(f),
            DurationError::NoUnit(number) => {
                write!(f, "has no unit: it can be {number}s or {number}ms")
            }
            DurationError::Month(number) => {
                write!(f, "can be minutes or months: write {number}m, or the number of days")
            }
            DurationError::TooLong => f.write_str("is too long"),
        }
    }
}

/// Reads a duration in Go's and Prometheus's notation, or as people write it: one or more of `1d`,
/// `2h`, `30m`, `5s`, `250ms`, `2 min`, with decimal fractions (`1.5s`). Parts of a millisecond are
/// cut off.
pub fn parse_duration(text: &str) -> Result<Millis, DurationError> {
    let text = text.trim();
    if text.is_empty() {
        return Err(DurationError::Empty);
    }
    if text == "0" {
        return Ok(Millis(0));
    }
    let mut rest = text;
    let mut total: u64 = 0;
    while !rest.is_empty() {
        let (amount, after) = split_number(rest).map_err(DurationError::Number)?;
        let number = &rest[..rest.len() - after.len()];
        let after = after.trim_start();
        let unit = &after[..after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len())];
        let part = amount * unit_ms(unit, number)?;
        if part >= u64::MAX as f64 {
            return Err(DurationError::TooLong);
        }
        total = total.checked_add(part as u64).ok_or(DurationError::TooLong)?;
        rest = after[unit.len()..].trim_start();
    }
    Ok(Millis(total))
}

/// Returns the length of a unit in milliseconds. `number` is only used in error messages.
fn unit_ms(unit: &str, number: &str) -> Result<f64, DurationError> {
    const DAY: f64 = 86_400e3;
    Ok(match unit.to_lowercase().as_str() {
        "" => return Err(DurationError::NoUnit(number.to_owned())),
        "m" if unit == "M" => return Err(DurationError::Month(number.to_owned())),
        "ns" => 1e-6,
        // Two characters look like this: the sign for micro, and the Greek letter.
        "us" | "\u{b5}s" | "\u{3bc}s" => 1e-3,
        "ms" | "msec" | "msecs" | "millis" | "millisecond" | "milliseconds" => 1.0,
        "s" | "sec" | "secs" | "second" | "seconds" => 1e3,
        "m" | "min" | "mins" | "minute" | "minutes" => 60e3,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3600e3,
        "d" | "day" | "days" => DAY,
        "w" | "week" | "weeks" => 7.0 * DAY,
        // As in Prometheus.
        "y" | "year" | "years" => 365.0 * DAY,
        _ => return Err(DurationError::Malformed),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_written_in_gos_notation() {
        let cases = [
            ("1s", 1000, "1s"),
            ("500ms", 500, "500ms"),
            ("1m30s", 90_000, "1m30s"),
            ("90s", 90_000, "1m30s"),
            ("1.5s", 1500, "1.5s"),
            ("2h", 7_200_000, "2h0m0s"),
            ("1d", 86_400_000, "24h0m0s"),
            ("0", 0, "0s"),
        ];
        for (text, millis, written) in cases {
            assert_eq!(parse_duration(text), Ok(Millis(millis)), "{text}");
            assert_eq!(Millis(millis).to_string(), written, "{text}");
        }
    }

    #[test]
    fn durations_are_read_as_people_write_them() {
        let cases = [
            ("2min", 120_000),
            ("2 Minutes", 120_000),
            ("1m 30s", 90_000),
            ("30 sec\n", 30_000),
            ("5S", 5000),
            ("1,5s", 1500),
            ("1500\u{b5}s", 1),
            ("1w", 604_800_000),
            ("1hour30mins", 5_400_000),
        ];
        for (text, millis) in cases {
            assert_eq!(parse_duration(text), Ok(Millis(millis)), "{text}");
        }
    }

    #[test]
    fn what_is_not_a_duration_is_refused() {
        for text in ["", "s", "1x", "-1s", "1..2s", "99999999999999999999h", "é", "1s,2s"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_of_two_meanings_is_reported_with_both() {
        let cases = [
            ("5", "has no unit: it can be 5s or 5ms"),
            ("1m30", "has no unit: it can be 30s or 30ms"),
            ("3M", "can be minutes or months: write 3m, or the number of days"),
            ("1,500s", "can be 1.500 or 1500: write it without the comma"),
        ];
        for (text, why) in cases {
            assert_eq!(parse_duration(text).map_err(|error| error.to_string()), Err(why.into()));
        }
    }
}
