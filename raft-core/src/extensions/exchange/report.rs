//! The [`Report`] and its encoding. All fields are little-endian u64.
//!
//! ```text
//! report    │ version = 1 │ kind │ incarnation │ boot │ round │ is leader │ position
//!           │ committed: term │ index
//!           │ count │ for each bound: node │ incarnation │ position │ history
//! position  │ term │ last index │ voted term │ candidate, or 0 │ entry: term │ index
//! history   │ count │ for each leadership: term │ id │ previous entry: term │ index
//!           │ optionally the same for the inferred leaderships, each with the id 0
//! ```
//!
//! Further bytes are ignored, so that a later version can add fields.

use super::history::{History, Leadership};
use super::rollback::{LogProgress, Position, Rollback};
use crate::vocabulary::{Boot, EntryId, Incarnation, Index, MemberId, NUMBER_MAX, NodeId, Term};
use alloc::collections::BTreeMap;
use bytes::{Buf, BufMut, Bytes, BytesMut};

const VERSION: u64 = 1;
/// Enough for the report of a small cluster.
const USUAL_BYTES: usize = 1_024;

/// What a member tells a peer about its own log and about the votes and acknowledgements that it
/// remembers. See [`Output::control`](crate::Output::control), whose content it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Report {
    pub(super) kind: Kind,
    /// The sender's incarnation, which an unencrypted relay route may misstate after a restart.
    pub(super) sender: Incarnation,
    pub(super) request: RequestId,
    pub(super) is_leader: bool,
    pub(super) position: Position,
    pub(super) committed: EntryId,
    pub(super) bounds: BTreeMap<MemberId, Position>,
    /// The newest leaderships of the sender's log.
    pub(super) history: History,
}

/// Identifies a request by the requester's boot id and round. A response repeats the id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RequestId {
    pub(super) boot: Boot,
    pub(super) round: u64,
}

/// The reason why a report is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// The sender has become the leader, or has diverged.
    #[default]
    Notification = 0,
    Request = 1,
    Response = 2,
}

impl Report {
    /// Returns the id of this report if it requests a response.
    #[must_use]
    pub fn request(&self) -> Option<(Boot, u64)> {
        (self.kind == Kind::Request).then_some((self.request.boot, self.request.round))
    }

    /// Encodes the report, in at most 50 KiB.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(USUAL_BYTES);
        put(&mut buffer, &[VERSION, self.kind as u64, self.sender.0]);
        put(&mut buffer, &[self.request.boot.0, self.request.round, self.is_leader.into()]);
        put_position(&mut buffer, self.position);
        put(&mut buffer, &[self.committed.term.0, self.committed.index.0]);

        put(&mut buffer, &[self.bounds.len() as u64]);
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
        let position = get_position(bytes)?;
        let committed = get_id(bytes)?;

        let [count] = get(bytes)?;
        let bounds = (0..count).map(|_| get_bound(bytes)).collect::<Option<_>>()?;
        let history = History::decode(bytes)?;

        Some(Self {
            kind,
            sender: Incarnation(sender),
            request: RequestId { boot: Boot(boot), round },
            is_leader: is_leader == 1,
            position,
            committed,
            bounds,
            history,
        })
    }
}

impl History {
    pub(crate) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(USUAL_BYTES);
        let known = self.0.iter().filter(|(_, leadership)| leadership.id.is_some());
        put_leaderships(&mut buffer, known);

        let inferred = self.0.iter().filter(|(_, leadership)| leadership.id.is_none());
        if inferred.clone().next().is_some() {
            put_leaderships(&mut buffer, inferred);
        }
        buffer.freeze()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut leaderships = get_leaderships(&mut bytes)?;

        for (term, inferred) in get_leaderships(&mut bytes).unwrap_or_default() {
            leaderships.entry(term).or_insert(Leadership { id: None, ..inferred });
        }
        Some(Self(leaderships))
    }
}

impl Rollback {
    pub(crate) fn encode(self, buffer: &mut BytesMut) {
        put_position(buffer, self.bound);
        put_position(buffer, self.position);
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { bound: get_position(bytes)?, position: get_position(bytes)? })
    }
}

/// Appends numbers to `buffer`.
pub(crate) fn put(buffer: &mut BytesMut, numbers: &[u64]) {
    for number in numbers {
        buffer.put_u64_le(*number);
    }
}

fn put_position(buffer: &mut BytesMut, position: Position) {
    let Position { progress, voted, candidate, entry } = position;
    put(buffer, &[progress.term.0, progress.last.0]);
    put(buffer, &[voted.0, candidate.unwrap_or_default().0]);
    put(buffer, &[entry.term.0, entry.index.0]);
}

fn put_leaderships<'a>(
    buffer: &mut BytesMut,
    leaderships: impl Iterator<Item = (&'a Term, &'a Leadership)> + Clone,
) {
    put(buffer, &[leaderships.clone().count() as u64]);
    for (term, Leadership { id, prev }) in leaderships {
        put(buffer, &[term.0, id.unwrap_or(0), prev.term.0, prev.index.0]);
    }
}

/// Removes `N` numbers from the front of `bytes`. Returns `None` if there are fewer.
pub(crate) fn get<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    if bytes.len() < N * size_of::<u64>() {
        return None;
    }
    Some(core::array::from_fn(|_| bytes.get_u64_le()))
}

/// Decodes a term and an index, unless one is large enough to cause an overflow.
fn get_id(bytes: &mut &[u8]) -> Option<EntryId> {
    let [term @ 0..=NUMBER_MAX, index @ 0..=NUMBER_MAX] = get(bytes)? else { return None };
    Some(EntryId::new(Term(term), Index(index)))
}

fn get_position(bytes: &mut &[u8]) -> Option<Position> {
    let EntryId { term, index: last } = get_id(bytes)?;
    let [voted @ 0..=NUMBER_MAX, candidate] = get(bytes)? else { return None };
    let entry = get_id(bytes)?;

    // Node ids start at 1, so 0 stands for an unknown candidate.
    let candidate = (candidate != 0).then_some(NodeId(candidate));
    Some(Position { progress: LogProgress { term, last }, voted: Term(voted), candidate, entry })
}

fn get_bound(bytes: &mut &[u8]) -> Option<(MemberId, Position)> {
    let [node, incarnation] = get(bytes)?;
    let member = MemberId::new(NodeId(node), Incarnation(incarnation));
    Some((member, get_position(bytes)?))
}

fn get_leaderships(bytes: &mut &[u8]) -> Option<BTreeMap<Term, Leadership>> {
    let [count] = get(bytes)?;
    (0..count).map(|_| get_leadership(bytes)).collect()
}

fn get_leadership(bytes: &mut &[u8]) -> Option<(Term, Leadership)> {
    let [term, id] = get(bytes)?;
    let prev = get_id(bytes)?;

    // Each leadership must point to an earlier term, or the chain could form a loop.
    (prev.term.0 < term).then_some((Term(term), Leadership { id: Some(id), prev }))
}
