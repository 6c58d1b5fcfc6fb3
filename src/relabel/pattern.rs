//! A rule's `regex`, and the templates that refer to its groups.

use regex::{Captures, Regex};

use crate::relabel::go_syntax::translate;

/// A regular expression that must match a whole text. A dot also matches a line break.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for Pattern {}

impl Pattern {
    /// Takes Go's syntax. The error is one line.
    pub fn new(text: &str) -> Result<Pattern, String> {
        Regex::new(&format!("^(?s:{})$", translate(text))).map(Pattern).map_err(|error| {
            let error = error.to_string();
            error.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
        })
    }

    pub fn is_match(&self, text: &[u8]) -> bool {
        self.0.is_match(&String::from_utf8_lossy(text))
    }

    /// Replaces each match. Only a pattern that breaks out of its anchors, as `a)|(b` does, leaves text around one.
    pub fn replace_all(&self, text: &[u8], template: &str) -> Vec<u8> {
        self.0
            .replace_all(&String::from_utf8_lossy(text), |it: &Captures<'_>| expand(template, it))
            .into_owned()
            .into()
    }

    /// Fills the groups of a match into templates.
    pub fn expand<const N: usize>(
        &self,
        text: &[u8],
        templates: [&str; N],
    ) -> Option<[Vec<u8>; N]> {
        let text = String::from_utf8_lossy(text);
        let groups = self.0.captures(&text)?;
        Some(templates.map(|it| expand(it, &groups).into_bytes()))
    }
}

/// Replaces `$name` and `${name}` as Go does. The crate's own expansion takes other names.
fn expand(mut rest: &str, groups: &Captures<'_>) -> String {
    let mut out = String::new();
    while let Some((before, behind)) = rest.split_once('$') {
        out += before;
        let Some((name, after_name)) = reference(behind) else {
            out.push('$');
            rest = behind.strip_prefix('$').unwrap_or(behind);
            continue;
        };
        let number = name.parse().ok().filter(|_| name == "0" || !name.starts_with('0'));
        out.extend(
            number.map_or_else(|| groups.name(name), |it| groups.get(it)).map(|it| it.as_str()),
        );
        rest = after_name;
    }
    out + rest
}

/// Splits a text behind a `$` into the name of a group and the rest.
fn reference(text: &str) -> Option<(&str, &str)> {
    let braced = text.strip_prefix('{');
    let text = braced.unwrap_or(text);
    let (name, rest) = text
        .split_at(text.find(|it: char| !it.is_alphanumeric() && it != '_').unwrap_or(text.len()));
    let rest = if braced.is_some() { rest.strip_prefix('}')? } else { rest };
    (!name.is_empty()).then_some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_means_what_it_does_in_go() {
        for (pattern, matching, other) in [
            ("a|b", "b", "ab"),
            (".+", "a\nb", ""),
            (r"\w+", "a_1", "ä"),
            (r"[^\d]", "٣", "3"),
            ("/{id}/a{2}b{,2}", "/{id}/aab{,2}", "/id/aab"),
            (r"[\w-.]+", "a-.", ","),
            ("[]a[&&~~]+", "]&[~", "b"),
            ("[+--]", ",", "."),
            ("[[:alpha:]-]+", "a-", "1"),
            (r"\Qa.b\E\<", "a.b<", "axb<"),
            (r"\p{^L}\pL\x41\x{42}\103", "1äABC", "aäABC"),
            (r"a\b.", "aä", "ab"),
            ("(?i)ä", "Ä", "a"),
        ] {
            let compiled = Pattern::new(pattern).expect(pattern);
            assert_eq!(
                [matching, other].map(|it| compiled.is_match(it.as_bytes())),
                [true, false],
                "{pattern}"
            );
        }
    }

    #[test]
    fn an_error_is_one_line() {
        for pattern in ["(", "[a", r"(a)\1", "(?=a)", "*", r"a\", r"\pä"] {
            assert!(Pattern::new(pattern).is_err_and(|it| it.lines().count() == 1), "{pattern}");
        }
    }

    #[test]
    fn a_template_takes_the_longest_name() {
        let pattern = Pattern::new("(a)(?P<x>b)").expect("it is valid");
        let expanded = pattern.expand(b"ab", ["$1_x|${1}_x|$x|$$1|$|${1|$01|$0|$9"]);
        assert_eq!(expanded, Some([b"|a_x|b|$1|$|${1||ab|".to_vec()]));
    }
}
