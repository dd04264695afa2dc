//! The experiments on wide-area links, and their targets.

use super::cluster::Machine::{Dialling, Listening};
use super::cluster::{Cluster, Machine, System, Testbed, View};
use super::forwarder::Shape;
use super::http::Connection;
use super::witness;
use crate::lab::members::stdout_of;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

pub(super) const EXPERIMENTS: [Experiment; 13] = [
    Experiment::light("lossy", "600 ms, 1 % loss", |setup| lossy(setup, setup.holm())),
    Experiment::light("etcd-lossy", "600 ms, 1 % loss, etcd", |setup| lossy(setup, System::Etcd)),
    Experiment::light("thin", "256 kbit/s", |setup| thin(setup, setup.holm(), &THREE_SITES)),
    Experiment::light("relayed", "256 kbit/s, relayed", |setup| {
        thin(setup, setup.holm(), &RELAYED)
    }),
    Experiment::light("etcd-thin", "256 kbit/s, etcd", |setup| {
        thin(setup, System::Etcd, &THREE_SITES)
    }),
    Experiment::heavy("load", "600 ms, 1,000 writes/s", load),
    Experiment::heavy("congested", "22 ms, 2 Mbit/s, 1 % loss", congested),
    Experiment::heavy("snapshot", "600 ms, 100 Mbit/s", snapshot),
    Experiment::heavy("idle", "idle, 3 voters and 60 learners", idle),
    Experiment::heavy("local", "no delay", local),
    Experiment::heavy("witness-pair", "1 + 1 + witness, 60 ms", |setup| {
        witness::run(setup, 1, NEARBY)
    }),
    Experiment::heavy("witness", "2 + 2 + witness, 60 ms", |setup| witness::run(setup, 2, NEARBY)),
    Experiment::heavy("witness-local", "2 + 2 + witness, no delay", |setup| {
        witness::run(setup, 2, DIRECT)
    }),
];

const SECOND: Duration = Duration::from_secs(1);
const SATELLITE: Shape =
    Shape { round_trip: Duration::from_millis(600), bytes_per_second: 12_500_000, loss_percent: 0 };
const NEARBY: Shape = Shape { round_trip: Duration::from_millis(60), ..SATELLITE };
const DIRECT: Shape = Shape { round_trip: Duration::ZERO, ..SATELLITE };
const THIN: Shape = Shape { bytes_per_second: 32_000, ..NEARBY };
const THREE_SITES: [Machine; 3] = [Listening(1), Listening(2), Listening(3)];
/// Member 1 reaches a quorum only through the relay 2, which is in front of the thin links.
const RELAYED: [Machine; 4] = [Dialling(1), Listening(1), Dialling(2), Dialling(3)];
/// The time that members get to measure their links, and to finish their initial traffic.
const SETTLE_TIME: Duration = Duration::from_secs(10);
const MEGABYTE: u32 = 1_000_000;
const VALUE_BYTES: usize = 128;
/// The number of members with which most clusters start.
const VOTERS: usize = 3;
const MILLIS_PER_SECOND: f64 = 1e3;

/// A measurement on one kind of link.
pub(super) struct Experiment {
    pub(super) name: &'static str,
    pub(super) link: &'static str,
    /// Whether the experiment must run alone. The others mostly wait, and run concurrently.
    pub(super) needs_cpu: bool,
    pub(super) run: Run,
}

type Run = fn(&Setup<'_>) -> Figures;
pub(super) type Figures = Result<Vec<Figure>, String>;

/// The programs, namespaces and files of one experiment.
pub(super) struct Setup<'a> {
    pub(super) program: &'a Path,
    pub(super) baseline: Option<&'a Path>,
    pub(super) prefix: &'a str,
    pub(super) directory: &'a Path,
}

/// A row of the table.
pub(super) struct Figure {
    pub(super) name: String,
    pub(super) result: String,
    /// The target, and whether the result meets it.
    pub(super) target: Option<(&'static str, bool)>,
}

impl Experiment {
    const fn light(name: &'static str, link: &'static str, run: Run) -> Self {
        Self { name, link, needs_cpu: false, run }
    }

    const fn heavy(name: &'static str, link: &'static str, run: Run) -> Self {
        Self { name, link, needs_cpu: true, run }
    }
}

impl Setup<'_> {
    pub(super) const fn holm(&self) -> System<'_> {
        System::Holm(self.program)
    }
}

pub(super) fn figure(name: &str, result: String, target: Option<(&'static str, bool)>) -> Figure {
    Figure { name: name.into(), result, target }
}

/// Removes the targets if the figures are etcd's.
fn for_system(system: System<'_>, mut figures: Vec<Figure>) -> Vec<Figure> {
    if let System::Etcd = system {
        for figure in &mut figures {
            figure.target = None;
        }
    }
    figures
}

/// Forms a cluster over lossy satellite links, counts its elections, and kills its leaders.
fn lossy(setup: &Setup<'_>, system: System<'_>) -> Figures {
    const QUIET_TIME: Duration = Duration::from_secs(120);
    const KILLS: usize = 11;

    let testbed = Testbed::new(setup.prefix, &THREE_SITES, Shape { loss_percent: 1, ..SATELLITE })?;
    let start = Instant::now();
    let mut cluster = Cluster::start(&testbed, system, setup.directory, VOTERS)?;
    let leader = cluster.leader()?;
    cluster.wait_for("a write", || cluster.put(leader, "form", VALUE_BYTES).ok())?;
    let formation = start.elapsed();

    let term = cluster.term();
    let start = Instant::now();
    while start.elapsed() < QUIET_TIME {
        // A write fails only during an election, which is counted.
        let _ = cluster.put(leader, "beat", VALUE_BYTES);
        sleep(SECOND);
    }
    let elections = cluster.term() - term;

    let (elected, written) = failovers(&mut cluster, KILLS, SETTLE_TIME)?;
    let failover = |name: &str, times: &[f64]| {
        let median = percentile(times, 50);
        let max = percentile(times, 100);
        let round_trips = median / SATELLITE.round_trip.as_secs_f64();
        let result = format!("median {median:.1} s ({round_trips:.1} RTT), max {max:.1} s");
        let name = format!("from SIGKILL to {name}, {KILLS} times");
        figure(&name, result, Some(("10 RTT", round_trips <= 10.0)))
    };

    let is_in_time = formation <= SECOND * 20;
    let figures = vec![
        figure("from start to a write", format!("{formation:.1?}"), Some(("20 s", is_in_time))),
        figure("elections in 2 minutes", elections.to_string(), Some(("0", elections == 0))),
        failover("a new leader", &elected),
        failover("a write", &written),
    ];
    Ok(for_system(system, figures))
}

/// Kills the leader `kills` times. Returns the seconds until a survivor was the leader, and until
/// that survivor had acknowledged a write.
fn failovers(
    cluster: &mut Cluster<'_>,
    kills: usize,
    settle_time: Duration,
) -> Result<(Vec<f64>, Vec<f64>), String> {
    let mut elected = Vec::new();
    let mut written = Vec::new();

    for _ in 0..kills {
        cluster.leader()?;
        sleep(settle_time);

        let victim = cluster.leader()?;
        let start = Instant::now();
        cluster.members.kill(victim);

        let is_leader = |id: &u64| cluster.view(*id).is_some_and(View::is_leader);
        let successor = || cluster.members.ids().into_iter().find(is_leader);
        cluster.wait_for("a new leader", successor)?;
        elected.push(start.elapsed().as_secs_f64());

        cluster.wait_for("a write", || cluster.put(successor()?, "next", VALUE_BYTES).ok())?;
        written.push(start.elapsed().as_secs_f64());

        cluster.restart(victim)?;
    }
    Ok((elected, written))
}

/// Writes 1 MB at the leader, over links with little bandwidth.
fn thin(setup: &Setup<'_>, system: System<'_>, machines: &[Machine]) -> Figures {
    let testbed = Testbed::new(setup.prefix, machines, THIN)?;
    let cluster = Cluster::start(&testbed, system, setup.directory, machines.len())?;
    cluster.leader()?;
    sleep(SETTLE_TIME);

    // To measure a route through a relay, the leader must be the member behind that relay.
    if let Dialling(_) = machines[0] {
        cluster.request(1, "POST /v1/transfer?to=1", b"")?;
    }

    let leader = cluster.leader()?;
    let term = cluster.term();
    let start = Instant::now();
    let response = cluster.put(leader, "huge", MEGABYTE as usize);
    let responded_after = start.elapsed();

    // A write may commit after its request has timed out.
    let is_applied = || cluster.members.ids().into_iter().any(|id| cluster.has_key(id, "huge"));
    let is_committed =
        response.is_ok() || cluster.wait_for("the value", || is_applied().then_some(())).is_ok();
    let time = start.elapsed();
    let elections = cluster.term() - term;

    let transfer_time = SECOND * MEGABYTE / THIN.bytes_per_second;
    let ratio = time.div_duration_f64(transfer_time);
    let mut result = if is_committed {
        format!("{time:.1?} ({ratio:.2} times the transfer time)")
    } else {
        format!("not within {time:.0?}")
    };
    if response.is_err() {
        result += &format!("; the request failed after {responded_after:.1?}");
    }

    let figures = vec![
        figure("commit of 1 MB", result, Some(("1.3 times", response.is_ok() && ratio <= 1.3))),
        figure("elections meanwhile", elections.to_string(), Some(("0", elections == 0))),
    ];
    Ok(for_system(system, figures))
}

/// Measures the scenarios of `sim/experiments/loss.toml` that have 1 % loss, to check the
/// simulator's network model. Each client writes once per second.
fn congested(setup: &Setup<'_>) -> Figures {
    const CLIENT_COUNTS: [u32; 3] = [100, 400, 1_000];

    let round_trip = Duration::from_millis(22);
    let shape = Shape { round_trip, bytes_per_second: 250_000, loss_percent: 1 };
    let testbed = Testbed::new(setup.prefix, &THREE_SITES, shape)?;
    let cluster = Cluster::start(&testbed, setup.holm(), setup.directory, VOTERS)?;

    CLIENT_COUNTS.into_iter().map(|clients| measure_paced_writes(&cluster, clients)).collect()
}

/// Lets each of `clients` clients write once per second at the leader. Reports the commit rate, the
/// median latency and the number of elections.
fn measure_paced_writes(cluster: &Cluster<'_>, clients: u32) -> Result<Figure, String> {
    const ROUNDS: u32 = 10;
    const WRITE_BYTES: usize = 512;

    sleep(SETTLE_TIME);
    let leader = cluster.leader()?;
    let connections = (0..clients).map(|_| cluster.connect(leader));
    let connections: Vec<_> = connections.collect::<Result<_, _>>()?;
    let term = cluster.term();

    // The clients are spread evenly over each second. A failed write has an infinite latency.
    let start = Instant::now() + SECOND;
    let run_client = |number: u32, mut connection: Connection| {
        let write = |round| {
            let due = start + SECOND * number / clients + SECOND * round;
            sleep(due.saturating_duration_since(Instant::now()));
            let response = connection.request("PUT /v1/kv/k", &[7; WRITE_BYTES]);
            response.map_or(f64::INFINITY, |_| due.elapsed().as_secs_f64() * MILLIS_PER_SECOND)
        };
        (0..ROUNDS).map(write).collect::<Vec<_>>()
    };

    let latencies: Vec<_> = std::thread::scope(|scope| {
        let spawn = |(number, connection)| scope.spawn(move || run_client(number, connection));
        let clients: Vec<_> = (0..).zip(connections).map(spawn).collect();
        clients.into_iter().flat_map(|client| client.join().expect("no panic")).collect()
    });

    let commits = latencies.iter().filter(|latency| latency.is_finite()).count();
    let rate = commits as f64 / start.elapsed().as_secs_f64();
    let median = percentile(&latencies, 50);
    let elections = cluster.term() - term;
    let result = format!("{rate:.0} commits/s, median {median:.0} ms, {elections} elections");
    Ok(figure(&format!("{clients} writes/s"), result, Some(("no election", elections == 0))))
}

/// Writes 1,000 values per second at the leader, and adds a fourth voter meanwhile.
fn load(setup: &Setup<'_>) -> Figures {
    const CLIENTS: u32 = 1_000;
    const MEASURED_TIME: Duration = Duration::from_secs(20);
    const NEW_VOTER: u64 = 4;

    let testbed = Testbed::new(setup.prefix, &[1, 2, 3, 4].map(Listening), SATELLITE)?;
    let mut cluster = Cluster::start(&testbed, setup.holm(), setup.directory, VOTERS)?;
    let leader = cluster.leader()?;

    let connections = (0..CLIENTS).map(|_| cluster.connect(leader));
    let connections: Vec<_> = connections.collect::<Result<_, _>>()?;
    let start = Instant::now() + SECOND;
    let is_done = &AtomicBool::new(false);
    let measured = start + SETTLE_TIME..start + SETTLE_TIME + MEASURED_TIME;

    // Each client writes once per second. The latency counts from the time when a write was due.
    let run_client = |number: u32, mut connection: Connection| {
        let request = format!("PUT /v1/kv/{number}");
        let mut latencies = Vec::new();
        let schedule = (0..).map(|round| start + SECOND * number / CLIENTS + SECOND * round);
        for due in
            schedule.take_while(|due| *due < measured.end || !is_done.load(Ordering::Relaxed))
        {
            sleep(due.saturating_duration_since(Instant::now()));
            connection.request(&request, &[7; VALUE_BYTES]).map_err(|error| error.to_string())?;
            if measured.contains(&due) {
                latencies.push(due.elapsed().div_duration_f64(SATELLITE.round_trip));
            }
        }
        Ok::<_, String>(latencies)
    };

    let (promotion, latencies) = std::thread::scope(|scope| {
        let spawn = |(number, connection)| scope.spawn(move || run_client(number, connection));
        let clients: Vec<_> = (0..).zip(connections).map(spawn).collect();

        // The voter joins after the latencies are measured, while the load continues.
        sleep(measured.end.saturating_duration_since(Instant::now()));
        let promotion = add_voter(&mut cluster, NEW_VOTER, leader);

        is_done.store(true, Ordering::Relaxed);
        let latencies = clients.into_iter().map(|client| client.join().expect("no panic"));
        (promotion, latencies.collect::<Result<Vec<_>, _>>())
    });
    let promotion = promotion?;
    let latencies = latencies?.concat();

    let median = percentile(&latencies, 50);
    let p99 = percentile(&latencies, 99);
    let latency = format!("median {median:.2} RTT, p99 {p99:.2} RTT");
    Ok(vec![
        figure("latency of a write at the leader", latency, Some(("1.2 RTT", p99 <= 1.2))),
        figure("from a learner's start to its promotion", format!("{promotion:.1?}"), None),
    ])
}

/// Joins the machine `id`, and returns the time from its start until it is a voter.
fn add_voter(cluster: &mut Cluster<'_>, id: u64, leader: u64) -> Result<Duration, String> {
    cluster.join(id, leader, "")?;

    let start = Instant::now();
    cluster.wait_for("the promotion", || {
        let list = cluster.request(leader, "GET /v1/members?consistency=local", b"").ok()?;
        let mut members = list["members"].as_array()?.iter();
        let is_voter = members.any(|member| member["node"] == id && member["standing"] == "voter");
        is_voter.then(|| start.elapsed())
    })
}

/// Sends a snapshot to a new learner, over a connection that has carried no data before.
fn snapshot(setup: &Setup<'_>) -> Figures {
    const MEGABYTES: u32 = 400;
    const LEADER: u64 = 1;
    const LEARNER: u64 = 2;

    let testbed = Testbed::new(setup.prefix, &[Listening(1), Dialling(2)], SATELLITE)?;
    testbed.enlarge_tcp_buffers()?;
    let mut cluster = Cluster::start(&testbed, setup.holm(), setup.directory, 1)?;
    cluster.leader()?;

    for key in 0..MEGABYTES {
        cluster.put(LEADER, &format!("{key:04}"), MEGABYTE as usize)?;
    }
    cluster.request(LEADER, "POST /v1/snapshot?timeout_ms=60000", b"")?;

    cluster.join(LEARNER, LEADER, "&learner=true")?;
    cluster.wait_for("the link", || cluster.view(LEARNER)?.leader_id)?;

    let start = Instant::now();
    cluster.wait_for("the snapshot", || {
        cluster.status(LEARNER)["snapshot"].as_u64().filter(|index| *index > 0)
    })?;
    let time = start.elapsed();

    let bytes = f64::from(MEGABYTES * MEGABYTE);
    let percent = 100.0 * bytes / time.as_secs_f64() / f64::from(SATELLITE.bytes_per_second);
    let name = format!("snapshot of {MEGABYTES} MB");
    let result = format!("{time:.1?} ({percent:.0} % of the link)");
    Ok(vec![figure(&name, result, Some(("70 %", percent >= 70.0)))])
}

/// Counts the bytes that learners on an island of their own receive from an idle cluster.
fn idle(setup: &Setup<'_>) -> Figures {
    const LEARNERS: usize = 60;
    const MEASURED_SECONDS: u32 = 60;

    let machines = [[Listening(1); VOTERS].as_slice(), &[Dialling(2); LEARNERS]].concat();
    let learners = VOTERS as u64 + 1..=machines.len() as u64;
    let testbed = Testbed::new(setup.prefix, &machines, NEARBY)?;
    let mut cluster = Cluster::start(&testbed, setup.holm(), setup.directory, VOTERS)?;

    let leader = cluster.leader()?;
    for id in learners.clone() {
        cluster.join(id, leader, "&learner=true")?;
    }
    cluster.leader()?;
    sleep(SETTLE_TIME * 3);

    let totals = || learners.clone().map(|id| testbed.received_bytes(id)).collect::<Vec<_>>();
    let before = totals();
    sleep(SECOND * MEASURED_SECONDS);
    let rate = |(after, before): (u64, u64)| (after - before) as f64 / f64::from(MEASURED_SECONDS);
    let rates: Vec<_> = totals().into_iter().zip(before).map(rate).collect();

    // A learner that has stopped would receive little.
    cluster.leader()?;

    let median = percentile(&rates, 50);
    let max = percentile(&rates, 100);
    let result = format!("median {median:.0} B/s, max {max:.0} B/s");
    Ok(vec![figure("IP traffic to a learner", result, Some(("1,000 B/s", max <= 1_000.0)))])
}

/// Measures failover within one island and `holm bench`, alternating with the baseline if there is
/// one. The results vary too much between runs for a verdict.
fn local(setup: &Setup<'_>) -> Figures {
    const ROUNDS: usize = 5;
    const KILLS_PER_ROUND: usize = 5;

    let testbed = Testbed::new(setup.prefix, &[Listening(1); VOTERS], DIRECT)?;
    let programs: Vec<_> = [setup.program].into_iter().chain(setup.baseline).collect();
    let mut samples = vec![[const { Vec::new() }; 3]; programs.len()];

    for _ in 0..ROUNDS {
        for (program, [failover, one_client, many_clients]) in programs.iter().zip(&mut samples) {
            let mut cluster =
                Cluster::start(&testbed, System::Holm(program), setup.directory, VOTERS)?;
            let (elected, _) = failovers(&mut cluster, KILLS_PER_ROUND, SECOND / 2)?;
            failover.extend(elected.into_iter().map(|seconds| seconds * MILLIS_PER_SECOND));
            drop(cluster);

            one_client.push(bench(program, 1)?);
            many_clients.push(bench(program, 64)?);
        }
    }

    let names = ["ms from SIGKILL to a new leader", "writes/s, 1 client", "writes/s, 64 clients"];
    let compare = |(index, name): (usize, &str)| {
        let median = |samples: &[Vec<f64>; 3]| format!("{:.0}", percentile(&samples[index], 50));
        figure(name, samples.iter().map(median).collect::<Vec<_>>().join("; baseline "), None)
    };
    Ok(names.into_iter().enumerate().map(compare).collect())
}

/// Runs `holm bench` on loopback, and returns the writes per second.
fn bench(program: &Path, clients: u32) -> Result<f64, String> {
    let mut command = Command::new(program);
    command.args(["bench", "--seconds", "2", "--clients", &clients.to_string()]);
    let table = stdout_of(command)?;

    let rate = table.lines().last().and_then(|row| row.split_whitespace().nth(1)?.parse().ok());
    rate.ok_or(format!("holm bench printed {table}"))
}

pub(super) fn percentile(samples: &[f64], percent: usize) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)]
}
