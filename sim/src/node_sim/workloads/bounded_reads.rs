//! The workload for reads with a bound on their staleness.
//!
//! Invariant: such a read includes every entry that was committed more than its bound ago.

use super::clients::NodeClient;
use crate::common::schedule::Mode;
use crate::node_sim::checkers::{log_time, outcomes};
use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::request;
use holm_runtime::Index;
use std::time::Duration;
use tokio::time::sleep;

/// From less than a round trip to more than most faults last.
const BOUNDS_MS: [u64; 6] = [0, 5, 20, 100, 500, 2_000];
/// The number of reads, and how many of them fit into one bound.
const READS: u32 = 12;
const READS_PER_BOUND: u32 = 6;
/// The factor by which the slowest clock of [`Mode::BeyondDrift`] stretches a bound.
const SLOWEST_CLOCK: u32 = 10;

impl NodeClient {
    /// Reads a member's state repeatedly with one bound, so that most reads are local.
    pub(super) async fn read_with_bound(&self, member: u64) {
        let Some(node) = self.connect(member) else { return };
        let choice = usize::try_from(node.random() % BOUNDS_MS.len() as u64).expect("small value");
        let bound = Duration::from_millis(BOUNDS_MS[choice]);

        // The bound runs on the member's own clock, which may be slower than the manual allows.
        let is_beyond_drift = self.plan().settings.mode == Mode::BeyondDrift;
        let promised = if is_beyond_drift { bound * SLOWEST_CLOCK } else { bound };

        for _ in 0..READS {
            let required = log_time::last_index_before(promised);
            let read = request!(idempotent node.read_bounded(bound, Register::applied)).await;
            let applied = match read {
                Ok(applied) => applied,
                Err(error) => return self.check_error(member, &error),
            };

            let commands = outcomes::count_up_to(required);
            ensure(applied >= commands, "a read is within its bound", || {
                let index = Index(required);
                format!("member {member} lacks commands up to {index}, older than {promised:?}")
            });
            count_event("bounded reads");
            sleep(bound / READS_PER_BOUND).await;
        }
    }
}
