//! Silently cuts all links of one voter of a healthy cluster.
//!
//! Invariants:
//! - The member notices within three idle intervals and two keepalive timeouts.
//! - It warns exactly once about each peer and about the leader, after 10 s.
//! - It keeps redialling at the documented rate.

use super::{ALARMS, RATES, check_count, occurrences, quiet};
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::disturbances::{Disturbances, SAMPLE_INTERVAL};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::member::{Member, configured};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The 2 s that the first link may take to respond, the same for the others, and the time until the
/// status and the election timer follow.
const DETECTION_MARGIN: Duration = Duration::from_secs(7);
const SILENT_INTERVALS: u32 = 3;
/// The bounds of the documented 10 s before a warning, which a member counts in whole ticks.
const GRACE_MIN: Duration = Duration::from_millis(9_500);
const GRACE_MAX: Duration = Duration::from_secs(12);

/// A dial fails at once or after 1 s, and is followed by a backoff of 0.5 to 1 s. Timers round up.
const DIAL_INTERVAL_MIN: Duration = Duration::from_millis(500);
const DIAL_INTERVAL_MAX: Duration = Duration::from_millis(2_100);
/// The dials until the backoff has doubled from 20 ms to its maximum.
const EARLY_DIALS: u64 = 6;

/// Isolates a member, and leaves its links cut.
pub(super) async fn check(nemesis: &Nemesis) {
    let voters = configurations::latest_committed().voters();
    if voters.len() == 1 || !Disturbances::of_run().is_undisturbed_for(Duration::ZERO) {
        return;
    }

    let candidates = nemesis.members.iter().filter(|member| voters.contains(&member.node));
    let Some(member) = nemesis.pick(candidates) else { return };
    for (from, to) in nemesis.links_of(|node| node == member.node) {
        nemesis.net.cut(from, to);
    }

    activity::reset_counts();
    tokio::join!(biased; observe(nemesis, member), quiet::check_silent_voter(nemesis, member.node));
}

/// Observes a member whose links have just been cut. Gives no verdict if its database crashes.
async fn observe(nemesis: &Nemesis, member: &Member) {
    let id = member.node;
    let cut_at = Instant::now();

    let has_crashed = || !member.is_up() || activity::count(id, Activity::Start) > 0;
    let peers = || configured(&nemesis.members).map(|peer| peer.node).filter(|peer| *peer != id);
    let check_warnings = |expected: u64| {
        let about_peers = peers().map(Activity::MissingPeerWarning);
        for warning in about_peers.chain([Activity::MissingLeaderWarning]) {
            check_count(id, warning, expected..=expected, cut_at.elapsed());
        }
    };

    let timeout = activity::intervals(id).idle_heartbeat * SILENT_INTERVALS + DETECTION_MARGIN;
    if !wait_until(timeout, SAMPLE_INTERVAL, || has_crashed() || reports_isolation(member)).await {
        return report!(ALARMS, "member {id} reports a peer or a leader {timeout:?} after a cut");
    }
    let noticed_at = Instant::now();

    if noticed_at < cut_at + GRACE_MIN {
        sleep_until(cut_at + GRACE_MIN).await;
        check_warnings(0);
    }

    sleep_until(noticed_at + GRACE_MAX).await;
    if has_crashed() {
        return;
    }
    check_warnings(1);

    let topology = nemesis.plan.layout();
    for peer in peers() {
        if topology.may_dial(id, peer) {
            check_redials(id, peer, cut_at.elapsed());
        } else {
            check_count(id, Activity::Dial(peer), 0..=0, cut_at.elapsed());
        }
    }
    count_event("isolations with timely warnings");
}

/// Checks the dials to a peer whose link has been cut for `period`.
fn check_redials(member: u64, peer: u64, period: Duration) {
    let max = occurrences(period, DIAL_INTERVAL_MIN, DIAL_INTERVAL_MAX).end() + EARLY_DIALS;
    check_count(member, Activity::Dial(peer), 1..=max, period);

    // In a count, the early dials would make up for late ones.
    let pause = activity::longest_pause(member, Activity::Dial(peer)).unwrap_or(period);
    ensure(pause <= DIAL_INTERVAL_MAX, RATES, || {
        format!("member {member} did not redial member {peer} for {pause:?}")
    });
}

fn reports_isolation(member: &Member) -> bool {
    let Some(status) = member.status() else { return false };
    let mut peers = status.members.iter().filter(|peer| peer.node != member.node);
    status.leader.is_none() && peers.all(|peer| !peer.route().is_connected())
}
