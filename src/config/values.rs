//! Parsers of single values, shared by flags and by the sections of the file.

use std::path::PathBuf;

use crate::base::amount::{parse_size, split_number, whole_number};
use crate::base::net::Net;
use crate::base::time::{Millis, parse_duration};
use crate::base::word::{normalize_keyword, split_list};

/// A value, or an error message that is worded to follow the flag or the key.
pub type Parsed<T> = Result<T, String>;

/// Any function that parses a text.
pub trait Parser<T>: Fn(&str) -> Parsed<T> {}

impl<T, F: Fn(&str) -> Parsed<T>> Parser<T> for F {}

/// The words that stand in place of a path or an address, to say that there is none.
pub const NONE: &[&str] = &["none", "off"];

/// A smaller size without a unit is probably a mistake. With a unit it is allowed, for tests.
const UNITLESS_SIZE_MIN: usize = 1024;

pub fn is_none(text: &str) -> bool {
    is_among(NONE, text)
}

fn is_among(words: &[&str], text: &str) -> bool {
    words.contains(&&*text.trim().to_lowercase())
}

/// Gives `None` for each of the `words`, and parses any other text with `parser`.
pub fn unless<T>(words: &[&str], parser: impl Parser<T>) -> impl Parser<Option<T>> {
    move |text: &str| if is_among(words, text) { Ok(None) } else { parser(text).map(Some) }
}

/// Parses one of several words.
pub fn one_of<T: Copy>(all: &[(&str, T)]) -> impl Parser<T> {
    move |text: &str| {
        let typed = normalize_keyword(text);
        let found = all.iter().find(|(name, _)| normalize_keyword(name) == typed);
        found.map(|(_, choice)| *choice).ok_or_else(|| {
            let names = Vec::from_iter(all.iter().map(|(name, _)| *name));
            format!("'{text}' is none of {}", names.join(", "))
        })
    }
}

pub fn boolean(text: &str) -> Parsed<bool> {
    one_of(&[("true", true), ("false", false)])(text)
}

/// Parses a duration that may be 0.
pub fn delay(text: &str) -> Parsed<Millis> {
    parse_duration(text).map_err(|error| format!("'{text}' {error}"))
}

/// Parses a duration longer than 0.
pub fn duration(text: &str) -> Parsed<Millis> {
    match delay(text)? {
        Millis(0) => Err("must be longer than 0".into()),
        duration => Ok(duration),
    }
}

/// Parses a duration of at least 1 s. Less is too short for deadlines that are checked every 100 ms.
pub fn timeout(text: &str) -> Parsed<Millis> {
    match duration(text)? {
        Millis(..1000) => Err("is shorter than 1s".into()),
        timeout => Ok(timeout),
    }
}

/// Writes a duration in minutes, as in `2m`.
pub fn minutes(duration: Millis) -> String {
    format!("{}m", duration.0 as f64 / 60e3)
}

/// Parses a positive integer.
pub fn number(text: &str) -> Parsed<usize> {
    let number = whole_number(text).and_then(|number| usize::try_from(number).ok());
    number.filter(|it| *it > 0).ok_or(format!("'{text}' is not a whole number of at least 1"))
}

pub fn number_up_to(max: usize) -> impl Parser<usize> {
    move |text: &str| match number(text)? {
        number if number > max => Err(format!("'{number}' is more than {max}")),
        number => Ok(number),
    }
}

/// Parses a size in bytes. Small numbers without a unit are refused.
pub fn size(text: &str) -> Parsed<usize> {
    if text.trim().parse().is_ok_and(|bytes: usize| (1..UNITLESS_SIZE_MIN).contains(&bytes)) {
        return Err(format!("'{text}' has no unit: it can be {text}B or {text}MiB"));
    }
    parse_size(text).map_err(|error| format!("'{text}' {error}"))
}

/// Writes a size as in `32MiB` or `2GiB`.
pub fn size_text(bytes: usize) -> String {
    match bytes as f64 / f64::from(1 << 20) {
        mebibytes @ ..1024.0 => format!("{mebibytes}MiB"),
        mebibytes => format!("{}GiB", mebibytes / 1024.0),
    }
}

/// Parses a percentage, rounded up. The `%` is optional, unless the number could also be a
/// fraction, such as `0.5`.
pub fn percent(text: &str) -> Parsed<usize> {
    let (number, has_sign) = match text.trim().strip_suffix('%') {
        Some(number) => (number.trim_end(), true),
        None => (text.trim(), false),
    };
    let whole = whole_number(number).map(|percent| percent as f64);
    let decimal = || split_number(number).ok().filter(|(_, rest)| rest.is_empty());
    match whole.or_else(|| Some(decimal()?.0)) {
        Some(part) if whole.is_none() && !has_sign && part > 0.0 && part <= 1.0 => {
            let percent = (part * 10_000.0).round() / 100.0;
            Err(format!("'{text}' can be {percent}% or {part}%: add a % sign"))
        }
        Some(percent) if percent <= 100.0 => Ok(percent.ceil() as usize),
        Some(_) | None => Err(format!("'{text}' is not a share from 0% to 100%")),
    }
}

pub fn network(text: &str) -> Parsed<Net> {
    text.parse().map_err(|fault| format!("'{text}' {fault}"))
}

pub fn path(text: &str) -> Parsed<PathBuf> {
    Ok(text.into())
}

/// Checks that an instance's name can be the value of a header.
pub fn instance_id(text: &str) -> Parsed<String> {
    let is_header_value = text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ');
    if text.is_empty() || text.len() > 128 || !is_header_value || text.trim() != text {
        return Err("is not 1 to 128 visible ASCII characters".into());
    }
    Ok(text.to_owned())
}

pub fn cluster_name(text: &str) -> Parsed<String> {
    if text.len() > 64 || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("is not up to 64 visible ASCII characters".into());
    }
    Ok(text.to_owned())
}

pub fn cluster_size(text: &str) -> Parsed<usize> {
    match number(text)? {
        ..3 => Err("is less than 3: two nodes can't outvote each other".into()),
        size => Ok(size),
    }
}

/// Splits the text of a multi-valued flag or key into its values.
pub fn split(text: &str) -> Vec<String> {
    let values: Vec<String> = split_list(text).map(str::to_owned).collect();
    // Keep an empty text, so that it is reported as an error instead of selecting the default.
    if values.is_empty() { vec![text.to_owned()] } else { values }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_taken_unless_it_can_be_a_fraction_and_a_percentage() {
        let cases =
            [("80", 80), ("80 %", 80), ("80.5%", 81), ("0.8%", 1), ("0,0", 0), ("1e2", 100)];
        for (text, expected) in cases {
            assert_eq!(percent(text), Ok(expected), "{text}");
        }
        let error = |text: &str, what: &str| Err(format!("'{text}' {what}"));
        assert_eq!(percent("0.8"), error("0.8", "can be 80% or 0.8%: add a % sign"));
        assert_eq!(percent("1,0"), error("1,0", "can be 100% or 1%: add a % sign"));
        for text in ["101", "100.5%", "-1", "", "%", "80 percent"] {
            assert_eq!(percent(text), error(text, "is not a share from 0% to 100%"), "{text}");
        }
    }

    #[test]
    fn a_default_is_read_as_the_value_that_was_written() {
        for bytes in [1 << 19, 32 << 20, 3 << 29, 2 << 30] {
            assert_eq!(size(&size_text(bytes)), Ok(bytes));
        }
        for span in [Millis(30_000), Millis(120_000)] {
            assert_eq!(duration(&minutes(span)), Ok(span));
        }
    }
}
