//! The rules of relabelling, and their effect on the labels of one series.

use std::borrow::Cow;

use md5::{Digest, Md5};
use twox_hash::XxHash3_64;

use crate::relabel::pattern::Pattern;
use crate::wire::remote_write::relabelled::ChangedLabel;

/// Slots for the matches of one rule. A request has a few dozen label names, and its metrics come in runs.
const REMEMBERED_MATCHES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub action: Action,
    pub source_labels: Vec<String>,
    pub separator: String,
    pub regex: Pattern,
    /// Above 0 for [`Action::HashMod`].
    pub modulus: u64,
    pub target_label: String,
    pub replacement: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Replace,
    Keep,
    Drop,
    KeepEqual,
    DropEqual,
    HashMod,
    LabelMap,
    LabelDrop,
    LabelKeep,
    Lowercase,
    Uppercase,
}

/// Applies rules to the series of one request.
pub struct Relabeller<'r> {
    rules: Vec<(&'r Rule, Matches)>,
    /// The joined values of a rule's source labels.
    input: Vec<u8>,
}

/// Recent texts, and whether one rule's pattern has matched them.
struct Matches([(Vec<u8>, Option<bool>); REMEMBERED_MATCHES]);

/// The labels of a series, in the order in which Prometheus visits them: the untouched ones by name, and then
/// those that rules have set. The order decides if `labelmap` gives two labels one name.
struct Labels<'l, 'm> {
    untouched: &'l mut Vec<ChangedLabel<'m>>,
    set: Vec<ChangedLabel<'m>>,
}

impl<'r> Relabeller<'r> {
    pub fn new(rules: &'r [Rule]) -> Relabeller<'r> {
        let with_matches =
            |rule| (rule, Matches([const { (Vec::new(), None) }; REMEMBERED_MATCHES]));
        Relabeller { rules: rules.iter().map(with_matches).collect(), input: Vec::new() }
    }

    /// Returns false if the series is dropped. Otherwise its labels are sorted, and there is at least one.
    pub fn apply(&mut self, untouched: &mut Vec<ChangedLabel<'_>>) -> bool {
        let mut labels = Labels { untouched, set: Vec::new() };
        for (rule, matches) in &mut self.rules {
            self.input.clear();
            for (at, name) in rule.source_labels.iter().enumerate() {
                self.input.extend_from_slice(if at > 0 { rule.separator.as_bytes() } else { b"" });
                self.input.extend_from_slice(labels.value(name));
            }
            if !rule.apply(&self.input, &mut labels, matches) {
                return false;
            }
        }
        labels.untouched.append(&mut labels.set);
        labels.tidy();
        !labels.untouched.is_empty()
    }
}

impl Rule {
    /// Returns false if the series is dropped.
    fn apply(&self, input: &[u8], labels: &mut Labels<'_, '_>, matches: &mut Matches) -> bool {
        let Rule { regex, target_label, replacement, .. } = self;
        let (target, mut is_match) =
            (|| target_label.clone().into_bytes(), |text: &[u8]| matches.check(regex, text));
        match self.action {
            Action::Keep => return is_match(input),
            Action::Drop => return !is_match(input),
            Action::KeepEqual => return labels.value(target_label) == input,
            Action::DropEqual => return labels.value(target_label) != input,
            Action::Replace if !is_match(input) => {}
            Action::Replace if !target_label.contains('$') && !replacement.contains('$') => {
                labels.set(target(), replacement.clone().into())
            }
            Action::Replace => {
                if let Some([name, value]) = regex.expand(input, [target_label, replacement]) {
                    labels.set(name, value);
                }
            }
            Action::Lowercase => {
                labels.set(target(), map_letters(input, |it| it.to_lowercase().next()))
            }
            // Go maps a letter to one letter, so it leaves `ß` as it is.
            Action::Uppercase => labels.set(
                target(),
                map_letters(input, |it| Some(it.to_uppercase()).filter(|it| it.len() == 1)?.next()),
            ),
            Action::HashMod => {
                let last_half = u128::from_be_bytes(Md5::digest(input).into()) as u64;
                labels.set(target(), (last_half % self.modulus).to_string().into());
            }
            Action::LabelMap => {
                labels.tidy();
                let matching = labels.iter().filter(|(name, _)| is_match(name));
                let mapped = matching
                    .map(|(name, value)| (regex.replace_all(name, replacement), value.to_vec()));
                Vec::from_iter(mapped)
                    .into_iter()
                    .for_each(|(name, value)| labels.set(name, value));
            }
            Action::LabelDrop => labels.retain(|name| !is_match(name)),
            Action::LabelKeep => labels.retain(is_match),
        }
        true
    }
}

impl Matches {
    fn check(&mut self, pattern: &Pattern, text: &[u8]) -> bool {
        let (known, is_match) =
            &mut self.0[XxHash3_64::oneshot(text) as usize % REMEMBERED_MATCHES];
        if known != text {
            text.clone_into(known);
            *is_match = None;
        }
        *is_match.get_or_insert_with(|| pattern.is_match(text))
    }
}

impl<'m> Labels<'_, 'm> {
    fn iter(&self) -> impl Iterator<Item = &ChangedLabel<'m>> {
        self.untouched.iter().chain(&self.set)
    }

    fn value(&self, name: &str) -> &[u8] {
        self.iter().find(|it| *it.0 == *name.as_bytes()).map_or(b"", |it| &it.1)
    }

    /// An empty value removes the label, and an empty name has no effect.
    fn set(&mut self, name: Vec<u8>, value: Vec<u8>) {
        self.untouched.retain(|it| it.0 != name);
        match self.set.iter_mut().find(|it| it.0 == name) {
            _ if name.is_empty() || value.is_empty() => self.set.retain(|it| it.0 != name),
            Some(label) => label.1 = Cow::Owned(value),
            None => self.set.push((name.into(), value.into())),
        }
    }

    fn retain(&mut self, mut stays: impl FnMut(&[u8]) -> bool) {
        self.untouched.retain(|it| stays(&it.0));
        self.set.retain(|it| stays(&it.0));
    }

    /// Sorts the untouched labels and removes empty ones. Most series are dropped before this is needed.
    fn tidy(&mut self) {
        self.untouched.retain(|it| !it.1.is_empty());
        self.untouched.sort_by(|one, other| one.0.cmp(&other.0));
    }
}

fn map_letters(text: &[u8], map: impl Fn(char) -> Option<char>) -> Vec<u8> {
    String::from_iter(String::from_utf8_lossy(text).chars().map(|it| map(it).unwrap_or(it))).into()
}
