//! The Raft protocol as a deterministic state machine without I/O.
//!
//! A [`Raft`] is one member of a cluster. It implements leader election with pre-vote and
//! check-quorum, pipelined log replication, joint consensus, learners, a witness, leadership
//! transfer, chunked snapshot transfer, and linearizable reads by ReadIndex or leader lease.
//! Applications normally use the `holm` crate, which adds a log, a transport and a runtime.
//!
//! The core uses no files, sockets, clocks or threads. A *driver* supplies these: the driver passes
//! in [`Input`]s, collects the resulting work as a [`Output`], executes the work, and repeats.
//!
//! ```
//! use bytes::Bytes;
//! use holm_raft_core::*;
//!
//! let me = MemberId::new(NodeId(1), Incarnation(7));
//! let mut raft = Raft::new(Config::new(me, Boot(1), 42), Restored::default()).unwrap();
//! raft.handle(Input::Form(Configuration::new([Member { id: me, info: Bytes::new() }])));
//!
//! let mut applied = None;
//! for now in 0..100 {
//!     raft.handle(Input::Tick { now: 10 * now });
//!     if now == 90 {
//!         raft.handle(Input::Propose { number: RequestNumber(1), data: Bytes::from_static(b"hi") });
//!     }
//!     loop {
//!         let ready = raft.ready();
//!         if ready.is_empty() {
//!             break;
//!         }
//!         applied = ready.committed.or(applied);
//!         if let Some(persist) = ready.persist {
//!             // A real driver writes and syncs here, and sends `persist.then` only afterwards.
//!             raft.handle(Input::Persisted(persist.number));
//!         }
//!     }
//! }
//! assert_eq!(applied, Some(Index(3)..=Index(3))); // 1: the configuration, 2: the leader's no-op
//! ```
//!
//! The types enforce two rules on which safety depends. A message that depends on durable state,
//! such as a vote, is returned in [`Persist::then`] and is sent only after the write. A write is
//! acknowledged by its number and never by a log index, because the entry at an index may have been
//! overwritten in the meantime.
//!
//! References of the form "paper §5.2" are to the extended version of the Raft paper (Ongaro and
//! Ousterhout, 2014), and "thesis §4.2" to Ongaro's dissertation.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
// The `testing` module, which the integration tests also include, refers to this crate by name.
#[cfg(any(test, feature = "fuzzing"))]
extern crate self as holm_raft_core;
#[cfg(any(test, madsim, feature = "fuzzing", feature = "mutations"))]
extern crate std;

// Thirteen files hold the protocol. They follow the Raft paper (§: Ongaro and Ousterhout, extended
// version) and Ongaro's thesis:
//
// raft              §5.1, figure 2   state, terms, roles, message dispatch
// election          §5.2, §5.4.1     votes, pre-votes, timeouts, transfer (thesis §3.10)
// replication       §5.3, §5.4.2     AppendEntries, commitment
// progress          §5.3             nextIndex and matchIndex
// log               §5.3             terms; durable, commit and applied indexes
// configuration     §6               voters and learners
// membership        §6, thesis §4    membership changes
// quorum            §6               majorities, also of joint configurations
// snapshot          §7               log compaction
// install_snapshot  §7, figure 13    InstallSnapshot
// requests          §8, thesis §6.4  proposals, ReadIndex and lease reads
// promise           thesis §6.4.1    leases among members with different settings
// writes            thesis §10.2     asynchronous writes
//
// Five more handle disks that break the paper's assumptions: repair (lost entries), rollback (a
// reverted disk), divergence and history (a leader with another history), and exchange (the reports
// that reveal both).
//
// Four more use the driver's measurements of the links: peers (the inputs), timeouts (the effective
// election timeout), pacing (the traffic to each follower) and priority (the preferred leader).
//
// witness adds a voter that holds no data, and throttle paces the commits that depend on it.
//
// config, interface, message and types declare what a driver sees; ready collects the effects.

/// Defines a method that returns the name of an enum variant, and a constant that lists all names.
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

mod compat;
mod extensions;
mod interface;
mod protocol;
mod support;
mod vocabulary;

// `bug!` expects this path in every crate that uses it.
use support::mutation;
#[cfg(any(test, feature = "fuzzing"))]
use support::testing;

pub use compat::root::*;
pub use extensions::exchange::Report;
pub use extensions::peers::{Announcement, PeerLink};
pub use extensions::rollback::Rollback;
pub use extensions::witness::WitnessStatus;
pub use interface::input::Input;
pub use interface::output::{
    Dropped, FollowerStatus, LogStart, Outbound, Output, Persist, ProposalOutcome, Status,
    StatusSummary,
};
pub use interface::stored::{Metadata, Stored};
pub use protocol::membership::{ChangeError, Step};
pub use protocol::quorum;
pub use protocol::raft::Raft;
#[doc(hidden)]
pub use protocol::random::split_mix;
pub use protocol::snapshot::{Chunk, Partial, SnapshotId, SnapshotMeta};
#[cfg(any(test, feature = "fuzzing"))]
pub use support::fuzzing::{Forged, Outcome, fuzz_events, fuzz_forged};
#[cfg(feature = "mutations")]
pub use support::mutation::{Mutation, on as mutation_is_on, with as with_mutation};
#[doc(hidden)]
pub use support::{limit, probe};
pub use vocabulary::config::{Config, ConfigError, Restored, Switch};
pub use vocabulary::configuration::{Configuration, ConfigurationError, Leave, Member, MemberRole};
pub use vocabulary::message::{Ballot, Body, Cause, Message};
pub use vocabulary::types::{
    Boot, Entry, EntryId, EntryKind, HardState, Incarnation, Index, LogTime, MemberId, NodeId,
    RequestNumber, Term, WriteNumber,
};

/// The README's example, compiled and run.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct Readme;
