//! Requests from a node that has no member link: to join with a ticket, to check that it is still a
//! member, or to introduce itself. Requests and answers are a version byte, then postcard.

use crate::cluster::endorsement::Credential;
use crate::cluster::topology::Link;
use holm_raft_core::{Incarnation, MemberId, NodeId};
use holm_transport::Epoch;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
/// The refusal of a question that can't be decoded. Released versions send exactly this text.
pub(crate) const OTHER_VERSION: &str = "it runs another version of holm";

/// A question of such a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    Join {
        ticket: String,
        /// Its `MemberInfo`. The key comes from the handshake; an empty island means the answering
        /// member's island.
        info: Vec<u8>,
    },
    /// Which incarnation has the sender's member number?
    Occupant,
    /// `Join`, from a node that supports this store extension. Versions 0.1.0 and 0.1.1 refuse it
    /// with [`OTHER_VERSION`].
    JoinWithExtension { ticket: String, info: Vec<u8>, extension: u8 },
    /// The sender is a member that the receiver's log may not know yet.
    Credential(Credential),
}

/// A member's answer to a node that is not a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinAnswer {
    Admitted(Admission),
    /// It can never join like this.
    Refused(String),
    /// It may try again.
    Later(String),
    Occupant(Occupant),
    /// The answering member's own credential.
    Credential(Credential),
}

/// The reply to an admitted node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admission {
    /// All members with their `MemberInfo`, including the new one.
    pub(crate) members: Vec<(u64, Vec<u8>)>,
    /// Who may dial whom, from the topology file of the asked member.
    pub(crate) links: Vec<Link>,
}

/// The incarnation that has a given member number in the committed configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Occupant {
    /// The index of that configuration.
    pub(crate) index: u64,
    epoch: u64,
    pub(crate) incarnation: Option<u64>,
}

impl Occupant {
    pub(crate) const fn new(index: u64, Epoch(epoch): Epoch, incarnation: Option<u64>) -> Self {
        Self { index, epoch, incarnation }
    }

    /// The epoch of that configuration.
    pub(crate) const fn epoch(self) -> Epoch {
        Epoch(self.epoch)
    }

    /// The member, if there is one with this number.
    pub(crate) fn holder(self, node: NodeId) -> Option<MemberId> {
        self.incarnation.map(|incarnation| MemberId::new(node, Incarnation(incarnation)))
    }
}

/// The question for the occupant, encoded.
pub(crate) fn question() -> Vec<u8> {
    encode(&Question::Occupant)
}

/// Decodes an answer; `None` unless it names an occupant.
pub(crate) fn decode_answer(answer: &[u8]) -> Option<Occupant> {
    match decode(answer)? {
        JoinAnswer::Occupant(occupant) => Some(occupant),
        _ => None,
    }
}

pub(crate) fn encode(what: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(what, vec![VERSION]).expect("made of numbers and strings")
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<T> {
    let rest = bytes.strip_prefix(&[VERSION])?;
    let (decoded, rest) = postcard::take_from_bytes(rest).ok()?;
    rest.is_empty().then_some(decoded)
}
