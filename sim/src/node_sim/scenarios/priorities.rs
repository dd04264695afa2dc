//! Invariant: once the faults have ended, a voter with the highest priority becomes the leader.

use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{Findings, action_count, ensure, event_count};
use crate::node_sim::context::{RunState, configurations, wait_until};
use crate::node_sim::schedule::Plan;
use crate::node_sim::world::member::Member;
use holm_runtime::Role;
use std::time::Duration;

/// The documented hold time at first, and at most. A manual transfer holds as long as the latter.
const HOLD_TIME_MIN: Duration = Duration::from_secs(10);
const HOLD_TIME_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until a voter with the highest priority leads.
pub(crate) async fn wait_for_preferred_leader(plan: &Plan, members: &[Member]) {
    let voters = || members.iter().filter(|member| is_data_voter(member.node));
    let highest = || voters().map(|voter| plan.priority(voter.node)).max();
    let is_preferred_leader = |voter: &Member| {
        Some(plan.priority(voter.node)) == highest()
            && voter.status().is_some_and(|status| status.role() == Role::Leader)
    };

    // The slowest clock takes a ninth longer, and the transfer itself may meet a lost packet.
    let limit = hold_time_max() * 10 / 9 + Duration::from_micros(plan.settings.recovery_timeout);
    let leads = wait_until(limit, POLL_INTERVAL, || voters().any(is_preferred_leader)).await;
    ensure(leads, "the preferred voter leads", || {
        format!("no voter with the highest priority leads after {limit:?}")
    });
}

/// Returns the longest hold time that the run so far can have caused. It doubles when a transfer
/// fails, and when the preferred voter loses its leadership.
fn hold_time_max() -> Duration {
    if action_count("transfer") + action_count("power-cut-at-term") > 0 {
        return HOLD_TIME_MAX;
    }

    let leaderships = Findings::with(|findings| findings.election.terms());
    let doublings = event_count("transfers by priority") + leaderships.saturating_sub(1);
    let factor = 2_u32.saturating_pow(u32::try_from(doublings).unwrap_or(u32::MAX));
    HOLD_TIME_MIN.saturating_mul(factor).min(HOLD_TIME_MAX)
}

fn is_data_voter(node: u64) -> bool {
    !is_witness(node) && configurations::is_voter_in_force(node)
}
