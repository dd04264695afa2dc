//! Logs and configurations.
//!
//! A term's leader only appends to the log that it had at its election. All entries therefore form
//! a tree, and a log is the path from the root to its last entry. This representation implies
//! Leader Append-Only and Log Matching (figure 3), as long as Election Safety holds.

use crate::{Cluster, Id, Index, Term};
use std::fmt;
use std::sync::Arc;

/// An entry, or the log that ends with it. The greater log is more up to date (§5.4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's position, or 0 for the empty log.
    pub index: Index,
}

/// The voters. The two halves differ only in a joint configuration (§6).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    /// The old half.
    pub old: Arc<[Id]>,
    /// The new half.
    pub new: Arc<[Id]>,
}

impl Configuration {
    pub(crate) fn is_quorum(&self, includes: impl Fn(Id) -> bool) -> bool {
        let count = |half: &[Id]| half.iter().filter(|id| includes(**id)).count();
        2 * count(&self.old) > self.old.len() && 2 * count(&self.new) > self.new.len()
    }
}

impl Cluster {
    /// Returns `log` without the entries after `index`.
    #[must_use]
    pub fn prefix(&self, mut log: Entry, index: Index) -> Entry {
        // Each iteration drops the entries of one term, or those of them after `index`.
        while index < log.index {
            let inherited = self.inherited(log.term);
            log = if index > inherited.index { Entry { index, ..log } } else { inherited };
        }
        log
    }

    /// Returns the longest common prefix of two logs.
    #[must_use]
    pub fn common(&self, mut one: Entry, mut other: Entry) -> Entry {
        // Drop the entries of the later term, until both logs end in the same term.
        while one.term != other.term {
            let later_term = one.term.max(other.term);
            one = one.min(other);
            other = self.inherited(later_term);
        }
        one.min(other)
    }

    /// Whether `log` contains `entry`, and so all entries before it.
    #[must_use]
    pub fn contains(&self, log: Entry, entry: Entry) -> bool {
        self.common(log, entry) == entry
    }

    /// Returns the latest configuration in `log`, committed or not (§6), with its entry.
    #[must_use]
    pub fn configuration(&self, log: Entry) -> Option<&(Entry, Configuration)> {
        self.leaderships.get(&log.term)?.configurations.iter().rfind(|(entry, _)| *entry <= log)
    }

    pub(crate) fn is_quorum(&self, log: Entry, includes: impl Fn(Id) -> bool) -> bool {
        self.configuration(log).is_some_and(|(_, voters)| voters.is_quorum(includes))
    }

    pub(crate) fn is_voter(&self, log: Entry, id: Id) -> bool {
        self.configuration(log)
            .is_some_and(|(_, voters)| voters.old.contains(&id) || voters.new.contains(&id))
    }

    /// Whether the leader of a term from `first` to `last` lacks `entry`, and so may replace it.
    pub(crate) fn is_superseded(&self, entry: Entry, first: Term, last: Term) -> bool {
        self.leaderships.range(first..=last).any(|(_, leader)| !self.contains(leader.log, entry))
    }

    /// Returns the log that the leader of `term` had at its election.
    fn inherited(&self, term: Term) -> Entry {
        self.leaderships.get(&term).map_or_else(Entry::default, |leader| leader.inherited)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}
