//! What one look at the node has found wrong with one thing.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::base::text::{compare_names, shell_word};
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::kind::{Kind, Severity};

pub const DEFAULT_GROUP: &str = "the default group";

/// Tenant and name of a group.
pub type GroupLabels = (String, String);

/// Identifies an incident from one look to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    pub kind: Kind,
    pub group: Option<GroupLabels>,
    /// The replica, storage or node. Empty if the incident is about none.
    pub name: String,
    /// Tells apart several incidents of one kind and thing.
    pub aspect: String,
    /// The class of its cause, if the kind has several. Another cause is another incident.
    pub cause: &'static str,
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> Ordering {
        let compare =
            |one: &String, other: &String| compare_names(one.as_bytes(), other.as_bytes());
        let by_group = || match (&self.group, &other.group) {
            (Some(one), Some(other)) => {
                compare(&one.0, &other.0).then_with(|| compare(&one.1, &other.1))
            }
            (one, other) => one.is_some().cmp(&other.is_some()),
        };
        (self.kind.cmp(&other.kind).then_with(by_group))
            .then_with(|| compare(&self.name, &other.name))
            .then_with(|| compare(&self.aspect, &other.aspect))
            .then_with(|| self.cause.cmp(other.cause))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    /// It is the case now, and only a note until it has lasted this long.
    State { grace: Millis },
    /// It seems to be the case, and is not mentioned until it has lasted this long.
    Suspicion { after: Millis },
    /// It last happened at this time.
    Event { at: UnixMillis },
}

impl Timing {
    /// The finding keeps an open incident open, and begins none.
    pub const ONLY_IF_OPEN: Timing = Timing::Suspicion { after: Millis::NEVER };
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub key: Key,
    pub severity: Severity,
    /// With `predicate`, the headline.
    pub subject: String,
    pub predicate: &'static str,
    /// What is the case, in full.
    pub text: String,
    pub remedy: String,
    /// A command line that `remedy` leads up to.
    pub command: Option<String>,
    /// The node that `command` names, with its last flags.
    pub reach: Option<Reach>,
    pub timing: Timing,
    /// When it began, if that is known better than by the first look.
    pub since: Option<UnixMillis>,
    /// When it was last seen to be the case, if nothing has shown since then whether it still is.
    pub unconfirmed_since: Option<UnixMillis>,
    /// The whole group, if only its leader can find this. The next leader continues the incident.
    pub led_group: Option<GroupLabels>,
    /// Names the problem that this finding shares with its cause or its effects.
    pub problem: Option<String>,
    /// A storage's outage can make healthy senders look like this.
    pub may_follow_from_outage: bool,
    /// It keeps none of the promoted source's data from the storage.
    pub is_of_standbys: bool,
    /// It announces a loss whose cause is over. Nothing is resolved when that is no longer news.
    pub is_in_hindsight: bool,
}

/// The way in which `ctl` reaches a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reach {
    /// The value of `--admin`.
    pub admin: String,
    /// The flags of the login, each behind a blank.
    pub login: String,
}

impl Reach {
    /// Returns the end of a command line.
    pub fn flags(&self) -> String {
        format!(" --admin {}{}", shell_word(&self.admin), self.login)
    }
}

impl Kind {
    /// Returns a present fault in this kind's usual words.
    pub fn found(self, text: impl Into<String>) -> Finding {
        let wording = self.wording();
        Finding {
            key: Key {
                kind: self,
                group: None,
                name: String::new(),
                aspect: String::new(),
                cause: "",
            },
            severity: Severity::Wrong,
            subject: wording.subject.into(),
            predicate: wording.predicate,
            text: text.into(),
            remedy: wording.remedy.into(),
            command: None,
            timing: Timing::State { grace: Millis(0) },
            since: None,
            unconfirmed_since: None,
            led_group: None,
            reach: None,
            problem: None,
            may_follow_from_outage: false,
            is_of_standbys: false,
            is_in_hindsight: false,
        }
    }
}

impl Finding {
    /// Names the thing, as in `of("replica", "b")`.
    pub fn of(mut self, noun: &str, name: &str) -> Finding {
        (self.subject, self.key.name) = (format!("{noun} '{}'", name.escape_debug()), name.into());
        self
    }

    pub fn in_group(mut self, group: Option<GroupLabels>) -> Finding {
        self.key.group = group;
        self
    }

    pub fn aspect(mut self, aspect: impl ToString) -> Finding {
        self.key.aspect = aspect.to_string();
        self
    }

    pub fn remedy(self, remedy: impl Into<String>) -> Finding {
        Finding { remedy: remedy.into(), ..self }
    }

    pub fn command(self, command: impl Into<String>) -> Finding {
        Finding { command: Some(command.into()), ..self }
    }

    pub fn part_of(self, problem: impl Into<String>) -> Finding {
        Finding { problem: Some(problem.into()), ..self }
    }

    /// Marks a finding that must not begin while a storage is down.
    pub fn unless_outage(self) -> Finding {
        Finding { may_follow_from_outage: true, ..self }
    }

    pub fn happened(self, at: UnixMillis) -> Finding {
        Finding { timing: Timing::Event { at }, ..self }
    }

    pub fn fault_after(self, grace: Millis) -> Finding {
        Finding { timing: Timing::State { grace }, ..self }
    }

    /// Returns the headline without the group, for that group's row.
    pub fn label(&self) -> String {
        format!("{} {}", self.subject, self.present_predicate())
    }

    pub fn title(&self) -> String {
        format!("{}{} {}", self.subject, self.place(), self.present_predicate())
    }

    /// Returns the predicate without its verb.
    pub fn state(&self) -> &'static str {
        self.predicate.split_once(' ').unwrap_or_default().1
    }

    fn present_predicate(&self) -> String {
        match self.unconfirmed_since {
            Some(_) => format!("may still be {}", self.state()),
            None => self.predicate.into(),
        }
    }

    pub fn past_title(&self) -> String {
        format!("{}{} {}", self.subject, self.place(), self.past_predicate())
    }

    pub fn past_predicate(&self) -> String {
        let verb = if self.predicate.starts_with("are ") { "were" } else { "was" };
        format!("{verb} {}", self.state())
    }

    /// Returns what is the case and what to do, in one line.
    pub fn line(&self) -> String {
        line(&self.text, &self.remedy, self.command.as_deref())
    }

    fn place(&self) -> String {
        let named = self.key.group.as_ref().filter(|it| **it != GroupLabels::default());
        named.map(|it| format!(" in {}", describe_group(&it.0, &it.1))).unwrap_or_default()
    }
}

/// Joins the parts of an incident.
pub fn line(text: &str, remedy: &str, command: Option<&str>) -> String {
    let stop = if text.ends_with(['.', '?']) { "" } else { "." };
    match (remedy, command) {
        ("", _) => text.into(),
        (_, None) => format!("{text}{stop} {remedy}"),
        (_, Some(command)) => format!("{text}{stop} {remedy} {command}"),
    }
}

/// Names a group within a sentence.
pub fn describe_group(tenant: &str, group: &str) -> String {
    let (quoted_tenant, quoted_group) = (tenant.escape_debug(), group.escape_debug());
    match (tenant, group) {
        ("", "") => DEFAULT_GROUP.into(),
        (_, "") => format!("tenant '{quoted_tenant}'"),
        ("", _) => format!("group '{quoted_group}'"),
        _ => format!("group '{quoted_group}' of tenant '{quoted_tenant}'"),
    }
}
