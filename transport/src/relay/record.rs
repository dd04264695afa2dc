//! The link-state record, in which a member publishes its live direct links: its encoding, and the
//! [`Rank`] that decides which of two records from one member is newer.
//!
//! ```text
//!  0         1          2       3    4         8        16            24      32       40
//! ┌─────────┬──────────┬───────┬────┬─────────┬────────┬─────────────┬───────┬────────┬─────────┐
//! │ version │ relaying │ count │ 0  │ age u32 │ node   │ incarnation │ start │ number │ nodes   │
//! │ u8 = 1  │ u8       │ u8    │ u8 │ ms      │ u64    │ u64         │ u64   │ u64    │ u64 × n │
//! └─────────┴──────────┴───────┴────┴─────────┴────────┴─────────────┴───────┴────────┴─────────┘
//! ```
//! All numbers are little-endian. `relaying` is 1 for on and 0 for off. The neighbours are node ids
//! in ascending order, without duplicates and without the publisher itself. Each record therefore
//! has exactly one valid encoding, and `decode` rejects all others.

use crate::config::Relaying;
use bytes::{Buf, BufMut};
use holm_raft_core::{Incarnation, MemberId, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of neighbours in a record.
pub(crate) const NEIGHBOURS_MAX: usize = 255;
/// The record format version that this build reads and writes.
const VERSION: u8 = 1;
/// The size of the fields before the list of neighbours.
const HEADER_BYTES: usize = 40;
/// The encoded size of one neighbour.
const NODE_BYTES: usize = size_of::<u64>();
/// The upper 24 bits of the start id of a member that supports long-lived records. The start id is
/// the only field that every version forwards without interpreting it.
const LONG_LIVED_TAG: u64 = 0x68_6f_6c;
const TAG_SHIFT: u32 = 40;

/// The kind of records that a process supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// Every record expires after 5 s.
    Short,
    /// A record expires early only if its publisher is disconnected.
    Long,
}

impl Lifetime {
    /// Returns the longest lifetime that all processes with these start ids support.
    pub(crate) fn supported_by(start_ids: impl IntoIterator<Item = u64>) -> Self {
        let is_tagged = |start_id| start_id >> TAG_SHIFT == LONG_LIVED_TAG;
        if start_ids.into_iter().all(is_tagged) { Self::Long } else { Self::Short }
    }
}

/// Returns a start id that has the lower bits of `random`, and announces long-lived records.
pub(crate) const fn long_lived_start_id(random: u64) -> u64 {
    (LONG_LIVED_TAG << TAG_SHIFT) | (random & ((1 << TAG_SHIFT) - 1))
}

/// A link-state advertisement: one member's list of its live direct links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkStateRecord {
    /// The member that published the record.
    pub(crate) node: NodeId,
    /// The publisher's incarnation.
    pub(crate) incarnation: Incarnation,
    /// The publisher's start id, which changes at each restart. The id is random, so it does not
    /// reveal which of two runs came first.
    pub(crate) start_id: u64,
    /// The sequence number, which increases with each record that the publisher's process
    /// publishes.
    pub(crate) sequence: u64,
    /// Whether the publisher relays frames.
    pub(crate) relaying: Relaying,
    /// The members to which the publisher has a live direct link.
    pub(crate) neighbours: BTreeSet<NodeId>,
    /// The time since publication: the sum of the times for which each forwarding member held the
    /// record.
    pub(crate) age: Age,
}

/// The age of a record in milliseconds. Each forwarding member adds the time for which it held the
/// record, so no synchronized clock is needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age(pub(crate) u32);

/// The sort key of the records of one member: the record with the greater rank is newer. The
/// sequence number decides. The other fields only break ties between two processes of one member,
/// so that all routing tables choose the same record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank<'a> {
    sequence: u64,
    incarnation: Incarnation,
    start_id: u64,
    relaying: Relaying,
    neighbours: &'a BTreeSet<NodeId>,
}

/// The reason why received bytes are not a valid link-state record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("a record of {length} bytes, shorter than its header of {HEADER_BYTES} bytes")]
    TooShort { length: usize },
    #[error("a record of format version {0}, but this build supports version {VERSION}")]
    Version(u8),
    #[error("a record with {remaining} bytes for its {count} neighbours")]
    Length { count: usize, remaining: usize },
    #[error("a record with the invalid relaying flag {0}")]
    Relaying(u8),
    #[error("a record whose reserved byte is {0}")]
    Reserved(u8),
    #[error("a record whose neighbours are not in ascending order or include its publisher")]
    Neighbours,
}

impl LinkStateRecord {
    /// Returns the member that published the record.
    pub(crate) fn member(&self) -> MemberId {
        MemberId::new(self.node, self.incarnation)
    }

    /// Returns the record's rank among the records of its publisher. The rank ignores the age.
    pub(crate) fn rank(&self) -> Rank<'_> {
        Rank {
            sequence: self.sequence,
            incarnation: self.incarnation,
            start_id: self.start_id,
            relaying: self.relaying,
            neighbours: &self.neighbours,
        }
    }

    /// Appends the encoded record to `out`: version, relaying flag, neighbour count, a reserved
    /// zero byte, age, the publisher's identity, sequence number, and the neighbours' ids.
    ///
    /// # Panics
    /// If the record has more than [`NEIGHBOURS_MAX`] neighbours. The publisher truncates the list
    /// to prevent that.
    pub(crate) fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(VERSION);
        out.put_u8(match self.relaying {
            Relaying::Off => 0,
            Relaying::On => 1,
        });
        out.put_u8(
            u8::try_from(self.neighbours.len()).expect("the publisher limits the neighbours"),
        );
        out.put_u8(0);

        out.put_u32_le(self.age.0);
        out.put_u64_le(self.node.0);
        out.put_u64_le(self.incarnation.0);
        out.put_u64_le(self.start_id);
        out.put_u64_le(self.sequence);

        for neighbour in &self.neighbours {
            out.put_u64_le(neighbour.0);
        }
    }

    /// Decodes a record, which must fill `bytes` exactly.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, RecordError> {
        if let Some(version) = bytes.first().copied().filter(|version| *version != VERSION) {
            return Err(RecordError::Version(version));
        }
        if bytes.len() < HEADER_BYTES {
            return Err(RecordError::TooShort { length: bytes.len() });
        }

        // Skip the version byte, which was checked above.
        bytes.advance(1);
        let relaying = match bytes.get_u8() {
            0 => Relaying::Off,
            1 => Relaying::On,
            other => return Err(RecordError::Relaying(other)),
        };
        let count = usize::from(bytes.get_u8());
        let reserved = bytes.get_u8();
        if reserved != 0 {
            return Err(RecordError::Reserved(reserved));
        }

        let age = Age(bytes.get_u32_le());
        let node = NodeId(bytes.get_u64_le());
        let incarnation = Incarnation(bytes.get_u64_le());
        let start_id = bytes.get_u64_le();
        let sequence = bytes.get_u64_le();

        if bytes.len() != count * NODE_BYTES {
            return Err(RecordError::Length { count, remaining: bytes.len() });
        }
        let neighbours = decode_neighbours(bytes, node)?;

        Ok(Self { node, incarnation, start_id, sequence, relaying, neighbours, age })
    }
}

/// Decodes the list of neighbours, which must be strictly ascending and must not contain
/// `publisher`.
fn decode_neighbours(mut bytes: &[u8], publisher: NodeId) -> Result<BTreeSet<NodeId>, RecordError> {
    let mut neighbours = BTreeSet::new();
    while bytes.has_remaining() {
        let neighbour = NodeId(bytes.get_u64_le());
        if neighbour == publisher || neighbours.last().is_some_and(|last| neighbour <= *last) {
            return Err(RecordError::Neighbours);
        }
        neighbours.insert(neighbour);
    }
    Ok(neighbours)
}

impl Age {
    /// Converts a duration to an age, rounding down to whole milliseconds.
    pub(crate) fn from_duration(duration: Duration) -> Self {
        Self(u32::try_from(duration.as_millis()).unwrap_or(u32::MAX))
    }

    /// Converts the age to a duration.
    pub(crate) fn duration(self) -> Duration {
        Duration::from_millis(self.0.into())
    }
}
