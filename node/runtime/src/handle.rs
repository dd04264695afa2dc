//! [`Node`], the handle through which an application uses a running member, and the code behind
//! its methods. The methods themselves are in `node.rs`.
//!
//! A handle owns no Raft state. Each method sends a `DriverRequest` to the driver (the task that
//! runs Raft for the member) and waits for the response. Concurrent proposals or reads share one
//! such request. Where a retry is safe, the method retries until its deadline.
//!
//! Generic code is compiled again for each state machine. `Node<S>` therefore only converts
//! commands, replies and closures, and leaves all other work to a [`Handle`].

pub(crate) mod admin;
mod builder;
mod events;
mod internals;
pub mod join;
pub(crate) mod member;
pub mod read;
pub mod remote;
pub mod writes;

pub use crate::health::versions::{MemberVersion, Versions};
pub use crate::state::system::revoked_tokens::{REVOKED_TOKENS_MAX, Reply as RevocationReply};
pub use admin::backup::BackupStream;
pub use admin::maintenance::SnapshotReport;
pub use admin::revocation::NamedTokens;
pub use admin::verify::{MemberVerdict, StateComparison, Verification};
pub use builder::NodeBuilder;
pub(crate) use events::Delivery;
pub use events::Subscription;
pub use internals::NodeInternals;
pub use join::access::fetch_access_rules;
pub use member::Handle;
pub(crate) use member::WeakHandle;
pub use member::calls::RpcError;
pub use member::client::{client_token, with_client};
pub(crate) use member::deadline::{Deadline, Effect};
pub use member::machine_type::Untyped;
pub use writes::leadership::Leadership;
pub(crate) use writes::submit::Write;

use crate::StateMachine;
use crate::cluster::error::Error;
use bytes::Bytes;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

/// A handle to a running member of a cluster, which replicates the state machine `S`.
///
/// Start a member with [`Node::builder`] or its shorthand [`Node::open`]. The member runs as
/// background tasks on the current tokio runtime. Handles are cheap to clone, and all clones refer
/// to the same member. The member stops when [`shutdown`](Self::shutdown) is called, when the last
/// handle is dropped, or after a fatal error, which [`stopped`](Self::stopped) reports.
///
/// Every operation works on every member: a follower forwards proposals and membership changes to
/// the leader, and waits through an election if necessary. Operations that depend on other members
/// fail after [`Config::request_timeout`](crate::Config::request_timeout).
///
/// The methods are in sections: starting and stopping, writing, reading, events, members,
/// monitoring, maintenance, sessions and claims, calls between members, and the built-in store.
///
/// To monitor a member, use [`status`](Self::status) to wait for a change, [`report`](Self::report)
/// for every fact, [`metrics`](Self::metrics) for counters, and [`diagnose`](Self::diagnose) for
/// the verdict.
///
/// # Example
///
/// ```
/// # extern crate holm_runtime as holm;
/// use holm::store::{Command, Store};
/// use holm::{Config, Node, ProposeOptions};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mut nodes = Vec::new();
/// for config in Config::local_cluster(3).await? {
///     nodes.push(Node::open(config, Store::default()).await?);
/// }
///
/// // With an idempotency key, a retry on any member takes effect only once.
/// let add = || Command::Add { name: "orders".into(), by: 1 };
/// let options = ProposeOptions::with_key("order-17");
/// let first = nodes[0].propose_with(add(), options.clone()).await?;
/// let retry = nodes[1].propose_with(add(), options).await?;
/// assert_eq!(retry.index, first.index);
///
/// // The commands of a batch share one log entry, and each has its own reply.
/// let batch = nodes[0].propose_batch([add(), add()]).await?;
/// assert_eq!(batch.reply.len(), 2);
///
/// // A linearizable read on a third member sees all writes.
/// assert_eq!(nodes[2].read(|store| store.counter("orders")).await?, 3);
///
/// for node in nodes {
///     node.shutdown().await;
/// }
/// # Ok(())
/// # }
/// ```
pub struct Node<S: StateMachine> {
    pub(crate) handle: Handle,
    state_machine: PhantomData<fn() -> S>,
}

impl<S: StateMachine> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.handle.id()).finish_non_exhaustive()
    }
}

/// Options for [`Node::propose_with`].
#[derive(Clone, Debug, Default)]
pub struct ProposeOptions {
    /// An idempotency key of 1 to 128 bytes, which makes retries safe. If the same command is
    /// proposed again with the same key within
    /// [`idempotency_retention`](crate::Config::idempotency_retention), the command is applied only
    /// once and the retry receives the original reply.
    ///
    /// The order of hash maps and hash sets does not matter. If the attempts differ otherwise, for
    /// example in a timestamp, use [`Node::with_fingerprint`].
    pub key: Option<Bytes>,
    /// The timeout of this proposal. `None` selects
    /// [`request_timeout`](crate::Config::request_timeout).
    pub timeout: Option<Duration>,
}

impl ProposeOptions {
    /// Returns the default options with the idempotency [`key`](Self::key), which may be a string,
    /// bytes, or the value of an HTTP header.
    #[must_use]
    pub fn with_key(key: impl AsRef<[u8]>) -> Self {
        Self { key: Some(Bytes::copy_from_slice(key.as_ref())), timeout: None }
    }

    /// Sets the timeout.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

impl<S: StateMachine> Clone for Node<S> {
    fn clone(&self) -> Self {
        self.handle.clone().into_node()
    }
}

/// The longest pause before a refused request is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Returns [`Error::TooLarge`] if `bytes` exceeds `limit`. `subject` names the value in the error
/// message.
pub(crate) fn check_size(subject: &'static str, bytes: usize, limit: usize) -> Result<(), Error> {
    if bytes > limit { Err(Error::TooLarge { what: subject, bytes, limit }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    mod warnings;

    use crate::Node;
    use crate::cluster::error::Error;
    use crate::cluster::members::{Change, LeaderResponse, MembershipError, Refusal};
    use crate::driver::DriverRequest;
    use crate::handle::Handle;
    use crate::handle::member::Shared;
    use crate::health::status::Status;
    use crate::state::reply::RequestError;
    use crate::testing::Cluster;
    use holm_raft_core::Index;
    use holm_store::store::Store;
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::sync::{mpsc, watch};

    /// Runs `call` against a mock driver that passes each request to `respond`. After `count`
    /// requests, the driver's inbox is full.
    async fn with_mock_driver<T>(
        count: usize,
        mut respond: impl FnMut(DriverRequest),
        call: impl AsyncFnOnce(Node<Store>) -> T,
    ) -> T {
        let node = Cluster::<Store>::start(1).await.take(1);
        let (requests, mut received) = mpsc::channel(1);
        let handle = Handle { requests: requests.clone(), ..node.handle.clone() }.into_node();
        let driver = async {
            for _ in 0..count {
                respond(received.recv().await.unwrap());
            }
            assert!(requests.try_send(DriverRequest::Shutdown).is_ok());
            std::future::pending().await
        };
        tokio::select! {
            biased;
            never = driver => never,
            result = call(handle) => result,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn full_inbox_after_unknown_outcome_is_not_busy() {
        for failure in [RequestError::Refused, RequestError::Unknown] {
            let respond = |request| {
                let DriverRequest::Propose(group) = request else { panic!() };
                crate::driver::Proposal::fail_all(group.close(), failure);
            };
            let result =
                with_mock_driver(1, respond, async |node| node.handle.propose_no_op().await);
            match (failure, result.await.unwrap_err()) {
                (RequestError::Refused, Error::Busy { .. })
                | (RequestError::Unknown, Error::Unknown { .. }) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn change_after_unknown_outcome_reports_no_false_failure() {
        use LeaderResponse::{Changed, OutcomeUnknown, Refused};
        for (retries, expected) in [
            (vec![], "Failed(Unknown"),
            (vec![Refused(Refusal::Moved { now: 9 })], "Failed(Unknown"),
            (vec![Refused(Refusal::Behind { node: 2 })], "Failed(Unknown"),
            (vec![Refused(Refusal::Pending), Changed { index: 9 }], "Ok"),
            (vec![Refused(Refusal::Unknown { node: 2 })], "Refused"),
        ] {
            let count = 1 + retries.len();
            let mut responses = [OutcomeUnknown].into_iter().chain(retries);
            let respond = |request| {
                let DriverRequest::Membership { reply, .. } = request else { panic!() };
                reply.send(responses.next().unwrap()).unwrap();
            };
            let result = with_mock_driver(count, respond, async |node| {
                node.change_members(Change::Promote { node: 2 }, Some(Index(1))).await
            });
            let result = format!("{:?}", result.await);
            assert!(result.contains(expected), "{result} instead of {expected}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_in_progress_at_timeout_is_not_refused() {
        let result = with_mock_driver(2, std::mem::forget, async |node| {
            node.with_request_timeout(Duration::ZERO).transfer(Some(2)).await
        });
        assert_eq!(result.await, Err(Error::Unknown { waited: Duration::ZERO }.into()));
    }

    #[tokio::test(start_paused = true)]
    async fn single_member_election_notifies_waiters() {
        let node = Cluster::<Store>::new(1).open(1).await;
        let mut status = node.status();
        while status.borrow_and_update().leader.is_none() {
            let leader_changed = std::pin::pin!(node.handle.leader_changed.notified());
            // If both branches are ready, prefer the notification.
            tokio::select! {
                biased;
                () = leader_changed => {}
                _ = status.wait_for(|status| status.leader.is_some()) => panic!("there was no notification"),
            }
        }
        node.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_with_lost_response_is_not_repeated() {
        let node = Cluster::<Store>::start(1).await.take(1);
        let timeout = node.handle.transfer_timeout();
        let cases = [
            (None, 2, Ok(2)),
            (Some(3), 3, Ok(3)),
            (None, 1, Err(MembershipError::Failed(Error::Unknown { waited: timeout }))),
            (Some(3), 2, Err(MembershipError::Refused(Refusal::NotTakenOver { to: 3 }))),
        ];
        for (to, next, expected) in cases {
            // A mock driver: member 1 is the leader at first, then the member `next`.
            let (requests, mut received) = mpsc::channel(1);
            let (status_sender, status) =
                watch::channel(Status { leader: Some(1), ..Status::default() });
            let shared = Arc::new(Shared { status, ..Shared::clone(&node.handle) });
            let handle = Handle { requests, shared, ..node.handle.clone() };
            let transfer = async move { handle.transfer(to).await };
            let driver = async {
                let Some(DriverRequest::Membership { reply, .. }) = received.recv().await else {
                    panic!()
                };
                status_sender.send_modify(|status| status.leader = Some(next));
                reply.send(LeaderResponse::OutcomeUnknown).unwrap();
                assert!(received.recv().await.is_none(), "the transfer is requested only once");
            };
            assert_eq!(tokio::join!(transfer, driver).0, expected);
        }
    }
}
