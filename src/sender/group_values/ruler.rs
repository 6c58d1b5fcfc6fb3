//! Finds the one group of a sender without `up`, whose results have several values.
//!
//! Replicas of a ruler put the same results into different requests. If each request went to the group
//! of its own values, one result would reach two groups, and be stored by both or by neither.
//!
//! A ruler's external label is on all results that lack such a label, and those are most. So it belongs
//! to the value of over three quarters of its series. Without such a value it evaluates rules over
//! several clusters, and belongs to the unnamed group.
//!
//! # Limits
//!
//! * A request that comes before a second value goes to the group of its own value. So results of a
//!   first round can be stored twice, with the same timestamps.
//! * Near that share, replicas can disagree, and a ruler can change its group. Set `highlander_group`.

use std::collections::BTreeMap;

use crate::wire::remote_write::group_labels::GroupTally;

/// At this sum all counts are halved, so that they follow a change of the rules.
const SERIES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ruler {
    series: BTreeMap<Box<[u8]>, u64>,
    link: Link,
}

/// The best evidence that the values of an address are one sender's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    #[default]
    None,
    Connection,
    Request,
}

impl Ruler {
    /// `connection` is the group of the connection's previous request.
    pub fn on_request(&mut self, tallies: &[GroupTally], connection: Option<&[u8]>) {
        self.link = self.link.max(match tallies {
            [_, _, ..] => Link::Request,
            [only] if connection.is_some_and(|it| *it != *only.value) => Link::Connection,
            _ => Link::None,
        });
        for GroupTally { value, series, .. } in tallies {
            *self.series.entry(value.clone()).or_default() += *series;
        }
        if self.series.values().sum::<u64>() >= SERIES_MAX {
            self.series.values_mut().for_each(|it| *it = it.div_ceil(2));
        }
    }

    /// Returns `None` if the values may be those of several rulers at one address.
    pub fn group(&self, is_pooled: bool) -> Option<&[u8]> {
        let needed = if is_pooled { Link::Request } else { Link::Connection };
        let sum = self.series.values().sum::<u64>();
        let own = self.series.iter().find(|(_, series)| 4 * **series > 3 * sum);
        (self.link >= needed).then(|| own.map_or(&b""[..], |it| it.0))
    }

    /// Forgets the values that have expired.
    pub fn retain(&mut self, is_kept: impl Fn(&[u8]) -> bool) {
        self.series.retain(|value, _| is_kept(value));
        if self.series.len() < 2 {
            self.link = Link::None;
        }
    }
}
