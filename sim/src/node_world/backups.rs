//! Backups of the simulated cluster: a running member is backed up at any time, and the backup
//! restored as a cluster of one member besides the others. Invariants: the restored state is the
//! result of the committed commands up to the backup's index, and no others (replicas compare their
//! sums in `machine.rs`); and a command retried there under its key gets the same answer and has no
//! effect. Each backup is restored twice, on a machine whose wall clock may be far off: log indexes
//! and revisions must exceed all that were issued before, and stay below 2⁵³.

use super::clients::{NodeClient, Observed};
use super::findings::{any_broken, broken, happened, now};
use super::machine::{Command, Register};
use holm::topology::{Island, Member, Topology};
use holm::{
    Answer, Applied, Backup, Clock, Config, Consistency, Edges, Entropy, Listener, Network, Node,
    ProposeOptions, ReadOptions, Security, Seen, Stream,
};
use holm_wal::MemoryDisk;
use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const STATE_KEPT: &str = "backups are what they say";
const RETRIES_KEPT: &str = "backups keep what is remembered of keys";
pub(super) const NEVER_REPEAT: &str = "numbers never repeat";

/// What a wall clock shows at the start of a run, in years since 1970: unset, right, far ahead.
const WALL_YEARS: [u64; 3] = [0, 57, 8_000];

/// The node id of the restored member. Its log lines are not part of the cluster's trace.
pub(super) const RESTORED: u64 = 1_000;

/// An answered command, with its key if it had one.
#[derive(Clone)]
pub(super) struct Answered {
    pub(super) command: Command,
    pub(super) key: Option<String>,
    pub(super) applied: Applied<u64>,
}

std::thread_local! {
    /// Restored states, with the index of their backup.
    static RESTORED_STATES: RefCell<Vec<(u64, Register)>> = RefCell::default();
}

impl NodeClient {
    /// Backs up a member, and restores the backup.
    pub(super) async fn back_up(&self, at: u64) {
        let member = self.member(at);
        let Some(node) = member.running() else { return };
        let op = self.begin("back-up", 0, 0, at);
        let consistency =
            if self.draw() % 2 == 0 { Consistency::Local } else { Consistency::Linearizable };
        match node.backup(ReadOptions { consistency, timeout: None }).await {
            Ok(backup) => {
                happened("backups taken");
                let index = backup.index().0;
                self.end(op, index);
                let answered_before = self.observed().pick_answered(index, self.draw());
                let (draw, mut issued) = (self.draw(), self.observed().highest_index());
                let clock = WallClock::drawn(draw);
                for draw in [draw, !draw] {
                    let edges = edges(draw, clock);
                    issued =
                        restore_and_check(&backup, answered_before.clone(), edges, issued).await;
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
            Err(error) => self.check_error(member.node, &error),
        }
    }
}

impl Observed {
    /// The highest log index that a client has seen in a reply.
    fn highest_index(&self) -> u64 {
        self.answers.borrow().iter().map(|it| it.applied.index.0).max().unwrap_or(0)
    }

    /// One of the commands with a key that were answered up to this index.
    fn pick_answered(&self, index: u64, draw: u64) -> Option<Answered> {
        let answers = self.answers.borrow();
        let within = |it: &&Answered| it.key.is_some() && it.applied.index.0 <= index;
        let within: Vec<&Answered> = answers.iter().filter(within).collect();
        let count = u64::try_from(within.len()).expect("a few").max(1);
        within.get(usize::try_from(draw % count).expect("a few")).copied().cloned()
    }
}

/// `issued` is the highest number that clients have seen so far. Returns the one afterwards.
async fn restore_and_check(
    backup: &Backup,
    answered_before: Option<Answered>,
    edges: Edges,
    issued: u64,
) -> u64 {
    let (node, Seen { value: state, index }) = match restore_and_read(backup, edges).await {
        Ok(restored) => restored,
        Err(error) => {
            broken(STATE_KEPT, format!("restoring, opening or reading it failed: {error}"));
            return issued;
        }
    };
    for (what, number) in [("index", index.0), ("revision", state.latest().revision())] {
        if number <= issued || number >= 1 << 53 {
            broken(NEVER_REPEAT, format!("{what} {number} follows {issued}"));
        }
    }
    RESTORED_STATES.with_borrow_mut(|states| states.push((backup.index().0, state)));
    if let Some(Answered { command, key: Some(key), applied }) = answered_before {
        let options = ProposeOptions { key: Some(key.into()), timeout: None };
        let again = node.propose_with(command, options).await;
        if again.as_ref() == Ok(&applied) {
            happened("commands asked for again of a backup");
        } else {
            broken(RETRIES_KEPT, format!("a retry returned {again:?} instead of {applied:?}"));
        }
    }
    node.shutdown().await;
    index.0
}

async fn restore_and_read(
    backup: &Backup,
    edges: Edges,
) -> Result<(Node<Register>, Seen<Register>), Box<dyn std::error::Error>> {
    holm::restore(backup, "simulated", &[(single_member(), edges.clone())]).await?;
    let node = Node::open_with(single_member(), edges, Register::default()).await?;
    let seen = node.read_with(ReadOptions::default(), Register::clone).await?;
    Ok((node, seen))
}

/// A cluster of one member, in memory.
fn single_member() -> Config {
    let name = "island".to_owned();
    let topology = Topology {
        islands: vec![Island { name: name.clone() }],
        members: vec![Member::new(RESTORED, name, None)],
        links: Vec::new(),
    };
    let config = Config::new("restored", RESTORED, topology, Security::Insecure);
    Config { allow_memory_majority: true, ..config }
}

fn edges(draw: u64, clock: WallClock) -> Edges {
    Edges {
        disk: Arc::new(MemoryDisk::new()),
        clock: Arc::new(clock),
        entropy: Arc::new(Counter(AtomicU64::new(draw))),
        network: Arc::new(NoNetwork),
    }
}

/// Checks the restored states once all clients have been answered: each must have the commands up
/// to its index, and no later ones.
pub(super) fn conclude(observed: &Observed) {
    for (index, state) in RESTORED_STATES.take() {
        for answered in observed.answers.borrow().iter() {
            let Command { client, number, .. } = answered.command;
            let at = answered.applied.index.0;
            if state.has(client, number) != (at <= index) && !any_broken() {
                let says = format!(
                    "command {number} of client {client} is entry {at}, which does not match the \
                     backup at {index}"
                );
                broken(STATE_KEPT, says);
            }
        }
    }
}

/// Simulated time, with a wall clock that showed this at the start of the run.
#[derive(Clone, Copy)]
struct WallClock(Duration);

impl WallClock {
    fn drawn(draw: u64) -> Self {
        let years = WALL_YEARS[usize::try_from(draw % WALL_YEARS.len() as u64).expect("a few")];
        Self(Duration::from_secs(years * 365 * 86_400))
    }
}

impl Clock for WallClock {
    fn now(&self) -> u64 {
        now() / 1_000
    }

    fn wall_time(&self) -> Duration {
        self.0 + Duration::from_micros(now())
    }
}

/// Numbers that never repeat.
struct Counter(AtomicU64);

impl Entropy for Counter {
    fn draw(&self) -> u64 {
        self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed)
    }
}

/// A network without members.
#[derive(Debug)]
struct NoNetwork;

impl Network for NoNetwork {
    fn dial(&self, _: &str) -> Answer<'_, Stream> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn listen(&self, _: &str) -> Answer<'_, Listener> {
        Box::pin(async { Err(io::ErrorKind::AddrNotAvailable.into()) })
    }
}
