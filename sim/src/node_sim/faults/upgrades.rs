//! The action `upgrade`, and the operator who upgrades a member that the cluster has left behind.
//!
//! Invariant: the leader reports a member whose release is too old.

use super::{Nemesis, Planned};
use crate::common::excuse::Excuse;
use crate::node_sim::context::builds::{self, Build, Release};
use crate::node_sim::context::findings::{count_event, report};
use crate::node_sim::context::{limits, wait_until};
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::older_builds::{self, is_outdated, oldest_version};
use holm_runtime::health::error_cause::ErrorCause;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time for which the build of an outdated member stays unknown to its peers.
const UNCONFIRMED_TIME: Duration = Duration::from_secs(1);

impl Nemesis {
    /// Stops a member, and restarts it with another build, which is chosen when it stops.
    pub(super) async fn upgrade(&self, planned: &Planned, release: Release, state_version: u64) {
        let Some(member) = self.target(planned).filter(|member| member.is_up()) else { return };
        if Excuse::LogInMemory.applies_if(member.is_in_memory()) || !member.host.try_reserve() {
            return;
        }

        let state_version = u32::try_from(state_version).expect("the plan is valid");
        let build = Build { release, state_version: state_version.max(oldest_version()) };
        if build.state_version != state_version {
            planned.deviate(format_args!("the run and its data allow only {build}"));
        }
        if release == Release::TooOld || build.state_version < builds::of(member.node).state_version
        {
            count_event("downgrades");
        }

        planned.record_begin();
        self.record_before_stop(member);
        member.kill();
        planned.sleep_for_duration().await;

        builds::declare(member.node, build);
        member.host.restart();
        member.host.release();
        planned.record_end();

        // The member must get no data while its build is unknown either.
        if is_outdated(member.node) {
            limits::lose_confirmations(UNCONFIRMED_TIME).await;
        }
    }

    /// Upgrades each outdated member once it is reported, until the run ends.
    pub(crate) async fn upgrade_outdated_members(self) {
        loop {
            sleep(self.plan.sample_interval()).await;
            if let Some(member) = self.outdated_member() {
                self.as_transient_fault(self.upgrade_when_reported(member)).await;
            }
        }
    }

    /// Gives all machines the current build, once the faults have ended.
    pub(crate) async fn upgrade_all(&self) {
        // An upgrade would end the wait for a report before that is overdue.
        let is_handled = || self.outdated_member().is_none();
        wait_until(self.recovery_timeout(), self.plan.sample_interval(), is_handled).await;

        older_builds::upgrade_all(&self.members);
    }

    fn outdated_member(&self) -> Option<&Member> {
        configured(&self.members).find(|member| is_outdated(member.node) && member.is_up())
    }

    async fn upgrade_when_reported(&self, member: &Member) {
        let id = member.node;
        let is_reported = || {
            let leader = self.leader().and_then(Member::any_node);
            let cause = leader.and_then(|node| with_node!(node, node => node.report().cause(id)));
            cause == Some(ErrorCause::Outdated)
        };

        // The report is due after half of the wait without another fault.
        let timeout = self.recovery_timeout() / 2;
        let mut disturbed_at = Instant::now();
        let mut led_at = disturbed_at;
        let has_ended = wait_until(timeout, self.plan.sample_interval(), || {
            if self.leader().is_some_and(|leader| leader.node != id) {
                led_at = Instant::now();
            }
            if !self.is_only_fault(member)
                || !member.is_formed()
                || self.leader().is_none_or(|leader| leader.node == id)
            {
                disturbed_at = Instant::now();
            }
            is_reported() || !is_outdated(id)
        });
        let has_ended = has_ended.await;
        if !has_ended && disturbed_at.elapsed() > timeout / 2 {
            report!(
                "an outdated member is refused",
                "the leader accepts member {id} with {}",
                builds::of(id)
            );
        }

        // Other faults only postpone the verdict, but a leaderless cluster may need the member.
        if !has_ended && led_at.elapsed() < timeout / 2 {
            return;
        }

        // If a fault has stopped the machine, the wait begins again after that fault.
        if is_outdated(id) && member.host.fault().is_none() {
            member.kill();
            older_builds::upgrade(id);
            member.host.restart();
        }
    }
}
