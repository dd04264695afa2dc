//! Generates a plan from a seed, by swarm testing: each seed enables only a random subset of the
//! fault kinds, at random rates. Some runs have a single kind of fault, and others have all kinds
//! at once.

mod focus;
mod wide_area;
mod witness;

use super::action::{Action, Class};
use super::plan::{Latency, Link, Plan, Settings, Variation};
use super::topology;
use super::topology::FixedTopology;
use crate::common::random::Random;
use crate::common::schedule::{Mode, has_witness};
use crate::common::{corruption, outage};
use focus::Focus;

impl Plan {
    /// Generates the plan for `seed`.
    #[must_use]
    pub fn generate(seed: u64, mode: Mode) -> Self {
        if mode == Mode::Within && has_witness(seed) {
            return Self::generate_with_witness(seed, mode);
        }
        Self::generate_with(seed, mode, &Overrides::of_seed(seed, mode)).varied(mode)
    }

    /// Like [`generate`](Self::generate), but the plan has a witness for every seed.
    #[must_use]
    pub fn generate_with_witness(seed: u64, mode: Mode) -> Self {
        let mut plan = Self::generate_with(seed, mode, &Overrides::of_seed(seed, mode));
        witness::add(&mut plan);
        plan.varied(mode)
    }

    fn varied(mut self, mode: Mode) -> Self {
        if mode == Mode::Within {
            wide_area::vary(&mut self);
            let random = &mut Random::new(self.settings.seed, 19);
            if random.one_in(2) {
                self.settings.make_adversarial();
            }
            self.add_outages(random);
        }
        self
    }

    fn add_outages(&mut self, random: &mut Random) {
        let Settings { faults_end, drift, .. } = self.settings;
        for _ in 0..random.below(3) {
            let time = random.between(faults_end / 2, faults_end - 1);
            for fault in
                outage::generate(&self.islands, "repeat reorder flap", Action::from_fields, random)
            {
                let fault = fault.with("permille", random.pick(&[1_000 - drift, 1_000 + drift]));
                self.happenings.push((time, fault.with("bytes", 500)));
            }
        }
        self.happenings.sort();
    }

    /// Generates the plan for `seed` on a fixed topology.
    #[must_use]
    pub fn generate_on(seed: u64, mode: Mode, fixed: &FixedTopology) -> Self {
        let overrides = Overrides { topology: Some(fixed.clone()), ..Overrides::NONE };
        Self::generate_with(seed, mode, &overrides)
    }

    /// Generates the plan for `seed`, with `overrides` replacing some of the random choices.
    pub(crate) fn generate_with(seed: u64, mode: Mode, overrides: &Overrides) -> Self {
        let mut random = Random::new(seed, 1);
        let random = &mut random;
        let mut settings = sample_settings(seed, random);
        if mode == Mode::BeyondDrift {
            // Let clocks exceed the drift bound, and make leases assume no drift.
            settings.set_mode(mode);
            settings.drift = 0;
        }
        let focus = Focus::sample(&mut settings, random);
        overrides.apply(&mut settings, random);
        let (islands, links) = match &overrides.topology {
            Some(fixed) => {
                fixed.apply(&mut settings, random);
                fixed.sample_links(random)
            }
            None if focus.is_undisturbed(&settings) => {
                topology::one_island(settings.members, random)
            }
            None => topology::sample(settings.members, settings.voters, random),
        };
        fit_election_timeout(&mut settings, &links);
        // In a third of the runs within the clock drift bound, each start of a member samples its
        // own settings.
        if mode == Mode::Within && Random::new(seed, 11).one_in(3) {
            settings.set_variation(Variation::Settings);
        }
        let mut actions = sample_faults(&settings, &islands, focus, random);
        if overrides.has_few_faults {
            let random = &mut Random::new(seed, 21);
            actions.retain(|(_, it)| {
                random.one_in(if focus.is_frequent(it.keyword()) { 2 } else { 12 })
            });
            (settings.loss, settings.relaying) =
                (0, settings.relaying | u64::from(!focus.is_undisturbed(&settings)));
        }
        actions.extend(focus.scenarios(&settings, random));
        actions.extend(sample_operator_actions(&settings, focus, random));
        actions.extend(sample_client_requests(&settings, focus, random));
        if mode == Mode::Within && !focus.is_undisturbed(&settings) {
            let run = (seed, settings.voters, settings.faults_end);
            let isolate = |member, lasting| Action::Isolate { member, lasting };
            let kill = |member, lasting| Action::Kill { member, lasting };
            actions.extend(corruption::scenarios(
                run,
                isolate,
                Action::corrupt_newest_segment,
                kill,
            ));
        }
        if let Some(faults) = &overrides.faults {
            let is_allowed = |class: Class| !class.is_fault() || faults.contains(&class);
            actions.retain(|(_, action)| is_allowed(action.class()));
        }
        actions.sort();
        Self { settings, islands, links, happenings: actions }
    }
}

/// Scales the election timeout to the network. The timeout must span several round trips on the
/// slowest path, or no leader would stay in office.
fn fit_election_timeout(settings: &mut Settings, links: &[Link]) {
    let max_latency = links.iter().map(|link| link.high).max().unwrap_or(0);
    let round_trips = 8 * max_latency * (settings.members - 1) / settings.tick;
    settings.election_ticks = settings.election_ticks.max(round_trips);
}

/// Choices of the caller that replace the random ones when a plan is generated.
#[derive(Clone, Debug)]
pub(crate) struct Overrides {
    pub(crate) topology: Option<FixedTopology>,
    /// The number of members, at least 3. A fixed topology takes precedence.
    pub(crate) members: Option<u64>,
    pub(crate) snapshot_entries: Option<u64>,
    /// The time at which the safety phase ends, in microseconds.
    pub(crate) faults_end: Option<u64>,
    /// The classes of faults that may be injected.
    pub(crate) faults: Option<Vec<Class>>,
    /// Whether most random faults are left out, so that the others meet a working cluster.
    pub(crate) has_few_faults: bool,
}

impl Overrides {
    pub(crate) const NONE: Self = Self {
        topology: None,
        members: None,
        snapshot_entries: None,
        faults_end: None,
        faults: None,
        has_few_faults: false,
    };

    fn of_seed(seed: u64, mode: Mode) -> Self {
        Self {
            has_few_faults: mode == Mode::Within && Random::new(seed, 20).one_in(2),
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
            (settings.loss, settings.repeats, settings.reorders) = (0, 0, 0);
        }
        if !faults.contains(&Class::Process) {
            // Keep no member down after the faults have ended.
            settings.keep_down = 0;
        }
    }
}

/// Samples the settings of a run.
fn sample_settings(seed: u64, random: &mut Random) -> Settings {
    let members = random.pick(&[3, 3, 3, 4, 4, 5, 5, 5, 6, 7]);
    let voters = if random.one_in(3) { members } else { members - random.below(members - 2) };
    let zero_or_below =
        |random: &mut Random, max| if random.one_in(2) { 0 } else { random.below(max) };
    let disk_high = random.pick(&[300, 2_000, 4_000, 20_000]);
    let mut settings = Settings {
        members,
        voters: voters.max(3),
        relaying: u64::from(!random.one_in(4)),
        election_ticks: random.pick(&[10, 15, 15, 30]),
        heartbeat_ticks: random.pick(&[2, 3, 3, 5]),
        pre_vote: u64::from(!random.one_in(3)),
        append_entries_max: random.pick(&[1, 3, 8, 64]),
        inflight_appends_max: random.pick(&[1, 3, 16]),
        install_log_bytes_max: random.pick(&[400, 4_096, 1 << 20]),
        snapshot_entries: random.pick(&[5, 20, 40, 200, 1_000]),
        snapshot_chunk_bytes: random.pick(&[40, 100, 4_096]),
        turn: random.pick(&[0, 0, 100, 2_000]),
        recent_entries: random.pick(&[0, 8, 64]),
        disk_low: 50,
        disk_high,
        ..Settings::default()
    };
    settings.set_run_seed(seed);
    settings.set_variation(random.pick(&[Variation::None, Variation::SnapshotBytes]));
    settings.segment_bytes = random.pick(&[2_048, 4_096, 16_384]);
    settings.drift = random.pick(&[0, 50, 100, 200]);
    settings.padding = random.pick(&[61, 61, 200, 900]);
    settings.keys = random.pick(&[1, 2, 4, 8]);
    settings.set_distribution(random.pick(&[
        Latency::Uniform,
        Latency::LongTail,
        Latency::MostlyLow,
    ]));
    settings.loss = zero_or_below(random, 50_000);
    settings.repeats = zero_or_below(random, 50_000);
    settings.repeat_late = random.pick(&[300_000, 300_000, 3_000_000]);
    settings.reorders = zero_or_below(random, 100_000);
    settings.faults_end = random.between(2_000_000, 6_000_000);
    settings.keep_down = u64::from(random.one_in(4));
    settings
}

/// Enables a random subset of the fault kinds, and schedules faults of each enabled kind at random
/// times (in microseconds) in the safety phase, the part of a run with faults. `focus` makes some
/// kinds frequent.
fn sample_faults(
    settings: &Settings,
    islands: &[u64],
    focus: Focus,
    random: &mut Random,
) -> Vec<(u64, Action)> {
    let mut actions = Vec::new();
    let is_fault_free = random.one_in(16) || focus.is_undisturbed(settings);
    let classes = [Class::Link, Class::Process, Class::Disk, Class::Clock];
    for class in classes {
        // Runs whose clocks exceed the drift bound get only faults that can break leases.
        let exceeds_drift = settings.mode() == Mode::BeyondDrift;
        let is_class_enabled = !is_fault_free && !exceeds_drift && random.below(100) < 65;
        let kinds = Action::KEYWORDS.iter().filter(|(_, kind_class, _)| *kind_class == class);
        for (word, ..) in kinds {
            let is_enabled = is_class_enabled && random.below(100) < 45;
            // Clock drift and isolated leaders are the faults that can break leases.
            let threatens_leases = exceeds_drift && ["rate", "isolate-leader"].contains(word);
            let is_frequent = focus.is_frequent(word);
            if !is_enabled && !threatens_leases && !is_frequent {
                continue;
            }
            // `gap` is the typical interval between two faults of this kind.
            let sampled = random.pick(&[400_000, 1_000_000, 2_500_000]);
            let gap = if is_frequent { 300_000 } else { sampled };
            let mut time = random.between(300_000, gap + 300_000);
            while time < settings.faults_end {
                let fault = Action::build(word, |key| {
                    Ok::<_, ()>(sample_field(key, settings, islands, random))
                });
                actions.extend(
                    fault.and_then(Result::ok).map(|fault| (time, make_effective(fault, settings))),
                );
                time += random.between(gap / 4, gap * 2);
            }
        }
    }
    actions
}

/// Samples the value of the fault parameter named `key`. `lasting` (the fault's duration) and
/// `period` are in microseconds. Any key that is not listed names a member.
fn sample_field(key: &str, settings: &Settings, islands: &[u64], random: &mut Random) -> u64 {
    match key {
        "lasting" if settings.mode() == Mode::BeyondDrift => random.between(300_000, 2_000_000),
        "lasting" => {
            let max = random.pick(&[50_000, 500_000, 500_000, 2_000_000]);
            random.between(10_000, max)
        }
        "period" => random.between(20_000, 300_000),
        "operations" => {
            let max = random.pick(&[12, 60, 400]);
            random.between(1, max)
        }
        "soon" => random.below(4),
        "cuts" => random.between(1, 15),
        "times" => random.between(2, 5),
        "factor" => random.pick(&[3, 10, 50, 200]),
        "millionths" => random.pick(&[20_000, 200_000, 600_000]),
        "bytes" => random.pick(&[5, 50, 500]),
        "island" => random.pick(islands),
        "permille" if settings.mode() == Mode::BeyondDrift => {
            random.pick(&[250, 400, 1_000, 2_500])
        }
        "permille" => random.between(1_000 - settings.drift, 1_000 + settings.drift),
        "millis" => random.pick(&[5, 50, 500, 5_000]),
        _ => random.between(1, settings.members),
    }
}

/// Adjusts a sampled fault so that it has an effect. For example, a partition between a member and
/// itself becomes the isolation of that member.
fn make_effective(fault: Action, settings: &Settings) -> Action {
    match fault {
        // Isolate the leader for at least an election timeout, so that another leader can be
        // elected.
        Action::IsolateLeader { lasting: duration } if settings.mode() == Mode::Within => {
            let timeout = settings.election_ticks * settings.tick;
            Action::IsolateLeader { lasting: timeout + duration % (4 * timeout) }
        }
        Action::Part { a, b, lasting }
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
    let mut actions = Vec::new();
    let is_class_enabled = random.below(100) < 60 && !focus.is_undisturbed(settings);
    let kinds = Action::KEYWORDS.iter().filter(|(_, kind_class, _)| *kind_class == Class::Operator);
    for (word, ..) in kinds {
        let is_frequent = focus.is_frequent(word);
        if !is_frequent && (!is_class_enabled || random.below(100) >= 50) {
            continue;
        }
        let sampled = random.pick(&[300_000, 1_000_000, 2_500_000]);
        let gap = if is_frequent { 300_000 } else { sampled };
        let mut time = random.between(500_000, gap + 500_000);
        while time < settings.faults_end {
            // All keys of an operator action name a member.
            let step = Action::build(word, |_| Ok::<_, ()>(random.between(1, settings.members)));
            let step = step.and_then(Result::ok);
            if let Some(Action::Swap { member, .. }) = step {
                // Add the future voters as learners first, so that they can catch up. Otherwise
                // most swaps would be refused.
                let lead_time = random.between(100_000, 400_000);
                actions.push((time - lead_time, Action::Learn { member }));
                let next = member % settings.members + 1;
                actions.push((time - lead_time / 2, Action::Learn { member: next }));
            }
            actions.extend(step.map(|step| (time, step)));
            time += random.between(gap / 4, gap * 2);
        }
    }
    actions
}

/// The number of requests that a client sends in one burst.
const BURST: u64 = 10;

/// Generates the client workload: the number of clients, the mix of writes, reads and lease reads,
/// and the time of each request in microseconds.
fn sample_client_requests(
    settings: &Settings,
    focus: Focus,
    random: &mut Random,
) -> Vec<(u64, Action)> {
    let mut actions = Vec::new();
    // Runs whose clocks exceed the drift bound send many lease reads, to provoke stale ones.
    let exceeds_drift = settings.mode() == Mode::BeyondDrift;
    let sampled = random.pick(&[10, 40, 70]);
    let read_percent = if exceeds_drift || focus == Focus::Leases { 60 } else { sampled };
    let sampled = random.pick(&[0, 50, 100]);
    let lease_percent = if exceeds_drift || focus == Focus::Leases { 100 } else { sampled };
    // Sometimes use many clients: each client has only one request in flight, so only many clients
    // can pile up writes at a leader without a quorum. Skip this if replication is so slow that the
    // clients would only retry.
    let is_fast = settings.append_entries_max * settings.inflight_appends_max >= 24;
    let has_many_clients =
        !exceeds_drift && is_fast && random.one_in(if focus.has_partitions() { 1 } else { 3 });
    let mut value = 0;
    // With at least one client per member, some client always reaches an isolated member.
    let client_count = match focus {
        _ if exceeds_drift => settings.members,
        Focus::PageCache => 12,
        Focus::FewCommands | Focus::LateEntries => 2,
        Focus::StaleMinority => settings.members,
        _ if has_many_clients => settings.members * 5,
        _ => settings.members + random.below(4),
    };
    for client in 1..=client_count {
        // `gap` is the typical interval between two requests of this client.
        let gap = match focus {
            _ if exceeds_drift => 20_000,
            _ if has_many_clients || matches!(focus, Focus::StaleMinority | Focus::LateEntries) => {
                200_000
            }
            Focus::FewCommands => 500_000,
            Focus::PageCache => 5_000,
            _ => random.pick(&[5_000, 20_000, 100_000]),
        };
        let mut time = random.between(400_000, 900_000);
        // A client sends to its home member, unless the client roams among random members.
        let home = 1 + client % settings.members;
        let roams = !exceeds_drift && random.one_in(4);
        let operations_max = match focus {
            Focus::LateEntries => 24,
            _ if has_many_clients => 12,
            _ => 56,
        };
        let operations =
            if exceeds_drift { 200 } else { random.between(operations_max / 10, operations_max) };
        // Spread the requests in bursts over the safety phase.
        // The mean of the interval sampled below, from `gap / 4` to `gap * 2`, is 9/8 of `gap`.
        let busy_micros = operations * gap * 9 / 8;
        let idle_micros =
            settings.faults_end.saturating_sub(time + busy_micros) / (operations / BURST + 1);
        for number in 1..=operations {
            if time >= settings.faults_end {
                break;
            }
            let key = random.below(settings.keys);
            let target = if roams { random.between(1, settings.members) } else { home };
            value += 1;
            let op = if random.below(100) >= read_percent {
                // Put values are unique and far apart, so that the small additions cannot make them
                // equal.
                if random.one_in(2) {
                    Action::Put { client, key, value: value << 20, at: target }
                } else {
                    Action::AddTo { client, key, value: 1 + value % 7, at: target }
                }
            } else if random.below(100) < lease_percent {
                Action::LeaseRead { client, key, at: target }
            } else {
                Action::Read { client, key, at: target }
            };
            actions.push((time, op));
            time += random.between(gap / 4, gap * 2);
            if number.is_multiple_of(BURST) && !exceeds_drift && focus != Focus::LateEntries {
                time += random.between(idle_micros / 2, idle_micros * 3 / 2);
            }
        }
    }
    actions
}
