//! The stability scenario, which ends wide-area runs: a large command is committed over the slow
//! links, after which the cluster stays idle.
//!
//! Invariants:
//! - Once the faults have ended, a voter with the highest priority becomes the leader.
//! - After that, neither the transfer nor the links' latency causes an election, and the command is
//!   committed in about the time that the thinnest link needs to carry it.

use crate::common::excuse::Excuse;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{
    count_event, ensure, has_violation, report, report_violation,
};
use crate::node_sim::context::{configurations, wait_until};
use crate::node_sim::schedule::Plan;
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::{Change, Command};
use holm_runtime::Role;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAME: &str = "slow links cause no election";

/// A client number that no other client uses.
const CLIENT: u64 = 51;
/// The size of the large command's padding.
pub(crate) const LARGE_COMMAND_BYTES: usize = 60_000;
/// The time for which the cluster is observed before and after the command.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// The time within which a preferred voter must lead: a manual transfer suspends priorities for ten
/// minutes, and the hold time follows.
const PREFERENCE_TIMEOUT: Duration = Duration::from_secs(720);
/// The round trips that the commit may take in addition to the transfer, for the growth of the send
/// windows.
const WINDOW_ROUND_TRIPS: u32 = 6;
/// The same for retransmissions, unless the network has actually spent more time on those.
const RETRANSMISSION_ROUND_TRIPS: u32 = 6;
/// The heartbeats and control messages to one follower, which take precedence over entries.
const IDLE_BYTES_PER_SECOND: u64 = 1_000;

/// The time that is allowed for each second of a transfer at the full bandwidth.
const TRANSFER_ALLOWANCE_MICROS: u64 = 1_500_000;

/// Checks that a large command commits in time over slow links, and causes no election.
pub(crate) async fn check(plan: &Plan, members: &[Member]) {
    wait_for_preferred_leader(plan, members).await;
    sleep(IDLE_TIME).await;
    let mut running = members.iter().filter_map(Member::running);
    let Some(leader) = running.find(|node| node.status_now().role() == Role::Leader) else {
        return report_violation(NAME, "the idle cluster has no leader".to_owned());
    };

    let term = leader.status_now().term;
    let started_at = Instant::now();
    let change = Change::Put(0);
    let padding = vec![0; LARGE_COMMAND_BYTES];
    let command = Command { client: CLIENT, number: 0, register: 0, change, padding };
    let result = leader.propose(command).await;
    let id = leader.id();

    let duration = started_at.elapsed();
    let retransmission_time =
        Disturbances::of_run().retransmission_time(started_at..Instant::now());
    let limit = commit_time_max(plan, retransmission_time);
    if let Err(error) = result {
        report!(NAME, "a large command failed at member {id}: {error}");
    } else if duration > limit {
        report!(NAME, "a large command took {duration:?} at member {id}, more than {limit:?}");
    }

    sleep(IDLE_TIME).await;
    let last_term = leader.status_now().term;
    let election_timeout = Duration::from_millis(leader.timeouts().election_timeout_ms);
    let was_silenced = Disturbances::of_run().was_deposed_by_delay(term, election_timeout);
    if last_term != term && !has_violation() && !Excuse::LongRetransmission.applies_if(was_silenced)
    {
        report!(NAME, "the term of member {id} rose from {term} to {last_term} without a fault");
    }
    count_event("large commands on slow links");
}

/// Waits until a voter with the highest priority leads.
pub(super) async fn wait_for_preferred_leader(plan: &Plan, members: &[Member]) {
    const POLL_INTERVAL: Duration = Duration::from_secs(1);

    let voters = || members.iter().filter(|member| is_data_voter(member.node));
    let highest = || voters().map(|voter| plan.priority(voter.node)).max();
    let is_preferred_leader = |voter: &Member| {
        Some(plan.priority(voter.node)) == highest()
            && voter.status().is_some_and(|status| status.role() == Role::Leader)
    };

    let is_done = || voters().any(is_preferred_leader);
    let leads = wait_until(PREFERENCE_TIMEOUT, POLL_INTERVAL, is_done).await;
    ensure(leads, "the preferred voter leads", || {
        format!("no voter with the highest priority leads after {PREFERENCE_TIMEOUT:?}")
    });
}

fn is_data_voter(node: u64) -> bool {
    !is_witness(node) && configurations::is_voter_in_force(node)
}

/// Returns the time in which the large command must commit, if its copies for all followers share
/// the thinnest link, and the route passes through all members.
fn commit_time_max(plan: &Plan, retransmission_time: Duration) -> Duration {
    let qualities = || plan.qualities.iter().map(|link| link.quality);
    let bandwidth = qualities().map(|quality| quality.bandwidth).min().unwrap_or(1);
    let latency = qualities().map(|quality| quality.latency).max().unwrap_or(0);

    let followers = u32::try_from(plan.settings.members - 1).expect("small value");
    let bandwidth = bandwidth.saturating_sub(IDLE_BYTES_PER_SECOND * u64::from(followers)).max(1);
    let transfer =
        Duration::from_micros(LARGE_COMMAND_BYTES as u64 * TRANSFER_ALLOWANCE_MICROS / bandwidth);

    let round_trip = Duration::from_micros(2 * latency);
    let usual_retransmissions = round_trip * RETRANSMISSION_ROUND_TRIPS * followers;
    (transfer + round_trip * WINDOW_ROUND_TRIPS) * followers
        + usual_retransmissions.max(retransmission_time)
}
