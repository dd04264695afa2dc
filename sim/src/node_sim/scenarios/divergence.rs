//! Two scenarios with reverted disks, which end some runs. A reverted disk violates the invariants
//! of the other checkers, so those are suspended.
//!
//! - *Rollback*: one voter is reverted, and forms a quorum with voters that lag. No write is lost,
//!   because a member that remembers the acknowledgements is connected to one or the others.
//! - *Divergence*: all members but one are reverted, and continue without it. No protocol can
//!   prevent that loss. The member reports the divergence, serves no linearizable read, and keeps
//!   its data and its alarm across the leader's snapshots and a restart.

use crate::common::corruption::corrupt_newest_segment;
use crate::common::random::Random;
use crate::node_sim::context::conditions::uses_databases;
use crate::node_sim::context::findings::{Findings, count_event, report_violation};
use crate::node_sim::context::{RunState, configurations, wait_until};
use crate::node_sim::disk_image::{copy_files, restore_files};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::{Change, Command, Register};
use bytes::Bytes;
use holm_runtime::{MemberStatus, Role};
use std::io;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ROLLBACK: &str = "a remembered rollback loses no write";
const DIVERGENCE: &str = "a diverged member serves no read";

/// A client number that no other client uses.
const CLIENT: u64 = 51;
/// The numbers of the commands that the older copies lack.
const LOST: Range<u64> = 0..5;
/// The maximum time for an election, and for detecting the divergence.
const TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_millis(200);

/// The result of a scenario: the event to count, or a violation. `None` if the scenario cannot be
/// set up, for example because the topology leaves some members without a quorum.
type Verdict = Option<Result<&'static str, String>>;

/// Runs one of the scenarios. Skipped unless the cluster has at least three members, all with disks
/// and without databases.
pub(crate) async fn check(members: &[Member], seed: u64) {
    let configuration = configurations::latest_committed();
    let mut members: Vec<_> = configured(members).collect();
    if uses_databases() || members.len() < 3 || members.iter().any(|member| member.is_in_memory()) {
        return;
    }
    let random = &mut Random::new(seed, 56);
    members.sort_by_cached_key(|_| random.below(1_000));
    Findings::with(|findings| findings.is_suspended = true);
    let (name, verdict) = if random.one_in(2) {
        (DIVERGENCE, diverge(&members, random).await)
    } else {
        (ROLLBACK, roll_back(&members, &configuration.voters(), random).await)
    };
    Findings::with(|findings| findings.is_suspended = false);
    match verdict {
        Some(Ok(event)) => count_event(event),
        Some(Err(message)) => report_violation(name, message),
        None => {}
    }
}

/// The rollback scenario. Any of its members may be the witness.
async fn roll_back(members: &[&Member], voters: &[u64], random: &mut Random) -> Verdict {
    let (mut quorum, mut others): (Vec<&Member>, Vec<_>) =
        members.iter().partition(|member| voters.contains(&member.node));
    others.extend(quorum.drain(voters.len() / 2 + 1..));
    let ((reverted, lagging), detector) = (quorum.split_first()?, others.first()?);
    wait_for(|| members.iter().all(|member| member.is_up())).await?;
    let copy = copy_files(&reverted.disk()).ok()?;
    // Of an even number of voters, one more is needed for the writes.
    lagging.iter().take((voters.len() - 1) / 2).for_each(|member| member.kill());
    let last = write(members, LOST).await?;
    let sees = |peer: &Member, test: &dyn Fn(&MemberStatus) -> bool| {
        let mut peers = detector.status().into_iter().flat_map(|status| status.members);
        peers.any(|status| status.node == peer.node && test(&status))
    };
    wait_for(|| sees(reverted, &|status| status.matched >= Some(last))).await?;
    let is_stopped = |member: &&&Member| member.node != detector.node && member.is_up();
    members.iter().filter(is_stopped).for_each(|member| member.kill());
    revert(reverted, &copy)?;
    if random.one_in(3) {
        corrupt_newest_segment(&reverted.disk(), random);
    }
    let is_connected = |peer: &&Member| sees(peer, &|status| status.route().is_connected());
    wait_for(|| !quorum.iter().any(is_connected)).await?;
    let (mut first, mut second) = quorum.split_at(1);
    if random.one_in(3) && !lagging.is_empty() {
        (first, second) = (second, first);
    }
    first.iter().for_each(|member| member.host.restart());
    wait_for(|| first.iter().all(|member| member.is_up() && is_connected(member))).await?;
    if random.one_in(2) {
        // The detector's knowledge must outlast the detector.
        sleep(TIMEOUT / 4).await;
        detector.kill();
    }
    second.iter().for_each(|member| member.host.restart());
    sleep(TIMEOUT / 4).await;
    for node in quorum.iter().filter_map(|member| member.running()) {
        if node.read_within(READ_TIMEOUT, has_lost_commands).await.ok() == Some(false) {
            let (node, reverted, detector) = (node.id(), reverted.node, detector.node);
            return Some(Err(format!(
                "member {node} lacks writes that member {reverted} acknowledged before its \
                 rollback, although member {detector} remembered them"
            )));
        }
    }
    Some(Ok("rollbacks that lost no write"))
}

/// The divergence scenario, in which the first member keeps its disk.
async fn diverge(members: &[&Member], random: &mut Random) -> Verdict {
    let (survivor, reverted) = members.split_first()?;
    wait_for(|| members.iter().all(|member| member.is_up())).await?;
    survivor.running()?;
    let copies = reverted.iter().map(|member| copy_files(&member.disk()));
    let copies: Vec<_> = copies.collect::<io::Result<_>>().ok()?;
    if !random.one_in(3) {
        // Both histories then begin with an election, usually in the same term.
        members.iter().for_each(|member| member.kill());
        members.iter().for_each(|member| member.host.restart());
    }
    write(&[survivor], LOST).await?;
    // Give the survivor time to save its commit index.
    sleep(Duration::from_secs(1)).await;
    let term = survivor.status()?.term;
    survivor.kill();
    reverted.iter().zip(&copies).try_for_each(|(member, files)| revert(member, files))?;
    reverted.iter().for_each(|member| member.host.restart());
    // The new history is shorter, longer, or compacted beyond the end of the old one.
    write(reverted, 10..10 + random.pick(&[1, 10, 80])).await?;
    let has_equal_terms = reverted[0].status()?.term == term;
    survivor.host.restart();
    let failure = |what| Some(Err(format!("member {} {what}", survivor.node)));
    let has_diverged = || survivor.status().is_some_and(|status| status.role() == Role::Diverged);
    let deadline = Instant::now() + TIMEOUT;
    while !has_diverged() {
        if Instant::now() > deadline {
            return failure("does not report that it has diverged");
        }
        sleep(Duration::from_millis(10)).await;
        let Some(node) = survivor.running() else { continue };
        if node.read_within(READ_TIMEOUT, has_lost_commands).await.ok() == Some(true) {
            return failure("serves a read from the lost history");
        }
    }
    write(reverted, 100..180).await?;
    sleep(Duration::from_secs(1)).await;
    members.iter().for_each(|member| member.kill());
    survivor.host.restart();
    if wait_for(has_diverged).await.is_none() {
        return failure("no longer reports that it has diverged");
    }
    if !survivor.running()?.read_local(has_lost_commands).await.is_ok_and(|read| read.value) {
        return failure("has diverged, and has lost its data");
    }
    Some(Ok(if has_equal_terms { "divergences within a term" } else { "members that diverged" }))
}

/// Commits the commands with these numbers through one of `members`. Returns the last index.
async fn write(members: &[&Member], numbers: Range<u64>) -> Option<u64> {
    let running = || members.iter().find_map(|member| member.running());
    wait_for(|| running().is_some()).await?;
    let (node, mut last) = (running()?.with_request_timeout(TIMEOUT), None);
    // A linearizable read succeeds only once there is a leader.
    node.read(|_| ()).await.ok()?;
    for number in numbers {
        let command = Command::new((CLIENT, number), 0, Change::Put(0));
        last = Some(node.propose(command).await.ok()?.index.0);
    }
    last
}

fn has_lost_commands(state: &Register) -> bool {
    state.has_applied(CLIENT, LOST.end - 1)
}

/// Returns `None` unless the condition holds within the timeout.
async fn wait_for(condition: impl Fn() -> bool) -> Option<()> {
    wait_until(TIMEOUT, Duration::from_millis(10), condition).await.then_some(())
}

/// Switches a member off, and replaces its disk with a copy.
fn revert(member: &Member, files: &[(String, Bytes)]) -> Option<()> {
    member.wipe();
    restore_files(&member.disk(), files).ok()
}
