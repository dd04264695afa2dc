//! The payloads of a [`Store`]'s couriers: a [`Request`] from the remote cluster, and its
//! [`RemoteReply`].

use super::{Change, Changed, Key, Put, Reply, Store, Versioned};
use crate::courier_state;
use crate::courier_state::error::CourierError;
use crate::courier_state::export::{Contents, Source};
use crate::courier_state::history::Basis;
use crate::courier_state::import::Host;
use crate::courier_state::policy::Policy;
use crate::courier_state::{Couriers, StepReply, chunk};
use bytes::Bytes;
use holm_raft_core::{Index, bug};
use serde::{Deserialize, Serialize};

/// The first byte of an encoded step.
#[doc(hidden)]
pub const TAG: u8 = 4;

/// A command for the couriers of a [`Store`].
pub type Step = courier_state::Step<Versioned, Request, RemoteReply>;
/// A chunk of a [`Store`]'s bundle.
pub type Chunk = chunk::Chunk<Versioned, Request, RemoteReply>;
/// A chunk of a [`Store`]'s bundle, with the metadata needed to propose it.
pub type Delivery = chunk::Delivery<Versioned, Request, RemoteReply>;

/// A request to change keys in a remote cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Writes or removes one key.
    Write(Write),
    /// Changes several keys atomically.
    Change(Change),
}

/// A change of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    pub key: String,
    /// The new value, or `None` to remove the key.
    pub value: Option<Bytes>,
    /// The time to live in milliseconds, counted from when the remote cluster applies the write.
    pub ttl_ms: Option<u64>,
    /// If set, the write succeeds only if the key has this revision. 0 requires that the key does
    /// not exist.
    pub expect: Option<u64>,
}

/// The remote cluster's reply to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteReply {
    /// The reply to [`Request::Write`].
    Written {
        /// The key.
        key: String,
        /// The reply that a direct client of the remote cluster would have received.
        reply: Reply,
        /// The index in the remote cluster's log at which the request was applied.
        index: u64,
    },
    /// The reply to [`Request::Change`].
    Changed {
        /// The reply that a direct client of the remote cluster would have received.
        changed: Changed,
        /// The index in the remote cluster's log at which the request was applied.
        index: u64,
    },
    /// The remote cluster's policy forbids the request, so nothing was changed.
    Forbidden {
        /// The first key that the remote cluster does not accept.
        key: String,
    },
}

impl Write {
    /// Converts a write with a TTL into the equivalent [`Change`], because a
    /// [`Command`](super::Command) cannot express a TTL. Returns `None` for other writes.
    #[doc(hidden)]
    #[must_use]
    pub fn to_ttl_change(&self) -> Option<Change> {
        let put = Put { ttl_ms: Some(self.ttl_ms?), value: self.value.clone()? };
        let expect = self.expect.map(|revision| (self.key.clone(), revision)).into_iter().collect();
        Some(Change { expect, put: [(self.key.clone(), put)].into(), ..Change::default() })
    }
}

impl RemoteReply {
    /// Returns whether the remote cluster applied the change.
    #[must_use]
    pub const fn took_effect(&self) -> bool {
        matches!(
            self,
            Self::Written { reply: Reply::Put { .. } | Reply::Deleted { .. }, .. }
                | Self::Changed { changed: Changed::Applied { .. }, .. }
        )
    }
}

impl Request {
    /// Returns the keys that the request writes, and the keys that it removes.
    #[must_use]
    pub fn keys(&self) -> (Vec<&str>, Vec<&str>) {
        match self {
            Self::Write(Write { key, value: Some(_), .. }) => (vec![key], Vec::new()),
            Self::Write(Write { key, value: None, .. }) => (Vec::new(), vec![key]),
            Self::Change(Change { put, delete, .. }) => (
                put.keys().map(String::as_str).collect(),
                delete.iter().map(String::as_str).collect(),
            ),
        }
    }

    /// Returns a copy of the request in which all values are empty. The copy is kept after the
    /// reply arrives, so that operators can still list the request's keys.
    fn outline(&self) -> Self {
        let mut stripped = self.clone();
        match &mut stripped {
            Self::Write(write) => {
                if let Some(value) = &mut write.value {
                    *value = Bytes::new();
                }
            }
            Self::Change(change) => {
                for put in change.put.values_mut() {
                    put.value = Bytes::new();
                }
            }
        }
        stripped
    }

    /// Returns the first key of a remote cluster's request that `policy` forbids. The request may
    /// write or delete only keys that the policy `accepts`. Its expected revisions may also refer
    /// to keys that the policy exports (`gives`).
    fn first_forbidden_key(&self, policy: &Policy) -> Option<&String> {
        bug!(CourierAcceptsEverything => return None);
        match self {
            Self::Write(write) => Some(&write.key).filter(|key| !policy.accepts(key)),
            Self::Change(Change { expect, put, delete }) => {
                let expected = expect.keys().filter(|key| !policy.gives(key));
                put.keys().chain(delete).chain(expected).find(|key| !policy.accepts(key))
            }
        }
    }
}

impl Store {
    /// Returns the store's couriers, with their imported keys.
    #[must_use]
    pub const fn couriers(&self) -> &Couriers<Versioned, Request, RemoteReply> {
        &self.couriers
    }

    /// Freezes the data for the next bundle of courier `name`. `epoch` comes from `Node::epoch`.
    ///
    /// # Errors
    /// [`CourierError::NoSuchCourier`].
    pub fn contents(
        &self,
        name: &str,
        epoch: u64,
    ) -> Result<Contents<Key, Versioned, Request, RemoteReply>, CourierError> {
        self.couriers.contents_from(name, Source::Store(Box::new(self.keys.clone())), epoch)
    }

    /// Applies `step`, a command for the data exchange with air-gapped clusters, at log index
    /// `index`. If the command imports requests from such a cluster, they are applied to this
    /// store.
    pub(crate) fn apply_courier_step(
        &mut self,
        step: Step,
        index: Index,
    ) -> Result<StepReply, CourierError> {
        // Move the couriers out temporarily, so that the closure can borrow the store mutably.
        let mut couriers = std::mem::take(&mut self.couriers);

        let revision = self.revision();
        let serve = &mut |policy: &Policy, request, basis| {
            let reply = self.serve(policy, request, basis, index.0);
            if reply.took_effect() { Ok(reply) } else { Err(reply) }
        };
        let host =
            Host { revision, is_equal: Versioned::eq, outline: Some(Request::outline), serve };
        let result = couriers.apply_with_host(step, host);

        self.couriers = couriers;
        self.courier_bytes = self.couriers.bytes();
        result
    }

    /// Applies one request from a remote cluster. Rejects keys that `policy` forbids. `basis` says
    /// whether the requester's view of this store is part of the current history. If not, as after
    /// a restore, the same revision may denote another value, so every nonzero expected revision is
    /// a conflict.
    fn serve(
        &mut self,
        policy: &Policy,
        request: Request,
        basis: Basis,
        index: u64,
    ) -> RemoteReply {
        if let Some(key) = request.first_forbidden_key(policy) {
            return RemoteReply::Forbidden { key: key.clone() };
        }

        // An expected revision of 0 means "key does not exist", which is valid in every history.
        let is_from_lost_history = |expected: &u64| basis != Basis::ThisHistory && *expected != 0;
        match request {
            Request::Change(Change { mut expect, .. })
                if expect.values().any(is_from_lost_history) =>
            {
                // Report the actual revisions, except for keys that are absent as expected.
                expect.retain(|key, expected| {
                    let revision = self.keys.revision_of(key);
                    let is_absent_as_expected = *expected == 0 && revision == 0;
                    *expected = revision;
                    !is_absent_as_expected
                });
                RemoteReply::Changed { changed: Changed::Conflict { revisions: expect }, index }
            }
            Request::Write(Write { key, expect: Some(expected), .. })
                if is_from_lost_history(&expected) =>
            {
                let reply = Reply::Conflict { revision: self.keys.revision_of(&key) };
                RemoteReply::Written { key, reply, index }
            }
            Request::Change(change) => RemoteReply::Changed { changed: self.change(change), index },
            Request::Write(write) => self.serve_write(write, index),
        }
    }

    /// Applies a remote cluster's change of one key, at the log index `index`.
    fn serve_write(&mut self, mut write: Write, index: u64) -> RemoteReply {
        bug!(CourierIgnoresExpect => write.expect = None);

        // A write with a TTL must be applied as a multi-key `Change`. A write without a
        // value is a removal.
        let reply = match (write.to_ttl_change(), write.value) {
            (Some(change), _) => self.change(change).into_put_reply(),
            (None, Some(value)) => self.put(&write.key, &value, write.expect),
            (None, None) => self.delete(&write.key, write.expect),
        };
        RemoteReply::Written { key: write.key, reply, index }
    }
}
