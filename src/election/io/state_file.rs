//! The `--state` file, which remembers the promoted sources across a restart.
//!
//! A process loses its held requests and its knowledge of what was delivered when it exits. After a
//! restart, only the previously promoted source can continue without a gap or an overlap: its
//! unacknowledged requests begin where the delivered ones end. So the group waits for that source.
//!
//! The source may have died with the process. Comparing its first sample with the last delivered
//! sample reveals that. The latter's timestamp is stored as the file's modification time, because
//! rewriting the file every second would cost a sync each time.

use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes};
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crossbeam::channel::{Receiver, Sender, TrySendError, bounded};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::base::limits::{RESTART_PROMOTION_GRACE, STATE_WRITE_DEADLINE};
use crate::base::time::{Millis, UnixMillis};
use crate::election::group_state::{GroupRegistry, GroupState};
use crate::election::progress::GroupProgress;
use crate::election::source::{GroupName, SourceName, Weight};
use crate::runtime::log::Log;

/// The promoted source of each group.
pub type PromotedSources = BTreeMap<GroupName, PromotedSource>;

/// A group's entry in the state file: its promoted source, and a summary of its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromotedSource {
    pub name: SourceName,
    /// `None` until the source's data is known, and in files of older releases.
    pub data: Option<DataSummary>,
}

/// The properties of a group's data that rarely change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataSummary {
    /// The largest distance between timestamps that is not a gap, rounded up to a power of two.
    pub interval_max: Millis,
    /// Number of the group's sources.
    pub sources: usize,
}

/// The first line, with the version.
const TITLE: &str = "highlander promoted sources 1";

/// The `--state` file, which remembers the promoted sources across a restart.
#[derive(Debug)]
pub struct StateFile {
    path: PathBuf,
    /// The current contents of the file.
    written: PromotedSources,
    opened: Instant,
    /// Timestamp of the newest sample of all groups, stored as the file's modification time.
    newest: Option<UnixMillis>,
}

impl StateFile {
    /// Reads the file at `path`; a missing file counts as empty. Fails if it is unreadable or
    /// malformed.
    pub fn open(path: &Path) -> io::Result<StateFile> {
        let text = match fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(error),
        };
        let written = parse(&text).ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "is not a state file of Highlander: choose another path, or delete it",
            )
        })?;
        let modified = fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        let since = modified.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let newest = since.and_then(|since| i64::try_from(since.as_millis()).ok());
        let opened = Instant::now();
        Ok(StateFile { path: path.to_owned(), written, opened, newest: newest.map(UnixMillis) })
    }

    /// Returns the saved progress of each group.
    pub fn progress(&self) -> impl Iterator<Item = (&GroupName, GroupProgress)> {
        self.written.iter().filter_map(|(group, promoted)| {
            let DataSummary { interval_max, sources } = promoted.data?;
            Some((group, GroupProgress { newest: self.newest?, interval_max, sources }))
        })
    }

    /// Returns the promoted sources that the file currently lists.
    pub fn written(&self) -> &PromotedSources {
        &self.written
    }

    /// Starts the thread that writes the file, so that a hanging disk blocks no other thread.
    pub fn start(mut self, groups: Arc<GroupRegistry>, log: Log) -> io::Result<StateFileThread> {
        // One pending update request is enough.
        let (wake, woken) = bounded(1);
        let (end, ended) = bounded(0);
        let own_log = log.clone();
        thread::Builder::new().name("state".into()).spawn(move || {
            let _end: Sender<()> = end;
            // Every tick retries; a repeated error is logged only once.
            let mut logged = None;
            while woken.recv().is_ok() {
                let fault = self.update(&groups).err().map(|error| error.to_string());
                match &fault {
                    _ if fault == logged => {}
                    Some(fault) => {
                        log.error(&format!("can't save which replicas are promoted: {fault}"))
                    }
                    None => log.info("saving which replicas are promoted works again"),
                }
                logged = fault;
            }
        })?;
        Ok(StateFileThread { wake, ended, is_write_overdue: false, log: own_log })
    }

    /// Writes the file if a promoted source has changed.
    fn update(&mut self, groups: &GroupRegistry) -> io::Result<()> {
        let mut promoted = match self.opened.elapsed() < Duration::from(RESTART_PROMOTION_GRACE) {
            // Keep the old entries: their sources may still reconnect.
            true => self.written.clone(),
            false => PromotedSources::new(),
        };
        for (group, group_state) in groups.all().iter() {
            let source = group_state.view().promoted.map(|promoted| promoted.source);
            let name = source.and_then(|source| group_state.source_name(source));
            let before = self.written.get(group);
            let data = summarize_group_data(group_state).or(before.and_then(|before| before.data));
            // A group without a promoted source keeps its last one, whose remaining data may still
            // come.
            if let Some(name) = name.or_else(|| before.map(|before| before.name.clone())) {
                promoted.insert(group.clone(), PromotedSource { name, data });
            }
        }
        // The next process is to miss a lost group too.
        for lost in groups.lost_groups() {
            promoted.extend(self.written.get(&lost.name).map(|it| (lost.name, it.clone())));
        }
        let is_new = promoted != self.written || !promoted.is_empty() && !self.path.exists();
        if is_new {
            self.write(&promoted)?;
            self.written = promoted;
        }
        let newest = groups.all().values().filter_map(|group| Some(group.progress()?.newest)).max();
        let newest = newest.or(self.newest);
        if is_new || newest != self.newest {
            self.newest = newest;
            // If this fails, a group may at worst wait needlessly for its sources after a restart.
            let _ = self.touch_modified_time();
        }
        Ok(())
    }

    /// Stores the timestamp of the newest sample as the file's modification time.
    fn touch_modified_time(&self) -> io::Result<()> {
        let Some(newest) = self.newest else { return Ok(()) };
        let since = Duration::from_millis(u64::try_from(newest.0).unwrap_or(0));
        let file = File::options().append(true).open(&self.path)?;
        file.set_times(FileTimes::new().set_modified(UNIX_EPOCH + since))
    }

    /// Replaces the file atomically, by writing a temporary file and renaming it.
    fn write(&self, promoted: &PromotedSources) -> io::Result<()> {
        let mut beside = self.path.clone().into_os_string();
        beside.push(".new");
        let mut file = File::create(&beside)?;
        file.write_all(format_file(promoted).as_bytes())?;
        file.sync_all()?;
        fs::rename(&beside, &self.path)
    }
}

/// Handle of the thread that writes the state file. Only shutdown waits for that thread.
#[derive(Debug)]
pub struct StateFileThread {
    wake: Sender<()>,
    /// Disconnects when the thread exits.
    ended: Receiver<()>,
    is_write_overdue: bool,
    log: Log,
}

impl StateFileThread {
    pub fn request_update(&mut self) {
        let is_write_overdue = matches!(self.wake.try_send(()), Err(TrySendError::Full(())));
        if is_write_overdue && !self.is_write_overdue {
            self.log.warn("the disk is slow, so it is not yet saved which replicas are promoted");
        }
        self.is_write_overdue = is_write_overdue;
    }

    /// Writes the file a last time and stops the thread, with a timeout in case the disk hangs.
    pub fn stop(mut self) {
        self.request_update();
        drop(self.wake);
        let _ = self.ended.recv_timeout(STATE_WRITE_DEADLINE.into());
    }
}

fn summarize_group_data(group: &GroupState) -> Option<DataSummary> {
    let interval_max = group.progress()?.interval_max;
    let interval_max = Millis(interval_max.0.checked_next_power_of_two()?);
    Some(DataSummary { interval_max, sources: group.sources().all.len() })
}

fn format_file(promoted: &PromotedSources) -> String {
    let mut text = format!("{TITLE}\n");
    for (group, PromotedSource { name, data }) in promoted {
        let escape = |bytes: &[u8]| percent_encode(bytes, NON_ALPHANUMERIC).to_string();
        let (tenant, group) = (escape(&group.tenant), escape(&group.group));
        let source = match name {
            SourceName::Named(name) => format!("named\t{}\t", escape(name)),
            SourceName::Address(ip, weight) => format!("address\t{ip}\t{weight}"),
            // A connection does not outlive this process.
            SourceName::Connection(..) => continue,
        };
        // Older releases ignore the fields after the source.
        let data = data.map(|it| format!("\t{}\t{}", it.interval_max.0, it.sources));
        text.push_str(&format!("{tenant}\t{group}\t{source}{}\n", data.unwrap_or_default()));
    }
    text
}

fn parse(text: &str) -> Option<PromotedSources> {
    let mut lines = text.lines();
    match lines.next() {
        None => return Some(PromotedSources::new()),
        Some(TITLE) => {}
        Some(_) => return None,
    }
    lines.map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<(GroupName, PromotedSource)> {
    let bytes = |text: &str| -> Box<[u8]> { percent_decode_str(text).collect() };
    let mut fields = line.split('\t');
    let mut next = || fields.next();
    let group = GroupName { tenant: bytes(next()?), group: bytes(next()?) };
    let (kind, name, weight) = (next()?, next()?, next()?);
    let source = match kind {
        "named" => SourceName::Named(bytes(name)),
        "address" => {
            let ip: IpAddr = name.parse().ok()?;
            SourceName::Address(ip, Weight::parse(weight.as_bytes())?)
        }
        _ => return None,
    };
    let data = match (fields.next(), fields.next()) {
        (Some(interval_max), Some(sources)) => Some(DataSummary {
            interval_max: Millis(interval_max.parse().ok()?),
            sources: sources.parse().ok()?,
        }),
        _ => None,
    };
    Some((group, PromotedSource { name: source, data }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again_whatever_the_names() {
        let mut promoted = PromotedSources::new();
        let group = |text: &[u8]| GroupName { tenant: text.into(), group: Box::default() };
        let mut insert = |tenant: &[u8], name, data| {
            promoted.insert(group(tenant), PromotedSource { name, data });
        };
        let data = Some(DataSummary { interval_max: Millis(2048), sources: 3 });
        insert(b"", SourceName::Named((*b"a\tb\n\xff%").into()), data);
        let ip = IpAddr::from([10, 0, 0, 7]);
        insert(b"t\n", SourceName::Address(ip, Weight(50)), None);
        insert(b"u", SourceName::Address(ip, Weight(50)), data);
        assert_eq!(parse(&format_file(&promoted)), Some(promoted));
        assert_eq!(parse(""), Some(PromotedSources::new()));
        for text in ["other", "highlander promoted sources 1\nx", "highlander promoted sources 2\n"]
        {
            assert_eq!(parse(text), None, "{text:?}");
        }
    }
}
