//! A rule's `regex`, and the templates that refer to its groups.

use regex::{Captures, Regex, RegexBuilder};

use crate::relabel::go_syntax::translate;

/// A compiled pattern may take this much. An allow-list of 10 000 metric names takes 16 MiB.
const PATTERN_BYTES_MAX: usize = 32 << 20;
/// The size at which compiling is first tried. Most patterns fit.
const PATTERN_BYTES_MIN: usize = 4 << 10;
/// The parser writes out each Unicode class, in up to 6 KiB, before any limit applies.
const UNICODE_CLASSES_MAX: usize = 1000;
/// Each thread caches the states of a pattern's automaton, in at most so many times its size.
const CACHE_TIMES: usize = 16;
/// The regex crate's default for that cache.
const CACHE_BYTES_MAX: usize = 2 << 20;

/// A regular expression that must match a whole text. A dot also matches a line break.
#[derive(Clone, Debug)]
pub struct Pattern(Regex);

/// The memory that is left for the patterns of one configuration.
#[derive(Debug)]
pub struct PatternBudget(usize);

/// A text would be longer than its caller allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong;

impl PatternBudget {
    /// The 2000 rules of an endpoint take 8 MiB, if their patterns are names.
    const BYTES: usize = 256 << 20;
}

impl Default for PatternBudget {
    fn default() -> PatternBudget {
        PatternBudget(PatternBudget::BYTES)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Eq for Pattern {}

impl Pattern {
    /// Takes Go's syntax. The error is one line, and follows the name of the setting.
    pub fn new(text: &str) -> Result<Pattern, String> {
        Pattern::within(text, &mut PatternBudget::default())
    }

    /// Like [`Pattern::new`], and takes the pattern's memory from `budget`. The regex crate does not
    /// tell a pattern's size, so its limit is doubled until the pattern fits.
    pub fn within(text: &str, PatternBudget(left): &mut PatternBudget) -> Result<Pattern, String> {
        let [one, all] = [PATTERN_BYTES_MAX, PatternBudget::BYTES].map(|it| it >> 20);
        let too_large =
            || format!("is too large: a pattern may take {one}MiB, and all together {all}MiB");
        let anchored = format!("^(?s:{})$", translate(text));
        let classes = anchored.matches(r"\p").count() + anchored.matches(r"\P").count();
        let mut bytes = PATTERN_BYTES_MIN.max(anchored.len().next_power_of_two());
        while bytes <= PATTERN_BYTES_MAX.min(*left) && classes <= UNICODE_CLASSES_MAX {
            let cache_bytes = (CACHE_TIMES * bytes).min(CACHE_BYTES_MAX);
            match RegexBuilder::new(&anchored).size_limit(bytes).dfa_size_limit(cache_bytes).build()
            {
                Ok(regex) => {
                    // Finding the groups keeps their positions for each state.
                    let taken = bytes * (1 + regex.captures_len() / 16);
                    *left = left.checked_sub(taken).ok_or_else(too_large)?;
                    return Ok(Pattern(regex));
                }
                Err(regex::Error::CompiledTooBig(_)) => bytes *= 2,
                Err(error) => {
                    let error = error.to_string();
                    let why =
                        error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                    return Err(format!("is no regular expression: {why}"));
                }
            }
        }
        // The vain attempts count too, so that a file of such patterns is refused quickly.
        *left = left.saturating_sub(bytes);
        Err(too_large())
    }

    /// Returns whether the pattern is just this name.
    pub fn is_only(&self, name: &str) -> bool {
        self.0.as_str() == format!("^(?s:{name})$")
    }

    pub fn is_match(&self, text: &[u8]) -> bool {
        self.0.is_match(&String::from_utf8_lossy(text))
    }

    /// Replaces each match. Only a pattern that breaks out of its anchors, as `a)|(b` does, leaves text around one.
    pub fn replace_all(
        &self,
        text: &[u8],
        template: &str,
        bytes_max: usize,
    ) -> Result<Vec<u8>, TooLong> {
        let (text, mut out, mut end) = (String::from_utf8_lossy(text), String::new(), 0);
        for groups in self.0.captures_iter(&text) {
            let found = groups.get(0).expect("a match has a whole").range();
            out += &text[std::mem::replace(&mut end, found.end)..found.start];
            out = expand(out, template, &groups, bytes_max)?;
        }
        Ok((out + &text[end..]).into())
    }

    /// Fills the groups of a match into templates.
    pub fn expand<const N: usize>(
        &self,
        text: &[u8],
        templates: [&str; N],
        bytes_max: usize,
    ) -> Option<[Result<Vec<u8>, TooLong>; N]> {
        let text = String::from_utf8_lossy(text);
        let groups = self.0.captures(&text)?;
        Some(templates.map(|it| expand(String::new(), it, &groups, bytes_max).map(Vec::from)))
    }
}

/// Appends a template, and replaces `$name` and `${name}` as Go does. The crate's own expansion takes other names.
fn expand(
    mut out: String,
    mut rest: &str,
    groups: &Captures<'_>,
    bytes_max: usize,
) -> Result<String, TooLong> {
    while let Some((before, behind)) = rest.split_once('$').filter(|_| out.len() <= bytes_max) {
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
    Some(out + rest).filter(|it| it.len() <= bytes_max).ok_or(TooLong)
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
    fn real_lists_take_a_small_part_of_the_budget_and_large_patterns_use_it_up() {
        let name =
            |it: u64| format!("m{:x}_http_requests_total", it.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut budget = PatternBudget::default();
        let list = Vec::from_iter((0..2000).map(name)).join("|");
        for text in (0..500).map(|it| name(it) + ".*").chain([list]) {
            Pattern::within(&text, &mut budget).expect("it fits");
        }
        assert!(budget.0 > PatternBudget::BYTES / 8 * 7, "{budget:?}");
        let mut budget = PatternBudget(2 << 20);
        let fitting = (0..99).take_while(|_| Pattern::within(r"\pL{10}", &mut budget).is_ok());
        assert!((1..9).contains(&fitting.count()));
        assert!(Pattern::new(&r"\pL".repeat(100_000)).is_err_and(|it| it.contains("too large")));
    }

    #[test]
    fn a_template_takes_the_longest_name() {
        let pattern = Pattern::new("(a)(?P<x>b)").expect("it is valid");
        let expanded = pattern.expand(b"ab", ["$1_x|${1}_x|$x|$$1|$|${1|$01|$0|$9"], 100);
        assert_eq!(expanded, Some([Ok(b"|a_x|b|$1|$|${1||ab|".to_vec())]));
    }
}
