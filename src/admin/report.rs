//! What a node tells the others about itself, as types. They are as tolerant as those of the [status](super::document).

use serde::{Deserialize, Serialize};

use crate::admin::document::{FilledTarget, Mark};
use crate::upstream::loss_list::GroupLabels;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub verdict: Mark,
    pub faults: Vec<ReportedFault>,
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
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedFault {
    pub kind: String,
    pub group: Option<GroupLabels>,
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    pub text: String,
}
