//! Supplies each member with measurements of the path to each connected peer, as a driver does.
//! Until the faults end, some measurements are wrong.

use super::Simulation;
use super::schedule::Interface;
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
        let is_released = self.plan.settings.interface == Interface::Released;
        if !member.ticks.is_multiple_of(INTERVAL_TICKS) || (is_released && !is_adaptive) {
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
        if is_released {
            self.copy_announcements(member_idx);
        }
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

    /// Gives a member the announcements of its adaptive peers. This is for runs with the deprecated
    /// calls, which have no connections to carry them.
    fn copy_announcements(&mut self, member_idx: usize) {
        for peer_idx in (0..self.members.len()).filter(|peer_idx| *peer_idx != member_idx) {
            let peer = &self.members[peer_idx];
            let announces = peer.own_settings.priority.is_some()
                && self.network.measure(self.now, member_idx, peer_idx).is_some();
            let running = peer.running.as_ref().filter(|_| announces);

            let from = peer.me.node;
            let announcement = running.map(|running| running.raft.announcement());
            self.members[member_idx].handle(Input::Announcement { from, announcement });
        }
    }
}
