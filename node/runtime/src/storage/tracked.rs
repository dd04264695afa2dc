//! Counts the unfinished jobs of a disk.
//!
//! A job may hold a reference to the disk, which closes only with its last reference. A stopping
//! node waits for all jobs, so that its directory can be reopened as soon as the node has stopped.

use holm_wal::{Disk, intercept_jobs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

/// A disk and the count of its unfinished jobs.
pub(crate) struct TrackedDisk {
    /// A job on this disk counts as unfinished until its callback has returned.
    pub(crate) disk: Arc<dyn Disk>,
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
        let jobs = Arc::<JobCount>::default();
        let count = Arc::clone(&jobs);
        let disk = intercept_jobs(disk, move |disk, job, done| {
            let guard = RunningJob::new(&count);
            let done = move |result| {
                done(result);
                drop(guard);
            };
            disk.run(job, Box::new(done));
        });
        Self { disk, jobs }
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

#[cfg(test)]
mod tests {
    use super::*;
    use holm_wal::MemoryDisk;
    use std::future::Future;
    use std::pin::pin;
    use std::sync::mpsc;
    use std::task::{Context, Poll, Waker};

    fn is_idle(tracked: &TrackedDisk) -> bool {
        let mut idle = pin!(tracked.wait_until_idle());
        idle.as_mut().poll(&mut Context::from_waker(Waker::noop())) == Poll::Ready(())
    }

    #[test]
    fn disk_is_idle_after_last_job_drops() {
        let (queue, deferred) = mpsc::channel();
        let tracked =
            TrackedDisk::new(intercept_jobs(Arc::new(MemoryDisk::new()), move |_, job, done| {
                queue.send((job, done)).unwrap();
            }));
        assert!(is_idle(&tracked));
        let held = Arc::clone(&tracked.disk);
        tracked.disk.run(Box::new(move || held.sync_directory()), Box::new(|_| {}));
        tracked.disk.run(Box::new(|| Ok(())), Box::new(|_| {}));
        let [(first, first_done), second] = [(); 2].map(|()| deferred.try_recv().unwrap());
        assert!(!is_idle(&tracked));
        first_done(first());
        assert_eq!(Arc::strong_count(&tracked.disk), 1, "the finished job has released the disk");
        assert!(!is_idle(&tracked), "one job remains");
        // The second job is dropped without running.
        drop(second);
        assert!(is_idle(&tracked));
    }
}
