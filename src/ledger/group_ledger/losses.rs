//! Settles the samples that are not sent, and counts the rounds that are lost as a result.
//!
//! A lost round is marked in its [gap](crate::ledger::state::gaps), which stays open for the promoted
//! source. So it is counted once, however many replicas and retries deliver it. The count may be off by a
//! round at each end of a gap.

use super::{GroupLedger, Orphan};
use crate::base::time::Millis;
use crate::ledger::rule::LedgerRole;
use crate::ledger::state::gaps::GapKind;
use crate::ledger::state::held::HeldSample;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::link::{Link, SeriesIndex};
use crate::wire::remote_write::samples::Kind;

impl GroupLedger {
    /// Settles a sample that is redundant, or older than all that is known of its series.
    pub(super) fn on_covered(&mut self, link: Link, now: Millis) {
        let HeldSample { series, time, kind, .. } = self.held[link];

        let may_be_lost = self.role == LedgerRole::Leads && kind != Kind::StaleMarker;
        if may_be_lost {
            self.check_evidence(link);
        }
        let rule = self.rule(series, self.table[series].stored());
        let Some(interval) = rule.interval(link).filter(|_| may_be_lost) else {
            return self.end(link, |counts| counts.covered += 1);
        };
        if let Some(first) = rule.first_stored_after(link, interval) {
            self.gaps.open_initial_gap(series, first, interval, now);
            if self.gaps.on_lost(series, time, interval) {
                if time <= self.inherited_until {
                    self.on_assumed_stored(link);
                }
                return self.end(link, |counts| counts.before_first += 1);
            }
        }
        self.end(link, |counts| counts.covered += 1);
    }

    /// Settles a standby's late sample that the endpoints have rejected. Its round stays open for the
    /// promoted source, but no other standby's sample is tried.
    pub(super) fn on_too_late(&mut self, link: Link, now: Millis) {
        let HeldSample { series, time, .. } = self.held[link];
        let rule = self.rule(series, self.table[series].stored());
        let Some(interval) = rule.interval(link).filter(|_| rule.is_lost_without(link)) else {
            return self.end(link, |counts| counts.covered += 1);
        };
        if !self.gaps.on_lost(series, time, interval) {
            self.close_round(series, (time, GapKind::Missed), interval, now);
        }
        self.table[series].on_lost(time);
        self.end(link, |counts| counts.late += 1);
    }

    /// Records the gap before a value, or the part of a gap that the value fills.
    pub(super) fn close_round(
        &mut self,
        series: SeriesIndex,
        (time, kind): (i64, GapKind),
        interval: Interval,
        now: Millis,
    ) {
        match self.table[series].stored().value_time {
            Some(newest) if time > newest => {
                self.gaps.on_stored(series, ([newest, time], kind), interval, now)
            }
            Some(_) => self.gaps.fill(series, time, interval, now),
            None => {}
        }
    }

    /// Settles a sample that is skipped in favour of a better scrape. Its series may need a stale
    /// marker at `ends`.
    pub(super) fn on_passed(&mut self, link: Link, ends: Option<i64>) {
        if let Some(time) = ends {
            let sample = HeldSample { time, kind: Kind::StaleMarker, ..self.held[link] };
            let (request, source) = (self.held[link.request].id, self.held[link.request].source);
            self.orphans.push(Orphan { request, place: link.place, source, sample });
        }
        self.end(link, |counts| counts.covered += 1);
    }

    /// Discards a sample that the endpoints answered with 401 or 403. Its round stays open.
    pub(super) fn on_denied(&mut self, link: Link) {
        let source = &mut self.sources[self.held[link.request].source];
        source.denied_until = source.denied_until.max(Some(self.held[link].time.min(self.present)));
        self.end(link, |counts| counts.denied += 1);
    }
}
