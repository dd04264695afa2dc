//! The [`Report`] and its encoding. All fields are little-endian u64.
//!
//! ```text
//! report    │ version = 1 │ kind │ incarnation │ boot │ round │ is leader │ position
//!           │ committed: term │ index
//!           │ count │ for each bound: node │ incarnation │ position │ history
//! position  │ term │ last index │ voted term │ candidate, or 0 │ entry: term │ index
//! history   │ count │ for each leadership: term │ id │ previous entry: term │ index
//! ```
//!
//! Further bytes are ignored, so that a later version can add fields.

use crate::extensions::history::{History, Leadership};
use crate::extensions::rollback::Position;
use crate::vocabulary::message::NUMBER_MAX;
use crate::vocabulary::types::{Boot, EntryId, Incarnation, Index, MemberId, NodeId, Term};
use alloc::collections::BTreeMap;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const VERSION: u64 = 1;

/// What a member tells a peer about its own log and about the votes and acknowledgements that it
/// remembers. See [`Output::control`](crate::Output::control), whose content it is. Only a driver
/// with peers of an older version needs this type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Report {
    pub(crate) kind: Kind,
    /// The sender's incarnation, which an unencrypted relay route may misstate after a restart.
    pub(crate) sender: Incarnation,
    /// The requester's boot id and round, which a response repeats.
    pub(crate) request: (Boot, u64),
    pub(crate) is_leader: bool,
    pub(crate) position: Position,
    pub(crate) committed: EntryId,
    pub(crate) bounds: BTreeMap<MemberId, Position>,
    /// The newest leaderships of the sender's log.
    pub(crate) history: History,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// The sender has become the leader, or has diverged.
    #[default]
    Notification = 0,
    Request = 1,
    Response = 2,
    /// The driver's substitute for the response of a peer that exchanges no reports. Never sent.
    Substitute = 3,
}

impl Report {
    /// Returns the id of this report if it requests a response.
    #[must_use]
    pub fn request(&self) -> Option<(Boot, u64)> {
        (self.kind == Kind::Request).then_some(self.request)
    }

    /// Creates the response to `request` for a peer of an older version, which exchanges no
    /// reports. The driver must have queried the peer's term and last index after the request.
    #[must_use]
    pub fn substitute(request: (Boot, u64), sender: Incarnation, term: Term, last: Index) -> Self {
        let entry = EntryId::new(term, last);
        let position = Position { progress: (term, last), voted: term, candidate: None, entry };
        Self { kind: Kind::Substitute, sender, request, position, ..Self::default() }
    }

    /// Encodes the report, in at most 50 KiB.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        let Self { kind, sender, request: (boot, round), committed, .. } = *self;
        put(&mut buffer, &[VERSION, kind as u64, sender.0, boot.0, round, self.is_leader.into()]);
        put_position(&mut buffer, self.position);
        put(&mut buffer, &[committed.term.0, committed.index.0, self.bounds.len() as u64]);
        for (member, bound) in &self.bounds {
            put(&mut buffer, &[member.node.0, member.incarnation.0]);
            put_position(&mut buffer, *bound);
        }
        buffer.put(self.history.encode());
        buffer.freeze()
    }

    /// Decodes a report. Returns `None` if it is malformed or of an unknown version.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        let [VERSION, kind, sender, boot, round, is_leader @ 0..=1] = get(bytes)? else {
            return None;
        };
        let kinds = [Kind::Notification, Kind::Request, Kind::Response];
        let kind = kinds.into_iter().find(|known| *known as u64 == kind)?;
        let (position, committed, [count]) = (get_position(bytes)?, get_id(bytes)?, get(bytes)?);
        let bound = |_| {
            let [node, incarnation] = get(bytes)?;
            Some((MemberId::new(NodeId(node), Incarnation(incarnation)), get_position(bytes)?))
        };
        let bounds = (0..count).map(bound).collect::<Option<_>>()?;
        let (request, history) = ((Boot(boot), round), History::decode(bytes)?);
        let (sender, is_leader) = (Incarnation(sender), is_leader == 1);
        Some(Self { kind, sender, request, is_leader, position, committed, bounds, history })
    }
}

impl History {
    pub(crate) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        put(&mut buffer, &[self.0.len() as u64]);
        for (term, Leadership { id, prev }) in &self.0 {
            put(&mut buffer, &[term.0, *id, prev.term.0, prev.index.0]);
        }
        buffer.freeze()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let [count] = get(&mut bytes)?;
        let leadership = |_| {
            let ([term, id], prev) = (get(&mut bytes)?, get_id(&mut bytes)?);
            (prev.term.0 < term).then_some((Term(term), Leadership { id, prev }))
        };
        (0..count).map(leadership).collect::<Option<_>>().map(Self)
    }
}

pub(crate) fn put(buffer: &mut BytesMut, words: &[u64]) {
    words.iter().for_each(|word| buffer.put_u64_le(*word));
}

pub(crate) fn put_position(buffer: &mut BytesMut, position: Position) {
    let Position { progress: (term, last), voted, candidate, entry } = position;
    let candidate = candidate.unwrap_or_default();
    put(buffer, &[term.0, last.0, voted.0, candidate.0, entry.term.0, entry.index.0]);
}

pub(crate) fn get<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    (bytes.len() >= 8 * N).then(|| core::array::from_fn(|_| bytes.get_u64_le()))
}

fn get_id(bytes: &mut &[u8]) -> Option<EntryId> {
    let [term, index] = get(bytes)?;
    (term.max(index) <= NUMBER_MAX).then_some(EntryId::new(Term(term), Index(index)))
}

pub(crate) fn get_position(bytes: &mut &[u8]) -> Option<Position> {
    let (last, voted, entry) = (get_id(bytes)?, get(bytes)?, get_id(bytes)?);
    let [voted @ 0..=NUMBER_MAX, candidate] = voted else { return None };
    let candidate = (candidate != 0).then_some(NodeId(candidate));
    Some(Position { progress: (last.term, last.index), voted: Term(voted), candidate, entry })
}
