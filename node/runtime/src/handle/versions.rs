//! The cluster's version of the application's state: reading it, raising it, and refusing commands
//! that need a higher one.
//!
//! The version is part of the system state, so all members migrate at the same log index. It is
//! raised only after the members have confirmed their support. A member that is added or downgraded
//! in the meantime stops, so a race costs availability but never causes a divergence.

use super::maintenance::Request;
use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::members::MemberRole;
use crate::handle::{Deadline, Node, WeakNode};
use crate::state::system::Command;
use holm_raft_core::bug;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The pause between two attempts of a leader to raise the version.
const RAISE_INTERVAL: Duration = Duration::from_secs(1);

/// A member's response to `Request::Version`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct VersionSupport {
    /// The newest version that the member's build supports.
    version: u32,
    upgrades_automatically: bool,
}

/// The cause of an attempt to raise the version.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The leader's periodic attempt, for which no caller waits.
    Background,
    /// A command needs the version.
    Command,
    Manual,
}

impl<S: StateMachine> Node<S> {
    /// Returns the cluster's version of the state, which starts at 0. By default it rises to the
    /// highest [`STATE_VERSION`](StateMachine::STATE_VERSION) that all members support, about a
    /// second after the last one was upgraded. It never falls, except by a restore from a backup.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub async fn version(&self) -> Result<u32, Error> {
        self.read(|_| ()).await.map(|()| self.system.version())
    }

    /// Raises the cluster's version to at least `version`, and waits until this member has
    /// migrated its state. The call is needed only if a member does not
    /// [upgrade automatically](crate::NodeBuilder::upgrade_automatically).
    ///
    /// Every member must confirm that it supports the version, except a learner that is
    /// unreachable. Such a learner stops on its return if its build is too old.
    ///
    /// # Errors
    /// [`Error::NotUpgraded`] names a member that has not confirmed. Otherwise as for
    /// [`propose`](Self::propose); repeating the call is safe.
    pub async fn raise_version(&self, version: u32) -> Result<(), Error> {
        self.raise(version, version, Cause::Manual).await
    }

    /// Returns once the cluster has the version `needed`, which it raises if possible.
    pub(crate) async fn require_version(
        &self,
        needed: u32,
        deadline: &Deadline,
    ) -> Result<(), Error> {
        bug!(VersionNotRequired => return Ok(()));
        if needed == 0 || needed <= self.system.version() {
            return Ok(());
        }
        let node = self.with_request_timeout(deadline.remaining());
        let raise = Box::pin(async move { node.raise(needed, u32::MAX, Cause::Command).await });
        match deadline.run(raise).await {
            // The caller's command has not been proposed in any case.
            None | Some(Err(Error::Unknown { .. })) => Err(deadline.unavailable()),
            Some(result) => result,
        }
    }

    /// Raises the version as far as the members allow, up to `limit`. Fails if that is below
    /// `needed`.
    async fn raise(&self, needed: u32, limit: u32, cause: Cause) -> Result<(), Error> {
        let members = self.members().await?.without_witness().members;
        let version = self.system.version();
        if version >= needed {
            return Ok(());
        }
        let others: Vec<_> = members.iter().filter(|member| member.node != self.id()).collect();
        let ids: Vec<u64> = others.iter().map(|member| member.node).collect();
        // Leave time to name a member that does not respond.
        let responses = self.call_members(&ids, Request::Version, self.default_timeout() / 2).await;
        let others = others.iter().zip(responses).filter_map(|(member, response)| match response {
            Err(_) if member.standing == MemberRole::Learner && cause != Cause::Background => None,
            response => Some((member.node, response.ok().flatten().unwrap_or_default())),
        });
        let allowed = |(node, support): (u64, VersionSupport)| {
            let agrees = support.upgrades_automatically || cause == Cause::Manual;
            (if agrees { support.version } else { 0 }, node)
        };
        let own = allowed((self.id(), self.version_support()));
        let (supported, node) = others.map(allowed).fold(own, Ord::min);
        if supported < needed {
            return Err(Error::NotUpgraded { needed, version, node });
        }
        self.propose_system(&Command::RaiseVersion(supported.min(limit))).await.map(drop)
    }

    pub(super) const fn version_support(&self) -> VersionSupport {
        let upgrades_automatically = self.settings.upgrades_automatically;
        VersionSupport { version: S::STATE_VERSION, upgrades_automatically }
    }
}

/// Spawns a task that, while this member is the leader, raises the version as far as all members
/// allow. The task ends once the cluster has this build's version.
pub(super) fn spawn_version_raiser<S: StateMachine>(node: &Node<S>) {
    if S::STATE_VERSION == 0 || !node.settings.upgrades_automatically {
        return;
    }
    let weak = WeakNode::downgrade(node);
    tokio::task::spawn(async move {
        loop {
            tokio::time::sleep(RAISE_INTERVAL).await;
            let Some(node) = weak.upgrade() else { return };
            let (version, status) = (node.system.version(), node.status_now());
            if version >= S::STATE_VERSION || status.stopped.is_some() {
                return;
            }
            if status.leader == Some(node.id()) {
                // The next iteration retries.
                let _ = node.raise(version + 1, u32::MAX, Cause::Background).await;
            }
        }
    });
}
