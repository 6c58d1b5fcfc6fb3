//! Ends the wait for a replayed request over which an endpoint hangs. All sources of its group wait too.
//!
//! A shorter timeout would not do: an endpoint that is slow, or stands still, would store the request twice. So the
//! wait ends only if the endpoint answers something else at once.

use std::future::{Future, pending, poll_fn};
use std::pin::pin;

use crate::base::time::Millis;
use crate::proxy::core::Core;
use crate::runtime::clock::{DeadlineSlot, WaitKind};

/// Time without an answer after which the endpoint is asked, again and again.
const ASKED_EVERY: Millis = Millis(5_000);
/// An endpoint that has just come to life answers the request within this time.
const GRACE: Millis = Millis(1_000);

/// Runs `sending`, whose deadlines are in `slot`. It times out early once `takes_others` is true.
pub async fn watched<T>(
    core: &Core,
    slot: &DeadlineSlot,
    sending: impl Future<Output = T>,
    takes_others: impl AsyncFn(&DeadlineSlot) -> bool,
) -> T {
    let own = core.deadlines.slot();
    let pause = async |time| {
        let _ = own.within(core.now().after(time), WaitKind::Busy, pending::<()>()).await;
    };
    let watch = async {
        loop {
            pause(ASKED_EVERY).await;
            if !core.stuck.is_only_slow(core.now()) && takes_others(&own).await {
                pause(GRACE).await;
                slot.arm(core.now(), WaitKind::Busy);
            }
        }
    };
    let (mut sending, mut watch) = (pin!(sending), pin!(watch));
    poll_fn(|context| {
        let sent = sending.as_mut().poll(context);
        if sent.is_ready() { sent } else { watch.as_mut().poll(context) }
    })
    .await
}
