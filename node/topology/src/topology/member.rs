//! A member's entry in the topology, and its form in a file.

use super::{MEMBER_PORT, with_port};
use crate::{WEIGHT_MAX, WITNESS_WEIGHT};
use holm_transport::PublicKey;
use serde::{Deserialize, Deserializer, Serialize};

const DEFAULT_WEIGHT: u16 = 1;

/// One member's entry in the topology.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Entry", try_from = "Entry")]
pub struct Member {
    /// The member's id, which must be at least 1.
    pub id: u64,
    /// The name of the member's island.
    pub island: String,
    /// The `host:port` on which the member accepts connections from peers, or `None` if it only
    /// dials. In a file, the port defaults to [`MEMBER_PORT`].
    pub address: Option<String>,
    /// The member's public key, which is required if links are encrypted.
    pub key: Option<PublicKey>,
    /// Whether the member relays traffic between members that have no direct link. Default: true.
    pub relay: bool,
    /// The member's share of the keys in rendezvous hashing, relative to the other
    /// members' weights. A member with weight 0 owns no keys. Default: 1. The value
    /// `u16::MAX` marks the [witness](Self::witness), which owns no keys either.
    // The weight carries the mark because the released `Member` types can't take another field.
    // The mark never comes from the witness itself.
    pub weight: u16,
}

impl Member {
    /// Creates a member that has no key, relays for others, and has weight 1.
    #[must_use]
    pub fn new(id: u64, island: impl Into<String>, address: Option<String>) -> Self {
        Self {
            id,
            island: island.into(),
            address,
            key: None,
            relay: default_relay(),
            weight: DEFAULT_WEIGHT,
        }
    }

    /// Sets the member's public key. If links are encrypted, every member needs one.
    #[must_use]
    pub fn with_key(self, key: PublicKey) -> Self {
        Self { key: Some(key), ..self }
    }

    /// Makes the member a witness, which votes and relays but never receives a command. In a file,
    /// this is `witness = true`. A cluster has at most one witness, beside at least two other
    /// voters, and its links must be encrypted.
    #[must_use]
    pub fn witness(self) -> Self {
        Self { weight: WITNESS_WEIGHT, ..self }
    }

    /// Whether the member is a [witness](Self::witness).
    #[must_use]
    pub const fn is_witness(&self) -> bool {
        self.weight == WITNESS_WEIGHT
    }
}

/// A [`Member`] as it is written in a file.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Member", deny_unknown_fields)]
struct Entry {
    id: u64,
    island: String,
    #[serde(default, deserialize_with = "address", skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<PublicKey>,
    #[serde(default = "default_relay")]
    relay: bool,
    #[serde(default, deserialize_with = "weight", skip_serializing_if = "Option::is_none")]
    weight: Option<u16>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    witness: bool,
}

impl From<Member> for Entry {
    fn from(member: Member) -> Self {
        let witness = member.is_witness();
        let Member { id, island, address, key, relay, weight } = member;
        let weight = (weight != DEFAULT_WEIGHT && !witness).then_some(weight);
        Self { id, island, address, key, relay, weight, witness }
    }
}

impl TryFrom<Entry> for Member {
    type Error = String;

    fn try_from(entry: Entry) -> Result<Self, String> {
        let Entry { id, island, address, key, relay, weight, witness } = entry;
        let weight = match weight {
            None | Some(0) if witness => WITNESS_WEIGHT,
            _ if witness => {
                return Err(format!("a witness owns no keys; remove the weight of member {id}"));
            }
            weight => weight.unwrap_or(DEFAULT_WEIGHT),
        };
        Ok(Self { id, island, address, key, relay, weight })
    }
}

const fn default_relay() -> bool {
    true
}

/// Deserializes a weight, and rejects the value that marks a witness internally. `Topology::check`
/// rejects all other weights that are too high.
fn weight<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u16>, D::Error> {
    match u16::deserialize(deserializer)? {
        weight @ WITNESS_WEIGHT => {
            Err(serde::de::Error::custom(format!("is {weight}; use 0 to {WEIGHT_MAX}")))
        }
        weight => Ok(Some(weight)),
    }
}

/// Deserializes a member's address, adding the default port if necessary. Rejects port 0.
fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let text = String::deserialize(deserializer)?;
    let address = with_port(&text, MEMBER_PORT).map_err(serde::de::Error::custom)?;
    if address.ends_with(":0") {
        let problem = "port 0 cannot be dialed; specify the port the member listens on";
        return Err(serde::de::Error::custom(problem));
    }
    Ok(Some(address))
}
