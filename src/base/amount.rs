//! Parses numbers and sizes in the forms that people and their tools write.

use std::fmt;

/// Largest whole number that an `f64` holds exactly.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// The reason why a number or a size could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AmountError {
    Malformed,
    /// The comma is ambiguous: a decimal or a thousands separator. Holds both readings.
    Comma(String, String),
}

impl fmt::Display for AmountError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AmountError::Malformed => f.write_str("is not a size such as 512KiB or 32MiB"),
            AmountError::Comma(less, more) => {
                write!(f, "can be {less} or {more}: write it without the comma")
            }
        }
    }
}

/// Parses the number at the start of `text`, and returns it with the rest. A comma may be a decimal
/// separator (`1,5`) or a thousands separator (`1,234,567`).
pub fn split_number(text: &str) -> Result<(f64, &str), AmountError> {
    let is_part = |c: char| c.is_ascii_digit() || matches!(c, '.' | ',');
    let (number, rest) = text.split_at(text.find(|c| !is_part(c)).unwrap_or(text.len()));
    let parsed = match number.split_once(',') {
        None => number.parse(),
        Some(("", _)) => return Err(MALFORMED),
        Some((whole, decimals)) if decimals.len() != 3 && !decimals.contains([',', '.']) => {
            format!("{whole}.{decimals}").parse()
        }
        Some(("0", decimals)) => format!("0.{decimals}").parse(),
        Some((whole, thousands)) if thousands.len() == 3 && !thousands.contains(['.', ',']) => {
            let readings = (format!("{whole}.{thousands}"), format!("{whole}{thousands}"));
            return Err(AmountError::Comma(readings.0, readings.1));
        }
        Some(_) => without_thousands(number).ok_or(AmountError::Malformed)?.parse(),
    };
    Ok((parsed.map_err(|_| AmountError::Malformed)?, rest))
}

/// Removes thousands separators, if each is followed by three digits.
fn without_thousands(number: &str) -> Option<String> {
    let whole = number.split('.').next()?;
    let mut groups = whole.split(',');
    let is_first = groups.next().is_some_and(|group| (1..=3).contains(&group.len()));
    (is_first && groups.all(|group| group.len() == 3)).then(|| number.replace(',', ""))
}

/// Reads a whole number: `10000`, `10_000`, `10,000`, or `1e+06`, as Helm writes large ones.
pub fn whole_number(text: &str) -> Option<u64> {
    let text = text.trim();
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    if text.starts_with(|c: char| c.is_ascii_digit()) && text.contains(['e', 'E']) {
        let number: f64 = text.parse().ok()?;
        return (number.fract() == 0.0 && number <= EXACT_MAX).then_some(number as u64);
    }
    let plain = text.replace('_', ",");
    without_thousands(&plain).filter(|_| !plain.contains('.'))?.parse().ok()
}

/// Reads a size such as `512KiB`, `512Mi` or `1.5 GiB` into bytes. All units count in steps of 1024.
pub fn parse_size(text: &str) -> Result<usize, AmountError> {
    let text = text.trim();
    let (number, unit) = match whole_number(text) {
        Some(bytes) => return usize::try_from(bytes).ok().filter(|it| *it > 0).ok_or(MALFORMED),
        None => split_number(text)?,
    };
    let unit_bytes: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
        "b" if number.fract() == 0.0 => 1,
        "k" | "kb" | "ki" | "kib" => 1 << 10,
        "m" | "mb" | "mi" | "mib" => 1 << 20,
        "g" | "gb" | "gi" | "gib" => 1 << 30,
        "t" | "tb" | "ti" | "tib" => 1 << 40,
        _ => return Err(MALFORMED),
    };
    let bytes = number * unit_bytes as f64;
    if (1.0..=EXACT_MAX).contains(&bytes) { Ok(bytes as usize) } else { Err(MALFORMED) }
}

const MALFORMED: AmountError = AmountError::Malformed;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_in_every_usual_spelling() {
        let cases = [
            ("1000", 1000),
            ("32B", 32),
            ("32MiB", 32 << 20),
            ("512Mi", 512 << 20),
            ("512 mb", 512 << 20),
            ("1.5GiB", 3 << 29),
            ("1,5 GiB", 3 << 29),
            ("0,125K", 128),
            ("1,234,567B", 1_234_567),
            ("3.3554432e+07", 32 << 20),
            (" 2g\n", 2 << 30),
        ];
        for (text, bytes) in cases {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        let malformed =
            ["", "MiB", "0", "0MiB", "1.5B", "1.2.3MiB", "1.234,5MiB", "-1MiB", "5Mbit"];
        for text in malformed.into_iter().chain(["99999999999999999999", "99999999TiB"]) {
            assert_eq!(parse_size(text), Err(AmountError::Malformed), "{text}");
        }
        let message = parse_size("1,500MiB").expect_err("it has two meanings").to_string();
        assert_eq!(message, "can be 1.500 or 1500: write it without the comma");
    }

    #[test]
    fn whole_numbers_may_have_thousands_and_exponents() {
        let cases = [
            ("7", Some(7)),
            ("10_000", Some(10_000)),
            ("10,000", Some(10_000)),
            ("1e+06", Some(1_000_000)),
            ("1.5e3", Some(1500)),
            ("18446744073709551615", Some(u64::MAX)),
        ];
        for (text, number) in cases {
            assert_eq!(whole_number(text), number, "{text}");
        }
        for text in ["", "-1", "1.5", "10.000", "1,5", "1_0", "1e-1", "1e99", "e5", "x"] {
            assert_eq!(whole_number(text), None, "{text}");
        }
    }
}
