//! Detects that this member's committed log contradicts the leader's log.
//!
//! Divergence is impossible while disks retain all synced data (§5.4.3). It can occur when a member
//! that was restored from an older copy of its disk helps to elect a leader. The members that hold
//! the overwritten entries then have a different history, and may hold the only copy of
//! acknowledged writes. Such a member keeps its log unchanged, and serves no linearizable read.

use crate::extensions::exchange::{Kind, RECENT_LEADERSHIPS, Report};
use crate::extensions::history::Leadership;
use crate::mutation::bug;
use crate::protocol::raft::{Core, Raft};
use crate::vocabulary::types::{Entry, EntryId, Index, MemberId};

impl Raft {
    /// Whether a leader's history has contradicted this member's. A diverged member refuses reads,
    /// entries and snapshots, and takes no part in elections. Without
    /// [reports](Self::exchange_reports), only differing terms of uncompacted entries are noticed.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.core.has_diverged
    }

    /// Records this member's new leadership, whose first entry follows `prev`, and tells the peers.
    pub(crate) fn record_leadership(&mut self, prev: EntryId) {
        let Core { exchange, config, term, .. } = &mut self.core;
        if exchange.is_on {
            // A process leads a term only once, and its boot id is random.
            let id = config.boot.0 ^ config.me.incarnation.0;
            exchange.has_unsaved_history |=
                exchange.history.extend([(*term, Leadership { id, prev })]);
            self.notify_peers();
        }
    }

    /// If `report` is a leader's, either adopts that leader's history or diverges.
    pub(crate) fn compare_history(&mut self, from: MemberId, report: &Report) {
        let has_other_leader = self.leader().is_some_and(|leader| leader != from);
        let core = &mut self.core;
        if !report.is_leader || core.is_withdrawn() || core.configuration().is_witness(from) {
            return;
        }
        let (term, last, committed) =
            (report.position.progress.0, report.position.entry, core.last_committed());
        // Only a deposed leader may lack committed entries (§5.4.3). Two leaderships of one term
        // defeat the consistency check of uncommitted entries too.
        let is_current = term >= core.term;
        let contradicts = report.history.excludes(last, committed)
            || report.history.differs(term, &core.exchange.history, core.log.last().term);
        // A restart can lose the term in which an entry was committed, so `is_current` alone does
        // not prove that the leader's term is a later one.
        let is_proven = report.committed.term == term
            || (core.vote == Some(from)
                && term == core.term
                && !core.exchange.past_terms.is_empty());
        if core.is_forked(report) || (is_current && contradicts && is_proven) {
            // Of two leaders, the one without a quorum soon steps down, and diverges alone.
            let age_ticks = core.exchange.connections.get(&from).map_or(0, |it| it.age_ticks);
            if has_other_leader && age_ticks < core.grace_ticks() {
                return;
            }
            core.record_divergence();
            self.become_follower(self.core.term, None);
            return self.notify_peers();
        }
        let is_complete = report.kind == Kind::Response
            || report.history.0.len() < RECENT_LEADERSHIPS
            || report.history.0.keys().any(|term| *term <= committed.term);
        let exchange = &mut core.exchange;
        if let Some(connection) = exchange.connections.get_mut(&from)
            && (is_current && is_complete && !contradicts)
        {
            connection.verified_term = connection.verified_term.max(term);
            exchange.has_unsaved_history |= exchange.history.extend(report.history.chain(term));
        }
    }
}

impl Core {
    /// Whether this member takes no part in the protocol, because of a divergence or a rollback.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.has_diverged || self.is_rolled_back(self.config.me)
    }

    /// Marks this member as diverged, and counts the contradicting message as dropped.
    pub(crate) fn record_divergence(&mut self) {
        bug!(DivergenceIgnored => return);
        self.dropped.impossible += 1;
        self.has_diverged = true;
        self.snapshot_receiver = None;
    }

    /// Whether this member may accept the log of `leader`, which leads the current term.
    pub(crate) fn shares_history_with(&self, leader: MemberId) -> bool {
        let connection = self.exchange.connections.get(&leader);
        let is_verified =
            connection.is_some_and(|it| it.is_outdated || it.verified_term == self.term);
        !self.has_diverged && (is_verified || !self.exchange.is_on || leader == self.config.me)
    }

    /// Whether this member and the sender of `report` have committed different entries.
    pub(crate) fn is_forked(&self, report: &Report) -> bool {
        let (history, committed) = (&self.exchange.history, self.last_committed());
        history.excludes(committed, report.committed)
            || report.history.excludes(report.committed, committed)
            || history.differs(committed.term, &report.history, report.committed.term)
    }

    pub(crate) fn last_committed(&self) -> EntryId {
        self.log.id(self.log.committed()).expect("the commit index is within the log")
    }

    /// Whether no correct leader can have sent this append. Either the append assigns a different
    /// term to a committed index, or it follows this log's last entry with an entry that has an
    /// earlier timestamp (log time).
    pub(crate) fn contradicts(&self, prev: EntryId, entries: &[Entry]) -> bool {
        let ids = core::iter::once(prev).chain(entries.iter().map(|entry| entry.id));
        let time_decreases = |(previous, entry): (EntryId, &Entry)| {
            previous == self.log.last() && entry.time < self.log.last_time()
        };
        ids.clone().any(|id| self.contradicts_commit(id)) || ids.zip(entries).any(time_decreases)
    }

    /// Whether this member has committed a different entry at the index of `id`.
    pub(crate) fn contradicts_commit(&self, id: EntryId) -> bool {
        id.index <= self.log.committed()
            && match self.log.term(id.index) {
                Some(term) => term != id.term,
                // The entry is compacted, but terms never decrease within a log.
                None => id.term > self.log.start().term,
            }
    }

    /// Returns the leader's read index, or `None` if this member has diverged and must not serve
    /// the read.
    ///
    /// A read index is never lower than the index of the leader's first entry (§8). A member that
    /// has committed up to the read index without committing an entry of the current term has
    /// therefore diverged, even if no append has revealed the divergence yet.
    pub(crate) fn checked_read_index(&mut self, index: Index) -> Option<Index> {
        if index <= self.log.committed() && !self.has_committed_in_term() {
            self.record_divergence();
        }
        (!self.has_diverged).then_some(index)
    }
}
