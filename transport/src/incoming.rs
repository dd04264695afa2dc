//! Decodes frames: [`Incoming`] cuts them out of a byte stream, however it was split, and verifies
//! or decrypts each. Bodies are not copied: they are slices of the read buffer.

use crate::frame::{CHECKSUM_BYTES, Frame, FrameError, Head, LENGTH_BYTES, TAG_BYTES};
use crate::secure::seal::Open;
use bytes::{Buf, BytesMut};
use std::collections::VecDeque;

/// The size of a new read buffer, in bytes. A body keeps its whole buffer alive, so a small one may
/// hold up to this much memory.
const READ_BYTES: usize = 64 << 10;
/// The size while long frames arrive: fewer of them straddle two buffers, and each read takes the
/// result of several writes.
const LONG_READ_BYTES: usize = 256 << 10;
/// A frame from this length on is long.
const LONG_BYTES: usize = 16 << 10;
/// A new read buffer is begun when less than this is free, in bytes.
const ROOM_BYTES_MIN: usize = 4 << 10;
/// The most buffers of `LONG_READ_BYTES` that are kept for reuse.
const SPARE_BUFFERS_MAX: usize = 4;

/// Decodes frames from a byte stream.
pub(crate) struct Incoming {
    buffer: BytesMut,
    /// The size it was made with.
    buffer_bytes: usize,
    spare: SpareBuffers,
    /// The length of the latest complete frame.
    length: usize,
    frame_bytes_max: usize,
    verifier: Verifier,
}

/// Full read buffers of long frames. Each is reused once no body from it is in use: allocating
/// fresh memory costs more than the read itself.
#[derive(Default)]
struct SpareBuffers(VecDeque<BytesMut>);

/// How frames are verified.
enum Verifier {
    /// A checksum.
    Checked,
    /// A seal, and the number of the next frame.
    Sealed(Open, u64),
}

impl Incoming {
    /// For insecure frames of at most `frame_bytes_max` bytes, head included.
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            buffer_bytes: 0,
            spare: SpareBuffers::default(),
            length: 0,
            frame_bytes_max,
            verifier: Verifier::Checked,
        }
    }

    /// Changes the longest accepted frame, from the next one on.
    pub(crate) fn allow(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Expects sealed frames from the next one on, numbered from 0.
    pub(crate) fn open(&mut self, open: Open) {
        self.verifier = Verifier::Sealed(open, 0);
    }

    /// The buffer to append received bytes to. It has room after `next` returned `None`.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// The next whole frame, or `None` until more bytes arrive.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(length) = self.stated() else {
            self.make_room(0);
            return Ok(None);
        };
        if length > self.frame_bytes_max {
            return Err(FrameError::Long { length, max: self.frame_bytes_max });
        }
        let least = LENGTH_BYTES + Head::BYTES + self.verifier.bytes();
        if length < least {
            return Err(FrameError::Short { length, least });
        }
        let missing = length.saturating_sub(self.buffer.len());
        if missing > 0 {
            // Grows with the bytes that arrived, not with the length that the frame claims.
            self.make_room(missing.min(self.buffer.len()));
            return Ok(None);
        }
        self.length = length;
        let bytes = self.buffer.split_to(length);
        self.verifier.take(bytes).map(Some)
    }

    /// The length of the incomplete frame at the front: that of the length field while even this is
    /// incomplete, 0 if there is no frame. Valid after `next` returned `None`.
    pub(crate) fn begun(&self) -> usize {
        let unstated = if self.buffer.is_empty() { 0 } else { LENGTH_BYTES };
        self.stated().unwrap_or(unstated)
    }

    /// The length that the next frame claims, once that field is there.
    fn stated(&self) -> Option<usize> {
        let stored = self.buffer.first_chunk::<LENGTH_BYTES>()?;
        let counted = usize::try_from(u32::from_le_bytes(*stored)).unwrap_or(usize::MAX);
        Some(counted.saturating_add(LENGTH_BYTES))
    }

    /// Makes room for at least this many more bytes. A buffer is used until it is nearly full, so
    /// that many small frames share one, and reused once no body from it is left.
    fn make_room(&mut self, bytes: usize) {
        let bytes = bytes.max(ROOM_BYTES_MIN);
        if self.buffer.try_reclaim(bytes) {
            return;
        }
        let usual = if self.length < LONG_BYTES { READ_BYTES } else { LONG_READ_BYTES };
        let size = usual.max(self.buffer.len() + bytes);
        let mut fresh = self.spare.take(size).unwrap_or_else(|| BytesMut::with_capacity(size));
        fresh.extend_from_slice(&self.buffer);
        let full = std::mem::replace(&mut self.buffer, fresh);
        if std::mem::replace(&mut self.buffer_bytes, size) == LONG_READ_BYTES {
            self.spare.keep(full);
        }
    }
}

impl SpareBuffers {
    /// An empty buffer of this size, if one is free. When smaller ones are needed again, the long
    /// ones are freed.
    fn take(&mut self, size: usize) -> Option<BytesMut> {
        if size != LONG_READ_BYTES {
            self.0.clear();
            return None;
        }
        // The latest first: it is the most likely to be in the processor's cache.
        let free = self.0.iter_mut().rposition(|buffer| buffer.try_reclaim(size));
        free.and_then(|place| self.0.remove(place))
    }

    /// Keeps a full buffer, and frees the oldest of too many.
    fn keep(&mut self, mut full: BytesMut) {
        full.clear();
        self.0.push_back(full);
        if self.0.len() > SPARE_BUFFERS_MAX {
            self.0.pop_front();
        }
    }
}

impl Verifier {
    const fn bytes(&self) -> usize {
        match self {
            Self::Checked => CHECKSUM_BYTES,
            Self::Sealed(..) => TAG_BYTES,
        }
    }

    /// Decodes one frame. `bytes` is as long as its length field says, and not shorter than a head.
    fn take(&mut self, mut bytes: BytesMut) -> Result<Frame, FrameError> {
        match self {
            Self::Checked => {
                bytes.advance(LENGTH_BYTES);
                let stored = bytes.get_u32_le();
                let computed = crc32fast::hash(&bytes);
                if stored != computed {
                    return Err(FrameError::Checksum { stored, computed });
                }
            }
            Self::Sealed(open, number) => {
                let length = bytes.split_to(LENGTH_BYTES);
                let tag = bytes.split_off(bytes.len() - TAG_BYTES);
                let tag = tag[..].try_into().expect("split so");
                open.open_in_place(*number, &length, &mut bytes, tag)
                    .map_err(|_| FrameError::Tampered)?;
                *number += 1;
            }
        }
        let head = Head::take(&bytes)?;
        bytes.advance(Head::BYTES);
        Ok(Frame { head, body: bytes })
    }
}

#[cfg(test)]
mod tests;
