//! Times as text: the `Date` of our own answers, and the forms that AWS uses.

use std::fmt;

use jiff::Timestamp;

use crate::base::time::UnixMillis;

/// A second of the wall clock as HTTP writes it: `Tue, 15 Nov 1994 08:12:31 GMT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpDate([u8; 29]);

impl HttpDate {
    pub fn at(now: UnixMillis) -> HttpDate {
        let text = formatted(now, "%a, %d %b %Y %H:%M:%S GMT");
        // Only a year of more than four digits changes the length.
        HttpDate(text.as_bytes().try_into().unwrap_or(*b"Thu, 01 Jan 1970 00:00:00 GMT"))
    }

    pub fn as_bytes(&self) -> &[u8; 29] {
        &self.0
    }
}

/// Formats a time as AWS signatures have it: `19941115T081231Z`.
pub fn compact(time: UnixMillis) -> String {
    formatted(time, "%Y%m%dT%H%M%SZ")
}

fn formatted(time: UnixMillis, format: &str) -> String {
    time.max(UnixMillis(0)).timestamp().strftime(format).to_string()
}

/// Parses an RFC 3339 time, dropping the fraction of its second.
pub fn parse_rfc3339(text: &str) -> Option<UnixMillis> {
    // An issuer may write the last day of the year 9999 for "never", which is just beyond jiff's range.
    let time = if text.starts_with("9999-12-31T") { Timestamp::MAX } else { text.parse().ok()? };
    Some(UnixMillis(time.as_second() * 1000))
}

impl fmt::Display for HttpDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.0).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_of_aws_are_written_and_read() {
        let time = UnixMillis(784_887_151_000);
        assert_eq!(compact(time), "19941115T081231Z");
        let texts = ["1994-11-15T08:12:31Z", "1994-11-15T06:42:31.005-01:30"];
        assert_eq!(texts.map(parse_rfc3339), [Some(time); 2]);
        assert!(parse_rfc3339("9999-12-31T23:59:59Z") > Some(time));
        assert_eq!(
            ["", "2026-00-01T00:00:00Z", "2026-01-01T00:00:00"].map(parse_rfc3339),
            [None; 3]
        );
    }

    #[test]
    fn dates_are_those_of_the_calendar() {
        let cases = [
            (0, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (784_887_151, "Tue, 15 Nov 1994 08:12:31 GMT"),
            (951_782_400, "Tue, 29 Feb 2000 00:00:00 GMT"),
            (1_709_251_199, "Thu, 29 Feb 2024 23:59:59 GMT"),
            (1_735_689_599, "Tue, 31 Dec 2024 23:59:59 GMT"),
            (4_107_542_400, "Mon, 01 Mar 2100 00:00:00 GMT"),
        ];
        for (seconds, expected) in cases {
            assert_eq!(HttpDate::at(UnixMillis(seconds * 1000 + 999)).to_string(), expected);
        }
    }
}
