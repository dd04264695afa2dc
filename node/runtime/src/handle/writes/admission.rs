//! Admission control for the built-in store: a member rejects a command that would grow the store
//! beyond any member's memory, or beyond the disks of a quorum.
//!
//! Members have different limits and versions, so `apply` can't enforce a limit deterministically.
//! The proposing member checks each command instead, in one of two ways:
//!
//! - Far from the limit, the member charges an upper bound of the command's growth, which it
//!   computes from the encoded command alone.
//! - If that bound does not fit, the member catches up with a linearizable read, and applies the
//!   command to a clone of the store to measure the growth exactly.

use crate::cluster::error::Error;
use crate::driver::interval_factor;
use crate::handle::admin::store_limits::Announcer;
use crate::handle::member::machine_type::TrialState;
use crate::handle::read::Consistency;
use crate::handle::{Deadline, Handle, WeakHandle};
use crate::state::capacity::{Capacity, Charge};
use crate::state::envelope::{Body, Dedup};
use bytesize::ByteSize;
use holm_raft_core::bug;
use holm_raft_core::limit::{self, Limit};
use holm_state::usage::LimitCause;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The shortest interval at which a member checks the store's size, and whether to announce limits.
const MONITOR_INTERVAL: Duration = Duration::from_millis(500);
/// The longest such interval in a small cluster. Each check lists all members.
const IDLE_MONITOR_INTERVAL_MS: u64 = 2_000;
/// The percentage of the limit below which the warning ends. It lies below the 80% at which the
/// warning begins, so that a store near that mark does not flood the log.
const ALL_CLEAR_PERCENT: u64 = 75;

impl Handle {
    /// Checks a command against the store's size limit without reading the store, and reserves
    /// (charges) an upper bound of its growth. Returns `None` if the command may not fit.
    pub(crate) fn admit_quickly(&self, body: &Body) -> Option<Charge<'_>> {
        let capacity = &self.system.capacity;
        bug!(StoreLimitIgnored => return Some(capacity.no_charge()));

        let growth_max = if capacity.has_limit() {
            body.commands().map(self.machine.growth_max).sum()
        } else {
            0
        };

        match growth_max {
            0 => Some(capacity.no_charge()),
            // Until this member has caught up, the size that it knows may be far too low.
            _ if !capacity.is_current.load(Relaxed) => None,
            _ => capacity.try_charge(growth_max),
        }
    }

    /// Admits a command if it fits, does not grow the store, or is the retry of an applied command.
    /// Waits if the answer depends on other writes in flight. The returned charge reserves the
    /// command's measured growth under the store's size limit.
    pub(crate) async fn admit_exactly(
        &self,
        body: &Body,
        dedup: &Dedup,
        deadline: &Deadline,
    ) -> Result<Charge<'_>, Error> {
        let capacity = &self.system.capacity;
        loop {
            let state = self.current_state(deadline.remaining()).await;
            let state = state.map_err(|error| deadline.not_proposed(error))?;
            let bytes = state.bytes;

            // The retry gets the cached reply of the first attempt.
            if self.system.retries().has_reply(dedup) {
                return Ok(capacity.no_charge());
            }

            let growth = measure(capacity, state, body.clone()).await;
            let usage = capacity.usage();
            let Some((mut limit, node)) = usage.limit_bytes.zip(usage.limit_node) else {
                return Ok(capacity.no_charge());
            };
            if growth == 0 {
                return Ok(capacity.no_charge());
            }

            log_usage(capacity, self.id());
            bug!(StoreLimitHalved => limit /= 2);
            if bytes + growth > limit {
                let error =
                    Error::StoreFull { bytes, growth, limit, node, cause: usage.limit_cause };
                if !capacity.has_rejected.swap(true, Relaxed) {
                    tracing::warn!(node = self.id(), "rejecting writes: {error}");
                }
                return Err(error);
            }

            // The command fits on its own, but other writes in flight may hold the space.
            if let Some(charge) = capacity.try_charge(growth) {
                return Ok(charge);
            }
            if !self.pause_before_retry(deadline).await {
                limit::record_hit(Limit::StoreBytes);
                return Err(Error::Busy { limit: Limit::StoreBytes.name() });
            }
        }
    }

    /// Returns the size and a copy of a state that includes every committed write, and therefore
    /// releases the space that is still reserved for writes whose outcome this member did not see.
    async fn current_state(&self, timeout: Duration) -> Result<TrialState, Error> {
        let unsettled = self.system.capacity.take_unsettled();
        let copy =
            self.read_any(Consistency::Linearizable, timeout, self.machine.copy_for_trial).await?;
        unsettled.settle();
        Ok(copy.value)
    }
}

/// Measures a command's growth on a blocking thread, because a command may change many keys.
async fn measure(capacity: &Capacity, state: TrialState, body: Body) -> u64 {
    // The lock limits these trial runs to one thread.
    let exclusive = capacity.trial_lock.clone().lock_owned().await;
    #[allow(deprecated, reason = "madsim deprecates spawn_blocking and runs it inline")]
    let growth = tokio::task::spawn_blocking(move || {
        let _exclusive = exclusive;
        (state.growth)(body)
    });

    // The task fails only if the runtime is shutting down, or if `apply` would panic too.
    growth.await.unwrap_or(0)
}

/// Logs a warning when the store becomes nearly full, and an all-clear when it no longer is.
fn log_usage(capacity: &Capacity, node: u64) {
    let usage = capacity.usage();
    let Some(percent) = usage.percent() else { return };
    let Some(limit) = usage.limit_bytes else { return };
    let Some(limit_node) = usage.limit_node else { return };

    let describe = || {
        let bytes = ByteSize(usage.bytes);
        let limit = ByteSize(limit);
        format!("{percent}% full ({bytes} of {limit}, the limit of member {limit_node})")
    };
    if usage.is_nearly_full() && !capacity.has_warned.swap(true, Relaxed) {
        let hint = usage.limit_cause.hint();
        tracing::warn!(node, "the store is {}; {hint}", describe());
    } else if percent < ALL_CLEAR_PERCENT && capacity.has_warned.swap(false, Relaxed) {
        capacity.has_rejected.store(false, Relaxed);
        tracing::info!(node, "the store has room again, and is {}", describe());
    }
}

/// Sets this member's limit, and spawns the task that exchanges limits with other members and logs
/// when the store is nearly full.
pub(crate) fn spawn_limit_monitor(node: &Handle, limit: u64) {
    node.set_store_limits(limit, LimitCause::StoreBytesMax, None);

    let weak = WeakHandle::downgrade(node);
    tokio::task::spawn(async move {
        let mut announcer = Announcer::default();
        while let Some(node) = weak.upgrade().filter(|node| node.status.borrow().stopped.is_none())
        {
            // Register first, so that a change during the check causes another one.
            let status_changed = weak.shared.system.status_changed.notified();
            let checked_at = Instant::now();

            // Only a linearizable read reveals the store's size after a start, or after a write
            // with an unknown outcome.
            let capacity = &node.system.capacity;
            let needs_read = !capacity.is_current.load(Relaxed) || capacity.has_unsettled();
            let has_read = needs_read && node.current_state(node.request_timeout()).await.is_ok();

            announcer.announce_changes(&node).await;
            capacity.is_current.fetch_or(has_read, Relaxed);
            log_usage(capacity, node.id());

            // The handle must not keep the member running during the pause.
            drop(node);

            // A commit or a change of the members shows in the status.
            let members = weak.shared.status.borrow().members.len();
            let idle_ms = IDLE_MONITOR_INTERVAL_MS * interval_factor(members);
            let _ = timeout(Duration::from_millis(idle_ms), status_changed).await;
            sleep_until(checked_at + MONITOR_INTERVAL).await;
        }
    });
}
