//! The files in `--hold-dir` that keep the list of losses and the senders' groups over a restart.
//!
//! A thread of its own writes each, so that a disk that hangs holds up nothing else.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use serde_json::{Value, json};

use crate::base::limits::STATE_WRITE_DEADLINE;
use crate::incidents::loss_list::{Loss, LossList};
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

/// A handle to the thread that saves one file.
pub struct FileThread {
    stop: Sender<()>,
    ended: Receiver<()>,
}

/// Loads the files into the list and the values, and starts their threads. An unreadable file
/// causes a warning, but does not prevent the start.
pub fn start(
    dir: &Path,
    (list, values): (Arc<LossList>, Arc<SharedValues>),
    clock: Clock,
    log: &Log,
) -> io::Result<Vec<FileThread>> {
    let [of_losses, of_groups] = [LOSSES_FILE, GROUPS_FILE].map(|it| dir.join(it));
    if let Some(earlier) = read(&of_losses, "earlier losses", parse, log) {
        list.restore(earlier);
    }
    if let Some(saved) = read(&of_groups, "the senders' groups", Saved::parse, log) {
        values.on_destinations(&saved.destinations);
        *values.all.lock_blocking() = Values::restored(saved, clock.now());
    }
    let losses = move || {
        Some(list.all()).filter(|it| !it.is_empty() || list.changes() > 0).map(|it| encode(&it))
    };
    let groups = move || {
        let mut saved = values.all.lock_blocking().save(clock.now());
        saved.destinations = values.destinations.load().all();
        (!saved.is_empty()).then(|| saved.encode())
    };
    Ok(vec![
        FileThread::start("losses", (of_losses, LOSSES_WRITTEN_EVERY), losses, log.clone())?,
        FileThread::start("groups", (of_groups, GROUPS_WRITTEN_EVERY), groups, log.clone())?,
    ])
}

fn read<T>(path: &Path, what: &str, parse: fn(&[u8]) -> Option<T>, log: &Log) -> Option<T> {
    let read = fs::read(path).and_then(|it| parse(&it).ok_or(io::ErrorKind::InvalidData.into()));
    if let Some(error) = read.as_ref().err().filter(|it| it.kind() != io::ErrorKind::NotFound) {
        log.warn(&format!("{}: {what} can't be read: {error}", path.display()));
    }
    read.ok()
}

impl FileThread {
    /// Writes the file whenever `content` has changed, or somebody has removed the file.
    fn start(
        name: &str,
        (path, period): (PathBuf, Duration),
        content: impl Fn() -> Option<String> + Send + 'static,
        log: Log,
    ) -> io::Result<FileThread> {
        let ((stop, stopped), (end, ended)) = (bounded(0), bounded(0));
        thread::Builder::new().name(name.into()).spawn(move || {
            let _end: Sender<()> = end;
            let (mut written, mut is_failing, mut runs) = (String::new(), false, true);
            while runs {
                runs = stopped.recv_timeout(period) == Err(RecvTimeoutError::Timeout);
                let Some(text) = content().filter(|it| *it != written || !path.exists()) else {
                    continue;
                };
                match write(&path, &text) {
                    Ok(()) => (written, is_failing) = (text, false),
                    Err(_) if std::mem::replace(&mut is_failing, true) => {}
                    Err(error) => {
                        log.warn(&format!("{} can't be written: {error}", path.display()))
                    }
                }
            }
        })?;
        Ok(FileThread { stop, ended })
    }

    /// Has the thread write the file a last time, and waits briefly for it to end.
    pub fn stop(self) {
        drop(self.stop);
        // The thread sends nothing: the channel closes when it exits.
        let _ = self.ended.recv_timeout(STATE_WRITE_DEADLINE.into());
    }
}

/// Replaces a file in one step.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_data()?;
    fs::rename(new, path)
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
