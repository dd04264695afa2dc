//! Dispatches notes: the messages between members that are not part of Raft.

use super::{CallId, Driver};
use crate::cluster::note::Note;
use crate::config::stop::Stop;
use bytes::Bytes;
use holm_raft_core::{MemberId, NodeId};

impl Driver {
    pub(super) fn on_note(&mut self, from: MemberId, note: Bytes) -> Result<(), Stop> {
        let id = |number| CallId { member: from, number };
        match Note::decode(note) {
            Ok(Note::Ready(storage)) => self.on_ready(from, storage),
            Ok(Note::Formed(configuration)) => self.on_formed(configuration),
            Ok(Note::FormedWithoutYou) => self.on_formed_without_this(from)?,
            Ok(Note::Overview(overview)) => self.on_overview(from, overview)?,
            Ok(Note::Members(index, members)) => self.on_members(from, index, members)?,
            Ok(Note::ChainRequest(wanted)) => self.on_chain_request(from, &wanted),
            Ok(Note::Chain(chain)) => self.on_chain(chain),
            Ok(Note::RepairRequest(missing)) => self.on_repair_request(from, missing),
            // It is for a member that has not started yet (`storage/open/repair.rs`).
            Ok(Note::RepairOffer(_)) => {}
            Ok(Note::Call(number, call)) => self.on_call(id(number), call),
            Ok(Note::Answer(number, answer)) => self.on_answer(id(number), answer),
            Ok(Note::CallEnded(number)) => self.on_call_ended(id(number)),
            Err(error) => tracing::warn!(node = self.config.node, %from, "{error} was ignored"),
        }
        Ok(())
    }

    /// Sends a note. It may be lost: what matters is said again, or times out.
    pub(super) fn tell(&self, to: NodeId, note: &Note) {
        let _ = self.transport.tell(to, note.encode());
    }
}
