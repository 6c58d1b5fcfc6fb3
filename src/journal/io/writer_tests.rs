use std::fs::File;
use std::io::Read as _;
use std::os::unix::net::UnixStream;
use std::sync::atomic::AtomicUsize;

use super::*;
use crate::election::group_state::GroupRegistry;
use crate::election::source::{GroupName, SourceName, Weight};
use crate::journal::io::recovery::{self, HoldDirSettings, OpenedHoldDir};
use crate::journal::io::summaries::build_record;
use crate::journal::record::RecordContent;
use crate::queue::io::disk::LockedDir;
use crate::wire::remote_write::protocol::Protocol;

const TIMEOUT: Millis = Millis(60_000);

/// A folder whose writes hang until the gate's sender is dropped.
#[derive(Clone)]
struct GatedDisk {
    dir: LockedDir,
    gate: Receiver<()>,
    writes: Arc<AtomicUsize>,
}

impl Disk for GatedDisk {
    type File = File;

    fn write_all(&mut self, file: &File, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.writes.fetch_add(1, Ordering::Relaxed);
        let _ = self.gate.recv();
        self.dir.write_all(file, offset, parts)
    }
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        self.dir.list()
    }
    fn create(&mut self, name: &str) -> io::Result<File> {
        self.dir.create(name)
    }
    fn open(&mut self, name: &str) -> io::Result<File> {
        self.dir.open(name)
    }
    fn allocate(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        self.dir.allocate(file, bytes)
    }
    fn read(&mut self, file: &File, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.dir.read(file, offset, bytes)
    }
    fn cut(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        self.dir.cut(file, bytes)
    }
    fn sync(&mut self, file: &File) -> io::Result<()> {
        self.dir.sync(file)
    }
    fn sync_directory(&mut self) -> io::Result<()> {
        self.dir.sync_directory()
    }
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.dir.rename(from, to)
    }
    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.dir.remove(name)
    }
}

/// A writer whose first write hangs, and one core.
struct Rig {
    folder: tempfile::TempDir,
    thread: WriterThread,
    gate: Sender<()>,
    writes: Arc<AtomicUsize>,
    groups: GroupRegistry,
    core: (Arc<CoreWaker>, UnixStream),
}

fn open<D: Disk + Clone>(disk: D, groups: &GroupRegistry) -> OpenedHoldDir<D> {
    let settings = HoldDirSettings {
        bytes_max: 1 << 30,
        memory_bytes_max: 1 << 30,
        replica_labels: Arc::default(),
    };
    recovery::open(disk, &settings, groups, Clock::start()).expect("it is readable")
}

impl Rig {
    fn hung() -> Rig {
        let (folder, groups) =
            (tempfile::tempdir().expect("a new folder"), GroupRegistry::new(1, 10));
        let ((gate, closed), writes) = (bounded(0), Arc::<AtomicUsize>::default());
        let dir = LockedDir::open(folder.path()).expect("a folder of its own");
        let dir = open(GatedDisk { dir, gate: closed, writes: writes.clone() }, &groups).dir;
        let thread = WriterThread::start(dir, Clock::start()).expect("two threads");
        let (waker, woken) = UnixStream::pair().expect("a pair of sockets");
        woken.set_read_timeout(Some(TIMEOUT.into())).expect("a live socket");
        let core = (Arc::new(CoreWaker::new(waker)), woken);
        let mut rig = Rig { folder, thread, gate, writes, groups, core };
        let first = rig.hold(vec![0], WriteWait::UntilWritten);
        // As a core does: on a busy machine the disk may have seemed slow already.
        if !rig.thread.writer.is_slow() {
            rig.core.1.read_exact(&mut [0]).expect("the timer wakes the core");
        }
        assert!(rig.thread.writer.is_slow() && first.is_written().is_none());
        while rig.writes.load(Ordering::Relaxed) == 0 {
            thread::yield_now();
        }
        rig
    }

    fn hold(&self, body: Vec<u8>, wait: WriteWait) -> WriteTicket {
        let (name, address) = (SourceName::Named((*b"b").into()), ([10, 0, 0, 1], 1).into());
        let attached = self.groups.attach(&GroupName::default(), &name, Weight(0), address);
        let (seat, source) = attached.expect("there is room");
        let request = WriteRequest::new(body, 0, Protocol::V1);
        let content = RecordContent::held(&request, b"");
        let record = build_record(&seat, &source, content, Clock::start().unix_now());
        let waiter = (wait, &self.core.0);
        self.thread.writer.submit(QueuedRecord::new(&record, Some(&request), seat, waiter))
    }

    /// Lets the disk go on, stops, and returns the first byte of each body that the next process
    /// finds.
    fn finish(self) -> Vec<u8> {
        drop(self.gate);
        assert!(self.thread.stop(TIMEOUT));
        let dir = LockedDir::open(self.folder.path()).expect("the stop has unlocked it");
        let OpenedHoldDir { records, warnings, .. } = open(dir, &GroupRegistry::new(1, 10));
        assert_eq!(warnings, [""; 0]);
        records.iter().filter_map(|it| Some(it.2.request()?.body()[0])).collect()
    }
}

#[test]
fn records_that_gather_behind_a_slow_write_share_the_next_one_and_keep_their_order() {
    let rig = Rig::hung();
    let waits = [WriteWait::None, WriteWait::WhileFast, WriteWait::UntilWritten];
    let hold = |number: u8| rig.hold(vec![number], waits[usize::from(number) % 3]);
    let tickets: Vec<_> = (1..=200).map(hold).collect();
    let (writer, writes) = (rig.thread.writer.clone(), rig.writes.clone());
    assert!(writer.may_lose_acknowledged());
    assert_eq!(rig.finish(), (0..=200).collect::<Vec<u8>>());
    assert!(
        tickets.iter().all(|it| it.is_written() == Some(true)) && !writer.may_lose_acknowledged()
    );
    assert_eq!(writes.load(Ordering::Relaxed), 3, "the file's head, the first record, all others");
}

#[test]
fn a_hung_disk_takes_bounded_memory_and_standbys_are_refused_first() {
    let rig = Rig::hung();
    let taken = |wait| {
        let hold = |_: &u32| rig.hold(vec![1; HOLD_INBOX_BYTES_MAX / 8], wait);
        (0..100).take_while(|it| hold(it).is_written().is_none()).count()
    };
    let (of_standby, of_promoted) = (taken(WriteWait::UntilWritten), taken(WriteWait::WhileFast));
    assert!(of_standby <= 4 && of_standby + of_promoted == 8, "{of_standby}, {of_promoted}");
    let writer = rig.thread.writer.clone();
    assert_eq!(writer.take_report(), FaultReport { fault: Some(HoldDirFault::Slow), unwritten: 2 });
    assert_eq!(rig.finish().len(), 1 + 8);
    assert!(writer.may_lose_acknowledged(), "one of the promoted source was left out");
}

#[test]
fn a_stop_does_not_wait_for_a_hung_disk() {
    let Rig { thread, gate, folder: _folder, .. } = Rig::hung();
    assert!(!thread.stop(Millis(1)));
    drop(gate);
}
