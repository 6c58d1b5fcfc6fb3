//! The file `losses.json` in `--hold-dir`, which keeps the list of losses over a restart.
//!
//! A thread of its own writes it, so that a disk that hangs holds up nothing else.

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
use crate::runtime::log::Log;
use crate::upstream::loss_list::{Loss, LossList};

const NAME: &str = "losses.json";
const VERSION: u64 = 1;
/// The interval between writes of a changed list. A crash loses at most this period's changes, and
/// continuous losses cost only one fsync per interval.
const WRITE_EVERY: Duration = Duration::from_secs(2);

/// A handle to the thread that saves the list of losses to `losses.json`.
pub struct LossFileThread {
    stop: Sender<()>,
    ended: Receiver<()>,
}

/// Loads the file into the list, and starts the writer thread. An unreadable file causes a warning,
/// but does not prevent the start.
pub fn start(dir: &Path, list: Arc<LossList>, log: &Log) -> io::Result<LossFileThread> {
    let (path, log) = (dir.join(NAME), log.clone());
    match fs::read(&path).and_then(|bytes| parse(&bytes).ok_or(io::ErrorKind::InvalidData.into())) {
        Ok(earlier) => list.restore(earlier),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            log.warn(&format!("{}: earlier losses can't be read: {error}", path.display()))
        }
    }
    let ((stop, stopped), (end, ended)) = (bounded(0), bounded(0));
    thread::Builder::new().name("losses".into()).spawn(move || {
        let _end: Sender<()> = end;
        write_until_stopped(path, &list, &stopped, &log);
    })?;
    Ok(LossFileThread { stop, ended })
}

impl LossFileThread {
    /// Has the thread write the file a last time, and waits briefly for it to end.
    pub fn stop(self) {
        drop(self.stop);
        // The thread sends nothing: the channel closes when it exits.
        let _ = self.ended.recv_timeout(STATE_WRITE_DEADLINE.into());
    }
}

fn write_until_stopped(path: PathBuf, list: &LossList, stopped: &Receiver<()>, log: &Log) {
    let (mut written, mut is_failing, mut runs) = (0, false, true);
    while runs {
        runs = stopped.recv_timeout(WRITE_EVERY) == Err(RecvTimeoutError::Timeout);
        let changes = list.changes();
        let is_removed = !path.exists() && !list.all().is_empty();
        match (changes != written || is_removed).then(|| write(&path, &list.all())) {
            None => {}
            Some(Ok(())) => (written, is_failing) = (changes, false),
            Some(Err(_)) if std::mem::replace(&mut is_failing, true) => {}
            Some(Err(error)) => log.warn(&format!("{} can't be written: {error}", path.display())),
        }
    }
}

fn write(path: &Path, losses: &[Loss]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
    file.write_all(encode(losses).as_bytes())?;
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
