//! Supplies the members that adapt to their links with measurements of the path to each peer, and
//! with the peers' announcements, as a driver does. Until the faults end, some measurements are
//! wrong and some announcements are lost.

use super::Simulation;
use holm_raft_core::PeerLink;

/// The number of ticks between two measurements.
const INTERVAL_TICKS: u64 = 8;

impl Simulation {
    /// Updates a member's measurements and announcements, if an update is due before this tick.
    pub(super) fn measure_links(&mut self, member_idx: usize) {
        let member = &self.members[member_idx];
        if member.own_settings.priority.is_none() || !member.ticks.is_multiple_of(INTERVAL_TICKS) {
            return;
        }
        let random = self.streams.stream(member_idx, self.now);
        let is_faulty = !self.faults_ended && random.one_in(50);
        let error_factor = if is_faulty { random.pick(&[0, 0, 3]) } else { 1 };
        let (mut links, mut announcements) = (Vec::new(), Vec::new());
        for (peer_idx, peer) in self.members.iter().enumerate().filter(|(i, _)| *i != member_idx) {
            let link = self.network.measure(self.now, member_idx, peer_idx);
            let connected = peer.running.as_ref().zip(link);
            let announcer = connected.filter(|_| peer.own_settings.priority.is_some());
            announcements.push((peer.me.node, announcer.map(|(peer, _)| peer.raft.announcement())));
            links.extend(connected.map(|(_, mut link): (_, PeerLink)| {
                link.round_trip_millis *= error_factor;
                (peer.me.node, link)
            }));
        }
        let Some(running) = &mut self.members[member_idx].running else { return };
        running.raft.set_links(links);
        for (node, announcement) in announcements.into_iter().filter(|_| !is_faulty) {
            running.raft.set_announcement(node, announcement);
        }
    }
}
