//! `Handle::require`, which precedes the use of any feature that a member may lack, and the task
//! that upgrades the state once all members are ready.

#[cfg(test)]
mod tests;

use crate::cluster::capabilities::{
    Capabilities, Capability, LEVEL_5, MemberSupport, Presence, Survey,
};
use crate::cluster::error::Error;
use crate::driver::DriverRequest;
use crate::handle::{Deadline, Handle, WeakHandle, Write};
use crate::health::status::Status;
use crate::state::envelope::{Body, Dedup};
use holm_raft_core::bug;
use holm_state::extension::Extension;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time for which the first use of a feature waits for a member that may be connecting, unless
/// the links are slower.
const CONNECT_GRACE: Duration = Duration::from_secs(1);
/// The pause between two attempts of a leader to upgrade the state.
const UPGRADE_INTERVAL: Duration = Duration::from_secs(1);

impl Handle {
    /// Checks that the cluster may use `needed`, and returns all capabilities that the request may
    /// use. Returns at once if the applied state already uses `needed`.
    ///
    /// # Errors
    /// [`Error::OldMember`], [`Error::NotUpgraded`] for a version, or as for a read.
    pub(crate) async fn require(
        &self,
        needed: Capability,
        deadline: &Deadline,
    ) -> Result<Capabilities, Error> {
        let in_use = self.system.in_use();
        if in_use.includes(needed) {
            return Ok(in_use);
        }

        let first_use = Box::pin(async {
            // The local state may lack an earlier use, or the current members.
            self.catch_up_by(deadline).await?;
            self.negotiate(needed, deadline).await
        });
        let result = first_use.await.map_err(|error| deadline.not_proposed(error))?;

        result.map_err(|MemberSupport { node, .. }| match needed {
            Capability::Version(needed) | Capability::AutomaticVersion(needed) => {
                Error::NotUpgraded { needed, version: self.system.version(), node, type_name: None }
            }
            Capability::Protocol(_) => Error::OldMember { node },
        })
    }

    /// Returns whether the cluster may use protocol level 5, for a request that also works without
    /// it. Such a request locks out no member that may run 0.1.6, not even an absent one.
    pub(crate) async fn may_use_level_5(&self, deadline: &Deadline) -> Result<bool, Error> {
        let would_lock_out = || {
            self.system.has_older_release.load(Ordering::Relaxed)
                && !self.system.in_use().includes(LEVEL_5)
        };
        if would_lock_out() {
            return Ok(false);
        }

        // A member that has just started may learn of its peers only during this call.
        match self.require(LEVEL_5, deadline).await {
            Ok(_) => Ok(!would_lock_out()),
            Err(Error::OldMember { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Decides whether the cluster may use `needed`, after waiting for the members whose response
    /// could change the decision. The inner result is that of [`Survey::permits`]: the usable
    /// capabilities, or a member that prevents the use.
    async fn negotiate(
        &self,
        needed: Capability,
        deadline: &Deadline,
    ) -> Result<Result<Capabilities, MemberSupport>, Error> {
        // A member that may be connecting gets a grace period, at most half of the remaining time.
        let grace_period = CONNECT_GRACE.max(self.attempt_within(deadline).remaining());
        let grace = deadline.at_most(grace_period.min(deadline.remaining() / 2));

        loop {
            let survey = self.survey().await?;
            let is_pending =
                survey.members.iter().any(|member| member.presence == Presence::Pending);
            let result = survey.permits(needed);

            let wait_until = match result.map_err(|member| member.presence) {
                // A pending response could still forbid the first use.
                Ok(_) if is_pending && !survey.in_use.includes(needed) => &grace,
                Ok(_) | Err(Presence::Confirmed) => return Ok(result),
                // The member that prevents the use may be about to connect.
                Err(Presence::Offline) if survey.has_quorum => &grace,
                // That member's response is pending, or this member reaches no quorum.
                Err(_) => deadline,
            };

            if !self.pause_before_retry(wait_until).await {
                // Without a quorum, the fault may lie with this member's links, so blame no peer.
                let is_final = survey.has_quorum || result.is_ok();
                return if is_final { Ok(result) } else { Err(deadline.unavailable()) };
            }
        }
    }

    /// Returns what this member knows about the capabilities of all data members.
    pub(crate) async fn survey(&self) -> Result<Survey, Error> {
        self.ask_driver(DriverRequest::Survey).await
    }

    /// Raises the state's version as far as all members confirm, and upgrades a store whose
    /// extension (the level of its commands) is below the automatic one.
    async fn upgrade_state(&self) -> Result<(), Error> {
        // A new leader may not have applied an earlier upgrade, but a repetition has no effect.
        if (1..Extension::AUTOMATIC as u8).contains(&self.system.extension()) {
            let body = Body::Command((self.machine.upgrade_command)().into());
            let deadline = Deadline::new(self.default_timeout());
            self.submit(Write::new(body, Dedup::Idempotent, deadline)).await?;
        }

        bug!(AutomaticUpgradeSkipped => return Ok(()));
        if self.system.version() < self.settings.automatic_version {
            self.propose_version(self.survey().await?.unanimous().automatic_version).await?;
        }
        Ok(())
    }
}

/// Upgrades the state whenever this member leads, until the member stops.
pub(crate) async fn upgrade_in_background(weak: WeakHandle) {
    let id = weak.settings.node;
    loop {
        let is_due = |status: &Status| status.leader == Some(id) || status.stopped.is_some();
        weak.shared.wait_for_status(|status| is_due(status).then_some(())).await;
        tokio::time::sleep(UPGRADE_INTERVAL).await;

        // No member's version changes while a test cluster is idle.
        if let Some(activity) = weak.shared.clock.holm_test_activity() {
            activity.wait_until_active().await;
        }

        let Some(node) = weak.upgrade().filter(|node| node.stopped.borrow().is_none()) else {
            return;
        };

        if node.status.borrow().leader == Some(node.id()) {
            // The next iteration retries.
            let _ = node.upgrade_state().await;
        }
    }
}
