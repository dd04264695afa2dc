//! [`Views`] coordinates the work that runs beside the applier on a view of the state: saving a
//! database, and hashing the state for a verification.

use bytes::Bytes;
use holm_raft_core::Index;
use holm_state::hash::StateHash;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::{RwLock, oneshot};

/// The number of hash requests that a member remembers. A further request replaces the oldest.
const HASH_REQUESTS_MAX: usize = 4;
/// The time after which a hash that no caller has asked for is cancelled, in milliseconds.
const UNCLAIMED_HASH_MS_MAX: u64 = 30_000;

/// The index at which a state was hashed and the hash, or the reason why there is none.
pub(crate) type HashResult = Result<(Index, StateHash), String>;

#[derive(Default)]
pub(crate) struct Views {
    /// Held for reading by each running job, so that a stopping member can wait for all jobs.
    running: RwLock<()>,
    is_stopping: AtomicBool,
    cancellation_flags: Mutex<Vec<Weak<AtomicBool>>>,
    job_count: AtomicU64,
    /// Whether `Node::verify` has involved this member.
    pub(crate) was_verified: AtomicBool,
    hash_requests: Mutex<VecDeque<HashRequest>>,
}

/// A request to hash the state at the entry whose idempotency key is `marker`.
struct HashRequest {
    marker: Bytes,
    /// `None` once the applier has reached the entry.
    sender: Option<oneshot::Sender<HashResult>>,
    receiver: oneshot::Receiver<HashResult>,
    guard: CancelOnDrop,
    /// The time since the applier reached the entry.
    running_ms: u64,
}

/// Cancels the work on one view, and shows its progress.
#[derive(Clone, Default)]
pub(crate) struct JobControl {
    pub(crate) is_cancelled: Arc<AtomicBool>,
    /// Set by each write and each flush.
    pub(crate) has_written: Arc<AtomicBool>,
}

impl JobControl {
    /// Records that the job is working. Fails if the job is cancelled.
    fn record_progress(&self) -> io::Result<()> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the caller has gone, or the member is stopping"));
        }

        self.has_written.store(true, Ordering::Relaxed);
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct CancelOnDrop(pub(crate) JobControl);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
}

/// A writer that fails once its job is cancelled.
pub(crate) struct Cancellable<'a, W>(pub(crate) W, pub(crate) &'a JobControl);

impl<W: Write> Write for Cancellable<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Self(writer, control) = self;
        control.record_progress()?;
        writer.write(bytes)
    }

    /// Only reports progress. Nothing reads the bytes before the job ends, and flushing the
    /// compressor would enlarge them.
    fn flush(&mut self) -> io::Result<()> {
        self.1.record_progress()
    }
}

impl Views {
    /// Returns a number that no other temporary file of this process has.
    pub(crate) fn next_number(&self) -> u64 {
        self.job_count.fetch_add(1, Ordering::Relaxed)
    }

    /// Runs `job` on the calling thread, unless the member is stopping, and turns a panic into an
    /// error.
    pub(crate) fn run<T>(
        &self,
        control: &JobControl,
        job: impl FnOnce() -> Result<T, String>,
    ) -> Result<T, String> {
        // Register the job's flag first, so that a concurrent `stop` can cancel the job.
        lock(&self.cancellation_flags).retain(|flag| flag.strong_count() > 0);
        lock(&self.cancellation_flags).push(Arc::downgrade(&control.is_cancelled));

        // `stop` waits for this read lock, which is held until the job ends.
        let running = self.running.try_read().ok();
        if running.is_none() || self.is_stopping.load(Ordering::SeqCst) {
            return Err("the member is stopping".to_owned());
        }

        catch_unwind(AssertUnwindSafe(job))
            .unwrap_or_else(|_| Err("the state machine panicked; see its message".to_owned()))
    }

    /// Cancels all jobs and waits for their end, so that they no longer hold the database open.
    pub(crate) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        lock(&self.hash_requests).clear();
        for flag in lock(&self.cancellation_flags).iter().filter_map(Weak::upgrade) {
            flag.store(true, Ordering::Relaxed);
        }

        // Each running job holds a read lock.
        drop(self.running.write().await);
    }

    /// Asks the applier to hash the state at the entry whose idempotency key is `marker`.
    pub(crate) fn request_hash(&self, marker: Bytes) {
        self.was_verified.store(true, Ordering::Relaxed);
        let mut requests = lock(&self.hash_requests);
        if requests.iter().any(|request| request.marker == marker) {
            return;
        }

        if requests.len() == HASH_REQUESTS_MAX {
            requests.pop_front();
        }

        let (sender, receiver) = oneshot::channel();
        requests.push_back(HashRequest {
            marker,
            sender: Some(sender),
            receiver,
            guard: CancelOnDrop::default(),
            running_ms: 0,
        });
    }

    /// Returns whether a hash is requested at the entry whose idempotency key is `marker`.
    pub(crate) fn is_hash_requested(&self, marker: &[u8]) -> bool {
        lock(&self.hash_requests).iter().any(|request| request.marker == marker)
    }

    /// Takes the channel for the hash that is requested at the entry with the key `marker`.
    pub(crate) fn begin_hash(
        &self,
        marker: &[u8],
    ) -> Option<(oneshot::Sender<HashResult>, JobControl)> {
        let mut requests = lock(&self.hash_requests);
        let request = requests.iter_mut().find(|request| request.marker == marker)?;
        Some((request.sender.take()?, request.guard.0.clone()))
    }

    /// Cancels the hashes of the state whose result no caller has asked for in time. `elapsed_ms`
    /// is the time since the previous call. Dropping a request cancels its job.
    pub(crate) fn expire_hashes(&self, elapsed_ms: u64) {
        lock(&self.hash_requests).retain_mut(|request| {
            // The applier takes the sender when it starts the hash.
            if request.sender.is_none() {
                request.running_ms += elapsed_ms;
            }
            request.running_ms < UNCLAIMED_HASH_MS_MAX
        });
    }

    /// Ends a request, and returns the channel for its result. The channel is closed if the applier
    /// has not seen the entry.
    pub(crate) fn take_hash(
        &self,
        marker: &[u8],
    ) -> Option<(oneshot::Receiver<HashResult>, CancelOnDrop)> {
        let mut requests = lock(&self.hash_requests);
        let position = requests.iter().position(|request| request.marker == marker)?;
        requests.remove(position).map(|request| (request.receiver, request.guard))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_reports_progress_until_cancelled() {
        let guard = CancelOnDrop::default();
        let control = guard.0.clone();
        let mut writer = Cancellable(io::sink(), &control);

        writer.flush().unwrap();
        assert!(control.has_written.load(Ordering::Relaxed));

        drop(guard);
        assert!(writer.flush().is_err());
    }
}
