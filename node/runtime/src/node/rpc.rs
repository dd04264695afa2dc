//! Calls between members, as a handle makes and serves them: `Node::call` and
//! `Node::serve_calls`. The driver's side is `driver/rpc.rs`.

use crate::StateMachine;
use crate::cluster::note::Call;
use crate::cluster::status::Status;
use crate::driver::{CALLS_ASKED_MAX, CallFailed, CallId, DriverRequest, IncomingCall};
use crate::node::Node;
use crate::node::wait::Wait;
use bytes::Bytes;
use holm_raft_core::NodeId;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoAnswer {
    /// The other member has not acted on it.
    Refused(CallFailed),
    /// The other member may have acted on it.
    Unknown,
}

impl<S: StateMachine> Node<S> {
    /// Calls the program on another member, once, and waits for the answer. Dropping the future
    /// does not cancel the call.
    #[doc(hidden)]
    pub async fn call(
        &self,
        to: u64,
        question: Bytes,
        within: Duration,
    ) -> Result<Bytes, NoAnswer> {
        self.call_for(Call::Service(question), to, within).await
    }

    /// Asks another member for its status, and where browsers find its page (empty if it has
    /// none). The error says why there is no answer.
    #[doc(hidden)]
    pub async fn status_and_page_of(
        &self,
        to: u64,
        within: Duration,
    ) -> Result<(Status, String), String> {
        let answer = self.call_for(Call::Status, to, within).await;
        let answer = answer.map_err(|failed| match failed {
            NoAnswer::Refused(CallFailed::Unreached) => "it is not connected".to_owned(),
            NoAnswer::Refused(_) => "it was not asked, as too many calls wait".to_owned(),
            NoAnswer::Unknown => format!("it has not answered within {within:?}"),
        })?;
        let status = postcard::take_from_bytes(&answer);
        let (status, rest) = status.map_err(|_| "it runs another version of holm".to_owned())?;
        let page = rest.get(1..).and_then(|page| std::str::from_utf8(page).ok());
        Ok((status, page.unwrap_or_default().to_owned()))
    }

    pub(super) async fn call_for(
        &self,
        call: Call,
        to: u64,
        within: Duration,
    ) -> Result<Bytes, NoAnswer> {
        let wait = Wait::new(within);
        let (reply, answer) = oneshot::channel();
        let until = self.until(&wait);
        let request = DriverRequest::Call { to: NodeId(to), call, until, reply };
        self.ask(request).map_err(|_| NoAnswer::Refused(CallFailed::Busy))?;
        match wait.within(answer).await {
            Some(Ok(Ok(answer))) => Ok(answer),
            Some(Ok(Err(CallFailed::Broken))) | Some(Err(_)) | None => Err(NoAnswer::Unknown),
            Some(Ok(Err(failed))) => Err(NoAnswer::Refused(failed)),
        }
    }

    /// Receives the calls of other members from now on, in place of any earlier receiver. At most
    /// `CALLS_ASKED_MAX` wait in it; further ones are refused.
    #[doc(hidden)]
    pub async fn serve_calls(&self) -> mpsc::Receiver<IncomingCall> {
        let (service, calls) = mpsc::channel(CALLS_ASKED_MAX);
        self.tell_driver(DriverRequest::ServeCalls(service)).await;
        calls
    }

    /// Answers a call of another member.
    #[doc(hidden)]
    pub async fn answer_call(&self, id: CallId, answer: Bytes) {
        self.tell_driver(DriverRequest::AnswerCall(id, answer)).await;
    }

    async fn tell_driver(&self, request: DriverRequest) {
        // If the driver has ended, there is nobody to answer.
        let _ = self.requests.send(request).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::driver::CALLS_WAITING_MAX;
    use crate::state::store::Store;

    #[tokio::test]
    async fn calls_whose_callers_have_gone_make_room_for_others() {
        let mut nodes = Vec::new();
        for config in Config::local_cluster(2).await.unwrap() {
            nodes.push(Node::open(config, Store::default()).await.unwrap());
        }
        nodes[0].members().await.unwrap();
        let (call, long) =
            (|within| nodes[0].call(2, Bytes::new(), within), Duration::from_secs(60));
        let mut asked = nodes[1].serve_calls().await;
        for _ in 0..CALLS_WAITING_MAX {
            assert!(tokio::time::timeout(Duration::ZERO, call(long)).await.is_err());
            // It arrives, and nobody answers.
            asked.recv().await.unwrap();
        }
        let answering = async {
            let question = asked.recv().await.unwrap();
            nodes[1].answer_call(question.id, Bytes::from_static(b"here")).await;
            std::future::pending().await
        };
        let answer = tokio::select! {
            answer = call(long) => answer,
            () = answering => unreachable!("it never ends"),
        };
        assert_eq!(answer, Ok(Bytes::from_static(b"here")));
    }

    #[tokio::test]
    async fn the_member_that_serves_a_call_learns_that_the_caller_has_gone() {
        let mut nodes = Vec::new();
        for config in Config::local_cluster(2).await.unwrap() {
            nodes.push(Node::open(config, Store::default()).await.unwrap());
        }
        nodes[0].members().await.unwrap();
        let mut asked = nodes[1].serve_calls().await;
        let question = tokio::select! {
            _ = nodes[0].call(2, Bytes::new(), Duration::from_secs(60)) => unreachable!("no answer"),
            question = asked.recv() => question.unwrap(),
        };
        question.ended.wait().await;
    }
}
