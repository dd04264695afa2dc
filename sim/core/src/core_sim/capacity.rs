//! Derives from the simulated links and disks how fast a cluster without faults could be. Nothing
//! here depends on the members' measurements of their disks. Times are in microseconds.

use super::Simulation;
use super::network::{WINDOW_BYTES, index_of_member};
use crate::checkers::replication::is_quorum;
use crate::common::units::SECOND;
use holm_raft_core::MemberId;

/// The disk jobs that an entry may wait for: a new segment, the sync in progress, and its own sync.
const JOBS_PER_WRITE: u64 = 3;
/// The iterations that send, store and commit an entry.
const ITERATIONS_PER_WRITE: u64 = 3;
/// An upper bound of an entry's size without its padding.
const ENTRY_BYTES: u64 = 100;
/// A leader must yield to a quorum that is this many times as fast. It may yield to one that is
/// twice as fast, but it can only estimate that.
const YIELD_FACTOR: u64 = 3;
/// The error of a time that is measured in ticks.
const RESOLUTION_TICKS: u64 = 2;

impl Simulation {
    /// Returns the latency that `slow-disk` has added to the slowest disk.
    pub(super) fn highest_disk_latency(&self) -> u64 {
        self.members.iter().map(|member| member.disk_latency).max().unwrap_or(0)
    }

    /// Returns the time within which `leader` can apply this many simultaneous writes, or `None` if
    /// it reaches no quorum. Only the links and disks of its fastest quorum count.
    pub(super) fn time_for_writes(&mut self, leader: usize, writes: u64) -> Option<u64> {
        let round_trips = self.round_trips(leader);
        let settings = &self.plan.settings;
        let time_to_store = |member_idx: usize| {
            let disk = JOBS_PER_WRITE * self.longest_disk_job(member_idx);
            Some(round_trips[member_idx]? + disk + ITERATIONS_PER_WRITE * settings.batch_window)
        };

        // The witness counts only without a quorum of data voters, and stores an entry after them.
        let data_quorum = self.quorum_time(|member_idx| {
            time_to_store(member_idx).filter(|_| !self.members[member_idx].is_witness)
        });
        let quorum = match data_quorum {
            Some(time) => time,
            None => 2 * self.quorum_time(time_to_store)?,
        };

        // The first round may fill the window with appends of single entries.
        let window_bytes = WINDOW_BYTES.min(settings.segment_bytes / 2);
        let window_entries = (window_bytes / (ENTRY_BYTES + settings.padding))
            .clamp(1, settings.append_entries_max * settings.inflight_appends_max);
        let rounds = 1 + writes.div_ceil(window_entries);

        // A member applies only the entries on its own disk.
        Some(rounds * quorum.max(time_to_store(leader)?))
    }

    /// Returns whether the disks of a quorum without `leader` are clearly faster than its own.
    pub(super) fn has_faster_quorum(&mut self, leader: usize) -> bool {
        let latency = self.members[leader].disk_latency;
        if latency == 0 {
            return false;
        }

        let round_trips = self.round_trips(leader);
        let others = self.quorum_time(|member_idx| {
            let is_available = member_idx != leader && round_trips[member_idx].is_some();
            is_available.then(|| self.longest_disk_job(member_idx))
        });
        let Some(others) = others else { return false };

        // A priority is worth an election timeout.
        let tick = self.plan.settings.tick;
        let has_priorities =
            self.members.iter().any(|member| member.own_settings.priority.is_some());
        let preference = if has_priorities { self.election_timeout_of(leader) } else { 0 };

        let round_trip = round_trips.into_iter().flatten().max().unwrap_or(0);
        latency > YIELD_FACTOR * (others + RESOLUTION_TICKS * tick + round_trip) + preference
    }

    /// Returns the effective election timeout of a member, or 0 if it is down.
    pub(super) fn election_timeout_of(&self, member_idx: usize) -> u64 {
        const ADAPTED_TIMEOUT_MAX: u64 = 10 * SECOND;

        let member = &self.members[member_idx];
        let Some(running) = &member.running else { return 0 };
        let tick = self.plan.settings.tick;
        let configured = member.own_settings.settings.election_ticks * tick;

        // Only the members that adapt to their links have a priority.
        if member.own_settings.priority.is_none() {
            return configured;
        }

        // A member can't extend its own deadline beyond the manual's range.
        let adapted = u64::from(running.raft.effective_election_ticks()) * tick;
        adapted.min(ADAPTED_TIMEOUT_MAX).max(configured)
    }

    fn longest_disk_job(&self, member_idx: usize) -> u64 {
        self.plan.settings.disk_high + self.members[member_idx].disk_latency
    }

    /// Returns the longest round trip from `leader` to each running member that it reaches.
    fn round_trips(&mut self, leader: usize) -> Vec<Option<u64>> {
        let mut round_trips = vec![None; self.members.len()];
        let mut has_relays = false;
        for (member_idx, member) in self.members.iter().enumerate() {
            if member.is_up()
                && let Some(outbound) = self.network.highest_latency(leader, member_idx)
                && let Some(inbound) = self.network.highest_latency(member_idx, leader)
            {
                round_trips[member_idx] = Some(outbound + inbound);
                has_relays |= member_idx != leader && !self.network.is_usable(leader, member_idx);
            }
        }

        // Except in wide-area runs, a relay's messages queue behind those still on their way to it.
        if has_relays && !self.plan.settings.is_wide_area() {
            let longest = round_trips.iter().flatten().copied().max().unwrap_or(0);
            for round_trip in round_trips.iter_mut().flatten() {
                *round_trip = longest;
            }
        }
        round_trips
    }

    /// Returns the time of the slowest member of the fastest quorum. `time_of` takes a member's
    /// index, and returns `None` if that member does not count.
    fn quorum_time(&self, time_of: impl Fn(usize) -> Option<u64>) -> Option<u64> {
        let is_enough = |limit: &u64| {
            is_quorum(&self.configuration, |id: MemberId| {
                time_of(index_of_member(id.node.0)).is_some_and(|time| time <= *limit)
            })
        };
        (0..self.members.len()).filter_map(&time_of).filter(is_enough).min()
    }
}
