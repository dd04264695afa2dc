//! Backups of the simulated cluster: a running member is backed up at any time, and the backup
//! restored as a cluster of one member besides the others. Invariants: the restored state is the
//! result of the committed commands up to the backup's index, and no others (replicas compare their
//! sums in `machine.rs`); and a command retried there under its key gets the same answer and has no
//! effect.

use super::clients::{NodeClient, Observed};
use super::clock::Skewed;
use super::findings::{any_broken, broken, happened};
use super::machine::{Command, Register};
use super::plan::Place;
use holm::topology::{Island, Member, Topology};
use holm::{
    Answer, Applied, Backup, Clock, Config, Consistency, Edges, Entropy, Listener, Network, Node,
    ProposeOptions, ReadOptions, Security, Stream,
};
use holm_wal::MemoryDisk;
use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const STATE_KEPT: &str = "backups are what they say";
const RETRIES_KEPT: &str = "backups keep what is remembered of keys";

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
                restore_and_check(&backup, answered_before, self.draw()).await;
            }
            Err(error) => self.check_error(member.node, &error),
        }
    }
}

impl Observed {
    /// One of the commands with a key that were answered up to this index.
    fn pick_answered(&self, index: u64, draw: u64) -> Option<Answered> {
        let answers = self.answers.borrow();
        let within = |it: &&Answered| it.key.is_some() && it.applied.index.0 <= index;
        let within: Vec<&Answered> = answers.iter().filter(within).collect();
        let count = u64::try_from(within.len()).expect("a few").max(1);
        within.get(usize::try_from(draw % count).expect("a few")).copied().cloned()
    }
}

async fn restore_and_check(backup: &Backup, answered_before: Option<Answered>, draw: u64) {
    let edges = edges(draw);
    let members = [(single_member(), edges.clone())];
    if let Err(error) = holm::restore(backup, "simulated", &members).await {
        return broken(STATE_KEPT, format!("restoring it failed: {error}"));
    }
    let node = match Node::open_with(single_member(), edges, Register::default()).await {
        Ok(node) => node,
        Err(error) => return broken(STATE_KEPT, format!("opening it failed: {error}")),
    };
    match node.read(Register::clone).await {
        Ok(state) => {
            RESTORED_STATES.with_borrow_mut(|states| states.push((backup.index().0, state)))
        }
        Err(error) => broken(STATE_KEPT, format!("reading the restored state failed: {error}")),
    }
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

fn edges(draw: u64) -> Edges {
    let place = Place { island: 1, listens: 0, relays: 0, rate: 1_000_000, ahead: 0 };
    Edges {
        disk: Arc::new(MemoryDisk::new()),
        clock: Arc::new(Skewed::new(&place)) as Arc<dyn Clock>,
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
