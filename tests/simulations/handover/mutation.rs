//! Deliberate bugs in the simulated proxy: each must be found by the checks.

use highlander::base::time::Millis;
use highlander::election::delivered_bounds::DeliveredBounds;
use highlander::election::group_view::HandoverPlan;
use highlander::handover::kept_requests::GatheredRequests;
use highlander::handover::procedure::{Handover, HandoverEffect};
use highlander::handover::sample_filter::BodyReader;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    None,
    /// The watermark is empty: everything held is sent.
    SkipFilter,
    /// Held requests are released although they are not covered.
    ReleaseEarly,
    /// Held requests are released while a hand-over is under way.
    ReleaseUnsteady,
    /// A standby gets a 204 and nothing is kept.
    AcknowledgeBeforeHolding,
    /// A hand-over does not wait for requests in flight.
    ForgetInFlight,
    /// Requests that the endpoint may have stored are not sent again.
    ForgetDoubtful,
    /// The new source's live requests pass while the held ones are still being sent on.
    DoNotPark,
    /// The old source is silenced at once after a weight change.
    SilenceOld,
    /// The old source goes on with all of its series.
    LetOldTalk,
    /// The hand-over ends as soon as it is open.
    SettleAtOnce,
    /// A heavier source is promoted without waiting.
    ClaimAtOnce,
    /// A source that an operator chose is promoted without waiting.
    ObeyAtOnce,
    /// A promoted source that may have a hole stays promoted.
    IgnoreSuspicion,
    /// Held requests are sent on in another order than they came.
    SendOutOfOrder,
    /// Held requests that were sent on are missing in the watermark.
    NoteNothing,
    /// Series that are not in the watermark count as never delivered.
    DropFloor,
    /// Delivered requests that had no room are missing in the watermark.
    ForgetFolded,
    /// Delivered requests of a lone source are dropped without a note of how far they reached.
    ForgetReach,
    /// A source whose clock was ahead covers what the next one sends, until that is as far.
    TrustClocks,
    /// The new source's own samples cover those of it that come late.
    DropOvertaken,
    /// A request with an invalid series is tried for ever.
    KeepInvalidSeries,
}

impl Mutation {
    pub const ALL: &[Mutation] = &[
        Mutation::SkipFilter,
        Mutation::ReleaseEarly,
        Mutation::ReleaseUnsteady,
        Mutation::AcknowledgeBeforeHolding,
        Mutation::ForgetInFlight,
        Mutation::ForgetDoubtful,
        Mutation::DoNotPark,
        Mutation::SilenceOld,
        Mutation::LetOldTalk,
        Mutation::SettleAtOnce,
        Mutation::ClaimAtOnce,
        Mutation::ObeyAtOnce,
        Mutation::IgnoreSuspicion,
        Mutation::SendOutOfOrder,
        Mutation::NoteNothing,
        Mutation::DropFloor,
        Mutation::ForgetFolded,
        Mutation::ForgetReach,
        Mutation::TrustClocks,
        Mutation::DropOvertaken,
        Mutation::KeepInvalidSeries,
    ];
}

/// A hand-over of the same plan, which knows the delivered requests and none of those that were
/// sent on.
pub fn without_replayed(
    plan: HandoverPlan,
    covered: DeliveredBounds,
    all_gathered: Vec<(usize, GatheredRequests)>,
    body_reader: &mut BodyReader,
    now: u64,
) -> Handover {
    let mut fresh = Handover::new(Millis(30_000));
    fresh.on_plan(plan, covered, all_gathered.len(), Millis(now));
    let mut all_gathered = all_gathered.into_iter();
    loop {
        match fresh.poll(body_reader, Millis(now)) {
            Some(HandoverEffect::Gather(..)) => {
                for (core, gathered) in all_gathered.by_ref() {
                    let delivered = gathered.delivered;
                    let gathered = GatheredRequests { delivered, ..GatheredRequests::default() };
                    fresh.on_gathered(plan.epoch, core, gathered, covered);
                }
            }
            Some(HandoverEffect::Open(..)) | None => return fresh,
            Some(_) => {}
        }
    }
}
