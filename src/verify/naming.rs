//! Relates the labels of a replica's series to those in the storage.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::api::Labels;
use crate::relabel::rule::{Relabeller, Rule};

/// The changes to a replica's labels that are known. The storage may have further labels.
#[derive(Debug, Default)]
pub struct Naming {
    pub external: Labels,
    pub rules: Vec<Rule>,
}

/// Finds the replicas' series for a stored one.
pub struct Originals {
    by_stored: BTreeMap<Labels, Labels>,
    /// The sets of label names among the keys, the largest first.
    names: Vec<Vec<String>>,
}

impl Naming {
    /// Returns `None` if the rules drop the series.
    pub fn stored(&self, own: &Labels) -> Option<Labels> {
        let labels = self.external.iter().filter(|it| !own.contains_key(it.0)).chain(own);
        if self.rules.is_empty() {
            return Some(labels.map(|it| (it.0.clone(), it.1.clone())).collect());
        }
        let mut labels =
            Vec::from_iter(labels.map(|it| (it.0.as_bytes().into(), it.1.as_bytes().into())));
        let text = |it: &[u8]| String::from_utf8_lossy(it).into_owned();
        Relabeller::new(&self.rules)
            .apply(&mut labels)
            .then(|| labels.iter().map(|it| (text(&it.0), text(&it.1))).collect())
    }

    /// A series that the rules seem to drop keeps its labels: an external label that is not known may have saved it.
    pub fn originals<'l>(&self, own: impl Iterator<Item = &'l Labels>) -> Originals {
        let by_stored = BTreeMap::from_iter(
            own.map(|it| (self.stored(it).unwrap_or_else(|| it.clone()), it.clone())),
        );
        let mut names = Vec::from_iter(BTreeSet::from_iter(
            by_stored.keys().map(|it| Vec::from_iter(it.keys().cloned())),
        ));
        names.sort_by_key(|it| Reverse(it.len()));
        Originals { by_stored, names }
    }
}

impl Originals {
    pub fn of(&self, stored: &Labels) -> Option<&Labels> {
        let reduced = |names: &Vec<String>| -> Option<Labels> {
            names.iter().map(|name| Some((name.clone(), stored.get(name)?.clone()))).collect()
        };
        self.names.iter().filter_map(reduced).find_map(|it| self.by_stored.get(&it))
    }
}
