//! The ledger of a group, under any order of requests, answers and elections.
//!
//! Claims:
//! * Nothing panics, and no invariant of the ledger fails.
//! * A ledger with its shortcuts sends, releases and counts exactly as one without them. Each seed
//!   `steps-differ-in-*` fails if that input is left out of the key of a repeated step.

use highlander::base::out_of_order::OutOfOrder;
use highlander::base::time::{Millis, UnixMillis};
use highlander::election::source::SourceId;
use highlander::ledger::group_ledger::{
    Admission, Answer, Batch, GroupLedger, LedgerSettings, LimitKind, Room,
};
use highlander::ledger::state::sources::RankedSource;
use highlander::wire::remote_write::samples::{Kind, Role, RoughValue, Sample, TargetId};
use highlander::wire::remote_write::series::SeriesId;

use crate::choices::Choices;

const STEP_MS: i64 = 16_000;
const SOURCES: usize = 3;
/// Each series with its target, in the order of a scrape.
const SERIES: [(u128, u64, Role); 6] = [
    (1, 1, Role::Up),
    (2, 1, Role::Plain),
    (3, 1, Role::Plain),
    (4, 2, Role::Plain),
    (5, 2, Role::Plain),
    (6, 2, Role::Up),
];

/// A run of a thousand inputs shows as much as a longer one, and takes milliseconds.
const BYTES_MAX: usize = 4000;

pub fn on_input(bytes: &[u8]) {
    let bytes = &bytes[..bytes.len().min(BYTES_MAX)];
    assert_eq!(run(true, bytes), run(false, bytes));
}

/// Returns all that the ledger has done. Most choices are those of healthy replicas.
fn run(uses_fast_path: bool, bytes: &[u8]) -> Vec<String> {
    let choices = &mut Choices::of(bytes);
    let out_of_order = choices.one_of(&[OutOfOrder::Refused, OutOfOrder::Allowed]);
    let mut ledger = GroupLedger::new(LedgerSettings {
        hold_window: Millis(60_000),
        gap_wait: Millis(120_000),
        out_of_order,
        coverage_min: 50,
        uses_fast_path,
    });
    let source = |id| RankedSource {
        id: SourceId(id),
        seat: 0,
        is_live: true,
        defers_to_preferred: false,
        sender: Default::default(),
    };
    let mut ranked = [0, 1, 2].map(source);
    let mut times: [i64; SOURCES] = std::array::from_fn(|_| 1000 * choices.below(16) as i64);
    let (mut now, mut in_flight, mut done) = (Millis(0), Vec::<Batch>::new(), Vec::new());
    ledger.on_election(&ranked[..2 + choices.below(2)]);
    while !choices.is_over() {
        match choices.below(32) {
            0 => {
                ranked.swap(0, choices.below(3));
                ranked[choices.below(3)].is_live = !choices.once_in(2);
                ledger.on_election(&ranked);
                ledger.set_room(choices.one_of(&[
                    Room::Enough,
                    Room::Enough,
                    Room::Short,
                    Room::Full,
                ]));
            }
            1..12 if !in_flight.is_empty() => {
                let retry_after = None;
                let answer = match choices.below(16) {
                    0 => Answer::Failed { retry_after },
                    1 => choices.one_of(&[
                        Answer::Denied,
                        Answer::Rejected,
                        Answer::Throttled { retry_after, quota: LimitKind::Rate },
                        Answer::Throttled { retry_after, quota: LimitKind::Series },
                    ]),
                    _ => Answer::Stored,
                };
                ledger.on_answer(in_flight.remove(0), answer, now);
            }
            kind => {
                let known = (0..SOURCES).filter(|it| ledger.counts(SourceId(*it as u64)).is_some());
                let next = known.min_by_key(|it| times[*it]).expect("two are known");
                let source = if kind == 12 { choices.below(2) } else { next };
                let samples = scrape(choices, &mut times[source]);
                now = now.max(Millis(times[source].unsigned_abs()));
                ledger.set_present(UnixMillis(now.0 as i64));
                match ledger.on_request(SourceId(source as u64), &samples, now) {
                    Admission::Taken { batch, is_held, .. } => {
                        done.push(format!("{is_held} {:?}", batch.as_ref().map(|it| &it.places)));
                        in_flight.extend(batch);
                    }
                    refused => done.push(format!("{refused:?}")),
                }
            }
        }
        ledger.on_tick(now);
        ledger.assert_invariants();
        while let Some(batch) = ledger.poll_batch(now) {
            done.push(format!("{:?} {:?}", batch.request, batch.places));
            in_flight.push(batch);
        }
        let mut released = Vec::from_iter(std::iter::from_fn(|| ledger.poll_released()));
        released.sort_unstable();
        done.push(format!("{released:?}"));
    }
    done.push(format!("{:?}", [0, 1, 2].map(|id| ledger.counts(SourceId(id)))));
    done
}

/// Returns the samples of one or two scrapes of two targets, each with `up` and two other series.
/// All have the same history until one is disturbed, so the ledger repeats its steps.
fn scrape(choices: &mut Choices<'_>, time: &mut i64) -> Vec<Sample> {
    let mut samples = Vec::new();
    for _ in 0..if choices.below(16) == 1 { 2 } else { 1 } {
        let odd = choices.below(64);
        *time +=
            [0, -STEP_MS, 2 * STEP_MS, STEP_MS / 2, STEP_MS + 900].get(odd).unwrap_or(&STEP_MS);
        let sample = |(series, target, role)| Sample {
            series: SeriesId(series),
            time: UnixMillis(*time),
            target: TargetId(target),
            kind: match role {
                _ if odd != 5 => Kind::Value,
                Role::Up => Kind::Down,
                _ => Kind::StaleMarker,
            },
            role,
            value: RoughValue::default(),
        };
        let mut all = Vec::from(SERIES.map(sample));
        all.retain(|it| odd != if it.role == Role::Up { 6 } else { 7 });
        disturb(choices, &mut all);
        samples.extend(all);
    }
    samples
}

/// Now and then makes one sample of a scrape differ from its neighbours.
fn disturb(choices: &mut Choices<'_>, samples: &mut Vec<Sample>) {
    let (how, place) = (choices.below(16), choices.below(samples.len() as u8));
    let sample = &mut samples[place];
    match how {
        1 | 2 => _ = samples.remove(place),
        3 => sample.time.0 -= STEP_MS / 4,
        4 => sample.time.0 += STEP_MS * 3 / 4,
        5 => sample.kind = if sample.role == Role::Up { Kind::Down } else { Kind::StaleMarker },
        6 | 7 => samples.swap(0, place),
        _ => {}
    }
}
