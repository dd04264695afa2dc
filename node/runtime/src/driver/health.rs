//! The health of a disk that has not failed: `Health` knows since when it is full, and for how long
//! a write has been waiting to become durable, and logs both now and then.

use super::Driver;
use crate::cluster::status::{DiskState, DiskStatus};
use std::time::Duration;

/// How many milliseconds pass between two log lines about the same trouble.
const LINES_MS: u64 = 10_000;

/// The state of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    now: u64,
    full_since: Option<u64>,
    stalled_for: u64,
    /// When the present trouble was last logged.
    logged: Option<u64>,
}

impl Health {
    pub(super) const fn is_full(&self) -> bool {
        self.full_since.is_some()
    }

    /// Whether a write has been waiting for at least this long to become durable.
    pub(super) fn has_stalled_for(&self, long: Duration) -> bool {
        u128::from(self.stalled_for) >= long.as_millis()
    }

    pub(super) const fn status(&self) -> DiskStatus {
        match (self.full_since, self.stalled_for) {
            (Some(since), _) => DiskStatus { state: DiskState::Full, for_ms: self.now - since },
            (None, 0) => DiskStatus { state: DiskState::Ok, for_ms: 0 },
            (None, for_ms) => DiskStatus { state: DiskState::Stalled, for_ms },
        }
    }

    /// Whether to log the current problem now. This limits the rate of log lines.
    fn logs(&mut self) -> bool {
        let due = self.logged.is_none_or(|logged| self.now - logged >= LINES_MS);
        if due {
            self.logged = Some(self.now);
        }
        due
    }
}

impl Driver {
    /// On each tick.
    pub(super) fn check_disk(&mut self, now: u64) {
        let health = &mut self.health;
        health.now = health.now.max(now);
        let patience = self.config.tick * self.config.election_ticks;
        let stalled_for = self.wal.stalled_for(health.now);
        let stalls = u128::from(stalled_for) >= patience.as_millis();
        let node = self.config.node;
        if stalls && health.logs() {
            tracing::warn!(
                node,
                for_ms = stalled_for,
                "the disk is stalled: a write is not durable yet"
            );
        }
        if health.stalled_for > 0 && !stalls {
            tracing::info!(node, "the disk works again");
        }
        health.stalled_for = if stalls { stalled_for } else { 0 };
        if !stalls && !health.is_full() {
            health.logged = None;
        }
    }

    /// The log has refused a write for lack of room.
    pub(super) fn no_room(&mut self, error: &str) {
        let health = &mut self.health;
        health.full_since.get_or_insert(health.now);
        if health.logs() {
            let (node, for_ms) = (self.config.node, health.status().for_ms);
            tracing::warn!(
                node,
                for_ms,
                error,
                "no room for the log; until there is, this member takes no proposals"
            );
        }
    }

    /// The log has taken all writes.
    pub(super) fn has_room(&mut self) {
        if let Some(since) = self.health.full_since.take() {
            self.health.logged = None;
            let (node, for_ms) = (self.config.node, self.health.now - since);
            tracing::info!(node, for_ms, "there is room on the disk again");
        }
    }
}
