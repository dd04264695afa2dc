//! Messages between members outside the Raft protocol: [`Note`] and its encoding. The first byte is
//! the kind. Numbers are little-endian, and u64 unless stated otherwise.
//!
//! ```text
//!  1  ready                │ nothing, or a byte if the member keeps its log in memory
//!  2  formed               │ configuration
//!  3  formed without you   │
//!  4  overview             │ term │ last │ for each member: node │ matched
//!  5  repair request       │ first │ last
//!  6  repair offer         │ committed u8 │ before: term │ index │ entries
//!  7  members              │ index │ configuration
//!  8  call to the leader   │ boot │ number │ LeaderRequest (postcard)
//!  9  the leader's answer  │ boot │ number │ LeaderAnswer  (postcard)
//! 16  call                 │ boot │ number │ question
//! 17  answer               │ boot │ number │ 0 u8 │ answer, or 1: not served, 2: busy
//! 18  call for the status  │ boot │ number
//! 19  call ended           │ boot │ number
//! 32  chain request        │ the recipients' ids (postcard)
//! 33  chain                │ Chain (postcard)
//!     an entry             │ term │ index │ time │ kind u8 │ length u32 │ data
//! ```

use crate::cluster::endorsement::Chain;
use crate::cluster::members::{LeaderAnswer, LeaderRequest, StorageKind};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{
    Boot, Configuration, Entry, EntryId, EntryKind, Index, LogTime, NodeId, Term,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// A message outside of Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// "My storage is empty; I'm ready to form the cluster."
    Ready(StorageKind),
    /// "The cluster is formed, and you are a member."
    Formed(Configuration),
    /// "The cluster is formed, and you are not a member."
    FormedWithoutYou,
    /// The leader reports each member's progress.
    Overview(Overview),
    /// "My log is damaged: which entries do you have here?"
    RepairRequest(RangeInclusive<Index>),
    RepairOffer(RepairOffer),
    /// "This configuration is committed, at this index."
    Members(Index, Configuration),
    /// "Endorse me to the members with these ids."
    ChainRequest(BTreeSet<u64>),
    /// The response, for one of these members.
    Chain(Chain),
    /// "Answer this."
    Call(CallNumber, Call),
    Answer(CallNumber, RpcAnswer),
    /// "I no longer wait for this answer." Members of the first release ignore it.
    CallEnded(CallNumber),
}

/// Each member's replication progress, from the leader of a term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Overview {
    pub(crate) term: u64,
    /// The leader's last index.
    pub(crate) last: u64,
    /// The highest index known to be durable on each member.
    pub(crate) matched: BTreeMap<NodeId, u64>,
}

/// Entries offered to repair another member's log: as many as fit, starting at the first missing
/// one. Empty if the sender lacks that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RepairOffer {
    /// Whether the member leads, and all these entries are committed.
    pub(crate) committed: bool,
    /// The entry before them in that member's log. In an empty offer, the last entry of that log;
    /// zero from version 0.1.1 and older.
    pub(crate) before: EntryId,
    pub(crate) entries: Vec<Entry>,
}

/// Identifies a call among those of one member. An answer to an earlier boot is ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallNumber {
    pub(crate) boot: Boot,
    pub(crate) number: u64,
}

/// An RPC request to another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// Changes the members or the leader. Sent to the leader.
    Leader(LeaderRequest),
    /// For the program that embeds the other member (`Node::serve_calls`).
    Service(Bytes),
    /// The other member's `Status`, in postcard.
    Status,
}

/// The answer to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RpcAnswer {
    Leader(LeaderAnswer),
    /// To the other two.
    Service(Result<Bytes, CallFailed>),
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailed {
    /// It was not sent: the other member is not connected, or too much is queued for it.
    Unreached,
    /// It was sent, and may have been acted on.
    Broken,
    /// It arrived, but nothing serves calls there.
    Unserved,
    /// It was refused, here or there: too many calls wait.
    Busy,
    /// It is longer than a note may be.
    TooLong,
}

/// Why bytes are not a note that this version knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoteError {
    #[error("an unknown note")]
    Unknown,
    #[error("a malformed note")]
    Malformed,
}

impl Note {
    pub(crate) fn encode(&self) -> Bytes {
        let mut note = BytesMut::new();
        match self {
            Self::Ready(StorageKind::Disk) => note.put_u8(1),
            Self::Ready(StorageKind::Memory) => note.put_slice(&[1, 1]),
            Self::Formed(configuration) => {
                note.put_u8(2);
                note.put_slice(&configuration.encode());
            }
            Self::FormedWithoutYou => note.put_u8(3),
            Self::Overview(overview) => {
                note.put_u8(4);
                overview.put(&mut note);
            }
            Self::RepairRequest(missing) => {
                note.put_u8(5);
                note.put_u64_le(missing.start().0);
                note.put_u64_le(missing.end().0);
            }
            Self::RepairOffer(offer) => {
                note.put_u8(6);
                offer.put(&mut note);
            }
            Self::Members(index, configuration) => {
                note.put_u8(7);
                note.put_u64_le(index.0);
                note.put_slice(&configuration.encode());
            }
            Self::ChainRequest(wanted) => return with_kind(32, wanted),
            Self::Chain(chain) => return with_kind(33, chain),
            Self::Call(number, Call::Leader(request)) => return postcard(8, *number, request),
            Self::Answer(number, RpcAnswer::Leader(answer)) => return postcard(9, *number, answer),
            Self::Call(number, Call::Service(question)) => {
                number.put(16, &mut note);
                note.put_slice(question);
            }
            Self::Answer(number, RpcAnswer::Service(answer)) => {
                number.put(17, &mut note);
                match answer {
                    Ok(answer) => {
                        note.put_u8(0);
                        note.put_slice(answer);
                    }
                    Err(CallFailed::Unserved) => note.put_u8(1),
                    Err(CallFailed::Busy) => note.put_u8(2),
                    // The other errors arise only at the caller.
                    Err(_) => note.put_u8(u8::MAX),
                }
            }
            Self::Call(number, Call::Status) => number.put(18, &mut note),
            Self::CallEnded(number) => number.put(19, &mut note),
        }
        note.freeze()
    }

    pub(crate) fn decode(mut note: Bytes) -> Result<Self, NoteError> {
        let kind = note.try_get_u8().map_err(|_| NoteError::Unknown)?;
        let decoded = match kind {
            1 if note.is_empty() => Some(Self::Ready(StorageKind::Disk)),
            1 => Some(Self::Ready(StorageKind::Memory)),
            2 => Configuration::decode(note).ok().map(Self::Formed),
            3 => Some(Self::FormedWithoutYou),
            4 => Overview::take(note).map(Self::Overview),
            5 => missing(note).map(Self::RepairRequest),
            6 => RepairOffer::take(note).map(Self::RepairOffer),
            7 => members(note).map(|(index, members)| Self::Members(index, members)),
            8 => from_postcard(&note).map(|(id, request)| Self::Call(id, Call::Leader(request))),
            9 => {
                from_postcard(&note).map(|(id, answer)| Self::Answer(id, RpcAnswer::Leader(answer)))
            }
            16 => CallNumber::take(&mut note).map(|call| Self::Call(call, Call::Service(note))),
            17 => CallNumber::take(&mut note).and_then(|call| {
                let answer = match note.try_get_u8().ok()? {
                    0 => Ok(note),
                    1 => Err(CallFailed::Unserved),
                    2 => Err(CallFailed::Busy),
                    _ => Err(CallFailed::Broken),
                };
                Some(Self::Answer(call, RpcAnswer::Service(answer)))
            }),
            18 => CallNumber::take(&mut note).map(|call| Self::Call(call, Call::Status)),
            19 => CallNumber::take(&mut note).map(Self::CallEnded),
            32 => postcard::from_bytes(&note).ok().map(Self::ChainRequest),
            33 => postcard::from_bytes(&note).ok().map(Self::Chain),
            _ => return Err(NoteError::Unknown),
        };
        decoded.ok_or(NoteError::Malformed)
    }
}

impl Overview {
    fn put(&self, note: &mut BytesMut) {
        note.put_u64_le(self.term);
        note.put_u64_le(self.last);
        for (node, matched) in &self.matched {
            note.put_u64_le(node.0);
            note.put_u64_le(*matched);
        }
    }

    fn take(mut note: Bytes) -> Option<Self> {
        let term = note.try_get_u64_le().ok()?;
        let last = note.try_get_u64_le().ok()?;
        let mut matched = BTreeMap::new();
        while note.has_remaining() {
            let node = NodeId(note.try_get_u64_le().ok()?);
            matched.insert(node, note.try_get_u64_le().ok()?);
        }
        Some(Self { term, last, matched })
    }
}

impl RepairOffer {
    /// The length of a note that offers nothing.
    pub(crate) const HEAD_BYTES: usize = 18;

    fn put(&self, note: &mut BytesMut) {
        note.put_u8(u8::from(self.committed));
        put_id(self.before, note);
        for entry in &self.entries {
            put_id(entry.id, note);
            note.put_u64_le(entry.time.0);
            note.put_u8(entry.kind.code());
            let length = u32::try_from(entry.data.len()).expect("an entry fits a segment");
            note.put_u32_le(length);
            note.put_slice(&entry.data);
        }
    }

    fn take(mut note: Bytes) -> Option<Self> {
        let committed = match note.try_get_u8().ok()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let before = take_id(&mut note)?;
        let mut entries = Vec::new();
        while note.has_remaining() {
            let id = take_id(&mut note)?;
            let time = LogTime(note.try_get_u64_le().ok()?);
            let kind = EntryKind::from_code(note.try_get_u8().ok()?)?;
            let length = usize::try_from(note.try_get_u32_le().ok()?).ok()?;
            if length > note.remaining() {
                return None;
            }
            entries.push(Entry { id, time, kind, data: note.split_to(length) });
        }
        Some(Self { committed, before, entries })
    }
}

impl CallNumber {
    fn put(self, kind: u8, note: &mut BytesMut) {
        note.put_u8(kind);
        note.put_u64_le(self.boot.0);
        note.put_u64_le(self.number);
    }

    fn take(note: &mut Bytes) -> Option<Self> {
        let boot = Boot(note.try_get_u64_le().ok()?);
        Some(Self { boot, number: note.try_get_u64_le().ok()? })
    }
}

fn put_id(id: EntryId, note: &mut BytesMut) {
    note.put_u64_le(id.term.0);
    note.put_u64_le(id.index.0);
}

fn take_id(note: &mut Bytes) -> Option<EntryId> {
    let term = Term(note.try_get_u64_le().ok()?);
    Some(EntryId::new(term, Index(note.try_get_u64_le().ok()?)))
}

fn missing(mut note: Bytes) -> Option<RangeInclusive<Index>> {
    let first = Index(note.try_get_u64_le().ok()?);
    let last = Index(note.try_get_u64_le().ok()?);
    (note.is_empty() && Index(0) < first && first <= last).then_some(first..=last)
}

fn members(mut note: Bytes) -> Option<(Index, Configuration)> {
    let index = Index(note.try_get_u64_le().ok()?);
    let configuration = Configuration::decode(note).ok()?;
    (!configuration.is_empty()).then_some((index, configuration))
}

fn postcard(kind: u8, CallNumber { boot, number }: CallNumber, what: &impl Serialize) -> Bytes {
    with_kind(kind, &(boot.0, number, what))
}

fn with_kind(kind: u8, what: &impl Serialize) -> Bytes {
    postcard::to_extend(what, vec![kind]).expect("made of numbers and strings").into()
}

fn from_postcard<T: DeserializeOwned>(note: &[u8]) -> Option<(CallNumber, T)> {
    let ((boot, number, what), rest) = postcard::take_from_bytes(note).ok()?;
    rest.is_empty().then_some((CallNumber { boot: Boot(boot), number }, what))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::members::{Attempt, Change, Risk};
    use holm_raft_core::{Incarnation, Member, MemberId};

    fn configuration() -> Configuration {
        let id = MemberId::new(NodeId(3), Incarnation(7));
        Configuration::new([Member { id, info: Bytes::from_static(b"info") }])
    }

    /// One byte, these numbers, and the rest.
    fn bytes(first: u8, numbers: &[u64], rest: &[u8]) -> Vec<u8> {
        let numbers: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        [&[first][..], &numbers, rest].concat()
    }

    /// Each kind of note, with the bytes that the first release gave it.
    fn golden() -> Vec<(Note, Vec<u8>)> {
        let (disk, memory) = (StorageKind::Disk, StorageKind::Memory);
        let members = configuration().encode();
        let matched = BTreeMap::from([(NodeId(1), 7), (NodeId(2), 5)]);
        let id = |index| EntryId::new(Term(2), Index(index));
        let (time, kind, data) = (LogTime(7), EntryKind::Command, Bytes::from_static(b"three"));
        let entries = vec![Entry { id: id(3), time, kind, data }];
        let offer = RepairOffer { committed: true, before: id(2), entries };
        let offered = bytes(1, &[2, 2, 2, 3, 7], b"\x01\x05\0\0\0three");
        let number = CallNumber { boot: Boot(300), number: 1 };
        let call = |call| Note::Call(number, call);
        let answer = |answer| Note::Answer(number, RpcAnswer::Service(answer));
        let (change, allow) = (Change::Promote { node: 4 }, vec![Risk::NoQuorum]);
        let change = LeaderRequest::Change { change, expect: 5, allow, attempt: Attempt::Again };
        let transfer = LeaderRequest::Transfer { to: Some(2) };
        let changed = RpcAnswer::Leader(LeaderAnswer::Changed { index: 6 });
        vec![
            (Note::Ready(disk), vec![1]),
            (Note::Ready(memory), vec![1, 1]),
            (Note::Formed(configuration()), bytes(2, &[], &members)),
            (Note::FormedWithoutYou, vec![3]),
            (
                Note::Overview(Overview { term: 3, last: 9, matched }),
                bytes(4, &[3, 9, 1, 7, 2, 5], b""),
            ),
            (Note::RepairRequest(Index(3)..=Index(9)), bytes(5, &[3, 9], b"")),
            (Note::RepairOffer(offer), bytes(6, &[], &offered)),
            (Note::Members(Index(7), configuration()), bytes(7, &[7], &members)),
            // Postcard has 300 as 0xac 0x02.
            (call(Call::Leader(change)), vec![8, 0xac, 2, 1, 0, 1, 4, 5, 1, 0, 1]),
            (call(Call::Leader(transfer)), vec![8, 0xac, 2, 1, 1, 1, 2]),
            (Note::Answer(number, changed), vec![9, 0xac, 2, 1, 0, 6]),
            (call(Call::Service(Bytes::from_static(b"?"))), bytes(16, &[300, 1], b"?")),
            (answer(Ok(Bytes::from_static(b"!"))), bytes(17, &[300, 1], b"\0!")),
            (answer(Err(CallFailed::Unserved)), bytes(17, &[300, 1], &[1])),
            (answer(Err(CallFailed::Busy)), bytes(17, &[300, 1], &[2])),
            (call(Call::Status), bytes(18, &[300, 1], b"")),
            (Note::CallEnded(number), bytes(19, &[300, 1], b"")),
        ]
    }

    #[test]
    fn each_note_has_the_bytes_that_were_released() {
        for (note, bytes) in golden() {
            assert_eq!(note.encode(), bytes, "{note:?}");
            assert_eq!(Note::decode(bytes.into()), Ok(note));
        }
    }

    #[test]
    fn a_note_that_was_cut_off_is_malformed_or_says_less() {
        for (note, bytes) in golden() {
            for length in 1..bytes.len() {
                let cut = Bytes::copy_from_slice(&bytes[..length]);
                match Note::decode(cut.clone()) {
                    Err(error) => assert_eq!(error, NoteError::Malformed),
                    Ok(shorter) => {
                        assert_eq!(shorter.encode(), cut, "{note:?}");
                        assert!([1, 4, 6, 16, 17].contains(&bytes[0]), "{note:?} was cut off");
                    }
                }
            }
        }
    }

    #[test]
    fn what_no_correct_member_sends_is_refused() {
        for unknown in [vec![], vec![0], vec![10], vec![20]] {
            assert_eq!(Note::decode(unknown.into()), Err(NoteError::Unknown));
        }
        for malformed in [
            Note::Members(Index(7), Configuration::default()).encode().to_vec(),
            bytes(5, &[9, 3], b""),
            bytes(5, &[0, 3], b""),
            bytes(5, &[3, 9], b"0"),
            vec![8, 0xac, 2, 1, 1, 1, 2, 0],
            bytes(6, &[], &bytes(2, &[2, 2], b"")),
        ] {
            assert_eq!(Note::decode(malformed.into()), Err(NoteError::Malformed));
        }
    }
}
