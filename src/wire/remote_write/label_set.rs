//! An owned set of labels, for the few series whose labels outlive their request.

use std::fmt;

use super::canonical::put_label;
use super::labels::pair;
use super::protobuf::Fields;
use super::series_labels::{Label, describe};

/// Sorted labels, encoded as in a series of version 1.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct LabelSet(Box<[u8]>);

impl LabelSet {
    /// Takes names and values in any order.
    pub fn of<'l, Text: AsRef<[u8]> + ?Sized + 'l>(
        pairs: impl IntoIterator<Item = (&'l Text, &'l Text)>,
    ) -> LabelSet {
        let mut labels: Vec<Label<'_>> =
            pairs.into_iter().map(|(name, value)| (name.as_ref(), value.as_ref())).collect();
        labels.sort_unstable();
        let mut text = Vec::new();
        for (name, value) in labels {
            put_label(&mut text, name, value);
        }
        LabelSet(text.into())
    }

    /// Returns name and value of each label, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = Label<'_>> {
        Fields::of(&self.0).flatten().filter_map(|(_, label)| pair(label.bytes().ok()?).ok())
    }

    /// Returns the memory that the set takes.
    pub fn bytes(&self) -> usize {
        size_of::<LabelSet>() + self.0.len()
    }

    /// Returns the labels in one line, cut to a length that suits a log.
    pub fn describe(&self) -> String {
        describe(&self.iter().collect::<Vec<_>>())
    }

    pub(super) fn text(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for LabelSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_of_any_length_come_back_sorted() {
        let long = "v".repeat(300);
        let sorted =
            [("", ""), ("", "x"), ("a", ""), ("b", &long), (&long[..124], "c"), (&long, "d")];
        let set = LabelSet::of(sorted.into_iter().rev());
        assert!(set.iter().eq(sorted.map(|(name, value)| (name.as_bytes(), value.as_bytes()))));
        assert_eq!(LabelSet::of(set.iter()), set);
        assert!(set.bytes() > 724);
        assert_eq!(LabelSet::of([("b", "2"), ("a", "1")]).describe(), r#"{a="1", b="2"}"#);
    }
}
