//! [`Refusal`]: why couriers did not do what they were asked.

use super::limits::Limit;
use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};

/// Why a step was refused, or a bundle can't be packed. Nothing has changed, except where a
/// [`Limit`] stops the requests of a bundle halfway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// No courier has this name.
    #[error("there is no courier `{name}`; add it first")]
    NoSuchCourier {
        /// The name.
        name: String,
    },
    /// A name, terms or a piece of a bundle break a rule.
    #[error("{why}; correct that")]
    Invalid {
        /// The rule.
        why: String,
    },
    /// The courier exists with other terms.
    #[error("courier `{name}` exists with other terms; add it with `replace`")]
    OtherTerms {
        /// Its name.
        name: String,
    },
    /// Another courier has this key, so their bundles could not be told apart.
    #[error("courier `{name}` has this key already; give each side its own key")]
    KeyInUse {
        /// The other courier.
        name: String,
    },
    /// Requests would never get an answer.
    #[error("courier `{name}` has open requests ({open}); exchange bundles first")]
    OpenRequests {
        /// The courier.
        name: String,
        /// How many.
        open: u64,
    },
    /// A one-way courier carries no requests.
    #[error("this courier goes one way, so no answer could come; write on the other side")]
    OneWay,
    /// No courier has the key that sealed the bundle.
    #[error("no courier has the key {key}; add one if you trust its owner")]
    UnknownSender {
        /// The key.
        key: PublicKey,
    },
    /// Only one side has added its courier as one-way.
    #[error("courier `{name}` is one-way on one side only; add it alike on both sides")]
    OtherWay {
        /// The courier.
        name: String,
    },
    /// The sender's revisions may no longer mean what they meant.
    #[error(
        "`{name}` was recovered or restored, or its courier was set up anew; if that is right, \
         take the bundle with a reset"
    )]
    OtherOrigin {
        /// The courier.
        name: String,
    },
    /// The bundle is from a history that a reset has replaced.
    #[error("the bundle is from before the last reset of `{name}`; delete it")]
    OldOrigin {
        /// The courier.
        name: String,
    },
    /// The bundle lacks changes that are not held here.
    #[error(
        "the bundle begins after revision {since}, and this cluster holds revision {held} of \
         `{name}`; pack a whole bundle there"
    )]
    Gap {
        /// The courier.
        name: String,
        /// The bundle has the changes after this revision.
        since: u64,
        /// The revision that is held.
        held: u64,
    },
    /// The pieces before this one were not taken, or another bundle was begun meanwhile.
    #[error("another bundle of this courier was begun meanwhile; take this one again")]
    Interrupted,
    /// A limit is reached.
    #[error("{needed} is over {} = {}; {}", limit.name(), limit.max(), limit.mend())]
    Limit {
        /// Which.
        limit: Limit,
        /// What would be needed.
        needed: u64,
    },
    /// The bundle has the held origin but another history: its sender went back to an earlier copy
    /// of its data.
    #[error(
        "the history of `{name}` has forked: it was rolled back to an earlier copy of its data; \
         pack a whole bundle there, and take it with a reset"
    )]
    Forked {
        /// The courier.
        name: String,
    },
    /// The bundle has another history than the held keys, and a reset might replace the newer one.
    #[error(
        "the bundle has another history of `{name}` than the held keys, and may be the older one; \
         delete it, pack a new one there, and force a reset only if that is refused too"
    )]
    MaybeOlder {
        /// The courier.
        name: String,
    },
    /// Another checkpoint was committed since the contents of this bundle were read.
    #[error("another bundle for this courier was packed meanwhile; pack this one again")]
    ConcurrentPack,
}

impl Refusal {
    /// Refuses a bundle that no correct sender packs.
    pub(super) fn malformed(what: &str) -> Self {
        Self::Invalid { why: format!("the bundle has {what}") }
    }
}
