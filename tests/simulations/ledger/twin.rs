//! The twin of a replica: the same scrapes, written directly to a storage of its own under the same faults.

use crate::dice::Dice;
use crate::ledger::plan::{Fault, Plan};
use crate::ledger::record::Record;
use crate::ledger::replica::Replica;
use crate::ledger::storage::Reply;

/// Sends one request of each shard that has one.
pub fn write_directly(
    replica: &mut Replica,
    plan: &Plan,
    record: &mut Record,
    dice: &mut Dice,
    now: u64,
) {
    while let Some(tried) = replica.direct.poll_request(now) {
        if plan.has(Fault::Cut(tried.replica), now) {
            replica.direct.on_status(tried, 503, now);
            continue;
        }
        let (points, [there, back]) =
            (replica.direct.points(tried), Reply::delays(tried.luck, dice));
        let reply = Reply::to(tried.replica, points, plan, now + there, dice);
        for point in points.iter().filter(|it| !plan.filtered.contains(&it.series)) {
            if reply.stores(point, plan) {
                record.on_twin_stored(tried.replica, point, now + there);
            } else if !replica.direct.retries(reply.status()) {
                record.on_twin_dropped(tried.replica, point, now + there);
            }
        }
        replica.direct.on_status(tried, reply.status(), reply.answered(now + there, back));
    }
}
