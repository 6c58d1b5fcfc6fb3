//! The files of records that are [set aside](crate::queue::set_aside), and the thread that handles them.
//!
//! Each file is a segment with one record, in the queue's directory. Its name has the record's number,
//! source and time, so a start reads none of them. A file is complete before the mark passes its record,
//! and is deleted when the endpoint has the record. A crash in between only repeats that one.

use std::io;
use std::thread::{self, JoinHandle};

use crossbeam::channel::{Sender, unbounded};

use crate::queue::format::{
    FRAME_BYTES, Frame, HEAD_BYTES, RecordMeta, Salt, SegmentHead, append_record, aside_name,
    parse_aside_name,
};
use crate::queue::io::disk::{Disk, LockedDir};
use crate::queue::set_aside::AsideRecord;
use crate::queue::settings::Sync;
use crate::wire::remote_write::write_request::WriteRequest;

/// Temporary name of a file while it is written, before it is renamed.
const UNFINISHED: &str = "aside.new";
/// These files are never scanned for frames, so the salt need not be secret.
const SALT: Salt = Salt(0);

/// Stores the records that the endpoint has denied, each in its own file in the queue's directory.
#[derive(Debug)]
pub struct AsideFiles {
    dir: LockedDir,
    sync: Sync,
}

impl AsideFiles {
    pub fn new(dir: LockedDir, sync: Sync) -> AsideFiles {
        AsideFiles { dir, sync }
    }

    pub fn list(&mut self) -> io::Result<Vec<AsideRecord>> {
        let record = |(name, file_bytes): (String, u64)| {
            Some(AsideRecord { meta: parse_aside_name(&name)?, file_bytes })
        };
        Ok(self.dir.list()?.into_iter().filter_map(record).collect())
    }

    /// Writes a denied record to its own file, atomically by a rename.
    pub fn store(&mut self, meta: RecordMeta, request: &WriteRequest) -> io::Result<AsideRecord> {
        let mut bytes = SegmentHead { number: meta.sequence, salt: SALT }.encode().to_vec();
        append_record(meta, request, SALT, &mut bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        self.dir.remove_if_there(UNFINISHED)?;
        let file = self.dir.create(UNFINISHED)?;
        self.dir.write(&file, 0, &bytes)?;
        if self.sync != Sync::Never {
            self.dir.sync(&file)?;
        }
        self.dir.rename(UNFINISHED, &aside_name(meta))?;
        if self.sync != Sync::Never {
            self.dir.sync_directory()?;
        }
        Ok(AsideRecord { meta, file_bytes: bytes.len() as u64 })
    }

    /// Reads a set-aside request back. Returns `None` if its file is damaged or gone.
    pub fn load(&mut self, record: AsideRecord) -> io::Result<Option<WriteRequest>> {
        let mut bytes = vec![0; usize::try_from(record.file_bytes).map_err(io::Error::other)?];
        let file = self.dir.open(&aside_name(record.meta));
        match file.and_then(|file| self.dir.read(&file, 0, &mut bytes)) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
                ) =>
            {
                return Ok(None);
            }
            read => read?,
        }
        let Some(frame) = bytes.get(HEAD_BYTES..).and_then(|rest| Frame::decode(rest, SALT)) else {
            return Ok(None);
        };
        let request = frame.request(bytes.split_off(HEAD_BYTES + FRAME_BYTES), SALT);
        Ok(request.map(|request| request.with_source(record.meta.source)))
    }

    pub fn delete(&mut self, meta: RecordMeta) -> io::Result<()> {
        self.dir.remove_if_there(&aside_name(meta))
    }
}

/// A file operation to run on the `AsideThread`.
type Job = Box<dyn FnOnce(&mut AsideFiles) + Send>;

/// Hands work on the files to their thread, because a core must not wait for a disk. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AsideJobs(Sender<Option<Job>>);

impl AsideJobs {
    /// Submits a job. Jobs run in order; one submitted after the queue was closed is dropped.
    pub fn push(&self, job: impl FnOnce(&mut AsideFiles) + Send + 'static) {
        let _ = self.0.send(Some(Box::new(job)));
    }
}

/// The thread that writes, reads and deletes the files of denied records.
#[derive(Debug)]
pub struct AsideThread {
    pub jobs: AsideJobs,
    thread: JoinHandle<()>,
}

impl AsideThread {
    pub fn start(mut files: AsideFiles) -> io::Result<AsideThread> {
        // Bounded by the sender's requests in flight, plus the files to delete.
        let (jobs, received) = unbounded::<Option<Job>>();
        let work = move || received.iter().map_while(|job| job).for_each(|job| job(&mut files));
        let thread = thread::Builder::new().name("set-aside".into()).spawn(work)?;
        Ok(AsideThread { jobs: AsideJobs(jobs), thread })
    }

    /// Finishes the pending jobs, and releases the directory.
    pub fn stop(self) {
        let _ = self.jobs.0.send(None);
        let _ = self.thread.join();
    }
}
