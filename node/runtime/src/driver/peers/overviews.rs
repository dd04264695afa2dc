//! Only the leader knows the members' progress. It broadcasts an overview after each change, so
//! that a client that reaches any one member can see the whole cluster.

use super::overview_schedule::{OverviewSchedule, SLOT_TICKS};
use super::repetition::Repetition;
use crate::driver::context::Context;
use crate::driver::context::schedule::RateLimit;
use crate::driver::log::rollbacks::overview_for;
use crate::messages::control::{ControlMessage, Overview, WitnessFlags};
use holm_raft_core::{self as raft, MemberId, NodeId};

/// The overviews that this member sends as the leader, or receives as a follower.
#[derive(Default)]
pub(crate) struct Overviews {
    /// The sender and the content of the last overview.
    received: (NodeId, Overview),
    schedule: OverviewSchedule,
    repetition: Repetition,
    rate: RateLimit,
}

impl Overviews {
    /// Sends a member that has just connected every overview for a while.
    pub(crate) fn on_connect(&mut self, cx: &Context, node: NodeId) {
        self.schedule.start_burst(node, cx.ticks() / SLOT_TICKS);
    }

    /// On the leader, sends an overview of all members' match indexes to the followers that are due
    /// for one.
    pub(crate) fn broadcast(&mut self, cx: &Context) {
        if !cx.is_leader() {
            return;
        }

        if self.rate.take_turn(&cx.schedule, SLOT_TICKS) {
            self.send_due_overviews(cx);
        }
        if let Some(slot) = self.schedule.next_due_slot() {
            let due_at = (slot * SLOT_TICKS).max(self.rate.next_turn(SLOT_TICKS));
            cx.schedule.wake_at(due_at);
        }
    }

    fn send_due_overviews(&mut self, cx: &Context) {
        let overview = leader_overview(cx, &cx.raft.status());
        let slot = cx.ticks() / SLOT_TICKS;
        let schedule = &mut self.schedule;
        if schedule.update(&overview, slot) {
            self.repetition.restart(cx.uptime_ms());
        } else if self.repetition.take_turn(cx.transport.link_changes(), cx.uptime_ms()) {
            schedule.repeat(slot);
        }

        for (member, role) in cx.raft.configuration().members() {
            let node = member.id.node;
            if cx.transport.path_estimate(node).is_some_and(|path| path.is_congested) {
                schedule.record_congestion(node, slot);
            }

            let rollback = cx.raft.rollbacks().find(|(id, _)| *id == member.id);
            if node != cx.me.node && (schedule.take_turn(node, *role, slot) || rollback.is_some()) {
                let overview = overview_for(cx, member.id, overview.clone());
                cx.send_control(node, &ControlMessage::Overview(overview));
            }
        }
    }

    /// Stores a leader's overview of all members' match indexes.
    pub(crate) fn on_overview(&mut self, from: MemberId, overview: Overview) {
        self.received = (from.node, overview);
    }

    /// Returns the replication progress of all members: from the Raft core on the leader, and
    /// otherwise from the last overview of the current leader.
    pub(crate) fn current(&self, cx: &Context, raft_status: &raft::Status) -> Option<Overview> {
        if cx.is_leader() {
            return Some(leader_overview(cx, raft_status));
        }

        let (from, overview) = &self.received;
        let is_current = raft_status.leader.is_some_and(|leader| leader.node == *from)
            && raft_status.term.0 == overview.term;
        is_current.then(|| overview.clone())
    }
}

/// Builds the overview of all members' match indexes from the leader's Raft status.
fn leader_overview(cx: &Context, raft_status: &raft::Status) -> Overview {
    let followers =
        raft_status.followers.iter().map(|(node, progress)| (*node, progress.matched.0));
    // The leader's own match index is the end of its durable log.
    let own = (raft_status.me.node, raft_status.durable.0);
    let matched = followers.chain([own]).collect();
    let witness = cx.raft.witness_status().map(|witness| WitnessFlags {
        is_active: witness.is_active,
        is_redundant: witness.is_redundant,
    });
    Overview {
        term: raft_status.term.0,
        last: raft_status.last.index.0,
        matched,
        witness,
        ..Overview::default()
    }
}
