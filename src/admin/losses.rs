//! Renders the list of losses as JSON.

use std::collections::BTreeMap;

use crate::admin::document;
use crate::base::time::UnixMillis;
use crate::diagnosis::losses::{problem, words};
use crate::incidents::kind::Kind;
use crate::incidents::loss_list::{GroupLabels, Loss};
use crate::incidents::shown::ShownIncident;
use crate::incidents::tracker::QUIET;

pub fn by_group<'l>(losses: &[&'l Loss]) -> BTreeMap<&'l GroupLabels, Vec<&'l Loss>> {
    let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (group, loss) in losses.iter().filter_map(|it| Some((it.group.as_ref()?, *it))) {
        all.entry(group).or_default().push(loss);
    }
    all
}

/// Returns whether a loss is the one that an open incident, of any node, is about.
pub fn is_present(loss: &Loss, open: &[ShownIncident], now: UnixMillis) -> bool {
    let is_about_group = |it: &ShownIncident| {
        it.tenant.as_ref().zip(it.group.as_ref()) == loss.group.as_ref().map(|it| (&it.0, &it.1))
            && it.name == loss.endpoint.as_deref().unwrap_or_default()
            && loss.noted >= Some(UnixMillis(it.start).before(QUIET))
            && (loss.is_ongoing(now) || it.problem.is_some() && it.problem == problem(loss))
    };
    // Another node reports only the first few groups, and counts the others.
    let counts_it =
        |it: &ShownIncident| it.times == 0 && it.node == loss.node && loss.is_ongoing(now);
    let mut faults = open.iter().filter(|it| it.kind == Kind::SamplesLost && it.is_fault());
    let may_grow = loss.acknowledged.is_none() && !loss.is_in_hindsight();
    loss.noted.is_none() || may_grow && faults.any(|it| is_about_group(it) || counts_it(it))
}

/// Renders one entry of the list of losses for the status. `offer` has its repair command, and what that needs.
pub fn json(loss: &Loss, present: bool, offer: Option<(String, String)>) -> document::Loss {
    let (tenant, group) = loss.group.clone().unzip();
    let (repair, repair_needs) = offer.unzip();
    document::Loss {
        tenant,
        group,
        cause: loss.cause.name().into(),
        endpoint: loss.endpoint.clone(),
        from: loss.from.0,
        to: loss.noted.map(|_| loss.to.0),
        present,
        samples: loss.samples,
        requests: loss.requests,
        words: words(loss),
        repair,
        repair_needs,
        examples: loss.examples.clone(),
        node: loss.node.clone(),
        acknowledged: loss.acknowledged.map(|at| at.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incidents::kind::AnyKind;
    use crate::incidents::loss::LossCause;

    #[test]
    fn another_nodes_loss_is_present_while_that_node_counts_it_unless_it_is_a_time_without_data() {
        let now = UnixMillis(100_000);
        let (kind, node) = (AnyKind::Known(Kind::SamplesLost), Some("other".into()));
        let more = [ShownIncident { kind, node, ..ShownIncident::default() }];
        let present = [LossCause::Rejected, LossCause::Undelivered].map(|cause| {
            let (node, group) = (Some("other".into()), Some(GroupLabels::default()));
            let loss = Loss { node, group, ..Loss::new(cause, String::new(), now) };
            [is_present(&loss, &more, now), is_present(&loss, &[], now)]
        });
        assert_eq!(present, [[true, false], [false, false]]);
    }
}
