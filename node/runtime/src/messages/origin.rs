//! What members exchange when they form a cluster from a staged backup: the [`Fingerprint`] of each
//! member's backup, and the [`Origin`] that the founder chooses.
//!
//! ```text
//! origin  fingerprint, 16 bytes │ term u64 │ index u64 │ log time u64 │ configuration
//! ```

use bytes::{Buf, Bytes};
use holm_raft_core::{Configuration, EntryId, Index, LogTime, SnapshotMeta, Term};
use holm_state::digest::digest;
use std::fmt;

/// A hash that identifies a backup or an imported state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Fingerprint(pub(crate) u128);

impl Fingerprint {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(u128::from_le_bytes(digest(bytes)))
    }

    /// Parses the output of `Display`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let fingerprint = Self(u128::from_str_radix(text, 16).ok()?);
        (fingerprint.to_string() == text).then_some(fingerprint)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The beginning of a restored cluster: its backup, and the metadata of its first snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) fingerprint: Fingerprint,
    pub(crate) meta: SnapshotMeta,
}

impl Origin {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let SnapshotMeta { last, time, configuration, .. } = &self.meta;
        let position = [last.term.0, last.index.0, time.0].map(u64::to_le_bytes);
        [&self.fingerprint.0.to_le_bytes()[..], position.as_flattened(), &configuration.encode()]
            .concat()
    }

    pub(crate) fn decode(mut bytes: Bytes) -> Option<Self> {
        let fingerprint = Fingerprint(bytes.try_get_u128_le().ok()?);
        let term = Term(bytes.try_get_u64_le().ok()?);
        let index = Index(bytes.try_get_u64_le().ok()?);
        let time = LogTime(bytes.try_get_u64_le().ok()?);
        let configuration = Configuration::decode(bytes).ok()?;

        let last = EntryId::new(term, index);
        let meta = SnapshotMeta { last, time, configuration, configuration_index: index };
        Some(Self { fingerprint, meta })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_matches_golden_bytes() {
        let numbers = [7, 0, 3, 9, 5].map(u64::to_le_bytes);
        let golden = [numbers.as_flattened(), &Configuration::default().encode()].concat();

        let origin = Origin::decode(golden.clone().into()).unwrap();
        assert_eq!(origin.fingerprint, Fingerprint(7));
        assert_eq!(origin.meta.last, EntryId::new(Term(3), Index(9)));
        assert_eq!(origin.encode(), golden);
    }
}
