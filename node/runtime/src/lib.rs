//! The runtime of a member, compiled once for all embedders.
//!
//! This crate is internal: depend on `holm`, which re-exports the public API. Everything else here
//! may change at any time.
#![forbid(unsafe_code)]

#[cfg(madsim)]
extern crate madsim_tokio as tokio;

pub mod cluster;
pub mod config;
pub mod courier;
pub mod driver;
pub mod node;
pub mod rendezvous;
pub mod session;
pub mod state;
pub mod storage;

// Where `bug!` looks for the known bugs of this crate.
use config::mutation;

pub use cluster::error::Error;
pub use cluster::members;
pub use cluster::status::{DiskState, DiskStatus, LinksStatus, MemberStatus, Role, Status};
pub use cluster::topology;
pub use config::edges::{Clock, Edges, Entropy};
pub use config::measures::{Distribution, Measured};
#[cfg(feature = "mutations")]
pub use config::mutation::{Mutation, on as mutation_is_on, with as with_mutation};
pub use config::security::{Security, WrongKey};
pub use config::stop::Stop;
pub use config::{Config, Listen, Start, Storage, VerifyLog};
pub use node::client::Client;
pub use node::join;
pub use node::reading::{Consistency, ReadOptions, Seen};
pub use node::watching::Watch;
pub use node::{Node, ProposeOptions};
pub use state::answer::Applied;
pub use state::machine::{Position, StateMachine};
pub use state::store;
pub use state::table::{Latest, Table};
pub use storage::backup::{Backup, BackupCheck, BackupHead, NoBackup};
pub use storage::open::OpenError;
pub use storage::recover::{Ids, Prospect, RecoverError, Recovery};
pub use storage::restore::{RestoreError, Restored, restore};

/// Sends the log of this thread to `subscriber`, until the result is dropped.
#[cfg(test)]
fn capture_log(subscriber: impl tracing::Subscriber + Send + Sync) -> impl Sized {
    // With a single subscriber, `tracing` asks only the first thread that reaches a line whether it
    // is wanted, and that may be the thread of another test.
    let second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    (tracing::subscriber::set_default(subscriber), second)
}
