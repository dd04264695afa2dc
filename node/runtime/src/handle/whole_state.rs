//! How snapshots, backups and verifications wait for the state machine. Their duration
//! grows with the state, so they have no deadline. A lasting [`StateProblem`] ends them instead.

use crate::StateMachine;
use crate::cluster::error::Error;
use crate::cluster::problem::StateProblem;
use crate::handle::Node;
use holm_raft_core::bug;
use std::time::Duration;

/// The interval at which a waiting call looks for a problem of the state machine.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for the end of a stall that began before the call.
const EARLIER_STALL_WAIT_MAX: Duration = Duration::from_secs(1);

impl<S: StateMachine> Node<S> {
    /// Runs `work`, which needs the applier. Drops it and fails with [`Error::StateUnavailable`] if
    /// a problem blocks the state machine for `timeout`, or if it is already stalled.
    pub(super) async fn unless_blocked<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        bug!(MaintenanceIgnoresStall => return work.await);
        tokio::select! {
            biased;
            result = work => result,
            problem = self.lasting_problem(timeout) => Err(Error::StateUnavailable { problem }),
        }
    }

    /// Waits until a problem has blocked the state machine for too long, and returns the problem.
    async fn lasting_problem(&self, timeout: Duration) -> StateProblem {
        // The call's own `sync` or `view` may be slow enough to count as a stall, and deserves the
        // whole timeout. An earlier stall gets only the time to report that it has just ended.
        let mut remaining = match self.state_problem() {
            Some(StateProblem::Stalled) => timeout.min(EARLIER_STALL_WAIT_MAX),
            _ => timeout,
        };

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            match self.state_problem().filter(StateProblem::blocks_requests) {
                Some(problem) if remaining <= POLL_INTERVAL => return problem,
                Some(_) => remaining -= POLL_INTERVAL,
                None => remaining = timeout,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Counter};
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn slow_work_fails_only_after_lasting_problem() {
        const TIMEOUT: Duration = Duration::from_secs(2);
        let cluster = Cluster::<Counter>::start(1).await;
        let node = &cluster[1];
        let stalled = Error::StateUnavailable { problem: StateProblem::Stalled };

        for (problem, duration, expected) in [
            (StateProblem::CannotSave("full".into()), TIMEOUT * 2, Ok(())),
            (StateProblem::Stalled, TIMEOUT * 3 / 4, Ok(())),
            (StateProblem::Stalled, TIMEOUT * 2, Err(stalled)),
        ] {
            // Two short problems must not add up to a lasting one.
            let work = async {
                for _ in 0..2 {
                    sleep(TIMEOUT).await;
                    *node.system.problem() = Some(problem.clone());
                    sleep(duration).await;
                    *node.system.problem() = None;
                }
                Ok(())
            };
            assert_eq!(node.unless_blocked(TIMEOUT, work).await, expected, "{duration:?}");
        }
    }
}
