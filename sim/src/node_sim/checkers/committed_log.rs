//! The true committed log: each entry as the first member committed it.
//!
//! Invariants:
//! - Every member passes the true entries to its applier, whether or not they change the state.
//! - After a restart, the member's snapshot ends at a true entry, and its disk holds the true
//!   entries up to its commit index. So does the part that the member will never apply again, but
//!   may send to a follower.

use crate::common::disk_image::{copy_files, restore_files};
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::is_witness;
use crate::node_sim::context::findings::{count_event, report};
use holm_raft_core::{Entry, EntryId, Index};
use holm_runtime::Status;
use holm_wal::{Options, SimDisk, Snapshots, Wal};
use std::collections::BTreeMap;

const NAME: &str = "committed entries never change";

/// What identifies a committed entry, and the member that committed it first.
#[derive(Clone, Copy)]
struct Committed {
    term: u64,
    checksum: u32,
    member: u64,
}

#[derive(Default)]
struct Log(BTreeMap<u64, Committed>);

impl RunState for Log {}

/// Records or checks an entry that a member passes to its applier.
pub(crate) fn record(member: u64, Entry { id, data, .. }: &Entry) {
    // The witness's entries have no commands.
    if is_witness(member) {
        return check(member, "commits", *id, None);
    }

    let checksum = crc32fast::hash(data);
    let entry = Committed { term: id.term.0, checksum, member };
    Log::with(|Log(entries)| {
        entries.entry(id.index.0).or_insert(entry);
    });
    check(member, "commits", *id, Some(checksum));
}

/// Checks that the snapshot and the committed entries on the disk of a member, which has just
/// started with `status`, are those that were first committed.
pub(crate) fn check_disk(status: &Status, disk: &SimDisk) {
    let member = status.node;
    let commit = status.commit;
    let options = Options { segment_bytes: Options::SEGMENT_BYTES_MIN };

    // Opening a log may write to it, so read a copy. Other checkers cover a disk that has faults.
    let copy = SimDisk::new(0, SimDisk::inline_runner());
    let copied = copy_files(disk).and_then(|files| restore_files(&copy, &files));
    let opened_log = Wal::open(copy.attach(), options);
    let opened_snapshots = Snapshots::open(copy.attach());
    let Ok(()) = copied else { return };
    let Ok((wal, _)) = opened_log else { return };
    let Ok((_, snapshot, _)) = opened_snapshots else { return };

    if let Some(snapshot) = snapshot {
        check(member, "restarts with a snapshot that ends at", snapshot.meta.last, None);

        // After a crash during an installation, the member discards the log that the snapshot has
        // superseded, and only then replaces it on the disk.
        let EntryId { term, index } = snapshot.meta.last;
        if status.last == index.0 && wal.term(index) != Some(term) {
            return count_event("restarts with a superseded log");
        }
    }

    for index in wal.start().id.index.0 + 1..=commit.min(wal.last().index.0) {
        let Ok(entry) = wal.entry(Index(index)) else { return };
        let checksum = (!is_witness(member)).then(|| crc32fast::hash(&entry.data));
        check(member, "restarts with the committed", entry.id, checksum);
    }
    count_event("committed prefixes checked");
}

/// Compares a member's entry with the one that was first committed at its index. `verb` says in the
/// violation what the member does with the entry. Without a `checksum`, compares only the terms.
fn check(member: u64, verb: &str, id: EntryId, checksum: Option<u32>) {
    let index = id.index.0;
    let term = id.term.0;
    let Some(first) = Log::with(|Log(entries)| entries.get(&index).copied()) else { return };

    let other = if term != first.term {
        format!("one of term {}", first.term)
    } else if checksum.is_some_and(|checksum| checksum != first.checksum) {
        "one with other data".to_owned()
    } else {
        return;
    };

    let subject = format!("member {member} {verb} entry {index} of term {term}");
    report!(NAME, "{subject}, but member {} committed {other}", first.member);
}
