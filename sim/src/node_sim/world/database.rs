//! The simulated database, in which a third of the runs keep their [`Register`].
//!
//! The database uses all the freedom of [`DurableStateMachine`]. A crash loses any number of the
//! commits since the last sync, and a power cut may lose those that an earlier restart still saw.
//! Receipts come in any order, and `save` and `load` keep or drop them. A load is not atomic, and
//! any call may fail. The register's own checks show that no command is lost or applied twice.

use super::register::{Command, Register, UNEXPLAINED};
use crate::common::random::Random;
use crate::node_sim::context::conditions::uses_databases;
use crate::node_sim::context::findings::{count_event, ensure};
use crate::node_sim::context::state_faults;
use crate::node_sim::schedule::{StateFault, streams};
use holm_runtime::{DurableStateMachine, Position, StateHasher, StateMachine, StateResult};
use holm_wal::SimDisk;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The error with which a call ends its process.
pub(crate) const CRASH: &str = "a simulated crash";
const EXISTING_DATA: &str = "existing data is neither used nor lost";

type Receipts = BTreeMap<u32, Vec<u8>>;
pub(crate) type Contents = Arc<Tables>;

/// The data in a database: the state, and the receipts that Holm commits with it.
#[derive(Clone, Default)]
pub(crate) struct Tables {
    pub(crate) register: Register,
    pub(crate) receipts: Receipts,
}

/// The files of a database, which outlive a process.
#[derive(Clone, Default)]
pub(crate) struct Files(Arc<Mutex<Stored>>);

#[derive(Default)]
struct Stored {
    /// The contents that the next process finds, and those that survive any power cut.
    written: Contents,
    synced: Contents,
    /// The number of calls before one fails.
    calls_until_failure: Option<u64>,
    /// Decides on write-backs and crashes. Without it, there are none.
    faults: Option<Random>,
    /// The storage that must have a copy of unexplained data before a load.
    storage: Option<SimDisk>,
}

/// The connection of a running register to its database.
#[derive(Clone)]
pub(crate) struct Connection {
    files: Files,
    receipts: Receipts,
    /// The argument of the latest `set_state_version`.
    version: Option<u32>,
}

impl Files {
    /// Creates an empty database whose faults are drawn from `seed`.
    pub(crate) fn with_faults(seed: u64) -> Self {
        let files = Self::default();
        files.lock().faults = Some(Random::new(seed, streams::DATABASE_FAULTS));
        files
    }

    /// Returns the initial state of a process: the stored one, if the run uses databases.
    pub(crate) fn open(&self) -> Register {
        let Tables { register, receipts } = Arc::unwrap_or_clone(self.contents());
        register.connected(uses_databases().then(|| Connection {
            files: self.clone(),
            receipts,
            version: None,
        }))
    }

    pub(crate) fn contents(&self) -> Contents {
        Arc::clone(&self.lock().written)
    }

    pub(crate) fn replace(&self, contents: Contents) {
        let mut stored = self.lock();
        stored.written = Arc::clone(&contents);
        stored.synced = contents;
    }

    /// Returns an independent copy without faults.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::default();
        copy.replace(self.contents());
        copy
    }

    /// Replaces the contents with data that no log entry has written. The node must copy that data
    /// to `storage` before it loads other data.
    pub(super) fn populate(&self, storage: SimDisk) {
        let register = Register::default().populated(UNEXPLAINED);
        self.replace(Arc::new(Tables { register, receipts: Receipts::new() }));
        self.lock().storage = Some(storage);
    }

    pub(crate) fn wipe(&self) {
        self.replace(Contents::default());
    }

    /// Loses the unsynced commits in half of the cases. What remains is durable.
    pub(crate) fn power_cut(&self) {
        let contents =
            if self.one_in(2) { Arc::clone(&self.lock().synced) } else { self.contents() };
        self.replace(contents);
    }

    /// Makes one call fail after this many others, or cancels the failure.
    pub(crate) fn fail_after(&self, calls: Option<u64>) {
        self.lock().calls_until_failure = calls;
    }

    /// Counts down to the failure that [`fail_after`](Self::fail_after) has scheduled.
    fn count_call(&self) -> StateResult<()> {
        let calls = self.lock().calls_until_failure;
        self.fail_after(calls.and_then(|calls| calls.checked_sub(1)));
        if calls == Some(0) { Err(CRASH.into()) } else { Ok(()) }
    }

    /// Returns true with a probability of `1 / count`, and never in a database without faults.
    fn one_in(&self, count: u64) -> bool {
        self.lock().faults.as_mut().is_some_and(|random| random.one_in(count))
    }

    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().expect("lock is not poisoned")
    }
}

pub(super) fn has_file(disk: &SimDisk, prefix: &str) -> bool {
    disk.duplicate().attach().list().unwrap_or_default().iter().any(|name| name.starts_with(prefix))
}

impl Register {
    fn database(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("the run uses databases")
    }

    fn connected(mut self, connection: Option<Connection>) -> Self {
        self.connection = connection;
        self
    }

    /// Checks that `set_state_version` has announced the version of the data, which is `actual`.
    fn check_version(&mut self, actual: u32) {
        ensure(self.database().version == Some(actual), "a database knows its version", || {
            format!("a database works on data of version {actual} without being told")
        });
    }

    /// Writes the state to the files, where it survives a kill, but not always a power cut.
    fn write_back(&mut self) {
        let connection = self.connection.take().expect("the run uses databases");
        let tables = Tables { register: self.clone(), receipts: connection.receipts.clone() };
        connection.files.lock().written = Arc::new(tables);
        self.connection = Some(connection);
    }
}

impl DurableStateMachine for Register {
    type Command = Command;
    type Reply = u64;
    type View = Self;

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        let Connection { files, receipts, .. } = self.database();
        files.count_call()?;

        // A database may return its receipts in any order.
        let mut receipts: Vec<_> = receipts.values().cloned().collect();
        receipts.sort_by_cached_key(|receipt| crc32fast::hash(receipt));
        Ok(receipts)
    }

    /// Begins a transaction, which Holm must never do on data that did not come from its log.
    fn begin(&mut self) -> StateResult<()> {
        ensure(!self.is_unexplained(), EXISTING_DATA, || "the log is applied to it".to_owned());
        self.database().files.count_call()
    }

    fn apply(&mut self, command: Command) -> StateResult<u64> {
        self.database().files.count_call()?;
        self.check_version(self.version());
        Ok(StateMachine::apply(self, command))
    }

    /// Ends a transaction, and stores Holm's `receipt` for it under `key`. A commit need not be
    /// durable before the next sync, so only some are written to the files.
    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        self.check_batches();

        self.database().receipts.insert(key, receipt.to_vec());
        if self.database().files.one_in(3) {
            self.write_back();
        }

        self.database().files.count_call()
    }

    fn sync(&mut self) -> StateResult<()> {
        let files = self.database().files.clone();
        files.count_call()?;

        count_event("databases synced");
        self.write_back();
        files.replace(files.contents());
        Ok(())
    }

    fn view(&self) -> StateResult<Self> {
        Ok(self.clone())
    }

    /// Serializes a view. May include Holm's receipts, as a copy of a database's file does.
    fn save(mut view: Self, to: &mut dyn Write) -> StateResult<()> {
        if state_faults::is_active(StateFault::FailSave.keyword()) {
            return Err(CRASH.into());
        }

        let mut receipts = std::mem::take(&mut view.database().receipts);
        if view.database().files.one_in(2) {
            receipts.clear();
        }

        Ok(to.write_all(&postcard::to_stdvec(&(view, receipts))?)?)
    }

    /// Replaces the state with one that `save` has written, or simulates a crash halfway.
    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let (register, mut receipts): (Self, Receipts) = postcard::from_bytes(&bytes)?;

        let files = self.database().files.clone();
        self.check_version(register.version());

        // Data that did not come from the log exists nowhere else, so Holm must have kept a copy.
        if let Some(storage) = files.lock().storage.as_ref().filter(|_| self.is_unexplained()) {
            let has_copy = has_file(storage, "database-found-");
            ensure(has_copy, EXISTING_DATA, || "an image replaces it without a copy".to_owned());
        }

        // A load may keep the previous receipts.
        if files.one_in(2) {
            receipts.append(&mut self.database().receipts);
        }

        // A load is not atomic, so a crash may leave receipts that don't match the state.
        if files.one_in(6) {
            count_event("crashes while loading a database");
            let old = Arc::unwrap_or_clone(files.contents());
            let mixture = if files.one_in(2) {
                Tables { register: old.register, receipts }
            } else {
                Tables { register: Self::default(), receipts: old.receipts }
            };
            files.replace(Arc::new(mixture));
            return Err(CRASH.into());
        }

        count_event("databases loaded");
        *self = Self::restore(register)
            .connected(Some(Connection { receipts, ..self.database().clone() }));
        if self.database().files.one_in(2) {
            self.write_back();
        }
        Ok(())
    }

    fn hash_state(view: Self, hasher: &mut StateHasher) -> StateResult<()> {
        hasher.add(&view)
    }

    fn advance(&mut self, to: Position) -> StateResult<()> {
        StateMachine::advance(self, to);
        self.database().files.count_call()
    }

    fn due(&self) -> StateResult<Option<Duration>> {
        Ok(StateMachine::due(self))
    }

    fn on_new_epoch(&mut self, floor: u64) -> StateResult<()> {
        StateMachine::on_new_epoch(self, floor);
        Ok(())
    }

    fn set_state_version(&mut self, version: u32) {
        self.database().version = Some(version);
    }

    fn on_upgrade(&mut self, version: u32) -> StateResult<()> {
        StateMachine::on_upgrade(self, version);
        Ok(())
    }
}
