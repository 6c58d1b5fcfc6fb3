//! Finds what is wrong with the endpoints and their queues. An outage is one finding, however many
//! senders wait.
//!
//! Each error has a `Cause`, which gives the incident its key, its headline and its advice. So a
//! 401 after an outage is another incident, while a restart's mix of 503s and refused connections is one.
//!
//! Only requests show that a storage is back. While nobody tries it, it "may still be down", and
//! unless a later attempt fails, the outage has ended with the last one that did. A sender that
//! drops a rejected request waits for nothing, and may push only every few minutes. So that fault
//! lasts until a request is accepted.

use crate::base::limits::{
    QUEUE_BEHIND_AFTER, REFUSALS_REPORTED_AFTER, SCRAPE_INTERVAL_MAX, SENDER_RETRIES_WITHIN,
};
use crate::base::text::{counted, shell_word};
use crate::base::time::{Millis, UnixMillis};
use crate::diagnosis::snapshot::{ListedLoss, Queue, Seat, Snapshot, Storage, Time, WaitingSender};
use crate::diagnosis::words::describe_group;
use crate::election::source::GroupName;
use crate::incidents::finding::{Finding, Timing};
use crate::incidents::kind::{Kind, Severity};
use crate::incidents::loss::{Loss, LossCause};
use crate::incidents::tracker::QUIET;
use crate::upstream::waiting::{READ_TIMEOUT, Waiting, WaitingPlace};
use crate::wire::http::meaning::{Meaning, WriteAnswer, WriteStatus, split_message};

/// The problem of whatever a failing storage can cause, until `causes.rs` knows that storage.
pub(super) const STORAGE: &str = "storage";
const OUTAGE: &str = "outage";
/// The verdict turns red when a request has waited so long for an endpoint. A restart is over sooner.
const STALLED_AFTER: Millis = Millis(60_000);
/// An attempt that has timed out is known to have failed at most so much later.
const REPORT_LAG_MAX: Millis = Millis(5_000);
/// An acceptance and the loss after it are dated by two clocks, and may seem swapped by so much.
const CLOCKS_APART_MAX: Millis = Millis(100);
/// A queue that is behind has caught up below this age. A full one drops whole segments, so that the
/// age of its oldest request goes up and down.
const QUEUE_CAUGHT_UP_BELOW: Millis = Millis(QUEUE_BEHIND_AFTER.0 / 2);
/// A finding names so many of the senders that wait. The JSON of the endpoint has all.
const WAITING_NAMED_MAX: usize = 2;

/// The class of an endpoint's error.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Unreachable,
    Redirect,
    Answer(WriteAnswer),
    /// It takes only the former credentials.
    NewSecrets,
    Other,
}

impl Cause {
    /// `message` completes a sentence that begins with the endpoint's name.
    fn of(message: &str) -> Cause {
        let begins = |all: &[&str]| all.iter().any(|it| message.starts_with(it));
        match WriteAnswer::of_message(message) {
            Some(answer) if status_code(message) >= Some(400) => Cause::Answer(answer),
            _ if begins(&["can't be reached", "does not answer"]) => Cause::Unreachable,
            _ if begins(&["redirects"]) => Cause::Redirect,
            _ if begins(&["denies the new credentials"]) => Cause::NewSecrets,
            _ => Cause::Other,
        }
    }

    fn name(self) -> &'static str {
        let meaning = match self {
            Cause::Unreachable => return OUTAGE,
            Cause::Redirect => return "redirect",
            Cause::NewSecrets => return "new secrets",
            Cause::Other => return "other",
            Cause::Answer(answer) => answer.meaning,
        };
        match meaning {
            Meaning::Failed => OUTAGE,
            Meaning::Denied => "denied",
            Meaning::NotFound => "not found",
            Meaning::Intercepted => "intercepted",
            Meaning::RateLimit | Meaning::OverBurst => "rate limit",
            Meaning::SeriesLimit => "series limit",
            Meaning::TooLarge => "too large",
            Meaning::UnknownVersion => "unknown version",
            // One backlog gets these in turn, depending on each request's first bad sample.
            Meaning::TooOld | Meaning::BeyondMaxAge | Meaning::Conflict => "too old",
            Meaning::TooNew => "too new",
            Meaning::Taken
            | Meaning::NotElected
            | Meaning::Rejected
            | Meaning::ResultTooLarge
            | Meaning::RangeTooLong => "rejected",
        }
    }

    fn predicate(self) -> &'static str {
        match self {
            Cause::Unreachable => "is down",
            Cause::Redirect => "is redirecting",
            Cause::NewSecrets => "is denying the new credentials",
            Cause::Other => Kind::Endpoint.wording().predicate,
            Cause::Answer(answer) => match (answer.meaning, answer.status) {
                (Meaning::RateLimit, _) => "is rate limiting",
                (Meaning::SeriesLimit, _) => "is at its limit of series",
                (Meaning::Intercepted, _) => "is turning requests away",
                (_, WriteStatus::Denied) => "is denying access",
                (_, WriteStatus::Failed) => "is failing",
                _ => "is rejecting requests",
            },
        }
    }

    fn remedy(self) -> &'static str {
        match self {
            Cause::Unreachable => {
                "Check that the storage is running, and reachable at this endpoint's URL."
            }
            Cause::Redirect => "Configure the URL that it redirects to.",
            Cause::NewSecrets => {
                "Correct the file with this storage's password or token before the next restart."
            }
            Cause::Answer(answer) => answer.meaning.remedy(),
            Cause::Other => Kind::Endpoint.wording().remedy,
        }
    }
}

/// Names the problem behind an endpoint's error, alike on all nodes.
pub(super) fn problem(storage: &str, message: &str) -> String {
    format!("{STORAGE} {storage}: {}", Cause::of(message).name())
}

/// Names the problem of a queue that fills up, until `causes.rs` finds one of its storage.
pub(super) fn queue_problem(storage: &str) -> String {
    format!("queue for '{storage}'")
}

impl Storage {
    /// Returns whether requests wait because it is down, and it has answered none since.
    pub(super) fn is_down(&self) -> bool {
        let is_outage = |WaitingSender { waiting, .. }: &WaitingSender| {
            waiting.place <= WaitingPlace::Hold && Cause::of(&waiting.message).name() == OUTAGE
        };
        !self.has_answered_since && self.waiting.iter().any(is_outage)
    }

    /// Returns whether it refuses a group's requests for their credentials or their URL, and accepts
    /// none. Nothing is wrong with their samples then.
    pub(super) fn turns_away(&self, group: &GroupName, time: Time) -> bool {
        let is_turned_away = |message: &str| {
            let meaning = WriteAnswer::of_message(message).map(|it| it.meaning);
            matches!(meaning, Some(Meaning::Denied | Meaning::NotFound | Meaning::Intercepted))
        };
        let waits = |WaitingSender { waiting, names }: &WaitingSender| {
            waiting.place <= WaitingPlace::Hold
                && names.as_ref().is_some_and(|it| it.0 == *group)
                && is_turned_away(&waiting.message)
                && time.unix_at(self.accepted_at) <= waiting.since
        };
        // The last error may be another group's, so a moment without a success says nothing.
        let is_lasting = |(at, message): &(Millis, String)| {
            is_turned_away(message)
                && time.now.since(*at) < SENDER_RETRIES_WITHIN
                && at.since(self.accepted_at) >= SENDER_RETRIES_WITHIN
        };
        self.waiting.iter().any(waits) || self.last_error.as_deref().is_some_and(is_lasting)
    }
}

impl Snapshot {
    /// Returns whether a group's next request would be lost too: the storage has refused an earlier
    /// one for good, and has stored nothing of the group since.
    pub(super) fn is_still_losing(&self, loss: &Loss) -> bool {
        use LossCause::{Denied, Rejected, Throttled};
        let is_own = loss.node.is_none() && loss.acknowledged.is_none();
        let is_recent = |it: &UnixMillis| self.time.unix_now < it.after(SCRAPE_INTERVAL_MAX);
        if is_own
            && matches!(loss.cause, Rejected | Denied | Throttled)
            && let Some(noted) = loss.noted.filter(is_recent)
            && let Some(storage) = self.storages.iter().find(|it| Some(&it.name) == loss.endpoint.as_ref())
            && let Some(seat) = loss.group.as_ref().and_then(|it| self.seat_named(it))
            // Since then, only this process has sent the group's requests, and it expects more.
            && seat.promoted.is_some()
            && noted >= self.time.unix_at(seat.followed_at.unwrap_or_default())
        {
            let has_accepted =
                self.time.unix_at(storage.accepted_at) > noted.after(CLOCKS_APART_MAX);
            let has_ledger = seat.sources.iter().any(|it| it.is_merged);
            let is_group_unstored = has_ledger && seat.ledger.stored_at < Some(noted);
            return (storage.is_failing && !has_accepted || is_group_unstored)
                && !storage.is_down();
        }
        false
    }

    /// Returns the losses at a storage that go on, the latest first.
    fn lasting_losses(&self, storage: &Storage) -> impl Iterator<Item = &Loss> {
        let all = self.losses.iter().map(|it| &it.loss);
        all.filter(|it| it.endpoint.as_ref() == Some(&storage.name) && self.is_still_losing(it))
    }
}

/// Returns whether a problem is that some storage is down or failing.
pub fn is_outage(problem: Option<&str>) -> bool {
    let parts = problem.and_then(|it| it.strip_prefix(STORAGE)?.rsplit_once(": "));
    parts.is_some_and(|(_, cause)| cause == OUTAGE)
}

pub(super) fn all(snapshot: &Snapshot) -> Vec<Finding> {
    let (Snapshot { storages, queues, time, .. }, mut all) = (snapshot, Vec::new());
    for storage in storages {
        let (aside, waiting): (Vec<_>, Vec<_>) =
            storage.waiting.iter().partition(|it| it.waiting.place == WaitingPlace::SetAside);
        all.extend(missing_address(storage));
        all.extend(outage(storage, waiting, snapshot));
        all.extend(aside.iter().map(|it| set_aside(storage, it, *time)));
        all.extend(rejection(storage, snapshot));
        all.extend(credentials(storage, time.now));
    }
    all.extend(queues.iter().filter_map(removed_queue));
    all.extend(queues.iter().filter_map(|it| queue_behind(it, time.unix_now)));
    all
}

/// Reports that the endpoint's host name has not been resolved.
pub(super) fn missing_address(Storage { name, addresses, .. }: &Storage) -> Option<Finding> {
    addresses.is_empty().then(|| {
        let text = format!("the host name of storage '{name}' can't be resolved");
        Kind::NoAddress.found(text).of("storage", name).part_of(problem(name, "can't be reached"))
    })
}

fn error(Storage { name, .. }: &Storage, message: &str) -> Finding {
    let (cause, text) = (Cause::of(message), format!("storage '{name}' {message}"));
    let mut found = Kind::Endpoint.found(text).of("storage", name).remedy(cause.remedy());
    (found.key.cause, found.predicate) = (cause.name(), cause.predicate());
    found.part_of(problem(name, message))
}

fn status_code(message: &str) -> Option<u16> {
    split_message(message).map(|it| it.0)
}

/// Reports the endpoint's latest error, and who waits for it.
fn outage(
    storage: &Storage,
    mut waiting: Vec<&WaitingSender>,
    snapshot: &Snapshot,
) -> Option<Finding> {
    let time = snapshot.time;
    let last = storage.last_error.as_deref();
    waiting.sort_by_key(|it| it.waiting.since);
    let Some(oldest) = waiting.first().map(|it| &it.waiting) else {
        let last = last.map(|it| dated(error(storage, &it.1), it.0, storage, snapshot));
        return inherited_outage(storage, snapshot).or(last);
    };
    let since = start_of(oldest, storage, snapshot);
    let mut found = Finding { since: Some(since), ..error(storage, &oldest.message) };
    let is_other = |it: &&(Millis, String)| it.1 != oldest.message && time.now.since(it.0) < QUIET;
    found.text.extend(last.filter(is_other).map(|it| format!(". It also {}", it.1)));
    for one in waiting.iter().take(WAITING_NAMED_MAX) {
        found.text += &format!(". {}", sentence(one, storage, time));
    }
    // One replica may wait in two places, so the others need not be other replicas.
    if waiting.len() > WAITING_NAMED_MAX {
        found.text += ". Further requests are waiting too";
    }
    // A replica that dies behind a balancer is waited for, and meanwhile nobody tries the storage.
    let is_untried = |it: &&(Millis, String)| {
        !storage.has_answered_since
            && oldest.place == WaitingPlace::Source
            && time.now.since(it.0) >= storage.timeout.after(REPORT_LAG_MAX)
    };
    found.unconfirmed_since = last.filter(is_untried).map(|it| time.unix_at(it.0));
    found.text.extend(found.unconfirmed_since.map(|at| untried(at, time)));
    // Once the endpoint answers again, the time of waiting no longer counts against it.
    let ended = last.filter(|_| storage.has_answered_since);
    if ended.map_or(time.unix_now, |it| time.unix_at(it.0)) >= since.after(STALLED_AFTER) {
        found.severity = Severity::Missing;
    }
    found.remedy += match oldest.place {
        WaitingPlace::Queue => " The disk queue keeps the data until it is full.",
        // Prometheus drops a request after any 4xx.
        _ if matches!(status_code(&oldest.message), Some(400..500)) => "",
        _ => " Prometheus keeps unsent data for about 2 h, and catches up afterwards.",
    };
    if oldest.place == WaitingPlace::Queue && may_blame_request(&oldest.message) {
        found.remedy += " If the storage will never accept this request, drop it with:";
        found.command = Some(skip_command(storage));
    }
    Some(found)
}

/// Dates the finding about an error for which no request waits. While that is the storage's last
/// answer, the incident does not end.
fn dated(found: Finding, at: Millis, storage: &Storage, snapshot: &Snapshot) -> Finding {
    let (Snapshot { time, seats, .. }, since) = (snapshot, snapshot.time.unix_at(at));
    let is_its = |it: &Loss| Some(problem(&storage.name, &it.message)) == found.problem;
    if snapshot.lasting_losses(storage).any(is_its) {
        return Finding { since: Some(since), ..found };
    }
    let mut errors = [&storage.last_error, &storage.last_rejection].into_iter().flatten();
    let is_last_answer = storage.is_failing && errors.all(|it| it.0 <= at);
    // A follower will get no further answer, and shows what the leader has seen.
    let is_follower = !seats.is_empty() && !seats.iter().any(Seat::is_led);
    if !is_last_answer || is_follower || time.now.since(at) < QUIET {
        return found.happened(since);
    }
    let text = found.text.clone() + &untried(since, *time);
    Finding {
        text,
        severity: Severity::Note,
        since: Some(since),
        unconfirmed_since: Some(since),
        ..found
    }
}

fn untried(since: UnixMillis, time: Time) -> String {
    format!(". The last attempt was at {}, so the storage may be back", time.local(since))
}

/// Continues the outage that a node had reported when it left, until its successor knows better. The
/// first request to a hanging storage takes a whole timeout.
fn inherited_outage(storage: &Storage, snapshot: &Snapshot) -> Option<Finding> {
    let Snapshot { time, cluster, seats, .. } = snapshot;
    let errors = [&storage.last_error, &storage.last_rejection].into_iter().flatten();
    let known_at = errors.map(|it| it.0).fold(storage.accepted_at, Millis::max);
    let outage = cluster.inherited_outages.iter().rfind(|it| {
        it.storage == storage.name
            && (known_at == Millis(0) || time.unix_at(known_at) < it.start)
            && time.unix_now < it.node_left_at.after(storage.timeout).after(SENDER_RETRIES_WITHIN)
            && seats.iter().any(Seat::is_led)
    })?;
    let message =
        "does not answer, according to a node that has left. This node has had no answer yet";
    let mut found = Finding { since: Some(outage.start), ..error(storage, message) };
    if time.unix_now >= outage.start.after(STALLED_AFTER) {
        found.severity = Severity::Missing;
    }
    Some(found)
}

/// Returns when a request's first failed attempt began. A timeout shows only at its end.
fn first_attempt(waiting: &Waiting, storage: &Storage) -> UnixMillis {
    if waiting.has_timed_out() { waiting.since.before(storage.timeout) } else { waiting.since }
}

/// Returns since when the oldest waiting request has been failing. A node that has taken over finds
/// an outage that the former leader had reported.
fn start_of(oldest: &Waiting, storage: &Storage, snapshot: &Snapshot) -> UnixMillis {
    let since = first_attempt(oldest, storage);
    let reported = snapshot.cluster.inherited_outages.iter().filter(|it| {
        it.storage == storage.name
            && Cause::of(&oldest.message).name() == OUTAGE
            && since <= it.node_left_at.after(SENDER_RETRIES_WITHIN)
    });
    reported.map(|it| it.start).fold(since, UnixMillis::min)
}

/// Says in one sentence whose requests wait, where, and since when.
fn sentence(
    WaitingSender { waiting, names }: &WaitingSender,
    storage: &Storage,
    time: Time,
) -> String {
    let sender = match names {
        Some((group, name)) => format!("'{}' in {}", name.escape_debug(), describe_group(group)),
        None => format!("{} (only this ID has outlasted the restart)", waiting.source),
    };
    let requests = counted(waiting.requests, "request");
    let since = time.local(first_attempt(waiting, storage));
    match waiting.place {
        WaitingPlace::Source => format!("Replica {sender} has been retrying since {since}"),
        WaitingPlace::Hold => {
            format!("Samples of replica {sender} have been buffered since {since}")
        }
        WaitingPlace::Queue => {
            format!(
                "A request of replica {sender} has been at the front of the queue since {since}"
            )
        }
        WaitingPlace::SetAside => {
            format!("The queue has set aside {requests} of replica {sender} since {since}")
        }
    }
}

/// Returns whether an endpoint's error may be about one request. In a plain outage, a skip would only lose data.
fn may_blame_request(message: &str) -> bool {
    message.starts_with(READ_TIMEOUT)
        || status_code(message).is_some_and(|it| ![429, 502, 503, 504].contains(&it))
}

fn skip_command(storage: &Storage) -> String {
    format!("highlander ctl skip --endpoint {}", shell_word(&storage.name))
}

fn set_aside(storage: &Storage, sender: &WaitingSender, time: Time) -> Finding {
    let Waiting { message, since, .. } = &sender.waiting;
    let mut found = error(storage, message).aspect(sender.key());
    found.text += &format!(". {}", sentence(sender, storage, time));
    found.remedy += " The requests are then sent. To drop them instead, run:";
    let command = format!("{} --source {} --all", skip_command(storage), sender.key());
    let is_stalled = time.unix_now >= since.after(STALLED_AFTER);
    let severity = if is_stalled { Severity::Missing } else { Severity::Wrong };
    Finding { severity, since: Some(*since), ..found.command(command) }
}

/// Reports the latest final rejection. One that has cost no sample, as of metadata, is a note.
fn rejection(storage: &Storage, snapshot: &Snapshot) -> Option<Finding> {
    let (at, message) = storage.last_rejection.as_deref()?;
    let happened = snapshot.time.unix_at(*at);
    // Metadata may have been rejected after the samples, and for another reason.
    let lasting = snapshot.lasting_losses(storage).find(|it| it.cause == LossCause::Rejected);
    let message = lasting.map_or(message, |it| &it.message);
    let found = error(storage, message);
    let is_its = |ListedLoss { loss, .. }: &ListedLoss| {
        (loss.cause, loss.endpoint.as_ref()) == (LossCause::Rejected, Some(&storage.name))
            && loss.node.is_none()
            && loss.noted >= Some(happened.before(QUIET))
    };
    let meaning = WriteAnswer::of_message(message).map_or(Meaning::Rejected, |it| it.meaning);
    if lasting.is_some() || snapshot.losses.iter().any(is_its) {
        let remedy = format!("{} Prometheus does not retry these requests.", meaning.remedy());
        let found = Finding { predicate: "is rejecting samples", ..found.remedy(remedy) };
        return Some(dated(found.aspect("samples"), *at, storage, snapshot));
    }
    // A note says what was assumed of a conflict's samples.
    (meaning != Meaning::Conflict).then(|| {
        let remedy = "No sample is known to be lost: such a request may hold only metadata.";
        let found = found.remedy(remedy).aspect("others").happened(happened);
        Finding { predicate: "is rejecting requests", severity: Severity::Note, ..found }
    })
}

fn credentials(storage: &Storage, now: Millis) -> impl Iterator<Item = Finding> {
    let of_issuer = storage.issuer_error.as_ref().map(|message| {
        error(storage, message).aspect("issuer").remedy("Check the issuer of its tokens.")
    });
    // A certificate and its key may be replaced some seconds apart.
    let of_files = storage.files_error.as_ref();
    let of_files = of_files.filter(|it| now.since(it.0) >= REFUSALS_REPORTED_AFTER).map(|it| {
        let found = error(storage, &format!("keeps its old secrets: {}", it.1));
        found.aspect("files").remedy("Correct that file. It is read again within seconds.")
    });
    // The old credentials may still work, so this is no outage.
    let all = of_issuer.into_iter().chain(of_files);
    all.map(|it| Finding { predicate: "is without new credentials", problem: None, ..it })
}

fn removed_queue(Queue { storage, is_dir_removed, .. }: &Queue) -> Option<Finding> {
    is_dir_removed.then(|| {
        let text = format!("the files of the disk queue for storage '{storage}' were removed");
        let found = Kind::Endpoint.found(text).of("the queue for storage", storage).aspect("queue");
        found.remedy("Restart Highlander once that queue is empty.")
    })
}

fn queue_behind(Queue { storage, oldest, .. }: &Queue, now: UnixMillis) -> Option<Finding> {
    let oldest = oldest.filter(|it| now >= it.after(QUEUE_CAUGHT_UP_BELOW))?;
    let seconds = now.0.saturating_sub(oldest.0) / 1000;
    let age = if seconds < 60 { format!("{seconds}s") } else { format!("{}m", seconds / 60) };
    let text = format!("the disk queue for storage '{storage}' is {age} behind");
    let found = Kind::QueueBehind.found(text).of("the queue for storage", storage);
    let found = found.part_of(queue_problem(storage));
    let is_behind = now >= oldest.after(QUEUE_BEHIND_AFTER);
    Some(Finding { timing: if is_behind { found.timing } else { Timing::ONLY_IF_OPEN }, ..found })
}
