//! The [`Plan`] of a run in the node simulator: the members, which of them may dial each other, the
//! quality of links and clocks, and the scheduled actions. Random values within a run also derive
//! from the plan's seed, so equal plans produce equal runs.

use super::action::Action;
use crate::common::schedule::shrink::Schedule;
use crate::compat::numeric::{plan_methods, schedule_methods, settings};
use crate::node_sim::schedule;
use crate::node_sim::schedule::text::FORMAT;
pub use crate::node_sim::schedule::{Directed, Quality};
use holm_runtime::PublicKey;
use holm_runtime::topology::Topology;
use std::collections::BTreeSet;

/// Everything that determines a run of the node simulator.
///
/// [`Plan::generate`] derives a plan from a seed. [`Plan::text`] and [`Plan::parse`] convert it to
/// and from a schedule file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The numeric settings of the run.
    pub settings: Settings,
    /// The island and clock of each member, starting with member 1.
    pub places: Vec<Place>,
    /// Pairs of islands for which members of the first cannot dial members of the second.
    pub closed: Vec<(u64, u64)>,
    /// The quality of links, by direction; all others are [`Quality::PLAIN`].
    pub qualities: Vec<Directed>,
    /// The scheduled actions in time order, each with its time in microseconds.
    pub happenings: Vec<(u64, Action)>,
}

/// A member's position in the topology, and its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The member's island, starting at 1. The member on island 100 is the witness.
    pub island: u64,
    /// 1 if the member accepts connections, 0 if it only dials.
    pub listens: u64,
    /// 1 if the member relays frames for other members, otherwise 0.
    pub relays: u64,
    /// The rate of the member's clock, in microseconds per simulated second.
    pub rate: u64,
    /// The initial offset of the member's clock, in milliseconds.
    pub ahead: u64,
}

impl Place {
    /// Converts a duration in microseconds on this member's clock to simulated microseconds.
    #[must_use]
    pub const fn to_simulated_micros(&self, micros: u64) -> u64 {
        micros * schedule::Place::EXACT_RATE / self.rate
    }
}

settings! {
    /// The seed for random values within the run.
    seed = 0 in 0..=u64::MAX;
    /// The number of machines.
    members = 3 in 1..=64;
    /// The number of founding members; 0 means all. The other machines can be added later.
    voters = 0 in 0..=64;
    /// The number of founding members, counted from the last, that keep their logs in memory. Must
    /// be less than half.
    in_memory = 0 in 0..=64;
    /// 1 if links are encrypted, otherwise 0.
    sealed = 1 in 0..=1;
    /// The kind of topology; only used in the coverage table.
    shape = 0 in 0..=7;
    /// The fraction of frames that relays lose, in millionths.
    relays_lose = 0 in 0..=1_000_000;
    /// The fraction of frames that relays duplicate, in millionths.
    relays_repeat = 0 in 0..=1_000_000;
    /// The fraction of frames that relays hold back, so that others overtake them, in millionths.
    relays_hold = 0 in 0..=1_000_000;
    /// The fraction of frames that relays alter, in millionths. Applies only to encrypted links,
    /// because otherwise an altered frame cannot be detected.
    relays_alter = 0 in 0..=1_000_000;
    /// The node's tick, in microseconds of a member's clock.
    tick = 10_000 in 1_000..=1_000_000;
    /// The value of `Config::election_ticks`.
    election_ticks = 15 in 2..=1_000;
    /// The value of `Config::heartbeat_ticks`.
    heartbeat_ticks = 3 in 1..=100;
    /// The value of `Config::snapshot_entries`; low, so that logs are compacted often.
    snapshot_entries = 8 in 1..=1_000_000;
    /// The value of `Config::snapshot_chunk_bytes`.
    snapshot_chunk_bytes = 100 in 1..=1_048_576;
    /// The value of `Config::segment_bytes`; low, so that a log needs new files while its disk is
    /// full.
    segment_bytes = 4_608 in 4_096..=1_073_741_824;
    /// The timeout of client requests, in microseconds.
    request_timeout = 2_000_000 in 1_000..=60_000_000;
    /// The fault mode. 0: faults stay within what Holm tolerates; 1: clocks drift beyond the bound
    /// that leases assume; 2: the disks of a majority may fail.
    beyond = 0 in 0..=2;
    /// The number of registers. Clients only add to the first half, and only set the rest.
    keys = 4 in 1..=1_000;
    /// The maximum padding of a command, in bytes.
    padding = 100 in 0..=400;
    /// The minimum duration of a disk job, in microseconds.
    disk_low = 50 in 0..=1_000_000;
    /// The maximum duration of a disk job, in microseconds.
    disk_high = 3_000 in 0..=10_000_000;
    /// The end of the fault injection phase, in microseconds. Faults that are in progress run to
    /// their end.
    faults_end = 10_000_000 in 0..=3_600_000_000;
    /// The time that members have to recover after the faults, in microseconds.
    patience = 20_000_000 in 0..=3_600_000_000;
}

impl Plan {
    plan_methods!(schedule::Plan, FORMAT);

    /// Returns the numbers of the clients that have scheduled requests.
    #[must_use]
    pub fn clients(&self) -> BTreeSet<u64> {
        self.decode().clients()
    }

    /// Builds the plan's [`Topology`]: the members, their islands, and the closed pairs of islands.
    /// `key` returns each member's public key, if it has one.
    #[must_use]
    pub fn topology(&self, key: impl Fn(u64) -> Option<PublicKey>) -> Topology {
        self.decode().topology(key)
    }

    /// Returns the number of members in the initial configuration. That number is the setting
    /// `voters`, in which 0 means all members.
    #[must_use]
    pub const fn founders(&self) -> u64 {
        let Settings { members, voters, .. } = self.settings;
        if voters == 0 || voters > members { members } else { voters }
    }

    /// Returns whether a member keeps its log in memory, which the last `in_memory` founders do.
    #[must_use]
    pub const fn is_in_memory(&self, member: u64) -> bool {
        let founders = self.founders();
        member <= founders && member > founders.saturating_sub(self.settings.in_memory)
    }

    /// Returns the initial quality of the link from one member to another.
    #[must_use]
    pub fn quality(&self, from: u64, to: u64) -> Quality {
        self.decode().quality(from, to)
    }

    /// Returns the pairs of members of which at least one may dial the other, with the lower id
    /// first.
    #[must_use]
    pub fn linked_pairs(&self) -> Vec<(u64, u64)> {
        self.decode().linked_pairs()
    }
}

impl Schedule for Plan {
    type Happening = Action;
    const CALM: &'static [&'static str] =
        &["relays_lose", "relays_repeat", "relays_hold", "relays_alter", "sealed", "in_memory"];

    schedule_methods!(happenings);

    fn members(&self) -> u64 {
        self.settings.members
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        let mut plan = self.clone();
        plan.settings.members = members;

        // The founders that keep their logs in memory must remain a minority.
        plan.settings.voters = plan.settings.voters.min(members);
        let minority = plan.founders().saturating_sub(1) / 2;
        plan.settings.in_memory = plan.settings.in_memory.min(minority);

        plan.places.truncate(usize::try_from(members).unwrap_or(usize::MAX));
        plan.qualities.retain(|link| link.from <= members && link.to <= members);
        plan.happenings.retain(|(_, action)| !action.involves_member_above(members));
        plan.decode().validate().is_ok().then_some(plan)
    }
}
