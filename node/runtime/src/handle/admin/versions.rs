//! The cluster's version of the application's state: reading it, raising it, and refusing commands
//! that need a higher one.
//!
//! The version is part of the system state, so all members migrate at the same log index. It is
//! raised only after the members have confirmed their support. A member that is added or downgraded
//! in the meantime stops, so a race costs availability but never causes a divergence.

use super::maintenance::Request;
use crate::cluster::capabilities::Capability;
use crate::cluster::error::Error;
use crate::handle::read::ReadOptions;
use crate::handle::{Deadline, Handle};
use crate::health::versions::{MemberVersion, Versions};
use crate::state::envelope::Body;
use crate::state::system::Command;
use holm_raft_core::bug;
use holm_state::codec::Downgrade;
use std::pin::Pin;

impl Handle {
    /// Implements [`Node::version`](crate::Node::version).
    pub async fn version(&self) -> Result<u32, Error> {
        self.read_barrier(ReadOptions::default()).await.map(|()| self.system.version())
    }

    /// Implements [`Node::versions`](crate::Node::versions).
    pub async fn versions(&self) -> Result<Versions, Error> {
        self.require_data()?;
        let deadline = Deadline::new(self.default_timeout());
        let survey = deadline.run(self.survey()).await.ok_or(deadline.unavailable())??;

        let state_version = self.system.version();
        let newest = survey.members.iter().map(|member| member.capabilities.version).max();
        let upgrade = newest.filter(|newest| *newest > state_version);
        let members = survey.members.iter().map(|member| MemberVersion::new(member, upgrade));
        let witness = self
            .witness()
            .map(|witness| MemberVersion { node: witness.node, ..MemberVersion::default() });

        // Only the other members need a call to name their builds.
        let (mut members, mut others): (Vec<_>, Vec<_>) =
            members.chain(witness).partition(|member| member.node == self.id());
        for own in &mut members {
            own.build.clone_from(&self.report.read().build);
        }

        let ids: Vec<u64> = others.iter().map(|member| member.node).collect();
        let builds = self.call_members(&ids, Request::Build, deadline.remaining()).await;
        for (member, build) in others.iter_mut().zip(builds) {
            member.build = build.ok().flatten();
        }

        members.extend(others);
        members.sort_by_key(|member| member.node);
        Ok(Versions { state_version, members })
    }

    /// Implements [`Node::raise_version`](crate::Node::raise_version).
    pub async fn raise_version(&self, version: u32) -> Result<(), Error> {
        self.require_data()?;
        let deadline = Deadline::new(self.default_timeout());
        bug!(RaiseNeedsNextVersion =>
            _ = self.require(Capability::Version(version + 1), &deadline).await?);
        self.require(Capability::Version(version), &deadline).await?;
        bug!(VersionRaisedOneShort => return self.propose_version(version.saturating_sub(1)).await);
        self.propose_version(version).await
    }

    /// Returns whether the cluster has the version `needed`, as far as this member has applied it.
    pub(crate) fn has_version(&self, needed: u32) -> bool {
        bug!(VersionNotRequired => return true);
        needed == 0 || needed <= self.system.version()
    }

    /// Raises the cluster to at least the version `needed`, if all members permit that. The future
    /// is boxed, because it proposes a command and is itself part of a proposal.
    pub(crate) fn require_version<'a>(
        &'a self,
        needed: u32,
        deadline: &'a Deadline,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + 'a>> {
        let raise = async move {
            let supported = self.require(Capability::AutomaticVersion(needed), deadline).await?;

            // If a retry was refused, the outcome is unknown although time is left.
            loop {
                let node = self.with_request_timeout(deadline.remaining());
                match node.propose_version(supported.automatic_version).await {
                    Err(Error::Unknown { .. }) if !deadline.remaining().is_zero() => {}
                    result => return result,
                }
            }
        };

        let explain = |error| deadline.not_proposed(error).for_type(self.machine.command_type);
        Box::pin(async move { raise.await.map_err(explain) })
    }

    /// Returns whether `body` has a field that the cluster's version may lack.
    pub(crate) fn has_later_fields(&self, body: &Body) -> bool {
        self.machine.state_version > 0
            && !matches!(self.machine.downgrade(body, self.system.version()), Downgrade::Unchanged)
    }

    /// Encodes `body` for the cluster's version, which must first rise if it can't hold the body.
    /// The future is boxed because raising the version is a proposal too.
    pub(crate) fn fit_to_version<'a>(
        &'a self,
        body: Body,
        deadline: &'a Deadline,
    ) -> Pin<Box<dyn Future<Output = Result<Body, Error>> + Send + 'a>> {
        Box::pin(async move {
            // This member may not have applied the latest upgrade.
            self.catch_up_by(deadline).await.map_err(|error| deadline.not_proposed(error))?;

            let encode_for = |version| match self.machine.downgrade(&body, version) {
                Downgrade::Unchanged => Some(body.clone()),
                Downgrade::Encoded(older) if !older.is_ambiguous => Some(older.body),
                Downgrade::Encoded(_) | Downgrade::Lossy => None,
            };
            loop {
                let version = self.system.version();
                if let Some(body) = encode_for(version) {
                    return Ok(body);
                }

                let newest = self.machine.state_version;
                let needed = (version..newest).find(|later| encode_for(*later).is_some());
                self.require_version(needed.unwrap_or(newest), deadline).await?;
            }
        })
    }

    /// Raises the version, unless it is already as high.
    pub(crate) async fn propose_version(&self, version: u32) -> Result<(), Error> {
        if version > self.system.version() {
            let _ = self.propose_system(&Command::RaiseVersion(version)).await?;
        }
        Ok(())
    }
}
