//! The queue of jobs for a disk's threads: [`Jobs`]. Each job wakes only one thread. Every write
//! waits for a sync, and threads that wake for nothing would take processor time from it. The
//! thread that worked last is woken first, since its memory is still in the processor's cache.

use crate::disk::{Done, Job};
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};

/// A queue of jobs.
pub(super) struct Jobs {
    waiting: Mutex<JobQueue>,
    jobs_max: usize,
}

struct JobQueue {
    jobs: VecDeque<(Job, Done)>,
    state: Pool,
    /// The parked threads, the latest last.
    idle: Vec<Thread>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pool {
    Open,
    /// Waiting jobs are still done, but no new ones are accepted.
    Closed,
}

impl Jobs {
    pub(super) fn new(jobs_max: usize) -> Self {
        let waiting = JobQueue { jobs: VecDeque::new(), state: Pool::Open, idle: Vec::new() };
        Self { waiting: Mutex::new(waiting), jobs_max }
    }

    /// Adds a job, or returns it if too many wait or the queue is closed.
    pub(super) fn add(&self, job: Job, done: Done) -> Result<(), (Job, Done)> {
        let mut waiting = self.lock();
        if waiting.state == Pool::Closed || waiting.jobs.len() >= self.jobs_max {
            return Err((job, done));
        }
        waiting.jobs.push_back((job, done));
        let idle = waiting.idle.pop();
        // Otherwise the woken thread would have to wait for the lock.
        drop(waiting);
        idle.inspect(Thread::unpark);
        Ok(())
    }

    /// The threads do the waiting jobs and end.
    pub(super) fn close(&self) {
        let mut waiting = self.lock();
        waiting.state = Pool::Closed;
        waiting.idle.iter().for_each(Thread::unpark);
    }

    /// Does jobs until the queue is closed and empty.
    pub(super) fn work(&self) {
        while let Some((job, done)) = self.next() {
            let result = catch_unwind(AssertUnwindSafe(job));
            done(result.unwrap_or_else(|_| Err(io::Error::other("the disk's job panicked"))));
        }
    }

    fn next(&self) -> Option<(Job, Done)> {
        let me = thread::current();
        loop {
            let mut waiting = self.lock();
            // `park` may return without a reason.
            waiting.idle.retain(|idle| idle.id() != me.id());
            if let Some(job) = waiting.jobs.pop_front() {
                return Some(job);
            }
            if waiting.state == Pool::Closed {
                return None;
            }
            waiting.idle.push(me.clone());
            drop(waiting);
            thread::park();
        }
    }

    fn lock(&self) -> MutexGuard<'_, JobQueue> {
        // Nothing that holds the lock can panic.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::mpsc;
    use std::time::Duration;

    #[test]
    fn jobs_beyond_the_bound_are_given_back_and_what_waits_is_done_after_the_close() {
        let jobs = Arc::new(Jobs::new(2));
        let (sender, receiver) = mpsc::channel();
        let job = |number: u64| -> (Job, Done) {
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
            thread::spawn(move || jobs.work())
        });
        threads.into_iter().for_each(|thread| thread.join().unwrap());
        let mut done: Vec<u64> = receiver.try_iter().collect();
        done.sort_unstable();
        assert_eq!(done, [1, 2]);
    }

    /// The next job is added only when the one before it is done, so the threads are just going to
    /// sleep: if a wake-up were lost, the job would never be done.
    #[test]
    fn no_wake_up_is_lost() {
        const STUCK: Duration = Duration::from_secs(120);
        let jobs = Arc::new(Jobs::new(64));
        let threads = [(); 5].map(|()| {
            let jobs = Arc::clone(&jobs);
            thread::spawn(move || jobs.work())
        });
        let adders = [1, 2, 3].map(|at_once| {
            let jobs = Arc::clone(&jobs);
            thread::spawn(move || {
                let (sender, receiver) = mpsc::channel();
                for _ in 0..10_000 {
                    for _ in 0..at_once {
                        let sender = sender.clone();
                        let done: Done = Box::new(move |_| sender.send(()).unwrap());
                        assert!(jobs.add(Box::new(|| Ok(())), done).is_ok());
                    }
                    for _ in 0..at_once {
                        receiver.recv_timeout(STUCK).expect("it is done");
                    }
                }
            })
        });
        adders.into_iter().for_each(|adder| adder.join().unwrap());
        jobs.close();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    }

    #[test]
    fn a_job_that_panics_is_an_error_and_the_thread_goes_on() {
        let jobs = Jobs::new(2);
        let (sender, receiver) = mpsc::channel();
        let panicked = sender.clone();
        let first: Done = Box::new(move |result| panicked.send(result.is_err()).unwrap());
        assert!(jobs.add(Box::new(|| panic!("a test's")), first).is_ok());
        let second: Done = Box::new(move |result| sender.send(result.is_err()).unwrap());
        assert!(jobs.add(Box::new(|| Ok(())), second).is_ok());
        jobs.close();
        jobs.work();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [true, false]);
    }
}
