//! The storage of the adapter for `raft`, and its writes.

use raft::eraftpb::{Entry, HardState, Snapshot};
use raft::storage::MemStorage;
use raft::{GetEntriesContext, RaftState, Result, Storage};

/// A `MemStorage` that plays the page cache, with the snapshot's data, which that type discards.
pub(super) struct Store {
    memory: MemStorage,
    pub(super) snapshot: Snapshot,
}

/// One atomic write.
pub(crate) enum Write {
    /// The durable part of a `Ready`. A leader's snapshot replaces the whole log.
    Ready { snapshot: Option<Snapshot>, entries: Vec<Entry>, hard_state: Option<HardState> },
    /// The member's own snapshot, which replaces only the entries that it covers.
    Compaction(Snapshot),
}

impl Store {
    pub(super) fn new(voters: Vec<u64>) -> Self {
        let memory = MemStorage::new_with_conf_state((voters, vec![]));
        Self { memory, snapshot: Snapshot::default() }
    }

    pub(super) fn apply(&mut self, write: &Write) {
        match write {
            Write::Ready { snapshot, entries, hard_state } => {
                if let Some(snapshot) = snapshot {
                    self.replace_log(snapshot);
                }
                self.append(entries, hard_state.clone());
            }
            Write::Compaction(snapshot) => {
                // `MemStorageCore::compact` would forget the term of the snapshot's last entry.
                let rest = self.entries_after(snapshot.get_metadata().index);
                let hard_state = self.memory.rl().hard_state().clone();
                self.replace_log(snapshot);
                self.append(&rest, Some(hard_state));
            }
        }
    }

    fn replace_log(&mut self, snapshot: &Snapshot) {
        self.memory.wl().apply_snapshot(snapshot.clone()).expect("the snapshot is newer");
        self.snapshot = snapshot.clone();
    }

    fn append(&mut self, entries: &[Entry], hard_state: Option<HardState>) {
        self.memory.wl().append(entries).expect("the entries continue the log");
        if let Some(hard_state) = hard_state {
            self.memory.wl().set_hardstate(hard_state);
        }
    }

    fn entries_after(&self, index: u64) -> Vec<Entry> {
        let last = self.last_index().expect("memory does not fail");
        let entries = self.entries(index + 1, last + 1, None, GetEntriesContext::empty(false));
        entries.expect("the entries exist")
    }
}

impl Storage for Store {
    fn initial_state(&self) -> Result<RaftState> {
        self.memory.initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        self.memory.entries(low, high, bytes_max, context)
    }

    fn term(&self, index: u64) -> Result<u64> {
        self.memory.term(index)
    }

    fn first_index(&self) -> Result<u64> {
        self.memory.first_index()
    }

    fn last_index(&self) -> Result<u64> {
        self.memory.last_index()
    }

    fn snapshot(&self, _: u64, _: u64) -> Result<Snapshot> {
        Ok(self.snapshot.clone())
    }
}
