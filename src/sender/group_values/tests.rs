use rand::rngs::Xoshiro256PlusPlus as Dice;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use twox_hash::XxHash3_64;

use super::*;
use crate::sender::facts::{Saved, Values};

/// One connection of a client.
#[derive(Clone, Copy, Default)]
struct Line {
    tenant: &'static str,
    address: u32,
    replica: u64,
    is_pooled: bool,
    now: u64,
}

impl Line {
    fn at(address: u32) -> Line {
        Line { address, ..Line::default() }
    }

    /// Sends requests, and returns their groups, with a `!` if unattributed. In a request, `east` is
    /// a series of that value's target 0, and `east+12` has the `up` of its targets 1 and 2. `east*3` is
    /// three results of rules.
    fn send(self, values: &mut GroupValues, requests: &str) -> String {
        let mut last: Option<Found> = None;
        let groups = requests.split(", ").map(|request| {
            let tallies = Vec::from_iter(request.split_whitespace().map(|it| tally(it, self.now)));
            let origin = Origin {
                tenant: self.tenant.as_bytes(),
                address: self.address.to_be_bytes().into(),
                source: b"",
                connection: last.as_ref().map(|it| &*it.group),
                replica: Some(self.replica),
                is_pooled: self.is_pooled,
            };
            last = values.on_request(&tallies, &origin, Millis(self.now));
            last.as_ref().map_or("?".into(), |Found { group, is_unattributed, .. }| {
                String::from_utf8_lossy(group).into_owned()
                    + if *is_unattributed { "!" } else { "" }
            })
        });
        Vec::from_iter(groups).join(", ")
    }
}

fn tally(text: &str, now: u64) -> GroupTally {
    if let Some((value, results)) = text.split_once('*') {
        let series = results.parse().expect("a number");
        return GroupTally { series, has_results: true, ..tally(value, now) };
    }
    let (value, ups) = text.split_once('+').unwrap_or((text, ""));
    let hash = |target: char| XxHash3_64::oneshot(format!("{value} {target}").as_bytes());
    let (ups, target) = (
        ups.chars().map(|it| (hash(it), now as i64)).collect(),
        hash(ups.chars().next().unwrap_or('0')),
    );
    GroupTally {
        value: value.as_bytes().into(),
        metrics: 1,
        ups,
        target,
        has_results: false,
        series: 1,
    }
}

#[test]
fn a_request_belongs_to_the_value_of_most_of_its_senders_targets() {
    for (requests, expected) in [
        (", east, db east+1, db, west, ", "?, east, east, east, east, east"),
        ("east+123 db+1, db+2, db+1 es", "east, east, east"),
        ("east+123, disks+1 east, disks+2", "east, east, east"),
        ("east+1, east+2, east+3, disks+1, disks+2", "east, east, east, east, east"),
        ("disks+1, east+1, east+2, disks+1", "disks, east, east, east"),
        ("z+123 a+1, a+1, a+1, a+1, a+2", "z, z, z, z, z"),
        ("b+1 a+1, a+1 b+1, b+1", "a, a, a"),
        ("db+123 +1, db+1", ", "),
    ] {
        assert_eq!(Line::at(1).send(&mut GroupValues::default(), requests), expected, "{requests}");
    }
}

#[test]
fn all_results_of_a_ruler_reach_one_group_however_they_are_batched() {
    for (requests, expected) in [
        ("east*1 west*1, east*1, west*1, west*1 east*1", ", , , "),
        ("east*1, west*1, east*1, west*1", "east, , , "),
        ("east*90 db*5, db*5, east*9", "east, east, east"),
        ("east*90, db*5, db*5 east*1", "east, east, east"),
        // A server's rules may come before its first `up`.
        ("east*1 db*1, east+12, db*9", ", east, east"),
    ] {
        assert_eq!(Line::at(1).send(&mut GroupValues::default(), requests), expected, "{requests}");
    }
    let pooled = Line { is_pooled: true, ..Line::at(1) };
    let groups = pooled.send(&mut GroupValues::default(), "east*1, west*1, east*1");
    assert_eq!(groups, "east, west, east", "these may be two rulers");
}

#[test]
fn a_server_with_a_known_exporter_is_no_ruler_before_its_first_up() {
    let values = &mut GroupValues::default();
    assert_eq!(Line::at(1).send(values, "east+123 db"), "east");
    assert_eq!(Line::at(2).send(values, "east*1 db, db"), "east, east");
}

#[test]
fn the_note_on_a_value_that_is_a_group_too_names_the_address() {
    let values = &mut GroupValues::default();
    Line::at(1).send(values, "east+123, west*1");
    let names_address =
        |values: &GroupValues| values.doubts().iter().any(|it| it.contains("from 0.0.0.1"));
    assert!(values.doubts().len() == 1 && !names_address(values));
    Line::at(2).send(values, "west+456");
    assert!(names_address(values));
}

#[test]
fn an_established_value_stays_while_it_has_targets_and_ends_without_them() {
    let values = &mut GroupValues::default();
    let mut rounds = |seconds: std::ops::Range<u64>, request| {
        let all = seconds
            .step_by(10)
            .map(|it| Line { now: it * 1000, ..Line::at(1) }.send(values, request));
        let mut groups = Vec::from_iter(all);
        groups.dedup();
        groups
    };
    assert_eq!(rounds(0..200, "east+12 db+1"), ["east"]);
    assert_eq!(rounds(200..1000, "east+1 db+123456789"), ["east"]);
    assert_eq!(rounds(1000..1200, "db+123456789"), ["east", "db"]);
}

#[test]
fn thousands_of_targets_outnumber_hundreds() {
    let targets = |count: u32| String::from_iter((0x100..0x100 + count).filter_map(char::from_u32));
    let requests = format!("a+{} z+{}, a+1", targets(700), targets(2000));
    assert_eq!(Line::at(1).send(&mut GroupValues::default(), &requests), "z, z");
}

#[test]
fn behind_one_address_a_connection_keeps_its_group() {
    let values = &mut GroupValues::default();
    for (group, ups) in [("east", "123"), ("west", "12"), ("east", "1")] {
        let groups = Line::at(1).send(values, &format!("{group}+{ups} db, db"));
        assert_eq!(groups, format!("{group}, {group}"));
    }
}

#[test]
fn a_cluster_that_joins_at_a_shared_address_is_not_taken_for_the_first() {
    let values = &mut GroupValues::default();
    (0..2).for_each(|replica| _ = Line { replica, ..Line::at(1) }.send(values, "east+123"));
    assert_eq!(Line::at(1).send(values, "west, west+1"), "west, west");
}

#[test]
fn behind_a_pooling_balancer_the_target_decides_and_the_rest_is_reported() {
    let (values, line) = (&mut GroupValues::default(), Line { is_pooled: true, ..Line::at(1) });
    let groups = line.send(values, "east+123 db, west+1 search, db, search, east, north");
    assert_eq!(groups, "east, west, east, west, east, north");
    assert_eq!(line.send(values, "west+1 db, db"), "west, !");
}

#[test]
fn a_replica_at_a_new_address_learns_from_the_targets_of_the_other() {
    let values = &mut GroupValues::default();
    Line::at(1).send(values, "disks+1, east+123 disks+12");
    assert!(values.is_foreign(b"", b"disks") && !values.is_foreign(b"", b"east"));
    assert_eq!(Line::at(2).send(values, "disks+1, disks+2 east, east+1"), "east, east, east");
}

#[test]
fn a_replica_that_has_never_sent_two_values_together_follows_the_one_that_has() {
    let values = &mut GroupValues::default();
    let at = |address, second: u64| Line { now: second * 1000, ..Line::at(address) };
    // The third address has two replica names, and so may have two clusters.
    Line { replica: 1, ..Line::at(3) }.send(values, "east+123");
    for second in (0..200).step_by(10) {
        for address in 1..=3 {
            assert_eq!(at(address, second).send(values, "east+123"), "east");
            assert_eq!(at(address, second).send(values, "db+1"), "db");
        }
    }
    assert_eq!(at(1, 200).send(values, "east+123 db+1"), "east");
    let groups = [2, 3, 2].map(|address| at(address, 200).send(values, "db+1"));
    assert_eq!(groups, ["east", "db", "east"]);
}

#[test]
fn a_new_replica_finds_its_group_by_a_target_that_came_before_the_others_majority() {
    for first_round in [
        "disks+1, east+1, east+2",
        "east+1, disks+1, east+2",
        "east+1, disks+1, disks+2, east+2, east+3",
    ] {
        let values = &mut GroupValues::default();
        Line::at(1).send(values, first_round);
        assert_eq!(Line::at(2).send(values, "disks+1"), "east", "{first_round}");
        assert_eq!(Line::at(3).send(values, "east+1"), "east", "{first_round}");
    }
}

#[test]
fn a_senders_first_guesses_leave_no_doubt_about_its_targets_in_any_order() {
    for seed in 0..500 {
        let (dice, values) = (&mut Dice::seed_from_u64(seed), &mut GroupValues::default());
        let mut targets = ["east+0", "east+1", "east+2", "a+0", "b+0", "c+0", "x+0", "y+0", "z+0"];
        targets.shuffle(dice);
        // A request can end anywhere, also between a target's series and its `up`.
        let parts = targets.iter().flat_map(|it| [&it[..it.len() - 2], it]);
        let round =
            String::from_iter(parts.flat_map(|it| [it, [" ", ", "][dice.random_range(0..2)]]));
        Line::at(1).send(values, round.repeat(2).trim_end_matches([',', ' ']));
        for (address, target) in (2..).zip(targets) {
            assert_eq!(Line::at(address).send(values, target), "east", "{target} after {round}");
        }
    }
}

#[test]
fn at_a_shared_address_a_guess_that_proved_foreign_contests_no_target() {
    let values = &mut GroupValues::default();
    Line { replica: 1, ..Line::at(1) }.send(values, "a+1 b+1");
    Line::at(1).send(values, "east+123 a+1 b+1");
    assert_eq!(Line::at(2).send(values, "b+1"), "east");
}

#[test]
fn the_earlier_targets_of_a_shared_address_are_given_to_no_group() {
    let values = &mut GroupValues::default();
    Line { replica: 1, ..Line::at(1) }.send(values, "disks+1");
    Line::at(1).send(values, "east+123 disks+2");
    assert_eq!(Line::at(2).send(values, "disks+1"), "disks");
}

#[test]
fn a_restart_keeps_each_senders_group() {
    let mut before = Values::default();
    for (address, group) in [(1, "east"), (2, "west")] {
        Line::at(address).send(&mut before.groups, &format!("{group}+123 disks+12"));
    }
    let written = before.save(Millis(0)).encode();
    for file in [&written, include_str!("../../../tests/released/groups-1.json")] {
        let saved = Saved::parse(file.as_bytes()).expect("it can be read");
        let values = &mut Values::restored(saved, Millis(0)).groups;
        let groups =
            [1, 2].map(|it| Line { now: 300_000, ..Line::at(it) }.send(values, "disks+1, disks+2"));
        assert_eq!(groups, ["east, east", "west, west"]);
    }
    assert!((0..written.len()).all(|end| Saved::parse(&written.as_bytes()[..end]).is_none()));
}

/// Returns a node whose client at `address` has established `group`, and has an exporter's `db`.
fn node_with(group: &str, address: u32) -> Values {
    let mut node = Values::default();
    for now in [0, 30_000, 60_000, 130_000] {
        let requests = format!("{group}+123456789 db");
        Line { now, ..Line::at(address) }.send(&mut node.groups, &requests);
    }
    node
}

fn tell(from: &Values, to: &mut Values, now: u64) {
    for fact in from.facts(Millis(now)) {
        let sent = serde_json::to_string(&fact).expect("it can be written");
        to.on_fact(serde_json::from_str(&sent).expect("it can be read"), Millis(now));
    }
}

#[test]
fn a_node_passes_on_what_it_was_told_only_just_after_another_has_joined() {
    let mut second = Values::default();
    tell(&node_with("east", 1), &mut second, 130_000);
    second.on_node_joined(Millis(200_000));
    for (now, expected) in [(201_000, "east"), (260_000, "db")] {
        let mut third = Values::default();
        tell(&second, &mut third, now);
        assert_eq!(Line { now, ..Line::at(1) }.send(&mut third.groups, "db"), expected);
    }
}

#[test]
fn an_exporter_that_two_clusters_have_leads_to_neither_on_any_node() {
    let now = 130_000;
    let (mut east, west) = (node_with("east", 1), node_with("west", 2));
    let (mut told_by_both, mut told_by_one) = (Values::default(), Values::default());
    [&east, &west].into_iter().for_each(|it| tell(it, &mut told_by_both, now));
    tell(&west, &mut east, now);
    tell(&east, &mut told_by_one, now);
    for mut node in [east, told_by_both, told_by_one] {
        assert_eq!(Line { now, ..Line::at(3) }.send(&mut node.groups, "db"), "");
    }
}

#[test]
fn a_tenant_with_ever_new_clients_costs_no_other_its_evidence() {
    let (values, good) = (&mut GroupValues::default(), Line { tenant: "good", ..Line::at(1) });
    good.send(values, "east+1");
    (0..ENTRIES_MAX as u32).for_each(|address| _ = Line::at(address).send(values, "a+1"));
    assert!(values.entries <= ENTRIES_MAX + 2);
    assert_eq!(good.send(values, "db"), "east");
}

#[test]
fn nothing_recent_is_swept_below_the_limit() {
    let values = &mut GroupValues::default();
    (0..ENTRIES_MAX as u32 / 2 - 9).for_each(|address| _ = Line::at(address).send(values, "a+1"));
    assert_eq!(Line { now: SWEEP_INTERVAL.0, ..Line::at(1) }.send(values, "db"), "a");
}
