//! The invariants of durability.
//!
//! Durability of acknowledgements (paper figure 2, "updated on stable storage before responding";
//! TLA+ `CommittedIsDurableInv`): after a restart, a member still has the entries, the term and the
//! vote that it had acknowledged.

use super::log_model::LogModel;
use super::{Check, ensure};
use holm_raft_core::{EntryId, HardState, MemberId};
use holm_wal::Recovered;
use std::fmt;

const NAME: &str = "durability of acknowledgements";
const WRITTEN: &str = "recovered log was written";

/// Checks that a restarted member has recovered all acknowledged state. `before` is the member's
/// log before the crash, and `recovered` is the log after the restart.
///
/// # Errors
/// Fails if an acknowledged term, vote or entry is missing or different.
pub fn check_recovery(me: MemberId, before: &LogModel, recovered: &LogModel) -> Check {
    let acknowledged = before.acked.hard_state;
    let recovered_state = recovered.hard_state;
    ensure(preserves_hard_state(acknowledged, recovered_state).into(), NAME, || {
        format!(
            "member {me} had acknowledged {acknowledged} but recovered {recovered_state}",
            me = me.node
        )
    })?;

    // The log must reach the last index that had to survive.
    let durable_index = before.guaranteed_index();
    let is_long_enough = recovered.last().index >= durable_index;
    ensure(is_long_enough.into(), NAME, || {
        format!(
            "member {me} had acknowledged entries up to {durable_index} but recovered only up to {}",
            recovered.last(),
            me = me.node
        )
    })?;

    // `chain` is the hash of all entries up to an index, and is unavailable for compacted indexes.
    let is_comparable =
        durable_index >= recovered.start.index && durable_index >= before.start.index;
    let is_same = !is_comparable || recovered.chain(durable_index) == before.chain(durable_index);
    ensure(is_same.into(), NAME, || {
        format!(
            "member {me} recovered different entries than it wrote up to {durable_index}",
            me = me.node
        )
    })?;

    // Recovery must not move the log's start past everything that the member ever held.
    let is_start_ahead = recovered.start.index > before.start.index.max(before.last().index);
    ensure((!is_start_ahead).into(), NAME, || {
        format!(
            "member {me} recovered a log that starts after {}, beyond all that it wrote",
            recovered.start,
            me = me.node
        )
    })
}

/// The kind of crash that stopped a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Only the process was killed. The process's writes are still in the page cache, except for
    /// new segments that no sync has renamed yet.
    Kill,
    /// The machine lost power.
    PowerCut,
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Kill { "a process kill" } else { "a power cut" })
    }
}

/// The state of the end of a log at recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// The log ends with an intact record.
    Whole,
    /// The log ended with a torn write, which recovery truncated.
    Torn,
}

/// Checks that the log recovered after a crash without corruption is a state that the member
/// actually wrote. `before` is the member's log before the crash.
///
/// # Errors
/// Fails if the member recovered data that it never wrote, or lost more than the crash can explain.
pub fn check_recovered_was_written(
    me: MemberId,
    before: &LogModel,
    recovered: &LogModel,
    (crash, tail): (Crash, Tail),
) -> Check {
    let end = recovered.end();
    let hard_state = recovered.hard_state;
    ensure(before.is_possible_after_crash(end, hard_state).into(), WRITTEN, || {
        format!(
            "member {me} had written up to {} with {} (durable: up to {} with {}), but recovered {} \
             with {hard_state} after {crash}",
            before.last(),
            before.hard_state,
            before.acked.last,
            before.acked.hard_state,
            recovered.last(),
            me = me.node
        )
    })?;

    // A term is written before its entries, so no recovered entry may have a later term.
    let is_term_persisted = recovered.last().term <= hard_state.term;
    ensure(is_term_persisted.into(), WRITTEN, || {
        format!(
            "member {me} recovered entry {}, but its term is only {}",
            recovered.last(),
            hard_state.term,
            me = me.node
        )
    })?;

    // A process kill leaves completed writes in the page cache, so only a failed write or a power
    // cut before a sync can tear the tail.
    let is_clean_kill = crash == Crash::Kill && before.has_no_failed_write();
    let expects_intact_tail = is_clean_kill || before.is_durable();
    ensure((!expects_intact_tail || tail == Tail::Whole).into(), WRITTEN, || {
        format!(
            "member {me} reports a torn tail after {crash}, although every write was complete",
            me = me.node
        )
    })
}

/// The result of opening a log, without the entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The state of the end of the log.
    pub tail: Tail,
    hard_state: HardState,
    start: EntryId,
    last: EntryId,
}

impl fmt::Display for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tail, hard_state, start, last } = self;
        let tail = if *tail == Tail::Torn { "a torn" } else { "an intact" };
        write!(f, "the log ({start}, {last}] with {tail} tail, {hard_state}")
    }
}

impl From<&Recovered> for Opened {
    fn from(recovered: &Recovered) -> Self {
        Self {
            tail: if recovered.torn.is_some() { Tail::Torn } else { Tail::Whole },
            hard_state: recovered.hard_state,
            start: recovered.start.id,
            last: recovered.last,
        }
    }
}

/// Checks that opening a log a second time recovers the same state.
///
/// # Errors
/// Fails if the second result differs from the first, or has a torn tail.
pub fn check_reopen(me: MemberId, first: &Opened, second: &Opened) -> Check {
    let is_same = *second == Opened { tail: Tail::Whole, ..*first };
    ensure(is_same.into(), WRITTEN, || {
        format!("member {me} recovered {first}, but then {second} from the same disk", me = me.node)
    })
}

/// Whether a recovered hard state preserves the acknowledged one: the term is higher, or the term
/// is equal and any vote is kept.
fn preserves_hard_state(acknowledged: HardState, recovered: HardState) -> bool {
    let is_same = recovered.term == acknowledged.term
        && (acknowledged.vote.is_none() || recovered.vote == acknowledged.vote);
    recovered.term > acknowledged.term || is_same
}
