//! The queue on real files, with its thread.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam::channel::Receiver;
use highlander::base::source_key::SourceKey;
use highlander::base::time::{Millis, UnixMillis};
use highlander::queue::format::{Salt, SegmentHead, Sequence, segment_name};
use highlander::queue::io::disk::LockedDir;
use highlander::queue::io::disk_queue::DiskQueue;
use highlander::queue::io::handle::{QueueEngine, RunningQueue};
use highlander::queue::io::inbox::{
    Append, AppendError, AppendOutcome, AppendTicket, Inbox, OutcomeSender, QueueMessage,
};
use highlander::queue::settings::{OnFull, StoreSettings, Sync};
use highlander::wire::remote_write::protocol::Protocol;
use highlander::wire::remote_write::write_request::WriteRequest;

use crate::append::append_of;
use crate::dice::Dice;

const HEAD: &str = "POST /api/v1/write HTTP/1.1\r\nUser-Agent: Prometheus/3.5.0\r\nContent-Encoding: \
    snappy\r\nContent-Type: application/x-protobuf\r\nX-Prometheus-Remote-Write-Version: 0.1.0\r\n\
    Content-Length: 40000\r\n\r\n";

/// The directory is removed with the test.
struct Place(tempfile::TempDir);

impl Place {
    fn new() -> Place {
        Place(tempfile::tempdir().expect("a new folder"))
    }

    fn start(&self, sync: Sync) -> RunningQueue {
        let setting = StoreSettings { sync, ..StoreSettings::default() };
        RunningQueue::start(self.0.path(), setting, Salt(7), Arc::new(|| {})).expect("it is ours")
    }

    fn bytes(&self) -> u64 {
        use std::os::unix::fs::MetadataExt as _;
        let entries = std::fs::read_dir(self.0.path()).expect("it is there");
        let blocks = |entry: std::io::Result<std::fs::DirEntry>| {
            entry.and_then(|it| it.metadata()).map_or(0, |about| about.blocks() * 512)
        };
        entries.map(blocks).sum()
    }
}

fn append(number: u64, body_bytes: usize) -> Append {
    let mut dice = Dice::new(number);
    let mut bytes = HEAD.as_bytes().to_vec();
    bytes.extend_from_slice(&number.to_le_bytes());
    bytes.extend((1..body_bytes / 8).flat_map(|_| dice.next().to_le_bytes()));
    let push = WriteRequest::new(bytes, HEAD.len(), Protocol::V1);
    append_of(push, SourceKey(1), UnixMillis(0), Some(number.into()))
}

fn number(push: &WriteRequest) -> u64 {
    u64::from_le_bytes(*push.body().first_chunk().expect("each has a number"))
}

/// Appends `count` records, at most 500 at a time, and returns the time it took.
fn fill(running: &RunningQueue, count: u64, body_bytes: usize) -> Duration {
    let (waiting, heard) = OutcomeSender::new(Box::new(|| {}));
    let began = Instant::now();
    let mut stored = 0;
    for id in 0..count {
        let ticket = AppendTicket { id, outcomes: waiting.clone() };
        running.queue.append(append(id, body_bytes), ticket).expect("there is room");
        if id >= 500 {
            stored += await_stored(&heard);
        }
    }
    while stored < count {
        stored += await_stored(&heard);
    }
    began.elapsed()
}

fn await_stored(heard: &Receiver<(u64, AppendOutcome)>) -> u64 {
    let (_, outcome) = heard.recv_timeout(Duration::from_secs(20)).expect("each is told of");
    assert!(matches!(outcome, AppendOutcome::Stored(_)), "{outcome:?}");
    1
}

/// Sends all `count` records.
fn drain(running: &RunningQueue, from: u64, count: u64) {
    for expected in from..from + count {
        let entry =
            running.outputs.requests.recv_timeout(Duration::from_secs(20)).expect("there is more");
        assert_eq!(number(&entry.request), expected, "they come in order, and each once");
        running.queue.sent(entry.meta.sequence);
    }
}

/// On a slow disk the queue's thread writes the mark, some time after the last record was sent.
fn await_emptied(running: &RunningQueue) {
    let began = Instant::now();
    while running.queue.depth().records() > 0 {
        assert!(began.elapsed() < Duration::from_secs(20), "something is left");
        std::thread::yield_now();
    }
}

#[test]
fn stored_requests_come_out_after_a_restart_and_are_not_stored_twice() {
    for sync in [Sync::Always, StoreSettings::default().sync, Sync::Never] {
        let place = Place::new();
        let running = place.start(sync);
        fill(&running, 300, 2_000);
        let (waiting, heard) = OutcomeSender::new(Box::new(|| {}));
        running
            .queue
            .append(append(299, 2_000), AppendTicket { id: 9, outcomes: waiting })
            .expect("there is room");
        let (id, outcome) = heard.recv_timeout(Duration::from_secs(20)).expect("it is told of");
        assert!(id == 9 && matches!(outcome, AppendOutcome::AlreadyStored(_)), "{outcome:?}");
        drain(&running, 0, 100);
        running.stop();
        let running = place.start(sync);
        drain(&running, 100, 200);
        assert!(running.outputs.requests.recv_timeout(Duration::from_millis(50)).is_err());
        await_emptied(&running);
        running.stop();
    }
}

#[test]
fn a_request_reported_as_stored_is_counted_as_waiting() {
    let place = Place::new();
    let running = place.start(Sync::Never);
    let queue = running.queue.clone();
    let (see, seen) = crossbeam::channel::unbounded();
    let wake = move || see.send(queue.depth().records()).expect("the test waits for it");
    let (waiting, heard) = OutcomeSender::new(Box::new(wake));
    for count in 1..=3 {
        let ticket = AppendTicket { id: count, outcomes: waiting.clone() };
        running.queue.append(append(count, 100), ticket).expect("there is room");
        await_stored(&heard);
        assert_eq!(seen.recv_timeout(Duration::from_secs(20)), Ok(count));
    }
    running.stop();
}

/// Stores requests as a core does: if the queue is busy, through its thread. Returns how many were
/// stored at once.
fn store_as_a_core(running: &RunningQueue, source: u64, numbers: Range<u64>) -> usize {
    let (waiting, heard) = OutcomeSender::new(Box::new(|| {}));
    let mut at_once = 0;
    for number in numbers {
        let append = Append {
            source: SourceKey(source),
            group: SourceKey(source),
            ..append(source << 32 | number, 3_000)
        };
        match running.queue.append_now(&append, || false) {
            Some(outcome) => {
                assert!(matches!(outcome, AppendOutcome::Stored(_)), "{outcome:?}");
                at_once += 1;
            }
            None => {
                let ticket = AppendTicket { id: number, outcomes: waiting.clone() };
                running.queue.append(append, ticket).expect("there is room");
                await_stored(&heard);
            }
        }
        running.queue.stored_everywhere(SourceKey(source), (source << 32 | number).into());
    }
    at_once
}

/// Stores `each` requests from each of three cores, takes them out in order, and returns how many
/// were stored at once.
fn store_as_three_cores(each: u64) -> usize {
    let place = Place::new();
    let running = place.start(Sync::Every(Millis(20)));
    let at_once: usize = std::thread::scope(|scope| {
        let running = &running;
        let of_one = |source| scope.spawn(move || store_as_a_core(running, source, 0..each));
        let cores: Vec<_> = (0..3).map(of_one).collect();
        let mut next = [0; 3];
        for _ in 0..3 * each {
            let entry =
                running.outputs.requests.recv_timeout(Duration::from_secs(20)).expect("more comes");
            let (source, number) =
                (number(&entry.request) >> 32, number(&entry.request) << 32 >> 32);
            assert_eq!(number, next[source as usize], "of source {source}");
            next[source as usize] += 1;
            running.queue.sent(entry.meta.sequence);
        }
        cores.into_iter().map(|core| core.join().expect("it stores all")).sum()
    });
    await_emptied(&running);
    let queue = running.queue.clone();
    running.stop();
    assert!(queue.append_now(&append(1, 100), || false).is_none(), "it is closed");
    drain(&place.start(Sync::Never), 0, 0);
    at_once
}

#[test]
fn cores_store_at_once_beside_each_other_and_the_thread_in_order() {
    const EACH: u64 = 3_000;
    // A core finds the queue free far more often than not, but never always. A core that waits for
    // its turn on the processor looks like a slow disk, and for a while all is left to the thread:
    // then the test tries once more.
    let both = 1..3 * EACH as usize;
    let mut tries = std::iter::repeat_with(|| store_as_three_cores(EACH)).take(5);
    assert!(tries.any(|at_once| both.contains(&at_once)), "one way only, five times");
}

#[test]
fn a_request_that_must_be_synced_first_is_not_stored_at_once() {
    let place = Place::new();
    let running = place.start(Sync::Always);
    fill(&running, 3, 100);
    assert!(running.queue.append_now(&append(9, 100), || false).is_none());
    running.stop();
}

/// The first result of a scene in which cores write. `None`: one has waited for its turn on the processor,
/// which looks like a slow disk, so all was left to the queue's thread.
fn on_a_quick_disk<T>(scene: impl Fn() -> Option<T>) -> T {
    (0..50).find_map(|_| scene()).expect("one of the tries is quick")
}

/// Stores two requests at once, the first of which its core sees to. Returns how often the sender is
/// woken for each.
fn wakes_of_two_stored_at_once() -> Option<[usize; 2]> {
    let place = Place::new();
    let (woken, rung) = crossbeam::channel::unbounded();
    let setting = StoreSettings { sync: Sync::Every(Millis(30)), ..StoreSettings::default() };
    let wake = Arc::new(move || woken.send(()).expect("the test waits for it"));
    let running = RunningQueue::start(place.0.path(), setting, Salt(7), wake).expect("it is ours");
    fill(&running, 1, 100);
    drain(&running, 0, 1);
    std::thread::sleep(Duration::from_millis(100));
    rung.try_iter().for_each(drop);
    let mut wakes = [0; 2];
    for (number, is_seen_to) in [(1, true), (2, false)] {
        let Some(stored) = running.queue.append_now(&append(number, 100), || is_seen_to) else {
            running.stop();
            return None;
        };
        assert!(matches!(stored, AppendOutcome::Stored(_)), "{stored:?}");
        drain(&running, number, 1);
        wakes[number as usize - 1] = rung.try_iter().count();
    }
    running.stop();
    Some(wakes)
}

#[test]
fn a_request_stored_at_once_wakes_the_sender_unless_the_core_does() {
    assert_eq!(on_a_quick_disk(wakes_of_two_stored_at_once), [0, 1]);
}

/// Stores three requests, with a sync before the last. Returns which of them wake the thread for one.
fn asks_for_syncs() -> Option<[bool; 3]> {
    let place = Place::new();
    let setting = StoreSettings { sync: Sync::Every(Millis(0)), ..StoreSettings::default() };
    let files = LockedDir::open(place.0.path()).expect("it is ours");
    let store = DiskQueue::open(files, setting, Salt(7)).expect("it is empty");
    let (mut engine, _given) = QueueEngine::new(store, setting);
    let inbox = Inbox::new(9);
    let (waiting, _heard) = OutcomeSender::new(Box::new(|| {}));
    let order = QueueMessage::Append(append(0, 100), AppendTicket { id: 0, outcomes: waiting });
    inbox.put(order).expect("there is room");
    engine.do_due_work(&inbox);
    let mut is_told = [false; 3];
    for number in [1, 2, 3] {
        if number == 3 {
            engine.do_due_work(&inbox);
        }
        is_told[number as usize - 1] = engine.append_now(&append(number, 100))?.wakes_thread;
        assert!(engine.due().is_some());
    }
    Some(is_told)
}

#[test]
fn the_thread_is_asked_only_once_for_a_sync() {
    assert_eq!(on_a_quick_disk(asks_for_syncs), [true, false, true]);
}

#[test]
fn on_a_slow_disk_no_core_writes() {
    on_a_quick_disk(slows_down);
}

/// The disk is quick for one request, and slow for the next.
fn slows_down() -> Option<()> {
    let place = Place::new();
    let (woken, rung) = crossbeam::channel::unbounded();
    let wake = Arc::new(move || woken.send(()).expect("the test waits for it"));
    let running = RunningQueue::start(place.0.path(), StoreSettings::default(), Salt(7), wake)
        .expect("it is ours");
    let queue = &running.queue;
    fill(&running, 2, 100);
    let next =
        || running.outputs.requests.recv_timeout(Duration::from_secs(20)).expect("there is more");
    let Some(stored) = queue.append_now(&append(2, 100), || false) else {
        running.stop();
        return None;
    };
    assert!(matches!(stored, AppendOutcome::Stored(_)), "{stored:?}");
    let [first, second] = [next(), next()].map(|entry| entry.meta.sequence);
    if queue.sent(first) != first {
        running.stop();
        return None;
    }
    let speed = &queue.speed;
    speed.measure(speed.now(), || std::thread::sleep(Duration::from_millis(20)));
    assert!(queue.append_now(&append(3, 100), || false).is_none());
    // The sender was woken for the records that were given out, and is woken for the mark.
    std::thread::sleep(Duration::from_millis(50));
    rung.try_iter().for_each(drop);
    queue.sent(second);
    rung.recv_timeout(Duration::from_secs(20)).expect("it is marked");
    assert_eq!(queue.depth().sent(), second);
    running.stop();
    Some(())
}

/// Offers requests of these sizes one after the other, and returns their outcomes.
fn offer(running: &RunningQueue, bytes: &[usize]) -> Vec<AppendOutcome> {
    let (waiting, heard) = OutcomeSender::new(Box::new(|| {}));
    let of_one = |(id, bytes): (u64, &usize)| {
        let ticket = AppendTicket { id, outcomes: waiting.clone() };
        running.queue.append(append(id, *bytes), ticket).expect("there is room");
        heard.recv_timeout(Duration::from_secs(20)).expect("it is told of").1
    };
    (0..).zip(bytes).map(of_one).collect()
}

#[test]
fn dropping_old_records_while_nothing_is_sent_leaves_no_hole() {
    let place = Place::new();
    let setting = StoreSettings {
        on_full: OnFull::DropOldest,
        bytes_max: 80_000,
        in_flight_max: 4,
        ..StoreSettings::default()
    };
    let running =
        RunningQueue::start(place.0.path(), setting, Salt(7), Arc::new(|| {})).expect("it is ours");
    let outcomes = offer(&running, &[2_000; 400]);
    assert!(
        outcomes.iter().all(|it| matches!(it, AppendOutcome::Stored(_))),
        "the oldest make room"
    );
    // A record taken out late may have been dropped, and that is no fault.
    let (began, mut newest) = (Instant::now(), 0);
    while running.queue.depth().records() > 0 {
        assert!(began.elapsed() < Duration::from_secs(20), "nothing comes after {newest}");
        let taken = running.outputs.requests.recv_timeout(Duration::from_millis(50));
        let Ok(entry) = taken else { continue };
        newest = number(&entry.request);
        running.queue.sent(entry.meta.sequence);
    }
    assert_eq!(newest, 399);
    running.stop();
}

#[test]
fn a_request_too_large_for_the_queue_drops_no_others() {
    for on_full in [OnFull::DropOldest, OnFull::Refuse] {
        let place = Place::new();
        let setting = StoreSettings { on_full, bytes_max: 80_000, ..StoreSettings::default() };
        let running = RunningQueue::start(place.0.path(), setting, Salt(7), Arc::new(|| {}))
            .expect("it is ours");
        let outcomes = offer(&running, &[5_000, 5_000, 90_000, 5_000]);
        let long = AppendOutcome::Refused(AppendError::TooLong);
        assert_eq!(outcomes.iter().filter(|it| **it == long).count(), 1, "{outcomes:?}");
        assert_eq!(outcomes[2], long);
        drain(&running, 0, 2);
        let entry =
            running.outputs.requests.recv_timeout(Duration::from_secs(20)).expect("there is more");
        assert_eq!(number(&entry.request), 3);
        running.stop();
    }
}

#[test]
fn a_directory_in_use_or_of_another_version_is_refused() {
    let place = Place::new();
    let running = place.start(Sync::Always);
    let setting = StoreSettings::default();
    let again = RunningQueue::start(place.0.path(), setting, Salt(8), Arc::new(|| {}));
    assert!(again.is_err_and(|error| error.to_string().contains("unavailable")));
    running.stop();

    let mut head = SegmentHead { number: Sequence(1), salt: Salt(7) }.encode();
    head[8] = 3;
    let check = Salt(0).checksum(0, &head[..32]).to_le_bytes();
    head[32..].copy_from_slice(&check);
    let path = place.0.path().join(segment_name(Sequence(1)));
    std::fs::write(&path, head).expect("it is ours");
    let again = RunningQueue::start(place.0.path(), setting, Salt(8), Arc::new(|| {}));
    assert!(again.is_err_and(|error| error.to_string() == "is of version 3, not 2"));
    assert_eq!(std::fs::read(path).expect("it is there"), head, "it was not touched");
}

/// Measures the throughput. `QUEUE_BACKLOG_MB=2000` measures a large backlog, `QUEUE_SYNC=always`
/// or `never` another setting.
#[test]
fn a_backlog_takes_little_more_than_its_bodies_and_starts_at_once() {
    let mb = std::env::var("QUEUE_BACKLOG_MB").ok().and_then(|it| it.parse().ok()).unwrap_or(120);
    let sync = match std::env::var("QUEUE_SYNC").as_deref() {
        Ok("always") => Sync::Always,
        Ok("never") => Sync::Never,
        _ => StoreSettings::default().sync,
    };
    let body_bytes: usize = 40_000;
    let count = mb * 1_000_000 / body_bytes as u64;
    let place = Place::new();
    let running = place.start(sync);
    let filled = fill(&running, count, body_bytes);
    running.stop();
    let bytes = place.bytes();
    let part = bytes as f64 / (count * body_bytes as u64) as f64 - 1.0;
    let (began, read_before) = (Instant::now(), bytes_read());
    let running = place.start(sync);
    let (started, read) = (began.elapsed(), bytes_read() - read_before);
    drain(&running, 0, count);
    let drained = began.elapsed();
    running.stop();
    println!(
        "{mb} MB: filled in {filled:?}, +{:.2} %, started in {started:?}, drained in {drained:?}, {} KB at most",
        part * 100.0,
        peak_kb()
    );
    assert!(part < 0.02, "{bytes} bytes on disk");
    assert!(read < 48 << 20, "the start has read {read} bytes: more than the last segments");
    assert!(place.bytes() < 64 * 1024 * 1024, "what was sent is gone");
}

/// Bytes that this thread has read so far.
fn bytes_read() -> u64 {
    let counts = std::fs::read_to_string("/proc/thread-self/io").expect("the kernel counts I/O");
    let read = counts.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok());
    read.expect("its first line")
}

fn peak_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or_default();
    line.trim().trim_end_matches(" kB").parse().unwrap_or(0)
}
