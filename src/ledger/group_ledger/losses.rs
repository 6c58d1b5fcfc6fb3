//! Ends the samples that are not sent, and counts the rounds that are lost by that.
//!
//! A lost round closes its part of the [gap](crate::ledger::state::gaps) as a stored one would. So it counts once, however
//! many replicas and retries bring it. The count may be off by a round at each end of a gap.

use super::{GroupLedger, Orphan};
use crate::base::time::Millis;
use crate::ledger::rule::LedgerRole;
use crate::ledger::state::held::HeldSample;
use crate::ledger::state::intervals::Interval;
use crate::ledger::state::link::{Link, SeriesIndex};
use crate::wire::remote_write::samples::Kind;

impl GroupLedger {
    /// Ends a sample that the rule does not need, or that the endpoints can't take any more.
    pub(super) fn on_covered(&mut self, link: Link, now: Millis) {
        let HeldSample { series, time, kind, .. } = self.held[link];
        let rule = self.rule(series, self.table[series].stored());
        let may_be_lost = self.role == LedgerRole::Leads && kind != Kind::StaleMarker;
        let Some(interval) = rule.interval(link).filter(|_| may_be_lost) else {
            return self.end(link, |counts| counts.covered += 1);
        };
        // The round of a stale marker is still open to a sample behind it.
        if rule.is_late(link)
            && rule.stored.newest.is_some_and(|it| time + interval.half() < it.time())
        {
            self.close_round(series, time, interval, now);
            self.table[series].on_lost(time);
            self.missed.late.add(time, (self.held[link.request].id, link.place));
            return self.end(link, |counts| counts.late += 1);
        }
        if let Some(first) = rule.first_stored_after(link, interval) {
            self.gaps.open_before(series, first, interval, now);
            if self.gaps.around(series, time, interval).is_some() {
                self.gaps.fill(series, time, interval, now);
                return self.end(link, |counts| counts.before_first += 1);
            }
        }
        self.end(link, |counts| counts.covered += 1);
    }

    /// Notes the gap before a value, or the part of a gap that it fills.
    pub(super) fn close_round(
        &mut self,
        series: SeriesIndex,
        time: i64,
        interval: Interval,
        now: Millis,
    ) {
        match self.table[series].stored().value_time {
            Some(newest) if time > newest => {
                self.gaps.on_stored(series, [newest, time], interval, now)
            }
            Some(_) => self.gaps.fill(series, time, interval, now),
            None => {}
        }
    }

    /// Ends a sample whose scrape has given way to a better one. Its series may need a stale marker at `ends`.
    pub(super) fn on_passed(&mut self, link: Link, ends: Option<i64>) {
        if let Some(time) = ends {
            let sample = HeldSample { time, kind: Kind::StaleMarker, ..self.held[link] };
            let (request, source) = (self.held[link.request].id, self.held[link.request].source);
            self.orphans.push(Orphan { request, place: link.place, source, sample });
        }
        self.end(link, |counts| counts.covered += 1);
    }

    pub(super) fn on_denied(&mut self, link: Link) {
        let source = &mut self.sources[self.held[link.request].source];
        source.denied_until = source.denied_until.max(Some(self.held[link].time.min(self.present)));
        self.end(link, |counts| counts.denied += 1);
    }
}
