//! Generates short plans, each with one procedure that writes files, or with one feature.
//!
//! A mixed run spends most of its time on what is unrelated to any given rare state. A short run
//! has three or four members, lasts about a second, and lowers limits to their smallest values.
//! Times are in microseconds.

use super::faults::random_action;
use super::features::{BRIEF, State};
use crate::common::outage;
use crate::common::random::Random;
use crate::common::schedule::actions::AnyAction;
use crate::common::units::{MILLISECOND, SECOND};
use crate::node_sim::schedule::topologies::Shape;
use crate::node_sim::schedule::{Action, Class, Plan, Release, STATE_VERSION, Settings};
use crate::node_sim::schedule::{Voters, streams};

const FOUNDERS: u64 = 3;
const FAULTS_END: u64 = SECOND;
/// The time at which a procedure begins, once the log has some entries.
const BEGINNING: u64 = 300 * MILLISECOND;
/// Long enough for an election.
const ABSENCE: u64 = 500 * MILLISECOND;
/// The client of a procedure's own requests.
const OPERATOR: u64 = 40;

/// Adds the steps of a procedure to a plan.
type Addition = fn(&mut Plan, &mut Random);

/// The procedures that write files, by name. Each plan also appends entries, takes snapshots and
/// compacts its logs.
pub(crate) const PROCEDURES: [(&str, Addition); 11] = [
    ("formation", |plan, _| plan.settings.faults_during_formation = true),
    ("restore", Plan::add_staged_restore),
    ("join", Plan::add_join),
    ("snapshot and compaction", |plan, _| plan.settings.snapshot_entries = 3),
    ("install", Plan::add_install),
    ("truncation", |plan, _| plan.add(BEGINNING, Action::IsolateLeader { lasting: ABSENCE })),
    ("recovery", |plan, random| {
        plan.add(BEGINNING, Action::BackUp { client: OPERATOR, at: founder(random) });
    }),
    ("repair of a log", |plan, random| {
        plan.add(BEGINNING + random.below(ABSENCE), Action::CorruptLog { member: founder(random) });
    }),
    ("repair of a database", Plan::add_database_repair),
    ("readmission", |plan, random| {
        plan.add(BEGINNING, Action::Wipe { member: founder(random), lasting: MILLISECOND });
    }),
    ("upgrade", Plan::add_upgrade),
];

impl Plan {
    /// Returns the name of a seed's procedure, and a plan with that procedure and no other fault.
    /// Consecutive seeds have different procedures.
    pub(crate) fn with_procedure(seed: u64) -> (&'static str, Self) {
        let random = &mut Random::new(seed, streams::PLAN);
        let (name, add) = PROCEDURES[position(seed, PROCEDURES.len())];

        let mut plan = Self::short_cluster(seed, random);
        add(&mut plan, random);
        (name, plan.with_requests(State::Registers, &[]).completed())
    }

    /// Returns a plan with one feature or one procedure, and a few random faults.
    pub(crate) fn short(seed: u64) -> Self {
        let random = &mut Random::new(seed, streams::PLAN);
        let mut plan = Self::short_cluster(seed, random);
        plan.settings.varied_timeouts = random.one_in(2);
        plan.add_few_faults(random);
        plan.add_flaky_disks();

        let turn = position(seed, BRIEF.len() + PROCEDURES.len());
        let mut plan = if let Some(feature) = BRIEF.get(turn) {
            plan.with_requests(feature.state.unwrap_or(State::Registers), &[*feature])
        } else {
            let (_, add) = PROCEDURES[turn - BRIEF.len()];
            add(&mut plan, random);
            plan.with_requests(State::Registers, &[])
        };

        plan.add_failures_and_retries(random);
        if random.one_in(4) {
            plan.add_freeze(random);
        }
        plan.completed()
    }

    /// Generates a small cluster, whose commands soon fill a segment.
    fn short_cluster(seed: u64, random: &mut Random) -> Self {
        let settings = Settings {
            seed,
            short: true,
            faults_end: FAULTS_END,
            voters: Voters::First(FOUNDERS),
            // Handshakes are the largest cost of a short run.
            encrypted: random.one_in(4),
            tick: 30 * MILLISECOND,
            election_ticks: 6,
            heartbeat_ticks: 2,
            snapshot_entries: random.between(5, 10),
            snapshot_chunk_bytes: random.logarithmic(200..=4_000),
            padding: 400,
            ..Settings::default()
        };

        let mut plan = Self { settings, ..Self::default() };
        plan.place_members(3, Shape::OneIsland, random);
        if random.one_in(4) {
            plan.add_witness();
        }
        plan
    }

    /// Adds up to three faults or operator actions of any kind, and in some plans an outage.
    fn add_few_faults(&mut self, random: &mut Random) {
        const CLASSES: [Class; 4] = [Class::Link, Class::Process, Class::Disk, Class::Operator];

        let links = self.linked_pairs();
        for _ in 0..random.between(1, 3) {
            let keywords: Vec<_> = Action::random_keywords(random.pick(&CLASSES)).collect();
            let action = random_action(random.pick(&keywords), self, &links, random);
            let lasting = action.duration().unwrap_or(0).min(FAULTS_END);
            self.add(random.below(FAULTS_END), action.with("lasting", lasting));
        }

        if random.one_in(3) {
            let islands: Vec<_> = self.places.iter().map(|place| place.island).collect();
            let time = random.below(FAULTS_END);
            let faults = outage::generate(&islands, "hang", random);
            self.steps.extend(faults.into_iter().map(|fault| (time, fault)));
        }
    }

    fn add_staged_restore(&mut self, random: &mut Random) {
        self.add_restore(random);
        self.settings.faults_during_formation = true;
    }

    /// Stops a member, and compacts the others' logs meanwhile. A backup also requests a snapshot.
    fn add_install(&mut self, random: &mut Random) {
        let member = founder(random);
        self.add(0, Action::Kill { member, lasting: FAULTS_END });
        for at in (1..=FOUNDERS).filter(|other| *other != member) {
            self.add(BEGINNING + ABSENCE, Action::BackUp { client: OPERATOR + at, at });
        }
    }

    /// Deletes a database, after a compaction of the log from which it could be rebuilt.
    fn add_database_repair(&mut self, random: &mut Random) {
        let member = founder(random);
        self.settings.adversarial_databases = true;
        self.add(BEGINNING, Action::BackUp { client: OPERATOR, at: member });
        self.add(BEGINNING, Action::LoseDatabase { member });
    }

    /// Adds a machine beside member 1, which joins with a ticket or is added by the operator.
    fn add_join(&mut self, random: &mut Random) {
        let member = FOUNDERS + 1;
        self.settings.members = member;
        self.places.push(self.places[0]);

        let action =
            if random.one_in(3) { Action::Add { member } } else { Action::Join { member } };
        self.add(BEGINNING, action);
    }

    /// Upgrades all members from older builds, and then the version of their state.
    fn add_upgrade(&mut self, random: &mut Random) {
        const INTERVAL: u64 = 200 * MILLISECOND;

        self.settings.older_builds = true;
        let state_version = STATE_VERSION.into();
        for member in 1..=FOUNDERS {
            let release = Release::Current;
            let upgrade = Action::Upgrade { member, release, state_version, lasting: MILLISECOND };
            self.add(member * INTERVAL - INTERVAL / 2, upgrade);
        }

        let raise = Action::RaiseVersion { client: OPERATOR, state_version, at: founder(random) };
        self.add(FOUNDERS * INTERVAL + INTERVAL, raise);
    }
}

/// Picks a founder that has data. The last one may be the witness.
const fn founder(random: &mut Random) -> u64 {
    random.between(1, FOUNDERS - 1)
}

/// Returns the position that a seed selects in a list whose items take turns.
fn position(seed: u64, count: usize) -> usize {
    usize::try_from(seed % count as u64).expect("below the count")
}
