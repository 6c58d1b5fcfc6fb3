//! The latest promotions of a group, kept to detect flapping.

use std::collections::BTreeSet;

use crate::base::limits::{FLAPPING_PROMOTIONS_MIN, FLAPPING_QUIET_MIN, FLAPPING_WINDOW};
use crate::base::time::Millis;
use crate::election::group_view::Cause;

/// The latest promotions, oldest first; only as many as are needed to detect flapping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeatHistory(Vec<Promotion>);

/// A past promotion: which source was promoted, when, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promotion {
    /// The source's name without a port, so that it survives reconnects.
    pub source: String,
    pub at: Millis,
    /// `None` if unknown, as for sources that send no remote write.
    pub cause: Option<Cause>,
}

/// A seat that keeps flapping between the same sources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeatFlapping {
    /// A single entry means that one source is repeatedly lost and promoted again.
    pub sources: Vec<String>,
    pub causes: Vec<Cause>,
}

impl SeatHistory {
    /// Returns the history with a promotion appended, and the oldest dropped if it is full.
    pub fn with(&self, promotion: Promotion) -> SeatHistory {
        let known = self.0.len().saturating_sub(FLAPPING_PROMOTIONS_MIN - 1);
        SeatHistory(self.0[known..].iter().cloned().chain([promotion]).collect())
    }

    /// Returns the sources and causes if the seat is flapping.
    pub fn flapping(&self, now: Millis) -> Option<SeatFlapping> {
        let (first, last) = (self.0.first()?, self.0.last()?);
        let pauses = self.0.array_windows().map(|[earlier, later]| later.at.since(earlier.at));
        let rest = pauses.max()?.times(2).max(FLAPPING_QUIET_MIN);
        let sources: BTreeSet<&String> = self.0.iter().map(|it| &it.source).collect();
        let is_unrest = self.0.len() == FLAPPING_PROMOTIONS_MIN
            && last.at.since(first.at) <= FLAPPING_WINDOW
            && now.since(last.at) < rest
            // Sources must recur: pods that replace one another are not flapping.
            && sources.len() * 2 <= self.0.len();
        is_unrest.then(|| SeatFlapping {
            sources: sources.into_iter().cloned().collect(),
            causes: self.0.iter().skip(1).filter_map(|it| it.cause).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Promotions of these sources, one each `pause` seconds.
    fn history(sources: &str, pause: u64) -> SeatHistory {
        let promotion = |(number, source): (u64, char)| Promotion {
            source: source.into(),
            at: Millis(1000 * pause * number),
            cause: Some(if source == 'a' { Cause::Weight } else { Cause::Silence }),
        };
        let all = (1..).zip(sources.chars()).map(promotion);
        all.fold(SeatHistory::default(), |history, promotion| history.with(promotion))
    }

    fn flapping(sources: &str, pause: u64, rest: u64) -> Option<String> {
        let now = Millis(1000 * (pause * sources.len() as u64 + rest));
        history(sources, pause).flapping(now).map(|flapping| flapping.sources.concat())
    }

    #[test]
    fn a_seat_that_changes_between_the_same_sources_is_restless_until_it_has_rested() {
        assert_eq!(flapping("", 20, 0), None);
        assert_eq!(flapping("bababa", 20, 0), None, "two restarts of the heavier one");
        for sources in ["bababab", "abababababab", "xybababab"] {
            assert_eq!(flapping(sources, 20, 0).as_deref(), Some("ab"));
        }
        assert_eq!(flapping("bababab", 20, 59).as_deref(), Some("ab"));
        assert_eq!(flapping("bababab", 20, 60), None);
        assert_eq!(flapping("bababab", 600, 1199).as_deref(), Some("ab"), "scraped every 10 m");
        assert_eq!(flapping("bababab", 600, 1200), None);
        assert_eq!(flapping("bababab", 3600, 0), None, "once an hour");
        assert_eq!(flapping("aaaaaaa", 20, 0).as_deref(), Some("a"), "lost and back");
        assert_eq!(flapping("abcdefg", 20, 0), None, "pods that come and go");
        let causes = history("bababab", 20).flapping(Millis(0)).map(|flapping| flapping.causes);
        assert_eq!(causes, Some([Cause::Weight, Cause::Silence].repeat(3)));
    }
}
