//! The scenario `long-faults`.
//!
//! Invariant: the time of a recovery does not depend on the length of the fault. A backoff without
//! a limit violates this, because its last pause is about as long as the fault.

use super::stability::wait_for_preferred_leader;
use crate::checkers::describe;
use crate::node_sim::context::findings::count_event;
use crate::node_sim::context::wait_until;
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::load::Request;
use crate::node_sim::world::member::{Member, configured};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HOUR_MICROS: u64 = 3_600_000_000;

impl Nemesis {
    /// Runs each group of faults that have the same time, and checks the recovery after it.
    pub(crate) async fn check_long_faults(&self) {
        let mut number = 1;
        for group in self.plan.steps.chunk_by(|one, next| one.0 == next.0) {
            // The state gets data to recover. A database may crash, so the write need not succeed.
            if let Ok(leader) = self.leading_node() {
                let _ = Request::Write { padding_bytes: 0 }.send(&leader).await;
            }

            self.run_long_faults(number, group).await;
            number += group.len() as u64;

            let faults = describe::list(group.iter().map(|(_, step)| step.text()));
            let progress = async {
                // No progress would be required while a majority is still starting.
                let are_up = || configured(&self.members).all(Member::is_up);
                wait_until(self.recovery_timeout(), POLL_INTERVAL, are_up).await;
                self.require_progress(&format!("after {faults}")).await;
            };
            tokio::join!(biased; progress, self.check_recovery());

            count_event("recoveries from long faults");
            if group.iter().any(|(_, step)| step.action.duration() >= Some(HOUR_MICROS)) {
                count_event("recoveries from faults of hours");
            }
        }

        wait_for_preferred_leader(&self.plan, &self.members).await;
    }
}
