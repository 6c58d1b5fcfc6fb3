//! Search for the series of a request that an endpoint does not take.
//!
//! Some receivers answer 500 for ever to a request with one series that they can't store, for
//! example one with a label twice. Sent whole, it would block everything behind it. So it is taken
//! apart: by halves, until the refused series are found, while the rest is stored.
//!
//! An endpoint that is down must not cost a sample. So nothing is given up before the refused series
//! were tried alone several times over some seconds, and the endpoint takes something else right
//! then: a sample of our own, for some receivers answer an empty request while their disk is full. That
//! sample is a stale marker of a series that never had a value, so no query returns it. If more than a few
//! series are refused, a part of the endpoint may be down: they are tried for far longer.
//!
//! A piece that is rejected for good (4xx) is halved too. Some receivers store the rest of such a
//! request, others nothing of it; both have the rest in the end, and only what is rejected alone is
//! lost.
//!
//! An endpoint that closed the connection in place of an answer may be down, or may break over this one
//! request. It is asked with an empty request first.
//!
//! An endpoint that did not answer in time may be slow, or hang over this one request. It has to take our own
//! sample quickly, and then gets a few times as long for each piece. If many pieces hang, a part of it is down,
//! and nothing is given up.
//!
//! Pieces hold whole series, so samples of one series never change their order.

use std::ops::Range;

use super::encoding;
use super::error::BodyError;
use super::filter::{Filtered, filter};
use super::protocol::Protocol;
use super::series::{SeriesHasher, SeriesId};
use super::series_labels::{describe, each_series};
use super::snappy;
use super::survey::Surveyor;
use super::v1::{STALE_MARKER, Sample, WriteRequestBuilder};
use super::v2::RequestBuilder;
use super::write_request::WriteRequest;
use crate::base::time::{Millis, UnixMillis};

/// Refused pieces after which the endpoint may be down, and is asked: more than it takes to find the first of
/// a hundred thousand series.
const REFUSED_IN_A_ROW_MAX: u32 = 20;
/// Pauses in a row that are waited for: for an endpoint that is down in the midst of a request, and for one
/// that asks for them. The whole request then comes again later.
const DOWN_PAUSES_MAX: u32 = 3;
/// Rounds in a row in which an endpoint may have been down.
const RESTARTS_MAX: u32 = 3;
const BUSY_PAUSES_MAX: u32 = 10;
/// Rejected pieces after which one is not halved any more: the endpoint rejects whatever it gets.
const REJECTED_IN_A_ROW_MAX: u32 = 50;
/// First pause before the refused series are tried again. It doubles up to the longest one.
const PAUSE_FIRST: Millis = Millis(1_000);
const PAUSE_MAX: Millis = Millis(5_000);
/// Shortest time for which refused series are tried.
const TRIED_MIN: Millis = Millis(4_000);
/// Shortest time if a part of the endpoint may be down: nothing of the request was taken, or nobody has
/// answered for what is left of it.
const TRIED_ALONE_MIN: Millis = Millis(15_000);
/// Refused series that are few in any request.
const FEW: usize = 3;
/// Shortest wait for a piece over which the endpoint may hang. Eleven halvings find one of 2000 series.
pub const HANG_MIN: Millis = Millis(1_000);

/// Shortest wait for a piece of several series in a hand-over: all pieces that may hang take some 20 s.
const URGENT_HANG_MIN: Millis = Millis(400);
/// Shortest time for which series of a hand-over hang in pieces. The whole request has hung for some seconds before.
const URGENT_TRIED_MIN: Millis = Millis(10_000);

/// An endpoint that takes longer for one sample of our own is slow, whatever it gets.
const PROBE_ANSWER_MAX: Millis = Millis(5_000);

/// Pieces that may hang in one search: enough to find two series among 2000, and to try them again.
const HUNG_PIECES_MAX: u32 = 48;

/// Name of our own series.
const PROBE_NAME: &str = "highlander_probe";
/// Series that are named; the rest is only counted.
const NAMED_MAX: usize = 10;

/// The endpoint's answer to a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PieceAnswer {
    Taken,
    /// Refused for good (4xx), perhaps for a part of it only.
    Rejected,
    /// An answer after which a sender tries again.
    Refused,
    /// The connection was closed, or a proxy in front says that nobody answers. One of several servers
    /// behind it may be down, and refuse whatever comes its way.
    Unavailable,
    /// No answer within [`Salvage::timeout`].
    TimedOut,
    /// The endpoint asks for a pause (429).
    Busy,
}

#[derive(Debug)]
pub enum SalvageStep {
    /// Send this, and call [`Salvage::on_answer`].
    Send(WriteRequest),
    /// Poll again after this pause.
    Wait(Millis),
    Done(Salvaged),
    /// The endpoint is down, and the whole request has to be tried again later.
    Down,
}

/// The end of a request that was taken apart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// Samples and histograms that the endpoint has taken.
    pub stored: u64,
    /// Samples and histograms that were dropped, or rejected for good.
    pub lost: u64,
    /// Series that were dropped.
    pub dropped: Vec<SeriesId>,
    /// Series that were dropped lately, and that the endpoint has taken now.
    pub recovered: Vec<SeriesId>,
    /// Number of series that were rejected for good.
    pub rejected: usize,
    /// Labels of the first dropped and rejected ones.
    pub named: Vec<String>,
    /// Pieces that were rejected for good.
    pub rejections: u32,
    /// The dropped series were given up because the time was over: a part of the endpoint may be down.
    pub is_late: bool,
    /// The endpoint has hung over the dropped series.
    pub has_hung: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    /// An empty request before all others: an endpoint that is down gets nothing else.
    Greeting,
    /// Series by their places in `series`.
    Of(Range<usize>),
    /// A sample of our own: does the endpoint take anything?
    Probe,
}

impl Piece {
    fn is_empty(&self) -> bool {
        matches!(self, Piece::Of(range) if range.is_empty())
    }
}

/// One request that is being taken apart.
#[derive(Debug)]
pub struct Salvage {
    request: WriteRequest,
    message: Vec<u8>,
    surveyor: Surveyor,
    /// Series that are neither stored nor dropped, in the order of their identities. In the first round those
    /// that were dropped lately come last, in the same order.
    series: Vec<SeriesId>,
    /// The place of the first series that was refused before, alone.
    refused_from: usize,
    /// Number of series of the whole request.
    all: usize,
    /// Pieces that are still to be sent in this round, the next one last.
    pieces: Vec<Piece>,
    /// The piece under way, and its samples.
    sent: Option<(Piece, u64)>,
    /// It is sent for the second time in a row.
    is_again: bool,
    /// Series that were refused alone, and those of pieces that there was no time to halve.
    refused: Vec<SeriesId>,
    unhalved: Vec<SeriesId>,
    /// Some of them had no answer in this round.
    are_unanswered: bool,
    refused_in_a_row: u32,
    /// Series with which the next round begins: the last one was over before their turn.
    next: Option<SeriesId>,
    /// All series have their turn in this round, however many are refused.
    is_whole_round: bool,
    rejected_in_a_row: u32,
    /// End of the time for halving rejected pieces, and refused ones if sources wait for all of this.
    halves_until: Millis,
    may_halve: bool,
    must_end: bool,
    rounds: u32,
    has_stored: bool,
    /// The endpoint has taken the probe behind the last piece of this round.
    is_answering: bool,
    is_down: bool,
    /// The next piece is to be sent after this pause.
    pause: Option<Millis>,
    down_pauses: u32,
    busy_pauses: u32,
    /// The endpoint was down in this round: nothing that was refused is so for its own sake.
    was_down: bool,
    restarts: u32,
    /// The time of our own sample: that of the first step, and what has passed since.
    unix_now: UnixMillis,
    first_step: Option<Millis>,
    passed: Millis,
    /// Series that were dropped lately, in order: one more refusal is enough.
    known: Vec<SeriesId>,
    began: Option<Millis>,
    patience: Millis,
    /// `None`: the whole request was answered in time.
    hangs: Option<Hangs>,
    result: Salvaged,
}

/// The times of an endpoint that may hang over some series.
#[derive(Debug, Default)]
struct Hangs {
    /// The last piece was sent then, unless it has hung.
    sent_at: Option<Millis>,
    slowest_answer: Millis,
    pieces: u32,
    /// All sources of a group wait for the end.
    is_urgent: bool,
}

impl Salvage {
    /// `None`: the request can't be read, or has no series. `patience` limits the search if many
    /// series are refused. `known` series were dropped lately; they are in order, and have their
    /// identities from the same `hasher`.
    pub fn new(
        request: WriteRequest,
        decoded_bytes_max: usize,
        hasher: SeriesHasher,
        known: Vec<SeriesId>,
        patience: Millis,
        unix_now: UnixMillis,
    ) -> Option<Salvage> {
        let message = encoding::decode(request.body(), decoded_bytes_max).ok()?;
        let mut surveyor = Surveyor::new(hasher, decoded_bytes_max);
        let mut series = Vec::new();
        let mut survey = surveyor.open(request.protocol(), &message).ok()?;
        loop {
            let batch = survey.next_batch().ok()?;
            if batch.is_empty() {
                break;
            }
            series.extend(batch.iter().map(|mention| mention.id));
        }
        series.sort_unstable();
        series.dedup();
        let is_known = |id: &SeriesId| known.binary_search(id).is_ok();
        series.sort_by_key(is_known);
        let (all, refused_from) = (series.len(), series.partition_point(|id| !is_known(id)));
        // Where there are too many to ask for each, those come first that are next in some other request.
        let begin = request.digest() % (all - refused_from).max(1) as u128;
        let begin = refused_from + usize::try_from(begin).unwrap_or(0);
        let known_ones = vec![Piece::Of(refused_from..begin), Piece::Of(begin..all)];
        let pieces = [known_ones, halves(0..refused_from)].concat();
        (all > 0).then(|| Salvage {
            request,
            message,
            surveyor,
            pieces: pieces.into_iter().filter(|it| !it.is_empty()).collect(),
            refused_from,
            series,
            all,
            sent: None,
            is_again: false,
            refused: Vec::new(),
            unhalved: Vec::new(),
            are_unanswered: false,
            refused_in_a_row: 0,
            next: None,
            is_whole_round: false,
            rejected_in_a_row: 0,
            halves_until: Millis(u64::MAX),
            may_halve: true,
            must_end: false,
            rounds: 0,
            has_stored: false,
            is_answering: false,
            is_down: false,
            pause: None,
            down_pauses: 0,
            busy_pauses: 0,
            was_down: false,
            restarts: 0,
            unix_now,
            first_step: None,
            passed: Millis(0),
            known,
            began: None,
            patience,
            hangs: None,
            result: Salvaged::default(),
        })
    }

    /// The whole request was refused since then.
    pub fn failed_since(self, first: Millis) -> Salvage {
        Salvage { began: Some(first), ..self }
    }

    /// The known series get no further try. To be called before pieces are added.
    pub fn without_known(self) -> Salvage {
        let refused = self.series[self.refused_from..].to_vec();
        Salvage {
            rounds: u32::from(!refused.is_empty()),
            refused,
            pieces: halves(0..self.refused_from),
            ..self
        }
    }

    /// The whole request was not answered: the endpoint may be down.
    pub fn greeting_first(mut self) -> Salvage {
        self.pieces.push(Piece::Greeting);
        self
    }

    /// The whole request was not answered in time. Whoever waits, only series that hang alone are given up.
    pub fn after_timeout(mut self) -> Salvage {
        let hangs = Hangs { is_urgent: self.must_end, ..Hangs::default() };
        self.pieces.push(Piece::Probe);
        Salvage { hangs: Some(hangs), must_end: false, ..self }.greeting_first()
    }

    /// The longest wait for an answer to the piece that was sent last. `None`: as configured.
    pub fn timeout(&self) -> Option<Millis> {
        let hangs = self.hangs.as_ref()?;
        Some(match &self.sent {
            Some((Piece::Of(range), _)) if hangs.is_urgent && range.len() > 1 => {
                hangs.slowest_answer.times(4).max(URGENT_HANG_MIN)
            }
            Some((Piece::Of(_), _)) => hangs.slowest_answer.times(4).max(HANG_MIN),
            _ => PROBE_ANSWER_MAX,
        })
    }

    pub fn has_hung_pieces(&self) -> bool {
        self.hangs.as_ref().is_some_and(|hangs| hangs.pieces > 0)
    }

    /// Sources wait for the end: refused pieces too are halved for a time only.
    pub fn ending_soon(self) -> Salvage {
        Salvage { must_end: true, ..self }
    }

    /// Rejected pieces are not halved any more from then on, and are lost whole.
    pub fn halving_until(self, end: Millis) -> Salvage {
        Salvage { halves_until: end, ..self }
    }

    /// True if a search at an endpoint that is down costs next to nothing.
    pub fn is_cheap(&self) -> bool {
        self.all <= FEW && self.hangs.is_none()
    }

    /// True if the request has a series that was dropped lately. To be called before the first step.
    pub fn has_known_series(&self) -> bool {
        self.refused_from < self.all
    }

    /// The next step. After [`SalvageStep::Send`] an answer must come first.
    pub fn poll(&mut self, now: Millis) -> SalvageStep {
        let began = *self.began.get_or_insert(now);
        self.passed = now.since(*self.first_step.get_or_insert(now));
        self.may_halve = now < self.halves_until;
        if let Some(hangs) = &mut self.hangs
            && let Some(sent_at) = hangs.sent_at.take()
        {
            hangs.slowest_answer = hangs.slowest_answer.max(now.since(sent_at));
        }
        if self.is_down {
            return SalvageStep::Down;
        }
        if let Some(pause) = self.pause.take() {
            return self.wait(pause);
        }
        if self.must_end && !self.is_again {
            // If the time ends, what is left is lost: small pieces cost the least.
            self.pieces.sort_by_key(|piece| match piece {
                Piece::Of(range) => range.len(),
                Piece::Greeting | Piece::Probe => usize::MAX,
            });
        }
        if let Some(piece) = self.pieces.pop() {
            return match self.write(&piece) {
                Ok((request, points)) => {
                    self.sent = Some((piece, points));
                    self.hangs.iter_mut().for_each(|hangs| hangs.sent_at = Some(now));
                    SalvageStep::Send(request)
                }
                // It was read before, so this does not happen; then the request goes on whole.
                Err(_) => SalvageStep::Down,
            };
        }
        if self.refused.is_empty() {
            return SalvageStep::Done(std::mem::take(&mut self.result));
        }
        if !std::mem::take(&mut self.is_answering) {
            self.pieces.push(Piece::Probe);
            return self.poll(now);
        }
        if std::mem::take(&mut self.was_down) {
            // This round does not count.
            self.rounds = self.rounds.saturating_sub(1);
            self.restarts += 1;
            if self.restarts > RESTARTS_MAX || self.must_end {
                return SalvageStep::Down;
            }
        } else {
            self.restarts = 0;
            if self.is_enough(now.since(began)) {
                self.result.is_late = now.since(began) >= self.patience;
                return SalvageStep::Done(self.give_up());
            }
        }
        self.begin_round(now.since(began))
    }

    fn wait(&mut self, pause: Millis) -> SalvageStep {
        // The time for halving is one for requests.
        self.halves_until = self.halves_until.after(pause);
        SalvageStep::Wait(pause)
    }

    /// True if all that is refused may be given up. The endpoint takes others right now.
    fn is_enough(&self, tried: Millis) -> bool {
        let is_sure = self.has_stored && !self.are_unanswered;
        let tried_min = if is_sure { TRIED_MIN } else { TRIED_ALONE_MIN };
        // Some of those that were few may have had no turn in this round.
        let are_few = self.refused.len() <= self.few() && self.next.is_none();
        // The next scrape brings them again: a source must not wait for long each time.
        let are_known =
            self.rounds >= 1 && self.refused.iter().all(|id| self.known.binary_search(id).is_ok());
        let had_turns = self.is_whole_round || self.must_end && self.rounds >= 1;
        let is_over = tried >= self.patience && had_turns;
        let is_tried = match self.hangs.as_ref().is_some_and(|hangs| hangs.is_urgent) {
            true => self.rounds >= 1 && tried >= URGENT_TRIED_MIN,
            false => self.rounds >= 2 && tried >= tried_min,
        };
        are_known || is_tried && are_few || is_over
    }

    /// The refused series that are few in this request.
    fn few(&self) -> usize {
        FEW.max(self.all / 10)
    }

    /// Another round with the refused series only, as one piece first.
    fn begin_round(&mut self, tried: Millis) -> SalvageStep {
        self.series = std::mem::take(&mut self.refused);
        self.series.sort_unstable();
        self.refused_from = 0;
        let next = self.next.take();
        let begin = next.map_or(0, |next| self.series.partition_point(|id| *id < next));
        let both = [0..begin, begin..self.series.len()];
        self.pieces = both.into_iter().filter(|it| !it.is_empty()).map(Piece::Of).collect();
        let left = self.patience.since(tried).max(PAUSE_FIRST);
        // A second refusal is enough for those that were dropped lately.
        let are_known = self.series.iter().all(|id| self.known.binary_search(id).is_ok());
        let is_at_once = self.rounds == 0 && !self.are_unanswered && are_known;
        let pause = PAUSE_FIRST.times(1 << self.rounds.min(8)).min(PAUSE_MAX).min(left);
        let pause = if is_at_once { Millis(0) } else { pause };
        // The last round before they are given up: a part of the endpoint may be back.
        self.is_whole_round = tried.after(pause) >= self.patience;
        (self.rounds, self.refused_in_a_row, self.are_unanswered) = (self.rounds + 1, 0, false);
        self.unhalved.clear();
        self.wait(pause)
    }

    pub fn on_answer(&mut self, answer: PieceAnswer) {
        let Some((piece, points)) = self.sent.take() else { return };
        if answer == PieceAnswer::Busy {
            self.pieces.push(piece);
            self.busy_pauses += 1;
            self.is_down = self.busy_pauses > BUSY_PAUSES_MAX;
            self.pause = Some(PAUSE_FIRST);
            return;
        }
        self.busy_pauses = 0;
        if answer == PieceAnswer::TimedOut && !self.may_hang(&piece) {
            self.is_down = true;
            return;
        }
        // One of several servers behind an address may fail, and the pieces come to them in turn: what is
        // refused alone is asked for again at once, so that it meets another.
        let is_again = std::mem::take(&mut self.is_again);
        let is_alone = matches!(&piece, Piece::Of(range) if range.len() == 1);
        if is_refusal(answer) && !is_again && (is_alone || piece == Piece::Probe) {
            self.is_again = true;
            self.pieces.push(piece);
            return;
        }
        match piece {
            Piece::Greeting => self.is_down = is_refusal(answer),
            Piece::Probe => self.on_probe(is_refusal(answer)),
            Piece::Of(range) => match answer {
                PieceAnswer::Refused | PieceAnswer::Unavailable | PieceAnswer::TimedOut => {
                    self.on_refused(range, answer);
                }
                PieceAnswer::Rejected => self.on_rejected(range, points),
                PieceAnswer::Taken | PieceAnswer::Busy => {
                    if range.start >= self.refused_from {
                        self.result.recovered.extend_from_slice(&self.series[range]);
                    }
                    (self.has_stored, self.refused_in_a_row, self.rejected_in_a_row) = (true, 0, 0);
                    self.result.stored += points;
                }
            },
        }
    }

    /// Counts a piece without an answer. False: its series are not the reason.
    fn may_hang(&mut self, piece: &Piece) -> bool {
        let (Some(hangs), Piece::Of(_)) = (&mut self.hangs, piece) else { return false };
        (hangs.sent_at, hangs.pieces) = (None, hangs.pieces + 1);
        hangs.pieces <= HUNG_PIECES_MAX
    }

    fn on_probe(&mut self, is_refused: bool) {
        if !is_refused {
            self.down_pauses = 0;
            self.is_answering = self.pieces.is_empty();
            return;
        }
        self.was_down = true;
        self.down_pauses += 1;
        self.is_down = !self.has_stored || self.down_pauses > DOWN_PAUSES_MAX;
        self.pause = Some(PAUSE_FIRST.times(1 << (self.down_pauses - 1)));
        self.pieces.push(Piece::Probe);
    }

    fn on_rejected(&mut self, range: Range<usize>, points: u64) {
        (self.has_stored, self.refused_in_a_row) = (true, 0);
        self.result.rejections += 1;
        self.rejected_in_a_row += 1;
        let is_worth_it = self.may_halve && self.rejected_in_a_row <= REJECTED_IN_A_ROW_MAX;
        if range.len() > 1 && is_worth_it {
            self.pieces.extend(halves(range));
        } else {
            self.result.lost += points;
            self.result.rejected += range.len();
            self.name_first_of(range);
        }
    }

    fn on_refused(&mut self, range: Range<usize>, answer: PieceAnswer) {
        self.refused_in_a_row += 1;
        let is_row_over = self.refused_in_a_row > REFUSED_IN_A_ROW_MAX;
        let are_many = self.series.len() - self.refused_from > self.few();
        let was_refused_before =
            range.start >= self.refused_from && are_many && !self.is_whole_round;
        if is_row_over && was_refused_before {
            // None of the rest is asked for once more: each was refused alone already.
            self.next = Some(self.series[range.start]);
            self.refused.extend_from_slice(&self.series[range]);
            self.pieces.retain(|piece| match piece {
                Piece::Of(range) if range.start >= self.refused_from => {
                    self.refused.extend_from_slice(&self.series[range.clone()]);
                    false
                }
                _ => true,
            });
            return;
        }
        if range.len() > 1 && (self.may_halve || !self.must_end) {
            self.pieces.extend(halves(range));
        } else {
            self.are_unanswered |= answer != PieceAnswer::Refused;
            let series = &self.series[range];
            self.refused.extend_from_slice(series);
            if series.len() > 1 {
                self.unhalved.extend_from_slice(series);
            }
        }
        if is_row_over {
            self.refused_in_a_row = 0;
            self.pieces.push(Piece::Probe);
        }
    }

    fn give_up(&mut self) -> Salvaged {
        self.series = std::mem::take(&mut self.refused);
        self.series.sort_unstable();
        // It was read before, so this does not fail.
        let lost = self.message_of(0..self.series.len()).map_or(0, |(_, points)| points);
        self.result.lost += lost;
        (0..self.series.len().min(NAMED_MAX))
            .for_each(|place| self.name_first_of(place..place + 1));
        let mut result = std::mem::take(&mut self.result);
        self.unhalved.sort_unstable();
        // Series of larger pieces are lost with the others, but tried again in the next request.
        let was_alone = |id: &&SeriesId| self.unhalved.binary_search(id).is_err();
        result.dropped = self.series.iter().filter(was_alone).copied().collect();
        result.rejected += self.series.len() - result.dropped.len();
        result.has_hung = self.hangs.is_some() && !result.dropped.is_empty();
        result
    }

    fn name_first_of(&mut self, range: Range<usize>) {
        if self.result.named.len() < NAMED_MAX
            && let Ok((message, _)) = self.message_of(range.start..range.start + 1)
        {
            self.result.named.push(labels(self.request.protocol(), &message));
        }
    }

    fn write(&mut self, piece: &Piece) -> Result<(WriteRequest, u64), BodyError> {
        let (message, points) = match piece {
            Piece::Of(range) => self.message_of(range.clone())?,
            Piece::Greeting => (Vec::new(), 0),
            Piece::Probe => {
                return Ok((probe_like(&self.request, self.unix_now.after(self.passed))?, 0));
            }
        };
        Ok((self.request.with_body(&snappy::encode(&message)?), points))
    }

    fn message_of(&mut self, range: Range<usize>) -> Result<(Vec<u8>, u64), BodyError> {
        let wanted = &self.series[range];
        let passes = |id: SeriesId, _| wanted.binary_search(&id).is_ok();
        let protocol = self.request.protocol();
        let outcome = filter(protocol, &self.message, &mut self.surveyor, passes)?;
        let message = match outcome.filtered {
            Filtered::AllNew => self.message.clone(),
            Filtered::New(message) => message,
            Filtered::NothingNew => Vec::new(),
        };
        Ok((message, outcome.kept.dated().into()))
    }
}

fn is_refusal(answer: PieceAnswer) -> bool {
    matches!(answer, PieceAnswer::Refused | PieceAnswer::Unavailable | PieceAnswer::TimedOut)
}

/// A request with the head of this one, and a sample of our own.
pub fn probe_like(request: &WriteRequest, time: UnixMillis) -> Result<WriteRequest, BodyError> {
    Ok(request.with_body(&snappy::encode(&own_sample(request.protocol(), time))?))
}

/// A message with nothing but a stale marker of our own series.
fn own_sample(protocol: Protocol, time: UnixMillis) -> Vec<u8> {
    let sample = [Sample { value: f64::from_bits(STALE_MARKER), timestamp_ms: time.0 }];
    let labels = [("__name__", PROBE_NAME)];
    match protocol {
        Protocol::V1 => {
            let mut message = WriteRequestBuilder::new();
            message.push(&labels, &sample);
            message.finish()
        }
        Protocol::V2 => {
            let mut message = RequestBuilder::new();
            message.push(&labels, &sample);
            message.finish()
        }
    }
}

/// The two halves of a piece, the first one last; one series has none.
fn halves(range: Range<usize>) -> Vec<Piece> {
    let middle = range.start + range.len().div_ceil(2);
    let both = [middle..range.end, range.start..middle];
    both.into_iter().filter(|half| !half.is_empty()).map(Piece::Of).collect()
}

/// Labels of the first series of a message, in one line.
fn labels(protocol: Protocol, message: &[u8]) -> String {
    let mut text = None;
    // After a fault, a line of the log is shorter.
    let _ = each_series(protocol, message, |labels, _| {
        text.get_or_insert_with(|| describe(labels));
    });
    text.unwrap_or_else(|| describe(&[]))
}

#[cfg(test)]
#[path = "salvage_tests.rs"]
mod tests;
