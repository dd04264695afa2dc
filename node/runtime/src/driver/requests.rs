//! The requests of local callers and of peers, from their arrival to their response.

pub(crate) mod commit_notifications;
pub(crate) mod deferred;
pub(crate) mod forwarding;
pub(crate) mod group;
pub(crate) mod membership;
pub(crate) mod memory_budget;
pub(crate) mod open_groups;
pub(crate) mod proposals;
pub(crate) mod reads;
pub(crate) mod request;
pub(crate) mod rpc;

use crate::driver::context::Context;
use crate::driver::machine::applier_handle::ApplierHandle;
use crate::messages::control::Callers;
use commit_notifications::CommitNotifications;
use deferred::DeferredRequests;
use forwarding::Forwarder;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Body, Index, Input, MemberId, Message, Output, PeerLink};
use membership::PendingChanges;
use open_groups::OpenGroups;
use proposals::Proposals;
use reads::Reads;
use rpc::Rpc;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct Requests {
    pub(crate) open: OpenGroups,
    pub(crate) proposals: Proposals,
    pub(crate) reads: Reads,
    pub(crate) deferred: DeferredRequests,
    pub(crate) forwarder: Forwarder,
    pub(crate) commit_notifications: CommitNotifications,
    pub(crate) membership: PendingChanges,
    pub(crate) rpc: Rpc,
    /// The tick at which abandoned requests were last purged to free capacity.
    purged_at: u64,
}

impl Requests {
    /// Returns how many of `wanted` further callers may wait, by `waiting_requests_max`. At the
    /// limit, first purges abandoned requests, at most once per tick.
    pub(crate) fn admissible_count(
        &mut self,
        cx: &mut Context,
        applier: &ApplierHandle,
        wanted: usize,
    ) -> usize {
        let count_max = limit::value(Limit::WaitingRequests, cx.config.waiting_requests_max);
        if self.waiting_callers(applier) + wanted > count_max && self.purged_at != cx.ticks() {
            self.purged_at = cx.ticks();
            self.expire(cx);
        }

        let count = self.waiting_callers(applier);
        let free = count_max.saturating_sub(count);
        limit::record_usage(Limit::WaitingRequests, || count);
        limit::is_hit(Limit::WaitingRequests, wanted > free);
        wanted.min(free)
    }

    fn waiting_callers(&self, applier: &ApplierHandle) -> usize {
        let reads = self.reads.count() + self.deferred.read_count();
        self.proposals.count() + reads + applier.waiting_callers()
    }

    /// Fails the requests whose caller has timed out or disconnected, and removes them from the
    /// Raft core.
    pub(crate) fn expire(&mut self, cx: &mut Context) {
        let now = Instant::now();
        for number in self.proposals.expire(now).into_iter().chain(self.reads.expire(now)) {
            cx.raft.step(Input::Forget { number });
        }
    }

    /// Whether a local caller's proposal has yet to reach the applier.
    pub(crate) const fn has_proposals(&self) -> bool {
        self.proposals.count() > 0 || self.open.proposals.is_some()
    }

    /// Whether a read has yet to reach the applier.
    pub(crate) const fn has_reads(&self) -> bool {
        self.reads.count() > 0 || self.open.reads.is_some()
    }

    /// Returns whether new entries are likely to follow before the next tick, and to carry the
    /// commit index. That is so while a group of proposals is open, or while callers are receiving
    /// replies, because most callers then propose again.
    pub(crate) fn expects_entries(&self, applier: &ApplierHandle) -> bool {
        let is_replying = applier.is_behind() && applier.waiting_callers() > 0;
        !self.open.is_tick && (is_replying || self.open.proposals.is_some())
    }

    /// Passes the outcomes of proposals, membership changes and reads to their callers.
    pub(crate) fn deliver(&mut self, cx: &Context, applier: &ApplierHandle, output: &mut Output) {
        for (number, outcome) in output.proposals.drain(..) {
            self.proposals.on_proposal_outcome(number, outcome);
        }
        for (number, changed) in output.changes.drain(..) {
            self.membership.on_change_result(cx, number, changed);
        }
        for (number, index) in output.reads.drain(..) {
            self.reads.on_read_index(cx, applier, number, index);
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
        self.rpc.on_disconnect(peer.node);
        if cx.raft.leader() == Some(peer) {
            self.proposals.retry_forwarded();
        }
    }

    /// Retries lost proposals. `to_leader` is the link to the leader, on a connected follower.
    pub(crate) fn advance(&mut self, cx: &Context, to_leader: Option<&PeerLink>, now: u64) {
        self.deferred.remove_abandoned();
        if let Some(link) = to_leader {
            self.proposals.retry_lost(link, now);
        }

        // The timeouts of a proposal depend on whether the links are transmitting.
        if self.has_proposals() {
            cx.schedule.wake_for_sample();
        }
    }
}
