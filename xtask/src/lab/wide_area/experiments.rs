//! The experiments on wide-area links, and their targets.

use super::cluster::Machine::{Dialling, Listening};
use super::cluster::{Cluster, Machine, System, Testbed};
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
    Experiment::light("lossy", "600 ms, 1 % loss", |it| lossy(it, it.holm())),
    Experiment::light("etcd-lossy", "600 ms, 1 % loss, etcd", |it| lossy(it, System::Etcd)),
    Experiment::light("thin", "256 kbit/s", |it| thin(it, it.holm(), &THREE_SITES)),
    Experiment::light("relayed", "256 kbit/s, relayed", |it| thin(it, it.holm(), &RELAYED)),
    Experiment::light("etcd-thin", "256 kbit/s, etcd", |it| thin(it, System::Etcd, &THREE_SITES)),
    Experiment::heavy("load", "600 ms, 1,000 writes/s", load),
    Experiment::heavy("congested", "22 ms, 2 Mbit/s, 1 % loss", congested),
    Experiment::heavy("snapshot", "600 ms, 100 Mbit/s", snapshot),
    Experiment::heavy("idle", "idle, 3 voters and 60 learners", idle),
    Experiment::heavy("local", "no delay", local),
    Experiment::heavy("witness-pair", "1 + 1 + witness, 60 ms", |it| witness::run(it, 1, NEARBY)),
    Experiment::heavy("witness", "2 + 2 + witness, 60 ms", |it| witness::run(it, 2, NEARBY)),
    Experiment::heavy("witness-local", "2 + 2 + witness, no delay", |it| {
        witness::run(it, 2, DIRECT)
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
        figures.iter_mut().for_each(|figure| figure.target = None);
    }
    figures
}

/// Forms a cluster over lossy satellite links, counts its elections, and kills its leaders.
fn lossy(setup: &Setup<'_>, system: System<'_>) -> Figures {
    const QUIET_TIME: Duration = Duration::from_secs(120);
    const KILLS: usize = 11;
    let testbed = Testbed::new(setup.prefix, &THREE_SITES, Shape { loss_percent: 1, ..SATELLITE })?;
    let start = Instant::now();
    let mut cluster = Cluster::start(&testbed, system, setup.directory, 3)?;
    let leader = cluster.leader()?;
    cluster.wait_for("a write", || cluster.put(leader, "form", VALUE_BYTES).ok())?;
    let (formation, term, start) = (start.elapsed(), cluster.term(), Instant::now());
    while start.elapsed() < QUIET_TIME {
        // A write fails only during an election, which is counted.
        let _ = cluster.put(leader, "beat", VALUE_BYTES);
        sleep(SECOND);
    }
    let elections = cluster.term() - term;
    let (elected, written) = failovers(&mut cluster, KILLS, SETTLE_TIME)?;
    let failover = |name: &str, times: &[f64]| {
        let [median, max] = [50, 100].map(|percent| percentile(times, percent));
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
    let (mut elected, mut written) = (Vec::new(), Vec::new());
    for _ in 0..kills {
        cluster.leader()?;
        sleep(settle_time);
        let (victim, start) = (cluster.leader()?, Instant::now());
        cluster.members.kill(victim);
        let is_leader =
            |id: &u64| cluster.view(*id).is_some_and(|it| it.leader_id == Some(it.own_id));
        let successor = || cluster.members.ids().into_iter().find(is_leader);
        cluster.wait_for("a new leader", successor)?;
        elected.push(start.elapsed().as_secs_f64());
        cluster.wait_for("a write", || cluster.put(successor()?, "next", VALUE_BYTES).ok())?;
        written.push(start.elapsed().as_secs_f64());
        cluster.restart(victim)?;
    }
    Ok((elected, written))
}

/// Writes 1 MB at the leader, over thin links.
fn thin(setup: &Setup<'_>, system: System<'_>, machines: &[Machine]) -> Figures {
    let testbed = Testbed::new(setup.prefix, machines, THIN)?;
    let cluster = Cluster::start(&testbed, system, setup.directory, machines.len())?;
    cluster.leader()?;
    sleep(SETTLE_TIME);
    if let Dialling(_) = machines[0] {
        cluster.request(1, "POST /v1/transfer?to=1", b"")?;
    }
    let (leader, term, start) = (cluster.leader()?, cluster.term(), Instant::now());
    let response = cluster.put(leader, "huge", MEGABYTE as usize);
    // A write may commit after its request has timed out.
    let is_applied = || cluster.members.ids().into_iter().any(|id| cluster.has_key(id, "huge"));
    let (responded_after, transfer) = (start.elapsed(), SECOND * MEGABYTE / THIN.bytes_per_second);
    let is_committed =
        response.is_ok() || cluster.wait_for("the value", || is_applied().then_some(())).is_ok();
    let (time, elections) = (start.elapsed(), cluster.term() - term);
    let ratio = time.div_duration_f64(transfer);
    let mut result = match is_committed {
        true => format!("{time:.1?} ({ratio:.2} times the transfer time)"),
        false => format!("not within {time:.0?}"),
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
    const ROUNDS: u32 = 10;
    let round_trip = Duration::from_millis(22);
    let shape = Shape { round_trip, bytes_per_second: 250_000, loss_percent: 1 };
    let testbed = Testbed::new(setup.prefix, &THREE_SITES, shape)?;
    let cluster = Cluster::start(&testbed, setup.holm(), setup.directory, 3)?;
    let measure = |clients: u32| {
        sleep(SETTLE_TIME);
        let leader = cluster.leader()?;
        let connections = (0..clients).map(|_| cluster.connect(leader));
        let connections: Vec<_> = connections.collect::<Result<_, _>>()?;
        let (term, start) = (cluster.term(), Instant::now() + SECOND);
        let run_client = |number: u32, mut connection: Connection| {
            let write = |round| {
                let due = start + SECOND * number / clients + SECOND * round;
                sleep(due.saturating_duration_since(Instant::now()));
                let response = connection.request("PUT /v1/kv/k", &[7; 512]);
                response.map_or(f64::INFINITY, |_| due.elapsed().as_secs_f64() * 1e3)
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
        let (median, elections) = (percentile(&latencies, 50), cluster.term() - term);
        let result = format!("{rate:.0} commits/s, median {median:.0} ms, {elections} elections");
        Ok(figure(&format!("{clients} writes/s"), result, Some(("no election", elections == 0))))
    };
    [100, 400, 1_000].into_iter().map(measure).collect()
}

/// Writes 1,000 values per second at the leader, and adds a fourth voter meanwhile.
fn load(setup: &Setup<'_>) -> Figures {
    const CLIENTS: u32 = 1_000;
    const MEASURED_TIME: Duration = Duration::from_secs(20);
    let testbed = Testbed::new(setup.prefix, &[1, 2, 3, 4].map(Listening), SATELLITE)?;
    let mut cluster = Cluster::start(&testbed, setup.holm(), setup.directory, 3)?;
    let leader = cluster.leader()?;
    let connections = (0..CLIENTS).map(|_| cluster.connect(leader));
    let connections: Vec<_> = connections.collect::<Result<_, _>>()?;
    let (start, is_done) = (Instant::now() + SECOND, &AtomicBool::new(false));
    let measured = start + SETTLE_TIME..start + SETTLE_TIME + MEASURED_TIME;
    // Each client writes once per second. The latency counts from the time when a write was due.
    let run_client = |number: u32, mut connection: Connection| {
        let (request, mut latencies) = (format!("PUT /v1/kv/{number}"), Vec::new());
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
        sleep(measured.end.saturating_duration_since(Instant::now()));
        let promotion = add_voter(&mut cluster, 4, leader);
        is_done.store(true, Ordering::Relaxed);
        let latencies = clients.into_iter().map(|client| client.join().expect("no panic"));
        (promotion, latencies.collect::<Result<Vec<_>, _>>())
    });
    let (promotion, latencies) = (promotion?, latencies?.concat());
    let [median, p99] = [50, 99].map(|percent| percentile(&latencies, percent));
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
        members.any(|it| it["node"] == id && it["standing"] == "voter").then(|| start.elapsed())
    })
}

/// Sends a snapshot to a new learner, over a connection that has carried no data before.
fn snapshot(setup: &Setup<'_>) -> Figures {
    const MEGABYTES: u32 = 400;
    let testbed = Testbed::new(setup.prefix, &[Listening(1), Dialling(2)], SATELLITE)?;
    testbed.enlarge_tcp_buffers()?;
    let mut cluster = Cluster::start(&testbed, setup.holm(), setup.directory, 1)?;
    cluster.leader()?;
    (0..MEGABYTES).try_for_each(|key| cluster.put(1, &format!("{key:04}"), MEGABYTE as usize))?;
    cluster.request(1, "POST /v1/snapshot?timeout_ms=60000", b"")?;
    cluster.join(2, 1, "&learner=true")?;
    cluster.wait_for("the link", || cluster.view(2)?.leader_id)?;
    let start = Instant::now();
    cluster
        .wait_for("the snapshot", || cluster.status(2)["snapshot"].as_u64().filter(|it| *it > 0))?;
    let (time, bytes) = (start.elapsed(), f64::from(MEGABYTES * MEGABYTE));
    let percent = 100.0 * bytes / time.as_secs_f64() / f64::from(SATELLITE.bytes_per_second);
    let (name, result) =
        (format!("snapshot of {MEGABYTES} MB"), format!("{time:.1?} ({percent:.0} % of the link)"));
    Ok(vec![figure(&name, result, Some(("70 %", percent >= 70.0)))])
}

/// Counts the bytes that learners on an island of their own receive from an idle cluster.
fn idle(setup: &Setup<'_>) -> Figures {
    const MEASURED_SECONDS: u32 = 60;
    let machines = [[Listening(1); 3].as_slice(), &[Dialling(2); 60]].concat();
    let learners = 4..=machines.len() as u64;
    let testbed = Testbed::new(setup.prefix, &machines, NEARBY)?;
    let mut cluster = Cluster::start(&testbed, setup.holm(), setup.directory, 3)?;
    let leader = cluster.leader()?;
    learners.clone().try_for_each(|id| cluster.join(id, leader, "&learner=true"))?;
    cluster.leader()?;
    sleep(SETTLE_TIME * 3);
    let totals = || learners.clone().map(|id| testbed.received_bytes(id)).collect::<Vec<_>>();
    let before = totals();
    sleep(SECOND * MEASURED_SECONDS);
    let rate = |(after, before): (u64, u64)| (after - before) as f64 / f64::from(MEASURED_SECONDS);
    let rates: Vec<_> = totals().into_iter().zip(before).map(rate).collect();
    // A learner that has stopped would receive little.
    cluster.leader()?;
    let [median, max] = [50, 100].map(|percent| percentile(&rates, percent));
    let result = format!("median {median:.0} B/s, max {max:.0} B/s");
    Ok(vec![figure("IP traffic to a learner", result, Some(("1,000 B/s", max <= 1_000.0)))])
}

/// Measures failover within one island and `holm bench`, alternating with the baseline if there is
/// one. The results vary too much between runs for a verdict.
fn local(setup: &Setup<'_>) -> Figures {
    const ROUNDS: usize = 5;
    const KILLS_PER_ROUND: usize = 5;
    let testbed = Testbed::new(setup.prefix, &[Listening(1); 3], DIRECT)?;
    let programs: Vec<_> = [setup.program].into_iter().chain(setup.baseline).collect();
    let mut samples = vec![[const { Vec::new() }; 3]; programs.len()];
    for _ in 0..ROUNDS {
        for (program, [failover, one, many]) in programs.iter().zip(&mut samples) {
            let mut cluster = Cluster::start(&testbed, System::Holm(program), setup.directory, 3)?;
            let (elected, _) = failovers(&mut cluster, KILLS_PER_ROUND, SECOND / 2)?;
            failover.extend(elected.into_iter().map(|seconds| seconds * 1e3));
            drop(cluster);
            one.push(bench(program, 1)?);
            many.push(bench(program, 64)?);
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
