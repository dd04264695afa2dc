//! What the adapter for `noraft` writes, and how a restart reads it.

use noraft::{ClusterConfig, Log, LogEntries, LogPosition, NodeId, Term};
use std::collections::BTreeMap;

/// The bytes of commands, of which the crate knows only the positions.
pub(super) type Commands = BTreeMap<LogPosition, Vec<u8>>;

/// The state after the entry at `last`.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub(super) last: LogPosition,
    pub(super) data: Vec<u8>,
}

/// One storage action of the crate, or a snapshot.
pub(crate) enum Write {
    Term(Term),
    Vote(Option<NodeId>),
    Append(LogEntries, Commands),
    Snapshot(Snapshot),
}

/// The state that a member's writes have left.
pub(super) struct Stored {
    pub(super) term: Term,
    pub(super) vote: Option<NodeId>,
    pub(super) log: Log,
    pub(super) commands: Commands,
    pub(super) snapshot: Option<Snapshot>,
}

impl Stored {
    pub(super) fn read(config: ClusterConfig, disk: &[Write]) -> Self {
        let log = Log::new(config, LogEntries::new(LogPosition::ZERO));
        let mut stored =
            Self { term: Term::ZERO, vote: None, log, commands: Commands::new(), snapshot: None };
        for write in disk {
            stored.apply(write);
        }
        stored
    }

    fn apply(&mut self, write: &Write) {
        match write {
            Write::Term(term) => self.term = *term,
            Write::Vote(vote) => self.vote = *vote,
            Write::Append(entries, commands) => {
                assert!(self.log.append_suffix(entries), "the entries continue the stored log");
                self.commands.extend(commands.clone());
            }
            Write::Snapshot(snapshot) => {
                // Later entries stay only if the log has the snapshot's last entry (§7).
                let rest = self.log.entries().since(snapshot.last);
                let rest = rest.unwrap_or(LogEntries::new(snapshot.last));
                self.log = Log::new(self.log.snapshot_config().clone(), rest);
                self.snapshot = Some(snapshot.clone());
            }
        }
    }
}
