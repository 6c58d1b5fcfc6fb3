//! What a node tells the others about itself, as types. They are as tolerant as those of the [status](super::document).

use std::mem::take;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::admin::document::{Component, FilledTarget, Incident, Mark};
use crate::base::text::plain;
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::loss_list::GroupLabels;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub verdict: Mark,
    pub faults: Vec<ReportedFault>,
    /// The open incidents that are no faults. An earlier release would show them as such in `faults`.
    pub news: Vec<ReportedFault>,
    pub notes: Vec<Note>,
    pub targets: Vec<FilledTarget>,
    pub received: u64,
    pub stored: u64,
    pub covered: u64,
    pub filled_scrapes: u64,
    pub filled_targets: u64,
    pub waiting: bool,
    pub silent: bool,
    pub trial: bool,
    pub ending: bool,
    pub replicas: Vec<Component>,
    pub replicas_up: u64,
    pub replicas_down: u64,
    /// The start of the process.
    pub began: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedFault {
    pub kind: String,
    pub group: Option<GroupLabels>,
    pub text: String,
    /// The other fields of the incident. An earlier release has none.
    pub incident: Option<Incident>,
}

impl ReportedFault {
    /// Moves what an earlier release reads out of the incident, so that a datagram has it once.
    pub fn of(mut incident: Incident) -> ReportedFault {
        let group = incident.tenant.take().zip(incident.group.take());
        let (kind, text) = (take(&mut incident.kind), take(&mut incident.text));
        ReportedFault { kind, group, text, incident: Some(incident) }
    }

    /// `verdict` is that of the same report, which an earlier release has made from its faults.
    pub fn incident(&self, node: SocketAddr, verdict: &Mark) -> Incident {
        let known = self.incident.clone().unwrap_or_else(|| {
            let wording = Kind::named(&self.kind).map(Kind::wording);
            let title = wording
                .map_or(verdict.text.clone(), |it| format!("{} {}", it.subject, it.predicate));
            let stops_data = matches!(
                Kind::named(&self.kind),
                Some(Kind::SamplesLost | Kind::NothingPromoted | Kind::Endpoint)
            );
            let severity = match Kind::named(&self.kind) {
                Some(Kind::Ending | Kind::Unsettled) => Severity::Note,
                _ if stops_data && verdict.severity == Severity::Missing.name() => {
                    Severity::Missing
                }
                _ => Severity::Wrong,
            };
            Incident {
                label: title.clone(),
                title,
                severity: severity.name().into(),
                ..Incident::default()
            }
        });
        let (tenant, group) = self.group.clone().unzip();
        let (kind, text) = (self.kind.clone(), plain(&self.text).into_owned());
        Incident { kind, tenant, group, text, node: Some(node.to_string()), ..known }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    pub text: String,
}
