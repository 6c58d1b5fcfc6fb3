//! Finds the targets that send most of a group's samples, to name them when its series fill the memory.
//!
//! It counts only the few example series of each request, in a few slots (Misra and Gries).

use std::cmp::Reverse;

use crate::base::limits::NAME_BYTES_MAX;
use crate::base::text::shortened;
use crate::wire::remote_write::samples::{Reading, TargetId};

/// A target with more than a sixteenth of the samples is sure to have a slot.
const SLOTS: usize = 16;
const NAMED_MAX: usize = 3;
/// All counts are halved when one reaches this, so that a new explosion shows within a few scrapes.
const SAMPLES_MAX: usize = 1 << 22;

#[derive(Debug, Default)]
pub struct LargestTargets(Vec<CountedTarget>);

#[derive(Debug)]
struct CountedTarget {
    id: TargetId,
    name: String,
    samples: usize,
}

impl LargestTargets {
    pub fn on_request(&mut self, Reading { samples: all, examples, .. }: &Reading) {
        for (place, labels) in examples {
            let (id, samples) = (all[*place as usize].target, all.len() / examples.len());
            if let Some(known) = self.0.iter_mut().find(|it| it.id == id) {
                known.samples += samples;
            } else if self.0.len() < SLOTS {
                self.0.push(CountedTarget {
                    id,
                    name: shortened(&labels.target_name(), NAME_BYTES_MAX).into(),
                    samples,
                });
            } else {
                self.0.iter_mut().for_each(|it| it.samples = it.samples.saturating_sub(samples));
            }
        }
        if self.0.iter().any(|it| it.samples >= SAMPLES_MAX) {
            self.0.iter_mut().for_each(|it| it.samples /= 2);
        }
        self.0.retain(|it| it.samples > 0);
        self.0.sort_by_key(|it| Reverse(it.samples));
    }

    /// Returns the largest first.
    pub fn names(&self) -> Vec<String> {
        self.0.iter().take(NAMED_MAX).map(|it| it.name.clone()).collect()
    }
}
