//! The snapshot workload: a running member is told to compact its log at an arbitrary time. The
//! other checkers then show that compaction loses nothing, whatever fault follows.
//!
//! Invariant: the reported snapshot includes every entry that the member had applied before the
//! request. After a complete compaction, it includes every entry that any member had applied.

use super::clients::NodeClient;
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::log_time;
use crate::node_sim::context::disturbances::{Disturbances, EXPECTED_ERRORS};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::limits;
use crate::node_sim::world::any_node::with_node;

const SNAPSHOT_IS_CURRENT: &str = "requested snapshot is current";
/// The longest wait for a snapshot, which has no timeout of its own while a disk is stalled.
const REQUEST_TIMEOUTS: u32 = 3;

impl NodeClient {
    /// Requests a snapshot on a member, and checks that it includes what the member had applied.
    /// After a complete compaction, it must include what any member had applied.
    pub(crate) async fn request_snapshot(&self, member_id: u64) {
        let member = self.member(member_id);
        let Some(node) = member.any_node() else { return };
        let applied = node.status().borrow().applied;
        let limit = REQUEST_TIMEOUTS * member.request_timeout();
        let completed = log_time::last_index();

        match with_node!(node, node => tokio::time::timeout(limit, node.snapshot()).await) {
            Ok(Ok(report)) => {
                count_event("snapshots on request");
                let needed = if report.complete { applied.max(completed) } else { applied };
                if report.index < needed {
                    report!(
                        SNAPSHOT_IS_CURRENT,
                        "the snapshot of member {member_id} ends at entry {}, before {needed}",
                        report.index
                    );
                }
            }
            Ok(Err(error)) => self.check_error(member.node, &error),
            Err(_) => {
                let has_cause = Disturbances::of_run().explains_wait(member.node, limit)
                    || limits::was_message_queue_full();
                ensure(Excuse::SlowMaintenance.applies_if(has_cause), EXPECTED_ERRORS, || {
                    format!(
                        "a snapshot of member {member_id} takes over {limit:?}, without a cause"
                    )
                });
            }
        }
    }
}
