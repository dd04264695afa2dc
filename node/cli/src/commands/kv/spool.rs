//! [`Spool`]: holds output that can't be printed yet, in bounded memory.

use crate::commands::Failure;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use tempfile::SpooledTempFile;

/// The size above which a [`Spool`] moves from memory to a file.
const MEMORY_BYTES_MAX: usize = 8 << 20;
/// The size of a read from that file, or of a write to it.
const BUFFER_BYTES: usize = 64 << 10;

/// Buffers texts in an unnamed file in `TMPDIR`, or in memory if they are few or `TMPDIR` is not
/// writable.
pub(super) struct Spool(BufWriter<SpooledTempFile>);

impl Default for Spool {
    fn default() -> Self {
        // If no temporary file can be created, everything stays in memory.
        let bytes_max = tempfile::tempfile().map_or(usize::MAX, |_| MEMORY_BYTES_MAX);
        Self(BufWriter::with_capacity(BUFFER_BYTES, SpooledTempFile::new(bytes_max)))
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
        Ok(SpoolReader(BufReader::with_capacity(BUFFER_BYTES, self.0.into_inner()?)))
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
