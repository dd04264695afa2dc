//! The credentials scenario, which ends some runs. It checks the promises about sessions and
//! tickets that take minutes or hours to show: first with one member [`cut_off`], and then across
//! an [`outage`] of the whole cluster. Last, a member must [`restart`] just after a revocation.
//!
//! Time passes in jumps of all machines' clocks, as if all machines were suspended together.

mod cut_off;
mod outage;
mod process;
mod restart;

use crate::common::excuse::Excuse;
use crate::node_sim::context::disturbances::{Disturbances, SAMPLE_INTERVAL};
use crate::node_sim::context::findings::has_violation;
use crate::node_sim::context::wait_until;
use crate::node_sim::faults::Nemesis;
use std::time::Duration;

/// The lifetime of the scenario's sessions.
const LIFE: Duration = Duration::from_hours(1);
/// The time within which a healthy member has saved what it knows.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// Runs the scenario, and leaves the cluster healthy.
pub(crate) async fn check(nemesis: &Nemesis) {
    if Excuse::LogInMemory.applies_if(nemesis.plan.settings.in_memory > 0) {
        return;
    }

    cut_off::check(nemesis).await;
    if !has_violation() {
        outage::check(nemesis).await;
    }
    if !has_violation() {
        restart::check(nemesis).await;
    }
    nemesis.check_liveness().await;
    nemesis.wait_for_redundancy().await;
}

/// Lets `duration` pass on all machines at once.
fn skip(nemesis: &Nemesis, duration: Duration) {
    let millis = u64::try_from(duration.as_millis()).expect("the duration is short");
    for member in nemesis.members.iter() {
        member.host.jump_clock(millis);
    }
}

/// Waits until the cluster has been free of faults for a while. Returns whether it is.
async fn settle(nemesis: &Nemesis) -> bool {
    tokio::time::sleep(SETTLING_TIME).await;
    let is_settled = || Disturbances::of_run().is_undisturbed_for(SETTLING_TIME);
    wait_until(nemesis.recovery_timeout(), SAMPLE_INTERVAL, is_settled).await
}
