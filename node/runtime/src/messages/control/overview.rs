//! The [`Overview`] and its encoding. Numbers are little-endian u64.
//!
//! ```text
//! term │ last │ since version 2: 0 │ index of the configuration
//!      │ for each member: optionally since version 2: node │ incarnation
//!      │                  node │ matched
//!      │ only with a witness: flags u8 (1: active, 2: redundant)
//! ```
//!
//! A reader of version 1 takes every pair for a match index. That is harmless, because no member
//! has the id 0, and a node's second pair replaces its first.

use super::WitnessFlags;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holm_raft_core::{Incarnation, Index, NodeId};
use std::collections::BTreeMap;

/// Takes the place of a node id before the index of the configuration.
const CONFIGURATION_KEY: NodeId = NodeId(0);

/// Each member's replication progress, from the leader of a term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Overview {
    pub(crate) term: u64,
    /// The leader's last index.
    pub(crate) last: u64,
    /// The highest index known to be durable on each member.
    pub(crate) matched: BTreeMap<NodeId, u64>,
    /// The index of the leader's configuration, which names the incarnation of each member in
    /// `matched`. `None` in version 1.
    pub(crate) configuration: Option<Index>,
    /// Those incarnations, if the recipient may lack that configuration.
    pub(crate) incarnations: BTreeMap<NodeId, Incarnation>,
    pub(crate) witness: Option<WitnessFlags>,
}

impl Overview {
    pub(super) fn encode_into(&self, buffer: &mut BytesMut) {
        let mut put_pair = |first, second| {
            buffer.put_u64_le(first);
            buffer.put_u64_le(second);
        };

        put_pair(self.term, self.last);
        if let Some(index) = self.configuration {
            put_pair(CONFIGURATION_KEY.0, index.0);
        }

        for (node, matched) in &self.matched {
            if let Some(incarnation) = self.incarnations.get(node) {
                put_pair(node.0, incarnation.0);
            }
            put_pair(node.0, *matched);
        }

        if let Some(flags) = self.witness {
            buffer.put_u8(flags.encode());
        }
    }

    pub(super) fn decode(mut buffer: Bytes) -> Option<Self> {
        let term = buffer.try_get_u64_le().ok()?;
        let last = buffer.try_get_u64_le().ok()?;
        let mut overview = Self { term, last, ..Self::default() };

        // A single last byte holds the flags of the witness.
        while buffer.remaining() > 1 {
            let node = NodeId(buffer.try_get_u64_le().ok()?);
            let value = buffer.try_get_u64_le().ok()?;

            if node == CONFIGURATION_KEY {
                overview.configuration = Some(Index(value));
            } else if let Some(first_value) = overview.matched.insert(node, value) {
                overview.incarnations.insert(node, Incarnation(first_value));
            }
        }

        overview.witness = buffer.try_get_u8().ok().map(WitnessFlags::decode);
        Some(overview)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_matches_golden_bytes() {
        let overview = Overview {
            term: 3,
            last: 9,
            matched: [(NodeId(1), 7), (NodeId(2), 5)].into(),
            configuration: Some(Index(6)),
            incarnations: [(NodeId(2), Incarnation(44))].into(),
            ..Overview::default()
        };
        let golden = [3, 9, 0, 6, 1, 7, 2, 44, 2, 5].map(u64::to_le_bytes).concat();

        let mut buffer = BytesMut::new();
        overview.encode_into(&mut buffer);
        assert_eq!(buffer, golden);
        assert_eq!(Overview::decode(golden.into()), Some(overview));
    }
}
