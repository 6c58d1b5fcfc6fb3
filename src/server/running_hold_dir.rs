//! The threads that write to the hold directory, which a process may get only after its start.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;

use crate::base::limits::HOLD_WRITE_DEADLINE;
use crate::config::Config;
use crate::journal::io::hold_dir::HoldDir;
use crate::journal::io::recovery::HoldDirSettings;
use crate::journal::io::writer::{SharedWriter, WriterThread};
use crate::ledger::io::context::LedgerContext;
use crate::queue::io::disk::LockedDir;
use crate::runtime::clock::Clock;
use crate::server::own_hold_dir::OwnHoldDir;
use crate::server::saved_files::SavedFiles;

/// The hold directory of a running process, which may have none yet.
#[derive(Clone, Default)]
pub(super) struct RunningHoldDir {
    pub writer: SharedWriter,
    pub notes: Arc<ArcSwap<Vec<String>>>,
    threads: Arc<Mutex<Threads>>,
}

/// The threads that write to the directory.
#[derive(Default)]
struct Threads {
    writer: Option<WriterThread>,
    files: Option<SavedFiles>,
    own: Option<OwnHoldDir>,
    is_stopped: bool,
}

impl RunningHoldDir {
    /// Loads the list of losses and the senders' groups, and keeps saving them.
    pub fn start_files(
        &self,
        path: &Path,
        context: &LedgerContext,
        clock: Clock,
    ) -> io::Result<()> {
        let saved = (context.losses.clone(), context.values.clone());
        let files = SavedFiles::start(path, saved, clock, &context.log)?;
        self.with_threads(|it| it.files = Some(files));
        Ok(())
    }

    /// Returns whether the list of losses is on disk now. The file's thread logs and retries a failure.
    pub fn save_losses(&self) -> bool {
        let file = self.with_threads(|it| it.files.as_ref().map(|it| it.losses.clone()));
        file.is_some_and(|it| it.save().is_ok())
    }

    pub fn start_writer(
        &self,
        dir: HoldDir<LockedDir>,
        own: Option<OwnHoldDir>,
        clock: Clock,
    ) -> io::Result<()> {
        self.with_threads(|threads| {
            if !threads.is_stopped {
                let thread = WriterThread::start(dir, clock)?;
                self.writer.get_or_init(|| thread.writer.clone());
                (threads.writer, threads.own) = (Some(thread), own);
            }
            Ok(())
        })
    }

    /// Writes the last records, and unlocks the directory. Returns false if its disk hangs.
    pub fn stop_writer(&self) -> bool {
        let writer = self.with_threads(|threads| {
            threads.is_stopped = true;
            threads.writer.take()
        });
        let has_ended = writer.is_none_or(|it| it.stop(HOLD_WRITE_DEADLINE));
        self.with_threads(|threads| threads.own.take_if(|_| !has_ended));
        has_ended
    }

    /// Saves the files a last time, and deletes a default directory that holds nothing.
    pub fn stop_files(&self) {
        let (files, own) = self.with_threads(|it| (it.files.take(), it.own.take()));
        files.into_iter().for_each(SavedFiles::stop);
        own.iter().for_each(OwnHoldDir::remove_if_empty);
    }

    fn with_threads<T>(&self, work: impl FnOnce(&mut Threads) -> T) -> T {
        work(&mut self.threads.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

pub(super) fn settings_of(config: &Config) -> HoldDirSettings {
    HoldDirSettings {
        bytes_max: config.settings.hold_dir_size as u64,
        memory_bytes_max: config.settings.hold_memory,
        replica_labels: config.recognition.replica_labels.clone(),
    }
}

pub(super) fn describe_error(path: &Path, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock => {
            format!("{}: another Highlander process is using it", path.display())
        }
        _ => format!("{}: {error}", path.display()),
    }
}
