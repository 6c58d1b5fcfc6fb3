//! A series selector as operators type it in PromQL: `up{job="node",instance="host9:9100"}`.
//!
//! A [`Selector`] has only `=`. It may leave labels out, as nobody knows all that a series has.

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Equal,
    NotEqual,
    Matches,
    NotMatches,
}

/// Reads a selector with any operators. Each matcher is a label's name, an operator and a value.
pub fn parse_matchers(text: &str) -> Result<Vec<(String, Operator, String)>, SelectorError> {
    let (mut rest, mut matchers) = (text.trim_start(), Vec::new());
    matchers
        .extend(take_name(&mut rest).map(|name| (METRIC_NAME.to_owned(), Operator::Equal, name)));
    if take(&mut rest, "{") {
        while !take(&mut rest, "}") {
            matchers.push(take_matcher(&mut rest)?);
            if !take(&mut rest, ",") && !rest.starts_with('}') {
                return Err(SelectorError::Expected("a comma or a closing brace"));
            }
        }
    }
    rest.is_empty().then_some(matchers).ok_or(SelectorError::Expected("the end of the selector"))
}

impl Selector {
    pub fn parse(text: &str) -> Result<Selector, SelectorError> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(SelectorError::TooLong);
        }
        let matchers = parse_matchers(text)?;
        if matchers.iter().any(|it| it.1 != Operator::Equal) {
            Err(SelectorError::OtherOperator)
        } else if matchers.iter().all(|it| it.2.is_empty()) {
            Err(SelectorError::Empty)
        } else {
            Ok(Selector(matchers.into_iter().map(|(name, _, value)| (name, value)).collect()))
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
fn take_matcher(rest: &mut &str) -> Result<(String, Operator, String), SelectorError> {
    let quoted = take_quoted(rest)?;
    let is_quoted = quoted.is_some();
    let name =
        quoted.or_else(|| take_name(rest)).ok_or(SelectorError::Expected("a label's name"))?;
    let operators = [
        ("=~", Operator::Matches),
        ("!~", Operator::NotMatches),
        ("!=", Operator::NotEqual),
        ("=", Operator::Equal),
    ];
    match (operators.into_iter().find(|it| take(rest, it.0)), is_quoted) {
        (Some((_, operator)), _) => {
            let value = take_quoted(rest)?.ok_or(SelectorError::Expected("a value in quotes"))?;
            Ok((name, operator, value))
        }
        // Prometheus 3 quotes a metric name that contains dots.
        (None, true) => Ok((METRIC_NAME.to_owned(), Operator::Equal, name)),
        (None, false) => Err(SelectorError::Expected("= behind a label's name")),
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
                sign @ ('x' | 'u' | 'U') => {
                    let length = if sign == 'x' {
                        2
                    } else if sign == 'u' {
                        4
                    } else {
                        8
                    };
                    let digits = (0..length).map(|_| next()).collect::<Result<String, _>>()?;
                    let code = u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32);
                    code.ok_or(SelectorError::Expected("a character's code behind its backslash"))?
                }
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
