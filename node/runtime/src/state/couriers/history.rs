//! [`History`]: the part of a bundle that lets its receiver detect a rollback of either side.
//!
//! Before each bundle its sender commits a *checkpoint*: a sequence number with a random id. A
//! rollback loses the latest checkpoints, and later ones reuse their numbers with other ids. So one
//! equal checkpoint proves that two histories are equal up to there.
//!
//! Version 0.1.1 rejects unknown pieces but ignores answers to requests that it has not made. So a
//! history travels as such answers: a version byte and postcard, 7 bytes in each request number.

use super::limits::PIECE_BYTES_MAX;
use super::piece::Origin;
use super::queue::Queue;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const VERSION: u8 = 1;
/// The last byte of a request number that carries a history. No request has such a number.
const MARKER: u8 = 0x80;

/// The latest checkpoints of a bundle's sender, and the identity of its requests. Bundles of
/// version 0.1.1 have none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The ids of the sender's checkpoints. The last one belongs to this bundle.
    pub(super) checkpoints: Chain,
    /// The latest checkpoint of the receiver that the sender has taken.
    pub(super) received: Option<Checkpoint>,
    /// By request number.
    pub(super) requests: BTreeMap<u64, RequestInfo>,
}

/// The ids of consecutive checkpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Chain {
    /// The number before the first.
    pub(super) after: u64,
    pub(super) ids: Vec<u64>,
}

/// The point in a cluster's history at which a bundle was packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub(super) number: u64,
    pub(super) id: u64,
}

/// What is recorded about a request when it is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RequestInfo {
    /// Distinguishes requests that got the same number before and after a rollback.
    pub(super) id: u64,
    pub(super) seen: Seen,
}

/// The state of the other side that a cluster holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Seen {
    Nothing,
    /// From bundles without a history.
    Revision(Origin, u64),
    Checkpoint(Checkpoint),
}

/// Whether the revisions that a request expects belong to this cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Basis {
    /// They do.
    ThisHistory,
    /// The requester held a state that this cluster has lost in a restore, recovery or rollback.
    /// An equal revision may now stand for another value, so no expected revision may match.
    OtherHistory,
}

impl Chain {
    pub(super) fn last(&self) -> Option<Checkpoint> {
        Some(Checkpoint { number: self.after + self.ids.len() as u64, id: *self.ids.last()? })
    }

    pub(super) fn get(&self, number: u64) -> Option<u64> {
        let position = number.checked_sub(self.after + 1)?;
        self.ids.get(usize::try_from(position).ok()?).copied()
    }
}

impl Queue<u64> {
    pub(super) fn last_checkpoint(&self) -> Option<Checkpoint> {
        Some(Checkpoint { number: self.last(), id: *self.get(self.last())? })
    }

    pub(super) fn contains(&self, checkpoint: Checkpoint) -> bool {
        self.get(checkpoint.number) == Some(&checkpoint.id)
    }
}

impl History {
    /// The answers that carry this history.
    pub(super) fn encode<A>(&self) -> Vec<(u64, Option<A>)> {
        let bytes = postcard::to_extend(self, vec![VERSION]).expect("made of numbers");
        let answer = |chunk: &[u8]| {
            let mut number = [0, 0, 0, 0, 0, 0, 0, MARKER];
            number[..chunk.len()].copy_from_slice(chunk);
            (u64::from_le_bytes(number), None)
        };
        bytes.chunks(7).map(answer).collect()
    }

    /// Appends the bytes of a history that these answers carry.
    pub(crate) fn collect<A>(answers: &[(u64, Option<A>)], bytes: &mut Vec<u8>) {
        for (number, _) in answers {
            if let [chunk @ .., MARKER] = number.to_le_bytes()
                && bytes.len() < PIECE_BYTES_MAX
            {
                bytes.extend(chunk);
            }
        }
    }

    /// Decodes the collected bytes; `None` if there are none. A later version may append fields.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Option<Self>, String> {
        match bytes.split_first() {
            None => Ok(None),
            Some((&VERSION, rest)) => {
                postcard::from_bytes(rest).map(Some).map_err(|error| format!("history: {error}"))
            }
            Some((version, _)) => Err(format!("a history of version {version}")),
        }
    }
}
