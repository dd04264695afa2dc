//! What a bundle consists of: [`Piece`]s, the first of which is its [`Manifest`]. Bundle files and
//! the log hold them in postcard, so fields and variants keep their order.

use holm_transport::PublicKey;
use serde::{Deserialize, Serialize};

/// A piece of a bundle. They come in the order of the variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Piece<V, Q, A> {
    /// What the bundle holds.
    Begin(Box<Manifest>),
    /// Given keys: by name in a whole bundle, otherwise by revision.
    Keys(Vec<Given<V>>),
    /// All keys have come: readers see them from now on.
    Switch,
    /// Answers, each with the number of its request; `None` if the sender has lost it.
    Answers(Vec<(u64, Option<A>)>),
    /// Requests, each with its number and the origin under which it was made.
    Requests(Vec<(u64, (Origin, Q))>),
    /// The last piece.
    End,
}

/// What a bundle holds, and what its sender has got from the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The receiver's key.
    pub to: PublicKey,
    /// The history that the sender's revisions and request numbers belong to.
    pub origin: Origin,
    /// Whether the sender's courier goes one way.
    pub one_way: bool,
    /// Milliseconds since 1970 by the sender's clock. It decides only whether a reset that
    /// checkpoints can't order needs to be forced.
    pub packed_at_ms: u64,
    /// The prefixes of the given keys.
    pub gives: Vec<String>,
    /// The bundle has the keys that changed after this revision. With 0 it is *whole*.
    pub since: u64,
    /// The sender's revision.
    pub revision: u64,
    /// The number of keys in the bundle, removed ones included.
    pub keys: u64,
    /// The sender has the answers to its requests up to this number.
    pub answered: u64,
    /// The number of requests in the bundle, which follow those.
    pub requests: u64,
    /// The number of answers in the bundle.
    pub answers: u64,
    /// What the sender has got from the receiver.
    pub receipt: Option<Receipt>,
}

/// What one side has got from the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The origin of those bundles.
    pub origin: Origin,
    /// The revision of the keys that it holds.
    pub revision: u64,
    /// It has served the requests up to this number.
    pub served: u64,
}

/// One history of a cluster and its courier. Within an origin, revisions and the numbers of
/// requests go back only in a rollback, which a [`History`](super::history::History) reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    /// Drawn when the courier was added.
    pub(super) drawn: u64,
    /// Changed by each recovery and restore.
    pub(super) epoch: u64,
}

/// The latest change of a given key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Given<V> {
    /// The key.
    pub key: String,
    /// The revision of the change.
    pub revision: u64,
    /// `None` if the key was removed, or expires.
    pub value: Option<V>,
}

/// A piece on its way from an opened bundle into the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery<V, Q, A> {
    /// The key that sealed the bundle.
    pub from: PublicKey,
    /// Tells this bundle from others.
    pub bundle: u64,
    /// The number of the piece, from 0.
    pub number: u64,
    /// What to do if the bundle has a new origin.
    pub new_origin: NewOrigin,
    /// The piece.
    pub piece: Piece<V, Q, A>,
}

/// What to do with a bundle whose sender was recovered, restored, rolled back or set up again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewOrigin {
    /// Refuse it.
    Refuse,
    /// Replace the held keys by those of the bundle, even if they are older.
    Reset,
}
