//! The logical contents of a bundle: a sequence of [`Chunk`]s that starts with a [`Manifest`].
//! Bundle files and the log store these types in postcard, so fields and variants must keep their
//! order.

use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};

/// One chunk of a bundle. Chunks appear in the order of these variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Chunk<V, Q, A> {
    /// The bundle's manifest.
    Begin(Box<Manifest>),
    /// Exported keys, sorted by key in a full bundle and by revision otherwise.
    Keys(Vec<KeyChange<V>>),
    /// Marks the end of the keys. The staged keys become visible to readers atomically.
    Switch,
    /// Replies, each with the number of its request. `None` marks a reply that the sender has lost.
    Answers(Vec<(u64, Option<A>)>),
    /// Requests, each with its number and the origin under which it was made.
    Requests(Vec<(u64, (Origin, Q))>),
    /// Marks the end of the bundle.
    End,
}

/// Describes a bundle's contents, and acknowledges the data that the sender has imported from the
/// recipient.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The recipient's public key.
    pub to: PublicKey,
    /// The history that the sender's revisions and request numbers belong to.
    pub origin: Origin,
    /// Whether the sender's courier is one-way.
    pub one_way: bool,
    /// The export time by the sender's clock, in milliseconds since the Unix epoch. If the sender's
    /// history has diverged and checkpoints cannot tell which branch is newer, the recipient
    /// compares export times.
    pub packed_at_ms: u64,
    /// The prefixes of the exported keys.
    pub gives: Vec<String>,
    /// The bundle contains the keys that changed after this revision. With 0, the bundle is *full*.
    pub since: u64,
    /// The sender's revision at the time of the export.
    pub revision: u64,
    /// The number of keys in the bundle, removed ones included.
    pub keys: u64,
    /// The sender has the replies to its requests up to this number.
    pub answered: u64,
    /// The number of requests in the bundle. Their numbers start at `answered + 1`.
    pub requests: u64,
    /// The number of replies in the bundle.
    pub answers: u64,
    /// The acknowledgement of the recipient's bundles. `None` for a one-way courier, and before the
    /// sender's first import.
    pub receipt: Option<Receipt>,
}

impl Manifest {
    /// Whether the bundle has all exported keys, not only the changes after a revision.
    pub(super) const fn is_full(&self) -> bool {
        self.since == 0
    }
}

/// Acknowledges the keys and requests that a cluster has imported from its remote cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The origin of the imported bundles.
    pub origin: Origin,
    /// The revision of the imported keys.
    pub revision: u64,
    /// The remote cluster's requests up to this number have been served.
    pub served: u64,
}

/// Identifies one history of a cluster and its courier. A restore or recovery of the cluster, or a
/// new setup of the courier, starts a new origin. Within an origin, revisions and request numbers
/// decrease only if the cluster is rolled back to an older copy of its data, which a
/// [`History`](super::history::History) reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// A random number, generated when the courier was added or its exported prefixes changed.
    #[serde(rename = "drawn")]
    pub(super) nonce: u64,
    /// The cluster's epoch, which every recovery and restore changes.
    pub(super) epoch: u64,
}

/// The latest change of an exported key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChange<V> {
    /// The key.
    pub key: String,
    /// The revision of the change.
    pub revision: u64,
    /// The new value, or `None` if the key was removed or has a TTL.
    pub value: Option<V>,
}

/// A decrypted chunk, with the metadata needed to propose it as a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery<V, Q, A> {
    /// The sender's authenticated public key.
    pub from: PublicKey,
    /// The bundle's random id.
    pub bundle: u64,
    /// The position of the chunk in the bundle, counted from 0.
    pub number: u64,
    /// The action to take if the bundle has a new origin.
    pub new_origin: NewOrigin,
    /// The chunk.
    pub piece: Chunk<V, Q, A>,
}

/// The action to take for a bundle whose sender was recovered, restored, rolled back or set up
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewOrigin {
    /// Reject the bundle.
    Refuse,
    /// Replace the imported keys with the bundle's keys, even if those are older.
    Reset,
}
