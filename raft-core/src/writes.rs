//! Writes to the disk: [`Writes`] collects the next [`Persist`], and remembers what each
//! unacknowledged write makes durable once it is acknowledged. The leader may commit an entry
//! before its own disk holds it (thesis §10.2.1); nobody acknowledges one before.
//!
//! If the disk is full ([`Capacity`]), a refused write returns to the next one. What the log keeps
//! room for (terms and votes, truncations, compactions) is still written, entries wait, and from
//! time to time everything is tried again.

use crate::interface::{LogStart, Persist};
use crate::message::{Body, Message};
use crate::mutation::bug;
use crate::snapshot::SnapshotMeta;
use crate::types::{Entry, HardState, Index, MemberId, Term, WriteNumber};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The most messages that wait for a full disk.
const WAITING_MESSAGES_MAX: usize = 64;
/// Ticks between two attempts to write everything: about a heartbeat.
const RETRY_TICKS: u64 = 3;
/// A leader hands over once its disk has been full for this many ticks, so that one retry may fail.
pub(crate) const HAND_OVER_TICKS: u64 = RETRY_TICKS + 1;

/// Invariants: the numbers in flight are consecutive, and their ends ascend. A truncation clips
/// every end: acknowledging a write must not count for entries that replaced its own (append ABA).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Writes {
    next: Persist,
    /// Whether `next` has anything in it. A message is enough: it waits for the writes before.
    dirty: bool,
    /// The end of the log in the writes issued so far.
    written: Index,
    inflight: VecDeque<PendingWrite>,
    last_number: WriteNumber,
    /// The latest acknowledgement that waits for the disk, and the write it waits for.
    promised: Option<(MemberId, Term, Index)>,
    promised_by: WriteNumber,
    ticks: u64,
    space: Capacity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct PendingWrite {
    number: WriteNumber,
    /// The end of the log that this write makes durable.
    end: Index,
    /// The tick when it was issued.
    since: u64,
    /// The end of the log in the writes before it.
    before: Index,
}

impl Writes {
    pub(crate) fn restore(written: Index) -> Self {
        Self { written, ..Self::default() }
    }

    /// The number that the next write will have.
    pub(crate) const fn upcoming(&self) -> WriteNumber {
        WriteNumber(self.last_number.0 + 1)
    }

    pub(crate) fn hard_state(&mut self, mut hard_state: HardState) {
        bug!(VoteLostWithANewTerm => hard_state.vote = hard_state.vote
            .filter(|_| self.next.hard_state.is_none()));
        self.next.hard_state = Some(hard_state);
        self.dirty = true;
    }

    pub(crate) fn entry(&mut self, entry: Entry) {
        self.next.entries.push(entry);
        self.dirty = true;
    }

    pub(crate) fn entries(&mut self, mut entries: Vec<Entry>) {
        if self.next.entries.is_empty() {
            self.next.entries = entries;
        } else {
            self.next.entries.append(&mut entries);
        }
        self.dirty = true;
    }

    /// Sends `message` once everything before it is durable. A repeated acknowledgement is sent
    /// once: a leader that keeps asking must not pile up messages behind a disk that hangs.
    pub(crate) fn then(&mut self, message: Message) {
        let says = match message.body {
            Body::Appended { matched } => Some((message.to, message.term, matched)),
            _ => None,
        };
        if says.is_some() {
            if self.promised == says && self.waits_for(self.promised_by) {
                return;
            }
            (self.promised, self.promised_by) = (says, self.upcoming());
        }
        // Behind a full disk the oldest message makes room.
        if self.is_full() && self.next.then.len() >= WAITING_MESSAGES_MAX {
            self.next.then.remove(0);
        }
        self.next.then.push(message);
        self.dirty = true;
    }

    /// Drops the entries from `from` on. Those already issued need a record that says so, and
    /// no write in flight may claim them any more.
    pub(crate) fn truncate(&mut self, from: Index) {
        self.next.entries.retain(|entry| entry.id.index < from);
        if from <= self.written {
            let earlier = self.next.truncate.unwrap_or(from);
            self.next.truncate = Some(earlier.min(from));
            bug!(LaterTruncationWins => self.next.truncate = Some(from));
            self.dirty = true;
        }
        bug!(AckByIndex => return);
        for write in &mut self.inflight {
            write.end = write.end.min(from.prev());
        }
    }

    /// The log begins after `start`, an entry that it holds.
    pub(crate) fn compact(&mut self, start: LogStart) {
        self.next.compact = Some(start);
        self.dirty = true;
    }

    /// A snapshot replaces the log: one that was received, or one that the disk already held.
    pub(crate) fn install(&mut self, start: LogStart, received: Option<SnapshotMeta>) {
        self.next.compact = Some(start);
        self.next.snapshot = received;
        self.next.truncate = None;
        self.next.entries.clear();
        self.written = start.id.index;
        self.dirty = true;
        bug!(InstallLeavesWritesInFlight => return);
        for write in &mut self.inflight {
            write.end = Index(0);
        }
    }

    /// Replaces `to` by the next write, if there is anything to write or to say, and room for it.
    #[inline]
    pub(crate) fn take(&mut self, log_end: Index, to: &mut Option<Persist>) {
        fn recycle<T>(used: &mut Vec<T>, next: &mut Vec<T>) {
            if next.capacity() == 0 {
                used.clear();
                core::mem::swap(used, next);
            }
        }
        if let Some(used) = to {
            recycle(&mut used.entries, &mut self.next.entries);
            recycle(&mut used.then, &mut self.next.then);
            *to = None;
        }
        if !self.dirty {
            return;
        }
        match self.space.fits() {
            Fits::Nothing => {}
            Fits::AllButEntries if !self.next.entries.is_empty() => {
                *to = self.take_all_but_entries();
            }
            Fits::AllButEntries | Fits::All => {
                self.space.tried();
                self.dirty = false;
                let persist = to.insert(core::mem::take(&mut self.next));
                bug!(TermAndVoteApart => self.next.hard_state = (persist.hard_state.as_mut())
                    .filter(|_| !persist.then.is_empty())
                    .map(|state| HardState { vote: state.vote.take(), ..*state }));
                persist.number = self.issue(log_end);
            }
        }
    }

    /// The next write without its entries, and with the messages that do not need them.
    #[cold]
    fn take_all_but_entries(&mut self) -> Option<Persist> {
        let next = &mut self.next;
        let written = next.entries.first().expect("checked by the caller").id.index.prev();
        let (then, waiting) =
            core::mem::take(&mut next.then).into_iter().partition(|message| match message.body {
                Body::Voted(_) => true,
                Body::Appended { matched } => matched <= written,
                _ => false,
            });
        next.then = waiting;
        let persist = Persist {
            hard_state: next.hard_state.take(),
            snapshot: next.snapshot.take(),
            compact: next.compact.take(),
            truncate: next.truncate.take(),
            then,
            ..Persist::default()
        };
        if persist == Persist::default() {
            return None;
        }
        // The latest acknowledgement may now wait for the write after this one.
        if self.promised_by == self.upcoming()
            && self.promised.is_some_and(|(_, _, matched)| matched > written)
        {
            self.promised_by.0 += 1;
        }
        Some(Persist { number: self.issue(written), ..persist })
    }

    /// Numbers a write that makes the log durable up to `end`.
    #[inline]
    fn issue(&mut self, end: Index) -> WriteNumber {
        self.last_number.0 += 1;
        let (number, since) = (self.last_number, self.ticks);
        self.inflight.push_back(PendingWrite { number, end, since, before: self.written });
        self.written = end;
        number
    }

    /// The disk was too full for the last write, which now counts as never issued.
    ///
    /// # Panics
    /// When it was not the last write, or something was added to the next one since.
    pub(crate) fn refused(&mut self, persist: Persist) {
        let write = self.inflight.pop_back().expect("a write that was issued");
        assert!(
            write.number == persist.number && persist.number == self.last_number,
            "only the last write can be refused"
        );
        let next = &mut self.next;
        let nothing_since = next.hard_state.is_none()
            && next.compact.is_none()
            && next.truncate.is_none()
            && (next.entries.is_empty() || persist.entries.is_empty());
        assert!(nothing_since, "a refusal is reported before anything else");
        let fits = if persist.entries.is_empty() { Fits::Nothing } else { Fits::AllButEntries };
        self.space.refused(self.ticks, fits);
        self.last_number.0 -= 1;
        self.promised_by = self.promised_by.min(persist.number);
        self.written = write.before;
        let mut persist = persist;
        bug!(RefusedWriteLosesItsVote => persist.hard_state = None);
        persist.entries.append(&mut next.entries);
        persist.then.append(&mut next.then);
        *next = persist;
        self.dirty = true;
    }

    /// Whether there is anything to write or to say.
    pub(crate) const fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Whether the disk was full when it was last asked to write.
    pub(crate) const fn is_full(&self) -> bool {
        matches!(self.space, Capacity::Full { .. })
    }

    /// For how many ticks the disk has been full.
    pub(crate) fn full_for(&self) -> Option<u64> {
        match self.space {
            Capacity::Full { since, .. } => Some(self.ticks - since),
            Capacity::Enough | Capacity::Tried { .. } => None,
        }
    }

    /// The end of the log in the writes issued so far.
    pub(crate) const fn written(&self) -> Index {
        self.written
    }

    /// An entry that waits to be issued.
    pub(crate) fn waiting(&self, index: Index) -> Option<&Entry> {
        let first = self.next.entries.first()?.id.index;
        self.next.entries.get(usize::try_from(index.0.checked_sub(first.0)?).ok()?)
    }

    pub(crate) fn tick(&mut self) {
        self.ticks += 1;
        self.space.tick(self.ticks, self.dirty);
    }

    /// Whether this write is not acknowledged yet.
    pub(crate) fn waits_for(&self, number: WriteNumber) -> bool {
        number > self.last_number
            || self.inflight.front().is_some_and(|write| write.number <= number)
    }

    /// The age in ticks of the oldest unacknowledged write.
    pub(crate) fn oldest(&self) -> u64 {
        self.inflight.front().map_or(0, |write| self.ticks - write.since)
    }

    /// All writes up to `number` are durable. Returns how much of the log that covers; `None` for a
    /// repeated acknowledgement.
    ///
    /// # Panics
    /// When `number` was never issued: a driver that acknowledges writes it was not asked for
    /// would lose data.
    pub(crate) fn persisted(&mut self, number: WriteNumber) -> Option<Index> {
        assert!(number <= self.last_number, "write {number} was never asked for");
        let mut end = None;
        while let Some(write) = self.inflight.front().copied() {
            if write.number > number {
                break;
            }
            end = Some(write.end);
            self.inflight.pop_front();
        }
        end
    }
}

/// Whether the disk has room for a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Capacity {
    /// As far as is known.
    #[default]
    Enough,
    /// The last write was refused.
    Full {
        /// The tick of the first refusal.
        since: u64,
        fits: Fits,
    },
    /// Everything was issued again, and may be refused again.
    Tried { since: u64 },
}

/// What can be issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fits {
    Nothing,
    /// What the log keeps room for.
    AllButEntries,
    All,
}

impl Capacity {
    const fn fits(self) -> Fits {
        match self {
            Self::Full { fits, .. } => fits,
            Self::Enough | Self::Tried { .. } => Fits::All,
        }
    }

    /// Everything that waited is issued.
    const fn tried(&mut self) {
        *self = match *self {
            Self::Full { since, .. } => Self::Tried { since },
            Self::Enough | Self::Tried { .. } => Self::Enough,
        };
    }

    /// The last write was refused; `fits` may still be written.
    const fn refused(&mut self, now: u64, fits: Fits) {
        let since = match *self {
            Self::Full { since, .. } | Self::Tried { since } => since,
            Self::Enough => now,
        };
        *self = Self::Full { since, fits };
    }

    const fn tick(&mut self, now: u64, waiting: bool) {
        *self =
            match *self {
                Self::Full { since, .. } if (now - since).is_multiple_of(RETRY_TICKS) => {
                    if waiting { Self::Full { since, fits: Fits::All } } else { Self::Enough }
                }
                Self::Tried { .. } => Self::Enough,
                other => other,
            };
    }
}
