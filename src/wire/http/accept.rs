//! The `Accept` header, read only to tell a browser from a program.
//!
//! A client that prefers HTML to JSON is a browser. Without a preference, as with curl's `*/*`, it
//! is a program.

use httparse::Header;

/// Limit on the media ranges read from `Accept`. A browser sends about eight.
const RANGES_MAX: usize = 64;

/// Weight of a media range, in thousandths.
type Quality = u16;

const QUALITY_MAX: Quality = 1000;

/// Returns whether these headers prefer `text/html` to `application/json`.
pub fn wants_html(headers: &[Header<'_>]) -> bool {
    let lines = headers.iter().filter(|header| header.name.eq_ignore_ascii_case("accept"));
    let ranges = lines.flat_map(|header| header.value.split(|byte| *byte == b','));
    let (mut html, mut json) = (Preference::default(), Preference::default());
    for (range, quality) in ranges.take(RANGES_MAX).filter_map(range) {
        html.take(range, quality, b"text/*", b"text/html");
        json.take(range, quality, b"application/*", b"application/json");
    }
    html.quality > json.quality
}

/// Weight of one media type, from the ranges read so far.
#[derive(Default)]
struct Preference {
    /// Precision of the range that gave the weight. The type itself overrides `*/*`.
    specificity: u8,
    quality: Quality,
}

impl Preference {
    /// Adopts the weight of `range` if it matches the media type `exact` more specifically than the
    /// earlier ranges, or equally with a higher weight. `family` is the type's wildcard.
    fn take(&mut self, range: &[u8], quality: Quality, family: &[u8], exact: &[u8]) {
        let specificity = match range {
            _ if range.eq_ignore_ascii_case(exact) => 3,
            _ if range.eq_ignore_ascii_case(family) => 2,
            b"*/*" => 1,
            _ => return,
        };
        if (specificity, quality) > (self.specificity, self.quality) {
            *self = Preference { specificity, quality };
        }
    }
}

/// Splits a range into its type and its weight. `None` stands for a malformed weight, which
/// disables the range.
fn range(text: &[u8]) -> Option<(&[u8], Quality)> {
    let mut parts = text.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    let range = parts.next()?;
    let mut quality = QUALITY_MAX;
    for part in parts {
        if let [b'q' | b'Q', b'=', digits @ ..] = part {
            quality = thousandths(digits)?;
        }
    }
    Some((range, quality))
}

/// Parses a weight such as `1`, `0.8` or `0.123`, at most 1.
fn thousandths(text: &[u8]) -> Option<Quality> {
    let (whole, part) = match text {
        [whole] => (whole, &[][..]),
        [whole, b'.', part @ ..] => (whole, part),
        _ => return None,
    };
    if !matches!(whole, b'0' | b'1') || part.len() > 3 || !part.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let mut quality = Quality::from(whole - b'0');
    for place in 0..3 {
        quality = quality * 10 + part.get(place).map_or(0, |digit| Quality::from(digit - b'0'));
    }
    Some(quality).filter(|quality| *quality <= QUALITY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(lines: &[&str]) -> bool {
        let header = |line: &&'static str| Header { name: "aCCept", value: line.as_bytes() };
        let lines: Vec<&'static str> = lines.iter().map(|line| &*line.to_string().leak()).collect();
        wants_html(&lines.iter().map(header).collect::<Vec<_>>())
    }

    #[test]
    fn a_browser_wants_html_and_a_program_does_not() {
        let browsers = [
            "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
            "text/html, application/xml;q=0.9, image/avif, image/webp, */*; q=0.8,\
             application/signed-exchange;v=b3;q=0.7",
            "TEXT/HTML",
            "text/*",
            "text/html;charset=utf-8",
            "application/json;q=0.5, text/html;q=0.501",
            "text/html, application/json;q=0",
        ];
        for accept in browsers {
            assert!(of(&[accept]), "{accept}");
        }
        let programs = [
            "",
            "*/*",
            "application/json",
            "application/json, text/html",
            "application/json, text/html;q=0.9",
            "text/html;q=0.5, */*",
            "text/html;q=0, text/*, application/json;q=0.1",
            "text/html;q=0",
            "application/*, text/html; Q=0.2",
            "text/htmlx, texthtml, html, text/",
        ];
        for accept in programs {
            assert!(!of(&[accept]), "{accept}");
        }
        assert!(!of(&[]), "who says nothing is a program");
        assert!(of(&["application/json;q=0.1", "text/html"]), "two lines are one list");
    }

    #[test]
    fn what_is_no_quality_makes_the_range_count_for_nothing() {
        for quality in ["2", "1.001", "0.1234", "-1", ".5", "0,5", "1e0", "", "00"] {
            assert!(!of(&[&format!("text/html;q={quality}")]), "{quality}");
        }
        for (text, quality) in [("1", 1000), ("1.000", 1000), ("0.", 0), ("0.07", 70), ("0.8", 800)]
        {
            assert_eq!(thousandths(text.as_bytes()), Some(quality), "{text}");
        }
    }

    #[test]
    fn no_more_ranges_are_looked_at_than_there_may_be() {
        let many = |before: usize| of(&[&("a/b,".repeat(before) + "text/html")]);
        assert!(many(RANGES_MAX - 1));
        assert!(!many(RANGES_MAX));
    }
}
