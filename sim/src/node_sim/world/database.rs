//! The simulated database, in which a third of the runs keep their [`Register`].
//!
//! The database uses all the freedom of [`DurableStateMachine`]:
//! - A crash loses any number of the commits since the last sync, and a power cut may lose those
//!   that an earlier restart still saw.
//! - Until the next sync, a crash may tear a load, even one that has succeeded.
//! - Receipts come in any order, and `save` and `load` keep or drop them.
//! - Two images of one state differ, and are written and read in pieces of any size.
//! - Any call may fail, and a failed commit or sync may have taken effect.
//!
//! The register's own checks show that no command is lost or applied twice.

use super::application::Callback;
use super::register::{Command, Register, UNEXPLAINED};
use crate::common::random::Random;
use crate::node_sim::context::conditions::{has_adversarial_databases, uses_databases};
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

/// A connection writes one in this many commits to its files: all, some, or none before a sync.
const WRITE_BACK_PERIODS: [u64; 4] = [1, USUAL_WRITE_BACK_PERIOD, 10, u64::MAX];
const USUAL_WRITE_BACK_PERIOD: u64 = 3;
/// The most bytes without meaning at the end of an image.
const IMAGE_PADDING_BYTES_MAX: u64 = 16;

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
    /// The contents between those two, any of which a power cut may leave.
    unsynced: Vec<Contents>,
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
    pub(super) version: Option<u32>,
    pub(super) phase: Phase,
    write_back_period: u64,
    /// The contents before a load that no sync has followed.
    before_load: Option<Contents>,
}

/// Determines which calls a connection may get.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Idle,
    Transaction,
    /// After an error or a rollback, the member must stop.
    Closed,
}

impl Phase {
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Idle => "outside a transaction",
            Self::Transaction => "inside a transaction",
            Self::Closed => "after an error or a rollback",
        }
    }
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
        register.connected(uses_databases().then(|| {
            Connection {
                files: self.clone(),
                receipts,
                version: None,
                phase: Phase::Idle,
                write_back_period: self
                    .draw(|random| random.pick(&WRITE_BACK_PERIODS))
                    .unwrap_or(USUAL_WRITE_BACK_PERIOD),
                before_load: None,
            }
        }))
    }

    pub(crate) fn contents(&self) -> Contents {
        Arc::clone(&self.lock().written)
    }

    /// Returns the oldest contents that a power cut may leave.
    pub(crate) fn synced_contents(&self) -> Contents {
        Arc::clone(&self.lock().synced)
    }

    pub(crate) fn replace(&self, contents: Contents) {
        let mut stored = self.lock();
        stored.written = Arc::clone(&contents);
        stored.synced = contents;
        stored.unsynced.clear();
    }

    /// Changes the contents without making them durable.
    fn write(&self, tables: Tables) {
        let mut stored = self.lock();
        let previous = std::mem::replace(&mut stored.written, Arc::new(tables));
        stored.unsynced.push(previous);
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

    /// Loses some or all unsynced commits in half of the cases. What remains is durable.
    pub(crate) fn power_cut(&self) {
        self.replace(self.surviving_contents());
    }

    /// Like [`copy`](Self::copy), for what a power cut would leave.
    pub(crate) fn after_power_cut(&self) -> Self {
        let copy = Self::default();
        copy.replace(self.surviving_contents());
        copy
    }

    fn surviving_contents(&self) -> Contents {
        if self.one_in(2) { self.earlier_contents() } else { self.contents() }
    }

    /// Returns the contents at the last sync, or at any time since.
    fn earlier_contents(&self) -> Contents {
        let count = self.lock().unsynced.len();
        let position = self.draw_position(count).filter(|_| self.one_in(2));

        let stored = self.lock();
        let unsynced = position.and_then(|position| stored.unsynced.get(position));
        Arc::clone(unsynced.unwrap_or(&stored.synced))
    }

    /// Returns a torn load: the data and the receipts are each old, empty or new.
    fn tear(&self, old: &Tables, new: &Tables) -> Tables {
        let empty = Tables::default();
        let pick = || self.draw(|random| random.pick(&[old, &empty, new])).unwrap_or(new);

        // New receipts beside other data are the hardest case, because they look complete.
        let receipts = if self.one_in(2) { &new.receipts } else { &pick().receipts };
        Tables { register: pick().register.clone(), receipts: receipts.clone() }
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

    /// Makes a choice that only an adversarial database with faults has.
    fn draw<T>(&self, choose: impl FnOnce(&mut Random) -> T) -> Option<T> {
        self.lock().faults.as_mut().filter(|_| has_adversarial_databases()).map(choose)
    }

    /// Like [`draw`](Self::draw), for a position below `length`.
    fn draw_position(&self, length: usize) -> Option<usize> {
        self.draw(|random| usize::try_from(random.below(length as u64)).expect("small value"))
    }

    /// Like [`one_in`](Self::one_in), but true only in an adversarial database.
    fn adversarial_one_in(&self, count: u64) -> bool {
        has_adversarial_databases() && self.one_in(count)
    }

    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().expect("lock is not poisoned")
    }
}

pub(crate) fn has_file(disk: &SimDisk, prefix: &str) -> bool {
    disk.attach().list().unwrap_or_default().iter().any(|name| name.starts_with(prefix))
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

    /// Fails a call, after which the database must get no other.
    fn fail(&mut self) -> StateResult<()> {
        self.database().phase = Phase::Closed;
        Err(CRASH.into())
    }

    /// Fails if this is the call that [`Files::fail_after`] has chosen.
    fn count_call(&mut self) -> StateResult<()> {
        self.database().files.count_call().or_else(|_| self.fail())
    }

    /// Like [`count_call`](Self::count_call), where only an adversarial database fails.
    fn count_adversarial_call(&mut self) -> StateResult<()> {
        if has_adversarial_databases() { self.count_call() } else { Ok(()) }
    }

    /// Fails some calls that copy or hash the state, while the database can't be saved. A new
    /// database is exempt, because Holm can't protect data that it can neither hash nor copy.
    fn check_readable(&self) -> StateResult<()> {
        if let Some(Connection { files, receipts, .. }) = &self.connection
            && !receipts.is_empty()
            && state_faults::is_active(StateFault::FailSave.keyword())
            && files.adversarial_one_in(3)
        {
            return Err(CRASH.into());
        }
        Ok(())
    }

    /// Writes the state to the files, where it survives a kill, but not always a power cut.
    fn write_back(&mut self) {
        let connection = self.connection.take().expect("the run uses databases");
        let mut tables = Tables { register: self.clone(), receipts: connection.receipts.clone() };
        if let Some(old) = &connection.before_load {
            tables = connection.files.tear(old, &tables);
        }

        connection.files.write(tables);
        self.connection = Some(connection);
    }
}

impl DurableStateMachine for Register {
    type Command = Command;
    type Reply = u64;
    type View = Self;

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        self.enter(Callback::Receipts);
        self.count_call()?;

        // A database may return its receipts in any order.
        let Connection { receipts, .. } = self.database();
        let mut receipts: Vec<_> = receipts.values().cloned().collect();
        receipts.sort_by_cached_key(|receipt| crc32fast::hash(receipt));
        Ok(receipts)
    }

    /// Begins a transaction, which Holm must never do on data that did not come from its log.
    fn begin(&mut self) -> StateResult<()> {
        ensure(!self.is_unexplained(), EXISTING_DATA, || "the log is applied to it".to_owned());
        self.enter(Callback::Begin);

        self.database().phase = Phase::Transaction;
        self.count_call()
    }

    fn apply(&mut self, command: Command) -> StateResult<u64> {
        self.count_call()?;
        Ok(StateMachine::apply(self, command))
    }

    /// Ends a transaction, and stores Holm's `receipt` for it under `key`. A commit need not be
    /// durable before the next sync, so only some are written to the files.
    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        self.enter(Callback::Commit);
        self.check_batches();

        let connection = self.database();
        connection.phase = Phase::Idle;
        connection.receipts.insert(key, receipt.to_vec());
        if connection.files.one_in(connection.write_back_period) {
            self.write_back();
        }

        self.count_call()
    }

    /// Keeps the transaction's changes in memory, like a database that leaves them to `Drop`.
    fn rollback(&mut self) {
        self.database().phase = Phase::Closed;
    }

    fn sync(&mut self) -> StateResult<()> {
        self.enter(Callback::Sync);
        self.count_call()?;

        // No simulated time passes between a load and its sync, so no other crash falls there.
        let files = self.database().files.clone();
        if self.database().before_load.is_some() && files.one_in(6) {
            count_event("crashes before a loaded database was synced");
            self.write_back();
            return self.fail();
        }

        count_event("databases synced");
        self.database().before_load = None;
        self.write_back();
        files.replace(files.contents());
        self.count_adversarial_call()
    }

    fn view(&self) -> StateResult<Self> {
        self.enter(Callback::View);
        self.check_readable()?;
        Ok(self.clone())
    }

    /// Serializes a view. May include Holm's receipts, as a copy of a database's file does.
    fn save(mut view: Self, to: &mut dyn Write) -> StateResult<()> {
        let files = view.database().files.clone();
        let is_failing = state_faults::is_active(StateFault::FailSave.keyword());
        if is_failing && !files.adversarial_one_in(2) {
            return Err(CRASH.into());
        }

        let mut receipts = std::mem::take(&mut view.database().receipts);
        if files.one_in(2) {
            receipts.clear();
        }

        let mut image = postcard::to_stdvec(&(view, receipts))?;
        let padding_bytes = files.draw(|random| random.below(IMAGE_PADDING_BYTES_MAX));
        image.resize(image.len() + usize::try_from(padding_bytes.unwrap_or(0))?, 0);

        // Neither a flush nor the bytes before an error may be taken for the whole image.
        let (first, rest) = image.split_at(files.draw_position(image.len()).unwrap_or(0));
        to.write_all(first)?;
        if files.adversarial_one_in(2) {
            to.flush()?;
        }
        if is_failing {
            return Err(CRASH.into());
        }
        Ok(to.write_all(rest)?)
    }

    /// Replaces the state with one that `save` has written, or simulates a crash halfway.
    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        self.enter(Callback::Load);

        // A read into an empty buffer returns 0 before the end of the image.
        let mut bytes = vec![0; 1];
        from.read_exact(&mut bytes)?;
        assert_eq!(from.read(&mut [])?, 0, "an empty buffer takes no bytes");
        from.read_to_end(&mut bytes)?;
        let (register, mut receipts): (Self, Receipts) = postcard::from_bytes(&bytes)?;

        let files = self.database().files.clone();
        self.check_version(register.version());

        // Data that did not come from the log exists nowhere else, so Holm must have kept a copy.
        if let Some(storage) = files.lock().storage.as_ref().filter(|_| self.is_unexplained()) {
            let has_copy = has_file(storage, "database-found-");
            ensure(has_copy, EXISTING_DATA, || "an image replaces it without a copy".to_owned());
        }

        // A load may keep any of the previous receipts, and of those in the image.
        if files.one_in(2) {
            receipts.append(&mut self.database().receipts);
        }
        if files.adversarial_one_in(3) {
            receipts.retain(|_, _| files.one_in(2));
        }

        // A load is not atomic, so a crash may leave receipts that don't match the state.
        // An adversarial database also crashes in the next sync, so it does so less often here.
        if files.one_in(6) && !files.adversarial_one_in(2) {
            count_event("crashes while loading a database");
            let old = Arc::unwrap_or_clone(files.contents());
            let mixture = if files.one_in(2) {
                Tables { register: old.register, receipts }
            } else {
                Tables { register: Self::default(), receipts: old.receipts }
            };
            files.replace(Arc::new(mixture));
            return self.fail();
        }

        count_event("databases loaded");
        let before_load = has_adversarial_databases().then(|| files.contents());
        *self = Self::restore(register).connected(Some(Connection {
            receipts,
            before_load,
            ..self.database().clone()
        }));
        if self.database().files.one_in(2) {
            self.write_back();
        }
        Ok(())
    }

    fn hash_state(view: Self, hasher: &mut StateHasher) -> StateResult<()> {
        view.check_readable()?;
        hasher.add(&view)
    }

    fn advance(&mut self, to: Position) -> StateResult<()> {
        StateMachine::advance(self, to);
        self.count_call()
    }

    fn due(&self) -> StateResult<Option<Duration>> {
        self.enter(Callback::Due);
        if let Some(connection) = self.connection.as_ref().filter(|_| has_adversarial_databases()) {
            connection.files.count_call()?;
        }
        Ok(StateMachine::due(self))
    }

    fn on_new_epoch(&mut self, floor: u64) -> StateResult<()> {
        StateMachine::on_new_epoch(self, floor);
        self.count_adversarial_call()
    }

    fn set_state_version(&mut self, version: u32) {
        self.database().version = Some(version);
    }

    fn on_upgrade(&mut self, version: u32) -> StateResult<()> {
        StateMachine::on_upgrade(self, version);
        self.count_adversarial_call()
    }
}
