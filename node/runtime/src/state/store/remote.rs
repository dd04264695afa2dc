//! What the couriers of a [`Store`] carry: a [`Request`] of the other side, and its [`Answer`].
//!
//! In the log a [`Step`] follows the number 4, as an extension like a [`Change`].

use super::{Change, Changed, Key, Put, Reply, Store, Versioned};
use crate::state::couriers::history::Basis;
use crate::state::couriers::pack::{Contents, Source};
use crate::state::couriers::refusal::Refusal;
use crate::state::couriers::terms::Terms;
use crate::state::couriers::{self, Couriers, Done, piece};
use bytes::Bytes;
use holm_raft_core::{Index, bug};
use serde::{Deserialize, Serialize};

/// The first byte of an encoded step.
pub(crate) const NUMBER: u8 = 4;

/// A command for the couriers of a [`Store`].
pub type Step = couriers::Step<Versioned, Request, Answer>;
/// A piece of a [`Store`]'s bundle.
pub type Piece = piece::Piece<Versioned, Request, Answer>;
/// Such a piece on its way into the log.
pub type Delivery = piece::Delivery<Versioned, Request, Answer>;

/// A change of another cluster's keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// Of one key.
    Write(Write),
    /// Of several keys, or none.
    Change(Change),
}

/// A change of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    pub key: String,
    /// `None` removes the key.
    pub value: Option<Bytes>,
    /// The key is removed this many milliseconds after it is written.
    pub ttl_ms: Option<u64>,
    /// Only if the key has this revision (0: only if there is no such key).
    pub expect: Option<u64>,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To [`Request::Write`].
    Written {
        /// The key.
        key: String,
        /// What a client there would have got.
        reply: Reply,
        /// The index in the other cluster's log.
        index: u64,
    },
    /// To [`Request::Change`].
    Changed {
        /// What a client there would have got.
        changed: Changed,
        /// The index in the other cluster's log.
        index: u64,
    },
    /// Nothing was changed.
    Forbidden {
        /// The first key that the other side does not accept.
        key: String,
    },
}

impl Write {
    /// The same as a [`Change`], if the key expires: a [`Command`](super::Command) can't say that.
    #[doc(hidden)]
    #[must_use]
    pub fn expiring(&self) -> Option<Change> {
        let put = Put { ttl_ms: Some(self.ttl_ms?), value: self.value.clone()? };
        let expect = self.expect.map(|revision| (self.key.clone(), revision)).into_iter().collect();
        Some(Change { expect, put: [(self.key.clone(), put)].into(), ..Change::default() })
    }
}

impl Answer {
    /// Whether the other side has made the change.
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
    /// The first key that these terms don't allow. The revision of a given key may be expected.
    fn forbidden(&self, terms: &Terms) -> Option<&String> {
        bug!(CourierAcceptsEverything => return None);
        match self {
            Self::Write(write) => Some(&write.key).filter(|key| !terms.accepts(key)),
            Self::Change(Change { expect, put, delete }) => {
                let expected = expect.keys().filter(|key| !terms.gives(key));
                put.keys().chain(delete).chain(expected).find(|key| !terms.accepts(key))
            }
        }
    }
}

impl Store {
    /// Its couriers, with the keys that they have brought.
    #[must_use]
    pub const fn couriers(&self) -> &Couriers<Versioned, Request, Answer> {
        &self.couriers
    }

    /// Freezes what the next bundle for a courier holds. `epoch` is from `Node::epoch`.
    ///
    /// # Errors
    /// [`Refusal::NoSuchCourier`].
    pub fn contents(
        &self,
        name: &str,
        epoch: u64,
    ) -> Result<Contents<Key, Versioned, Request, Answer>, Refusal> {
        self.couriers.contents_of(name, Source::Store(Box::new(self.keys.clone())), epoch)
    }

    pub(crate) fn courier(&mut self, step: Step, index: Index) -> Result<Done, Refusal> {
        let mut couriers = std::mem::take(&mut self.couriers);
        let done = couriers.apply_checked(step, self.revision(), |terms, request, basis| {
            let answer = self.serve(terms, request, basis, index.0);
            if answer.took_effect() { Ok(answer) } else { Err(answer) }
        });
        self.couriers = couriers;
        done
    }

    fn serve(&mut self, terms: &Terms, request: Request, basis: Basis, index: u64) -> Answer {
        if let Some(key) = request.forbidden(terms) {
            return Answer::Forbidden { key: key.clone() };
        }
        // An expected 0 says that there is no such key, which means the same in every history.
        let is_foreign = |expected: &u64| basis != Basis::ThisHistory && *expected != 0;
        match request {
            Request::Change(Change { mut expect, .. }) if expect.values().any(is_foreign) => {
                expect.retain(|key, expected| {
                    let revision = self.keys.revision_of(key);
                    std::mem::replace(expected, revision) != 0 || revision != 0
                });
                Answer::Changed { changed: Changed::Conflict { revisions: expect }, index }
            }
            Request::Write(Write { key, expect: Some(expected), .. }) if is_foreign(&expected) => {
                let reply = Reply::Conflict { revision: self.keys.revision_of(&key) };
                Answer::Written { key, reply, index }
            }
            Request::Change(change) => Answer::Changed { changed: self.change(change), index },
            Request::Write(mut write) => {
                bug!(CourierIgnoresExpect => write.expect = None);
                let reply = match (write.expiring(), write.value) {
                    (Some(change), _) => self.change(change).of_one_put(),
                    (None, Some(value)) => self.put(&write.key, &value, write.expect),
                    (None, None) => self.delete(&write.key, write.expect),
                };
                Answer::Written { key: write.key, reply, index }
            }
        }
    }
}
