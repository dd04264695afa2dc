//! Generates a plan from a seed, by swarm testing: each seed enables only a random subset of the
//! fault kinds, at random rates. Some runs have a single kind of fault, and others have all kinds
//! at once.

mod clients;
mod degradation;
mod focus;
mod long_faults;
mod rollbacks;
mod slow_disks;
mod spread;
mod stuck_leaders;
pub(super) mod wide_area;
mod witness;

use super::schedule::{
    Action, Class, Latency, Link, Plan, Recipient, SEED_MAX, Settings, Step, Variation,
};
use super::topology;
use super::topology::FixedTopology;
use crate::common::random::Random;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::value::{FieldType, Value};
use crate::common::schedule::{Mode, Site, has_witness};
use crate::common::units::{MILLISECOND, PERMILLE, SECOND};
use crate::common::{corruption, outage};
use focus::Focus;

// Each decision has its own random stream, so that it does not affect the others.
const MAIN_STREAM: u64 = 1;
const MEMBER_SETTINGS_STREAM: u64 = 11;
const WIDE_AREA_STREAM: u64 = 13;
const WITNESS_STREAM: u64 = 18;
const OUTAGE_STREAM: u64 = 19;
const FEW_FAULTS_STREAM: u64 = 20;
const FAULT_SELECTION_STREAM: u64 = 21;
const ROLLBACK_STREAM: u64 = 23;
const DEGRADATION_STREAM: u64 = 24;
const SPREAD_STREAM: u64 = 25;

/// The shortest disk job of an adversarial run, in microseconds.
const ADVERSARIAL_DISK_MICROS_MIN: u64 = 1;

/// The typical interval between two actions of a kind that the plan's focus makes frequent.
const FREQUENT_GAP: u64 = 300 * MILLISECOND;

impl Plan {
    /// Generates the plan for `seed`.
    pub fn generate(seed: u64, mode: Mode) -> Self {
        if mode == Mode::Within && has_witness(seed) {
            return Self::generate_with_witness(seed, mode);
        }
        Self::generate_with(seed, mode, &Overrides::of_seed(seed, mode)).varied(mode)
    }

    /// Like [`generate`](Self::generate), but the plan has a witness for every seed.
    pub fn generate_with_witness(seed: u64, mode: Mode) -> Self {
        let mut plan = Self::generate_with(seed, mode, &Overrides::of_seed(seed, mode));
        witness::add(&mut plan);
        plan.varied(mode)
    }

    /// Within the fault model, gives some plans wide-area links, reverted disks, adversarial timing
    /// and outages.
    fn varied(mut self, mode: Mode) -> Self {
        if mode == Mode::Within {
            wide_area::vary(&mut self);
            rollbacks::add(&mut self);

            let random = &mut Random::new(self.settings.seed, OUTAGE_STREAM);
            if random.one_in(2) {
                self.settings.adversarial = true;
                self.settings.disk_low = ADVERSARIAL_DISK_MICROS_MIN;
            }
            self.add_outages(random);
        }
        self
    }

    /// Adds up to two outages: faults that persist until the cluster has made progress.
    fn add_outages(&mut self, random: &mut Random) {
        const OUTAGES_MAX: u64 = 2;

        let faults_end = self.settings.faults_end;
        for _ in 0..random.between(0, OUTAGES_MAX) {
            let time = random.between(faults_end / 2, faults_end - 1);
            for fault in self.sample_outage(random) {
                self.steps.push((time, fault));
            }
        }

        self.steps.sort();
    }

    /// Samples the faults of one outage.
    fn sample_outage(&self, random: &mut Random) -> Vec<Step> {
        const NARROW_BYTES_PER_MILLI: u64 = 500;

        let drift = self.settings.drift;
        let mut faults =
            outage::generate::<Action>(&self.islands, "duplicate reorder flap", random);
        for fault in &mut faults {
            // `set` leaves a fault without the key unchanged.
            let clock_rate = random.pick(&[PERMILLE - drift, PERMILLE + drift]);
            fault.action.set("permille", clock_rate.value());
            fault.action.set("bytes", NARROW_BYTES_PER_MILLI.value());
            fault.normalize();
        }
        faults
    }

    /// Generates the plan for `seed` on a fixed topology.
    pub fn generate_on(seed: u64, mode: Mode, fixed: &FixedTopology) -> Self {
        let overrides = Overrides { topology: Some(fixed.clone()), ..Overrides::NONE };
        Self::generate_with(seed, mode, &overrides)
    }

    /// Generates the plan for `seed`, with `overrides` replacing some of the random choices.
    pub fn generate_with(seed: u64, mode: Mode, overrides: &Overrides) -> Self {
        let random = &mut Random::new(seed, MAIN_STREAM);

        let mut settings = sample_settings(seed, random);
        if mode == Mode::BeyondDrift {
            // Let clocks exceed the drift bound, and make leases assume no drift.
            settings.mode = mode;
            settings.drift = 0;
        }

        // The focus is a combination of faults that this run makes frequent.
        let focus = Focus::sample(&mut settings, random);
        overrides.apply(&mut settings, random);

        let (islands, links) = match &overrides.topology {
            Some(fixed) => {
                fixed.apply(&mut settings, random);
                fixed.sample_links(random)
            }
            None => {
                let (numbers, links) = if focus.is_undisturbed(&settings) {
                    topology::one_island(settings.members, random)
                } else {
                    topology::sample(settings.members, settings.voters, random)
                };
                (numbers.into_iter().map(Site::Data).collect(), links)
            }
        };
        fit_election_timeout(&mut settings, &links);

        // In a third of the runs within the clock drift bound, each start of a member samples its
        // own settings.
        if mode == Mode::Within && Random::new(seed, MEMBER_SETTINGS_STREAM).one_in(3) {
            settings.variation = Variation::Settings;
        }

        let mut actions = sample_faults(&settings, &islands, focus, random);
        if overrides.has_few_faults {
            thin_out_faults(&mut actions, &mut settings, focus, seed);
        }

        actions.extend(focus.scenarios(&settings, random));
        actions.extend(sample_operator_actions(&settings, focus, random));
        actions.extend(clients::sample_requests(&settings, focus, random));

        if mode == Mode::Within && !focus.is_undisturbed(&settings) {
            let isolate = |member, lasting| Action::Isolate { member, lasting };
            let kill = |member, lasting| Action::Kill { member, lasting };
            actions.extend(corruption::scenarios(
                seed,
                settings.voters,
                settings.faults_end,
                isolate,
                |member| Action::CorruptLog { member },
                kill,
            ));
        }

        if let Some(faults) = &overrides.faults {
            let is_allowed = |class: Class| !class.is_fault() || faults.contains(&class);
            actions.retain(|(_, action)| is_allowed(action.class()));
        }

        actions.sort();
        let mut plan = Self { settings, islands, links, ..Self::default() };
        plan.extend(actions);
        plan
    }
}

/// Removes most of `faults` and the random message loss, so that the remaining faults meet a
/// working cluster. Keeps more of the kinds on which the run focuses.
fn thin_out_faults(
    faults: &mut Vec<(u64, Action)>,
    settings: &mut Settings,
    focus: Focus,
    seed: u64,
) {
    const FREQUENT_KEPT_ONE_IN: u64 = 2;
    const OTHER_KEPT_ONE_IN: u64 = 12;

    let random = &mut Random::new(seed, FAULT_SELECTION_STREAM);
    faults.retain(|(_, fault)| {
        let is_frequent = focus.is_frequent(fault.keyword());
        random.one_in(if is_frequent { FREQUENT_KEPT_ONE_IN } else { OTHER_KEPT_ONE_IN })
    });
    settings.loss = 0;

    // Enable relaying, except in a run with only scripted faults, whose partitions it would bridge.
    settings.relaying |= !focus.is_undisturbed(settings);
}

/// Scales the election timeout to the network. The timeout must span several round trips on the
/// slowest path, or no leader would stay in office.
fn fit_election_timeout(settings: &mut Settings, links: &[Link]) {
    /// Four round trips.
    const TRAVERSALS: u64 = 8;

    let max_latency = links.iter().map(|link| link.high).max().unwrap_or(0);
    let hops_max = settings.members - 1;
    let ticks_min = TRAVERSALS * max_latency * hops_max / settings.tick;
    settings.election_ticks = settings.election_ticks.max(ticks_min);
}

/// Choices of the caller that replace the random ones when a plan is generated.
#[derive(Clone, Debug)]
pub struct Overrides {
    /// The islands and links.
    pub topology: Option<FixedTopology>,
    /// The number of members, at least 3. A fixed topology takes precedence.
    pub members: Option<u64>,
    /// The number of applied entries between two snapshots.
    pub snapshot_entries: Option<u64>,
    /// The time at which the safety phase ends, in microseconds.
    pub faults_end: Option<u64>,
    /// The classes of faults that may be injected.
    pub faults: Option<Vec<Class>>,
    /// Whether most random faults are left out, so that the others meet a working cluster.
    pub has_few_faults: bool,
}

impl Overrides {
    /// Leaves every choice to the seed.
    pub const NONE: Self = Self {
        topology: None,
        members: None,
        snapshot_entries: None,
        faults_end: None,
        faults: None,
        has_few_faults: false,
    };

    /// Returns a seed's own choices: half of the runs within the fault model get few faults.
    fn of_seed(seed: u64, mode: Mode) -> Self {
        Self {
            has_few_faults: mode == Mode::Within && Random::new(seed, FEW_FAULTS_STREAM).one_in(2),
            ..Self::NONE
        }
    }

    /// Applies the overrides to `settings`, and disables the background faults of excluded classes.
    fn apply(&self, settings: &mut Settings, random: &mut Random) {
        if let Some(members) = self.members {
            settings.members = members;
            // At least 3 members start as voters; the others can be added later.
            settings.voters = (members - random.below(members - 2)).max(3);
        }
        settings.snapshot_entries = self.snapshot_entries.unwrap_or(settings.snapshot_entries);
        settings.faults_end = self.faults_end.unwrap_or(settings.faults_end);

        let Some(faults) = &self.faults else { return };
        // Disable random message loss, duplication and reordering.
        if !faults.contains(&Class::Link) {
            settings.loss = 0;
            settings.duplicates = 0;
            settings.reorders = 0;
        }
        if !faults.contains(&Class::Process) {
            // Keep no member down after the faults have ended.
            settings.keep_down = false;
        }
    }
}

/// Samples the settings of a run. A value that is listed several times is more likely.
fn sample_settings(seed: u64, random: &mut Random) -> Settings {
    // At least three members start as voters. The others can be added later.
    let members = random.pick(&[3, 3, 3, 4, 4, 5, 5, 5, 6, 7]);
    let voters = if random.one_in(3) { members } else { members - random.below(members - 2) };

    let disk_high = random.pick(&[300, 2_000, 4_000, 20_000]);
    let mut settings = Settings {
        members,
        voters: voters.max(3),
        relaying: !random.one_in(4),
        election_ticks: random.pick(&[10, 15, 15, 30]),
        heartbeat_ticks: random.pick(&[2, 3, 3, 5]),
        pre_vote: !random.one_in(3),
        append_entries_max: random.pick(&[1, 3, 8, 64]),
        inflight_appends_max: random.pick(&[1, 3, 16]),
        install_log_bytes_max: random.pick(&[400, 4_096, 1 << 20]),
        snapshot_entries: random.pick(&[5, 20, 40, 200, 1_000]),
        snapshot_chunk_bytes: random.pick(&[40, 100, 4_096]),
        batch_window: random.pick(&[0, 0, 100, 2_000]),
        recent_entries: random.pick(&[0, 8, 64]),
        disk_low: 50,
        disk_high,
        ..Settings::default()
    };

    settings.seed = seed & SEED_MAX;
    settings.variation = random.pick(&[Variation::None, Variation::SnapshotBytes]);
    settings.segment_bytes = random.pick(&[2_048, 4_096, 16_384]);
    settings.drift = random.pick(&[0, 50, 100, 200]);
    settings.padding = random.pick(&[61, 61, 200, 900]);
    settings.keys = random.pick(&[1, 2, 4, 8]);
    settings.latency = random.pick(&[Latency::Uniform, Latency::LongTail, Latency::MostlyLow]);

    // The rates of background message faults, in millionths.
    let zero_or_below =
        |random: &mut Random, max| if random.one_in(2) { 0 } else { random.below(max) };
    settings.loss = zero_or_below(random, 50_000);
    settings.duplicates = zero_or_below(random, 50_000);
    settings.duplicate_delay = random.pick(&[300, 300, 3_000]) * MILLISECOND;
    settings.reorders = zero_or_below(random, 100_000);

    settings.faults_end = random.between(2 * SECOND, 6 * SECOND);
    settings.keep_down = random.one_in(4);
    settings
}

/// Enables a random subset of the fault kinds, and schedules faults of each enabled kind at random
/// times (in microseconds) in the safety phase, the part of a run with faults. `focus` makes some
/// kinds frequent.
fn sample_faults(
    settings: &Settings,
    islands: &[Site],
    focus: Focus,
    random: &mut Random,
) -> Vec<(u64, Action)> {
    const FAULT_FREE_ONE_IN: u64 = 16;
    const CLASS_ENABLED_PERCENT: u64 = 65;
    const KIND_ENABLED_PERCENT: u64 = 45;
    const EARLIEST: u64 = 300 * MILLISECOND;

    // Runs whose clocks exceed the drift bound get only faults that can break leases.
    let exceeds_drift = settings.mode == Mode::BeyondDrift;
    let is_fault_free = random.one_in(FAULT_FREE_ONE_IN) || focus.is_undisturbed(settings);

    let mut actions = Vec::new();
    for class in [Class::Link, Class::Process, Class::Disk, Class::Clock] {
        let is_class_enabled =
            !is_fault_free && !exceeds_drift && random.below(100) < CLASS_ENABLED_PERCENT;
        for word in Action::random_keywords(class) {
            let is_enabled = is_class_enabled && random.below(100) < KIND_ENABLED_PERCENT;
            // Clock drift and isolated leaders are the faults that can break leases.
            let threatens_leases =
                exceeds_drift && ["clock-rate", "isolate-leader"].contains(&word);
            let is_frequent = focus.is_frequent(word);
            if !is_enabled && !threatens_leases && !is_frequent {
                continue;
            }

            // `gap` is the typical interval between two faults of this kind.
            let sampled = random.pick(&[400, 1_000, 2_500]) * MILLISECOND;
            let gap = if is_frequent { FREQUENT_GAP } else { sampled };

            let mut time = random.between(EARLIEST, EARLIEST + gap);
            while time < settings.faults_end {
                let fault = Action::build(word, |key| sample_field(key, settings, islands, random));
                actions.push((time, make_effective(fault, settings)));
                time += random.between(gap / 4, gap * 2);
            }
        }
    }
    actions
}

/// Samples the value of the fault parameter named `key`. `lasting` (the fault's duration) and
/// `period` are in microseconds. Any key that is not listed names a member.
fn sample_field(key: &str, settings: &Settings, islands: &[Site], random: &mut Random) -> Value {
    let number = match key {
        "lasting" if settings.mode == Mode::BeyondDrift => {
            random.between(300 * MILLISECOND, 2 * SECOND)
        }
        "lasting" => {
            let max = random.pick(&[50, 500, 500, 2_000]) * MILLISECOND;
            random.between(10 * MILLISECOND, max)
        }
        "period" => random.between(20 * MILLISECOND, 300 * MILLISECOND),

        "operations" => {
            let max = random.pick(&[12, 60, 400]);
            random.between(1, max)
        }
        // The disk operations between a change of the log's files and a power cut.
        "soon" => random.below(4),
        "cuts" => random.between(1, 15),
        "times" => random.between(2, 5),
        "factor" => random.pick(&[3, 10, 50, 200]),
        "millionths" => random.pick(&[20_000, 200_000, 600_000]),
        "bytes" => random.pick(&[5, 50, 500]),
        "island" => return random.pick(islands).value(),
        "permille" if settings.mode == Mode::BeyondDrift => random.pick(&[250, 400, 1_000, 2_500]),
        "permille" => random.between(PERMILLE - settings.drift, PERMILLE + settings.drift),
        "millis" => random.pick(&[5, 50, 500, 5_000]),
        _ => random.between(1, settings.members),
    };
    Value::Number(number)
}

/// Adjusts a sampled fault so that it has an effect. For example, a partition between a member and
/// itself becomes the isolation of that member.
fn make_effective(fault: Action, settings: &Settings) -> Action {
    match fault {
        // Isolate the leader for one to five election timeouts, so that another leader can be
        // elected.
        Action::IsolateLeader { lasting: duration } if settings.mode == Mode::Within => {
            let timeout = settings.election_ticks * settings.tick;
            Action::IsolateLeader { lasting: timeout + duration % (4 * timeout) }
        }
        Action::Partition { a, b, lasting }
        | Action::HalfOpen { a, b, lasting }
        | Action::Flap { a, b, lasting, .. }
            if a == b =>
        {
            Action::Isolate { member: a, lasting }
        }
        other => other,
    }
}

/// Enables a random subset of the operator actions, and schedules them at random times (in
/// microseconds) before the faults end. `focus` makes some actions frequent.
fn sample_operator_actions(
    settings: &Settings,
    focus: Focus,
    random: &mut Random,
) -> Vec<(u64, Action)> {
    const CLASS_ENABLED_PERCENT: u64 = 60;
    const KIND_ENABLED_PERCENT: u64 = 50;
    const EARLIEST: u64 = 500 * MILLISECOND;

    let is_class_enabled =
        random.below(100) < CLASS_ENABLED_PERCENT && !focus.is_undisturbed(settings);

    let mut actions = Vec::new();
    for word in Action::random_keywords(Class::Operator) {
        let is_frequent = focus.is_frequent(word);
        if !is_frequent && (!is_class_enabled || random.below(100) >= KIND_ENABLED_PERCENT) {
            continue;
        }

        // `gap` is the typical interval between two actions of this kind.
        let sampled = random.pick(&[300, 1_000, 2_500]) * MILLISECOND;
        let gap = if is_frequent { FREQUENT_GAP } else { sampled };

        let mut time = random.between(EARLIEST, EARLIEST + gap);
        while time < settings.faults_end {
            // All keys of an operator action name a member.
            let at = Recipient::Leader;
            let step = Action::build(word, |key| match key {
                "at" => at.value(),
                _ => random.between(1, settings.members).value(),
            });
            if let (Action::Replace { .. }, Some(member)) = (&step, step.field("member")) {
                // Add the future voters as learners first, so that they can catch up. Otherwise
                // most swaps would be refused.
                let lead_time = random.between(100 * MILLISECOND, 400 * MILLISECOND);
                actions.push((time - lead_time, Action::AddLearner { member, at }));
                let next = member % settings.members + 1;
                actions.push((time - lead_time / 2, Action::AddLearner { member: next, at }));
            }

            actions.push((time, step));
            time += random.between(gap / 4, gap * 2);
        }
    }
    actions
}
