use super::*;
use crate::election::source::{Certainty, SourceId};
use crate::wire::remote_write::samples::{Role, RoughValue};
use crate::wire::remote_write::series::SeriesId;

const START: i64 = 1_800_000_000_000;
const BOTH: [(&str, &str); 2] = [("a", "1234"), ("b", "5678")];

struct Group {
    watch: SilentSeats,
    hasher: SeriesHasher,
    now: Millis,
    events: Vec<SilenceEvent>,
}

impl Group {
    /// Returns a group whose shards `a` and `b` have pushed for a minute.
    fn of_two_shards() -> Group {
        let mut group = Group {
            watch: SilentSeats::default(),
            hasher: SeriesHasher::new(1),
            now: Millis(0),
            events: Vec::new(),
        };
        group.run(6, &BOTH);
        group
    }

    fn unix_now(&self) -> UnixMillis {
        UnixMillis(START).after(self.now)
    }

    /// Runs rounds of 10 s. Each source has its own seat, and one target for each digit. A letter
    /// stands for the pod of the source with that name.
    fn run(&mut self, rounds: usize, sources: &[(&str, &str)]) {
        let seat = |name: &str| u64::from(name.as_bytes()[0]);
        let seated = Vec::from_iter(sources.iter().map(|(name, _)| Seated {
            id: SourceId(seat(name)),
            name: (*name).into(),
            seat: GroupId(seat(name)),
            is_promoted: true,
            is_placed: true,
            is_live: true,
            targets_fate: TargetsFate::Watched,
            certainty: Some(Certainty::Certain),
        }));
        for _ in 0..rounds {
            self.now = self.now.after(Millis(10_000));
            for (name, targets) in sources {
                targets.chars().for_each(|it| self.scrape(name, &it.to_string()));
            }
            let seat_name = |it: GroupId| Some(format!("seat {}", it.0 as u8 as char));
            let at = (self.now, self.unix_now());
            self.events.extend(self.watch.review(&seated, seat_name, at));
        }
    }

    fn scrape(&mut self, source: &str, instance: &str) {
        let target = self.hasher.target(b"app", instance.as_bytes());
        let up = Sample {
            series: SeriesId(target.0.into()),
            time: self.unix_now(),
            target,
            kind: Kind::Value,
            role: Role::Up,
            value: RoughValue::default(),
        };
        if self.watch.on_up(&source.into(), &up) {
            self.watch.set_name(target, ["app".into(), instance.into()], instance.into());
        }
    }

    fn silent(&self) -> Vec<String> {
        self.watch.silent().into_iter().map(|it| it.seat).collect()
    }
}

#[test]
fn a_dead_shard_is_silent_until_it_returns_and_then_its_gap_is_reported() {
    let mut group = Group::of_two_shards();
    group.run(10, &BOTH[..1]);
    assert_eq!(group.silent(), ["seat b"]);
    group.run(10, &BOTH);
    let [SilenceEvent::Ended(ended), SilenceEvent::Settled(_, gaps)] = &group.events[..] else {
        panic!("{:?}", group.events)
    };
    assert_eq!((&**ended, gaps.len(), group.watch.has_silences()), ("seat b", 1, false));
    assert!(gaps[0][0] <= START + 70_000 && gaps[0][1] >= START + 160_000, "{gaps:?}");
}

#[test]
fn a_shard_whose_targets_go_on_elsewhere_ends_without_a_word() {
    for sources in [&[("a", "12345678")][..], &[("a", "1234"), ("c", "5678")]] {
        let mut group = Group::of_two_shards();
        group.run(20, sources);
        assert_eq!((group.watch.has_silences(), group.events), (false, vec![]));
    }
}

#[test]
fn the_pods_of_removed_shards_are_not_missed() {
    for targets in ["bc", "bc5"] {
        let mut group = Group::of_two_shards();
        group.run(6, &[("a", "1234"), ("b", "678"), ("c", targets)]);
        group.run(1, &[("a", "1234"), ("c", targets)]);
        group.run(20, &[("a", "12345678")]);
        assert!(!group.watch.has_silences(), "{targets}");
    }
}

#[test]
fn a_dead_shard_is_missed_for_the_pod_of_one_that_goes_on() {
    let mut group = Group::of_two_shards();
    group.run(70, &[("a", "12345678"), ("b", "ab")]);
    group.run(10, &[("a", "12345678")]);
    assert_eq!(group.silent(), ["seat b"]);
}

#[test]
fn the_pause_of_a_reshard_is_no_loss_unless_it_is_long_or_new_pods_end_it() {
    let (resharded, renamed) = (&[("a", "12345678")][..], &[("a", "1234"), ("c", "5678")][..]);
    for (rounds, sources, losses) in [(8, resharded, 0), (20, resharded, 1), (8, renamed, 1)] {
        let mut group = Group::of_two_shards();
        group.run(rounds, &BOTH[..1]);
        assert_eq!(group.silent(), ["seat b"]);
        group.run(10, sources);
        let [SilenceEvent::Ended(_), SilenceEvent::Settled(_, gaps)] = &group.events[..] else {
            panic!("{:?}", group.events)
        };
        assert_eq!((gaps.len(), group.watch.has_silences()), (losses, false));
    }
}

#[test]
fn one_target_that_all_shards_have_does_not_hide_a_dead_one() {
    let mut group = Group::of_two_shards();
    group.run(10, &[("a", "12345")]);
    assert_eq!(group.silent(), ["seat b"]);
}

#[test]
fn the_next_leader_misses_a_shard_that_died_before_or_during_the_change() {
    for dead_rounds in [0, 10] {
        let mut group = Group::of_two_shards();
        group.run(dead_rounds, &BOTH[..1]);
        let listed = group.watch.list(group.unix_now());
        group.hasher = SeriesHasher::new(2);
        group.watch = SilentSeats::resumed(&listed, &group.hasher, group.unix_now(), group.now);
        group.run(10, &BOTH[..1]);
        assert_eq!(group.silent(), ["seat b"]);
        group.watch.retire("seat b", group.unix_now());
        assert!(!group.watch.has_silences());
    }
}
