//! A series selector as operators type it in PromQL: `up{job="node",instance="host9:9100"}`.
//!
//! Only `=` is understood. The selector may leave labels out, as nobody knows all that a series has.

use std::fmt;

use super::labels::{Label, LabelSet};

/// Far above the longest series that a storage takes by default.
const SELECTOR_BYTES_MAX: usize = 8192;
const METRIC_NAME: &str = "__name__";

/// A PromQL series selector with equality matchers only, as pairs of label name and value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector(Vec<(String, String)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelectorError {
    Empty,
    TooLong,
    /// `!=`, `=~` or `!~`.
    OtherOperator,
    /// Describes the token that was expected.
    Expected(&'static str),
}

impl fmt::Display for SelectorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SelectorError::Empty => f.write_str("no series is named"),
            SelectorError::TooLong => write!(f, "it is longer than {SELECTOR_BYTES_MAX} bytes"),
            SelectorError::OtherOperator => f.write_str("only = is understood"),
            SelectorError::Expected(thing) => write!(f, "{thing} is missing"),
        }?;
        f.write_str(r#"; write it as up{job="node",instance="host9:9100"}"#)
    }
}

impl Selector {
    pub fn parse(text: &str) -> Result<Selector, SelectorError> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(SelectorError::TooLong);
        }
        let (mut rest, mut labels) = (text.trim_start(), Vec::new());
        labels.extend(take_name(&mut rest).map(|name| (METRIC_NAME.to_owned(), name)));
        if take(&mut rest, "{") {
            while !take(&mut rest, "}") {
                labels.push(take_matcher(&mut rest)?);
                if !take(&mut rest, ",") && !rest.starts_with('}') {
                    return Err(SelectorError::Expected("a comma or a closing brace"));
                }
            }
        }
        match (rest.is_empty(), labels.iter().any(|(_, value)| !value.is_empty())) {
            (false, _) => Err(SelectorError::Expected("the end of the selector")),
            (true, false) => Err(SelectorError::Empty),
            (true, true) => Ok(Selector(labels)),
        }
    }

    /// An empty value matches a series without that label, as in PromQL.
    pub fn matches(&self, labels: &[Label<'_>]) -> bool {
        self.0.iter().all(|(name, value)| {
            let found = labels.iter().find(|(own, _)| *own == name.as_bytes());
            found.map_or(&[][..], |(_, value)| value) == value.as_bytes()
        })
    }

    /// Returns the series that has these labels and no others.
    pub fn as_series(&self) -> LabelSet {
        LabelSet::of(self.0.iter().filter(|(_, value)| !value.is_empty()).map(|(a, b)| (a, b)))
    }
}

/// Consumes one `name="value"` matcher, or a quoted metric name.
fn take_matcher(rest: &mut &str) -> Result<(String, String), SelectorError> {
    let quoted = take_quoted(rest)?;
    let is_quoted = quoted.is_some();
    let name =
        quoted.or_else(|| take_name(rest)).ok_or(SelectorError::Expected("a label's name"))?;
    if rest.starts_with('!') || rest.starts_with("=~") {
        return Err(SelectorError::OtherOperator);
    }
    match (take(rest, "="), is_quoted) {
        (true, _) => {
            Ok((name, take_quoted(rest)?.ok_or(SelectorError::Expected("a value in quotes"))?))
        }
        // Prometheus 3 quotes a metric name that contains dots.
        (false, true) => Ok((METRIC_NAME.to_owned(), name)),
        (false, false) => Err(SelectorError::Expected("= behind a label's name")),
    }
}

/// Consumes `sign` if it comes next. Like all `take_*` functions, also consumes trailing
/// whitespace.
fn take(rest: &mut &str, sign: &str) -> bool {
    rest.strip_prefix(sign).map(|behind| *rest = behind.trim_start()).is_some()
}

fn take_name(rest: &mut &str) -> Option<String> {
    let end = rest.find(|it: char| !it.is_alphanumeric() && !"_:.".contains(it));
    let (name, behind) = rest.split_at(end.unwrap_or(rest.len()));
    *rest = behind.trim_start();
    (!name.is_empty()).then(|| name.to_owned())
}

/// Consumes a quoted string if one comes next, and returns it unescaped.
fn take_quoted(rest: &mut &str) -> Result<Option<String>, SelectorError> {
    let (mut signs, mut text) = (rest.chars(), String::new());
    let Some(quote @ ('"' | '\'' | '`')) = signs.next() else { return Ok(None) };
    let mut next = || signs.next().ok_or(SelectorError::Expected("a closing quote"));
    loop {
        text.push(match next()? {
            sign if sign == quote => break,
            '\\' if quote != '`' => match next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                sign => sign,
            },
            sign => sign,
        });
    }
    *rest = signs.as_str().trim_start();
    Ok(Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERIES: [Label<'_>; 3] =
        [(b"__name__", b"a.b"), (b"instance", b"h\"9\n"), (b"job", b"n")];

    #[test]
    fn a_selector_matches_by_the_labels_that_it_names() {
        let matches = |text| Selector::parse(text).expect(text).matches(&SERIES);
        for text in [
            "a.b",
            r#" a.b { job = "n" , } "#,
            r#"{"a.b", "instance"="h\"9\n"}"#,
            "{__name__='a.b',job=`n`,other=''}",
        ] {
            assert!(matches(text), "{text}");
        }
        for text in ["a", r#"a.b{job="m"}"#, r#"a.b{job=""}"#, r#"{other="n"}"#] {
            assert!(!matches(text), "{text}");
        }
    }

    #[test]
    fn a_selector_that_is_cut_anywhere_is_refused_or_names_less() {
        let whole = r#"up{job="ü\"",b='c'}"#;
        let cuts = (3..whole.len()).filter_map(|end| whole.get(..end));
        assert_eq!(cuts.filter(|text| Selector::parse(text).is_ok()).count(), 0);
        assert_eq!(Selector::parse(r#"up{a=~"b"}"#), Err(SelectorError::OtherOperator));
        assert_eq!(Selector::parse(r#"{a=""}"#), Err(SelectorError::Empty));
        assert!(Selector::parse("rate(up[1m])").is_err());
    }
}
