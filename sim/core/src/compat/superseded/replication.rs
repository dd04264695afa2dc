//! The superseded checkers of `checkers::replication`.
//!
//! A committed entry is durable on a quorum (paper §5.3, §5.4.2; TLA+ `QuorumLogInv` and
//! `CommittedIsDurableInv`). When a leader advances its commit index, a majority holds the entry
//! durably, in each half of a joint configuration, and the entry is from the leader's own term.

use crate::checkers::log_model::{LogModel, PrefixHash};
use crate::checkers::replication::{Committed, LogMatching, is_quorum};
use crate::checkers::{Check, describe, ensure};
use holm_raft_core::{Configuration, Index, MemberId, Persist, Term};
use std::collections::BTreeSet;

const QUORUM: &str = "committed on a quorum's disks";

/// A leader's advance of its commit index.
pub struct Commit<'a> {
    /// The leader.
    pub me: MemberId,
    /// The leader's term.
    pub term: Term,
    /// The new commit index.
    pub index: Index,
    /// The leader's log.
    pub log: &'a LogModel,
    /// The configuration that defines the quorum.
    pub configuration: &'a Configuration,
}

/// Checks a leader's commit against the logs of all members.
///
/// # Errors
/// Fails if no quorum holds the entry durably, or if the entry is from an earlier term.
pub fn check_commit<'a>(
    commit: &Commit<'_>,
    logs: impl Iterator<Item = (MemberId, &'a LogModel)>,
) -> Check {
    let Commit { me, term, index, log, configuration } = *commit;

    // A compacted entry has no known term, and passes this check.
    let entry_term = log.entry(index).map(|entry| entry.id.term);
    ensure((entry_term.is_none_or(|entry_term| entry_term == term)).into(), QUORUM, || {
        format!(
            "member {me} commits entry {index} by counting replicas in term {term}, but the entry is \
             from term {} (figure 8)",
            entry_term.unwrap_or_default(),
            me = me.node
        )
    })?;

    let chain = log.chain_with_unwritten(index);
    let holders: BTreeSet<MemberId> = logs
        .filter(|(_, log)| holds_durably(log, index, chain))
        .map(|(member, _)| member)
        .collect();
    ensure(is_quorum(configuration, |member| holders.contains(&member)).into(), QUORUM, || {
        let holders = describe::members_where(configuration, |member| holders.contains(&member));
        format!(
            "member {me} commits entry {index}, which is durable only on {holders}",
            me = me.node
        )
    })
}

/// Whether `log` durably holds the entry at `index`, or has compacted that index. `chain` is the
/// expected hash of all entries up to `index`, and `log.acked` is the log's durable state.
fn holds_durably(log: &LogModel, index: Index, chain: Option<PrefixHash>) -> bool {
    let is_compacted = log.acked.start.index >= index;
    // The model forgets an entry when the compaction is written, but the disk keeps the entry until
    // the compaction is durable.
    let is_being_compacted = log.start.index > index;
    let is_held =
        log.guaranteed_index() >= index && (is_being_compacted || log.chain(index) == chain);
    is_compacted || is_held
}

impl LogMatching {
    /// Checks that a leader's write only appends.
    ///
    /// # Errors
    /// Fails if the write truncates the leader's log.
    pub fn check_leader_write(&self, persist: &Persist) -> Check {
        ensure(persist.truncate.is_none().into(), "leader append-only", || {
            format!(
                "the leader truncates its log at index {}",
                persist.truncate.unwrap_or_default()
            )
        })
    }
}

impl Committed {
    /// Checks the truncation in a member's write, if there is one. `log` is the member's log before
    /// the write.
    ///
    /// # Errors
    /// Fails if the write truncates a committed entry.
    pub fn check_truncation(&self, persist: &Persist, log: &LogModel) -> Check {
        let Some(from) = persist.truncate else { return Ok(()) };

        // Equal prefix hashes mean that the first truncated entry is the committed one.
        let is_committed = log.chain(from).is_some() && log.chain(from) == self.chain(from);
        ensure((!is_committed).into(), Self::NAME, || {
            format!("the log is truncated at the committed entry {from}")
        })
    }
}
