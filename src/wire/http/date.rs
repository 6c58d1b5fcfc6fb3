//! Times as text: the `Date` of our own answers, and the forms that AWS uses.

use std::fmt;

use crate::base::time::UnixMillis;

/// A second of the wall clock as HTTP writes it: `Tue, 15 Nov 1994 08:12:31 GMT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpDate([u8; 29]);

const WEEKDAYS: [&[u8; 3]; 7] = [b"Thu", b"Fri", b"Sat", b"Sun", b"Mon", b"Tue", b"Wed"];
const MONTHS: [(&[u8; 3], u64); 12] = [
    (b"Jan", 31),
    (b"Feb", 28),
    (b"Mar", 31),
    (b"Apr", 30),
    (b"May", 31),
    (b"Jun", 30),
    (b"Jul", 31),
    (b"Aug", 31),
    (b"Sep", 30),
    (b"Oct", 31),
    (b"Nov", 30),
    (b"Dec", 31),
];

impl HttpDate {
    pub fn at(now: UnixMillis) -> HttpDate {
        let seconds = u64::try_from(now.0 / 1000).unwrap_or(0);
        let (mut day, second) = (seconds / 86_400, seconds % 86_400);
        let weekday = WEEKDAYS[(day % 7) as usize];
        let mut year = 1970;
        while day >= 365 + leap_days(year) {
            day -= 365 + leap_days(year);
            year += 1;
        }
        let mut month = 0;
        let days = |month: usize| MONTHS[month].1 + if month == 1 { leap_days(year) } else { 0 };
        while day >= days(month) {
            day -= days(month);
            month += 1;
        }
        let mut text = *b"Thu, 00 Jan 0000 00:00:00 GMT";
        text[..3].copy_from_slice(weekday);
        text[8..11].copy_from_slice(MONTHS[month].0);
        for (at, number) in [
            (5, day + 1),
            (12, year / 100 % 100),
            (14, year % 100),
            (17, second / 3600),
            (20, second / 60 % 60),
            (23, second % 60),
        ] {
            text[at] += (number / 10) as u8;
            text[at + 1] += (number % 10) as u8;
        }
        HttpDate(text)
    }

    pub fn as_bytes(&self) -> &[u8; 29] {
        &self.0
    }

    /// Returns it as `19941115T081231Z`.
    pub fn compact(&self) -> String {
        let text = self.to_string();
        let month = MONTHS.iter().position(|it| *it.0 == self.0[8..11]).unwrap_or_default() + 1;
        format!("{}{month:02}{}T{}Z", &text[12..16], &text[5..7], text[17..25].replace(':', ""))
    }
}

/// Reads a time of RFC 3339 from 1970 on, without the fraction of its second.
pub fn parse_rfc3339(text: &str) -> Option<UnixMillis> {
    let number =
        |text: &str, at: usize, digits: usize| text.get(at..at + digits)?.parse::<u64>().ok();
    let (year, month, day) = (number(text, 0, 4)?, number(text, 5, 2)?, number(text, 8, 2)?);
    let months = MONTHS.get(..(month as usize).checked_sub(1)?)?.iter().map(|it| it.1).sum::<u64>();
    let years = (1970..year).map(|it| 365 + leap_days(it)).sum::<u64>();
    let days = years + months + if month > 2 { leap_days(year) } else { 0 } + day.checked_sub(1)?;
    let minutes =
        |text: &str, at| Some((number(text, at, 2)? * 60 + number(text, at + 3, 2)?) as i64);
    let zone = text.get(19..)?.trim_start_matches(|it: char| it == '.' || it.is_ascii_digit());
    let offset = match zone.chars().next()? {
        'Z' => 0,
        '+' => minutes(zone, 1)?,
        '-' => -minutes(zone, 1)?,
        _ => return None,
    };
    let seconds =
        (days as i64 * 1440 + minutes(text, 11)? - offset) * 60 + number(text, 17, 2)? as i64;
    Some(UnixMillis(seconds * 1000))
}

fn leap_days(year: u64) -> u64 {
    let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    u64::from(is_leap)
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
    fn the_forms_of_aws_agree_with_chrono() {
        let zone = chrono::FixedOffset::west_opt(5400).expect("an offset");
        for seconds in (86_400..5_000_000_000).step_by(999_983) {
            let (time, ours) = (
                chrono::DateTime::from_timestamp(seconds, 5_000_000).expect("a time"),
                UnixMillis(seconds * 1000),
            );
            assert_eq!(HttpDate::at(ours).compact(), time.format("%Y%m%dT%H%M%SZ").to_string());
            let texts = [time.with_timezone(&zone).to_rfc3339(), time.format("%FT%TZ").to_string()];
            assert_eq!(texts.map(|it| parse_rfc3339(&it)), [Some(ours); 2]);
        }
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
        // Each day of two centuries, against the calendar of the log.
        for day in 0..73_000 {
            let at = chrono::DateTime::from_timestamp(day * 86_400, 0).expect("a date");
            let expected = at.format("%a, %d %b %Y %H:%M:%S GMT").to_string();
            assert_eq!(HttpDate::at(UnixMillis(day * 86_400_000)).to_string(), expected);
        }
    }
}
