//! The encryption and authentication of links between members.

use crate::cluster::topology::Topology;
use holm_transport::{KeyPair, KeyRing};

/// The encryption and authentication of links between members.
#[derive(Clone, Debug)]
pub enum Security {
    /// No encryption or authentication. Anyone who can reach a member's port can impersonate a
    /// member, and anyone on the network can read and modify all traffic. The node logs this at
    /// each startup.
    Insecure,
    /// Encrypted and authenticated links. A peer must know a secret in the key ring, and must hold
    /// the private key for its public key. Public keys come from the topology, or from the
    /// replicated configuration once the cluster is formed.
    Sealed {
        /// This member's key pair.
        pair: KeyPair,
        /// The secrets that all members share.
        ring: KeyRing,
    },
}

impl Security {
    /// Returns this member's key pair, or `None` if links are insecure.
    pub(crate) const fn key_pair(&self) -> Option<&KeyPair> {
        match self {
            Self::Sealed { pair, .. } => Some(pair),
            Self::Insecure => None,
        }
    }

    /// Checks that every member of the topology has a public key, and that the key of `node`
    /// matches the configured private key. Insecure links need no keys.
    ///
    /// # Errors
    /// Returns the first missing or mismatched key.
    pub fn check(&self, topology: &Topology, node: u64) -> Result<(), WrongKey> {
        let Self::Sealed { pair, .. } = self else { return Ok(()) };
        if let Some(member) = topology.members.iter().find(|member| member.key.is_none()) {
            return Err(WrongKey::Missing { member: member.id });
        }

        let listed_key = topology.member(node).and_then(|member| member.key);
        match listed_key {
            Some(listed_key) if listed_key != pair.public() => {
                Err(WrongKey::Other { member: node, own: pair.public(), named: listed_key })
            }
            _ => Ok(()),
        }
    }
}

/// A missing or mismatched public key in the topology.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WrongKey {
    /// A member has no public key.
    #[error(
        "member {member} has no key, but links are encrypted; give each member its key in the \
         topology before the cluster is formed"
    )]
    Missing {
        /// The member's id.
        member: u64,
    },
    /// This member's private key does not match its public key in the topology.
    #[error(
        "the configured private key belongs to {own}, but the topology gives member {member} \
         {named}; configure the private key that belongs to {named}"
    )]
    Other {
        /// This member's id.
        member: u64,
        /// The public key that corresponds to the configured private key.
        own: holm_transport::PublicKey,
        /// The public key in the topology.
        named: holm_transport::PublicKey,
    },
}

holm_state::debug_with_message!(WrongKey: Missing, Other);
