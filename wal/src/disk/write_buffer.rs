//! Written bytes that the kernel does not have yet: [`WriteBuffer`]. A write copies them into
//! memory, or keeps them if they are shared, so its caller never waits for a hanging disk. The
//! thread that syncs the file flushes the buffer first. Bytes that the kernel refuses because the
//! disk is full stay here for the next flush.

use crate::disk::{Slice, total};
use bytes::Bytes;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How much memory is reused for later writes, in bytes.
const SPARE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct WriteBuffer {
    extents: Mutex<Extents>,
    /// Held during a flush, so that writes stay in their order.
    flushing: Mutex<()>,
}

/// Where the two overlap, `filling` has the newer bytes.
#[derive(Default)]
pub(super) struct Extents {
    /// Being flushed, or refused by an earlier flush.
    in_flush: Option<Arc<Extent>>,
    filling: Extent,
    /// Memory for the next extent.
    spare: Vec<u8>,
}

/// Adjacent bytes of the file: those of `closed`, and then `bytes`.
#[derive(Default)]
struct Extent {
    /// Everything up to the latest shared slice, each part with its offset. It does not change.
    closed: Vec<(u64, Bytes)>,
    /// The offset of `bytes`.
    at: u64,
    bytes: Vec<u8>,
}

impl WriteBuffer {
    pub(super) fn lock(&self) -> MutexGuard<'_, Extents> {
        // Nothing panics halfway while it holds the lock.
        self.extents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Passes all bytes to `write`, then calls `then`.
    ///
    /// Bytes that an earlier flush could not write go first, with a call of `then` of their own. If
    /// `then` syncs, an error of a write is always about bytes that are still here: on NFS a write
    /// may also report the loss of earlier bytes that were not synced.
    pub(super) fn flush(
        &self,
        write: impl Fn(u64, &[&[u8]]) -> io::Result<()>,
        then: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let _flushing = self.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        let refused = usize::from(self.lock().in_flush.is_some());
        for _ in 0..=refused {
            let extent = self.lock().next();
            if let Some(extent) = extent {
                let parts: Vec<_> = extent.parts_from(0).map(|(_, bytes)| bytes).collect();
                write(extent.start(), &parts)?;
                self.lock().written(extent);
            }
            then()?;
        }
        Ok(())
    }
}

impl Extents {
    /// Adds the slices, which are adjacent and begin at `offset`. `false` if there would be a gap
    /// before them, or they begin in a closed part: then flush first. There is no limit, since the
    /// caller must never wait; the core limits how much a member writes ahead of its syncs.
    pub(super) fn write(&mut self, offset: u64, slices: &[&[u8]]) -> bool {
        let Some(from) = self.filling.position(offset) else { return false };
        let (len, held) = (total(slices), self.filling.bytes.len());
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

    /// The same, without copying shared slices.
    pub(super) fn write_shared(&mut self, offset: u64, slices: &[Slice<'_>]) -> bool {
        let extent = &mut self.filling;
        let Some(from) = extent.position(offset) else { return false };
        if from + slices.iter().map(|slice| slice.bytes().len()).sum::<usize>() < extent.bytes.len()
        {
            return self.write(offset, &Slice::plain(slices));
        }
        extent.bytes.truncate(from);
        for slice in slices {
            match *slice {
                Slice::Borrowed(bytes) => extent.bytes.extend_from_slice(bytes),
                Slice::Shared(bytes) => extent.close_with(bytes.clone()),
            }
        }
        true
    }

    /// The lowest offset in the file of any byte here; `u64::MAX` if there is none.
    pub(super) fn start(&self) -> u64 {
        self.all().map(Extent::start).min().unwrap_or(u64::MAX)
    }

    /// Whether one extent has this whole range.
    pub(super) fn has(&self, offset: u64, len: usize) -> bool {
        self.all().any(|extent| extent.start() <= offset && offset + len as u64 <= extent.end())
    }

    /// Replaces bytes that were read from the file at `offset` by the newer ones here.
    pub(super) fn cover(&self, offset: u64, buffer: &mut [u8]) {
        let end = offset + buffer.len() as u64;
        for extent in self.all() {
            for (at, bytes) in extent.parts_from(offset).take_while(|(at, _)| *at < end) {
                let (from, to) = (at.max(offset), end.min(at + bytes.len() as u64));
                let within = |start: u64| within_memory(from - start)..within_memory(to - start);
                if from < to {
                    buffer[within(offset)].copy_from_slice(&bytes[within(at)]);
                }
            }
        }
    }

    /// Oldest first.
    fn all(&self) -> impl Iterator<Item = &Extent> {
        let extents = self.in_flush.as_deref().into_iter().chain([&self.filling]);
        extents.filter(|extent| !extent.is_empty())
    }

    fn next(&mut self) -> Option<Arc<Extent>> {
        if self.in_flush.is_none() && !self.filling.is_empty() {
            let next = Extent { bytes: std::mem::take(&mut self.spare), ..Extent::default() };
            self.in_flush = Some(Arc::new(std::mem::replace(&mut self.filling, next)));
        }
        self.in_flush.clone()
    }

    /// The kernel has this extent.
    fn written(&mut self, extent: Arc<Extent>) {
        self.in_flush = None;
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
        self.bytes.is_empty() && self.closed.is_empty()
    }

    /// Where in `bytes` a write at this offset begins, if it can. An empty extent moves there.
    fn position(&mut self, offset: u64) -> Option<usize> {
        if self.is_empty() {
            self.at = offset;
        }
        let from = usize::try_from(offset.checked_sub(self.at)?).ok()?;
        (from <= self.bytes.len()).then_some(from)
    }

    fn close_with(&mut self, shared: Bytes) {
        for part in [Bytes::copy_from_slice(&self.bytes), shared] {
            let len = part.len() as u64;
            self.closed.push((self.at, part));
            self.at += len;
        }
        self.bytes.clear();
    }

    /// The parts with their offsets, without closed ones that end at `offset` or before it.
    fn parts_from(&self, offset: u64) -> impl Iterator<Item = (u64, &[u8])> {
        let before = self.closed.partition_point(|(at, part)| at + part.len() as u64 <= offset);
        let closed = self.closed[before..].iter().map(|(at, part)| (*at, &part[..]));
        closed.chain([(self.at, &self.bytes[..])])
    }

    fn start(&self) -> u64 {
        self.closed.first().map_or(self.at, |(at, _)| *at)
    }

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
    use crate::disk::system::Calls;
    use holm_raft_core::split_mix;
    use std::cell::RefCell;
    use std::fs;

    fn to(file: &fs::File) -> impl Fn(u64, &[&[u8]]) -> io::Result<()> {
        |at, slices| Calls::new().write_all(file, at, slices)
    }

    #[test]
    fn shared_and_copied_slices_are_read_and_flushed_as_they_were_written() {
        let path = std::env::temp_dir().join(format!("holm-wal-shared-{}", std::process::id()));
        let (mut model, mut end, mut seed) = (vec![0; 1 << 18], 0_usize, 21);
        fs::write(&path, &model).expect("written");
        let file = fs::File::options().write(true).open(&path).expect("there");
        let mut below = |end: usize| within_memory(split_mix(&mut seed) % end as u64);
        let buffer = WriteBuffer::default();
        for step in 0..3_000_usize {
            let parts = [(); 3].map(|()| Bytes::from(vec![step.to_le_bytes()[0]; below(20)]));
            let mut slices = parts.each_ref().map(|part| Slice::Borrowed(part));
            slices[1] = [slices[1], Slice::Shared(&parts[1])][below(2)];
            // In the second half nothing is overwritten: one flush takes thousands of slices.
            let at = end - if step < 1_500 { below(25).min(end) } else { 0 };
            if !buffer.lock().write_shared(at as u64, &slices) {
                buffer.flush(to(&file), || Ok(())).expect("written");
                assert!(buffer.lock().write_shared(at as u64, &slices));
            }
            let written = parts.concat();
            model[at..][..written.len()].copy_from_slice(&written);
            end = end.max(at + written.len());

            let (from, len) = (end.saturating_sub(below(200)), below(100));
            let mut read = fs::read(&path).expect("there")[from..][..len].to_vec();
            buffer.lock().cover(from as u64, &mut read);
            assert_eq!(read, model[from..][..len], "step {step}");
        }
        assert!(buffer.lock().filling.closed.len() > 1_024);
        buffer.flush(to(&file), || Ok(())).expect("written");
        assert!(fs::read(&path).expect("there") == model);
        fs::remove_file(path).expect("there");
    }

    #[test]
    fn adjacent_writes_are_taken_however_much_there_is() {
        let mut extents = Extents::default();
        let slice = vec![7; 1 << 20];
        assert!((0..40).all(|number| extents.write(number << 20, &[&slice])));
        assert!(!extents.write(41 << 20, &[&slice]), "there is a gap");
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
        buffer.flush(to(&refuses), || Ok(())).expect_err("it can't be written to");
        assert!(buffer.lock().write(3, &[b"def"]));
        let seen = RefCell::new(Vec::new());
        let sync = || {
            seen.borrow_mut().push(fs::read(&path)?);
            Ok(())
        };
        buffer.flush(to(&file), sync).expect("written");
        assert_eq!(*seen.borrow(), [b"abc\0\0\0", b"abcdef"]);
        buffer.flush(to(&file), sync).expect("nothing is left");
        assert_eq!(seen.borrow().len(), 3, "synced all the same");
        fs::remove_file(path).expect("there");
    }
}
