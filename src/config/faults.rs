//! Collects errors of the command line and the configuration file, to report them all at once.
//!
//! Flags and file keys go through the same checks, under the flag's name. [`Faults`] records which
//! settings came from the file, and from which line, so that each error names either the flag, or
//! the line and the key.

use std::collections::HashMap;
use std::fmt;

use crate::base::amount::{parse_size, split_number, whole_number};
use crate::base::limits::CONFIG_FAULTS_MAX;
use crate::base::time::{Millis, parse_duration};
use crate::base::word::normalize_keyword;
use crate::relabel::pattern::PatternBudget;

/// A smaller size without a unit is probably a mistake. With a unit it is allowed, for tests.
const UNITLESS_SIZE_MIN: usize = 1024;

/// Collects configuration errors ("faults") and warnings, with their lines in the file.
#[derive(Default)]
pub struct Faults {
    /// Error messages with their line numbers, 0 for flags.
    all: Vec<(usize, String)>,
    /// Warnings about settings that are accepted, but may not do what the user expects.
    warnings: Vec<String>,
    /// Warnings that refer to a line of the configuration file.
    line_warnings: Vec<String>,
    /// There were more than `CONFIG_FAULTS_MAX` errors, and the rest were left out.
    is_truncated: bool,
    file: String,
    /// Lines of flags and paths in the file. A list has an entry for each item: its index and line.
    lines: HashMap<String, Vec<(usize, usize)>>,
    /// A pattern beyond this budget of the whole file is a fault.
    pub pattern_budget: PatternBudget,
}

impl Faults {
    pub fn of_file(name: &str) -> Faults {
        Faults { file: name.to_owned(), ..Faults::default() }
    }

    /// Returns whether no error has been recorded.
    pub fn are_none(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the faults of the command line, then those of the file by line.
    pub fn into_all(mut self) -> Vec<String> {
        self.all.sort_by_key(|(line, _)| *line);
        if self.is_truncated {
            self.all.push((usize::MAX, format!("{}: has more errors than these", self.file)));
        }
        self.all.into_iter().map(|(_, fault)| fault).collect()
    }

    /// Notes the line of a path such as `remote_write[0].url`, unless it has one.
    pub fn note_line(&mut self, path: &str, line: usize) {
        self.lines.entry(path.to_owned()).or_insert_with(|| vec![(0, line)]);
    }

    /// Notes the index and line of each item of a list.
    pub fn note_item_lines(&mut self, flag: &str, items: Vec<(usize, usize)>) {
        self.lines.insert(flag.to_owned(), items);
    }

    /// Returns whether this flag's value came from the configuration file.
    pub fn is_in_file(&self, flag: &str) -> bool {
        self.lines.contains_key(flag)
    }

    /// Adds a fault of the file as a whole.
    pub fn add_of_file(&mut self, line: Option<usize>, what: impl fmt::Display) {
        let file = &self.file;
        if self.all.len() >= CONFIG_FAULTS_MAX {
            self.is_truncated = true;
            return;
        }
        // One line for each fault, and no control characters from the file.
        let what = what.to_string().replace(char::is_control, "?");
        self.all.push(match line {
            Some(line) => (line, format!("{file}:{line}: {what}")),
            None => (0, format!("{file}: {what}")),
        });
    }

    /// Adds a warning that names its setting itself.
    pub fn warn(&mut self, what: impl Into<String>) {
        self.warnings.push(what.into());
    }

    /// Adds a warning about a line of the file.
    pub fn warn_at(&mut self, line: usize, what: impl fmt::Display) {
        if self.line_warnings.len() < CONFIG_FAULTS_MAX {
            let warning = format!("{}:{line}: {what}", self.file);
            self.line_warnings.push(warning.replace(char::is_control, "?"));
        }
    }

    /// Returns all warnings, those about lines last.
    pub fn warnings(&self) -> Vec<String> {
        [&self.warnings[..], &self.line_warnings].concat()
    }

    /// Adds a fault of a flag, or of a path in the file.
    pub fn add(&mut self, flag: &str, what: impl fmt::Display) {
        self.add_item(flag, 0, what);
    }

    /// Adds the same fault for each of the flags that is given.
    pub fn reject_given(&mut self, flags: &[(&str, bool)], what: &str) {
        for (flag, _) in flags.iter().filter(|(_, is_given)| *is_given) {
            self.add(flag, what);
        }
    }

    /// Adds a fault of one item of a list.
    pub fn add_item(&mut self, flag: &str, index: usize, what: impl fmt::Display) {
        let Some(lines) = self.lines_of(flag) else {
            self.all.push((0, format!("{flag} {what}")));
            return;
        };
        let found = lines.get(index).or(lines.first()).copied();
        let item = match found {
            Some((index, _)) if index > 0 || lines.last().is_some_and(|last| last.0 > 0) => {
                format!("[{index}]")
            }
            _ => String::new(),
        };
        let path = key_of(flag);
        let what = flags_to_keys(&what.to_string());
        self.add_of_file(found.map(|(_, line)| line), format_args!("{path}{item}: {what}"));
    }

    /// Returns the lines recorded for `path`, or else for its nearest parent, where a missing key
    /// is reported.
    fn lines_of(&self, mut path: &str) -> Option<&Vec<(usize, usize)>> {
        loop {
            if let Some(lines) = self.lines.get(path) {
                return Some(lines);
            }
            path = &path[..path.rfind(['.', '['])?];
        }
    }

    /// Parses a duration longer than 0.
    pub fn duration(&mut self, flag: &str, text: &Option<String>, default_ms: u64) -> Millis {
        match text.as_deref().map(parse_duration) {
            None => Millis(default_ms),
            Some(Ok(Millis(0))) => {
                self.add(flag, "must be longer than 0");
                Millis(default_ms)
            }
            Some(Ok(duration)) => duration,
            Some(Err(error)) => {
                let text = text.as_deref().unwrap_or_default();
                self.add(flag, format_args!("'{text}' {error}"));
                Millis(default_ms)
            }
        }
    }

    /// Like [`Faults::duration`], for a delay that may be 0, and is so by default.
    pub fn duration_or_zero(&mut self, flag: &str, text: &Option<String>) -> Millis {
        let is_zero = |text: &str| text == "0" || matches!(parse_duration(text), Ok(Millis(0)));
        if text.as_deref().is_some_and(is_zero) { Millis(0) } else { self.duration(flag, text, 0) }
    }

    /// Parses a positive integer.
    pub fn number(&mut self, flag: &str, text: &Option<String>) -> Option<usize> {
        let text = text.as_deref()?;
        match whole_number(text).and_then(|number| usize::try_from(number).ok()) {
            Some(number) if number > 0 => Some(number),
            _ => {
                self.add(flag, format_args!("'{text}' is not a whole number of at least 1"));
                None
            }
        }
    }

    /// Parses a number from 1 to `max`.
    pub fn bounded_number(
        &mut self,
        flag: &str,
        text: &Option<String>,
        (default, max): (usize, usize),
    ) -> usize {
        match self.number(flag, text) {
            Some(number) if number > max => {
                self.add(flag, format_args!("'{number}' is more than {max}"));
                default
            }
            number => number.unwrap_or(default),
        }
    }

    /// Parses a size in bytes. Small numbers without a unit are refused.
    pub fn size(&mut self, flag: &str, text: &Option<String>, default_bytes: usize) -> usize {
        let Some(text) = text.as_deref() else { return default_bytes };
        if text.trim().parse().is_ok_and(|bytes: usize| (1..UNITLESS_SIZE_MIN).contains(&bytes)) {
            let what = format!("'{text}' has no unit: it can be {text}B or {text}MiB");
            self.add(flag, what);
            return default_bytes;
        }
        parse_size(text).unwrap_or_else(|error| {
            self.add(flag, format_args!("'{text}' {error}"));
            default_bytes
        })
    }

    /// Parses a percentage, rounded up. The `%` is optional, unless the number could also be a
    /// fraction, such as `0.5`.
    pub fn percent(&mut self, flag: &str, text: &Option<String>, default: usize) -> usize {
        let Some(text) = text else { return default };
        let (number, has_sign) = match text.trim().strip_suffix('%') {
            Some(number) => (number.trim_end(), true),
            None => (text.trim(), false),
        };
        let whole = whole_number(number).map(|percent| percent as f64);
        let decimal = || split_number(number).ok().filter(|(_, rest)| rest.is_empty());
        match whole.or_else(|| Some(decimal()?.0)) {
            Some(part) if whole.is_none() && !has_sign && part > 0.0 && part <= 1.0 => {
                let percent = (part * 10_000.0).round() / 100.0;
                let what = format!("'{text}' can be {percent}% or {part}%: add a % sign");
                self.add(flag, what);
            }
            Some(percent) if percent <= 100.0 => return percent.ceil() as usize,
            Some(_) | None => {
                self.add(flag, format_args!("'{text}' is not a share from 0% to 100%"));
            }
        }
        default
    }

    /// Parses one of several words. The first is the default.
    pub fn choice<T: Copy>(&mut self, flag: &str, text: &Option<String>, all: &[(&str, T)]) -> T {
        let default = all[0].1;
        let Some(text) = text.as_deref() else { return default };
        let typed = normalize_keyword(text);
        let found = all.iter().find(|(name, _)| normalize_keyword(name) == typed);
        found.map(|(_, choice)| *choice).unwrap_or_else(|| {
            let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
            self.add(flag, format_args!("'{text}' is none of {}", names.join(", ")));
            default
        })
    }
}

/// Returns a key as it is documented: `health-tick`, `health.tick` and `Health_Tick` are `health_tick`.
pub fn plain_key(typed: &str) -> String {
    typed.to_ascii_lowercase().replace(['-', '.'], "_")
}

/// Returns the key of a flag; paths stay as they are.
pub fn key_of(flag: &str) -> String {
    match flag.strip_prefix("--") {
        Some(name) => name.replace('-', "_"),
        None => flag.to_owned(),
    }
}

/// Rewrites flags in a message as keys, but not inside quotes, which hold the user's text.
fn flags_to_keys(what: &str) -> String {
    let mut is_quoted = false;
    let words = what.split(' ').map(|word| {
        let was_quoted = is_quoted;
        let bare = word.trim_end_matches([':', ',']);
        let begins = !was_quoted && word.starts_with('\'');
        // A lone quote begins or ends a quoted text that has a blank at its edge.
        let ends = bare.ends_with('\'') && (was_quoted || bare.len() > 1);
        is_quoted = (was_quoted || begins) && !ends;
        if was_quoted || begins { word.to_owned() } else { key_of(word) }
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_taken_unless_it_can_be_a_fraction_and_a_percentage() {
        let read = |text: &str| {
            let mut faults = Faults::default();
            let percent = faults.percent("--part", &Some(text.to_owned()), 7);
            if faults.are_none() { Ok(percent) } else { Err(faults.into_all().concat()) }
        };
        let cases =
            [("80", 80), ("80 %", 80), ("80.5%", 81), ("0.8%", 1), ("0,0", 0), ("1e2", 100)];
        for (text, percent) in cases {
            assert_eq!(read(text), Ok(percent), "{text}");
        }
        let error = |text: &str, what: &str| Err(format!("--part '{text}' {what}"));
        assert_eq!(read("0.8"), error("0.8", "can be 80% or 0.8%: add a % sign"));
        assert_eq!(read("1,0"), error("1,0", "can be 100% or 1%: add a % sign"));
        for text in ["101", "100.5%", "-1", "", "%", "80 percent"] {
            assert_eq!(read(text), error(text, "is not a share from 0% to 100%"), "{text}");
        }
    }

    #[test]
    fn flags_are_named_as_keys_but_for_those_in_what_was_written() {
        let cases = [
            ("needs --a-b or --c", "needs a_b or c"),
            ("'a --b-c' is none: use --d-e", "'a --b-c' is none: use d_e"),
            ("' --b-c ' is none: use --d-e", "' --b-c ' is none: use d_e"),
            ("'x': --b-c, 'y' --d-e", "'x': b_c, 'y' d_e"),
            ("can't go with --a-b", "can't go with a_b"),
        ];
        for (flags, keys) in cases {
            assert_eq!(flags_to_keys(flags), keys);
        }
    }
}
