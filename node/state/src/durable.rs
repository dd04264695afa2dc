//! [`DurableStateMachine`], the trait for a state that lives in the application's own database,
//! and [`Durable`], which lets a `Node` run such a state machine.

pub mod receipts;
pub mod spool;

use crate::expiry::{observe, record_default};
use crate::hash::StateHasher;
use crate::machine::{Position, StateMachine, StateResult};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{Read, Write};
use std::ops::Deref;
use std::time::Duration;

/// A state machine whose state is in a database, such as SQLite or redb. The state survives a
/// restart, and may be larger than memory. Wrap the state machine in [`Durable`] to open a node.
///
/// Proposals, exactly-once replies, claims, sessions, reads and watches work as for a
/// [`StateMachine`], and so do its rules for determinism and encoding.
///
/// # Transactions
///
/// Holm applies the log in batches, and a batch is one transaction:
///
/// ```text
/// begin → (advance → apply)* → commit(key, receipt)
/// ```
///
/// A *receipt* is an opaque record with the batch's log position and the replies that retries may
/// need. Store it in the same transaction. After a restart, Holm reads the
/// [`receipts`](Self::receipts), and applies only the commands that the database lacks. Callers,
/// reads and watches see a batch only after its commit.
///
/// A commit need not be durable, because the commands are in Holm's log. A crash may lose the
/// newest commits, but never a part of a commit, and never one that [`sync`](Self::sync) has
/// followed. The database must be intact after a power failure.
///
/// # Threads and errors
///
/// All methods run on a thread that may block, also while the node opens, so they can call
/// `Handle::block_on`. Only [`save`](Self::save) and [`hash_state`](Self::hash_state) run
/// concurrently with other methods. All calls of one transaction run on the same thread, but a view
/// moves between threads.
///
/// An error means that this member's database has failed, and stops the member with
/// `Stop::Disk`. An error of `view`, `save` or `hash_state` fails only the
/// transfer, backup or verification. Reject an invalid command in the reply, never with an error,
/// which would stop every member.
///
/// Test an implementation with `holm_sim::check_durable`. The repository's
/// `node/examples/bank.rs` and `examples/sqlite` are complete ones.
///
/// # Differences between databases
///
/// - If your store has no safe mode without syncs, commit durably and leave `sync` empty. `begin`
///   is optional.
/// - If your store binds a transaction to its thread, as LMDB does, implement `rollback`. `save`
///   and `hash_state` run on another thread, so open LMDB with `NO_TLS`.
/// - If a transaction borrows its database, use `self_cell`, or buffer the batch's changes until
///   `commit`. `on_upgrade` must then migrate that buffer too.
/// - The table of receipts has one row, plus one for each batch with exactly-once commands among
///   the last two or three `snapshot_entries`.
pub trait DurableStateMachine: Send + 'static {
    /// As [`StateMachine::Command`].
    type Command: Serialize + DeserializeOwned + Send + 'static;
    /// As [`StateMachine::Reply`].
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The state at one moment, which later commits and [`load`](Self::load) do not change:
    /// usually a read transaction.
    type View: Send + 'static;

    /// As [`StateMachine::STATE_VERSION`].
    const STATE_VERSION: u32 = 0;

    /// As [`StateMachine::STATE_NAME`].
    const STATE_NAME: &'static str = "";

    /// As [`StateMachine::ACCEPTED_CHANGES`].
    const ACCEPTED_CHANGES: &'static [&'static str] = &[];

    /// Returns the newest receipt under each key, in any order. A new database has none.
    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>>;

    /// Starts the transaction of a batch. The default does nothing.
    fn begin(&mut self) -> StateResult<()> {
        Ok(())
    }

    /// Applies one command in the open transaction, and returns its reply. Must be deterministic,
    /// and must see the earlier commands of the transaction.
    fn apply(&mut self, command: Self::Command) -> StateResult<Self::Reply>;

    /// Stores `receipt` under `key`, replacing any receipt with that key, and commits the
    /// transaction. Never delete a receipt: Holm reuses the keys of obsolete ones. A batch may have
    /// no commands.
    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()>;

    /// Abandons the open transaction, because the member is stopping. The default does nothing, and
    /// leaves that to `Drop`, which may run on another thread than the transaction did.
    fn rollback(&mut self) {}

    /// Makes all earlier commits and loads durable. Holm calls this method between transactions,
    /// before it compacts the log.
    fn sync(&mut self) -> StateResult<()>;

    /// Returns a view of the committed state. Commands wait while this method runs.
    fn view(&self) -> StateResult<Self::View>;

    /// Writes the state to `to`, in any format that [`load`](Self::load) reads on another member.
    /// Receipts may be included or left out. Holm buffers, compresses and checksums the bytes, and
    /// calls this method only if a follower or a backup needs the whole state.
    ///
    /// During a long step without output, call `to.flush()` regularly. The call is cheap, shows
    /// that the method is working, and fails once the copy is cancelled. A copy for a follower
    /// counts as hung after 5 minutes without a write or a flush.
    fn save(view: Self::View, to: &mut dyn Write) -> StateResult<()>;

    /// Replaces the whole state with one that [`save`](Self::save) has written, which may have an
    /// older version. Existing receipts may be kept or dropped. Read `from` to its end: from
    /// version 1 on, left-over bytes stop the member.
    ///
    /// No transaction is open. The method may use any number of its own, and need not be atomic or
    /// durable: after a crash Holm calls it again, provided that the database can still be opened.
    fn load(&mut self, from: &mut dyn Read) -> StateResult<()>;

    /// Adds every part of the state to `hasher`, for `Node::verify`. Leave
    /// out what differs between members: the receipts, and the layout of the database's files.
    ///
    /// Holm also hashes a database without receipts, to detect data that no command has written.
    fn hash_state(view: Self::View, hasher: &mut StateHasher) -> StateResult<()>;

    /// As [`StateMachine::advance`], in the open transaction. A restart does not repeat the calls
    /// that the database has committed. Implement `due` too, or the member reports a problem.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn advance(&mut self, to: Position) -> StateResult<()> {
        record_default::<Self>();
        Ok(())
    }

    /// As [`StateMachine::due`]. Holm calls this method between transactions. A cached result must
    /// be computed again when the database is opened, and in `load`.
    fn due(&self) -> StateResult<Option<Duration>> {
        record_default::<Self>();
        Ok(None)
    }

    /// As [`StateMachine::on_new_epoch`], in the open transaction.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn on_new_epoch(&mut self, floor: u64) -> StateResult<()> {
        Ok(())
    }

    /// As [`StateMachine::required_version`].
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn required_version(command: &Self::Command) -> u32 {
        0
    }

    /// As [`StateMachine::on_upgrade`], in the open transaction. Change the schema here, and not
    /// when the database is opened, so that all members change it at the same log index. The
    /// transaction may already contain commands. An error stops every member until a corrected
    /// build runs.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn on_upgrade(&mut self, version: u32) -> StateResult<()> {
        Ok(())
    }

    /// Announces the version of the data that the following calls work on, so that the database
    /// need not store it. Holm calls this method when it opens the database, before
    /// [`load`](Self::load), and after [`on_upgrade`](Self::on_upgrade). The default does nothing.
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn set_state_version(&mut self, version: u32) {}

    /// As [`StateMachine::replace_undecodable`].
    #[allow(unused_variables, reason = "the name documents the parameter for implementors")]
    fn replace_undecodable(encoded: &[u8]) -> Option<Self::Command> {
        None
    }
}

/// Runs a [`DurableStateMachine`] wherever Holm expects a [`StateMachine`]:
/// `Node::open(config, Durable::new(database))`. The closure of a read receives this wrapper, which
/// dereferences to the database.
///
/// The wrapper's own `apply`, `snapshot` and `restore` panic, and Holm never calls them.
#[derive(Debug)]
pub struct Durable<D>(D);

impl<D: DurableStateMachine> Durable<D> {
    /// Wraps an open database, which must be new or belong to the member that is opened with it. To
    /// replicate a database that already has data, use `holm::backup::import`.
    pub const fn new(database: D) -> Self {
        Self(database)
    }
}

impl<D> Deref for Durable<D> {
    type Target = D;

    fn deref(&self) -> &D {
        &self.0
    }
}

const NOT_IN_MEMORY: &str = "only a node or `holm_sim::check_durable` can run a `Durable`";

impl<D: DurableStateMachine> StateMachine for Durable<D> {
    type Command = D::Command;
    type Reply = D::Reply;
    type Snapshot = ();

    const STATE_VERSION: u32 = D::STATE_VERSION;
    const STATE_NAME: &'static str = D::STATE_NAME;
    const ACCEPTED_CHANGES: &'static [&'static str] = D::ACCEPTED_CHANGES;

    fn apply(&mut self, _: D::Command) -> D::Reply {
        panic!("{NOT_IN_MEMORY}")
    }

    fn snapshot(&self) {
        panic!("{NOT_IN_MEMORY}")
    }

    fn restore((): ()) -> Self {
        panic!("{NOT_IN_MEMORY}")
    }

    fn required_version(command: &D::Command) -> u32 {
        D::required_version(command)
    }

    fn replace_undecodable(encoded: &[u8]) -> Option<D::Command> {
        D::replace_undecodable(encoded)
    }

    fn holm_database(&mut self) -> Option<Database<'_, Self>> {
        Some(Database::new(&mut self.0))
    }
}

/// The [`DurableStateMachine`] behind the state machine `S`, with its type erased.
#[doc(hidden)]
pub struct Database<'a, S: StateMachine + ?Sized>(
    pub &'a mut dyn AnyDatabase<S::Command, S::Reply>,
);

impl<'a, S: StateMachine> Database<'a, S> {
    /// Erases the type of `database`.
    pub fn new(
        database: &'a mut impl DurableStateMachine<Command = S::Command, Reply = S::Reply>,
    ) -> Self {
        Self(database)
    }
}

/// The methods of a [`DurableStateMachine`] with the commands `C` and the replies `R`.
#[allow(missing_docs, reason = "`DurableStateMachine` documents the methods")]
pub trait AnyDatabase<C, R> {
    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>>;
    fn begin(&mut self) -> StateResult<()>;
    fn apply(&mut self, command: C) -> StateResult<R>;
    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()>;
    fn rollback(&mut self);
    fn sync(&mut self) -> StateResult<()>;
    fn view(&self) -> StateResult<AnyView>;
    fn load(&mut self, from: &mut dyn Read) -> StateResult<()>;
    /// Also returns whether the method is the trait's default.
    fn advance(&mut self, to: Position) -> (StateResult<()>, bool);
    /// Also returns whether the method is the trait's default.
    fn due(&self) -> (StateResult<Option<Duration>>, bool);
    fn on_new_epoch(&mut self, floor: u64) -> StateResult<()>;
    fn on_upgrade(&mut self, version: u32) -> StateResult<()>;
    fn set_state_version(&mut self, version: u32);
}

/// A view of a database, which can be saved or hashed once.
pub type AnyView = Box<dyn FnOnce(ViewUse<'_>) -> StateResult<()> + Send>;

/// The purpose for which a view is consumed.
pub enum ViewUse<'a> {
    /// Writes the database.
    Save(&'a mut dyn Write),
    /// Hashes the database.
    Hash(&'a mut StateHasher),
}

impl<D: DurableStateMachine> AnyDatabase<D::Command, D::Reply> for D {
    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        DurableStateMachine::receipts(self)
    }

    fn begin(&mut self) -> StateResult<()> {
        DurableStateMachine::begin(self)
    }

    fn apply(&mut self, command: D::Command) -> StateResult<D::Reply> {
        DurableStateMachine::apply(self, command)
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        DurableStateMachine::commit(self, key, receipt)
    }

    fn rollback(&mut self) {
        DurableStateMachine::rollback(self);
    }

    fn sync(&mut self) -> StateResult<()> {
        DurableStateMachine::sync(self)
    }

    fn view(&self) -> StateResult<AnyView> {
        let view = DurableStateMachine::view(self)?;
        Ok(Box::new(|purpose| match purpose {
            ViewUse::Save(to) => D::save(view, to),
            ViewUse::Hash(hasher) => D::hash_state(view, hasher),
        }))
    }

    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        DurableStateMachine::load(self, from)
    }

    fn advance(&mut self, to: Position) -> (StateResult<()>, bool) {
        observe::<D, _>(|| DurableStateMachine::advance(self, to))
    }

    fn due(&self) -> (StateResult<Option<Duration>>, bool) {
        observe::<D, _>(|| DurableStateMachine::due(self))
    }

    fn on_new_epoch(&mut self, floor: u64) -> StateResult<()> {
        DurableStateMachine::on_new_epoch(self, floor)
    }

    fn on_upgrade(&mut self, version: u32) -> StateResult<()> {
        DurableStateMachine::on_upgrade(self, version)
    }

    fn set_state_version(&mut self, version: u32) {
        DurableStateMachine::set_state_version(self, version);
    }
}
