//! The features that not every build has, and a request that uses each.

use super::cluster::{LEARNER, Program};
use crate::node_sim::context::builds::{Build, Release};
use crate::node_sim::schedule::address;
use crate::node_sim::world::any_node::AnyNode;
use holm_raft_core::limit::Limit;
use holm_runtime::members::{Change, MembershipError, NewMember, Promotion, StorageKind};
use holm_runtime::store::{self, Command, Renewal, Store, Transaction};
use holm_runtime::topology::Member;
use holm_runtime::{Error, Node, ProposeOptions};
use std::time::Duration;
use tokio::time::sleep;

/// With these limits, one reply fills the retry cache, and is large enough for an eviction.
pub(super) const LIMITS: &[(Limit, u64)] =
    &[(Limit::IdempotencyBytes, 1), (Limit::RetainedReplyBytes, 0)];

/// The time after a refused eviction in which a member attempts no other.
const EVICTION_PAUSE: Duration = Duration::from_secs(1);
const KEY: &str = "key";
const TTL_MS: u64 = 1_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Feature {
    KeyChange,
    PrefixDeletion,
    Renewal,
    Batch,
    SessionBatch,
    /// The scenario has no machine for a witness, so it requests one only if that must be refused.
    Witness,
    CounterDeletion,
    CounterPrefixDeletion,
    Eviction,
    StateVersion(u32),
}

pub(super) enum Failure {
    /// A member has not confirmed the feature. Only a refused eviction does not name it.
    Refused(Option<u64>),
    Other(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::OldMember { node } | Error::NotUpgraded { node, .. } => {
                Self::Refused(Some(node))
            }
            other => Self::Other(other.to_string()),
        }
    }
}

impl Feature {
    pub(super) const fn of(program: Program) -> &'static [Self] {
        match program {
            Program::Store => &[
                Self::KeyChange,
                Self::PrefixDeletion,
                Self::Renewal,
                Self::Batch,
                Self::SessionBatch,
                Self::Witness,
                Self::CounterDeletion,
                Self::CounterPrefixDeletion,
                Self::Eviction,
            ],
            Program::Registers { .. } => {
                &[Self::StateVersion(1), Self::StateVersion(2), Self::StateVersion(3)]
            }
        }
    }

    /// Returns the oldest build with this feature.
    pub(super) const fn needs(self) -> Build {
        match self {
            Self::KeyChange => Release::V0_1_1.build(),
            Self::PrefixDeletion
            | Self::Renewal
            | Self::Batch
            | Self::SessionBatch
            | Self::Witness => Release::V0_1_2.build(),
            Self::CounterDeletion | Self::CounterPrefixDeletion | Self::Eviction => {
                Release::V0_1_3.build()
            }
            Self::StateVersion(version) => Build::with_state_version(version),
        }
    }

    pub(super) fn name(self) -> String {
        let name = match self {
            Self::KeyChange => "a change of several keys",
            Self::PrefixDeletion => "a prefix deletion",
            Self::Renewal => "a renewal",
            Self::Batch => "a batch",
            Self::SessionBatch => "a batch in a session",
            Self::Witness => "the addition of a witness",
            Self::CounterDeletion => "the deletion of a counter",
            Self::CounterPrefixDeletion => "the deletion of counters",
            Self::Eviction => "the eviction of a reply",
            Self::StateVersion(version) => return format!("an upgrade to state version {version}"),
        };
        name.to_owned()
    }

    pub(super) async fn request(self, node: &AnyNode) -> Result<(), Failure> {
        match (self, node) {
            (Self::StateVersion(version), AnyNode::Registers(node)) => {
                Ok(node.raise_version(version).await?)
            }
            (_, AnyNode::Store(node)) => self.request_from_store(node).await,
            _ => unreachable!("the program has the feature"),
        }
    }

    async fn request_from_store(self, node: &Node<Store>) -> Result<(), Failure> {
        let options = ProposeOptions::default();
        let result = match self {
            Self::KeyChange => node.change_keys(&store::Change::default(), options).await.map(drop),
            Self::PrefixDeletion => {
                node.transact(&Transaction::delete_prefix(KEY), None, options).await.map(drop)
            }
            Self::Renewal => {
                node.renew_key(&Renewal::new(KEY, TTL_MS), None, options).await.map(drop)
            }
            Self::Batch => node.propose_batch([increment()]).await.map(drop),
            Self::SessionBatch => node.client().propose_batch([increment()]).await.map(drop),
            Self::CounterDeletion => node.delete_counter(KEY, options).await.map(drop),
            Self::CounterPrefixDeletion => node.delete_counters(KEY, options).await.map(drop),
            Self::Witness => return add_witness(node).await,
            Self::Eviction => return evict_reply(node).await,
            Self::StateVersion(_) => unreachable!("the store has no versions"),
        };
        Ok(result?)
    }
}

fn increment() -> Command {
    Command::Add { name: KEY.into(), by: 1 }
}

async fn add_witness(node: &Node<Store>) -> Result<(), Failure> {
    const WITNESS: u64 = LEARNER + 1;

    let member = Member::new(WITNESS, "witness", Some(address(WITNESS))).witness();
    let incarnation = node.status_now().incarnation;
    let new = NewMember { incarnation, member, storage: StorageKind::Disk };

    match node.change_members(Change::Add { new, votes: Promotion::OnceCaughtUp }, None).await {
        Ok(_) => Ok(()),
        Err(MembershipError::Failed(error)) => Err(error.into()),
        Err(error) => Err(Failure::Other(error.to_string())),
    }
}

/// Overfills the retry cache, and finds out with a retry whether the first reply was evicted.
async fn evict_reply(node: &Node<Store>) -> Result<(), Failure> {
    let propose = |key: &'static str| {
        node.propose_with(increment(), ProposeOptions { key: Some(key.into()), timeout: None })
    };

    for key in ["first", "second", "first"] {
        match propose(key).await {
            Ok(_) | Err(Error::KeysFull { .. }) => {}
            Err(Error::ReplyLost) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }

    sleep(EVICTION_PAUSE).await;
    Err(Failure::Refused(None))
}
