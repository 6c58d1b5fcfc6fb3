//! The relabelling of a world: each rule as the judge applies it, and as a configuration has it.

use std::ops::Range;

use highlander::relabel::pattern::Pattern;
use highlander::relabel::rule::{Action, Rule};
use highlander::verify::series::Labels;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    DropMetric,
    DropPath,
    /// Gives two series of some targets one name.
    DropId,
    Rename,
    /// Changes all series of one job, `up` too.
    AddTeam,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Sender,
    Endpoint,
    /// At the endpoint, and the user gives no `--config`.
    Hidden,
}

#[derive(Clone, Debug)]
pub struct Relabelling {
    pub effect: Effect,
    pub place: Place,
    pub in_force: Range<i64>,
}

impl Effect {
    pub const ALL: [Effect; 5] =
        [Effect::DropMetric, Effect::DropPath, Effect::DropId, Effect::Rename, Effect::AddTeam];

    pub fn apply(self, labels: Labels) -> Option<Labels> {
        match self {
            Effect::DropMetric => (labels.metric() != "threads_count").then_some(labels),
            Effect::DropPath => (labels.value("path") != "/1").then_some(labels),
            Effect::DropId => Some(labels.with("id", "")),
            Effect::Rename if labels.metric() == "work_total" => {
                Some(labels.with("__name__", "app_work_total"))
            }
            Effect::AddTeam if labels.value("job") == "job0" => Some(labels.with("team", "red")),
            Effect::Rename | Effect::AddTeam => Some(labels),
        }
    }

    pub fn rule(self) -> Rule {
        let (action, source, regex, target, replacement) = match self {
            Effect::DropMetric => (Action::Drop, "__name__", "threads_count", "", ""),
            Effect::DropPath => (Action::Drop, "path", "/1", "", ""),
            Effect::DropId => (Action::LabelDrop, "", "id", "", ""),
            Effect::Rename => (Action::Replace, "__name__", "(work_total)", "__name__", "app_$1"),
            Effect::AddTeam => (Action::Replace, "job", "job0", "team", "red"),
        };
        Rule {
            action,
            source_labels: vec![source.into()],
            separator: ";".into(),
            regex: Pattern::new(regex).expect("it is good"),
            modulus: 0,
            target_label: target.into(),
            replacement: replacement.into(),
        }
    }
}
