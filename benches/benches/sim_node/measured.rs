//! The measurements, which only a build with `--cfg madsim` can run.

use holm_benches::harness::Harness;
use holm_benches::plot::{self, Axis};
use holm_benches::{Result, memory, to_f64};
use holm_sim::node_sim::action::Action;
use holm_sim::node_sim::plan::{Place, Plan, Settings};
use holm_sim::node_sim::{replay, run};
use holm_sim::{Mode, Random, Tracing};
use rustix::time::{ClockId, clock_gettime};

const MEMBERS: [u64; 7] = [3, 5, 7, 11, 15, 31, 51];
/// The length of the phase with clients and faults, in simulated microseconds, for up to
/// `SMALL_CLUSTER_MAX` members. Larger clusters run a shorter phase, because they are slower.
const PHASE_MICROS: u64 = 10_000_000;
const SMALL_CLUSTER_MAX: u64 = 15;
/// The number of seeds per round of the sweep.
const SEEDS: u32 = 20;

const RANDOM_STREAM: u64 = 9;
const FAULT_INTERVAL_MICROS: u64 = 1_000_000;
const FAULT_MICROS_MIN: u64 = 50_000;
const FAULT_MICROS_MAX: u64 = 500_000;
const CLIENTS: u64 = 6;
const VALUE_MAX: u64 = 99;
const REQUEST_INTERVAL_MICROS_MIN: u64 = 4_000;
const REQUEST_INTERVAL_MICROS_MAX: u64 = 36_000;

const MICROS_PER_SECOND: f64 = 1e6;
const NANOS_PER_SECOND: f64 = 1e9;

/// The workload: client load only, or load with faults.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Workload {
    Load,
    Faults,
}

pub(crate) fn main() -> Result<()> {
    if let Some(members) = memory::requested() {
        return memory::print_growth(|| simulation_speed(members, Workload::Load));
    }

    let mut harness = Harness::new("sim_node");
    let mut points_with_faults = Vec::new();
    let mut points_without_faults = Vec::new();
    let unit = "simulated seconds per CPU second";
    for members in MEMBERS {
        let faults = || simulation_speed(members, Workload::Faults);
        let load = || simulation_speed(members, Workload::Load);
        let case = format!("members/{members}");
        let rates =
            harness.compare(&case, unit, [("with faults", &faults), ("without faults", &load)])?;

        if let Some([with_faults, without_faults]) = rates {
            memory::report(members)?;
            points_with_faults.push((to_f64(members), with_faults));
            points_without_faults.push((to_f64(members), without_faults));
        }
    }

    harness.compare("sweep", "seeds per CPU second", [("node", &sweep)])?;

    if points_with_faults.len() > 1 {
        let lines =
            [("with faults", points_with_faults), ("without faults", points_without_faults)];
        plot::write("sim_node", [Axis::Linear("members"), Axis::Linear(unit)], &lines)?;
    }
    Ok(())
}

/// Builds a schedule with all members on one island, encrypted links and default settings, and six
/// clients that each send a request about every 20 ms. With faults, a member loses power, is
/// isolated, or has a stalled disk once per second.
fn plan(members: u64, workload: Workload) -> Plan {
    let mut random = Random::new(members, RANDOM_STREAM);
    let end = PHASE_MICROS * SMALL_CLUSTER_MAX / members.max(SMALL_CLUSTER_MAX);
    let settings = Settings {
        seed: members,
        members,
        snapshot_entries: 1_000,
        snapshot_chunk_bytes: 1 << 16,
        segment_bytes: 1 << 20,
        faults_end: end,
        ..Settings::default()
    };

    let mut actions = Vec::new();
    if workload == Workload::Faults {
        add_faults(&mut actions, &settings, &mut random);
    }
    add_requests(&mut actions, &settings, &mut random);
    actions.sort();

    let place = Place { island: 1, listens: 1, relays: 1, rate: 1_000_000, ahead: 0 };
    let places = (0..members).map(|_| place).collect();
    Plan { settings, places, closed: Vec::new(), qualities: Vec::new(), happenings: actions }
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
        let mut time = 0;
        while time < settings.faults_end {
            let key = random.below(settings.keys);
            let target = random.between(1, settings.members);
            let value = random.between(1, VALUE_MAX);
            let operation = match random.below(3) {
                0 => Action::Read { client, key, at: target },
                _ if key < settings.keys / 2 => Action::AddTo { client, key, value, at: target },
                _ => Action::Put { client, key, value, at: target },
            };

            actions.push((time, operation));
            time += random.between(REQUEST_INTERVAL_MICROS_MIN, REQUEST_INTERVAL_MICROS_MAX);
        }
    }
}

/// Returns simulated seconds per CPU second.
fn simulation_speed(members: u64, workload: Workload) -> Result<f64> {
    let plan = plan(members, workload);

    let before = process_cpu_seconds();
    let outcome = replay(plan, Tracing::Off);
    let elapsed = process_cpu_seconds() - before;

    match outcome.violation {
        Some(violation) => Err(format!("{members} members: {violation}").into()),
        None => Ok(to_f64(outcome.micros) / MICROS_PER_SECOND / elapsed),
    }
}

/// Runs a sweep of generated schedules, and returns seeds per CPU second.
fn sweep() -> Result<f64> {
    let before = process_cpu_seconds();
    for seed in 0..u64::from(SEEDS) {
        if let Some(violation) = run(seed, Mode::Within, Tracing::Off).violation {
            return Err(format!("seed {seed}: {violation}").into());
        }
    }
    Ok(f64::from(SEEDS) / (process_cpu_seconds() - before))
}

/// The CPU time of all threads of this process, in seconds.
#[expect(clippy::cast_precision_loss, reason = "exact up to 2^53 seconds")]
fn process_cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / NANOS_PER_SECOND
}
