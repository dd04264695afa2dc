//! Holm replicates a state machine across a cluster with the Raft consensus algorithm. It includes
//! the write-ahead log, snapshots and an encrypted transport, and works across networks in which
//! not every member can connect to every other.
//!
//! You implement [`StateMachine`], describe each member with a [`Config`], and start the member as
//! a [`Node`]. Any member accepts commands and reads. A proposal returns an [`Applied`] reply or an
//! [`Error`].
//!
//! # Example
//!
//! Three members of a replicated counter, in one process and with their logs in memory:
//!
//! ```
//! use holm::{Config, Node, StateMachine};
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(i64);
//!
//! impl StateMachine for Counter {
//!     type Command = i64;
//!     type Reply = i64;
//!     type Snapshot = Self;
//!     fn apply(&mut self, add: i64) -> i64 {
//!         self.0 = self.0.saturating_add(add);
//!         self.0
//!     }
//!     fn snapshot(&self) -> Self {
//!         self.clone()
//!     }
//!     fn restore(snapshot: Self) -> Self {
//!         snapshot
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut nodes = Vec::new();
//! for config in Config::local_cluster(3).await? {
//!     nodes.push(Node::open(config, Counter::default()).await?);
//! }
//! assert_eq!(nodes[0].propose(2).await?.reply, 2);
//! assert_eq!(nodes[2].read(|counter| counter.0).await?, 2);
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! - **Linearizability.** All members apply the same commands in the same order. [`Node::read`]
//!   sees every command that any member acknowledged before the call. Cheaper and weaker reads are
//!   opt-in; see [`Consistency`].
//! - **Durability.** A command is acknowledged only after a quorum of voters has stored it. With
//!   [disk storage](config::Storage::Disk), that includes `fsync`, so the command survives a
//!   power failure of all members. The log is checksummed, and corrupt entries are repaired from
//!   peers.
//! - **Availability.** A cluster of 2*f* + 1 voters tolerates *f* failed or unreachable voters.
//!   Without a quorum, writes and linearizable reads fail after a timeout.
//! - **Exactly-once commands.** A command that is proposed through a [`Client`], or retried with an
//!   [idempotency key](ProposeOptions::key), takes effect at most once, even across leader changes.
//!
//! Holm assumes that [`apply`](StateMachine::apply) is deterministic, that members are not
//! malicious, and that disks honor `fsync`. Only [lease reads](Node::read_lease) and
//! [claims](rendezvous::Claim) depend on clocks for safety: no clock may run more than 10% fast or
//! slow. Links are encrypted with Holm's own implementation of the Noise protocol, which has not
//! been audited.
//!
//! # A deployment on three machines
//!
//! Create the cluster's secret, keys and topology once:
//!
//! ```no_run
//! use holm::{Config, topology::Topology};
//!
//! let topology = Topology::from_addresses(["10.0.0.1", "10.0.0.2", "10.0.0.3"]);
//! Config::init("cluster", "my-service", topology)?;
//! # Ok::<(), holm::topology::FileError>(())
//! ```
//!
//! Copy `cluster/topology.toml` and one of the directories `cluster/node1` to `cluster/node3` to
//! each machine. Every machine then runs the same code on every start, with its own directory:
//!
//! ```no_run
//! use holm::{NodeBuilder, store::Store};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let shutdown_signal = std::future::pending::<()>();
//! // The log is in `cluster/node1/data`, and the member listens on port 7600.
//! let builder = NodeBuilder::from_dir("cluster/node1")?;
//! // The first start forms the cluster, and later starts resume from disk. `Store` is the built-in
//! // key-value store; pass your own state machine instead.
//! let node = builder.form_if_new(true).open(Store::default()).await?;
//!
//! // Pass clones of `node` to your request handlers, then wait.
//! tokio::select! {
//!     reason = node.stopped() => return Err(reason.into()),
//!     // A leader transfers its leadership before it stops.
//!     () = shutdown_signal => drop(node.shutdown().await),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! The repository's `docs/guide/tutorial.md` continues with a crash and a fourth member.
//!
//! # Programs that are not async
//!
//! Run the member on a multi-threaded tokio runtime, because a current-thread runtime would run it
//! only during `block_on`:
//!
//! ```
//! fn run<S: holm::StateMachine>(state: S, command: S::Command) -> holm::StateResult<()> {
//!     let runtime =
//!         tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
//!     let builder = holm::NodeBuilder::from_dir("cluster/node1")?;
//!     let node = runtime.block_on(builder.form_if_new(true).join_if_formed(true).open(state))?;
//!
//!     runtime.block_on(node.propose(command))?; // or `runtime.handle().block_on`
//!
//!     runtime.block_on(node.shutdown());
//!     Ok(())
//! }
//! ```
//!
//! Under another executor, call tokio's `Handle::enter` on each thread that polls Holm's futures.
//! Without that, `propose` panics after it has sent the command.
//!
//! # Where to find what
//!
//! | task | see |
//! |---|---|
//! | keep the state in SQLite or another database | [`DurableStateMachine`] |
//! | publish events from `apply` | [`Outbox`], [`events`] |
//! | change the commands or the state later | [`StateMachine::STATE_VERSION`], [`Since`] |
//! | configure storage, addresses and keys | [`config`], [`topology`] |
//! | add, remove or replace members | [`join`], [`members`] |
//! | monitor a member, or detect a divergence | [`status`] |
//! | use the `holm` command, the web page and Prometheus | the module `admin` |
//! | propose and query from a program that is not a member | `Remote`, [`Queryable`] |
//! | call the application on another member | [`rpc`] |
//! | back up, restore, or recover from a lost quorum | [`backup`] |
//! | use a ready-made map or key-value store | [`Map`], [`Table`], [`store`] |
//! | assign keys to members, or hold a lease on a key | [`rendezvous`] |
//! | keep web users logged in on every member | [`session`] |
//! | exchange data with a cluster across an air gap | [`courier`] |
//! | test a service through failovers, in virtual time | the module `testing` |
//! | use your own tunnel, disk or clock | [`env`](mod@env) |
//!
//! # Cargo features
//!
//! A program that only embeds Holm should set `default-features = false`.
//!
//! - `server` (default): the HTTP API, the command line and the `holm` binary. Includes all other
//!   features except `testing`.
//! - `admin`: the administrative HTTP API for your own state machine, without the command line.
//!   Includes `Remote` and the routing of `rendezvous::http`. Requires a C compiler.
//! - `axum`: the session layer for axum.
//! - `stream`: [`Watch`] and [`events::Subscription`] implement the trait `Stream` of `futures`.
//!   Included in `admin`.
//! - `testing`: a test cluster in virtual time. Enable it under `[dev-dependencies]`.
//! - `zstd`: faster snapshot compression with zstd's C library, for states above about 100 MB.
//!   Requires a C compiler.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "admin")]
pub mod admin;
#[cfg(all(doctest, feature = "server"))]
mod guides;
pub mod rendezvous;
#[cfg(feature = "server")]
pub mod server;
pub mod session;
#[cfg(all(feature = "testing", not(madsim)))]
pub mod testing;

#[doc(inline)]
pub use holm_raft_core::Index;
#[doc(inline)]
pub use holm_runtime::{
    Applied, Batcher, Client, Config, Consistency, Durable, DurableStateMachine, Error, Leadership,
    Map, Node, NodeBuilder, OpenError, Position, ProposeOptions, ReadOptions, ReadResult, Since,
    StateHasher, StateMachine, StateResult, Stop, Table, TableEntry, Watch,
};
#[doc(inline)]
pub use holm_runtime::{courier, store, topology};
#[cfg(feature = "admin")]
#[doc(inline)]
pub use holm_server::client::Remote;
#[doc(inline)]
pub use holm_state::{Outbox, Queryable};

pub mod backup {
    //! Backups and disaster recovery.
    //!
    //! [`Node::backup`](crate::Node::backup) creates a [`Backup`] of a running cluster,
    //! [`Node::rotate_backups`](crate::Node::rotate_backups) keeps a directory of them, and
    //! [`restore`] initializes the storages of a new cluster from a backup. If a cluster has
    //! permanently lost its quorum, [`Recovery`] lets a surviving member continue. Both operations
    //! can lose acknowledged commands, and start a new [epoch](crate::Node::epoch). [`import`]
    //! starts a new cluster from an existing database. [`stage`] and [`stage_import`] restore or
    //! import machine by machine. [`replay`] shows the history in a data directory, and rewinds to
    //! any state of it.

    #[doc(inline)]
    pub use holm_runtime::{
        Backup, BackupError, BackupFile, BackupHeader, BackupVerifier, EntryNote, NodeIds,
        RecoverError, Recovery, RecoverySummary, Replay, ReplayError, ReplayStep, RestoreError,
        Restored, Rotated, Staged, import, import_into, replay, restore, restore_from, stage,
        stage_from, stage_import,
    };
}

pub mod config {
    //! The types of the fields of [`Config`](crate::Config): storage, listening, startup and link
    //! security. Also the outbound [`Proxy`].
    //!
    //! Encrypted links need two credentials. All members share a [`Secret`], which a [`KeyRing`]
    //! holds so that the secret can be rotated. Each member also has its own [`KeyPair`], whose
    //! [`PublicKey`] the [topology](crate::topology) lists.

    #[doc(inline)]
    pub use holm_runtime::{Listen, Security, Start, Storage, VerifyLog, WrongKey};
    #[doc(inline)]
    pub use holm_transport::{KeyPair, KeyRing, PrivateKey, Proxy, ProxyError, PublicKey, Secret};
}

pub mod env {
    //! The interfaces between a member and its machine: disk, clock, entropy source and network.
    //!
    //! A member uses the real machine by default. To replace any of these, for example in a
    //! deterministic simulation, pass an [`Environment`] to
    //! [`NodeBuilder::environment`](crate::NodeBuilder::environment). For only a tunnel or a disk,
    //! use [`network`](crate::NodeBuilder::network) or [`disk`](crate::NodeBuilder::disk).
    //!
    //! # Your own tunnel
    //!
    //! If your machines already talk through mutual TLS or another tunnel, implement `Network` for
    //! it, and pass that to each start:
    //!
    //! ```
    //! use holm::env::Network;
    //! use holm::join::{JoinOptions, JoinTicket};
    //! use holm::{NodeBuilder, StateMachine, StateResult};
    //! use std::sync::Arc;
    //!
    //! fn founder<S: StateMachine>(tunnel: Arc<dyn Network>) -> StateResult<NodeBuilder<S>> {
    //!     Ok(NodeBuilder::from_dir("cluster/node1")?.network(tunnel))
    //! }
    //!
    //! async fn joiner<S: StateMachine>(
    //!     tunnel: Arc<dyn Network>,
    //!     ticket: &JoinTicket,
    //! ) -> StateResult<NodeBuilder<S>> {
    //!     let options = JoinOptions::new(["hub:7600"]).with_network(tunnel);
    //!     Ok(NodeBuilder::join("cluster/node4", ticket, options).await?)
    //! }
    //! ```
    //!
    //! # Your own disk
    //!
    //! Implement `Disk`, for example to encrypt the log and the snapshots. Pass it to each start,
    //! and to [`JoinOptions::with_disk`](crate::join::JoinOptions::with_disk) for a join.

    #[doc(inline)]
    pub use holm_runtime::{
        Clock, Disk, Durability, Entropy, Environment, File, Job, JobCallback, Slice,
    };
    #[doc(inline)]
    pub use holm_transport::{Accept, BoxFuture, Listener, Network, RelayedFrame, Stream, Tcp};
}

pub mod error {
    //! The classification of an [`Error`](crate::Error).

    // At the root, this name would be ambiguous with `courier::Outcome` in glob imports.
    #[doc(inline)]
    pub use holm_runtime::Outcome;
}

pub mod health {
    //! The members' reports, and the diagnosis that `holm status` shows.
    //!
    //! Start with [`Node::diagnose`](crate::Node::diagnose), or with
    //! [`Node::report`](crate::Node::report) for the facts of one member.

    #[doc(inline)]
    pub use holm_runtime::health::access::AccessSummary;
    #[doc(inline)]
    pub use holm_runtime::health::certificate::CertificateStatus;
    #[doc(inline)]
    pub use holm_runtime::health::delivery::DeliveryReport;
    #[doc(inline)]
    pub use holm_runtime::health::description::ClusterDescription;
    #[doc(inline)]
    pub use holm_runtime::health::diagnosis::{Diagnosis, Problem, ProblemCode, Severity, Verdict};
    #[doc(inline)]
    pub use holm_runtime::health::disk_space::DiskSpace;
    #[doc(inline)]
    pub use holm_runtime::health::error_cause::{ErrorCause, MemberCause};
    #[doc(inline)]
    pub use holm_runtime::health::history::UndoHistory;
    pub use holm_runtime::health::report::{
        ClusterReport, MemberReport, MemberResponse, StateReport,
    };
    #[doc(inline)]
    pub use holm_runtime::health::write_health::WriteHealth;
}

pub mod events {
    //! Events from `apply`.
    //!
    //! A state machine pushes events to an [`Outbox`](crate::Outbox) in its state.
    //! [`Node::subscribe`](crate::Node::subscribe) streams them on any member, and
    //! [`Node::deliver`](crate::Node::deliver) passes them to a handler on the leader, at least
    //! once. The repository's `docs/guide/events.md` has a complete example.

    #[doc(inline)]
    pub use holm_runtime::handle::Subscription;
    #[doc(inline)]
    pub use holm_state::outbox::read::{Batch, Event, Gap, GapCause};
}

/// Compiles the example of the guide to events as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../docs/guide/events.md")]
pub struct EventsGuide;

pub mod join {
    //! Adding a member to a running cluster with a ticket.
    //!
    //! Call [`Node::invite`](crate::Node::invite) on any member to get a [`JoinTicket`]. The new
    //! member needs that ticket, the cluster's secret and the address of one member, and calls
    //! [`NodeBuilder::join`](crate::NodeBuilder::join). It starts as a learner, and is promoted to
    //! voter once it has caught up. A program that manages its own keys calls [`join_as`] instead.

    #[doc(inline)]
    pub use holm_runtime::join::{
        JoinError, JoinOptions, JoinTicket, ParseJoinTicketError, TicketKind, join, join_as,
    };
}

pub mod members {
    //! Cluster membership, and changes to it while the cluster is running.
    //!
    //! [`Members`] lists the current members, a [`Change`] adds, removes or modifies one of them,
    //! and a [`Refusal`] explains why the leader refused a change. Changes to the set of voters use
    //! joint consensus. A new member starts as a learner, so it does not count towards a quorum
    //! until it has caught up.

    #[doc(inline)]
    pub use holm_runtime::members::{
        Change, ChangeOptions, IncarnationNumber, Member, MemberRole, Members, MembershipError,
        NewMember, Promotion, Refusal, Risk, StorageKind,
    };
}

pub mod rpc {
    //! Calls between the applications on two members, over the cluster's own links. See
    //! [`Node::call`](crate::Node::call) and [`Node::serve_calls`](crate::Node::serve_calls).
    //!
    //! ```
    //! async fn echo(node: holm::Node<impl holm::StateMachine>) {
    //!     let mut calls = node.serve_calls().await;
    //!     while let Some(call) = calls.recv().await {
    //!         println!("a call from {:?}", call.id.caller());
    //!         node.respond_to_call(call.id, call.request).await;
    //!     }
    //! }
    //! ```

    #[doc(inline)]
    pub use holm_runtime::driver::{CallError, CallId, Cancellation, IncomingCall};
    #[doc(inline)]
    pub use holm_runtime::handle::RpcError;
}

pub mod status {
    //! Monitoring a member.
    //!
    //! [`Node::status`](crate::Node::status) publishes the member's current [`Status`]: its role,
    //! its log positions, its disk and its links. [`Node::metrics`](crate::Node::metrics) returns
    //! the counters and histograms in [`Metrics`]. [`Node::verify`](crate::Node::verify) compares
    //! the members' states, and returns a [`Verification`].
    //! [`Node::versions`](crate::Node::versions) lists their builds.
    //!
    //! A member logs through `tracing`. `apply` and the closures of reads run in the span `member`,
    //! whose field `node` is the member's id.
    //!
    //! [`Status`] and [`Metrics`] implement `Serialize`, whichever features are enabled.

    #[doc(inline)]
    pub use holm_runtime::handle::{MemberVersion, Versions};
    #[doc(inline)]
    pub use holm_runtime::{
        DiskState, DiskStatus, Distribution, FaultTolerance, LinksStatus, Loss, MemberStatus,
        MemberVerdict, Metrics, PeerTimeouts, Role, SnapshotReport, StateComparison, StateProblem,
        Status, StatusReceiver, Timeouts, Verification, WitnessState, WitnessStatus,
    };
}

/// Compiles and runs the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("readme.md")]
pub struct Readme;
