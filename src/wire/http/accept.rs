//! The `Accept` and `Accept-Encoding` headers of a request to the admin listener.
//!
//! A client that prefers HTML to JSON is a browser. Without a preference, as with curl's `*/*`, it
//! is a program.

use httparse::Header;

/// Limit on the ranges read from one of these headers. A browser sends about eight.
const RANGES_MAX: usize = 64;

/// Weight of a range, in thousandths.
type Quality = u16;

const QUALITY_MAX: Quality = 1000;

/// Returns whether these headers prefer `text/html` to `application/json`.
pub fn wants_html(headers: &[Header<'_>]) -> bool {
    quality(headers, "accept", &["*/*", "text/*", "text/html"])
        > quality(headers, "accept", &["*/*", "application/*", "application/json"])
}

/// Returns whether these headers accept gzip, and do not prefer a plain body.
pub fn wants_gzip(headers: &[Header<'_>]) -> bool {
    let gzip = quality(headers, "accept-encoding", &["*", "gzip"]);
    gzip > 0 && gzip >= quality(headers, "accept-encoding", &["*", "identity"])
}

/// Returns the weight that the header `name` gives to a media type or an encoding, or 0.
/// `patterns` are the ranges that match it, and a later one overrides an earlier one.
fn quality(headers: &[Header<'_>], name: &str, patterns: &[&str]) -> Quality {
    let lines = headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
    let ranges = lines.flat_map(|header| header.value.split(|byte| *byte == b','));
    let matching = ranges.take(RANGES_MAX).filter_map(range).filter_map(|(range, quality)| {
        let precision = patterns.iter().position(|it| range.eq_ignore_ascii_case(it.as_bytes()))?;
        Some((precision, quality))
    });
    matching.max().map_or(0, |(_, quality)| quality)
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
    fn gzip_is_wanted_unless_its_weight_is_zero_or_below_that_of_a_plain_body() {
        let wants = |value: &str| {
            wants_gzip(&[Header { name: "Accept-Encoding", value: value.as_bytes() }])
        };
        for value in [
            "gzip",
            "GZIP",
            "gzip, deflate, br, zstd",
            "br, gzip;q=0.001",
            "*",
            "*;q=0, gzip",
            "identity,gzip",
        ] {
            assert!(wants(value), "{value}");
        }
        for value in [
            "",
            "identity",
            "br",
            "gzipped",
            "gzip;q=0",
            "gzip; Q=0.000, *",
            "*;q=0",
            "gzip;q=2",
            "gzip;q=0.5, identity",
        ] {
            assert!(!wants(value), "{value}");
        }
        assert!(!wants_gzip(&[Header { name: "Accept", value: b"*" }]));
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
