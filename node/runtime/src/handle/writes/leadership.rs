//! [`Leadership`], the handle for work that only the leader should do.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::handle::member::Shared;
use crate::handle::member::deadline::{Deadline, Settings};
use crate::handle::read::ReadOptions;
use crate::handle::{Handle, ProposeOptions};
use crate::health::status::Status;
use crate::state::reply::Applied;
use holm_raft_core::{Term, bug};
use std::fmt;
use std::marker::PhantomData;

/// One term of this member as the leader. Returned by [`Node::lead`](crate::Node::lead).
///
/// A command that is proposed through this handle is appended by this member in this term, or not
/// at all. It is therefore never applied after a command of a later leader.
///
/// A `Leadership` is not a lease. A paused or partitioned member learns late that it was deposed,
/// so two members may briefly both hold one. To protect a resource outside the cluster, pass it the
/// [`term`](Self::term), and let it reject lower terms than it has seen. Like a
/// [`Node`](crate::Node), the handle keeps the member running.
///
/// ```
/// # extern crate holm_runtime as holm;
/// use holm::store::{Command, Store};
/// use holm::{Config, Node};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::local_cluster(1).await?.remove(0);
/// let node = Node::open(config, Store::default()).await?;
/// let leadership = node.lead().await?;
/// let job = leadership.propose(Command::Add { name: "sweeps".into(), by: 1 });
/// tokio::select! {
///     () = leadership.ended() => println!("another member takes over"),
///     applied = job => println!("term {}: {:?}", leadership.term(), applied?.reply),
/// }
/// # Ok(())
/// # }
/// ```
///
/// Run a loop like this one on every member:
///
/// ```
/// # extern crate holm_runtime as holm;
/// use holm::{Error, Node, StateMachine};
///
/// const INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
///
/// async fn count(node: Node<impl StateMachine<Command = i64>>) -> Result<(), Error> {
///     loop {
///         let leadership = node.lead().await?;
///
///         let work = async {
///             loop {
///                 tokio::time::sleep(INTERVAL).await;
///                 if let Err(error) = leadership.propose(1).await {
///                     break error;
///                 }
///             }
///         };
///
///         tokio::select! {
///             () = leadership.ended() => {}
///             error = work => eprintln!("the work starts again: {error}"),
///         }
///     }
/// }
/// ```
pub struct Leadership<S: StateMachine> {
    /// A handle whose proposals are restricted to `term`.
    node: Handle,
    term: u64,
    state_machine: PhantomData<fn() -> S>,
}

impl Shared {
    /// Waits until `condition` returns a value. Only changes of leadership cause a new check.
    pub(crate) async fn wait_for_status<T>(&self, condition: impl Fn(&Status) -> Option<T>) -> T {
        loop {
            // A notification is received from the moment at which this future is created.
            let changed = self.leader_changed.notified();
            if let Some(value) = condition(&self.status.borrow()) {
                return value;
            }
            changed.await;
        }
    }
}

/// Returns the current term if the member is running and is the leader.
fn own_term(status: &Status) -> Option<u64> {
    (status.leader == Some(status.node) && status.stopped.is_none()).then_some(status.term)
}

impl<S: StateMachine> Leadership<S> {
    /// Implements [`Node::lead`](crate::Node::lead).
    pub(crate) async fn wait(node: &Handle) -> Result<Self, Error> {
        node.require_data()?;

        loop {
            // A stop also ends the wait, but without a term.
            let term = node.wait_for_status(|status| {
                if status.stopped.is_some() { Some(None) } else { own_term(status).map(Some) }
            });
            let term = term.await.ok_or_else(|| node.stopped_error())?;

            let settings = Settings { leader_term: Some(Term(term)), ..node.settings };
            let leadership = Self::new(Handle { settings, ..node.clone() }, term);
            bug!(LeadsBeforeCatchingUp => return Ok(leadership));

            // The read index is at least that of this term's first entry (thesis §6.4). The read
            // also proves that a quorum has accepted a leader since this method was called.
            let is_caught_up = node.read_barrier(ReadOptions::default()).await.is_ok();
            if is_caught_up && own_term(&node.status.borrow()) == Some(term) {
                return Ok(leadership);
            }

            // A read can fail immediately, for example if the member is busy.
            node.pause_before_retry(&Deadline::new(std::time::Duration::MAX)).await;
        }
    }

    const fn new(node: Handle, term: u64) -> Self {
        Self { node, term, state_machine: PhantomData }
    }

    /// Returns the Raft term, which is a fencing token: every later leader has a higher term. That
    /// includes the leaders after a [restore](crate::restore) or a recovery, which derive the term
    /// from the wall clock. The term is then about 2⁵¹, so store all 64 bits.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Waits until this member has stepped down, has learnt of a later term, or has stopped.
    pub async fn ended(&self) {
        bug!(LeadershipOutlivesItsTerm => _ = self.node.stopped().await);
        let has_ended = |status: &Status| (own_term(status) != Some(self.term)).then_some(());
        self.node.wait_for_status(has_ended).await;
    }

    /// Like [`Node::propose`](crate::Node::propose), but the command is never forwarded, and never
    /// appended in a later term. A command that was appended before the leadership ended may still
    /// succeed.
    ///
    /// # Errors
    /// [`Error::NotLeader`], or as for [`Node::propose`](crate::Node::propose).
    pub async fn propose(&self, command: S::Command) -> Result<Applied<S::Reply>, Error> {
        self.propose_with(command, ProposeOptions::default()).await
    }

    /// Like [`propose`](Self::propose), with an idempotency key or a custom timeout.
    ///
    /// # Errors
    /// As for [`propose`](Self::propose).
    pub async fn propose_with(
        &self,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<Applied<S::Reply>, Error> {
        let write = self.node.encode::<S>(command, None, options)?;
        Ok(self.node.submit(write).await?.downcast())
    }

    /// Returns a handle to the same leadership, as
    /// [`Node::with_fingerprint`](crate::Node::with_fingerprint) does for a member.
    #[must_use]
    pub fn with_fingerprint(&self, fingerprint: impl AsRef<[u8]>) -> Self {
        Self::new(self.node.with_fingerprint(fingerprint.as_ref()), self.term)
    }

    /// Like [`Node::with_author`](crate::Node::with_author), for the same leadership.
    #[must_use]
    pub fn with_author(&self, author: impl AsRef<str>) -> Self {
        Self::new(self.node.with_author(author.as_ref()), self.term)
    }

    /// Like [`Node::propose_batch`](crate::Node::propose_batch), with the restrictions of
    /// [`propose`](Self::propose).
    ///
    /// # Errors
    /// [`Error::NotLeader`], or as for [`Node::propose_batch`](crate::Node::propose_batch).
    pub async fn propose_batch(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        self.propose_batch_with(commands, ProposeOptions::default()).await
    }

    /// Like [`propose_batch`](Self::propose_batch), with an idempotency key or a custom timeout.
    ///
    /// # Errors
    /// As for [`propose_batch`](Self::propose_batch).
    pub async fn propose_batch_with(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
        options: ProposeOptions,
    ) -> Result<Applied<Vec<S::Reply>>, Error> {
        let write = self.node.encode_batch::<S>(commands, options)?;
        Ok(self.node.submit(write).await?.downcast())
    }
}

impl<S: StateMachine> Clone for Leadership<S> {
    fn clone(&self) -> Self {
        Self::new(self.node.clone(), self.term)
    }
}

impl<S: StateMachine> fmt::Debug for Leadership<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership").field("term", &self.term).finish_non_exhaustive()
    }
}
