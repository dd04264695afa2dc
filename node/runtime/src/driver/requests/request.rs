//! `DriverRequest`, the messages that a node's handles send to the driver.

use super::group::OpenGroup;
use super::proposals::Proposal;
use super::reads::ReadMode;
use super::rpc::{CallId, IncomingCall, Service};
use crate::cluster::capabilities::Survey;
use crate::cluster::error::Error;
use crate::cluster::members::{LeaderRequest, LeaderResponse, Members};
use crate::driver::machine::snapshots::SnapshotReply;
use crate::health::description::ClusterDescription;
use crate::messages::control::{Call, CallError};
use crate::messages::endorsement::Credential;
use crate::state::applier::StateCopy;
use crate::state::reply::{ReadAttempt, Watcher};
use bytes::Bytes;
use holm_raft_core::{Configuration, Index, MemberId, NodeId};
use holm_transport::{KeyRing, PublicKey};
use tokio::sync::{mpsc, oneshot};

/// A request from a node handle to the driver.
pub(crate) enum DriverRequest {
    Propose(OpenGroup<Proposal>),
    Read(ReadMode, OpenGroup<ReadAttempt>),
    /// Registers a watcher that inspects the local state until it finds a result.
    Watch(Box<dyn Watcher>),
    /// Replaces the cluster secrets that are used in handshakes.
    ChangeSecrets {
        ring: KeyRing,
        reply: oneshot::Sender<Result<(), Error>>,
    },
    /// Returns the members' capabilities as this member knows them.
    Survey(oneshot::Sender<Survey>),
    /// Returns the member list as this member knows it.
    Members {
        reply: oneshot::Sender<Members>,
    },
    /// Publishes the status if it is outdated, and then replies.
    RefreshStatus(oneshot::Sender<()>),
    /// Returns this member's id, and the index and content of the locally committed configuration.
    Committed {
        reply: oneshot::Sender<(MemberId, Index, Configuration)>,
    },
    /// Presents the credential of a node that has authenticated with `key`, and returns this
    /// member's credential if the node is admitted.
    Introduce {
        from: NodeId,
        key: Option<PublicKey>,
        credential: Box<Credential>,
        reply: oneshot::Sender<Option<Credential>>,
    },
    /// Reports the cluster of the node `from`, and returns this member's cluster if it has one.
    Describe {
        from: NodeId,
        cluster: Box<ClusterDescription>,
        reply: oneshot::Sender<Option<ClusterDescription>>,
    },
    /// A membership change or a leadership transfer, which is forwarded to the leader.
    Membership {
        request: LeaderRequest,
        /// The deadline in milliseconds, on the node's clock.
        deadline: u64,
        reply: oneshot::Sender<LeaderResponse>,
    },
    /// Returns a copy of the whole state, or `None` if the cluster is not formed yet.
    Copy {
        reply: oneshot::Sender<Option<StateCopy>>,
    },
    /// Takes a snapshot of the applied state, and removes the files that are no longer needed.
    Snapshot(SnapshotReply),
    /// Shrinks the log as far as the existing snapshots allow.
    ReleaseSpace(SnapshotReply),
    /// Returns the total size of the member's files, in bytes.
    MeasureDisk(oneshot::Sender<u64>),
    /// Sends a remote procedure call to another member.
    Call {
        to: NodeId,
        call: Call,
        /// The deadline in milliseconds, on the node's clock.
        deadline: u64,
        reply: oneshot::Sender<Result<Bytes, CallError>>,
    },
    /// Registers the channel that receives calls from other members.
    ServeCalls(Service, mpsc::Sender<IncomingCall>),
    /// Sends the response to a call from another member.
    RespondToCall(CallId, Bytes),
    Shutdown,
    /// Lets the election timer expire, and returns whether a campaign has begun.
    #[cfg(madsim)]
    Campaign(oneshot::Sender<bool>),
    /// Stops the member at once, as a crash would.
    #[cfg(all(any(test, feature = "testing"), not(madsim)))]
    Kill,
}
