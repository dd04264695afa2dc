//! The cluster's version of the application's state: reading it, raising it, and refusing commands
//! that need a higher one.
//!
//! The version is part of the system state, so all members migrate at the same log index. It is
//! raised only after the members have confirmed their support. A member that is added or downgraded
//! in the meantime stops, so a race costs availability but never causes a divergence.

use crate::StateMachine;
use crate::cluster::capabilities::Capability;
use crate::cluster::error::Error;
use crate::handle::{Deadline, Node};
use crate::state::system::Command;
use holm_raft_core::bug;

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
    /// Every member must have confirmed that it supports the version, except a learner that is
    /// unreachable. A member that was absent stops on its return if its build is too old.
    ///
    /// # Errors
    /// [`Error::NotUpgraded`] names a member that has not confirmed. Otherwise as for
    /// [`propose`](Self::propose); repeating the call is safe.
    pub async fn raise_version(&self, version: u32) -> Result<(), Error> {
        self.require_data()?;
        let deadline = Deadline::new(self.default_timeout());
        self.require(Capability::Version(version), &deadline).await?;
        self.propose_version(version).await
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
        let raise = Box::pin(async {
            let supported = self.require(Capability::AutomaticVersion(needed), deadline).await?;
            let node = self.with_request_timeout(deadline.remaining());
            node.propose_version(supported.automatic_version).await
        });
        raise.await.map_err(|error| deadline.not_proposed(error))
    }

    /// Raises the version, unless it is already as high.
    pub(super) async fn propose_version(&self, version: u32) -> Result<(), Error> {
        if version > self.system.version() {
            self.propose_system(&Command::RaiseVersion(version)).await?;
        }
        Ok(())
    }
}
