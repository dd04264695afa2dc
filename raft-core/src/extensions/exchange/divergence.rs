//! Detects that this member's committed log contradicts the leader's log.
//!
//! Divergence is impossible while disks retain all synced data (§5.4.3). It can occur when a member
//! that was restored from an older copy of its disk helps to elect a leader. The members that hold
//! the overwritten entries then have a different history, and may hold the only copy of
//! acknowledged writes. Such a member keeps its log unchanged, and serves no linearizable read.

use super::history::{History, Leadership};
use super::report::{Kind, Report};
use super::{Exchange, RECENT_LEADERSHIPS};
use crate::mutation::bug;
use crate::protocol::raft::{Core, Raft};
use crate::vocabulary::{Entry, EntryId, Index, MemberId};

impl Raft {
    /// Whether a leader's history has contradicted this member's. A diverged member refuses reads,
    /// entries and snapshots, and takes no part in elections.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.core.has_diverged()
    }

    /// Records this member's new leadership, whose first entry follows `prev`, and tells the peers.
    pub(crate) fn record_leadership(&mut self, prev: EntryId) {
        let Core { exchange, config, term, .. } = &mut self.core;

        // A process leads a term only once, and its boot id is random.
        let id = Some(config.boot.0 ^ config.me.incarnation.0);
        exchange.has_unsaved_history |= exchange.history.extend([(*term, Leadership { id, prev })]);

        self.notify_peers();
    }

    /// If `report` is a leader's, either adopts that leader's history or diverges.
    pub(super) fn compare_history(&mut self, from: MemberId, report: &Report) {
        let core = &mut self.core;
        if !report.is_leader || core.is_withdrawn() || core.configuration().is_witness(from) {
            return;
        }

        // Only a deposed leader may lack committed entries (§5.4.3).
        let is_current = report.position.progress.term >= core.term;
        let contradicts = core.contradicts_history(report);
        let is_proven = core.must_hold_committed_entries(from, report);

        if core.is_forked(report) || (is_current && contradicts && is_proven) {
            self.diverge_from(from);
        } else if is_current && !contradicts && core.has_complete_history(report) {
            core.exchange.adopt_history(from, report);
        }
    }

    /// Withdraws this member from the protocol, because `leader` has another history.
    fn diverge_from(&mut self, leader: MemberId) {
        // Of two leaders, the one without a quorum soon steps down, and diverges alone.
        let has_other_leader = self.leader().is_some_and(|own_leader| own_leader != leader);
        let connection = self.core.exchange.connections.get(&leader);
        let age_ticks = connection.map_or(0, |connection| self.core.exchange.age_ticks(connection));
        if has_other_leader && age_ticks < self.core.grace_ticks() {
            return;
        }

        self.core.record_divergence();
        self.become_follower(self.core.term, None);
        self.notify_peers();
    }
}

impl Exchange {
    /// Marks this member as diverged, because it had diverged before its start.
    pub(crate) const fn restore_divergence(&mut self) {
        self.has_diverged = true;
    }

    /// Stores the history in a leader's report, and allows that leader's entries for its term.
    fn adopt_history(&mut self, leader: MemberId, report: &Report) {
        let Some(connection) = self.connections.get_mut(&leader) else { return };
        let term = report.position.progress.term;

        connection.verified_term = connection.verified_term.max(term);
        self.has_unsaved_history |= self.history.extend(report.history.chain(term));
    }
}

impl Core {
    /// Discards the stored records that may describe another log. They are left over if an older
    /// copy was unpacked over the storage, and a version without a history has continued from it.
    pub(crate) fn discard_stale_history(&mut self) {
        bug!(StaleHistoryTrusted => return);
        let stored_count = self.exchange.history.0.len();
        if self.is_history_stale() {
            self.exchange.history = History::default();
        }

        // The log can't confirm a later leadership. A leader sends the true record again.
        let last_term = self.log.last().term;
        self.exchange.history.0.retain(|term, _| *term <= last_term);

        self.exchange.has_unsaved_history |= self.exchange.history.0.len() < stored_count;
    }

    /// Whether the history contradicts this member's own log.
    fn is_history_stale(&self) -> bool {
        let history = &self.exchange.history;

        // All logs with entries of a term have the same entry before them (§5.3).
        let has_other_boundary = self.log.term_changes().any(|(prev, term)| {
            history.0.get(&term).is_some_and(|leadership| leadership.prev != prev)
        });

        // Of the compacted entries, only the last one is left to compare.
        let start = self.log.start();
        let excludes_start = history.excludes(start, start);

        // The last leader that this member has accepted held all its committed entries.
        let committed = self.last_committed();
        let excludes_committed = history.0.last_key_value().is_some_and(|(term, newest)| {
            let first_entry = EntryId::new(*term, newest.prev.index.next());
            *term > committed.term && history.excludes(first_entry, committed)
        });

        has_other_boundary || excludes_start || excludes_committed
    }

    /// Adds the leaderships that the log shows, but whose records a crash has lost. A gap would
    /// hide all earlier records, also from the followers of this member.
    pub(crate) fn infer_leaderships(&mut self) {
        // The initial configuration has no leader.
        let changes = self.log.term_changes().filter(|(prev, _)| *prev != EntryId::ZERO);
        let inferred = changes.map(|(prev, term)| (term, Leadership { id: None, prev }));

        self.exchange.has_unsaved_history |= self.exchange.history.extend(inferred);
    }

    /// Whether the log of the leader that sent `report` cannot continue this member's log.
    fn contradicts_history(&self, report: &Report) -> bool {
        if report.history.excludes(report.position.entry, self.last_committed()) {
            return true;
        }

        // Two leaderships of one term defeat the consistency check of uncommitted entries too.
        let leader_term = report.position.progress.term;
        report.history.differs(leader_term, &self.exchange.history, self.log.last().term)
    }

    /// Whether the `leader` that sent `report` is known to be recent enough to hold this member's
    /// committed entries. Comparing terms does not prove that, because a restart can lose the term
    /// in which an entry was committed.
    fn must_hold_committed_entries(&self, leader: MemberId, report: &Report) -> bool {
        let leader_term = report.position.progress.term;
        let has_committed_in_term = report.committed.term == leader_term;

        let has_vote = self.vote == Some(leader) && leader_term == self.term;
        let is_term_entered_since_start = !self.exchange.past_terms.is_empty();

        has_committed_in_term || (has_vote && is_term_entered_since_start)
    }

    /// Whether a leader's report has every leadership that this member needs for a comparison. A
    /// response always has, but other reports are cut after the recent leaderships.
    fn has_complete_history(&self, report: &Report) -> bool {
        let leaderships = &report.history.0;
        let committed_term = self.last_committed().term;

        report.kind == Kind::Response
            || leaderships.len() < RECENT_LEADERSHIPS
            || leaderships.keys().any(|term| *term <= committed_term)
    }

    pub(crate) const fn has_diverged(&self) -> bool {
        self.exchange.has_diverged
    }

    /// Whether this member takes no part in the protocol, because of a divergence or a rollback.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.has_diverged() || self.is_rolled_back(self.config.me)
    }

    /// Marks this member as diverged, and counts the contradicting message as dropped.
    pub(crate) fn record_divergence(&mut self) {
        bug!(DivergenceIgnored => return);
        self.dropped.impossible += 1;
        self.exchange.has_diverged = true;
        self.snapshot_receiver = None;
    }

    /// Whether this member may accept the log of `leader`, which leads the current term.
    pub(super) fn shares_history_with(&self, leader: MemberId) -> bool {
        if self.has_diverged() {
            return false;
        }
        if leader == self.config.me {
            return true;
        }

        let Some(connection) = self.exchange.connections.get(&leader) else { return false };
        connection.verified_term == self.term
    }

    /// Whether this member and the sender of `report` have committed different entries.
    pub(super) fn is_forked(&self, report: &Report) -> bool {
        let history = &self.exchange.history;
        let committed = self.last_committed();

        history.excludes(committed, report.committed)
            || report.history.excludes(report.committed, committed)
            || history.differs(committed.term, &report.history, report.committed.term)
    }

    pub(super) fn last_committed(&self) -> EntryId {
        self.log.id(self.log.committed()).expect("the commit index is within the log")
    }

    /// Whether no correct leader can have sent this append. Either the append assigns a different
    /// term to a committed index, or it follows this log's last entry with an entry that has an
    /// earlier timestamp (log time).
    pub(crate) fn contradicts(&self, prev: EntryId, entries: &[Entry]) -> bool {
        let ids = core::iter::once(prev).chain(entries.iter().map(|entry| entry.id));
        if ids.clone().any(|id| self.contradicts_commit(id)) {
            return true;
        }

        // `ids` starts at `prev`, so this pairs each entry with its predecessor.
        ids.zip(entries).any(|(previous, entry)| {
            previous == self.log.last() && entry.time < self.log.last_time()
        })
    }

    /// Whether this member has committed a different entry at the index of `id`.
    pub(crate) fn contradicts_commit(&self, id: EntryId) -> bool {
        if id.index > self.log.committed() {
            return false;
        }

        match self.log.term(id.index) {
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
        (!self.has_diverged()).then_some(index)
    }
}
