//! Trace events, from which the simulator builds its traces. Without a subscriber they cost almost
//! nothing.
//!
//! - `holm::message`: each Raft message that is sent or received.
//! - `holm::turn`: the member's state after each iteration of the event loop.
//! - `holm::entry`: each committed entry that is passed to the applier.
//! - `holm::synced`: each log write that has become durable.
//! - `holm::inbox`: each payload that a witness receives.
//! - `holm::members`: the newest configuration in the log, whenever it changes.

use super::context::Context;
use holm_raft_core::{Body, Configuration, Entry, EntryKind, Index, Message};
use holm_transport::Inbound;
use std::fmt;

/// Remembers the last traced configuration, so that only changes are traced.
#[derive(Default)]
pub(super) struct Tracer {
    members: Option<(Index, Configuration)>,
}

/// Formats a configuration as one `node:incarnation:role` word per member.
struct MemberRoles<'a>(&'a Configuration);

impl fmt::Display for MemberRoles<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (member, role) in self.0.members() {
            let (node, incarnation) = (member.id.node.0, member.id.incarnation.0);
            write!(f, "{node}:{incarnation}:{role:?} ")?;
        }
        Ok(())
    }
}

/// Traces a Raft message. `way` is `leaves` for an outgoing message, and `arrives` for a message
/// that is about to be passed to the core.
pub(super) fn message(way: &str, message: &Message) {
    let Message { from, to, term, body } = message;
    tracing::trace!(
        target: "holm::message",
        way,
        from = from.node.0,
        to = to.node.0,
        kind = body.name(),
        term = term.0,
        // The content of the message.
        says = %body,
    );
}

/// Traces a committed entry, in simulation only: a subscriber could otherwise log users' data.
pub(super) fn entry(cx: &Context, entry: &Entry) {
    if cfg!(madsim) {
        let (index, term, data) = (entry.id.index.0, entry.id.term.0, &entry.data[..]);
        tracing::trace!(target: "holm::entry", node = cx.config.node, index, term, data);
    }
}

/// Traces a durable write, after which the log ended at the index `last`.
pub(super) fn synced(cx: &Context, last: Index) {
    tracing::trace!(target: "holm::synced", node = cx.config.node, last = last.0);
}

/// On a witness, traces the decrypted payloads of a message. Each field is named after the kind of
/// its payload.
pub(super) fn inbox(cx: &Context, inbound: &Inbound) {
    const TARGET: &str = "holm::inbox";
    match inbound {
        _ if !cx.is_witness => {}
        Inbound::Note { note, .. } => tracing::trace!(target: TARGET, note = &note[..]),
        Inbound::Message(Message { body: Body::Append { entries, .. }, .. }) => {
            for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
                tracing::trace!(target: TARGET, command = &entry.data[..]);
            }
        }
        Inbound::Message(Message { body: Body::Propose { data, .. }, .. }) => {
            tracing::trace!(target: TARGET, command = &data[..]);
        }
        Inbound::Message(Message { body: Body::Snapshot(chunk), .. }) => {
            tracing::trace!(target: TARGET, snapshot = &chunk.data[..]);
        }
        Inbound::Message(_) | Inbound::Up { .. } | Inbound::Down { .. } => {}
    }
}

impl Tracer {
    /// Emits a trace event with the member's Raft state at the end of an iteration of the event
    /// loop.
    pub(super) fn trace_iteration(&mut self, cx: &Context, applied: Index) {
        if tracing::enabled!(target: "holm::members", tracing::Level::TRACE) {
            self.trace_members(cx);
        }
        let summary = cx.raft.status_summary();
        tracing::trace!(
            target: "holm::turn",
            node = cx.config.node,
            incarnation = cx.me.incarnation.0,
            role = summary.role,
            term = summary.term.0,
            // Member ids start at 1, so 0 means that no leader is known.
            leader = summary.leader.map_or(0, |leader| leader.node.0),
            start = summary.start.index.0,
            last = summary.last.index.0,
            last_term = summary.last.term.0,
            durable = summary.durable.0,
            commit = summary.committed.0,
            applied = applied.0,
        );
    }

    /// Emits a trace event with the newest configuration in the log, if it has changed since the
    /// last such event.
    fn trace_members(&mut self, cx: &Context) {
        // `u64::MAX` selects the newest configuration, committed or not.
        let (index, newest) = cx.raft.configuration_at(Index(u64::MAX));
        let is_unchanged = |(traced_index, traced): &(Index, Configuration)| {
            *traced_index == index && traced == newest
        };
        if self.members.as_ref().is_some_and(is_unchanged) {
            return;
        }
        tracing::trace!(
            target: "holm::members",
            node = cx.config.node,
            index = index.0,
            members = %MemberRoles(newest),
        );
        self.members = Some((index, newest.clone()));
    }
}
