//! The logs to compare: `Log` is their common interface, and `subjects` lists them, the two lower
//! bounds first. Each is used through its documented interface.

mod commit_log;
mod fjall;
mod floors;
mod holm;
mod okay;
mod raft_engine;
mod raft_log;
mod redb;
mod walrus;

use bytes::Bytes;
use std::error::Error;
use std::path::Path;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Where the records are when an append returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// In the kernel's page cache, and not only in the log's own memory.
    Buffered,
    /// On the disk.
    Durable,
}

/// An open log. Its records are numbered from 1.
pub(crate) trait Log {
    /// Appends these records, as one batch if the log supports that.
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

/// How a log treats durable and buffered appends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syncs {
    AsAsked,
    /// It has no way to pass an append to the kernel without waiting for the disk.
    Always,
    /// Its flush does not reach the disk.
    Never,
}

/// A log to measure.
pub(crate) struct Subject {
    /// Its name and version.
    pub(crate) name: &'static str,
    pub(crate) syncs: Syncs,
    /// Creates an empty log in this folder, which may be missing, for this kind of appends.
    pub(crate) create: fn(&Path, Durability) -> Result<Box<dyn Log>>,
    /// How to reopen the log, with a name for each way.
    pub(crate) open: &'static [Opening],
}

/// One way to open a log.
pub(crate) type Opening = (&'static str, fn(&Path) -> Result<Box<dyn Log>>);

/// The number of lower bounds at the start of the list.
pub(crate) const FLOORS: usize = 2;

/// What is measured.
pub(crate) const SUBJECTS: [Subject; 10] = [
    floors::MAPPED,
    floors::PWRITE,
    holm::SUBJECT,
    raft_engine::SUBJECT,
    okay::SUBJECT,
    walrus::SUBJECT,
    commit_log::SUBJECT,
    raft_log::SUBJECT,
    fjall::SUBJECT,
    redb::SUBJECT,
];
