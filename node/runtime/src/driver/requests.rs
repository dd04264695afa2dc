//! The requests of local callers and of peers, from their arrival to their response.

pub(crate) mod batching;
pub(crate) mod commit_notifications;
pub(crate) mod deferred;
pub(crate) mod forwarding;
pub(crate) mod membership;
pub(crate) mod memory_budget;
pub(crate) mod pending;
pub(crate) mod rpc;

use crate::cluster::control::Callers;
use crate::driver::context::Context;
use crate::driver::log::writer::LogWriter;
use crate::driver::machine::applier::ApplierHandle;
use batching::Batcher;
use commit_notifications::CommitNotifications;
use deferred::DeferredRequests;
use forwarding::Forwarder;
use holm_raft_core::{Body, Index, MemberId, Message, Output, PeerLink};
use membership::PendingChanges;
use pending::PendingRequests;
use rpc::Rpc;

#[derive(Default)]
pub(crate) struct Requests {
    pub(crate) pending: PendingRequests,
    pub(crate) deferred: DeferredRequests,
    pub(crate) batcher: Batcher,
    pub(crate) forwarder: Forwarder,
    pub(crate) commit_notifications: CommitNotifications,
    pub(crate) membership: PendingChanges,
    pub(crate) rpc: Rpc,
}

impl Requests {
    /// Whether no further caller may wait.
    pub(crate) fn is_at_capacity(&mut self, cx: &mut Context, applier: &ApplierHandle) -> bool {
        let queued = self.batcher.len() + applier.waiting_callers() + self.deferred.read_count();
        self.pending.is_at_limit(cx, queued)
    }

    /// Whether a local caller's proposal has yet to reach the applier.
    pub(crate) fn has_proposals(&self) -> bool {
        self.pending.has_proposals() || self.batcher.len() > 0
    }

    /// Proposes the current batch, unless it is still growing.
    pub(crate) fn propose_batch(&mut self, cx: &mut Context, log: &LogWriter) {
        self.batcher.propose_batch(cx, log, &mut self.pending);
    }

    /// Passes the outcomes of proposals, membership changes and reads to their callers.
    pub(crate) fn deliver(&mut self, cx: &Context, applier: &ApplierHandle, output: &mut Output) {
        for (number, outcome) in output.proposals.drain(..) {
            self.pending.on_proposal_outcome(number, outcome);
        }
        for (number, changed) in output.changes.drain(..) {
            self.membership.on_change_result(cx, number, changed);
        }
        for (number, index) in output.reads.drain(..) {
            self.pending.on_read_index(applier, number, index);
        }
    }

    /// Sends a Raft message. One that only announces a new commit index is queued instead, because
    /// a later message may make it unnecessary, unless the follower's proposals are waiting for it.
    pub(crate) fn send_message(&mut self, cx: &mut Context, message: Message, committed: Index) {
        match message.body {
            // Sent before the applier is woken, so that it does not wait for this member's
            // state machine.
            Body::Committed { commit } if self.forwarder.on_commit(message.to.node, commit) => {
                self.commit_notifications.on_commit_sent(message.to.node, commit);
                cx.send_message(message);
            }
            Body::Committed { .. } => {
                self.commit_notifications.queue(cx, message, committed);
            }
            Body::Heartbeat { commit, .. } => {
                self.commit_notifications.on_commit_sent(message.to.node, commit);
                cx.send_message(message);
            }
            Body::Propose { .. } | Body::Proposed { .. } => {
                self.forwarder.push(cx, message);
            }
            _ => cx.send_message(message),
        }
    }

    pub(crate) fn on_disconnect(&mut self, cx: &Context, peer: MemberId) {
        self.commit_notifications.set_callers(peer.node, Callers::Possible);

        // Requests and responses in transit may have been lost with the connection.
        self.rpc.fail_calls_to(peer.node);
        if cx.raft.leader() == Some(peer) {
            self.pending.retry_forwarded();
        }
    }

    /// Retries lost proposals. `to_leader` is the link to the leader, on a connected follower.
    pub(crate) fn advance(&mut self, cx: &Context, to_leader: Option<&PeerLink>, now: u64) {
        self.deferred.remove_abandoned();
        if let Some(link) = to_leader {
            self.pending.retry_lost(link, now);
        }

        // The timeouts of a proposal depend on whether the links are transmitting.
        if self.pending.has_proposals() {
            cx.schedule.wake_for_sample();
        }
    }
}
