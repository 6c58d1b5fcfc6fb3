//! The result of `highlander repair`, as text and as JSON.

use serde::Serialize;

use crate::base::text::counted;
use crate::verify::tally::date;

/// The counts are of samples. [`Outcome::text`] explains them.
#[derive(Debug, Default, Serialize)]
pub struct Outcome {
    pub ok: bool,
    pub dry_run: bool,
    pub from: i64,
    pub to: i64,
    pub replica_samples: u64,
    pub written: u64,
    pub still_missing: u64,
    pub may_still_come: u64,
    pub inexact: u64,
    pub unknown_series: u64,
}

impl Outcome {
    /// Series that the storage has never had are mostly meant to stay out.
    pub fn is_whole(&self) -> bool {
        self.still_missing + self.inexact == 0
            && !(self.dry_run && self.written > 0)
            && self.may_still_come == 0
    }

    pub fn text(&self) -> String {
        let verb = if self.dry_run { "Would write" } else { "Wrote" };
        let mut out = format!(
            "{verb} {}, from {} to {}.\n",
            counted(self.written, "sample"),
            date(self.from),
            date(self.to)
        );
        for (count, start, end) in [
            (
                self.still_missing,
                "The storage does not show",
                "of them: check its retention, --remote and --tenant",
            ),
            (
                self.may_still_come,
                "Left out",
                "that a sender may still deliver: run this again later",
            ),
            (
                self.inexact,
                "Left out",
                "of histograms that can't be copied exactly, or of series with only another sender's samples",
            ),
            (
                self.unknown_series,
                "Left out",
                "of series that the storage has never had, or no longer gets: see --new-series",
            ),
        ] {
            out.extend(
                (count > 0).then(|| format!("{start} {} {end}.\n", counted(count, "sample"))),
            );
        }
        out
    }
}
