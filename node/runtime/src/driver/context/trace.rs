//! Reports the driver's messages and iterations: as `TRACE` lines with the targets `holm::message`
//! and `holm::turn`, and as [`Probe`]s for the simulator.

use super::Context;
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{Index, Message};
use holm_transport::Inbound;

pub(crate) fn sent(message: &Message) {
    log_message("leaves", message);
    probe::emit(|| Probe::Sent(message));
}

pub(crate) fn received(message: &Message) {
    log_message("arrives", message);
    probe::emit(|| Probe::Received(message));
}

fn log_message(way: &str, Message { from, to, term, body }: &Message) {
    let from = from.node.0;
    let to = to.node.0;
    let kind = body.name();
    let term = term.0;
    tracing::trace!(target: "holm::message", way, from, to, kind, term, says = %body);
}

/// Reports everything that a witness has decrypted, before any filter.
pub(crate) fn inbox(cx: &Context, inbound: &Inbound) {
    match inbound {
        _ if !cx.is_witness => {}
        Inbound::Note { note, .. } => probe::emit(|| Probe::WitnessControl(note)),
        Inbound::Message(message) => probe::emit(|| Probe::WitnessMessage(message)),
        Inbound::Up { .. } | Inbound::Down { .. } => {}
    }
}

/// Reports the member's state at the end of an iteration of the event loop.
pub(crate) fn iteration(cx: &Context, applied: Index) {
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

    probe::emit(|| {
        let newest = cx.newest_configuration();
        Probe::Iteration { member: cx.me, status: &summary, applied, newest }
    });
}
