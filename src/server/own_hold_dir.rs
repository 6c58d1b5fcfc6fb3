//! The hold directory that the program chooses for itself, without `--hold-dir`.
//!
//! Held samples must never reach a storage that they were not meant for. So a directory has a file
//! `owner` with a hash of the listen addresses and the endpoints, and a process takes only a
//! directory with its own hash. The hash is not the directory's name, because a reload may change
//! the endpoints of the samples that are in it.
//!
//! A directory with held requests is never deleted, since nothing shows that they are not needed.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::base::source_key::SourceKey;
use crate::base::text::counted;
use crate::config::endpoint::EndpointSetting;
use crate::config::{Config, HoldDirSetting};
use crate::credentials::secret_source::HeaderSource;
use crate::election::group_state::GroupRegistry;
use crate::election::source::MergeMode;
use crate::journal::io::hold_dir::is_segment_name;
use crate::journal::io::recovery::{self, HoldDirSettings};
use crate::queue::io::disk::LockedDir;
use crate::runtime::clock::Clock;
use crate::server::saved_files::{self, GROUPS_FILE, LOSSES_FILE};
use crate::wire::http::loan::is_secret_parameter;
use crate::wire::http::rewrite::EndpointPath;

const OWNER_FILE: &str = "owner";
const NAME_PREFIX: &str = "hold-";
/// The last process frees its port before its directory, and may need this long for the rest.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Records of sent requests and the list of losses are kept this long for their owner's return.
const UNUSED_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// The directory below which the program keeps its state, or why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateHome(Result<PathBuf, &'static str>);

/// This process's directory.
#[derive(Clone, Debug)]
pub struct OwnHoldDir {
    pub path: PathBuf,
}

impl StateHome {
    /// Reads systemd's variable, or else those of the XDG Base Directory Specification.
    pub fn of(variable: impl Fn(&str) -> Option<OsString>) -> StateHome {
        let absolute = |path: Option<PathBuf>| path.filter(|it| it.is_absolute());
        let below =
            |name, rest| absolute(variable(name).map(PathBuf::from)).map(|it| it.join(rest));
        let of_service =
            variable("STATE_DIRECTORY").and_then(|it| std::env::split_paths(&it).next());
        let found = absolute(of_service)
            .or_else(|| below("XDG_STATE_HOME", "highlander"))
            .or_else(|| below("HOME", ".local/state/highlander"));
        StateHome(found.ok_or("none of STATE_DIRECTORY, XDG_STATE_HOME and HOME is set"))
    }
}

impl OwnHoldDir {
    /// Returns whether a process with this configuration holds samples, and can be started again as
    /// the same.
    pub fn is_wanted(config: &Config) -> bool {
        config.hold_dir == HoldDirSetting::Own
            && config.merge != MergeMode::Off
            && config.listen.iter().all(|it| it.port() != 0)
            && !config.endpoints.iter().any(|it| it.is_trial)
    }

    /// Finds this configuration's directory or makes one, and locks it.
    pub fn open(
        StateHome(home): &StateHome,
        config: &Config,
    ) -> Result<(OwnHoldDir, LockedDir), String> {
        let (home, owner) = (home.as_deref().map_err(|it| it.to_string())?, owner_of(config));
        let open = || {
            DirBuilder::new().recursive(true).mode(0o700).create(home)?;
            let is_own =
                |it: &PathBuf| fs::read(it.join(OWNER_FILE)).is_ok_and(|it| it == owner.as_bytes());
            let path = match directories(home).filter(is_own).min_by_key(|it| unused_for(it)) {
                Some(path) => path,
                None => create(home, config.listen[0].port())?,
            };
            let (disk, dir) = (lock(&path)?, OwnHoldDir { path });
            dir.set_owner(config)?;
            Ok((dir, disk))
        };
        open().map_err(|error: io::Error| format!("{}: {error}", home.display()))
    }

    /// Marks the held samples as meant for the endpoints of this configuration.
    pub fn set_owner(&self, config: &Config) -> io::Result<()> {
        saved_files::write(&self.path.join(OWNER_FILE), &owner_of(config))
    }

    /// Deletes the directory if the next process would find nothing in it. It must be unlocked.
    pub fn remove_if_empty(&self) {
        if let Some(_lock) =
            is_empty(&self.path).then(|| LockedDir::open(&self.path).ok()).flatten()
        {
            // Another start deletes what is left.
            let _ = fs::remove_dir_all(&self.path);
        }
    }

    /// Deletes the directories beside this one that hold nothing, and describes those that do.
    pub fn tidy_others(&self, config: &Config) -> Vec<String> {
        let mut stranded = Vec::new();
        let of_this_port = format!("{NAME_PREFIX}{}-", config.listen[0].port());
        let others = self.path.parent().into_iter().flat_map(directories);
        for path in others.filter(|it| *it != self.path && it.join(OWNER_FILE).exists()) {
            let is_unused = is_empty(&path) || unused_for(&path) >= UNUSED_KEPT_FOR;
            let is_former = has_prefix(&path, &of_this_port);
            let Some(Ok(disk)) = (is_unused || is_former).then(|| LockedDir::open(&path)) else {
                continue;
            };
            match held_requests(disk.clone(), config) {
                Some(0) if is_unused => _ = fs::remove_dir_all(&path),
                Some(held @ 1..) => stranded.push(format!(
                    "{} has {} for other endpoints or another address, which this process does not \
                     send. Start with that --hold-dir to send them, or delete it",
                    path.display(),
                    counted(held as u64, "held request"),
                )),
                Some(_) | None => {}
            }
        }
        stranded
    }
}

/// Hashes all that decides where a held sample is stored. Secrets are left out, since they rotate.
fn owner_of(config: &Config) -> String {
    let describe = |endpoint: &EndpointSetting| {
        let EndpointSetting { host, port, mount, .. } = endpoint;
        let (EndpointPath::Prefix(path) | EndpointPath::Fixed(path)) = &mount.path;
        let mut parts = vec![format!("{}:{port}", host.to_lowercase()).into_bytes(), path.clone()];
        let parameters = mount.query.split(|it| *it == b'&').filter(|it| !is_secret_parameter(it));
        parts.extend(parameters.map(Vec::from));
        if let Some(HeaderSource::Basic([user, _])) = &endpoint.authorization {
            parts.push(user.text().into());
        }
        let tenants = &config.recognition.tenant_headers;
        let headers = endpoint.headers.iter().map(|(name, it)| (name.to_lowercase(), it));
        let headers = headers.filter(|(name, _)| tenants.may_contain(name));
        parts.extend(headers.map(|(name, it)| format!("{name}: {}", it.value().0).into_bytes()));
        parts[2..].sort();
        parts.join(&b'\n')
    };
    let addresses = config.listen.iter().map(|it| it.to_string().into_bytes());
    let mut all = Vec::from_iter(addresses.chain(config.endpoints.iter().map(describe)));
    all.sort();
    format!("{:016x}\n", SourceKey::of(&Vec::from_iter(all.iter().map(Vec::as_slice))).0)
}

fn directories(home: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(home).into_iter().flatten().flatten();
    let directories = entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
    directories.map(|it| it.path()).filter(|it| has_prefix(it, NAME_PREFIX))
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(prefix))
}

/// Makes the first directory of this port that does not exist yet.
fn create(home: &Path, port: u16) -> io::Result<PathBuf> {
    let mut number = 1;
    loop {
        let path = home.join(format!("{NAME_PREFIX}{port}-{number}"));
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|()| path),
        }
    }
}

fn lock(path: &Path) -> io::Result<LockedDir> {
    let begun = Instant::now();
    loop {
        match LockedDir::open(path) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            Err(_) if begun.elapsed() < UNLOCK_TIMEOUT => std::thread::sleep(UNLOCK_TIMEOUT / 100),
            Err(_) => {
                return Err(io::Error::other("another Highlander process is using the directory"));
            }
            locked => return locked,
        }
    }
}

/// Returns the time since a file in the directory was last written.
fn unused_for(path: &Path) -> Duration {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let written = entries.filter_map(|it| it.metadata().ok()?.modified().ok()).max();
    written.and_then(|it| it.elapsed().ok()).unwrap_or_default()
}

fn is_empty(path: &Path) -> bool {
    let is_content = |entry: fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        is_segment_name(&name)
            || [LOSSES_FILE, GROUPS_FILE].contains(&&*name)
            || entry.path().is_dir()
    };
    fs::read_dir(path).is_ok_and(|entries| !entries.flatten().any(is_content))
}

/// Returns `None` if the files can't all be read.
fn held_requests(disk: LockedDir, config: &Config) -> Option<usize> {
    let settings = HoldDirSettings {
        bytes_max: config.hold_dir_bytes_max as u64,
        // This leaves out the records of sent requests.
        memory_bytes_max: 0,
        replica_labels: config.recognition.replica_labels.clone(),
    };
    let groups = GroupRegistry::new(1, config.sources_max);
    let opened = recovery::open(disk, &settings, &groups, Clock::start()).ok()?;
    (opened.held > 0 || opened.warnings.is_empty()).then_some(opened.held)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;

    fn config(flags: &str) -> Config {
        let args = Vec::from_iter(flags.split(' ').map(String::from));
        let Ok(cli) = Cli::parse(&args) else { panic!("{flags}") };
        Config::from_cli(&cli).expect("good flags")
    }

    #[test]
    fn the_home_is_systemds_or_else_the_users() {
        let home = |set: &[(&str, &str)]| {
            StateHome::of(|name| set.iter().find(|it| it.0 == name).map(|it| it.1.into())).0.ok()
        };
        let all = [("STATE_DIRECTORY", "/a:/b"), ("XDG_STATE_HOME", "/x"), ("HOME", "/h")];
        let expected = ["/a", "/x/highlander", "/h/.local/state/highlander"];
        assert_eq!([0, 1, 2].map(|it| home(&all[it..])), expected.map(|it| Some(it.into())));
        assert_eq!(home(&[("XDG_STATE_HOME", "relative"), ("HOME", "")]), None);
    }

    #[test]
    fn a_process_that_holds_nothing_or_has_no_fixed_port_wants_no_directory() {
        assert!(OwnHoldDir::is_wanted(&config("--hold-dir-size 1GiB")));
        for flags in ["--hold-dir none", "--remote none", "--merge off", "--listen 127.0.0.1:0"] {
            assert!(!OwnHoldDir::is_wanted(&config(flags)), "{flags}");
        }
    }

    #[test]
    fn the_owner_changes_with_the_address_and_the_destination_and_not_with_a_password() {
        let owner = |flags: &str| owner_of(&config(flags));
        let login = "--remote http://a/p --remote-user u --remote-password";
        assert_eq!(owner(&format!("{login} one")), owner(&format!("{login} other")));
        let all = [
            "--remote http://a/p",
            "--remote http://b/p",
            "--remote http://a:81/p",
            "--remote http://a/q",
            "--remote http://a/p --listen 127.0.0.1:9091",
            &format!("{login} one"),
        ];
        assert_eq!(std::collections::BTreeSet::from_iter(all.map(owner)).len(), all.len());
    }
}
