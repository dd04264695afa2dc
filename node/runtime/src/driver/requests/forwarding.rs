//! `Forwarder` sends the proposals that a follower forwards in one iteration of the event loop as
//! one message, and likewise the leader's responses. The core on either side still sees single
//! messages, so a batch that is lost, repeated or late is no new case for the protocol.

use crate::driver::context::Context;
use crate::driver::context::trace;
use crate::messages::control::ControlMessage;
use crate::messages::message_batch::MessageBatch;
use holm_raft_core::limit::{self, Limit};
use holm_raft_core::{Body, Index, Input, Message, NodeId, bug};
use std::collections::BTreeMap;
use std::mem::discriminant;

/// The maximum size of a batch, which is below every limit on control messages. A larger proposal
/// is sent alone.
const BATCH_BYTES_MAX: usize = 63 << 10;

/// The `Propose` and `Proposed` messages that wait for the end of the core's output, by recipient.
#[derive(Default)]
pub(crate) struct Forwarder {
    queues: BTreeMap<NodeId, Queue>,
    /// For each follower, the index of its latest proposal, until it has learned of the commit.
    awaited: BTreeMap<NodeId, Index>,
}

/// Messages of the same kind, recipient and term, in the order in which the core has sent them.
#[derive(Default)]
struct Queue {
    messages: Vec<Message>,
    bytes: usize,
}

impl Forwarder {
    /// Queues a `Propose` or a `Proposed` message until [`flush`](Self::flush).
    pub(crate) fn push(&mut self, cx: &mut Context, message: Message) {
        if let Body::Proposed { appended: Some(id), .. } = message.body {
            self.awaited.insert(message.to.node, id.index);
        }

        // A batch has one header and a bounded size, so send the queue if the message does not fit.
        let queue = self.queues.entry(message.to.node).or_default();
        let bytes = MessageBatch::bytes_max_of(&message.body);
        let header = |message: &Message| (message.to, message.term, discriminant(&message.body));
        if let Some(first) = queue.messages.first()
            && (header(first) != header(&message)
                || limit::is_exceeded(Limit::ForwardedBytes, queue.bytes + bytes, BATCH_BYTES_MAX))
        {
            std::mem::take(queue).send(cx);
        }

        queue.bytes += bytes;
        queue.messages.push(message);
    }

    /// Records that `follower` is told the index `commit`. Returns whether its callers may be
    /// waiting for that.
    pub(crate) fn on_commit(&mut self, follower: NodeId, commit: Index) -> bool {
        let Some(awaited) = self.awaited.get(&follower) else { return false };
        if *awaited <= commit {
            self.awaited.remove(&follower);
        }
        true
    }

    /// Sends all queued messages.
    pub(crate) fn flush(&mut self, cx: &mut Context) {
        while let Some((_, queue)) = self.queues.pop_first() {
            queue.send(cx);
        }
    }
}

impl Queue {
    /// Sends the messages as one batch, unless there is only one.
    fn send(mut self, cx: &mut Context) {
        let Message { to, term, .. } = self.messages[0];
        if self.messages.len() == 1 {
            return cx.send_message(self.messages.remove(0));
        }

        limit::record_hit("batches of forwarded messages");
        let mut proposals = Vec::new();
        let into_body = |message: Message| {
            trace::sent(&message);
            if let Body::Propose { number, .. } = message.body {
                proposals.push(number);
            }
            message.body
        };
        let bodies = self.messages.into_iter().map(into_body).collect();
        let batch = MessageBatch { recipient: to.incarnation, term, bodies };
        let encoded = ControlMessage::Batch(batch).encode();

        // A batch has the priority of its messages. Proposals must stay in order, because the
        // leader treats an overtaken one as a duplicate.
        let mut is_sent = if proposals.is_empty() {
            cx.transport.send_urgent_control(to.node, encoded).is_ok()
        } else {
            cx.transport.send_control(to.node, encoded).is_ok()
        };
        bug!(SentProposalsRefused => is_sent = false);

        // Proposals that never left this member can safely be retried at once.
        if !is_sent {
            for number in proposals {
                cx.raft.step(Input::Unsent { number });
            }
        }
    }
}
