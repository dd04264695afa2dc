//! A segmented write-ahead log with crash recovery, corruption detection and snapshot storage, for
//! Raft or on its own.
//!
//! **Reads are memory-mapped, and writes are not.** On Linux, entries and snapshots are slices of a
//! map, so reading them copies nothing. Entries that were read count in the process's RSS, as page
//! cache that the kernel can reclaim. Appends use `pwritev` and recovery uses `pread`, which report
//! a full or failing disk as an error rather than SIGBUS. Without a map, reads return copies.
//!
//! # Example
//!
//! ```
//! use holm_wal::{Batch, Entry, EntryId, EntryKind, LogTime, Options, ReadOnlyWal, Term, Wal};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let path = std::env::temp_dir().join(format!("holm-wal-example-{}", std::process::id()));
//!     let mut wal = Wal::open_or_create(&path, Options::default())?;
//!
//!     // Indexes are consecutive. Without Raft, the term and the time can be constants.
//!     let index = wal.last().index.next();
//!     let id = EntryId::new(Term(1), index);
//!     let entry = Entry { id, time: LogTime(0), kind: EntryKind::Command, data: "hello".into() };
//!     wal.append(&Batch { entries: &[entry], ..Batch::default() })?;
//!     wal.sync()?; // The entry is now durable.
//!     assert_eq!(wal.entry(index)?.data, "hello");
//!
//!     // Any process can read the log while it is in use.
//!     assert_eq!(ReadOnlyWal::open(&path)?.entry(index)?.data, "hello");
//!
//!     wal.compact_to(index)?; // Discards the entries up to and including `index`.
//!     wal.close()?;
//!
//!     std::fs::remove_dir_all(&path)?;
//!     Ok(())
//! }
//! ```
//!
//! [`Wal::append`] writes a batch without blocking, and [`Wal::sync`] makes all appended batches
//! durable. A program that must not block on the disk calls [`Wal::begin_sync`] instead, runs the
//! returned job on one of the [`Disk`]'s threads, and passes the result to [`Wal::finish_sync`].
//! [`SharedWal`] lets many threads append durably, and share their syncs.
//!
//! [`Snapshots`] stores snapshot files on the same disk. The types of entries and snapshots are
//! re-exported, so this crate is the only dependency that you need.
//!
//! # Guarantees
//!
//! - A synced entry survives any crash, provided that the disk honours fsync.
//! - Recovery verifies the checksum of every record. The log records how far it was synced, and any
//!   loss or corruption up to that sync point is an error. After [`Wal::close`], that covers the
//!   whole log. A torn tail beyond the sync point is truncated. [`Repair`] and [`Salvage`] restore
//!   a corrupt log.
//! - A failed fsync is never retried: it poisons the log until the next recovery.
//!
//! The log itself spawns no threads, never sleeps, and reads neither a clock nor an entropy source.
//! All I/O goes through the [`Disk`] trait, which is implemented by [`RealDisk`], by
//! [`MemoryDisk`], and by a deterministic simulated disk (feature `sim`).
//!
//! # Benchmark and fuzz
//!
//! In Holm's repository, `cargo run --release -p holm-log-benches -- --dir DIR` measures the log on
//! the disk that holds `DIR`. `cargo xtask fuzz wal_recovery` fuzzes recovery, and `fuzz/README.md`
//! lists the other targets.
//!
//! # Use with Raft
//!
//! The repository has an adapter for openraft in `benches/peers/log/tests/outside/store.rs`.
//! openraft counts entries from 0, but here index 0 means "no entry", so the adapter adds 1.
//!
//! The driver of a [`Raft`](holm_raft_core::Raft) core persists the core's writes, and restores the
//! core from the log after a restart:
//!
//! ```
//! use holm_raft_core::*;
//! use holm_wal::*;
//! use std::sync::Arc;
//!
//! let me = MemberId::new(NodeId(1), Incarnation(7));
//! let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
//! let identity = Identity { member: me, ..Identity::default() };
//! let mut wal = Wal::create(disk.clone(), Options::default(), identity)?;
//! let mut raft = Raft::start(Config::new(me, Boot(1), 42), Stored::default())?;
//! raft.step(Input::Form(Configuration::new([Member { id: me, info: "".into() }])));
//!
//! let mut output = Output::default();
//! raft.poll(&mut output);
//! let metadata = output.metadata.unwrap_or_default(); // belongs into a file beside the log
//! let write = output.persist.expect("the configuration is to be written");
//! wal.append(&Batch::from(&write))?;
//! raft.step(Input::Persisted(wal.sync()?)); // then send `write.then`
//! drop((wal, raft));
//!
//! let (wal, recovered) = Wal::open(disk, Options::default())?;
//! let stored = Stored::new(recovered.restored(&wal)?, metadata);
//! let raft = Raft::start(Config::new(me, Boot(2), 43), stored)?;
//! assert!(raft.configuration().is_voter(me));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![deny(unsafe_code)]
#![deny(unsafe_op_in_unsafe_fn)]
#![cfg_attr(docsrs, feature(doc_cfg))]
// WebAssembly has no file system, so it gets only the disks in memory.
#![cfg_attr(target_family = "wasm", allow(dead_code, unused_imports))]

mod disk;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
#[cfg_attr(not(feature = "floors"), allow(unreachable_pub))]
mod group_commit;
mod log;
#[cfg_attr(not(feature = "mutations"), allow(unreachable_pub))]
mod mutation;
#[cfg(not(target_family = "wasm"))]
mod reader;
mod recovery;
mod shared;
mod snapshot;

pub use bytes::Bytes;
#[doc(hidden)]
pub use disk::intercept::intercept_jobs;
#[cfg(not(target_family = "wasm"))]
pub use disk::map::exit_on_unreadable_page;
#[doc(hidden)]
#[cfg(not(target_family = "wasm"))]
pub use disk::read_only::ReadOnlyDisk;
#[cfg(not(target_family = "wasm"))]
pub use disk::real::RealDisk;
#[cfg(any(test, feature = "sim"))]
pub use disk::sim::{Faults, Lie, Runner, SimDisk};
#[cfg(not(target_family = "wasm"))]
pub use disk::space::sync_directory;
pub use disk::{Disk, Durability, File, Job, JobCallback, Slice, memory::MemoryDisk};
pub use error::Error;
#[cfg(any(test, feature = "fuzzing"))]
pub use fuzzing::{
    crash::{CrashOutcome, RunEnd, fuzz_operations, run_crash_history},
    files::fuzz_files,
    fuzz_recovery, random_bytes,
    real::fuzz_real_files,
};
#[cfg(feature = "floors")]
#[doc(hidden)]
pub use group_commit::GroupCommit;
pub use holm_raft_core::{
    Chunk, Configuration, ConfigurationError, Entry, EntryId, EntryKind, HardState, Incarnation,
    Index, LogStart, LogTime, Member, MemberId, MemberRole, NodeId, Partial, SnapshotId,
    SnapshotMeta, Term, WriteNumber,
};
pub use log::append::Batch;
pub use log::commit_hint::CommitHint;
pub use log::format::Identity;
pub use log::sync::SyncJob;
pub use log::{Options, Wal};
#[cfg(feature = "mutations")]
pub use mutation::{Mutation, on as mutation_is_on, with as with_mutation};
#[cfg(not(target_family = "wasm"))]
pub use reader::ReadOnlyWal;
#[cfg(not(target_family = "wasm"))]
pub use recovery::inspect::{Depth, Verdict, inspect};
pub use recovery::repair::{Proof, Repair};
pub use recovery::salvage::Salvage;
pub use recovery::{Recovered, TornTail};
pub use shared::SharedWal;
pub use snapshot::{Snapshot, Snapshots};

/// Compiles and runs the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct Readme;
