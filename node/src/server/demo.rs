//! `holm demo`: [`run`] kills the leader of three members while clients increment a counter, and
//! checks in the end that nothing was lost.

pub(super) mod air_gap;
mod clients;
mod display;
pub(super) mod page;

use super::cli::Failure;
use super::client::Ask;
use super::cluster::Cluster;
use super::signals::until_interrupted;
use clients::Clients;
use display::Display;
use std::time::{Duration, Instant};

/// The counter that is incremented.
const COUNTER: &str = "demo";
/// How long the whole demo may take.
const DEMO_MAX: Duration = Duration::from_secs(20);
/// How long each step may take.
const STEP_MAX: Duration = Duration::from_secs(8);
const MEMBERS: usize = 3;
const CLIENTS: usize = 6;
/// How long the clients run before the leader is killed, without it, and after its return.
const COUNT_BEFORE: Duration = Duration::from_millis(2500);
const COUNT_WITHOUT: Duration = Duration::from_millis(2000);
const COUNT_AFTER: Duration = Duration::from_millis(1500);

/// Runs the demo. Its processes and its folder are gone when it returns, however it ends.
pub(super) async fn run() -> Result<(), Failure> {
    let display = Display::new();
    // Dropping the future drops the cluster, which kills its processes and removes its folder.
    let demo = async {
        let shown = tokio::time::timeout(DEMO_MAX, show(&display)).await;
        shown.unwrap_or_else(|_| Err(format!("not done after {DEMO_MAX:?}").into()))
    };
    let result = until_interrupted(demo).await;
    display.finish();
    result
}

async fn show(display: &Display) -> Result<(), Failure> {
    let start = Instant::now();
    display.say(&format!("starting {MEMBERS} members, each a process with its own directory"));
    let mut cluster = Cluster::start_own(MEMBERS, "", STEP_MAX).await?;
    let leader = cluster.leader(STEP_MAX).await?;
    display.say(&format!("member {leader} leads after {}", seconds(start.elapsed())));

    display.say(&format!("{CLIENTS} clients increment a counter through all {MEMBERS} members"));
    let clients = Clients::start(&cluster.endpoints(), CLIENTS, COUNTER);
    display.watch(COUNT_BEFORE, &clients).await;
    kill_and_restart(&mut cluster, leader, &clients, display).await?;
    display.watch(COUNT_AFTER, &clients).await;

    let counted = clients.finish(STEP_MAX).await?;
    display.finish();
    let retried = counted.retried;
    display.say(&format!("the clients have stopped; {retried} requests had to be sent again"));
    report(&mut cluster, counted.acknowledged, display).await?;
    display.say(&format!("done after {}", seconds(start.elapsed())));
    Ok(())
}

async fn kill_and_restart(
    cluster: &mut Cluster,
    leader: u64,
    clients: &Clients,
    display: &Display,
) -> Result<(), Failure> {
    let before = clients.acknowledged();
    cluster.kill(leader)?;
    let killed = Instant::now();
    display
        .say(&format!("killed member {leader}, the leader (SIGKILL), after {before} increments"));
    let gap = clients.next_after(killed, STEP_MAX).await?;
    let next = cluster.leader(STEP_MAX).await?;
    display
        .say(&format!("next acknowledged increment after {} (member {next} leads)", millis(gap)));
    display.watch(COUNT_WITHOUT, clients).await;

    let status = cluster.status(next).await.ok_or("the new leader does not answer")?;
    cluster.restart(leader)?;
    let restarted = Instant::now();
    display.say(&format!("restarted member {leader}"));
    let first = cluster.caught_up(leader, 0, STEP_MAX).await?;
    let behind = status.commit.saturating_sub(first.last);
    display.say(&format!("member {leader} is back, {behind} entries behind"));
    cluster.caught_up(leader, status.commit, STEP_MAX).await?;
    let took = millis(restarted.elapsed());
    display.say(&format!("member {leader} has caught up, {took} after its restart"));
    Ok(())
}

/// Compares every member's counter with what the clients were told.
async fn report(
    cluster: &mut Cluster,
    acknowledged: u64,
    display: &Display,
) -> Result<(), Failure> {
    // A linearizable read first: the other members have to catch up with its answer.
    let leader = cluster.leader(STEP_MAX).await?;
    value_at(cluster, leader, "").await?;
    let status = cluster.status(leader).await.ok_or("the leader does not answer")?;
    display.say("");
    display.say(&format!("{:<26}{acknowledged:>8}", "acknowledged increments"));
    let mut agree = true;
    for id in cluster.ids().collect::<Vec<_>>() {
        cluster.caught_up(id, status.commit, STEP_MAX).await?;
        let value = value_at(cluster, id, "?consistency=local").await?;
        agree &= u64::try_from(value) == Ok(acknowledged);
        display.say(&format!("{:<26}{value:>8}", format!("value on member {id}")));
    }
    if !agree {
        display.say("THEY DO NOT AGREE");
        return Err("the members do not agree with what was acknowledged".into());
    }
    display.say("they agree: nothing was lost, nothing counted twice");
    display.say("");
    Ok(())
}

async fn value_at(cluster: &Cluster, id: u64, query: &str) -> Result<i64, Failure> {
    let ask = Ask::get(format!("/v1/counters/{COUNTER}{query}"));
    let endpoints = [cluster.endpoint(id).clone()];
    let answer = cluster.client().ask_until_answered(&endpoints, &ask, STEP_MAX).await?;
    let value = answer.counter();
    Ok(value.ok_or_else(|| format!("member {id} answered {}", answer.status))?)
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn millis(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}
