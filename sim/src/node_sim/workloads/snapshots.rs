//! The snapshot workload: a running member is told to compact its log at an arbitrary time. The
//! other checkers then show that compaction loses nothing, whatever fault follows.
//!
//! Invariants:
//! - The reported snapshot includes every entry that the member had applied before the request.
//!   After a complete compaction, it includes every entry that any member had applied.
//! - In a healthy cluster, the request ends in time, and the log then begins after those entries.

use super::clients::{NodeClient, check_error};
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time;
use crate::node_sim::context::conditions::{is_exact, setting, uses_databases};
use crate::node_sim::context::disturbances::{Disturbances, EXPECTED_ERRORS};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{cluster, limits, wait_until};
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::request;
use holm_runtime::SnapshotReport;
use std::time::Duration;

const SNAPSHOT_IS_CURRENT: &str = "requested snapshot is current";
const COMPACTED: &str = "a snapshot compacts the log";
/// The longest wait for a snapshot, which has no timeout of its own while a disk is stalled.
const REQUEST_TIMEOUTS: u32 = 3;
/// One in this many runs ends with a request. The others keep their logs for the last scenarios.
const RUNS_PER_FINAL_REQUEST: u64 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl NodeClient {
    pub(crate) async fn request_snapshot(&self, member_id: u64) {
        request(self.id(), self.member(member_id)).await;
    }
}

/// Requests a snapshot on a member, and checks that it includes what the member had applied. After
/// a complete compaction, it must include what any member had applied.
async fn request(client: u64, member: &Member) -> Option<SnapshotReport> {
    let id = member.node;
    let node = member.any_node()?;
    let applied = node.status().borrow().applied;
    let limit = REQUEST_TIMEOUTS * member.request_timeout();
    let completed = log_time::last_index();

    let Ok(result) =
        with_node!(node, node => tokio::time::timeout(limit, request!(once node.snapshot())).await)
    else {
        let has_cause =
            Disturbances::of_run().explains_wait(id, limit) || limits::was_message_queue_full();
        ensure(Excuse::SlowMaintenance.applies_if(has_cause), EXPECTED_ERRORS, || {
            format!("a snapshot of member {id} takes over {limit:?}, without a cause")
        });
        return None;
    };
    let report = result.inspect_err(|error| check_error(client, id, error)).ok()?;
    count_event("snapshots on request");

    let index = report.index;
    let needed = if report.complete { applied.max(completed) } else { applied };
    if index < needed {
        report!(
            SNAPSHOT_IS_CURRENT,
            "the snapshot of member {id} ends at entry {index}, before {needed}"
        );
    }
    Some(report)
}

/// Requests a snapshot after the faults, which would excuse any wait, and checks that it compacts
/// the log.
pub(super) async fn check_at_end(seed: u64, members: &[Member]) {
    if is_exact() || !seed.is_multiple_of(RUNS_PER_FINAL_REQUEST) {
        return;
    }

    // The recovery from a fault excuses a wait too.
    let limit = Duration::from_micros(setting(|settings| settings.recovery_timeout));
    let has_recovered = || Disturbances::of_run().is_undisturbed_for(Duration::ZERO);
    wait_until(limit, POLL_INTERVAL, has_recovered).await;
    let Some(member) = configured(members).find(|member| member.any_node().is_some()) else {
        return;
    };

    // A database keeps the entries that follow its latest export.
    let completed = log_time::last_index();
    let is_complete = request(0, member).await.is_some_and(|report| report.complete);
    if !is_complete || uses_databases() {
        return;
    }

    // A leader defers the compaction while it sends a snapshot.
    let id = member.node;
    let is_compacted = || cluster::state(id).is_none_or(|core| core.start >= completed);
    ensure(wait_until(limit, POLL_INTERVAL, is_compacted).await, COMPACTED, || {
        format!("member {id} keeps entry {completed} after a complete compaction")
    });
}
