//! The state machine of the node simulator. [`Register`] stores numbered integer registers, and
//! keeps a hash of all applied commands. Each replica compares its hash with those of the other
//! replicas after the same number of commands, so a divergence is detected at the first differing
//! command.

use super::application::Callback;
use super::database::Connection;
use crate::checkers::linearizable::OperationKind;
use crate::common::excuse::Excuse;
use crate::node_sim::checkers::events::{History, check_push};
use crate::node_sim::checkers::outcomes;
use crate::node_sim::checkers::outcomes::CommandId;
use crate::node_sim::context::builds::Build;
use crate::node_sim::context::conditions::setting;
use crate::node_sim::context::findings::report;
use crate::node_sim::context::state_faults::StateFaults;
use crate::node_sim::context::{RunState, limits};
use holm_runtime::{Applied, Index, Outbox, Position, StateMachine, Table};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const FNV_PRIME: u64 = 0x0100_0000_01b3;
/// One in this many entries is declared as blocking, whatever it does.
const BLOCKING_PERIOD_ENTRIES: u64 = 5;

/// A map of integer registers that checks state machine safety, exactly-once execution, fencing and
/// expiry as it applies commands.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Register {
    values: BTreeMap<u64, u64>,
    applied: u64,
    hash: u64,
    /// The log time and the reply of every applied command, by client and sequence number.
    commands: BTreeMap<(u64, u64), (Duration, u64)>,
    /// The latest command of each client, which expires after [`LATEST_TTL`]. The watch workload
    /// mirrors this table.
    latest: Table<u64, Latest>,
    outbox: Outbox<u64>,
    now: Duration,
    /// The log index of the command that is being applied.
    #[serde(skip)]
    pub(super) index: Index,
    /// The latest version that `on_upgrade` has reported.
    #[serde(with = "holm_runtime::Since::<1>")]
    version: u32,
    #[serde(skip)]
    pub(crate) connection: Option<Connection>,
}

/// A client's latest command: its sequence number, and the log time at which it was applied.
pub(crate) type Latest = (u64, Duration);

/// The number of table keys that [`Change::Mark`] writes.
const MARKED_KEYS: u64 = 4;

/// The register that has the data from before the cluster, and its possible values.
pub(crate) const EXISTING_REGISTER: u64 = u64::MAX;
pub(crate) const IMPORTED: u64 = 1;
pub(crate) const UNEXPLAINED: u64 = 2;

/// The TTL of the entry for a client's latest command.
pub(crate) const LATEST_TTL: Duration = Duration::from_secs(1);

/// A write to a register, identified by its client and sequence number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Command {
    pub(crate) client: u64,
    pub(crate) number: u64,
    pub(crate) register: u64,
    pub(crate) change: Change,
    /// Padding that makes the log grow faster.
    pub(crate) padding: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Put(u64),
    Add(u64),
    /// A write under the claim or the leadership with this fencing token.
    Fenced(u64),
    /// A write that needs this version of the state.
    Versioned(u32),
    /// A write that also puts this key and its successors into the table `latest`. The keys lie
    /// around the point where `u64` wraps, and thus at both ends of the table.
    Mark(u64),
    /// Adds this many events to the outbox, and writes no register.
    Publish(u64),
    /// Acknowledges the events up to this position, and writes no register.
    Delivered(u64),
}

impl Change {
    /// Converts the change to an operation for the linearizability checker.
    pub(crate) const fn operation(self) -> OperationKind {
        match self {
            Self::Put(value) | Self::Fenced(value) | Self::Mark(value) => OperationKind::Put(value),
            Self::Add(value) => OperationKind::Add(value),
            Self::Versioned(version) => OperationKind::Put(version as u64),
            Self::Publish(_) | Self::Delivered(_) => OperationKind::Read,
        }
    }
}

/// The checker's name (Raft paper, §5.4.3 and figure 3).
const NAME: &str = "state machine safety";
const VERSIONS: &str = "versions rise once and in order";

/// The hash that the first replica computed after each number of commands.
#[derive(Default)]
struct Hashes(BTreeMap<u64, u64>);

impl RunState for Hashes {}

impl Command {
    /// Returns a command without padding.
    pub(crate) const fn new(client: u64, number: u64, register: u64, change: Change) -> Self {
        Self { client, number, register, change, padding: Vec::new() }
    }

    pub(crate) const fn id(&self) -> CommandId {
        CommandId { client: self.client, number: self.number }
    }

    pub(crate) fn was_retried_late(&self) -> bool {
        outcomes::was_retried_late(self.id())
    }
}

impl Register {
    /// Adds data of version 1 that no command has written.
    pub(crate) fn populated(self, value: u64) -> Self {
        Self { values: [(EXISTING_REGISTER, value)].into(), version: 1, ..self }
    }

    /// Changes an initial state in memory, as a later release of a service might. Half of the seeds
    /// do so once the cluster has applied a command.
    pub(crate) fn edited(mut self, member: u64) -> Self {
        let has_history = Hashes::with(|Hashes(hashes)| hashes.len() > 1);
        if has_history && self.connection.is_none() && setting(|it| it.seed.is_multiple_of(2)) {
            self.mix(1);
            StateFaults::with(|faults| faults.edited.insert(member));
        }
        self
    }

    /// Returns whether the state has the data that a simulated operator put there by mistake.
    pub(crate) fn is_unexplained(&self) -> bool {
        self.values.get(&EXISTING_REGISTER) == Some(&UNEXPLAINED)
    }

    pub(crate) fn value(&self, register: u64) -> u64 {
        self.enter(Callback::Read);
        self.values.get(&register).copied().unwrap_or(0)
    }

    /// Returns whether the client's command with this sequence number has been applied.
    pub(crate) fn has_applied(&self, client: u64, number: u64) -> bool {
        self.commands.contains_key(&(client, number))
    }

    /// Checks that the state has all commands of each batch, or none.
    pub(super) fn check_batches(&self) {
        outcomes::check_batches(|id| self.has_applied(id.client, id.number));
    }

    /// Returns the table of each client's latest command, without the expired entries.
    pub(crate) const fn latest(&self) -> &Table<u64, Latest> {
        &self.latest
    }

    pub(crate) const fn version(&self) -> u32 {
        self.version
    }

    pub(crate) const fn outbox(&self) -> &Outbox<u64> {
        &self.outbox
    }

    /// Adds `count` events with `value`, as far as the outbox accepts them. Returns its position.
    fn publish(&mut self, count: u64, value: u64) -> u64 {
        let capacity = setting(|settings| settings.outbox_capacity);
        self.outbox.set_capacity(usize::try_from(capacity).expect("bounded by the settings"));

        for _ in 0..count {
            if self.outbox.is_full() && setting(|settings| settings.outbox_rejects) {
                break;
            }

            let pending = self.outbox.pending();
            let position = self.outbox.push(value);
            check_push(&self.outbox, pending);
            History::with(|history| history.record_push(position, value));
        }
        self.outbox.last_position()
    }

    /// Changes the command's register. Returns the reply, and the operand that enters the hash.
    fn write(&mut self, command: &Command) -> (u64, u64) {
        let value = self.values.entry(command.register).or_default();
        match command.change {
            Change::Put(new) | Change::Mark(new) => (std::mem::replace(value, new), new),

            // A fenced write stores its fencing token, so the register holds the highest token so
            // far.
            Change::Fenced(token) if token < *value => {
                report!(
                    "stale fencing tokens are rejected",
                    "client {} writes with token {token} after token {value}",
                    command.client
                );
                (0, token)
            }
            Change::Fenced(token) => (std::mem::replace(value, token), token),

            Change::Versioned(needed) => {
                if needed > self.version {
                    report!(VERSIONS, "version {} applies a command of {needed}", self.version);
                }
                (std::mem::replace(value, needed.into()), needed.into())
            }
            Change::Publish(_) | Change::Delivered(_) => unreachable!("it writes no register"),
            Change::Add(increment) => {
                *value = value.wrapping_add(increment);
                (*value, increment)
            }
        }
    }

    /// Puts a command into the table `latest`, and returns the table's new revision.
    fn record_latest(&mut self, command: &Command) -> u64 {
        let (first, count) = match command.change {
            Change::Mark(first) => (first, MARKED_KEYS),
            _ => (command.client, 1),
        };

        for key in (0..count).map(|offset| first.wrapping_add(offset)) {
            self.latest.insert(key, (command.number, self.now));
            self.latest.expire_at(&key, self.now + LATEST_TTL);
        }
        self.latest.revision()
    }

    /// Mixes a value into the hash, using a variant of FNV-1a on 64-bit words.
    const fn mix(&mut self, part: u64) {
        self.hash = (self.hash ^ part).wrapping_mul(FNV_PRIME).rotate_left(17);
    }

    /// The number of applied commands.
    pub(crate) const fn applied(&self) -> u64 {
        self.applied
    }

    /// Reports a violation if another replica had a different hash after the same number of
    /// commands.
    pub(crate) fn check_hash(&self) {
        let Self { applied, hash, .. } = self;
        let expected = Hashes::with(|Hashes(hashes)| *hashes.entry(*applied).or_insert(*hash));
        if expected != *hash {
            report!(
                NAME,
                "the state after {applied} commands differs from that of another replica"
            );
        }
    }
}

impl StateMachine for Register {
    type Command = Command;
    type Reply = u64;
    type Snapshot = Self;

    const STATE_VERSION: u32 = Build::CURRENT.state_version;

    /// Applies a write and updates the hash that replicas compare. Returns the register's previous
    /// value, or the new sum for an addition. Reports a violation if the command was already
    /// applied or if its fencing token is outdated.
    fn apply(&mut self, command: Command) -> u64 {
        self.enter(Callback::Apply);

        // Events have a checker of their own, and an acknowledgement may be repeated.
        match command.change {
            Change::Publish(count) => return self.publish(count, command.number),
            Change::Delivered(position) => {
                self.outbox.acknowledge(position);
                return position;
            }
            _ => {}
        }

        if let Some((applied_at, reply)) = self.commands.get(&(command.client, command.number)) {
            // Holm recognizes a retry only for as long as it retains the idempotency key.
            if Excuse::RetentionOver.applies_if(self.now >= *applied_at + limits::retention()) {
                outcomes::record_late_retry(command.id());
                let applied = Applied { reply: *reply, index: self.index };
                outcomes::record_applied(command.id(), applied);
                return *reply;
            }

            let Command { client, number, .. } = command;
            report!("exactly once", "command {number} of client {client} is applied again");
        }

        let (reply, operand) = self.write(&command);

        // Record the client's latest command with a TTL, which exercises expiry and watches.
        let revision = self.record_latest(&command);

        // Hashing the revision detects replicas that expire keys at different log entries.
        for part in [command.client, command.number, command.register, operand, revision] {
            self.mix(part);
        }
        self.mix(self.version.into());
        self.mix(self.outbox.pending() as u64);
        self.applied += 1;
        self.check_hash();

        self.commands.insert((command.client, command.number), (self.now, reply));
        outcomes::record_applied(command.id(), Applied { reply, index: self.index });
        reply
    }

    /// Blocks with a database, when keys are due to expire (like the server's store), and at
    /// arbitrary entries, so that inline and blocking apply alternate.
    fn may_block(&self, position: Position) -> bool {
        self.connection.is_some()
            || position.index.0.is_multiple_of(BLOCKING_PERIOD_ENTRIES)
            || self.due().is_some_and(|due| due <= position.time)
    }

    fn required_version(command: &Command) -> u32 {
        if let Change::Versioned(version) = command.change { version } else { 0 }
    }

    fn on_upgrade(&mut self, version: u32) {
        self.enter(Callback::OnUpgrade(version));
        self.version = version;
    }

    fn holm_database(&mut self) -> Option<holm_state::durable::Database<'_, Self>> {
        self.connection.is_some().then(|| holm_state::durable::Database::new(self))
    }

    fn snapshot(&self) -> Self {
        self.enter(Callback::Snapshot);
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        // Initial states may differ, as long as no command is applied to the wrong one.
        if snapshot.applied > 0 {
            snapshot.check_hash();
        }
        snapshot
    }

    /// Expires the table's entries up to the new log time, and checks that exactly the entries
    /// within their TTL remain.
    fn advance(&mut self, position: Position) {
        self.enter(Callback::Advance(position));
        self.check_batches();

        let is_live = |row: &holm_runtime::TableEntry<'_, u64, Latest>| {
            row.value.is_some_and(|(_, applied_at)| position.time < *applied_at + LATEST_TTL)
        };
        let live_count = self.latest.iter().filter(is_live).count();

        self.now = position.time;
        self.index = position.index;
        self.latest.expire(position.time);

        if self.latest.len() != live_count {
            report!(
                "nothing expires early or late",
                "{} keys remain at entry {}, but {live_count} are within their TTL",
                self.latest.len(),
                position.index
            );
        }
    }

    /// Raises the table's revision after a recovery or a restore, so that no revision is reused.
    fn on_new_epoch(&mut self, min_revision: u64) {
        self.enter(Callback::OnNewEpoch(min_revision));
        self.latest.raise_revision(min_revision);

        // A program may forget this call.
        if setting(|settings| settings.seed).is_multiple_of(2) {
            self.outbox.on_new_epoch(min_revision);
        }
    }

    fn due(&self) -> Option<Duration> {
        self.latest.due()
    }
}
