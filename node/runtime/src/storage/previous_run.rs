//! Reads from the log what a member may have applied before its restart.

use super::open::OpenedStorage;
use crate::state::envelope::{Body, Envelope};
use crate::state::system::Command;
use crate::state::system::previous_run::PreviousRun;
use holm_raft_core::{Entry, EntryKind, Index};
use holm_wal::Wal;

const READ_BYTES_MAX: u64 = 1 << 20;

/// `committed` is the highest index that the storage proves to be committed.
pub(crate) fn read(storage: &OpenedStorage, committed: Index) -> PreviousRun {
    let snapshot = storage.snapshot.as_ref().map(|snapshot| snapshot.meta.last);
    let kept = storage.wal.last().max(snapshot.unwrap_or_default());
    let hinted = storage.commit_hint.committed_entries().first().copied().unwrap_or_default();
    let last = kept.max(hinted).max(storage.commit_hint.lost());

    // An entry that is lost or corrupt may have revoked any token.
    let mut run = PreviousRun::new(last, committed);
    if last > kept || scan_tail(&storage.wal, &mut run).is_err() {
        run.replay_end = last.index;
    }
    run
}

fn scan_tail(wal: &Wal, run: &mut PreviousRun) -> Result<(), holm_wal::Error> {
    let mut scanned = run.replay_end;
    while scanned < run.last.index {
        for entry in wal.entries(scanned.next()..=run.last.index, READ_BYTES_MAX)? {
            scanned = entry.id.index;
            if let Some(command) = system_command(entry) {
                run.record(scanned, &command);
            }
        }
    }
    Ok(())
}

fn system_command(entry: Entry) -> Option<Command> {
    if entry.kind != EntryKind::Command {
        return None;
    }

    let Body::System(encoded) = Envelope::decode(entry.data)?.body else { return None };
    Command::decode(&encoded).ok()
}
