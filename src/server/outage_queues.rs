//! Chooses the folders and sizes of the queues that take a direct endpoint's requests while it is down.
//!
//! They are only a default, so the process runs without one that can't be opened. A folder exists while its
//! process runs, or while it has a backlog. So an endpoint that needs no such queue any more still gets
//! its backlog.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::own_hold_dir::StateHome;
use crate::base::limits::{QUEUE_BYTES_MAX, QUEUE_HEAD_BYTES_MAX};
use crate::base::source_key::SourceKey;
use crate::config::endpoint::EndpointSetting;
use crate::config::queue::{Delivery, QueueSetting};
use crate::config::{Config, HoldDirSetting};
use crate::queue::io::disk::LockedDir;

/// Together, the queues take at most one part in so many of the space that is free when they are opened.
const FREE_SPACE_PARTS: u64 = 4;

/// The folder that has the outage queues, or `None` if the process keeps nothing on disk.
#[derive(Clone, Debug)]
pub struct OutageQueues(Option<PathBuf>);

impl OutageQueues {
    pub fn of(config: &Config, home: Option<&StateHome>) -> OutageQueues {
        OutageQueues(match (&config.hold_dir, config.listen[0].port()) {
            (HoldDirSetting::At(dir), _) => Some(dir.join("queues")),
            (HoldDirSetting::Own, port @ 1..) => {
                home.and_then(StateHome::path).map(|it| it.join(format!("queues-{port}")))
            }
            (HoldDirSetting::Own | HoldDirSetting::None, _) => None,
        })
    }

    /// Makes the folder of an endpoint's queue, if it needs one or has a backlog.
    pub fn prepare(
        &self,
        endpoint: &EndpointSetting,
        config: &Config,
    ) -> io::Result<Option<QueueSetting>> {
        let is_wanted = endpoint.queues_in_outage && config.endpoints.len() > 1;
        let Some(dir) = self.dir_of(endpoint).filter(|it| is_wanted || it.exists()) else {
            return Ok(None);
        };
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let volume = rustix::fs::statvfs(&dir)?;
        let free = volume.f_bavail.saturating_mul(volume.f_frsize);
        let share = free / FREE_SPACE_PARTS / config.endpoints.len() as u64;
        let one_request = (config.body_bytes_max + QUEUE_HEAD_BYTES_MAX) as u64;
        Ok(Some(QueueSetting::for_outages(dir, share.min(QUEUE_BYTES_MAX).max(one_request))))
    }

    /// Returns whether another process has the queue of one of these endpoints open.
    pub fn are_in_use(&self, config: &Config) -> bool {
        let mut dirs = config.endpoints.iter().filter_map(|it| self.dir_of(it));
        dirs.any(|it| it.exists() && is_locked(&it))
    }

    /// Returns the folders that an earlier process has left, and that belong to none of these endpoints.
    pub fn left_behind(&self, config: &Config) -> Vec<PathBuf> {
        let own = Vec::from_iter(config.endpoints.iter().filter_map(|it| self.dir_of(it)));
        let entries = self.0.iter().flat_map(fs::read_dir).flatten().flatten();
        entries
            .map(|it| it.path())
            .filter(|it| it.is_dir() && !own.contains(it) && !is_locked(it))
            .collect()
    }

    /// A backlog is meant for one storage, so the folder is named after the URL too.
    fn dir_of(&self, endpoint: &EndpointSetting) -> Option<PathBuf> {
        let key = SourceKey::of(&[endpoint.name.as_bytes(), endpoint.url.as_bytes()]);
        let parent = self.0.as_ref().filter(|_| endpoint.delivery == Delivery::Direct)?;
        Some(parent.join(key.to_string()))
    }
}

fn is_locked(dir: &Path) -> bool {
    LockedDir::open(dir).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock)
}
