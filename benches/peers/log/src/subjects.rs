//! The logs under comparison, behind the common interface `Log`. Each log is used through its
//! documented API.

mod baselines;
mod commit_log;
mod fjall;
mod holm;
mod okay;
mod raft_engine;
mod raft_log;
mod redb;
mod walrus;

use bytes::Bytes;
use std::error::Error;
use std::io;
use std::path::Path;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The guarantee that an append gives when it returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// The records are in the kernel's page cache, and not only in the process's memory.
    Buffered,
    /// The records are on the disk.
    Durable,
}

/// An open log. Its records are numbered from 1.
pub(crate) trait Log {
    /// Converts the records of the following appends to the type that the log accepts, outside the
    /// measured time. Encoding and checksums belong to `append`.
    fn prepare(&mut self, _records: &[Bytes]) {}

    /// Appends the next of the prepared records, as one batch if the log supports that.
    fn append(&mut self, records: &[Bytes], durability: Durability) -> Result<()>;

    /// Waits for the log's background work, so that it does not affect the measurement.
    fn settle(&mut self) -> Result<()> {
        Ok(())
    }

    /// Reads about `count` records, at least one, and returns their total length.
    fn read(&self, first: u64, count: u64) -> Result<usize> {
        Err(format!("reading {count} records from {first} on is not measured here").into())
    }
}

/// The durability levels that a log supports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syncs {
    OnRequest,
    /// The log cannot pass an append to the kernel without waiting for the disk.
    Always,
    /// The log's flush does not reach the disk.
    Never,
}

/// A log to measure.
pub(crate) struct Subject {
    /// The name and version of the log.
    pub(crate) name: &'static str,
    pub(crate) syncs: Syncs,
    /// Creates an empty log for appends of the given durability. The directory need not exist.
    pub(crate) create: fn(&Path, Durability) -> Result<Box<dyn Log>>,
    /// The ways to reopen the log, each with a name.
    pub(crate) open: &'static [Opening],
}

/// One way to open a log.
pub(crate) type Opening = (&'static str, fn(&Path) -> Result<Box<dyn Log>>);

/// The number of baselines at the start of `SUBJECTS`.
pub(crate) const BASELINES: usize = 2;

/// All logs that are measured, starting with the baselines.
pub(crate) const SUBJECTS: [Subject; 10] = [
    baselines::MAPPED,
    baselines::PWRITE,
    holm::SUBJECT,
    raft_engine::SUBJECT,
    okay::SUBJECT,
    walrus::SUBJECT,
    commit_log::SUBJECT,
    raft_log::SUBJECT,
    fjall::SUBJECT,
    redb::SUBJECT,
];

/// A log that many threads can append to.
pub(crate) struct ConcurrentSubject {
    pub(crate) name: &'static str,
    /// Creates an empty log for this number of writers. The directory need not exist.
    pub(crate) create: fn(&Path, usize) -> Result<Append>,
}

/// Appends a record for the writer with this number, and waits until the record is durable.
pub(crate) type Append = Box<dyn Fn(usize, &Bytes) -> io::Result<()> + Sync>;

/// The logs that are measured with concurrent writers. The control shows the noise.
pub(crate) const CONCURRENT_SUBJECTS: [ConcurrentSubject; 4] = [
    holm::CONCURRENT,
    ConcurrentSubject { name: "control: the same again", ..holm::CONCURRENT },
    okay::CONCURRENT,
    raft_engine::CONCURRENT,
];
