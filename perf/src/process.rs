//! A started program, and the kernel's figures about it.
//!
//! Dropping it kills it. Should this process be killed, `setpriv` has asked the kernel to do that.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

use crate::event_loop::{now_ms, poll_until};
use crate::fault::{During, Fault};

const READY_TIMEOUT_MS: i64 = 30_000;

/// The length of the log's end that is shown when its program has failed.
const LOG_BYTES_SHOWN: usize = 1000;

pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

/// Returns the absolute path of a program: `named`, or else `default` below the repository's `target`.
pub fn program(named: Option<&Path>, default: &str) -> Result<PathBuf, Fault> {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target");
    let path = named.map_or_else(|| target.join(default), Path::to_owned);
    path.canonicalize().during(path.display())
}

impl Process {
    /// Starts a program in `folder`, which also gets its log and its state. Spaces separate the `flags`.
    pub fn start(name: &str, program: &Path, flags: &str, folder: &Path) -> Result<Process, Fault> {
        let log = folder.join(format!("{name}.log"));
        let file = File::create(&log).during(log.display())?;
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program).args(flags.split_whitespace());
        // No variable of the user's may change a setting, or send requests to an HTTP proxy.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("XDG_STATE_HOME", folder).current_dir(folder);
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        Ok(Process { name: name.into(), child: command.spawn().during("setpriv")?, log })
    }

    pub async fn wait_until(&mut self, is_ready: impl AsyncFn() -> bool) -> Result<(), Fault> {
        let ask = async || {
            self.check()?;
            Ok(is_ready().await)
        };
        let is_in_time = poll_until(now_ms() + READY_TIMEOUT_MS, ask).await?;
        is_in_time.then_some(()).ok_or_else(|| self.failure("is not ready"))
    }

    /// Fails if the program has ended.
    pub fn check(&mut self) -> Result<(), Fault> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => Err(self.failure(&format!("has ended ({status})"))),
        }
    }

    /// Returns the user and system time of all threads, also of those that have ended.
    pub fn cpu_s(&self) -> Result<f64, Fault> {
        let clock = clock_getcpuclockid(Pid::from_raw(self.child.id().cast_signed()));
        let time = clock.and_then(|clock| clock.now()).during(&self.name)?;
        Ok(std::time::Duration::from(time).as_secs_f64())
    }

    /// Returns the most memory that the program ever had in RAM.
    pub fn peak_mib(&self) -> Result<f64, Fault> {
        Ok(self.figure("status", "VmHWM:")? / 1024.0)
    }

    /// Returns the bytes that the program has caused to be written to a disk, in whole pages.
    pub fn written_bytes(&self) -> Result<f64, Fault> {
        self.figure("io", "write_bytes:")
    }

    fn figure(&self, file: &str, key: &str) -> Result<f64, Fault> {
        let path = format!("/proc/{}/{file}", self.child.id());
        let text = fs::read_to_string(&path).during(&path)?;
        let word = text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next());
        word.unwrap_or_default().parse().during(format_args!("{path}: {key}"))
    }

    fn failure(&self, what: &str) -> Fault {
        let log = fs::read(&self.log).unwrap_or_default();
        let shown = String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_BYTES_SHOWN)..]);
        Fault(format!("{} {what}. Its log ends with {shown:?}", self.name))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
