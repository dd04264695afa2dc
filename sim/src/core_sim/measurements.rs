//! Supplies the members that adapt to their links with measurements of the path to each peer, and
//! with the peers' announcements, as a driver does. Until the faults end, some measurements are
//! wrong and some announcements are lost.

use super::Simulation;
use holm_raft_core::Input;
use std::collections::BTreeMap;

/// The number of ticks between two measurements.
const INTERVAL_TICKS: u64 = 8;
/// One update in this many is faulty.
const FAULTY_ONE_IN: u64 = 50;
/// The factors by which a faulty update distorts the round-trip times.
const ERROR_FACTORS: [u64; 3] = [0, 0, 3];

impl Simulation {
    /// Periodically gives a member's core the measurements of its links and the peers'
    /// announcements, as the real driver does. A faulty update distorts the round-trip times and
    /// loses the announcements.
    pub(super) fn measure_links(&mut self, member_idx: usize) {
        // Only the members that adapt to their links have a priority.
        let member = &self.members[member_idx];
        if member.own_settings.priority.is_none() || !member.ticks.is_multiple_of(INTERVAL_TICKS) {
            return;
        }

        let random = self.streams.stream(member_idx, self.now);
        let is_faulty = !self.faults_ended && random.one_in(FAULTY_ONE_IN);
        let error_factor = if is_faulty { random.pick(&ERROR_FACTORS) } else { 1 };

        let mut links = BTreeMap::new();
        let mut announcements = Vec::new();
        for (peer_idx, peer) in self.members.iter().enumerate().filter(|(i, _)| *i != member_idx) {
            let link = self.network.measure(self.now, member_idx, peer_idx);
            let connected = peer.running.as_ref().zip(link);
            let announcer = connected.filter(|_| peer.own_settings.priority.is_some());
            announcements.push((peer.me.node, announcer.map(|(peer, _)| peer.raft.announcement())));

            if let Some((_, mut link)) = connected {
                link.round_trip_millis *= error_factor;
                links.insert(peer.me.node, link);
            }
        }

        let Some(running) = &mut self.members[member_idx].running else { return };
        running.raft.step(Input::Links(links));
        if !is_faulty {
            for (node, announcement) in announcements {
                running.raft.step(Input::Announcement { from: node, announcement });
            }
        }
    }
}
