//! The rules of relabelling, and their effect on the labels of one series.

use md5::{Digest, Md5};

use crate::relabel::memory::{Effect, Memory, is_same};
use crate::relabel::pattern::{Pattern, TooLong};
use crate::wire::remote_write::label_text::LabelText;
use crate::wire::remote_write::relabelled::ChangedLabel;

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

/// Applies one list of rules to any number of series.
#[derive(Debug, Default)]
pub struct Relabeller {
    memory: Memory,
    /// The joined values of a rule's source labels.
    joined: Vec<u8>,
}

/// The labels of a series. Prometheus visits the untouched ones by name, and then those that rules have set, in
/// that order. It decides if `labelmap` gives two labels one name.
struct Labels<'l, 'm> {
    all: &'l mut Vec<ChangedLabel<'m>>,
    /// The number of labels at the end of `all` that rules have set.
    set: usize,
    /// The limit on the names and values that rules set, and on each text that a rule builds.
    bytes_max: usize,
}

impl Relabeller {
    /// Returns false if the series is dropped. Otherwise its labels are sorted, and there is at least one.
    /// Each call must have the same rules.
    pub fn apply(
        &mut self,
        rules: &[Rule],
        all: &mut Vec<ChangedLabel<'_>>,
    ) -> Result<bool, Overgrown> {
        let bytes_max = 3 * bytes_of(all) + GROWTH_BYTES_MAX;
        let mut labels = Labels { all, set: 0, bytes_max };
        for (index, rule) in rules.iter().enumerate() {
            if !self.apply_one((index, rule), &mut labels).map_err(|TooLong| Overgrown(index))? {
                return Ok(false);
            }
        }
        labels.tidy();
        Ok(!labels.all.is_empty())
    }

    /// Returns false if the series is dropped.
    #[inline]
    fn apply_one(
        &mut self,
        (index, rule): (usize, &Rule),
        labels: &mut Labels<'_, '_>,
    ) -> Result<bool, TooLong> {
        let (Relabeller { memory, joined }, bytes_max) = (self, labels.bytes_max);
        let mut effect = |place, text: &[u8]| {
            memory.effect((index, place), text, || rule.effect_on(text, bytes_max))
        };
        match rule.action {
            Action::Keep | Action::Drop => {
                let is_match = effect(0, rule.input(labels, joined)?)?.is_match();
                return Ok(is_match == (rule.action == Action::Keep));
            }
            Action::KeepEqual | Action::DropEqual => {
                let is_equal = labels.value(&rule.target_label) == rule.input(labels, joined)?;
                return Ok(is_equal == (rule.action == Action::KeepEqual));
            }
            Action::Replace | Action::Lowercase | Action::Uppercase | Action::HashMod => {
                if let Effect::Label(name, value) = effect(0, rule.input(labels, joined)?)? {
                    labels.set(name.into(), value.into())?;
                }
            }
            Action::LabelMap => {
                let mut mapped = Vec::new();
                for (place, (name, value)) in labels.all.iter().enumerate() {
                    if !value.is_empty()
                        && let Effect::Label(new_name, _) = effect(place, name)?
                    {
                        mapped.push((labels.rank(place).cloned(), new_name, value.clone()));
                    }
                }
                mapped.sort_by(|(one, ..), (other, ..)| match (one, other) {
                    (Some(one), Some(other)) => one.cmp(other),
                    _ => other.is_some().cmp(&one.is_some()),
                });
                mapped.into_iter().try_for_each(|(_, name, it)| labels.set(name.into(), it))?;
            }
            Action::LabelDrop | Action::LabelKeep => {
                let keeps = rule.action == Action::LabelKeep;
                labels.retain(|place, name| {
                    effect(place, name).is_ok_and(|it| it.is_match() == keeps)
                });
            }
        }
        Ok(true)
    }
}

impl Rule {
    /// Returns the values of the source labels, which are joined in `joined` if there are several.
    #[inline]
    fn input<'i>(
        &self,
        labels: &'i Labels<'_, '_>,
        joined: &'i mut Vec<u8>,
    ) -> Result<&'i [u8], TooLong> {
        if let [name] = &self.source_labels[..] {
            return Ok(labels.value(name));
        }
        joined.clear();
        for (at, name) in self.source_labels.iter().enumerate() {
            joined.extend_from_slice(if at > 0 { self.separator.as_bytes() } else { b"" });
            joined.extend_from_slice(labels.value(name));
            if joined.len() > labels.bytes_max {
                return Err(TooLong);
            }
        }
        Ok(joined)
    }

    /// `text` is the rule's input, or a label's name for the actions on names.
    fn effect_on(&self, text: &[u8], bytes_max: usize) -> Result<Effect, TooLong> {
        let Rule { regex, target_label, replacement, .. } = self;
        let target = |value: Vec<u8>| Effect::Label(target_label.as_bytes().into(), value.into());
        Ok(match self.action {
            Action::Lowercase => target(map_letters(text, |it| it.to_lowercase().next())),
            // Go maps a letter to one letter, so it leaves `ß` as it is.
            Action::Uppercase => target(map_letters(text, |it| {
                Some(it.to_uppercase()).filter(|it| it.len() == 1)?.next()
            })),
            Action::HashMod => {
                let last_half = u128::from_be_bytes(Md5::digest(text).into()) as u64;
                target((last_half % self.modulus).to_string().into())
            }
            _ if !regex.is_match(text) => Effect::NoMatch,
            Action::Replace => match regex.expand(text, [target_label, replacement], bytes_max) {
                Some([name, value]) => Effect::Label(name?.into(), value?.into()),
                None => Effect::NoMatch,
            },
            Action::LabelMap => {
                Effect::Label(regex.replace_all(text, replacement, bytes_max)?.into(), [].into())
            }
            _ => Effect::Match,
        })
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

impl<'m> Labels<'_, 'm> {
    #[inline]
    fn value(&self, name: &str) -> &[u8] {
        self.all.iter().find(|it| is_same(&it.0, name.as_bytes())).map_or(b"", |it| &it.1)
    }

    fn untouched(&self) -> usize {
        self.all.len() - self.set
    }

    /// Returns the name by which the label at this place is ordered, unless a rule has set it.
    fn rank(&self, place: usize) -> Option<&LabelText<'m>> {
        self.all[..self.untouched()].get(place).map(|it| &it.0)
    }

    /// An empty value removes the label, and an empty name has no effect.
    fn set(&mut self, name: LabelText<'m>, value: LabelText<'m>) -> Result<(), TooLong> {
        let (untouched, is_kept) = (self.untouched(), !name.is_empty() && !value.is_empty());
        if self.all.iter().any(|it| is_same(&it.0, &name)) {
            self.retain(|place, other| !is_same(other, &name) || is_kept && place >= untouched);
        }
        let untouched = self.untouched();
        match self.all[untouched..].iter_mut().find(|it| is_same(&it.0, &name)) {
            Some(label) => label.1 = value,
            None if is_kept => {
                self.all.push((name, value));
                self.set += 1;
            }
            None => {}
        }
        let fits = self.set <= SET_LABELS_MAX && bytes_of(&self.all[untouched..]) <= self.bytes_max;
        fits.then_some(()).ok_or(TooLong)
    }

    /// `stays` gets each label's place and name.
    fn retain(&mut self, mut stays: impl FnMut(usize, &[u8]) -> bool) {
        let (untouched, mut places) = (self.untouched(), 0..);
        self.all.retain(|(name, _)| {
            let place = places.next().unwrap_or_default();
            let stays = stays(place, name);
            self.set -= usize::from(!stays && place >= untouched);
            stays
        });
    }

    /// Sorts the labels and removes empty ones.
    fn tidy(&mut self) {
        self.all.retain(|it| !it.1.is_empty());
        // The first byte nearly always decides, and saves a call.
        self.all.sort_by(|(one, _), (other, _)| {
            one.first().cmp(&other.first()).then_with(|| one.cmp(other))
        });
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
        let path = vec![b'a'; path_bytes];
        Relabeller::default().apply(rules, &mut vec![(b"path"[..].into(), path[..].into())])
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
