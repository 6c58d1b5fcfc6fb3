//! Renders the list of losses as JSON.

use std::collections::BTreeMap;

use crate::admin::document;
use crate::base::time::UnixMillis;
use crate::diagnosis::losses::words;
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
    let is_its = |it: &ShownIncident| {
        it.kind == Kind::SamplesLost
            && it.is_fault()
            && it.tenant.as_ref().zip(it.group.as_ref())
                == loss.group.as_ref().map(|it| (&it.0, &it.1))
            && it.name == loss.endpoint.as_deref().unwrap_or_default()
            && loss.noted >= Some(UnixMillis(it.start).before(QUIET))
    };
    // A node of an earlier release names no group in such a fault.
    let is_fresh = loss.node.is_some() && loss.noted > Some(now.before(QUIET));
    let may_grow = loss.is_ongoing(now) && !loss.is_in_hindsight();
    loss.noted.is_none() || may_grow && (is_fresh || open.iter().any(is_its))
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
    use crate::incidents::loss::LossCause;

    #[test]
    fn a_time_without_data_that_another_node_has_just_listed_is_over() {
        let now = UnixMillis(100_000);
        let present = [LossCause::Rejected, LossCause::Undelivered].map(|cause| {
            let loss = Loss { node: Some("other".into()), ..Loss::new(cause, String::new(), now) };
            is_present(&loss, &[], now)
        });
        assert_eq!(present, [true, false]);
    }
}
