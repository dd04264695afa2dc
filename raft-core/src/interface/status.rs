//! Queries of a member's state.

use crate::protocol::raft::{Raft, Role};
use crate::vocabulary::{Dropped, Entry, FollowerStatus, Index, Status, StatusSummary};
use alloc::collections::BTreeMap;

impl Raft {
    /// Returns the current status, including the followers' progress. O(members).
    #[must_use]
    pub fn status(&self) -> Status {
        let followers = match &self.role {
            Role::Leader(leader) => leader
                .followers
                .iter()
                .map(|(node, progress)| {
                    (*node, FollowerStatus { matched: progress.matched, state: progress.name() })
                })
                .collect(),
            _ => BTreeMap::new(),
        };

        let StatusSummary { role, term, leader, start, last, durable, committed, handed } =
            self.status_summary();
        Status {
            me: self.core.config.me,
            role,
            term,
            leader,
            start,
            last,
            durable,
            committed,
            handed,
            followers,
            elections: self.core.elections,
            dropped: self.core.dropped,
        }
    }

    /// Messages dropped since this core started, by reason. O(1).
    #[must_use]
    pub const fn dropped(&self) -> Dropped {
        self.core.dropped
    }

    /// Whether the disk was too full for the last write, which is waiting for a retry.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.core.writes.is_full()
    }

    /// Returns the entry at `index` if the entry is only in memory: its write has not been issued
    /// yet, or was refused by a full disk.
    #[must_use]
    pub fn unwritten(&self, index: Index) -> Option<&Entry> {
        self.core.writes.unwritten_entry(index)
    }

    /// Returns the current status without the followers' progress. O(1), and does not allocate.
    #[must_use]
    pub fn status_summary(&self) -> StatusSummary {
        let log = &self.core.log;
        StatusSummary {
            role: self.role.name(),
            term: self.core.term,
            leader: self.leader(),
            start: log.start(),
            last: log.last(),
            durable: log.durable(),
            committed: log.committed(),
            handed: log.applying(),
        }
    }
}
