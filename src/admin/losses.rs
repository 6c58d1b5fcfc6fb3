//! Renders the list of losses as text and JSON.

use std::collections::BTreeMap;

use crate::admin::document;
use crate::admin::state::describe_group;
use crate::base::text::counted;
use crate::base::time::UnixMillis;
use crate::election::source::GroupName;
use crate::upstream::loss_list::{GroupLabels, Loss, LossCause};

pub fn by_group(losses: &[Loss]) -> BTreeMap<&GroupLabels, Vec<&Loss>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (group, loss) in losses.iter().filter_map(|it| Some((it.group.as_ref()?, it))) {
        all.entry(group).or_default().push(loss);
    }
    all
}

/// Summarizes an ongoing loss. The endpoint's error message and a silence are reported as separate
/// faults.
pub fn fault(loss: &Loss, now: UnixMillis) -> Option<String> {
    let verb = if loss.samples.saturating_add(loss.requests) == 1 { "was" } else { "were" };
    let fate = match loss.cause {
        _ if !loss.is_ongoing(now) => return None,
        LossCause::Silence => return None,
        LossCause::Undelivered => format!("{verb} delivered by no replica"),
        LossCause::Late => "came too late to be stored".to_owned(),
        LossCause::TurnedAway => format!("{verb} turned away: {}", loss.message),
        LossCause::Refused => {
            format!("{verb} given up: an endpoint kept refusing a standby's samples")
        }
        cause => format!("{verb} {}", cause.name()),
    };
    let count = match (loss.samples, loss.requests) {
        (0, 0) => "an unknown number of samples".to_owned(),
        (samples, 0) => counted(samples, "sample"),
        (0, requests) => counted(requests, "request"),
        (samples, requests) => {
            format!("{} and {}", counted(samples, "sample"), counted(requests, "more request"))
        }
    };
    let group =
        loss.group.as_ref().map(|it| format!(" of {}", describe_group(&GroupName::of_labels(it))));
    let endpoint = loss.endpoint.as_ref().map(|name| format!(" for endpoint '{name}'"));
    Some(format!("{count}{}{} {fate}", group.unwrap_or_default(), endpoint.unwrap_or_default()))
}

/// Returns `None` for samples that no storage takes, and while the sources may still deliver them.
fn repair_command(loss: &Loss) -> Option<String> {
    // A loss may have the times of its requests, which come after their scrapes.
    const MARGIN_S: i64 = 120;
    let [from, to] = [loss.from.0 / 1000 - MARGIN_S, loss.to.0 / 1000 + MARGIN_S];
    let is_plain =
        |name: &str| name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    let tenant = match loss.group.as_ref().map_or("", |it| &it.0) {
        "" => String::new(),
        name if is_plain(name) => format!(" --tenant {name}"),
        _ => " --tenant TENANT".into(),
    };
    (loss.noted.is_some() && loss.cause != LossCause::Invalid).then(|| {
        format!(
            "highlander repair --from {from} --to {to}{tenant} --match '{{__name__=~\".+\"}}' \
             --storage URL --remote URL --replica URL --replica URL"
        )
    })
}

/// Renders one entry of the list of losses for the status.
pub fn json(loss: &Loss, now: UnixMillis) -> document::Loss {
    let (tenant, group) = loss.group.clone().unzip();
    let message = match &loss.endpoint {
        Some(name) => format!("endpoint '{name}' {}", loss.message),
        None => loss.message.clone(),
    };
    document::Loss {
        tenant,
        group,
        cause: loss.cause.name().into(),
        endpoint: loss.endpoint.clone(),
        from: loss.from.0,
        to: loss.noted.map(|_| loss.to.0),
        present: loss.is_ongoing(now),
        samples: loss.samples,
        requests: loss.requests,
        words: message,
        repair: repair_command(loss),
        examples: loss.examples.clone(),
        node: loss.node.clone(),
        acknowledged: loss.acknowledged.map(|at| at.0),
    }
}
