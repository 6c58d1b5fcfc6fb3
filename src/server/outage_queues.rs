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
use crate::runtime::clock::unix_now;

/// Together, the queues take at most one part in so many of the space that is free when they are opened.
const FREE_SPACE_PARTS: u64 = 4;

/// The folder that has the outage queues, or `None` if the process keeps nothing on disk.
#[derive(Clone, Debug)]
pub struct OutageQueues(Option<PathBuf>);

impl OutageQueues {
    pub fn of(config: &Config, home: Option<&StateHome>) -> OutageQueues {
        OutageQueues(match (&config.settings.hold_dir, config.settings.listen[0].port()) {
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
        let one_request = (config.settings.max_body + QUEUE_HEAD_BYTES_MAX) as u64;
        Ok(Some(QueueSetting::for_outages(dir, share.min(QUEUE_BYTES_MAX).max(one_request))))
    }

    /// Returns whether another process has the queue of one of these endpoints open.
    pub fn are_in_use(&self, config: &Config) -> bool {
        let mut dirs = config.endpoints.iter().filter_map(|it| self.dir_of(it));
        dirs.any(|it| it.exists() && is_locked(&it))
    }

    /// Gives each folder that no endpoint has to the only one with its URL or its name. Returns the others,
    /// which it marks, so that each is returned once.
    pub fn reassign(&self, config: &Config) -> Vec<PathBuf> {
        let own = Vec::from_iter(config.endpoints.iter().filter_map(|it| self.dir_of(it)));
        let entries = self.0.iter().flat_map(fs::read_dir).flatten().flatten().map(|it| it.path());
        let is_free = |it: &PathBuf| {
            it.extension().is_none() && it.is_dir() && !own.contains(it) && !is_locked(it)
        };
        let mut left = Vec::new();
        for dir in Vec::from_iter(entries.filter(is_free)) {
            let is_heir = |it: &&PathBuf| {
                !it.exists() && keys_of(it).zip(keys_of(&dir)).any(|(one, other)| one == other)
            };
            match Vec::from_iter(own.iter().filter(is_heir))[..] {
                [heir] if fs::rename(&dir, heir).is_ok() => {}
                _ => left.push(leave(&dir)),
            }
        }
        left
    }

    fn dir_of(&self, endpoint: &EndpointSetting) -> Option<PathBuf> {
        let [url, name] = [&endpoint.url, &endpoint.name].map(|it| SourceKey::of(&[it.as_bytes()]));
        let parent = self.0.as_ref().filter(|_| endpoint.delivery == Delivery::Direct)?;
        Some(parent.join(format!("{url}-{name}")))
    }
}

/// Marks a closed queue as one that no endpoint gets, and returns its new path.
pub fn leave(dir: &Path) -> PathBuf {
    let left = dir.with_extension(format!("left-{}", unix_now().0));
    if fs::rename(dir, &left).is_ok() { left } else { dir.to_owned() }
}

/// Returns the hashes of the URL and of the name for which a folder was made.
fn keys_of(dir: &Path) -> impl Iterator<Item = &str> {
    dir.file_name().and_then(|it| it.to_str()).unwrap_or_default().split('-')
}

fn is_locked(dir: &Path) -> bool {
    LockedDir::open(dir).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock)
}
