//! Carries each member's announcements to its connected peers, as a node does after each tick.
//!
//! A connection is reliable and ordered, so an announcement takes the latency of its route, and
//! waits while that route is half-open. It uses no random value, and does not appear in traces.

use super::Simulation;
use crate::common::units::MILLISECOND;
use holm_raft_core::{Announcement, Input};
use std::collections::VecDeque;

/// The announcements on one connection.
#[derive(Default)]
pub(super) struct Announcements {
    last_sent: Option<Announcement>,
    /// Each with the time of its arrival.
    in_transit: VecDeque<(u64, Announcement)>,
}

impl Simulation {
    /// Sends a member's announcement to the recipients for which it is new.
    pub(super) fn announce(&mut self, from: usize) {
        let Some(running) = &self.members[from].running else { return };
        let announcement = running.raft.announcement();

        for to in 0..self.members.len() {
            let Some(connection) = self.members[to].connections.get(from) else { continue };
            let is_new = connection.announcements.last_sent != Some(announcement);
            if !is_new || !self.is_recipient(from, to, announcement) {
                continue;
            }

            if let Some(latency) = self.network.highest_latency(from, to)
                && let Some(connection) = self.members[to].connections.get_mut(from)
            {
                connection.announcements.last_sent = Some(announcement);
                connection.announcements.in_transit.push_back((self.now + latency, announcement));
            }
        }
    }

    /// A member tells its leader and the voters. A learner that has a leader tells only the leader.
    /// A voter without a leader tells all peers of a slow disk.
    fn is_recipient(&self, from: usize, to: usize, announcement: Announcement) -> bool {
        let Some(running) = &self.members[from].running else { return false };
        let recipient = self.members[to].me;
        let is_from_voter = running.raft.configuration().is_voter(self.members[from].me);
        let is_to_voter = running.raft.configuration().is_voter(recipient);
        let is_slow = announcement.sync_millis > Some(self.plan.settings.tick / MILLISECOND);

        match running.raft.leader() {
            Some(leader) => leader == recipient || (is_from_voter && is_to_voter),
            None => is_to_voter || (is_from_voter && is_slow),
        }
    }

    /// Passes the announcements that have arrived to a member's core.
    pub(super) fn receive_announcements(&mut self, to: usize) {
        for from in 0..self.members.len() {
            let sender = self.members[from].me.node;
            let member = &mut self.members[to];

            while let Some(connection) = member.connections.get_mut(from)
                && let Some(&(arrives_at, announcement)) =
                    connection.announcements.in_transit.front()
                && arrives_at <= self.now
            {
                connection.announcements.in_transit.pop_front();
                member
                    .handle(Input::Announcement { from: sender, announcement: Some(announcement) });
            }
        }
    }
}
