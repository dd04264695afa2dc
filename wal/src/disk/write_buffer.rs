//! Written bytes that the kernel does not have yet: [`WriteBuffer`]. A write copies into memory and
//! returns, so its caller never waits for a hanging disk. The thread that syncs the file flushes
//! the buffer first. Bytes that the kernel refuses because the disk is full stay here for the next
//! flush.

use crate::disk::system::FileExt;
use crate::disk::total;
use std::fs;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How much memory is reused for later writes, in bytes.
const SPARE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct WriteBuffer {
    pieces: Mutex<Pieces>,
    /// Held during a flush, so that writes stay in their order.
    flushing: Mutex<()>,
}

/// Where the two overlap, `filling` has the newer bytes.
#[derive(Default)]
pub(super) struct Pieces {
    /// Being flushed, or refused by an earlier flush.
    in_flush: Option<Arc<Piece>>,
    filling: Piece,
    /// Memory for the next piece.
    spare: Vec<u8>,
}

#[derive(Default)]
struct Piece {
    at: u64,
    bytes: Vec<u8>,
}

impl WriteBuffer {
    pub(super) fn lock(&self) -> MutexGuard<'_, Pieces> {
        // Nothing panics halfway while it holds the lock.
        self.pieces.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes all bytes to the file, then calls `then`.
    ///
    /// Bytes that an earlier flush could not write go first, with a call of `then` of their own. If
    /// `then` syncs, an error of a write is always about bytes that are still here: on NFS a write
    /// may also report the loss of earlier bytes that were not synced.
    pub(super) fn flush(
        &self,
        file: &fs::File,
        then: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let _flushing = self.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        let refused = usize::from(self.lock().in_flush.is_some());
        for _ in 0..=refused {
            let piece = self.lock().next();
            if let Some(piece) = piece {
                file.write_all_at(&piece.bytes, piece.at)?;
                self.lock().written(piece);
            }
            then()?;
        }
        Ok(())
    }
}

impl Pieces {
    /// Adds the slices, which are adjacent and begin at `offset`. `false` if there would be a gap
    /// before them: then flush first. There is no limit, since the caller must never wait; the core
    /// limits how much a member writes ahead of its syncs.
    pub(super) fn write(&mut self, offset: u64, slices: &[&[u8]]) -> bool {
        let len = total(slices);
        if self.filling.bytes.is_empty() {
            self.filling.at = offset;
        }
        let held = self.filling.bytes.len();
        let from = offset.checked_sub(self.filling.at).and_then(|from| usize::try_from(from).ok());
        let Some(from) = from.filter(|from| *from <= held) else {
            return false;
        };
        let bytes = &mut self.filling.bytes;
        if from + len >= held {
            bytes.truncate(from);
            bytes.reserve(len);
            slices.iter().for_each(|slice| bytes.extend_from_slice(slice));
        } else {
            let mut at = from;
            for slice in slices {
                bytes[at..at + slice.len()].copy_from_slice(slice);
                at += slice.len();
            }
        }
        true
    }

    /// The lowest offset in the file of any byte here; `u64::MAX` if there is none.
    pub(super) fn start(&self) -> u64 {
        self.all().map(|piece| piece.at).min().unwrap_or(u64::MAX)
    }

    /// Whether one piece has this whole range.
    pub(super) fn has(&self, offset: u64, len: usize) -> bool {
        self.all().any(|piece| piece.at <= offset && offset + len as u64 <= piece.end())
    }

    /// Replaces bytes that were read from the file at `offset` by the newer ones here.
    pub(super) fn cover(&self, offset: u64, buffer: &mut [u8]) {
        let end = offset + buffer.len() as u64;
        for piece in self.all() {
            let (from, to) = (piece.at.max(offset), piece.end().min(end));
            if from < to {
                let [start, stop] = [from - offset, to - offset].map(within_memory);
                let piece_start = within_memory(from - piece.at);
                let bytes = &piece.bytes[piece_start..piece_start + (stop - start)];
                buffer[start..stop].copy_from_slice(bytes);
            }
        }
    }

    /// Oldest first.
    fn all(&self) -> impl Iterator<Item = &Piece> {
        let pieces = self.in_flush.as_deref().into_iter().chain([&self.filling]);
        pieces.filter(|piece| !piece.bytes.is_empty())
    }

    fn next(&mut self) -> Option<Arc<Piece>> {
        if self.in_flush.is_none() && !self.filling.bytes.is_empty() {
            let next = Piece { at: 0, bytes: std::mem::take(&mut self.spare) };
            self.in_flush = Some(Arc::new(std::mem::replace(&mut self.filling, next)));
        }
        self.in_flush.clone()
    }

    /// The kernel has this piece.
    fn written(&mut self, piece: Arc<Piece>) {
        self.in_flush = None;
        if let Some(Piece { mut bytes, .. }) = Arc::into_inner(piece)
            && bytes.capacity() <= SPARE_BYTES_MAX
        {
            bytes.clear();
            self.spare = bytes;
        }
    }
}

impl Piece {
    fn end(&self) -> u64 {
        self.at + self.bytes.len() as u64
    }
}

fn within_memory(bytes: u64) -> usize {
    usize::try_from(bytes).expect("it is in memory")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn adjacent_writes_are_taken_however_much_there_is() {
        let mut pieces = Pieces::default();
        let slice = vec![7; 1 << 20];
        assert!((0..40).all(|number| pieces.write(number << 20, &[&slice])));
        assert!(!pieces.write(41 << 20, &[&slice]), "there is a gap");
    }

    #[test]
    fn what_was_refused_is_synced_before_what_came_later_is_written() {
        let name = format!("holm-wal-refused-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        fs::write(&path, [0; 6]).expect("written");
        let file = fs::File::options().write(true).open(&path).expect("there");
        let refuses = fs::File::open(&path).expect("there");
        let buffer = WriteBuffer::default();
        assert!(buffer.lock().write(0, &[b"abc"]));
        buffer.flush(&refuses, || Ok(())).expect_err("it can't be written to");
        assert!(buffer.lock().write(3, &[b"def"]));
        let seen = RefCell::new(Vec::new());
        let sync = || {
            seen.borrow_mut().push(fs::read(&path)?);
            Ok(())
        };
        buffer.flush(&file, sync).expect("written");
        assert_eq!(*seen.borrow(), [b"abc\0\0\0", b"abcdef"]);
        buffer.flush(&file, sync).expect("nothing is left");
        assert_eq!(seen.borrow().len(), 3, "synced all the same");
        fs::remove_file(path).expect("there");
    }
}
