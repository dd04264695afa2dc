//! [`CourierError`]: the reason why a courier operation was rejected.

use super::limits::Limit;
use holm_state::error::ErrorMessage;
use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};

/// The reason why a step was rejected or a bundle cannot be exported. The state is unchanged,
/// except when a [`Limit`] stops an import partway through the bundle's requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
#[error("{}", self.message())]
pub enum CourierError {
    /// No courier has this name.
    NoSuchCourier {
        /// The requested name.
        name: String,
    },
    /// A name, a policy or a bundle chunk is invalid.
    Invalid {
        /// The violated rule.
        why: String,
    },
    /// The courier already exists with a different policy.
    OtherTerms {
        /// The courier's name.
        name: String,
    },
    /// Another courier has the same public key, so their bundles would be indistinguishable.
    KeyInUse {
        /// The other courier.
        name: String,
    },
    /// The change would leave open requests without a reply.
    OpenRequests {
        /// The courier.
        name: String,
        /// The number of open requests.
        open: u64,
    },
    /// A one-way courier carries no requests.
    OneWay,
    /// No courier has the public key of the bundle's sender.
    UnknownSender {
        /// The key.
        key: PublicKey,
    },
    /// Only one of the two clusters has configured its courier as one-way.
    OtherWay {
        /// The courier.
        name: String,
    },
    /// The bundle has a new origin, so its revisions are not comparable with those of the imported
    /// keys.
    OtherOrigin {
        /// The courier.
        name: String,
    },
    /// The bundle is from a history that a reset has replaced.
    OldOrigin {
        /// The courier.
        name: String,
    },
    /// The bundle starts after the imported revision, so the changes in between are missing.
    Gap {
        /// The courier.
        name: String,
        /// The bundle contains the changes after this revision.
        since: u64,
        /// The revision of the imported keys.
        held: u64,
    },
    /// The preceding chunks were not imported, or the import of another bundle has started
    /// meanwhile.
    Interrupted,
    /// A limit is reached.
    Limit {
        /// The exceeded limit.
        limit: Limit,
        /// The amount that the operation would need.
        needed: u64,
    },
    /// The bundle has the origin of the imported keys but a diverged history: the sender was rolled
    /// back to an earlier copy of its data.
    Forked {
        /// The courier.
        name: String,
    },
    /// The bundle and the imported keys have different histories, and a reset might replace the
    /// newer history with the older one.
    MaybeOlder {
        /// The courier.
        name: String,
    },
    /// Another checkpoint was committed since the contents of this bundle were read.
    ConcurrentPack,
    /// The bundle was authenticated with a former key of the remote cluster.
    ReplacedKey {
        /// The courier.
        name: String,
    },
}

holm_state::detail_and_hint!(CourierError);

impl CourierError {
    /// Returns the description of the error, with a hint for fixing it. In the hints, "there" is
    /// the remote cluster, and a "reset" replaces the keys imported from it.
    fn message(&self) -> ErrorMessage {
        let (detail, hint) = match self {
            Self::NoSuchCourier { name } => {
                (format!("courier `{name}` does not exist"), "add it first")
            }
            Self::Invalid { why } => (why.clone(), "correct the input"),
            Self::OtherTerms { name } => (
                format!("courier `{name}` already exists with a different policy"),
                "add it with `replace`",
            ),
            Self::KeyInUse { name } => {
                (format!("courier `{name}` already uses this key"), "give each cluster its own key")
            }
            Self::OpenRequests { name, open } => {
                (format!("courier `{name}` has open requests ({open})"), "exchange bundles first")
            }
            Self::OneWay => (
                "this courier is one-way and cannot carry requests".to_owned(),
                "write in the remote cluster instead",
            ),
            Self::UnknownSender { key } => (
                format!("no courier has the key {key}"),
                "if you trust its owner, add a courier or replace a courier's key",
            ),
            Self::OtherWay { name } => (
                format!("courier `{name}` is one-way on one side only"),
                "use the same setting in both clusters",
            ),
            Self::OtherOrigin { name } => (
                format!("`{name}` changed its prefixes or courier, or was recovered or restored"),
                "if that is expected, import the bundle with a reset",
            ),
            Self::OldOrigin { name } => {
                (format!("the bundle predates the last reset of `{name}`"), "delete it")
            }
            Self::Gap { name, since, held } => (
                format!(
                    "the bundle starts after revision {since}, but this cluster has imported \
                     `{name}` only up to revision {held}"
                ),
                "export a full bundle there",
            ),
            Self::Interrupted => (
                "another import for this courier has started meanwhile".to_owned(),
                "import this bundle again",
            ),
            Self::Limit { limit, needed } => {
                (format!("{needed} exceeds {} = {}", limit.name(), limit.max()), limit.hint())
            }
            Self::Forked { name } => (
                format!("the history of `{name}` has forked: it was rolled back to an older copy"),
                "export a full bundle there, and import it with a reset",
            ),
            Self::MaybeOlder { name } => (
                format!(
                    "the bundle and the imported keys come from different histories of \
                     `{name}`, and the bundle may be older"
                ),
                "delete it, export a new one there, and force a reset only if that is rejected too",
            ),
            Self::ConcurrentPack => (
                "another bundle for this courier was exported concurrently".to_owned(),
                "retry the export",
            ),
            Self::ReplacedKey { name } => (
                format!("the bundle was made with a replaced key of `{name}`, and may be forged"),
                "delete it, and export a new bundle there with the new key",
            ),
        };
        ErrorMessage::new(detail, hint)
    }

    /// Returns the error for a bundle that no correct sender would export.
    pub(super) fn malformed(defect: &str) -> Self {
        Self::Invalid { why: format!("the bundle has {defect}") }
    }
}
