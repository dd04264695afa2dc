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
    let mut lines = [("with faults", Vec::new()), ("without faults", Vec::new())];
    let unit = "simulated seconds per CPU second";
    for members in MEMBERS {
        let [faults, load] = [Workload::Faults, Workload::Load]
            .map(|workload| move || simulation_speed(members, workload));
        let case = format!("members/{members}");
        let rates = harness.compare(&case, unit, [(lines[0].0, &faults), (lines[1].0, &load)])?;
        if let Some(rates) = rates {
            memory::report(members)?;
            for ((_, points), rate) in lines.iter_mut().zip(rates) {
                points.push((to_f64(members), rate));
            }
        }
    }
    harness.compare("sweep", "seeds per CPU second", [("node", &sweep)])?;
    if lines[0].1.len() > 1 {
        plot::write("sim_node", [Axis::Linear("members"), Axis::Linear(unit)], &lines)?;
    }
    Ok(())
}

/// Builds a schedule with all members on one island, encrypted links and default settings, and six
/// clients that each send a request about every 20 ms. With faults, a member loses power, is
/// isolated, or has a stalled disk once per second.
fn plan(members: u64, workload: Workload) -> Plan {
    let mut random = Random::new(members, 9);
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
    for time in (1_000_000..end).step_by(1_000_000) {
        if workload == Workload::Load {
            break;
        }
        let (member, duration) = (random.between(1, members), random.between(50_000, 500_000));
        let fault = match random.below(3) {
            0 => Action::PowerCut { member, lasting: duration },
            1 => Action::Isolate { member, lasting: duration },
            _ => Action::Stall { member, lasting: duration },
        };
        actions.push((time, fault));
    }
    for client in 1..=6 {
        let mut time = 0;
        while time < end {
            let (key, target) = (random.below(settings.keys), random.between(1, members));
            let value = random.between(1, 99);
            let operation = match random.below(3) {
                0 => Action::Read { client, key, at: target },
                _ if key < settings.keys / 2 => Action::AddTo { client, key, value, at: target },
                _ => Action::Put { client, key, value, at: target },
            };
            actions.push((time, operation));
            time += random.between(4_000, 36_000);
        }
    }
    actions.sort();
    let place = Place { island: 1, listens: 1, relays: 1, rate: 1_000_000, ahead: 0 };
    let places = (0..members).map(|_| place).collect();
    Plan { settings, places, closed: Vec::new(), qualities: Vec::new(), happenings: actions }
}

/// Returns simulated seconds per CPU second.
fn simulation_speed(members: u64, workload: Workload) -> Result<f64> {
    let plan = plan(members, workload);
    let before = process_cpu_seconds();
    let outcome = replay(plan, Tracing::Off);
    let elapsed = process_cpu_seconds() - before;
    match outcome.violation {
        Some(violation) => Err(format!("{members} members: {violation}").into()),
        None => Ok(to_f64(outcome.micros) / 1e6 / elapsed),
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
fn process_cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    // Exact up to 2^53 seconds.
    #[expect(clippy::cast_precision_loss, reason = "a process does not run that long")]
    let seconds = (time.tv_sec as f64, time.tv_nsec as f64);
    seconds.0 + seconds.1 / 1e9
}
