//! The processes of the cluster benchmark that embed Holm. Unlike the rest of that benchmark, this
//! program belongs to Holm's workspace, so that it reuses the release build.
#![forbid(unsafe_code)]

mod embedded;
mod machines;

use clap::Parser;
use holm_bench_member::load::Workload;
use holm_bench_member::member::{self, MemberArgs};
use holm_benches::Result;
use holm_wal::{
    Batch, Entry, EntryId, EntryKind, Identity, Index, LogTime, Options, RealDisk, Term, Wal,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const ENTRIES_PER_APPEND: usize = 64;

/// `cargo xtask cluster` starts this program.
#[derive(Parser)]
enum Command {
    /// Run one member of a cluster
    Member(MemberArgs),
    /// Append to a log, for counting
    Append { count: u64, directory: PathBuf },
}

fn main() -> Result<()> {
    match Command::parse() {
        Command::Member(args) => Ok(member::run(&args, embedded::run(&args))?),
        Command::Append { count, directory } => append(count, &directory),
    }
}

/// Appends and syncs batches of 64 entries of 128 bytes.
fn append(appends: u64, directory: &Path) -> Result<()> {
    let disk = Arc::new(RealDisk::open(directory)?);
    let mut wal = Wal::create(disk, Options::default(), Identity::default())?;

    for first in (0..appends).map(|append| 1 + ENTRIES_PER_APPEND as u64 * append) {
        let entries: [Entry; ENTRIES_PER_APPEND] = std::array::from_fn(|position| {
            let id = EntryId::new(Term(1), Index(first + position as u64));
            let data = Workload::Put.value().into();
            Entry { id, time: LogTime(0), kind: EntryKind::Command, data }
        });
        wal.append(&Batch { entries: &entries, ..Batch::default() })?;
        wal.sync()?;
    }
    Ok(())
}
