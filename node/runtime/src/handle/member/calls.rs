//! Remote procedure calls between members, over the links that Raft uses.

use crate::driver::{CallError, CallId, DriverRequest, INCOMING_CALLS_MAX, IncomingCall, Service};
use crate::handle::{Deadline, Handle};
use crate::messages::control::Call;
use bytes::Bytes;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{NodeId, bug};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The error of [`Node::call`](crate::Node::call).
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

impl Handle {
    /// Implements [`Node::respond_to_call`](crate::Node::respond_to_call).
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
