//! [`Views`] coordinates the work that runs beside the applier on a view of the state: saving a
//! database, and hashing the state for a verification.

use bytes::Bytes;
use holm_raft_core::Index;
use holm_state::hash::StateHash;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{RwLock, oneshot};

/// The number of hash requests that a member remembers. A further request replaces the oldest.
const HASH_REQUESTS_MAX: usize = 4;

/// The index at which a state was hashed and the hash, or the reason why there is none.
pub(crate) type HashResult = Result<(Index, StateHash), String>;

#[derive(Default)]
pub(crate) struct Views {
    /// Held for reading by each running job, so that a stopping member can wait for all jobs.
    running: RwLock<()>,
    pub(crate) is_stopping: Arc<AtomicBool>,
    job_count: AtomicU64,
    hash_requests: Mutex<VecDeque<HashRequest>>,
}

/// A request to hash the state at the entry whose idempotency key is `marker`.
struct HashRequest {
    marker: Bytes,
    /// `None` once the applier has reached the entry.
    sender: Option<oneshot::Sender<HashResult>>,
    receiver: oneshot::Receiver<HashResult>,
}

impl Views {
    /// Runs `job` on the calling thread, unless the member is stopping, and turns a panic into an
    /// error. The job receives a number that no other job has.
    pub(crate) fn run<T>(&self, job: impl FnOnce(u64) -> Result<T, String>) -> Result<T, String> {
        let running = self.running.try_read().ok();
        if running.is_none() || self.is_stopping.load(Ordering::SeqCst) {
            return Err("the member is stopping".to_owned());
        }
        let number = self.job_count.fetch_add(1, Ordering::Relaxed);
        catch_unwind(AssertUnwindSafe(|| job(number)))
            .unwrap_or_else(|_| Err("the state machine panicked; see its message".to_owned()))
    }

    /// Cancels all jobs and waits for their end, so that they no longer hold the database open.
    pub(crate) async fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.hash_requests().clear();
        drop(self.running.write().await);
    }

    /// Asks the applier to hash the state at the entry whose idempotency key is `marker`.
    pub(crate) fn request_hash(&self, marker: Bytes) {
        let ((sender, receiver), mut requests) = (oneshot::channel(), self.hash_requests());
        if requests.iter().all(|request| request.marker != marker) {
            if requests.len() == HASH_REQUESTS_MAX {
                requests.pop_front();
            }
            requests.push_back(HashRequest { marker, sender: Some(sender), receiver });
        }
    }

    /// Returns whether a hash is requested at the entry whose idempotency key is `marker`.
    pub(crate) fn is_hash_requested(&self, marker: &[u8]) -> bool {
        self.hash_requests().iter().any(|request| request.marker == marker)
    }

    /// Takes the channel for the hash that is requested at the entry with the key `marker`.
    pub(crate) fn begin_hash(&self, marker: &[u8]) -> Option<oneshot::Sender<HashResult>> {
        self.hash_requests().iter_mut().find(|request| request.marker == marker)?.sender.take()
    }

    /// Ends a request, and returns the channel for its result. The channel is closed if the applier
    /// has not seen the entry.
    pub(crate) fn take_hash(&self, marker: &[u8]) -> Option<oneshot::Receiver<HashResult>> {
        let mut requests = self.hash_requests();
        let position = requests.iter().position(|request| request.marker == marker)?;
        requests.remove(position).map(|request| request.receiver)
    }

    fn hash_requests(&self) -> MutexGuard<'_, VecDeque<HashRequest>> {
        self.hash_requests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
