//! Frame encoding. [`FrameEncoder`] collects encoded frames until they are written to the socket.
//!
//! On an insecure link, large data is not copied: a vectored write sends it from its original
//! buffer. On an encrypted link, each frame is copied into the encoder's buffer and encrypted in
//! place.

use crate::secure::cipher::{Encryptor, KeyUsage};
use crate::wire::frame::{CHECKSUM_BYTES, Header, LENGTH_BYTES};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::io::IoSlice;

/// Data smaller than this many bytes is copied, which is cheaper than a separate slice in a
/// vectored write.
const SHARED_BYTES_MIN: usize = 1 << 10;

/// Encodes frames, and buffers them until they are written.
#[derive(Default)]
pub(crate) struct FrameEncoder {
    protection: Protection,
    buffer: BytesMut,
    /// Large data that is referenced instead of copied, each with the offset in `buffer` at which
    /// it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
}

/// The way in which outgoing frames are protected.
#[derive(Default)]
enum Protection {
    /// Frames carry a CRC-32 checksum.
    #[default]
    Checksum,
    /// Frames are encrypted. Holds the key, and the sequence number of the next frame.
    Encrypted(Encryptor, u64),
}

/// The destination to which the parts of a frame body are written.
pub(crate) trait Sink {
    /// Returns the buffer to which small fields are appended.
    fn fields(&mut self) -> &mut BytesMut;
    /// Appends data that may be large. The sink may keep a reference to the data instead of copying
    /// it.
    fn data(&mut self, data: &Bytes);
}

impl Sink for BytesMut {
    fn fields(&mut self) -> &mut BytesMut {
        self
    }

    fn data(&mut self, data: &Bytes) {
        self.put_slice(data);
    }
}

/// The sink for the body of an unencrypted frame. It references large data instead of copying it.
struct ChecksumSink<'a>(&'a mut FrameEncoder);

impl Sink for ChecksumSink<'_> {
    fn fields(&mut self) -> &mut BytesMut {
        &mut self.0.buffer
    }

    fn data(&mut self, data: &Bytes) {
        if data.len() < SHARED_BYTES_MIN {
            self.0.buffer.put_slice(data);
        } else {
            self.0.shared_bytes += data.len();
            self.0.shared.push((self.0.buffer.len(), data.clone()));
        }
    }
}

impl FrameEncoder {
    /// Encrypts all further frames with `encryptor`. Their sequence numbers start at 0.
    pub(crate) fn enable_encryption(&mut self, encryptor: Encryptor) {
        self.protection = Protection::Encrypted(encryptor, 0);
    }

    /// Returns whether frames are encrypted.
    pub(crate) const fn is_encrypted(&self) -> bool {
        matches!(self.protection, Protection::Encrypted(..))
    }

    /// Returns whether the key is nearly exhausted, so that the link must reconnect to negotiate a
    /// new one.
    pub(crate) fn needs_new_key(&self) -> bool {
        match &self.protection {
            Protection::Checksum => false,
            Protection::Encrypted(encryptor, number) => {
                encryptor.usage(*number) != KeyUsage::WithinLimits
            }
        }
    }

    /// Returns the number of encoded bytes that wait to be written.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.buffer.len() + self.shared_bytes
    }

    /// Discards the encoded frames after they have been written. Frees the buffer if its capacity
    /// exceeds `keep_bytes`.
    pub(crate) fn clear(&mut self, keep_bytes: usize) {
        self.buffer.clear();
        self.shared.clear();
        self.shared_bytes = 0;
        if self.buffer.capacity() > keep_bytes {
            self.buffer = BytesMut::new();
        }
    }

    /// Appends one frame. The closure `body` writes the frame's body.
    pub(crate) fn encode_frame(&mut self, header: Header, body: impl FnOnce(&mut dyn Sink)) {
        match self.protection {
            Protection::Checksum => self.encode_checksummed(header, body),
            Protection::Encrypted(..) => self.encode_encrypted(header, body),
        }
    }

    /// Appends an unencrypted frame, then fills in its length and its checksum. Small fields are
    /// copied into `buffer`, while large data is only referenced from `self.shared`, so the
    /// checksum is computed over both in wire order.
    fn encode_checksummed(&mut self, header: Header, body: impl FnOnce(&mut dyn Sink)) {
        let start = self.buffer.len();
        let first_shared_index = self.shared.len();
        let bytes_before = self.pending_bytes();

        // The length and the checksum are known only after the body, so leave room for them.
        self.buffer.put_bytes(0, LENGTH_BYTES + CHECKSUM_BYTES);
        header.encode(&mut self.buffer);
        body(&mut ChecksumSink(self));
        let length = length_field(self.pending_bytes() - bytes_before);

        let mut crc = crc32fast::Hasher::new();
        let mut cursor = start + LENGTH_BYTES + CHECKSUM_BYTES;
        for (offset, data) in &self.shared[first_shared_index..] {
            crc.update(&self.buffer[cursor..*offset]);
            crc.update(data);
            cursor = *offset;
        }
        crc.update(&self.buffer[cursor..]);

        let prefix = &mut self.buffer[start..start + LENGTH_BYTES + CHECKSUM_BYTES];
        prefix[..LENGTH_BYTES].copy_from_slice(&length);
        prefix[LENGTH_BYTES..].copy_from_slice(&crc.finalize().to_le_bytes());
    }

    /// Appends a frame and encrypts it in place. The length field stays in plaintext and is
    /// authenticated as associated data.
    fn encode_encrypted(&mut self, header: Header, body: impl FnOnce(&mut dyn Sink)) {
        let Protection::Encrypted(encryptor, number) = &mut self.protection else { return };

        // The length is known only after the body, so leave room for it.
        let start = self.buffer.len();
        self.buffer.put_bytes(0, LENGTH_BYTES);
        header.encode(&mut self.buffer);
        body(&mut self.buffer);

        let frame_bytes = self.buffer.len() - start + crate::wire::frame::TAG_BYTES;
        let length = length_field(frame_bytes);
        self.buffer[start..start + LENGTH_BYTES].copy_from_slice(&length);

        // The frame's sequence number is its nonce, so a replayed or reordered frame is rejected.
        let plaintext = &mut self.buffer[start + LENGTH_BYTES..];
        let tag = encryptor.encrypt_in_place(*number, &length, plaintext);
        *number += 1;
        self.buffer.put_slice(&tag);
    }

    /// Returns a cursor over the encoded bytes, for a vectored write.
    pub(crate) fn unwritten(&self) -> Unwritten<'_> {
        let mut cursor =
            Unwritten { encoder: self, segment: 0, offset: 0, remaining: self.pending_bytes() };
        cursor.skip_empty_segments();
        cursor
    }

    /// Returns segment `number` of the output. The output alternates between ranges of `buffer`
    /// (even segments) and the large data in `shared` (odd segments), each of which is stored with
    /// the offset in `buffer` at which it is inserted.
    fn segment(&self, number: usize) -> &[u8] {
        let index = number / 2;
        if number % 2 == 1
            && let Some((_, data)) = self.shared.get(index)
        {
            return data;
        }

        // A range of `buffer` lies between two insertions, or reaches an end of the buffer.
        let insertion_offset =
            |index: usize| self.shared.get(index).map_or(self.buffer.len(), |(offset, _)| *offset);
        let start = index.checked_sub(1).map_or(0, insertion_offset);
        &self.buffer[start..insertion_offset(index)]
    }
}

/// Returns the encoded length field of a frame whose total size is `bytes`.
fn length_field(bytes: usize) -> [u8; LENGTH_BYTES] {
    let length = u32::try_from(bytes - LENGTH_BYTES);
    length.expect("the size was checked when the body was queued").to_le_bytes()
}

/// A cursor over the encoded bytes that have not been written yet.
pub(crate) struct Unwritten<'a> {
    encoder: &'a FrameEncoder,
    /// The index of the first segment that is not completely written.
    segment: usize,
    /// The number of bytes already written from that segment.
    offset: usize,
    remaining: usize,
}

impl<'a> Unwritten<'a> {
    /// Returns the unwritten bytes of the current segment.
    fn current_segment(&self) -> &'a [u8] {
        let encoder: &'a FrameEncoder = self.encoder;
        &encoder.segment(self.segment)[self.offset..]
    }

    /// Advances past exhausted segments, so that the current segment is empty only when all bytes
    /// are written.
    fn skip_empty_segments(&mut self) {
        while self.remaining > 0 && self.current_segment().is_empty() {
            self.segment += 1;
            self.offset = 0;
        }
    }
}

impl Buf for Unwritten<'_> {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn chunk(&self) -> &[u8] {
        if self.remaining == 0 { &[] } else { self.current_segment() }
    }

    /// Fills `slices` with the unwritten, non-empty segments of the encoder's output, for a
    /// vectored write. Returns the number of slices filled.
    fn chunks_vectored<'b>(&'b self, slices: &mut [IoSlice<'b>]) -> usize {
        let mut filled = 0;
        let mut segment = self.segment;
        let mut remaining = self.remaining;
        let mut next = self.chunk();

        while remaining > 0 && filled < slices.len() {
            if !next.is_empty() {
                slices[filled] = IoSlice::new(next);
                filled += 1;
                remaining -= next.len();
            }
            segment += 1;
            next = if remaining > 0 { self.encoder.segment(segment) } else { &[] };
        }
        filled
    }

    /// Marks `count` bytes as written, moving the cursor across segments of the encoder's output as
    /// needed.
    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.remaining, "cannot advance past the end");
        self.remaining -= count;

        while count > 0 {
            let step = count.min(self.current_segment().len());
            self.offset += step;
            count -= step;
            if self.current_segment().is_empty() && count > 0 {
                self.segment += 1;
                self.offset = 0;
            }
        }

        self.skip_empty_segments();
    }
}
