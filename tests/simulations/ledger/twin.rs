//! The twin of a replica: the same scrapes, written directly to a storage of its own under the same faults.

use crate::dice::Dice;
use crate::ledger::plan::{Fault, Plan};
use crate::ledger::record::Record;
use crate::ledger::replica::Replica;
use crate::ledger::storage::Reply;
use crate::ledger::world::STEP;

/// Sends one request of each shard that has one.
pub fn write_directly(
    replica: &mut Replica,
    plan: &Plan,
    record: &mut Record,
    dice: &mut Dice,
    now: u64,
) {
    let requests = Vec::from_iter(std::iter::from_fn(|| replica.direct.poll_request(now)));
    for (tried, points) in requests {
        if plan.has(Fault::Cut(tried.replica), now) {
            replica.direct.on_status(tried, 503, now);
            continue;
        }
        let reply = Reply::to(tried.replica, &points, plan, now, dice);
        let stored = points.iter().filter(|it| reply.stores(it, plan));
        stored.for_each(|point| record.on_twin_stored(tried.replica, point, now));
        if reply.status() == 429 && !plan.senders[tried.replica].retries_throttled {
            *record.twin_dropped.entry((tried.replica, tried.shard)).or_default() += STEP;
        }
        replica.direct.on_status(tried, reply.status(), now);
    }
}
