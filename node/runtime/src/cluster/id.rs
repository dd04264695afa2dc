//! The id of a cluster, [`ClusterId`].

use holm_state::digest::hash_parts;
use holm_transport::Epoch;

/// A hash of a cluster's name and epoch. A restore from a backup or a disaster recovery starts a
/// new epoch, and so changes the id. The change is needed because such a cluster may have lost the
/// latest revocations of user sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterId(pub(crate) [u8; ClusterId::BYTES]);

impl ClusterId {
    pub(crate) const BYTES: usize = 16;

    /// Derives the id from the cluster's name and its epoch, the number that changes with each
    /// restore or disaster recovery.
    pub(crate) fn new(name: &str, epoch: Epoch) -> Self {
        let hash = hash_parts(&[b"holm cluster", name.as_bytes(), &epoch.0.to_le_bytes()]);
        Self(*hash.first_chunk().expect("32 bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected value is Python's `hashlib.blake2b(parts, digest_size=32)`, with each part
    /// prefixed by its length as a u64.
    #[test]
    fn cluster_id_is_stable_and_differs_by_epoch() {
        let first = ClusterId::new("harbour", Epoch::FIRST);
        let hex: String = first.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "4cd0eb82754da83f04e5ad84ede445bf");
        for (name, epoch) in [("harbour", 1), ("harbour", 1 << 48), ("harbor", 0)] {
            assert_ne!(ClusterId::new(name, Epoch(epoch)), first, "{name} {epoch}");
        }
    }
}
