//! The [`Plan`] of a run in the node simulator: the members, which of them may dial each other, the
//! quality of links and clocks, and the scheduled actions. Random values within a run also derive
//! from the plan's seed, so equal plans produce equal runs.

mod generate;
pub(crate) mod limits;
mod ranges;
mod sites;
pub(crate) mod step;
pub(crate) mod streams;
pub(crate) mod topologies;
pub(crate) mod wide_area;

use crate::common::random::Random;
use crate::common::schedule::shrink::Schedule;
use crate::common::schedule::{Mode, Site, settings, summarize};
use crate::node_sim::action::Action;
use holm_runtime::PublicKey;
use holm_runtime::topology::{Island, Link, Member, Topology};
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
    /// The `rate` of a clock without drift.
    pub(crate) const EXACT_RATE: u64 = 1_000_000;

    /// Converts a duration in microseconds on this member's clock to simulated microseconds.
    #[must_use]
    pub const fn to_simulated_micros(&self, micros: u64) -> u64 {
        micros * Self::EXACT_RATE / self.rate
    }
}

/// The quality of a link in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Directed {
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// The quality.
    pub quality: Quality,
}

/// The latency, bandwidth and error rates of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quality {
    /// The minimum latency, in microseconds.
    pub latency: u64,
    /// The maximum additional latency, in microseconds; uniformly distributed.
    pub jitter: u64,
    /// The probability that a write has ten times the latency, in millionths.
    pub slow: u64,
    /// The probability that a packet is lost and retransmitted, in millionths.
    pub lost: u64,
    /// The bandwidth, in bytes per second.
    pub bandwidth: u64,
    /// The number of unread bytes at which writing blocks.
    pub window: u64,
    /// The probability that a bit of a write flips, in millionths. Only the `garble` action sets
    /// it.
    pub garbled: u64,
}

impl Quality {
    /// The default quality of links.
    pub const PLAIN: Self = Self {
        latency: 100,
        jitter: 100,
        slow: 0,
        lost: 0,
        bandwidth: 10_000_000,
        window: 16 << 10,
        garbled: 0,
    };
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
    /// Summarizes the plan by its numbers of members, faults and client operations.
    #[must_use]
    pub fn summary(&self) -> String {
        let class = |(_, action): &(u64, Action)| (action.class(), action.field("client"));
        let classes: Vec<_> = self.happenings.iter().map(class).collect();
        summarize(self.settings.members, &classes)
    }

    /// Returns the numbers of the clients that have scheduled requests.
    #[must_use]
    pub fn clients(&self) -> BTreeSet<u64> {
        self.happenings.iter().filter_map(|(_, action)| action.field("client")).collect()
    }

    /// Builds the plan's [`Topology`]: the members, their islands, and the closed pairs of islands.
    /// `key` returns each member's public key, if it has one.
    #[must_use]
    pub fn topology(&self, key: impl Fn(u64) -> Option<PublicKey>) -> Topology {
        let name = |island: u64| format!("island {island}");
        let member = |(id, place): (u64, &Place)| {
            let address = (place.listens == 1).then(|| address(id));
            let mut member = Member::new(id, name(place.island), address);
            member.key = key(id);
            member.relay = place.relays == 1;
            if Site::of_island(place.island) == Site::Witness { member.witness() } else { member }
        };

        let used_islands: BTreeSet<u64> = self.places.iter().map(|place| place.island).collect();
        let closed = self.closed.iter().filter(|(from, to)| {
            from != to && used_islands.contains(from) && used_islands.contains(to)
        });
        let link = |(from, to): &(u64, u64)| Link { from: name(*from), to: name(*to), dial: false };

        Topology {
            islands: used_islands.iter().map(|island| Island { name: name(*island) }).collect(),
            members: (1..).zip(&self.places).map(member).collect(),
            links: closed.map(link).collect(),
        }
    }

    /// Returns the number of members in the initial configuration. That number is the setting
    /// `voters`, in which 0 means all members.
    #[must_use]
    pub const fn founders(&self) -> u64 {
        let Settings { members, voters, .. } = self.settings;
        if voters == 0 || voters > members { members } else { voters }
    }

    /// Returns the member that is the witness whenever it is in the configuration.
    #[must_use]
    pub fn witness(&self) -> Option<u64> {
        let mut members = (1..).zip(&self.places);
        members.find(|(_, place)| Site::of_island(place.island) == Site::Witness).map(|(id, _)| id)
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
        let link = self.qualities.iter().find(|link| (link.from, link.to) == (from, to));
        link.map_or(Quality::PLAIN, |link| link.quality)
    }

    /// Returns the pairs of members of which at least one may dial the other, with the lower id
    /// first.
    #[must_use]
    pub fn linked_pairs(&self) -> Vec<(u64, u64)> {
        let topology = self.layout();
        let ids = || topology.members.iter().map(|member| member.id);
        let pairs = ids().flat_map(|one| ids().map(move |other| (one, other)));
        let may_link = |one, other| topology.may_dial(one, other) || topology.may_dial(other, one);
        pairs.filter(|(one, other)| one < other && may_link(*one, *other)).collect()
    }

    /// Returns whether every two members have a direct link, so that none needs a relay.
    pub(crate) fn is_full_mesh(&self) -> bool {
        let members = self.settings.members;
        self.linked_pairs().len() as u64 == members * (members - 1) / 2
    }

    /// Returns whether the members keep their registers, if they have any, in databases.
    pub(crate) fn uses_databases(&self) -> bool {
        self.settings.mode() == Mode::Within
            && Random::new(self.settings.seed, streams::USES_DATABASES).one_in(3)
    }

    /// Returns the topology without public keys.
    pub(crate) fn layout(&self) -> Topology {
        self.topology(|_| None)
    }
}

/// The address on which a member listens.
pub(crate) fn address(id: u64) -> String {
    format!("10.0.0.{id}:7600")
}

impl Schedule for Plan {
    type Happening = Action;
    const CALM: &'static [&'static str] =
        &["relays_lose", "relays_repeat", "relays_hold", "relays_alter", "sealed", "in_memory"];

    fn happenings(&mut self) -> &mut Vec<(u64, Action)> {
        &mut self.happenings
    }

    fn value(&mut self, key: &str) -> Option<&mut u64> {
        self.settings.value(key)
    }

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
        plan.validate().is_ok().then_some(plan)
    }

    fn lasting(action: &Action) -> Option<u64> {
        action.duration()
    }

    fn shortened(action: &Action, duration: u64) -> Action {
        action.with("lasting", duration)
    }
}
