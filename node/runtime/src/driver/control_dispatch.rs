//! Dispatches control messages, which members exchange outside the Raft protocol, to the driver's
//! components.

use super::Driver;
use super::context::Context;
use super::log::rollbacks;
use super::peers::negotiation;
use super::requests::rpc::{CallId, Service, respond_to_call, respond_urgently};
use crate::config::stop::Stop;
use crate::messages::control::{Call, Callers, ControlMessage, RpcResponse};
use crate::messages::message_batch::MessageBatch;
use crate::state::replica::ReplicaError;
use bytes::Bytes;
use holm_raft_core::{Announcement, Input, MemberId, Message, NodeId};

impl Driver {
    /// Dispatches a control message from another member to its handler.
    pub(super) fn on_control_message(
        &mut self,
        from: MemberId,
        message: Bytes,
    ) -> Result<(), Stop> {
        let Some(message) = self.peers.decode(&self.cx, from, message) else { return Ok(()) };

        // A witness is not trusted, so it may send only a few kinds of message.
        if !message.is_allowed_from_witness() && self.peers.refuse_if_witness(&self.cx, from) {
            return Ok(());
        }

        let call_id = |number| CallId { member: from, number };
        match message {
            ControlMessage::Ready(_)
            | ControlMessage::Staged(_)
            | ControlMessage::Formed(_)
            | ControlMessage::Restored(_)
            | ControlMessage::FormedWithoutYou => {
                self.startup.on_message(&mut self.cx, &self.machine, from, message)?
            }

            // The peers' replication progress and timeouts.
            ControlMessage::Overview(overview) => {
                rollbacks::on_overview(&mut self.cx, from, &overview);
                self.peers.overviews.on_overview(from, overview)
            }
            ControlMessage::Report(epoch, report) => {
                rollbacks::on_report(&mut self.cx, from, epoch, report)
            }
            ControlMessage::Announcement(announcement, callers) => {
                self.on_announcement(from.node, announcement, callers)
            }

            // The peer reports a committed configuration that may be newer than the local log.
            ControlMessage::Members(index, members) => {
                self.peers.access.on_vouched_configuration(&self.cx, from, index, members)?
            }
            // A chain is a sequence of endorsements, with which a member proves its membership to a
            // peer whose log is too old to contain that member.
            ControlMessage::ChainRequest(recipients) => {
                self.peers.access.on_chain_request(&self.cx, from, &recipients)
            }
            ControlMessage::Chain(chain) => self.peers.access.on_chain(&self.cx, chain),
            ControlMessage::Introduction(introduction) => {
                self.peers.access.on_relayed(&self.cx, introduction)
            }

            ControlMessage::RepairRequest(missing) => {
                self.log.writer.on_repair_request(&self.cx, from, missing)
            }
            // Only a member that repairs its log during startup handles repair offers.
            ControlMessage::RepairOffer(_) => {}

            // The cluster's state has this version. Stop if this build is too old for it.
            ControlMessage::Version(version) => {
                ReplicaError::check_version(version, self.cx.capabilities.own.version)?
            }
            ControlMessage::Stamp(stamp) => {
                self.machine.stamps.on_stamp(&self.cx, from.node, stamp)
            }
            ControlMessage::Batch(batch) => self.on_batch(from, batch)?,

            ControlMessage::Call(number, call) => self.on_call(call_id(number), call),
            ControlMessage::Response(number, response) => {
                self.on_response(call_id(number), response)
            }
            ControlMessage::CallCancelled(number) => {
                self.requests.rpc.on_call_cancelled(call_id(number))
            }
        }
        Ok(())
    }

    /// Records a peer's timeouts and health, and whether it needs commit notifications.
    fn on_announcement(&mut self, from: NodeId, announcement: Announcement, callers: Callers) {
        self.requests.commit_notifications.set_callers(from, callers);
        self.cx.raft.step(Input::Announcement { from, announcement: Some(announcement) });
    }

    /// Handles the messages of a batch as if each had arrived alone.
    fn on_batch(&mut self, from: MemberId, batch: MessageBatch) -> Result<(), Stop> {
        let to = MemberId::new(self.cx.me.node, batch.recipient);
        for body in batch.bodies {
            self.on_message(Message { from, to, term: batch.term, body })?;
        }
        Ok(())
    }

    /// Dispatches the response to one of this member's calls. The call number reveals whether the
    /// call came from the capability negotiation or from a local caller.
    fn on_response(&mut self, id: CallId, response: RpcResponse) {
        match response {
            RpcResponse::Service(Ok(response)) if negotiation::is_query(&self.cx, id.number) => {
                negotiation::on_response(&mut self.cx, &self.peers.access, id, &response)
            }
            response => self.requests.rpc.on_call_response(&self.cx, id, response),
        }
    }

    /// Dispatches a call from another member: a request to the leader, a call for the application,
    /// a maintenance request, or a request for the status, the capabilities or the last entry.
    fn on_call(&mut self, id: CallId, call: Call) {
        match call {
            Call::Leader(request) => {
                self.requests.membership.on_leader_call(&mut self.cx, id, request)
            }
            Call::Service(request) => {
                self.requests.rpc.serve_call(&self.cx, Service::Application, id, request)
            }
            Call::Maintenance(request) => {
                self.requests.rpc.serve_call(&self.cx, Service::Maintenance, id, request)
            }
            Call::NonMember(request) => {
                self.requests.rpc.serve_call(&self.cx, Service::NonMembers, id, request)
            }

            // With each request for a report, 0.1.6 sends a status call whose number has the
            // highest bit. It would take a response for that of a member without reports.
            Call::Status if id.number.number.leading_zeros() == 0 => {}
            Call::Status => {
                // The caller may compare logs, and the last tick's status lacks newer entries.
                self.publish_status(None);
                let status = self.reporter.encode_for_peer(&self.cx, id.member.node);
                respond_urgently(&self.cx, id, RpcResponse::Service(Ok(status)));
            }
            Call::Capabilities => {
                let Context { capabilities, raft, env, .. } = &self.cx;
                let response = capabilities.response(raft.configuration(), env.clock.now());
                let response = self.machine.identity.append_to(&self.cx, &response);
                respond_urgently(&self.cx, id, RpcResponse::Service(Ok(response)));
            }
            Call::Fetch(request) => {
                let result = self.machine.snapshots.serve_fetch(
                    &self.cx,
                    &self.machine.applier,
                    id.member.node,
                    request,
                );
                respond_to_call(&self.cx, id, RpcResponse::Service(result));
            }
            Call::LastEntry => {
                let last = self.cx.raft.status_summary().last;
                respond_urgently(&self.cx, id, RpcResponse::last_entry(last));
            }
        }
    }
}
