//! Finds out what a data directory holds, without changing it.

use super::open::{OpenError, is_formed, open_or_create};
use super::staged_files::{self, Progress};
use crate::config::Config;
use crate::config::environment::Environment;
use holm_wal::ReadOnlyDisk;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

/// What a directory holds for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// At most an empty log.
    Nothing,
    /// Files that this member can't use, such as those of another member or cluster.
    Foreign,
    /// A backup from which no cluster has formed yet.
    StagedBackup,
    /// The member's part of a cluster, or files that can't be read and may be that.
    Data,
}

impl Contents {
    /// Examines `directory` for the member of `config`. Blocks while it reads the log.
    #[must_use]
    pub fn of(directory: &Path, config: &Config) -> Self {
        if !directory.is_dir() {
            return Self::Nothing;
        }

        let mut env = Environment::in_memory();
        env.disk = Arc::new(ReadOnlyDisk::new(directory, File::options().read(true)));
        let progress = staged_files::progress(&*env.disk);
        let is_staged = matches!(progress, Ok(Progress::Staged(_) | Progress::Interrupted));

        match open_or_create(config, &env).and_then(|storage| is_formed(&storage)) {
            Ok(false) if is_staged => Self::StagedBackup,
            Ok(false) => Self::Nothing,
            Err(OpenError::Storage(_)) => Self::Foreign,
            Ok(true) | Err(_) => Self::Data,
        }
    }
}
