//! The invariants of log replication and commitment.
//!
//! Log Matching (paper §5.3, figure 3; TLA+ `LogMatchingInv`; Lemma 4 of the thesis): two logs that
//! contain an entry with the same index and term are identical up to that entry.
//!
//! Committed entries never change (paper §5.4, figure 3; TLA+ `LogInv`): all members agree on the
//! committed entries, and no member drops one. Log time, which drives expiry, never decreases along
//! the committed entries and advances only while there is a leader.
//!
//! Monotonicity (paper §5.1, §5.3; `MonotonicTerm` and `MonotonicCommitIndex` in some TLA+
//! specifications). While a member runs, its term, commit index, applied index and log start never
//! decrease, and its log has no entry from a later term than the member's own term.

use super::log_model::{LogModel, PrefixHash};
use super::{Check, Violation, ensure};
use holm_raft_core::{
    Configuration, Entry, EntryId, Index, LogTime, MemberId, MemberRole, Persist, StatusSummary,
    Term,
};
use std::collections::{BTreeMap, BTreeSet};

const MONOTONIC: &str = "term and commit index are monotonic";

/// Records the hash of the log up to each entry id that any member has written.
#[derive(Clone, Debug, Default)]
pub struct LogMatching {
    /// For each index, the hash for each term that has had an entry at that index.
    chains: Vec<Vec<(Term, PrefixHash)>>,
    /// The entries that were sent to the witness, with their commands.
    originals: BTreeMap<EntryId, Entry>,
}

impl LogMatching {
    const NAME: &str = "log matching";

    /// Records the entries of a write. `log` is the member's log after the write.
    ///
    /// # Errors
    /// Fails if another log contains the same entry id with different contents or different
    /// preceding entries.
    pub fn record_write(&mut self, persist: &Persist, log: &LogModel) -> Check {
        for entry in &persist.entries {
            let index = usize::try_from(entry.id.index.0).expect("entries are in memory");
            if self.chains.len() <= index {
                self.chains.resize_with(index + 1, Vec::new);
            }

            let chain = log.chain(entry.id.index).expect("it was just written");
            let hashes_by_term = &mut self.chains[index];
            match hashes_by_term.iter().rev().find(|(term, _)| *term == entry.id.term) {
                Some((_, first_hash)) => ensure((*first_hash == chain).into(), Self::NAME, || {
                    format!(
                        "two logs contain entry {}, but differ at or before that entry",
                        entry.id
                    )
                })?,
                None => hashes_by_term.push((entry.id.term, chain)),
            }
        }
        Ok(())
    }

    /// Removes the command from an entry for the witness, and records the original entry.
    pub(crate) fn remove_command(&mut self, entry: &mut Entry) {
        self.originals.insert(entry.id, entry.clone());
        *entry = entry.clone().without_command();
    }

    /// Reverses [`remove_command`](Self::remove_command). Any other entry is returned unchanged.
    pub(crate) fn with_command(&self, entry: Entry) -> Entry {
        let original = self.originals.get(&entry.id).cloned();
        original.filter(|original| original.clone().without_command() == entry).unwrap_or(entry)
    }
}

/// The history of committed entries, by index.
#[derive(Clone, Debug, Default)]
pub struct Committed {
    /// For each index from 1: the hash of the log up to that index, and the term of the first
    /// member that committed the entry.
    entries: Vec<(PrefixHash, Term)>,
    /// The log time of the last committed entry.
    time: LogTime,
}

impl Committed {
    pub(crate) const NAME: &str = "committed entries never change";
    const TIME: &str = "log time is bounded by leadership time";

    /// The highest committed index.
    #[must_use]
    pub fn last(&self) -> Index {
        Index(self.entries.len() as u64)
    }

    /// Returns the hash of the committed log up to `index`.
    #[must_use]
    pub fn chain(&self, index: Index) -> Option<PrefixHash> {
        if index.0 == 0 {
            return Some(PrefixHash::default());
        }
        self.get(index).map(|(chain, _)| chain)
    }

    fn get(&self, index: Index) -> Option<(PrefixHash, Term)> {
        self.entries.get(usize::try_from(index.0.checked_sub(1)?).ok()?).copied()
    }

    /// Records that a member in `term` has committed the entries `from..=to` of `log`.
    ///
    /// # Errors
    /// Fails if a different entry is already committed at one of these indexes, if the log lacks
    /// one of the entries, or if log time decreases.
    pub fn record_commit(
        &mut self,
        (from, to): (Index, Index),
        term: Term,
        log: &LogModel,
    ) -> Check {
        for index in (from.0..=to.0).map(Index) {
            // `chain` is the hash of all entries up to `index`. Compacted entries have none and are
            // skipped.
            let Some(chain) = log.chain_with_unwritten(index) else {
                if index < log.unwritten_start.map_or(log.start.index, |(start, _)| start) {
                    continue;
                }
                let last = log.last();
                let says = format!("index {index} is committed in a log that ends with {last}");
                return Err(Violation::found(Self::NAME, says));
            };

            match self.get(index) {
                Some((committed_hash, commit_term)) => {
                    ensure((committed_hash == chain).into(), Self::NAME, || {
                        format!(
                            "entry {index}, committed in term {commit_term}, is different in term {term}"
                        )
                    })?
                }
                None if self.last().next() == index => {
                    self.entries.push((chain, term));
                    self.advance_log_time(log.entry(index))?;
                }
                // Earlier indexes are not recorded yet, so there is nothing to compare or append.
                None => {}
            }
        }
        Ok(())
    }

    /// Checks that the log time of the latest committed entry is at most `millis`, the total time
    /// that can have passed on the leaders' clocks.
    ///
    /// # Errors
    /// Fails if log time has advanced further.
    pub fn check_log_time(&self, millis: u64) -> Check {
        ensure((self.time.0 <= millis).into(), Self::TIME, || {
            format!("log time has reached {} ms after only {millis} ms", self.time)
        })
    }

    /// Records the log time of the next committed entry, and checks that log time does not
    /// decrease.
    fn advance_log_time(&mut self, entry: Option<&Entry>) -> Check {
        let Some(entry) = entry else { return Ok(()) };
        let id = entry.id;
        let previous_time = std::mem::replace(&mut self.time, entry.time);

        ensure((entry.time >= previous_time).into(), Self::TIME, || {
            format!(
                "entry {id} has log time {} ms, but the previous entry has {previous_time} ms",
                entry.time
            )
        })
    }
}

/// Compares a member's status before and after an event.
///
/// # Errors
/// Fails if a term or index has decreased, or if the status is inconsistent.
pub fn check_transition(me: MemberId, before: &StatusSummary, after: &StatusSummary) -> Check {
    // `handed` is the last index handed to the state machine for application.
    let is_monotonic = after.term >= before.term
        && after.committed >= before.committed
        && after.handed >= before.handed
        && after.start.index >= before.start.index;
    ensure(is_monotonic.into(), MONOTONIC, || {
        format!("member {me} regressed from {before} to {after}", me = me.node)
    })?;

    let is_within_log = after.handed <= after.committed && after.committed <= after.last.index;
    ensure(is_within_log.into(), MONOTONIC, || {
        format!("member {me} is ahead of its own log: {after}", me = me.node)
    })?;

    ensure((after.last.term <= after.term).into(), MONOTONIC, || {
        format!("member {me} holds an entry from a later term: {after}", me = me.node)
    })
}

/// Whether the members that satisfy `predicate` form a majority of each half of the configuration.
/// The checker counts independently, because the core's quorum code is under test.
pub fn is_quorum(configuration: &Configuration, predicate: impl Fn(MemberId) -> bool) -> bool {
    /// The voters of one half, and those of them that satisfy `predicate`.
    #[derive(Default)]
    struct Tally {
        voters: u64,
        matching: u64,
    }

    let mut old = Tally::default();
    let mut new = Tally::default();
    for (member, role) in configuration.members() {
        // In a joint configuration, `Outgoing` and `Demoted` members vote only in the old half, and
        // `Incoming` members only in the new half.
        let (in_old, in_new) = match role {
            MemberRole::Voter => (true, true),
            MemberRole::Outgoing | MemberRole::Demoted => (true, false),
            MemberRole::Incoming => (false, true),
            MemberRole::Learner | MemberRole::Joining => continue,
        };

        let matching = u64::from(predicate(member.id));
        if in_old {
            old.voters += 1;
            old.matching += matching;
        }
        if in_new {
            new.voters += 1;
            new.matching += matching;
        }
    }

    [old, new].iter().all(|half| half.matching * 2 > half.voters)
}

/// Returns the voters of the old half and of the new half. The sets are equal unless the
/// configuration is joint.
#[must_use]
pub fn voter_halves(configuration: &Configuration) -> [BTreeSet<MemberId>; 2] {
    let voters_with = |roles: &[MemberRole]| {
        let members = configuration.members().filter(|(_, role)| roles.contains(role));
        members.map(|(member, _)| member.id).collect()
    };
    [
        voters_with(&[MemberRole::Voter, MemberRole::Outgoing, MemberRole::Demoted]),
        voters_with(&[MemberRole::Voter, MemberRole::Incoming]),
    ]
}
