//! `MessageBatch`: several forwarded proposals, or the responses to them, in one control message.
//!
//! ```text
//! │ recipient's incarnation │ term │ and for each message:
//!     proposal              │ 0 u8 │ boot │ number │ length u32 │ command
//!     refused               │ 1 u8 │ boot │ number
//!     appended              │ 2 u8 │ boot │ number │ term │ index
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{Body, Boot, EntryId, Incarnation, Index, RequestNumber, Term};

/// Raft messages with the same sender, recipient and term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MessageBatch {
    pub(crate) recipient: Incarnation,
    pub(crate) term: Term,
    /// Each is a `Propose` or a `Proposed`.
    pub(crate) bodies: Vec<Body>,
}

impl MessageBatch {
    /// Returns the most bytes that `body` takes in a batch.
    pub(crate) fn bytes_max_of(body: &Body) -> usize {
        if let Body::Propose { data, .. } = body { 21 + data.len() } else { 33 }
    }

    pub(super) fn encode_into(&self, buffer: &mut BytesMut) {
        buffer.reserve(16 + self.bodies.iter().map(Self::bytes_max_of).sum::<usize>());
        buffer.put_u64_le(self.recipient.0);
        buffer.put_u64_le(self.term.0);
        for body in &self.bodies {
            let (tag, boot, number) = match body {
                Body::Propose { boot, number, .. } => (0, boot, number),
                Body::Proposed { boot, number, appended: None } => (1, boot, number),
                Body::Proposed { boot, number, appended: Some(_) } => (2, boot, number),
                _ => unreachable!("only proposals and their responses are batched"),
            };
            buffer.put_u8(tag);
            buffer.put_u64_le(boot.0);
            buffer.put_u64_le(number.0);
            if let Body::Propose { data, .. } = body {
                buffer.put_u32_le(u32::try_from(data.len()).expect("a batch is small"));
                buffer.put_slice(data);
            } else if let Body::Proposed { appended: Some(id), .. } = body {
                buffer.put_u64_le(id.term.0);
                buffer.put_u64_le(id.index.0);
            }
        }
    }

    /// Returns `None` if the bytes are malformed.
    pub(super) fn decode(mut buffer: Bytes) -> Option<Self> {
        let recipient = Incarnation(buffer.try_get_u64_le().ok()?);
        let term = Term(buffer.try_get_u64_le().ok()?);
        let mut bodies = Vec::new();
        while buffer.has_remaining() {
            bodies.push(decode_body(&mut buffer)?);
        }
        Some(Self { recipient, term, bodies })
    }
}

fn decode_body(buffer: &mut Bytes) -> Option<Body> {
    let tag = buffer.try_get_u8().ok()?;
    let boot = Boot(buffer.try_get_u64_le().ok()?);
    let number = RequestNumber(buffer.try_get_u64_le().ok()?);
    match tag {
        0 => {
            let length = usize::try_from(buffer.try_get_u32_le().ok()?).ok()?;
            let data = (length <= buffer.len()).then(|| buffer.split_to(length))?;
            Some(Body::Propose { boot, number, data })
        }
        1 => Some(Body::Proposed { boot, number, appended: None }),
        2 => {
            let term = Term(buffer.try_get_u64_le().ok()?);
            let id = EntryId::new(term, Index(buffer.try_get_u64_le().ok()?));
            Some(Body::Proposed { boot, number, appended: Some(id) })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::control::ControlMessage;

    #[test]
    fn batch_matches_golden_bytes() {
        let (boot, id) = (Boot(5), EntryId::new(Term(2), Index(9)));
        let bodies = vec![
            Body::Propose { boot, number: RequestNumber(6), data: Bytes::from_static(b"put") },
            Body::Proposed { boot, number: RequestNumber(7), appended: None },
            Body::Proposed { boot, number: RequestNumber(8), appended: Some(id) },
        ];
        let batch = MessageBatch { recipient: Incarnation(4), term: Term(2), bodies };
        let message = ControlMessage::Batch(batch);
        let part = |first: u8, numbers: &[u64]| -> Vec<u8> {
            [first].into_iter().chain(numbers.iter().flat_map(|it| it.to_le_bytes())).collect()
        };
        let command = b"\x03\0\0\0put".to_vec();
        let parts = [
            part(35, &[4, 2]),
            part(0, &[5, 6]),
            command,
            part(1, &[5, 7]),
            part(2, &[5, 8, 2, 9]),
        ];
        let golden = Bytes::from(parts.concat());
        assert_eq!(message.encode(), golden);
        assert_eq!(ControlMessage::decode(golden.clone()), Ok(message));
        let is_valid = |length: &usize| ControlMessage::decode(golden.slice(..*length)).is_ok();
        assert_eq!((0..golden.len()).filter(is_valid).collect::<Vec<_>>(), [17, 41, 58]);
    }
}
