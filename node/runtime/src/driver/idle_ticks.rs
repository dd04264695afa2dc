//! Skips the ticks of an idle test cluster, so that an hour of virtual time takes hundreds of ticks
//! instead of 360,000. A member without an [`Activity`] skips nothing.
//!
//! A request or a fault on any member makes all members tick at the configured rate. Afterwards the
//! pauses between ticks double. The leader also ticks whenever a clock entry is due, so expiries
//! are on time.

use super::context::DiskEvent;
use super::tick_timer::TickTimer;
use super::{Driver, DriverRequest, LoopInput};
use crate::config::activity::{Activity, IDLE_PAUSE_MAX, RECOVERY_TIME_MIN};
use crate::config::time::{deadline_after, millis};
use holm_raft_core::{Index, MemberId, Raft};
use holm_transport::Inbound;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The time for which a cluster stays active after a request, in heartbeat intervals.
const REQUEST_HEARTBEATS: u32 = 2;
/// The time for which a cluster stays active after a fault, in election timeouts.
const RECOVERY_TIMEOUTS: u64 = 10;
/// The minimum of that time for a member with a priority, because a leader observes a preferred
/// member for 10 s before it transfers leadership.
const PRIORITY_RECOVERY_TIME_MIN: Duration = Duration::from_secs(15);

/// The state from which a member of a test cluster schedules its next tick.
pub(super) struct IdleTicks {
    activity: Activity,
    ticked_at: Instant,
    /// The leader in the previous iteration of the event loop.
    leader: Option<MemberId>,
    /// The applied index in the previous iteration of the event loop.
    applied: Index,
}

impl IdleTicks {
    pub(super) fn new(activity: Activity) -> Self {
        activity.extend(RECOVERY_TIME_MIN);
        Self { activity, ticked_at: Instant::now(), leader: None, applied: Index(0) }
    }
}

/// A time without ticks, which ends early if the cluster becomes active.
pub(super) struct Pause {
    activity: Activity,
    end: Instant,
}

/// Waits for the first tick after `pause`. Cancel-safe.
pub(super) async fn next_tick(timer: &mut TickTimer, pause: Option<Pause>) {
    if let Some(pause) = pause {
        tokio::select! {
            biased;
            () = pause.activity.wait_until_active() => {}
            () = sleep_until(pause.end) => {}
        }
    }
    timer.wait().await;
}

impl Driver {
    /// Records a tick, or keeps the cluster active for as long as `input` may need ticks.
    pub(super) fn record_activity(&mut self, input: &LoopInput) {
        let Some(idle) = &mut self.housekeeping.idle_ticks else { return };

        match input {
            LoopInput::Tick => {
                let elapsed_ticks = millis(idle.ticked_at.elapsed()) / millis(self.cx.config.tick);
                idle.ticked_at = Instant::now();
                self.machine.clock_entries.on_ticks_skipped(elapsed_ticks.saturating_sub(1));
            }
            LoopInput::Inbound(Inbound::Up { .. } | Inbound::Down { .. })
            | LoopInput::Disk(DiskEvent::ChunksStored(_) | DiskEvent::Exported(_))
            | LoopInput::Request(DriverRequest::Membership { .. }) => {
                self.stay_active(self.recovery_time());
            }
            LoopInput::Request(_) => self.stay_active(self.request_time()),
            // An idle cluster has messages and syncs too, for its heartbeats and clock entries.
            _ => {}
        }
    }

    /// Returns the pause before the next tick, if the cluster is idle. Called before each iteration
    /// of the event loop.
    pub(super) fn prepare_pause(&mut self) -> Option<Pause> {
        let idle = self.housekeeping.idle_ticks.as_mut()?;
        let activity = idle.activity.clone();
        let ticked_at = idle.ticked_at;
        let previous_leader = std::mem::replace(&mut idle.leader, self.cx.raft.leader());
        let previous_applied = std::mem::replace(&mut idle.applied, self.machine.applier.applied());

        if self.cx.raft.leader() != previous_leader {
            activity.extend(self.recovery_time());
        }
        if self.has_unfinished_work() {
            activity.extend(self.request_time());
        }
        let idle_for = ticked_at.checked_duration_since(activity.idle_from())?;

        // The heartbeat that would carry the commit index may be a minute away.
        self.requests.commit_notifications.send_all(&mut self.cx);

        // Ticks publish the status, which would otherwise be outdated throughout the pause.
        if self.machine.applier.applied() != previous_applied {
            self.publish_status(None);
        }

        let mut end = ticked_at + idle_for.min(IDLE_PAUSE_MAX);
        let clock_entry = self.machine.clock_entries.time_until_due(&self.cx);
        let hint_sync =
            self.log.writer.time_until_hint_sync(&self.cx, self.machine.applier.committed());
        let confirmation = self.machine.confirmations.time_until_due(&self.cx);
        let stamp = self.machine.stamps.stamper.ms_until_due(&self.cx).map(Duration::from_millis);
        for delay in [clock_entry, hint_sync, confirmation, stamp].into_iter().flatten() {
            end = end.min(deadline_after(delay));
        }
        Some(Pause { activity, end })
    }

    /// Whether this member waits for something that ticks retry or time out.
    fn has_unfinished_work(&self) -> bool {
        // Once an outvoted member no longer leads, only a new entry can end its problem.
        let is_settled = self.cx.is_outvoted() && self.cx.raft.leader() != Some(self.cx.me);

        self.requests.has_proposals()
            || self.requests.has_reads()
            || (self.cx.problem.is_some() && !is_settled)
            || self.cx.is_stopping()
            || self.machine.confirmations.is_answered()
            || self.cx.system.has_unsaved_expiry()
    }

    fn stay_active(&self, duration: Duration) {
        if let Some(idle) = &self.housekeeping.idle_ticks {
            idle.activity.extend(duration);
        }
    }

    /// Returns the time for which the cluster stays active after a request.
    fn request_time(&self) -> Duration {
        self.cx.config.tick * self.cx.config.heartbeat_ticks * REQUEST_HEARTBEATS
    }

    /// Returns the time for which the cluster stays active after a fault or a change of leader.
    fn recovery_time(&self) -> Duration {
        let has_priority = self.cx.config.priority != Raft::DEFAULT_PRIORITY;
        let minimum = if has_priority { PRIORITY_RECOVERY_TIME_MIN } else { RECOVERY_TIME_MIN };
        Duration::from_millis(RECOVERY_TIMEOUTS * self.cx.election_timeout_ms()).max(minimum)
    }
}
