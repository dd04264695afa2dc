//! A memory-mapped, segmented log for Raft that never loses an acknowledged entry.
//!
//! [`Wal::append`] takes a batch and returns, and [`Wal::sync`] makes durable what was appended. A
//! program that must not wait for the disk uses [`Wal::begin_sync`] instead: it gives a job, for
//! whatever thread the [`Disk`] has for it, and [`Wal::finish_sync`] takes the outcome. Nothing
//! here spawns, sleeps, or reads a clock or an entropy source: what does is behind the trait
//! [`Disk`], which has a real implementation, one in memory, and (feature `sim`) a seeded one that
//! loses what was not synced.
//!
//! The driver of a [`Raft`](holm_raft_core::Raft) writes what that asks for, and after a restart
//! goes on from what the log holds:
//!
//! ```
//! use holm_raft_core::*;
//! use holm_wal::{Batch, Disk, Identity, MemoryDisk, Options, Wal};
//! use std::sync::Arc;
//!
//! let me = MemberId::new(NodeId(1), Incarnation(7));
//! let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
//! let identity = Identity { member: me, ..Identity::default() };
//! let mut wal = Wal::create(disk.clone(), Options::default(), identity)?;
//! let mut raft = Raft::new(Config::new(me, Boot(1), 42), Restored::default())?;
//! raft.handle(Event::Form(Configuration::new([Member { id: me, info: "".into() }])));
//!
//! let write = raft.ready().persist.expect("the configuration is to be written");
//! wal.append(&Batch::from(&write))?;
//! raft.handle(Event::Persisted(wal.sync()?)); // then send `write.then`
//! drop((wal, raft));
//!
//! let (wal, recovered) = Wal::open(disk, Options::default())?;
//! let raft = Raft::new(Config::new(me, Boot(2), 43), recovered.restored(&wal)?)?;
//! assert!(raft.configuration().is_voter(me));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![deny(unsafe_code)]
#![deny(unsafe_op_in_unsafe_fn)]

mod append;
mod commit_note;
mod disk;
mod error;
mod footer;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod given_up;
mod inspect;
#[cfg_attr(not(feature = "mutations"), allow(unreachable_pub))]
mod mutation;
mod positions;
mod reading;
mod recovery;
mod repair;
mod replay;
mod salvage;
mod scan;
mod segment;
mod snapshots;
mod spares;
mod sync;
mod table;
mod wal;

pub use append::Batch;
pub use commit_note::CommitNote;
pub use disk::map::exit_on_unreadable_page;
#[cfg(any(test, feature = "sim"))]
pub use disk::sim::{Faults, Lie, Runner, SimDisk};
#[doc(hidden)]
pub use disk::unchanged::UnchangedDisk;
pub use disk::{Disk, Done, File, Job, Lasts, Slice, memory::MemoryDisk, real::RealDisk};
pub use error::Error;
pub use format::Identity;
#[cfg(any(test, feature = "fuzzing"))]
pub use fuzzing::{
    crash::{Ended, Outcome, fuzz_operations, live},
    fuzz_recovery, random_bytes,
};
pub use holm_raft_core::LogStart;
pub use inspect::{Depth, Verdict, inspect};
#[cfg(feature = "mutations")]
pub use mutation::{Mutation, on as mutation_is_on, with as with_mutation};
pub use recovery::{Recovered, Torn};
pub use repair::{Proof, Repair};
pub use salvage::Salvage;
pub use snapshots::{Snapshot, Snapshots};
pub use sync::SyncJob;
pub use wal::{Options, Wal};

/// The README's example compiles.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct Readme;
