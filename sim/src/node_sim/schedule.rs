//! The [`Plan`] of a run in the node simulator: the members, which of them may dial each other, the
//! quality of links and clocks, and the scheduled actions. Random values within a run also derive
//! from the plan's seed, so equal plans produce equal runs.

pub(crate) mod call;
pub(crate) mod enumeration;
mod generate;
mod scenario;
mod settings;
mod sites;
pub(crate) mod streams;
pub(crate) mod text;
pub(crate) mod topologies;
mod validate;
pub(crate) mod wide_area;

use crate::common::random::Random;
pub(crate) use crate::common::schedule::Class;
use crate::common::schedule::settings::AnySettings;
use crate::common::schedule::shrink::Schedule;
use crate::common::schedule::{Mode, Site, step, summarize};
pub(crate) use action::{
    Action, BatchApi, Release, SplitCause, StagedFile, StagingMistake, StateFault,
};
use holm_runtime::PublicKey;
use holm_runtime::topology::{Island, Link, Member, Topology};
use holm_sim_core::node_schedule::action;
#[cfg(madsim)]
pub(crate) use holm_sim_core::node_schedule::limits;
pub(crate) use scenario::Scenario;
pub(crate) use settings::{CallFault, Settings, Voters};
use std::collections::BTreeSet;

pub(crate) type Step = step::Step<Action>;

/// The newest version of the simulated state machine.
pub(crate) const STATE_VERSION: u32 = 3;
/// The shortest tick of the runs with faults of minutes or hours, in microseconds.
const LONG_TICK: u64 = 200_000;

/// Everything that determines a run of the node simulator.
///
/// [`Plan::generate`] derives a plan from a seed. [`Plan::text`] and [`Plan::parse`] convert it to
/// and from a schedule file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) settings: Settings,
    /// The island and clock of each member, starting with member 1.
    pub(crate) places: Vec<Place>,
    /// Pairs of islands for which members of the first cannot dial members of the second.
    pub(crate) closed: Vec<(Site, Site)>,
    /// The quality of links, by direction; all others are [`Quality::PLAIN`].
    pub(crate) qualities: Vec<Directed>,
    /// The scheduled actions in time order, each with its time in microseconds.
    pub(crate) steps: Vec<(u64, Step)>,
}

/// A member's position in the topology, and its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) island: Site,
    /// Whether the member accepts connections, or only dials.
    pub(crate) listens: bool,
    /// Whether the member relays frames for other members.
    pub(crate) relays: bool,
    /// The rate of the member's clock, in microseconds per simulated second.
    pub(crate) rate: u64,
    /// The initial offset of the member's clock, in milliseconds.
    pub(crate) ahead: u64,
}

impl Place {
    /// The `rate` of a clock without drift.
    pub(crate) const EXACT_RATE: u64 = 1_000_000;
    /// A member that listens, relays and has an exact clock.
    pub(crate) const PLAIN: Self = Self {
        island: Site::Data(1),
        listens: true,
        relays: true,
        rate: Self::EXACT_RATE,
        ahead: 0,
    };

    /// Converts a duration in microseconds on this member's clock to simulated microseconds.
    #[cfg(madsim)]
    pub(crate) const fn to_simulated_micros(self, micros: u64) -> u64 {
        micros * Self::EXACT_RATE / self.rate
    }
}

/// The quality of a link in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Directed {
    /// The sender.
    pub(crate) from: u64,
    /// The receiver.
    pub(crate) to: u64,
    /// The quality.
    pub(crate) quality: Quality,
}

/// The latency, bandwidth and error rates of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quality {
    /// The minimum latency, in microseconds.
    pub(crate) latency: u64,
    /// The maximum additional latency, in microseconds; uniformly distributed.
    pub(crate) jitter: u64,
    /// The probability that a write has ten times the latency, in millionths.
    pub(crate) slow: u64,
    /// The probability that a packet is lost and retransmitted, in millionths.
    pub(crate) lost: u64,
    /// The bandwidth, in bytes per second.
    pub(crate) bandwidth: u64,
    /// The number of unread bytes at which writing blocks.
    pub(crate) window: u64,
    /// The probability that a bit of a write flips, in millionths. Only an action sets it.
    pub(crate) garbled: u64,
}

impl Quality {
    /// The default quality of links.
    pub(crate) const PLAIN: Self = Self {
        latency: 100,
        jitter: 100,
        slow: 0,
        lost: 0,
        bandwidth: 10_000_000,
        window: 16 << 10,
        garbled: 0,
    };
}

impl Plan {
    /// Appends an action at a time in microseconds. The caller must sort the steps afterwards.
    pub(crate) fn add(&mut self, time: u64, action: Action) {
        self.steps.push((time, action.into()));
    }

    /// Like [`add`](Self::add), for several actions.
    pub(crate) fn extend(&mut self, actions: impl IntoIterator<Item = (u64, Action)>) {
        for (time, action) in actions {
            self.add(time, action);
        }
    }

    /// Summarizes the plan by its numbers of members, faults, operator actions and requests.
    pub(crate) fn summary(&self) -> String {
        let actions = self.steps.iter().map(|(_, step)| &step.action);
        let classes: Vec<_> =
            actions.map(|action| (action.class(), action.field("client"))).collect();
        summarize(self.settings.members, &classes)
    }

    /// Returns the numbers of the clients that have scheduled requests.
    #[cfg(madsim)]
    pub(crate) fn clients(&self) -> BTreeSet<u64> {
        self.steps.iter().filter_map(|(_, Step { action, .. })| action.field("client")).collect()
    }

    /// Builds the plan's [`Topology`]: the members, their islands, and the closed pairs of islands.
    /// `key` returns each member's public key, if it has one.
    pub(crate) fn topology(&self, key: impl Fn(u64) -> Option<PublicKey>) -> Topology {
        let name = |site: Site| format!("island {}", site.island());
        let member = |(id, place): (u64, &Place)| {
            let address = place.listens.then(|| address(id));
            let mut member = Member::new(id, name(place.island), address);
            member.key = key(id);
            member.relay = place.relays;
            if place.island == Site::Witness { member.witness() } else { member }
        };

        let used_islands: BTreeSet<Site> = self.places.iter().map(|place| place.island).collect();
        let closed = self.closed.iter().filter(|(from, to)| {
            from != to && used_islands.contains(from) && used_islands.contains(to)
        });
        let link =
            |(from, to): &(Site, Site)| Link { from: name(*from), to: name(*to), dial: false };

        Topology {
            islands: used_islands.iter().map(|island| Island { name: name(*island) }).collect(),
            members: (1..).zip(&self.places).map(member).collect(),
            links: closed.map(link).collect(),
        }
    }

    /// Returns the number of members in the initial configuration.
    pub(crate) const fn founders(&self) -> u64 {
        let Settings { members, voters, .. } = self.settings;
        match voters {
            Voters::First(count) if count < members => count,
            _ => members,
        }
    }

    /// Returns the member that is the witness whenever it is in the configuration.
    pub(crate) fn witness(&self) -> Option<u64> {
        let mut members = (1..).zip(&self.places);
        members.find(|(_, place)| place.island == Site::Witness).map(|(id, _)| id)
    }

    /// Returns whether a member keeps its log in memory, which the last `in_memory` founders do.
    pub(crate) const fn is_in_memory(&self, member: u64) -> bool {
        let founders = self.founders();
        member <= founders && member > founders.saturating_sub(self.settings.in_memory)
    }

    /// Returns the initial quality of the link from one member to another.
    #[cfg(madsim)]
    pub(crate) fn quality(&self, from: u64, to: u64) -> Quality {
        let link = self.qualities.iter().find(|link| (link.from, link.to) == (from, to));
        link.map_or(Quality::PLAIN, |link| link.quality)
    }

    /// Returns the pairs of members of which at least one may dial the other, with the lower id
    /// first.
    pub(crate) fn linked_pairs(&self) -> Vec<(u64, u64)> {
        let topology = self.layout();
        let ids = || topology.members.iter().map(|member| member.id);
        let pairs = ids().flat_map(|one| ids().map(move |other| (one, other)));
        let may_link = |one, other| topology.may_dial(one, other) || topology.may_dial(other, one);
        pairs.filter(|(one, other)| one < other && may_link(*one, *other)).collect()
    }

    pub(crate) const fn is_wide_area(&self) -> bool {
        self.settings.wide_area
    }

    /// Returns whether the members' ticks are so long that minutes are cheap to simulate.
    pub(crate) const fn has_long_ticks(&self) -> bool {
        self.settings.tick >= LONG_TICK
    }

    /// Returns whether any step has the action with this keyword.
    pub(crate) fn has_action(&self, keyword: &str) -> bool {
        self.steps.iter().any(|(_, step)| step.action.keyword() == keyword)
    }

    /// Returns the fields of each `restore` step. A valid plan has at most one.
    pub(crate) fn restores(&self) -> impl Iterator<Item = (StagedFile, StagingMistake)> {
        self.steps.iter().filter_map(|(_, step)| match step.action {
            Action::Restore { file, mistake } => Some((file, mistake)),
            _ => None,
        })
    }

    /// Returns the interval at which a monitor samples the members.
    #[cfg(madsim)]
    pub(crate) fn sample_interval(&self) -> std::time::Duration {
        const MICROS_MIN: u64 = 100_000;

        std::time::Duration::from_micros(MICROS_MIN.max(2 * self.settings.tick))
    }

    /// Returns whether every two members have a direct link, so that none needs a relay.
    pub(crate) fn is_full_mesh(&self) -> bool {
        let members = self.settings.members;
        self.linked_pairs().len() as u64 == members * (members - 1) / 2
    }

    /// Returns whether the members keep their registers, if they have any, in databases.
    pub(crate) fn uses_databases(&self) -> bool {
        let needs_database = |keyword| self.has_action(keyword);
        let is_wanted = if self.settings.exact {
            self.settings.adversarial_databases
                || ["hang-save", "fail-save", "lose-database"].into_iter().any(needs_database)
        } else {
            self.settings.short && self.settings.adversarial_databases
                || Random::new(self.settings.seed, streams::USES_DATABASES).one_in(3)
        };

        // A simulated database crashes at random, which would spoil a measurement.
        self.settings.mode == Mode::Within && self.is_mixed() && is_wanted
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
    type Happening = Step;
    const CALM: &'static [&'static str] = &[
        "related_limits",
        "adversarial_databases",
        "older_builds",
        "faults_during_formation",
        "varied_timeouts",
        "batchers",
        "retry_period",
        "call_fault",
        "relays_lose",
        "relays_duplicate",
        "relays_reorder",
        "relays_alter",
        "encrypted",
        "in_memory",
    ];

    fn happenings(&mut self) -> &mut Vec<(u64, Step)> {
        &mut self.steps
    }

    fn value(&mut self, key: &str) -> Option<&mut u64> {
        match key {
            "seed" => Some(&mut self.settings.seed),
            "faults_end" => Some(&mut self.settings.faults_end),
            _ => None,
        }
    }

    fn disable(&mut self, key: &str) {
        self.settings.disable(key);
    }

    fn members(&self) -> u64 {
        self.settings.members
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        let mut plan = self.clone();
        plan.settings.members = members;

        // The founders that keep their logs in memory must remain a minority.
        if let Voters::First(count) = &mut plan.settings.voters {
            *count = members.min(*count);
        }
        let minority = plan.founders().saturating_sub(1) / 2;
        plan.settings.in_memory = plan.settings.in_memory.min(minority);

        plan.places.truncate(usize::try_from(members).unwrap_or(usize::MAX));
        plan.qualities.retain(|link| link.from <= members && link.to <= members);
        plan.steps.retain(|(_, Step { action, .. })| !action.involves_member_above(members));
        plan.validate().is_ok().then_some(plan)
    }

    fn lasting(step: &Step) -> Option<u64> {
        step.action.duration().filter(|_| !step.is_persistent)
    }

    fn shortened(step: &Step, duration: u64) -> Step {
        Step { action: step.action.with("lasting", duration), ..*step }
    }
}
