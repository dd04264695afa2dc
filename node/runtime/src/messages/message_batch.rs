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

/// The tag of a forwarded proposal.
const TAG_PROPOSE: u8 = 0;
/// The tag of the response to a proposal that was not appended.
const TAG_REFUSED: u8 = 1;
/// The tag of the response to a proposal that was appended.
const TAG_APPENDED: u8 = 2;

/// The size of a batch without messages: the recipient and the term.
const BATCH_HEADER_BYTES: usize = 16;
/// The size of a proposal without its data: the tag, the boot id, the number and the length.
const PROPOSAL_HEADER_BYTES: usize = 21;
/// The size of the longest response: the tag, the boot id, the number, the term and the index.
const RESPONSE_BYTES_MAX: usize = 33;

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
        match body {
            Body::Propose { data, .. } => PROPOSAL_HEADER_BYTES + data.len(),
            _ => RESPONSE_BYTES_MAX,
        }
    }

    pub(super) fn encode_into(&self, buffer: &mut BytesMut) {
        let body_bytes: usize = self.bodies.iter().map(Self::bytes_max_of).sum();
        buffer.reserve(BATCH_HEADER_BYTES + body_bytes);
        buffer.put_u64_le(self.recipient.0);
        buffer.put_u64_le(self.term.0);

        for body in &self.bodies {
            let (tag, boot, number) = match body {
                Body::Propose { boot, number, .. } => (TAG_PROPOSE, boot, number),
                Body::Proposed { boot, number, appended: None } => (TAG_REFUSED, boot, number),
                Body::Proposed { boot, number, appended: Some(_) } => (TAG_APPENDED, boot, number),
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
        TAG_PROPOSE => {
            let length = usize::try_from(buffer.try_get_u32_le().ok()?).ok()?;
            if length > buffer.len() {
                return None;
            }
            Some(Body::Propose { boot, number, data: buffer.split_to(length) })
        }
        TAG_REFUSED => Some(Body::Proposed { boot, number, appended: None }),
        TAG_APPENDED => {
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
    use crate::messages::control::ControlMessage;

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
