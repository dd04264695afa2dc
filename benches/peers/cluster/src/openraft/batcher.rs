//! Lets openraft's clients share entries, in the same way as Holm's `Batcher`. openraft has no
//! client sessions, so these writes are not retried.

use super::{Raft, Reply, Request};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

// These are Holm's values.
const TIMEOUT: Duration = Duration::from_secs(5);
const QUIET_YIELDS: usize = 3;
const YIELDS_MAX: usize = 64;

type Waiter = (Request, oneshot::Sender<Reply>);

pub(super) struct Batcher {
    raft: Raft,
    callers: AtomicUsize,
    waiters: Mutex<Vec<Waiter>>,
    has_waiters: Notify,
}

impl Batcher {
    pub(super) fn start(raft: Raft) -> Arc<Self> {
        let callers = AtomicUsize::new(0);
        let batcher =
            Arc::new(Self { raft, callers, waiters: Mutex::default(), has_waiters: Notify::new() });
        tokio::spawn(Arc::clone(&batcher).run());
        batcher
    }

    /// Writes a request, in an entry of its own if there is no other caller.
    pub(super) async fn write(&self, request: Request) -> Option<Reply> {
        let has_company = self.callers.fetch_add(1, Relaxed) > 0;
        let reply = if has_company {
            self.share(request).await
        } else {
            self.raft.client_write(request).await.ok().map(|written| written.data)
        };

        self.callers.fetch_sub(1, Relaxed);
        reply
    }

    async fn share(&self, request: Request) -> Option<Reply> {
        let (sender, reply) = oneshot::channel();
        let is_first = {
            let mut waiters = self.waiters();
            waiters.push((request, sender));
            waiters.len() == 1
        };
        if is_first {
            self.has_waiters.notify_one();
        }

        tokio::time::timeout(TIMEOUT, reply).await.ok()?.ok()
    }

    /// Submits one shared entry after another.
    async fn run(self: Arc<Self>) {
        loop {
            self.has_waiters.notified().await;
            self.gather().await;

            let waiters = std::mem::take(&mut *self.waiters());
            let (requests, callers): (Vec<_>, Vec<_>) = waiters.into_iter().unzip();
            let Ok(written) = self.raft.client_write(Request::Batch(requests)).await else {
                continue;
            };

            // Puts have consecutive revisions.
            for (caller, later_count) in callers.into_iter().rev().zip(0..) {
                _ = caller.send(written.data.saturating_sub(later_count));
            }
        }
    }

    /// Lets the clients that are ready to run add their requests.
    async fn gather(&self) {
        let mut previous = None;
        let mut quiet_yields = 0;
        for _ in 0..YIELDS_MAX {
            let count = Some(self.waiters().len());
            quiet_yields = if count == previous { quiet_yields + 1 } else { 0 };
            if quiet_yields == QUIET_YIELDS {
                return;
            }

            previous = count;
            tokio::task::yield_now().await;
        }
    }

    fn waiters(&self) -> MutexGuard<'_, Vec<Waiter>> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
