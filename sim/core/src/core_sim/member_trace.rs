//! Records in the trace what happens within a member: its state, its snapshots, and the outcome
//! of the messages that reach it.

use super::Simulation;
use super::member::{Compaction, SavedSnapshot};
use crate::trace::details::Voting;
use crate::trace::{State, TraceEvent};
use holm_raft_core::probe::View;
use holm_raft_core::{Configuration, Index, MemberRole, Raft, StatusSummary};

impl Simulation {
    /// Records the member's current state in the trace. Also records the first index of each term
    /// in the member's log, if those have changed.
    pub(super) fn trace_state(&mut self, member_idx: usize) {
        let member = &self.members[member_idx];
        let Some(summary) = self.summaries[member_idx] else { return };
        let Some(running) = &member.running else { return };
        let me = member.me;

        if self.trace.is_recording() {
            let vote = vote_of(&running.raft);
            let [voters, outgoing, learners] = members_by_role(running.raft.configuration());
            self.trace.votings.push(Voting { vote, voters, outgoing, learners });
            self.traced_votes[member_idx] = vote;

            let terms: Vec<_> =
                member.log_model.terms().iter().map(|(index, term)| (index.0, term.0)).collect();
            if terms != self.traced_terms[member_idx] {
                self.traced_terms[member_idx].clone_from(&terms);
                self.trace.record(self.now, || TraceEvent::Log { node: me.node.0, terms });
            }
        }

        self.trace.record(self.now, || {
            TraceEvent::Member(State {
                node: me.node.0,
                incarnation: me.incarnation.0,
                role: summary.role,
                term: summary.term.0,
                // Node id 0 means that no leader is known.
                leader: summary.leader.map_or(0, |leader| leader.node.0),
                start: summary.start.index.0,
                last: summary.last.index.0,
                last_term: summary.last.term.0,
                durable: summary.durable.0,
                commit: summary.committed.0,
                applied: running.applied.0,
            })
        });
    }

    /// Traces the messages that a member's core has handled, held back or discarded.
    pub(super) fn trace_arrivals(&mut self, member_idx: usize) {
        for event in self.members[member_idx].arrivals.borrow_mut().take_events() {
            self.trace.record(self.now, || event);
        }
    }

    /// Traces a snapshot that a member has taken, and why its log still has entries of it.
    pub(super) fn trace_snapshot(&mut self, member_idx: usize, saved: &SavedSnapshot) {
        let kept = match saved.compaction {
            _ if saved.is_deferred => ", but keeps the entries that a follower still needs",
            Compaction::Partial => ", and keeps the entries since the previous one",
            Compaction::Full => "",
        };
        self.trace.record(self.now, || TraceEvent::Note {
            says: format!("{} saves a snapshot up to entry {}{kept}", member_idx + 1, saved.last),
        });
    }

    /// Traces why the start of a member's log has moved, if it has.
    pub(super) fn trace_log_start(
        &mut self,
        member_idx: usize,
        before: &StatusSummary,
        after: &StatusSummary,
    ) {
        let start = after.start.index;
        if start == before.start.index {
            return;
        }

        // A member installs only a snapshot that is beyond its commit index.
        let is_own = start <= before.committed;
        let change = if is_own { "compacts its log" } else { "installs the leader's snapshot" };
        self.trace.record(self.now, || TraceEvent::Note {
            says: format!("{} {change} up to entry {start}", member_idx + 1),
        });
    }
}

/// Returns the trace event for an applied configuration.
pub(super) fn configuration_event(index: Index, configuration: &Configuration) -> TraceEvent {
    let [voters, outgoing, learners] = members_by_role(configuration);
    TraceEvent::Configured { index: index.0, voters, outgoing, learners }
}

pub(super) fn vote_of(raft: &Raft) -> u64 {
    View(raft).variables().vote.map_or(0, |candidate| candidate.node.0)
}

/// Returns the voters, the old half of a joint configuration, and the learners.
pub(super) fn members_by_role(configuration: &Configuration) -> [Vec<u64>; 3] {
    let nodes_with = |roles: &[MemberRole]| {
        let members = configuration.members().filter(|(_, role)| roles.contains(role));
        members.map(|(member, _)| member.id.node.0).collect()
    };

    let old_half = [MemberRole::Voter, MemberRole::Outgoing, MemberRole::Demoted];
    [
        nodes_with(&[MemberRole::Voter, MemberRole::Incoming]),
        if configuration.is_joint() { nodes_with(&old_half) } else { Vec::new() },
        nodes_with(&[MemberRole::Learner, MemberRole::Joining]),
    ]
}
