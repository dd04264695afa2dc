//! The driver and its log: it writes, syncs in the background, and sends the messages that waited
//! for a write once that is durable.

use super::{Driver, log_failed};
use crate::config::measures::Measures;
use crate::config::stop::Stop;
use holm_raft_core::{EntryId, Event, Index, Message, Persist, WriteNumber, bug};
use holm_wal::{Batch, CommitNote, Done, Job};
use std::io;

/// How often the commit index is noted between two ticks. A note costs a system call, and may wake
/// a thread; under load, one for each write would slow down all of them.
const NOTES_MAX: u8 = 2;

/// The result of a disk job.
pub(crate) enum DiskEvent {
    Synced(io::Result<()>),
    SnapshotSaved(io::Result<()>),
    SnapshotVerified(io::Result<()>),
    ChunksStored(io::Result<()>),
}

/// Messages that wait until a write is durable.
pub(crate) struct AfterSync {
    write: WriteNumber,
    messages: Vec<Message>,
}

/// Notes the commit index for the next start.
pub(crate) struct CommitNotes {
    note: CommitNote,
    /// The index that is noted, or about to be.
    noted: Index,
    /// How many notes are left until the next tick.
    left: u8,
}

impl CommitNotes {
    pub(crate) fn new(note: CommitNote, noted: Index) -> Self {
        Self { note, noted, left: NOTES_MAX }
    }

    pub(super) const fn allow_more(&mut self) {
        self.left = NOTES_MAX;
    }

    /// Notes an entry, unless a later one is noted, a note is under way, or none is left.
    fn job(&mut self, last: EntryId) -> Option<Job> {
        if last.index <= self.noted || self.left == 0 {
            return None;
        }
        let job = self.note.job(last)?;
        (self.noted, self.left) = (last.index, self.left - 1);
        Some(job)
    }
}

impl Driver {
    /// Writes what the core asks for, and holds its messages until that is durable.
    /// If the disk is full, the write goes back to the core, which asks for it again later.
    pub(super) async fn persist(&mut self, mut persist: Persist) -> Result<(), Stop> {
        if let Some(meta) = persist.snapshot.take() {
            self.install(&meta).await?;
        }
        let batch = Batch::from(&persist);
        // Where the log has no spare file for the next segment, it makes one on this thread: not
        // while the disk hangs. The write is refused no earlier than a leader hands over for the
        // hang (`stalled_write_ticks`): a disk that is only slow must not cost it its role.
        let hangs = self.config.tick * self.config.election_ticks * 4;
        if self.health.has_stalled_for(hangs) && !self.wal.has_place_for(&batch) {
            self.raft.handle(Event::Full(persist));
            return Ok(());
        }
        let number = match self.wal.append(&batch) {
            Ok(number) => number,
            Err(error @ holm_wal::Error::Full { .. }) => {
                self.no_room(&error.to_string());
                self.raft.handle(Event::Full(persist));
                return Ok(());
            }
            Err(error) => return Err(log_failed(&error)),
        };
        assert_eq!(number, persist.number, "the core and the log count the same writes");
        bug!(SentBeforeDurable => for early in persist.then.drain(..) { self.send_message(early) });
        self.tail.wrote(persist.truncate, persist.entries);
        self.held.push_back(AfterSync { write: number, messages: persist.then });
        Ok(())
    }

    /// Starts a sync, if there is something to sync and none is under way. The same job notes the
    /// commit index, which saves waking another thread.
    pub(super) fn start_sync(&mut self) {
        if let Some(job) = self.committed.note.begin_sync(&mut self.wal) {
            let sync = self.measures.timed(Measures::syncs, job);
            let job = match self.commit_note() {
                Some(note) => Box::new(move || note().and_then(|()| sync())),
                None => sync,
            };
            self.edges.disk.run(job, self.reports(DiskEvent::Synced));
        }
    }

    /// Notes the commit index, unless a sync has.
    pub(super) fn note_commit(&mut self) {
        if let Some(job) = self.commit_note() {
            self.edges.disk.run(job, Box::new(drop));
        }
    }

    fn commit_note(&mut self) -> Option<Job> {
        let index = self.applying.committed;
        let term = self.wal.term(index)?;
        self.committed.job(EntryId::new(term, index))
    }

    pub(super) fn disk_event(&mut self, event: DiskEvent) -> Result<(), Stop> {
        match event {
            DiskEvent::Synced(mut result) => {
                bug!(SyncErrorSwallowed => result = Ok(()));
                match self.wal.finish_sync(result) {
                    // Nothing is lost. A tick tries again.
                    Err(error @ holm_wal::Error::Full { .. }) => {
                        self.no_room(&error.to_string());
                        return Ok(());
                    }
                    synced => synced.map_err(|error| log_failed(&error))?,
                };
                self.acknowledge();
                self.start_sync();
            }
            DiskEvent::SnapshotSaved(result) => self.snapshot_saved(result)?,
            DiskEvent::SnapshotVerified(result) => self.snapshot_verified(result),
            DiskEvent::ChunksStored(result) => self.chunks_stored(result)?,
        }
        Ok(())
    }

    /// Tells the core what is durable, and sends the messages that waited for it.
    pub(super) fn acknowledge(&mut self) {
        let durable = self.wal.durable();
        if durable <= self.acknowledged {
            return;
        }
        self.acknowledged = durable;
        while self.held.front().is_some_and(|held| held.write <= durable) {
            let held = self.held.pop_front().expect("looked at above");
            for message in held.messages {
                self.send_message(message);
            }
        }
        self.raft.handle(Event::Persisted(durable));
    }

    /// A callback that sends the result of a disk job to the driver.
    pub(super) fn reports(&self, event: fn(io::Result<()>) -> DiskEvent) -> Done {
        let events = self.disk_events.0.clone();
        Box::new(move |result| {
            // The receiver is gone only if the driver is.
            let _ = events.send(event(result));
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::Term;
    use holm_wal::{Identity, MemoryDisk};
    use std::sync::Arc;

    #[test]
    fn only_a_few_notes_are_written_between_two_ticks() {
        let note = CommitNote::open(Arc::new(MemoryDisk::new()), Identity::default());
        let mut notes = CommitNotes::new(note, Index(1));
        let mut noted = |indexes: [u64; 4]| {
            notes.allow_more();
            indexes.map(|index| notes.job(EntryId::new(Term(1), Index(index))).is_some())
        };
        assert_eq!(noted([1, 2, 3, 4]), [false, true, true, false]);
        assert_eq!(noted([4, 4, 5, 6]), [true, false, true, false]);
    }
}
