use super::super::points::Counts;
use super::*;

const LONG: Millis = Millis(30_000);

fn request(protocol: Protocol, series: usize) -> WriteRequest {
    let (mut one, mut two) = (WriteRequestBuilder::new(), RequestBuilder::new());
    // Each series comes twice, as in a batch of two scrapes.
    for timestamp_ms in [1000, 2000] {
        for number in 0..series {
            let labels = [("__name__", "m"), ("n", &*number.to_string())];
            let sample = [Sample { value: 1.0, timestamp_ms }];
            one.push(&labels, &sample);
            two.push(&labels, &sample);
        }
    }
    let message = match protocol {
        Protocol::V1 => one.finish(),
        Protocol::V2 => two.finish(),
    };
    WriteRequest::new(snappy::encode(&message).expect("it is small"), 0, protocol)
}

/// An endpoint that refuses each request with a series whose number `is_bad`, everything in the
/// time of `down`, and whatever has a sample if it `is_full`.
struct Endpoint<F: Fn(usize) -> bool> {
    is_bad: F,
    refusal: PieceAnswer,
    is_full: bool,
    down: Range<u64>,
    stored: u64,
    requests: usize,
}

impl<F: Fn(usize) -> bool> Endpoint<F> {
    fn answer(&mut self, request: &WriteRequest, now: Millis) -> PieceAnswer {
        self.requests += 1;
        let message = snappy::decode(request.body(), 1 << 20).expect("it can be read");
        let text = String::from_utf8_lossy(&message).into_owned();
        let has = |number: usize| {
            let value = number.to_string();
            let label = format!("\u{12}{}{value}\u{12}", char::from(value.len() as u8));
            match request.protocol() {
                Protocol::V1 => text.contains(&label),
                Protocol::V2 => {
                    !message.is_empty()
                        && labels(Protocol::V2, &message).contains(&format!("n=\"{value}\""))
                }
            }
        };
        let is_refused = self.is_full && !message.is_empty() || self.down.contains(&now.0);
        if is_refused || (0..100).any(|it| (self.is_bad)(it) && has(it)) {
            return self.refusal;
        }
        if !text.contains(PROBE_NAME) {
            let counts = Counts::of(request.protocol(), &message).expect("it can be read");
            self.stored += u64::from(counts.dated());
        }
        PieceAnswer::Taken
    }
}

/// The end of a search, and the time that it took.
fn run<F: Fn(usize) -> bool>(
    request: WriteRequest,
    endpoint: &mut Endpoint<F>,
) -> (Option<Salvaged>, Millis) {
    run_with(request, endpoint, Vec::new())
}

fn run_with<F: Fn(usize) -> bool>(
    request: WriteRequest,
    endpoint: &mut Endpoint<F>,
    known: Vec<SeriesId>,
) -> (Option<Salvaged>, Millis) {
    let hasher = SeriesHasher::new(7);
    let salvage = Salvage::new(request, 1 << 20, hasher, known, LONG, UnixMillis(7));
    run_to_end(salvage.expect("it has series"), endpoint)
}

fn run_to_end<F: Fn(usize) -> bool>(
    salvage: Salvage,
    endpoint: &mut Endpoint<F>,
) -> (Option<Salvaged>, Millis) {
    drive(salvage, |piece, now| endpoint.answer(piece, now))
}

/// The end of a search, `None` if the endpoint was down, and the time that it took. Each answer takes 2 ms.
fn drive(
    mut salvage: Salvage,
    mut answer: impl FnMut(&WriteRequest, Millis) -> PieceAnswer,
) -> (Option<Salvaged>, Millis) {
    let mut now = Millis(0);
    loop {
        match salvage.poll(now) {
            SalvageStep::Send(piece) => {
                now = now.after(Millis(2));
                let answer = answer(&piece, now);
                if answer == PieceAnswer::TimedOut {
                    now = now.after(salvage.timeout().unwrap_or(LONG));
                }
                salvage.on_answer(answer);
            }
            SalvageStep::Wait(pause) => now = now.after(pause),
            SalvageStep::Done(result) => return (Some(result), now),
            SalvageStep::Down => return (None, now),
        }
    }
}

/// A search in a request with so many series, of which none was dropped before.
fn search(series: usize, patience: Millis) -> Salvage {
    let (hasher, request) = (SeriesHasher::new(7), request(Protocol::V1, series));
    let salvage = Salvage::new(request, 1 << 20, hasher, Vec::new(), patience, UnixMillis(7));
    salvage.expect("it has series")
}

fn sorted<const N: usize>(mut names: [String; N]) -> Vec<String> {
    names.sort_unstable();
    names.to_vec()
}

fn endpoint<F: Fn(usize) -> bool>(is_bad: F, down: Range<u64>) -> Endpoint<F> {
    Endpoint { is_bad, refusal: PieceAnswer::Refused, is_full: false, down, stored: 0, requests: 0 }
}

#[test]
fn one_bad_series_among_many_is_found_named_and_dropped_after_some_seconds() {
    let mut store = endpoint(|number| number == 41, 0..0);
    let (result, took) = run(request(Protocol::V1, 100), &mut store);
    let result = result.expect("the endpoint takes others");
    assert_eq!((result.stored, result.lost, result.dropped.len()), (198, 2, 1));
    assert_eq!(result.named, [r#"{__name__="m", n="41"}"#]);
    assert_eq!(store.stored, 198, "each other sample is sent once");
    assert!((TRIED_MIN..Millis(8_000)).contains(&took), "{took:?}");
    assert!(store.requests < 30, "{}", store.requests);
    // The next request with it need not wait.
    let (again, took) = run_with(request(Protocol::V1, 100), &mut store, result.dropped);
    assert_eq!(again.map(|it| it.lost), Some(2));
    assert!(took < Millis(100), "{took:?}");
}

#[test]
fn a_bad_series_of_version_2_is_found_too() {
    // Version 2 keeps all symbols in each piece, so this endpoint reads the first series.
    let mut store = endpoint(|number| number == 1, 0..0);
    let (result, _) = run(request(Protocol::V2, 2), &mut store);
    let result = result.expect("the endpoint takes others");
    assert_eq!((result.stored, result.lost), (2, 2));
    assert_eq!(result.named, [r#"{__name__="m", n="1"}"#]);
}

#[test]
fn an_endpoint_that_is_down_costs_nothing_and_a_few_requests() {
    let mut store = endpoint(|_| false, 0..u64::MAX);
    assert_eq!(run(request(Protocol::V1, 100), &mut store).0, None);
    assert!(store.requests <= 2 * REFUSED_IN_A_ROW_MAX as usize, "{}", store.requests);
}

#[test]
fn an_endpoint_that_does_not_answer_gets_nothing_but_a_greeting_until_it_does() {
    let greeted = |endpoint: &mut Endpoint<fn(usize) -> bool>| {
        run_to_end(search(16, LONG).greeting_first(), endpoint)
    };
    let mut store = endpoint((|_| false) as fn(usize) -> bool, 0..u64::MAX);
    assert_eq!((greeted(&mut store).0, store.requests), (None, 1));
    let mut store = endpoint((|number| number == 5) as fn(usize) -> bool, 0..0);
    let (result, _) = greeted(&mut store);
    assert_eq!(result.map(|it| (it.stored, it.lost)), Some((30, 2)));
}

#[test]
fn an_endpoint_that_fails_in_the_midst_and_comes_back_gets_everything() {
    for begin in 1..6 {
        let mut store = endpoint(|number| number == 5, begin * 2..20_000);
        if let (Some(result), _) = run(request(Protocol::V1, 16), &mut store) {
            assert_eq!((result.lost, store.stored), (2, 30), "down from {begin}");
        }
    }
}

#[test]
fn of_a_rejected_request_only_what_is_rejected_alone_is_lost() {
    fn rejecting<F: Fn(usize) -> bool>(is_bad: F) -> Endpoint<F> {
        Endpoint { refusal: PieceAnswer::Rejected, ..endpoint(is_bad, 0..0) }
    }
    let mut store = rejecting(|number| number % 40 == 7);
    let (result, took) = run(request(Protocol::V1, 100), &mut store);
    let result = result.expect("it answers");
    assert_eq!((result.stored, result.lost, store.stored), (194, 6, 194));
    let mut named = result.named;
    named.sort_unstable();
    let expected = ["7", "47", "87"].map(|number| format!(r#"{{__name__="m", n="{number}"}}"#));
    assert_eq!((result.rejected, named), (3, sorted(expected)));
    assert!(result.dropped.is_empty() && took < Millis(200), "{took:?}");
    let mut store = rejecting(|_| true);
    let (result, _) = run(request(Protocol::V1, 100), &mut store);
    assert_eq!(result.map(|it| (it.stored, it.lost)), Some((0, 200)));
    assert!(store.requests < 120, "{}", store.requests);
}

#[test]
fn a_request_of_which_nothing_is_taken_is_given_up_if_a_sample_of_our_own_is_taken() {
    for protocol in [Protocol::V1, Protocol::V2] {
        let mut store = endpoint(|number| number < 2, 0..0);
        let (result, took) = run(request(protocol, 2), &mut store);
        let result = result.expect("the endpoint takes others");
        assert_eq!((result.lost, result.dropped.len()), (4, 2));
        assert!((TRIED_ALONE_MIN..Millis(20_000)).contains(&took), "{took:?}");
        let (again, took) = run_with(request(protocol, 2), &mut store, result.dropped);
        assert_eq!(again.map(|it| it.lost), Some(4));
        assert!(took < Millis(100), "{took:?}");
    }
}

#[test]
fn a_series_for_which_nobody_answers_is_tried_for_longer_and_twice_if_it_is_known() {
    let unavailable = PieceAnswer::Unavailable;
    let mut store = Endpoint { refusal: unavailable, ..endpoint(|number| number == 5, 0..0) };
    let (result, took) = run(request(Protocol::V1, 16), &mut store);
    let dropped = result.expect("the endpoint takes others").dropped;
    assert!((TRIED_ALONE_MIN..Millis(20_000)).contains(&took), "{took:?}");
    let (_, took) = run_with(request(Protocol::V1, 16), &mut store, dropped);
    assert!((PAUSE_FIRST..Millis(2_000)).contains(&took), "{took:?}");
}

/// Twenty refusals in a row end no round in which there are series that were never sent alone.
#[test]
fn only_series_that_were_refused_alone_are_dropped_however_many_are_and_whatever_else_fails() {
    for (is_bad, down) in [
        ((|number| number % 2 == 0) as fn(usize) -> bool, 0..0),
        (|number| number % 7 == 0, 40..90),
        (|number| number < 30, 10..3_000),
    ] {
        let mut store = endpoint(is_bad, down.clone());
        let (result, _) = run(request(Protocol::V1, 100), &mut store);
        let bad = (0..100).filter(|number| is_bad(*number)).count();
        if let Some(result) = result {
            assert_eq!((result.dropped.len(), result.lost), (bad, 2 * bad as u64), "{down:?}");
            assert_eq!(store.stored, 200 - 2 * bad as u64, "{down:?}");
        }
    }
}

#[test]
fn one_of_several_servers_that_fails_costs_no_series_though_they_take_requests_in_turn() {
    for servers in [2, 3] {
        let (mut store, mut turn) = (endpoint(|number| number == 5, 0..0), 0);
        let (result, took) = drive(search(100, LONG), |piece, now| {
            turn += 1;
            match turn % servers {
                0 => PieceAnswer::Unavailable,
                _ => store.answer(piece, now),
            }
        });
        let result = result.expect("it takes others");
        assert_eq!((result.stored, result.lost), (198, 2), "{servers}");
        assert!(took < Millis(30_000), "{took:?}");
    }
}

#[test]
fn a_series_that_is_taken_again_is_found_among_those_that_are_dropped_at_once() {
    let mut store = endpoint(|number| number < 30, 0..0);
    let (result, _) = run(request(Protocol::V1, 100), &mut store);
    let known = result.expect("the endpoint takes others").dropped;
    assert_eq!(known.len(), 30);
    let mut store = endpoint(|number| number < 3, 0..0);
    let (result, _) = run_with(request(Protocol::V1, 100), &mut store, known);
    let result = result.expect("the endpoint takes others");
    assert!((20..=27).contains(&result.recovered.len()), "{}", result.recovered.len());
}

#[test]
fn nothing_is_dropped_by_an_endpoint_whose_disk_fills_after_the_first_piece() {
    let mut store = endpoint(|_| false, 0..0);
    let (result, took) = drive(search(16, LONG), |piece, now| {
        let answer = store.answer(piece, now);
        store.is_full = true;
        answer
    });
    assert!(result.is_none() && took < Millis(10_000), "{result:?} {took:?}");
}

#[test]
fn an_endpoint_that_asks_for_pauses_gets_each_piece_after_one() {
    let (mut store, mut free_at) = (endpoint(|number| number == 5, 0..0), Millis(0));
    let (result, _) = drive(search(16, LONG), |piece, now| {
        // One request a second.
        if now < free_at {
            return PieceAnswer::Busy;
        }
        free_at = now.after(Millis(1_000));
        store.answer(piece, now)
    });
    assert_eq!(result.map(|it| (it.stored, it.lost)), Some((30, 2)));
    assert_eq!(store.stored, 30, "none of it comes twice");
}

/// A hand-over whose time was used up by other requests.
fn hurried() -> Salvage {
    search(100, Millis(0)).halving_until(Millis(2_000)).ending_soon()
}

#[test]
fn pauses_and_short_failures_cost_nothing_though_a_hand_over_has_no_time_left() {
    let rejecting = |is_bad: fn(usize) -> bool| Endpoint {
        refusal: PieceAnswer::Rejected,
        ..endpoint(is_bad, 0..0)
    };
    let (mut store, mut turn) = (rejecting(|number| number == 5), 0);
    let (result, _) = drive(hurried(), |piece, now| {
        turn += 1;
        if turn % 3 > 0 { PieceAnswer::Busy } else { store.answer(piece, now) }
    });
    assert_eq!(result.map(|it| (it.stored, it.lost)), Some((198, 2)));
    let mut store = endpoint(|_| false, 10..50);
    if let (Some(result), _) = run_to_end(hurried(), &mut store) {
        assert_eq!((result.lost, store.stored), (0, 200));
    }
}

#[test]
fn a_failure_at_any_moment_costs_no_good_series_whoever_waits() {
    for begin in (2..100).step_by(9) {
        // Some of the bad ones are found before it, and refused for its sake in a later round.
        for (bad, length) in [(5, 15), (5, 90), (30, 3_000)] {
            for is_handover in [false, true] {
                let salvage = if is_handover { hurried() } else { search(100, LONG) };
                let mut store = endpoint(|number| number < bad, begin..begin + length);
                if let (Some(result), _) = run_to_end(salvage, &mut store) {
                    let case = (begin, bad, length, is_handover);
                    assert_eq!(result.lost, 2 * bad as u64, "{case:?}");
                }
            }
        }
    }
}

#[test]
fn a_few_series_that_were_dropped_lately_are_each_asked_for_again() {
    let known = |bad: usize| {
        let (result, _) = run(request(Protocol::V1, 300), &mut endpoint(|it| it < bad, 0..0));
        result.expect("the endpoint takes others").dropped
    };
    let mut store = endpoint(|number| number < 25, 0..0);
    let (result, _) = run_with(request(Protocol::V1, 300), &mut store, known(30));
    assert_eq!(result.map(|it| (it.lost, it.recovered.len())), Some((50, 5)));
}

#[test]
fn an_endpoint_that_comes_and_goes_costs_no_good_series() {
    for (period, phase) in [300, 900, 1_700, 2_600].map(|it| (it, it / 3)) {
        let mut store = endpoint(|number| number == 5, 0..0);
        let (result, _) =
            drive(search(40, LONG), |piece, now| match (now.0 + phase) / period % 2 {
                0 => store.answer(piece, now),
                _ => PieceAnswer::Refused,
            });
        assert!(result.is_none_or(|it| it.lost == 2), "{period}");
    }
}

#[test]
fn a_hand_over_whose_time_ends_loses_small_pieces() {
    let mut store = endpoint(|number| number % 20 == 0, 0..0);
    let (result, _) = run_to_end(hurried().halving_until(Millis(40)), &mut store);
    let lost = result.expect("it takes others").lost;
    assert!(lost < 60, "{lost} of 200");
}

#[test]
fn series_that_there_was_no_time_to_find_are_not_dropped_the_next_time() {
    let mut store = endpoint(|number| number == 5, 0..0);
    let (result, _) = run_to_end(hurried().halving_until(Millis(0)), &mut store);
    let result = result.expect("it takes others");
    assert_eq!((result.lost, result.rejected, result.dropped.len()), (100, 50, 0));
}

#[test]
fn nothing_is_given_up_where_only_empty_requests_are_taken() {
    let mut store = Endpoint { is_full: true, ..endpoint(|_| false, 0..0) };
    for count in [1, 2, 100] {
        assert_eq!(run(request(Protocol::V1, count), &mut store).0, None);
    }
}

#[test]
fn where_a_part_of_an_endpoint_is_down_its_series_are_tried_for_long() {
    let mut store = endpoint(|number| number % 3 == 0, 0..0);
    let (result, took) = run(request(Protocol::V1, 99), &mut store);
    assert_eq!(result.map(|it| it.dropped.len()), Some(33));
    assert!(took >= LONG, "{took:?}");
}

fn hanging<F: Fn(usize) -> bool>(is_bad: F, down: Range<u64>) -> Endpoint<F> {
    Endpoint { refusal: PieceAnswer::TimedOut, ..endpoint(is_bad, down) }
}

#[test]
fn a_series_over_which_the_endpoint_hangs_is_found_among_those_of_a_whole_batch() {
    let mut store = hanging(|number| number == 41, 0..0);
    let (result, took) = run_to_end(search(2_000, LONG).after_timeout(), &mut store);
    assert_eq!(result.map(|it| (it.stored, it.lost)), Some((3_998, 2)));
    assert!(took < Millis(21_000), "{took:?}");
}

#[test]
fn a_hand_over_finds_two_hanging_series_in_the_rest_of_its_30_seconds() {
    for bad in 1..=2 {
        let mut store = hanging(|number| number < bad, 0..0);
        let (result, took) =
            run_to_end(search(2_000, LONG).ending_soon().after_timeout(), &mut store);
        assert_eq!(result.map(|it| it.dropped.len()), Some(bad));
        assert!(took < Millis(21_000), "{bad}: {took:?}");
    }
}

#[test]
fn nothing_is_given_up_where_all_of_an_endpoint_hangs_or_a_part_of_it() {
    let mut store = hanging(|_| false, 0..u64::MAX);
    assert_eq!(run_to_end(hurried().after_timeout(), &mut store).0, None);
    assert_eq!(store.requests, 1);
    let mut store = hanging(|number| number % 3 == 0, 0..0);
    assert_eq!(run_to_end(hurried().after_timeout(), &mut store).0, None);
}

#[test]
fn a_slow_endpoint_gets_more_time_for_each_piece() {
    let mut salvage = search(16, LONG).after_timeout();
    for now in [0, 10] {
        assert!(matches!(salvage.poll(Millis(now)), SalvageStep::Send(_)));
        salvage.on_answer(PieceAnswer::Taken);
    }
    assert!(matches!(salvage.poll(Millis(3_010)), SalvageStep::Send(_)));
    assert_eq!(salvage.timeout(), Some(Millis(12_000)));
}

#[test]
fn a_last_round_in_which_the_endpoint_was_down_does_not_count() {
    let mut before = endpoint(|number| number == 5, 0..0);
    let mut restarted = endpoint(|_| false, 6_000..7_500);
    let (result, _) = drive(search(16, LONG), |piece, now| match now.0 {
        ..6_000 => before.answer(piece, now),
        _ => restarted.answer(piece, now),
    });
    assert_eq!(result.map(|it| (it.stored, it.lost)), Some((32, 0)));
}

fn samples_of(piece: &WriteRequest) -> u32 {
    let message = snappy::decode(piece.body(), 1 << 20).expect("it can be read");
    Counts::of(piece.protocol(), &message).expect("it can be read").dated()
}

#[test]
fn each_of_many_refused_series_has_its_turn_long_before_the_last_round() {
    let mut store = endpoint(|number| number < 50, 0..0);
    let mut asked = std::collections::BTreeSet::new();
    drive(search(100, Millis(120_000)), |piece, now| {
        if (2_000..100_000).contains(&now.0) && samples_of(piece) == 2 {
            asked.insert(piece.digest());
        }
        store.answer(piece, now)
    });
    assert_eq!(asked.len(), 50);
}

#[test]
fn a_tenth_of_a_request_is_given_up_soon_though_it_makes_a_long_row_of_refusals() {
    let (result, took) = run(request(Protocol::V1, 300), &mut endpoint(|it| it < 25, 0..0));
    assert_eq!(result.map(|it| it.dropped.len()), Some(25));
    assert!(took < Millis(10_000), "{took:?}");
}

#[test]
fn a_hand_over_sends_the_largest_pieces_first() {
    let (mut store, mut sizes) = (endpoint(|number| number % 20 == 0, 0..0), Vec::new());
    drive(hurried(), |piece, now| {
        sizes.push(samples_of(piece));
        store.answer(piece, now)
    });
    assert!(sizes[..20].is_sorted_by(|one, next| one >= next), "{sizes:?}");
}
