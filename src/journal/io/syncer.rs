//! Flushes the journal's files to the disk, so that a power cut loses only their last second.
//!
//! A flush takes milliseconds, and on a busy disk seconds. Requests wait for the writer, so another
//! thread flushes, and shares nothing with it: records go only to the newest file, so the names
//! tell which files may have changed.
//!
//! # Limits
//!
//! A nearly full directory copies old records to the newest file, and reuses their file at once.
//! A power cut before the next flush loses those too.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::journal::io::hold_dir::is_segment_name;

#[derive(Debug)]
pub struct HoldDirSyncer {
    dir: PathBuf,
    /// The name of the newest file at the last flush. It is empty at first, because a killed
    /// process leaves files that are not flushed.
    newest: String,
}

impl HoldDirSyncer {
    pub fn new(dir: &Path) -> HoldDirSyncer {
        HoldDirSyncer { dir: dir.into(), newest: String::new() }
    }

    /// Waits until all records that were written before the call are on the disk.
    pub fn sync(&mut self) -> io::Result<()> {
        unless_gone(self.sync_changed()).map_err(|error| {
            let dir = self.dir.display();
            io::Error::other(format!("--hold-dir {dir} can't be flushed to its disk: {error}"))
        })
    }

    fn sync_changed(&mut self) -> io::Result<()> {
        let names = self.changed_names()?;
        for name in &names {
            unless_gone(File::open(self.dir.join(name)).and_then(|it| it.sync_data()))?;
        }
        if let Some(newest) = names.into_iter().max().filter(|it| *it != self.newest) {
            File::open(&self.dir)?.sync_all()?;
            self.newest = newest;
        }
        Ok(())
    }

    fn changed_names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let name = entry?.file_name().into_string().ok();
            // The names have one length, so they sort as their numbers do.
            names.extend(name.filter(|it| is_segment_name(it) && *it >= self.newest));
        }
        Ok(names)
    }
}

/// The writer deletes files at any time, and itself reports those that others have removed.
fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::io::hold_dir::{segment_name, spare_name};

    #[test]
    fn the_last_newest_file_is_flushed_again_with_all_later_ones() {
        let folder = tempfile::tempdir().expect("a new folder");
        let make = |name: String| fs::write(folder.path().join(name), "").expect("it is ours");
        let mut syncer = HoldDirSyncer::new(folder.path());
        for (made, due) in [(14..16, 14..16), (0..0, 15..16), (16..18, 15..18), (0..0, 17..18)] {
            made.flat_map(|it| [segment_name(it), spare_name(it)]).for_each(make);
            let mut names = syncer.changed_names().expect("it is there");
            names.sort();
            assert_eq!(names, Vec::from_iter(due.map(segment_name)));
            syncer.sync().expect("the disk works");
        }
        drop(folder);
        syncer.sync().expect("a directory that is gone is the writer's to report");
    }
}
