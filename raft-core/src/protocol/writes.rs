//! Asynchronous writes to the log. [`Writes`] collects the next [`Persist`], and tracks up to which
//! index each write in flight makes the log durable. A leader may commit an entry before its own
//! disk holds the entry (thesis §10.2.1), but no member acknowledges an entry before the entry is
//! durable.
//!
//! If the disk is full ([`DiskSpace`]), the refused write is merged back into the next write. The
//! log reserves space for terms, votes, truncations and compactions, so these records are still
//! written. Entries wait in memory, and the whole write is retried periodically. A write that the
//! driver has *deferred* is merged back too, but waits as a whole until the driver asks for it.
//!
//! The entries that wait in memory for space do not count in the member's votes.

use crate::limit::{self, Limit};
use crate::mutation::bug;
use crate::protocol::deadline::{NEXT_TICK, NO_DEADLINE};
use crate::vocabulary::{
    Body, Entry, HardState, Index, LogStart, MemberId, Message, Persist, SnapshotMeta, Term,
    WriteNumber,
};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The maximum number of messages that are queued while the disk is full.
const WAITING_MESSAGES_MAX: usize = 64;
/// The interval in ticks between retries of a write that a full disk refused, about one heartbeat.
const RETRY_TICKS: u64 = 3;
/// The interval grows to about this part of the time for which the disk has been full.
const RETRY_AGE_DIVISOR: u64 = 8;
/// A recovery can take two intervals, because a driver may use the first retry to create a file.
const RETRY_TICKS_MAX: u64 = 16 * RETRY_TICKS;
/// A leader transfers leadership once its disk has been full for this many ticks, which allows for
/// one failed retry.
pub(crate) const FULL_DISK_TRANSFER_TICKS: u64 = RETRY_TICKS + 1;

/// The next write, and the writes in flight.
///
/// Invariants: the numbers of the writes in flight are consecutive, and their end indexes ascend. A
/// truncation caps every end index. Otherwise an old write could complete, and mark as durable the
/// new entries that have replaced its entries at the same indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Writes {
    next: Persist,
    /// Whether `next` has data or messages. A write with only messages is still issued, because the
    /// messages must wait for the earlier writes.
    dirty: bool,
    /// The last log index in the writes issued so far.
    written: Index,
    inflight: VecDeque<PendingWrite>,
    last_number: WriteNumber,
    /// The latest queued acknowledgement, and the write that it waits for.
    pub(crate) pending_ack: Option<Acknowledgement>,
    pending_ack_write: WriteNumber,
    ticks: u64,
    space: DiskSpace,
    /// Whether the driver has deferred the next write, and has not asked for it again.
    is_deferred: bool,
    /// The tick at which the next write was first issued, if the driver has deferred it.
    first_issued_at_tick: Option<u64>,
}

/// Identifies an `Appended` message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Acknowledgement {
    to: MemberId,
    pub(crate) term: Term,
    pub(crate) matched: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct PendingWrite {
    number: WriteNumber,
    /// The last log index that this write makes durable.
    end: Index,
    /// The tick at which the write was issued.
    issued_at_tick: u64,
    /// The last log index in the writes before this one.
    previous_end: Index,
    /// Whether the write has entries or a term. Other writes say little about the time of a sync.
    has_data: bool,
}

impl Writes {
    pub(crate) fn restore(written: Index) -> Self {
        Self { written, ..Self::default() }
    }

    /// Returns the number that the next write will get.
    pub(crate) const fn next_number(&self) -> WriteNumber {
        WriteNumber(self.last_number.0 + 1)
    }

    /// Sets the term and vote of the next write, replacing any value that is not issued yet.
    pub(crate) fn set_hard_state(&mut self, mut hard_state: HardState) {
        bug!(VoteLostOnTermChange => if self.next.hard_state.is_some() { hard_state.vote = None });
        self.next.hard_state = Some(hard_state);
        self.dirty = true;
    }

    pub(crate) fn push_entry(&mut self, entry: Entry) {
        self.next.entries.push(entry);
        self.dirty = true;
    }

    /// Adds entries to the next write.
    pub(crate) fn push_entries(&mut self, mut entries: Vec<Entry>) {
        if self.next.entries.is_empty() {
            self.next.entries = entries;
        } else {
            self.next.entries.append(&mut entries);
        }
        self.dirty = true;
    }

    /// Queues `message` to be sent once all writes so far are durable. Drops a duplicate of a
    /// pending acknowledgement, so that a leader's retries do not pile up messages behind a stalled
    /// disk.
    pub(crate) fn push_message(&mut self, message: Message) {
        if let Body::Appended { matched } = message.body {
            let ack = Some(Acknowledgement { to: message.to, term: message.term, matched });
            if self.pending_ack == ack && self.is_pending(self.pending_ack_write) {
                return;
            }
            self.pending_ack = ack;
            self.pending_ack_write = self.next_number();
        }

        // `then` holds the messages to send after the write. While the disk is full, that queue is
        // bounded, and the oldest message is dropped.
        if self.is_full()
            && limit::is_reached(Limit::WaitingMessages, self.next.then.len(), WAITING_MESSAGES_MAX)
        {
            self.next.then.remove(0);
        }

        self.next.then.push(message);
        self.dirty = true;
    }

    /// Discards the entries from index `from` on. Entries that were already issued need a
    /// truncation record, and writes in flight must no longer count as making those indexes
    /// durable.
    pub(crate) fn truncate(&mut self, from: Index) {
        self.next.entries.retain(|entry| entry.id.index < from);
        if from <= self.written {
            let earlier_truncation = self.next.truncate.unwrap_or(from);
            self.next.truncate = Some(earlier_truncation.min(from));
            bug!(LaterTruncationWins => self.next.truncate = Some(from));
            self.dirty = true;
        }

        bug!(AckByIndex => return);
        for write in &mut self.inflight {
            write.end = write.end.min(from.prev());
        }
    }

    /// Queues a compaction up to `start`, which must be an entry of the log.
    pub(crate) fn compact(&mut self, start: LogStart) {
        self.next.compact = Some(start);
        self.dirty = true;
    }

    /// Queues the replacement of the log with a snapshot. `received` is the metadata of a snapshot
    /// from the leader, or `None` for a snapshot that was already installed on disk.
    pub(crate) fn install(&mut self, start: LogStart, received: Option<SnapshotMeta>) {
        self.next.compact = Some(start);
        self.next.snapshot = received;
        self.next.truncate = None;
        self.next.entries.clear();
        self.written = start.id.index;
        self.dirty = true;

        // The driver must install the snapshot at once, even if it then hands the write back.
        self.resume();
        if let DiskSpace::Full { writable: writable @ Writable::Nothing, .. } = &mut self.space {
            *writable = Writable::AllButEntries;
        }
        bug!(InstallLeavesWritesInFlight => return);

        // The writes in flight belong to the replaced log, so they make no index durable.
        for write in &mut self.inflight {
            write.end = Index(0);
        }
    }

    /// Moves the next write into `slot`, for the driver to execute. `log_end` is the log's last
    /// index. While the disk is full, only the parts that the disk can still store are issued. The
    /// slot becomes `None` if nothing can be issued.
    #[inline]
    pub(crate) fn take_next(&mut self, log_end: Index, slot: &mut Option<Persist>) {
        /// Gives the allocation of `recycled` to `next`, unless `next` already has one.
        fn recycle<T>(recycled: &mut Vec<T>, next: &mut Vec<T>) {
            if next.capacity() == 0 {
                recycled.clear();
                core::mem::swap(recycled, next);
            }
        }

        if let Some(recycled) = slot {
            recycle(&mut recycled.entries, &mut self.next.entries);
            recycle(&mut recycled.then, &mut self.next.then);
            *slot = None;
        }

        if !self.is_dirty() {
            return;
        }
        match self.space.writable() {
            Writable::Nothing => {}
            Writable::AllButEntries if !self.next.entries.is_empty() => {
                *slot = Some(self.take_all_but_entries());
            }
            Writable::AllButEntries | Writable::All => self.issue_whole(log_end, slot),
        }
    }

    /// Issues the next write in full. After a refusal by a full disk, this is a retry.
    #[inline]
    fn issue_whole(&mut self, log_end: Index, slot: &mut Option<Persist>) {
        self.space.on_whole_write_issued();
        self.dirty = false;

        let persist = slot.insert(core::mem::take(&mut self.next));
        bug!(TermAndVoteApart => self.next.hard_state = persist.split_off_vote());
        persist.number = self.issue(persist, log_end);
    }

    /// Issues the part of the next write that a full disk can still store: everything except the
    /// entries and the messages that must wait for those entries.
    #[cold]
    fn take_all_but_entries(&mut self) -> Persist {
        let next = &mut self.next;
        let written = next.entries.first().expect("checked by the caller").id.index.prev();

        let (then, held_messages) = core::mem::take(&mut next.then)
            .into_iter()
            .partition(|message| precedes_entries(message, written));
        next.then = held_messages;

        let persist = Persist {
            hard_state: next.hard_state.take(),
            snapshot: next.snapshot.take(),
            compact: next.compact.take(),
            truncate: next.truncate.take(),
            then,
            ..Persist::default()
        };

        // An acknowledgement of the held entries now waits for the write after this one.
        if self.pending_ack_write == self.next_number()
            && self.pending_ack.is_some_and(|ack| ack.matched > written)
        {
            self.pending_ack_write.0 += 1;
        }

        Persist { number: self.issue(&persist, written), ..persist }
    }

    /// Registers a write in flight that makes the log durable up to `end`, and returns the write's
    /// number.
    #[inline]
    fn issue(&mut self, persist: &Persist, end: Index) -> WriteNumber {
        self.last_number.0 += 1;
        let number = self.last_number;
        let issued_at_tick = self.first_issued_at_tick.take().unwrap_or(self.ticks);
        self.inflight.push_back(PendingWrite {
            number,
            end,
            issued_at_tick,
            previous_end: self.written,
            has_data: !persist.entries.is_empty() || persist.hard_state.is_some(),
        });

        self.written = end;
        number
    }

    /// Takes back a write that a full disk has refused.
    pub(crate) fn on_disk_full(&mut self, persist: Persist) {
        // If even a write without entries was refused, the disk accepts nothing.
        let writable =
            if persist.entries.is_empty() { Writable::Nothing } else { Writable::AllButEntries };
        self.space.on_refused(self.ticks, writable);

        self.take_back(persist);
    }

    /// Takes back a write until [`resume`](Self::resume). It keeps its age, so that a stalled disk
    /// is still noticed.
    pub(crate) fn defer(&mut self, persist: Persist) {
        self.is_deferred = true;
        self.first_issued_at_tick = self.inflight.back().map(|write| write.issued_at_tick);
        self.take_back(persist);
    }

    pub(crate) const fn resume(&mut self) {
        self.is_deferred = false;
    }

    /// Merges a write back into the next write, as if it had never been issued.
    ///
    /// # Panics
    /// Panics if `persist` is not the most recent write, or if state was added to the next write in
    /// the meantime.
    fn take_back(&mut self, persist: Persist) {
        let write = self.inflight.pop_back().expect("a write that was issued");
        assert!(
            write.number == persist.number && persist.number == self.last_number,
            "only the last write can be refused"
        );

        let next = &self.next;
        let is_next_untouched = next.hard_state.is_none()
            && next.compact.is_none()
            && next.truncate.is_none()
            && (next.entries.is_empty() || persist.entries.is_empty());
        assert!(is_next_untouched, "a refusal is reported before anything else");

        self.last_number.0 -= 1;

        // The refused write's number is reused, so a queued acknowledgement now waits for that
        // number at the latest.
        self.pending_ack_write = self.pending_ack_write.min(persist.number);
        self.written = write.previous_end;
        self.requeue(persist);
    }

    /// Puts a refused write in front of the next write's entries and messages.
    fn requeue(&mut self, mut refused: Persist) {
        bug!(RefusedWriteLosesItsVote => refused.hard_state = None);
        refused.entries.append(&mut self.next.entries);
        refused.then.append(&mut self.next.then);
        self.next = refused;
        self.dirty = true;
    }

    /// Whether a write can be issued now.
    pub(crate) fn is_dirty(&self) -> bool {
        self.dirty
            && !self.is_deferred
            && match self.space.writable() {
                Writable::All => true,
                Writable::AllButEntries => self.has_more_than_entries(),
                Writable::Nothing => false,
            }
    }

    /// Whether the next write has a part that need not wait for its entries.
    #[cold]
    fn has_more_than_entries(&self) -> bool {
        let Persist { hard_state, snapshot, compact, truncate, entries, then, .. } = &self.next;
        let Some(first) = entries.first() else { return true };

        hard_state.is_some()
            || snapshot.is_some()
            || compact.is_some()
            || truncate.is_some()
            || then.iter().any(|message| precedes_entries(message, first.id.index.prev()))
    }

    /// Returns the ticks until a refused write is retried, or until a retry counts as accepted.
    pub(crate) fn deadline(&self) -> u32 {
        match self.space {
            DiskSpace::Available => NO_DEADLINE,
            DiskSpace::Full { since, .. } => {
                let full_ticks = self.ticks - since;
                let interval = retry_interval_ticks(full_ticks);
                u32::try_from(interval - full_ticks % interval).unwrap_or(NEXT_TICK)
            }
            DiskSpace::Retried { .. } => NEXT_TICK,
        }
    }

    /// Whether the disk was too full for the most recent attempt to write.
    pub(crate) const fn is_full(&self) -> bool {
        matches!(self.space, DiskSpace::Full { .. })
    }

    /// Whether the disk was too full even for a write without entries.
    pub(crate) const fn refuses_everything(&self) -> bool {
        matches!(self.space, DiskSpace::Full { writable: Writable::Nothing, .. })
    }

    /// Returns the number of ticks for which the disk has been full, or `None` if the disk is not
    /// full.
    pub(crate) fn full_for_ticks(&self) -> Option<u64> {
        match self.space {
            DiskSpace::Full { since, .. } => Some(self.ticks - since),
            DiskSpace::Available | DiskSpace::Retried { .. } => None,
        }
    }

    /// Returns the last log index in the writes issued so far.
    pub(crate) const fn written(&self) -> Index {
        self.written
    }

    /// Returns the first of the entries that wait in memory because the disk is full.
    pub(crate) fn first_held_index(&self) -> Option<Index> {
        self.next.entries.first().filter(|_| self.is_full()).map(|entry| entry.id.index)
    }

    /// Drops the queued acknowledgements of those entries.
    pub(crate) fn cancel_held_acknowledgements(&mut self) {
        let Some(first) = self.first_held_index() else { return };
        self.next.then.retain(
            |message| !matches!(message.body, Body::Appended { matched } if matched >= first),
        );
        self.pending_ack = None;
    }

    /// Returns the entry at `index` if the entry is waiting in the next write.
    pub(crate) fn unwritten_entry(&self, index: Index) -> Option<&Entry> {
        let first = self.next.entries.first()?.id.index;
        let offset = usize::try_from(index.0.checked_sub(first.0)?).ok()?;
        self.next.entries.get(offset)
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        self.space.tick(self.ticks, self.dirty);
    }

    /// Whether the write with this number is not durable yet.
    pub(crate) fn is_pending(&self, number: WriteNumber) -> bool {
        number > self.last_number
            || self.inflight.front().is_some_and(|write| write.number <= number)
    }

    /// Whether a write was issued and is not acknowledged yet.
    pub(crate) fn has_issued_write(&self) -> bool {
        self.oldest_issued_at_tick().is_some()
    }

    /// The age in ticks of the oldest unacknowledged write.
    pub(crate) fn oldest_write_age_ticks(&self) -> u64 {
        self.oldest_issued_at_tick().map_or(0, |tick| self.ticks - tick)
    }

    fn oldest_issued_at_tick(&self) -> Option<u64> {
        let in_flight = self.inflight.front().map(|write| write.issued_at_tick);
        in_flight.or(self.first_issued_at_tick)
    }

    /// Returns the age in ticks of the oldest unacknowledged write with data, up to `number`.
    pub(crate) fn age_of_data_up_to(&self, number: WriteNumber) -> Option<u64> {
        let mut writes = self.inflight.iter().take_while(|write| write.number <= number);
        writes.find(|write| write.has_data).map(|write| self.ticks - write.issued_at_tick)
    }

    /// Records that all writes up to `number` are durable. Returns the log index up to which these
    /// writes reach, or `None` for a duplicate acknowledgement.
    ///
    /// # Panics
    /// Panics if `number` was never issued, because such a driver bug would lose data.
    pub(crate) fn on_persisted(&mut self, number: WriteNumber) -> Option<Index> {
        assert!(number <= self.last_number, "write {number} was never issued");

        let mut end = None;
        while let Some(write) = self.inflight.front()
            && write.number <= number
        {
            end = Some(write.end);
            self.inflight.pop_front();
        }
        end
    }
}

/// Whether a message may be sent although the entries after `written` wait for space.
fn precedes_entries(message: &Message, written: Index) -> bool {
    match message.body {
        Body::Voted(_) => true,
        Body::Appended { matched } => matched <= written,
        _ => false,
    }
}

/// Returns the time between retries. It doubles, so that a disk that stays full costs little.
fn retry_interval_ticks(full_ticks: u64) -> u64 {
    let factor = (full_ticks / (RETRY_AGE_DIVISOR * RETRY_TICKS)).max(1);
    (RETRY_TICKS << factor.ilog2()).min(RETRY_TICKS_MAX)
}

/// The core's knowledge of whether the disk is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum DiskSpace {
    /// No write has been refused recently.
    #[default]
    Available,
    /// The last write was refused.
    Full {
        /// The tick of the first refusal.
        since: u64,
        writable: Writable,
    },
    /// The whole write was issued again after a refusal, and may be refused again.
    Retried { since: u64 },
}

/// The parts of the next write that may be issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Writable {
    Nothing,
    /// The parts for which the log reserves space.
    AllButEntries,
    All,
}

impl DiskSpace {
    /// Returns the parts of the next write that the disk is expected to accept.
    const fn writable(self) -> Writable {
        match self {
            Self::Full { writable, .. } => writable,
            Self::Available | Self::Retried { .. } => Writable::All,
        }
    }

    /// Records that the pending write was issued in full, with no part held back. If the disk had
    /// no space before, that write is a retry.
    const fn on_whole_write_issued(&mut self) {
        *self = match *self {
            Self::Full { since, .. } => Self::Retried { since },
            Self::Available | Self::Retried { .. } => Self::Available,
        };
    }

    /// Records that a write was refused at tick `now`. `writable` specifies the parts that may
    /// still be written.
    const fn on_refused(&mut self, now: u64, writable: Writable) {
        let since = match *self {
            Self::Full { since, .. } | Self::Retried { since } => since,
            Self::Available => now,
        };
        *self = Self::Full { since, writable };
    }

    /// Advances to tick `now`. While the disk is full, allows a retry of the whole pending write
    /// at growing intervals. The disk counts as available again if nothing is left to retry, or if
    /// the retry was not refused.
    fn tick(&mut self, now: u64, has_pending_write: bool) {
        *self = match *self {
            Self::Full { since, .. }
                if (now - since).is_multiple_of(retry_interval_ticks(now - since)) =>
            {
                if has_pending_write {
                    Self::Full { since, writable: Writable::All }
                } else {
                    Self::Available
                }
            }
            Self::Retried { .. } => Self::Available,
            other => other,
        };
    }
}
