//! Remote procedure calls between members, outside the Raft protocol.
//!
//! [`Rpc`] tracks the calls in flight in both directions. A call goes to one member, takes effect
//! at most once, and is never retried by this module. If the request or the response is lost, the
//! call times out. Membership requests and status requests overtake queued entries.

use crate::cluster::members::LeaderResponse;
use crate::driver::context::Context;
use crate::messages::control::{Call, CallError, CallNumber, ControlMessage, RpcResponse};
use bytes::Bytes;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{MemberId, NodeId, bug};
use holm_transport::Transport;
use std::collections::BTreeMap;
use std::convert::Infallible;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of outgoing calls that wait for a response.
pub(crate) const OUTGOING_CALLS_MAX: usize = 1_024;
/// The maximum number of incoming calls that wait to be served.
pub(crate) const INCOMING_CALLS_MAX: usize = 256;

/// A call from another member, to be served by the embedding application.
#[derive(Debug)]
#[non_exhaustive]
pub struct IncomingCall {
    /// The payload of the request.
    pub request: Bytes,
    /// The id under which the response must be sent.
    pub id: CallId,
    /// Signals that the caller no longer waits for the response.
    pub cancellation: Cancellation,
}

/// A signal that the caller of an incoming call no longer waits for the response.
#[derive(Debug)]
pub struct Cancellation(oneshot::Receiver<Infallible>);

impl Cancellation {
    /// Waits until the caller no longer waits for the response.
    pub async fn wait(self) {
        // The driver signals by dropping the sender.
        let _ = self.0.await;
    }
}

/// Identifies a call from another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId {
    pub(crate) member: MemberId,
    pub(crate) number: CallNumber,
}

impl CallId {
    /// Returns the id of the calling member.
    #[must_use]
    pub const fn caller(&self) -> u64 {
        self.member.node.0
    }
}

/// A recipient of incoming calls outside the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Service {
    /// The embedding application, for `Call::Service`.
    Application,
    /// The handle's maintenance task, for `Call::Maintenance`.
    Maintenance,
    /// The join server, for `Call::NonMember`.
    NonMembers,
}

/// The remote procedure calls that are in flight, in both directions.
#[derive(Default)]
pub(crate) struct Rpc {
    last_number: u64,
    /// The outgoing calls, by call number.
    calls: BTreeMap<u64, OutgoingCall>,
    /// The channel through which each service receives incoming calls.
    services: BTreeMap<Service, mpsc::Sender<IncomingCall>>,
    /// The incoming calls that the services are handling. Dropping a sender cancels the call.
    serving: BTreeMap<CallId, oneshot::Sender<Infallible>>,
}

struct OutgoingCall {
    to: NodeId,
    /// The caller's deadline in milliseconds, on the node's clock.
    deadline: u64,
    caller: RpcCaller,
}

/// The response channel of an outgoing call. A closed channel means that the caller has timed out.
pub(crate) enum RpcCaller {
    Leader(oneshot::Sender<LeaderResponse>),
    Member(oneshot::Sender<Result<Bytes, CallError>>),
}

impl RpcCaller {
    fn is_abandoned(&self) -> bool {
        match self {
            Self::Leader(reply) => reply.is_closed(),
            Self::Member(reply) => reply.is_closed(),
        }
    }

    /// Delivers a response to the caller. A response of the wrong kind fails the call.
    fn respond(self, response: RpcResponse) {
        match (self, response) {
            (Self::Leader(reply), RpcResponse::Leader(response)) => {
                let _ = reply.send(response);
            }
            (Self::Member(reply), RpcResponse::Service(response)) => {
                let _ = reply.send(response);
            }
            // A correct peer never responds with the wrong kind.
            (caller, _) => caller.fail(CallError::Broken),
        }
    }

    /// Reports a failed call to the caller. For a request to the leader, a broken call means that
    /// the outcome is unknown, and any other failure means that the request was not started.
    fn fail(self, failure: CallError) {
        match (self, failure) {
            (Self::Leader(reply), CallError::Broken) => {
                let _ = reply.send(LeaderResponse::OutcomeUnknown);
            }
            (Self::Leader(reply), _) => {
                let _ = reply.send(LeaderResponse::NotStarted);
            }
            (Self::Member(reply), failure) => {
                let _ = reply.send(Err(failure));
            }
        }
    }
}

impl Rpc {
    /// Sends a remote procedure call to another member. `caller` receives the response or the
    /// reason for the failure.
    pub(crate) fn call(
        &mut self,
        cx: &Context,
        to: NodeId,
        call: Call,
        deadline: u64,
        caller: RpcCaller,
    ) {
        match self.send_call(cx, to, call) {
            Ok(number) => {
                self.calls.insert(number, OutgoingCall { to, deadline, caller });
            }
            Err(failure) => caller.fail(failure),
        }
    }

    /// Encodes and sends a call, and returns its number. Fails if the call is too large, too many
    /// calls are in flight, or the peer is unreachable.
    fn send_call(&mut self, cx: &Context, to: NodeId, call: Call) -> Result<u64, CallError> {
        // Other calls must not starve membership requests, nor the maintenance call that detects a
        // lost one.
        let is_bounded = !matches!(call, Call::Leader(_) | Call::Maintenance(_));
        let is_urgent = matches!(call, Call::Leader(_) | Call::Status);

        self.last_number += 1;
        let number = self.last_number;
        let message = ControlMessage::Call(CallNumber { boot: cx.boot_id, number }, call).encode();
        if message.len() > cx.config.control_message_bytes_max() {
            return Err(CallError::TooLong);
        }

        limit::record_usage(Limit::OutgoingCalls, || self.calls.len());
        limit::record_usage(Limit::IncomingCalls, || self.serving.len());

        let calls = &mut self.calls;
        let calls_max = limit::value(Limit::OutgoingCalls, OUTGOING_CALLS_MAX);
        if is_bounded && calls.len() >= calls_max {
            // Free capacity by dropping the calls whose callers no longer wait.
            calls.retain(|_, call| !call.caller.is_abandoned());
            if limit::is_hit(Limit::OutgoingCalls, calls.len() >= calls_max) {
                return Err(CallError::Busy);
            }
        }

        let send = if is_urgent { Transport::send_urgent_control } else { Transport::send_control };
        send(&cx.transport, to, message).map_err(|_| CallError::Unreachable)?;
        Ok(number)
    }

    /// Passes an incoming call to a service. Responds with an error if the service is not
    /// registered or its queue is full.
    pub(crate) fn serve_call(
        &mut self,
        cx: &Context,
        service: Service,
        id: CallId,
        request: Bytes,
    ) {
        let (cancel_sender, cancellation) = oneshot::channel();
        let call = IncomingCall { request, id, cancellation: Cancellation(cancellation) };

        let failure = match self.services.get(&service).map(|calls| calls.try_send(call)) {
            Some(Ok(())) => {
                self.serving.insert(id, cancel_sender);
                return;
            }
            Some(Err(mpsc::error::TrySendError::Full(_))) => {
                limit::record_hit(Limit::IncomingCalls);
                CallError::Busy
            }
            Some(Err(mpsc::error::TrySendError::Closed(_))) | None => CallError::Unserved,
        };
        respond_to_call(cx, id, RpcResponse::Service(Err(failure)));
    }

    /// Registers the channel through which a service receives calls from other members.
    pub(crate) fn register_service(&mut self, service: Service, calls: mpsc::Sender<IncomingCall>) {
        self.services.insert(service, calls);
    }

    /// Sends the application's response to an incoming call.
    pub(crate) fn on_service_response(&mut self, cx: &Context, id: CallId, response: Bytes) {
        self.serving.remove(&id);
        bug!(OverlappingResponseDropped => if !self.serving.is_empty() { return });
        respond_to_call(cx, id, RpcResponse::Service(Ok(response)));
    }

    /// Cancels an incoming call whose caller no longer waits for the response.
    pub(crate) fn on_call_cancelled(&mut self, id: CallId) {
        self.serving.remove(&id);
    }

    /// Delivers a response to the caller of an outgoing call. Ignores the response if the call has
    /// expired, was made before this member restarted, or was sent to a different member.
    pub(crate) fn on_call_response(
        &mut self,
        cx: &Context,
        CallId { member, mut number }: CallId,
        response: RpcResponse,
    ) {
        bug!(ResponseGoesToNewestCall => number.number = self.last_number);
        // `number.boot` identifies the process lifetime that made the call, and `number.number` is
        // the call's sequence number within that lifetime.
        let is_expected = |call: &OutgoingCall| number.boot == cx.boot_id && call.to == member.node;
        if self.calls.get(&number.number).is_some_and(is_expected)
            && let Some(call) = self.calls.remove(&number.number)
        {
            call.caller.respond(response);
        }
    }

    /// Fails all outgoing calls to a peer whose connection was lost, because their responses may
    /// never arrive. The peer does the same, so its incoming calls are cancelled.
    pub(crate) fn on_disconnect(&mut self, peer: NodeId) {
        self.serving.retain(|id, _| id.member.node != peer);
        for (_, call) in self.calls.extract_if(.., |_, call| call.to == peer) {
            call.caller.fail(CallError::Broken);
        }
    }

    /// Whether an outgoing call waits for its response.
    pub(crate) fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Fails the outgoing calls whose caller has timed out or disconnected, and cancels them on the
    /// called member. Also forgets incoming calls that the application has dropped.
    pub(crate) fn expire_calls(&mut self, cx: &Context, now: u64) {
        let is_expired = |call: &OutgoingCall| call.deadline < now || call.caller.is_abandoned();
        let expired = self.calls.extract_if(.., |_, call| is_expired(call));
        for (number, OutgoingCall { to, caller, .. }) in expired.collect::<Vec<_>>() {
            // A leader cannot cancel a membership change, so only other calls are cancelled.
            if let RpcCaller::Member(_) = caller {
                cx.send_control(
                    to,
                    &ControlMessage::CallCancelled(CallNumber { boot: cx.boot_id, number }),
                );
            }

            // The caller may still be waiting, because the node's clock may run slightly ahead of
            // the caller's.
            caller.fail(CallError::Broken);
        }

        self.serving.retain(|_, cancel_sender| !cancel_sender.is_closed());
    }
}

/// Sends the response to an incoming call.
pub(crate) fn respond_to_call(cx: &Context, id: CallId, response: RpcResponse) {
    match response {
        // The confirmation of a change must not overtake the entry with that change.
        RpcResponse::Service(_) | RpcResponse::Leader(LeaderResponse::Changed { .. }) => {
            // If the response is lost, the call times out on the caller's side.
            cx.send_control(id.member.node, &ControlMessage::Response(id.number, response));
        }
        RpcResponse::Leader(_) => respond_urgently(cx, id, response),
    }
}

/// Sends the response to an incoming call ahead of the queued entries.
pub(crate) fn respond_urgently(cx: &Context, id: CallId, response: RpcResponse) {
    let message = ControlMessage::Response(id.number, response).encode();
    let _ = cx.transport.send_urgent_control(id.member.node, message);
}
