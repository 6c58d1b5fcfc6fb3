//! Chooses the path of the hold directory, if there is no `--hold-dir`.
//!
//! The directory belongs to a port. Of several, the one that was used last is taken, and the others
//! are *left behind*: their samples are older than what has been stored since. Only a process at
//! another address, which runs at the same time or has other endpoints, keeps a directory of its own.
//!
//! | file | content |
//! |---|---|
//! | `listen` | the addresses of the last process |
//! | `owner` | a hash of its addresses and endpoints |
//! | `changed-TIME` | nothing. The owner has changed at that Unix millisecond, so earlier records wait for a claim |
//! | `left-behind` | nothing, or one byte once its held requests have been listed as a loss |
//!
//! A directory with held requests is never deleted, since nothing shows that they are not needed.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::base::source_key::SourceKey;
use crate::base::time::UnixMillis;
use crate::config::endpoint::EndpointSetting;
use crate::config::{Config, HoldDirSetting};
use crate::credentials::secret_source::HeaderSource;
use crate::election::source::MergeMode;
use crate::journal::io::hold_dir::is_segment_name;
use crate::queue::io::disk::LockedDir;
use crate::server::saved_files::{self, GROUPS_FILE, LOSSES_FILE};
use crate::wire::http::loan::is_secret_parameter;
use crate::wire::http::rewrite::EndpointPath;

const OWNER_FILE: &str = "owner";
const LISTEN_FILE: &str = "listen";
const LEFT_BEHIND_FILE: &str = "left-behind";
const CHANGED_PREFIX: &str = "changed-";
const NAME_PREFIX: &str = "hold-";
/// Records of sent requests and the list of losses are kept this long for their owner's return.
const UNUSED_KEPT_FOR: Duration = Duration::from_hours(24);

/// The directory below which the program keeps its state, or why there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateHome(Result<PathBuf, &'static str>);

/// A directory below the [`StateHome`].
#[derive(Clone, Debug)]
pub struct OwnHoldDir {
    pub path: PathBuf,
}

impl StateHome {
    pub(super) fn path(&self) -> Option<&Path> {
        self.0.as_deref().ok()
    }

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
        config.settings.hold_dir == HoldDirSetting::Own
            && config.settings.merge != MergeMode::Off
            && config.settings.listen.iter().all(|it| it.port() != 0)
            && !config.endpoints.iter().any(|it| it.is_trial)
    }

    /// Finds this process's directory, or makes one. The last process may still have it locked.
    pub fn choose(StateHome(home): &StateHome, config: &Config) -> Result<OwnHoldDir, String> {
        let home = home.as_deref().map_err(|it| it.to_string())?;
        let choose = || {
            DirBuilder::new().recursive(true).mode(0o700).create(home)?;
            let may_be_own = |it: &OwnHoldDir| match it.addresses() {
                Some(listed) if overlap(&listed, &config.settings.listen) => true,
                Some(listed) => it.has_owner(&hash_of(&listed, config)) && !it.is_locked(),
                None => it.has_owner(&owner_of(config)) || !it.is_locked(),
            };
            let all = directories(home).filter(|it| it.is_of_port(config) && !it.is_left_behind());
            let rank = |it: &OwnHoldDir| {
                (it.shares_address(config) != Some(false), Reverse(it.unused_for()))
            };
            all.filter(may_be_own)
                .max_by_key(rank)
                .map_or_else(|| create(home, config.settings.listen[0].port()), Ok)
        };
        choose().map_err(|error: io::Error| format!("{}: {error}", home.display()))
    }

    /// Marks the directory as this process's, and its port's earlier ones as left behind. The caller must
    /// have locked it. On a full disk the next process has to do with the directory's name.
    pub fn adopt(&self, config: &Config) {
        let addresses =
            String::from_iter(config.settings.listen.iter().map(|it| format!("{it}\n")));
        let _ = self.write_if_changed(LISTEN_FILE, &addresses);
        for other in self.others().filter(|it| it.is_of_port(config) && !it.is_left_behind()) {
            if other.shares_address(config) != Some(false) && !other.is_locked() {
                let _ = File::create(other.path.join(LEFT_BEHIND_FILE));
            }
        }
    }

    pub fn has_owner(&self, owner: &str) -> bool {
        self.read(OWNER_FILE).is_some_and(|it| it == owner)
    }

    pub fn set_owner(&self, owner: &str) -> io::Result<()> {
        self.write_if_changed(OWNER_FILE, owner)
    }

    /// Records whether the owner changes now, and returns the times of the changes since the `oldest` record.
    /// They are the names of empty files, which a full disk takes too.
    pub fn note_changes(
        &self,
        owner: &str,
        oldest: Option<UnixMillis>,
        now: UnixMillis,
    ) -> Vec<UnixMillis> {
        let mut changes = Vec::new();
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let time = name.to_str().and_then(|it| it.strip_prefix(CHANGED_PREFIX)?.parse().ok());
            match time.map(UnixMillis) {
                Some(time) if oldest.is_some_and(|it| it < time) => changes.push(time),
                Some(_) => _ = fs::remove_file(entry.path()),
                None => {}
            }
        }
        let is_changed = oldest.is_some() && !self.has_owner(owner);
        changes.extend(is_changed.then_some(now));
        let is_noted = !is_changed
            || File::create(self.path.join(format!("{CHANGED_PREFIX}{}", now.0))).is_ok();
        if !is_noted || self.set_owner(owner).is_err() {
            // The former owner must not take this process's records for its own.
            let _ = File::create(self.path.join(OWNER_FILE));
        }
        changes.sort_unstable();
        changes
    }

    /// Deletes the directory if the next process would find nothing in it. It must be unlocked.
    pub fn remove_if_empty(&self) {
        if let Some(_lock) = self.is_empty().then(|| LockedDir::open(&self.path).ok()).flatten() {
            // Another start deletes what is left.
            let _ = fs::remove_dir_all(&self.path);
        }
    }

    /// Returns the directories beside this one, but for those that a starting process has only just made.
    pub fn others(&self) -> impl Iterator<Item = OwnHoldDir> {
        let all = self.path.parent().into_iter().flat_map(directories);
        all.filter(|it| it.path != self.path && it.path.join(OWNER_FILE).exists())
    }

    pub fn is_left_behind(&self) -> bool {
        self.path.join(LEFT_BEHIND_FILE).exists()
    }

    /// Returns whether the directory is left behind, and no process has listed its held requests.
    pub fn is_unlisted(&self) -> bool {
        fs::metadata(self.path.join(LEFT_BEHIND_FILE)).is_ok_and(|it| it.len() == 0)
    }

    pub fn set_listed(&self) {
        let file = File::options().write(true).open(self.path.join(LEFT_BEHIND_FILE));
        // The next start finds the loss in its list, and tries again.
        let _ = file.and_then(|it| it.set_len(1));
    }

    pub fn is_unused(&self) -> bool {
        self.is_empty() || self.unused_for() >= UNUSED_KEPT_FOR
    }

    pub fn is_of_port(&self, config: &Config) -> bool {
        config
            .settings
            .listen
            .iter()
            .any(|it| has_prefix(&self.path, &format!("{NAME_PREFIX}{}-", it.port())))
    }

    /// Returns `None` for a directory of 1.2.0, which has no list of addresses.
    fn addresses(&self) -> Option<Vec<SocketAddr>> {
        Some(self.read(LISTEN_FILE)?.lines().filter_map(|it| it.parse().ok()).collect())
    }

    fn shares_address(&self, config: &Config) -> Option<bool> {
        Some(overlap(&self.addresses()?, &config.settings.listen))
    }

    fn is_locked(&self) -> bool {
        LockedDir::open(&self.path).is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
    }

    /// Returns the time since a process has last written to the directory as its own.
    fn unused_for(&self) -> Duration {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let own = entries.filter(|it| it.file_name() != LEFT_BEHIND_FILE);
        let written = own.filter_map(|it| it.metadata().ok()?.modified().ok()).max();
        written.and_then(|it| it.elapsed().ok()).unwrap_or_default()
    }

    fn is_empty(&self) -> bool {
        let is_content = |entry: fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            is_segment_name(&name)
                || [LOSSES_FILE, GROUPS_FILE].contains(&&*name)
                || entry.path().is_dir()
        };
        fs::read_dir(&self.path).is_ok_and(|entries| !entries.flatten().any(is_content))
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path.join(name)).ok()
    }

    fn write_if_changed(&self, name: &str, text: &str) -> io::Result<()> {
        match self.read(name).is_some_and(|it| it == text) {
            true => Ok(()),
            false => saved_files::write(&self.path.join(name), text),
        }
    }
}

/// Hashes all that decides where a held sample is stored. Secrets are left out, since they rotate.
pub fn owner_of(config: &Config) -> String {
    hash_of(&config.settings.listen, config)
}

fn hash_of(listen: &[SocketAddr], config: &Config) -> String {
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
    let addresses = listen.iter().map(|it| it.to_string().into_bytes());
    let mut all = Vec::from_iter(addresses.chain(config.endpoints.iter().map(describe)));
    all.sort();
    format!("{:016x}\n", SourceKey::of(&Vec::from_iter(all.iter().map(Vec::as_slice))).0)
}

/// Returns whether two processes could not listen at the same time.
fn overlap(one: &[SocketAddr], other: &[SocketAddr]) -> bool {
    let is_same = |one: &SocketAddr, other: &SocketAddr| {
        one == other
            || one.port() == other.port()
                && (one.ip().is_unspecified() || other.ip().is_unspecified())
    };
    one.iter().any(|one| other.iter().any(|other| is_same(one, other)))
}

fn directories(home: &Path) -> impl Iterator<Item = OwnHoldDir> + use<> {
    let entries = fs::read_dir(home).into_iter().flatten().flatten();
    let directories = entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
    directories
        .map(|it| it.path())
        .filter(|it| has_prefix(it, NAME_PREFIX))
        .map(|path| OwnHoldDir { path })
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name().is_some_and(|it| it.to_string_lossy().starts_with(prefix))
}

/// Makes the first directory of this port that does not exist yet.
fn create(home: &Path, port: u16) -> io::Result<OwnHoldDir> {
    let mut number = 1;
    loop {
        let path = home.join(format!("{NAME_PREFIX}{port}-{number}"));
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|()| OwnHoldDir { path }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::CommandLine;

    fn config(flags: &str) -> Config {
        let args = Vec::from_iter(flags.split(' ').map(String::from));
        let Ok(line) = CommandLine::parse(&args) else { panic!("{flags}") };
        Config::from_cli(&line.flags).expect("good flags")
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
