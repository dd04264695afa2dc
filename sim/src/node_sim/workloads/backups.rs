//! The backup workload: a running member is backed up at an arbitrary time, and the backup is
//! restored as a separate single-member cluster.
//!
//! Invariants:
//! - The restored state contains exactly the committed commands up to the backup's index.
//!   (`Register` compares its hash with that of the other replicas.)
//! - A command that is retried on the restored cluster under its idempotency key gets its original
//!   reply and has no effect.
//! - Terms, log indexes and revisions after a restore exceed all earlier ones and stay below 2⁵³,
//!   even if the wall clock is far off. Each backup is restored twice to check this.

use super::clients::{NodeClient, Observations};
use super::store;
use crate::node_sim::context::RunState;
use crate::node_sim::context::cluster::highest_term;
use crate::node_sim::context::conditions::uses_store;
use crate::node_sim::context::findings::{count_event, has_violation, now, report};
use crate::node_sim::world::any_node::with_node;
use crate::node_sim::world::database::Files;
use crate::node_sim::world::host::CLUSTER_NAME;
use crate::node_sim::world::register::{Command, Register};
use holm_runtime::store::Store;
use holm_runtime::topology::{Island, Member, Topology};
use holm_runtime::{
    Applied, Backup, BoxFuture, Clock, Config, Consistency, Entropy, Environment, Error, Listener,
    Network, Node, ProposeOptions, ReadOptions, ReadResult, Security, StateMachine, Stream,
};
use holm_wal::MemoryDisk;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const BACKUP_STATE: &str = "backup matches its index";
const BACKUP_IDEMPOTENCY: &str = "backup keeps idempotency keys";
pub(crate) const UNIQUE_INDEXES: &str = "indexes and revisions never repeat";
pub(crate) const RISING_TERMS: &str = "terms rise across a restore or recovery";

/// The possible wall clock readings at the start of a run, in years since 1970: unset, plausible,
/// and far ahead.
const WALL_YEARS: [u64; 3] = [0, 57, 8_000];

/// The node id of the restored member. Its log lines are not part of the cluster's trace.
pub(crate) const RESTORED_NODE_ID: u64 = 1_000;

/// A command that got a response, with its idempotency key if it had one.
#[derive(Clone)]
pub(crate) struct CompletedCommand {
    pub(crate) command: Command,
    pub(crate) key: Option<String>,
    pub(crate) applied: Applied<u64>,
}

/// Restored states, with the index of their backup.
#[derive(Default)]
struct Restored(Vec<(u64, Register)>);

impl RunState for Restored {}

impl NodeClient {
    /// Backs up a member, then restores the backup twice and checks each restored cluster. The
    /// second restore must produce higher terms and log indexes than the first.
    pub(crate) async fn back_up(&self, member_id: u64) {
        let member = self.member(member_id);
        let Some(node) = member.any_node() else { return };
        let operation = self.trace_request("back-up", 0, 0, member_id);
        let consistency = if self.next_random().is_multiple_of(2) {
            Consistency::Local
        } else {
            Consistency::Linearizable
        };
        let options = ReadOptions { consistency, timeout: None };
        match with_node!(node, node => take_backup(node, options, operation).await) {
            Ok(backup) if uses_store() => {
                self.trace_response(operation, backup.index().0);
                let clock = WallClock::from_random(self.next_random());
                restore_store(&backup, restore_env(self.next_random(), clock)).await;
            }
            Ok(backup) => {
                count_event("backups taken");
                let index = backup.index().0;
                self.trace_response(operation, index);
                // Each restored cluster gets a retry of this command, and must recognize the retry.
                let earlier_command = self.observations().pick_completed(index, self.next_random());
                let random_value = self.next_random();
                let mut highest = (highest_term(), self.observations().highest_index());
                let clock = WallClock::from_random(random_value);
                // Inverting the bits gives the second restore different entropy.
                for random_value in [random_value, !random_value] {
                    let env = restore_env(random_value, clock);
                    highest =
                        restore_and_check(&backup, earlier_command.clone(), env, highest).await;
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
            // A database is first saved to temporary files, on a disk that may be full or stopped.
            Err(Error::Write(reason))
                if reason.contains("no storage space") || reason.contains("disk has stopped") => {}
            Err(error) => self.check_error(member.node, &error),
        }
    }
}

/// Takes a backup in memory if `choice` is even, and otherwise through a writer.
async fn take_backup<S: StateMachine>(
    node: &Node<S>,
    options: ReadOptions,
    choice: u64,
) -> Result<Backup, holm_runtime::Error> {
    if choice.is_multiple_of(2) {
        return node.backup(options).await;
    }
    let (index, file) = node.backup_to(options, Vec::new()).await?;
    let problem = match Backup::read(file.into()) {
        Ok(backup) if backup.index() == index => return Ok(backup),
        Ok(backup) => format!("the file has index {}", backup.index()),
        Err(error) => error.to_string(),
    };
    report!(BACKUP_STATE, "member {} wrote a backup at index {index}, but {problem}", node.id());
    Err(holm_runtime::Error::Write(problem))
}

/// Restores a backup of the built-in store, and compares the result with the store's model.
async fn restore_store(backup: &Backup, env: Environment) {
    let result = match restore_and_read(backup, env, Store::default()).await {
        Ok((node, read)) => {
            node.shutdown().await;
            store::check_restored(&read.value, backup.index().0)
        }
        Err(error) => Err(error.to_string()),
    };
    if let Err(problem) = result {
        let index = backup.index();
        report!(BACKUP_STATE, "after restoring index {index}, {problem}");
    }
}

impl Observations {
    /// The highest log index that a client has seen in a reply.
    pub(super) fn highest_index(&self) -> u64 {
        self.completed.borrow().iter().map(|completed| completed.applied.index.0).max().unwrap_or(0)
    }

    /// Uses `random_value` to pick a completed command that has an idempotency key and a log index
    /// up to `index`.
    fn pick_completed(&self, index: u64, random_value: u64) -> Option<CompletedCommand> {
        let completed_commands = self.completed.borrow();
        let is_candidate = |completed: &&CompletedCommand| {
            completed.key.is_some() && completed.applied.index.0 <= index
        };
        let candidates: Vec<&CompletedCommand> =
            completed_commands.iter().filter(is_candidate).collect();
        let position = random_value.checked_rem(candidates.len() as u64)?;
        Some(candidates[usize::try_from(position).expect("small value")].clone())
    }
}

/// Restores a backup and checks that its term, log index and revision exceed the highest ones so
/// far, and that retrying `earlier_command` returns the original reply. Returns the term and the
/// index of the restored cluster.
async fn restore_and_check(
    backup: &Backup,
    earlier_command: Option<CompletedCommand>,
    env: Environment,
    (highest_term, highest_index): (u64, u64),
) -> (u64, u64) {
    let (node, ReadResult { value: state, index }) =
        match restore_and_read(backup, env, Files::default().open()).await {
            Ok(restored) => restored,
            Err(error) => {
                report!(BACKUP_STATE, "restoring, opening or reading the backup failed: {error}");
                return (highest_term, highest_index);
            }
        };
    for (label, number) in [("index", index.0), ("revision", state.latest().revision())] {
        // Numbers must stay below 2⁵³, so that a double, as in JavaScript, holds them exactly.
        if number <= highest_index || number >= 1 << 53 {
            report!(
                UNIQUE_INDEXES,
                "a restored cluster has {label} {number}, after index {highest_index}"
            );
        }
    }
    let term = node.lead().await.map_or(0, |leadership| leadership.term());
    if term <= highest_term || term >= 1 << 53 {
        report!(RISING_TERMS, "a restored cluster has term {term}, after term {highest_term}");
    }
    // Keep the state, which the end of the run compares with the completed commands.
    Restored::with(|Restored(states)| states.push((backup.index().0, state)));
    if let Some(CompletedCommand { command, key: Some(key), applied }) = earlier_command {
        let options = ProposeOptions { key: Some(key.into()), timeout: None };
        let retry = node.propose_with(command.clone(), options).await;
        if retry.as_ref() == Ok(&applied) {
            count_event("commands asked for again of a backup");
        } else if !command.was_retried_late() && !matches!(retry, Err(Error::KeysFull { .. })) {
            let describe =
                |it: holm_runtime::Applied<u64>| format!("{} from entry {}", it.reply, it.index);
            let (retry, first) =
                (retry.map_or_else(|it| format!("`{it}`"), describe), describe(applied));
            report!(
                BACKUP_IDEMPOTENCY,
                "after a restore, a retry returns {retry} instead of {first}"
            );
        }
    }
    node.shutdown().await;
    (term, index.0)
}

/// Restores a backup as a single-member cluster, opens the node, and reads its whole state.
async fn restore_and_read<S: StateMachine + Clone>(
    backup: &Backup,
    env: Environment,
    state: S,
) -> Result<(Node<S>, ReadResult<S>), Box<dyn std::error::Error>> {
    holm_runtime::restore(backup, CLUSTER_NAME, &[(single_member_config(), env.clone())]).await?;
    let node = Node::open_with(single_member_config(), env, state).await?;
    let seen = node.read_with(ReadOptions::default(), S::clone).await?;
    Ok((node, seen))
}

/// Returns the configuration of the single-member, in-memory cluster that backups are restored
/// into.
pub(crate) fn single_member_config() -> Config {
    let name = "island".to_owned();
    let topology = Topology {
        islands: vec![Island { name: name.clone() }],
        members: vec![Member::new(RESTORED_NODE_ID, name, None)],
        links: Vec::new(),
    };
    let config = Config::new("restored", RESTORED_NODE_ID, topology, Security::Insecure);
    Config { allow_memory_majority: true, ..config }
}

/// Creates an environment with an empty in-memory disk, the given wall clock and no network.
pub(crate) fn restore_env(random_value: u64, clock: WallClock) -> Environment {
    Environment {
        disk: Arc::new(MemoryDisk::new()),
        clock: Arc::new(clock),
        entropy: Arc::new(Counter(AtomicU64::new(random_value))),
        network: Arc::new(NoNetwork),
    }
}

/// Checks at the end of a run that each restored state contains exactly the completed commands up
/// to its backup's index.
pub(crate) fn check_at_end(observed: &Observations) {
    for (index, state) in Restored::take().0 {
        let completed = observed.completed.borrow();
        for completed in completed.iter().filter(|it| !it.command.was_retried_late()) {
            let Command { client, number, .. } = completed.command;
            let command_index = completed.applied.index.0;
            if state.has_applied(client, number) != (command_index <= index) && !has_violation() {
                report!(
                    BACKUP_STATE,
                    "command {number} of client {client} is entry {command_index}, which does not match the \
                     backup at {index}"
                );
            }
        }
    }
}

/// A clock that follows simulated time. The field is the wall clock reading at the start of the
/// run.
#[derive(Clone, Copy)]
pub(crate) struct WallClock(Duration);

impl WallClock {
    pub(crate) fn from_random(random_value: u64) -> Self {
        let years = WALL_YEARS
            [usize::try_from(random_value % WALL_YEARS.len() as u64).expect("small value")];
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

/// An entropy source that yields a sequence without repetitions.
struct Counter(AtomicU64);

impl Entropy for Counter {
    fn draw(&self) -> u64 {
        // An odd increment visits every `u64` before it repeats.
        self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed)
    }
}

/// A network on which every dial and listen fails.
#[derive(Debug)]
struct NoNetwork;

impl Network for NoNetwork {
    fn dial(&self, _: &str) -> BoxFuture<'_, Stream> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn listen(&self, _: &str) -> BoxFuture<'_, Listener> {
        Box::pin(async { Err(io::ErrorKind::AddrNotAvailable.into()) })
    }
}
