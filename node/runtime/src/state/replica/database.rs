//! The part of a replica that runs a durable state machine: transactions, resuming after a restart,
//! and the two kinds of snapshot.
//!
//! A *checkpoint* holds only Holm's own state, and relies on the synced database for the rest. A
//! *full snapshot* also holds an *image*, the bytes of `DurableStateMachine::save`. The manual
//! calls a checkpoint a *metadata snapshot*.
//!
//! ```text
//!  0         1              9              17
//! ┌─────────┬──────────────┬──────────────┬───────────────────┬ ─ ─ ─ ─ ─ ─ ─┬ ─ ─ ─ ─ ─ ─ ─ ┐
//! │ version │ length       │ length, u64, │ retries and system│ image, with    image's length
//! │ u8 = 5  │ u64, plain   │ compressed   │ state, with zstd  │ zstd         │ u64, plain    │
//! └─────────┴──────────────┴──────────────┴───────────────────┴ ─ ─ ─ ─ ─ ─ ─┴ ─ ─ ─ ─ ─ ─ ─ ┘
//! ```
//!
//! # Starting
//!
//! Each transaction stores a *receipt*, which records the database's owner, its last entry, and the
//! replies that the batch has cached. Below, S is the index of the newest snapshot, and D is the
//! last index in the newest receipt. The first case that matches applies:
//!
//! - If `LOADING_MARKER` exists, the member ignores the database's contents, and loads the image.
//! - If the newest receipt has another owner, the member refuses to start.
//! - If D < S and the snapshot has an image, the member loads the image.
//! - If D < S and the snapshot is a checkpoint, the member fetches an image from a peer. The only
//!   member of a cluster refuses to start.
//! - If D > S, and the log neither has entry D nor records its loss to corruption, the member
//!   refuses to start. Only entries that are durable in the member's own log are applied, so a
//!   database is never ahead of an intact log.
//! - Otherwise the member replays the entries S+1 to D for Holm's own state only, with the replies
//!   from the receipts, and then applies the rest.
//!
//! Reads, watches, backups and exports wait until the replay has reached D, because the database is
//! ahead of Holm's own state until then.
//!
//! If corruption has destroyed a snapshot, the replay may begin before the oldest receipt. A member
//! that then misses a receipt fetches an image. Without corruption, a missing receipt means that
//! the database has broken its contract, and the member stops.
//!
//! # Crash rules
//!
//! If the database fails, the member stops, and no caller of the open transaction gets a reply.
//!
//! Each rule below ends with the mutations that break it.
//!
//! - `sync` precedes each checkpoint, because the log before a checkpoint is deleted
//!   (`CheckpointWithoutSync`).
//! - Commands up to D are not applied again, because they would take effect twice
//!   (`CommandsAppliedAgain`).
//! - A receipt has the replies that its batch has cached, because the replay must rebuild the same
//!   retry cache as on the other members (`ReceiptsWithoutReplies`).
//! - A receipt's key is reused only once the *older* retained snapshot covers the receipt, because
//!   a start may fall back to that snapshot (`ReceiptsReleasedEarly`).
//! - `LOADING_MARKER` is durable before `load`, and is removed only after a commit and a `sync`.
//!   `load` need not be atomic, and an image may bring another member's receipts
//!   (`InterruptedLoadIgnored`, `LoadNotSynced`).

use super::frozen::{EncodeFn, Encoded, OwnState};
use super::{Replica, ReplicaError, frozen};
use crate::state::envelope::Dedup;
use crate::state::views::{Cancellable, JobControl};
use bytes::{Buf, Bytes};
use holm_raft_core::{EntryId, Index, LogTime, Term, bug};
use holm_state::compression::Compressor;
use holm_state::durable::receipts::{Ledger, Owner};
use holm_state::durable::spool::{Spool, remove_leftovers};
use holm_state::durable::{AnyView, Database, ViewUse};
use holm_state::expiry::check_due;
use holm_state::machine::{StateMachine, StateResult};
use holm_state::{codec, compression};
use holm_wal::Disk;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

pub(super) const VERSION: u8 = 5;
const HEADER_BYTES: usize = 17;
/// The file that exists in the member's storage while the database loads an image. After a crash,
/// the file shows that the database's contents mean nothing.
pub(super) const LOADING_MARKER: &str = "database-loading";

/// What a replica knows about its database.
pub(super) struct DatabaseState {
    ledger: Ledger,
    disk: Arc<dyn Disk>,
    is_in_transaction: bool,
    /// Whether [`LOADING_MARKER`] exists.
    is_loading: bool,
    /// The size of the receipts since the last call of `take_receipt_bytes`.
    receipt_bytes: u64,
}

/// The storage of the member to which a database belongs.
pub(crate) struct Home {
    pub(crate) owner: Owner,
    pub(crate) disk: Arc<dyn Disk>,
}

impl<S: StateMachine> Replica<S> {
    pub(crate) const fn is_durable(&self) -> bool {
        self.database.is_some()
    }

    /// Opens the replica at startup. `home` is the member's storage, and `snapshot` the data, last
    /// index and log time of its newest snapshot. If the state is in a database, returns the last
    /// entry that the database contains.
    pub(crate) fn open(
        &mut self,
        home: Home,
        snapshot: Option<(&[u8], Index, LogTime)>,
    ) -> Result<Option<EntryId>, ReplicaError> {
        self.read_receipts(home)?;
        if !self.is_durable() {
            check_due(&self.state).map_err(|_| ReplicaError::MissingDue)?;
        }

        match (snapshot, &self.database) {
            (Some((bytes, index, time)), None) if S::STATE_VERSION > 0 => {
                let initial = self.state.snapshot();
                self.restore(bytes, index, time)?;
                Self::check_replacement(&initial, self.system.version())?;
            }
            (Some((bytes, index, time)), _) => self.restore(bytes, index, time)?,
            // Verify now that the state's snapshots can be decoded. Otherwise the log could be
            // compacted behind an unreadable snapshot, and the state would be lost.
            (None, None) => self.check()?,
            (None, Some(_)) => {}
        }

        // A crash has left the database partly loaded, and no snapshot could repeat the load.
        if self.database.as_ref().is_some_and(|state| state.is_loading) {
            return Err(ReplicaError::Lost(INTERRUPTED_LOAD.into()));
        }
        Ok(self.database.as_ref().map(|state| state.ledger.stored))
    }

    /// If the state is in a database, finds out which entries the database contains. It reads the
    /// receipts, the records of the log position that Holm stores with each transaction. Also
    /// removes the temporary files of the previous run.
    fn read_receipts(&mut self, Home { owner, disk }: Home) -> Result<(), ReplicaError> {
        let Some(database) = self.state.holm_database() else { return Ok(()) };
        let names = disk.list().map_err(storage_error)?;
        remove_leftovers(&*disk).map_err(storage_error)?;

        // After an interrupted load, the database's receipts mean nothing.
        let mut ledger = Ledger::new(owner);
        let mut is_loading = names.iter().any(|name| name == LOADING_MARKER);
        bug!(InterruptedLoadIgnored => is_loading = false);
        if !is_loading {
            let receipts = database.0.receipts().map_err(ReplicaError::database("receipts"))?;
            ledger.resume(receipts).map_err(ReplicaError::Mismatch)?;
            ReplicaError::check_version(ledger.version, S::STATE_VERSION)?;
            database.0.set_state_version(ledger.version);
        }

        let state =
            DatabaseState { ledger, disk, is_in_transaction: false, is_loading, receipt_bytes: 0 };
        self.database = Some(Box::new(state));
        Ok(())
    }

    /// Returns whether the database already contains the entry at `index`, which is replayed only
    /// for Holm's own state.
    pub(super) fn is_stored(&self, index: Index) -> bool {
        bug!(CommandsAppliedAgain => return false);
        self.database.as_ref().is_some_and(|state| index <= state.ledger.stored.index)
    }

    /// Returns the storage of a replica whose state is in a database.
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.database.as_ref().expect("the state is in a database").disk)
    }

    pub(super) fn stored_version(&self) -> u32 {
        self.database.as_ref().map_or(0, |state| state.ledger.version)
    }

    /// Refills the retry cache during the replay of a command that the database already contains.
    /// The original reply comes from the receipt, the record stored with the command's transaction.
    pub(super) fn recall_reply(
        &mut self,
        dedup: &Dedup,
        now: LogTime,
        index: Index,
    ) -> Result<(), ReplicaError> {
        let Some(state) = self.database.as_mut().filter(|_| dedup.caches_reply()) else {
            return Ok(());
        };

        let reply = state.ledger.take_reply(index).ok_or(ReplicaError::MissingReceipt(index))?;
        self.store_reply(dedup, now, index, reply.into());
        Ok(())
    }

    /// Adds a cached reply to the receipt of the open transaction.
    pub(super) fn record_reply(&mut self, index: Index, reply: &[u8]) {
        if let Some(state) = &mut self.database {
            state.ledger.record_reply(index, reply);
        }
    }

    /// Returns the database with an open transaction, or `None` if the state is in memory.
    pub(super) fn transaction(&mut self) -> Result<Option<Database<'_, S>>, ReplicaError> {
        let Some((database, state)) = self.state.holm_database().zip(self.database.as_mut()) else {
            return Ok(None);
        };

        if !state.is_in_transaction {
            state.is_in_transaction = true;
            database.0.begin().map_err(ReplicaError::database("begin"))?;
        }
        Ok(Some(database))
    }

    /// Commits the entries up to `last` with their receipt, unless the database contains them.
    pub(super) fn commit(&mut self, last: EntryId) -> Result<(), ReplicaError> {
        if !self.is_durable() || self.is_stored(last.index) {
            return Ok(());
        }
        self.commit_as(last, self.system.version())
    }

    /// Commits a transaction with a receipt: Holm's record, inside the database, that the database
    /// contains the entries up to `last` and has this state version.
    fn commit_as(&mut self, last: EntryId, version: u32) -> Result<(), ReplicaError> {
        bug!(CommitWithoutBegin => self.database_parts().1.is_in_transaction = true);
        // Begin a transaction if no command has done so.
        self.transaction()?;

        let (database, state) = self.database_parts();
        let (key, receipt) = state.ledger.next_receipt(last, version);
        state.is_in_transaction = false;
        state.receipt_bytes += receipt.len() as u64;
        database.0.commit(key, &receipt).map_err(ReplicaError::database("commit"))
    }

    /// Abandons the open transaction, if there is one.
    pub(crate) fn rollback(&mut self) {
        if let Some(state) = &mut self.database
            && state.is_in_transaction
        {
            state.is_in_transaction = false;
            let (database, _) = self.database_parts();
            database.0.rollback();
        }
    }

    /// Returns the size of the receipts that were written since the previous call.
    pub(crate) fn take_receipt_bytes(&mut self) -> u64 {
        self.database.as_mut().map_or(0, |state| std::mem::take(&mut state.receipt_bytes))
    }

    /// Lets new receipts replace those up to `index`, the index of the oldest retained snapshot.
    pub(crate) fn release_receipts(&mut self, index: Index) {
        if let Some(state) = &mut self.database {
            state.ledger.release_through(index);
        }
    }

    /// Replaces the state with a snapshot from another member. A database is treated as empty, so
    /// that it always loads the snapshot: it may be ahead of a corrupt log, without having the
    /// stored replies that a replay of that log needs.
    pub(crate) fn install(
        &mut self,
        bytes: &[u8],
        index: Index,
        time: LogTime,
    ) -> Result<(), ReplicaError> {
        if let Some(state) = &mut self.database {
            state.ledger.stored = EntryId::ZERO;
        }
        self.restore(bytes, index, time)
    }

    /// Returns the encoder of a checkpoint, a snapshot with only Holm's own state. The database is
    /// synced first, because the log that could rebuild it will be compacted.
    pub(super) fn checkpoint(&mut self) -> Result<EncodeFn, ReplicaError> {
        self.sync_before_checkpoint()?;
        let own = self.own_state();
        Ok(Box::new(move |_, _| match encode_checkpoint(&own) {
            Ok(bytes) => Ok(Encoded::InMemory(bytes)),
            Err(reason) => Err(ReplicaError::Encode { reason }),
        }))
    }

    fn sync_before_checkpoint(&mut self) -> Result<(), ReplicaError> {
        bug!(CheckpointWithoutSync => return Ok(()));
        let (database, _) = self.database_parts();
        database.0.sync().map_err(ReplicaError::database("sync"))
    }

    /// Takes a point-in-time view of the database, and returns the encoder of a full snapshot:
    /// Holm's own state (the checkpoint), followed by the saved database (the image). The encoder
    /// writes the image to temporary files on `disk`.
    pub(super) fn export(&mut self, disk: &Arc<dyn Disk>) -> EncodeFn {
        let own = self.own_state();
        let shared = Arc::clone(&self.system);
        let database = self.state.holm_database().expect("the state is in a database");
        let view = database.0.view();
        // An encoder that never runs must not keep the storage open.
        let disk = Arc::downgrade(disk);

        Box::new(move |_, control| {
            let parts = shared.views.run(control, || {
                let disk = disk.upgrade().ok_or("the member has stopped")?;
                let spool = Spool::new(disk, shared.views.next_number());
                let image = view.and_then(|view| spool_image(view, spool, control));
                let image = image.map_err(|error| error.to_string())?;
                Ok([vec![encode_checkpoint(&own)?], image].concat())
            });
            parts.map(Encoded::Spooled).map_err(|reason| ReplicaError::Export { reason })
        })
    }

    /// Brings the database to at least the snapshot's `index`, and returns Holm's part of the
    /// snapshot.
    pub(super) fn restore_database(
        &mut self,
        bytes: &[u8],
        index: Index,
    ) -> Result<OwnState, ReplicaError> {
        let to_error = |reason: String| ReplicaError::Snapshot { reason };
        let (compressed, image) =
            split(bytes).ok_or_else(|| to_error("it is truncated".to_owned()))?;
        let length = frozen::uncompressed_bytes(bytes);
        let own: OwnState =
            compression::read(compressed, length, |reader| frozen::read(reader, length))
                .map_err(to_error)?;
        ReplicaError::check_version(own.system.version, S::STATE_VERSION)?;

        // The image (the saved database) ends with its uncompressed length. A snapshot without an
        // image relies on the database to have reached `index`.
        let (_, state) = self.database_parts();
        let stored = state.ledger.stored.index;
        match image.split_last_chunk() {
            _ if stored >= index => {}
            Some((image, length)) => {
                self.load(image, u64::from_le_bytes(*length), index, own.system.version)?;
            }
            None if state.is_loading => {
                return Err(ReplicaError::Lost(INTERRUPTED_LOAD.into()));
            }
            None => {
                bug!(LostDatabaseAccepted => return Ok(own));
                return Err(ReplicaError::Lost(format!(
                    "the database ends at entry {stored}, although it was synced at entry {index}: \
                     it was deleted or reverted, or its `sync` is not durable"
                )));
            }
        }
        Ok(own)
    }

    /// Replaces the database's contents with `image`, the compressed output of a database's `save`.
    /// `length` is its uncompressed size, `index` its last entry, and `version` its state version.
    fn load(
        &mut self,
        image: &[u8],
        length: u64,
        index: Index,
        version: u32,
    ) -> Result<(), ReplicaError> {
        tracing::info!(%index, bytes = length, "loading a snapshot into the database");
        let (database, state) = self.database_parts();

        // The marker tells a restart after a crash that the database's contents mean nothing.
        if !state.is_loading {
            state.is_loading = true;
            state.disk.create(LOADING_MARKER, 0).map_err(storage_error)?;
        }
        // After a process crash, an existing marker may not be durable yet.
        state.disk.sync_directory().map_err(storage_error)?;

        database.0.set_state_version(version);
        bug!(ImageVersionNotAnnounced => database.0.set_state_version(state.ledger.version));
        let mut unread = 0;
        let loaded = if length == 0 {
            Ok(database.0.load(&mut io::empty()))
        } else {
            compression::read(image, length, |reader| {
                let mut image = ImageReader(reader.take(length));
                let result = database.0.load(&mut image);
                unread = image.0.limit();
                Ok(result)
            })
        };

        // The outer error is from the decompression, and the inner one from the database.
        let loaded = loaded.map_err(|reason| ReplicaError::Snapshot { reason })?;
        loaded.map_err(ReplicaError::database("load"))?;

        if unread > 0 {
            let reason = format!("{unread} bytes are left over after `load`");
            self.on_leftover(ReplicaError::Snapshot { reason }, version)?;
        }

        self.finish_load(index, version)?;
        tracing::info!(%index, "loaded the snapshot into the database");
        Ok(())
    }

    /// Durably records in a newly loaded database that it contains the entries up to `index`, and
    /// removes the file that marks the load as incomplete.
    fn finish_load(&mut self, index: Index, version: u32) -> Result<(), ReplicaError> {
        // After a load, all receipts (records of committed entries) in the database are obsolete.
        let (database, state) = self.database_parts();
        let receipts = database.0.receipts().map_err(ReplicaError::database("receipts"))?;
        state.ledger.reset(receipts).map_err(ReplicaError::Mismatch)?;
        self.commit_as(EntryId::new(Term(0), index), version)?;

        // Until it is synced, a crash may leave any part of the load.
        bug!(LoadNotSynced => return self.remove_loading_marker());
        let (database, _) = self.database_parts();
        database.0.sync().map_err(ReplicaError::database("sync"))?;

        self.remove_loading_marker()
    }

    /// Removes the marker durably, which must happen before a checkpoint replaces the image.
    fn remove_loading_marker(&mut self) -> Result<(), ReplicaError> {
        let (_, state) = self.database_parts();
        state.disk.remove(LOADING_MARKER).map_err(storage_error)?;
        state.is_loading = false;
        state.disk.sync_directory().map_err(storage_error)
    }

    fn database_parts(&mut self) -> (Database<'_, S>, &mut DatabaseState) {
        let parts = self.state.holm_database().zip(self.database.as_deref_mut());
        parts.expect("the state is in a database")
    }
}

const INTERRUPTED_LOAD: &str = "a crash interrupted the loading of a snapshot that is now corrupt";

pub(super) fn storage_error(error: io::Error) -> ReplicaError {
    ReplicaError::Mismatch(format!("the storage failed ({error}); check the disk, then restart"))
}

/// Encodes a checkpoint: a header and Holm's own state, compressed, without the database.
fn encode_checkpoint(own: &OwnState) -> Result<Bytes, String> {
    let mut compressor =
        Compressor::new(vec![VERSION; HEADER_BYTES]).map_err(|error| error.to_string())?;
    codec::write(own, &mut compressor)?;
    let plain_length = compressor.written();
    let mut bytes = compressor.finish().map_err(|error| error.to_string())?;

    // The lengths are known only now. They replace the placeholder after the version byte.
    let lengths = [plain_length, (bytes.len() - HEADER_BYTES) as u64].map(u64::to_le_bytes);
    bytes[1..HEADER_BYTES].copy_from_slice(lengths.as_flattened());
    Ok(bytes.into())
}

/// Saves a point-in-time `view` of the database into temporary files (`spool`). Returns their
/// contents: the compressed data, followed by its uncompressed length. `control` can cancel this.
fn spool_image(view: AnyView, spool: Spool, control: &JobControl) -> StateResult<Vec<Bytes>> {
    let mut compressor = Compressor::new(spool)?;
    view(ViewUse::Save(&mut Cancellable(&mut compressor, control)))?;

    let length = compressor.written();
    let mut spool = compressor.finish()?;
    spool.write_all(&length.to_le_bytes())?;
    Ok(spool.finish()?)
}

/// Splits a snapshot into Holm's compressed state and the rest, which is empty in a checkpoint.
pub(super) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    // Skip the uncompressed length, which precedes the compressed one.
    let mut rest = bytes.strip_prefix(&[VERSION])?.get(size_of::<u64>()..)?;
    let length = usize::try_from(rest.try_get_u64_le().ok()?).ok()?;
    rest.split_at_checked(length)
}

/// Returns whether a snapshot is a checkpoint, which is small whatever the size of the database.
pub(crate) fn is_checkpoint(snapshot: &[u8]) -> bool {
    split(snapshot).is_some_and(|(_, image)| image.is_empty())
}

/// Reads an image, and fails if it ends early, so that a database never takes a part for the whole.
struct ImageReader<R>(io::Take<R>);

impl<R: Read> Read for ImageReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if !buffer.is_empty() && self.0.limit() > 0 => {
                Err(io::Error::new(ErrorKind::InvalidData, "the snapshot ends early"))
            }
            count => Ok(count),
        }
    }
}
