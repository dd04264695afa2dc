//! What a start would find in a storage, for the node simulator's checks of power cuts.

use super::member_files::MemberFiles;
use super::open::{OpenError, create_raft, durable_state, open_or_create};
use crate::config::Config;
use crate::config::environment::Environment;
use crate::state::replica::database::is_checkpoint;
use holm_raft_core::{Boot, EntryId, HardState, Index};
use holm_wal::Wal;

/// The state with which a member would start.
pub struct Preview {
    /// The recovered log.
    pub wal: Wal,
    /// The term and the vote.
    pub hard_state: HardState,
    /// The last entry of the newest snapshot.
    pub snapshot: Option<EntryId>,
    /// Whether that snapshot relies on the database for the state.
    pub is_checkpoint: bool,
    /// The index up to which the member would apply its log without a leader.
    pub committed: Index,
    /// The time for which the member would refuse to vote.
    pub promise_millis: u64,
    /// The names of the corrupt snapshots and small files.
    pub corrupt_files: Vec<String>,
}

impl Preview {
    /// Opens the storage as a start does, and may therefore change it.
    pub fn of(config: &Config, env: &Environment) -> Result<Self, OpenError> {
        let storage = open_or_create(config, env)?;
        let me = storage.wal.identity().member;
        let files = MemberFiles::load(&*env.disk, me)?;

        // This core never runs, so its boot id and seed are arbitrary.
        let raft = create_raft(config, me, Boot(1), 1, &storage, files.metadata())?;

        let mut corrupt_files = storage.snapshots.corrupt_files().to_vec();
        corrupt_files.extend(files.corrupt.iter().map(|name| (*name).to_owned()));
        Ok(Self {
            hard_state: durable_state(&storage)?.hard_state,
            snapshot: storage.snapshot.as_ref().map(|snapshot| snapshot.meta.last),
            is_checkpoint: storage.snapshot.as_ref().is_some_and(|it| is_checkpoint(&it.data)),
            committed: raft.status_summary().committed,
            promise_millis: files.promise.longest_millis(),
            corrupt_files,
            wal: storage.wal,
        })
    }
}
