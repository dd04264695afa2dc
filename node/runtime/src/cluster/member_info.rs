//! `MemberInfo`: what the replicated configuration says about a member besides its id. The core
//! stores it without reading it.

use crate::cluster::digest::digest;
use crate::cluster::members::StorageKind;
use crate::cluster::topology::Member;
use bytes::Bytes;
use holm_raft_core as raft;
use holm_raft_core::{Configuration, MemberId};
use holm_transport::{Epoch, PublicKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberInfo {
    pub(crate) address: Option<String>,
    pub(crate) island: String,
    pub(crate) key: Option<PublicKey>,
    pub(crate) relay: bool,
    /// Its share of the keys, relative to the other weights (`rendezvous`).
    pub(crate) weight: u16,
    /// Where it keeps its log.
    pub(crate) storage: StorageKind,
    /// The epoch of the cluster when this info was written. The latest among all members counts
    /// ([`epoch_of`]).
    #[serde(skip)]
    pub(crate) epoch: u64,
}

/// The epoch of the cluster that a configuration belongs to.
pub(crate) fn epoch_of(configuration: &Configuration) -> Epoch {
    if configuration.is_empty() {
        return Epoch::NONE_YET;
    }
    let said = |(member, _): &(raft::Member, raft::Standing)| {
        MemberInfo::decode(&member.info).map_or(0, |info| info.epoch)
    };
    Epoch(configuration.members().map(said).max().unwrap_or(0))
}

/// The epoch of a cluster that these members form. Their incarnations are random, so it differs
/// from that of any other cluster. Clusters formed by 0.1.0 or 0.1.1 have [`Epoch::FIRST`].
pub(crate) fn first_epoch(members: impl Iterator<Item = MemberId>) -> Epoch {
    let incarnations: Vec<u8> = members.flat_map(|id| id.incarnation.0.to_le_bytes()).collect();
    let hash = u64::from_le_bytes(*digest(&incarnations).first_chunk().expect("16 bytes"));
    Epoch((hash >> 16).max(1))
}

/// A later epoch, different from that of any other recovery.
pub(crate) fn next_epoch(epoch: Epoch, drawn: u64) -> Epoch {
    Epoch((recoveries(epoch) + 1).min(0x7fff) << 48 | drawn >> 16)
}

/// How many restores and recoveries have led to an epoch: its upper 16 bits. The others are random.
pub(crate) fn recoveries(epoch: Epoch) -> u64 {
    if epoch == Epoch::NONE_YET { 0 } else { epoch.0 >> 48 }
}

/// An epoch as users see it: 0 until the first restore or recovery.
pub(crate) fn public_epoch(epoch: Epoch) -> u64 {
    if recoveries(epoch) == 0 { 0 } else { epoch.0 }
}

/// Why bytes can't be decoded as `MemberInfo`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unknown {
    /// Another format.
    #[error(
        "the description of a member has format {found}, and this version of holm reads formats 2 \
         to {FORMAT_WITH_EPOCH}; start the version that wrote it, or form a new cluster"
    )]
    Format {
        /// The first byte.
        found: u8,
    },
    /// The format is known, but the rest is damaged.
    #[error("the description of a member is damaged; use an undamaged copy of the files")]
    Damaged,
}

/// Format 2, without weights.
#[derive(Deserialize)]
struct Format2 {
    address: Option<String>,
    island: String,
    key: Option<PublicKey>,
    relay: bool,
}

/// The first byte. An unreleased version had none, and began with 0 or 1.
const FORMAT: u8 = 3;
/// The format in a cluster with an epoch other than 0: the epoch, a u64, then as in format 3.
const FORMAT_WITH_EPOCH: u8 = 4;

impl Default for MemberInfo {
    fn default() -> Self {
        Self {
            address: None,
            island: String::new(),
            key: None,
            relay: false,
            weight: 1,
            storage: StorageKind::Disk,
            epoch: 0,
        }
    }
}

impl MemberInfo {
    /// One byte for the format, the epoch if there is one (little-endian), then postcard.
    pub(crate) fn encode(&self) -> Bytes {
        let mut head = vec![FORMAT];
        if self.epoch != 0 {
            head = vec![FORMAT_WITH_EPOCH];
            head.extend(self.epoch.to_le_bytes());
        }
        postcard::to_extend(self, head).expect("strings are always encodable").into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Unknown> {
        match bytes.split_first() {
            Some((&FORMAT, rest)) => decode_all(rest),
            Some((&FORMAT_WITH_EPOCH, rest)) => {
                let (epoch, rest) = rest.split_first_chunk().ok_or(Unknown::Damaged)?;
                Ok(Self { epoch: u64::from_le_bytes(*epoch), ..decode_all(rest)? })
            }
            Some((2, rest)) => {
                let Format2 { address, island, key, relay } = decode_all(rest)?;
                Ok(Self { address, island, key, relay, ..Self::default() })
            }
            Some((&found, _)) => Err(Unknown::Format { found }),
            None => Err(Unknown::Damaged),
        }
    }

    /// The same in the form of the topology.
    pub(crate) fn placed(self, id: u64) -> Member {
        let Self { address, island, key, relay, weight, .. } = self;
        Member { id, island, address, key, relay, weight }
    }
}

/// For a member with its storage on a disk.
impl From<&Member> for MemberInfo {
    fn from(member: &Member) -> Self {
        Self {
            address: member.address.clone(),
            island: member.island.clone(),
            key: member.key,
            relay: member.relay,
            weight: member.weight,
            storage: StorageKind::Disk,
            epoch: 0,
        }
    }
}

/// Decodes bytes, of which none may be left.
fn decode_all<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Unknown> {
    match postcard::take_from_bytes(bytes) {
        Ok((info, [])) => Ok(info),
        _ => Err(Unknown::Damaged),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_info_fits_a_configuration_and_survives() {
        let mut info = MemberInfo {
            address: Some("a".repeat(crate::cluster::topology::Topology::ADDRESS_BYTES_MAX)),
            island: "i".repeat(crate::cluster::topology::Topology::ISLAND_BYTES_MAX),
            key: Some(PublicKey([7; 32])),
            relay: true,
            weight: u16::MAX,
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
    fn the_bytes_are_the_format_and_its_fields_in_order() {
        let mut info =
            MemberInfo { address: Some("a:1".into()), island: "n".into(), ..Default::default() };
        assert_eq!(&info.encode()[..], b"\x03\x01\x03a:1\x01n\x00\x00\x01\x00");
        let key = PublicKey([0; 32]);
        let storage = StorageKind::Memory;
        info = MemberInfo { key: Some(key), relay: true, weight: 300, storage, ..info };
        let expected = format!("\x03\x01\x03a:1\x01n\x01\x3c{key}\x01");
        // 300 = 0b10_0101100, seven bits a byte, the lowest first.
        assert_eq!(&info.encode()[..], [expected.as_bytes(), b"\xac\x02\x01"].concat());
    }

    #[test]
    fn what_format_2_said_is_read_and_weighs_one() {
        let info = MemberInfo {
            address: Some("a:1".into()),
            island: "n".into(),
            relay: true,
            ..Default::default()
        };
        assert_eq!(MemberInfo::decode(b"\x02\x01\x03a:1\x01n\x00\x01"), Ok(info));
    }

    #[test]
    fn other_formats_and_damage_are_refused_by_name() {
        // What an unreleased version wrote: postcard without a format.
        for old in [&b"\x01\x03a:1\x01n"[..], b"\x00\x01n"] {
            assert_eq!(MemberInfo::decode(old), Err(Unknown::Format { found: old[0] }));
        }
        assert_eq!(MemberInfo::decode(b"\x05"), Err(Unknown::Format { found: 5 }));
        let bytes = MemberInfo::default().encode();
        let longer = [&bytes[..], b"\x00"].concat();
        for damaged in [&b""[..], &bytes[..bytes.len() - 1], &longer] {
            assert_eq!(MemberInfo::decode(damaged), Err(Unknown::Damaged));
        }
    }

    #[test]
    fn the_latest_epoch_that_any_member_s_entry_knows_is_the_configuration_s() {
        let member = |node: u64, epoch| {
            let info = MemberInfo { epoch, ..MemberInfo::default() };
            assert_eq!(MemberInfo::decode(&info.encode()), Ok(info.clone()));
            let id = raft::MemberId::new(raft::NodeId(node), raft::Incarnation(node));
            raft::Member { id, info: info.encode() }
        };
        let first = Configuration::new([member(1, 0), member(2, 0)]);
        assert_eq!(epoch_of(&first), Epoch::FIRST);
        assert_eq!(epoch_of(&Configuration::default()), Epoch::NONE_YET);
        let second = next_epoch(Epoch::FIRST, u64::MAX);
        let third = next_epoch(second, 0);
        assert!(Epoch::FIRST < second && second < third && third < Epoch::NONE_YET);
        let mixed = [member(1, second.0), member(2, third.0), member(3, 0)];
        assert_eq!(epoch_of(&Configuration::new(mixed)), third);
        let other = next_epoch(Epoch::FIRST, u64::MAX - (1 << 20));
        assert_ne!(second, other, "two recoveries of the same cluster");
    }
}
