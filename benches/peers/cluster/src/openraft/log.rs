//! A file-backed log for openraft. Entries are read from memory. A background thread writes them in
//! batches with one `pwrite` and one `fdatasync`, and then runs their callbacks. Reopening the file
//! is not implemented.

use super::Types;
use crate::baseline::PlainFile;
use ::openraft::entry::RaftEntry;
use ::openraft::storage::{IOFlushed, RaftLogStorage};
use ::openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use ::openraft::{LogState, OptionalSend, RaftLogReader};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Older entries are freed, as in any member that takes snapshots. This member sends none, so a
/// follower must not lag further.
const ENTRIES_KEPT: usize = 100_000;

/// Bytes to write, and the callback for when they are durable.
type PendingWrite = (Vec<u8>, IOFlushed<Types>);

/// A handle to the log. Clones share the same log, and also serve as its readers.
#[derive(Clone)]
pub(crate) struct FileLog {
    log: Arc<Mutex<Log>>,
    writes: Sender<PendingWrite>,
}

struct Log {
    entries: BTreeMap<u64, EntryOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    vote: Option<VoteOf<Types>>,
    votes: PlainFile,
}

impl FileLog {
    /// Creates the log and vote files in `dir`, and spawns the thread that writes batches of
    /// entries.
    pub(crate) fn create(dir: &Path) -> io::Result<Self> {
        let votes = PlainFile::create(&dir.join("votes"))?;
        let mut file = PlainFile::create(&dir.join("log"))?;

        let (writes, waiting) = mpsc::channel::<PendingWrite>();
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            let mut callbacks = Vec::new();
            while let Ok(first) = waiting.recv() {
                // Group commit: all waiting writes share one sync.
                for (record_bytes, callback) in std::iter::once(first).chain(waiting.try_iter()) {
                    bytes.extend_from_slice(&record_bytes);
                    callbacks.push(callback);
                }

                let done = file.append(&bytes);
                bytes.clear();
                for callback in callbacks.drain(..) {
                    callback.io_completed(done.as_ref().copied().map_err(copy));
                }
            }
        });

        let log = Log { entries: BTreeMap::new(), purged: None, vote: None, votes };
        Ok(Self { log: Arc::new(Mutex::new(log)), writes })
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn copy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}

/// Appends the record of an entry to `bytes`: its length, its checksum, and the encoded entry.
fn encode(entry: &EntryOf<Types>, bytes: &mut Vec<u8>) -> io::Result<()> {
    const HEADER_BYTES: usize = 8;

    // The entry is encoded in place, and its header is filled in afterwards.
    let start = bytes.len();
    bytes.extend([0; HEADER_BYTES]);
    *bytes = postcard::to_extend(entry, std::mem::take(bytes)).map_err(io::Error::other)?;

    let (header, data) = bytes[start..].split_at_mut(HEADER_BYTES);
    let length = u32::try_from(data.len()).map_err(io::Error::other)?;
    header.copy_from_slice([length, crc32fast::hash(data)].map(u32::to_le_bytes).as_flattened());
    Ok(())
}

impl RaftLogStorage<Types> for FileLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let log = self.log();
        let last = log.entries.last_key_value().map(|(_, entry)| entry.log_id());
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: last.or(log.purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> Result<(), io::Error> {
        let bytes = postcard::to_stdvec(vote).map_err(io::Error::other)?;
        let mut log = self.log();
        log.votes.append(&bytes)?;
        log.vote = Some(*vote);
        Ok(())
    }

    /// Adds the entries to the in-memory log, and queues their records for the writer thread, which
    /// runs `callback` once they are durable.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut bytes = Vec::new();
        {
            let mut log = self.log();
            for entry in entries {
                encode(&entry, &mut bytes)?;
                log.entries.insert(entry.log_id().index, entry);
            }
            while log.entries.len() > ENTRIES_KEPT {
                log.entries.pop_first();
            }
        }

        self.writes.send((bytes, callback)).map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> Result<(), io::Error> {
        let first = last.map_or(0, |last| last.index + 1);
        self.log().entries.split_off(&first);
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> Result<(), io::Error> {
        let mut log = self.log();
        log.entries = log.entries.split_off(&(upto.index + 1));
        log.purged = Some(upto);
        Ok(())
    }
}

impl RaftLogReader<Types> for FileLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<EntryOf<Types>>, io::Error> {
        let log = self.log();
        let last_freed = log.entries.keys().next().and_then(|first| first.checked_sub(1));
        let is_after_freed = |freed| match range.start_bound() {
            Bound::Included(start) => *start > freed,
            Bound::Excluded(start) => *start >= freed,
            Bound::Unbounded => true,
        };
        if !last_freed.is_none_or(is_after_freed) {
            return Err(io::Error::other("a follower needs entries that were freed"));
        }

        Ok(log.entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<VoteOf<Types>>, io::Error> {
        Ok(self.log().vote)
    }
}
