//! `holm demo`: kills the leader of a three-member cluster while clients increment a counter, then
//! verifies that no increment was lost or applied twice.
//!
//! [`Clients`] generates the load. Each increment has an idempotency key, and is retried on
//! successive members until it is acknowledged.

pub(crate) mod air_gap;
pub(crate) mod page;
pub(crate) mod witness;

use crate::client::{Access, Client, ClientRequest, Endpoint};
use crate::cluster::Cluster;
use crate::commands::Failure;
use crate::interrupt::until_interrupted;
use axum::http::StatusCode;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The name of the counter that the clients increment.
const COUNTER: &str = "demo";
/// The timeout of the whole demo.
const DEMO_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(8);
const MEMBERS: usize = 3;
const CLIENTS: usize = 6;
/// The time for which the clients run before the leader is killed.
const RUN_BEFORE_KILL: Duration = Duration::from_millis(2500);
/// The time for which the clients run while the old leader is down.
const RUN_WHILE_DOWN: Duration = Duration::from_millis(2000);
/// The time for which the clients run after the old leader has caught up.
const RUN_AFTER_RESTART: Duration = Duration::from_millis(1500);

/// Runs the demo. All processes and temporary files are cleaned up on return, even after a failure
/// or signal.
pub(crate) async fn run() -> Result<(), Failure> {
    run_with_timeout(DEMO_TIMEOUT, run_steps).await
}

/// Runs the steps of a demo until they end, time out or are interrupted.
async fn run_with_timeout(
    timeout: Duration,
    steps: impl AsyncFnOnce(&Display) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let display = Display::new();
    // Dropping the future drops the cluster, which kills the member processes and deletes their
    // directory.
    let demo = async {
        let result = tokio::time::timeout(timeout, steps(&display)).await;
        result.unwrap_or_else(|_| Err(format!("the demo timed out after {timeout:?}").into()))
    };
    let result = until_interrupted(demo).await;
    display.finish();
    result
}

/// Runs the demo's steps: start the cluster and clients, kill and restart the leader, and verify
/// the counter.
async fn run_steps(display: &Display) -> Result<(), Failure> {
    let start = Instant::now();
    display
        .print_line(&format!("starting {MEMBERS} members, each a process with its own directory"));
    // The empty string means that there are no extra settings.
    let mut cluster = Cluster::start_current_exe(MEMBERS, "", STEP_TIMEOUT).await?;
    let leader = cluster.leader(STEP_TIMEOUT).await?;
    display.print_line(&format!("member {leader} leads after {}", format_seconds(start.elapsed())));

    display.print_line(&format!(
        "{CLIENTS} clients increment a counter through all {MEMBERS} members"
    ));
    let clients = Clients::start(cluster.access(), &cluster.endpoints(), CLIENTS, COUNTER);
    display.show_count(RUN_BEFORE_KILL, &clients).await;
    kill_and_restart(&mut cluster, leader, &clients, display).await?;
    display.show_count(RUN_AFTER_RESTART, &clients).await;

    let totals = clients.finish(STEP_TIMEOUT).await?;
    display.finish();
    let retried = totals.retried;
    display.print_line(&format!("the clients have stopped; {retried} requests were retried"));

    let ids: Vec<_> = cluster.ids().collect();
    verify_counter(&mut cluster, COUNTER, &ids, totals.acknowledged, display).await?;
    display.print_line(&format!("done after {}", format_seconds(start.elapsed())));
    Ok(())
}

/// Kills the leader, reports the failover time, then restarts the killed member and waits until it
/// has caught up.
async fn kill_and_restart(
    cluster: &mut Cluster,
    leader: u64,
    clients: &Clients,
    display: &Display,
) -> Result<(), Failure> {
    let increments_before = clients.acknowledged();
    cluster.kill(leader)?;
    let killed_at = Instant::now();
    display.print_line(&format!(
        "killed member {leader}, the leader (SIGKILL), after {increments_before} increments"
    ));

    let failover_time = clients.time_to_next_ack(killed_at, STEP_TIMEOUT).await?;
    let new_leader = cluster.leader(STEP_TIMEOUT).await?;
    display.print_line(&format!(
        "next acknowledged increment after {} (member {new_leader} leads)",
        format_millis(failover_time)
    ));
    display.show_count(RUN_WHILE_DOWN, clients).await;

    let status = cluster.status(new_leader).await.ok_or("the new leader does not respond")?;
    cluster.restart(leader)?;
    let restarted_at = Instant::now();
    display.print_line(&format!("restarted member {leader}"));
    // Waiting for index 0 returns the first status that the restarted member reports.
    let first_status = cluster.caught_up(leader, 0, STEP_TIMEOUT).await?;
    // `first_status.last` is the last index in the restarted member's log.
    let lag = status.commit.saturating_sub(first_status.last);
    display.print_line(&format!("member {leader} is back, {lag} entries behind"));

    cluster.caught_up(leader, status.commit, STEP_TIMEOUT).await?;
    let elapsed = format_millis(restarted_at.elapsed());
    display.print_line(&format!("member {leader} has caught up, {elapsed} after its restart"));
    Ok(())
}

/// Prints the counter's value on the members `ids`, and fails unless all values equal the number of
/// acknowledged increments.
async fn verify_counter(
    cluster: &mut Cluster,
    counter: &str,
    ids: &[u64],
    acknowledged: u64,
    display: &Display,
) -> Result<(), Failure> {
    // Start with a linearizable read, to get a commit index that all members must then reach.
    let leader = cluster.leader(STEP_TIMEOUT).await?;
    read_counter(cluster, leader, counter).await?;
    let status = cluster.status(leader).await.ok_or("the leader does not respond")?;

    display.print_line("");
    display.print_line(&format!("{:<26}{acknowledged:>8}", "acknowledged increments"));
    let mut all_agree = true;
    for &id in ids {
        cluster.caught_up(id, status.commit, STEP_TIMEOUT).await?;
        let value = read_counter(cluster, id, &format!("{counter}?consistency=local")).await?;
        all_agree &= u64::try_from(value) == Ok(acknowledged);
        display.print_line(&format!("{:<26}{value:>8}", format!("value on member {id}")));
    }

    if !all_agree {
        display.print_line("THEY DO NOT AGREE");
        return Err("the members' values differ from the number of acknowledged increments".into());
    }
    display.print_line("they agree: nothing was lost, nothing counted twice");
    display.print_line("");
    Ok(())
}

/// Reads a counter from member `id`. The name may be followed by a query string.
async fn read_counter(cluster: &Cluster, id: u64, name: &str) -> Result<i64, Failure> {
    let request = ClientRequest::get(format!("/v1/counters/{name}"));
    let endpoints = [cluster.endpoint(id).clone()];
    let response = cluster.client().send_with_retries(&endpoints, &request, STEP_TIMEOUT).await?;
    let value = response.counter();
    Ok(value.ok_or_else(|| format!("member {id} responded with {}", response.status))?)
}

fn format_seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn format_millis(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

/// The refresh interval of the live count.
const REFRESH_INTERVAL: Duration = Duration::from_millis(80);

/// Prints log lines to standard output, and a live count to standard error if both streams are
/// terminals.
struct Display {
    start: Instant,
    bar: ProgressBar,
}

impl Display {
    fn new() -> Self {
        let on_terminal = std::io::stdout().is_terminal() && std::io::stderr().is_terminal();
        let bar = if on_terminal { ProgressBar::new_spinner() } else { ProgressBar::hidden() };
        let style = ProgressStyle::with_template("        {spinner} {msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        Self { start: Instant::now(), bar }
    }

    /// Prints a line, prefixed with the seconds since the demo started.
    fn print_line(&self, line: &str) {
        let elapsed_s = self.start.elapsed().as_secs_f64();
        let line = if line.is_empty() { String::new() } else { format!("{elapsed_s:6.2}  {line}") };
        // Ignore write errors: a closed pipe must not abort the demo before its processes are
        // stopped.
        let _ = self.bar.suspend(|| writeln!(std::io::stdout(), "{line}"));
    }

    /// Displays the live count of acknowledged increments for `duration`.
    async fn show_count(&self, duration: Duration, clients: &Clients) {
        let start = Instant::now();
        while start.elapsed() < duration {
            self.bar.set_message(format!("{} increments acknowledged", clients.acknowledged()));
            self.bar.tick();
            tokio::time::sleep(REFRESH_INTERVAL.min(duration)).await;
        }
    }

    /// Clears the live count from the terminal.
    fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

/// The timeout of one attempt, after which the client tries the next member.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay after a failed attempt.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The delay between two increments of one client.
const INCREMENT_INTERVAL: Duration = Duration::from_millis(2);

/// A group of running client tasks. Dropping the group aborts the tasks.
struct Clients {
    tasks: Vec<JoinHandle<Result<(), String>>>,
    totals: Arc<watch::Sender<Totals>>,
    stop: Arc<AtomicBool>,
}

/// The clients' totals so far.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    /// The number of increments acknowledged with status 200.
    acknowledged: u64,
    /// The number of retries.
    retried: u64,
    /// The most recently started attempt that was acknowledged. It gives the failover time.
    latest: Option<AcknowledgedAttempt>,
}

#[derive(Clone, Copy, Debug)]
struct AcknowledgedAttempt {
    started: Instant,
    ended: Instant,
}

impl Clients {
    /// Starts `count` clients, which try the members in different orders.
    fn start(access: &Access, endpoints: &[Endpoint], count: usize, counter: &str) -> Self {
        let totals = Arc::new(watch::Sender::new(Totals::default()));
        let stop = Arc::new(AtomicBool::new(false));

        let start = |number: usize| {
            let mut endpoints = endpoints.to_vec();
            let first = number % endpoints.len().max(1);
            endpoints.rotate_left(first);
            let counter = counter.to_owned();
            let client = CounterClient { number, endpoints, counter, totals: totals.clone() };
            tokio::task::spawn(client.run(Client::with(access.clone()), Arc::clone(&stop)))
        };
        let tasks = (0..count).map(start).collect();
        Self { tasks, totals, stop }
    }

    fn acknowledged(&self) -> u64 {
        self.totals.borrow().acknowledged
    }

    /// Waits for the acknowledgement of an increment sent after `instant`, and returns the time
    /// from `instant` to that acknowledgement. Earlier increments are ignored, because their
    /// responses may already have been in flight.
    async fn time_to_next_ack(
        &self,
        instant: Instant,
        timeout: Duration,
    ) -> Result<Duration, String> {
        let mut totals = self.totals.subscribe();
        let has_later_ack =
            |totals: &Totals| totals.latest.is_some_and(|latest| latest.started > instant);
        let next = tokio::time::timeout(timeout, totals.wait_for(has_later_ack)).await;
        let next = next.map_err(|_| format!("no increment was acknowledged within {timeout:?}"))?;

        let latest = next
            .ok()
            .and_then(|totals| totals.latest)
            .ok_or("the clients ended before the next acknowledgement")?;
        Ok(latest.ended.saturating_duration_since(instant))
    }

    /// Stops each client after its current increment, and returns the final totals.
    async fn finish(mut self, timeout: Duration) -> Result<Totals, String> {
        self.stop.store(true, Ordering::Relaxed);
        for task in &mut self.tasks {
            let result = tokio::time::timeout(timeout, task).await;
            let result = result.map_err(|_| format!("a client did not stop within {timeout:?}"))?;
            result.map_err(|error| format!("a client task failed: {error}"))??;
        }
        Ok(*self.totals.borrow())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

struct CounterClient {
    number: usize,
    endpoints: Vec<Endpoint>,
    counter: String,
    totals: Arc<watch::Sender<Totals>>,
}

impl CounterClient {
    /// Increments the counter until `stop` is set, with a unique idempotency key for each
    /// increment.
    async fn run(mut self, client: Client, stop: Arc<AtomicBool>) -> Result<(), String> {
        for count in 0_u64.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let key = format!("client-{}-{count}", self.number);
            self.increment(&client, &ClientRequest::add(&self.counter, 1, Some(key))).await?;
            tokio::time::sleep(INCREMENT_INTERVAL).await;
        }
        Ok(())
    }

    /// Sends one increment, retrying on successive members until it is acknowledged. Fails on a
    /// non-retryable status.
    async fn increment(&mut self, client: &Client, request: &ClientRequest) -> Result<(), String> {
        loop {
            let started = Instant::now();
            match client.send(&self.endpoints[0], request, ATTEMPT_TIMEOUT).await {
                Ok(response) if response.status == StatusCode::OK => {
                    self.totals.send_modify(|totals| {
                        totals.acknowledged += 1;
                        if totals.latest.is_none_or(|latest| latest.started < started) {
                            totals.latest =
                                Some(AcknowledgedAttempt { started, ended: Instant::now() });
                        }
                    });
                    return Ok(());
                }
                Ok(response) if response.is_retryable() => {}
                Ok(response) => {
                    let body = String::from_utf8_lossy(&response.body).into_owned();
                    return Err(format!(
                        "an increment was refused with {}: {body}",
                        response.status
                    ));
                }
                Err(_) => {}
            }

            self.totals.send_modify(|totals| totals.retried += 1);
            self.endpoints.rotate_left(1);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
