//! Observes a quiet cluster while its links lose packets, or while one voter is cut off silently.
//!
//! Invariants:
//! - A loss of 1 % causes no election, even in an hour.
//! - A follower that is cut off causes no election.
//! - After the leader is cut off, a write begins an election within two election timers. It
//!   succeeds at once if that election has a winner.

use super::idle::timeouts_of;
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::disturbances::{Disturbances, SAMPLE_INTERVAL};
use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::context::{cluster, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::schedule::Quality;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::propose_no_op;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const NAME: &str = "a quiet cluster has a leader when it needs one";

const LOSS_MILLIONTHS: u64 = 10_000;
/// A shorter idle interval than the default one is no match for repeated retransmissions.
const IDLE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// One seed in this many observes the lossy links for an hour, and the others only briefly.
const HOUR_ONE_IN: u64 = 16;
const BRIEF_PERIOD: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The messages and syncs of an election and of two commits, and the delay of the samples.
const EXCHANGE_TIME_MAX: Duration = Duration::from_millis(400);

/// Returns whether a simulated database has crashed a member since the counts were reset.
fn has_crashed(members: &[Member]) -> bool {
    activity::total(Activity::Start) > 0 || !configured(members).all(Member::is_up)
}

/// Returns the time for which the run with this seed observes the lossy links.
pub(crate) const fn lossy_period(seed: u64) -> Duration {
    if seed.is_multiple_of(HOUR_ONE_IN) { Duration::from_hours(1) } else { BRIEF_PERIOD }
}

/// Lets all links lose packets, and then restores them. A request ends the observation.
pub(super) async fn check_lossy_links(nemesis: &Nemesis) {
    let settings = &nemesis.plan.settings;
    let members = &nemesis.members;
    if Duration::from_micros(settings.idle_heartbeat) < IDLE_INTERVAL_MIN {
        return;
    }

    // The cluster must have become quiet before the first loss.
    activity::reset_counts();
    let term = cluster::highest_term();
    let is_over = || activity::total(Activity::Request) > 0 || has_crashed(members);
    if wait_until(2 * IDLE_INTERVAL_MIN, SAMPLE_INTERVAL, is_over).await
        || !Disturbances::of_run().is_undisturbed_for(2 * IDLE_INTERVAL_MIN)
    {
        return;
    }

    for link in &nemesis.plan.qualities {
        let quality = Quality { slow: 0, lost: LOSS_MILLIONTHS, ..link.quality };
        nemesis.net.set_quality(link.from, link.to, quality);
    }

    let period = lossy_period(settings.seed);
    let is_long = period > BRIEF_PERIOD;
    let has_ended = || is_over() || cluster::highest_term() != term;
    if !wait_until(period, IDLE_INTERVAL_MIN, has_ended).await {
        count_event(if is_long { "idle hours with loss" } else { "idle periods with loss" });
    }

    ensure(is_over() || cluster::highest_term() == term, NAME, || {
        format!("a loss of 1 % has ended the idle leadership of term {term}")
    });
    nemesis.perfect_links();
}

/// Observes the others after the links of the voter `lost` have just been cut.
pub(super) async fn check_silent_voter(nemesis: &Nemesis, lost: u64) {
    // Elsewhere the others may also have to find a new route.
    if !nemesis.plan.is_full_mesh() || configurations::latest_committed().voters().len() < 3 {
        return;
    }

    match cluster::leader() {
        Some(leader) if leader == lost => check_write(nemesis, lost).await,
        Some(leader) => check_leader_stays(nemesis, leader).await,
        None => {}
    }
}

async fn check_leader_stays(nemesis: &Nemesis, leader: u64) {
    // The member that is cut off has long begun to campaign by then.
    sleep(BRIEF_PERIOD / 2).await;

    let stays = cluster::leader() == Some(leader);
    ensure(stays || has_crashed(&nemesis.members), NAME, || {
        format!("member {leader} has lost its leadership because a follower was cut off")
    });
    count_event("quiet leaders that have outlasted a follower");
}

async fn check_write(nemesis: &Nemesis, lost: u64) {
    let others = || configured(&nemesis.members).filter(|member| member.node != lost);
    let Some(node) = nemesis.pick(others()).and_then(Member::running) else { return };

    // An election timer runs for up to two timeouts, and a ninth longer on the slowest clock.
    let timeouts = others().filter_map(timeouts_of).map(|timeouts| timeouts.election_timeout_ms);
    let timer = Duration::from_millis(2 * timeouts.max().unwrap_or(0)) * 10 / 9;
    let limit = 2 * timer + EXCHANGE_TIME_MAX;

    // The first attempt goes to the lost leader, and its outcome stays unknown.
    let term = cluster::highest_term();
    let write = async {
        while propose_no_op(&node).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    };
    let is_late = timeout(limit, write).await.is_err();

    let has_split_vote = cluster::highest_term() > term + 1
        || (cluster::highest_term() > term && cluster::leader().is_none_or(|id| id == lost));
    ensure(!is_late || has_split_vote || has_crashed(&nemesis.members), NAME, || {
        format!(
            "a write at member {} still waits {limit:?} after the leader was cut off",
            node.id()
        )
    });
    count_event("writes after a silent leader");
}
