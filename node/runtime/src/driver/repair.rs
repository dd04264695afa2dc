//! How a member helps another one whose log is damaged: it offers the entries that it has in the
//! damaged range, and says whether they are known to be committed.

use super::Driver;
use crate::cluster::note::{Note, RepairOffer};
use holm_raft_core::{EntryId, Index, MemberId};
use std::ops::RangeInclusive;

impl Driver {
    pub(super) fn on_repair_request(&self, from: MemberId, missing: RangeInclusive<Index>) {
        let first = *missing.start();
        let offer = self.repair_offer(first, *missing.end()).filter(|it| !it.entries.is_empty());
        let offer = offer.unwrap_or(RepairOffer { before: self.wal.last(), ..Default::default() });
        tracing::info!(
            node = self.config.node,
            to = %from,
            first = first.0,
            entries = offer.entries.len(),
            "offering entries for the repair of a damaged log"
        );
        self.tell(from.node, &Note::RepairOffer(offer));
    }

    /// The entries from `first` to `last` that are durable here, as many as fit in a note.
    fn repair_offer(&self, first: Index, last: Index) -> Option<RepairOffer> {
        let status = self.raft.status();
        let last = last.min(status.durable);
        let before = first.prev();
        let term = self.wal.term(before).filter(|_| first <= last)?;
        let room = self.config.note_bytes_max().saturating_sub(RepairOffer::HEAD_BYTES) as u64;
        // An entry's weight is more than its length in the note.
        let mut entries = self.wal.entries(first..=last, room).ok()?;
        entries.retain(|entry| entry.weight() <= room);
        let end = entries.last().map_or(Index(0), |entry| entry.id.index);
        // A leader knows what is committed once an entry of its own term is.
        let knows = status.role == "leader" && self.wal.term(status.committed) == Some(status.term);
        let committed = knows && end <= status.committed;
        Some(RepairOffer { committed, before: EntryId::new(term, before), entries })
    }
}
