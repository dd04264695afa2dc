//! [`check`] does what a start does before it contacts other members.

use super::corruption::{Diagnosis, describe_loss, is_corruption};
use super::{OpenError, core, find, restore, restored, system_state};
use crate::StateMachine;
use crate::config::Config;
use crate::config::edges::Edges;
use crate::state::replica::Replica;
use crate::storage::links::peers;
use holm_raft_core::{Boot, Index};

/// A storage on which a member can start.
#[derive(Debug)]
#[non_exhaustive]
pub struct Checked {
    /// The index of the last entry, if there is one.
    pub last: Option<Index>,
    /// The file names of corrupt snapshots that the log or another snapshot makes unnecessary.
    pub corrupt_snapshots: Vec<String>,
}

/// Reads the log and the snapshots as a start would.
///
/// # Errors
/// [`OpenError::Corrupt`] if the log needs a repair, even if a start would do that.
pub fn check<S: StateMachine>(
    config: &Config,
    edges: &Edges,
    state: S,
) -> Result<Checked, OpenError> {
    config.check().map_err(OpenError::Config)?;
    let found = match find(config, edges) {
        Err(OpenError::Log(error)) if is_corruption(&error) => {
            return Err(OpenError::Corrupt(
                Diagnosis::of(config, edges, error)?.explanation(config),
            ));
        }
        found => found?,
    };
    let me = found.wal.identity().member;
    let raft = core(config, me, Boot(1), 1, &found)?;
    let configuration = raft.configuration();
    let system = system_state(config, edges, configuration);
    restore(&mut Replica::new(state, system), found.snapshot.as_ref())?;
    if configuration.contains(me) {
        peers(config, configuration)?;
    }
    if let Some((kept, lost)) = found.loss() {
        let loss = describe_loss(kept, lost);
        return Err(OpenError::Corrupt(format!(
            "the log was corrupt. {loss}; a leader replaces them"
        )));
    }
    let last = Some(restored(&found)?.last).filter(|last| last.0 > 0);
    Ok(Checked { last, corrupt_snapshots: found.snapshots.damaged().to_vec() })
}
