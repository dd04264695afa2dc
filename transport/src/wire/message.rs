//! The encoding of Raft messages as frame bodies, and their priority classes. The node ids of the
//! sender and the receiver are not in the body, but in the frame header.
//!
//! ```text
//!  0     1                   9                 17         25
//! ┌─────┬───────────────────┬─────────────────┬──────────┬─────────────────────────────┐
//! │ tag │ from: incarnation │ to: incarnation │ term u64 │ fields, depending on the tag │
//! │ u8  │ u64               │ u64             │          │ (see wire-format.md)         │
//! └─────┴───────────────────┴─────────────────┴──────────┴─────────────────────────────┘
//! ```
//! Each message has exactly one valid encoding, and [`decode`] rejects all others.

use crate::wire::encoder::Sink;
use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use holm_raft_core::{
    Ballot, Body, Boot, Cause, Chunk, Configuration, Entry, EntryId, EntryKind, Incarnation, Index,
    LogTime, MemberId, Message, NodeId, RequestNumber, SnapshotId, SnapshotMeta, Term,
};

/// The size of the part that all messages share: the tag, two incarnations and the term.
const HEADER_BYTES: usize = 25;
/// The encoded size of a log entry without its data.
const ENTRY_HEADER_BYTES: usize = 29;

// The encoded sizes of the fixed-width fields.
/// An index, a time, a byte offset or a heartbeat round.
const INTEGER_BYTES: usize = 8;
/// A ballot, an election cause, or the presence of an optional value.
const FLAG_BYTES: usize = 1;
/// The length before a byte string or a list.
const LENGTH_BYTES: usize = 4;
const ENTRY_ID_BYTES: usize = 16;
const REQUEST_ID_BYTES: usize = 16;
const SNAPSHOT_ID_BYTES: usize = 28;

/// The bytes that identify the message types on the wire.
mod tags {
    pub(super) const PRE_VOTE: u8 = 1;
    pub(super) const PRE_VOTED: u8 = 2;
    pub(super) const VOTE: u8 = 3;
    pub(super) const VOTED: u8 = 4;
    pub(super) const APPEND: u8 = 5;
    pub(super) const APPENDED: u8 = 6;
    pub(super) const REJECTED: u8 = 7;
    pub(super) const HEARTBEAT: u8 = 8;
    pub(super) const HEARTBEAT_ACK: u8 = 9;
    pub(super) const SNAPSHOT: u8 = 10;
    pub(super) const PROPOSE: u8 = 11;
    pub(super) const PROPOSED: u8 = 12;
    pub(super) const READ: u8 = 13;
    pub(super) const READ_AT: u8 = 14;
    pub(super) const TIMEOUT_NOW: u8 = 15;
    pub(super) const RECEIVED: u8 = 16;
    pub(super) const COMMITTED: u8 = 17;
}

/// The priority of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Small, latency-sensitive messages: votes, heartbeats, reads and responses. They are sent
    /// ahead of all other classes.
    Urgent,
    /// Log entries and forwarded proposals.
    Bulk,
    /// Snapshot chunks, which may be rate-limited.
    Snapshot,
}

/// The reason why a frame body is not a valid Raft message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct Malformed(pub(crate) &'static str);

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Self {
        Self("truncated")
    }
}

/// Returns the priority of a message. All `Append` messages have the same priority, even empty
/// ones, so that they are not reordered.
pub(crate) fn priority(body: &Body) -> Priority {
    match body {
        Body::Append { .. } | Body::Propose { .. } => Priority::Bulk,
        Body::Snapshot(_) => Priority::Snapshot,
        Body::PreVote { .. }
        | Body::PreVoted(_)
        | Body::Vote { .. }
        | Body::Voted(_)
        | Body::Appended { .. }
        | Body::Rejected { .. }
        | Body::Heartbeat { .. }
        | Body::HeartbeatAck { .. }
        | Body::TimeoutNow
        | Body::Received { .. }
        | Body::Committed { .. }
        | Body::Proposed { .. }
        | Body::Read { .. }
        | Body::ReadAt { .. } => Priority::Urgent,
    }
}

/// Returns the number of bytes that [`encode`] appends for `message`.
pub(crate) fn encoded_len(message: &Message) -> usize {
    let fields = match &message.body {
        Body::TimeoutNow => 0,
        Body::PreVoted(_) | Body::Voted(_) => FLAG_BYTES,
        Body::PreVote { .. } => ENTRY_ID_BYTES,
        Body::Vote { .. } => ENTRY_ID_BYTES + FLAG_BYTES,

        Body::Append { entries, .. } => {
            let sizes = entries.iter().map(|entry| ENTRY_HEADER_BYTES + entry.data.len());
            ENTRY_ID_BYTES + INTEGER_BYTES + LENGTH_BYTES + sizes.sum::<usize>()
        }
        Body::Appended { .. } | Body::Committed { .. } | Body::HeartbeatAck { .. } => INTEGER_BYTES,
        Body::Rejected { .. } => INTEGER_BYTES + ENTRY_ID_BYTES,
        Body::Heartbeat { .. } => 2 * INTEGER_BYTES,

        Body::Snapshot(chunk) => {
            let configuration_bytes = LENGTH_BYTES + chunk.meta.configuration.encode().len();
            let data_bytes = LENGTH_BYTES + chunk.data.len();
            // The integers are the log time, the configuration's index and the chunk's offset.
            SNAPSHOT_ID_BYTES + 3 * INTEGER_BYTES + configuration_bytes + data_bytes
        }
        Body::Received { .. } => SNAPSHOT_ID_BYTES + INTEGER_BYTES,

        Body::Propose { data, .. } => REQUEST_ID_BYTES + LENGTH_BYTES + data.len(),
        Body::Proposed { appended, .. } => {
            REQUEST_ID_BYTES + FLAG_BYTES + appended.map_or(0, |_| ENTRY_ID_BYTES)
        }
        Body::Read { .. } => REQUEST_ID_BYTES,
        Body::ReadAt { index, .. } => {
            REQUEST_ID_BYTES + FLAG_BYTES + index.map_or(0, |_| INTEGER_BYTES)
        }
    };
    HEADER_BYTES + fields
}

/// Appends the encoded message to `sink`. The message must be smaller than 4 GiB, which the queue
/// has already checked.
pub(crate) fn encode(message: &Message, sink: &mut dyn Sink) {
    let out = sink.fields();
    out.put_u8(tag(&message.body));
    out.put_u64_le(message.from.incarnation.0);
    out.put_u64_le(message.to.incarnation.0);
    out.put_u64_le(message.term.0);

    match &message.body {
        Body::PreVote { last } => encode_entry_id(*last, out),
        Body::Vote { last, cause } => {
            encode_entry_id(*last, out);
            out.put_u8(match cause {
                Cause::Timeout => 0,
                Cause::Transfer => 1,
            });
        }
        Body::TimeoutNow => {}
        Body::PreVoted(ballot) | Body::Voted(ballot) => out.put_u8(match ballot {
            Ballot::Refused => 0,
            Ballot::Granted => 1,
        }),
        Body::Append { prev, entries, commit } => {
            encode_entry_id(*prev, out);
            out.put_u64_le(commit.0);
            encode_length(entries.len(), out);
            for entry in entries {
                encode_entry(entry, sink);
            }
        }
        Body::Appended { matched: index } | Body::Committed { commit: index } => {
            out.put_u64_le(index.0);
        }
        Body::Rejected { prev, hint } => {
            out.put_u64_le(prev.0);
            encode_entry_id(*hint, out);
        }
        Body::Heartbeat { round, commit } => {
            out.put_u64_le(*round);
            out.put_u64_le(commit.0);
        }
        Body::HeartbeatAck { round } => out.put_u64_le(*round),
        Body::Snapshot(chunk) => {
            encode_snapshot_id(chunk.id(), out);
            out.put_u64_le(chunk.meta.time.0);
            out.put_u64_le(chunk.meta.configuration_index.0);
            out.put_u64_le(chunk.offset);
            encode_data(&chunk.meta.configuration.encode(), sink);
            encode_data(&chunk.data, sink);
        }
        Body::Received { snapshot, stored } => {
            encode_snapshot_id(*snapshot, out);
            out.put_u64_le(*stored);
        }
        Body::Propose { boot, number, data } => {
            encode_request_id(*boot, *number, out);
            encode_data(data, sink);
        }
        Body::Proposed { boot, number, appended } => {
            encode_request_id(*boot, *number, out);
            encode_option(*appended, out, encode_entry_id);
        }
        Body::Read { boot, number } => encode_request_id(*boot, *number, out),
        Body::ReadAt { boot, number, index } => {
            encode_request_id(*boot, *number, out);
            encode_option(*index, out, |index, out| out.put_u64_le(index.0));
        }
    }
}

/// Decodes a frame body from `source` to `destination` as a Raft message. Entry and snapshot data
/// are slices of `bytes`, not copies.
pub(crate) fn decode(
    source: NodeId,
    destination: NodeId,
    mut bytes: Bytes,
) -> Result<Message, Malformed> {
    let bytes = &mut bytes;
    let tag = bytes.try_get_u8()?;
    let from = MemberId::new(source, Incarnation(bytes.try_get_u64_le()?));
    let to = MemberId::new(destination, Incarnation(bytes.try_get_u64_le()?));
    let term = Term(bytes.try_get_u64_le()?);

    let body = decode_body(tag, bytes)?;
    if bytes.has_remaining() {
        return Err(Malformed("trailing bytes"));
    }
    Ok(Message { from, to, term, body })
}

/// Returns the byte that identifies the message type on the wire.
const fn tag(body: &Body) -> u8 {
    match body {
        Body::PreVote { .. } => tags::PRE_VOTE,
        Body::PreVoted(_) => tags::PRE_VOTED,
        Body::Vote { .. } => tags::VOTE,
        Body::Voted(_) => tags::VOTED,
        Body::Append { .. } => tags::APPEND,
        Body::Appended { .. } => tags::APPENDED,
        Body::Rejected { .. } => tags::REJECTED,
        Body::Heartbeat { .. } => tags::HEARTBEAT,
        Body::HeartbeatAck { .. } => tags::HEARTBEAT_ACK,
        Body::Snapshot(_) => tags::SNAPSHOT,
        Body::Propose { .. } => tags::PROPOSE,
        Body::Proposed { .. } => tags::PROPOSED,
        Body::Read { .. } => tags::READ,
        Body::ReadAt { .. } => tags::READ_AT,
        Body::TimeoutNow => tags::TIMEOUT_NOW,
        Body::Received { .. } => tags::RECEIVED,
        Body::Committed { .. } => tags::COMMITTED,
    }
}

/// Decodes the fields of the message type that `tag` identifies.
fn decode_body(tag: u8, bytes: &mut Bytes) -> Result<Body, Malformed> {
    Ok(match tag {
        tags::PRE_VOTE => Body::PreVote { last: decode_entry_id(bytes)? },
        tags::PRE_VOTED => Body::PreVoted(decode_ballot(bytes)?),
        tags::VOTE => Body::Vote { last: decode_entry_id(bytes)?, cause: decode_cause(bytes)? },
        tags::VOTED => Body::Voted(decode_ballot(bytes)?),
        tags::APPEND => decode_append(bytes)?,
        tags::APPENDED => Body::Appended { matched: Index(bytes.try_get_u64_le()?) },
        tags::REJECTED => {
            Body::Rejected { prev: Index(bytes.try_get_u64_le()?), hint: decode_entry_id(bytes)? }
        }
        tags::HEARTBEAT => Body::Heartbeat {
            round: bytes.try_get_u64_le()?,
            commit: Index(bytes.try_get_u64_le()?),
        },
        tags::HEARTBEAT_ACK => Body::HeartbeatAck { round: bytes.try_get_u64_le()? },
        tags::SNAPSHOT => Body::Snapshot(decode_chunk(bytes)?.into()),
        tags::PROPOSE => {
            let (boot, number) = decode_request_id(bytes)?;
            Body::Propose { boot, number, data: decode_data(bytes)? }
        }
        tags::PROPOSED => {
            let (boot, number) = decode_request_id(bytes)?;
            Body::Proposed { boot, number, appended: decode_option(bytes, decode_entry_id)? }
        }
        tags::READ => {
            let (boot, number) = decode_request_id(bytes)?;
            Body::Read { boot, number }
        }
        tags::READ_AT => {
            let (boot, number) = decode_request_id(bytes)?;
            let index = decode_option(bytes, |bytes| Ok(Index(bytes.try_get_u64_le()?)))?;
            Body::ReadAt { boot, number, index }
        }
        tags::TIMEOUT_NOW => Body::TimeoutNow,
        tags::RECEIVED => {
            Body::Received { snapshot: decode_snapshot_id(bytes)?, stored: bytes.try_get_u64_le()? }
        }
        tags::COMMITTED => Body::Committed { commit: Index(bytes.try_get_u64_le()?) },
        _ => return Err(Malformed("unknown tag")),
    })
}

fn decode_cause(bytes: &mut Bytes) -> Result<Cause, Malformed> {
    match bytes.try_get_u8()? {
        0 => Ok(Cause::Timeout),
        1 => Ok(Cause::Transfer),
        _ => Err(Malformed("unknown election cause")),
    }
}

/// Decodes an `Append`. The entry count is checked against the remaining bytes before memory is
/// allocated for the entries.
fn decode_append(bytes: &mut Bytes) -> Result<Body, Malformed> {
    let prev = decode_entry_id(bytes)?;
    let commit = Index(bytes.try_get_u64_le()?);

    let count = decode_length(bytes)?;
    if count > bytes.remaining() / ENTRY_HEADER_BYTES {
        return Err(Malformed("fewer entries than declared"));
    }

    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        entries.push(decode_entry(bytes)?);
    }
    Ok(Body::Append { prev, entries, commit })
}

fn encode_snapshot_id(snapshot: SnapshotId, out: &mut BytesMut) {
    encode_entry_id(snapshot.last, out);
    out.put_u64_le(snapshot.length);
    out.put_u32_le(snapshot.checksum);
}

fn decode_snapshot_id(bytes: &mut Bytes) -> Result<SnapshotId, Malformed> {
    let last = decode_entry_id(bytes)?;
    let length = bytes.try_get_u64_le()?;
    let checksum = bytes.try_get_u32_le()?;
    Ok(SnapshotId { last, length, checksum })
}

/// Decodes one chunk of a snapshot transfer: the snapshot's id and metadata, the chunk's offset,
/// and its data.
fn decode_chunk(bytes: &mut Bytes) -> Result<Chunk, Malformed> {
    let SnapshotId { last, length, checksum } = decode_snapshot_id(bytes)?;
    let time = LogTime(bytes.try_get_u64_le()?);
    let configuration_index = Index(bytes.try_get_u64_le()?);
    let offset = bytes.try_get_u64_le()?;
    let configuration = Configuration::decode(decode_data(bytes)?)
        .map_err(|_| Malformed("malformed configuration"))?;

    let meta = SnapshotMeta { last, time, configuration, configuration_index };
    Ok(Chunk { meta, length, checksum, offset, data: decode_data(bytes)? })
}

fn encode_entry(entry: &Entry, sink: &mut dyn Sink) {
    let out = sink.fields();
    encode_entry_id(entry.id, out);
    out.put_u64_le(entry.time.0);
    out.put_u8(entry.kind.code());
    encode_data(&entry.data, sink);
}

fn decode_entry(bytes: &mut Bytes) -> Result<Entry, Malformed> {
    let id = decode_entry_id(bytes)?;
    let time = LogTime(bytes.try_get_u64_le()?);
    let kind = EntryKind::from_code(bytes.try_get_u8()?).ok_or(Malformed("unknown entry kind"))?;
    Ok(Entry { id, time, kind, data: decode_data(bytes)? })
}

fn encode_entry_id(id: EntryId, out: &mut BytesMut) {
    out.put_u64_le(id.term.0);
    out.put_u64_le(id.index.0);
}

fn decode_entry_id(bytes: &mut Bytes) -> Result<EntryId, Malformed> {
    let term = Term(bytes.try_get_u64_le()?);
    Ok(EntryId::new(term, Index(bytes.try_get_u64_le()?)))
}

fn decode_ballot(bytes: &mut Bytes) -> Result<Ballot, Malformed> {
    match bytes.try_get_u8()? {
        0 => Ok(Ballot::Refused),
        1 => Ok(Ballot::Granted),
        _ => Err(Malformed("a ballot is neither 0 nor 1")),
    }
}

/// Encodes the id of a forwarded request: the requester's run, and a number within that run.
fn encode_request_id(boot: Boot, number: RequestNumber, out: &mut BytesMut) {
    out.put_u64_le(boot.0);
    out.put_u64_le(number.0);
}

fn decode_request_id(bytes: &mut Bytes) -> Result<(Boot, RequestNumber), Malformed> {
    let boot = Boot(bytes.try_get_u64_le()?);
    Ok((boot, RequestNumber(bytes.try_get_u64_le()?)))
}

fn encode_option<T>(value: Option<T>, out: &mut BytesMut, encode: impl FnOnce(T, &mut BytesMut)) {
    out.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        encode(value, out);
    }
}

/// Decodes a presence byte, followed by a value if the byte is 1.
fn decode_option<T>(
    bytes: &mut Bytes,
    decode: impl FnOnce(&mut Bytes) -> Result<T, Malformed>,
) -> Result<Option<T>, Malformed> {
    match bytes.try_get_u8()? {
        0 => Ok(None),
        1 => decode(bytes).map(Some),
        _ => Err(Malformed("a presence byte is neither 0 nor 1")),
    }
}

fn encode_data(data: &Bytes, sink: &mut dyn Sink) {
    encode_length(data.len(), sink.fields());
    sink.data(data);
}

/// Decodes a length-prefixed byte string, without copying it.
fn decode_data(bytes: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = decode_length(bytes)?;
    if length > bytes.remaining() {
        return Err(Malformed("fewer bytes than declared"));
    }
    Ok(bytes.split_to(length))
}

fn encode_length(length: usize, out: &mut BytesMut) {
    out.put_u32_le(
        u32::try_from(length).expect("the size was checked when the message was queued"),
    );
}

fn decode_length(bytes: &mut Bytes) -> Result<usize, Malformed> {
    Ok(usize::try_from(bytes.try_get_u32_le()?).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holm_raft_core::Member;
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    fn data() -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 0..100).prop_map(Bytes::from)
    }

    fn id() -> impl Strategy<Value = EntryId> {
        any::<(u64, u64)>().prop_map(|(term, index)| EntryId::new(Term(term), Index(index)))
    }

    fn member_id() -> impl Strategy<Value = MemberId> {
        any::<(u64, u64)>()
            .prop_map(|(node, incarnation)| MemberId::new(NodeId(node), Incarnation(incarnation)))
    }

    fn entry() -> impl Strategy<Value = Entry> {
        let kinds = [EntryKind::Noop, EntryKind::Command, EntryKind::Configuration];
        (id(), any::<u64>(), 0..kinds.len(), data()).prop_map(move |(id, time, kind, data)| Entry {
            id,
            time: LogTime(time),
            kind: kinds[kind],
            data,
        })
    }

    fn ballot() -> impl Strategy<Value = Ballot> {
        prop_oneof![Just(Ballot::Granted), Just(Ballot::Refused)]
    }

    fn request() -> impl Strategy<Value = (Boot, RequestNumber)> {
        any::<(u64, u64)>().prop_map(|(boot, number)| (Boot(boot), RequestNumber(number)))
    }

    fn cause() -> impl Strategy<Value = Cause> {
        prop_oneof![Just(Cause::Timeout), Just(Cause::Transfer)]
    }

    fn snapshot() -> impl Strategy<Value = SnapshotId> {
        (id(), any::<u64>(), any::<u32>()).prop_map(|(last, length, checksum)| SnapshotId {
            last,
            length,
            checksum,
        })
    }

    fn chunk() -> impl Strategy<Value = Chunk> {
        let members = vec((member_id(), data()).prop_map(|(id, info)| Member { id, info }), 0..4);
        (snapshot(), any::<u64>(), members, any::<u64>(), any::<u64>(), data()).prop_map(
            |(snapshot, time, members, position, offset, data)| {
                let SnapshotId { last, length, checksum } = snapshot;
                let meta = SnapshotMeta {
                    last,
                    time: LogTime(time),
                    configuration: Configuration::new(members),
                    configuration_index: Index(position),
                };
                Chunk { meta, length, checksum, offset, data }
            },
        )
    }

    fn body() -> impl Strategy<Value = Body> {
        let number = any::<u64>;
        prop_oneof![
            id().prop_map(|last| Body::PreVote { last }),
            ballot().prop_map(Body::PreVoted),
            (id(), cause()).prop_map(|(last, cause)| Body::Vote { last, cause }),
            Just(Body::TimeoutNow),
            ballot().prop_map(Body::Voted),
            (id(), vec(entry(), 0..5), number()).prop_map(|(prev, entries, commit)| Body::Append {
                prev,
                entries,
                commit: Index(commit),
            }),
            number().prop_map(|matched| Body::Appended { matched: Index(matched) }),
            number().prop_map(|commit| Body::Committed { commit: Index(commit) }),
            (number(), id()).prop_map(|(prev, hint)| Body::Rejected { prev: Index(prev), hint }),
            (number(), number())
                .prop_map(|(round, commit)| Body::Heartbeat { round, commit: Index(commit) }),
            number().prop_map(|round| Body::HeartbeatAck { round }),
            chunk().prop_map(|chunk| Body::Snapshot(chunk.into())),
            (snapshot(), number())
                .prop_map(|(snapshot, stored)| Body::Received { snapshot, stored }),
            (request(), data()).prop_map(|((boot, number), data)| Body::Propose {
                boot,
                number,
                data
            }),
            (request(), option::of(id())).prop_map(|((boot, number), appended)| Body::Proposed {
                boot,
                number,
                appended,
            }),
            request().prop_map(|(boot, number)| Body::Read { boot, number }),
            (request(), option::of(number())).prop_map(|((boot, number), index)| Body::ReadAt {
                boot,
                number,
                index: index.map(Index),
            }),
        ]
    }

    fn message() -> impl Strategy<Value = Message> {
        (member_id(), member_id(), any::<u64>(), body())
            .prop_map(|(from, to, term, body)| Message { from, to, term: Term(term), body })
    }

    fn bytes_of(message: &Message) -> Bytes {
        let mut out = BytesMut::new();
        encode(message, &mut out);
        out.freeze()
    }

    fn decode_as(template: &Message, bytes: Bytes) -> Result<Message, Malformed> {
        decode(template.from.node, template.to.node, bytes)
    }

    proptest! {
        #[test]
        fn message_round_trips_at_declared_length(message in message()) {
            let bytes = bytes_of(&message);
            prop_assert_eq!(bytes.len(), encoded_len(&message));
            prop_assert_eq!(decode_as(&message, bytes), Ok(message));
        }

        #[test]
        fn truncated_or_padded_message_is_rejected(
            message in message(),
            position in any::<usize>(),
        ) {
            let bytes = bytes_of(&message);
            prop_assert!(decode_as(&message, bytes.slice(..position % bytes.len())).is_err());
            let longer = [&bytes[..], &[0]].concat();
            let result = decode_as(&message, longer.into());
            prop_assert_eq!(result, Err(Malformed("trailing bytes")));
        }

        #[test]
        fn message_encoding_is_canonical(
            message in message(),
            position in any::<usize>(),
            mask in 1..=u8::MAX,
        ) {
            let mut bytes = bytes_of(&message).to_vec();
            let position = position % bytes.len();
            bytes[position] ^= mask;
            let bytes = Bytes::from(bytes);
            if let Ok(other) = decode_as(&message, bytes.clone()) {
                prop_assert_ne!(&other, &message);
                prop_assert_eq!(bytes_of(&other), bytes);
            }
        }
    }

    #[test]
    fn excess_entry_count_fails_before_alloc() {
        let mut out = BytesMut::new();
        out.put_u8(5);
        out.put_slice(&[0; 24]);
        out.put_slice(&[0; 24]);
        out.put_u32_le(u32::MAX);
        out.put_slice(&[0; 60]);
        let result = decode(NodeId(1), NodeId(2), out.freeze());
        assert_eq!(result, Err(Malformed("fewer entries than declared")));
    }

    #[test]
    fn entries_are_slices_of_the_frame() {
        let id = EntryId::new(Term(2), Index(5));
        let kind = EntryKind::Command;
        let entry = Entry { id, time: LogTime(9), kind, data: Bytes::from_static(&[7; 100]) };
        let member = MemberId::new(NodeId(1), Incarnation(1));
        let body = Body::Append { prev: EntryId::ZERO, entries: vec![entry], commit: Index(0) };
        let bytes = bytes_of(&Message { from: member, to: member, term: Term(2), body });
        let decoded = decode(NodeId(1), NodeId(1), bytes.clone()).expect("valid");
        let Body::Append { entries, .. } = decoded.body else { panic!("an append") };
        assert!(bytes.as_ptr_range().contains(&entries[0].data.as_ptr()));
    }
}
