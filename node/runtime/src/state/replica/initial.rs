//! The state before the first entry: identifying it, keeping a copy of it, and importing it.

use super::database::{LOADING_MARKER, storage_error};
use super::{Replica, ReplicaError};
use crate::legacy::state_name;
use crate::messages::identity::{Contents, Identity, MachineName};
use crate::messages::origin::Fingerprint;
use crate::state::system::Command;
use crate::state::views::JobControl;
use bytes::Bytes;
use holm_raft_core::{Index, LogTime, bug};
use holm_state::durable::ViewUse;
use holm_state::durable::spool::{Spool, remove_leftovers};
use holm_state::machine::STORE_NAME;
use holm_state::types::Types;
use holm_state::{StateHasher, StateMachine};
use holm_wal::Disk;
use std::io::{BufWriter, Write};
use std::sync::Arc;

impl<S: StateMachine> Replica<S> {
    /// Returns what members compare before they share a log: the name of the state machine, and the
    /// hash of its state, unless that is in a used database. Also removes the temporary files of
    /// the previous run.
    pub(crate) fn identify(&mut self, disk: &Arc<dyn Disk>) -> Result<Identity, ReplicaError> {
        // A member with a state in memory may have them too, from an interrupted download.
        remove_leftovers(&**disk).map_err(storage_error)?;

        let mut identity = Identity { machine: self.machine_name(), ..Identity::default() };
        for path in identity.machine.types.iter().flat_map(Types::gaps) {
            tracing::warn!(
                "edits of `{path}` can't be detected; if it is in a tuple, name the fields"
            );
        }
        if !identity.machine.is_database {
            identity.initial = Some(self.hash_initial());
        }

        // A database is new if Holm has never committed to it (no receipts), and was not loading a
        // snapshot into it.
        if let Some(database) = self.state.holm_database()
            && !disk.list().map_err(storage_error)?.iter().any(|name| name == LOADING_MARKER)
            && database.0.receipts().map_err(ReplicaError::database("receipts"))?.is_empty()
        {
            database.0.set_state_version(0);

            let mut hasher = StateHasher::new(Arc::default());
            let mut hash_view = || database.0.view()?(ViewUse::Hash(&mut hasher));
            let job = || hash_view().map_err(|error| error.to_string());
            let result = self.system.views.run(&JobControl::default(), job);
            let (hash, size) = hasher.summary();
            identity.initial = Some(Contents { hash, size, version: S::STATE_VERSION });

            if let Err(error) = result {
                tracing::warn!("the new database can't be checked, as `hash_state` fails: {error}");
                // Keep a copy of the unknown contents, which any size above 0 forces. Ignore a
                // failure: if the database's tables don't exist yet, `save` fails too.
                let _ = self.preserve(disk, Contents { size: 1, ..Contents::UNHASHABLE });
                identity.initial = Some(Contents::UNHASHABLE);
            }
        }
        Ok(identity)
    }

    pub(crate) fn machine_name(&mut self) -> MachineName {
        let is_database = self.state.holm_database().is_some();
        let name = state_name::<S>();

        // Holm keeps the store's formats compatible itself.
        let types = (name != STORE_NAME).then(Types::stored::<S>);
        MachineName { name: name.into(), is_database, types }
    }

    /// Keeps a copy of a new database whose data the cluster may overwrite: writes the output of
    /// its `save` to a file on `disk`. `contents` has the hash that names the file, and the size.
    /// An empty database needs no copy.
    pub(crate) fn preserve(
        &mut self,
        disk: &Arc<dyn Disk>,
        contents: Contents,
    ) -> Result<(), ReplicaError> {
        bug!(ExistingDataNotCopied => return Ok(()));
        let name = format!("database-found-{:016x}", contents.hash);
        let Some(database) = self.state.holm_database().filter(|_| contents.size > 0) else {
            return Ok(());
        };

        let mut spool = Spool::new(Arc::clone(disk), self.system.views.next_number());
        let mut writer = BufWriter::new(&mut spool);
        let mut save = || database.0.view()?(ViewUse::Save(&mut writer));
        let job = || save().map_err(|error| error.to_string());
        let saved = self.system.views.run(&JobControl::default(), job);

        // A full storage fails `save` too, so its own error comes first.
        writer.flush().map_err(storage_error)?;
        saved.map_err(ReplicaError::database("save"))?;
        drop(writer);

        let name = spool.persist(&name).map_err(storage_error)?;
        tracing::warn!(
            "the new database is not empty, and may differ from the cluster's; the output of its \
             `save` is in the storage's file `{name}`, which you can delete if it is only a schema"
        );
        Ok(())
    }

    /// Declares the version that a state to be imported already has.
    pub(crate) fn assume_version(&mut self, mut version: u32) {
        bug!(ImportWithoutVersion => version = 0);
        self.system.apply(Command::RaiseVersion(version), Index(0), LogTime(0));

        if let Some(database) = self.state.holm_database() {
            database.0.set_state_version(version);
        }
    }

    /// Identifies a state to be imported. The bytes of its snapshot would not do, because they may
    /// depend on the order of a hash map or on the layout of a database's files.
    pub(crate) fn fingerprint(&mut self) -> Result<Fingerprint, String> {
        let job = self.hash_job(JobControl::default());
        let hash = job()?.exact().to_le_bytes();
        let version = self.system.version().to_le_bytes();
        Ok(Fingerprint::of(&[&hash[..], &version, state_name::<S>().as_bytes()].concat()))
    }

    /// Encodes the state as a full snapshot. Only reads a database.
    pub(crate) fn into_snapshot(
        mut self,
        disk: &Arc<dyn Disk>,
    ) -> Result<Vec<Bytes>, ReplicaError> {
        bug!(ImportWithoutData => return Ok(Vec::new()));
        let encode = match self.state.holm_database() {
            Some(_) => {
                remove_leftovers(&**disk).map_err(storage_error)?;
                self.export(disk)
            }
            None => self.copy_whole(),
        };

        // `u64::MAX` lets a state in memory be buffered whole. A database goes to temporary files.
        Ok(encode(u64::MAX, &JobControl::default())?.into_parts())
    }
}
