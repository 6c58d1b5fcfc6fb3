//! Says what an entry of the list of losses has cost, and what ends that.

use crate::base::text::counted;
use crate::diagnosis::snapshot::{ListedLoss, Snapshot};
use crate::diagnosis::storage;
use crate::diagnosis::words::OF_FIRST_SHARD;
use crate::incidents::finding::{Finding, Timing, describe_group};
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::loss::{Loss, LossCause, QUEUE_FULL_MESSAGE};
use crate::wire::http::meaning::{Meaning, WriteAnswer};

/// Reports a loss of this node that has grown lately, or goes on. A silence is reported by its group.
pub(super) fn finding(listed: &ListedLoss, snapshot: &Snapshot) -> Option<Finding> {
    let (loss, time) = (&listed.loss, snapshot.time);
    let goes_on = snapshot.is_still_losing(loss);
    let has_grown = loss.node.is_none() && loss.is_ongoing(time.unix_now);
    let noted = loss.noted.filter(|_| has_grown || goes_on)?;
    let verb = if loss.samples.saturating_add(loss.requests) == 1 { "was" } else { "were" };
    let place = loss.group.as_ref().map(|it| describe_group(&it.0, &it.1));
    let group = place.as_ref().map(|it| format!(" of {it}")).unwrap_or_default();
    let found = |text: String| {
        let mut found = Kind::SamplesLost.found(text).in_group(loss.group.clone());
        found.key.name = loss.endpoint.clone().unwrap_or_default();
        let (is_in_hindsight, cause) = (loss.is_in_hindsight(), loss.cause.name());
        let (severity, predicate) = match is_in_hindsight {
            true => (Severity::Note, "are added to the list of losses"),
            false => (Severity::Missing, found.predicate),
        };
        Finding {
            severity,
            predicate,
            problem: problem(loss),
            is_in_hindsight,
            timing: if goes_on { found.timing } else { Timing::Event { at: noted } },
            // A skip and a full queue both drop samples, and are two incidents.
            ..found.aspect(format!("{cause} {}", severity.name()))
        }
    };
    let answer = WriteAnswer::of_message(&loss.message);
    let remedy_or = |usual| answer.map_or(usual, |it| it.meaning).remedy();
    let (fate, remedy) = match loss.cause {
        LossCause::Silence => return None,
        LossCause::Undelivered => {
            let [from, to] = [loss.from, loss.to].map(|it| time.local(it));
            let shard = place.filter(|_| listed.is_of_first_shard);
            let whose = shard.map_or(group, |it| format!("{OF_FIRST_SHARD} in {it}"));
            let found = found(format!("no replica{whose} sent data for {from} to {to}"));
            let remedy = match is_repairable(listed) {
                true => {
                    "If a replica has that time in its own database, run the repair command that the status shows for this loss."
                }
                false => {
                    "These senders are agents without a database, so that time can't be recovered."
                }
            };
            return Some(found.remedy(remedy));
        }
        LossCause::Rejected => ("rejected", remedy_or(Meaning::Rejected)),
        LossCause::Denied => ("denied", remedy_or(Meaning::Denied)),
        LossCause::Throttled => {
            ("dropped at a limit of the storage", remedy_or(Meaning::RateLimit))
        }
        LossCause::TurnedAway => {
            ("turned away", "Correct that sender's remote_write settings, or Highlander's.")
        }
        LossCause::Invalid => ("dropped as invalid", "Fix or drop these series in Prometheus."),
        LossCause::Late => (
            "too late to be stored",
            "Find out why the standby was behind. Give the storage an out-of-order window, or raise --hold-window.",
        ),
        LossCause::Refused => {
            ("given up", "Drop these series at the standby, or let the storage accept them.")
        }
        LossCause::Dropped if loss.message == QUEUE_FULL_MESSAGE => {
            ("dropped", "Get the storage to take data again, or raise the queue's max_size.")
        }
        LossCause::Dropped => {
            ("dropped", "Unless an operator dropped them on purpose, fix what this message names.")
        }
    };
    let count = match (loss.samples, loss.requests) {
        (0, 0) => "an unknown number of samples".to_owned(),
        (samples, 0) => counted(samples, "sample"),
        (0, requests) => counted(requests, "request"),
        (samples, requests) => {
            format!("{} and {}", counted(samples, "sample"), counted(requests, "more request"))
        }
    };
    let repair = if is_repairable(listed) {
        " Then run the repair command that the status shows for this loss."
    } else {
        ""
    };
    Some(
        found(format!("{count}{group} {verb} {fate}: {}", words(loss)))
            .remedy(format!("{remedy}{repair}")),
    )
}

/// Returns false for samples that no storage takes or no sender keeps, and while the sources may still
/// deliver them.
pub fn is_repairable(ListedLoss { loss, is_of_agents, .. }: &ListedLoss) -> bool {
    loss.noted.is_some()
        && loss.cause != LossCause::Invalid
        && !is_of_agents
        && loss.dismissal.is_none()
        && (loss.cause != LossCause::Silence || loss.from < loss.to)
}

/// Returns the problem behind a loss, if that has a finding of its own.
pub fn problem(loss: &Loss) -> Option<String> {
    use LossCause::{Denied, Refused, Rejected, Throttled};
    if loss.message == QUEUE_FULL_MESSAGE {
        return loss.endpoint.as_deref().map(storage::queue_problem);
    }
    matches!(loss.cause, Rejected | Denied | Throttled | Refused).then(|| match &loss.endpoint {
        Some(name) => storage::problem(name, &loss.message),
        None => storage::STORAGE.into(),
    })
}

/// Returns the latest error of a loss as a sentence.
pub fn words(loss: &Loss) -> String {
    // An earlier release has left a colon behind a response without a body.
    let message = loss.message.trim_end_matches([':', ' ']);
    match &loss.endpoint {
        Some(name) => format!("storage '{name}' {message}"),
        None => message.into(),
    }
}
