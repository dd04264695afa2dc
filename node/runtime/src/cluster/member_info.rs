//! The properties of a member that the replicated configuration stores besides its id. The Raft
//! core treats them as opaque bytes.

use crate::cluster::members::StorageKind;
use crate::cluster::topology::Member;
use bytes::Bytes;
use holm_raft_core as raft;
use holm_raft_core::{Configuration, MemberId};
use holm_state::digest::digest;
use holm_topology::WITNESS_WEIGHT;
use holm_transport::{Epoch, PublicKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A member's address, island, public key and other properties, as stored in the replicated
/// configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberInfo {
    pub(crate) address: Option<String>,
    pub(crate) island: String,
    pub(crate) key: Option<PublicKey>,
    pub(crate) relay: bool,
    pub(crate) kind: MemberKind,
    /// Whether the member stores its log on disk or in memory.
    pub(crate) storage: StorageKind,
    /// The epoch of the cluster when this info was written. The epoch of a configuration is the
    /// maximum over its members ([`epoch_of`]).
    #[serde(skip)]
    pub(crate) epoch: u64,
}

/// Whether a member holds data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberKind {
    /// `weight` is the member's relative share of the keys in rendezvous hashing.
    Data {
        weight: u16,
    },
    Witness,
}

// Configurations and the field `weight` of a member have the kind as one number.
impl MemberKind {
    pub(crate) const fn decode(weight: u16) -> Self {
        if weight == WITNESS_WEIGHT { Self::Witness } else { Self::Data { weight } }
    }

    pub(crate) const fn encode(self) -> u16 {
        match self {
            Self::Data { weight } => weight,
            Self::Witness => WITNESS_WEIGHT,
        }
    }
}

impl Serialize for MemberKind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u16(self.encode())
    }
}

impl<'de> Deserialize<'de> for MemberKind {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u16::deserialize(deserializer).map(Self::decode)
    }
}

/// Returns the cluster epoch of a configuration: the highest epoch in the info of any of its
/// members. The epoch is a number that identifies the cluster's history. An empty configuration
/// belongs to no cluster yet, and info without an epoch counts as the lowest epoch, 0.
pub(crate) fn epoch_of(configuration: &Configuration) -> Epoch {
    if configuration.is_empty() {
        return Epoch::UNASSIGNED;
    }

    // The driver asks on every tick, and decoding a member's key would compute a hash.
    let member_epoch = |(member, _): &(raft::Member, raft::MemberRole)| {
        let after_format = member.info.strip_prefix(&[FORMAT_WITH_EPOCH]);
        after_format.and_then(<[u8]>::first_chunk).map_or(0, |epoch| u64::from_le_bytes(*epoch))
    };
    Epoch(configuration.members().map(member_epoch).max().unwrap_or(0))
}

/// Tells the Raft core which member of a newly built configuration is the witness, according to the
/// members' info.
pub(crate) fn mark_witness(configuration: Configuration) -> Configuration {
    let is_witness = |member: &&raft::Member| {
        MemberInfo::decode(&member.info).is_ok_and(|info| info.is_witness())
    };
    let witness = configuration.members().map(|(member, _)| member).find(is_witness);

    match witness.map(|member| member.id.node) {
        Some(node) => configuration.with_witness(node),
        None => configuration,
    }
}

/// The number of upper bits of an epoch, which count restores and disaster recoveries.
const RECOVERY_COUNT_BITS: u32 = 16;
/// The number of remaining bits of an epoch, which are random.
const RANDOM_BITS: u32 = u64::BITS - RECOVERY_COUNT_BITS;
/// The value at which the count of restores and disaster recoveries saturates.
const RECOVERY_COUNT_MAX: u64 = 0x7fff;

/// Derives the epoch of a new cluster, the number by which members recognize that they share a
/// history, from the incarnations of the founding members. Incarnations are random, so the epoch
/// differs from that of any other cluster. Clusters formed by an older version have
/// [`Epoch::FIRST`].
pub(crate) fn first_epoch(members: impl Iterator<Item = MemberId>) -> Epoch {
    let incarnations: Vec<u8> = members.flat_map(|id| id.incarnation.0.to_le_bytes()).collect();
    let hash = u64::from_le_bytes(*digest(&incarnations).first_chunk().expect("16 bytes"));

    // The count of recoveries starts at 0. `max(1)` avoids `Epoch::FIRST`, which is 0.
    Epoch((hash >> RECOVERY_COUNT_BITS).max(1))
}

/// Returns the cluster epoch that follows a restore or a disaster recovery. The upper 16 bits count
/// these events, up to 0x7fff. The low 48 bits come from `random`, so that two recoveries of the
/// same cluster get different epochs.
pub(crate) fn next_epoch(epoch: Epoch, random: u64) -> Epoch {
    let count = (recovery_count(epoch) + 1).min(RECOVERY_COUNT_MAX);
    Epoch(count << RANDOM_BITS | random >> RECOVERY_COUNT_BITS)
}

/// Returns the number of restores and disaster recoveries that a cluster has gone through. The
/// upper 16 bits of the cluster's epoch store this number.
pub(crate) fn recovery_count(epoch: Epoch) -> u64 {
    if epoch == Epoch::UNASSIGNED { 0 } else { epoch.0 >> RANDOM_BITS }
}

/// Returns the epoch (the number that identifies the cluster's history) as it is shown to users. A
/// new cluster's epoch is random, but is shown as 0 until the first restore or recovery.
pub(crate) fn public_epoch(epoch: Epoch) -> u64 {
    if recovery_count(epoch) == 0 { 0 } else { epoch.0 }
}

/// Returns the incarnation that a recovery into `epoch` gives each lost member. No storage has it,
/// and it shows that the member awaits its readmission.
pub(crate) const fn placeholder_incarnation(epoch: Epoch) -> raft::Incarnation {
    raft::Incarnation(epoch.0)
}

/// The error of decoding a `MemberInfo`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemberInfoError {
    /// The format version is not supported.
    #[error(
        "the description of a member has format {found}, and this version of holm reads formats 2 \
         to {FORMAT_WITH_EPOCH}; start the version that wrote it, or form a new cluster"
    )]
    Format {
        /// The format version that was found.
        found: u8,
    },
    /// The format version is supported, but the data is corrupt.
    #[error("the description of a member is corrupt; use an intact copy of the files")]
    Corrupt,
}

/// The fields of format 2, which has no weight or storage kind.
#[derive(Deserialize)]
struct Format2 {
    address: Option<String>,
    island: String,
    key: Option<PublicKey>,
    relay: bool,
}

/// The format version, stored in the first byte. Data from an unreleased version had no such byte,
/// and began with 0 or 1.
const FORMAT: u8 = 3;
/// The format version for clusters whose epoch is not 0. The epoch follows as a u64, and the rest
/// is as in format 3.
const FORMAT_WITH_EPOCH: u8 = 4;

impl Default for MemberInfo {
    /// Returns the info of a member with no address or key, the default weight, and its log on
    /// disk. The cluster epoch is 0, the value for formats that store no epoch.
    fn default() -> Self {
        Self {
            address: None,
            island: String::new(),
            key: None,
            relay: false,
            kind: MemberKind::Data { weight: 1 },
            storage: StorageKind::Disk,
            epoch: 0,
        }
    }
}

impl MemberInfo {
    /// Whether the member stores writes on a disk. The witness receives none.
    pub(crate) fn stores_writes(&self) -> bool {
        self.storage == StorageKind::Disk && !self.is_witness()
    }

    /// Encodes the info as a format byte, the little-endian cluster epoch unless it is 0, and the
    /// other fields in postcard. Postcard omits the epoch, because that field is `#[serde(skip)]`.
    pub(crate) fn encode(&self) -> Bytes {
        let mut header = vec![FORMAT];
        if self.epoch != 0 {
            header = vec![FORMAT_WITH_EPOCH];
            header.extend(self.epoch.to_le_bytes());
        }
        postcard::to_extend(self, header).expect("strings are always encodable").into()
    }

    /// Decodes member info, whose first byte is the format version: 3 (`FORMAT`), 4
    /// (`FORMAT_WITH_EPOCH`), or the older 2, whose missing fields get their defaults.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MemberInfoError> {
        match bytes.split_first() {
            Some((&FORMAT, rest)) => decode_exact(rest),
            Some((&FORMAT_WITH_EPOCH, rest)) => {
                let (epoch, rest) = rest.split_first_chunk().ok_or(MemberInfoError::Corrupt)?;
                Ok(Self { epoch: u64::from_le_bytes(*epoch), ..decode_exact(rest)? })
            }
            Some((2, rest)) => {
                let Format2 { address, island, key, relay } = decode_exact(rest)?;
                Ok(Self { address, island, key, relay, ..Self::default() })
            }
            Some((&found, _)) => Err(MemberInfoError::Format { found }),
            None => Err(MemberInfoError::Corrupt),
        }
    }

    pub(crate) const fn is_witness(&self) -> bool {
        matches!(self.kind, MemberKind::Witness)
    }

    /// Converts the info into the topology entry of the member with this id.
    pub(crate) fn into_topology_member(self, id: u64) -> Member {
        let Self { address, island, key, relay, kind, .. } = self;
        Member { id, island, address, key, relay, weight: kind.encode() }
    }
}

/// Converts a topology entry, assuming that the member stores its log on disk.
impl From<&Member> for MemberInfo {
    /// Copies the member's settings from its entry in the topology file. The file states neither
    /// the storage kind nor the cluster epoch (the number that identifies the cluster's history),
    /// so these get the defaults, `Disk` and 0. Callers that know the real values overwrite them.
    fn from(member: &Member) -> Self {
        Self {
            address: member.address.clone(),
            island: member.island.clone(),
            key: member.key,
            relay: member.relay,
            kind: MemberKind::decode(member.weight),
            storage: StorageKind::Disk,
            epoch: 0,
        }
    }
}

/// Decodes postcard data, and rejects trailing bytes.
fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, MemberInfoError> {
    match postcard::take_from_bytes(bytes) {
        Ok((info, [])) => Ok(info),
        _ => Err(MemberInfoError::Corrupt),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_info_fits_and_round_trips() {
        let mut info = MemberInfo {
            address: Some("a".repeat(crate::cluster::topology::Topology::ADDRESS_BYTES_MAX)),
            island: "i".repeat(crate::cluster::topology::Topology::ISLAND_BYTES_MAX),
            key: Some(PublicKey([7; 32])),
            relay: true,
            kind: MemberKind::Witness,
            storage: StorageKind::Memory,
            epoch: u64::MAX,
        };
        let bytes = info.encode();
        assert!(bytes.len() <= Configuration::INFO_BYTES_MAX, "{} bytes", bytes.len());
        assert_eq!(MemberInfo::decode(&bytes), Ok(info.clone()));
        info.address = None;
        assert_eq!(MemberInfo::decode(&info.encode()), Ok(info));
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let mut info =
            MemberInfo { address: Some("a:1".into()), island: "n".into(), ..Default::default() };
        assert_eq!(&info.encode()[..], b"\x03\x01\x03a:1\x01n\x00\x00\x01\x00");
        let key = PublicKey([0; 32]);
        let storage = StorageKind::Memory;
        info = MemberInfo {
            key: Some(key),
            relay: true,
            kind: MemberKind::Data { weight: 300 },
            storage,
            ..info
        };
        let expected = format!("\x03\x01\x03a:1\x01n\x01\x3c{key}\x01");
        // 300 = 0b10_0101100 is a varint with seven bits per byte, least significant first.
        assert_eq!(&info.encode()[..], [expected.as_bytes(), b"\xac\x02\x01"].concat());
    }

    #[test]
    fn format_2_decodes_with_weight_one() {
        let info = MemberInfo {
            address: Some("a:1".into()),
            island: "n".into(),
            relay: true,
            ..Default::default()
        };
        assert_eq!(MemberInfo::decode(b"\x02\x01\x03a:1\x01n\x00\x01"), Ok(info));
    }

    #[test]
    fn unknown_format_and_corruption_are_rejected() {
        // An unreleased version wrote postcard data without a format byte.
        for old in [&b"\x01\x03a:1\x01n"[..], b"\x00\x01n"] {
            assert_eq!(MemberInfo::decode(old), Err(MemberInfoError::Format { found: old[0] }));
        }
        assert_eq!(MemberInfo::decode(b"\x05"), Err(MemberInfoError::Format { found: 5 }));
        let bytes = MemberInfo::default().encode();
        let longer = [&bytes[..], b"\x00"].concat();
        for corrupt in [&b""[..], &bytes[..bytes.len() - 1], &longer] {
            assert_eq!(MemberInfo::decode(corrupt), Err(MemberInfoError::Corrupt));
        }
    }

    #[test]
    fn configuration_epoch_is_member_maximum() {
        let member = |node: u64, epoch| {
            let info = MemberInfo { epoch, ..MemberInfo::default() };
            assert_eq!(MemberInfo::decode(&info.encode()), Ok(info.clone()));
            let id = raft::MemberId::new(raft::NodeId(node), raft::Incarnation(node));
            raft::Member { id, info: info.encode() }
        };
        let first = Configuration::new([member(1, 0), member(2, 0)]);
        assert_eq!(epoch_of(&first), Epoch::FIRST);
        assert_eq!(epoch_of(&Configuration::default()), Epoch::UNASSIGNED);
        let second = next_epoch(Epoch::FIRST, u64::MAX);
        let third = next_epoch(second, 0);
        assert!(Epoch::FIRST < second && second < third && third < Epoch::UNASSIGNED);
        let mixed = [member(1, second.0), member(2, third.0), member(3, 0)];
        assert_eq!(epoch_of(&Configuration::new(mixed)), third);
        let other = next_epoch(Epoch::FIRST, u64::MAX - (1 << 20));
        assert_ne!(second, other, "two recoveries of the same cluster");
    }
}
