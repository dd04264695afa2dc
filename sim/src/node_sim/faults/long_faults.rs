//! Executes faults that last minutes or hours, without any client that would make the run costly.

use super::crash_points::append_entries;
use super::outages::FILL_BURSTS;
use super::{Nemesis, Planned};
use crate::common::outage::FAILOVER_TIMEOUTS;
use crate::node_sim::context::cluster;
use crate::node_sim::context::findings::now;
use crate::node_sim::schedule::Step;
use madsim::task::spawn_local;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

impl Nemesis {
    /// Injects `steps` together, and waits until all have ended. `first_number` is the position of
    /// the first one in the plan.
    pub(crate) async fn run_long_faults(&self, first_number: u64, steps: &[(u64, Step)]) {
        let failover_time = Duration::from_micros(FAILOVER_TIMEOUTS * self.election_timeout());

        let mut tasks = Vec::new();
        for (number, (time, mut step)) in (first_number..).zip(steps.iter().cloned()) {
            step.resolve_roles(cluster::leader());
            let planned = Planned { number, time, step, is_persisting: Rc::default() };
            tasks.push(spawn_local(self.clone().inject(planned)));
        }

        // The old leader and its successor get entries, and perhaps a snapshot, which they then try
        // to store and to replicate for as long as the faults last.
        for pause in [Duration::from_millis(1), failover_time] {
            sleep(pause).await;
            if let Some(leader) = self.leader() {
                append_entries(leader, self.between(1, FILL_BURSTS)).await;
            }
        }
        if self.one_in(2) {
            self.compact_log().await;
        }

        for task in tasks {
            task.await.expect("no fault panics");
        }
        self.disturbed_at.set(now());
    }
}
