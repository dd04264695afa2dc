//! Generates a plan from a seed: a cluster, its faults, and then a few [`features`], whose requests
//! meet the faults. Following *swarm testing* (Groce et al. 2012), each seed omits most features
//! and some kinds of faults, so that the remaining ones interact more often.

mod faults;
mod features;
mod flaky_disks;
mod idle_stretch;
mod overlaps;
mod procedures;
mod requests;
mod retries;
pub(super) mod short;

use super::topologies::Shape;
use super::{Directed, Plan, Quality, Settings, Voters, streams};
use crate::common::random::Random;
use crate::common::schedule::{Mode, has_witness};
use crate::node_sim::schedule::Action;
use faults::{random_faults, state_faults};
use features::State;
use std::ops::RangeInclusive;

/// Actions, each with its time in microseconds.
type Actions = Vec<(u64, Action)>;

/// The member that has the slow clock in [`Mode::BeyondDrift`].
const SLOW_MEMBER: u64 = 1;
/// The lowest and the highest clock rate that leases tolerate, in microseconds per second.
const RATE_MIN: u64 = 900_000;
const RATE_MAX: u64 = 1_100_000;

/// The possible shares of the forwarded frames that each kind of relay fault affects.
const RELAY_FAULT_MILLIONTHS: [u64; 4] = [0, 0, 5_000, 30_000];
/// The origin of a clock is arbitrary. With the third one, a run crosses 2³².
const CLOCK_ORIGINS_MS: [u64; 4] = [0, 500_000, (1 << 32) - 4_000, 900_000_000_000];
const BASE_LATENCY_MICROS: RangeInclusive<u64> = 100..=3_000;

impl Plan {
    /// Generates the plan of a seed: settings, topology, link qualities, faults and client
    /// requests.
    pub(crate) fn generate(seed: u64, mode: Mode) -> Self {
        if mode == Mode::Within
            && (has_witness(seed) || Random::new(seed, streams::HAS_WITNESS).one_in(7))
        {
            return Self::generate_with_witness(seed, mode);
        }
        Self::generate_varied(seed, mode, |_| {})
    }

    /// Like [`generate`](Self::generate), but the plan has a witness for every seed.
    pub(crate) fn generate_with_witness(seed: u64, mode: Mode) -> Self {
        Self::generate_varied(seed, mode, Self::add_witness)
    }

    /// Generates a plan whose members and topology `vary` may change.
    fn generate_varied(seed: u64, mode: Mode, vary: fn(&mut Self)) -> Self {
        let random = &mut Random::new(seed, streams::PLAN);
        let mut plan = Self::random_cluster(seed, mode, random);
        let mut links = plan.linked_pairs();
        plan.qualities = random_qualities(&links, random);

        if mode == Mode::Within {
            plan.vary_membership(random);
            plan.vary_timers(random);
        }

        // A witness may change which members are linked.
        vary(&mut plan);
        if plan.witness().is_some() {
            links = plan.linked_pairs();
            plan.qualities = random_qualities(&links, random);
        }

        plan.extend(random_faults(&plan, &links, mode, random));
        if mode != Mode::Within {
            return plan.with_requests(State::Registers, &[]).completed();
        }

        let (state, features) = features::draw(random);
        plan.add_corruptions_and_crashes(random);
        plan.add_site_failures();

        // The closing scenario of a wide-area plan needs registers.
        if state == State::Registers {
            plan.vary_distance();
        }
        plan.add_start_on_full_disk();
        plan.add_unnoticed_replacement();
        plan.add_outages();
        plan.add_flaky_disks();
        plan.extend(state_faults(&plan, state));

        plan.settings.related_limits = random.one_in(2);
        plan.settings.older_builds = random.one_in(3);
        plan.settings.faults_during_formation = random.one_in(8);
        plan.settings.varied_timeouts = random.one_in(2);
        plan.settings.batchers = random.one_in(3);

        // These faults attach to the steps of the features too.
        let mut plan = plan.with_requests(state, &features);
        plan.add_idle_stretch(random);
        plan.add_overlapping_faults(random);
        if random.one_in(5) {
            plan.add_failures_and_retries(random);
        }
        if random.one_in(2) {
            plan.add_freeze(random);
        }
        plan.completed()
    }

    fn completed(mut self) -> Self {
        self.settings.adversarial_databases = self.uses_databases();
        let witness = self.witness();
        for (_, step) in &mut self.steps {
            // A witness is never a learner for good.
            if let Action::AddLearner { member } = step.action
                && witness == Some(member)
            {
                step.action = Action::Add { member };
            }
            step.normalize();
        }
        self.steps.sort();
        self
    }

    /// Generates the settings, the topology and the clocks of a plan that has no actions yet.
    fn random_cluster(seed: u64, mode: Mode, random: &mut Random) -> Self {
        let mut shape = random.pick(&Shape::GENERATED);
        if has_spare_machine(seed, mode) && random.one_in(2) {
            shape = Shape::OneIsland;
        }

        let mut settings = random_settings(seed, random);
        settings.shape = shape;
        settings.mode = mode;
        if has_spare_machine(seed, mode) {
            settings.members = 4;
        }

        let members = usize::try_from(settings.members).expect("small value");
        let (mut places, closed) = shape.generate(members, random);
        for (member, place) in (1..).zip(&mut places) {
            (place.rate, place.ahead) = random_clock(mode, member, random);
        }

        Self { settings, places, closed, qualities: Vec::new(), steps: Vec::new() }
    }

    /// Gives most plans longer ticks, because most events of a run with the default timers are idle
    /// ticks and heartbeats.
    fn vary_timers(&mut self, random: &mut Random) {
        if random.one_in(10) {
            return;
        }

        let (tick, election_ticks, heartbeat_ticks) =
            random.pick(&[(30_000, 6, 2), (40_000, 5, 2), (25_000, 8, 3)]);
        self.settings.tick = tick;
        self.settings.election_ticks = election_ticks;
        self.settings.heartbeat_ticks = heartbeat_ticks;
    }

    /// Varies the initial membership. In most runs only some members (the founders) bootstrap the
    /// cluster and the others join later, provided that the founders form a valid topology. In some
    /// runs a minority of the founders keeps its logs in memory.
    fn vary_membership(&mut self, random: &mut Random) {
        const FOUNDERS_MIN: u64 = 3;

        let member_count = self.settings.members;
        let has_spare = has_spare_machine(self.settings.seed, Mode::Within);
        if member_count > FOUNDERS_MIN && (has_spare || !random.one_in(3)) {
            self.settings.voters = Voters::First(random.between(FOUNDERS_MIN, member_count - 1));
            if self.validate().is_err() {
                self.settings.voters = Voters::All;
            }
        }

        if !has_spare && random.one_in(3) {
            self.settings.in_memory = random.between(1, (self.founders() - 1) / 2);
        }
    }
}

/// Returns whether a plan has three founders and a fourth machine, all with disks. While one voter
/// is switched off, a scenario can then replace every member that it knows.
fn has_spare_machine(seed: u64, mode: Mode) -> bool {
    mode == Mode::Within && Random::new(seed, streams::HAS_SPARE_MACHINE).one_in(3)
}

/// Generates the settings of a run: cluster size, encryption, relay fault rates, snapshot interval
/// and length of the fault phase.
fn random_settings(seed: u64, random: &mut Random) -> Settings {
    const FAULT_PHASE_MICROS: RangeInclusive<u64> = 2_000_000..=6_000_000;

    let mut rate = || random.pick(&RELAY_FAULT_MILLIONTHS);
    let relays_lose = rate();
    let relays_duplicate = rate();
    let relays_reorder = rate();
    let relays_alter = rate();

    Settings {
        seed,
        members: random.pick(&[3, 3, 3, 3, 3, 4, 5, 5, 5, 6]),
        encrypted: !random.one_in(5),
        relays_lose,
        relays_duplicate,
        relays_reorder,
        relays_alter,
        snapshot_entries: random.logarithmic(6..=60),
        snapshot_chunk_bytes: random.logarithmic(100..=4_000),
        padding: random.logarithmic(30..=400),
        faults_end: random.logarithmic(FAULT_PHASE_MICROS),
        ..Settings::default()
    }
}

/// Generates the rate (clock microseconds per simulated second) and the offset (milliseconds) of a
/// member's clock.
fn random_clock(mode: Mode, member: u64, random: &mut Random) -> (u64, u64) {
    const USUAL_RATES: RangeInclusive<u64> = 950_000..=1_050_000;
    const SLOW_RATES: RangeInclusive<u64> = 250_000..=400_000;
    const DRIFTING_RATES: RangeInclusive<u64> = RATE_MIN..=1_500_000;
    const OFFSET_SPREAD_MS: u64 = 2_000;

    let rate = match mode {
        Mode::Within if random.one_in(4) => random.pick(&[RATE_MIN, RATE_MAX]),
        Mode::Within | Mode::BeyondDisks => random.in_range(USUAL_RATES),
        Mode::BeyondDrift if member == SLOW_MEMBER => random.in_range(SLOW_RATES),
        Mode::BeyondDrift => random.in_range(DRIFTING_RATES),
    };

    let ahead = random.pick(&CLOCK_ORIGINS_MS) + random.below(OFFSET_SPREAD_MS);
    (rate, ahead)
}

/// Generates a random quality for both directions of each link, around a base latency chosen per
/// run.
fn random_qualities(links: &[(u64, u64)], random: &mut Random) -> Vec<Directed> {
    let base_latency = random.logarithmic(BASE_LATENCY_MICROS);

    let mut quality = || Quality {
        latency: random.between(base_latency / 2, base_latency * 2),
        jitter: random.pick(&[base_latency / 10, base_latency, base_latency * 4]),
        slow: random.pick(&[0, 0, 2_000]),
        lost: random.pick(&[0, 0, 500]),
        bandwidth: random.logarithmic(1_000_000..=100_000_000),
        window: random.logarithmic(1 << 10..=128 << 10),
        garbled: 0,
    };

    let directions = links.iter().flat_map(|(one, other)| [(*one, *other), (*other, *one)]);
    directions.map(|(from, to)| Directed { from, to, quality: quality() }).collect()
}
