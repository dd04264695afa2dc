//! [`SharedWal`]: a log to which many threads append durably.

use crate::error::Error;
use crate::group_commit::GroupCommit;
use crate::log::append::Batch;
use crate::log::{Health, Wal};
use bytes::Bytes;
use holm_raft_core::{Entry, EntryId, EntryKind, Index, LogTime, Term};
use std::io;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A log for many threads, whose appends return once their records are durable.
///
/// Appends that arrive during a sync share the next one (group commit), and a lone append waits
/// for no other. Every call blocks its thread, so async code needs `spawn_blocking`. Share the log
/// by reference, or in an `Arc`.
///
/// The log assigns the indexes. Each record becomes an entry of kind [`EntryKind::Command`] with
/// log time 0 and the term of the last entry, or term 1 in a new log. Raft chooses these itself,
/// and so needs [`Wal`].
///
/// ```
/// use holm_wal::{Index, Options, SharedWal, Wal};
///
/// # let path = std::env::temp_dir().join(format!("holm-wal-shared-{}", std::process::id()));
/// let log = SharedWal::new(Wal::open_or_create(&path, Options::default())?)?;
///
/// std::thread::scope(|scope| {
///     for writer in 0..8 {
///         let log = &log;
///         scope.spawn(move || log.append(format!("from {writer}")).expect("durable"));
///     }
/// });
///
/// assert_eq!(log.indexes(), Index(1)..=Index(8));
/// log.into_inner().close()?;
/// # std::fs::remove_dir_all(&path)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct SharedWal {
    /// Not held during a sync, so that other threads can append meanwhile.
    state: Mutex<State>,
    commits: GroupCommit,
}

struct State {
    wal: Wal,
    /// The last durable entry.
    durable: EntryId,
    #[cfg(feature = "floors")]
    sync_count: usize,
}

impl SharedWal {
    /// Syncs the earlier writes of `wal`, and takes it over.
    ///
    /// # Errors
    /// As for [`Wal::sync`].
    ///
    /// # Panics
    /// If a sync from [`Wal::begin_sync`] is in flight.
    pub fn new(mut wal: Wal) -> Result<Self, Error> {
        wal.sync()?;

        let state = State {
            durable: wal.last(),
            wal,
            #[cfg(feature = "floors")]
            sync_count: 0,
        };
        Ok(Self { state: Mutex::new(state), commits: GroupCommit::default() })
    }

    /// Appends a record, waits until it is durable, and returns its index.
    ///
    /// # Errors
    /// After [`Error::TooLarge`], nothing was written. After any other error the outcome is
    /// unknown: the record may still appear in the log, and a retry may duplicate it.
    ///
    /// After [`Error::Full`], appends succeed again once there is space. After [`Error::Sync`],
    /// [`Error::Io`] or [`Error::Poisoned`], they may fail until the log is reopened. The error of
    /// a sync reaches every thread that waited for it.
    pub fn append(&self, record: impl Into<Bytes>) -> Result<Index, Error> {
        let indexes = self.append_entries(&mut [unnumbered_entry(record.into())])?;
        Ok(*indexes.end())
    }

    /// Like [`append`](Self::append), for records that get consecutive indexes. They are not
    /// atomic: a crash before the call returns may preserve only a prefix of them.
    ///
    /// # Errors
    /// As for [`append`](Self::append).
    pub fn append_all(
        &self,
        records: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<RangeInclusive<Index>, Error> {
        let entries = records.into_iter().map(|record| unnumbered_entry(record.into()));
        self.append_entries(&mut entries.collect::<Vec<_>>())
    }

    /// Discards the entries up to and including `index`, and waits until that is durable. Their
    /// files are recycled in the background, so on a full disk an append may need a retry.
    ///
    /// # Errors
    /// As for [`Wal::compact_to`] and [`Wal::sync`]. After [`Error::Full`], the compaction may
    /// still become durable with a later sync.
    pub fn compact_to(&self, index: Index) -> Result<(), Error> {
        self.lock().wal.compact_to(index)?;
        self.commit()
    }

    /// Frees the space that the log keeps for further writes, for example after a burst. The work
    /// continues in the background, so call this method at intervals until it returns `true`.
    ///
    /// # Errors
    /// As for [`Wal::sync`]. After [`Error::Full`], call it again, because it may have freed space.
    pub fn release_space(&self) -> Result<bool, Error> {
        let is_done = self.lock().wal.release_space();
        self.commit()?;
        Ok(is_done)
    }

    /// The indexes of the durable entries. The range is empty if there are none.
    #[must_use]
    pub fn indexes(&self) -> RangeInclusive<Index> {
        let state = self.lock();
        state.wal.start().id.index.next()..=state.durable.index
    }

    /// Reads the durable entry at `index`.
    ///
    /// # Errors
    /// As for [`Wal::entry`]. An entry that is not durable yet is [`Error::NotHeld`].
    pub fn entry(&self, index: Index) -> Result<Entry, Error> {
        let state = self.lock();
        if index > state.durable.index {
            return Err(Error::NotHeld { index, start: state.wal.start().id, last: state.durable });
        }
        state.wal.entry(index)
    }

    /// Returns the log, for example to [close](Wal::close) it.
    #[must_use]
    pub fn into_inner(self) -> Wal {
        // Locking passes a panic of another thread on to the log.
        drop(self.lock());
        self.state.into_inner().unwrap_or_else(PoisonError::into_inner).wal
    }

    /// The number of syncs so far, for benchmarks.
    #[cfg(feature = "floors")]
    #[doc(hidden)]
    #[must_use]
    pub fn sync_count(&self) -> usize {
        self.lock().sync_count
    }

    fn append_entries(&self, entries: &mut [Entry]) -> Result<RangeInclusive<Index>, Error> {
        let mut state = self.lock();

        // After a sync has found the disk full, the log refuses entries until another succeeds.
        if state.wal.is_disk_full() {
            drop(state);
            self.commit()?;
            state = self.lock();
        }

        let last = state.wal.last();
        let mut id = EntryId::new(last.term.max(Term(1)), last.index);
        for entry in &mut *entries {
            id.index = id.index.next();
            entry.id = id;
        }
        state.wal.append(&Batch { entries, ..Batch::default() })?;
        drop(state);

        self.commit()?;
        Ok(last.index.next()..=id.index)
    }

    /// Waits until all earlier writes are durable. The caller must not hold the lock.
    fn commit(&self) -> Result<(), Error> {
        self.commits.commit(|| self.sync())
    }

    /// Makes all earlier writes durable. Only one thread at a time calls this method.
    fn sync(&self) -> Result<(), Error> {
        let mut state = self.lock();
        let last = state.wal.last();
        let Some(job) = state.wal.begin_sync() else { return state.wal.check() };
        drop(state);

        // The log must learn the outcome of every sync that it began.
        let result = catch_unwind(AssertUnwindSafe(job.into_job()));
        let result = result.unwrap_or_else(|_| Err(io::Error::other("the disk panicked")));

        let mut state = self.lock();
        state.wal.finish_sync(result)?;
        state.durable = last;
        #[cfg(feature = "floors")]
        {
            state.sync_count += 1;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| {
            // A write that has panicked may be incomplete.
            let mut state = poisoned.into_inner();
            state.wal.health = Health::Poisoned;
            state
        })
    }
}

fn unnumbered_entry(data: Bytes) -> Entry {
    Entry { id: EntryId::ZERO, time: LogTime(0), kind: EntryKind::Command, data }
}
