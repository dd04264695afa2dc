//! The members of both fuzzed clusters: their identities, settings, crashes and snapshots.
//!
//! The clusters share nothing else. Each has its own network and its own checks, and the meaning of
//! a saved input depends on the order in which its cluster delivers and drops messages.

use crate::mutation::bug;
use crate::testing::node::Node;
use crate::{
    Boot, Config, Configuration, Entry, Incarnation, Input, Member, MemberId, NodeId, Switch,
};
use bytes::Bytes;
use std::vec::Vec;

/// The time by which the shared clock advances when one member ticks.
pub(super) const TICK_MILLIS: u64 = 3;

/// The election timeouts of [`Timing::Short`].
const ELECTION_TICKS: [u32; 4] = [6, 6, 4, 10];
pub(super) const ELECTION_TICKS_MAX: usize = 10;

/// The members' timeouts.
#[derive(Clone, Copy)]
pub(super) enum Timing {
    /// Those of [`Config::new`].
    Default,
    /// Timeouts of a few ticks. With half of the seeds, they differ by member and boot.
    Short,
}

impl Timing {
    fn apply(self, config: Config, seed: u64) -> Config {
        let Self::Short = self else { return config };
        let choice = if seed & 32 == 0 { 0 } else { config.me.node.0 + config.boot.0 + seed / 64 };
        let choice = usize::try_from(choice).expect("a small seed") % ELECTION_TICKS.len();
        Config { election_ticks: ELECTION_TICKS[choice], heartbeat_ticks: 2, ..config }
    }
}

/// Starts `count` members that are connected to each other. `seed` selects their settings.
pub(super) fn start_connected(count: u64, seed: u64, timing: Timing) -> Vec<Node> {
    let start = |node| {
        let mut member = Node::seeded(first_id(node), seed, timing);
        for peer in (1..=count).filter(|peer| *peer != node) {
            member.raft.step(Input::Connected(first_id(peer)));
        }
        member
    };
    (1..=count).map(start).collect()
}

/// Returns the configuration in which `nodes` are the voters.
pub(super) fn configuration_of(nodes: &[Node]) -> Configuration {
    Configuration::new(nodes.iter().map(Node::as_member))
}

/// Returns the identity that a member has until its disk is wiped.
const fn first_id(node: u64) -> MemberId {
    MemberId::new(NodeId(node), Incarnation(node * 1000))
}

impl Node {
    /// Starts a member whose settings are derived from the bits of `seed`.
    fn seeded(me: MemberId, seed: u64, timing: Timing) -> Self {
        let configure = move |me, boot: Boot| Config {
            // Without pre-vote, and with one entry per append, leaderships are short and
            // replication is often partial.
            pre_vote: if seed & 1 == 0 { Switch::On } else { Switch::Off },
            check_quorum: if seed & 3 == 3 { Switch::Off } else { Switch::On },
            append_entries_max: if seed & 4 == 0 { 3 } else { 1 },
            inflight_appends_max: 3,
            snapshot_chunk_bytes: if seed & 8 == 0 { 4 } else { 64 },
            snapshot_inflight_bytes_max: 8,
            install_log_bytes_max: if seed & 16 == 0 { 200 } else { 1 << 30 },
            tick_millis: TICK_MILLIS,
            // All clocks have the same rate, so leases can have their maximum length.
            clock_drift_permille: 0,
            ..Config::new(me, boot, seed ^ (boot.0 << 32) ^ (me.node.0 << 8))
        };
        Self::new(me, move |me, boot| timing.apply(configure(me, boot), seed))
    }

    /// Simulates a power cut and a restart. `surviving_seed` selects how many of the writes in
    /// flight reach the disk.
    pub(super) fn crash_and_restart(&mut self, surviving_seed: usize) {
        self.crash(surviving_seed % (self.pending_writes.len() + 1));
        let last_applied = self.durable.entry(self.applied).map(|entry| entry.id);

        // On every second boot, the driver has a record of the commit index.
        let mut stored = self.durable.stored();
        if !self.boots.is_multiple_of(2) {
            stored.committed.extend(last_applied);
        }
        self.restart_from(stored);
    }

    /// Erases the member's disk, and restarts the member as a new incarnation.
    pub(super) fn wipe_and_restart(&mut self) {
        self.wipe();
        bug!(WipedDiskVotesAgain => self.me.incarnation.0 -= 1);
        self.restart();
    }

    /// Saves a snapshot after the applied entry `last`, whose data is `padding` filler bytes and
    /// the entry's index. Returns the input that lets the core compact its log.
    pub(super) fn save_padded_snapshot(&mut self, last: &Entry, padding: usize) -> Input {
        let mut data = std::vec![u8::try_from(padding).expect("a few bytes"); padding];
        data.extend(last.id.index.0.to_le_bytes());
        self.save_snapshot(last, data.into())
    }

    pub(super) fn as_member(&self) -> Member {
        Member { id: self.me, info: Bytes::new() }
    }

    /// Whether the member's disk has ever been wiped.
    pub(super) fn was_wiped(&self) -> bool {
        self.me != first_id(self.me.node.0)
    }
}
