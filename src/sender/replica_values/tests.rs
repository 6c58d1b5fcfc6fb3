use std::cell::RefCell;

use super::*;
use crate::election::source::SourceName;
use crate::sender::attribution::{ClientKind, Pooling, Sender};
use crate::sender::doubt::shown;
use crate::wire::remote_write::replica_labels::{ReplicaLabels, ReplicaValue};

/// A connection from one client.
struct Client<'v> {
    values: &'v RefCell<ReplicaValues>,
    client: SourceName,
    kind: ClientKind,
    last: Option<ReplicaValue>,
    now: Millis,
}

impl<'v> Client<'v> {
    fn new(values: &'v RefCell<ReplicaValues>, client: &str) -> Client<'v> {
        let client = SourceName::Named(client.as_bytes().into());
        Client { values, client, kind: ClientKind::Agent, last: None, now: Millis(0) }
    }

    /// Each word is a value, with slashes between its labels. `-` has none, a final `+` has
    /// `up`, and earlier words have more series. Returns the senders.
    fn push(&mut self, request: &str) -> String {
        let tally = |(place, word): (usize, &str)| {
            let values = word.trim_matches(['+', '-']).split('/').map(str::as_bytes);
            let value = ReplicaValue::new(&values.collect::<Vec<_>>());
            Tally {
                value,
                series: 100 - place,
                has_target: !word.starts_with("ruler"),
                ups: Vec::from_iter(word.ends_with('+').then(|| target_of(word))),
            }
        };
        let context = SenderContext {
            labels: &ReplicaLabels::new(&["replica".to_owned(), "other".to_owned()]),
            group: &GroupName::default(),
            client: &self.client,
            kind: self.kind,
            pooling: Pooling::NotSeen,
            connection: self.last.as_ref(),
            now: self.now,
        };
        let tallies: Vec<Tally> = request.split(' ').enumerate().map(tally).collect();
        let senders = self.values.borrow_mut().on_request(&tallies, &context).senders;
        self.last = senders[0].value().cloned();
        let name = |it: &Sender| it.value().map_or(format!("{it:?}"), |it| shown(&it.name()));
        senders.iter().map(name).collect::<Vec<_>>().join(" ")
    }
}

/// Replicas have one letter as their value, and one target in common. Other values' targets
/// depend on their letters alone.
fn target_of(word: &str) -> u64 {
    let letters = word.chars().filter(char::is_ascii_alphabetic);
    letters.skip(1).map(u64::from).sum()
}

fn note(values: &RefCell<ReplicaValues>, now: Millis) -> String {
    values.borrow().doubts(&GroupName::default(), now).iter().map(Doubt::text).collect()
}

#[test]
fn an_exporters_value_names_no_sender_even_in_a_request_of_its_own() {
    let values = RefCell::default();
    let (mut a, mut b) = (Client::new(&values, "host"), Client::new(&values, "host"));
    assert_eq!([a.push("a db1 db2"), b.push("db1 db2 b")], ["a", "b"]);
    assert_eq!([a.push("db1"), b.push("db2 db1"), a.push("db3 db4")], ["a", "b", "a"]);
    assert_eq!(note(&values, Millis(0)), "");
    assert_eq!(Client::new(&values, "host").push("db1"), "ByConnection");
    assert!(note(&values, Millis(0)).contains("give each replica a highlander_source"));
}

#[test]
fn a_sender_that_was_taken_for_an_exporter_is_known_by_its_first_up() {
    for kind in [ClientKind::Agent, ClientKind::Prometheus, ClientKind::Named] {
        let values = RefCell::default();
        let mut a = Client { kind, ..Client::new(&values, "host") };
        assert_eq!([a.push("db a"), a.push("db a+"), a.push("db")], ["db", "a", "a"]);
    }
}

#[test]
fn replicas_that_an_agent_gathers_are_senders_once_they_have_had_up() {
    let values = RefCell::default();
    let mut agent = Client::new(&values, "agent");
    assert_eq!(agent.push("a+ b"), "a");
    assert_eq!([agent.push("a b+"), agent.push("b db a"), agent.push("b")], ["a b", "a b", "b"]);
}

#[test]
fn each_value_that_two_relays_both_carry_is_a_replica() {
    let values = RefCell::default();
    let [mut one, mut other] = ["one", "other"].map(|it| Client::new(&values, it));
    for _ in 0..3 {
        assert_eq!([one.push("a+ b+"), other.push("a+ b+")], ["a b"; 2]);
    }
    assert_eq!(note(&values, Millis(0)), "");
}

#[test]
fn series_that_a_pair_federates_keep_their_label_and_status_says_so() {
    for kind in [ClientKind::Agent, ClientKind::Prometheus, ClientKind::Named] {
        let values = RefCell::default();
        let [mut a, mut b] = ["a", "b"].map(|it| Client { kind, ..Client::new(&values, it) });
        a.push("leaf+ a+");
        b.push("leaf+ b+");
        assert_eq!([a.push("leaf+ a+"), b.push("leaf+ b+"), a.push("leaf+")], ["a", "b", "a"]);
        assert!(note(&values, Millis(0)).contains("label 'replica'"));
        assert_eq!(note(&values, EXPIRY), "");
    }
}

#[test]
fn a_named_server_that_federates_keeps_its_own_value() {
    let values = RefCell::default();
    let mut a = Client { kind: ClientKind::Named, ..Client::new(&values, "a") };
    assert_eq!([a.push("a+ leaf+"), a.push("leaf+ a"), a.push("leaf+")], ["a"; 3]);
}

#[test]
fn a_replica_that_moves_to_another_address_stays_a_sender() {
    let values = RefCell::default();
    Client::new(&values, "before").push("b+");
    let mut agent = Client::new(&values, "after");
    assert_eq!([agent.push("b+"), agent.push("a+ b+")], ["b", "b a"]);
}

#[test]
fn series_without_the_label_belong_to_their_request_or_their_connection() {
    let values = RefCell::default();
    let mut a = Client::new(&values, "host");
    assert_eq!([a.push("-"), a.push("- a"), a.push("-+")], ["ByHead", "a", "a"]);
    assert_eq!(Client::new(&values, "host").push("-"), "ByConnection");
    assert_eq!(Client::new(&values, "other").push("-"), "ByHead");
}

#[test]
fn a_series_with_the_senders_value_in_one_label_is_the_senders() {
    let values = RefCell::default();
    assert_eq!(Client::new(&values, "host").push("a/db+ a/+"), "a");
    assert_eq!(Client::new(&values, "host").push("a/db+"), "a");
    assert!(note(&values, Millis(0)).contains("label 'other'"));
}

#[test]
fn values_expire_and_their_memory_is_bounded() {
    let values = RefCell::default();
    let mut a = Client::new(&values, "host");
    a.push("a+ db");
    a.now = EXPIRY;
    assert_eq!(a.push("db"), "db");
    let long = "x".repeat(10_000);
    for number in 0..2_000 {
        assert_eq!(a.push(&format!("a+ {long}{number}")), "a");
        assert!(values.borrow().bytes < BYTES_MAX + 2 * long.len());
    }
}

#[test]
fn the_note_on_a_shared_address_ends_five_minutes_after_one_of_its_senders() {
    let values = RefCell::default();
    let mut shards = ["one+", "two+"].map(|request| (Client::new(&values, "host"), request));
    let mut noted_minutes = Vec::new();
    for minute in 0..20 {
        let now = Millis(minute * 60_000);
        for (shard, request) in &mut shards[..if minute <= 4 { 2 } else { 1 }] {
            (shard.kind, shard.now) = (ClientKind::Prometheus, now);
            shard.push(request);
        }
        noted_minutes.extend(note(&values, now).contains("the same address").then_some(minute));
    }
    assert_eq!(noted_minutes, Vec::from_iter(1..=9));
}

#[test]
fn the_note_on_a_shared_address_ends_when_its_senders_turn_out_to_be_replicas() {
    let values = RefCell::default();
    let mut clients =
        [(); 2].map(|()| Client { kind: ClientKind::Prometheus, ..Client::new(&values, "host") });
    for now in [0, 60_000].map(Millis) {
        for (client, request) in clients.iter_mut().zip(["one+", "two+"]) {
            client.now = now;
            client.push(request);
        }
    }
    assert!(note(&values, Millis(60_000)).contains("the same address"));
    let mut all = values.borrow_mut();
    for known in all.groups.values_mut().flat_map(|it| it.values.values_mut()) {
        ["one", "two"]
            .iter()
            .for_each(|it| _ = known.targets.add(target_of(it), None, Millis(60_000)));
    }
    drop(all);
    assert_eq!(note(&values, Millis(60_000)), "");
}

#[test]
fn a_ruler_at_a_servers_address_is_not_said_to_have_other_targets() {
    let values = RefCell::default();
    let mut clients = [(); 2].map(|()| Client::new(&values, "host"));
    for now in (0..4).map(|it| Millis(it * 60_000)) {
        for (client, request) in clients.iter_mut().zip(["a+", "ruler"]) {
            client.now = now;
            client.push(request);
        }
        assert_eq!(note(&values, now), "");
    }
}
