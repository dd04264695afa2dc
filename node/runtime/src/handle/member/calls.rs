//! Remote procedure calls between members, over the links that Raft uses.

use crate::StateMachine;
use crate::driver::{CallError, CallId, DriverRequest, INCOMING_CALLS_MAX, IncomingCall, Service};
use crate::handle::{Deadline, Handle, Node};
use crate::messages::control::Call;
use bytes::Bytes;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{NodeId, bug};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The error of [`Node::call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RpcError {
    /// The other member has not processed the call, so a retry is safe.
    #[error(transparent)]
    Refused(CallError),
    /// The other member may or may not have processed the call.
    #[error("the member did not respond")]
    Unknown,
}

impl<S: StateMachine> Node<S> {
    /// Sends `request` to the application on the other member `to`, which must
    /// [serve calls](Self::serve_calls), and waits for the response. The call uses the cluster's
    /// own links, so it needs no further port and crosses relays. It is delivered at most once, is
    /// never retried, and does not enter the log. A witness neither makes nor serves calls. Only
    /// encrypted links protect against a faulty relay that duplicates the call.
    ///
    /// A request or a response may have about
    /// [`command_bytes_max`](crate::Config::command_bytes_max) bytes. If the future is dropped, the
    /// other member may still process the call.
    ///
    /// # Errors
    /// See [`RpcError`].
    pub async fn call(
        &self,
        to: u64,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        self.handle.send_call(Call::Service(request), to, timeout).await
    }

    /// Returns a channel that receives the [calls](Self::call) of other members. Pass each response
    /// to [`respond_to_call`](Self::respond_to_call). While 256 calls wait in the channel, further
    /// calls are refused.
    ///
    /// A member has one such channel, so this method closes any earlier one. The HTTP router for
    /// rendezvous uses the channel too, and therefore excludes calls of your own.
    pub async fn serve_calls(&self) -> mpsc::Receiver<IncomingCall> {
        self.handle.serve(Service::Application).await
    }

    /// Sends the response to the incoming call with this id.
    pub async fn respond_to_call(&self, id: CallId, response: Bytes) {
        self.handle.respond_to_call(id, response).await
    }
}

impl Handle {
    /// Implements [`Node::respond_to_call`].
    pub async fn respond_to_call(&self, id: CallId, response: Bytes) {
        // Sending fails only if the member has stopped.
        let _ = self.requests.send(DriverRequest::RespondToCall(id, response)).await;
    }

    /// Returns a channel that receives the calls for `service` until the member stops.
    pub(crate) async fn serve(&self, service: Service) -> mpsc::Receiver<IncomingCall> {
        let (sender, calls) = mpsc::channel(limit::value(Limit::IncomingCalls, INCOMING_CALLS_MAX));
        let _ = self.requests.send(DriverRequest::ServeCalls(service, sender)).await;
        calls
    }

    /// Sends one RPC through the driver and waits for the response until `timeout`.
    pub(crate) async fn send_call(
        &self,
        call: Call,
        to: u64,
        timeout: Duration,
    ) -> Result<Bytes, RpcError> {
        // A witness must not reach the data, so its peers accept no other calls from it.
        if self.is_witness() && !matches!(call, Call::Status | Call::NonMember(_)) {
            return Err(RpcError::Refused(CallError::Unserved));
        }

        let deadline = Deadline::new(timeout);
        let (reply, response) = oneshot::channel();
        let until = self.clock_deadline_ms(&deadline);
        let driver_request = DriverRequest::Call { to: NodeId(to), call, deadline: until, reply };
        self.send_request(driver_request).map_err(|_| RpcError::Refused(CallError::Busy))?;
        bug!(SentCallRefused => return Err(RpcError::Refused(CallError::Busy)));

        match deadline.run(response).await {
            Some(Ok(Ok(response))) => Ok(response),
            // The request was sent, but the connection broke, this member stopped, or the call
            // timed out.
            Some(Ok(Err(CallError::Broken))) | Some(Err(_)) | None => Err(RpcError::Unknown),
            Some(Ok(Err(failure))) => Err(RpcError::Refused(failure)),
        }
    }
}
