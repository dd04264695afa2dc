//! Performance of the core simulator with all checkers enabled: events per CPU second by cluster
//! size, seeds per CPU second in a sweep, and memory per member. Also plots the events per second.
#![forbid(unsafe_code)]

#[path = "core_proposals/stopwatch.rs"]
mod stopwatch;

use holm_benches::harness::Harness;
use holm_benches::plot::{self, Axis};
use holm_benches::{Result, memory, to_f64};
use holm_sim::core_sim::action::Action;
use holm_sim::core_sim::plan::{Link, Plan, Settings};
use holm_sim::core_sim::random::Random;
use holm_sim::core_sim::{Mode, Tracing, replay, run};
use stopwatch::Stopwatch;

const MEMBERS: [u64; 9] = [3, 5, 7, 11, 15, 21, 31, 41, 51];
/// The length of the phase with faults, in simulated microseconds.
const FAULTS_END: u64 = 10_000_000;
/// The number of seeds per round of the sweep.
const SEEDS: u32 = 400;

const RANDOM_STREAM: u64 = 9;
const FAULT_INTERVAL_MICROS: u64 = 1_000_000;
const FAULT_MICROS_MIN: u64 = 50_000;
const FAULT_MICROS_MAX: u64 = 500_000;
const CLIENTS: u64 = 6;
const FIRST_REQUEST_MICROS: u64 = 500_000;
const REQUEST_INTERVAL_MICROS_MIN: u64 = 1_000;
const REQUEST_INTERVAL_MICROS_MAX: u64 = 9_000;

fn main() -> Result<()> {
    if let Some(members) = memory::requested() {
        return memory::print_growth(|| events_per_second(members));
    }

    let mut harness = Harness::new("sim_core");
    let mut points = Vec::new();
    let unit = "events per CPU second";
    for members in MEMBERS {
        let run = || events_per_second(members);
        if let Some([rate]) =
            harness.compare(&format!("members/{members}"), unit, [("core", &run)])?
        {
            memory::report(members)?;
            points.push((to_f64(members), rate));
        }
    }

    harness.compare("sweep", "seeds per CPU second", [("core", &sweep)])?;

    if points.len() > 1 {
        plot::write(
            "sim_core",
            [Axis::Linear("members"), Axis::Linear(unit)],
            &[("core", points)],
        )?;
    }
    Ok(())
}

/// Builds a schedule in which all members are connected voters on one island, and six clients each
/// send a request about every 5 ms. Once per second, a member loses power, is isolated, or has a
/// stalled disk.
fn plan(members: u64) -> Plan {
    let mut random = Random::new(members, RANDOM_STREAM);
    let settings = Settings {
        seed: members,
        members,
        voters: members,
        faults_end: FAULTS_END,
        loss: 1_000,
        ..Settings::default()
    };

    let mut actions = Vec::new();
    add_faults(&mut actions, &settings, &mut random);
    add_requests(&mut actions, &settings, &mut random);
    actions.sort();

    let pairs = (1..=members).flat_map(|from| (from + 1..=members).map(move |to| (from, to)));
    let links = pairs.map(|(from, to)| Link { from, to, low: 100, high: 1_000 });
    let islands = (0..members).map(|_| 1).collect();
    Plan { settings, islands, links: links.collect(), happenings: actions }
}

/// Adds a random fault of a random member at regular intervals.
fn add_faults(actions: &mut Vec<(u64, Action)>, settings: &Settings, random: &mut Random) {
    let mut time = FAULT_INTERVAL_MICROS;
    while time < settings.faults_end {
        let member = random.between(1, settings.members);
        let duration = random.between(FAULT_MICROS_MIN, FAULT_MICROS_MAX);
        let fault = match random.below(3) {
            0 => Action::PowerCut { member, lasting: duration },
            1 => Action::Isolate { member, lasting: duration },
            _ => Action::Stall { member, lasting: duration },
        };

        actions.push((time, fault));
        time += FAULT_INTERVAL_MICROS;
    }
}

/// Adds each client's reads and writes, of random keys at random members.
fn add_requests(actions: &mut Vec<(u64, Action)>, settings: &Settings, random: &mut Random) {
    for client in 1..=CLIENTS {
        let mut time = FIRST_REQUEST_MICROS;
        while time < settings.faults_end {
            let key = random.below(settings.keys);
            let target = random.between(1, settings.members);
            let operation = match random.below(3) {
                0 => Action::Put { client, key, value: time, at: target },
                1 => Action::AddTo { client, key, value: 1, at: target },
                _ => Action::Read { client, key, at: target },
            };

            actions.push((time, operation));
            time += random.between(REQUEST_INTERVAL_MICROS_MIN, REQUEST_INTERVAL_MICROS_MAX);
        }
    }
}

fn events_per_second(members: u64) -> Result<f64> {
    let plan = plan(members);
    let stopwatch = Stopwatch::start();
    let outcome = replay(plan, Tracing::Off);

    match outcome.violation {
        Some(violation) => Err(format!("{members} members: {violation}").into()),
        None => Ok(stopwatch.rate(u32::try_from(outcome.events)?)),
    }
}

/// Runs a sweep of generated schedules, and returns seeds per second.
fn sweep() -> Result<f64> {
    let stopwatch = Stopwatch::start();
    for seed in 0..u64::from(SEEDS) {
        if let Some(violation) = run(seed, Mode::Within, Tracing::Off).violation {
            return Err(format!("seed {seed}: {violation}").into());
        }
    }
    Ok(stopwatch.rate(SEEDS))
}
