//! The labels that the series of a target have in common, with their sum.
//!
//! A usual series has twelve labels, nine of them from its target and its Prometheus. To read and hash a
//! label takes 18 ns, and to compare all nine with known ones takes less. They lie in a few runs between the
//! series' own labels, such as `le`, so any part of them can be matched.

use std::ops::Range;

use super::label_sum::LabelSum;

/// Further labels are read each time.
const LABELS_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 4096;

/// Bytes that are compared at once.
const WORD_BYTES: usize = 16;

#[derive(Debug, Default)]
pub(super) struct CommonLabels {
    /// The labels as they lay in the body, and a word of padding.
    text: Vec<u8>,
    /// For each place in the text, the number of labels that end there or before.
    counts: Vec<u8>,
    /// The place of each label and the sum of those before it; and the same for the end.
    starts: Vec<(usize, LabelSum)>,
    /// The [short](super::series::TextHash::short) hash of each name.
    names: Vec<u64>,
    /// The numbers of the replica labels.
    replicas: Vec<usize>,
}

impl CommonLabels {
    pub fn clear(&mut self) {
        self.text.clear();
        self.text.extend([0; WORD_BYTES]);
        self.counts.clear();
        self.counts.push(0);
        self.starts.clear();
        self.starts.push((0, LabelSum::EMPTY));
        self.names.clear();
        self.replicas.clear();
    }

    /// Appends a label with its sum, if there is room.
    pub fn push(&mut self, label: &[u8], name: u64, sum: LabelSum, is_replica: bool) {
        let (count, (start, before)) = (self.len(), self.starts[self.len()]);
        if count == LABELS_MAX || start + label.len() > TEXT_BYTES_MAX {
            return;
        }
        self.text.truncate(start);
        self.text.extend_from_slice(label);
        self.text.extend([0; WORD_BYTES]);
        self.counts.resize(start + label.len(), count as u8);
        self.counts.push(count as u8 + 1);
        self.starts.push((start + label.len(), before.plus(&sum, &LabelSum::EMPTY)));
        self.names.push(name);
        self.replicas.extend(is_replica.then_some(count));
    }

    #[inline(always)]
    pub fn len(&self) -> usize {
        self.names.len()
    }

    pub fn sum(&self) -> LabelSum {
        self.starts[self.len()].1
    }

    /// Returns the name and the text of each label.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let texts = self.starts.windows(2).map(|two| &self.text[two[0].0..two[1].0]);
        self.names.iter().copied().zip(texts)
    }

    /// Returns the numbers of the labels from `first` on with which `bytes` begin, within `length` of them.
    #[inline(always)]
    pub fn matching(&self, first: usize, bytes: &[u8], length: usize) -> Range<usize> {
        let start = self.starts[first].0;
        let words = self.text[start..].as_chunks::<WORD_BYTES>().0.iter().zip(bytes.as_chunks().0);
        let mut same = 0;
        for (known, found) in words {
            let difference = u128::from_le_bytes(*known) ^ u128::from_le_bytes(*found);
            if difference != 0 {
                same += difference.trailing_zeros() as usize / 8;
                break;
            }
            same += WORD_BYTES;
        }
        first..usize::from(self.counts[(start + same.min(length)).min(self.counts.len() - 1)])
    }

    /// Adds these labels to a sum, and returns their length. `cut` gets the places of replica labels among them.
    #[inline(always)]
    pub fn add(
        &self,
        labels: Range<usize>,
        sum: &mut LabelSum,
        mut cut: impl FnMut(Range<usize>),
    ) -> usize {
        let ((start, before), (end, after)) =
            (&self.starts[labels.start], &self.starts[labels.end]);
        *sum = sum.plus(after, before);
        for number in self.replicas.iter().filter(|number| labels.contains(number)) {
            cut(self.starts[*number].0 - start..self.starts[number + 1].0 - start);
        }
        end - start
    }
}
