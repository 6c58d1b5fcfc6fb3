//! Access rules of a listener.
//!
//! The files are read again when they have changed, so that a new certificate or password needs
//! no restart.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, fs};

use arc_swap::{ArcSwap, Guard};

use crate::access::users::Users;
use crate::runtime::log::Log;
use crate::tls::server::ServerTls;

/// Interval at which the files are checked for changes.
pub(super) const FILE_CHECK_EVERY: Duration = Duration::from_secs(1);

/// A listener's TLS settings and users, as read from its web config file.
#[derive(Debug)]
pub struct AccessRules {
    /// `None` means plain HTTP.
    pub tls: Option<ServerTls>,
    pub users: Users,
    /// Every client must present a password or a certificate.
    pub requires_identity: bool,
    /// All files that the rules were read from.
    pub files: Vec<PathBuf>,
}

impl AccessRules {
    /// Rules that let everybody in, without TLS.
    pub fn open_to_all() -> Result<AccessRules, aws_lc_rs::error::Unspecified> {
        let users = Users::new(HashMap::new())?;
        Ok(AccessRules { tls: None, users, requires_identity: false, files: Vec::new() })
    }
}

/// Reads the rules, or returns all errors in them.
pub type ReadRules = Box<dyn Fn() -> Result<AccessRules, Vec<String>> + Send + Sync>;

/// Current rules of one listener.
pub struct ListenerAccess {
    /// Name of the listener in the log.
    listener: &'static str,
    read: ReadRules,
    rules: ArcSwap<AccessRules>,
    file_check: Mutex<FileCheck>,
    log: Log,
}

impl fmt::Debug for ListenerAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListenerAccess").field("listener", &self.listener).finish_non_exhaustive()
    }
}

/// State of the files at the last check.
struct FileCheck {
    at: Instant,
    /// Modification times of the files. `None` means that the rules do not match them, and have to
    /// be read again.
    modified_times: Option<Vec<Option<SystemTime>>>,
    /// The next read only confirms the one before it, and is not logged.
    is_confirming_read: bool,
    /// The last read would have disabled authentication. The file may have been half written, so
    /// the change applies only after a second read confirms it.
    is_auth_removal_pending: bool,
    faults: Vec<String>,
}

impl ListenerAccess {
    pub fn new(
        listener: &'static str,
        read: ReadRules,
        log: &Log,
    ) -> Result<ListenerAccess, Vec<String>> {
        let rules = read()?;
        // The files' modification times could not be taken before this read, because their names
        // were unknown. So the first check reads them again.
        let (at, faults) = (Instant::now(), Vec::new());
        let file_check = Mutex::new(FileCheck {
            at,
            modified_times: None,
            is_confirming_read: true,
            is_auth_removal_pending: false,
            faults,
        });
        Ok(ListenerAccess {
            listener,
            read,
            rules: ArcSwap::from_pointee(rules),
            file_check,
            log: log.clone(),
        })
    }

    /// Returns the current rules, reloading them first if due. If the files can't be read, the old
    /// rules stay in force and the reload is retried later.
    pub fn rules(&self) -> Arc<AccessRules> {
        self.reload_if_due();
        self.rules.load_full()
    }

    /// Rules as last read, for callers that must not wait for a file.
    pub fn current(&self) -> Guard<Arc<AccessRules>> {
        self.rules.load()
    }

    pub fn reload_if_due(&self) {
        // A slow file delays only the caller that reads it.
        if let Ok(mut file_check) = self.file_check.try_lock()
            && file_check.at.elapsed() >= FILE_CHECK_EVERY
        {
            self.reload_if_changed(&mut file_check);
            file_check.at = Instant::now();
        }
    }

    fn reload_if_changed(&self, file_check: &mut FileCheck) {
        let before = self.rules.load_full();
        // Taken before the files are read, so that a change meanwhile is noticed next time.
        let modified_times = modification_times(&before.files);
        if file_check.modified_times.as_ref() == Some(&modified_times) {
            return;
        }
        match (self.read)() {
            Ok(rules)
                if before.requires_identity
                    && !rules.requires_identity
                    && !file_check.is_auth_removal_pending =>
            {
                (file_check.modified_times, file_check.is_auth_removal_pending) = (None, true);
            }
            Ok(rules) => {
                file_check.is_auth_removal_pending = false;
                let rules =
                    AccessRules { users: rules.users.with_known_passwords(&before.users), ..rules };
                if !std::mem::take(&mut file_check.is_confirming_read) {
                    self.log
                        .info(&format!("the access rules of the {} were reloaded", self.listener));
                }
                if before.requires_identity && !rules.requires_identity {
                    let all = format!("the {} no longer asks for a login", self.listener);
                    self.log.warn(&all);
                }
                // The modification times of newly named files are not known yet.
                file_check.is_confirming_read = rules.files != before.files;
                file_check.modified_times =
                    (!file_check.is_confirming_read).then_some(modified_times);
                file_check.faults.clear();
                self.rules.store(Arc::new(rules));
            }
            Err(faults) => {
                // A missing file may appear, or become readable, without a change of any watched
                // file.
                (
                    file_check.modified_times,
                    file_check.is_confirming_read,
                    file_check.is_auth_removal_pending,
                ) = (None, false, false);
                for fault in faults.iter().filter(|fault| !file_check.faults.contains(fault)) {
                    self.log.error(&format!(
                        "{}: {fault}; the previous rules still apply",
                        self.listener
                    ));
                }
                file_check.faults = faults;
            }
        }
    }
}

fn modification_times(files: &[PathBuf]) -> Vec<Option<SystemTime>> {
    let modified_times =
        |file: &PathBuf| fs::metadata(file).and_then(|about| about.modified()).ok();
    files.iter().map(modified_times).collect()
}
