//! Keeps this node's incidents up to date, logs their starts and ends, and renders them.
//!
//! Each request for the status looks anew. A thread does so too, so that the log needs no reader.

use std::io;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam::channel::{RecvTimeoutError, Sender, bounded};

use crate::admin::state::{AdminState, without_default_group};
use crate::admin::{document, snapshot};
use crate::base::limits::FAULTS_SHOWN_MAX;
use crate::base::text::plain;
use crate::base::time::UnixMillis;
use crate::diagnosis::{all, node};
use crate::election::source::GroupName;
use crate::incidents::finding::{Finding, Reach, Timing, line};
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::tracker::{Incident, QUIET, Tracker};
use crate::runtime::log::{Level, local_time};

/// The log gives times in seconds.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The status lists so many incidents that have ended: those of a bad night.
const ENDED_SHOWN_MAX: usize = 50;

pub struct IncidentThread {
    /// Dropping it stops the thread.
    stop: Sender<()>,
    thread: JoinHandle<()>,
}

impl IncidentThread {
    pub fn start(state: Arc<AdminState>) -> io::Result<IncidentThread> {
        let (stop, stopped) = bounded(0);
        let thread = thread::Builder::new().name("incidents".into()).spawn(move || {
            while stopped.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                drop(state.look());
            }
            drop(state.look());
        })?;
        Ok(IncidentThread { stop, thread })
    }

    /// Takes a last look, and stops the thread.
    pub fn stop(self) {
        drop(self.stop);
        // The thread does not panic.
        let _ = self.thread.join();
    }
}

impl AdminState {
    /// Lists the faults of the process itself. Empty if it is healthy.
    pub fn unhealthy_reasons(&self) -> Vec<Finding> {
        node::unhealthy_reasons(&snapshot::process(self))
    }

    pub fn unready_reasons(&self) -> Vec<Finding> {
        all::unready_reasons(&snapshot::of(self))
    }

    /// Looks at the node, logs what is new, and returns the open incidents, the most severe first.
    pub fn open_incidents(&self) -> Vec<document::Incident> {
        let (tracker, now) = self.look();
        tracker.open().iter().map(|it| json(it, now)).collect()
    }

    /// Looks at the node, and logs what is new. Returns the tracker, and the time of the look.
    fn look(&self) -> (MutexGuard<'_, Tracker>, UnixMillis) {
        // Locked before the look, so that an older look can't follow a newer one. A panic ends the
        // process, so nobody finds the lock poisoned.
        let mut tracker = self.incidents.lock().unwrap_or_else(PoisonError::into_inner);
        let snapshot = snapshot::of(self);
        tracker.hand_over(|group| {
            let name = GroupName::of_labels(group);
            snapshot.seats.iter().any(|it| it.name == name && !it.is_led())
        });
        let mut findings = all::findings(&snapshot);
        if self.has_only_default_group() {
            findings.iter_mut().for_each(|it| it.text = without_default_group(&it.text));
        }
        let now = self.clock.unix_now();
        for news in tracker.observe(findings, now) {
            let level = match news.severity {
                Severity::Well | Severity::Note => Level::Info,
                Severity::Wrong => Level::Warn,
                Severity::Missing => Level::Error,
            };
            self.log.write(level, &news.line);
        }
        (tracker, now)
    }

    /// Returns the incidents that have ended, the latest first.
    pub fn ended_incidents(&self) -> Vec<document::Incident> {
        let tracker = self.incidents.lock().unwrap_or_else(PoisonError::into_inner);
        tracker.ended().take(ENDED_SHOWN_MAX).map(|it| json(it, self.clock.unix_now())).collect()
    }

    /// Lets the incidents of acknowledged losses end at once.
    pub fn dismiss_losses(&self) {
        let mut tracker = self.incidents.lock().unwrap_or_else(PoisonError::into_inner);
        tracker.dismiss(|it| it.kind == Kind::SamplesLost);
    }

    pub fn has_only_default_group(&self) -> bool {
        self.groups.all().keys().all(|name| *name == GroupName::default())
    }
}

fn json(incident: &Incident, now: UnixMillis) -> document::Incident {
    let Incident { finding, start, end, last, times, .. } = incident;
    let ((tenant, group), shown) =
        (finding.key.group.clone().unzip(), |it: &str| plain(it).into_owned());
    let is_event = matches!(finding.timing, Timing::Event { .. });
    let paused =
        end.is_none() && if is_event { now >= last.after(QUIET) } else { incident.is_pausing };
    let text = match (paused, is_event) {
        (false, _) => finding.text.clone(),
        (true, true) => {
            format!("{} (this keeps recurring, last at {})", finding.text, local_time(*last))
        }
        (true, false) => {
            format!(
                "this keeps recurring, and was last true at {}: {}",
                local_time(*last),
                finding.text
            )
        }
    };
    let (title, label) = match end {
        Some(_) => (finding.past_title(), finding.label()),
        None if paused => {
            let (subject, past) = (&finding.subject, finding.past_predicate());
            let often = |it: String| it + " again and again";
            (often(finding.past_title()), often(format!("{subject} {past}")))
        }
        None => (finding.title(), finding.label()),
    };
    document::Incident {
        kind: finding.key.kind.name().into(),
        severity: finding.severity.name().into(),
        tenant,
        group,
        name: finding.key.name.clone(),
        title: shown(&title),
        label: shown(&label),
        text: shown(&text),
        remedy: shown(&finding.remedy),
        command: finding.command.as_deref().map(shown),
        ctl: finding.reach.clone(),
        problem: finding.problem.as_deref().map(shown),
        is_of_standbys: finding.is_of_standbys,
        start: start.0,
        end: end.map(|it| it.0),
        times: *times,
        recurred: incident.recurred_at().map(|it| it.0),
        paused,
        node: None,
    }
}

impl document::Incident {
    /// A severity of a later release counts as a fault.
    pub fn severity(&self) -> Severity {
        Severity::named(&self.severity).unwrap_or(Severity::Wrong)
    }

    pub fn is_fault(&self) -> bool {
        self.severity() > Severity::Note
    }

    /// Returns whether it is of this kind, and the case right now.
    pub fn is_present(&self, kind: Kind) -> bool {
        self.kind == kind.name() && !self.paused
    }

    /// Lets the offered command reach its node in another way.
    pub fn redirect(&mut self, reach: Reach) {
        let Some(command) = &mut self.command else { return };
        let flags = self.ctl.as_ref().map(Reach::flags).unwrap_or_default();
        *command = command.strip_suffix(&flags).unwrap_or(command).to_owned() + &reach.flags();
        self.ctl = Some(reach);
    }

    /// Returns where and what is the case, and what to do, in one line.
    pub fn line(&self) -> String {
        let node = self.node.as_ref().map(|it| format!("on node {it}: ")).unwrap_or_default();
        node + &line(&self.text, &self.remedy, self.command.as_deref())
    }
}

/// Shortens a list for display: the first few of each kind and severity, and a count of the rest.
pub fn shown(all: &[document::Incident]) -> Vec<document::Incident> {
    let mut shown = Vec::new();
    for alike in
        all.chunk_by(|one, next| (&one.kind, &one.severity) == (&next.kind, &next.severity))
    {
        let (first, others) = alike.split_at(alike.len().min(FAULTS_SHOWN_MAX));
        shown.extend_from_slice(first);
        shown.extend(others.first().map(|it| {
            let text = format!("and {} more of this kind", others.len());
            let (kind, severity, start) = (it.kind.clone(), it.severity.clone(), it.start);
            document::Incident {
                kind,
                severity,
                start,
                problem: it
                    .problem
                    .clone()
                    .filter(|_| others.iter().all(|other| other.problem == it.problem)),
                title: text.clone(),
                text,
                ..Default::default()
            }
        }));
    }
    shown
}

/// Returns the faults among the incidents as lines, with only the first few of each kind.
pub fn fault_lines(all: &[document::Incident]) -> Vec<String> {
    shown(all).iter().filter(|it| it.is_fault()).map(document::Incident::line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_restarts_again_and_again_is_called_down_only_while_it_is() {
        let (mut tracker, mut said) = (Tracker::default(), Vec::new());
        for second in 0..=310 {
            let down = Kind::LostStandby.found("b is silent").of("replica", "b");
            let now = UnixMillis(1000 * second);
            tracker.observe(Vec::from_iter((second % 100 < 20).then_some(down)), now);
            if [210, 225, 310].contains(&second) {
                let it = json(&tracker.open()[0], now);
                said.push((it.is_present(Kind::LostStandby), it.recurred, it.title));
            }
        }
        let expected = [
            (true, Some(200_000), "replica 'b' is down".to_owned()),
            (false, Some(200_000), "replica 'b' was down again and again".to_owned()),
            (true, Some(300_000), "replica 'b' is down".to_owned()),
        ];
        assert_eq!(said, expected);
    }

    #[test]
    fn a_loss_that_recurs_is_in_the_past_tense_between_its_times() {
        let (mut tracker, mut titles) = (Tracker::default(), Vec::new());
        for second in 0..100 {
            let (now, last) = (UnixMillis(1000 * second), UnixMillis(60_000 * (second / 60)));
            tracker.observe(vec![Kind::SamplesLost.found("dropped").happened(last)], now);
            titles.extend([65, 90].contains(&second).then(|| json(&tracker.open()[0], now).title));
        }
        assert_eq!(titles, ["samples are being lost", "samples were being lost again and again"]);
    }

    #[test]
    fn a_fault_of_a_thousand_groups_is_reported_in_a_few_lines() {
        let fault =
            |kind: &str, text| document::Incident { kind: kind.into(), text, ..Default::default() };
        let clocks = (0..1000).map(|group| fault("clock_off", format!("clock {group}")));
        let lines = fault_lines(&Vec::from_iter(
            [fault("no_leader", "x".into())].into_iter().chain(clocks),
        ));
        assert_eq!((lines.len(), &*lines[0], &*lines[1]), (FAULTS_SHOWN_MAX + 2, "x", "clock 0"));
        assert_eq!(
            lines.last(),
            Some(&format!("and {} more of this kind", 1000 - FAULTS_SHOWN_MAX))
        );
    }
}
