//! A log for `raft-io` that also records its writes, for the simulated disk.

use raft_io::{HardState, Index, LogEntry, MemoryLog, RaftLog, Result, Snapshot, Term};
use std::cell::RefCell;
use std::rc::Rc;

/// A `MemoryLog` that plays the page cache.
pub(super) struct Journal {
    pub(super) memory: MemoryLog,
    /// The writes that the simulator has not received yet. The node owns the log, so they are
    /// shared with the adapter.
    pub(super) writes: Rc<RefCell<Vec<Write>>>,
}

/// One call that changes the log.
pub(crate) enum Write {
    Append(Vec<LogEntry>),
    Truncate(Index),
    HardState(HardState),
    Snapshot(Snapshot),
}

impl Write {
    pub(super) fn apply(&self, memory: &mut MemoryLog) -> Result<()> {
        match self {
            Self::Append(entries) => memory.append(entries),
            Self::Truncate(from) => memory.truncate(*from),
            Self::HardState(state) => memory.set_hard_state(*state),
            Self::Snapshot(snapshot) => memory.apply_snapshot(snapshot),
        }
    }
}

impl Journal {
    fn write(&mut self, write: Write) -> Result<()> {
        write.apply(&mut self.memory)?;
        self.writes.borrow_mut().push(write);
        Ok(())
    }
}

impl RaftLog for Journal {
    fn last_index(&self) -> Index {
        self.memory.last_index()
    }

    fn last_term(&self) -> Term {
        self.memory.last_term()
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        self.memory.term_at(index)
    }

    fn entry(&self, index: Index) -> Option<LogEntry> {
        self.memory.entry(index)
    }

    fn hard_state(&self) -> HardState {
        self.memory.hard_state()
    }

    fn snapshot_index(&self) -> Index {
        self.memory.snapshot_index()
    }

    fn snapshot(&self) -> Option<Snapshot> {
        self.memory.snapshot()
    }

    fn append(&mut self, entries: &[LogEntry]) -> Result<()> {
        self.write(Write::Append(entries.to_vec()))
    }

    fn truncate(&mut self, from: Index) -> Result<()> {
        self.write(Write::Truncate(from))
    }

    fn set_hard_state(&mut self, state: HardState) -> Result<()> {
        self.write(Write::HardState(state))
    }

    fn apply_snapshot(&mut self, snapshot: &Snapshot) -> Result<()> {
        self.write(Write::Snapshot(snapshot.clone()))
    }

    /// The adapter holds back all actions until the writes before them are durable.
    fn sync(&mut self) -> Result<()> {
        Ok(())
    }
}
