//! A map in the configuration file, read key by key.

use std::collections::HashMap;

use super::faults::{Faults, plain_key};
use super::values::{Parser, boolean, one_of};
use super::yaml::{YamlKey, YamlNode, YamlValue};
use crate::base::word::{nearest, normalize_keyword};

/// A YAML map of the configuration file, with its key path for error messages.
pub struct Section<'n> {
    path: String,
    pairs: &'n [(YamlKey, YamlNode)],
}

/// Refused key, and the reason or what to use instead.
pub type RefusedKey = (&'static str, &'static str);

impl<'n> Section<'n> {
    /// Opens the map at `path`, empty for the whole file. Adds a fault for anything else, and for
    /// duplicate keys.
    pub fn open(node: &'n YamlNode, path: String, faults: &mut Faults) -> Option<Section<'n>> {
        // If the value begins below its key, the line of the key is reported.
        faults.note_line(&path, node.line);
        let YamlValue::Map(pairs) = &node.value else {
            let what = format!("is {}, not a map of keys and values", kind(&node.value));
            match path.is_empty() {
                true => faults.add_of_file(Some(node.line), what),
                false => faults.add(&path, what),
            }
            return None;
        };
        let section = Section { path, pairs };
        let mut seen: HashMap<&str, usize> = HashMap::new();
        for (name, _) in pairs {
            let path = section.path(&name.text);
            match seen.get(name.text.as_str()) {
                None => {
                    seen.insert(&name.text, name.line);
                    faults.note_line(&path, name.line);
                }
                Some(before) => {
                    let what = format!("{path}: is already set on line {before}");
                    faults.add_of_file(Some(name.line), what);
                }
            }
        }
        // Normalised keys are recorded last, because user names may differ only in case.
        for (name, _) in pairs {
            faults.note_line(&section.path(&plain_key(&name.text)), name.line);
        }
        Some(section)
    }

    /// Returns the path of a key. If a typo has joined a key with its value, which may be a secret,
    /// the value is left out.
    pub fn path(&self, key: &str) -> String {
        let key = &key[..key.find(ends_key).unwrap_or(key.len())];
        match self.path.is_empty() {
            true => key.to_owned(),
            false => format!("{}.{key}", self.path),
        }
    }

    pub fn pairs(&self) -> &'n [(YamlKey, YamlNode)] {
        self.pairs
    }

    pub fn node(&self, key: &str) -> Option<&'n YamlNode> {
        self.pair(key).map(|(_, node)| node)
    }

    /// Returns a key as it is typed, and its value.
    pub fn pair(&self, key: &str) -> Option<&'n (YamlKey, YamlNode)> {
        self.pairs.iter().find(|(name, _)| plain_key(&name.text) == key)
    }

    /// Returns the text at a key. Adds a fault if something else is there.
    pub fn text(&self, key: &str, faults: &mut Faults) -> Option<String> {
        text(self.node(key)?, &self.path(key), faults)
    }

    /// Returns whether a key has a value. As in Prometheus, an empty value counts as unset.
    pub fn has(&self, key: &str) -> bool {
        self.node(key).is_some_and(|node| match &node.value {
            YamlValue::Null => false,
            YamlValue::Text(text) => !text.is_empty(),
            YamlValue::List(_) | YamlValue::Map(_) => true,
        })
    }

    /// Returns the text at a key that may be empty or missing.
    pub fn optional(&self, key: &str, faults: &mut Faults) -> Option<String> {
        self.has(key).then(|| self.text(key, faults))?
    }

    /// Returns the text at a key, and adds a fault if there is none.
    pub fn required(&self, key: &str, faults: &mut Faults) -> String {
        if !self.has(key) {
            self.fault(key, "is missing", faults);
        }
        self.optional(key, faults).unwrap_or_default()
    }

    /// Parses the text at a key. Returns `None` if the key is missing or faulty.
    pub fn value<T>(&self, key: &str, parser: impl Parser<T>, faults: &mut Faults) -> Option<T> {
        let text = self.text(key, faults);
        faults.parse(&self.path(key), text.as_deref(), parser)
    }

    /// Parses one of several words. The first is the default.
    pub fn choice<T: Copy>(&self, key: &str, all: &[(&str, T)], faults: &mut Faults) -> T {
        self.value(key, one_of(all), faults).unwrap_or(all[0].1)
    }

    /// Returns `false` for a key that is empty or missing.
    pub fn is_true(&self, key: &str, faults: &mut Faults) -> bool {
        self.has(key) && self.value(key, boolean, faults) == Some(true)
    }

    /// Returns the map at a key that may be empty or missing.
    pub fn optional_section(&self, key: &str, faults: &mut Faults) -> Option<Section<'n>> {
        self.has(key).then(|| self.section(key, faults))?
    }

    /// Returns the map at a key. Adds a fault if something else is there.
    pub fn section(&self, key: &str, faults: &mut Faults) -> Option<Section<'n>> {
        Section::open(self.node(key)?, self.path(key), faults)
    }

    /// Adds a fault of a key, at the line of the map if the key is missing.
    pub fn fault(&self, key: &str, what: impl std::fmt::Display, faults: &mut Faults) {
        faults.add(&self.path(key), what);
    }

    /// Returns the keys that have no effect: their value is one of those `listed`, or an empty
    /// list.
    pub fn keys_without_effect<'k>(&self, listed: &[(&'k str, &[&str])]) -> Vec<&'k str> {
        let is_without = |key: &str, values: &[&str]| match self.node(key).map(|node| &node.value) {
            Some(YamlValue::Text(text)) => values.contains(&normalize_keyword(text).as_str()),
            Some(YamlValue::List(items)) => items.is_empty(),
            Some(YamlValue::Null | YamlValue::Map(_)) | None => false,
        };
        let found = listed.iter().filter(|(key, values)| is_without(key, values));
        found.map(|(key, _)| *key).collect()
    }

    /// Refuses all keys that are not `known`, with their reason from `refused` if there is one.
    pub fn reject_unknown_keys(&self, known: &[&str], refused: &[RefusedKey], faults: &mut Faults) {
        for (name, _) in self.pairs {
            let key = name.text.as_str();
            let plain = plain_key(key);
            if known.contains(&plain.as_str()) {
                // An identical spelling has already been reported as a duplicate key.
                let first = self.pair(&plain).map(|(first, _)| first);
                if let Some(first) = first.filter(|first| first.text != key) {
                    let what = format!("{}: is already set on line {}", self.path(key), first.line);
                    faults.add_of_file(Some(name.line), what);
                }
                continue;
            }
            let why = match refused.iter().find(|(refused, _)| *refused == plain) {
                Some((_, why)) => (*why).to_owned(),
                None => match (missing_separator(key), nearest_key(&plain, known)) {
                    (Some(slip), _) => slip.to_owned(),
                    (None, Some(near)) => format!("is unknown: did you mean {near}?"),
                    (None, None) => "is unknown".to_owned(),
                },
            };
            faults.add_of_file(Some(name.line), format_args!("{}: {why}", self.path(key)));
        }
    }
}

/// Returns the text of a node, or adds a fault. The fault does not show the value, which may be a
/// secret.
pub fn text(node: &YamlNode, path: &str, faults: &mut Faults) -> Option<String> {
    text_of(node).map(str::to_owned).map_err(|why| faults.add(path, why)).ok()
}

/// Returns the strings of a list. A single string counts as a list of one.
pub fn texts(node: &YamlNode, path: &str, faults: &mut Faults) -> Vec<String> {
    match &node.value {
        YamlValue::List(items) => items.iter().filter_map(|it| text(it, path, faults)).collect(),
        YamlValue::Null => Vec::new(),
        YamlValue::Text(_) | YamlValue::Map(_) => text(node, path, faults).into_iter().collect(),
    }
}

/// Returns the text of a node, or why it has none.
pub fn text_of(node: &YamlNode) -> Result<&str, String> {
    match &node.value {
        YamlValue::Text(text) => Ok(text),
        YamlValue::Null => Err("has no value".to_owned()),
        value => Err(format!("is {}, not a single value", kind(value))),
    }
}

/// Returns whether a character can't be part of a key, and probably separates it from its value.
fn ends_key(c: char) -> bool {
    c == ':' || c == '=' || c.is_whitespace()
}

/// Diagnoses a key that has swallowed its value, as in `url:x`. Returns `None` for a normal key.
pub fn missing_separator(key: &str) -> Option<&'static str> {
    let rest = &key[key.find(ends_key)?..];
    Some(match rest.strip_prefix(':') {
        Some(value) if value.starts_with(char::is_whitespace) => {
            "is quoted together with its value: quote the key and the value separately"
        }
        Some(_) => "has no space behind its ':'",
        None => "has no ':' behind it",
    })
}

/// Describes the type of a YAML value for an error message.
fn kind(value: &YamlValue) -> &'static str {
    match value {
        YamlValue::Null => "empty",
        YamlValue::Text(_) => "a single value",
        YamlValue::List(_) => "a list",
        YamlValue::Map(_) => "a map",
    }
}

/// Returns the most similar known key.
fn nearest_key<'k>(key: &str, known: &[&'k str]) -> Option<&'k str> {
    nearest(&key.trim_start_matches('_').to_ascii_lowercase(), known)
}

#[cfg(test)]
mod tests {
    use super::super::yaml;
    use super::*;

    #[test]
    fn of_a_key_that_holds_its_value_only_the_key_is_reported() {
        let cases = [
            ("{a: {password:geheim}}", "f:1: a.password: has no space behind its ':'"),
            ("{a: {'password: geheim'}}", "f:1: a.password: is quoted together with its value: "),
            ("{a: {password geheim: x}}", "f:1: a.password: has no ':' behind it"),
            ("{a: {password=geheim}}", "f:1: a.password: has no ':' behind it"),
            ("{a: {:geheim}}", "f:1: a.: has no space behind its ':'"),
        ];
        for (text, expected) in cases {
            let node = yaml::read(text.as_bytes()).unwrap_or_else(|fault| panic!("{fault:?}"));
            let mut faults = Faults::of_file("f");
            let root = Section::open(&node, String::new(), &mut faults).expect("a map");
            let inner = root.section("a", &mut faults).expect("a map");
            inner.reject_unknown_keys(&["password"], &[], &mut faults);
            let found = faults.into_all();
            assert!(found.len() == 1 && found[0].starts_with(expected), "{text}: {found:?}");
            assert!(!found[0].contains("geheim"), "{found:?}");
        }
    }

    #[test]
    fn a_key_may_be_typed_as_a_flag_but_not_in_two_spellings() {
        let read = |text: &str| {
            let node = yaml::read(text.as_bytes()).unwrap_or_else(|fault| panic!("{fault:?}"));
            let mut faults = Faults::of_file("f");
            let root = Section::open(&node, String::new(), &mut faults).expect("a map");
            root.reject_unknown_keys(&["health_tick"], &[("read_only", "is refused")], &mut faults);
            let found = root.text("health_tick", &mut faults);
            root.fault("health_tick", "is told with its line", &mut faults);
            (found, faults.into_all())
        };
        for key in ["health-tick", "health.tick", "Health_Tick"] {
            let (found, faults) = read(&format!("a: 1\n{key}: 5s\nRead.Only: 1\n"));
            assert_eq!(found.as_deref(), Some("5s"));
            let expected = [
                "f:1: a: is unknown",
                "f:2: health_tick: is told with its line",
                "f:3: Read.Only: is refused",
            ];
            assert_eq!(faults, expected);
        }
        let node = yaml::read(b"Bob: 1\nbob: 1\n").unwrap_or_else(|fault| panic!("{fault:?}"));
        let mut faults = Faults::of_file("f");
        let users = Section::open(&node, String::new(), &mut faults).expect("a map");
        for name in ["Bob", "bob"] {
            users.fault(name, "is another", &mut faults);
        }
        assert_eq!(faults.into_all(), ["f:1: Bob: is another", "f:2: bob: is another"]);
        let (_, faults) = read("health_tick: 5s\nhealth-tick: 6s\n");
        assert!(
            faults.contains(&"f:2: health-tick: is already set on line 1".into()),
            "{faults:?}"
        );
    }
}
