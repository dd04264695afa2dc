//! A disk wrapper that counts its unfinished jobs.
//!
//! A job may hold a reference to the disk, which closes only with its last reference. A stopping
//! node waits for all jobs, so that its directory can be reopened as soon as the node has stopped.

use holm_wal::{Disk, Durability, File, Job, JobCallback};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::Notify;

/// A disk that delegates to another disk and counts its unfinished jobs.
pub(crate) struct TrackedDisk {
    disk: Arc<dyn Disk>,
    jobs: Arc<JobCount>,
}

#[derive(Default)]
struct JobCount {
    /// The number of unfinished jobs.
    unfinished: AtomicUsize,
    /// Notified when the last job finishes.
    idle: Notify,
}

/// A guard that counts one job as unfinished until it is dropped.
struct RunningJob(Arc<JobCount>);

impl TrackedDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, jobs: Arc::default() }
    }

    /// Waits until all jobs have finished. Only one task may wait at a time.
    pub(crate) async fn wait_until_idle(&self) {
        while self.jobs.unfinished.load(Ordering::Acquire) > 0 {
            self.jobs.idle.notified().await;
        }
    }
}

impl RunningJob {
    fn new(jobs: &Arc<JobCount>) -> Self {
        jobs.unfinished.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(jobs))
    }
}

/// The guard is also dropped if the disk discards a job without running it.
impl Drop for RunningJob {
    fn drop(&mut self) {
        if self.0.unfinished.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.idle.notify_one();
        }
    }
}

impl Disk for TrackedDisk {
    fn lasts(&self) -> Durability {
        self.disk.lasts()
    }

    fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.disk.create(name, bytes)
    }

    fn create_to_fill(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
        self.disk.create_to_fill(name, bytes)
    }

    fn create_spare(
        &self,
        name: &str,
        bytes: u64,
        is_urgent: &AtomicBool,
    ) -> io::Result<Arc<dyn File>> {
        self.disk.create_spare(name, bytes, is_urgent)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.disk.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn used_bytes(&self) -> io::Result<u64> {
        self.disk.used_bytes()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.disk.sync_directory()
    }

    /// Runs `job` on the wrapped disk, and counts it as unfinished until its callback `done` has
    /// returned.
    fn run(&self, job: Job, done: JobCallback) {
        let guard = RunningJob::new(&self.jobs);
        let done = move |result| {
            done(result);
            drop(guard);
        };
        self.disk.run(job, Box::new(done));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_wal::MemoryDisk;
    use std::future::Future;
    use std::pin::pin;
    use std::sync::Mutex;
    use std::task::{Context, Poll, Waker};

    /// A disk that queues its jobs until the test runs them.
    #[derive(Default)]
    struct DeferredDisk(Mutex<Vec<(Job, JobCallback)>>);

    impl DeferredDisk {
        fn take(&self) -> Vec<(Job, JobCallback)> {
            std::mem::take(&mut *self.0.lock().unwrap())
        }
    }

    impl Disk for DeferredDisk {
        fn create(&self, name: &str, bytes: u64) -> io::Result<Arc<dyn File>> {
            MemoryDisk::new().create(name, bytes)
        }

        fn open(&self, _: &str) -> io::Result<Arc<dyn File>> {
            Err(io::ErrorKind::NotFound.into())
        }

        fn rename(&self, _: &str, _: &str) -> io::Result<()> {
            Ok(())
        }

        fn remove(&self, _: &str) -> io::Result<()> {
            Ok(())
        }

        fn list(&self) -> io::Result<Vec<String>> {
            Ok(Vec::new())
        }

        fn sync_directory(&self) -> io::Result<()> {
            Ok(())
        }

        fn run(&self, job: Job, done: JobCallback) {
            self.0.lock().unwrap().push((job, done));
        }
    }

    fn is_idle(tracked: &TrackedDisk) -> bool {
        let mut idle = pin!(tracked.wait_until_idle());
        idle.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    #[test]
    fn disk_is_idle_after_last_job_drops() {
        let deferred = Arc::new(DeferredDisk::default());
        let tracked = Arc::new(TrackedDisk::new(deferred.clone()));
        assert!(is_idle(&tracked));
        let held = Arc::clone(&tracked);
        tracked.run(Box::new(move || held.sync_directory()), Box::new(|_| {}));
        tracked.run(Box::new(|| Ok(())), Box::new(|_| {}));
        let [(first, first_done), second] = deferred.take().try_into().ok().expect("two jobs");
        assert!(!is_idle(&tracked));
        first_done(first());
        assert_eq!(Arc::strong_count(&tracked), 1, "the finished job has released the disk");
        assert!(!is_idle(&tracked), "one job remains");
        // The second job is dropped without running.
        drop(second);
        assert!(is_idle(&tracked));
    }
}
