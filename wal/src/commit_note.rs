//! A small file beside the log with two facts that the log can't record about itself:
//! [`CommitNote`].
//!
//! - The last entry known to be committed. Without it, a restarted member would show the state of
//!   its last snapshot until there is a leader.
//! - The *sync point*: how far the log was durable after its last sync. Without it, a log whose end
//!   is lost to corruption would look like a log with a torn tail, or like an intact one.
//!
//! The file is written without a sync. It survives the process, and after a power cut it may state
//! earlier facts, which are true as well. `slots` has the format.

mod slots;

use crate::disk::{Disk, File, Job};
use crate::error::Error;
use crate::format::Identity;
use crate::wal::Wal;
use holm_raft_core::{EntryId, Raft};
use slots::{NAME, SLOT_BYTES};
pub(crate) use slots::{Note, Slots, SyncPoint};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The last entry that is known to be committed and durable on this disk, and how far the log is
/// durable.
///
/// A program that syncs its log through [`begin_sync`](Self::begin_sync) lets [`Wal::open`] detect
/// the loss of any synced record, and lets [`Salvage`](crate::Salvage) rebuild such a log.
pub struct CommitNote {
    found: Vec<EntryId>,
    /// The last entry that the log had before it was salvaged; zero if it never was.
    lost: EntryId,
    shared: Arc<NoteFile>,
}

struct NoteFile {
    disk: Arc<dyn Disk>,
    identity: Identity,
    writer: Mutex<Writer>,
    /// Whether a job for the commit index exists: one at a time.
    busy: AtomicBool,
}

struct Writer {
    file: Option<Arc<dyn File>>,
    /// The offset of the older slot.
    next: u64,
    note: Note,
}

/// Allows the next job when it is dropped, even if its own job never ran.
struct Turn(Arc<NoteFile>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.busy.store(false, Ordering::Release);
    }
}

impl CommitNote {
    /// Reads the notes for the log with this identity. A missing or unreadable file counts as
    /// empty.
    #[must_use]
    pub fn open(disk: Arc<dyn Disk>, identity: Identity) -> Self {
        let slots = Slots::read(&*disk).unwrap_or_default();
        Self::with(disk, identity, slots)
    }

    /// Reads the notes for a log that was just opened or created, and notes that the log is
    /// durable.
    ///
    /// # Errors
    /// [`Error::Io`] if the file can't be read: it may record a loss that must not be forgotten.
    pub fn of(wal: &Wal) -> Result<Self, Error> {
        let note = Self::with(Arc::clone(&wal.disk), wal.identity, Slots::read(&*wal.disk)?);
        let point = note.sync_point(wal);
        // As in a job, an earlier note stays true.
        let _ = note.shared.update(|note| note.sync_point = Some(point));
        Ok(note)
    }

    pub(crate) fn with(disk: Arc<dyn Disk>, identity: Identity, slots: Slots) -> Self {
        let (note, next) = (slots.newest(&identity), slots.older_offset(&identity));
        let found = slots.committed(&identity);
        let writer = Mutex::new(Writer { file: slots.file, next, note });
        let shared = Arc::new(NoteFile { disk, identity, writer, busy: AtomicBool::new(false) });
        Self { found, lost: note.lost(), shared }
    }

    /// The notes from before this start, newest first. Ignore an entry that the log does not hold.
    #[must_use]
    pub fn found(&self) -> &[EntryId] {
        &self.found
    }

    /// The last entry that the log had when it was last [salvaged](crate::Salvage); zero if it
    /// never was.
    #[must_use]
    pub const fn lost(&self) -> EntryId {
        self.lost
    }

    /// Tells a new core which entries are committed, and which are lost.
    pub fn recall(&self, raft: &mut Raft) {
        self.found.iter().for_each(|last| raft.recall_commit(*last));
        raft.recall_loss(self.lost);
    }

    /// A job for [`Disk::run`] that notes this entry as committed. It must be durable here. `None`
    /// while there is another such job: try again later. The job always succeeds: if it can't write
    /// the note, the one before it stays.
    #[must_use]
    pub fn job(&self, last: EntryId) -> Option<Job> {
        if self.shared.busy.swap(true, Ordering::Acquire) {
            return None;
        }
        let turn = Turn(Arc::clone(&self.shared));
        Some(Box::new(move || {
            let _ = turn.0.update(|note| note.committed = note.committed.max(last));
            Ok(())
        }))
    }

    /// Like [`Wal::begin_sync`], but the job also notes the sync point once the sync has succeeded,
    /// and so before anything is acknowledged.
    #[must_use = "nothing is durable until finish_sync has the outcome of the job"]
    pub fn begin_sync(&self, wal: &mut Wal) -> Option<Job> {
        let sync = wal.begin_sync()?.into_job();
        let (point, shared) = (self.sync_point(wal), Arc::clone(&self.shared));
        Some(Box::new(move || {
            sync()?;
            let _ = shared.update(|note| note.sync_point = Some(point));
            Ok(())
        }))
    }

    fn sync_point(&self, wal: &Wal) -> SyncPoint {
        let (position, hard_state, last) = (wal.end(), wal.hard_state(), wal.last());
        let configuration = wal.table.configurations().last().unwrap_or_default();
        SyncPoint { position, hard_state, last, lost: self.lost, configuration }
    }

    /// Writes this sync point into both slots, durably.
    pub(crate) fn persist(&self, point: SyncPoint) -> Result<(), Error> {
        let write = || {
            self.shared.update(|note| note.sync_point = Some(point))?;
            self.shared.update(|_| ())?.sync()?;
            self.shared.disk.sync_directory()
        };
        write().map_err(Error::io("writing", NAME))
    }
}

impl NoteFile {
    /// Changes the note, and writes it over the older slot.
    fn update(&self, change: impl FnOnce(&mut Note)) -> io::Result<Arc<dyn File>> {
        let mut writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut writer.note);
        let file = match &writer.file {
            Some(file) => Arc::clone(file),
            None => {
                // An existing file has the wrong size or could not be opened.
                let _ = self.disk.remove(NAME);
                Arc::clone(writer.file.insert(self.disk.create(NAME, 2 * SLOT_BYTES)?))
            }
        };
        file.write(writer.next, &[&writer.note.encode(&self.identity)])?;
        file.hand_over()?;
        writer.next = SLOT_BYTES - writer.next;
        Ok(file)
    }
}

#[cfg(test)]
mod tests;
