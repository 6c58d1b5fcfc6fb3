//! A value that is made from files, and made again when they change.
//!
//! A thread compares the files' content, because a swap of symbolic links may change neither their
//! time nor their size. Nothing shows that a token is half written, or not valid yet. So the last value
//! that the endpoint has accepted is kept until it has accepted the new one.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};

use crate::base::time::Millis;
use crate::runtime::clock::Clock;
use crate::runtime::log::Log;
use crate::runtime::named_file;

/// As often as the files of `--web-config`.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Changed files must stay the same for this long: their writer may be between two of them.
const SETTLED_AFTER: Duration = Duration::from_millis(50);
/// Limits the reading while an endpoint denies all requests.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// The handle of a watched value. The thread ends with it.
#[derive(Debug)]
pub struct Watched<T> {
    shared: Arc<Shared<T>>,
    wake: Sender<()>,
}

/// One state of the files.
#[derive(Debug)]
pub struct Version<T> {
    pub value: T,
    /// When the files had changed; 0 for their first state.
    pub since: Millis,
    /// The value that was last accepted before this one.
    before: Option<T>,
    is_accepted: AtomicBool,
}

#[derive(Debug)]
struct Shared<T> {
    current: ArcSwap<Version<T>>,
    /// Why the present files give no value, and since when.
    fault: ArcSwapOption<(Millis, String)>,
    /// The number of looks that were asked for, and of those that are done.
    asked: AtomicU64,
    done: AtomicU64,
}

/// The state of the thread.
struct Watcher<T> {
    shared: Arc<Shared<T>>,
    files: Vec<PathBuf>,
    contents: Vec<Option<Vec<u8>>>,
    make: Box<dyn Fn() -> Result<T, String> + Send>,
    endpoint: String,
    clock: Clock,
    log: Log,
}

impl<T: Clone + Send + Sync + 'static> Watched<T> {
    /// Returns `None` without files, or if one is a pipe, which can be read only once.
    pub fn start(
        endpoint: &str,
        (files, first): (Vec<PathBuf>, T),
        make: impl Fn() -> Result<T, String> + Send + 'static,
        (clock, log): (Clock, &Log),
    ) -> io::Result<Option<Watched<T>>> {
        if files.is_empty() || files.iter().any(|it| it.exists() && !it.is_file()) {
            return Ok(None);
        }
        // The files may have changed since `first` was made.
        let (contents, value) = (contents_of(&files), make().unwrap_or(first));
        let current = ArcSwap::from_pointee(Version {
            value,
            since: Millis(0),
            before: None,
            is_accepted: true.into(),
        });
        let shared = Arc::new(Shared {
            current,
            fault: ArcSwapOption::empty(),
            asked: 0.into(),
            done: 0.into(),
        });
        let (wake, woken) = bounded(1);
        let watcher = Watcher {
            shared: shared.clone(),
            files,
            contents,
            make: Box::new(make),
            endpoint: endpoint.into(),
            clock,
            log: log.clone(),
        };
        thread::Builder::new().name("secrets".into()).spawn(move || watcher.run(&woken))?;
        Ok(Some(Watched { shared, wake }))
    }

    pub fn current(&self) -> Arc<Version<T>> {
        self.shared.current.load_full()
    }

    /// Returns since when the files give no value, and why.
    pub fn fault(&self) -> Option<Arc<(Millis, String)>> {
        self.shared.fault.load_full()
    }

    /// Has the files read at once. The result tells whether that is done.
    pub fn look(&self) -> impl Fn() -> bool {
        // Relaxed: the channel orders the count before the look that it wakes.
        let number = self.shared.asked.fetch_add(1, Ordering::Relaxed);
        // A full channel means that the thread will look anyway.
        let _ = self.wake.try_send(());
        // Acquire: the look has published its value before.
        move || self.shared.done.load(Ordering::Acquire) > number
    }
}

impl<T> Version<T> {
    pub fn on_accepted(&self) {
        // Relaxed, here and below: the flag guards no data. Read first: all cores share the cache line.
        if !self.is_accepted.load(Ordering::Relaxed) {
            self.is_accepted.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the last accepted value, while this one has never been accepted.
    pub fn fallback(&self) -> Option<&T> {
        self.before.as_ref().filter(|_| !self.is_accepted.load(Ordering::Relaxed))
    }
}

impl<T: Clone> Watcher<T> {
    fn run(mut self, woken: &Receiver<()>) {
        while woken.recv_timeout(LOOK_EVERY) != Err(RecvTimeoutError::Disconnected) {
            // Relaxed and Release: see `Watched::look`.
            let asked = self.shared.asked.load(Ordering::Relaxed);
            let contents = contents_of(&self.files);
            if contents != self.contents {
                thread::sleep(SETTLED_AFTER);
                let made = (self.make)();
                if contents != contents_of(&self.files) {
                    continue;
                }
                self.contents = contents;
                self.publish(made);
            }
            self.shared.done.store(asked, Ordering::Release);
            thread::sleep(PAUSE_MIN);
        }
    }

    fn publish(&self, made: Result<T, String>) {
        let (name, since) = (&self.endpoint, self.clock.now());
        match made {
            Ok(value) => {
                let last = self.shared.current.load();
                let before = Some(last.fallback().unwrap_or(&last.value).clone());
                self.shared.current.store(Arc::new(Version {
                    value,
                    since,
                    before,
                    is_accepted: false.into(),
                }));
                self.shared.fault.store(None);
                self.log.info(&format!("endpoint '{name}' has read its changed files"));
            }
            Err(why) => {
                self.log.warn(&format!("endpoint '{name}' keeps its old secrets: {why}"));
                self.shared.fault.store(Some(Arc::new((since, why))));
            }
        }
    }
}

fn contents_of(files: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    files.iter().map(|it| named_file::read(it).ok()).collect()
}

/// Reads a secret's file once more. A pipe would block.
pub fn read_again(path: &Path) -> Result<String, String> {
    let fault = |why: &dyn std::fmt::Display| format!("'{}': {why}", path.display());
    if !path.is_file() {
        return Err(fault(&"there is no such file"));
    }
    String::from_utf8(named_file::read(path).map_err(|it| fault(&it))?)
        .map_err(|_| fault(&"is not UTF-8 text"))
}
