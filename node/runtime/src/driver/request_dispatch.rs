//! Dispatches the requests of the node's handles to the driver's components.

use super::Driver;
use super::context::SecretsUse;
use super::lifecycle::phases::InputKind;
use super::machine::Machine;
use super::machine::snapshots;
use super::peers::negotiation;
use super::requests::Requests;
use super::requests::request::DriverRequest;
use super::requests::rpc::RpcCaller;
use crate::cluster::error::Error;
use crate::config::stop::Stop;
use crate::messages::control::{Call, CallError};
use crate::state::reply::Watcher;
use bytes::Bytes;
use holm_raft_core::{Index, NodeId, bug};
use holm_transport::KeyRing;
use tokio::sync::oneshot;

impl Driver {
    /// Dispatches a request from a node handle.
    pub(super) fn on_request(&mut self, request: DriverRequest) -> Result<(), Stop> {
        if waits_for_commits(&request) {
            self.peers.links.on_caller(&self.cx);
        }

        // Sending a reply fails only if the caller has stopped waiting.
        match request {
            DriverRequest::Propose(group) => self.on_proposals(group),
            DriverRequest::Read(mode, group) => self.on_reads(mode, group),
            DriverRequest::Watch(watcher) => self.on_watch(watcher),

            // A caller that has timed out can see the result in the status.
            DriverRequest::ChangeSecrets { ring, reply } => {
                let _ = reply.send(self.change_secrets(ring));
            }
            DriverRequest::Call { to, call, deadline, reply } => {
                self.call_peer(to, call, deadline, reply)
            }
            DriverRequest::Survey(reply) => {
                let _ = reply.send(negotiation::survey(&mut self.cx));
            }
            DriverRequest::ServeCalls(service, calls) => {
                self.requests.rpc.register_service(service, calls)
            }
            DriverRequest::RespondToCall(id, response) => {
                self.requests.rpc.on_service_response(&self.cx, id, response)
            }
            DriverRequest::Members { reply } => {
                let _ = reply.send(self.reporter.members(&self.cx, &self.peers.overviews));
            }
            DriverRequest::RefreshStatus(reply) => {
                self.refresh_status();
                let _ = reply.send(());
            }
            DriverRequest::Committed { reply } => {
                let (index, members) = self.cx.committed_configuration();
                let _ = reply.send((self.cx.me, index, members.clone()));
            }
            // A node that this member's log may not contain presents proof of its membership.
            DriverRequest::Introduce { from, key, credential, reply } => {
                let _ =
                    reply.send(self.peers.access.on_introduction(&self.cx, from, key, &credential));
            }
            DriverRequest::Describe { from, cluster, reply } => {
                self.startup.on_description(&mut self.cx, &self.machine, from, &cluster)?;
                let _ = reply.send(self.peers.split.on_request(&self.cx, from, *cluster));
                bug!(OtherClusterStopsMember =>
                    return Err(Stop::Fault("another cluster exists".into())));
            }
            DriverRequest::Membership { request, deadline, reply } => {
                let Requests { membership, rpc, .. } = &mut self.requests;
                membership.request_from_leader(&mut self.cx, rpc, request, deadline, reply);
            }
            // A caller wants a copy of the replicated state, for a backup.
            DriverRequest::Copy { reply } => {
                let Machine { snapshots, applier, .. } = &mut self.machine;
                snapshots.copy_state(&self.cx, &self.log.writer, applier, reply)?;
            }
            DriverRequest::Snapshot(reply) => {
                self.machine.snapshots.request(self.machine.applier.sent(), reply)
            }
            DriverRequest::ReleaseSpace(reply) => self.machine.snapshots.request(Index(0), reply),
            DriverRequest::MeasureDisk(reply) => snapshots::measure_disk(&self.cx, reply),
            DriverRequest::Shutdown => self.begin_shutdown(),
            #[cfg(madsim)]
            DriverRequest::Campaign(reply) => {
                let _ = reply.send(holm_raft_core::probe::View(&self.cx.raft).may_campaign_early());
                self.cx.raft.step(holm_raft_core::Input::Campaign);
            }
            #[cfg(all(any(test, feature = "testing"), not(madsim)))]
            DriverRequest::Kill => return Err(Stop::Fault("it was killed by the test".into())),
        }
        Ok(())
    }

    fn on_watch(&mut self, watcher: Box<dyn Watcher>) {
        if self.startup.lifecycle.handles(InputKind::LocalRead) {
            self.machine.applier.watch(watcher);
        } else {
            self.requests.deferred.push_watcher(watcher);
        }
    }

    /// Whether the followers' proposals must wait for the cluster's initial state version.
    pub(super) fn defers_proposals(&self) -> bool {
        !self.startup.lifecycle.handles(InputKind::ForwardedProposal) && self.cx.is_leader()
    }

    /// Dispatches the requests that no longer have to wait for the initial state version.
    pub(super) fn release_deferred_requests(&mut self) -> Result<(), Stop> {
        if self.startup.lifecycle.handles(InputKind::LocalRead) {
            self.requests.deferred.release_readers(
                &mut self.cx,
                &self.machine.applier,
                &mut self.requests.reads,
            );
        }

        if !self.defers_proposals() {
            for message in self.requests.deferred.take_proposals() {
                self.on_message(message)?;
            }
        }
        Ok(())
    }

    fn call_peer(
        &mut self,
        to: NodeId,
        call: Call,
        deadline: u64,
        reply: oneshot::Sender<Result<Bytes, CallError>>,
    ) {
        match self.local_response(to, &call) {
            Some(response) => _ = reply.send(response),
            None => self.requests.rpc.call(&self.cx, to, call, deadline, RpcCaller::Member(reply)),
        }
    }

    /// Returns the result of a call that must not or need not be sent to the member `to`. Returns
    /// `None` if the call should be sent.
    fn local_response(&self, to: NodeId, call: &Call) -> Option<Result<Bytes, CallError>> {
        match call {
            // The request would show the witness application data.
            Call::Service(_) if self.peers.access.is_witness(&self.cx, to) => {
                Some(Err(CallError::Unserved))
            }
            // Only a data member with the same state machine can supply a copy of the database.
            Call::Fetch(_)
                if self.peers.access.is_witness(&self.cx, to)
                    || self.cx.capabilities.of_peer(to).is_none()
                    || self.cx.capabilities.is_refused(to) =>
            {
                Some(Err(CallError::Unreachable))
            }
            _ => None,
        }
    }

    /// Replaces the cluster secrets. The status lists their ids only if they are used for links.
    fn change_secrets(&mut self, ring: KeyRing) -> Result<(), Error> {
        if self.cx.change_secrets(ring)? == SecretsUse::Links {
            self.publish_status(None);
        }
        Ok(())
    }
}

/// Whether the response to a request depends on how soon this member learns of commits.
const fn waits_for_commits(request: &DriverRequest) -> bool {
    use DriverRequest::{Propose, Read, Watch};
    matches!(request, Propose(_) | Read(..) | Watch(_))
}
