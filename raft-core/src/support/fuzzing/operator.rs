//! Operator actions on a `Cluster`: membership changes, leadership transfers, wiping disks, and
//! replacing wiped members.
//!
//! A wiped disk never loses committed entries, because the wiped member never votes under its old
//! identity again. For liveness, however, a quorum of every configuration that may be in effect
//! must keep its disks. The test therefore wipes no disk and removes no member if that would leave
//! a configuration without a live quorum.

use super::cluster::Cluster;
use crate::quorum::{self, Tally};
use crate::testing::node::Node;
use crate::{Configuration, EntryId, Input, Leave, Member, MemberId, MemberRole, NodeId, Step};
use std::collections::BTreeMap;
use std::vec::Vec;

impl Cluster {
    /// Requests a membership change of one or two steps from the leader, and sometimes also the end
    /// of a joint configuration. `target` is a fuzzer input from which all choices are derived.
    pub(super) fn change(&mut self, target: usize) {
        let Some(position) = self.leader() else { return };
        // The divisors are arbitrary, and only vary the choices.
        let steps = [target, target / 7].map(|selector| {
            let node = &self.nodes[selector % self.nodes.len()];
            match selector / self.nodes.len() % 4 {
                0 => Step::Voter(node.as_member()),
                1 => Step::Learner(node.as_member()),
                2 => Step::Joining(node.as_member()),
                _ => Step::Remove(node.me.node),
            }
        });
        let steps = steps[..=target % 2].to_vec();
        let leave = if target.is_multiple_of(5) { Leave::Asked } else { Leave::Automatic };
        self.request_change(position, steps, leave);

        if target.is_multiple_of(3) {
            let number = self.next_request(position);
            self.handle(position, Input::LeaveJoint { number });
        }
    }

    /// Requests a membership change, unless the new configuration would lack a live quorum.
    fn request_change(&mut self, position: usize, steps: Vec<Step>, leave: Leave) {
        let Ok(next) = self.nodes[position].raft.configuration().change(&steps, leave) else {
            return;
        };
        let final_configuration = next.after_leaving_joint().unwrap_or_else(|_| next.clone());
        if ![next, final_configuration]
            .iter()
            .all(|after| has_live_quorum(after, |id| self.is_live(id)))
        {
            return;
        }
        let number = self.next_request(position);
        self.handle(position, Input::Change { number, expected: None, steps, leave });
    }

    /// Whether this incarnation exists and has a log. A member with an empty log does not vote.
    fn is_live(&self, id: MemberId) -> bool {
        let is_live_node = |node: &Node| node.me == id && node.durable.last() != EntryId::ZERO;
        self.nodes.iter().any(is_live_node)
    }

    /// Requests a leadership transfer to the member at `position`.
    pub(super) fn transfer(&mut self, position: usize) {
        let to = self.nodes[position].me.node;
        if let Some(leader) = self.leader() {
            self.handle(leader, Input::Transfer { to });
        }
    }

    /// Wipes a member's disk, if every configuration that may be in effect keeps a live quorum.
    pub(super) fn wipe(&mut self, position: usize) {
        let survives = |id: MemberId| self.nodes[position].me != id && self.is_live(id);
        if self
            .configurations_in_force()
            .into_iter()
            .all(|candidate| has_live_quorum(candidate, survives))
        {
            self.outcome.wiped += 1;
            self.nodes[position].wipe_and_restart();
            self.last_seen_terms[position] = crate::Term(0);
            self.rules.record_start(&self.nodes[position], self.now);
            self.connect(position);
        }
    }

    /// Returns the latest committed configuration, and each later configuration that is in effect
    /// on some member.
    fn configurations_in_force(&self) -> Vec<&Configuration> {
        let (committed_index, committed) = &self.configuration;
        let last_index = |node: &Node| node.raft.status().last.index;
        let configuration_index = |node: &'_ Node| node.raft.configuration_at(last_index(node)).0;
        let later = self.nodes.iter().filter(|node| configuration_index(node) > *committed_index);
        let later = later.map(|node| node.raft.configuration());
        core::iter::once(committed).chain(later).collect()
    }

    /// Takes one step towards replacing all members whose disks were wiped. The leader replaces a
    /// member's old incarnation with the new one as a learner, and promotes the learner once it has
    /// caught up. The fuzzer input `target` selects explicit or automatic promotion. Returns false
    /// when no step remains.
    pub(super) fn replace(&mut self, target: usize) -> bool {
        // Without a leader, no step is possible now, but steps may remain.
        let Some(position) = self.leader() else { return true };
        let configuration = self.nodes[position].raft.configuration();
        if configuration.is_joint() {
            let number = self.next_request(position);
            self.handle(position, Input::LeaveJoint { number });
            return true;
        }

        let is_wiped = |node: &&Node| {
            configuration.member(node.me.node).is_some_and(|member| member.id != node.me)
        };
        let is_replacement_learner = |node: &&Node| {
            node.was_wiped() && configuration.role(node.me) == Some(MemberRole::Learner)
        };
        let step = if let Some(node) = self.nodes.iter().find(is_wiped) {
            let member = node.as_member();
            if target.is_multiple_of(2) { Step::Learner(member) } else { Step::Joining(member) }
        } else if let Some(node) = self.nodes.iter().find(is_replacement_learner) {
            Step::Voter(node.as_member())
        } else {
            return false;
        };

        self.request_change(position, [step].into(), Leave::Automatic);
        true
    }

    /// Records a newly committed configuration, and counts the wiped members that the configuration
    /// replaces or promotes.
    pub(super) fn record_configuration(&mut self, next: (crate::Index, Configuration)) {
        let previous = &self.configuration.1;
        for node in self.nodes.iter().filter(|node| node.was_wiped()) {
            let previous_id = previous.member(node.me.node).map(|member| member.id);
            // `replaced`: the new incarnation takes the place of the old one. `returned`: the new
            // incarnation becomes a voter.
            let replaced = previous_id.is_some_and(|id| id != node.me) && next.1.contains(node.me);
            let returned = !previous.is_voter(node.me) && next.1.is_voter(node.me);
            self.outcome.replaced += u64::from(replaced);
            self.outcome.returned += u64::from(returned);
        }
        self.configuration = next;
    }
}

/// Whether the live members form a quorum of `configuration`, both now and after all joining
/// learners become voters.
fn has_live_quorum(configuration: &Configuration, is_live: impl Fn(MemberId) -> bool) -> bool {
    let members = configuration.members();
    let vote = |(member, _): &(Member, MemberRole)| (member.id.node, is_live(member.id));
    let votes: BTreeMap<NodeId, bool> = members.map(vote).collect();

    let after_joining = configuration.members().map(|(member, role)| {
        let is_joining = *role == MemberRole::Joining;
        (member.clone(), if is_joining { MemberRole::Voter } else { *role })
    });
    let after_joining = Configuration::with_roles(after_joining);

    let is_won = |candidate: &Configuration| {
        candidate.is_empty() || quorum::tally(candidate, &votes) == Tally::Won
    };
    is_won(configuration) && is_won(&after_joining)
}
