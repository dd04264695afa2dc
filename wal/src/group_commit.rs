//! [`GroupCommit`]: threads that wait for durability at the same time share one sync.

use crate::error::Error;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// Runs one sync at a time, on behalf of all threads that arrived during the previous one.
///
/// Those threads form a group, and the first of them is its leader, which runs the sync. The others
/// sleep once, and take no lock when they wake up.
#[derive(Default)]
pub struct GroupCommit {
    groups: Mutex<Groups>,
}

#[derive(Default)]
struct Groups {
    /// The group that new threads join. Its sync has not begun.
    open: Option<Arc<Outcome>>,
    /// The group whose sync began last. It may have ended.
    closed: Option<Arc<Outcome>>,
}

/// The result of a group's sync.
type Outcome = OnceLock<Result<(), Error>>;

impl GroupCommit {
    /// Waits for a sync that begins after this call, and returns its result. That sync is `sync`,
    /// or the argument of another thread.
    ///
    /// # Errors
    /// The error of the sync, or [`Error::Poisoned`] if it panicked on another thread.
    pub fn commit(&self, sync: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        let mut groups = self.lock();
        if let Some(outcome) = groups.open.clone() {
            drop(groups);
            return outcome.wait().as_ref().copied().map_err(duplicate);
        }

        let leader = Leader { outcome: Arc::default() };
        groups.open = Some(Arc::clone(&leader.outcome));

        // The group grows until the previous sync has ended.
        if let Some(previous) = groups.closed.take() {
            drop(groups);
            previous.wait();
            groups = self.lock();
        }
        groups.closed = groups.open.take();
        drop(groups);

        let result = sync();
        leader.outcome.get_or_init(|| result.as_ref().copied().map_err(duplicate));
        result
    }

    fn lock(&self) -> MutexGuard<'_, Groups> {
        // No code panics while holding the lock.
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Wakes up a group even if its sync panics.
struct Leader {
    outcome: Arc<Outcome>,
}

impl Drop for Leader {
    fn drop(&mut self) {
        self.outcome.get_or_init(|| Err(Error::Poisoned));
    }
}

/// Copies the error of a sync, which is not `Clone` because `io::Error` is not.
fn duplicate(error: &Error) -> Error {
    let copy = |source: &io::Error| match source.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(source.kind(), source.to_string()),
    };

    match error {
        Error::Sync { source } => Error::Sync { source: copy(source) },
        Error::Full { bytes, source } => Error::Full { bytes: *bytes, source: copy(source) },
        _ => Error::Poisoned,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread;

    const THREADS: usize = 5;

    /// Lets `THREADS` threads arrive during a sync that succeeds, and passes `sync` from each.
    /// Returns their results.
    fn arrive_during_sync(
        sync: impl Fn() -> Result<(), Error> + Sync,
    ) -> Vec<thread::Result<Result<(), Error>>> {
        let commits = GroupCommit::default();
        let open_size = || commits.lock().open.as_ref().map_or(0, |it| Arc::strong_count(it) - 1);

        thread::scope(|scope| {
            let mut threads = Vec::new();
            let first = commits.commit(|| {
                threads.extend((0..THREADS).map(|_| scope.spawn(|| commits.commit(&sync))));
                while open_size() < THREADS && !threads.iter().any(|it| it.is_finished()) {
                    thread::yield_now();
                }
                assert_eq!(open_size(), THREADS, "a thread has not waited");
                Ok(())
            });

            first.unwrap();
            threads.into_iter().map(|thread| thread.join()).collect()
        })
    }

    #[test]
    fn threads_arriving_during_sync_share_the_next() {
        let syncs = AtomicUsize::new(0);
        let results = arrive_during_sync(|| {
            syncs.fetch_add(1, Ordering::Relaxed);
            Ok(())
        });

        assert!(results.iter().all(|result| matches!(result, Ok(Ok(())))));
        assert_eq!(syncs.into_inner(), 1);
    }

    #[test]
    fn failed_sync_reaches_every_waiter() {
        let error = || Error::Sync { source: io::Error::other("worn out") };
        for result in arrive_during_sync(|| Err(error())) {
            assert_eq!(result.unwrap().unwrap_err().to_string(), error().to_string());
        }
    }

    #[test]
    fn panicking_sync_fails_every_waiter() {
        let results = arrive_during_sync(|| panic!("a bug in the disk"));
        let failed = results.iter().filter(|result| matches!(result, Ok(Err(Error::Poisoned))));
        assert_eq!(failed.count(), THREADS - 1);
    }
}
