//! The steady-state scenario. Faults and recoveries fill most of a run, and excuse most errors, so
//! this scenario observes the cluster without them: under a light load, then [`idle`], with lossy
//! [`quiet`] links, and finally with one member in [`isolation`].
//!
//! Invariants under the light load:
//! - Every request succeeds at its first attempt. No queue is full, whatever the faults left in it.
//! - No snapshot is taken before it is due.

mod idle;
mod isolation;
mod quiet;

pub(crate) use quiet::lossy_period;

use crate::node_sim::checkers::log_time;
use crate::node_sim::context::activity::{self, Activity};
use crate::node_sim::context::disturbances::{Disturbances, SAMPLE_INTERVAL};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{limits, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::{Change, Command};
use crate::node_sim::world::requests::request;
use holm_raft_core::limit::Limit;
use holm_runtime::{Error, ReadOptions};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::Instant;

const SERVES: &str = "a healthy cluster serves every request";
const RATES: &str = "rates are as documented";
const ALARMS: &str = "alarms are timely and true";

/// A client number that no other client uses.
const CLIENT: u64 = 77;
/// The number of times that each member gets each kind of request.
const ROUNDS: u64 = 10;
/// The shortest time after which a member repeats a lost request, on the fastest clock.
const RETRY_TIME: Duration = Duration::from_millis(450);
/// The snapshots beyond those for new entries: one that is in progress, one that is nearly due, and
/// one that evicts a copy of a database.
const EXTRA_SNAPSHOTS_MAX: u64 = 3;

/// Runs the scenario, and leaves the cluster healthy.
pub(crate) async fn check(nemesis: &Nemesis) {
    nemesis.perfect_links();
    wait_for_recovery(nemesis).await;
    check_light_load(&nemesis.members).await;

    // A simulated database crashes at random.
    wait_for_recovery(nemesis).await;
    idle::check(nemesis).await;
    quiet::check_lossy_links(nemesis).await;

    wait_for_recovery(nemesis).await;
    isolation::check(nemesis).await;

    nemesis.heal_links();
    nemesis.check_liveness().await;
    nemesis.check_routes().await;
    nemesis.wait_for_redundancy().await;
}

async fn wait_for_recovery(nemesis: &Nemesis) {
    let disturbances = Disturbances::of_run();
    let has_recovered = || disturbances.is_undisturbed_for(Duration::ZERO);
    wait_until(nemesis.recovery_timeout(), SAMPLE_INTERVAL, has_recovered).await;
}

/// Sends requests to all data members, one at a time.
async fn check_light_load(members: &[Member]) {
    let started_at = Instant::now();
    let first_index = log_time::last_index();
    activity::reset_counts();

    let mut number = 0;
    for _ in 0..ROUNDS {
        for node in configured(members).filter_map(Member::running) {
            number += 1;
            let command = Command::new(CLIENT, number, 0, Change::Put(number));
            check_request(node.id(), "a proposal", request!(patient node.propose(command))).await;
            check_request(node.id(), "a read", request!(patient node.read(|_| ()))).await;
            check_request(node.id(), "a lease read", request!(patient node.read_lease(|_| ())))
                .await;
        }
    }

    // These have budgets of their own, which the earlier workloads must have released.
    for node in configured(members).filter_map(Member::running) {
        check_request(node.id(), "a watch", async { node.watch(|_| Some(())) }).await;
        check_request(node.id(), "a backup", request!(patient node.backup(ReadOptions::default())))
            .await;
    }

    let elapsed = started_at.elapsed();
    if Disturbances::of_run().is_undisturbed_for(elapsed) {
        count_event("light loads without a fault");
        check_snapshots(members, log_time::last_index() - first_index, elapsed);
    }
}

/// Checks that a request succeeds without a retry, unless the world gives it a cause.
async fn check_request<T>(
    member: u64,
    name: &str,
    request: impl Future<Output = Result<T, Error>>,
) {
    let started_at = Instant::now();
    let result = request.await;
    let elapsed = started_at.elapsed();

    let disturbances = Disturbances::of_run();
    match result {
        _ if !disturbances.is_undisturbed_for(elapsed) => {}
        _ if elapsed >= RETRY_TIME => {
            ensure(disturbances.explains_wait(member, elapsed), SERVES, || {
                format!("{name} at member {member} took {elapsed:?}")
            });
        }
        Ok(_) => {}
        Err(Error::Stopped { .. }) => disturbances.expect_stop(member),
        Err(error) => report!(SERVES, "{name} at member {member} failed: {error}"),
    }
}

/// Checks the number of snapshots in a `period` in which the log has grown by `entries`.
fn check_snapshots(members: &[Member], entries: u64, period: Duration) {
    for member in configured(members) {
        let interval = if limits::is_lowered(Limit::SnapshotLogBytes) {
            1
        } else {
            activity::intervals(member.node).snapshot_entries
        };
        let expected = 0..=entries / interval + EXTRA_SNAPSHOTS_MAX;
        check_count(member.node, Activity::Snapshot, expected, period);
    }
}

/// Checks how often a member has done something in the `period` since the counts were reset.
fn check_count(member: u64, activity: Activity, expected: RangeInclusive<u64>, period: Duration) {
    let checker = match activity {
        Activity::Warning | Activity::MissingPeerWarning(_) | Activity::MissingLeaderWarning => {
            ALARMS
        }
        _ => RATES,
    };

    let count = activity::count(member, activity);
    ensure(expected.contains(&count), checker, || {
        let min = expected.start();
        let max = expected.end();
        format!("member {member} had {count} {activity} in {period:?}, instead of {min} to {max}")
    });
}

/// Returns how often an event occurs in `period`, if its intervals are between these two. Allows
/// for the ends of the period, and for the rounding of timers.
fn occurrences(period: Duration, shortest: Duration, longest: Duration) -> RangeInclusive<u64> {
    const TOLERANCE_DIVISOR: u64 = 5;

    let count = |interval: Duration| {
        u64::try_from(period.as_micros() / interval.as_micros()).expect("small value")
    };
    let min = count(longest);
    let max = count(shortest) + 1;
    min - min.div_ceil(TOLERANCE_DIVISOR)..=max + max / TOLERANCE_DIVISOR
}
