//! `StateMachine`, the trait that an application implements, and `Position`, the log position that
//! Holm passes to it.

use crate::codec;
use crate::durable::Database;
use crate::expiry::record_default;
use crate::hash::StateHasher;
use holm_raft_core::{Index, LogTime};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The [name](StateMachine::STATE_NAME) of the built-in store.
pub const STORE_NAME: &str = "holm-store";

/// The result of a fallible method of a state machine. `?` converts any error, and `.into()` a
/// string.
pub type StateResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The application state that Holm replicates, and the commands that change it.
///
/// Every member of a cluster owns one instance. Holm applies the same committed commands in the
/// same order on every member, so all instances pass through the same states. Propose commands with
/// `Node::propose`, and read the state with
/// `Node::read`. Holm stores the log, takes and transfers snapshots, and
/// deduplicates retries. An implementation needs only [`apply`](Self::apply),
/// [`snapshot`](Self::snapshot) and [`restore`](Self::restore).
///
/// The state is in memory: a restart rebuilds it from a snapshot and the log. For a state in a
/// database, implement [`DurableStateMachine`](crate::DurableStateMachine) instead.
///
/// # Determinism
///
/// The new state and the reply must depend only on the previous state and the command. Otherwise
/// the members diverge, and report `StateProblem::Diverged`. Do not use clocks, random numbers,
/// files, environment variables or the iteration order of a `HashMap`. Put such inputs into the
/// command, or use the log time that [`advance`](Self::advance) provides.
///
/// Avoid side effects too: a command runs on every member, and runs again when a member replays its
/// log after a restart. Report an invalid command in the reply instead of panicking. A panic stops
/// the member, and the same command then stops every other member.
///
/// # Snapshots
///
/// Holm calls `snapshot` between two commands, to compact the log and to hash the state, and does
/// that work in the background. Commands wait while `snapshot` runs, so keep a large state in a
/// structure that is cheap to clone, such as [`Map`](crate::Map).
///
/// A member that restarts or has fallen far behind calls `restore` and applies the commands after
/// the snapshot. The restored state must behave like the original. `slab` and `slotmap` don't,
/// because they forget the order of their free slots.
///
/// # Encoding and upgrades
///
/// Commands, replies and snapshots are encoded with [postcard](https://docs.rs/postcard), which is
/// not self-describing.
///
/// - Postcard can't decode `serde_json::Value`, or types with serde's `tag`, `untagged` or
///   `flatten`.
/// - It misreads a value that omits a field through `skip_serializing_if`, `skip_serializing` or
///   `skip_deserializing`. It also misreads the variants that follow one with `skip`.
/// - A `deserialize_with` that normalizes a value changes it, so normalize the value before you
///   propose it.
///
/// Convert such types to plain ones, or carry them as JSON text in a string. Floats in that text
/// need the feature `float_roundtrip` of `serde_json`.
///
/// During an upgrade, old and new builds share a log and exchange snapshots. Holm refuses a build
/// that would misread them, or whose `apply` turns the stored log into another state. For any
/// addition, raise [`STATE_VERSION`](Self::STATE_VERSION). Append a new command as the last
/// variant, and declare it in [`required_version`](Self::required_version).
/// Mark a new field of the state with [`Since`](crate::Since), and initialize it in
/// [`on_upgrade`](Self::on_upgrade).
///
/// As a check, Holm decodes each value once, and compares it with the original. The error names the
/// type, the field and the remedy:
///
/// - A command gets `Error::Encode`, and is not proposed.
/// - The initial state gets `OpenError::State`.
/// - For a snapshot, the member reports a problem, keeps the log, and tries again after a minute.
/// - A reply still reaches a local caller. A retry or a `Remote` gets `Error::ReplyLost`.
///
/// The check can't see a field with serde's `skip`. In a command or a cookie, such a field always
/// arrives with its default. In the state, it survives a restart only until the first snapshot, so
/// `restore` must compute it again.
///
/// # Example
///
/// ```
/// # use holm_state as holm;
/// use holm::StateMachine;
/// use serde::{Deserialize, Serialize};
/// use std::collections::BTreeMap;
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Inventory {
///     stock: BTreeMap<String, u64>,
/// }
///
/// #[derive(Serialize, Deserialize)]
/// enum Command {
///     Restock { item: String, count: u64 },
///     Reserve { item: String, count: u64 },
/// }
///
/// impl StateMachine for Inventory {
///     type Command = Command;
///     /// The remaining stock, or `None` if the command was rejected.
///     type Reply = Option<u64>;
///     type Snapshot = Self;
///
///     fn apply(&mut self, command: Command) -> Option<u64> {
///         let stock = match command {
///             Command::Restock { item, count } => {
///                 let stock = self.stock.entry(item).or_default();
///                 *stock = stock.checked_add(count)?;
///                 stock
///             }
///             Command::Reserve { item, count } => {
///                 let stock = self.stock.get_mut(&item)?;
///                 *stock = stock.checked_sub(count)?;
///                 stock
///             }
///         };
///         Some(*stock)
///     }
///
///     fn snapshot(&self) -> Self {
///         self.clone()
///     }
///
///     fn restore(snapshot: Self) -> Self {
///         snapshot
///     }
/// }
///
/// // A state machine is ordinary synchronous code, so a unit test needs no cluster.
/// let mut inventory = Inventory::default();
/// assert_eq!(inventory.apply(Command::Restock { item: "pump".into(), count: 3 }), Some(3));
/// assert_eq!(inventory.apply(Command::Reserve { item: "pump".into(), count: 5 }), None);
/// ```
pub trait StateMachine: Send + 'static {
    /// The command that callers propose. Commands are stored in the log, encoded with postcard.
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a command. If the state machine rejects a command, the rejection is a reply
    /// too, not an error. Holm caches encoded replies to serve retries.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// A copy of the state that is cheap to create. Snapshots are encoded with postcard.
    type Snapshot: Serialize + DeserializeOwned + Send + 'static;

    /// The newest version of the commands and the state that this build supports. A build must
    /// support all earlier versions too.
    ///
    /// A cluster has a version of its own, which rises once all members support a higher one. By
    /// default, a new cluster reaches its founders' common version before it serves anything.
    /// A member whose build is too old for the cluster stops.
    /// From version 1 on, so does a member that leaves bytes of a command or a snapshot undecoded.
    /// At version 0, such a member only logs an error.
    ///
    /// The *founders* are the members that form a new, imported or restored cluster.
    ///
    /// - If a founder fails after the formation, its version still counts, and any quorum can
    ///   proceed.
    /// - If no running member has seen a founder, as after a restore, the leader waits for 2 s, or
    ///   longer on slow links. It then proceeds without that founder's version.
    ///   That founder stops if its build is too old.
    /// - If a founder has `upgrade_automatically(false)`, the cluster serves at version 0, or at
    ///   the version of its data, until `Node::raise_version` is called.
    ///
    /// Snapshots, [`hash_state`](Self::hash_state) and [`on_new_epoch`](Self::on_new_epoch) may
    /// still see the state before that first upgrade.
    const STATE_VERSION: u32 = 0;

    /// A name for this state machine, such as `"inventory"`. Members with different names refuse
    /// each other, and a storage refuses another name than it has recorded. The default, no name,
    /// matches every name except that of the built-in store. A rolling upgrade can therefore add or
    /// remove a name, but not change it in one step.
    ///
    /// Imports, backups, restores and recoveries keep the name. A backup has no name if it is of
    /// the built-in store, involves an older version of Holm, or was downloaded without the header
    /// `Holm-Backup-Format: 3`, which `holm backup` and the web page send.
    /// The first program that loads such data claims the storage.
    const STATE_NAME: &'static str = "";

    /// The ids of deliberate changes that Holm would otherwise refuse, copied from its errors.
    ///
    /// An id stands for one edit of the types, or for one earlier executable whose `apply`
    /// differs, so it excuses no later change. Peers, remote clients and the previous build honour
    /// it too. Keep it while a member runs the earlier build, and that of an edit also while
    /// backups of that build exist.
    const ACCEPTED_CHANGES: &'static [&'static str] = &[];

    /// Applies one committed command and returns its reply. Must be deterministic.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Returns a copy of the current state. Commands and reads wait while this method runs.
    fn snapshot(&self) -> Self::Snapshot;

    /// Rebuilds the state machine from a copy that [`snapshot`](Self::snapshot) returned, possibly
    /// on another member. Avoid side effects, because Holm also restores temporary copies, to
    /// check snapshots and hashes.
    fn restore(snapshot: Self::Snapshot) -> Self;

    /// Advances the state machine to a log position. Holm calls this method before each
    /// [`apply`](Self::apply) with the command's position, and without a command when the time from
    /// [`due`](Self::due) is reached. Every member receives the same calls in the same order, and
    /// receives them again when it replays the log after a restart.
    ///
    /// The commands of one batch share one call and one position.
    ///
    /// Use this method to remove expired data, or to store the log time for `apply`. Implement
    /// `due` too, or `open` fails. The default does nothing.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn advance(&mut self, to: Position) {
        record_default::<Self>();
    }

    /// Returns the log time (see `Position::time`) at which the next item in the state expires.
    /// If no command arrives by then, the leader appends an entry that calls
    /// [`advance`](Self::advance) on all members. `advance` must remove the expired items.
    /// Otherwise those entries slow down to one a minute, and the member reports
    /// `StateProblem::Overdue`.
    ///
    /// Holm calls this method after each batch of commands, so it should be fast. By default
    /// nothing expires.
    fn due(&self) -> Option<Duration> {
        record_default::<Self>();
        None
    }

    /// Notifies the state machine that a restore from a backup or a disaster recovery has started a
    /// new epoch, that is, a new history of the cluster. Every member calls this method between the
    /// last command of the old epoch and the first command of the new one, and again when it
    /// replays that point after a restart. Clients may have seen later states of the old epoch,
    /// which are lost.
    ///
    /// If the state machine issues numbers that must never repeat, such as versions, continue them
    /// above `floor`. A [`Table`](crate::Table) and an [`Outbox`](crate::Outbox) do that by
    /// themselves.
    ///
    /// `floor` is below 2⁵³, and above every counter that has grown by less than a million per
    /// second. Log indexes also continue above `floor`, so numbers derived from [`Position::index`]
    /// need no adjustment. The default does nothing.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn on_new_epoch(&mut self, floor: u64) {}

    /// Returns the version that introduced `command`. While the cluster's version is lower, the
    /// command fails with `Error::NotUpgraded`, and does not reach the
    /// log. The default is 0.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn required_version(command: &Self::Command) -> u32 {
        0
    }

    /// Migrates the state from the previous version to `version`. Every member calls this method at
    /// the same log index, once for each version and in ascending order, also in a new cluster.
    /// Until then, existing commands must behave as in the previous version. Must be deterministic.
    /// The default does nothing.
    ///
    /// A new, imported or restored cluster upgrades before it serves anything, and before its first
    /// call of [`advance`](Self::advance).
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn on_upgrade(&mut self, version: u32) {}

    /// Returns a command to apply in place of a committed one that cannot be decoded, usually a
    /// command that only replies with a rejection. By default there is none, and the member stops.
    /// Implement this method only to get past an entry that no build can decode.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn replace_undecodable(encoded: &[u8]) -> Option<Self::Command> {
        None
    }

    /// Adds the state to `hasher`, so that members can compare their states. The default adds the
    /// whole snapshot. Override it if the snapshot is a run of bytes in your own encoding, or has
    /// parts that may differ between members.
    ///
    /// # Errors
    /// An error makes this member's state unavailable for the comparison.
    fn hash_state(snapshot: Self::Snapshot, hasher: &mut StateHasher) -> StateResult<()> {
        hasher.add_snapshot(&snapshot)
    }

    /// Returns whether applying the log up to the position `to` may be slow. If so, the commands
    /// run on a blocking thread, which costs two thread wake-ups per batch. Otherwise they run on
    /// the async runtime, and Holm moves to a blocking thread only after a batch has taken 2 ms.
    /// The closures of reads and watches run likewise, with the applied position as `to`.
    ///
    /// The default is `true`, so that no command can delay a heartbeat. If all commands are fast,
    /// return `true` only when the time from [`due`](Self::due) is reached, because many items may
    /// expire at once.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn may_block(&self, to: Position) -> bool {
        true
    }

    /// Returns whether every snapshot is guaranteed to be decodable. By default Holm verifies each
    /// snapshot by decoding it, which takes as much memory as the state. Return `true` only if a
    /// test proves the round trip for all values that the state can hold, because a member cannot
    /// start from an undecodable snapshot.
    #[must_use]
    fn is_always_readable() -> bool {
        false
    }

    /// The extension point for Holm's built-in store. `holm` does not export its type, so an
    /// application cannot override it.
    #[doc(hidden)]
    const HOLM_HOOKS: Hooks<Self> = Hooks::DEFAULT;

    /// The extension point for `Durable`: returns the database, if the state is in one.
    #[doc(hidden)]
    fn holm_database(&mut self) -> Option<Database<'_, Self>> {
        None
    }
}

/// Lets the built-in store work directly on encoded commands, and apply *extensions*: commands
/// outside its `Command` enum. That enum is public API, so a new variant would break programs.
///
/// The generic runtime reaches the store only through these hooks. They are a constant, so the
/// compiler turns each call into a direct call.
pub struct Hooks<S: StateMachine + ?Sized> {
    /// Checks, before a proposal, that a command survives its encoding.
    pub check_encoded: fn(&S::Command, &[u8]) -> Result<(), String>,
    /// Decodes a command and applies it, without copying the command.
    pub apply_encoded: Option<ApplyEncoded<S>>,
    /// Returns the number of keys and the size in bytes.
    pub size: fn(&S) -> (u64, u64),
    /// Returns an upper bound of the bytes that an encoded command adds to the size of any state.
    /// Called for each proposal if the size has a limit.
    pub growth_max: fn(&[u8]) -> u64,
    /// Returns the exact number of bytes that encoded commands add to a copy of the state. Called
    /// on a blocking thread if the upper bound does not fit the limit.
    pub growth: fn(S::Snapshot, EncodedCommands<'_, '_>) -> u64,
    /// Empties the state: before a snapshot replaces it, so that memory never holds both, and if
    /// the cluster began with an empty store of which the member has no copy.
    pub clear: fn(&mut S),
    /// Announces the next commands, so that the state machine can prefetch their memory.
    pub prefetch_encoded: fn(&S, EncodedCommands<'_, '_>),
    /// Returns whether an encoded command may take long enough to delay a heartbeat.
    pub is_slow: fn(&[u8]) -> bool,
    /// Returns whether an encoded command is an extension.
    pub is_extension: fn(&[u8]) -> bool,
    /// Applies the extension at a log index.
    pub apply_extension: fn(&mut S, &[u8], Index) -> ExtensionResult,
    /// Returns the number of the newest extension that a binary must support to run this state.
    pub required_extension: fn(&S) -> u8,
    /// Encodes the command that upgrades the state to the newest extension. The leader proposes it
    /// if the state uses an older extension, once all members support the newest.
    pub upgrade_command: fn() -> Vec<u8>,
    /// Takes the message that operators should see about the latest extension, if there is one.
    pub take_event: fn(&mut S) -> Option<String>,
}

type EncodedCommands<'a, 'b> = &'a mut dyn Iterator<Item = &'b [u8]>;
type ApplyEncoded<S> = fn(&mut S, &[u8]) -> postcard::Result<<S as StateMachine>::Reply>;

/// The encoded reply to an extension, or the reason why the extension cannot be decoded.
type ExtensionResult = Result<Vec<u8>, String>;

impl<S: StateMachine + ?Sized> Hooks<S> {
    /// The hooks of a state machine without extensions or optimizations.
    const DEFAULT: Self = Self {
        check_encoded: |command, bytes| codec::check_command(command, bytes, S::STATE_VERSION),
        apply_encoded: None,
        size: |_| (0, 0),
        growth_max: |_| 0,
        growth: |_, _| 0,
        clear: |_| (),
        prefetch_encoded: |_, _| (),
        is_slow: |_| false,
        is_extension: |_| false,
        apply_extension: |_, _, _| Err("this state machine has no extensions".to_owned()),
        required_extension: |_| 0,
        upgrade_command: Vec::new,
        take_event: |_| None,
    };
}

/// A position in the log: an entry's index and log time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The entry's index.
    pub index: Index,
    /// The entry's log time: the total time for which the cluster has had a leader, in whole
    /// milliseconds. Log time never decreases, and stands still while there is no leader.
    pub time: Duration,
}

impl Position {
    /// The position of the entry with this index and log time.
    #[doc(hidden)]
    #[must_use]
    pub const fn of(index: Index, time: LogTime) -> Self {
        Self { index, time: Duration::from_millis(time.0) }
    }
}
