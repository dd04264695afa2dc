//! What a leader proposes by itself: marks, as log time moves only with entries, and without them
//! nothing would expire on an idle cluster; and new session keys. `ClockMarks` says when.

use super::Driver;
use crate::state::envelope::{Body, Envelope, Once};
use crate::state::system::Shared;
use holm_raft_core::Event;
use std::sync::Arc;

/// How many ticks pass between two proposals.
const PAUSE_TICKS: u64 = 20;

/// When the leader proposes something by itself.
pub(crate) struct ClockMarks {
    pub(super) system: Arc<Shared>,
    not_before: u64,
    /// The clock at the first tick of the current leadership, in milliseconds.
    leader_since: Option<u64>,
}

impl ClockMarks {
    pub(crate) const fn new(system: Arc<Shared>) -> Self {
        Self { system, not_before: 0, leader_since: None }
    }
}

impl Driver {
    /// On each tick: if this member leads, proposes the command that the system state asks for. If
    /// it is lost, it is proposed again.
    pub(super) fn propose_mark(&mut self, now: u64) {
        if self.raft.leader() != Some(self.me) {
            self.clock_marks.leader_since = None;
            return;
        }
        let led_ms = now.saturating_sub(*self.clock_marks.leader_since.get_or_insert(now));
        let waits = self.ticks < self.clock_marks.not_before;
        let can = self.shutdown.is_none() && !self.health.is_full();
        if waits || !can {
            return;
        }
        let wanted = self.clock_marks.system.wanted(&*self.edges.entropy, led_ms);
        let Some(command) = wanted else { return };
        self.clock_marks.not_before = self.ticks + PAUSE_TICKS;
        let (boot, number) = (self.boot, self.waiting.number());
        let body = Body::System(command.encode());
        let data = Envelope { boot, number, once: Once::Idempotent, body }.encode();
        self.raft.handle(Event::Propose { number, data });
    }
}
