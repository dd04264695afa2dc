//! The Raft protocol as a state machine: events in, effects out.
//!
//! A [`Raft`] is one member's view. It knows no file, socket, clock or thread: a driver passes in
//! [`Event`]s, asks for a [`Ready`], does what it says, and starts over:
//!
//! ```
//! use bytes::Bytes;
//! use holm_raft_core::*;
//!
//! let me = MemberId::new(NodeId(1), Incarnation(7));
//! let mut raft = Raft::new(Config::new(me, Boot(1), 42), Restored::default()).unwrap();
//! raft.handle(Event::Form(Configuration::new([Member { id: me, info: Bytes::new() }])));
//!
//! let mut applied = None;
//! for now in 0..100 {
//!     raft.handle(Event::Tick { now: 10 * now });
//!     if now == 90 {
//!         raft.handle(Event::Propose { number: RequestNumber(1), data: Bytes::from_static(b"hi") });
//!     }
//!     loop {
//!         let ready = raft.ready();
//!         if ready.is_empty() {
//!             break;
//!         }
//!         applied = ready.committed.or(applied);
//!         if let Some(persist) = ready.persist {
//!             // A real driver writes and syncs here, and sends `persist.then` only afterwards.
//!             raft.handle(Event::Persisted(persist.number));
//!         }
//!     }
//! }
//! assert_eq!(applied, Some(Index(3)..=Index(3))); // 1: the configuration, 2: the leader's no-op
//! ```
//!
//! The types carry the rules that safety depends on: a message that promises something about the
//! disk is inside [`Persist::then`], and a write is acknowledged by its number, never by an
//! index.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
// Tests outside and inside this crate share a file, which names the crate.
#[cfg(any(test, feature = "fuzzing"))]
extern crate self as holm_raft_core;
#[cfg(any(test, feature = "fuzzing", feature = "mutations"))]
extern crate std;

// Thirteen files hold the protocol. They follow the Raft paper (§: Ongaro and Ousterhout, extended
// version) and Ongaro's thesis:
//
// raft              §5.1, figure 2   state, terms, roles, who handles which message
// election          §5.2, §5.4.1     votes, pre-votes, time-outs, transfer (thesis §3.10)
// replication       §5.3, §5.4.2     AppendEntries, commitment
// progress          §5.3             nextIndex and matchIndex
// log               §5.3             terms, and what is durable, committed and applied
// configuration     §6               who votes
// membership        §6, thesis §4    from one configuration to the next
// quorum            §6               majorities, also of joint configurations
// snapshot          §7               log compaction
// install_snapshot  §7, figure 13    InstallSnapshot
// requests          §8, thesis §6.4  commands, and linearizable reads by rounds and by leases
// promise           thesis §6.4.1    leases among members with different settings
// writes            thesis §10.2     what waits for the disk
//
// Two more handle disks that break the paper's assumptions: repair (lost entries) and divergence (a
// leader with another history).
//
// config, interface, message and types declare what a driver sees; ready collects the effects.

/// Gives each variant its name, and lists the names: nobody has to keep a second list.
macro_rules! names {
    (
        $(#[$all:meta])* $seen:vis $names:ident;
        $(#[$one:meta])* $also:vis $name:ident;
        $($variant:pat => $word:literal,)*
    ) => {
        $(#[$all])*
        $seen const $names: &[&str] = &[$($word),*];

        $(#[$one])*
        #[must_use]
        $also const fn $name(&self) -> &'static str {
            match self { $($variant => $word,)* }
        }
    };
}

mod config;
mod configuration;
mod divergence;
mod election;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod install_snapshot;
mod interface;
mod log;
mod membership;
mod message;
#[cfg_attr(not(feature = "mutations"), allow(unreachable_pub))]
mod mutation;
mod progress;
mod promise;
pub mod quorum;
mod raft;
mod ready;
mod repair;
mod replication;
mod requests;
mod snapshot;
mod types;
mod writes;

pub use config::{Config, ConfigError, Restored, Switch};
pub use configuration::{Configuration, ConfigurationError, Leave, Member, Standing};
#[doc(hidden)]
pub use election::split_mix;
#[cfg(any(test, feature = "fuzzing"))]
pub use fuzzing::{Forged, Outcome, fuzz_events, fuzz_forged};
pub use interface::{
    Dropped, Event, Fate, FollowerStatus, Glance, LogStart, Outbound, Persist, Ready, Status,
};
pub use membership::{ChangeError, Step};
pub use message::{Ballot, Body, Cause, Message};
#[cfg(feature = "mutations")]
pub use mutation::{Mutation, on as mutation_is_on, with as with_mutation};
pub use raft::Raft;
pub use snapshot::{Chunk, Partial, SnapshotId, SnapshotMeta};
pub use types::{
    Boot, Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogTime, MemberId, NodeId,
    RequestNumber, Term, WriteNumber,
};

/// The README's example, compiled and run.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct Readme;
