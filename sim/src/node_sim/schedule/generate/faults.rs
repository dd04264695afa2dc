//! Generates the faults and the operator actions of a plan. Times are in microseconds.

use super::features::State;
use super::{Actions, RATE_MAX, RATE_MIN, SLOW_MEMBER};
use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::common::schedule::actions::AnyAction;
use crate::common::schedule::value::{FieldType, Value};
use crate::common::{corruption, outage};
use crate::node_sim::schedule::{Action, Class, Plan, Settings, StateFault, Step, streams};
use std::ops::RangeInclusive;

/// The durations of most faults. Longer ones are rare, because a run costs its simulated time.
pub(super) const SHORT_FAULT_MICROS: RangeInclusive<u64> = 16_000..=4_000_000;
/// The keywords of the actions that add a member.
const ADD_KEYWORDS: [&str; 3] = ["add", "join", "add-learner"];
/// The time that a leadership transfer gets before a fault hits the new leader.
const TRANSFER_MICROS: u64 = 150_000;
/// Like [`TRANSFER_MICROS`], for the member with the slow clock.
const SLOW_TRANSFER_MICROS: u64 = 1_000_000;

// Crash points lie in regular slots, the last of which begins well before the faults end.
const FIRST_CRASH_MICROS: u64 = 300_000;
const CRASH_INTERVAL_MICROS: usize = 1_500_000;
const CRASH_JITTER_MICROS: u64 = 500_000;
const CRASH_END_MARGIN_MICROS: u64 = 700_000;

/// Generates the faults and operator actions of a run, with their times, from a random subset of
/// the action kinds.
pub(super) fn random_faults(
    plan: &Plan,
    links: &[(u64, u64)],
    mode: Mode,
    random: &mut Random,
) -> Vec<(u64, Action)> {
    const OPERATOR_ACTIONS: RangeInclusive<u64> = 1..=5;
    const FEW_FAULTS: RangeInclusive<u64> = 1..=4;
    const MANY_FAULTS: RangeInclusive<u64> = 4..=14;

    match mode {
        Mode::Within => {}
        Mode::BeyondDrift => return clock_drift_faults(plan, random),
        Mode::BeyondDisks => return majority_disk_faults(plan, random),
    }

    let end = plan.settings.faults_end;
    let classes = [Class::Link, Class::Process, Class::Disk, Class::Clock];
    let enabled: Vec<Vec<&str>> = classes
        .into_iter()
        .map(|class| Action::random_keywords(class).filter(|_| random.one_in(2)).collect())
        .filter(|enabled: &Vec<&str>| !enabled.is_empty())
        .collect();

    let mut actions = Vec::new();
    let operators: Vec<&str> =
        Action::random_keywords(Class::Operator).filter(|_| random.one_in(2)).collect();
    if random.one_in(2) && !operators.is_empty() {
        for _ in 0..random.in_range(OPERATOR_ACTIONS) {
            let step = random_action(random.pick(&operators), plan, links, random);
            actions.push((random.below(end), step));
        }
    }

    // If some machines are outside the initial cluster, schedule up to three attempts to add one.
    let additions = if plan.founders() < plan.settings.members { random.between(0, 3) } else { 0 };
    for _ in 0..additions {
        let keyword = random.pick(&["add", "join", "join", "add-learner"]);
        actions.push((random.below(end), random_action(keyword, plan, links, random)));
    }

    let fault_count = random.in_range(if has_few_faults(plan) { FEW_FAULTS } else { MANY_FAULTS });
    for _ in 0..fault_count {
        if enabled.is_empty() {
            break;
        }

        // Prefer the first enabled class, which is link faults if any of those are enabled.
        let class_index = if random.one_in(2) { 0 } else { random.below(enabled.len() as u64) };
        let keyword = random.pick(&enabled[usize::try_from(class_index).expect("small value")]);
        let fault = random_action(keyword, plan, links, random);
        actions.push((random.below(end), fault));
    }
    actions
}

impl Plan {
    /// Adds corruptions of the log, lost files, and crashes between the steps of disk operations.
    pub(super) fn add_corruptions_and_crashes(&mut self, random: &mut Random) {
        const EARLIEST_MICROS: u64 = 1_000_000;
        const LOST_FILE_ONE_IN: u64 = 13;

        let isolate = |member, lasting| Action::Isolate { member, lasting };
        let kill = |member, lasting| Action::Kill { member, lasting };
        self.extend(corruption::scenarios(
            self.settings.seed,
            self.founders(),
            self.settings.faults_end,
            isolate,
            |member| Action::CorruptLog { member },
            kill,
        ));

        self.extend(crash_points(self));

        // Runs with databases get more, because only corruption leaves a database ahead of its log.
        let count = if self.uses_databases() { 2 } else { u64::from(random.one_in(4)) };
        for _ in 0..count {
            let member = random.between(1, self.founders());
            let time = random.between(EARLIEST_MICROS, self.settings.faults_end);
            self.add(time, Action::CorruptLog { member });
        }

        // A stream of its own leaves the plans of all other seeds as they are.
        let random = &mut Random::new(self.settings.seed, streams::LOST_FILES);
        if random.one_in(LOST_FILE_ONE_IN) {
            let member = random.between(1, self.founders());
            let time = random.between(EARLIEST_MICROS, self.settings.faults_end);
            self.add(time, Action::LoseFile { member });
        }
    }

    /// Adds a freeze, and a few faults that are in progress at its time, or have just ended.
    pub(super) fn add_freeze(&mut self, random: &mut Random) {
        const KEYWORDS: &str = "cut partition isolate isolate-island kill power-cut pause wipe \
                                stall fill-disk slow-disk";
        const HEAD_START_MICROS: RangeInclusive<u64> = 2_000..=200_000;

        let keywords: Vec<_> = KEYWORDS.split(' ').collect();
        let links = self.linked_pairs();
        let time = random.between(*HEAD_START_MICROS.end(), self.settings.faults_end);
        self.add(time, Action::Freeze {});

        // Commits stall only if several disks fail while all members run.
        if random.one_in(3) {
            for member in (1..=self.founders()).filter(|_| random.one_in(2)).collect::<Vec<_>>() {
                let lasting = *HEAD_START_MICROS.end();
                let faults =
                    [Action::Stall { member, lasting }, Action::FillDisk { member, lasting }];
                self.add(time - lasting / 2, faults[usize::from(random.one_in(3))].clone());
            }
            return;
        }

        for _ in 0..random.between(1, 3) {
            let keyword = random.pick(&keywords);
            let head_start = random.logarithmic(HEAD_START_MICROS);

            // A wiped member must be running again to be seen with its empty disk.
            let lasting = if keyword == "wipe" { head_start / 2 } else { 2 * head_start };
            let fault = random_action(keyword, self, &links, random);
            self.add(time - head_start, fault.with("lasting", lasting));
        }
    }

    /// Adds outages: groups of faults that last until the cluster has made progress despite them.
    /// Also keeps every clock within the drift that leases tolerate.
    pub(super) fn add_outages(&mut self) {
        const EARLIEST_MICROS: u64 = 500_000;
        /// The keywords of the link faults that only this simulator has.
        const OWN_LINK_FAULTS: &str = "hang corrupt-packets";

        let random = &mut Random::new(self.settings.seed, streams::OUTAGES);
        let islands: Vec<_> = self.places.iter().map(|place| place.island).collect();
        let count = if has_few_faults(self) && !self.is_wide_area() { 3 } else { 1 };
        for _ in 0..count + u64::from(self.witness().is_some()) {
            let time = random.between(EARLIEST_MICROS, self.settings.faults_end);
            let faults = outage::generate(&islands, OWN_LINK_FAULTS, random);
            self.steps.extend(faults.into_iter().map(|fault| (time, fault)));
        }

        // `clock-rate` multiplies a clock's own rate, and the product must stay within bounds.
        let rates = || self.places.iter().map(|place| place.rate);
        let lowest = (RATE_MIN * 1_000).div_ceil(rates().fold(u64::MAX, u64::min));
        let highest = RATE_MAX * 1_000 / rates().fold(0, u64::max);
        for (_, Step { action, .. }) in &mut self.steps {
            if let Action::ClockRate { permille, .. } = action {
                *permille = (*permille).clamp(lowest, highest);
            }
        }
    }
}

/// Returns whether a plan has few random faults, so that each meets a working cluster.
const fn has_few_faults(plan: &Plan) -> bool {
    Random::new(plan.settings.seed, streams::HAS_FEW_FAULTS).one_in(2)
}

/// Generates crashes between the steps of disk operations. Mostly the member
/// is first made the leader.
fn crash_points(plan: &Plan) -> Actions {
    let random = &mut Random::new(plan.settings.seed, streams::CRASH_TIMES);
    let mut actions = Actions::new();

    // Overlapping scenarios would leave no quorum, and so nothing to write.
    let slots = FIRST_CRASH_MICROS..plan.settings.faults_end - CRASH_END_MARGIN_MICROS;
    for start in slots.step_by(CRASH_INTERVAL_MICROS) {
        if random.one_in(3) {
            continue;
        }

        let member = random.between(1, plan.founders());
        let time = start + random.below(CRASH_JITTER_MICROS);
        if !random.one_in(4) {
            actions.push((time, Action::Transfer { member }));
        }
        actions.push((time + TRANSFER_MICROS + 1, Action::CrashPoint { member }));
    }
    actions
}

/// Generates faults of state machines. Each begins at a member that was just made the leader.
pub(super) fn state_faults(plan: &Plan, state: State) -> Actions {
    const DOWNTIME_MICROS: u64 = 1_000_000;

    let random = &mut Random::new(plan.settings.seed, streams::STATE_FAULTS);
    let founders = plan.founders();
    let has_database = plan.uses_databases() && state == State::Registers;
    let mut actions = Actions::new();

    for fault in StateFault::ALL {
        let member = random.between(1, founders);
        let time = random.below(plan.settings.faults_end);
        let founder_after = |offset| (member + offset - 1) % founders + 1;

        let affected_count = match fault {
            StateFault::HangApplier => u64::from(random.one_in(6)),
            _ if !has_database => 0,
            StateFault::LoseDatabase => random.pick(&[0, 1, founders, founders]),
            _ if !random.one_in(3) => 0,
            _ => {
                // This follower will need a snapshot, whichever member leads.
                actions.push((
                    time,
                    Action::Kill { member: founder_after(1), lasting: DOWNTIME_MICROS },
                ));
                founders
            }
        };

        if affected_count > 0 && !plan.is_wide_area() {
            actions.push((time, Action::Transfer { member }));
        }
        let step = |offset| fault.action(founder_after(offset));
        actions.extend((0..affected_count).map(|offset| (time + TRANSFER_MICROS, step(offset))));
    }
    actions
}

/// Generates the faults of [`Mode::BeyondDrift`]: repeatedly makes the member with the slow clock
/// the leader, isolates it and slows its clock further, so that it overestimates its lease.
fn clock_drift_faults(plan: &Plan, random: &mut Random) -> Vec<(u64, Action)> {
    const START_MICROS: RangeInclusive<u64> = 500_000..=1_500_000;
    const ISOLATION_MICROS: RangeInclusive<u64> = 300_000..=2_000_000;
    const PERIOD_MICROS: RangeInclusive<u64> = 3_500_000..=5_000_000;

    let mut actions = Vec::new();
    let mut time = random.in_range(START_MICROS);
    while time < plan.settings.faults_end {
        let duration = random.in_range(ISOLATION_MICROS);
        actions.push((time, Action::Transfer { member: SLOW_MEMBER }));
        actions.push((time + SLOW_TRANSFER_MICROS, Action::IsolateLeader { lasting: duration }));
        let slow_down = Action::ClockRate { member: SLOW_MEMBER, permille: 100, lasting: duration };
        actions.push((time + SLOW_TRANSFER_MICROS, slow_down));

        time += random.in_range(PERIOD_MICROS);
    }
    actions
}

/// Generates the faults of [`Mode::BeyondDisks`]: the disks of a majority are wiped, ignore syncs
/// or become corrupt, all at the same time.
fn majority_disk_faults(plan: &Plan, random: &mut Random) -> Vec<(u64, Action)> {
    const FAULT_MICROS: RangeInclusive<u64> = 300_000..=1_000_000;

    let Settings { members, faults_end, .. } = plan.settings;
    let time = random.between(faults_end / 4, faults_end / 2);
    let duration = random.in_range(FAULT_MICROS);

    let first = random.below(members);
    let kind = random.below(5);
    let majority = (0..=members / 2).map(|offset| 1 + (first + offset) % members);
    let fault = |member| match kind {
        0 | 1 => Action::Wipe { member, lasting: duration },
        2 | 3 => Action::IgnoreSyncs { member, lasting: duration },
        _ => Action::FlipBit { member, lasting: duration },
    };

    majority.map(|member| (time, fault(member))).collect()
}

/// Builds the action with the given keyword, with random but plausible values for its fields.
/// `Action::build` asks for each field's value by name. Durations are in microseconds, except for
/// `millis`.
pub(super) fn random_action(
    keyword: &str,
    plan: &Plan,
    links: &[(u64, u64)],
    random: &mut Random,
) -> Action {
    let (one, other) = random.pick(links);
    let (from, to) = if random.one_in(2) { (one, other) } else { (other, one) };
    let islands: Vec<_> = plan.places.iter().map(|place| place.island).collect();
    let founders = plan.founders();
    let members = plan.settings.members;

    Action::build(keyword, |key| {
        Value::Number(match key {
            "from" | "a" => from,
            "to" | "b" => to,
            "lasting" => random.logarithmic(SHORT_FAULT_MICROS),
            "times" => random.between(2, 6),
            "period" => random.logarithmic(5_000..=500_000),
            "island" => return random.pick(&islands).value(),
            "micros" => random.logarithmic(10_000..=600_000),
            "bytes" => random.logarithmic(8_000..=200_000),
            "millionths" => random.logarithmic(10_000..=400_000),
            "permille" => random.between(900, 1_100),
            "millis" => random.logarithmic(10..=20_000),
            // Actions that add a member usually pick a machine outside the initial cluster.
            "member"
                if ADD_KEYWORDS.contains(&keyword) && founders < members && !random.one_in(4) =>
            {
                random.between(founders + 1, members)
            }
            // Any remaining field is a member id.
            _ => random.between(1, members),
        })
    })
}
