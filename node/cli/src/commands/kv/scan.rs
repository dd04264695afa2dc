//! The parts of `holm kv list` and `holm kv export` that bound their duration and memory.

use super::listing::Changes;
use crate::commands::Failure;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use tempfile::SpooledTempFile;

/// The number of rounds after which a reader is not expected to catch up with the writers.
const ROUNDS_MAX: u32 = 16;
/// The size above which a [`Spool`] moves from memory to a file.
const SPOOL_MEMORY_BYTES_MAX: usize = 8 << 20;

/// Counts a reader's rounds. The first round lists the keys, and each later round reads the changes
/// that were made during the previous one.
#[derive(Default)]
pub(super) struct Rounds {
    pub(super) count: u32,
    /// The store's revision at the start of the current round.
    revision: u64,
}

impl Rounds {
    /// Counts the round that `page` starts, if any. A round reads the changes that were made during
    /// the previous one, so too many rounds mean that the reader can't catch up, which is an error.
    pub(super) fn record(&mut self, page: &Changes) -> Result<(), Failure> {
        // A new round begins with a page that has only changes made since the current one began.
        if page.reset || page.keys.iter().all(|change| change.revision > self.revision) {
            *self = Self { count: self.count + 1, revision: page.revision };
        }

        if page.more && self.count > ROUNDS_MAX {
            return Err("the keys change faster than they can be read; use a narrower prefix or \
                        a closer member, or `holm backup`"
                .into());
        }
        Ok(())
    }
}

/// Buffers lines in an unnamed file in `TMPDIR`, or in memory if they are few or `TMPDIR` is not
/// writable.
pub(super) struct Spool(BufWriter<SpooledTempFile>);

impl Default for Spool {
    fn default() -> Self {
        // If no temporary file can be created, everything stays in memory.
        let bytes_max = tempfile::tempfile().map_or(usize::MAX, |_| SPOOL_MEMORY_BYTES_MAX);
        Self(BufWriter::new(SpooledTempFile::new(bytes_max)))
    }
}

impl Spool {
    pub(super) fn write(&mut self, lines: &str) -> Result<(), Failure> {
        self.0.write_all(lines.as_bytes()).map_err(|error| {
            format!("can't write a temporary file: {error}; free space, or set TMPDIR").into()
        })
    }

    pub(super) fn into_lines(mut self) -> io::Result<io::Lines<impl BufRead>> {
        self.0.rewind()?;
        Ok(BufReader::new(self.0.into_inner()?).lines())
    }
}
