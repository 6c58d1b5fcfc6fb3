//! Tests of the state that all threads share.

use super::*;
use crate::base::limits::SOURCES_MAX;
use crate::election::group_view::{HeardSource, RouteDecision};
use crate::election::roster::Absence;
use crate::election::source::Payload;

const AT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

fn group_name(name: &str) -> GroupName {
    GroupName { tenant: Box::default(), group: name.as_bytes().into() }
}

fn named(name: String) -> SourceName {
    SourceName::Named(name.into_bytes().into())
}

#[test]
fn a_name_has_one_group_and_in_it_one_source() {
    let groups = GroupRegistry::new(1, SOURCES_MAX);
    let group = groups.group(&group_name("a")).expect("there is room");
    assert!(Arc::ptr_eq(&group, &groups.group(&group_name("a")).expect("it is there")));
    assert!(!Arc::ptr_eq(&group, &groups.group(&group_name("b")).expect("there is room")));
    let attach = |name: &str| {
        groups
            .attach(&group_name("a"), &named(name.into()), Weight(1), AT)
            .expect("there is room")
            .1
    };
    assert_eq!(attach("x").id, attach("x").id);
    assert_ne!(attach("x").id, attach("y").id);
    assert_eq!(group.sources().all.len(), 2);
}

#[test]
fn groups_and_sources_are_bounded() {
    let groups = GroupRegistry::new(1, 3);
    groups.set_bounds(2, 3);
    for number in 0..2 {
        groups.group(&group_name(&number.to_string())).expect("there is room");
    }
    assert_eq!(groups.group(&group_name("one more")).err(), Some(RegistryFull::Groups));
    let of = group_name("0");
    for number in 0..3 {
        groups.attach(&of, &named(number.to_string()), Weight(0), AT).expect("there is room");
    }
    let more = groups.attach(&of, &named("one more".into()), Weight(0), AT);
    assert_eq!(more.err(), Some(RegistryFull::Sources));
}

#[test]
fn any_silent_group_gives_way_to_a_live_one_and_the_largest_tenants_goes_first() {
    let groups = GroupRegistry::new(1, SOURCES_MAX);
    groups.set_bounds(3, SOURCES_MAX);
    let open = |tenant: &str, name| {
        groups.group(&GroupName { tenant: tenant.as_bytes().into(), ..group_name(name) })
    };
    let silent = [("small", "a", 0), ("large", "a", 1)].map(|(tenant, name, since)| {
        let group = open(tenant, name).expect("there is room");
        group.set_silence(Some(Silence { since: Millis(since), retention: Retention::Spare }));
        assert!(!group.close_if_unused(), "a group outlasts its first sweep");
        group
    });
    open("large", "b").expect("there is room");
    for (name, forgotten) in [("c", [false, true]), ("d", [true, true])] {
        open("large", name).expect("a silent group gives way");
        assert_eq!(silent.each_ref().map(|it| it.is_forgotten()), forgotten);
    }
    assert_eq!(open("large", "e").err(), Some(RegistryFull::Groups));
}

#[test]
fn a_forgotten_source_makes_room_and_comes_back_as_another() {
    let groups = GroupRegistry::new(1, SOURCES_MAX);
    let attach =
        || groups.attach(&group_name("a"), &named("x".into()), Weight(0), AT).expect("room");
    let (group, first) = attach();
    group.forget(|_| true);
    assert_eq!(group.sources().all.len(), 1, "a connection is attached");
    first.detach();
    group.forget(|_| true);
    assert_eq!(group.sources().all.len(), 0);
    assert_ne!(attach().1.id, first.id);
}

#[test]
fn a_group_is_forgotten_only_when_no_source_is_left() {
    let groups = GroupRegistry::new(1, SOURCES_MAX);
    let attach =
        || groups.attach(&group_name("a"), &named("x".into()), Weight(0), AT).expect("room");
    let (group, source) = attach();
    let heard = Event::Heard(source.heard());
    group.on_event(heard, Millis(0)).expect("no source was promoted");
    source.detach();
    group.forget(|_| true);
    groups.forget_unused();
    assert!(Arc::ptr_eq(&group, &attach().0), "somebody sits in it");
    let looked = Event::SilenceChecked { at: source.id, lost_after: Millis(0), successor: None };
    group.on_event(looked, Millis(0)).expect("it is lost");
    let (_, again) = attach();
    groups.forget_unused();
    assert!(Arc::ptr_eq(&group, &attach().0), "somebody may take it");
    again.detach();
    again.detach();
    again.detach();
    group.forget(|_| true);
    groups.forget_unused();
    assert_eq!(groups.all().len(), 0);
    assert!(!Arc::ptr_eq(&group, &attach().0));
}

#[test]
fn a_group_that_had_a_standby_is_missed_when_it_is_forgotten_and_until_it_is_back() {
    let is_lost = |groups: GroupRegistry, had_standby: bool| {
        let group = groups.group(&group_name("a")).expect("there is room");
        let absence = Absence { since: 1, last_heard: [("x".into(), 1), ("y".into(), 1)].into() };
        let absence = had_standby.then_some(absence);
        group.update_roster(|_| Roster { absence: absence.clone(), ..Roster::default() });
        groups.forget_unused();
        assert!(groups.lost_groups().is_empty(), "it is there");
        groups.forget_unused();
        let lost = groups.lost_groups().iter().any(|lost| lost.name == group_name("a"));
        groups.group(&group_name("a")).expect("there is room");
        assert!(groups.lost_groups().is_empty(), "it is back");
        (0..2).for_each(|_| groups.forget_unused());
        assert!(groups.all().is_empty() && groups.lost_groups().is_empty(), "it came back alone");
        lost
    };
    let groups = || GroupRegistry::new(1, SOURCES_MAX);
    assert!(is_lost(groups(), true));
    assert!(!is_lost(groups(), false), "a single source may come and go");
    assert!(!is_lost(groups().without_leader(), true), "another node may lead it by now");
}

/// The sweep for unused groups may run before the first relayed request reaches the leader.
/// Removing the group then would give up its leadership.
#[test]
fn a_new_group_is_not_forgotten_before_a_source_could_come_to_it() {
    let groups = GroupRegistry::new(1, SOURCES_MAX);
    let group = groups.group(&group_name("a")).expect("there is room");
    groups.forget_unused();
    assert!(Arc::ptr_eq(&group, &groups.group(&group_name("a")).expect("there is room")));
    groups.forget_unused();
    assert_eq!(groups.all().len(), 0, "nobody has come");
}

#[test]
fn groups_that_many_threads_forget_and_look_up_are_never_two_of_one_name() {
    let groups = GroupRegistry::new(1, SOURCES_MAX);
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let groups = &groups;
            scope.spawn(move || {
                for _ in 0..2000 {
                    let name = named(format!("{thread}"));
                    let (group, source) =
                        groups.attach(&group_name("a"), &name, Weight(0), AT).expect("room");
                    let now = groups.group(&group_name("a")).expect("room");
                    assert!(Arc::ptr_eq(&group, &now), "it was attached to a forgotten group");
                    source.detach();
                    group.forget(|other| other.id == source.id);
                    groups.forget_unused();
                }
            });
        }
    });
}

#[test]
fn of_many_threads_that_promote_a_first_source_one_wins_and_each_change_is_reported_once() {
    let groups = GroupRegistry::new(4, SOURCES_MAX);
    let group = groups.group(&group_name("a")).expect("there is room");
    let changes: usize = std::thread::scope(|scope| {
        let threads: Vec<_> = (1..=4)
            .map(|number| {
                let group = &group;
                let event = Event::Heard(HeardSource {
                    source: SourceId(number),
                    weight: Weight(7),
                    address: AT,
                    payload: Payload::Other,
                });
                scope.spawn(move || group.on_event(event, Millis(0)).iter().count())
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).sum()
    });
    assert_eq!(changes, 1);
    assert_eq!(group.view().epoch.0, 1);
    let winner = group.view().promoted.expect("somebody won").source;
    assert_eq!(group.view().judge(winner, Weight(7), Payload::Other), RouteDecision::Forward);
}

#[test]
fn every_cause_is_counted_by_itself() {
    let groups = GroupRegistry::new(1, SOURCES_MAX);
    for (place, cause) in Cause::ALL.iter().enumerate() {
        (0..=place).for_each(|_| groups.add_promotion(*cause));
    }
    let counts: Vec<u64> = Cause::ALL.iter().map(|cause| groups.promotions(*cause)).collect();
    assert_eq!(counts, [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn a_forgotten_source_that_is_moved_leaves_a_new_one_of_its_name_alone_and_is_forgotten_again() {
    let groups = GroupRegistry::new(1, 10);
    let name = SourceName::Named((*b"a").into());
    let attach = || {
        let attached =
            groups.attach(&GroupName::default(), &name, Weight(0), ([10, 0, 0, 1], 1).into());
        attached.expect("there is room")
    };
    let (group, old) = attach();
    old.detach();
    group.forget(|_| true);
    let (_, new) = attach();
    let seat = groups.open_seat(&group, NodeRole::Leader).expect("there is room");
    for [from, to] in [[&group, &seat], [&seat, &group]] {
        assert!(groups.move_source(&old, from, to));
        let (found_in, found) = attach();
        assert_eq!((found_in.id, found.id), (group.id, new.id));
    }
    group.forget(|_| true);
    assert_eq!(group.sources().all.iter().map(|it| it.id).collect::<Vec<_>>(), [new.id]);
}

#[test]
fn only_a_single_sources_journal_may_end_before_its_progress() {
    let progress =
        |sources| Some(GroupProgress { newest: UnixMillis(9), interval_max: Millis(1), sources });
    for (announced, sources, expected) in
        [(None, 1, true), (None, 2, false), (progress(1), 1, false)]
    {
        let group =
            GroupRegistry::new(1, SOURCES_MAX).group(&group_name("a")).expect("there is room");
        group.set_progress(announced);
        group.set_recorded_progress(progress(sources));
        assert_eq!(group.may_have_progressed(), expected);
        group.set_progress(progress(sources));
        assert!(!group.may_have_progressed(), "this process has sent since");
    }
}
