use std::path::Path;

use super::*;
use crate::election::group_state::GroupRegistry;
use crate::election::source::{GroupName, SourceName, Weight};
use crate::journal::io::recovery::{self, HoldDirSettings, OpenedHoldDir};
use crate::journal::io::summaries::build_record;
use crate::journal::record::RecordContent;
use crate::queue::io::disk::LockedDir;
use crate::support::time::SimulatedTime;
use crate::wire::remote_write::protocol::Protocol;
use crate::wire::remote_write::write_request::WriteRequest;

const BYTES_MAX: u64 = 160_000;

struct Process {
    groups: GroupRegistry,
    opened: OpenedHoldDir<LockedDir>,
}

impl Process {
    fn start(folder: &Path) -> Process {
        static TIME: SimulatedTime = SimulatedTime::at(1);
        let groups = GroupRegistry::new(1, 10);
        let settings = HoldDirSettings {
            bytes_max: BYTES_MAX,
            memory_bytes_max: 1 << 20,
            replica_labels: Arc::default(),
        };
        let disk = LockedDir::open(folder).expect("a folder of its own");
        let opened = recovery::open(disk, &settings, &groups, Clock::new(&TIME));
        Process { opened: opened.expect("it is readable"), groups }
    }

    /// Holds a request of a group at `time`, when all before `delivered` is delivered.
    fn hold(&mut self, group: &str, time: i64, delivered: i64) -> Result<(), HoldDirFault> {
        let group = GroupName { tenant: group.as_bytes().into(), ..GroupName::default() };
        let (name, address) = (SourceName::Named((*b"b").into()), ([10, 0, 0, 1], 1).into());
        let (seat, source) =
            self.groups.attach(&group, &name, Weight(0), address).expect("there is room");
        source.on_placed();
        for mark in [&seat.marks.inherited_tracked_since, &seat.marks.held_since] {
            mark.raise(UnixMillis(delivered));
        }
        let request = WriteRequest::new(vec![7; 1000], 0, Protocol::V1);
        let record =
            build_record(&seat, &source, RecordContent::held(&request, b""), UnixMillis(time));
        let dir = &mut self.opened.dir;
        dir.on_tick_100ms()?;
        dir.append_all(&mut [(record, &seat)]).remove(0)
    }
}

#[test]
fn a_group_that_is_stuck_keeps_its_requests_and_not_the_files_of_others() {
    let folder = tempfile::tempdir().expect("a new folder");
    let mut process = Process::start(folder.path());
    for time in 1..=2000 {
        assert_eq!(process.hold("busy", time, time), Ok(()), "at {time}");
        if time % 100 == 1 {
            assert_eq!(process.hold("stuck", time, 0), Ok(()), "at {time}");
        }
    }
    let files = process.opened.dir.disk.list().expect("it is readable");
    assert!(files.iter().map(|(_, bytes)| bytes).sum::<u64>() <= BYTES_MAX, "{files:?}");
    drop(process);
    let OpenedHoldDir { held, warnings, .. } = Process::start(folder.path()).opened;
    assert_eq!((held, warnings), (20 + 1, vec![]));
}

#[test]
fn tenants_that_hold_ever_more_are_refused_and_their_neighbour_is_not() {
    let folder = tempfile::tempdir().expect("a new folder");
    let (mut process, mut taken) = (Process::start(folder.path()), 0);
    for time in 1..=1000 {
        assert_eq!(process.hold("healthy", time, time), Ok(()), "at {time}");
        taken +=
            usize::from(process.hold(["stuck", "stuck too"][time as usize % 2], time, 0).is_ok());
    }
    assert!((70..100).contains(&taken), "{taken}");
    assert_eq!(process.hold("stuck", 1001, 1001), Ok(()));
}

#[test]
fn a_full_folder_has_room_again_when_its_requests_are_covered_after_a_restart_too() {
    let folder = tempfile::tempdir().expect("a new folder");
    let mut process = Process::start(folder.path());
    let taken = (1..1000).take_while(|time| process.hold("g", *time, 0).is_ok()).count();
    assert_eq!(process.hold("g", 1000, 0), Err(HoldDirFault::Full));
    drop(process);
    let mut process = Process::start(folder.path());
    assert!(taken > 100 && process.opened.held == taken, "{taken}");
    assert!((1001..2000).all(|time| process.hold("g", time, time).is_ok()));
}
