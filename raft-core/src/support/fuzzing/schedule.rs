//! The steps of a schedule for a `Cluster`.
//!
//! A fuzzer mostly tries short inputs, so one step can do much: it can complete an election, and it
//! says how far the resulting messages travel before the next step. Two bytes can also stand for
//! many pseudorandom steps.

use super::cluster::Cluster;
use super::member::{ELECTION_TICKS_MAX, TICK_MILLIS};
use super::network::{Faults, Members};
use crate::testing::node::FreeSpace;
use crate::{EntryId, Input, PeerLink, Switch, split_mix};
use core::ops::Range;
use std::vec::Vec;

/// The number of kinds of step, which the lower bits of an action select.
const STEP_KINDS: u8 = 32;
/// The number of times that messages are delivered after a step, which the upper bits select.
const HOPS: [usize; 8] = [0, 0, 0, 1, 1, 2, 3, 8];
/// The number of values that select a member.
const MEMBER_CODES: usize = 8;
/// A round-trip time that raises every election timeout.
const LONG_ROUND_TRIP_MILLIS: u64 = 12;

/// The actions that [`expand`] replaces. As steps, they would equal lower actions.
const RANDOM_ACTIONS: Range<u8> = STEP_KINDS..3 * STEP_KINDS;
/// The numbers of steps that may replace one of them.
const RANDOM_STEPS: [usize; 4] = [20, 50, 100, 200];
const STEPS_MAX: usize = 1_000;

/// Returns the actions and targets that `input` encodes. Pseudorandom steps depend only on `seed`
/// and on their own two bytes, so that an edit of the input keeps its other steps.
pub(super) fn expand(seed: u8, input: &[u8]) -> Vec<[u8; 2]> {
    let mut steps = Vec::new();
    for &[action, target] in input.as_chunks().0 {
        if RANDOM_ACTIONS.contains(&action) {
            push_random_steps(&mut steps, u32::from_le_bytes([seed, action, target, 0]).into());
        } else {
            steps.push([action, target]);
        }
    }

    steps.truncate(STEPS_MAX);
    steps
}

/// Appends steps of a random half of the kinds (swarm testing), because some kinds undo others.
fn push_random_steps(steps: &mut Vec<[u8; 2]>, mut state: u64) {
    let kinds = split_mix(&mut state) | 1;
    let [choice, ..] = split_mix(&mut state).to_le_bytes();
    let end = steps.len() + RANDOM_STEPS[usize::from(choice) % RANDOM_STEPS.len()];
    while steps.len() < end {
        let [action, target, ..] = split_mix(&mut state).to_le_bytes();
        if kinds & (1 << (action % STEP_KINDS)) != 0 {
            steps.push([action, target]);
        }
    }
}

impl Cluster {
    /// The action byte of a fault-free step.
    #[cfg(test)]
    pub(crate) const HEALTHY_STEP: u8 = 255;

    /// Executes one step. `action` selects the kind of step and the deliveries after it. `target`
    /// selects a message, a set of members, or a member and a number.
    pub(crate) fn step(&mut self, action: u8, target: u8) {
        let members = Members(target);
        let target = usize::from(target);
        let position = self.select_member(target % MEMBER_CODES);
        let number = target / MEMBER_CODES;

        match action % STEP_KINDS {
            0 => self.deliver(target),
            1 => self.repeat_messages(position),
            2 => self.lose(target),
            3 => self.disturb_connection(position, number),
            4 => self.faults.partitioned = members,
            5 => self.faults.partitioned = Members::only(position),
            6 => self.faults.slow_receivers = Members::only(position),
            7 => self.faults.slow_senders = Members::only(position),
            8 => self.faults.lossy_receivers = Members::only(position),
            9 => self.measure_long_links(position),
            10 => self.end_faults(),

            11 => self.faults.slow_disks = Members::only(position),
            12 => self.acknowledge_some(position, 1 + number % 4),
            13 => self.fill_disk(position),
            14 => self.crash(position, number),
            15 => self.wipe(position),
            16 => self.snapshot(position),
            17 => self.for_each_member(Self::snapshot),

            18 => (0..=number % 4).for_each(|_| self.propose(position)),
            19 => self.strand_entries(number),
            20 => self.read(position),
            21 => self.for_each_member(Self::read_by_lease),

            22 | 23 => self.change(target),
            24 => _ = self.replace(target),
            25 => self.transfer(position),

            26 | 27 => self.elect(position, self.longest_timeout()),
            28 => self.elect(position, number % ELECTION_TICKS_MAX),
            29 => (0..=number).for_each(|_| self.tick(position)),
            30 => self.settle(1 + number % ELECTION_TICKS_MAX),
            _ => self.run(1),
        }

        self.deliver_hops(HOPS[usize::from(action / STEP_KINDS)]);
    }

    /// Selects a member by its position, or by its role if `code` is beyond the positions.
    fn select_member(&self, code: usize) -> usize {
        let count = self.nodes.len();
        let snapshot_receiver = || self.nodes.iter().position(|it| it.durable.partial.is_some());
        let by_role = match code.checked_sub(count) {
            None => None,
            Some(0 | 1) => self.leader(),
            Some(_) => snapshot_receiver().or_else(|| self.leader()),
        };

        // A member without a log does little, so the next member takes its place.
        let mut positions = (code..code + count).map(|position| position % count);
        let by_position = positions.find(|position| self.has_log(*position));
        by_role.or(by_position).unwrap_or_default()
    }

    fn has_log(&self, position: usize) -> bool {
        self.nodes[position].written.last() != EntryId::ZERO
    }

    fn for_each_member(&mut self, action: fn(&mut Self, usize)) {
        for position in 0..self.nodes.len() {
            action(self, position);
        }
    }

    /// Cuts the leader off and gives it new entries, which its successor will lack.
    fn strand_entries(&mut self, selector: usize) {
        let Some(leader) = self.leader() else { return };
        self.faults.partitioned = Members::only(leader);

        if selector.is_multiple_of(2) {
            self.change(selector / 2);
        }
        for _ in 0..=selector % 3 {
            self.propose(leader);
        }
        self.deliver_hops(1);
    }

    /// Ends all faults, and runs the cluster for `ticks` ticks.
    pub(super) fn settle(&mut self, ticks: usize) {
        self.end_faults();
        self.run(ticks);
    }

    /// Ticks all members `ticks` times, and delivers the messages after each tick.
    fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.tick_all();
            self.deliver_hops(HOPS[HOPS.len() - 1]);
        }
    }

    /// Ticks one member. The timers of the others fall behind.
    fn tick(&mut self, position: usize) {
        self.now += TICK_MILLIS;
        self.pass_tick(position);
    }

    fn tick_all(&mut self) {
        self.now += TICK_MILLIS;
        self.for_each_member(Self::pass_tick);
    }

    fn pass_tick(&mut self, position: usize) {
        self.pass_input(position, Input::Tick { now: self.clock(position) });

        // Most ticks cause no work, and polling after each would slow the fuzzer.
        if self.nodes[position].raft.has_output() {
            self.process_output(position);
            self.route_control();
        }
    }

    /// Returns the longest configured election timeout, in ticks.
    fn longest_timeout(&self) -> usize {
        let timeouts = self.nodes.iter().map(|node| node.raft.core.config.election_ticks);
        usize::try_from(timeouts.max().unwrap_or_default()).expect("a few ticks")
    }

    /// Delays all messages for `wait_ticks`, lets one member campaign, and delivers only the
    /// messages of the election. A winner has not replicated anything afterwards.
    fn elect(&mut self, position: usize, wait_ticks: usize) {
        // These timers outlast the wait, so that no rival campaigns.
        let ticks = u32::try_from(3 * ELECTION_TICKS_MAX).expect("a few ticks");
        for node in &mut self.nodes {
            node.raft.step(Input::SetElectionTimeout { ticks });
        }
        for _ in 0..wait_ticks {
            self.tick_all();
        }

        self.handle(position, Input::Campaign);
        self.deliver_election();
    }

    /// Tells a member that its links are long, so that it raises its election timeout.
    fn measure_long_links(&mut self, position: usize) {
        let me = self.nodes[position].me;
        let link = PeerLink { round_trip_millis: LONG_ROUND_TRIP_MILLIS, ..PeerLink::default() };
        let peers = self.nodes.iter().filter(|peer| peer.me != me);
        let links = peers.map(|peer| (peer.me.node, link)).collect();

        self.handle(position, Input::AdaptToLinks(Switch::On));
        self.handle(position, Input::SetIdleHeartbeat { ticks: 8 });
        self.handle(position, Input::Links(links));
    }

    /// Makes one member's disk the only one that is full.
    fn fill_disk(&mut self, position: usize) {
        self.free_disks();
        self.nodes[position].free_space = FreeSpace::ReserveOnly;
    }

    fn free_disks(&mut self) {
        for node in &mut self.nodes {
            if node.free_space == FreeSpace::ReserveOnly {
                node.free_space = FreeSpace::Enough;
            }
        }
    }

    /// Ends all lasting faults of the network and the disks.
    fn end_faults(&mut self) {
        self.faults = Faults::default();
        self.free_disks();
        self.restore_connections();
    }
}
