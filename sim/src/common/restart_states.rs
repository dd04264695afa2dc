//! Classifies the state in which a start finds a member's files. Each state is a row of the
//! coverage table.

use holm_raft_core::{EntryId, Partial};
use holm_wal::{CommitHint, Recovered, Snapshots, Wal};

/// The files of a member whose log can be opened.
pub(crate) struct Found<'a> {
    /// The file names before the recovery.
    pub(crate) names: &'a [String],
    pub(crate) wal: &'a Wal,
    pub(crate) log: &'a Recovered,
    pub(crate) hint: &'a CommitHint,
    pub(crate) snapshots: &'a Snapshots,
    /// The last entry of the newest intact snapshot, or zero.
    pub(crate) snapshot: EntryId,
    pub(crate) partial: Option<&'a Partial>,
    /// The last index in the database, if there is one.
    pub(crate) database: Option<u64>,
}

type State = (&'static str, fn(&Found<'_>) -> bool);

/// The states that both simulators must reach.
pub(crate) const STATES: &[State] = &[
    ("restart: torn tail", |it| it.log.torn.is_some()),
    ("restart: log without entries", |it| {
        it.log.last == it.log.start.id && it.log.last.index.0 > 0
    }),
    ("restart: log with lost entries", |it| it.hint.lost() > it.log.last.max(it.snapshot)),
    ("restart: uncommitted configuration", |it| {
        it.log.configurations.iter().any(|entry| entry.id.index.0 > it.committed().max(1))
    }),
    ("restart: vote ahead of the log", |it| {
        it.has_newer_term() && it.log.hard_state.vote.is_some()
    }),
    ("restart: term ahead of the log", |it| {
        it.has_newer_term() && it.log.hard_state.vote.is_none()
    }),
    ("restart: commit hint behind the snapshot", |it| {
        it.hint.committed_entries().iter().all(|hint| *hint < it.snapshot)
            && it.snapshot.index.0 > 0
    }),
    ("restart: no snapshot", |it| it.snapshot.index.0 == 0 && it.log.last.index.0 > 0),
    ("restart: snapshot within the log", |it| {
        it.snapshot > it.log.start.id && it.wal.term(it.snapshot.index) == Some(it.snapshot.term)
    }),
    ("restart: snapshot beyond the log", |it| it.snapshot.index > it.log.last.index),
    ("restart: snapshot conflicts with the log", |it| {
        it.wal.term(it.snapshot.index).is_some_and(|term| term != it.snapshot.term)
    }),
    ("restart: corrupt snapshot", |it| !it.snapshots.corrupt_files().is_empty()),
    ("restart: unfinished snapshot", |it| it.count_files(".holm.new") > 0),
    ("restart: partly received snapshot", |it| it.partial.is_some_and(|it| it.stored < it.length)),
    ("restart: fully received snapshot", |it| it.partial.is_some_and(|it| it.stored == it.length)),
    ("restart: unusable received snapshot", |it| {
        it.partial.is_none() && it.count_files("receiving-") > 0
    }),
];

/// The states of the files that only a node has.
pub(crate) const NODE_STATES: &[State] = &[
    ("restart: database behind the snapshot", |it| {
        it.database.is_some_and(|last| last < it.snapshot.index.0)
    }),
    ("restart: database at the snapshot", |it| it.database == Some(it.snapshot.index.0.max(1))),
    ("restart: database ahead of the snapshot", |it| it.database > Some(it.snapshot.index.0)),
    ("restart: database ahead of the commit hint", |it| it.database > Some(it.committed())),
    ("restart: database ahead of the log", |it| {
        it.database > Some(it.log.last.index.max(it.snapshot.index).0)
    }),
    ("restart: interrupted database load", |it| it.count_files("database-loading") > 0),
    ("restart: unfinished database export", |it| it.count_files("spool-") > 0),
    ("restart: unfinished side file", |it| {
        it.count_files(".new") > it.count_files(".holm.new") + it.count_files("segment.new")
    }),
    ("restart: several lease promises", |it| it.count_files("promise-") > 1),
    ("restart: alarm", |it| it.count_files("diverged") + it.count_files("rolled-back") > 0),
];

impl Found<'_> {
    /// Returns the names of the states that apply.
    pub(crate) fn states(&self) -> impl Iterator<Item = &'static str> {
        STATES.iter().chain(NODE_STATES).filter(|(_, applies)| applies(self)).map(|(name, _)| *name)
    }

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
