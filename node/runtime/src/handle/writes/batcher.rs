//! [`Batcher`], through which concurrent callers share log entries.

use super::client::Client;
use super::submit::Write;
use crate::StateMachine;
use crate::cluster::error::{Error, Outcome};
use crate::driver::requests::memory_budget::Reservation;
use crate::handle::{Deadline, Handle, Node, ProposeOptions};
use crate::state::command_list::{CommandListBuilder, VARINT_BYTES_MAX};
use crate::state::envelope::{Body, Dedup};
use crate::state::reply::{AnyApplied, Applied};
use bytes::Bytes;
use holm_raft_core::bug;
use holm_raft_core::limit::Limit;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The size of a shared entry. A larger one would outlast its callers' timeouts on a thin link.
const ENTRY_BYTES_MAX: usize = 64 << 10;
/// A command gets an entry of its own unless this many of its size fit into a shared one.
const COMMANDS_PER_ENTRY_MIN: usize = 4;
/// The memory that a waiting command takes besides its own bytes.
const WAITER_BYTES: usize = 128;
/// The number of consecutive yields to the scheduler without a new command that close an entry.
const QUIET_YIELDS: usize = 3;
/// An entry is closed after this many yields, even if commands keep arriving.
const YIELDS_MAX: usize = 64;

/// Proposes the commands of concurrent callers together, each exactly once. Created by
/// [`Node::batcher`]. Give a clone to each task, because only clones share entries.
///
/// It is a [`Client`] whose callers share log entries, and so the cost of each entry and of the
/// session. Each caller keeps its own timeout, reply and outcome. A lone caller's command is
/// proposed at once. Others wait until the previous shared entry is applied, and then all go into
/// the next entries. That adds at most one commit to their latency. While a command waits for that,
/// its size and 128 bytes count towards [`waiting_bytes_max`](crate::Config::waiting_bytes_max).
/// Beyond that limit, calls fail with [`Error::Busy`].
///
/// Calls that overlap take effect in any order, so await a command before you propose one that
/// depends on it. Keep replies small: the cluster stores all replies of the entries in flight, and
/// its limit for them applies to all sessions together.
///
/// The commands of an entry are applied like a [batch](Node::propose_batch). They have the same
/// index, so **an index does not identify a command**. They follow one call of
/// [`advance`](StateMachine::advance), and are in one transaction of a database.
///
/// A shared entry has at most 64 KiB. A command gets an entry of its own if it exceeds a quarter of
/// that, while the member knows no leader, and until the cluster has had its first batch. The first
/// overlap of two callers appends an empty batch if every member supports batches, and a member
/// without that support is then refused.
///
/// ```
/// # extern crate holm_runtime as holm;
/// use holm::store::{Command, Store};
///
/// async fn count_visits(batcher: &holm::Batcher<Store>) -> holm::StateResult<()> {
///     let mut tasks = Vec::new();
///     for _ in 0..100 {
///         let batcher = batcher.clone();
///         let command = Command::Add { name: "visits".into(), by: 1 };
///         tasks.push(tokio::spawn(async move { batcher.propose(command).await }));
///     }
///
///     for task in tasks {
///         task.await??;
///     }
///     Ok(())
/// }
/// ```
pub struct Batcher<S: StateMachine> {
    shared: Arc<Shared<S>>,
}

struct Shared<S: StateMachine> {
    client: Client<S>,
    /// The number of calls in progress.
    callers: AtomicUsize,
    queue: Mutex<Queue<S::Reply>>,
}

/// The commands that wait for the next shared entry.
struct Queue<R> {
    /// The waiters by their number, which is the order of their arrival.
    waiters: BTreeMap<u64, Waiter<R>>,
    next_number: u64,
    /// Whether a task is submitting the waiters.
    has_task: bool,
}

struct Waiter<R> {
    command: Bytes,
    expires_at: Instant,
    /// Closed once the caller has stopped waiting.
    response: oneshot::Sender<Response<R>>,
    _reservation: Reservation,
}

/// The result of a command, or `None` if it has had no effect and its caller must propose it alone.
type Response<R> = Option<Result<Applied<R>, Error>>;

impl<S: StateMachine> Clone for Batcher<S> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

impl<S: StateMachine> fmt::Debug for Batcher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batcher").field("node", &self.shared.handle().id()).finish_non_exhaustive()
    }
}

impl<S: StateMachine> Batcher<S> {
    pub(crate) fn new(client: Client<S>) -> Self {
        let queue = Queue { waiters: BTreeMap::new(), next_number: 0, has_task: false };
        let shared = Shared { client, callers: AtomicUsize::new(0), queue: Mutex::new(queue) };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the member through which this batcher proposes.
    #[must_use]
    pub fn node(&self) -> &Node<S> {
        self.shared.client.node()
    }

    /// Proposes a command and waits until the batcher's member has applied it. If the future is
    /// dropped or times out before the command's entry is submitted, the command has no effect.
    /// Afterwards it may still take effect, at most once.
    ///
    /// # Errors
    /// As for [`Client::propose`]. An error that one command causes reaches only its caller,
    /// except for [`Error::ReplyLost`], because a session keeps the replies of an entry together.
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, Error> {
        self.share_or_submit(command, None).await
    }

    /// Like [`propose`](Self::propose), with a custom timeout.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn propose_within(
        &self,
        timeout: Duration,
        command: S::Command,
    ) -> Result<Applied<S::Reply>, Error> {
        self.share_or_submit(command, Some(timeout)).await
    }

    /// Proposes a command in a shared entry if other callers are waiting, and otherwise alone.
    async fn share_or_submit(
        &self,
        command: S::Command,
        timeout: Option<Duration>,
    ) -> Result<Applied<S::Reply>, Error> {
        let options = ProposeOptions { key: None, timeout };
        let write = self.shared.handle().encode::<S>(command, None, options)?;

        let has_company = self.shared.callers.fetch_add(1, Relaxed) > 0;
        let _call = Call(&self.shared.callers);
        if has_company
            && self.shared.may_share(&write)
            && let Some(result) = self.share(write.body.bytes().clone(), &write.deadline).await
        {
            return result;
        }

        // The box keeps the future of the usual case small.
        Ok(Box::pin(self.shared.client.submit(write)).await?.downcast())
    }

    /// Queues a command for a shared entry, and waits for its result.
    async fn share(&self, command: Bytes, deadline: &Deadline) -> Response<S::Reply> {
        let budget = &self.shared.handle().command_budget;
        let Some(reservation) = budget.reserve(command.len() + WAITER_BYTES) else {
            return Some(Err(Error::Busy { limit: Limit::WaitingBytes.name() }));
        };

        let (response, mut receiver) = oneshot::channel();
        let expires_at = deadline.extended_for(ENTRY_BYTES_MAX);
        let waiter = Waiter { command, expires_at, response, _reservation: reservation };
        let mut place = self.shared.enqueue(waiter);

        // On a thin link, the default timeout allows for the size of the whole entry.
        let is_transmitting = || self.shared.handle().report.read().timeouts.is_transmitting;
        let response = deadline.run_extended(&mut receiver, expires_at, is_transmitting).await;
        let response = match response {
            Some(response) => response.ok(),
            None if place.leave() => return Some(Err(deadline.unavailable())),
            None => receiver.try_recv().ok(),
        };
        place.number = None;

        match response {
            // Sent without time to wait for it, the command would get an unknown outcome.
            Some(None) if deadline.remaining().is_zero() => Some(Err(deadline.unavailable())),
            Some(response) => response,
            None => Some(Err(deadline.unknown())),
        }
    }
}

/// A caller's place in the queue, which the caller leaves if its future is dropped.
struct Place<'a, S: StateMachine> {
    shared: &'a Shared<S>,
    /// `None` once the command is known to have left the queue.
    number: Option<u64>,
}

impl<S: StateMachine> Place<'_, S> {
    /// Removes the command from the queue. Returns `false` if it has been submitted already.
    fn leave(&mut self) -> bool {
        let Some(number) = self.number.take() else { return false };
        bug!(CancelledCommandShared => return self.shared.queue().waiters.contains_key(&number));
        self.shared.queue().waiters.remove(&number).is_some()
    }
}

impl<S: StateMachine> Drop for Place<'_, S> {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Counts a call for as long as its future exists.
struct Call<'a>(&'a AtomicUsize);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl<S: StateMachine> Shared<S> {
    const fn handle(&self) -> &Handle {
        &self.client.node().handle
    }

    fn queue(&self) -> MutexGuard<'_, Queue<S::Reply>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn entry_bytes_max(&self) -> usize {
        ENTRY_BYTES_MAX.min(self.handle().settings.command_bytes_max)
    }

    /// Whether a write can share an entry. One that needs a later version might fail the entry.
    fn may_share(&self, write: &Write<'_>) -> bool {
        let bytes = write.body.bytes().len() + VARINT_BYTES_MAX;
        bytes * COMMANDS_PER_ENTRY_MIN <= self.entry_bytes_max()
            && self.handle().has_version(write.version)
            && !self.handle().has_later_fields(&write.body)
    }

    fn enqueue<'a>(self: &'a Arc<Self>, waiter: Waiter<S::Reply>) -> Place<'a, S> {
        let mut queue = self.queue();
        let number = queue.next_number;
        queue.next_number += 1;
        queue.waiters.insert(number, waiter);

        let has_task = std::mem::replace(&mut queue.has_task, true);
        drop(queue);
        if !has_task {
            // A caller's own runtime may stand still once that caller has its reply.
            let submitter = Submitter { shared: Arc::clone(self), is_finished: false };
            self.handle().runtime.spawn(submitter.run());
        }
        Place { shared: self, number: Some(number) }
    }
}

/// The task that submits shared entries, for as long as commands wait.
struct Submitter<S: StateMachine> {
    shared: Arc<Shared<S>>,
    is_finished: bool,
}

impl<S: StateMachine> Submitter<S> {
    async fn run(mut self) {
        loop {
            self.gather().await;
            let entries = self.take_entries();
            if entries.is_empty() {
                return;
            }

            // Waiting would not make a full entry any larger, so all are submitted at once.
            join_in_order(entries.into_iter().map(|entry| self.shared.submit(entry))).await;
        }
    }

    /// Waits for the session, and lets the callers that are ready to run add their commands.
    async fn gather(&self) {
        // After a failure, each caller proposes alone, and so gets its own error.
        let client = &self.shared.client;
        if !client.has_session() && !self.shared.queue().waiters.is_empty() {
            _ = Box::pin(client.ensure_session()).await;
        }

        let mut previous = None;
        let mut quiet_yields = 0;
        for _ in 0..YIELDS_MAX {
            let count = Some(self.shared.queue().next_number);
            quiet_yields = if count == previous { quiet_yields + 1 } else { 0 };
            if quiet_yields == QUIET_YIELDS {
                return;
            }

            previous = count;
            tokio::task::yield_now().await;
        }
    }

    /// Takes all waiters, divided into entries. Without any, ends the task.
    fn take_entries(&mut self) -> Vec<Vec<Waiter<S::Reply>>> {
        let mut entries = Vec::new();
        let mut free_bytes = 0;

        let mut queue = self.shared.queue();
        for waiter in std::mem::take(&mut queue.waiters).into_values() {
            let bytes = waiter.command.len() + VARINT_BYTES_MAX;
            if bytes > free_bytes {
                entries.push(Vec::new());
                free_bytes = self.shared.entry_bytes_max();
            }

            free_bytes -= bytes;
            entries.last_mut().expect("an entry is open").push(waiter);
        }

        self.is_finished = entries.is_empty();
        queue.has_task = !self.is_finished;
        entries
    }
}

impl<S: StateMachine> Shared<S> {
    /// Proposes one entry, and responds to its callers.
    async fn submit(&self, waiters: Vec<Waiter<S::Reply>>) {
        let mut list = CommandListBuilder::default();
        let mut expires_at = Instant::now();
        let mut callers = Vec::with_capacity(waiters.len());
        for waiter in waiters {
            list.push(&waiter.command);
            expires_at = expires_at.max(waiter.expires_at);
            callers.push(waiter.response);
        }

        // The entry is retried for as long as any of its callers waits.
        let deadline = Deadline::new(expires_at.saturating_duration_since(Instant::now()));
        let result = tokio::select! {
            biased;
            result = self.propose(Body::Batch(list.finish()), deadline) => result,
            () = all_closed(&mut callers) => return,
        };

        // Sending fails only if a caller has stopped waiting.
        match result {
            #[allow(unused_mut, reason = "an injected bug modifies it")]
            Some(Ok(Applied { reply: mut replies, index })) => {
                bug!(SharedRepliesReversed => replies.reverse());
                for (caller, reply) in callers.into_iter().zip(replies) {
                    _ = caller.send(Some(Ok(Applied { reply, index })));
                }
            }
            failure => {
                let error = failure.and_then(Result::err);
                for caller in callers {
                    _ = caller.send(error.clone().map(Err));
                }
            }
        }
    }

    /// Proposes a batch. Callers that are alone can each tell whether a timeout had no effect, and
    /// one's error, such as a full store, spares the others.
    async fn propose(&self, batch: Body, deadline: Deadline) -> Response<Vec<S::Reply>> {
        let client = &self.client;
        if !client.has_session() || self.handle().status.borrow().leader.is_none() {
            return None;
        }

        match client.submit(Write::new(batch, Dedup::None, deadline)).await {
            Err(error) if error.outcome() == Outcome::NoEffect => None,
            result => Some(result.map(AnyApplied::downcast)),
        }
    }
}

impl<S: StateMachine> Drop for Submitter<S> {
    /// Releases the waiters if the member's runtime has ended, since they may run on another one.
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }

        let mut queue = self.shared.queue();
        queue.has_task = false;
        for waiter in std::mem::take(&mut queue.waiters).into_values() {
            _ = waiter.response.send(None);
        }
    }
}

async fn all_closed<T>(senders: &mut [oneshot::Sender<T>]) {
    for sender in senders {
        sender.closed().await;
    }
}

/// Runs the futures concurrently. Unlike spawned tasks, they start in the given order.
async fn join_in_order(futures: impl Iterator<Item = impl Future<Output = ()>>) {
    let mut futures: Vec<_> = futures.map(Box::pin).collect();
    poll_fn(|cx| {
        futures.retain_mut(|future| future.as_mut().poll(cx).is_pending());
        if futures.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
