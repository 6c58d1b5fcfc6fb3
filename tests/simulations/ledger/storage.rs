//! The storage's reply to a request, under the faults of the moment.

use highlander::base::time::Millis;
use highlander::ledger::group_ledger::{Answer, LimitKind};

use crate::dice::Dice;
use crate::ledger::plan::{Fault, Plan};
use crate::ledger::replica::{Point, SERIES_OF_TARGET};

/// The time after which a request to a mute storage is given up.
const TIMEOUT: u64 = 10_000;

#[derive(Clone, Copy, Debug)]
pub struct Reply {
    pub answer: Answer,
    pub fault: Option<Fault>,
    /// The filter has left something of the request.
    pub is_sent: bool,
}

impl Reply {
    pub const NOTHING_SENT: Reply = Reply { answer: Answer::Stored, fault: None, is_sent: false };

    pub fn to(replica: usize, points: &[Point], plan: &Plan, now: u64, dice: &mut Dice) -> Reply {
        let points = Vec::from_iter(points.iter().filter(|it| !plan.filtered.contains(&it.series)));
        if points.is_empty() {
            return Reply::NOTHING_SENT;
        }
        let retry_after = dice.chance(30).then_some(Millis(plan.retry_after));
        let fault = plan.faults_at(now).find(|fault| match *fault {
            Fault::Denied(denied) => denied == replica,
            Fault::Throttling(percent) | Fault::ThrottlingPart(percent) => dice.chance(percent),
            Fault::SeriesLimit => points.iter().any(|it| is_over_limit(it, plan)),
            other => matches!(other, Fault::Failing | Fault::Mute | Fault::Rejecting),
        });
        let is_poisoned = points.iter().any(|it| it.is_poison);
        let fault = if is_poisoned { Some(Fault::Poisoned(replica, 0)) } else { fault };
        let answer = match fault {
            None => Answer::Stored,
            Some(Fault::Denied(_)) => Answer::Denied,
            Some(Fault::Throttling(_) | Fault::ThrottlingPart(_)) => {
                Answer::Throttled { retry_after, quota: LimitKind::Rate }
            }
            Some(Fault::SeriesLimit) => Answer::Throttled { retry_after, quota: LimitKind::Series },
            Some(Fault::Rejecting) => Answer::Rejected,
            Some(_) => Answer::Failed { retry_after: None },
        };
        Reply { answer, fault, is_sent: true }
    }

    /// Returns the reply of a storage that takes no sample out of order.
    pub fn to_late_fill(self) -> Reply {
        match self.fault {
            None | Some(Fault::SeriesLimit | Fault::ThrottlingPart(_)) if self.is_sent => {
                Reply { answer: Answer::Rejected, fault: None, ..self }
            }
            Some(Fault::Mute) => Reply { fault: Some(Fault::Failing), ..self },
            _ => self,
        }
    }

    /// Returns whether the storage has a sample of the request now.
    pub fn stores(self, point: &Point, plan: &Plan) -> bool {
        match self.fault {
            None | Some(Fault::Mute) => true,
            Some(Fault::ThrottlingPart(_)) => point.series.is_multiple_of(2),
            Some(Fault::SeriesLimit) => !is_over_limit(point, plan),
            Some(_) => false,
        }
    }

    /// Returns the times to the storage and back. `luck` is the sender's [own](super::replica::Try).
    pub fn delays(luck: Option<u64>, dice: &mut Dice) -> [u64; 2] {
        let mut own = luck.map(Dice::new);
        [(); 2].map(|()| own.as_mut().unwrap_or(dice).delay())
    }

    /// Returns when the answer comes, or the request is given up.
    pub fn answered(self, reached: u64, delay: u64) -> u64 {
        reached + if self.fault == Some(Fault::Mute) { TIMEOUT } else { delay }
    }

    pub fn status(self) -> u16 {
        match self.answer {
            Answer::Stored => 204,
            Answer::Rejected => 400,
            Answer::Denied => 401,
            Answer::Throttled { .. } => 429,
            Answer::Failed { .. } => 503,
        }
    }
}

fn is_over_limit(point: &Point, plan: &Plan) -> bool {
    point.series == plan.targets.len() * SERIES_OF_TARGET - 1
}
