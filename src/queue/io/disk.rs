//! The disk under a queue: file operations, health and speed.
//!
//! [`Disk`] has two implementations: [`LockedDir`], a real directory, and the simulation's, which
//! tears writes, forgets what was not synced, rots, fills up and fails. A disk that is full or
//! fails is left alone for a while and tried again. Nothing is lost meanwhile: what can't be
//! written is refused, and its source keeps it.

use std::fmt;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt as _;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use rustix::fs::{
    AtFlags, Dir, FallocateFlags, FileType, FlockOperation, Mode, OFlags, fallocate, flock, openat,
    renameat, statat, unlinkat,
};
use rustix::io::{Errno, pwritev};

use crate::base::limits::{QUEUE_RETRY, QUEUE_SLOW_FOR, QUEUE_SLOW_WRITE};
use crate::base::time::Millis;

/// Directory of files that belongs to one process.
pub trait Disk {
    type File: fmt::Debug;

    /// Returns the names and lengths of all files.
    fn list(&mut self) -> io::Result<Vec<(String, u64)>>;
    /// Creates a file for reading and writing; fails if it exists.
    fn create(&mut self, name: &str) -> io::Result<Self::File>;
    /// Opens an existing file for reading and writing.
    fn open(&mut self, name: &str) -> io::Result<Self::File>;
    /// Reserves space, so that the file has at least so many bytes; new ones are zero. Does nothing
    /// on file systems that can't.
    fn allocate(&mut self, file: &Self::File, bytes: u64) -> io::Result<()>;
    fn read(&mut self, file: &Self::File, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Writes all of `parts`, one behind the other, from `offset` on.
    fn write_all(&mut self, file: &Self::File, offset: u64, parts: &[&[u8]]) -> io::Result<()>;
    fn write(&mut self, file: &Self::File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all(file, offset, &[bytes])
    }
    /// Truncates a file to `bytes`.
    fn cut(&mut self, file: &Self::File, bytes: u64) -> io::Result<()>;
    /// Makes the data written to `file` durable.
    fn sync(&mut self, file: &Self::File) -> io::Result<()>;
    /// Makes file creations, renames and removals durable.
    fn sync_directory(&mut self) -> io::Result<()>;
    /// Renames a file, and replaces one that has the new name.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&mut self, name: &str) -> io::Result<()>;
    /// Makes and locks the directory again if it, or its lock file, has been removed.
    fn restore(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Removes a file that may already be gone: deleted by an operator, or by a network file system
    /// whose reply was lost.
    fn remove_if_there(&mut self, name: &str) -> io::Result<()> {
        match self.remove(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}

/// Name of the file that is locked while a process uses the directory.
const LOCK: &str = "lock";

/// Most buffers that one `pwritev` call accepts (`IOV_MAX`).
const PARTS_MAX: usize = 1024;

/// Directory of one queue, locked. Cheap to clone.
///
/// All names are looked up in the directory that was locked, even if it is moved.
#[derive(Clone, Debug)]
pub struct LockedDir(Arc<OpenDir>);

/// The open file descriptors of a queue's directory and its lock file.
#[derive(Debug)]
struct OpenDir {
    path: PathBuf,
    directory: File,
    /// Closing the file unlocks it, whatever ends the process.
    lock: File,
}

impl Drop for OpenDir {
    fn drop(&mut self) {
        // Unlock explicitly: a child just forked by another thread would keep the lock until its
        // `exec`.
        let _ = flock(&self.lock, FlockOperation::Unlock);
    }
}

impl LockedDir {
    /// Opens and locks the directory, and makes it if it is missing. An error of the kind
    /// `WouldBlock` means that another process uses it.
    pub fn open(path: &Path) -> io::Result<LockedDir> {
        fs::create_dir_all(path)?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            File::open(parent)?.sync_all()?;
        }
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(path.join(LOCK))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        let directory = File::open(path)?;
        Ok(LockedDir(Arc::new(OpenDir { path: path.into(), directory, lock })))
    }

    /// Returns whether somebody has removed the directory, or emptied it.
    pub fn is_removed(&self) -> bool {
        self.0.lock.metadata().is_ok_and(|it| it.nlink() == 0)
    }
}

impl OpenDir {
    fn open(&self, name: &str, flags: OFlags, mode: Mode) -> io::Result<File> {
        let flags = flags | OFlags::RDWR | OFlags::CLOEXEC;
        Ok(File::from(openat(&self.directory, name, flags, mode)?))
    }
}

impl Disk for LockedDir {
    type File = File;

    fn restore(&mut self) -> io::Result<()> {
        if self.is_removed() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.0.path)?;
            *self = LockedDir::open(&self.0.path)?;
        }
        Ok(())
    }

    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        let directory = &self.0.directory;
        let mut files = Vec::new();
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            // Files of a queue have names in UTF-8.
            let Ok(name) = entry.file_name().to_str() else { continue };
            let about = match statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                // Another thread has just renamed the file.
                Err(Errno::NOENT) => continue,
                about => about?,
            };
            if FileType::from_raw_mode(about.st_mode) == FileType::RegularFile {
                files.push((name.to_owned(), about.st_size as u64));
            }
        }
        Ok(files)
    }

    fn create(&mut self, name: &str) -> io::Result<File> {
        // The stored heads may hold credentials of a source.
        self.0.open(name, OFlags::CREATE | OFlags::EXCL, Mode::RUSR | Mode::WUSR)
    }

    fn open(&mut self, name: &str) -> io::Result<File> {
        self.0.open(name, OFlags::empty(), Mode::empty())
    }

    fn allocate(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        match fallocate(file, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
            other => Ok(other?),
        }
    }

    fn read(&mut self, file: &File, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        file.read_exact_at(bytes, offset)
    }

    fn write_all(&mut self, file: &File, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let mut parts: Vec<IoSlice> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let (mut left, mut offset) = (&mut parts[..], offset);
        // Skip empty parts: a write of 0 bytes would be mistaken for an error.
        IoSlice::advance_slices(&mut left, 0);
        while !left.is_empty() {
            let few = left.len().min(PARTS_MAX);
            match pwritev(file, &left[..few], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    IoSlice::advance_slices(&mut left, count);
                    offset += count as u64;
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn cut(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        file.set_len(bytes)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        self.0.directory.sync_all()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        Ok(renameat(&self.0.directory, from, &self.0.directory, to)?)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        Ok(unlinkat(&self.0.directory, name, AtFlags::empty())?)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    DiskFull,
    Failed,
}

impl DiskFault {
    /// Classifies an I/O error as a full disk or a failing one.
    pub fn of(error: &io::Error) -> DiskFault {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskFault::DiskFull,
            _ => DiskFault::Failed,
        }
    }
}

/// Remembers the last fault of a disk, and when to try again.
#[derive(Debug, Default)]
pub struct DiskHealth {
    fault: Option<(DiskFault, Millis)>,
}

impl DiskHealth {
    /// Records an error. Returns whether it is new, so that each is logged once.
    pub fn on_fault(&mut self, fault: DiskFault, now: Millis) -> bool {
        let before = self.fault.replace((fault, now.after(QUEUE_RETRY)));
        before.is_none_or(|(before, _)| before != fault)
    }

    /// Returns whether the disk has recovered just now.
    pub fn on_success(&mut self) -> bool {
        self.fault.take().is_some()
    }

    /// A file was removed, so a full disk is tried again at once.
    pub fn on_space_freed(&mut self, now: Millis) {
        if let Some((DiskFault::DiskFull, until)) = &mut self.fault {
            *until = now;
        }
    }

    /// Returns whether no disk fault has occurred since the last success.
    pub fn is_well(&self) -> bool {
        self.fault.is_none()
    }

    /// Returns the last fault while its retry delay is still running.
    pub fn blocking_fault(&self, now: Millis) -> Option<DiskFault> {
        self.fault.filter(|(_, until)| now < *until).map(|(fault, _)| fault)
    }
}

/// Tracks whether the disk was slow recently. If so, cores leave writes to the queue's thread.
#[derive(Debug)]
pub struct DiskSpeed {
    began: Instant,
    /// The disk counts as slow until this many milliseconds after `began`.
    slow_until: AtomicU64,
}

impl DiskSpeed {
    pub fn start() -> DiskSpeed {
        DiskSpeed { began: Instant::now(), slow_until: AtomicU64::new(0) }
    }

    /// Returns the time since the start.
    pub fn now(&self) -> Millis {
        self.began.elapsed().into()
    }

    pub fn is_slow(&self, now: Millis) -> bool {
        // Relaxed: the value guards no other data.
        now.0 < self.slow_until.load(Ordering::Relaxed)
    }

    /// Runs `work`, which began at `begun`, and notes if it took long.
    pub fn measure<T>(&self, begun: Millis, work: impl FnOnce() -> T) -> T {
        let done = work();
        let now = self.now();
        if now.since(begun) >= QUEUE_SLOW_WRITE {
            // Relaxed: the value guards no other data.
            self.slow_until.store(now.after(QUEUE_SLOW_FOR).0, Ordering::Relaxed);
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_directory_that_is_in_use_is_refused() {
        let folder = tempfile::tempdir().expect("a new folder");
        let path = folder.path().join("queue");
        let first = LockedDir::open(&path).expect("nobody has it");
        let second = LockedDir::open(&path).map(|_| ()).map_err(|error| error.kind());
        assert_eq!(second, Err(io::ErrorKind::WouldBlock));
        drop(first);
        assert!(LockedDir::open(&path).is_ok(), "it was let go");
    }

    #[test]
    fn a_directory_that_is_moved_is_the_same_one() {
        let folder = tempfile::tempdir().expect("a new folder");
        let path = folder.path().join("queue");
        let away = path.with_extension("away");
        let mut files = LockedDir::open(&path).expect("nobody has it");
        let file = files.create("a").expect("it is not there");
        files.write(&file, 0, b"abc").expect("there is room");
        fs::rename(&path, &away).expect("it is ours");
        files.rename("a", "b").expect("it is there");
        files.create("c").expect("it is not there");
        files.remove("c").expect("it is there");
        let mut listed = files.list().expect("it is there");
        listed.sort();
        assert_eq!(listed, [("b".to_owned(), 3), (LOCK.to_owned(), 0)]);
        assert!(files.open("a").is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
        assert!(files.open("b").is_ok() && !path.exists());
    }

    #[test]
    fn many_parts_are_written_one_behind_the_other() {
        let folder = tempfile::tempdir().expect("a new folder");
        let path = folder.path().join("queue");
        let mut files = LockedDir::open(&path).expect("nobody has it");
        let file = files.create("segment").expect("it is not there");
        let all: Vec<u8> = (0..9000_u32).map(|it| it as u8).collect();
        let mut parts: Vec<&[u8]> = all.chunks(3).collect();
        parts.insert(0, b"");
        parts.push(b"");
        files.write_all(&file, 5, &parts).expect("there is room");
        files.write_all(&file, 7000, &[]).expect("there is nothing to do");
        let mut read = vec![0; all.len()];
        files.read(&file, 5, &mut read).expect("it is there");
        assert_eq!(read, all);
    }

    #[test]
    fn nobody_else_can_read_what_is_stored() {
        let folder = tempfile::tempdir().expect("a new folder");
        let path = folder.path().join("queue");
        let mut files = LockedDir::open(&path).expect("nobody has it");
        let file = files.create("segment").expect("it is not there");
        let mode = file.metadata().expect("it is open").permissions().mode();
        assert_eq!(mode & 0o077, 0, "{mode:o}");
    }

    #[test]
    fn a_disk_that_failed_is_tried_again_after_a_while() {
        let mut health = DiskHealth::default();
        assert!(health.is_well() && health.on_fault(DiskFault::Failed, Millis(0)));
        assert!(!health.on_fault(DiskFault::Failed, Millis(0)), "it is known");
        health.on_space_freed(Millis(10));
        assert_eq!(health.blocking_fault(Millis(999)), Some(DiskFault::Failed));
        assert_eq!(health.blocking_fault(Millis(1000)), None);
        assert!(health.on_success() && !health.on_success());
    }

    #[test]
    fn a_full_disk_is_tried_again_as_soon_as_a_file_is_gone() {
        let mut health = DiskHealth::default();
        health.on_fault(DiskFault::DiskFull, Millis(0));
        assert_eq!(health.blocking_fault(Millis(10)), Some(DiskFault::DiskFull));
        health.on_space_freed(Millis(10));
        assert_eq!(health.blocking_fault(Millis(10)), None);
    }

    #[test]
    fn what_takes_long_makes_it_slow_and_what_does_not_does_not() {
        let speed = DiskSpeed::start();
        // No time passes since this beginning, however long the thread waits for a processor.
        assert_eq!((speed.measure(Millis(u64::MAX), || 7), speed.is_slow(speed.now())), (7, false));
        speed.measure(speed.now(), || std::thread::sleep(QUEUE_SLOW_WRITE.into()));
        assert!(speed.is_slow(speed.now()));
        speed.slow_until.store(speed.now().0, Ordering::Relaxed);
        assert!(!speed.is_slow(speed.now()));
    }
}
