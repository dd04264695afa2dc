//! Checks at the end of some runs that the recovered cluster is as good as new.
//!
//! Invariants, once the cluster is idle:
//! - It stays settled: it has no election, and no write unless something is due to expire.
//! - The diagnosis finds no problem that the faults have caused.
//! - A member holds no more files, tasks and bounded resources than after a restart.
//! - A member has the same view of itself and its peers as after a restart.

mod inventory;

use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time;
use crate::node_sim::checkers::system_model::SystemModel;
use crate::node_sim::context::disturbances::Disturbances;
use crate::node_sim::context::findings::{
    action_count, count_event, ensure, event_count, report, trace_note,
};
use crate::node_sim::context::usage::{self, Usage};
use crate::node_sim::context::{RunState, cluster, limits, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::clients::tolerate;
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use holm_raft_core::limit::Limit;
use holm_runtime::handle::NodeInternals;
use holm_runtime::health::diagnosis::{Problem, ProblemCode, Severity};
use holm_runtime::{Node, ReadOptions, StateMachine};
use holm_transport::Timing;
use inventory::{Inventory, find_leftover};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const AS_NEW: &str = "a recovered member is as good as new";
const SETTLED: &str = "an idle cluster stays settled";

/// The longest documented time for which a member reports a problem that has ended.
const LINGER_TIME: Duration = Duration::from_secs(60);

const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// One in this many runs watches the idle cluster for this many times as long.
const LONG_FACTOR: u32 = 16;

/// The limits whose usage says nothing about leaks. That of any other limit is compared.
const UNCOMPARED: [Limit; 19] = [
    // Caches, which a restart empties.
    Limit::CacheBytes,
    Limit::CacheEntries,
    Limit::SizeSamples,
    // Replicated state, which a restart keeps.
    Limit::CachedKeys,
    Limit::Claims,
    Limit::IdempotencyBytes,
    Limit::IdempotencyKeys,
    Limit::JournalRunBytes,
    Limit::SessionBytes,
    Limit::SessionReplies,
    Limit::Sessions,
    Limit::Tickets,
    Limit::TombstoneBytes,
    Limit::Tombstones,
    // The size of one operation.
    Limit::CoalescedBytes,
    Limit::ForwardedBytes,
    Limit::LogReadBytes,
    Limit::QuickWorkMs,
    Limit::RetainedReplyBytes,
];

/// Runs the check, and leaves the cluster healthy.
pub(crate) async fn check(nemesis: &Nemesis) {
    trace_note(|| "the recovered cluster is compared with a restarted one".to_owned());
    nemesis.perfect_links();

    // Members keep their links to a removed member for a while, so that it learns of its removal.
    if action_count("remove") + action_count("remove-leader") > 0 {
        sleep(nemesis.recovery_timeout() / 2).await;
    }

    wait_until_idle(nemesis).await;
    check_settled(nemesis).await;
    check_diagnosis(nemesis).await;
    compare_with_restart(nemesis).await;
    nemesis.heal_links();
}

/// Waits until the cluster is healthy, and no member has a problem or a temporary file.
async fn wait_until_idle(nemesis: &Nemesis) {
    let find_obstacle = || {
        if Disturbances::of_run().healthy_for() < quiet_time(nemesis) {
            return Some("the members are not all connected and up to date".to_owned());
        }
        configured(&nemesis.members).find_map(find_leftover)
    };

    // A replaced connection may drain for a minute, which is no excuse for any other leftover.
    check_leftovers(nemesis).await;
    wait_until_gone(nemesis, LINGER_TIME, find_obstacle).await;
}

/// Checks only that the faults have left no problem and no temporary file, which takes little time.
pub(crate) async fn check_leftovers(nemesis: &Nemesis) {
    // Only a failed save and a separate cluster are reported for a while after their end.
    let may_linger = nemesis.plan.has_action("split")
        || configured(&nemesis.members).any(|member| member.state_problem().is_some());
    let linger_time = if may_linger { LINGER_TIME } else { Duration::ZERO };

    let find_obstacle = || configured(&nemesis.members).find_map(find_leftover);
    wait_until_gone(nemesis, linger_time, find_obstacle).await;
}

async fn wait_until_gone(
    nemesis: &Nemesis,
    linger_time: Duration,
    find_obstacle: impl Fn() -> Option<String>,
) {
    let limit = linger_time + nemesis.recovery_timeout();
    wait_until(limit, nemesis.plan.sample_interval(), || find_obstacle().is_none()).await;
    if let Some(obstacle) = find_obstacle() {
        report!(AS_NEW, "after {limit:?} without a fault or a request, {obstacle}");
    }
}

/// Returns the time in which the members finish the work that a request or a fault has caused.
fn quiet_time(nemesis: &Nemesis) -> Duration {
    nemesis.recovery_timeout() / 20
}

/// Watches the idle cluster for a random time.
async fn check_settled(nemesis: &Nemesis) {
    let disk_operations =
        || configured(&nemesis.members).map(|member| member.disk().operations()).sum::<u64>();
    let may_write = has_pending_expiry(nemesis).await;
    let term = cluster::highest_term();
    let installations = event_count("snapshots installed");
    let index = log_time::last_index();

    // Members release their log's spare space some seconds after the last entry.
    let started_at = Instant::now();
    let period =
        quiet_time(nemesis) * if nemesis.one_in(LONG_FACTOR.into()) { LONG_FACTOR } else { 1 };
    let are_disks_idle = loop {
        let operations = disk_operations();
        sleep(period).await;

        let is_idle = may_write || disk_operations() == operations;
        if is_idle || started_at.elapsed() > LINGER_TIME + period {
            break is_idle;
        }
    };

    // A simulated database crashes at random.
    if Excuse::MemberStopped
        .applies_if(Disturbances::of_run().had_fault_within(started_at.elapsed()))
    {
        return;
    }

    count_event("idle clusters that stayed settled");
    let has_written = log_time::last_index() > index;
    for (has_occurred, event) in [
        (cluster::highest_term() > term, "holds an election"),
        (event_count("snapshots installed") > installations, "transfers a snapshot"),
        (has_written && !may_write, "appends an entry"),
        (!are_disks_idle, "uses its disks"),
    ] {
        ensure(!has_occurred, SETTLED, || format!("the idle cluster {event} without a cause"));
    }
}

/// Checks that the diagnosis of a member reports only what follows from the plan's settings.
async fn check_diagnosis(nemesis: &Nemesis) {
    const PLANNED: [ProblemCode; 2] = [ProblemCode::FaultTolerance, ProblemCode::StoreFull];

    let is_unexpected = |problem: &&Problem| {
        problem.severity != Severity::Warning && !PLANNED.contains(&problem.code)
    };
    let deadline = Instant::now() + nemesis.recovery_timeout();
    while let Some(node) = nemesis.any_node() {
        let diagnosis = with_node!(node, node => node.diagnose().await);
        let Some(problem) = diagnosis.problems.iter().find(is_unexpected) else {
            return count_event("recovered clusters diagnosed");
        };

        let is_busy =
            [Limit::InboxRequests, Limit::OutgoingCalls].into_iter().any(limits::was_reached);
        let lacks_report =
            diagnosis.problems.iter().any(|problem| problem.code == ProblemCode::Unreachable);
        if Excuse::LimitReached.applies_if(is_busy && lacks_report) {
            return;
        }
        if Instant::now() > deadline {
            return report!(AS_NEW, "the diagnosis still says: {}", problem.description);
        }
        sleep(quiet_time(nemesis)).await;
    }
}

/// Returns whether the cluster has anything that expires, and so needs entries to advance its time.
async fn has_pending_expiry(nemesis: &Nemesis) -> bool {
    /// These create session keys, which are rotated by their age.
    const SESSION_ACTIONS: [&str; 4] = ["update-session", "log-out", "rotate-keys", "revoke-key"];

    let Some(node) = nemesis.any_node() else { return true };
    let is_state_due = with_node!(node, node => node.read(|state| state.due().is_some()).await);

    is_state_due != Ok(false)
        || SystemModel::with(|model| model.has_pending_expiry())
        || SESSION_ACTIONS.into_iter().any(|keyword| nemesis.plan.has_action(keyword))
}

/// Restarts all members that have disks, and compares each with what it was before.
async fn compare_with_restart(nemesis: &Nemesis) {
    let held = measure_held(nemesis).await;
    let has_disk = |member: &&Member| !Excuse::LogInMemory.applies_if(member.is_in_memory());
    let members: Vec<_> = configured(&nemesis.members).filter(has_disk).collect();

    wait_until_idle(nemesis).await;
    let earlier: Vec<_> = members.iter().map(|member| Inventory::take(member)).collect();

    // A query may wait this long for a listener whose `accept` has failed. A leaked task stays.
    sleep(Timing::default().backoff_max).await;
    wait_for_compaction(nemesis).await;
    let pairs = members.iter().zip(&earlier);
    let inventories: Vec<_> =
        pairs.map(|(member, earlier)| Inventory::take(member).without_new_tasks(earlier)).collect();

    for member in &members {
        member.leave_alone();
        member.kill();
        member.host.restart();
    }

    // The files are compared before a new leader adds to the log.
    wait_until(nemesis.recovery_timeout(), START_POLL_INTERVAL, || {
        members.iter().all(|member| member.is_up())
    })
    .await;
    let mut pairs = members.iter().zip(&inventories);
    let excess_segments = pairs.find_map(|(member, old)| old.find_excess_segments(member));

    // The new processes need time to learn what the old ones knew.
    nemesis.check_liveness().await;
    let find_difference = || {
        members
            .iter()
            .zip(&inventories)
            .find_map(|(member, old)| old.find_excess(&Inventory::take(member)))
    };
    wait_until(nemesis.recovery_timeout(), nemesis.plan.sample_interval(), || {
        find_difference().is_none()
    })
    .await;
    if let Some(difference) = excess_segments.or_else(find_difference) {
        report!(AS_NEW, "{difference}");
    }

    // A member that holds nothing can't hold more than a new one.
    if !held.is_empty() {
        compare_usage(&held, &usage::measure(use_members(nemesis)).await);
    }
    count_event("members compared with a restart");

    nemesis.check_routes().await;
    nemesis.wait_for_redundancy().await;
}

/// Waits for a pause between snapshots, in which the members remove their obsolete files.
async fn wait_for_compaction(nemesis: &Nemesis) {
    let mut previous = None;
    let has_paused = || {
        let progress = Some((event_count("snapshots taken"), log_time::last_index()));
        std::mem::replace(&mut previous, progress) == progress
    };
    wait_until(nemesis.recovery_timeout(), quiet_time(nemesis) / 6, has_paused).await;
}

/// Returns the resources that the members hold, after the time for their periodic cleanup.
async fn measure_held(nemesis: &Nemesis) -> Usage {
    let deadline = Instant::now() + nemesis.recovery_timeout();
    loop {
        let mut held = usage::measure(use_members(nemesis)).await;
        held.retain(|(limit, _), amount| {
            *amount > 0 && !UNCOMPARED.map(Limit::name).contains(limit)
        });
        if held.is_empty() || Instant::now() > deadline {
            return held;
        }
        sleep(3 * quiet_time(nemesis)).await;
    }
}

/// Compares each member's usage with the highest after the restart, because roles have changed.
fn compare_usage(before: &Usage, after: &Usage) {
    for (&(limit, member), amount) in before {
        let highest = after.range((limit, 0)..=(limit, u64::MAX)).map(|(_, amount)| amount).max();
        if let Some(highest) = highest.filter(|highest| *highest < amount) {
            report!(
                AS_NEW,
                "member {member} holds {amount} of `{limit}`, but {highest} after a restart"
            );
        }
    }
}

/// Makes each member check its limits, with one request at a time.
async fn use_members(nemesis: &Nemesis) {
    for member in configured(&nemesis.members) {
        let Some(node) = member.any_node() else { continue };
        let requests =
            member.host.spawn(async move { with_node!(node, node => use_node(node).await) });
        ensure(timeout(nemesis.recovery_timeout(), requests).await.is_ok(), AS_NEW, || {
            format!("a request to the idle member {} does not end", member.node)
        });
    }
}

async fn use_node<S: StateMachine>(node: &Node<S>) {
    let id = node.id();
    tolerate(id, node.handle().propose_no_op().await);
    tolerate(id, node.read(|_| ()).await);
    tolerate(id, node.watch(|_| Some(())));
    tolerate(id, node.backup(ReadOptions::default()).await);

    // A verification calls all members, so one member's is enough.
    if node.status_now().leader == Some(id) {
        tolerate(id, node.verify().await);
    }
}
