//! The rewind workload: a member's storage is copied at an arbitrary time, and again at the end of
//! the run. Each copy is replayed up to a random index.
//!
//! Invariants:
//! - A rewind offers only committed entries, and yields the members' state at its index.
//! - Only corruption, or a member without a history of its own, makes a rewind fail.
//! - The storage of a database is refused.
//! - The note of an entry names the member through which its author has written it.

use super::backups::Failure;
use super::recoveries::Survivor;
use super::store;
use crate::common::disk_image::restore_files;
use crate::common::random::Random;
use crate::node_sim::checkers::{log_time, outcomes};
use crate::node_sim::context::RunState;
use crate::node_sim::context::conditions::{uses_databases, uses_store};
use crate::node_sim::context::findings::{Findings, count_event, report};
use crate::node_sim::schedule::streams;
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::author_at;
use crate::node_sim::world::separate;
use bytes::Bytes;
use holm_runtime::storage::replay::{EntrySummary, RetainedLog};
use holm_runtime::store::Store;
use holm_runtime::{EntryNote, Index, Replay, ReplayError, StateMachine};
use holm_wal::SimDisk;
use std::collections::BTreeSet;

const NAME: &str = "a rewind matches its index";
/// A restore or a recovery continues at this index or a higher one.
const RESTORED_INDEX_MIN: u64 = 1 << 40;

/// A copy of a member's storage.
struct Directory {
    member: u64,
    files: Vec<(String, Bytes)>,
    /// The state with which the member's program opens.
    initial: Register,
    is_corrupt: bool,
    /// The highest index that was committed at the time of the copy, whether or not it was applied.
    committed: u64,
    /// Whether the member had a snapshot that no fault has corrupted, or was up to date in a
    /// healthy cluster.
    has_history: bool,
    has_installed: bool,
}

#[derive(Default)]
struct Directories(Vec<Directory>);

impl RunState for Directories {}

/// The members that have installed a snapshot.
#[derive(Default)]
struct Installers(BTreeSet<u64>);

impl RunState for Installers {}

/// Counts the installation of a snapshot, and remembers its member.
pub(crate) fn record_install(member: u64) {
    count_event("snapshots installed");
    Installers::with(|Installers(members)| members.insert(member));
}

impl Directory {
    fn of(survivor: &Survivor) -> Self {
        let member = survivor.config.node;
        let is_snapshot = |name: &str| name.starts_with("snapshot-") && name.ends_with(".holm");
        let has_snapshot = survivor.files.iter().any(|(name, _)| is_snapshot(name));

        // The fault `lose-file` may have deleted the only segment.
        let has_log = survivor.files.iter().any(|(name, _)| name.starts_with("segment-"));

        // A member discards the log that follows its only snapshot if a fault has corrupted that.
        let has_lost_snapshots = survivor.is_corrupt && !survivor.has_intact_snapshot();

        Self {
            member,
            files: survivor.files.clone(),
            initial: survivor.database.copy().open(),
            is_corrupt: survivor.is_corrupt,
            committed: Findings::with(|findings| findings.commit).max(log_time::last_index()),
            has_history: has_snapshot && has_log && !has_lost_snapshots,
            has_installed: Installers::with(|Installers(members)| members.contains(&member)),
        }
    }

    /// Whether `error` is right for this copy. A new member may lack a log or the initial state.
    fn explains(&self, error: &ReplayError) -> bool {
        match error {
            ReplayError::Storage(_) => !self.has_history || (uses_databases() && !uses_store()),
            ReplayError::Log(_) => self.is_corrupt,
            _ => false,
        }
    }
}

/// Keeps a copy for the end of the run, when the models are complete.
pub(super) fn record(survivor: &Survivor) {
    let directory = Directory::of(survivor);

    // A separate cluster on the member's machine has a history of its own.
    if !separate::is_separate(directory.member) {
        Directories::with(|Directories(copies)| copies.push(directory));
    }
}

/// Rewinds the recorded copies, and the storage of a random member.
pub(super) fn check_at_end(seed: u64, members: &[Member]) {
    let mut random = Random::new(seed, streams::REWINDS);
    let Directories(mut copies) = Directories::take();

    let has_history = |member: &&Member| !member.is_in_memory() && member.is_formed();
    let candidates: Vec<_> = configured(members).filter(has_history).collect();
    if !candidates.is_empty()
        && let Some(survivor) = Survivor::copy(random.pick(&candidates))
    {
        copies.push(Directory { has_history: true, ..Directory::of(&survivor) });
    }

    for copy in copies {
        let Err(error) = rewind(&copy, &mut random) else { continue };
        if !error.downcast_ref().is_some_and(|error| copy.explains(error)) {
            report!(NAME, "in a rewind of member {}: {error}", copy.member);
        }
    }
}

fn rewind(copy: &Directory, random: &mut Random) -> Result<(), Failure> {
    let disk = SimDisk::new(0, SimDisk::inline_runner());
    restore_files(&disk, &copy.files)?;
    let log = RetainedLog::from_disk(&disk.attach())?;

    // The only state of a restored cluster may be at an index that no entry has.
    let (Index(first), Index(last)) = log.range().into_inner();
    if last > copy.committed.max(first) {
        return Err(format!("it offers index {last}, but {} is committed", copy.committed).into());
    }

    check_notes(&log)?;

    let index = random.between(first, last);
    let mut entries = log.entries(log.start(), Index(index)).flatten();
    let events = [
        ("rewinds compared", true),
        ("rewinds from a snapshot", log.start() > Index(0)),
        ("rewinds after an install", copy.has_installed),
        ("rewinds after a restore", first >= RESTORED_INDEX_MIN),
        (
            "rewinds after an upgrade",
            entries.any(|it| EntrySummary::of(&it).kind == "upgrade_state"),
        ),
    ];
    drop(entries);

    if uses_store() {
        let store = state_at(log, Store::default, index)?;
        store::check_copy(store.state(), index)?;
    } else {
        let register = state_at(log, || copy.initial.clone(), index)?;
        if uses_databases() {
            return Err("a database is not refused".into());
        }

        let applied = register.state().applied();
        let expected = outcomes::count_up_to(index);
        if applied != expected {
            return Err(format!("index {index} has {applied} commands, not {expected}").into());
        }
    }

    for (event, _) in events.into_iter().filter(|(_, has_occurred)| *has_occurred) {
        count_event(event);
    }
    Ok(())
}

fn check_notes(log: &RetainedLog) -> Result<(), Failure> {
    for entry in log.entries(log.start(), *log.range().end()).flatten() {
        let Some(EntryNote { member, author: Some(author), .. }) = EntrySummary::of(&entry).note
        else {
            continue;
        };
        if author != author_at(member) {
            return Err(format!("entry {} is by {author}, but via {member}", entry.id).into());
        }
        count_event("notes compared");
    }
    Ok(())
}

/// Rewinds to `index`, and returns the state in the resulting backup. Decoding a [`Register`]
/// compares its hash with that of the members.
fn state_at<S: StateMachine>(
    log: RetainedLog,
    initial: impl Fn() -> S,
    index: u64,
) -> Result<Replay<S>, Failure> {
    let backup = Replay::rewind(log, initial(), Index(index))?.backup()?;
    let state = Replay::of_backup(&backup, initial())?;

    let time = state.time().0;
    if backup.index().0 != index || time != log_time::time_at(index) {
        let found = backup.index();
        return Err(format!("the backup of index {index} has index {found}, at {time} ms").into());
    }
    Ok(state)
}
