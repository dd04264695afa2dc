//! [`Change`]: several keys that change together, or one that expires.
//!
//! In the log it follows the number [`NUMBER`], the next one after those of [`Command`]. It
//! is not a variant of that enum, because programs match on [`Command`] and [`Reply`] and would no
//! longer compile. The first release can't decode it, so `Node::change` proposes it only once all
//! members can.

#[cfg(doc)]
use super::Command;
use super::{Reply, Store};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The first byte of an encoded change.
pub(super) const NUMBER: u8 = 3;

/// Changes several keys, or none if one of them is not as expected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The revisions that keys must have; 0: there must be no such key.
    pub expect: BTreeMap<String, u64>,
    /// Keys to write.
    pub put: BTreeMap<String, Put>,
    /// Keys to remove, if they are there. Those that are also in `put` are written.
    pub delete: BTreeSet<String>,
}

/// A value to write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The value.
    pub value: Bytes,
    /// The key is removed after this many milliseconds of log time, unless it is written
    /// again.
    pub ttl_ms: Option<u64>,
}

/// The answer to a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changed {
    /// Everything was changed, in this revision. If there was nothing to write or to remove, it is
    /// the revision of the change before.
    Applied {
        /// The revision.
        revision: u64,
    },
    /// Nothing was changed.
    Conflict {
        /// The keys that do not have the expected revision, with the one that they have; 0 if there
        /// is no such key.
        revisions: BTreeMap<String, u64>,
    },
}

impl Change {
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![NUMBER]).expect("made of strings and numbers")
    }
}

impl Changed {
    /// The same answer as a [`Command::Put`] gets, for a change that writes one key.
    #[doc(hidden)]
    #[must_use]
    pub fn of_one_put(self) -> Reply {
        match self {
            Self::Applied { revision } => Reply::Put { revision },
            Self::Conflict { revisions } => {
                Reply::Conflict { revision: revisions.into_values().next().unwrap_or_default() }
            }
        }
    }
}

impl Store {
    pub(super) fn change(&mut self, change: Change) -> Changed {
        self.has_changes = true;
        let Change { expect, put, delete } = change;
        let mut revisions = expect;
        revisions.retain(|key, expected| {
            let revision = self.keys.revision_of(key.as_str());
            std::mem::replace(expected, revision) != revision
        });
        if !revisions.is_empty() {
            return Changed::Conflict { revisions };
        }
        let revision = self.next_revision();
        for (key, Put { value, ttl_ms }) in &put {
            let due = ttl_ms.map(|ttl| self.now.saturating_add(Duration::from_millis(ttl)));
            self.keys.put(key, value, revision, due);
        }
        for key in delete.iter().filter(|key| !put.contains_key(*key)) {
            self.keys.remove(key, revision);
        }
        Changed::Applied { revision: self.revision() }
    }
}
