//! A storage for `omnipaxos` that also records its writes, for the simulated disk.

use omnipaxos::ballot_leader_election::Ballot;
use omnipaxos::storage::{Entry, StopSign, Storage, StorageOp, StorageResult};
use omnipaxos_storage::memory_storage::MemoryStorage;
use std::cell::RefCell;
use std::rc::Rc;

/// A storage that also records its writes.
pub(super) struct Journal<T: Entry> {
    pub(super) memory: MemoryStorage<T>,
    pub(super) calls: Rc<RefCell<Vec<Call<T>>>>,
}

/// A storage call that a restart can repeat.
pub(super) type Call<T> = Box<dyn Fn(&mut MemoryStorage<T>) -> StorageResult<()>>;

/// Implements the reads and the simple writes of `Storage` by delegation.
macro_rules! delegate {
    (
        reads { $($read:ident($($key:ident),*) -> $value:ty;)* }
        writes { $($write:ident($($name:ident: $type:ty),*);)* }
    ) => {
        $(fn $read(&self, $($key: usize),*) -> StorageResult<$value> {
            self.memory.$read($($key),*)
        })*
        $(fn $write(&mut self, $($name: $type),*) -> StorageResult<()> {
            let call: Call<T> = Box::new(move |memory| memory.$write($($name.clone()),*));
            call(&mut self.memory)?;
            self.calls.borrow_mut().push(call);
            Ok(())
        })*
    };
}

impl<T: Entry + 'static> Storage<T> for Journal<T> {
    delegate! {
        reads {
            get_decided_idx() -> usize; get_log_len() -> usize; get_compacted_idx() -> usize;
            get_entries(from, to) -> Vec<T>; get_suffix(from) -> Vec<T>;
            get_accepted_round() -> Option<Ballot>; get_promise() -> Option<Ballot>;
            get_stopsign() -> Option<StopSign>; get_snapshot() -> Option<T::Snapshot>;
        }
        writes {
            append_entry(entry: T); append_entries(entries: Vec<T>);
            append_on_prefix(from: usize, entries: Vec<T>); set_decided_idx(index: usize);
            set_promise(ballot: Ballot); set_accepted_round(ballot: Ballot); trim(index: usize);
            set_compacted_idx(index: usize); set_stopsign(sign: Option<StopSign>);
            set_snapshot(snapshot: Option<T::Snapshot>);
        }
    }

    /// All calls of one step form one write, so these operations are atomic too.
    fn write_atomically(&mut self, operations: Vec<StorageOp<T>>) -> StorageResult<()> {
        for operation in operations {
            match operation {
                StorageOp::AppendEntry(entry) => self.append_entry(entry),
                StorageOp::AppendEntries(entries) => self.append_entries(entries),
                StorageOp::AppendOnPrefix(from, entries) => self.append_on_prefix(from, entries),
                StorageOp::SetPromise(ballot) => self.set_promise(ballot),
                StorageOp::SetDecidedIndex(index) => self.set_decided_idx(index),
                StorageOp::SetAcceptedRound(ballot) => self.set_accepted_round(ballot),
                StorageOp::SetCompactedIdx(index) => self.set_compacted_idx(index),
                StorageOp::Trim(index) => self.trim(index),
                StorageOp::SetStopsign(sign) => self.set_stopsign(sign),
                StorageOp::SetSnapshot(snapshot) => self.set_snapshot(snapshot),
            }?;
        }
        Ok(())
    }
}
