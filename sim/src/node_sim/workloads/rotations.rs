//! The rotation of backups, on a disk of each machine that outlasts its members.
//!
//! Invariant: after a rotation and a power cut, the newest backup has every command that the member
//! had applied before, even if the rotation has written nothing.

use crate::node_sim::checkers::outcomes;
use crate::node_sim::context::RunState;
use crate::node_sim::context::findings::{count_event, ensure, report};
use crate::node_sim::world::requests::request;
use holm_runtime::handle::NodeInternals;
use holm_runtime::{Backup, Error, Node, StateMachine};
use holm_wal::SimDisk;
use std::collections::BTreeMap;

const NAME: &str = "a rotation keeps the latest state";

#[derive(Default)]
struct Directories(BTreeMap<u64, SimDisk>);

impl RunState for Directories {}

/// Rotates the backups of a member, and returns the backup that this has added, if any.
pub(super) async fn rotate<S: StateMachine>(
    node: &Node<S>,
    seed: u64,
) -> Result<Option<Backup>, Error> {
    let id = node.id();
    let applied = node.status_now().applied;

    let new_disk = || SimDisk::new(id, SimDisk::inline_runner());
    let disk =
        Directories::with(|Directories(disks)| disks.entry(id).or_insert_with(new_disk).clone());

    let handle = node.handle();
    let directory = disk.attach();
    let rotated = request!(once node, handle.rotate_backups_on(move || Ok(directory))).await?;

    let file = disk.after_power_cut(seed).attach().open(&rotated.file_name);
    let bytes = file.and_then(|file| file.copy(0, file.len().try_into().expect("it is small")));
    let Some(backup) = bytes.ok().and_then(|bytes| Backup::read(bytes).ok()) else {
        report!(NAME, "a power cut destroys the backup {}", rotated.file_name);
        return Ok(None);
    };

    let index = backup.index().0;
    ensure(outcomes::count_up_to(index) >= outcomes::count_up_to(applied), NAME, || {
        format!(
            "the newest backup of member {id} ends at {index}, and lacks a command up to {applied}"
        )
    });
    count_event(if rotated.is_new {
        "rotations with a backup"
    } else {
        "rotations without a change"
    });
    Ok(rotated.is_new.then_some(backup))
}
