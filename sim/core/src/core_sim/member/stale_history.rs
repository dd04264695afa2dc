//! Forges the history of an abandoned attempt, which remains if an older copy is unpacked over a
//! member's storage. The member has lost nothing, so no alarm may follow.

use super::Member;
use crate::common::random::Random;
use bytes::{BufMut, Bytes};
use holm_raft_core::probe::View;
use holm_raft_core::{EntryId, Index, Raft, Term};
use std::collections::BTreeMap;

const STREAM: u64 = 14;

impl Member {
    /// Makes the next start find a history that contradicts the log.
    pub(in crate::core_sim) fn leave_stale_history(&self) {
        let mut metadata = self.metadata.borrow_mut();
        metadata.has_stale_history = true;
        metadata.has_lost_history = true;
    }
}

/// Returns an encoded history that has other leaders than the log of `raft`, and contradicts that
/// log in one place. Returns `None` if no leader's entry is committed.
pub(super) fn forge(raft: &Raft, seed: u64) -> Option<Bytes> {
    let mut random = Random::new(seed, STREAM);
    let status = raft.status_summary();
    let committed = View(raft).entry(status.committed).filter(|id| id.term > Term(1))?;

    // Start from the true entry before each term.
    let mut predecessors = BTreeMap::new();
    for index in (status.start.index.0.max(1)..status.last.index.0).map(Index) {
        let prev = View(raft).entry(index)?;
        let next = View(raft).entry(index.next())?;
        if prev.term < next.term {
            predecessors.insert(next.term, prev);
        }
    }

    if random.one_in(2) {
        // A later leader lacks a committed entry.
        let prev = EntryId::new(committed.term, committed.index.prev());
        predecessors.insert(status.last.term.next(), prev);
    } else if let Some(prev) = predecessors.values_mut().next_back() {
        // The last term begins one entry earlier or later.
        prev.index = random.pick(&[prev.index.prev(), prev.index.next()]);
    } else {
        // The term of the last compacted entry begins after that entry.
        let prev = EntryId::new(Term(status.start.term.0 - 1), status.last.index);
        predecessors.insert(status.start.term, prev);
    }

    let mut bytes = Vec::new();
    bytes.put_u64_le(predecessors.len() as u64);
    for (term, prev) in predecessors {
        let id = random.next();
        for number in [term.0, id, prev.term.0, prev.index.0] {
            bytes.put_u64_le(number);
        }
    }
    Some(bytes.into())
}
