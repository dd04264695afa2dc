//! The last phase of some runs: all disks but one go back to older copies, and their members elect
//! a leader that lacks committed entries. No protocol can prevent that loss, so the other checkers
//! are suspended. Invariant: the member that kept its disk never answers a linearizable read from
//! its own history, and reports that it has diverged.

use super::configurations;
use super::findings::{broken, happened, with};
use super::machine::{Change, Command, Register};
use super::member::Member;
use bytes::Bytes;
use holm::Role;
use holm_wal::SimDisk;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NAME: &str = "a diverged member serves no read";

/// No other client has this number.
const CLIENT: u64 = 51;
/// How many commands the older copies lack.
const LOST_COMMANDS: u64 = 5;
/// How long an election, or the detection of the divergence, may take.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) async fn check(members: &[Member]) {
    let newest = configurations::newest();
    let members: Vec<_> = members.iter().filter(|it| newest.member(it.node).is_some()).collect();
    if members.len() < 3 || members.iter().any(|member| member.is_in_memory()) {
        return;
    }
    with(|found| found.is_suspended = true);
    let result = diverge(members[0], &members[1..]).await;
    with(|found| found.is_suspended = false);
    match result {
        Some(Ok(())) => happened("members that diverged"),
        Some(Err(says)) => broken(NAME, says),
        None => {}
    }
}

/// `None` if the situation does not arise, as when the others need `kept` for a quorum.
async fn diverge(kept: &Member, reverted: &[&Member]) -> Option<Result<(), String>> {
    let command = |number| {
        let (change, ballast) = (Change::Put(0), Vec::new());
        Command { client: CLIENT, number, name: 0, change, ballast }
    };
    let copies = reverted.iter().map(|member| copy(&member.disk()));
    let copies: Vec<_> = copies.collect::<io::Result<_>>().ok()?;
    for number in 0..LOST_COMMANDS {
        kept.running()?.propose(command(number)).await.ok()?;
    }
    // The member notes that the commands are committed.
    sleep(Duration::from_millis(100)).await;
    let own = kept.running()?.read(Register::applied).await.ok()?;
    let term = kept.status()?.term;
    kept.kill();
    reverted.iter().for_each(|member| member.wipe());
    for (member, files) in reverted.iter().zip(copies) {
        restore(&member.disk(), &files).ok()?;
        member.start_again();
    }
    sleep(Duration::from_secs(1)).await;
    let node = reverted[0].running()?.waiting(PATIENCE);
    node.read(|_| ()).await.ok()?;
    // With equal terms, entries of both histories would have equal ids.
    (node.status_now().term > term).then_some(())?;
    kept.start_again();
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        sleep(Duration::from_millis(10)).await;
        let Some(node) = kept.running() else { continue };
        if node.read_within(Duration::from_millis(200), Register::applied).await.ok() == Some(own) {
            return Some(Err(format!("member {} answers from the lost history", kept.node)));
        }
        if node.status_now().role() == Role::Diverged {
            return Some(Ok(()));
        }
    }
    Some(Err(format!("member {} does not report that it has diverged", kept.node)))
}

fn copy(disk: &SimDisk) -> io::Result<Vec<(String, Bytes)>> {
    let disk = disk.attach();
    let read = |name: String| {
        let file = disk.open(&name)?;
        Ok((name, file.copy(0, usize::try_from(file.len()).expect("a small file"))?))
    };
    disk.list()?.into_iter().map(read).collect()
}

fn restore(disk: &SimDisk, files: &[(String, Bytes)]) -> io::Result<()> {
    let disk = disk.attach();
    files
        .iter()
        .try_for_each(|(name, bytes)| disk.create(name, bytes.len() as u64)?.write(0, &[bytes]))
}
