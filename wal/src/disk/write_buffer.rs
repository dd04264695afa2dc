//! [`WriteBuffer`]: written bytes that have not been passed to the kernel yet.
//!
//! A write copies its bytes into memory, or holds a reference if the bytes are shared, so the
//! writer never blocks on a stalled disk. The thread that syncs the file flushes the buffer first.
//! If the kernel rejects bytes because the disk is full, the bytes stay buffered for the next
//! flush.

use crate::disk::{Slice, total_len};
use bytes::Bytes;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum capacity that is retained for later writes, in bytes.
const SPARE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct WriteBuffer {
    extents: Mutex<Extents>,
    /// Held during a flush, so that writes reach the kernel in order.
    flushing: Mutex<()>,
}

/// The contents of a write buffer. Where the two extents overlap, `active` has the newer bytes.
#[derive(Default)]
pub(super) struct Extents {
    /// The extent that is being flushed, or that an earlier flush failed to write.
    in_flight: Option<Arc<Extent>>,
    active: Extent,
    /// A recycled allocation for the next extent.
    spare: Vec<u8>,
}

/// A contiguous range of the file: the `frozen` parts, followed by `bytes`.
#[derive(Default)]
struct Extent {
    /// The immutable parts up to and including the latest shared slice, each with its file offset.
    frozen: Vec<(u64, Bytes)>,
    /// The file offset of `bytes`.
    bytes_offset: u64,
    bytes: Vec<u8>,
}

impl WriteBuffer {
    pub(super) fn lock(&self) -> MutexGuard<'_, Extents> {
        // No code panics in the middle of an update while holding the lock.
        self.extents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes all buffered bytes to `write`, then calls `after_write`.
    ///
    /// If an earlier flush failed, its bytes are written first, with a separate call of
    /// `after_write`. The reason is NFS, where a write error may also report the loss of earlier
    /// unsynced bytes. If `after_write` syncs after each write, an error can concern only bytes
    /// that are still buffered, so a retry loses nothing.
    pub(super) fn flush(
        &self,
        write: impl Fn(u64, &[&[u8]]) -> io::Result<()>,
        after_write: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let flushing = self.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        let write_next = || {
            let Some(extent) = self.lock().next_to_flush() else { return io::Result::Ok(()) };
            let parts: Vec<_> = extent.parts_from(0).map(|(_, bytes)| bytes).collect();
            write(extent.start(), &parts)?;
            self.lock().finish_flush(extent);
            Ok(())
        };

        // An extent that is still `in_flight` is from a failed flush.
        if self.lock().in_flight.is_some() {
            write_next()?;
            after_write()?;
        }
        write_next()?;

        // A slow sync must not hold up a thread that only passes bytes to the kernel.
        drop(flushing);
        after_write()
    }
}

impl Extents {
    /// Buffers the slices consecutively at `offset`. Returns `false` if the write would leave a gap
    /// after the buffered bytes, or start before their mutable part; the caller must then flush and
    /// retry. The buffer is unbounded because the caller must never block; the Raft core limits how
    /// far a member writes ahead of its syncs.
    pub(super) fn write(&mut self, offset: u64, slices: &[&[u8]]) -> bool {
        let Some(start_index) = self.active.position(offset) else { return false };
        let len = total_len(slices);
        let bytes = &mut self.active.bytes;

        let reaches_end = start_index + len >= bytes.len();
        if reaches_end {
            bytes.truncate(start_index);
            bytes.reserve(len);
            for slice in slices {
                bytes.extend_from_slice(slice);
            }
        } else {
            let mut cursor = start_index;
            for slice in slices {
                bytes[cursor..cursor + slice.len()].copy_from_slice(slice);
                cursor += slice.len();
            }
        }
        true
    }

    /// Like `write`, but holds shared slices by reference instead of copying them.
    pub(super) fn write_shared(&mut self, offset: u64, slices: &[Slice<'_>]) -> bool {
        let extent = &mut self.active;
        let Some(start_index) = extent.position(offset) else { return false };

        // A write that ends inside the buffered bytes overwrites them in place, by copying.
        let len: usize = slices.iter().map(|slice| slice.bytes().len()).sum();
        if start_index + len < extent.bytes.len() {
            return self.write(offset, &Slice::as_byte_slices(slices));
        }

        extent.bytes.truncate(start_index);
        for slice in slices {
            match *slice {
                Slice::Borrowed(bytes) => extent.bytes.extend_from_slice(bytes),
                Slice::Shared(bytes) => extent.freeze_with(bytes.clone()),
            }
        }
        true
    }

    /// The lowest file offset of any buffered byte; `u64::MAX` if the buffer is empty.
    pub(super) fn start(&self) -> u64 {
        self.iter().map(Extent::start).min().unwrap_or(u64::MAX)
    }

    /// Returns whether a single extent contains all `len` bytes at `offset`.
    pub(super) fn contains(&self, offset: u64, len: usize) -> bool {
        self.iter().any(|extent| extent.start() <= offset && offset + len as u64 <= extent.end())
    }

    /// Overlays buffered bytes onto `buffer`, which was read from the file at `offset`.
    pub(super) fn overlay(&self, offset: u64, buffer: &mut [u8]) {
        let end = offset + buffer.len() as u64;
        for extent in self.iter() {
            for (part_offset, bytes) in
                extent.parts_from(offset).take_while(|(part_offset, _)| *part_offset < end)
            {
                let overlap_start = part_offset.max(offset);
                let overlap_end = end.min(part_offset + bytes.len() as u64);
                let relative_range =
                    |start: u64| to_usize(overlap_start - start)..to_usize(overlap_end - start);
                if overlap_start < overlap_end {
                    buffer[relative_range(offset)]
                        .copy_from_slice(&bytes[relative_range(part_offset)]);
                }
            }
        }
    }

    /// The non-empty extents, oldest first.
    fn iter(&self) -> impl Iterator<Item = &Extent> {
        let extents = self.in_flight.as_deref().into_iter().chain([&self.active]);
        extents.filter(|extent| !extent.is_empty())
    }

    /// Returns the extent to flush next: the extent whose flush failed earlier, or else the active
    /// extent, which is replaced by an empty one.
    fn next_to_flush(&mut self) -> Option<Arc<Extent>> {
        if self.in_flight.is_none() && !self.active.is_empty() {
            let empty = Extent { bytes: std::mem::take(&mut self.spare), ..Extent::default() };
            self.in_flight = Some(Arc::new(std::mem::replace(&mut self.active, empty)));
        }
        self.in_flight.clone()
    }

    /// Releases an extent that the kernel has accepted, and recycles its allocation.
    fn finish_flush(&mut self, extent: Arc<Extent>) {
        self.in_flight = None;
        if let Some(Extent { mut bytes, .. }) = Arc::into_inner(extent)
            && bytes.capacity() <= SPARE_BYTES_MAX
        {
            bytes.clear();
            self.spare = bytes;
        }
    }
}

impl Extent {
    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.frozen.is_empty()
    }

    /// Returns the index in `bytes` at which a write at file offset `offset` starts, or `None` if
    /// the write is not contiguous with `bytes`. An empty extent moves to `offset`.
    fn position(&mut self, offset: u64) -> Option<usize> {
        if self.is_empty() {
            self.bytes_offset = offset;
        }
        let index = usize::try_from(offset.checked_sub(self.bytes_offset)?).ok()?;
        (index <= self.bytes.len()).then_some(index)
    }

    /// Moves the mutable `bytes` to the list of immutable (`frozen`) parts, and appends `shared` to
    /// that list without copying it.
    fn freeze_with(&mut self, shared: Bytes) {
        for part in [Bytes::copy_from_slice(&self.bytes), shared] {
            let len = part.len() as u64;
            self.frozen.push((self.bytes_offset, part));
            self.bytes_offset += len;
        }
        self.bytes.clear();
    }

    /// Returns the parts with their file offsets, skipping frozen parts that end at or before
    /// `offset`.
    fn parts_from(&self, offset: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let skipped_count = self
            .frozen
            .partition_point(|(part_offset, part)| part_offset + part.len() as u64 <= offset);
        let frozen = self.frozen[skipped_count..]
            .iter()
            .map(|(part_offset, part)| (*part_offset, &part[..]));
        frozen.chain([(self.bytes_offset, &self.bytes[..])])
    }

    fn start(&self) -> u64 {
        self.frozen.first().map_or(self.bytes_offset, |(part_offset, _)| *part_offset)
    }

    fn end(&self) -> u64 {
        self.bytes_offset + self.bytes.len() as u64
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).expect("the length of an in-memory buffer")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::system::Platform;
    use holm_raft_core::split_mix;
    use std::cell::RefCell;
    use std::fs;

    fn writer_for(file: &fs::File) -> impl Fn(u64, &[&[u8]]) -> io::Result<()> {
        |part_offset, slices| Platform::new().write_all(file, part_offset, slices)
    }

    #[test]
    fn mixed_slices_read_and_flush_correctly() {
        let path = std::env::temp_dir().join(format!("holm-wal-shared-{}", std::process::id()));
        let (mut model, mut end, mut seed) = (vec![0; 1 << 18], 0_usize, 21);
        fs::write(&path, &model).expect("written");
        let file = fs::File::options().write(true).open(&path).expect("there");
        let mut random_below = |end: usize| to_usize(split_mix(&mut seed) % end as u64);
        let buffer = WriteBuffer::default();
        for step in 0..3_000_usize {
            let parts =
                [(); 3].map(|()| Bytes::from(vec![step.to_le_bytes()[0]; random_below(20)]));
            let mut slices = parts.each_ref().map(|part| Slice::Borrowed(part));
            slices[1] = [slices[1], Slice::Shared(&parts[1])][random_below(2)];
            // The second half overwrites nothing, so a single flush gets thousands of slices.
            let part_offset = end - if step < 1_500 { random_below(25).min(end) } else { 0 };
            if !buffer.lock().write_shared(part_offset as u64, &slices) {
                buffer.flush(writer_for(&file), || Ok(())).expect("written");
                assert!(buffer.lock().write_shared(part_offset as u64, &slices));
            }
            let written = parts.concat();
            model[part_offset..][..written.len()].copy_from_slice(&written);
            end = end.max(part_offset + written.len());

            let (from, len) = (end.saturating_sub(random_below(200)), random_below(100));
            let mut read = fs::read(&path).expect("there")[from..][..len].to_vec();
            buffer.lock().overlay(from as u64, &mut read);
            assert_eq!(read, model[from..][..len], "step {step}");
        }
        assert!(buffer.lock().active.frozen.len() > 1_024);
        buffer.flush(writer_for(&file), || Ok(())).expect("written");
        assert!(fs::read(&path).expect("there") == model);
        fs::remove_file(path).expect("there");
    }

    #[test]
    fn contiguous_writes_are_unbounded() {
        let mut extents = Extents::default();
        let slice = vec![7; 1 << 20];
        assert!((0..40).all(|number| extents.write(number << 20, &[&slice])));
        assert!(!extents.write(41 << 20, &[&slice]), "there is a gap");
    }

    #[test]
    fn failed_extent_is_synced_first() {
        let name = format!("holm-wal-refused-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        fs::write(&path, [0; 6]).expect("written");
        let file = fs::File::options().write(true).open(&path).expect("there");
        let read_only_file = fs::File::open(&path).expect("there");
        let buffer = WriteBuffer::default();
        assert!(buffer.lock().write(0, &[b"abc"]));
        buffer.flush(writer_for(&read_only_file), || Ok(())).expect_err("it can't be written to");
        assert!(buffer.lock().write(3, &[b"def"]));
        let synced_contents = RefCell::new(Vec::new());
        let sync = || {
            synced_contents.borrow_mut().push(fs::read(&path)?);
            Ok(())
        };
        buffer.flush(writer_for(&file), sync).expect("written");
        assert_eq!(*synced_contents.borrow(), [b"abc\0\0\0", b"abcdef"]);
        buffer.flush(writer_for(&file), sync).expect("nothing is left");
        assert_eq!(synced_contents.borrow().len(), 3, "synced all the same");
        fs::remove_file(path).expect("there");
    }
}
