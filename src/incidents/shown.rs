//! An incident in finished words, as the status lists it and as other nodes get it.
//!
//! The reader may be of any release. So a missing field has its default, and an unknown one is ignored.

use serde::{Deserialize, Serialize};

use crate::base::limits::FAULTS_SHOWN_MAX;
use crate::base::text::plain;
use crate::base::time::UnixMillis;
use crate::incidents::finding::{Reach, Timing, line};
use crate::incidents::kind::{AnyKind, Kind, Severity};
use crate::incidents::tracker::{Incident, QUIET};

/// The state of a thing of which nothing shows how it is now.
pub const UNKNOWN: &str = "unknown";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShownIncident {
    pub kind: AnyKind,
    pub severity: Severity,
    pub tenant: Option<String>,
    pub group: Option<String>,
    pub name: String,
    pub title: String,
    /// The title without the group.
    pub label: String,
    /// The state of the thing that it names, such as `down`.
    pub state: String,
    pub text: String,
    pub remedy: String,
    pub command: Option<String>,
    /// The last flags of `command`.
    pub ctl: Option<Reach>,
    /// Incidents with the same problem have one cause.
    pub problem: Option<String>,
    /// Only this node's metrics need it.
    #[serde(skip)]
    pub is_of_standbys: bool,
    pub start: i64,
    pub end: Option<i64>,
    pub times: u32,
    /// When it began for the last of several times.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recurred: Option<i64>,
    /// It is not the case now, and stays open because it keeps coming back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    pub node: Option<String>,
}

impl ShownIncident {
    /// `local_time` formats the times within its text.
    pub fn of(
        incident: &Incident,
        now: UnixMillis,
        local_time: fn(UnixMillis) -> String,
    ) -> ShownIncident {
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
        let often = if paused { " again and again" } else { "" };
        let (title, label) = match end {
            Some(_) => (finding.past_title(), finding.label()),
            None if paused => (
                finding.past_title() + often,
                format!("{} {}{often}", finding.subject, finding.past_predicate()),
            ),
            None => (finding.title(), finding.label()),
        };
        let state = match finding.unconfirmed_since {
            Some(_) => UNKNOWN.into(),
            None => format!("{}{often}", finding.state()),
        };
        ShownIncident {
            kind: AnyKind::Known(finding.key.kind),
            severity: finding.severity,
            tenant,
            group,
            name: finding.key.name.clone(),
            title: shown(&title),
            label: shown(&label),
            state,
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

    pub fn is_fault(&self) -> bool {
        self.severity > Severity::Note
    }

    /// Returns whether it is of this kind, and the case right now.
    pub fn is_present(&self, kind: Kind) -> bool {
        self.kind == kind && !self.paused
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
pub fn shown(all: &[ShownIncident]) -> Vec<ShownIncident> {
    let mut shown = Vec::new();
    for alike in
        all.chunk_by(|one, next| (&one.kind, &one.severity) == (&next.kind, &next.severity))
    {
        let (first, others) = alike.split_at(alike.len().min(FAULTS_SHOWN_MAX));
        shown.extend_from_slice(first);
        shown.extend(others.first().map(|it| {
            let text = format!("and {} more of this kind", others.len());
            let (kind, severity, start) = (it.kind.clone(), it.severity, it.start);
            ShownIncident {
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
pub fn fault_lines(all: &[ShownIncident]) -> Vec<String> {
    shown(all).iter().filter(|it| it.is_fault()).map(ShownIncident::line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incidents::tracker::Tracker;

    fn first_open(tracker: &Tracker, now: UnixMillis) -> ShownIncident {
        ShownIncident::of(tracker.open()[0], now, |at| at.0.to_string())
    }

    #[test]
    fn a_replica_that_restarts_again_and_again_is_called_down_only_while_it_is() {
        let (mut tracker, mut said) = (Tracker::default(), Vec::new());
        for second in 0..=310 {
            let down = Kind::LostStandby.found("b is silent").of("replica", "b");
            let now = UnixMillis(1000 * second);
            tracker.observe(Vec::from_iter((second % 100 < 20).then_some(down)), now);
            if [210, 225, 310].contains(&second) {
                let it = first_open(&tracker, now);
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
            titles.extend([65, 90].contains(&second).then(|| first_open(&tracker, now).title));
        }
        assert_eq!(titles, ["samples are being lost", "samples were being lost again and again"]);
    }

    #[test]
    fn a_fault_of_a_thousand_groups_is_reported_in_a_few_lines() {
        let fault =
            |kind, text| ShownIncident { kind: AnyKind::Known(kind), text, ..Default::default() };
        let clocks = (0..1000).map(|group| fault(Kind::ClockOff, format!("clock {group}")));
        let lines = fault_lines(&Vec::from_iter(
            [fault(Kind::NoLeader, "x".into())].into_iter().chain(clocks),
        ));
        assert_eq!((lines.len(), &*lines[0], &*lines[1]), (FAULTS_SHOWN_MAX + 2, "x", "clock 0"));
        assert_eq!(
            lines.last(),
            Some(&format!("and {} more of this kind", 1000 - FAULTS_SHOWN_MAX))
        );
    }
}
