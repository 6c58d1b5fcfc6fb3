//! Opens the hold directory at the start.
//!
//! A directory that the operator has named must work, or the start fails. The program's own is only
//! a default, so without it the process starts all the same.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::config::{Config, HoldDirSetting};
use crate::election::group_state::GroupRegistry;
use crate::journal::io::recovery::{self, HoldDirSettings, OpenedHoldDir};
use crate::queue::io::disk::LockedDir;
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::server::failed_starts::{RecoveryGuard, StartWatch};
use crate::server::own_hold_dir::{OwnHoldDir, StateHome};
use crate::server::start_error::StartError;

#[derive(Default)]
pub(super) struct HoldSetup {
    pub path: Option<PathBuf>,
    pub opened: Option<(OpenedHoldDir<LockedDir>, RecoveryGuard)>,
    pub own: Option<OwnHoldDir>,
    /// The reason why the program has no directory of its own, although it wants one.
    pub why_missing: Option<String>,
    /// Describes the held requests in the directories of earlier configurations, once those are read.
    pub stranded: Arc<OnceLock<Vec<String>>>,
}

impl HoldSetup {
    pub fn open(
        config: &Config,
        home: Option<&StateHome>,
        groups: &GroupRegistry,
        watch: &Arc<StartWatch>,
        (clock, log): (Clock, &Log),
    ) -> Result<HoldSetup, StartError> {
        let recover = |path: &Path, disk| -> io::Result<HoldSetup> {
            let settings = HoldDirSettings {
                bytes_max: config.hold_dir_bytes_max as u64,
                memory_bytes_max: config.hold_bytes_max,
                replica_labels: config.recognition.replica_labels.clone(),
            };
            let guard = watch.begin_recovery(path, (config.hold_window, clock.unix_now()), log)?;
            let opened = recovery::open(disk, &settings, groups, clock)?;
            for warning in &opened.warnings {
                log.warn(&format!("--hold-dir {}: {warning}", path.display()));
            }
            log.info(&format!(
                "--hold-dir {}: {} held requests found",
                path.display(),
                opened.held
            ));
            let (path, opened) = (Some(path.into()), Some((opened, guard)));
            Ok(HoldSetup { path, opened, ..HoldSetup::default() })
        };
        if let HoldDirSetting::At(path) = &config.hold_dir {
            // A folder that exists keeps its mode: others may need it. Its files are private in any case.
            let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
            let opened = created.and_then(|()| recover(path, LockedDir::open(path)?));
            return opened.map_err(|error| StartError::HoldDir(path.clone(), error));
        }
        let Some(home) = home.filter(|_| OwnHoldDir::is_wanted(config)) else {
            return Ok(HoldSetup::default());
        };
        let opened = OwnHoldDir::open(home, config).and_then(|(own, disk)| {
            let setup =
                recover(&own.path, disk).map_err(|it| format!("{}: {it}", own.path.display()))?;
            let (tidied, config, log) = (own.clone(), config.clone(), log.clone());
            let stranded = setup.stranded.clone();
            // Reading the other directories may take seconds, and the next start tries again.
            let _ = std::thread::Builder::new().name("tidy".into()).spawn(move || {
                stranded
                    .get_or_init(|| tidied.tidy_others(&config))
                    .iter()
                    .for_each(|it| log.warn(it));
            });
            Ok(HoldSetup { own: Some(own), ..setup })
        });
        Ok(opened.unwrap_or_else(|why| {
            log.warn(&format!(
                "there is no hold directory ({why}), so a restart loses the buffered samples. Set --hold-dir to a writable directory"
            ));
            HoldSetup { why_missing: Some(why), ..HoldSetup::default() }
        }))
    }
}
