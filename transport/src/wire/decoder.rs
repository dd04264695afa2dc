//! Frame decoding. [`FrameDecoder`] splits a byte stream into frames, regardless of how the reads
//! were segmented, and verifies the checksum of each frame or decrypts it. Frame bodies are slices
//! of the read buffer, not copies.

use crate::secure::cipher::Decryptor;
use crate::wire::frame::{CHECKSUM_BYTES, Frame, FrameError, Header, LENGTH_BYTES, TAG_BYTES};
use bytes::{Buf, BytesMut};
use std::collections::VecDeque;

/// The default size of a read buffer, in bytes. A frame body keeps its whole buffer alive, so even
/// a small body may hold this much memory.
const READ_BYTES: usize = 64 << 10;
/// The size of a read buffer while large frames are arriving. Fewer frames then straddle two
/// buffers, and one read can consume several of the peer's writes.
const LARGE_READ_BYTES: usize = 256 << 10;
/// A frame of at least this many bytes counts as large.
const LARGE_FRAME_BYTES: usize = 16 << 10;
/// The decoder switches to a new read buffer when fewer than this many bytes are free.
const FREE_BYTES_MIN: usize = 4 << 10;
/// The maximum number of large read buffers that are kept for reuse.
const SPARE_BUFFERS_MAX: usize = 4;

/// Decodes frames from a byte stream.
pub(crate) struct FrameDecoder {
    buffer: BytesMut,
    /// The capacity with which `buffer` was allocated.
    buffer_bytes: usize,
    pool: BufferPool,
    /// The length of the most recent complete frame.
    last_frame_length: usize,
    frame_bytes_max: usize,
    verifier: Verifier,
}

/// A pool of used large read buffers. A buffer is reused once no frame body refers to it, because
/// allocating fresh memory costs more than the read itself.
#[derive(Default)]
struct BufferPool(VecDeque<BytesMut>);

/// The way in which received frames are verified.
enum Verifier {
    /// Frames carry a CRC-32 checksum.
    Checksum,
    /// Frames are encrypted. Holds the key, and the sequence number of the next frame.
    Encrypted(Decryptor, u64),
}

impl FrameDecoder {
    /// Returns a decoder for unencrypted frames of at most `frame_bytes_max` bytes, including the
    /// header.
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            buffer_bytes: 0,
            pool: BufferPool::default(),
            last_frame_length: 0,
            frame_bytes_max,
            verifier: Verifier::Checksum,
        }
    }

    /// Sets the maximum size of the frames that are decoded from now on.
    pub(crate) fn set_frame_limit(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Decrypts all further frames with `decryptor`. Their sequence numbers start at 0.
    pub(crate) fn enable_decryption(&mut self, decryptor: Decryptor) {
        self.verifier = Verifier::Encrypted(decryptor, 0);
    }

    /// Returns the buffer to which the caller appends received bytes. The buffer has spare capacity
    /// after `next_frame` has returned `None`.
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Returns the next complete frame, or `None` if more bytes are needed.
    pub(crate) fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(length) = self.declared_length() else {
            // The length field is incomplete. `reserve(0)` still ensures a minimum of free space.
            self.reserve(0);
            return Ok(None);
        };

        if length > self.frame_bytes_max {
            return Err(FrameError::TooLong { length, max: self.frame_bytes_max });
        }
        let min_length = LENGTH_BYTES + Header::BYTES + self.verifier.overhead_bytes();
        if length < min_length {
            return Err(FrameError::TooShort { length, min: min_length });
        }

        let missing = length.saturating_sub(self.buffer.len());
        if missing > 0 {
            // Grow the buffer in proportion to the bytes received so far. The declared length is
            // not trusted.
            self.reserve(missing.min(self.buffer.len()));
            return Ok(None);
        }

        self.last_frame_length = length;
        let frame = self.buffer.split_to(length);
        self.verifier.decode(frame).map(Some)
    }

    /// Returns the total length of the partly received frame: 0 if no frame has started, and the
    /// size of the length field while that field is still incomplete. Valid only after `next_frame`
    /// has returned `None`.
    pub(crate) fn partial_frame_length(&self) -> usize {
        let prefix_length = if self.buffer.is_empty() { 0 } else { LENGTH_BYTES };
        self.declared_length().unwrap_or(prefix_length)
    }

    /// Returns the total length that the next frame declares, or `None` if its length field is
    /// incomplete.
    fn declared_length(&self) -> Option<usize> {
        let stored = self.buffer.first_chunk::<LENGTH_BYTES>()?;
        let declared = usize::try_from(u32::from_le_bytes(*stored)).unwrap_or(usize::MAX);
        Some(declared.saturating_add(LENGTH_BYTES))
    }

    /// Ensures spare capacity for at least `bytes` more bytes.
    ///
    /// A buffer is used until it is nearly full, so that many small frames share one allocation.
    /// Its memory is reclaimed once no frame body refers to it.
    fn reserve(&mut self, bytes: usize) {
        let bytes = bytes.max(FREE_BYTES_MIN);
        if self.buffer.try_reclaim(bytes) {
            return;
        }

        // While large frames arrive, a larger buffer lets fewer of them straddle two buffers.
        let default_size =
            if self.last_frame_length < LARGE_FRAME_BYTES { READ_BYTES } else { LARGE_READ_BYTES };
        let size = default_size.max(self.buffer.len() + bytes);
        let mut new_buffer =
            self.pool.acquire(size).unwrap_or_else(|| BytesMut::with_capacity(size));
        new_buffer.extend_from_slice(&self.buffer);

        let old_buffer = std::mem::replace(&mut self.buffer, new_buffer);
        let old_size = std::mem::replace(&mut self.buffer_bytes, size);
        if old_size == LARGE_READ_BYTES {
            self.pool.release(old_buffer);
        }
    }
}

impl BufferPool {
    /// Returns an empty pooled buffer of `size` bytes, if the pool has one to which no frame body
    /// still refers. Only buffers of `LARGE_READ_BYTES` are pooled. A request for another size
    /// empties the pool and returns `None`.
    fn acquire(&mut self, size: usize) -> Option<BytesMut> {
        if size != LARGE_READ_BYTES {
            self.0.clear();
            return None;
        }

        // Prefer the most recently used buffer, which is the most likely to be in the CPU cache.
        let free = self.0.iter_mut().rposition(|buffer| buffer.try_reclaim(size));
        free.and_then(|index| self.0.remove(index))
    }

    /// Adds a used buffer to the pool, and frees the oldest buffer if the pool is too large.
    fn release(&mut self, mut old_buffer: BytesMut) {
        old_buffer.clear();
        self.0.push_back(old_buffer);
        if self.0.len() > SPARE_BUFFERS_MAX {
            self.0.pop_front();
        }
    }
}

impl Verifier {
    /// Returns the size of the checksum or authentication tag in each frame.
    const fn overhead_bytes(&self) -> usize {
        match self {
            Self::Checksum => CHECKSUM_BYTES,
            Self::Encrypted(..) => TAG_BYTES,
        }
    }

    /// Verifies or decrypts one frame, and decodes its header. `bytes` must be exactly one frame,
    /// and at least as long as a frame with an empty body.
    fn decode(&mut self, mut bytes: BytesMut) -> Result<Frame, FrameError> {
        match self {
            Self::Checksum => {
                bytes.advance(LENGTH_BYTES);
                let stored = bytes.get_u32_le();
                let computed = crc32fast::hash(&bytes);
                if stored != computed {
                    return Err(FrameError::Checksum { stored, computed });
                }
            }
            Self::Encrypted(decryptor, sequence) => {
                // The length field is plaintext, and is authenticated as associated data.
                let length = bytes.split_to(LENGTH_BYTES);
                let tag = bytes.split_off(bytes.len() - TAG_BYTES);
                let tag = tag[..].try_into().expect("the tag has TAG_BYTES bytes");

                decryptor
                    .decrypt_in_place(*sequence, &length, &mut bytes, tag)
                    .map_err(|_| FrameError::Tampered)?;
                *sequence += 1;
            }
        }

        let header = Header::decode(&bytes)?;
        bytes.advance(Header::BYTES);
        Ok(Frame { header, body: bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secure::cipher::Encryptor;
    use crate::wire::encoder::FrameEncoder;
    use crate::wire::frame::{Flags, FrameKind, VERSION};
    use bytes::{BufMut, Bytes};
    use holm_raft_core::NodeId;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    const KEY: [u8; 32] = [7; 32];

    /// The protection of the frames in a test stream.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Protection {
        Checksum,
        Encrypted,
    }

    impl Protection {
        /// Returns a matching encoder and decoder.
        fn codec(self) -> (FrameEncoder, FrameDecoder) {
            let (mut out, mut decoder) = (FrameEncoder::default(), FrameDecoder::new(1 << 20));
            if self == Self::Encrypted {
                out.enable_encryption(Encryptor::new(&KEY));
                decoder.enable_decryption(Decryptor::new(&KEY));
            }
            (out, decoder)
        }
    }

    fn protection() -> impl Strategy<Value = Protection> {
        prop_oneof![Just(Protection::Checksum), Just(Protection::Encrypted)]
    }

    fn frame() -> impl Strategy<Value = Frame> {
        let numbers = any::<(u8, u64, u64, u64)>();
        let body = prop_oneof![
            8 => proptest::collection::vec(any::<u8>(), 0..200),
            1 => proptest::collection::vec(any::<u8>(), 1000..3000),
        ];
        (0..FrameKind::ALL.len(), 0..4_u8, numbers, body).prop_map(
            |(kind, flags, numbers, body)| {
                let (hops, group, source, destination) = numbers;
                let (source, destination) = (NodeId(source), NodeId(destination));
                let flags = Flags::from_code(flags).expect("known");
                let header =
                    Header { kind: FrameKind::ALL[kind], flags, hops, group, source, destination };
                Frame { header, body: BytesMut::from(&body[..]) }
            },
        )
    }

    fn encode(out: &mut FrameEncoder, frame: &Frame) {
        let data = Bytes::copy_from_slice(&frame.body);
        out.encode_frame(frame.header, |sink| sink.data(&data));
    }

    fn encoded_bytes(out: &FrameEncoder) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put(out.unwritten());
        bytes
    }

    proptest! {
        #[test]
        fn any_stream_split_decodes_same_frames(
            protection in protection(),
            frames in proptest::collection::vec(frame(), 1..8),
            cuts in proptest::collection::vec(1_usize..300, 1..20),
        ) {
            let (mut out, mut decoder) = protection.codec();
            frames.iter().for_each(|frame| encode(&mut out, frame));
            let stream = encoded_bytes(&out);
            prop_assert_eq!(stream.len(), out.pending_bytes());
            let (mut found, mut rest) = (Vec::new(), &stream[..]);
            for cut in cuts.iter().cycle() {
                let (chunk, after) = rest.split_at((*cut).min(rest.len()));
                decoder.buffer().put_slice(chunk);
                rest = after;
                while let Some(frame) = decoder.next_frame().expect("whole frames") {
                    found.push(frame);
                }
                if rest.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(found, frames);
            prop_assert!(decoder.buffer().is_empty());
        }

        #[test]
        fn partial_vectored_writes_cover_stream(
            frames in proptest::collection::vec(frame(), 1..8),
            steps in proptest::collection::vec(1_usize..2000, 1..20),
        ) {
            let (mut out, _) = Protection::Checksum.codec();
            frames.iter().for_each(|frame| encode(&mut out, frame));
            let whole = encoded_bytes(&out);
            let (mut unwritten, mut found) = (out.unwritten(), Vec::new());
            for step in steps.iter().cycle() {
                let mut slices = [std::io::IoSlice::new(&[]); 3];
                let filled = unwritten.chunks_vectored(&mut slices);
                let flat: Vec<u8> =
                    slices[..filled].iter().flat_map(|slice| slice.to_vec()).collect();
                prop_assert_eq!(flat.is_empty(), !unwritten.has_remaining());
                if flat.is_empty() {
                    break;
                }
                let count = (*step).min(flat.len());
                found.extend_from_slice(&flat[..count]);
                unwritten.advance(count);
            }
            prop_assert_eq!(found, whole);
        }

        #[test]
        fn flipped_bit_never_decodes(
            protection in protection(),
            frame in frame(),
            bit in any::<usize>(),
        ) {
            let (mut out, mut decoder) = protection.codec();
            encode(&mut out, &frame);
            let mut bytes = encoded_bytes(&out);
            let bit = bit % (bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            decoder.buffer().put_slice(&bytes);
            prop_assert!(!matches!(decoder.next_frame(), Ok(Some(_))));
        }
    }

    #[test]
    fn encrypted_frames_reject_replay_and_gaps() {
        let frame = |body: &[u8]| {
            let header = Header::new(FrameKind::Control, NodeId(1), NodeId(2));
            Frame { header, body: BytesMut::from(body) }
        };
        let (first, second) = (frame(b"first"), frame(b"second"));
        let bytes = |frames: &[&Frame]| {
            let (mut out, _) = Protection::Encrypted.codec();
            frames.iter().for_each(|frame| encode(&mut out, frame));
            encoded_bytes(&out)
        };
        let one = bytes(&[&first]);
        let both = bytes(&[&first, &second]);
        let decode_two = |stream: &[u8]| {
            let (_, mut decoder) = Protection::Encrypted.codec();
            decoder.buffer().put_slice(stream);
            (decoder.next_frame(), decoder.next_frame())
        };
        assert_eq!(decode_two(&both), (Ok(Some(first.clone())), Ok(Some(second))));
        let repeated = [&one[..], &one].concat();
        assert_eq!(decode_two(&repeated), (Ok(Some(first)), Err(FrameError::Tampered)));
        assert_eq!(decode_two(&both[one.len()..]).0, Err(FrameError::Tampered), "one is missing");
    }

    #[test]
    fn oversized_length_fails_before_allocation() {
        let mut decoder = FrameDecoder::new(4096);
        decoder.buffer().put_u32_le(u32::MAX);
        let before = decoder.buffer().capacity();
        assert!(matches!(decoder.next_frame(), Err(FrameError::TooLong { max: 4096, .. })));
        assert_eq!(decoder.buffer().capacity(), before);
    }

    #[test]
    fn buffer_growth_ignores_declared_length() {
        let mut decoder = FrameDecoder::new(64 << 20);
        decoder.buffer().put_u32_le(60 << 20);
        assert_eq!(decoder.next_frame(), Ok(None));
        assert!(decoder.buffer().capacity() <= 2 * READ_BYTES);
    }

    #[test]
    fn small_frames_share_read_buffers() {
        let header = Header::new(FrameKind::Control, NodeId(1), NodeId(2));
        let (mut decoder, mut kept, mut buffers) = (FrameDecoder::new(4096), Vec::new(), 0);
        let frame = Frame { header, body: BytesMut::from(&[7; 64][..]) };
        let (mut out, _) = Protection::Checksum.codec();
        encode(&mut out, &frame);
        let bytes = encoded_bytes(&out);
        for _ in 0..1000 {
            assert_eq!(decoder.next_frame(), Ok(None));
            let before = decoder.buffer().capacity();
            decoder.buffer().put_slice(&bytes);
            kept.push(decoder.next_frame().expect("valid").expect("whole"));
            buffers += usize::from(decoder.buffer().capacity() > before);
            assert_eq!(decoder.next_frame(), Ok(None));
            buffers += usize::from(decoder.buffer().capacity() > before);
        }
        assert!(buffers <= 1000 * 100 / (READ_BYTES - FREE_BYTES_MIN) + 1, "{buffers} buffers");
    }

    /// Returns a stream of large unencrypted control messages, each filled with its number.
    fn large_messages(numbers: impl Iterator<Item = u8>) -> Vec<u8> {
        let (mut out, _) = Protection::Checksum.codec();
        for number in numbers {
            let header = Header::new(FrameKind::Control, NodeId(1), NodeId(2));
            encode(&mut out, &Frame { header, body: BytesMut::from(&[number; 60_000][..]) });
        }
        encoded_bytes(&out)
    }

    /// Feeds `stream` to the decoder in reads that fill its buffer, and passes each frame to
    /// `on_frame`. Returns the end addresses of the buffers that were used.
    fn read(
        decoder: &mut FrameDecoder,
        mut stream: &[u8],
        mut on_frame: impl FnMut(Frame),
    ) -> BTreeSet<usize> {
        let mut buffer_ends = BTreeSet::new();
        loop {
            while let Some(frame) = decoder.next_frame().expect("whole frames") {
                on_frame(frame);
            }
            if stream.is_empty() {
                return buffer_ends;
            }
            let buffer = decoder.buffer();
            let free_bytes = buffer.capacity() - buffer.len();
            buffer_ends.insert(buffer.as_ptr().addr() + buffer.capacity());
            let (chunk, rest) = stream.split_at(free_bytes.min(stream.len()));
            buffer.put_slice(chunk);
            stream = rest;
        }
    }

    #[test]
    fn large_frames_reuse_released_buffers() {
        let mut decoder = FrameDecoder::new(1 << 20);
        let buffers = read(&mut decoder, &large_messages(0..200), drop);
        // Two small buffers are used before the first frame reveals that the frames are large.
        assert!(buffers.len() <= 2 + 2, "{buffers:?}");
        let mut held = VecDeque::new();
        let buffers = read(&mut decoder, &large_messages(0..200), |frame| {
            held.push_back(frame);
            if held.len() > 8 {
                held.pop_front();
            }
        });
        assert!(buffers.len() <= 1 + SPARE_BUFFERS_MAX, "{buffers:?}");
    }

    #[test]
    fn buffer_pool_is_bounded_and_shrinks() {
        let (mut decoder, mut held) = (FrameDecoder::new(1 << 20), Vec::new());
        read(&mut decoder, &large_messages(0..100), |frame| held.push(frame));
        assert_eq!(decoder.pool.0.len(), SPARE_BUFFERS_MAX);
        drop(held);
        let (mut out, _) = Protection::Checksum.codec();
        let header = Header::new(FrameKind::Control, NodeId(1), NodeId(2));
        for _ in 0..(2 * LARGE_READ_BYTES / 100) {
            encode(&mut out, &Frame { header, body: BytesMut::from(&[7; 64][..]) });
        }
        let mut held = Vec::new();
        read(&mut decoder, &encoded_bytes(&out), |frame| held.push(frame));
        assert_eq!(decoder.pool.0.len(), 0);
        assert_eq!(decoder.buffer_bytes, READ_BYTES);
    }

    proptest! {
        #[test]
        fn held_bodies_are_never_overwritten(
            holds in proptest::collection::vec(0_usize..40, 1..60),
        ) {
            let mut decoder = FrameDecoder::new(1 << 20);
            let (mut held, mut number) = (Vec::new(), 0_u8);
            read(&mut decoder, &large_messages((0..).take(holds.len())), |frame| {
                held.push((usize::from(number) + holds[usize::from(number)], number, frame));
                held.retain(|(until, _, _)| *until > usize::from(number));
                number += 1;
                for (_, number, Frame { body, .. }) in &held {
                    assert!(body[..] == [*number; 60_000]);
                }
            });
            prop_assert_eq!(usize::from(number), holds.len());
        }
    }

    #[test]
    fn body_is_slice_of_read_buffer() {
        for protection in [Protection::Checksum, Protection::Encrypted] {
            let header = Header::new(FrameKind::Control, NodeId(1), NodeId(2));
            let (mut out, mut decoder) = protection.codec();
            encode(&mut out, &Frame { header, body: BytesMut::from(&[7; 100][..]) });
            decoder.buffer().put_slice(&encoded_bytes(&out));
            let from = decoder.buffer().as_ptr_range();
            let frame = decoder.next_frame().expect("valid").expect("whole");
            assert!(from.contains(&frame.body.freeze().as_ptr()), "{protection:?}");
        }
    }

    #[test]
    fn invalid_header_reports_its_field() {
        let error_after = |corrupt: fn(&mut BytesMut)| {
            let header = Header::new(FrameKind::Ping, NodeId(1), NodeId(2));
            let (mut out, mut decoder) = Protection::Checksum.codec();
            encode(&mut out, &Frame { header, body: BytesMut::new() });
            decoder.buffer().put_slice(&encoded_bytes(&out));
            corrupt(decoder.buffer());
            let crc = crc32fast::hash(&decoder.buffer()[8..]);
            decoder.buffer()[4..8].copy_from_slice(&crc.to_le_bytes());
            decoder.next_frame().expect_err("corrupted")
        };
        assert_eq!(
            error_after(|bytes| bytes[0] = 31),
            FrameError::TooShort { length: 35, min: 36 }
        );
        assert_eq!(error_after(|bytes| bytes[8] = VERSION + 1), FrameError::Version(VERSION + 1));
        assert_eq!(error_after(|bytes| bytes[9] = 99), FrameError::Kind(99));
        assert_eq!(error_after(|bytes| bytes[10] = 4), FrameError::Flags(4));
    }
}
