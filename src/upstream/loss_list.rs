//! The list of losses: each stretch in which samples of a group were refused or missed, or nobody pushed.
//!
//! The list lies this low because a queue's sender adds to it, as well as the ledger.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::limits::{LOSS_PRESENT, LOSSES_MAX};
use crate::base::text::shortened;
use crate::base::time::UnixMillis;
use crate::runtime::copy_on_write::CopyOnWrite;
use crate::wire::remote_write::encoding::Decoder;
use crate::wire::remote_write::points::Counts;
use crate::wire::remote_write::series_labels::{describe, each_series};
use crate::wire::remote_write::write_request::WriteRequest;

const EXAMPLES_MAX: usize = 3;
/// Enough to recognise a series, and a full list stays below a megabyte.
const EXAMPLE_BYTES_MAX: usize = 240;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossCause {
    /// 400 or 409. The storage may have kept the other samples of the request.
    Rejected,
    /// 401, 403, 404 or 413. A replica may have filled in.
    Denied,
    /// 429, to a source that does not try again or is forwarded unread.
    Throttled,
    /// The series breaks the specification.
    Invalid,
    /// The sample came when its series had gone on.
    Late,
    /// A queue was full or damaged, or an operator has skipped a request in it.
    Dropped,
    /// No source of the group pushed. Sources that have gone on scraping send that time later.
    Silence,
}

impl LossCause {
    pub const ALL: [LossCause; 7] = {
        use LossCause::*;
        [Rejected, Denied, Throttled, Invalid, Late, Dropped, Silence]
    };

    /// The word in status, metrics and the file of losses.
    pub fn name(self) -> &'static str {
        match self {
            LossCause::Rejected => "rejected",
            LossCause::Denied => "denied",
            LossCause::Throttled => "throttled",
            LossCause::Invalid => "invalid",
            LossCause::Late => "late",
            LossCause::Dropped => "dropped",
            LossCause::Silence => "silence",
        }
    }
}

/// Tenant and name of a group.
pub type GroupLabels = (String, String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// `None`: not known, as for the records that a full queue drops.
    pub group: Option<GroupLabels>,
    pub cause: LossCause,
    pub endpoint: Option<String>,
    /// The times of the oldest and the newest sample, as far as they are known.
    pub from: UnixMillis,
    pub to: UnixMillis,
    pub samples: u64,
    /// Requests whose samples nobody has counted.
    pub requests: u64,
    /// The latest reason. It completes a sentence that begins with the endpoint's name, if there is one.
    pub words: String,
    pub examples: Vec<String>,
    /// The last time at which the stretch grew. `None`: a silence that lasts.
    pub noted: Option<UnixMillis>,
}

impl Loss {
    pub fn new(cause: LossCause, words: String, now: UnixMillis) -> Loss {
        let (group, endpoint, examples, samples, requests) = Default::default();
        let (from, to, noted) = (now, now, Some(now));
        Loss { group, cause, endpoint, from, to, samples, requests, words, examples, noted }
    }

    /// Sets the times of the samples. A wrong clock must not put a loss into the future.
    pub fn between(self, from: i64, to: i64) -> Loss {
        let [from, to] = [from, to].map(|time| UnixMillis(time.clamp(0, self.to.0.max(0))));
        Loss { from, to, ..self }
    }

    /// Takes the number of samples, their times and examples from a request.
    pub fn of_request(mut self, request: &WriteRequest, decoded_bytes_max: usize) -> Loss {
        let (mut decoder, mut times) = (Decoder::default(), (i64::MAX, i64::MIN));
        let read = request.message(&mut decoder, decoded_bytes_max).and_then(|message| {
            each_series(request.protocol(), &message, |labels, newest| {
                let Some(newest) = newest else { return };
                times = (times.0.min(newest.at_ms), times.1.max(newest.at_ms));
                self.examples
                    .extend((self.examples.len() < EXAMPLES_MAX).then(|| describe(labels)));
            })?;
            Ok(Counts::of(request.protocol(), &message)?)
        });
        match read {
            Ok(counts) if times.0 <= times.1 => {
                Loss { samples: counts.dated().into(), ..self.between(times.0, times.1) }
            }
            // Metadata comes again.
            Ok(_) => self,
            Err(_) => Loss { requests: 1, ..self },
        }
    }

    pub fn is_present(&self, now: UnixMillis) -> bool {
        match self.noted {
            Some(noted) => self.cause != LossCause::Silence && now < noted.after(LOSS_PRESENT),
            None => true,
        }
    }

    fn add_examples(&mut self, examples: &[String]) {
        for example in examples.iter().map(|it| shortened(it, EXAMPLE_BYTES_MAX).into_owned()) {
            if self.examples.len() < EXAMPLES_MAX && !self.examples.contains(&example) {
                self.examples.push(example);
            }
        }
    }
}

#[derive(Debug, Default)]
pub struct LossList {
    stretches: CopyOnWrite<Stretches>,
    /// The last 429 of each group whose samples wait in a ledger, as a loss without samples. The latest comes first.
    throttlings: CopyOnWrite<VecDeque<Arc<Loss>>>,
}

#[derive(Clone, Debug, Default)]
struct Stretches {
    /// The one that has grown last is at the front.
    all: VecDeque<Arc<Loss>>,
    changes: u64,
}

impl LossList {
    /// Continues a present stretch of the same group, cause and endpoint, or begins one.
    pub fn add(&self, loss: Loss) {
        if loss.samples > 0 || loss.requests > 0 || loss.cause == LossCause::Silence {
            self.stretches.update(|list| list.add(loss.clone()));
        }
    }

    /// Keeps an endpoint's words for the loss that a ledger reports if the throttling lasts.
    pub fn on_throttling(&self, loss: Loss) {
        let loss = Arc::new(loss);
        self.throttlings.update(|all| {
            all.retain(|it| it.group != loss.group);
            all.truncate(LOSSES_MAX - 1);
            all.push_front(loss.clone());
        });
    }

    pub fn last_throttling(&self, group: &GroupLabels) -> Option<Loss> {
        let all = self.throttlings.load();
        all.iter().find(|it| it.group.as_ref() == Some(group)).map(|it| Loss::clone(it))
    }

    pub fn begin_silence(&self, group: GroupLabels, since: UnixMillis) {
        let loss = Loss::new(LossCause::Silence, "no source of the group pushed".into(), since);
        self.add(Loss { group: Some(group), noted: None, ..loss });
    }

    /// Does nothing unless the group has a silence that lasts.
    pub fn end_silence(&self, group: &GroupLabels, now: UnixMillis) {
        let is_its = |it: &Loss| it.noted.is_none() && it.group.as_ref() == Some(group);
        if !self.stretches.load().all.iter().any(|it| is_its(it)) {
            return;
        }
        self.stretches.update(|list| {
            if let Some(silence) = list.all.iter_mut().find(|it| is_its(it)).map(Arc::make_mut) {
                (silence.to, silence.noted) = (now, Some(now));
                list.changes += 1;
            }
        });
    }

    /// Takes the stretches of an earlier process, in the order of [`LossList::all`].
    pub fn restore(&self, earlier: Vec<Loss>) {
        self.stretches.update(|list| {
            list.all.extend(earlier.iter().cloned().map(Arc::new));
            list.all.truncate(LOSSES_MAX);
        });
    }

    /// The one that has grown last comes first.
    pub fn all(&self) -> Vec<Loss> {
        self.stretches.load().all.iter().map(|it| Loss::clone(it)).collect()
    }

    /// Returns a number that grows with each change.
    pub fn changes(&self) -> u64 {
        self.stretches.load().changes
    }
}

impl Stretches {
    fn add(&mut self, mut loss: Loss) {
        let now = loss.noted.unwrap_or(loss.to);
        let is_same = |it: &Loss| {
            it.cause == loss.cause && it.group == loss.group && it.endpoint == loss.endpoint
        };
        let place = self.all.iter().position(|it| is_same(it) && it.is_present(now));
        let examples = std::mem::take(&mut loss.examples);
        if let Some(before) = place.and_then(|place| self.all.remove(place)) {
            (loss.from, loss.to) = (loss.from.min(before.from), loss.to.max(before.to));
            loss.samples = loss.samples.saturating_add(before.samples);
            loss.requests = loss.requests.saturating_add(before.requests);
            loss.examples.clone_from(&before.examples);
        }
        loss.add_examples(&examples);
        self.all.truncate(LOSSES_MAX - 1);
        self.all.push_front(Arc::new(loss));
        self.changes += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(group: &str, at: i64) -> Loss {
        let loss = Loss::new(LossCause::Rejected, format!("answers 400: {at}"), UnixMillis(at));
        let (group, examples) = (Some((String::new(), group.into())), vec![format!("up{at}")]);
        Loss { group, samples: 10, examples, ..loss }
    }

    #[test]
    fn losses_of_one_group_and_cause_are_one_stretch_until_there_is_a_pause() {
        let (list, later) = (LossList::default(), 4 + LOSS_PRESENT.0 as i64);
        for (group, at) in [("a", 1), ("b", 1), ("a", 2), ("a", 3), ("a", 4), ("a", later)] {
            list.add(rejected(group, at));
        }
        let all = list.all();
        let told: Vec<_> = all.iter().map(|it| (it.from.0, it.to.0, it.samples)).collect();
        assert_eq!(told, [(later, later, 10), (1, 4, 40), (1, 1, 10)]);
        assert_eq!(
            (&all[1].words[..], &all[1].examples.join(" ")[..]),
            ("answers 400: 4", "up1 up2 up3")
        );
    }

    #[test]
    fn a_silence_lasts_until_it_is_ended_and_the_next_is_another() {
        let (list, group) = (LossList::default(), GroupLabels::default());
        list.begin_silence(group.clone(), UnixMillis(5));
        list.begin_silence(group.clone(), UnixMillis(7));
        assert!(list.all()[0].is_present(UnixMillis(i64::MAX)));
        list.end_silence(&group, UnixMillis(9));
        list.begin_silence(group, UnixMillis(10));
        let told: Vec<_> = list.all().iter().map(|it| (it.from.0, it.noted)).collect();
        assert_eq!(told, [(10, None), (5, Some(UnixMillis(9)))]);
    }

    #[test]
    fn a_full_list_forgets_the_stretch_that_has_rested_longest() {
        let list = LossList::default();
        let groups = (0..LOSSES_MAX).chain([0, LOSSES_MAX]);
        groups.for_each(|group| list.add(rejected(&group.to_string(), 1)));
        let has = |name| list.all().iter().any(|it| it.group == rejected(name, 1).group);
        assert_eq!((list.all().len(), has("0"), has("1")), (LOSSES_MAX, true, false));
    }
}
