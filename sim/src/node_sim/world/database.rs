//! The simulated database, in which a third of the runs keep their [`Register`].
//!
//! A restart loses the commits since the last sync, apart from some that the operating system
//! happened to write. The member sometimes crashes while it loads a snapshot, and leaves a mixture
//! of both states. The register's own checks then show that no command is lost or applied twice.

use super::register::{Command, Register};
use crate::common::random::Random;
use crate::node_sim::context::conditions::uses_databases;
use crate::node_sim::context::findings::count_event;
use holm_runtime::{DurableStateMachine, Position, StateHasher, StateMachine, StateResult};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The error with which a load ends its process.
pub(crate) const CRASH_IN_LOAD: &str = "a simulated crash";

type Receipts = BTreeMap<u32, Vec<u8>>;

/// The files of a database, which outlive a process.
#[derive(Clone, Default)]
pub(crate) struct Files(Arc<Mutex<Stored>>);

#[derive(Default)]
struct Stored {
    register: Register,
    receipts: Receipts,
    /// Decides on write-backs and crashes. Without it, there are none.
    faults: Option<Random>,
}

/// The connection of a running register to its database.
#[derive(Clone)]
pub(crate) struct Connection {
    files: Files,
    receipts: Receipts,
}

impl Files {
    /// Creates an empty database whose faults are drawn from `seed`.
    pub(crate) fn with_faults(seed: u64) -> Self {
        let files = Self::default();
        files.lock().faults = Some(Random::new(seed, 41));
        files
    }

    /// Returns the initial state of a process: the stored one, if the run uses databases.
    pub(crate) fn open(&self) -> Register {
        let stored = self.lock();
        let connection = || Connection { files: self.clone(), receipts: stored.receipts.clone() };
        stored.register.clone().connected(uses_databases().then(connection))
    }

    pub(crate) fn wipe(&self) {
        let mut stored = self.lock();
        (stored.register, stored.receipts) = Default::default();
    }

    fn happens(&self, one_in: u64) -> bool {
        self.lock().faults.as_mut().is_some_and(|random| random.one_in(one_in))
    }

    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().expect("lock is not poisoned")
    }
}

impl Register {
    fn database(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("the run uses databases")
    }

    fn connected(mut self, connection: Option<Connection>) -> Self {
        self.connection = connection;
        self
    }

    fn write_back(&mut self) {
        let connection = self.connection.take().expect("the run uses databases");
        let mut stored = connection.files.lock();
        (stored.register, stored.receipts) = (self.clone(), connection.receipts.clone());
        drop(stored);
        self.connection = Some(connection);
    }
}

impl DurableStateMachine for Register {
    type Command = Command;
    type Reply = u64;
    type View = Self;

    fn receipts(&mut self) -> StateResult<Vec<Vec<u8>>> {
        Ok(self.database().receipts.values().cloned().collect())
    }

    fn apply(&mut self, command: Command) -> StateResult<u64> {
        Ok(StateMachine::apply(self, command))
    }

    fn commit(&mut self, key: u32, receipt: &[u8]) -> StateResult<()> {
        self.check_batches();
        self.database().receipts.insert(key, receipt.to_vec());
        if self.database().files.happens(3) {
            self.write_back();
        }
        Ok(())
    }

    fn sync(&mut self) -> StateResult<()> {
        count_event("databases synced");
        self.write_back();
        Ok(())
    }

    fn view(&self) -> StateResult<Self> {
        Ok(self.clone())
    }

    /// Includes the receipts, as a copy of a database's file does.
    fn save(mut view: Self, to: &mut dyn Write) -> StateResult<()> {
        let receipts = std::mem::take(&mut view.database().receipts);
        Ok(to.write_all(&postcard::to_stdvec(&(view, receipts))?)?)
    }

    fn load(&mut self, from: &mut dyn Read) -> StateResult<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let (register, receipts): (Self, Receipts) = postcard::from_bytes(&bytes)?;
        let files = self.database().files.clone();
        if files.happens(6) {
            count_event("crashes while loading a database");
            files.lock().receipts.extend(receipts);
            return Err(CRASH_IN_LOAD.into());
        }
        count_event("databases loaded");
        *self = Self::restore(register).connected(Some(Connection { files, receipts }));
        Ok(())
    }

    fn hash_state(view: Self, hasher: &mut StateHasher) -> StateResult<()> {
        hasher.add(&view)
    }

    fn advance(&mut self, to: Position) -> StateResult<()> {
        StateMachine::advance(self, to);
        Ok(())
    }

    fn due(&self) -> StateResult<Option<Duration>> {
        Ok(StateMachine::due(self))
    }

    fn on_new_epoch(&mut self, floor: u64) -> StateResult<()> {
        StateMachine::on_new_epoch(self, floor);
        Ok(())
    }

    fn on_upgrade(&mut self, version: u32) -> StateResult<()> {
        StateMachine::on_upgrade(self, version);
        Ok(())
    }
}
