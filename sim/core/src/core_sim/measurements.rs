//! Supplies each member with measurements of the path to each connected peer, as a driver does.
//! Until the faults end, some measurements are wrong.

use super::Simulation;
use crate::common::units::MILLISECOND;
use holm_raft_core::Input;
use std::collections::BTreeMap;

/// The number of ticks between two measurements, unless a route changes.
const INTERVAL_TICKS: u64 = 8;
/// One update in this many is faulty.
const FAULTY_ONE_IN: u64 = 50;
/// The factors by which a faulty update distorts the round-trip times.
const ERROR_FACTORS: [u64; 3] = [0, 0, 3];

impl Simulation {
    /// Periodically gives a member's core the measurements of its links.
    pub(super) fn measure_links(&mut self, member_idx: usize) {
        // Only the members that adapt to their links have a priority.
        let member = &self.members[member_idx];
        let is_adaptive = member.own_settings.priority.is_some();
        if !member.ticks.is_multiple_of(INTERVAL_TICKS) {
            return;
        }

        if is_adaptive {
            let random = self.streams.stream(member_idx, self.now);
            if !self.faults_ended && random.one_in(FAULTY_ONE_IN) {
                let error_factor = random.pick(&ERROR_FACTORS);
                return self.report_links(member_idx, error_factor);
            }
        }

        self.report_links(member_idx, 1);
    }

    /// Reports a member's links to its core, with round-trip times multiplied by `error_factor`.
    pub(super) fn report_links(&mut self, member_idx: usize, error_factor: u64) {
        let connections = &self.members[member_idx].connections;

        let mut links = BTreeMap::new();
        for (peer_idx, peer) in self.members.iter().enumerate() {
            if peer_idx != member_idx
                && peer.running.is_some()
                && let Some(mut link) = self.network.measure(self.now, member_idx, peer_idx)
            {
                link.round_trip_millis *= error_factor;
                if let Some(connection) = connections.get(peer_idx) {
                    link.silence_millis = (self.now - connection.heard_at) / MILLISECOND;
                }
                links.insert(peer.me.node, link);
            }
        }

        self.members[member_idx].handle(Input::Links(links));
    }
}
