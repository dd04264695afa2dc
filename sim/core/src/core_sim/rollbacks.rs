//! A reverted disk as an ordinary fault, during which all checkers and the specification run.
//!
//! The specification says when the reverted member must stop, and when its peers must ignore it.
//! If no evidence has reached either, the guarantees end as soon as the member's vote or
//! acknowledgement counts. An inexact plan replaces the disk just before, so that they hold.

use super::faults::RESTART_DELAY;
use super::member::Image;
use super::packet::Packet;
use super::schedule::Action;
use super::schedule::Plan;
use super::{InTransit, SimEvent, Simulation};
use crate::checkers::durable::Crash;
use crate::checkers::replication::is_quorum;
use crate::common::excuse::Excuse;
use crate::common::schedule::deviation;
use crate::common::units::SECOND;
use crate::trace::TraceEvent;
use holm_raft_core::probe::View;
use holm_raft_core::{Body, Index, Input, MemberId, Term};
use std::collections::BTreeMap;

/// The interval at which a leader broadcasts its match indexes, as in the real driver.
const BROADCAST_TICKS: u64 = 10;
/// The time after which the operator replaces a reverted disk that has raised no alarm.
const REPLACEMENT_DELAY: u64 = 3 * SECOND;

/// The state of the faults that revert disks.
pub(super) struct Rollbacks {
    /// Whether the plan reverts a disk. The other runs test a driver that broadcasts no match
    /// indexes.
    is_planned: bool,
    /// The copy that each active fault has made, by the fault's index in the plan.
    images: BTreeMap<usize, Image>,
    /// For each member, the id of the last packet of the run before its disk was reverted.
    last_old_packet: Vec<u64>,
}

impl Rollbacks {
    pub(super) fn new(plan: &Plan) -> Self {
        let has_fault =
            plan.steps.iter().any(|(_, step)| matches!(step.action, Action::RevertDisk { .. }));
        Self {
            is_planned: has_fault,
            images: BTreeMap::new(),
            last_old_packet: vec![0; plan.islands.len()],
        }
    }
}

impl Simulation {
    /// Returns whether a later rollback of the member to its present state can be detected.
    pub(super) fn can_copy_disk(&self, member_idx: usize) -> bool {
        let member = &self.members[member_idx];
        let Some(running) = member.running.as_ref().filter(|_| self.rollbacks.is_planned) else {
            return false;
        };

        // The only voter would elect itself before any peer has connected.
        let is_alone = |voters| is_quorum(voters, |id| id == member.me);
        let (_, committed) = running.raft.configuration_at(running.applied);
        self.is_available(member.me)
            && (self.plan.settings.exact
                || !Excuse::EvidenceOutOfReach
                    .applies_if(is_alone(committed) || is_alone(running.raft.configuration())))
    }

    /// Begins the fault with the index `action_idx`.
    pub(super) fn copy_disk(&mut self, action_idx: usize, member_idx: usize) {
        self.rollbacks.images.insert(action_idx, self.members[member_idx].image());
    }

    /// Ends that fault: restarts the member on the copy, in an inexact plan only if the others
    /// remain a quorum.
    pub(super) fn revert_disk(&mut self, action_idx: usize, member_idx: usize) {
        let Some(image) = self.rollbacks.images.remove(&action_idx) else { return };
        let log = &self.members[member_idx].log_model;
        let has_changed =
            log.end() != image.log_model.end() || log.hard_state != image.log_model.hard_state;
        let is_exact = self.plan.settings.exact;
        if !has_changed {
            return self.deviate(action_idx, "the log has not changed since the copy");
        }
        if !self.is_available(image.me) || !(is_exact || self.has_quorum_without(&[member_idx])) {
            return self.deviate(action_idx, deviation::NOT_TOLERATED);
        }

        self.coverage.count_event("disks reverted");
        self.lost_disks.push((image.me, log.clone()));
        self.protocol.borrow_mut().expect_rollback(image.me.node.0);

        self.restart_from(member_idx, image);
        self.members[member_idx].reverted_at = Some(self.now);
    }

    /// Restarts a member on a copy of its disk. Its packets in transit are lost with its
    /// connections.
    pub(super) fn restart_from(&mut self, member_idx: usize, image: Image) {
        self.crash_member(member_idx, Crash::Kill);
        self.report_ended_disk_faults(member_idx);
        self.rollbacks.last_old_packet[member_idx] = self.messages;
        self.trace.record(self.now, || TraceEvent::Note {
            says: format!("{} is reverted to entry {}", member_idx + 1, image.log_model.last()),
        });

        let seed = self.streams.stream(member_idx, self.now).next();
        self.members[member_idx].restore(image, seed);
        self.schedule_after(RESTART_DELAY, SimEvent::Start(member_idx));
    }

    /// Returns whether a packet is delivered despite the rollbacks. Replaces the sender's disk if
    /// the packet would take the run beyond the guarantees.
    pub(super) fn passes_rollbacks(&mut self, in_transit: &InTransit) -> bool {
        let InTransit { ref packet, from, to, id, .. } = *in_transit;
        let last_old_packet = &self.rollbacks.last_old_packet;
        if id <= last_old_packet[from].max(last_old_packet[to]) {
            return false;
        }

        let Packet::Message(message) = packet else { return true };
        if self.members[from].reverted_at.is_none() || self.plan.settings.exact {
            return true;
        }

        let is_safe = match message.body {
            // The receiver must count neither a vote nor an acknowledgement if it knows of the
            // loss.
            Body::Vote { .. }
            | Body::Voted(_)
            | Body::Appended { .. }
            | Body::HeartbeatAck { .. } => {
                self.protocol.borrow_mut().remembers_loss(message.to, message.from)
            }
            _ => true,
        };
        if Excuse::EvidenceOutOfReach.applies_if(!is_safe) {
            self.replace_disk(from);
        }
        is_safe
    }

    /// Loses the packets in transit of a reverted member whose disk is being replaced.
    pub(super) fn end_rollback(&mut self, member_idx: usize) {
        if self.members[member_idx].reverted_at.is_some() {
            self.rollbacks.last_old_packet[member_idx] = self.messages;
        }
    }

    /// Does the operator's work on reverted members. After an alarm, the operator may first try a
    /// restart, which must not clear it.
    pub(super) fn replace_reverted_disks(&mut self) {
        if self.plan.settings.exact && !self.faults_ended {
            return;
        }

        for member_idx in 0..self.members.len() {
            let Some(reverted_at) = self.members[member_idx].reverted_at else { continue };

            if !self.members[member_idx].has_stored_alarm() {
                if self.now > reverted_at + REPLACEMENT_DELAY {
                    self.replace_disk(member_idx);
                }
            } else if self.streams.stream(member_idx, self.now).one_in(2) {
                self.restart_unless_corrupt(member_idx);
            } else {
                self.coverage.count_event("rollbacks detected");
                self.replace_disk(member_idx);
            }
        }
    }

    /// On a leader, periodically tells the followers what each member has acknowledged.
    pub(super) fn broadcast_match_indexes(&mut self, member_idx: usize) {
        let member = &self.members[member_idx];
        let is_due = self.rollbacks.is_planned && member.ticks.is_multiple_of(BROADCAST_TICKS);
        let Some(running) = member.running.as_ref().filter(|_| is_due) else { return };

        // Only a leader has followers.
        let status = running.raft.status_summary();
        let followers: Vec<_> = View(&running.raft)
            .followers()
            .map(|follower| (follower.member, follower.matched))
            .collect();
        let matched = [&followers[..], &[(member.me, status.durable)]].concat();

        for (follower, _) in followers {
            let packet = Packet::MatchIndexes { term: status.term, matched: matched.clone() };
            self.send_packet(member_idx, super::network::index_of_member(follower.node.0), packet);
        }
    }

    /// Passes the match indexes of the leader of `term` to a member, if that is its current term.
    pub(super) fn receive_match_indexes(
        &mut self,
        member_idx: usize,
        term: Term,
        matched: Vec<(MemberId, Index)>,
    ) {
        let Some(running) = &mut self.members[member_idx].running else { return };
        if running.raft.status_summary().term == term {
            for (member, matched) in matched {
                running.raft.step(Input::MatchIndex { member, matched });
            }
        }
    }
}
