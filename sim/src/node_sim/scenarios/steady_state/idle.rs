//! Observes a healthy cluster without clients.
//!
//! Invariants:
//! - Each kind of periodic message has its documented rate.
//! - There is no election, no dial, no warning and no alarm.

use super::{ALARMS, RATES, check_count, occurrences};
use crate::node_sim::checkers::log_time::{self, CLOCK_ENTRY_TICKS};
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::disturbances::{Disturbances, SAMPLE_INTERVAL};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{cluster, configurations};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use holm_runtime::{StateProblem, Timeouts, WitnessState};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The length of the observation.
const PERIOD: Duration = Duration::from_secs(8);

/// The shortest interval between overviews.
const OVERVIEW_TICKS_MIN: u32 = 10;
/// An entry changes the overview as each member stores it, and the last change is repeated twice.
const OVERVIEW_REPETITIONS: u64 = 2;
/// The overviews that a member gets after it has connected, whether or not they change.
const OVERVIEW_BURST: u32 = 20;
/// The interval between the pings on a busy link.
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The pings on a quiet link: for its silence, and until an outlier has been sampled again.
const QUIET_PINGS_MAX: u64 = 4;
/// A member announces only changes, which follow from a few measurements per second.
const ANNOUNCEMENT_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Refreshes come 1 s, 8 s and 64 s apart after the last change of a link.
const LINK_STATE_RECORDS_MAX: u64 = 2;

/// The heartbeat intervals that members have requested during the observation, in milliseconds.
struct RequestedHeartbeats {
    shortest: u64,
    longest_by_member: BTreeMap<u64, u64>,
    /// Each member's longest election timeout, which a slow link or disk may have raised.
    election_timeouts: BTreeMap<u64, u64>,
}

pub(super) async fn check(nemesis: &Nemesis) {
    let members = &nemesis.members;
    let term = cluster::highest_term();
    let first_index = log_time::last_index();
    let started_at = Instant::now();
    activity::reset_counts();

    let requested = observe(members).await;
    if !Disturbances::of_run().is_undisturbed_for(started_at.elapsed()) {
        return;
    }
    count_event("idle periods without a fault");

    let Some(leader) = nemesis.leader().filter(|_| cluster::highest_term() == term) else {
        return report!(RATES, "the leadership of term {term} has ended without a fault");
    };
    let entries = log_time::last_index() - first_index;
    let requests = activity::total(Activity::Request);
    check_clock_entries(leader.node, entries);
    check_announcements_arrived(leader, members);

    for member in configured(members) {
        check_links(nemesis, member.node, requests);
        check_alarms(member, members);
        if member.node != leader.node {
            check_heartbeats(leader.node, member.node, &requested, requests);
            check_overviews(nemesis, leader.node, member.node, entries);
        }
    }
}

pub(super) fn timeouts_of(member: &Member) -> Option<Timeouts> {
    Some(with_node!(member.host.state.handle()?, node => node.report().timeouts))
}

/// Waits for [`PERIOD`], and samples the heartbeat intervals, which follow the round trips.
async fn observe(members: &[Member]) -> RequestedHeartbeats {
    let end = Instant::now() + PERIOD;
    let mut requested = RequestedHeartbeats {
        shortest: u64::MAX,
        longest_by_member: BTreeMap::new(),
        election_timeouts: BTreeMap::new(),
    };

    while Instant::now() < end {
        for member in configured(members) {
            let Some(Timeouts { heartbeat_ms, election_timeout_ms, .. }) = timeouts_of(member)
            else {
                continue;
            };
            requested.shortest = requested.shortest.min(heartbeat_ms);
            let longest = requested.longest_by_member.entry(member.node).or_default();
            *longest = heartbeat_ms.max(*longest);
            let timeout = requested.election_timeouts.entry(member.node).or_default();
            *timeout = election_timeout_ms.max(*timeout);
        }
        sleep(SAMPLE_INTERVAL).await;
    }
    requested
}

fn is_voter(member: u64) -> bool {
    configurations::latest_committed().voters().contains(&member)
}

/// A follower gets at least the heartbeats that it requests, and a voter also those that the leader
/// needs. None gets more than any member requests. A quiet one gets those of its idle interval, and
/// the usual ones for a short time after each of the `requests`.
fn check_heartbeats(leader: u64, follower: u64, requested: &RequestedHeartbeats, requests: u64) {
    let mut longest = requested.longest_by_member[&follower];
    if is_voter(follower) {
        longest = longest.min(requested.longest_by_member[&leader]);
    }

    let tick = activity::intervals(leader).tick;
    let in_whole_ticks = |millis: u64| {
        let ticks = u128::from(millis) / tick.as_millis().max(1);
        tick * u32::try_from(ticks.max(1)).expect("small value")
    };
    let periodic = occurrences(PERIOD, in_whole_ticks(requested.shortest), in_whole_ticks(longest));

    // Each period of check-quorum begins with a heartbeat, so that the responses have all of it.
    let timeout = activity::intervals(leader).election_timeout;
    let quorum_checks = occurrences(PERIOD, timeout, timeout);
    let mut expected = *periodic.start()..=periodic.end() + quorum_checks.end();

    let idle = [leader, follower].map(|member| activity::intervals(member).idle_heartbeat);
    let idle_min = idle[0].min(idle[1]);
    if idle_min > 2 * timeout {
        let usual = in_whole_ticks(requested.shortest);
        let quiet =
            occurrences(PERIOD, idle_min.saturating_sub(usual + tick), idle[0].max(idle[1]));
        let raised_timeout = Duration::from_millis(requested.election_timeouts[&leader]);
        let per_request = *occurrences(2 * timeout + raised_timeout, usual, usual).end();

        // The last request of the light load may still have an effect.
        let max = quiet.end() + (requests + 1) * per_request;
        expected = *quiet.start().min(expected.start())..=max.min(*expected.end());
    } else if idle_min > tick {
        expected = 1..=*expected.end();
    }
    check_count(leader, Activity::Heartbeat(follower), expected, PERIOD);
}

/// Overviews have a maximum rate, and follow only the leader's `entries`. A voter gets one after
/// each.
fn check_overviews(nemesis: &Nemesis, leader: u64, follower: u64, entries: u64) {
    let shortest = activity::intervals(leader).tick * OVERVIEW_TICKS_MIN;
    let per_entry = nemesis.plan.settings.members + OVERVIEW_REPETITIONS;

    // A connection that was made shortly before the observation may have some of its burst left.
    let may_have_connected =
        |slots: &u32| !Disturbances::of_run().is_undisturbed_for(PERIOD + shortest * *slots);
    let burst = (1..=OVERVIEW_BURST).filter(may_have_connected).count() as u64;

    let max =
        (burst + (entries + 1) * per_entry).min(*occurrences(PERIOD, shortest, shortest).end());

    // The overviews of the first and the last entry may be outside the observation.
    let min = if is_voter(follower) { entries.saturating_sub(2) } else { 0 };
    check_count(leader, Activity::Overview(follower), min..=max, PERIOD);
}

/// `log_time` checks that a leader appends enough clock entries.
fn check_clock_entries(leader: u64, entries: u64) {
    let shortest = activity::intervals(leader).tick * CLOCK_ENTRY_TICKS;
    let max = *occurrences(PERIOD, shortest, PERIOD).end();
    ensure(entries <= max, RATES, || {
        format!("the idle member {leader} appended {entries} entries in {PERIOD:?}, above {max}")
    });
}

/// The leader knows the settings of each follower's current process.
fn check_announcements_arrived(leader: &Member, members: &[Member]) {
    let Some(Timeouts { peers, .. }) = timeouts_of(leader) else { return };
    for follower in configured(members).filter(|member| member.node != leader.node) {
        let peer = peers.iter().find(|peer| peer.node == follower.node);
        let known = peer.and_then(|peer| peer.base_election_timeout_ms);
        let actual = timeouts_of(follower).map(|timeouts| timeouts.base_election_timeout_ms);
        ensure(known == actual, RATES, || {
            format!("member {} lacks the announcement of member {}", leader.node, follower.node)
        });
    }
}

/// Checks the traffic with which a member maintains its links.
fn check_links(nemesis: &Nemesis, member: u64, requests: u64) {
    // A relay's link carries the heartbeats of several followers, and may count as busy.
    let is_quiet = Duration::from_micros(nemesis.plan.settings.idle_heartbeat) > PING_INTERVAL
        && nemesis.plan.is_full_mesh()
        && requests == 0;
    let busy_max = *occurrences(PERIOD, PING_INTERVAL, PING_INTERVAL).end();
    let pings = 0..=if is_quiet { QUIET_PINGS_MAX } else { busy_max };
    let announcements = occurrences(PERIOD, ANNOUNCEMENT_INTERVAL_MIN, Duration::MAX);

    for peer in configured(&nemesis.members).map(|peer| peer.node) {
        check_count(member, Activity::Announcement(peer), announcements.clone(), PERIOD);
        check_count(member, Activity::Dial(peer), 0..=0, PERIOD);
        if nemesis.net.has_dialled(member, peer) || nemesis.net.has_dialled(peer, member) {
            check_count(member, Activity::Ping(peer), pings.clone(), PERIOD);
        }
    }
    check_count(member, Activity::LinkStateRecord, 0..=LINK_STATE_RECORDS_MAX, PERIOD);
}

/// Checks that the alarms of earlier faults have ended, and that no new one was raised.
fn check_alarms(member: &Member, members: &[Member]) {
    let id = member.node;

    // Members rightly warn about the dials of a machine that is no member.
    let disturbances = Disturbances::of_run();
    if members.iter().all(|machine| !machine.is_up() || disturbances.is_member(machine.node)) {
        check_count(id, Activity::Warning, 0..=0, PERIOD);
    }

    // A failed save, which blocks no request, is reported for a minute.
    if let Some(problem) = member.state_problem().filter(StateProblem::blocks_requests) {
        report!(ALARMS, "member {id} reports without a fault: {problem}");
    }
    if let Some(witness) = member.running().and_then(|node| node.report().witness) {
        ensure(witness.state == WitnessState::Standby, ALARMS, || {
            format!("member {id} does not report the witness on standby, without a fault")
        });
    }
}
