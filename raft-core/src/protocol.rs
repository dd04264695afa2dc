//! The Raft of the paper (§) and the thesis. Start reading at [`raft`]. The calls that leave this
//! folder are listed in [`crate::extensions`], with what they amount to in plain Raft.
//!
//! | module | source | contents |
//! |---|---|---|
//! | [`raft`] | §5.1, figure 2 | state, terms, roles, message dispatch |
//! | [`validation`] | §5.1 | malformed and stale messages |
//! | [`election`], [`random`] | §5.2, §5.4.1 | votes, pre-votes, timeouts |
//! | [`transfer`] | thesis §3.10 | leadership transfer |
//! | [`replication`] | §5.3, §5.4.2 | `AppendEntries`, commitment |
//! | [`progress`] | §5.3 | `nextIndex` and `matchIndex` |
//! | [`slow_start`] | | the window after a loss |
//! | [`backoff`] | | the pause between retries during a persistent fault |
//! | [`log`], [`weights`] | §5.3 | the terms, indexes and sizes of entries |
//! | [`membership`] | §6, thesis §4 | membership changes |
//! | [`quorum`] | §6 | majorities, also of joint configurations |
//! | [`snapshot`] | §7 | log compaction |
//! | [`install_snapshot`] | §7, figure 13 | `InstallSnapshot` |
//! | [`requests`] | §8 | proposals, forwarding |
//! | [`reads`] | thesis §6.4 | ReadIndex and lease reads |
//! | [`writes`], [`outbox`] | thesis §10.2 | asynchronous writes, and other effects |
//! | [`idle_time`] | | the log time at which a new leader continues |
//! | [`deadline`] | | the ticks through which an idle driver may sleep |

pub(crate) mod backoff;
pub(crate) mod deadline;
pub(crate) mod election;
mod idle_time;
pub(crate) mod install_snapshot;
pub(crate) mod log;
pub(crate) mod membership;
pub(crate) mod outbox;
pub(crate) mod progress;
pub mod quorum;
pub(crate) mod raft;
pub(crate) mod random;
pub(crate) mod reads;
pub(crate) mod replication;
pub(crate) mod requests;
mod slow_start;
pub(crate) mod snapshot;
pub(crate) mod transfer;
pub(crate) mod validation;
pub(crate) mod weights;
pub(crate) mod writes;
