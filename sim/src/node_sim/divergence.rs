//! The divergence scenario, which ends some runs: all disks but one are reverted to older copies,
//! and their members elect a leader that lacks committed entries. No protocol can prevent this
//! loss, so the other checkers are suspended.
//!
//! Invariant: the member that kept its disk never serves a linearizable read from the lost history,
//! and reports that it has diverged.

use super::configurations;
use super::findings::{count_event, report_violation, with_findings};
use super::member::Member;
use super::register::{Change, Command, Register};
use bytes::Bytes;
use holm::status::Role;
use holm_wal::SimDisk;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAME: &str = "a diverged member serves no read";

/// A client number that no other client uses.
const CLIENT: u64 = 51;
/// The number of committed commands that the older copies lack.
const LOST_COMMANDS: u64 = 5;
/// The maximum time for an election, and for detecting the divergence.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the divergence scenario: reverts the disks of all members but the first to older copies,
/// and checks that the first member detects the lost entries. The other checkers are suspended
/// meanwhile, because the loss violates their invariants. Skipped unless the cluster has at least
/// three members, all with disks and without databases.
pub(super) async fn check(members: &[Member]) {
    let configuration = configurations::latest_committed();
    let members: Vec<_> =
        members.iter().filter(|member| configuration.member(member.node).is_some()).collect();
    if super::database::is_enabled()
        || members.len() < 3
        || members.iter().any(|member| member.is_in_memory())
    {
        return;
    }
    with_findings(|findings| findings.is_suspended = true);
    let result = diverge(members[0], &members[1..]).await;
    with_findings(|findings| findings.is_suspended = false);
    match result {
        Some(Ok(())) => count_event("members that diverged"),
        Some(Err(message)) => report_violation(NAME, message),
        None => {}
    }
}

/// Commits commands, stops `survivor`, and reverts the disks of the other members to copies from
/// before those commands. Once the reverted members have elected a leader, restarts `survivor`,
/// which must report that it has diverged and must not serve a read that includes the lost
/// commands.
///
/// Returns `None` if the scenario cannot be set up, for example because the reverted members have
/// no quorum on their own.
async fn diverge(survivor: &Member, reverted: &[&Member]) -> Option<Result<(), String>> {
    let command = |number| {
        let (change, padding) = (Change::Put(0), Vec::new());
        Command { client: CLIENT, number, register: 0, change, padding }
    };
    let copies = reverted.iter().map(|member| copy_files(&member.disk()));
    let copies: Vec<_> = copies.collect::<io::Result<_>>().ok()?;
    for number in 0..LOST_COMMANDS {
        survivor.running()?.propose(command(number)).await.ok()?;
    }
    // Give the survivor time to persist its commit hint (the saved commit index) for these
    // commands.
    sleep(Duration::from_millis(100)).await;
    let applied_count = survivor.running()?.read(Register::applied).await.ok()?;
    let term = survivor.status()?.term;
    survivor.kill();
    reverted.iter().for_each(|member| member.wipe());
    for (member, files) in reverted.iter().zip(copies) {
        restore_files(&member.disk(), &files).ok()?;
        member.host.restart();
    }
    sleep(Duration::from_secs(1)).await;
    let node = reverted[0].running()?.with_request_timeout(TIMEOUT);
    // A linearizable read succeeds only once the reverted members have a leader.
    node.read(|_| ()).await.ok()?;
    // The new leader needs a higher term, or else entries of both histories would have the same
    // ids.
    (node.status_now().term > term).then_some(())?;
    survivor.host.restart();
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
        let Some(node) = survivor.running() else { continue };
        // Only the lost history has `applied_count` commands.
        if node.read_within(Duration::from_millis(200), Register::applied).await.ok()
            == Some(applied_count)
        {
            return Some(Err(format!(
                "member {} serves a read from the lost history",
                survivor.node
            )));
        }
        if node.status_now().role() == Role::Diverged {
            return Some(Ok(()));
        }
    }
    Some(Err(format!("member {} does not report that it has diverged", survivor.node)))
}

/// Reads the names and contents of all files on a disk.
pub(super) fn copy_files(disk: &SimDisk) -> io::Result<Vec<(String, Bytes)>> {
    let disk = disk.attach();
    let read = |name: String| {
        let file = disk.open(&name)?;
        Ok((name, file.copy(0, usize::try_from(file.len()).expect("the file is small"))?))
    };
    disk.list()?.into_iter().map(read).collect()
}

/// Creates files with the given names and contents on a disk.
pub(super) fn restore_files(disk: &SimDisk, files: &[(String, Bytes)]) -> io::Result<()> {
    let disk = disk.attach();
    files
        .iter()
        .try_for_each(|(name, bytes)| disk.create(name, bytes.len() as u64)?.write(0, &[bytes]))
}
