//! Settings that differ between members and between the starts of one member, as during a rolling
//! change: `OwnSettings`.

use crate::core_world::plan::Settings;
use crate::core_world::random::Random;
use holm_raft_core::{NodeId, Raft};

impl Settings {
    /// The value of `frozen_apart` with which each start draws its own settings.
    pub(in crate::core_world) const PER_MEMBER: u64 = 2;
}

/// The settings of a member's latest start, and its durable record of its lease promise.
#[derive(Default)]
pub(in crate::core_world) struct OwnSettings {
    pub(in crate::core_world) settings: Settings,
    exchanges_promises: bool,
    recorded_millis: u64,
}

impl OwnSettings {
    /// Draws the settings of a start. The plan's election timeout is the shortest that fits the
    /// network, and its drift is that of the clocks, so both only grow.
    pub(super) fn draw(&mut self, plan: &Settings, node: NodeId, seed: u64) {
        self.settings = plan.clone();
        // Some members run a version without promises. Their leases need the shortest timeout.
        self.exchanges_promises = plan.frozen_apart == Settings::PER_MEMBER
            && !Random::new(plan.seed, 100 + node.0).one_in(6);
        if !self.exchanges_promises {
            return;
        }
        let (own, mut random) = (&mut self.settings, Random::new(seed, 12));
        // Without pre-votes, a member with a stale log and a short timeout would keep raising the
        // term before any other member campaigns.
        if plan.pre_vote == 1 {
            own.election_ticks *= random.pick(&[1, 1, 2, 4]);
        }
        own.heartbeat_ticks =
            random.between(plan.heartbeat_ticks.div_ceil(2), plan.heartbeat_ticks);
        own.drift = (plan.drift + random.pick(&[0, 0, 100])).min(900);
        for value in [
            &mut own.append_entries_max,
            &mut own.inflight_appends_max,
            &mut own.install_log_bytes_max,
            &mut own.snapshot_entries,
            &mut own.snapshot_chunk_bytes,
        ] {
            *value *= random.pick(&[1, 1, 3]);
        }
    }

    /// Records the promise of a new core, as the node does at its start.
    pub(super) fn record_promise(&mut self, raft: &mut Raft) {
        if self.exchanges_promises {
            self.recorded_millis = self.recorded_millis.max(raft.promise_millis());
            raft.exchange_promises(self.recorded_millis);
        }
    }

    /// Lowers the record once the earlier promise has expired.
    pub(super) fn tick(&mut self, raft: &Raft) {
        if self.exchanges_promises && !raft.keeps_earlier_promise() {
            self.recorded_millis = raft.promise_millis();
        }
    }
}
