//! The runtime of a Holm member: the driver, the storage, the replicated state and the `Node`
//! handle.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API. All other items of
//! this crate may change in any release.
#![forbid(unsafe_code)]

#[cfg(madsim)]
extern crate madsim_tokio as tokio;

pub mod cluster;
pub mod config;
pub mod driver;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod handle;
pub mod health;
mod legacy;
mod messages;
mod node;
pub mod rendezvous;
pub mod session;
pub mod state;
pub mod storage;
#[cfg(all(any(test, feature = "testing"), not(madsim)))]
pub mod testing;
#[cfg(all(test, not(madsim)))]
mod tests;

// The `bug!` macro expects the mutations at `crate::mutation`.
use holm_state::mutation;

pub use cluster::error::{Error, Outcome};
pub use cluster::problem::StateProblem;
pub use cluster::{members, topology};
pub use config::environment::{Clock, Entropy, Environment};
pub use config::metrics::{Distribution, Metrics};
pub use config::security::{Security, WrongKey};
pub use config::stop::Stop;
pub use config::{Config, Listen, Start, Storage, VerifyLog};
pub use handle::read::{Consistency, ReadOptions, ReadResult, Watch};
pub use handle::writes::batcher::Batcher;
pub use handle::writes::client::Client;
pub use handle::{
    Leadership, MemberVerdict, Node, NodeBuilder, ProposeOptions, SnapshotReport, StateComparison,
    Verification, join,
};
pub use health::fault_tolerance::{FaultTolerance, Loss};
pub use health::history::UndoHistory;
pub use health::status::{DiskState, DiskStatus, LinksStatus, MemberStatus, Role, Status};
pub use health::status_receiver::StatusReceiver;
pub use health::timeouts::{PeerTimeouts, Timeouts};
pub use health::witness::{WitnessState, WitnessStatus};
pub use holm_raft_core::Index;
#[cfg(feature = "mutations")]
pub use holm_state::mutation::{Mutation, on as mutation_is_on, with as with_mutation};
pub use holm_state::outbox::Outbox;
pub use holm_state::{
    Durable, DurableStateMachine, Map, Position, Since, StateHasher, StateMachine, StateResult,
    Table, TableEntry,
};
pub use holm_store::{courier, store};
pub use holm_transport::{
    Accept, BoxFuture, KeyPair, KeyRing, Listener, Network, PrivateKey, PublicKey, RelayedFrame,
    Secret, Stream, Tcp,
};
pub use holm_wal::{Disk, Durability, File, Job, JobCallback, Slice};
pub use state::note::EntryNote;
pub use state::reply::Applied;
pub use storage::backup::rotation::Rotated;
pub use storage::backup::{Backup, BackupError, BackupFile, BackupHeader, BackupVerifier};
pub use storage::import::{import, import_into, stage_import};
pub use storage::open::OpenError;
pub use storage::recover::{NodeIds, RecoverError, Recovery, RecoverySummary};
pub use storage::replay::{Replay, ReplayError, ReplayStep, replay};
pub use storage::restore::{RestoreError, Restored, restore, restore_from};
pub use storage::stage::{Staged, stage, stage_from};

/// Sends the `tracing` events of the current thread to `subscriber` until the returned guard is
/// dropped.
#[cfg(test)]
fn capture_log(subscriber: impl tracing::Subscriber + Send + Sync) -> impl Sized {
    // With only one subscriber, `tracing` caches whether a call site is enabled from the first
    // thread that reaches the call site, which may be the thread of another test. A second
    // subscriber disables that shortcut.
    let second_subscriber = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    (tracing::subscriber::set_default(subscriber), second_subscriber)
}
