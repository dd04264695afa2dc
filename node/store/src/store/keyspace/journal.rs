//! `Journal`: the names of a store's keys, ordered by their latest write. A write appends the key's
//! name, and marks the key's previous entry as dead by clearing one bit. With a sorted map instead,
//! both steps would need a search through uncached memory.

use holm_raft_core::limit::{self, Limit};
use holm_state::collections::packed::varint;
use holm_state::collections::tree::Tree;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

/// A run is closed after this many entries, or once it reaches `RUN_BYTES`.
const RUN_ENTRIES: u64 = 512;
const RUN_BYTES: usize = 16 << 10;
/// The number of entries between two indexed entries of the open run.
const INDEX_INTERVAL: u64 = 8;
/// A closed run is compacted once more than one in this many of its bytes are dead.
const DEAD_BYTES_ONE_IN: usize = 3;
/// The size of a word of [`LiveBits`], and the number of words.
const WORD_BITS: u64 = 64;
const WORD_COUNT: u64 = RUN_ENTRIES / WORD_BITS;

/// An append-only list of key names, split into *runs* of consecutive entries. Full runs are in
/// `closed`, keyed by the slot (address) of their first entry, even after that entry is removed.
#[derive(Clone, Default)]
pub(super) struct Journal {
    closed: Tree<Slot, Run<Arc<[u8]>>>,
    open: Option<(Slot, Run<Vec<u8>>)>,
    /// A sparse index of the open run, as revisions and offsets, because watchers read its end.
    open_index: Vec<(u64, usize)>,
    /// The slot for the next entry, if that entry has the same revision as the previous one.
    next: Slot,
}

/// The address of a journal entry. Slots differ between members and are not stored in snapshots.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    pub(super) revision: u64,
    /// The entry's position, counted from the start of the run in which its revision began.
    pub(super) nth: u64,
}

/// A sequence of consecutive journal entries. Each entry is three varints followed by the key's
/// name:
///
/// ```text
/// │ position in the run │ revision minus the run's first revision │ name length │ name │
/// ```
#[derive(Clone, Default)]
struct Run<B> {
    bytes: B,
    live: LiveBits,
    /// The number of bytes that belong to removed entries.
    dead_bytes: usize,
}

/// A bitmap with one bit per position in a run, set while the entry is live.
#[derive(Clone, Copy, Default)]
struct LiveBits([u64; 8]);

impl Journal {
    /// Returns the revision of the latest write, or 0 if there was none.
    pub(super) const fn last_revision(&self) -> u64 {
        self.next.revision
    }

    /// Appends an entry for the key `name`, and returns the entry's slot (its address). Entries are
    /// stored in runs of bounded size; a full run is moved to `closed`. Entries must arrive ordered
    /// by revision, then by name.
    pub(super) fn push(&mut self, revision: u64, name: &[u8]) -> Slot {
        // A slot is a revision and a counter, `nth`. The counter modulo `RUN_ENTRIES` is the
        // entry's position in its run.
        let position = self.next.nth % RUN_ENTRIES;
        // Within one revision, `nth` keeps counting across runs, so that slots stay unique.
        let nth = if revision == self.next.revision { self.next.nth } else { position };
        let slot = Slot { revision, nth };

        // `open` is the run being filled, and `start` is that run's first slot.
        let (start, run) = self.open.get_or_insert_with(|| (slot, Run::default()));
        if position.is_multiple_of(INDEX_INTERVAL) {
            self.open_index.push((revision, run.bytes.len()));
        }

        for number in slot.header(*start, name) {
            varint::write(number, |byte| run.bytes.push(byte));
        }
        run.bytes.extend_from_slice(name);
        // The bit was clear, so this marks the entry as live.
        run.live.flip(position);
        self.next = Slot { revision, nth: nth + 1 };

        if position + 1 == RUN_ENTRIES
            || limit::is_reached(Limit::JournalRunBytes, run.bytes.len(), RUN_BYTES)
        {
            self.closed.insert(*start, run.compacted());
            self.open = None;
            self.open_index.clear();
            // If the run was closed early for its size, skip its unused positions.
            self.next.nth = self.next.nth.next_multiple_of(RUN_ENTRIES);
        }
        slot
    }

    /// Marks the entry at `slot` as dead in its run. A closed run is dropped when all its entries
    /// are dead, and compacted when over a third of its bytes are dead.
    pub(super) fn remove(&mut self, slot: Slot, name: &[u8]) {
        // The open run, which is still being filled, holds all slots from its `start` on.
        if let Some((start, run)) = self.open.as_mut().filter(|(start, _)| *start <= slot) {
            return run.remove(slot.header(*start, name), name);
        }

        let (&start, run) = self.closed.floor_mut(&slot).expect("the slot is in use");
        run.remove(slot.header(start, name), name);
        if run.dead_bytes == run.bytes.len() {
            self.closed.remove_present(&start);
        } else if run.dead_bytes > run.bytes.len() / DEAD_BYTES_ONE_IN {
            *run = run.compacted();
        }
    }

    /// Loads the runs that hold `slots` into the CPU cache, ahead of removing those entries.
    pub(super) fn prefetch(&self, slots: &[Slot]) {
        let runs = self.closed.floors(slots).into_iter().flatten();
        // The result is meaningless: reading one field of each run loads it, and `black_box` keeps
        // the reads.
        std::hint::black_box(runs.fold(0, |bits, (_, run)| bits | run.dead_bytes));
    }

    /// Iterates over the live entries after `(revision, name)`. Without a name, starts at the first
    /// entry of `revision`.
    pub(super) fn after(
        &self,
        revision: u64,
        name: Option<&[u8]>,
    ) -> impl Iterator<Item = (u64, &[u8])> + use<'_> {
        let is_before = |entry: &(u64, &[u8])| {
            let (entry_revision, entry_name) = *entry;
            (entry_revision, Some(entry_name)) <= (revision, name)
        };

        // Entries are stored in runs (blocks), keyed by their first slot: full runs in `closed`,
        // and the last run in `open`. Start at the run that may hold the first entry of `revision`.
        let from = self.closed.floor(&Slot { revision, nth: 0 });
        let closed = self.closed.range(from.map_or(Unbounded, |(start, _)| Included(start)));
        let closed = closed.map(|(start, run)| run.live.entries(*start, &run.bytes));

        // If the open run has an indexed entry before `revision`, start there instead.
        let earlier_count = self.open_index.partition_point(|(indexed, _)| *indexed < revision);
        let (offset, closed) = match self.open_index[..earlier_count].last() {
            Some((_, offset)) => (*offset, None),
            None => (0, Some(closed)),
        };
        let open = self
            .open
            .iter()
            .map(move |(start, run)| run.live.entries(*start, &run.bytes[offset..]));
        let mut runs = closed.into_iter().flatten().chain(open).peekable();

        // One revision may span many runs, so skip to the last run that starts before the cursor.
        let mut first = None;
        while let Some(run) =
            runs.next_if(|run| run.clone().next().is_some_and(|entry| is_before(&entry)))
        {
            first = Some(run);
        }
        let mut entries = first.into_iter().chain(runs).flatten().peekable();

        // Skip the remaining entries up to the cursor.
        while entries.next_if(is_before).is_some() {}
        entries
    }
}

impl Slot {
    /// Returns the header fields of the journal entry at this slot: its position in its run of
    /// entries, its revision relative to `run_start` (the run's first slot), and the name's length.
    const fn header(self, run_start: Self, name: &[u8]) -> [u64; 3] {
        [self.nth % RUN_ENTRIES, self.revision - run_start.revision, name.len() as u64]
    }
}

impl<B: AsRef<[u8]>> Run<B> {
    /// Marks the entry with this header and name as dead, and adds its size to `dead_bytes`.
    fn remove(&mut self, header: [u64; 3], name: &[u8]) {
        let [position, ..] = header;
        assert!(self.live.is_set(position), "the slot is in use");
        self.live.flip(position);
        self.dead_bytes += header.into_iter().map(varint::len).sum::<usize>() + name.len();
    }

    /// Returns a copy of the run without its removed entries.
    fn compacted(&self) -> Run<Arc<[u8]>> {
        let bytes = self.bytes.as_ref();
        let mut live_bytes = Vec::with_capacity(bytes.len() - self.dead_bytes);
        let mut offset = 0;
        let mut copied_to = 0;

        // `copied_to - live_bytes.len()` is the number of dead bytes skipped so far. Once all are
        // skipped, the rest is copied in one piece.
        while copied_to - live_bytes.len() < self.dead_bytes {
            let start = offset;
            let entry = read_entry(bytes, &mut offset);
            if !self.live.is_set(entry.position) {
                live_bytes.extend_from_slice(&bytes[copied_to..start]);
                copied_to = offset;
            }
        }

        live_bytes.extend_from_slice(&bytes[copied_to..]);
        Run { bytes: live_bytes.into(), live: self.live, dead_bytes: 0 }
    }
}

impl LiveBits {
    const fn is_set(&self, position: u64) -> bool {
        self.0[(position / WORD_BITS % WORD_COUNT) as usize] & 1 << (position % WORD_BITS) != 0
    }

    const fn flip(&mut self, position: u64) {
        self.0[(position / WORD_BITS % WORD_COUNT) as usize] ^= 1 << (position % WORD_BITS);
    }

    /// Iterates over the revisions and names of a run's live entries.
    fn entries(self, run_start: Slot, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> + Clone {
        let mut offset = 0;
        std::iter::from_fn(move || (offset < bytes.len()).then(|| read_entry(bytes, &mut offset)))
            .filter(move |entry| self.is_set(entry.position))
            .map(move |entry| (run_start.revision + entry.revision_offset, entry.name))
    }
}

/// A decoded entry of a [`Run`].
struct Entry<'a> {
    position: u64,
    /// The entry's revision minus the first revision of its run.
    revision_offset: u64,
    name: &'a [u8],
}

/// Reads the entry at `offset` and advances `offset`.
#[inline]
fn read_entry<'a>(bytes: &'a [u8], offset: &mut usize) -> Entry<'a> {
    let position = varint::read(bytes, offset);
    let revision_offset = varint::read(bytes, offset);
    let len = varint::read_len(bytes, offset);

    let name = &bytes[*offset..*offset + len];
    *offset += len;
    Entry { position, revision_offset, name }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::split_mix;
    use std::collections::BTreeMap;
    use std::ops::Bound::Excluded;

    #[test]
    fn journal_matches_sorted_map_model() {
        let mut seed = 21;
        let mut below = |end: u64| usize::try_from(split_mix(&mut seed) % end).unwrap();
        let (mut journal, mut model, mut all) = (Journal::default(), BTreeMap::new(), Vec::new());
        for revision in (1..600).map(|step| step * step) {
            // Some revisions span several runs, and some names are long enough to close a run.
            for nth in 0..[1, below(9), below(1_500)][below(41) / 20] {
                let mut name = nth.to_be_bytes().to_vec();
                name.resize([8, RUN_BYTES][below(1_000) / 999], 0);
                model.insert((revision, name.clone()), journal.push(revision, &name));
                all.push((revision, name));
            }
            let (cursor_revision, name) =
                all.get(below(all.len() as u64 + 1)).cloned().unwrap_or_default();
            for _ in 0..below(40).min(all.len()) {
                let entry = all.swap_remove(below(all.len() as u64));
                journal.remove(model.remove(&entry).unwrap(), &entry.1);
            }
            for name in [None, Some(&name[..])] {
                let after =
                    (Excluded((cursor_revision, name.unwrap_or_default().to_vec())), Unbounded);
                let expected = model
                    .range(after)
                    .map(|((entry_revision, name), _)| (*entry_revision, &name[..]));
                assert!(
                    journal.after(cursor_revision, name).eq(expected),
                    "after {cursor_revision}"
                );
            }
            let latest = model.range((revision, Vec::new())..).map(|(it, _)| (it.0, &it.1[..]));
            assert!(journal.after(revision, None).eq(latest), "at {revision}");
            assert!(journal.closed.values().all(|run| run.dead_bytes * 3 <= run.bytes.len()));
        }
        assert!(journal.closed.len() > 3);
        model.into_iter().for_each(|((_, name), slot)| journal.remove(slot, &name));
        assert!(journal.closed.is_empty() && journal.after(0, None).next().is_none());
    }
}
