//! The fuzz target `transport_frames`: every input that decodes must encode to the same bytes, and
//! nothing may panic. `session` holds the target `transport_session`.

mod attacked;
mod far;
mod input;
pub(crate) mod session;

pub use session::fuzz_session;

use crate::frame::{CHECKSUM_BYTES, Frame, FrameKind, Head, LENGTH_BYTES};
use crate::hello::{Hello, Opening};
use crate::incoming::Incoming;
use crate::message;
use crate::outgoing::Outgoing;
use bytes::{Buf, BufMut, BytesMut};

/// The longest frame that is accepted here, in bytes.
const FRAME_BYTES_MAX: usize = 4096;

/// Decodes arbitrary bytes twice: as they are, and cut into frames to which the right length and
/// checksum are added (each two bytes of length, then version, kind, flags, hops, group, source,
/// destination and body), which are read in pieces.
///
/// # Panics
/// When something that was decoded encodes to other bytes.
pub fn fuzz_frames(data: &[u8]) {
    check_frames(data);
}

/// How far the input got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Depth {
    /// Frames with a valid checksum.
    pub(crate) frames: usize,
    /// Frames whose body was decoded as well.
    pub(crate) bodies: usize,
}

pub(crate) fn check_frames(data: &[u8]) -> Depth {
    let mut raw = Incoming::new(FRAME_BYTES_MAX);
    raw.buffer().put_slice(data);
    while let Ok(Some(frame)) = raw.next() {
        check_reencoded(frame);
    }
    let stream = with_checksums(data);
    let mut incoming = Incoming::new(FRAME_BYTES_MAX);
    let mut depth = Depth::default();
    let piece = usize::from(data.first().copied().unwrap_or_default()) + 1;
    for bytes in stream.chunks(piece) {
        incoming.buffer().put_slice(bytes);
        while let Ok(Some(frame)) = incoming.next() {
            depth.frames += 1;
            depth.bodies += usize::from(check_reencoded(frame));
        }
    }
    depth
}

/// Cuts the input into frames by the lengths in it, and adds the right length and checksum to each.
fn with_checksums(mut data: &[u8]) -> BytesMut {
    let mut stream = BytesMut::new();
    while let Ok(length) = data.try_get_u16_le() {
        let (checked, rest) = data.split_at(usize::from(length).min(data.len()));
        data = rest;
        let counted = checked.len() + size_of::<u32>();
        stream.put_u32_le(u32::try_from(counted).expect("a u16 and four"));
        stream.put_u32_le(crc32fast::hash(checked));
        stream.put_slice(checked);
    }
    stream
}

/// Encodes the decoded frame again and compares; returns whether its body could be decoded.
fn check_reencoded(frame: Frame) -> bool {
    let mut out = Outgoing::default();
    out.put(frame.head, |sink| sink.fields().put_slice(&frame.body));
    let mut again = Incoming::new(FRAME_BYTES_MAX);
    again.buffer().put(out.unwritten());
    assert_eq!(again.next().as_ref(), Ok(&Some(frame.clone())), "a frame changed");
    let bytes = LENGTH_BYTES + CHECKSUM_BYTES + Head::BYTES + frame.body.len();
    assert_eq!(out.bytes(), bytes, "a frame's length is wrong");
    let body = frame.body.clone();
    reencode_body(frame).is_some_and(|again| {
        assert_eq!(again, body, "a body changed");
        true
    })
}

/// Decodes the body and encodes it again; `None` if it does not decode.
fn reencode_body(frame: Frame) -> Option<BytesMut> {
    let mut out = BytesMut::new();
    let Frame { head, body } = frame;
    match head.kind {
        FrameKind::Message => {
            let message = message::take(head.source, head.destination, body.freeze()).ok()?;
            message::put(&message, &mut out);
            assert_eq!(out.len(), message::length(&message), "a message's length is wrong");
        }
        FrameKind::Hello => match Opening::take(&body) {
            Ok(opening) => opening.put(&mut out),
            Err(_) => Hello::take(&body).ok()?.put(&mut out),
        },
        FrameKind::Welcome => Hello::take(&body).ok()?.put(&mut out),
        _ => return None,
    }
    Some(out)
}
