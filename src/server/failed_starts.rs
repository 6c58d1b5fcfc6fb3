//! Counts the starts that fail on the files in `--hold-dir`, and sets the files aside after two.
//!
//! A panic ends the process, and the next one reads the same files. Without a count, one record
//! that triggers a bug would keep the proxy down for good.
//!
//! A kill says nothing about the files, so it does not count: a few `kill -9` in a row must not
//! lose acknowledged samples. But a process that runs out of memory is killed in the same way, and
//! without notice. So a thread watches the memory while the files are read. Once it is nearly used
//! up, the start counts as failed in advance, and takes that back when the ledgers have the records.
//!
//! The count is the length of the file `failed-starts`. One system call changes a length, also on a
//! full disk. Earlier releases ignore that file, and the folder `set-aside`.
//!
//! # Limits
//!
//! A start fails on the files only if it dies short of memory while reading them, or panics within
//! `--health-expiry-max` plus `--hold-window`. Memory that other processes take from the same
//! control group is not seen.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use crate::base::limits::FAILED_STARTS_MAX;
use crate::base::time::{Millis, UnixMillis};
use crate::incidents::loss_list::{Loss, LossCause};
use crate::runtime::log::{Log, local_time};
use crate::runtime::process::is_short_of_memory;
use crate::server::saved_files;
use crate::server::set_aside::{self, ASIDE_FOLDER, JournalFile, journal_files};

const COUNT_FILE: &str = "failed-starts";
/// Reading takes about 10 MB more in this time, which is less than a quarter of any usable limit.
const MEMORY_CHECKED_EVERY: Millis = Millis(5);

/// Records in `--hold-dir` whether this process fails on the files of an earlier one.
#[derive(Debug, Default)]
pub struct StartWatch(Mutex<WatchState>);

#[derive(Debug, Default)]
struct WatchState {
    /// `None` unless a failure of this process could be due to the files.
    count: Option<CountFile>,
    is_reading: bool,
    is_stop_requested: bool,
}

/// The open file `failed-starts`.
#[derive(Debug)]
struct CountFile {
    file: File,
    /// The count that this process has found.
    failed_before: u64,
}

/// While this guard lives, a death for lack of memory counts as a failed start. Returning an error
/// drops the guard, and so does not count.
pub(super) struct RecoveryGuard {
    watch: Arc<StartWatch>,
    /// The loss to list, if the files were set aside.
    pub loss: Option<Loss>,
}

impl StartWatch {
    /// Counts this start as failed, if recovered requests may still be unsent. Waits for the disk.
    pub fn on_panic(&self) {
        self.state().count.iter().for_each(CountFile::count_this_start);
    }

    /// Ends the wait for a directory that another process has locked.
    pub fn on_stop_requested(&self) {
        self.state().is_stop_requested = true;
    }

    pub(super) fn is_stop_requested(&self) -> bool {
        self.state().is_stop_requested
    }

    /// Sets the journal files aside if too many starts have failed on them. Otherwise watches
    /// this start. The caller must have locked `dir`.
    pub(super) fn begin_recovery(
        self: &Arc<Self>,
        dir: &Path,
        (hold_window, now): (Millis, UnixMillis),
        log: &Log,
    ) -> io::Result<RecoveryGuard> {
        let mut guard = RecoveryGuard { watch: self.clone(), loss: None };
        let count = match CountFile::open(dir) {
            Ok(count) => count,
            // A failing disk must not keep the promoted sources from being served.
            Err(error) => {
                let dir = dir.display();
                log.warn(&format!("--hold-dir {dir}: failed starts can't be counted: {error}"));
                return Ok(guard);
            }
        };
        let files = journal_files(dir)?;
        if files.is_empty() {
            count.set(0);
        } else if count.failed_before >= FAILED_STARTS_MAX {
            let loss = loss_of(&files, hold_window, now);
            // A full disk must not keep the proxy down. The list's thread tries again.
            if let Err(error) = saved_files::add_losses(dir, std::slice::from_ref(&loss), log) {
                log.warn(&error.to_string());
            }
            set_aside::move_files(dir, &files, log).map_err(|error| {
                io::Error::other(format!("files can't be moved to {ASIDE_FOLDER}: {error}"))
            })?;
            count.set(0);
            log.error(&format!(
                "--hold-dir {}: {} starts have failed on its files, so they are moved to {} and \
                 not read. Samples that were held from about {} to {} are lost",
                dir.display(),
                count.failed_before,
                dir.join(ASIDE_FOLDER).display(),
                local_time(loss.from),
                local_time(loss.to),
            ));
            guard.loss = Some(loss);
        } else {
            let mut state = self.state();
            (state.count, state.is_reading) = (Some(count), true);
            drop(state);
            let watch = self.clone();
            thread::Builder::new().name("start memory".into()).spawn(move || {
                while watch.state().is_reading && !is_short_of_memory() {
                    thread::sleep(MEMORY_CHECKED_EVERY.into());
                }
                watch.on_short_of_memory();
            })?;
        }
        Ok(guard)
    }

    /// Counts this start as failed in advance, if it is still reading.
    fn on_short_of_memory(&self) {
        let state = self.state();
        state.count.iter().filter(|_| state.is_reading).for_each(CountFile::count_this_start);
    }

    /// Forgets the failed starts: this process has survived the files.
    fn clear(&self) {
        self.state().count.take().inspect(|count| count.set(0));
    }

    fn state(&self) -> MutexGuard<'_, WatchState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RecoveryGuard {
    /// Ends the reading. A panic still counts for `sending_time`; then the count is cleared.
    pub fn finish(self, sending_time: Millis) -> io::Result<()> {
        let watch = self.watch.clone();
        drop(self);
        if watch.state().count.is_some() {
            thread::Builder::new().name("start watch".into()).spawn(move || {
                thread::sleep(sending_time.into());
                watch.clear();
            })?;
        }
        Ok(())
    }
}

impl Drop for RecoveryGuard {
    fn drop(&mut self) {
        let mut state = self.watch.state();
        state.is_reading = false;
        state.count.iter().for_each(CountFile::restore);
    }
}

impl CountFile {
    fn open(dir: &Path) -> io::Result<CountFile> {
        let path = dir.join(COUNT_FILE);
        let file =
            OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        Ok(CountFile { failed_before: file.metadata()?.len(), file })
    }

    fn count_this_start(&self) {
        self.set(self.failed_before + 1);
    }

    fn restore(&self) {
        self.set(self.failed_before);
    }

    fn set(&self, count: u64) {
        // The journal's writer reports a disk that fails.
        let _ = self.file.set_len(count);
    }
}

/// Describes the loss by the files' times alone, because parsing them may be what fails.
fn loss_of(files: &[JournalFile], hold_window: Millis, now: UnixMillis) -> Loss {
    let times = || files.iter().map(|it| it.written_at);
    let (oldest, newest) = (times().min().unwrap_or(now), times().max().unwrap_or(now));
    let message = format!(
        "the start failed repeatedly on the files in --hold-dir, so they were moved to its folder \
         {ASIDE_FOLDER}, with any samples that were held"
    );
    Loss::new(LossCause::Dropped, message, now).between(oldest.before(hold_window).0, newest.0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::runtime::log::{Format, Level};

    fn begin(dir: &Path) -> RecoveryGuard {
        let log = Log::start(Level::Error, Format::Text).expect("a log thread");
        let times = (Millis(1_000), UnixMillis(1 << 50));
        Arc::<StartWatch>::default().begin_recovery(dir, times, &log).expect("the disk works")
    }

    #[test]
    fn a_start_counts_as_failed_only_while_it_reads_short_of_memory() {
        let folder = tempfile::tempdir().expect("a new folder");
        fs::write(folder.path().join("000000000001.hold"), "").expect("it is ours");
        let count = || fs::metadata(folder.path().join(COUNT_FILE)).expect("it is made").len();
        let guard = begin(folder.path());
        let watch = guard.watch.clone();
        assert_eq!(count(), 0);
        watch.on_short_of_memory();
        assert_eq!(count(), 1);
        drop(guard);
        watch.on_short_of_memory();
        assert_eq!(count(), 0);
    }

    #[test]
    fn the_loss_is_on_disk_before_the_files_are_moved_and_only_once() {
        let folder = tempfile::tempdir().expect("a new folder");
        let path = |name| folder.path().join(name);
        // A file in the place of the folder ends each attempt just before the move.
        for (name, text) in [("000000000001.hold", ""), (COUNT_FILE, "12"), (ASIDE_FOLDER, "")] {
            fs::write(path(name), text).expect("it is ours");
        }
        let log = Log::start(Level::Error, Format::Text).expect("a log thread");
        for now in [1 << 50, 1 << 51] {
            let (watch, times) = (Arc::<StartWatch>::default(), (Millis(1_000), UnixMillis(now)));
            assert!(watch.begin_recovery(folder.path(), times, &log).is_err());
            let listed = fs::read_to_string(path(saved_files::LOSSES_FILE)).expect("it is saved");
            assert_eq!(listed.matches("the start failed repeatedly").count(), 1);
        }
    }
}
