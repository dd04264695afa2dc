//! Detects and publishes the problems of the state machine, and moves leadership away from a member
//! that has one.

use super::applier_handle::{ApplierHandle, Progress};
use crate::cluster::problem::StateProblem;
use crate::config::time::millis;
use crate::driver::context::Context;
use holm_raft_core::probe::{self, Probe};
use holm_raft_core::{Input, bug};
use std::sync::atomic::Ordering;

/// The time without progress after which the state machine is stalled, in milliseconds.
const STALL_MS: u64 = 5_000;
/// The time between a problem and the transfer of leadership, in election timeouts. A slow command
/// stalls all members, and their announcements must arrive first.
const TRANSFER_DELAY_TIMEOUTS: u64 = 3;
/// The pause after a transfer, in election timeouts. Proposals wait during each attempt.
const TRANSFER_PAUSE_TIMEOUTS: u64 = 10;

/// All times are in ticks, so that a pause of the whole process does not count.
#[derive(Default)]
pub(crate) struct StateMonitor {
    progress: Progress,
    progressed_at: u64,
    was_idle: bool,
    idle_at: u64,
    stalled_at: u64,
    transfer_at: u64,
    awaits_copy_since: Option<u64>,
    divergence: Option<StateProblem>,
    published: Option<StateProblem>,
}

impl StateMonitor {
    /// Finds the state machine's problem, if any, and transfers leadership if it persists.
    /// `save_error` is the reason why the database can't be saved, and `divergence` the result of
    /// comparing stamps.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        applier: &ApplierHandle,
        save_error: Option<&str>,
        divergence: Option<StateProblem>,
    ) {
        let node = cx.config.node;
        let election_ticks = u64::from(cx.raft.effective_election_ticks());

        if divergence != self.divergence {
            match &divergence {
                Some(problem) => {
                    tracing::error!(node, "{problem}");
                    probe::emit(|| Probe::StateDiverged);
                }
                None => tracing::info!(node, "the state no longer counts as diverged"),
            }
            self.divergence = divergence;
        }

        // A divergence without a majority is no reason to change the leader.
        let outvoted = self.divergence.clone().filter(StateProblem::blocks_requests);
        let problem = self.detect(cx, applier).or(outvoted);
        let problem = problem.or(save_error.map(|reason| StateProblem::CannotSave(reason.into())));
        if problem != cx.problem {
            match &problem {
                None => tracing::info!(node, "the state machine has no problem any more"),
                Some(StateProblem::Loading | StateProblem::Diverged { .. }) => {}
                Some(problem) => tracing::warn!(node, "{problem}"),
            }

            // A slow command stalls all members, so wait for the peers to announce their health.
            self.transfer_at = cx.ticks() + TRANSFER_DELAY_TIMEOUTS * election_ticks;
            cx.problem = problem;
        }

        // Neither a hang nor the end of a problem causes an event.
        if !self.was_idle || cx.problem.is_some() {
            cx.schedule.wake_for_sample();
        }

        if cx.problem.is_some()
            && cx.is_leader()
            && cx.schedule.has_reached(self.transfer_at)
            && let Some(to) = cx.best_successor()
            && cx.raft.is_healthy_follower(to)
        {
            tracing::info!(node, "transferring leadership to member {to}, which is healthy");
            self.transfer_at = cx.ticks() + TRANSFER_PAUSE_TIMEOUTS * election_ticks;
            cx.raft.step(Input::Transfer { to });
        }
    }

    /// Puts the problem into the member's report. `snapshot_error` counts only there: all members
    /// usually fail at the same snapshots, so it is no reason to change the leader.
    pub(crate) fn publish(
        &mut self,
        cx: &Context,
        applier: &ApplierHandle,
        snapshot_error: Option<&str>,
    ) {
        let snapshot_problem =
            snapshot_error.map(|reason| StateProblem::CannotSnapshot(reason.into()));
        let problem = cx.problem.clone().or_else(|| self.divergence.clone()).or(snapshot_problem);
        let problem = problem.or_else(|| find_slip(cx));
        if problem != self.published {
            if let Some(slip @ (StateProblem::Overdue | StateProblem::Undelivered)) = &problem {
                tracing::error!(node = cx.config.node, "{slip}");
            }
            cx.report.write().set_state_problem(problem.clone());
            self.published = problem;
        }

        let is_outvoted = self.divergence.as_ref().is_some_and(StateProblem::blocks_requests);
        let was_outvoted = cx.system.is_outvoted.swap(is_outvoted, Ordering::Relaxed);
        if was_outvoted && !is_outvoted {
            applier.poll_watchers();
        }
    }

    /// Records the applier's progress, and returns what keeps it from applying entries, if any.
    fn detect(&mut self, cx: &Context, applier: &ApplierHandle) -> Option<StateProblem> {
        let mut progress = applier.progress();
        bug!(HungApplierIgnored => progress = None);
        bug!(IdleApplierStalls => progress = progress.or(Some(self.progress)));

        // An idle applier is rarely observed, but one with new work is at the next tick.
        if std::mem::replace(&mut self.was_idle, progress.is_none()) {
            self.idle_at = cx.ticks() - 1;
            self.progressed_at = self.idle_at;
        }

        match progress {
            None => {
                self.idle_at = cx.ticks();
                self.progressed_at = cx.ticks();
            }
            Some(progress) if progress == self.progress => {}
            Some(progress) => {
                self.progress = progress;
                self.progressed_at = cx.ticks();
            }
        }

        let elapsed_ms = |since: u64| (cx.ticks() - since) * millis(cx.config.tick);

        // The work may have begun just before the tick that first saw it.
        let busy_ms = elapsed_ms(self.idle_at).saturating_sub(millis(cx.config.tick));
        cx.report.write().applier_busy_ms = busy_ms;

        if elapsed_ms(self.progressed_at) >= STALL_MS {
            self.stalled_at = cx.ticks();
        }

        // A stall ends when the applier is idle, or `STALL_MS` after it was last observed. If one
        // finished command ended it, a very slow leader would keep leading.
        let is_stalled = self.stalled_at > self.idle_at && elapsed_ms(self.stalled_at) <= STALL_MS;

        if applier.has_other_initial_state() {
            // The copy usually arrives before any caller's timeout.
            let since = *self.awaits_copy_since.get_or_insert(cx.ticks());
            (elapsed_ms(since) >= STALL_MS).then_some(StateProblem::Loading)
        } else if applier.is_database_lost() {
            Some(StateProblem::DatabaseLost)
        } else if applier.is_loading() && (is_stalled || cx.problem.is_some()) {
            Some(StateProblem::Loading)
        } else {
            is_stalled.then_some(StateProblem::Stalled)
        }
    }
}

/// Returns a mistake of the application that the applier has noticed. All members have it, so it is
/// no reason to change the leader.
fn find_slip(cx: &Context) -> Option<StateProblem> {
    if cx.system.is_overdue.load(Ordering::Relaxed) {
        return Some(StateProblem::Overdue);
    }

    // A delivery reports its own backlog.
    let has_backlog = cx.system.has_backlog.load(Ordering::Relaxed);
    (has_backlog && cx.report.read().active_deliveries.is_empty())
        .then_some(StateProblem::Undelivered)
}
