//! A lock that never blocks an event loop.
//!
//! A task that finds it locked registers its core's waker, and the core serves other connections
//! until the holder wakes it. Threads without an event loop may block. The lock is never held
//! across an await.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crossbeam::queue::SegQueue;

use crate::runtime::waker::CoreWaker;

/// A mutex that never blocks an event loop: a waiting core is woken when the lock is released.
#[derive(Debug, Default)]
pub struct CoreLock<T> {
    // A thread that panics ends the process, so the mutex is never found poisoned.
    value: Mutex<T>,
    waiting: SegQueue<Arc<CoreWaker>>,
}

pub struct CoreLockGuard<'l, T> {
    // Fields are dropped in their order, so the cores are woken when the lock is free.
    value: MutexGuard<'l, T>,
    _waiting: WakeOnDrop<'l>,
}

/// Wakes the cores that wait for the lock, when the guard is dropped.
struct WakeOnDrop<'l>(&'l SegQueue<Arc<CoreWaker>>);

impl<T> CoreLock<T> {
    pub fn new(value: T) -> CoreLock<T> {
        CoreLock { value: Mutex::new(value), waiting: SegQueue::new() }
    }

    pub fn try_lock(&self) -> Option<CoreLockGuard<'_, T>> {
        self.value.try_lock().ok().map(|value| self.guard(value))
    }

    /// Tries to lock. Returns `None` if the lock is held, and `core` is then woken on its release.
    pub fn lock_or_wake(&self, core: &Arc<CoreWaker>) -> Option<CoreLockGuard<'_, T>> {
        self.try_lock().or_else(|| {
            self.waiting.push(core.clone());
            // Pairs with the fence in `WakeOnDrop`: either this sees the release, or the holder
            // sees the waker.
            fence(Ordering::SeqCst);
            self.try_lock()
        })
    }

    /// Sleeps until the lock is free. Not for event loops.
    pub fn lock_blocking(&self) -> CoreLockGuard<'_, T> {
        self.guard(self.value.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn guard<'l>(&'l self, value: MutexGuard<'l, T>) -> CoreLockGuard<'l, T> {
        CoreLockGuard { value, _waiting: WakeOnDrop(&self.waiting) }
    }
}

impl<T> Deref for CoreLockGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for CoreLockGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        // See `CoreLock::lock_or_wake`.
        fence(Ordering::SeqCst);
        // Drain the queue before waking: a woken core may register again at once, and keep this
        // loop going.
        let mut cores: Vec<_> = std::iter::from_fn(|| self.0.pop()).collect();
        cores.sort_unstable_by_key(Arc::as_ptr);
        cores.dedup_by_key(|core| Arc::as_ptr(core));
        cores.iter().for_each(|core| core.wake());
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::*;

    fn core() -> (Arc<CoreWaker>, UnixStream) {
        let (waker, woken) = UnixStream::pair().expect("two sockets");
        waker.set_nonblocking(true).expect("a socket");
        woken.set_read_timeout(Some(Duration::from_secs(60))).expect("a socket");
        (Arc::new(CoreWaker::new(waker)), woken)
    }

    #[test]
    fn a_core_that_finds_the_lock_taken_is_woken_once_when_it_is_free() {
        let (lock, (core, mut woken)) = (CoreLock::new(0), core());
        woken.set_nonblocking(true).expect("a socket");
        let guard = lock.lock_blocking();
        assert!(lock.lock_or_wake(&core).is_none() && lock.lock_or_wake(&core).is_none());
        assert!(woken.read(&mut [0; 8]).is_err());
        drop(guard);
        assert_eq!(woken.read(&mut [0; 8]).ok(), Some(1));
        assert!(lock.lock_or_wake(&core).is_some());
    }

    #[test]
    fn no_wake_up_is_lost_between_cores() {
        let lock = CoreLock::new(0);
        std::thread::scope(|scope| {
            for (core, mut woken) in [core(), core(), core()] {
                let lock = &lock;
                scope.spawn(move || {
                    let mut added = 0;
                    while added < 50_000 {
                        match lock.lock_or_wake(&core) {
                            Some(mut sum) => (*sum, added) = (*sum + 1, added + 1),
                            None => assert!(woken.read(&mut [0; 64]).is_ok_and(|it| it > 0)),
                        }
                    }
                });
            }
        });
        assert_eq!(*lock.lock_blocking(), 150_000);
    }
}
