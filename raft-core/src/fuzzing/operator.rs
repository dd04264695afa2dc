//! What operators do to a `Cluster`: change its members, transfer leadership, and replace members
//! that lost their disks, step by step.
//!
//! Lost disks never cost committed entries, however many there are: a member that lost its disk no
//! longer votes as itself, as if it were switched off for good. But a majority of every
//! configuration that may be in force must keep its disks, or nothing commits any more. So the test
//! loses no more than that (one at a time with three voters), and removes no living member while
//! lost ones still count.

use super::cluster::Cluster;
use super::node::Node;
use crate::configuration::Configuration;
use crate::quorum::{self, Tally};
use crate::{ChangeError, EntryId, Event, Leave, Member, MemberId, NodeId, Standing, Step};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::vec::Vec;

impl Cluster {
    /// Asks the leader for a change of one or two steps.
    pub(super) fn change(&mut self, target: usize) {
        let Some(at) = self.leader() else { return };
        let steps = [target, target / 7].map(|which| {
            let node = &self.nodes[which % self.nodes.len()];
            match which / self.nodes.len() % 4 {
                0 => Step::Voter(node.as_member()),
                1 => Step::Learner(node.as_member()),
                2 => Step::Joining(node.as_member()),
                _ => Step::Remove(node.me.node),
            }
        });
        let steps = steps[..=target % 2].to_vec();
        let leave = if target.is_multiple_of(5) { Leave::Asked } else { Leave::Automatic };
        self.ask(at, steps, leave);
        if target.is_multiple_of(3) {
            let number = self.next_request();
            self.handle(at, Event::LeaveJoint { number });
        }
    }

    /// Makes the change, unless the living members would lose their majority.
    fn ask(
        &mut self,
        at: usize,
        steps: Vec<Step>,
        leave: Leave,
    ) -> Option<Result<EntryId, ChangeError>> {
        let next = self.nodes[at].raft.configuration().change(&steps, leave).ok()?;
        let left = next.left().unwrap_or_else(|_| next.clone());
        if ![next, left].iter().all(|after| works(after, |id| self.is_there(id))) {
            return None;
        }
        let number = self.next_request();
        self.handle(at, Event::Change { number, expected: None, steps, leave });
        self.changes.last().copied()
    }

    /// Whether the member has its disk and a configuration, without which it does not vote.
    fn is_there(&self, id: MemberId) -> bool {
        let is_it = |node: &Node| node.me == id && node.durable.last() != EntryId::ZERO;
        self.nodes.iter().any(is_it)
    }

    pub(super) fn transfer(&mut self, at: usize) {
        let to = self.nodes[at].me.node;
        if let Some(leader) = self.leader() {
            self.handle(leader, Event::Transfer { to });
        }
    }

    /// The member loses its disk, if the cluster tolerates that.
    pub(super) fn wipe(&mut self, at: usize) {
        let stays = |id: MemberId| self.nodes[at].me != id && self.is_there(id);
        if self.configurations_in_force().into_iter().all(|one| works(one, stays)) {
            self.outcome.wiped += 1;
            self.nodes[at].wipe();
            self.last_seen_terms[at] = crate::Term(0);
            self.act(at);
        }
    }

    /// The latest committed configuration, and every later one in some log.
    fn configurations_in_force(&self) -> Vec<&Configuration> {
        let (set_at, committed) = &self.configuration;
        let latest = |node: &Node| node.raft.status().last.index;
        let of = |node: &'_ Node| node.raft.configuration_at(latest(node)).0;
        let later = self.nodes.iter().filter(|node| of(node) > *set_at);
        let later = later.map(|node| node.raft.configuration());
        core::iter::once(committed).chain(later).collect()
    }

    /// One step towards replacing all members that lost their disks: the leader adds the new
    /// incarnation as a learner in place of the old one, and makes it a voter once it has caught
    /// up. Returns whether there was a step to take.
    pub(super) fn replace(&mut self, target: usize) -> bool {
        let Some(at) = self.leader() else { return true };
        let configuration = self.nodes[at].raft.configuration();
        if configuration.is_joint() {
            let number = self.next_request();
            self.handle(at, Event::LeaveJoint { number });
            return true;
        }
        let lost = |node: &&Node| {
            configuration.member(node.me.node).is_some_and(|member| member.id != node.me)
        };
        let learns = |node: &&Node| {
            node.is_another() && configuration.standing(node.me) == Some(Standing::Learner)
        };
        let step = if let Some(node) = self.nodes.iter().find(lost) {
            let member = node.as_member();
            if target.is_multiple_of(2) { Step::Learner(member) } else { Step::Joining(member) }
        } else if let Some(node) = self.nodes.iter().find(learns) {
            Step::Voter(node.as_member())
        } else {
            return false;
        };
        self.ask(at, [step].into(), Leave::Automatic);
        true
    }

    /// A configuration was committed: counts the members it replaced.
    pub(super) fn note_configuration(&mut self, next: (crate::Index, Configuration)) {
        let before = &self.configuration.1;
        for node in self.nodes.iter().filter(|node| node.is_another()) {
            let was = before.member(node.me.node).map(|member| member.id);
            let replaced = was.is_some_and(|id| id != node.me) && next.1.contains(node.me);
            let returned = !before.is_voter(node.me) && next.1.is_voter(node.me);
            self.outcome.replaced += u64::from(replaced);
            self.outcome.returned += u64::from(returned);
        }
        self.configuration = next;
    }
}

impl Node {
    pub(super) fn as_member(&self) -> Member {
        Member { id: self.me, info: Bytes::new() }
    }

    /// Whether the member has lost its disk before.
    fn is_another(&self) -> bool {
        self.me.incarnation != Cluster::first_incarnation(self.me.node)
    }
}

/// Whether the members that are there can decide: in each half, and also once all joining ones
/// vote.
fn works(configuration: &Configuration, is_there: impl Fn(MemberId) -> bool) -> bool {
    let members = configuration.members();
    let answer = |(member, _): &(Member, Standing)| (member.id.node, is_there(member.id));
    let votes: BTreeMap<NodeId, bool> = members.map(answer).collect();
    let joined = configuration.members().map(|(member, standing)| {
        let joins = *standing == Standing::Joining;
        (member.clone(), if joins { Standing::Voter } else { *standing })
    });
    let joined = Configuration::with_standings(joined);
    let wins = |one: &Configuration| one.is_empty() || quorum::tally(one, &votes) == Tally::Won;
    wins(configuration) && wins(&joined)
}
