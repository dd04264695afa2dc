//! [`JobPool`]: the job queue of a disk's worker threads.
//!
//! Each job wakes only one thread, because every write waits for a sync, and spurious wake-ups
//! would take CPU time from that sync. The most recently active thread is woken first, because its
//! memory is still in the CPU cache.

use crate::disk::{Job, JobCallback};
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};

/// A bounded job queue that is shared by worker threads.
pub(super) struct JobPool {
    queue: Mutex<JobQueue>,
    jobs_max: usize,
}

struct JobQueue {
    jobs: VecDeque<(Job, JobCallback)>,
    state: PoolState,
    /// The parked worker threads, most recently parked last.
    idle: Vec<Thread>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PoolState {
    Open,
    /// Queued jobs still run, but new jobs are rejected.
    Closed,
}

/// Whether a new job found an idle worker.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dispatch {
    WorkerWoken,
    NoIdleWorker,
}

impl JobPool {
    pub(super) fn new(jobs_max: usize) -> Self {
        let queue = JobQueue { jobs: VecDeque::new(), state: PoolState::Open, idle: Vec::new() };
        Self { queue: Mutex::new(queue), jobs_max }
    }

    /// Enqueues a job and wakes one worker. Returns the job if the queue is full or closed.
    pub(super) fn add(&self, job: Job, done: JobCallback) -> Result<Dispatch, (Job, JobCallback)> {
        let mut queue = self.lock();
        if queue.state == PoolState::Closed || queue.jobs.len() >= self.jobs_max {
            return Err((job, done));
        }

        queue.jobs.push_back((job, done));
        let idle_worker = queue.idle.pop();

        // Unlock first, or the woken thread would block on the lock.
        drop(queue);
        let Some(worker) = idle_worker else { return Ok(Dispatch::NoIdleWorker) };
        worker.unpark();
        Ok(Dispatch::WorkerWoken)
    }

    /// Closes the queue. The workers finish the queued jobs and then exit.
    pub(super) fn close(&self) {
        let mut queue = self.lock();
        queue.state = PoolState::Closed;
        for worker in &queue.idle {
            worker.unpark();
        }
    }

    /// The loop of a worker thread: runs jobs until the queue is closed and empty.
    pub(super) fn run_worker(&self) {
        while let Some((job, done)) = self.next_job() {
            done(run_job(job));
        }
    }

    /// Runs the oldest queued job, if there is one, on the caller's thread.
    pub(super) fn run_one(&self) {
        let next = self.lock().jobs.pop_front();
        if let Some((job, done)) = next {
            done(run_job(job));
        }
    }

    /// Blocks until a job is available. Returns `None` once the queue is closed and empty.
    fn next_job(&self) -> Option<(Job, JobCallback)> {
        let current_thread = thread::current();
        loop {
            let mut queue = self.lock();
            // `park` may return spuriously, which leaves this thread in the idle list.
            queue.idle.retain(|idle| idle.id() != current_thread.id());

            if let Some(job) = queue.jobs.pop_front() {
                return Some(job);
            }
            if queue.state == PoolState::Closed {
                return None;
            }

            queue.idle.push(current_thread.clone());
            drop(queue);
            thread::park();
        }
    }

    fn lock(&self) -> MutexGuard<'_, JobQueue> {
        // No code panics while holding the lock.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a job, and reports a panic as an I/O error.
fn run_job(job: Job) -> io::Result<()> {
    let result = catch_unwind(AssertUnwindSafe(job));
    result.unwrap_or_else(|_| Err(io::Error::other("a disk job panicked")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::mpsc;
    use std::time::Duration;

    #[test]
    fn full_queue_rejects_and_close_drains() {
        let jobs = Arc::new(JobPool::new(2));
        let (sender, receiver) = mpsc::channel();
        let job = |number: u64| -> (Job, JobCallback) {
            let sender = sender.clone();
            (Box::new(|| Ok(())), Box::new(move |_| sender.send(number).unwrap()))
        };
        let add = |number| {
            let (job, done) = job(number);
            jobs.add(job, done).is_ok()
        };
        assert_eq!([add(1), add(2), add(3)], [true, true, false]);
        jobs.close();
        assert!(!add(4), "it is closed");
        let threads = [(); 2].map(|()| {
            let jobs = Arc::clone(&jobs);
            thread::spawn(move || jobs.run_worker())
        });
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let mut done: Vec<u64> = receiver.try_iter().collect();
        done.sort_unstable();
        assert_eq!(done, [1, 2]);
    }

    /// Each job is added only after the previous job has completed, just as the workers are
    /// parking. If a wake-up were lost, the job would never run.
    #[test]
    fn concurrent_adds_lose_no_wakeup() {
        const TIMEOUT: Duration = Duration::from_secs(120);
        let jobs = Arc::new(JobPool::new(64));
        let threads = [(); 5].map(|()| {
            let jobs = Arc::clone(&jobs);
            thread::spawn(move || jobs.run_worker())
        });
        let producers = [1, 2, 3].map(|burst| {
            let jobs = Arc::clone(&jobs);
            thread::spawn(move || {
                let (sender, receiver) = mpsc::channel();
                for _ in 0..10_000 {
                    for _ in 0..burst {
                        let sender = sender.clone();
                        let done: JobCallback = Box::new(move |_| sender.send(()).unwrap());
                        assert!(jobs.add(Box::new(|| Ok(())), done).is_ok());
                    }
                    for _ in 0..burst {
                        receiver.recv_timeout(TIMEOUT).expect("it is done");
                    }
                }
            })
        });
        producers.into_iter().for_each(|producer| producer.join().unwrap());
        jobs.close();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }

    #[test]
    fn panicking_job_returns_error() {
        let jobs = JobPool::new(2);
        let (sender, receiver) = mpsc::channel();
        let panicked = sender.clone();
        let first: JobCallback = Box::new(move |result| panicked.send(result.is_err()).unwrap());
        assert!(jobs.add(Box::new(|| panic!("a test's")), first).is_ok());
        let second: JobCallback = Box::new(move |result| sender.send(result.is_err()).unwrap());
        assert!(jobs.add(Box::new(|| Ok(())), second).is_ok());
        jobs.close();
        jobs.run_worker();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [true, false]);
    }
}
