//! The Raft protocol as a deterministic state machine without I/O.
//!
//! A [`Raft`] is one member of a cluster. It implements leader election with pre-vote and
//! check-quorum, pipelined log replication, joint consensus, learners, a witness, leadership
//! transfer, chunked snapshot transfer, and linearizable reads by ReadIndex or leader lease.
//! Applications normally use the `holm` crate, which adds a log, a transport and a runtime.
//!
//! The core uses no files, sockets, clocks or threads. A *driver* supplies these: the driver passes
//! in [`Input`]s, collects the resulting work as an [`Output`], executes the work, and repeats.
//!
//! ```
//! use bytes::Bytes;
//! use holm_raft_core::*;
//!
//! let me = MemberId::new(NodeId(1), Incarnation(7));
//! let mut raft = Raft::start(Config::new(me, Boot(1), 42), Stored::default()).unwrap();
//! raft.step(Input::Form(Configuration::new([Member { id: me, info: Bytes::new() }])));
//!
//! let mut output = Output::default();
//! let mut metadata_file = Bytes::new();
//! let mut applied = None;
//! for tick in 0..100 {
//!     raft.step(Input::Tick { now: 10 * tick });
//!     if tick == 90 {
//!         raft.step(Input::Propose { number: RequestNumber(1), data: Bytes::from("hi") });
//!     }
//!
//!     while raft.poll(&mut output) {
//!         if let Some(persist) = &output.persist {
//!             // A real driver writes and syncs here, and sends `persist.then` only afterwards.
//!             raft.step(Input::Persisted(persist.number));
//!         }
//!         if let Some(metadata) = &output.metadata {
//!             // A real driver replaces a file atomically, and reads it at the next start.
//!             metadata_file = metadata.encode();
//!             raft.step(Input::MetadataSaved);
//!         }
//!         applied = output.committed.take().or(applied);
//!     }
//! }
//! assert_eq!(applied, Some(Index(3)..=Index(3))); // 1: the configuration, 2: the leader's no-op
//! assert!(Metadata::decode(&metadata_file).is_some());
//! ```
//!
//! With several members, the driver also reports each [connection](Input::Connected), and sends
//! [`Output::control`] and [`Output::send`].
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

// vocabulary  ids, entries, messages, settings and configurations
// protocol    the Raft of the paper and the thesis; start reading here
// extensions  Holm's additions, each behind a few calls
// interface   `start`, `step` and `poll`
// support     test support, and the hooks of the simulators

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

mod extensions;
mod interface;
mod protocol;
mod support;
mod vocabulary;

// `bug!` expects this path in every crate that uses it.
use support::mutation;
#[cfg(any(test, feature = "fuzzing"))]
use support::testing;

pub use extensions::{Announcement, PeerLink, Report, Rollback, WitnessStatus};
pub use interface::input::Input;
pub use interface::output::Output;
pub use interface::stored::{Metadata, Stored};
#[doc(hidden)]
pub use protocol::backoff::Backoff;
pub use protocol::quorum;
pub use protocol::raft::Raft;
#[doc(hidden)]
pub use protocol::random::split_mix;
#[cfg(any(test, feature = "fuzzing"))]
pub use support::fuzzing::{Forged, Outcome, fuzz_events, fuzz_forged};
#[cfg(feature = "mutations")]
pub use support::mutation::{Mutation, on as mutation_is_on, with as with_mutation};
#[doc(hidden)]
pub use support::{limit, probe};
pub use vocabulary::{
    Ballot, Body, Boot, Cause, ChangeError, Chunk, Config, ConfigError, Configuration,
    ConfigurationError, Dropped, Entry, EntryId, EntryKind, FollowerStatus, HardState, Incarnation,
    Index, Leave, LogStart, LogTime, Member, MemberId, MemberRole, Message, NodeId, Outbound,
    Partial, Persist, ProposalOutcome, RequestNumber, Restored, SnapshotId, SnapshotMeta, Status,
    StatusSummary, Step, Switch, Term, WriteNumber,
};

/// The README's example, compiled and run.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
pub struct Readme;
