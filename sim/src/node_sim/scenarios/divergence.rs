//! Two scenarios with reverted disks, which end some runs. A reverted disk violates the invariants
//! of the other checkers, so those are suspended.
//!
//! - *Rollback*: one voter is reverted, and forms a quorum with voters that lag. No write is lost,
//!   because a member that remembers the acknowledgements is connected to one or the others.
//! - *Divergence*: all members but one are reverted, and continue without it. No protocol can
//!   prevent that loss. The member reports the divergence, serves no linearizable read, and keeps
//!   its data and its alarm across the leader's snapshots and a restart.

use crate::common::corruption::corrupt_newest_segment;
use crate::common::disk_image::{copy_files, restore_files};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::checkers::protocol;
use crate::node_sim::checkers::reachability::Route;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{
    Findings, count_event, event_count, now, report_violation,
};
use crate::node_sim::context::{RunState, configurations, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::faults::outages::NoProgress::{self, Excused, Violation};
use crate::node_sim::schedule::streams;
use crate::node_sim::workloads::clients::tolerate;
use crate::node_sim::world::database::Contents;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::power_cuts;
use crate::node_sim::world::process::ROLLBACK_STOPS;
use crate::node_sim::world::register::{Change, Command, Register};
use crate::node_sim::world::requests::request;
use bytes::Bytes;
use holm_runtime::{MemberStatus, Node, Role};
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ROLLBACK: &str = "a remembered rollback loses no write";
const DIVERGENCE: &str = "a diverged member serves no read";

/// A client number that no other client uses.
const CLIENT: u64 = 49;
/// The numbers of the commands that the older copies lack.
const LOST: Range<u64> = 0..5;

/// The number of the first command in the new history.
const FIRST_NEW: u64 = 10;
/// The number of the command that the diverged member must refuse.
const REFUSED: u64 = 99;
/// The numbers of the commands that follow the detection of the divergence.
const AFTER_DETECTION: Range<u64> = 100..110;
const STARTUP_TIME: Duration = Duration::from_millis(100);

/// The result of a scenario: the event to count, or the reason why it has ended early.
type Verdict = Result<&'static str, NoProgress>;

/// The files and the database of a member.
struct Image {
    files: Vec<(String, Bytes)>,
    database: Contents,
}

/// Reverts the disk of one voter, or those of all members but one, and checks the outcome.
pub(crate) async fn check(nemesis: &Nemesis) {
    const TIE_BREAKERS: u64 = 1_000;

    let seed = nemesis.plan.settings.seed;
    let configuration = configurations::latest_committed();
    let mut members: Vec<_> = configured(&nemesis.members).collect();
    if Excuse::NoMajority.applies_if(members.len() < 3)
        || Excuse::LogInMemory.applies_if(members.iter().any(|member| member.is_in_memory()))
    {
        return;
    }

    let random = &mut Random::new(seed, streams::DIVERGENCE);
    // The first members are stopped while the others continue, so they should not be the relays.
    let links = nemesis.plan.linked_pairs();
    let degree = |node| links.iter().filter(|(a, b)| [*a, *b].contains(&node)).count();
    members.sort_by_cached_key(|member| (degree(member.node), random.below(TIE_BREAKERS)));

    let (name, verdict) = if random.one_in(2) {
        // The member that keeps its disk must have data.
        members.sort_by_key(|member| is_witness(member.node));
        (DIVERGENCE, diverge(nemesis, &members, random).await)
    } else {
        (ROLLBACK, roll_back(nemesis, &members, &configuration.voters(), random).await)
    };
    Findings::with(|findings| findings.is_suspended = false);

    match verdict {
        Ok(event) => count_event(event),
        Err(Violation(message)) => report_violation(name, message),
        Err(Excused(excuse)) => excuse.count(),
    }
}

/// Reverts one voter's disk, lets it form a quorum with voters that lag, and checks that no write
/// is lost. The *detector*, a member outside that quorum, remembers what the reverted voter had
/// acknowledged. Any of these members may be the witness.
async fn roll_back(
    nemesis: &Nemesis,
    members: &[&Member],
    voters: &[u64],
    random: &mut Random,
) -> Verdict {
    // The quorum is the smallest majority. Its last voter is reverted, and the others lag.
    let (mut quorum, mut others): (Vec<&Member>, Vec<_>) =
        members.iter().partition(|member| voters.contains(&member.node));
    others.extend(quorum.drain(voters.len() / 2 + 1..));
    let detector =
        members.iter().rfind(|member| others.iter().any(|other| other.node == member.node));
    let detector = detector.ok_or(Excused(Excuse::EvidenceOutOfReach))?;
    quorum.rotate_right(1);
    // The only voter elects itself before any member can connect.
    let (reverted, lagging) = quorum
        .split_first()
        .filter(|_| voters.len() > 1)
        .ok_or(Excused(Excuse::EvidenceOutOfReach))?;

    // Commit writes that the image and the lagging voters lack.
    expect(nemesis, "all members run", || members.iter().all(|member| member.is_up())).await?;
    let image = copy(reverted);
    // Of an even number of voters, one more is needed for the writes.
    for member in lagging.iter().take((voters.len() - 1) / 2) {
        member.kill();
    }
    let last = write(nemesis, members, LOST).await?;
    let remembers = || sees(detector, reverted, |status| status.matched >= Some(last));
    if !wait_for(nemesis, remembers).await {
        return Err(Excused(Excuse::EvidenceOutOfReach));
    };

    // Only the detector keeps running while the disk is reverted.
    let is_stopped = |member: &&&Member| member.node != detector.node && member.is_up();
    for member in members.iter().filter(is_stopped) {
        member.kill();
    }
    revert(reverted, &image);
    let is_corrupt = random.one_in(3);
    if is_corrupt {
        corrupt_newest_segment(&reverted.disk(), random);
    }
    let is_connected = |peer: &&Member| reaches(detector, peer);
    expect(nemesis, "stopped members are disconnected", || !quorum.iter().any(is_connected))
        .await?;

    // Either the reverted voter or the lagging ones meet the detector before the rest returns.
    let (mut first, mut second) = quorum.split_at(1);
    if random.one_in(3) {
        std::mem::swap(&mut first, &mut second);
    }
    require_contact(nemesis, detector, first)?;
    restart_all(first);

    // On a long link, one end completes the handshake well before the other.
    let is_mutual = |member: &&Member| is_connected(member) && reaches(member, detector);
    let have_met = || first.iter().all(is_mutual) || event_count(ROLLBACK_STOPS) > 0;
    let meeting = expect(nemesis, "linked members connect", have_met).await;

    // A member with a corrupt log may not start before a peer can supply the entries.
    if meeting.is_err() && is_corrupt && !reverted.is_up() {
        return Err(Excused(Excuse::LostEntries));
    }
    meeting?;

    if random.one_in(2) {
        // The detector's knowledge must outlast the detector.
        sleep(timeout(nemesis) / 4).await;
        detector.kill();
    }

    restart_all(second);
    sleep(timeout(nemesis) / 4).await;
    for node in quorum.iter().filter_map(|member| member.running()) {
        let node = node.with_request_timeout(read_timeout(nemesis));
        if request!(patient node.read(has_lost_commands)).await.ok() == Some(false) {
            let node = node.id();
            let reverted = reverted.node;
            let detector = detector.node;
            return Err(Violation(format!(
                "member {node} lacks writes that member {reverted} acknowledged before its \
                 rollback, although member {detector} remembered them"
            )));
        }
    }

    // A member that repairs a corrupt log may recover the lost entries instead.
    if !is_corrupt && first[0].node == reverted.node {
        check_stays_stopped(nemesis, members, reverted).await.map_err(Violation)?;
    }
    Ok("rollbacks that lost no write")
}

/// Checks that a reverted member stops, and stops again after a restart without any peer.
async fn check_stays_stopped(
    nemesis: &Nemesis,
    members: &[&Member],
    reverted: &Member,
) -> Result<(), String> {
    if !wait_for(nemesis, || event_count(ROLLBACK_STOPS) > 0).await {
        return Err(format!("member {} does not stop", reverted.node));
    }

    kill_all(members);
    reverted.host.restart();
    if wait_for(nemesis, || reverted.is_up()).await
        && !wait_for(nemesis, || !reverted.is_up()).await
    {
        return Err(format!("member {} forgets its rollback", reverted.node));
    }
    Ok(())
}

fn kill_all(members: &[&Member]) {
    for member in members {
        member.kill();
    }
}

fn restart_all(members: &[&Member]) {
    for member in members {
        member.host.restart();
    }
}

/// Returns whether a running member's status of `peer` passes a test.
fn sees(member: &Member, peer: &Member, test: impl Fn(&MemberStatus) -> bool) -> bool {
    let mut peers = member.status().into_iter().flat_map(|status| status.members);
    peers.any(|status| status.node == peer.node && test(&status))
}

fn reaches(member: &Member, peer: &Member) -> bool {
    sees(member, peer, |status| status.route().is_connected())
}

/// Reverts all members but the first, the *survivor*, and lets them continue without it. Checks
/// that the survivor then reports the divergence, refuses requests, and keeps its data.
async fn diverge(nemesis: &Nemesis, members: &[&Member], random: &mut Random) -> Verdict {
    const SETTLING_TIME: Duration = Duration::from_secs(1);

    let (survivor, reverted) = members.split_first().expect("there are three members");
    expect(nemesis, "all members run", || members.iter().all(|member| member.is_up())).await?;
    let copies: Vec<_> = reverted.iter().map(|member| copy(member)).collect();

    if !random.one_in(3) {
        // Both histories then begin with an election, usually in the same term.
        kill_all(members);
        restart_all(members);
    }

    write(nemesis, &[survivor], LOST).await?;
    // Give the survivor time to save its commit index.
    sleep(SETTLING_TIME).await;
    let term = node_of(survivor)?.status_now().term;

    survivor.kill();
    protocol::allow_second_history();
    for (member, image) in reverted.iter().zip(&copies) {
        revert(member, image);
    }
    restart_all(reverted);

    // The new history is shorter, longer, or compacted beyond the end of the old one.
    write(nemesis, reverted, FIRST_NEW..FIRST_NEW + random.pick(&[1, 10])).await?;
    if random.one_in(3) {
        compact(reverted).await;
    }
    let has_equal_terms = reverted[0].has_status(|status| status.term == term);

    survivor.host.restart();
    let failure = |what| Err(Violation(format!("member {} {what}", survivor.node)));
    let has_diverged = || survivor.status().is_some_and(|status| status.role() == Role::Diverged);
    let deadline = Instant::now() + timeout(nemesis);
    while !has_diverged() {
        if Instant::now() > deadline {
            return failure("does not report that it has diverged");
        }
        sleep(poll_interval(nemesis)).await;
        let Some(node) = survivor.running() else { continue };
        let node = node.with_request_timeout(read_timeout(nemesis));
        if request!(patient node.read(has_lost_commands)).await.ok() == Some(true) {
            return failure("serves a read from the lost history");
        }
    }

    let command = Command::new(CLIENT, REFUSED, 0, Change::Put(0));
    if node_of(survivor)?.propose(command).await.is_ok() {
        return failure("has diverged, but accepts a write");
    }

    // The survivor's alarm and its data must outlast the leader's snapshots and a restart.
    write(nemesis, reverted, AFTER_DETECTION).await?;
    compact(reverted).await;
    sleep(SETTLING_TIME).await;
    kill_all(members);
    survivor.host.restart();
    if !wait_for(nemesis, has_diverged).await {
        return failure("no longer reports that it has diverged");
    }
    if !node_of(survivor)?.read_local(has_lost_commands).await.is_ok_and(|read| read.value) {
        return failure("has diverged, and has lost its data");
    }

    Ok(if has_equal_terms { "divergences within a term" } else { "members that diverged" })
}

/// Commits the commands with these numbers through one of `members`, and returns the last index.
async fn write(
    nemesis: &Nemesis,
    members: &[&Member],
    numbers: Range<u64>,
) -> Result<u64, NoProgress> {
    // Let the members that have just restarted open their logs.
    sleep(STARTUP_TIME).await;
    nemesis.disturbed_at.set(now());
    nemesis.wait_for_progress().await?;

    let serving = nemesis.survey().map_err(Excused)?;
    let member = members.iter().find(|member| serving.contains(&member.node));
    let node =
        node_of(member.ok_or(Excused(Excuse::NoMajority))?)?.with_request_timeout(timeout(nemesis));

    let mut last = 0;
    for number in numbers {
        let result =
            request!(patient node.propose(Command::new(CLIENT, number, 0, Change::Put(0)))).await;
        last = tolerate(node.id(), result).ok_or(Excused(Excuse::UnknownOutcome))?.index.0;
    }
    Ok(last)
}

/// Returns a member's node, unless its simulated database has just crashed.
fn node_of(member: &Member) -> Result<Node<Register>, NoProgress> {
    member.running().ok_or(Excused(Excuse::MemberStopped))
}

/// Fails unless the topology connects `peers` to the `detector` without any other member.
fn require_contact(
    nemesis: &Nemesis,
    detector: &Member,
    peers: &[&Member],
) -> Result<(), NoProgress> {
    let runs = |node| node == detector.node || peers.iter().any(|peer| peer.node == node);
    let graph = nemesis.reachability_with(|_, _| true, runs);

    if peers.iter().any(|peer| graph.route(detector.node, peer.node) == Route::None) {
        return Err(Excused(Excuse::EvidenceOutOfReach));
    }
    Ok(())
}

async fn compact(members: &[&Member]) {
    for node in members.iter().filter_map(|member| member.running()) {
        _ = request!(patient node.snapshot()).await;
    }
}

/// Returns the maximum time for an election, and for detecting the divergence.
fn timeout(nemesis: &Nemesis) -> Duration {
    nemesis.recovery_timeout() / if nemesis.plan.is_wide_area() { 4 } else { 2 }
}

fn read_timeout(nemesis: &Nemesis) -> Duration {
    const READS_PER_TIMEOUT: u32 = 25;

    timeout(nemesis) / READS_PER_TIMEOUT
}

fn poll_interval(nemesis: &Nemesis) -> Duration {
    const POLLS_PER_TIMEOUT: u32 = 500;

    timeout(nemesis) / POLLS_PER_TIMEOUT
}

/// Returns whether a state includes the commands in [`LOST`].
fn has_lost_commands(state: &Register) -> bool {
    state.has_applied(CLIENT, LOST.end - 1)
}

/// Returns whether the condition holds within the timeout.
async fn wait_for(nemesis: &Nemesis, condition: impl Fn() -> bool) -> bool {
    wait_until(timeout(nemesis), poll_interval(nemesis), condition).await
}

/// Like [`wait_for`], for a condition that must come to hold.
async fn expect(
    nemesis: &Nemesis,
    what: &str,
    condition: impl Fn() -> bool,
) -> Result<(), NoProgress> {
    if wait_for(nemesis, condition).await {
        return Ok(());
    }
    Err(Violation(format!("it takes over {:?} until {what}", timeout(nemesis))))
}

fn copy(member: &Member) -> Image {
    let files = copy_files(&member.disk().duplicate()).expect("the duplicate has no faults");
    Image { files, database: member.database().contents() }
}

/// Switches a member off, and replaces its disk with a copy.
fn revert(member: &Member, Image { files, database }: &Image) {
    // Of all checkers, only those of the protocol allow for a reverted disk.
    Excuse::IgnoredSync.count();
    Findings::with(|findings| findings.is_suspended = true);

    count_event("disks reverted");
    member.wipe();
    power_cuts::record_damage(member.node);
    protocol::expect_rollback(member.node);
    member.database().replace(database.clone());
    restore_files(&member.disk(), files).expect("the new disk has no faults");
}
