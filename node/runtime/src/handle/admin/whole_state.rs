//! How snapshots, backups and verifications wait for the state machine. Their duration
//! grows with the state, so they have no deadline. A lasting [`StateProblem`] ends them instead.

use crate::cluster::error::Error;
use crate::cluster::problem::StateProblem;
use crate::handle::Handle;
use crate::handle::read::ReadOptions;
use holm_raft_core::bug;
use std::time::Duration;

/// The interval at which a waiting call looks for a problem of the state machine.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait for the end of a stall that began before the call.
const EARLIER_STALL_WAIT_MAX: Duration = Duration::from_secs(1);

impl Handle {
    /// Runs `work`, which needs the applier. Drops it and fails with [`Error::StateUnavailable`] if
    /// a problem blocks the state machine for `timeout`, or if it is already stalled.
    pub(crate) async fn unless_blocked<T>(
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
        // A stall that began before the call gets only the time to report that it has just ended.
        let mut is_earlier_stall = self.state_problem() == Some(StateProblem::Stalled);
        let mut limit =
            if is_earlier_stall { timeout.min(EARLIER_STALL_WAIT_MAX) } else { timeout };
        let mut blocked_for = Duration::ZERO;

        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(problem) = self.state_problem().filter(StateProblem::blocks_requests) else {
                is_earlier_stall = false;
                limit = timeout;
                blocked_for = Duration::ZERO;
                continue;
            };

            // The call's own `sync` or `view` may be slow enough to count as a stall. The higher
            // limit outlasts that step, because a busy member reports the stall for a while longer.
            if !is_earlier_stall {
                limit = limit.max(self.system.slow_step_limit());
            }

            blocked_for += POLL_INTERVAL;
            if blocked_for >= limit {
                return problem;
            }
        }
    }

    /// Performs a linearizable read, and repeats it if it times out behind a `sync` or `view`.
    pub(crate) async fn read_after_slow_step(&self) -> Result<(), Error> {
        loop {
            match self.read_barrier(ReadOptions::default()).await {
                Err(Error::StateUnavailable { .. }) if !self.system.slow_step_limit().is_zero() => {
                }
                result => return result,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, Counter};
    use std::sync::atomic::Ordering;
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
                    node.handle.report.write().set_state_problem(Some(problem.clone()));
                    sleep(duration).await;
                    node.handle.report.write().set_state_problem(None);
                }
                Ok(())
            };
            assert_eq!(node.handle.unless_blocked(TIMEOUT, work).await, expected, "{duration:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_step_has_its_own_limit() {
        let cluster = Cluster::<Counter>::start(1).await;
        let node = &cluster[1];

        for (seconds, succeeds) in [(15, true), (25, false)] {
            let work = async {
                sleep(POLL_INTERVAL).await;
                node.handle.system.slow_step_ms_max.store(20_000, Ordering::Relaxed);
                node.handle.report.write().set_state_problem(Some(StateProblem::Stalled));
                sleep(Duration::from_secs(seconds)).await;
                node.handle.report.write().set_state_problem(None);
                Ok(())
            };
            let result = node.handle.unless_blocked(Duration::from_secs(2), work).await;
            assert_eq!(result.is_ok(), succeeds, "{seconds} s");
        }
    }
}
