//! `Scanner` reads a segment file sequentially through a sliding window. The window fits into the
//! CPU cache, which makes checksums fast. The scanner copies instead of using the memory map, so a
//! failing disk causes an error rather than a signal.

use crate::disk::File;
use crate::log::format::{ALIGN, ParsedRecord, RECORD_HEADER_BYTES, Record, seed};
use holm_raft_core::limit::{self, Limit};
use std::io;

/// The size of one read, in bytes; smaller than an L2 cache.
const WINDOW_BYTES: usize = 256 << 10;
/// The size of the first read, in bytes. If the segment has a footer, nothing more is read.
const FIRST_READ_BYTES: usize = 4 << 10;
/// The read-ahead distance, in bytes.
const READ_AHEAD_BYTES: usize = 8 << 20;
/// A block of zeroes for comparisons and writes.
const ZEROES: [u8; 4096] = [0; 4096];

/// A sliding read window over a segment file.
pub(crate) struct Scanner<'a> {
    file: &'a dyn File,
    /// The file's size, in bytes.
    len: usize,
    /// The window's contents. The buffer grows to hold the longest record.
    buffer: Vec<u8>,
    /// The file offset of the buffer.
    start: usize,
    /// The number of valid bytes in the buffer.
    filled: usize,
    /// The file offset up to which read-ahead has been requested.
    read_ahead_end: usize,
}

impl<'a> Scanner<'a> {
    /// Creates a scanner over the first `len` bytes of `file`. `buffer` is scratch space that can
    /// be reused across files.
    pub(crate) fn new(file: &'a dyn File, len: usize, buffer: Vec<u8>) -> Self {
        Self { file, len, buffer, start: 0, filled: 0, read_ahead_end: 0 }
    }

    pub(crate) fn into_buffer(self) -> Vec<u8> {
        self.buffer
    }

    /// Returns `count` bytes at `offset`, or fewer at the end of the file. Moves the window if the
    /// bytes are not buffered.
    pub(crate) fn bytes(&mut self, offset: usize, count: usize) -> io::Result<&[u8]> {
        let count = count.min(self.len.saturating_sub(offset));
        let is_buffered = offset >= self.start && offset + count <= self.start + self.filled;
        if !is_buffered {
            self.move_window(offset, count)?;
        }

        let cursor = offset - self.start;
        Ok(&self.buffer[cursor..cursor + count])
    }

    /// Refills the buffer from `offset` with at least `count` bytes, which the file must have.
    fn move_window(&mut self, offset: usize, count: usize) -> io::Result<()> {
        // The simulator may shrink the window, and counts the reads that move it.
        let default_bytes = if offset == 0 { FIRST_READ_BYTES } else { WINDOW_BYTES };
        let window_bytes = limit::value(Limit::ScanWindowBytes, default_bytes);
        limit::is_hit(Limit::ScanWindowBytes, offset > 0);

        let read_len = count.max(window_bytes).min(self.len.saturating_sub(offset));
        if self.buffer.len() < read_len {
            self.buffer.resize(read_len, 0);
        }

        // A failed read may overwrite a part of the buffer, so the old contents become invalid.
        self.filled = 0;

        // The first read fetches only the segment's header. Do not read ahead yet, because the
        // segment's footer (its index file) may make further reads unnecessary.
        if offset > 0 {
            self.request_read_ahead(offset + read_len);
        }

        self.file.copy_to(offset as u64, &mut self.buffer[..read_len])?;
        self.start = offset;
        self.filled = read_len;
        Ok(())
    }

    /// Requests read-ahead beyond offset `end`, once less than half of the read-ahead distance
    /// remains.
    fn request_read_ahead(&mut self, end: usize) {
        let from = self.read_ahead_end.max(end);
        if from < self.len && end + READ_AHEAD_BYTES / 2 > self.read_ahead_end {
            self.read_ahead_end = (end + READ_AHEAD_BYTES).min(self.len);
            self.file.will_copy(from as u64, (self.read_ahead_end - from) as u64);
        }
    }

    /// Parses the record at `offset`, if the record is intact.
    pub(crate) fn record_at(
        &mut self,
        offset: usize,
        salt: u32,
    ) -> io::Result<Option<ParsedRecord<'_>>> {
        let Some(size_bytes) = self.size_from_header(offset, salt)? else { return Ok(None) };
        Ok(Record::parse(self.bytes(offset, size_bytes)?, seed(salt, offset)))
    }

    /// Parses the record at `offset` if its header is intact, even if its body is corrupt.
    pub(crate) fn record_with_intact_header(
        &mut self,
        offset: usize,
        salt: u32,
    ) -> io::Result<Option<ParsedRecord<'_>>> {
        let Some(size_bytes) = self.size_from_header(offset, salt)? else { return Ok(None) };
        Ok(Record::parse_header(self.bytes(offset, size_bytes)?, seed(salt, offset)))
    }

    /// Returns the size of the record at `offset`, if its header is intact and it fits in the file.
    fn size_from_header(&mut self, offset: usize, salt: u32) -> io::Result<Option<usize>> {
        let size_bytes =
            Record::size_from_header(self.bytes(offset, RECORD_HEADER_BYTES)?, seed(salt, offset));
        Ok(size_bytes.filter(|size_bytes| *size_bytes <= self.len - offset))
    }

    /// Searches for the first intact record at or after `offset`, trying every aligned offset, and
    /// returns the record's offset.
    pub(crate) fn next_record(&mut self, offset: usize, salt: u32) -> io::Result<Option<usize>> {
        let mut cursor = offset.next_multiple_of(ALIGN);
        while cursor + RECORD_HEADER_BYTES <= self.len {
            let chunk = self.bytes(cursor, ZEROES.len())?;
            if *chunk == ZEROES[..chunk.len()] {
                // Skip the zeroes, except for the last eight bytes. A record may start there,
                // because its first eight bytes may be zero; only the next eight are always
                // nonzero.
                cursor += chunk.len().saturating_sub(ALIGN).max(ALIGN);
                continue;
            }

            let end = (cursor + ZEROES.len()).min(self.len);
            while cursor < end {
                if self.record_at(cursor, salt)?.is_some() {
                    return Ok(Some(cursor));
                }
                cursor += ALIGN;
            }
        }
        Ok(None)
    }

    /// Returns whether the range, clipped to the end of the file, contains only zeroes.
    pub(crate) fn is_zero(&mut self, range: std::ops::Range<usize>) -> io::Result<bool> {
        let mut cursor = range.start;
        while cursor < range.end.min(self.len) {
            let chunk = self.bytes(cursor, ZEROES.len().min(range.end - cursor))?;
            if *chunk != ZEROES[..chunk.len()] {
                return Ok(false);
            }
            cursor += chunk.len();
        }
        Ok(true)
    }
}

/// Zeroes the file from offset `from` to the end. Pages that are already zero are not rewritten.
pub(crate) fn zero_tail(file: &dyn File, from: usize) -> io::Result<()> {
    let len = usize::try_from(file.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut scanner = Scanner::new(file, len, Vec::new());

    let mut cursor = from;
    let mut flushed_end = from;
    while cursor < len {
        let end = len.min(cursor + ZEROES.len());
        if !scanner.is_zero(cursor..end)? {
            file.write(cursor as u64, &[&ZEROES[..end - cursor]])?;
            if cursor - flushed_end > WINDOW_BYTES {
                // Flush periodically, or the write buffer could grow to the size of the file.
                file.hand_over()?;
                flushed_end = cursor;
            }
        }
        cursor = end;
    }
    Ok(())
}

/// Tests of the scanner's read-ahead hints.
#[cfg(test)]
mod tests {
    use super::{FIRST_READ_BYTES, READ_AHEAD_BYTES, Scanner, WINDOW_BYTES};
    use crate::disk::File;
    use bytes::Bytes;
    use std::io;
    use std::sync::Mutex;

    /// A file of zeroes that records the offset and length of each read-ahead hint and each copy.
    struct RecordingFile {
        len: usize,
        hints: Mutex<Vec<(u64, u64)>>,
        copied: Mutex<Vec<(u64, u64)>>,
    }

    impl RecordingFile {
        fn new(len: usize) -> Self {
            Self { len, hints: Mutex::default(), copied: Mutex::default() }
        }
    }

    impl File for RecordingFile {
        fn len(&self) -> u64 {
            self.len as u64
        }

        fn write(&self, _offset: u64, _slices: &[&[u8]]) -> io::Result<()> {
            unreachable!("a scanner writes nothing")
        }

        fn read(&self, _offset: u64, _len: usize) -> io::Result<Bytes> {
            unreachable!("a scanner copies")
        }

        fn copy_to(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
            buffer.fill(0);
            self.copied.lock().unwrap().push((offset, buffer.len() as u64));
            Ok(())
        }

        fn will_copy(&self, offset: u64, len: u64) {
            self.hints.lock().unwrap().push((offset, len));
        }

        fn reclaim(&self) -> bool {
            true
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn read_ahead_covers_file_once_in_order() {
        let file = RecordingFile::new(3 * READ_AHEAD_BYTES + 4096);
        let mut scanner = Scanner::new(&file, file.len, Vec::new());
        for offset in (0..file.len).step_by(4096) {
            scanner.bytes(offset, 4096).unwrap();
            let hints = file.hints.lock().unwrap();
            let (copied, len) = *file.copied.lock().unwrap().last().unwrap();
            let is_hinted =
                hints.last().is_none_or(|(from, hint_len)| copied + len <= from + hint_len);
            assert!(is_hinted, "{copied} was copied, hints were {hints:?}");
        }
        let mut end = (FIRST_READ_BYTES + WINDOW_BYTES) as u64;
        for (from, len) in file.hints.into_inner().unwrap() {
            assert_eq!(from, end);
            assert!(len > 0 && len <= READ_AHEAD_BYTES as u64);
            end = from + len;
        }
        assert_eq!(end, file.len as u64);
    }

    #[test]
    fn first_read_requests_no_read_ahead() {
        let file = RecordingFile::new(READ_AHEAD_BYTES);
        Scanner::new(&file, file.len, Vec::new()).bytes(0, 16).unwrap();
        assert_eq!(*file.hints.lock().unwrap(), []);
    }
}
