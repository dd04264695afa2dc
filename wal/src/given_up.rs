//! Dropping damaged segments that a snapshot makes unnecessary: `Wal::give_up_damage`. The hard
//! state is not lost with them, because each later segment begins with it.
//!
//! A file named after the last dropped segment makes this atomic. Until its name is durable, the
//! log is damaged as before. After that, readers ignore the dropped segments, and the next opening
//! removes them.

use crate::append::Batch;
use crate::disk::Disk;
use crate::error::Error;
use crate::format::Identity;
use crate::recovery::settle;
use crate::repair::beginning;
use crate::replay::{Reading, Replay};
use crate::segment::{not_made, segment_sequence};
use crate::wal::{Options, Wal};
use holm_raft_core::{LogStart, bug};
use std::io;
use std::sync::Arc;

/// The size of that file, in bytes. Only its name matters.
const NOTE_BYTES: u64 = 512;

impl Wal {
    /// Drops the segments of a damaged log up to the last damaged one, if this durable snapshot
    /// covers them. Then the log can be opened, and begins after the snapshot, or at its old start
    /// if that is later. Entries after the snapshot are kept, unless the log has another entry
    /// where the snapshot ends (§7). Returns whether it was done; if not, nothing is changed.
    /// Durable on return; after a crash before that, it is done completely or not at all.
    ///
    /// It is not done if the last segment is damaged, which may hold the newest hard state; if an
    /// entry after the snapshot may be damaged; or if the log is not `mine`.
    ///
    /// # Errors
    /// As for [`open`](Self::open), except for damage; [`Error::Full`].
    pub fn give_up_damage(
        disk: &Arc<dyn Disk>,
        options: Options,
        snapshot: LogStart,
        mine: impl FnOnce(Identity) -> bool,
    ) -> Result<bool, Error> {
        options.check()?;
        let mut names = disk.list().map_err(Error::io("listing", "the log's directory"))?;
        let mut damaged = None;
        let mut replay = loop {
            let found = Replay::of(&**disk, &names, Reading::All).and_then(|replay| {
                replay.judge_cut()?;
                Ok(replay)
            });
            let segment = match found {
                Ok(replay) => break replay,
                Err(Error::Damaged { segment, .. }) => segment_sequence(&segment),
                Err(error) => return Err(error),
            };
            damaged = damaged.max(segment);
            names.retain(|name| segment_sequence(name).is_none_or(|found| Some(found) > segment));
        };
        let Some(damaged) = damaged else { return Ok(false) };
        let next = damaged.saturating_add(1);
        let begun = beginning(&**disk, &names, next).map_err(Error::io("reading", "a segment"))?;
        let (Some((_, state)), Some(table)) = (begun, &replay.table) else { return Ok(false) };
        if !replay.identity.is_some_and(mine) {
            return Ok(false);
        }
        let has_gap = table.has_gap();
        // Either the log ends before the snapshot does, or the entry at the snapshot's end must be
        // intact, since its term has to be compared.
        let mut needed = has_gap && snapshot.id.index <= state.last;
        bug!(GivenUpThoughNeeded => needed = false);
        if needed {
            return Ok(false);
        }
        // What was read may be in the page cache only.
        settle(&mut replay, &**disk, &names)?;
        if has_gap {
            compact(disk, options, replay, snapshot)?;
        }
        note(&**disk, damaged)?;
        Ok(true)
    }
}

/// Appends a record to the intact segments, which says that the log now begins after the snapshot,
/// and syncs it.
fn compact(
    disk: &Arc<dyn Disk>,
    options: Options,
    replay: Replay,
    snapshot: LogStart,
) -> Result<(), Error> {
    let table = replay.table.ok_or(Error::Absent)?;
    let identity = replay.identity.unwrap_or_default();
    let mut wal = Wal::assembled(Arc::clone(disk), options, identity, replay.segments, table, &[]);
    // As if nothing were durable, so that no segment is recycled before the damaged ones are
    // dropped.
    wal.durable_end = 0;
    wal.append(&Batch { compact: Some(snapshot), ..Batch::default() })?;
    match wal.begin_sync() {
        Some(job) => job.into_job()().map_err(|source| Error::Sync { source }),
        None => wal.check_spares(),
    }
}

/// Durably notes that the segments up to this one are dropped.
pub(crate) fn note(disk: &dyn Disk, sequence: u32) -> Result<(), Error> {
    let name = format!("given-up-{sequence:08x}.wal");
    match disk.create(&name, NOTE_BYTES) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(not_made(&name, NOTE_BYTES, error));
        }
        _ => {}
    }
    disk.sync_directory().map_err(Error::io("syncing the directory of", &name))
}

/// The last dropped segment, if this is the name of such a note.
pub(crate) fn given_up(name: &str) -> Option<u32> {
    let digits = name.strip_prefix("given-up-")?.strip_suffix(".wal")?;
    u32::from_str_radix(digits, 16).ok()
}
