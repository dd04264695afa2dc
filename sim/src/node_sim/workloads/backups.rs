//! The backup workload: a running member is backed up at an arbitrary time, and the backup is
//! restored as a separate single-member cluster.
//!
//! Invariants:
//! - A linearizable backup includes every earlier write.
//! - After a power cut, the restored cluster has exactly the state and the log time at the backup's
//!   index. Its claims have new tokens, and its sessions and tickets are invalid.
//! - A command that is retried on the restored cluster under its idempotency key gets its original
//!   reply and has no effect.
//! - Terms, log indexes and revisions after a restore exceed all earlier ones and stay below 2⁵³,
//!   even if the wall clock is far off. Each backup is restored twice to check this.

use super::clients::{NodeClient, Observations};
use super::recoveries::{self, Survivor};
use super::{rewinds, rotations, store, tokens};
use crate::common::excuse::Excuse;
use crate::common::random::Random;
use crate::node_sim::checkers::system_model::SystemModel;
use crate::node_sim::checkers::{log_time, outcomes};
use crate::node_sim::context::cluster::highest_term;
use crate::node_sim::context::conditions::{setting, uses_databases, uses_store};
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::context::{RunState, limits};
use crate::node_sim::schedule::streams;
use crate::node_sim::world::any_node::{AnyNode, with_node};
use crate::node_sim::world::database::Files;
use crate::node_sim::world::host::CLUSTER_NAME;
use crate::node_sim::world::register::{Command, Register};
use crate::node_sim::world::requests::request;
use crate::node_sim::world::single_member::{WallClock, restore_env, single_member_config};
use holm_runtime::handle::NodeInternals;
use holm_runtime::store::Store;
use holm_runtime::{
    Applied, Backup, Config, Consistency, Environment, Error, Node, ProposeOptions, ReadOptions,
    StateMachine,
};
use holm_wal::SimDisk;
use madsim::task::spawn_local;
use std::time::Duration;

const BACKUP_STATE: &str = "backup matches its index";
const CREDENTIALS: &str = "a new epoch invalidates credentials";
const BACKUP_IDEMPOTENCY: &str = "backup keeps idempotency keys";
pub(crate) const UNIQUE_INDEXES: &str = "indexes and revisions never repeat";
pub(crate) const RISING_TERMS: &str = "terms rise across a restore or recovery";

/// A double, as in JavaScript, holds the integers below this one exactly.
const EXACT_DOUBLE_LIMIT: u64 = 1 << 53;

/// A command that got a response, with its idempotency key if it had one.
#[derive(Clone)]
pub(crate) struct CompletedCommand {
    pub(crate) command: Command,
    pub(crate) key: Option<String>,
    pub(crate) applied: Applied<u64>,
}

/// The error of a separate cluster, which has no faults to explain one.
pub(super) type Failure = Box<dyn std::error::Error>;

/// The copies from which clusters are started at the end of the run, when the models are complete.
#[derive(Default)]
struct Copies {
    /// Each backup, with a command in it that has an idempotency key.
    backups: Vec<(Backup, Option<CompletedCommand>)>,
    survivors: Vec<Survivor>,
}

impl RunState for Copies {}

impl NodeClient {
    /// Copies a member's storage and takes a backup there, from which the end of the run starts
    /// separate clusters. Checks that the backup is as recent as its consistency requires.
    pub(crate) async fn back_up(&self, member_id: u64) {
        let member = self.member(member_id);
        let seed = self.next_random();
        let copy = if seed.is_multiple_of(2) {
            Survivor::copy(member)
        } else {
            Survivor::after_power_cut(member, seed)
        };
        if let Some(survivor) = copy {
            rewinds::record(&survivor);
            Copies::with(|copies| copies.survivors.push(survivor));
        }

        let Some(node) = member.any_node() else { return };
        let operation = self.trace_request("back-up", 0, 0, member_id);
        let is_local = self.next_random().is_multiple_of(2);
        let (consistency, required) = if is_local {
            (Consistency::Local, node.status().borrow().applied)
        } else {
            (Consistency::Linearizable, log_time::last_index())
        };

        let options = ReadOptions { consistency, timeout: None };
        let result = with_node!(node, node => match is_local && !seed.is_multiple_of(3) {
            true => rotations::rotate(node, seed).await,
            false => take_backup(node, options, operation).await.map(Some),
        });
        match result {
            Ok(None) => self.trace_response(operation, 0),
            Ok(Some(backup)) => {
                count_event("backups taken");
                let index = backup.index().0;
                self.trace_response(operation, index);
                ensure(index >= required, "a backup is current", || {
                    format!("the backup of member {member_id} ends at {index}, before {required}")
                });

                let command = self.observations().pick_completed(index, self.next_random());
                Copies::with(|copies| copies.backups.push((backup, command)));
            }
            Err(Error::Write(_)) if Excuse::DatabaseNotSaved.applies_if(uses_databases()) => {}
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
        return request!(idempotent node.backup(options)).await;
    }

    let (index, file) = request!(idempotent node.backup_to(options, Vec::new())).await?;
    let problem = match Backup::read(file.into()) {
        Ok(backup) if backup.index() == index => return Ok(backup),
        Ok(backup) => format!("the file has index {}", backup.index()),
        Err(error) => error.to_string(),
    };
    report!(BACKUP_STATE, "member {} wrote a backup at index {index}, but {problem}", node.id());
    Err(holm_runtime::Error::Write(problem))
}

impl Observations {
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

/// Restores all backups, and recovers all copied storages.
pub(super) async fn check_at_end(seed: u64) {
    let Copies { backups, survivors } = Copies::take();
    let mut tasks = Vec::new();

    for (stream, (backup, command)) in (streams::RESTORE_BASE..).zip(backups) {
        tasks.push(spawn_local(async move {
            if let Err(error) = restore_twice(&backup, command, Random::new(seed, stream)).await {
                report!(BACKUP_STATE, "after restoring index {}: {error}", backup.index());
            }
        }));
    }

    for (stream, survivor) in (streams::RECOVERY_BASE..).zip(survivors) {
        tasks.push(spawn_local(recoveries::check(survivor, Random::new(seed, stream))));
    }

    for task in tasks {
        task.await.expect("the task runs outside the members");
    }
}

/// Restores a backup twice, to check that the second cluster reuses no log index of the first. A
/// retry of `command` must get its original reply each time.
async fn restore_twice(
    backup: &Backup,
    command: Option<CompletedCommand>,
    mut random: Random,
) -> Result<(), Failure> {
    let clock = WallClock::from_random(random.next());
    let mut highest = 0;
    let mut previous_epoch = None;
    for _ in 0..2 {
        let disk = SimDisk::new(random.next(), SimDisk::inline_runner());
        let mut env = || Environment { disk: disk.attach(), ..restore_env(random.next(), clock) };
        holm_runtime::restore(backup, CLUSTER_NAME, &[(single_member_config(), env())]).await?;
        // A restore must be durable when it returns.
        disk.power_cut();

        let config = single_member_config();
        let node = open_epoch(config, env(), Files::default(), backup.index().0, highest).await?;
        if let AnyNode::Registers(node) = &node
            && let Some(command) = &command
        {
            check_retry(node, command).await;
        }

        let epoch = with_node!(node, node => node.handle().system().history());
        ensure(epoch != previous_epoch, "each restore is a new cluster", || {
            "two restores of one backup have the same epoch".to_owned()
        });
        previous_epoch = epoch;

        with_node!(node, node => request!(patient node.shutdown()).await);
        highest = node.status().borrow().last;
    }
    Ok(())
}

/// Retries a command on a restored cluster, which must return the original reply unless the
/// idempotency key has expired.
async fn check_retry(node: &Node<Register>, first: &CompletedCommand) {
    let CompletedCommand { command, key, applied } = first;
    let age = node.handle().system().now().0.saturating_sub(log_time::time_at(applied.index.0));
    if Excuse::RetentionOver.applies_if(Duration::from_millis(age) >= limits::retention()) {
        return;
    }

    let options = ProposeOptions { key: key.clone().map(Into::into), timeout: None };
    let retry = request!(idempotent node.propose_with(command.clone(), options.clone())).await;
    count_event("commands asked for again of a backup");
    let is_evicted = retry == Err(Error::ReplyLost) && !limits::retains_small_replies();
    ensure(
        retry.as_ref() == Ok(applied) || Excuse::ReplyEvicted.applies_if(is_evicted),
        BACKUP_IDEMPOTENCY,
        || {
            let retry =
                retry.as_ref().map_or_else(|error| format!("`{error}`"), outcomes::describe);
            format!(
                "after a restore, a retry returns {retry} instead of {}",
                outcomes::describe(applied)
            )
        },
    );
}

/// Opens a restored or recovered member, and compares it with the models at the entry `index`. Its
/// term, log index and revision must exceed `highest`, and the run's last index and term.
pub(super) async fn open_epoch(
    config: Config,
    env: Environment,
    database: Files,
    index: u64,
    highest: u64,
) -> Result<AnyNode, Failure> {
    let highest = highest.max(log_time::last_index()).max(highest_term());

    // The survivor may have promised its old leader to wait for longer than a request does.
    let request_timeout = Duration::from_micros(setting(|settings| settings.recovery_timeout))
        .max(config.request_timeout);
    let config = Config { request_timeout, ..config };

    let (node, revision) = if uses_store() {
        let node = Node::open_with(config, env, Store::default()).await?;
        let store = request!(idempotent node.read(Store::clone)).await?;
        store::check_restored(&store, index)?;
        (AnyNode::Store(node), store.revision())
    } else {
        // A database keeps the commands that its log has lost to corruption.
        let expected = outcomes::count_up_to(index).max(database.open().applied());
        let node = Node::open_with(config, env, database.open()).await?;
        let state = request!(idempotent node.read(Register::clone)).await?;
        if state.applied() != expected {
            return Err(format!("{} commands are applied, not {expected}", state.applied()).into());
        }
        state.check_hash();
        check_credentials(&node, index, highest).await?;
        (AnyNode::Registers(node), state.latest().revision())
    };

    let term = with_node!(node, node => request!(patient node.lead()).await?.term());
    let applied =
        with_node!(node, node => request!(idempotent node.read_local(|_| ())).await?.index.0);
    for (checker, label, number) in [
        (UNIQUE_INDEXES, "index", applied),
        (UNIQUE_INDEXES, "revision", revision),
        (RISING_TERMS, "term", term),
    ] {
        ensure(highest < number && number < EXACT_DOUBLE_LIMIT, checker, || {
            format!("a new epoch begins with {label} {number}, after {highest}")
        });
    }

    let time = with_node!(node, node => node.handle().system().now().0);
    let expected = log_time::time_at(index);
    if time != expected {
        return Err(format!("log time continues at {time} ms instead of {expected} ms").into());
    }
    Ok(node)
}

/// Checks a cluster that was restored or recovered at the entry `index`: its claims must have new
/// fencing tokens above `highest`, and the earlier tickets and sessions must be invalid.
async fn check_credentials(node: &Node<Register>, index: u64, highest: u64) -> Result<(), Failure> {
    SystemModel::with(|model| {
        for (token, grant) in
            model.grants.iter().filter(|(_, grant)| grant.remaining_at(index).is_some())
        {
            ensure(
                node.holder(&grant.key).is_some_and(|holder| holder.token > highest),
                CREDENTIALS,
                || format!("claim {token} does not block its key under a new token"),
            );
        }
    });

    let valid = node.tickets("visit").count_valid().await?;
    ensure(valid == 0, CREDENTIALS, || format!("{valid} tickets of the old epoch are still valid"));

    if let Some(token) = tokens::first_token() {
        let opener = request!(patient node.sessions(tokens::options())).await?.opener();
        ensure(opener.open::<u64>(&token).await.is_err(), CREDENTIALS, || {
            "a session of the old epoch is still valid".to_owned()
        });
    }
    Ok(())
}
