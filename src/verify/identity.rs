//! Tells which stored series may be a sender's.
//!
//! A series' own label wins over the external one. So beside `cluster="eu"`, a sender's series may
//! be stored with `cluster="postgres"`, and so may another sender's.

use std::collections::BTreeSet;

use super::selector::Matcher;
use super::senders::Sender;
use super::series::Labels;

/// Each label of [`Sender::identity`], with the sender's value and those of its series.
pub struct IdentityValues(Vec<(String, BTreeSet<String>)>);

impl IdentityValues {
    /// `names` are the computed names of the sender's series.
    pub fn of<'n>(sender: &Sender, names: impl Iterator<Item = &'n Labels> + Clone) -> Self {
        let with_values = |(label, value): &(String, String)| {
            let mut values = BTreeSet::from([&**value]);
            values.extend(names.clone().map(|it| it.value(label)));
            (label.clone(), values.into_iter().map(str::to_owned).collect())
        };
        IdentityValues(sender.identity.iter().map(with_values).collect())
    }

    pub fn allow(&self, stored: &Labels) -> bool {
        self.0.iter().all(|(label, values)| values.contains(stored.value(label)))
    }

    /// Returns matchers that keep most series of other senders out of an answer. They leave out the
    /// labels that the storage adds, which its matchers may not see.
    pub fn matchers(&self, added: &Labels) -> impl Iterator<Item = Matcher> {
        let stored = self.0.iter().filter(|it| !added.has(&it.0));
        stored.filter_map(|(label, values)| Matcher::one_of(label, values.iter().map(|it| &**it)))
    }
}
