//! Calls between members, beside the Raft protocol: one member asks another and waits for the
//! answer. [`Rpc`] keeps the calls under way in both directions. A call goes to one member, takes
//! effect at most once, and is never repeated here: if it or its answer is lost, it times out.

use super::Driver;
use crate::cluster::members::LeaderAnswer;
use crate::cluster::note::{Call, CallFailed, CallNumber, Note, RpcAnswer};
use crate::cluster::status::Extension;
use bytes::Bytes;
use holm_raft_core::{MemberId, NodeId};
use std::collections::BTreeMap;
use std::convert::Infallible;
use tokio::sync::{mpsc, oneshot};

/// The most calls that wait here for an answer.
pub(crate) const CALLS_WAITING_MAX: usize = 1_024;
/// The most calls of other members that wait here to be served.
pub(crate) const CALLS_ASKED_MAX: usize = 256;

/// A call of another member, for the program that embeds this one.
#[derive(Debug)]
pub struct IncomingCall {
    /// What it asks.
    pub question: Bytes,
    /// Where the answer goes.
    pub id: CallId,
    /// Tells when nobody waits for the answer any more.
    pub ended: Ended,
}

/// Tells when nobody waits for an answer any more.
#[derive(Debug)]
pub struct Ended(oneshot::Receiver<Infallible>);

impl Ended {
    /// Returns when nobody waits for the answer any more.
    pub async fn wait(self) {
        // The driver drops the other end.
        let _ = self.0.await;
    }
}

/// Identifies a call of another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId {
    /// Who calls.
    pub member: MemberId,
    pub(super) number: CallNumber,
}

/// The calls under way.
#[derive(Default)]
pub(crate) struct Rpc {
    last_number: u64,
    /// Calls to other members, by number.
    calls: BTreeMap<u64, OutgoingCall>,
    /// Where calls of other members are served.
    service: Option<mpsc::Sender<IncomingCall>>,
    /// Those that are being served.
    serving: BTreeMap<CallId, oneshot::Sender<Infallible>>,
}

struct OutgoingCall {
    to: NodeId,
    /// When the caller gives up, by the node's clock.
    until: u64,
    caller: RpcCaller,
}

/// The caller who waits for an answer. One that no longer listens has given up.
pub(super) enum RpcCaller {
    Leader(oneshot::Sender<LeaderAnswer>),
    Member(oneshot::Sender<Result<Bytes, CallFailed>>),
}

impl RpcCaller {
    fn is_gone(&self) -> bool {
        match self {
            Self::Leader(reply) => reply.is_closed(),
            Self::Member(reply) => reply.is_closed(),
        }
    }

    fn answer(self, answer: RpcAnswer) {
        match (self, answer) {
            (Self::Leader(reply), RpcAnswer::Leader(answer)) => drop(reply.send(answer)),
            (Self::Member(reply), RpcAnswer::Service(answer)) => drop(reply.send(answer)),
            // No correct member mixes them up.
            (caller, _) => caller.fail(CallFailed::Broken),
        }
    }

    fn fail(self, failed: CallFailed) {
        match (self, failed) {
            (Self::Leader(reply), CallFailed::Broken) => drop(reply.send(LeaderAnswer::Unclear)),
            (Self::Leader(reply), _) => drop(reply.send(LeaderAnswer::NotBegun)),
            (Self::Member(reply), failed) => drop(reply.send(Err(failed))),
        }
    }
}

impl Driver {
    /// Calls another member. The caller gets the answer, or hears why there is none.
    pub(super) fn call(&mut self, to: NodeId, call: Call, until: u64, caller: RpcCaller) {
        match self.send_call(to, call) {
            Ok(number) => {
                self.rpc.calls.insert(number, OutgoingCall { to, until, caller });
            }
            Err(failed) => caller.fail(failed),
        }
    }

    fn send_call(&mut self, to: NodeId, call: Call) -> Result<u64, CallFailed> {
        // The members can be changed however many other calls wait.
        let is_bounded = !matches!(call, Call::Leader(_));
        self.rpc.last_number += 1;
        let number = self.rpc.last_number;
        let note = Note::Call(CallNumber { boot: self.boot, number }, call).encode();
        if note.len() > self.config.note_bytes_max() {
            return Err(CallFailed::TooLong);
        }
        let calls = &mut self.rpc.calls;
        if is_bounded && calls.len() >= CALLS_WAITING_MAX {
            calls.retain(|_, call| !call.caller.is_gone());
            if calls.len() >= CALLS_WAITING_MAX {
                return Err(CallFailed::Busy);
            }
        }
        self.transport.tell(to, note).map_err(|_| CallFailed::Unreached)?;
        Ok(number)
    }

    pub(super) fn on_call(&mut self, id: CallId, call: Call) {
        match call {
            Call::Leader(request) => self.on_leader_call(id, request),
            Call::Service(question) => self.serve_call(id, question),
            Call::Status => {
                let status = postcard::to_extend(&*self.status.borrow(), Vec::new());
                let mut status = status.expect("plain values");
                status.push(Extension::NEWEST as u8);
                status.extend(self.clock_marks.system.page().as_bytes());
                self.answer_call(id, RpcAnswer::Service(Ok(status.into())));
            }
        }
    }

    fn serve_call(&mut self, id: CallId, question: Bytes) {
        let (waits, ended) = oneshot::channel();
        let call = IncomingCall { question, id, ended: Ended(ended) };
        let failed = match self.rpc.service.as_ref().map(|service| service.try_send(call)) {
            Some(Ok(())) => {
                self.rpc.serving.insert(id, waits);
                return;
            }
            Some(Err(mpsc::error::TrySendError::Full(_))) => CallFailed::Busy,
            Some(Err(mpsc::error::TrySendError::Closed(_))) | None => CallFailed::Unserved,
        };
        self.answer_call(id, RpcAnswer::Service(Err(failed)));
    }

    /// Serves the calls of other members there from now on.
    pub(super) fn serve_calls(&mut self, service: mpsc::Sender<IncomingCall>) {
        self.rpc.service = Some(service);
    }

    /// The program has answered a call.
    pub(super) fn answer_served(&mut self, id: CallId, answer: Bytes) {
        self.rpc.serving.remove(&id);
        self.answer_call(id, RpcAnswer::Service(Ok(answer)));
    }

    pub(super) fn answer_call(&self, id: CallId, answer: RpcAnswer) {
        // If the answer is lost, the call times out there.
        self.tell(id.member.node, &Note::Answer(id.number, answer));
    }

    pub(super) fn on_call_ended(&mut self, id: CallId) {
        self.rpc.serving.remove(&id);
    }

    /// The caller may have given up, or have called before this member restarted.
    pub(super) fn on_answer(&mut self, CallId { member, number }: CallId, answer: RpcAnswer) {
        let is_expected = |call: &OutgoingCall| number.boot == self.boot && call.to == member.node;
        if self.rpc.calls.get(&number.number).is_some_and(is_expected)
            && let Some(call) = self.rpc.calls.remove(&number.number)
        {
            call.caller.answer(answer);
        }
    }

    /// The connection to a member is lost: what it was asked may never be answered.
    pub(super) fn break_calls(&mut self, peer: NodeId) {
        for (_, call) in self.rpc.calls.extract_if(.., |_, call| call.to == peer) {
            call.caller.fail(CallFailed::Broken);
        }
    }

    /// Ends calls whose caller has gone or timed out, and tells the called member.
    pub(super) fn forget_calls(&mut self, now: u64) {
        let is_over = |call: &OutgoingCall| call.until < now || call.caller.is_gone();
        let over = self.rpc.calls.extract_if(.., |_, call| is_over(call));
        for (number, OutgoingCall { to, caller, .. }) in over.collect::<Vec<_>>() {
            // A leader can't stop what it has begun.
            if let RpcCaller::Member(_) = caller {
                self.tell(to, &Note::CallEnded(CallNumber { boot: self.boot, number }));
            }
            // This clock may be a little ahead of the caller's.
            caller.fail(CallFailed::Broken);
        }
        self.rpc.serving.retain(|_, waits| !waits.is_closed());
    }
}
