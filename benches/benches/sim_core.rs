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

fn main() -> Result<()> {
    if let Some(members) = memory::requested() {
        return memory::print_growth(|| events_per_second(members));
    }
    let (mut harness, mut points) = (Harness::new("sim_core"), Vec::new());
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
    let mut random = Random::new(members, 9);
    let settings = Settings {
        seed: members,
        members,
        voters: members,
        faults_end: FAULTS_END,
        loss: 1_000,
        ..Settings::default()
    };
    let mut actions = Vec::new();
    for time in (1_000_000..FAULTS_END).step_by(1_000_000) {
        let (member, duration) = (random.between(1, members), random.between(50_000, 500_000));
        actions.push((
            time,
            match random.below(3) {
                0 => Action::PowerCut { member, lasting: duration },
                1 => Action::Isolate { member, lasting: duration },
                _ => Action::Stall { member, lasting: duration },
            },
        ));
    }
    for client in 1..=6 {
        let mut time = 500_000;
        while time < FAULTS_END {
            let (key, target) = (random.below(settings.keys), random.between(1, members));
            actions.push((
                time,
                match random.below(3) {
                    0 => Action::Put { client, key, value: time, at: target },
                    1 => Action::AddTo { client, key, value: 1, at: target },
                    _ => Action::Read { client, key, at: target },
                },
            ));
            time += random.between(1_000, 9_000);
        }
    }
    actions.sort();
    let pairs = (1..=members).flat_map(|from| (from + 1..=members).map(move |to| (from, to)));
    let links = pairs.map(|(from, to)| Link { from, to, low: 100, high: 1_000 });
    let islands = (0..members).map(|_| 1).collect();
    Plan { settings, islands, links: links.collect(), happenings: actions }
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
