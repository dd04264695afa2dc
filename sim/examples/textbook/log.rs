//! The textbook Raft's log, which begins with a snapshot, and the writes that change it.

/// An entry. The one that a leader appends when it is elected has no command.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) term: u64,
    pub(crate) command: Option<Vec<u8>>,
}

/// The position of an entry. The derived order is that of §5.4.1.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    pub(crate) last: EntryId,
    pub(crate) data: Vec<u8>,
}

/// One atomic write to the disk.
#[derive(Clone)]
pub(crate) enum Write {
    Vote {
        term: u64,
        vote: Option<u64>,
    },
    /// Replaces all entries after an index.
    Entries {
        after: u64,
        entries: Vec<Entry>,
    },
    /// Replaces the whole log.
    Snapshot {
        snapshot: Snapshot,
        entries: Vec<Entry>,
    },
}

#[derive(Default)]
pub(crate) struct Log {
    pub(crate) snapshot: Snapshot,
    entries: Vec<Entry>,
}

impl Log {
    pub(crate) fn apply(&mut self, write: &Write) {
        match write {
            Write::Vote { .. } => {}
            Write::Entries { after, entries } => {
                self.entries.truncate(self.offset_after(*after));
                self.entries.extend_from_slice(entries);
            }
            Write::Snapshot { snapshot, entries } => {
                self.snapshot = snapshot.clone();
                self.entries.clone_from(entries);
            }
        }
    }

    /// Returns the index of the last entry in the snapshot.
    pub(crate) const fn start(&self) -> u64 {
        self.snapshot.last.index
    }

    pub(crate) fn last(&self) -> EntryId {
        let index = self.start() + self.entries.len() as u64;
        self.id(index).expect("the log has its last entry")
    }

    /// Returns the id of the entry at `index`, if that is the snapshot's last one or a later one.
    pub(crate) fn id(&self, index: u64) -> Option<EntryId> {
        if index <= self.start() {
            return Some(self.snapshot.last).filter(|last| last.index == index);
        }
        self.after(index - 1).first().map(|entry| EntryId { term: entry.term, index })
    }

    pub(crate) fn contains(&self, id: EntryId) -> bool {
        self.id(id.index) == Some(id)
    }

    /// Returns the entries after `index`, which must not be before the start.
    pub(crate) fn after(&self, index: u64) -> &[Entry] {
        self.entries.get(self.offset_after(index)..).unwrap_or_default()
    }

    fn offset_after(&self, index: u64) -> usize {
        let offset = index.checked_sub(self.start()).expect("the entry is not compacted");
        usize::try_from(offset).expect("the log is in memory")
    }
}
