//! Collects errors of the command line and the configuration file, to report them all at once.
//!
//! Flags and file keys go through the same checks, under the flag's name. [`Faults`] records which
//! settings came from the file, and from which line, so that each error names either the flag, or
//! the line and the key.

use std::collections::HashMap;
use std::fmt;

use super::values::Parser;
use crate::base::limits::CONFIG_FAULTS_MAX;
use crate::relabel::pattern::PatternBudget;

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

    /// Parses the text of a flag or a path, if there is one. Adds a fault if that fails.
    pub fn parse<T>(
        &mut self,
        flag: &str,
        text: Option<&str>,
        parser: impl Parser<T>,
    ) -> Option<T> {
        parser(text?).map_err(|why| self.add(flag, why)).ok()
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
