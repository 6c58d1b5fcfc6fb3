//! Remembers what each rule has made of a text.
//!
//! A rule mostly gets the same text from neighbouring series, and the same few thousand in every
//! round. Looking one up costs a tenth of a match, and a hundredth of finding a match's groups.

use std::rc::Rc;

use foldhash::HashMap;

use crate::relabel::pattern::TooLong;

/// At this size all is forgotten. It holds what usual rules make of some 5000 pods.
const BYTES_MAX: usize = 4 << 20;
/// The memory of an entry besides its texts: its place in a half-full table, and their counts.
const ENTRY_BYTES: usize = 160;
/// Labels beyond so many in a series are always looked up.
const PLACES_MAX: usize = 64;

/// What a rule makes of a text, whichever series it comes from.
#[derive(Clone, Debug)]
pub enum Effect {
    NoMatch,
    Match,
    /// The name and the value of a label to set. `labelmap` has no value.
    Label(Rc<[u8]>, Rc<[u8]>),
}

#[derive(Debug, Default)]
pub struct Memory {
    /// By the rule's index.
    rules: Vec<OfRule>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct OfRule {
    all: HashMap<Rc<[u8]>, Effect>,
    /// The texts of the last series, by their places in it.
    last: Vec<(Rc<[u8]>, Effect)>,
}

impl Memory {
    /// Returns the effect of a rule on the text at some place of a series. `find` works it out.
    #[inline]
    pub fn effect(
        &mut self,
        (rule, place): (usize, usize),
        text: &[u8],
        find: impl FnOnce() -> Result<Effect, TooLong>,
    ) -> Result<Effect, TooLong> {
        match self.rules.get(rule).and_then(|it| it.last.get(place)) {
            Some((known, effect)) if is_same(known, text) => Ok(effect.clone()),
            _ => self.look_up((rule, place), text, find),
        }
    }

    #[inline(never)]
    fn look_up(
        &mut self,
        (rule, place): (usize, usize),
        text: &[u8],
        find: impl FnOnce() -> Result<Effect, TooLong>,
    ) -> Result<Effect, TooLong> {
        if self.bytes > BYTES_MAX {
            *self = Memory::default();
        }
        if self.rules.len() <= rule {
            self.rules.resize_with(rule + 1, OfRule::default);
        }
        let OfRule { all, last } = &mut self.rules[rule];
        let (text, effect) = match all.get_key_value(text) {
            Some((text, effect)) => (text.clone(), effect.clone()),
            None => {
                let (text, effect) = (Rc::<[u8]>::from(text), find()?);
                self.bytes += ENTRY_BYTES + text.len() + effect.bytes();
                all.insert(text.clone(), effect.clone());
                (text, effect)
            }
        };
        if let Some(last) = last.get_mut(place) {
            *last = (text, effect.clone());
        } else if place < PLACES_MAX {
            last.push((text, effect.clone()));
        }
        Ok(effect)
    }
}

impl Effect {
    pub fn is_match(&self) -> bool {
        !matches!(self, Effect::NoMatch)
    }

    fn bytes(&self) -> usize {
        match self {
            Effect::NoMatch | Effect::Match => 0,
            Effect::Label(name, value) => name.len() + value.len(),
        }
    }
}

/// Compares texts. Names are short, and a call of `memcmp` would cost more than the comparison.
#[inline]
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match one.len() {
            0 => true,
            1 => one[0] == other[0],
            2..4 => have_same_ends::<2>(one, other),
            4..8 => have_same_ends::<4>(one, other),
            8..16 => have_same_ends::<8>(one, other),
            16..=32 => have_same_ends::<16>(one, other),
            _ => one == other,
        }
}

#[inline]
fn have_same_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
    one.first_chunk::<N>() == other.first_chunk::<N>()
        && one.last_chunk::<N>() == other.last_chunk::<N>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_that_differ_in_any_one_byte_are_told_apart() {
        for one in (0..40).map(|length| vec![b'a'; length]) {
            assert!(is_same(&one, &one.clone()) && !is_same(&one, &[b'a'; 41]));
            for at in 0..one.len() {
                let mut other = one.clone();
                other[at] = b'b';
                assert!(!is_same(&one, &other), "byte {at} of {}", one.len());
            }
        }
    }

    #[test]
    fn each_rule_works_a_text_out_once() {
        let (mut memory, mut found) = (Memory::default(), 0);
        for turn in 0..600 {
            let (rule, place, text) = (turn % 2, turn % 5, [(turn % 3) as u8]);
            let is_match = rule == usize::from(text[0]);
            let effect = memory.effect((rule, place), &text, || {
                found += 1;
                Ok(if is_match { Effect::Match } else { Effect::NoMatch })
            });
            assert_eq!(effect.map(|it| it.is_match()), Ok(is_match));
        }
        assert_eq!(found, 6);
    }

    #[test]
    fn texts_that_never_recur_take_bounded_memory() {
        let mut memory = Memory::default();
        for text in (0..20_000).map(|it| format!("{it:01000}")) {
            memory.effect((0, 0), text.as_bytes(), || Ok(Effect::Match)).expect("it is short");
            assert!(memory.rules[0].all.len() * text.len() < BYTES_MAX);
        }
    }
}
