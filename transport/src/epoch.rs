//! The recovery [`Epoch`], which keeps members from before and after a disaster recovery apart.

use std::fmt;

/// Identifies one recovery of a cluster.
///
/// A new epoch is generated at random when a cluster is recovered after losing its quorum, or
/// restored from a backup. Both ends of a handshake exchange their epochs, and members of different
/// epochs refuse each other's connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The epoch of a cluster that has never been recovered or restored.
    pub const FIRST: Self = Self(0);
    /// The epoch of a member whose storage is empty. Such a member belongs to no epoch yet, and may
    /// connect to members of any epoch.
    pub const UNASSIGNED: Self = Self(u64::MAX);

    /// Returns whether members of the two epochs may connect: the epochs are equal, or one is
    /// [`UNASSIGNED`](Self::UNASSIGNED).
    #[must_use]
    pub fn is_compatible_with(self, other: Self) -> bool {
        self == other || self == Self::UNASSIGNED || other == Self::UNASSIGNED
    }

    /// Hashes the epoch to 16 bits, the size of the epoch field in the handshake of an unencrypted
    /// link. The results 0 and [`u16::MAX`] are reserved for `FIRST` and `UNASSIGNED`.
    pub(crate) fn folded(self) -> u16 {
        match self {
            Self::FIRST => 0,
            Self::UNASSIGNED => u16::MAX,
            Self(number) => {
                let [a, b, c, d, e, f, g, h] = number.to_le_bytes();
                let folded = u16::from_le_bytes([a ^ c ^ e ^ g, b ^ d ^ f ^ h]);
                folded.clamp(1, u16::MAX - 1)
            }
        }
    }

    /// Returns whether this epoch may connect to a peer's epoch, given as the 16-bit hash from
    /// `folded`: the hashes are equal, or one is `u16::MAX`, the hash of `UNASSIGNED`.
    pub(crate) fn is_compatible_with_folded(self, other: u16) -> bool {
        let own = self.folded();
        own == other || own == u16::MAX || other == u16::MAX
    }
}

/// What a handshake has shown about a node that has this cluster's name and secret, and an epoch
/// that this member lacks.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EpochMismatch {
    /// This member has no epoch yet, and has accepted the node as a peer.
    FormedPeer,
    /// This member has no epoch yet, and knows no peer with the node's id and key.
    FormedStranger,
    /// This member has another epoch.
    OtherCluster,
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::FIRST => f.write_str("the first epoch"),
            Self::UNASSIGNED => f.write_str("no epoch yet"),
            Self(number) => write!(f, "epoch {number:016x}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_or_unassigned_epochs_are_compatible() {
        let (one, other) = (Epoch(0x1234_5678_9abc), Epoch(0x4321_5678_9abc));
        for (left, right, compatible) in [
            (one, one, true),
            (one, other, false),
            (one, Epoch::FIRST, false),
            (Epoch::FIRST, Epoch::FIRST, true),
            (one, Epoch::UNASSIGNED, true),
            (Epoch::FIRST, Epoch::UNASSIGNED, true),
        ] {
            assert_eq!(left.is_compatible_with(right), compatible, "{left}, {right}");
            assert_eq!(right.is_compatible_with(left), compatible, "{right}, {left}");
            assert_eq!(
                left.is_compatible_with_folded(right.folded()),
                compatible,
                "{left}, {right}"
            );
            assert_eq!(
                right.is_compatible_with_folded(left.folded()),
                compatible,
                "{right}, {left}"
            );
        }
    }

    #[test]
    fn folded_epoch_avoids_reserved_values() {
        for number in (1..1 << 20).chain([u64::MAX - 1, 0xffff, 0x0001_0001]) {
            assert!((1..u16::MAX).contains(&Epoch(number).folded()), "{number}");
        }
    }
}
