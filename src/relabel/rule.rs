//! The rules of relabelling, and their effect on the labels of one series.

use std::borrow::Cow;

use md5::{Digest, Md5};
use twox_hash::XxHash3_64;

use crate::relabel::pattern::{Pattern, TooLong};
use crate::wire::remote_write::relabelled::ChangedLabel;

/// Slots for the matches of one rule. A request has a few dozen label names, and its metrics come in runs.
const REMEMBERED_MATCHES: usize = 64;
/// Longer texts are not remembered: 2000 rules would each keep 64 of them.
const REMEMBERED_BYTES_MAX: usize = 256;
/// Rules may add this to a series' labels, besides three copies of them. Mimir takes 30 labels of 2 KiB.
const GROWTH_BYTES_MAX: usize = 64 << 10;
/// The most labels that rules may set in one series. Each costs a pass over the others.
const SET_LABELS_MAX: usize = 1024;

/// The rule with this index has made a series larger than any storage would take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overgrown(pub usize);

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
    /// The limit on the names and values in `set`, and on each text that a rule builds.
    bytes_max: usize,
}

impl<'r> Relabeller<'r> {
    pub fn new(rules: &'r [Rule]) -> Relabeller<'r> {
        let with_matches =
            |rule| (rule, Matches([const { (Vec::new(), None) }; REMEMBERED_MATCHES]));
        Relabeller { rules: rules.iter().map(with_matches).collect(), input: Vec::new() }
    }

    /// Returns false if the series is dropped. Otherwise its labels are sorted, and there is at least one.
    pub fn apply(&mut self, untouched: &mut Vec<ChangedLabel<'_>>) -> Result<bool, Overgrown> {
        let bytes_max = 3 * bytes_of(untouched) + GROWTH_BYTES_MAX;
        let mut labels = Labels { untouched, set: Vec::new(), bytes_max };
        for (index, (rule, matches)) in self.rules.iter_mut().enumerate() {
            self.input.clear();
            for (at, name) in rule.source_labels.iter().enumerate() {
                self.input.extend_from_slice(if at > 0 { rule.separator.as_bytes() } else { b"" });
                self.input.extend_from_slice(labels.value(name));
                if self.input.len() > bytes_max {
                    return Err(Overgrown(index));
                }
            }
            if !rule.apply(&self.input, &mut labels, matches).map_err(|TooLong| Overgrown(index))? {
                return Ok(false);
            }
        }
        labels.untouched.append(&mut labels.set);
        labels.tidy();
        Ok(!labels.untouched.is_empty())
    }
}

impl Rule {
    /// Returns false if the series is dropped.
    fn apply(
        &self,
        input: &[u8],
        labels: &mut Labels<'_, '_>,
        matches: &mut Matches,
    ) -> Result<bool, TooLong> {
        let Rule { regex, target_label, replacement, .. } = self;
        let (target, mut is_match) =
            (|| target_label.clone().into_bytes(), |text: &[u8]| matches.check(regex, text));
        match self.action {
            Action::Keep => return Ok(is_match(input)),
            Action::Drop => return Ok(!is_match(input)),
            Action::KeepEqual => return Ok(labels.value(target_label) == input),
            Action::DropEqual => return Ok(labels.value(target_label) != input),
            Action::Replace if !is_match(input) => {}
            Action::Replace if !target_label.contains('$') && !replacement.contains('$') => {
                labels.set(target(), replacement.clone().into())?
            }
            Action::Replace => {
                let templates = [target_label.as_str(), replacement];
                if let Some([name, value]) = regex.expand(input, templates, labels.bytes_max) {
                    labels.set(name?, value?)?;
                }
            }
            Action::Lowercase => {
                labels.set(target(), map_letters(input, |it| it.to_lowercase().next()))?
            }
            // Go maps a letter to one letter, so it leaves `ß` as it is.
            Action::Uppercase => labels.set(
                target(),
                map_letters(input, |it| Some(it.to_uppercase()).filter(|it| it.len() == 1)?.next()),
            )?,
            Action::HashMod => {
                let last_half = u128::from_be_bytes(Md5::digest(input).into()) as u64;
                labels.set(target(), (last_half % self.modulus).to_string().into())?;
            }
            Action::LabelMap => {
                labels.tidy();
                let matching = labels.iter().filter(|(name, _)| is_match(name));
                for (name, value) in Vec::from_iter(matching.cloned()) {
                    let name = regex.replace_all(&name, replacement, labels.bytes_max)?;
                    labels.set(name, value.into_owned())?;
                }
            }
            Action::LabelDrop => labels.retain(|name| !is_match(name)),
            Action::LabelKeep => labels.retain(is_match),
        }
        Ok(true)
    }

    /// Returns whether the rule may give a series this label.
    pub fn may_set(&self, label: &str) -> bool {
        let template = match self.action {
            Action::Replace | Action::HashMod | Action::Lowercase | Action::Uppercase => {
                &self.target_label
            }
            Action::LabelMap => &self.replacement,
            _ => return false,
        };
        template.split_once('$').map_or(template == label, |(start, _)| label.starts_with(start))
    }
}

impl Matches {
    fn check(&mut self, pattern: &Pattern, text: &[u8]) -> bool {
        if text.len() > REMEMBERED_BYTES_MAX {
            return pattern.is_match(text);
        }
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
    fn set(&mut self, name: Vec<u8>, value: Vec<u8>) -> Result<(), TooLong> {
        self.untouched.retain(|it| it.0 != name);
        match self.set.iter_mut().find(|it| it.0 == name) {
            _ if name.is_empty() || value.is_empty() => self.set.retain(|it| it.0 != name),
            Some(label) => label.1 = Cow::Owned(value),
            None => self.set.push((name.into(), value.into())),
        }
        let fits = self.set.len() <= SET_LABELS_MAX && bytes_of(&self.set) <= self.bytes_max;
        fits.then_some(()).ok_or(TooLong)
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

fn bytes_of(labels: &[ChangedLabel<'_>]) -> usize {
    labels.iter().map(|(name, value)| name.len() + value.len()).sum()
}

fn map_letters(text: &[u8], map: impl Fn(char) -> Option<char>) -> Vec<u8> {
    String::from_iter(String::from_utf8_lossy(text).chars().map(|it| map(it).unwrap_or(it))).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(action: Action, sources: usize, target_label: &str, replacement: &str) -> Rule {
        Rule {
            action,
            source_labels: vec!["path".into(); sources],
            separator: ";".into(),
            regex: Pattern::new("(.*)").expect("it is good"),
            modulus: 0,
            target_label: target_label.into(),
            replacement: replacement.into(),
        }
    }

    fn apply(rules: &[Rule], path_bytes: usize) -> Result<bool, Overgrown> {
        Relabeller::new(rules).apply(&mut vec![(b"path".into(), vec![b'a'; path_bytes].into())])
    }

    #[test]
    fn each_way_to_grow_a_series_ends_at_the_rule_that_passes_the_limit() {
        let thousandfold = "$1".repeat(1000);
        let numbered = |it| rule(Action::LabelMap, 0, "", &format!("${{1}}_{it}"));
        for (rules, last) in [
            (vec![rule(Action::Replace, 1, "path", &thousandfold); 3], 1),
            (vec![rule(Action::Replace, 1, "path", "$1$1"); 40], 12),
            (vec![rule(Action::Uppercase, 1000, "path", ""); 3], 1),
            (vec![rule(Action::LabelMap, 0, "", &thousandfold); 3], 1),
            ((0..40).map(numbered).collect(), 10),
        ] {
            assert_eq!(apply(&rules, 14), Err(Overgrown(last)), "{:?}", rules[0].action);
        }
    }

    #[test]
    fn a_long_label_can_be_copied() {
        let copies = ["one", "other"].map(|it| rule(Action::Replace, 1, it, "$1"));
        assert_eq!(apply(&copies, 100_000), Ok(true));
    }
}
