//! The parts of `holm kv list` and `holm kv export` that bound their duration and memory.

use super::listing::Changes;
use crate::commands::{Failure, StdoutWriter};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::panic::resume_unwind;
use tempfile::SpooledTempFile;

/// The number of rounds after which a reader is not expected to catch up with the writers.
const ROUNDS_MAX: u32 = 16;
/// The size above which a [`Spool`] moves from memory to a file.
const SPOOL_MEMORY_BYTES_MAX: usize = 8 << 20;
/// The size of a read from that file, or of a write to it.
const SPOOL_BUFFER_BYTES: usize = 64 << 10;

/// Passes each page of a listing to `consume`, while the next one is being fetched. `fetch` gets
/// the cursor. Ends early if standard output has no reader.
pub(super) async fn scan<S: Send + 'static>(
    fetch: impl AsyncFn(Option<&str>) -> Result<Changes, Failure>,
    mut state: S,
    consume: fn(&mut S, Changes) -> Result<(), Failure>,
) -> Result<S, Failure> {
    let mut page = fetch(None).await?;
    while page.more && StdoutWriter::has_reader() {
        let cursor = page.since.clone();
        let (consumed, next) =
            tokio::join!(consume_in_background(state, page, consume), fetch(Some(&cursor)));
        state = consumed?;
        page = next?;
    }

    consume(&mut state, page)?;
    Ok(state)
}

/// Calls `consume` on another thread, where it may block without making a request time out.
pub(super) async fn consume_in_background<S: Send + 'static>(
    mut state: S,
    page: Changes,
    consume: impl FnOnce(&mut S, Changes) -> Result<(), Failure> + Send + 'static,
) -> Result<S, Failure> {
    let task = tokio::task::spawn_blocking(move || consume(&mut state, page).map(|()| state));
    task.await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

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

/// Buffers texts in an unnamed file in `TMPDIR`, or in memory if they are few or `TMPDIR` is not
/// writable.
pub(super) struct Spool(BufWriter<SpooledTempFile>);

impl Default for Spool {
    fn default() -> Self {
        // If no temporary file can be created, everything stays in memory.
        let bytes_max = tempfile::tempfile().map_or(usize::MAX, |_| SPOOL_MEMORY_BYTES_MAX);
        Self(BufWriter::with_capacity(SPOOL_BUFFER_BYTES, SpooledTempFile::new(bytes_max)))
    }
}

impl Spool {
    /// Appends a text, after its length.
    pub(super) fn push(&mut self, text: &str) -> Result<(), Failure> {
        let length = self.0.write_all(&text.len().to_ne_bytes());
        length.and_then(|()| self.0.write_all(text.as_bytes())).map_err(|error| {
            format!("can't write a temporary file: {error}; free space, or set TMPDIR").into()
        })
    }

    pub(super) fn into_reader(mut self) -> io::Result<SpoolReader> {
        self.0.rewind()?;
        Ok(SpoolReader(BufReader::with_capacity(SPOOL_BUFFER_BYTES, self.0.into_inner()?)))
    }
}

/// Returns the texts of a [`Spool`] in order.
pub(super) struct SpoolReader(BufReader<SpooledTempFile>);

impl SpoolReader {
    pub(super) fn next(&mut self) -> io::Result<Option<String>> {
        if self.0.fill_buf()?.is_empty() {
            return Ok(None);
        }

        let mut length = [0; size_of::<usize>()];
        self.0.read_exact(&mut length)?;
        let mut text = vec![0; usize::from_ne_bytes(length)];
        self.0.read_exact(&mut text)?;
        String::from_utf8(text).map(Some).map_err(io::Error::other)
    }
}
