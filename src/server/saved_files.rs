//! The files in `--hold-dir` that keep the list of losses and the senders' groups over a restart.
//!
//! A thread of its own writes each, so that a disk that hangs holds up nothing else. Code that is about
//! to move or delete held samples saves their loss first, so that no kill can erase both.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use serde_json::{Value, json};

use crate::base::limits::STATE_WRITE_DEADLINE;
use crate::base::time::Millis;
use crate::incidents::loss_list::{Loss, LossList};
use crate::journal::io::syncer::HoldDirSyncer;
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::sender::facts::{Saved, Values};
use crate::sender::io::shared_values::SharedValues;

pub const LOSSES_FILE: &str = "losses.json";
pub const GROUPS_FILE: &str = "groups.json";
/// The version of the list of losses.
const VERSION: u64 = 1;
/// The interval between writes of a changed list. A crash loses at most this period's changes, and
/// continuous losses cost only one fsync per interval.
const LOSSES_WRITTEN_EVERY: Duration = Duration::from_secs(2);
/// The senders' groups hardly change, and copying them takes a lock that requests need.
const GROUPS_WRITTEN_EVERY: Duration = Duration::from_secs(5);
/// A power cut loses the journal's records of this period. Most senders scrape far less often.
const JOURNAL_SYNCED_EVERY: Duration = Duration::from_secs(1);

/// The threads that save the files, and the one that flushes the journal.
pub struct SavedFiles {
    pub losses: Arc<SavedFile>,
    threads: Vec<FileThread>,
}

/// A file that follows a value in memory.
pub struct SavedFile {
    path: PathBuf,
    /// Returns `None` while there is nothing to save.
    content: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// The last content that was written. The lock keeps two threads from writing at once.
    written: Mutex<String>,
}

/// A handle to a thread that writes to the disk at an interval.
struct FileThread {
    stop: Sender<()>,
    ended: Receiver<()>,
}

impl SavedFiles {
    /// Loads the files into the list and the values, and starts their threads. An unreadable file
    /// causes a warning, but does not prevent the start.
    pub fn start(
        dir: &Path,
        (list, values): (Arc<LossList>, Arc<SharedValues>),
        clock: Clock,
        log: &Log,
    ) -> io::Result<SavedFiles> {
        let losses = Arc::new(SavedFile::of_losses(dir, list, log));
        let groups = SavedFile::of_groups(dir, values, clock, log);
        let (of_thread, mut syncer) = (losses.clone(), HoldDirSyncer::new(dir));
        let threads = vec![
            FileThread::start("losses", LOSSES_WRITTEN_EVERY, move || of_thread.save(), log)?,
            FileThread::start("groups", GROUPS_WRITTEN_EVERY, move || groups.save(), log)?,
            FileThread::start("hold-dir sync", JOURNAL_SYNCED_EVERY, move || syncer.sync(), log)?,
        ];
        Ok(SavedFiles { losses, threads })
    }

    /// Has the threads write a last time, and waits briefly for them to end.
    pub fn stop(self) {
        let deadline = Instant::now() + Duration::from(STATE_WRITE_DEADLINE);
        let ends = self.threads.into_iter().map(|FileThread { stop, ended }| {
            drop(stop);
            ended
        });
        for ended in Vec::from_iter(ends) {
            // The thread sends nothing: the channel closes when it exits.
            let _ = ended.recv_deadline(deadline);
        }
    }
}

/// Adds losses to the file of a directory whose [`SavedFiles`] have not started. Skips those that an
/// interrupted attempt has added.
pub fn add_losses(dir: &Path, losses: &[Loss], log: &Log) -> io::Result<()> {
    let list = Arc::<LossList>::default();
    let file = SavedFile::of_losses(dir, list.clone(), log);
    for loss in losses.iter().filter(|it| !list.covers(it, Millis(0))) {
        list.add_uncounted(loss.clone());
    }
    file.save()
}

impl SavedFile {
    fn of_losses(dir: &Path, list: Arc<LossList>, log: &Log) -> SavedFile {
        let path = dir.join(LOSSES_FILE);
        if let Some(earlier) = read(&path, "earlier losses", parse, log) {
            list.restore(earlier);
        }
        let content = move || {
            Some(list.all()).filter(|it| !it.is_empty() || list.changes() > 0).map(|it| encode(&it))
        };
        SavedFile { path, content: Box::new(content), written: Mutex::default() }
    }

    fn of_groups(dir: &Path, values: Arc<SharedValues>, clock: Clock, log: &Log) -> SavedFile {
        let path = dir.join(GROUPS_FILE);
        if let Some(saved) = read(&path, "the senders' groups", Saved::parse, log) {
            values.on_destinations(&saved.destinations);
            *values.all.lock_blocking() = Values::restored(saved, clock.now());
        }
        let content = move || {
            let mut saved = values.all.lock_blocking().save(clock.now());
            saved.destinations = values.destinations.load().all();
            (!saved.is_empty()).then(|| saved.encode())
        };
        SavedFile { path, content: Box::new(content), written: Mutex::default() }
    }

    /// Writes the file if its content has changed, or somebody has removed it. Waits for the disk.
    pub fn save(&self) -> io::Result<()> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(text) = (self.content)().filter(|it| *it != *written || !self.path.exists()) {
            write(&self.path, &text).map_err(|error| {
                io::Error::other(format!("{} can't be written: {error}", self.path.display()))
            })?;
            *written = text;
        }
        Ok(())
    }
}

fn read<T>(path: &Path, what: &str, parse: fn(&[u8]) -> Option<T>, log: &Log) -> Option<T> {
    let read = fs::read(path).and_then(|it| parse(&it).ok_or(io::ErrorKind::InvalidData.into()));
    if let Some(error) = read.as_ref().err().filter(|it| it.kind() != io::ErrorKind::NotFound) {
        log.warn(&format!("{}: {what} can't be read: {error}", path.display()));
    }
    read.ok()
}

impl FileThread {
    /// Runs `work` once in each `period`, and at the stop. Logs the first of consecutive errors.
    fn start(
        name: &str,
        period: Duration,
        mut work: impl FnMut() -> io::Result<()> + Send + 'static,
        log: &Log,
    ) -> io::Result<FileThread> {
        let ((stop, stopped), (end, ended), log) = (bounded(0), bounded(0), log.clone());
        thread::Builder::new().name(name.into()).spawn(move || {
            let _end: Sender<()> = end;
            let (mut is_failing, mut runs) = (false, true);
            while runs {
                runs = stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout);
                match work() {
                    Ok(()) => is_failing = false,
                    Err(_) if std::mem::replace(&mut is_failing, true) => {}
                    Err(error) => log.warn(&error.to_string()),
                }
            }
        })?;
        Ok(FileThread { stop, ended })
    }
}

/// Replaces a file in one step, which a power cut does not undo.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_data()?;
    fs::rename(new, path)?;
    path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
}

fn encode(losses: &[Loss]) -> String {
    json!({ "version": VERSION, "losses": losses.iter().map(Loss::to_json).collect::<Value>() })
        .to_string()
}

fn parse(bytes: &[u8]) -> Option<Vec<Loss>> {
    let file: Value =
        serde_json::from_slice(bytes).ok().filter(|it: &Value| it["version"] == VERSION)?;
    file["losses"].as_array()?.iter().map(Loss::from_json).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_version_1_is_read_whole_and_written_the_same() {
        let file = include_str!("../../tests/released/losses-1.json").trim_end();
        let losses = parse(file.as_bytes()).expect("it can be read");
        assert_eq!((losses.len(), losses[0].samples, losses[1].noted), (3, 2000, None));
        assert_eq!(encode(&losses), file);
        assert!((0..file.len()).all(|end| parse(&file.as_bytes()[..end]).is_none()));
    }
}
