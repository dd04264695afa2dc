//! Classifies the state in which a start finds a member's files. Each state is a row of the
//! coverage table.

use holm_raft_core::{EntryId, Partial};
use holm_wal::{CommitHint, Recovered, Snapshots, Wal};

/// The files of a member whose log can be opened.
pub struct Found<'a> {
    /// The file names before the recovery.
    pub names: &'a [String],
    pub wal: &'a Wal,
    pub log: &'a Recovered,
    pub hint: &'a CommitHint,
    pub snapshots: &'a Snapshots,
    /// The last entry of the newest intact snapshot, or zero.
    pub snapshot: EntryId,
    pub partial: Option<&'a Partial>,
    /// The last index in the database, if there is one.
    pub database: Option<u64>,
}

type State = (&'static str, fn(&Found<'_>) -> bool);

/// The states that the core and node simulators must reach.
pub(crate) const STATES: &[State] = &[
    ("restart: torn tail", |found| found.log.torn.is_some()),
    ("restart: log without entries", |found| {
        found.log.last == found.log.start.id && found.log.last.index.0 > 0
    }),
    ("restart: log with lost entries", |found| {
        found.hint.lost() > found.log.last.max(found.snapshot)
    }),
    ("restart: uncommitted configuration", |found| {
        found.log.configurations.iter().any(|entry| entry.id.index.0 > found.committed().max(1))
    }),
    ("restart: vote ahead of the log", |found| {
        found.has_newer_term() && found.log.hard_state.vote.is_some()
    }),
    ("restart: term ahead of the log", |found| {
        found.has_newer_term() && found.log.hard_state.vote.is_none()
    }),
    ("restart: commit hint behind the snapshot", |found| {
        found.hint.committed_entries().iter().all(|hint| *hint < found.snapshot)
            && found.snapshot.index.0 > 0
    }),
    ("restart: no snapshot", |found| found.snapshot.index.0 == 0 && found.log.last.index.0 > 0),
    ("restart: snapshot within the log", |found| {
        found.snapshot > found.log.start.id
            && found.wal.term(found.snapshot.index) == Some(found.snapshot.term)
    }),
    ("restart: snapshot beyond the log", |found| found.snapshot.index > found.log.last.index),
    ("restart: snapshot conflicts with the log", |found| {
        found.wal.term(found.snapshot.index).is_some_and(|term| term != found.snapshot.term)
    }),
    ("restart: corrupt snapshot", |found| !found.snapshots.corrupt_files().is_empty()),
    ("restart: unfinished snapshot", |found| found.count_files(".holm.new") > 0),
    ("restart: partly received snapshot", |found| {
        found.partial.is_some_and(|partial| partial.stored < partial.length)
    }),
    ("restart: fully received snapshot", |found| {
        found.partial.is_some_and(|partial| partial.stored == partial.length)
    }),
    ("restart: unusable received snapshot", |found| {
        found.partial.is_none() && found.count_files("receiving-") > 0
    }),
];

/// The states of the files that only a node has.
pub(crate) const NODE_STATES: &[State] = &[
    ("restart: database behind the snapshot", |found| {
        found.database.is_some_and(|last| last < found.snapshot.index.0)
    }),
    ("restart: database at the snapshot", |found| {
        found.database == Some(found.snapshot.index.0.max(1))
    }),
    ("restart: database ahead of the snapshot", |found| {
        found.database > Some(found.snapshot.index.0)
    }),
    ("restart: database ahead of the commit hint", |found| {
        found.database > Some(found.committed())
    }),
    ("restart: database ahead of the log", |found| {
        found.database > Some(found.log.last.index.max(found.snapshot.index).0)
    }),
    ("restart: interrupted database load", |found| found.count_files("database-loading") > 0),
    ("restart: unfinished database export", |found| found.count_files("spool-") > 0),
    ("restart: unfinished side file", |found| {
        found.count_files(".new")
            > found.count_files(".holm.new") + found.count_files("segment.new")
    }),
    ("restart: several lease promises", |found| found.count_files("promise-") > 1),
    ("restart: alarm", |found| {
        found.count_files("diverged") + found.count_files("rolled-back") > 0
    }),
];

impl Found<'_> {
    /// Returns the names of the states that apply.
    pub fn states(&self) -> impl Iterator<Item = &'static str> {
        STATES.iter().chain(NODE_STATES).filter(|(_, applies)| applies(self)).map(|(name, _)| *name)
    }

    /// Returns the highest index that the commit hint or the snapshot shows to be committed.
    fn committed(&self) -> u64 {
        self.hint.committed_entries().iter().copied().fold(self.snapshot, EntryId::max).index.0
    }

    fn has_newer_term(&self) -> bool {
        self.log.hard_state.term > self.log.last.term
    }

    fn count_files(&self, pattern: &str) -> usize {
        self.names.iter().filter(|name| name.contains(pattern)).count()
    }
}
